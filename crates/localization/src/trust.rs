//! Decides whether an accepted pose is safe to show, or is weak, or may be one repeat off on a pattern.
//!
//! One frame of wallpaper fits every repeat, so the inliers cannot tell. If the user points the
//! camera at the anchor, a pose that is one repeat off puts it outside the image or at its edge, and the
//! same pose shifted by a repeat faces it better. But the user may point at a copy, so among repeats
//! the pose must also recognize something unique.
//!
//! Not here: refusing poses (`localize`). A pose that is not trusted is still returned.

mod image_repeats;
mod keypoint_grid;
mod layers;
pub(crate) mod repeats;
mod support;
mod unique;

use nalgebra::{Isometry3, Translation3, Vector3};

use self::keypoint_grid::KeypointGrid;
use self::repeats::Repeats;
use self::support::{Count, Support};
use self::unique::Repeat;
use crate::pose::median;
use crate::random::scattered;
use crate::{Camera, FeatureKind, Localization, PreparedMap, Query, check_tracked_frame};

/// A pose with fewer inliers is not trusted: wrong ones with up to 20 have passed every other test.
const INLIERS_MIN: usize = 25;
/// But in a small map one inlier for this many landmarks is enough.
const SMALL_MAP_LANDMARKS_PER_INLIER: usize = 14;
/// The anchor is in view within this share of the image's width and height. Poses that are one repeat
/// off often put it at the very edge.
const IN_VIEW_SHARE: f64 = 0.85;
/// Otherwise the image must hold most of the map; or much of it, with its middle in this share of the
/// image.
const MOST_MAP_SHARE: f64 = 0.7;
const MUCH_MAP_SHARE: f64 = 0.4;
const CENTER_SHARE: f64 = 0.5;
/// Or the map covers this share of the keypoints, and is larger than one view or has this many inliers.
const KEYPOINT_SHARE_MIN: f64 = 0.75;
const STRONG_INLIERS: usize = 150;
/// Coverage is counted in a grid of this many cells a side.
const GRID_CELLS: u32 = 8;
/// Landmarks with which shifted poses are compared.
const SAMPLE_MAX: usize = 1_024;
/// A landmark is recognized by a similar keypoint within this share of the image's longer side.
const RADIUS_SHARE: f64 = 0.01;
/// A shifted pose is a rival if it recognizes this share of what the pose does, beyond chance.
const RIVAL_SUPPORT_MIN: f64 = 0.35;
/// With this share it is a repeat. Beyond this share of the anchor's distance a repeat is seen from
/// another angle, so each one is a rival.
const REPEAT_SUPPORT_MIN: f64 = 0.1;
const FAR_SHIFT_SHARE: f64 = 0.25;
/// Shifts within this share of the anchor's distance are one repeat.
const SAME_SHIFT_SHARE: f64 = 0.005;
/// The pose must face the anchor by this much better than every rival, and at half its angle.
const FACING_MARGIN_DEG: f64 = 10.0;
/// A pose with fewer inliers may mix the matches of several repeats. It must have no rival at all,
/// not even one with this lower support.
const WEAK_INLIERS: usize = 40;
const WEAK_RIVAL_SUPPORT_MIN: f64 = 0.25;
/// An anchor lies in its map if this many landmarks are within this share of the map's radius.
const NEAR_LANDMARKS_MIN: usize = 3;
const NEAR_RADIUS_SHARE: f64 = 0.5;
/// ALIKED also matches a place that is only alike. There most matches fit a pose loosely or not at all,
/// while other light only makes them fewer. So its poses need this many inliers, and this share of the
/// matches must be within this share of the image's longer side: 2 of 640 pixels.
const ALIKED_INLIERS_MIN: usize = 40;
const ALIKED_CLOSE_MATCHES_MIN: f64 = 0.5;
const ALIKED_CLOSE_SHARE: f64 = 1.0 / 320.0;
/// A landmark in the image is expected to match within this angle of its view direction.
const EXPECTED_DEG_MAX: f64 = 15.0;
/// A pose needs one inlier for this many expected landmarks, or this many inliers. Poses at the wrong
/// door of a real corridor have reached one for 27.
const EXPECTED_PER_INLIER_MAX: usize = 20;
const RECOGNIZED_INLIERS: usize = 40;

/// How far a pose can be relied on.
#[derive(Clone, Copy, Debug, PartialEq)]
#[non_exhaustive]
pub struct Trust {
    /// The share of the map's landmarks that the pose projects into the image, `[0, 1]`.
    pub map_share_in_view: f64,
    /// False if the pose has few inliers, or could be one repeat off or that of a look-alike.
    pub trusted: bool,
    /// Why it is not trusted.
    pub doubt: Option<Doubt>,
}

/// Why a pose is not trusted. The texts are for the user of an app.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum Doubt {
    /// The pose puts the anchor outside the image, or at its edge.
    #[error(
        "the anchor is outside the image or at its edge, and on a repeating pattern the pose could be \
         one repeat off: point the camera at the anchor"
    )]
    OutOfView,
    /// A pose one repeat away fits the image too.
    #[error(
        "the pattern repeats, and the pose could be one repeat off: point the camera straight at \
         the anchor, with something unique in view"
    )]
    Repeats,
    /// The frame fails [`check_tracked_frame`].
    #[error("the frame's intrinsics or pose cannot be those of a tracked camera")]
    Frame,
    /// The frame matches too few of the landmarks that the pose expects in it, or too few of the matches
    /// of ALIKED features agree with the pose.
    #[error(
        "too little of the image agrees with the map to rule out a place that looks alike: move \
         towards where the anchor was hosted"
    )]
    LookAlike,
    /// The pose has too few inliers.
    #[error("too little of the place is recognized: move closer")]
    FewInliers,
    /// A turned pose fits the recent frames nearly as well, or a shifted one far better.
    #[error("another pose fits what is recognized too: step aside, and show more of the room")]
    Contradicted,
    /// The pose rests on one object of a room, and the anchor is not on that.
    #[error("only one object is recognized, which may have been moved: show more of the room")]
    MayHaveMoved,
}

impl Trust {
    /// Judges a pose that was found for `query` in `map`. The first call for a map searches its
    /// repeats, which takes tens of milliseconds.
    pub fn of(query: &Query, map: &PreparedMap, found: &Localization) -> Self {
        let camera = refined_camera(query, found);
        let (sight, pose) = (Sight { query, map, camera: &camera }, &found.anchor_from_camera);
        let map_share_in_view = sight.map_share(pose);
        let inliers_min = INLIERS_MIN.min(map.len() / SMALL_MAP_LANDMARKS_PER_INLIER);
        let doubt = if check_tracked_frame(query).is_err() {
            Some(Doubt::Frame)
        } else if map.feature_kind() == FeatureKind::AlikedT16 && sight.may_be_look_alike(found) {
            Some(Doubt::LookAlike)
        } else if found.inliers.len() < inliers_min {
            Some(Doubt::FewInliers)
        } else if !recognizes_enough(query, map, found) {
            Some(Doubt::LookAlike)
        } else if is_in_view(query, map, found) {
            (!sight.beats_rivals(found, true)).then_some(Doubt::Repeats)
        } else {
            Some(Doubt::OutOfView)
        };
        Self { map_share_in_view, trusted: doubt.is_none(), doubt }
    }

    /// [`Trust::map_share_in_view`](#structfield.map_share_in_view) alone, which is cheap.
    pub fn share_in_view(query: &Query, map: &PreparedMap, found: &Localization) -> f64 {
        let camera = refined_camera(query, found);
        Sight { query, map, camera: &camera }.map_share(&found.anchor_from_camera)
    }
}

/// Whether a pose has the anchor, or enough of its map, in the image.
pub(crate) fn is_in_view(query: &Query, map: &PreparedMap, found: &Localization) -> bool {
    let camera = refined_camera(query, found);
    let (sight, pose) = (Sight { query, map, camera: &camera }, &found.anchor_from_camera);
    let (middle, target) = middle_and_target(map);
    if sight.is_within(pose, target, IN_VIEW_SHARE) {
        return true;
    }
    let in_view = sight.project(pose, 0..map.len());
    let map_share = in_view.len() as f64 / map.len() as f64;
    let is_much = MUCH_MAP_SHARE <= map_share;
    MOST_MAP_SHARE <= map_share
        || is_much && sight.is_within(pose, middle, CENTER_SHARE)
        || (!is_much || STRONG_INLIERS <= found.inliers.len())
            && KEYPOINT_SHARE_MIN <= sight.coverage(&in_view)
}

/// Whether the frame matches enough of the landmarks that the pose sees from where they were mapped. At a
/// like door further along a corridor, only the door matches. A map without view directions passes.
pub(crate) fn recognizes_enough(query: &Query, map: &PreparedMap, found: &Localization) -> bool {
    let camera = refined_camera(query, found);
    let (sight, pose) = (Sight { query, map, camera: &camera }, &found.anchor_from_camera);
    let (inliers, cosine_min) = (found.inliers.len(), EXPECTED_DEG_MAX.to_radians().cos());
    let faced = (0..map.len()).filter(|landmark| {
        map.view_cosine(*landmark, &pose.translation.vector).is_some_and(|it| cosine_min < it)
    });
    RECOGNIZED_INLIERS <= inliers
        || sight.project(pose, faced).len() <= EXPECTED_PER_INLIER_MAX * inliers
}

/// Whether the image also fits the pose when that is shifted by a repeat.
pub(crate) fn has_repeat(query: &Query, map: &PreparedMap, found: &Localization) -> bool {
    let sight = Sight { query, map, camera: query.camera() };
    !sight.beats_rivals(found, false)
}

/// Whether an anchor at this pixel counts as in view.
pub(crate) fn is_central(camera: &Camera, pixel: [f64; 2]) -> bool {
    is_in_center(camera, pixel, IN_VIEW_SHARE)
}

/// Where the user is taken to point the camera, in the map's frame.
pub(crate) fn target(map: &PreparedMap) -> Vector3<f64> {
    middle_and_target(map).1
}

/// Whether a pixel is in this share of the image's width and height, around its center.
fn is_in_center(camera: &Camera, [x, y]: [f64; 2], share: f64) -> bool {
    let fits = |at: f64, side: u32| (2.0 * at / f64::from(side) - 1.0).abs() < share;
    fits(x, camera.width()) && fits(y, camera.height())
}

fn refined_camera(query: &Query, found: &Localization) -> Camera {
    let refined = query.camera().refined(found.focal_length_px, found.principal_point_px);
    refined.unwrap_or_else(|_| query.camera().clone())
}

/// The pose from which the map appears moved by `shift`.
fn shifted(pose: &Isometry3<f64>, shift: Vector3<f64>) -> Isometry3<f64> {
    Translation3::from(-shift) * pose
}

fn sample(map: &PreparedMap) -> Vec<usize> {
    scattered(map.len()).take(SAMPLE_MAX).collect()
}

/// The middle of the map, and where the user points the camera: at the anchor, or at that middle if
/// the anchor lies outside the map, as the origin of a capture does.
fn middle_and_target(map: &PreparedMap) -> (Vector3<f64>, Vector3<f64>) {
    let sample = sample(map);
    let positions = || sample.iter().map(|&landmark| map.position(landmark));
    let middle = Vector3::from_fn(|axis, _| median(positions().map(|at| at[axis]).collect()));
    let reach = NEAR_RADIUS_SHARE * median(positions().map(|at| (at - middle).norm()).collect());
    let near = positions().filter(|at| at.norm() < reach).count();
    (middle, if NEAR_LANDMARKS_MIN <= near { Vector3::zeros() } else { middle })
}

/// A landmark and the pixel at which it appears.
type Projection = (usize, [f64; 2]);

struct Sight<'a> {
    query: &'a Query,
    map: &'a PreparedMap,
    camera: &'a Camera,
}

impl Sight<'_> {
    fn map_share(&self, pose: &Isometry3<f64>) -> f64 {
        self.project(pose, 0..self.map.len()).len() as f64 / self.map.len() as f64
    }

    fn project(
        &self,
        pose: &Isometry3<f64>,
        landmarks: impl Iterator<Item = usize>,
    ) -> Vec<Projection> {
        let project = |landmark| Some((landmark, self.pixel(pose, self.map.position(landmark))?));
        landmarks.filter_map(project).collect()
    }

    /// Where a point of the map is in the image, if it is.
    fn pixel(&self, pose: &Isometry3<f64>, point: Vector3<f64>) -> Option<[f64; 2]> {
        let pixel = self.camera.project(&pose.inverse_transform_point(&point.into()).coords)?;
        self.camera.contains(pixel).then_some(pixel)
    }

    fn is_within(&self, pose: &Isometry3<f64>, point: Vector3<f64>, share: f64) -> bool {
        self.pixel(pose, point).is_some_and(|pixel| is_in_center(self.camera, pixel, share))
    }

    /// Finds those of `pixels` that are within this share of the image's longer side.
    fn grid_of(&self, pixels: impl Iterator<Item = [f64; 2]>, radius_share: f64) -> KeypointGrid {
        let size_px = [self.camera.width(), self.camera.height()];
        KeypointGrid::new(pixels, size_px, radius_share * self.side_px())
    }

    fn side_px(&self) -> f64 {
        f64::from(self.camera.width().max(self.camera.height()))
    }

    fn keypoints(&self) -> impl Iterator<Item = [f64; 2]> {
        self.query.features().keypoints().iter().map(|pixel| pixel.map(f64::from))
    }

    fn may_be_look_alike(&self, found: &Localization) -> bool {
        let close_px = ALIKED_CLOSE_SHARE * self.side_px();
        let is_close = |&&(keypoint, landmark): &&(usize, usize)| {
            let [u, v] = self.query.features().keypoints()[keypoint].map(f64::from);
            let pixel = self.pixel(&found.anchor_from_camera, self.map.position(landmark));
            pixel.is_some_and(|[x, y]| (x - u).hypot(y - v) < close_px)
        };
        let close = found.inliers.iter().filter(is_close).count() as f64;
        found.inliers.len() < ALIKED_INLIERS_MIN
            || close < ALIKED_CLOSE_MATCHES_MIN * found.matches as f64
    }

    /// The share of the keypoints that lie in a grid cell with a landmark.
    fn coverage(&self, in_view: &[Projection]) -> f64 {
        let index = |at: f64, side: u32| {
            let starts = (1..GRID_CELLS).map(|cell| f64::from(cell * side) / f64::from(GRID_CELLS));
            starts.filter(|start| *start <= at).count()
        };
        let bit = |[x, y]: [f64; 2]| {
            let (column, row) = (index(x, self.camera.width()), index(y, self.camera.height()));
            1_u64 << (row * GRID_CELLS as usize + column)
        };
        let cells = in_view.iter().fold(0, |cells, (_, pixel)| cells | bit(*pixel));
        let covered = self.keypoints().filter(|pixel| cells & bit(*pixel) != 0).count();
        covered as f64 / self.query.features().len() as f64
    }

    /// Whether the pose faces the anchor clearly better than each shifted pose that fits the image too,
    /// and recognizes something that they do not. Unless the user `is_pointing` at the anchor, there must
    /// be no such pose.
    fn beats_rivals(&self, found: &Localization, is_pointing: bool) -> bool {
        let Self { query, map, camera } = *self;
        let (pose, sample) = (&found.anchor_from_camera, sample(map));
        let radius_px = RADIUS_SHARE * self.side_px();
        let mut shifts = image_repeats::find(query, map, camera, found, &sample, radius_px);
        let Repeats { shifts: mapped, are_loose, .. } = map.repeats();
        // Loose repeats come last. They are no rivals, but can show a copy.
        let rivals = shifts.len() + if *are_loose { 0 } else { mapped.len() };
        shifts.extend(mapped);
        if shifts.is_empty() {
            return true;
        }
        if !are_loose && layers::are_mixed(self, found) {
            return false;
        }
        let grid = self.grid_of(self.keypoints(), RADIUS_SHARE);
        let support = Support::new(self, &grid, pose, &sample);
        let (is_weak, target) = (found.inliers.len() < WEAK_INLIERS, target(map));
        let distance_m = (pose.translation.vector - target).norm();
        let is_far = |shift: Vector3<f64>| FAR_SHIFT_SHARE * distance_m < shift.norm();
        let is_rival = |count: &Count| {
            let share_min = if is_far(count.shift) {
                REPEAT_SUPPORT_MIN
            } else if is_weak {
                WEAK_RIVAL_SUPPORT_MIN
            } else {
                RIVAL_SUPPORT_MIN
            };
            support.fits(count, share_min)
        };
        let facing_deg = |pose: &Isometry3<f64>| {
            pose.inverse_transform_point(&target.into()).coords.angle(&Vector3::z()).to_degrees()
        };
        let beaten_deg = facing_deg(pose) + facing_deg(pose).max(FACING_MARGIN_DEG);
        let is_faced = |shift: Vector3<f64>| facing_deg(&shifted(pose, shift)) <= beaten_deg;
        let (mut counts, mut has_rival) = (Vec::new(), false);
        for (at, shift) in shifts.iter().enumerate().flat_map(|(at, it)| [(at, *it), (at, -it)]) {
            let count = support.count(shift);
            // A pattern that repeats to one side is taken to repeat to the other, where it may be too far
            // or too oblique to be recognized.
            let is_unbeaten = is_weak || !is_pointing || is_faced(shift) || is_faced(-shift);
            if at < rivals && (is_unbeaten || !has_rival) && is_rival(&count) {
                if is_unbeaten {
                    return false;
                }
                has_rival = true;
            }
            counts.push(count);
        }
        // A copy at the image's edge shows the pattern too. It needs less if the map repeats likewise.
        let shows_copy = |count: &Count| {
            let is_mapped = mapped.iter().any(|it| [*it, -it].contains(&count.shift));
            let needs_less = is_mapped && is_far(count.shift);
            let share_min = if needs_less { REPEAT_SUPPORT_MIN } else { RIVAL_SUPPORT_MIN };
            support.fits_in_view(count, share_min)
        };
        if !(has_rival || counts.iter().any(shows_copy) || is_pointing && self.is_in_tile(pose)) {
            return true;
        }
        let mut repeats = Vec::<Repeat>::new();
        for count @ &Count { shift, .. } in &counts {
            let is_new = |it: &Repeat| SAME_SHIFT_SHARE * distance_m < (it.shift - shift).norm();
            if repeats.iter().all(is_new) && support.fits_in_view(count, REPEAT_SUPPORT_MIN) {
                repeats.push(Repeat { shift, is_strong: support.fits(count, RIVAL_SUPPORT_MIN) });
            }
        }
        unique::has_patch(self, &grid, pose, &repeats)
    }

    /// Whether the map's opposite edges are alike, and the image is too narrow to hold the anchor's copy on
    /// either side. The map may then be one large tile, whose repeat the image cannot show.
    fn is_in_tile(&self, pose: &Isometry3<f64>) -> bool {
        let is_hidden = |shift: Vector3<f64>| self.pixel(pose, target(self.map) + shift).is_none();
        self.map.repeats().spans.iter().any(|it| is_hidden(*it) && is_hidden(-it))
    }

    /// The keypoint by which a landmark is recognized.
    fn keypoint_of(&self, &(landmark, pixel): &Projection, grid: &KeypointGrid) -> Option<usize> {
        let (seen, mapped) = (self.query.descriptors(), self.map.index().targets());
        grid.near(pixel).find(|keypoint| seen.unlikeness(*keypoint, mapped, landmark) < 1.0)
    }
}
