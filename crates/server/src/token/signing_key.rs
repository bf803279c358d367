//! The keys of a JSON Web Key Set that may verify tokens, and with which algorithm.

use jsonwebtoken::jwk::Jwk;
use jsonwebtoken::{Algorithm, AlgorithmFamily, DecodingKey, Header};
use serde_json::Value;

/// Keys of one issuer, at most.
const KEYS_MAX: usize = 100;
/// How the names of the algorithms that encrypt begin (RFC 7518 section 4.1).
const ENCRYPTING: [&str; 3] = ["RSA-OAEP", "RSA1_5", "ECDH"];

/// A public key of an issuer.
#[derive(Clone)]
pub(super) struct SigningKey {
    jwk: Jwk,
    /// The only one that it is used with, if it names one (RFC 8725 section 3.1).
    algorithm: Option<Algorithm>,
    pub(super) key: DecodingKey,
}

impl SigningKey {
    /// The public signing keys of a set. Other keys are skipped, as RFC 7517 section 5 asks.
    pub(super) fn all_of(set: &Value) -> Result<Vec<Self>, String> {
        let keys = set["keys"].as_array().ok_or("the key set has no list of `keys`")?;
        Ok(keys.iter().filter(|key| signs(key)).filter_map(Self::parse).take(KEYS_MAX).collect())
    }

    fn parse(key: &Value) -> Option<Self> {
        let algorithm = key["alg"].as_str().and_then(|name| name.parse().ok());
        let mut key = key.clone();
        // Some issuers write base64 with padding, or with `+` and `/`.
        for name in ["n", "e", "x", "y"] {
            if let Some(Value::String(text)) = key.get_mut(name) {
                text.retain(|it| it != '=' && !it.is_ascii_whitespace());
                *text = text.replace('+', "-").replace('/', "_");
            }
        }
        let jwk: Jwk = serde_json::from_value(key).ok()?;
        let key = DecodingKey::from_jwk(&jwk).ok()?;
        (key.family() != AlgorithmFamily::Hmac).then_some(Self { jwk, algorithm, key })
    }

    /// Whether a token with this `kid`, or without one, may mean it.
    pub(super) fn has_id(&self, key_id: Option<&str>) -> bool {
        key_id.is_none() || self.jwk.common.key_id.as_deref() == key_id
    }

    /// Whether it may have signed a token.
    pub(super) fn fits(&self, header: &Header) -> bool {
        self.has_id(header.kid.as_deref())
            && self.key.family() == header.alg.family()
            && self.algorithm.is_none_or(|algorithm| algorithm == header.alg)
    }
}

impl PartialEq for SigningKey {
    fn eq(&self, other: &Self) -> bool {
        self.jwk == other.jwk
    }
}

/// Whether nothing in a key says that it has another purpose. An empty `key_ops` says nothing.
fn signs(key: &Value) -> bool {
    let operations = key["key_ops"].as_array().filter(|list| !list.is_empty());
    let algorithm = key["alg"].as_str().unwrap_or_default();
    key["use"].as_str().is_none_or(|purpose| purpose == "sig")
        && operations.is_none_or(|list| list.iter().any(|it| it == "verify" || it == "sign"))
        && !ENCRYPTING.iter().any(|start| algorithm.starts_with(start))
}
