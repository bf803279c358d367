//! The failure detector: decides what the silence of a peer means. Pure.
//!
//! ```text
//! Alive ── liveness timeout ──▶ Suspected ── election timeout ──▶ Down ── 4 s ──▶ Silent
//!   ▲───────────────────────────────┴────────── any response ──────┴────────────────┘
//! ```
//!
//! Three rules keep a busy machine from suspecting a live peer. Time in which this node's own timer
//! ran late is no silence. The timeout grows with the timer lag of either node. And a suspicion that
//! proves wrong within a second doubles the timeout for a minute.
//!
//! A peer also counts as silent while it is blocked, whatever small responses arrive (`stall`).
//!
//! Not here: sending probes (`worker::probe`), acting on a suspicion (`worker::election`).

use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::config::ConsensusConfig;
use crate::health::stall::{StallTimers, Stalled, Streams};

/// Time between two ticks of the detector.
pub(crate) const TICK: Duration = Duration::from_millis(50);
/// A timer fires up to this much late on an idle machine.
pub(crate) const TIMER_SLACK: Duration = Duration::from_millis(2);
/// The longest stalls of a busy process are about this many times its mean timer lag.
const STALL_PER_LAG: u32 = 20;
/// The most that one late tick adds to the timer lag.
pub(crate) const LAG_CAP: Duration = Duration::from_millis(250);
/// The [`slack`] at the greatest timer lag.
pub(crate) const SLACK_MAX: Duration = LAG_CAP.saturating_mul(STALL_PER_LAG);
/// A suspected peer that is heard within this time was suspected wrongly.
const WRONG_WITHIN: Duration = Duration::from_secs(1);
/// How long a doubled timeout lasts.
const DOUBLED_FOR: Duration = Duration::from_secs(60);
/// After this long without a response a peer is silent. The health poll asks eight times as often, so
/// this holds for peers that are not watched too.
const SILENT_AFTER: Duration = Duration::from_secs(4);

/// What follows from the time for which a peer has not responded.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Verdict {
    #[default]
    Alive,
    /// Its leaders are replaced, and forwarded calls go elsewhere.
    Suspected,
    /// It counts for no leader's quorum, and appends to it wait for its return.
    Down,
    /// The server reports it as unreachable, and routes around it.
    Silent,
}

/// What is added to a timeout at this timer lag.
pub(crate) fn slack(timer_lag: Duration) -> Duration {
    STALL_PER_LAG * timer_lag
}

/// What a node says about its own delays in the response to a probe.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Delays {
    /// How late its timer fires, on average.
    pub(crate) timer_lag: Duration,
    /// The median of its mean round trips within its region; `None` if it has not measured any.
    pub(crate) round_trip: Option<Duration>,
}

/// What one tick knows of a peer.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Observation {
    /// Monotonic time.
    pub(crate) now: Duration,
    /// Time since the previous tick.
    pub(crate) elapsed: Duration,
    /// Whether a response has arrived from the peer in that time.
    pub(crate) is_heard: bool,
    /// Whether the peer is probed as soon as it is silent. Otherwise only a long silence counts.
    pub(crate) is_watched: bool,
    /// The usual round trip to it.
    pub(crate) round_trip: Duration,
    /// The greater of both nodes' mean timer lags.
    pub(crate) timer_lag: Duration,
    pub(crate) streams: Streams,
}

/// The failure detector for one peer.
#[derive(Default)]
pub(crate) struct Detector {
    verdict: Verdict,
    silence: Duration,
    /// The part of the silence in which the peer was probed.
    watched_silence: Duration,
    suspected_at: Option<Duration>,
    /// The timeout after wrong suspicions, and when it ends.
    doubled: Option<(Duration, Duration)>,
    stalls: StallTimers,
    /// The watched silence of both streams. A response to a call does not end it, because the call may
    /// have opened a new connection.
    stream_silence: Duration,
    are_streams_down: bool,
}

impl Detector {
    /// Takes in one tick.
    pub(crate) fn observe(&mut self, seen: Observation, config: &ConsensusConfig) -> Verdict {
        let election_timeout = Duration::from_millis(config.election_timeout_ms_max);
        let configured = match config.liveness_timeout_ms {
            0 => election_timeout + Duration::from_millis(config.election_timeout_ms_min),
            ms => Duration::from_millis(ms),
        };
        let down_after = election_timeout.max(configured);
        let doubled = self.doubled.filter(|(_, until)| seen.now < *until);
        let timeout = doubled.map_or(configured, |(timeout, _)| timeout);
        let elapsed = seen.elapsed.min(TICK + TIMER_SLACK);
        let allowance = seen.round_trip + slack(seen.timer_lag);
        let stalled_after = SILENT_AFTER.max(down_after) + allowance;
        self.stalls.observe(seen.streams, elapsed, stalled_after, self.verdict == Verdict::Silent);
        let are_quiet = seen.streams.is_control_waiting && !seen.streams.is_data_heard;
        self.stream_silence = if seen.is_watched && are_quiet {
            self.stream_silence + elapsed
        } else {
            Duration::ZERO
        };
        self.are_streams_down = down_after + allowance <= self.stream_silence;
        if seen.is_heard {
            if self.suspected_at.is_some_and(|at| seen.now.saturating_sub(at) <= WRONG_WITHIN) {
                self.doubled = Some(((2 * timeout).min(down_after), seen.now + DOUBLED_FOR));
            }
            (self.silence, self.watched_silence) = (Duration::ZERO, Duration::ZERO);
            (self.verdict, self.suspected_at) = (Verdict::Alive, None);
            return self.verdict;
        }
        self.silence += elapsed;
        self.watched_silence += if seen.is_watched { elapsed } else { Duration::ZERO };
        let verdict = if SILENT_AFTER.max(down_after + allowance) <= self.silence {
            Verdict::Silent
        } else if down_after + allowance <= self.watched_silence {
            Verdict::Down
        } else if timeout + allowance <= self.watched_silence {
            Verdict::Suspected
        } else {
            return self.verdict;
        };
        if self.verdict == Verdict::Alive {
            self.suspected_at = Some(seen.now);
        }
        self.verdict = self.verdict.max(verdict);
        self.verdict
    }

    /// Whether no connection has had a response for an election timeout.
    fn is_down(&self) -> bool {
        Verdict::Down <= self.verdict
    }

    /// Whether the peer is down, or would be without its responses to calls.
    pub(crate) fn may_have_dead_connections(&self) -> bool {
        self.is_down() || self.are_streams_down
    }

    /// The streams are dialed again, and the new ones get their full time.
    pub(crate) fn note_streams_replaced(&mut self) {
        self.stream_silence = Duration::ZERO;
    }

    /// Whether large messages do not get through, although small ones did.
    pub(crate) fn is_blocked(&self) -> bool {
        self.stalls.is_blocked
    }

    /// The streams that the last tick found stalled.
    pub(crate) fn stalled(&self) -> Stalled {
        self.stalls.stalled
    }

    /// The peer's process has ended, so no suspicion of it was wrong.
    pub(crate) fn confirm_suspicion(&mut self) {
        self.suspected_at = None;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SILENT: Observation = Observation {
        now: Duration::ZERO,
        elapsed: TICK,
        is_heard: false,
        is_watched: true,
        round_trip: Duration::ZERO,
        timer_lag: Duration::ZERO,
        streams: Streams {
            is_control_waiting: false,
            is_data_connected: true,
            is_data_heard: false,
        },
    };
    const HEARD: Observation = Observation { is_heard: true, ..SILENT };

    #[derive(Default)]
    struct Peer {
        detector: Detector,
        config: ConsensusConfig,
        now: Duration,
    }

    impl Peer {
        fn tick(&mut self, seen: Observation) -> bool {
            self.now += seen.elapsed;
            self.detector.observe(Observation { now: self.now, ..seen }, &self.config)
                != Verdict::Alive
        }

        /// Such ticks until it is suspected.
        fn ticks(&mut self, seen: Observation) -> Option<u32> {
            (1..100).find(|_| self.tick(seen))
        }
    }

    #[test]
    fn a_watched_peer_is_suspected_after_the_timeout_and_its_round_trip() {
        assert_eq!(Peer::default().ticks(SILENT), Some(5));
        let far = Observation { round_trip: Duration::from_millis(100), ..SILENT };
        assert_eq!(Peer::default().ticks(far), Some(7));
        assert_eq!(Peer::default().ticks(HEARD), None);
        assert_eq!(Peer::default().ticks(Observation { is_watched: false, ..SILENT }), Some(80));
        let config = ConsensusConfig { liveness_timeout_ms: 0, ..ConsensusConfig::default() };
        assert_eq!(Peer { config, ..Peer::default() }.ticks(SILENT), Some(24));
    }

    #[test]
    fn the_verdict_grows_with_the_silence_and_only_a_response_ends_it() {
        let (mut detector, config) = (Detector::default(), ConsensusConfig::default());
        let verdicts: Vec<_> = (0..80).map(|_| detector.observe(SILENT, &config)).collect();
        let ticks = |verdict| 1 + verdicts.iter().position(|it| *it == verdict).unwrap();
        assert_eq!([Verdict::Suspected, Verdict::Down, Verdict::Silent].map(ticks), [5, 15, 80]);
        let busy = Observation { timer_lag: Duration::from_millis(250), ..SILENT };
        assert_eq!(detector.observe(busy, &config), Verdict::Silent);
        assert_eq!(detector.observe(HEARD, &config), Verdict::Alive);
    }

    #[test]
    fn responses_to_calls_do_not_hide_dead_streams() {
        let streams = Streams { is_control_waiting: true, ..HEARD.streams };
        let calls_only = Observation { streams, ..HEARD };
        let ticks = |peer: &mut Peer, seen| {
            (1..100).find(|_| {
                assert!(!peer.tick(seen), "the peer stays alive");
                peer.detector.may_have_dead_connections()
            })
        };
        let peer = &mut Peer::default();
        assert_eq!(ticks(peer, calls_only), Some(15));
        assert_eq!(ticks(peer, calls_only), Some(1));
        peer.detector.note_streams_replaced();
        assert_eq!(ticks(peer, calls_only), Some(15));
        let data = Streams { is_data_heard: true, ..streams };
        for (other, expected) in [
            (HEARD, None),
            (Observation { streams: data, ..HEARD }, None),
            (Observation { is_watched: false, ..calls_only }, None),
            (Observation { timer_lag: Duration::from_millis(25), ..calls_only }, Some(25)),
        ] {
            assert_eq!(ticks(peer, other), expected, "{other:?}");
        }
    }

    #[test]
    fn a_late_timer_is_no_silence_and_a_busy_node_gets_more_time() {
        let paused = Observation { elapsed: Duration::from_secs(9), ..SILENT };
        assert_eq!(Peer::default().ticks(paused), Some(5));
        let busy = Observation { timer_lag: Duration::from_millis(25), ..SILENT };
        assert_eq!(Peer::default().ticks(busy), Some(15));
    }

    #[test]
    fn a_wrong_suspicion_doubles_the_timeout_up_to_the_lease_for_a_minute() {
        let mut peer = Peer::default();
        for expected in [5, 10, 15, 15] {
            assert_eq!(peer.ticks(SILENT), Some(expected));
            assert!(!peer.tick(HEARD));
        }
        peer.tick(Observation { elapsed: DOUBLED_FOR, ..HEARD });
        assert_eq!(peer.ticks(SILENT), Some(5));
        // This suspicion was right.
        peer.tick(Observation { elapsed: 2 * WRONG_WITHIN, ..HEARD });
        assert_eq!(peer.ticks(SILENT), Some(5));
    }
}
