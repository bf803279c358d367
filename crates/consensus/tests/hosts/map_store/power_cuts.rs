//! A power cut at any disk call loses no acknowledged map.
//!
//! A script runs once. Before each of its disk calls, the test copies what a power cut would leave.
//! The node then starts from the copies while no peer runs, so nothing can repair a loss.

use std::collections::BTreeSet;
use std::path::Path;
use std::sync::Arc;

#[cfg(debug_assertions)]
use anchorhold_consensus::hooks::Mutant;
use anchorhold_consensus::{MapPurge, MemberChange, inspect};
use anchorhold_model::row::Row;
use anchorhold_model::{KeyRange, ShardId};
use anchorhold_storage::fs::MemoryFs;
use anchorhold_storage::snapshot::SnapshotStore;
use anchorhold_storage::{Batch, LogConfig, MemoryState, StateError, StateLayer, StateStore};
use parking_lot::Mutex;
use tokio::time::timeout;

use super::{
    MAP_DIR, MAPS, add_learner, assert_readable, config, delete, file_count, fill, purge_logs,
    store, wait_for_conversion,
};
use crate::members::change;
use crate::merge::merge;
use crate::split::split;
use crate::support::{
    DurableDisk, HOME, PATIENCE, SMALL_LOG, SNAPSHOT_DIR, TestCluster, eventually,
};

/// A record's key has this prefix in the state, and none in a snapshot.
const RECORD_PREFIX: &[u8] = &[2];

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Script {
    Snapshot,
    Split,
    Merge,
    Move,
    Purge,
    Conversion,
}

impl Script {
    const ALL: [Self; 6] =
        [Self::Snapshot, Self::Split, Self::Merge, Self::Move, Self::Purge, Self::Conversion];
}

/// What a power cut leaves.
struct CrashImage {
    /// One disk has lost all that was not synced, and the other a random part of it.
    disks: [MemoryFs; 2],
    checkpointed: Vec<Row>,
    acknowledged: BTreeSet<u8>,
}

impl CrashImage {
    fn state(&self) -> MemoryState {
        let state = MemoryState::new();
        for row in &self.checkpointed {
            state.commit(Batch { rows: vec![row.clone()] }).unwrap();
        }
        state.checkpoint().unwrap();
        state
    }

    /// Whether the checkpoint or a group's latest snapshot names a damaged or missing file.
    fn names_broken_file(&self) -> bool {
        self.disks.iter().any(|fs| {
            let mut named = inspect::map_files(&self.state(), KeyRange::FULL).unwrap();
            let snapshots =
                SnapshotStore::open(Arc::new(fs.after_kill()), Path::new(SNAPSHOT_DIR)).unwrap();
            for group in snapshots.groups() {
                let Some(file) = snapshots.latest(group).unwrap() else { continue };
                for row in snapshots.read(&file.path).unwrap() {
                    let (key, value) = row.unwrap();
                    named.extend(inspect::map_file(&[RECORD_PREFIX, &key[..]].concat(), &value));
                }
            }
            named.iter().any(|(_, file)| file.read(fs, Path::new(MAP_DIR)).unwrap().is_none())
        })
    }
}

#[derive(Default)]
struct Recording {
    /// All committed rows, in order, and how many of them a checkpoint covers.
    rows: Vec<Row>,
    checkpointed: usize,
    acknowledged: BTreeSet<u8>,
    images: Vec<CrashImage>,
}

/// A state whose last checkpoint can be copied at the same moment as the disk.
#[derive(Default)]
struct RecordedState {
    state: MemoryState,
    recording: Mutex<Recording>,
}

impl StateLayer for RecordedState {
    fn inner(&self) -> &dyn StateStore {
        &self.state
    }

    fn commit_through(&self, batch: Batch) -> Result<(), StateError> {
        let mut recording = self.recording.lock();
        recording.rows.extend_from_slice(&batch.rows);
        self.state.commit(batch)
    }

    fn checkpoint_through(&self) -> Result<(), StateError> {
        let mut recording = self.recording.lock();
        recording.checkpointed = recording.rows.len();
        self.state.checkpoint()
    }
}

impl RecordedState {
    fn take_image(&self, fs: &MemoryFs) {
        let mut recording = self.recording.lock();
        let disks = [0, 1 + recording.images.len() as u64].map(|seed| fs.after_crash(seed));
        let checkpointed = recording.rows[..recording.checkpointed].to_vec();
        let acknowledged = recording.acknowledged.clone();
        recording.images.push(CrashImage { disks, checkpointed, acknowledged });
    }
}

fn disk(fs: MemoryFs, state: Arc<dyn StateStore>) -> DurableDisk {
    // Small segments keep the images small.
    let log = LogConfig {
        segment_bytes: 256 << 10,
        segment_bytes_max: 256 << 10,
        batch_bytes_max: 128 << 10,
        ..SMALL_LOG
    };
    DurableDisk { fs, log, other_state: Some(state), ..DurableDisk::new() }
}

struct ScriptRun {
    script: Script,
    cluster: TestCluster,
    shard: ShardId,
    /// The node that loses power, and its state.
    victim: usize,
    state: Arc<RecordedState>,
}

impl ScriptRun {
    async fn start(script: Script) -> Self {
        let state = Arc::new(RecordedState::default());
        let recorded = || disk(MemoryFs::new(), state.clone());
        let first = || (script != Script::Move).then(recorded);
        let mut cluster = TestCluster::start_in_on(&[HOME], config(), first).await;
        if script == Script::Conversion {
            cluster.keep_maps_inline();
        }
        let shard = fill(&cluster).await;
        // Waits for any collection that began while the snapshot pinned its maps.
        MapPurge::begin(cluster.nodes[0].host()).await.unwrap();
        let victim = if script == Script::Move {
            cluster.add_node_on(HOME, 0, Some(recorded())).await
        } else {
            state.recording.lock().acknowledged.extend(0..MAPS);
            0
        };
        Self { script, cluster, shard, victim, state }
    }

    async fn store(&self, item: u8) {
        store(&self.cluster, item).await;
        self.state.recording.lock().acknowledged.insert(item);
    }

    async fn delete(&self, item: u8) {
        self.state.recording.lock().acknowledged.remove(&item);
        delete(&self.cluster, item).await;
    }

    async fn play(&self) {
        let (cluster, shard, node) = (&self.cluster, self.shard, &self.cluster.nodes[self.victim]);
        match self.script {
            Script::Snapshot => self.store(MAPS).await,
            Script::Split => {
                split(cluster, shard, 1).await;
                self.store(MAPS).await;
            }
            Script::Merge => {
                let child = split(cluster, shard, 1).await;
                self.store(MAPS).await;
                for part in [shard, child] {
                    eventually("the split has settled", || node.host().may_merge(part).ok()).await;
                }
                merge(cluster, shard, child, 2).await;
            }
            Script::Move => {
                add_learner(cluster, shard, self.victim).await;
                let add = vec![node.identity.node_id];
                change(cluster, shard, &MemberChange::ChangeVoters { add, remove: vec![] }).await;
                // From here on, the source may be removed.
                self.state.recording.lock().acknowledged.extend(0..MAPS);
            }
            Script::Purge => {
                self.delete(0).await;
                let purge = MapPurge::begin(node.host()).await.unwrap();
                timeout(PATIENCE, purge.finish(node.host())).await.unwrap().unwrap();
                assert_eq!(file_count(node), usize::from(MAPS - 1));
            }
            Script::Conversion => {
                node.disk.files().set_full_dir(None);
                wait_for_conversion(node, shard).await;
            }
        }
        purge_logs(node).await;
    }

    /// Plays the script and stops all nodes. Returns an image for each disk call, and one for the end.
    async fn record(&mut self) -> Vec<CrashImage> {
        let disk = &self.cluster.nodes[self.victim].disk;
        let (state, fs) = (self.state.clone(), disk.files().clone());
        disk.files().before_each_call(move || state.take_image(&fs));
        self.play().await;
        disk.files().before_each_call(|| {});
        self.state.take_image(disk.files());
        for node in &mut self.cluster.nodes {
            node.crash(false).await;
        }
        std::mem::take(&mut self.state.recording.lock().images)
    }

    /// Starts from an image twice: with the state of the last checkpoint, and with none.
    async fn restart_from(&mut self, call: usize, image: &CrashImage) {
        for (turn, state) in [image.state(), MemoryState::new()].into_iter().enumerate() {
            println!("{:?}: cut at call {call}, state lost: {}", self.script, turn == 1);
            let fs = image.disks[(call + turn) % 2].after_kill();
            let node = &mut self.cluster.nodes[self.victim];
            node.disk.durable = Some(disk(fs, Arc::new(state)));
            node.disk.files().set_full_dir(None);
            self.cluster.restart(self.victim).await;
            let node = &mut self.cluster.nodes[self.victim];
            assert_readable(node, image.acknowledged.iter().copied()).await;
            node.crash(false).await;
        }
    }
}

/// Checks the files of every image, and starts from at most so many images of each script.
async fn check_scripts(restarts_max: usize) {
    for script in Script::ALL {
        let mut run = ScriptRun::start(script).await;
        let images = run.record().await;
        assert_eq!(images.iter().position(CrashImage::names_broken_file), None, "{script:?}");
        let step = images.len().div_ceil(restarts_max);
        for (call, image) in images.iter().enumerate().rev().step_by(step) {
            run.restart_from(call, image).await;
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow: starts a node four times for each script"]
async fn power_cuts_at_some_disk_calls_lose_no_map() {
    check_scripts(2).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long: starts a node twice for each disk call"]
async fn power_cuts_at_every_disk_call_lose_no_map() {
    check_scripts(usize::MAX).await;
}

#[cfg(debug_assertions)]
async fn is_found(mutant: Mutant, script: Script) -> bool {
    let mut run = ScriptRun::start(script).await;
    run.cluster.nodes[run.victim].disk.hooks.set_mutants(&[mutant]);
    run.record().await.iter().any(CrashImage::names_broken_file)
}

#[cfg(debug_assertions)]
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn removing_a_file_that_a_snapshot_names_is_found() {
    assert!(is_found(Mutant::MapRemovedEarly, Script::Purge).await);
}

#[cfg(debug_assertions)]
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn naming_a_file_before_its_sync_is_found() {
    assert!(is_found(Mutant::MapNamedBeforeSync, Script::Snapshot).await);
}
