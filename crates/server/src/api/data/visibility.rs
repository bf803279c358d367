//! Keeps restricted anchors from the tokens that may not see them.
//!
//! Invariant: for such a token the anchor does not exist. Every answer is that of a missing anchor.
//! `Viewer::sees` decides, and each path reaches it in one of three ways: a read by id through
//! [`Call::get_all`], a search through the filter of [`Call::confine`], a write through its guard
//! (`confinement`). `docs/apps/privacy.md` lists what a token can still learn.

use std::sync::Arc;

use anchorhold_consensus::FORMAT_10;
use anchorhold_model::{Anchor, AnchorId, Key};
use anchorhold_proto::convert::{FilterSpec, ReadSpec, read_from_wire};
use anchorhold_proto::failure::METADATA_ANCHOR_ID;
use anchorhold_proto::{Failure, Reason};

use crate::api::middleware::Call;
use crate::coordinator::Contributions;

impl Call {
    /// Reads anchors, in the order of the ids. One that the caller may not see is `None`.
    pub(super) async fn get_all(
        &self,
        ids: &[AnchorId],
        read: &ReadSpec,
    ) -> (Vec<Result<Option<Arc<Anchor>>, Failure>>, Contributions) {
        let (mut found, contributions) = self.core.get_all(ids, read, &self.deadline).await;
        for anchor in found.iter_mut().flatten() {
            anchor.take_if(|anchor| !self.caller.sees(anchor));
        }
        (found, contributions)
    }

    /// Limits a client's filter to the scope of the caller's token, and to the anchors that it sees.
    /// In a finalized cluster, also reads its expression by the current rules. `field` names the filter.
    pub(super) fn confine(&self, field: &str, filter: &mut FilterSpec) -> Result<(), Failure> {
        (filter.scope, filter.viewer) = (self.caller.scope(), self.caller.viewer().cloned());
        if self.core.host.protocol().has_format(FORMAT_10) {
            filter.use_current_dialect().map_err(|error| error.within(field))?;
        }
        Ok(())
    }

    /// Makes guessing ids slow for a token for known ids: each that is not found counts as a call.
    pub(super) fn charge_not_found(&self, ids: usize) {
        if self.caller.is_for_known_ids() {
            self.charge(ids);
        }
    }
}

/// Takes the ids of anchors that the caller may not see out of the failures ALIAS_EXISTS.
pub(super) async fn conceal_holders<T>(call: &Call, results: &mut [Result<T, Failure>]) {
    let failures = results.iter_mut().filter_map(|result| result.as_mut().err());
    let taken = failures.filter(|failure| failure.reason == Reason::AliasExists);
    let holder =
        |failure: &Failure| failure.metadata.get(METADATA_ANCHOR_ID)?.parse::<AnchorId>().ok();
    let (ids, taken): (Vec<AnchorId>, Vec<_>) =
        taken.filter_map(|failure| Some((holder(failure)?, failure))).unzip();
    if ids.is_empty() || call.caller.viewer().is_none() {
        return;
    }
    let found = match read_from_wire(None) {
        Ok(read) => Box::pin(call.get_all(&ids, &read)).await.0,
        Err(_) => Vec::new(),
    };
    for (item, failure) in taken.into_iter().enumerate() {
        if !matches!(found.get(item), Some(Ok(Some(_)))) {
            *failure = alias_of_hidden();
        }
    }
}

/// ALIAS_EXISTS without the id of the anchor that has the alias.
pub(super) fn alias_of_hidden() -> Failure {
    Failure::new(Reason::AliasExists, "another anchor has this alias")
}

/// The contributions of the shards that own one of some keys. A create with an alias also asks the shard
/// of the anchor that has it, or had it, and that would tell a token where this anchor is.
pub(super) fn of_shards_with(keys: &[Key], all: &Contributions) -> Contributions {
    let mut kept = Contributions::default();
    let owners = all.iter().filter(|served| keys.iter().any(|key| served.range.contains(*key)));
    owners.for_each(|served| kept.note(*served));
    kept
}
