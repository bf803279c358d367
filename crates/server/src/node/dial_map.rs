//! Another address than the announced one, for some peers.
//!
//! Nodes announce one address to everybody. Where the way from here to a peer is another one (a
//! tunnel, an address translation, a proxy between any two nodes), `peer_dial` says so.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::Arc;

use anchorhold_consensus::Dial;
use anchorhold_consensus::seams::BoxFuture;
use anchorhold_model::NodeId;
use tonic::transport::Channel;

/// Dials what the map says, and the announced address where it says nothing.
pub(crate) struct DialMap {
    pub(crate) inner: Arc<dyn Dial>,
    /// From announced address to the one to dial, both `host:port`.
    pub(crate) addresses: BTreeMap<String, String>,
}

impl Dial for DialMap {
    fn channel(&self, peer: NodeId, announced: &str) -> Result<Channel, String> {
        let address = self.addresses.get(announced).map_or(announced, String::as_str);
        self.inner.channel(peer, address)
    }

    fn channels_to_all<'a>(
        &'a self,
        address: &'a str,
    ) -> BoxFuture<'a, Vec<(SocketAddr, Channel)>> {
        self.inner.channels_to_all(self.addresses.get(address).map_or(address, String::as_str))
    }

    fn unresolved(&self) -> Vec<String> {
        announced_as(&self.addresses, &self.inner.unresolved())
    }
}

/// The announced addresses for which one of `dialed` is dialed.
pub(super) fn announced_as(addresses: &BTreeMap<String, String>, dialed: &[String]) -> Vec<String> {
    let mapped = addresses.iter().filter(|&(_, to)| dialed.contains(to)).map(|(from, _)| from);
    let direct = dialed.iter().filter(|&address| !addresses.values().any(|to| to == address));
    mapped.chain(direct).cloned().collect()
}

#[cfg(test)]
mod tests {
    use parking_lot::Mutex;

    use super::*;

    #[derive(Default)]
    struct Noted(Mutex<Vec<String>>);

    impl Dial for Noted {
        fn channel(&self, _peer: NodeId, announced: &str) -> Result<Channel, String> {
            self.0.lock().push(announced.to_owned());
            Err("only noted".to_owned())
        }

        fn unresolved(&self) -> Vec<String> {
            self.0.lock().clone()
        }
    }

    #[test]
    fn only_mapped_addresses_are_replaced() {
        let noted = Arc::new(Noted::default());
        let addresses = BTreeMap::from([("b:1".to_owned(), "proxy:7".to_owned())]);
        let map = DialMap { inner: noted.clone(), addresses };
        for announced in ["b:1", "c:1"] {
            map.channel(NodeId(2), announced).unwrap_err();
        }
        assert_eq!(*noted.0.lock(), ["proxy:7", "c:1"]);
        assert_eq!(map.unresolved(), ["b:1", "c:1"]);
    }
}
