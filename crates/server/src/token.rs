//! Verifies bearer tokens: the cluster's own, and those of the OIDC issuers that accounts trust.
//!
//! Input is a JWT and the catalog, output is a [`Grant`] or a typed rejection. No other node is asked.
//! A signature is checked once and remembered under the token's SHA-256. Every later call checks only
//! the time and that the signer is still trusted, so a revocation needs no cache invalidation.
//!
//! Not here: what a grant allows (`auth`), the calls that create tokens and trust issuers (`api`).

mod fetch;
mod jwt;
pub(crate) mod key_sets;
pub(crate) mod key_store;
mod oidc;
pub(crate) mod own;
mod provider;
mod roles;
mod signing_key;
#[cfg(test)]
mod tests;

use std::sync::Arc;

use anchorhold_model::Timestamp;
use anchorhold_model::catalog::CatalogState;
use anchorhold_proto::credential::check_token_length;
use anchorhold_proto::{Failure, Reason};
use lru::LruCache;
use parking_lot::Mutex;

pub(crate) use self::fetch::check_url;
use self::jwt::decode;
use self::key_sets::{KeySet, KeySets};
use crate::auth::{self, Grant};

/// Bytes of a subject, at most, as in OpenID Connect Core section 2.
pub(crate) const SUBJECT_BYTES_MAX: usize = 255;
/// Verified tokens that are remembered, at most: about 25 MB.
const CACHED_MAX: usize = 65_536;

/// Verifies tokens for one node.
pub(crate) struct Verifier {
    cache: Mutex<LruCache<[u8; 32], Arc<Verified>>>,
    pub(crate) key_sets: Arc<KeySets>,
}

/// A token whose signature was right.
struct Verified {
    grant: Arc<Grant>,
    not_before: Timestamp,
    signer: Signer,
}

/// What made a signature right.
enum Signer {
    /// The token key of the grant's API key.
    Key([u8; 32]),
    /// An issuer's keys, as they were at one version.
    Issuer { set: Arc<KeySet>, version: u64 },
}

impl Verifier {
    pub(crate) fn new(key_sets: Arc<KeySets>) -> Self {
        Self { cache: Mutex::new(LruCache::unbounded()), key_sets }
    }

    /// What a token allows at `now`. Waits only if it is an issuer's and its signing key is not cached.
    ///
    /// # Errors
    /// CREDENTIAL_INVALID, CREDENTIAL_EXPIRED, PERMISSION_DENIED, SUBJECT_BLOCKED or ISSUER_UNAVAILABLE.
    /// No message repeats a part of the token.
    pub(crate) async fn verify(
        &self,
        catalog: &CatalogState,
        token: &str,
        now: Timestamp,
    ) -> Result<Arc<Grant>, Failure> {
        check_token_length(token)?;
        let digest = auth::digest(token.as_bytes());
        let cached = self.cache.lock().get(&digest).cloned();
        let verified = match cached.filter(|verified| verified.is_trusted(catalog)) {
            Some(verified) => verified,
            None => {
                let verified = Arc::new(Box::pin(self.verify_signature(catalog, token)).await?);
                let mut cache = self.cache.lock();
                cache.put(digest, Arc::clone(&verified));
                if CACHED_MAX < cache.len() {
                    cache.pop_lru();
                }
                verified
            }
        };
        if verified.grant.expire_time.is_some_and(|expiry| expiry <= now) {
            return Err(Failure::new(Reason::CredentialExpired, "the token has expired"));
        }
        if now < verified.not_before {
            return Err(invalid("the token is not valid yet"));
        }
        auth::check_active(catalog, verified.grant.account)?;
        let subject = verified.grant.subject.as_deref().unwrap_or_default();
        auth::check_unblocked(catalog, (verified.grant.account, subject), now)?;
        Ok(Arc::clone(&verified.grant))
    }

    async fn verify_signature(
        &self,
        catalog: &CatalogState,
        token: &str,
    ) -> Result<Verified, Failure> {
        provider::install();
        let header = jwt::header(token)?;
        // Unverified, and used only to choose the key.
        let claims: oidc::Claims = jsonwebtoken::dangerous::insecure_decode_claims(token)
            .map_err(|_| invalid("the token is no JWT with `iss`, `sub` and `exp`"))?;
        if claims.iss == own::ISSUER {
            own::verify(catalog, token, &header)
        } else {
            oidc::verify(catalog, &self.key_sets, token, &header, &claims).await
        }
    }
}

impl Verified {
    fn is_trusted(&self, catalog: &CatalogState) -> bool {
        let account = self.grant.account;
        match &self.signer {
            Signer::Key(public_key) => {
                catalog.token_key(&self.grant.key_id) == Some((account, public_key))
            }
            Signer::Issuer { set, version } => {
                let trusted = catalog.issuer(&set.issuer.url, &set.issuer.audience);
                trusted == Some((account, &set.issuer)) && set.is_current(*version)
            }
        }
    }
}

fn invalid(message: &str) -> Failure {
    Failure::new(Reason::CredentialInvalid, message)
}
