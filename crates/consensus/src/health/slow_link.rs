//! Decides whether this node's network link is slow. Pure.
//!
//! A slow round trip does not say which end is at fault, or whether the network is. So a round trip
//! counts only beyond what the peer measures to its other peers, and beyond what the timer lags of both
//! nodes explain. The link is slow if most peers of the region, and at least two, are slow to reach.
//! Where all links are alike, or the machines are short of CPU, no node blames its link.
//!
//! Not here: measuring (`worker::probe`), transferring leaders (`policy`).

use std::time::Duration;

use crate::health::liveness::Delays;
use crate::health::window::Window;

/// A probe waits about this often for its turn on a CPU, on each node.
const WAITS_PER_PROBE: u32 = 4;
/// One probe counts for at most this many thresholds: about a TCP retransmission, by default.
const CAP_THRESHOLDS: u32 = 8;

/// The mean round trips to the peers of this region, each with what that peer reports.
pub(crate) struct RegionLinks {
    threshold: Duration,
    links: Vec<(Duration, Delays)>,
}

impl RegionLinks {
    /// Leaves out the peers that were not measured for a whole window.
    pub(crate) fn new<'a>(
        threshold: Duration,
        peers: impl Iterator<Item = (&'a Window, Delays)>,
    ) -> Self {
        let measured = peers.filter(|(window, _)| window.is_full());
        let cap = CAP_THRESHOLDS * threshold;
        Self { threshold, links: measured.map(|(window, peer)| (window.mean(cap), peer)).collect() }
    }

    /// The median round trip; of two middle ones the shorter.
    pub(crate) fn median(&self) -> Option<Duration> {
        let mut means: Vec<Duration> = self.links.iter().map(|(mean, _)| *mean).collect();
        means.sort_unstable();
        means.get(means.len().checked_sub(1)? / 2).copied()
    }

    /// Whether the link of this node, with that mean timer lag, is slow.
    pub(crate) fn is_slow(&self, timer_lag: Duration) -> bool {
        let is_slow = |(mean, peer): &&(Duration, Delays)| {
            let waits = timer_lag.saturating_add(peer.timer_lag).saturating_mul(WAITS_PER_PROBE);
            peer.round_trip.is_some_and(|usual| {
                self.threshold < mean.saturating_sub(waits).saturating_sub(usual.saturating_mul(2))
            })
        };
        let slow = self.links.iter().filter(is_slow).count();
        2 <= slow && self.links.len() < 2 * slow
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const fn ms(count: u64) -> Duration {
        Duration::from_millis(count)
    }

    /// So many probes, 250 ms apart, whose round trips repeat the pattern.
    fn window(probes: u64, pattern_ms: &[u64]) -> Window {
        let mut window = Window::default();
        for (probe, took_ms) in (0..probes).zip(pattern_ms.iter().cycle()) {
            window.push(ms(250 * probe), ms(*took_ms));
        }
        window
    }

    /// The verdict from each peer's pattern, if all peers report these figures.
    fn is_slow(patterns_ms: &[&[u64]], usual_ms: u64, (own_lag_ms, lag_ms): (u64, u64)) -> bool {
        let windows: Vec<Window> = patterns_ms.iter().map(|pattern| window(40, pattern)).collect();
        let peer = Delays { timer_lag: ms(lag_ms), round_trip: Some(ms(usual_ms)) };
        RegionLinks::new(ms(30), windows.iter().map(|one| (one, peer))).is_slow(ms(own_lag_ms))
    }

    #[test]
    fn delay_or_loss_towards_most_peers_is_a_slow_link() {
        assert!(is_slow(&[&[50], &[50]], 1, (0, 0)));
        let lossy: &[u64] = &[1, 1, 1, 1, 200];
        assert!(is_slow(&[lossy, lossy, &[1]], 1, (0, 0)));
        assert!(!is_slow(&[&[25], &[25]], 1, (0, 0)));
    }

    #[test]
    fn slow_peers_are_not_this_nodes_fault() {
        assert!(!is_slow(&[&[100], &[1]], 1, (0, 0)));
        assert!(!is_slow(&[&[100]], 1, (0, 0)));
        assert!(!is_slow(&[&[100], &[100], &[1], &[1]], 1, (0, 0)));
        assert!(!is_slow(&[&[100], &[100]], 100, (0, 0)), "all links are alike");
    }

    #[test]
    fn a_shortage_of_cpu_is_no_slow_link() {
        assert!(!is_slow(&[&[100], &[100]], 1, (20, 0)));
        assert!(!is_slow(&[&[100], &[100]], 1, (0, 20)));
    }

    #[test]
    fn an_outlier_or_a_short_measurement_decides_nothing() {
        let mut outlier = [1; 20];
        outlier[7] = 999;
        assert!(!is_slow(&[&outlier, &outlier], 1, (0, 0)));
        let short = window(19, &[100]);
        assert_eq!(
            RegionLinks::new(ms(30), [(&short, Delays::default())].into_iter()).median(),
            None
        );
    }
}
