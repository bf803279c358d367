//! The last key set that each OIDC issuer has published, kept across restarts.
//!
//! Invariant: a fetched set is saved before it is used, so a restart never brings back a key that this
//! node has seen withdrawn.
//!
//! Not here: when stored keys are used (`key_sets`), the file (`node::issuer_keys`).

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};

use anchorhold_model::catalog::Issuer;
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use serde_json::Value;

/// Replaces what is on disk, and returns whether it has.
type Save = Box<dyn Fn(&[Arc<StoredKeySet>]) -> bool + Send + Sync>;

#[derive(Default)]
pub(crate) struct KeyStore {
    sets: Mutex<Vec<Arc<StoredKeySet>>>,
    is_dirty: AtomicBool,
    save: OnceLock<Save>,
    /// Held during a save, so that an older state never overwrites a newer one.
    saving: tokio::sync::Mutex<()>,
}

/// A JSON Web Key Set, and the settings with which it was fetched.
#[derive(PartialEq, Serialize, Deserialize)]
pub(crate) struct StoredKeySet {
    url: String,
    audience: String,
    jwks_url: Option<String>,
    ca_pem: Option<String>,
    document: Value,
}

impl StoredKeySet {
    fn is_of(&self, issuer: &Issuer) -> bool {
        self.url == issuer.url && self.audience == issuer.audience
    }
}

impl KeyStore {
    /// Takes what is on disk. Call it once, before the first fetch.
    pub(crate) fn open(&self, sets: Vec<Arc<StoredKeySet>>, save: Save) {
        *self.sets.lock() = sets;
        drop(self.save.set(save));
    }

    /// An issuer's last key set, unless the source of its keys has changed since.
    pub(super) fn get(&self, issuer: &Issuer) -> Option<Value> {
        let sets = self.sets.lock();
        let set = sets.iter().find(|set| set.is_of(issuer))?;
        let has_same_source = set.jwks_url == issuer.jwks_url && set.ca_pem == issuer.ca_pem;
        has_same_source.then(|| set.document.clone())
    }

    pub(super) fn put(&self, issuer: &Issuer, document: Value) {
        let Issuer { url, audience, jwks_url, ca_pem, .. } = issuer.clone();
        let set = Arc::new(StoredKeySet { url, audience, jwks_url, ca_pem, document });
        let mut sets = self.sets.lock();
        if !sets.contains(&set) {
            sets.retain(|other| !other.is_of(issuer));
            sets.push(set);
            self.is_dirty.store(true, Ordering::SeqCst);
        }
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
