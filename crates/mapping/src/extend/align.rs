//! Finds what a stored map has at another place than a later visit does: all of it, if the anchor's pose
//! that the visit was given is off, as by a link or after some drift; or a piece of furniture that was moved.
//!
//! Such landmarks would be in the map twice, and each frame would fit two poses. So the visit's landmarks, as
//! one of its cameras sees them, are localized in the stored map.
//!
//! Not here: telling a wrong pose from moved furniture (`consent`).

use std::collections::BTreeSet;

use anchorhold_localization::{
    FeatureError, Features, LandmarkMap, LocalizeConfig, PreparedMap, Query, Trust, localize, visit,
};
use nalgebra::{Isometry3, Point3, Vector3};

use super::consent::Pairs;
use super::overlap::view_direction;
use crate::numbers::{median, to_f32, to_i8};
use crate::synthetic::camera;

/// Cameras of the visit that are tried, at most.
const CAMERAS_MAX: usize = 6;
/// Landmarks that a camera is taken to see, at most.
const KEYPOINTS_MAX: usize = 2_000;
/// A camera sees the landmarks that were mapped from within this angle of it.
const SIDE_DEG_MAX: f32 = 30.0;
/// The median angle between the two copies of a landmark at which they count as displaced. Below it duplicates
/// are found anyway. Above it the camera may have seen a look-alike.
const OFFSET_DEG: std::ops::Range<f64> = 1.0..visit::OTHER_PLACE_DEG;
/// So it may if it is moved by over this share of its viewing distance, as to a like door along a corridor.
const SHIFT_SHARE_MAX: f64 = visit::OTHER_PLACE_SHIFT_SHARE;
/// An object is still at its place if the visit has duplicates of this share of its landmarks.
const STILL_THERE_SHARE: f64 = 0.05;

/// The visit's map and poses in the frame of the stored map. `None` if they are there already, if the
/// visit is not recognized, or if what is recognized may have been moved.
pub(super) fn aligned(
    stored: &PreparedMap,
    visit: &LandmarkMap,
    poses: &[Isometry3<f64>],
) -> Option<(LandmarkMap, Vec<Isometry3<f64>>)> {
    let all = Vec::from_iter(0..visit.len());
    let fits = tried(poses).filter_map(|pose| fit(stored, visit, &all, pose));
    let mut fits = Vec::from_iter(fits.filter(|fit| fit.is_trusted));
    fits.sort_by_key(|fit| std::cmp::Reverse(fit.inliers.len()));
    // A weaker camera gets its turn if the stronger ones saw furniture.
    let mut displaced = fits.iter().take_while(|fit| fit.is_displaced).peekable();
    displaced.peek()?;
    let pairs = Pairs::new(stored, visit, poses)?;
    let fit = displaced.find(|fit| pairs.allow(&fit.stored_from_visit))?;
    transformed(visit, poses, &fit.stored_from_visit).ok()
}

/// The poses of the cameras that are tried.
pub(super) fn tried(poses: &[Isometry3<f64>]) -> impl Iterator<Item = &Isometry3<f64>> {
    poses.iter().step_by(poses.len().div_ceil(CAMERAS_MAX).max(1))
}

/// The visit's map and poses, both moved by one transform.
pub(super) fn transformed(
    visit: &LandmarkMap,
    poses: &[Isometry3<f64>],
    stored_from_visit: &Isometry3<f64>,
) -> Result<(LandmarkMap, Vec<Isometry3<f64>>), FeatureError> {
    let moved = |at: &[f32; 3]| <[f64; 3]>::from(stored_from_visit * point(at)).map(to_f32);
    let turned = |direction: &[i8; 3]| {
        <[f64; 3]>::from(stored_from_visit * Vector3::from(direction.map(f64::from))).map(to_i8)
    };
    let map = LandmarkMap::of_kind(
        visit.feature_kind(),
        visit.positions().iter().map(moved).collect(),
        visit.descriptors().to_vec(),
        visit.view_directions().iter().map(turned).collect(),
    );
    Ok((map?, poses.iter().map(|pose| stored_from_visit * pose).collect()))
}

/// What one camera of the visit says about its frame.
pub(super) struct Fit {
    pub(super) stored_from_visit: Isometry3<f64>,
    /// Landmarks of the visit.
    pub(super) inliers: BTreeSet<usize>,
    is_trusted: bool,
    pub(super) is_displaced: bool,
    /// The stored landmarks that the inliers match, if their place is in the camera's view.
    originals_in_view: Vec<usize>,
}

impl Fit {
    /// Whether the camera looks at the place where the map has these landmarks, and they are gone from there.
    /// A look-alike, such as the next door, is a second copy: the first is still there, or out of view.
    pub(super) fn has_left_its_place(&self, is_seen_again: &[bool]) -> bool {
        let in_view = self.originals_in_view.len();
        let still_there = self.originals_in_view.iter().filter(|it| is_seen_again[**it]).count();
        self.inliers.len() < 2 * in_view
            && (still_there as f64) < STILL_THERE_SHARE * in_view as f64
    }
}

/// `None` unless the camera's view of these landmarks gives a pose in the stored map.
pub(super) fn fit(
    stored: &PreparedMap,
    visit: &LandmarkMap,
    landmarks: &[usize],
    pose: &Isometry3<f64>,
) -> Option<Fit> {
    let (lens, center) = (camera(640, 640), Point3::from(pose.translation.vector));
    let pixel = |&landmark: &usize| {
        let at = point(&visit.positions()[landmark]);
        let is_facing = view_direction(visit, landmark)
            .is_none_or(|side| side.angle(&(center - at).cast()) < SIDE_DEG_MAX.to_radians());
        let pixel = lens.project(&pose.inverse_transform_point(&at).coords)?;
        (is_facing && lens.contains(pixel)).then_some((landmark, pixel.map(to_f32)))
    };
    let (seen, keypoints): (Vec<_>, Vec<_>) =
        landmarks.iter().filter_map(pixel).take(KEYPOINTS_MAX).unzip();
    let descriptors = seen.iter().flat_map(|landmark| visit.descriptor(*landmark)).copied();
    let features = Features::of_kind(visit.feature_kind(), keypoints, descriptors.collect());
    let query = Query::new(features.ok()?, lens.clone(), 0.0, None).ok()?;
    let found = localize(&query, stored, None, &LocalizeConfig::default(), 0).ok()?;
    let offsets_deg = found.inliers.iter().map(|&(keypoint, landmark)| {
        let copies = [&visit.positions()[seen[keypoint]], &stored.positions()[landmark]];
        let [new, old] = copies.map(|at| point(at) - center);
        new.angle(&old).to_degrees()
    });
    let distances_m =
        found.inliers.iter().map(|it| (point(&visit.positions()[seen[it.0]]) - center).norm());
    let shift_m = (found.anchor_from_camera.translation.vector - center.coords).norm();
    let is_in_view = |&landmark: &usize| {
        let at = pose.inverse_transform_point(&point(&stored.positions()[landmark]));
        lens.project(&at.coords).is_some_and(|pixel| lens.contains(pixel))
    };
    Some(Fit {
        originals_in_view: found.inliers.iter().map(|it| it.1).filter(is_in_view).collect(),
        stored_from_visit: found.anchor_from_camera * pose.inverse(),
        inliers: found.inliers.iter().map(|(keypoint, _)| seen[*keypoint]).collect(),
        is_trusted: Trust::of(&query, stored, &found).trusted,
        is_displaced: OFFSET_DEG.contains(&median(offsets_deg.collect())?)
            && shift_m < SHIFT_SHARE_MAX * median(distances_m.collect())?,
    })
}

pub(super) fn point(position: &[f32; 3]) -> Point3<f64> {
    position.map(f64::from).into()
}
