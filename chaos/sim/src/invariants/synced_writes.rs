//! No failover loses a write that any earlier last sync time has covered.
//!
//! The reported time may fall again, as after a restart. So the highest one counts, and not the failover's own.

use crate::history::{ABSENT, Action, History};

/// Judges the last read of each anchor against its writes that were acknowledged before `synced_us`. No
/// anchor was deleted. Returns how many writes that covers.
///
/// # Errors
/// The first write that is lost.
pub fn check(history: &History, synced_us: u64) -> Result<usize, String> {
    let mut covered = 0;
    for (known, operations) in history.anchors.iter().zip(history.by_anchor()) {
        let reads = operations.iter().filter(|it| it.action == Action::Read);
        let last = reads.max_by_key(|read| read.start_us);
        let found = last.map(|read| read.version).filter(|version| *version != ABSENT);
        let writes = operations.iter().filter(|it| it.action == Action::Write);
        for write in writes.filter(|write| write.end_us < synced_us) {
            if found < Some(write.version) {
                return Err(format!(
                    "synced write: anchor {}: the last sync time was once {synced_us} and covered \
                     {write:?}, but after the failover there is {last:?}",
                    known.id
                ));
            }
            covered += 1;
        }
    }
    Ok(covered)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::history::Operation;

    #[test]
    fn only_a_write_after_the_highest_time_may_be_lost() {
        let judged = |found: u64, synced_us: u64| {
            let mut history = History::default();
            let anchor = history.anchor("a", (0.0, 0.0));
            let done = [(Action::Write, 10, 1), (Action::Write, 20, 2), (Action::Read, 90, found)];
            history.operations.extend(done.map(|(action, end_us, version)| Operation {
                anchor,
                action,
                start_us: end_us - 1,
                end_us,
                version,
                value: version,
            }));
            check(&history, synced_us).ok()
        };
        assert_eq!([judged(2, 21), judged(1, 20), judged(ABSENT, 10)], [Some(2), Some(1), Some(0)]);
        assert_eq!([judged(1, 21), judged(ABSENT, 11)], [None, None]);
    }
}
