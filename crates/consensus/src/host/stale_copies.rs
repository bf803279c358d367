//! The stale copies of a node: lists them, tells peers of them, and begins a shard from one.
//!
//! A failover gives keys that have only stale copies to a new shard, whose one voter is the node with the
//! newest. That node finds the file when it bootstraps the shard, so a crash at any step loses nothing. The
//! planner adds the other voters.
//!
//! Not here: the files (`state_machine::stale_copy`), which copy is used (`placement::failover`).

use std::collections::BTreeSet;
use std::time::Duration;

use anchorhold_model::{KeyRange, NodeId, ShardDescriptor, ShardState};
use anchorhold_placement::failover::stale_copy::RangeCopy;
use anchorhold_storage::snapshot::SnapshotDigest;
use anchorhold_storage::{DiskState, GroupId, HardState, LogWrite, StateError};
use futures::future::join_all;
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};

use super::Host;
use crate::format::damaged;
use crate::log::write;
use crate::replica::Replica;
use crate::replica::stale_copy::KeepError;
use crate::seams::BoxFuture;
use crate::state_machine::pending_splits::{FIRST, group_of};
use crate::state_machine::stale_copy::{self, StaleCopy};
use crate::transport::CallKind;
use crate::transport::call::PeerCall;

/// Longest wait for a node's list.
const LIST_TIMEOUT: Duration = Duration::from_secs(3);
/// The same if it reads its files first.
const VERIFY_TIMEOUT: Duration = Duration::from_secs(30);
/// The pause before a replica that is still applying entries is copied again.
const APPLY_PAUSE: Duration = Duration::from_millis(100);

/// The stale copies that a failover has read and found intact. It reads each once, so that a run which times
/// out leaves less for the next.
pub(super) type Verified = Mutex<BTreeSet<SnapshotDigest>>;

/// Asks a node for its copies of some keys.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct RangeCopiesCall {
    pub(crate) ranges: Vec<KeyRange>,
    /// Whether it first reads those stale copies, and removes the damaged ones.
    pub(crate) verify: bool,
}

impl PeerCall for RangeCopiesCall {
    const KIND: CallKind = CallKind::RangeCopies;
    const REQUEST_NAME: &'static str = "a request for copies";
    const RESPONSE_NAME: &'static str = "a list of copies";
    type Response = Result<Vec<RangeCopy>, String>;
}

/// Lists the stale copies here, and the replicas that would leave one, that have some of the keys.
pub(crate) fn answer(host: &Host, call: &RangeCopiesCall) -> Result<Vec<RangeCopy>, String> {
    let own = StaleCopies(host);
    let is_wanted =
        |copy: &RangeCopy| call.ranges.iter().any(|range| range.overlaps(&copy.descriptor.range));
    // The replicas first: a stale copy is written before its replica shrinks.
    let mut replicas = host.replicas();
    replicas.retain(|it| it.is_member() && !it.is_stopped() && it.may_leave_stale_copy());
    let mut copies = Vec::from_iter(replicas.iter().map(|it| own.describe(&it.state(), false)));
    copies.retain(is_wanted);
    let files = own.select(&is_wanted, call.verify).map_err(|error| error.to_string())?;
    copies.extend(files.into_iter().map(|(_, copy)| copy));
    Ok(copies)
}

/// The stale copies of a node.
#[derive(Clone, Copy)]
pub struct StaleCopies<'a>(pub &'a Host);

impl<'a> StaleCopies<'a> {
    /// Whether a group's snapshot files are a stale copy, and no replica's.
    pub fn has_group(group: GroupId) -> bool {
        stale_copy::is_group(group)
    }

    /// Those on this node; none while one of them cannot be read.
    pub fn list(self) -> Vec<RangeCopy> {
        self.files().into_iter().map(|(_, copy)| copy).collect()
    }

    /// Asks nodes, of which this may be one, for their stale copies and replicas of a range. Gives `None` for a
    /// node that does not answer.
    #[inline(never)]
    pub fn collect(
        self,
        nodes: &'a [NodeId],
        range: KeyRange,
    ) -> BoxFuture<'a, Vec<Option<Vec<RangeCopy>>>> {
        Box::pin(async move {
            let call = RangeCopiesCall { ranges: vec![range], verify: false };
            self.ask_all(nodes, &call).await.into_iter().map(Result::ok).collect()
        })
    }

    /// The answers of nodes, in their order.
    pub(crate) async fn ask_all(
        self,
        nodes: &[NodeId],
        call: &RangeCopiesCall,
    ) -> Vec<Result<Vec<RangeCopy>, String>> {
        let host = self.0;
        let timeout = if call.verify { VERIFY_TIMEOUT } else { LIST_TIMEOUT };
        let ask = |node: NodeId| async move {
            if node == host.identity().node_id {
                return answer(host, call);
            }
            host.peers().ask(node, call, timeout).await.map_err(|error| error.to_string())?
        };
        join_all(nodes.iter().copied().map(ask)).await
    }

    /// Reads the files, and removes the damaged ones. Nothing can repair them, and they must not count as
    /// copies.
    pub fn remove_damaged(self) {
        // The next check meets any other error again.
        self.groups().into_iter().for_each(|group| drop(self.verify(group)));
    }

    /// Reads a file, and removes it if it is damaged. Returns whether it is intact.
    fn verify(self, group: GroupId) -> Result<bool, StateError> {
        let seams = &self.0.parts().seams;
        let read = seams.offload.blocking(|| {
            let file = seams.snapshots.latest(group)?;
            file.map(|file| seams.snapshots.verify(&file.path)).transpose()
        });
        match read {
            Ok(Some(_)) => return Ok(true),
            Err(error) if !error.is_damage() => return Err(damaged(error)),
            Ok(None) | Err(_) => {}
        }
        tracing::error!(shard = group.shard, "removing a damaged stale copy");
        self.remove(group);
        Ok(false)
    }

    /// Removes a stale copy. If that fails, the next attempt finds it again.
    pub(crate) fn remove(self, group: GroupId) {
        let seams = &self.0.parts().seams;
        if let Err(error) = seams.offload.blocking(|| seams.snapshots.remove_group(group)) {
            tracing::warn!(shard = group.shard, %error, "cannot remove a stale copy");
        }
    }

    /// As [`Self::list`], each with its file.
    pub(crate) fn files(self) -> Vec<(StaleCopy, RangeCopy)> {
        self.select(&|_| true, false).unwrap_or_default()
    }

    /// The stale copies here that are wanted and, with `verify`, intact.
    fn select(
        self,
        is_wanted: &dyn Fn(&RangeCopy) -> bool,
        verify: bool,
    ) -> Result<Vec<(StaleCopy, RangeCopy)>, StateError> {
        let (seams, verified) = (&self.0.parts().seams, &self.0.inner.verified_copies);
        let (mut found, groups) = (Vec::new(), self.groups());
        if groups.is_empty() {
            verified.lock().clear();
        }
        for group in groups {
            let opened = seams.offload.blocking(|| StaleCopy::open(&seams.snapshots, group))?;
            let Some(file) = opened else { continue };
            let (copy, digest) = (self.describe(&file.state, true), file.file.digest);
            if !is_wanted(&copy) {
                continue;
            }
            if verify && !verified.lock().contains(&digest) {
                if !self.verify(group)? {
                    continue;
                }
                verified.lock().insert(digest);
            }
            found.push((file, copy));
        }
        Ok(found)
    }

    fn groups(self) -> Vec<GroupId> {
        let mut groups = self.0.parts().seams.snapshots.groups();
        groups.retain(|group| stale_copy::is_group(*group));
        groups
    }

    fn describe(self, state: &ShardState, is_stale: bool) -> RangeCopy {
        let (node_id, descriptor) = (self.0.identity().node_id, state.descriptor.clone());
        let ShardState { revision, shard_time, .. } = *state;
        RangeCopy { node_id, descriptor, revision, shard_time, is_stale }
    }

    /// Keeps what a replica that is about to be removed has beyond its shard's keys: its replacement gets
    /// none of that. A disk that is short of space keeps nothing, because the removal is what frees it.
    pub(super) async fn keep_before_removal(self, replica: &Replica, shard: &ShardDescriptor) {
        while self.0.fitness_report().disk == DiskState::Normal {
            match replica.keep_stale_copy(shard) {
                Ok(()) => return,
                // Its leader sends no more entries, so that ends.
                Err(KeepError::Applying) => tokio::time::sleep(APPLY_PAUSE).await,
                Err(KeepError::State(error)) => {
                    return tracing::warn!(shard = %shard.shard_id, %error, "cannot keep a stale copy");
                }
            }
        }
    }

    /// The stale copy that a new shard begins with, if a failover has created it for one. A shard that
    /// replaces an earlier layout has a `founded_at`, and begins empty.
    pub(super) fn source_of(
        self,
        shard: &ShardDescriptor,
    ) -> Result<Option<StaleCopy>, StateError> {
        if shard.replicas.len() != 1 || shard.founded_at != 0 {
            return Ok(None);
        }
        let fits = |copy: &RangeCopy| {
            copy.descriptor.epoch.incarnation < shard.epoch.incarnation
                && copy.descriptor.range.contains_range(&shard.range)
        };
        let newest = self.select(&fits, true)?.into_iter().max_by_key(|(_, copy)| copy.rank());
        Ok(newest.map(|(file, _)| file))
    }

    /// Gives a new shard's replica its first vote and its first snapshot file.
    pub(super) async fn restore(
        self,
        source: &StaleCopy,
        shard: &ShardDescriptor,
    ) -> Result<(), StateError> {
        let (seams, group) = (&self.0.parts().seams, group_of(shard));
        // The vote first: the file registers the replica, whose term must not be below the file's.
        let voted_for = shard.replicas.first().map(|replica| replica.replica_id.0);
        let hard_state = HardState { term: FIRST.0, voted_for, committed: false };
        write::write(&seams.log, LogWrite::SaveHardState { group, hard_state }).await?;
        seams.offload.blocking(|| source.restore(&seams.snapshots, shard))?;
        let from = source.state.descriptor.shard_id;
        tracing::warn!(shard = %shard.shard_id, %from, "the shard begins with a stale copy");
        Ok(())
    }
}
