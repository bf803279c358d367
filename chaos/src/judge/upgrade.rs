//! Judges a run that upgrades nodes: whether they could be rolled back, and whether clients noticed.
//!
//! Not here: upgrading (`run::commands::upgrade`).

use super::Invariant;
use crate::checker::Findings;
use crate::report::{ErrorCount, ErrorKind, WorkloadSummary};

/// Part of the error with which a release refuses the data of a later one.
const NEWER_FORMAT: &str = "has data format";

/// What the previous release made of an upgraded node's data.
#[derive(Clone, Debug)]
pub(super) struct RollbackCheck {
    pub(super) node: String,
    pub(super) is_finalized: bool,
    pub(super) error: Option<String>,
}

impl RollbackCheck {
    fn violation(&self) -> Option<String> {
        let node = &self.node;
        match (self.is_finalized, &self.error) {
            (false, None) => None,
            (true, Some(error)) if error.contains(NEWER_FORMAT) => None,
            (false, Some(error)) => Some(format!("{node} cannot be rolled back: {error}")),
            (true, _) => Some(format!("the previous release does not refuse the format of {node}")),
        }
    }
}

/// Judges nothing in a run without an upgrade.
pub(super) fn judge(
    checks: &[RollbackCheck],
    workloads: &[WorkloadSummary],
    findings: &mut Findings,
) {
    if checks.is_empty() {
        return;
    }
    findings.check(Invariant::RollbackUntilFinalized, checks.len() as u64);
    for text in checks.iter().filter_map(RollbackCheck::violation) {
        findings.violate(Invariant::RollbackUntilFinalized, || text, Vec::new);
    }
    let operations = workloads.iter().map(|workload| workload.totals.operations).sum();
    findings.check(Invariant::UpgradeKeepsServing, operations);
    for ErrorCount { kind, reason, count } in ErrorCount::of_all(workloads) {
        if kind != ErrorKind::SingleNodeRead {
            let text = || format!("{count} {}: {reason}", kind.name());
            findings.violate(Invariant::UpgradeKeepsServing, text, Vec::new);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::report::{Spread, Totals};

    /// The violations of the two invariants.
    fn violations(is_finalized: bool, error: Option<&str>, failed: ErrorKind) -> [u64; 2] {
        let error = error.map(str::to_owned);
        let check = RollbackCheck { node: "a1".to_owned(), is_finalized, error };
        let workload = WorkloadSummary {
            name: "set-1".to_owned(),
            totals: Totals::default(),
            writes: Spread::default(),
            reads: Spread::default(),
            is_whole: true,
            errors: vec![ErrorCount { kind: failed, reason: "NO_LEADER".to_owned(), count: 3 }],
        };
        let mut findings = Findings::default();
        judge(&[check], &[workload], &mut findings);
        [Invariant::RollbackUntilFinalized, Invariant::UpgradeKeepsServing]
            .map(|invariant| findings.count(invariant))
    }

    #[test]
    fn the_previous_release_refuses_the_data_only_once_it_is_finalized_and_no_call_fails() {
        let (newer, allowed) = (Some("a1 has data format 3"), ErrorKind::SingleNodeRead);
        assert_eq!(violations(false, None, allowed), [0, 0]);
        assert_eq!(violations(true, newer, allowed), [0, 0]);
        assert_eq!(violations(false, newer, allowed), [1, 0]);
        assert_eq!(violations(true, None, allowed), [1, 0]);
        assert_eq!(violations(true, Some("a row is damaged"), allowed), [1, 0]);
        assert_eq!(violations(false, None, ErrorKind::RejectedWrite), [0, 1]);
    }
}
