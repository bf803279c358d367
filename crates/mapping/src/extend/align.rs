//! Corrects the anchor's pose that a later visit was given, as by a link or after some drift.
//!
//! With a pose that is 10 cm off, every landmark would be in the map twice, and each frame would fit two
//! poses. So the visit's landmarks, as one of its cameras sees them, are localized in the stored map.

use anchorhold_localization::{
    Features, LandmarkMap, LocalizeConfig, PreparedMap, Query, Trust, localize,
};
use nalgebra::{Isometry3, Point3, Vector3};

use super::overlap::view_direction;
use crate::numbers::{median, to_f32, to_i8};
use crate::synthetic::camera;

/// Cameras of the visit that are tried, about.
const CAMERAS: usize = 4;
/// Landmarks that a camera is taken to see, at most.
const KEYPOINTS_MAX: usize = 2_000;
/// A camera sees the landmarks that were mapped from within this angle of it.
const SIDE_DEG_MAX: f32 = 30.0;
/// The median angle between the two copies of a landmark at which a pose is corrected. Below it duplicates
/// are found anyway. Above it the camera may have seen a look-alike.
const OFFSET_DEG: std::ops::Range<f64> = 1.0..15.0;

/// The visit's map and poses in the frame of the stored map. `None` if they are there already, or if the
/// visit is not recognized.
pub(super) fn aligned(
    stored: &PreparedMap,
    visit: &LandmarkMap,
    poses: &[Isometry3<f64>],
) -> Option<(LandmarkMap, Vec<Isometry3<f64>>)> {
    let tried = poses.iter().step_by(poses.len().div_ceil(CAMERAS).max(1));
    let fit = tried.filter_map(|pose| fit(stored, visit, pose)).max_by_key(|fit| fit.inliers)?;
    if !OFFSET_DEG.contains(&fit.offset_deg) {
        return None;
    }
    let moved = |at: &[f32; 3]| <[f64; 3]>::from(fit.stored_from_visit * point(at)).map(to_f32);
    let turned = |direction: &[i8; 3]| {
        <[f64; 3]>::from(fit.stored_from_visit * Vector3::from(direction.map(f64::from))).map(to_i8)
    };
    let map = LandmarkMap::of_kind(
        visit.feature_kind(),
        visit.positions().iter().map(moved).collect(),
        visit.descriptors().to_vec(),
        visit.view_directions().iter().map(turned).collect(),
    );
    Some((map.ok()?, poses.iter().map(|pose| fit.stored_from_visit * pose).collect()))
}

/// What one camera of the visit says about its frame.
struct Fit {
    stored_from_visit: Isometry3<f64>,
    inliers: usize,
    offset_deg: f64,
}

/// `None` unless the camera's view gives a trusted pose in the stored map.
fn fit(stored: &PreparedMap, visit: &LandmarkMap, pose: &Isometry3<f64>) -> Option<Fit> {
    let (lens, center) = (camera(640, 640), Point3::from(pose.translation.vector));
    let pixel = |landmark: usize| {
        let at = point(&visit.positions()[landmark]);
        let is_facing = view_direction(visit, landmark)
            .is_none_or(|side| side.angle(&(center - at).cast()) < SIDE_DEG_MAX.to_radians());
        let pixel = lens.project(&pose.inverse_transform_point(&at).coords)?;
        (is_facing && lens.contains(pixel)).then_some((landmark, pixel.map(to_f32)))
    };
    let (seen, keypoints): (Vec<_>, Vec<_>) =
        (0..visit.len()).filter_map(pixel).take(KEYPOINTS_MAX).unzip();
    let descriptors = seen.iter().flat_map(|landmark| visit.descriptor(*landmark)).copied();
    let features = Features::of_kind(visit.feature_kind(), keypoints, descriptors.collect());
    let query = Query::new(features.ok()?, lens, 0.0, None).ok()?;
    let found = localize(&query, stored, None, &LocalizeConfig::default(), 0).ok()?;
    let offsets_deg = found.inliers.iter().map(|&(keypoint, landmark)| {
        let copies = [&visit.positions()[seen[keypoint]], &stored.positions()[landmark]];
        let [new, old] = copies.map(|at| point(at) - center);
        new.angle(&old).to_degrees()
    });
    Trust::of(&query, stored, &found).trusted.then_some(Fit {
        stored_from_visit: found.anchor_from_camera * pose.inverse(),
        inliers: found.inliers.len(),
        offset_deg: median(offsets_deg.collect())?,
    })
}

fn point(position: &[f32; 3]) -> Point3<f64> {
    position.map(f64::from).into()
}
