//! `RegionService`: lists regions, and pins, pairs, spans, switches and fails them over.
//!
//! A change is one catalog command; the planner moves the replicas. Before it is proposed it is
//! tried on the catalog here and checked against the nodes that answer, so a refusal changes nothing.

mod checks;
mod failover;
pub(super) mod status;

use anchorhold_model::Stamp;
use anchorhold_model::catalog::{self, CatalogCommand, CatalogOutcome, CatalogState, RegionChange};
use anchorhold_proto::admin_v1 as wire;
use anchorhold_proto::admin_v1::region_service_server::RegionService;
use anchorhold_proto::{Failure, FieldError, Reason};

use super::catalog::{propose, refused, shown};
use crate::api::middleware::audit_target::copy;
use crate::api::middleware::service::service;
use crate::api::middleware::{Call, Door};

/// The service.
#[derive(Clone)]
pub struct Regions {
    door: Door,
}

impl Regions {
    /// The service behind a door.
    pub fn new(door: Door) -> Self {
        Self { door }
    }
}

service! {
    impl RegionService for Regions {
        list_regions(wire::ListRegionsRequest) -> wire::ListRegionsResponse = status::list;
        pin_region(wire::PinRegionRequest) -> wire::PinRegionResponse = pin, target = copy!(region);
        unset_region(wire::UnsetRegionRequest) -> wire::UnsetRegionResponse
            = unset, target = copy!(region);
        pair_regions(wire::PairRegionsRequest) -> wire::PairRegionsResponse
            = pair, target = copy!(region, pair);
        span_regions(wire::SpanRegionsRequest) -> wire::SpanRegionsResponse
            = span, target = copy!(region, others);
        switch_over_region(wire::SwitchOverRegionRequest) -> wire::SwitchOverRegionResponse
            = switch_over, target = copy!(region, to);
        fail_over_region(wire::FailOverRegionRequest) -> wire::FailOverRegionResponse
            = failover::fail_over, target = copy!(region, apply, without_node_ids, allow_missing);
    }
}

async fn pin(
    call: Call,
    request: wire::PinRegionRequest,
) -> Result<wire::PinRegionResponse, Failure> {
    check_names(&call, &[("region", &request.region)]).await?;
    change(&call, &request.region, RegionChange::Pin).await?;
    Ok(wire::PinRegionResponse {})
}

async fn unset(
    call: Call,
    request: wire::UnsetRegionRequest,
) -> Result<wire::UnsetRegionResponse, Failure> {
    check_names(&call, &[("region", &request.region)]).await?;
    change(&call, &request.region, RegionChange::Unset).await?;
    Ok(wire::UnsetRegionResponse {})
}

async fn pair(
    call: Call,
    request: wire::PairRegionsRequest,
) -> Result<wire::PairRegionsResponse, Failure> {
    check_names(&call, &[("region", &request.region), ("pair", &request.pair)]).await?;
    change(&call, &request.region, RegionChange::Pair { pair: request.pair }).await?;
    Ok(wire::PairRegionsResponse {})
}

async fn span(
    call: Call,
    request: wire::SpanRegionsRequest,
) -> Result<wire::SpanRegionsResponse, Failure> {
    let [second, third] = request.others.as_slice() else {
        return Err(FieldError::invalid("others", "must name exactly two regions").into());
    };
    check_names(&call, &[("region", &request.region), ("others", second), ("others", third)])
        .await?;
    let others = request.others.into_iter().collect();
    change(&call, &request.region, RegionChange::Span { others }).await?;
    Ok(wire::SpanRegionsResponse {})
}

async fn switch_over(
    call: Call,
    request: wire::SwitchOverRegionRequest,
) -> Result<wire::SwitchOverRegionResponse, Failure> {
    check_names(&call, &[("region", &request.region), ("to", &request.to)]).await?;
    change(&call, &request.region, RegionChange::SwitchOver { to: request.to }).await?;
    Ok(wire::SwitchOverRegionResponse {})
}

/// Checks that each field of a request names a region.
async fn check_names(call: &Call, fields: &[(&str, &str)]) -> Result<(), Failure> {
    for (field, name) in fields {
        if name.is_empty() {
            return Err(FieldError::missing(*field).into());
        }
        if !catalog::is_valid_name(name) {
            return Err(FieldError::invalid(*field, "is not a valid region name").into());
        }
    }
    let unknown = |catalog: &CatalogState| {
        fields.iter().map(|(_, name)| *name).find(|name| !catalog.regions.contains_key(*name))
    };
    let catalog =
        call.core.catalog_with(|catalog| unknown(catalog).is_none(), &call.deadline).await?;
    let Some(name) = unknown(&catalog) else { return Ok(()) };
    let message = format!("there is no region {name}; the regions are {}", region_names(&catalog));
    Err(Failure::new(Reason::RegionNotFound, message))
}

/// The names of all regions, for a message.
pub(super) fn region_names(catalog: &CatalogState) -> String {
    catalog.regions.keys().map(String::as_str).collect::<Vec<_>>().join(", ")
}

/// Makes a change unless it is made already, and waits until the catalog here shows it.
pub(super) async fn change(call: &Call, region: &str, change: RegionChange) -> Result<(), Failure> {
    let command = CatalogCommand::SetRegion { region: region.to_owned(), change: change.clone() };
    if let Err(failure) = call.core.catch_up_with_catalog(&call.deadline).await {
        // The catalog may be down because a region is, and that is the more useful reason.
        if is_pending(&call.core.catalog(), &command) == Ok(true) {
            checks::check(&call.core, region, &change).await?;
        }
        return Err(failure);
    }
    if is_pending(&call.core.catalog(), &command)? {
        checks::check(&call.core, region, &change).await?;
        propose(call, command.clone()).await?;
        shown(call, |catalog| is_pending(catalog, &command) != Ok(true)).await;
    }
    Ok(())
}

/// Whether a command would change the catalog; the failure if the catalog would reject it.
fn is_pending(state: &CatalogState, command: &CatalogCommand) -> Result<bool, Failure> {
    let (outcome, changes) = catalog::apply(state, Stamp { time: state.counters.time }, command);
    if let CatalogOutcome::Rejected(rejection) = outcome {
        return Err(refused(&rejection));
    }
    Ok(!changes.is_empty())
}
