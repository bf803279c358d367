//! `TokenService.BlockSubject`.
//!
//! Not here: refusing a blocked subject's calls (`token`, and `quota` for a write that was under way).

use std::time::Duration;

use anchorhold_consensus::FORMAT_4;
use anchorhold_model::catalog::{AccessChange, CatalogCommand, OPERATIONS_MAX};
use anchorhold_proto::convert::{request_id_from_wire, time_to_wire};
use anchorhold_proto::{Failure, FieldError, v1};

use crate::api::admin::catalog::{applied_everywhere, propose};
use crate::api::admin::require_finalized;
use crate::api::middleware::Call;
use crate::auth::subject_hash;
use crate::shard::millis;
use crate::token::SUBJECT_BYTES_MAX;

/// As long as the cluster's own tokens live at most.
const DURATION_DEFAULT: Duration = Duration::from_secs(24 * 60 * 60);
const DURATION_MAX: Duration = Duration::from_secs(365 * 24 * 60 * 60);

pub(super) async fn block(
    call: Call,
    request: v1::BlockSubjectRequest,
) -> Result<v1::BlockSubjectResponse, Failure> {
    let account = call.account()?;
    let request_id = request_id_from_wire(&request.request_id)?;
    if !(1..=SUBJECT_BYTES_MAX).contains(&request.subject.len()) {
        return Err(FieldError::invalid("subject", "must have 1 to 255 bytes").into());
    }
    let duration = request.duration.map_or(Ok(DURATION_DEFAULT), Duration::try_from).ok();
    let duration = duration
        .filter(|duration| *duration <= DURATION_MAX)
        .ok_or_else(|| FieldError::invalid("duration", "must be from 0 to 365 days"))?;
    require_finalized(&call.core, FORMAT_4, "Blocks of subjects")?;
    // An account must not fill the catalog's memory of request ids, which administrators need.
    let request_id =
        request_id.filter(|_| call.core.catalog().operations.len() < OPERATIONS_MAX / 2);
    let subject = subject_hash(&request.subject);
    let mut duration_ms = millis(duration);
    if request.duration.is_none() {
        // Erasing a subject must not shorten its block.
        call.core.catch_up_with_catalog(&call.deadline).await?;
        let end = call.core.catalog().blocks.get(&(account, subject)).map_or(0, |end| end.0);
        duration_ms = duration_ms.max(end.saturating_sub(call.core.host.common_wall().0));
    }
    let change = AccessChange::Block { subject, duration_ms };
    propose(&call, CatalogCommand::ChangeAccess { request_id, account, change }).await?;
    call.core.catch_up_with_catalog(&call.deadline).await?;
    applied_everywhere(&call).await;
    let end = call.core.catalog().blocks.get(&(account, subject)).copied();
    Ok(v1::BlockSubjectResponse { expire_time: end.map(time_to_wire) })
}
