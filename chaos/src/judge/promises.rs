//! Whether a log holds, after a power cut, what its node had relied on: [`Invariant::PromisesKept`].
//!
//! A group that the log does not name is not judged: its replica may have left in the last moment. But
//! not all of them leave, for every node follows the catalog. Nor is a node judged whose log a fault may have spoilt.
//!
//! Not here: asking the node before and after (`fault`).

use super::Invariant;
use super::timeline::Story;
use crate::checker::{Evidence, Findings};
use crate::control::Promise;
use crate::events::{Canary, FaultEvent, LogRecovery};
use crate::scenario::FaultKind;

/// Judges every log that was opened after a power cut.
pub(super) fn judge(story: &Story, findings: &mut Findings) {
    let mut spoilt = Vec::new();
    for (at_ns, LogRecovery { node, promised, recovered }) in &story.log_recoveries {
        if is_spoilt(story, node, *at_ns) {
            spoilt.push((node, "another fault may have damaged its log"));
            continue;
        }
        let of_unnamed = recovered.is_empty().then_some(&Promise { term: 0, log_end: 0 });
        for (group, promised) in promised {
            let Some(recovered) = recovered.get(group).or(of_unnamed) else { continue };
            findings.check(Invariant::PromisesKept, 1);
            let Some(breach) = breach(*promised, *recovered) else { continue };
            let text = format!("node {node}, shard {group}: {breach}");
            let (start_ns, end_ns) = (*at_ns, *at_ns);
            let evidence = || vec![Evidence { client: None, start_ns, end_ns, text: text.clone() }];
            findings.violate(Invariant::PromisesKept, || text.clone(), evidence);
        }
    }
    let unread = story.unread_logs.iter().map(|(_, log)| (&log.node, log.why.as_str()));
    let left_out: Vec<_> = unread.chain(spoilt).collect();
    if let Some((node, why)) = left_out.first() {
        let (name, count) = (Invariant::PromisesKept, left_out.len());
        let all = story.unread_logs.len() + story.log_recoveries.len();
        findings.notes.push(format!(
            "{name}: {count} of {all} logs were not compared after a power cut; {node}: {why}"
        ));
    }
}

/// Whether something should have been compared: a node lost its power, and no fault explains why its
/// log was not looked at.
pub(super) fn is_testable(story: &Story) -> bool {
    let is_due = |cut: &FaultEvent, node: &String| {
        let healed_ns = cut.healed_ns.unwrap_or(u64::MAX);
        let is_excused = story.unread_logs.iter().any(|(at_ns, log)| {
            log.is_excused && log.node == *node && (cut.asked_ns..=healed_ns).contains(at_ns)
        });
        !is_excused && !is_spoilt(story, node, healed_ns)
    };
    let mut cuts = story.faults.values().filter(|fault| took(fault, FaultKind::PowerLoss));
    cuts.any(|cut| cut.nodes.iter().any(|node| is_due(cut, node)))
}

/// Whether a node's log, opened at `at_ns` after a power cut, may lack what was durable.
///
/// A wipe counts only after the cut: a process promises nothing of the disk of another. Damage to the log
/// counts until the next wipe, for it may stay in its file and cost entries at any later start. A power
/// cut damages the state alone.
fn is_spoilt(story: &Story, node: &String, at_ns: u64) -> bool {
    let faults = || {
        story.faults.values().filter(|fault| fault.asked_ns < at_ns && fault.nodes.contains(node))
    };
    let last_ns =
        |kind| faults().filter(|fault| took(fault, kind)).map(|fault| fault.asked_ns).max();
    let (cut_ns, wiped_ns) = (last_ns(FaultKind::PowerLoss), last_ns(FaultKind::Wipe));
    faults().any(|fault| {
        let is_spared = story.spared_logs.get(&fault.id).is_some_and(|all| all.contains(node));
        let damages = !is(fault, FaultKind::PowerLoss) && fault.damaged.contains(node);
        let asked_ns = Some(fault.asked_ns);
        let is_since_cut = cut_ns < asked_ns && (damages || is(fault, FaultKind::Wipe));
        is_since_cut || (damages && !is_spared && wiped_ns < asked_ns)
    })
}

fn is(fault: &FaultEvent, kind: FaultKind) -> bool {
    fault.fault == kind.row().name
}

fn took(fault: &FaultEvent, kind: FaultKind) -> bool {
    is(fault, kind) && fault.canary == Canary::Took
}

fn breach(promised: Promise, recovered: Promise) -> Option<String> {
    let Promise { term, log_end } = recovered;
    if term < promised.term {
        Some(format!("it had voted in term {}, and came back in term {term}", promised.term))
    } else if log_end < promised.log_end {
        Some(format!("it had applied {} entries, and came back with {log_end}", promised.log_end))
    } else {
        None
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::events::{Event, EventKind, FaultStage, UnreadLog};

    /// Violations, if term 3 and 10 entries were promised of `s1.1` and this is found.
    fn violations(group: &str, term: u64, log_end: u64) -> u64 {
        let kind = EventKind::LogRecovered(LogRecovery {
            node: "b1".to_owned(),
            promised: [("s1.1".to_owned(), Promise { term: 3, log_end: 10 })].into(),
            recovered: [(group.to_owned(), Promise { term, log_end })].into(),
        });
        let mut findings = Findings::default();
        judge(&Story::of(&[Event { t_ns: 1, kind }]), &mut findings);
        findings.count(Invariant::PromisesKept)
    }

    #[test]
    fn a_log_may_hold_more_than_was_promised_and_never_less() {
        assert_eq!(violations("s1.1", 3, 10), 0);
        assert_eq!(violations("s1.1", 4, 12), 0);
        assert_eq!(violations("s1.1", 2, 12), 1);
        assert_eq!(violations("s1.1", 4, 9), 1);
        assert_eq!(violations("s2.1", 0, 0), 0);
    }

    /// Faults that hit `b1` one after the other, numbered from 1, and are healed at 100 ns.
    fn faults(kinds: &[&str]) -> Story {
        let event = |(id, kind): (u32, &&str)| {
            let nodes = vec!["b1".to_owned()];
            let fault = FaultEvent {
                id,
                fault: (*kind).to_owned(),
                target: String::new(),
                damaged: if *kind == "wipe" { Vec::new() } else { nodes.clone() },
                nodes,
                node_ids: Vec::new(),
                stage: FaultStage::Healed,
                asked_ns: id.into(),
                applied_ns: Some(id.into()),
                healed_ns: Some(100),
                canary: Canary::Took,
                detail: String::new(),
            };
            Event { t_ns: 100, kind: EventKind::Fault(fault) }
        };
        Story::of(&(1..).zip(kinds).map(event).collect::<Vec<_>>())
    }

    #[test]
    fn only_damage_that_can_be_in_the_log_exempts_a_node() {
        let spoils = |story: &Story| is_spoilt(story, &"b1".to_owned(), 99);
        assert!(!spoils(&faults(&["power_loss", "power_loss"])));
        assert!(!spoils(&faults(&["wipe", "power_loss"])));
        assert!(spoils(&faults(&["power_loss", "wipe"])));
        assert!(!spoils(&faults(&["bit_flip", "wipe", "power_loss"])));
        assert!(spoils(&faults(&["wipe", "bit_flip", "power_loss"])));
        let mut story = faults(&["bit_flip", "power_loss"]);
        assert!(spoils(&story));
        story.spared_logs.insert(1, vec!["b1".to_owned()]);
        assert!(!spoils(&story));
    }

    #[test]
    fn a_power_cut_must_be_compared_unless_a_fault_was_in_the_way() {
        assert!(!is_testable(&faults(&["wipe"])));
        assert!(is_testable(&faults(&["power_loss"])));
        assert!(!is_testable(&faults(&["bit_flip", "power_loss"])));
        for is_excused in [false, true] {
            let mut story = faults(&["power_loss"]);
            let (node, why) = ("b1".to_owned(), "no answer".to_owned());
            story.unread_logs.push((99, UnreadLog { node, why, is_excused }));
            assert_eq!(is_testable(&story), !is_excused);
            let mut findings = Findings::default();
            judge(&story, &mut findings);
            assert!(findings.notes[0].ends_with("b1: no answer"), "{findings:?}");
        }
    }
}
