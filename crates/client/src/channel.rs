//! Connections to nodes.
//!
//! A node is known by its address. Its connections are made when first used and made again after a
//! failure; a node that failed is passed over for a while as long as others are there, and stays suspect
//! until it has answered.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::time::Duration;

use anchorhold_tls::Connector;
use parking_lot::RwLock;
use tokio::time::Instant;
use tonic::Code;
use tonic::transport::Endpoint;

use crate::cluster::ClusterChoice;
use crate::download::Downloads;
use crate::method::Method;
use crate::redial::{ConnectionSlot, Dialer};
use crate::{ClientConfig, ClientError, RetryConfig};

const USER_AGENT: &str = concat!("anchorhold-rust/", env!("CARGO_PKG_VERSION"));

/// A node as this process sees it.
pub(crate) struct Node {
    /// `host:port`.
    pub(crate) address: String,
    /// The last one is for server streams.
    connections: Vec<ConnectionSlot>,
    next: AtomicUsize,
    /// Milliseconds since the pool's start until which it is passed over; 0 since it has answered.
    rests_until_ms: AtomicU64,
    /// Milliseconds since the pool's start at which it last answered a read, and a write. A leader
    /// that is cut off from its peers still answers local reads.
    answered_ms: [AtomicU64; 2],
}

/// The given endpoints, the nodes that the routes name, and those that were named since as leaders.
pub(crate) struct Pool {
    config: RetryConfig,
    connections_per_node: usize,
    /// The address of the given endpoint, if there is only one.
    only_endpoint: Option<String>,
    /// `None` for plaintext.
    tls: Option<Connector>,
    start: Instant,
    pub(crate) downloads: Arc<Downloads>,
    pub(crate) choice: Arc<ClusterChoice>,
    nodes: RwLock<BTreeMap<String, Arc<Node>>>,
    /// The given endpoints in the order given, or those of the region that the account is pinned to.
    /// Never empty.
    seeds: RwLock<Vec<Arc<Node>>>,
    next: AtomicUsize,
}

impl Node {
    /// A connection; they take turns.
    pub(crate) fn connection(&self) -> &ConnectionSlot {
        &self.connections[self.next.fetch_add(1, Ordering::Relaxed) % (self.connections.len() - 1)]
    }

    /// The connection of server streams. Unread ones fill its flow-control window, which must not hold
    /// up calls.
    pub(crate) fn stream_connection(&self) -> &ConnectionSlot {
        &self.connections[self.connections.len() - 1]
    }

    /// Whether it has not answered since it last failed.
    pub(crate) fn is_suspect(&self) -> bool {
        self.rests_until_ms.load(Ordering::Relaxed) != 0
    }
}

impl Pool {
    /// Knows the given endpoints. Connects to nobody yet. `turn` is where taking turns begins.
    pub(crate) fn new(config: &ClientConfig, turn: usize) -> Result<Self, ClientError> {
        let tls = config.uses_tls().then(|| Connector::new(config.ca_file.as_deref())).transpose();
        let pool = Self {
            config: config.retry,
            connections_per_node: config.connections_per_node,
            only_endpoint: match config.endpoints.as_slice() {
                [endpoint] => Some(address_of(endpoint).to_owned()),
                _ => None,
            },
            tls: tls
                .map_err(|error| ClientError::local(Code::InvalidArgument, error.to_string()))?,
            start: Instant::now(),
            downloads: Arc::new(Downloads::new(&config.retry)),
            choice: Arc::default(),
            nodes: RwLock::default(),
            seeds: RwLock::default(),
            next: AtomicUsize::new(turn),
        };
        for endpoint in &config.endpoints {
            let node = pool.node(address_of(endpoint))?;
            pool.choice.add_endpoint(&node.address);
            pool.seeds.write().push(node);
        }
        Ok(pool)
    }

    /// The node at an address.
    pub(crate) fn node(&self, address: &str) -> Result<Arc<Node>, ClientError> {
        if let Some(node) = self.nodes.read().get(address) {
            return Ok(node.clone());
        }
        let node = Arc::new(self.open(address)?);
        Ok(self.nodes.write().entry(address.to_owned()).or_insert(node).clone())
    }

    /// The given endpoints, or those of the region that the account is pinned to.
    pub(crate) fn endpoints(&self) -> Vec<Arc<Node>> {
        self.seeds.read().clone()
    }

    /// Forgets all nodes but the given endpoints and these: they have left, or have other addresses.
    pub(crate) fn keep(&self, nodes: &[Arc<Node>]) {
        let seeds = self.seeds.read();
        let kept = seeds.iter().chain(nodes);
        let kept: BTreeSet<&str> = kept.map(|node| node.address.as_str()).collect();
        self.nodes.write().retain(|address, _| kept.contains(address.as_str()));
    }

    /// Puts the nodes of a pinned account's region, at least one, in place of the given endpoints.
    pub(crate) fn confine_to(&self, nodes: Vec<Arc<Node>>) {
        *self.seeds.write() = nodes;
        self.keep(&[]);
    }

    /// Gives up an endpoint outside a pinned account's region. `false` if it is the only one left.
    pub(crate) fn exclude(&self, node: &Node) -> bool {
        let mut seeds = self.seeds.write();
        if seeds.iter().all(|seed| seed.address == node.address) {
            return false;
        }
        seeds.retain(|seed| seed.address != node.address);
        self.nodes.write().remove(&node.address);
        true
    }

    fn open(&self, address: &str) -> Result<Node, ClientError> {
        let scheme = if self.tls.is_some() { "https" } else { "http" };
        let malformed = |problem: &str| {
            let message = format!("{address:?} is not host:port: {problem}");
            ClientError::local(Code::InvalidArgument, message)
        };
        let endpoint = Endpoint::from_shared(format!("{scheme}://{address}"))
            .map_err(|error| malformed(&error.to_string()))?;
        // A port that does not parse counts as none, and the key would be sent to port 80 or 443.
        let uri = endpoint.uri();
        let ends_in_host = uri.authority().is_some_and(|it| it.as_str().ends_with(it.host()));
        if uri.port().is_none() && !ends_in_host {
            return Err(malformed("a port is at most 65535, in digits"));
        }
        let endpoint = endpoint
            .user_agent(USER_AGENT)
            .map_err(|error| malformed(&error.to_string()))?
            .connect_timeout(self.config.connect_timeout)
            .tcp_nodelay(true)
            .http2_keep_alive_interval(self.config.keepalive)
            .keep_alive_timeout(self.config.keepalive)
            .initial_stream_window_size(1 << 20)
            .initial_connection_window_size(8 << 20);
        let dialer = Arc::new(Dialer {
            address: address.into(),
            endpoint,
            tls: self.tls.clone(),
            choice: Arc::clone(&self.choice),
            downloads: Arc::clone(&self.downloads),
            config: self.config,
            runtime: tokio::runtime::Handle::current(),
            is_only_endpoint: self.only_endpoint.as_deref() == Some(address),
        });
        let slots = (0..=self.connections_per_node).map(|_| ConnectionSlot::new(dialer.clone()));
        Ok(Node {
            address: address.to_owned(),
            connections: slots.collect(),
            next: AtomicUsize::new(0),
            rests_until_ms: AtomicU64::new(0),
            answered_ms: Default::default(),
        })
    }

    /// Notes that a node failed.
    pub(crate) fn rest(&self, node: &Node) {
        let until = self.now_ms() + millis(self.config.node_rest);
        node.rests_until_ms.store(until, Ordering::Relaxed);
    }

    /// Notes that a node answered.
    pub(crate) fn wake(&self, node: &Node) {
        if node.is_suspect() {
            node.rests_until_ms.store(0, Ordering::Relaxed);
        }
    }

    /// Notes that a node has served a call, or refused it because of load.
    pub(crate) fn note_answer(&self, node: &Node, method: Method, at: Instant) {
        let at_ms = millis(at.saturating_duration_since(self.start));
        node.answered_ms[usize::from(method.writes())].fetch_max(at_ms, Ordering::Relaxed);
    }

    /// Whether a node has lately answered a write, if the method is one, or else a read.
    pub(crate) fn has_answered(&self, node: &Node, method: Method, within: Duration) -> bool {
        let at_ms = node.answered_ms[usize::from(method.writes())].load(Ordering::Relaxed);
        self.now_ms().saturating_sub(at_ms) < millis(within)
    }

    /// Whether a node is passed over for now.
    pub(crate) fn is_resting(&self, node: &Node) -> bool {
        self.now_ms() < node.rests_until_ms.load(Ordering::Relaxed)
    }

    /// The first node of the tiers that is neither resting nor tried; those of one tier take turns. If
    /// there is none, one that is not tried; else any. The given endpoints come between the tiers and
    /// `rest`: they are there, while others may have gone since they were learnt.
    pub(crate) fn pick(
        &self,
        tiers: &[Vec<Arc<Node>>],
        rest: &[Arc<Node>],
        is_tried: impl Fn(&Node) -> bool,
    ) -> Arc<Node> {
        let turn = self.next.fetch_add(1, Ordering::Relaxed);
        let seeds = self.seeds.read();
        let lists = || tiers.iter().map(Vec::as_slice).chain([&seeds[..], rest]);
        let candidates = || lists().flat_map(move |nodes| in_turn(nodes, turn));
        let fresh = candidates().find(|node| !is_tried(node) && !self.is_resting(node));
        let untried = || candidates().find(|node| !is_tried(node));
        let node = fresh.or_else(untried).or_else(|| candidates().next());
        node.expect("a pool has at least one endpoint, see ClientConfig::validate").clone()
    }

    /// Whether any node is not suspect. If none is, the client may be at fault, or all are busy.
    pub(crate) fn has_trusted(&self) -> bool {
        self.nodes.read().values().any(|node| !node.is_suspect())
    }

    /// Whether all known nodes are among these addresses.
    pub(crate) fn is_within(&self, addresses: &BTreeSet<String>) -> bool {
        self.nodes.read().keys().all(|address| addresses.contains(address))
    }

    /// How many nodes are known.
    pub(crate) fn len(&self) -> usize {
        self.nodes.read().len()
    }

    fn now_ms(&self) -> u64 {
        millis(self.start.elapsed())
    }
}

fn address_of(endpoint: &str) -> &str {
    let address = endpoint.strip_prefix("http://").or(endpoint.strip_prefix("https://"));
    address.unwrap_or(endpoint).trim_end_matches('/')
}

/// All of a list, beginning somewhere.
fn in_turn(nodes: &[Arc<Node>], turn: usize) -> impl Iterator<Item = &Arc<Node>> {
    let (behind, ahead) = nodes.split_at(turn % nodes.len().max(1));
    ahead.iter().chain(behind)
}

fn millis(duration: Duration) -> u64 {
    u64::try_from(duration.as_millis()).unwrap_or(u64::MAX)
}
