//! `DeleteAccount`: one command to the catalog. Each node then destroys its replicas by itself.

use std::collections::BTreeMap;
use std::time::Duration;

use anchorhold_model::catalog::{CatalogCommand, CatalogState, DeletedAccount, NodeState};
use anchorhold_model::{AccountNumber, KeyRange, NodeId, ShardId};
use anchorhold_proto::Failure;
use anchorhold_proto::admin_v1 as wire;
use anchorhold_proto::admin_v1::get_account_request::Account as Which;
use anchorhold_proto::convert::request_id_from_wire;
use anchorhold_proto::failure::METADATA_DELETED_ACCOUNT;
use futures::future::join_all;

use super::catalog::{no_account, propose, shown};
use crate::api::middleware::Call;
use crate::core::Core;
use crate::protocol::{NodeReply, NodeRequest};
use crate::scheduler::usage;

/// How long a node may take to say what it holds.
const ASK_TIMEOUT: Duration = Duration::from_secs(1);

pub(super) async fn delete(
    call: Call,
    request: wire::DeleteAccountRequest,
) -> Result<wire::DeleteAccountResponse, Failure> {
    let request_id = call.request_id(request_id_from_wire(&request.request_id)?);
    let account = AccountNumber(request.account);
    if request.validate_only {
        let is_known = |catalog: &CatalogState| {
            catalog.accounts.contains_key(&account)
                || catalog.deleted_accounts.contains_key(&account)
        };
        let catalog = call.core.catalog_with(is_known, &call.deadline).await?;
        if !is_known(&catalog) {
            return Err(no_account());
        }
    } else {
        propose(&call, CatalogCommand::DeleteAccount { request_id, account }).await?;
        shown(&call, |catalog| !catalog.accounts.contains_key(&account)).await;
    }
    Ok(holdings(&call.core, KeyRange::of_account(account)).await)
}

/// What the nodes say they hold of some keys.
async fn holdings(core: &Core, keys: KeyRange) -> wire::DeleteAccountResponse {
    let held = anchor_counts(core, keys).await;
    let (mut replicas, mut anchors) = (0, BTreeMap::new());
    for (shard, count) in held.values().flatten() {
        replicas += 1;
        let most = anchors.entry(*shard).or_insert(0);
        *most = (*count).max(*most);
    }
    let silent = members(core).into_iter().filter(|node| !held.contains_key(node));
    wire::DeleteAccountResponse {
        replicas,
        anchors: anchors.values().sum(),
        silent_node_ids: silent.map(|node| node.0).collect(),
    }
}

/// Of each node that answers, its replicas of some keys with their anchors.
async fn anchor_counts(core: &Core, keys: KeyRange) -> BTreeMap<NodeId, Vec<(ShardId, u64)>> {
    let ask = |node: NodeId| async move {
        if node == core.place.node {
            return Some((node, usage::anchor_counts(core, keys)));
        }
        match core.ask_node(node, &NodeRequest::AnchorCounts(keys), ASK_TIMEOUT).await {
            Ok(NodeReply::AnchorCounts(counts)) => Some((node, counts)),
            Ok(_) | Err(_) => None,
        }
    };
    join_all(members(core).into_iter().map(ask)).await.into_iter().flatten().collect()
}

fn members(core: &Core) -> Vec<NodeId> {
    let catalog = core.catalog();
    let nodes = catalog.nodes.values().filter(|node| node.state != NodeState::Removed);
    nodes.map(|node| node.node_id).collect()
}

/// ACCOUNT_NOT_FOUND, with the account's number if it was deleted.
pub(super) fn not_found(catalog: &CatalogState, wanted: &Which) -> Failure {
    let is_wanted = |deleted: &&DeletedAccount| match wanted {
        Which::Number(number) => deleted.account.0 == *number,
        Which::Name(name) => deleted.name == *name,
    };
    let deleted = catalog.deleted_accounts.values().filter(is_wanted);
    let unused = deleted.filter(|deleted| !catalog.accounts.contains_key(&deleted.account));
    match unused.max_by_key(|deleted| deleted.next_shard) {
        Some(deleted) => no_account().with(METADATA_DELETED_ACCOUNT, deleted.account.0),
        None => no_account(),
    }
}
