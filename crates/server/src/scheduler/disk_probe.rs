//! Writes to this node's disk for a survey.
//!
//! A node notices a stalled disk only when its log waits for it, and an idle log waits for nothing.

use std::sync::Arc;
use std::time::Duration;

use anchorhold_consensus::Trouble;
use parking_lot::Mutex;
use tokio::sync::OwnedMutexGuard;
use tokio::time::Instant;

use crate::core::Core;

/// A disk that takes longer to sync one block is stalled.
const PROBE_TIMEOUT: Duration = Duration::from_secs(2);
/// How long another node may take to answer with its probe's result.
pub(crate) const ASK_TIMEOUT: Duration = Duration::from_secs(3);

/// Probes this node's disk.
pub(crate) async fn is_stalled(core: &Core) -> bool {
    if core.host.fitness_report().troubles.contains(&Trouble::DiskStalled) {
        return true;
    }
    let disk = Arc::clone(&core.disk);
    let probe = |turn| {
        core.offload.spawn(Box::new(move || {
            disk.probe();
            // Held by the thread, so that a stalled disk holds only one.
            drop(turn);
        }))
    };
    is_late(&core.disk.probe_turn, &core.disk.probe_begun, probe).await
}

/// Whether a probe takes too long. A caller that finds one running goes by that one and its start, so
/// that all surveys judge a slow disk alike.
async fn is_late<F: Future<Output = ()>>(
    turn: &Arc<tokio::sync::Mutex<()>>,
    begun: &Mutex<Option<Instant>>,
    probe: impl FnOnce(OwnedMutexGuard<()>) -> F,
) -> bool {
    let (own, begun) = {
        let (mut begun, own) = (begun.lock(), Arc::clone(turn).try_lock_owned().ok());
        begun.take_if(|_| own.is_some());
        (own, *begun.get_or_insert_with(Instant::now))
    };
    let probed = async {
        match own {
            Some(own) => probe(own).await,
            None => drop(turn.lock().await),
        }
    };
    tokio::time::timeout_at(begun + PROBE_TIMEOUT, probed).await.is_err()
}

#[cfg(test)]
mod tests {
    use tokio::time::sleep;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn callers_that_overlap_judge_a_disk_alike() {
        for (sync_ms, expected) in [(1_500, false), (2_500, true)] {
            let (turn, begun) = Default::default();
            let probe = |turn| async move {
                let sync = tokio::spawn(async move {
                    sleep(Duration::from_millis(sync_ms)).await;
                    drop(turn);
                });
                sync.await.unwrap();
            };
            let call = async |after_ms| {
                sleep(Duration::from_millis(after_ms)).await;
                is_late(&turn, &begun, probe).await
            };
            let verdicts = futures::future::join_all([0, 100, 1_400, 3_000].map(call)).await;
            assert_eq!(verdicts, [expected; 4], "{sync_ms} ms");
        }
    }
}
