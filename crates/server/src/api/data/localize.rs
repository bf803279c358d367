//! `LocalizationService`, and its method Localize: a camera's pose from what it sees.

use std::sync::Arc;

use anchorhold_consensus::FORMAT_10;
use anchorhold_device::convert::observation_from_wire;
use anchorhold_device::evidence::Evidence;
use anchorhold_device::jpeg;
use anchorhold_device::search::{check_floors, finish};
use anchorhold_localization::{FrameFault, check_tracked_frame};
use anchorhold_mapping::is_blank;
use anchorhold_proto::convert::{Prior, localize_from_wire, transform_from_wire};
use anchorhold_proto::v1::localization_service_server::LocalizationService;
use anchorhold_proto::{Failure, FieldError, Reason, v1};
use prost::Message as _;

use super::build_map::build_map;
use super::host_anchor::host_anchor;
use super::linked::add_linked;
use super::names::Replaced;
use super::reply::{serving, session_token_of_read};
use super::{confinement, resolve_record};
use crate::api::admin::require_finalized;
use crate::api::middleware::service::service;
use crate::api::middleware::{Call, Door};
use crate::auth::own;
use crate::coordinator::Contributions;
use crate::coordinator::localize::{Frame, Localization};
use crate::limits::permits::Bounds;
use crate::limits::{OVERLOAD_PAUSE, overloaded};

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
        localize(v1::LocalizeRequest) -> v1::LocalizeResponse = localize;
        build_map(v1::BuildMapRequest) -> v1::BuildMapResponse = build_map;
        host_anchor(v1::HostAnchorRequest) -> v1::HostAnchorResponse = host_anchor;
    }
}

async fn localize(
    call: Call,
    request: v1::LocalizeRequest,
) -> Result<v1::LocalizeResponse, Failure> {
    let pending = resolve_record::Pending(Some(&call));
    let outcome = search(&call, request).await;
    pending.finish(outcome.as_ref());
    outcome
}

async fn search(
    call: &Call,
    mut request: v1::LocalizeRequest,
) -> Result<v1::LocalizeResponse, Failure> {
    let account = call.account()?;
    // Before megabytes are copied. A node also passes on calls for the shards of others.
    let calls_max = call.core.current_limits().localize_queue_max.saturating_mul(4);
    let (calls, bounds) =
        (&call.core.limiters.localize_calls, Bounds::three_quarters_of(calls_max));
    let _permit = calls.try_acquire(Some(account), bounds).map_err(|_| {
        let message = "the node has too many calls of Localize in flight";
        overloaded("localize_calls", message, OVERLOAD_PAUSE)
    })?;
    let mut replaced = Replaced::default();
    if let Some(v1::localize_request::Prior::Anchors(anchors)) = &mut request.prior {
        let field = |item| format!("anchors.ids[{item}]");
        replaced = Replaced::within(account, &mut anchors.ids, field)?;
    }
    let field = |item| format!("skip_ids[{item}]");
    let mut skipped_names = Replaced::within(account, &mut request.skip_ids, field)?;
    let mut spec = localize_from_wire(request)?;
    if spec.filter.floor.is_some() {
        require_finalized(&call.core, FORMAT_10, "`floor`")?;
    }
    call.confine("filter", &mut spec.filter)?;
    call.confine("linked_filter", &mut spec.linked_filter)?;
    check_prior(call, &spec.prior)?;
    let tracking_from_camera = spec.observation.tracking_from_camera.map(transform_from_wire);
    let observation = for_shards(call, spec.observation).await?;
    if let Prior::Anchors(ids) = &mut spec.prior {
        replaced.resolve(call, ids, &spec.read).await?;
        // An anchor may be named by both its id and its alias.
        ids.sort_unstable();
        ids.dedup();
    }
    skipped_names.resolve(call, &mut spec.skipped, &spec.read).await?;
    let evidence = spec.time_s.map(|time_s| Evidence::decode(time_s, &spec.evidence));
    let localization = Localization {
        core: &call.core,
        account,
        filter: spec.filter,
        skipped: spec.skipped.into_iter().collect(),
        first_search_only: spec.first_search_only,
        evidence: evidence.as_ref(),
        read: &spec.read,
        deadline: &call.deadline,
    };
    let (mut response, mut contributions) = match observation {
        Ok(observation) => localization.run(spec.prior, observation).await?,
        Err(fault) => (localization.refuse(&spec.prior, &fault), Contributions::default()),
    };
    let Localization { filter, .. } = localization;
    if let Some(evidence) = evidence {
        evidence.finish(&std::mem::take(&mut response.evidence), &mut response);
    }
    if call.core.host.protocol().has_format(FORMAT_10) {
        check_floors(&filter, &mut response);
    }
    contributions.merge(&replaced.seen);
    contributions.merge(&skipped_names.seen);
    let is_not_found = |miss: &&v1::LocalizeMiss| miss.reason() == v1::MissReason::AnchorNotFound;
    call.charge_not_found(response.misses.iter().filter(is_not_found).count());
    response.misses.iter_mut().for_each(|miss| replaced.restore(&mut miss.anchor_id));
    response.anchors.iter_mut().for_each(|it| finish(it, tracking_from_camera, spec.omit_inliers));
    if spec.include_linked {
        let linked = add_linked(call, (&spec.linked_filter, &spec.read), &mut response);
        contributions.merge(&Box::pin(linked).await?);
    }
    Ok(v1::LocalizeResponse {
        serving: Some(serving(&call.core, &contributions)),
        session_token: session_token_of_read(&spec.read.session, &contributions),
        ..response
    })
}

/// Refuses to look where the caller may not.
fn check_prior(call: &Call, prior: &Prior) -> Result<(), Failure> {
    if !matches!(prior, Prior::Anchors(_)) {
        call.caller.check_may_discover("Localize by position or radio ids")?;
    }
    let account = call.account()?;
    match prior {
        Prior::Anchors(ids) => ids.iter().try_for_each(|id| own(account, *id).map(drop))?,
        Prior::Position(near) => confinement::check_near(call, near)?,
        Prior::Radio(_) => {}
    }
    Ok(())
}

/// Checks an observation and serializes it, with features in place of pixels. A frame with a fault is
/// not worth that work.
async fn for_shards(
    call: &Call,
    mut observation: v1::Observation,
) -> Result<Result<Frame, FrameFault>, Failure> {
    check_pixels(call, &observation)?;
    let (core, mut camera) = (&call.core, Err(FieldError::missing("")));
    // Megabytes are checked and copied: not on a thread that others wait for.
    core.offload.in_place(&mut || {
        let query = jpeg::check(&observation).and_then(|()| observation_from_wire(&observation));
        let query = query.and_then(|query| jpeg::into_pixels(&mut observation).map(|()| query));
        camera = query.map(|query| check_tracked_frame(&query).map(|()| query.camera().clone()));
    });
    let camera = match camera.map_err(|error| error.within("observation"))? {
        Ok(camera) => camera,
        Err(fault) => return Ok(Err(fault)),
    };
    let is_blank = is_blank(&observation.pixels);
    let image = (core.localizer.has_aliked() && !is_blank && !observation.pixels.is_empty())
        .then(|| observation.clone());
    if !observation.pixels.is_empty() {
        let done =
            core.localizer.extract(call.account()?, camera, &mut observation, &call.deadline);
        done.await.map_err(|error| core.failure(&error, None))?;
    }
    let mut bytes = Arc::default();
    core.offload.in_place(&mut || bytes = Arc::from(observation.encode_to_vec()));
    Ok(Ok(Frame { observation: bytes, image, is_blank }))
}

/// Refuses an image in a URL, and on a node that accepts none.
pub(super) fn check_pixels(call: &Call, observation: &v1::Observation) -> Result<(), Failure> {
    let has_image = !observation.pixels.is_empty() || !observation.jpeg.is_empty();
    if has_image && call.is_in_url {
        let field = if observation.jpeg.is_empty() { "pixels" } else { "jpeg" };
        let problem = "an image must not be in the URL of a GET, which proxies log: send a POST";
        return Err(FieldError::invalid(field, problem).into());
    }
    if !has_image || call.core.current_limits().accept_pixels {
        return Ok(());
    }
    let message = "this node does not accept images: send keypoints and descriptors";
    Err(Failure::new(Reason::PixelsDisabled, message))
}
