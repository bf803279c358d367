//! Probes the data stream of one peer, and replaces its connections when they are dead.

use std::sync::Arc;
use std::time::Duration;

use futures::FutureExt as _;
use tokio::task::JoinSet;

use crate::health::liveness::Detector;
use crate::transport::stream::Answer;
use crate::transport::{Peer, Peers};

/// Time between two probes of the data stream.
const PROBE_INTERVAL: Duration = Duration::from_secs(1);
/// Time between two padded ones. Only an idle stream needs them, and they take from a narrow link.
const PADDED_INTERVAL: Duration = Duration::from_secs(5);
/// A data stream that has been quiet for this long is not known to move bytes.
const QUIET_MAX: Duration = Duration::from_secs(3);

#[derive(Default)]
pub(super) struct StreamProbes {
    /// It has no timeout, because it waits behind all entries that are queued.
    in_flight: Option<Answer>,
    sent_at: Duration,
    padded_at: Duration,
    heard_at: Duration,
    /// How long the last probe waited while the stream moved bytes.
    last_delay: Duration,
    delay: Duration,
    /// At most one attempt to reach the peer over a new connection.
    second_connection: JoinSet<bool>,
}

impl StreamProbes {
    /// Whether the data stream is not known to move bytes.
    pub(super) fn is_quiet(&self, now: Duration) -> bool {
        self.heard_at + QUIET_MAX <= now
    }

    /// Sends a probe if one is due, and measures how long entries wait in the stream.
    pub(super) fn probe_data(&mut self, peer: &Peer, now: Duration, is_heard: bool) {
        let is_over =
            |probe: &mut Answer| probe.is_delivered() || probe.wait().now_or_never().is_some();
        if self.in_flight.take_if(is_over).is_some() {
            self.last_delay = std::mem::take(&mut self.delay);
        }
        if is_heard {
            self.heard_at = now;
            if self.in_flight.is_some() {
                self.delay = now.saturating_sub(self.sent_at);
            }
        }
        let delay =
            if self.is_quiet(now) { Duration::ZERO } else { self.delay.max(self.last_delay) };
        peer.liveness().set_send_delay(delay);
        if self.in_flight.is_none() && self.sent_at + PROBE_INTERVAL <= now {
            let is_padded = self.padded_at + PADDED_INTERVAL <= now;
            if is_padded {
                self.padded_at = now;
            }
            (self.in_flight, self.sent_at) = (peer.data.probe(is_padded).ok(), now);
        }
    }

    /// While a peer's connections may be dead, tries whether a new one would reach it.
    pub(super) fn replace_dead(
        &mut self,
        peers: &Arc<Peers>,
        peer: &Arc<Peer>,
        detector: &mut Detector,
    ) {
        // A stream without a connection dials by itself.
        if !detector.may_have_dead_connections() || !peer.control.is_connected() {
            if !self.second_connection.is_empty() {
                self.second_connection = JoinSet::new();
            }
        } else if let Some(Ok(true)) = self.second_connection.try_join_next() {
            // This also ends the few calls on a newer connection. They are retried, while those on the
            // dead ones would wait for long.
            peer.reset_connections();
            detector.note_streams_replaced();
        } else if self.second_connection.is_empty() {
            let (peers, peer) = (Arc::clone(peers), Arc::clone(peer));
            self.second_connection.spawn(async move { peers.try_new_connection(&peer).await });
        }
    }
}
