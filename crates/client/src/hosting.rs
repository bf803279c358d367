//! Hosts an anchor from tracked frames, and extends its map by a later visit.

use std::time::{Duration, SystemTime};

use nalgebra::{Quaternion, UnitQuaternion, Vector3};

use crate::{Client, ClientError, v1};

/// An anchor expires this long after its creation unless `host` finishes. It allows for a device
/// whose clock is slow.
const UNFINISHED_LIFETIME: Duration = Duration::from_secs(3_600);
/// An anchor whose down is further from its map's gravity is tilted.
const TILT_DEG_MAX: f64 = 10.0;

/// The axes of a frame's camera, in which its `tracking_from_camera` and `gravity` are given.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Axes {
    /// x right, y down, z forward: OpenCV's, COLMAP's and the API's.
    OpenCv,
    /// x right, y up, z backward: ARKit's, ARCore's and WebXR's.
    OpenGl,
}

impl Axes {
    /// A frame with these axes, in the API's.
    pub fn convert(self, mut frame: v1::Observation) -> v1::Observation {
        if self == Self::OpenGl {
            if let Some(pose) = &mut frame.tracking_from_camera {
                // Not normalized: the node must see a pose that is not rigid.
                let [x, y, z, w] = (quaternion(pose.orientation)
                    * Quaternion::new(0.0, 1.0, 0.0, 0.0))
                .coords
                .into();
                pose.orientation = Some(v1::Quaternion { x, y, z, w });
            }
            frame.gravity =
                frame.gravity.map(|v1::Vector3 { x, y, z }| v1::Vector3 { x, y: -y, z: -z });
        }
        frame
    }
}

/// An anchor with its new map.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct Hosted {
    /// As it is stored.
    pub anchor: v1::Anchor,
    /// How good the map is. Show its `warnings`.
    pub summary: v1::MapSummary,
}

impl Client {
    /// Builds a map from tracked frames, and creates `anchor` with it at `tracking_from_anchor`.
    ///
    /// The anchor is created with an expiry of an hour, which is lifted once it has its map. So a call
    /// that fails or is dropped leaves nothing behind: the anchor is deleted if the credential may
    /// delete, and expires otherwise.
    ///
    /// # Errors
    /// As [`Client::build_map`] and [`Client::create_anchor`].
    pub async fn host(
        &self,
        frames: Vec<v1::Observation>,
        axes: Axes,
        tracking_from_anchor: v1::RigidTransform,
        anchor: v1::Anchor,
    ) -> Result<Hosted, ClientError> {
        let built = self.build_map(build_request(frames, axes, tracking_from_anchor)).await?;
        let mut summary = built.summary.unwrap_or_default();
        // Without gravity in the frames: the tracking frames of ARKit, ARCore and WebXR have y up.
        let assumed = (axes == Axes::OpenGl)
            .then(|| rotation(tracking_from_anchor.orientation).inverse() * -Vector3::y());
        let down = summary.gravity.map(|it| Vector3::new(it.x, it.y, it.z)).or(assumed);
        let tilt = down.zip(anchor.pose).and_then(|(down, pose)| tilt_warning(&pose, down.into()));
        summary.warnings.extend(tilt);

        let (wanted, soon) = (anchor.expire_time, unfinished_expiry());
        let is_sooner = wanted.is_some_and(|wanted| wanted.seconds <= soon.seconds);
        let expire_time = if is_sooner { wanted } else { Some(soon) };
        let created = self.create_anchor(v1::Anchor { expire_time, ..anchor }).await?;
        let id = created.anchor.unwrap_or_default().id;
        let mut unfinished = Unfinished(Some((self.clone(), id.clone())));
        let finish = async {
            let (id, feature_map) = (id.clone(), built.feature_map);
            let set = v1::SetFeatureMapRequest { id, feature_map, ..Default::default() };
            let stored = self.set_feature_map(set).await?.anchor.unwrap_or_default();
            if is_sooner {
                return Ok(stored);
            }
            let anchor = v1::Anchor { id: stored.id, expire_time: wanted, ..Default::default() };
            let update_mask =
                Some(prost_types::FieldMask { paths: vec!["expire_time".to_owned()] });
            let update = v1::UpdateAnchorRequest { update_mask, ..anchor.into() };
            Ok(self.update_anchor(update).await?.anchor.unwrap_or_default())
        };
        let finished = finish.await;
        if finished.is_err() {
            drop(self.delete_anchor(id.as_str()).await);
        }
        unfinished.0 = None;
        finished.map(|anchor| Hosted { anchor, summary })
    }

    /// Adds the landmarks of a later visit to an anchor's map. `tracking_from_anchor` must come from a
    /// trusted result of this tracking session: an error in it enters the map.
    ///
    /// # Errors
    /// As [`Client::build_map`]; ETAG_MISMATCH if the anchor changed meanwhile.
    pub async fn extend_map(
        &self,
        frames: Vec<v1::Observation>,
        axes: Axes,
        tracking_from_anchor: v1::RigidTransform,
        id: &str,
    ) -> Result<Hosted, ClientError> {
        if id.is_empty() {
            return Err(ClientError::local(tonic::Code::InvalidArgument, "no anchor id given"));
        }
        let request = build_request(frames, axes, tracking_from_anchor);
        let request = v1::BuildMapRequest { extend_anchor_id: id.to_owned(), ..request };
        let v1::BuildMapResponse { feature_map, summary, etag } = self.build_map(request).await?;
        let set =
            v1::SetFeatureMapRequest { id: id.to_owned(), feature_map, etag, ..Default::default() };
        let anchor = self.set_feature_map(set).await?.anchor.unwrap_or_default();
        Ok(Hosted { anchor, summary: summary.unwrap_or_default() })
    }
}

/// Deletes the anchor of a `host` that was dropped.
struct Unfinished(Option<(Client, String)>);

impl Drop for Unfinished {
    fn drop(&mut self) {
        if let (Some((client, id)), Ok(runtime)) =
            (self.0.take(), tokio::runtime::Handle::try_current())
        {
            runtime.spawn(async move { drop(client.delete_anchor(id.as_str()).await) });
        }
    }
}

#[expect(clippy::disallowed_methods, reason = "an expiry is a time on the wall clock")]
fn unfinished_expiry() -> prost_types::Timestamp {
    prost_types::Timestamp { nanos: 0, ..(SystemTime::now() + UNFINISHED_LIFETIME).into() }
}

fn build_request(
    frames: Vec<v1::Observation>,
    axes: Axes,
    tracking_from_anchor: v1::RigidTransform,
) -> v1::BuildMapRequest {
    v1::BuildMapRequest {
        frames: frames.into_iter().map(|frame| axes.convert(frame)).collect(),
        tracking_from_anchor: Some(tracking_from_anchor),
        ..Default::default()
    }
}

/// A warning if an anchor's orientation does not turn `down`, its map's gravity, to (0, 0, -1). Poses
/// relative to the anchor are right all the same, but `camera_pose` is tilted.
pub fn tilt_warning(pose: &v1::Pose, down: [f64; 3]) -> Option<String> {
    let orientation = match pose.frame? {
        v1::pose::Frame::Geo(pose) => pose.orientation,
        v1::pose::Frame::Local(pose) => pose.orientation,
    };
    let (orientation, below) = (rotation(orientation), -Vector3::z());
    let down = orientation * Vector3::from(down);
    let tilt_deg = down.angle(&below).to_degrees();
    let half_turn = UnitQuaternion::from_axis_angle(&Vector3::x_axis(), std::f64::consts::PI);
    let level = UnitQuaternion::rotation_between(&down, &below).unwrap_or(half_turn) * orientation;
    let [x, y, z, w] = <[f64; 4]>::from(level.coords).map(|it| (it * 1e4).round() / 1e4 + 0.0);
    (TILT_DEG_MAX < tilt_deg).then(|| {
        format!(
            "the map's gravity is {tilt_deg:.0}° from the anchor's down, so `camera_pose` will be \
             tilted; its heading is unknown in any case. To level it, give the anchor the \
             orientation [{x},{y},{z},{w}]"
        )
    })
}

fn quaternion(wire: Option<v1::Quaternion>) -> Quaternion<f64> {
    wire.map_or_else(Quaternion::identity, |q| Quaternion::new(q.w, q.x, q.y, q.z))
}

pub(crate) fn rotation(wire: Option<v1::Quaternion>) -> UnitQuaternion<f64> {
    UnitQuaternion::new_normalize(quaternion(wire))
}
