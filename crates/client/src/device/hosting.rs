//! Builds maps on the device, and records sessions.

use std::time::Duration;

use anchorhold_device::build::{Build, check_request, stored_map};
use anchorhold_proto::Failure;
use prost::Message as _;

use super::{Device, DeviceMode, Inner, now, refused, unblocked};
use crate::frame::shrink_frame;
use crate::hosting::{build_request, on_floor};
use crate::resolver::local::Local as _;
use crate::{Axes, ClientError, Hosted, v1};

/// The longer side of a recorded frame.
const RECORDED_SIDE_PX: u32 = 640;
/// How long `host` waits for the download of a map that a node has built.
const FETCH_WAIT: Duration = Duration::from_secs(5);

/// A map that is built and not yet sent.
#[derive(Clone, PartialEq, prost::Message)]
#[non_exhaustive]
pub struct BuiltMap {
    /// What is sent.
    #[prost(message, required, tag = "1")]
    pub feature_map: v1::FeatureMap,
    /// How good the map is. Show its `warnings`.
    #[prost(message, required, tag = "2")]
    pub summary: v1::MapSummary,
    /// Makes all attempts to send it create one anchor.
    #[prost(string, tag = "3")]
    pub request_id: String,
    /// If set, every attempt has the pose and accuracy of this anchor. Set it before the map is kept:
    /// an attempt with another position would create a second anchor.
    #[prost(message, optional, tag = "4")]
    pub anchor: Option<v1::Anchor>,
}

impl BuiltMap {
    /// The form in which an app keeps it.
    pub fn to_bytes(&self) -> Vec<u8> {
        self.encode_to_vec()
    }

    /// `None` if the bytes are not those of [`Self::to_bytes`].
    pub fn from_bytes(bytes: &[u8]) -> Option<Self> {
        Self::decode(bytes).ok().filter(|it| !it.request_id.is_empty())
    }
}

impl Device {
    /// As [`crate::Client::host`]. Unless the mode is `Follow`, the map is built here, and only it is sent.
    /// The device then holds it, unless the mode is `Keypoints`.
    ///
    /// # Errors
    /// As that.
    pub async fn host(
        &self,
        frames: Vec<v1::Observation>,
        axes: Axes,
        tracking_from_anchor: v1::RigidTransform,
        anchor: v1::Anchor,
        floor: Option<&str>,
    ) -> Result<Hosted, ClientError> {
        let (anchor, clears) = (on_floor(anchor, floor)?, self.clears());
        if self.0.config.mode == DeviceMode::Follow {
            let hosted = self.0.client.host(frames, axes, tracking_from_anchor, anchor, floor);
            return Ok(self.fetch(hosted.await?, clears).await);
        }
        self.send(self.build_map(frames, axes, tracking_from_anchor).await?, anchor, clears).await
    }

    /// Builds a map for [`Self::host_map`]. It needs no network, in any mode.
    ///
    /// # Errors
    /// As [`crate::Client::build_map`].
    pub async fn build_map(
        &self,
        frames: Vec<v1::Observation>,
        axes: Axes,
        tracking_from_anchor: v1::RigidTransform,
    ) -> Result<BuiltMap, ClientError> {
        let built = build(build_request(frames, axes, tracking_from_anchor), None).await?;
        Ok(BuiltMap {
            feature_map: built.feature_map.unwrap_or_default(),
            summary: built.summary.unwrap_or_default(),
            request_id: self.0.client.transport().new_request_id(),
            anchor: None,
        })
    }

    /// Creates `anchor` with a built map, on a floor as for [`Self::host`]. Repeat it with the same arguments
    /// until it succeeds: that creates one anchor.
    ///
    /// # Errors
    /// As [`Self::host`].
    pub async fn host_map(
        &self,
        built: &BuiltMap,
        anchor: v1::Anchor,
        floor: Option<&str>,
    ) -> Result<Hosted, ClientError> {
        self.send(built.clone(), on_floor(anchor, floor)?, self.clears()).await
    }

    async fn send(
        &self,
        built: BuiltMap,
        anchor: v1::Anchor,
        clears: u64,
    ) -> Result<Hosted, ClientError> {
        let BuiltMap { feature_map: map, mut summary, request_id, anchor: kept } = built;
        #[expect(
            clippy::cast_possible_truncation,
            clippy::cast_sign_loss,
            reason = "0 to 180 degrees"
        )]
        let view_arc_deg = summary.view_arc_deg.round() as u32;
        let anchor = match kept {
            Some(v1::Anchor { pose, accuracy, .. }) => v1::Anchor { pose, accuracy, ..anchor },
            None => anchor,
        };
        let (anchor, feature_map) = (Some(anchor), Some(map.clone()));
        let request = v1::HostAnchorRequest {
            anchor,
            feature_map,
            view_arc_deg,
            request_id,
            ..Default::default()
        };
        let hosted = self.0.client.host_anchor(request).await?;
        summary.warnings.extend(hosted.summary.unwrap_or_default().warnings);
        let hosted = Hosted { anchor: hosted.anchor.unwrap_or_default(), summary };
        Ok(self.hold(hosted, map, true, clears).await)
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
        let (client, clears) = (&self.0.client, self.clears());
        if self.0.config.mode == DeviceMode::Follow {
            return client.extend_map(frames, axes, tracking_from_anchor, id).await;
        }
        let v1::GetFeatureMapResponse { feature_map, etag, .. } =
            client.get_feature_map(id).await?;
        let request = build_request(frames, axes, tracking_from_anchor);
        let built = v1::BuildMapResponse { etag, ..build(request, feature_map).await? };
        let map = built.feature_map.clone().unwrap_or_default();
        Ok(self.hold(client.store_extended_map(id, built).await?, map, false, clears).await)
    }

    /// Downloads a map that a node has built. The anchor exists, so a failure is only in [`Self::error`].
    async fn fetch(&self, hosted: Hosted, clears: u64) -> Hosted {
        let ids = vec![hosted.anchor.id.clone()];
        let prior = Some(v1::localize_request::Prior::Anchors(v1::AnchorIds { ids }));
        let (device, query) = (self.clone(), v1::LocalizeRequest { prior, ..Default::default() });
        let task = tokio::spawn(async move { device.run(Some(query), clears).await });
        drop(tokio::time::timeout(FETCH_WAIT, task).await);
        hosted
    }

    /// Keeps a map that was sent. A failure is only in [`Self::error`] too.
    async fn hold(&self, hosted: Hosted, map: v1::FeatureMap, is_own: bool, clears: u64) -> Hosted {
        let sent = (hosted.anchor.clone(), map.content);
        let hold = move |inner: &Inner| {
            inner.engine.lock().hold(sent, is_own, Some(clears), now()).map_err(refused)?;
            inner.save()
        };
        if self.0.config.mode != DeviceMode::Keypoints
            && let Err(error) | Ok(Err(error)) = self.blocking(hold).await
        {
            self.note_error(error);
        }
        hosted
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
