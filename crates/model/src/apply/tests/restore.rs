use super::*;
use crate::restore::revision_floor;
use crate::{FeatureMap, Restore, RestoreMode};

const NOW: u64 = 1_000;

/// Anchor 1 as another cluster had it.
fn backed_up(map: Option<&FeatureMap>) -> Anchor {
    Anchor {
        create_time: Timestamp(3),
        update_time: Timestamp(4),
        version: Version { incarnation: 2, revision: 70 },
        feature_map: map.map(FeatureMap::summary),
        ..anchor(1)
    }
}

fn restore(anchor: &Anchor, map: Option<&FeatureMap>, mode: RestoreMode) -> Write {
    Write::Restore(Box::new(Restore { anchor: anchor.clone(), map: map.cloned(), mode }))
}

#[test]
fn an_original_keeps_everything_and_later_versions_are_above_all_of_its_source() {
    let (mut shard, map) = (MemoryShard::new(), testing::feature_map(1, 9));
    let old = backed_up(Some(&map));
    shard.run(NOW, 1, restore(&old, Some(&map), RestoreMode::Original));
    assert_eq!((&*shard.anchors[&old.id], &shard.feature_maps[&old.id]), (&old, &map));
    assert_eq!((shard.state.anchors, shard.state.operations), (1, 0));
    assert_eq!(shard.state.bytes, shard.totals(KeyRange::FULL).unwrap().bytes);
    let changed = revision(&shard.run(NOW, 2, update(1, expiry(None), None)));
    assert!(revision_floor(Timestamp(NOW)) < changed);
    // From a cluster whose clock was ahead.
    let version = Version { incarnation: 1, revision: 1 << 40 };
    shard.run(NOW, 3, restore(&Anchor { version, ..anchor(2) }, None, RestoreMode::Original));
    assert!(1 << 40 < revision(&shard.run(NOW, 4, delete(2))));
}

#[test]
fn a_restore_replaces_only_the_version_that_it_names_and_its_retry_undoes_nothing() {
    let (mut shard, old) = (MemoryShard::new(), backed_up(None));
    shard.run(NOW, 1, create(1));
    let created = shard.anchors[&old.id].version;
    let map = Some(testing::feature_map(1, 9));
    shard.run(NOW, 2, Write::SetFeatureMap { id: old.id, map, if_version: None });
    let current = shard.anchors[&old.id].version;
    let mut run = |operation, mode| shard.run(NOW, operation, restore(&old, None, mode));
    assert_eq!(rejection(run(3, RestoreMode::IfMissing)), Rejection::AnchorExists);
    let mismatch = Rejection::VersionMismatch { current };
    assert_eq!(rejection(run(4, RestoreMode::Replace(created))), mismatch);
    let version =
        Version { incarnation: 1, revision: revision(&run(5, RestoreMode::Replace(current))) };
    assert!(current < version && shard.feature_maps.is_empty());
    assert_eq!(*shard.anchors[&old.id], Anchor { version, ..old.clone() });

    shard.run(NOW, 6, delete(1));
    let gone = shard.run(NOW, 7, restore(&old, None, RestoreMode::Replace(version)));
    assert_eq!(rejection(gone), Rejection::AnchorNotFound);
    let first = shard.run(NOW, 8, restore(&old, None, RestoreMode::IfMissing));
    shard.run(NOW, 9, delete(1));
    assert_eq!(shard.run(NOW, 8, restore(&old, None, RestoreMode::IfMissing)), first);
    assert!(shard.anchors.is_empty());
}

#[test]
fn an_expired_anchor_counts_as_missing_and_is_not_restored() {
    let (mut shard, old) = (MemoryShard::new(), backed_up(None));
    shard.run(NOW, 1, create(1));
    shard.run(NOW, 2, update(1, expiry(Some(NOW + 1)), None));
    let expired = Anchor { expire_time: Some(Timestamp(NOW + 1)), ..old.clone() };
    let refused = shard.run(NOW + 1, 3, restore(&expired, None, RestoreMode::IfMissing));
    assert_eq!(rejection(refused), Rejection::AlreadyExpired);
    shard.run(NOW + 1, 4, restore(&old, None, RestoreMode::IfMissing));
    assert_eq!((shard.anchors[&old.id].expire_time, shard.state.anchors), (None, 1));
}
