//! What the links know about a peer's liveness, and the probe that asks for a sign of life.
//!
//! Only responses count. A request would not show that the peer can receive.
//!
//! Not here: when to probe (`worker::probe`), when silence becomes suspicion (`health::liveness`).

use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use anchorhold_model::NodeId;
use anchorhold_storage::GroupId;
use bytes::Bytes;
use parking_lot::Mutex;
use tokio::sync::Notify;

use super::stream::Question;
use super::timeout::PeerTimeout;
use super::{Peer, Peers};
use crate::format::wire::MessageKind;
use crate::health::liveness::Verdict;

/// What a probe is addressed to. No node has this group.
const NO_GROUP: GroupId = GroupId { shard: u64::MAX, incarnation: 0 };
/// How often a call that is in flight looks whether its peer is suspected.
const CALL_CHECK_INTERVAL: Duration = Duration::from_millis(25);

/// What the links to one peer share with the workers. Each `take_` method has one caller.
#[derive(Default)]
pub(crate) struct Liveness {
    /// Whether a response has arrived since the last verdict.
    is_heard: AtomicBool,
    has_responded: AtomicBool,
    is_watched: AtomicBool,
    has_connected: AtomicBool,
    has_returned: AtomicBool,
    pub(super) verdict: Mutex<Verdict>,
    slack: Mutex<Duration>,
    round_trip: Mutex<Option<Duration>>,
    /// Ends the backoff of links that are down.
    pub(super) redial: Notify,
}

impl Liveness {
    /// A response has arrived from the peer.
    pub(super) fn note_heard(&self) {
        self.is_heard.store(true, Ordering::Relaxed);
        self.has_responded.store(true, Ordering::Relaxed);
    }

    pub(super) fn note_connected(&self) {
        self.note_heard();
        self.has_connected.store(true, Ordering::Relaxed);
    }

    /// Whether the peer has responded since this process began.
    pub(crate) fn has_responded(&self) -> bool {
        self.has_responded.load(Ordering::Relaxed)
    }

    /// The mean round trip of the latest probes; `None` if the peer has not answered one.
    pub(crate) fn round_trip(&self) -> Option<Duration> {
        *self.round_trip.lock()
    }

    pub(crate) fn set_round_trip(&self, round_trip: Duration) {
        *self.round_trip.lock() = Some(round_trip);
    }

    /// How much longer a response may take, because this node or the peer is short of CPU.
    pub(super) fn slack(&self) -> Duration {
        *self.slack.lock()
    }

    pub(crate) fn set_slack(&self, slack: Duration) {
        *self.slack.lock() = slack;
    }

    /// Has the peer probed for a while whenever it is silent.
    pub(crate) fn watch(&self) {
        self.is_watched.store(true, Ordering::Relaxed);
    }

    pub(crate) fn take_watched(&self) -> bool {
        self.is_watched.swap(false, Ordering::Relaxed)
    }

    /// Whether a link was made, or the peer has returned, since the last call.
    pub(crate) fn take_connected(&self) -> bool {
        self.has_connected.swap(false, Ordering::Relaxed)
    }

    /// Whether the peer was down and has responded again since the last call.
    pub(crate) fn take_returned(&self) -> bool {
        self.has_returned.swap(false, Ordering::Relaxed)
    }

    /// Has the peer watched, and ends at this verdict or worse. A call that is answered before the first
    /// check causes no probe, and succeeds even if its peer is suspected.
    pub(crate) async fn until(&self, verdict: Verdict) {
        loop {
            tokio::time::sleep(CALL_CHECK_INTERVAL).await;
            self.watch();
            if verdict <= self.verdict() {
                return;
            }
        }
    }

    /// The detector's last verdict, unless the peer has responded since.
    pub(crate) fn verdict(&self) -> Verdict {
        let verdict = self.verdict.lock();
        if self.is_heard.load(Ordering::Relaxed) { Verdict::Alive } else { *verdict }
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

    /// Whether it refuses connections or is suspected.
    pub(crate) fn is_lost(&self) -> bool {
        self.refuses() || self.liveness().verdict() != Verdict::Alive
    }

    /// Sends a probe on the control stream. Returns the response; `None` if there is none in time.
    pub(crate) async fn probe(&self, timeout: Duration) -> Option<Bytes> {
        let (kind, content) = (MessageKind::Probe, Bytes::new());
        let answer = self.control.ask(Question { group: NO_GROUP, kind, content, may_wait: false });
        let (kind, content) = answer.ok()?.receive(PeerTimeout::exact(timeout)).await.ok()?;
        (kind == MessageKind::Answer).then_some(content)
    }
}

impl Peers {
    /// A node has connected to this one, so links to it that are down try again at once.
    pub(crate) fn redial(&self, node: NodeId) {
        if let Some(peer) = self.get(node) {
            peer.liveness().redial.notify_waiters();
        }
    }

    /// Replaces the verdict on a peer. `judge` is told whether the peer has responded since the last
    /// one, and that is returned too.
    pub(crate) fn judge(&self, peer: &Peer, judge: impl FnOnce(bool) -> Verdict) -> bool {
        let liveness = peer.liveness();
        let mut verdict = liveness.verdict.lock();
        let is_heard = liveness.is_heard.swap(false, Ordering::Relaxed);
        let after = judge(is_heard);
        let before = std::mem::replace(&mut *verdict, after);
        drop(verdict);
        if is_heard && Verdict::Down <= before {
            liveness.has_returned.store(true, Ordering::Relaxed);
            liveness.has_connected.store(true, Ordering::Relaxed);
        }
        if before != after {
            tracing::info!(node = %peer.place.node_id, ?before, ?after, "a peer's liveness changed");
            self.changed.notify_one();
        }
        is_heard
    }

    /// The verdict on another node. One without an address is silent.
    pub(crate) fn verdict(&self, node: NodeId) -> Verdict {
        self.peers.read().get(&node).map_or(Verdict::Silent, |peer| peer.liveness().verdict())
    }

    /// Whether another node refuses connections, is suspected or has no address.
    pub(crate) fn is_lost(&self, node: NodeId) -> bool {
        self.peers.read().get(&node).is_none_or(|peer| peer.is_lost())
    }

    /// Waits until a peer is lost, is down or has returned. For the election worker only.
    pub(crate) async fn verdict_changed(&self) {
        self.changed.notified().await;
    }
}
