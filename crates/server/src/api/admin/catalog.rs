//! Proposes a change to the catalog, and waits until it shows.

use std::sync::Arc;
use std::time::Duration;

use anchorhold_consensus::{FORMAT_10, ProposeError};
use anchorhold_model::catalog::{
    CatalogCommand, CatalogOutcome, CatalogRejection, CatalogState, NodeState,
};
use anchorhold_model::{NodeId, ShardId};
use anchorhold_proto::{Failure, FieldError, Reason, v1};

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
    drop(tokio::time::timeout(timeout, unconfirmed_nodes(call)).await);
}

/// Whether a call that takes access away fails unless every node confirms that.
pub(crate) fn needs_confirmation(call: &Call, allow_unconfirmed: bool) -> bool {
    !allow_unconfirmed && call.core.host.protocol().has_format(FORMAT_10)
}

/// Waits until every node has applied what the catalog has committed by now. `state` begins the message if
/// one has not, and says what the call has changed.
pub(crate) async fn require_confirmed(call: &Call, state: &str) -> Result<(), Failure> {
    // The caller must get this error, and not one of its deadline, which says that nothing was written.
    let timeout = call.deadline.remaining() * 3 / 4;
    let nodes = match tokio::time::timeout(timeout, unconfirmed_nodes(call)).await {
        Ok(Ok(nodes)) if nodes.is_empty() => return Ok(()),
        Ok(Ok(nodes)) => Vec::from_iter(nodes.iter().map(NodeId::to_string)).join(", "),
        Ok(Err(_)) | Err(_) => "every node in time".to_owned(),
    };
    let message = format!(
        "{state} not confirmed by {nodes}, and a node that is cut off accepts the credential until \
         it is back: repeat the call once all nodes are back or removed, or set `allow_unconfirmed`"
    );
    Err(Failure::new(Reason::AccessUnconfirmed, message))
}

/// The result of a revocation. One that finds nothing may repeat an unconfirmed one, so it fails as that did
/// until all nodes have confirmed.
pub(super) async fn confirm_revocation(
    call: &Call,
    revoked: Result<(), Failure>,
    allow_unconfirmed: bool,
) -> Result<(), Failure> {
    let state = match revoked.as_ref().map_err(|failure| failure.reason) {
        Ok(()) => "the revocation is stored, but",
        Err(Reason::ApiKeyNotFound | Reason::IssuerNotFound) => {
            "the account has no such key or issuer, but its revocation is"
        }
        Err(_) => return revoked,
    };
    if needs_confirmation(call, allow_unconfirmed) {
        require_confirmed(call, state).await?;
    }
    revoked
}

/// `TokenService.ConfirmAccess`.
pub(crate) async fn confirm_access(
    call: Call,
    _: v1::ConfirmAccessRequest,
) -> Result<v1::ConfirmAccessResponse, Failure> {
    let unconfirmed_node_ids = unconfirmed_nodes(&call).await?.iter().map(|node| node.0).collect();
    Ok(v1::ConfirmAccessResponse { unconfirmed_node_ids })
}

/// The nodes that do not respond, or that after a short wait still lack what the catalog has committed
/// by now.
async fn unconfirmed_nodes(call: &Call) -> Result<Vec<NodeId>, Failure> {
    call.core.catch_up_with_catalog(&call.deadline).await?;
    let wanted = call.core.host.catalog_replica().status().applied_index;
    let has_applied = |report: &NodeReport| {
        report.replicas.get(&ShardId::CATALOG).is_some_and(|it| wanted <= it.applied_index)
    };
    let until = call.core.deadline(APPLIED_TIMEOUT.min(call.deadline.remaining() / 2));
    loop {
        let survey = call.core.poll().await;
        if survey.reports.values().all(has_applied) || until.has_passed() {
            let nodes = survey.catalog.nodes.values().filter(|it| it.state != NodeState::Removed);
            let is_unconfirmed = |node: &NodeId| !survey.reports.get(node).is_some_and(has_applied);
            return Ok(nodes.map(|node| node.node_id).filter(is_unconfirmed).collect());
        }
        tokio::time::sleep(APPLIED_POLL_INTERVAL).await;
    }
}

pub(super) fn no_account() -> Failure {
    Failure::new(Reason::AccountNotFound, "there is no such account")
}

pub(crate) fn unexpected() -> Failure {
    Failure::new(Reason::Internal, "the catalog answered another question")
}
