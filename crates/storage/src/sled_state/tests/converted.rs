//! States of format 3, written here as release 0.1.0 writes them.

use twox_hash::XxHash3_64;

use super::model::Stepped;
use super::*;
use crate::RenewableState;
use crate::state_store::conformance::Row;

/// Writes a short, a chunked and a filed row into `dir/current`, as checkpoint 7.
fn write_format_3(dir: &Path, seed: u64, harm: fn(&sled::Tree)) -> Vec<Row> {
    let (short, chunked, filed) = (value(seed, 100), value(seed, 3_000), value(seed, 20_000));
    let reference = |kind: u8, value: &[u8], place: &[u8]| {
        let length = u32::try_from(value.len()).unwrap().to_le_bytes();
        [&[kind][..], &length, &crc32c::crc32c(value).to_le_bytes(), place].concat()
    };
    let (paths, name) = (Paths::of_format_3(dir), files::FileName([9; 32]));
    fs::create_dir_all(&paths.values).unwrap();
    fs::write(paths.values.join(name.to_string()), &filed).unwrap();
    let db = open_raw(&paths.engine);
    let tree = db.open_tree("state").unwrap();
    let mut sum = 0_u64;
    for (key, stored) in [
        (b"\x01a", [&[0], &short[..]].concat()),
        (b"\x01b", reference(1, &chunked, &5_u64.to_le_bytes())),
        (b"\x01c", reference(2, &filed, &name.0)),
    ] {
        sum = sum.wrapping_add(XxHash3_64::oneshot_with_seed(XxHash3_64::oneshot(key), &stored));
        tree.insert(key, stored).unwrap();
    }
    for (number, chunk) in (0_u32..).zip(chunked.chunks(2_048)) {
        tree.insert([&[2][..], &5_u64.to_be_bytes(), &number.to_be_bytes()].concat(), chunk)
            .unwrap();
    }
    tree.insert(b"\x00sum", &sum.to_le_bytes()).unwrap();
    tree.insert(b"\x00checkpoint", &7_u64.to_le_bytes()).unwrap();
    harm(&tree);
    db.flush().unwrap();
    let marker = [&b"AHSTATE\0"[..], &3_u32.to_le_bytes(), &7_u64.to_le_bytes()].concat();
    fs::write(&paths.marker, [&marker[..], &crc32c::crc32c(&marker).to_le_bytes()].concat())
        .unwrap();
    vec![(b"a".to_vec(), short), (b"b".to_vec(), chunked), (b"c".to_vec(), filed)]
}

/// A converted state beside the old one is what a rollback leaves, and a crash during a conversion.
#[test]
fn an_old_state_is_converted_and_replaces_an_earlier_conversion() {
    let dir = temp();
    for seed in 0..2 {
        let expected = write_format_3(dir.path(), seed, |_| {});
        for _ in 0..2 {
            let (store, opened) = open(dir.path());
            assert_eq!(opened, Opened::Intact { checkpoint: 1 });
            assert!(rows(&store, b"", END) == expected);
            assert!(!dir.path().join("current").exists());
        }
        commit(&open(dir.path()).0, &[(b"stale", Some(b"after the rollback"))]);
    }
}

#[test]
fn an_old_state_is_found_where_its_compaction_left_it() {
    let dir = temp();
    store_with_rows(dir.path());
    let expected = write_format_3(&dir.path().join("renewed-1"), 1, |_| {});
    fs::write(dir.path().join("renewed-1/complete"), "").unwrap();
    let (state, _) = RenewableState::open(dir.path(), CONFIG).unwrap();
    assert!(rows(&state, b"", END) == expected);
}

#[test]
fn a_damaged_old_state_is_discarded() {
    type Harm = fn(&sled::Tree);
    let harms: [(&str, Harm); 3] = [
        ("older than others", |tree| drop(tree.remove(b"\x01a"))),
        ("does not fit its row", |tree| drop(tree.pop_max())),
        ("holds checkpoint 0, but 7", |tree| drop(tree.remove(b"\x00checkpoint"))),
    ];
    for (reason, harm) in harms {
        let dir = temp();
        store_with_rows(dir.path());
        write_format_3(dir.path(), 1, harm);
        assert_discarded_and_working(dir.path(), reason);
    }
}

#[test]
fn an_old_state_without_room_for_its_copy_is_discarded() {
    let dir = temp();
    write_format_3(dir.path(), 1, |_| {});
    let (old, new) = (Paths::of_format_3(dir.path()), Paths::new(dir.path()));
    let start = || {
        let (Stepped { store, .. }, _) = Stepped::open(dir.path(), Sizes::DEFAULT);
        store.set_full(true);
        Ok(store)
    };
    let (store, opened) = format3::convert(&old, &new, &RealFs, start).unwrap();
    assert!(matches!(&opened, Opened::Discarded { reason } if reason.contains("no room")));
    assert_eq!(rows(&store, b"", END), []);
    assert!(!old.content.exists());
}
