//! Hosts an anchor from tracked frames, and extends its map by a later visit.

use std::time::{Duration, SystemTime};

use nalgebra::{UnitQuaternion, Vector3};

use crate::frame::rotation;
use crate::{Axes, Client, ClientError, v1};

/// An anchor expires this long after its creation unless `host` finishes. It allows for a device
/// whose clock is slow.
const UNFINISHED_LIFETIME: Duration = Duration::from_secs(3_600);
/// An anchor whose down is further from its map's gravity is tilted.
const TILT_DEG_MAX: f64 = 10.0;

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
    /// Builds a map from tracked frames, and creates `anchor` with it at `tracking_from_anchor`. If
    /// the anchor's pose has no orientation, it gets the one that is upright by the frames' gravity.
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
        mut anchor: v1::Anchor,
    ) -> Result<Hosted, ClientError> {
        let built = self.build_map(build_request(frames, axes, tracking_from_anchor)).await?;
        let mut summary = built.summary.unwrap_or_default();
        if let Some((v1::Vector3 { x, y, z }, pose)) = summary.gravity.zip(anchor.pose.as_mut()) {
            set_upright(pose, Vector3::new(x, y, z));
            summary.warnings.extend(tilt_warning(pose, [x, y, z]));
        }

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
        frames: frames.into_iter().map(|frame| axes.prepare(frame)).collect(),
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
    let orientation = rotation(orientation);
    let turn = leveling(orientation * Vector3::from(down));
    let (tilt_deg, level) = (turn.angle().to_degrees(), turn * orientation);
    let [x, y, z, w] = <[f64; 4]>::from(level.coords).map(|it| (it * 1e4).round() / 1e4 + 0.0);
    (TILT_DEG_MAX < tilt_deg).then(|| {
        format!(
            "the map's gravity is {tilt_deg:.0}° from the anchor's down, so `camera_pose` will be \
             tilted; its heading is unknown in any case. To level it, give the anchor the \
             orientation [{x},{y},{z},{w}]"
        )
    })
}

/// Gives a pose without an orientation the one that turns `down` to (0, 0, -1).
fn set_upright(pose: &mut v1::Pose, down: Vector3<f64>) {
    let orientation = match &mut pose.frame {
        Some(v1::pose::Frame::Geo(pose)) => &mut pose.orientation,
        Some(v1::pose::Frame::Local(pose)) => &mut pose.orientation,
        None => return,
    };
    let [x, y, z, w] = leveling(down).coords.into();
    orientation.get_or_insert(v1::Quaternion { x, y, z, w });
}

/// The shortest turn of `down` to (0, 0, -1).
fn leveling(down: Vector3<f64>) -> UnitQuaternion<f64> {
    let half_turn = UnitQuaternion::from_axis_angle(&Vector3::x_axis(), std::f64::consts::PI);
    UnitQuaternion::rotation_between(&down, &-Vector3::z()).unwrap_or(half_turn)
}
