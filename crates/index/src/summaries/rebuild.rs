//! Builds the postings of both trees anew from the rows, to drop the stale ones, while writes go on.
//!
//! The new postings are those of the scan, and those of all that was written since it began.

use super::Summaries;
use crate::cell_postings::CellPostings;
use crate::summary::{Summary, TermHash};
use crate::{RowsError, ScanRecords};

/// Posted for a cell that may have any term.
pub(super) const EVERY_TERM: TermHash = TermHash(0);

/// A build that has begun, to run off the lock. It has the summaries of that moment.
pub struct PostingsBuild(Summaries);

/// The postings of the public tree and of the restricted one.
pub struct ScannedPostings([CellPostings; 2]);

impl Summaries {
    /// Notes that no posting is stale.
    pub(crate) fn mark_built(&mut self) {
        for tree in [&mut self.public, &mut self.restricted] {
            tree.postings.mark_built(tree.anchors);
        }
    }

    /// Begins a build if the postings have doubled, and none is under way. Its scan also meets the shard's
    /// dedup entries, of which there are so many `operations`.
    pub(crate) fn begin_postings(&mut self, operations: usize) -> Option<PostingsBuild> {
        let trees = [&self.public, &self.restricted];
        let records = self.public.anchors + self.restricted.anchors + operations;
        if self.public.written.is_some()
            || !trees.iter().any(|it| it.postings.have_doubled(it.anchors, records))
        {
            return None;
        }
        self.public.written = Some(CellPostings::default());
        self.restricted.written = Some(CellPostings::default());
        Some(PostingsBuild(self.clone()))
    }

    /// Ends a build. After one that has failed, the next waits until the postings have doubled again.
    pub(crate) fn finish_postings(&mut self, scanned: Option<&mut ScannedPostings>) {
        if scanned.is_none() {
            self.mark_built();
        }
        let mut scanned = scanned.into_iter().flat_map(|it| &mut it.0);
        for tree in [&mut self.public, &mut self.restricted] {
            if let (Some(written), Some(scanned)) = (tree.written.take(), scanned.next()) {
                scanned.append(&written);
                std::mem::swap(&mut tree.postings, scanned);
            }
        }
    }

    #[cfg(test)]
    pub(crate) fn postings(&self) -> usize {
        self.public.postings.len() + self.restricted.postings.len()
    }
}

impl PostingsBuild {
    /// Scans all records of the shard.
    ///
    /// # Errors
    /// If they cannot be read.
    pub fn run(self, scan: &ScanRecords<'_>) -> Result<ScannedPostings, RowsError> {
        let (trees, mut scanned) =
            ([&self.0.public, &self.0.restricted], <[CellPostings; 2]>::default());
        scan(
            &mut |anchor| {
                let (summary, terms) = Summary::with_terms(&anchor);
                let Some(at) = trees.iter().position(|tree| tree.set.get(&summary).is_some())
                else {
                    return;
                };
                // The row may have a new audience before its summary has moved to the other tree.
                // Until then it must be found here, but its terms must not tell what it now hides.
                let has_moved = anchor.audience.is_empty() != (at == 0);
                scanned[at].insert(anchor.id, if has_moved { &[EVERY_TERM] } else { &terms });
            },
            &mut |_, _, _| {},
        )?;
        scanned
            .iter_mut()
            .zip(trees)
            .for_each(|(postings, tree)| postings.mark_built(tree.anchors));
        Ok(ScannedPostings(scanned))
    }
}
