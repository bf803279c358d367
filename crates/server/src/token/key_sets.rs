//! The signing keys of OIDC issuers, cached in memory.
//!
//! Every node fetches an issuer's keys when an account begins to trust it, again every five minutes, and
//! when a token names a key that it lacks. A failed fetch keeps the keys, however old they are: an issuer
//! that is down stops nobody whose key is cached.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use anchorhold_consensus::Clock;
use anchorhold_model::catalog::{CatalogState, Issuer};
use anchorhold_proto::{Failure, Reason};
use arc_swap::ArcSwap;
use jsonwebtoken::jwk::{Jwk, PublicKeyUse};
use jsonwebtoken::{AlgorithmFamily, DecodingKey, Header};
use metrics::counter;
use parking_lot::Mutex;
use serde_json::Value;
use tokio::sync::watch;

use super::fetch;
use crate::telemetry::name;

const REFRESH_INTERVAL: Duration = Duration::from_secs(300);
/// Time between background attempts while an issuer is down.
const RETRY_INTERVAL: Duration = Duration::from_secs(10);
/// Least time between two fetches: anyone can send tokens with unknown key ids.
const FETCH_INTERVAL_MIN: Duration = Duration::from_secs(1);
/// How long a call waits for a fetch, which goes on without it.
const FETCH_WAIT_MAX: Duration = Duration::from_millis(1_800);
/// Keys of one issuer, at most.
const KEYS_MAX: usize = 100;

/// The key sets of all trusted issuers, by URL and audience.
pub(crate) struct KeySets {
    clock: Arc<dyn Clock>,
    sets: Mutex<BTreeMap<(String, String), Arc<KeySet>>>,
}

/// The keys of one issuer.
pub(crate) struct KeySet {
    pub(super) issuer: Issuer,
    clock: Arc<dyn Clock>,
    keys: ArcSwap<Keys>,
    /// When the last fetch ended, by the monotonic clock. Locked during a fetch.
    fetched: Arc<tokio::sync::Mutex<Option<Duration>>>,
}

/// The result of the fetches so far.
#[derive(Clone, Default)]
pub(crate) struct Keys {
    /// Rises when the keys change.
    pub(super) version: u64,
    keys: Vec<(Jwk, DecodingKey)>,
    /// Why the last fetch failed, if it did.
    pub(crate) error: Option<String>,
}

impl KeySets {
    pub(crate) fn new(clock: Arc<dyn Clock>) -> Self {
        Self { clock, sets: Mutex::default() }
    }

    /// An issuer's set. It starts empty, and again if the source of its keys has changed.
    pub(crate) fn of(&self, issuer: &Issuer) -> Arc<KeySet> {
        let id = (issuer.url.clone(), issuer.audience.clone());
        let mut sets = self.sets.lock();
        let known = sets.get(&id);
        if let Some(set) = known.filter(|set| set.issuer == *issuer) {
            return Arc::clone(set);
        }
        let has_same_source = |set: &&Arc<KeySet>| {
            set.issuer.jwks_url == issuer.jwks_url && set.issuer.ca_pem == issuer.ca_pem
        };
        let set = Arc::new(KeySet {
            issuer: issuer.clone(),
            clock: Arc::clone(&self.clock),
            keys: ArcSwap::new(
                known.filter(has_same_source).map(|set| set.keys()).unwrap_or_default(),
            ),
            fetched: Arc::default(),
        });
        if let Some(replaced) = sets.insert(id, Arc::clone(&set)) {
            replaced.retire();
        }
        set
    }

    /// Keeps the sets of the catalog's issuers fresh, until the catalog is gone.
    pub(crate) async fn run(&self, mut catalog: watch::Receiver<Arc<CatalogState>>) {
        loop {
            let access = Arc::clone(&catalog.borrow_and_update().access);
            let mut trusted = BTreeSet::new();
            for issuer in access.values().flat_map(|access| &access.issuers) {
                trusted.insert((issuer.url.clone(), issuer.audience.clone()));
                let set = self.of(issuer);
                let is_down = set.keys().error.is_some();
                set.start_fetch(if is_down { RETRY_INTERVAL } else { REFRESH_INTERVAL });
            }
            self.sets.lock().retain(|id, set| {
                let is_trusted = trusted.contains(id);
                if !is_trusted {
                    set.retire();
                }
                is_trusted
            });
            tokio::select! {
                changed = catalog.wait_for(|state| !Arc::ptr_eq(&state.access, &access)) => {
                    if changed.is_err() {
                        return;
                    }
                }
                () = tokio::time::sleep(RETRY_INTERVAL), if !trusted.is_empty() => {}
            }
        }
    }
}

impl KeySet {
    pub(super) fn keys(&self) -> Arc<Keys> {
        self.keys.load_full()
    }

    /// The keys, fetched again if none has this id.
    ///
    /// # Errors
    /// ISSUER_UNAVAILABLE if none has it, and the issuer may have one that does.
    pub(super) async fn keys_with(
        self: &Arc<Self>,
        key_id: Option<&str>,
    ) -> Result<Arc<Keys>, Failure> {
        let keys = self.keys();
        if keys.has(key_id) {
            return Ok(keys);
        }
        let asked = self.clock.monotonic();
        let fetch = async {
            // Only a fetch that ends after the token has arrived can tell that its key does not exist.
            loop {
                self.start_fetch(FETCH_INTERVAL_MIN);
                let fetched = *self.fetched.lock().await;
                let Some(ended) = fetched else { continue };
                if asked <= ended || self.keys().has(key_id) || self.keys().error.is_some() {
                    return;
                }
                let age = self.clock.monotonic().saturating_sub(ended);
                tokio::time::sleep(FETCH_INTERVAL_MIN.saturating_sub(age)).await;
            }
        };
        let is_late = tokio::time::timeout(FETCH_WAIT_MAX, fetch).await.is_err();
        let keys = self.keys();
        if !keys.has(key_id) && (is_late || keys.error.is_some()) {
            let message = "this node could not fetch the token's signing key from its issuer yet";
            return Err(Failure::new(Reason::IssuerUnavailable, message));
        }
        Ok(keys)
    }

    /// The keys after a fetch that ends after this call.
    pub(crate) async fn fetch(self: &Arc<Self>) -> Arc<Keys> {
        self.start_fetch(Duration::ZERO);
        drop(self.fetched.lock().await);
        self.keys()
    }

    /// Fetches in the background, unless a fetch runs or the last one ended less than `age_min` ago.
    fn start_fetch(self: &Arc<Self>, age_min: Duration) {
        let Ok(mut fetched) = Arc::clone(&self.fetched).try_lock_owned() else { return };
        if fetched.is_some_and(|ended| self.clock.monotonic().saturating_sub(ended) < age_min) {
            return;
        }
        let set = Arc::clone(self);
        tokio::spawn(async move {
            set.record(fetch::key_set(&set.issuer).await.and_then(|set| signing_keys(&set)));
            *fetched = Some(set.clock.monotonic());
        });
    }

    fn record(&self, fetched: Result<Vec<(Jwk, DecodingKey)>, String>) {
        let result = if fetched.is_ok() { "ok" } else { "failed" };
        counter!(name::ISSUER_FETCHES_TOTAL, "result" => result).increment(1);
        let before = self.keys.rcu(|before| match &fetched {
            Ok(keys) => {
                let old = before.keys.iter().map(|(jwk, _)| jwk);
                let is_changed = !old.eq(keys.iter().map(|(jwk, _)| jwk));
                Keys {
                    version: before.version + u64::from(is_changed),
                    keys: keys.clone(),
                    error: None,
                }
            }
            Err(error) => Keys { error: Some(error.clone()), ..Keys::clone(before) },
        });
        if let (Err(error), None) = (&fetched, &before.error) {
            tracing::warn!(
                issuer = self.issuer.url,
                error,
                cached_keys = before.len(),
                "cannot fetch the signing keys of an OIDC issuer; retrying"
            );
        }
    }

    /// Invalidates the tokens that were verified with this set: it is not refreshed any more.
    fn retire(&self) {
        self.keys.rcu(|keys| Keys { version: keys.version + 1, ..Keys::clone(keys) });
    }
}

impl Keys {
    pub(crate) fn len(&self) -> usize {
        self.keys.len()
    }

    fn has(&self, key_id: Option<&str>) -> bool {
        self.keys.iter().any(|(jwk, _)| key_id.is_none() || jwk.common.key_id.as_deref() == key_id)
    }

    /// The keys that may have signed a token.
    pub(super) fn matching<'a>(
        &'a self,
        header: &'a Header,
    ) -> impl Iterator<Item = &'a DecodingKey> {
        let matching = self.keys.iter().filter(|(jwk, key)| {
            (header.kid.is_none() || header.kid == jwk.common.key_id)
                && key.family() == header.alg.family()
        });
        // A token without a key id is tried against a few keys only.
        matching.map(|(_, key)| key).take(4)
    }
}

/// The public signing keys of a JSON Web Key Set. Other keys are skipped, as RFC 7517 section 5 asks.
fn signing_keys(set: &Value) -> Result<Vec<(Jwk, DecodingKey)>, String> {
    let keys = set["keys"].as_array().ok_or("the key set has no list of `keys`")?;
    let keys = keys.iter().filter_map(|key| {
        let jwk: Jwk = serde_json::from_value(key.clone()).ok()?;
        let key = DecodingKey::from_jwk(&jwk).ok()?;
        let signs = matches!(jwk.common.public_key_use, None | Some(PublicKeyUse::Signature));
        (signs && key.family() != AlgorithmFamily::Hmac).then_some((jwk, key))
    });
    Ok(keys.take(KEYS_MAX).collect())
}
