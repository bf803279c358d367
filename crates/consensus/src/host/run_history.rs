//! Where and when a data directory has run. Pure.
//!
//! That tells a move from a copy when both run in clusters of their own: a copy was started while its
//! original ran.

use anchorhold_model::Timestamp;
use serde::{Deserialize, Serialize};

/// Runs that are remembered, at most.
const RUNS_MAX: usize = 100;

/// The runs of a directory, the oldest first. The last one is this process.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct RunHistory(Vec<Run>);

#[derive(Clone, Debug, Serialize, Deserialize)]
struct Run {
    address: String,
    start_time: Timestamp,
    /// It ran at least until then.
    end_time: Timestamp,
}

impl RunHistory {
    /// Adds a run at a peer address. Restarts in one place do not make it forget a move.
    pub fn start(&mut self, address: &str, now: Timestamp) {
        if RUNS_MAX <= self.0.len() {
            let pairs =
                self.0.windows(2).enumerate().filter(|(_, it)| it[0].address == it[1].address);
            let pause = |pair: &[Run]| pair[1].start_time.0.saturating_sub(pair[0].end_time.0);
            match pairs.min_by_key(|(_, pair)| pause(pair)).map(|(index, _)| index) {
                Some(index) => self.0[index].end_time = self.0.remove(index + 1).end_time,
                None => drop(self.0.remove(0)),
            }
        }
        self.0.push(Run { address: address.to_owned(), start_time: now, end_time: now });
    }

    /// Notes that the last run goes on.
    pub fn extend_to(&mut self, now: Timestamp) {
        if let Some(run) = self.0.last_mut() {
            run.end_time = now;
        }
    }

    /// The first start after the last run at an address.
    pub(super) fn move_time(&self, from: &str) -> Option<Timestamp> {
        self.0.iter().rev().take_while(|run| run.address != from).last().map(|run| run.start_time)
    }

    /// `None` for a time before the history begins.
    pub(super) fn was_running(&self, time: Timestamp) -> Option<bool> {
        let was_running = self.0.last()?.start_time <= time
            || self.0.iter().any(|run| (run.start_time..=run.end_time).contains(&time));
        (was_running || self.0.first()?.start_time <= time).then_some(was_running)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn history(runs: &[(&str, u64, u64)]) -> RunHistory {
        let mut history = RunHistory::default();
        for (address, start, end) in runs {
            history.start(address, Timestamp(*start));
            history.extend_to(Timestamp(*end));
        }
        history
    }

    #[test]
    fn a_directory_is_a_copy_if_its_original_ran_when_it_first_started_elsewhere() {
        let time = history(&[("a", 0, 10), ("b", 20, 30), ("c", 90, 90)]).move_time("a").unwrap();
        assert!(history(&[("a", 0, 10)]).was_running(time).unwrap(), "it runs still");
        assert!(
            history(&[("a", 0, 25), ("a", 95, 95)]).was_running(time).unwrap(),
            "it has rebooted since"
        );
        assert!(
            !history(&[("a", 0, 15), ("a", 40, 99)]).was_running(time).unwrap(),
            "an old machine"
        );
        assert_eq!(history(&[("a", 40, 99)]).was_running(time), None, "it was upgraded later");
    }

    #[test]
    fn any_number_of_restarts_keeps_the_time_of_a_move_and_the_longest_pauses() {
        let mut runs = vec![("a", 0, 10), ("b", 20, 30)];
        runs.extend((100..1_000).map(|time| ("b", time, time)));
        let restarted = history(&runs);
        assert_eq!((restarted.0.len(), restarted.move_time("a")), (RUNS_MAX, Some(Timestamp(20))));
        assert!(
            restarted.was_running(Timestamp(100)).unwrap()
                && !restarted.was_running(Timestamp(50)).unwrap()
        );
        assert_eq!(history(&[("a", 0, 0), ("b", 0, 0)].repeat(RUNS_MAX)).0.len(), RUNS_MAX);
    }
}
