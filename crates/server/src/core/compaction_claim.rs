//! The flag that this node sets while it compacts its state, so that other nodes wait.
//!
//! Not here: asking the other nodes for theirs, and the compaction itself (`maintenance`).

use std::sync::atomic::{AtomicUsize, Ordering};

/// Whether a node writes its state anew, or is about to.
#[derive(Default)]
pub(crate) struct Claim(AtomicUsize);

/// A claim, for as long as it lasts.
pub(crate) struct Made<'a>(&'a Claim);

impl Claim {
    pub(crate) fn is_made(&self) -> bool {
        self.0.load(Ordering::SeqCst) != 0
    }

    pub(crate) fn make(&self) -> Made<'_> {
        self.0.fetch_add(1, Ordering::SeqCst);
        Made(self)
    }
}

impl Drop for Made<'_> {
    fn drop(&mut self) {
        self.0.0.fetch_sub(1, Ordering::SeqCst);
    }
}
