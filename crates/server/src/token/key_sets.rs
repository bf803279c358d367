//! The signing keys of OIDC issuers.
//!
//! Every node fetches an issuer's keys when an account begins to trust it, again every five minutes, and
//! when none of its keys verifies a token. A failed fetch keeps the keys, however old they are: an issuer
//! that is down stops nobody whose key is cached. After a restart the stored keys serve only once a fetch
//! has failed or is late, because the issuer may have withdrawn one of them in the meantime.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use anchorhold_consensus::Clock;
use anchorhold_model::catalog::{CatalogState, Issuer};
use anchorhold_proto::{Failure, Reason};
use arc_swap::ArcSwap;
use jsonwebtoken::{DecodingKey, Header};
use metrics::counter;
use parking_lot::Mutex;
use tokio::sync::watch;

use super::fetch;
use super::key_store::KeyStore;
use super::signing_key::SigningKey;
use crate::report::finding::{self, Code, Finding, Severity, on_issuer};
use crate::telemetry::name;

const REFRESH_INTERVAL: Duration = Duration::from_secs(300);
/// Time between background attempts while an issuer is down.
const RETRY_INTERVAL: Duration = Duration::from_secs(10);
/// Least time between two fetches: anyone can send tokens with unknown key ids or wrong signatures.
const FETCH_INTERVAL_MIN: Duration = Duration::from_secs(1);
/// How long a call waits for a fetch, which goes on without it.
const FETCH_WAIT_MAX: Duration = Duration::from_millis(1_800);
/// A fetch that has taken this long goes on, and the keys of other nodes serve meanwhile.
const FETCH_LATE: Duration = Duration::from_secs(4);

/// The key sets of all trusted issuers, by URL and audience.
pub(crate) struct KeySets {
    clock: Arc<dyn Clock>,
    sets: Mutex<BTreeMap<(String, String), Arc<KeySet>>>,
    pub(crate) store: Arc<KeyStore>,
}

/// The keys of one issuer.
pub(crate) struct KeySet {
    pub(super) issuer: Issuer,
    clock: Arc<dyn Clock>,
    keys: ArcSwap<Keys>,
    store: Arc<KeyStore>,
    is_retired: AtomicBool,
    /// Whether a token was rejected with ISSUER_UNAVAILABLE.
    has_rejected: AtomicBool,
    /// When the last fetch ended, by the monotonic clock. Locked during a fetch.
    fetched: Arc<tokio::sync::Mutex<Option<Duration>>>,
}

/// The result of the fetches so far.
#[derive(Clone, Default)]
pub(crate) struct Keys {
    /// Rises when the keys change.
    pub(super) version: u64,
    keys: Vec<SigningKey>,
    /// Why the last fetch failed, if it did.
    pub(crate) error: Option<String>,
}

impl KeySets {
    pub(crate) fn new(clock: Arc<dyn Clock>) -> Self {
        Self { clock, sets: Mutex::default(), store: Arc::default() }
    }

    /// The issuers whose keys this node cannot fetch.
    pub(crate) fn failures(&self) -> Vec<Finding> {
        self.sets.lock().values().filter_map(|set| set.failure()).collect()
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
            store: Arc::clone(&self.store),
            is_retired: AtomicBool::new(false),
            has_rejected: AtomicBool::new(false),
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
                    self.store.remove(&set.issuer);
                }
                is_trusted
            });
            self.store.flush().await;
            tokio::select! {
                biased;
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

    /// The keys, fetched again for a token that none has verified. A new key may have an old one's id.
    ///
    /// # Errors
    /// ISSUER_UNAVAILABLE if the issuer is slow, or is down and no key has this id.
    pub(super) async fn refetch(
        self: &Arc<Self>,
        key_id: Option<&str>,
    ) -> Result<Arc<Keys>, Failure> {
        let (asked, had_none) = (self.clock.monotonic(), self.keys().keys.is_empty());
        let fetch = async {
            // Only a fetch that ends after the token has arrived can tell that its key does not exist.
            loop {
                self.start_fetch(FETCH_INTERVAL_MIN);
                let fetched = *self.fetched.lock().await;
                let Some(ended) = fetched else { continue };
                if asked <= ended || self.keys().error.is_some() {
                    return;
                }
                let age = self.clock.monotonic().saturating_sub(ended);
                tokio::time::sleep(FETCH_INTERVAL_MIN.saturating_sub(age)).await;
            }
        };
        let is_late = tokio::time::timeout(FETCH_WAIT_MAX, fetch).await.is_err();
        if is_late && had_none {
            self.use_stored_keys();
        }
        let keys = self.keys();
        let is_down = keys.error.is_some() || (is_late && had_none);
        let is_unknown = if is_down { !keys.has(key_id) } else { is_late };
        if is_unknown {
            self.has_rejected.store(true, Ordering::Relaxed);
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
            let keys = set.fetch_and_store().await;
            if keys.is_err() {
                set.use_stored_keys();
            }
            set.record(keys);
            *fetched = Some(set.clock.monotonic());
        });
    }

    async fn fetch_and_store(&self) -> Result<Vec<SigningKey>, String> {
        let (known, began) = (self.keys(), self.clock.wall());
        // Beside the fetch, so that the fallback is ready if the issuer hangs.
        let fallback = async {
            if known.keys.is_empty() || known.error.is_some() {
                self.store.update_from_peers(&self.issuer).await;
            }
        };
        let (document, ()) = tokio::join!(self.fetch_document(), fallback);
        let document = document?;
        let keys = SigningKey::all_of(&document)?;
        if !self.is_retired.load(Ordering::Relaxed) {
            let is_changed = self.store.get(&self.issuer).as_ref() != Some(&document);
            self.store.put(&self.issuer, document, began);
            // Anyone can cause a fetch, so a later time alone waits for the periodic save.
            if is_changed {
                self.store.flush().await;
            }
        }
        Ok(keys)
    }

    async fn fetch_document(&self) -> Result<serde_json::Value, String> {
        let mut fetch = std::pin::pin!(fetch::key_set(&self.issuer));
        if let Ok(document) = tokio::time::timeout(FETCH_LATE, &mut fetch).await {
            return document;
        }
        if self.keys().error.is_none() {
            let issuer = &self.issuer.url;
            tracing::warn!(issuer, "waiting for an OIDC issuer or its name server");
        }
        let fallback = async {
            self.store.update_from_peers(&self.issuer).await;
            self.use_stored_keys();
        };
        tokio::join!(fetch, fallback).0
    }

    /// Falls back on the keys from before the restart, or from another node.
    fn use_stored_keys(&self) {
        self.keys.rcu(|before| {
            let stored = self.store.get(&self.issuer).and_then(|set| SigningKey::all_of(&set).ok());
            match stored.filter(|keys| *keys != before.keys) {
                Some(keys) => {
                    Keys { version: before.version + 1, keys, error: before.error.clone() }
                }
                None => Keys::clone(before),
            }
        });
    }

    fn failure(&self) -> Option<Finding> {
        let keys = self.keys();
        let (error, has_none) = (keys.error.as_ref()?, keys.keys.is_empty());
        let (url, audience) = (&self.issuer.url, &self.issuer.audience);
        let effect = if has_none { "its tokens are rejected" } else { "the last ones stay in use" };
        let message = format!(
            "cannot fetch the signing keys of issuer {url} (audience {audience}), so {effect}: {error}"
        );
        let locks_out = has_none && self.has_rejected.load(Ordering::Relaxed);
        let severity = if locks_out { Severity::Degraded } else { Severity::Notice };
        Some(finding::new(severity, Code::IssuerUnavailable, on_issuer(url, audience), message))
    }

    fn record(&self, fetched: Result<Vec<SigningKey>, String>) {
        let result = if fetched.is_ok() { "ok" } else { "failed" };
        counter!(name::ISSUER_FETCHES_TOTAL, "result" => result).increment(1);
        let before = self.keys.rcu(|before| match &fetched {
            Ok(keys) => {
                let is_changed = before.keys != *keys;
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

    /// Whether the keys of this version are still the issuer's, as far as this node knows.
    pub(super) fn is_current(&self, version: u64) -> bool {
        !self.is_retired.load(Ordering::Relaxed) && self.keys.load().version == version
    }

    /// Invalidates the tokens that were verified with this set: it is not refreshed any more.
    fn retire(&self) {
        self.is_retired.store(true, Ordering::Relaxed);
    }
}

impl Keys {
    pub(crate) fn len(&self) -> usize {
        self.keys.len()
    }

    fn has(&self, key_id: Option<&str>) -> bool {
        self.keys.iter().any(|key| key.has_id(key_id))
    }

    /// The keys that may have signed a token.
    pub(super) fn matching<'a>(
        &'a self,
        header: &'a Header,
    ) -> impl Iterator<Item = &'a DecodingKey> {
        // A token without a key id is tried against a few keys only.
        self.keys.iter().filter(|key| key.fits(header)).map(|key| &key.key).take(4)
    }
}
