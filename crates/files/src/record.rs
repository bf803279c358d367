//! An anchor as named values: what commands print and what `export` writes.

use std::collections::BTreeMap;

use anchorhold_proto::text::{array_from_hex, to_hex};
use anchorhold_proto::v1;
use serde::{Deserialize, Serialize};

/// An anchor as commands print it and as `export` writes it.
#[derive(Clone, Debug, PartialEq, Serialize)]
pub struct AnchorRecord {
    pub id: String,
    #[serde(skip_serializing_if = "String::is_empty")]
    pub alias: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub latitude: Option<f64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub longitude: Option<f64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub height_m: Option<f64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub space: Option<u32>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub x_m: Option<f64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub y_m: Option<f64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub z_m: Option<f64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub orientation: Option<[f64; 4]>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub horizontal_accuracy_m: Option<f64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub vertical_accuracy_m: Option<f64>,
    pub tags: Vec<String>,
    pub properties: BTreeMap<String, String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub quality: Option<f32>,
    #[serde(skip_serializing_if = "String::is_empty")]
    pub creator: String,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub audience: Vec<String>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub links: Vec<LinkRecord>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub create_time: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub update_time: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub expire_time: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub feature_map: Option<FeatureMapRecord>,
    pub etag: String,
    pub revision: u64,
}

/// An anchor's pose in the frame of another.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct LinkRecord {
    pub anchor_id: String,
    pub x_m: f64,
    pub y_m: f64,
    pub z_m: f64,
    pub orientation: Option<[f64; 4]>,
}

impl From<v1::Link> for LinkRecord {
    fn from(v1::Link { anchor_id, x_m, y_m, z_m, orientation }: v1::Link) -> Self {
        Self { anchor_id, x_m, y_m, z_m, orientation: orientation.map(|q| [q.x, q.y, q.z, q.w]) }
    }
}

impl From<LinkRecord> for v1::Link {
    fn from(LinkRecord { anchor_id, x_m, y_m, z_m, orientation }: LinkRecord) -> Self {
        let orientation = orientation.map(|[x, y, z, w]| v1::Quaternion { x, y, z, w });
        Self { anchor_id, x_m, y_m, z_m, orientation }
    }
}

/// What an anchor says of its feature map.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct FeatureMapRecord {
    pub format: String,
    pub size_bytes: u32,
    /// 64 hexadecimal digits.
    pub sha256: String,
    /// Of a map that was hosted.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub landmarks: Option<u32>,
    /// As `landmarks`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub view_arc_deg: Option<u32>,
}

impl FeatureMapRecord {
    pub(crate) fn summary(self) -> Option<v1::FeatureMapSummary> {
        let sha256 = array_from_hex::<32>(&self.sha256)?.to_vec();
        let Self { format, size_bytes, landmarks, view_arc_deg, .. } = self;
        Some(v1::FeatureMapSummary {
            format,
            size_bytes,
            sha256: sha256.into(),
            landmarks: landmarks.unwrap_or(0),
            view_arc_deg: view_arc_deg.unwrap_or(0).min(180),
        })
    }
}

impl From<v1::FeatureMapSummary> for FeatureMapRecord {
    fn from(map: v1::FeatureMapSummary) -> Self {
        let sha256 = to_hex(&map.sha256);
        let (landmarks, view_arc_deg) =
            (0 < map.landmarks).then_some((map.landmarks, map.view_arc_deg)).unzip();
        Self { format: map.format, size_bytes: map.size_bytes, sha256, landmarks, view_arc_deg }
    }
}

impl From<v1::Anchor> for AnchorRecord {
    fn from(anchor: v1::Anchor) -> Self {
        let time = |time: Option<prost_types::Timestamp>| time.map(|time| time.to_string());
        let mut record = Self {
            id: anchor.id,
            alias: anchor.alias,
            latitude: None,
            longitude: None,
            height_m: None,
            space: None,
            x_m: None,
            y_m: None,
            z_m: None,
            orientation: None,
            horizontal_accuracy_m: anchor.accuracy.as_ref().and_then(|a| a.horizontal_m),
            vertical_accuracy_m: anchor.accuracy.as_ref().and_then(|a| a.vertical_m),
            tags: anchor.tags,
            properties: anchor.properties.into_iter().collect(),
            quality: anchor.quality,
            creator: anchor.creator,
            audience: anchor.audience,
            links: anchor.links.into_iter().map(Into::into).collect(),
            create_time: time(anchor.create_time),
            update_time: time(anchor.update_time),
            expire_time: time(anchor.expire_time),
            feature_map: anchor.feature_map.map(Into::into),
            etag: anchor.etag,
            revision: anchor.revision,
        };
        let orientation = match anchor.pose.and_then(|pose| pose.frame) {
            Some(v1::pose::Frame::Geo(pose)) => {
                record.latitude = Some(pose.latitude_deg);
                record.longitude = Some(pose.longitude_deg);
                record.height_m = Some(pose.height_m);
                pose.orientation
            }
            Some(v1::pose::Frame::Local(pose)) => {
                record.space = Some(pose.space);
                (record.x_m, record.y_m) = (Some(pose.x_m), Some(pose.y_m));
                record.z_m = Some(pose.z_m);
                pose.orientation
            }
            None => None,
        };
        record.orientation = orientation.map(|q| [q.x, q.y, q.z, q.w]);
        record
    }
}

impl AnchorRecord {
    /// Where it is, for people.
    pub fn position(&self) -> String {
        match (self.latitude, self.longitude, self.height_m) {
            (Some(latitude), Some(longitude), height_m) => {
                format!("{latitude:.6}, {longitude:.6}, {:.1} m", height_m.unwrap_or(0.0))
            }
            _ => format!(
                "space {}: {:.3}, {:.3}, {:.3} m",
                self.space.unwrap_or(0),
                self.x_m.unwrap_or(0.0),
                self.y_m.unwrap_or(0.0),
                self.z_m.unwrap_or(0.0)
            ),
        }
    }

    /// What it is, for people: its name if it has one, otherwise its properties.
    pub fn title(&self) -> String {
        if let Some(name) = self.properties.get("name") {
            return name.clone();
        }
        let pairs = self.properties.iter().map(|(key, value)| format!("{key}={value}"));
        pairs.take(3).collect::<Vec<_>>().join(", ")
    }
}
