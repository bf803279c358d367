//! Whether watchers received every acknowledged change, once and in order, and mirror the store.
//!
//! A *run* is what one watcher received from a start to the next. A run that ended early, by choice or by
//! an error that says so, may lack its last changes but no earlier one: a write is missing from it if a
//! later state of the same anchor is there. The last run must have everything. Of a consumer that
//! catches up, which skips states, only the last copy is checked.

use std::collections::{BTreeMap, BTreeSet};

use anchorhold_model::Version;

use super::{Evidence, Findings};
use crate::history::watch::{EventKind, Seen, Watched};
use crate::history::{Action, Operation, Outcome, Row};
use crate::judge::Invariant;

/// Takes all operations first, then what the watchers received.
#[derive(Debug, Default)]
pub struct Watches {
    writes: BTreeMap<u128, Vec<Acknowledged>>,
    /// Every value that a client tried to write.
    values: BTreeSet<u64>,
    runs: BTreeMap<u32, Run>,
    /// The errors that made watchers start again.
    restarts: BTreeMap<String, u64>,
    findings: Findings,
}

#[derive(Clone, Copy, Debug)]
struct Acknowledged {
    client: u32,
    start_ns: u64,
    end_ns: u64,
    /// `None` for a deletion.
    value: Option<u64>,
    version: Option<Version>,
}

#[derive(Debug, Default)]
struct Run {
    only_even: bool,
    synced_ns: Option<u64>,
    anchors: BTreeMap<u128, Followed>,
}

/// What one run received of one anchor.
#[derive(Debug)]
struct Followed {
    last: (EventKind, Row),
    values: BTreeSet<u64>,
}

impl Watches {
    /// Takes an operation.
    pub fn add(&mut self, operation: &Operation) {
        let Operation { client, start_ns, end_ns, .. } = *operation;
        let (id, value) = match operation.action {
            Action::Create { value, .. } => (None, Some(value)),
            Action::Update { id, value, .. } => (Some(id), Some(value)),
            Action::Delete { id, .. } => (Some(id), None),
            Action::Get { .. }
            | Action::List { .. }
            | Action::Count
            | Action::Nearest { .. }
            | Action::GetMap { .. }
            | Action::View { .. }
            | Action::Resolve { .. } => return,
        };
        self.values.extend(value);
        let (id, version) = match operation.outcome {
            Outcome::Written { id, version } => (Some(id), version),
            Outcome::Deleted => (id, None),
            Outcome::Found { .. }
            | Outcome::Absent
            | Outcome::Mismatch { .. }
            | Outcome::Rows { .. }
            | Outcome::Failed { .. }
            | Outcome::Unknown { .. } => return,
        };
        if let Some(id) = id {
            let write = Acknowledged { client, start_ns, end_ns, value, version };
            self.writes.entry(id).or_default().push(write);
        }
    }

    /// Takes what a watcher received, in its order.
    pub fn add_watched(&mut self, Watched { watcher, at_ns, what }: Watched) {
        match what {
            Seen::Start { only_even, after } => {
                if let Some(reason) = after {
                    *self.restarts.entry(reason).or_default() += 1;
                }
                if let Some(run) = self.runs.insert(watcher, Run { only_even, ..Run::default() }) {
                    self.check_complete(watcher, &run, false);
                }
            }
            Seen::Synced => self.runs.entry(watcher).or_default().synced_ns = Some(at_ns),
            Seen::Event(kind, row) => self.add_event(watcher, at_ns, kind, row),
            Seen::Copy(rows) => {
                let kept = |row| Followed { last: (EventKind::Existing, row), values: [].into() };
                let anchors = rows.into_iter().map(|row| (row.id, kept(row)));
                self.runs.entry(watcher).or_default().anchors = anchors.collect();
            }
            Seen::End(store) => {
                let run = self.runs.remove(&watcher).unwrap_or_default();
                self.check_complete(watcher, &run, true);
                self.check_mirror(watcher, &run, &store);
            }
        }
    }

    /// What was found.
    pub fn finish(mut self) -> Findings {
        for (watcher, run) in std::mem::take(&mut self.runs) {
            self.check_complete(watcher, &run, false);
            let text = || format!("watcher {watcher} could not read the store in the end");
            self.findings.leave_open(Invariant::WatchMirrorEqual, text);
        }
        for (reason, count) in self.restarts {
            self.findings.notes.push(format!("watchers started again after {reason}: {count}"));
        }
        self.findings
    }

    fn add_event(&mut self, watcher: u32, at_ns: u64, kind: EventKind, row: Row) {
        let run = self.runs.entry(watcher).or_default();
        let last = run.anchors.get(&row.id).map(|followed| followed.last);
        let is_meant = self.values.contains(&row.value) && run.wants(row.value);
        let is_late = kind == EventKind::Existing && run.synced_ns.is_some();
        self.findings.check(Invariant::WatchOrdered, 1);
        if !is_meant || is_late || !may_follow(last, kind, row) {
            let before = last.map_or("nothing".to_owned(), |(kind, row)| describe(kind, row));
            let (id, now) = (row.id, describe(kind, row));
            let text = format!("watcher {watcher} received of {id:032x} {now} after {before}");
            let evidence = Evidence { client: None, start_ns: at_ns, end_ns: at_ns, text: now };
            self.findings.violate(Invariant::WatchOrdered, || text, || vec![evidence]);
        }
        let new = || Followed { last: (kind, row), values: BTreeSet::new() };
        let followed = run.anchors.entry(row.id).or_insert_with(new);
        followed.last = (kind, row);
        followed.values.extend((!kind.removes()).then_some(row.value));
    }

    /// Writes that began before the run had all existing anchors may be part of those.
    fn check_complete(&mut self, watcher: u32, run: &Run, is_last: bool) {
        let Some(synced_ns) = run.synced_ns else { return };
        for (id, writes) in &self.writes {
            let followed = run.anchors.get(id);
            for write in writes.iter().filter(|write| synced_ns < write.start_ns) {
                let (is_there, is_passed) = match (write.value, followed) {
                    (Some(value), _) if !run.wants(value) => continue,
                    // Whether the anchor passed the filter then is left to the mirror.
                    (None, _) if run.only_even => continue,
                    (_, None) => (false, false),
                    (None, Some(it)) => (it.last.0 == EventKind::Deleted, false),
                    (Some(value), Some(it)) => {
                        let is_passed = write.version.is_some_and(|own| own <= it.last.1.version);
                        (it.values.contains(&value), is_passed)
                    }
                };
                self.findings.check(Invariant::WatchComplete, u64::from(is_there));
                if !is_there && (is_last || is_passed) {
                    let what =
                        write.value.map_or("deletion".to_owned(), |it| format!("value {it}"));
                    let text = format!("watcher {watcher} never received the {what} of {id:032x}");
                    let Acknowledged { client, start_ns, end_ns, .. } = *write;
                    let evidence = Evidence { client: Some(client), start_ns, end_ns, text: what };
                    self.findings.violate(Invariant::WatchComplete, || text, || vec![evidence]);
                }
            }
        }
    }

    fn check_mirror(&mut self, watcher: u32, run: &Run, store: &[Row]) {
        let kept = run.anchors.values().filter(|followed| !followed.last.0.removes());
        let mirror: BTreeMap<u128, Row> = kept.map(|it| (it.last.1.id, it.last.1)).collect();
        let store: BTreeMap<u128, Row> = store.iter().map(|row| (row.id, *row)).collect();
        let ids: BTreeSet<&u128> = mirror.keys().chain(store.keys()).collect();
        self.findings.check(Invariant::WatchMirrorEqual, 1 + ids.len() as u64);
        for id in ids.into_iter().filter(|id| mirror.get(id) != store.get(id)) {
            let text = || {
                let [own, true_one] = [&mirror, &store].map(|rows| {
                    rows.get(id).map_or("nothing".to_owned(), |row| format!("value {}", row.value))
                });
                format!("watcher {watcher} holds {own} under {id:032x}, the store {true_one}")
            };
            self.findings.violate(Invariant::WatchMirrorEqual, text, Vec::new);
        }
    }
}

impl Run {
    fn wants(&self, value: u64) -> bool {
        !self.only_even || value.is_multiple_of(2)
    }
}

/// Whether an event may come after the last one of its anchor.
fn may_follow(last: Option<(EventKind, Row)>, kind: EventKind, row: Row) -> bool {
    match last {
        // The existing anchors may lack one that was removed while they were read.
        None => kind != EventKind::Updated,
        Some((EventKind::Deleted | EventKind::Expired, _)) => false,
        Some((EventKind::Left, last)) => kind == EventKind::Entered && last.version < row.version,
        // A removal carries the state before it, which shows a missed update.
        Some((_, last)) if kind.removes() => last == row,
        Some((_, last)) => kind == EventKind::Updated && last.version < row.version,
    }
}

fn describe(kind: EventKind, Row { version, value, .. }: Row) -> String {
    format!("{kind:?} with value {value} of version {}-{}", version.incarnation, version.revision)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::history::Served;
    use crate::history::watch::EventKind::{Created, Deleted, Existing, Updated};

    /// The anchor with the value `n` at revision `n`.
    fn row(n: u64) -> Row {
        Row { id: 7, version: Version { incarnation: 1, revision: n }, value: n, distance_m: 0.0 }
    }

    /// Violations of completeness, order and the mirror, if the values 1 to 3 were written. Without a
    /// store the run ends early.
    fn broken(events: &[(EventKind, u64)], store: Option<&[u64]>) -> [u64; 3] {
        let mut watches = Watches::default();
        for value in 1..=3 {
            watches.add(&Operation {
                client: 0,
                start_ns: 10,
                end_ns: 11,
                resolved: false,
                served: Served::default(),
                action: Action::Update { request: 0, id: 7, value, expected: None },
                outcome: Outcome::Written { id: 7, version: Some(row(value).version) },
            });
        }
        let start = Seen::Start { only_even: false, after: None };
        let events = events.iter().map(|(kind, n)| Seen::Event(*kind, row(*n)));
        let end =
            store.map_or(start.clone(), |it| Seen::End(it.iter().copied().map(row).collect()));
        for what in [start, Seen::Synced].into_iter().chain(events).chain([end]) {
            watches.add_watched(Watched { watcher: 0, at_ns: 1, what });
        }
        let findings = watches.finish();
        [Invariant::WatchComplete, Invariant::WatchOrdered, Invariant::WatchMirrorEqual]
            .map(|invariant| findings.count(invariant))
    }

    #[test]
    fn a_gap_a_repeat_and_a_wrong_mirror_are_each_found() {
        let [one, two, three] = [(Created, 1), (Updated, 2), (Updated, 3)];
        assert_eq!(broken(&[one, two, three], Some(&[3])), [0, 0, 0]);
        assert_eq!(broken(&[one, three], Some(&[3])), [1, 0, 0]);
        assert_eq!(broken(&[one, two, two, three], Some(&[3])), [0, 1, 0]);
        assert_eq!(broken(&[one, three, two], Some(&[3])), [0, 1, 1]);
        assert_eq!(broken(&[one, two], Some(&[3])), [1, 0, 1]);
        assert_eq!(broken(&[one, two, three], Some(&[])), [0, 0, 1]);
        assert_eq!(broken(&[(Existing, 1), two, three], Some(&[3])), [0, 1, 0], "after the sync");
    }

    #[test]
    fn the_copy_of_a_consumer_must_equal_the_store() {
        let differences = |copy: &[u64], store: &[u64]| {
            let mut watches = Watches::default();
            let [copy, store] = [copy, store].map(|it| it.iter().copied().map(row).collect());
            for what in [Seen::Copy(copy), Seen::End(store)] {
                watches.add_watched(Watched { watcher: 0, at_ns: 1, what });
            }
            watches.finish().count(Invariant::WatchMirrorEqual)
        };
        assert_eq!(differences(&[3], &[3]), 0);
        assert_eq!(
            [differences(&[2], &[3]), differences(&[2], &[]), differences(&[], &[3])],
            [1; 3]
        );
    }

    #[test]
    fn a_run_that_ends_early_may_lack_only_its_last_changes() {
        assert_eq!(broken(&[(Created, 1)], None), [0, 0, 0]);
        assert_eq!(broken(&[(Created, 1), (Updated, 3)], None), [1, 0, 0]);
        assert_eq!(broken(&[(Deleted, 1)], None), [1, 0, 0]);
        assert_eq!(broken(&[(Created, 1), (Deleted, 2)], None), [1, 1, 0]);
    }
}
