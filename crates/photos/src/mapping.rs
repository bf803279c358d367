//! Builds a landmark map from posed photos.
//!
//! Each photo is matched with a bounded number of others. Matches that agree with the poses are
//! joined into tracks, and tracks are triangulated. Poses that are measurably noisy, as a phone's
//! tracking is, are first refined within the model's frame.
//!
//! Every tolerance is in the detector's pixels or an angle, so neither the photos' resolution nor
//! the model's scale matters. Equal input gives an equal map, on any number of threads.

mod view;
mod pairs;
mod tracks;
mod landmark;
mod adjust;
mod cut;
mod summary;

use std::sync::{Mutex, PoisonError};

use anchorhold_localization::{
    DescriptorKind, LANDMARK_COORDINATE_M_MAX, LANDMARKS_MAX, LandmarkMap,
};
use rayon::prelude::*;

use crate::error::Error;
use crate::extract::{ExtractConfig, extract};
use crate::model::{Model, PosedPhoto};
use crate::photo::{Photo, fit_camera, read_size};
use landmark::Landmark;
use pairs::Pair;
pub use summary::MapSummary;
use view::View;

/// A stored map, at most.
const MAP_BYTES_MAX: usize = 1 << 20;
/// Room for what a stored map holds besides its landmarks.
const MAP_HEADER_BYTES: usize = 256;
/// A stored landmark's position and view direction.
const LANDMARK_BYTES: usize = 15;
/// With fewer landmarks no pose would be accepted.
const LANDMARKS_MIN: usize = 20;

/// With a median epipolar error below this, refining the poses is not tried.
const NOISE_PX_EXACT: f64 = 0.75;
/// Refined poses must leave at most this share of that error. If more is left it comes from the
/// keypoints or the intrinsics, and the model's poses are kept.
const NOISE_SHARE_LEFT_MAX: f64 = 0.7;
/// A second round takes in the matches that the first poses were too far off for.
const ADJUST_ROUNDS: usize = 2;
/// Landmarks for each photo that poses are refined with.
const ADJUST_LANDMARKS_PER_PHOTO: usize = 150;

/// How to build a map.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct MapConfig {
    /// The features of each photo.
    pub extract: ExtractConfig,
    /// The map is cut to this many landmarks.
    pub landmarks_max: usize,
}

impl MapConfig {
    /// As many landmarks of this kind as fit a stored map of 1 MiB.
    pub fn new(kind: DescriptorKind) -> Self {
        Self {
            extract: ExtractConfig { kind, ..ExtractConfig::default() },
            landmarks_max: (MAP_BYTES_MAX - MAP_HEADER_BYTES)
                / (LANDMARK_BYTES + kind.size_bytes()),
        }
    }
}

impl Default for MapConfig {
    fn default() -> Self {
        Self::new(ExtractConfig::default().kind)
    }
}

/// A part of the work, in order.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Stage {
    /// Counts photos.
    Checking,
    /// Counts photos. Takes the longest.
    Extracting,
    /// Counts candidate pairs.
    ChoosingPairs,
    /// Counts pairs.
    Matching,
    /// Counts rounds, and may skip some.
    Triangulating,
}

impl std::fmt::Display for Stage {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.pad(match self {
            Self::Checking => "checking photos",
            Self::Extracting => "extracting features",
            Self::ChoosingPairs => "choosing pairs",
            Self::Matching => "matching",
            Self::Triangulating => "triangulating",
        })
    }
}

/// How far [`build_map`] is. Each stage reports `done` from 0 up to `total`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Progress {
    /// What is being done.
    pub stage: Stage,
    /// Finished steps of this stage.
    pub done: usize,
    /// All steps of this stage.
    pub total: usize,
}

type Report<'a> = &'a (dyn Fn(Progress) + Sync);

/// A map and how good it is.
#[derive(Clone, Debug, PartialEq)]
pub struct BuiltMap {
    /// In the model's frame. Every prefix of its landmarks covers the photos evenly.
    pub map: LandmarkMap,
    /// Its quality, and warnings.
    pub summary: MapSummary,
}

/// Builds the map of a model's photos on all cores. `progress` is called by one thread at a time.
///
/// # Errors
/// Names a photo that is missing, unreadable or not of its camera's shape, before the long work
/// begins if its header shows it. Otherwise says why the photos and poses give no map.
pub fn build_map(
    model: &Model,
    config: &MapConfig,
    progress: &(dyn Fn(Progress) + Sync),
) -> Result<BuiltMap, Error> {
    check(&model.photos, progress)?;
    let views = try_each(&model.photos, Stage::Extracting, progress, |posed| {
        let photo = Photo::open(&posed.path)?;
        let camera = photo.fit_camera(&posed.camera).map_err(|e| Error::photo(&posed.path, e))?;
        View::new(camera, posed.anchor_from_camera, &extract(&photo, &config.extract)?)
    })?;
    build_from_views(model, views, config, progress)
}

fn check(photos: &[PosedPhoto], progress: Report<'_>) -> Result<(), Error> {
    if photos.len() < 2 {
        return Err(Error::TooFewPhotos(photos.len()));
    }
    let missing = photos.iter().filter(|photo| !photo.path.is_file());
    let paths: Vec<_> = missing.map(|photo| photo.path.clone()).collect();
    if !paths.is_empty() {
        return Err(Error::MissingPhotos { paths, photos: photos.len() });
    }
    let place = |photo: &PosedPhoto| photo.anchor_from_camera.translation.vector;
    if photos.iter().all(|photo| (place(photo) - place(&photos[0])).norm() < 1e-9) {
        return Err(Error::NoBaseline);
    }
    let furthest_m = photos.iter().map(|photo| place(photo).amax()).fold(0.0, f64::max);
    if furthest_m > f64::from(LANDMARK_COORDINATE_M_MAX) {
        return Err(Error::FarFromOrigin(furthest_m));
    }
    try_each(photos, Stage::Checking, progress, |photo| {
        fit_camera(&photo.camera, read_size(&photo.path)?).map_err(|e| Error::photo(&photo.path, e))
    })?;
    Ok(())
}

fn build_from_views(
    model: &Model,
    mut views: Vec<View>,
    config: &MapConfig,
    progress: Report<'_>,
) -> Result<BuiltMap, Error> {
    let candidates = pairs::candidates(&views);
    let probes = try_each(&candidates, Stage::ChoosingPairs, progress, |&photos| {
        Ok(Pair::probe(&views, photos))
    })?;
    if let Some(convention) = pairs::better_convention(&views, &probes) {
        return Err(Error::WrongConvention(convention));
    }
    let chosen = pairs::choose(&views, &probes);
    let pairs =
        try_each(&chosen, Stage::Matching, progress, |&photos| Ok(Pair::new(&views, photos)))?;
    let given = pairs::Agreement::of(&views, &pairs);
    if given.contradicts_poses() {
        let pairs::Agreement { consistent, matches, .. } = given;
        return Err(Error::InconsistentPoses { consistent, matches });
    }
    let (landmarks, refined) = triangulate(&mut views, &pairs, given.noise_px, progress);
    if landmarks.len() < LANDMARKS_MIN {
        let no_depth = given.lacks_parallax();
        return Err(if no_depth {
            Error::NoBaseline
        } else {
            Error::TooFewLandmarks(landmarks.len())
        });
    }
    let kept = cut::cut(&landmarks, views.len(), config.landmarks_max.min(LANDMARKS_MAX));
    let map = landmark::to_map(config.extract.kind, &views, &kept)?;
    let summary = MapSummary::new(model, &views, &landmarks, &kept, &given, refined);
    Ok(BuiltMap { map, summary })
}

/// Returns the landmarks, and whether the poses in `views` were refined for them.
fn triangulate(
    views: &mut [View],
    pairs: &[Pair],
    given_noise_px: f64,
    progress: Report<'_>,
) -> (Vec<Landmark>, bool) {
    let report =
        |done| progress(Progress { stage: Stage::Triangulating, done, total: ADJUST_ROUNDS + 1 });
    let landmarks_of = |views: &[View], noise_px| -> Vec<Landmark> {
        let tolerance_px = pairs::tolerance_px(noise_px);
        let tracks = tracks::join(views, pairs, tolerance_px);
        let each = tracks.into_par_iter();
        each.flat_map_iter(|track| landmark::triangulate(views, track, tolerance_px)).collect()
    };
    report(0);
    let given: Vec<_> = views.iter().map(|view| view.pose).collect();
    let (mut noise_px, mut refined) = (given_noise_px, false);
    let mut landmarks = landmarks_of(views, noise_px);
    let rounds = if noise_px > NOISE_PX_EXACT { ADJUST_ROUNDS } else { 0 };
    for round in 1..=rounds {
        report(round);
        let before: Vec<_> = views.iter().map(|view| view.pose).collect();
        let sample = cut::cut(&landmarks, views.len(), ADJUST_LANDMARKS_PER_PHOTO * views.len());
        adjust::refine_poses(views, &sample, &given, given_noise_px);
        let left_px = pairs::Agreement::of(views, pairs).noise_px;
        if left_px >= noise_px.min(NOISE_SHARE_LEFT_MAX * given_noise_px) {
            views.iter_mut().zip(before).for_each(|(view, pose)| view.pose = pose);
            break;
        }
        (noise_px, refined) = (left_px, true);
        landmarks = landmarks_of(views, noise_px);
    }
    report(ADJUST_ROUNDS + 1);
    (landmarks, refined)
}

/// Runs `work` on all cores and keeps the order. The error is that of the first item that fails.
///
/// Items are taken a batch at a time: a thread that waits inside `work` takes up another item, and
/// each holds a decoded photo.
fn try_each<T: Sync, R: Send>(
    items: &[T],
    stage: Stage,
    progress: Report<'_>,
    work: impl Fn(&T) -> Result<R, Error> + Sync,
) -> Result<Vec<R>, Error> {
    let total = items.len();
    progress(Progress { stage, done: 0, total });
    let done = Mutex::new(0);
    let step = |item| {
        let result = work(item);
        let mut done = done.lock().unwrap_or_else(PoisonError::into_inner);
        *done += 1;
        progress(Progress { stage, done: *done, total });
        result
    };
    let mut results = Vec::with_capacity(total);
    for batch in items.chunks(2 * rayon::current_num_threads()) {
        for result in batch.par_iter().map(step).collect::<Vec<_>>() {
            results.push(result?);
        }
    }
    Ok(results)
}

#[cfg(test)]
mod tests;
