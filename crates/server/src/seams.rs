//! The interface through which a node opens its stores: on disk, or in the simulation.
//!
//! Not here: the implementation for a real disk, and the node's other seams (`node`).

use std::path::Path;
use std::sync::Arc;

use anchorhold_storage::fs::FileSystem;
use anchorhold_storage::snapshot::SnapshotStore;
use anchorhold_storage::{LogStore, RenewableState, StateStore};

use crate::config::DiskConfig;
use crate::error::NodeError;

/// Opens the stores of a node.
pub trait OpenStores: Send + Sync + 'static {
    /// Opens the stores below a data directory in which so many bytes may still be written: what
    /// they set aside ahead stays small beside that. `disk` says when a state is discarded because it
    /// takes too much of it. If the directory `has_identity`, a missing log is a lost one.
    ///
    /// # Errors
    /// [`NodeError::Store`] if one of them cannot be used.
    fn open(
        &self,
        data_dir: &Path,
        disk: &DiskConfig,
        free_bytes: u64,
        has_identity: bool,
    ) -> Result<Stores, NodeError>;

    /// The file system that data directories lie on.
    fn file_system(&self) -> Arc<dyn FileSystem>;

    /// Bytes that a data directory takes; what cannot be read does not count.
    fn used_bytes(&self, data_dir: &Path) -> u64;
}

/// What a node keeps on disk.
#[derive(Clone)]
pub struct Stores {
    /// The shared log.
    pub log: Arc<dyn LogStore>,
    /// The applied state.
    pub state: Arc<dyn StateStore>,
    /// What lies below the state, if it can be written anew.
    pub renewable: Option<Arc<RenewableState>>,
    /// Snapshot files.
    pub snapshots: Arc<SnapshotStore>,
}
