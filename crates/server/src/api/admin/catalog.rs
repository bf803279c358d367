//! Proposes a change to the catalog, and waits until it shows.

use std::sync::Arc;
use std::time::Duration;

use anchorhold_consensus::ProposeError;
use anchorhold_model::ShardId;
use anchorhold_model::catalog::{CatalogCommand, CatalogOutcome, CatalogRejection, CatalogState};
use anchorhold_proto::{Failure, FieldError, Reason};

use crate::api::middleware::Call;
use crate::core::quorum::QuorumLoss;
use crate::report::NodeReport;

/// How long an answer waits for this node's own catalog to show what was done.
const VISIBLE_TIMEOUT: Duration = Duration::from_secs(2);
/// How long an answer waits for the other nodes to apply a change.
const APPLIED_TIMEOUT: Duration = Duration::from_secs(2);
/// Time between two polls of them.
const APPLIED_POLL_INTERVAL: Duration = Duration::from_millis(20);

/// Proposes to the catalog. A refusal becomes a failure.
pub(crate) async fn propose(
    call: &Call,
    command: CatalogCommand,
) -> Result<CatalogOutcome, Failure> {
    match call.core.host.propose_catalog(command, call.deadline.remaining()).await {
        Ok(CatalogOutcome::Rejected(rejection)) => Err(refused(&rejection)),
        Ok(outcome) => Ok(outcome),
        Err(error) => Err(QuorumLoss::of_catalog(&call.core.host)
            .explain(match error {
                ProposeError::NotLeader { .. } | ProposeError::StaleEpoch { .. } => Failure::new(
                    Reason::CatalogUnavailable,
                    "the catalog has no leader within reach",
                ),
                ProposeError::Busy { .. } => {
                    Failure::new(Reason::Overloaded, "too many changes wait for the catalog")
                }
                ProposeError::DiskFull { .. } => {
                    Failure::new(Reason::DiskFull, "the disks have no room for more")
                }
                ProposeError::OutcomeUnknown { .. } | ProposeError::Stopped { .. } => {
                    Failure::new(Reason::CommitUnknown, "whether the change was made is not known")
                }
            })
            .retry_after(Duration::from_millis(200))),
    }
}

pub(super) fn refused(rejection: &CatalogRejection) -> Failure {
    let reason = match rejection {
        CatalogRejection::NotBootstrapped | CatalogRejection::AlreadyBootstrapped { .. } => {
            Reason::CatalogUnavailable
        }
        CatalogRejection::InvalidName { .. } => {
            return FieldError::invalid("name", rejection).into();
        }
        CatalogRejection::AccountNameTaken { .. } | CatalogRejection::AccountNumberTaken { .. } => {
            Reason::AccountExists
        }
        CatalogRejection::AccountNotFound { .. } => Reason::AccountNotFound,
        CatalogRejection::ClassNotFound { .. } => Reason::ClassNotFound,
        CatalogRejection::NodeNotFound { .. }
        | CatalogRejection::NodeMoved { .. }
        | CatalogRejection::NodeRemoved { .. } => Reason::NodeNotFound,
        CatalogRejection::NodeLeaving { .. } => Reason::NodeLeaving,
        CatalogRejection::RegionNotFound { .. } => Reason::RegionNotFound,
        CatalogRejection::RegionChangeImpossible { .. } => Reason::RegionChangeImpossible,
        CatalogRejection::TooManyKeys { .. } => Reason::ApiKeysFull,
        CatalogRejection::TooManyBlocks => Reason::QuotaExceeded,
        CatalogRejection::KeyNotFound => Reason::ApiKeyNotFound,
        CatalogRejection::IssuerNotFound => Reason::IssuerNotFound,
        CatalogRejection::AudienceTaken { .. } | CatalogRejection::TooManyIssuers => {
            Reason::IssuerConflict
        }
        CatalogRejection::ShardsChanged
        | CatalogRejection::StaleDescriptor { .. }
        | CatalogRejection::ShardRemoved { .. }
        | CatalogRejection::ShardNotFound { .. } => Reason::StaleEpoch,
        CatalogRejection::RequestIdReused => Reason::RequestIdReused,
        CatalogRejection::OperationsFull => Reason::OperationsFull,
        CatalogRejection::InvalidKeyId
        | CatalogRejection::InvalidLayout { .. }
        | CatalogRejection::NumbersExhausted => Reason::Internal,
    };
    Failure::new(reason, rejection.to_string())
}

/// The catalog here once it shows something, or as it is when the wait is over.
pub(crate) async fn shown(
    call: &Call,
    is_there: impl Fn(&CatalogState) -> bool,
) -> Arc<CatalogState> {
    let mut catalog = call.core.host.catalog();
    let timeout = call.deadline.remaining().min(VISIBLE_TIMEOUT);
    // Not in time is no failure: the change is made, other nodes have it.
    let _ = tokio::time::timeout(timeout, catalog.wait_for(|state| is_there(state))).await;
    Arc::clone(&catalog.borrow())
}

/// Waits a little until every node that answers has applied what the catalog has committed by now.
pub(crate) async fn applied_everywhere(call: &Call) {
    // Not in time is no failure: the change is made, and the other nodes follow.
    let timeout = APPLIED_TIMEOUT.min(call.deadline.remaining());
    drop(tokio::time::timeout(timeout, poll_applied(call)).await);
}

async fn poll_applied(call: &Call) -> Result<(), Failure> {
    call.core.catch_up_with_catalog(&call.deadline).await?;
    let wanted = call.core.host.catalog_replica().status().applied_index;
    let has_applied = |report: &NodeReport| {
        report.replicas.get(&ShardId::CATALOG).is_none_or(|it| wanted <= it.applied_index)
    };
    while !call.core.survey().await.reports.values().all(has_applied) {
        tokio::time::sleep(APPLIED_POLL_INTERVAL).await;
    }
    Ok(())
}

pub(super) fn no_account() -> Failure {
    Failure::new(Reason::AccountNotFound, "there is no such account")
}

pub(crate) fn unexpected() -> Failure {
    Failure::new(Reason::Internal, "the catalog answered another question")
}
