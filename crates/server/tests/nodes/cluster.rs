//! Starts nodes, makes an account, gives clients.

use std::future::Future;
use std::net::SocketAddr;
use std::sync::atomic::{AtomicU16, AtomicU64, Ordering};
use std::sync::{Arc, LazyLock};
use std::time::Duration;

use anchorhold_consensus::Clock;
use anchorhold_consensus::seams::BoxFuture;
use anchorhold_model::Timestamp;

use anchorhold_proto::admin_v1::account_service_client::AccountServiceClient;
use anchorhold_proto::admin_v1::cluster_service_client::ClusterServiceClient;
use anchorhold_proto::admin_v1::placement_service_client::PlacementServiceClient;
use anchorhold_proto::admin_v1::region_service_client::RegionServiceClient;
use anchorhold_proto::admin_v1::{CreateAccountRequest, GetClusterStatusRequest};
use anchorhold_proto::v1::anchor_service_client::AnchorServiceClient;
use anchorhold_proto::v1::localization_service_client::LocalizationServiceClient;
use anchorhold_proto::v1::locate_service_client::LocateServiceClient;
use anchorhold_proto::{admin_v1, v1};
use anchorhold_server::core::Core;
use anchorhold_server::limits::permits::{Bounds, Permit};
use anchorhold_server::{
    Addresses, AdminKey, ConfigError, Listen, Listening, Node, NodeConfig, NodeError, NodeSeams,
};
use anchorhold_testing::nodes::{NodePermit, reserve_nodes};
use anchorhold_testing::wait::until;
use futures::FutureExt as _;
use rand::rngs::StdRng;
use rand::{Rng as _, SeedableRng as _};
use tempfile::TempDir;
use tokio::runtime::Runtime;
use tonic::service::interceptor::InterceptedService;
use tonic::transport::{Channel, Endpoint};
use tonic::{Request, Status};

use crate::slow_disk::{SlowDisk, TimedStores};

/// Threads of each node.
const WORKERS: usize = 2;
pub(crate) const ADMIN_KEY: &str = "aha_0123456789abcdef0123";

/// The machine's clocks, its wall clock so many milliseconds ahead.
struct AheadClock {
    real: Arc<dyn Clock>,
    ahead_ms: Arc<AtomicU64>,
}

impl Clock for AheadClock {
    fn wall(&self) -> Timestamp {
        Timestamp(self.real.wall().0 + self.ahead_ms.load(Ordering::Relaxed))
    }

    fn monotonic(&self) -> Duration {
        self.real.monotonic()
    }
}

/// Takes free ports from below the range of outgoing connections, each once. Another test's connection
/// could take the port of a stopped node, and keep it for a minute after it is closed.
struct LowPorts(Arc<dyn Listen>);

impl Listen for LowPorts {
    fn listen(&self, mut address: SocketAddr) -> BoxFuture<'_, std::io::Result<Listening>> {
        static NEXT: LazyLock<AtomicU16> =
            LazyLock::new(|| AtomicU16::new(StdRng::from_os_rng().random_range(10_000..30_000)));
        if address.port() != 0 {
            return self.0.listen(address);
        }
        Box::pin(async move {
            loop {
                address.set_port(NEXT.fetch_add(1, Ordering::Relaxed));
                match self.0.listen(address).await {
                    Err(error) if error.kind() == std::io::ErrorKind::AddrInUse => {}
                    bound => return bound,
                }
            }
        })
    }
}

/// A node on threads of its own: what it leaves behind when it stops, such as the connections that
/// its peers keep open, ends with them.
pub(crate) struct Running {
    node: Option<Node>,
    runtime: Option<Runtime>,
}

impl Running {
    async fn build(
        config: NodeConfig,
        ahead_ms: &Arc<AtomicU64>,
        slow: &SlowDisk,
    ) -> Result<Self, NodeError> {
        let mut threads = tokio::runtime::Builder::new_multi_thread();
        let threads = threads.worker_threads(WORKERS).enable_all().build();
        let mut running = Self { node: None, runtime: Some(threads.unwrap()) };
        let mut seams = NodeSeams::real();
        seams.clock = Arc::new(AheadClock { real: seams.clock, ahead_ms: Arc::clone(ahead_ms) });
        seams.open = Arc::new(TimedStores { stores: seams.open, slow: Arc::clone(slow) });
        seams.listen = Arc::new(LowPorts(seams.listen));
        let build = Node::build(config, seams);
        let built = running.runtime.as_ref().unwrap().spawn(build).await.unwrap();
        running.node = Some(built?);
        Ok(running)
    }

    async fn shutdown(mut self) {
        let node = self.node.take().unwrap();
        self.runtime.as_ref().unwrap().spawn(node.shutdown()).await.unwrap();
    }
}

impl std::ops::Deref for Running {
    type Target = Node;

    fn deref(&self) -> &Node {
        self.node.as_ref().unwrap()
    }
}

impl Drop for Running {
    fn drop(&mut self) {
        self.runtime.take().unwrap().shutdown_background();
    }
}

/// Nodes of one cluster, one a zone.
pub(crate) struct Cluster {
    pub(crate) nodes: Vec<Option<Running>>,
    dirs: Vec<TempDir>,
    addresses: Vec<Addresses>,
    zones: Vec<usize>,
    /// By how many milliseconds each node's wall clock is ahead of the machine's.
    ahead_ms: Vec<Arc<AtomicU64>>,
    /// Which node's disk is far slower than the others'.
    pub(crate) slow_disk: SlowDisk,
    /// What clients connect with; `None` for plaintext.
    pub(crate) tls: Option<anchorhold_tls::Connector>,
    change: Box<dyn Fn(&mut NodeConfig) + Send + Sync>,
    _permit: NodePermit,
}

/// Adds a key to each request.
#[derive(Clone)]
pub(crate) struct Key(String);

pub(crate) type Authorized = InterceptedService<Channel, Key>;

impl tonic::service::Interceptor for Key {
    fn call(&mut self, mut request: Request<()>) -> Result<Request<()>, Status> {
        let value = format!("Bearer {}", self.0).parse().unwrap();
        request.metadata_mut().insert("authorization", value);
        Ok(request)
    }
}

/// Waits until something holds; fails the test with its name if it never does.
pub(crate) async fn eventually<T, F: Future<Output = Option<T>>>(
    what: &str,
    mut look: impl FnMut() -> F,
) -> T {
    until(what, || look().map(|found| found.ok_or("not yet"))).await
}

fn is_still_held(error: &NodeError) -> bool {
    matches!(error, NodeError::Listen { .. })
        || matches!(error, NodeError::Store { reason, .. } if reason.contains("in use"))
}

pub(crate) fn config(dir: &TempDir, zone: usize) -> NodeConfig {
    let any: SocketAddr = "127.0.0.1:0".parse().unwrap();
    let mut config = NodeConfig {
        data_dir: dir.path().to_owned(),
        zone: format!("zone-{zone}"),
        client_address: any,
        peer_address: any,
        http_address: Some(any),
        admin_key: AdminKey { plain: Some(ADMIN_KEY.to_owned()), ..AdminKey::default() },
        ..NodeConfig::default()
    };
    // A busy machine must not trip these. A test of either sets its own value.
    config.limits.deadline_ms_default = 60_000;
    config.consensus.log_stall_ms = 60_000;
    config
}

impl Cluster {
    /// A cluster of nodes, healthy.
    pub(crate) async fn start(nodes: usize) -> Self {
        Self::start_with(nodes, |_| {}).await
    }

    /// A cluster of nodes with other settings, healthy.
    pub(crate) async fn start_with(
        nodes: usize,
        change: impl Fn(&mut NodeConfig) + Send + Sync + 'static,
    ) -> Self {
        Self::start_in_zones(&(0..nodes).collect::<Vec<_>>(), change).await
    }

    /// A cluster with a node in each of these zones, healthy.
    pub(crate) async fn start_in_zones(
        zones: &[usize],
        change: impl Fn(&mut NodeConfig) + Send + Sync + 'static,
    ) -> Self {
        let change = Box::new(change);
        let mut cluster = Self {
            nodes: Vec::new(),
            dirs: Vec::new(),
            addresses: Vec::new(),
            zones: Vec::new(),
            ahead_ms: Vec::new(),
            slow_disk: SlowDisk::default(),
            tls: None,
            change,
            _permit: reserve_nodes(zones.len()).await,
        };
        for zone in zones {
            cluster.add(*zone).await;
        }
        cluster.wait_healthy().await;
        cluster
    }

    /// Adds a node to a zone.
    pub(crate) async fn add(&mut self, zone: usize) {
        let dir = tempfile::tempdir().unwrap();
        let mut config = config(&dir, zone);
        (self.change)(&mut config);
        match self.nodes.iter().flatten().next() {
            None => config.bootstrap = Some("test".to_owned()),
            Some(first) => config.join = vec![first.addresses().peer.to_string()],
        }
        let ahead_ms = self.ahead_ms.first().map_or(0, |first| first.load(Ordering::Relaxed));
        let ahead_ms = Arc::new(AtomicU64::new(ahead_ms));
        let node = Running::build(config, &ahead_ms, &self.slow_disk).await.unwrap();
        self.addresses.push(node.addresses());
        self.nodes.push(Some(node));
        self.dirs.push(dir);
        self.zones.push(zone);
        self.ahead_ms.push(ahead_ms);
    }

    /// Sets the wall clocks of all nodes forward.
    pub(crate) fn pass(&self, time: Duration) {
        (0..self.nodes.len()).for_each(|node| self.pass_on(node, time));
    }

    /// Sets one node's wall clock forward.
    pub(crate) fn pass_on(&self, node: usize, time: Duration) {
        let time_ms = u64::try_from(time.as_millis()).unwrap();
        self.ahead_ms[node].fetch_add(time_ms, Ordering::Relaxed);
    }

    /// Reloads a node with its own settings, changed so. Returns those that need a restart.
    pub(crate) fn reload(
        &self,
        node: usize,
        change: impl FnOnce(&mut NodeConfig),
    ) -> Result<Vec<String>, ConfigError> {
        let mut config = config(&self.dirs[node], self.zones[node]);
        (self.change)(&mut config);
        config.bootstrap = (node == 0).then(|| "test".to_owned());
        change(&mut config);
        self.nodes[node].as_ref().unwrap().reload(&config)
    }

    /// Where a node keeps everything.
    pub(crate) fn dir(&self, node: usize) -> &std::path::Path {
        self.dirs[node].path()
    }

    /// What the first node that runs finds wrong with the cluster.
    pub(crate) async fn problems(&self) -> Option<Vec<String>> {
        let key = Key(ADMIN_KEY.to_owned());
        let mut client = ClusterServiceClient::with_interceptor(self.channel(self.first()), key);
        let status = client.get_cluster_status(GetClusterStatusRequest {}).await.ok()?;
        Some(status.into_inner().problems)
    }

    /// Waits until the first node that runs finds the cluster healthy.
    pub(crate) async fn wait_healthy(&self) {
        until("the cluster is healthy", || async {
            let mut client = ClusterServiceClient::with_interceptor(
                self.channel(self.first()),
                Key(ADMIN_KEY.to_owned()),
            );
            let status = client.get_cluster_status(GetClusterStatusRequest {}).await;
            let status = status.map_err(|status| vec![status.to_string()])?.into_inner();
            let running = self.nodes.iter().flatten().count();
            let all = usize::try_from(status.nodes_up).unwrap() == running;
            let is_healthy = all && status.health() == admin_v1::Health::Healthy;
            if is_healthy { Ok(()) } else { Err(status.problems) }
        })
        .await;
    }

    fn first(&self) -> usize {
        self.nodes.iter().position(Option::is_some).unwrap()
    }

    pub(crate) fn channel(&self, node: usize) -> Channel {
        let address = self.nodes[node].as_ref().unwrap().addresses().client;
        let endpoint = Endpoint::from_shared(format!("http://{address}")).unwrap();
        match &self.tls {
            Some(tls) => tls.channel(endpoint),
            None => endpoint.connect_lazy(),
        }
    }

    pub(crate) fn accounts(&self, node: usize) -> AccountServiceClient<Authorized> {
        let key = Key(ADMIN_KEY.to_owned());
        AccountServiceClient::with_interceptor(self.channel(node), key)
    }

    pub(crate) fn placement(&self, node: usize) -> PlacementServiceClient<Authorized> {
        let key = Key(ADMIN_KEY.to_owned());
        PlacementServiceClient::with_interceptor(self.channel(node), key)
    }

    pub(crate) fn regions(&self, node: usize) -> RegionServiceClient<Authorized> {
        RegionServiceClient::new(self.authorized(node, ADMIN_KEY))
    }

    pub(crate) fn authorized(&self, node: usize, key: &str) -> Authorized {
        InterceptedService::new(self.channel(node), Key(key.to_owned()))
    }

    pub(crate) fn anchors(&self, node: usize, key: &str) -> AnchorServiceClient<Authorized> {
        AnchorServiceClient::with_interceptor(self.channel(node), Key(key.to_owned()))
    }

    pub(crate) fn localizations(
        &self,
        node: usize,
        key: &str,
    ) -> LocalizationServiceClient<Authorized> {
        LocalizationServiceClient::new(self.authorized(node, key))
    }

    pub(crate) fn locates(&self, node: usize, key: &str) -> LocateServiceClient<Authorized> {
        LocateServiceClient::with_interceptor(self.channel(node), Key(key.to_owned()))
    }

    /// Makes an account; its key.
    pub(crate) async fn account(&self, name: &str, shards: u32) -> String {
        let request = CreateAccountRequest { name: name.to_owned(), shards, ..Default::default() };
        let created = self.accounts(0).create_account(request).await.unwrap().into_inner();
        assert_eq!(created.account.unwrap().shards, shards.max(1));
        // Every shard has its leader.
        self.wait_healthy().await;
        created.api_key
    }

    /// Lets a node stand still as a stopped process does, its connections open, until what is
    /// returned is dropped.
    pub(crate) async fn freeze(&self, node: usize) -> Vec<std::sync::mpsc::Sender<()>> {
        let runtime = self.nodes[node].as_ref().unwrap().runtime.as_ref().unwrap();
        let mut held = Vec::new();
        for _ in 0..WORKERS {
            let (hold, released) = std::sync::mpsc::channel::<()>();
            let (begin, begun) = tokio::sync::oneshot::channel();
            runtime.spawn(async move {
                let _ = begin.send(());
                // Blocks the thread itself: nothing else runs on it.
                let _ = released.recv();
            });
            begun.await.unwrap();
            held.push(hold);
        }
        held
    }

    /// Stops a node in good order.
    pub(crate) async fn stop(&mut self, node: usize) {
        self.nodes[node].take().unwrap().shutdown().await;
    }

    /// Restarts all nodes with the previous release's format stamp, as an upgrade leaves them. They must not
    /// have stored anything in a newer format.
    pub(crate) async fn unfinalize(&mut self) {
        self.stop_all().await;
        for node in 0..self.nodes.len() {
            let stamp = r#"{"data_format":9,"written_by":"0.8.0"}"#;
            std::fs::write(self.dir(node).join("format"), stamp).unwrap();
        }
        for node in 0..self.nodes.len() {
            self.restart(node).await;
        }
        self.wait_healthy().await;
    }

    /// Starts a stopped node on its old directory, at its old addresses: nodes that change theirs
    /// all at once do not find each other.
    pub(crate) async fn restart(&mut self, node: usize) {
        self.try_restart(node, |_| {}).await.unwrap();
    }

    /// As [`Self::restart`], with other settings for this start, which may be refused.
    pub(crate) async fn try_restart(
        &mut self,
        node: usize,
        change: impl Fn(&mut NodeConfig),
    ) -> Result<(), NodeError> {
        // The last tasks of the old node may still hold the log or the state for a moment.
        let node_again = eventually("the node starts again", || {
            let mut config = config(&self.dirs[node], self.zones[node]);
            (self.change)(&mut config);
            config.client_address = self.addresses[node].client;
            config.peer_address = self.addresses[node].peer;
            // As whoever wrote down once how it is started.
            config.bootstrap = (node == 0).then(|| "test".to_owned());
            change(&mut config);
            let (ahead_ms, slow) = (Arc::clone(&self.ahead_ms[node]), Arc::clone(&self.slow_disk));
            async move {
                match Running::build(config, &ahead_ms, &slow).await {
                    Ok(node) => Some(Ok(node)),
                    Err(error) if is_still_held(&error) => {
                        eprintln!("node {node} does not start yet: {error}");
                        None
                    }
                    Err(error) => Some(Err(error)),
                }
            }
        })
        .await;
        self.nodes[node] = Some(node_again?);
        Ok(())
    }

    /// Starts a node at other addresses on a directory that says that it is one of these nodes.
    pub(crate) async fn start_copy(&self, node: usize) -> Result<Running, NodeError> {
        let dir = tempfile::tempdir().unwrap();
        for file in ["identity", "instance", "peers"] {
            std::fs::copy(self.dir(node).join(file), dir.path().join(file)).unwrap();
        }
        let mut config = config(&dir, self.zones[node]);
        (self.change)(&mut config);
        Running::build(config, &self.ahead_ms[node], &self.slow_disk).await
    }

    pub(crate) async fn stop_all(&mut self) {
        for node in 0..self.nodes.len() {
            if self.nodes[node].is_some() {
                self.stop(node).await;
            }
        }
    }
}

pub(crate) fn geo(latitude_deg: f64, longitude_deg: f64, height_m: f64) -> v1::Anchor {
    let geo = v1::GeoPose { latitude_deg, longitude_deg, height_m, orientation: None };
    let pose = v1::Pose { frame: Some(v1::pose::Frame::Geo(geo)) };
    v1::Anchor { pose: Some(pose), ..v1::Anchor::default() }
}

pub(crate) fn request_id(number: u128) -> String {
    anchorhold_proto::text::uuid_text(number)
}

/// Takes every permit for a scan, so that none can begin until they are dropped.
pub(crate) async fn hold_all_scans(core: &Core) -> Vec<Permit> {
    let bounds = Bounds::half_of(core.limits.scans_max);
    let all = (0..core.limits.scans_max).map(|_| core.limiters.scans.acquire(None, bounds));
    futures::future::join_all(all).await.into_iter().flatten().collect()
}
