//! Hosts an anchor from tracked frames, and extends its map by a later visit.

use anchorhold_proto::FieldError;
use anchorhold_proto::floor::{FLOOR_TAG_PREFIX, floor_name, floors_of};

use crate::frame::{compressed, isometry, transform};
use crate::{Axes, Client, ClientError, v1};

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
    /// `floor` is `Some("3")` in a building with several floors, and `None` outdoors or on a single level.
    /// It is stored as the tag `floor:3`, and resolvers then draw the anchor only on that floor.
    ///
    /// This is one call of [`Client::host_anchor`], with pixels sent as JPEG.
    ///
    /// # Errors
    /// As [`Client::host_anchor`]; FIELD_INVALID if the floor is blank, or is `None` although a tag names one.
    pub async fn host(
        &self,
        frames: Vec<v1::Observation>,
        axes: Axes,
        tracking_from_anchor: v1::RigidTransform,
        anchor: v1::Anchor,
        floor: Option<&str>,
    ) -> Result<Hosted, ClientError> {
        let anchor = Some(on_floor(anchor, floor)?);
        let v1::BuildMapRequest { frames, tracking_from_anchor, .. } =
            with_jpeg(build_request(frames, axes, tracking_from_anchor));
        let request =
            v1::HostAnchorRequest { anchor, frames, tracking_from_anchor, ..Default::default() };
        let v1::HostAnchorResponse { anchor, summary, .. } = self.host_anchor(request).await?;
        Ok(Hosted { anchor: anchor.unwrap_or_default(), summary: summary.unwrap_or_default() })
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
        let request = with_jpeg(build_request(frames, axes, tracking_from_anchor));
        let request = v1::BuildMapRequest { extend_anchor_id: id.to_owned(), ..request };
        self.store_extended_map(id, self.build_map(request).await?).await
    }

    /// Replaces the map of an anchor that still has `built.etag`.
    pub(crate) async fn store_extended_map(
        &self,
        id: &str,
        built: v1::BuildMapResponse,
    ) -> Result<Hosted, ClientError> {
        let summary = built.summary.unwrap_or_default();
        #[expect(
            clippy::cast_possible_truncation,
            clippy::cast_sign_loss,
            reason = "0 to 180 degrees"
        )]
        let view_arc_deg = summary.view_arc_deg.round() as u32;
        let set = v1::SetFeatureMapRequest {
            id: id.to_owned(),
            feature_map: built.feature_map,
            etag: built.etag,
            landmarks: summary.landmarks,
            view_arc_deg,
            ..Default::default()
        };
        let anchor = self.set_feature_map(set).await?.anchor.unwrap_or_default();
        Ok(Hosted { anchor, summary })
    }
}

/// The anchor with the tag of its floor.
pub(crate) fn on_floor(
    mut anchor: v1::Anchor,
    floor: Option<&str>,
) -> Result<v1::Anchor, ClientError> {
    let refused = |error: FieldError| ClientError::refused(error.into());
    let tagged = floors_of(&anchor.tags);
    match floor.map(floor_name).transpose().map_err(refused)? {
        Some(name) if !tagged.contains(&name) => {
            anchor.tags.push(format!("{FLOOR_TAG_PREFIX}{name}"));
        }
        None if !tagged.is_empty() => {
            let problem = format_args!("is None, but a tag names one: write Some({:?})", tagged[0]);
            return Err(refused(FieldError::invalid("floor", problem)));
        }
        Some(_) | None => {}
    }
    Ok(anchor)
}

pub(crate) fn build_request(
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

/// Compresses the frames of a request that goes to a node.
fn with_jpeg(request: v1::BuildMapRequest) -> v1::BuildMapRequest {
    v1::BuildMapRequest { frames: request.frames.into_iter().map(compressed).collect(), ..request }
}

/// The link of an anchor at `at` to the anchor `other_id` at `other_pose`, both in one tracking frame.
pub fn link(other_id: &str, other_pose: v1::RigidTransform, at: v1::RigidTransform) -> v1::Link {
    let other_from_anchor = isometry(other_pose).inv_mul(&isometry(at));
    let [x_m, y_m, z_m] = other_from_anchor.translation.vector.into();
    let orientation = transform(&other_from_anchor).orientation;
    v1::Link { anchor_id: other_id.to_owned(), x_m, y_m, z_m, orientation }
}
