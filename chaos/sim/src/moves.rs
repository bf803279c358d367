//! Takes replicas out of their shards while faults run. The scheduler then builds each again under a new
//! id, by the steps of a move: snapshot, learner, joint change.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use anchorhold_consensus::{Host, MemberChange, MemberError, Replica};
use anchorhold_model::NodeId;
use rand::Rng;
use rand::rngs::StdRng;
use rand::seq::IteratorRandom as _;

use crate::world::{NODES, Phase, World};

/// Removals that are begun in one run, at most.
const REMOVALS_MAX: usize = 4;

/// Now and then removes a follower from a shard that this node leads.
pub(crate) async fn run(world: Arc<World>, host: Host, mut random: StdRng) {
    while world.phase() <= Phase::Faults {
        tokio::time::sleep(Duration::from_millis(random.random_range(300..3_000))).await;
        let is_whole = |replica: &Replica| replica.state().descriptor.voters().count() == NODES;
        let led = host.replicas().into_iter().filter(|it| it.is_leader() && is_whole(it));
        let Some(replica) = led.choose(&mut random) else { continue };
        let (state, own) = (replica.state(), host.identity().node_id);
        let followers = state.descriptor.voters().map(|voter| voter.node_id);
        let Some(node) = followers.filter(|node| *node != own).choose(&mut random) else {
            continue;
        };
        if world.phase() == Phase::Faults
            && world.removals.fetch_add(1, Ordering::Relaxed) < REMOVALS_MAX
        {
            let removed = remove(&host, &replica, node).await;
            world.note(format_args!("g{:x} loses {node}: {removed:?}", replica.shard_id().0));
            world.removed.fetch_add(usize::from(removed.is_ok()), Ordering::Relaxed);
        }
    }
}

/// Tries the change that the directed schedule has ordered from this node, until it is withdrawn.
pub(crate) async fn follow_orders(world: &World, node: usize, host: &Host) {
    while world.phase() <= Phase::Faults {
        tokio::time::sleep(Duration::from_millis(50)).await;
        let order = world.sites[node].order.lock().clone();
        if let (Some(change), Some(replica)) = (order, host.replicas().pop()) {
            let epoch = replica.state().descriptor.epoch;
            let changed = host.change_members(replica.shard_id(), epoch, &change).await;
            world.note(format_args!("{change:?}: {changed:?}"));
        }
    }
}

async fn remove(host: &Host, replica: &Replica, node: NodeId) -> Result<(), MemberError> {
    let (shard, epoch) = (replica.shard_id(), replica.state().descriptor.epoch);
    let demote = MemberChange::ChangeVoters { add: Vec::new(), remove: vec![node] };
    let epoch = host.change_members(shard, epoch, &demote).await?;
    host.change_members(shard, epoch, &MemberChange::RemoveLearner { node }).await.map(drop)
}
