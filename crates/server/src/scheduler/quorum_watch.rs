//! Tells of a lost quorum in the log and in the metrics. It runs on every node, because without a
//! quorum there may be no catalog leader to do so.

use std::sync::Arc;
use std::time::Duration;

use anchorhold_consensus::{NodeLiveness, Replica};
use anchorhold_model::catalog::NodeState;
use metrics::gauge;

use crate::core::quorum::{QuorumLoss, REMEDY};
use crate::core::{Core, isolation};
use crate::telemetry::name;

/// Time between two checks.
const INTERVAL: Duration = Duration::from_secs(1);
/// Checks between two warnings while the quorum stays lost.
const CHECKS_PER_WARNING: u64 = 60;

/// Warns when a quorum is lost and then once a minute, and says when it is back. Never returns.
pub(crate) async fn run(core: Arc<Core>) {
    let mut checks_lost = 0_u64;
    loop {
        tokio::time::sleep(INTERVAL + NodeLiveness(&core.host).starvation_delay()).await;
        match loss(&core).describe() {
            Some(loss) => {
                if checks_lost.is_multiple_of(CHECKS_PER_WARNING) {
                    tracing::warn!("{loss}. {REMEDY}");
                }
                checks_lost += 1;
            }
            None if 0 < checks_lost => {
                tracing::info!("quorum restored: every shard has a majority of its voters");
                checks_lost = 0;
            }
            None => {}
        }
    }
}

/// Sets the gauges that depend on the quorum. While one is lost no zone counts as survivable;
/// otherwise the zones' gauges are the catalog leader's business (`headroom`).
pub(crate) fn publish(core: &Core) {
    let loss = loss(core);
    publish_leaders(core, &loss);
    publish_links(core);
    #[expect(clippy::cast_precision_loss, reason = "gauges are floats")]
    let lost = loss.shards.len() as f64;
    gauge!(name::WITHOUT_QUORUM).set(lost);
    let is_scheduler = core.host.catalog_replica().is_leader();
    let (survivable, at_risk) = if 0.0 < lost { (0.0, lost) } else { (f64::NAN, f64::NAN) };
    let catalog = core.catalog();
    // A zone whose nodes were all removed must not keep its last value.
    let (removed, present): (Vec<_>, Vec<_>) =
        catalog.nodes.values().partition(|node| node.state == NodeState::Removed);
    let is_gone = |region, zone| !present.iter().any(|it| (&it.region, &it.zone) == (region, zone));
    for node in removed.iter().filter(|node| is_gone(&node.region, &node.zone)) {
        super::headroom::set(&(node.region.clone(), node.zone.clone()), f64::NAN, f64::NAN);
    }
    for node in present.iter().filter(|_| 0.0 < lost || !is_scheduler) {
        super::headroom::set(&(node.region.clone(), node.zone.clone()), survivable, at_risk);
    }
}

/// Whether every shard takes writes somewhere is the sum of the first gauge over all nodes against the
/// second. So no single node's view decides.
#[expect(clippy::cast_precision_loss, reason = "gauges are floats")]
fn publish_leaders(core: &Core, loss: &QuorumLoss) {
    let (host, routes) = (&core.host, core.routes.table());
    let is_member = !host.has_left() && !host.is_fenced();
    let leads = |replica: &Replica| {
        is_member && replica.is_leader() && !loss.shards.contains(&replica.shard_id())
    };
    let shards = routes.iter().filter_map(|shard| host.replica(shard.shard_id));
    let leads_catalog = leads(&host.catalog_replica());
    let led = shards.filter(|replica| leads(replica)).count() + usize::from(leads_catalog);
    gauge!(name::LEADERS_WITH_QUORUM).set(led as f64);
    let groups = 1 + routes.iter().count();
    gauge!(name::GROUPS).set(if leads_catalog { groups as f64 } else { f64::NAN });
}

fn publish_links(core: &Core) {
    let is_member = !core.host.has_left() && !core.host.is_fenced();
    let own = core.place.node.to_string();
    gauge!(name::ISOLATED, "node_id" => own.clone())
        .set(u8::from(is_member && isolation::is_isolated(core)));
    for peer in core.catalog().nodes.values().filter(|it| it.node_id != core.place.node) {
        let is_silent =
            is_member && peer.state != NodeState::Removed && core.host.is_silent(peer.node_id);
        let labels = [("node_id", own.clone()), ("peer_id", peer.node_id.to_string())];
        gauge!(name::PEER_UNREACHABLE, &labels).set(u8::from(is_silent));
    }
}

/// A node that has left the cluster, or is fenced, is not meant to hear the others.
fn loss(core: &Core) -> QuorumLoss {
    if core.host.has_left() || core.host.is_fenced() {
        return QuorumLoss::default();
    }
    QuorumLoss::of_cluster(&core.host, &core.routes.table())
}
