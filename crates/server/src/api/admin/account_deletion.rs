//! `DeleteAccount`: one command to the catalog. Each node then destroys its replicas by itself.

use std::collections::BTreeMap;

use anchorhold_model::catalog::{CatalogCommand, CatalogState, DeletedAccount};
use anchorhold_model::{AccountNumber, KeyRange};
use anchorhold_proto::Failure;
use anchorhold_proto::admin_v1 as wire;
use anchorhold_proto::admin_v1::get_account_request::Account as Which;
use anchorhold_proto::convert::request_id_from_wire;
use anchorhold_proto::failure::METADATA_DELETED_ACCOUNT;

use super::catalog::{no_account, propose, shown};
use crate::api::middleware::Call;
use crate::scheduler::cluster_status::Survey;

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
    Ok(holdings(&call.core.survey().await, account))
}

/// What the nodes say they hold of an account.
fn holdings(survey: &Survey, account: AccountNumber) -> wire::DeleteAccountResponse {
    let keys = KeyRange::of_account(account);
    let (mut replicas, mut anchors) = (0, BTreeMap::new());
    let all = survey.reports.values().flat_map(|report| report.replicas.values());
    for replica in all.filter(|replica| replica.descriptor.range.overlaps(&keys)) {
        replicas += 1;
        let most = anchors.entry(replica.shard).or_insert(0);
        *most = replica.anchors.max(*most);
    }
    let silent = survey.nodes().filter(|node| !survey.is_up(node.node_id));
    wire::DeleteAccountResponse {
        replicas,
        anchors: anchors.values().sum(),
        silent_node_ids: silent.map(|node| node.node_id.0).collect(),
    }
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
