//! `anchorhold chaos`: breaks a cluster of its own, under load, and says what was lost.

mod app;
mod busy;
mod doctor;
mod drill;
mod idle;
mod interrupt;
mod judge;
mod list;
mod mutants;
mod run;
mod sum;
mod validate;

use std::process::ExitCode;

use anchorhold_chaos::failover::{self, FailoverConfig, FailoverReport, Round};
use anchorhold_chaos::scenario::ROUNDS_MAX;
use anchorhold_chaos::workload::CLIENTS_MAX;
use anchorhold_commands::context::exit::{Exit, Failure};
use anchorhold_commands::context::output::{self, Format};
use anchorhold_proto::limits::ACCOUNT_SHARDS_MAX;
use anyhow::Context as _;
use clap::{Args, Subcommand, value_parser};

use self::interrupt::Interrupt;

/// What the exit codes of all these commands say, for `--help`.
const EXIT_CODES: &str = "\
Exit codes:
  0  passed
  1  an invariant was violated, or an injected bug was not detected
  2  a budget was missed
  3  inconclusive: a check could not be decided
  4  harness error, wrong usage or invalid scenario";

/// Flags of `chaos`.
#[derive(Args, Debug)]
#[command(after_help = EXIT_CODES)]
pub(crate) struct ChaosArgs {
    #[command(subcommand)]
    command: Command,
}

#[derive(Subcommand, Debug)]
enum Command {
    /// Run a scenario on a new cluster and record the run
    ///
    /// Exit codes: 0 passed, 1 an invariant was violated, 2 a budget was missed, 3 inconclusive, 4
    /// harness error, wrong usage or invalid scenario.
    Run(run::RunArgs),
    /// Check your own running cluster while you break it
    ///
    /// Runs recorded clients in accounts of their own, waits for the cluster to heal, reads
    /// everything back and deletes the accounts. Injects no fault but your --fault command. Needs
    /// the admin key.
    ///
    /// Exit codes: 0 passed, 1 an invariant was violated, 2 a budget was missed or the cluster did
    /// not serve, heal or rebalance, 3 inconclusive, as when a fault did not show, 4 the drill could
    /// not start, or one of your commands failed.
    Drill(Box<drill::DrillArgs>),
    /// List the built-in scenarios, the faults or the failpoints
    #[command(visible_alias = "ls")]
    List(list::ListArgs),
    /// Inject known bugs (mutants) into nodes, one at a time, and check that each is detected
    ///
    /// Needs a binary with fault injection: a dev build, or one built with `--profile chaos`. Fails
    /// if a mutant is not detected.
    Mutants(mutants::MutantsArgs),
    /// Summarize runs: faults, acknowledged and lost operations, violations, and hits per fault
    /// kind
    ///
    /// Exits with the code of the worst run.
    Sum(sum::SumArgs),
    /// Repeat a recorded run with the same scenario and seed
    Replay(run::ReplayArgs),
    /// Check which chaos features this machine and binary support, and explain missing ones
    Doctor(doctor::DoctorArgs),
    /// Repeatedly kill the node that leads the most shards, while clients write
    ///
    /// Starts three zones as real processes in a temporary directory. Fails if an acknowledged
    /// write cannot be read back.
    Failover(FailoverArgs),
    /// Measure the cost of idle shards, then kill the node that leads the most of them
    ///
    /// Starts three zones as real processes in a temporary directory.
    Idle(idle::IdleArgs),
    /// Overload a cluster with hundreds of accounts, and count its elections and served calls
    ///
    /// Starts three zones as real processes, and holds them to a CPU quota that is derived from
    /// their load. Needs Linux.
    Busy(busy::BusyArgs),
    /// Check a recorded run again, using only its recorded history
    ///
    /// Exit codes: 0 passed, 1 an invariant was violated, 2 a budget was missed, 3 inconclusive, 4
    /// harness error, wrong usage or invalid scenario.
    Check(judge::CheckArgs),
    /// Regenerate the HTML report of a checked run
    Report(judge::ReportArgs),
    /// The part of `run --app` that runs in a process of its own
    #[command(hide = true)]
    Supervise { command: String },
}

/// Flags of `chaos failover`.
#[derive(Args, Debug)]
struct FailoverArgs {
    /// Number of kills: 1 to 100,000
    #[arg(long, default_value_t = 20, value_parser = value_parser!(u32).range(1..=i64::from(ROUNDS_MAX)))]
    rounds: u32,
    /// Number of concurrent writers: 1 to 1,000
    #[arg(long, default_value_t = 6, value_parser = value_parser!(u32).range(1..=i64::from(CLIENTS_MAX)))]
    clients: u32,
    /// Number of shards to write to: at most 4,096
    #[arg(long, default_value_t = 6, value_parser = value_parser!(u32).range(..=i64::from(ACCOUNT_SHARDS_MAX)))]
    shards: u32,
    /// Random seed
    #[arg(long, default_value_t = 1)]
    seed: u64,
    /// Output format
    #[arg(short, long, value_enum, default_value_t)]
    output: Format,
}

/// Runs what was asked for. Returns the verdict's exit code, for `main` to end with: a task of a run that
/// was broken off may still hold its cluster, which ends, and its data with it, when the runtime does.
///
/// # Errors
/// If it cannot be run to its end, or a promise was broken.
pub(crate) async fn run(args: ChaosArgs) -> anyhow::Result<ExitCode> {
    match args.command {
        Command::Run(args) => return run::run(args).await,
        Command::Drill(args) => return drill::run(*args).await,
        Command::Replay(args) => return run::replay(args).await,
        Command::Busy(args) => return busy::run(args).await,
        Command::Sum(args) => return sum::run(&args),
        Command::Check(args) => return judge::check(&args),
        Command::Mutants(args) => mutants::run(args).await,
        Command::List(args) => list::run(&args),
        Command::Doctor(args) => doctor::run(&args),
        Command::Failover(args) => failover(args).await,
        Command::Idle(args) => idle::run(args).await,
        Command::Report(args) => judge::report(&args),
        Command::Supervise { command } => app::supervise(&command),
    }?;
    Ok(ExitCode::SUCCESS)
}

async fn failover(args: FailoverArgs) -> anyhow::Result<()> {
    let config = FailoverConfig {
        binary: std::env::current_exe().context("cannot find this binary")?,
        rounds: args.rounds,
        clients: args.clients,
        shards: args.shards,
        seed: args.seed,
        node_arguments: Vec::new(),
    };
    let progress = |round: &Round| {
        let Round { number, killed, worst_client_gap_ms, .. } = round;
        output::tell(&format!(
            "round {number}: killed {killed}, longest wait {worst_client_gap_ms} ms"
        ));
    };
    let running = failover::run(&config, progress);
    let report = Interrupt::listen().unless_come(running).await?;
    output::print(args.output, &report, || render(&report))?;
    if report.lost != 0 {
        let problem = format!("lost {}", output::counted(report.lost as u64, "acknowledged write"));
        return Err(Failure::new(Exit::Failed, problem, "").into());
    }
    Ok(())
}

fn render(report: &FailoverReport) -> String {
    let header =
        ["ROUND", "KILLED", "SHARDS LED", "CLIENT GAP", "GLOBAL GAP", "ACKNOWLEDGED", "RECOVERY"];
    let rows = report.rounds.iter().map(|round| {
        [
            round.number.to_string(),
            round.killed.clone(),
            round.shards_led.to_string(),
            format!("{} ms", round.worst_client_gap_ms),
            format!("{} ms", round.global_gap_ms),
            round.acknowledged.to_string(),
            format!("{} ms", round.recovery_ms),
        ]
    });
    let facts = [
        (
            "longest wait of a client",
            format!(
                "median {} ms, max {} ms",
                report.worst_client_gap_ms_median, report.worst_client_gap_ms_max
            ),
        ),
        ("acknowledged writes", report.acknowledged.to_string()),
        ("lost", report.lost.to_string()),
        ("seed", report.seed.to_string()),
    ];
    format!("{}\n\n{}", output::table(header, rows), output::facts(&facts))
}
