//! The links between this node and its peers.
//!
//! Per peer there are two streams, each on a connection of its own: control (heartbeats, votes,
//! read indexes, the catalog's entries) and data (all other entries).
//! Snapshots, calls and what is passed on for clients use further
//! connections: on one of them a short answer waits until all before it has gone. The first
//! message each way is the handshake; a peer of another cluster or another format, one that
//! expected somebody else at this address, or one behind a failover's fence, is refused.
//!
//! Frames carry messages of many groups: everything that waits goes out together. Idle heartbeats
//! may wait up to `HOLD` so that those of all groups share a frame. Queues are bounded; when one
//! is full, or the link is down, a question fails at once.

pub(crate) mod address;
pub(crate) mod call;
mod channel;
pub(crate) mod fencing;
pub(crate) mod liveness;
pub(crate) mod receipt;
pub(crate) mod rejection;
pub(crate) mod stamp;
pub(crate) mod stream;
pub(crate) mod timeout;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU32, AtomicU64, Ordering};
use std::time::Duration;

use anchorhold_model::NodeId;
use anchorhold_proto::peer_v1::peer_client::PeerClient;
use anchorhold_proto::peer_v1::{CallRequest, PeerHello, ProtocolRange};
use anchorhold_proto::{Reason, SendGate, reason_of};
use arc_swap::ArcSwap;
use bytes::Bytes;
use parking_lot::{Mutex, RwLock};
use prost::Message as _;
use tokio::sync::Notify;
use tonic::Status;
use tonic::transport::Channel;

use crate::config::Identity;
use crate::error::CallError;
use crate::format::protocol;
use crate::health::liveness::Verdict;
use crate::seams::Dial;
use crate::transport::channel::ChannelSlot;
use crate::transport::fencing::{Fencing, Permit};
use crate::transport::liveness::Liveness;
use crate::transport::rejection::{Belonging, FAILOVERS};
use crate::transport::stamp::Stamp;
use crate::transport::timeout::PeerTimeout;

use stream::{LinkStream, StreamClass};

/// Longest wait of an idle heartbeat for company.
const HOLD: Duration = Duration::from_millis(10);

/// Largest message on a link, in bytes.
pub const MESSAGE_BYTES_MAX: usize = 64 << 20;

/// Why work for a peer was given up.
pub(crate) const FENCED_OFF: &str = "a region failover has fenced the peer off from this node";

/// All peers of this node.
pub(crate) struct Peers {
    identity: Identity,
    own_address: String,
    pub(crate) process_id: u64,
    dial: Arc<dyn Dial>,
    messages_max: usize,
    peers: RwLock<BTreeMap<NodeId, Arc<Peer>>>,
    /// Told when the verdict on a peer changes, or whether it refuses connections.
    changed: Notify,
    /// What they say of this node.
    pub(crate) belonging: Belonging,
    /// Which of them this node may talk to.
    pub(crate) fencing: Fencing,
    /// Which formats this node may send them.
    pub(crate) stamp: Stamp,
    /// Nodes whose protocol mismatch has been logged.
    incompatible: Mutex<BTreeSet<NodeId>>,
}

/// Who a peer is and where it can be reached now.
pub(crate) struct Place {
    node_id: NodeId,
    address: ArcSwap<String>,
    /// Its address in the catalog, when that was last read.
    registered: Mutex<String>,
    /// The process that last accepted a link at `address`; 0 if it named none.
    process_id: AtomicU64,
    /// Held while it is asked at `address` because it has announced another one.
    moving: Arc<tokio::sync::Mutex<()>>,
    /// Whether its host refused the last attempt to connect: its process has ended.
    refuses: AtomicBool,
    /// The protocol version agreed in its last handshake; 0 before the first.
    protocol: AtomicU32,
    liveness: Arc<Liveness>,
}

impl Place {
    /// A fresh channel to the peer as it is announced now.
    fn dial(&self, dial: &dyn Dial) -> Result<Channel, String> {
        dial.channel(self.node_id, &self.address.load())
    }
}

/// One peer and the links to it.
pub(crate) struct Peer {
    place: Arc<Place>,
    pub(crate) control: LinkStream,
    pub(crate) data: LinkStream,
    calls: ChannelSlot,
    /// Of calls for clients.
    forwards: ChannelSlot,
    /// Of snapshots.
    bulk: ChannelSlot,
}

impl Peers {
    pub(crate) fn new(
        identity: Identity,
        own_address: String,
        dial: Arc<dyn Dial>,
        messages_max: usize,
        fencing: Fencing,
        stamp: Stamp,
        process_id: u64,
    ) -> Arc<Self> {
        Arc::new(Self {
            identity,
            own_address,
            process_id,
            dial,
            messages_max,
            peers: RwLock::default(),
            changed: Notify::new(),
            belonging: Belonging::default(),
            fencing,
            stamp,
            incompatible: Mutex::default(),
        })
    }

    /// The handshake that this node sends to a peer.
    pub(crate) fn hello(&self, target: NodeId) -> PeerHello {
        let (region, failovers) = self.fencing.to_wire();
        PeerHello {
            cluster_id: Bytes::copy_from_slice(&self.identity.cluster_id.to_be_bytes()),
            cluster_epoch: u32::from(self.identity.cluster_epoch),
            node_id: self.identity.node_id.0,
            target_node_id: target.0,
            format_version: 0,
            address: self.own_address.clone(),
            protocol: Some(self.stamp.range()),
            region,
            failovers,
            process_id: self.process_id,
            ..PeerHello::default()
        }
    }

    /// Checks a peer's handshake, stores its failover records and its format stamp, and notes where
    /// that peer lives. The address of a caller must have passed [`Self::move_peer`].
    ///
    /// # Errors
    /// Which field does not fit.
    pub(crate) fn check_hello(self: &Arc<Self>, hello: &PeerHello) -> Result<Permit, String> {
        if hello.cluster_id != self.identity.cluster_id.to_be_bytes()[..] {
            return Err("the peer belongs to another cluster".into());
        }
        let version = protocol::negotiate(self.stamp.range(), hello.protocol).map_err(|error| {
            let node = NodeId(hello.node_id);
            if self.incompatible.lock().insert(node) {
                tracing::error!(%node, address = hello.address, "refusing a peer: {error}");
            }
            error.to_string()
        })?;
        if hello.target_node_id != self.identity.node_id.0 {
            return Err(format!(
                "the peer looks for node {}, this is node {}",
                hello.target_node_id, self.identity.node_id.0
            ));
        }
        let node = NodeId(hello.node_id);
        if node == self.identity.node_id {
            return Err("the peer claims this node's own id".into());
        }
        let admitted = self.fencing.admit(node, &hello.region, &hello.failovers);
        admitted.map_err(|refusal| refusal.to_string())?;
        self.raise_stamp(hello.protocol.map_or(0, |range| range.min))?;
        // Taken after the stamp is raised, which outdates all permits.
        let permit = self.fencing.permit(node).map_err(|excluded| excluded.to_string())?;
        if !hello.address.is_empty() {
            self.set_address(node, &hello.address);
        }
        if let Some(peer) = self.get(node) {
            peer.place.protocol.store(version, Ordering::Relaxed);
        }
        Ok(permit)
    }

    /// Raises this node's format stamp and closes all links, whose next handshakes pass it on.
    ///
    /// # Errors
    /// If the stamp cannot be saved.
    pub(crate) fn raise_stamp(&self, version: u32) -> Result<(), String> {
        if self.stamp.raise(version)? {
            self.fencing.close_links();
        }
        Ok(())
    }

    /// Checks the encoded handshake with which a peer answered.
    ///
    /// # Errors
    /// Which field does not fit.
    fn check_answer(self: &Arc<Self>, hello: &[u8]) -> Result<(), String> {
        let hello = PeerHello::decode(hello).map_err(|_| "the handshake is damaged")?;
        self.check_hello(&hello)?;
        if let Some(peer) = self.get(NodeId(hello.node_id)) {
            peer.place.process_id.store(hello.process_id, Ordering::Relaxed);
        }
        Ok(())
    }

    /// This node's encoded handshake, if it has failover records to pass on.
    pub(crate) fn hello_with_failovers(&self, target: NodeId) -> Option<Bytes> {
        let has_records = !self.fencing.records().is_empty();
        has_records.then(|| self.hello(target).encode_to_vec().into())
    }

    /// This node's encoded handshake for the response to a call, if the caller has to learn from it.
    pub(crate) fn hello_in_reply(&self, caller: &PeerHello) -> Option<Bytes> {
        let target = NodeId(caller.node_id);
        if caller.protocol.is_some_and(|range| range.min < self.stamp.version()) {
            return Some(self.hello(target).encode_to_vec().into());
        }
        self.hello_with_failovers(target)
    }

    /// Takes in why a peer has refused this node, and the failover records that it sent along.
    fn heed(&self, address: &str, refusal: &Status) {
        self.belonging.heed_peer(address, refusal);
        let hello = refusal.details().strip_prefix(FAILOVERS).map(PeerHello::decode);
        if let Some(Ok(hello)) = hello {
            self.learn_failovers(&hello);
        }
    }

    /// Stores the records of a node of this cluster, unless this node's own records exclude it.
    fn learn_failovers(&self, hello: &PeerHello) {
        if hello.cluster_id == self.identity.cluster_id.to_be_bytes()[..] {
            drop(self.fencing.admit(NodeId(hello.node_id), &hello.region, &hello.failovers));
        }
    }

    /// The protocol version agreed with a node; `None` if it has not been heard since this start.
    pub(crate) fn protocol(&self, node: NodeId) -> Option<u32> {
        if node == self.identity.node_id {
            return Some(protocol::SUPPORTED.max);
        }
        Some(self.get(node)?.place.protocol.load(Ordering::Relaxed)).filter(|version| *version != 0)
    }

    /// Notes where a peer can be reached.
    pub(crate) fn set_address(self: &Arc<Self>, node: NodeId, address: &str) {
        if node == self.identity.node_id || address.is_empty() {
            return;
        }
        if let Some(peer) = self.get(node) {
            if **peer.place.address.load() != address {
                peer.place.address.store(Arc::new(address.to_owned()));
            }
            return;
        }
        let mut peers = self.peers.write();
        peers.entry(node).or_insert_with(|| {
            let address = ArcSwap::from_pointee(address.to_owned());
            let refuses = AtomicBool::new(false);
            let (protocol, liveness) = (0.into(), Arc::default());
            let (node_id, (registered, process_id, moving)) = (node, Default::default());
            let place = Place {
                node_id,
                address,
                registered,
                process_id,
                moving,
                refuses,
                protocol,
                liveness,
            };
            let place = Arc::new(place);
            let stream =
                |class| LinkStream::start(self.clone(), place.clone(), class, self.messages_max);
            Arc::new(Peer {
                control: stream(StreamClass::Control),
                data: stream(StreamClass::Data),
                place,
                calls: ChannelSlot::default(),
                forwards: ChannelSlot::default(),
                bulk: ChannelSlot::default(),
            })
        });
    }

    /// Ends the links to a peer, until it says again where it can be reached.
    pub(crate) fn forget(&self, node: NodeId) {
        self.peers.write().remove(&node);
    }

    pub(crate) fn get(&self, node: NodeId) -> Option<Arc<Peer>> {
        self.peers.read().get(&node).cloned()
    }

    /// Notes how an attempt to connect to a peer went.
    fn note_refusal(&self, place: &Place, refuses: bool) {
        if place.refuses.swap(refuses, Ordering::AcqRel) != refuses {
            self.changed.notify_one();
        }
    }

    /// Whether a peer refuses connections.
    pub(crate) fn refuses(&self, node: NodeId) -> bool {
        self.get(node).is_some_and(|peer| peer.refuses())
    }

    /// All known peers.
    pub(crate) fn all(&self) -> BTreeMap<NodeId, Arc<Peer>> {
        self.peers.read().clone()
    }

    /// All known peers and their addresses.
    pub(crate) fn addresses(&self) -> Vec<(NodeId, String)> {
        let peers = self.peers.read();
        peers.iter().map(|(id, peer)| (*id, String::clone(&peer.place.address.load()))).collect()
    }

    /// One question to a peer outside any group.
    pub(crate) async fn call(
        &self,
        node: NodeId,
        kind: CallKind,
        content: Bytes,
        timeout: impl Into<PeerTimeout>,
    ) -> Result<Bytes, CallError> {
        self.call_over(|peer| &peer.calls, node, kind, content, Wait::For(timeout.into())).await
    }

    /// One question to a peer's server for a client. However much clients send and are sent, it keeps no
    /// other call waiting: a peer that is silent for long is given up.
    pub(crate) async fn forward(
        &self,
        node: NodeId,
        content: Bytes,
        wait: Wait,
    ) -> Result<Bytes, CallError> {
        self.call_over(|peer| &peer.forwards, node, CallKind::Server, content, wait).await
    }

    /// A call with a large response, on the connection for snapshots.
    pub(crate) async fn call_bulk(
        &self,
        node: NodeId,
        kind: CallKind,
        content: Bytes,
        timeout: Duration,
    ) -> Result<Bytes, CallError> {
        self.call_over(|peer| &peer.bulk, node, kind, content, Wait::For(timeout.into())).await
    }

    /// Asks a peer which protocol versions it offers now.
    ///
    /// # Errors
    /// Why it did not say.
    pub(crate) async fn ask_range(
        &self,
        node: NodeId,
        timeout: PeerTimeout,
    ) -> Result<ProtocolRange, String> {
        let peer = self.get(node).ok_or("its address is not known")?;
        let mut client = PeerClient::new(peer.calls.get(&peer.place, &*self.dial)?);
        let range = std::pin::pin!(client.get_protocol(self.stamp.range()));
        let range = timeout.run(peer.liveness(), range).await?;
        Ok(range.map_err(|status| status.message().to_owned())?.into_inner())
    }

    async fn call_over(
        &self,
        slot: fn(&Peer) -> &ChannelSlot,
        node: NodeId,
        kind: CallKind,
        content: Bytes,
        wait: Wait,
    ) -> Result<Bytes, CallError> {
        let (Wait::For(timeout) | Wait::UnlessSuspected(timeout)) = wait;
        let gives_up = matches!(wait, Wait::UnlessSuspected(_));
        let unreachable =
            |sent, reason: String| CallError::Unreachable { node: node.0, sent, reason };
        let peer = self.get(node).ok_or(CallError::UnknownNode { node: node.0 })?;
        let permit = self.fencing.permit(node).map_err(|e| unreachable(false, e.to_string()))?;
        let channel =
            slot(&peer).get(&peer.place, &*self.dial).map_err(|e| unreachable(false, e))?;
        let gate = SendGate::default();
        let mut client = PeerClient::new(gate.channel(channel))
            .max_decoding_message_size(MESSAGE_BYTES_MAX)
            .max_encoding_message_size(MESSAGE_BYTES_MAX);
        let mut request = tonic::Request::new(CallRequest {
            hello: self.hello(node).encode_to_vec().into(),
            kind: kind.number(),
            content,
        });
        request.set_timeout(timeout.max);
        let answer = permit.unless_revoked(async {
            let response = std::pin::pin!(client.call(request));
            tokio::select! {
                biased;
                answer = timeout.run(peer.liveness(), response) => answer,
                reason = peer.liveness().until_broken() => Err(reason),
                () = peer.liveness().until(Verdict::Suspected), if gives_up => {
                    Err("the node is silent".to_owned())
                }
            }
        });
        match answer.await.ok_or_else(|| unreachable(true, FENCED_OFF.to_owned()))? {
            Ok(Ok(reply)) => {
                peer.liveness().note_heard();
                slot(&peer).note_response();
                let reply = reply.into_inner();
                if !reply.hello.is_empty() {
                    let hello = PeerHello::decode(reply.hello);
                    let hello = hello.map_err(|e| unreachable(true, e.to_string()))?;
                    self.learn_failovers(&hello);
                    self.fencing.permit(node).map_err(|e| unreachable(true, e.to_string()))?;
                    let stamp = hello.protocol.map_or(0, |range| range.min);
                    self.raise_stamp(stamp).map_err(|e| unreachable(true, e))?;
                }
                Ok(reply.content)
            }
            Ok(Err(status)) => {
                self.heed(&peer.place.address.load(), &status);
                // A port that requires TLS passes no plaintext call on.
                let sent = !gate.cancel() && reason_of(&status) != Some(Reason::TlsRequired);
                Err(unreachable(sent, status.message().to_owned()))
            }
            Err(reason) => Err(unreachable(!gate.cancel(), reason)),
        }
    }
}

/// How long a call waits for its response.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Wait {
    /// So long.
    For(PeerTimeout),
    /// So long, or until the peer is suspected.
    UnlessSuspected(PeerTimeout),
}

/// What a call asks.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum CallKind {
    /// For the server's `CallHandler`.
    Server,
    /// A catalog command, to be proposed by the catalog's leader.
    Catalog,
    /// How the node is.
    Vitals,
    /// What a shard's leader wants of a replica that is none yet, or no more.
    Member,
    /// That the node's leaders of some shards send a heartbeat.
    Rouse,
    /// Which of some shards are led by this node's replicas.
    Leads,
    /// How much of a snapshot a broken transfer has left on the node.
    SnapshotHeld,
    /// That a replica sends its snapshot to another node.
    SendSnapshot,
    /// A step of a region failover.
    Failover,
    /// What a recovery from a lost quorum needs beyond a failover.
    Recovery,
    /// Where the log of the other of two voters ends.
    PairLog,
    /// The content of a feature map.
    FetchMap,
    /// The node's copies of some keys.
    RangeCopies,
}

impl CallKind {
    const ALL: [Self; 13] = [
        Self::Server,
        Self::Catalog,
        Self::Vitals,
        Self::Member,
        Self::Rouse,
        Self::Leads,
        Self::SnapshotHeld,
        Self::SendSnapshot,
        Self::Failover,
        Self::Recovery,
        Self::PairLog,
        Self::FetchMap,
        Self::RangeCopies,
    ];

    pub(crate) fn number(self) -> u32 {
        match self {
            Self::Server => 1,
            Self::Catalog => 2,
            Self::Vitals => 3,
            // 4, 6 and 13 are retired.
            Self::Member => 5,
            Self::Rouse => 7,
            Self::Leads => 8,
            Self::SnapshotHeld => 9,
            Self::SendSnapshot => 10,
            Self::Failover => 11,
            Self::Recovery => 12,
            Self::PairLog => 14,
            Self::FetchMap => 15,
            Self::RangeCopies => 16,
        }
    }

    pub(crate) fn from_number(number: u32) -> Option<Self> {
        Self::ALL.into_iter().find(|kind| kind.number() == number)
    }
}

impl Peer {
    /// The channel of snapshots. Only those that begin within a few seconds share a connection.
    pub(crate) fn bulk_channel(&self, dial: &dyn Dial) -> Result<Channel, String> {
        self.bulk.get(&self.place, dial)
    }
}

impl Peers {
    /// The dialer, for channels that a caller opens by itself.
    pub(crate) fn dialer(&self) -> &dyn Dial {
        &*self.dial
    }
}
