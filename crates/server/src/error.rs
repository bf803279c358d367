//! The errors that keep a node from starting, and the text of an error with its causes.

use std::net::SocketAddr;
use std::path::PathBuf;

use anchorhold_consensus::{JoinError, PREVIOUS_FORMAT};
use anchorhold_model::NodeId;
use anchorhold_storage::StateError;

use crate::config::ConfigError;

/// Why a node does not start.
#[derive(Debug, thiserror::Error)]
pub enum NodeError {
    /// A setting is wrong.
    #[error(transparent)]
    Config(#[from] ConfigError),
    /// The data directory cannot be used.
    #[error(transparent)]
    DataDir(#[from] DataDirError),
    /// A store cannot be used.
    #[error("the {store} in the data directory cannot be used: {reason}")]
    Store {
        /// Which.
        store: &'static str,
        /// Why.
        reason: String,
    },
    /// A port cannot be listened to.
    #[error("{setting}: cannot listen to {address}")]
    Listen {
        /// The setting.
        setting: &'static str,
        /// The address.
        address: SocketAddr,
        /// Why.
        #[source]
        source: std::io::Error,
    },
    /// The node belongs to no cluster and was not told to found or join one.
    #[error(
        "{data_dir} belongs to no cluster yet: pass `--join` with the peer address of a member, \
         or run `anchorhold init NAME --data-dir {data_dir}` to create one"
    )]
    Homeless {
        /// The data directory.
        data_dir: String,
    },
    /// No member took the node in.
    #[error(transparent)]
    Join(#[from] JoinError),
    /// The node runs elsewhere.
    #[error(
        "node {node} runs at {address}, or has run there: this data directory is a copy of its own, \
         and stays refused. If that one has your latest writes, start with an empty directory, \
         and make staging from a backup. Only if the other machine is gone for good and no \
         directory is newer than this one, delete {}",
        marker.display()
    )]
    Copied {
        /// The node.
        node: NodeId,
        /// Where peers reach it.
        address: String,
        /// The file that keeps this directory refused.
        marker: PathBuf,
    },
    /// Its data directory needs a migration, and a peer still runs in an older format.
    #[error(
        "the node at {address} runs with data format {format}, and this one would raise the whole \
         cluster to format {PREVIOUS_FORMAT}, which cannot be undone. Nothing was changed. Take a \
         backup, stop all nodes, replace the binary, and start all nodes. If all nodes have \
         release 0.8.0, you can instead start this one with that release again, run `anchorhold \
         cluster finalize`, and upgrade node by node"
    )]
    OlderClusterRuns {
        /// The peer's address.
        address: String,
        /// The peer's format.
        format: u32,
    },
    /// The directory must be migrated, and a peer that runs cannot be asked for its format.
    #[error(
        "this data directory must be migrated, but the TLS handshake with the node at {address} fails: \
         {reason}. Nothing was changed. Correct the certificates, or stop all nodes first"
    )]
    PeerUnchecked {
        /// The peer's address.
        address: String,
        /// Why the handshake fails.
        reason: String,
    },
    /// It was started for salvage, and no failover is known to name it.
    #[error(
        "`salvage` is only for a node that a region failover has fenced, or a recovery, and neither this data \
         directory nor a node within reach knows of such a failover. If there was one, let this \
         node reach the surviving region once; otherwise start it without `salvage`"
    )]
    NotFenced,
    /// The replicas could not be opened.
    #[error("the replicas could not be opened")]
    Replicas(#[from] StateError),
}

impl NodeError {
    /// Whether the node refuses its data directory because too many files are lost.
    pub fn is_files_lost(&self) -> bool {
        matches!(self, Self::Replicas(StateError::FilesLost { .. }))
    }
}

/// Why a data directory cannot be used.
#[derive(Debug, thiserror::Error)]
pub enum DataDirError {
    /// Another process has it.
    #[error("{} is in use by another process", path.display())]
    InUse {
        /// The directory.
        path: PathBuf,
    },
    /// What it says about the node cannot be trusted.
    #[error(
        "{} is damaged: {reason}. Restore it, or empty the whole directory to let the node join as a new one",
        path.display()
    )]
    Damaged {
        /// The file.
        path: PathBuf,
        /// What does not fit.
        reason: String,
    },
    /// The disk failed.
    #[error("{} cannot be used", path.display())]
    Io {
        /// The file or directory.
        path: PathBuf,
        /// The failure.
        #[source]
        source: std::io::Error,
    },
    /// A newer release has used it.
    #[error(
        "{} has data format {found}, written by Anchorhold {}; this release reads formats up to \
         {supported}. Nothing was changed. Use that release or a newer one",
        path.display(),
        written_by.escape_debug()
    )]
    NewerFormat {
        /// The directory.
        path: PathBuf,
        /// Its format.
        found: u32,
        /// The highest format that this build reads.
        supported: u32,
        /// The version of the binary that stamped it.
        written_by: String,
    },
    /// Its format stamp is there and makes no sense.
    #[error(
        "the format stamp {} cannot be read: {reason}. If no newer release has used this \
         directory, delete that file",
        path.display()
    )]
    UnreadableStamp {
        /// The file.
        path: PathBuf,
        /// What does not fit.
        reason: String,
    },
}

/// An error and what caused it, in one line.
pub(crate) fn with_causes(error: &dyn std::error::Error) -> String {
    let mut text = error.to_string();
    let mut cause = error.source();
    while let Some(inner) = cause {
        text.push_str(": ");
        text.push_str(&inner.to_string());
        cause = inner.source();
    }
    text
}
