//! Links between running nodes that a test can cut.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;

use anchorhold_model::{AnchorId, RequestId, ShardId};
use anchorhold_proto::convert::pose_from_wire;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::tcp::{ReadHalf, WriteHalf};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::watch;
use tokio::task::JoinSet;

use crate::cluster::{Cluster, geo};

/// Pairs of nodes, the lower one first.
type Cuts = BTreeSet<(usize, usize)>;

/// The most that passes at once on a link that drops large packets.
const PACKET_BYTES_MAX: usize = 1_450;

/// A proxy for each direction of each link.
pub(crate) struct Network {
    cuts: watch::Sender<Cuts>,
    /// The node at which large packets are dropped.
    blocked: watch::Sender<Option<usize>>,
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
        let blocked = watch::Sender::new(None);
        let mut dials = vec![BTreeMap::new(); peers.len()];
        for (from, dial) in dials.iter_mut().enumerate() {
            for (to, peer) in peers.iter().enumerate().filter(|(to, _)| *to != from) {
                let port = TcpListener::bind("127.0.0.1:0").await.unwrap();
                dial.insert(peer.to_string(), port.local_addr().unwrap().to_string());
                let link = (from.min(to), from.max(to));
                proxies.spawn(proxy(port, *peer, link, cuts.subscribe(), blocked.subscribe()));
            }
        }
        let network = Self { cuts, blocked, dials, _proxies: proxies };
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

    /// From now on each connection of this node stalls at its first large message.
    pub(crate) fn drop_large_packets(&self, node: Option<usize>) {
        self.blocked.send_replace(node);
    }

    /// From now on exactly these links carry nothing.
    pub(crate) fn cut(&self, links: &[(usize, usize)]) {
        self.cuts.send_replace(links.iter().map(|&(a, b)| (a.min(b), a.max(b))).collect());
    }
}

/// A cut connection stays open and silent, and ends when the link is back.
async fn proxy(
    port: TcpListener,
    to: SocketAddr,
    link: (usize, usize),
    cuts: watch::Receiver<Cuts>,
    blocked: watch::Receiver<Option<usize>>,
) {
    let mut connections = JoinSet::new();
    while let Ok((mut near, _)) = port.accept().await {
        let (mut cuts, blocked) = (cuts.clone(), blocked.clone());
        connections.spawn(async move {
            let Ok(mut far) = TcpStream::connect(to).await else { return };
            drop((near.set_nodelay(true), far.set_nodelay(true)));
            let ((from_near, to_near), (from_far, to_far)) = (near.split(), far.split());
            let out = copy(from_near, to_far, link, blocked.clone());
            let back = copy(from_far, to_near, link, blocked);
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

/// Copies one direction. A large message waits while either end drops large packets.
async fn copy(
    mut from: ReadHalf<'_>,
    mut to: WriteHalf<'_>,
    link: (usize, usize),
    mut blocked: watch::Receiver<Option<usize>>,
) -> std::io::Result<()> {
    let mut buffer = vec![0; 16 << 10];
    loop {
        let bytes = from.read(&mut buffer).await?;
        if bytes == 0 {
            return to.shutdown().await;
        }
        if PACKET_BYTES_MAX < bytes {
            drop(blocked.wait_for(|node| ![Some(link.0), Some(link.1)].contains(node)).await);
        }
        to.write_all(&buffer[..bytes]).await?;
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
