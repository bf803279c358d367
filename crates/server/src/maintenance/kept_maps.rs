//! Releases the map files that this node keeps for replicas that have left it, once their anchors are
//! deleted or their space is needed. No delete reaches a node that is no member, so it asks the shards.
//!
//! Not here: which files are kept, and for how long at most (`consensus::KeptMaps`).

use std::sync::Arc;
use std::time::Duration;

use anchorhold_consensus::MapRetention;
use anchorhold_proto::SessionToken;
use anchorhold_proto::convert::{ReadLevel, ReadSpec};
use tokio::time::Instant;

use crate::core::Core;

/// The pause between two rounds is so many times as long as a round, within these bounds.
const PAUSE_FACTOR: u32 = 20;
const PAUSE_MIN: Duration = Duration::from_secs(15);
const PAUSE_MAX: Duration = Duration::from_secs(2 * 60);
/// Anchors in one read, at most.
const BATCH_ANCHORS_MAX: usize = 256;
const BATCH_TIMEOUT: Duration = Duration::from_secs(5);
const DISK_POLL_INTERVAL: Duration = Duration::from_secs(1);

/// Runs until the node ends.
pub(crate) async fn run(core: Arc<Core>) {
    futures::future::join(watch_anchors(&core), watch_disk(&core)).await;
}

/// The scheduler takes the files for free space. So they go before its replicas make the disk almost full.
async fn watch_disk(core: &Core) {
    let kept = MapRetention(&core.host).kept();
    loop {
        tokio::time::sleep(DISK_POLL_INTERVAL).await;
        if core.disk.free_bytes() < core.disk.reserve_bytes().saturating_mul(2) && 0 < kept.bytes()
        {
            kept.release_all();
        }
    }
}

async fn watch_anchors(core: &Core) {
    let mut pause = PAUSE_MIN;
    loop {
        tokio::time::sleep(pause).await;
        let begun = Instant::now();
        release_deleted(core).await;
        pause = (begun.elapsed() * PAUSE_FACTOR).clamp(PAUSE_MIN, PAUSE_MAX);
    }
}

/// A file whose shard does not answer stays until the next round.
async fn release_deleted(core: &Core) {
    let kept = MapRetention(&core.host).kept();
    let read = ReadSpec { level: ReadLevel::Linearizable, session: SessionToken::default() };
    for batch in kept.anchors().chunks(BATCH_ANCHORS_MAX) {
        let (ids, begun) = (Vec::from_iter(batch.iter().map(|(id, _)| *id)), Instant::now());
        let (anchors, _) = core.get_all(&ids, &read, &core.deadline(BATCH_TIMEOUT)).await;
        for ((id, hash), anchor) in batch.iter().zip(anchors) {
            let Ok(anchor) = anchor else { continue };
            let map = anchor.as_ref().and_then(|anchor| anchor.feature_map.as_ref());
            kept.note(*id, *hash, map.is_some_and(|map| map.sha256 == hash.0), begun);
        }
    }
}
