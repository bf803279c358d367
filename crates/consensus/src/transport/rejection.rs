//! Records what rejected calls and handshakes say about this node's cluster membership.
//!
//! Not here: rejecting the calls of other nodes (`host::identity_check`).

use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::watch;
use tonic::Status;

/// Details of a refusal: who calls has left the cluster.
pub(crate) const HAS_LEFT: &[u8] = b"has left";
/// Details of a refusal begin with this, and go on with the encoded handshake of the node that refuses.
pub(crate) const FAILOVERS: &[u8] = b"failovers";
/// Details of a refusal begin with this, and go on with the address of the node of which the caller is a copy.
pub(crate) const RUNS_AT: &[u8] = b"runs at ";

/// What others have said of this node's place.
#[derive(Default)]
pub(crate) struct Belonging {
    pub(crate) has_left: AtomicBool,
    /// When a node of another cluster last looked for a member here, and where that node is reached.
    pub(crate) sought: Mutex<Option<(Duration, String)>>,
    /// Whether that has happened in the first minutes of this node's cluster.
    pub(crate) was_sought_when_new: AtomicBool,
    /// Where this node runs, if this process is a copy of it.
    pub(crate) original: watch::Sender<Option<String>>,
    /// The addresses of its peers, if its catalog had this directory's present address before this start.
    pub(crate) served_with: Mutex<Option<Vec<String>>>,
}

impl Belonging {
    /// Takes in why the node at an address has refused a call. One at another address than this
    /// directory's peers may belong to a copy of the whole cluster, so it cannot end this process.
    pub(crate) fn heed_peer(&self, address: &str, refusal: &Status) {
        let is_stranger =
            self.served_with.lock().as_ref().is_some_and(|all| !all.iter().any(|it| it == address));
        if !(is_stranger && refusal.details().starts_with(RUNS_AT)) {
            self.heed(refusal);
        }
    }

    /// Takes in why a call was refused.
    fn heed(&self, refusal: &Status) {
        if refusal.details() == HAS_LEFT {
            self.note_leave();
        } else if let Some(address) = refusal.details().strip_prefix(RUNS_AT) {
            self.note_copy(&String::from_utf8_lossy(address));
        }
    }

    /// Notes that this process is a copy of the node at an address.
    pub(crate) fn note_copy(&self, address: &str) {
        self.original.send_replace(Some(address.to_owned()));
    }

    /// Notes that this node has left the cluster.
    pub(crate) fn note_leave(&self) {
        if !self.has_left.swap(true, Ordering::AcqRel) {
            tracing::error!(
                "this node has left the cluster: stop it, and empty its directory before using it \
                 again"
            );
        }
    }
}
