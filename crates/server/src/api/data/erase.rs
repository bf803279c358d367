//! `TokenService.EraseSubject` and `ForgetErasure`.
//!
//! ```text
//! block ─▶ record the erasure ─▶ delete in every shard ─▶ move the record past the shards' clocks
//! ```
//!
//! The record comes first, so that no deleted anchor can be restored after a failure. Anchors are dated by
//! their shards, so only the second step makes the record independent of clock offsets.

use std::sync::Arc;

use anchorhold_consensus::FORMAT_5;
use anchorhold_model::catalog::{AccessChange, CatalogCommand, Erasure, SubjectHash};
use anchorhold_model::{
    KeyRange, OperationId, Outcome, RequestId, ShardDescriptor, Timestamp, Write,
};
use anchorhold_proto::convert::request_id_from_wire;
use anchorhold_proto::{Failure, v1};
use futures::{StreamExt as _, stream};

use super::anchor::lost;
use super::block::{block, checked_hash};
use crate::api::admin::catalog::{applied_everywhere, propose};
use crate::api::admin::require_finalized;
use crate::api::middleware::Call;
use crate::api::middleware::audit_delete::Deletes;
use crate::coordinator::RoutedWrite;
use crate::deadline::Deadline;
use crate::protocol::{Level, Read, ShardError, ShardReply, ShardRequest};

/// What one call did in one shard.
#[derive(Default)]
struct Pass {
    removed: u32,
    /// The shard's time when it had no anchor of the subject left; `None` if it may have more.
    emptied_at: Option<Timestamp>,
}

pub(super) async fn erase_subject(
    call: Call,
    request: v1::EraseSubjectRequest,
) -> Result<v1::EraseSubjectResponse, Failure> {
    let (subject, keys) = (checked_hash(&request.subject)?, KeyRange::of_account(call.account()?));
    request_id_from_wire(&request.request_id)?;
    require_finalized(&call.core, FORMAT_5, "EraseSubject")?;
    let until = call.core.deadline(call.deadline.remaining() / 2);
    let blocking =
        v1::BlockSubjectRequest { subject: request.subject.clone(), ..Default::default() };
    let block_expire_time = block(&call, blocking).await?.expire_time;
    record(&call, subject, Erasure { time: call.core.host.common_wall(), is_forgotten: false })
        .await?;

    let table = call.core.routes.table();
    let shards: Vec<_> = table.overlapping(&keys).cloned().collect();
    let passes = shards.into_iter().map(|shard| erase_in(&call, shard, &request.subject, &until));
    let passes: Vec<_> =
        stream::iter(passes).buffer_unordered(call.core.limits.fan_out_max).collect().await;
    let mut anchors_removed = 0;
    let mut emptied_at = table.gaps(&keys).is_empty().then_some(Timestamp(0));
    for pass in passes {
        let pass = pass?;
        anchors_removed += pass.removed;
        emptied_at = emptied_at.zip(pass.emptied_at).map(|(one, other)| one.max(other));
    }
    if let Some(time) = emptied_at {
        record(&call, subject, Erasure { time, is_forgotten: false }).await?;
    }
    Ok(v1::EraseSubjectResponse {
        anchors_removed,
        complete: emptied_at.is_some(),
        block_expire_time,
    })
}

pub(super) async fn forget_erasure(
    call: Call,
    request: v1::ForgetErasureRequest,
) -> Result<v1::ForgetErasureResponse, Failure> {
    let subject = checked_hash(&request.subject)?;
    request_id_from_wire(&request.request_id)?;
    require_finalized(&call.core, FORMAT_5, "ForgetErasure")?;
    call.core.catch_up_with_catalog(&call.deadline).await?;
    // Also without a record here: a backup may have one.
    record(&call, subject, Erasure { time: call.core.host.common_wall(), is_forgotten: true })
        .await?;
    Ok(v1::ForgetErasureResponse {})
}

/// Records an erasure, or its withdrawal, so that it outranks a record of the other kind.
async fn record(call: &Call, subject: SubjectHash, mut erasure: Erasure) -> Result<(), Failure> {
    let account = call.account()?;
    if let Some(known) = call.core.catalog().erasures.get(&(account, subject)) {
        if known.is_forgotten != erasure.is_forgotten {
            erasure.time = erasure.time.max(Timestamp(known.time.0.saturating_add(1)));
        } else if erasure <= *known {
            return Ok(());
        }
    }
    let change =
        AccessChange::MergeSubjects { blocks: Vec::new(), erasures: vec![(subject, erasure)] };
    propose(call, CatalogCommand::ChangeAccess { request_id: None, account, change }).await?;
    applied_everywhere(call).await;
    Ok(())
}

/// Deletes a creator's anchors in batches, and begins no second batch after `until`.
async fn erase_in(
    call: &Call,
    shard: Arc<ShardDescriptor>,
    creator: &str,
    until: &Deadline,
) -> Result<Pass, Failure> {
    let (core, keys, mut pass) =
        (&call.core, KeyRange::of_account(call.account()?), Pass::default());
    let read = Read { level: Level::Linearizable, at_least: None };
    loop {
        let request = ShardRequest::CreatorRows { keys, creator: creator.to_owned(), read };
        let (anchors, served) = match core.ask(&shard, request, &call.deadline).await {
            Ok(ShardReply::Listed { anchors, served, .. }) => (anchors, served),
            Ok(_) => return Err(lost()),
            Err(ShardError::StaleEpoch { .. }) => return Ok(pass),
            Err(error) => return Err(core.failure_at(shard.range.start, &error, Some(read))),
        };
        if anchors.is_empty() {
            return Ok(Pass { emptied_at: Some(served.shard_time), ..pass });
        }
        let request_id = RequestId(core.random());
        let writes = (0..).zip(anchors).map(|(item, anchor)| RoutedWrite {
            key: anchor.id.key(),
            operation: OperationId { request_id, item },
            write: Write::Erase { id: anchor.id, version: anchor.version },
        });
        let writes: Vec<_> = writes.collect();
        let audited = Deletes::begin(call, &writes);
        let (outcomes, _) = core.write_all(writes, &call.deadline).await;
        audited.into_iter().for_each(|deletes| deletes.finish(&outcomes));
        for outcome in outcomes {
            // One that has changed meanwhile is in the next batch.
            pass.removed += u32::from(matches!(outcome?, Outcome::Deleted { .. }));
        }
        if until.has_passed() {
            return Ok(pass);
        }
    }
}
