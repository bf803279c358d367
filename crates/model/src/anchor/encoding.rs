//! The postcard encoding of an [`Anchor`].
//!
//! The alias and the audience share the last position with the feature map. That position is an enum whose
//! first two variants have the bytes of an `Option`, so an anchor without them keeps the bytes of earlier
//! releases, and they travel wherever an anchor does: in rows, entries and peer messages.

use std::borrow::Cow;
use std::collections::BTreeSet;

use serde::{Deserialize, Deserializer, Serialize, Serializer};

use crate::{Alias, Anchor, FeatureMapSummary};

#[derive(Serialize, Deserialize)]
enum Tail<'a> {
    Plain,
    Mapped(Cow<'a, FeatureMapSummary>),
    Aliased(Cow<'a, Alias>, Cow<'a, Option<FeatureMapSummary>>),
    Restricted(
        Cow<'a, BTreeSet<String>>,
        Cow<'a, Option<Alias>>,
        Cow<'a, Option<FeatureMapSummary>>,
    ),
}

impl Serialize for Anchor {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let tail = match (&self.alias, &self.feature_map) {
            (alias, map) if !self.audience.is_empty() => Tail::Restricted(
                Cow::Borrowed(&self.audience),
                Cow::Borrowed(alias),
                Cow::Borrowed(map),
            ),
            (None, None) => Tail::Plain,
            (None, Some(map)) => Tail::Mapped(Cow::Borrowed(map)),
            (Some(alias), map) => Tail::Aliased(Cow::Borrowed(alias), Cow::Borrowed(map)),
        };
        let content = (&self.id, &self.pose, &self.accuracy, &self.properties, &self.tags);
        let times = (&self.expire_time, &self.create_time, &self.update_time);
        let rest = (&self.creator, &self.quality, &self.version, &self.created_by);
        (content, times, rest, tail).serialize(serializer)
    }
}

impl<'de> Deserialize<'de> for Anchor {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let (
            (id, pose, accuracy, properties, tags),
            (expire_time, create_time, update_time),
            (creator, quality, version, created_by),
            tail,
        ) = Deserialize::deserialize(deserializer)?;
        let mut audience = BTreeSet::new();
        let (alias, feature_map) = match tail {
            Tail::Plain => (None, None),
            Tail::Mapped(map) => (None, Some(map.into_owned())),
            Tail::Aliased(alias, map) => (Some(alias.into_owned()), map.into_owned()),
            Tail::Restricted(entries, alias, map) => {
                audience = entries.into_owned();
                (alias.into_owned(), map.into_owned())
            }
        };
        Ok(Self {
            id,
            pose,
            accuracy,
            properties,
            tags,
            expire_time,
            create_time,
            update_time,
            creator,
            quality,
            version,
            created_by,
            feature_map,
            alias,
            audience,
        })
    }
}
