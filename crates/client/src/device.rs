//! Hosts and resolves on the device: makes the calls that its cache asks for, and keeps that in a store.
//!
//! Invariant: only in [`DeviceMode::Follow`] does an image leave, and in [`DeviceMode::Local`] no keypoint of
//! a frame does either.
//!
//! Not here: what is cached, searched and dropped (the crate `device`).

mod store;
mod hosting;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Weak};
use std::time::{Duration, SystemTime};
use std::{fmt, io};

use anchorhold_device::{
    Call, Engine, EngineConfig, EngineStatus, Fallback, Reply, StoreCall, StoreReply, Timestamp,
    frame,
};
pub use anchorhold_device::{Downloaded, MapState};
use anchorhold_proto::Failure;
use futures::future::BoxFuture;
use parking_lot::Mutex;
use tokio::sync::Notify;
use tonic::Code;

pub use self::hosting::{BuiltMap, session_file};
pub use self::store::{FolderStore, Store};
use crate::frame::compressed;
use crate::resolver::local::{Local, Purpose};
use crate::resolver::lowercase_id;
use crate::{Client, ClientError, v1};

const CHECK_INTERVAL: Duration = Duration::from_secs(10);
/// So many maps of a download are put to use as they arrive, and the others at its end.
const EARLY_MAPS: usize = 8;

/// What a device leaves to the nodes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub enum DeviceMode {
    /// A node finds an anchor in JPEG frames. The device then downloads its map, and follows it.
    #[default]
    Follow,
    /// Nodes only give out maps, for [`Device::download`]. Nothing of the camera leaves but a hosted map.
    Local,
    /// A node resolves from keypoints, and gives out no map.
    Keypoints,
}

/// The settings of a [`Device`].
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct DeviceConfig {
    /// What it leaves to the nodes.
    pub mode: DeviceMode,
    /// Without one, maps last as long as the device.
    pub store: Option<Arc<dyn Store>>,
    /// A map that no node has confirmed for this long is not used. By default 30 days.
    pub max_age: Duration,
    map_bytes_max: u64,
}

impl DeviceConfig {
    /// The defaults, in this mode.
    pub fn new(mode: DeviceMode) -> Self {
        let EngineConfig { max_age_ms, map_bytes_max, .. } = EngineConfig::default();
        Self { mode, store: None, max_age: Duration::from_millis(max_age_ms), map_bytes_max }
    }

    /// Sets the bytes that all maps may take. By default 32 MiB. The least recently used make room.
    #[must_use]
    pub fn with_map_bytes_max(self, map_bytes_max: u64) -> Self {
        Self { map_bytes_max, ..self }
    }
}

/// The maps on this device, and the code that searches them. Give it to [`crate::Resolver::with_device`].
///
/// Until its last clone is dropped, it asks a node every 10 s which of its anchors are gone or have changed.
#[derive(Clone, Debug)]
pub struct Device(Arc<Inner>);

struct Inner {
    client: Client,
    config: DeviceConfig,
    /// Locked for as long as a frame takes, so only on blocking threads.
    engine: Mutex<Engine>,
    /// One sync of the store runs at a time.
    syncing: Mutex<()>,
    /// One download runs at a time.
    turn: tokio::sync::Mutex<()>,
    held: Mutex<Held>,
}

impl fmt::Debug for Inner {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.config.fmt(f)
    }
}

/// The engine as it was after the last operation.
#[derive(Default)]
struct Held {
    version: u64,
    anchors: BTreeMap<String, v1::Anchor>,
    mapped: BTreeSet<String>,
    states: BTreeMap<String, MapState>,
    lack: Option<String>,
    status: EngineStatus,
    /// The next download that succeeds clears both, and the next check only the second.
    error: Option<ClientError>,
    check_error: Option<ClientError>,
}

impl Device {
    /// Loads what the store holds. It needs no network. If the store fails or is damaged, see [`Self::error`].
    ///
    /// # Errors
    /// If the runtime is shutting down.
    pub async fn open(client: &Client, config: DeviceConfig) -> Result<Self, ClientError> {
        let mut own = EngineConfig::default();
        own.max_age_ms = u64::try_from(config.max_age.as_millis()).unwrap_or(u64::MAX);
        own.map_bytes_max = config.map_bytes_max;
        (own.has_store, own.is_local) = (config.store.is_some(), config.mode == DeviceMode::Local);
        let (client, engine) = (client.clone(), Mutex::new(Engine::new(own)));
        let (syncing, turn, held) = Default::default();
        let device = Self(Arc::new(Inner { client, config, engine, syncing, turn, held }));
        let error = device.blocking(Inner::save).await?.err();
        device.0.held.lock().check_error = error;
        tokio::spawn(keep_checking(Arc::downgrade(&device.0)));
        Ok(device)
    }

    /// Why the last check or search has failed. A failed download, lost access or a damaged store stays here
    /// until a download succeeds. Without a failure, it names a map that is too old or that a resolver lacks.
    pub fn error(&self) -> Option<ClientError> {
        let held = self.0.held.lock();
        let lack = || Some(ClientError::local(Code::FailedPrecondition, held.lack.clone()?));
        held.error.clone().or_else(|| held.check_error.clone()).or_else(lack)
    }

    /// The anchors that are held: those with a map, and those that are linked with them.
    pub fn anchors(&self) -> Vec<v1::Anchor> {
        self.0.held.lock().anchors.values().cloned().collect()
    }

    /// Whether it can resolve this id or alias by itself.
    pub fn has_map(&self, id: &str) -> bool {
        self.map_state(id) == MapState::Held
    }

    /// Whether it holds the map of an id or alias, and why not.
    pub fn map_state(&self, id: &str) -> MapState {
        self.0.held.lock().states.get(&lowercase_id(id)).copied().unwrap_or_default()
    }

    /// Fetches the maps that `query` would search, the nearest first and within the budget, and the anchors that are
    /// linked with theirs. Maps that are held are not fetched again. If it leaves anchors out, evicts maps or does
    /// not find a name, [`Self::error`] says so.
    ///
    /// # Errors
    /// As the calls; PERMISSION_DENIED if the token may not download maps. What has arrived stays.
    pub async fn download(&self, query: v1::LocalizeRequest) -> Result<(), ClientError> {
        let report = self.download_with_report(query).await?;
        let (code, problem) = if !report.left_out.is_empty() || report.truncated {
            (
                Code::ResourceExhausted,
                "left anchors out: download_with_report says which".to_owned(),
            )
        } else if let Some(name) = report.missing.first() {
            (Code::NotFound, format!("found no anchor with a map for {name}"))
        } else if let Some(id) = report.evicted.first() {
            (Code::ResourceExhausted, format!("evicted maps, such as that of {id}"))
        } else {
            return Ok(());
        };
        let error = ClientError::local(code, format!("the download has {problem}"));
        self.0.held.lock().error = Some(error);
        Ok(())
    }

    /// As [`Self::download`], and says what it has left out.
    ///
    /// # Errors
    /// As that.
    pub async fn download_with_report(
        &self,
        query: v1::LocalizeRequest,
    ) -> Result<Downloaded, ClientError> {
        self.run(Some(query), self.clears()).await
    }

    /// Drops what is deleted, and fetches what has changed, now instead of within 10 s.
    ///
    /// # Errors
    /// As [`Self::download`].
    pub async fn check(&self) -> Result<(), ClientError> {
        self.run(None, 0).await.map(drop)
    }

    /// Drops an anchor's map, or with `None` everything, as when the user signs out. It needs no network.
    ///
    /// # Errors
    /// If the store fails.
    pub async fn drop_map(&self, id: Option<&str>) -> Result<(), ClientError> {
        let id = id.map(str::to_owned);
        self.with_engine(move |engine| engine.drop_map(id.as_deref(), now())).await?;
        self.blocking(Inner::save).await?
    }

    async fn run(
        &self,
        query: Option<v1::LocalizeRequest>,
        clears: u64,
    ) -> Result<Downloaded, ClientError> {
        let (_turn, is_check) = (self.0.turn.lock().await, query.is_none());
        let outcome = self.call_all(query, clears).await;
        let saved = self.blocking(Inner::save).await?;
        let outcome = outcome.and_then(|report| saved.map(|()| report));
        let (mut held, error) = (self.0.held.lock(), outcome.as_ref().err().cloned());
        if !is_check || error.as_ref().is_some_and(|it| it.code() == Code::PermissionDenied) {
            held.error.clone_from(&error);
        }
        held.check_error = error;
        outcome
    }

    async fn call_all(
        &self,
        query: Option<v1::LocalizeRequest>,
        clears: u64,
    ) -> Result<Downloaded, ClientError> {
        let client = &self.0.client;
        // Only the last sync decides whether all is stored.
        drop(self.blocking(Inner::sync).await?);
        let begun = self.with_engine(move |it| it.begin_download(query, Some(clears), now()));
        begun.await?.map_err(refused)?;
        let mut maps = 0;
        while let Some(call) = self.with_engine(|it| it.download().next_call().cloned()).await? {
            let reply = match call {
                Call::BatchGetAnchors(it) => {
                    client.batch_get_anchors(it).await.map(Reply::BatchGetAnchors)
                }
                Call::Locate(it) => client.locate(it).await.map(Reply::Locate),
                Call::ListAnchors(it) => client.list_anchors(it).await.map(Reply::ListAnchors),
                Call::GetFeatureMap(it) => {
                    client.get_feature_map(it).await.map(Reply::GetFeatureMap)
                }
            };
            let has_map = self.with_engine(move |engine| match reply {
                Ok(reply) => Ok(engine.accept(reply, now()).is_some()),
                Err(error) => engine.failed(error.reason(), now()).then_some(false).ok_or(error),
            });
            if has_map.await?? {
                maps += 1;
                let store = move |inner: &Inner| {
                    if maps <= EARLY_MAPS { drop(inner.save()) } else { drop(inner.sync()) }
                };
                self.blocking(store).await?;
            }
        }
        let outcome = self.with_engine(|engine| match engine.download().failure() {
            Some(failure) => Err(refused(failure.clone())),
            None => Ok(engine.download().report(&engine.cache)),
        });
        outcome.await?
    }

    async fn answer(
        &self,
        mut request: v1::LocalizeRequest,
        purpose: Purpose,
        asks_node: &Notify,
    ) -> Result<v1::LocalizeResponse, ClientError> {
        let Inner { client, config, held, .. } = &*self.0;
        if config.mode == DeviceMode::Keypoints {
            let frame = request.observation.take().unwrap_or_default();
            let keypoints = unblocked(move || frame::without_image(frame)).await?;
            request.observation =
                Some(keypoints.map_err(|error| refused(error.within("observation")))?);
            return client.localize_for_resolver(request).await;
        }
        let EngineStatus { may_reach_node, clears, .. } = held.lock().status.clone();
        let fallback = match (may_reach_node, purpose) {
            (false, _) | (_, Purpose::Correct) => Fallback::Never,
            (true, Purpose::Refresh) => Fallback::IfMapsLack,
            (true, Purpose::Search) => Fallback::Always,
        };
        let own = request.clone();
        let own = self.blocking(move |inner| {
            let mut engine = inner.engine.lock();
            let response = engine.cache.localize(own, fallback, now());
            inner.held.lock().lack = engine.lack();
            response
        });
        if let Some(response) = own.await?.map_err(refused)? {
            return Ok(response);
        }
        asks_node.notify_one();
        request.observation = request.observation.map(compressed);
        let linked_filter = request.linked_filter.clone();
        let response = client.localize_for_resolver(request).await?;
        let found =
            response.anchors.iter().filter(|it| it.trusted).filter_map(|it| it.anchor.as_ref());
        let ids = Vec::from_iter(found.map(|it| it.id.clone()).filter(|id| !self.has_map(id)));
        if !ids.is_empty() {
            let (device, prior) =
                (self.clone(), Some(v1::localize_request::Prior::Anchors(v1::AnchorIds { ids })));
            let query = v1::LocalizeRequest { prior, linked_filter, ..Default::default() };
            tokio::spawn(async move { report(device.run(Some(query), clears).await.map(drop)) });
        }
        Ok(response)
    }

    async fn blocking<T: Send + 'static>(
        &self,
        work: impl FnOnce(&Inner) -> T + Send + 'static,
    ) -> Result<T, ClientError> {
        let inner = Arc::clone(&self.0);
        unblocked(move || work(&inner)).await
    }

    async fn with_engine<T: Send + 'static>(
        &self,
        work: impl FnOnce(&mut Engine) -> T + Send + 'static,
    ) -> Result<T, ClientError> {
        self.blocking(move |inner| work(&mut inner.engine.lock())).await
    }
}

impl Inner {
    /// Makes the store calls that the engine asks for, and returns the first error.
    fn sync(&self) -> io::Result<()> {
        let (_syncing, mut first_error) = (self.syncing.lock(), None);
        let mut next = self.engine.lock().begin_sync();
        while let Some((call, store)) = next.zip(self.config.store.as_ref()) {
            let reply = match call {
                StoreCall::Keys => store.keys().map(StoreReply::Keys),
                StoreCall::Get(key) => {
                    store.get(&key).map(|it| it.map_or(StoreReply::Done, StoreReply::Value))
                }
                StoreCall::Put(key, value) => store.put(&key, &value).map(|()| StoreReply::Done),
                StoreCall::Delete(key) => store.delete(&key).map(|()| StoreReply::Done),
            };
            let reply = reply.unwrap_or_else(|error| {
                first_error.get_or_insert(error);
                StoreReply::Failed
            });
            next = self.engine.lock().resume_sync(reply, now());
        }
        first_error.map_or(Ok(()), Err)
    }

    /// Syncs the store, and publishes what the engine holds.
    fn save(&self) -> Result<(), ClientError> {
        let synced = self.sync();
        let (mut engine, mut held) = (self.engine.lock(), self.held.lock());
        held.status = engine.status();
        held.lack = engine.lack();
        if let Some(damage) = held.status.damage.take() {
            held.error = Some(ClientError::local(Code::DataLoss, damage));
        }
        if held.version != engine.cache.version() {
            held.version = engine.cache.version();
            held.states = engine.cache.map_states();
            (held.anchors, held.mapped) = Default::default();
            for (anchor, has_map) in engine.cache.anchors() {
                held.mapped.extend(has_map.then(|| anchor.id.clone()));
                held.anchors.insert(anchor.id.clone(), anchor);
            }
        }
        synced.map_err(of_store)
    }
}

impl Local for Device {
    fn news(&self) -> u64 {
        self.0.held.lock().status.news
    }

    fn clears(&self) -> u64 {
        self.0.held.lock().status.clears
    }

    fn follows(&self, id: &str) -> bool {
        self.0.config.mode != DeviceMode::Keypoints && self.has_map(id)
    }

    fn can_replace_node(&self) -> bool {
        self.0.config.mode == DeviceMode::Follow && !self.0.held.lock().mapped.is_empty()
    }

    fn note_error(&self, error: ClientError) {
        self.0.held.lock().check_error = Some(error);
    }

    fn take_known(&self, ids: &mut Vec<String>) -> Vec<String> {
        let held = self.0.held.lock();
        ids.retain(|id| !held.anchors.contains_key(id));
        if self.0.config.mode == DeviceMode::Local {
            return std::mem::take(ids);
        }
        ids.retain(|_| held.status.may_reach_node);
        Vec::new()
    }

    fn localize<'a>(
        &'a self,
        request: v1::LocalizeRequest,
        purpose: Purpose,
        asks_node: &'a Notify,
    ) -> BoxFuture<'a, Result<v1::LocalizeResponse, ClientError>> {
        Box::pin(self.answer(request, purpose, asks_node))
    }
}

async fn keep_checking(device: Weak<Inner>) {
    while let Some(device) = device.upgrade().map(Device) {
        report(device.check().await);
        drop(device);
        tokio::time::sleep(CHECK_INTERVAL).await;
    }
}

fn report(outcome: Result<(), ClientError>) {
    if let Err(error) = outcome {
        tracing::debug!(%error, "the device's maps were not updated");
    }
}

async fn unblocked<T: Send + 'static>(
    work: impl FnOnce() -> T + Send + 'static,
) -> Result<T, ClientError> {
    tokio::task::spawn_blocking(work)
        .await
        .map_err(|error| ClientError::local(Code::Internal, error.to_string()))
}

fn refused(failure: impl Into<Failure>) -> ClientError {
    ClientError::refused(failure.into())
}

fn of_store(error: io::Error) -> ClientError {
    ClientError::local(Code::Internal, format!("the device's store has failed: {error}"))
}

#[expect(clippy::disallowed_methods, reason = "expiries and ages are times on the wall clock")]
fn now() -> Timestamp {
    let since_epoch = SystemTime::now().duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default();
    Timestamp(u64::try_from(since_epoch.as_millis()).unwrap_or(u64::MAX))
}
