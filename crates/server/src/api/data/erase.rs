//! `TokenService.EraseSubject` and `ForgetErasure`.
//!
//! ```text
//! keep an earlier erasure ─▶ block ─▶ record the erasure ─▶ delete in every shard
//!   ─▶ move the record past the shards' clocks ─▶ wait for the paired region and the nodes
//! ```
//!
//! The record comes first, so that no deleted anchor can be restored after a failure. Anchors are dated by
//! their shards, so only the second step makes the record independent of clock offsets.

mod copy;

use std::sync::Arc;

use anchorhold_model::catalog::{
    AccessChange, CatalogCommand, Erasure, SubjectHash, earlier_erasure_key,
};
use anchorhold_model::{
    Anchor, KeyRange, OperationId, Outcome, RequestId, ShardDescriptor, Timestamp, Write,
};
use anchorhold_proto::convert::request_id_from_wire;
use anchorhold_proto::{Failure, v1};
use futures::{StreamExt as _, stream};

use self::copy::ErasedShard;
use super::anchor::lost;
use super::block::{DURATION_DEFAULT, block_erased, checked_hash};
use crate::api::admin::catalog::{
    applied_everywhere, needs_confirmation, propose, require_confirmed,
};
use crate::api::middleware::Call;
use crate::api::middleware::audit_delete::Deletes;
use crate::coordinator::RoutedWrite;
use crate::deadline::Deadline;
use crate::protocol::{Level, Read, Served, ShardError, ShardReply, ShardRequest};
use crate::shard::millis;

/// What one call did in one shard.
#[derive(Default)]
struct Pass {
    removed: u32,
    /// The shard's time and position when it had no anchor of the subject left; `None` if it may have more.
    emptied: Option<(Timestamp, ErasedShard)>,
}

pub(super) async fn erase_subject(
    call: Call,
    request: v1::EraseSubjectRequest,
) -> Result<v1::EraseSubjectResponse, Failure> {
    let (subject, keys) = (checked_hash(&request.subject)?, KeyRange::of_account(call.account()?));
    request_id_from_wire(&request.request_id)?;
    let until = call.core.deadline(call.deadline.remaining() / 2);
    keep_earlier_erasure(&call, &request.subject).await?;
    let block_expire_time = block_erased(&call, &request.subject).await?.expire_time;
    applied_everywhere(&call).await;
    record(&call, subject, Erasure { time: call.core.host.common_wall(), is_forgotten: false })
        .await?;

    let table = call.core.routes.table();
    let shards: Vec<_> = table.overlapping(&keys).cloned().collect();
    let passes = shards.into_iter().map(|shard| erase_in(&call, shard, &request.subject, &until));
    let passes: Vec<_> =
        stream::iter(passes).buffer_unordered(call.core.limits.fan_out_max).collect().await;
    let passes = passes.into_iter().collect::<Result<Vec<Pass>, Failure>>()?;
    let anchors_removed: u32 = passes.iter().map(|pass| pass.removed).sum();
    let (times, erased): (Vec<_>, Vec<_>) = passes.iter().filter_map(|pass| pass.emptied).unzip();
    let mut complete = table.gaps(&keys).is_empty() && erased.len() == passes.len();
    if complete {
        let time = times.into_iter().max().unwrap_or_default();
        record(&call, subject, Erasure { time, is_forgotten: false }).await?;
        match confirm(&call, &erased, request.allow_unconfirmed).await {
            Ok(()) => {}
            // An error cannot carry the count, so it is left to the next call.
            Err(_) if anchors_removed != 0 => complete = false,
            Err(failure) => return Err(failure),
        }
    }
    Ok(v1::EraseSubjectResponse { anchors_removed, complete, block_expire_time })
}

/// Waits until the paired region has the deletes, and the nodes have the block and the record.
async fn confirm(
    call: &Call,
    erased: &[ErasedShard],
    allow_unconfirmed: bool,
) -> Result<(), Failure> {
    copy::wait(call, erased).await?;
    if needs_confirmation(call, allow_unconfirmed) {
        return require_confirmed(call, "the anchors are deleted, but the subject's block is")
            .await;
    }
    applied_everywhere(call).await;
    Ok(())
}

/// Keeps the subject's last erasure in a record of its own if this call begins a new one, so that forgetting
/// the new one leaves it in force.
///
/// A call continues the last erasure if that is under 24 hours old and the subject is still blocked, unless
/// the subject has anchors and all of them are newer.
async fn keep_earlier_erasure(call: &Call, name: &str) -> Result<(), Failure> {
    let (core, account, subject) = (&call.core, call.account()?, checked_hash(name)?);
    core.catch_up_with_catalog(&call.deadline).await?;
    let (catalog, now) = (core.catalog(), core.host.common_wall());
    let last = catalog.erasures.get(&(account, subject)).copied();
    let Some(last) = last.filter(|it| !it.is_forgotten) else { return Ok(()) };
    let mut is_new = millis(DURATION_DEFAULT) <= now.0.saturating_sub(last.time.0)
        || catalog.blocks.get(&(account, subject)).is_none_or(|end| *end <= now);
    if !is_new {
        let keys = KeyRange::of_account(account);
        let shards: Vec<_> = core.routes.table().overlapping(&keys).cloned().collect();
        // A shard that is down must leave time for the deletes in the others.
        let deadline = core.deadline(call.deadline.remaining() / 3);
        let reads: Vec<_> = shards.iter().map(|it| next_batch(call, it, name, &deadline)).collect();
        let mut batches = stream::iter(reads).buffer_unordered(core.limits.fan_out_max);
        while let Some(batch) = batches.next().await {
            let Ok(Some((anchors, _))) = batch else { continue };
            if anchors.iter().any(|anchor| last.covers(anchor.create_time)) {
                return Ok(());
            }
            is_new |= !anchors.is_empty();
        }
    }
    if is_new {
        record(call, earlier_erasure_key(subject), last).await?;
    }
    Ok(())
}

pub(super) async fn forget_erasure(
    call: Call,
    request: v1::ForgetErasureRequest,
) -> Result<v1::ForgetErasureResponse, Failure> {
    let subject = checked_hash(&request.subject)?;
    request_id_from_wire(&request.request_id)?;
    call.core.catch_up_with_catalog(&call.deadline).await?;
    // Also without a record here: a backup may have one.
    record(&call, subject, Erasure { time: call.core.host.common_wall(), is_forgotten: true })
        .await?;
    applied_everywhere(&call).await;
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
    call.core.catch_up_with_catalog(&call.deadline).await
}

/// Some of a creator's anchors in a shard; `None` if the shard's bounds have changed.
async fn next_batch(
    call: &Call,
    shard: &Arc<ShardDescriptor>,
    creator: &str,
    deadline: &Deadline,
) -> Result<Option<(Vec<Arc<Anchor>>, Served)>, Failure> {
    let (core, keys) = (&call.core, KeyRange::of_account(call.account()?));
    let read = Read { level: Level::Linearizable, at_least: None };
    let request = ShardRequest::CreatorRows { keys, creator: creator.to_owned(), read };
    match core.ask(shard, request, deadline).await {
        Ok(ShardReply::Listed { anchors, served, .. }) => Ok(Some((anchors, served))),
        Ok(_) => Err(lost()),
        Err(ShardError::StaleEpoch { .. }) => Ok(None),
        Err(error) => Err(core.failure_at(shard.range.start, &error, Some(read))),
    }
}

/// Deletes a creator's anchors in batches, and begins no second batch after `until`.
async fn erase_in(
    call: &Call,
    shard: Arc<ShardDescriptor>,
    creator: &str,
    until: &Deadline,
) -> Result<Pass, Failure> {
    let (core, mut pass) = (&call.core, Pass::default());
    loop {
        let Some((anchors, served)) = next_batch(call, &shard, creator, &call.deadline).await?
        else {
            return Ok(pass);
        };
        if anchors.is_empty() {
            let erased =
                ErasedShard { shard: served.shard, epoch: shard.epoch, revision: served.revision };
            return Ok(Pass { emptied: Some((served.shard_time, erased)), ..pass });
        }
        // An anchor that a wrong clock has dated ahead keeps that date through a restore.
        let newest = anchors.iter().map(|anchor| anchor.create_time).max();
        if let Some(time) = newest.filter(|time| served.shard_time < *time) {
            record(call, checked_hash(creator)?, Erasure { time, is_forgotten: false }).await?;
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
