//! `RepairAliases`: repairs as many pages of an account as fit into the call.

use anchorhold_model::catalog::CatalogState;
use anchorhold_model::{AccountNumber, AnchorId, Key};
use anchorhold_proto::{Failure, PageToken, QueryHash, admin_v1 as wire};

use super::catalog::no_account;
use crate::api::middleware::Call;
use crate::coordinator::alias::repair::{Repair, Repaired};
use crate::core::regions::check_residency;

/// A response that names this many anchors takes no further page.
const NAMED_MAX: usize = 1_000;

pub(super) async fn repair(
    call: Call,
    request: wire::RepairAliasesRequest,
) -> Result<wire::RepairAliasesResponse, Failure> {
    let account = AccountNumber(request.account);
    let is_known = |catalog: &CatalogState| catalog.accounts.contains_key(&account);
    let catalog = call.core.catalog_with(is_known, &call.deadline).await?;
    if !is_known(&catalog) {
        return Err(no_account());
    }
    check_residency(&catalog, account, &call.core.place.region)?;
    let query = QueryHash::of("RepairAliases", account.0, &[]);
    let mut after = PageToken::decode(&request.page_token, query)?.map(|token| Key(token.after));
    let mut repair = Repair::new(&call.core, account, &call.deadline);
    let reserve = call.deadline.remaining() / 2;
    loop {
        after = repair.page(after).await?;
        let named = repair.repaired.lost.len() + repair.repaired.lost_before.len();
        if after.is_none() || NAMED_MAX <= named || call.deadline.remaining() < reserve {
            break;
        }
    }
    let Repaired { aliases, claimed, lost, lost_before } = repair.repaired;
    let to_wire = |earlier| {
        move |(id, alias): (AnchorId, String)| wire::LostAlias {
            anchor_id: id.to_string(),
            alias,
            earlier,
        }
    };
    let lost = lost.into_iter().map(to_wire(false));
    let next = after.map(|key| PageToken { after: key.0 }.encode(query));
    Ok(wire::RepairAliasesResponse {
        aliases,
        restored: claimed,
        lost: lost.chain(lost_before.into_iter().map(to_wire(true))).collect(),
        next_page_token: next.unwrap_or_default(),
    })
}
