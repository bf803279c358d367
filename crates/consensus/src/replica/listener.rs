//! The interface through which derived indexes follow the replicas of a node.

use std::sync::Arc;

use anchorhold_model::apply::Applied;
use anchorhold_model::{AnchorChange, Changes, ShardId, ShardState};

use super::Replica;
use crate::state_machine::ApplyObserver;

/// Follows what is applied on this node, to keep derived indexes. Called from the apply path in
/// log order, per shard: must be quick.
pub trait Listener: Send + Sync + 'static {
    /// A replica is open: its records are as `replica.scan_anchors` gives them, and every later
    /// change will be reported.
    fn opened(&self, replica: &Arc<Replica>);
    /// Called just before [`Self::applied`], with the shard's state before the entry and every change
    /// of an anchor's row in order.
    fn journaled(&self, _before: &ShardState, _changes: &Changes, _journal: &[AnchorChange]) {}
    /// As [`Self::journaled`], which it calls unless it is implemented, with the encoded rows.
    fn encoded(&self, before: &ShardState, applied: &Applied) {
        self.journaled(before, &applied.changes, &applied.journal);
    }
    /// An entry was applied and committed to the state.
    fn applied(&self, shard: ShardId, changes: &Changes);
    /// The records were replaced as a whole (a snapshot was installed): derived state is void.
    fn replaced(&self, replica: &Arc<Replica>);
    /// The replica is gone from this node, or its records are about to be replaced.
    fn removed(&self, shard: ShardId);
}

/// Passes the state machine's notifications on to a [`Listener`].
pub(crate) struct ListenerAdapter(pub(crate) Arc<dyn Listener>);

impl ApplyObserver for ListenerAdapter {
    fn journaled(&self, before: &ShardState, applied: &Applied) {
        self.0.encoded(before, applied);
    }

    fn applied(&self, shard: ShardId, changes: &Changes) {
        self.0.applied(shard, changes);
    }

    fn removed(&self, shard: ShardId) {
        self.0.removed(shard);
    }
}
