//! `anchorhold cluster finalize`.

use anchorhold_client::admin_v1;
use anchorhold_commands::context::exit::{Exit, Failure};
use anchorhold_commands::context::{Context, output};
use anchorhold_model::NodeId;
use anchorhold_server::VERSION;
use anchorhold_server::data_format::DATA_FORMAT;
use serde::Serialize;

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
    let reply = admin.finalize_cluster(admin_v1::FinalizeClusterRequest {}).await?;
    // A node of the previous release answers for its own format, even while other nodes are upgraded.
    if reply.data_format < DATA_FORMAT {
        check_no_node_is_upgraded(&admin.list_nodes(admin_v1::ListNodesRequest {}).await?.nodes)?;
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

fn check_no_node_is_upgraded(nodes: &[admin_v1::Node]) -> Result<(), Failure> {
    let members = nodes.iter().filter(|node| node.state() != admin_v1::NodeState::Removed);
    let (upgraded, old): (Vec<_>, Vec<_>) = members.partition(|node| node.version == VERSION);
    if upgraded.is_empty() {
        return Ok(());
    }
    let old = Vec::from_iter(old.iter().map(|node| node.node_id));
    let who = if old.is_empty() { "the node that was asked".to_owned() } else { names(&old) };
    let problem = format!("the cluster is not finalized: an earlier release runs on {who}");
    Err(Failure::new(Exit::Conflict, problem, "upgrade all nodes, then run this command again"))
}

fn names(node_ids: &[u64]) -> String {
    node_ids.iter().map(|id| NodeId(*id).to_string()).collect::<Vec<_>>().join(", ")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_answer_of_the_previous_release_counts_only_while_no_node_is_upgraded() {
        let node = |node_id, version: &str| admin_v1::Node {
            node_id,
            version: version.to_owned(),
            ..Default::default()
        };
        assert!(check_no_node_is_upgraded(&[node(1, "0.8.0"), node(2, "0.8.0")]).is_ok());
        let refused = check_no_node_is_upgraded(&[node(1, VERSION), node(2, "0.8.0")]).unwrap_err();
        let expected = format!("an earlier release runs on {}", NodeId(2));
        assert!(refused.to_string().contains(&expected), "{refused}");
    }
}
