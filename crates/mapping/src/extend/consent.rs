//! Decides whether a correction that one camera proposes holds for the whole visit.
//!
//! To that camera, moved furniture looks like a wrong pose. So all landmarks of the visit are matched with
//! the stored map. The given pose stands if some of them confirm it, or if those that ask for the
//! correction may all be on one piece of furniture.

use anchorhold_localization::visit::{OBJECT_RADIUS_M, STRAY_SHARE};
use anchorhold_localization::{Features, KEYPOINTS_MAX, LandmarkMap, PreparedMap};
use nalgebra::{Isometry3, Point3, Vector3};

use super::align::point;
use super::overlap::camera_of;
use crate::numbers::quantile;

/// A pair fits a pose if the bearings of its two landmarks differ by less than this.
const FIT_DEG_MAX: f64 = 1.0;
/// It confirms the given pose if it fits only that, and the correction multiplies its error by this.
const CONFIRMING_FACTOR: f64 = 3.0;
/// The given pose stands with this many such pairs, and this share of those that fit the correction.
const CONFIRMING_MIN: usize = 12;
const CONFIRMING_SHARE_MIN: f64 = 0.05;
/// An anchor is on an object, and moves with it, if it is this close to a landmark or inside their ball.
const ON_OBJECT_M: f64 = 0.2;
/// A map shows more than an object if this share of its landmarks lies outside it.
const ROOM_SHARE_MIN: f64 = 0.2;

/// The landmarks of a visit that match a stored one, wherever that is.
pub(super) struct Pairs<'a> {
    stored: &'a PreparedMap,
    pairs: Vec<Pair>,
}

struct Pair {
    /// In the stored map's frame.
    old: Point3<f64>,
    /// In the visit's frame, as is the camera that mapped it.
    new: Point3<f64>,
    camera: Point3<f64>,
}

impl Pair {
    fn error_deg(&self, stored_from_visit: &Isometry3<f64>) -> f64 {
        let old = stored_from_visit.inverse_transform_point(&self.old);
        (old - self.camera).angle(&(self.new - self.camera)).to_degrees()
    }
}

impl<'a> Pairs<'a> {
    pub(super) fn new(
        stored: &'a PreparedMap,
        visit: &LandmarkMap,
        poses: &[Isometry3<f64>],
    ) -> Option<Self> {
        let (kind, count) = (visit.feature_kind(), visit.len().min(KEYPOINTS_MAX));
        let descriptors = visit.descriptors()[..count * kind.size_bytes()].to_vec();
        let features = Features::of_kind(kind, vec![[0.0; 2]; count], descriptors).ok()?;
        let pairs =
            stored.index().matches(&features, kind.ratio_max()).into_iter().map(|it| Pair {
                old: point(&stored.positions()[it.target]),
                new: point(&visit.positions()[it.keypoint]),
                camera: camera_of(visit, it.keypoint, poses).cast().into(),
            });
        Some(Self { stored, pairs: pairs.collect() })
    }

    /// Whether the whole visit may be moved by this correction.
    pub(super) fn allow(&self, stored_from_visit: &Isometry3<f64>) -> bool {
        let (fitting, is_confirmed) = self.weigh(stored_from_visit);
        !is_confirmed && !self.may_have_moved(&fitting)
    }

    /// Whether other matches confirm the given pose against this correction.
    pub(super) fn refute(&self, stored_from_visit: &Isometry3<f64>) -> bool {
        self.weigh(stored_from_visit).1
    }

    /// The stored landmarks that ask for the correction, and whether others confirm the given pose.
    fn weigh(&self, stored_from_visit: &Isometry3<f64>) -> (Vec<Point3<f64>>, bool) {
        let (mut fitting, mut confirming) = (Vec::new(), 0);
        for pair in &self.pairs {
            let [given, corrected] =
                [&Isometry3::identity(), stored_from_visit].map(|it| pair.error_deg(it));
            if corrected < FIT_DEG_MAX && corrected < given {
                fitting.push(pair.old);
            }
            let is_only_given = given < FIT_DEG_MAX && FIT_DEG_MAX <= corrected;
            confirming += usize::from(is_only_given && CONFIRMING_FACTOR * given < corrected);
        }
        let is_confirmed = CONFIRMING_MIN <= confirming
            && CONFIRMING_SHARE_MIN * fitting.len() as f64 <= confirming as f64;
        (fitting, is_confirmed)
    }

    /// Whether these stored landmarks are one object of a larger map, and the anchor is not on it.
    fn may_have_moved(&self, points: &[Point3<f64>]) -> bool {
        let quantile_of = |share: f64, measure: &dyn Fn(&Point3<f64>) -> f64| {
            quantile(points.iter().map(measure).collect(), share).unwrap_or(f64::NAN)
        };
        let center = Point3::from(Vector3::from_fn(|axis, _| {
            let [low, high] =
                [STRAY_SHARE, 1.0 - STRAY_SHARE].map(|it| quantile_of(it, &|at| at[axis]));
            low.midpoint(high)
        }));
        let distance_m = |at: &Point3<f64>| (at - center).norm();
        let room = self.stored.positions().iter().map(|at| distance_m(&point(at)));
        let outside = room.filter(|distance_m| OBJECT_RADIUS_M < *distance_m).count();
        let radius_m = quantile_of(1.0 - STRAY_SHARE, &distance_m);
        points.is_empty()
            || radius_m <= OBJECT_RADIUS_M
                && radius_m < center.coords.norm()
                && ROOM_SHARE_MIN * self.stored.len() as f64 <= outside as f64
                && points.iter().all(|at| ON_OBJECT_M < at.coords.norm())
    }
}
