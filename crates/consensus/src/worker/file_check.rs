//! Notices snapshots and map files that somebody has removed under the running node, and has them
//! written or fetched again. It lists directories, and reads no file.
//!
//! Not here: when to check, and the node's other files (the server).

use std::io;
use std::sync::atomic::Ordering;

use anchorhold_model::ShardId;
use anchorhold_storage::snapshot::SnapshotError;

use crate::host::Host;

/// The files of a node's replicas.
#[derive(Clone, Copy)]
pub struct FileCheck<'a>(pub &'a Host);

impl FileCheck<'_> {
    /// Returns the shards whose replicas have no snapshot, and asks for new ones. Blocks.
    ///
    /// # Errors
    /// If the directory cannot be listed, or a replica record cannot be written again.
    pub fn snapshots(self) -> Result<Vec<ShardId>, SnapshotError> {
        let (snapshots, births) = (&self.0.parts().seams.snapshots, self.0.births());
        // First, because a split's child has its file before it ceases to be pending.
        let mut replicas = self.0.registry().replicas_and_catalog();
        replicas.retain(|replica| births.of(replica.shard_id()).is_none());
        snapshots.check_files()?;
        let groups = snapshots.groups();
        // A replica stops before its files are removed.
        replicas.retain(|it| groups.binary_search(&it.group()).is_err() && !it.is_stopped());
        let shards = Vec::from_iter(replicas.iter().map(|replica| replica.shard_id()));
        shards.iter().for_each(|shard| births.ask_for_file(*shard));
        Ok(shards)
    }

    /// Has the next collection report the missing maps as damaged. Blocks.
    ///
    /// # Errors
    /// If the directory cannot be listed.
    pub fn maps(self) -> io::Result<()> {
        let maps = &self.0.parts().maps;
        let files = maps.store.forget_missing()?;
        if 0 < files {
            tracing::error!(files, "somebody has removed feature maps from the data directory");
            maps.has_lost_files.store(true, Ordering::SeqCst);
        }
        Ok(())
    }
}
