//! Accounts on their way into a backup, and back into the catalog.

use std::collections::BTreeSet;
use std::ops::Bound;

use anchorhold_consensus::FORMAT_10;
use anchorhold_model::catalog::{
    AccessChange, AccountAccess, AccountRecord, AccountState, ApiKey, CatalogCommand, CatalogState,
    ClassRecord, Issuer, NamedKey,
};
use anchorhold_model::{AccountNumber, ClassId, Timestamp};
use anchorhold_proto::admin_v1 as wire;
use anchorhold_proto::convert::{
    SubjectRecords, access_role_from_wire, access_role_to_wire, check_batch, time_from_wire,
    time_to_wire,
};
use anchorhold_proto::{Failure, FieldError, Reason, text};
use bytes::Bytes;
use prost::Message as _;

use crate::api::admin::account::{catalog_with_class, class_of, led, placements};
use crate::api::admin::catalog::{propose, shown};
use crate::api::admin::finalize::require_finalized;
use crate::api::admin::presplit::cuts_of;
use crate::api::admin::region::status::policy;
use crate::api::admin::{issuer, quota};
use crate::api::middleware::Call;

/// Accounts in one page, at most: so many of the largest fit into a message.
const PAGE_ACCOUNTS_MAX: usize = 50;
/// A page takes no further account once it has so many bytes. Erasures add up to 2.4 MB to one.
const PAGE_BYTES_MAX: usize = 1 << 20;
/// Erasures in one entry of the catalog, at most.
const ENTRY_ERASURES_MAX: usize = 10_000;

pub(super) async fn list(
    call: Call,
    request: wire::ListBackupAccountsRequest,
) -> Result<wire::ListBackupAccountsResponse, Failure> {
    let time = call.core.clock.wall();
    let catalog = super::catalog_for(&call, request.allow_stale, request.cluster_epoch_min).await?;
    let later = (Bound::Excluded(AccountNumber(request.after_number)), Bound::Unbounded);
    let records = catalog.accounts.range(later).map(|(_, record)| record).take(PAGE_ACCOUNTS_MAX);
    let regions = catalog.regions.keys().map(|name| region(name, catalog.class_of_region(name)));
    let cluster_id = catalog.cluster.as_ref().map_or(0, |cluster| cluster.cluster_id);
    let mut bytes = 0;
    let accounts = records.map_while(|record| {
        let account = (bytes < PAGE_BYTES_MAX).then(|| listed(&catalog, record))?;
        bytes += account.encoded_len();
        Some(account)
    });
    let accounts: Vec<_> = accounts.collect();
    let mut kept = accounts.iter().filter_map(|listed| listed.account.as_ref());
    if !request.keeps_further_issuers && kept.any(|it| it.further_issuers.is_some()) {
        let problem = "must be true, or the backup would lose an account's issuers: use release \
                       0.9.0 or later";
        return Err(FieldError::invalid("keeps_further_issuers", problem).into());
    }
    Ok(wire::ListBackupAccountsResponse {
        accounts,
        cluster_id: text::uuid_text(cluster_id),
        time: Some(time_to_wire(time)),
        regions: regions.collect(),
        cluster_epoch: catalog.cluster_epoch().into(),
    })
}

pub(super) async fn begin(
    call: Call,
    request: wire::BeginRestoreRequest,
) -> Result<wire::BeginRestoreResponse, Failure> {
    let backup = required_time("backup_time", request.backup_time)?;
    let account = request.account.ok_or_else(|| FieldError::missing("account"))?;
    let region = account.region.clone().unwrap_or_default().name;
    let limits = account.quota.map(quota::from_wire).transpose();
    let limits = limits.map_err(|error| error.within("account"))?;
    let subjects = SubjectRecords::of_account(&account).map_err(|it| it.within("account"))?;
    let state = AccountState::Restoring { backup };
    let (mut record, access) =
        account_from_wire(account, state).map_err(|error| error.within("account"))?;
    if access.issuers.iter().any(Issuer::needs_format_10) {
        let feature = "An issuer with a subject prefix, or with searches but no maps,";
        require_finalized(&call.core, FORMAT_10, feature)?;
    }
    let layout =
        wire::lay_out_account_request::Layout::Cuts(wire::LayoutCuts { keys: request.cuts });
    let cuts = cuts_of(record.account, Some(layout))?;
    let catalog = catalog_with_class(&call, &region).await?;
    let class = class_of(&catalog, &region)?;
    record.class = class.class_id;
    check_keys_free(&catalog, &record, &access)?;
    let placements = placements(&call.core.host, &catalog, class, cuts.len() + 1)?;
    let number = record.account;
    let (account, access) = (Box::new(record), Box::new(access));
    propose(&call, CatalogCommand::BeginRestore { account, access, cuts, placements }).await?;
    if limits.is_some() {
        propose(&call, CatalogCommand::SetQuota { request_id: None, account: number, limits })
            .await?;
    }
    restore_subjects(&call, number, subjects).await?;
    shown(&call, |catalog| catalog.accounts.contains_key(&number)).await;
    led(&call, number).await;
    Ok(wire::BeginRestoreResponse {})
}

async fn restore_subjects(
    call: &Call,
    account: AccountNumber,
    subjects: SubjectRecords,
) -> Result<(), Failure> {
    let mut blocks = Vec::from_iter(subjects.blocks);
    let mut rest = subjects.erasures.into_iter();
    while !blocks.is_empty() || rest.len() != 0 {
        let erasures = rest.by_ref().take(ENTRY_ERASURES_MAX).collect();
        let change = AccessChange::MergeSubjects { blocks: std::mem::take(&mut blocks), erasures };
        propose(call, CatalogCommand::ChangeAccess { request_id: None, account, change }).await?;
    }
    Ok(())
}

pub(super) async fn finish(
    call: Call,
    request: wire::FinishRestoreRequest,
) -> Result<wire::FinishRestoreResponse, Failure> {
    let backup = required_time("backup_time", request.backup_time)?;
    check_batch("accounts", request.accounts.len())?;
    let accounts = request.accounts.into_iter().map(AccountNumber).collect();
    propose(&call, CatalogCommand::FinishRestore { accounts, backup }).await?;
    Ok(wire::FinishRestoreResponse {})
}

fn listed(catalog: &CatalogState, record: &AccountRecord) -> wire::ListedAccount {
    let class = catalog.classes.get(&record.class);
    let empty = AccountAccess::empty(record.account);
    let access = catalog.access.get(&record.account).unwrap_or(&empty);
    let key = |key: &ApiKey| wire::BackupKey {
        key_id: key.key_id.clone(),
        sha256: Bytes::copy_from_slice(&key.hash),
        create_time: Some(time_to_wire(key.create_time)),
        token_key: access
            .token_keys
            .get(&key.key_id)
            .map_or_else(Bytes::new, |key| key.to_vec().into()),
    };
    let named = |named: &NamedKey| wire::BackupNamedKey {
        key: Some(key(&named.key)),
        name: named.name.clone(),
        role: access_role_to_wire(named.role).into(),
    };
    let mut account = wire::BackupAccount {
        number: record.account.0,
        name: record.name.clone(),
        create_time: Some(time_to_wire(record.create_time)),
        keys: record.keys.iter().map(key).collect(),
        named_keys: access.named_keys.iter().map(named).collect(),
        issuers: issuer::listed(access, false),
        own_issuers: issuer::listed(access, true),
        quota: quota::to_wire(catalog, record.account),
        region: Some(region(class.and_then(ClassRecord::region).unwrap_or_default(), class)),
        known_ids_issuers: issuer::listed_for_known_ids(access),
        further_issuers: issuer::listed_further(access),
        ..Default::default()
    };
    let mut subjects = SubjectRecords::default();
    subjects.blocks = catalog.blocks_of(record.account).collect();
    subjects.erasures = catalog.erasures_of(record.account).collect();
    subjects.write_to(&mut account);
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

/// The rows of an account, still without its class.
fn account_from_wire(
    account: wire::BackupAccount,
    state: AccountState,
) -> Result<(AccountRecord, AccountAccess), FieldError> {
    if account.number == 0 {
        return Err(FieldError::missing("number"));
    }
    let mut access = AccountAccess::empty(AccountNumber(account.number));
    let mut key_ids = BTreeSet::new();
    let mut key_from_wire = |key: wire::BackupKey| {
        let wire::BackupKey { key_id, sha256, create_time, token_key } = key;
        if key_id.is_empty() || !key_ids.insert(key_id.clone()) {
            return Err(FieldError::invalid("key_id", "must be set and unique"));
        }
        if !token_key.is_empty() {
            access.token_keys.insert(key_id.clone(), bytes_32("token_key", &token_key)?);
        }
        let create_time = required_time("create_time", create_time)?;
        Ok(ApiKey { key_id, hash: bytes_32("sha256", &sha256)?, create_time })
    };
    let keys: Result<_, _> = account.keys.into_iter().map(&mut key_from_wire).collect();
    let named_keys = account.named_keys.into_iter().map(|named| {
        let key = key_from_wire(named.key.unwrap_or_default()).map_err(|it| it.within("key"))?;
        let role = access_role_from_wire("role", named.role)?;
        Ok(NamedKey {
            key,
            name: named.name,
            role: role.ok_or_else(|| FieldError::missing("role"))?,
        })
    });
    let named_keys: Result<_, FieldError> = named_keys.collect();
    access.named_keys = named_keys.map_err(|error| error.within("named_keys"))?;
    for (field, issuers, own) in
        [("issuers", account.issuers, false), ("own_issuers", account.own_issuers, true)]
    {
        for issuer in issuers {
            access
                .issuers
                .push(issuer::from_wire(issuer, own).map_err(|error| error.within(field))?);
        }
    }
    for issuer in account.known_ids_issuers {
        let issuer = issuer::known_ids_from_wire(issuer);
        access.issuers.push(issuer.map_err(|error| error.within("known_ids_issuers"))?);
    }
    for issuer in account.further_issuers.unwrap_or_default().issuers {
        let issuer = issuer::trusted_from_wire(issuer, "further_issuers.issuers.issuer");
        access.issuers.push(issuer?);
    }
    let record = AccountRecord {
        account: access.account,
        name: account.name,
        class: ClassId(0),
        state,
        keys: keys.map_err(|error| error.within("keys"))?,
        create_time: required_time("create_time", account.create_time)?,
    };
    Ok((record, access))
}

fn bytes_32(field: &str, bytes: &[u8]) -> Result<[u8; 32], FieldError> {
    bytes.try_into().map_err(|_| FieldError::invalid(field, "must be 32 bytes long"))
}

/// The catalog checks this too, and cannot name the other account.
fn check_keys_free(
    catalog: &CatalogState,
    record: &AccountRecord,
    access: &AccountAccess,
) -> Result<(), Failure> {
    let keys = record.keys.iter().chain(access.named_keys.iter().map(|named| &named.key));
    let mut owners = keys.filter_map(|key| catalog.account_by_key_id(&key.key_id));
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
