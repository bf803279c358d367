//! An anchor's feature map: the sparse point cloud with descriptors by which a camera finds the
//! anchor again.
//!
//! Storage does not look into it; the API checks, and localization reads, one format. The
//! anchor says which map it has ([`FeatureMapSummary`]); the content lies in a row of its own.

use std::fmt;
use std::sync::Arc;

use serde::de::Visitor;
use serde::{Deserialize, Deserializer, Serialize, Serializer};
use sha2::{Digest, Sha256};

/// Bytes of a feature map, at most.
pub const FEATURE_MAP_BYTES_MAX: usize = 1 << 20;

/// What an anchor says of its feature map.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct FeatureMapSummary {
    /// How to read it: a name of the client's choice.
    pub format: String,
    /// Its length in bytes.
    pub bytes: u32,
    /// SHA-256 of its content.
    pub sha256: [u8; 32],
}

/// How good a map was when the node built it. Only its anchor stores this.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct MapQuality {
    /// Landmarks in the map.
    pub landmarks: u32,
    /// The widest angle between two of its frames, in degrees.
    pub view_arc_deg: u32,
}

/// A feature map. Clones share the content.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct FeatureMap {
    format: String,
    sha256: [u8; 32],
    content: Content,
}

#[derive(Clone, PartialEq, Eq)]
struct Content(Arc<[u8]>);

impl FeatureMap {
    /// A map from its content, whose hash is made here: once, by the node that takes it.
    pub fn new(format: String, content: &[u8]) -> Self {
        let sha256 = Sha256::digest(content).into();
        Self { format, sha256, content: Content(content.into()) }
    }

    /// The map whose summary and content were stored. `None` if they do not fit by length.
    pub(crate) fn from_parts(summary: FeatureMapSummary, content: &[u8]) -> Option<Self> {
        let FeatureMapSummary { format, bytes, sha256 } = summary;
        let is_whole = u32::try_from(content.len()) == Ok(bytes);
        is_whole.then(|| Self { format, sha256, content: Content(content.into()) })
    }

    /// What its anchor says of it.
    pub fn summary(&self) -> FeatureMapSummary {
        // A message, and so a map, is far shorter than that.
        let bytes = u32::try_from(self.content.0.len()).unwrap_or(u32::MAX);
        FeatureMapSummary { format: self.format.clone(), bytes, sha256: self.sha256 }
    }

    /// Its bytes.
    pub fn content(&self) -> &[u8] {
        &self.content.0
    }
}

/// Without the content.
impl fmt::Debug for FeatureMap {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.summary().fmt(f)
    }
}

/// As bytes in one piece: a sequence of numbers would take a call for each.
impl Serialize for Content {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_bytes(&self.0)
    }
}

impl<'de> Deserialize<'de> for Content {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        struct Bytes;

        impl Visitor<'_> for Bytes {
            type Value = Content;

            fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.write_str("bytes")
            }

            fn visit_bytes<E>(self, bytes: &[u8]) -> Result<Content, E> {
                Ok(Content(bytes.into()))
            }
        }

        deserializer.deserialize_bytes(Bytes)
    }
}
