//! Golden bytes of the records that this crate stores. They never change: users' disks hold them.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Debug;

use anchorhold_model::stored::Stored;
use anchorhold_model::{ClassId, KeyRange, NodeId, ShardDescriptor, ShardId, ShardState};

use super::pending_merges::Remains;
use super::pending_splits::Birth;
use super::snapshot::SnapshotContent;
use crate::format::header::{Header, normal_payload};
use crate::format::keys;
use crate::format::replica_record::{Birthplace, Card};
use crate::format::types::{EntryPayload, PeerNode};
use crate::format::wire::{self, WireMembership, WireStoredMembership};

fn hex(bytes: &[u8]) -> String {
    bytes.iter().map(|byte| format!("{byte:02x}")).collect()
}

#[track_caller]
fn check<T: Stored + PartialEq + Debug>(record: &T, golden: &str) {
    let bytes = wire::encode_stored(record);
    assert_eq!(hex(&bytes), golden);
    assert_eq!(&wire::decode_stored::<T>("a sample", &bytes).unwrap(), record);
}

const MEMBERSHIP: &str = "0202010201020201030204";
const DESCRIPTOR: &str = "0700000801818080808080400900020101010000";

fn membership() -> WireMembership {
    let nodes = BTreeMap::from([(1, PeerNode { node_id: 3 }), (2, PeerNode { node_id: 4 })]);
    WireMembership { configs: vec![BTreeSet::from([1, 2]), BTreeSet::from([2])], nodes }
}

fn descriptor() -> ShardDescriptor {
    ShardDescriptor::found(ShardId(7), KeyRange::FULL, ClassId(8), &[NodeId(9)])
}

#[test]
fn header_rows_and_snapshot_metadata_keep_their_bytes() {
    let membership = WireStoredMembership { log_id: Some((5, 6)), membership: membership() };
    let shard = Some(ShardState::new(descriptor()));
    let both = format!("010506{MEMBERSHIP}01{}0000000000000000{}", &DESCRIPTOR[..38], "00");
    check(&SnapshotContent { membership: membership.clone(), shard: shard.clone() }, &both);
    check(&Header { applied: Some((10, 11)), membership, shard }, &format!("010a0b{both}"));
}

#[test]
fn replica_records_and_pending_splits_and_merges_keep_their_bytes() {
    let place = Birthplace { parent: 3, index: 4 };
    let born_of = Some(place);
    let card = Card { replica_id: 1, made_at: 2, may_found: true, is_gone: false, born_of };
    check(&card, "01020100010304");
    let birth = Birth { parent: ShardId(1), child: descriptor(), place };
    check(&birth, &format!("01{}0304", &DESCRIPTOR[..38]));
    let remains: Remains = wire::decode_stored("a sample", &[1, 2, 3, 4, 5]).unwrap();
    let (source, target) = (remains.source(), remains.target());
    assert_eq!((source.shard, source.incarnation), (1, 2));
    assert_eq!((target.shard, target.incarnation, remains.index), (3, 4, 5));
    check(&remains, "0102030405");
}

#[test]
fn log_entries_keep_their_bytes() {
    let members = EntryPayload::Membership(membership().into_membership().unwrap());
    assert_eq!(hex(&wire::entry_content(&members)), format!("02{MEMBERSHIP}"));
    assert_eq!(hex(&wire::entry_content(&EntryPayload::Blank)), "00");
    assert_eq!(hex(&wire::entry_content(&EntryPayload::Normal(normal_payload(&[6])))), "0106");
}

#[test]
fn keys_of_the_state_keep_their_bytes() {
    let shard = ShardId(0x0102);
    let rows = [keys::header, keys::installing, keys::birth, keys::remains].map(|key| key(shard));
    let kinds = ["00", "01", "03", "04"].map(|kind| format!("010000000000000102{kind}"));
    assert_eq!(rows.map(|key| hex(&key)), kinds);
    assert_eq!(hex(&keys::content_prefix(ShardId::CATALOG)), "01000000000000000002");
    assert_eq!(hex(&keys::record(&[0xff])), "02ff");
}
