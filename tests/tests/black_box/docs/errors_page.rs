//! Generates `docs/errors.md` from the list of reasons.

use std::fmt::Write as _;

use anchorhold_proto::{NextMove, Reason};

use super::check_generated;

const HEAD: &str = "\
# Errors

Every error that a node returns carries a `google.rpc.ErrorInfo` of domain `anchorhold.dev` with one of
these reasons. Decide by the reason, not by the message. Errors of proxies and of gRPC itself have no
reason: go by their code. The [API guide](api.md#errors-and-retries) shows how to retry.

| reason | gRPC code | what to do | meaning |
|---|---|---|---|
";

#[test]
fn the_page_of_errors_lists_every_reason() {
    let mut page = String::from(HEAD);
    for reason in Reason::ALL {
        let next = match reason.next_move() {
            NextMove::Retry => "Retry after a pause, with the same request id",
            NextMove::RefreshRoutes => "Refresh cached routes, then retry",
            NextMove::Reread => "Read again, then decide",
            NextMove::Change => "Do not retry unchanged",
        };
        let (code, meaning) = (reason.code(), reason.explanation());
        writeln!(page, "| `{reason}` | {code:?} | {next} | {meaning} |").unwrap();
    }
    check_generated("docs/errors.md", &page);
}
