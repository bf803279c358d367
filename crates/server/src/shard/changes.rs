//! Reads the changes after a position at one replica of this node, and waits if there are none.
//!
//! Nothing here asks Raft, so a quiesced shard stays so. Expiries change no row and are in no
//! history: an expired row stands unchanged for a day, so they are read from the expiry index.

use std::sync::Arc;
use std::time::Duration;

use anchorhold_model::{AnchorId, Key, ShardId, Timestamp, row};
use anchorhold_proto::{ExpiryCursor, WatchPosition};

use crate::core::Core;
use crate::protocol::changes::{ChangeBatch, ChangesAnswer, ChangesCall, ChangesReply};
use crate::watch::{Slice, Unread};

/// Expiries of one batch, at most.
const EXPIRIES_MAX: usize = 128;
/// How often a reader looks whether an index that is being built is ready.
const INDEX_PAUSE: Duration = Duration::from_millis(100);

/// The anchors that expired after a cursor, by an index.
struct Expired {
    /// The revision of the index.
    revision: u64,
    rows: Vec<(Key, Arc<[u8]>)>,
    reached: ExpiryCursor,
}

/// Answers a call, of this node or another.
pub(crate) async fn serve(core: &Core, call: ChangesCall) -> ChangesReply {
    let deadline = core.deadline(Duration::from_millis(call.wait_ms));
    let (shard, answer) = loop {
        let Some((shard, mut appended)) = core.histories.find(call.shard, &call.range) else {
            let mut descriptors = core.host.descriptors();
            descriptors.retain(|shard| shard.range.overlaps(&call.range));
            break (call.shard, ChangesAnswer::Elsewhere(descriptors));
        };
        // The index first: whatever it has seen is in the history.
        let expired = expired(core, shard, &call);
        let WatchPosition { incarnation, revision, .. } = call.after;
        let slice = match core.histories.read(shard, &call.range, incarnation, revision) {
            Ok(slice) => slice,
            Err(Unread::Behind) => break (shard, ChangesAnswer::Behind),
            Err(Unread::Gone) => break (shard, ChangesAnswer::Gone),
            Err(Unread::Lost) => break (shard, ChangesAnswer::Lost),
        };
        let index_lags = slice.shard_time.map(ExpiryCursor::through) > Some(call.after.expired);
        let batch = batch(call.after, slice, expired);
        if batch.reached != call.after {
            break (shard, ChangesAnswer::Batch(batch));
        }
        let left = deadline.remaining();
        if left.is_zero() {
            break (shard, ChangesAnswer::Idle);
        }
        let wait = if index_lags { left.min(INDEX_PAUSE) } else { left };
        // A history that is gone wakes its readers too.
        let _ = tokio::time::timeout(wait, appended.changed()).await;
    };
    let leader = core.host.replica(shard).and_then(|replica| replica.leader());
    ChangesReply { answer, leader: leader.map(|leader| leader.node_id) }
}

/// Joins changes and expiries. Expiries wait for a later batch unless this one has every change before
/// them, and the index had all of the keys.
fn batch(after: WatchPosition, slice: Slice, expired: Option<Expired>) -> ChangeBatch {
    let Slice { changes, revision, shard_time, whole_since } = slice;
    let reached = WatchPosition { revision, ..after };
    let fits =
        |it: &Expired| shard_time.is_some() && (whole_since..=revision).contains(&it.revision);
    let Some(expired) = expired.filter(fits) else {
        return ChangeBatch { changes, expired: Vec::new(), reached };
    };
    // The change of a row that was erased or replaced since tells of its end.
    let later = &changes[changes.partition_point(|change| change.revision <= expired.revision)..];
    let rows = expired.rows.into_iter().filter(|(key, _)| later.iter().all(|it| it.key != *key));
    let rows = rows.map(|(_, row)| row).collect();
    let reached = WatchPosition { expired: expired.reached.max(after.expired), ..reached };
    ChangeBatch { changes, expired: rows, reached }
}

/// The next expiries; `None` if the index is not built, or a row is not as it says.
fn expired(core: &Core, shard: ShardId, call: &ChangesCall) -> Option<Expired> {
    let after = (call.after.expired.time, call.after.expired.key);
    let (index, mut due) = core.indexes.shard(shard)?.expired_after(after, EXPIRIES_MAX)?;
    let reached = match due.last() {
        Some(&(time, key)) if due.len() == EXPIRIES_MAX => ExpiryCursor { time, key },
        Some(_) | None => ExpiryCursor::through(index.shard_time),
    };
    due.retain(|(_, key)| call.range.contains(*key));
    let mut rows = Some(Vec::new());
    if !due.is_empty() {
        let replica = core.host.replica(shard)?;
        let read = |&(time, key): &(Timestamp, Key)| {
            let anchor = replica.anchor(AnchorId::from_key(key).ok()?).ok()??;
            (anchor.expire_time == Some(time)).then(|| (key, row::encode_anchor(&anchor).into()))
        };
        core.offload.in_place(&mut || rows = due.iter().map(read).collect());
    }
    Some(Expired { revision: index.revision, rows: rows?, reached })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::protocol::changes::RowChange;

    /// The expired keys and the time of a batch up to revision 9, in which key 2 changes.
    fn joined(index_revision: u64, whole_since: u64, is_last: bool) -> (Vec<u8>, u64) {
        let cursor = |time| ExpiryCursor::through(Timestamp(time));
        let after = WatchPosition { incarnation: 1, revision: 5, expired: cursor(100) };
        let change =
            RowChange { key: Key(2), revision: 9, time: Timestamp(200), before: None, after: None };
        let shard_time = is_last.then_some(Timestamp(200));
        let slice = Slice { changes: vec![change], revision: 9, shard_time, whole_since };
        let rows = [1_u8, 2].map(|key| (Key(key.into()), Arc::from([key]))).into();
        let expired = Expired { revision: index_revision, rows, reached: cursor(200) };
        let batch = batch(after, slice, Some(expired));
        assert_eq!((batch.changes.len(), batch.reached.revision), (1, 9));
        (batch.expired.iter().map(|row| row[0]).collect(), batch.reached.expired.time.0)
    }

    #[test]
    fn expiries_are_sent_only_after_every_change_before_them() {
        assert_eq!(joined(9, 0, true), (vec![1, 2], 200));
        assert_eq!(joined(9, 0, false), (vec![], 100), "more changes are to come");
        assert_eq!(joined(8, 9, true), (vec![], 100), "the index is from before a merge");
        assert_eq!(joined(8, 0, true), (vec![1], 200), "one row changed after the index saw it");
    }
}
