//! Builds a landmark map from tracked frames, in short steps on the localizer's pool.
//!
//! A step extracts one frame, probes a few pairs, matches one pair, or triangulates. Between steps
//! other calls get the thread, and the build ends if its deadline has passed or its caller has left.
//!
//! Not here: the algorithms (`mapping`), reading the map that is extended (`api`).

use std::sync::Arc;

use anchorhold_localization::{
    FeatureError, FeatureKind, FrameFault, Gravity, LandmarkMap, check_tracked_frame,
};
use anchorhold_mapping::{
    Aliked, MapError, Pair, Triangulated, View, candidate_pairs, choose_pairs, extend_map,
    triangulate,
};
use anchorhold_proto::convert::{
    BuildMapSpec, MapParts, TrackedFrame, kind_to_wire, landmarks_max, vector_to_wire,
};
use anchorhold_proto::limits::BUILD_KEYPOINTS_MAX;
use anchorhold_proto::{Failure, FieldError, Reason, v1};
use nalgebra::Vector3;

use super::aliked::{Image, PartBuild, add_to_part};
use super::pool::Turn;
use super::{FRAME_KEYPOINTS_MAX, extract, jpeg};
use crate::protocol::ShardError;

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

/// The map that a build extends.
pub(crate) type StoredMap = MapParts;

/// Why no map was built.
pub(crate) enum BuildError {
    /// There was no thread or no time.
    Pool(ShardError),
    /// The request gives no map.
    Input(Failure),
}

impl From<ShardError> for BuildError {
    fn from(error: ShardError) -> Self {
        Self::Pool(error)
    }
}

impl From<MapError> for BuildError {
    fn from(error: MapError) -> Self {
        let reason = match error {
            MapError::NoBaseline => Reason::TooLittleMotion,
            MapError::TooFewLandmarks(_) | MapError::Blank { .. } => Reason::TooFewFeatures,
            MapError::WrongConvention(_) | MapError::InconsistentPoses { .. } => {
                Reason::PosesInconsistent
            }
            MapError::Features(error) => return error.into(),
        };
        Self::Input(Failure::new(reason, error.to_string()))
    }
}

impl From<FeatureError> for BuildError {
    fn from(error: FeatureError) -> Self {
        Self::Input(FieldError::invalid("frames", error).into())
    }
}

/// A build that has passed the checks that need no thread.
pub(super) struct Build {
    spec: BuildMapSpec,
    /// The index of each frame in the request.
    numbers: Vec<usize>,
    stored: Option<StoredMap>,
    /// In the anchor's frame.
    gravity: Option<Gravity>,
    warnings: Vec<String>,
    /// Set if the map gets an ALIKED part.
    network: Option<Arc<Aliked>>,
}

impl Build {
    pub(super) fn new(
        mut spec: BuildMapSpec,
        stored: Option<StoredMap>,
        network: Option<Arc<Aliked>>,
    ) -> Result<Self, BuildError> {
        let mut warnings = Vec::new();
        let numbers = keep_tracked(&mut spec.frames, &mut warnings)?;
        let place = |frame: &TrackedFrame| frame.tracking_from_camera.translation.vector;
        let first = &spec.frames[0];
        if spec.frames.iter().all(|frame| (place(frame) - place(first)).norm() < MOTION_M_MIN) {
            return Err(MapError::NoBaseline.into());
        }
        let mut gravity = mean_gravity(&spec, &mut warnings);
        if let Some(MapParts { first: map, gravity: stored_gravity, .. }) = &stored {
            let kind = map.feature_kind();
            if ![kind, FeatureKind::AlikedT16].contains(&first.query.features().feature_kind()) {
                let problem = format!("must be that of the map that is extended, {kind}");
                let error = FieldError::invalid("frames[0].descriptor_kind", problem);
                return Err(BuildError::Input(error.into()));
            }
            if gravity.zip(*stored_gravity).is_some_and(|(new, old)| contradicts(&new.down(), old))
            {
                let message = "`tracking_from_anchor` tilts the frames against the gravity of the map \
                               that is extended: resolve the anchor again";
                return Err(BuildError::Input(Failure::new(Reason::PosesInconsistent, message)));
            }
            gravity = stored_gravity.or(gravity);
        }
        let has_image = |frame: &TrackedFrame| !frame.pixels.is_empty() || !frame.jpeg.is_empty();
        let network = network.filter(|_| spec.frames.iter().any(has_image));
        Ok(Self { spec, numbers, stored, gravity, warnings, network })
    }

    /// The response, without an etag.
    pub(super) async fn run(mut self, turn: &Turn<'_>) -> Result<v1::BuildMapResponse, BuildError> {
        let frames = std::mem::take(&mut self.spec.frames);
        let extracted_max = (BUILD_KEYPOINTS_MAX / frames.len()).min(EXTRACTED_KEYPOINTS_MAX);
        let room = landmarks_max(frames[0].query.features().feature_kind());
        let (mut views, mut images) = (Vec::new(), Vec::new());
        for (&at, mut frame) in self.numbers.iter().zip(frames) {
            if !frame.jpeg.is_empty() {
                let file = std::mem::take(&mut frame.jpeg);
                let pixels = turn.run(move |_| jpeg::decode(&file)).await?;
                let named = |error: FieldError| error.within(format_args!("frames[{at}]")).into();
                frame.pixels = pixels.map_err(|error| BuildError::Input(named(error)))?.into();
            }
            if self.network.is_some() {
                images.push(Image::new(&frame.query, frame.pixels.clone()));
            }
            views.push(turn.run(move |_| view(at, &frame, extracted_max)).await??);
        }
        let views = Arc::new(views);
        let mut probes = Vec::new();
        for batch in candidate_pairs(&views).chunks(PROBES_PER_STEP) {
            let (views, batch) = (Arc::clone(&views), batch.to_vec());
            let probe = move |pair| Pair::probe(&views, pair);
            probes.extend(turn.run(move |_| Vec::from_iter(batch.into_iter().map(probe))).await?);
        }
        let (probed, mut pairs) = (Arc::clone(&views), Vec::new());
        let chosen = turn.run(move |_| choose_pairs(&probed, &probes)).await??;
        for &pair in &chosen {
            let views = Arc::clone(&views);
            pairs.push(turn.run(move |_| Pair::new(&views, pair)).await?);
        }
        let origin = self.spec.tracking_from_anchor;
        let finish = move |_: &dyn Fn() -> bool| {
            triangulate(Arc::unwrap_or_clone(views), &pairs, &origin, room, &|_, _| ())
        };
        let (built, mut aliked) = (turn.run(finish).await??, None);
        if let Some(network) = self.network.take() {
            let landmarks = built.map.len() + self.stored.as_ref().map_or(0, |it| it.first.len());
            let left = MapParts::aliked_max(built.map.feature_kind(), landmarks);
            let part = PartBuild { network, images, poses: built.poses.clone(), pairs: chosen };
            aliked = part.run(turn, left, &mut self.warnings).await;
        }
        turn.run(move |_| self.respond(built, aliked)).await?
    }

    /// Joins the stored map and the new parts. Also returns the landmarks of the frames' kind, and how many
    /// of them are new.
    fn join(
        &mut self,
        map: LandmarkMap,
        aliked: Option<LandmarkMap>,
    ) -> Result<(MapParts, usize, usize), FeatureError> {
        let (kind, gravity) = (map.feature_kind(), self.gravity);
        let ((first, added), stored_aliked) = match self.stored.clone() {
            Some(stored) if stored.first.feature_kind() != kind => {
                let mut parts = MapParts { gravity, ..stored };
                let added = add_to_part(&mut parts, Some(map), &mut self.warnings)?;
                let landmarks = parts.aliked.as_ref().map_or(0, LandmarkMap::len);
                return Ok((parts, landmarks, added));
            }
            Some(stored) => (extend_map(&stored.first, &map, landmarks_max(kind))?, stored.aliked),
            None => {
                let added = map.len();
                ((map, added), None)
            }
        };
        let landmarks = first.len();
        let mut parts = MapParts { first, aliked: stored_aliked, gravity };
        add_to_part(&mut parts, aliked, &mut self.warnings)?;
        Ok((parts, landmarks, added))
    }

    fn respond(
        mut self,
        built: Triangulated,
        aliked: Option<LandmarkMap>,
    ) -> Result<v1::BuildMapResponse, BuildError> {
        let Triangulated { map, summary, arc, .. } = built;
        let (parts, landmarks, added) = self.join(map, aliked)?;
        if VIEWING_DISTANCE_M_MAX < summary.viewing_distance_m {
            self.warnings.push(format!(
                "the place is {:.0} m from the camera: if it is not, the poses are not in meters",
                summary.viewing_distance_m
            ));
        }
        if arc.angle_deg < VIEW_ARC_DEG_MIN && self.stored.is_none() {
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

/// Drops the frames of a session that did not track yet. Returns the indexes of the others.
fn keep_tracked(
    frames: &mut Vec<TrackedFrame>,
    warnings: &mut Vec<String>,
) -> Result<Vec<usize>, BuildError> {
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
                return Err(BuildError::Input(error.into()));
            }
        }
    }
    if frames.len() < count {
        let (dropped, why) = (count - frames.len(), FrameFault::NotTracking);
        let message = format!("{dropped} of {count} frames cannot be used: {why}");
        if frames.len() < 2 {
            return Err(BuildError::Input(Failure::new(Reason::PosesInconsistent, message)));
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
