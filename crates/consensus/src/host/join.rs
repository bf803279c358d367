//! How a new node becomes a member.

use std::collections::BTreeMap;
use std::time::Duration;

use anchorhold_model::NodeId;
use anchorhold_model::catalog::{
    CatalogCommand, CatalogOutcome, CatalogRejection, Failover, NodeState,
};
use anchorhold_proto::peer_v1::peer_client::PeerClient;
use anchorhold_proto::peer_v1::{JoinReply, JoinRequest, PeerEndpoint as KnownPeer};
use bytes::Bytes;
use futures::future::join_all;
use tonic::transport::Channel;
use tonic::{Code, Status};

use crate::config::Identity;
use crate::format::protocol;
use crate::host::{ANNOUNCE_TIMEOUT, Host, NodeRegistration};
use crate::host::{catalog_recovery, copy_check};
use crate::read::ReadLevel;
use crate::seams::Seams;
use crate::transport::fencing;

/// Longest wait for one node's answer.
const ONE_ANSWER_MAX: Duration = Duration::from_secs(15);
/// Between two searches for the other nodes.
const SEARCH_PAUSE: Duration = Duration::from_secs(2);
/// Longest wait for the local catalog to catch up before a join is decided.
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(5);
/// Longest wait for the founding of a cluster.
const FOUND_TIMEOUT: Duration = Duration::from_secs(30);

/// Why no node took this one in.
#[derive(Clone, Debug, thiserror::Error)]
#[error("no node took this one in: {}", reasons.join("; "))]
pub struct JoinError {
    /// What each address answered.
    pub reasons: Vec<String>,
}

/// What a new member is told.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct Joined {
    /// Who it is.
    pub identity: Identity,
    /// The other nodes and their peer addresses.
    pub peers: Vec<(NodeId, String)>,
    /// The cluster's failovers. Save them before the identity.
    pub failovers: Vec<Failover>,
    /// The cluster's format stamp. Save it before the identity.
    pub format: u32,
}

/// Asks the nodes at `addresses`, one after the other, to take this one into their cluster; the
/// same instance always gets the same node id.
///
/// # Errors
/// What each address answered, if none took the node in.
pub async fn join_with_failovers(
    addresses: &[String],
    instance: u128,
    node: &NodeRegistration,
    seams: &Seams,
) -> Result<Joined, JoinError> {
    let mut reasons = Vec::new();
    for address in addresses {
        for (name, channel) in nodes_at(address, seams).await {
            let asked = async { ask(channel?, instance, node).await };
            let asked = tokio::time::timeout(ONE_ANSWER_MAX, asked).await;
            match asked.unwrap_or_else(|_| Err("no answer in time".into())) {
                Ok(member) => return Ok(member),
                Err(reason) => reasons.push(format!("{name}: {reason}")),
            }
        }
    }
    Err(JoinError { reasons })
}

/// A channel to each node that a `host:port` stands for now, with a name for messages. At least one.
async fn nodes_at(address: &str, seams: &Seams) -> Vec<(String, Result<Channel, String>)> {
    let all = seams.dial.channels_to_all(address).await;
    if all.is_empty() {
        // The address belongs to a node whose id is not known yet.
        return vec![(address.to_owned(), seams.dial.channel(NodeId(0), address))];
    }
    all.into_iter().map(|(at, channel)| (format!("{address} ({})", at.ip()), Ok(channel))).collect()
}

/// Checks that a member of any cluster answers at an address (`host:port`), with or without a quorum.
/// Returns the answer of each node that the address stands for.
pub async fn probe_members(address: &str, seams: &Seams) -> Vec<Result<(), Status>> {
    let nodes = nodes_at(address, seams).await;
    join_all(nodes.into_iter().map(|(_, channel)| probe(channel))).await
}

async fn probe(channel: Result<Channel, String>) -> Result<(), Status> {
    let mut client = PeerClient::new(channel.map_err(Status::invalid_argument)?);
    match tokio::time::timeout(ONE_ANSWER_MAX, client.get_protocol(protocol::SUPPORTED)).await {
        Ok(Ok(_)) => Ok(()),
        // A member that is too old to join still keeps this node from creating a second cluster.
        Ok(Err(status)) if status.code() == Code::Unimplemented => Ok(()),
        Ok(Err(status)) => Err(status),
        Err(_) => Err(Status::deadline_exceeded("no answer in time")),
    }
}

/// Until the catalog has answered once, tells others where this node is, and learns where they are. It asks
/// at `addresses`: if all came back under other ones, none would find another. And it asks all known peers:
/// of two that came back so, one after the other, each has the other's old address, and a third has both.
async fn search(host: Host, node: NodeRegistration, addresses: Vec<String>) {
    let Identity { cluster_id, instance, .. } = *host.identity();
    loop {
        tokio::time::sleep(SEARCH_PAUSE).await;
        if catalog_answers(&host).await {
            return;
        }
        let known = host.peers().addresses().into_iter().map(|(_, address)| address);
        let known: Vec<String> = known.filter(|address| !addresses.contains(address)).collect();
        for address in addresses.iter().chain(&known) {
            for (_, channel) in nodes_at(address, &host.parts().seams).await {
                let Ok(channel) = channel else { continue };
                let asked = send(channel, Some(cluster_id), instance, &node);
                let Ok(reply) = tokio::time::timeout(ONE_ANSWER_MAX, asked).await else { continue };
                let Ok(reply) =
                    reply.inspect_err(|it| host.peers().belonging.heed_peer(address, it))
                else {
                    continue;
                };
                let before = host.peers().addresses();
                for peer in &reply.peers {
                    let id = NodeId(peer.node_id);
                    if host.peers().get(id).is_none_or(|known| !known.control.is_connected()) {
                        host.learn_peer(id, &peer.address);
                    }
                }
                // Tried at once: the next one may know older addresses, which would take the place of these.
                if host.peers().addresses() != before && catalog_answers(&host).await {
                    return;
                }
            }
        }
    }
}

pub(super) async fn catalog_answers(host: &Host) -> bool {
    // Who led it last is known after a restart, too, and says nothing.
    let catalog = host.catalog_replica();
    catalog.read_barrier(ReadLevel::Linearizable, SEARCH_PAUSE).await.is_ok()
}

/// Lets the local catalog catch up if it lacks a recorded failover or recovery. After a restart it
/// may only lag, and one that is finished would look unfinished.
async fn catch_up_with_failovers(host: &Host) {
    let epoch = host.catalog().borrow().cluster_epoch();
    if !host.is_fenced() && host.failovers().iter().any(|record| epoch < record.epoch) {
        // Without a leader the catalog stays as it is, and the join is refused with the reason.
        drop(host.catalog_replica().read_barrier(ReadLevel::Linearizable, CATCH_UP_TIMEOUT).await);
    }
}

async fn ask(channel: Channel, instance: u128, node: &NodeRegistration) -> Result<Joined, String> {
    let format = check_protocol(channel.clone()).await?;
    let reply = send(channel, None, instance, node).await;
    let reply = reply.map_err(|status| status.message().to_owned())?;
    let cluster_id: [u8; 16] =
        reply.cluster_id.as_ref().try_into().map_err(|_| "the cluster id is not 16 bytes")?;
    let identity = Identity {
        cluster_id: u128::from_be_bytes(cluster_id),
        cluster_epoch: u16::try_from(reply.cluster_epoch)
            .map_err(|_| "the cluster epoch is out of range")?,
        node_id: NodeId(reply.node_id),
        instance,
    };
    let peers = reply.peers.into_iter().map(|peer| (NodeId(peer.node_id), peer.address)).collect();
    let failovers = fencing::from_wire(&reply.failovers).map_err(|error| error.to_string())?;
    Ok(Joined { identity, peers, failovers, format })
}

/// Returns the cluster's format. Asked before the first Join, because a cluster that this node must not
/// talk to would still register it.
async fn check_protocol(channel: Channel) -> Result<u32, String> {
    let offered = match PeerClient::new(channel).get_protocol(protocol::SUPPORTED).await {
        Ok(range) => Some(range.into_inner()),
        Err(status) if status.code() == Code::Unimplemented => None,
        Err(status) => return Err(status.message().to_owned()),
    };
    protocol::format_to_join(offered).map_err(|error| error.to_string())
}

async fn send(
    channel: Channel,
    cluster_id: Option<u128>,
    instance: u128,
    node: &NodeRegistration,
) -> Result<JoinReply, Status> {
    let request = JoinRequest {
        cluster_id: cluster_id.map(|id| Bytes::copy_from_slice(&id.to_be_bytes())),
        instance: Bytes::copy_from_slice(&instance.to_be_bytes()),
        region: node.region.clone(),
        zone: node.zone.clone(),
        peer_address: node.peer_address.clone(),
        client_address: node.client_address.clone(),
        version: node.version.clone(),
        protocol: Some(protocol::SUPPORTED),
    };
    Ok(PeerClient::new(channel).join(request).await?.into_inner())
}

impl NodeRegistration {
    fn command(&self, instance: u128) -> CatalogCommand {
        CatalogCommand::RegisterNode {
            instance,
            region: self.region.clone(),
            zone: self.zone.clone(),
            peer_address: self.peer_address.clone(),
            client_address: self.client_address.clone(),
            version: self.version.clone(),
        }
    }
}

impl Host {
    /// The highest protocol version that every node of the cluster speaks; `None` until all have
    /// been heard. It is no gate for new formats: see [`Host::protocol`].
    pub fn cluster_protocol(&self) -> Option<u32> {
        let catalog = self.catalog().borrow().clone();
        let members = catalog.nodes.values().filter(|node| node.state != NodeState::Removed);
        members.map(|node| self.peers().protocol(node.node_id)).min().flatten()
    }

    /// Takes a node into the cluster.
    pub(crate) async fn admit(&self, request: JoinRequest) -> Result<JoinReply, Status> {
        let identity = self.identity();
        let cluster_id = Bytes::copy_from_slice(&identity.cluster_id.to_be_bytes());
        if request.cluster_id.as_ref().is_some_and(|expected| *expected != cluster_id) {
            return Err(Status::failed_precondition("this is another cluster"));
        }
        protocol::negotiate(self.peers().stamp.range(), request.protocol)
            .map_err(|error| Status::failed_precondition(error.to_string()))?;
        let instance: [u8; 16] = request
            .instance
            .as_ref()
            .try_into()
            .map_err(|_| Status::invalid_argument("instance must be 16 bytes"))?;
        let node = NodeRegistration {
            region: request.region,
            zone: request.zone,
            peer_address: request.peer_address,
            client_address: request.client_address,
            version: request.version,
        };
        if request.cluster_id.is_none() {
            catch_up_with_failovers(self).await;
        }
        self.check_fence(&node)?;
        // A second node would make the mistake look like a cluster.
        self.misplaced().map_or(Ok(()), |problem| Err(Status::unavailable(problem)))?;
        if request.cluster_id.is_none() {
            self.recovery().check_join().map_err(Status::unavailable)?;
        }
        let instance = u128::from_be_bytes(instance);
        let member = || self.catalog().borrow().node_by_instance(instance).map(|node| node.node_id);
        // The catalog here may need the caller's vote before it can replay who that is. The caller's next
        // handshake says so.
        if request.cluster_id.is_some() && member().is_none() && !catalog_answers(self).await {
            return Ok(self.join_reply(NodeId(0)));
        }
        // The founder may be asked before it has finished founding, and is to get the first id.
        let mut catalog = self.catalog();
        let founded = catalog.wait_for(|catalog| catalog.nodes.contains_key(&identity.node_id));
        if !matches!(tokio::time::timeout(ANNOUNCE_TIMEOUT, founded).await, Ok(Ok(_))) {
            return Err(Status::unavailable("the cluster is not founded yet"));
        }
        let member = member();
        if let Some(member) = member {
            copy_check::check_address(self, member, &node.peer_address).await?;
        }
        let node_id = match member.filter(|_| request.cluster_id.is_some()) {
            // It looks for the others. What is new about it is told once the catalog has a leader.
            Some(node_id) => node_id,
            None => self.register(&node, instance).await?,
        };
        let fencing = &self.peers().fencing;
        let admitted = fencing.admit(node_id, &node.region, &[]);
        admitted.map_err(|refusal| Status::failed_precondition(refusal.to_string()))?;
        self.peers().set_address(node_id, &node.peer_address);
        Ok(self.join_reply(node_id))
    }

    fn join_reply(&self, node_id: NodeId) -> JoinReply {
        let (identity, fencing) = (self.identity(), &self.peers().fencing);
        let known = |(id, address): (NodeId, String)| KnownPeer { node_id: id.0, address };
        let own = (identity.node_id, self.registration().peer_address.clone());
        let mut peers = self.peers().addresses();
        peers.push(own);
        peers.retain(|(id, _)| *id != node_id && fencing.permit(*id).is_ok());
        JoinReply {
            cluster_id: Bytes::copy_from_slice(&identity.cluster_id.to_be_bytes()),
            cluster_epoch: u32::from(node_id.cluster_epoch()),
            node_id: node_id.0,
            peers: peers.into_iter().map(known).collect(),
            failovers: fencing.to_wire().1,
        }
    }

    /// Refuses a join at a fenced node, and one that would get an id which a failover names.
    fn check_fence(&self, node: &NodeRegistration) -> Result<(), Status> {
        if self.is_fenced() {
            return Err(Status::failed_precondition(
                "this node is fenced by a region failover or a recovery: join at a surviving node",
            ));
        }
        let epoch = self.catalog().borrow().cluster_epoch();
        let is_pending = |record: &Failover| record.region == node.region && epoch < record.epoch;
        if self.failovers().iter().any(is_pending) {
            let message = format!("the failover of region {} is not finished", node.region);
            return Err(Status::unavailable(message));
        }
        Ok(())
    }

    async fn register(&self, node: &NodeRegistration, instance: u128) -> Result<NodeId, Status> {
        match self.propose_catalog(node.command(instance), ANNOUNCE_TIMEOUT).await {
            Ok(CatalogOutcome::NodeRegistered { node_id }) => Ok(node_id),
            Ok(CatalogOutcome::Rejected(rejection)) => {
                Err(Status::failed_precondition(rejection.to_string()))
            }
            Ok(_) => Err(Status::internal("unexpected response to this node's registration")),
            Err(error) => {
                let cause = self.recovery().check_join().err();
                Err(Status::unavailable(cause.unwrap_or_else(|| error.to_string())))
            }
        }
    }

    /// Looks for the other nodes until the catalog has answered once, at these addresses (`host:port`) and
    /// through the peers that are known: any of them may have a new one.
    pub fn search_peers(&self, addresses: Vec<String>) {
        let node = self.registration().clone();
        self.spawn(|host| search(host, node, addresses));
    }

    /// Founds the cluster if that was asked for, then sees to it that the catalog knows this
    /// node's present addresses.
    pub(crate) async fn found_and_announce(self, found: Option<String>) {
        if let Some(name) = found {
            self.found_cluster(&name).await;
        }
        loop {
            let known = {
                let catalog = self.catalog();
                let catalog = catalog.borrow();
                let node = catalog.nodes.get(&self.identity().node_id);
                node.map(|node| NodeRegistration {
                    region: node.region.clone(),
                    zone: node.zone.clone(),
                    peer_address: node.peer_address.clone(),
                    client_address: node.client_address.clone(),
                    version: node.version.clone(),
                })
            };
            if known.as_ref() == Some(self.registration()) {
                return;
            }
            let is_restart = known.is_some() || self.inner.history.has_run;
            if is_restart && !copy_check::may_register(&self).await {
                return;
            }
            let command = self.registration().command(self.identity().instance);
            match self.propose_catalog(command, ANNOUNCE_TIMEOUT).await {
                Ok(CatalogOutcome::NodeRegistered { node_id }) => {
                    if node_id != self.identity().node_id {
                        self.parts().seams.exit.exit(&format!(
                            "the catalog knows this data directory as {node_id:?}, its identity \
                             file says {:?}; it was copied or restored: start with an empty one",
                            self.identity().node_id
                        ));
                    }
                    return;
                }
                // Its replicas are counted on where they were.
                Ok(CatalogOutcome::Rejected(rejection @ CatalogRejection::NodeMoved { .. })) => {
                    let NodeRegistration { region, zone, .. } = self.registration();
                    self.parts().seams.exit.exit(&format!(
                        "{rejection}, and was started in zone {zone} of region {region}: start it \
                         with its own `--region` and `--zone`, or as a new node with an empty \
                         data directory"
                    ));
                    return;
                }
                Ok(CatalogOutcome::Rejected(reason)) => {
                    tracing::error!(%reason, "the catalog rejected this node's registration");
                    return;
                }
                Ok(outcome) => {
                    tracing::error!(?outcome, "unexpected response to this node's registration");
                    return;
                }
                Err(error) => {
                    tracing::warn!(%error, "cannot register with the catalog; retrying");
                    tokio::time::sleep(Duration::from_millis(500)).await;
                }
            }
        }
    }

    async fn found_cluster(&self, name: &str) {
        let catalog = self.catalog_replica();
        let identity = self.identity();
        if !catalog_recovery::may_found(&catalog) || catalog.fence().is_some() {
            return; // What it knows of the cluster is lost, not missing.
        }
        if !catalog.raft().is_initialized().await.unwrap_or(true) {
            let node = crate::format::types::PeerNode { node_id: identity.node_id.0 };
            let members = BTreeMap::from([(catalog.replica_id().0, node)]);
            if let Err(error) = catalog.raft().initialize(members).await {
                tracing::error!(%error, "cannot bootstrap the catalog");
                return;
            }
        }
        // An earlier start may have ended right here. Where the cluster is founded this changes nothing.
        while self.catalog().borrow().cluster.is_none() {
            let (cluster_id, name) = (identity.cluster_id, name.to_owned());
            let command = CatalogCommand::Bootstrap { cluster_id, name };
            match self.propose_catalog(command, FOUND_TIMEOUT).await {
                Ok(CatalogOutcome::Bootstrapped { .. }) => {
                    tracing::info!("bootstrapped the cluster");
                    return;
                }
                Ok(outcome) => {
                    tracing::error!(?outcome, "cannot bootstrap the cluster");
                    return;
                }
                Err(error) => {
                    tracing::warn!(%error, "the cluster is not bootstrapped yet; retrying");
                }
            }
        }
    }
}
