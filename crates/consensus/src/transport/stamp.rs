//! The format stamp of this node: the oldest protocol version that it still offers.
//!
//! A node stores nothing newer than its stamp, and until it is finalized sends only what the previous
//! release reads. So that release can run beside it and open its data.
//! Finalizing raises the stamp of one node. It spreads in the handshakes: a node
//! whose peer offers only newer versions raises its own stamp before it reads the peer's message.
//!
//! Invariants: the stamp never falls, and takes effect only once it is durable. No node receives
//! data before its stamp allows its format: a link carries nothing that was queued after the stamp changed.
//!
//! Not here: deciding to finalize (`host::finalize`), the file (`server`).

use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};

use anchorhold_proto::peer_v1::ProtocolRange;
use parking_lot::Mutex;

use crate::format::protocol::SUPPORTED;
use crate::seams::{FormatStore, Offload, StoredFormat};

/// The format stamp of a node.
pub(crate) struct Stamp {
    version: AtomicU32,
    /// Held while the stamp is raised. The flag says whether a failure has been logged.
    store: Mutex<(Arc<dyn FormatStore>, bool)>,
    offload: Arc<dyn Offload>,
}

impl Stamp {
    pub(crate) fn new(stored: StoredFormat, offload: Arc<dyn Offload>) -> Self {
        Self { version: stored.version.into(), store: Mutex::new((stored.store, false)), offload }
    }

    /// The newest format that this node may store and send.
    pub(crate) fn version(&self) -> u32 {
        self.version.load(Ordering::SeqCst)
    }

    /// The protocol versions that this node offers.
    pub(crate) fn range(&self) -> ProtocolRange {
        ProtocolRange { min: self.version(), max: SUPPORTED.max }
    }

    /// Raises the stamp durably, unless it is that high already. Returns whether it changed.
    ///
    /// # Errors
    /// Why it is not saved. It is unchanged then.
    pub(crate) fn raise(&self, version: u32) -> Result<bool, String> {
        if version <= self.version() {
            return Ok(false);
        }
        self.offload.blocking(|| {
            let (store, is_failure_logged) = &mut *self.store.lock();
            if version <= self.version() {
                return Ok(false);
            }
            if let Err(error) = store.save(version) {
                let error = format!("cannot save the format stamp: {error}");
                if !std::mem::replace(is_failure_logged, true) {
                    tracing::error!("{error}; this node refuses finalized peers until it can");
                }
                return Err(error);
            }
            self.version.store(version, Ordering::SeqCst);
            tracing::info!(data_format = version, "the upgrade is finalized");
            Ok(true)
        })
    }
}
