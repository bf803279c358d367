//! `LocalizationService`: a camera's pose from what it sees.

use std::sync::Arc;

use anchorhold_proto::convert::{Prior, localize_from_wire, observation_from_wire};
use anchorhold_proto::v1::localization_service_server::LocalizationService;
use anchorhold_proto::{Failure, FieldError, Reason, v1};
use metrics::counter;
use prost::Message as _;

use super::names::Replaced;
use super::reply::{serving, session_token_of_read};
use super::service::service;
use super::{Call, Door, confinement};
use crate::auth::Audience::Accounts;
use crate::auth::own;
use crate::coordinator::failure::OVERLOAD_PAUSE;
use crate::coordinator::localize::Localization;
use crate::telemetry::name;

/// The service.
#[derive(Clone)]
pub struct Localizations {
    door: Door,
}

impl Localizations {
    /// The service behind the node's admission.
    pub fn new(door: Door) -> Self {
        Self { door }
    }
}

service! {
    impl LocalizationService for Localizations {
        localize(v1::LocalizeRequest) -> v1::LocalizeResponse = "Localize", Accounts, localize;
    }
}

async fn localize(
    call: Call,
    mut request: v1::LocalizeRequest,
) -> Result<v1::LocalizeResponse, Failure> {
    let account = call.account()?;
    // Before megabytes are copied. A node also passes on calls for the shards of others.
    let calls_max = call.core.current_limits().localize_queue_max.saturating_mul(4);
    let _slot = call.core.localize_calls.take(Some(account), calls_max).map_err(|_| {
        counter!(name::REFUSED_TOTAL, "reason" => "localize_calls").increment(1);
        let message = "the node has too many calls of Localize in flight";
        Failure::new(Reason::Overloaded, message).retry_after(OVERLOAD_PAUSE)
    })?;
    let mut replaced = Replaced::default();
    if let Some(v1::localize_request::Prior::Anchors(anchors)) = &mut request.prior {
        let field = |item| format!("anchors.ids[{item}]");
        replaced = Replaced::within(account, &mut anchors.ids, field)?;
    }
    let mut spec = localize_from_wire(request)?;
    spec.filter.scope = call.caller.scope();
    match &spec.prior {
        Prior::Anchors(ids) => ids.iter().try_for_each(|id| own(account, *id).map(drop))?,
        Prior::Position(near) => confinement::check_near(&call, near)?,
    }
    let mut observation = Err(FieldError::missing(""));
    // Megabytes are checked and copied: not on a thread that others wait for.
    call.core.offload.in_place(&mut || {
        let checked = observation_from_wire(&spec.observation);
        observation = checked.map(|_| Arc::from(spec.observation.encode_to_vec()));
    });
    drop(spec.observation);
    let observation = observation.map_err(|error| error.within("observation"))?;
    if let Prior::Anchors(ids) = &mut spec.prior {
        replaced.resolve(&call, ids, &spec.read).await?;
        // An anchor may be named by both its id and its alias.
        ids.sort_unstable();
        ids.dedup();
    }
    let localization = Localization {
        core: &call.core,
        account,
        observation,
        filter: spec.filter,
        read: &spec.read,
        deadline: &call.deadline,
    };
    let (mut response, mut contributions) = localization.run(spec.prior).await?;
    contributions.merge(&replaced.seen);
    response.misses.iter_mut().for_each(|miss| replaced.restore(&mut miss.anchor_id));
    let result = if response.anchors.is_empty() { "not_found" } else { "found" };
    counter!(name::LOCALIZATIONS_TOTAL, "result" => result).increment(1);
    Ok(v1::LocalizeResponse {
        serving: Some(serving(&call.core, &contributions)),
        session_token: session_token_of_read(&spec.read.session, &contributions),
        ..response
    })
}
