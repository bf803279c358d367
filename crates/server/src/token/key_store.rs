//! The last key set that each OIDC issuer has published, kept across restarts.
//!
//! Invariant: a fetched set is saved before it is used, so a restart never brings back a key that this
//! node has seen withdrawn. Of the sets that the nodes hold, the one that was fetched last wins, so a node that
//! was stopped learns of a withdrawal from the others. That order rests on clocks and on the issuer's caches,
//! so a node also remembers the keys that it has seen withdrawn, and only the issuer can bring one back.
//!
//! Not here: when stored keys are used (`key_sets`), the file and the peer calls (`node::issuer_keys`).

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};

use anchorhold_consensus::seams::BoxFuture;
use anchorhold_model::Timestamp;
use anchorhold_model::catalog::Issuer;
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use serde_json::Value;

use crate::auth;

/// Withdrawn keys that are remembered of one issuer, at most.
const WITHDRAWN_MAX: usize = 100;

/// Replaces what is on disk, and returns whether it has.
type Save = Box<dyn Fn(&[Arc<StoredKeySet>]) -> bool + Send + Sync>;
/// Collects the other nodes' [`KeyStore::export`] of an issuer.
type AskPeers = Box<dyn Fn(&Issuer) -> BoxFuture<'static, Vec<String>> + Send + Sync>;

#[derive(Default)]
pub(crate) struct KeyStore {
    sets: Mutex<Vec<Arc<StoredKeySet>>>,
    is_dirty: AtomicBool,
    save: OnceLock<Save>,
    ask_peers: OnceLock<AskPeers>,
    /// Held during a save, so that an older state never overwrites a newer one.
    saving: tokio::sync::Mutex<()>,
}

/// A JSON Web Key Set, and the settings with which it was fetched.
#[derive(Serialize, Deserialize)]
pub(crate) struct StoredKeySet {
    url: String,
    audience: String,
    jwks_url: Option<String>,
    ca_pem: Option<String>,
    document: Value,
    /// When a node last fetched it.
    fetch_time: Timestamp,
    /// The digests of the keys that earlier sets had and this one lacks: this node's, then a peer's.
    #[serde(default)]
    withdrawn: Vec<[u8; 32]>,
}

impl StoredKeySet {
    /// A digest of each key's modulus or point: an issuer may reuse a key's id.
    fn key_digests(&self) -> Vec<[u8; 32]> {
        let keys = self.document["keys"].as_array().into_iter().flatten();
        keys.filter_map(|key| key["n"].as_str().or(key["x"].as_str()))
            .map(|number| auth::digest(number.as_bytes()))
            .collect()
    }

    fn supersedes(&self, own: &Self) -> bool {
        own.fetch_time < self.fetch_time
            && !self.key_digests().iter().any(|key| own.withdrawn.contains(key))
    }

    fn is_of(&self, issuer: &Issuer) -> bool {
        self.url == issuer.url && self.audience == issuer.audience
    }

    /// Whether it is the issuer's, and the source of its keys has not changed since.
    fn fits(&self, issuer: &Issuer) -> bool {
        self.is_of(issuer) && self.jwks_url == issuer.jwks_url && self.ca_pem == issuer.ca_pem
    }
}

impl KeyStore {
    /// Takes what is on disk. Call it once, before the first fetch.
    pub(crate) fn open(&self, sets: Vec<Arc<StoredKeySet>>, save: Save, ask_peers: AskPeers) {
        *self.sets.lock() = sets;
        drop(self.save.set(save));
        drop(self.ask_peers.set(ask_peers));
    }

    pub(super) fn get(&self, issuer: &Issuer) -> Option<Value> {
        self.sets.lock().iter().find(|set| set.fits(issuer)).map(|set| set.document.clone())
    }

    /// An issuer's set as JSON, for another node.
    pub(crate) fn export(&self, url: &str, audience: &str) -> Option<String> {
        let sets = self.sets.lock();
        let set = sets.iter().find(|set| set.url == url && set.audience == audience)?;
        serde_json::to_string(set).ok()
    }

    /// Takes what this node has fetched, whatever the time of the set that it replaces.
    pub(super) fn put(&self, issuer: &Issuer, document: Value, fetch_time: Timestamp) {
        let Issuer { url, audience, jwks_url, ca_pem, .. } = issuer.clone();
        let set = StoredKeySet {
            url,
            audience,
            jwks_url,
            ca_pem,
            document,
            fetch_time,
            withdrawn: Vec::new(),
        };
        self.replace(&mut self.sets.lock(), issuer, set);
    }

    /// Takes the set of another node that has fetched it later than this one.
    pub(super) async fn update_from_peers(&self, issuer: &Issuer) {
        let Some(ask_peers) = self.ask_peers.get() else { return };
        let exports = ask_peers(issuer).await;
        for json in &exports {
            self.import(issuer, json);
        }
        self.flush().await;
    }

    fn import(&self, issuer: &Issuer, json: &str) {
        let Ok(set) = serde_json::from_str::<StoredKeySet>(json) else { return };
        let mut sets = self.sets.lock();
        let own = sets.iter().find(|own| own.fits(issuer));
        if set.fits(issuer) && own.is_none_or(|own| set.supersedes(own)) {
            self.replace(&mut sets, issuer, set);
        }
    }

    fn replace(&self, sets: &mut Vec<Arc<StoredKeySet>>, issuer: &Issuer, mut set: StoredKeySet) {
        if let Some(own) = sets.iter().find(|own| own.fits(issuer)) {
            let published = set.key_digests();
            let mut seen = own.key_digests();
            for key in own.withdrawn.iter().chain(&set.withdrawn) {
                if !seen.contains(key) {
                    seen.push(*key);
                }
            }
            seen.retain(|key| !published.contains(key));
            seen.truncate(WITHDRAWN_MAX);
            set.withdrawn = seen;
        }
        self.is_dirty.store(true, Ordering::SeqCst);
        sets.retain(|own| !own.is_of(issuer));
        sets.push(Arc::new(set));
    }

    pub(super) fn remove(&self, issuer: &Issuer) {
        self.sets.lock().retain(|set| !set.is_of(issuer));
        self.is_dirty.store(true, Ordering::SeqCst);
    }

    /// Saves the changes. If that fails, the next call tries again.
    pub(super) async fn flush(&self) {
        let Some(save) = self.save.get() else { return };
        let _saving = self.saving.lock().await;
        if self.is_dirty.swap(false, Ordering::SeqCst) {
            let sets = self.sets.lock().clone();
            if !save(sets.as_slice()) {
                self.is_dirty.store(true, Ordering::SeqCst);
            }
        }
    }
}
