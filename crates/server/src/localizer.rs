//! Localizes photos in the maps of one replica, on a bounded number of threads.
//!
//! Input is an observation and candidate anchors; output is a pose or a miss for each that was tried.
//! Invariants: at most `limits.localize_threads` jobs run at once, never on an async thread, so Raft is
//! not delayed;
//! a job stops within milliseconds when its deadline passes or its caller leaves.
//!
//! Not here: matching and pose estimation (`localization`), choosing candidates (`coordinator`), the
//! bound on waiting calls (`shard`).

mod map_cache;

use std::sync::Arc;
use std::time::Duration;

use anchorhold_consensus::{Offload, Replica};
use anchorhold_localization::{Candidate, LocalizeConfig, localize_among};
use anchorhold_model::{Anchor, AnchorId};
use anchorhold_proto::convert::{localization_to_wire, observation_from_wire, rejection_to_wire};
use anchorhold_proto::limits::LANDMARK_MAP_FORMAT;
use anchorhold_proto::v1;
use prost::Message as _;
use tokio::sync::{Semaphore, oneshot};

use self::map_cache::{CachedMap, MapCache};
use crate::config::Limits;
use crate::deadline::Deadline;
use crate::protocol::ShardError;

/// Equal requests get equal answers, on every replica.
const SEED: u64 = 0;
/// How long a job waits for a thread before another replica is asked, at most.
const WAIT_MAX: Duration = Duration::from_secs(2);
/// A job stops this long before its deadline, at most, so that what it has found still arrives.
const STOP_MARGIN_MAX: Duration = Duration::from_millis(50);

/// The node's capacity for localization.
pub(crate) struct Localizer {
    threads: Arc<Semaphore>,
    cache: Arc<MapCache>,
    offload: Arc<dyn Offload>,
}

/// One photo, and anchors of one replica.
pub(crate) struct Job {
    pub(crate) replica: Arc<Replica>,
    /// A serialized `v1::Observation`.
    pub(crate) observation: Arc<[u8]>,
    /// Visible at the view that was read.
    pub(crate) anchors: Vec<Arc<Anchor>>,
    pub(crate) deadline: Deadline,
}

impl Localizer {
    pub(crate) fn new(limits: &Limits, offload: Arc<dyn Offload>) -> Self {
        let cores = std::thread::available_parallelism().map_or(1, usize::from);
        let threads = match limits.localize_threads {
            0 => (cores / 2).max(1),
            threads => threads,
        };
        let cache = Arc::new(MapCache::new(limits.map_cache_bytes_max));
        Self { threads: Arc::new(Semaphore::new(threads)), cache, offload }
    }

    /// Runs a job when a thread is free. Returns its anchors and misses.
    ///
    /// # Errors
    /// [`ShardError::Busy`] if no thread is free in time; [`ShardError::TimeUp`].
    pub(crate) async fn run(&self, job: Job) -> Result<v1::LocalizeResponse, ShardError> {
        let deadline = job.deadline.clone();
        let thread = Arc::clone(&self.threads).acquire_owned();
        let thread = tokio::time::timeout((deadline.remaining() / 2).min(WAIT_MAX), thread).await;
        let thread = thread.ok().and_then(Result::ok).ok_or(ShardError::Busy)?;
        let (cache, (sender, result)) = (Arc::clone(&self.cache), oneshot::channel());
        let margin = (deadline.remaining() / 10).min(STOP_MARGIN_MAX);
        // The work runs whether or not its end is awaited.
        drop(self.offload.spawn(Box::new(move || {
            let result =
                job.run(&cache, &|| sender.is_closed() || job.deadline.remaining() <= margin);
            drop((thread, sender.send(result)));
        })));
        // An answer that comes late would make this node look unreachable.
        let result = tokio::time::timeout(deadline.remaining(), result).await;
        result.ok().and_then(Result::ok).unwrap_or(Err(ShardError::TimeUp))
    }
}

impl Job {
    fn run(
        &self,
        cache: &MapCache,
        should_stop: &dyn Fn() -> bool,
    ) -> Result<v1::LocalizeResponse, ShardError> {
        let misunderstood = |reason: String| ShardError::Misunderstood { reason };
        let observation = v1::Observation::decode(&*self.observation);
        let observation = observation.map_err(|error| misunderstood(error.to_string()))?;
        let query = observation_from_wire(&observation)
            .map_err(|error| misunderstood(error.to_string()))?;
        let (mut response, mut maps) = (v1::LocalizeResponse::default(), Vec::new());
        for anchor in &self.anchors {
            if should_stop() {
                return Err(ShardError::TimeUp);
            }
            match self.load(anchor, cache)? {
                Ok(mapped) => maps.push(mapped),
                Err(why) => {
                    response.misses.push(miss(anchor.id, v1::MissReason::NoLandmarkMap, why))
                }
            }
        }
        let candidates =
            maps.iter().map(|(_, one)| Candidate { map: &one.map, gravity: one.gravity });
        let candidates: Vec<_> = candidates.collect();
        let outcomes =
            localize_among(&query, &candidates, &LocalizeConfig::default(), SEED, should_stop);
        if outcomes.stopped && outcomes.found.is_empty() {
            return Err(ShardError::TimeUp);
        }
        response.complete = !outcomes.stopped;
        let found = outcomes.found.iter();
        response.anchors =
            found.map(|(at, found)| localization_to_wire(&maps[*at].0, found)).collect();
        let rejected = outcomes.rejected.iter();
        response
            .misses
            .splice(..0, rejected.map(|(at, why)| rejection_to_wire(maps[*at].0.id, why)));
        Ok(response)
    }

    /// An anchor and its decoded map, as they were at one moment, or why it has no usable map.
    fn load(
        &self,
        anchor: &Arc<Anchor>,
        cache: &MapCache,
    ) -> Result<Result<Mapped, String>, ShardError> {
        if let Some(why) = unusable(anchor) {
            return Ok(Err(why));
        }
        if let Some(map) = anchor.feature_map.as_ref().and_then(|summary| cache.get(summary)) {
            return Ok(Ok((Arc::clone(anchor), map)));
        }
        let stored = self.replica.anchor_with_map(anchor.id);
        let stored = stored.map_err(|error| ShardError::Failed { reason: error.to_string() })?;
        let Some((anchor, Some(map))) = stored else {
            return Ok(Err("the anchor's feature map has just been deleted".to_owned()));
        };
        if let Some(why) = unusable(&anchor) {
            return Ok(Err(why));
        }
        // Only maps that were stored before this format was checked can fail here.
        let invalid = |error| format!("the feature map is not a valid LandmarkMap: {error}");
        Ok(cache.insert(&map).map(|map| (anchor, map)).map_err(invalid))
    }
}

type Mapped = (Arc<Anchor>, Arc<CachedMap>);

fn unusable(anchor: &Anchor) -> Option<String> {
    match &anchor.feature_map {
        None => Some("the anchor has no feature map".to_owned()),
        Some(summary) if summary.format != LANDMARK_MAP_FORMAT => Some(format!(
            "the anchor's feature map has the format {:?}, not {LANDMARK_MAP_FORMAT:?}",
            summary.format
        )),
        Some(_) => None,
    }
}

/// A miss for which no pose was tried.
pub(crate) fn miss(id: AnchorId, reason: v1::MissReason, message: String) -> v1::LocalizeMiss {
    v1::LocalizeMiss { anchor_id: id.to_string(), reason: reason.into(), message, inliers: 0 }
}
