//! Finds the shard or the node that a command-line argument names.

use anchorhold_client::{AdminClient, admin_v1};
use anchorhold_model::{NodeId, ShardId};

use crate::context::exit::{Exit, Failure};

/// The shard that is shown so.
///
/// # Errors
/// If there is none.
pub(crate) async fn find(admin: &AdminClient, shard: &str) -> anyhow::Result<admin_v1::Shard> {
    let shards = all(admin, 0).await?;
    let is_meant = |known: &admin_v1::Shard| {
        ShardId(known.shard_id).to_string() == shard || known.shard_id.to_string() == shard
    };
    shards.into_iter().find(is_meant).ok_or_else(|| {
        let next = "`anchorhold shard list` shows their ids";
        Failure::new(Exit::NotFound, format!("there is no shard {shard}"), next).into()
    })
}

/// The id of the shard that is shown so.
///
/// # Errors
/// If there is none.
pub(crate) async fn shard_id(admin: &AdminClient, shard: &str) -> anyhow::Result<u64> {
    Ok(find(admin, shard).await?.shard_id)
}

pub(crate) async fn all(admin: &AdminClient, account: u32) -> anyhow::Result<Vec<admin_v1::Shard>> {
    let mut request =
        admin_v1::ListShardsRequest { account, page_size: 1_000, ..Default::default() };
    let mut shards = Vec::new();
    loop {
        let page = admin.list_shards(request.clone()).await?;
        shards.extend(page.shards);
        if page.next_page_token.is_empty() {
            return Ok(shards);
        }
        request.page_token = page.next_page_token;
    }
}

/// The id that a node is shown by.
///
/// # Errors
/// If no node has it.
pub(crate) async fn node_id(admin: &AdminClient, node: &str) -> anyhow::Result<u64> {
    Ok(find_node(admin, node).await?.node_id)
}

/// The node that is meant by an id.
///
/// # Errors
/// If there is none, or the cluster does not answer.
pub(crate) async fn find_node(admin: &AdminClient, node: &str) -> anyhow::Result<admin_v1::Node> {
    let nodes = admin.list_nodes(admin_v1::ListNodesRequest {}).await?.nodes;
    let is_meant = |known: &admin_v1::Node| {
        NodeId(known.node_id).to_string() == node || known.node_id.to_string() == node
    };
    nodes.into_iter().filter(is_meant).min_by_key(|known| known.node_id).ok_or_else(|| {
        let problem = format!("there is no node {node}");
        Failure::new(Exit::NotFound, problem, "`anchorhold node list` shows their ids").into()
    })
}

/// Reads a node's id without asking the cluster: `n7`, `n7.2`, or the number that JSON shows.
///
/// # Errors
/// What would be right.
pub(crate) fn parse_node(text: &str) -> Result<u64, String> {
    parse_id(text, 'n').ok_or_else(|| "a node's id looks like n7 or n7.2".to_owned())
}

/// Reads a shard's id likewise.
///
/// # Errors
/// What would be right.
pub(crate) fn parse_shard(text: &str) -> Result<u64, String> {
    let id = if text == "s0" { Some(ShardId::CATALOG.0) } else { parse_id(text, 's') };
    id.ok_or_else(|| "a shard's id looks like s12 or s12.2".to_owned())
}

/// Nodes and shards put the cluster epoch and their counter together in the same way.
fn parse_id(text: &str, letter: char) -> Option<u64> {
    let Some(id) = text.strip_prefix(letter) else { return text.parse().ok() };
    let (counter, epoch) = id.split_once('.').unwrap_or((id, "1"));
    let (counter, epoch) = (counter.parse().ok()?, epoch.parse().ok().filter(|it| 0 < *it)?);
    Some(NodeId::new(epoch, counter)).filter(|id| id.counter() == counter).map(|id| id.0)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ids_of_every_epoch_are_read_as_they_are_printed() {
        for epoch in [1, 2, u16::MAX] {
            let (node, shard) = (NodeId::new(epoch, 7), ShardId::new(epoch, 12));
            assert_eq!(parse_node(&node.to_string()), Ok(node.0));
            assert_eq!(parse_node(&node.0.to_string()), Ok(node.0));
            assert_eq!(parse_shard(&shard.to_string()), Ok(shard.0));
        }
        assert_eq!(parse_shard("s0"), Ok(0));
        for wrong in ["", "n", "s7", "n7.", "n7.0", "n7.65536", "n281474976710656", "a1"] {
            assert!(parse_node(wrong).is_err(), "{wrong}");
        }
    }
}
