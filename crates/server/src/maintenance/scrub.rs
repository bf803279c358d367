//! Reads again what lies on the disk, at a bounded rate, before somebody needs it, and compares the
//! replicas of the shards that this node leads.
//!
//! A round reads every snapshot file, every row with its map, and every live entry of the log; each
//! carries checksums. A damaged snapshot is replaced by a new one from the state. A damaged state
//! ends the process: its next start discards it and rebuilds it. Damage in a log is told, and the
//! group makes a snapshot and purges what is damaged (`consensus::worker::log_compaction`).
//!
//! Of the state a round finds what the disk has spoilt only as far as sled asks the disk: it shows a
//! page in its cache as it was written, and nobody else can read its file while it is open. A state
//! smaller than the cache (`SledConfig::cache_bytes_max`) is hardly read from the disk at all. What is
//! spoilt under a cached page is found by the next start, which reads everything, and rebuilds the state
//! from snapshots and log: it is never the only copy.
//!
//! Not here: the reading itself (`verify`), looking without a node (`inspect`).

mod progress;

use std::ops::ControlFlow;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use anchorhold_consensus::{Exit, Replica, StaleCopies, inspect};
use anchorhold_model::ShardId;
use anchorhold_storage::log_store::GroupId;
use metrics::{counter, gauge};
use parking_lot::Mutex;

use self::progress::ScrubProgress;
use crate::config::NodeConfig;
use crate::core::Core;
use crate::error::with_causes;
use crate::maintenance::verify::{Reread, STEP_BYTES};
use crate::telemetry::name;

/// How long one comparison of replicas may take, at the bounded rate.
const COMPARE_BUDGET: Duration = Duration::from_secs(600);
/// Parts that are named as damaged, at most.
const DAMAGE_MAX: usize = 8;
/// How often the progress is stored. A round that is due also waits this long after a start.
const SAVE_INTERVAL: Duration = Duration::from_secs(60);

/// Reads a node's disk, round after round.
pub struct Scrub {
    core: Arc<Core>,
    exit: Arc<dyn Exit>,
    bytes_per_second: u64,
    pause: Duration,
    data_dir: PathBuf,
    progress: Mutex<ScrubProgress>,
}

impl Scrub {
    /// A scrub of a node's stores.
    pub fn new(core: Arc<Core>, exit: Arc<dyn Exit>, config: &NodeConfig) -> Self {
        // Seen from the start, or the first damage would be no increase.
        for part in ["snapshot", "state", "map", "log"] {
            counter!(name::SCRUB_DAMAGE_TOTAL, "part" => part).increment(0);
        }
        let now = core.clock.wall();
        let progress = ScrubProgress::read(&config.data_dir, now);
        Self {
            progress: progress.unwrap_or_else(|| ScrubProgress::completed_at(now)).into(),
            data_dir: config.data_dir.clone(),
            core,
            exit,
            bytes_per_second: config.disk.scrub_bytes_per_second,
            pause: Duration::from_secs(config.disk.scrub_pause_s),
        }
    }

    /// Goes round for ever, from where the last process has stopped.
    pub async fn run(self) {
        futures::future::join(self.rounds(), self.publish_progress()).await;
    }

    async fn publish_progress(&self) {
        let mut saved = None;
        loop {
            let (core, progress) = (&self.core, self.progress.lock().clone());
            let reading =
                Duration::from_secs(core.disk.used_bytes() / self.bytes_per_second.max(1));
            gauge!(name::SCRUB_OVERDUE).set(progress.overdue(
                core.clock.wall(),
                self.pause,
                reading,
            ));
            if saved.as_ref() != Some(&progress)
                && core.offload.blocking(|| progress.write(&self.data_dir)).is_ok()
            {
                saved = Some(progress);
            }
            tokio::time::sleep(SAVE_INTERVAL.min(self.pause)).await;
        }
    }

    async fn rounds(&self) {
        loop {
            let left = self.pause.saturating_sub(self.progress.lock().age(self.core.clock.wall()));
            tokio::time::sleep(left.max(SAVE_INTERVAL.min(self.pause))).await;
            let damage = self.round().await;
            for found in &damage {
                tracing::error!(
                    damage = found.as_str(),
                    "the scrub found damaged data; check the disk"
                );
            }
            counter!(name::SCRUB_ROUNDS_TOTAL).increment(1);
            *self.core.damage.lock() = damage;
            *self.progress.lock() = ScrubProgress::completed_at(self.core.clock.wall());
        }
    }

    /// Reads everything once. Gives what is damaged, for people.
    async fn round(&self) -> Vec<String> {
        let is_resumed = !self.progress.lock().next_key.is_empty();
        let mut damage = if is_resumed { Vec::new() } else { self.read_snapshots().await };
        damage.extend(self.read_state().await);
        damage.extend(self.read_log().await);
        damage.extend(self.compare_replicas().await);
        damage.truncate(DAMAGE_MAX);
        damage
    }

    fn reread(&self) -> Reread<'_> {
        Reread::new(&self.core, self.bytes_per_second)
    }

    fn note(part: &'static str) {
        counter!(name::SCRUB_DAMAGE_TOTAL, "part" => part).increment(1);
    }

    async fn read_snapshots(&self) -> Vec<String> {
        let mut damage = Vec::new();
        for group in self.core.snapshots.groups() {
            let snapshots = Arc::clone(&self.core.snapshots);
            let latest = self.reread().step(move || snapshots.latest(group)).await;
            let reason = match latest {
                Some(Ok(Some(file))) => match self.reread().snapshot(file.path).await {
                    // Also if it was replaced: the next round reads what took its place.
                    Ok(_) => continue,
                    Err(error) => error.to_string(),
                },
                Some(Ok(None)) if self.has_left(group) => continue,
                // It has files, and none of them even has a beginning and an end.
                Some(Ok(None)) => format!("the snapshot file of shard {} is damaged", group.shard),
                Some(Err(error)) => error.to_string(),
                None => continue,
            };
            Self::note("snapshot");
            if StaleCopies::has_group(group) {
                damage.push(format!("{reason}; it was a stale copy, and is removed"));
                StaleCopies(&self.core.host).remove_damaged();
                continue;
            }
            damage.push(format!("{reason}; a new one is made from the state"));
            self.renew_snapshot(group).await;
        }
        damage
    }

    /// Whether a group that was listed has left this node since: a round takes hours. A replica that is
    /// here and has no file any more has lost it.
    fn has_left(&self, group: GroupId) -> bool {
        self.replica(group).is_none() && !self.core.snapshots.groups().contains(&group)
    }

    fn replica(&self, group: GroupId) -> Option<Arc<Replica>> {
        match ShardId(group.shard) {
            ShardId::CATALOG => Some(self.core.host.catalog_replica()),
            shard => self.core.host.replica(shard),
        }
    }

    async fn renew_snapshot(&self, group: GroupId) {
        if let Some(replica) = self.replica(group) {
            replica.renew_snapshot().await;
        }
    }

    async fn read_state(&self) -> Vec<String> {
        let mut start = self.progress.lock().next_key.clone();
        loop {
            let (state, from) = (Arc::clone(&self.core.state), start.clone());
            let read = self.reread().step(move || {
                let (mut bytes, mut last, mut map) = (0, None, None);
                let end = [u8::MAX; 64];
                let scanned = state.scan(&from[..]..&end[..], &mut |key, value| {
                    bytes += key.len() + value.len();
                    last = Some(key.to_vec());
                    map = inspect::map_file(key, value);
                    if bytes < STEP_BYTES && map.is_none() {
                        ControlFlow::Continue(())
                    } else {
                        ControlFlow::Break(())
                    }
                });
                scanned.map(|()| (bytes, last, map))
            });
            match read.await {
                Some(Ok((bytes, last, map))) => {
                    self.reread().pace("state", bytes).await;
                    // The status shows a damaged map until it is repaired.
                    if let Some(map) = map
                        && let Err(error) = self.reread().map(map).await
                    {
                        tracing::error!(error = with_causes(&error), "the scrub cannot read a map");
                        Self::note("map");
                    }
                    match last {
                        Some(last) if STEP_BYTES <= bytes || map.is_some() => {
                            self.progress.lock().advance(&last);
                            start = last;
                            start.push(0);
                        }
                        Some(_) | None => return Vec::new(),
                    }
                }
                Some(Err(error)) => {
                    Self::note("state");
                    // The store has noted it: the next start discards the state and rebuilds it.
                    self.exit.exit(&format!("the state cannot be read any more: {error}"));
                    return vec![format!("{error}; the next start rebuilds it")];
                }
                None => return Vec::new(),
            }
        }
    }

    /// Compares the replicas of the shards that this node leads.
    async fn compare_replicas(&self) -> Vec<String> {
        let mut replicas = self.core.host.replicas();
        replicas.push(self.core.host.catalog_replica());
        let mut different = Vec::new();
        for replica in replicas.iter().filter(|replica| replica.is_leader()) {
            let shard = replica.shard_id();
            let compared =
                self.core.compare_replicas(shard, self.bytes_per_second, COMPARE_BUDGET).await;
            match compared {
                Ok(compared) => different.extend(compared.problem(shard)),
                Err(error) => tracing::debug!(error, shard = shard.0, "replicas not compared"),
            }
        }
        different
    }

    async fn read_log(&self) -> Vec<String> {
        let mut damage = Vec::new();
        for group in self.core.log.groups() {
            if let Err(error) = self.reread().group(group).await {
                Self::note("log");
                damage.push(format!("{error}: `anchorhold debug log verify` says what to do"));
            }
        }
        damage
    }
}
