//! Samples of what a shard stores. Fields of one type have different values, so that a swap shows.

use expect_test::expect_file;

use super::Golden;
use crate::{
    Accuracy, Alias, AliasClaim, AliasOutcome, AliasStep, Anchor, AnchorPatch, ClassId, Command,
    Entry, Epoch, Frozen, Key, KeyRange, MergeStep, Merged, Merging, NodeId, OperationRecord,
    Outcome, Rejection, Replica, ReplicaId, ReplicaRole, RequestId, RestoreMode, ShardDescriptor,
    ShardId, ShardState, Stamp, Timestamp, Version, Write, row, testing,
};

pub(super) const EPOCH: Epoch = Epoch { incarnation: 1, version: 2, conf_version: 3 };
const VERSION: Version = Version { incarnation: 4, revision: 5 };
const MERGE: RequestId = RequestId(6);

pub(super) fn descriptor() -> ShardDescriptor {
    let role = ReplicaRole::Learner;
    ShardDescriptor {
        shard_id: ShardId(7),
        range: KeyRange { start: Key(8), end: Some(Key(9)) },
        class: ClassId(10),
        replicas: vec![Replica { replica_id: ReplicaId(11), node_id: NodeId(12), role }],
        next_replica: 13,
        epoch: EPOCH,
        founded_at: 14,
    }
}

fn state() -> ShardState {
    ShardState {
        descriptor: descriptor(),
        revision: 15,
        shard_time: Timestamp(16),
        anchors: 17,
        bytes: 18,
        operations: 19,
        retired: true,
        merging: Some(Merging::Awaits { merge: MERGE, source: ShardId(20) }),
        absorbed: vec![RequestId(21)],
        forgone: vec![RequestId(22)],
    }
}

fn anchor() -> Anchor {
    Anchor {
        id: testing::anchor(1).id,
        pose: testing::geo(47.5, 8.25),
        accuracy: Accuracy { horizontal_m: Some(1.5), vertical_m: Some(2.5) },
        properties: [("name".to_owned(), "door".to_owned())].into(),
        tags: ["exit".to_owned()].into(),
        expire_time: Some(Timestamp(23)),
        create_time: Timestamp(24),
        update_time: Timestamp(25),
        creator: "phone".to_owned(),
        quality: Some(0.5),
        version: VERSION,
        created_by: Some(testing::operation(9)),
        feature_map: Some(testing::feature_map(7, 3).summary()),
        alias: None,
        audience: [].into(),
        links: Vec::new(),
        map_quality: None,
    }
}

fn alias() -> Alias {
    "door-7".parse().unwrap()
}

fn claim() -> AliasClaim {
    let (anchor, operation) = (anchor().id, testing::operation(9));
    AliasClaim { anchor, operation, write_before: Timestamp(26), version: VERSION }
}

/// The bytes of the samples include the hash that makes a slot.
fn alias_steps() -> Vec<AliasStep> {
    let (slot, anchor) = (alias().slot(testing::ACCOUNT), anchor().id);
    vec![
        AliasStep::Claim { slot, anchor, write_before: Timestamp(26), replaces: Some(VERSION) },
        AliasStep::Check { slot, claim: claim() },
        AliasStep::Release { slot, version: VERSION },
        AliasStep::Pin { slot },
        AliasStep::PinUpsert { slot, digest: 7, anchor: Some(anchor) },
        AliasStep::Abandon { anchor },
    ]
}

fn writes() -> Vec<Write> {
    let Anchor { id, pose, accuracy, properties, tags, expire_time, quality, .. } = anchor();
    let patch = AnchorPatch {
        pose: Some(pose),
        accuracy: Some(accuracy),
        properties: Some(properties.to_map()),
        tags: Some(tags.to_set()),
        expire_time: Some(expire_time),
        quality: Some(quality),
    };
    let if_version = Some(VERSION);
    vec![
        Write::Create(Box::new(anchor())),
        Write::Update { id, patch: Box::new(patch), if_version },
        Write::Delete { id, if_version },
        Write::Tick,
        Write::Retire { only_asks: true },
        Write::Sweep { anchors: vec![id], operations: vec![(id, testing::operation(9))] },
        Write::PrepareSplit { at: Key(1) },
        Write::Split { at: Key(1), child: ShardId(2) },
        Write::Merge(MergeStep::Forgo { merge: MERGE }),
        Write::SetFeatureMap { id, map: Some(testing::feature_map(7, 3)), if_version },
        Write::Incarnate { incarnation: 2 },
        Write::Edit { id, patch: Box::default(), edits: edits()[..4].to_vec(), if_version },
        Write::Alias(AliasStep::Pin { slot: id }),
        Write::Claimed { id, write_before: Timestamp(26), write: Box::new(Write::Tick) },
        Write::Restore(Box::new(crate::Restore {
            anchor: anchor(),
            map: Some(testing::feature_map(7, 3)),
            mode: RestoreMode::IfMissing,
        })),
        Write::Tick.guarded(id, guard()),
        testing::create_mapped(
            Anchor { links: vec![link()], ..anchor() },
            testing::feature_map(7, 3),
        ),
        Write::SetHostedMap {
            id,
            map: testing::feature_map(7, 3),
            quality: crate::MapQuality { landmarks: 7, view_arc_deg: 30 },
            if_version,
        },
        Write::Erase { id, version: crate::Version { incarnation: 4, revision: 5 } },
    ]
}

fn link() -> crate::Link {
    let orientation = anchorhold_geometry::Orientation::IDENTITY;
    crate::Link { target: testing::anchor(2).id, position_m: [1.0, 2.0, 3.0], orientation }
}

fn guard() -> crate::Guard {
    let center = anchorhold_geometry::GeoPoint::new(47.5, 8.25, 0.0).unwrap();
    crate::Guard {
        space: Some(crate::Space::Local(3)),
        circle: Some((center, anchorhold_geometry::Meters::new(50.0).unwrap())),
        creator: Some("phone".to_owned()),
        viewer: crate::Viewer::default(),
    }
}

fn edits() -> Vec<crate::FieldEdit> {
    use crate::FieldEdit;
    let from = testing::local(3, 1.0, 2.0);
    vec![
        FieldEdit::Property { key: "name".to_owned(), value: Some("door".to_owned()) },
        FieldEdit::HorizontalAccuracy(Some(1.5)),
        FieldEdit::VerticalAccuracy(None),
        FieldEdit::Pose { from, axes: [true, false, true], orientation: false, names_space: true },
        FieldEdit::Audience(["creator".to_owned()].into()),
        FieldEdit::Links(vec![link()]),
    ]
}

fn outcomes() -> Vec<Outcome> {
    let child = Box::new(ShardDescriptor { shard_id: ShardId(1), ..descriptor() });
    vec![
        Outcome::Written { version: VERSION, time: Timestamp(1), anchor: Some(anchor().into()) },
        Outcome::Deleted { version: VERSION },
        Outcome::Ticked,
        Outcome::Retired { revision: 1 },
        Outcome::Swept { anchors: 1, operations: 2 },
        Outcome::Rejected(Rejection::AnchorExists),
        Outcome::SplitPrepared,
        Outcome::Split { parent: Box::new(descriptor()), child },
        Outcome::Merged(Merged::Forgone),
        Outcome::Alias(AliasOutcome::Released),
    ]
}

fn rejections() -> Vec<Rejection> {
    vec![
        Rejection::StaleEpoch { descriptor: Box::new(descriptor()) },
        Rejection::AnchorNotFound,
        Rejection::AnchorExists,
        Rejection::VersionMismatch { current: VERSION },
        Rejection::RequestIdReused,
        Rejection::OperationsFull { operations: 1 },
        Rejection::Retired,
        Rejection::NotEmpty { anchors: 1, operations: 2 },
        Rejection::DriftTooFar { distance_m: 101.0 },
        Rejection::SpaceChanged,
        Rejection::AlreadyExpired,
        Rejection::InvalidSplit,
        Rejection::Merging,
        Rejection::InvalidMerge,
        Rejection::FeatureMapNotFound,
        Rejection::PropertiesTooLarge { entries: 65, bytes: 2 },
        Rejection::ClaimExpired { shard_time: Timestamp(1) },
        Rejection::OutsideScope,
        Rejection::NotCreator,
        Rejection::AudienceOfOther,
        Rejection::InvalidLink { target: link().target },
        Rejection::Abandoned,
    ]
}

#[test]
fn stored_bytes_of_a_shard_do_not_change() {
    let mut golden = Golden::default();
    golden.record("Anchor", &anchor());
    let outcome = Outcome::Ticked;
    golden.record(
        "OperationRecord",
        &OperationRecord { time: Timestamp(1), write_digest: 2, outcome },
    );
    golden.bytes("FeatureMap", &row::encode_feature_map(&testing::feature_map(7, 3)));
    golden.record("ShardState", &state());
    let command = Command { operation: testing::operation(9), epoch: EPOCH, write: Write::Tick };
    golden.record("Entry", &Entry { stamp: Stamp { time: Timestamp(4) }, commands: vec![command] });
    golden.variants(&[testing::geo(47.5, 8.25), testing::local(3, 1.0, 2.0)]);
    golden.variants(&[ReplicaRole::Voter, ReplicaRole::Learner]);
    golden.variants(&[
        Merging::Awaits { merge: MERGE, source: ShardId(1) },
        Merging::Frozen { merge: MERGE, target: ShardId(1) },
    ]);
    golden.variants(&writes());
    let source = Box::new(Frozen { state: state(), term: 1, index: 2 });
    golden.variants(&[
        MergeStep::Await { merge: MERGE, source: ShardId(1) },
        MergeStep::Freeze { merge: MERGE, target: ShardId(1) },
        MergeStep::Absorb { merge: MERGE, source, conf_version: 3 },
        MergeStep::Forgo { merge: MERGE },
        MergeStep::Thaw { merge: MERGE },
    ]);
    golden.variants(&outcomes());
    let absorbed = Merged::Absorbed { descriptor: Box::new(descriptor()) };
    golden.variants(&[Merged::Ready, absorbed, Merged::Forgone]);
    golden.variants(&rejections());
    golden.variants(&edits());
    golden.record("Anchor+alias", &Anchor { alias: Some(alias()), ..anchor() });
    golden.record("AliasClaim", &claim());
    golden.variants(&alias_steps());
    golden.variants(&[
        AliasOutcome::Claimed(VERSION),
        AliasOutcome::Taken(claim()),
        AliasOutcome::Checked { is_held: true, is_pending: false },
        AliasOutcome::Released,
        AliasOutcome::Pinned(Some(anchor().id)),
    ]);
    golden.variants(&[
        RestoreMode::Original,
        RestoreMode::IfMissing,
        RestoreMode::Replace(VERSION),
    ]);
    golden.variants(&[crate::Space::Earth, crate::Space::Local(3)]);
    let audience = ["group:red".to_owned()].into();
    golden.record("Anchor+audience", &Anchor { alias: Some(alias()), audience, ..anchor() });
    let viewer = crate::Viewer { subject: "bob".to_owned(), groups: ["red".to_owned()].into() };
    let write = Write::Tick.guarded(anchor().id, crate::Guard { viewer, ..guard() });
    let commands = vec![Command { operation: testing::operation(9), epoch: EPOCH, write }];
    golden.record("Entry+viewer", &Entry { stamp: Stamp { time: Timestamp(4) }, commands });
    expect_file!["shard.txt"].assert_eq(&golden.0);
}
