//! A view that shows only what changed after a position.
//!
//! The history of recent changes supplies the keys and nothing else. Anchors, deletions and feature maps
//! come from the view, so they are of one moment.

use std::collections::BTreeSet;
use std::time::Duration;

use anchorhold_consensus::{PointInTimeView, ViewError};
use anchorhold_model::{AnchorId, Key, Timestamp};
use anchorhold_proto::admin_v1 as wire;
use anchorhold_proto::convert::anchor_to_wire;
use prost::Message as _;

use super::PAGE_ANCHORS_MAX;
use crate::protocol::backup::ShardPosition;
use crate::watch::{Histories, Unread};

/// Bytes of the anchors in one page, about.
const PAGE_BYTES_MAX: usize = 2 << 20;
/// Pauses in which the history may reach the view's revision.
const PAUSES_MAX: u32 = 50;
const PAUSE: Duration = Duration::from_millis(10);

/// The view's keys that changed between a position and its moment; `None` if they are not known.
pub(super) async fn keys(
    histories: &Histories,
    view: &PointInTimeView,
    after: ShardPosition,
) -> Option<BTreeSet<Key>> {
    let (shard, until) = (&view.shard().descriptor, view.shard().revision);
    let is_same = (shard.shard_id, shard.epoch.incarnation) == (after.shard, after.incarnation);
    if !is_same || until < after.revision {
        return None;
    }
    let (mut keys, mut reached, mut pauses) = (BTreeSet::new(), after.revision, 0);
    while reached < until {
        match histories.read(after.shard, &view.range(), after.incarnation, reached) {
            // The two sides of a merge counted their revisions apart.
            Ok(slice) if after.revision < slice.whole_since => return None,
            Ok(slice) if reached < slice.revision => {
                let changes = slice.changes.iter().filter(|change| change.revision <= until);
                keys.extend(changes.map(|change| change.key));
                reached = slice.revision;
            }
            Ok(_) | Err(Unread::Behind) if pauses < PAUSES_MAX => {
                pauses += 1;
                tokio::time::sleep(PAUSE).await;
            }
            Ok(_) | Err(Unread::Behind | Unread::Gone | Unread::Lost) => return None,
        }
    }
    Some(keys)
}

/// What the view holds under the changed keys from a key on, and where the next page begins.
pub(super) fn page(
    view: &PointInTimeView,
    keys: &BTreeSet<Key>,
    from: Key,
    time: Timestamp,
) -> Result<(wire::BackupAnchors, Option<Key>), ViewError> {
    let (mut anchors, mut deleted, mut bytes, mut next) = (Vec::new(), Vec::new(), 0, None);
    for (count, key) in keys.range(from..).enumerate() {
        if PAGE_ANCHORS_MAX <= count || PAGE_BYTES_MAX <= bytes {
            next = Some(*key);
            break;
        }
        let Ok(id) = AnchorId::from_key(*key) else { continue };
        match view.anchor(id)?.filter(|anchor| anchor.is_visible(time)) {
            Some(anchor) => {
                let anchor = anchor_to_wire(&anchor);
                bytes += anchor.encoded_len();
                anchors.push(anchor);
            }
            None => deleted.extend(key.to_bytes()),
        }
    }
    Ok((wire::BackupAnchors { anchors, deleted_keys: deleted.into() }, next))
}
