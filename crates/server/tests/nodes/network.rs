//! Links between running nodes that a test can cut, delay and narrow.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use anchorhold_model::{AnchorId, RequestId, ShardId};
use anchorhold_proto::convert::pose_from_wire;
use futures::future::OptionFuture;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::tcp::{ReadHalf, WriteHalf};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::{mpsc, watch};
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep_until};

use crate::cluster::{Cluster, geo};

/// Pairs of nodes, the lower one first.
type Cuts = BTreeSet<(usize, usize)>;

/// The most that passes at once on a link that drops large packets.
const PACKET_BYTES_MAX: usize = 1_450;

/// A proxy for each direction of each link.
pub(crate) struct Network {
    cuts: watch::Sender<Cuts>,
    /// The nodes at which large packets are dropped.
    blocked: watch::Sender<Vec<usize>>,
    wan: Arc<Mutex<Wan>>,
    /// Each node's `peer_dial`.
    dials: Vec<BTreeMap<String, String>>,
    _proxies: JoinSet<()>,
}

impl Network {
    /// Restarts all nodes so that they dial each other through it.
    pub(crate) async fn insert(cluster: &mut Cluster) -> Self {
        let peers: Vec<SocketAddr> =
            cluster.nodes.iter().flatten().map(|node| node.addresses().peer).collect();
        let (cuts, mut proxies) = (watch::Sender::new(Cuts::new()), JoinSet::new());
        let blocked = watch::Sender::new(Vec::new());
        let regions = cluster.nodes.iter().flatten().map(|node| node.core().place.region.clone());
        let wan = Arc::new(Mutex::new(Wan { regions: regions.collect(), ..Wan::default() }));
        let mut dials = vec![BTreeMap::new(); peers.len()];
        for (from, dial) in dials.iter_mut().enumerate() {
            for (to, peer) in peers.iter().enumerate().filter(|(to, _)| *to != from) {
                let port = TcpListener::bind("127.0.0.1:0").await.unwrap();
                dial.insert(peer.to_string(), port.local_addr().unwrap().to_string());
                let way = Way { from, to, blocked: blocked.subscribe(), wan: Arc::clone(&wan) };
                proxies.spawn(proxy(port, *peer, cuts.subscribe(), way));
            }
        }
        let network = Self { cuts, blocked, wan, dials, _proxies: proxies };
        cluster.stop_all().await;
        network.start_stopped(cluster).await;
        cluster.wait_healthy().await;
        network
    }

    pub(crate) async fn start_stopped(&self, cluster: &mut Cluster) {
        for (node, dial) in self.dials.iter().enumerate() {
            if cluster.nodes[node].is_none() {
                cluster.try_restart(node, |config| config.peer_dial = dial.clone()).await.unwrap();
            }
        }
    }

    /// From now on each connection of these nodes stalls at its first large message.
    pub(crate) fn drop_large_packets(&self, nodes: impl IntoIterator<Item = usize>) {
        self.blocked.send_replace(nodes.into_iter().collect());
    }

    /// Sets the round trip between regions, and what their links carry.
    pub(crate) fn separate_regions(&self, round_trip: Duration, bytes_per_second: f64) {
        self.wan.lock().unwrap().shape = Some((round_trip / 2, bytes_per_second));
    }

    /// The bytes that each node was sent since the last call.
    pub(crate) fn take_received(&self) -> BTreeMap<usize, usize> {
        std::mem::take(&mut self.wan.lock().unwrap().received)
    }

    /// From now on exactly these links carry nothing.
    pub(crate) fn cut(&self, links: &[(usize, usize)]) {
        self.cuts.send_replace(links.iter().map(|&(a, b)| (a.min(b), a.max(b))).collect());
    }
}

/// A cut connection stays open and silent, and ends when the link is back.
async fn proxy(port: TcpListener, to: SocketAddr, cuts: watch::Receiver<Cuts>, way: Way) {
    let link = (way.from.min(way.to), way.from.max(way.to));
    let mut connections = JoinSet::new();
    while let Ok((mut near, _)) = port.accept().await {
        let (mut cuts, way) = (cuts.clone(), way.clone());
        connections.spawn(async move {
            let Ok(mut far) = TcpStream::connect(to).await else { return };
            drop((near.set_nodelay(true), far.set_nodelay(true)));
            let ((from_near, to_near), (from_far, to_far)) = (near.split(), far.split());
            let back = Way { from: way.to, to: way.from, ..way.clone() }.copy(from_far, to_near);
            let out = way.copy(from_near, to_far);
            tokio::select! {
                biased;
                _ = cuts.wait_for(|cuts| cuts.contains(&link)) => {}
                _ = futures::future::try_join(out, back) => return,
            }
            drop(cuts.wait_for(|cuts| !cuts.contains(&link)).await);
        });
        while connections.try_join_next().is_some() {}
    }
}

/// One direction between two nodes.
#[derive(Clone)]
struct Way {
    from: usize,
    to: usize,
    blocked: watch::Receiver<Vec<usize>>,
    wan: Arc<Mutex<Wan>>,
}

impl Way {
    /// A large message waits while either end drops large packets.
    async fn copy(mut self, mut from: ReadHalf<'_>, mut to: WriteHalf<'_>) -> std::io::Result<()> {
        let (sent, mut in_flight) = mpsc::channel(256);
        let send = async move {
            let (mut buffer, ends) = (vec![0; 16 << 10], [self.from, self.to]);
            loop {
                let bytes = from.read(&mut buffer).await?;
                if bytes == 0 {
                    return Ok(());
                }
                if PACKET_BYTES_MAX < bytes {
                    let passes = |nodes: &Vec<usize>| !ends.iter().any(|end| nodes.contains(end));
                    drop(self.blocked.wait_for(passes).await);
                }
                let times = self.wan.lock().unwrap().send(self.from, self.to, bytes);
                let (departure, arrival) = times.unzip();
                drop(sent.send((arrival, buffer[..bytes].to_vec())).await);
                OptionFuture::from(departure.map(sleep_until)).await;
            }
        };
        let deliver = async {
            while let Some((arrival, bytes)) = in_flight.recv().await {
                OptionFuture::from(arrival.map(sleep_until)).await;
                to.write_all(&bytes).await?;
            }
            to.shutdown().await
        };
        futures::future::try_join(send, deliver).await.map(drop)
    }
}

/// The links between regions. All connections from one region to another share one.
#[derive(Default)]
struct Wan {
    /// Of each node.
    regions: Vec<String>,
    /// The delay one way, and the bytes a second.
    shape: Option<(Duration, f64)>,
    busy_until: BTreeMap<[String; 2], Instant>,
    /// By node, from any region.
    received: BTreeMap<usize, usize>,
}

impl Wan {
    /// When some bytes have left, and when they arrive. `None` is at once.
    fn send(&mut self, from: usize, to: usize, bytes: usize) -> Option<(Instant, Instant)> {
        *self.received.entry(to).or_default() += bytes;
        let link = [from, to].map(|node| self.regions[node].clone());
        let (delay, rate) = self.shape.filter(|_| link[0] != link[1])?;
        let now = Instant::now();
        let busy_until = self.busy_until.entry(link).or_insert(now);
        *busy_until = now.max(*busy_until) + Duration::from_secs_f64(bytes as f64 / rate);
        Some((*busy_until, *busy_until + delay))
    }
}

impl Cluster {
    /// A point in each shard of the only account.
    pub(crate) fn points_in_all_shards(&self) -> BTreeMap<ShardId, (f64, f64)> {
        let core = self.nodes.iter().flatten().next().unwrap().core();
        let (account, routes) =
            (*core.catalog().accounts.keys().next().unwrap(), core.routes.table());
        let points =
            (0..200).map(|at| (f64::from(at * 37 % 170 - 85), f64::from(at * 101 % 360 - 180)));
        let by_shard = points.map(|(latitude, longitude)| {
            let pose = pose_from_wire(geo(latitude, longitude, 0.0).pose);
            let key = AnchorId::derive(account, &pose.unwrap(), RequestId(0), 0, 0).key();
            (routes.of_key(key).unwrap().shard_id, (latitude, longitude))
        });
        let by_shard: BTreeMap<_, _> = by_shard.collect();
        assert_eq!(by_shard.len(), routes.iter().count());
        by_shard
    }
}
