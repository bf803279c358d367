//! `anchorhold cluster status`, `node list|release-ballast`, `zone list|kill|start`. What moves
//! replicas and leaders: `node`, `placement`.

use std::time::Duration;

use anchorhold_client::admin_v1;
use anchorhold_cluster::{Started, StateError, Wanted};
use anchorhold_commands::context::exit::{Exit, Failure};
use anchorhold_commands::context::output::{self, Format, bytes, thousands};
use anchorhold_commands::context::{ClientArgs, Context, lookup, seconds};
use anchorhold_model::NodeId;
use anchorhold_server::report::finding::Code;
use clap::{Args, Subcommand};
use serde::Serialize;

use crate::admin::findings::{self, FindingView};
use crate::admin::{finalize, node as verbs, placement, recover};

/// `anchorhold cluster`.
#[derive(Args, Debug)]
pub(crate) struct ClusterArgs {
    #[command(flatten)]
    client: ClientArgs,
    #[command(subcommand)]
    command: ClusterCommand,
}

#[derive(Subcommand, Debug)]
enum ClusterCommand {
    /// Show the cluster's health
    Status {
        /// Exit with code 3 unless the cluster is healthy and, with several zones, could lose any
        /// one of them
        #[arg(long)]
        check: bool,
    },
    /// Show for each zone what would happen if it failed now
    Headroom,
    /// Finalize an upgrade: enable the new release's features, and end the option to roll back
    ///
    /// Exits with code 5, and changes nothing, unless every node answers and runs the new release.
    Finalize,
    /// Recover from a lost quorum: remove nodes that are gone for good, and continue from the others
    ///
    /// Without --apply it prints the plan and changes nothing. Exits with code 5 if it is refused.
    Recover(recover::RecoverArgs),
}

/// `anchorhold node`.
#[derive(Args, Debug)]
pub(crate) struct NodeArgs {
    #[command(flatten)]
    client: ClientArgs,
    #[command(subcommand)]
    command: NodeCommand,
}

#[derive(Subcommand, Debug)]
enum NodeCommand {
    /// List the nodes
    #[command(visible_alias = "ls")]
    List,
    /// Free a node's reserved disk space (ballast), so that deletes can be written on its full disk
    ReleaseBallast {
        /// The node: its id, an address, or its name in the demo
        node: String,
    },
    /// Transfer leadership away from a node, so that it can be stopped temporarily
    Drain {
        /// The node: its id, an address, or its name in the demo
        node: String,
        /// Wait until the node leads no shard, and every shard and the catalog keep a quorum
        /// without it and the other drained nodes
        #[arg(long)]
        wait: bool,
        /// Wait only for the leaders to move, also if stopping the node costs a quorum
        #[arg(long, requires = "wait")]
        force: bool,
    },
    /// Return a node to normal service
    Resume {
        /// The node: its id, an address, or its name in the demo
        node: String,
    },
    /// Start a maintenance window; the node's replicas are not rebuilt while it is down
    Maintenance {
        /// The node: its id, an address, or its name in the demo
        node: String,
        /// Length of the window: seconds, or a duration such as 30m
        #[arg(long = "for", value_name = "SECONDS", value_parser = seconds)]
        duration: Duration,
    },
    /// Move all replicas off a node, then remove it from the cluster permanently
    Decommission {
        /// The node: its id, an address, or its name in the demo
        node: String,
        /// Wait until the node holds no replica
        #[arg(long)]
        wait: bool,
        /// Begin although too few nodes are left for its replicas; it then waits for a new node.
        /// For a node that `cluster recover` has removed: stop expecting a replacement
        #[arg(long)]
        force: bool,
    },
    /// Explain what blocks a node's drain or decommission, or would block a decommission
    WhyBlocked {
        /// The node: its id, an address, or its name in the demo
        node: String,
    },
}

/// `anchorhold zone`.
#[derive(Args, Debug)]
pub(crate) struct ZoneArgs {
    #[command(flatten)]
    client: ClientArgs,
    #[command(subcommand)]
    command: ZoneCommand,
}

#[derive(Subcommand, Debug)]
enum ZoneCommand {
    /// List the zones
    #[command(visible_alias = "ls")]
    List,
    /// Transfer leadership away from all nodes of a zone
    Drain {
        /// The zone
        zone: String,
        /// The zone's region, if several regions have a zone of this name
        #[arg(long)]
        region: Option<String>,
        /// Wait until the zone's nodes lead no shard, and every shard and the catalog keep a quorum
        /// without all drained nodes
        #[arg(long)]
        wait: bool,
        /// Wait only for the leaders to move, also if stopping the zone costs a quorum
        #[arg(long, requires = "wait")]
        force: bool,
    },
    /// Return the drained nodes of a zone to normal service
    Resume {
        /// The zone
        zone: String,
        /// The zone's region, if several regions have a zone of this name
        #[arg(long)]
        region: Option<String>,
    },
    /// Kill a zone of the local demo: send SIGKILL to each of its nodes, as in a power cut
    Kill {
        /// The zone, such as b
        zone: String,
    },
    /// Restart a zone of the demo and wait until its nodes are ready
    Start {
        /// The zone, such as b
        zone: String,
    },
}

/// How the cluster is.
#[derive(Serialize)]
struct StatusView {
    cluster_id: String,
    cluster_epoch: u32,
    finalized: bool,
    health: &'static str,
    problems: Vec<String>,
    nodes: u32,
    nodes_up: u32,
    zones: u32,
    zones_up: u32,
    shards: u32,
    shards_without_leader: u32,
    shards_without_quorum: u32,
    shards_electing: u32,
    shards_degraded: u32,
    drained_node_ids: Vec<u64>,
    notices: Vec<String>,
    findings: Vec<FindingView>,
    accounts: u32,
    anchors: u64,
    bytes: u64,
}

#[derive(Serialize)]
struct NodeView {
    node_id: u64,
    /// Its name in the demo.
    name: Option<String>,
    region: String,
    zone: String,
    state: &'static str,
    client_address: String,
    peer_address: String,
    version: String,
    leaders: u32,
    replicas: u32,
    anchors: u64,
    disk: &'static str,
    disk_bytes_used: u64,
    disk_bytes_free: u64,
    ballast_bytes: u64,
    troubles: Vec<&'static str>,
    clock_offset_ms: Option<i64>,
    fsync_p99_ms: Option<f64>,
    start_time: Option<String>,
    tls_issuer: Option<String>,
    tls_trusted_cas: Vec<String>,
    findings: Vec<FindingView>,
}

#[derive(Serialize)]
struct ZoneView {
    region: String,
    zone: String,
    nodes: u32,
    nodes_up: u32,
    leaders: u32,
    replicas: u32,
    survivable: bool,
}

/// How long the nodes of a zone may take to become ready.
const ZONE_START_TIMEOUT: Duration = Duration::from_secs(60);

/// Runs `anchorhold cluster`.
///
/// # Errors
/// As the cluster says; exit code 3 with `--check` if it is not healthy, or could not lose any one zone now.
pub(crate) async fn cluster(args: ClusterArgs) -> anyhow::Result<()> {
    let context = Context::resolve(&args.client)?;
    let check = match args.command {
        ClusterCommand::Status { check } => check,
        ClusterCommand::Headroom => return placement::headroom(&context).await,
        ClusterCommand::Finalize => return finalize::run(&context).await,
        ClusterCommand::Recover(flags) => {
            return recover::run(&context, &args.client, &flags).await;
        }
    };
    let request = admin_v1::GetClusterStatusRequest {};
    let status = context.admin()?.get_cluster_status(request).await?;
    let found = status.findings.clone();
    let view = StatusView::from(status);
    output::print(context.output, &view, || view.table())?;
    if check && view.health != "healthy" {
        let problem = format!("the cluster is {}", view.state());
        return Err(Failure::new(Exit::Unhealthy, problem, "").into());
    }
    if check {
        let zones = context.admin()?.get_headroom(admin_v1::GetHeadroomRequest {}).await?.zones;
        // Who has one zone has not asked to survive its loss.
        let lost = zones.iter().find(|zone| !zone.risks.is_empty()).filter(|_| 1 < zones.len());
        if let Some(zone) = lost {
            let risks = zone.risks.join("; ");
            let problem =
                format!("zone {} of region {} cannot be lost now: {risks}", zone.zone, zone.region);
            let cause = found.iter().find(|finding| finding.code() == Code::Unreplicated);
            let next = cause
                .map_or("`anchorhold cluster headroom` shows all zones", |it| it.message.as_str());
            return Err(Failure::new(Exit::Unhealthy, problem, next).into());
        }
    }
    Ok(())
}

/// Runs `anchorhold node`.
///
/// # Errors
/// As the cluster says.
pub(crate) async fn node(args: NodeArgs) -> anyhow::Result<()> {
    let context = Context::resolve(&args.client)?;
    match args.command {
        NodeCommand::List => list_nodes(&context).await,
        NodeCommand::ReleaseBallast { node } => release_ballast(&context, &node).await,
        NodeCommand::Drain { node, wait, force } => {
            verbs::drain(&context, &node, wait, force).await
        }
        NodeCommand::Resume { node } => verbs::resume(&context, &node).await,
        NodeCommand::Maintenance { node, duration } => {
            verbs::maintain(&context, &node, duration).await
        }
        NodeCommand::Decommission { node, wait, force } => {
            verbs::decommission(&context, &node, wait, force).await
        }
        NodeCommand::WhyBlocked { node } => verbs::why_blocked(&context, &node).await,
    }
}

async fn list_nodes(context: &Context) -> anyhow::Result<()> {
    let nodes = context.admin()?.list_nodes(admin_v1::ListNodesRequest {}).await?.nodes;
    let mut views: Vec<NodeView> = nodes.into_iter().map(NodeView::from).collect();
    for known in lookup::demo(context).into_iter().flat_map(|demo| demo.nodes) {
        let address = known.client_address.to_string();
        // The last one: a node that replaced another has its address.
        if let Some(view) = views.iter_mut().rfind(|view| view.client_address == address) {
            view.name = Some(known.name);
        }
    }
    output::print(context.output, &views, || {
        let header = [
            "NODE",
            "REGION",
            "ZONE",
            "STATE",
            "CLIENT",
            "VERSION",
            "LEADERS",
            "REPLICAS",
            "ANCHORS",
            "DISK",
            "FREE",
            "FSYNC P99",
            "TROUBLE",
        ];
        output::table(header, views.iter().map(NodeView::row))
    })?;
    findings::tell(views.iter().flat_map(|node| &node.findings));
    Ok(())
}

#[derive(Serialize)]
struct ReleasedView {
    node_id: u64,
    bytes_released: u64,
}

async fn release_ballast(context: &Context, node: &str) -> anyhow::Result<()> {
    let node_id = lookup::node_id(context, node).await?;
    let request = admin_v1::ReleaseBallastRequest { node_id };
    let bytes_released = context.admin()?.release_ballast(request).await?.bytes_released;
    let view = ReleasedView { node_id, bytes_released };
    output::print(context.output, &view, || match bytes_released {
        0 => format!("node {node} has no ballast"),
        _ => format!(
            "node {node} has freed {}; delete anchors or add disk space next",
            bytes(bytes_released)
        ),
    })
}

/// Runs `anchorhold zone`.
///
/// # Errors
/// If there is no demo or no such zone, or the nodes do not become ready.
pub(crate) async fn zone(args: ZoneArgs) -> anyhow::Result<()> {
    match args.command {
        ZoneCommand::List => list_zones(&Context::resolve(&args.client)?).await,
        ZoneCommand::Drain { zone, region, wait, force } => {
            let context = Context::resolve(&args.client)?;
            verbs::drain_zone(&context, &zone, region.as_deref(), wait, force).await
        }
        ZoneCommand::Resume { zone, region } => {
            verbs::resume_zone(&Context::resolve(&args.client)?, &zone, region.as_deref()).await
        }
        ZoneCommand::Kill { zone } => kill_zone(&args.client, &zone),
        ZoneCommand::Start { zone } => start_zone(&args.client, &zone).await,
    }
}

async fn list_zones(context: &Context) -> anyhow::Result<()> {
    let admin = context.admin()?;
    let zones =
        findings::with_view(&admin, admin.list_zones(admin_v1::ListZonesRequest {})).await?.zones;
    let views: Vec<ZoneView> = zones.into_iter().map(ZoneView::from).collect();
    output::print(context.output, &views, || {
        let rows = views.iter().map(|zone| {
            [
                zone.region.clone(),
                zone.zone.clone(),
                format!("{} of {}", zone.nodes_up, zone.nodes),
                zone.leaders.to_string(),
                zone.replicas.to_string(),
                if zone.survivable { "yes" } else { "NO" }.to_owned(),
            ]
        });
        let header = ["REGION", "ZONE", "NODES UP", "LEADERS", "REPLICAS", "CAN BE LOST"];
        output::table(header, rows)
    })
}

/// What became of a node of the demo.
#[derive(Serialize)]
pub(super) struct NodeChange {
    pub(super) node: String,
    pub(super) change: &'static str,
}

pub(super) fn print_changes(format: Format, changes: &[NodeChange]) -> anyhow::Result<()> {
    let line = |one: &NodeChange| format!("{}: {}", one.node, one.change);
    output::print(format, &changes, || changes.iter().map(line).collect::<Vec<_>>().join("\n"))
}

fn kill_zone(client: &ClientArgs, zone: &str) -> anyhow::Result<()> {
    let outcomes = client.find_demo()?.update(|state| {
        let nodes = state.zone_mut(zone)?.into_iter();
        Ok(nodes.map(|node| (node.name.clone(), node.kill())).collect::<Vec<_>>())
    });
    print_kills(client.output, or_not_found(outcomes)?)?;
    output::tell(&format!("bring it back: anchorhold zone start {zone}"));
    Ok(())
}

pub(super) fn print_kills(
    format: Format,
    outcomes: Vec<(String, std::io::Result<bool>)>,
) -> anyhow::Result<()> {
    let mut changes = Vec::new();
    for (node, outcome) in outcomes {
        let change = match outcome {
            Ok(true) => "killed",
            Ok(false) => "was down already",
            Err(error) => anyhow::bail!("cannot kill {node}: {error}"),
        };
        changes.push(NodeChange { node, change });
    }
    print_changes(format, &changes)
}

async fn start_zone(client: &ClientArgs, zone: &str) -> anyhow::Result<()> {
    let nodes = client.find_demo()?.update(|state| {
        let nodes = state.zone_mut(zone)?.into_iter();
        let started = nodes.map(|node| {
            node.wanted = Wanted::Running;
            (node.name.clone(), node.region.clone(), node.http_port())
        });
        Ok(started.collect::<Vec<_>>())
    });
    let mut changes = Vec::new();
    for (node, region, port) in or_not_found(nodes)? {
        match port.wait_until_started(ZONE_START_TIMEOUT).await {
            Ok(Started::Ready) => {}
            Ok(Started::Fenced) => {
                let problem = format!("a failover has fenced {node}");
                let next = format!("`anchorhold region start {region}` shows the ways back");
                return Err(Failure::new(Exit::Conflict, problem, next).into());
            }
            Err(reason) => {
                let limit = ZONE_START_TIMEOUT.as_secs();
                let problem = format!("{node} was not ready after {limit} s: {reason}");
                let next = "its log is in the demo's data directory";
                return Err(Failure::new(Exit::Unavailable, problem, next).into());
            }
        }
        changes.push(NodeChange { node, change: "ready" });
    }
    print_changes(client.output, &changes)
}

/// A zone or region that does not exist is "not found" for scripts.
pub(super) fn or_not_found<T>(result: Result<T, StateError>) -> anyhow::Result<T> {
    result.map_err(|error| match error {
        StateError::UnknownZone { .. } | StateError::UnknownRegion { .. } => {
            Failure::new(Exit::NotFound, error.to_string(), "").into()
        }
        StateError::Io { .. }
        | StateError::Malformed { .. }
        | StateError::Format { .. }
        | StateError::UnknownNode { .. } => error.into(),
    })
}

impl From<admin_v1::GetClusterStatusResponse> for StatusView {
    fn from(status: admin_v1::GetClusterStatusResponse) -> Self {
        let health = match status.health() {
            admin_v1::Health::Healthy => "healthy",
            admin_v1::Health::Degraded => "degraded",
            admin_v1::Health::Unavailable => "unavailable",
            admin_v1::Health::Unspecified => "unknown",
        };
        Self {
            health,
            findings: findings::views(&status.findings),
            cluster_id: status.cluster_id,
            cluster_epoch: status.cluster_epoch,
            finalized: status.finalized,
            problems: status.problems,
            nodes: status.nodes,
            nodes_up: status.nodes_up,
            zones: status.zones,
            zones_up: status.zones_up,
            shards: status.shards,
            shards_without_leader: status.shards_without_leader,
            shards_without_quorum: status.shards_without_quorum,
            shards_electing: status.shards_electing,
            shards_degraded: status.shards_degraded,
            drained_node_ids: status.drained_node_ids,
            notices: status.notices,
            accounts: status.accounts,
            anchors: status.anchors,
            bytes: status.bytes,
        }
    }
}

impl StatusView {
    /// `health`, with an election told from a lost quorum.
    fn state(&self) -> &'static str {
        match (self.shards_without_quorum, self.shards_electing) {
            (0, 0) => self.health,
            (0, _) => "electing",
            (_, _) => "unavailable (quorum lost)",
        }
    }

    fn table(&self) -> String {
        let with = |total: String, parts: &[(usize, &str)]| {
            let parts = parts.iter().filter(|(count, _)| 0 < *count);
            parts.fold(total, |text, (count, what)| format!("{text}, {count} {what}"))
        };
        let shards = [
            (self.shards_without_leader as usize, "without leader"),
            (self.shards_without_quorum as usize, "without quorum"),
            (self.shards_degraded as usize, "degraded"),
        ];
        let shards = with(self.shards.to_string(), &shards);
        let nodes = format!("{} of {} up", self.nodes_up, self.nodes);
        let mut facts = vec![
            ("health", self.state().to_uppercase()),
            ("nodes", with(nodes, &[(self.drained_node_ids.len(), "drained")])),
            ("zones", format!("{} of {} up", self.zones_up, self.zones)),
            ("shards", shards),
            ("accounts", self.accounts.to_string()),
            ("anchors", thousands(self.anchors)),
            ("size", format!("{}, one copy", bytes(self.bytes))),
            ("cluster", format!("{}, epoch {}", self.cluster_id, self.cluster_epoch)),
        ];
        facts.extend(self.findings.iter().map(|it| (it.label, it.message.clone())));
        output::facts(&facts)
    }
}

impl From<admin_v1::Node> for NodeView {
    fn from(node: admin_v1::Node) -> Self {
        let state = match node.state() {
            admin_v1::NodeState::Unspecified => "unknown",
            admin_v1::NodeState::Joining => "joining",
            admin_v1::NodeState::Up => "up",
            admin_v1::NodeState::Suspect => "suspect",
            admin_v1::NodeState::Down => "down",
            admin_v1::NodeState::Returning => "returning",
            admin_v1::NodeState::Draining => "draining",
            admin_v1::NodeState::Decommissioning => "decommissioning",
            admin_v1::NodeState::Removed => "removed",
        };
        let disk = match node.disk() {
            admin_v1::DiskState::Unspecified => "unknown",
            admin_v1::DiskState::Normal => "normal",
            admin_v1::DiskState::AlmostFull => "almost full",
            admin_v1::DiskState::Full => "full",
        };
        let troubles = node.troubles().map(|trouble| match trouble {
            admin_v1::NodeTrouble::Unspecified => "unknown",
            admin_v1::NodeTrouble::DiskAlmostFull => "disk almost full",
            admin_v1::NodeTrouble::DiskFull => "disk full",
            admin_v1::NodeTrouble::DiskStalled => "disk stalled",
            admin_v1::NodeTrouble::ClockOff => "clock off",
            admin_v1::NodeTrouble::DiskSlow => "disk slow",
            admin_v1::NodeTrouble::LinkSlow => "link slow",
            admin_v1::NodeTrouble::CpuStarved => "cpu starved",
            admin_v1::NodeTrouble::Stuck => "stuck",
        });
        Self {
            state,
            disk,
            findings: findings::views(&node.findings),
            troubles: troubles.collect(),
            disk_bytes_free: node.disk_bytes_free,
            ballast_bytes: node.ballast_bytes,
            clock_offset_ms: node
                .clock_offset
                .map(|offset| offset.seconds * 1_000 + i64::from(offset.nanos) / 1_000_000),
            fsync_p99_ms: node
                .fsync_p99
                .and_then(|took| Duration::try_from(took).ok())
                .map(|took| took.as_secs_f64() * 1e3),
            node_id: node.node_id,
            name: None,
            region: node.region,
            zone: node.zone,
            client_address: node.client_address,
            peer_address: node.peer_address,
            version: node.version,
            leaders: node.leaders,
            replicas: node.replicas,
            anchors: node.anchors,
            disk_bytes_used: node.disk_bytes_used,
            start_time: node.start_time.map(|time| time.to_string()),
            tls_issuer: Some(node.tls_issuer).filter(|issuer| !issuer.is_empty()),
            tls_trusted_cas: node.tls_trusted_cas,
        }
    }
}

impl NodeView {
    fn row(&self) -> [String; 13] {
        let id = NodeId(self.node_id);
        [
            self.name.as_ref().map_or_else(|| id.to_string(), |name| format!("{id} ({name})")),
            self.region.clone(),
            self.zone.clone(),
            self.state.to_owned(),
            self.client_address.clone(),
            self.version.clone(),
            self.leaders.to_string(),
            self.replicas.to_string(),
            thousands(self.anchors),
            bytes(self.disk_bytes_used),
            bytes(self.disk_bytes_free),
            self.fsync_p99_ms.map_or_else(|| "-".to_owned(), |ms| format!("{ms:.1} ms")),
            if self.troubles.is_empty() { "-".to_owned() } else { self.troubles.join(", ") },
        ]
    }
}

impl From<admin_v1::Zone> for ZoneView {
    fn from(zone: admin_v1::Zone) -> Self {
        Self {
            region: zone.region,
            zone: zone.zone,
            nodes: zone.nodes,
            nodes_up: zone.nodes_up,
            leaders: zone.leaders,
            replicas: zone.replicas,
            survivable: zone.survivable,
        }
    }
}
