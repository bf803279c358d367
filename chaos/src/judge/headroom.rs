//! Judges whether the losses that headroom accepted were rebuilt.
//!
//! Not here: asking and waiting (`run::commands::headroom`).

use super::Invariant;
use crate::checker::Findings;
use crate::events::LossEvent;

pub(super) fn judge(losses: &[LossEvent], findings: &mut Findings) {
    for LossEvent { zone, disk_permille, missing } in losses {
        findings.check(Invariant::AcceptedLossRebuilt, 1);
        let Some(missing) = missing else { continue };
        let percent = disk_permille / 10;
        let text = || {
            format!(
                "headroom accepted the loss of zone {zone} with disks {percent} % full, but {missing}"
            )
        };
        findings.violate(Invariant::AcceptedLossRebuilt, text, Vec::new);
    }
}
