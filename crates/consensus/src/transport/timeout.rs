//! The timeout of calls and Raft messages to a peer.
//!
//! A caller names the time that idle nodes need. [`PeerTimeout::run`] adds the slack of a node that
//! is short of CPU, this one or the peer. A peer that is down gets no slack.
//!
//! Not here: measuring the slack (`worker::probe`).

use std::time::Duration;

use super::liveness::Liveness;
use crate::health::liveness::{SLACK_MAX, Verdict};

/// How long to wait for a peer's response. A plain `Duration` converts to a timeout that grows by up
/// to 5 s on starved nodes.
#[derive(Clone, Copy, Debug)]
pub struct PeerTimeout {
    /// The wait on idle nodes; at most `max`.
    idle: Duration,
    pub(super) max: Duration,
}

impl From<Duration> for PeerTimeout {
    fn from(idle: Duration) -> Self {
        Self { idle, max: idle.saturating_add(SLACK_MAX) }
    }
}

impl PeerTimeout {
    /// A timeout that grows on starved nodes, but not beyond what is `left` of a deadline.
    pub fn capped(idle: Duration, left: Duration) -> Self {
        Self { idle: idle.min(left), max: left }
    }

    /// A timeout that never grows, such as the rest of a client's deadline.
    pub fn exact(timeout: Duration) -> Self {
        Self::capped(timeout, timeout)
    }

    /// Waits for a peer's response.
    ///
    /// # Errors
    /// If there is none in time.
    pub(super) async fn run<T>(
        self,
        peer: &Liveness,
        response: impl Future<Output = T> + Unpin,
    ) -> Result<T, String> {
        tokio::select! {
            biased;
            response = response => Ok(response),
            () = self.expire(peer) => Err(format!("no answer within {:?}", self.idle)),
        }
    }

    async fn expire(self, peer: &Liveness) {
        let mut timer = std::pin::pin!(tokio::time::sleep(self.idle));
        if self.idle == self.max {
            return timer.await;
        }
        // Only probes tell whether a late peer is starved or down.
        tokio::time::sleep(self.idle / 2).await;
        peer.watch();
        timer.as_mut().await;
        // The slack is read now, because the shortage may have begun during the call.
        let end = timer.deadline() + peer.slack().min(self.max - self.idle);
        if peer.verdict() < Verdict::Down {
            let _ = tokio::time::timeout_at(end, peer.until(Verdict::Down)).await;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECOND: Duration = Duration::from_secs(1);

    /// Whether a response that takes `response_ms` is received. The slack appears during the call.
    async fn is_received(
        timeout: PeerTimeout,
        peer: &Liveness,
        slack: Duration,
        response_ms: u64,
    ) -> bool {
        peer.set_slack(Duration::ZERO);
        let response = std::pin::pin!(async {
            tokio::time::sleep(Duration::from_millis(100)).await;
            peer.set_slack(slack);
            tokio::time::sleep(Duration::from_millis(response_ms - 100)).await;
        });
        timeout.run(peer, response).await.is_ok()
    }

    #[tokio::test(start_paused = true)]
    async fn a_timeout_grows_by_the_slack_but_not_beyond_a_deadline_or_for_a_peer_that_is_down() {
        for (timeout, verdict, slack, expected_ms) in [
            (SECOND.into(), Verdict::Alive, Duration::ZERO, 1_000),
            (SECOND.into(), Verdict::Alive, 3 * SECOND, 4_000),
            (SECOND.into(), Verdict::Suspected, 3 * SECOND, 4_000),
            (SECOND.into(), Verdict::Down, 3 * SECOND, 1_000),
            (PeerTimeout::capped(SECOND, 2 * SECOND), Verdict::Alive, 3 * SECOND, 2_000),
            (PeerTimeout::capped(SECOND, SECOND / 2), Verdict::Alive, 3 * SECOND, 500),
            (PeerTimeout::exact(SECOND), Verdict::Alive, 3 * SECOND, 1_000),
        ] {
            let peer = Liveness::default();
            *peer.verdict.lock() = verdict;
            let case = format!("{timeout:?} {verdict:?} {slack:?}");
            assert!(is_received(timeout, &peer, slack, expected_ms - 10).await, "{case}");
            assert!(!is_received(timeout, &peer, slack, expected_ms + 10).await, "{case}");
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_late_peer_is_probed_and_loses_its_slack_once_it_is_down() {
        let peer = Liveness::default();
        assert!(is_received(SECOND.into(), &peer, SLACK_MAX, 400).await && !peer.take_watched());
        assert!(is_received(SECOND.into(), &peer, SLACK_MAX, 600).await && peer.take_watched());
        let fail = async {
            tokio::time::sleep(2 * SECOND).await;
            *peer.verdict.lock() = Verdict::Down;
        };
        assert!(!tokio::join!(is_received(SECOND.into(), &peer, SLACK_MAX, 2_100), fail).0);
    }
}
