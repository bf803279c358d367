//! A directed schedule: a leader and a learner serve reads after the other voters have moved on.
//!
//! Random faults rarely hide a new term from a leader that still reaches its voters, and three nodes
//! have no room for a learner beside three voters.

use std::sync::Arc;
use std::time::Duration;

use anchorhold_consensus::{MemberChange, Replica};
use anchorhold_model::{NodeId, ReplicaId};
use anchorhold_proto::admin_v1::placement_service_client::PlacementServiceClient;
use anchorhold_proto::admin_v1::{Scheduler, UpdateSchedulerRequest};
use futures::future::join_all;

use super::{Clients, Key, What, Write};
use crate::history::Action;
use crate::inbox::Divide;
use crate::node::ADMIN_KEY;
use crate::world::World;

const LEARNER_ID: ReplicaId = ReplicaId(1 << 48 | 1 << 20);
const POLL: Duration = Duration::from_millis(20);
/// Long enough for the messages in flight to arrive, and for an operator to end.
const SETTLE: Duration = Duration::from_secs(1);

/// Runs the schedule on four nodes and one shard.
///
/// # Errors
/// If the cluster does not get into the intended state.
pub(super) async fn run(clients: &Clients) -> turmoil::Result {
    let (world, nodes) = (&*clients.world, || 0..clients.channels.len());
    // The scheduler would remove the learner.
    let scheduler = Some(Scheduler { paused: true, ..Scheduler::default() });
    PlacementServiceClient::with_interceptor(clients.channels[0].clone(), Key(ADMIN_KEY.into()))
        .update_scheduler(UpdateSchedulerRequest { scheduler })
        .await?;
    write(clients, 1, What::Create { place: (0.0, 0.0) }, 0).await;
    let id = world.history.lock().anchors[0].id.clone();
    tokio::time::sleep(SETTLE).await;

    let leads = |node: usize| replica(world, node).is_some_and(|it| it.is_leader());
    let old = nodes().find(|node| leads(*node)).ok_or("the shard has no leader")?;
    let learner = nodes().find(|node| replica(world, *node).is_none()).ok_or("no node is free")?;
    let new = nodes().find(|node| ![old, learner].contains(node)).ok_or("no other voter")?;
    let add = MemberChange::AddLearner { node: node_id(world, learner)?, replica_id: LEARNER_ID };
    order(world, old, add, || replica(world, learner).is_some_and(|it| it.leader().is_some()))
        .await;
    let read_everywhere = || join_all(nodes().map(|node| clients.read(0, &id, node, Action::Read)));
    read_everywhere().await;
    tokio::time::sleep(SETTLE).await;

    let shard = replica(world, old).ok_or("the leader is gone")?.shard_id().0;
    *world.divide.lock() = Some(Divide { shard, minority: [old, learner] });
    let transfer = MemberChange::TransferLeader { node: node_id(world, new)? };
    order(world, old, transfer, || leads(new)).await;
    write(clients, 2, What::Update { anchor: 0, id: id.clone() }, new).await;
    tokio::time::sleep(POLL).await;
    if !leads(old) {
        return Err("the old leader has learned of the new term".into());
    }
    read_everywhere().await;

    *world.divide.lock() = None;
    while leads(old) || read_everywhere().await.contains(&false) {
        tokio::time::sleep(POLL).await;
    }
    Ok(())
}

fn replica(world: &World, node: usize) -> Option<Arc<Replica>> {
    world.sites[node].core.lock().upgrade()?.host.replicas().pop()
}

fn node_id(world: &World, node: usize) -> Result<NodeId, &'static str> {
    Ok(world.sites[node].core.lock().upgrade().ok_or("a node is down")?.host.identity().node_id)
}

async fn write(clients: &Clients, number: u64, what: What, node: usize) {
    let write = Write { number, start_us: clients.world.now_us(), what };
    clients.world.history.lock().sent_us.insert(number, write.start_us);
    while !clients.try_write(&write, node).await {
        tokio::time::sleep(POLL).await;
    }
}

/// Has a node try a change until it shows.
async fn order(world: &World, node: usize, change: MemberChange, is_done: impl Fn() -> bool) {
    *world.sites[node].order.lock() = Some(change);
    while !is_done() {
        tokio::time::sleep(POLL).await;
    }
    *world.sites[node].order.lock() = None;
}
