//! The promises to an app: its maps read back whole, hidden anchors stay hidden, resolves are right.
//!
//! An anchor's map is a register. A read must find a write that was sent before the read ended, and that
//! no acknowledged write had replaced before the read began.
//!
//! Not here: whether the anchors themselves are there (`Presence`).

use std::collections::{BTreeMap, BTreeSet};

use super::failover::evidence;
use super::version_order::id_text;
use super::{Evidence, Findings};
use crate::history::app::{DAMAGED_MAP, NO_MAP, sees};
use crate::history::{Action, Operation, Outcome, Row};
use crate::judge::Invariant;

/// The largest error of a trusted pose in the rendered scene, in meters.
const POSE_ERROR_M_MAX: f64 = 0.05;

/// Takes the operations of the workload `app`.
#[derive(Debug, Default)]
pub struct App {
    maps: BTreeMap<u128, Map>,
    /// The value of each anchor whose create was acknowledged.
    values: BTreeMap<u128, u64>,
    /// Anchors whose deletion was asked for.
    deleted: BTreeSet<u128>,
    /// Views of an anchor that came without its value. Its create may be recorded later.
    unvalued: Vec<(u128, Operation)>,
    findings: Findings,
}

#[derive(Debug, Default)]
struct Map {
    /// By request id.
    writes: BTreeMap<u128, Step>,
    reads: Vec<Step>,
    /// When the last read began that was answered, also by "no such anchor".
    read_ns: u64,
}

/// A write or a read of a map.
#[derive(Clone, Copy, Debug)]
struct Step {
    value: u64,
    start_ns: u64,
    /// The end of time if the outcome is unknown.
    end_ns: u64,
    /// Whether it was answered, and no failover may have undone that.
    is_certain: bool,
}

impl App {
    /// Takes the next operation, in the order of the record. A failover may have undone one in doubt.
    pub fn add(&mut self, operation: &Operation, is_in_doubt: bool) {
        let Operation { start_ns, end_ns, .. } = *operation;
        let step = |value| Step { value, start_ns, end_ns, is_certain: !is_in_doubt };
        match (&operation.action, &operation.outcome) {
            (Action::Create { value, .. }, Outcome::Written { id, .. }) => {
                self.values.insert(*id, *value);
            }
            (Action::Delete { id, .. }, _) => {
                self.deleted.insert(*id);
            }
            (Action::Update { request, id, value, .. }, outcome) => {
                let writes = &mut self.maps.entry(*id).or_default().writes;
                if outcome.is_acknowledged() {
                    writes.insert(*request, step(*value));
                } else if is_in_doubt || matches!(outcome, Outcome::Unknown { .. }) {
                    let open = Step { end_ns: u64::MAX, is_certain: false, ..step(*value) };
                    writes.insert(*request, open);
                }
            }
            (Action::GetMap { id }, outcome) if outcome.is_answer() => {
                let map = self.maps.entry(*id).or_default();
                map.read_ns = map.read_ns.max(start_ns);
                if let Outcome::Found { value, .. } = outcome {
                    map.reads.push(step(*value));
                }
            }
            (Action::View { .. }, Outcome::Rows { rows, .. }) => {
                for row in rows {
                    match row.value {
                        0 => self.unvalued.push((row.id, operation.clone())),
                        value => self.check_view(row.id, value, operation),
                    }
                }
            }
            (Action::Resolve { id }, Outcome::Rows { rows, .. }) => {
                rows.iter().for_each(|row| self.check_resolve(*id, row, operation));
            }
            _ => {}
        }
    }

    fn check_view(&mut self, id: u128, value: u64, view: &Operation) {
        self.findings.check(Invariant::HiddenStaysHidden, 1);
        if !sees(view.client, value) {
            let text = || format!("user {} saw the hidden anchor {}", view.client, id_text(id));
            self.findings.violate(Invariant::HiddenStaysHidden, text, || vec![evidence(view)]);
        }
    }

    fn check_resolve(&mut self, id: u128, result: &Row, resolve: &Operation) {
        self.findings.check(Invariant::ResolvesRight, 1);
        let is_right = result.id == id && result.distance_m <= POSE_ERROR_M_MAX;
        if !is_right {
            let (asked, found, error_m) = (id_text(id), id_text(result.id), result.distance_m);
            let text = || format!("a resolve of {asked} trusted {found}, {error_m:.3} m off");
            self.findings.violate(Invariant::ResolvesRight, text, || vec![evidence(resolve)]);
        }
    }

    /// Says what was found.
    pub fn finish(mut self) -> Findings {
        for (id, view) in std::mem::take(&mut self.unvalued) {
            if let Some(value) = self.values.get(&id).copied() {
                self.check_view(id, value, &view);
            }
        }
        for (id, map) in &self.maps {
            map.check(*id, &mut self.findings);
            let is_unread = |write: &Step| write.is_certain && map.read_ns < write.end_ns;
            if !self.deleted.contains(id) && map.writes.values().any(is_unread) {
                let text = || format!("the last map of {} was not read back", id_text(*id));
                self.findings.leave_open(Invariant::MapsWhole, text);
            }
        }
        self.findings
    }
}

impl Map {
    fn check(&self, id: u128, findings: &mut Findings) {
        let created = Step { value: NO_MAP, start_ns: 0, end_ns: 0, is_certain: true };
        let writes = || self.writes.values().chain([&created]);
        for read in &self.reads {
            findings.check(Invariant::MapsWhole, 1);
            let replaces = |later: &Step, write: &Step| {
                later.is_certain && write.end_ns < later.start_ns && later.end_ns < read.start_ns
            };
            let explains = |write: &Step| {
                write.value == read.value
                    && write.start_ns <= read.end_ns
                    && !(read.is_certain && writes().any(|later| replaces(later, write)))
            };
            if writes().any(explains) {
                continue;
            }
            let found = match read.value {
                DAMAGED_MAP => "a damaged map",
                NO_MAP => "no map after one was acknowledged",
                _ => "a map that was replaced, or never stored there",
            };
            let steps = self.writes.values().map(|write| write.evidence("write"));
            findings.violate(
                Invariant::MapsWhole,
                || format!("a read of {} finds {found}", id_text(id)),
                || steps.chain([read.evidence("read")]).collect(),
            );
        }
    }
}

impl Step {
    fn evidence(&self, verb: &str) -> Evidence {
        let text = match self.value {
            NO_MAP => format!("{verb}: no map"),
            value => format!("{verb}: map {value}"),
        };
        let end_ns = if self.end_ns == u64::MAX { self.start_ns } else { self.end_ns };
        Evidence { client: None, start_ns: self.start_ns, end_ns, text }
    }
}

#[cfg(test)]
mod tests {
    use anchorhold_model::Version;

    use super::*;
    use crate::history::{Position, Served, ViewedBy};

    const ID: u128 = 7;

    fn operation(client: u32, at_ns: u64, action: Action, outcome: Outcome) -> Operation {
        let (start_ns, end_ns, served) = (10 * at_ns, 10 * at_ns + 5, Served::default());
        Operation { client, start_ns, end_ns, resolved: false, served, action, outcome }
    }

    fn write(at_ns: u64, value: u64, outcome: Outcome) -> Operation {
        let action = Action::Update { request: at_ns.into(), id: ID, value, expected: None };
        operation(0, at_ns, action, outcome)
    }

    fn written(at_ns: u64, value: u64) -> Operation {
        write(at_ns, value, Outcome::Written { id: ID, version: None })
    }

    fn read(value: u64) -> Operation {
        let found = Outcome::Found { version: Version::default(), value };
        operation(0, 9, Action::GetMap { id: ID }, found)
    }

    fn rows(id: u128, value: u64, distance_m: f64) -> Outcome {
        Outcome::Rows { rows: vec![Row { id, value, distance_m, ..Row::NOTHING }], complete: true }
    }

    /// Judges operations, each with whether it is in doubt.
    fn judge(operations: impl IntoIterator<Item = (Operation, bool)>) -> Findings {
        let mut app = App::default();
        operations.into_iter().for_each(|(one, is_in_doubt)| app.add(&one, is_in_doubt));
        app.finish()
    }

    #[test]
    fn a_read_must_find_the_last_acknowledged_map_or_one_whose_outcome_is_open() {
        let unknown = Outcome::Unknown { reason: String::new() };
        let refused = Outcome::Failed { reason: String::new() };
        let cases = [
            ((written(2, 12), false), vec![12]),
            ((written(2, NO_MAP), false), vec![NO_MAP]),
            ((written(2, 12), true), vec![11, 12]),
            ((write(2, 12, unknown), false), vec![11, 12]),
            ((write(2, 12, refused), false), vec![11]),
        ];
        for (second, allowed) in cases {
            for value in [11, 12, 13, NO_MAP, DAMAGED_MAP] {
                let found = judge([(written(1, 11), false), second.clone(), (read(value), false)]);
                assert_eq!(found.is_clean(), allowed.contains(&value), "{value} after {second:?}");
            }
        }
    }

    #[test]
    fn a_map_that_was_never_read_back_is_no_pass() {
        let found = judge([(written(1, 11), false)]);
        assert!(found.broken.is_empty() && found.open.len() == 1, "{found:?}");
    }

    #[test]
    fn a_user_sees_public_anchors_those_of_the_group_and_the_own_ones() {
        let position = Position { latitude_deg: 0.0, longitude_deg: 0.0, height_m: 0.0 };
        // Of user 0: private, shared and public. User 2 is in the same group.
        for (value, expected) in
            [(3, [true, false, false]), (4, [true, false, true]), (5, [true; 3])]
        {
            for shown_value in [value, 0] {
                let is_allowed = [0, 1, 2].map(|user| {
                    let view = Action::View { by: ViewedBy::Watch };
                    let view = operation(user, 1, view, rows(ID, shown_value, 0.0));
                    let create =
                        Action::Create { request: 1, item: 0, value, position, expire_ns: None };
                    let create =
                        operation(0, 1, create, Outcome::Written { id: ID, version: None });
                    judge([(view, true), (create, false)]).is_clean()
                });
                assert_eq!(is_allowed, expected, "anchor {value}");
            }
        }
    }

    #[test]
    fn a_trusted_pose_is_of_the_anchor_that_was_asked_for_and_near_the_truth() {
        let is_right = |id, error_m| {
            let resolve = operation(0, 1, Action::Resolve { id: ID }, rows(id, 5, error_m));
            judge([(resolve, false)]).is_clean()
        };
        assert!(is_right(ID, 0.01));
        assert!(!is_right(ID, 0.06) && !is_right(ID, f64::NAN) && !is_right(ID + 1, 0.01));
    }
}
