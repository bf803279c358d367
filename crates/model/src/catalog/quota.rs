//! An account's quota. The catalog only keeps it; the nodes enforce it.

use serde::ser::SerializeStruct as _;
use serde::{Deserialize, Deserializer, Serialize, Serializer};

use super::{CatalogChange, CatalogOutcome, CatalogRejection, Draft};
use crate::AccountNumber;

/// The limits of an account. `None` means no limit.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Quota {
    /// Anchors stored.
    pub anchors: Option<u64>,
    /// Bytes stored, in one replica.
    pub bytes: Option<u64>,
    /// Calls a second on each node.
    pub calls_per_second: Option<u32>,
    /// Anchors of each creator whose token changes only its own.
    pub creator_anchors: Option<u64>,
    /// Bytes of each such creator.
    pub creator_bytes: Option<u64>,
}

/// The last position of an encoded [`Quota`]. The first two variants have the bytes of an `Option`.
#[derive(Serialize, Deserialize)]
enum Tail {
    AnyRate,
    Rate(u32),
    Creators(Option<u32>, Option<u64>, Option<u64>),
}

impl Serialize for Quota {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let Self { anchors, bytes, calls_per_second, creator_anchors, creator_bytes } = *self;
        let mut fields = serializer.serialize_struct("Quota", 3)?;
        fields.serialize_field("anchors", &anchors)?;
        fields.serialize_field("bytes", &bytes)?;
        if self.limits_creators() {
            let tail = Tail::Creators(calls_per_second, creator_anchors, creator_bytes);
            fields.serialize_field("calls_per_second", &tail)?;
        } else {
            fields.serialize_field("calls_per_second", &calls_per_second)?;
        }
        fields.end()
    }
}

impl<'de> Deserialize<'de> for Quota {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let (anchors, bytes, tail) = Deserialize::deserialize(deserializer)?;
        let (calls_per_second, creator_anchors, creator_bytes) = match tail {
            Tail::AnyRate => (None, None, None),
            Tail::Rate(rate) => (Some(rate), None, None),
            Tail::Creators(rate, anchors, bytes) => (rate, anchors, bytes),
        };
        Ok(Self { anchors, bytes, calls_per_second, creator_anchors, creator_bytes })
    }
}

/// The catalog's row of an account's quota. An account without a limit has no row.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct QuotaRecord {
    /// Whose.
    pub account: AccountNumber,
    /// The limits.
    pub quota: Quota,
    /// The catalog's revision before this row was written. It differs when an equal quota is set anew.
    pub revision: u64,
}

impl Quota {
    /// Whether it limits nothing.
    pub fn is_empty(&self) -> bool {
        *self == Self::default()
    }

    /// Whether it has a limit for each creator.
    pub fn limits_creators(&self) -> bool {
        self.creator_anchors.is_some() || self.creator_bytes.is_some()
    }

    fn or(self, other: Self) -> Self {
        Self {
            anchors: self.anchors.or(other.anchors),
            bytes: self.bytes.or(other.bytes),
            calls_per_second: self.calls_per_second.or(other.calls_per_second),
            creator_anchors: self.creator_anchors.or(other.creator_anchors),
            creator_bytes: self.creator_bytes.or(other.creator_bytes),
        }
    }
}

impl Draft<'_> {
    /// Sets the limits that are given and keeps the others. `None` removes all.
    pub(super) fn set_quota(
        &mut self,
        account: AccountNumber,
        limits: Option<Quota>,
    ) -> Result<CatalogOutcome, CatalogRejection> {
        self.account(account)?;
        let before = self.state.quotas.get(&account).map(|row| row.quota).unwrap_or_default();
        let quota = limits.map(|limits| limits.or(before)).unwrap_or_default();
        // An account that never had a quota causes no change of this kind, which format 2 lacks.
        if quota != before {
            let revision = self.counters.revision;
            self.changes.push(CatalogChange::Quota(QuotaRecord { account, quota, revision }));
        }
        Ok(CatalogOutcome::QuotaSet)
    }
}
