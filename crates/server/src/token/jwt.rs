//! Reads a JWT's header, and checks its signature, issuer and audience.
//!
//! `jsonwebtoken::decode` cannot read a header whose `alg` is `Ed25519`, another name of `EdDSA`.

use anchorhold_proto::Failure;
use base64::Engine as _;
use base64::prelude::BASE64_URL_SAFE_NO_PAD as BASE64;
use jsonwebtoken::{Algorithm, DecodingKey, Header};
use serde::de::DeserializeOwned;
use serde_json::Value;

use super::invalid;

/// The algorithms that a rejection may name. No other text of a token is repeated.
const UNSUPPORTED: [&str; 7] =
    ["none", "ES512", "ES256K", "Ed448", "ML-DSA-44", "ML-DSA-65", "ML-DSA-87"];

/// A token's header, not verified.
pub(super) fn header(token: &str) -> Result<Header, Failure> {
    let no_jwt = || invalid("the token is no JWT, or is not signed");
    let parts: Vec<&str> = token.splitn(4, '.').collect();
    let [encoded, _, _] = parts[..] else { return Err(no_jwt()) };
    let bytes = BASE64.decode(encoded).map_err(|_| no_jwt())?;
    let mut header: Value = serde_json::from_slice(&bytes).map_err(|_| no_jwt())?;
    if header["alg"] == "Ed25519" {
        header["alg"] = Value::from("EdDSA");
    }
    let algorithm = header["alg"].as_str().ok_or_else(no_jwt)?;
    if algorithm.parse::<Algorithm>().is_err() {
        let name = UNSUPPORTED.into_iter().find(|name| *name == algorithm).unwrap_or("unknown");
        return Err(invalid(&format!(
            "the token's algorithm ({name}) is not supported: have its issuer sign with RS256, \
             PS256, ES256 or EdDSA"
        )));
    }
    // RFC 7515 section 4.1.11.
    if !header["crit"].is_null() || header.get("b64").is_some_and(|it| *it != true) {
        return Err(invalid("the token's header names an extension, which is not supported"));
    }
    serde_json::from_value(header).map_err(|_| no_jwt())
}

/// Checks a token's signature, issuer and audience, or that it has none. Times are left to the node's own clock.
pub(super) fn decode<Claims: DeserializeOwned>(
    token: &str,
    (algorithm, key): (Algorithm, &DecodingKey),
    issuer: &str,
    audience: Option<&str>,
) -> Result<Claims, Failure> {
    let unsupported = || invalid("the token's algorithm or claims are not supported");
    if header(token)?.alg != algorithm {
        return Err(unsupported());
    }
    let (signed, signature) = token.rsplit_once('.').ok_or_else(unsupported)?;
    let is_signed = jsonwebtoken::crypto::verify(signature, signed.as_bytes(), key, algorithm);
    if !is_signed.map_err(|_| unsupported())? {
        return Err(invalid("the token's signature is wrong"));
    }
    let claims: Value =
        jsonwebtoken::dangerous::insecure_decode_claims(token).map_err(|_| unsupported())?;
    if claims["iss"].as_str() != Some(issuer) {
        return Err(unsupported());
    }
    let named = &claims["aud"];
    let audiences = named.as_array().map_or(std::slice::from_ref(named), Vec::as_slice);
    let is_meant = match audience {
        Some(audience) => audiences.iter().any(|it| it.as_str() == Some(audience)),
        None => named.is_null(),
    };
    if !is_meant {
        return Err(invalid("the token is meant for another audience"));
    }
    serde_json::from_value(claims).map_err(|_| unsupported())
}
