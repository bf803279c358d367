//! Which anchors a read counts, and how that travels between nodes.

use std::collections::BTreeMap;
use std::sync::Arc;

use anchorhold_model::{Anchor, AnchorId, Viewer};
use serde::de::Error as _;
use serde::ser::SerializeStruct as _;
use serde::{Deserialize, Deserializer, Serialize, Serializer};

use super::access::Scope;
use super::anchor::{anchor_id_from_wire, check_tags};
use crate::field::{Within, check_length};
use crate::floor::{fits_floor, floors_of};
use crate::limits::{
    CREATOR_BYTES_MAX, FEATURE_MAP_FORMAT_BYTES_MAX, FILTER_PROPERTIES_MAX, FILTER_TAGS_MAX,
    PROPERTIES_BYTES_MAX,
};
use crate::query::{Dialect, Expression};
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
    /// The creator that it must have.
    pub creator: Option<String>,
    /// An anchor that it must have a link to.
    pub linked_to: Option<AnchorId>,
    /// The format that its feature map must have.
    pub feature_map_format: Option<String>,
    /// What must be true of it.
    pub expression: Option<Expression>,
    /// The floor that it must be on, if it has any. Only `Localize` sets it, in a finalized cluster.
    pub floor: Option<String>,
    /// Where it must lie. Set by the server from the caller's token.
    pub scope: Option<Scope>,
    /// Who must see it; `None` sees every anchor. Set by the server from the caller's token.
    pub viewer: Option<Arc<Viewer>>,
}

impl FilterSpec {
    /// Checks a filter. Its expression is in the previous dialect until [`Self::use_current_dialect`].
    ///
    /// # Errors
    /// [`FieldError`] with a path within the filter.
    pub fn from_wire(filter: Option<v1::Filter>) -> Result<Self, FieldError> {
        let v1::Filter {
            properties,
            tags_all,
            tags_any,
            creator,
            linked_to,
            feature_map_format,
            expression,
        } = filter.unwrap_or_default();
        let expression =
            (!expression.is_empty()).then(|| Expression::parse_in(Dialect::Previous, &expression));
        let expression =
            expression.transpose().map_err(|it| FieldError::invalid("expression", it))?;
        let linked_to = (!linked_to.is_empty()).then(|| anchor_id_from_wire(&linked_to));
        let linked_to = linked_to.transpose().within("linked_to")?;
        check_length("creator", creator.len(), CREATOR_BYTES_MAX, "bytes")?;
        let creator = Some(creator).filter(|creator| !creator.is_empty());
        let format_bytes = feature_map_format.len();
        check_length("feature_map_format", format_bytes, FEATURE_MAP_FORMAT_BYTES_MAX, "bytes")?;
        let feature_map_format = Some(feature_map_format).filter(|format| !format.is_empty());
        check_length("properties", properties.len(), FILTER_PROPERTIES_MAX, "conditions")?;
        // No anchor has more. It is sent to every shard.
        let bytes = properties.iter().map(|(key, value)| key.len() + value.len()).sum();
        check_length("properties", bytes, PROPERTIES_BYTES_MAX, "bytes")?;
        for (field, tags) in [("tags_all", &tags_all), ("tags_any", &tags_any)] {
            check_length(field, tags.len(), FILTER_TAGS_MAX, "tags")?;
            check_tags(field, tags)?;
        }
        Ok(Self {
            properties,
            tags_all,
            tags_any,
            creator,
            linked_to,
            feature_map_format,
            expression,
            ..Self::default()
        })
    }

    /// Reads its expression by the current rules. The previous release cannot decode the result.
    ///
    /// # Errors
    /// [`FieldError`] with a path within the filter.
    pub fn use_current_dialect(&mut self) -> Result<(), FieldError> {
        if let Some(expression) = &mut self.expression {
            *expression = Expression::parse(expression.text())
                .map_err(|it| FieldError::invalid("expression", it))?;
        }
        Ok(())
    }

    /// Whether it has no condition beside its viewer.
    pub fn is_empty(&self) -> bool {
        self.properties.is_empty()
            && self.tags_all.is_empty()
            && self.tags_any.is_empty()
            && self.feature_map_format.is_none()
            && self.creator.is_none()
            && self.linked_to.is_none()
            && self.expression.is_none()
            && self.floor.is_none()
            && self.scope.is_none()
    }

    /// Whether an anchor exists for its viewer.
    pub fn sees(&self, anchor: &Anchor) -> bool {
        self.viewer.as_ref().is_none_or(|viewer| viewer.sees(anchor))
    }

    /// Whether it lets an anchor pass.
    pub fn passes(&self, anchor: &Anchor) -> bool {
        self.passes_on_any_floor(anchor)
            && (self.floor.is_none() || fits_floor(&anchor.tags, self.floor.as_slice()))
    }

    /// The floors that a request with this filter names: its `floor`, or else those of its tags.
    pub fn named_floors(&self) -> Vec<String> {
        let of_tags = || floors_of(self.tags_all.iter().chain(&self.tags_any));
        self.floor.clone().map_or_else(of_tags, |floor| vec![floor])
    }

    /// Whether it would let an anchor pass without its `floor`.
    pub fn passes_on_any_floor(&self, anchor: &Anchor) -> bool {
        let format = anchor.feature_map.as_ref().map(|map| &map.format);
        self.sees(anchor)
            && self.feature_map_format.as_ref().is_none_or(|wanted| format == Some(wanted))
            && self.creator.as_ref().is_none_or(|creator| *creator == anchor.creator)
            && self.linked_to.is_none_or(|target| anchor.link_to(target).is_some())
            && self.scope.is_none_or(|scope| scope.contains(&anchor.pose))
            && self
                .properties
                .iter()
                .all(|(key, value)| anchor.properties.get(key) == Some(value.as_str()))
            && self.tags_all.iter().all(|tag| anchor.tags.contains(tag))
            && (self.tags_any.is_empty()
                || self.tags_any.iter().any(|tag| anchor.tags.contains(tag)))
            && self.expression.as_ref().is_none_or(|expression| expression.holds(anchor))
    }
}

/// The last position of an encoded [`FilterSpec`]. The first two variants have the bytes of the `Option`
/// that stood there before format 4, and mean that the viewer is nobody.
#[derive(Serialize, Deserialize)]
enum Tail {
    Unscoped,
    Scoped(Scope),
    Viewed {
        scope: Option<Scope>,
        viewer: Option<Arc<Viewer>>,
        creator: Option<String>,
        linked_to: Option<AnchorId>,
    },
    /// The fields of `Viewed`, and the text of an expression.
    WithExpression(Option<Scope>, Option<Arc<Viewer>>, Option<String>, Option<AnchorId>, String),
    /// The same for an expression in the current dialect. Since format 10.
    WithExpression10(Option<Scope>, Option<Arc<Viewer>>, Option<String>, Option<AnchorId>, String),
    /// The fields of `Viewed`, an expression in the current dialect, and a floor. Since format 10.
    OnFloor {
        scope: Option<Scope>,
        viewer: Option<Arc<Viewer>>,
        creator: Option<String>,
        linked_to: Option<AnchorId>,
        expression: Option<String>,
        floor: String,
    },
}

impl Serialize for FilterSpec {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let Self {
            properties,
            tags_all,
            tags_any,
            feature_map_format,
            scope,
            viewer,
            creator,
            linked_to,
            expression,
            floor,
        } = self;
        let mut fields = serializer.serialize_struct("FilterSpec", 5)?;
        fields.serialize_field("properties", properties)?;
        fields.serialize_field("tags_all", tags_all)?;
        fields.serialize_field("tags_any", tags_any)?;
        fields.serialize_field("feature_map_format", feature_map_format)?;
        if let Some(floor) = floor.clone() {
            let (scope, viewer, creator) = (*scope, viewer.clone(), creator.clone());
            let expression = expression.as_ref().map(|it| it.text().to_owned());
            let tail =
                Tail::OnFloor { scope, viewer, creator, linked_to: *linked_to, expression, floor };
            fields.serialize_field("scope", &tail)?;
        } else if let Some(expression) = expression {
            let (viewer, text) = (viewer.clone(), expression.text().to_owned());
            let variant = match expression.dialect() {
                Dialect::Previous => Tail::WithExpression,
                Dialect::Current => Tail::WithExpression10,
            };
            let tail = variant(*scope, viewer, creator.clone(), *linked_to, text);
            fields.serialize_field("scope", &tail)?;
        } else if viewer.as_ref().is_some_and(|viewer| viewer.is_nobody())
            && creator.is_none()
            && linked_to.is_none()
        {
            fields.serialize_field("scope", scope)?;
        } else {
            let (scope, viewer, creator) = (*scope, viewer.clone(), creator.clone());
            let tail = Tail::Viewed { scope, viewer, creator, linked_to: *linked_to };
            fields.serialize_field("scope", &tail)?;
        }
        fields.end()
    }
}

impl<'de> Deserialize<'de> for FilterSpec {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let (properties, tags_all, tags_any, feature_map_format, tail) =
            Deserialize::deserialize(deserializer)?;
        let (mut expression, mut floor) = (None, None);
        let (scope, viewer, creator, linked_to) = match tail {
            Tail::Unscoped => (None, Some(Arc::default()), None, None),
            Tail::Scoped(scope) => (Some(scope), Some(Arc::default()), None, None),
            Tail::Viewed { scope, viewer, creator, linked_to } => {
                (scope, viewer, creator, linked_to)
            }
            Tail::WithExpression(scope, viewer, creator, linked_to, text) => {
                let parsed = Expression::parse_in(Dialect::Previous, &text);
                expression = Some(parsed.map_err(D::Error::custom)?);
                (scope, viewer, creator, linked_to)
            }
            Tail::WithExpression10(scope, viewer, creator, linked_to, text) => {
                expression = Some(Expression::parse(&text).map_err(D::Error::custom)?);
                (scope, viewer, creator, linked_to)
            }
            Tail::OnFloor { scope, viewer, creator, linked_to, expression: text, floor: name } => {
                let parsed = text.map(|text| Expression::parse(&text)).transpose();
                (expression, floor) = (parsed.map_err(D::Error::custom)?, Some(name));
                (scope, viewer, creator, linked_to)
            }
        };
        Ok(Self {
            properties,
            tags_all,
            tags_any,
            feature_map_format,
            scope,
            viewer,
            creator,
            linked_to,
            expression,
            floor,
        })
    }
}
