//! Replaces the damaged and missing files of the map store, and shows them to the server.

use std::time::Duration;

use anchorhold_model::AnchorId;
use anchorhold_storage::StateError;
use anchorhold_storage::map_store::MapRef;

use crate::host::Host;
use crate::replica::Replica;
use crate::replica::map_fetch::MapFetch;
use crate::seams::BoxFuture;
use crate::state_machine::maps::DamagedMap;

/// The pause before maps that could not be fetched are tried again.
const RETRY_PAUSE: Duration = Duration::from_secs(5);
/// The pause after each of them, which bounds the calls if many are lost.
const FAILURE_PAUSE: Duration = Duration::from_millis(20);

/// The damaged files of a node's map store.
#[derive(Clone, Copy)]
pub struct MapRepair<'a>(pub &'a Host);

impl MapRepair<'_> {
    /// The files that are known to be damaged or missing.
    pub fn damaged(self) -> Vec<DamagedMap> {
        self.0.parts().maps.damaged.lock().values().copied().collect()
    }

    /// What is known of a file on a replica's node; `None` unless it awaits a repair.
    pub fn state(replica: &Replica, file: &MapRef) -> Option<DamagedMap> {
        replica.shared().maps.damaged.lock().get(&file.hash).copied()
    }

    /// Reads an anchor's map, and has its file repaired if it is damaged. Blocks.
    ///
    /// # Errors
    /// [`StateError::MapMissing`] for such a file, and any other if the map cannot be read.
    pub fn verify(self, anchor: AnchorId) -> Result<(), StateError> {
        let maps = &self.0.parts().maps;
        let Some(value) = maps.row(anchor)? else { return Ok(()) };
        match maps.resolve(anchor, &value) {
            Err(StateError::MapMissing(_)) if maps.row(anchor)?.as_ref() != Some(&value) => Ok(()),
            Err(StateError::MapMissing(_)) if maps.dropped.is_removed(anchor) => Ok(()),
            read => read.map(drop),
        }
    }

    /// Fetches one of a replica's maps at once. Gives `false` if no node has it, and an error if a
    /// member that may have it does not answer.
    pub fn fetch(replica: &Replica, file: MapRef) -> BoxFuture<'_, Result<bool, String>> {
        Box::pin(MapFetch(replica).repair(file))
    }
}

pub(crate) async fn run(host: Host) {
    let maps = &host.parts().maps;
    loop {
        if maps.damaged.lock().is_empty() {
            maps.damage_found.notified().await;
        } else {
            let _ = tokio::time::timeout(RETRY_PAUSE, maps.damage_found.notified()).await;
        }
        let (mut damaged, replicas, mut repaired) =
            (MapRepair(&host).damaged(), host.replicas(), 0);
        damaged.sort_by_key(|map| map.is_lost);
        for map in damaged {
            let owner =
                replicas.iter().find(|it| it.state().descriptor.range.contains_id(map.anchor));
            let Some(replica) = owner else { continue };
            if MapRepair::fetch(replica, map.file).await == Ok(true) {
                repaired += 1;
            } else {
                tokio::time::sleep(FAILURE_PAUSE).await;
            }
        }
        if 0 < repaired {
            tracing::warn!(repaired, "replaced damaged or missing feature maps; check the disk");
        }
    }
}
