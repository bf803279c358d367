//! The peer messages of earlier releases, which this build exchanges during an upgrade.

#[path = "../../../tests/releases/peer_messages.rs"]
mod peer_messages;

use anchorhold_model::catalog::CatalogCommand;
use serde::Serialize;
use serde::de::DeserializeOwned;

use self::peer_messages::{Recording, from_hex};
use crate::format::types::{Vote, log_id};
use crate::format::wire::{self, AppendMessage, MessageKind};
use crate::health::liveness::Delays;
use crate::host::{failover, initial_snapshot, membership, recovery, stale_copies};
use crate::replica::{map_fetch, network};
use crate::transport::CallKind;
use crate::transport::call::PeerCall;
use crate::worker::lift_fence::pair;
use crate::worker::{health_check, leader_poll};

fn message<T: Serialize + DeserializeOwned>(recording: &mut Recording, name: &str) {
    recording.check(name, |bytes| wire::decode::<T>("a sample", bytes), wire::encode);
}

/// Samples of calls are named by the number of their kind, less one.
fn call<C: PeerCall>(recording: &mut Recording) {
    message::<C>(recording, &format!("call {}", C::KIND.number() - 1));
    message::<C::Response>(recording, &format!("response {}", C::KIND.number() - 1));
}

#[test]
fn recorded_peer_messages_keep_their_bytes() {
    let mut all = Recording::new(concat!(
        include_str!("../../../tests/releases/5c42b09/consensus.tsv"),
        include_str!("../../../tests/releases/30087d7/consensus.tsv"),
        include_str!("../../../tests/releases/187d487/consensus.tsv"),
        include_str!("../../../tests/releases/faa8318/consensus.tsv"),
        include_str!("../../../tests/releases/0eb199f/consensus.tsv"),
        include_str!("../../../tests/releases/eb5b640/consensus.tsv"),
        include_str!("../../../tests/releases/c7ae13a/consensus.tsv")
    ));
    call::<CatalogCommand>(&mut all);
    call::<health_check::VitalsCall>(&mut all);
    call::<membership::MemberCall>(&mut all);
    call::<leader_poll::HeartbeatCall>(&mut all);
    call::<leader_poll::LeadsCall>(&mut all);
    call::<network::SnapshotHeldCall>(&mut all);
    call::<initial_snapshot::Seed>(&mut all);
    call::<failover::FailoverCall>(&mut all);
    call::<recovery::call::RecoveryCall>(&mut all);
    call::<pair::PairLogCall>(&mut all);
    message::<Delays>(&mut all, "Delays");
    message::<(Delays, u64)>(&mut all, "ProbeResponse");
    message::<wire::VoteMessage>(&mut all, "VoteMessage");
    message::<wire::VoteAnswer>(&mut all, "VoteAnswer");
    message::<wire::AppendAnswer>(&mut all, "AppendAnswer");
    message::<wire::TransferMessage>(&mut all, "TransferMessage");
    message::<wire::ReadIndexMessage>(&mut all, "ReadIndexMessage");
    message::<wire::ConfirmTermMessage>(&mut all, "ConfirmTermMessage");
    message::<wire::SnapshotHead>(&mut all, "SnapshotHead");
    message::<wire::WireVote>(&mut all, "WireVote");
    // Only releases before 0.5.0 needed these calls.
    all.assert_all_checked(&[
        "call 3",
        "response 3",
        "call 5",
        "response 5",
        "call 12",
        "response 12",
    ]);
}

#[test]
fn a_recorded_append_keeps_its_bytes() {
    // A blank, a normal and a membership entry.
    let bytes =
        from_hex("1500000002090301010102030102020303040103050303060a0001070702010201020201040205");
    let append = AppendMessage::decode(&bytes).unwrap();
    assert_eq!((append.to, append.session), (2, 9));
    let request = &append.request;
    assert_eq!(request.vote, Vote::new_committed(3, 1));
    assert_eq!(request.prev_log_id, Some(log_id(2, 3)));
    assert_eq!(request.leader_commit, Some(log_id(2, 2)));
    assert!(request.entries.iter().map(|entry| entry.log_id.index).eq(4..7));
    assert_eq!(append.encode(), bytes);
}

/// As 0.6.0 sends it. The response is the map's bare content, so this is no [`PeerCall`].
#[test]
fn a_recorded_map_fetch_keeps_its_bytes() {
    let bytes = from_hex(
        "707172737475767778797a7b7c7d7e7f808182838485868788898a8b8c8d8e8f80ea30f8acd19101",
    );
    let file = map_fetch::decode_call(&bytes).unwrap();
    assert!(file.hash.0.into_iter().eq(0x70_u8..0x90));
    assert_eq!((file.bytes, file.crc), (800_000, 0x1234_5678));
    assert_eq!(map_fetch::encode_call(&file), bytes);
    assert_eq!(CallKind::FetchMap.number(), 15);
}

#[test]
fn a_request_for_copies_and_its_answer_keep_their_bytes() {
    let bytes = from_hex("0105010901");
    let call: stale_copies::RangeCopiesCall = wire::decode("a sample", &bytes).unwrap();
    assert_eq!((call.ranges[0].start.0, call.ranges[0].end.unwrap().0, call.verify), (5, 9, true));
    assert_eq!(wire::encode(&call), bytes);
    let bytes = from_hex("000104020501090101070401080103020006e80701");
    let copies: <stale_copies::RangeCopiesCall as PeerCall>::Response =
        wire::decode("a sample", &bytes).unwrap();
    let copy = &copies.as_ref().unwrap()[0];
    assert_eq!((copy.node_id.0, copy.descriptor.epoch.version, copy.revision), (4, 3, 6));
    assert_eq!((copy.shard_time.0, copy.is_stale), (1_000, true));
    assert_eq!(wire::encode(&copies), bytes);
}

/// A new kind of call needs a sample in this file.
#[test]
fn only_recorded_kinds_of_calls_exist() {
    let numbers: Vec<u32> = (0..256).filter(|it| CallKind::from_number(*it).is_some()).collect();
    assert_eq!(numbers, [1, 2, 3, 5, 7, 8, 9, 10, 11, 12, 14, 15, 16]);
}

#[test]
fn link_messages_keep_their_numbers() {
    use MessageKind::*;
    let kinds = [Hello, Append, Vote, PreVote, TransferLeader, ReadIndex, Answer, Refused];
    assert_eq!(kinds.map(MessageKind::number), [1, 2, 3, 4, 5, 6, 7, 8]);
    assert_eq!([Probe, ConfirmTerm].map(MessageKind::number), [9, 10]);
}
