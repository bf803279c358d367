//! The state machine's side of a merge: its requests to the host, and the merged sources whose log
//! and snapshot file must be kept until the target has a snapshot that holds their rows.
//!
//! Not here: serving those requests and garbage-collecting the sources (`host::merge`).

use std::collections::BTreeMap;
use std::io;

use anchorhold_model::row::Row;
use anchorhold_model::stored::Stored;
use anchorhold_model::{Frozen, ShardDescriptor, ShardId};
use anchorhold_storage::{GroupId, StateError, StateStore};
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use tokio::sync::{mpsc, oneshot};

use crate::error::cancelled_by_stop;
use crate::format::keys;
use crate::format::wire;
use crate::state_machine::pending_splits;

/// What is left of a shard whose keys are another's, until that one has a file that holds them.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Remains {
    shard: u64,
    incarnation: u32,
    target: u64,
    target_incarnation: u32,
    /// The target's applied index from which its file holds them.
    pub(crate) index: u64,
}

impl Stored for Remains {}

impl Remains {
    pub(crate) fn source(&self) -> GroupId {
        GroupId { shard: self.shard, incarnation: self.incarnation }
    }

    pub(crate) fn target(&self) -> GroupId {
        GroupId { shard: self.target, incarnation: self.target_incarnation }
    }
}

/// What a replica asks its node for.
pub(crate) enum Errand {
    /// Bring a source to its end, for a target that is about to own its keys.
    TakeIn { target: GroupId, source: Box<Frozen>, done: oneshot::Sender<()> },
    /// Stop everything that a shard supersedes.
    GiveUp { by: Box<ShardDescriptor>, done: oneshot::Sender<Vec<ShardDescriptor>> },
    /// The target owns the keys.
    TakenIn { source: ShardId },
}

/// The merges of a node.
pub(crate) struct Merges {
    remains: Mutex<BTreeMap<ShardId, Remains>>,
    errands: mpsc::UnboundedSender<Errand>,
    inbox: Mutex<Option<mpsc::UnboundedReceiver<Errand>>>,
}

impl Default for Merges {
    fn default() -> Self {
        let (errands, inbox) = mpsc::unbounded_channel();
        Self { remains: Mutex::default(), errands, inbox: Mutex::new(Some(inbox)) }
    }
}

impl Merges {
    /// Reads what the state has of earlier merges.
    ///
    /// # Errors
    /// If it cannot be read.
    pub(crate) fn load(&self, state: &dyn StateStore) -> Result<(), StateError> {
        let what = "a row of what remains of a shard";
        *self.remains.lock() = pending_splits::marks(state, what, |place| {
            if let keys::Place::Remains(shard) = place { Some(shard) } else { None }
        })?;
        Ok(())
    }

    /// Takes the receiving end of the request channel. Only the first call gets it.
    pub(crate) fn take_inbox(&self) -> Option<mpsc::UnboundedReceiver<Errand>> {
        self.inbox.lock().take()
    }

    /// The merged sources whose log and snapshot file are still kept.
    pub(crate) fn remains(&self) -> Vec<Remains> {
        self.remains.lock().values().copied().collect()
    }

    /// Forgets a merged source whose log and snapshot file were removed.
    pub(crate) fn forget(&self, source: ShardId) {
        self.remains.lock().remove(&source);
    }

    /// Whether a shard's keys are another's here, and only its log and file are left.
    pub(crate) fn is_ended(&self, shard: ShardId) -> bool {
        self.remains.lock().contains_key(&shard)
    }

    /// Whether a shard's file should be made anew, so that what it took in can go.
    pub(crate) fn wants_file(&self, target: ShardId) -> bool {
        self.remains.lock().values().any(|remains| remains.target == target.0)
    }

    /// Has the node bring a source to its end. Comes back when its rows are as the entry says; if
    /// they can never be, only when the replica that asks is `stopped`: it will be replaced. If it is
    /// stopped before it hears of the end, the node brings the source back.
    pub(crate) async fn take_in(
        &self,
        target: GroupId,
        source: &Frozen,
        stopped: impl Future<Output = io::Error>,
    ) -> io::Result<()> {
        let (done, mut taken) = oneshot::channel();
        let source = Box::new(source.clone());
        self.ask(Errand::TakeIn { target, source, done })?;
        tokio::select! {
            biased;
            Ok(()) = &mut taken => Ok(()),
            stopped = stopped => {
                taken.close();
                taken.try_recv().map_err(|_| stopped)
            }
        }
    }

    /// Has the node stop what a shard supersedes, and names it. If the replica that asks is `stopped`
    /// before it hears of it, the node brings all of that back.
    pub(crate) async fn give_up(
        &self,
        by: &ShardDescriptor,
        stopped: impl Future<Output = io::Error>,
    ) -> io::Result<Vec<ShardDescriptor>> {
        if self.inbox.lock().is_some() {
            // No node is there yet, and so no other replica that could be in the way.
            return Ok(Vec::new());
        }
        let (done, mut given_up) = oneshot::channel();
        self.ask(Errand::GiveUp { by: Box::new(by.clone()), done })?;
        tokio::select! {
            biased;
            ended = &mut given_up => ended.map_err(|_| cancelled_by_stop()),
            stopped = stopped => {
                given_up.close();
                // What was named just before is not brought back any more: its end is to be noted.
                given_up.try_recv().map_err(|_| stopped)
            }
        }
    }

    /// The target's batch is committed.
    pub(crate) fn taken_in(&self, source: ShardId) {
        // Nobody is there to hear it when the node stops.
        drop(self.errands.send(Errand::TakenIn { source }));
    }

    fn ask(&self, errand: Errand) -> io::Result<()> {
        self.errands.send(errand).map_err(|_| cancelled_by_stop())
    }

    /// Notes that a shard's keys are the target's from an index of its log on. Gives the rows to
    /// commit with that.
    pub(crate) fn note(&self, target: GroupId, index: u64, source: &ShardDescriptor) -> Vec<Row> {
        let shard = source.shard_id;
        let remains = Remains {
            shard: shard.0,
            incarnation: super::pending_splits::group_of(source).incarnation,
            target: target.shard,
            target_incarnation: target.incarnation,
            index,
        };
        self.remains.lock().insert(shard, remains);
        vec![
            (keys::header(shard), None),
            (keys::birth(shard), None),
            (keys::remains(shard), Some(wire::encode_stored(&remains))),
        ]
    }
}
