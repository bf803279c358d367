//! The node messages of earlier releases, which this build exchanges during an upgrade.

#[path = "../../../tests/releases/peer_messages.rs"]
mod peer_messages;

use std::collections::BTreeSet;

use prost_reflect::{DescriptorPool, MessageDescriptor, MethodDescriptor};

use self::peer_messages::Recording;
use crate::protocol::{NodeReply, NodeRequest, decode, encode};

#[test]
fn recorded_node_messages_keep_their_bytes() {
    let mut all = Recording::new(concat!(
        include_str!("../../../tests/releases/5c42b09/server.tsv"),
        include_str!("../../../tests/releases/30087d7/server.tsv"),
        include_str!("../../../tests/releases/187d487/server.tsv"),
        include_str!("../../../tests/releases/faa8318/server.tsv"),
        include_str!("../../../tests/releases/0eb199f/server.tsv"),
        include_str!("../../../tests/releases/eb5b640/server.tsv"),
        include_str!("../../../tests/releases/c7ae13a/server.tsv"),
        include_str!("../../../tests/releases/dc38d13/server.tsv")
    ));
    all.check("NodeRequest", decode::<NodeRequest>, |message| encode(message).unwrap());
    all.check("NodeReply", decode::<NodeReply>, |message| encode(message).unwrap());
    all.check("Outcome", decode::<anchorhold_model::Outcome>, |message| encode(message).unwrap());
    all.assert_all_checked(&[]);
}

/// The messages that the requests, or the responses, of a release can hold.
fn reachable(
    pool: &DescriptorPool,
    root: fn(&MethodDescriptor) -> MessageDescriptor,
) -> BTreeSet<String> {
    let services = pool.services().filter(|it| it.package_name() != "anchorhold.peer.v1");
    let mut open: Vec<_> =
        services.flat_map(|it| Vec::from_iter(it.methods().map(|it| root(&it)))).collect();
    let mut names = BTreeSet::new();
    while let Some(message) = open.pop() {
        if names.insert(message.full_name().to_owned()) {
            open.extend(message.fields().filter_map(|it| it.kind().as_message().cloned()));
        }
    }
    names
}

/// A JSON client may send a part of a response back to any node, and a node refuses a field that it does not
/// know. So a new field of such a message needs presence: unset, it is not written.
#[test]
fn no_json_response_has_a_field_that_the_previous_release_refuses_in_a_request() {
    let path =
        concat!(env!("CARGO_MANIFEST_DIR"), "/../../tests/releases/dc38d13/descriptor.binpb");
    let release = DescriptorPool::decode(&std::fs::read(path).unwrap()[..]).unwrap();
    let ours = DescriptorPool::decode(anchorhold_proto::FILE_DESCRIPTOR_SET).unwrap();
    let sent = reachable(&ours, MethodDescriptor::output);
    let mut refused = Vec::new();
    for name in reachable(&release, MethodDescriptor::input).intersection(&sent) {
        let theirs = release.get_message_by_name(name).unwrap();
        for field in ours.get_message_by_name(name).unwrap().fields() {
            if !field.supports_presence() && theirs.get_field(field.number()).is_none() {
                refused.push(field.full_name().to_owned());
            }
        }
    }
    assert_eq!(refused, [""; 0]);
}
