//! Whether a node that ended by itself had a reason to.
//!
//! A node may end over what a fault did to it: an error of its disk, damage to its files, a
//! failpoint. The report names the fault then. Whoever ends without such a reason, by a panic or over
//! a disk that nobody broke, has broken [`Invariant::NodesRunOn`]. So has one that ends with an error
//! when it is told to stop.
//!
//! Not here: seeing it end and starting it again (`run::watch`).

use super::timeline::Story;
use super::{FinalState, Invariant};
use crate::checker::{Evidence, Findings};
use crate::events::{FailoverEvent, FaultEvent};
use crate::scenario::{FaultKind, Row};

/// A node whose process ended by itself.
#[derive(Clone, Debug)]
pub(super) struct Death {
    pub(super) at_ns: u64,
    pub(super) node: String,
    pub(super) how: String,
}

/// How long after its heal a fault may still end a node: it starts again then, and reads all that it
/// has.
const AFTER_NS: u64 = 60_000_000_000;

/// Judges every death. Returns those that a fault explains, for people.
pub(super) fn judge(story: &Story, state: &FinalState, findings: &mut Findings) -> Vec<String> {
    // etcd has no shards, and nobody watches its processes.
    if !state.shards.is_empty() {
        findings.check(Invariant::NodesRunOn, state.nodes.len() as u64);
    }
    let mut explained = Vec::new();
    for death in &story.deaths {
        let text = format!("node {} ended by itself: {}", death.node, death.how);
        let mut faults = story.faults.values().rev();
        if let Some((fault, why)) = faults.find_map(|one| Some((one, reason(one, death)?))) {
            explained.push(format!("{text}; fault {} ({}): {why}", fault.id, fault.fault));
            continue;
        }
        let is_killed = |failover: &FailoverEvent| failover.killed.as_ref() == Some(&death.node);
        if death.how.contains("at the failpoint failover.") && story.failovers().any(is_killed) {
            explained.push(format!("{text}; it was to end halfway through a recovery"));
            continue;
        }
        let (start_ns, end_ns) = (death.at_ns, death.at_ns);
        let evidence = || vec![Evidence { client: None, start_ns, end_ns, text: text.clone() }];
        findings.violate(
            Invariant::NodesRunOn,
            || format!("{text}; no fault explains it"),
            evidence,
        );
    }
    explained
}

/// Why a fault may have ended a node; `None` if it cannot have.
fn reason(fault: &FaultEvent, death: &Death) -> Option<&'static str> {
    let until_ns = fault.healed_ns.map_or(u64::MAX, |ns| ns.saturating_add(AFTER_NS));
    let is_named = |nodes: &[String]| nodes.contains(&death.node);
    if !(fault.asked_ns..=until_ns).contains(&death.at_ns) || !is_named(&fault.nodes) {
        return None;
    }
    let kind = Row::named(&fault.fault).map(|row| row.kind);
    if death.how.contains(VALUE_FILE)
        && !matches!(kind, Some(FaultKind::BitFlip | FaultKind::TornTail))
    {
        return None;
    }
    let damage = is_named(&fault.damaged).then_some("its files were damaged");
    damage.or_else(|| kind?.ends_node().filter(|_| !has_panicked(&death.how)))
}

/// Part of the exit message of a node that has lost a synced file, which no crash or power cut explains.
const VALUE_FILE: &str = "the file of a long value";

/// Part of the path of the state engine's source, as its panics name it.
const STATE_ENGINE: &str = "/sled-";

/// Whether a node ended by a panic that no error of its disk excuses. The state engine's are none: it
/// may find no way to open what a node left that ended while it wrote, and the next start then builds
/// the state anew.
fn has_panicked(how: &str) -> bool {
    match how.split_once("panicked at ") {
        Some((_, panic)) => {
            let place = panic.split_once(": ").map_or(panic, |(place, _)| place);
            !place.contains(STATE_ENGINE)
        }
        // A released build aborts after a panic, whether or not its words are known.
        None => how.contains("SIGABRT"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::events::{Canary, Event, EventKind, FaultStage};

    const SECOND_NS: u64 = 1_000_000_000;

    /// A node dies at some second; b1 was hit from the fifth to the eighth.
    #[track_caller]
    fn check(fault: &str, damaged: &[&str], died: (&str, u64), unexplained: u64) {
        check_end("exit code 70", fault, damaged, died, unexplained);
    }

    #[track_caller]
    fn check_end(how: &str, fault: &str, damaged: &[&str], died: (&str, u64), unexplained: u64) {
        let fault = FaultEvent {
            id: 1,
            fault: fault.to_owned(),
            target: "node=b1".to_owned(),
            nodes: vec!["b1".to_owned()],
            node_ids: Vec::new(),
            damaged: damaged.iter().map(|node| (*node).to_owned()).collect(),
            stage: FaultStage::Healed,
            asked_ns: 5 * SECOND_NS,
            applied_ns: Some(5 * SECOND_NS),
            healed_ns: Some(8 * SECOND_NS),
            canary: Canary::Took,
            detail: String::new(),
        };
        let (node, at_s) = died;
        let death = EventKind::NodeDied { node: node.to_owned(), how: how.to_owned() };
        let events = [
            Event { t_ns: 8 * SECOND_NS, kind: EventKind::Fault(fault) },
            Event { t_ns: at_s * SECOND_NS, kind: death },
        ];
        let mut findings = Findings::default();
        let notes = judge(&Story::of(&events), &FinalState::default(), &mut findings);
        assert_eq!(findings.count(Invariant::NodesRunOn), unexplained, "{notes:?}");
        assert_eq!(notes.len() as u64, 1 - unexplained, "it is told either way");
    }

    #[test]
    fn only_a_fault_that_hit_the_node_and_gave_it_a_reason_explains_its_end() {
        for kind in ["disk_write_error", "disk_sync_error", "crash_at"] {
            check(kind, &[], ("b1", 6), 0);
        }
        for kind in ["kill", "pause", "isolate", "clock_jump", "disk_full", "disk_stall"] {
            check(kind, &[], ("b1", 6), 1);
        }
        check("disk_sync_error", &[], ("a1", 6), 1);
        check("disk_sync_error", &[], ("b1", 4), 1);
        check("disk_sync_error", &[], ("b1", 9), 0);
        check("disk_sync_error", &[], ("b1", 69), 1);
    }

    #[test]
    fn a_panic_is_explained_by_damage_alone() {
        let panic = "signal: 6 (SIGABRT): thread 'main' panicked at src/lib.rs:1:1: no";
        for panic in
            [panic, "exit status: 101: thread 'a' panicked at a.rs:1:1:", "signal: 6 (SIGABRT)"]
        {
            check_end(panic, "disk_sync_error", &[], ("b1", 6), 1);
            check_end(panic, "disk_sync_error", &["b1"], ("b1", 6), 0);
        }
    }

    #[test]
    fn the_state_engine_may_panic_over_what_a_node_left_that_ended_over_its_disk() {
        let panic = "signal: 6 (SIGABRT): thread 'main' panicked at \
                     registry/src/sled-0.34.7/src/pagecache/mod.rs:1:1: no page";
        check_end(panic, "disk_sync_error", &[], ("b1", 9), 0);
        check_end(panic, "kill", &[], ("b1", 9), 1);
        let ours = "signal: 6 (SIGABRT): thread 'main' panicked at src/a.rs:1:1: in /sled-0.34.7";
        check_end(ours, "disk_sync_error", &[], ("b1", 9), 1);
    }

    #[test]
    fn no_crash_explains_a_lost_file_of_a_long_value() {
        let how = "exit status: 70: the file of a long value is missing or fails its checksum";
        check_end(how, "power_loss", &["b1"], ("b1", 9), 1);
        check_end(how, "crash_at", &[], ("b1", 9), 1);
        check_end(how, "bit_flip", &["b1"], ("b1", 9), 0);
    }

    #[test]
    fn a_power_cut_explains_an_end_only_where_it_damaged_the_state() {
        check("power_loss", &["b1"], ("b1", 9), 0);
        check("power_loss", &["c1"], ("b1", 9), 1);
        check("power_loss", &[], ("b1", 9), 1);
    }
}
