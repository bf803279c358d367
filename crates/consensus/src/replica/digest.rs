//! Computes the digest of a replica, for consistency checks.
//!
//! Not here: taking and reading the point-in-time view (`state_machine::digest`).

use std::time::Duration;

use super::Replica;
use crate::state_machine::digest::{DigestError, ReplicaDigest, begin, read};

impl Replica {
    /// Digests everything that the replica holds, as of `index`, or as of now. Reads every row, at
    /// so many bytes per second at most: for checks, not for every day. Waits for the index as long
    /// as `patience`.
    ///
    /// # Errors
    /// [`DigestError`].
    pub async fn digest(
        &self,
        index: Option<u64>,
        patience: Duration,
        bytes_per_second: u64,
    ) -> Result<ReplicaDigest, DigestError> {
        let shared = self.shared();
        let mut waiting = Err(DigestError::Busy);
        shared.offload.in_place(&mut || waiting = begin(shared, index));
        let begun = tokio::time::timeout(patience, waiting?).await;
        let Ok(begun) = begun else {
            *shared.wanted.lock() = None;
            return Err(DigestError::NotReached);
        };
        // The header of the cut, not the replica's own, which goes on.
        let owner = begun.ok().flatten().ok_or(DigestError::Busy)?;
        let mark = owner.mark.clone().unwrap_or_default();
        let digested = read(shared, &mark, bytes_per_second).await;
        drop(owner);
        digested
    }
}
