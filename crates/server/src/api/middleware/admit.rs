//! What a call costs at admission, and what its caller is told if it is refused.
//!
//! Not here: which calls are admitted (`core::admission`).

use std::time::Duration;

use anchorhold_model::AccountNumber;
use anchorhold_proto::{Failure, Reason};
use tokio::sync::OwnedSemaphorePermit;

use super::service::ServiceRequest;
use crate::auth::Caller;
use crate::auth::policy::Rule;
use crate::core::Core;
use crate::core::admission::{Cost, Kind, Permit, RefusalCause, Refused};
use crate::limits::permits::{self, Bounds};
use crate::limits::{OVERLOAD_PAUSE, overloaded};

/// Items of a batch that cost as much as one call.
const ITEMS_PER_CALL: usize = 10;
/// How long a call waits for its subject's turn, at most.
const TURN_WAIT_MAX: Duration = Duration::from_secs(2);

/// A call that the node works on, until this is dropped.
pub(super) enum Admitted<'a> {
    Account(Permit<'a>),
    Administrator { _permit: permits::Permit },
}

impl Admitted<'_> {
    /// Ends the call. One that is refused for what it asks does not count as a sign of a fast node.
    pub(super) fn end(self, failure: Option<&Failure>) {
        if let Self::Account(mut permit) = self {
            let reason = failure.map(|failure| failure.reason);
            permit.is_answered = !reason.is_some_and(|reason| {
                reason.is_transient()
                    || reason == Reason::CommitUnknown
                    || reason.code() == tonic::Code::DeadlineExceeded
            });
            permit.is_measured &=
                !permit.is_answered || reason.is_none_or(|it| it == Reason::AnchorNotFound);
        }
    }
}

/// The cost of a request, at least 1.
pub(super) fn cost(request: &impl ServiceRequest) -> usize {
    request.items().div_ceil(ITEMS_PER_CALL).max(1)
}

/// Waits until the subject of a token runs few enough calls of a method that takes turns. This comes
/// before admission, so that the calls that wait take nothing from the account's other subjects.
///
/// # Errors
/// OVERLOADED.
pub(super) async fn take_turn(
    core: &Core,
    caller: &Caller,
    rule: Rule,
    time: Duration,
) -> Result<Option<OwnedSemaphorePermit>, Failure> {
    let Some(subject) = caller.subject_key() else { return Ok(None) };
    let calls_max = core.current_limits().subject_localize_max;
    if calls_max == 0 {
        return Ok(None);
    }
    // `HostAnchor` and `BuildMap` do the same work.
    let kind = if rule.is_slow { "BuildMap" } else { rule.method };
    let turn = core.limiters.subject_turns.enter((subject, kind), calls_max);
    tokio::time::timeout(TURN_WAIT_MAX.min(time / 2), turn).await.map_err(|_| {
        let message =
            "the token's subject runs as many such calls as it may (limits.subject_localize_max)";
        overloaded("subject_localize", message, OVERLOAD_PAUSE)
    })
}

/// Admits a call that may take `time`. Administrators have no account, and a bound of their own.
///
/// # Errors
/// OVERLOADED.
pub(super) async fn admit(
    core: &Core,
    account: Option<AccountNumber>,
    (units, rule): (usize, Rule),
    time: Duration,
) -> Result<Admitted<'_>, Failure> {
    let Some(account) = account else {
        let bounds = Bounds::three_quarters_of(core.current_limits().requests_max);
        let permit = core.limiters.admin_calls.try_acquire(None, bounds).map_err(|_| {
            let message = "the node works on as many calls of administrators as it may";
            overloaded("requests_max", message, OVERLOAD_PAUSE)
        })?;
        return Ok(Admitted::Administrator { _permit: permit });
    };
    let kind = if rule.is_write() { Kind::Write } else { Kind::Read };
    let cost = Cost { units, kind, is_long: rule.is_slow || rule.takes_turns };
    match core.admission.admit(account, cost, time, &core.current_limits()).await {
        Ok(mut permit) => {
            permit.is_measured &= !rule.is_slow;
            Ok(Admitted::Account(permit))
        }
        Err(Refused { cause: RefusalCause::Deadline, retry_after }) => {
            let message = "the node has too many open calls to answer this one before its deadline";
            Err(overloaded("deadline", message, retry_after))
        }
        Err(Refused { cause: RefusalCause::Share, retry_after }) => {
            let message = "the node is at its limit, and this account is using its share";
            Err(overloaded("account_requests", message, retry_after))
        }
    }
}

#[cfg(test)]
mod tests {
    use anchorhold_proto::v1;

    use super::*;

    #[test]
    fn a_call_costs_one_and_a_batch_one_for_each_ten_items() {
        let ids = |count| vec![String::new(); count];
        let gets = [0, 10, 11].map(|count| cost(&v1::BatchGetAnchorsRequest::from(ids(count))));
        assert_eq!(gets, [1, 1, 2]);
        assert_eq!(cost(&v1::BatchDeleteAnchorsRequest::from(ids(30))), 3);
        let anchors = vec![v1::Anchor::default(); 500];
        assert_eq!(cost(&v1::BatchCreateAnchorsRequest::from(anchors)), 50);
        assert_eq!(cost(&v1::CreateAnchorRequest::default()), 1);
    }
}
