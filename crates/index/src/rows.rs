//! How searches and builds read what a replica stores.

use std::ops::ControlFlow;
use std::sync::Arc;

use anchorhold_model::{Anchor, AnchorId, KeyRange, OperationId, Timestamp};

/// The stored anchors of one replica, expired ones too. They may be newer than its indexes, and may
/// change between two calls.
pub trait Rows {
    /// One anchor.
    ///
    /// # Errors
    /// If its row cannot be read.
    fn anchor(&self, id: AnchorId) -> Result<Option<Arc<Anchor>>, RowsError>;

    /// An item for each id.
    ///
    /// # Errors
    /// If a row cannot be read.
    fn anchors(&self, ids: &[AnchorId]) -> Result<Vec<Option<Arc<Anchor>>>, RowsError>;

    /// Visits the anchors of a range in the order of ids, until `visit` breaks.
    ///
    /// # Errors
    /// If a row cannot be read.
    fn scan_anchors(
        &self,
        range: KeyRange,
        visit: &mut dyn FnMut(Arc<Anchor>) -> ControlFlow<()>,
    ) -> Result<(), RowsError>;
}

/// Visits all stored anchors and dedup entries of a shard, for a build.
pub type ScanRecords<'a> = dyn Fn(
        &mut dyn FnMut(Arc<Anchor>),
        &mut dyn FnMut(AnchorId, OperationId, Timestamp),
    ) -> Result<(), RowsError>
    + 'a;

/// Rows could not be read, or hold what no write stores.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct RowsError(String);

impl RowsError {
    /// Keeps the text of a cause.
    pub fn new(cause: impl ToString) -> Self {
        Self(cause.to_string())
    }
}
