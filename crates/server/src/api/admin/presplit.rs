//! `LayOutAccount`: an empty account is cut anew.
//!
//! ```text
//! ask each shard whether it is empty ─▶ close each ─▶ the catalog replaces all
//!                                           └─ refused ─▶ it replaces the closed ones by like ones
//! ```

use std::sync::Arc;
use std::time::Duration;

use anchorhold_model::catalog::{CatalogCommand, CatalogOutcome, CatalogState};
use anchorhold_model::{
    AccountNumber, Command, Key, KeyRange, NodeId, OperationId, Outcome, RequestId,
    ShardDescriptor, ShardId, Write,
};
use anchorhold_proto::admin_v1 as wire;
use anchorhold_proto::convert::{key_from_wire, request_id_from_wire};
use anchorhold_proto::limits::{ACCOUNT_SHARDS_MAX, LAYOUT_SAMPLE_MAX};
use anchorhold_proto::{Failure, FieldError, Reason};

use super::account::{led, no_class, placements};
use super::catalog::{no_account, propose, shown, unexpected};
use crate::api::middleware::Call;
use crate::core::Core;
use crate::core::regions::check_residency;
use crate::protocol::{ShardReply, ShardRequest};
use crate::scheduler::presplit;

/// How long shards that were closed for nothing are tried to be opened again.
const REOPEN_TIMEOUT: Duration = Duration::from_secs(60);
/// How long one try may take: the others wait for it.
const REOPEN_TRY_TIMEOUT: Duration = Duration::from_secs(5);
/// Between two rounds of tries.
const REOPEN_PAUSE: Duration = Duration::from_millis(200);

pub(super) async fn lay_out(
    call: Call,
    request: wire::LayOutAccountRequest,
) -> Result<wire::LayOutAccountResponse, Failure> {
    let given = request_id_from_wire(&request.request_id)?;
    let core = Arc::clone(&call.core);
    if let Some(shards) = laid_out_before(&core, given) {
        return Ok(laid_out(&shards));
    }
    // It ends as it should even if the caller leaves: no shard may stay closed.
    let work = tokio::spawn(lay_out_now(call, request, given));
    let shards = work.await.unwrap_or_else(|_| Err(unexpected()));
    // A caller that left and tries again may meet its first try, which goes on.
    let shards = shards.or_else(|failure| laid_out_before(&core, given).ok_or(failure))?;
    Ok(laid_out(&shards))
}

/// What a request has done before.
fn laid_out_before(core: &Core, given: Option<RequestId>) -> Option<Vec<ShardId>> {
    let catalog = core.catalog();
    let kept = catalog.operations.get(&given?)?;
    let CatalogOutcome::LaidOut { shards } = &kept.outcome else { return None };
    Some(shards.clone())
}

async fn lay_out_now(
    call: Call,
    request: wire::LayOutAccountRequest,
    given: Option<RequestId>,
) -> Result<Vec<ShardId>, Failure> {
    let request_id = call.request_id(given);
    let account = AccountNumber(request.account);
    let is_there = |catalog: &CatalogState| catalog.accounts.contains_key(&account);
    let catalog = call.core.catalog_with(is_there, &call.deadline).await?;
    let record = catalog.accounts.get(&account).ok_or_else(no_account)?;
    let class = catalog.classes.get(&record.class).ok_or_else(no_class)?;
    // The sample and the search for anchors would bring them to this node.
    check_residency(&catalog, account, &call.core.place.region)?;
    let cuts = cuts_of(account, request.layout)?;
    let current: Vec<_> = catalog.shards_of(account).cloned().collect();
    if call.core.has_anchors(account, &call.deadline).await? {
        let message = "the account holds anchors: it can be pre-split only while it is empty";
        return Err(Failure::new(Reason::AccountNotEmpty, message));
    }
    let placements = placements(&call.core.host, &catalog, class, cuts.len() + 1)?;
    // Most refuse before any is closed.
    for shard in &current {
        retire(&call, shard, true).await?;
    }
    let nodes = placements.clone();
    let (mut retired_at, mut replaces) = (0, Vec::with_capacity(current.len()));
    for (closed, shard) in current.iter().enumerate() {
        match retire(&call, shard, false).await {
            Ok(revision) => retired_at = revision.max(retired_at),
            Err(failure) => {
                reopen(&call, account, &current[..=closed], &nodes).await;
                return Err(failure);
            }
        }
        replaces.push((shard.shard_id, shard.epoch));
    }
    let command =
        CatalogCommand::LayOut { request_id, account, replaces, retired_at, cuts, placements };
    let shards = match propose(&call, command).await {
        Ok(CatalogOutcome::LaidOut { shards }) => shards,
        other => {
            reopen(&call, account, &current, &nodes).await;
            return Err(other.err().unwrap_or_else(unexpected));
        }
    };
    shown(&call, |catalog| shards.iter().all(|id| catalog.shards.contains_key(id))).await;
    led(&call, account).await;
    Ok(shards)
}

/// Puts an empty shard with the same bounds in the place of each one that was closed for a layout that did
/// not come about, on the nodes that the layout had chosen in turn. One that holds something was never
/// closed, and stays.
async fn reopen(
    call: &Call,
    account: AccountNumber,
    shards: &[ShardDescriptor],
    nodes: &[Vec<NodeId>],
) {
    let end = call.core.deadline(REOPEN_TIMEOUT);
    let mut closed: Vec<_> = shards.iter().zip(nodes.iter().cycle()).collect();
    while !end.has_passed() {
        let mut left = Vec::new();
        for (shard, voters) in closed {
            let deadline = call.core.deadline(REOPEN_TRY_TIMEOUT.min(end.remaining()));
            let core = Arc::clone(&call.core);
            let call = Call {
                core,
                caller: call.caller.clone(),
                deadline,
                response_bytes_max: None,
                is_in_url: false,
                audit: None,
                resolve_log: None,
            };
            if let Err(failure) = reopen_one(&call, account, shard, voters).await
                && !is_settled(failure.reason)
            {
                let (id, reason) = (shard.shard_id, failure.reason.as_str());
                tracing::warn!(shard = %id, reason, "still closed after a pre-split; retrying");
                left.push((shard, voters));
            }
        }
        if left.is_empty() {
            return;
        }
        closed = left;
        tokio::time::sleep(REOPEN_PAUSE).await;
    }
}

/// Whether a shard that cannot be replaced for this reason is open, or is no more.
fn is_settled(reason: Reason) -> bool {
    matches!(reason, Reason::AccountNotEmpty | Reason::StaleEpoch | Reason::AccountNotFound)
}

async fn reopen_one(
    call: &Call,
    account: AccountNumber,
    shard: &ShardDescriptor,
    voters: &[NodeId],
) -> Result<(), Failure> {
    if !call.core.catalog().shards.contains_key(&shard.shard_id) {
        return Ok(()); // Replaced after all: nobody would answer for it.
    }
    // Whether it was closed is not known if its answer was lost.
    let retired_at = retire(call, shard, false).await?;
    let command = CatalogCommand::LayOut {
        request_id: RequestId(call.core.random()),
        account,
        replaces: vec![(shard.shard_id, shard.epoch)],
        retired_at,
        cuts: Vec::new(),
        placements: vec![voters.to_vec()],
    };
    propose(call, command).await.map(drop)
}

/// Closes an empty shard to writes before its layout is replaced: without this, a write that is
/// acknowledged meanwhile would be lost with the shard. If the node ends after it, the shard stays
/// closed until the account is laid out again. Gives its last revision.
async fn retire(call: &Call, shard: &ShardDescriptor, only_asks: bool) -> Result<u64, Failure> {
    let operation = OperationId { request_id: RequestId(call.core.random()), item: 0 };
    let command = Command { operation, epoch: shard.epoch, write: Write::Retire { only_asks } };
    let request = ShardRequest::Write { commands: vec![command] };
    let shard = Arc::new(shard.clone());
    let reply = call.core.ask(&shard, request, &call.deadline).await;
    match reply.map_err(|error| call.core.failure_at(shard.range.start, &error, None))? {
        ShardReply::Written { outcomes, .. } => match outcomes.first() {
            Some(Outcome::Retired { revision }) => Ok(*revision),
            Some(Outcome::Rejected(rejection)) => {
                Err(crate::coordinator::failure::refused(rejection))
            }
            Some(_) | None => Err(unexpected()),
        },
        ShardReply::Ticked
        | ShardReply::Got { .. }
        | ShardReply::GotFeatureMap { .. }
        | ShardReply::GotClaims { .. }
        | ShardReply::Usage { .. }
        | ShardReply::Listed { .. }
        | ShardReply::Found { .. }
        | ShardReply::FoundByRadio { .. }
        | ShardReply::Localized { .. }
        | ShardReply::Split { .. }
        | ShardReply::Counted(..)
        | ShardReply::Ordered(..)
        | ShardReply::Merged(_) => Err(unexpected()),
    }
}

fn laid_out(shards: &[ShardId]) -> wire::LayOutAccountResponse {
    wire::LayOutAccountResponse { shard_ids: shards.iter().map(|shard| shard.0).collect() }
}

pub(super) fn cuts_of(
    account: AccountNumber,
    layout: Option<wire::lay_out_account_request::Layout>,
) -> Result<Vec<Key>, Failure> {
    use wire::lay_out_account_request::Layout;
    let whole = KeyRange::of_account(account);
    let read = |field: &str, keys: &[bytes::Bytes]| -> Result<Vec<Key>, FieldError> {
        let keys = keys.iter().enumerate().map(|(item, bytes)| {
            let field = format!("{field}[{item}]");
            let key = key_from_wire(bytes).map_err(|error| error.within(&field))?;
            if whole.contains(key) && whole.start < key {
                return Ok(key);
            }
            Err(FieldError::invalid(field, "must lie inside the account, after its first key"))
        });
        keys.collect()
    };
    match layout {
        None => {
            let problem = "must be set, either `cuts` or `sample`";
            Err(FieldError::invalid("layout", problem).into())
        }
        Some(Layout::Cuts(cuts)) => {
            if ACCOUNT_SHARDS_MAX as usize <= cuts.keys.len() {
                let problem = format!("must be fewer than {ACCOUNT_SHARDS_MAX}");
                return Err(FieldError::invalid("cuts.keys", problem).into());
            }
            let keys = read("cuts.keys", &cuts.keys)?;
            if keys.windows(2).any(|pair| pair[1] <= pair[0]) {
                let problem = "must be strictly ascending";
                return Err(FieldError::invalid("cuts.keys", problem).into());
            }
            Ok(keys)
        }
        Some(Layout::Sample(sample)) => {
            if !(1..=LAYOUT_SAMPLE_MAX).contains(&sample.keys.len()) {
                let problem = format!("must be 1 to {LAYOUT_SAMPLE_MAX} keys");
                return Err(FieldError::invalid("sample.keys", problem).into());
            }
            if !(1..=ACCOUNT_SHARDS_MAX).contains(&sample.shards) {
                let problem = format!("must be in [1, {ACCOUNT_SHARDS_MAX}]");
                return Err(FieldError::invalid("sample.shards", problem).into());
            }
            let keys = read("sample.keys", &sample.keys)?;
            Ok(presplit::quantile_cuts(account, keys, sample.shards as usize))
        }
    }
}
