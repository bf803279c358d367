//! Renews a state that takes far more room than its rows need.
//!
//! sled never gives room back: after many changes its files may be many times as large as what is
//! in them. A node looks at that now and then, and writes such a state anew beside itself while it
//! serves ([`RenewableState::renew`]). Where the disk has no room for two, a start discards the state
//! and rebuilds it, which costs nothing but time, because the state should never be the only copy; but
//! only if every snapshot file that the rebuild needs has just been read and verified, and the log has
//! lost nothing that follows it.
//!
//! Running nodes take turns at it.

use std::ops::ControlFlow;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use anchorhold_consensus::{Exit, Reload, can_be_born_again};
use anchorhold_storage::snapshot::{SnapshotError, SnapshotStore};
use anchorhold_storage::{
    LeftOut, LogStore, Opened, Release, RenewError, RenewableState, Renewed, SledConfig, SledState,
    StateError, StateStats, StateStore,
};
use futures::FutureExt as _;
use futures::future::{BoxFuture, Shared};
use metrics::counter;
use tokio::sync::oneshot::{self, error::RecvError};

use super::compaction_turn;
use super::purge_quorum::stoppable_shards;
use crate::config::DiskConfig;
use crate::core::Core;
use crate::deadline::Deadline;
use crate::error::with_causes;
use crate::telemetry::name;

/// Room that the tree of a copy must find, in bytes for each byte of rows: freshly written, sled takes twice what
/// is in it, and the rest goes on meanwhile.
const ROOM_FACTOR: u64 = 3;
/// The same in tenths for a purge, which must fit where a third of the disk is free. A copy that is written
/// in key order takes 1.2 times its rows.
const PURGE_ROOM_TENTHS: u64 = 14;
/// What a store takes whatever it holds: its first segments, and the blocks reserved behind them.
const STORE_BYTES_MIN: u64 = 12 << 20;
/// A node does not wait for its turn with less than so many times the room that its copy needs: by then it
/// might have too little.
const WAITING_ROOM_FACTOR: u64 = 2;
/// Longest time after which a node that waits for its turn asks again, in milliseconds.
const TURN_RETRY_MS_MAX: u64 = 30_000;
/// How long the next node's turn waits for the shards that were left out.
const LOAD_TIMEOUT: Duration = Duration::from_secs(60 * 60);
const LOAD_POLL_INTERVAL: Duration = Duration::from_millis(100);
/// How long a purge waits until it can stop the replicas that it must load again.
const STOP_TIMEOUT: Duration = Duration::from_secs(60 * 60);
const STOP_POLL_INTERVAL: Duration = Duration::from_secs(1);
const CANNOT_STOP: &str = "it has too little free disk space to leave all replicas running, and their \
                           shards are changing or cannot spare a voter";
/// Between two lines about how far a renewal is.
const SAY_INTERVAL: Duration = Duration::from_secs(10);

/// When a state is bloated, and when it can be written anew.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct BloatRules {
    /// Smaller files are never renewed.
    pub disk_bytes_min: u64,
    /// Bytes on disk for each byte of rows, at most.
    pub factor_max: u64,
    /// Bytes that stay free beside both copies.
    pub spare_bytes: u64,
}

impl BloatRules {
    /// The rules of a configuration.
    pub fn of(config: &DiskConfig) -> Self {
        Self {
            disk_bytes_min: config.renew_bytes_min,
            factor_max: config.renew_factor,
            spare_bytes: config.almost_full_bytes,
        }
    }

    /// The rules of a running node. Its disk may be almost full for the time of the copy: only a compaction
    /// gives back the room that replicas need to return.
    fn while_running(config: &DiskConfig) -> Self {
        Self { spare_bytes: config.full_bytes, ..Self::of(config) }
    }

    fn is_bloated(&self, size: &Size) -> bool {
        self.disk_bytes_min <= size.tree && size.rows < size.tree / self.factor_max.max(1)
    }

    /// Free bytes with which a running node begins a copy. It gives that up before the disk is full.
    fn needed_to_try(&self, size: &Size) -> u64 {
        size.of_copy().min(size.of_purge(0)).saturating_add(self.spare_bytes)
    }

    /// Free bytes with which a copy surely fits. A start discards the state for want of them.
    fn needed_bytes(&self, size: &Size) -> u64 {
        size.of_copy().saturating_add(self.spare_bytes)
    }

    /// Whether a state can be left to grow until other nodes have renewed theirs.
    fn may_wait(&self, size: &Size, free_bytes: u64) -> bool {
        let room = size.of_copy().saturating_mul(WAITING_ROOM_FACTOR);
        room <= free_bytes.saturating_sub(self.spare_bytes)
    }
}

/// How large a state is, in bytes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Size {
    /// On disk, but for long values with files of their own: those take no more than they must.
    tree: u64,
    /// Rows, but for these.
    rows: u64,
    /// What these take.
    files: u64,
}

impl Size {
    fn new(stats: StateStats, row_bytes: u64) -> Self {
        Self {
            tree: stats.disk_bytes.saturating_sub(stats.file_bytes),
            rows: row_bytes.saturating_sub(stats.file_bytes),
            files: stats.file_bytes,
        }
    }

    /// Room that a copy must find.
    fn of_copy(&self) -> u64 {
        self.rows.saturating_mul(ROOM_FACTOR).saturating_add(self.files)
    }

    /// Room that a purge's copy must find without so many bytes, which may all be in files.
    fn of_purge(&self, left_out: u64) -> u64 {
        let rows = self.rows.saturating_sub(left_out.saturating_sub(self.files));
        rows / 10 * PURGE_ROOM_TENTHS + self.files.saturating_sub(left_out) + STORE_BYTES_MIN
    }
}

/// Why a purge has failed.
pub(super) enum PurgeError {
    /// So many more bytes must be free.
    NoRoom(u64),
    /// Anything else, for people.
    Other(String),
}

/// Looks after the size of a running node's state.
#[derive(Clone)]
pub struct Renewal {
    core: Arc<Core>,
    state: Arc<RenewableState>,
    exit: Arc<dyn Exit>,
    pub(super) config: DiskConfig,
}

/// Tells the thread that copies when nobody waits for it any more.
struct Stop(Arc<AtomicBool>);

impl Drop for Stop {
    fn drop(&mut self) {
        self.0.store(true, Ordering::Relaxed);
    }
}

impl Renewal {
    /// Of a node's state.
    pub fn new(
        core: Arc<Core>,
        state: Arc<RenewableState>,
        exit: Arc<dyn Exit>,
        config: DiskConfig,
    ) -> Self {
        Self { core, state, exit, config }
    }

    /// Looks for ever, the first time after a while.
    pub async fn run(self) {
        let interval = Duration::from_secs(self.config.renew_interval_s);
        let (mut has_warned, mut retry) = (false, None);
        loop {
            let waited = retry.take();
            tokio::time::sleep(waited.unwrap_or(interval)).await;
            let (stats, row_bytes) = (self.state.stats(), self.row_bytes());
            let (size, disk_bytes) = (Size::new(stats, row_bytes), stats.disk_bytes);
            let free = self.core.disk.free_bytes();
            let rules = BloatRules::while_running(&self.config);
            if !rules.is_bloated(&size) {
                has_warned = false;
                continue;
            }
            let needed = rules.needed_to_try(&size);
            if free < needed {
                if !std::mem::replace(&mut has_warned, true) {
                    tracing::warn!(
                        disk_bytes,
                        row_bytes,
                        free,
                        needed,
                        "too little free disk space to compact the state: add space, or restart the \
                         node to rebuild it"
                    );
                }
                continue;
            }
            let turn = self.core.renewal_claim.make();
            if rules.may_wait(&size, free)
                && let Some(other) = compaction_turn::other_claimant(&self.core).await
            {
                if waited.is_none() {
                    tracing::info!(%other, "state compaction waits for another node's");
                }
                retry = Some(self.retry_pause());
                continue;
            }
            let mut nothing = Reload::choose(&self.core.host, &|_| false, &|_| true);
            self.renew(disk_bytes, row_bytes, rules.spare_bytes, &mut nothing).await;
            drop(turn);
        }
    }

    /// Compacts the state whatever its size, when no other node compacts. Shards for which the copy has no
    /// room are loaded again from their snapshots. Succeeds if all files of the old state are gone.
    pub(super) async fn compact(&self) -> Result<(), PurgeError> {
        let mut until = None;
        let (_turn, mut reload) = loop {
            let turn = self.core.renewal_claim.make();
            if compaction_turn::other_claimant(&self.core).await.is_none() {
                if let Some(reload) = self.choose_left_out().await? {
                    break (turn, reload);
                }
                if self.has_waited_too_long(&mut until) {
                    return Err(PurgeError::Other(CANNOT_STOP.to_owned()));
                }
            }
            drop(turn);
            tokio::time::sleep(self.retry_pause()).await;
        };
        let disk_bytes = self.state.stats().disk_bytes;
        let copied = self.row_bytes().saturating_sub(reload.bytes());
        if !self.renew(disk_bytes, copied, self.spare_bytes(), &mut reload).await {
            return Err(PurgeError::Other("the state's compaction was interrupted".to_owned()));
        }
        // The next node's turn would stop a second voter.
        let loaded = async {
            while reload.is_loading() {
                tokio::time::sleep(LOAD_POLL_INTERVAL).await;
            }
        };
        drop(tokio::time::timeout(LOAD_TIMEOUT, loaded).await);
        let mut has_older = true;
        self.core.offload.in_place(&mut || has_older = self.state.has_older_store());
        if has_older {
            Err(PurgeError::Other("the old state is still read".to_owned()))
        } else {
            Ok(())
        }
    }

    /// Chooses what a purge's copy has no room for. `None` if too few replicas may stop now.
    async fn choose_left_out(&self) -> Result<Option<Reload>, PurgeError> {
        let (size, free) = (Size::new(self.state.stats(), self.row_bytes()), self.free_bytes());
        let (host, spare_bytes) = (&self.core.host, self.spare_bytes());
        let missing = |left_out| (size.of_purge(left_out) + spare_bytes).saturating_sub(free);
        let is_enough = |left_out| missing(left_out) == 0;
        let of_any = Reload::choose(host, &|_| true, &is_enough);
        if is_enough(0) {
            return Ok(Some(of_any));
        }
        if !is_enough(of_any.bytes()) {
            return Err(PurgeError::NoRoom(missing(of_any.bytes())));
        }
        let stoppable = stoppable_shards(&self.core).await;
        let reload = Reload::choose(host, &|shard| stoppable.contains(&shard), &is_enough);
        Ok(is_enough(reload.bytes()).then_some(reload))
    }

    /// Whether the wait for replicas that may stop is over. The first call begins it.
    fn has_waited_too_long(&self, until: &mut Option<Deadline>) -> bool {
        let begin = || {
            tracing::info!("a purge waits: {CANNOT_STOP}");
            self.core.deadline(STOP_TIMEOUT)
        };
        until.get_or_insert_with(begin).has_passed()
    }

    fn spare_bytes(&self) -> u64 {
        BloatRules::while_running(&self.config).spare_bytes
    }

    /// Bytes that the node may write now.
    pub(super) fn free_bytes(&self) -> u64 {
        let mut free = 0;
        self.core.offload.in_place(&mut || free = self.core.disk.free_exactly());
        free
    }

    /// Random, so that two nodes that stood back for each other do not meet again.
    fn retry_pause(&self) -> Duration {
        let ms_max = self.config.renew_interval_s.saturating_mul(1_000).min(TURN_RETRY_MS_MAX);
        Duration::from_millis(ms_max / 4 + self.core.random::<u64>() % (ms_max / 2).max(1))
    }

    /// Bytes of the rows that somebody needs.
    fn row_bytes(&self) -> u64 {
        let replicas = self.core.host.replicas();
        let catalog = self.core.host.catalog_replica();
        replicas.iter().chain([&catalog]).map(|replica| replica.row_bytes()).sum()
    }

    /// Returns whether the copy has taken over.
    async fn renew(
        &self,
        disk_bytes: u64,
        row_bytes: u64,
        spare_bytes: u64,
        reload: &mut Reload,
    ) -> bool {
        tracing::info!(
            disk_bytes,
            row_bytes,
            left_out_bytes = reload.bytes(),
            "compacting the state"
        );
        let begun = self.core.clock.monotonic();
        let stop = Stop(Arc::default());
        let pace = Pace {
            is_stopped: Arc::clone(&stop.0),
            core: Arc::clone(&self.core),
            config: self.config.clone(),
            spare_bytes,
            copied: 0,
            of: row_bytes,
            said: begun,
        };
        let result = self.copy(pace, reload).await;
        let is_renewed = matches!(result, Ok(Ok(Some(_))));
        match result {
            Ok(Ok(Some(Renewed { row_bytes, disk_bytes_before, disk_bytes }))) => {
                counter!(name::STATE_RENEWALS_TOTAL).increment(1);
                let seconds = (self.core.clock.monotonic() - begun).as_secs_f64();
                tracing::info!(
                    row_bytes,
                    disk_bytes_before,
                    disk_bytes,
                    seconds,
                    "state compaction finished"
                );
            }
            Ok(Ok(None)) => tracing::warn!("state compaction was interrupted; will retry"),
            Ok(Err(error @ RenewError::Failed(_))) => {
                let error = with_causes(&error);
                tracing::warn!(error, "state compaction failed; the old state stays in use");
            }
            Ok(Err(error @ RenewError::Undecided(_))) => {
                self.exit.exit(&with_causes(&error));
            }
            // The node stops.
            Err(_) => {}
        }
        drop(stop);
        is_renewed
    }

    /// Copies on a thread, which waits before the switch until the replicas of `reload` have stopped.
    async fn copy(
        &self,
        mut pace: Pace,
        reload: &mut Reload,
    ) -> Result<Result<Option<Renewed>, RenewError>, RecvError> {
        let (state, ranges) = (Arc::clone(&self.state), reload.ranges());
        let (spare_bytes, (done, result)) = (pace.spare_bytes, oneshot::channel());
        let (ask, mut asked) = tokio::sync::mpsc::channel(1);
        let work = move || {
            let is_whole = ranges.is_empty();
            let mut release = || {
                if is_whole {
                    return Release::All;
                }
                let (answer, answered) = std::sync::mpsc::channel();
                drop(ask.try_send(answer));
                answered.recv().unwrap_or(Release::Cancel)
            };
            let left_out = LeftOut { ranges, release: &mut release };
            drop(done.send(state.renew_without(left_out, &mut |bytes| pace.go_on(bytes))));
        };
        let running = self.core.offload.spawn(Box::new(work)).shared();
        let switched = running.clone();
        let release = async move {
            while let Some(answer) = asked.recv().await {
                self.release(reload, spare_bytes, answer, switched.clone()).await;
            }
        };
        tokio::join!(running, release);
        result.await
    }

    /// Answers the copying thread, which has copied all other rows: it may switch while the owners of the
    /// rows that are left out are stopped, or must copy those of owners that cannot stop. If there is no
    /// room for that, this waits for them. No answer gives the copy up.
    async fn release(
        &self,
        reload: &mut Reload,
        spare_bytes: u64,
        answer: std::sync::mpsc::Sender<Release>,
        switched: Shared<BoxFuture<'static, ()>>,
    ) {
        let mut until = None;
        loop {
            reload.verify_files();
            // Two nodes both have the turn if neither got the other's answer in time.
            let other = compaction_turn::other_claimant(&self.core).await;
            if !reload.is_loading() && other.is_none_or(|other| self.core.place.node < other) {
                let room = self.free_bytes().saturating_sub(spare_bytes);
                let stoppable = stoppable_shards(&self.core).await;
                match reload.review(&stoppable) {
                    None => {
                        let (answer, switched) = (answer.clone(), switched.clone());
                        let switch = async move {
                            drop(answer.send(Release::All));
                            switched.await;
                        };
                        // Transfers may take seconds, in which another node may be drained.
                        reload.transfer_leaders().await;
                        let stoppable = stoppable_shards(&self.core).await;
                        if reload.review(&stoppable).is_none()
                            && reload.stop_during(switch.boxed()).await
                        {
                            return;
                        }
                    }
                    // Their splits and merges need room for snapshot files, too.
                    Some(bytes) if bytes.saturating_mul(ROOM_FACTOR) <= room => {
                        tracing::info!(bytes, "a purge also copies the replicas that cannot stop");
                        reload.narrow();
                        return drop(answer.send(Release::Narrow(reload.ranges())));
                    }
                    Some(_) => {}
                }
            }
            if self.has_waited_too_long(&mut until) || self.core.disk.free_bytes() < spare_bytes {
                return;
            }
            tokio::time::sleep(STOP_POLL_INTERVAL).await;
        }
    }
}

/// How fast a copy may go, and whether it may go on.
struct Pace {
    is_stopped: Arc<AtomicBool>,
    core: Arc<Core>,
    config: DiskConfig,
    /// It breaks off when fewer bytes are free.
    spare_bytes: u64,
    copied: u64,
    of: u64,
    /// Monotonic time of the last line.
    said: Duration,
}

impl Pace {
    fn go_on(&mut self, bytes: u64) -> ControlFlow<()> {
        let micros = bytes.saturating_mul(1_000_000) / self.config.renew_bytes_per_second.max(1);
        pause(Duration::from_micros(micros), &self.is_stopped);
        self.copied += bytes;
        let now = self.core.clock.monotonic();
        if SAY_INTERVAL <= now.saturating_sub(self.said) {
            self.said = now;
            tracing::info!(copied = self.copied, of = self.of, "state compaction in progress");
        }
        let is_cramped = self.core.disk.free_bytes() < self.spare_bytes;
        if is_cramped || self.is_stopped.load(Ordering::Relaxed) {
            return ControlFlow::Break(());
        }
        ControlFlow::Continue(())
    }
}

/// Blocks for a while, or until the copy is stopped: at a low rate a pause would hold up a shutdown.
fn pause(mut left: Duration, is_stopped: &AtomicBool) {
    const SLICE: Duration = Duration::from_millis(100);
    while !left.is_zero() && !is_stopped.load(Ordering::Relaxed) {
        std::thread::sleep(left.min(SLICE));
        left = left.saturating_sub(SLICE);
    }
}

/// Gives the state back, or an empty one in its place if it is bloated, can be rebuilt, and the disk
/// has not the room to write it anew.
///
/// # Errors
/// If the state cannot be read, discarded or opened again.
pub fn discard_if_cramped(
    state: RenewableState,
    dir: &Path,
    config: SledConfig,
    snapshots: &SnapshotStore,
    log: &dyn LogStore,
    rules: &BloatRules,
    free_bytes: u64,
) -> Result<(RenewableState, Opened), StateError> {
    let stats = state.stats();
    let as_it_is = |state| Ok((state, Opened::Intact { checkpoint: 0 }));
    // The most that the rows could be if it were bloated.
    let mut size = Size::new(stats, 0);
    size.rows = size.tree / rules.factor_max.max(1);
    if size.tree < rules.disk_bytes_min || rules.needed_bytes(&size) <= free_bytes {
        return as_it_is(state);
    }
    let (disk_bytes, live_bytes) = (stats.disk_bytes, state.live_bytes()?);
    let size = Size::new(stats, live_bytes);
    if !rules.is_bloated(&size) || rules.needed_bytes(&size) <= free_bytes {
        return as_it_is(state);
    }
    if let Err(reason) = check_rebuild(snapshots, log) {
        tracing::warn!(
            reason,
            disk_bytes,
            live_bytes,
            "not rebuilding the oversized state: it may be the only intact copy"
        );
        return as_it_is(state);
    }
    let reason = format!("it takes {disk_bytes} bytes for {live_bytes} bytes of rows");
    tracing::warn!(reason, "the state is discarded and will be rebuilt");
    drop(state);
    SledState::discard(dir)?;
    let (state, _) = RenewableState::open(dir, config)?;
    Ok((state, Opened::Discarded { reason }))
}

/// Checks that snapshot files and log give everything back that the state holds. Reads and verifies the
/// file that each group would be rebuilt from.
///
/// # Errors
/// What is missing, or may be.
fn check_rebuild(snapshots: &SnapshotStore, log: &dyn LogStore) -> Result<(), String> {
    let unusable = |error: SnapshotError| with_causes(&error);
    if log.unknown_groups_may_be_lost() {
        return Err("the log may have forgotten replicas".to_owned());
    }
    for group in log.groups() {
        let held = log.group(group).unwrap_or_default();
        let follows = match snapshots.latest(group).map_err(unusable)? {
            // A log that had lost what was applied goes on behind that.
            Some(file) => held.purged.map(|at| at.index) <= file.header.position.map(|at| at.index),
            None => held.purged.is_none() || can_be_born_again(snapshots, log, group),
        };
        if held.lost.is_some() || !follows {
            return Err(format!("the log of {group:?} has lost entries"));
        }
    }
    for group in snapshots.groups() {
        // What has no header any more is not listed.
        let latest = snapshots.latest(group).map_err(unusable)?;
        let latest = latest.ok_or_else(|| format!("no snapshot of {group:?} is intact"))?;
        snapshots.verify(&latest.path).map_err(unusable)?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use anchorhold_storage::fs::RealFs;
    use anchorhold_storage::snapshot::SnapshotHeader;
    use anchorhold_storage::{Batch, GroupId, LogPosition, LogWrite, Lost, MemoryLog};

    use super::*;

    const RULES: BloatRules = BloatRules { disk_bytes_min: 1 << 20, factor_max: 6, spare_bytes: 0 };
    const GROUP: GroupId = GroupId { shard: 1, incarnation: 1 };

    fn config() -> SledConfig {
        SledConfig { cache_bytes_max: 8 << 20 }
    }

    /// A state whose rows were written again and again, and one snapshot file.
    fn bloated(dir: &Path) -> (RenewableState, SnapshotStore) {
        let (state, _) = RenewableState::open(&dir.join("state"), config()).unwrap();
        for round in 0..40_u8 {
            let rows = (0..100_u32).map(|row| {
                (row.to_be_bytes().to_vec(), Some(vec![round ^ row.to_le_bytes()[0]; 1_000]))
            });
            state.commit(Batch { rows: rows.collect() }).unwrap();
            state.checkpoint().unwrap();
        }
        let rows = (1..100_u32).map(|row| (row.to_be_bytes().to_vec(), None)).collect();
        state.commit(Batch { rows }).unwrap();
        state.checkpoint().unwrap();
        let snapshots = SnapshotStore::open(Arc::new(RealFs), &dir.join("snapshots")).unwrap();
        let header = SnapshotHeader { format: 1, group: GROUP, position: None, meta: Vec::new() };
        let mut writer = snapshots.create(header).unwrap();
        writer.push(b"key", b"value").unwrap();
        writer.finish().unwrap();
        (state, snapshots)
    }

    /// A start on a disk with so many free bytes, and with this log.
    fn start(
        state: RenewableState,
        snapshots: &SnapshotStore,
        log: &MemoryLog,
        rules: &BloatRules,
        free_bytes: u64,
    ) -> (RenewableState, Opened) {
        let dir = snapshots.dir().with_file_name("state");
        discard_if_cramped(state, &dir, config(), snapshots, log, rules, free_bytes).unwrap()
    }

    #[test]
    fn a_bloated_state_is_emptied_if_its_snapshots_are_intact_and_the_disk_is_short() {
        let dir = tempfile::tempdir().unwrap();
        let (state, snapshots) = bloated(dir.path());
        let log = MemoryLog::new();
        let before = state.stats().disk_bytes;
        let (state, opened) = start(state, &snapshots, &log, &RULES, before);
        assert!(matches!(opened, Opened::Intact { .. }), "there is room to write it anew");
        let (state, opened) = start(state, &snapshots, &log, &RULES, 0);
        assert!(matches!(opened, Opened::Discarded { .. }), "{opened:?}");
        assert_eq!(state.live_bytes().unwrap(), 0);
        assert!(state.stats().disk_bytes < before);
    }

    /// A running node keeps some room free, and does not write it anew either.
    #[test]
    fn a_bloated_state_is_emptied_if_a_copy_would_leave_too_little_room() {
        let dir = tempfile::tempdir().unwrap();
        let (state, snapshots) = bloated(dir.path());
        let free_bytes = state.stats().disk_bytes;
        let rules = BloatRules { spare_bytes: free_bytes, ..RULES };
        let (_, opened) = start(state, &snapshots, &MemoryLog::new(), &rules, free_bytes);
        assert!(matches!(opened, Opened::Discarded { .. }), "{opened:?}");
    }

    #[test]
    fn a_bloated_state_stays_if_a_snapshot_is_damaged_and_a_lean_one_always() {
        let dir = tempfile::tempdir().unwrap();
        let (state, snapshots) = bloated(dir.path());
        let log = MemoryLog::new();
        let lean = BloatRules { factor_max: 1_000_000, ..RULES };
        let (mut state, opened) = start(state, &snapshots, &log, &lean, 0);
        assert!(matches!(opened, Opened::Intact { .. }));
        let file = snapshots.latest(GROUP).unwrap().unwrap().path;
        let whole = std::fs::read(&file).unwrap();
        // In its header, and in its rows.
        for at in [20, whole.len() - 80] {
            let mut bytes = whole.clone();
            bytes[at] ^= 1;
            std::fs::write(&file, bytes).unwrap();
            let (kept, opened) = start(state, &snapshots, &log, &RULES, 0);
            state = kept;
            assert!(matches!(opened, Opened::Intact { .. }), "byte {at}: {opened:?}");
        }
        assert_eq!(state.live_bytes().unwrap(), 1_004);
    }

    #[test]
    fn a_bloated_state_stays_if_the_log_does_not_hold_what_follows_the_snapshots() {
        let dir = tempfile::tempdir().unwrap();
        let (mut state, snapshots) = bloated(dir.path());
        let child = GroupId { shard: 2, incarnation: 1 };
        let at = |index| LogPosition { term: 5, index };
        let lost = Lost { to: at(9), hard_state_known: true };
        let cases = [
            (LogWrite::MarkLost { group: GROUP, from: 0, lost }, true),
            (LogWrite::Purge { group: GROUP, up_to: at(9) }, true),
            (LogWrite::Purge { group: child, up_to: at(9) }, true),
            // A split's child that has no snapshot yet is born again.
            (LogWrite::Purge { group: child, up_to: at(5) }, false),
        ];
        for (write, stays) in cases {
            let (log, what) = (MemoryLog::new(), format!("{write:?}"));
            log.submit(write, Box::new(Result::unwrap));
            let (kept, opened) = start(state, &snapshots, &log, &RULES, 0);
            state = kept;
            assert_eq!(matches!(opened, Opened::Intact { .. }), stays, "{what}: {opened:?}");
        }
    }

    #[test]
    fn a_node_waits_for_its_turn_only_while_it_has_room_for_two_copies() {
        let (rules, size) =
            (BloatRules { spare_bytes: 50, ..RULES }, Size { tree: 900, rows: 100, files: 0 });
        assert_eq!(rules.needed_bytes(&size), 350);
        assert!(rules.may_wait(&size, 650));
        assert!(!rules.may_wait(&size, 649));
    }

    #[test]
    fn a_running_node_compacts_on_a_disk_that_is_just_normal() {
        let config = DiskConfig::default();
        let size = Size { tree: 4 << 30, rows: 400 << 20, files: 0 };
        let needed = BloatRules::while_running(&config).needed_to_try(&size);
        assert!(size.rows + config.full_bytes < needed);
        assert!(needed <= config.almost_full_bytes / 4 * 5);
    }

    #[test]
    fn long_values_in_files_hide_no_bloated_tree() {
        let of = |tree: u64, rows: u64, files| {
            Size::new(
                StateStats { disk_bytes: tree + files, file_bytes: files, checkpoints: 0 },
                rows + files,
            )
        };
        for files in [0, 1 << 40] {
            assert!(RULES.is_bloated(&of(7 << 20, 1 << 20, files)));
            assert!(!RULES.is_bloated(&of(5 << 20, 1 << 20, files)));
            assert_eq!(of(7 << 20, 1 << 20, files).of_copy(), (3 << 20) + files);
        }
        // Rows that share a file count it each.
        assert_eq!(
            Size::new(StateStats { disk_bytes: 9, file_bytes: 5, checkpoints: 0 }, 4).rows,
            0
        );
    }

    #[test]
    fn a_stop_ends_a_pause_of_any_length() {
        let is_stopped = AtomicBool::new(false);
        std::thread::scope(|scope| {
            let pausing = scope.spawn(|| pause(Duration::MAX, &is_stopped));
            is_stopped.store(true, Ordering::Relaxed);
            assert!(pausing.join().is_ok());
        });
    }
}
