//! The node messages of earlier releases, which this build exchanges during an upgrade.

#[path = "../../../tests/releases/peer_messages.rs"]
mod peer_messages;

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
