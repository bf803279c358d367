use super::*;
use crate::fs::{Fault, MemoryFs};

const UNUSED: FileUse = FileUse {
    in_state: false,
    in_snapshot: false,
    has_unopened_replica: false,
    is_kept: false,
    is_checkpointed: true,
};

fn open(fs: &MemoryFs) -> Arc<MapStore> {
    MapStore::open(Arc::new(fs.clone()), Path::new("/maps")).unwrap()
}

fn map(number: u8) -> (MapRef, Vec<u8>) {
    let content = vec![number; 20_000];
    (MapRef::new(MapHash([number; 32]), &content), content)
}

#[test]
fn a_file_goes_only_if_nothing_names_or_pins_it_and_the_state_is_durable() {
    // In the state, in a snapshot, checkpointed, pinned.
    let table = [
        ((true, false, true, false), Fate::Live),
        ((true, true, false, true), Fate::Live),
        ((false, true, true, false), Fate::Retained),
        ((false, false, false, false), Fate::Retained),
        ((false, false, true, true), Fate::Retained),
        ((false, true, false, true), Fate::Retained),
        ((false, false, true, false), Fate::Removed),
    ];
    for ((in_state, in_snapshot, is_checkpointed, was_pinned), expected) in table {
        let found = FileUse { in_state, in_snapshot, is_checkpointed, ..UNUSED };
        assert_eq!(fate(found, was_pinned), expected, "{found:?}, pinned: {was_pinned}");
    }
}

#[test]
fn a_file_stays_for_an_unopened_or_a_removed_replica_and_only_the_latter_counts_as_free() {
    let kept = FileUse { is_kept: true, ..UNUSED };
    assert_eq!(fate(FileUse { has_unopened_replica: true, ..UNUSED }, false), Fate::Retained);
    assert_eq!(fate(FileUse { has_unopened_replica: true, ..kept }, false), Fate::Retained);
    assert_eq!(fate(FileUse { in_snapshot: true, ..kept }, false), Fate::Retained);
    assert_eq!(fate(FileUse { in_state: true, ..kept }, false), Fate::Live);
    assert_eq!([fate(kept, false), fate(kept, true)], [Fate::Kept; 2]);
}

#[test]
fn a_file_that_somebody_has_removed_is_forgotten() {
    let fs = MemoryFs::new();
    let (store, maps) = (open(&fs), [1, 2, 3].map(map));
    for (map, content) in &maps {
        store.pins().write(map.hash, content).unwrap();
    }
    assert_eq!(store.forget_missing().unwrap(), 0);
    fs.remove(&Path::new("/maps").join(maps[1].0.hash.to_string())).unwrap();
    assert_eq!(store.forget_missing().unwrap(), 1);
    assert_eq!(store.files(), [maps[0].0.hash, maps[2].0.hash]);
}

#[test]
fn a_pin_counts_for_every_collection_that_it_overlaps() {
    let (store, (map, content)) = (open(&MemoryFs::new()), map(1));
    let mut pins = store.pins();
    pins.write(map.hash, &content).unwrap();
    assert_eq!(store.begin_collection(), [map.hash]);
    drop(pins);
    assert_eq!(store.collect(map.hash, UNUSED).unwrap(), Fate::Retained);
    store.begin_collection();
    store.pins().add(map.hash);
    assert_eq!(store.collect(map.hash, UNUSED).unwrap(), Fate::Retained);
    assert_eq!((store.read(&map).unwrap(), store.has_unpinned()), (Some(content), true));
    store.begin_collection();
    assert_eq!(store.collect(map.hash, UNUSED).unwrap(), Fate::Removed);
    assert_eq!((store.read(&map).unwrap(), store.contains(map.hash)), (None, false));
}

#[test]
fn a_power_cut_at_any_call_leaves_written_maps_whole_and_no_part_of_others() {
    for call in 0.. {
        let fs = MemoryFs::new();
        let store = open(&fs);
        fs.fail_at(fs.calls() + call, Fault::PowerCut);
        let is_written =
            |(map, content): &(MapRef, Vec<u8>)| store.pins().write(map.hash, content).is_ok();
        let written: Vec<_> = [1, 2, 1].map(map).into_iter().take_while(is_written).collect();
        for seed in 0..8 {
            let fs = fs.after_crash(seed);
            let store = open(&fs);
            assert!(written.iter().all(|(map, _)| store.contains(map.hash)), "call {call}");
            let whole = [1, 2].into_iter().filter_map(|it| store.read(&map(it).0).unwrap());
            assert_eq!(fs.list(Path::new("/maps")).unwrap_or_default().len(), whole.count());
        }
        if written.len() == 3 {
            return;
        }
    }
}

#[test]
fn a_damaged_file_is_not_returned_until_it_is_written_again() {
    let (fs, (map, content)) = (MemoryFs::new(), map(1));
    let store = open(&fs);
    store.pins().write(map.hash, &content).unwrap();
    fs.open(&Path::new("/maps").join(map.hash.to_string())).unwrap().write_at(&[3], 77).unwrap();
    assert_eq!(store.read(&map).unwrap(), None);
    store.pins().write(map.hash, &content).unwrap();
    assert_eq!(store.read(&map).unwrap(), Some(content));
}
