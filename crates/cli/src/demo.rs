//! `anchorhold demo`: a whole cluster of real processes on this machine, with real places in it.
#![warn(
    clippy::print_stdout,
    clippy::print_stderr,
    reason = "they panic once nobody reads any more, and a panic leaves the cluster's data behind"
)]

use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use anchorhold_client::{AdminClient, Client, ClientConfig, Reason, admin_v1, v1};
use anchorhold_cluster::{
    ClusterState, Event, LaunchConfig, ProcessCluster, Topology, write_secret,
};
use anchorhold_commands::anchor::locate::Found;
use anchorhold_commands::context::exit::{Exit, Failure};
use anchorhold_commands::context::output::{
    self, Format, counted, narrate, tell, tell_lines, thousands,
};
use anchorhold_commands::context::progress::Progress;
use anchorhold_commands::context::signal::stop_signal;
use anchorhold_commands::context::{DEBUG_BUILD, demo_pointer};
use anchorhold_commands::transfer::import::account_of;
use anchorhold_commands::transfer::send::Sender;
use anchorhold_commands::transfer::source::Source;
use anchorhold_commands::transfer::validate::{Scan, scan};
use anchorhold_files::{FileFormat, Mapping, Options};
use anyhow::{Context as _, bail};
use clap::Args;
use tokio::time::{Instant, sleep};

use self::regions::Regions;

mod banner;
mod empty;
mod lan;
mod loading;
mod localize;
mod proof;
mod regions;
mod room;

/// `anchorhold demo`.
#[derive(Args, Debug)]
pub(crate) struct DemoArgs {
    /// For an app's tests: start one node with one empty account, and print its address and key. It
    /// also stops when its parent process ends, and removes its data. Other commands do not find it
    #[arg(long, conflicts_with_all = ["nodes_per_zone", "regions", "topology", "data_dir", "anchors", "once", "lan"])]
    empty: bool,
    /// Nodes in each of the three zones
    #[arg(long, default_value_t = 1, value_parser = clap::value_parser!(u32).range(1..=21))]
    nodes_per_zone: u32,
    /// Start 2 regions (north and south, paired) or 3 (with east, spanned), each with three zones
    #[arg(long, value_name = "N", conflicts_with = "topology", value_parser = Regions::parse)]
    regions: Option<Regions>,
    /// Use the cluster layout in this topology file; see cluster/ in the source
    #[arg(long, value_name = "FILE", conflicts_with = "nodes_per_zone")]
    topology: Option<PathBuf>,
    /// Keep all data in this directory, and resume a demo that it already holds [default: a
    /// temporary one]
    #[arg(long, value_name = "DIR")]
    data_dir: Option<PathBuf>,
    /// Load these anchors instead of the world's airports: CSV, GeoJSON or NDJSON
    #[arg(long, value_name = "FILE")]
    anchors: Option<PathBuf>,
    /// Start, load, query, kill a zone, verify that nothing was lost, and exit. With --regions:
    /// kill a region, recover, and check the lost writes against the guarantee
    #[arg(long)]
    once: bool,
    /// Use TLS on all ports, with a CA created for the demo; a --data-dir remembers this choice
    #[arg(long)]
    tls: bool,
    /// Serve the notes example and the data API to phones, over TLS at this address of the machine, and
    /// print a QR code [default: the address of its default route]
    #[arg(long, value_name = "IP[:PORT]", value_parser = lan::parse_address, conflicts_with_all = ["regions", "once"])]
    lan: Option<Option<SocketAddr>>,
    /// Override a setting on all nodes, such as consensus.heartbeat_ms=50
    #[arg(long = "set", value_name = "KEY=VALUE")]
    settings: Vec<String>,
    /// Output format of the cluster's addresses and, with --once, of the verification results
    #[arg(short, long, value_enum, default_value_t)]
    output: Format,
}

/// A cluster with anchors in it.
struct Demo {
    cluster: ProcessCluster,
    /// Nodes that a failover had fenced before this start.
    fenced: Vec<String>,
    admin: AdminClient,
    client: Client,
    /// Of the anchors that were loaded.
    scanned: Scan,
    /// How many anchors this start has loaded.
    stored: usize,
    /// The first query.
    near: v1::GeoPoint,
}

/// How long all nodes together may take to become ready.
const READY_TIMEOUT: Duration = Duration::from_secs(60);
/// How long the cluster may take to be whole: at the start, and after a zone is back.
const WHOLE_TIMEOUT: Duration = Duration::from_secs(120);
/// How long one call may take: through an election, with room.
const CALL_DEADLINE: Duration = Duration::from_secs(30);
/// Between two looks at the cluster.
const LOOK_INTERVAL: Duration = Duration::from_millis(50);
/// Between two looks at the processes.
const RECONCILE_INTERVAL: Duration = Duration::from_millis(200);

/// A demo's nodes share one machine: each keeps less disk in reserve than a server, and a smaller cache.
/// Settings of the command line come later and win.
const SMALL_DISK: [&str; 4] = [
    "disk.almost_full_bytes=134217728",
    "disk.full_bytes=33554432",
    "disk.ballast_bytes=8388608",
    "disk.state_cache_bytes_max=67108864",
];

/// Who kills a zone of a demo wants to see it heal, not to wait for minutes.
const IMPATIENT: [&str; 5] = [
    "placement.suspect_ms=2000",
    "placement.down_ms=20000",
    "placement.zone_down_ms=20000",
    "placement.steady_ms=5000",
    "placement.settle_ms=10000",
];

/// Runs `anchorhold demo`.
///
/// # Errors
/// If the cluster does not start, or with `--once` if anything was lost.
pub(crate) async fn run(args: DemoArgs) -> anyhow::Result<()> {
    let (is_once, stop) = (args.once, stop_signal()?);
    let demo =
        async { if args.empty { empty::run(&args).await } else { start_and_show(args).await } };
    tokio::select! {
        result = demo => result,
        () = stop => {
            // Dropping the cluster has ended its processes.
            tell_lines("\nstopped");
            if is_once { bail!("interrupted") } else { Ok(()) }
        }
    }
}

async fn start_and_show(args: DemoArgs) -> anyhow::Result<()> {
    let port = match args.lan {
        Some(address) => Some(lan::Port::bind(address).await?),
        None => None,
    };
    if cfg!(debug_assertions) {
        tell(DEBUG_BUILD);
    }
    let mut demo = start(&args).await?;
    let pointer = demo_pointer::Pointer::set(demo.cluster.data_dir())
        .inspect_err(|error| tell(&format!("a second terminal needs --demo: {error:#}")))
        .ok();
    if let Some(regions) = args.regions.filter(|_| demo.fenced.is_empty()) {
        regions.set_up(&demo.admin).await?;
    }
    let found = demo.first_query().await?;
    narrate(args.output, &banner::text(&demo, &found, args.data_dir.is_none()).await?)?;
    let mut view = banner::View::new(&demo, found)?;
    if args.regions.is_none() && demo.fenced.is_empty() {
        // With --anchors the account holds only those of the file.
        match localize::run(&demo, args.anchors.is_none() && !args.once).await {
            Ok(outcome) => {
                narrate(args.output, &format!("\n{}", outcome.text()))?;
                view.localization = Some(outcome);
            }
            Err(error) => tell(&format!(
                "warning: the sample of hosting and resolving failed, and the demo goes on: {}",
                output::error_text(&error)
            )),
        }
    }
    if args.once {
        let (text, figures, verdict) = match args.regions {
            Some(regions) => {
                let proof = proof::region::run(&mut demo, regions).await?;
                (proof.text(), proof.figures(), proof.verdict())
            }
            None => {
                let proof = proof::run(&mut demo).await?;
                (proof.text(), proof.figures(), proof.verdict())
            }
        };
        let line: Vec<_> = figures.iter().map(|(name, value)| format!("{name}={value}")).collect();
        narrate(args.output, &format!("\n{text}\n\nproof: {}", line.join(" ")))?;
        view.proof = Some(figures.into_iter().collect());
        output::print_data(args.output, &view)?;
        drop(pointer);
        demo.cluster.stop().await;
        return verdict;
    }
    view.lan = port.map(|port| port.serve(&demo)).transpose()?;
    output::print_data(args.output, &view)?;
    let commands = args.regions.map_or(banner::COMMANDS, Regions::commands);
    narrate(args.output, &banner::invitation(commands))?;
    if let Some(lan) = &view.lan {
        narrate(args.output, &lan.text()?)?;
    }
    loop {
        for event in demo.cluster.reconcile()? {
            tell(&describe(&event));
        }
        sleep(RECONCILE_INTERVAL).await;
    }
}

async fn start(args: &DemoArgs) -> anyhow::Result<Demo> {
    let topology = match &args.topology {
        Some(path) => Topology::load(path).map_err(|error| {
            Failure::new(Exit::Usage, format!("{:#}", anyhow::Error::new(error)), "")
        })?,
        None => match args.regions {
            Some(regions) => regions.topology(args.nodes_per_zone)?,
            None => Topology::three_zones(args.nodes_per_zone),
        },
    };
    if !topology.latency.is_none() {
        tell(&format!(
            "the demo ignores the latencies of {}: only `chaos run` applies them",
            topology.name
        ));
    }
    let data_dir = match &args.data_dir {
        Some(data_dir) => data_dir.clone(),
        None => std::env::temp_dir().join(format!("anchorhold-demo-{}", std::process::id())),
    };
    empty::keep_directory(&data_dir)
        .with_context(|| format!("cannot take over {}", data_dir.display()))?;
    let (cluster, fenced) = launch(args, topology, data_dir).await?;
    if !fenced.is_empty() {
        let problem = format!("a failover has fenced {}", fenced.join(", "));
        let next = "`anchorhold region start REGION` in a running demo shows the ways back";
        if args.once {
            return Err(Failure::new(Exit::Conflict, problem, next).into());
        }
        tell(&format!("{problem}; {next}"));
    }
    loading::load(cluster, fenced, args).await
}

/// Starts all nodes. Also returns those that a failover has fenced in an earlier run.
async fn launch(
    args: &DemoArgs,
    topology: Topology,
    data_dir: PathBuf,
) -> anyhow::Result<(ProcessCluster, Vec<String>)> {
    let settings = args.settings.iter().map(String::as_str);
    let settings = SMALL_DISK.into_iter().chain(IMPATIENT).chain(settings);
    let config = LaunchConfig {
        binary: std::env::current_exe().context("cannot find this binary")?,
        data_dir,
        node_arguments: settings.map(|setting| format!("--set={setting}")).collect(),
        node_environment: Vec::new(),
        ready_timeout: READY_TIMEOUT,
        is_temporary: args.data_dir.is_none(),
        topology,
    };
    let names: Vec<String> = config.topology.nodes().into_iter().map(|node| node.name).collect();
    tell(&format!("starting {}", counted(names.len() as u64, "node")));
    let mut progress = Progress::new("nodes", names.len() as u64);
    let mut cluster = ProcessCluster::prepare(config)?;
    if args.tls {
        cluster.enable_tls()?;
    }
    for node in cluster.state()?.nodes {
        node.set_salvaging(false)?;
        cluster.start_node(&node.name)?;
    }
    let mut ready = 0;
    let mut count = |now: anchorhold_cluster::Progress| {
        progress.add((now.ready - ready) as u64);
        ready = now.ready;
    };
    let fenced = cluster.wait_started(&names, &mut count).await?;
    Ok((cluster, fenced))
}

fn client_config(state: &ClusterState, api_key: String) -> ClientConfig {
    ClientConfig {
        endpoints: state.endpoints(),
        ca_file: state.ca_file(),
        api_key,
        deadline: CALL_DEADLINE,
        ..ClientConfig::default()
    }
}

impl Demo {
    async fn first_query(&self) -> anyhow::Result<Found> {
        let near = v1::NearPoint {
            point: Some(v1::near_point::Point::Geo(self.near)),
            k: 3,
            radius_m: None,
        };
        let request = v1::LocateRequest {
            criterion: Some(v1::locate_request::Criterion::NearPoint(near)),
            ..Default::default()
        };
        Ok(Found::from(self.client.locate(request).await?))
    }
}

/// Waits until every node reports and every shard has all its replicas.
///
/// # Errors
/// What is still missing after [`WHOLE_TIMEOUT`].
async fn wait_until_whole(admin: &AdminClient, nodes: usize) -> anyhow::Result<()> {
    let deadline = Instant::now() + WHOLE_TIMEOUT;
    loop {
        let status = admin.get_cluster_status(admin_v1::GetClusterStatusRequest {}).await;
        let missing = match &status {
            Ok(status)
                if status.nodes_up as usize == nodes
                    && status.health() == admin_v1::Health::Healthy =>
            {
                return Ok(());
            }
            Ok(status) => match status.problems.first() {
                Some(problem) => problem.clone(),
                None => format!("{} of {nodes} nodes are up", status.nodes_up),
            },
            Err(error) => error.to_string(),
        };
        if deadline < Instant::now() {
            let limit = WHOLE_TIMEOUT.as_secs();
            let problem = format!("the cluster is not healthy after {limit} s: {missing}");
            return Err(Failure::new(Exit::Unavailable, problem, "see the nodes' logs").into());
        }
        sleep(LOOK_INTERVAL).await;
    }
}

fn describe(event: &Event) -> String {
    match event {
        Event::Stopped { node } => format!("node {node} was killed"),
        Event::Died { node, how } => {
            format!("node {node} ended by itself ({how}); its log says why")
        }
        Event::Started { node } => format!("node {node} is started"),
    }
}

/// The world's airports, which ship with this binary.
fn airports() -> Source {
    const AIRPORTS: &[u8] = include_bytes!("../data/airports.csv");
    let mapping = Mapping {
        // Anchors have ellipsoidal heights; these are not. Nobody shall be misled.
        properties: [("height_reference".to_owned(), "mean_sea_level".to_owned())].into(),
        tags: vec!["airport".to_owned()],
        ..Mapping::default()
    };
    let options = Options { format: Some(FileFormat::Csv), mapping, ..Options::default() };
    Source::of_bytes("airports.csv", AIRPORTS, options)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_shipped_airports_are_all_good() {
        let found = scan(&airports()).unwrap();
        assert_eq!((found.rows, found.bad_rows), (28_298, 0));
        assert_eq!(found.survey.plan, anchorhold_files::Plan::default(), "one pass must do");
    }
}
