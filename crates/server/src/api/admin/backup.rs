//! `BackupService`: reads accounts and shards for a backup, and writes them back.
//!
//! Not here: files, manifests and what to restore (the crate `backup`).

mod account;
mod changes;
mod restore;

use std::sync::Arc;
use std::time::Duration;

use anchorhold_model::catalog::CatalogState;
use anchorhold_model::{AccountNumber, KeyRange};
use anchorhold_proto::admin_v1 as wire;
use anchorhold_proto::admin_v1::backup_service_server::BackupService;
use anchorhold_proto::convert::{ReadLevel, ReadSpec, anchor_id_from_wire, range_from_wire};
use anchorhold_proto::limits::BACKUP_FORMAT_3;
use anchorhold_proto::{Failure, FieldError, Reason, SessionToken, v1};

use super::catalog::no_account;
use crate::api::middleware::audit_target::{self, copy};
use crate::api::middleware::service::service;
use crate::api::middleware::{Call, Door};
use crate::coordinator::backup;
use crate::core::regions::check_residency;
use crate::protocol::ViewRequest;
use crate::shard::view::Cursor;

/// How long the read of a damaged feature map waits for its repair.
const REPAIR_WAIT_MAX: Duration = Duration::from_secs(1);

/// The service.
#[derive(Clone)]
pub struct Backups {
    door: Door,
}

impl Backups {
    /// The service behind a door.
    pub fn new(door: Door) -> Self {
        Self { door }
    }
}

service! {
    impl BackupService for Backups {
        list_backup_accounts(wire::ListBackupAccountsRequest) -> wire::ListBackupAccountsResponse
            = account::list;
        read_shard(wire::ReadShardRequest) -> wire::ReadShardResponse
            = read_shard, target = audit_target::read_shard;
        list_changed_shards(wire::ListChangedShardsRequest) -> wire::ListChangedShardsResponse
            = changes::list;
        read_shard_feature_map(wire::ReadShardFeatureMapRequest)
            -> wire::ReadShardFeatureMapResponse = read_map;
        begin_restore(wire::BeginRestoreRequest) -> wire::BeginRestoreResponse
            = account::begin, target = audit_target::begin_restore;
        get_stored_anchors(wire::GetStoredAnchorsRequest) -> wire::GetStoredAnchorsResponse
            = restore::get, target = audit_target::stored_anchors;
        restore_anchors(wire::RestoreAnchorsRequest) -> wire::RestoreAnchorsResponse
            = restore::write, target = audit_target::restore_anchors;
        finish_restore(wire::FinishRestoreRequest) -> wire::FinishRestoreResponse
            = account::finish, target = copy!(accounts);
    }
}

async fn read_shard(
    call: Call,
    request: wire::ReadShardRequest,
) -> Result<wire::ReadShardResponse, Failure> {
    check_epoch(&call.core.catalog(), request.cluster_epoch_min)?;
    if request.format < BACKUP_FORMAT_3 {
        let problem = "must be 3 or more, because an older backup format would lose audiences, \
                       links, blocks and erasures: take the backup with release 0.8.0 or later";
        return Err(FieldError::invalid("format", problem).into());
    }
    if request.cursor.is_empty() {
        let range = range_from_wire(&v1::KeyRange { start: request.start, end: request.end })?;
        let account = range.start.account();
        if range.is_empty() {
            return Err(FieldError::invalid("end", "must lie after `start`").into());
        }
        let after = request.after.map(changes::position_from_wire);
        catalog_serving(&call, account).await?;
        let range = range.intersect(&KeyRange::of_account(account));
        return backup::open(&call.core, range, after, &call.deadline).await;
    }
    let Cursor { node, view, from, is_at_end } = cursor_from_wire(&request.cursor)?;
    catalog_serving(&call, from.account()).await?;
    if is_at_end {
        // Everything was read. A view that is not closed here is closed when it has been idle.
        drop(
            backup::ask::<()>(&call.core, node, ViewRequest::Close { view }, &call.deadline).await,
        );
        return Ok(wire::ReadShardResponse::default());
    }
    backup::ask(&call.core, node, ViewRequest::Page { view, from }, &call.deadline).await
}

async fn read_map(
    call: Call,
    request: wire::ReadShardFeatureMapRequest,
) -> Result<wire::ReadShardFeatureMapResponse, Failure> {
    let Cursor { node, view, .. } = cursor_from_wire(&request.cursor)?;
    let id = anchor_id_from_wire(&request.id).map_err(|error| error.within("id"))?;
    catalog_serving(&call, id.account()).await?;
    let ask =
        || backup::ask(&call.core, node, ViewRequest::FeatureMap { view, id }, &call.deadline);
    let response: wire::ReadShardFeatureMapResponse = match ask().await {
        Err(failure) if failure.reason == Reason::ShardUnavailable => {
            // An ordinary read fetches the map at once, or finds it lost. The background repair would
            // first go through all other damaged maps.
            let read =
                ReadSpec { level: ReadLevel::Linearizable, session: SessionToken::default() };
            let repair = call.core.feature_map(id, &read, &call.deadline);
            let wait = REPAIR_WAIT_MAX.min(call.deadline.remaining() / 2);
            drop(tokio::time::timeout(wait, repair).await);
            ask().await?
        }
        answer => answer?,
    };
    if response.content.is_empty() {
        let message = "the view has no feature map of this anchor";
        return Err(Failure::new(Reason::FeatureMapNotFound, message));
    }
    Ok(response)
}

/// The catalog that a backup lists from: a current one, unless `allows_stale`.
async fn catalog_for(
    call: &Call,
    allows_stale: bool,
    cluster_epoch_min: u32,
) -> Result<Arc<CatalogState>, Failure> {
    if !allows_stale || call.core.catalog().cluster.is_none() {
        call.core.catch_up_with_catalog(&call.deadline).await?;
    }
    let catalog = call.core.catalog();
    check_epoch(&catalog, cluster_epoch_min).map(|()| catalog)
}

/// Nodes that were replaced and have not heard of it still have a quorum, and their old data.
fn check_epoch(catalog: &CatalogState, cluster_epoch_min: u32) -> Result<(), Failure> {
    let epoch = u32::from(catalog.cluster_epoch());
    if cluster_epoch_min <= epoch {
        return Ok(());
    }
    let message = format!(
        "this node is in cluster epoch {epoch}, and the backup has seen epoch {cluster_epoch_min}, \
         which a region failover or a recovery began: send the request to the surviving nodes"
    );
    Err(Failure::new(Reason::NodeFenced, message))
}

fn cursor_from_wire(cursor: &[u8]) -> Result<Cursor, FieldError> {
    Cursor::decode(cursor).ok_or_else(|| FieldError::invalid("cursor", "not made by ReadShard"))
}

/// A catalog that has the account, if this node may handle the account's anchors.
async fn catalog_serving(
    call: &Call,
    account: AccountNumber,
) -> Result<Arc<CatalogState>, Failure> {
    let has_account = |catalog: &CatalogState| catalog.accounts.contains_key(&account);
    let catalog = call.core.catalog_with(has_account, &call.deadline).await?;
    if !has_account(&catalog) {
        return Err(no_account());
    }
    check_residency(&catalog, account, &call.core.place.region)?;
    Ok(catalog)
}
