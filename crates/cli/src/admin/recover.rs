//! `anchorhold cluster recover`: prints the plan, or applies it.

mod view;

use std::collections::BTreeSet;
use std::time::Duration;

use anchorhold_client::admin_v1::{RecoverClusterRequest, RecoverClusterResponse, RecoveryAction};
use anchorhold_client::{AdminClient, ClientError, Reason};
use anchorhold_commands::context::exit::{Exit, Failure};
use anchorhold_commands::context::output::{self, tell};
use anchorhold_commands::context::{ClientArgs, Context, lookup};
use anchorhold_model::NodeId;
use anchorhold_proto::failure::METADATA_ENDPOINTS;
use clap::Args;
use tokio::task::JoinSet;
use tonic::Code;

use self::view::RecoveryView;

/// `anchorhold cluster recover`.
#[derive(Args, Debug)]
pub(super) struct RecoverArgs {
    /// The nodes that are gone for good, such as n2,n3. Every node that does not answer must be
    /// among them
    #[arg(long, value_name = "NODES", value_delimiter = ',', required = true)]
    lost: Vec<String>,
    /// Run the recovery: the lost nodes are removed permanently, and writes after the printed times
    /// may be lost. If it is interrupted, run it again
    #[arg(long, requires = "confirm_lost")]
    apply: bool,
    /// Repeat the lost nodes to confirm that they are stopped
    #[arg(long, value_name = "NODES", value_delimiter = ',', requires = "apply")]
    confirm_lost: Vec<String>,
    /// Recreate key ranges that have no usable replica as empty shards
    #[arg(long)]
    allow_missing: bool,
}

/// How long the plan and the recovery may take, whatever `--timeout` says. Both wait for silent nodes.
const PLAN_DEADLINE: Duration = Duration::from_secs(60);
const APPLY_DEADLINE: Duration = Duration::from_secs(600);
/// How long a node that is said to be lost has to answer.
const PROBE_DEADLINE: Duration = Duration::from_secs(2);

/// Runs `cluster recover`.
///
/// # Errors
/// [`Exit::Conflict`] if it is refused or not complete, and as the cluster says.
pub(super) async fn run(
    context: &Context,
    client: &ClientArgs,
    args: &RecoverArgs,
) -> anyhow::Result<()> {
    let lost = node_ids(context, &args.lost).await?;
    if args.apply && node_ids(context, &args.confirm_lost).await? != lost {
        let problem = "--confirm-lost names other nodes than --lost; nothing was changed";
        return Err(Failure::new(Exit::Usage, problem, "").into());
    }
    let lost_node_ids: Vec<u64> = lost.into_iter().collect();
    let request = RecoverClusterRequest { lost_node_ids, ..RecoverClusterRequest::default() };
    let (admin, plan) = plan(context, &request).await?;
    check_silent(context, &plan).await?;
    let flags = client.flags();
    let allows_missing = args.allow_missing || plan.shards.iter().any(is_missing);
    let command = apply_command(&request.lost_node_ids, allows_missing, &flags);
    if !args.apply {
        let view = RecoveryView::new(plan, Some(command), &flags);
        return output::print(context.output, &view, || view.text());
    }
    let request = RecoverClusterRequest {
        apply: true,
        confirm_lost_node_ids: request.lost_node_ids.clone(),
        allow_missing: args.allow_missing,
        ..request
    };
    // A later run cannot tell the shards' own times, or which ranges have started empty.
    let details = RecoveryView::new(plan.clone(), None, &flags).details();
    output::tell_lines(&format!("keep this plan, in case the command is interrupted:\n{details}"));
    let applied = admin.with_deadline(APPLY_DEADLINE).recover_cluster(request).await;
    let mut done = applied.map_err(|error| interrupted(error, &command))?;
    // The same holds if the SDK had to repeat the call.
    let lacks = |shard| is_missing(shard) && !done.shards.contains(shard);
    if plan.shards.iter().any(lacks) {
        done = RecoverClusterResponse { applied: true, ..plan };
    }
    let view = RecoveryView::new(done, None, &flags);
    output::print(context.output, &view, || view.text())
}

fn is_missing(shard: &anchorhold_client::admin_v1::RecoveredShard) -> bool {
    shard.action() == RecoveryAction::Missing
}

/// Ids are taken as they are: without a quorum a node may list too few nodes, or none.
async fn node_ids(context: &Context, names: &[String]) -> anyhow::Result<BTreeSet<u64>> {
    let mut ids = BTreeSet::new();
    for name in names {
        let id = match lookup::parse_node(name) {
            Ok(id) if name.starts_with('n') => id,
            parsed => match lookup::node_id(context, name).await {
                Err(error) if error.is::<Failure>() => {
                    parsed.map_err(|_| Failure::new(Exit::Conflict, error.to_string(), ""))?
                }
                listed => listed?,
            },
        };
        ids.insert(id);
    }
    Ok(ids)
}

/// Gets the plan from the survivor with the newest catalog, and returns a client of that node.
async fn plan(
    context: &Context,
    request: &RecoverClusterRequest,
) -> anyhow::Result<(AdminClient, RecoverClusterResponse)> {
    let mut admin = context.admin()?;
    let mut plan = admin.with_deadline(PLAN_DEADLINE).recover_cluster(request.clone()).await;
    let better = plan.as_ref().err().and_then(|error| error.metadata().get(METADATA_ENDPOINTS));
    if let Some(address) = better.cloned() {
        tell(&format!("asking {address}, which has the newest catalog"));
        admin = context.admin_of(address)?;
        plan = admin.with_deadline(PLAN_DEADLINE).recover_cluster(request.clone()).await;
    }
    Ok((admin, plan?))
}

/// Refuses if a lost node answers this command. The survivors cannot tell its loss from their own
/// partition, and a partitioned minority would fence the healthy majority.
async fn check_silent(context: &Context, plan: &RecoverClusterResponse) -> anyhow::Result<()> {
    let lost = &plan.lost_client_addresses;
    let mut probes = JoinSet::new();
    for address in lost.values().chain(context.endpoints()).cloned().collect::<BTreeSet<_>>() {
        let admin = context.admin_of(address.clone())?.with_deadline(PROBE_DEADLINE);
        probes.spawn(async move { (admin.get_server_info(Default::default()).await, address) });
    }
    while let Some(probed) = probes.join_next().await {
        let (answer, address) = probed?;
        let node = match answer {
            Ok(info) => Some(info.node_id).filter(|_| info.cluster_id == plan.cluster_id),
            // Admin keys are set on each node.
            Err(error)
                if matches!(error.code(), Code::Unauthenticated | Code::PermissionDenied) =>
            {
                lost.iter().find(|(_, at)| **at == address).map(|(node, _)| *node)
            }
            Err(_) => None,
        };
        if let Some(node) = node.filter(|node| lost.contains_key(node)).map(NodeId) {
            let problem = format!(
                "{node} answers at {address}, so it is partitioned from the survivors and not lost; \
                 nothing was changed"
            );
            let next = format!("ask it: anchorhold cluster status --endpoint {address}");
            return Err(Failure::new(Exit::Conflict, problem, next).into());
        }
    }
    Ok(())
}

fn apply_command(lost: &[u64], allows_missing: bool, flags: &[String]) -> String {
    let lost = lost.iter().map(|id| NodeId(*id).to_string()).collect::<Vec<_>>().join(",");
    let mut words =
        vec![format!("anchorhold cluster recover --lost {lost} --apply --confirm-lost {lost}")];
    words.extend(allows_missing.then(|| "--allow-missing".to_owned()));
    words.extend_from_slice(flags);
    words.join(" ")
}

/// Says to run a recovery again that may have begun.
fn interrupted(error: ClientError, command: &str) -> anyhow::Error {
    let exit = if error.reason() == Some(Reason::FailoverIncomplete) {
        Exit::Conflict
    } else if matches!(error.code(), Code::Unavailable | Code::DeadlineExceeded) {
        Exit::Unavailable
    } else {
        return error.into();
    };
    Failure::new(exit, error.to_string(), format!("run it again: {command}")).into()
}
