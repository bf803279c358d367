//! Whether a log holds, after a power cut, what its node had relied on: [`Invariant::PromisesKept`].
//!
//! A group that the log does not name is not judged: its replica may have left in the last moment. But
//! not all of them leave, for every node follows the catalog. Nor is a node judged whose files a fault has spoilt.
//!
//! Not here: asking the node before and after (`fault`).

use super::Invariant;
use super::timeline::Story;
use crate::checker::{Evidence, Findings};
use crate::control::Promise;
use crate::events::{FaultEvent, LogRecovery};
use crate::scenario::FaultKind;

/// Judges every log that was opened after a power cut.
pub(super) fn judge(story: &Story, findings: &mut Findings) {
    for (at_ns, LogRecovery { node, promised, recovered }) in &story.log_recoveries {
        if story.faults.values().any(|fault| fault.asked_ns < *at_ns && spoils(fault, node)) {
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
}

/// Whether a fault may have taken from a node's log what was durable. A power cut damages the state alone.
fn spoils(fault: &FaultEvent, node: &String) -> bool {
    let is = |kind: FaultKind| fault.fault == kind.row().name;
    is(FaultKind::Wipe) && fault.nodes.contains(node)
        || !is(FaultKind::PowerLoss) && fault.damaged.contains(node)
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
    use crate::events::{Event, EventKind};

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
}
