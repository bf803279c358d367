//! `anchorhold plan`: `explain` asks a running cluster, `simulate` runs the planner on one that exists
//! in memory only.
//!
//! The planner, its limits and the node timers are those of a running node. Times of the simulated
//! cluster are virtual; only the planner's own time is measured.

use std::num::NonZeroUsize;

use anchorhold_commands::context::ClientArgs;
use anchorhold_commands::context::exit::{Exit, Failure};
use anchorhold_commands::context::output::{self, Format, bytes, thousands};
use anchorhold_model::catalog::SchedulerRecord;
use anchorhold_placement::lifecycle::LifecycleConfig;
use anchorhold_placement::simulation::{Event, Layout, Pace, Response, Simulation};
use anchorhold_placement::{PlacementConfig, Potential, potential};
use anchorhold_server::config::PlacementSettings;
use clap::{Args, Subcommand, ValueEnum};
use serde::Serialize;
use tokio::time::Instant;

use crate::admin::placement;

/// Virtual time between two plans where only the bandwidth limits: long rounds are few.
const UNLIMITED_ROUND_MS: u64 = 5_000;

/// `anchorhold plan`.
#[derive(Args, Debug)]
pub(crate) struct PlanArgs {
    #[command(subcommand)]
    command: PlanCommand,
}

#[derive(Subcommand, Debug)]
enum PlanCommand {
    /// Show what the scheduler would do now, and what blocks further changes
    #[command(long_flag = "explain")]
    Explain(ClientArgs),
    /// Run the planner on a simulated cluster of any size and report the result
    ///
    /// The simulation applies a node's default limits and the bandwidth limit. With very many
    /// shards it then takes thousands of rounds: try --operators and --incoming, or --unlimited.
    ///
    /// Exits with code 3 if a scenario does not converge, or if a move is reversed.
    Simulate(SimulateArgs),
}

/// Flags of `plan simulate`.
#[derive(Args, Debug)]
struct SimulateArgs {
    /// Nodes, spread over all zones
    #[arg(long, default_value_t = 90)]
    nodes: u64,
    /// Shards, spread over all regions
    #[arg(long, default_value_t = 10_000)]
    shards: u64,
    /// Number of regions
    #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u64).range(1..=100))]
    regions: u64,
    /// Number of zones in each region
    #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u64).range(1..=100))]
    zones: u64,
    /// Events to simulate, in order; they affect the first zone of the first region
    #[arg(long, value_enum, value_delimiter = ',', default_values = ["kill-zone", "return-zone"])]
    event: Vec<EventName>,
    /// Number of nodes that fail with a rack, leave, or are added to each zone [default: a tenth of
    /// a zone]
    #[arg(long)]
    count: Option<u64>,
    /// Average shard size in MiB
    #[arg(long, default_value_t = 32, value_parser = clap::value_parser!(u64).range(1..=1024))]
    shard_mib: u64,
    /// Disk capacity, in percent of the initial usage of the fullest disk
    #[arg(long, default_value_t = 220, value_parser = clap::value_parser!(u64).range(101..=10_000))]
    capacity_percent: u64,
    /// MiB per second that a node sends and receives for new replicas
    #[arg(long, default_value_t = 100, value_parser = clap::value_parser!(u64).range(1..=100_000))]
    bandwidth_mib: u64,
    /// Simulated seconds between two plans [default: as on a node; 5 with --unlimited]
    #[arg(long, value_parser = anchorhold_commands::context::duration::whole_seconds::<3_600>)]
    round_s: Option<u64>,
    /// Maximum number of concurrent operators [default: placement.operators_max of a node]
    #[arg(long)]
    operators: Option<NonZeroUsize>,
    /// Maximum number of replicas being built on one node at once [default: placement.incoming_max
    /// of a node]
    #[arg(long)]
    incoming: Option<NonZeroUsize>,
    /// Apply only the bandwidth limit: gives the shortest possible time, in few rounds
    #[arg(long, conflicts_with_all = ["operators", "incoming"])]
    unlimited: bool,
    /// Maximum number of rounds per event
    #[arg(long, default_value_t = 5_000)]
    rounds_max: u64,
    /// Random seed
    #[arg(long, default_value_t = 1)]
    seed: u64,
    /// Output format
    #[arg(short, long, value_enum, default_value_t)]
    output: Format,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
enum EventName {
    /// No event; only let the cluster settle
    Settle,
    /// All nodes of a zone stop
    KillZone,
    /// The stopped nodes restart
    ReturnZone,
    /// Some nodes of a zone stop
    FailRack,
    /// The logs of some nodes of a zone lose votes
    DamageLogs,
    /// Empty nodes join every zone
    AddNodes,
    /// Some nodes of a zone are decommissioned
    Decommission,
}

/// What one event did.
#[derive(Serialize)]
struct EventView {
    event: String,
    settled: bool,
    rounds: u64,
    operators: u64,
    operators_dropped: u64,
    degraded_shards_first: u64,
    degraded_shards_last: u64,
    moved_bytes: u64,
    needed_bytes: u64,
    /// Thousandths; absent if nothing had to be moved.
    moved_per_needed_permille: Option<u64>,
    full_replication_s: f64,
    settled_s: f64,
    plans: u64,
    plan_ms_median: f64,
    plan_ms_max: f64,
    rounds_with_rising_potential: u64,
    crowding: u64,
}

/// Runs `anchorhold plan`.
///
/// # Errors
/// Exit code 3 if the planner does not come to an end, or its potential rises.
pub(crate) async fn run(args: &PlanArgs) -> anyhow::Result<()> {
    let args = match &args.command {
        PlanCommand::Explain(client) => return placement::explain(client).await,
        PlanCommand::Simulate(args) => args,
    };
    check(args)?;
    let started = Instant::now();
    let mut simulation = build(args);
    output::tell(&format!(
        "{} shards on {} nodes built in {:.1} s",
        thousands(args.shards),
        thousands(args.nodes),
        started.elapsed().as_secs_f64(),
    ));
    let pace =
        Pace { round_ms: round_ms(args), rounds_max: args.rounds_max, compares_potential: true };
    output::tell(&format!(
        "at most {} changes at once, {} of them to one node; a plan every {} s",
        thousands(simulation.config().operators_max as u64),
        simulation.config().incoming_max,
        pace.round_ms / 1_000,
    ));
    let mut views = Vec::new();
    for name in &args.event {
        let mut times_ms = Vec::new();
        let response = simulation.respond(event(*name, args), &pace, |simulation| {
            let start = Instant::now();
            let plan = simulation.plan();
            times_ms.push(start.elapsed().as_secs_f64() * 1_000.0);
            plan
        });
        let left = potential(simulation.view(), simulation.config());
        let view = EventView::new(*name, &response, times_ms, &left);
        output::tell(&format!("{}: {} rounds", view.event, thousands(view.rounds)));
        views.push(view);
    }
    output::print(args.output, &views, || table(&views))?;
    if views.iter().all(|view| view.settled && view.rounds_with_rising_potential == 0) {
        return Ok(());
    }
    let problem = "the planner did not converge, or undid one of its moves";
    Err(Failure::new(Exit::Unhealthy, problem, "raise --rounds-max or the limits, or report it")
        .into())
}

/// Bounds that depend on each other.
fn check(args: &SimulateArgs) -> anyhow::Result<()> {
    let zones = args.regions * args.zones;
    let in_reach = zones <= args.nodes && args.nodes <= 100_000 && args.shards <= 10_000_000;
    if in_reach && 0 < args.shards {
        return Ok(());
    }
    let problem = "there must be a node for every zone, and a shard";
    let next = "at most 100000 nodes and 10000000 shards";
    Err(Failure::new(Exit::Usage, problem, next).into())
}

/// Virtual time between two plans.
fn round_ms(args: &SimulateArgs) -> u64 {
    let usual =
        if args.unlimited { UNLIMITED_ROUND_MS } else { PlacementSettings::default().interval_ms };
    args.round_s.map_or(usual, |seconds| seconds * 1_000)
}

/// The limits of a node, or those that were asked for.
fn limits(args: &SimulateArgs) -> PlacementConfig {
    let mut config = PlacementSettings::default().planning(&SchedulerRecord::default());
    config.operators_max = args.operators.map_or(config.operators_max, NonZeroUsize::get);
    config.incoming_max = args.incoming.map_or(config.incoming_max, NonZeroUsize::get);
    if !args.unlimited {
        return config;
    }
    // As many at once as the bandwidth copies in a round: more would only wait for each other.
    let copies = args.bandwidth_mib * round_ms(args) / 1_000 / args.shard_mib;
    let copies = usize::try_from(copies).unwrap_or(0).max(config.incoming_max);
    let of_all = copies.saturating_mul(usize::try_from(args.nodes).unwrap_or(usize::MAX));
    PlacementConfig {
        incoming_max: copies,
        outgoing_max: copies,
        balance_incoming_max: copies,
        spread_incoming_max: copies,
        zone_incoming_max: of_all,
        operators_max: of_all,
        ..config
    }
}

fn build(args: &SimulateArgs) -> Simulation {
    let mib = 1_u64 << 20;
    let layout = Layout {
        regions: args.regions,
        zones: args.zones,
        nodes: args.nodes,
        shards: args.shards,
        shard_bytes: args.shard_mib * mib,
        capacity_permille: args.capacity_percent * 10,
        bandwidth: args.bandwidth_mib * mib,
        seed: args.seed,
    };
    layout.build(limits(args), LifecycleConfig::default())
}

fn event(name: EventName, args: &SimulateArgs) -> Event {
    let in_zone = args.nodes / (args.regions * args.zones);
    let count = args.count.unwrap_or(in_zone / 10).max(1);
    let some = usize::try_from(count).unwrap_or(usize::MAX);
    match name {
        EventName::Settle => Event::Settle,
        EventName::KillZone => Event::KillZone(0, 0),
        EventName::ReturnZone => Event::ReturnZone(0, 0),
        EventName::FailRack => Event::FailRack(0, 0, some),
        EventName::DamageLogs => Event::DamageLogs(0, 0, some),
        EventName::AddNodes => Event::AddNodes(count),
        EventName::Decommission => Event::Decommission(0, 0, some),
    }
}

impl EventView {
    fn new(name: EventName, response: &Response, mut times_ms: Vec<f64>, left: &Potential) -> Self {
        times_ms.sort_by(f64::total_cmp);
        let seconds = |ms: u64| std::time::Duration::from_millis(ms).as_secs_f64();
        let named = name.to_possible_value().map(|value| value.get_name().to_owned());
        Self {
            event: named.unwrap_or_default(),
            settled: response.has_settled,
            rounds: response.rounds,
            operators: response.operators,
            operators_dropped: response.dropped,
            degraded_shards_first: response.degraded_first,
            degraded_shards_last: response.degraded_last,
            moved_bytes: response.moved_bytes,
            needed_bytes: response.needed_bytes,
            moved_per_needed_permille: (response.moved_bytes.saturating_mul(1_000))
                .checked_div(response.needed_bytes),
            full_replication_s: seconds(response.whole_ms),
            settled_s: seconds(response.settled_ms),
            plans: times_ms.len() as u64,
            plan_ms_median: times_ms.get(times_ms.len() / 2).copied().unwrap_or(0.0),
            plan_ms_max: times_ms.last().copied().unwrap_or(0.0),
            rounds_with_rising_potential: response.rises,
            crowding: left.crowding,
        }
    }
}

fn table(views: &[EventView]) -> String {
    let header = [
        "EVENT",
        "ROUNDS",
        "OPERATORS",
        "MOVED",
        "NEEDED",
        "RATIO",
        "REPLICATED AFTER",
        "SETTLED AFTER",
        "PLAN MEDIAN",
        "PLAN MAX",
        "POTENTIAL ROSE",
        "DEGRADED",
    ];
    let rows = views.iter().map(|view| {
        let ratio = view.moved_per_needed_permille;
        [
            view.event.clone(),
            thousands(view.rounds),
            thousands(view.operators),
            bytes(view.moved_bytes),
            bytes(view.needed_bytes),
            ratio.map_or_else(
                || "-".to_owned(),
                |ratio| format!("{}.{:03}", ratio / 1_000, ratio % 1_000),
            ),
            format!("{:.0} s", view.full_replication_s),
            format!("{:.0} s", view.settled_s),
            format!("{:.1} ms", view.plan_ms_median),
            format!("{:.1} ms", view.plan_ms_max),
            thousands(view.rounds_with_rising_potential),
            format!(
                "{} -> {}",
                thousands(view.degraded_shards_first),
                thousands(view.degraded_shards_last)
            ),
        ]
    });
    output::table(header, rows)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[derive(clap::Parser)]
    struct Flags {
        #[command(flatten)]
        args: SimulateArgs,
    }

    /// What the death of a zone and its return do to 900 shards on 18 nodes.
    fn lose_and_regain_zone(flags: &str) -> [EventView; 2] {
        let line = format!("simulate --nodes 18 --shards 900 --regions 1 {flags}");
        let args = <Flags as clap::Parser>::parse_from(line.split_whitespace()).args;
        let mut simulation = build(&args);
        let pace = Pace { round_ms: round_ms(&args), rounds_max: 2_000, compares_potential: true };
        [EventName::KillZone, EventName::ReturnZone].map(|name| {
            let response = simulation.respond(event(name, &args), &pace, Simulation::plan);
            let left = potential(simulation.view(), simulation.config());
            EventView::new(name, &response, vec![1.0], &left)
        })
    }

    #[test]
    fn a_small_cluster_heals_and_moves_hardly_more_than_it_must() {
        for view in ["", "--unlimited"].into_iter().flat_map(lose_and_regain_zone) {
            assert!(view.settled);
            assert_eq!((view.degraded_shards_last, view.rounds_with_rising_potential), (0, 0));
            assert!(view.moved_per_needed_permille.is_some_and(|ratio| ratio <= 1_100));
        }
    }

    #[test]
    fn a_simulation_keeps_to_the_limits_of_a_node_or_to_those_that_are_asked_for() {
        let [killed, returned] = lose_and_regain_zone("--operators 10");
        assert!(900 / 10 <= killed.rounds, "{}", killed.rounds);
        // Each of the zone's six nodes takes one replica back at a time.
        assert!(900 / 6 <= returned.rounds, "{}", returned.rounds);
        let [_, returned] = lose_and_regain_zone("--unlimited");
        assert!(returned.rounds < 900 / 6, "{}", returned.rounds);
    }
}
