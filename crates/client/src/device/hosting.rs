//! Builds maps on the device, and records sessions.

use anchorhold_device::build::{Build, check_request, stored_map};
use anchorhold_proto::Failure;

use super::{Device, DeviceMode, refused, unblocked};
use crate::frame::shrink_frame;
use crate::hosting::build_request;
use crate::{Axes, ClientError, Hosted, v1};

/// The longer side of a recorded frame.
const RECORDED_SIDE_PX: u32 = 640;

impl Device {
    /// As [`crate::Client::host`]. Unless the mode is `Follow`, the map is built here, and only it is sent.
    ///
    /// # Errors
    /// As that; NOT_FINALIZED before release 0.4.0.
    pub async fn host(
        &self,
        frames: Vec<v1::Observation>,
        axes: Axes,
        tracking_from_anchor: v1::RigidTransform,
        anchor: v1::Anchor,
    ) -> Result<Hosted, ClientError> {
        let client = &self.0.client;
        if self.0.config.mode == DeviceMode::Follow {
            return client.host(frames, axes, tracking_from_anchor, anchor).await;
        }
        let built = build(build_request(frames, axes, tracking_from_anchor, false), None).await?;
        let mut summary = built.summary.unwrap_or_default();
        #[expect(
            clippy::cast_possible_truncation,
            clippy::cast_sign_loss,
            reason = "0 to 180 degrees"
        )]
        let view_arc_deg = summary.view_arc_deg.round() as u32;
        let (anchor, feature_map) = (Some(anchor), built.feature_map);
        let request =
            v1::HostAnchorRequest { anchor, feature_map, view_arc_deg, ..Default::default() };
        let hosted = client.host_anchor(request).await?;
        summary.warnings.extend(hosted.summary.unwrap_or_default().warnings);
        Ok(Hosted { anchor: hosted.anchor.unwrap_or_default(), summary })
    }

    /// As [`crate::Client::extend_map`]. Unless the mode is `Follow`, the map is downloaded and extended here.
    ///
    /// # Errors
    /// As that.
    pub async fn extend_map(
        &self,
        frames: Vec<v1::Observation>,
        axes: Axes,
        tracking_from_anchor: v1::RigidTransform,
        id: &str,
    ) -> Result<Hosted, ClientError> {
        let client = &self.0.client;
        if self.0.config.mode == DeviceMode::Follow {
            return client.extend_map(frames, axes, tracking_from_anchor, id).await;
        }
        let v1::GetFeatureMapResponse { feature_map, etag, .. } =
            client.get_feature_map(id).await?;
        let request = build_request(frames, axes, tracking_from_anchor, false);
        let v1::BuildMapResponse { feature_map, summary, .. } = build(request, feature_map).await?;
        let set =
            v1::SetFeatureMapRequest { id: id.to_owned(), feature_map, etag, ..Default::default() };
        let anchor = client.set_feature_map(set).await?.anchor.unwrap_or_default();
        Ok(Hosted { anchor, summary: summary.unwrap_or_default() })
    }
}

async fn build(
    request: v1::BuildMapRequest,
    stored: Option<v1::FeatureMap>,
) -> Result<v1::BuildMapResponse, ClientError> {
    let run = move || -> Result<v1::BuildMapResponse, Failure> {
        Build::new(check_request(&request)?, stored.as_ref().map(stored_map).transpose()?)?.run()
    };
    unblocked(run).await?.map_err(refused)
}

/// The file for `anchorhold localize --session`, of 4 to 64 tracked frames in the order of time. It holds
/// their images.
pub fn session_file(frames: Vec<v1::Observation>, axes: Axes) -> String {
    let frames = frames.into_iter().map(|it| shrink_frame(axes.convert(it), RECORDED_SIDE_PX));
    serde_json::json!({"format": "anchorhold.session/1", "frames": Vec::from_iter(frames)})
        .to_string()
}
