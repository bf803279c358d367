//! The ALIKED features of a frame, and the ALIKED part of a map.
//!
//! Invariant: the part takes nothing from the first one. It gets the room and the time that are left, and a
//! build without either gives the map that a node without the weights gives, with a warning.

use std::sync::Arc;

use anchorhold_localization::{
    Camera, FeatureError, FeatureKind, Features, Gravity, LandmarkMap, Query,
};
use anchorhold_mapping::{Aliked, GrayImage, Pair, View, extend_map, triangulate_part};
use anchorhold_proto::convert::MapParts;
use bytes::Bytes;
use nalgebra::Isometry3;

use super::pool::Turn;
use crate::protocol::ShardError;

/// Keypoints of one frame, at most.
const KEYPOINTS_MAX: usize = 2_000;
/// A part with fewer landmarks rarely gives the inliers that trust needs.
const LANDMARKS_MIN: usize = 200;

/// What the network needs of a frame.
pub(super) struct Image {
    camera: Camera,
    gravity: Option<Gravity>,
    pixels: Bytes,
}

impl Image {
    pub(super) fn new(query: &Query, pixels: Bytes) -> Self {
        Self { camera: query.camera().clone(), gravity: query.gravity(), pixels }
    }

    /// None if it has no pixels.
    pub(super) fn features(&self, network: &Aliked) -> Result<Features, FeatureError> {
        let (width, height) = (self.camera.width() as usize, self.camera.height() as usize);
        match GrayImage::new(width, height, &self.pixels) {
            Some(image) => network.features(image, self.gravity, KEYPOINTS_MAX),
            None => Features::of_kind(FeatureKind::AlikedT16, Vec::new(), Vec::new()),
        }
    }
}

/// The frames of a build, once its first part is triangulated.
pub(super) struct PartBuild {
    pub(super) network: Arc<Aliked>,
    pub(super) images: Vec<Image>,
    /// `anchor_from_camera` of each image.
    pub(super) poses: Vec<Isometry3<f64>>,
    /// Those that the first part was matched in.
    pub(super) pairs: Vec<[usize; 2]>,
}

impl PartBuild {
    /// At most `room` landmarks. It leaves a quarter of the turn's time for the response.
    pub(super) async fn run(
        self,
        turn: &Turn<'_>,
        room: usize,
        warnings: &mut Vec<String>,
    ) -> Option<LandmarkMap> {
        if room < LANDMARKS_MIN {
            warnings.push(NO_ROOM.to_owned());
            return None;
        }
        self.triangulate(turn, room).await.unwrap_or_else(|_| {
            warnings.push(NO_TIME.to_owned());
            None
        })
    }

    async fn triangulate(
        self,
        turn: &Turn<'_>,
        room: usize,
    ) -> Result<Option<LandmarkMap>, ShardError> {
        let (deadline, mut views) = (turn.deadline().three_quarters(), Vec::new());
        for (image, pose) in self.images.into_iter().zip(self.poses) {
            let network = Arc::clone(&self.network);
            let view = move |_: &dyn Fn() -> bool| {
                let features = image.features(&network)?;
                View::new(String::new(), image.camera, pose, &features, KEYPOINTS_MAX)
            };
            let Ok(view) = turn.run_until(&deadline, view).await? else { return Ok(None) };
            views.push(view);
        }
        let (views, mut pairs) = (Arc::new(views), Vec::new());
        for pair in self.pairs {
            let views = Arc::clone(&views);
            pairs.push(turn.run_until(&deadline, move |_| Pair::new(&views, pair)).await?);
        }
        turn.run_until(&deadline, move |_| triangulate_part(&views, &pairs, room)).await
    }
}

const NO_ROOM: &str = "the map is full, so it has no ALIKED part and is found less often in other \
                       light: host from fewer frames, or map the place as several anchors";
const NO_TIME: &str = "there was no time for the ALIKED part, so these frames are found less often in \
                       other light: host again, or extend the map, with more time or fewer frames";

/// Adds landmarks to a map's ALIKED part, and cuts that to the room beside the first part. Returns how many
/// of them it holds.
pub(super) fn add_to_part(
    parts: &mut MapParts,
    added: Option<LandmarkMap>,
    warnings: &mut Vec<String>,
) -> Result<usize, FeatureError> {
    let room = MapParts::aliked_max(parts.first.feature_kind(), parts.first.len());
    let stored = parts.aliked.take();
    if room < LANDMARKS_MIN {
        if (stored.is_some() || added.is_some()) && !warnings.iter().any(|it| it == NO_ROOM) {
            warnings.push(NO_ROOM.to_owned());
        }
        return Ok(0);
    }
    let (part, count) = match (stored, added) {
        (Some(stored), Some(added)) => extend_map(&stored, &added, room)?,
        (Some(stored), None) => (prefix(&stored, room)?, 0),
        (None, Some(added)) => (prefix(&added, room)?, added.len().min(room)),
        (None, None) => return Ok(0),
    };
    parts.aliked = Some(part);
    Ok(count)
}

fn prefix(map: &LandmarkMap, count: usize) -> Result<LandmarkMap, FeatureError> {
    let (kind, count) = (map.feature_kind(), count.min(map.len()));
    let descriptors = map.descriptors()[..count * kind.size_bytes()].to_vec();
    let directions = map.view_directions().iter().take(count).copied().collect();
    LandmarkMap::of_kind(kind, map.positions()[..count].to_vec(), descriptors, directions)
}
