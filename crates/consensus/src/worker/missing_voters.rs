//! Asks nodes to create the replicas whose votes an election needs.
//!
//! A node that learns of a split from a snapshot of the parent has no replica of the child. Without its vote
//! the child may never have a leader to give it one. To Raft, the empty replica is a voter that has been slow.
//!
//! Not here: refusing a replica that may have voted before (`host::lifecycle`), and the leader's snapshot
//! for it (`replica_repair`).

use std::sync::Arc;
use std::time::Duration;

use anchorhold_model::Replica as Member;
use futures::StreamExt as _;

use crate::format::types::PeerNode;
use crate::host::Host;
use crate::host::membership::MemberCall;
use crate::replica::Replica;
use crate::replica::network::Network;

/// How long a shard may fail to elect a leader before its voters are asked for their logs.
const LEADERLESS_AFTER: Duration = Duration::from_secs(2);
/// The pause after a round is so many times as long as the round, within the bounds below.
const PAUSE_FACTOR: u32 = 4;
const PAUSE_MIN: Duration = Duration::from_secs(1);
const PAUSE_MAX: Duration = Duration::from_secs(30);
/// Shards that are checked at once, at most.
const CHECKS_MAX: usize = 8;

/// Checks the shards that cannot elect a leader, for ever.
pub(crate) async fn run(host: Host) {
    let (clock, mut pause) = (&host.parts().seams.clock, PAUSE_MIN);
    loop {
        tokio::time::sleep(pause + host.fitness().starvation_delay()).await;
        let begun = clock.monotonic();
        let mut overdue = host.replicas();
        overdue.retain(|replica| is_overdue(replica));
        let checked = |replica| check_voters(&host, replica);
        futures::stream::iter(overdue).for_each_concurrent(CHECKS_MAX, checked).await;
        let took = clock.monotonic().saturating_sub(begun);
        pause = (PAUSE_FACTOR * took).clamp(PAUSE_MIN, PAUSE_MAX);
    }
}

/// At a shard's first epoch, each node creates its replica when it reads the catalog.
fn is_overdue(replica: &Replica) -> bool {
    replica.is_election_overdue(LEADERLESS_AFTER) && !replica.state().descriptor.epoch.is_founding()
}

async fn check_voters(host: &Host, replica: Arc<Replica>) {
    let state = replica.state();
    for Member { replica_id, node_id: node, .. } in state.descriptor.voters() {
        // The shard may have got a leader since the round began.
        if replica_id == replica.replica_id() || host.peers().is_lost(node) || !is_overdue(&replica)
        {
            continue;
        }
        let network = Network::of(host.parts(), replica.group(), Arc::default());
        let voter = network.client(replica_id.0, &PeerNode { node_id: node.0 }, false);
        if voter.has_log().await != Some(false) {
            continue;
        }
        let descriptor = Box::new(state.descriptor.clone());
        let call = MemberCall::Create { descriptor, replica_id };
        if let Err(reason) = host.tell_member(node, &call).await {
            let shard = replica.shard_id();
            tracing::debug!(%shard, %node, reason, "a voter's missing replica was not created");
        }
    }
}
