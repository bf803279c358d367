//! Generates `docs/reference/errors.md` from the list of reasons.

use std::fmt::Write as _;

use anchorhold_proto::advice::Retry;
use anchorhold_proto::{NextMove, Reason};
use tonic::Code;

use super::{check_generated, read};

const HEAD: &str = "\
# Errors

Every error that a node returns carries a `google.rpc.ErrorInfo` of domain `anchorhold.dev` with one of
these reasons. Decide by the reason, not by the message. Errors of proxies and of gRPC itself have no
reason: go by their code. The [API guide](../apps/api.md#errors-and-retries) shows how to retry.

The `retry` column has the advice that a node sends with the error. It says whether and where to send the same
request again. A write keeps its request id in every attempt.

| retry | what to do |
|---|---|
";

/// What each advice asks of a client.
const ADVICE: [(Retry, &str); 6] = [
    (Retry::Never, "Do not retry automatically. The reason's meaning says what to do first."),
    (Retry::SameNode, "Retry at the same node after a pause."),
    (Retry::AnyNode, "Retry at any node after a pause."),
    (Retry::OtherNode, "Retry at another node at once, or at the same node after a pause."),
    (Retry::OtherRegion, "This node will never serve the request. Retry at another endpoint."),
    (Retry::NewCredential, "Retry with another key or token."),
];

#[test]
fn the_page_of_errors_lists_every_reason() {
    let mut page = String::from(HEAD);
    for (retry, text) in ADVICE {
        writeln!(page, "| `{}` | {text} |", retry.as_str()).unwrap();
    }
    page.push_str("\n## Reasons\n\n| reason | gRPC code | retry | meaning |\n|---|---|---|---|\n");
    for reason in Reason::ALL {
        let retry = Retry::of(*reason);
        assert!(ADVICE.iter().any(|(known, _)| *known == retry), "{retry:?} is not explained");
        let next = match reason.next_move() {
            NextMove::RefreshRoutes if reason.is_transient() => ", after refreshing cached routes",
            NextMove::Reread if retry == Retry::Never => "; read again, then decide",
            NextMove::RefreshRoutes | NextMove::Reread | NextMove::Retry | NextMove::Change => "",
        };
        let (code, retry, meaning) = (reason.code(), retry.as_str(), reason.explanation());
        writeln!(page, "| `{reason}` | {code:?} | `{retry}`{next} | {meaning} |").unwrap();
    }
    check_generated("docs/reference/errors.md", &page);
}

#[test]
fn the_api_guide_retries_the_transient_reasons() {
    let by_code =
        |reason: &Reason| matches!(reason.code(), Code::Unavailable | Code::DeadlineExceeded);
    assert!(Reason::ALL.iter().all(|reason| reason.is_transient() || !by_code(reason)));
    let guide = read("docs/apps/api.md");
    let start = "| any other reason of code `UNAVAILABLE`";
    let line = guide.lines().find(|line| line.starts_with(start)).unwrap();
    for reason in Reason::ALL.iter().filter(|reason| !by_code(reason)) {
        assert_eq!(line.contains(reason.as_str()), reason.is_transient(), "{reason}: {line}");
    }
}
