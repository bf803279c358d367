//! Judges whether deletes have freed the space of full disks.
//!
//! Not here: filling, deleting and waiting (`run::commands::full_disk`).

use super::Invariant;
use crate::checker::Findings;
use crate::events::FullDiskEvent;

pub(super) fn judge(disks: &[FullDiskEvent], findings: &mut Findings) {
    for FullDiskEvent { node, deleted_bytes, problem } in disks {
        findings.check(Invariant::DeletesFreeSpace, 1);
        let Some(problem) = problem else { continue };
        let megabytes = deleted_bytes / 1_000_000;
        let text = || {
            format!("{megabytes} MB of maps were deleted, but {node} has not recovered: {problem}")
        };
        findings.violate(Invariant::DeletesFreeSpace, text, Vec::new);
    }
}
