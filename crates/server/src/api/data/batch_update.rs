//! `BatchUpdateAnchors`.

use anchorhold_consensus::FORMAT_10;
use anchorhold_model::{AccountNumber, RequestId};
use anchorhold_proto::convert::{check_batch, request_id_from_wire};
use anchorhold_proto::{Failure, FieldError, Reason, v1};

use super::anchor::{Change, changed, checked_writes, lost};
use super::names::{self, Purpose};
use super::reply::{serving, session_token};
use super::upsert::{self, Updated, Upsert};
use super::{confinement, quota};
use crate::api::admin::require_finalized;
use crate::api::middleware::{Call, response_limit};
use crate::coordinator::{Contributions, RoutedWrite};

/// The checked items of a batch, each with its place in it.
#[derive(Default)]
struct Items {
    changes: Vec<(usize, Change)>,
    upserts: Vec<(usize, Upsert)>,
}

pub(super) async fn batch_update(
    call: Call,
    request: v1::BatchUpdateAnchorsRequest,
) -> Result<v1::BatchUpdateAnchorsResponse, Failure> {
    require_finalized(&call.core, FORMAT_10, "batch updates")?;
    let (account, given) = (call.account()?, request_id_from_wire(&request.request_id)?);
    check_batch("requests", request.requests.len())?;
    call.charge(request.requests.len());
    let (mut items, mut results) = (Items::default(), Vec::new());
    for (item, one) in request.requests.into_iter().enumerate() {
        if let Err(error) = items.add(&call, account, item, one) {
            results.push((item, Err(error.within(format_args!("requests[{item}]")).into())));
        }
    }
    let (updated, mut contributions) = update_all(&call, given, &items.changes).await?;
    let (upserted, written) = upsert::upsert_all(&call, given, items.upserts).await;
    contributions.merge(&written);
    results.extend(updated.into_iter().chain(upserted));
    results.sort_by_key(|(item, _)| *item);
    let results = results.into_iter().map(|(_, result)| result_to_wire(result, request.ids_only));
    let mut response = v1::BatchUpdateAnchorsResponse {
        results: results.collect(),
        serving: Some(serving(&call.core, &contributions)),
        session_token: session_token(&contributions),
        ids_only_from: None,
    };
    response_limit::fit_updated(&mut response, call.response_bytes_max);
    Ok(response)
}

impl Items {
    fn add(
        &mut self,
        call: &Call,
        account: AccountNumber,
        item: usize,
        request: v1::UpdateAnchorRequest,
    ) -> Result<(), FieldError> {
        if !request.request_id.is_empty() {
            return Err(FieldError::invalid("request_id", "must be empty: only the batch has one"));
        }
        match request.allow_missing() {
            true => self.upserts.push((item, Upsert::from_wire(call, account, request)?)),
            false => self.changes.push((item, Change::from_wire(call, account, request)?)),
        }
        Ok(())
    }
}

/// Does the updates that are no upserts. Fails as a whole only before any is written.
async fn update_all(
    call: &Call,
    given: Option<RequestId>,
    changes: &[(usize, Change)],
) -> Result<(Vec<(usize, Result<Updated, Failure>)>, Contributions), Failure> {
    let named: Vec<_> = changes.iter().map(|(item, change)| (*item, &change.name)).collect();
    let (ids, _) = names::resolve_items(call, &named, Purpose::Write(given)).await?;
    let mut results = Vec::with_capacity(changes.len());
    let (mut items, mut found) = (Vec::new(), Vec::new());
    for ((item, change), id) in changes.iter().zip(ids) {
        match id {
            Ok(id) => {
                items.push((*item, id));
                found.push((change, id));
            }
            Err(failure) => results.push((*item, Err(failure))),
        }
    }
    let request_id = call.request_id(given);
    let (mut sent, mut writes) = (Vec::new(), Vec::new());
    for ((item, id), write) in items.into_iter().zip(checked_writes(call, &found).await?) {
        match write {
            Ok(write) => {
                let (operation, write) =
                    (names::operation(request_id, item), confinement::guarded(call, id, write));
                sent.push(item);
                writes.push((RoutedWrite { key: id.key(), operation, write }, None));
            }
            Err(failure) => results.push((item, Err(failure))),
        }
    }
    let (outcomes, contributions) = quota::write_all(call, writes).await;
    let mut outcomes = outcomes.into_iter();
    results.extend(sent.into_iter().map(|item| {
        let anchor =
            outcomes.next().unwrap_or_else(|| Err(lost())).and_then(|it| changed(call, it));
        (item, anchor.map(|anchor| Updated { anchor, is_created: false }))
    }));
    Ok((results, contributions))
}

fn result_to_wire(
    result: Result<Updated, Failure>,
    ids_only: bool,
) -> v1::BatchUpdateAnchorsResult {
    use v1::batch_update_anchors_result::Result as Item;
    let created = result.as_ref().is_ok_and(|updated| updated.is_created);
    let item = match result.map(|updated| updated.anchor) {
        Ok(Some(anchor)) if ids_only => Item::Anchor(response_limit::id_only(anchor)),
        Ok(Some(anchor)) => Item::Anchor(anchor),
        Ok(None) => {
            let message =
                "an earlier try wrote the anchor, and it was deleted or has expired since";
            Item::Error(Failure::new(Reason::AnchorDeleted, message).into())
        }
        Err(failure) => Item::Error(failure.into()),
    };
    v1::BatchUpdateAnchorsResult { result: Some(item), created }
}
