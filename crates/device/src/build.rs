//! Builds a landmark map from tracked frames, in short steps.
//!
//! A step extracts one frame, probes a few pairs, matches one pair, or triangulates. Between steps the caller
//! reports progress, gives its thread to others, or stops.
//!
//! Not here: the algorithms (`mapping`), reading the map that is extended.

use std::collections::VecDeque;

use anchorhold_localization::{
    FeatureError, FeatureKind, FrameFault, Gravity, LandmarkMap, check_tracked_frame,
};
use anchorhold_mapping::{
    MapError, Pair, Triangulated, View, candidate_pairs, choose_pairs,
    drop_surroundings_before_jump, extend_map, is_full, mark_surroundings, thin_map, triangulate,
};
use anchorhold_proto::convert::vector_to_wire;
use anchorhold_proto::limits::{BUILD_KEYPOINTS_MAX, FEATURE_MAP_BYTES_MAX, LANDMARK_MAP_FORMAT};
use anchorhold_proto::{Failure, FieldError, Reason, v1};
use nalgebra::{Isometry3, Vector3};

use crate::aliked_part::add_to_part;
use crate::convert::{
    BuildMapSpec, MapParts, TrackedFrame, build_map_from_wire, kind_to_wire, landmarks_max,
};
use crate::frame::{FRAME_KEYPOINTS_MAX, extract};
use crate::jpeg;

/// Keypoints that are extracted from each frame, at most. More cost time and add no accuracy.
const EXTRACTED_KEYPOINTS_MAX: usize = 2_000;
const PROBES_PER_STEP: usize = 16;
/// Frames that are all this close to the first one show no depth.
const MOTION_M_MIN: f64 = 0.01;
/// Directions of gravity that differ by more contradict each other.
const GRAVITY_ERROR_DEG_MAX: f64 = 10.0;
/// A place that is seen from further away suggests poses in another unit.
const VIEWING_DISTANCE_M_MAX: f64 = 40.0;
/// A narrower arc gets a warning.
const VIEW_ARC_DEG_MIN: f64 = 15.0;
/// A map holds the surroundings if it uses this many frames more than show the anchor.
const SURROUNDINGS_FRAMES_MIN: usize = 8;
/// A capture has this many frames on its arc, at most. Those beyond fill the map, also if they show the anchor.
const ARC_FRAMES_MAX: usize = 16;
/// The warning for an extension that has dropped stored landmarks.
pub(crate) const THINNED: &str = "the map was full, so some of its landmarks were dropped, and a weak view \
                                  may no longer be found: map the place as several anchors";

/// What the next step does, once all frames are extracted.
enum Stage {
    Extracting,
    /// With the pairs that are left.
    Probing(VecDeque<[usize; 2]>),
    Matching,
    /// It has ended, with a map or an error.
    Done,
}

/// A build that has passed the checks that take no time.
pub struct Build {
    /// Sentences for the user, which the summary gets.
    pub warnings: Vec<String>,
    /// Those that are not extracted yet, each with its index in the request.
    frames: VecDeque<(usize, TrackedFrame)>,
    /// The extracted frames with their pixels, if the caller wants them.
    kept: Option<Vec<TrackedFrame>>,
    tracking_from_anchor: Isometry3<f64>,
    stored: Option<MapParts>,
    /// In the anchor's frame.
    gravity: Option<Gravity>,
    /// How many landmarks of the frames' kind fit in a map.
    room: usize,
    stage: Stage,
    views: Vec<View>,
    /// The probes, and later the pairs that are matched in full.
    pairs: Vec<Pair>,
    chosen: Vec<[usize; 2]>,
    /// The frames that show the anchor, and all that see a landmark. Known after the last step.
    frames_of_anchor: usize,
    frames_used: usize,
    /// The size of the extended map. The last step finds it if an ALIKED part may follow.
    landmarks_joined: Option<usize>,
}

impl Build {
    /// A build of a new map, or one that extends `stored`.
    ///
    /// # Errors
    /// If the poses, or the kind of features, cannot give a map.
    pub fn new(mut spec: BuildMapSpec, stored: Option<MapParts>) -> Result<Self, Failure> {
        let mut warnings = Vec::new();
        let numbers = keep_tracked(&mut spec.frames, &mut warnings)?;
        let place = |frame: &TrackedFrame| frame.tracking_from_camera.translation.vector;
        let first = &spec.frames[0];
        if spec.frames.iter().all(|frame| (place(frame) - place(first)).norm() < MOTION_M_MIN) {
            return Err(refusal(MapError::NoBaseline));
        }
        let mut gravity = mean_gravity(&spec, &mut warnings);
        if let Some(MapParts { first: map, gravity: stored_gravity, .. }) = &stored {
            let kind = map.feature_kind();
            if ![kind, FeatureKind::AlikedT16].contains(&first.query.features().feature_kind()) {
                let problem = format!("must be that of the map that is extended, {kind}");
                let error = FieldError::invalid("frames[0].descriptor_kind", problem);
                return Err(error.into());
            }
            if gravity.zip(*stored_gravity).is_some_and(|(new, old)| contradicts(&new.down(), old))
            {
                let message = "`tracking_from_anchor` tilts the frames against the gravity of the map \
                               that is extended: resolve the anchor again";
                return Err(Failure::new(Reason::PosesInconsistent, message));
            }
            gravity = stored_gravity.or(gravity);
        }
        Ok(Self {
            warnings,
            room: landmarks_max(first.query.features().feature_kind()),
            frames: numbers.into_iter().zip(spec.frames).collect(),
            kept: None,
            tracking_from_anchor: spec.tracking_from_anchor,
            stored,
            gravity,
            stage: Stage::Extracting,
            views: Vec::new(),
            pairs: Vec::new(),
            chosen: Vec::new(),
            frames_of_anchor: 0,
            frames_used: 0,
            landmarks_joined: None,
        })
    }

    /// Keeps the frames' pixels for [`Self::take_frames`].
    #[must_use]
    pub fn keeping_frames(self) -> Self {
        Self { kept: Some(Vec::new()), ..self }
    }

    /// Does the next step. The last one returns the landmarks, for [`Self::respond`].
    ///
    /// # Errors
    /// If the frames give no map, or the build has ended.
    pub fn step(&mut self) -> Result<Option<Triangulated>, Failure> {
        self.stage = match std::mem::replace(&mut self.stage, Stage::Done) {
            Stage::Extracting => match self.frames.pop_front() {
                Some((at, frame)) => self.add_view(at, frame).map(|()| Stage::Extracting)?,
                None => Stage::Probing(candidate_pairs(&self.views).into()),
            },
            Stage::Probing(left) if left.is_empty() => {
                let probes = std::mem::take(&mut self.pairs);
                self.chosen = choose_pairs(&self.views, &probes).map_err(refusal)?;
                Stage::Matching
            }
            Stage::Probing(mut left) => {
                let batch = left.drain(..left.len().min(PROBES_PER_STEP));
                self.pairs.extend(batch.map(|pair| Pair::probe(&self.views, pair)));
                Stage::Probing(left)
            }
            Stage::Matching => {
                let Some(&pair) = self.chosen.get(self.pairs.len()) else {
                    return self.triangulate().map(Some).map_err(refusal);
                };
                self.pairs.push(Pair::new(&self.views, pair));
                Stage::Matching
            }
            Stage::Done => return Err(Failure::new(Reason::FieldInvalid, "the build has ended")),
        };
        Ok(None)
    }

    /// Does all steps at once, and responds.
    ///
    /// # Errors
    /// If the frames give no map.
    pub fn run(mut self) -> Result<v1::BuildMapResponse, Failure> {
        loop {
            if let Some(built) = self.step()? {
                return self.respond(built, None);
            }
        }
    }

    /// Roughly the share of the work that is done, from 0 to 1.
    pub fn progress(&self) -> f64 {
        let share = |done: usize, all: usize| done as f64 / all.max(1) as f64;
        match self.stage {
            Stage::Extracting => {
                0.5 * share(self.views.len(), self.views.len() + self.frames.len())
            }
            Stage::Probing(_) => 0.5,
            Stage::Matching => 0.55 + 0.3 * share(self.pairs.len(), self.chosen.len()),
            Stage::Done => 1.0,
        }
    }

    /// The frames that were used, with pixels in place of JPEG files. The surroundings of a new map have no
    /// pixels, so that its ALIKED part spends its time and room on the anchor.
    pub fn take_frames(&mut self) -> Vec<TrackedFrame> {
        self.kept.take().unwrap_or_default()
    }

    /// The pairs of those frames that were matched.
    pub fn chosen_pairs(&self) -> &[[usize; 2]] {
        &self.chosen
    }

    /// How many ALIKED landmarks fit beside these and the stored ones.
    pub fn aliked_room(&self, built: &Triangulated) -> usize {
        let landmarks = self.landmarks_joined.unwrap_or(built.map.len());
        MapParts::aliked_max(built.map.feature_kind(), landmarks.min(self.room_beside_aliked()))
    }

    fn has_surroundings(&self) -> bool {
        self.frames_of_anchor + SURROUNDINGS_FRAMES_MIN <= self.frames_used
    }

    /// Surroundings can fill any map, so they leave a quarter of it to an ALIKED part.
    fn room_beside_aliked(&self) -> usize {
        let is_long = ARC_FRAMES_MAX + SURROUNDINGS_FRAMES_MIN <= self.frames_used;
        if is_long || self.has_surroundings() { self.room * 3 / 4 } else { self.room }
    }

    fn triangulate(&mut self) -> Result<Triangulated, MapError> {
        let (mut views, origin) = (std::mem::take(&mut self.views), self.tracking_from_anchor);
        // The origin of the tracking frame stands for an anchor that was not placed.
        if origin != Isometry3::identity() {
            mark_surroundings(&mut views, &origin);
        }
        // Each round removes the pairs across one jump, so the next finds a later one.
        let drop_next = || drop_surroundings_before_jump(&mut views, &mut self.pairs);
        if let Some(dropped) = std::iter::from_fn(drop_next).last() {
            self.chosen.retain(|[earlier, _]| dropped <= *earlier);
            self.warnings.push(format!(
                "the first {dropped} frames were left out, because their poses do not fit the later \
                 ones, as after a jump of the tracking"
            ));
        }
        let is_surroundings = Vec::from_iter(views.iter().map(View::is_surroundings));
        let built = triangulate(views, &self.pairs, &origin, self.room, &|_, _| ())?;
        self.frames_of_anchor = is_surroundings.iter().filter(|it| !**it).count();
        self.frames_used = built.summary.photos_used;
        if self.has_surroundings() && self.stored.is_none() {
            let frames = self.kept.iter_mut().flatten().zip(is_surroundings);
            frames.filter(|it| it.1).for_each(|(frame, _)| frame.pixels.clear());
        }
        if let Some(MapParts { first, .. }) = &self.stored
            && self.kept.is_some()
            && first.feature_kind() == built.map.feature_kind()
        {
            let (joined, _) = extend_map(first, &built.map, &built.poses, self.room)?;
            self.landmarks_joined = Some(joined.len());
        }
        Ok(built)
    }

    fn add_view(&mut self, at: usize, mut frame: TrackedFrame) -> Result<(), Failure> {
        if !frame.jpeg.is_empty() {
            let pixels = jpeg::decode(&std::mem::take(&mut frame.jpeg));
            frame.pixels =
                pixels.map_err(|error| error.within(format_args!("frames[{at}]")))?.into();
        }
        let count = self.views.len() + 1 + self.frames.len();
        let extracted_max = (BUILD_KEYPOINTS_MAX / count).min(EXTRACTED_KEYPOINTS_MAX);
        self.views.push(view(at, &frame, extracted_max).map_err(refusal)?);
        if let Some(kept) = &mut self.kept {
            kept.push(frame);
        }
        Ok(())
    }

    /// Joins the stored map and the new parts. Also returns the landmarks of the frames' kind, and how many
    /// of them are new.
    fn join(
        &mut self,
        map: LandmarkMap,
        aliked: Option<LandmarkMap>,
        poses: &[Isometry3<f64>],
    ) -> Result<(MapParts, usize, usize), FeatureError> {
        let (kind, gravity) = (map.feature_kind(), self.gravity);
        let has_aliked =
            aliked.is_some() || self.stored.as_ref().is_some_and(|it| it.aliked.is_some());
        let room = if has_aliked { self.room_beside_aliked() } else { self.room };
        let ((first, added), stored_aliked) = match self.stored.clone() {
            Some(stored) if stored.first.feature_kind() != kind => {
                let mut parts = MapParts { gravity, ..stored };
                let added = add_to_part(&mut parts, Some(map), poses, &mut self.warnings)?;
                let landmarks = parts.aliked.as_ref().map_or(0, LandmarkMap::len);
                return Ok((parts, landmarks, added));
            }
            Some(stored) => {
                // A new ALIKED part does not get its room from stored landmarks.
                let needs_all = stored.aliked.is_none() && is_full(&stored.first, room);
                let room =
                    if needs_all { self.room } else { room.max(stored.first.len()).min(self.room) };
                let (first, added) = extend_map(&stored.first, &map, poses, room)?;
                if first.len() - added < stored.first.len() {
                    self.warnings.push(THINNED.to_owned());
                }
                ((first, added), stored.aliked)
            }
            None => ((thin_map(&map, room)?, map.len().min(room)), None),
        };
        let landmarks = first.len();
        let mut parts = MapParts { first, aliked: stored_aliked, gravity };
        add_to_part(&mut parts, aliked, poses, &mut self.warnings)?;
        Ok((parts, landmarks, added))
    }

    /// The response, without an etag. `aliked` is a further part from the same frames.
    ///
    /// # Errors
    /// If the landmarks do not make a valid map.
    pub fn respond(
        mut self,
        built: Triangulated,
        aliked: Option<LandmarkMap>,
    ) -> Result<v1::BuildMapResponse, Failure> {
        let Triangulated { map, summary, arc, poses } = built;
        let (parts, landmarks, added) = self.join(map, aliked, &poses).map_err(refusal)?;
        if VIEWING_DISTANCE_M_MAX < summary.viewing_distance_m {
            self.warnings.push(format!(
                "the place is {:.0} m from the camera: if it is not, the poses are not in meters",
                summary.viewing_distance_m
            ));
        }
        if arc.angle_deg < VIEW_ARC_DEG_MIN && self.stored.is_none() && !self.has_surroundings() {
            self.warnings.push(format!(
                "the frames cover an arc of {:.0}°, and in a room the anchor is seldom found from over \
                 15° outside it: move around it by 30° or more",
                arc.angle_deg
            ));
        }
        let count = |count: usize| u32::try_from(count).unwrap_or(u32::MAX);
        let summary = v1::MapSummary {
            frames: count(summary.photos),
            frames_used: count(summary.photos_used),
            landmarks: count(landmarks),
            landmarks_added: count(added),
            reprojection_error_px: summary.reprojection_error_px,
            viewing_distance_m: summary.viewing_distance_m,
            view_arc_deg: arc.angle_deg,
            view_direction: Some(vector_to_wire(&arc.direction)),
            gravity: self.gravity.map(|gravity| vector_to_wire(&gravity.down())),
            poses_refined: summary.poses_refined,
            warnings: [self.warnings, summary.warnings].concat(),
            descriptor_kinds: parts.iter().map(|part| kind_to_wire(part.feature_kind())).collect(),
        };
        let feature_map = Some(parts.to_wire());
        Ok(v1::BuildMapResponse { feature_map, summary: Some(summary), etag: String::new() })
    }
}

fn refusal(error: impl Into<MapError>) -> Failure {
    let error = error.into();
    let reason = match error {
        MapError::NoBaseline => Reason::TooLittleMotion,
        MapError::TooFewLandmarks(_) | MapError::Blank { .. } => Reason::TooFewFeatures,
        MapError::WrongConvention(_) | MapError::InconsistentPoses { .. } => {
            Reason::PosesInconsistent
        }
        MapError::Features(error) => return FieldError::invalid("frames", error).into(),
    };
    Failure::new(reason, error.to_string())
}

/// Checks the request of a build, and its JPEG files without decoding them. It copies megabytes.
///
/// # Errors
/// [`FieldError`] with a path within the request.
pub fn check_request(request: &v1::BuildMapRequest) -> Result<BuildMapSpec, FieldError> {
    for (at, frame) in request.frames.iter().enumerate() {
        jpeg::check(frame).map_err(|error| error.within(format_args!("frames[{at}]")))?;
    }
    build_map_from_wire(request)
}

/// Decodes the map that a build extends.
///
/// # Errors
/// On `extend_anchor_id`, if it is no `LandmarkMap`.
pub fn stored_map(map: &v1::FeatureMap) -> Result<MapParts, FieldError> {
    let problem = "the anchor's feature map is not a LandmarkMap, so it cannot be extended";
    let is_ours = map.format == LANDMARK_MAP_FORMAT && map.content.len() <= FEATURE_MAP_BYTES_MAX;
    let decoded = is_ours.then(|| MapParts::from_wire(&map.content).ok()).flatten();
    decoded.ok_or_else(|| FieldError::invalid("extend_anchor_id", problem))
}

/// Drops the frames of a session that did not track yet. Returns the indexes of the others.
fn keep_tracked(
    frames: &mut Vec<TrackedFrame>,
    warnings: &mut Vec<String>,
) -> Result<Vec<usize>, Failure> {
    let (count, mut numbers) = (frames.len(), Vec::new());
    for (at, frame) in std::mem::take(frames).into_iter().enumerate() {
        match check_tracked_frame(&frame.query) {
            Ok(()) => {
                numbers.push(at);
                frames.push(frame);
            }
            Err(FrameFault::NotTracking) => {}
            Err(fault) => {
                let error = FieldError::invalid(format!("frames[{at}].camera"), fault);
                return Err(error.into());
            }
        }
    }
    if frames.len() < count {
        let (dropped, why) = (count - frames.len(), FrameFault::NotTracking);
        let message = format!("{dropped} of {count} frames cannot be used: {why}");
        if frames.len() < 2 {
            return Err(Failure::new(Reason::PosesInconsistent, message));
        }
        warnings.push(message);
    }
    Ok(numbers)
}

fn view(at: usize, frame: &TrackedFrame, extracted_max: usize) -> Result<View, FeatureError> {
    let camera = frame.query.camera();
    let extracted = extract(camera, &frame.pixels, extracted_max)?;
    let features = extracted.as_ref().unwrap_or(frame.query.features());
    let (name, pose) = (format!("frames[{at}]"), frame.tracking_from_camera);
    Ok(View::new(name, camera.clone(), pose, features, FRAME_KEYPOINTS_MAX)?
        .of_pixels(&frame.pixels))
}

/// The frames' gravity in the anchor's frame, unless they disagree about it.
fn mean_gravity(spec: &BuildMapSpec, warnings: &mut Vec<String>) -> Option<Gravity> {
    let down = |frame: &TrackedFrame| {
        let anchor_from_camera = spec.tracking_from_anchor.inv_mul(&frame.tracking_from_camera);
        Some(anchor_from_camera * frame.query.gravity()?.down())
    };
    let downs: Vec<_> = spec.frames.iter().filter_map(down).collect();
    let mean = Gravity::new(downs.iter().sum::<Vector3<f64>>().into()).ok();
    let agreed = mean.filter(|mean| !downs.iter().any(|down| contradicts(down, *mean)));
    if agreed.is_none() && !downs.is_empty() {
        warnings.push(
            "the frames disagree about gravity, so theirs is ignored: give it in each camera's \
             frame, with the same axes as its pose"
                .to_owned(),
        );
    }
    agreed
}

fn contradicts(down: &Vector3<f64>, gravity: Gravity) -> bool {
    GRAVITY_ERROR_DEG_MAX < down.angle(&gravity.down()).to_degrees()
}

#[cfg(test)]
mod tests;
