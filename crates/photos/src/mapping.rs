//! Builds a landmark map from posed photos, on all cores.
//!
//! Equal input gives an equal map, on any number of threads.
//!
//! Not here: choosing pairs, matching and triangulation (`mapping`).

use std::sync::{Mutex, PoisonError};

use anchorhold_localization::{DescriptorKind, LANDMARK_COORDINATE_M_MAX, LandmarkMap};
pub use anchorhold_mapping::MapSummary;
use anchorhold_mapping::{Pair, Triangulated, View, candidate_pairs, choose_pairs, triangulate};
use nalgebra::Isometry3;
use rayon::prelude::*;

use crate::error::Error;
use crate::extract::{ExtractConfig, extract};
use crate::model::{Model, PosedPhoto};
use crate::photo::{Photo, fit_camera, read_size};

/// A stored map, at most.
const MAP_BYTES_MAX: usize = 1 << 20;
/// Room for what a stored map holds besides its landmarks.
const MAP_HEADER_BYTES: usize = 256;
/// A stored landmark's position and view direction.
const LANDMARK_BYTES: usize = 15;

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
    /// In the anchor's frame. Every prefix of its landmarks covers the photos evenly.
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
    build_map_at(model, &Isometry3::identity(), config, progress)
}

/// As [`build_map`], for an anchor that is not at the model's origin. The map is in its frame.
///
/// # Errors
/// As [`build_map`].
pub fn build_map_at(
    model: &Model,
    model_from_anchor: &Isometry3<f64>,
    config: &MapConfig,
    progress: &(dyn Fn(Progress) + Sync),
) -> Result<BuiltMap, Error> {
    check(&model.photos, model_from_anchor, progress)?;
    let views = try_each(&model.photos, Stage::Extracting, progress, |posed| {
        let photo = Photo::open(&posed.path)?;
        let camera = photo.fit_camera(&posed.camera).map_err(|e| Error::photo(&posed.path, e))?;
        let features = extract(&photo, &config.extract)?;
        let view =
            View::new(posed.name.clone(), camera, posed.anchor_from_camera, &features, usize::MAX)?;
        Ok(if features.is_empty() { view.of_pixels(&photo.grey()) } else { view })
    })?;
    let mut built = build_from_views(views, model_from_anchor, config, progress)?;
    built.summary.warnings.splice(..0, model.warnings.iter().cloned());
    Ok(built)
}

fn check(
    photos: &[PosedPhoto],
    model_from_anchor: &Isometry3<f64>,
    progress: Report<'_>,
) -> Result<(), Error> {
    if photos.len() < 2 {
        return Err(Error::TooFewPhotos(photos.len()));
    }
    let missing = photos.iter().filter(|photo| !photo.path.is_file());
    let paths: Vec<_> = missing.map(|photo| photo.path.clone()).collect();
    if !paths.is_empty() {
        return Err(Error::MissingPhotos { paths, photos: photos.len() });
    }
    let place = |photo: &PosedPhoto| {
        model_from_anchor.inv_mul(&photo.anchor_from_camera).translation.vector
    };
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
    views: Vec<View>,
    model_from_anchor: &Isometry3<f64>,
    config: &MapConfig,
    progress: Report<'_>,
) -> Result<BuiltMap, Error> {
    let probes = try_each(&candidate_pairs(&views), Stage::ChoosingPairs, progress, |&photos| {
        Ok(Pair::probe(&views, photos))
    })?;
    let chosen = choose_pairs(&views, &probes)?;
    let pairs =
        try_each(&chosen, Stage::Matching, progress, |&photos| Ok(Pair::new(&views, photos)))?;
    let report = |done, total| progress(Progress { stage: Stage::Triangulating, done, total });
    let Triangulated { map, summary, .. } =
        triangulate(views, &pairs, model_from_anchor, config.landmarks_max, &report)?;
    Ok(BuiltMap { map, summary })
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
