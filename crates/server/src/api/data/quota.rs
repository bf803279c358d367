//! Takes a call's writes through its quotas. A subject that was blocked during its upload is refused here.

use anchorhold_model::{Alias, Outcome};
use anchorhold_proto::Failure;

use crate::api::middleware::Call;
use crate::coordinator::alias::Aliases;
use crate::coordinator::quota::QuotaWriter;
use crate::coordinator::{Contributions, RoutedWrite};

/// As [`Aliases::write_all`], within the account's quota.
pub(super) async fn write_all(
    call: &Call,
    writes: Vec<(RoutedWrite, Option<Alias>)>,
) -> (Vec<Result<Outcome, Failure>>, Contributions) {
    if let Err(failure) = check_unblocked(call) {
        return (vec![Err(failure); writes.len()], Contributions::default());
    }
    match QuotaWriter::of(&call.core, &call.caller, &call.deadline) {
        // Boxed, so that the calls of accounts without a quota do not grow.
        Some(writer) => Box::pin(writer.write_all(writes)).await,
        None => Aliases::new(&call.core, &call.deadline).write_all(writes).await,
    }
}

/// The same for one write that gives no alias.
pub(super) async fn write_one(
    call: &Call,
    routed: RoutedWrite,
) -> (Vec<Result<Outcome, Failure>>, Contributions) {
    if let Err(failure) = check_unblocked(call) {
        return (vec![Err(failure)], Contributions::default());
    }
    match QuotaWriter::of(&call.core, &call.caller, &call.deadline) {
        Some(writer) => Box::pin(writer.write_all(vec![(routed, None)])).await,
        None => call.core.write_all(vec![routed], &call.deadline).await,
    }
}

fn check_unblocked(call: &Call) -> Result<(), Failure> {
    if call.caller.subject().is_none() {
        return Ok(());
    }
    call.caller.check_unblocked(&call.core.catalog(), call.core.host.corrected_wall())
}
