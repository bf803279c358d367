//! Decides whether one node is far shorter of CPU than most. Pure.
//!
//! A node that swaps or is throttled has a timer lag that its peers do not have. When most nodes are
//! busy, none counts as starved, because moving leaders would only add to the load.

use std::time::Duration;

/// A smaller timer lag is no starvation.
const LAG_MIN: Duration = Duration::from_millis(100);
/// A starved node has this many times the usual timer lag.
const LAG_RATIO: u32 = 8;
/// How long that must last. The reports of the other nodes catch up with a common overload meanwhile.
const STARVED_AFTER: Duration = Duration::from_secs(4);

/// The timer lag that a majority of these nodes does not exceed.
pub(crate) fn usual_lag(mut lags: Vec<Duration>) -> Duration {
    lags.sort_unstable();
    lags.get(lags.len() / 2).copied().unwrap_or_default()
}

/// Since when the timer lag of one node has stood out.
#[derive(Default)]
pub(crate) struct Starvation(Option<Duration>);

impl Starvation {
    /// Takes in the node's timer lag, and returns whether the node is starved.
    pub(crate) fn observe(&mut self, now: Duration, lag: Duration, usual: Duration) -> bool {
        let stands_out = LAG_MIN.max(LAG_RATIO * usual) < lag;
        self.0 = stands_out.then(|| self.0.unwrap_or(now));
        self.0.is_some_and(|since| since + STARVED_AFTER <= now)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_first_node_is_starved_only_if_most_are_far_faster_for_some_seconds() {
        for (lags_ms, expected_s) in [
            (&[250, 1, 20][..], Some(4)),
            (&[250, 250, 1, 1, 1], Some(4)),
            (&[90, 0, 0], None),
            (&[250, 60, 40], None),
            (&[250, 250, 1], None),
            (&[250, 250, 1, 1], None),
            (&[250, 1], None),
        ] {
            let lags = Vec::from_iter(lags_ms.iter().copied().map(Duration::from_millis));
            let (mut node, own, usual) = (Starvation::default(), lags[0], usual_lag(lags));
            let starved_s = (0..9).find(|now| node.observe(Duration::from_secs(*now), own, usual));
            assert_eq!(starved_s, expected_s, "{lags_ms:?}");
            assert!(!node.observe(Duration::from_secs(9), usual, usual));
        }
    }
}
