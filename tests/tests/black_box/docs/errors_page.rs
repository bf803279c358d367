//! Generates `docs/reference/errors.md` from the list of reasons.

use std::fmt::Write as _;

use anchorhold_proto::{NextMove, Reason};
use tonic::Code;

use super::{check_generated, read};

const HEAD: &str = "\
# Errors

Every error that a node returns carries a `google.rpc.ErrorInfo` of domain `anchorhold.dev` with one of
these reasons. Decide by the reason, not by the message. Errors of proxies and of gRPC itself have no
reason: go by their code. The [API guide](../apps/api.md#errors-and-retries) shows how to retry.

| reason | gRPC code | what to do | meaning |
|---|---|---|---|
";

#[test]
fn the_page_of_errors_lists_every_reason() {
    let mut page = String::from(HEAD);
    for reason in Reason::ALL {
        let next = match reason.next_move() {
            NextMove::RefreshRoutes if reason.is_transient() => {
                "Retry after refreshing cached routes"
            }
            _ if reason.is_transient() => "Retry after a pause, with the same request id",
            NextMove::RefreshRoutes => "Send it to a node that the error names",
            NextMove::Reread => "Read again, then decide",
            NextMove::Retry | NextMove::Change => "Do not retry unchanged",
        };
        let (code, meaning) = (reason.code(), reason.explanation());
        writeln!(page, "| `{reason}` | {code:?} | {next} | {meaning} |").unwrap();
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
