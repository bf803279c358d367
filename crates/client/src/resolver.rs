//! Resolves anchors from the frames of one tracking session.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use anchorhold_proto::limits::LOCALIZE_SKIP_IDS_MAX;
use nalgebra::Vector3;
use tokio::time::Instant;
use tonic::Code;

use crate::frame::rotation;
use crate::{Axes, Client, ClientError, v1};

/// A frame is sent if the camera has moved or turned this much since the last one, or after this time.
const KEYFRAME_M: f64 = 0.1;
const KEYFRAME_DEG: f64 = 10.0;
const KEYFRAME_INTERVAL: Duration = Duration::from_secs(2);
/// Trusted results that are kept for each anchor. Older ones have drifted.
const RESULTS_KEPT: usize = 5;

/// Finds anchors in a device's tracking frame, and corrects them as its tracking drifts.
///
/// Give it every frame: it sends only keyframes, and drops results that are not trusted. If an answer is
/// truncated, the next frames ask for the other anchors. Call [`Resolver::reset`] when the tracking
/// session is reset.
#[derive(Debug)]
pub struct Resolver {
    client: Client,
    request: v1::LocalizeRequest,
    axes: Axes,
    last_sent: Option<(v1::RigidTransform, Instant)>,
    /// The results since the last answer that left nothing out. The next frame skips them.
    answered: Vec<String>,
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
            answered: Vec::new(),
            results: BTreeMap::new(),
            response: v1::LocalizeResponse::default(),
        }
    }

    /// Forgets all results, whose poses do not hold in a new tracking frame.
    pub fn reset(&mut self) {
        *self = Self::new(&self.client, std::mem::take(&mut self.request), self.axes);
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
            let observation = Some(self.axes.prepare(frame));
            let mut request = v1::LocalizeRequest { observation, ..self.request.clone() };
            request.skip_ids.extend(self.answered.iter().cloned());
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
        let (answered, resolved) = (self.answered.len(), self.results.len());
        for found in &response.anchors {
            let id = found.anchor.as_ref().map(|anchor| anchor.id.clone()).unwrap_or_default();
            if !self.answered.contains(&id) {
                self.answered.push(id.clone());
            }
            if !found.trusted {
                continue;
            }
            let results = self.results.entry(id).or_default();
            if results.len() == RESULTS_KEPT {
                results.pop_front();
            }
            results.push_back(found.clone());
        }
        let has_room = self.request.skip_ids.len() + self.answered.len() <= LOCALIZE_SKIP_IDS_MAX;
        if !response.truncated || self.answered.len() == answered || !has_room {
            self.answered.clear();
        } else if resolved < self.results.len() {
            self.last_sent = None;
        }
        self.response = response;
    }
}

fn most_inliers<'a>(
    results: impl Iterator<Item = &'a v1::LocalizedAnchor>,
) -> Option<&'a v1::LocalizedAnchor> {
    results.max_by_key(|found| found.inlier_keypoints.len().max(found.inliers as usize))
}

fn is_near(a: &v1::RigidTransform, b: &v1::RigidTransform) -> bool {
    let [from, to] = [a, b].map(|pose| pose.position.unwrap_or_default());
    Vector3::new(to.x - from.x, to.y - from.y, to.z - from.z).norm() < KEYFRAME_M
        && rotation(a.orientation).angle_to(&rotation(b.orientation)).to_degrees() < KEYFRAME_DEG
}
