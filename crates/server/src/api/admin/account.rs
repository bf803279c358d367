//! `AccountService`: accounts and their keys.
//!
//! A secret is made here, shown once, and kept as a hash by the catalog. A retry of a request that
//! has succeeded is known by the catalog's memory of request ids; it cannot show the secret again.

use std::sync::Arc;
use std::time::Duration;

use anchorhold_consensus::Host;
use anchorhold_model::catalog::{
    AccessChange, AccountRecord, ApiKey, CatalogCommand, CatalogOutcome, CatalogState, ClassRecord,
    DEFAULT_CLASS, NamedKey, RegionChange,
};
use anchorhold_model::{AccountNumber, RequestId, Timestamp};
use anchorhold_proto::admin_v1 as wire;
use anchorhold_proto::admin_v1::account_service_server::AccountService;
use anchorhold_proto::convert::{
    access_role_from_wire, access_role_to_wire, request_id_from_wire, time_to_wire,
};
use anchorhold_proto::limits::{ACCOUNT_SHARDS_MAX, page_size};
use anchorhold_proto::{Failure, FieldError, PageToken, QueryHash, Reason};
use tonic::{Request, Response, Status};

use super::catalog::{
    confirm_revocation, needs_confirmation, propose, require_confirmed, shown, unexpected,
};
use super::{account_deletion, issuer, quota, region};
use crate::api::middleware::audit_target::{self, copy};
use crate::api::middleware::service::service;
use crate::api::middleware::{Call, Door};
use crate::auth::{account_digest, account_key, digest, to_hex};
use crate::core::catalog::catch_up_if_led;
use crate::scheduler::{presplit, usage};

/// The service.
#[derive(Clone)]
pub struct Accounts {
    door: Door,
}

impl Accounts {
    /// The service behind a door.
    pub fn new(door: Door) -> Self {
        Self { door }
    }
}

/// How long an answer waits for the leaders of new shards.
const LED_TIMEOUT: Duration = Duration::from_secs(3);
/// Time between two looks at them.
const LED_CHECK_INTERVAL: Duration = Duration::from_millis(20);

service! {
    impl AccountService for Accounts {
        create_account(wire::CreateAccountRequest) -> wire::CreateAccountResponse
            = create, target = copy!(name, placement_class), created = audit_target::new_account;
        get_account(wire::GetAccountRequest) -> wire::GetAccountResponse = get;
        list_accounts(wire::ListAccountsRequest) -> wire::ListAccountsResponse = list;
        delete_account(wire::DeleteAccountRequest) -> wire::DeleteAccountResponse
            = account_deletion::delete, target = copy!(account, validate_only);
        repair_aliases(wire::RepairAliasesRequest) -> wire::RepairAliasesResponse
            = super::alias_repair::repair, target = copy!(account);
        create_api_key(wire::CreateApiKeyRequest) -> wire::CreateApiKeyResponse
            = create_key,
            target = copy!(account),
            created = |it| audit_target::new_key(it.key.as_ref());
        create_named_api_key(wire::CreateNamedApiKeyRequest) -> wire::CreateNamedApiKeyResponse
            = create_named_key,
            target = audit_target::named_key,
            created = |it| audit_target::new_key(it.key.as_ref());
        set_issuer(wire::SetIssuerRequest) -> wire::SetIssuerResponse
            = raw(set_issuer), target = audit_target::issuer;
        delete_issuer(wire::DeleteIssuerRequest) -> wire::DeleteIssuerResponse
            = issuer::delete, target = copy!(account, url, audience);
        get_quota(wire::GetQuotaRequest) -> wire::GetQuotaResponse = quota::get;
        set_quota(wire::SetQuotaRequest) -> wire::SetQuotaResponse
            = quota::set, target = audit_target::quota;
        clear_quota(wire::ClearQuotaRequest) -> wire::ClearQuotaResponse
            = quota::clear, target = copy!(account);
        rotate_api_key(wire::RotateApiKeyRequest) -> wire::RotateApiKeyResponse
            = rotate_key, target = copy!(account), created = audit_target::rotated_key;
        revoke_api_key(wire::RevokeApiKeyRequest) -> wire::RevokeApiKeyResponse
            = revoke_key, target = audit_target::revoked_key;
        lay_out_account(wire::LayOutAccountRequest) -> wire::LayOutAccountResponse
            = super::presplit::lay_out, target = copy!(account);
    }
}

async fn set_issuer(
    server: &Accounts,
    request: Request<wire::SetIssuerRequest>,
) -> Result<Response<wire::SetIssuerResponse>, Status> {
    let work = |call, request| issuer::set(call, request, &server.door.tokens.key_sets);
    server.door.call(request, work).await
}

async fn create(
    call: Call,
    request: wire::CreateAccountRequest,
) -> Result<wire::CreateAccountResponse, Failure> {
    let given = request_id_from_wire(&request.request_id)?;
    let request_id = call.request_id(given);
    if ACCOUNT_SHARDS_MAX < request.shards {
        let problem = format!("must be at most {ACCOUNT_SHARDS_MAX}");
        return Err(FieldError::invalid("shards", problem).into());
    }
    if let Some(account) = created_before(&call.core.catalog(), request_id, &request.name) {
        return Ok(wire::CreateAccountResponse { account: Some(account), api_key: String::new() });
    }
    let catalog = catalog_with_class(&call, &request.placement_class).await?;
    let class = class_of(&catalog, &request.placement_class)?;
    let shards = usize::try_from(request.shards.max(1)).unwrap_or(1);
    // The catalog puts the number in: it is not known before.
    let cuts = presplit::even_cuts(AccountNumber(0), shards);
    let placements = placements(&call.core.host, &catalog, class, cuts.len() + 1)?;
    let (key, text) = make_key(&call, request_id);
    let (name, class, keys) = (request.name.clone(), class.class_id, vec![key]);
    let number = Some(request.number).filter(|number| *number != 0).map(AccountNumber);
    let command = match reused_number(&call, number).await? {
        Some(number) => CatalogCommand::RecreateAccount {
            request_id,
            name,
            class,
            number,
            keys,
            cuts,
            placements,
        },
        None => CatalogCommand::CreateAccount {
            request_id,
            name,
            class,
            number,
            keys,
            cuts,
            placements,
        },
    };
    match propose(&call, command).await {
        Ok(CatalogOutcome::AccountCreated { account, .. }) => {
            let catalog = shown(&call, |catalog| catalog.accounts.contains_key(&account)).await;
            led(&call, account).await;
            let account = catalog.accounts.get(&account).map(|account| to_wire(&catalog, account));
            Ok(wire::CreateAccountResponse { account, api_key: text })
        }
        Ok(_) => Err(unexpected()),
        // A retry that another node got first: the key differs, so the content does.
        Err(failure) if failure.reason == Reason::RequestIdReused => {
            let is_there = |catalog: &CatalogState| {
                created_before(catalog, request_id, &request.name).is_some()
            };
            let catalog = shown(&call, is_there).await;
            let account = created_before(&catalog, request_id, &request.name).ok_or(failure)?;
            Ok(wire::CreateAccountResponse { account: Some(account), api_key: String::new() })
        }
        Err(failure) => Err(failure),
    }
}

/// The wanted number, if a deleted account had it.
async fn reused_number(
    call: &Call,
    wanted: Option<AccountNumber>,
) -> Result<Option<AccountNumber>, Failure> {
    let Some(number) = wanted else {
        return Ok(None);
    };
    let was_used = |catalog: &CatalogState| catalog.deleted_accounts.contains_key(&number);
    Ok(was_used(&*call.core.catalog_with(was_used, &call.deadline).await?).then_some(number))
}

/// The account that a request made before, if it had this name.
fn created_before(
    catalog: &CatalogState,
    request_id: RequestId,
    name: &str,
) -> Option<wire::Account> {
    let kept = catalog.operations.get(&request_id)?;
    let CatalogOutcome::AccountCreated { account, .. } = &kept.outcome else { return None };
    let record = catalog.accounts.get(account).filter(|record| record.name == name)?;
    Some(to_wire(catalog, record))
}

async fn get(
    call: Call,
    request: wire::GetAccountRequest,
) -> Result<wire::GetAccountResponse, Failure> {
    let missing = || FieldError::invalid("account", "must be set, either `number` or `name`");
    let wanted = request.account.ok_or_else(missing)?;
    if find(&call.core.catalog(), &wanted).is_some() {
        // Its keys and issuers may have changed, or it may be deleted.
        catch_up_if_led(&call.core, &call.deadline).await?;
    } else {
        call.core.catch_up_with_catalog(&call.deadline).await?;
    }
    let catalog = call.core.catalog();
    let account =
        find(&catalog, &wanted).ok_or_else(|| account_deletion::not_found(&catalog, &wanted))?;
    Ok(wire::GetAccountResponse { account: Some(to_wire(&catalog, account)) })
}

fn find<'a>(
    catalog: &'a CatalogState,
    wanted: &wire::get_account_request::Account,
) -> Option<&'a AccountRecord> {
    use wire::get_account_request::Account as Which;
    match wanted {
        Which::Number(number) => catalog.accounts.get(&AccountNumber(*number)),
        Which::Name(name) => catalog.account_by_name(name),
    }
}

async fn list(
    call: Call,
    request: wire::ListAccountsRequest,
) -> Result<wire::ListAccountsResponse, Failure> {
    // What a list lacks is taken for not there.
    call.core.catch_up_with_catalog(&call.deadline).await?;
    let survey = call.core.poll().await;
    let (usage, catalog) = (usage::by_account(&survey), survey.catalog);
    let query = QueryHash::of("ListAccounts", 0, &[]);
    let after = PageToken::decode(&request.page_token, query)?;
    let after = after.map_or(0, |token| u32::try_from(token.after).unwrap_or(u32::MAX));
    let size = page_size(request.page_size) as usize;
    let first = AccountNumber(after.saturating_add(1));
    let mut records = catalog.accounts.range(first..).map(|(_, record)| record);
    let page: Vec<_> = records.by_ref().take(size).collect();
    let next = records.next().and(page.last()).map(|last| u128::from(last.account.0));
    let listed = |record: &AccountRecord| wire::Account {
        usage: Some(quota::usage_to_wire(usage.get(&record.account))),
        ..to_wire(&catalog, record)
    };
    Ok(wire::ListAccountsResponse {
        accounts: page.into_iter().map(listed).collect(),
        next_page_token: next.map(|after| PageToken { after }.encode(query)).unwrap_or_default(),
    })
}

async fn create_key(
    call: Call,
    request: wire::CreateApiKeyRequest,
) -> Result<wire::CreateApiKeyResponse, Failure> {
    let request_id = call.request_id(request_id_from_wire(&request.request_id)?);
    let account = AccountNumber(request.account);
    let add = |key| CatalogCommand::AddKey { request_id, account, key };
    let KeyAdded { key, api_key, .. } = add_key(&call, request_id, account, add).await?;
    Ok(wire::CreateApiKeyResponse { key, api_key })
}

async fn create_named_key(
    call: Call,
    request: wire::CreateNamedApiKeyRequest,
) -> Result<wire::CreateNamedApiKeyResponse, Failure> {
    let request_id = call.request_id(request_id_from_wire(&request.request_id)?);
    let role = access_role_from_wire("role", request.role)?;
    let role = role.ok_or_else(|| FieldError::missing("role"))?;
    let account = AccountNumber(request.account);
    let add = |key| CatalogCommand::ChangeAccess {
        request_id: Some(request_id),
        account,
        change: AccessChange::AddKey(NamedKey { key, name: request.name, role }),
    };
    let KeyAdded { key, api_key, .. } = add_key(&call, request_id, account, add).await?;
    Ok(wire::CreateNamedApiKeyResponse { key, api_key })
}

async fn rotate_key(
    call: Call,
    request: wire::RotateApiKeyRequest,
) -> Result<wire::RotateApiKeyResponse, Failure> {
    let request_id = call.request_id(request_id_from_wire(&request.request_id)?);
    let account = AccountNumber(request.account);
    // An error after the rotation would lose the new secret, so the nodes are asked before it.
    if needs_confirmation(&call, request.allow_unconfirmed) {
        call.core.catch_up_with_catalog(&call.deadline).await?;
        let catalog = call.core.catalog();
        let revokes = catalog.accounts.get(&account).is_some_and(|it| 1 < it.keys.len());
        if revokes && added_before(&catalog, request_id, account).is_none() {
            require_confirmed(&call, "nothing was changed, because the account's keys are").await?;
        }
    }
    let rotate = |key| CatalogCommand::RotateKey { request_id, account, key };
    let KeyAdded { key, api_key, revoked_key_id } =
        add_key(&call, request_id, account, rotate).await?;
    Ok(wire::RotateApiKeyResponse { key, api_key, revoked_key_id })
}

/// What came of a request for a key.
struct KeyAdded {
    /// Its public part; `None` if it was revoked since.
    key: Option<wire::ApiKey>,
    /// All of it, the first time only.
    api_key: String,
    /// The key that made room for it, or nothing.
    revoked_key_id: String,
}

/// Adds a key, once per request.
async fn add_key(
    call: &Call,
    request_id: RequestId,
    account: AccountNumber,
    command: impl FnOnce(ApiKey) -> CatalogCommand,
) -> Result<KeyAdded, Failure> {
    if let Some(added) = added_before(&call.core.catalog(), request_id, account) {
        return Ok(added);
    }
    let (key, api_key) = make_key(call, request_id);
    let key_id = key.key_id.clone();
    match propose(call, command(key)).await {
        Ok(CatalogOutcome::KeyAdded { revoked }) => Ok(KeyAdded {
            key: Some(shown_key(call, account, &key_id).await),
            api_key,
            revoked_key_id: revoked.unwrap_or_default(),
        }),
        Ok(_) => Err(unexpected()),
        // A retry that another node got first: the secret differs, so the content does.
        Err(failure) if failure.reason == Reason::RequestIdReused => {
            let is_there =
                |catalog: &CatalogState| added_before(catalog, request_id, account).is_some();
            let catalog = shown(call, is_there).await;
            added_before(&catalog, request_id, account).ok_or(failure)
        }
        Err(failure) => Err(failure),
    }
}

/// What a request for a key has done before.
fn added_before(
    catalog: &CatalogState,
    request_id: RequestId,
    account: AccountNumber,
) -> Option<KeyAdded> {
    let kept = catalog.operations.get(&request_id)?;
    let CatalogOutcome::KeyAdded { revoked } = &kept.outcome else { return None };
    catalog.accounts.get(&account)?;
    Some(KeyAdded {
        key: find_key(catalog, account, &key_id_of(request_id)).map(key_to_wire),
        api_key: String::new(),
        revoked_key_id: revoked.clone().unwrap_or_default(),
    })
}

async fn revoke_key(
    call: Call,
    request: wire::RevokeApiKeyRequest,
) -> Result<wire::RevokeApiKeyResponse, Failure> {
    let request_id = call.request_id(request_id_from_wire(&request.request_id)?);
    let account = AccountNumber(request.account);
    let command = CatalogCommand::RevokeKey { request_id, account, key_id: request.key_id };
    let revoked = propose(&call, command).await.map(drop);
    confirm_revocation(&call, revoked, request.allow_unconfirmed).await?;
    Ok(wire::RevokeApiKeyResponse {})
}

/// The public part of the key that a request makes. A retry finds it by this, on every node.
fn key_id_of(request_id: RequestId) -> String {
    to_hex(&digest(&request_id.0.to_be_bytes())[..8])
}

/// A fresh key: what the catalog keeps, and the text that is shown once.
fn make_key(call: &Call, request_id: RequestId) -> (ApiKey, String) {
    let (key_id, secret) = (key_id_of(request_id), call.core.random::<u128>());
    let secret = format!("{secret:032x}");
    let hash = account_digest(&key_id, &secret);
    let text = account_key(&key_id, &secret);
    // The catalog sets the time.
    (ApiKey { key_id, hash, create_time: Timestamp(0) }, text)
}

/// A catalog that has the named class, if there is one. A region's class is created on first use.
pub(super) async fn catalog_with_class(
    call: &Call,
    name: &str,
) -> Result<Arc<CatalogState>, Failure> {
    let has_class = |catalog: &CatalogState| class_of(catalog, name).is_ok();
    let catalog = call.core.catalog_with(has_class, &call.deadline).await?;
    if has_class(&catalog) || !catalog.regions.contains_key(name) {
        return Ok(catalog);
    }
    region::change(call, name, RegionChange::CreateClass).await?;
    call.core.catalog_with(has_class, &call.deadline).await
}

pub(super) fn class_of<'a>(
    catalog: &'a CatalogState,
    name: &str,
) -> Result<&'a ClassRecord, Failure> {
    if catalog.nodes.is_empty() {
        return Err(Failure::new(Reason::NodeStarting, "the cluster is still being created"));
    }
    let class = if name.is_empty() {
        catalog.classes.get(&DEFAULT_CLASS)
    } else {
        catalog.class_of_region(name).or_else(|| catalog.class_by_name(name))
    };
    class.ok_or_else(|| {
        let regions = region::region_names(catalog);
        let message =
            format!("there is no such region or placement class; the regions are {regions}");
        Failure::new(Reason::ClassNotFound, message)
    })
}

pub(super) fn placements(
    host: &Host,
    catalog: &CatalogState,
    class: &ClassRecord,
    shards: usize,
) -> Result<Vec<Vec<anchorhold_model::NodeId>>, Failure> {
    let has_room = |node| host.has_room(node);
    presplit::place(catalog, (&class.kind, class.home.as_deref()), shards, &has_room)
}

/// Waits a little until the replicas here of an account's shards know a leader, so that the first
/// write after the answer finds one. Those that are elsewhere are not waited for.
pub(super) async fn led(call: &Call, account: AccountNumber) {
    let core = &call.core;
    let timeout = call.deadline.remaining().min(LED_TIMEOUT);
    let all_led = async {
        loop {
            let catalog = core.catalog();
            let mut here = catalog
                .shards_of(account)
                .filter(|shard| shard.replica_on(core.place.node).is_some());
            let is_led = |id| core.host.replica(id).is_some_and(|one| one.leader().is_some());
            if here.all(|shard| is_led(shard.shard_id)) {
                return;
            }
            tokio::time::sleep(LED_CHECK_INTERVAL).await;
        }
    };
    // Not in time is no failure: writes wait for elections by themselves.
    let _ = tokio::time::timeout(timeout, all_led).await;
}

async fn shown_key(call: &Call, account: AccountNumber, key_id: &str) -> wire::ApiKey {
    let catalog = shown(call, |catalog| catalog.account_by_key_id(key_id).is_some()).await;
    match find_key(&catalog, account, key_id) {
        Some(key) => key_to_wire(key),
        None => wire::ApiKey { key_id: key_id.to_owned(), create_time: None },
    }
}

fn find_key<'a>(
    catalog: &'a CatalogState,
    account: AccountNumber,
    key_id: &str,
) -> Option<&'a ApiKey> {
    let primary = catalog.accounts.get(&account)?.keys.iter().find(|key| key.key_id == key_id);
    primary.or_else(|| catalog.named_key(account, key_id).map(|named| &named.key))
}

fn to_wire(catalog: &CatalogState, account: &AccountRecord) -> wire::Account {
    let class = catalog.classes.get(&account.class);
    let shards = catalog.shards_of(account.account).count();
    let access = catalog.access.get(&account.account).into_iter();
    let named =
        access.clone().flat_map(|access| &access.named_keys).map(|named| wire::NamedApiKey {
            key: Some(key_to_wire(&named.key)),
            name: named.name.clone(),
            role: access_role_to_wire(named.role).into(),
        });
    wire::Account {
        named_api_keys: named.collect(),
        issuers: access.clone().flat_map(|access| issuer::listed(access, false)).collect(),
        own_issuers: access.clone().flat_map(|access| issuer::listed(access, true)).collect(),
        known_ids_issuers: access.flat_map(issuer::listed_for_known_ids).collect(),
        further_issuers: catalog.access.get(&account.account).and_then(issuer::listed_further),
        number: account.account.0,
        name: account.name.clone(),
        placement_class: class.map(|class| class.name.clone()).unwrap_or_default(),
        create_time: Some(time_to_wire(account.create_time)),
        api_keys: account.keys.iter().map(key_to_wire).collect(),
        shards: u32::try_from(shards).unwrap_or(u32::MAX),
        quota: quota::to_wire(catalog, account.account),
        usage: None,
    }
}

fn key_to_wire(key: &ApiKey) -> wire::ApiKey {
    wire::ApiKey { key_id: key.key_id.clone(), create_time: Some(time_to_wire(key.create_time)) }
}

pub(super) fn no_class() -> Failure {
    Failure::new(Reason::ClassNotFound, "there is no such placement class")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_class_that_is_asked_for_before_the_first_node_has_registered_is_worth_a_retry() {
        for name in ["", "north"] {
            let refused = class_of(&CatalogState::default(), name).unwrap_err();
            assert_eq!(refused.reason, Reason::NodeStarting);
        }
    }
}
