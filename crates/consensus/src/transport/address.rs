//! Decides which address this node takes for a peer: the catalog's when that changes, and the one in a
//! handshake unless the peer still answers at the known one.
//!
//! Not here: telling the other process that it is a copy (`host::copy_check`).

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use anchorhold_model::NodeId;
use anchorhold_proto::peer_v1::peer_client::PeerClient;
use anchorhold_proto::peer_v1::{LinkFrame, LinkMessage, PeerHello};
use prost::Message as _;

use super::Peers;
use crate::format::wire::MessageKind;

/// How long a node may take to say that it is there.
pub(crate) const ANSWER_MAX: Duration = Duration::from_secs(2);

impl Peers {
    /// Takes the catalog's address if that has changed. An unchanged one may be older than a handshake.
    pub(crate) fn set_registered_address(self: &Arc<Self>, node: NodeId, address: &str) {
        if self.get(node).is_some_and(|peer| *peer.place.registered.lock() == address) {
            return;
        }
        self.set_address(node, address);
        if let Some(peer) = self.get(node) {
            address.clone_into(&mut peer.place.registered.lock());
        }
    }

    /// Whether the address in a handshake is none, or does not differ from the known one.
    pub(crate) fn is_at(&self, node: NodeId, address: &str) -> bool {
        address.is_empty() || self.get(node).is_none_or(|it| **it.place.address.load() == address)
    }

    /// Takes the address that a peer announces.
    ///
    /// # Errors
    /// The known address, if another process answers there as that peer.
    pub(crate) async fn move_peer(
        self: &Arc<Self>,
        node: NodeId,
        wanted: &str,
    ) -> Result<(), String> {
        while let Some(peer) = self.get(node) {
            let moving = Arc::clone(&peer.place.moving).lock_owned().await;
            let known = String::clone(&peer.place.address.load());
            if known == wanted {
                break;
            }
            let (peers, wanted) = (Arc::clone(self), wanted.to_owned());
            // A task of its own: at a silent address it takes longer than the caller waits for a handshake.
            let check = tokio::spawn(async move {
                let _moving = moving;
                let answer = tokio::time::timeout(ANSWER_MAX, peers.hello_at(node, &known)).await;
                // Both addresses may lead to one process, as a name and its IP address do.
                if answer.ok().flatten().is_some_and(|hello| hello.address != wanted) {
                    return Err(known);
                }
                // Otherwise another address has become known meanwhile, and is asked next.
                if peers.is_at(node, &known) {
                    peers.set_address(node, &wanted);
                }
                Ok(())
            });
            match check.await {
                Ok(checked) => checked?,
                // The runtime shuts down, and drops the caller next.
                Err(_) => std::future::pending().await,
            }
        }
        Ok(())
    }

    /// Whether a caller announces an address at which another process answers as the same node. A peer that
    /// has restarted has no live link, so it does not wait for this.
    pub(crate) async fn is_clone(&self, caller: &PeerHello) -> bool {
        let node = NodeId(caller.node_id);
        let is_other = |id: u64| id != 0 && caller.process_id != 0 && id != caller.process_id;
        let is_in_doubt = self.get(node).is_some_and(|peer| {
            is_other(peer.place.process_id.load(Ordering::Relaxed))
                && peer.control.is_connected()
                && !peer.is_lost()
        });
        if !is_in_doubt || caller.address.is_empty() {
            return false;
        }
        let asked =
            tokio::time::timeout(ANSWER_MAX, Box::pin(self.hello_at(node, &caller.address)));
        asked.await.ok().flatten().is_some_and(|hello| is_other(hello.process_id))
    }

    /// The handshake of a node, if it accepts a link at `address`.
    async fn hello_at(&self, node: NodeId, address: &str) -> Option<PeerHello> {
        let mut client = PeerClient::new(self.dial.probe_channel(node, address).ok()?);
        // Without this node's address, which the other one might check in turn.
        let content = PeerHello { address: String::new(), ..self.hello(node) };
        let (kind, content) = (MessageKind::Hello.number(), content.encode_to_vec().into());
        let messages = vec![LinkMessage { kind, content, ..LinkMessage::default() }];
        let answers = client.link(tokio_stream::once(LinkFrame { messages })).await.ok()?;
        let first = answers.into_inner().message().await.ok()??.messages.into_iter().next()?;
        PeerHello::decode(first.content).ok()
    }
}
