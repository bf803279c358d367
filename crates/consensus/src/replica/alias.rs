//! Reads the claims of aliases.

use std::ops::ControlFlow;

use anchorhold_model::{AliasClaim, AnchorId, KeyRange, row};
use anchorhold_storage::StateError;

use super::Replica;
use crate::format::{damaged, keys};

impl Replica {
    /// The claim in an alias's slot.
    ///
    /// # Errors
    /// If the state cannot be read.
    pub fn claim(&self, slot: AnchorId) -> Result<Option<AliasClaim>, StateError> {
        let row = self.shared.state.get(&keys::record(&row::claim_key(slot)))?;
        row.map(|row| row::decode_claim(&row).map_err(damaged)).transpose()
    }

    /// The first `limit` claims of a range, with their slots. Only the part of the range that this
    /// shard owns is read.
    ///
    /// # Errors
    /// If the state cannot be read.
    pub fn claims(
        &self,
        range: KeyRange,
        limit: usize,
    ) -> Result<Vec<(AnchorId, AliasClaim)>, StateError> {
        let mut claims = Vec::new();
        self.scan_rows(range, &mut |key, value| {
            if limit <= claims.len() {
                return Ok(ControlFlow::Break(()));
            }
            if let row::RowKey::Claim(slot) = key {
                claims.push((slot, row::decode_claim(value).map_err(damaged)?));
            }
            Ok(ControlFlow::Continue(()))
        })?;
        Ok(claims)
    }
}
