//! What the links know about a peer's liveness, and the probe that asks for a sign of life.
//!
//! Not here: when to probe (`worker::probe`), when silence becomes suspicion (`health::liveness`).

use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use anchorhold_model::NodeId;
use anchorhold_storage::GroupId;
use bytes::Bytes;

use super::stream::Question;
use super::{Peer, Peers};
use crate::format::wire::MessageKind;

/// What a probe is addressed to. No node has this group.
const NO_GROUP: GroupId = GroupId { shard: u64::MAX, incarnation: 0 };
/// How often a call that is in flight looks whether its peer is suspected.
const CALL_CHECK_INTERVAL: Duration = Duration::from_millis(25);

/// The flags of one peer that the links share with the probing worker.
#[derive(Default)]
pub(crate) struct Liveness {
    is_heard: AtomicBool,
    is_awaited: AtomicBool,
    is_suspected: AtomicBool,
}

impl Liveness {
    /// Something has arrived from the peer.
    pub(crate) fn note_heard(&self) {
        self.is_heard.store(true, Ordering::Relaxed);
    }

    /// Whether anything has arrived since the last call.
    pub(crate) fn take_heard(&self) -> bool {
        self.is_heard.swap(false, Ordering::Relaxed)
    }

    /// Whether a call has waited for the peer since the last call of this.
    pub(crate) fn take_awaited(&self) -> bool {
        self.is_awaited.swap(false, Ordering::Relaxed)
    }

    /// Has the peer watched, and ends when it is suspected. A call that is answered before the first
    /// check causes no probe, and succeeds even if its peer is suspected.
    pub(super) async fn until_suspected(&self) {
        loop {
            tokio::time::sleep(CALL_CHECK_INTERVAL).await;
            self.is_awaited.store(true, Ordering::Relaxed);
            if self.is_suspected() {
                return;
            }
        }
    }

    /// Whether the peer was silent for too long, and still is.
    fn is_suspected(&self) -> bool {
        self.is_suspected.load(Ordering::Acquire) && !self.is_heard.load(Ordering::Relaxed)
    }
}

impl Peer {
    pub(crate) fn liveness(&self) -> &Liveness {
        &self.place.liveness
    }

    /// Whether its host refuses connections.
    pub(crate) fn refuses(&self) -> bool {
        self.place.refuses.load(Ordering::Acquire)
    }

    /// Sends a probe on the control stream. Returns the response; `None` if there is none in time.
    pub(crate) async fn probe(&self, timeout: Duration) -> Option<Bytes> {
        let (kind, content) = (MessageKind::Probe, Bytes::new());
        let answer = self.control.ask(Question { group: NO_GROUP, kind, content, may_wait: false });
        let (kind, content) = answer.ok()?.receive(timeout).await.ok()?;
        (kind == MessageKind::Answer).then_some(content)
    }
}

impl Peers {
    /// Something has arrived from a node.
    pub(crate) fn note_heard(&self, node: NodeId) {
        if let Some(peer) = self.peers.read().get(&node) {
            peer.liveness().note_heard();
        }
    }

    pub(crate) fn set_suspected(&self, peer: &Peer, is_suspected: bool) {
        if !peer.liveness().is_suspected.swap(is_suspected, Ordering::AcqRel) && is_suspected {
            self.lost.notify_one();
        }
    }

    /// Whether a node refuses connections or is suspected.
    pub(crate) fn is_lost(&self, node: NodeId) -> bool {
        self.get(node).is_some_and(|peer| peer.refuses() || peer.liveness().is_suspected())
    }

    /// All nodes that refuse connections or are suspected.
    pub(crate) fn lost(&self) -> Vec<NodeId> {
        let peers = self.peers.read();
        let lost =
            peers.iter().filter(|(_, peer)| peer.refuses() || peer.liveness().is_suspected());
        lost.map(|(node, _)| *node).collect()
    }

    /// Waits until another node is lost.
    pub(crate) async fn next_lost(&self) {
        self.lost.notified().await;
    }
}
