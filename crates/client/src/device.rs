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
    Cache, Call, Download, Fallback, INDEX_KEY, KEY_PREFIX, MAX_AGE_MS_DEFAULT, Reply, Timestamp,
    frame,
};
use anchorhold_proto::Failure;
use futures::future::BoxFuture;
use parking_lot::Mutex;
use tonic::Code;

pub use self::hosting::session_file;
pub use self::store::{FolderStore, Store};
use crate::frame::compressed;
use crate::resolver::local::Local;
use crate::{Client, ClientError, v1};

const CHECK_INTERVAL: Duration = Duration::from_secs(10);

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
    /// A map that no node has confirmed for this long is dropped. By default 30 days.
    pub max_age: Duration,
}

impl DeviceConfig {
    /// The defaults, in this mode.
    pub fn new(mode: DeviceMode) -> Self {
        Self { mode, store: None, max_age: Duration::from_millis(MAX_AGE_MS_DEFAULT) }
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
    cache: Mutex<Cache>,
    /// One download runs at a time.
    turn: tokio::sync::Mutex<()>,
    held: Mutex<Held>,
}

impl fmt::Debug for Inner {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.config.fmt(f)
    }
}

/// The cache as it was saved last.
#[derive(Default)]
struct Held {
    version: u64,
    anchors: BTreeMap<String, v1::Anchor>,
    mapped: BTreeSet<String>,
    /// Whether the last download or check has reached a node.
    is_online: bool,
    /// Rises when resolvers should look again.
    news: u64,
}

impl Device {
    /// Loads what the store holds. It needs no network.
    ///
    /// # Errors
    /// If the store fails.
    pub async fn open(client: &Client, config: DeviceConfig) -> Result<Self, ClientError> {
        let max_age_ms = u64::try_from(config.max_age.as_millis()).unwrap_or(u64::MAX);
        let (client, cache) = (client.clone(), Mutex::new(Cache::new(max_age_ms)));
        let (turn, held) = Default::default();
        let device = Self(Arc::new(Inner { client, config, cache, turn, held }));
        device
            .blocking(move |inner, cache| inner.load(cache, max_age_ms))
            .await?
            .map_err(of_store)?;
        let is_empty = device.0.held.lock().anchors.is_empty();
        device.0.held.lock().is_online = is_empty;
        tokio::spawn(keep_checking(Arc::downgrade(&device.0), is_empty));
        Ok(device)
    }

    /// The anchors that are held: those with a map, and those that are linked with them.
    pub fn anchors(&self) -> Vec<v1::Anchor> {
        self.0.held.lock().anchors.values().cloned().collect()
    }

    /// Whether it can resolve this anchor by itself.
    pub fn has_map(&self, id: &str) -> bool {
        self.0.held.lock().mapped.contains(id)
    }

    /// Fetches the maps that `query` would search, the nearest first and up to 32 MiB, and the anchors that are
    /// linked with theirs. Maps that are held are not fetched again.
    ///
    /// # Errors
    /// As the calls; PERMISSION_DENIED if the token may not download maps. What has arrived stays.
    pub async fn download(&self, query: v1::LocalizeRequest) -> Result<(), ClientError> {
        self.run(Some(Download::of_query(query).map_err(refused)?)).await
    }

    /// Drops what is deleted, and fetches what has changed, now instead of within 10 s.
    ///
    /// # Errors
    /// As [`Self::download`].
    pub async fn check(&self) -> Result<(), ClientError> {
        self.run(None).await
    }

    /// Drops an anchor's map, or with `None` everything, as when the user signs out.
    ///
    /// # Errors
    /// If the store fails.
    pub async fn drop_map(&self, id: Option<&str>) -> Result<(), ClientError> {
        let (_turn, id) = (self.0.turn.lock().await, id.map(str::to_owned));
        let drop_it = move |inner: &Inner, cache: &mut Cache| {
            cache.drop_map(id.as_deref(), now());
            inner.save(cache)
        };
        self.blocking(drop_it).await?.map_err(of_store)
    }

    pub(crate) fn for_resolver(&self) -> Box<dyn Local> {
        Box::new(Follower { device: self.clone(), news: self.0.held.lock().news })
    }

    async fn run(&self, download: Option<Download>) -> Result<(), ClientError> {
        let _turn = self.0.turn.lock().await;
        let check = move |_: &Inner, cache: &mut Cache| {
            download.unwrap_or_else(|| Download::check(cache, now()))
        };
        let outcome = self.call_all(self.blocking(check).await?).await;
        outcome.and(self.blocking(|inner, cache| inner.save(cache)).await?.map_err(of_store))
    }

    async fn call_all(&self, mut download: Download) -> Result<(), ClientError> {
        let client = &self.0.client;
        while let Some(call) = download.next_call().cloned() {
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
            self.0.note_online(
                reply.as_ref().map_or_else(|error| error.reason().is_some(), |_| true),
            );
            let accept = move |inner: &Inner, cache: &mut Cache| {
                match reply {
                    Ok(reply) => {
                        let map = download.accept(cache, reply, now());
                        if let Some((store, (key, content))) = inner.config.store.as_ref().zip(map)
                        {
                            store.put(&key, &content).map_err(of_store)?;
                        }
                    }
                    Err(error)
                        if error.reason().is_some_and(|it| download.refused(cache, it, now())) => {}
                    Err(error) => return Err(error),
                }
                Ok(download)
            };
            download = self.blocking(accept).await??;
        }
        download.failure().cloned().map_or(Ok(()), |failure| Err(refused(failure)))
    }

    async fn localize(
        &self,
        mut request: v1::LocalizeRequest,
        is_search: bool,
    ) -> Result<v1::LocalizeResponse, ClientError> {
        let Inner { client, config, held, .. } = &*self.0;
        if config.mode == DeviceMode::Keypoints {
            let frame = request.observation.take().unwrap_or_default();
            let keypoints = unblocked(move || frame::without_image(frame)).await?;
            request.observation =
                Some(keypoints.map_err(|error| refused(error.within("observation")))?);
            return client.localize(request).await;
        }
        let has_node = {
            let held = held.lock();
            config.mode == DeviceMode::Follow && (held.is_online || held.mapped.is_empty())
        };
        let fallback = match (has_node, is_search) {
            (false, _) => Fallback::Never,
            (true, false) => Fallback::IfMapsLack,
            (true, true) => Fallback::Always,
        };
        let own = request.clone();
        if let Some(response) = self
            .blocking(move |_, cache| cache.localize(own, fallback, now()))
            .await?
            .map_err(refused)?
        {
            return Ok(response);
        }
        if client.has_format_4().await? {
            request.observation = request.observation.map(compressed);
        }
        let linked_filter = request.linked_filter.clone();
        let response = client.localize(request).await?;
        let found =
            response.anchors.iter().filter(|it| it.trusted).filter_map(|it| it.anchor.as_ref());
        let ids = Vec::from_iter(found.map(|it| it.id.clone()).filter(|id| !self.has_map(id)));
        if !ids.is_empty() {
            let (device, prior) =
                (self.clone(), Some(v1::localize_request::Prior::Anchors(v1::AnchorIds { ids })));
            let query = v1::LocalizeRequest { prior, linked_filter, ..Default::default() };
            tokio::spawn(async move { report(device.download(query).await) });
        }
        Ok(response)
    }

    async fn blocking<T: Send + 'static>(
        &self,
        work: impl FnOnce(&Inner, &mut Cache) -> T + Send + 'static,
    ) -> Result<T, ClientError> {
        let inner = Arc::clone(&self.0);
        unblocked(move || work(&inner, &mut inner.cache.lock())).await
    }
}

impl Inner {
    fn load(&self, cache: &mut Cache, max_age_ms: u64) -> io::Result<()> {
        let Some(store) = &self.config.store else { return Ok(()) };
        *cache = Cache::load(&store.get(INDEX_KEY)?.unwrap_or_default(), max_age_ms, now());
        for key in cache.map_keys() {
            // One that is missing or damaged is downloaded again.
            drop(store.get(&key)?.map(|content| cache.add_map(&content)));
        }
        self.save(cache)
    }

    fn save(&self, cache: &Cache) -> io::Result<()> {
        if self.held.lock().version == cache.version() {
            return Ok(());
        }
        let (mut anchors, mut mapped) = (BTreeMap::new(), BTreeSet::new());
        for (anchor, has_map) in cache.anchors() {
            mapped.extend(has_map.then(|| anchor.id.clone()));
            anchors.insert(anchor.id.clone(), anchor);
        }
        let mut held = self.held.lock();
        let has_gained = self.config.mode == DeviceMode::Local && mapped != held.mapped;
        held.news += u64::from(has_gained || !held.mapped.is_subset(&mapped));
        (held.anchors, held.mapped) = (anchors, mapped);
        drop(held);
        if let Some(store) = &self.config.store {
            let kept = cache.map_keys();
            let is_stale = |key: &&String| {
                key.starts_with(KEY_PREFIX) && *key != INDEX_KEY && !kept.contains(*key)
            };
            store.keys()?.iter().filter(is_stale).try_for_each(|key| store.delete(key))?;
            store.put(INDEX_KEY, &cache.save())?;
        }
        self.held.lock().version = cache.version();
        Ok(())
    }

    fn note_online(&self, is_online: bool) {
        let mut held = self.held.lock();
        held.news +=
            u64::from(self.config.mode == DeviceMode::Follow && is_online && !held.is_online);
        held.is_online = is_online;
    }
}

#[derive(Debug)]
struct Follower {
    device: Device,
    news: u64,
}

impl Local for Follower {
    fn take_news(&mut self) -> bool {
        let news = self.device.0.held.lock().news;
        std::mem::replace(&mut self.news, news) != news
    }

    fn has_map(&self, id: &str) -> bool {
        self.device.0.config.mode != DeviceMode::Keypoints && self.device.has_map(id)
    }

    fn take_known(&self, ids: &mut Vec<String>) -> Vec<String> {
        let held = self.device.0.held.lock();
        ids.retain(|id| !held.anchors.contains_key(id));
        if self.device.0.config.mode == DeviceMode::Local {
            return std::mem::take(ids);
        }
        ids.retain(|_| held.is_online || held.mapped.is_empty());
        Vec::new()
    }

    fn localize(
        &self,
        request: v1::LocalizeRequest,
        is_search: bool,
    ) -> BoxFuture<'_, Result<v1::LocalizeResponse, ClientError>> {
        Box::pin(self.device.localize(request, is_search))
    }
}

async fn keep_checking(device: Weak<Inner>, is_empty: bool) {
    if is_empty {
        tokio::time::sleep(CHECK_INTERVAL).await;
    }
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
