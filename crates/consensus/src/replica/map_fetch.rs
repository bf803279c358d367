//! Fetches feature maps from other nodes by their hashes: those of an incoming snapshot, and those
//! whose files are damaged.
//!
//! The response to a call is the map's content, nothing if the peer has no intact file, or the text of
//! an error.

use std::future::ready;
use std::time::Duration;

use anchorhold_model::catalog::{CatalogState, ClassKind, NodeRecord, NodeState};
use anchorhold_model::{NodeId, ShardDescriptor};
use anchorhold_storage::map_store::{MapHash, MapPins, MapRef};
use bytes::Bytes;
use futures::{StreamExt as _, TryStreamExt as _, stream};
use tokio::time::Instant;

use super::{NodeParts, Replica};
use crate::format::wire::{self, WireError};
use crate::health::liveness::Verdict;
use crate::state_machine::maps::IncomingMaps;
use crate::transport::CallKind;

/// The largest map at under 5 kB/s. A call to a node that has failed ends far sooner.
const FETCH_TIMEOUT: Duration = Duration::from_secs(240);
/// Maps of one snapshot that are in flight at once.
const FETCHES_MAX: usize = 4;

/// The fields of a [`MapRef`].
type FetchCall = ([u8; 32], u32, u32);

pub(crate) fn encode_call(file: &MapRef) -> Bytes {
    let call: FetchCall = (file.hash.0, file.bytes, file.crc);
    wire::encode(&call)
}

pub(crate) fn decode_call(call: &[u8]) -> Result<MapRef, WireError> {
    let (hash, bytes, crc): FetchCall = wire::decode("a map's name", call)?;
    Ok(MapRef { hash: MapHash(hash), bytes, crc })
}

/// Serves a peer's call, within the node's rate for snapshots.
pub(crate) async fn answer(parts: &NodeParts, call: &[u8]) -> Result<Bytes, WireError> {
    let file = decode_call(call)?;
    if !parts.maps.store.contains(file.hash) {
        return Ok(Bytes::new());
    }
    parts.snapshot_pace.take(file.bytes.into()).await;
    Ok(match parts.seams.offload.blocking(|| parts.maps.store.read(&file)) {
        Ok(content) => content.unwrap_or_default().into(),
        Err(error) => error.to_string().into(),
    })
}

/// Fetches maps for one replica.
#[derive(Clone, Copy)]
pub(crate) struct MapFetch<'a>(pub(crate) &'a Replica);

impl MapFetch<'_> {
    /// Stores the maps of an incoming snapshot that this node lacks, and pins all of them.
    ///
    /// A map is left to the repair only if each member lacks it or is silent. Otherwise a move could
    /// remove its last intact copy.
    pub(crate) async fn snapshot(
        self,
        sender: NodeId,
        shard: &ShardDescriptor,
        files: Vec<MapRef>,
    ) -> Result<MapPins, String> {
        let (maps, group) = (&self.0.shared.maps, self.0.group);
        // The second set outlives an interrupted transfer, so that the next one resumes.
        let [pins, resumed] = [(); 2].map(|()| {
            let mut pins = maps.store.pins();
            files.iter().for_each(|file| pins.add(file.hash));
            pins
        });
        {
            let mut incoming = maps.incoming.lock();
            let stored = files.iter().filter(|file| self.is_fetched(file.hash));
            let fetched_bytes = stored.map(|file| u64::from(file.bytes)).sum();
            let time = Instant::now();
            incoming.insert(group, IncomingMaps { time, fetched_bytes, _pins: resumed });
        }
        let fetches = stream::iter(files).map(|file| async move {
            if self.0.is_stopped() || !self.0.takes_entries() {
                return Err("the replica has stopped, or its disk is full".to_owned());
            }
            let mut fetched_bytes = 0;
            if !self.has_intact(file) {
                let others = self.others(shard).filter(|node| {
                    *node != sender && self.0.peers.verdict(*node) != Verdict::Silent
                });
                let nodes = std::iter::once(sender).chain(others).collect();
                if self.ask_in_turn(nodes, file).await? {
                    fetched_bytes = file.bytes.into();
                }
            }
            *self.0.last_chunk_time.lock() = Some(self.0.seams.clock.monotonic());
            if let Some(incoming) = maps.incoming.lock().get_mut(&group) {
                incoming.time = Instant::now();
                incoming.fetched_bytes += fetched_bytes;
            }
            Ok(())
        });
        fetches.buffer_unordered(FETCHES_MAX).try_collect::<()>().await?;
        Ok(pins)
    }

    /// Whether a file is here, and not as a kept one, which counts as free space.
    fn is_fetched(self, hash: MapHash) -> bool {
        let maps = &self.0.shared.maps;
        maps.store.contains(hash) && !maps.kept.contains(hash)
    }

    /// Whether a map need not be fetched. No scrub reads a kept file, so it is verified now.
    fn has_intact(self, file: MapRef) -> bool {
        let store = &self.0.shared.maps.store;
        self.is_fetched(file.hash)
            || store.contains(file.hash)
                && matches!(self.0.seams.offload.blocking(|| store.read(&file)), Ok(Some(_)))
    }

    /// Replaces a damaged file. Returns `false` if no node has the map.
    pub(crate) async fn repair(self, file: MapRef) -> Result<bool, String> {
        let maps = &self.0.shared.maps;
        let read = self.0.seams.offload.blocking(|| maps.store.read(&file));
        let is_repaired = match read.map_err(|error| error.to_string())? {
            // An operator may have copied it there, without a sync.
            Some(content) => self.store(file, &content).map(|()| true)?,
            None => {
                let shard = &self.0.state().descriptor;
                let (down, up): (Vec<_>, Vec<_>) =
                    self.others(shard).partition(|node| self.0.peers.is_lost(*node));
                let asked = self.ask_in_turn(up, file).await;
                let is_found = asked == Ok(true) || self.ask_non_members(shard, file).await;
                if !is_found {
                    asked?;
                    if let Some(node) = down.first() {
                        return Err(format!("node {node} may have the map, and is down"));
                    }
                }
                is_found
            }
        };
        maps.damaged.lock().entry(file.hash).and_modify(|map| map.is_lost = !is_repaired);
        Ok(is_repaired)
    }

    fn others(self, shard: &ShardDescriptor) -> impl Iterator<Item = NodeId> {
        let own = self.0.replica_id;
        shard.replicas.iter().filter(move |it| it.replica_id != own).map(|it| it.node_id)
    }

    /// Returns whether a node outside the shard had the map: a former member keeps it for a while, and
    /// another shard may share it. One that fails to answer counts as lacking it.
    async fn ask_non_members(self, shard: &ShardDescriptor, file: MapRef) -> bool {
        let mut nodes = non_members(&self.0.catalog.borrow(), shard);
        nodes.retain(|node| !self.0.peers.is_lost(*node));
        let asked = stream::iter(nodes).map(|node| self.ask(node, file));
        asked.buffer_unordered(FETCHES_MAX).any(|answer| ready(answer == Ok(true))).await
    }

    /// Returns `false` if all nodes have answered that they lack the map.
    async fn ask_in_turn(self, nodes: Vec<NodeId>, file: MapRef) -> Result<bool, String> {
        let mut result = Ok(false);
        for node in nodes {
            match self.ask(node, file).await {
                Ok(true) => return Ok(true),
                Ok(false) => {}
                Err(error) => result = Err(error),
            }
        }
        result
    }

    /// Returns whether the node had the map, which is stored then.
    async fn ask(self, node: NodeId, file: MapRef) -> Result<bool, String> {
        let response =
            self.0.peers.call_bulk(node, CallKind::FetchMap, encode_call(&file), FETCH_TIMEOUT);
        let content = response.await.map_err(|error| error.to_string())?;
        if content.is_empty() {
            Ok(false)
        } else if file.matches(&content) {
            self.store(file, &content).map(|()| true)
        } else if content.len() < file.bytes as usize {
            Err(format!("node {node} cannot read a map: {}", String::from_utf8_lossy(&content)))
        } else {
            Err(format!("a map from node {node} fails its checksum"))
        }
    }

    fn store(self, file: MapRef, content: &[u8]) -> Result<(), String> {
        let maps = &self.0.shared.maps;
        let write = || maps.write(&mut maps.store.pins(), file.hash, content);
        self.0.seams.offload.blocking(write).map_err(|error| format!("cannot store a map: {error}"))
    }
}

/// The nodes that have no replica of a shard, and may learn of its maps.
fn non_members(catalog: &CatalogState, shard: &ShardDescriptor) -> Vec<NodeId> {
    let Some(class) = catalog.classes.get(&shard.class) else { return Vec::new() };
    let may_ask = |node: &&NodeRecord| {
        let is_abroad = matches!(&class.kind,
            ClassKind::Pinned { residency } if !residency.contains(&node.region));
        !is_abroad && node.state != NodeState::Removed && shard.replica_on(node.node_id).is_none()
    };
    catalog.nodes.values().filter(may_ask).map(|node| node.node_id).collect()
}

#[cfg(test)]
mod tests {
    use anchorhold_model::catalog::{CatalogChange, ClassRecord, DEFAULT_CLASS, Wish};
    use anchorhold_model::{KeyRange, ShardId};

    use super::*;

    #[test]
    fn a_pinned_shard_asks_no_other_region_for_a_map() {
        let mut catalog = CatalogState::default();
        for (node, region) in [(1, "north"), (2, "north"), (3, "south")] {
            catalog.absorb(&CatalogChange::Node(NodeRecord {
                node_id: NodeId(node),
                instance: node.into(),
                region: region.to_owned(),
                zone: String::new(),
                peer_address: String::new(),
                client_address: String::new(),
                version: String::new(),
                state: NodeState::Up,
                wish: Wish::Serve,
                maintenance_until: None,
            }));
        }
        let shard = ShardDescriptor::found(ShardId(1), KeyRange::FULL, DEFAULT_CLASS, &[NodeId(1)]);
        let pinned = ClassKind::Pinned { residency: ["north".to_owned()].into() };
        for (kind, asked) in
            [(ClassKind::Zonal, &[NodeId(2), NodeId(3)][..]), (pinned, &[NodeId(2)])]
        {
            let (class_id, name) = (DEFAULT_CLASS, String::new());
            let class =
                ClassRecord { class_id, name, kind, home: None, account_next: 1, account_end: 2 };
            catalog.absorb(&CatalogChange::Class(class));
            assert_eq!(non_members(&catalog, &shard), asked);
        }
    }
}
