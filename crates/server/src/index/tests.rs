mod audience;
mod horizontal;
#[cfg(all(target_os = "linux", target_env = "gnu"))]
mod memory;
mod spaces;

use std::collections::BTreeMap;
use std::sync::mpsc;

use anchorhold_consensus::seams::BoxFuture;
use anchorhold_geometry::{Ecef, GeoPoint, Orientation};
use anchorhold_index::COMPACT_AFTER_SEARCHES;
use anchorhold_index::contents::{Due, SweepRules};
use anchorhold_model::apply::{OPERATION_KEEP_MS, OperationRecord};
use anchorhold_model::{
    AccountNumber, ClassId, KeyRange, NodeId, Outcome, Pose, RequestId, ShardDescriptor, Space,
    Version,
};
use anchorhold_proto::convert::{AnchorDraft, FilterSpec};
use parking_lot::Mutex;
use rand::rngs::StdRng;
use rand::{Rng, SeedableRng};

use super::*;

const SHARD: ShardId = ShardId(5);
const ACCOUNT: AccountNumber = AccountNumber(1);
const EARTH: Frame = Frame { account: ACCOUNT, space: Space::Earth };

/// Keeps background work until a test runs it.
struct Held(Mutex<mpsc::Sender<Box<dyn FnOnce() + Send>>>);

impl Offload for Held {
    fn in_place(&self, work: &mut dyn FnMut()) {
        work();
    }

    fn spawn(&self, work: Box<dyn FnOnce() + Send>) -> BoxFuture<'static, ()> {
        self.0.lock().send(work).unwrap();
        Box::pin(async {})
    }
}

struct Stored {
    state: ShardState,
    anchors: Vec<Arc<Anchor>>,
    operations: Vec<(AnchorId, OperationId, Timestamp)>,
}

impl Source for Stored {
    fn state(&self) -> Arc<ShardState> {
        Arc::new(self.state.clone())
    }

    fn scan(
        &self,
        visit_anchor: &mut dyn FnMut(Arc<Anchor>),
        visit_operation: &mut dyn FnMut(AnchorId, OperationId, Timestamp),
    ) -> Result<(), StateError> {
        self.anchors.iter().for_each(|anchor| visit_anchor(Arc::clone(anchor)));
        self.operations.iter().for_each(|(id, name, time)| visit_operation(*id, *name, *time));
        Ok(())
    }
}

/// The indexes of a node, and its background work.
struct Bench {
    indexes: Indexes,
    work: mpsc::Receiver<Box<dyn FnOnce() + Send>>,
    state: ShardState,
}

fn operation(item: u32) -> OperationId {
    OperationId { request_id: RequestId(9), item }
}

fn anchor(item: u32, latitude_deg: f64, expire_time: Option<u64>) -> Arc<Anchor> {
    let point = GeoPoint::new(latitude_deg, 11.0, 0.0).unwrap();
    let home = GeoPoint::new(48.0, 11.0, 0.0).unwrap();
    let orientation = Orientation::IDENTITY;
    let home = Pose::Geo { point: home, orientation };
    let id = AnchorId::derive(ACCOUNT, &home, RequestId(1), item, 0);
    let draft = AnchorDraft {
        pose: Pose::Geo { point, orientation },
        accuracy: anchorhold_model::Accuracy::default(),
        properties: Default::default(),
        tags: Default::default(),
        expire_time: expire_time.map(Timestamp),
        creator: String::new(),
        quality: None,
        audience: [].into(),
        links: Vec::new(),
    };
    Arc::new(draft.into_anchor(id))
}

/// Anchors at random places, in key order.
fn scattered(random: &mut StdRng) -> BTreeMap<AnchorId, Arc<Anchor>> {
    let anchors = (0..300).map(|item| anchor(item, random.random_range(-80.0..80.0), None));
    anchors.map(|anchor| (anchor.id, anchor)).collect()
}

fn no_changes(shard: &ShardState) -> Changes {
    let (anchors, operations) = (BTreeMap::new(), BTreeMap::new());
    Changes {
        anchors,
        operations,
        feature_maps: BTreeMap::new(),
        claims: BTreeMap::new(),
        shard: shard.clone(),
        child: None,
        absorbed: None,
    }
}

impl Bench {
    fn new() -> Self {
        let (sender, work) = mpsc::channel();
        let range = KeyRange::of_account(ACCOUNT);
        let state = ShardState::new(ShardDescriptor::found(SHARD, range, ClassId(1), &[NodeId(1)]));
        let config = ForestConfig { buffer_max: 8, ..ForestConfig::default() };
        Self { indexes: Indexes::new(Arc::new(Held(Mutex::new(sender))), config), work, state }
    }

    fn open(&self, anchors: Vec<Arc<Anchor>>) {
        let operations = anchors.iter().map(|anchor| (anchor.id, operation(0), Timestamp(3)));
        let operations = operations.collect();
        let source = Stored { state: self.state.clone(), anchors, operations };
        self.indexes.open(SHARD, Arc::new(source));
    }

    fn run_work(&self) {
        while let Ok(work) = self.work.try_recv() {
            work();
        }
    }

    /// Applies changes at a shard time.
    fn apply(&mut self, time: u64, anchors: &[(AnchorId, Option<Arc<Anchor>>)]) {
        self.state.revision += 1;
        self.state.shard_time = Timestamp(time);
        let anchors = anchors.iter().cloned().collect();
        let changes = Changes { anchors, ..no_changes(&self.state) };
        self.indexes.applied(SHARD, &changes);
    }

    fn put(&mut self, time: u64, anchor: &Arc<Anchor>) {
        self.apply(time, &[(anchor.id, Some(Arc::clone(anchor)))]);
    }

    /// Keeps dedup entries of an anchor, or erases them, at a shard time.
    fn apply_operations(
        &mut self,
        time: u64,
        id: AnchorId,
        items: impl IntoIterator<Item = u32>,
        are_kept: bool,
    ) {
        self.state.shard_time = Timestamp(time);
        let outcome = Outcome::Deleted { version: Version::default() };
        let record = OperationRecord { time: Timestamp(time), write_digest: 0, outcome };
        let record = are_kept.then_some(record);
        let operations = items.into_iter().map(|item| ((id, operation(item)), record.clone()));
        let changes = Changes { operations: operations.collect(), ..no_changes(&self.state) };
        self.indexes.applied(SHARD, &changes);
    }

    /// Items of the dedup entries that are left to sweep, the oldest first.
    fn operations_left(&self) -> Vec<u32> {
        let rules = SweepRules { grace_ms: 0, operations_keep_ms: 0, rows_max: usize::MAX };
        let due = self.indexes.shard(SHARD).unwrap().due(self.state.shard_time, &rules);
        due.operations.into_iter().map(|(_, operation)| operation.item).collect()
    }

    /// Ids of all that is found, nearest to the equator first.
    fn found(&self) -> Vec<AnchorId> {
        let index = self.indexes.shard(SHARD).unwrap();
        let equator = GeoPoint::new(0.0, 11.0, 0.0).unwrap().to_ecef();
        let found = index.nearest(EARTH, equator, 1_000, f64::INFINITY, &mut |_| true).unwrap();
        found.into_iter().map(|neighbor| neighbor.item).collect()
    }

    fn ready(&self) -> bool {
        self.indexes.ready()
    }
}

#[test]
fn changes_met_while_the_records_are_scanned_win_over_the_scan() {
    let mut bench = Bench::new();
    let (kept, moved, gone, new) =
        (anchor(1, 10.0, None), anchor(2, 20.0, None), anchor(3, 30.0, None), anchor(4, 5.0, None));
    bench.open(vec![kept.clone(), moved.clone(), gone.clone()]);
    let mut far = Anchor::clone(&moved);
    far.pose = anchor(2, 1.0, None).pose;
    bench.put(1, &Arc::new(far));
    bench.apply(1, &[(gone.id, None)]);
    bench.put(1, &new);
    assert!(!bench.ready());
    bench.run_work();
    assert!(bench.ready());
    assert_eq!(bench.found(), [moved.id, new.id, kept.id]);
}

#[test]
fn a_forest_that_is_searched_and_not_written_becomes_one_tree() {
    let mut bench = Bench::new();
    let anchors = Vec::from_iter((0..128).map(|item| anchor(item, f64::from(item) / 2.0, None)));
    bench.open(anchors[..96].to_vec());
    bench.run_work();
    let index = bench.indexes.shard(SHARD).unwrap();
    let trees = || index.contents.lock().trees()[0];
    for anchor in &anchors[96..] {
        bench.put(1, anchor);
        bench.run_work();
        (1..COMPACT_AFTER_SEARCHES).for_each(|_| bench.indexes.note_search(&index, EARTH));
        assert!(bench.work.try_recv().is_err(), "each write restarts the count");
    }
    assert!(1 < trees());
    bench.indexes.note_search(&index, EARTH);
    assert_eq!(bench.indexes.compactions.available_permits(), 0);
    // A delete and a move overtake the merge.
    bench.apply(1, &[(anchors[0].id, None)]);
    bench.put(1, &anchor(127, 0.0, None));
    bench.run_work();
    assert_eq!((trees(), bench.indexes.compactions.available_permits()), (1, 1));
    let expected = [127].into_iter().chain(1..127).map(|item: usize| anchors[item].id);
    assert_eq!(bench.found(), Vec::from_iter(expected));
}

#[test]
fn an_anchor_disappears_when_shard_time_reaches_its_expiry_and_comes_back_if_prolonged() {
    let mut bench = Bench::new();
    bench.open(vec![anchor(1, 10.0, Some(100)), anchor(2, 20.0, None)]);
    bench.run_work();
    let (expiring, lasting) = (anchor(1, 10.0, Some(100)), anchor(2, 20.0, None));
    bench.apply(99, &[]);
    assert_eq!(bench.found(), [expiring.id, lasting.id]);
    bench.apply(100, &[]);
    assert_eq!(bench.found(), [lasting.id]);
    bench.put(101, &anchor(1, 10.0, Some(500)));
    assert_eq!(bench.found(), [expiring.id, lasting.id]);
    bench.put(500, &anchor(3, 30.0, Some(400)));
    assert_eq!(bench.found(), [lasting.id]);
}

#[test]
fn the_next_expiry_is_the_first_that_shard_time_has_not_reached() {
    let bench = Bench::new();
    let expiring = [Some(200), None, Some(100)].into_iter().zip(1..);
    bench.open(expiring.map(|(time, item)| anchor(item, 10.0, time)).collect());
    bench.run_work();
    let index = bench.indexes.shard(SHARD).unwrap();
    let next = [99, 100, 200].map(|time| index.next_expiry(Timestamp(time)));
    assert_eq!(next, [Some(Timestamp(100)), Some(Timestamp(200)), None]);
}

#[test]
fn sweeps_take_what_is_due_and_no_more_than_they_may() {
    let mut bench = Bench::new();
    bench.open((0..10).map(|item| anchor(item, 10.0, Some(100 + u64::from(item)))).collect());
    bench.run_work();
    let index = bench.indexes.shard(SHARD).unwrap();
    let rules = SweepRules { grace_ms: 50, operations_keep_ms: 40, rows_max: 6 };
    assert_eq!(index.due(Timestamp(42), &rules), Due::default());
    let due = index.due(Timestamp(43), &rules);
    assert_eq!((due.anchors.len(), due.operations.len()), (0, 6));
    index.forget_operations(&due.operations);
    assert_eq!(index.due(Timestamp(43), &rules).operations.len(), 4);
    let due = index.due(Timestamp(152), &rules);
    assert_eq!((due.anchors.len(), due.operations.len()), (3, 3));
    let swept: Vec<_> = due.anchors.iter().map(|id| (*id, None)).collect();
    bench.apply(152, &swept);
    assert_eq!(index.due(Timestamp(152), &rules).anchors.len(), 0);
}

#[test]
fn dedup_entries_that_a_sweep_erased_are_not_swept_again() {
    let mut bench = Bench::new();
    bench.open(Vec::new());
    bench.run_work();
    let id = anchor(1, 1.0, None).id;
    bench.apply_operations(10, id, 0..5, true);
    bench.apply_operations(10 + OPERATION_KEEP_MS, id, [3, 1], false);
    assert_eq!(bench.operations_left(), [0, 2, 4]);
}

#[test]
fn dedup_entries_that_are_erased_while_the_records_are_scanned_are_not_swept_again() {
    let mut bench = Bench::new();
    let one = anchor(1, 1.0, None);
    // The scan, which is still to run, meets the anchor's entry 0.
    bench.open(vec![one.clone()]);
    bench.apply_operations(10, one.id, 1..4, true);
    bench.apply_operations(10 + OPERATION_KEEP_MS, one.id, [0, 2], false);
    bench.run_work();
    assert_eq!(bench.operations_left(), [1, 3]);
}

/// Another replica may have queued them in another order, and sweeps the first of its own.
#[test]
fn a_dedup_entry_that_was_erased_is_found_behind_any_number_of_the_same_moment() {
    let mut bench = Bench::new();
    bench.open(Vec::new());
    bench.run_work();
    let id = anchor(1, 1.0, None).id;
    bench.apply_operations(10, id, 0..5_000, true);
    bench.apply_operations(10 + OPERATION_KEEP_MS, id, [4_999], false);
    assert_eq!(bench.operations_left(), (0..4_999).collect::<Vec<_>>());
}

#[test]
fn random_changes_with_merges_in_between_give_what_brute_force_gives() {
    const SEED: u64 = 7;
    println!("seed {SEED}");
    let mut random = StdRng::seed_from_u64(SEED);
    let mut bench = Bench::new();
    bench.open(Vec::new());
    bench.run_work();
    let mut expected: BTreeMap<AnchorId, Arc<Anchor>> = BTreeMap::new();
    for step in 0..2_000_u64 {
        let item = random.random_range(0..300);
        if random.random_bool(0.3) {
            let id = anchor(item, 0.0, None).id;
            bench.apply(step, &[(id, None)]);
            expected.remove(&id);
        } else {
            let changed = anchor(item, random.random_range(0.0..80.0), None);
            bench.put(step, &changed);
            expected.insert(changed.id, changed);
        }
        if random.random_bool(0.1) {
            bench.run_work();
        }
    }
    let equator = GeoPoint::new(0.0, 11.0, 0.0).unwrap().to_ecef();
    let mut brute: Vec<_> = expected
        .values()
        .map(|anchor| (anchor.pose.position().distance_m(equator), anchor.id))
        .collect();
    brute.sort_by(|a, b| a.0.total_cmp(&b.0).then(a.1.cmp(&b.1)));
    assert_eq!(bench.found(), brute.into_iter().map(|(_, id)| id).collect::<Vec<_>>());
}

#[tokio::test]
async fn a_query_waits_until_the_index_has_seen_its_view() {
    let mut bench = Bench::new();
    bench.open(Vec::new());
    let index = bench.indexes.shard(SHARD).unwrap();
    let soon = Duration::from_millis(1);
    assert!(!index.reach(0, Timestamp(0), soon).await, "not built yet");
    bench.run_work();
    assert!(index.reach(0, Timestamp(0), soon).await);
    assert!(!index.reach(1, Timestamp(0), soon).await);
    bench.apply(5, &[]);
    assert!(index.reach(1, Timestamp(5), soon).await);
    assert!(!index.reach(1, Timestamp(6), soon).await);
}

#[tokio::test]
async fn both_sides_of_a_split_find_what_is_theirs_before_and_after_their_own_index_is_built() {
    let mut random = StdRng::seed_from_u64(7);
    let mut stored = scattered(&mut random);
    let mut bench = Bench::new();
    let whole: Arc<dyn Source> = Arc::new(Stored {
        state: bench.state.clone(),
        anchors: stored.values().cloned().collect(),
        operations: Vec::new(),
    });
    bench.indexes.open(SHARD, Arc::clone(&whole));
    bench.run_work();
    let at = stored.keys().nth(150).unwrap().key();
    let (parent, child) = bench.state.descriptor.split(at, ShardId(6));
    let child_state = ShardState { descriptor: child.clone(), ..bench.state.clone() };
    bench.state.descriptor = parent.clone();
    let mut changes = no_changes(&bench.state);
    changes.child = Some(Box::new(child_state.clone()));
    bench.indexes.applied(SHARD, &changes);
    // Some move, some go, on either side.
    for item in (0..300).step_by(7) {
        let moved = anchor(item, random.random_range(-80.0..80.0), None);
        let (shard, state) = match child.range.contains_id(moved.id) {
            true => (ShardId(6), child_state.clone()),
            false => (SHARD, bench.state.clone()),
        };
        let change = (item % 2 == 0).then(|| Arc::clone(&moved));
        match &change {
            Some(moved) => stored.insert(moved.id, Arc::clone(moved)),
            None => stored.remove(&moved.id),
        };
        let anchors = [(moved.id, change)].into();
        let changes = Changes { anchors, ..no_changes(&state) };
        bench.indexes.applied(shard, &changes);
    }
    let check = |bench: &Bench, when: &str| {
        for (shard, range) in [(SHARD, parent.range), (ShardId(6), child.range)] {
            let index = bench.indexes.shard(shard).unwrap();
            assert!(index.reached.borrow().ready, "{when}: {shard} cannot be searched");
            let equator = GeoPoint::new(0.0, 11.0, 0.0).unwrap().to_ecef();
            let mut is_own = |id: AnchorId| range.contains_id(id);
            let found = index.nearest(EARTH, equator, 40, f64::INFINITY, &mut is_own).unwrap();
            let own = stored.values().filter(|anchor| range.contains_id(anchor.id));
            let mut expected: Vec<_> =
                own.map(|anchor| (anchor.pose.position().distance_m(equator), anchor.id)).collect();
            expected.sort_by(|a, b| a.0.total_cmp(&b.0).then(a.1.cmp(&b.1)));
            let found: Vec<_> = found.into_iter().map(|neighbor| neighbor.item).collect();
            let expected: Vec<_> = expected.into_iter().map(|(_, id)| id).take(40).collect();
            assert_eq!(found, expected, "{when}, {shard}");
        }
    };
    check(&bench, "inherited");
    // Each builds its own from its records.
    for (shard, state) in [(SHARD, bench.state.clone()), (ShardId(6), child_state)] {
        let range = state.descriptor.range;
        let own = stored.values().filter(|anchor| range.contains_id(anchor.id));
        let anchors = own.cloned().collect();
        let source = Stored { state, anchors, operations: Vec::new() };
        let index = bench.indexes.shard(shard).unwrap();
        assert!(index.is_inheriting());
        index.build(&source, bench.indexes.config);
        assert!(!index.is_inheriting());
    }
    check(&bench, "built");
}

#[tokio::test]
async fn who_waits_for_an_index_that_is_replaced_is_let_go_at_once() {
    let bench = Bench::new();
    bench.open(Vec::new());
    bench.run_work();
    let old = bench.indexes.shard(SHARD).unwrap();
    let waits = old.reach(9, Timestamp(0), Duration::from_secs(600));
    let both = async { tokio::join!(waits, async { bench.open(Vec::new()) }) };
    let (has_reached, ()) = tokio::time::timeout(Duration::from_secs(60), both).await.unwrap();
    assert!(!has_reached && old.has_ended());
}

#[tokio::test]
async fn a_merged_shard_finds_what_both_had_before_and_after_its_own_index_is_built() {
    let mut random = StdRng::seed_from_u64(8);
    let mut stored = scattered(&mut random);
    let mut bench = Bench::new();
    let at = stored.keys().nth(150).unwrap().key();
    let (left, right) = bench.state.descriptor.split(at, ShardId(6));
    let right_state = ShardState { descriptor: right.clone(), ..bench.state.clone() };
    bench.state.descriptor = left.clone();
    for state in [&bench.state, &right_state] {
        let range = state.descriptor.range;
        let own = stored.values().filter(|anchor| range.contains_id(anchor.id));
        let source = Stored {
            state: state.clone(),
            anchors: own.cloned().collect(),
            operations: Vec::new(),
        };
        bench.indexes.open(state.descriptor.shard_id, Arc::new(source));
    }
    bench.run_work();
    bench.state.descriptor = left.merge(&right);
    let frozen = anchorhold_model::Frozen { state: right_state, term: 1, index: 7 };
    let mut changes = no_changes(&bench.state);
    changes.absorbed = Some(Box::new(frozen));
    let old = bench.indexes.shard(SHARD).unwrap();
    bench.indexes.applied(SHARD, &changes);
    assert!(!old.has_reached(0, Timestamp(0)), "it lacks the source's anchors");
    bench.indexes.removed(ShardId(6));
    // Some of either side move, some go.
    for item in (0..300).step_by(7) {
        let moved = anchor(item, random.random_range(-80.0..80.0), None);
        let change = (item % 2 == 0).then(|| Arc::clone(&moved));
        match &change {
            Some(moved) => stored.insert(moved.id, Arc::clone(moved)),
            None => stored.remove(&moved.id),
        };
        bench.apply(5, &[(moved.id, change)]);
    }
    let check = |bench: &Bench, when: &str| {
        let index = bench.indexes.shard(SHARD).unwrap();
        assert!(index.reached.borrow().ready, "{when}: it cannot be searched");
        let equator = GeoPoint::new(0.0, 11.0, 0.0).unwrap().to_ecef();
        let found = index.nearest(EARTH, equator, 40, f64::INFINITY, &mut |_| true).unwrap();
        let mut expected: Vec<_> = stored
            .values()
            .map(|anchor| (anchor.pose.position().distance_m(equator), anchor.id))
            .collect();
        expected.sort_by(|a, b| a.0.total_cmp(&b.0).then(a.1.cmp(&b.1)));
        let found: Vec<_> = found.into_iter().map(|neighbor| neighbor.item).collect();
        let expected: Vec<_> = expected.into_iter().map(|(_, id)| id).take(40).collect();
        assert_eq!(found, expected, "{when}");
    };
    check(&bench, "of both");
    let index = bench.indexes.shard(SHARD).unwrap();
    assert!(index.is_inheriting());
    let anchors = stored.values().cloned().collect();
    let source = Stored { state: bench.state.clone(), anchors, operations: Vec::new() };
    index.build(&source, bench.indexes.config);
    assert!(!index.is_inheriting());
    check(&bench, "built");
}

/// Each side of a split searches what both had: where the other side's anchors were then is not where
/// they are when both are one again.
#[tokio::test]
async fn what_a_split_left_of_the_other_sides_places_is_not_found_after_a_merge() {
    let mut random = StdRng::seed_from_u64(9);
    let mut stored = scattered(&mut random);
    let mut bench = Bench::new();
    bench.open(stored.values().cloned().collect());
    bench.run_work();
    let at = stored.keys().nth(150).unwrap().key();
    let (left, right) = bench.state.descriptor.split(at, ShardId(6));
    let mut right_state = ShardState { descriptor: right.clone(), ..bench.state.clone() };
    bench.state.descriptor = left.clone();
    let mut changes = no_changes(&bench.state);
    changes.child = Some(Box::new(right_state.clone()));
    bench.indexes.applied(SHARD, &changes);
    // All of the right side go somewhere else, and one of the left.
    let left_id = *stored.keys().next().unwrap();
    for item in 0..300 {
        let moved = anchor(item, random.random_range(-80.0..80.0), None);
        let is_right = right.range.contains_id(moved.id);
        if !is_right && moved.id != left_id {
            continue;
        }
        stored.insert(moved.id, Arc::clone(&moved));
        let anchors = [(moved.id, Some(moved))].into();
        let (shard, state) =
            if is_right { (ShardId(6), &right_state) } else { (SHARD, &bench.state) };
        bench.indexes.applied(shard, &Changes { anchors, ..no_changes(state) });
    }
    right_state.revision += 200;
    bench.state.descriptor = left.merge(&right);
    let frozen = anchorhold_model::Frozen { state: right_state, term: 1, index: 7 };
    let mut changes = no_changes(&bench.state);
    changes.absorbed = Some(Box::new(frozen));
    bench.indexes.applied(SHARD, &changes);
    bench.indexes.removed(ShardId(6));
    let equator = GeoPoint::new(0.0, 11.0, 0.0).unwrap().to_ecef();
    let mut expected: Vec<_> = stored
        .values()
        .map(|anchor| (anchor.pose.position().distance_m(equator), anchor.id))
        .collect();
    expected.sort_by(|a, b| a.0.total_cmp(&b.0).then(a.1.cmp(&b.1)));
    let expected: Vec<AnchorId> = expected.into_iter().map(|(_, id)| id).collect();
    assert_eq!(bench.found(), expected, "each once, where it is now");
}

#[test]
fn radio_tags_follow_the_records_through_a_build_and_beyond_one_batch() {
    let tagged = |item, tag: &str| {
        let tags = [tag.to_owned()].into();
        Arc::new(Anchor { tags, ..Arc::unwrap_or_clone(anchor(item, 48.0, None)) })
    };
    let mut bench = Bench::new();
    bench.open((0..5_000).map(|item| tagged(item, "radio:a")).collect());
    bench.put(1, &tagged(0, "radio:b"));
    bench.run_work();
    bench.put(2, &tagged(1, "plain"));
    bench.apply(3, &[(tagged(2, "").id, None)]);
    let keys = |tag, account| {
        let mut keys = Vec::new();
        bench.indexes.shard(SHARD).unwrap().radio_keys(
            tag,
            KeyRange::of_account(account),
            &mut keys,
        );
        keys
    };
    let mut unchanged: Vec<_> = (3..5_000).map(|item| tagged(item, "").id.key()).collect();
    unchanged.sort();
    assert_eq!(keys("radio:a", ACCOUNT), unchanged);
    assert_eq!(keys("radio:b", ACCOUNT), [tagged(0, "").id.key()]);
    assert_eq!([keys("plain", ACCOUNT), keys("radio:a", AccountNumber(0))], [[], []]);
}

#[test]
fn a_listing_of_one_creator_has_only_that_creators_candidates() {
    let made = |item: u32| {
        let mut made = Anchor::clone(&anchor(item, 48.0, None));
        made.creator = format!("user{}", item % 3);
        Arc::new(made)
    };
    let mut anchors = Vec::from_iter((0..30).map(made));
    anchors.sort_by_key(|anchor| anchor.id);
    let own = Vec::from_iter(anchors.iter().filter(|it| it.creator == "user1").map(|it| it.id));
    let bench = Bench::new();
    bench.open(anchors);
    let index = bench.indexes.shard(SHARD).unwrap();
    assert!(!index.lacks_creator("user1"), "it is not built yet");
    bench.run_work();
    assert!(index.lacks_creator("user3") && !index.lacks_creator("user1"));
    let filter = FilterSpec { creator: Some("user1".to_owned()), ..FilterSpec::default() };
    assert_eq!(index.candidate_ids(KeyRange::FULL, &filter, 4), own[..4]);
    let rest = KeyRange { start: own[4].key(), end: None };
    assert_eq!(index.candidate_ids(rest, &filter, 99), own[4..]);
}

#[test]
fn the_bytes_of_maps_follow_changes_during_and_after_a_build() {
    let hosted = |item: u32, bytes: usize| {
        let map = anchorhold_model::FeatureMap::new("mine".to_owned(), &vec![0; bytes]);
        let mut hosted = Anchor::clone(&anchor(item, 48.0, None));
        hosted.feature_map = Some(map.summary());
        Arc::new(hosted)
    };
    let mut bench = Bench::new();
    bench.open(vec![hosted(1, 100_000), hosted(2, 20_000), hosted(3, 30_000), hosted(4, 16_000)]);
    let index = bench.indexes.shard(SHARD).unwrap();
    bench.put(1, &hosted(1, 500_000));
    assert_eq!(index.map_bytes(1), None);
    bench.run_work();
    assert_eq!(index.map_bytes(1), Some(550_000));
    bench.put(2, &anchor(2, 48.0, None));
    bench.apply(3, &[(hosted(1, 0).id, None)]);
    assert_eq!((index.map_bytes(2), index.map_bytes(3)), (None, Some(30_000)));
}
