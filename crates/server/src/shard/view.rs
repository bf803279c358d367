//! Executes a request to a point-in-time view on this node.
//!
//! An answer is the serialized response of the API, so that the node which the client talks to only
//! passes it on. An error is a text for people, and unless a map is damaged it means: open another view.
//!
//! Not here: choosing the node (`coordinator::backup`).

mod changes;

use anchorhold_consensus::{MapRepair, PointInTimeView, ViewError, is_far_ahead};
use anchorhold_model::{AnchorId, Key, KeyRange, NodeId, Timestamp};
use anchorhold_proto::admin_v1 as wire;
use anchorhold_proto::convert::{anchor_to_wire, range_to_wire, time_to_wire};
use anchorhold_storage::StateError;
use bytes::Bytes;
use prost::Message as _;

use crate::core::Core;
use crate::core::shard_views::OpenView;
use crate::protocol::backup::ViewChanges;
use crate::protocol::{Served, ViewRequest};

/// Anchors in one page, at most.
const PAGE_ANCHORS_MAX: usize = 8_192;
const CLOSED: &str = "the view was closed, or its node has restarted";
/// After these two errors the view stays open. Other nodes compare their texts.
pub(crate) const MAP_DAMAGED: &str = "the feature map is being fetched from another replica";
pub(crate) const MAP_LOST: &str = "no replica has an intact copy of the feature map";

/// Names a page of a view.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Cursor {
    /// The node that holds the view.
    pub(crate) node: NodeId,
    pub(crate) view: u64,
    /// The page's first key; the view's first key if no page is left.
    pub(crate) from: Key,
    pub(crate) is_at_end: bool,
}

impl Cursor {
    fn encode(self) -> Bytes {
        let (node, view) = (self.node.0.to_be_bytes(), self.view.to_be_bytes());
        [&node[..], &view, &self.from.to_bytes(), &[u8::from(self.is_at_end)]].concat().into()
    }

    pub(crate) fn decode(bytes: &[u8]) -> Option<Self> {
        let (node, rest) = bytes.split_first_chunk()?;
        let (view, rest) = rest.split_first_chunk()?;
        let (from, rest) = rest.split_first_chunk()?;
        matches!(rest, [0 | 1]).then(|| Self {
            node: NodeId(u64::from_be_bytes(*node)),
            view: u64::from_be_bytes(*view),
            from: Key(u128::from_be_bytes(*from)),
            is_at_end: rest == [1],
        })
    }
}

/// Executes a request.
pub(crate) fn serve(core: &Core, request: &ViewRequest) -> Result<Vec<u8>, String> {
    let mut answer = Err(CLOSED.to_owned());
    core.offload.in_place(&mut || {
        answer = match *request {
            ViewRequest::Open { range, seen } => {
                open(core, range, &seen).and_then(|view| first_page(core, view))
            }
            ViewRequest::Page { view, from } => page(core, view, from),
            ViewRequest::FeatureMap { view, id } => feature_map(core, view, id),
            ViewRequest::Close { view } => {
                core.views.close(view);
                Ok(Vec::new())
            }
        };
    });
    answer
}

/// Opens a view of the changes after a position, or of all anchors if the changes are not known, and reads
/// its first page.
pub(crate) async fn serve_changes(core: &Core, request: ViewChanges) -> Result<Vec<u8>, String> {
    let mut opened = Err(CLOSED.to_owned());
    core.offload.in_place(&mut || opened = open(core, request.range, &request.seen));
    let mut opened = opened?;
    opened.changed = changes::keys(&core.histories, &opened.view, request.after).await;
    let (mut opened, mut answer) = (Some(opened), Err(CLOSED.to_owned()));
    core.offload.in_place(&mut || {
        if let Some(opened) = opened.take() {
            answer = first_page(core, opened);
        }
    });
    answer
}

/// Opens a view that is at least as new as what a linearizable read has seen here.
fn open(core: &Core, range: KeyRange, seen: &Served) -> Result<OpenView, String> {
    let moved = || "the shard was split, merged or moved".to_owned();
    let replica = core.host.replica(seen.shard).ok_or_else(moved)?;
    let view = PointInTimeView::open(replica, range).map_err(|error| error.to_string())?;
    // Afterwards, so that the view holds no write of a later time.
    let time = core.clock.wall();
    let shard = view.shard();
    let is_current = shard.descriptor.range == seen.range
        && shard.descriptor.epoch.incarnation == seen.incarnation
        && seen.revision <= shard.revision;
    if !is_current || !view.range().contains(range.start) {
        return Err(moved());
    }
    Ok(OpenView { view, time, changed: None })
}

fn first_page(core: &Core, open: OpenView) -> Result<Vec<u8>, String> {
    let (id, from) = (core.random(), open.view.range().start);
    core.views.insert(id, open);
    page(core, id, from)
}

/// The time by which anchors count as expired. A backup keeps those that only a wrong clock has hidden.
fn expiry_time(core: &Core, open: &OpenView) -> Timestamp {
    let shard_time = open.view.shard().shard_time;
    let now = open.time.min(core.host.common_wall());
    if is_far_ahead(shard_time, now) { now } else { shard_time }
}

/// The visible anchors from a key on, and where the next page begins.
fn all_anchors(
    view: &PointInTimeView,
    from: Key,
    time: Timestamp,
) -> Result<(wire::BackupAnchors, Option<Key>), ViewError> {
    let (anchors, next) = view.page(from, PAGE_ANCHORS_MAX)?;
    let visible = anchors.into_iter().filter(|anchor| anchor.is_visible(time));
    let anchors = visible.map(|anchor| anchor_to_wire(&anchor)).collect();
    Ok((wire::BackupAnchors { anchors, deleted_keys: Bytes::new() }, next))
}

fn page(core: &Core, id: u64, from: Key) -> Result<Vec<u8>, String> {
    let open = core.views.get(id).ok_or(CLOSED)?;
    let (shard, range) = (open.view.shard(), open.view.range());
    if !range.contains(from) {
        return Err(CLOSED.to_owned());
    }
    let read = match &open.changed {
        Some(keys) => changes::page(&open.view, keys, from, expiry_time(core, &open)),
        None => all_anchors(&open.view, from, expiry_time(core, &open)),
    };
    let (page, next) = read.map_err(|error| {
        core.views.close(id);
        error.to_string()
    })?;
    // The maps of the last page are still to be read.
    let stays_open = next.is_some() || page.anchors.iter().any(|it| it.feature_map.is_some());
    if !stays_open {
        core.views.close(id);
    }
    let (node, from) = (core.place.node, next.unwrap_or(range.start));
    let cursor = Cursor { node, view: id, from, is_at_end: next.is_none() };
    let response = wire::ReadShardResponse {
        anchors: page.encode_to_vec().into(),
        next_cursor: if stays_open { cursor.encode() } else { Bytes::new() },
        shard_id: shard.descriptor.shard_id.0,
        incarnation: shard.descriptor.epoch.incarnation,
        revision: shard.revision,
        time: Some(time_to_wire(open.time)),
        end: range_to_wire(&range).end,
        only_changes: open.changed.is_some(),
    };
    Ok(response.encode_to_vec())
}

fn feature_map(core: &Core, view: u64, id: AnchorId) -> Result<Vec<u8>, String> {
    let open = core.views.get(view).ok_or(CLOSED)?;
    let map = open.view.feature_map(id).map_err(|error| {
        if let ViewError::State(StateError::MapMissing(file)) = &error
            && let Some(replica) = core.host.replica(open.view.shard().descriptor.shard_id)
            && let Some(map) = MapRepair::state(&replica, file)
        {
            return if map.is_lost { MAP_LOST } else { MAP_DAMAGED }.to_owned();
        }
        core.views.close(view);
        error.to_string()
    })?;
    let content = map.map(|map| Bytes::copy_from_slice(map.content())).unwrap_or_default();
    Ok(wire::ReadShardFeatureMapResponse { content }.encode_to_vec())
}
