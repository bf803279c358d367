//! Whether a replica counts as a copy for a failover, and what it keeps of a split that it has missed.

use anchorhold_model::{KeyRange, ReplicaRole, ShardDescriptor};
use anchorhold_storage::StateError;

use super::Replica;
#[cfg(debug_assertions)]
use crate::hooks::Mutant;
use crate::state_machine::stale_copy::StaleCopy;

/// Why the rows that a replica is about to drop are not kept.
#[derive(Debug, thiserror::Error)]
pub(crate) enum KeepError {
    #[error("the replica is still applying entries")]
    Applying,
    #[error(transparent)]
    State(#[from] StateError),
}

impl Replica {
    /// Whether its shard has added it, by its own log or by the catalog. Until then a split or a cancelled
    /// operator can remove it without a replacement, so no guarantee may rest on it.
    pub fn is_member(&self) -> bool {
        self.knows_itself_as_member()
            || (self.catalog.borrow().shards.get(&self.shard_id()))
                .is_some_and(|shard| shard.replica(self.replica_id).is_some())
    }

    /// Whether it has rows that a failover could need.
    pub(crate) fn may_leave_stale_copy(&self) -> bool {
        #[cfg(debug_assertions)]
        if self.seams.hooks.has(Mutant::StaleCopyDropped) {
            return false;
        }
        let own = &self.state().descriptor;
        let is_paired = (self.catalog.borrow().classes.get(&own.class))
            .is_some_and(|class| class.copy_region().is_some());
        // A catalog that is being rebuilt may not know of the pair.
        let is_learner =
            own.replica(self.replica_id).is_some_and(|it| it.role == ReplicaRole::Learner);
        (is_paired || is_learner)
            && self.has_begun()
            && self.loads().is_multiple_of(2)
            && self.may_follow().is_ok()
    }

    /// Writes a stale copy of the keys that the replica has and that `later`, a descriptor of its shard, lacks.
    pub(crate) fn keep_stale_copy(&self, later: &ShardDescriptor) -> Result<(), KeepError> {
        // A shard keeps its first key, so it loses keys only at its end.
        let Some(start) = later.range.end else { return Ok(()) };
        let range = KeyRange { start, end: None }.intersect(&self.state().descriptor.range);
        if range.is_empty() || !self.may_leave_stale_copy() {
            return Ok(());
        }
        let is_voter = self.state().descriptor.voters().any(|it| it.replica_id == self.replica_id);
        match self.seams.offload.blocking(|| StaleCopy::write(&self.shared, range)) {
            Ok(true) => {}
            Ok(false) => return Err(KeepError::Applying),
            // The other voters have those keys, and the snapshot may be what frees this disk.
            Err(StateError::NoSpace) if is_voter => return Ok(()),
            Err(error) => return Err(error.into()),
        }
        let shard = self.group.shard;
        tracing::info!(
            shard,
            "the replica has missed a split; keeping a stale copy of its other keys"
        );
        Ok(())
    }
}
