//! `anchorhold chaos mutants`: bugs put into nodes, and whether each is found.

use std::path::{Path, PathBuf};

use anchorhold_chaos::mutants::{MUTANTS, Mutant, NodeMutant};
use anchorhold_chaos::scenario::Scenario;
use anchorhold_commands::context::exit::{Exit, Failure};
use anchorhold_commands::context::output::{self, Format};
use anyhow::Context as _;
use clap::Args;
use serde::Serialize;

use super::interrupt::Interrupt;
use super::run::{self, HowArgs};

/// Flags of `chaos mutants`.
#[derive(Args, Debug)]
pub(super) struct MutantsArgs {
    /// Mutants to run [default: all]
    names: Vec<String>,
    /// Only list the mutants and what detects each
    #[arg(long)]
    list: bool,
    /// Random seed
    #[arg(long, default_value_t = 1)]
    seed: u64,
    /// Maximum number of runs per mutant, up to 1,000; detection depends on thread timing
    #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u32).range(..=1_000))]
    tries: u32,
    /// The node binary [default: this one]
    #[arg(long, value_name = "FILE")]
    binary: Option<PathBuf>,
    /// The binary of the previous release, for the mutants that an upgrade finds
    #[arg(long, value_name = "FILE")]
    previous_binary: Option<PathBuf>,
    /// Where to keep the runs
    #[arg(long, value_name = "DIR", default_value = "chaos-runs/mutants")]
    out: PathBuf,
    /// Output format
    #[arg(short, long, value_enum, default_value_t)]
    output: Format,
}

/// A mutant in the list.
#[derive(Serialize)]
struct Listed {
    name: &'static str,
    scenario: &'static str,
    /// The command that looks for it in the simulation, if that can find it.
    simulation: Option<String>,
    about: &'static str,
}

/// A mutant that was run.
#[derive(Serialize)]
struct Tried {
    name: &'static str,
    scenario: &'static str,
    /// `None` if it was not found.
    evidence: Option<String>,
}

const NOT_FOUND: &str = "NOT FOUND";

/// Runs mutants until each is found.
///
/// # Errors
/// If one is not found, or a run cannot be made.
pub(super) async fn run(args: MutantsArgs) -> anyhow::Result<()> {
    if args.list {
        return list(args.output);
    }
    let chosen = chosen(&args.names)?;
    let (mut tried, mut missed) = (Vec::new(), Vec::new());
    let interrupt = Interrupt::listen();
    for mutant in chosen {
        let is_upgrade = Scenario::load(mutant.scenario)?.0.needs_previous_binary();
        if is_upgrade && args.names.is_empty() && args.previous_binary.is_none() {
            output::tell(&format!("{} is left out: it needs --previous-binary", mutant.name));
            continue;
        }
        let found = find(mutant, &args, &interrupt).await?;
        if found.is_none() {
            missed.push(mutant.name);
        }
        output::tell(&format!("{}: {}", mutant.name, found.as_deref().unwrap_or(NOT_FOUND)));
        tried.push(Tried { name: mutant.name, scenario: mutant.scenario, evidence: found });
    }
    output::print(args.output, &tried, || {
        let rows = tried.iter().map(|it| {
            [it.name, it.scenario, it.evidence.as_deref().unwrap_or(NOT_FOUND)].map(str::to_owned)
        });
        output::table(["MUTANT", "SCENARIO", "EVIDENCE"], rows)
    })?;
    if missed.is_empty() {
        return Ok(());
    }
    Err(Failure::new(Exit::Failed, format!("not found: {}", missed.join(", ")), "").into())
}

fn list(format: Format) -> anyhow::Result<()> {
    let listed = MUTANTS.iter().map(|mutant| {
        // The simulation has one region and one release.
        let is_beyond = Scenario::load(mutant.scenario).is_ok_and(|(scenario, _)| {
            1 < scenario.topology.regions.len() || scenario.needs_previous_binary()
        });
        let simulation =
            (!is_beyond).then(|| format!("cargo xtask sim --count 600 --mutant {}", mutant.name));
        Listed { name: mutant.name, scenario: mutant.scenario, simulation, about: mutant.text }
    });
    let listed: Vec<Listed> = listed.collect();
    output::print(format, &listed, || {
        let rows = listed.iter().map(|it| {
            [it.name, it.scenario, it.simulation.as_deref().unwrap_or("-"), it.about]
                .map(str::to_owned)
        });
        output::table(["MUTANT", "SCENARIO", "SIMULATION", "WHAT IT DOES"], rows)
    })
}

/// The mutants of these names, or all.
fn chosen(names: &[String]) -> anyhow::Result<Vec<&'static Mutant>> {
    if names.is_empty() {
        return Ok(MUTANTS.iter().collect());
    }
    let one = |name: &String| {
        let problem = format!("there is no mutant {name:?}: see --list");
        Mutant::named(name).ok_or_else(|| Failure::new(Exit::Usage, problem, "").into())
    };
    names.iter().map(one).collect()
}

/// Runs one mutant until it is found; what showed it.
async fn find(
    mutant: &Mutant,
    args: &MutantsArgs,
    interrupt: &Interrupt,
) -> anyhow::Result<Option<String>> {
    for attempt in 0..args.tries.max(1) {
        let (scenario, text) = Scenario::load(mutant.scenario)?;
        let how = HowArgs {
            binary: args.binary.clone(),
            previous_binary: args.previous_binary.clone(),
            out: Some(directory(&args.out, mutant.name, attempt)),
            mutants: vec![NodeMutant {
                mutant: mutant.name.to_owned(),
                node: mutant.node.map(str::to_owned),
            }],
            output: args.output,
            ..HowArgs::default()
        };
        let seed = args.seed.wrapping_add(attempt.into());
        let report = run::one(scenario, text, seed, mutant.scenario, how, interrupt).await;
        // What an interrupted run did not show says nothing of the mutant.
        anyhow::ensure!(!interrupt.has_come(), "interrupted at {}", mutant.name);
        let report = report.with_context(|| format!("a run with {}", mutant.name))?;
        if let Some(evidence) = mutant.evidence(&report) {
            return Ok(Some(evidence));
        }
    }
    Ok(None)
}

fn directory(below: &Path, name: &str, attempt: u32) -> PathBuf {
    run::free_directory(&below.join(format!("{name}-{}", attempt + 1)))
}
