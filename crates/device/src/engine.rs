//! All that a device decides about its cache, its store and the nodes. An SDK only sends, stores and waits.
//!
//! The SDK syncs the store when it opens, before and after a download, after each map, and after
//! [`Engine::hold`] and [`Engine::drop_map`]. One download and one sync run at a time, and neither needs the
//! other to end: a call that hangs does not delay a sign-out.

use std::collections::BTreeSet;

use anchorhold_model::{AnchorId, Timestamp};
use anchorhold_proto::convert::anchor_from_wire;
use anchorhold_proto::{Failure, FieldError, Reason, v1};
use bytes::Bytes;

use crate::cache::{Cache, MAP_BYTES_MAX, MAX_AGE_MS_DEFAULT};
use crate::download::{Call, Download, Reply};
use crate::store::{StoreCall, StoreReply, StoreState};

/// The settings of an [`Engine`].
#[derive(Clone, Copy, Debug)]
#[non_exhaustive]
pub struct EngineConfig {
    /// An anchor that no node has confirmed for this long is hidden.
    pub max_age_ms: u64,
    /// Bytes of all maps, at most.
    pub map_bytes_max: u64,
    /// Without a store, a sync has no calls.
    pub has_store: bool,
    /// Whether frames never go to a node.
    pub is_local: bool,
}

impl Default for EngineConfig {
    fn default() -> Self {
        let (max_age_ms, map_bytes_max) = (MAX_AGE_MS_DEFAULT, MAP_BYTES_MAX as u64);
        Self { max_age_ms, map_bytes_max, has_store: false, is_local: false }
    }
}

/// What an SDK and its resolvers act on.
#[derive(Clone, Debug, Default)]
#[non_exhaustive]
pub struct EngineStatus {
    /// Rises when resolvers should look again.
    pub news: u64,
    /// How often the device was emptied, by a sign-out or a block. Resolvers then forget their results.
    pub clears: u64,
    /// Whether a frame may go to a node. A device with maps does not ask nodes that fail its checks.
    pub may_reach_node: bool,
    /// For the app, once: the store had a damaged value.
    pub damage: Option<String>,
}

/// One user's device.
pub struct Engine {
    /// It answers `Localize`.
    pub cache: Cache,
    config: EngineConfig,
    download: Download,
    is_check: bool,
    store: StoreState,
    is_online: bool,
    /// The last status, and the anchors that had a map then.
    status: EngineStatus,
    mapped: BTreeSet<AnchorId>,
}

impl Engine {
    /// An empty one. Its first sync loads the store.
    pub fn new(config: EngineConfig) -> Self {
        let mut cache = Cache::new(config.max_age_ms);
        cache.map_bytes_max = config.map_bytes_max;
        let (download, store, status, mapped) = Default::default();
        Self { cache, config, download, is_check: false, store, is_online: false, status, mapped }
    }

    /// The first call of a sync.
    pub fn begin_sync(&mut self) -> Option<StoreCall> {
        self.config.has_store.then(|| self.store.begin())
    }

    /// Takes in the store's reply, and returns the next call. If none has failed, all is stored at the end.
    pub fn resume_sync(&mut self, reply: StoreReply, now: Timestamp) -> Option<StoreCall> {
        let next = self.store.resume(&mut self.cache, reply, now);
        if std::mem::take(&mut self.store.was_emptied) {
            self.note_clear();
        }
        next
    }

    /// Begins a download, or without a query a check. `clears` is that of the status when the app asked.
    ///
    /// # Errors
    /// If the query is invalid, or the device was emptied since.
    pub fn begin_download(
        &mut self,
        query: Option<v1::LocalizeRequest>,
        clears: Option<u64>,
        now: Timestamp,
    ) -> Result<(), Failure> {
        self.is_check = query.is_none();
        self.download = match query {
            Some(_) if self.was_cleared(clears) => return Err(cleared()),
            Some(query) => Download::of_query(query)?,
            None => Download::check(&mut self.cache, now),
        };
        Ok(())
    }

    /// The download that runs, or has ended last.
    pub fn download(&self) -> &Download {
        &self.download
    }

    /// As [`Download::accept`]. The next sync stores the map.
    pub fn accept(&mut self, reply: Reply, now: Timestamp) -> Option<(String, Bytes)> {
        self.is_online = true;
        let (key, content) = self.download.accept(&mut self.cache, reply, now)?;
        self.queue_map(key.clone(), content.clone());
        Some((key, content))
    }

    /// Takes in the failure of the next call, with the reason if a node gave one. Returns whether to go on.
    pub fn failed(&mut self, reason: Option<Reason>, now: Timestamp) -> bool {
        if reason == Some(Reason::SubjectBlocked) {
            self.drop_map(None, now);
            return false;
        }
        // Any valid token may read by id, so a frame would fail too.
        let is_read = matches!(self.download.next_call(), Some(Call::BatchGetAnchors(_)));
        if reason.is_none() || self.is_check && is_read {
            self.is_online = false;
        }
        reason.is_some_and(|reason| self.download.refused(&mut self.cache, reason, now))
    }

    /// Keeps an anchor with the map that this device has just sent, unless it was emptied meanwhile.
    /// A map that `is_own` stays if the token may not download maps.
    ///
    /// # Errors
    /// If the anchor or the map is invalid.
    pub fn hold(
        &mut self,
        (anchor, content): (v1::Anchor, Bytes),
        is_own: bool,
        clears: Option<u64>,
        now: Timestamp,
    ) -> Result<(), FieldError> {
        if self.was_cleared(clears) {
            return Ok(());
        }
        self.is_online = true;
        self.cache.put_hosted(anchor_from_wire(anchor)?, is_own, now);
        if let Some(key) = self.cache.add_map(&content)? {
            self.cache.prune(now);
            self.queue_map(key, content);
        }
        Ok(())
    }

    /// As [`Cache::drop_map`]. `None` also ends the download, and has the next sync empty the store.
    pub fn drop_map(&mut self, anchor_id: Option<&str>, now: Timestamp) {
        self.cache.drop_map(anchor_id, now);
        if anchor_id.is_none() {
            self.store = StoreState::clearing();
            self.note_clear();
        }
    }

    /// The present status.
    pub fn status(&mut self) -> EngineStatus {
        let mapped = self.cache.visible().filter(|it| self.cache.map_of(it).is_some());
        let mapped = BTreeSet::from_iter(mapped.map(|it| it.anchor.id));
        let may_reach_node = !self.config.is_local && (self.is_online || mapped.is_empty());
        // While nodes answer, they have found the anchor of a new map already.
        let is_news = if may_reach_node {
            !self.status.may_reach_node || !self.mapped.is_subset(&mapped)
        } else {
            self.mapped != mapped
        };
        self.status.news += u64::from(is_news);
        (self.status.may_reach_node, self.mapped) = (may_reach_node, mapped);
        let describe = |key| format!("{key} was damaged in the device's store: download again");
        EngineStatus { damage: self.store.damaged.take().map(describe), ..self.status.clone() }
    }

    /// For the app, while it lasts: a map is too old, or a frame needs one that no node can stand in for.
    /// Ask after each frame and each [`Self::status`].
    pub fn lack(&self) -> Option<String> {
        self.cache.lack(self.status.may_reach_node)
    }

    fn note_clear(&mut self) {
        self.download = Download::ended((!self.is_check).then(cleared));
        self.status.clears += 1;
    }

    fn was_cleared(&self, clears: Option<u64>) -> bool {
        clears.is_some_and(|clears| clears < self.status.clears)
    }

    fn queue_map(&mut self, key: String, content: Bytes) {
        if self.config.has_store {
            self.store.trim_unsaved(&self.cache);
            self.store.unsaved.insert(key, content);
        }
    }
}

fn cleared() -> Failure {
    Failure::new(Reason::PermissionDenied, "the device was emptied meanwhile, as by a sign-out")
}
