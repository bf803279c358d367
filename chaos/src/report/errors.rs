//! The operations that failed or went unanswered: which, why, and what that means for the verdict.

use std::collections::BTreeMap;
use std::fmt::Write as _;

use serde::{Deserialize, Serialize};

use super::text::{escaped, grouped};
use super::{Report, Verdict, WorkloadSummary};

/// What ended with an error.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum ErrorKind {
    /// A read that is sent to one chosen node and to no other.
    SingleNodeRead,
    /// Any other read.
    Read,
    /// A write that certainly had no effect.
    RejectedWrite,
    /// A write whose outcome its client did not learn in time.
    UnansweredWrite,
}

/// How often operations of one kind ended for one reason.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ErrorCount {
    /// Which operations.
    pub kind: ErrorKind,
    /// The reason, as the API names it; the gRPC code if there is none.
    pub reason: String,
    /// How many.
    pub count: u64,
}

impl ErrorKind {
    /// Its name for people.
    pub fn name(self) -> &'static str {
        match self {
            Self::SingleNodeRead => "reads at one chosen node",
            Self::Read => "reads",
            Self::RejectedWrite => "rejected writes",
            Self::UnansweredWrite => "unanswered writes",
        }
    }

    /// Why such an error breaks no guarantee by itself.
    pub fn explanation(self) -> &'static str {
        match self {
            Self::SingleNodeRead => {
                "The harness sends these to one node on purpose and tries no other. They must fail \
                 while that node is down or too far behind; an application's client would move on."
            }
            Self::Read => "They returned no data, so they returned nothing wrong.",
            Self::RejectedWrite => "The client was told that nothing was written.",
            Self::UnansweredWrite => {
                "Nothing was acknowledged, so either outcome is allowed. Each is sent again with \
                 its request id, and a run passes only if every outcome is found out."
            }
        }
    }
}

impl ErrorCount {
    /// The errors of all workloads, by kind and reason.
    pub fn of_all(workloads: &[WorkloadSummary]) -> Vec<Self> {
        let mut counts = BTreeMap::new();
        for error in workloads.iter().flat_map(|workload| &workload.errors) {
            *counts.entry((error.kind, error.reason.clone())).or_default() += error.count;
        }
        Self::listed(&counts)
    }

    pub(crate) fn listed(counts: &BTreeMap<(ErrorKind, String), u64>) -> Vec<Self> {
        let one = |((kind, reason), count): (&(ErrorKind, String), &u64)| Self {
            kind: *kind,
            reason: reason.clone(),
            count: *count,
        };
        counts.iter().map(one).collect()
    }
}

/// The page's section; empty if nothing failed.
pub(super) fn section(report: &Report) -> String {
    let total = report.totals.failed + report.totals.unknown;
    if total == 0 {
        return String::new();
    }
    let meaning = if report.verdict == Verdict::Pass {
        "This run passed with them: a fault may cost availability, but no answer was wrong and no \
         budget was missed."
    } else {
        "They do not decide the verdict by themselves: its reasons are at the top of the page."
    };
    format!(
        "<h2>Errors</h2><div class=\"card scroll\"><p>{} of {} operations failed or went unanswered. {meaning}</p>{}</div>",
        grouped(total),
        grouped(report.totals.operations),
        table(&ErrorCount::of_all(&report.workloads))
    )
}

fn table(errors: &[ErrorCount]) -> String {
    if errors.is_empty() {
        return "<p class=\"soft\">Run <code>anchorhold chaos check</code> on this run to list them by reason.</p>".to_owned();
    }
    let mut rows = String::new();
    for of_kind in errors.chunk_by(|one, other| one.kind == other.kind) {
        let reasons = of_kind.iter().map(|error| {
            format!("{} × <code>{}</code>", grouped(error.count), escaped(&error.reason))
        });
        let (kind, reasons) = (of_kind[0].kind, reasons.collect::<Vec<_>>().join("<br>"));
        let (name, why) = (kind.name(), kind.explanation());
        // Writing to a string cannot fail.
        let _ = write!(rows, "<tr><td>{name}</td><td>{reasons}</td><td>{why}</td></tr>");
    }
    format!(
        "<table><tr><th>operations</th><th>errors</th><th>why this is allowed</th></tr>{rows}</table>"
    )
}
