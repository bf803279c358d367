//! `TokenService.BlockSubject` and `ListSubjects`.
//!
//! Not here: refusing a blocked subject's calls (`token`, and `quota` for a write that was under way).

use std::collections::BTreeMap;
use std::time::Duration;

use anchorhold_model::Timestamp;
use anchorhold_model::catalog::{
    AccessChange, BLOCKS_MAX, CatalogCommand, ERASURES_MAX, OPERATIONS_MAX, SubjectHash,
    subject_hash,
};
use anchorhold_proto::convert::{request_id_from_wire, time_to_wire};
use anchorhold_proto::text::{array_from_hex, to_hex};
use anchorhold_proto::{Failure, FieldError, Reason, v1};

use crate::api::admin::catalog::{
    applied_everywhere, needs_confirmation, propose, require_confirmed,
};
use crate::api::middleware::Call;
use crate::shard::millis;
use crate::token::SUBJECT_BYTES_MAX;

/// As long as the cluster's own tokens live at most.
pub(super) const DURATION_DEFAULT: Duration = Duration::from_secs(24 * 60 * 60);
const DURATION_MAX: Duration = Duration::from_secs(365 * 24 * 60 * 60);
/// Subjects in one page, at most.
const PAGE_SUBJECTS_MAX: usize = 1_000;

pub(super) fn checked_hash(subject: &str) -> Result<SubjectHash, FieldError> {
    if !(1..=SUBJECT_BYTES_MAX).contains(&subject.len()) {
        return Err(FieldError::invalid("subject", "must have 1 to 255 bytes"));
    }
    Ok(subject_hash(subject))
}

pub(super) async fn block_subject(
    call: Call,
    request: v1::BlockSubjectRequest,
) -> Result<v1::BlockSubjectResponse, Failure> {
    let needs_confirmation = needs_confirmation(&call, request.allow_unconfirmed);
    let response = block(&call, request).await?;
    if needs_confirmation && response.expire_time.is_some() {
        require_confirmed(&call, "the block is stored, but").await?;
    } else {
        applied_everywhere(&call).await;
    }
    Ok(response)
}

async fn block(
    call: &Call,
    request: v1::BlockSubjectRequest,
) -> Result<v1::BlockSubjectResponse, Failure> {
    let account = call.account()?;
    let request_id = request_id_from_wire(&request.request_id)?;
    let subject = checked_hash(&request.subject)?;
    let duration = request.duration.map_or(Ok(DURATION_DEFAULT), Duration::try_from).ok();
    let duration = duration
        .filter(|duration| *duration <= DURATION_MAX)
        .ok_or_else(|| FieldError::invalid("duration", "must be from 0 to 365 days"))?;
    // An account must not fill the catalog's memory of request ids, which administrators need.
    let request_id =
        request_id.filter(|_| call.core.catalog().operations.len() < OPERATIONS_MAX / 2);
    let mut duration_ms = millis(duration);
    if request.duration.is_none() {
        // Erasing a subject must not shorten its block.
        call.core.catch_up_with_catalog(&call.deadline).await?;
        let end = call.core.catalog().blocks.get(&(account, subject)).map_or(0, |end| end.0);
        duration_ms = duration_ms.max(end.saturating_sub(call.core.host.common_wall().0));
    }
    let change = AccessChange::Block { subject, duration_ms };
    propose(call, CatalogCommand::ChangeAccess { request_id, account, change }).await?;
    stored_block(call, subject).await
}

/// A subject's block, once this node has applied it.
async fn stored_block(
    call: &Call,
    subject: SubjectHash,
) -> Result<v1::BlockSubjectResponse, Failure> {
    call.core.catch_up_with_catalog(&call.deadline).await?;
    let end = call.core.catalog().blocks.get(&(call.account()?, subject)).copied();
    Ok(v1::BlockSubjectResponse { expire_time: end.map(time_to_wire) })
}

/// Blocks a subject that is being erased for at least 24 hours, also beyond the account's limit.
pub(super) async fn block_erased(
    call: &Call,
    name: &str,
) -> Result<v1::BlockSubjectResponse, Failure> {
    let request = v1::BlockSubjectRequest { subject: name.to_owned(), ..Default::default() };
    match block(call, request).await {
        Err(failure) if failure.reason == Reason::QuotaExceeded => {}
        result => return result,
    }
    let (account, subject, catalog) = (call.account()?, subject_hash(name), call.core.catalog());
    let end = Timestamp(call.core.host.common_wall().0.saturating_add(millis(DURATION_DEFAULT)));
    // Lifting a block removes all that have ended, even if it names no subject. At the bound, the erased
    // subject whose block ends first gives way.
    let is_at_bound = BLOCKS_MAX + ERASURES_MAX <= catalog.blocks_of(account).count();
    let oldest = catalog
        .blocks_of(account)
        .filter(|(it, _)| is_at_bound && catalog.erasures.contains_key(&(account, *it)))
        .min_by_key(|(_, end)| *end);
    for change in [
        AccessChange::Block { subject: oldest.unwrap_or_default().0, duration_ms: 0 },
        AccessChange::MergeSubjects { blocks: vec![(subject, end)], erasures: Vec::new() },
    ] {
        propose(call, CatalogCommand::ChangeAccess { request_id: None, account, change }).await?;
    }
    stored_block(call, subject).await
}

pub(super) async fn list_subjects(
    call: Call,
    request: v1::ListSubjectsRequest,
) -> Result<v1::ListSubjectsResponse, Failure> {
    let account = call.account()?;
    let given = |text: &String| !text.is_empty();
    let only = Some(request.subject).filter(given).map(|it| checked_hash(&it)).transpose()?;
    let after = Some(request.page_token).filter(given).map(|token| {
        array_from_hex(&token)
            .ok_or_else(|| FieldError::invalid("page_token", "not of this method"))
    });
    let after: Option<SubjectHash> = after.transpose()?;
    call.core.catch_up_with_catalog(&call.deadline).await?;
    let (catalog, now) = (call.core.catalog(), call.core.host.corrected_wall());
    let is_asked = |it: SubjectHash| after < Some(it) && only.is_none_or(|only| only == it);
    let mut records: BTreeMap<SubjectHash, v1::SubjectRecord> = BTreeMap::new();
    let blocks = catalog.blocks_of(account).filter(|(it, end)| is_asked(*it) && now < *end);
    for (subject, end) in blocks.take(PAGE_SUBJECTS_MAX + 1) {
        records.entry(subject).or_default().block_expire_time = Some(time_to_wire(end));
    }
    let erased = catalog.erased_subjects(account).filter(|it| is_asked(*it));
    let erasures = erased.filter_map(|it| Some((it, catalog.erasure_in_force(account, it)?)));
    for (subject, erasure) in erasures.take(PAGE_SUBJECTS_MAX + 1) {
        records.entry(subject).or_default().erase_time = Some(time_to_wire(erasure.time));
    }
    let has_more = PAGE_SUBJECTS_MAX < records.len();
    let page = records.into_iter().take(PAGE_SUBJECTS_MAX);
    let subjects =
        Vec::from_iter(page.map(|(it, record)| v1::SubjectRecord { hash: to_hex(&it), ..record }));
    let next_page_token = subjects.last().filter(|_| has_more).map(|last| last.hash.clone());
    Ok(v1::ListSubjectsResponse { subjects, next_page_token: next_page_token.unwrap_or_default() })
}
