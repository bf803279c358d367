//! `TokenService`: exchanges an API key for a short-lived token, and blocks and erases subjects.

use std::time::Duration;

use anchorhold_consensus::FORMAT_10;
use anchorhold_model::Timestamp;
use anchorhold_model::catalog::{AccessChange, AccessRole, CatalogCommand};
use anchorhold_proto::convert::{Scope, access_role_from_wire, groups_from_wire, time_to_wire};
use anchorhold_proto::credential::check_token_length;
use anchorhold_proto::limits::CREATOR_BYTES_MAX;
use anchorhold_proto::v1::token_service_server::TokenService;
use anchorhold_proto::{Credential, Failure, FieldError, Reason, v1};
use tonic::{Request, Response, Status};

use super::{block, erase};
use crate::api::admin::catalog;
use crate::api::middleware::service::service;
use crate::api::middleware::{Call, Door, audit_target};
use crate::auth::{check_unblocked, effective_role};
use crate::token::SUBJECT_BYTES_MAX;
use crate::token::own::{SigningKey, Terms};

const LIFETIME_DEFAULT: Duration = Duration::from_secs(60 * 60);
const LIFETIME_MIN: Duration = Duration::from_secs(1);
const LIFETIME_MAX: Duration = Duration::from_secs(24 * 60 * 60);

/// The service.
#[derive(Clone)]
pub struct Tokens {
    door: Door,
}

impl Tokens {
    /// The service behind the node's admission.
    pub fn new(door: Door) -> Self {
        Self { door }
    }
}

service! {
    impl TokenService for Tokens {
        create_token(v1::CreateTokenRequest) -> v1::CreateTokenResponse = raw(create_token);
        block_subject(v1::BlockSubjectRequest) -> v1::BlockSubjectResponse
            = block::block_subject, target = audit_target::block;
        erase_subject(v1::EraseSubjectRequest) -> v1::EraseSubjectResponse
            = erase::erase_subject, target = audit_target::erase;
        forget_erasure(v1::ForgetErasureRequest) -> v1::ForgetErasureResponse
            = erase::forget_erasure, target = audit_target::forget_erasure;
        list_subjects(v1::ListSubjectsRequest) -> v1::ListSubjectsResponse = block::list_subjects;
        confirm_access(v1::ConfirmAccessRequest) -> v1::ConfirmAccessResponse
            = catalog::confirm_access;
    }
}

async fn create_token(
    server: &Tokens,
    request: Request<v1::CreateTokenRequest>,
) -> Result<Response<v1::CreateTokenResponse>, Status> {
    let key = match Credential::of_metadata(request.metadata())? {
        Credential::Account { key_id, secret } => SigningKey::derive(key_id, secret)?,
        Credential::Admin { .. } => return Err(catalog::unexpected().into()),
    };
    let work = |call, request| create(call, request, key);
    server.door.call(request, work).await
}

async fn create(
    call: Call,
    request: v1::CreateTokenRequest,
    key: SigningKey,
) -> Result<v1::CreateTokenResponse, Failure> {
    let account = call.account()?;
    let is_finalized = call.core.host.protocol().has_format(FORMAT_10);
    let terms = terms(request, call.core.host.corrected_wall(), is_finalized)?;
    if call.caller.role() < Some(terms.role) {
        let message =
            format!("a key cannot create a token with the higher role {}", terms.role.as_str());
        return Err(Failure::new(Reason::PermissionDenied, message));
    }
    if terms.own {
        // The key chooses the subject, so it could delete the anchors of any creator.
        if call.caller.role() < Some(effective_role(terms.role, true)) {
            let message = "a token that may delete its own anchors needs a key with the role owner";
            return Err(Failure::new(Reason::PermissionDenied, message));
        }
    }
    let catalog = call.core.catalog();
    check_unblocked(&catalog, (account, &terms.subject), call.core.host.corrected_wall())?;
    if catalog.token_key(&key.key_id) != Some((account, &key.public_key)) {
        // Once for each API key.
        let change =
            AccessChange::SetTokenKey { key_id: key.key_id.clone(), public_key: key.public_key };
        let command = CatalogCommand::ChangeAccess { request_id: None, account, change };
        catalog::propose(&call, command).await?;
        catalog::shown(&call, |catalog| catalog.token_key(&key.key_id).is_some()).await;
    }
    let expire_time = Some(time_to_wire(Timestamp(terms.expire_time_s.saturating_mul(1_000))));
    let token = key.sign(&catalog, terms)?;
    // JSON takes six bytes for a control character.
    let too_long = |_| FieldError::invalid("groups", "make the token longer than nodes accept");
    check_token_length(&token).map_err(too_long)?;
    Ok(v1::CreateTokenResponse { token, expire_time })
}

fn terms(
    request: v1::CreateTokenRequest,
    now: Timestamp,
    is_finalized: bool,
) -> Result<Terms, FieldError> {
    let own = !request.own_subject.is_empty();
    if own && !request.subject.is_empty() {
        return Err(FieldError::invalid("subject", "must be empty if `own_subject` is set"));
    }
    if CREATOR_BYTES_MAX < request.own_subject.len() {
        let problem = format!("must have at most {CREATOR_BYTES_MAX} bytes, as a creator does");
        return Err(FieldError::invalid("own_subject", problem));
    }
    let (subject, default_role) = match own {
        true => (request.own_subject, AccessRole::Contributor),
        false => (request.subject, AccessRole::Reader),
    };
    if subject.is_empty() || SUBJECT_BYTES_MAX < subject.len() {
        return Err(FieldError::invalid("subject", "must have 1 to 255 bytes"));
    }
    let lifetime = request.lifetime.map_or(Ok(LIFETIME_DEFAULT), Duration::try_from).ok();
    let lifetime = lifetime
        .filter(|lifetime| (LIFETIME_MIN..=LIFETIME_MAX).contains(lifetime))
        .ok_or_else(|| FieldError::invalid("lifetime", "must be from 1 second to 24 hours"))?;
    let kind = request.scope.and_then(|it| it.kind);
    let with_maps = kind == Some(v1::token_scope::Kind::KnownIdsWithMaps(true));
    let known_ids = match request.scope {
        Some(_) => with_maps || kind == Some(v1::token_scope::Kind::KnownIds(true)),
        None => !request.search && (is_finalized || request.maps),
    };
    if known_ids && request.search {
        return Err(FieldError::invalid("search", "must not be set with a scope of known ids"));
    }
    // Release 0.8.0 rejects a token that searches without maps.
    let maps = request.maps || with_maps || !(known_ids || is_finalized);
    let scope = request.scope.filter(|_| !known_ids).map(Scope::from_wire).transpose();
    Ok(Terms {
        role: access_role_from_wire("role", request.role)?.unwrap_or(default_role),
        scope: scope.map_err(|error| error.within("scope"))?,
        subject,
        own,
        known_ids,
        maps,
        groups: groups_from_wire(request.groups)?,
        expire_time_s: now.0.div_ceil(1_000) + lifetime.as_secs(),
    })
}
