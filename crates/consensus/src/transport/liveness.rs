//! What the links know about a peer's liveness, and the probe that asks for a sign of life.
//!
//! Only responses count. A request would not show that the peer can receive.
//!
//! Not here: when to probe (`worker::probe`), when silence becomes suspicion (`health::liveness`).

use std::convert::Infallible;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use anchorhold_model::NodeId;
use anchorhold_proto::peer_v1::peer_client::PeerClient;
use bytes::Bytes;
use parking_lot::Mutex;
use tokio::sync::Notify;
use tokio::time::Instant;

use super::{Peer, Peers};
use crate::format::wire::MessageKind;
use crate::health::liveness::Verdict;
use crate::health::stall::{Stalled, Streams};

/// A call that is this old is given up once its peer is silent.
const CALL_SILENCE_MAX: Duration = Duration::from_secs(8);
/// How long a new connection to a peer may take to get a response.
const NEW_CONNECTION_TIMEOUT: Duration = Duration::from_secs(2);
/// How long the old connections then have to get one too, as they do after a pause of the peer.
const OLD_CONNECTION_GRACE: Duration = Duration::from_millis(300);
/// How often a call that is in flight looks whether its peer is suspected.
const CALL_CHECK_INTERVAL: Duration = Duration::from_millis(25);

/// How long a [`Recent`] value counts. A stalled control stream is dialed again within that time.
const RECENT_MAX: Duration = Duration::from_secs(6);

/// A value that is forgotten unless it is set again.
#[derive(Default)]
pub(crate) struct Recent<T>(Mutex<Option<(T, Instant)>>);

impl<T: Copy> Recent<T> {
    pub(crate) fn get(&self) -> Option<T> {
        self.0.lock().filter(|(_, time)| time.elapsed() < RECENT_MAX).map(|(value, _)| value)
    }

    pub(crate) fn set(&self, value: T) {
        *self.0.lock() = Some((value, Instant::now()));
    }
}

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
    /// Whether small responses arrive, but the data stream carries nothing.
    is_blocked: AtomicBool,
    send_delay: Mutex<Duration>,
    /// How long the slowest snapshot to the peer has been under way.
    pub(crate) snapshot_delay: Recent<Duration>,
    /// What the peer has applied of the catalog, by its response to a probe.
    pub(crate) catalog_index: Recent<u64>,
    slack: Mutex<Duration>,
    round_trip: Mutex<Option<Duration>>,
    /// Ends the backoff of links that are down.
    pub(super) redial: Notify,
    /// Ends the calls in flight, whose connections are dead.
    reset: Notify,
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

    pub(crate) fn is_blocked(&self) -> bool {
        self.is_blocked.load(Ordering::Relaxed)
    }

    /// How long entries wait in a data stream that moves bytes.
    pub(crate) fn send_delay(&self) -> Duration {
        *self.send_delay.lock()
    }

    pub(crate) fn set_send_delay(&self, delay: Duration) {
        *self.send_delay.lock() = delay;
    }

    /// Keeps `snapshot_delay` up to date for a transfer that begins now.
    pub(crate) async fn time_snapshot(&self) -> Infallible {
        let begun = Instant::now();
        loop {
            tokio::time::sleep(RECENT_MAX / 24).await;
            if self.verdict() == Verdict::Alive && self.snapshot_delay.get() < Some(begun.elapsed())
            {
                self.snapshot_delay.set(begun.elapsed());
            }
        }
    }

    /// Ends, with the reason, once a call that begins now has no hope of a response.
    pub(crate) async fn until_broken(&self) -> String {
        let silent = async {
            tokio::time::sleep(CALL_SILENCE_MAX).await;
            while self.verdict() < Verdict::Silent {
                tokio::time::sleep(CALL_SILENCE_MAX / 8).await;
            }
        };
        tokio::select! {
            biased;
            () = self.reset.notified() => "the connection is dead".to_owned(),
            () = silent => "the node is silent".to_owned(),
        }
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
        let is_back = self.is_heard.load(Ordering::Relaxed) && !self.is_blocked();
        if is_back { Verdict::Alive } else { *verdict }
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
        let (kind, content) = self.control.probe(false).ok()?.receive(timeout.into()).await.ok()?;
        (kind == MessageKind::Answer).then_some(content)
    }

    /// What the streams have seen since the last call.
    pub(crate) fn take_streams(&self) -> Streams {
        Streams {
            is_control_waiting: !self.control.take_heard() && self.control.is_waiting(),
            is_data_connected: self.data.is_connected(),
            is_data_heard: self.data.take_heard(),
        }
    }

    /// Dials the stalled streams again. Forwarded calls get a new connection too, since
    /// nothing else would notice that theirs is dead before a client waits.
    pub(crate) fn reconnect(&self, stalled: Stalled) {
        for (is_stalled, stream) in [(stalled.control, &self.control), (stalled.data, &self.data)] {
            if is_stalled {
                stream.reconnect();
                self.forwards.clear();
            }
        }
    }

    /// Gives up all connections, and the calls on them.
    pub(crate) fn reset_connections(&self) {
        let node = self.place.node_id;
        tracing::warn!(%node, "the connections to a peer are dead, and are replaced by new ones");
        self.reconnect(Stalled { control: true, data: true });
        self.calls.clear();
        self.bulk.clear();
        self.liveness().reset.notify_waiters();
    }
}

/// Logs a change of the verdict in the words of `node list`, where a silent node is `suspect`, and
/// `down` only after minutes. An outage gets one warning, and a short pause none.
fn log_verdict(node: NodeId, zone: Option<String>, before: Verdict, after: Verdict) {
    let peer = zone.map_or(format!("node {node}"), |zone| format!("node {node} in zone {zone}"));
    match (before, after) {
        (_, Verdict::Alive) => tracing::info!(%node, "{peer} responds again"),
        (_, Verdict::Silent) => {
            tracing::warn!(%node, "{peer} is suspect: it has not responded for several seconds");
        }
        (Verdict::Alive, _) => tracing::info!(%node, "{peer} stopped responding"),
        (Verdict::Suspected | Verdict::Down | Verdict::Silent, _) => {}
    }
}

impl Peers {
    /// Whether a new connection to a peer gets a response. That is no sign of life, because no work uses
    /// the connection. Returns only after the old connections have had time to get one too.
    pub(crate) async fn try_new_connection(&self, peer: &Peer) -> bool {
        let Ok(channel) = peer.place.dial(self.dialer()) else { return false };
        let mut client = PeerClient::new(channel);
        let call = client.get_protocol(self.stamp.range());
        let response = tokio::time::timeout(NEW_CONNECTION_TIMEOUT, call).await;
        tokio::time::sleep(OLD_CONNECTION_GRACE + peer.liveness().slack()).await;
        matches!(response, Ok(Ok(_)))
    }

    /// A node has connected to this one, so links to it that are down try again at once.
    pub(crate) fn redial(&self, node: NodeId) {
        if let Some(peer) = self.get(node) {
            peer.liveness().redial.notify_waiters();
        }
    }

    /// Replaces the verdict on a peer. `judge` is told whether the peer has responded since the last
    /// one, and that is returned too. It also says whether the peer is blocked, and so counts as silent.
    /// `zone_of` names a node's zone for the log.
    pub(crate) fn judge(
        &self,
        peer: &Peer,
        zone_of: impl FnOnce(NodeId) -> Option<String>,
        judge: impl FnOnce(bool) -> (Verdict, bool),
    ) -> bool {
        let liveness = peer.liveness();
        let mut verdict = liveness.verdict.lock();
        let is_heard = liveness.is_heard.swap(false, Ordering::Relaxed);
        let (after, is_blocked) = judge(is_heard);
        let after = if is_blocked { Verdict::Silent } else { after };
        let was_blocked = liveness.is_blocked.swap(is_blocked, Ordering::Relaxed);
        let before = std::mem::replace(&mut *verdict, after);
        drop(verdict);
        if is_blocked && !was_blocked {
            tracing::warn!(
                node = %peer.place.node_id,
                "a peer responds, but large messages do not get through; check the network's MTU"
            );
        } else if before != after {
            log_verdict(peer.place.node_id, zone_of(peer.place.node_id), before, after);
        }
        if after == Verdict::Alive && Verdict::Down <= before {
            liveness.has_returned.store(true, Ordering::Relaxed);
            liveness.has_connected.store(true, Ordering::Relaxed);
        }
        if before != after {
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
