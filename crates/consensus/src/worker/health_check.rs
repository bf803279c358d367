//! Asks the others how they are, and lets this node's replicas act on it.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use anchorhold_model::catalog::{NodeState, Wish};
use anchorhold_model::{NodeId, ReplicaId, ShardId};
use futures::future::join_all;
use openraft::ServerState;
use openraft::async_runtime::WatchReceiver;
use serde::{Deserialize, Serialize};
use tokio::task::JoinHandle;

use crate::health::policy::{GroupView, NodeFitness, conduct};
use crate::health::{Trouble, Vitals};
use crate::host::membership::is_close;
use crate::host::registry::Registry;
use crate::replica::Replica;
use crate::transport::CallKind;
use crate::transport::call::{AskError, PeerCall};

/// How often the others are asked.
const ASK_INTERVAL: Duration = Duration::from_millis(500);
/// How long an answer may take.
const ASK_TIMEOUT: Duration = Duration::from_secs(1);
/// How often this node looks at itself.
const ACT_INTERVAL: Duration = Duration::from_millis(50);
/// Every so many looks it looks at all its replicas, else only at those that may be in trouble.
const LOOKS_PER_ROUND: u32 = 4;
/// Every so many at those that rest: nothing is asked of them, and waking them looks soon enough.
const LOOKS_PER_LONG_ROUND: u32 = 20;
/// A leadership that was offered in vain is not offered again before.
const OFFER_PAUSE: Duration = Duration::from_secs(3);
/// Without a word of a leader for as long, a group is led by whoever can: three times what an election
/// takes whose candidate is fit and has all entries.
const ORPHANED_AFTER: Duration = Duration::from_secs(2);

/// Asks a node for its health report. The request is empty on the wire.
#[derive(Serialize, Deserialize)]
pub(crate) struct VitalsCall;

impl PeerCall for VitalsCall {
    const KIND: CallKind = CallKind::Vitals;
    const REQUEST_NAME: &'static str = "a health request";
    const RESPONSE_NAME: &'static str = "a node's vitals";
    type Response = Vitals;
}

/// Asks every peer how it is, for ever, and forgets those that are gone.
pub(crate) async fn ask_others(registry: Arc<Registry>) {
    let mut asked: BTreeMap<NodeId, JoinHandle<()>> = BTreeMap::new();
    loop {
        tokio::time::sleep(ASK_INTERVAL).await;
        for (node, _) in registry.peers().addresses() {
            // One that does not answer holds up none of the others.
            if asked.get(&node).is_some_and(|asked| !asked.is_finished()) {
                continue;
            }
            // Who is back after all says so, is a peer again, and is asked before it is judged.
            let was_asked = asked.remove(&node).is_some();
            if was_asked && registry.fitness().other(node).is_none() && registry.is_gone(node) {
                tracing::debug!(%node, "a node that is gone is not looked for any more");
                registry.peers().forget(node);
                continue;
            }
            let registry = Arc::clone(&registry);
            asked.insert(node, tokio::spawn(async move { ask(&registry, node).await }));
        }
    }
}

async fn ask(registry: &Registry, node: NodeId) {
    let asked = registry.parts().seams.clock.monotonic();
    match registry.peers().ask(node, &VitalsCall, ASK_TIMEOUT).await {
        Ok(vitals) => registry.fitness().note(node, vitals, asked),
        Err(AskError::Call(_)) => {}
        Err(AskError::Decode(error)) => {
            tracing::debug!(%error, node = node.0, "a node's vitals make no sense");
        }
    }
}

/// What is remembered between two looks.
#[derive(Default)]
struct Memory {
    troubles: Vec<Trouble>,
    /// Of each group, how much its leader had said, and when there was more of it.
    led: BTreeMap<ReplicaKey, (u64, Duration)>,
    offered: BTreeMap<ReplicaKey, Duration>,
}

pub(crate) type ReplicaKey = (u64, ReplicaId);

/// Lets the replicas act as this node's fitness demands, for ever.
pub(crate) async fn act(registry: Arc<Registry>) {
    let mut memory = Memory::default();
    let mut look = 0_u32;
    loop {
        tokio::time::sleep(ACT_INTERVAL).await;
        registry.fitness().set_withdrawn(is_withdrawn(&registry));
        let report = registry.fitness().report();
        let mut is_round = look.is_multiple_of(LOOKS_PER_ROUND);
        let mut is_long_round = look.is_multiple_of(LOOKS_PER_LONG_ROUND);
        look = look.wrapping_add(1);
        if report.troubles != memory.troubles {
            say(&memory.troubles, &report.troubles);
            memory.troubles.clone_from(&report.troubles);
            (is_round, is_long_round) = (true, true);
        }
        let own = NodeFitness { disk: report.disk, is_fit: registry.fitness().may_lead(&report) };
        let mut replicas = registry.replicas();
        replicas.push(registry.catalog_replica());
        if is_long_round {
            memory.forget_all_but(&replicas);
        } else {
            replicas.retain(|replica| !replica.is_quiesced());
        }
        for replica in replicas.iter().filter(|replica| !replica.is_quiesced()) {
            replica.keep_silence().await;
        }
        let urgent = |replica: &&Arc<Replica>| is_round || replica.has_lost_quorum();
        let offers = replicas.iter().filter(urgent).filter_map(|replica| {
            let heir = memory.look(&registry, replica, own)?;
            Some(replica.hand_over_to(heir))
        });
        let offers: Vec<_> = offers.collect();
        join_all(offers).await;
    }
}

/// Whether the catalog says that this node should lead nothing for now.
fn is_withdrawn(registry: &Registry) -> bool {
    let catalog = registry.catalog();
    let catalog = catalog.borrow();
    catalog
        .nodes
        .get(&registry.identity().node_id)
        .is_some_and(|node| node.wish != Wish::Serve || node.state == NodeState::Returning)
}

/// Those of some nodes that serve, if this one is drained or leaves.
fn undrained<'a>(registry: &Registry, nodes: impl Iterator<Item = &'a NodeId>) -> Vec<NodeId> {
    let catalog = registry.catalog();
    let catalog = catalog.borrow();
    let serves = |node: &NodeId| catalog.nodes.get(node).is_none_or(|it| it.wish == Wish::Serve);
    if serves(&registry.identity().node_id) {
        Vec::new()
    } else {
        nodes.copied().filter(serves).collect()
    }
}

fn say(before: &[Trouble], now: &[Trouble]) {
    if now.is_empty() {
        tracing::info!("this node is healthy again and may lead");
    } else {
        tracing::warn!(
            ?before,
            ?now,
            "this node is unhealthy and transfers its leaders; see `anchorhold cluster status`"
        );
    }
}

/// What was heard of another node lately, unless its process has ended since.
fn heard_of(registry: &Registry, node: NodeId) -> Option<NodeFitness> {
    registry.fitness().other(node).filter(|_| !registry.peers().refuses(node))
}

impl Memory {
    fn forget_all_but(&mut self, replicas: &[Arc<Replica>]) {
        let here: BTreeSet<ReplicaKey> = replicas.iter().map(|replica| key(replica)).collect();
        self.led.retain(|key, _| here.contains(key));
        self.offered.retain(|key, _| here.contains(key));
    }

    /// Sets what a replica does, and says to whom it should give its leadership now.
    fn look(
        &mut self,
        registry: &Registry,
        replica: &Replica,
        own: NodeFitness,
    ) -> Option<ReplicaId> {
        let now = registry.parts().seams.clock.monotonic();
        let own_id = replica.replica_id();
        let metrics = replica.raft().metrics().borrow_watched().clone();
        let leads = metrics.state == ServerState::Leader;
        let words = replica.leaders_words();
        let (known, since) = self.led.entry(key(replica)).or_insert((words, now));
        if leads || replica.is_quiesced() || *known != words {
            (*known, *since) = (words, now);
        }
        let is_orphaned = ORPHANED_AFTER < now.saturating_sub(*since);
        let membership = metrics.membership_config.membership();
        let voters: BTreeSet<u64> = membership.voter_ids().collect();
        let nodes: BTreeMap<NodeId, ReplicaId> = membership
            .nodes()
            .filter(|(id, _)| voters.contains(id) && **id != own_id.0)
            .map(|(id, node)| (NodeId(node.node_id), ReplicaId(*id)))
            .collect();
        let matched = |id: &ReplicaId| {
            let matched = metrics.replication.as_ref()?.get(&id.0)?.as_ref()?;
            is_close(replica, id.0).then_some(matched.index)
        };
        let group = GroupView {
            is_catalog: replica.shard_id() == ShardId::CATALOG,
            own,
            votes: voters.contains(&own_id.0),
            leads,
            has_lost_quorum: replica.has_lost_quorum(),
            is_orphaned,
            is_needed: replica.is_needed(),
            led_by: replica.led().map(|led| led.leader.node_id),
            others: nodes
                .iter()
                .map(|(node, id)| (*node, heard_of(registry, *node), matched(id)))
                .collect(),
            undrained: undrained(registry, nodes.keys()),
        };
        let wanted = conduct(&group);
        replica.set_conduct(&wanted);
        let heir = *nodes.get(&wanted.hand_over_to?)?;
        let offered = self.offered.get(&key(replica));
        if offered.is_some_and(|at| now.saturating_sub(*at) < OFFER_PAUSE) {
            return None;
        }
        self.offered.insert(key(replica), now);
        Some(heir)
    }
}

pub(crate) fn key(replica: &Replica) -> ReplicaKey {
    (replica.shard_id().0, replica.replica_id())
}
