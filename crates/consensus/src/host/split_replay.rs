//! Replays a split that a crash has taken from the state, when no leader does that.
//!
//! A split's child acknowledges writes before it has a snapshot file, and its first rows lie in its parent's
//! file and log until then. After a crash the parent applies the split again once a leader calls it
//! committed. No leader does so if the parent has been removed from this node, or is too far behind for the
//! log. But the child's replica record proves that this node has applied the parent's log up to the split.
//!
//! Invariant: a parent stays, with its file and log, for as long as it can bring such a child back.

use std::collections::BTreeMap;
use std::ops::Range;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use anchorhold_model::{Epoch, KeyRange, ShardId, Write, row};
use anchorhold_storage::{GroupId, LogStore};

use super::{Host, lost_files, merge};
use crate::format::replica_record::Birthplace;
use crate::format::types::{Entry, EntryPayload};
use crate::format::wire;
use crate::replica::Replica;
use crate::state_machine::pending_splits::can_be_born_again;

/// A parent that applies nothing for so long gets no help from a leader. A replay that waits so long, for
/// a merge's source or for disk space, gives way and is tried again.
const STALLED_AFTER: Duration = Duration::from_secs(2);
/// Bytes of log entries that are applied before other tasks have their turn.
const READ_BYTES_MAX: usize = 64 << 10;

/// Notes the children that only a replay brings back. A start does that before it opens any replica.
pub(super) fn find_children(host: &Host) {
    let (seams, births) = (&host.parts().seams, host.births());
    for group in seams.log.groups() {
        let child = ShardId(group.shard);
        if births.of(child).is_none()
            && !host.merges().is_ended(child)
            && can_be_born_again(&seams.snapshots, &*seams.log, group)
            && seams.snapshots.latest(group).is_ok_and(|file| file.is_none())
            && let Some(place) = host.known_card(group).and_then(|card| card.born_of)
        {
            births.await_replay(child, place);
        }
    }
}

/// Ends when every such child is back, or cannot come back.
pub(crate) async fn run(host: Host) {
    let mut applied_before: BTreeMap<ShardId, u64> = BTreeMap::new();
    loop {
        let awaited = host.births().awaited();
        if awaited.is_empty() {
            return;
        }
        for (child, place) in awaited {
            if !can_come_back(&host, child, place) {
                host.births().stop_awaiting(child);
            } else if let Some(parent) = host.replica(ShardId(place.parent)) {
                let applied = applied_end(&parent);
                let is_stalled = applied_before.insert(child, applied) == Some(applied);
                if is_stalled && !host.parts().seams.state.is_full() {
                    restart_with_replay(&host, &parent, child, place).await;
                }
            }
        }
        tokio::time::sleep(STALLED_AFTER).await;
    }
}

/// Whether the child is still wanted, and its parent has yet to apply the split and is able to.
fn can_come_back(host: &Host, child: ShardId, place: Birthplace) -> bool {
    let (parts, parent) = (host.parts(), ShardId(place.parent));
    let Some(card) = host.known_card(group(child)).filter(|card| !card.is_gone) else {
        return false;
    };
    let catalog = host.catalog().borrow().clone();
    let is_removed = catalog.removed_shards.contains(&child)
        || catalog.shards.get(&child).is_some_and(|now| card.is_left_out_by(group(child), now));
    // A replay needs space, which the parent's removal may be the only way to free.
    let is_in_the_way = is_removed && parts.seams.state.is_full();
    !is_in_the_way
        && host.replica(parent).is_none_or(|parent| applied_end(&parent) <= place.index)
        && !lost_files::is_closed(parts, group(parent))
        && has_split(&*parts.seams.log, child, place)
}

/// Whether the parent's log holds the split. After a failover it may hold another history.
fn has_split(log: &dyn LogStore, child: ShardId, place: Birthplace) -> bool {
    let read = read(log, group(ShardId(place.parent)), place.index..place.index + 1);
    let Ok([Entry { payload: EntryPayload::Normal(payload), .. }]) = read.as_deref() else {
        return false;
    };
    row::decode_entry(payload.0.get(1..).unwrap_or_default()).is_ok_and(|entry| {
        let mut writes = entry.commands.iter().map(|command| &command.write);
        writes.any(|write| matches!(write, Write::Split { child: made, .. } if *made == child))
    })
}

/// Stops the parent, applies its log up to the split, and opens it again.
async fn restart_with_replay(
    host: &Host,
    parent: &Arc<Replica>,
    child: ShardId,
    place: Birthplace,
) {
    if !host.withdraw(parent, "it replays a split without a leader").await {
        return;
    }
    // It may take other shards in on its way, whose keys nobody else may get until it is open again.
    let account = KeyRange::of_account(parent.state().descriptor.range.start.account());
    let range = KeyRange { end: account.end, ..parent.state().descriptor.range };
    host.inner.clearing.lock().insert(parent.shard_id(), range);
    // Only now can its log no longer change.
    if has_split(&*host.parts().seams.log, child, place)
        && let Err(reason) = replay(host, parent, place.index + 1).await
    {
        tracing::warn!(shard = %parent.shard_id(), %child, reason, "the replay of a split is delayed");
    }
    let opening = host.opening().await;
    host.bring_back(&parent.state().descriptor);
    // `open_forever` has been woken too. It tries again, and reports an error.
    drop(host.open_free(opening).await);
}

async fn replay(host: &Host, parent: &Replica, end: u64) -> Result<(), String> {
    while applied_end(parent) < end {
        let entries = read(&*host.parts().seams.log, parent.group(), applied_end(parent)..end)?;
        if entries.is_empty() {
            return Err("its log ends before the split".to_owned());
        }
        let mut applying = pin!(merge::apply_to_stopped(host, parent, entries));
        if let Ok(applied) = tokio::time::timeout(STALLED_AFTER, &mut applying).await {
            applied?;
        } else {
            // That ends a wait, and interrupts no entry that is being applied.
            parent.shared().stopping.send_replace(true);
            applying.await?;
        }
        tokio::task::yield_now().await;
    }
    Ok(())
}

/// The first entries of a range.
fn read(log: &dyn LogStore, group: GroupId, indexes: Range<u64>) -> Result<Vec<Entry>, String> {
    let read = log.read(group, indexes, READ_BYTES_MAX).map_err(|error| error.to_string())?;
    let entries = read.into_iter().map(|it| wire::entry_from_content(it.position, it.content));
    entries.collect::<Result<_, _>>().map_err(|error| error.to_string())
}

fn applied_end(replica: &Replica) -> u64 {
    replica.shared().applied.borrow().end
}

fn group(shard: ShardId) -> GroupId {
    GroupId { shard: shard.0, incarnation: Epoch::FIRST.incarnation }
}
