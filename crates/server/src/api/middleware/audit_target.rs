//! What the audit log is told about a request and its response, as the `service!` rows choose. Split
//! keys and layouts are left out: they are positions.

use anchorhold_proto::admin_v1 as wire;
use anchorhold_proto::convert::{access_role_from_wire, anchor_id_from_wire, key_from_wire};
use serde_json::Value;

use super::audit_event::{Fields, TEXT_LENGTH_MAX, fields};
use crate::shard::view::Cursor;

/// Bytes of the key ids that nodes make. A secret is longer.
const KEY_ID_BYTES_MAX: usize = 16;

/// A function that copies these fields of a request.
macro_rules! copy {
    ($($field:ident),+) => {
        |request| $crate::api::middleware::audit_event::fields!($($field: Clone::clone(&request.$field)),+)
    };
}

pub(crate) use copy;

fn role(role: i32) -> Option<&'static str> {
    access_role_from_wire("", role).ok().flatten().map(|role| role.as_str())
}

pub(crate) fn named_key(request: &wire::CreateNamedApiKeyRequest) -> Fields {
    fields!(account: request.account, name: request.name.as_str(), role: role(request.role))
}

pub(crate) fn quota(request: &wire::SetQuotaRequest) -> Fields {
    let wire::Quota { anchors, bytes, calls_per_second, creator_anchors, creator_bytes } =
        request.quota.unwrap_or_default();
    fields! {
        account: request.account,
        anchors: anchors,
        bytes: bytes,
        calls_per_second: calls_per_second,
        creator_anchors: creator_anchors,
        creator_bytes: creator_bytes,
    }
}

pub(crate) fn block(request: &anchorhold_proto::v1::BlockSubjectRequest) -> Fields {
    fields!(subject: request.subject.as_str(), duration_s: request.duration.map(|it| it.seconds))
}

pub(crate) fn erase(request: &anchorhold_proto::v1::EraseSubjectRequest) -> Fields {
    fields!(subject: request.subject.as_str())
}

pub(crate) fn forget_erasure(request: &anchorhold_proto::v1::ForgetErasureRequest) -> Fields {
    fields!(subject: request.subject.as_str())
}

pub(crate) fn revoked_key(request: &wire::RevokeApiKeyRequest) -> Fields {
    // A whole key that is given by mistake is not logged.
    let key_id = Some(request.key_id.as_str()).filter(|id| id.len() <= KEY_ID_BYTES_MAX);
    fields!(account: request.account, key_id: key_id)
}

pub(crate) fn issuer(request: &wire::SetIssuerRequest) -> Fields {
    let known_ids = request.known_ids_issuer.as_ref();
    let trusted = request.trusted_issuer.as_ref();
    let issuer = request.issuer.as_ref().or(request.own_issuer.as_ref());
    let issuer = issuer.or(trusted.and_then(|it| it.issuer.as_ref()));
    let Some(issuer) = issuer.or(known_ids.and_then(|it| it.issuer.as_ref())) else {
        return Fields::new();
    };
    // One with a password is refused, and not logged.
    let url = |url: &str| crate::token::check_url(url).ok().map(|_| url.to_owned());
    let role_map = issuer.role_map.iter().take(64);
    let role_map = role_map
        .map(|it| (it.value.chars().take(TEXT_LENGTH_MAX).collect::<String>(), role(it.role)));
    let own = known_ids.is_some_and(|it| it.own) || trusted.is_some_and(|it| it.own);
    fields! {
        account: request.account,
        role_map: (!issuer.role_map.is_empty()).then(|| role_map.collect::<Value>()),
        url: url(&issuer.url),
        audience: issuer.audience.as_str(),
        jwks_url: url(&issuer.jwks_url),
        role_claim: issuer.role_claim.as_str(),
        groups_claim: issuer.groups_claim.as_str(),
        reject_bound_tokens: issuer.reject_bound_tokens,
        default_role: role(issuer.default_role),
        own: (request.own_issuer.is_some() || own).then_some(true),
        known_ids: known_ids.map(|_| true),
        maps: known_ids.and_then(|it| it.maps.then_some(true)).or(trusted.and_then(|it| it.maps)),
        search: trusted.and_then(|it| it.search),
        subject_prefix: trusted.and_then(|it| it.subject_prefix.as_deref()),
        widen: request.widen.then_some(true),
    }
}

pub(crate) fn scheduler(request: &wire::UpdateSchedulerRequest) -> Fields {
    let Some(scheduler) = &request.scheduler else { return Fields::new() };
    fields! {
        paused: scheduler.paused,
        operators_max: scheduler.operators_max,
        incoming_max: scheduler.incoming_max,
    }
}

pub(crate) fn read_shard(request: &wire::ReadShardRequest) -> Fields {
    let from = Cursor::decode(&request.cursor).map(|cursor| cursor.from);
    let from = from.or_else(|| key_from_wire(&request.start).ok());
    fields!(account: from.map(|key| key.account().0))
}

pub(crate) fn begin_restore(request: &wire::BeginRestoreRequest) -> Fields {
    fields!(account: request.account.as_ref().map(|account| account.number))
}

pub(crate) fn restore_anchors(request: &wire::RestoreAnchorsRequest) -> Fields {
    let first = request.anchors.first().and_then(|stored| stored.anchor.as_ref());
    let mut fields = account_of(first.map(|anchor| &anchor.id));
    fields.extend(fields!(include_erased: request.include_erased.filter(|it| *it)));
    fields
}

pub(crate) fn stored_anchors(request: &wire::GetStoredAnchorsRequest) -> Fields {
    account_of(request.ids.first())
}

fn account_of(id: Option<&String>) -> Fields {
    let id = id.and_then(|id| anchor_id_from_wire(id).ok());
    fields!(account: id.map(|id| id.account().0))
}

pub(crate) fn new_account(response: &wire::CreateAccountResponse) -> Fields {
    let Some(account) = &response.account else { return Fields::new() };
    let key_id = account.api_keys.first().map(|key| key.key_id.as_str());
    fields!(account: account.number, key_id: key_id)
}

pub(crate) fn new_key(key: Option<&wire::ApiKey>) -> Fields {
    fields!(key_id: key.map(|key| key.key_id.as_str()))
}

pub(crate) fn rotated_key(response: &wire::RotateApiKeyResponse) -> Fields {
    let key_id = response.key.as_ref().map(|key| key.key_id.as_str());
    fields!(key_id: key_id, revoked_key_id: response.revoked_key_id.as_str())
}
