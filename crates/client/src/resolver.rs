//! Resolves anchors from the frames of one tracking session.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use nalgebra::Vector3;
use tokio::time::Instant;
use tonic::Code;

use crate::hosting::rotation;
use crate::{Axes, Client, ClientError, v1};

/// A frame is sent if the camera has moved or turned this much since the last one, or after this time.
const KEYFRAME_M: f64 = 0.1;
const KEYFRAME_DEG: f64 = 10.0;
const KEYFRAME_INTERVAL: Duration = Duration::from_secs(2);
/// Trusted results that are kept for each anchor. Older ones have drifted.
const RESULTS_KEPT: usize = 5;

/// Finds anchors in a device's tracking frame, and corrects them as its tracking drifts.
///
/// Give it every frame: it sends only keyframes, and drops results that are not trusted. Make a new one
/// when the tracking session is reset.
#[derive(Debug)]
pub struct Resolver {
    client: Client,
    request: v1::LocalizeRequest,
    axes: Axes,
    last_sent: Option<(v1::RigidTransform, Instant)>,
    results: BTreeMap<String, VecDeque<v1::LocalizedAnchor>>,
    response: v1::LocalizeResponse,
}

impl Resolver {
    /// `request` says where to look, with its `prior` and `filter`. Its observation is ignored.
    pub fn new(client: &Client, request: v1::LocalizeRequest, axes: Axes) -> Self {
        Self {
            client: client.clone(),
            request: v1::LocalizeRequest { observation: None, ..request },
            axes,
            last_sent: None,
            results: BTreeMap::new(),
            response: v1::LocalizeResponse::default(),
        }
    }

    /// Localizes the frame if it is a keyframe, and returns [`Resolver::best`].
    ///
    /// # Errors
    /// If the frame has no `tracking_from_camera`, and as [`Client::localize`]. Earlier results stay.
    pub async fn add(
        &mut self,
        frame: v1::Observation,
    ) -> Result<Option<&v1::LocalizedAnchor>, ClientError> {
        let Some(pose) = frame.tracking_from_camera else {
            let problem = "the frame has no tracking_from_camera";
            return Err(ClientError::local(Code::InvalidArgument, problem));
        };
        let is_repeat = |(last, at): (v1::RigidTransform, Instant)| {
            at.elapsed() < KEYFRAME_INTERVAL && is_near(&last, &pose)
        };
        if !self.last_sent.is_some_and(is_repeat) {
            let observation = Some(self.axes.convert(frame));
            let request = v1::LocalizeRequest { observation, ..self.request.clone() };
            let response = self.client.localize(request).await?;
            self.last_sent = Some((pose, Instant::now()));
            self.note(response);
        }
        Ok(self.best())
    }

    /// For each resolved anchor, the result with the most inliers among its last five. Draw the anchor
    /// at its `tracking_from_anchor`.
    pub fn anchors(&self) -> impl Iterator<Item = &v1::LocalizedAnchor> {
        self.results.values().filter_map(|results| most_inliers(results.iter()))
    }

    /// The one of [`Resolver::anchors`] with the most inliers.
    pub fn best(&self) -> Option<&v1::LocalizedAnchor> {
        most_inliers(self.anchors())
    }

    /// The response to the last keyframe: its misses and untrusted results say why nothing is resolved.
    pub fn last_response(&self) -> &v1::LocalizeResponse {
        &self.response
    }

    fn note(&mut self, response: v1::LocalizeResponse) {
        for found in response.anchors.iter().filter(|found| found.trusted) {
            let id = found.anchor.as_ref().map(|anchor| anchor.id.clone());
            let results = self.results.entry(id.unwrap_or_default()).or_default();
            if results.len() == RESULTS_KEPT {
                results.pop_front();
            }
            results.push_back(found.clone());
        }
        self.response = response;
    }
}

fn most_inliers<'a>(
    results: impl Iterator<Item = &'a v1::LocalizedAnchor>,
) -> Option<&'a v1::LocalizedAnchor> {
    results.max_by_key(|found| found.inlier_keypoints.len())
}

fn is_near(a: &v1::RigidTransform, b: &v1::RigidTransform) -> bool {
    let [from, to] = [a, b].map(|pose| pose.position.unwrap_or_default());
    Vector3::new(to.x - from.x, to.y - from.y, to.z - from.z).norm() < KEYFRAME_M
        && rotation(a.orientation).angle_to(&rotation(b.orientation)).to_degrees() < KEYFRAME_DEG
}
