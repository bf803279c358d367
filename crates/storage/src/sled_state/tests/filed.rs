//! Values that lie in files: on a disk of their own that forgets what was not synced, beside a tree
//! that forgets nothing. So whatever a row needs of its file must have been synced by then.

use super::*;
use crate::fs::Fault;

const LONG: usize = 20_000;

type Rows = BTreeMap<Vec<u8>, Vec<u8>>;

fn open_on(dir: &Path, disk: &MemoryFs) -> (SledState, Opened) {
    let disk: Arc<dyn FileSystem> = Arc::new(disk.clone());
    SledState::open_with(dir, CONFIG, Sizes::DEFAULT, &disk).unwrap()
}

fn files(dir: &Path, disk: &MemoryFs) -> Vec<String> {
    disk.list(&dir.join("packed/values")).unwrap()
}

fn found(store: &SledState) -> Rows {
    rows(store, b"", END).into_iter().collect()
}

/// What is in the tree now, and the files as a power cut leaves them.
fn cut_power(dir: &Path, disk: &MemoryFs, seed: u64) -> (TempDir, MemoryFs) {
    let left = temp();
    copy_dir(dir, left.path());
    // The files' directory is another one then.
    let (disk, moved) = (disk.after_crash(seed), MemoryFs::new());
    let (from, to) = (dir.join("packed/values"), left.path().join("packed/values"));
    moved.create_dir_all(&to).unwrap();
    for name in disk.list(&from).unwrap_or_default() {
        let bytes = disk.bytes(&from.join(&name)).unwrap();
        let file = moved.create(&to.join(&name), bytes.len() as u64).unwrap();
        file.write_at(&bytes, 0).unwrap();
    }
    (left, moved)
}

#[test]
fn rows_share_a_file_that_goes_after_the_checkpoint_that_does_not_need_it() {
    let (dir, disk) = (temp(), MemoryFs::new());
    let (store, _) = open_on(dir.path(), &disk);
    let count = || files(dir.path(), &disk).len();
    let shared = value(1, LONG);
    commit(&store, &[(b"a", Some(&shared)), (b"b", Some(&shared)), (b"c", Some(&value(2, LONG)))]);
    store.checkpoint().unwrap();
    assert_eq!(count(), 2);
    let disk_bytes = store.stats().disk_bytes;
    commit(&store, &[(b"a", None), (b"c", Some(b"short"))]);
    assert!(store.shared.memtables.flush().unwrap());
    assert_eq!(count(), 2, "a crash may bring its row back");
    store.checkpoint().unwrap();
    assert_eq!(count(), 1, "the other row needs it");
    assert!(store.stats().disk_bytes < disk_bytes);
    // Given up and named again between two checkpoints.
    commit(&store, &[(b"b", None)]);
    assert!(store.shared.memtables.flush().unwrap());
    commit(&store, &[(b"d", Some(&shared))]);
    store.checkpoint().unwrap();
    assert!(store.get(b"d").unwrap().unwrap() == shared);
    commit(&store, &[(b"d", None)]);
    store.checkpoint().unwrap();
    assert_eq!(count(), 0);
}

#[test]
fn a_row_that_is_in_the_tree_has_its_file_whether_a_checkpoint_follows_or_not() {
    let (dir, disk) = (temp(), MemoryFs::new());
    let (store, _) = open_on(dir.path(), &disk);
    for round in 0..4 {
        commit(&store, &[(b"a", Some(&value(round, LONG))), (b"b", Some(&value(9, 1 << 20)))]);
        commit(&store, &[(b"c", if round == 1 { None } else { Some(b"short") })]);
        if round < 3 {
            store.checkpoint().unwrap();
        } else {
            assert!(store.shared.memtables.flush().unwrap());
            // sled writes its log's buffers in the background: it may or may not have got to this one.
            store.shared.engine.tree.flush().unwrap();
        }
        let expected = found(&store);
        let (left, left_disk) = cut_power(dir.path(), &disk, 0);
        let (after, opened) = open_on(left.path(), &left_disk);
        assert_eq!(opened, Opened::Intact { checkpoint: 3.min(round + 1) });
        assert!(found(&after) == expected, "round {round}");
    }
}

/// Commits that a crash may fall into; the rows after each of them, the empty store first.
fn script() -> (Vec<Batch>, Vec<Rows>) {
    let row = |key: &[u8], value: Option<Vec<u8>>| (key.to_vec(), value);
    let batches = vec![
        vec![row(b"a", Some(value(1, LONG))), row(b"x", Some(value(2, 50)))],
        vec![row(b"b", Some(value(3, 3 * LONG))), row(b"c", Some(value(1, LONG)))],
        vec![row(b"a", Some(value(4, LONG))), row(b"b", None)],
        vec![row(b"c", None), row(b"x", None), row(b"b", Some(value(3, 3 * LONG)))],
    ];
    let mut states = vec![Rows::new()];
    for batch in &batches {
        let mut next = states.last().unwrap().clone();
        for (key, value) in batch.clone() {
            match value {
                Some(value) => next.insert(key, value),
                None => next.remove(&key),
            };
        }
        states.push(next);
    }
    (batches.into_iter().map(|rows| Batch { rows }).collect(), states)
}

/// Runs the script with a checkpoint after each batch, up to a call to the disk; how many of them
/// succeeded.
fn play(store: &SledState, batches: &[Batch], disk: &MemoryFs, calls_max: u64) -> usize {
    let whole = |batch: &Batch| {
        disk.calls() <= calls_max
            && store.commit(batch.clone()).and_then(|()| store.checkpoint()).is_ok()
    };
    batches.iter().take_while(|batch| whole(batch)).count()
}

#[test]
fn a_crash_at_any_call_leaves_what_was_promised() {
    let (batches, states) = script();
    let calls = {
        let (dir, disk) = (temp(), MemoryFs::new());
        let (store, _) = open_on(dir.path(), &disk);
        let begun = disk.calls();
        assert_eq!(play(&store, &batches, &disk, u64::MAX), batches.len());
        begun..disk.calls()
    };
    for call in calls {
        let (dir, disk) = (temp(), MemoryFs::new());
        let (store, _) = open_on(dir.path(), &disk);
        disk.cut_power_at(call);
        let promised = play(&store, &batches, &disk, call);
        for seed in [0, 1, call + 2] {
            let (left, left_disk) = cut_power(dir.path(), &disk, seed);
            let (after, opened) = open_on(left.path(), &left_disk);
            assert!(
                matches!(opened, Opened::Intact { .. }),
                "call {call}, seed {seed}: {opened:?}"
            );
            let is_known = states[promised..].contains(&found(&after));
            assert!(is_known, "call {call}, seed {seed}: not what {promised} checkpoints hold");
            // Whatever it was, it goes on.
            let played = play(&after, &batches, &left_disk, u64::MAX);
            assert_eq!(played, batches.len(), "call {call}, seed {seed}");
            assert!(found(&after) == *states.last().unwrap());
            assert_eq!(files(left.path(), &left_disk).len(), 2, "nothing is left behind");
        }
    }
}

#[test]
fn a_file_that_is_missing_cut_or_damaged_discards_the_state() {
    type Harm = fn(&MemoryFs, &Path);
    let harms: [(Harm, bool); 3] = [
        (|disk, path| disk.remove(path).unwrap(), true),
        (|disk, path| disk.replace(path, vec![7; LONG - 1]).unwrap(), true),
        // Found by whoever reads it, the scrub at last.
        (|disk, path| disk.flip(path, 5_000, 4).unwrap(), false),
    ];
    for (harm, is_found_at_start) in harms {
        let (dir, disk) = (temp(), MemoryFs::new());
        let (store, _) = open_on(dir.path(), &disk);
        commit(&store, &[(b"a", Some(&value(1, LONG))), (b"b", Some(b"short"))]);
        store.checkpoint().unwrap();
        drop(store);
        let [name] = &files(dir.path(), &disk)[..] else { panic!() };
        harm(&disk, &dir.path().join("packed/values").join(name));
        if !is_found_at_start {
            let (store, opened) = open_on(dir.path(), &disk);
            assert!(matches!(opened, Opened::Intact { .. }), "{opened:?}");
            store.checkpoint().unwrap();
            let scanned = store.scan(b""..END, &mut |_, _| ControlFlow::Continue(()));
            assert!(matches!(scanned, Err(StateError::Damaged { .. })), "{scanned:?}");
            // The node exits with this error, even if nothing is written. The chaos judge reads it.
            let error = store.checkpoint().unwrap_err().to_string();
            assert!(error.contains("the file of a long value is missing"), "{error}");
        }
        let (store, opened) = open_on(dir.path(), &disk);
        assert!(matches!(&opened, Opened::Discarded { reason } if reason.contains("long value")));
        assert_eq!((found(&store), files(dir.path(), &disk).len()), (Rows::new(), 0));
    }
}

#[test]
fn a_long_value_waits_for_room_and_costs_nothing() {
    let (dir, disk) = (temp(), MemoryFs::new());
    let (store, _) = open_on(dir.path(), &disk);
    let (first, second) = (value(1, LONG), value(2, LONG));
    // One fits, both do not.
    disk.set_space(Some(LONG as u64 + 5_000));
    commit(&store, &[(b"a", Some(&first)), (b"b", Some(&second))]);
    assert!(matches!(store.checkpoint(), Err(StateError::NoSpace)));
    assert!(store.get(b"b").unwrap().unwrap() == second);
    disk.set_space(None);
    store.checkpoint().unwrap();
    assert_eq!(files(dir.path(), &disk).len(), 2);
    // A disk that fails is another matter.
    disk.fail_at(disk.calls(), Fault::Io);
    commit(&store, &[(b"c", Some(&value(3, LONG)))]);
    assert!(store.checkpoint().is_err() && store.commit(Batch::default()).is_err());
}

#[test]
fn readers_beside_checkpoints_never_miss_a_file() {
    let (dir, disk) = (temp(), MemoryFs::new());
    let (store, _) = open_on(dir.path(), &disk);
    let is_over = AtomicBool::new(false);
    commit(&store, &[(b"a", Some(&value(0, LONG)))]);
    std::thread::scope(|scope| {
        scope.spawn(|| {
            for round in 1..60 {
                commit(&store, &[(b"a", Some(&value(round % 3, LONG)))]);
                store.checkpoint().unwrap();
            }
            is_over.store(true, Ordering::Release);
        });
        let is_whole = |found: &[u8]| (0..3).any(|round| found == value(round, LONG));
        while !is_over.load(Ordering::Acquire) {
            assert!(is_whole(&store.get(b"a").unwrap().unwrap()));
            let found = rows(&store, b"", END);
            assert!(found.len() == 1 && is_whole(&found[0].1));
        }
    });
}
