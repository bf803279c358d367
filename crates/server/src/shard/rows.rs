//! Gives the searches of the crate `index` a replica's rows and a deadline, and takes their failures.

use std::ops::ControlFlow;
use std::sync::Arc;

use anchorhold_consensus::Replica;
use anchorhold_index::search::{Context, NoAnswer, TimeLimit};
use anchorhold_index::{Rows, RowsError};
use anchorhold_model::{Anchor, AnchorId, KeyRange, ShardState};

use crate::deadline::Deadline;
use crate::protocol::ShardError;

pub(super) struct ReplicaRows<'a>(pub(super) &'a Replica);

impl ReplicaRows<'_> {
    pub(super) fn context<'a>(&'a self, shard: &ShardState, deadline: &'a Deadline) -> Context<'a> {
        Context { rows: self, owned: shard.descriptor.range, deadline }
    }
}

impl Rows for ReplicaRows<'_> {
    fn anchor(&self, id: AnchorId) -> Result<Option<Arc<Anchor>>, RowsError> {
        self.0.anchor(id).map_err(RowsError::new)
    }

    fn anchors(&self, ids: &[AnchorId]) -> Result<Vec<Option<Arc<Anchor>>>, RowsError> {
        self.0.anchors(ids).map_err(RowsError::new)
    }

    fn scan_anchors(
        &self,
        range: KeyRange,
        visit: &mut dyn FnMut(Arc<Anchor>) -> ControlFlow<()>,
    ) -> Result<(), RowsError> {
        self.0.scan_anchors(range, visit).map_err(RowsError::new)
    }
}

impl TimeLimit for Deadline {
    fn has_passed(&self) -> bool {
        Self::has_passed(self)
    }

    fn three_quarters(&self) -> Box<dyn TimeLimit> {
        Box::new(Self::three_quarters(self))
    }
}

impl From<NoAnswer> for ShardError {
    fn from(why: NoAnswer) -> Self {
        match why {
            NoAnswer::IsScan => Self::Busy,
            NoAnswer::OutOfTime => Self::TimeUp,
            NoAnswer::Position(_) => Self::Misunderstood { reason: why.to_string() },
            NoAnswer::Moved | NoAnswer::NoIndex | NoAnswer::NoProjections => {
                Self::SearchGaveUp { reason: why.to_string() }
            }
            NoAnswer::Rows(_) => Self::Failed { reason: why.to_string() },
        }
    }
}
