//! What the audit log is told about a call. Only the fields that are named here reach it.

use std::any::Any;

use anchorhold_model::catalog::CatalogState;
use anchorhold_proto::convert::access_role_from_wire;
use anchorhold_proto::{Credential, Failure, Reason, admin_v1 as wire, reason_of};
use serde_json::{Map, Value};
use tonic::metadata::MetadataMap;
use tonic::{Code, Status};

use super::Door;
use super::authorize::Attempt;
use crate::audit::{AuditLog, Event};
use crate::auth::Caller;

type Fields = Map<String, Value>;

/// Characters of a text that are logged, at most.
const TEXT_LENGTH_MAX: usize = 1_024;
/// Bytes of the key ids that nodes make. A secret is longer.
const KEY_ID_BYTES_MAX: usize = 16;

impl Door {
    /// Logs a failure if it refuses a credential.
    pub(super) fn audit_refusal(
        &self,
        attempt: Attempt,
        failure: &Failure,
        caller: impl FnOnce() -> Fields,
    ) {
        let Some(log) = &self.audit else { return };
        if matches!(failure.reason.code(), Code::Unauthenticated | Code::PermissionDenied) {
            log.refusal(|| event(attempt, failure.reason.as_str(), caller()));
        }
    }
}

/// An administrator's call that is running. It is logged when it is dropped: an action may take effect
/// although its caller has left.
pub(super) struct Action<'a> {
    log: &'a AuditLog,
    event: Event,
}

impl<'a> Action<'a> {
    pub(super) fn begin(
        log: &'a AuditLog,
        attempt: Attempt,
        who: &Caller,
        request: &dyn Any,
    ) -> Self {
        let event = Event { target: target(request), ..event(attempt, "CANCELLED", caller(who)) };
        Self { log, event }
    }

    pub(super) fn finish<Answer: Any>(mut self, result: &Result<Answer, Status>) {
        match result {
            Ok(response) => {
                self.event.result = "OK";
                self.event.target.extend(created(response));
            }
            Err(status) => {
                self.event.result = reason_of(status).unwrap_or(Reason::Internal).as_str()
            }
        }
    }
}

impl Drop for Action<'_> {
    fn drop(&mut self) {
        self.log.action(&self.event);
    }
}

pub(super) fn event(attempt: Attempt, result: &'static str, caller: Fields) -> Event {
    let (method, remote) = (attempt.rule.method, attempt.remote);
    Event { method, result, remote, caller, target: Fields::new() }
}

/// Builds fields, and leaves out what is not set.
macro_rules! fields {
    ($($name:ident: $value:expr),* $(,)?) => {{
        let mut fields = Fields::new();
        $(insert(&mut fields, stringify!($name), Value::from($value));)*
        fields
    }};
}

fn insert(fields: &mut Fields, name: &str, mut value: Value) {
    if let Value::String(text) = &mut value {
        *text = text.chars().take(TEXT_LENGTH_MAX).collect();
    }
    if !value.is_null() && value != "" {
        fields.insert(name.to_owned(), value);
    }
}

/// A caller whose credential is valid.
pub(super) fn caller(caller: &Caller) -> Fields {
    match caller {
        Caller::Admin => fields!(admin: true),
        Caller::NamedAdmin(admin) => {
            fields!(admin: true, key_name: admin.name.as_str(), role: admin.role.as_str())
        }
        Caller::Account { number, key_id } => fields!(account: number.0, key_id: key_id.as_str()),
        Caller::Granted(grant) => fields! {
            account: grant.account.0,
            key_id: grant.key_id.as_str(),
            role: grant.role.as_str(),
            subject: grant.subject.as_deref(),
            issuer: grant.issuer.as_deref(),
            own: grant.own.then_some(true),
        },
    }
}

/// What a refused credential claims to be. A key id is named only if it is valid: a mangled key may have
/// its secret in that place.
pub(super) fn claimed_caller(catalog: &CatalogState, metadata: &MetadataMap) -> Fields {
    match Credential::of_metadata(metadata) {
        Ok(Credential::Admin { .. }) => fields!(credential: "admin_key"),
        Ok(Credential::Account { key_id, .. }) => {
            let account = catalog.account_by_key_id(key_id).map(|account| account.account.0);
            fields!(credential: "api_key", account: account, key_id: account.map(|_| key_id))
        }
        Err(_) if anchorhold_proto::credential::token_of_metadata(metadata).is_some() => {
            fields!(credential: "token")
        }
        Err(_) => Fields::new(),
    }
}

/// What a request is about. Split keys and layouts are left out: they are positions.
fn target(request: &dyn Any) -> Fields {
    macro_rules! copy {
        ($($message:ident { $($field:ident),+ })+) => {
            $(if let Some(request) = request.downcast_ref::<wire::$message>() {
                return fields!($($field: Clone::clone(&request.$field)),+);
            })+
        };
    }
    copy! {
        CreateAccountRequest { name, placement_class }
        DeleteAccountRequest { account, validate_only }
        RepairAliasesRequest { account }
        CreateApiKeyRequest { account }
        RotateApiKeyRequest { account }
        DeleteIssuerRequest { account, url, audience }
        LayOutAccountRequest { account }
        ClearQuotaRequest { account }
        FinishRestoreRequest { accounts }
        RecoverClusterRequest { lost_node_ids, apply, allow_missing }
        ReleaseBallastRequest { node_id }
        SplitShardRequest { shard_id }
        ListLogEntriesRequest { shard_id }
        DrainNodeRequest { node_id }
        ResumeNodeRequest { node_id }
        MaintainNodeRequest { node_id }
        DecommissionNodeRequest { node_id, force }
        CancelOperatorRequest { shard_id }
        TransferShardRequest { shard_id, node_id }
        MoveShardRequest { shard_id, from_node_id, to_node_id }
        MergeShardRequest { shard_id }
        PinRegionRequest { region }
        UnsetRegionRequest { region }
        PairRegionsRequest { region, pair }
        SpanRegionsRequest { region, others }
        SwitchOverRegionRequest { region, to }
        FailOverRegionRequest { region, apply, without_node_ids, allow_missing }
    }
    if let Some(account) = super::backup::account_of(request) {
        return fields!(account: account.0);
    }
    nested_target(request).unwrap_or_default()
}

fn nested_target(request: &dyn Any) -> Option<Fields> {
    let role = |role| access_role_from_wire("", role).ok().flatten().map(|role| role.as_str());
    if let Some(request) = request.downcast_ref::<wire::CreateNamedApiKeyRequest>() {
        let (account, name) = (request.account, request.name.as_str());
        return Some(fields!(account: account, name: name, role: role(request.role)));
    }
    if let Some(request) = request.downcast_ref::<wire::SetQuotaRequest>() {
        let wire::Quota { anchors, bytes, calls_per_second } = request.quota.unwrap_or_default();
        return Some(fields! {
            account: request.account,
            anchors: anchors,
            bytes: bytes,
            calls_per_second: calls_per_second,
        });
    }
    if let Some(request) = request.downcast_ref::<wire::RevokeApiKeyRequest>() {
        // A whole key that is given by mistake is not logged.
        let key_id = Some(request.key_id.as_str()).filter(|id| id.len() <= KEY_ID_BYTES_MAX);
        return Some(fields!(account: request.account, key_id: key_id));
    }
    if let Some(request) = request.downcast_ref::<wire::SetIssuerRequest>() {
        let issuer = request.issuer.as_ref().or(request.own_issuer.as_ref())?;
        // One with a password is refused, and not logged.
        let url = |url: &str| crate::token::check_url(url).ok().map(|_| url.to_owned());
        let role_map =
            issuer.role_map.iter().take(64).map(|it| {
                (it.value.chars().take(TEXT_LENGTH_MAX).collect::<String>(), role(it.role))
            });
        return Some(fields! {
            account: request.account,
            role_map: (!issuer.role_map.is_empty()).then(|| role_map.collect::<Value>()),
            url: url(&issuer.url),
            audience: issuer.audience.as_str(),
            jwks_url: url(&issuer.jwks_url),
            role_claim: issuer.role_claim.as_str(),
            default_role: role(issuer.default_role),
            own: request.own_issuer.is_some().then_some(true),
        });
    }
    let scheduler = request.downcast_ref::<wire::UpdateSchedulerRequest>()?.scheduler.as_ref()?;
    Some(fields! {
        paused: scheduler.paused,
        operators_max: scheduler.operators_max,
        incoming_max: scheduler.incoming_max,
    })
}

/// What a response says was created or revoked.
fn created(response: &dyn Any) -> Fields {
    let id = |key: Option<&wire::ApiKey>| key.map(|key| key.key_id.clone());
    if let Some(response) = response.downcast_ref::<wire::CreateAccountResponse>() {
        let account = response.account.as_ref();
        let key_id = id(account.and_then(|account| account.api_keys.first()));
        fields!(account: account.map(|account| account.number), key_id: key_id)
    } else if let Some(response) = response.downcast_ref::<wire::CreateApiKeyResponse>() {
        fields!(key_id: id(response.key.as_ref()))
    } else if let Some(response) = response.downcast_ref::<wire::CreateNamedApiKeyResponse>() {
        fields!(key_id: id(response.key.as_ref()))
    } else if let Some(response) = response.downcast_ref::<wire::RotateApiKeyResponse>() {
        fields!(key_id: id(response.key.as_ref()), revoked_key_id: response.revoked_key_id.as_str())
    } else {
        Fields::new()
    }
}
