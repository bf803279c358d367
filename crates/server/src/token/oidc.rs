//! The tokens of OpenID Connect issuers. Issuer and audience name the account; a claim names the role.

use std::sync::Arc;
use std::time::Duration;

use anchorhold_model::catalog::{AccessRole, CatalogState, Issuer};
use anchorhold_model::{AccountNumber, Timestamp};
use anchorhold_proto::{Failure, Reason};
use jsonwebtoken::{AlgorithmFamily, Header};
use serde::Deserialize;
use serde_json::Value;

use super::key_sets::KeySets;
use super::{SUBJECT_BYTES_MAX, Signer, Verified, decode, invalid};
use crate::auth::Grant;

/// How far an issuer's clock may be ahead: it sets `nbf` to the moment of issue.
const NOT_BEFORE_LEEWAY_MS: u64 = 60_000;

/// The claims that every token has.
#[derive(Deserialize)]
pub(super) struct Claims {
    pub(super) iss: String,
    aud: Audience,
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
    let (account, issuer) = trusting_account(catalog, claims)?;
    let set = key_sets.of(issuer);
    let keys = set.keys_with(header.kid.as_deref()).await?;
    let mut decoded = Err(invalid("the issuer publishes no key with the token's `kid` and `alg`"));
    for key in keys.matching(header) {
        decoded = decode::<Value>(token, (header.alg, key), &issuer.url, &issuer.audience);
        if decoded.is_ok() {
            break;
        }
    }
    let role = role(issuer, &decoded?).ok_or_else(|| {
        let claim = issuer.role_claim.as_deref().unwrap_or_default();
        let message = format!("the token's claim `{claim}` names no reader, contributor or owner");
        Failure::new(Reason::PermissionDenied, message)
    })?;
    let grant = Grant {
        issuer: Some(issuer.url.clone()),
        subject: Some(subject(&claims.sub)?),
        expire_time: Some(timestamp(claims.exp)?),
        own: issuer.own,
        ..Grant::of_key(account, "", role)
    };
    let not_before = timestamp(claims.nbf.unwrap_or(0.0))?.0.saturating_sub(NOT_BEFORE_LEEWAY_MS);
    let signer = Signer::Issuer { set, version: keys.version };
    Ok(Verified { grant: Arc::new(grant), not_before: Timestamp(not_before), signer })
}

fn trusting_account<'a>(
    catalog: &'a CatalogState,
    claims: &Claims,
) -> Result<(AccountNumber, &'a Issuer), Failure> {
    let audiences = match &claims.aud {
        Audience::One(audience) => std::slice::from_ref(audience),
        Audience::Many(audiences) => audiences.as_slice(),
    };
    let mut trusting = audiences.iter().filter_map(|aud| catalog.issuer(&claims.iss, aud));
    let first = trusting
        .next()
        .ok_or_else(|| invalid("no account trusts the token's issuer and audience"))?;
    if trusting.any(|(account, _)| account != first.0) {
        return Err(invalid("the token's audiences name several accounts"));
    }
    Ok(first)
}

/// The highest role that the role claim names, or the default.
pub(super) fn role(issuer: &Issuer, claims: &Value) -> Option<AccessRole> {
    let claim = issuer.role_claim.as_ref().and_then(|name| {
        let nested = || name.split('.').try_fold(claims, |value, part| value.get(part));
        claims.get(name).or_else(nested)
    });
    let named = match claim {
        Some(Value::String(words)) => words.split(' ').filter_map(AccessRole::from_name).max(),
        Some(Value::Array(items)) => {
            items.iter().filter_map(Value::as_str).filter_map(AccessRole::from_name).max()
        }
        Some(_) | None => None,
    };
    named.or(issuer.default_role)
}

pub(super) fn subject(claim: &str) -> Result<Arc<str>, Failure> {
    if claim.is_empty() || SUBJECT_BYTES_MAX < claim.len() {
        return Err(invalid("the token's `sub` must have 1 to 255 bytes"));
    }
    Ok(Arc::from(claim))
}

fn timestamp(seconds: f64) -> Result<Timestamp, Failure> {
    let since = Duration::try_from_secs_f64(seconds).ok();
    let millis = since.and_then(|since| u64::try_from(since.as_millis()).ok());
    millis.map(Timestamp).ok_or_else(|| invalid("the token's `exp` or `nbf` is out of range"))
}
