//! `AnchorService`: creating, reading, changing, removing and listing anchors.

use std::sync::Arc;

use anchorhold_consensus::FORMAT_10;
use anchorhold_model::{
    AccountNumber, Alias, Anchor, AnchorId, FeatureMap, FieldEdit, Key, MapQuality, OperationId,
    Outcome, Pose, Rejection, RequestId, Write,
};
use anchorhold_proto::convert::{
    AnchorDraft, AnchorRef, AnchorUpdate, EITHER_KEY_PREFIX, Encoded, ReadSpec, alias_from_wire,
    anchor_id_from_wire, anchor_to_wire, anchor_update_from_wire, check_batch, drafts_from_wire,
    map_key, read_from_wire, request_id_from_wire, time_from_wire,
};
use anchorhold_proto::failure::METADATA_ANCHOR_ID;
use anchorhold_proto::text::snake_case;
use anchorhold_proto::v1::node_anchor_service_server::NodeAnchorService;
use anchorhold_proto::{Failure, FieldError, Reason, etag, v1};

use super::batch_delete::batch_delete;
use super::batch_update::batch_update;
use super::names::{self, Purpose};
use super::reply::{serving, session_token, session_token_of_read};
use super::{confinement, feature_map, listing, quota, upsert, visibility};
use crate::api::middleware::audit_delete::Deletes;
use crate::api::middleware::service::service;
use crate::api::middleware::{Call, Door, response_limit};
use crate::auth::own;
use crate::coordinator::failure::refused;
use crate::coordinator::{Contributions, RoutedWrite};

/// The service.
#[derive(Clone)]
pub struct Anchors {
    door: Door,
}

impl Anchors {
    /// The service behind a door.
    pub fn new(door: Door) -> Self {
        Self { door }
    }
}

/// Ids that a create tries, at most: each only if another request's anchor has the one before.
const ATTEMPTS_MAX: u32 = 4;

service! {
    impl NodeAnchorService for Anchors {
        create_anchor(v1::CreateAnchorRequest) -> v1::CreateAnchorResponse = create;
        batch_create_anchors(v1::BatchCreateAnchorsRequest) -> v1::BatchCreateAnchorsResponse
            = batch_create, items = |it| it.anchors.len();
        get_anchor(v1::GetAnchorRequest) -> v1::GetAnchorResponse = get;
        batch_get_anchors(v1::BatchGetAnchorsRequest) -> v1::BatchGetAnchorsResponse
            = batch_get, items = |it| it.ids.len();
        update_anchor(v1::UpdateAnchorRequest) -> v1::UpdateAnchorResponse = update;
        batch_update_anchors(v1::BatchUpdateAnchorsRequest) -> v1::BatchUpdateAnchorsResponse
            = batch_update, items = |it| it.requests.len();
        delete_anchor(v1::DeleteAnchorRequest) -> v1::DeleteAnchorResponse = delete;
        batch_delete_anchors(v1::BatchDeleteAnchorsRequest) -> v1::BatchDeleteAnchorsResponse
            = batch_delete, items = |it| it.items.len();
        set_feature_map(v1::SetFeatureMapRequest) -> v1::SetFeatureMapResponse = feature_map::set;
        get_feature_map(v1::GetFeatureMapRequest) -> v1::GetFeatureMapResponse = feature_map::get;
        delete_feature_map(v1::DeleteFeatureMapRequest) -> v1::DeleteFeatureMapResponse
            = feature_map::delete;
        list_anchors(v1::ListAnchorsRequest) -> Encoded<v1::ListAnchorsResponse>
            = listing::list;
        count_anchors(v1::CountAnchorsRequest) -> v1::CountAnchorsResponse = listing::count;
    }
}

pub(super) async fn create(
    call: Call,
    request: v1::CreateAnchorRequest,
) -> Result<v1::CreateAnchorResponse, Failure> {
    let account = call.account()?;
    let request_id = call.request_id(request_id_from_wire(&request.request_id)?);
    let item = Ok(NewAnchor::from_wire(request.anchor)?);
    let (mut results, contributions) = create_all(&call, account, request_id, vec![item]).await;
    let anchor = results.pop().ok_or_else(lost)??;
    Ok(v1::CreateAnchorResponse {
        anchor: Some(anchor),
        serving: Some(serving(&call.core, &contributions)),
        session_token: session_token(&contributions),
    })
}

async fn batch_create(
    call: Call,
    request: v1::BatchCreateAnchorsRequest,
) -> Result<v1::BatchCreateAnchorsResponse, Failure> {
    use v1::batch_create_anchors_result::Result as Item;
    let account = call.account()?;
    let request_id = call.request_id(request_id_from_wire(&request.request_id)?);
    check_batch("anchors", request.anchors.len())?;
    call.charge(request.anchors.len());
    let ids: Vec<Result<Option<AnchorId>, Failure>> = match request.keep_ids {
        true => {
            request.anchors.iter().enumerate().map(|one| kept_id(&call, account, one)).collect()
        }
        false => request.anchors.iter().map(|_| Ok(None)).collect(),
    };
    let aliases: Vec<_> = request.anchors.iter().map(|one| alias_from_wire(&one.alias)).collect();
    let drafts = drafts_from_wire(request.anchors)?.into_iter().zip(ids).zip(aliases);
    let items = drafts
        .map(|((draft, id), alias)| {
            Ok(NewAnchor { draft: draft?, id: id?, alias: alias?, map: None, is_repeat: false })
        })
        .collect();
    let (results, contributions) = create_all(&call, account, request_id, items).await;
    let results = results.into_iter().map(|result| {
        let item = match result {
            Ok(anchor) if request.ids_only => Item::Anchor(response_limit::id_only(anchor)),
            Ok(anchor) => Item::Anchor(anchor),
            Err(failure) => Item::Error(failure.into()),
        };
        v1::BatchCreateAnchorsResult { result: Some(item) }
    });
    let mut response = v1::BatchCreateAnchorsResponse {
        results: results.collect(),
        serving: Some(serving(&call.core, &contributions)),
        session_token: session_token(&contributions),
        ids_only_from: None,
    };
    response_limit::fit_created(&mut response, call.response_bytes_max);
    Ok(response)
}

/// An anchor that is to be created.
pub(super) struct NewAnchor {
    pub(super) draft: AnchorDraft,
    /// The id that it had before and keeps; `None`: it gets one.
    id: Option<AnchorId>,
    pub(super) alias: Option<Alias>,
    pub(super) map: Option<(FeatureMap, MapQuality)>,
    /// Whether it is allowed already, and an earlier attempt has created it. It then gets no other id.
    pub(super) is_repeat: bool,
}

impl NewAnchor {
    /// Checks the field `anchor` of a request.
    pub(super) fn from_wire(anchor: Option<v1::Anchor>) -> Result<Self, FieldError> {
        let wire = anchor.ok_or_else(|| FieldError::missing("anchor"))?;
        let alias = alias_from_wire(&wire.alias).map_err(|error| error.within("anchor"))?;
        let draft = AnchorDraft::from_wire(wire).map_err(|error| error.within("anchor"))?;
        Ok(Self { draft, id: None, alias, map: None, is_repeat: false })
    }

    /// Refuses what the caller may not create. Sets the creator.
    pub(super) fn allowed(mut self, call: &Call) -> Result<Self, Failure> {
        confinement::check_pose(call, &self.draft.pose)?;
        self.draft.creator = confinement::creator(call, &self.draft, self.id.is_some())?;
        confinement::check_alias(call, self.alias.as_ref()).map(|()| self)
    }

    pub(super) fn anchor(&self, id: AnchorId) -> Anchor {
        Anchor { alias: self.alias.clone(), ..self.draft.clone().into_anchor(id) }
    }

    pub(super) fn write(&self, id: AnchorId) -> Write {
        let anchor = self.anchor(id);
        match self.map.clone() {
            None => Write::Create(Box::new(anchor)),
            Some((map, quality)) => {
                let anchor = Box::new(Anchor { map_quality: Some(quality), ..anchor });
                Write::CreateMapped { anchor, map }
            }
        }
    }
}

/// The id that an item of a batch keeps, unless its anchor was erased.
fn kept_id(
    call: &Call,
    account: AccountNumber,
    (item, anchor): (usize, &v1::Anchor),
) -> Result<Option<AnchorId>, Failure> {
    let id = anchor_id_from_wire(&anchor.id)
        .map_err(|error| error.within(format_args!("anchors[{item}].id")))?;
    // An anchor without a valid time may be from before the erasure.
    let created = anchor.create_time.and_then(|time| time_from_wire(time).ok()).unwrap_or_default();
    // A token must not learn who was erased.
    let is_key = call.caller.viewer().is_none();
    if is_key && call.core.catalog().is_erased(account, &anchor.creator, created) {
        let message = "the anchor's creator was erased, and it has no `create_time` after that";
        return Err(Failure::new(Reason::AnchorErased, message));
    }
    own(account, id).map(Some)
}

/// Creates anchors. The ids that are not given follow from the request id, so a retry meets its first
/// try. Results are in the order of the items.
pub(super) async fn create_all(
    call: &Call,
    account: AccountNumber,
    request_id: RequestId,
    items: Vec<Result<NewAnchor, Failure>>,
) -> (Vec<Result<v1::Anchor, Failure>>, Contributions) {
    let mut all = Contributions::default();
    let mut results: Vec<Result<v1::Anchor, Failure>> = Vec::with_capacity(items.len());
    let mut open = Vec::with_capacity(items.len());
    for (item, new) in items.into_iter().enumerate() {
        match new.and_then(|new| if new.is_repeat { Ok(new) } else { new.allowed(call) }) {
            Ok(new) => {
                open.push((item, new));
                results.push(Err(lost()));
            }
            Err(failure) => results.push(Err(failure)),
        }
    }
    for attempt in 0..ATTEMPTS_MAX {
        let writes = open.iter().map(|(item, new)| {
            // Batches are at most 1,000 items.
            let number = u32::try_from(*item).unwrap_or(u32::MAX);
            let derive = || AnchorId::derive(account, &new.draft.pose, request_id, number, attempt);
            let id = new.id.unwrap_or_else(derive);
            let operation = OperationId { request_id, item: number };
            (RoutedWrite { key: id.key(), operation, write: new.write(id) }, new.alias.clone())
        });
        let writes: Vec<_> = writes.collect();
        let ids: Vec<Key> = writes.iter().map(|(write, _)| write.key).collect();
        let slots =
            writes.iter().filter_map(|(_, alias)| Some(alias.as_ref()?.slot(account).key()));
        let mut keys: Vec<Key> = slots.collect();
        let (outcomes, mut contributions) = quota::write_all(call, writes).await;
        if !keys.is_empty() && call.caller.viewer().is_some() {
            keys.extend(&ids);
            contributions = visibility::of_shards_with(&keys, &contributions);
        }
        all.merge(&contributions);
        let mut taken = Vec::new();
        for (((item, new), id), outcome) in open.into_iter().zip(ids).zip(outcomes) {
            if matches!(outcome, Ok(Outcome::Rejected(Rejection::AnchorExists))) {
                results[item] = Err(refused(&Rejection::AnchorExists));
                if new.id.is_none() && !new.is_repeat {
                    taken.push((item, new));
                }
            } else {
                results[item] = created(call, id, outcome);
            }
        }
        open = taken;
        if open.is_empty() {
            break;
        }
    }
    visibility::conceal_holders(call, &mut results).await;
    (results, all)
}

/// The anchor that a create left. One that is gone again is an error, which no client takes for an anchor.
fn created(call: &Call, id: Key, outcome: Result<Outcome, Failure>) -> Result<v1::Anchor, Failure> {
    match outcome? {
        // A retry gets the anchor as it is by then.
        Outcome::Written { anchor: Some(anchor), .. } if call.caller.sees(&anchor) => {
            confinement::check_pose(call, &anchor.pose)?;
            Ok(anchor_to_wire(&anchor))
        }
        Outcome::Written { .. } => {
            let message =
                "an earlier try created the anchor, and it was deleted or has expired since";
            let id = anchorhold_proto::text::uuid_text(id.0);
            Err(Failure::new(Reason::AnchorDeleted, message).with(METADATA_ANCHOR_ID, id))
        }
        Outcome::Rejected(rejection) => Err(refused(&rejection)),
        Outcome::Deleted { .. }
        | Outcome::Ticked
        | Outcome::Retired { .. }
        | Outcome::Swept { .. }
        | Outcome::SplitPrepared
        | Outcome::Merged(_)
        | Outcome::Alias(_)
        | Outcome::Split { .. } => Err(lost()),
    }
}

pub(super) async fn get(
    call: Call,
    request: v1::GetAnchorRequest,
) -> Result<v1::GetAnchorResponse, Failure> {
    let read = read_from_wire(request.read).map_err(|error| error.within("read"))?;
    let (id, asked) = names::resolve_one(&call, ("id", &request.id), Purpose::Read(&read)).await?;
    let (anchor, mut contributions) = read_one(&call, id, &read).await?;
    contributions.merge(&asked);
    Ok(v1::GetAnchorResponse {
        anchor: Some(anchor_to_wire(&anchor)),
        serving: Some(serving(&call.core, &contributions)),
        session_token: session_token_of_read(&read.session, &contributions),
    })
}

/// Reads an anchor that must be there.
pub(super) async fn read_one(
    call: &Call,
    id: AnchorId,
    read: &ReadSpec,
) -> Result<(Arc<Anchor>, Contributions), Failure> {
    let (mut results, contributions) = call.get_all(&[id], read).await;
    let missing = || not_found().having_seen(&session_token(&contributions));
    let anchor = results.pop().ok_or_else(lost)??.ok_or_else(missing)?;
    confinement::check_pose(call, &anchor.pose)?;
    Ok((anchor, contributions))
}

async fn batch_get(
    call: Call,
    request: v1::BatchGetAnchorsRequest,
) -> Result<v1::BatchGetAnchorsResponse, Failure> {
    use v1::batch_get_anchors_result::Result as Item;
    check_batch("ids", request.ids.len())?;
    let parsed = names::parse(request.ids.iter(), |item| format!("ids[{item}]"))?;
    let read = read_from_wire(request.read).map_err(|error| error.within("read"))?;
    let (ids, asked) = names::resolve(&call, &parsed, Purpose::Read(&read)).await?;
    let owned: Vec<_> = ids.iter().flatten().copied().collect();
    let (results, mut contributions) = call.get_all(&owned, &read).await;
    contributions.merge(&asked);
    call.check_unread()?;
    call.charge_not_found(results.iter().filter(|result| matches!(result, Ok(None))).count());
    let mut results = results.into_iter();
    let items = parsed.iter().zip(ids).map(|(name, id)| {
        let result = id.and_then(|_| results.next().unwrap_or_else(|| Err(lost())));
        let item = match result {
            Ok(Some(anchor)) => match confinement::check_pose(&call, &anchor.pose) {
                Ok(()) => Item::Anchor(anchor_to_wire(&anchor)),
                Err(failure) => Item::Error(failure.into()),
            },
            Ok(None) => Item::Error(not_found().into()),
            Err(failure) => Item::Error(failure.into()),
        };
        v1::BatchGetAnchorsResult { id: name.to_string(), result: Some(item) }
    });
    let mut response = v1::BatchGetAnchorsResponse {
        maps_denied: call.caller.check_may_download("GetFeatureMap").is_err().then_some(true),
        results: items.collect(),
        serving: Some(serving(&call.core, &contributions)),
        session_token: session_token_of_read(&read.session, &contributions),
    };
    response_limit::fit_got(&mut response, call.response_bytes_max);
    Ok(response)
}

pub(super) async fn update(
    call: Call,
    request: v1::UpdateAnchorRequest,
) -> Result<v1::UpdateAnchorResponse, Failure> {
    if request.allow_missing() {
        return Box::pin(upsert::upsert(call, request)).await;
    }
    let change = Change::from_wire(&call, call.account()?, request)?;
    let request_id = change.update.request_id;
    let (id, _) =
        names::resolve_name(&call, change.name.clone(), Purpose::Write(request_id)).await?;
    let write = checked_writes(&call, &[(&change, id)]).await?.pop().ok_or_else(lost)??;
    let (anchor, contributions) = change_one(&call, id, request_id, write).await?;
    Ok(v1::UpdateAnchorResponse {
        anchor,
        serving: Some(serving(&call.core, &contributions)),
        session_token: session_token(&contributions),
        created: None,
    })
}

/// What a single update, an item of a batch or an upsert changes.
pub(super) struct Change {
    pub(super) name: AnchorRef,
    pub(super) update: AnchorUpdate,
    /// The new pose, if it keeps the stored orientation and so is no part of the patch.
    position: Option<Pose>,
    either_keys: Vec<String>,
}

impl Change {
    pub(super) fn from_wire(
        call: &Call,
        account: AccountNumber,
        mut request: v1::UpdateAnchorRequest,
    ) -> Result<Self, FieldError> {
        let anchor = request.anchor.as_mut().ok_or_else(|| FieldError::missing("anchor"))?;
        let name = names::stand_in(account, "anchor.id", &mut anchor.id)?;
        let either_keys = expand_either_keys(request.update_mask.as_mut());
        let keeps_orientation =
            omits_orientation(&request) && call.core.host.protocol().has_format(FORMAT_10);
        let mut update = anchor_update_from_wire(request)?;
        let position = update.patch.pose.take_if(|_| keeps_orientation);
        update.edits.extend(position.map(|from| FieldEdit::Pose {
            from,
            axes: [true; 3],
            orientation: false,
            names_space: true,
        }));
        Ok(Self { name, update, position, either_keys })
    }

    pub(super) fn write(&self, id: AnchorId) -> Write {
        let (patch, if_version) = (Box::new(self.update.patch.clone()), self.update.if_version);
        match self.update.edits.clone() {
            edits if edits.is_empty() => Write::Update { id, patch, if_version },
            edits => Write::Edit { id, patch, edits, if_version },
        }
    }

    fn needs_stored(&self) -> bool {
        self.update.creator.is_some() || self.update.alias.is_some() || !self.either_keys.is_empty()
    }

    /// Creator and alias never change, so this check need not be atomic with the write.
    fn check_stored(&self, stored: &Anchor) -> Result<(), FieldError> {
        let has = |key: &str| map_key(key).is_ok_and(|key| stored.properties.contains_key(&key));
        if let Some(key) = self.either_keys.iter().find(|key| has(key) && has(&snake_case(key))) {
            return Err(FieldError::ambiguous_key(key));
        }
        let alias = stored.alias.as_ref().map_or("", Alias::as_str);
        let fixed = [
            ("anchor.creator", &self.update.creator, stored.creator.as_str()),
            ("anchor.alias", &self.update.alias, alias),
        ];
        for (field, given, stored) in fixed {
            if given.as_deref().is_some_and(|given| given != stored) {
                return Err(FieldError::invalid(field, "cannot be changed"));
            }
        }
        Ok(())
    }
}

/// The write of each change to its anchor, still without its guard, or why the caller may not make it.
/// The anchors that a check needs are read together.
pub(super) async fn checked_writes(
    call: &Call,
    changes: &[(&Change, AnchorId)],
) -> Result<Vec<Result<Write, Failure>>, Failure> {
    let (mut writes, mut unread) = (Vec::with_capacity(changes.len()), Vec::new());
    for (item, (change, id)) in changes.iter().enumerate() {
        let write = change.write(*id);
        let is_in_scope = change.position.map_or(Ok(()), |it| confinement::check_pose(call, &it));
        let needs_stored = is_in_scope.and_then(|()| confinement::check_new_values(call, &write));
        if needs_stored.as_ref().is_ok_and(|needs| *needs || change.needs_stored()) {
            unread.push(item);
        }
        writes.push(needs_stored.map(|_| write));
    }
    if unread.is_empty() {
        return Ok(writes);
    }
    let ids: Vec<_> = unread.iter().map(|item| changes[*item].1).collect();
    let (found, _) = call.get_all(&ids, &read_from_wire(None)?).await;
    for (item, found) in unread.into_iter().zip(found) {
        let checked = found.and_then(|found| {
            // If the anchor is gone, the write says so, or repeats its first outcome.
            let (Some(stored), Ok(write)) = (found, &writes[item]) else { return Ok(()) };
            confinement::check_stored(call, &stored, write)?;
            Ok(changes[item].0.check_stored(&stored)?)
        });
        if let Err(failure) = checked {
            writes[item] = Err(failure);
        }
    }
    Ok(writes)
}

/// Whether an update has a pose without an orientation, and no path that clears the stored one.
fn omits_orientation(request: &v1::UpdateAnchorRequest) -> bool {
    let orientation = match request.anchor.as_ref().and_then(|anchor| anchor.pose?.frame) {
        Some(v1::pose::Frame::Geo(pose)) => pose.orientation,
        Some(v1::pose::Frame::Local(pose)) => pose.orientation,
        None => return false,
    };
    let mut paths = request.update_mask.iter().flat_map(|mask| &mask.paths);
    orientation.is_none() && !paths.any(|it| it.starts_with("pose.") && it.contains(".orientation"))
}

/// Makes a mask name both spellings of each key that may be meant in either. Returns those keys.
fn expand_either_keys(mask: Option<&mut prost_types::FieldMask>) -> Vec<String> {
    let Some(mask) = mask else { return Vec::new() };
    let either = mask.paths.extract_if(.., |path| path.starts_with(EITHER_KEY_PREFIX));
    let keys: Vec<_> = either.map(|path| path[EITHER_KEY_PREFIX.len()..].to_owned()).collect();
    let spellings = keys.iter().flat_map(|key| [key.clone(), snake_case(key)]);
    // The other spelling of a key may be longer than any key.
    let possible = spellings.enumerate().filter(|(at, key)| at % 2 == 0 || map_key(key).is_ok());
    mask.paths.extend(possible.map(|(_, key)| format!("properties.{key}")));
    keys
}

pub(super) async fn delete(
    call: Call,
    request: v1::DeleteAnchorRequest,
) -> Result<v1::DeleteAnchorResponse, Failure> {
    let request_id = request_id_from_wire(&request.request_id)?;
    let if_version = etag::to_version(&request.etag)?;
    let (id, _) =
        names::resolve_one(&call, ("id", &request.id), Purpose::Write(request_id)).await?;
    let write = Write::Delete { id, if_version };
    confinement::check_change(&call, id, &write).await?;
    let (outcome, contributions) = write_one(&call, id, request_id, write).await?;
    match outcome {
        Outcome::Deleted { .. } => Ok(v1::DeleteAnchorResponse {
            serving: Some(serving(&call.core, &contributions)),
            session_token: session_token(&contributions),
        }),
        Outcome::Rejected(rejection) => {
            Err(refused(&rejection).having_seen(&session_token(&contributions)))
        }
        Outcome::Written { .. }
        | Outcome::Ticked
        | Outcome::Retired { .. }
        | Outcome::Swept { .. }
        | Outcome::SplitPrepared
        | Outcome::Merged(_)
        | Outcome::Alias(_)
        | Outcome::Split { .. } => Err(lost()),
    }
}

/// Changes an anchor; gives it as it is then, unless this is a retry and it is gone since.
pub(super) async fn change_one(
    call: &Call,
    id: AnchorId,
    request_id: Option<RequestId>,
    write: Write,
) -> Result<(Option<v1::Anchor>, Contributions), Failure> {
    let (outcome, contributions) = write_one(call, id, request_id, write).await?;
    match changed(call, outcome) {
        Ok(anchor) => Ok((anchor, contributions)),
        Err(failure) => Err(failure.having_seen(&session_token(&contributions))),
    }
}

/// The anchor that a change left; `None` if this is a retry and it is gone since.
pub(super) fn changed(call: &Call, outcome: Outcome) -> Result<Option<v1::Anchor>, Failure> {
    match outcome {
        Outcome::Written { anchor, .. } => {
            // A retry passes no guard, and gets the anchor as it is by then.
            let anchor = anchor.filter(|anchor| call.caller.sees(anchor));
            Ok(anchor.as_deref().map(anchor_to_wire))
        }
        Outcome::Rejected(rejection) => Err(refused(&rejection)),
        Outcome::Deleted { .. }
        | Outcome::Ticked
        | Outcome::Retired { .. }
        | Outcome::Swept { .. }
        | Outcome::SplitPrepared
        | Outcome::Merged(_)
        | Outcome::Alias(_)
        | Outcome::Split { .. } => Err(lost()),
    }
}

async fn write_one(
    call: &Call,
    id: AnchorId,
    request_id: Option<RequestId>,
    write: Write,
) -> Result<(Outcome, Contributions), Failure> {
    let operation = OperationId { request_id: call.request_id(request_id), item: 0 };
    let write = confinement::guarded(call, id, write);
    let routed = RoutedWrite { key: id.key(), operation, write };
    let audited = Deletes::begin(call, std::slice::from_ref(&routed));
    let (mut outcomes, contributions) = quota::write_one(call, routed).await;
    if let Some(deletes) = audited {
        deletes.finish(&outcomes);
    }
    Ok((outcomes.pop().ok_or_else(lost)??, contributions))
}

pub(super) fn not_found() -> Failure {
    Failure::new(Reason::AnchorNotFound, "there is no anchor with this id")
}

/// Only a bug gets here: a shard answered something that does not fit.
pub(super) fn lost() -> Failure {
    Failure::new(Reason::Internal, "a shard's answer does not fit its question")
}
