//! `RecoverCluster`: decides whether a recovery from a lost quorum is allowed, and runs it.
//!
//! Everything that can be refused is refused before the fence, so a refusal changes nothing. Nothing
//! here needs a quorum that is lost.
//!
//! Not here: the record and what it loses ([`plan`]), the steps of a recovery (`consensus`).

mod plan;

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use anchorhold_consensus::{RecoverySurvey, TakeoverError};
use anchorhold_model::catalog::{CatalogState, Failover};
use anchorhold_model::{NodeId, ShardId};
use anchorhold_placement::failover::{Action, FailoverView};
use anchorhold_placement::words;
use anchorhold_proto::failure::METADATA_ENDPOINTS;
use anchorhold_proto::text::uuid_text;
use anchorhold_proto::{Failure, FieldError, Reason, admin_v1 as wire};

use self::plan::{Found, Plan};
use crate::api::middleware::Call;
use crate::scheduler::last_sync;

/// Kept of the call's time, so that the caller hears what is left to do.
const REPLY_TIME: Duration = Duration::from_millis(200);
/// Lost nodes in one request, at most.
const LOST_MAX: usize = 1_000;

pub(super) async fn recover(
    call: Call,
    request: wire::RecoverClusterRequest,
) -> Result<wire::RecoverClusterResponse, Failure> {
    let (core, lost) = (&call.core, lost_nodes(&request)?);
    if lost.contains(&core.place.node) {
        return Err(answers(core.place.node, "this call"));
    }
    let survey = core.host.recovery().survey(&lost).await;
    if let Some((node, survivor)) = survey.answering.first_key_value() {
        return Err(answers(*node, &survivor.to_string()));
    }
    let catalog = newest_catalog(&call, &survey).await?;
    let survivors: Vec<NodeId> = survey.inspection.reports.keys().copied().collect();
    let copies = last_sync::collect(core, &survivors).await;
    let found = Found { catalog: &catalog, survey, copies };
    let Plan { record, missing, mut response } = found.plan(&lost, core.host.common_wall())?;
    response.cluster_id = uuid_text(core.host.identity().cluster_id);
    if !request.apply {
        return Ok(response);
    }
    if !missing.is_empty() && !request.allow_missing {
        return Err(impossible(format!(
            "no usable replica survives of {}; with --allow-missing such a range starts empty",
            words::count(missing.len() as u64, "key range")
        )));
    }
    let (host, timeout) = (core.host.clone(), call.deadline.remaining().saturating_sub(REPLY_TIME));
    // It goes on if the caller goes away. It empties no range that the plan does not show.
    let run = tokio::spawn(async move { host.recovery().run(record, missing, timeout).await });
    let done = run.await.map_err(|error| Failure::new(Reason::Internal, error.to_string()))?;
    done.map_err(|error| incomplete(&error, response.epoch))?;
    response.applied = true;
    Ok(response)
}

fn lost_nodes(request: &wire::RecoverClusterRequest) -> Result<BTreeSet<NodeId>, FieldError> {
    let ids = |ids: &[u64]| ids.iter().copied().map(NodeId).collect::<BTreeSet<_>>();
    let lost = ids(&request.lost_node_ids);
    if lost.is_empty() || LOST_MAX < lost.len() {
        return Err(FieldError::invalid(
            "lost_node_ids",
            format!("must name 1 to {LOST_MAX} nodes"),
        ));
    }
    if request.apply && ids(&request.confirm_lost_node_ids) != lost {
        let problem = "must name the same nodes as `lost_node_ids`";
        return Err(FieldError::invalid("confirm_lost_node_ids", problem));
    }
    Ok(lost)
}

/// The catalog that the recovery continues from. Without a quorum that is the best surviving log,
/// which must be this node's: any other may lack nodes that have to store the fence.
async fn newest_catalog(
    call: &Call,
    survey: &RecoverySurvey,
) -> Result<Arc<CatalogState>, Failure> {
    let (core, reports) = (&call.core, &survey.inspection.reports);
    let logged = core.host.recovery().logged_catalog();
    let silent = logged.nodes.keys().copied().filter(|node| !reports.contains_key(node));
    let record = Failover::recovery(u16::MAX, silent, &logged);
    let view = FailoverView { catalog: &logged, failover: &record, reports };
    let Action::Force(best) = view.plan_catalog() else {
        core.catch_up_with_catalog(&call.deadline).await?;
        return Ok(core.catalog());
    };
    let mut own = reports.get(&core.place.node).into_iter().flatten();
    if own.any(|one| one.descriptor.shard_id == ShardId::CATALOG && one.last == best.last) {
        return Ok(logged);
    }
    let address = survey.client_addresses.get(&best.node_id).cloned().unwrap_or_default();
    let message = format!("{} has the newest catalog: send this to {address}", best.node_id);
    Err(impossible(message).with(METADATA_ENDPOINTS, address))
}

fn impossible(message: String) -> Failure {
    Failure::new(Reason::RecoveryImpossible, message)
}

fn answers(node: NodeId, whom: &str) -> Failure {
    impossible(format!("{node} answers {whom}: only a node that is gone for good can be lost"))
}

fn incomplete(error: &TakeoverError, epoch: u32) -> Failure {
    let cause = match error {
        TakeoverError::Missing { .. } => format!("{error}, which the next plan shows"),
        TakeoverError::Node { .. } | TakeoverError::Timeout { .. } => error.to_string(),
    };
    let message = format!("recovery {epoch} is not complete: {cause}. Run it again");
    Failure::new(Reason::FailoverIncomplete, message)
}
