//! The methods that read and change quotas.

use std::time::Duration;

use anchorhold_model::AccountNumber;
use anchorhold_model::catalog::{CatalogCommand, CatalogState, Quota};
use anchorhold_proto::admin_v1 as wire;
use anchorhold_proto::convert::request_id_from_wire;
use anchorhold_proto::{Failure, FieldError};

use super::catalog::{applied_everywhere, no_account, propose};
use crate::api::middleware::Call;
use crate::coordinator::quota::read_usage;
use crate::scheduler::usage::{self, Reported};

/// How long `GetQuota` waits for the shards before it answers by the nodes' reports.
const MEASURE_TIMEOUT: Duration = Duration::from_secs(1);

pub(super) async fn get(
    call: Call,
    request: wire::GetQuotaRequest,
) -> Result<wire::GetQuotaResponse, Failure> {
    call.core.catch_up_with_catalog(&call.deadline).await?;
    let (account, survey) = (AccountNumber(request.account), call.core.poll().await);
    if !survey.catalog.accounts.contains_key(&account) {
        return Err(no_account());
    }
    let mut usage = usage_to_wire(usage::by_account(&survey).get(&account));
    let quota = to_wire(&survey.catalog, account);
    if quota.is_some_and(|quota| quota.anchors.is_some()) {
        // The nodes' reports include expired anchors, and the limit does not.
        let deadline = call.core.deadline(MEASURE_TIMEOUT.min(call.deadline.remaining() / 2));
        if let Ok(Some(measured)) = read_usage(&call.core, account, None, &deadline).await {
            usage.anchors = measured.anchors;
        }
    }
    Ok(wire::GetQuotaResponse { quota, usage: Some(usage) })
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
    let account = AccountNumber(account);
    propose(call, CatalogCommand::SetQuota { request_id, account, limits }).await?;
    applied_everywhere(call).await;
    Ok(())
}

pub(super) fn from_wire(quota: wire::Quota) -> Result<Quota, FieldError> {
    let wire::Quota { anchors, bytes, calls_per_second, creator_anchors, creator_bytes } = quota;
    let quota = Quota { anchors, bytes, calls_per_second, creator_anchors, creator_bytes };
    if quota.is_empty() {
        return Err(FieldError::invalid("quota", "must name at least one limit"));
    }
    if calls_per_second == Some(0) {
        return Err(FieldError::invalid("quota.calls_per_second", "must be at least 1"));
    }
    Ok(quota)
}

pub(super) fn to_wire(catalog: &CatalogState, account: AccountNumber) -> Option<wire::Quota> {
    let Quota { anchors, bytes, calls_per_second, creator_anchors, creator_bytes } =
        catalog.quotas.get(&account)?.quota;
    Some(wire::Quota { anchors, bytes, calls_per_second, creator_anchors, creator_bytes })
}

pub(super) fn usage_to_wire(reported: Option<&Reported>) -> wire::Usage {
    let Reported { usage, shards_missing } = reported.copied().unwrap_or_default();
    wire::Usage { anchors: usage.anchors, bytes: usage.bytes, shards_missing }
}
