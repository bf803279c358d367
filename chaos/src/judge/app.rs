//! Judges the user's own app: it must run until the faults are over, and then exit with 0.
//!
//! Not here: running it (`run::app`), the workload `app` (`checker::app`).

use std::io::ErrorKind;

use anchorhold_proto::text::counted;
use anyhow::Context as _;

use super::Invariant;
use super::timeline::Story;
use crate::checker::Findings;
use crate::events::Canary;
use crate::report::{AppEnd, AppRecord, Report};
use crate::run::DONE_VARIABLE;
use crate::run_directory::{RunDescription, RunDirectory};

/// What the report gets of an app.
pub(super) struct JudgedApp {
    record: Option<AppRecord>,
    /// What it did, as a sentence's predicate.
    words: String,
}

impl JudgedApp {
    pub(super) fn add_to(self, report: &mut Report) {
        report.summary = format!("{} The app {}.", report.summary, self.words);
        report.app = self.record;
    }
}

/// Returns `None` for a run without an app.
pub(super) fn judge(
    description: &RunDescription,
    directory: &RunDirectory,
    story: &Story,
    findings: &mut Findings,
) -> anyhow::Result<Option<JudgedApp>> {
    if !description.asked.app {
        return Ok(None);
    }
    let record = match std::fs::read(directory.app_file()) {
        Ok(text) => Some(serde_json::from_slice(&text).context("app.json is damaged")?),
        Err(error) if error.kind() == ErrorKind::NotFound => None,
        Err(error) => return Err(error).context("cannot read app.json"),
    };
    let faults = story.faults.values().filter(|fault| fault.canary == Canary::Took);
    let begun_ns: Vec<u64> = faults.map(|fault| fault.asked_ns).collect();
    let mut found = Findings::default();
    let words = decide(record.as_ref(), &begun_ns, &mut found);
    findings.extend(found.of_workload("--app"));
    Ok(Some(JudgedApp { record, words }))
}

/// `begun_ns` has the time at which each fault began.
fn decide(record: Option<&AppRecord>, begun_ns: &[u64], findings: &mut Findings) -> String {
    let invariant = Invariant::AppPasses;
    let mut leave_open = |words: String, advice: &str| {
        findings.leave_open(invariant, || format!("the app {words}{advice}"));
        words
    };
    let Some(record) = record else { return leave_open("left no result".to_owned(), "") };
    let is_late = record.done_ns.is_some_and(|done_ns| done_ns <= record.ended_ns);
    let faults = counted(begun_ns.len() as u64, "fault");
    let when = match begun_ns.iter().filter(|at_ns| **at_ns <= record.ended_ns).count() {
        _ if is_late => format!("after {faults}"),
        0 => "before any fault".to_owned(),
        begun => format!("before the faults were over, when {begun} of {faults} had begun"),
    };
    let words = match record.end {
        AppEnd::Interrupted => return leave_open("was ended with the run".to_owned(), ""),
        AppEnd::Exited { code: 0 } if is_late => {
            findings.check(invariant, 1);
            return format!("ran through {faults} and passed");
        }
        AppEnd::Exited { code: 0 } => {
            let advice = format!("; keep it running until the file ${DONE_VARIABLE} exists");
            return leave_open(format!("exited with 0 {when}"), &advice);
        }
        AppEnd::Exited { code } => format!("exited with {code} {when}"),
        AppEnd::Signalled { signal } => format!("was ended by signal {signal} {when}"),
        AppEnd::Hung { timeout_s } if is_late => format!(
            "did not exit within {timeout_s} s (--app-timeout) after ${DONE_VARIABLE} was created"
        ),
        AppEnd::Hung { timeout_s } => {
            format!("stored no anchor within {timeout_s} s (--app-timeout) of its start")
        }
    };
    findings.check(invariant, 1);
    findings.violate(invariant, || format!("the app {words}"), Vec::new);
    words
}

#[cfg(test)]
mod tests {
    use super::*;

    const PASSED: AppEnd = AppEnd::Exited { code: 0 };
    const HUNG: AppEnd = AppEnd::Hung { timeout_s: 2.0 };

    /// Faults begin at 10 and 20, and are over at 30.
    #[track_caller]
    fn check(end: AppEnd, ended_ns: u64, expected: &str) {
        let done_ns = (25 < ended_ns).then_some(30);
        let record =
            AppRecord { end, ended_ns, done_ns, output: String::new(), output_bytes_omitted: 0 };
        let mut findings = Findings::default();
        let words = decide(Some(&record), &[10, 20], &mut findings);
        let state = match (findings.count(Invariant::AppPasses), findings.open.len()) {
            (0, 0) if findings.checked.contains_key(&Invariant::AppPasses) => "kept",
            (1, 0) => "broken",
            (0, 1) => "open",
            _ => panic!("{findings:?}"),
        };
        assert!(format!("{state}: {words}").starts_with(expected), "{state}: {words}");
    }

    #[test]
    fn only_an_app_that_outlasts_the_faults_passes() {
        check(PASSED, 31, "kept: ran through 2 faults and passed");
        check(PASSED, 5, "open: exited with 0 before any fault");
        check(PASSED, 15, "open: exited with 0 before the faults were over, when 1 of 2 faults");
        check(PASSED, 29, "open: exited with 0 before the faults were over, when 2 of 2 faults");
        check(AppEnd::Interrupted, 31, "open: was ended with the run");
    }

    #[test]
    fn an_app_that_fails_crashes_or_hangs_breaks_the_invariant_at_any_time() {
        check(AppEnd::Exited { code: 127 }, 5, "broken: exited with 127 before any fault");
        check(AppEnd::Exited { code: 1 }, 31, "broken: exited with 1 after 2 faults");
        check(AppEnd::Signalled { signal: 11 }, 15, "broken: was ended by signal 11 before the");
        check(HUNG, 5, "broken: stored no anchor within 2 s");
        check(HUNG, 32, "broken: did not exit within 2 s");
    }

    #[test]
    fn an_app_without_a_record_does_not_pass() {
        let mut findings = Findings::default();
        assert_eq!(decide(None, &[], &mut findings), "left no result");
        assert!(!findings.is_clean());
    }
}
