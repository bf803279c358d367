//! Passes what the replicas of this node apply on to everything that is derived from it.

use std::sync::Arc;

use anchorhold_consensus::{Clock, Listener, Offload, Replica};
use anchorhold_localization::ForestConfig;
use anchorhold_model::apply::Applied;
use anchorhold_model::{Changes, ShardId, ShardState};

use crate::config::Limits;
use crate::index::Indexes;
use crate::watch::Histories;

/// The derived state of a node.
#[derive(Clone)]
pub(super) struct Listeners {
    pub(super) indexes: Arc<Indexes>,
    pub(super) histories: Arc<Histories>,
}

impl Listeners {
    pub(super) fn new(limits: &Limits, offload: &Arc<dyn Offload>, clock: &Arc<dyn Clock>) -> Self {
        Self {
            indexes: Arc::new(Indexes::new(Arc::clone(offload), ForestConfig::default())),
            histories: Arc::new(Histories::new(limits, Arc::clone(clock))),
        }
    }
}

impl Listener for Listeners {
    fn opened(&self, replica: &Arc<Replica>) {
        self.histories.open(|| replica.state());
        self.indexes.opened(replica);
    }

    fn encoded(&self, before: &ShardState, applied: &Applied) {
        self.histories.append(before, applied);
    }

    fn applied(&self, shard: ShardId, changes: &Changes) {
        self.indexes.applied(shard, changes);
        // Last, because a reader takes expiries from the index.
        self.histories.wake(shard);
    }

    fn replaced(&self, replica: &Arc<Replica>) {
        self.histories.open(|| replica.state());
        self.indexes.replaced(replica);
    }

    fn removed(&self, shard: ShardId) {
        self.histories.remove(shard);
        self.indexes.removed(shard);
    }
}
