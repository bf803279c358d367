//! Subjects whose tokens an account refuses for a time.
//!
//! The catalog holds a hash of each subject, so that erasing a user leaves no name in it.

use super::{CatalogChange, CatalogOutcome, CatalogRejection, CatalogState, Draft};
use crate::{AccountNumber, Timestamp};

/// Subjects that one account blocks at once, at most.
pub const BLOCKS_MAX: usize = 10_000;

/// The first half of a subject's SHA-256.
pub type SubjectHash = [u8; 16];

impl CatalogState {
    /// An account's blocks and their ends, some of which may have passed.
    pub fn blocks_of(
        &self,
        account: AccountNumber,
    ) -> impl Iterator<Item = (SubjectHash, Timestamp)> {
        let own = self.blocks.range((account, [0; 16])..=(account, [u8::MAX; 16]));
        own.map(|((_, subject), end)| (*subject, *end))
    }
}

impl Draft<'_> {
    /// Blocks a subject from now on, or lifts its block. Also forgets the blocks that have ended.
    pub(super) fn block(
        &mut self,
        account: AccountNumber,
        subject: SubjectHash,
        duration_ms: u64,
    ) -> Result<CatalogOutcome, CatalogRejection> {
        let others = self.state.blocks_of(account).filter(|(other, _)| *other != subject);
        let (ended, lasting): (Vec<_>, Vec<_>) = others.partition(|(_, end)| *end <= self.time);
        if 0 < duration_ms && BLOCKS_MAX <= lasting.len() {
            return Err(CatalogRejection::TooManyBlocks);
        }
        let lifted = ended.into_iter().map(|(other, _)| CatalogChange::Block(account, other, None));
        self.changes.extend(lifted);
        let end = (0 < duration_ms).then(|| Timestamp(self.time.0.saturating_add(duration_ms)));
        self.changes.push(CatalogChange::Block(account, subject, end));
        Ok(CatalogOutcome::AccessChanged)
    }
}
