//! `anchorhold cluster finalize`.

use anchorhold_client::admin_v1;
use anchorhold_commands::context::exit::{Exit, Failure};
use anchorhold_commands::context::{Context, output};
use anchorhold_model::NodeId;
use anchorhold_server::data_format::DATA_FORMAT;
use serde::Serialize;
use tonic::Code;

#[derive(Serialize)]
struct FinalizedView {
    finalized: bool,
    data_format: u32,
    node_ids: Vec<u64>,
    pending_node_ids: Vec<u64>,
}

/// Finalizes an upgrade.
///
/// # Errors
/// [`Exit::Conflict`] if a node is silent or runs an earlier release, and as the cluster says.
pub(crate) async fn run(context: &Context) -> anyhow::Result<()> {
    let admin = context.admin()?;
    let reply = match admin.finalize_cluster(admin_v1::FinalizeClusterRequest {}).await {
        Err(error) if error.code() == Code::Unimplemented => {
            let nodes = admin.list_nodes(admin_v1::ListNodesRequest {}).await?.nodes;
            return Err(asked_an_old_node(&nodes, &["0.1."]).into());
        }
        reply => reply?,
    };
    // A node of 0.2.0 answers for its own format, which is all there is to do only among its like.
    if reply.data_format < DATA_FORMAT {
        let nodes = admin.list_nodes(admin_v1::ListNodesRequest {}).await?.nodes;
        if members(&nodes).any(|node| !node.version.starts_with("0.2.")) {
            return Err(asked_an_old_node(&nodes, &["0.1.", "0.2."]).into());
        }
    }
    let view = FinalizedView {
        finalized: true,
        data_format: reply.data_format,
        node_ids: reply.node_ids,
        pending_node_ids: reply.pending_node_ids,
    };
    output::print(context.output, &view, || {
        format!("finalized: data format {} on {}", view.data_format, names(&view.node_ids))
    })?;
    if !view.pending_node_ids.is_empty() {
        output::tell(&format!(
            "warning: {} did not confirm; a node is finalized when it next reaches another one",
            names(&view.pending_node_ids)
        ));
    }
    Ok(())
}

fn members(nodes: &[admin_v1::Node]) -> impl Iterator<Item = &admin_v1::Node> {
    nodes.iter().filter(|node| node.state() != admin_v1::NodeState::Removed)
}

/// An earlier release cannot name the nodes to upgrade, but it lists their versions.
fn asked_an_old_node(nodes: &[admin_v1::Node], old_versions: &[&str]) -> Failure {
    let old =
        members(nodes).filter(|node| old_versions.iter().any(|it| node.version.starts_with(it)));
    let old: Vec<u64> = old.map(|node| node.node_id).collect();
    let who = if old.is_empty() { "the node that was asked".to_owned() } else { names(&old) };
    let problem = format!("the cluster is not finalized: an earlier release runs on {who}");
    Failure::new(Exit::Conflict, problem, "upgrade all nodes, then run this command again")
}

fn names(node_ids: &[u64]) -> String {
    node_ids.iter().map(|id| NodeId(*id).to_string()).collect::<Vec<_>>().join(", ")
}
