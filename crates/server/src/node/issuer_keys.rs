//! Keeps the signing keys of OIDC issuers in the data directory.

use std::sync::Arc;

use anchorhold_consensus::FORMAT_7;

use super::data_dir::DataDir;
use crate::core::Core;
use crate::token::key_store::StoredKeySet;

/// Loads the stored keys, and has every later change saved.
pub(super) fn open(core: &Arc<Core>, data_dir: &Arc<DataDir>) {
    let (weak_core, weak_dir) = (Arc::downgrade(core), Arc::downgrade(data_dir));
    let save = move |sets: &[Arc<StoredKeySet>]| {
        let Some((core, data_dir)) = weak_core.upgrade().zip(weak_dir.upgrade()) else {
            return false;
        };
        // After a rollback the previous release would leave withdrawn keys in the file.
        if !core.host.protocol().has_format(FORMAT_7) {
            return false;
        }
        let saved = core.offload.blocking(|| data_dir.set_issuer_keys(sets));
        if let Err(error) = &saved {
            tracing::warn!(%error, "cannot save the signing keys of OIDC issuers");
        }
        saved.is_ok()
    };
    core.key_sets.store.open(data_dir.issuer_keys(), Box::new(save));
}
