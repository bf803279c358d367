//! Replays a split that a crash has taken from the state, when no leader does that.
//!
//! A split's child acknowledges writes before it has a snapshot file, and its first rows lie in its parent's
//! file and log until then. After a crash the parent applies the split again once a leader calls it
//! committed. No leader does so if the parent has been removed from this node, or is too far behind for the
//! log. But the child's replica record proves that this node has applied the parent's log up to the split.
//!
//! Invariant: a parent stays, with its file and log, for as long as it can bring such a child back.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use anchorhold_model::{Epoch, KeyRange, MergeStep, ShardDescriptor, ShardId, Write, row};
use anchorhold_storage::{GroupId, LogStore};

use super::{Host, lost_files, merge};
use crate::format::replica_record::Birthplace;
use crate::format::types::{Entry, EntryPayload};
use crate::format::wire;
use crate::replica::Replica;
use crate::replica::stored_state::Standing;
use crate::state_machine::pending_splits::can_be_born_again;

/// A parent that applies nothing for so long gets no help from a leader. A replay that waits so long, for
/// a merge's source or for disk space, gives way and is tried again.
const STALLED_AFTER: Duration = Duration::from_secs(2);
/// Tries in a row before a child is given up: its parent cannot open, or has lost an entry or a merge's source.
const FAILURES_MAX: u32 = 3;
/// Bytes of log entries that are applied before other tasks have their turn.
const READ_BYTES_MAX: usize = 64 << 10;

/// Notes the children that only a replay brings back. A start does that before it opens any replica.
pub(super) fn find_children(host: &Host) {
    let (seams, births) = (&host.parts().seams, host.births());
    let mut seen = BTreeSet::new();
    for group in seams.log.groups() {
        let child = ShardId(group.shard);
        if births.of(child).is_none()
            && !host.merges().is_ended(child)
            && can_be_born_again(&seams.snapshots, &*seams.log, group)
            && seams.snapshots.latest(group).is_ok_and(|file| file.is_none())
            && let Some(place) = host.known_card(group).and_then(|card| card.born_of)
        {
            births.await_replay(child, place);
            await_ancestors(host, ShardId(place.parent), &mut seen);
        }
    }
}

/// A parent cannot open, even with a file, while its own parent stands before the split that made it.
fn await_ancestors(host: &Host, mut shard: ShardId, seen: &mut BTreeSet<ShardId>) {
    while seen.insert(shard)
        && let Some(card) = host.known_card(group(shard)).filter(|card| !card.is_gone)
        && let Some(place) = card.born_of
    {
        let parent = ShardId(place.parent);
        let standing = Standing::read(host.parts(), group(parent));
        if standing.is_ok_and(|it| it.applied_end() <= place.index)
            && !host.merges().is_ended(parent)
        {
            host.births().await_replay(shard, place);
        }
        shard = parent;
    }
}

/// How a child's parent has fared.
#[derive(Default)]
struct Progress {
    applied_end: Option<u64>,
    /// Tries that have applied nothing since.
    failures: u32,
}

/// Ends when every such child is back, or cannot come back.
pub(crate) async fn run(host: Host) {
    let mut all: BTreeMap<ShardId, Progress> = BTreeMap::new();
    loop {
        let awaited = host.births().awaited();
        if awaited.is_empty() {
            return;
        }
        for (child, place) in awaited {
            let progress = all.entry(child).or_default();
            let has_failed = progress.failures == FAILURES_MAX;
            if has_failed {
                tracing::warn!(shard = place.parent, %child, "a split cannot be replayed on this node");
            }
            if has_failed || !can_come_back(&host, child, place) {
                host.births().stop_awaiting(child);
                continue;
            }
            let Some(parent) = host.replica(ShardId(place.parent)) else {
                let may_open = may_open(&host, ShardId(place.parent));
                progress.failures = if may_open { 0 } else { progress.failures + 1 };
                continue;
            };
            let before = applied_end(&parent);
            if progress.applied_end != Some(before) {
                *progress = Progress { applied_end: Some(before), failures: 0 };
            } else if !is_blocked(&host, &parent) {
                restart_with_replay(&host, &parent, child, place).await;
                let is_stuck = applied_end(&parent) == before;
                progress.failures += u32::from(is_stuck && !is_blocked(&host, &parent));
            }
        }
        tokio::time::sleep(STALLED_AFTER).await;
    }
}

/// Whether a snapshot or a new replica of `by` would end a shard here in which a child without a file begins.
pub(super) fn supersedes_parent(host: &Host, by: &ShardDescriptor) -> bool {
    // In this order: a replay moves a child from the first to the second.
    let awaited = host.births().awaited().into_values().map(|place| ShardId(place.parent));
    let born = host.births().all().into_iter();
    let born = born.filter(|birth| !by.supersedes(&host.known_as(birth)));
    awaited.chain(born.map(|birth| birth.parent)).any(|parent| {
        let standing = Standing::read(host.parts(), group(parent));
        standing.is_ok_and(|it| it.descriptor().is_some_and(|parent| by.supersedes(parent)))
    })
}

/// Whether a parent that is not open will be. An older shard that holds its keys must be about to replay.
fn may_open(host: &Host, parent: ShardId) -> bool {
    let is_free = || {
        let standing = Standing::read(host.parts(), group(parent));
        let Some(range) = standing.ok().and_then(|it| Some(it.descriptor()?.range)) else {
            return false;
        };
        let mut holders = host.replicas();
        holders.retain(|other| other.state().descriptor.range.overlaps(&range));
        holders.iter().all(|holder| host.births().must_replay(holder.shard_id()))
    };
    host.births().is_awaited(parent)
        || host.births().of(parent).is_some()
        || host.is_clearing(parent)
        || host.is_waiting(group(parent)) && is_free()
}

/// Whether the parent's next entry has to wait for disk space, or for a merge's source to be opened.
fn is_blocked(host: &Host, parent: &Replica) -> bool {
    let (seams, next) = (&host.parts().seams, applied_end(parent));
    let lacks_source = |write: &Write| {
        let Write::Merge(MergeStep::Absorb { source, .. }) = write else { return false };
        let source = &source.state.descriptor;
        host.replica(source.shard_id).is_none() && host.source_may_come(source)
    };
    seams.state.is_full() || writes_at(&*seams.log, parent.group(), next).iter().any(lacks_source)
}

/// Whether the parent has yet to apply the split and is able to, and whether that is worth waiting for.
fn can_come_back(host: &Host, child: ShardId, place: Birthplace) -> bool {
    let (parts, parent) = (host.parts(), ShardId(place.parent));
    let Some(card) = host.known_card(group(child)).filter(|card| !card.is_gone) else {
        return false;
    };
    let catalog = host.catalog().borrow().clone();
    let is_removed = catalog.removed_shards.contains(&child)
        || catalog.shards.get(&child).is_some_and(|now| card.is_left_out_by(group(child), now));
    // A replay needs space, which the parent's removal may be the only way to free.
    let is_in_the_way =
        is_removed && parts.seams.state.is_full() && !host.births().must_replay(child);
    !is_in_the_way
        && host.replica(parent).is_none_or(|parent| applied_end(&parent) <= place.index)
        && !lost_files::is_closed(parts, group(parent))
        && has_split(&*parts.seams.log, child, place)
}

/// Whether the parent's log holds the split. After a failover it may hold another history.
fn has_split(log: &dyn LogStore, child: ShardId, place: Birthplace) -> bool {
    let writes = writes_at(log, group(ShardId(place.parent)), place.index);
    writes.iter().any(|write| matches!(write, Write::Split { child: made, .. } if *made == child))
}

/// The writes of one entry; none if it cannot be read.
fn writes_at(log: &dyn LogStore, group: GroupId, index: u64) -> Vec<Write> {
    let read = read(log, group, index..index + 1);
    let Ok([Entry { payload: EntryPayload::Normal(payload), .. }]) = read.as_deref() else {
        return Vec::new();
    };
    let entry = row::decode_entry(payload.0.get(1..).unwrap_or_default());
    entry.into_iter().flat_map(|entry| entry.commands).map(|command| command.write).collect()
}

/// Stops the parent, applies its log up to the split, and opens it again.
async fn restart_with_replay(
    host: &Host,
    parent: &Arc<Replica>,
    child: ShardId,
    place: Birthplace,
) {
    // Nothing may be removed meanwhile: a merge's source is kept only for a target that is open or waits.
    let _changing = host.inner.changing.lock().await;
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
    // `open_forever` tries again after an error, and reports it.
    drop(host.reopen(&parent.state().descriptor).await);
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
