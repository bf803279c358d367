//! Power cuts under load, on real stores: log and snapshot files lose what was not synced, at
//! whichever call the power goes; sled's files come back as they were, older, cut, zeroed or not at all. Nothing
//! acknowledged may be lost, and every start must succeed.
//!
//! The same rounds find both classic mistakes: answering before the fsync, and trusting the state
//! engine as the only copy.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use anchorhold_consensus::{ConsensusConfig, ReadLevel, Replica};
use anchorhold_model::{
    AnchorId, Command, FEATURE_MAP_BYTES_MAX, FeatureMap, OperationId, Outcome, RequestId, ShardId,
    Write,
};
use anchorhold_storage::fs::{Fault, FileSystem as _, MemoryFs};
use futures::FutureExt as _;

use crate::support::{
    DurableDisk, HOME, PATIENCE, SNAPSHOT_DIR, TestCluster, anchor, eventually, test_config,
};

const SEED: u64 = 0x00c0_ffee_0ff5;
/// Rounds in every run, and with `ANCHORHOLD_LONG=1`.
const ROUNDS: u64 = 8;
const ROUNDS_LONG: u64 = 200;
/// Writers of anchors at once, beside one of feature maps, and writes of each in one round.
const WRITERS: u64 = 4;
const WRITES_MAX: u64 = 12;
/// What a round wrote is deleted after so many more, apart from its first anchors: a state that
/// grows for ever makes every snapshot, and so every round, slower than the one before.
const ROUNDS_KEPT: usize = 3;
const ANCHORS_KEPT: usize = 4;
/// Deletes in one entry.
const DELETES_MAX: usize = 250;
/// A property of an anchor holds at most this many bytes.
const FILLING_BYTES: usize = 3_900;

/// The state's long values. Each is synced before a row names it, so a power cut leaves no zeros in
/// one: they are copied after the rows, and not zeroed. Later damage has a test of its own.
const VALUES_DIR: &str = "values";

/// The smallest feature map.
const MAP_BYTES_MIN: usize = 100;

/// Decisions that follow from a seed (splitmix64).
struct Choice(u64);

impl Choice {
    fn below(&mut self, bound: u64) -> u64 {
        self.0 = self.0.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mut mixed = self.0;
        mixed = (mixed ^ (mixed >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        mixed = (mixed ^ (mixed >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        (mixed ^ (mixed >> 31)) % bound
    }

    /// The length of a feature map: every power of two about as often, the largest more often.
    fn map_bytes(&mut self) -> usize {
        (FEATURE_MAP_BYTES_MAX >> self.below(17).saturating_sub(2)).max(MAP_BYTES_MIN)
    }

    /// A feature map in which no part is like another one.
    fn map(&mut self, bytes: usize) -> FeatureMap {
        let words = std::iter::repeat_with(|| self.below(u64::MAX).to_le_bytes());
        FeatureMap::new("power".into(), &words.flatten().take(bytes).collect::<Vec<_>>())
    }
}

/// Time that a call to a busy disk takes.
const DISK_CALL: Duration = Duration::from_millis(3);

/// A design's mistake that the rounds have to find.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Mistake {
    None,
    AnswersEarly,
    TrustsTheEngine,
}

/// What the rounds look for.
#[derive(Debug, PartialEq, Eq)]
enum Failure {
    /// Acknowledged anchors that a node lacks or has with another feature map, over all nodes.
    Lost(usize),
    /// A node has started and cannot open its replica, for this reason.
    Unopened(String),
}

/// Snapshots often, so that the log is purged under the load.
fn busy() -> ConsensusConfig {
    ConsensusConfig {
        snapshot_entries: 30,
        snapshot_entries_kept: 5,
        checkpoint_interval_ms: 100,
        ..test_config()
    }
}

struct Rounds {
    cluster: TestCluster,
    shard: ShardId,
    choice: Choice,
    mistake: Mistake,
    item: u64,
    /// What was acknowledged and is not deleted, by round.
    acknowledged: Vec<Vec<AnchorId>>,
    /// What was acknowledged and then deleted, by round.
    deleted: Vec<Vec<AnchorId>>,
    /// The feature maps that were acknowledged and are not deleted.
    maps: BTreeMap<AnchorId, FeatureMap>,
    /// Each node's first snapshot file of the shard, for [`Mistake::TrustsTheEngine`].
    founding_files: Vec<(PathBuf, Vec<u8>)>,
}

impl Rounds {
    async fn start(mistake: Mistake, seed: u64) -> Self {
        println!("seed {seed:#x}");
        let answers_early = mistake == Mistake::AnswersEarly;
        let disk = || Some(DurableDisk { answers_early, ..DurableDisk::new() });
        let cluster = TestCluster::start_in_on(&[HOME; 3], busy(), disk).await;
        let shard = cluster.create_account("power", Vec::new()).await[0];
        let mut founding_files = Vec::new();
        for node in &cluster.nodes {
            let files = node.disk.files();
            let path =
                eventually("the shard is founded", || snapshot_files(files, shard).pop()).await;
            founding_files.push((path.clone(), files.bytes(&path).unwrap()));
        }
        let (choice, acknowledged, deleted, maps) = (Choice(seed), vec![], vec![], BTreeMap::new());
        Self {
            cluster,
            shard,
            choice,
            mistake,
            item: 0,
            acknowledged,
            deleted,
            maps,
            founding_files,
        }
    }

    /// Stores a map of the largest size while no power is cut, to be carried through all rounds.
    async fn store_largest_map(&mut self) {
        while self.maps.is_empty() {
            self.cluster.leader_of(self.shard).await;
            let map = self.choice.map(FEATURE_MAP_BYTES_MAX);
            self.maps.extend(write_maps(&self.cluster, self.shard, self.item, vec![map]).await);
            self.item += 1;
        }
    }

    /// Cuts one, two or all nodes' power under load and starts them again.
    async fn round(&mut self) {
        let victims = self.victims();
        let lengths: Vec<usize> = (0..WRITES_MAX).map(|_| self.choice.map_bytes()).collect();
        let maps = lengths.into_iter().map(|bytes| self.choice.map(bytes)).collect();
        if self.mistake == Mistake::AnswersEarly {
            // As long as a disk takes, what was answered early can be lost.
            for node in &self.cluster.nodes {
                let fs = &node.disk.durable.as_ref().unwrap().fs;
                fs.before_each_call(|| std::thread::sleep(DISK_CALL));
            }
        }
        for victim in &victims {
            let fs = &self.cluster.nodes[*victim].disk.durable.as_ref().unwrap().fs;
            // At whichever call: a write, its sync, a new segment, a removal.
            fs.fail_at(fs.calls() + self.choice.below(60), Fault::PowerCut);
        }
        let first = self.item;
        self.item += (WRITERS + 1) * 10_000;
        let sizes: Vec<u64> = (0..WRITERS).map(|_| self.choice.below(20)).collect();
        let (cluster, shard) = (&self.cluster, self.shard);
        let writers = (0..WRITERS).zip(&sizes).map(|(writer, size)| {
            write_until_refused(cluster, shard, first + writer * 10_000, *size)
        });
        let map_writer = write_maps(cluster, shard, first + WRITERS * 10_000, maps);
        let (written, mapped) = tokio::join!(futures::future::join_all(writers), map_writer);
        // The maps come last, so that few of them are kept for ever.
        let ids = written.into_iter().flatten().chain(mapped.keys().copied());
        self.acknowledged.push(ids.collect());
        self.maps.extend(mapped);
        for victim in &victims {
            self.lose_power(*victim).await;
        }
        for victim in victims {
            self.cluster.restart(victim).await;
        }
    }

    fn victims(&mut self) -> Vec<usize> {
        let first = usize::try_from(self.choice.below(3)).unwrap();
        let count = [1, 2, 3, 3][usize::try_from(self.choice.below(4)).unwrap()];
        // What only some have answered early, another one has.
        let count = if self.mistake == Mistake::AnswersEarly { 3 } else { count };
        (0..count).map(|more| (first + more) % 3).collect()
    }

    /// The node is gone; what its disks hold is what a power cut leaves.
    async fn lose_power(&mut self, victim: usize) {
        let copy = tempfile::tempdir().unwrap();
        let node = &mut self.cluster.nodes[victim];
        // As it is while the node runs: no file is at one moment of another.
        copy_dir(node.disk.durable.as_ref().unwrap().state.path(), copy.path());
        node.crash(true).await;
        let durable = node.disk.durable.as_mut().unwrap();
        let seed = self.choice.below(1_000);
        durable.fs = durable.fs.after_crash(seed);
        match self.choice.below(6) {
            0 | 1 => {}
            2 => empty(copy.path()),
            3 => for_each_file(copy.path(), &mut |path, length| {
                let file = fs::File::options().write(true).open(path).unwrap();
                file.set_len(self.choice.below(length + 1)).unwrap();
            }),
            4 => for_each_file(copy.path(), &mut |path, length| {
                if path.parent().is_some_and(|dir| dir.ends_with(VALUES_DIR)) {
                    return;
                }
                let mut bytes = fs::read(path).unwrap();
                let from = usize::try_from(self.choice.below(length + 1)).unwrap();
                bytes[from..].fill(0);
                fs::write(path, bytes).unwrap();
            }),
            _ => {
                // The engine's file is older than what names its checkpoint.
                let file = copy.path().join("packed/sled/db");
                let length = fs::metadata(&file).map_or(0, |found| found.len());
                let file = fs::File::options().write(true).open(file);
                drop(file.map(|file| file.set_len(length / 2)));
            }
        }
        durable.state = copy;
        if self.mistake == Mistake::TrustsTheEngine {
            // A design without snapshot files beside the engine: only the founding file is left.
            let files = node.disk.files();
            for path in snapshot_files(files, self.shard) {
                files.remove(&path).unwrap();
            }
            let (path, bytes) = &self.founding_files[victim];
            let file = files.create(path, bytes.len() as u64).unwrap();
            file.write_at(bytes, 0).unwrap();
            file.sync_data().unwrap();
            files.sync_dir(Path::new(SNAPSHOT_DIR)).unwrap();
        }
    }

    /// Deletes most of what the next old round has written. No power is cut meanwhile.
    async fn thin_out(&mut self) {
        let next = self.deleted.len();
        if self.acknowledged.len() <= next + ROUNDS_KEPT {
            return;
        }
        let kept = ANCHORS_KEPT.min(self.acknowledged[next].len());
        let old = self.acknowledged[next].split_off(kept);
        for (part, ids) in (0..).zip(old.chunks(DELETES_MAX)) {
            // The same request until it is answered: it takes effect once.
            let request_id = RequestId(1 << 64 | (next as u128) << 32 | part);
            let deleted = async { while !self.delete(ids, request_id).await {} };
            tokio::time::timeout(PATIENCE, deleted).await.expect("the old are never deleted");
        }
        self.maps.retain(|id, _| !old.contains(id));
        self.deleted.push(old);
    }

    /// Returns whether there was an answer.
    async fn delete(&self, ids: &[AnchorId], request_id: RequestId) -> bool {
        let leader = self.cluster.leader_of(self.shard).await;
        let Some(replica) = self.cluster.nodes[leader].host().replica(self.shard) else {
            return false;
        };
        let epoch = replica.state().descriptor.epoch;
        let commands = (0..).zip(ids).map(|(item, id)| {
            let operation = OperationId { request_id, item };
            Command { operation, epoch, write: Write::Delete { id: *id, if_version: None } }
        });
        let answer = replica.propose(commands.collect(), Duration::from_secs(2)).await;
        if answer.is_err() {
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
        let deleted = |outcome: &Outcome| matches!(outcome, Outcome::Deleted { .. });
        answer.is_ok_and(|outcomes| {
            assert!(
                outcomes.iter().all(deleted),
                "what was acknowledged is not there: {outcomes:?}"
            );
            true
        })
    }

    /// Counts what was deleted since a round and is there again, on every node. Ask for what is lost
    /// first: then every node has come as far as the cluster.
    fn returned(&self, since: usize) -> usize {
        let replicas = self.cluster.nodes.iter().filter_map(|node| node.host().replica(self.shard));
        let returned = replicas.map(|replica| {
            let ids = self.deleted[since.min(self.deleted.len())..].iter().flatten();
            ids.filter(|id| replica.anchor(**id).unwrap().is_some()).count()
        });
        returned.sum()
    }

    /// Looks on every node for the anchors acknowledged since a round, and compares all feature maps
    /// byte by byte.
    async fn check(&self, since: usize) -> Result<(), Failure> {
        let mut broken = self.cluster.nodes.iter().flat_map(|node| node.host().broken_replicas());
        if let Some(broken) = broken.next() {
            return Err(Failure::Unopened(broken.reason));
        }
        self.cluster.leader_of(self.shard).await;
        let ids = self.acknowledged[since..].iter().flatten().chain(self.maps.keys());
        let ids: BTreeSet<AnchorId> = ids.copied().collect();
        let mut lost = 0;
        for node in &self.cluster.nodes {
            let replica =
                eventually("the replica is open", || node.host().replica(self.shard)).await;
            let asked = async {
                while replica.read_barrier(ReadLevel::Linearizable, PATIENCE).await.is_err() {
                    tokio::time::sleep(Duration::from_millis(20)).await;
                }
            };
            tokio::time::timeout(2 * PATIENCE, asked).await.expect("no linearizable read");
            let is_lost = |id: &&AnchorId| {
                let found = replica.anchor_with_map(**id).unwrap();
                found.is_none_or(|(_, map)| map.as_ref() != self.maps.get(*id))
            };
            lost += ids.iter().filter(is_lost).count();
        }
        if lost == 0 { Ok(()) } else { Err(Failure::Lost(lost)) }
    }
}

/// One writer of anchors: entries of 100 B to 1 MiB, until one is refused. Gives what was acknowledged.
async fn write_until_refused(
    cluster: &TestCluster,
    shard: ShardId,
    first: u64,
    size: u64,
) -> Vec<AnchorId> {
    let (count, filling) = match size {
        0 => (260, FILLING_BYTES),
        1..=3 => (16, FILLING_BYTES),
        4..=9 => (1, FILLING_BYTES),
        _ => (1, 1),
    };
    let mut acknowledged = Vec::new();
    for write in 0..WRITES_MAX {
        let Some(replica) = leader(cluster, shard) else { break };
        let epoch = replica.state().descriptor.epoch;
        let mut ids = Vec::new();
        let commands = (0..count).map(|number| {
            let item = first + write * 300 + number;
            let mut anchor = anchor(item);
            anchor.properties.insert("filling".into(), "x".repeat(filling));
            ids.push(anchor.id);
            let operation = OperationId { request_id: RequestId(u128::from(item)), item: 0 };
            Command { operation, epoch, write: Write::Create(Box::new(anchor)) }
        });
        match replica.propose(commands.collect(), Duration::from_secs(2)).await {
            Ok(outcomes) => {
                assert!(outcomes.iter().all(|one| matches!(one, Outcome::Written { .. })));
                acknowledged.extend(ids);
            }
            Err(_) => break,
        }
    }
    acknowledged
}

/// Writes one anchor with its feature map after the other, until one is refused. Gives what was
/// acknowledged.
async fn write_maps(
    cluster: &TestCluster,
    shard: ShardId,
    first: u64,
    maps: Vec<FeatureMap>,
) -> BTreeMap<AnchorId, FeatureMap> {
    let mut acknowledged = BTreeMap::new();
    for (item, map) in (first..).zip(maps) {
        let Some(replica) = leader(cluster, shard) else { break };
        let (epoch, request_id) = (replica.state().descriptor.epoch, RequestId(u128::from(item)));
        let anchor = Box::new(anchor(item));
        let id = anchor.id;
        let set = Write::SetFeatureMap { id, map: Some(map.clone()), if_version: None };
        let commands = (0..).zip([Write::Create(anchor), set]).map(|(item, write)| Command {
            operation: OperationId { request_id, item },
            epoch,
            write,
        });
        let Ok(outcomes) = replica.propose(commands.collect(), Duration::from_secs(2)).await else {
            break;
        };
        assert!(outcomes.iter().all(|one| matches!(one, Outcome::Written { .. })), "{outcomes:?}");
        acknowledged.insert(id, map);
    }
    acknowledged
}

fn leader(cluster: &TestCluster, shard: ShardId) -> Option<Arc<Replica>> {
    let mut replicas = cluster.nodes.iter().filter_map(|node| node.host().replica(shard));
    replicas.find(|replica| replica.is_leader())
}

fn snapshot_files(files: &MemoryFs, shard: ShardId) -> Vec<PathBuf> {
    let (dir, prefix) = (Path::new(SNAPSHOT_DIR), format!("{:016x}-", shard.0));
    let names = files.list(dir).unwrap().into_iter();
    let names = names.filter(|name| name.starts_with(&prefix) && name.ends_with(".snap"));
    names.map(|name| dir.join(name)).collect()
}

fn copy_dir(from: &Path, to: &Path) {
    let mut entries: Vec<_> = fs::read_dir(from).unwrap().flatten().collect();
    entries.sort_by_key(|entry| entry.file_name() == VALUES_DIR);
    for entry in entries {
        let target = to.join(entry.file_name());
        if entry.path().is_dir() {
            fs::create_dir_all(&target).unwrap();
            copy_dir(&entry.path(), &target);
        } else {
            // One that is gone meanwhile was not there.
            drop(fs::copy(entry.path(), target));
        }
    }
}

fn empty(dir: &Path) {
    for entry in fs::read_dir(dir).unwrap().flatten() {
        if entry.path().is_dir() {
            fs::remove_dir_all(entry.path()).unwrap();
        } else {
            fs::remove_file(entry.path()).unwrap();
        }
    }
}

fn for_each_file(dir: &Path, visit: &mut dyn FnMut(&Path, u64)) {
    let mut paths: Vec<_> = fs::read_dir(dir).unwrap().flatten().map(|one| one.path()).collect();
    paths.sort();
    for path in paths {
        if path.is_dir() {
            for_each_file(&path, visit);
        } else {
            visit(&path, fs::metadata(&path).unwrap().len());
        }
    }
}

fn rounds() -> u64 {
    if std::env::var_os("ANCHORHOLD_LONG").is_some() { ROUNDS_LONG } else { ROUNDS }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow: cuts the power in many rounds"]
async fn power_cuts_at_any_call_of_any_nodes_lose_nothing_and_every_start_succeeds() {
    let mut rounds_left = Rounds::start(Mistake::None, SEED).await;
    rounds_left.store_largest_map().await;
    for round in 0..rounds() {
        rounds_left.round().await;
        let since = usize::try_from(round.saturating_sub(2)).unwrap();
        assert_eq!(rounds_left.check(since).await, Ok(()), "after round {round}");
        assert_eq!(rounds_left.returned(since.saturating_sub(ROUNDS_KEPT)), 0, "after {round}");
        rounds_left.thin_out().await;
        let acknowledged = rounds_left.acknowledged.last().map_or(0, Vec::len);
        let maps = rounds_left.maps.values().map(|map| map.content().len());
        let maps = format!("{} maps of {} bytes", maps.len(), maps.clone().sum::<usize>());
        println!("round {round}: {acknowledged} anchors acknowledged, {maps} kept, none lost");
    }
    let (kept, deleted) = (&rounds_left.acknowledged, &rounds_left.deleted);
    let acknowledged: usize = kept.iter().chain(deleted).map(Vec::len).sum();
    println!("{} rounds, {acknowledged} anchors acknowledged", rounds());
    assert!(100 < acknowledged, "{acknowledged}");
    assert_eq!((rounds_left.check(0).await, rounds_left.returned(0)), (Ok(()), 0));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow: cuts the power in many rounds"]
async fn a_state_whose_value_files_are_zeroed_is_rebuilt() {
    let mut rounds = Rounds::start(Mistake::None, SEED).await;
    // Then a large map is a long value of the state.
    rounds.cluster.keep_maps_inline();
    rounds.store_largest_map().await;
    rounds.acknowledged.push(Vec::new());
    assert_eq!(rounds.check(0).await, Ok(()));
    let state = rounds.cluster.nodes[0].disk.durable.as_ref().unwrap().state.path();
    let values = state.join("packed").join(VALUES_DIR);
    eventually("the map is in a file", || fs::read_dir(&values).ok()?.next().map(drop)).await;
    rounds.cluster.nodes[0].crash(false).await;
    for_each_file(&values, &mut |path, length| {
        fs::write(path, vec![0; usize::try_from(length).unwrap()]).unwrap();
    });
    rounds.cluster.restart(0).await;
    // A start does not read these files. The first reader finds the damage, and the next start rebuilds.
    let (id, map) = rounds.maps.first_key_value().unwrap();
    let host = rounds.cluster.nodes[0].host();
    let read = || host.replica(rounds.shard)?.anchor_with_map(*id).transpose();
    match eventually("the anchor is read", read).await {
        // Its row was in no checkpoint, and the log has written the file again.
        Ok((_, found)) => assert!(found.is_none_or(|found| found == *map)),
        Err(error) => assert!(error.to_string().contains("long value"), "{error}"),
    }
    rounds.cluster.nodes[0].crash(false).await;
    rounds.cluster.restart(0).await;
    assert_eq!(rounds.check(0).await, Ok(()));
}

/// Rounds in which a mistake must show, and how long one may take before its cluster is given up.
const MISTAKE_ROUNDS_MAX: u64 = 40;
const MISTAKE_ROUND_MAX: Duration = Duration::from_secs(30);

/// Runs the same rounds until their check finds something.
///
/// A mistake may also wreck a cluster before anything can be read: openraft ends a replica that finds
/// its log or state gone back. But a panic or a standstill may have any cause, and so counts for
/// nothing: the rounds go on with a new cluster.
async fn failure_of(mistake: Mistake) -> Failure {
    let mut rounds = Rounds::start(mistake, SEED).await;
    for round in 1..=MISTAKE_ROUNDS_MAX {
        let checked = std::panic::AssertUnwindSafe(async {
            rounds.round().await;
            rounds.check(0).await
        });
        match tokio::time::timeout(MISTAKE_ROUND_MAX, checked.catch_unwind()).await {
            Ok(Ok(Ok(()))) => {}
            Ok(Ok(Err(failure))) => {
                println!("found in round {round}: {failure:?}");
                return failure;
            }
            Ok(Err(_)) | Err(_) => {
                println!("round {round} shows nothing: the cluster cannot be asked");
                drop(rounds);
                rounds = Rounds::start(mistake, SEED + round).await;
            }
        }
    }
    panic!("no round has found the mistake");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow: cuts the power in many rounds"]
async fn answering_before_the_fsync_is_found() {
    let failure = failure_of(Mistake::AnswersEarly).await;
    assert!(matches!(failure, Failure::Lost(_)), "{failure:?}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow: cuts the power in many rounds"]
async fn trusting_the_state_engine_as_the_only_copy_is_found() {
    // The engine has lost what the log has purged, and the node notices.
    let reason = "its log begins after its snapshot file and its state";
    assert_eq!(failure_of(Mistake::TrustsTheEngine).await, Failure::Unopened(reason.to_owned()));
}
