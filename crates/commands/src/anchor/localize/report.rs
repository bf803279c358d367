//! The result of `anchorhold localize`, for programs and for people.

use anchorhold_client::v1;
use anchorhold_localization::Query;
use serde::Serialize;

use crate::anchor::map_parts::kind_name;
use crate::anchor::record::AnchorRecord;
use crate::context::output::{self, counted};

const NEEDS_FLOOR: &str =
    "the anchor has a floor, and like floors look the same: name the photo's with --floor";

/// Where a photo was taken.
#[derive(Serialize)]
pub(super) struct Localized {
    /// Best first; empty if it was not found.
    anchors: Vec<Recognized>,
    /// The nearest miss first.
    misses: Vec<Miss>,
    /// The camera that was sent, as `--camera` takes it.
    camera: String,
    keypoints: usize,
    candidates: u32,
    /// Whether candidates were left out.
    truncated: bool,
    /// Whether every shard answered.
    complete: bool,
}

#[derive(Serialize)]
struct Recognized {
    id: String,
    /// The part of the map in which it was found.
    descriptor_kind: &'static str,
    inliers: usize,
    anchor_from_camera: Transform,
    /// With `--tracked-pose`.
    #[serde(skip_serializing_if = "Option::is_none")]
    tracking_from_anchor: Option<Transform>,
    map_share_in_view: f64,
    trusted: bool,
    /// Why it is not trusted.
    #[serde(skip_serializing_if = "String::is_empty")]
    warning: String,
    /// The root of the sum of the three variances.
    position_sigma_m: f64,
    rotation_sigma_deg: f64,
    /// Rows of 6: x, y, z, then a rotation vector.
    covariance: Vec<Vec<f64>>,
    rms_error_px: f64,
    focal_length_px: f64,
    /// x, y.
    principal_point_px: Vec<f64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    camera_pose: Option<CameraPose>,
    anchor: AnchorRecord,
}

#[derive(Serialize)]
struct Transform {
    position: [f64; 3],
    /// x, y, z, w.
    orientation: [f64; 4],
}

/// The camera in the anchor's space.
#[derive(Serialize)]
#[serde(untagged)]
enum CameraPose {
    Geo { latitude: f64, longitude: f64, height_m: f64, orientation: [f64; 4] },
    Local { space: u32, x_m: f64, y_m: f64, z_m: f64, orientation: [f64; 4] },
}

#[derive(Serialize)]
struct Miss {
    #[serde(skip_serializing_if = "String::is_empty")]
    id: String,
    reason: &'static str,
    message: String,
    inliers: u32,
}

impl Localized {
    pub(super) fn new(query: &Query, response: v1::LocalizeResponse) -> Self {
        let misses = response.misses.into_iter().map(|miss| Miss {
            reason: miss.reason().as_str_name().trim_start_matches("MISS_REASON_"),
            id: miss.anchor_id,
            message: miss.message,
            inliers: miss.inliers,
        });
        Self {
            anchors: response.anchors.into_iter().map(Recognized::from).collect(),
            misses: misses.collect(),
            camera: query.camera().to_string(),
            keypoints: query.features().len(),
            candidates: response.candidates,
            truncated: response.truncated,
            complete: response.complete,
        }
    }

    /// What limits the answer.
    pub(super) fn notes(&self) -> Vec<String> {
        let truncated =
            "not every candidate was tried; narrow the search with --range-m, --tag or \
                         fewer --anchor"
                .to_owned();
        let incomplete =
            "INCOMPLETE: a shard did not finish; the photo may show more anchors".to_owned();
        let untrusted = self.anchors.iter().filter(|found| !found.trusted).map(|found| {
            format!(
                "warning: the pose relative to {} is not trusted ({:.0} % of the map is in view): {}",
                found.id,
                100.0 * found.map_share_in_view,
                found.warning,
            )
        });
        [self.truncated.then_some(truncated), (!self.complete).then_some(incomplete)]
            .into_iter()
            .flatten()
            .chain(untrusted)
            .collect()
    }

    /// The nearest miss, if no anchor was recognized.
    pub(super) fn why_not_found(&self) -> Option<String> {
        self.anchors.is_empty().then(|| match self.misses.first() {
            Some(miss) if miss.id.is_empty() => miss.message.clone(),
            Some(miss) => {
                let searched = counted(self.candidates.into(), "anchor");
                format!("searched {searched}; the nearest miss is {}: {}", miss.id, miss.message)
            }
            None => "no anchor was recognized".to_owned(),
        })
    }

    pub(super) fn table(&self) -> String {
        let blocks = self.anchors.iter().map(|found| found.table(self.keypoints));
        blocks.collect::<Vec<_>>().join("\n\n")
    }
}

fn xyzw(orientation: Option<v1::Quaternion>) -> [f64; 4] {
    orientation.map_or([0.0, 0.0, 0.0, 1.0], |q| [q.x, q.y, q.z, q.w])
}

impl From<v1::RigidTransform> for Transform {
    fn from(transform: v1::RigidTransform) -> Self {
        let v1::Vector3 { x, y, z } = transform.position.unwrap_or_default();
        Self { position: [x, y, z], orientation: xyzw(transform.orientation) }
    }
}

impl From<v1::LocalizedAnchor> for Recognized {
    fn from(found: v1::LocalizedAnchor) -> Self {
        let descriptor_kind = kind_name(found.descriptor_kind());
        let variances = || found.covariance.iter().step_by(7);
        let camera_pose = found.camera_pose.and_then(|pose| pose.frame).map(|frame| match frame {
            v1::pose::Frame::Geo(v1::GeoPose {
                latitude_deg,
                longitude_deg,
                height_m,
                orientation,
            }) => CameraPose::Geo {
                latitude: latitude_deg,
                longitude: longitude_deg,
                height_m,
                orientation: xyzw(orientation),
            },
            v1::pose::Frame::Local(v1::LocalPose { space, x_m, y_m, z_m, orientation }) => {
                CameraPose::Local { space, x_m, y_m, z_m, orientation: xyzw(orientation) }
            }
        });
        let anchor = AnchorRecord::from(found.anchor.unwrap_or_default());
        Self {
            id: anchor.id.clone(),
            descriptor_kind,
            inliers: found.inlier_keypoints.len(),
            anchor_from_camera: found.anchor_from_camera.unwrap_or_default().into(),
            tracking_from_anchor: found.tracking_from_anchor.map(Transform::from),
            map_share_in_view: found.map_share_in_view,
            trusted: found.trusted,
            warning: if found.needs_floor { NEEDS_FLOOR.to_owned() } else { found.warning },
            position_sigma_m: variances().take(3).sum::<f64>().sqrt(),
            rotation_sigma_deg: variances().skip(3).sum::<f64>().sqrt().to_degrees(),
            covariance: found.covariance.chunks(6).map(<[f64]>::to_vec).collect(),
            rms_error_px: found.rms_error_px,
            focal_length_px: found.focal_length_px,
            principal_point_px: found.principal_point_px,
            camera_pose,
            anchor,
        }
    }
}

impl Recognized {
    fn table(&self, keypoints: usize) -> String {
        let Transform { position: [x, y, z], orientation: [i, j, k, w] } = self.anchor_from_camera;
        let mut facts = vec![
            ("anchor", format!("{}  {}", self.id, self.anchor.title())),
            (
                "camera",
                format!(
                    "{x:.3}, {y:.3}, {z:.3} m in the anchor's frame, ±{:.3} m",
                    self.position_sigma_m
                ),
            ),
            (
                "orientation",
                format!(
                    "{i:.5}, {j:.5}, {k:.5}, {w:.5} (x, y, z, w), ±{:.2}°",
                    self.rotation_sigma_deg
                ),
            ),
        ];
        facts.extend(self.camera_pose.as_ref().map(|pose| match pose {
            CameraPose::Geo { latitude, longitude, height_m, .. } => {
                ("on Earth", format!("{latitude:.7}, {longitude:.7}, {height_m:.2} m"))
            }
            CameraPose::Local { space, x_m, y_m, z_m, .. } => {
                ("in its space", format!("{x_m:.3}, {y_m:.3}, {z_m:.3} m in space {space}"))
            }
        }));
        if let Some(Transform { position: [x, y, z], .. }) = self.tracking_from_anchor {
            facts.push(("in the session", format!("the anchor is at {x:.3}, {y:.3}, {z:.3} m")));
        }
        facts.push((
            "inliers",
            format!("{} of {keypoints} keypoints, {:.2} px RMS", self.inliers, self.rms_error_px),
        ));
        facts.push(("focal length", format!("{:.1} px", self.focal_length_px)));
        if let [x, y] = self.principal_point_px[..] {
            facts.push(("principal point", format!("{x:.1}, {y:.1} px")));
        }
        output::facts(&facts)
    }
}
