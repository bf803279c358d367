//! Picks the frames for hosting from their poses.
//!
//! Invariant: the frames fit one request to build a map, also as raw pixels in JSON. Only JPEG files of over
//! 780 kB each can exceed that. The other SDKs have the same rules, which `sdk/traces` specifies.

mod motion;

use std::time::Duration;

use anchorhold_proto::limits::{BUILD_FRAMES_MAX, BUILD_KEYPOINTS_MAX, IMAGE_SIDE_PX_MIN};
use bytes::Bytes;
use nalgebra::{Isometry3, Point3, Vector3};

use crate::frame::{has_one_focal_length, is_near, isometry, shrink_frame};
use crate::{Axes, v1};
use motion::Motion;

/// Seen from the anchor, the frames of the arc are at least this far apart.
const STEP_DEG: f64 = 3.0;
const ARC_FRAMES_MAX: usize = 16;
const ARC_FRAMES_ENOUGH: f64 = 8.0;
const ARC_DEG_ENOUGH: f64 = 30.0;
/// A frame of the surroundings is this far from the last kept frame, or turned this much.
const SURROUNDINGS_STEP_M: f64 = 0.15;
const SURROUNDINGS_STEP_DEG: f64 = 10.0;
const SURROUNDINGS_MAX: usize = BUILD_FRAMES_MAX - ARC_FRAMES_MAX;
const SURROUNDINGS_ENOUGH: usize = 24;
/// Until the anchor is placed, tracked frames are this far apart: most users never host.
const UNPLACED_INTERVAL: Duration = Duration::from_millis(350);
/// In Base64, this leaves 110 kB of a message for the poses and the anchor.
const BYTES_MAX: usize = 12_500_000;
/// What a keypoint's coordinates count towards that: JSON has them as text.
const KEYPOINT_BYTES: usize = 32;
const SIDE_PX_MAX: u32 = 640;
const SIDE_STEP_PX: usize = 16;
/// A node extracts no more from an image.
const ARC_KEYPOINTS_MAX: usize = 2_000;
const SURROUNDINGS_KEYPOINTS_MAX: usize =
    (BUILD_KEYPOINTS_MAX - ARC_FRAMES_MAX * ARC_KEYPOINTS_MAX) / SURROUNDINGS_MAX;

/// What the user should do next while hosting.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum CaptureHint {
    /// The anchor is not in the image, or is not placed yet.
    LookAtAnchor,
    /// Frames from other directions are needed.
    MoveSideways,
    /// There are enough frames to host.
    Done,
}

/// Picks the frames for [`crate::Client::host`]. Start it before the user places the anchor.
///
/// It keeps up to 16 frames on an arc around the anchor: a further one must widen the arc, and replaces the
/// one that adds least. Of the other frames it keeps one after each 15 cm or 10°, the newest 48. With these
/// surroundings, the anchor is also found from elsewhere in the room.
#[derive(Clone, Debug)]
pub struct Capture {
    axes: Axes,
    at: Option<Point3<f64>>,
    surroundings_max: usize,
    /// In the order of time.
    kept: Vec<KeptFrame>,
    /// That of the last frame. Until the first, it sees 30° to each side.
    camera: v1::Camera,
    is_in_view: bool,
    /// Whether a frame of the surroundings was dropped for lack of space.
    is_full: bool,
    stage: CaptureStage,
    motion: Motion,
    interruptions: u32,
    /// The time that `track` got last, and what that was at the last kept frame.
    time: Option<Duration>,
    kept_time: Option<Duration>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum CaptureStage {
    Open,
    /// An interruption has dropped the anchor.
    NeedsRescan,
    /// An interruption came after the arc was complete.
    Ended,
}

#[derive(Clone, Debug)]
struct KeptFrame {
    frame: v1::Observation,
    pose: Isometry3<f64>,
    /// Towards the anchor, for a frame of the arc.
    direction: Option<Vector3<f64>>,
}

impl Capture {
    /// An empty capture for frames with these axes.
    pub fn new(axes: Axes) -> Self {
        let (model, params) = ("SIMPLE_PINHOLE".to_owned(), vec![3.0_f64.sqrt(), 1.0, 1.0]);
        Self {
            axes,
            at: None,
            surroundings_max: SURROUNDINGS_MAX,
            kept: Vec::new(),
            camera: v1::Camera { model, width: 2, height: 2, params, ..Default::default() },
            is_in_view: false,
            is_full: false,
            stage: CaptureStage::Open,
            motion: Motion::default(),
            interruptions: 0,
            time: None,
            kept_time: None,
        }
    }

    /// Keeps only frames that show the anchor, so that less of the room is sent.
    #[must_use]
    pub fn without_surroundings(mut self) -> Self {
        self.surroundings_max = 0;
        self.trim();
        self
    }

    /// Sets where the user put the anchor. If it is moved, frames that no longer fit its arc become
    /// surroundings.
    pub fn place(&mut self, at: v1::RigidTransform) {
        if self.stage == CaptureStage::Ended {
            self.clear();
        }
        self.stage = CaptureStage::Open;
        self.at = Some(isometry(at).translation.vector.into());
        for mut kept in std::mem::take(&mut self.kept) {
            if kept.direction.is_some() {
                let camera = kept.frame.camera.as_ref().unwrap_or(&self.camera);
                kept.direction = self.direction(camera, &kept.pose).filter(|it| self.arc_takes(it));
                if kept.direction.is_none() {
                    kept.frame = for_surroundings(kept.frame);
                }
            }
            self.kept.push(kept);
        }
        self.trim();
    }

    /// Call it for every frame of a live session, before [`Capture::wants`], with the frame's time on a
    /// steady clock. It calls [`Capture::interrupt`] if the position jumps. Until the anchor is placed,
    /// it also limits the capture to three frames a second.
    pub fn track(&mut self, tracking_from_camera: v1::RigidTransform, time: Duration) {
        self.time = Some(time);
        let position = isometry(tracking_from_camera).translation.vector;
        if self.motion.advance(position, time.as_secs_f64()) {
            self.interrupt();
        }
    }

    /// Call it when tracking is lost, because later poses may not fit the earlier ones.
    ///
    /// With a complete arc, the capture keeps its frames and takes no more: host them with the pose that
    /// [`Capture::place`] got. Otherwise it drops its frames and its anchor.
    pub fn interrupt(&mut self) {
        self.interruptions = self.interruptions.saturating_add(1);
        self.motion = Motion::default();
        if 1.0 <= self.progress() {
            self.stage = CaptureStage::Ended;
            return;
        }
        if self.at.take().is_some() {
            self.stage = CaptureStage::NeedsRescan;
        }
        self.clear();
    }

    /// How often it was interrupted. When this grows, refresh the session's resolvers.
    pub fn interruptions(&self) -> u32 {
        self.interruptions
    }

    /// Whether an interruption has dropped the anchor. Ask the user to place it again.
    pub fn needs_rescan(&self) -> bool {
        self.stage == CaptureStage::NeedsRescan
    }

    /// Whether [`Capture::add`] would keep a frame with this pose. Ask before acquiring the image.
    pub fn wants(&mut self, tracking_from_camera: v1::RigidTransform) -> bool {
        let pose = isometry(tracking_from_camera);
        let direction = self.direction(&self.camera, &pose);
        self.is_in_view = direction.is_some();
        if self.is_paused() {
            return false;
        }
        direction.is_some_and(|it| self.arc_takes(&it)) || self.surroundings_take(&pose)
    }

    /// Keeps the frame if it has a camera and a pose and [`Capture::wants`] says so, and returns whether it
    /// did. Pixels are shrunk, and only the first keypoints are kept, so give the strongest first.
    pub fn add(&mut self, frame: v1::Observation) -> bool {
        let (Some(camera), Some(tracked)) = (&frame.camera, frame.tracking_from_camera) else {
            return false;
        };
        self.camera.clone_from(camera);
        if !self.wants(tracked) {
            return false;
        }
        let pose = isometry(tracked);
        let direction = self.direction(camera, &pose).filter(|it| self.arc_takes(it));
        let frame = reduced(frame, SIDE_PX_MAX, ARC_KEYPOINTS_MAX);
        let frame = if direction.is_some() { frame } else { for_surroundings(frame) };
        self.kept.push(KeptFrame { frame, pose, direction });
        self.kept_time = self.time;
        let arc = self.arc();
        if ARC_FRAMES_MAX < arc.len() {
            let dropped = least_useful(&arc);
            self.kept.retain(|it| it.direction != dropped);
        }
        self.trim();
        true
    }

    /// The frames of the arc and of the surroundings, in the order of time and with the axes as given.
    pub fn frames(&self) -> Vec<v1::Observation> {
        self.kept.iter().map(|it| it.frame.clone()).collect()
    }

    /// From 0 to 1, which takes 8 frames on an arc of 30°. The surroundings do not count.
    pub fn progress(&self) -> f64 {
        let arc = self.arc();
        (arc.len() as f64 / ARC_FRAMES_ENOUGH).min(arc_deg(&arc) / ARC_DEG_ENOUGH).min(1.0)
    }

    /// For the pose that [`Capture::wants`] or [`Capture::add`] got last.
    pub fn hint(&self) -> CaptureHint {
        if 1.0 <= self.progress() {
            CaptureHint::Done
        } else if self.is_in_view {
            CaptureHint::MoveSideways
        } else {
            CaptureHint::LookAtAnchor
        }
    }

    /// Whether the user should walk and look around: it has fewer than 24 frames of the surroundings, and
    /// takes more.
    pub fn needs_surroundings(&self) -> bool {
        self.stage != CaptureStage::Ended
            && !self.is_full
            && self.surroundings() < SURROUNDINGS_ENOUGH.min(self.surroundings_max)
    }

    fn clear(&mut self) {
        self.kept.clear();
        self.is_full = false;
        self.is_in_view = false;
    }

    fn is_paused(&self) -> bool {
        let waited = self.time.zip(self.kept_time).and_then(|(now, kept)| now.checked_sub(kept));
        let is_early = self.at.is_none() && waited.is_some_and(|it| it < UNPLACED_INTERVAL);
        is_early || self.stage == CaptureStage::Ended
    }

    fn arc(&self) -> Vec<Vector3<f64>> {
        self.kept.iter().filter_map(|it| it.direction).collect()
    }

    fn surroundings(&self) -> usize {
        self.kept.iter().filter(|it| it.direction.is_none()).count()
    }

    /// From a camera to the anchor, if that is in its image. Lens distortion is ignored.
    fn direction(&self, camera: &v1::Camera, pose: &Isometry3<f64>) -> Option<Vector3<f64>> {
        let at = self.at?;
        let [x, y, z]: [f64; 3] = pose.inverse_transform_point(&at).into();
        let (y, z) = if self.axes == Axes::OpenGl { (-y, -z) } else { (y, z) };
        let (fx, fy, cx, cy) = match camera.params[..] {
            [f, cx, cy, ..] if has_one_focal_length(camera) => (f, f, cx, cy),
            [fx, fy, cx, cy, ..] => (fx, fy, cx, cy),
            _ => return None,
        };
        let is_shown = 0.0 < z
            && (0.0..=f64::from(camera.width)).contains(&(fx * x / z + cx))
            && (0.0..=f64::from(camera.height)).contains(&(fy * y / z + cy));
        is_shown.then(|| at.coords - pose.translation.vector)
    }

    fn arc_takes(&self, direction: &Vector3<f64>) -> bool {
        let arc = self.arc();
        let angles = angles_deg(direction, &arc);
        angles.iter().all(|it| STEP_DEG <= *it)
            && (arc.len() < ARC_FRAMES_MAX || Some(&arc_deg(&arc)) < angles.last())
    }

    fn surroundings_take(&self, pose: &Isometry3<f64>) -> bool {
        let is_close = |other| is_near(other, pose, SURROUNDINGS_STEP_M, SURROUNDINGS_STEP_DEG);
        // A pose that is not finite is not close to itself.
        0 < self.surroundings_max
            && is_close(pose)
            && self.kept.last().is_none_or(|last| !is_close(&last.pose))
    }

    /// Drops the oldest surroundings until the frames fit a request.
    fn trim(&mut self) {
        while let Some(oldest) = self.kept.iter().position(|it| it.direction.is_none()) {
            let bytes: usize = self.kept.iter().map(|it| size_bytes(&it.frame)).sum();
            if self.surroundings() <= self.surroundings_max && bytes <= BYTES_MAX {
                return;
            }
            self.kept.remove(oldest);
            self.is_full = true;
        }
    }
}

fn size_bytes(frame: &v1::Observation) -> usize {
    let features = frame.descriptors.len() + frame.keypoints.len() / 2 * KEYPOINT_BYTES;
    frame.pixels.len() + frame.jpeg.len() + features
}

/// Reduces a frame until 48 of it fit beside 16 of its present size.
#[expect(clippy::cast_possible_truncation, clippy::cast_sign_loss, reason = "a side gets shorter")]
fn for_surroundings(frame: v1::Observation) -> v1::Observation {
    let pixels = frame.pixels.len();
    let allowed = BYTES_MAX.saturating_sub(ARC_FRAMES_MAX * pixels) / SURROUNDINGS_MAX;
    let mut side_px = frame.camera.as_ref().map_or(0, |it| it.width.max(it.height));
    if allowed < pixels {
        let exact_px = f64::from(side_px) * (allowed as f64 / pixels as f64).sqrt();
        side_px = (exact_px as usize / SIDE_STEP_PX * SIDE_STEP_PX) as u32;
    }
    reduced(frame, side_px, SURROUNDINGS_KEYPOINTS_MAX)
}

/// A malformed frame stays as it is: the node names the mistake.
fn reduced(mut frame: v1::Observation, side_px_max: u32, keypoints_max: usize) -> v1::Observation {
    let count = frame.keypoints.len() / 2;
    if keypoints_max < count && frame.descriptors.len().is_multiple_of(count) {
        let bytes = frame.descriptors.len() / count * keypoints_max;
        frame.descriptors = Bytes::copy_from_slice(&frame.descriptors[..bytes]);
        frame.keypoints = frame.keypoints[..2 * keypoints_max].to_vec();
    }
    let (width, height) = frame.camera.as_ref().map_or((0, 0), |it| (it.width, it.height));
    let least_px =
        IMAGE_SIDE_PX_MIN.saturating_mul(width.max(height)).div_ceil(width.min(height).max(1));
    shrink_frame(frame, side_px_max.max(least_px))
}

/// The angles between a direction and each of `others`, the smallest first.
fn angles_deg(direction: &Vector3<f64>, others: &[Vector3<f64>]) -> Vec<f64> {
    let angle = |it: &Vector3<f64>| direction.cross(it).norm().atan2(direction.dot(it));
    let mut angles = Vec::from_iter(others.iter().map(|it| angle(it).to_degrees()));
    angles.sort_by(f64::total_cmp);
    angles
}

fn arc_deg(arc: &[Vector3<f64>]) -> f64 {
    arc.iter().flat_map(|it| angles_deg(it, arc)).fold(0.0, f64::max)
}

/// The direction that is nearest to two others, and is no end of the arc.
fn least_useful(arc: &[Vector3<f64>]) -> Option<Vector3<f64>> {
    let widest_deg = arc_deg(arc);
    let gap_deg = |direction: &Vector3<f64>| {
        // The first angle is that to itself.
        let angles = angles_deg(direction, arc);
        if angles.contains(&widest_deg) { f64::INFINITY } else { angles[1] + angles[2] }
    };
    arc.iter().copied().min_by(|a, b| gap_deg(a).total_cmp(&gap_deg(b)))
}

#[cfg(test)]
mod tests {
    use anchorhold_proto::limits::MESSAGE_BYTES_MAX;
    use prost::Message as _;

    use super::*;
    use crate::frame::transform;

    fn frame_at(x: f64) -> v1::Observation {
        let (model, params) = ("PINHOLE".to_owned(), vec![200.0, 200.0, 320.0, 240.0]);
        let camera = v1::Camera { model, width: 640, height: 480, params, ..Default::default() };
        v1::Observation {
            camera: Some(camera),
            tracking_from_camera: Some(transform(&Isometry3::translation(x, 0.0, 0.0))),
            keypoints: vec![1.0; 2 * 5_000],
            descriptors: vec![1; 128 * 5_000].into(),
            ..Default::default()
        }
    }

    #[test]
    fn a_full_capture_of_keypoints_fits_a_request_also_after_the_anchor_has_moved() {
        let mut capture = Capture::new(Axes::OpenCv);
        for start in [0.0, 16.0] {
            capture.place(transform(&Isometry3::translation(start + 12.0, 0.0, 2.0)));
            for step in 0..80 {
                assert!(capture.add(frame_at(start + 0.2 * f64::from(step))));
                let numbers: usize = capture.kept.iter().map(|it| it.frame.keypoints.len()).sum();
                assert!(numbers / 2 <= BUILD_KEYPOINTS_MAX);
            }
        }
        let frames = capture.frames();
        assert_eq!(frames.len(), BUILD_FRAMES_MAX);
        assert!(frames.iter().all(|it| it.descriptors.len() == 64 * it.keypoints.len()));
        let request = v1::BuildMapRequest { frames, ..Default::default() };
        assert!(request.encoded_len() / 3 * 4 < MESSAGE_BYTES_MAX);
    }

    #[test]
    fn a_frame_without_a_finite_pose_or_a_camera_is_not_kept() {
        let mut capture = Capture::new(Axes::OpenCv);
        assert!(!capture.add(frame_at(f64::NAN)));
        assert!(!capture.add(v1::Observation { camera: None, ..frame_at(0.0) }));
        assert!(!capture.add(v1::Observation { tracking_from_camera: None, ..frame_at(0.0) }));
        assert!(capture.add(frame_at(0.0)));
    }
}
