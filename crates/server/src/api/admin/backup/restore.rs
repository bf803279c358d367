//! Anchors of a backup on their way back into their shards.

use anchorhold_model::catalog::{AccountState, CatalogState};
use anchorhold_model::restore::revision_floor;
use anchorhold_model::{
    AccountNumber, Anchor, AnchorId, OperationId, Outcome, Rejection, Restore, RestoreMode,
    Timestamp, Write,
};
use anchorhold_proto::admin_v1::{self as wire, RestoreResult};
use anchorhold_proto::convert::{
    ReadLevel, ReadSpec, anchor_from_wire, anchor_ids_from_wire, anchor_to_wire, check_batch,
    feature_map_from_wire, request_id_from_wire,
};
use anchorhold_proto::failure::METADATA_SHARD_TIME;
use anchorhold_proto::limits::TIME_MS_MAX;
use anchorhold_proto::{Failure, FieldError, Reason, SessionToken, etag, v1};

use super::account::required_time;
use super::catalog_serving;
use crate::api::middleware::Call;
use crate::coordinator::RoutedWrite;
use crate::coordinator::alias::Aliases;
use crate::coordinator::failure::refused;

pub(super) async fn get(
    call: Call,
    request: wire::GetStoredAnchorsRequest,
) -> Result<wire::GetStoredAnchorsResponse, Failure> {
    let ids = anchor_ids_from_wire(&request.ids)?;
    catalog_serving(&call, one_account("ids", ids.iter().copied())?).await?;
    let read = ReadSpec { level: ReadLevel::Linearizable, session: SessionToken::default() };
    let mut anchors = Vec::new();
    for found in call.core.get_all(&ids, &read, &call.deadline).await.0 {
        anchors.extend(found?.as_deref().map(anchor_to_wire));
    }
    Ok(wire::GetStoredAnchorsResponse { anchors })
}

pub(super) async fn write(
    call: Call,
    request: wire::RestoreAnchorsRequest,
) -> Result<wire::RestoreAnchorsResponse, Failure> {
    let request_id = call.request_id(request_id_from_wire(&request.request_id)?);
    check_batch("anchors", request.anchors.len())?;
    let backup = request.backup_time.map(|time| required_time("backup_time", Some(time)));
    let backup = backup.transpose()?;
    let (mut items, mut restores) = (request.anchors, Ok(Vec::new()));
    // Maps are hashed: not on a thread that others wait for.
    call.core.offload.in_place(&mut || {
        let checked = items.drain(..).enumerate().map(|(item, anchor)| {
            let restore = restore_from_wire(anchor, backup.is_some());
            restore.map_err(|error| error.within(format_args!("anchors[{item}]")))
        });
        restores = checked.collect::<Result<Vec<_>, _>>();
    });
    let restores = restores?;
    let account = one_account("anchors", restores.iter().map(|restore| restore.anchor.id))?;
    check_state(&call, account, backup).await?;
    // The client leaves out what it knows of. It does not know of an erasure during its run, nor of
    // those of a deleted account.
    let catalog = call.core.catalog();
    let is_left_out =
        |it: &Restore| request.include_erased != Some(true) && is_erased(&catalog, &it.anchor);
    let left_out = Vec::from_iter(restores.iter().map(is_left_out));
    let kept = (0..).zip(restores).zip(&left_out).filter(|(_, is_left_out)| !**is_left_out);
    let writes = kept.map(|((item, restore), _)| {
        let (key, alias) = (restore.anchor.id.key(), restore.anchor.alias.clone());
        let (operation, write) = (OperationId { request_id, item }, Write::Restore(restore.into()));
        (RoutedWrite { key, operation, write }, alias)
    });
    let (outcomes, _) = Aliases::new(&call.core, &call.deadline).write_all(writes.collect()).await;
    let erased = request.include_erased.map_or(RestoreResult::Expired, |_| RestoreResult::Erased);
    let mut failures = outcomes.iter().filter_map(|outcome| outcome.as_ref().err());
    let shard_time = failures.find_map(|it| it.metadata.get(METADATA_SHARD_TIME)?.parse().ok());
    let mut written = outcomes.into_iter().map(|outcome| result(outcome, backup.is_some()));
    let results =
        left_out.iter().map_while(|it| if *it { Some(Ok(erased)) } else { written.next() });
    let results: Result<_, _> = results.map(|result| result.map(i32::from)).collect();
    Ok(wire::RestoreAnchorsResponse { results: results?, shard_time })
}

fn is_erased(catalog: &CatalogState, anchor: &Anchor) -> bool {
    catalog.is_erased(anchor.id.account(), &anchor.creator, anchor.create_time)
}

/// Versions are kept in an account that is being restored from this backup, and only there.
async fn check_state(
    call: &Call,
    account: AccountNumber,
    backup: Option<Timestamp>,
) -> Result<(), Failure> {
    catalog_serving(call, account).await?;
    let fits = |catalog: &CatalogState| match catalog.accounts.get(&account).map(|it| it.state) {
        Some(AccountState::Restoring { backup: begun }) => backup == Some(begun),
        Some(AccountState::Active | AccountState::Disabled) | None => backup.is_none(),
    };
    if fits(&*call.core.catalog_with(fits, &call.deadline).await?) {
        return Ok(());
    }
    let message = match backup {
        Some(_) => "the account is not being restored from this backup",
        None => "the account is being restored: name the backup, or wait until that has finished",
    };
    Err(Failure::new(Reason::RestoreMismatch, message))
}

fn restore_from_wire(
    item: wire::AnchorToRestore,
    is_original: bool,
) -> Result<Restore, FieldError> {
    let anchor = item.anchor.ok_or_else(|| FieldError::missing("anchor"))?;
    let anchor = anchor_from_wire(anchor).map_err(|error| error.within("anchor"))?;
    // The shard counts on from there.
    if revision_floor(Timestamp(TIME_MS_MAX)) < anchor.version.revision {
        return Err(FieldError::invalid("anchor.etag", "no cluster has counted that far"));
    }
    let format = anchor.feature_map.as_ref().map(|summary| summary.format.clone());
    let has_content = !item.feature_map.is_empty();
    let map = format.map(|format| v1::FeatureMap { format, content: item.feature_map });
    let map = map.map(|map| feature_map_from_wire(Some(map))).transpose()?;
    if map.as_ref().map(|map| map.summary()) != anchor.feature_map || has_content != map.is_some() {
        return Err(FieldError::invalid("feature_map", "is not the map that the anchor names"));
    }
    let mode = match (etag::to_version(&item.replaces_etag)?, is_original) {
        (None, true) => RestoreMode::Original,
        (None, false) => RestoreMode::IfMissing,
        (Some(version), false) => RestoreMode::Replace(version),
        (Some(_), true) => {
            return Err(FieldError::invalid("replaces_etag", "must be empty with `backup_time`"));
        }
    };
    Ok(Restore { anchor, map, mode })
}

fn one_account(
    field: &str,
    mut ids: impl Iterator<Item = AnchorId>,
) -> Result<AccountNumber, FieldError> {
    let first = ids.next().ok_or_else(|| FieldError::missing(field))?.account();
    if ids.all(|id| id.account() == first) {
        return Ok(first);
    }
    Err(FieldError::invalid(field, "must belong to one account"))
}

fn result(outcome: Result<Outcome, Failure>, is_original: bool) -> Result<RestoreResult, Failure> {
    match outcome {
        // Only an earlier try can have written it.
        Ok(Outcome::Rejected(Rejection::AnchorExists)) if is_original => {
            Ok(RestoreResult::Restored)
        }
        Ok(Outcome::Rejected(
            Rejection::AnchorExists | Rejection::AnchorNotFound | Rejection::VersionMismatch { .. },
        )) => Ok(RestoreResult::Changed),
        Ok(Outcome::Rejected(Rejection::AlreadyExpired)) => Ok(RestoreResult::Expired),
        Ok(Outcome::Rejected(rejection)) => Err(refused(&rejection)),
        Ok(Outcome::Written { .. }) => Ok(RestoreResult::Restored),
        Ok(_) => Err(Failure::new(Reason::Internal, "unexpected outcome of a restore")),
        Err(failure) if failure.reason == Reason::AliasExists => Ok(RestoreResult::AliasTaken),
        Err(failure) if failure.reason == Reason::AlreadyExpired => Ok(RestoreResult::Expired),
        Err(failure) => Err(failure),
    }
}
