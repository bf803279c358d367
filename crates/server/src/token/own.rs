//! The tokens that the cluster signs.
//!
//! A token is a JWT signed with Ed25519. The signing key is derived by HKDF from the API key that the
//! backend presents, so it exists only during that call. The catalog holds the public key: neither a
//! disk nor a backup is enough to sign a token.

use std::collections::BTreeSet;
use std::sync::Arc;

use anchorhold_model::Timestamp;
use anchorhold_model::catalog::{AccessRole, CatalogState};
use anchorhold_proto::convert::Scope;
use anchorhold_proto::{Failure, Reason, v1};
use jsonwebtoken::{Algorithm, DecodingKey, EncodingKey, Header};
use ring::hkdf;
use ring::signature::{Ed25519KeyPair, KeyPair as _};
use serde::{Deserialize, Serialize};

use super::oidc::subject;
use super::{Signer, Verified, decode, invalid, provider};
use crate::auth::{Grant, effective_role};

/// The `iss` claim. It is no URL, so no account can trust an issuer of this name.
pub(super) const ISSUER: &str = "anchorhold";

/// Tokens outlive an upgrade: add optional claims only. One that restricts must make older nodes reject
/// the token, hence `deny_unknown_fields`.
#[derive(Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct Claims {
    iss: String,
    /// The cluster's id.
    aud: String,
    sub: String,
    /// Seconds since 1970.
    exp: u64,
    role: String,
    /// Latitude and longitude in degrees, and the radius in meters.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    area: Option<[f64; 3]>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    space: Option<u32>,
    /// Whether it changes only the anchors whose creator is `sub`.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    own: bool,
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    known_ids: bool,
    /// With `known_ids`: whether it may download feature maps.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    maps: bool,
    /// Without `known_ids`: whether it may not. Since data format 10.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    no_maps: bool,
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    groups: BTreeSet<String>,
}

/// What a new token is to allow.
pub(crate) struct Terms {
    pub(crate) subject: String,
    pub(crate) role: AccessRole,
    pub(crate) scope: Option<Scope>,
    pub(crate) own: bool,
    pub(crate) known_ids: bool,
    pub(crate) maps: bool,
    pub(crate) groups: BTreeSet<String>,
    /// Seconds since 1970.
    pub(crate) expire_time_s: u64,
}

/// The key that signs the tokens of one API key.
pub(crate) struct SigningKey {
    pub(crate) key_id: String,
    pub(crate) public_key: [u8; 32],
    seed: [u8; 32],
}

impl SigningKey {
    /// Derives it from the two parts of an API key.
    pub(crate) fn derive(key_id: &str, secret: &str) -> Result<Self, Failure> {
        let mut seed = [0; 32];
        hkdf::Salt::new(hkdf::HKDF_SHA256, b"anchorhold token signing key")
            .extract(secret.as_bytes())
            .expand(&[key_id.as_bytes()], hkdf::HKDF_SHA256)
            .and_then(|material| material.fill(&mut seed))
            .map_err(|_| cannot_sign())?;
        let pair = Ed25519KeyPair::from_seed_unchecked(&seed).map_err(|_| cannot_sign())?;
        let public_key = pair.public_key().as_ref().try_into().map_err(|_| cannot_sign())?;
        Ok(Self { key_id: key_id.to_owned(), public_key, seed })
    }

    /// Signs a token for the catalog's cluster.
    pub(crate) fn sign(&self, catalog: &CatalogState, terms: Terms) -> Result<String, Failure> {
        provider::install();
        let (area, space) = match terms.scope {
            None => (None, None),
            Some(Scope::Area { center, radius }) => {
                (Some([center.latitude_deg(), center.longitude_deg(), radius.get()]), None)
            }
            Some(Scope::LocalSpace(number)) => (None, Some(number)),
        };
        let claims = Claims {
            iss: ISSUER.to_owned(),
            aud: audience(catalog),
            sub: terms.subject,
            exp: terms.expire_time_s,
            role: terms.role.as_str().to_owned(),
            area,
            space,
            own: terms.own,
            known_ids: terms.known_ids,
            maps: terms.known_ids && terms.maps,
            no_maps: !terms.known_ids && !terms.maps,
            groups: terms.groups,
        };
        let header = Header { kid: Some(self.key_id.clone()), ..Header::new(Algorithm::EdDSA) };
        let key = EncodingKey::from_ed_der(&self.seed);
        jsonwebtoken::encode(&header, &claims, &key).map_err(|_| cannot_sign())
    }
}

pub(super) fn verify(
    catalog: &CatalogState,
    token: &str,
    header: &Header,
) -> Result<Verified, Failure> {
    let key_id = header.kid.as_deref().unwrap_or_default();
    let (account, public_key) = catalog
        .token_key(key_id)
        .ok_or_else(|| invalid("the key that created the token is unknown or revoked"))?;
    let key = DecodingKey::from_ed_der(public_key);
    let claims: Claims = decode(token, (Algorithm::EdDSA, &key), ISSUER, Some(&audience(catalog)))?;
    let malformed = || invalid("the token's role or scope is malformed");
    let role = AccessRole::from_name(&claims.role).ok_or_else(malformed)?;
    // Whoever holds the API key can derive the signing key, and sign any claims without a node.
    let role_max = catalog.named_key(account, key_id).map_or(AccessRole::Owner, |key| key.role);
    if role_max < effective_role(role, claims.own) {
        return Err(invalid("the token's role is higher than its key's"));
    }
    let kind = match (claims.area, claims.space) {
        (None, None) => None,
        (Some([latitude_deg, longitude_deg, radius_m]), None) => {
            let center = Some(v1::LatLon { latitude_deg, longitude_deg });
            Some(v1::token_scope::Kind::Area(v1::Circle { center, radius_m }))
        }
        (None, Some(number)) => Some(v1::token_scope::Kind::LocalSpace(number)),
        (Some(_), Some(_)) => return Err(malformed()),
    };
    let scope = kind.map(|kind| Scope::from_wire(v1::TokenScope { kind: Some(kind) }));
    let grant = Grant {
        expire_time: Some(Timestamp(claims.exp.saturating_mul(1_000))),
        scope: scope.transpose().map_err(|_| malformed())?,
        own: claims.own,
        known_ids: claims.known_ids,
        maps: if claims.known_ids { claims.maps } else { !claims.no_maps },
        ..Grant::of_key(account, key_id, role).held_by(subject(&claims.sub)?, claims.groups)
    };
    let signer = Signer::Key(*public_key);
    Ok(Verified { grant: Arc::new(grant), not_before: Timestamp(0), signer })
}

fn audience(catalog: &CatalogState) -> String {
    format!("{:032x}", catalog.cluster.as_ref().map_or(0, |cluster| cluster.cluster_id))
}

fn cannot_sign() -> Failure {
    Failure::new(Reason::Internal, "the token could not be signed")
}
