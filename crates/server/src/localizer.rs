//! Localizes photos in the maps of one replica, extracts features and builds maps, on a bounded number
//! of threads.
//!
//! Invariants: at most `limits.localize_threads` steps run at once, never on an async thread, so Raft is
//! not delayed; work ends with its current step when its deadline passes or its caller leaves, and a
//! localization within milliseconds; pixels are never stored, logged or sent to another node.
//!
//! Not here: the search and the steps of a build (`device`), choosing
//! candidates (`coordinator`), the bound on waiting calls (`shard`, `api`).

mod aliked;
mod build;
mod loader;
mod map_cache;
mod pool;

use std::sync::Arc;

use anchorhold_consensus::{Offload, Replica};
use anchorhold_device::build::Build;
use anchorhold_device::convert::{BuildMapSpec, MapParts, TrackedFrame, observation_from_wire};
use anchorhold_device::evidence::Evidence;
use anchorhold_device::frame::{FRAME_KEYPOINTS_MAX, extract, set_features};
use anchorhold_device::ranking::RankedSearch;
use anchorhold_device::search;
use anchorhold_localization::{Camera, Depth, LocalizeConfig};
use anchorhold_mapping::Aliked;
use anchorhold_mapping::numbers::to_usize;
use anchorhold_model::{AccountNumber, Anchor};
use anchorhold_proto::convert::FilterSpec;
use anchorhold_proto::v1;
use prost::Message as _;
use tokio::sync::{Semaphore, SemaphorePermit};

use self::aliked::Image;
pub(crate) use self::build::BuildError;
use self::loader::Loader;
use self::map_cache::MapCache;
use self::pool::Pool;
use crate::config::Limits;
use crate::deadline::Deadline;
use crate::protocol::ShardError;

/// A search makes the signatures of about 24 hosted maps, in all of its shards together.
const ENCODED_LANDMARKS_MAX: f64 = 131_072.0;

/// Options of a search. They follow the serialized `v1::Observation` as fields that it does not have.
#[derive(prost::Message)]
pub(crate) struct SearchOptions {
    /// This is the second search, which takes more time to rank and try the maps.
    #[prost(bool, tag = "1000")]
    pub(crate) is_thorough: bool,
    /// The shard's share of the frame's candidates, and so of its budget. 0 means all.
    #[prost(double, tag = "1001")]
    pub(crate) share: f64,
    /// The frame's time, and the evidence of the shard's candidates.
    #[prost(double, optional, tag = "1002")]
    pub(crate) time_s: Option<f64>,
    #[prost(bytes = "bytes", tag = "1003")]
    pub(crate) evidence: bytes::Bytes,
}

/// What a shard adds to its serialized `v1::LocalizeResponse`, in the same way.
#[derive(prost::Message)]
pub(crate) struct SearchNotes {
    /// The ids of the candidates whose maps have an ALIKED part.
    #[prost(string, repeated, tag = "1000")]
    pub(crate) with_aliked: Vec<String>,
}

/// The node's capacity for localization.
pub(crate) struct Localizer {
    pool: Pool,
    /// Photos that may be sent to another replica for the sake of its cache.
    forwards: Semaphore,
    cache: Arc<MapCache>,
    aliked: Option<Arc<Aliked>>,
}

/// One photo, and anchors of one replica.
pub(crate) struct Job {
    pub(crate) replica: Arc<Replica>,
    /// A serialized `v1::Observation`, and perhaps [`SearchOptions`].
    pub(crate) observation: Arc<[u8]>,
    /// Visible at the view that was read.
    pub(crate) anchors: Vec<Arc<Anchor>>,
    /// What they have passed, and a newer row must pass too.
    pub(crate) filter: FilterSpec,
    pub(crate) deadline: Deadline,
}

impl Localizer {
    pub(crate) fn new(limits: &Limits, offload: Arc<dyn Offload>, aliked: Option<Aliked>) -> Self {
        let cores = std::thread::available_parallelism().map_or(1, usize::from);
        let threads = match limits.localize_threads {
            0 => (cores / 2).max(1),
            threads => threads,
        };
        let cache = Arc::new(MapCache::new(limits.map_cache_bytes_max));
        let (pool, forwards) = (Pool::new(threads, offload), Semaphore::new(threads));
        Self { pool, forwards, cache, aliked: aliked.map(Arc::new) }
    }

    /// Whether the node has the weights of ALIKED.
    pub(crate) fn has_aliked(&self) -> bool {
        self.aliked.is_some()
    }

    /// Counts a photo that is sent to another replica for the sake of its cache, if one more may be.
    pub(crate) fn try_forward(&self) -> Option<SemaphorePermit<'_>> {
        self.forwards.try_acquire().ok()
    }

    /// Runs a job when a thread is free. Returns its anchors and misses.
    ///
    /// # Errors
    /// [`ShardError::Busy`] if no thread is free in time; [`ShardError::TimeUp`].
    pub(crate) async fn run(
        &self,
        job: Job,
    ) -> Result<(v1::LocalizeResponse, SearchNotes), ShardError> {
        let (deadline, cache) = (job.deadline.clone(), Arc::clone(&self.cache));
        let account = job.anchors.first().map(|anchor| anchor.id.account());
        let turn = self.pool.enter(account, &deadline).await?;
        turn.run(move |should_stop| job.run(&cache, should_stop)).await?
    }

    /// Replaces the pixels of a checked observation by their features.
    ///
    /// # Errors
    /// As [`Self::run`].
    pub(crate) async fn extract(
        &self,
        account: AccountNumber,
        camera: Camera,
        observation: &mut v1::Observation,
        deadline: &Deadline,
    ) -> Result<(), ShardError> {
        let pixels = std::mem::take(&mut observation.pixels);
        let turn = self.pool.enter(Some(account), deadline).await?;
        let found = turn.run(move |_| extract(&camera, &pixels, FRAME_KEYPOINTS_MAX)).await?;
        let found = found.map_err(|error| ShardError::Misunderstood { reason: error.to_string() });
        if let Some(features) = found? {
            set_features(observation, &features);
        }
        Ok(())
    }

    /// Serializes a checked observation with the ALIKED features of its pixels in their place.
    ///
    /// # Errors
    /// If the node has no weights, or as [`Self::run`].
    pub(crate) async fn extract_aliked(
        &self,
        account: AccountNumber,
        mut observation: v1::Observation,
        deadline: &Deadline,
    ) -> Result<Arc<[u8]>, ShardError> {
        let network = self.aliked.clone();
        let step = move |_: &dyn Fn() -> bool| {
            let query = observation_from_wire(&observation).ok()?;
            let image = Image::new(&query, std::mem::take(&mut observation.pixels));
            set_features(&mut observation, &image.features(network.as_deref()?).ok()?);
            Some(Arc::from(observation.encode_to_vec()))
        };
        let turn = self.pool.enter(Some(account), deadline).await?;
        let reason = "the image gives no ALIKED features".to_owned();
        turn.run(step).await?.ok_or(ShardError::Misunderstood { reason })
    }

    /// Builds a map for an account and a token's subject, or extends `stored`. The response has no etag.
    ///
    /// # Errors
    /// If the frames give no map, or as [`Self::run`].
    pub(crate) async fn build_map(
        &self,
        caller: (AccountNumber, Option<Arc<str>>),
        spec: BuildMapSpec,
        stored: Option<MapParts>,
        deadline: &Deadline,
    ) -> Result<v1::BuildMapResponse, BuildError> {
        let has_image = |frame: &TrackedFrame| !frame.pixels.is_empty() || !frame.jpeg.is_empty();
        let network = self.aliked.clone().filter(|_| spec.frames.iter().any(has_image));
        let build = Build::new(spec, stored)?;
        build::run(build, network, &self.pool.enter_build(caller, deadline).await?).await
    }
}

impl Job {
    fn run(
        &self,
        cache: &MapCache,
        should_stop: &dyn Fn() -> bool,
    ) -> Result<(v1::LocalizeResponse, SearchNotes), ShardError> {
        let misunderstood = |reason: String| ShardError::Misunderstood { reason };
        let observation = v1::Observation::decode(&*self.observation);
        let observation = observation.map_err(|error| misunderstood(error.to_string()))?;
        let query = observation_from_wire(&observation)
            .map_err(|error| misunderstood(error.to_string()))?;
        let SearchOptions { is_thorough, share, time_s, evidence } =
            SearchOptions::decode(&*self.observation).unwrap_or_default();
        let evidence = time_s.map(|time_s| Evidence::decode(time_s, &evidence));
        let depth = if is_thorough { Depth::Thorough } else { Depth::Quick };
        let (config, kind) = (LocalizeConfig::default(), query.features().feature_kind());
        let search = search::begin(&query, &config, depth, should_stop).with_share(share);
        let loader = Loader::new(&self.replica, &self.filter, cache, kind);
        let is_ranked = !search.tries_all(self.anchors.len());
        let all = loader.sketches(&self.anchors, is_ranked, should_stop)?;
        let may_encode = is_ranked && loader.reserve_signatures(&all);
        let share = if 0.0 < share { share.min(1.0) } else { 1.0 };
        let response = RankedSearch {
            search: &search,
            query: &query,
            should_stop,
            evidence: evidence.as_ref(),
            candidates: &Vec::from_iter(all.iter().map(|it| (&*it.anchor, &it.cached.sketch))),
            load: &|at| loader.map(&all[at]),
            encoded_landmarks_max: if may_encode {
                to_usize(share * ENCODED_LANDMARKS_MAX)
            } else {
                0
            },
        }
        .run();
        let unusable = loader.finish()?;
        let mut response = response.ok_or(ShardError::TimeUp)?;
        response.misses.extend(unusable);
        let with_aliked = all.iter().filter(|it| it.cached.has_aliked);
        let with_aliked = with_aliked.map(|it| it.anchor.id.to_string()).collect();
        Ok((response, SearchNotes { with_aliked }))
    }
}
