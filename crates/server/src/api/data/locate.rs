//! `LocateService`: finding anchors by exactly one criterion.

use std::collections::BTreeSet;
use std::sync::Arc;

use anchorhold_consensus::FORMAT_10;
use anchorhold_model::{AccountNumber, Anchor, AnchorId, KeyRange, ShardId, cover};
use anchorhold_proto::convert::{
    Criterion, Encoded, LocateSpec, NearAnchorSpec, NearSpec, RegionSpec, locate_from_wire,
    range_to_wire,
};
use anchorhold_proto::limits::COMPLETENESS_CELLS_MAX;
use anchorhold_proto::v1::node_locate_service_server::NodeLocateService;
use anchorhold_proto::{Failure, Reason, SessionToken, v1};

use super::anchor::read_one;
use super::confinement;
use super::names::Replaced;
use super::reply::{serving, session_token_of_read};
use crate::api::middleware::service::service;
use crate::api::middleware::{Call, Door, response_limit};
use crate::auth::own;
use crate::coordinator::radio::RadioSearch;
use crate::coordinator::{Contributions, Near, PageQuery, Unanswered, find_with_ranges};

/// The service.
#[derive(Clone)]
pub struct Locates {
    door: Door,
}

impl Locates {
    /// The service behind a door.
    pub fn new(door: Door) -> Self {
        Self { door }
    }
}

service! {
    impl NodeLocateService for Locates {
        locate(v1::LocateRequest) -> Encoded<v1::LocateResponse> = locate;
    }
}

/// So many anchors in an answer count for one more call in a subject's rate limit.
const ANCHORS_PER_CALL: usize = 100;

/// What was found, before it is told.
#[derive(Default)]
struct Located {
    anchors: Vec<(Option<f64>, Arc<Anchor>)>,
    contributions: Contributions,
    unanswered: Vec<Unanswered>,
    truncated: bool,
    ids_not_found: Vec<AnchorId>,
    /// The keys that were asked for; empty for ids.
    ranges: Vec<KeyRange>,
    /// For a search by radio ids: how many each anchor shares.
    radio_ids_shared: Vec<u32>,
}

pub(super) async fn locate(
    call: Call,
    mut request: v1::LocateRequest,
) -> Result<Encoded<v1::LocateResponse>, Failure> {
    let account = call.account()?;
    let mut replaced = replace_aliases(account, &mut request)?;
    let mut spec = locate_from_wire(request)?;
    let named: &mut [AnchorId] = match &mut spec.criterion {
        Criterion::Ids(ids) => ids,
        Criterion::NearAnchor(near) => std::slice::from_mut(&mut near.id),
        Criterion::Near(_) | Criterion::Region(_) | Criterion::Radio(_) => &mut [],
    };
    replaced.resolve(&call, named, &spec.read).await?;
    call.confine("filter", &mut spec.filter)?;
    let (require_complete, demanded) = (spec.require_complete, spec.read.session.clone());
    let allows_partial = spec.allow_partial || !call.core.host.protocol().has_format(FORMAT_10);
    let mut located = match spec.criterion.clone() {
        Criterion::Ids(ids) => by_ids(&call, account, ids, &spec).await?,
        Criterion::Near(near) => {
            confinement::check_near(&call, &near)?;
            by_distance(&call, account, near, None, spec).await
        }
        Criterion::NearAnchor(near) => by_anchor(&call, account, near, spec).await?,
        Criterion::Region(region) => {
            confinement::check_region(&call, None, Some(&region))?;
            by_region(&call, account, region, spec).await
        }
        Criterion::Radio(ids) => by_radio(&call, account, &ids, &spec).await?,
    };
    // No retry with this token would be complete: the client must hear that it is to drop it.
    let is_lost = |one: &&Unanswered| one.failure.reason == Reason::SessionLost;
    if let Some(lost) = located.unanswered.iter().find(is_lost) {
        return Err(lost.failure.clone());
    }
    if let Some(first) = located.unanswered.first() {
        // With no answer at all there is nothing to be incomplete.
        let nothing = located.contributions.iter().next().is_none();
        if nothing && !require_complete {
            return Err(first.failure.clone());
        }
        if require_complete || !allows_partial {
            return Err(incomplete(first));
        }
    }
    call.check_unread()?;
    call.charge(located.anchors.len() / ANCHORS_PER_CALL);
    located.contributions.merge(&replaced.seen);
    let ids = Vec::from_iter(located.anchors.iter().map(|(_, anchor)| anchor.id));
    let mut response = reply(&call, account, &demanded, located);
    response.rest.ids_not_found.iter_mut().for_each(|id| replaced.restore(id));
    response_limit::fit_located(&mut response, &ids, call.response_bytes_max);
    Ok(response)
}

fn replace_aliases(
    account: AccountNumber,
    request: &mut v1::LocateRequest,
) -> Result<Replaced, Failure> {
    use v1::locate_request::Criterion::{Ids, NearAnchor, NearPoint, Radio, Region};
    match &mut request.criterion {
        Some(Ids(ids)) => {
            Replaced::within(account, &mut ids.ids, |item| format!("ids.ids[{item}]"))
        }
        Some(NearAnchor(near)) => {
            let names = std::slice::from_mut(&mut near.id);
            Replaced::within(account, names, |_| "near_anchor.id".to_owned())
        }
        Some(NearPoint(_) | Region(_) | Radio(_)) | None => Ok(Replaced::default()),
    }
}

/// The nearest anchors, without the one that `except` names.
async fn by_distance(
    call: &Call,
    account: AccountNumber,
    near: NearSpec,
    except: Option<AnchorId>,
    spec: LocateSpec,
) -> Located {
    let NearSpec { place, k, radius, horizontal } = near;
    // One more than asked for tells whether the radius holds more.
    let asked = k + usize::from(radius.is_some()) + usize::from(except.is_some());
    let (filter, read) = (spec.filter, spec.read);
    let reach = confinement::radius(call, &near);
    let near = Near { account, place, k: asked, radius: reach, filter, read, horizontal };
    let (mut found, ranges) = find_with_ranges(&call.core, &near, &call.deadline).await;
    // A shard that could only have told whether there are more does not make the answer incomplete.
    let last = found.anchors.iter().filter(|(_, anchor)| Some(anchor.id) != except).nth(k - 1);
    if let Some((distance_m, _)) = last {
        found.excuse_beyond(*distance_m, &near, &call.core.routes.bounds);
    }
    let others = found.anchors.into_iter().filter(|(_, anchor)| Some(anchor.id) != except);
    let mut anchors: Vec<_> = others.map(|(meters, anchor)| (Some(meters), anchor)).collect();
    let truncated = radius.is_some() && k < anchors.len();
    anchors.truncate(k);
    let (contributions, unanswered) = (found.contributions, found.unanswered);
    Located { anchors, contributions, unanswered, truncated, ranges, ..Located::default() }
}

async fn by_anchor(
    call: &Call,
    account: AccountNumber,
    near: NearAnchorSpec,
    spec: LocateSpec,
) -> Result<Located, Failure> {
    let id = own(account, near.id)?;
    let (anchor, read_from) = read_one(call, id, &spec.read).await?;
    let mut located = by_distance(call, account, near.around(&anchor), Some(id), spec).await;
    // Having read the anchor does not make a search that no shard answered a partial one.
    if located.contributions.iter().next().is_some() {
        read_from.iter().for_each(|served| located.contributions.note(*served));
    }
    Ok(located)
}

async fn by_ids(
    call: &Call,
    account: AccountNumber,
    ids: Vec<AnchorId>,
    spec: &LocateSpec,
) -> Result<Located, Failure> {
    let ids = ids.into_iter().map(|id| own(account, id)).collect::<Result<Vec<_>, _>>()?;
    let (results, contributions) = call.get_all(&ids, &spec.read).await;
    let mut located = Located { contributions, ..Located::default() };
    for (id, result) in ids.into_iter().zip(results) {
        if let Ok(Some(anchor)) = &result {
            confinement::check_pose(call, &anchor.pose)?;
        }
        match result {
            Ok(Some(anchor)) if spec.filter.passes(&anchor) => located.anchors.push((None, anchor)),
            Ok(Some(_)) => {}
            Ok(None) => located.ids_not_found.push(id),
            Err(failure) => located.note_unanswered(call, id, failure),
        }
    }
    Ok(located)
}

impl Located {
    /// Notes the shard of an id as silent, once.
    fn note_unanswered(&mut self, call: &Call, id: AnchorId, failure: Failure) {
        let table = call.core.routes.table();
        let (range, shard) = match table.of_key(id.key()) {
            Some(shard) => (shard.range, shard.shard_id),
            None => (KeyRange::of_account(id.account()), ShardId::CATALOG),
        };
        if self.unanswered.iter().all(|known| known.range != range) {
            self.unanswered.push(Unanswered { range, shard, failure });
        }
    }
}

async fn by_region(
    call: &Call,
    account: AccountNumber,
    region: RegionSpec,
    spec: LocateSpec,
) -> Located {
    let query = PageQuery {
        account,
        space: Some(region.space()),
        region: Some(region.clone()),
        filter: spec.filter,
        after: None,
        // One more than asked for tells whether there are more.
        limit: spec.limit + 1,
        read: spec.read,
        passes_over: true,
    };
    let ranges = query.cover(&call.core);
    let mut page = call.core.page(&query, &call.deadline).await;
    let truncated = spec.limit < page.anchors.len();
    page.anchors.truncate(spec.limit);
    let measured = page.anchors.into_iter().map(|anchor| (region.distance_m(&anchor.pose), anchor));
    let unanswered = page.passed_over.into_iter().chain(page.failure);
    let unanswered = unanswered.map(|(range, failure)| {
        let table = call.core.routes.table();
        let shard = table.of_key(range.start).map_or(ShardId::CATALOG, |shard| shard.shard_id);
        Unanswered { range, shard, failure }
    });
    Located {
        anchors: measured.collect(),
        contributions: page.contributions,
        unanswered: unanswered.collect(),
        truncated,
        ranges,
        ..Located::default()
    }
}

async fn by_radio(
    call: &Call,
    account: AccountNumber,
    ids: &BTreeSet<String>,
    spec: &LocateSpec,
) -> Result<Located, Failure> {
    // One more than asked for tells whether there are more.
    let (filter, read, limit) = (&spec.filter, &spec.read, spec.limit + 1);
    let search = RadioSearch { account, ids, filter, limit, read };
    let found = Box::pin(search.run(&call.core, &call.deadline)).await;
    let truncated = spec.limit < found.anchors.len();
    let best = found.anchors.into_iter().take(spec.limit);
    let (radio_ids_shared, anchors) = best.map(|it| (it.shared, (None, it.anchor))).unzip();
    Ok(Located {
        anchors,
        contributions: found.contributions,
        unanswered: found.unanswered,
        truncated,
        ids_not_found: Vec::new(),
        ranges: search.ranges(),
        radio_ids_shared,
    })
}

fn incomplete(first: &Unanswered) -> Failure {
    let message = format!(
        "shard {} did not answer: {}; set `allow_partial` (--allow-partial) if a part of the answer \
         is enough",
        first.shard, first.failure.message
    );
    Failure::new(Reason::Incomplete, message)
}

fn reply(
    call: &Call,
    account: AccountNumber,
    demanded: &SessionToken,
    located: Located,
) -> Encoded<v1::LocateResponse> {
    let cells = |ranges: &[KeyRange]| cover::s2_cells(account, ranges, COMPLETENESS_CELLS_MAX);
    let complete = located.unanswered.is_empty();
    let count = |shards: &BTreeSet<ShardId>| u32::try_from(shards.len()).unwrap_or(u32::MAX);
    let mut shards: BTreeSet<ShardId> = located.contributions.iter().map(|it| it.shard).collect();
    let shards_answered = count(&shards);
    shards.extend(located.unanswered.iter().map(|unanswered| unanswered.shard));
    let unanswered = located.unanswered.into_iter().map(|unanswered| v1::UnansweredRange {
        range: Some(range_to_wire(&unanswered.range)),
        shard_id: unanswered.shard.0,
        cells: {
            let asked = located.ranges.iter().map(|range| range.intersect(&unanswered.range));
            cells(&asked.collect::<Vec<_>>())
        },
        error: Some(unanswered.failure.into()),
    });
    let completeness = v1::Completeness {
        complete,
        shards_asked: count(&shards),
        shards_answered,
        cells_asked: cells(&located.ranges),
        unanswered: unanswered.collect(),
    };
    let mut shared = located.radio_ids_shared.into_iter();
    let results = located.anchors.iter().map(|(distance_m, anchor)| {
        let (distance_m, radio_ids_shared) = (*distance_m, shared.next().unwrap_or(0));
        (&**anchor, v1::LocatedAnchor { anchor: None, distance_m, radio_ids_shared })
    });
    let rest = v1::LocateResponse {
        anchors: Vec::new(),
        completeness: Some(completeness),
        truncated: located.truncated,
        ids_not_found: located.ids_not_found.iter().map(AnchorId::to_string).collect(),
        ids_omitted: Vec::new(),
        serving: Some(serving(&call.core, &located.contributions)),
        session_token: session_token_of_read(demanded, &located.contributions),
    };
    Encoded::located(results, rest)
}
