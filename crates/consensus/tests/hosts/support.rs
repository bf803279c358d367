//! A cluster of hosts in this process.

mod disk;

use std::cell::Cell;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use anchorhold_consensus::seams::BoxFuture;
use anchorhold_consensus::{
    CallHandler, Clock, ConsensusConfig, Exit, Host, HostStart, Identity, Listener,
    NodeRegistration, Offload, ProposeError, Replica, Seams, founder, join_with_failovers,
};
use anchorhold_geometry::{GeoPoint, Orientation};
use anchorhold_model::catalog::{ApiKey, CatalogCommand, CatalogOutcome, DEFAULT_CLASS};
use anchorhold_model::{
    AccountNumber, Accuracy, Anchor, AnchorId, Changes, Command, Key, NodeId, OperationId, Outcome,
    Pose, RequestId, ShardId, Timestamp, Version, Write,
};
use anchorhold_storage::snapshot::SnapshotStore;
use anchorhold_storage::{LogStore, StateStore};
use bytes::Bytes;
use tokio::net::TcpSocket;
use tokio::runtime::Runtime;
use tonic::transport::Server;

use crate::wires::{WireDial, Wires};

pub(crate) use self::disk::*;

/// The region of nodes for which a test chooses none.
pub(crate) const HOME: &str = "home";

/// Longest wait for anything in these tests.
pub(crate) const PATIENCE: Duration = Duration::from_secs(60);

/// The default settings, except that a slow fsync on a busy machine is no stalled disk.
pub(crate) fn test_config() -> ConsensusConfig {
    ConsensusConfig { log_stall_ms: 60_000, ..ConsensusConfig::default() }
}

#[expect(clippy::disallowed_methods, reason = "the clock that these tests pass in")]
fn monotonic_now() -> std::time::Instant {
    std::time::Instant::now()
}

/// The clocks of one node; `wall_ahead_ms` can be moved.
pub(crate) struct TestClock {
    start: std::time::Instant,
    wall_ahead_ms: Arc<AtomicU64>,
}

/// All nodes' wall clocks start at the same moment, as those of real machines have.
fn clocks_start() -> std::time::Instant {
    static START: std::sync::OnceLock<std::time::Instant> = std::sync::OnceLock::new();
    *START.get_or_init(monotonic_now)
}

impl Clock for TestClock {
    fn wall(&self) -> Timestamp {
        let elapsed = monotonic_now().duration_since(clocks_start()).as_millis();
        let ahead = self.wall_ahead_ms.load(Ordering::Relaxed);
        Timestamp(1_700_000_000_000 + ahead + u64::try_from(elapsed).unwrap())
    }

    fn monotonic(&self) -> Duration {
        monotonic_now().duration_since(self.start)
    }
}

struct Inline;

thread_local! {
    /// Whether this thread does what a real node keeps away from its other tasks.
    static IS_OFFLOADED: Cell<bool> = const { Cell::new(false) };
}

fn offloaded(work: impl FnOnce()) {
    let was = IS_OFFLOADED.replace(true);
    work();
    IS_OFFLOADED.set(was);
}

impl Offload for Inline {
    fn in_place(&self, work: &mut dyn FnMut()) {
        offloaded(work);
    }

    fn spawn(&self, work: Box<dyn FnOnce() + Send>) -> BoxFuture<'static, ()> {
        Box::pin(async move {
            tokio::task::spawn_blocking(|| offloaded(work)).await.unwrap();
        })
    }
}

/// Remembers that the node wanted to end.
#[derive(Default)]
pub(crate) struct Ended(pub(crate) AtomicBool);

impl Exit for Ended {
    fn exit(&self, reason: &str) {
        eprintln!("a node ends: {reason}");
        self.0.store(true, Ordering::SeqCst);
    }
}

/// Counts what it is told.
#[derive(Default)]
pub(crate) struct Heard {
    pub(crate) anchors: parking_lot::Mutex<BTreeMap<(ShardId, AnchorId), bool>>,
    pub(crate) replaced: parking_lot::Mutex<Vec<ShardId>>,
    /// Splits' children that are not open yet, with the revision that they were born at.
    born: parking_lot::Mutex<BTreeMap<ShardId, u64>>,
    /// Children that opened with other rows than it was told that they were born with.
    pub(crate) misled: parking_lot::Mutex<Vec<ShardId>>,
    /// Done by whoever opens the next replica, in the middle of that.
    pub(crate) at_opening: parking_lot::Mutex<Option<Box<dyn FnOnce() + Send>>>,
}

impl Listener for Heard {
    fn opened(&self, replica: &Arc<Replica>) {
        let work = self.at_opening.lock().take();
        work.into_iter().for_each(tokio::task::block_in_place);
        let (shard, revision) = (replica.shard_id(), replica.state().revision);
        if self.born.lock().remove(&shard).is_some_and(|born| born != revision) {
            self.misled.lock().push(shard);
        }
    }

    fn applied(&self, shard: ShardId, changes: &Changes) {
        if let Some(child) = &changes.child {
            self.born.lock().insert(child.descriptor.shard_id, child.revision);
        }
        let mut anchors = self.anchors.lock();
        for (id, anchor) in &changes.anchors {
            anchors.insert((shard, *id), anchor.is_some());
        }
    }

    fn replaced(&self, replica: &Arc<Replica>) {
        self.replaced.lock().push(replica.shard_id());
    }

    fn removed(&self, shard: ShardId) {
        self.born.lock().remove(&shard);
    }
}

struct Echo;

impl CallHandler for Echo {
    fn call(&self, from: NodeId, content: Bytes) -> BoxFuture<'static, Bytes> {
        Box::pin(async move {
            let mut answer = from.0.to_be_bytes().to_vec();
            answer.extend_from_slice(&content);
            answer.into()
        })
    }
}

/// One node.
pub(crate) struct TestNode {
    pub(crate) identity: Identity,
    pub(crate) disk: Disk,
    pub(crate) heard: Arc<Heard>,
    pub(crate) ended: Arc<Ended>,
    pub(crate) address: String,
    pub(crate) running: Option<Running>,
    pub(crate) region: String,
    pub(crate) zone: String,
    /// Reservations of the ports that it has listened on.
    ports: Vec<TcpSocket>,
}

/// A node's running parts, on threads of their own: a crash ends every task and connection.
pub(crate) struct Running {
    pub(crate) host: Host,
    pub(crate) snapshots: Arc<SnapshotStore>,
    runtime: Option<Runtime>,
}

impl Drop for Running {
    fn drop(&mut self) {
        if let Some(runtime) = self.runtime.take() {
            runtime.shutdown_background();
        }
    }
}

/// Several nodes, one per zone.
pub(crate) struct TestCluster {
    pub(crate) nodes: Vec<TestNode>,
    pub(crate) config: ConsensusConfig,
    pub(crate) wires: Wires,
}

fn seams(disk: &Disk, exit: Arc<Ended>) -> Seams {
    let (log, state): (Arc<dyn LogStore>, Arc<dyn StateStore>) = match &disk.durable {
        Some(durable) => durable.open(),
        None => (disk.log.clone(), disk.state.clone()),
    };
    Seams {
        dial: Arc::new(WireDial { own: disk.address.clone(), wires: disk.wires.clone() }),
        clock: Arc::new(TestClock {
            start: monotonic_now(),
            wall_ahead_ms: disk.wall_ahead_ms.clone(),
        }),
        seed: 1,
        offload: Arc::new(Inline),
        log: Arc::new(StallingLog { log, stall: disk.stall.clone() }),
        state: Arc::new(HoldingState { state, hold: disk.hold.clone() }),
        snapshots: Arc::new(disk.snapshots()),
        exit,
        #[cfg(debug_assertions)]
        hooks: disk.hooks.clone(),
    }
}

fn registration(region: &str, zone: &str, address: &str) -> NodeRegistration {
    NodeRegistration {
        region: region.into(),
        zone: zone.into(),
        peer_address: address.into(),
        client_address: address.into(),
        version: "test".into(),
    }
}

/// Listens on an ephemeral port. The second socket reserves the port without listening, so that no
/// other test gets it while the node is down.
async fn listen() -> (tokio::net::TcpListener, TcpSocket) {
    let port = TcpSocket::new_v4().unwrap();
    // Only Linux lets two sockets bind one address in this way.
    if !cfg!(target_os = "linux") {
        return (tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap(), port);
    }
    port.set_reuseaddr(true).unwrap();
    port.bind(([127, 0, 0, 1], 0).into()).unwrap();
    (tokio::net::TcpListener::bind(port.local_addr().unwrap()).await.unwrap(), port)
}

impl TestNode {
    /// Binds, joins where needed, and starts.
    async fn first_start(
        (region, zone): (&str, &str),
        join_at: Option<&str>,
        config: &ConsensusConfig,
        instance: u128,
        disk: Disk,
        wires: &Wires,
    ) -> Self {
        let (listener, port) = listen().await;
        let address = listener.local_addr().unwrap().to_string();
        let wires = wires.clone();
        let disk = Disk { address: address.clone(), wires, ..disk };
        let ended = Arc::new(Ended::default());
        let node = registration(region, zone, &address);
        let (identity, peers, found) = match join_at {
            None => (founder(fresh_cluster_id(), instance), Vec::new(), Some("test".to_owned())),
            Some(at) => {
                let seams = seams(&disk, ended.clone());
                let joined =
                    join_with_failovers(&[at.to_owned()], instance, &node, &seams).await.unwrap();
                *disk.failovers.records.lock() = joined.failovers;
                disk.format.version.store(joined.format, Ordering::SeqCst);
                (joined.identity, joined.peers, None)
            }
        };
        let mut this = Self {
            identity,
            disk,
            heard: Arc::default(),
            ended,
            address,
            running: None,
            region: region.into(),
            zone: zone.into(),
            ports: vec![port],
        };
        this.run(listener, peers, found, config).await;
        this
    }

    async fn run(
        &mut self,
        listener: tokio::net::TcpListener,
        peers: Vec<(NodeId, String)>,
        found: Option<String>,
        config: &ConsensusConfig,
    ) {
        let start = HostStart {
            identity: self.identity.clone(),
            node: registration(&self.region, &self.zone, &self.address),
            found,
            peers,
            config: config.clone(),
        };
        let seams = seams(&self.disk, self.ended.clone());
        let snapshots = seams.snapshots.clone();
        let (heard, failovers) = (self.heard.clone(), self.disk.failovers.load());
        let format = self.disk.format.load();
        let listener = listener.into_std().unwrap();
        let runtime = tokio::runtime::Builder::new_multi_thread()
            .worker_threads(2)
            .enable_all()
            .build()
            .unwrap();
        let started = runtime.spawn(async move {
            let host = Host::start(start, seams, failovers, format, heard, Arc::new(Echo));
            let host = host.await.unwrap();
            let service = host.peer_service();
            let listener = tokio::net::TcpListener::from_std(listener).unwrap();
            let incoming = tonic::transport::server::TcpIncoming::from(listener);
            tokio::spawn(Server::builder().add_service(service).serve_with_incoming(incoming));
            host
        });
        let host = started.await.unwrap();
        self.running = Some(Running { host, snapshots, runtime: Some(runtime) });
    }

    /// Starts again at another address; `peers` are where it looks for the others.
    pub(crate) async fn start_elsewhere(
        &mut self,
        peers: Vec<(NodeId, String)>,
        config: &ConsensusConfig,
    ) {
        let (listener, port) = listen().await;
        self.ports.push(port);
        self.address = listener.local_addr().unwrap().to_string();
        self.disk.address = self.address.clone();
        self.run(listener, peers, None, config).await;
    }

    pub(crate) fn host(&self) -> &Host {
        &self.running.as_ref().unwrap().host
    }

    /// Blocks both worker threads of the node, as SIGSTOP would, until the flag is cleared.
    pub(crate) async fn freeze(&self, is_frozen: &Arc<AtomicBool>) {
        let runtime = self.running.as_ref().unwrap().runtime.as_ref().unwrap();
        for _ in 0..runtime.metrics().num_workers() {
            let (is_frozen, (blocks, blocked)) =
                (is_frozen.clone(), tokio::sync::oneshot::channel());
            runtime.spawn(async move {
                blocks.send(()).unwrap();
                while is_frozen.load(Ordering::SeqCst) {
                    std::thread::sleep(Duration::from_millis(5));
                }
            });
            blocked.await.unwrap();
        }
    }

    /// Tasks that the node has not ended.
    pub(crate) fn tasks(&self) -> usize {
        let running = self.running.as_ref().unwrap();
        running.runtime.as_ref().unwrap().metrics().num_alive_tasks()
    }

    /// Ends the node at once; with `power`, what was not durable is lost as well.
    pub(crate) async fn crash(&mut self, power: bool) {
        let runtime = self.running.take().unwrap().runtime.take().unwrap();
        let ended = tokio::task::spawn_blocking(|| runtime.shutdown_timeout(PATIENCE));
        ended.await.unwrap();
        if power && self.disk.durable.is_none() {
            self.disk.log.crash();
            self.disk.state.crash();
            self.disk.files = self.disk.files.after_crash(0);
        }
    }
}

impl TestCluster {
    pub(crate) async fn start(count: usize) -> Self {
        Self::start_with(count, test_config()).await
    }

    pub(crate) async fn start_with(count: usize, config: ConsensusConfig) -> Self {
        Self::start_on(count, config, || None).await
    }

    /// Nodes on disks that `durable` makes.
    pub(crate) async fn start_on(
        count: usize,
        config: ConsensusConfig,
        durable: impl Fn() -> Option<DurableDisk>,
    ) -> Self {
        Self::start_in_on(&vec![HOME; count], config, durable).await
    }

    /// One node for each entry, in that region.
    pub(crate) async fn start_in(regions: &[&str]) -> Self {
        Self::start_in_on(regions, test_config(), || None).await
    }

    /// One node for each entry, in that region and on a disk that `durable` makes.
    pub(crate) async fn start_in_on(
        regions: &[&str],
        config: ConsensusConfig,
        durable: impl Fn() -> Option<DurableDisk>,
    ) -> Self {
        let cluster = Self::start_at(NEWEST_FORMAT, regions, config, durable).await;
        assert!(cluster.nodes[0].host().protocol().is_finalized(), "raise NEWEST_FORMAT");
        cluster
    }

    /// Nodes with the previous release's format, as upgrades leave them until they are finalized.
    pub(crate) async fn start_unfinalized(count: usize, config: ConsensusConfig) -> Self {
        Self::start_at(anchorhold_consensus::PREVIOUS_FORMAT, &vec![HOME; count], config, || None)
            .await
    }

    /// As [`Self::start_in_on`], with this format stamp.
    async fn start_at(
        format: u32,
        regions: &[&str],
        config: ConsensusConfig,
        durable: impl Fn() -> Option<DurableDisk>,
    ) -> Self {
        anchorhold_testing::raise_file_limit();
        // `RUST_LOG=debug` shows what a failing test went through.
        let filter = tracing_subscriber::EnvFilter::from_default_env();
        let log = tracing_subscriber::fmt().with_env_filter(filter).with_test_writer();
        drop(log.try_init());
        let mut nodes: Vec<TestNode> = Vec::new();
        let wires = Wires::default();
        for (number, region) in regions.iter().enumerate() {
            let zone = format!("zone-{}", number % 3);
            let join_at = nodes.first().map(|first| first.address.clone());
            let instance = 1 + number as u128;
            let (join_at, disk) = (join_at.as_deref(), Disk { durable: durable(), ..Disk::new() });
            disk.format.version.store(format, Ordering::SeqCst);
            let node =
                TestNode::first_start((region, &zone), join_at, &config, instance, disk, &wires);
            let node = node.await;
            nodes.push(node);
        }
        let cluster = Self { nodes, config, wires };
        // Two voters survive no more than one does, so a second node only follows.
        let at_home = regions.iter().filter(|region| **region == regions[0]).count();
        cluster.wait_for_voters(if at_home < 3 { 1 } else { 3 }).await;
        cluster
    }

    /// Adds a node in a region, which joins at node `at`. Returns its number.
    pub(crate) async fn add_node(&mut self, region: &str, at: usize) -> usize {
        self.add_node_on(region, at, None).await
    }

    /// As [`Self::add_node`], on this disk.
    pub(crate) async fn add_node_on(
        &mut self,
        region: &str,
        at: usize,
        durable: Option<DurableDisk>,
    ) -> usize {
        let disk = Disk { durable, ..Disk::new() };
        let number = self.nodes.len();
        let (zone, instance) = (format!("zone-{}", number % 3), 1 + number as u128);
        let (place, at) = ((region, zone.as_str()), Some(self.nodes[at].address.as_str()));
        let node =
            TestNode::first_start(place, at, &self.config, instance, disk, &self.wires).await;
        self.nodes.push(node);
        number
    }

    /// The seams of a node that is not started, for a test that asks to join by itself.
    pub(crate) fn newcomer(&self, region: &str) -> (NodeRegistration, Seams) {
        let disk = Disk { wires: self.wires.clone(), ..Disk::new() };
        (registration(region, "zone-0", ""), seams(&disk, Arc::default()))
    }

    async fn wait_for_voters(&self, count: usize) {
        eventually("the catalog has its voters", || {
            let known = self
                .nodes
                .iter()
                .filter(|node| node.host().catalog().borrow().nodes.len() == self.nodes.len());
            let status = self.nodes[0].host().catalog_replica().status();
            (known.count() == self.nodes.len() && count <= status.voters.max(1)).then_some(())
        })
        .await;
    }

    pub(crate) async fn restart(&mut self, number: usize) {
        self.restart_with(number, None).await;
    }

    /// Starts a node again, with the name of the cluster that it is to found if there is none.
    pub(crate) async fn restart_with(&mut self, number: usize, found: Option<String>) {
        let config = self.config.clone();
        let peers = self.addresses();
        let node = &mut self.nodes[number];
        let listener = tokio::net::TcpListener::bind(&node.address).await.unwrap();
        node.run(listener, peers, found, &config).await;
    }

    /// Raises all nodes to the newest format.
    pub(crate) async fn finalize(&self) {
        let nodes = &self.nodes;
        let finalize = async {
            while !nodes.iter().all(|node| node.host().protocol().is_finalized()) {
                drop(nodes[0].host().protocol().finalize().await);
                tokio::time::sleep(Duration::from_millis(10)).await;
            }
        };
        tokio::time::timeout(PATIENCE, finalize).await.unwrap();
    }

    /// Lets no node write a feature map's file, so that new maps stay in their rows.
    pub(crate) fn keep_maps_inline(&self) {
        for node in &self.nodes {
            node.disk.files().set_full_dir(Some(std::path::Path::new("/maps")));
        }
    }

    /// Where all nodes are.
    pub(crate) fn addresses(&self) -> Vec<(NodeId, String)> {
        self.nodes.iter().map(|n| (n.identity.node_id, n.address.clone())).collect()
    }

    /// Starts all nodes again at other addresses, each with what it knew of the others before.
    pub(crate) async fn move_all(&mut self) {
        let peers = self.addresses();
        for node in &mut self.nodes {
            node.crash(false).await;
        }
        for node in &mut self.nodes {
            node.start_elsewhere(peers.clone(), &self.config).await;
        }
    }

    /// Waits until another node than this one leads a shard.
    pub(crate) async fn led_by_another(&self, shard: ShardId, than: usize) -> usize {
        eventually("another node leads", || {
            let others = self.nodes.iter().enumerate().filter(|(number, _)| *number != than);
            let mut leads = others.filter(|(_, node)| {
                node.running
                    .as_ref()
                    .and_then(|running| running.host.replica(shard))
                    .is_some_and(|replica| replica.is_leader())
            });
            leads.next().map(|(number, _)| number)
        })
        .await
    }

    /// Creates an account with shards on all nodes, and waits until each is led.
    pub(crate) async fn create_account(&self, name: &str, cuts: Vec<Key>) -> Vec<ShardId> {
        let shards = self.create_account_unled(name, cuts).await;
        for shard in &shards {
            let leader = self.nodes[self.leader_of(*shard).await].host();
            let state = leader.replica(*shard).unwrap().state();
            // A quorum elects a leader before the last voter has opened its replica.
            for node in
                self.nodes.iter().filter(|it| it.running.is_some() && !self.wires.has_cuts())
            {
                if state.descriptor.replica_on(node.identity.node_id).is_some() {
                    eventually("each voter has its replica", || node.host().replica(*shard)).await;
                }
            }
        }
        shards
    }

    /// Creates an account with shards on all nodes.
    pub(crate) async fn create_account_unled(&self, name: &str, cuts: Vec<Key>) -> Vec<ShardId> {
        let nodes: Vec<NodeId> = self.nodes.iter().map(|node| node.identity.node_id).collect();
        let placements = (0..=cuts.len())
            .map(|shard| {
                let mut voters = nodes.clone();
                voters.rotate_left(shard % nodes.len());
                voters.truncate(3);
                voters
            })
            .collect();
        let command = CatalogCommand::CreateAccount {
            request_id: RequestId(name.bytes().fold(1, |id, byte| id * 31 + u128::from(byte))),
            name: name.into(),
            class: DEFAULT_CLASS,
            number: None,
            keys: Vec::<ApiKey>::new(),
            cuts,
            placements,
        };
        let runs = self.nodes.iter().find(|node| node.running.is_some()).unwrap();
        let outcome = runs.host().propose_catalog(command, PATIENCE).await.unwrap();
        let CatalogOutcome::AccountCreated { shards, .. } = outcome else {
            panic!("not created: {outcome:?}");
        };
        shards
    }

    /// The number of the running node that leads a shard.
    pub(crate) async fn leader_of(&self, shard: ShardId) -> usize {
        eventually("the shard is led", || {
            self.nodes.iter().position(|node| {
                node.running.as_ref().is_some_and(|running| {
                    running.host.replica(shard).is_some_and(|replica| replica.is_leader())
                })
            })
        })
        .await
    }

    /// Writes through whoever leads, until there is an outcome.
    pub(crate) async fn write(&self, shard: ShardId, item: u64) -> AnchorId {
        let anchor = anchor(item);
        let id = anchor.id;
        loop {
            let leader = self.leader_of(shard).await;
            let Some(replica) = self.nodes[leader].host().replica(shard) else { continue };
            let command = Command {
                operation: OperationId { request_id: RequestId(u128::from(item)), item: 0 },
                epoch: replica.state().descriptor.epoch,
                write: Write::Create(Box::new(anchor.clone())),
            };
            match replica.propose(vec![command], Duration::from_secs(5)).await {
                Ok(outcomes) => match &outcomes[..] {
                    [Outcome::Written { .. }] => return id,
                    other => panic!("not written: {other:?}"),
                },
                Err(ProposeError::NotLeader { .. } | ProposeError::OutcomeUnknown { .. }) => {
                    tokio::time::sleep(Duration::from_millis(10)).await;
                }
                Err(error) => panic!("{error}"),
            }
        }
    }
}

/// Starts a node that founds a cluster by itself, on the caller's runtime and without a network.
pub(crate) async fn start_alone() -> (Host, Arc<Stall>) {
    let disk = Disk::new();
    let start = HostStart {
        identity: founder(fresh_cluster_id(), 1),
        node: registration(HOME, "zone-0", "nowhere"),
        found: Some("test".to_owned()),
        peers: Vec::new(),
        config: ConsensusConfig::default(),
    };
    let (seams, heard) = (seams(&disk, Arc::default()), Arc::new(Heard::default()));
    let (failovers, format) = (disk.failovers.load(), disk.format.load());
    let host = Host::start(start, seams, failovers, format, heard, Arc::new(Echo));
    (host.await.unwrap(), disk.stall)
}

/// Places that anchors lie at.
pub(crate) const PLACES: u64 = 3_400;

/// An anchor of the first account, near a place that `item` chooses.
pub(crate) fn anchor(item: u64) -> Anchor {
    #[expect(clippy::cast_precision_loss, reason = "small numbers")]
    let longitude = -170.0 + (item % PLACES) as f64 / 10.0;
    let point = GeoPoint::new(10.0, longitude, 0.0).unwrap();
    let pose = Pose::Geo { point, orientation: Orientation::IDENTITY };
    Anchor {
        id: AnchorId::derive(FIRST_ACCOUNT, &pose, RequestId(u128::from(item)), 0, 0),
        pose,
        accuracy: Accuracy::default(),
        properties: [("item".to_owned(), item.to_string())].into(),
        tags: Default::default(),
        expire_time: None,
        create_time: Timestamp(0),
        update_time: Timestamp(0),
        creator: String::new(),
        quality: None,
        version: Version::default(),
        created_by: None,
        feature_map: None,
        alias: None,
        audience: [].into(),
        links: Vec::new(),
        map_quality: None,
    }
}

/// The number that the first account of a cluster gets.
const FIRST_ACCOUNT: AccountNumber = AccountNumber(1);

/// Polls until there is an answer; fails after [`PATIENCE`].
pub(crate) async fn eventually<T>(what: &'static str, mut poll: impl FnMut() -> Option<T>) -> T {
    let wait = async {
        loop {
            if let Some(answer) = poll() {
                return answer;
            }
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    };
    tokio::time::timeout(PATIENCE, wait).await.unwrap_or_else(|_| panic!("never: {what}"))
}

/// Clusters of one test are strangers to each other.
fn fresh_cluster_id() -> u128 {
    static NEXT: AtomicU64 = AtomicU64::new(7);
    u128::from(NEXT.fetch_add(1, Ordering::Relaxed))
}
