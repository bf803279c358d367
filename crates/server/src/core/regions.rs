//! What the catalog says about the region of an account: where it may be served, and whether its
//! home answers. Pure.

use anchorhold_model::AccountNumber;
use anchorhold_model::catalog::{CatalogState, ClassKind, ClassRecord, NodeRecord, NodeState};
use anchorhold_proto::failure::{METADATA_ENDPOINTS, METADATA_PAIR, METADATA_REGION};
use anchorhold_proto::{Failure, Reason};

/// Addresses that WRONG_REGION names, at most: gRPC limits the size of trailers.
const ENDPOINTS_MAX: usize = 16;

/// The nodes of a region that are not removed, by id.
pub(crate) fn nodes_in<'a>(
    catalog: &'a CatalogState,
    region: &'a str,
) -> impl Iterator<Item = &'a NodeRecord> {
    let nodes = catalog.nodes.values();
    nodes.filter(move |node| node.region == region && node.state != NodeState::Removed)
}

fn class_of(catalog: &CatalogState, account: AccountNumber) -> Option<&ClassRecord> {
    catalog.classes.get(&catalog.accounts.get(&account)?.class)
}

/// Checks that a node in `region` may handle an account's anchors.
///
/// # Errors
/// WRONG_REGION if the account is pinned to another region.
pub(crate) fn check_residency(
    catalog: &CatalogState,
    account: AccountNumber,
    region: &str,
) -> Result<(), Failure> {
    let Some(class) = class_of(catalog, account) else { return Ok(()) };
    let ClassKind::Pinned { residency } = &class.kind else { return Ok(()) };
    if residency.contains(region) {
        return Ok(());
    }
    let home = class.home.as_deref().unwrap_or(&class.name);
    let mut nodes: Vec<&NodeRecord> = nodes_in(catalog, home).collect();
    nodes.sort_by_key(|node| node.state != NodeState::Up);
    let addresses = nodes.iter().take(ENDPOINTS_MAX).map(|node| node.client_address.as_str());
    let endpoints = addresses.collect::<Vec<_>>().join(",");
    let message = format!(
        "the account is pinned to region {home}, and this node is in {region}: connect to \
         {endpoints}"
    );
    let failure = Failure::new(Reason::WrongRegion, message);
    Err(failure.with(METADATA_REGION, home).with(METADATA_ENDPOINTS, endpoints))
}

/// REGION_UNAVAILABLE if no node of the region that serves an account is heard. `None` for a
/// spanned account, which does not depend on one region.
pub(crate) fn home_unavailable(
    catalog: &CatalogState,
    account: AccountNumber,
    is_heard: impl Fn(&NodeRecord) -> bool,
) -> Option<Failure> {
    let class = class_of(catalog, account)?;
    let home = class.home.as_deref()?;
    let is_spanned = matches!(class.kind, ClassKind::Spanned { .. } | ClassKind::Regional);
    if is_spanned || nodes_in(catalog, home).any(is_heard) {
        return None;
    }
    let failure = |advice: String| {
        let message =
            format!("no node answers in region {home}, which serves the account. {advice}");
        Failure::new(Reason::RegionUnavailable, message).with(METADATA_REGION, home)
    };
    Some(match class.copy_region() {
        Some(pair) => failure(format!(
            "Its pair {pair} serves LOCAL reads; if {home} is lost, an administrator can run \
             `anchorhold region failover {home}`"
        ))
        .with(METADATA_PAIR, pair),
        None => failure("It has no pair: try again when it is back".to_owned()),
    })
}
