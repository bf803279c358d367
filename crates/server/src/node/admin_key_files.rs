//! Follows the files of the admin keys, as the certificates' files are followed.
//!
//! A change counts once two polls in a row have seen it: a file that is still being written may lack a
//! key. While a file cannot be used, the last good keys stay.

use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;

use crate::auth::Access;
use crate::config::{ConfigError, NodeConfig};
use crate::core::Core;

const POLL_INTERVAL: Duration = Duration::from_millis(500);

/// Where the admin keys come from, and what was read there.
pub(super) struct AdminKeyFiles {
    config: NodeConfig,
    /// The digests that this has put to use; `None` before the first.
    loaded: Option<Vec<[u8; 32]>>,
    /// The digests, or the problem, at the last poll.
    seen: Option<Result<Vec<[u8; 32]>, String>>,
    /// Whether the problem in `seen` has been logged.
    is_logged: bool,
}

impl AdminKeyFiles {
    pub(super) fn new(config: &NodeConfig) -> Self {
        Self { config: config.clone(), loaded: None, seen: None, is_logged: false }
    }

    fn has_files(&self) -> bool {
        let NodeConfig { admin_key, admin_keys, .. } = &self.config;
        admin_key.file.is_some() || admin_keys.values().any(|key| key.file.is_some())
    }

    /// Reads the files. Blocks.
    fn poll(&mut self, access: &Access) {
        let keys = self.config.accepted_admin_keys();
        let digests = keys.as_ref().map(|keys| keys.iter().map(|key| key.digest).collect());
        let seen: Result<Vec<_>, _> = digests.map_err(ConfigError::to_string);
        if self.seen.replace(seen.clone()).as_ref() != Some(&seen) {
            self.is_logged = false;
            return;
        }
        match (keys, seen) {
            (Ok(keys), Ok(digests)) if self.loaded.as_ref() != Some(&digests) => {
                if self.loaded.replace(digests).is_some() {
                    tracing::info!(admin_keys = keys.len(), "reloaded the admin keys");
                }
                access.replace_admin_keys(keys);
            }
            (_, Err(error)) if !std::mem::replace(&mut self.is_logged, true) => {
                tracing::warn!(
                    error,
                    "cannot reload the admin keys; the last good ones stay in use"
                );
            }
            _ => {}
        }
    }
}

/// Polls the files, for ever.
pub(super) async fn follow(files: Arc<Mutex<AdminKeyFiles>>, core: Arc<Core>) {
    loop {
        tokio::time::sleep(POLL_INTERVAL).await;
        if files.lock().has_files() {
            core.offload.in_place(&mut || files.lock().poll(&core.access));
        }
    }
}
