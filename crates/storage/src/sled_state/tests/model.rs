//! The store against a `BTreeMap`, with tiny tables and a writer that is stepped by hand.
//!
//! sled recovers a prefix of its writes. So after every write of a block or of the manifest, what a start would find in the
//! tree is compared with the model; after some, the files are copied, and the test goes on from the copy.

use proptest::test_runner::{RngAlgorithm, TestRng, TestRunner};

use super::*;

type Rows = BTreeMap<Vec<u8>, Vec<u8>>;

const TINY: Sizes = Sizes {
    memtable_bytes: 3_000,
    table_bytes: 160,
    block_bytes: 110,
    fanout: 3,
    run_bytes_min: 100,
};
const KEYS: u8 = 48;

/// A store whose writer makes a step when it is told to.
pub(super) struct Stepped {
    writer: Writer,
    pub(super) store: SledState,
}

impl Stepped {
    pub(super) fn open(dir: &Path, sizes: Sizes) -> (Self, Opened) {
        let disk: Arc<dyn FileSystem> = Arc::new(RealFs);
        let lock = Arc::new(lock(dir, "lock").unwrap());
        let (opening, opened) = open::open(&Paths::new(dir), &CONFIG, &disk).unwrap();
        let (store, writer) = SledState::new(opening, sizes, lock).unwrap();
        (Self { writer, store }, opened)
    }

    pub(super) fn step(&mut self) -> Result<bool, StateError> {
        self.writer.step()
    }

    /// Steps until every row is in a run, and no further.
    pub(super) fn flush(&mut self) {
        self.store.shared.memtables.freeze();
        while !self.store.shared.memtables.is_empty() {
            assert!(self.step().unwrap());
        }
    }

    pub(super) fn finish_merges(&mut self) {
        while self.step().unwrap() {}
    }
}

#[derive(Clone, Debug)]
enum Action {
    Commit(Vec<(u8, Option<usize>)>),
    Clear(u8, u8),
    Scan(u8, u8),
    Steps(u8),
    Checkpoint,
    /// After so many more writes to the tree.
    Crash(u8),
}

fn action() -> impl Strategy<Value = Action> {
    let length = prop_oneof![
        30 => 0..10usize,
        30 => 0..60usize,
        // Longer than a table, the longest in a block, and a file.
        1 => prop::sample::select(&[1_000, 16 << 10, 17_000][..]),
    ];
    let row = (0..KEYS, prop::option::weighted(0.75, length));
    prop_oneof![
        20 => prop::collection::vec(row, 0..10).prop_map(Action::Commit),
        1 => (0..KEYS, 0..KEYS).prop_map(|(start, end)| Action::Clear(start, end)),
        4 => (0..KEYS, 0..KEYS).prop_map(|(start, end)| Action::Scan(start, end)),
        8 => (1..6u8).prop_map(Action::Steps),
        2 => Just(Action::Checkpoint),
        1 => (0..40u8).prop_map(Action::Crash),
    ]
}

/// What the test and the hook in the engine share.
#[derive(Default)]
struct History {
    /// The rows after each batch, from the oldest that a crash may leave.
    states: Vec<Rows>,
    writes_to_crash: Option<u8>,
    /// The files at the crash, and the rows in them.
    crashed: Option<(TempDir, Rows)>,
    /// Writes while a merge was half done, and such crashes.
    writes_in_merges: u64,
    crashes_in_merges: u64,
}

impl History {
    fn after_write(&mut self, engine: &Engine) {
        let manifest = engine.read_manifest().unwrap();
        let version = inventory::read_all(engine, &manifest).unwrap().version;
        let (mut found, mut live_bytes) = (Rows::new(), 0);
        let mut rows = MergedRows::new(engine, &[], &version.runs, b""..END).unwrap();
        while let Some((key, value)) = rows.row() {
            let content = match value {
                Value::Deleted => None,
                Value::Inline(value) => Some(value.to_vec()),
                Value::Filed(file) => {
                    Some(files::read(&RealFs, &engine.paths.values, &file).unwrap().unwrap())
                }
            };
            if let Some(content) = content {
                live_bytes += layout::row_bytes(key, value) as u64;
                found.insert(key.to_vec(), content);
            }
            rows.advance().unwrap();
        }
        assert_eq!(version.live_bytes, live_bytes);
        let batches = self.states.iter().position(|state| *state == found);
        self.states.drain(..batches.expect("a start would find no prefix of the batches"));
        let is_merging = version.runs.iter().any(|run| !run.floor.is_empty());
        self.writes_in_merges += u64::from(is_merging);
        if self.writes_to_crash == Some(0) && self.crashed.is_none() {
            engine.tree.flush().unwrap();
            let copy = temp();
            copy_dir(&engine.paths.dir, copy.path());
            self.crashed = Some((copy, found));
            self.crashes_in_merges += u64::from(is_merging);
        }
        self.writes_to_crash = self.writes_to_crash.and_then(|writes| writes.checked_sub(1));
    }
}

struct Case {
    stepped: Stepped,
    dir: TempDir,
    model: Rows,
    history: Arc<Mutex<History>>,
}

impl Case {
    fn start(dir: TempDir, model: Rows, history: &Arc<Mutex<History>>) -> Self {
        let (stepped, opened) = Stepped::open(dir.path(), TINY);
        assert!(!matches!(opened, Opened::Discarded { .. }), "{opened:?}");
        history.lock().states = vec![model.clone()];
        let hooked = Arc::clone(history);
        *stepped.store.shared.engine.after_write.lock() =
            Some(Box::new(move |engine| hooked.lock().after_write(engine)));
        let case = Self { stepped, dir, model, history: Arc::clone(history) };
        case.compare(0, KEYS);
        case
    }

    fn compare(&self, start: u8, end: u8) {
        let expected =
            self.model.clone().into_iter().filter(|row| (start..end).contains(&row.0[0]));
        assert!(rows(&self.stepped.store, &[start], &[end]).into_iter().eq(expected));
        for key in start..end {
            assert!(self.stepped.store.get(&[key]).unwrap().as_ref() == self.model.get(&[key][..]));
        }
        let keys = Vec::from_iter((start..end).rev());
        let keys = Vec::from_iter(keys.chunks(1));
        let expected = keys.iter().map(|key| self.model.get(*key).cloned());
        assert!(conformance::peek_many(&self.stepped.store, &keys).into_iter().eq(expected));
    }

    fn act(&mut self, action: Action, seed: u64) {
        match action {
            Action::Commit(rows) => {
                let mut batch = Batch::default();
                for (key, length) in rows {
                    let content = length.map(|length| value(seed, length));
                    match content.clone() {
                        Some(content) => self.model.insert(vec![key], content),
                        None => self.model.remove(&[key][..]),
                    };
                    batch.rows.push((vec![key], content));
                }
                self.stepped.store.commit(batch).unwrap();
                self.history.lock().states.push(self.model.clone());
            }
            Action::Clear(start, end) => {
                let before = self.model.len();
                self.model.retain(|key, _| !(start..end).contains(&key[0]));
                let cleared = clear_range(&self.stepped.store, &[start]..&[end], &mut || Ok(()));
                assert_eq!(cleared.unwrap(), (before - self.model.len()) as u64);
                self.history.lock().states.push(self.model.clone());
            }
            Action::Scan(start, end) => self.compare(start, end),
            Action::Steps(steps) => (0..steps).for_each(|_| _ = self.stepped.step().unwrap()),
            Action::Checkpoint => {
                self.stepped.flush();
                self.history.lock().states = vec![self.model.clone()];
                self.stepped.store.checkpoint().unwrap();
            }
            Action::Crash(writes) => self.history.lock().writes_to_crash = Some(writes),
        }
    }

    /// At rest, the tree and the files hold nothing that the manifest does not need.
    fn finish(mut self) {
        self.act(Action::Checkpoint, 0);
        self.stepped.finish_merges();
        self.compare(0, KEYS);
        let engine = &self.stepped.store.shared.engine;
        let found = inventory::read_all(engine, &engine.read_manifest().unwrap()).unwrap();
        assert_eq!(found.orphans, []);
        let files = fs::read_dir(self.dir.path().join("packed/values")).unwrap().count();
        assert_eq!(files, found.named.len());
    }
}

#[test]
fn the_store_agrees_with_a_map_and_a_crash_after_any_write_leaves_a_prefix() {
    let cases = if std::env::var_os("ANCHORHOLD_LONG").is_some() { 200 } else { 16 };
    let config = ProptestConfig { cases, failure_persistence: None, ..ProptestConfig::default() };
    let seed = TestRng::from_seed(RngAlgorithm::ChaCha, &[46; 32]);
    let totals = Mutex::new((0, 0));
    let run = |actions: Vec<Action>| {
        let history = Arc::new(Mutex::new(History::default()));
        let mut case = Case::start(temp(), Rows::new(), &history);
        for (seed, action) in (0..).zip(actions) {
            case.act(action, seed);
            let crashed = history.lock().crashed.take();
            if let Some((dir, found)) = crashed {
                case = Case::start(dir, found, &history);
            }
        }
        history.lock().writes_to_crash = None;
        case.finish();
        let (history, mut totals) = (history.lock(), totals.lock());
        *totals = (totals.0 + history.writes_in_merges, totals.1 + history.crashes_in_merges);
        Ok(())
    };
    let actions = prop::collection::vec(action(), 100..200);
    TestRunner::new_with_rng(config, seed).run(&actions, run).unwrap();
    let (writes, crashes) = totals.into_inner();
    assert!(1_000 < writes && 5 < crashes, "in merges: {writes} writes, {crashes} crashes");
}
