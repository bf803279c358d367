//! The tokens of OpenID Connect issuers. Issuer and audience name the account; a claim names the role.

use std::sync::Arc;
use std::time::Duration;

use anchorhold_model::catalog::{CatalogState, Issuer};
use anchorhold_model::{AccountNumber, Timestamp};
use anchorhold_proto::{Failure, Reason};
use jsonwebtoken::{AlgorithmFamily, Header};
use serde::Deserialize;
use serde_json::Value;

use super::key_sets::{KeySets, Keys};
use super::roles::{groups, role};
use super::{SUBJECT_BYTES_MAX, Signer, Verified, decode, invalid};
use crate::auth::Grant;

/// How far an issuer's clock may be ahead: it sets `nbf` to the moment of issue.
const NOT_BEFORE_LEEWAY_MS: u64 = 60_000;
const LOGOUT_EVENT: &str = "http://schemas.openid.net/event/backchannel-logout";

/// The claims that are read before the signature is checked.
#[derive(Deserialize)]
pub(super) struct Claims {
    pub(super) iss: String,
    aud: Option<Audience>,
    /// The access tokens of Amazon Cognito have it in place of `aud`.
    client_id: Option<Value>,
    sub: String,
    /// Seconds since 1970, as is `nbf`.
    exp: f64,
    nbf: Option<f64>,
}

#[derive(Deserialize)]
#[serde(untagged)]
enum Audience {
    One(String),
    Many(Vec<String>),
}

/// Verifies a token, whose `claims` were read without verification.
pub(super) async fn verify(
    catalog: &CatalogState,
    key_sets: &KeySets,
    token: &str,
    header: &Header,
    claims: &Claims,
) -> Result<Verified, Failure> {
    if header.alg.family() == AlgorithmFamily::Hmac {
        return Err(invalid("the token is signed with a shared secret, which is not supported"));
    }
    if !header.typ.as_deref().is_none_or(is_credential_type) {
        return Err(invalid(
            "the token's `typ` is neither that of an access token nor of an ID token",
        ));
    }
    let (account, issuer) = trusting_account(catalog, claims)?;
    let audience = claims.aud.as_ref().map(|_| issuer.audience.as_str());
    let decode_with = |keys: &Keys| {
        let mut decoded =
            Err(invalid("the issuer publishes no signing key with the token's `kid` and `alg`"));
        for key in keys.matching(header) {
            decoded = decode::<Value>(token, (header.alg, key), &issuer.url, audience);
            if decoded.is_ok() {
                break;
            }
        }
        decoded
    };
    let set = key_sets.of(issuer);
    let mut keys = set.keys();
    let decoded = match decode_with(&keys) {
        Ok(decoded) => decoded,
        Err(_) => {
            keys = set.refetch(header.kid.as_deref()).await?;
            decode_with(&keys)?
        }
    };
    // Not all issuers give a logout token its type.
    if decoded["events"].get(LOGOUT_EVENT).is_some() {
        return Err(invalid("the token is a logout token"));
    }
    if issuer.reject_bound_tokens && !decoded["cnf"].is_null() {
        return Err(invalid(
            "the token is bound to a key (`cnf`), and nodes check no proof of it: ask the issuer \
             for a bearer token, or set the issuer with --allow-bound-tokens",
        ));
    }
    let role = role(issuer, &decoded).ok_or_else(|| {
        let claim = issuer.role_claim.as_deref().unwrap_or_default();
        let wanted = match issuer.role_map.is_empty() {
            true => "reader, contributor or owner",
            false => "value of the issuer's role map",
        };
        let message = format!("the token's claim `{claim}` names no {wanted}");
        Failure::new(Reason::PermissionDenied, message)
    })?;
    let (groups, dropped_groups) = groups(issuer, &decoded);
    let subject = subject(&format!("{}{}", issuer.subject_prefix, subject(&claims.sub)?))?;
    let grant = Grant {
        issuer: Some(issuer.url.clone()),
        expire_time: Some(timestamp(claims.exp)?),
        own: issuer.own,
        known_ids: issuer.known_ids,
        maps: issuer.maps,
        groups_claim: issuer.groups_claim.clone(),
        dropped_groups,
        ..Grant::of_key(account, "", role).held_by(subject, groups)
    };
    let not_before = timestamp(claims.nbf.unwrap_or(0.0))?.0.saturating_sub(NOT_BEFORE_LEEWAY_MS);
    let signer = Signer::Issuer { set, version: keys.version };
    Ok(Verified { grant: Arc::new(grant), not_before: Timestamp(not_before), signer })
}

/// Whether a `typ` is generic, such as `JWT`, or explicit and that of an access or ID token (RFC 8725
/// section 3.11). Some issuers put their name before `at+jwt`.
pub(super) fn is_credential_type(typ: &str) -> bool {
    let typ = typ.to_ascii_lowercase();
    let Some((kind, _)) = typ.trim_start_matches("application/").split_once('+') else {
        return true;
    };
    let kind = kind.trim_end_matches("token").trim_end_matches(['-', '_']);
    matches!(kind.rsplit(['-', '.']).next(), Some("at" | "access" | "id"))
}

fn trusting_account<'a>(
    catalog: &'a CatalogState,
    claims: &Claims,
) -> Result<(AccountNumber, &'a Issuer), Failure> {
    let audiences: Vec<&str> = match (&claims.aud, &claims.client_id) {
        (Some(Audience::One(audience)), _) | (None, Some(Value::String(audience))) => {
            vec![audience]
        }
        (Some(Audience::Many(audiences)), _) => audiences.iter().map(String::as_str).collect(),
        (None, _) => return Err(invalid("the token has neither `aud` nor `client_id`")),
    };
    let mut trusting = audiences.iter().filter_map(|aud| catalog.issuer(&claims.iss, aud));
    let first = trusting
        .next()
        .ok_or_else(|| invalid("no account trusts the token's issuer and audience; `anchorhold token show` prints them"))?;
    if trusting.any(|(account, _)| account != first.0) {
        return Err(invalid("the token's audiences name several accounts"));
    }
    Ok(first)
}

pub(super) fn subject(claim: &str) -> Result<Arc<str>, Failure> {
    if claim.is_empty() || SUBJECT_BYTES_MAX < claim.len() {
        return Err(invalid(
            "the token's `sub` must have 1 to 255 bytes, with its issuer's prefix",
        ));
    }
    Ok(Arc::from(claim))
}

fn timestamp(seconds: f64) -> Result<Timestamp, Failure> {
    let since = Duration::try_from_secs_f64(seconds).ok();
    let millis = since.and_then(|since| u64::try_from(since.as_millis()).ok());
    millis.map(Timestamp).ok_or_else(|| invalid("the token's `exp` or `nbf` is out of range"))
}
