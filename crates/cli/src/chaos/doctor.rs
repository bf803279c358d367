//! `anchorhold chaos doctor`: what this machine can do, and why not.

use std::path::{Path, PathBuf};
use std::process::Command;

use anchorhold_chaos::driver::namespaces_available;
use anchorhold_chaos::scenario::{ROWS, Scenario};
use anchorhold_commands::context::output::{self, Format};
use anyhow::Context as _;
use clap::Args;
use serde::Serialize;

/// Flags of `chaos doctor`.
#[derive(Args, Debug)]
pub(crate) struct DoctorArgs {
    /// The node binary [default: this one]
    #[arg(long, value_name = "FILE")]
    binary: Option<PathBuf>,
    /// Output format
    #[arg(short, long, value_enum, default_value_t)]
    output: Format,
}

/// One thing that runs may need.
#[derive(Debug, Serialize)]
struct Ability {
    name: &'static str,
    is_there: bool,
    /// For people: `yes`, `not here`, or how much of it there is.
    status: String,
    detail: String,
}

/// Says what can be done here.
///
/// # Errors
/// If the node binary cannot be run.
pub(crate) fn run(args: &DoctorArgs) -> anyhow::Result<()> {
    let binary = match &args.binary {
        Some(binary) => binary.clone(),
        None => std::env::current_exe().context("cannot find this binary")?,
    };
    let hooks = has_hooks(&binary)?;
    let abilities = abilities(hooks, namespaces_available())?;
    output::print(args.output, &abilities, || render(&abilities, hooks))
}

fn render(abilities: &[Ability], hooks: bool) -> String {
    let rows =
        abilities.iter().map(|it| [it.name.to_owned(), it.status.clone(), it.detail.clone()]);
    let build = if hooks {
        "This is a chaos build, so it runs every scenario."
    } else {
        "This is a release build, which has no fault injection inside the node, on purpose. For \
         the rest:\n  cargo build --profile chaos\n  target/chaos/anchorhold chaos run SCENARIO"
    };
    let table = output::table(["WHAT", "HERE", "DETAILS"], rows);
    format!("{table}\n\nReady: try `anchorhold chaos run calm`.\n{build}")
}

/// Whether a node binary can be broken on command: its version says so.
///
/// # Errors
/// If it cannot be run.
pub(super) fn has_hooks(binary: &Path) -> anyhow::Result<bool> {
    let told = Command::new(binary).arg("--version").output();
    let told = told.with_context(|| format!("cannot run {}", binary.display()))?;
    Ok(String::from_utf8_lossy(&told.stdout).trim().ends_with("+chaos"))
}

fn abilities(hooks: bool, namespaces: Result<String, String>) -> anyhow::Result<Vec<Ability>> {
    let mut scenarios = Vec::new();
    for name in Scenario::shipped() {
        scenarios.push((name, Scenario::load(name)?.0.needs_hooks()));
    }
    let faults: Vec<_> = ROWS.iter().map(|row| (row.name, row.needs_hooks)).collect();
    let cores = std::thread::available_parallelism().map_or(1, std::num::NonZero::get);
    let has_namespaces = namespaces.is_ok();
    let namespaces =
        namespaces.unwrap_or_else(|why| format!("only `--driver netns` needs it: {why}"));
    Ok(vec![
        ability(
            "process driver",
            true,
            "real processes on loopback behind proxies, no root needed",
        ),
        ability(
            "node that can be broken",
            hooks,
            "disk and clock faults, power loss and failpoints: a dev build or `--profile chaos`",
        ),
        share("fault catalogue", &faults, hooks),
        share("scenarios", &scenarios, hooks),
        Ability {
            status: output::counted(cores as u64, "core"),
            ..ability(
                "processor",
                4 <= cores,
                "with fewer than 4 cores a run may miss time budgets",
            )
        },
        ability("netns driver", has_namespaces, namespaces),
    ])
}

/// How many of these can be run; each says whether it needs a chaos build.
fn share(name: &'static str, all: &[(&str, bool)], hooks: bool) -> Ability {
    let missing: Vec<&str> = all.iter().filter(|it| it.1 && !hooks).map(|it| it.0).collect();
    let detail = match missing.as_slice() {
        [] => "all of them".to_owned(),
        missing => format!("a chaos build adds {}", missing.join(", ")),
    };
    let status = format!("{} of {}", all.len() - missing.len(), all.len());
    Ability { name, is_there: missing.is_empty(), status, detail }
}

fn ability(name: &'static str, is_there: bool, detail: impl Into<String>) -> Ability {
    let status = if is_there { "yes" } else { "not here" }.to_owned();
    Ability { name, is_there, status, detail: detail.into() }
}

#[cfg(all(test, debug_assertions))]
mod tests {
    use super::*;

    #[test]
    fn a_release_build_is_told_what_it_runs_and_how_to_get_the_rest() {
        let text = render(&abilities(false, Err("no `nft`".to_owned())).unwrap(), false);
        let scenarios = text.lines().find(|line| line.starts_with("scenarios")).unwrap();
        let of_all = format!(" of {} ", Scenario::shipped().count());
        assert!(scenarios.contains(&of_all) && scenarios.contains("full-disk"), "{scenarios}");
        assert!(text.contains("Ready") && text.contains("cargo build --profile chaos"), "{text}");
    }

    /// The harness does not link the server, so both describe the control file by themselves.
    #[test]
    fn harness_and_node_mean_the_same_by_a_control_file() {
        use anchorhold_chaos::control;
        use anchorhold_server::node::fault_injection;

        let wanted = control::Wanted {
            generation: 1,
            clock_offset_ms: -2,
            clock_drift: 0.5,
            disk_full: true,
            disk_write_error: true,
            disk_sync_error: true,
            disk_stall_ms: 3,
            holds_unsynced: true,
            log_segment_bytes: 4,
            mutants: vec!["apply-skipped".to_owned()],
            ends_at: "log.durable".to_owned(),
        };
        let text = serde_json::to_string(&wanted).unwrap();
        let read: fault_injection::Wanted = serde_json::from_str(&text).unwrap();
        assert_eq!(serde_json::to_value(&read).unwrap(), serde_json::to_value(&wanted).unwrap());
        assert_eq!(control::CONTROL_VARIABLE, fault_injection::CONTROL_VARIABLE);
        assert_eq!(control::FAILPOINT, fault_injection::FAILPOINT);
    }
}
