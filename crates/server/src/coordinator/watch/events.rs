//! What a change of a row means to one watch, and how a page of existing anchors joins the changes.
//! Pure.

use std::collections::BTreeMap;
use std::sync::Arc;

use anchorhold_model::{Anchor, Key, KeyRange, Timestamp};
use anchorhold_proto::convert::{anchor_to_wire, time_to_wire};
use anchorhold_proto::text::uuid_text;
use anchorhold_proto::v1::WatchEventType as Type;
use anchorhold_proto::{ExpiryCursor, RangeMap, ResumeToken, v1};
use prost::Message as _;

use super::catch_up;
use crate::coordinator::{Page, PageQuery};
use crate::shard::follow::{Change, Interest};

/// Bytes of events after which a page is cut; the rest is read again.
const PAGE_BYTES_MAX: usize = 2 << 20;
/// Bytes of an unchanged anchor's id in a response.
const ID_BYTES: usize = 38;

/// What happened to an anchor, as one watch sees it.
pub(super) struct Event {
    pub(super) kind: Type,
    pub(super) anchor: Arc<Anchor>,
    /// What an anchor that has left became, if the credential may see that.
    after: Option<Arc<Anchor>>,
    time: Timestamp,
}

/// The events of one response.
#[derive(Default)]
pub(super) struct Events {
    list: Vec<v1::WatchEvent>,
    bytes: usize,
}

/// A page of existing anchors that is not sent yet. It is newer than the watch's positions, and of no
/// single moment. So it waits until they have passed it, and takes their changes in: then it is exact.
pub(super) struct HeldPage {
    pub(super) keys: KeyRange,
    anchors: BTreeMap<Key, Arc<Anchor>>,
    /// The revisions that the page may show.
    seen: Vec<(KeyRange, u64)>,
}

fn is_watched(scope: &PageQuery, anchor: &Anchor) -> bool {
    scope.space.is_none_or(|space| space == anchor.pose.space())
        && scope.region.as_ref().is_none_or(|region| region.holds(anchor))
        && scope.filter.passes(anchor)
}

/// Whether the credential may read an anchor, whatever it watches.
fn may_read(scope: &PageQuery, anchor: &Anchor) -> bool {
    scope.filter.sees(anchor) && scope.filter.scope.is_none_or(|it| it.contains(&anchor.pose))
}

/// Holds for every change that [`of_change`] gives an event for.
pub(super) fn interest(scope: PageQuery) -> Interest {
    Arc::new(move |change| {
        change.before.iter().chain(&change.after).any(|it| is_watched(&scope, it))
    })
}

/// The event of a change, for a watch that has delivered the expiries up to `expired`.
pub(super) fn of_change(
    scope: &PageQuery,
    expired: ExpiryCursor,
    change: &Change,
) -> Option<Event> {
    let matches = |anchor: &&Arc<Anchor>| is_watched(scope, anchor);
    let before = change.before.as_ref().filter(|anchor| !expired.has_passed(anchor));
    let after = change.after.as_ref().filter(|anchor| anchor.is_visible(change.time));
    let (kind, anchor) = match (before.filter(matches), after.filter(matches)) {
        (None, None) => return None,
        (Some(_), Some(after)) => (Type::Updated, after),
        (None, Some(after)) if before.is_some() => (Type::Entered, after),
        (None, Some(after)) => (Type::Created, after),
        (Some(before), None) if !before.is_visible(change.time) => (Type::Expired, before),
        (Some(before), None) if after.is_some() => (Type::Left, before),
        (Some(before), None) => (Type::Deleted, before),
    };
    let time = anchor.expire_time.filter(|_| kind == Type::Expired).unwrap_or(change.time);
    let after = after.filter(|after| kind == Type::Left && may_read(scope, after)).cloned();
    Some(Event { kind, anchor: Arc::clone(anchor), after, time })
}

impl Events {
    pub(super) fn push(&mut self, event: &Event) {
        let event = v1::WatchEvent {
            r#type: event.kind.into(),
            anchor: Some(anchor_to_wire(&event.anchor)),
            event_time: Some(time_to_wire(event.time)),
            anchor_after: event.after.as_deref().map(anchor_to_wire),
        };
        self.bytes += event.encoded_len();
        self.list.push(event);
    }

    pub(super) fn bytes(&self) -> usize {
        self.bytes
    }

    pub(super) fn into_wire(self) -> Vec<v1::WatchEvent> {
        self.list
    }
}

impl HeldPage {
    /// The first page of some keys.
    pub(super) fn new(asked: KeyRange, page: Page) -> Self {
        let keys = asked.intersect(&KeyRange { end: page.next.and_then(Key::next), ..asked });
        let seen = page.contributions.iter().map(|served| {
            // A row is stored a moment before its revision is published.
            let rows = page.anchors.iter().filter(|anchor| {
                served.range.contains_id(anchor.id)
                    && anchor.version.incarnation == served.incarnation
            });
            let revision = rows.map(|it| it.version.revision).fold(served.revision, u64::max);
            (served.range.intersect(&keys), revision)
        });
        let seen = seen.filter(|(range, _)| !range.is_empty()).collect();
        let anchors = page.anchors.into_iter().map(|anchor| (anchor.id.key(), anchor)).collect();
        Self { keys, anchors, seen }
    }

    /// Takes in an event of a key that is not listed yet.
    pub(super) fn apply(&mut self, event: Event) {
        let key = event.anchor.id.key();
        if matches!(event.kind, Type::Deleted | Type::Expired | Type::Left) {
            self.anchors.remove(&key);
        } else if self.keys.contains(key) {
            self.anchors.insert(key, event.anchor);
        }
    }

    /// Whether the positions have passed everything that the page shows.
    pub(super) fn is_exact(&self, token: &ResumeToken) -> bool {
        self.seen.iter().all(|(range, revision)| {
            token
                .positions
                .overlapping(range)
                .iter()
                .all(|(_, position)| *revision <= position.revision)
        })
    }

    /// Adds its anchors to a response, but for those that the client has. Returns the keys that are listed
    /// by that, and the ids of those anchors.
    pub(super) fn release(
        self,
        outdated: &RangeMap<u64>,
        events: &mut Events,
    ) -> (KeyRange, Vec<String>) {
        let mut unchanged = Vec::new();
        for (key, anchor) in self.anchors {
            if PAGE_BYTES_MAX <= events.bytes + ID_BYTES * unchanged.len() {
                return (KeyRange { end: Some(key), ..self.keys }, unchanged);
            }
            if catch_up::is_unchanged(outdated, &anchor) {
                unchanged.push(uuid_text(key.0));
            } else {
                let time = anchor.update_time;
                events.push(&Event { kind: Type::Existing, anchor, after: None, time });
            }
        }
        (self.keys, unchanged)
    }
}

#[cfg(test)]
mod tests;
