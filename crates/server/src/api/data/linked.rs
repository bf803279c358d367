//! Places the anchors that are one link away from the trusted results of `Localize`.
//!
//! A result names its own links' targets, which are read by id. The anchors that link to it are found in the
//! shards' inverted indexes. Each is judged alone, by the caller's scope and by its audience. Anyone may
//! link to an anchor, so creators take turns: no user pushes the others' anchors out of the response.

use std::collections::{BTreeMap, BTreeSet};

use anchorhold_device::links::{place, resolved};
use anchorhold_index::radio_terms::link_term;
use anchorhold_model::link::SOURCES_RADIUS_M;
use anchorhold_model::{Rejection, cover};
use anchorhold_proto::convert::{Encoded, FilterSpec, ReadSpec};
use anchorhold_proto::limits::LINKED_MAX;
use anchorhold_proto::text::to_hex;
use anchorhold_proto::{Failure, v1};
use sha2::{Digest as _, Sha256};

use crate::api::middleware::Call;
use crate::auth::own;
use crate::coordinator::Contributions;
use crate::coordinator::failure::refused;
use crate::coordinator::radio::RadioSearch;

/// Fewer anchors are cheaper to read by id than to list again.
const DIGEST_ANCHORS_MIN: usize = 16;

/// Gives a page of linked anchors its digest, and leaves the anchors out if the caller has that one.
pub(super) fn add_digest(known: Option<&str>, page: &mut Encoded<v1::ListAnchorsResponse>) {
    if page.anchors.len() < DIGEST_ANCHORS_MIN {
        return;
    }
    let mut hasher = Sha256::new();
    for anchor in &page.anchors {
        let mut length = Vec::new();
        prost::encoding::encode_varint(anchor.len() as u64, &mut length);
        hasher.update(length);
        hasher.update(anchor);
    }
    page.rest.digest = Some(to_hex(&hasher.finalize()[..16]));
    if page.rest.digest.as_deref() == known {
        page.anchors.clear();
    }
}

/// Fills `linked` and `linked_truncated`. A shard that does not answer fails nothing.
pub(super) async fn add_linked(
    call: &Call,
    (filter, read): (&FilterSpec, &ReadSpec),
    response: &mut v1::LocalizeResponse,
) -> Result<Contributions, Failure> {
    let resolved = resolved(response);
    if resolved.is_empty() {
        return Ok(Contributions::default());
    }
    let account = call.account()?;
    let anchors = || resolved.iter().map(|(anchor, _)| anchor);
    let targets = anchors().flat_map(|anchor| &anchor.links).map(|link| link.target);
    let targets = Vec::from_iter(BTreeSet::from_iter(targets));
    let ids = &anchors().map(|anchor| link_term(anchor.id)).collect();
    let near = anchors().flat_map(|it| cover::cover_near(account, &it.pose, SOURCES_RADIUS_M));
    let search = RadioSearch { account, ids, filter, limit: LINKED_MAX + 1, read };
    let caller = call.caller.viewer().map(|viewer| &viewer.subject);
    let first = caller.into_iter().chain(anchors().map(|anchor| &anchor.creator));
    let first = Vec::from_iter(first.cloned());
    // A silent shard must leave time to answer with the results.
    let deadline = call.core.deadline(call.deadline.remaining() / 2);
    let ((outgoing, mut contributions), incoming) = tokio::join!(
        call.core.get_all(&targets, read, &deadline),
        search.run_within(cover::merged(near.collect()), Some(&first), &call.core, &deadline),
    );
    contributions.merge(&incoming.contributions);
    let is_partial = !incoming.unanswered.is_empty() || outgoing.iter().any(Result::is_err);
    let outgoing = outgoing.into_iter().flatten().flatten().filter(|anchor| filter.passes(anchor));
    let found = outgoing.chain(incoming.anchors.into_iter().map(|found| found.anchor));
    let (mut kept, mut is_cut) = (BTreeMap::new(), false);
    for anchor in found {
        if kept.len() < LINKED_MAX {
            kept.insert(anchor.id, anchor);
        } else {
            is_cut |= !kept.contains_key(&anchor.id);
        }
    }
    place(&resolved, kept, response);
    response.linked_truncated = is_partial || is_cut;
    Ok(contributions)
}

/// Refuses a listing by a token for known ids, unless it asks what links to an anchor that the token sees.
pub(super) async fn check_listing(
    call: &Call,
    filter: &FilterSpec,
    read: &ReadSpec,
) -> Result<(), Failure> {
    let Some(target) = filter.linked_to.filter(|_| call.caller.is_for_known_ids()) else {
        return call.caller.check_may_discover("ListAnchors without `filter.linked_to`");
    };
    own(call.account()?, target)?;
    if call.get_all(&[target], read).await.0.pop().transpose()?.flatten().is_some() {
        return Ok(());
    }
    call.charge_not_found(1);
    Err(refused(&Rejection::AnchorNotFound))
}
