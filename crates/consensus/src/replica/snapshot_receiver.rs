use std::sync::atomic::Ordering;
use std::time::Duration;

use anchorhold_model::{NodeId, ShardDescriptor};
use anchorhold_proto::peer_v1::SnapshotChunk;
use anchorhold_storage::map_store::MapPins;
use anchorhold_storage::snapshot::{SnapshotDigest, SnapshotReceiver};
use bytes::Bytes;
use futures::StreamExt;
use openraft::async_runtime::WatchReceiver;
use openraft::raft::AppendError;
use tonic::{Status, Streaming};

use super::Replica;
use crate::format::types::{AppendRequest, LogId, Snapshot, Vote};
use crate::format::wire::{self, SnapshotHead, WireLogId, WireVote};
use crate::log::fence::{self, Fence};
use crate::replica::map_fetch::MapFetch;
use crate::replica::network::CHUNK_TIMEOUT;
use crate::state_machine::maps::named_by;
use crate::state_machine::snapshot;

/// Entries that wait for room in the state, at most, beside those that were on their way.
const BACKLOG_MAX: u64 = 512;

/// The lowest index of entries that no log has together with what is applied: terms never fall in a log.
fn first_contradiction(
    (term, index): WireLogId,
    entries: impl IntoIterator<Item = LogId>,
) -> Option<u64> {
    let contradicts = |entry: &LogId| {
        let other_term = entry.leader_id.term;
        entry.index < index && term < other_term || entry.index == index && term != other_term
    };
    entries.into_iter().filter(contradicts).map(|entry| entry.index).min()
}

impl Replica {
    /// The time since the last chunk of a snapshot arrived; `None` if none has since the replica opened.
    pub fn last_chunk_age(&self) -> Option<Duration> {
        let time = *self.last_chunk_time.lock();
        time.map(|time| self.seams.clock.monotonic().saturating_sub(time))
    }

    /// Whether Raft takes in what it is sent. While it waits for the disk it reads nothing, and would keep
    /// every copy of what comes again and again.
    pub(crate) fn takes_messages(&self) -> bool {
        !self.is_stalled()
    }

    /// Whether entries from the leader may be stored here. Only so many while they wait for room in the
    /// state: once its queue to the state machine is full, openraft waits and answers no votes.
    pub(crate) fn takes_entries(&self) -> bool {
        let last = || self.raft.metrics().borrow_watched().last_log_index;
        self.takes_entries.load(Ordering::Relaxed)
            && (!self.seams.state.is_full()
                || last() < Some(self.applied.borrow().end + BACKLOG_MAX))
    }

    /// Where the first of these entries stands that cannot be in one log with what is applied here. Raft does
    /// not look at that: it takes whatever has such an index for the same.
    pub(crate) fn contradiction(&self, entries: impl IntoIterator<Item = LogId>) -> Option<u64> {
        first_contradiction(self.shared.header.load().applied?, entries)
    }

    /// Takes nothing from a leader whose log has a [`Self::contradiction`], unless Raft refuses it anyway. If
    /// the leader `has_committed` that, the replica is closed: two such entries are never both committed, unless
    /// a quorum has lost one of them because its disks were set back. That quorum goes on without this replica.
    ///
    /// # Errors
    /// Why nothing may be taken from that leader.
    pub(crate) async fn refuse_other_log(
        &self,
        leader: Vote,
        has_committed: bool,
    ) -> Result<(), String> {
        // Asked after the look at what is applied: who committed that was known here by then.
        let known = self.raft.with_raft_state(|state| state.vote_ref().leader_id.term).await;
        let known = known.map_err(|fatal| fatal.to_string())?;
        if leader.leader_id.term < known {
            // One of the past may lack it.
            return Ok(());
        }
        if !has_committed {
            // A replica of the catalog that took another one's place has that one's rows and no vote: it may
            // not know yet that this leader is one of the past.
            return Err("the leader lacks what is committed here".to_owned());
        }
        let closed = fence::close_ahead(&self.seams.log, self.group).await;
        closed.map_err(|error| error.to_string())?;
        self.close();
        let (shard, replica, fence) = (self.group.shard, self.replica_id.0, Fence::Ahead);
        tracing::error!(shard, replica, term = leader.leader_id.term, "{fence}");
        Err(fence.to_string())
    }

    /// Receives a snapshot file and lets Raft install it. Returns the encoded answer. `is_taken`
    /// says whether another replica on this node owns some of a shard's keys.
    pub(crate) async fn receive_snapshot(
        &self,
        sender: NodeId,
        head: &[u8],
        mut chunks: Streaming<SnapshotChunk>,
        is_taken: impl Fn(&ShardDescriptor) -> bool,
    ) -> Result<Bytes, Status> {
        let head: SnapshotHead = wire::decode("a snapshot's head", head)
            .map_err(|error| Status::invalid_argument(error.to_string()))?;
        if head.to != self.replica_id.0 {
            return Err(Status::not_found("another replica was addressed"));
        }
        let vote: Vote = head.vote.into();
        if !wire::is_leaders(&vote) {
            return Err(Status::failed_precondition("only who leads sends snapshots"));
        }
        if vote.leader_id.voted_for == self.replica_id.0 {
            // Late, and by a member that sends in the leader's name: openraft takes that for impossible.
            return Err(Status::failed_precondition("the replica leads by that vote itself"));
        }
        let check_keys = || {
            if self.shared.births.is_parent(self.shard_id()) {
                // Their beginning lies in this replica's file and log.
                return Err(Status::unavailable(
                    "children of this shard have no snapshot file yet",
                ));
            }
            if head.descriptor.as_ref().is_some_and(&is_taken) {
                return Err(Status::unavailable(
                    "another shard's replica here owns some of the keys",
                ));
            }
            Ok(())
        };
        check_keys()?;
        if !self.loads().is_multiple_of(2) {
            // Its leader hears nothing of it until then, and may take it for one that has nothing.
            return Err(Status::unavailable("the replica is loading a snapshot"));
        }
        let internal = |error: &dyn std::fmt::Display| Status::internal(error.to_string());
        let begin =
            || self.seams.snapshots.receive(self.group, SnapshotDigest(head.digest), head.bytes);
        let mut receiver = self.seams.offload.blocking(begin).map_err(|error| internal(&error))?;
        self.receive_chunks(&mut receiver, &mut chunks).await?;
        let (receiver, _pins) = match head.descriptor.as_ref() {
            Some(shard) => {
                let fetched = self.fetch_maps(sender, shard, receiver).await?;
                // That may have taken minutes.
                check_keys()?;
                fetched
            }
            None => (receiver, self.shared.maps.store.pins()),
        };
        let own_vote = self.install_if_needed(vote, head.descriptor.as_ref(), receiver).await?;
        if own_vote == vote {
            // Otherwise another leader sends the same maps.
            self.shared.maps.incoming.lock().remove(&self.group);
        }
        Ok(wire::encode(&WireVote::from(&own_vote)))
    }

    /// Makes the maps durable that a snapshot names, before its file gets its final name.
    async fn fetch_maps(
        &self,
        sender: NodeId,
        shard: &ShardDescriptor,
        receiver: SnapshotReceiver,
    ) -> Result<(SnapshotReceiver, MapPins), Status> {
        let offload = &self.seams.offload;
        match offload.blocking(|| named_by(&self.seams.snapshots, receiver.path())) {
            Ok(named) => {
                let pins = MapFetch(self).snapshot(sender, shard, named).await;
                Ok((receiver, pins.map_err(Status::unavailable)?))
            }
            Err(error) => {
                let removed = offload.blocking(|| receiver.abandon());
                removed.map_err(|error| Status::internal(error.to_string()))?;
                Err(Status::data_loss(error.to_string()))
            }
        }
    }

    /// Installs a snapshot that has arrived, unless the log already holds its last entry. Returns
    /// this replica's vote. If that is the leader's, everything up to that entry is durable here.
    async fn install_if_needed(
        &self,
        leader: Vote,
        shard: Option<&ShardDescriptor>,
        receiver: SnapshotReceiver,
    ) -> Result<Vote, Status> {
        let internal = |error: &dyn std::fmt::Display| Status::internal(error.to_string());
        let offload = &self.seams.offload;
        let meta = match offload.blocking(|| receiver.describe()) {
            Ok(file) => snapshot::meta_of(&file).map_err(|error| internal(&error))?,
            Err(error) => {
                offload.blocking(|| receiver.abandon()).map_err(|error| internal(&error))?;
                return Err(Status::data_loss(error.to_string()));
            }
        };
        if meta.last_log_id.is_some_and(|id| leader.leader_id.term < id.leader_id.term) {
            // openraft takes that for impossible, and ends.
            return Err(Status::failed_precondition("the snapshot is of a later term"));
        }
        if self.contradiction(meta.last_log_id).is_some() {
            // What a snapshot holds is committed.
            self.refuse_other_log(leader, true).await.map_err(Status::failed_precondition)?;
        }
        let _installing = self.installing.lock().await;
        if let Some(vote) = self.commit_through(leader, meta.last_log_id).await? {
            // A start would prefer the file to the log, and skip the splits and merges in it.
            offload.blocking(|| receiver.abandon()).map_err(|error| internal(&error))?;
            return Ok(vote);
        }
        if self.is_stopped() {
            return Err(Status::aborted("the replica has stopped"));
        }
        // Before the file gets its name: a start would load it, and drop those rows.
        if let Some(shard) = shard {
            let kept = self.keep_stale_copy(shard);
            kept.map_err(|error| Status::unavailable(format!("no stale copy is kept: {error}")))?;
        }
        let file = offload.blocking(|| receiver.finish());
        let snapshot = file.map_err(|error| Status::data_loss(error.to_string()))?;
        let response = self.raft.install_full_snapshot(leader, Snapshot { meta, snapshot }).await;
        response.map(|response| response.vote).map_err(|error| internal(&error))
    }

    /// Tells Raft that a snapshot's last entry is committed, with the empty append that the leader
    /// could have sent. Returns this replica's vote if the snapshot is not needed: the log holds
    /// that entry durably, or the leader is outdated.
    async fn commit_through(
        &self,
        leader: Vote,
        last: Option<LogId>,
    ) -> Result<Option<Vote>, Status> {
        let append =
            AppendRequest { vote: leader, prev_log_id: last, entries: vec![], leader_commit: last };
        let response = self.raft.append_entries(append).await;
        Ok(match response.map_err(|error| Status::internal(error.to_string()))? {
            Ok(_) => Some(leader),
            Err(AppendError::HigherVote(higher)) => Some(higher),
            Err(AppendError::Conflict { .. }) => None,
        })
    }

    async fn receive_chunks(
        &self,
        receiver: &mut SnapshotReceiver,
        chunks: &mut Streaming<SnapshotChunk>,
    ) -> Result<(), Status> {
        loop {
            let chunk = tokio::time::timeout(CHUNK_TIMEOUT, chunks.next()).await;
            let chunk = chunk.map_err(|_| Status::aborted("the snapshot's sender fell silent"))?;
            let Some(chunk) = chunk.transpose()? else {
                return Err(Status::aborted("the snapshot broke off"));
            };
            let written =
                self.seams.offload.blocking(|| receiver.write_at(chunk.offset, &chunk.data));
            written.map_err(|error| Status::internal(error.to_string()))?;
            *self.last_chunk_time.lock() = Some(self.seams.clock.monotonic());
            if chunk.last {
                return Ok(());
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::format::types::log_id;

    #[test]
    fn only_entries_that_no_log_has_together_with_what_is_applied_contradict_it() {
        let found = |entries: &[WireLogId]| {
            let entries = entries.iter().map(|(term, index)| log_id(*term, *index));
            first_contradiction((5, 100), entries)
        };
        // What a leader sends again, and what comes next.
        assert_eq!(found(&[(0, 0), (3, 40), (5, 99), (5, 100), (5, 101), (7, 102)]), None);
        // Another log, which is shorter, or longer by now.
        assert_eq!(found(&[(5, 50), (7, 52), (7, 51)]), Some(51));
        assert_eq!(found(&[(4, 100), (7, 101)]), Some(100));
        assert_eq!(found(&[(7, 100)]), Some(100));
    }
}
