//! How far the scrub has come, as JSON in the file `scrub`, so that a restart postpones no round.

use std::path::Path;
use std::time::Duration;

use anchorhold_model::Timestamp;
use anchorhold_storage::replace_file;
use serde::{Deserialize, Serialize};

const FILE: &str = "scrub";
/// Only this much of a key is kept: a whole one would name an anchor after its erasure.
const KEY_PREFIX_BYTES: usize = 12;
/// A round may take at least this long before it is overdue.
const ROUND_TIME_MIN: Duration = Duration::from_secs(24 * 60 * 60);

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct ScrubProgress {
    /// When the last round ended, or the node first ran.
    completed: Timestamp,
    /// Where a round that has begun goes on in the state.
    pub(super) next_key: Vec<u8>,
}

impl ScrubProgress {
    pub(super) fn completed_at(completed: Timestamp) -> Self {
        Self { completed, next_key: Vec::new() }
    }

    /// Returns `None` if the file is missing or damaged, or the clock was set back behind its time.
    pub(super) fn read(data_dir: &Path, now: Timestamp) -> Option<Self> {
        let read: Self = serde_json::from_slice(&std::fs::read(data_dir.join(FILE)).ok()?).ok()?;
        (read.completed <= now).then_some(read)
    }

    pub(super) fn write(&self, data_dir: &Path) -> std::io::Result<()> {
        replace_file(&data_dir.join(FILE), &serde_json::to_vec(self)?)
    }

    pub(super) fn advance(&mut self, key: &[u8]) {
        self.next_key = key[..key.len().min(KEY_PREFIX_BYTES)].to_vec();
    }

    pub(super) fn age(&self, now: Timestamp) -> Duration {
        Duration::from_millis(now.0.saturating_sub(self.completed.0))
    }

    /// By how much the round is late, which may take three times as long as reading the disk once.
    pub(super) fn overdue(&self, now: Timestamp, pause: Duration, reading: Duration) -> Duration {
        let allowed = reading.saturating_mul(3).max(ROUND_TIME_MIN);
        self.age(now).saturating_sub(pause).saturating_sub(allowed)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_round_is_overdue_after_its_pause_and_a_day_or_three_readings() {
        let hours = |count: u64| Duration::from_secs(count * 3_600);
        for (age, reading, overdue) in [(30, 0, 0), (31, 8, 1), (36, 10, 0), (40, 10, 4)] {
            let progress = ScrubProgress::completed_at(Timestamp(0));
            let found = progress.overdue(Timestamp(age * 3_600_000), hours(6), hours(reading));
            assert_eq!(found, hours(overdue), "after {age} hours");
        }
    }

    #[test]
    fn the_position_is_read_back_without_a_whole_id() {
        let dir = tempfile::tempdir().unwrap();
        let mut progress = ScrubProgress::completed_at(Timestamp(5));
        progress.advance(&[2; 18]);
        progress.write(dir.path()).unwrap();
        assert_eq!(progress.next_key, [2; 12]);
        assert_eq!(ScrubProgress::read(dir.path(), Timestamp(5)), Some(progress));
        assert_eq!(ScrubProgress::read(dir.path(), Timestamp(4)), None);
    }
}
