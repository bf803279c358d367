//! Merges beside readers, on a full disk and under steady load.

use super::model::Stepped;
use super::*;

const SMALL: Sizes = Sizes {
    memtable_bytes: 32 << 10,
    table_bytes: 4 << 10,
    block_bytes: 2 << 10,
    fanout: 4,
    run_bytes_min: 1 << 10,
};

fn write(store: &SledState, keys: impl Iterator<Item = u32>, round: u64) {
    let rows = keys.map(|key| (key.to_be_bytes().to_vec(), Some(value(round, 200))));
    store.commit(Batch { rows: rows.collect() }).unwrap();
}

/// Bytes of all values in the tree, whether the manifest names them or not.
fn stored_bytes(store: &SledState) -> usize {
    store.shared.engine.tree.iter().values().map(|value| value.unwrap().len()).sum()
}

#[test]
fn a_store_that_flushes_and_merges_all_the_time_conforms() {
    let (dirs, disk) = (Mutex::new(Vec::new()), Arc::new(MemoryFs::new()) as Arc<dyn FileSystem>);
    let sizes = Sizes { memtable_bytes: 2_000, ..SMALL };
    conformance::run(|| {
        let dir = temp();
        let (store, _) = SledState::open_with(dir.path(), CONFIG, sizes, &disk).unwrap();
        dirs.lock().push(dir);
        Box::new(store)
    });
}

#[test]
fn prefixes_choose_the_same_table_as_whole_keys() {
    // Keys that are shorter than a prefix, that end in its padding, and that differ only after it.
    let key = |zeros: usize, last: u8| [vec![7], vec![0; zeros], vec![last]].concat();
    let keys = Vec::from_iter((0..24).flat_map(|zeros| (0..5).map(move |last| key(zeros, last))));
    let dir = temp();
    let (mut stepped, _) = Stepped::open(dir.path(), Sizes { table_bytes: 300, ..SMALL });
    let rows = keys.iter().step_by(2).map(|key| (key.clone(), Some(value(0, 200))));
    stepped.store.commit(Batch { rows: rows.collect() }).unwrap();
    stepped.flush();
    let version = stepped.store.shared.version.load_full();
    assert!(20 < version.runs[0].tables.len());
    for floor in &keys {
        let (run, _) = version.runs[0].split(floor);
        for key in keys.iter().map(Vec::as_slice).chain([&[][..], END]) {
            let before = run.tables.iter().filter(|table| *table.last_key < *key).count();
            assert_eq!(run.table_of(key), before, "{key:?} from {floor:?}");
        }
    }
}

#[test]
fn lookups_that_share_blocks_see_overwrites_while_slots_are_reused() {
    let dir = temp();
    let (mut stepped, _) = Stepped::open(dir.path(), SMALL);
    let (mut blocks, mut slots) = (LastBlocks::default(), Vec::new());
    for round in 0..12 {
        write(&stepped.store, 0..8, round);
        stepped.flush();
        stepped.finish_merges();
        slots.push(stepped.store.shared.version.load().runs[0].tables[0].entry.slot);
        for key in 0..8_u32 {
            let found = stepped.store.shared.find(&key.to_be_bytes(), Some(&mut blocks));
            assert_eq!(found.unwrap().unwrap().value(), Value::Inline(&value(round, 200)));
        }
    }
    assert!(slots[..11].contains(&slots[11]), "{slots:?}");
}

#[test]
fn a_scan_keeps_its_tables_while_they_are_merged_away() {
    let (dir, disk) = (temp(), Arc::new(RealFs) as Arc<dyn FileSystem>);
    let (store, _) = SledState::open_with(dir.path(), CONFIG, SMALL, &disk).unwrap();
    write(&store, 0..100, 0);
    store.checkpoint().unwrap();
    let (first_run, mut seen) = (store.shared.version.load().runs[0].id, 0);
    let scanned = store.scan(b""..END, &mut |_, found| {
        while store.shared.version.load().runs.iter().any(|run| run.id == first_run) {
            write(&store, 0..100, 1);
            store.checkpoint().unwrap();
        }
        seen += usize::from(found == value(0, 200));
        ControlFlow::Continue(())
    });
    scanned.unwrap();
    assert_eq!(seen, 100);
    store.wait_for_merges();
    assert!(stored_bytes(&store) < 100 * 220, "they go when the scan is over");
}

#[test]
fn a_full_disk_stops_a_flush_or_a_merge_at_any_step_and_it_goes_on() {
    let dir = temp();
    let (mut stepped, _) = Stepped::open(dir.path(), SMALL);
    for round in 0..4 {
        write(&stepped.store, 0..200, round);
        loop {
            stepped.store.set_full(true);
            let stored = stored_bytes(&stepped.store);
            let on_full_disk = stepped.step();
            assert_eq!(stored_bytes(&stepped.store), stored);
            let found = rows(&stepped.store, b"", END);
            assert!(found.len() == 200 && found.iter().all(|row| row.1 == value(round, 200)));
            stepped.store.set_full(false);
            if !stepped.step().unwrap() {
                break;
            }
            assert!(matches!(on_full_disk, Err(StateError::NoSpace)), "{on_full_disk:?}");
        }
    }
    assert_eq!(stepped.store.shared.version.load().runs.len(), 1);
}

#[test]
fn sled_writes_a_block_about_once() {
    let dir = temp();
    let (store, _) = open(dir.path());
    write(&store, 0..30_000, 0);
    store.checkpoint().unwrap();
    let (disk_bytes, row_bytes) = (store.stats().disk_bytes, 30_000 * 208);
    assert!(disk_bytes < row_bytes * 3 / 2, "{disk_bytes} bytes for {row_bytes}");
}

/// The writer never has a free moment: it merges only what its flushes oblige it to.
#[test]
fn runs_memory_and_disk_stay_bounded_under_steady_overwrites_and_deletes() {
    const ROWS: u32 = 2_000;
    const LIVE_BYTES: usize = ROWS as usize * 208;
    // sled reuses a segment only when every thread of the process has left its epoch, so the stores
    // of other tests would make this one's file grow.
    if ran_in_own_process("stay_bounded_under_steady_overwrites_and_deletes") {
        return;
    }
    let dir = temp();
    let (mut stepped, _) = Stepped::open(dir.path(), SMALL);
    write(&stepped.store, 0..ROWS, 0);
    let (mut disk_bytes, mut keys) = (Vec::new(), Vec::new());
    for round in 0..600_u32 {
        // The oldest rows go, as many new ones come, and others are overwritten.
        let first = round * 50;
        let removed = (first..first + 50).map(|key| (key.to_be_bytes().to_vec(), None));
        stepped.store.commit(Batch { rows: removed.collect() }).unwrap();
        write(&stepped.store, first + ROWS..first + ROWS + 50, round.into());
        write(&stepped.store, (first + 50..first + ROWS).step_by(39), round.into());
        stepped.flush();
        if round % 10 == 9 {
            stepped.store.checkpoint().unwrap();
            // The indexes of these runs are all the memory that is left beside sled's cache.
            let version = stepped.store.shared.version.load_full();
            assert!(version.runs.len() <= 20, "round {round}: {} runs", version.runs.len());
            let stored = stored_bytes(&stepped.store);
            assert!(stored < 5 * LIVE_BYTES / 2, "round {round}: {stored} bytes");
            disk_bytes.push(stepped.store.stats().disk_bytes);
            keys.push(stepped.store.shared.engine.tree.len());
        }
    }
    assert!(keys.is_sorted(), "a removed key can make sled merge pages: {keys:?}");
    assert!(keys[59] < keys[20] * 5 / 4, "slots are reused: {keys:?}");
    let (early, late) = disk_bytes.split_at(20);
    assert!(
        late.iter().max() <= early.iter().max().map(|bytes| 2 * bytes).as_ref(),
        "{disk_bytes:?}"
    );
    assert_eq!(clear_range(&stepped.store, b""..END, &mut || Ok(())).unwrap(), ROWS.into());
    stepped.flush();
    stepped.finish_merges();
    assert_eq!(stored_values(&stepped.store), 1, "only the manifest is left");
}
