//! Records how each `Localize` ended: in the metrics, and in the resolve log if the node has one.

use anchorhold_proto::{Failure, Reason, v1};
use metrics::counter;
use serde_json::{Value, json};

use crate::api::middleware::Call;
use crate::telemetry::name;

/// Misses in one line, at most.
const MISSES_MAX: usize = 5;

/// A call under way. It is also recorded if it is dropped, because its client has given up.
pub(super) struct Pending<'a>(pub(super) Option<&'a Call>);

impl Pending<'_> {
    pub(super) fn finish(mut self, outcome: Result<&v1::LocalizeResponse, &Failure>) {
        if let Some(call) = self.0.take() {
            record(call, outcome);
        }
    }
}

impl Drop for Pending<'_> {
    fn drop(&mut self) {
        if let Some(call) = self.0 {
            record(call, Err(&Failure::new(Reason::DeadlineExceeded, "the client has given up")));
        }
    }
}

fn record(call: &Call, outcome: Result<&v1::LocalizeResponse, &Failure>) {
    if let Ok(response) = outcome {
        let result = if response.anchors.is_empty() { "not_found" } else { "found" };
        counter!(name::LOCALIZATIONS_TOTAL, "result" => result).increment(1);
        if let Some(reason) = why_failed(response) {
            counter!(name::LOCALIZATION_MISSES_TOTAL, "reason" => reason).increment(1);
        }
    }
    if let Some(log) = &call.resolve_log {
        log.resolve(&line(call, outcome));
    }
}

/// Why a response has no trusted pose: the nearest miss's reason, unless it has an untrusted one.
fn why_failed(response: &v1::LocalizeResponse) -> Option<&'static str> {
    if response.anchors.is_empty() {
        return Some(response.misses.first().map_or("UNSPECIFIED", reason_of));
    }
    let needs_floor = response.anchors.iter().any(|found| found.needs_floor);
    let why = if needs_floor { "NEEDS_FLOOR" } else { "UNTRUSTED" };
    response.anchors.iter().all(|found| !found.trusted).then_some(why)
}

fn reason_of(miss: &v1::LocalizeMiss) -> &'static str {
    miss.reason().as_str_name().trim_start_matches("MISS_REASON_")
}

fn line(call: &Call, outcome: Result<&v1::LocalizeResponse, &Failure>) -> Value {
    let (result, anchors, misses) = match outcome {
        Ok(it) => (why_failed(it).unwrap_or("FOUND"), &it.anchors[..], &it.misses[..]),
        Err(failure) => (failure.reason.as_str(), &[][..], &[][..]),
    };
    let ids = |is_trusted: bool| {
        let results = anchors.iter().filter(|found| found.trusted == is_trusted);
        Vec::from_iter(results.filter_map(|found| Some(&found.anchor.as_ref()?.id)))
    };
    let miss = |it: &v1::LocalizeMiss| json!({"id": it.anchor_id, "reason": reason_of(it), "inliers": it.inliers});
    json!({
        "account": call.account().ok().map(|account| account.0),
        "subject": call.caller.subject_key().map(|(_, subject)| subject.to_string()),
        "result": result,
        "found": ids(true),
        "untrusted": ids(false),
        "misses": Vec::from_iter(misses.iter().take(MISSES_MAX).map(miss)),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_failure_is_named_by_an_untrusted_pose_or_else_by_the_nearest_miss() {
        let why = |trusted: &[bool]| {
            let found = |&trusted| v1::LocalizedAnchor { trusted, ..Default::default() };
            let misses = [v1::MissReason::Ambiguous, v1::MissReason::TooFewMatches]
                .map(|reason| v1::LocalizeMiss { reason: reason.into(), ..Default::default() });
            let anchors = trusted.iter().map(found).collect();
            why_failed(&v1::LocalizeResponse {
                anchors,
                misses: misses.into(),
                ..Default::default()
            })
        };
        assert_eq!(why(&[]), Some("AMBIGUOUS"));
        assert_eq!(why(&[false]), Some("UNTRUSTED"));
        assert_eq!(why(&[false, true]), None);
        let anchors = vec![v1::LocalizedAnchor { needs_floor: true, ..Default::default() }];
        let waiting = v1::LocalizeResponse { anchors, ..Default::default() };
        assert_eq!(why_failed(&waiting), Some("NEEDS_FLOOR"));
    }
}
