//! Accounts on their way into a backup, and back into the catalog.

use std::ops::Bound;

use anchorhold_model::catalog::{
    AccountRecord, AccountState, ApiKey, CatalogCommand, CatalogState, ClassRecord,
};
use anchorhold_model::{AccountNumber, ClassId, Timestamp};
use anchorhold_proto::admin_v1 as wire;
use anchorhold_proto::convert::{check_batch, time_from_wire, time_to_wire};
use anchorhold_proto::{Failure, FieldError, Reason, text};
use bytes::Bytes;

use super::restore::check_protocol;
use crate::api::Call;
use crate::api::account::{catalog_with_class, class_of, led, placements, propose, shown};
use crate::api::presplit::cuts_of;
use crate::api::region::status::policy;

/// Accounts in one page, at most.
const PAGE_ACCOUNTS_MAX: usize = 100;

pub(super) async fn list(
    call: Call,
    request: wire::ListBackupAccountsRequest,
) -> Result<wire::ListBackupAccountsResponse, Failure> {
    let time = call.core.clock.wall();
    call.core.catch_up_with_catalog(&call.deadline).await?;
    let catalog = call.core.catalog();
    let later = (Bound::Excluded(AccountNumber(request.after_number)), Bound::Unbounded);
    let records = catalog.accounts.range(later).map(|(_, record)| record).take(PAGE_ACCOUNTS_MAX);
    let regions = catalog.regions.keys().map(|name| region(name, catalog.class_of_region(name)));
    let cluster_id = catalog.cluster.as_ref().map_or(0, |cluster| cluster.cluster_id);
    Ok(wire::ListBackupAccountsResponse {
        accounts: records.map(|record| listed(&catalog, record)).collect(),
        cluster_id: text::uuid_text(cluster_id),
        time: Some(time_to_wire(time)),
        regions: regions.collect(),
    })
}

pub(super) async fn begin(
    call: Call,
    request: wire::BeginRestoreRequest,
) -> Result<wire::BeginRestoreResponse, Failure> {
    let backup = required_time("backup_time", request.backup_time)?;
    let account = request.account.ok_or_else(|| FieldError::missing("account"))?;
    let region = account.region.clone().unwrap_or_default().name;
    let state = AccountState::Restoring { backup };
    let mut record = record_from_wire(account, state).map_err(|error| error.within("account"))?;
    let layout =
        wire::lay_out_account_request::Layout::Cuts(wire::LayoutCuts { keys: request.cuts });
    let cuts = cuts_of(record.account, Some(layout))?;
    check_protocol(&call)?;
    let catalog = catalog_with_class(&call, &region).await?;
    let class = class_of(&catalog, &region)?;
    record.class = class.class_id;
    check_keys_free(&catalog, &record)?;
    let placements = placements(&call.core.host, &catalog, class, cuts.len() + 1)?;
    let number = record.account;
    let account = Box::new(record);
    propose(&call, CatalogCommand::BeginRestore { account, cuts, placements }).await?;
    shown(&call, |catalog| catalog.accounts.contains_key(&number)).await;
    led(&call, number).await;
    Ok(wire::BeginRestoreResponse {})
}

pub(super) async fn finish(
    call: Call,
    request: wire::FinishRestoreRequest,
) -> Result<wire::FinishRestoreResponse, Failure> {
    let backup = required_time("backup_time", request.backup_time)?;
    check_batch("accounts", request.accounts.len())?;
    check_protocol(&call)?;
    let accounts = request.accounts.into_iter().map(AccountNumber).collect();
    propose(&call, CatalogCommand::FinishRestore { accounts, backup }).await?;
    Ok(wire::FinishRestoreResponse {})
}

fn listed(catalog: &CatalogState, record: &AccountRecord) -> wire::ListedAccount {
    let class = catalog.classes.get(&record.class);
    let key = |key: &ApiKey| wire::BackupKey {
        key_id: key.key_id.clone(),
        sha256: Bytes::copy_from_slice(&key.hash),
        create_time: Some(time_to_wire(key.create_time)),
    };
    let account = wire::BackupAccount {
        number: record.account.0,
        name: record.name.clone(),
        create_time: Some(time_to_wire(record.create_time)),
        keys: record.keys.iter().map(key).collect(),
        region: Some(region(class.and_then(ClassRecord::region).unwrap_or_default(), class)),
    };
    let starts = catalog.shards_of(record.account).skip(1).map(|shard| shard.range.start);
    wire::ListedAccount {
        account: Some(account),
        cuts: starts.map(|key| Bytes::copy_from_slice(&key.to_bytes())).collect(),
        restoring: match record.state {
            AccountState::Restoring { backup } => Some(time_to_wire(backup)),
            AccountState::Active | AccountState::Disabled => None,
        },
    }
}

fn region(name: &str, class: Option<&ClassRecord>) -> wire::BackupRegion {
    let policy = class.map_or(wire::RegionPolicy::Single, |class| policy(class).0);
    wire::BackupRegion { name: name.to_owned(), policy: policy.into() }
}

/// The record of an account, still without its class.
fn record_from_wire(
    account: wire::BackupAccount,
    state: AccountState,
) -> Result<AccountRecord, FieldError> {
    if account.number == 0 {
        return Err(FieldError::missing("number"));
    }
    let mut keys: Vec<ApiKey> = Vec::new();
    for wire::BackupKey { key_id, sha256, create_time } in account.keys {
        if key_id.is_empty() || keys.iter().any(|key| key.key_id == key_id) {
            return Err(FieldError::invalid("keys.key_id", "must be set and unique"));
        }
        let hash = sha256[..].try_into();
        let hash = hash.map_err(|_| FieldError::invalid("keys.sha256", "must be 32 bytes long"))?;
        let create_time = required_time("keys.create_time", create_time)?;
        keys.push(ApiKey { key_id, hash, create_time });
    }
    Ok(AccountRecord {
        account: AccountNumber(account.number),
        name: account.name,
        class: ClassId(0),
        state,
        keys,
        create_time: required_time("create_time", account.create_time)?,
    })
}

/// The catalog checks this too, and cannot name the other account.
fn check_keys_free(catalog: &CatalogState, record: &AccountRecord) -> Result<(), Failure> {
    let mut owners = record.keys.iter().filter_map(|key| catalog.account_by_key_id(&key.key_id));
    let Some(other) = owners.find(|owner| owner.account != record.account) else { return Ok(()) };
    let message = format!("the account {:?} has a key with the same id", other.name);
    Err(Failure::new(Reason::AccountExists, message))
}

pub(super) fn required_time(
    field: &str,
    time: Option<prost_types::Timestamp>,
) -> Result<Timestamp, FieldError> {
    time_from_wire(time.ok_or_else(|| FieldError::missing(field))?).map_err(|it| it.within(field))
}
