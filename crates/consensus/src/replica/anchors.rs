//! Reads several anchors at once. Ids begin with their cell, so neighbors mostly share a block of the store.

use std::sync::Arc;

use anchorhold_model::{Anchor, AnchorId, row};
use anchorhold_storage::StateError;

use super::Replica;
use crate::format::{damaged, keys};

impl Replica {
    /// What [`Self::anchor`] returns for each id. The rows are read in any order, and not at one moment.
    ///
    /// # Errors
    /// If the state cannot be read.
    pub fn anchors(&self, ids: &[AnchorId]) -> Result<Vec<Option<Arc<Anchor>>>, StateError> {
        let keys: Vec<_> = ids.iter().copied().map(keys::anchor).collect();
        let keys: Vec<&[u8]> = keys.iter().map(|key| &key[..]).collect();
        let (mut found, mut failure) = (vec![None; ids.len()], None);
        let mut decode = |index: usize, stored: &[u8]| match row::decode_anchor(stored) {
            Ok(anchor) => found[index] = Some(Arc::new(anchor)),
            Err(error) => failure = Some(damaged(error)),
        };
        self.shared.state.peek_many(&keys, &mut decode)?;
        failure.map_or(Ok(found), Err)
    }
}
