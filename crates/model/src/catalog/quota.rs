//! An account's quota. The catalog only keeps it; the nodes enforce it.

use serde::{Deserialize, Serialize};

use super::{CatalogChange, CatalogOutcome, CatalogRejection, Draft};
use crate::AccountNumber;

/// The limits of an account. `None` means no limit.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Quota {
    /// Anchors stored.
    pub anchors: Option<u64>,
    /// Bytes stored, in one replica.
    pub bytes: Option<u64>,
    /// Calls a second on each node.
    pub calls_per_second: Option<u32>,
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

    fn or(self, other: Self) -> Self {
        Self {
            anchors: self.anchors.or(other.anchors),
            bytes: self.bytes.or(other.bytes),
            calls_per_second: self.calls_per_second.or(other.calls_per_second),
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
