//! openraft's own storage suite, on the stores in memory and on the ones on disk, and what it does
//! not ask of a state machine.

mod replication;

use std::path::Path;
use std::sync::Arc;
use std::task::{Context, Wake, Waker};
use std::time::Duration;

use anchorhold_model::catalog::{CatalogCommand, CatalogEntry, CatalogState};
use anchorhold_model::{
    Changes, ClassId, Key, KeyRange, ShardDescriptor, ShardId, ShardState, Stamp, Timestamp, row,
};
use anchorhold_storage::fs::RealFs;
use anchorhold_storage::snapshot::SnapshotStore;
use anchorhold_storage::{
    GroupId, LogConfig, LogStore, MemoryLog, MemoryState, SegmentedLog, SledConfig, SledState,
    StateStore,
};
use arc_swap::ArcSwap;
use futures::stream;
use openraft::storage::{RaftSnapshotBuilder as _, RaftStateMachine as _};
use openraft::testing::log::{StoreBuilder, Suite};
use openraft::{StorageError, StorageHelper};
use parking_lot::Mutex;
use tokio::sync::watch;

use crate::format::header::{Header, normal_payload};
use crate::format::types::{Entry, EntryPayload, TypeConfig, log_id};
use crate::log::GroupLogStorage;
use crate::log::stall_detector::WatchedLog;
use crate::log::submitter::Submitter;
use crate::seams::{BoxFuture, Clock, Exit, Offload};
use crate::state_machine::maps::Maps;
use crate::state_machine::throttle::Bulk;
use crate::state_machine::{Applied, ApplyObserver, Machine, MachineShared, pending_splits};

pub(crate) struct Silent;

impl ApplyObserver for Silent {
    fn applied(&self, _shard: ShardId, _changes: &Changes) {}
    fn removed(&self, _shard: ShardId) {}
}

impl Exit for Silent {
    fn exit(&self, reason: &str) {
        panic!("{reason}");
    }
}

impl Clock for Silent {
    fn wall(&self) -> Timestamp {
        Timestamp(0)
    }

    fn monotonic(&self) -> Duration {
        Duration::ZERO
    }
}

impl Offload for Silent {
    fn in_place(&self, work: &mut dyn FnMut()) {
        work();
    }

    fn spawn(&self, work: Box<dyn FnOnce() + Send>) -> BoxFuture<'static, ()> {
        Box::pin(async move { work() })
    }
}

/// Makes empty stores, in memory or on disk.
struct Builder {
    on_disk: bool,
    /// How far apply believes the log to be on disk.
    durable_end: u64,
}

impl StoreBuilder<TypeConfig, GroupLogStorage, Machine, tempfile::TempDir> for Builder {
    async fn build(
        &self,
    ) -> Result<(tempfile::TempDir, GroupLogStorage, Machine), StorageError<TypeConfig>> {
        let dir = tempfile::tempdir().unwrap();
        let (log, state): (Arc<dyn LogStore>, Arc<dyn StateStore>) = if self.on_disk {
            let fs = Arc::new(RealFs);
            let config = LogConfig { segment_bytes: 1 << 20, ..LogConfig::default() };
            let log = SegmentedLog::open(fs, &dir.path().join("log"), config).unwrap();
            let state = SledState::open(&dir.path().join("state"), SledConfig::default());
            (Arc::new(log), Arc::new(state.unwrap().0))
        } else {
            (Arc::new(MemoryLog::new()), Arc::new(MemoryState::new()))
        };
        let shared = Arc::new(shared(dir.path(), log.clone(), state));
        let stopping = shared.stopping.subscribe();
        let log = Arc::new(WatchedLog::new(log, Arc::new(Silent)));
        let submitter = Arc::new(Submitter::new(log, Arc::new(Silent)));
        let log = GroupLogStorage::new(submitter, shared.group, Arc::new(Silent), stopping);
        let durable = watch::Sender::new(self.durable_end).subscribe();
        let machine = Machine::new(shared, Arc::new(Silent), durable, Box::new(|| {}));
        Ok((dir, log, machine))
    }
}

/// What the machine of an empty shard has.
fn shared(dir: &Path, log: Arc<dyn LogStore>, state: Arc<dyn StateStore>) -> MachineShared {
    let range = KeyRange { start: Key(0), end: None };
    let descriptor = ShardDescriptor::found(ShardId(5), range, ClassId(1), &[]);
    let shard = ShardState::new(descriptor);
    let snapshots = SnapshotStore::open(Arc::new(RealFs), &dir.join("snapshots")).unwrap();
    MachineShared {
        group: GroupId { shard: 5, incarnation: 1 },
        shard_id: ShardId(5),
        log,
        maps: Arc::new(Maps::open(state.clone(), &snapshots).unwrap()),
        map_file_bytes: 0.into(),
        state,
        snapshots: Arc::new(snapshots),
        offload: Arc::new(Silent),
        exit: Arc::new(Silent),
        bulk: Arc::new(Bulk::new(Arc::new(Silent), 0)),
        cut: Mutex::new(None),
        views: crate::state_machine::view::Views::default(),
        builds: watch::Sender::new(0),
        wanted: Mutex::new(None),
        count: Mutex::new(None),
        births: Arc::default(),
        merges: Arc::default(),
        shard: ArcSwap::from_pointee(shard.clone()),
        header: ArcSwap::from_pointee(Header { shard: Some(shard), ..Header::default() }),
        applied: watch::Sender::new(Applied::default()),
        loads: std::sync::atomic::AtomicU64::default(),
        stopping: watch::Sender::new(false),
        catalog: None::<Arc<watch::Sender<Arc<CatalogState>>>>,
        #[cfg(debug_assertions)]
        hooks: crate::hooks::Hooks::default(),
    }
}

/// The suite applies entries that it never appended: here apply must not wait for the log.
const OPEN: u64 = u64::MAX;

#[tokio::test]
async fn an_entry_that_does_not_follow_the_last_one_is_refused() {
    let builder = Builder { on_disk: false, durable_end: 100 };
    let (_dir, _log, mut machine) = builder.build().await.unwrap();
    let mut apply = async |index| {
        let entry = Entry { log_id: log_id(1, index), payload: EntryPayload::Blank };
        machine.apply(stream::iter([Ok((entry, None))])).await
    };
    apply(7).await.unwrap();
    apply(8).await.unwrap();
    for wrong in [8, 10, 7] {
        let error = apply(wrong).await.unwrap_err().to_string();
        assert!(error.contains("after entry 8"), "{error}");
    }
    apply(9).await.unwrap();
}

#[tokio::test]
async fn a_replica_that_catches_up_lets_other_tasks_have_their_turn() {
    let builder = Builder { on_disk: false, durable_end: 100 };
    let (_dir, _log, mut machine) = builder.build().await.unwrap();
    let other = tokio::spawn(async {});
    let entry = |index| Entry { log_id: log_id(1, index), payload: EntryPayload::Blank };
    machine.apply(stream::iter((0..100).map(|index| Ok((entry(index), None))))).await.unwrap();
    assert!(other.is_finished());
}

#[tokio::test]
async fn a_snapshot_that_is_loaded_while_another_is_built_takes_its_place() {
    let builder = Builder { on_disk: false, durable_end: 100 };
    let (_dir, _log, mut machine) = builder.build().await.unwrap();
    let mut apply = async |index| {
        let entry = Entry { log_id: log_id(1, index), payload: EntryPayload::Blank };
        machine.apply(stream::iter([Ok((entry, None))])).await
    };
    apply(7).await.unwrap();
    let mut first = machine.try_create_snapshot_builder(false).await.unwrap();
    let taken = first.build_snapshot().await.unwrap();
    drop(first);
    let mut second = machine.try_create_snapshot_builder(false).await.unwrap();
    machine.install_snapshot(&taken.meta, taken.snapshot.clone()).await.unwrap();
    // Not its own: it must neither copy nor end that.
    let mut third = machine.try_create_snapshot_builder(false).await.unwrap();
    assert_eq!(second.build_snapshot().await.unwrap().meta, taken.meta);
    drop(second);
    assert!(machine.try_create_snapshot_builder(false).await.is_none(), "the third is building");
    assert_eq!(third.build_snapshot().await.unwrap().meta, taken.meta);
}

#[tokio::test]
async fn a_log_purged_beyond_the_snapshot_gets_a_new_one_unless_a_split_child_needs_the_old_one() {
    for (is_parent, has_snapshot, expected) in [(false, true, 8), (true, true, 7), (true, false, 8)]
    {
        let builder = Builder { on_disk: false, durable_end: 100 };
        let (_dir, mut log, mut machine) = builder.build().await.unwrap();
        let entry = |index| Entry { log_id: log_id(1, index), payload: EntryPayload::Blank };
        machine.apply_entry(entry(7)).await.unwrap();
        if has_snapshot {
            machine.get_snapshot_builder().await.build_snapshot().await.unwrap();
        }
        machine.apply_entry(entry(8)).await.unwrap();
        if is_parent {
            let child = ShardDescriptor::found(ShardId(6), KeyRange::FULL, ClassId(1), &[]);
            let (birth, _) = pending_splits::rows(ShardId(5), 8, &ShardState::new(child));
            machine.shared.births.add(birth);
        }
        // The log is empty, as after damage, so the start purges it up to what is applied.
        let mut start = StorageHelper::new(&mut log, &mut machine).with_id(1);
        let state = start.get_initial_state().await.unwrap();
        assert_eq!(state.snapshot_meta.last_log_id, Some(log_id(1, expected)));
    }
}

/// Remembers what the catalog showed when somebody was woken.
struct Look {
    catalog: watch::Receiver<Arc<CatalogState>>,
    seen: Mutex<Option<Arc<CatalogState>>>,
}

impl Wake for Look {
    fn wake(self: Arc<Self>) {
        *self.seen.lock() = Some(self.catalog.borrow().clone());
    }
}

/// A machine that shows the catalog there, and how far it has come.
fn catalog_machine(
    dir: &Path,
    catalog: &Arc<watch::Sender<Arc<CatalogState>>>,
) -> (Machine, watch::Receiver<Applied>) {
    let (log, state) = (Arc::new(MemoryLog::new()), Arc::new(MemoryState::new()));
    let shared = Arc::new(MachineShared {
        group: GroupId { shard: ShardId::CATALOG.0, incarnation: 1 },
        shard_id: ShardId::CATALOG,
        header: ArcSwap::default(),
        catalog: Some(Arc::clone(catalog)),
        ..shared(dir, log, state)
    });
    let applied = shared.applied.subscribe();
    let durable = watch::Sender::new(100).subscribe();
    (Machine::new(shared, Arc::new(Silent), durable, Box::new(|| {})), applied)
}

/// An entry that founds the cluster if there is none.
fn founding(index: u64) -> Entry {
    let found = CatalogCommand::Bootstrap { cluster_id: 7, name: "demo".to_owned() };
    let entry = CatalogEntry { stamp: Stamp { time: Timestamp(1) }, commands: vec![found] };
    let payload = EntryPayload::Normal(normal_payload(&row::encode_catalog_entry(&entry)));
    Entry { log_id: log_id(1, index), payload }
}

#[tokio::test]
async fn who_waits_for_an_entry_of_the_catalog_finds_it_there() {
    let dir = tempfile::tempdir().unwrap();
    let catalog = Arc::new(watch::Sender::new(Arc::new(CatalogState::default())));
    let (mut machine, mut applied) = catalog_machine(dir.path(), &catalog);
    let look = Arc::new(Look { catalog: catalog.subscribe(), seen: Mutex::default() });
    let waker = Waker::from(Arc::clone(&look));
    let mut waiting = std::pin::pin!(applied.changed());
    assert!(waiting.as_mut().poll(&mut Context::from_waker(&waker)).is_pending());
    machine.apply(stream::iter([Ok((founding(0), None))])).await.unwrap();
    let seen = look.seen.lock().take().unwrap();
    assert!(seen.cluster.is_some(), "it was told of an entry that the catalog does not show");
}

#[tokio::test]
async fn an_entry_that_changes_nothing_in_the_catalog_wakes_nobody_who_follows_it() {
    let dir = tempfile::tempdir().unwrap();
    let catalog = Arc::new(watch::Sender::new(Arc::new(CatalogState::default())));
    let (mut machine, applied) = catalog_machine(dir.path(), &catalog);
    machine.apply(stream::iter([Ok((founding(0), None))])).await.unwrap();
    let follower = catalog.subscribe();
    machine.apply(stream::iter([Ok((founding(1), None))])).await.unwrap();
    assert_eq!(applied.borrow().end, 2);
    assert!(!follower.has_changed().unwrap());
}

#[tokio::test]
async fn openrafts_suite_passes_in_memory() {
    Suite::test_all(Builder { on_disk: false, durable_end: OPEN }).await.unwrap();
}

#[tokio::test]
async fn openrafts_suite_passes_on_disk() {
    Suite::test_all(Builder { on_disk: true, durable_end: OPEN }).await.unwrap();
}
