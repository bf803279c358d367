//! The operators' verbs that move replicas and leaders, or say why they are where they are:
//! `node drain|resume|maintenance|decommission|why-blocked`, `zone drain`,
//! `shard transfer|move|merge`,
//! `operator`, `scheduler`, `cluster headroom`, `plan explain`.

use std::collections::BTreeSet;
use std::time::Duration;

use anchorhold_client::{AdminClient, admin_v1, v1};
use anchorhold_model::{NodeId, ShardId};
use clap::{Args, Subcommand};
use serde::Serialize;
use tokio::time::Instant;

use crate::context::exit::{Exit, Failure};
use crate::context::lookup::{self, node_id};
use crate::context::output::{self, bytes};
use crate::context::progress::Progress;
use crate::context::{ClientArgs, Context};

/// How often a change that is waited for is looked at.
const CHANGE_POLL: Duration = Duration::from_millis(200);
/// How long no change is seen under way until it counts as given up.
const UNSEEN_MAX: Duration = Duration::from_secs(5);

/// `anchorhold operator`.
#[derive(Args, Debug)]
pub(crate) struct OperatorArgs {
    #[command(flatten)]
    client: ClientArgs,
    #[command(subcommand)]
    command: OperatorCommand,
}

#[derive(Subcommand, Debug)]
enum OperatorCommand {
    /// List the changes of shards that are under way
    #[command(visible_alias = "ls")]
    List,
    /// Give the change of a shard up; what of it is done stays done
    Cancel {
        /// The shard's id, as `shard list` shows it
        shard: String,
    },
}

/// `anchorhold scheduler`.
#[derive(Args, Debug)]
pub(crate) struct SchedulerArgs {
    #[command(flatten)]
    client: ClientArgs,
    #[command(subcommand)]
    command: SchedulerCommand,
}

#[derive(Subcommand, Debug)]
enum SchedulerCommand {
    /// Show whether the cluster moves replicas and leaders by itself, and how many at once
    Show,
    /// Let the cluster start no change by itself; those under way go on
    Pause,
    /// Let the cluster start changes again
    Resume,
    /// Say how much may change at once; 0 is as configured
    Limit {
        /// Changes at once
        #[arg(long)]
        operators: Option<u32>,
        /// Replicas built on one node at once
        #[arg(long)]
        incoming: Option<u32>,
    },
}

/// Time between two looks at something that is waited for.
const LOOK_INTERVAL: Duration = Duration::from_millis(500);

#[derive(Serialize)]
struct NodeWishView {
    node_id: u64,
    wish: &'static str,
    until: Option<String>,
}

#[derive(Serialize)]
struct TransferView {
    shard_id: u64,
    to_node_id: u64,
    /// Whether it was waited for and is done.
    transferred: bool,
}

#[derive(Serialize)]
struct MoveView {
    shard_id: u64,
    from_node_id: u64,
    to_node_id: u64,
    /// Whether it was waited for and is done.
    moved: bool,
}

#[derive(Serialize)]
struct MergeView {
    shard_id: u64,
    into_shard_id: u64,
    /// Whether it was waited for and is done.
    merged: bool,
}

#[derive(Serialize)]
struct CancelView {
    shard_id: u64,
    canceled: bool,
}

#[derive(Serialize)]
struct DepartureView {
    node_id: u64,
    replicas: u64,
    moving: u64,
    ready: u64,
    leaders: u64,
    blocked: Vec<BlockedView>,
}

#[derive(Serialize)]
struct BlockedView {
    cause: String,
    remedy: String,
    shards: u64,
    shard_ids: Vec<u64>,
}

/// A change of a shard.
#[derive(Serialize)]
pub(crate) struct OperatorView {
    number: u64,
    shard_id: u64,
    pub(crate) steps: Vec<String>,
    steps_taken: u32,
    pub(crate) reason: String,
    start_time: Option<String>,
    give_up_time: Option<String>,
}

/// A change that a shard needs and does not get.
#[derive(Serialize)]
pub(crate) struct RefusalView {
    shard_id: u64,
    need: String,
    cause: String,
    remedy: String,
}

#[derive(Serialize)]
struct PlanView {
    paused: bool,
    operators: Vec<OperatorView>,
    refusals: Vec<RefusalView>,
}

#[derive(Serialize)]
struct SchedulerView {
    paused: bool,
    operators_max: u32,
    incoming_max: u32,
}

#[derive(Serialize)]
struct HeadroomView {
    region: String,
    zone: String,
    nodes: u64,
    leaders: u64,
    bytes: u64,
    load_permille: u64,
    disk_permille: u64,
    shard_ids_at_risk: Vec<u64>,
    risks: Vec<String>,
}

/// Runs `node drain`; with `wait` until it leads nothing.
///
/// # Errors
/// As the cluster says.
pub(crate) async fn drain(context: &Context, node: &str, wait: bool) -> anyhow::Result<()> {
    let admin = context.admin()?;
    let node_id = node_id(&admin, node).await?;
    admin.drain_node(admin_v1::DrainNodeRequest { node_id }).await?;
    if wait {
        let leaders = |departure: &admin_v1::ExplainNodeResponse| departure.leaders;
        wait_for(&admin, node_id, "leaderships", leaders).await?;
    }
    say(context, NodeWishView::drained(node_id))
}

/// Runs `node resume`.
///
/// # Errors
/// As the cluster says.
pub(crate) async fn resume(context: &Context, node: &str) -> anyhow::Result<()> {
    let admin = context.admin()?;
    let node_id = node_id(&admin, node).await?;
    admin.resume_node(admin_v1::ResumeNodeRequest { node_id }).await?;
    say(context, NodeWishView { node_id, wish: "serving", until: None })
}

/// Runs `node maintenance`.
///
/// # Errors
/// As the cluster says.
pub(crate) async fn maintain(
    context: &Context,
    node: &str,
    duration: Duration,
) -> anyhow::Result<()> {
    let admin = context.admin()?;
    let node_id = node_id(&admin, node).await?;
    let duration = prost_types::Duration::try_from(duration).ok();
    let reply = admin.maintain_node(admin_v1::MaintainNodeRequest { node_id, duration }).await?;
    let until = reply.until_time.map(|time| time.to_string());
    say(context, NodeWishView { node_id, wish: "in maintenance", until })
}

/// Runs `node decommission`; with `wait` until it holds nothing.
///
/// # Errors
/// As the cluster says.
pub(crate) async fn decommission(context: &Context, node: &str, wait: bool) -> anyhow::Result<()> {
    let admin = context.admin()?;
    let node_id = node_id(&admin, node).await?;
    admin.decommission_node(admin_v1::DecommissionNodeRequest { node_id }).await?;
    if wait {
        let replicas = |departure: &admin_v1::ExplainNodeResponse| departure.replicas;
        wait_for(&admin, node_id, "replicas", replicas).await?;
    }
    let wish = if wait { "empty, and can be stopped" } else { "leaving" };
    say(context, NodeWishView { node_id, wish, until: None })
}

fn say(context: &Context, view: NodeWishView) -> anyhow::Result<()> {
    output::print(context.output, &view, || view.text())
}

impl NodeWishView {
    fn drained(node_id: u64) -> Self {
        Self { node_id, wish: "drained", until: None }
    }

    fn text(&self) -> String {
        let node = NodeId(self.node_id);
        match &self.until {
            Some(until) => format!("node {node} is {} until {until}", self.wish),
            None => format!("node {node} is {}", self.wish),
        }
    }
}

/// Shows progress until nothing is left, and once a while what is in the way.
async fn wait_for(
    admin: &AdminClient,
    node_id: u64,
    what: &str,
    left: impl Fn(&admin_v1::ExplainNodeResponse) -> u64,
) -> anyhow::Result<()> {
    const COMPLAIN_INTERVAL: Duration = Duration::from_secs(10);
    let request = admin_v1::ExplainNodeRequest { node_id };
    let first = admin.explain_node(request).await?;
    let total = left(&first);
    let mut progress = Progress::new(what, total);
    let (mut done, mut complained) = (0, Instant::now());
    loop {
        let departure = admin.explain_node(request).await?;
        let now_done = total.saturating_sub(left(&departure));
        progress.add(now_done.saturating_sub(done));
        done = done.max(now_done);
        if left(&departure) == 0 {
            return Ok(());
        }
        if COMPLAIN_INTERVAL <= complained.elapsed() {
            complained = Instant::now();
            for blocked in &departure.blocked {
                let next = &blocked.remedy;
                eprintln!("  {} shards wait: {}; {next}", blocked.shards, blocked.cause);
            }
        }
        tokio::time::sleep(LOOK_INTERVAL).await;
    }
}

/// Runs `node why-blocked`.
///
/// # Errors
/// As the cluster says.
pub(crate) async fn why_blocked(context: &Context, node: &str) -> anyhow::Result<()> {
    let admin = context.admin()?;
    let node_id = node_id(&admin, node).await?;
    let departure = admin.explain_node(admin_v1::ExplainNodeRequest { node_id }).await?;
    let blocked = departure.blocked.into_iter().map(|one| BlockedView {
        cause: one.cause,
        remedy: one.remedy,
        shards: one.shards,
        shard_ids: one.shard_ids,
    });
    let view = DepartureView {
        node_id,
        replicas: departure.replicas,
        moving: departure.moving,
        ready: departure.ready,
        leaders: departure.leaders,
        blocked: blocked.collect(),
    };
    output::print(context.output, &view, || {
        let mut facts = vec![
            ("node", NodeId(node_id).to_string()),
            ("leads", view.leaders.to_string()),
            ("holds", format!("{} replicas", view.replicas)),
            ("moving", view.moving.to_string()),
            ("next", view.ready.to_string()),
        ];
        facts.extend(view.blocked.iter().map(|one| {
            let ids: Vec<String> =
                one.shard_ids.iter().map(|id| ShardId(*id).to_string()).collect();
            let ids = ids.join(", ");
            ("blocked", format!("{} shards ({ids}): {}; {}", one.shards, one.cause, one.remedy))
        }));
        output::facts(&facts)
    })
}

/// Runs `zone drain`: drains each node of a zone; with `wait` until none of them leads anything.
///
/// # Errors
/// If there is no such zone; as the cluster says.
pub(crate) async fn drain_zone(
    context: &Context,
    zone: &str,
    region: Option<&str>,
    wait: bool,
) -> anyhow::Result<()> {
    let admin = context.admin()?;
    let nodes = admin.list_nodes(admin_v1::ListNodesRequest {}).await?.nodes;
    let is_meant = |node: &&admin_v1::Node| {
        node.zone == zone && region.is_none_or(|region| node.region == region)
    };
    let regions: BTreeSet<&str> =
        nodes.iter().filter(is_meant).map(|node| node.region.as_str()).collect();
    if 1 < regions.len() {
        let regions = regions.into_iter().collect::<Vec<_>>().join(", ");
        let problem = format!("there is a zone {zone} in each of {regions}");
        return Err(Failure::new(Exit::Usage, problem, "name one with --region").into());
    }
    let nodes: Vec<u64> = nodes.iter().filter(is_meant).map(|node| node.node_id).collect();
    if nodes.is_empty() {
        let next = "`anchorhold zone list` shows them";
        let within = region.map_or_else(String::new, |region| format!(" in region {region}"));
        let problem = format!("there is no zone {zone}{within}");
        return Err(Failure::new(Exit::NotFound, problem, next).into());
    }
    for node_id in &nodes {
        admin.drain_node(admin_v1::DrainNodeRequest { node_id: *node_id }).await?;
    }
    for node_id in nodes.iter().filter(|_| wait) {
        let leaders = |departure: &admin_v1::ExplainNodeResponse| departure.leaders;
        wait_for(&admin, *node_id, "leaderships", leaders).await?;
    }
    let views: Vec<NodeWishView> = nodes.into_iter().map(NodeWishView::drained).collect();
    let lines = || views.iter().map(NodeWishView::text).collect::<Vec<_>>().join("\n");
    output::print(context.output, &views, lines)
}

/// Runs `shard transfer`; with `wait` until the node leads.
///
/// # Errors
/// As the cluster says; also if the change is given up while it is waited for.
pub(crate) async fn transfer(
    context: &Context,
    shard: &str,
    to: &str,
    wait: bool,
) -> anyhow::Result<()> {
    let admin = context.admin()?;
    let (shard_id, node_id) = (lookup::shard_id(&admin, shard).await?, node_id(&admin, to).await?);
    admin.transfer_shard(admin_v1::TransferShardRequest { shard_id, node_id }).await?;
    let (shard, node) = (ShardId(shard_id), NodeId(node_id));
    if wait {
        let leads = |one: &admin_v1::Standing| one.leads && one.node_id == node_id;
        let is_led = |found: &admin_v1::ExplainShardResponse| found.standings.iter().any(leads);
        if !wait_for_change(&admin, shard_id, is_led).await? {
            return Err(given_up(format!("{shard} is not led by {node}")));
        }
    }
    let view = TransferView { shard_id, to_node_id: node_id, transferred: wait };
    output::print(context.output, &view, || {
        let verb = if wait { "is" } else { "is to be" };
        format!("{shard} {verb} led by {node}")
    })
}

/// Runs `shard move`; with `wait` until the replica is on its new node only.
///
/// # Errors
/// As the cluster says; also if the change is given up while it is waited for.
pub(crate) async fn move_replica(
    context: &Context,
    shard: &str,
    from: &str,
    to: &str,
    wait: bool,
) -> anyhow::Result<()> {
    let admin = context.admin()?;
    let shard_id = lookup::shard_id(&admin, shard).await?;
    let (from_node_id, to_node_id) = (node_id(&admin, from).await?, node_id(&admin, to).await?);
    let request = admin_v1::MoveShardRequest { shard_id, from_node_id, to_node_id };
    admin.move_shard(request).await?;
    let (shard, from, to) = (ShardId(shard_id), NodeId(from_node_id), NodeId(to_node_id));
    if wait {
        let holds = |found: &admin_v1::ExplainShardResponse, node: NodeId| {
            let holds = |one: &admin_v1::Standing| {
                one.node_id == node.0 && one.role() != v1::ReplicaRole::Unspecified
            };
            found.standings.iter().any(holds)
        };
        let has_moved =
            |found: &admin_v1::ExplainShardResponse| holds(found, to) && !holds(found, from);
        if !wait_for_change(&admin, shard_id, has_moved).await? {
            return Err(given_up(format!("the replica of {shard} did not move to {to}")));
        }
    }
    let view = MoveView { shard_id, from_node_id, to_node_id, moved: wait };
    output::print(context.output, &view, || {
        let verb = if wait { "has moved" } else { "moves" };
        format!("a replica of {shard} {verb} from {from} to {to}")
    })
}

fn given_up(what: String) -> anyhow::Error {
    let next = "`anchorhold shard show` says what is in the way";
    Failure::new(Exit::Failed, format!("{what}: the change was given up"), next).into()
}

/// Runs `shard merge`; with `wait` until the catalog has the shard no more.
///
/// # Errors
/// As the cluster says; also if the change is given up while it is waited for.
pub(crate) async fn merge(context: &Context, shard: &str, wait: bool) -> anyhow::Result<()> {
    let admin = context.admin()?;
    let shard_id = lookup::shard_id(&admin, shard).await?;
    let request = admin_v1::MergeShardRequest { shard_id };
    let into_shard_id = admin.merge_shard(request).await?.into_shard_id;
    let (shard, into) = (ShardId(shard_id), ShardId(into_shard_id));
    if !wait {
        let view = MergeView { shard_id, into_shard_id, merged: false };
        return output::print(context.output, &view, || {
            format!(
                "{shard} becomes part of {into}; `anchorhold operator list` shows how far it is"
            )
        });
    }
    if !wait_for_merge(&admin, shard_id).await? {
        let problem = format!("{shard} was not merged: the change was given up");
        let next = "`anchorhold shard merge` again says what is in the way";
        return Err(Failure::new(Exit::Failed, problem, next).into());
    }
    let view = MergeView { shard_id, into_shard_id, merged: true };
    output::print(context.output, &view, || format!("{shard} is part of {into}"))
}

/// Shows progress until a shard is as wanted: `false` if that was given up.
async fn wait_for_change(
    admin: &AdminClient,
    shard_id: u64,
    is_as_wanted: impl Fn(&admin_v1::ExplainShardResponse) -> bool,
) -> anyhow::Result<bool> {
    let mut watch = Watch::new();
    loop {
        let found = admin.explain_shard(admin_v1::ExplainShardRequest { shard_id }).await?;
        if is_as_wanted(&found) {
            return Ok(true);
        }
        if !watch.look(found.under_way.as_ref()) {
            return Ok(false);
        }
        tokio::time::sleep(CHANGE_POLL).await;
    }
}

/// Shows progress until the catalog has a shard no more: `false` if its merge was given up.
async fn wait_for_merge(admin: &AdminClient, shard_id: u64) -> anyhow::Result<bool> {
    let mut watch = Watch::new();
    loop {
        let operators = admin.list_operators(admin_v1::ListOperatorsRequest {}).await?.operators;
        let under_way = operators.iter().find(|one| one.shard_id == shard_id);
        if under_way.is_none()
            && lookup::shard_id(admin, &ShardId(shard_id).to_string()).await.is_err()
        {
            return Ok(true);
        }
        if !watch.look(under_way) {
            return Ok(false);
        }
        tokio::time::sleep(CHANGE_POLL).await;
    }
}

/// Watches a change of a shard. Each look may ask another node, which may hear of it late.
struct Watch {
    progress: Option<Progress>,
    steps: u64,
    last_seen: Instant,
}

impl Watch {
    fn new() -> Self {
        Self { progress: None, steps: 0, last_seen: Instant::now() }
    }

    /// Shows how far it has come; `false` if none has been under way for a while.
    fn look(&mut self, under_way: Option<&admin_v1::Operator>) -> bool {
        let Some(operator) = under_way else { return self.last_seen.elapsed() < UNSEEN_MAX };
        self.last_seen = Instant::now();
        let total = operator.steps.len() as u64;
        let progress = self.progress.get_or_insert_with(|| Progress::new("steps", total));
        // A step that somebody undid is not taken off again.
        let steps = u64::from(operator.steps_taken);
        progress.add(steps.saturating_sub(self.steps));
        self.steps = self.steps.max(steps);
        true
    }
}

impl From<admin_v1::Refusal> for RefusalView {
    fn from(refusal: admin_v1::Refusal) -> Self {
        let admin_v1::Refusal { shard_id, need, cause, remedy } = refusal;
        Self { shard_id, need, cause, remedy }
    }
}

impl RefusalView {
    /// What, why, and what would help.
    pub(crate) fn text(&self) -> String {
        let need = if self.need.is_empty() { String::new() } else { format!("{}: ", self.need) };
        format!("{need}{}; {}", self.cause, self.remedy)
    }
}

impl From<admin_v1::Operator> for OperatorView {
    fn from(operator: admin_v1::Operator) -> Self {
        Self {
            number: operator.number,
            shard_id: operator.shard_id,
            steps: operator.steps,
            steps_taken: operator.steps_taken,
            reason: operator.reason,
            start_time: operator.start_time.map(|time| time.to_string()),
            give_up_time: operator.give_up_time.map(|time| time.to_string()),
        }
    }
}

/// Runs `anchorhold operator`.
///
/// # Errors
/// As the cluster says.
pub(crate) async fn operator(args: OperatorArgs) -> anyhow::Result<()> {
    let context = Context::resolve(&args.client)?;
    let admin = context.admin()?;
    if let OperatorCommand::Cancel { shard } = args.command {
        let shard_id = lookup::shard_id(&admin, &shard).await?;
        let request = admin_v1::CancelOperatorRequest { shard_id };
        let canceled = admin.cancel_operator(request).await?.canceled;
        let view = CancelView { shard_id, canceled };
        return output::print(context.output, &view, || {
            if canceled {
                format!("the change of {} is given up", ShardId(shard_id))
            } else {
                format!("no change of {} is under way", ShardId(shard_id))
            }
        });
    }
    let reply = admin.list_operators(admin_v1::ListOperatorsRequest {}).await?;
    let views: Vec<OperatorView> = reply.operators.into_iter().map(OperatorView::from).collect();
    output::print(context.output, &views, || {
        let rows = views.iter().map(|one| {
            [
                ShardId(one.shard_id).to_string(),
                one.steps.join(", "),
                format!("{} of {}", one.steps_taken, one.steps.len()),
                one.reason.clone(),
                one.start_time.clone().unwrap_or_default(),
            ]
        });
        output::table(["SHARD", "STEPS", "TAKEN", "WHY", "SINCE"], rows)
    })
}

/// Runs `anchorhold scheduler`.
///
/// # Errors
/// As the cluster says.
pub(crate) async fn scheduler(args: SchedulerArgs) -> anyhow::Result<()> {
    let context = Context::resolve(&args.client)?;
    let admin = context.admin()?;
    let known = admin.get_scheduler(admin_v1::GetSchedulerRequest {}).await?.scheduler;
    let mut wanted = known.unwrap_or_default();
    let is_change = !matches!(args.command, SchedulerCommand::Show);
    match args.command {
        SchedulerCommand::Show => {}
        SchedulerCommand::Pause => wanted.paused = true,
        SchedulerCommand::Resume => wanted.paused = false,
        SchedulerCommand::Limit { operators, incoming } => {
            wanted.operators_max = operators.unwrap_or(wanted.operators_max);
            wanted.incoming_max = incoming.unwrap_or(wanted.incoming_max);
        }
    }
    if is_change {
        let request = admin_v1::UpdateSchedulerRequest { scheduler: Some(wanted) };
        admin.update_scheduler(request).await?;
    }
    let view = SchedulerView {
        paused: wanted.paused,
        operators_max: wanted.operators_max,
        incoming_max: wanted.incoming_max,
    };
    output::print(context.output, &view, || {
        let limit = |number: u32| match number {
            0 => "as configured".to_owned(),
            number => number.to_string(),
        };
        output::facts(&[
            ("scheduler", if view.paused { "paused" } else { "runs" }.to_owned()),
            ("changes at once", limit(view.operators_max)),
            ("new replicas of a node at once", limit(view.incoming_max)),
        ])
    })
}

impl HeadroomView {
    /// What would go wrong, and some of the shards that it would hit.
    fn if_lost(&self) -> String {
        let shards: Vec<_> =
            self.shard_ids_at_risk.iter().map(|id| ShardId(*id).to_string()).collect();
        match (self.risks.is_empty(), shards.is_empty()) {
            (true, _) => "can be lost".to_owned(),
            (false, true) => self.risks.join("; "),
            (false, false) => format!("{} ({})", self.risks.join("; "), shards.join(", ")),
        }
    }
}

/// Runs `cluster headroom`.
///
/// # Errors
/// As the cluster says.
pub(crate) async fn headroom(context: &Context) -> anyhow::Result<()> {
    let zones = context.admin()?.get_headroom(admin_v1::GetHeadroomRequest {}).await?.zones;
    let views: Vec<HeadroomView> = zones
        .into_iter()
        .map(|zone| HeadroomView {
            region: zone.region,
            zone: zone.zone,
            nodes: zone.nodes,
            leaders: zone.leaders,
            bytes: zone.bytes,
            load_permille: zone.load_permille,
            disk_permille: zone.disk_permille,
            shard_ids_at_risk: zone.shard_ids_at_risk,
            risks: zone.risks,
        })
        .collect();
    output::print(context.output, &views, || {
        let percent = |permille: u64| match permille {
            u64::MAX => "nobody left".to_owned(),
            permille => format!("{}.{} %", permille / 10, permille % 10),
        };
        let rows = views.iter().map(|zone| {
            [
                zone.region.clone(),
                zone.zone.clone(),
                zone.leaders.to_string(),
                bytes(zone.bytes),
                percent(zone.load_permille),
                percent(zone.disk_permille),
                zone.if_lost(),
            ]
        });
        let header = [
            "REGION",
            "ZONE",
            "LEADERS TO TAKE",
            "TO REBUILD",
            "LOAD THEN",
            "DISK THEN",
            "IF LOST",
        ];
        output::table(header, rows)
    })
}

/// Runs `plan explain`.
///
/// # Errors
/// As the cluster says.
pub(crate) async fn explain(client: &ClientArgs) -> anyhow::Result<()> {
    let context = Context::resolve(client)?;
    let plan = context.admin()?.explain_plan(admin_v1::ExplainPlanRequest {}).await?;
    let refusals = plan.refusals.into_iter().map(RefusalView::from);
    let view = PlanView {
        paused: plan.paused,
        operators: plan.operators.into_iter().map(OperatorView::from).collect(),
        refusals: refusals.collect(),
    };
    output::print(context.output, &view, || {
        let mut lines = Vec::new();
        if view.paused {
            lines.push("the scheduler is paused: nothing of this is started".to_owned());
        }
        lines.extend(view.operators.iter().map(|one| {
            format!("{}  {}: {}", ShardId(one.shard_id), one.steps.join(", "), one.reason)
        }));
        let refused = view.refusals.iter();
        lines.extend(refused.map(|one| format!("{}  not: {}", ShardId(one.shard_id), one.text())));
        if lines.is_empty() {
            lines.push("nothing is to be done".to_owned());
        }
        lines.join("\n")
    })
}
