//! `node drain|resume|maintenance|decommission|why-blocked` and `zone drain|resume`.

use std::collections::BTreeSet;
use std::time::Duration;

use anchorhold_client::{AdminClient, admin_v1};
use anchorhold_commands::context::Context;
use anchorhold_commands::context::exit::{Exit, Failure};
use anchorhold_commands::context::lookup::{find_node, node_id, parse_node};
use anchorhold_commands::context::output::{self, tell};
use anchorhold_commands::context::progress::Progress;
use anchorhold_model::{NodeId, ShardId};
use anchorhold_placement::words;
use serde::Serialize;
use tokio::time::Instant;

use super::placement::{COMPLAIN_INTERVAL, explanation};

/// Time between two looks at something that is waited for.
const LOOK_INTERVAL: Duration = Duration::from_millis(500);

const DRAINED: &str = "drained";

#[derive(Serialize)]
struct NodeWishView {
    node_id: u64,
    wish: &'static str,
    until: Option<String>,
    /// False while leaders or replicas may still be moving.
    complete: bool,
}

#[derive(Serialize)]
struct DepartureView {
    node_id: u64,
    /// What `moving`, `ready` and `blocked` are about: "drain" or "decommission".
    goal: &'static str,
    replicas: u64,
    moving: u64,
    ready: u64,
    leaders: u64,
    blocked: Vec<BlockedView>,
    /// The shards that would have no quorum if it were stopped now.
    quorum_risk: Option<BlockedView>,
}

#[derive(Serialize)]
struct BlockedView {
    cause: String,
    detail: String,
    remedy: String,
    shards: u64,
    shard_ids: Vec<u64>,
}

/// Runs `node drain`; with `wait` as [`wait_until_drained`].
///
/// # Errors
/// As the cluster says.
pub(crate) async fn drain(
    context: &Context,
    node: &str,
    wait: bool,
    force: bool,
) -> anyhow::Result<()> {
    let admin = context.admin()?;
    let node_id = node_id(context, node).await?;
    admin.drain_node(admin_v1::DrainNodeRequest { node_id }).await?;
    if wait {
        wait_until_drained(&admin, node_id, force).await?;
    }
    say(context, NodeWishView::drained(node_id, wait))
}

/// Waits until a node leads nothing and, without `force`, stopping it costs no quorum.
async fn wait_until_drained(admin: &AdminClient, node_id: u64, force: bool) -> anyhow::Result<()> {
    let goal = Goal { what: "leaderships", left: |it| it.leaders, keeps_quorums: !force };
    wait_for(admin, node_id, goal).await
}

/// Runs `node resume`.
///
/// # Errors
/// As the cluster says.
pub(crate) async fn resume(context: &Context, node: &str) -> anyhow::Result<()> {
    let admin = context.admin()?;
    let node_id = node_id(context, node).await?;
    admin.resume_node(admin_v1::ResumeNodeRequest { node_id }).await?;
    say(context, NodeWishView::serving(node_id))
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
    let node_id = node_id(context, node).await?;
    let duration = prost_types::Duration::try_from(duration).ok();
    let reply = admin.maintain_node(admin_v1::MaintainNodeRequest { node_id, duration }).await?;
    let until = reply.until_time.map(|time| time.to_string());
    say(context, NodeWishView { node_id, wish: "in maintenance", until, complete: false })
}

/// Runs `node decommission`; with `wait` until it holds nothing.
///
/// # Errors
/// As the cluster says.
pub(crate) async fn decommission(
    context: &Context,
    node: &str,
    wait: bool,
    force: bool,
) -> anyhow::Result<()> {
    let admin = context.admin()?;
    let decommission =
        |node_id| admin.decommission_node(admin_v1::DecommissionNodeRequest { node_id, force });
    let node_id = match (node_id(context, node).await, parse_node(node)) {
        // A node that a recovery has removed is not listed.
        (Err(error), Ok(node_id)) if force && error.is::<Failure>() => {
            decommission(node_id).await?;
            let view =
                NodeWishView { node_id, wish: "decommissioned", until: None, complete: true };
            return say(context, view);
        }
        (listed, _) => listed?,
    };
    decommission(node_id).await?;
    if wait {
        let goal = Goal { what: "replicas", left: |it| it.replicas, keeps_quorums: false };
        wait_for(&admin, node_id, goal).await?;
    }
    let wish = if wait { "empty, and can be stopped" } else { "leaving" };
    say(context, NodeWishView { node_id, wish, until: None, complete: wait })
}

fn say(context: &Context, view: NodeWishView) -> anyhow::Result<()> {
    output::print(context.output, &view, || view.text())
}

impl NodeWishView {
    fn drained(node_id: u64, complete: bool) -> Self {
        Self { node_id, wish: DRAINED, until: None, complete }
    }

    fn serving(node_id: u64) -> Self {
        Self { node_id, wish: "serving", until: None, complete: true }
    }

    fn text(&self) -> String {
        let node = NodeId(self.node_id);
        let state = if self.wish == DRAINED && !self.complete { "draining" } else { self.wish };
        let until = self.until.as_ref().map(|until| format!(" until {until}")).unwrap_or_default();
        if self.complete {
            return format!("node {node} is {state}{until}");
        }
        format!(
            "node {node} is {state}{until}; `anchorhold node why-blocked {node}` shows progress"
        )
    }
}

/// What is waited for.
struct Goal {
    /// What `left` counts.
    what: &'static str,
    left: fn(&admin_v1::ExplainNodeResponse) -> u64,
    /// Whether stopping the node must cost no quorum.
    keeps_quorums: bool,
}

/// Shows progress until the goal is reached, and once a while what is in the way.
async fn wait_for(admin: &AdminClient, node_id: u64, goal: Goal) -> anyhow::Result<()> {
    let Goal { what, left, keeps_quorums } = goal;
    let request = admin_v1::ExplainNodeRequest { node_id };
    let first = admin.explain_node(request).await?;
    let total = left(&first);
    let mut progress = Progress::new(what, total);
    let (mut done, mut complained) = (0, Instant::now());
    let mut has_named_risk = false;
    loop {
        let departure = admin.explain_node(request).await?;
        let now_done = total.saturating_sub(left(&departure));
        progress.add(now_done.saturating_sub(done));
        done = done.max(now_done);
        let risk = departure.quorum_risk.clone().filter(|_| keeps_quorums);
        if left(&departure) == 0 && risk.is_none() {
            return Ok(());
        }
        let is_due = COMPLAIN_INTERVAL <= complained.elapsed();
        if let Some(risk) = risk.filter(|_| is_due || !has_named_risk) {
            has_named_risk = true;
            tell(&format!(
                "  waiting for {}; --force does not wait",
                BlockedView::from(risk).text()
            ));
        }
        if is_due {
            complained = Instant::now();
            for blocked in departure.blocked {
                tell(&format!("  waiting for {}", BlockedView::from(blocked).text()));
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
    let admin_v1::Node { node_id, leaving, .. } = find_node(context, node).await?;
    let departure = super::findings::with_view(
        &admin,
        admin.explain_node(admin_v1::ExplainNodeRequest { node_id }),
    )
    .await?;
    // Nobody knows what a silent node leads, so every shard without a known leader counts.
    let is_silent =
        matches!(departure.state(), admin_v1::NodeState::Suspect | admin_v1::NodeState::Down);
    let leads = if is_silent { "may lead" } else { "leads" };
    let goal = if departure.for_drain { "drain" } else { "decommission" };
    let goal_text = match (departure.for_drain, departure.leaders, departure.replicas) {
        (true, 0, _) if departure.quorum_risk.is_some() => "drain: not safe to stop".to_owned(),
        (true, 0, _) => "drain: complete".to_owned(),
        (true, leaders, _) => format!("drain: {} to move", words::count(leaders, "leader")),
        (false, ..) if !leaving => "none set; the lines below are for a decommission".to_owned(),
        (false, _, replicas) => {
            format!("decommission: {} to move", words::count(replicas, "replica"))
        }
    };
    let view = DepartureView {
        node_id,
        goal,
        replicas: departure.replicas,
        moving: departure.moving,
        ready: departure.ready,
        leaders: departure.leaders,
        blocked: departure.blocked.into_iter().map(BlockedView::from).collect(),
        quorum_risk: departure.quorum_risk.map(BlockedView::from),
    };
    output::print(context.output, &view, || {
        let mut facts = vec![
            ("node", NodeId(node_id).to_string()),
            ("goal", goal_text),
            (leads, words::count(view.leaders, "shard")),
            ("holds", words::count(view.replicas, "replica")),
            ("moving", view.moving.to_string()),
            ("next", view.ready.to_string()),
        ];
        facts.extend(view.blocked.iter().map(|one| ("blocked", one.text())));
        facts.extend(view.quorum_risk.iter().map(|one| ("at risk", one.text())));
        output::facts(&facts)
    })
}

impl From<admin_v1::Blocked> for BlockedView {
    fn from(blocked: admin_v1::Blocked) -> Self {
        let admin_v1::Blocked { cause, remedy, shards, shard_ids, detail } = blocked;
        Self { cause, detail, remedy, shards, shard_ids }
    }
}

impl BlockedView {
    fn text(&self) -> String {
        let ids: Vec<ShardId> = self.shard_ids.iter().copied().map(ShardId).collect();
        let why = explanation(&self.cause, &self.detail, &self.remedy);
        format!("{}: {why}", words::counted(self.shards, "shard", &ids))
    }
}

/// Runs `zone drain`: drains each node of a zone; with `wait` as [`wait_until_drained`].
///
/// # Errors
/// If there is no such zone; as the cluster says.
pub(crate) async fn drain_zone(
    context: &Context,
    zone: &str,
    region: Option<&str>,
    wait: bool,
    force: bool,
) -> anyhow::Result<()> {
    let admin = context.admin()?;
    let nodes = staying_nodes(&admin, zone, region).await?;
    for node_id in &nodes {
        admin.drain_node(admin_v1::DrainNodeRequest { node_id: *node_id }).await?;
    }
    for node_id in nodes.iter().filter(|_| wait) {
        wait_until_drained(&admin, *node_id, force).await?;
    }
    say_all(context, nodes.into_iter().map(|node_id| NodeWishView::drained(node_id, wait)))
}

/// Runs `zone resume`: ends the drain or maintenance of each node of a zone.
///
/// # Errors
/// If there is no such zone; as the cluster says.
pub(crate) async fn resume_zone(
    context: &Context,
    zone: &str,
    region: Option<&str>,
) -> anyhow::Result<()> {
    let admin = context.admin()?;
    let nodes = staying_nodes(&admin, zone, region).await?;
    for node_id in &nodes {
        admin.resume_node(admin_v1::ResumeNodeRequest { node_id: *node_id }).await?;
    }
    say_all(context, nodes.into_iter().map(NodeWishView::serving))
}

fn say_all(context: &Context, views: impl Iterator<Item = NodeWishView>) -> anyhow::Result<()> {
    let views: Vec<NodeWishView> = views.collect();
    let lines = || views.iter().map(NodeWishView::text).collect::<Vec<_>>().join("\n");
    output::print(context.output, &views, lines)
}

/// The nodes of a zone, without those being decommissioned: to drain or resume one would cancel that.
async fn staying_nodes(
    admin: &AdminClient,
    zone: &str,
    region: Option<&str>,
) -> anyhow::Result<Vec<u64>> {
    let mut nodes = admin.list_nodes(admin_v1::ListNodesRequest {}).await?.nodes;
    nodes.retain(|node| node.zone == zone && region.is_none_or(|region| node.region == region));
    let regions: BTreeSet<&str> = nodes.iter().map(|node| node.region.as_str()).collect();
    if 1 < regions.len() {
        let regions = regions.into_iter().collect::<Vec<_>>().join(", ");
        let problem = format!("there is a zone {zone} in each of {regions}");
        return Err(Failure::new(Exit::Usage, problem, "name one with --region").into());
    }
    if nodes.is_empty() {
        let next = "`anchorhold zone list` shows them";
        let within = region.map_or_else(String::new, |region| format!(" in region {region}"));
        let problem = format!("there is no zone {zone}{within}");
        return Err(Failure::new(Exit::NotFound, problem, next).into());
    }
    for node in nodes.iter().filter(|node| node.leaving) {
        tell(&format!("skipping node {}: it is being decommissioned", NodeId(node.node_id)));
    }
    Ok(nodes.iter().filter(|node| !node.leaving).map(|node| node.node_id).collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_drain_that_was_not_waited_for_is_not_called_done() {
        assert!(NodeWishView::drained(2, false).text().starts_with("node n2 is draining;"));
        assert_eq!(NodeWishView::drained(2, true).text(), "node n2 is drained");
    }

    #[test]
    fn blocked_shards_without_ids_get_no_empty_list() {
        let (cause, remedy) = ("scheduler paused".to_owned(), "resume it".to_owned());
        let blocked = admin_v1::Blocked { cause, remedy, shards: 3, ..Default::default() };
        assert_eq!(BlockedView::from(blocked).text(), "3 shards: scheduler paused; resume it");
    }
}
