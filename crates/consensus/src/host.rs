//! All replicas of one node, and the node's part in the catalog.
//!
//! Which replicas there are, how they come and go: `replicas`; which may be open at once: `opening`.

mod catalog;
pub(crate) mod catalog_recovery;
pub(crate) mod copy_check;
pub(crate) mod duplicates;
mod fencing;
pub(crate) mod failover;
pub(crate) mod finalize;
mod force;
pub(crate) mod full_disk;
pub(crate) mod identity_check;
pub(crate) mod initial_snapshot;
pub(crate) mod join;
mod lifecycle;
pub(crate) mod liveness;
pub(crate) mod lost_files;
pub(crate) mod membership;
pub(crate) mod merge;
mod open;
mod rebuild_progress;
pub(crate) mod recovery;
pub(crate) mod registry;
pub(crate) mod reload;
pub(crate) mod split;
pub(crate) mod split_replay;
pub(crate) mod stale_copies;
mod voting;

pub use crate::replica::listener::Listener;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::AtomicUsize;
use std::time::Duration;

use anchorhold_model::catalog::{CatalogCommand, CatalogOutcome, CatalogState};
use anchorhold_model::{KeyRange, NodeId, ReplicaId, ShardDescriptor, ShardId, Timestamp};
use anchorhold_storage::{Batch, DiskState, GroupId, StateError};
use bytes::Bytes;
use futures::{StreamExt as _, stream};
use parking_lot::Mutex;
use tokio::sync::watch;
use tokio::task::JoinHandle;

use crate::config::{ConsensusConfig, Identity};
use crate::error::{CallError, ProposeError};
use crate::format::damaged;
use crate::format::keys::{self, CATALOG_GROUP};
use crate::health::clock::Stamper;
use crate::health::liveness::Verdict;
use crate::health::{Fitness, FitnessReport};
use crate::host::catalog::CatalogAnswer;
use crate::host::catalog_recovery::Told;
use crate::host::copy_check::AddressHistory;
use crate::host::membership::MemberCall;
use crate::host::registry::{Registry, has_moved_out};
use crate::log::stall_detector::WatchedLog;
use crate::log::submitter::Submitter;
use crate::replica::batcher::Batcher;
use crate::replica::stored_state::Standing;
use crate::replica::{NodeParts, Replica};
use crate::seams::{BoxFuture, Seams, StoredFailovers, StoredFormat};
use crate::state_machine::maps::Maps;
use crate::state_machine::pending_merges::Merges;
use crate::state_machine::pending_splits::Births;
use crate::state_machine::throttle::{Bulk, Pace};
use crate::transport::fencing::Fencing;
use crate::transport::stamp::Stamp;
use crate::transport::timeout::PeerTimeout;
use crate::transport::{CallKind, Peers, Wait};

/// The cluster epoch of a cluster that never lost its home region.
pub const FIRST_CLUSTER_EPOCH: u16 = 1;
/// Longest wait for one catalog command of the node itself.
pub(crate) const ANNOUNCE_TIMEOUT: Duration = Duration::from_secs(10);
/// Leaderships that a node which stops hands over at once, and the longest wait for all it has.
const HAND_OVERS_MAX: usize = 64;
const HAND_OVERS_TIMEOUT: Duration = Duration::from_secs(10);

/// Answers calls of other nodes' servers.
pub trait CallHandler: Send + Sync + 'static {
    /// Answers one call.
    fn call(&self, from: NodeId, content: Bytes) -> BoxFuture<'static, Bytes>;
}

/// What a host starts with.
#[derive(Clone, Debug)]
pub struct HostStart {
    /// Who this node is.
    pub identity: Identity,
    /// What the catalog should say about this node. A changed address or version is announced.
    pub node: NodeRegistration,
    /// Found the catalog here, with this cluster name, if this node has none yet.
    pub found: Option<String>,
    /// Peer addresses known beside those in the catalog (`host:port`). Of this node's own entries, the
    /// first is the catalog's, and the others are where it was started before, in order.
    pub peers: Vec<(NodeId, String)>,
    /// Timers and bounds.
    pub config: ConsensusConfig,
}

/// What a node says about itself when it joins.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NodeRegistration {
    /// Geography.
    pub region: String,
    /// Failure domain.
    pub zone: String,
    /// Where peers reach it (`host:port`).
    pub peer_address: String,
    /// Where clients reach it (`host:port`).
    pub client_address: String,
    /// The binary's version.
    pub version: String,
}

/// The identity of the node that founds a cluster.
pub fn founder(cluster_id: u128, instance: u128) -> Identity {
    Identity {
        cluster_id,
        cluster_epoch: FIRST_CLUSTER_EPOCH,
        node_id: NodeId::new(FIRST_CLUSTER_EPOCH, 1),
        instance,
    }
}

/// All replicas of one node, and its links to the others. Cheap to clone.
#[derive(Clone)]
pub struct Host {
    inner: Arc<Inner>,
}

/// A replica that a node has and cannot open: what it rests on is damaged.
#[derive(Clone, Debug)]
pub struct BrokenReplica {
    /// The replica.
    pub replica_id: ReplicaId,
    /// Its shard, as last known.
    pub descriptor: ShardDescriptor,
    /// Why.
    pub reason: String,
    /// Keys whose rows may be its own: more than the shard's if it was being replaced.
    pub(crate) held: KeyRange,
}

struct Inner {
    registry: Arc<Registry>,
    node: NodeRegistration,
    history: AddressHistory,
    calls: Arc<dyn CallHandler>,
    /// What nodes have said of their replicas of the catalog.
    told: Told,
    /// Replicas with a file whose range an open one still owns a part of.
    waiting: Mutex<BTreeSet<GroupId>>,
    /// Replicas that cannot be opened, until their shards replace them.
    broken: Mutex<BTreeMap<ShardId, BrokenReplica>>,
    /// What destroyed replicas owned, while their rows are being removed.
    clearing: Mutex<BTreeMap<ShardId, KeyRange>>,
    /// Held while a replica is opened: its range is judged and taken in one step.
    opening: tokio::sync::Mutex<()>,
    verified_copies: stale_copies::Verified,
    tasks: Mutex<Vec<JoinHandle<()>>>,
    /// Held while replicas come or go.
    changing: tokio::sync::Mutex<()>,
    /// Whether `lost_files::run` has finished.
    is_catalog_confirmed: watch::Sender<bool>,
}

impl Host {
    /// Builds the host and opens the replicas on its disk. Starts no background worker.
    pub(crate) async fn new(
        start: HostStart,
        mut seams: Seams,
        failovers: StoredFailovers,
        format: StoredFormat,
        listener: Arc<dyn Listener>,
        calls: Arc<dyn CallHandler>,
    ) -> Result<Self, StateError> {
        let (node_id, region) = (start.identity.node_id, start.node.region.clone());
        let peers = Peers::new(
            start.identity.clone(),
            start.node.peer_address.clone(),
            seams.dial.clone(),
            start.config.link_messages_max,
            Fencing::new(node_id, region, failovers, seams.offload.clone()),
            Stamp::new(format, seams.offload.clone()),
            seams.seed,
        );
        copy_check::note_service(&start, &peers);
        for (node, address) in &start.peers {
            // A catalog that replays these must not undo what a handshake has said by then.
            peers.set_registered_address(*node, address);
        }
        let log = Arc::new(WatchedLog::new(seams.log.clone(), seams.clock.clone()));
        seams.log = log.clone();
        let fitness = Arc::new(Fitness::new(seams.clock.clone(), log.clone(), &start.config));
        let proposal_delay_max = Duration::from_millis(start.config.proposal_delay_ms_max);
        let maps = open_maps(&seams)?;
        seams.state = maps.clone();
        let parts = NodeParts {
            maps,
            snapshot_pace: Arc::new(Pace::new(start.config.snapshot_bytes_per_second_max)),
            bulk: Arc::new(Bulk::new(seams.clock.clone(), start.config.bulk_rests)),
            batcher: Arc::new(Batcher::new(seams.clock.clone(), proposal_delay_max)),
            config: start.config.clone(),
            stamper: Arc::new(Stamper::new(seams.clock.clone(), Arc::clone(&fitness))),
            fitness,
            submitter: Arc::new(Submitter::new(log, seams.offload.clone())),
            seams,
            peers,
            listener,
            node_bytes: Arc::new(AtomicUsize::new(0)),
            sessions: Arc::default(),
            elections: Arc::default(),
            births: Arc::default(),
            merges: Arc::default(),
            catalog: Arc::default(),
        };
        parts.births.load(&*parts.seams.state)?;
        parts.merges.load(&*parts.seams.state)?;
        let catalog = open_catalog(&parts, &start.identity).await?;
        let registry = Registry::new(&start, parts, catalog);
        let history = AddressHistory::new(&start, &registry);
        let host = Self {
            inner: Arc::new(Inner {
                registry: Arc::new(registry),
                node: start.node,
                history,
                calls,
                told: Told::default(),
                waiting: Mutex::default(),
                broken: Mutex::default(),
                clearing: Mutex::default(),
                opening: tokio::sync::Mutex::default(),
                verified_copies: Mutex::default(),
                tasks: Mutex::default(),
                changing: tokio::sync::Mutex::default(),
                is_catalog_confirmed: watch::Sender::new(false),
            }),
        };
        host.learn_addresses();
        split_replay::find_children(&host);
        host.open_known_replicas().await?;
        Ok(host)
    }

    pub(crate) fn spawn<F>(&self, task: impl FnOnce(Self) -> F)
    where
        F: Future<Output = ()> + Send + 'static,
    {
        self.inner.tasks.lock().push(tokio::spawn(task(self.clone())));
    }

    pub(crate) fn registry(&self) -> &Arc<Registry> {
        &self.inner.registry
    }

    /// Who this node is.
    pub fn identity(&self) -> &Identity {
        self.inner.registry.identity()
    }

    /// The timers and bounds that this node was started with.
    pub fn config(&self) -> &ConsensusConfig {
        &self.parts().config
    }

    /// The catalog as applied here, and its changes.
    pub fn catalog(&self) -> watch::Receiver<Arc<CatalogState>> {
        self.inner.registry.catalog()
    }

    /// This node's replica of a shard.
    pub fn replica(&self, shard: ShardId) -> Option<Arc<Replica>> {
        self.inner.registry.replica(shard)
    }

    /// All replicas on this node but the catalog's, in shard order.
    pub fn replicas(&self) -> Vec<Arc<Replica>> {
        self.inner.registry.replicas()
    }

    /// What the replicas here say of their shards, those included that a split has made and that are
    /// not open yet: with the side that a parent kept the other side is always there too.
    pub fn descriptors(&self) -> Vec<ShardDescriptor> {
        let mut descriptors: Vec<_> =
            self.replicas().iter().map(|replica| replica.state().descriptor.clone()).collect();
        // Read last: a birth is noted before its parent's range shrinks.
        for birth in self.births().all() {
            if descriptors.iter().all(|known| known.shard_id != birth.child.shard_id) {
                descriptors.push(birth.child);
            }
        }
        descriptors
    }

    /// The catalog's replica on this node.
    pub fn catalog_replica(&self) -> Arc<Replica> {
        self.inner.registry.catalog_replica()
    }

    pub(crate) fn set_catalog(&self, replica: Arc<Replica>) {
        self.inner.registry.catalog.store(Arc::clone(&replica));
        replica.request_check();
    }

    /// The addresses, locality and version that this node was started with.
    pub fn registration(&self) -> &NodeRegistration {
        &self.inner.node
    }

    pub(crate) fn told(&self) -> &Told {
        &self.inner.told
    }

    /// Notes how full this node's disk is, and how many bytes it may write before it is full; its
    /// replicas act on it at once.
    pub fn set_disk_state(&self, disk: DiskState, spare_bytes: u64) {
        self.fitness().set_disk(disk, spare_bytes);
        // What makes the log faster is not worth a disk that fills.
        let affordable_bytes = if disk == DiskState::Normal { spare_bytes / 4 } else { 0 };
        self.parts().seams.log.limit_spare_bytes(affordable_bytes);
    }

    /// Whether a fault harness has put a bug into this node.
    #[cfg(debug_assertions)]
    pub fn has_mutant(&self, mutant: crate::hooks::Mutant) -> bool {
        self.parts().seams.hooks.has(mutant)
    }

    /// How this node is.
    pub fn fitness_report(&self) -> FitnessReport {
        self.fitness().report()
    }

    /// The wall clock as most nodes have it: one that jumps alone is not followed, not even this node's. Its
    /// own if it has heard no other for a minute.
    pub fn common_wall(&self) -> Timestamp {
        self.fitness().common_wall()
    }

    /// This node's wall clock, or [`Self::common_wall`] while it has the trouble `ClockOff`.
    pub fn corrected_wall(&self) -> Timestamp {
        self.fitness().corrected_wall()
    }

    /// Whether another node has answered within the last seconds.
    pub fn is_heard(&self, node: NodeId) -> bool {
        self.peers().get(node).is_some_and(|peer| peer.liveness().has_responded())
            && !self.is_silent(node)
    }

    /// Whether another node has not answered for some seconds. Unlike the opposite of
    /// [`Host::is_heard`], this is false right after the start, before anybody could answer.
    pub fn is_silent(&self, node: NodeId) -> bool {
        node != self.identity().node_id && self.peers().verdict(node) == Verdict::Silent
    }

    /// The nodes that vote in the catalog, as the replica here knows its membership.
    pub fn catalog_voters(&self) -> BTreeSet<NodeId> {
        self.catalog_replica().voter_nodes()
    }

    /// Whether another node is heard, and says that it may lead.
    pub fn may_lead(&self, node: NodeId) -> bool {
        self.fitness().other(node).is_some_and(|other| other.is_fit)
    }

    /// Whether a node's disk has room for more replicas, as far as is known here.
    pub fn has_room(&self, node: NodeId) -> bool {
        let disk = if node == self.identity().node_id {
            Some(self.fitness().report().disk)
        } else {
            self.fitness().other(node).map(|other| other.disk)
        };
        disk.is_none_or(|disk| disk == DiskState::Normal)
    }

    pub(crate) fn fitness(&self) -> &Fitness {
        self.inner.registry.fitness()
    }

    pub(crate) fn births(&self) -> &Births {
        self.inner.registry.births()
    }

    pub(crate) fn merges(&self) -> &Merges {
        &self.parts().merges
    }

    pub(crate) fn parts(&self) -> &NodeParts {
        self.inner.registry.parts()
    }

    pub(crate) fn peers(&self) -> &Arc<Peers> {
        self.inner.registry.peers()
    }

    pub(crate) fn replica_of_group(&self, group: GroupId) -> Option<Arc<Replica>> {
        self.inner.registry.replica_of_group(group)
    }

    /// Proposes a catalog command, at its leader wherever that is, and waits for the outcome.
    ///
    /// # Errors
    /// [`ProposeError`].
    pub async fn propose_catalog(
        &self,
        command: CatalogCommand,
        timeout: Duration,
    ) -> Result<CatalogOutcome, ProposeError> {
        catalog::propose(self, command, timeout).await
    }

    pub(crate) async fn answer_catalog_call(&self, command: CatalogCommand) -> CatalogAnswer {
        catalog::propose_here(self, command, ANNOUNCE_TIMEOUT).await
    }

    pub(crate) async fn answer_member_call(
        &self,
        from: NodeId,
        call: MemberCall,
    ) -> Result<(), String> {
        let host = self.clone();
        match call {
            MemberCall::Create { descriptor, replica_id } => {
                to_its_end(async move { host.create_replica(&descriptor, replica_id).await }).await
            }
            MemberCall::Removed { descriptor } => {
                to_its_end(async move { host.remove_replica(&descriptor).await }).await
            }
            MemberCall::CatalogStands { replica_id, is_lost } => {
                self.note_catalog_stand(from, replica_id, is_lost)
            }
        }
    }

    pub(crate) async fn answer_call(&self, from: NodeId, content: Bytes) -> Bytes {
        self.inner.calls.call(from, content).await
    }

    /// Asks another node's [`CallHandler`].
    ///
    /// # Errors
    /// [`CallError`] if there is no answer in time.
    pub async fn call(
        &self,
        node: NodeId,
        content: Bytes,
        timeout: impl Into<PeerTimeout>,
    ) -> Result<Bytes, CallError> {
        self.peers().call(node, CallKind::Server, content, timeout).await
    }

    /// As [`Self::call`], for a client: whatever that takes, other calls do not wait for it. The
    /// timeout is a share of the client's deadline, and does not grow.
    ///
    /// # Errors
    /// [`CallError`] if there is no answer in time.
    pub async fn forward(
        &self,
        node: NodeId,
        content: Bytes,
        timeout: Duration,
    ) -> Result<Bytes, CallError> {
        self.peers().forward(node, content, Wait::For(PeerTimeout::exact(timeout))).await
    }

    /// As [`Self::forward`], but gives up when the node has been silent for the liveness timeout.
    ///
    /// # Errors
    /// [`CallError`] if there is no answer by then.
    pub async fn forward_unless_silent(
        &self,
        node: NodeId,
        content: Bytes,
        timeout: Duration,
    ) -> Result<Bytes, CallError> {
        self.peers()
            .forward(node, content, Wait::UnlessSuspected(PeerTimeout::exact(timeout)))
            .await
    }

    /// Notes where a peer can be reached, beside what the catalog and handshakes say.
    pub fn learn_peer(&self, node: NodeId, address: &str) {
        self.peers().set_address(node, address);
    }

    fn learn_addresses(&self) {
        let catalog = self.catalog().borrow().clone();
        for node in catalog.nodes.values() {
            self.peers().fencing.set_region(node.node_id, &node.region);
        }
        if copy_check::CopyCheck(self).is_before_move(&catalog) {
            return;
        }
        for node in catalog.nodes.values().filter(|node| !has_moved_out(&catalog, node)) {
            self.peers().set_registered_address(node.node_id, &node.peer_address);
        }
    }

    /// Lets another node lead the catalog, if this one does and a fit one votes that is suitable.
    pub async fn hand_over_catalog(&self, is_suitable: impl Fn(NodeId) -> bool) {
        let is_suitable = |node| is_suitable(node) && self.may_lead(node);
        self.catalog_replica().hand_over(is_suitable).await;
    }

    /// Lets others lead what is led here. Who is away is not waited for: a shard that rests has its leader
    /// here even if all its other voters are.
    async fn hand_all_over(&self, replicas: &[Arc<Replica>]) {
        // Nobody asks the others any more, so what they said last counts to the end.
        let others = self.peers().addresses().into_iter();
        let heard = others.filter_map(|(node, _)| Some((node, self.fitness().other(node)?.is_fit)));
        let heard: BTreeMap<NodeId, bool> = heard.collect();
        let all = replicas.iter().map(|replica| self.hand_on(replica, &heard));
        let all = stream::iter(all.collect::<Vec<_>>());
        let handed_over = all.for_each_concurrent(HAND_OVERS_MAX, |one| one);
        drop(tokio::time::timeout(HAND_OVERS_TIMEOUT, handed_over).await);
    }

    /// Gives a leadership to one of the nodes that were heard, if it does not refuse connections by now:
    /// to a fit one, or else to any, which passes it on as soon as there is a fit one.
    async fn hand_on(&self, replica: &Replica, heard: &BTreeMap<NodeId, bool>) {
        let is_there = |node: NodeId| !self.peers().refuses(node);
        let is_fit = |node: NodeId| heard.get(&node) == Some(&true) && is_there(node);
        replica.hand_over(is_fit).await;
        replica.hand_over(|node| heard.contains_key(&node) && is_there(node)).await;
    }

    /// Stops all replicas: leaders hand over first where another voter is ready, the state is
    /// checkpointed.
    pub fn shutdown(&self) -> BoxFuture<'_, ()> {
        Box::pin(self.close())
    }

    async fn close(&self) {
        let tasks = std::mem::take(&mut *self.inner.tasks.lock());
        tasks.iter().for_each(JoinHandle::abort);
        let mut all = self.replicas();
        all.push(self.catalog_replica());
        self.hand_all_over(&all).await;
        let left = all.iter().filter(|replica| replica.is_leader()).count();
        if 0 < left {
            tracing::debug!(left, "some leaderships were not taken over");
        }
        // One that is at the disk goes on until it next waits, and must not outlive its node.
        drop(futures::future::join_all(tasks).await);
        for replica in &all {
            replica.stop("the node is stopping").await;
        }
        let state = self.parts().seams.state.clone();
        let checkpoint = Box::new(move || {
            if let Err(error) = state.checkpoint() {
                tracing::warn!(%error, "no final checkpoint; the next start replays the log");
            }
        });
        self.parts().seams.offload.spawn(checkpoint).await;
    }
}

/// Makes or removes a replica to the end, though the caller may be gone before: what was given up half
/// way would keep its keys from all others until the next start.
async fn to_its_end(
    change: impl Future<Output = Result<(), String>> + Send + 'static,
) -> Result<(), String> {
    tokio::spawn(change).await.unwrap_or_else(|error| Err(error.to_string()))
}

fn open_maps(seams: &Seams) -> Result<Arc<Maps>, StateError> {
    let maps = Maps::open(seams.state.clone(), &seams.snapshots)?;
    // Every node has the catalog's log and a snapshot of it.
    if seams.log.group(CATALOG_GROUP).is_none()
        || !seams.snapshots.groups().contains(&CATALOG_GROUP)
    {
        maps.kept.keep_orphans(tokio::time::Instant::now());
    }
    #[cfg(debug_assertions)]
    let maps = maps.with_hooks(seams.hooks.clone());
    Ok(Arc::new(maps))
}

async fn open_catalog(parts: &NodeParts, identity: &Identity) -> Result<Arc<Replica>, StateError> {
    let seams = &parts.seams;
    let member = catalog_recovery::last_member(parts, identity.node_id)?;
    if seams.snapshots.latest(CATALOG_GROUP).map_err(damaged)?.is_none() {
        lifecycle::write_founding_file(parts, CATALOG_GROUP, None)?;
    }
    lost_files::fence_catalog(parts, CATALOG_GROUP).await?;
    let standing = Standing::read(parts, CATALOG_GROUP)?;
    if let Some(reason) = standing.unusable(&seams.snapshots)? {
        let is_alone = parts.peers.addresses().is_empty();
        if is_alone || standing.is_only_catalog_member(identity.node_id) {
            return Err(damaged(format!("the catalog, which no other node has: {reason}")));
        }
        tracing::error!(
            reason,
            "this node's catalog replica is unusable; rebuilding it from the peers"
        );
        catalog_recovery::give_up(&seams.snapshots, identity.node_id, member)?;
        forget_catalog(parts)?;
    }
    let replica_id =
        catalog_recovery::settled_id(&seams.log, &seams.snapshots, identity.node_id, member)
            .await?;
    Replica::open(parts, CATALOG_GROUP, replica_id).await
}

/// Lets the next replica of the catalog here begin with nothing. None may be open.
///
/// # Errors
/// If that cannot be written.
pub(crate) fn forget_catalog(parts: &NodeParts) -> Result<(), StateError> {
    let Seams { state, snapshots, .. } = &parts.seams;
    state.commit(Batch { rows: vec![(keys::installing(ShardId::CATALOG), Some(vec![1]))] })?;
    state.checkpoint()?;
    snapshots.remove_group(CATALOG_GROUP).map_err(damaged)?;
    lifecycle::write_founding_file(parts, CATALOG_GROUP, None)
}
