//! `anchorhold chaos run --check`: validates a scenario, and starts nothing.

use anchorhold_chaos::driver::DriverKind;
use anchorhold_chaos::run::refusal;
use anchorhold_chaos::scenario::Scenario;
use anchorhold_commands::context::output::{self, Format};
use anyhow::{Context as _, bail};
use serde::Serialize;

use crate::node::start::check_assignments;

#[derive(Serialize)]
struct ValidScenario<'a> {
    valid: bool,
    name: &'a str,
    nodes: usize,
    workloads: usize,
    phases: usize,
    rounds: usize,
    needs_hooks: bool,
    needs_previous_binary: bool,
}

/// Checks what parsing leaves open, and prints what the scenario needs.
///
/// # Errors
/// If the driver cannot run it, or a setting of the nodes is unknown or of the wrong type.
pub(super) fn run(
    scenario: &Scenario,
    driver: DriverKind,
    settings: &[String],
    format: Format,
) -> anyhow::Result<()> {
    if let Some(refusal) = refusal(driver, scenario) {
        bail!(refusal);
    }
    check_assignments(&scenario.node_settings).context("node_settings")?;
    check_assignments(settings)?;
    let view = ValidScenario {
        valid: true,
        name: &scenario.name,
        nodes: scenario.topology.nodes().len(),
        workloads: scenario.workloads.len(),
        phases: scenario.phases.len(),
        rounds: scenario.rounds,
        needs_hooks: scenario.needs_hooks(),
        needs_previous_binary: scenario.needs_previous_binary(),
    };
    output::print(format, &view, || {
        let mut facts = vec![
            ("valid", view.name.to_owned()),
            ("nodes", view.nodes.to_string()),
            ("workloads", view.workloads.to_string()),
            ("phases", view.phases.to_string()),
            ("rounds", view.rounds.to_string()),
        ];
        if view.needs_hooks {
            facts.push(("needs", "a dev build, or --profile chaos".to_owned()));
        }
        if view.needs_previous_binary {
            facts.push(("needs", "--previous-binary".to_owned()));
        }
        output::facts(&facts)
    })
}
