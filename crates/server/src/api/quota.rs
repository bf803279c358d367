//! Quotas: the methods that read and change them, and where they meet an account's calls.

use std::time::Duration;

use anchorhold_consensus::FORMAT_3;
use anchorhold_model::catalog::{CatalogCommand, CatalogState, Quota};
use anchorhold_model::{AccountNumber, Alias, Outcome, ShardId};
use anchorhold_proto::admin_v1 as wire;
use anchorhold_proto::convert::request_id_from_wire;
use anchorhold_proto::{Failure, FieldError};

use super::Call;
use super::account::{no_account, propose};
use super::finalize::require_finalized;
use crate::coordinator::alias::Aliases;
use crate::coordinator::quota::QuotaWriter;
use crate::coordinator::{Contributions, RoutedWrite};
use crate::report::NodeReport;
use crate::scheduler::usage::{self, Reported};

/// How long an answer waits for the other nodes to apply a changed quota.
const APPLIED_TIMEOUT: Duration = Duration::from_secs(2);
/// Time between two polls of them.
const APPLIED_POLL_INTERVAL: Duration = Duration::from_millis(20);

pub(super) async fn get(
    call: Call,
    request: wire::GetQuotaRequest,
) -> Result<wire::GetQuotaResponse, Failure> {
    call.core.catch_up_with_catalog(&call.deadline).await?;
    let (account, survey) = (AccountNumber(request.account), call.core.survey().await);
    if !survey.catalog.accounts.contains_key(&account) {
        return Err(no_account());
    }
    let usage = usage_to_wire(usage::by_account(&survey).get(&account));
    Ok(wire::GetQuotaResponse { quota: to_wire(&survey.catalog, account), usage: Some(usage) })
}

pub(super) async fn set(
    call: Call,
    request: wire::SetQuotaRequest,
) -> Result<wire::SetQuotaResponse, Failure> {
    let limits = from_wire(request.quota.unwrap_or_default())?;
    change(&call, &request.request_id, request.account, Some(limits)).await?;
    Ok(wire::SetQuotaResponse {})
}

pub(super) async fn clear(
    call: Call,
    request: wire::ClearQuotaRequest,
) -> Result<wire::ClearQuotaResponse, Failure> {
    change(&call, &request.request_id, request.account, None).await?;
    Ok(wire::ClearQuotaResponse {})
}

async fn change(
    call: &Call,
    request_id: &str,
    account: u32,
    limits: Option<Quota>,
) -> Result<(), Failure> {
    let request_id = Some(call.request_id(request_id_from_wire(request_id)?));
    require_finalized(&call.core, FORMAT_3, "Quotas")?;
    let account = AccountNumber(account);
    propose(call, CatalogCommand::SetQuota { request_id, account, limits }).await?;
    // Not in time is no failure: the change is made, and the other nodes follow.
    let timeout = APPLIED_TIMEOUT.min(call.deadline.remaining());
    drop(tokio::time::timeout(timeout, applied_everywhere(call)).await);
    Ok(())
}

/// Waits until every node that answers has applied what the catalog has committed by now.
async fn applied_everywhere(call: &Call) -> Result<(), Failure> {
    call.core.catch_up_with_catalog(&call.deadline).await?;
    let wanted = call.core.host.catalog_replica().status().applied_index;
    let has_applied = |report: &NodeReport| {
        report.replicas.get(&ShardId::CATALOG).is_none_or(|it| wanted <= it.applied_index)
    };
    while !call.core.survey().await.reports.values().all(has_applied) {
        tokio::time::sleep(APPLIED_POLL_INTERVAL).await;
    }
    Ok(())
}

/// As [`Aliases::write_all`], within the account's quota.
pub(super) async fn write_all(
    call: &Call,
    account: AccountNumber,
    writes: Vec<(RoutedWrite, Option<Alias>)>,
) -> (Vec<Result<Outcome, Failure>>, Contributions) {
    match QuotaWriter::of(&call.core, account, &call.deadline) {
        // Boxed, so that the calls of accounts without a quota do not grow.
        Some(writer) => Box::pin(writer.write_all(writes)).await,
        None => Aliases::new(&call.core, &call.deadline).write_all(writes).await,
    }
}

/// The same for one write that gives no alias.
pub(super) async fn write_one(
    call: &Call,
    routed: RoutedWrite,
) -> (Vec<Result<Outcome, Failure>>, Contributions) {
    match QuotaWriter::of(&call.core, routed.key.account(), &call.deadline) {
        Some(writer) => Box::pin(writer.write_all(vec![(routed, None)])).await,
        None => call.core.write_all(vec![routed], &call.deadline).await,
    }
}

pub(super) fn from_wire(quota: wire::Quota) -> Result<Quota, FieldError> {
    let wire::Quota { anchors, bytes, calls_per_second } = quota;
    let quota = Quota { anchors, bytes, calls_per_second };
    if quota.is_empty() {
        return Err(FieldError::invalid("quota", "must name at least one limit"));
    }
    if calls_per_second == Some(0) {
        return Err(FieldError::invalid("quota.calls_per_second", "must be at least 1"));
    }
    Ok(quota)
}

pub(super) fn to_wire(catalog: &CatalogState, account: AccountNumber) -> Option<wire::Quota> {
    let Quota { anchors, bytes, calls_per_second } = catalog.quotas.get(&account)?.quota;
    Some(wire::Quota { anchors, bytes, calls_per_second })
}

pub(super) fn usage_to_wire(reported: Option<&Reported>) -> wire::Usage {
    let Reported { usage, shards_missing } = reported.copied().unwrap_or_default();
    wire::Usage { anchors: usage.anchors, bytes: usage.bytes, shards_missing }
}
