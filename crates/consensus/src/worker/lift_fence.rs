//! Lifts the fence of a replica that has lost entries, once it has caught up with a leader.
//!
//! After an unreadable frame, log recovery knows only a generous upper bound of what a replica has
//! acknowledged, which the log of an idle group never reaches. A leader holds every committed entry and
//! every entry of its term, so its last log id is a tighter bound.
//!
//! Invariant: that bound comes from a response to a request of this process, and from a leader whose term
//! is at least the replica's own, or from the only other voter (`pair`).
//!
//! Not here: what a fenced replica may do (`log::fence`).

pub(crate) mod pair;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use anchorhold_model::NodeId;
use anchorhold_storage::{LogPosition, LogWrite};
use futures::future::join_all;
use openraft::async_runtime::WatchReceiver;

use crate::format::types::VoteResponse;
use crate::host::Host;
use crate::log::fence::Fence;
use crate::log::write::write;
use crate::replica::Replica;
use crate::replica::network::Network;

/// Time between two rounds.
const INTERVAL: Duration = Duration::from_millis(500);

/// Checks this node's fenced replicas, for ever.
pub(crate) async fn run(host: Host) {
    // A replica keeps its first bound: under load it is always behind the newest.
    let mut bounds = BTreeMap::new();
    loop {
        tokio::time::sleep(INTERVAL + host.fitness().starvation_delay()).await;
        let known = std::mem::take(&mut bounds);
        let mut replicas = host.replicas();
        replicas.insert(0, host.catalog_replica());
        for replica in replicas {
            if matches!(replica.fence(), Some(Fence::CatchingUp { .. })) {
                let key = (replica.shard_id(), replica.replica_id());
                // Asked in every round, because that makes the leader send a heartbeat.
                let newest = match leaders_last(&host, &replica).await {
                    Some(last) => Some(last),
                    None => pair::trust_other_voter(host.registry(), &replica).await,
                };
                let Some(bound) = known.get(&key).copied().or(newest) else { continue };
                bounds.insert(key, bound);
                let log = host.parts().seams.log.group(replica.group());
                if log.is_some_and(|log| Some(bound) <= log.last) {
                    replica.set_caught_up();
                }
            }
            clear_note(&host, &replica).await;
        }
    }
}

/// Makes a lifted fence outlive a restart.
async fn clear_note(host: &Host, replica: &Replica) {
    let (log, group) = (&host.parts().seams.log, replica.group());
    if replica.has_caught_up()
        && log.group(group).and_then(|log| log.lost).is_some_and(|lost| lost.hard_state_known)
        && let Err(error) = write(log, LogWrite::ClearLost { group }).await
    {
        tracing::warn!(shard = group.shard, %error, "cannot record that the replica has caught up");
    }
}

/// The last log id of the group's leader, if one of the other voters says that it leads.
async fn leaders_last(host: &Host, replica: &Replica) -> Option<LogPosition> {
    let (stored, term) = {
        let metrics = replica.raft().metrics();
        let metrics = metrics.borrow_watched();
        (metrics.membership_config.clone(), metrics.current_term)
    };
    // The stored vote counts too: the metrics are empty just after the start.
    let stored_term = host.parts().seams.log.group(replica.group())?.hard_state.map(|it| it.term);
    let term = term.max(stored_term.unwrap_or(0));
    let membership = stored.membership();
    let network = Network::of(host.parts(), replica.group(), Arc::default());
    let others = membership.voter_ids().filter(|id| *id != replica.replica_id().0);
    let asked = others.filter_map(|id| {
        let peer = membership.get_node(&id).filter(|peer| host.is_heard(NodeId(peer.node_id)))?;
        let client = network.client(id, peer, false);
        Some(async move { bound_of(&client.query_log().await??, id, term) })
    });
    join_all(asked.collect::<Vec<_>>()).await.into_iter().flatten().max()
}

/// The responder's last log id, if it leads in `term` or a later one.
fn bound_of(response: &VoteResponse, responder: u64, term: u64) -> Option<LogPosition> {
    let leader = &response.vote.leader_id;
    let leads = response.vote.committed && leader.voted_for == responder && term <= leader.term;
    let last = response.last_log_id.filter(|_| leads)?;
    Some(LogPosition { term: last.leader_id.term, index: last.index })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::format::types::{Vote, log_id};

    #[test]
    fn only_a_leader_of_the_own_term_or_a_later_one_gives_a_bound() {
        let bound = |vote| bound_of(&VoteResponse::new(vote, Some(log_id(4, 9)), false), 2, 4);
        let last = Some(LogPosition { term: 4, index: 9 });
        assert_eq!([4, 5].map(|term| bound(Vote::new_committed(term, 2))), [last, last]);
        assert_eq!(bound(Vote::new_committed(3, 2)), None, "a leader of an earlier term");
        assert_eq!(bound(Vote::new_committed(4, 1)), None, "a follower");
        assert_eq!(bound(Vote::new(5, 2)), None, "a candidate");
    }
}
