//! Splits a shard that is led here.
//!
//! Preparation first: replicas count what lies behind the key while writes go on, so that applying
//! the split is one small batch. Whoever repeats a split with the id that was reserved for it gets
//! no second child.

use std::ops::ControlFlow;
use std::sync::Arc;
use std::time::Duration;

use anchorhold_model::apply::split::weighted_split_key;
use anchorhold_model::row::RowKey;
use anchorhold_model::{
    Command, Epoch, Key, OperationId, Outcome, Rejection, RequestId, ShardDescriptor, ShardId,
    Write,
};
use anchorhold_storage::StateError;
use openraft::async_runtime::WatchReceiver;

use crate::error::ProposeError;
use crate::format::map_row::inline_bytes;
use crate::format::{damaged, keys};
use crate::host::Host;
use crate::replica::Replica;
use crate::seams::BoxFuture;

/// How often the count is looked at.
const COUNT_POLL: Duration = Duration::from_millis(5);
/// Longest wait for the count: the split counts the rest by itself.
const COUNT_TIMEOUT: Duration = Duration::from_secs(20);
/// Time for the other replicas to end their counts too, beyond what this one's took.
const COUNT_MARGIN: Duration = Duration::from_millis(50);

/// What a split made.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SplitDone {
    /// The shard with what lies before the key.
    pub parent: ShardDescriptor,
    /// The new shard.
    pub child: ShardDescriptor,
}

/// Why a shard was not split.
#[derive(Clone, Debug, thiserror::Error)]
pub enum SplitError {
    /// It could not be proposed, or its outcome is not known; repeat it with the same child.
    #[error("the split was not carried out")]
    Propose(#[from] ProposeError),
    /// It holds fewer than two anchors, and no key was named.
    #[error("there is no key that would leave anchors on both sides")]
    NoKey,
    /// Its members are changing, or it comes from a split that is a moment old.
    #[error("the shard is not ready to be split: {reason}")]
    NotReady {
        /// Why.
        reason: &'static str,
    },
    /// The key lies outside of the shard, or the shard is retired.
    #[error("the shard cannot be split there: {rejection:?}")]
    Rejected {
        /// The state machine's words.
        rejection: Box<Rejection>,
    },
    /// The state cannot be read.
    #[error("the shard's keys could not be read: {reason}")]
    Unreadable {
        /// The disk's words.
        reason: String,
    },
}

impl Host {
    /// Splits a shard that this node leads: the keys from `at` on, or from the median on, go to
    /// `child`, an id reserved in the catalog for a split of this shard at `epoch`.
    ///
    /// # Errors
    /// [`SplitError`]; after `Propose` the split may have been carried out.
    pub async fn split(
        &self,
        shard: ShardId,
        epoch: Epoch,
        at: Option<Key>,
        child: ShardId,
        timeout: Duration,
    ) -> Result<SplitDone, SplitError> {
        split(self, shard, epoch, at, child, timeout).await
    }
}

/// Not `async`, so that the future is compiled once, in this crate.
#[inline(never)]
fn split(
    host: &Host,
    shard: ShardId,
    epoch: Epoch,
    at: Option<Key>,
    child: ShardId,
    timeout: Duration,
) -> BoxFuture<'_, Result<SplitDone, SplitError>> {
    Box::pin(async move {
        let no_replica = ProposeError::NotLeader { shard, leader: None };
        let replica = host.replica(shard).ok_or(no_replica)?;
        if !replica.is_leader() {
            return Err(ProposeError::NotLeader { shard, leader: replica.leader() }.into());
        }
        let state = replica.state();
        if !epoch.routes_to(state.descriptor.epoch) {
            let descriptor = Box::new(state.descriptor.clone());
            return Err(ProposeError::StaleEpoch { shard, descriptor }.into());
        }
        let joint = {
            let metrics = replica.raft().metrics();
            let metrics = metrics.borrow_watched();
            metrics.membership_config.membership().get_joint_config().len()
        };
        if 1 < joint {
            return Err(SplitError::NotReady { reason: "its members are changing" });
        }
        if host.births().of(shard).is_some() || host.births().is_parent(shard) {
            return Err(SplitError::NotReady { reason: "its last split has not settled" });
        }
        let at = match at {
            Some(at) => at,
            None => middle_of(host, &replica).await?.ok_or(SplitError::NoKey)?,
        };
        propose(&replica, epoch, Write::PrepareSplit { at }, timeout).await?;
        wait_for_count(host, &replica).await;
        match propose(&replica, epoch, Write::Split { at, child }, timeout).await? {
            Outcome::Split { parent, child } => {
                tracing::info!(shard = shard.0, child = child.shard_id.0, "the shard is split");
                Ok(SplitDone { parent: *parent, child: *child })
            }
            Outcome::Written { .. }
            | Outcome::Deleted { .. }
            | Outcome::Ticked
            | Outcome::Retired { .. }
            | Outcome::Swept { .. }
            | Outcome::SplitPrepared
            | Outcome::Merged(_)
            | Outcome::Alias(_)
            | Outcome::Rejected(_) => Err(ProposeError::OutcomeUnknown { shard }.into()),
        }
    })
}

/// The key in the middle of a shard's anchors and aliases, by their weight.
async fn middle_of(host: &Host, replica: &Arc<Replica>) -> Result<Option<Key>, SplitError> {
    let (done, found) = tokio::sync::oneshot::channel();
    let scanned = Arc::clone(replica);
    let work = move || {
        drop(done.send(map_sizes(&scanned).map(|sizes| weighted_split_key(&sizes))));
    };
    host.parts().seams.offload.spawn(Box::new(work)).await;
    let unreadable = |reason: String| SplitError::Unreadable { reason };
    let found = found.await.map_err(|error| unreadable(error.to_string()))?;
    found.map_err(|error| unreadable(error.to_string()))
}

/// The keys of a shard's anchors and aliases in order, each with the bytes of its map. No map is read.
fn map_sizes(replica: &Replica) -> Result<Vec<(Key, u64)>, StateError> {
    let (start, end) = keys::records(replica.state().descriptor.range);
    let mut sizes: Vec<(Key, u64)> = Vec::new();
    let mut failed: Option<StateError> = None;
    replica.shared().state.skim(&start[..]..&end[..], &mut |key, value| {
        match RowKey::parse(&key[1..]) {
            Ok(RowKey::Anchor(id) | RowKey::Claim(id)) => sizes.push((id.key(), 0)),
            Ok(RowKey::FeatureMap(id)) => {
                if let Some(last) = sizes.last_mut().filter(|last| last.0 == id.key()) {
                    last.1 = inline_bytes(value) as u64;
                }
            }
            Ok(RowKey::Operation(..)) => {}
            Err(error) => {
                failed = Some(damaged(error));
                return ControlFlow::Break(());
            }
        }
        ControlFlow::Continue(())
    })?;
    failed.map_or(Ok(sizes), Err)
}

/// Waits until the replica here has counted, and the others had as much time.
async fn wait_for_count(host: &Host, replica: &Replica) {
    let clock = &host.parts().seams.clock;
    let begun = clock.monotonic();
    let counted = async {
        while replica.is_counting() {
            tokio::time::sleep(COUNT_POLL).await;
        }
    };
    drop(tokio::time::timeout(COUNT_TIMEOUT, counted).await);
    let taken = clock.monotonic().saturating_sub(begun);
    tokio::time::sleep(taken + COUNT_MARGIN).await;
}

async fn propose(
    replica: &Replica,
    epoch: Epoch,
    write: Write,
    timeout: Duration,
) -> Result<Outcome, SplitError> {
    let shard = replica.shard_id();
    // The epoch makes it one: no retry is told apart by this.
    let operation = OperationId { request_id: RequestId(0), item: 0 };
    let command = Command { operation, epoch, write };
    match replica.propose(vec![command], timeout).await?.pop() {
        Some(Outcome::Rejected(Rejection::StaleEpoch { descriptor })) => {
            Err(ProposeError::StaleEpoch { shard, descriptor }.into())
        }
        Some(Outcome::Rejected(rejection)) => {
            Err(SplitError::Rejected { rejection: Box::new(rejection) })
        }
        Some(outcome) => Ok(outcome),
        None => Err(ProposeError::OutcomeUnknown { shard }.into()),
    }
}
