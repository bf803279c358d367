//! Checkpoints and snapshots, paced for the whole node.

mod retention;

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use anchorhold_model::{NodeId, ShardId};
use anchorhold_storage::{DiskState, GroupId, LogPosition, LogStore, StateError};
use futures::StreamExt;
use futures::stream::FuturesUnordered;
use openraft::async_runtime::WatchReceiver;
use tokio::sync::watch;

use self::retention::{EntryAges, first_kept};
use crate::config::ConsensusConfig;
use crate::host::Host;
use crate::host::merge;
use crate::replica::Replica;

/// A snapshot that makes fewer entries than this superfluous is not worth its cost.
const LARGE_ENTRIES_MIN: u64 = 8;

/// Bytes that a snapshot or a purge must give back where the disk has little room left: what fills it
/// may be the logs.
const SCARCE_BYTES: u64 = 1 << 20;
/// A snapshot of this size may take from the reserve of a full disk, where only it frees deleted maps or
/// a long log.
pub(super) const RESERVE_BYTES_MAX: u64 = 16 << 20;

/// Entries that one who follows closely may lack: openraft does not purge what is being sent.
const ON_THEIR_WAY: u64 = 256;
/// Time between two steps of [`LogPurge::run`].
const PURGE_POLL_INTERVAL: Duration = Duration::from_millis(100);

/// How long a member may hold up the purge of a log that is too large. One that is close needs far less.
const FORCED_GRACE: Duration = Duration::from_millis(500);
/// The same for the purge of deleted data, which can wait for a copy's backlog.
const PERIODIC_GRACE: Duration = Duration::from_secs(60);

/// A round ends early once the log has grown by this much, so that purges keep up with large entries.
const ROUND_BYTES_MAX: u64 = 32 << 20;
/// Time between two checks of that growth.
const GROWTH_POLL_INTERVAL: Duration = Duration::from_millis(250);

/// Makes a checkpoint of the state now and then, and starts snapshots of the groups whose logs have
/// grown; a few at a time, whatever the number of groups.
pub(crate) async fn keep(host: Host) {
    let config = host.parts().config.clone();
    let log = &*host.parts().seams.log;
    // By default 384 MiB, well below the size at which the shared log copies entries forward.
    let mut ages = EntryAges::new((config.snapshot_log_bytes / 2).saturating_mul(3), log);
    tokio::time::sleep(Duration::from_millis(config.checkpoint_interval_ms)).await;
    loop {
        let Some(has_checkpoint) = checkpoint(&host).await else { return };
        let mut replicas = host.replicas();
        replicas.push(host.catalog_replica());
        if let Some(reason) = replicas.iter().find_map(|replica| replica.failure()) {
            // Its storage failed under it: a node that keeps such a replica only looks healthy.
            host.parts().seams.exit.exit(&reason);
            return;
        }
        replicas.iter().for_each(|replica| replica.lift_fence());
        match merge::clear_up(&host).await {
            // The rest goes when there is room.
            Ok(()) | Err(StateError::NoSpace) => {}
            Err(error) => {
                let reason = format!("what a merge has left cannot be removed: {error}");
                host.parts().seams.exit.exit(&reason);
                return;
            }
        }
        let disk = host.fitness_report().disk;
        // A newborn needs one file, once, and its parent shrinks only after that. Where many are to shrink,
        // the longest does so first: others may grow as fast as they shrink. Without much room on the disk
        // that goes for all: a newborn's file takes some. On a full one the smallest file goes first, because
        // a larger one may never fit.
        replicas.sort_by_cached_key(|replica| {
            let is_newborn = host.births().of(replica.shard_id()).is_some();
            let is_first = is_newborn && disk == DiskState::Normal;
            // The catalog goes last: its size is not known, and its build would take the only place.
            let size = (replica.shard_id() == ShardId::CATALOG, replica.row_bytes());
            let size = (disk == DiskState::Full).then_some(size);
            (!is_first, size, Reverse(log.group_bytes(replica.group())))
        });
        let expired = ages.expire(log);
        let (damaged, bounds) = (log.damaged_groups(), Bounds::now(&config, log));
        let round = Round { host: &host, disk, has_checkpoint, damaged, bounds, expired };
        round.shrink_all(replicas).await;
    }
}

/// A snapshot of one shard, and the purge of its log up to what was applied at some moment.
pub struct LogPurge {
    group: GroupId,
    applied: u64,
}

impl LogPurge {
    /// After all of these, no log or snapshot holds a row that was deleted here before the call, but for
    /// dead entries in the log's files.
    pub fn of_all_shards(host: &Host) -> Vec<Self> {
        let log = &host.parts().seams.log;
        // Only shards hold anchors.
        let groups = log.groups().into_iter().filter(|group| group.shard != ShardId::CATALOG.0);
        let purges = groups.filter_map(|group| {
            let applied = match host.registry().replica_of_group(group) {
                // Raft's metrics may lag behind a write that was just acknowledged.
                Some(replica) => replica.shared().applied.borrow().end.checked_sub(1)?,
                None => log.group(group)?.last?.index,
            };
            Some(Self { group, applied })
        });
        purges.filter(|purge| !purge.is_done(host)).collect()
    }

    /// Bytes of the rows that the snapshot will hold.
    pub fn bytes(&self, host: &Host) -> u64 {
        host.registry().replica_of_group(self.group).map_or(0, |replica| replica.row_bytes())
    }

    /// Waits for as long as it takes: for a split's child or a merge's target to have a snapshot of its own,
    /// for room on the disk, or for the replica to be opened.
    pub async fn run(&self, host: &Host) {
        while !self.is_done(host) {
            if let Some(replica) = host.registry().replica_of_group(self.group) {
                let may_build = host.fitness_report().disk == DiskState::Normal
                    && !host.births().is_parent(replica.shard_id())
                    && replica.loads().is_multiple_of(2)
                    && !is_under_way(&replica.shared().builds.subscribe());
                let grace = Some(PERIODIC_GRACE);
                let wish = Wish { entries: 1, is_large: true, kept: 0, grace, may_build };
                shrink(host, &replica, wish, || false).await;
            }
            tokio::time::sleep(PURGE_POLL_INTERVAL).await;
        }
    }

    fn is_done(&self, host: &Host) -> bool {
        let held = host.parts().seams.log.group(self.group);
        held.is_none_or(|held| self.applied <= held.purged.map_or(0, |at| at.index))
    }
}

/// One look at all logs.
struct Round<'a> {
    host: &'a Host,
    disk: DiskState,
    /// Whether the state has just been made durable.
    has_checkpoint: bool,
    damaged: Vec<GroupId>,
    bounds: Bounds,
    /// The index up to which a group's entries are too old to stay.
    expired: BTreeMap<GroupId, u64>,
}

impl Round<'_> {
    /// Makes logs shorter, those that come first before the others, until the next checkpoint is due. When a
    /// snapshot is built, or cannot be, the next one's turn comes.
    async fn shrink_all(&self, replicas: Vec<Arc<Replica>>) {
        let config = &self.host.parts().config;
        // A snapshot stands beside the one before it until it is whole. For the catalog's there is room.
        let builds_max = config.snapshot_builds_max;
        let builds_max = if self.disk == DiskState::Full { builds_max.min(1) } else { builds_max };
        let all = replicas.iter().map(|replica| replica.shared().builds.subscribe());
        let mut builds: FuturesUnordered<_> = all.filter(is_under_way).map(ended).collect();
        let mut waiting = Vec::new();
        for replica in replicas {
            let build = replica.shared().builds.subscribe();
            let (is_built, has_place) = (is_under_way(&build), builds.len() < builds_max);
            if self.shrink(&replica, has_place && !is_built).await {
                builds.push(ended(build));
            } else if !has_place && !is_built {
                waiting.push(replica);
            }
        }
        let next_checkpoint = checkpoint_due(self.host);
        tokio::pin!(next_checkpoint);
        for replica in waiting {
            while builds_max <= builds.len() {
                tokio::select! {
                    biased;
                    () = &mut next_checkpoint => return,
                    Some(()) = builds.next() => {}
                }
            }
            // Whether there is room for one more file is known only a while after the one before it.
            if self.host.fitness_report().disk != DiskState::Normal {
                break;
            }
            let build = replica.shared().builds.subscribe();
            if self.shrink(&replica, true).await {
                builds.push(ended(build));
            }
        }
        next_checkpoint.await;
    }

    /// Makes one log shorter if it should be, by a snapshot only if that `has_place` among those that are
    /// built. Returns whether one was started.
    async fn shrink(&self, replica: &Replica, has_place: bool) -> bool {
        let Self { host, disk, damaged, bounds, .. } = self;
        let log_bytes = host.parts().seams.log.group_bytes(replica.group());
        // What cannot be read cannot be moved, and keeps all segments behind it.
        let is_damaged = damaged.contains(&replica.group());
        let cause = if log_bytes < host.parts().config.shard_log_bytes_max {
            "the node's shared log is nearly full, and this shard has more than its share"
        } else {
            "log over consensus.shard_log_bytes_max"
        };
        replica.set_log_full(bounds.full <= log_bytes, cause);
        let (births, shard) = (host.births(), replica.shard_id());
        let is_large = match disk {
            DiskState::Normal => bounds.forced <= log_bytes,
            DiskState::AlmostFull | DiskState::Full => self.gives_room(replica, log_bytes),
        };
        let has_place = has_place && (is_large || *disk != DiskState::Full);
        // Neither a paused log nor one on a disk without room gets further entries to wait for.
        let is_stuck =
            replica.is_log_full() || *disk != DiskState::Normal && SCARCE_BYTES <= log_bytes;
        let is_due = if is_large { is_stuck } else { self.trim(replica).await };
        let entries = host.parts().config.snapshot_entries.min(bounds.entries);
        let wish = Wish {
            entries: if is_damaged || is_due { 1 } else { entries },
            is_large: is_damaged || is_large,
            kept: bounds.entries,
            // However little room there is: it takes none.
            grace: (is_damaged || is_large || is_stuck).then_some(FORCED_GRACE),
            // One that loads another state builds nothing before that, and would keep its place for as long.
            may_build: (has_place || shard == ShardId::CATALOG)
                && !births.is_parent(shard)
                && replica.loads().is_multiple_of(2),
        };
        // A newborn's first file frees its parent, whose next one drops what is the child's.
        let is_wanted = || {
            births.of(shard).is_some()
                || births.take_renewal(shard)
                || host.merges().wants_file(shard)
        };
        shrink(host, replica, wish, is_wanted).await
    }

    /// Whether a snapshot and the purge that follows leave more room on the disk than before, and the
    /// disk has the room that the new file takes until then.
    fn gives_room(&self, replica: &Replica, log_bytes: u64) -> bool {
        let before = self.host.parts().seams.snapshots.latest(replica.group());
        let before = before.ok().flatten().map_or(0, |file| file.bytes);
        let taken = replica.row_bytes();
        // A start loads a file that is ahead of the state, which needs room. The estimate of the rows is 0 for
        // the catalog, and too low just after maps were deleted.
        let fits_reserve = self.disk == DiskState::Full
            && self.has_checkpoint
            && replica.shard_id() != ShardId::CATALOG
            && taken.max(before) < RESERVE_BYTES_MAX;
        (fits_reserve || taken < self.host.fitness().spare_bytes())
            && taken.saturating_add(SCARCE_BYTES) <= log_bytes.saturating_add(before)
    }

    /// Purges the entries that have expired, or that exceed the bytes kept behind the snapshot, unless a
    /// live follower lacks them. Returns whether a new snapshot is needed to purge the rest.
    async fn trim(&self, replica: &Replica) -> bool {
        let (log, group) = (&*self.host.parts().seams.log, replica.group());
        let expired = self.expired.get(&group).copied().unwrap_or(0);
        if expired == 0 && log.group_bytes(group) <= self.bounds.kept_bytes {
            return false;
        }
        let Indexes { applied, snapshot, purged } = Indexes::of(replica);
        let matched = matched_by_all(self.host, replica);
        let surplus = first_kept(log, group, purged + 1..snapshot + 1, self.bounds.kept_bytes) - 1;
        let up_to = surplus.max(expired).min(snapshot).min(matched);
        if purged < up_to {
            purge(replica, up_to).await;
        }
        // The log's size is out of date until that purge has run.
        let is_large = up_to <= purged
            && self.bounds.large <= log.group_bytes(group)
            && snapshot + LARGE_ENTRIES_MIN <= applied;
        self.disk == DiskState::Normal && snapshot < matched && (is_large || snapshot < expired)
    }
}

/// Waits for the checkpoint interval, or until the log has grown by [`ROUND_BYTES_MAX`].
async fn checkpoint_due(host: &Host) {
    let log = &host.parts().seams.log;
    // A forced purge takes three rounds, within the last quarter of a shard's log.
    let round_bytes = ROUND_BYTES_MAX.min(host.parts().config.shard_log_bytes_max / 16);
    let bytes_max = log.stats().bytes_given + round_bytes.max(1);
    let grown = async {
        while log.stats().bytes_given < bytes_max {
            tokio::time::sleep(GROWTH_POLL_INTERVAL).await;
        }
    };
    let interval = Duration::from_millis(host.parts().config.checkpoint_interval_ms);
    drop(tokio::time::timeout(interval, grown).await);
}

/// Whether a replica's snapshot is being built.
fn is_under_way(builds: &watch::Receiver<usize>) -> bool {
    *builds.borrow() != 0
}

/// Waits until the snapshot is built that was under way or has been asked for since `builds` was made, or
/// until it has failed or is refused.
async fn ended(mut builds: watch::Receiver<usize>) {
    // An error: the replica is gone.
    while builds.changed().await.is_ok() {
        if !is_under_way(&builds) {
            return;
        }
    }
}

/// What one group's log may hold.
#[derive(Debug, PartialEq)]
struct Bounds {
    /// Bytes at which it is to be made shorter, however few its entries are.
    large: u64,
    /// Bytes at which that waits for no follower. At most `full`.
    forced: u64,
    /// Bytes of entries that stay behind its last snapshot.
    kept_bytes: u64,
    /// Bytes at which it takes no data until it is shorter.
    full: u64,
    /// Entries since its last snapshot, and as many before it.
    entries: u64,
}

impl Bounds {
    /// Those of the configuration, unless all logs together come near the bound of the disk: then those
    /// that take more than the mean shrink. At that bound nothing is taken any more, not even what
    /// would shrink a log.
    fn now(config: &ConsensusConfig, log: &dyn LogStore) -> Self {
        let groups = log.groups();
        let (large, full) = (config.snapshot_log_bytes, config.shard_log_bytes_max);
        let own = Self {
            large,
            // Shards are large: sending one costs far more than keeping its log.
            forced: full / 4 * 3,
            kept_bytes: large / 4,
            full,
            entries: entries_each(config.node_log_entries, log, &groups),
        };
        let stats = log.stats();
        let Some(max) = stats.disk_bytes_max.filter(|max| max / 2 < stats.disk_bytes) else {
            return own;
        };
        let all: u64 = groups.iter().map(|group| log.group_bytes(*group)).sum();
        let mean = (all / groups.len().max(1) as u64).max(1);
        let is_close = max / 4 * 3 < stats.disk_bytes;
        Self {
            forced: own.forced.min(mean),
            full: if is_close { own.full.min(mean) } else { own.full },
            ..own
        }
    }
}

/// Entries that each log may have since its last snapshot, and as many before it: any number, unless all logs
/// together have more than `all_max`. Then half of the mean: the longest log has more on one side.
fn entries_each(all_max: u64, log: &dyn LogStore, groups: &[GroupId]) -> u64 {
    let end = |at: Option<LogPosition>| at.map_or(0, |at| at.index + 1);
    let held = groups.iter().filter_map(|group| log.group(*group));
    let all: u64 = held.map(|held| end(held.last).saturating_sub(end(held.purged))).sum();
    if all <= all_max {
        return u64::MAX;
    }
    (all_max / 2 / groups.len().max(1) as u64).max(LARGE_ENTRIES_MIN)
}

/// Whether a node that is heard has yet to get what it has missed, from this one. Another snapshot would
/// purge what it needs next: as long as there are writes it would need one after the other. `kept` is how
/// many entries stay for it.
pub(super) fn is_catching_up(host: &Host, replica: &Replica, kept: u64) -> bool {
    let lag_max = host.parts().config.snapshot_entries_kept.min(kept).max(ON_THEIR_WAY);
    let applied = Indexes::of(replica).applied;
    matched_by_all(host, replica).saturating_add(lag_max) < applied
}

/// The last index that all followers on live nodes have, including learners and those about to be added.
/// `u64::MAX` if there is none, or if this replica does not lead.
fn matched_by_all(host: &Host, replica: &Replica) -> u64 {
    let metrics = replica.raft().metrics().borrow_watched().clone();
    let Some(matched) = &metrics.replication else { return u64::MAX };
    if replica.seeding.receiver_count() != 0 {
        return 0;
    }
    let own = replica.replica_id().0;
    let live =
        metrics.membership_config.membership().nodes().filter(|(id, node)| {
            **id != own && host.fitness().other(NodeId(node.node_id)).is_some()
        });
    let indexes = live.map(|(id, _)| matched.get(id).copied().flatten().map_or(0, |at| at.index));
    indexes.min().unwrap_or(u64::MAX)
}

/// When a replica's log is to be made shorter.
#[derive(Clone, Copy)]
struct Wish {
    /// Entries since the last snapshot.
    entries: u64,
    /// Whether the log is so large that a snapshot is due, however few its entries are.
    is_large: bool,
    /// Entries that the last snapshot has made superfluous and that may stay for those who lag behind.
    kept: u64,
    /// If none of them may, whoever could use them: how long a member may hold up their purge.
    grace: Option<Duration>,
    may_build: bool,
}

/// Starts a snapshot if the log has grown or one is wanted anyway, or purges what one has made
/// superfluous if that may go. Returns whether a snapshot was started.
async fn shrink(host: &Host, replica: &Replica, wish: Wish, is_wanted: impl Fn() -> bool) -> bool {
    let Indexes { applied, snapshot, purged } = Indexes::of(replica);
    let is_catching_up = || is_catching_up(host, replica, wish.kept);
    if let Some(grace) = wish.grace.filter(|_| purged < snapshot) {
        // Raft ignores an index that it has scheduled, and only a leader tries that again by itself. It
        // takes a higher one for the snapshot's.
        purge(replica, snapshot + 1).await;
        replica.force_purge(snapshot, purged, grace);
        return false;
    }
    let up_to = snapshot.saturating_sub(wish.kept);
    if purged < up_to && !is_catching_up() {
        purge(replica, up_to).await;
        return false;
    }
    let since = applied.saturating_sub(snapshot);
    let is_grown = wish.entries <= since && (wish.is_large || !is_catching_up())
        || wish.is_large && LARGE_ENTRIES_MIN <= since;
    wish.may_build && (is_grown || is_wanted()) && replica.raft().trigger().snapshot().await.is_ok()
}

/// A follower that lacks one of the purged entries gets the snapshot.
async fn purge(replica: &Replica, up_to: u64) {
    // Errors: the replica has stopped.
    drop(replica.raft().trigger().purge_log(up_to).await);
    // An append that waits for a node that is down holds up the purge.
    replica.retry_appends(|_| true);
}

/// The last entry that a replica has applied, put into a snapshot, and purged; 0 for none.
struct Indexes {
    applied: u64,
    snapshot: u64,
    purged: u64,
}

impl Indexes {
    fn of(replica: &Replica) -> Self {
        let metrics = replica.raft().metrics();
        let metrics = metrics.borrow_watched();
        let index = |id: &crate::format::types::LogId| id.index;
        Self {
            applied: metrics.last_applied.as_ref().map_or(0, index),
            snapshot: metrics.snapshot.as_ref().map_or(0, index),
            purged: metrics.purged.as_ref().map_or(0, index),
        }
    }
}

/// Returns whether the state is durable now, or `None` if the node may not go on.
async fn checkpoint(host: &Host) -> Option<bool> {
    let (state, exit) = (host.parts().seams.state.clone(), host.parts().seams.exit.clone());
    let (done, result) = tokio::sync::oneshot::channel();
    let work = Box::new(move || drop(done.send(state.checkpoint())));
    host.parts().seams.offload.spawn(work).await;
    match result.await {
        Ok(Ok(())) => Some(true),
        // A full disk: the log keeps what is not durable in the state, and the next one may succeed.
        Ok(Err(StateError::NoSpace)) | Err(_) => Some(false),
        Ok(Err(error)) => {
            exit.exit(&format!("the state cannot be made durable: {error}"));
            None
        }
    }
}
