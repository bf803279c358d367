//! Decides which of an anchor's trusted results is drawn.
//!
//! Invariants: one result that contradicts the drawn pose never moves it, two in a row that agree do, and
//! so does the first result in another map.

use nalgebra::Isometry3;

use crate::frame::isometry;
use crate::v1;

/// Results that are kept. Older ones have drifted.
const RESULTS_KEPT: usize = 5;
/// Two results contradict each other beyond this share of the viewing distance, within these bounds, or
/// beyond this angle.
const AGREEMENT_SHARE: f64 = 0.05;
const AGREEMENT_M_MIN: f64 = 0.02;
const AGREEMENT_M_MAX: f64 = 0.2;
const AGREEMENT_DEG: f64 = 3.0;

/// What a result has done to a track.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Change {
    Kept,
    /// It is the first to contradict the drawn pose.
    Doubted,
    /// It confirms a contradiction, and the drawn pose has followed.
    Jumped,
}

#[derive(Debug)]
pub(super) struct Track {
    /// The oldest first. Never empty.
    kept: Vec<v1::LocalizedAnchor>,
    /// The last result, if it contradicts the drawn pose.
    doubted: Option<v1::LocalizedAnchor>,
    /// Another anchor has shown that tracking jumped since this one was last seen.
    pub(super) is_stale: bool,
    /// The number of the frame that gave the last kept result, and its distance from the anchor.
    pub(super) frame: u64,
    pub(super) distance_m: f64,
}

impl Track {
    pub(super) fn new(result: v1::LocalizedAnchor, frame: u64, distance_m: f64) -> Self {
        Self { kept: vec![result], doubted: None, is_stale: false, frame, distance_m }
    }

    /// The kept result with the most inliers; of equal ones, the newest.
    pub(super) fn drawn(&self) -> &v1::LocalizedAnchor {
        self.kept.iter().max_by_key(|it| inliers(it)).unwrap_or(&self.kept[0])
    }

    pub(super) fn has_doubt(&self) -> bool {
        self.doubted.is_some()
    }

    pub(super) fn add(
        &mut self,
        result: v1::LocalizedAnchor,
        frame: u64,
        distance_m: f64,
    ) -> Change {
        if map_hash(&result) != map_hash(self.drawn()) {
            *self = Self::new(result, frame, distance_m);
            return Change::Kept;
        }
        let meters = (AGREEMENT_SHARE * distance_m).clamp(AGREEMENT_M_MIN, AGREEMENT_M_MAX);
        // Above 1, two results contradict each other.
        let gap = |a, b| {
            let between = pose(a).inv_mul(&pose(b));
            let turn = between.rotation.angle().to_degrees() / AGREEMENT_DEG;
            turn.max(between.translation.vector.norm() / meters)
        };
        let last = self.doubted.as_ref().unwrap_or(&self.kept[self.kept.len() - 1]);
        let (off, step) = (gap(&result, self.drawn()), gap(&result, last));
        let is_confirmed = self.has_doubt() && 1.0 < off && step <= 1.0;
        // Drift shows as two results that are much closer to each other than to the drawn one.
        if is_confirmed || 2.0 * step < off.min(gap(last, self.drawn())) {
            self.kept = vec![last.clone()];
        } else if 1.0 < off {
            return self.doubted.replace(result).map_or(Change::Doubted, |_| Change::Kept);
        }
        let has_jumped = 1.0 < off && !self.is_stale;
        self.kept.push(result);
        self.kept.drain(..self.kept.len().saturating_sub(RESULTS_KEPT));
        (self.doubted, self.is_stale, self.frame, self.distance_m) =
            (None, false, frame, distance_m);
        if has_jumped { Change::Jumped } else { Change::Kept }
    }
}

pub(super) fn pose(result: &v1::LocalizedAnchor) -> Isometry3<f64> {
    isometry(result.tracking_from_anchor.unwrap_or_default())
}

pub(super) fn inliers(result: &v1::LocalizedAnchor) -> usize {
    result.inlier_keypoints.len().max(result.inliers as usize)
}

fn map_hash(result: &v1::LocalizedAnchor) -> Option<&[u8]> {
    Some(&result.anchor.as_ref()?.feature_map.as_ref()?.sha256)
}
