//! Notices that this process did not run: it was stopped, swapped out, or its machine was suspended.
//! Pure.
//!
//! The log's writer did not run either, so for a grace period the log counts as not stalled. A pause of
//! all nodes then moves no leader. No safety depends on this.

use std::time::Duration;

use crate::config::ConsensusConfig;
use crate::health::liveness::TICK;

/// The grace period, in heartbeat intervals.
const GRACE_HEARTBEATS: u32 = 3;

/// The pauses of this process.
#[derive(Default)]
pub(super) struct Pauses {
    /// The shortest gap that is a pause.
    gap_min: Duration,
    grace: Duration,
    /// When the process was last seen running; `None` before the first tick.
    ran_at: Option<Duration>,
    resumed_at: Option<Duration>,
}

impl Pauses {
    pub(super) fn new(config: &ConsensusConfig) -> Self {
        let grace = GRACE_HEARTBEATS * Duration::from_millis(config.heartbeat_ms);
        let gap_ms = config.election_timeout_ms_min.min(config.log_stall_ms) / 2;
        let gap_min = Duration::from_millis(gap_ms);
        Self { gap_min: gap_min.max(3 * TICK), grace, ran_at: None, resumed_at: None }
    }

    /// Notes that the process runs. To be called every [`TICK`].
    pub(super) fn tick(&mut self, now: Duration) {
        let ran_at = self.ran_at.unwrap_or(now);
        self.ran_at = Some(now.max(ran_at));
        // Grace periods do not follow each other at once: the disk of a starved node may stall too.
        let is_due = self.resumed_at.is_none_or(|at| 2 * self.grace <= now.saturating_sub(at));
        if is_due && self.gap_min <= now.saturating_sub(ran_at) {
            self.resumed_at = Some(now);
        }
    }

    /// Whether a pause has just ended. The caller may be the first task that runs after it.
    pub(super) fn is_in_grace(&mut self, now: Duration) -> bool {
        if self.ran_at.is_some() {
            self.tick(now);
        }
        self.resumed_at.is_some_and(|at| now.saturating_sub(at) < self.grace)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Whether each of these times, in milliseconds, is in a grace period, after a tick at 0.
    fn graces<const N: usize>(times_ms: [u64; N]) -> [bool; N] {
        let mut pauses = Pauses::new(&ConsensusConfig::default());
        pauses.tick(Duration::ZERO);
        times_ms.map(|ms| pauses.is_in_grace(Duration::from_millis(ms)))
    }

    #[test]
    fn a_pause_is_followed_by_one_grace_period() {
        assert_eq!(graces([50, 200, 400]), [false; 3]);
        assert_eq!(graces([2_000, 2_200, 2_400, 2_450]), [true, true, true, false]);
    }

    #[test]
    fn a_starved_node_is_not_in_grace_all_the_time() {
        assert_eq!(graces([300, 600, 900, 1_200]), [true, true, false, true]);
    }

    #[test]
    fn a_slow_start_is_no_pause() {
        let mut pauses = Pauses::new(&ConsensusConfig::default());
        assert!(![1, 9].map(Duration::from_secs).into_iter().any(|at| pauses.is_in_grace(at)));
    }
}
