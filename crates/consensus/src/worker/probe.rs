//! Probes peers: marks those that stay silent as suspected, and notices a slow link of this node.
//!
//! A node *watches* the other voters of the groups in which it votes, and the nodes that a call waits
//! for. Every response is a sign of life, so a watched node gets a probe only after a tick
//! without one, and every 250 ms to measure the round trip. At most one probe to a peer is in flight.
//! The round trips to all nodes of the region are measured too. The data stream of
//! every peer is probed once a second (`streams`).
//!
//! Invariant: no read and no acknowledgement depends on a probe.
//!
//! Not here: the timeout (`health::liveness`), what is slow (`health::slow_link`), replacing
//! leaders (`election`).

mod streams;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use anchorhold_model::NodeId;
use futures::FutureExt as _;
use tokio::task::JoinHandle;

use self::streams::StreamProbes;
use crate::health::liveness::{Delays, Detector, LAG_CAP, Observation, TICK, TIMER_SLACK, slack};
use crate::health::slow_link::RegionLinks;
use crate::health::starvation::{Starvation, usual_lag};
use crate::health::window::{SPAN, Window};
use crate::host::registry::Registry;
use crate::transport::Peer;

/// Time between two measurements of a round trip.
const ROUND: Duration = Duration::from_millis(250);
/// A probe that takes longer met an outage, and measures nothing.
const PROBE_TIMEOUT: Duration = Duration::from_secs(1);
/// How long a node stays watched after the last reason for it.
const WATCHED_FOR: Duration = Duration::from_secs(10);
/// A tick that is this late follows a pause of the process, which says nothing about its load.
const PAUSE_MIN: Duration = Duration::from_secs(2);

/// The round trip of a probe, and the peer's delays.
type Probed = (Duration, Delays);

/// What is known of one peer.
#[derive(Default)]
struct Target {
    detector: Detector,
    watched_until: Duration,
    /// Whether its round trip counts for the verdict on this node's link.
    is_measured: bool,
    probe: Option<JoinHandle<Option<Probed>>>,
    round_trips: Window,
    delays: Option<Delays>,
    delays_at: Duration,
    starvation: Starvation,
    is_starved: bool,
    streams: StreamProbes,
}

/// One run of the timer.
#[derive(Clone, Copy)]
struct Tick {
    now: Duration,
    elapsed: Duration,
    /// Whether a [`ROUND`] has passed.
    is_round: bool,
    /// This node's timer lag: the mean, or that of the last ticks if it is greater.
    timer_lag: Duration,
}

/// Probes peers, for ever.
pub(crate) async fn keep(registry: Arc<Registry>) {
    let clock = &registry.parts().seams.clock;
    let mut targets: BTreeMap<NodeId, Target> = BTreeMap::new();
    let (mut lags, mut recent_lag) = (Window::default(), Duration::ZERO);
    let (mut before, mut round_at) = (clock.monotonic(), Duration::ZERO);
    let mut starvation = Starvation::default();
    loop {
        tokio::time::sleep(TICK).await;
        let now = clock.monotonic();
        let elapsed = now.saturating_sub(std::mem::replace(&mut before, now));
        registry.fitness().tick(now);
        let mean_lag = note_lag(&mut lags, now, elapsed);
        // The mean takes seconds to follow a sudden shortage of CPU.
        recent_lag = (3 * recent_lag + elapsed.saturating_sub(TICK + TIMER_SLACK).min(LAG_CAP)) / 4;
        let timer_lag = mean_lag.max(recent_lag);
        let tick = Tick { now, elapsed, is_round: round_at <= now, timer_lag };
        let peers = registry.peers().all();
        if tick.is_round {
            round_at = now + ROUND;
            targets.retain(|node, _| peers.contains_key(node));
            judge_link(&registry, &mut targets, mean_lag);
            let usual = judge_starvation(&mut targets, now, timer_lag);
            if starvation.observe(now, mean_lag, usual) {
                registry.fitness().note_starved();
            }
        }
        let mut lag_max = timer_lag;
        for (node, peer) in &peers {
            let target = targets.entry(*node).or_default();
            target.tick(&registry, peer, tick);
            if now < target.watched_until && !peer.is_lost() {
                lag_max = lag_max.max(target.excused_lag());
            }
        }
        registry.fitness().set_slack(slack(timer_lag), slack(lag_max));
    }
}

/// Takes in the time since the previous tick. Returns the mean timer lag.
fn note_lag(lags: &mut Window, now: Duration, elapsed: Duration) -> Duration {
    if elapsed < PAUSE_MIN {
        lags.push(now, elapsed.saturating_sub(TICK + TIMER_SLACK));
    }
    lags.mean(LAG_CAP)
}

/// Chooses the peers to measure, and reports this node's delays and whether its link is slow.
fn judge_link(registry: &Registry, targets: &mut BTreeMap<NodeId, Target>, timer_lag: Duration) {
    let threshold = Duration::from_millis(registry.parts().config.slow_link_ms);
    let catalog = registry.catalog().borrow().clone();
    let region = |node: &NodeId| catalog.nodes.get(node).map(|record| &record.region);
    let own = region(&registry.identity().node_id).filter(|_| !threshold.is_zero());
    for (node, target) in targets.iter_mut() {
        target.is_measured = own.is_some() && region(node) == own;
    }
    let measured = targets.values().filter(|target| target.is_measured);
    let measured = measured.filter_map(|target| Some((&target.round_trips, target.delays?)));
    let links = RegionLinks::new(threshold, measured);
    registry.fitness().set_delays(Delays { timer_lag, round_trip: links.median() });
    if links.is_slow(timer_lag) {
        registry.fitness().note_slow_link();
    }
}

/// Decides which peers are starved. Returns the usual timer lag of this node and those that it probes.
fn judge_starvation(
    targets: &mut BTreeMap<NodeId, Target>,
    now: Duration,
    own_lag: Duration,
) -> Duration {
    let probed = targets.values().filter(|it| it.is_measured || now < it.watched_until);
    // A peer without a recent report may be as busy as can be.
    let lags = probed.map(|it| if now < it.delays_at + SPAN { it.timer_lag() } else { LAG_CAP });
    let usual = usual_lag(lags.chain([own_lag]).collect());
    for target in targets.values_mut() {
        target.is_starved = target.starvation.observe(now, target.timer_lag(), usual);
    }
    usual
}

impl Target {
    /// The timer lag that lengthens timeouts. A starved peer gets no more time, so its leaders are replaced
    /// even if it cannot transfer them.
    fn excused_lag(&self) -> Duration {
        if self.is_starved { Duration::ZERO } else { self.timer_lag() }
    }

    /// The timer lag that the peer last reported.
    fn timer_lag(&self) -> Duration {
        self.delays.unwrap_or_default().timer_lag.min(LAG_CAP)
    }

    /// Updates the peer's suspicion, and sends a probe if one is due.
    fn tick(&mut self, registry: &Registry, peer: &Arc<Peer>, tick: Tick) {
        let Tick { now, elapsed, .. } = tick;
        let config = &registry.parts().config;
        self.collect_probe(now);
        if peer.liveness().take_watched() {
            self.watched_until = now + WATCHED_FOR;
        }
        let is_watched = now < self.watched_until;
        let timer_lag = tick.timer_lag.max(self.excused_lag());
        peer.liveness().set_slack(slack(timer_lag));
        let round_trip = self.round_trips.mean(PROBE_TIMEOUT);
        if !round_trip.is_zero() {
            peer.liveness().set_round_trip(round_trip);
        }
        let peers = registry.peers();
        let streams = peer.take_streams();
        let zone_of = |node| Some(registry.catalog().borrow().nodes.get(&node)?.zone.clone());
        let is_heard = peers.judge(peer, zone_of, |is_heard| {
            let seen =
                Observation { now, elapsed, is_heard, is_watched, round_trip, timer_lag, streams };
            (self.detector.observe(seen, config), self.detector.is_blocked())
        });
        peer.reconnect(self.detector.stalled());
        self.streams.probe_data(peer, now, streams.is_data_heard);
        self.streams.replace_dead(peers, peer, &mut self.detector);
        if peer.refuses() {
            return self.detector.confirm_suspicion();
        }
        // A request may go without a response, but a probe only on a stalled stream.
        let is_probed = is_watched
            || self.is_measured
            || streams.is_control_waiting
            || self.streams.is_quiet(now);
        let is_due = is_watched && !is_heard || tick.is_round && is_probed;
        if is_due && self.probe.is_none() {
            let (peer, clock) = (Arc::clone(peer), Arc::clone(&registry.parts().seams.clock));
            self.probe = Some(tokio::spawn(async move {
                let sent = clock.monotonic();
                let response = peer.probe(PROBE_TIMEOUT).await?;
                let round_trip = clock.monotonic().saturating_sub(sent);
                let (delays, rest) = postcard::take_from_bytes(&response).ok()?;
                if let Ok(applied) = postcard::from_bytes(rest) {
                    peer.liveness().catalog_index.set(applied);
                }
                Some((round_trip, delays))
            }));
        }
    }

    /// Takes in the result of the probe in flight, if it has ended.
    fn collect_probe(&mut self, now: Duration) {
        self.round_trips.expire(now);
        let Some(ended) = self.probe.as_mut().and_then(|probe| probe.now_or_never()) else {
            return;
        };
        self.probe = None;
        if let Ok(Some((round_trip, delays))) = ended {
            if round_trip <= PROBE_TIMEOUT {
                self.round_trips.push(now, round_trip);
            }
            (self.delays, self.delays_at) = (Some(delays), now);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_pause_adds_no_timer_lag_and_a_late_tick_does() {
        let (mut lags, ms) = (Window::default(), Duration::from_millis);
        assert_eq!(note_lag(&mut lags, ms(50), TICK), ms(0));
        assert_eq!(note_lag(&mut lags, ms(4_050), ms(4_000)), ms(0));
        assert_eq!(note_lag(&mut lags, ms(4_202), ms(152)), ms(50));
    }
}
