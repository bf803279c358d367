//! Which anchors a read counts, and how that travels between nodes.

use std::collections::BTreeMap;
use std::sync::Arc;

use anchorhold_model::{Anchor, Viewer};
use serde::ser::SerializeStruct as _;
use serde::{Deserialize, Deserializer, Serialize, Serializer};

use super::access::Scope;
use super::anchor::check_tags;
use crate::field::check_length;
use crate::limits::{
    CREATOR_BYTES_MAX, FILTER_PROPERTIES_MAX, FILTER_TAGS_MAX, PROPERTIES_BYTES_MAX,
};
use crate::{FieldError, v1};

/// Which anchors count.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct FilterSpec {
    /// Properties that must have these values.
    pub properties: BTreeMap<String, String>,
    /// Tags that must all be there.
    pub tags_all: Vec<String>,
    /// Tags of which one must be there, unless empty.
    pub tags_any: Vec<String>,
    /// The creator that it must have. Needs format 4.
    pub creator: Option<String>,
    /// The format that its feature map must have. Set by the server, never by a client.
    pub feature_map_format: Option<String>,
    /// Where it must lie. Set by the server from the caller's token.
    pub scope: Option<Scope>,
    /// Who must see it; `None` sees every anchor. Set by the server from the caller's token.
    pub viewer: Option<Arc<Viewer>>,
}

impl FilterSpec {
    pub(super) fn from_wire(filter: Option<v1::Filter>) -> Result<Self, FieldError> {
        let v1::Filter { properties, tags_all, tags_any, creator } = filter.unwrap_or_default();
        check_length("creator", creator.len(), CREATOR_BYTES_MAX, "bytes")?;
        let creator = Some(creator).filter(|creator| !creator.is_empty());
        check_length("properties", properties.len(), FILTER_PROPERTIES_MAX, "conditions")?;
        // No anchor has more. It is sent to every shard.
        let bytes = properties.iter().map(|(key, value)| key.len() + value.len()).sum();
        check_length("properties", bytes, PROPERTIES_BYTES_MAX, "bytes")?;
        for (field, tags) in [("tags_all", &tags_all), ("tags_any", &tags_any)] {
            check_length(field, tags.len(), FILTER_TAGS_MAX, "tags")?;
            check_tags(field, tags)?;
        }
        Ok(Self { properties, tags_all, tags_any, creator, ..Self::default() })
    }

    /// Whether it has no condition beside its viewer.
    pub fn is_empty(&self) -> bool {
        self.properties.is_empty()
            && self.tags_all.is_empty()
            && self.tags_any.is_empty()
            && self.feature_map_format.is_none()
            && self.creator.is_none()
            && self.scope.is_none()
    }

    /// Whether an anchor exists for its viewer.
    pub fn sees(&self, anchor: &Anchor) -> bool {
        self.viewer.as_ref().is_none_or(|viewer| viewer.sees(anchor))
    }

    /// Makes it what a node of release 0.2.0 can decode: its viewer becomes nobody. No anchor is restricted
    /// before format 4, and one that is restricted a moment later stays hidden.
    pub fn lower_to_format_3(&mut self) {
        self.viewer = Some(Arc::default());
    }

    /// Whether it lets an anchor pass.
    pub fn passes(&self, anchor: &Anchor) -> bool {
        let format = anchor.feature_map.as_ref().map(|map| &map.format);
        self.sees(anchor)
            && self.feature_map_format.as_ref().is_none_or(|wanted| format == Some(wanted))
            && self.creator.as_ref().is_none_or(|creator| *creator == anchor.creator)
            && self.scope.is_none_or(|scope| scope.contains(&anchor.pose))
            && self.properties.iter().all(|(key, value)| anchor.properties.get(key) == Some(value))
            && self.tags_all.iter().all(|tag| anchor.tags.contains(tag))
            && (self.tags_any.is_empty()
                || self.tags_any.iter().any(|tag| anchor.tags.contains(tag)))
    }
}

/// The last position of an encoded [`FilterSpec`]. The first two variants have the bytes of the `Option`
/// that stood there before format 4, and mean that the viewer is nobody.
#[derive(Serialize, Deserialize)]
enum Tail {
    Unscoped,
    Scoped(Scope),
    Viewed { scope: Option<Scope>, viewer: Option<Arc<Viewer>>, creator: Option<String> },
}

impl Serialize for FilterSpec {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let Self { properties, tags_all, tags_any, feature_map_format, scope, viewer, creator } =
            self;
        let mut fields = serializer.serialize_struct("FilterSpec", 5)?;
        fields.serialize_field("properties", properties)?;
        fields.serialize_field("tags_all", tags_all)?;
        fields.serialize_field("tags_any", tags_any)?;
        fields.serialize_field("feature_map_format", feature_map_format)?;
        if viewer.as_ref().is_some_and(|viewer| viewer.is_nobody()) && creator.is_none() {
            fields.serialize_field("scope", scope)?;
        } else {
            let (scope, viewer, creator) = (*scope, viewer.clone(), creator.clone());
            fields.serialize_field("scope", &Tail::Viewed { scope, viewer, creator })?;
        }
        fields.end()
    }
}

impl<'de> Deserialize<'de> for FilterSpec {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let (properties, tags_all, tags_any, feature_map_format, tail) =
            Deserialize::deserialize(deserializer)?;
        let (scope, viewer, creator) = match tail {
            Tail::Unscoped => (None, Some(Arc::default()), None),
            Tail::Scoped(scope) => (Some(scope), Some(Arc::default()), None),
            Tail::Viewed { scope, viewer, creator } => (scope, viewer, creator),
        };
        Ok(Self { properties, tags_all, tags_any, feature_map_format, scope, viewer, creator })
    }
}
