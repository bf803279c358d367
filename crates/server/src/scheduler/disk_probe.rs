//! Writes to this node's disk for a survey.
//!
//! A node notices a stalled disk only when its log waits for it, and an idle log waits for nothing.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use anchorhold_consensus::Trouble;

use crate::core::Core;

/// A disk that takes longer to sync one block is stalled.
const PROBE_TIMEOUT: Duration = Duration::from_secs(2);
/// How long another node may take to answer with its probe's result.
pub(crate) const ASK_TIMEOUT: Duration = Duration::from_secs(3);

/// Probes this node's disk. Callers that wait together share the next probe, so that many surveys do
/// not make a slow disk look stalled.
pub(crate) async fn is_stalled(core: &Core) -> bool {
    if core.host.fitness_report().troubles.contains(&Trouble::DiskStalled) {
        return true;
    }
    let (disk, offload) = (Arc::clone(&core.disk), Arc::clone(&core.offload));
    let probed = async move {
        let begun = disk.probes_begun.load(Ordering::Relaxed);
        // Held by the thread, so that a stalled disk holds only one.
        let turn = Arc::clone(&disk.probe_turn).lock_owned().await;
        if begun < disk.probes_begun.load(Ordering::Relaxed) {
            return;
        }
        let work = move || {
            disk.probe();
            drop(turn);
        };
        offload.spawn(Box::new(work)).await;
    };
    tokio::time::timeout(PROBE_TIMEOUT, probed).await.is_err()
}
