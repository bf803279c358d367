//! `anchorhold chaos drill`: its flags, signals and terminal.

use std::collections::BTreeMap;
use std::io::{IsTerminal as _, Write as _, stderr};
use std::path::PathBuf;
use std::process::ExitCode;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;

use anchorhold_chaos::drill::{self, Commands, DrillConfig, DrillUpdate, parse_budget};
use anchorhold_chaos::judge;
use anchorhold_chaos::report::Report;
use anchorhold_chaos::scenario::ROUNDS_MAX;
use anchorhold_client::escape_controls;
use anchorhold_commands::context::duration::run_time;
use anchorhold_commands::context::{ClientArgs, Context, output};
use clap::builder::NonEmptyStringValueParser;
use clap::{Args, value_parser};
use futures::StreamExt as _;
use tokio::signal::unix::{SignalKind, signal};
use tokio::sync::watch;
use tokio::time::Instant;

/// Signals within this time count as one: `timeout` signals both a process and its group.
const SIGNAL_INTERVAL_MIN: Duration = Duration::from_millis(300);
/// Without a terminal, one of so many status lines is printed.
const STATUS_EVERY: u32 = 10;

/// Flags of `chaos drill`.
#[derive(Args, Debug)]
pub(super) struct DrillArgs {
    /// How long to run: seconds, or a duration such as 10m [default: until the rounds are over, or
    /// until Ctrl-C]
    #[arg(long = "for", value_name = "DURATION", value_parser = run_time)]
    duration: Option<Duration>,
    /// Shell command that breaks something; the variable DRILL_ROUND counts from 1
    #[arg(long, value_name = "COMMAND", value_parser = NonEmptyStringValueParser::new())]
    fault: Option<String>,
    /// Shell command that repairs it; also runs after Ctrl-C and after an error
    #[arg(long, value_name = "COMMAND", requires = "fault", value_parser = NonEmptyStringValueParser::new())]
    heal: Option<String>,
    /// How often to run both commands [default: 1, or as often as --for allows]
    #[arg(long, requires = "fault", value_parser = value_parser!(u32).range(1..=i64::from(ROUNDS_MAX)))]
    rounds: Option<u32>,
    /// Time between the two commands
    #[arg(long, value_name = "DURATION", default_value = "10s", requires = "fault", value_parser = run_time)]
    hold: Duration,
    /// How long the cluster may take to heal, after each round and in the end. Its leaders then get
    /// as long to spread, and at least 3m
    #[arg(long, value_name = "DURATION", default_value = "2m", value_parser = run_time)]
    heal_timeout: Duration,
    /// Bound on a measure, such as shard_gap_ms_max=60000 for a planned outage; may be given several
    /// times [default: shard_gap_ms_max=5000, except during a failover]
    #[arg(long = "budget", value_name = "NAME=BOUND", value_parser = parse_budget)]
    budgets: Vec<(String, f64)>,
    /// The fault only adds delay: pass even if it does not show in the cluster's status
    #[arg(long)]
    delay_only: bool,
    /// Run no drill, but delete the accounts that the drills with these ids have left
    #[arg(long, value_name = "ID", value_delimiter = ',', conflicts_with_all = ["fault", "duration"], value_parser = drill::parse_id)]
    clean_up: Vec<u32>,
    /// Calls per second: 10 to 2,000
    #[arg(long, default_value_t = 50, value_parser = value_parser!(u32).range(10..=2_000))]
    rate: u32,
    /// Region of the drill's accounts [default: the cluster's first]
    #[arg(long)]
    region: Option<String>,
    /// Where to keep the run; must be new or empty [default: chaos-runs/drill-ID]
    #[arg(long, value_name = "DIR")]
    out: Option<PathBuf>,
    #[command(flatten)]
    client: ClientArgs,
}

/// Runs a drill. Returns the verdict's exit code.
///
/// # Errors
/// If it cannot start, or its files cannot be written.
pub(super) async fn run(args: DrillArgs) -> anyhow::Result<ExitCode> {
    let (context, id) = (Context::resolve(&args.client)?, rand::random::<u32>());
    if !args.clean_up.is_empty() {
        return clean_up(&context, &args.clean_up).await;
    }
    let DrillArgs { heal, hold, rounds, .. } = args;
    let interrupts = count_interrupts(heal.is_some())?;
    let config = DrillConfig {
        admin: context.admin_config()?,
        id,
        directory: args.out.unwrap_or_else(|| format!("chaos-runs/drill-{id:08x}").into()),
        region: args.region,
        rate: args.rate,
        duration: args.duration,
        commands: args.fault.map(|fault| Commands { fault, heal, hold, rounds }),
        heal_timeout: args.heal_timeout,
        budgets: args.budgets.into_iter().collect(),
        is_delay_only: args.delay_only,
        demo_names: demo_names(&args.client),
    };
    let (endpoints, directory) = (context.endpoints().join(", "), config.directory.display());
    output::tell(&format!("drilling {endpoints}; everything is kept in {directory}"));
    let statuses = AtomicU32::new(0);
    let show = move |update: DrillUpdate| match update {
        DrillUpdate::Message(line) => tell(&line),
        DrillUpdate::Status(line) if stderr().is_terminal() => show_live(&line),
        DrillUpdate::Status(line) => {
            if statuses.fetch_add(1, Ordering::Relaxed).is_multiple_of(STATUS_EVERY) {
                tell(&line);
            }
        }
    };
    let directory = drill::run(config, interrupts, Box::new(show)).await?;
    tell("checking the history");
    let report = judge::check(&directory)?;
    judge::write(&report, &directory)?;
    output::narrate(context.output, &render(&report))?;
    super::run::narrate_verdict(&report, &directory, context.output)?;
    output::print_data(context.output, &report)?;
    Ok(ExitCode::from(report.verdict.exit_code()))
}

async fn clean_up(context: &Context, ids: &[u32]) -> anyhow::Result<ExitCode> {
    let mut count = 0;
    for id in ids {
        count += drill::clean_up(context.admin()?, *id).await? as u64;
    }
    let text = || format!("deleted {}", output::counted(count, "account"));
    output::print(context.output, &serde_json::json!({ "deleted_accounts": count }), text)?;
    Ok(ExitCode::SUCCESS)
}

/// The names of the running demo's nodes, by client address.
fn demo_names(client: &ClientArgs) -> BTreeMap<String, String> {
    let demo = client.find_demo().ok().and_then(|file| file.read().ok().flatten());
    let nodes = demo.into_iter().flat_map(|demo| demo.nodes);
    nodes.map(|node| (node.client_address.to_string(), node.name)).collect()
}

/// Counts the signals that ask for an end, which no longer end the process.
fn count_interrupts(has_heal: bool) -> anyhow::Result<watch::Receiver<u32>> {
    // Without a heal to run, `nohup` keeps its effect.
    let hangup = (has_heal || stderr().is_terminal()).then(SignalKind::hangup);
    let mut signals = futures::stream::SelectAll::new();
    for kind in [SignalKind::interrupt(), SignalKind::terminate()].into_iter().chain(hangup) {
        let mut listener = signal(kind)?;
        signals.push(futures::stream::poll_fn(move |context| listener.poll_recv(context)));
    }
    let (count, interrupts) = watch::channel(0_u32);
    tokio::spawn(async move {
        let mut next = Instant::now();
        while signals.next().await.is_some() {
            if next <= Instant::now() {
                next = Instant::now() + SIGNAL_INTERVAL_MIN;
                count.send_modify(|count| *count += 1);
                tell(if *count.borrow() == 1 {
                    "ending the drill; a second Ctrl-C skips the wait for the cluster to heal"
                } else {
                    "not waiting for the cluster; a third Ctrl-C stops --heal too"
                });
            }
        }
    });
    Ok(interrupts)
}

/// Replaces the live line, with line wrapping off. A closed terminal must not end the drill.
fn show_live(line: &str) {
    drop(write!(stderr(), "\r\x1b[2K\x1b[?7l{}\x1b[?7h", escape_controls(line)));
}

fn tell(line: &str) {
    if stderr().is_terminal() {
        show_live("");
    }
    output::tell(line);
}

fn render(report: &Report) -> String {
    let totals = &report.totals;
    let calls = output::counted(totals.acknowledged, "call");
    let writes = output::counted(totals.acknowledged_writes, "write");
    let facts = [
        ("cluster", report.run.cluster.clone().unwrap_or_default()),
        ("acknowledged", format!("{calls}, {writes} among them")),
        ("faults that showed", totals.faults.to_string()),
    ];
    format!("\n{}{}", output::facts(&facts), super::judge::budgets(report))
}
