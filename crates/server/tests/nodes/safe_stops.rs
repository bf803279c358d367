//! Under random faults of nodes, links and disks, whatever a drain or the headroom calls safe is really
//! stopped, and each of its shards must then take a write.

use std::time::Duration;

use anchorhold_consensus::{ConsensusConfig, Trouble};
use anchorhold_proto::{admin_v1, v1};
use anchorhold_server::NodeConfig;
use rand::rngs::StdRng;
use rand::seq::SliceRandom as _;
use rand::{Rng as _, SeedableRng as _};

use crate::cluster::{Cluster, eventually, geo};
use crate::network::Network;
use crate::slow_disk::{FILLED, resume_disk, stall_disk};
use crate::splitting::core;

const DISK_BYTES: u64 = 1 << 40;

#[derive(Clone, Copy, Debug)]
enum Fault {
    Stopped(usize),
    Cut(usize, usize),
    Disk(usize, Trouble),
}

/// Nothing is repaired during a round, and a node that is back may lead at once.
fn settings(config: &mut NodeConfig) {
    config.consensus.log_stall_ms = ConsensusConfig::default().log_stall_ms;
    config.disk.bytes_max = Some(DISK_BYTES);
    config.disk.ballast_bytes = 0;
    config.disk.check_interval_ms = 100;
    config.placement.interval_ms = 200;
    config.placement.steady_ms = 500;
}

struct Rig {
    cluster: Cluster,
    network: Network,
    zones: Vec<usize>,
    key: String,
}

impl Rig {
    async fn start(zones: &[usize]) -> Self {
        let mut cluster = Cluster::start_in_zones(zones, settings).await;
        let key = cluster.account("one", 4).await;
        let network = Network::insert(&mut cluster).await;
        Self { cluster, network, zones: zones.to_vec(), key }
    }

    /// Returns when the nodes can know of the faults. Only a stalled disk is not waited for.
    async fn inject(&mut self, faults: &[Fault]) {
        let mut cuts = Vec::new();
        for fault in faults {
            match *fault {
                Fault::Stopped(node) => self.cluster.stop(node).await,
                Fault::Cut(one, other) => {
                    cuts.push((one, other));
                    self.network.cut(&cuts);
                    let [one, other] = [one, other].map(|node| core(&self.cluster, node));
                    let is_cut = || async { one.host.is_silent(other.place.node).then_some(()) };
                    eventually("the cut is noticed", is_cut).await;
                }
                Fault::Disk(node, Trouble::DiskStalled) => stall_disk(self.cluster.dir(node)),
                Fault::Disk(node, trouble) => {
                    let free = if trouble == Trouble::DiskFull { 0 } else { 400 << 20 };
                    FILLED.lock().insert(self.cluster.dir(node).to_owned(), DISK_BYTES - free);
                    let sick = core(&self.cluster, node);
                    let is_told =
                        || async { sick.report().troubles.contains(&trouble).then_some(()) };
                    eventually("the disk is noticed", is_told).await;
                }
            }
        }
    }

    async fn heal(&mut self) {
        self.network.cut(&[]);
        for node in 0..self.zones.len() {
            resume_disk(self.cluster.dir(node));
            FILLED.lock().remove(self.cluster.dir(node));
        }
        self.network.start_stopped(&mut self.cluster).await;
        self.cluster.wait_healthy().await;
    }

    fn running(&self) -> Vec<usize> {
        (0..self.zones.len()).filter(|node| self.cluster.nodes[*node].is_some()).collect()
    }

    /// The single nodes, and the nodes of each zone, that a node calls safe to stop.
    async fn called_safe(&self, at: usize) -> Vec<Vec<usize>> {
        let explain = async |node: usize| {
            let request =
                admin_v1::ExplainNodeRequest { node_id: core(&self.cluster, node).place.node.0 };
            let explained = self.cluster.placement(at).explain_node(request).await.unwrap();
            explained.into_inner().quorum_risk.is_none().then(|| vec![node])
        };
        let nodes = futures::future::join_all(self.running().into_iter().map(explain));
        let mut placement = self.cluster.placement(at);
        let (nodes, headroom) =
            tokio::join!(nodes, placement.get_headroom(admin_v1::GetHeadroomRequest {}));
        let zones = headroom
            .unwrap()
            .into_inner()
            .zones
            .into_iter()
            .filter(|it| it.shard_ids_at_risk.is_empty());
        let zones = zones.map(|it| {
            let is_in = |node: &usize| format!("zone-{}", self.zones[*node]) == it.zone;
            self.running().into_iter().filter(is_in).collect::<Vec<_>>()
        });
        let mut safe: Vec<_> =
            nodes.into_iter().flatten().chain(zones).filter(|it| !it.is_empty()).collect();
        safe.sort();
        safe.dedup();
        safe
    }

    /// Ends the nodes as a crash does, and writes to each of their shards through any other.
    async fn stop_and_write(&mut self, nodes: &[usize]) {
        let mut points = self.cluster.points_in_all_shards();
        let holds = |shard| {
            nodes.iter().any(|node| core(&self.cluster, *node).host.replica(shard).is_some())
        };
        points.retain(|shard, _| holds(*shard));
        nodes.iter().for_each(|node| self.cluster.nodes[*node] = None);
        for (latitude, longitude) in points.into_values() {
            // Each try has more time than the last, so that slow nodes can answer one.
            let mut turns = self.running().into_iter().cycle().zip(2..);
            eventually("the shard takes a write", || {
                let mut create = tonic::Request::new(v1::CreateAnchorRequest::from(geo(
                    latitude, longitude, 0.0,
                )));
                let (node, timeout_s) = turns.next().unwrap();
                create.set_timeout(Duration::from_secs(timeout_s.min(10)));
                let mut anchors = self.cluster.anchors(node, &self.key);
                async move { anchors.create_anchor(create).await.ok() }
            })
            .await;
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow: stops and restarts nodes under one fault after another"]
async fn beside_a_sick_disk_only_its_own_node_is_called_safe_to_stop() {
    let mut rig = Rig::start(&[0, 1, 2]).await;
    for trouble in [Trouble::DiskAlmostFull, Trouble::DiskFull, Trouble::DiskStalled] {
        rig.inject(&[Fault::Disk(2, trouble)]).await;
        let safe = eventually("something is safe", || async {
            Some(rig.called_safe(0).await).filter(|it| !it.is_empty())
        })
        .await;
        assert_eq!(safe, [[2]], "{trouble:?}");
        rig.stop_and_write(&[2]).await;
        rig.heal().await;
    }

    rig.inject(&[0, 1, 2].map(|node| Fault::Disk(node, Trouble::DiskAlmostFull))).await;
    // The disks fill in turn, so all leaders may be on their way to the last node.
    let leads =
        |node: &usize| core(&rig.cluster, *node).host.replicas().iter().any(|it| it.is_leader());
    let leader = eventually("a node leads", || async { (0..3).find(leads) }).await;
    let node_id = core(&rig.cluster, leader).place.node.0;
    rig.cluster.placement(0).drain_node(admin_v1::DrainNodeRequest { node_id }).await.unwrap();
    eventually("a node is drained although all disks are almost full", || async {
        let explained =
            rig.cluster.placement(0).explain_node(admin_v1::ExplainNodeRequest { node_id }).await;
        explained
            .ok()
            .map(tonic::Response::into_inner)
            .filter(|it| it.leaders == 0 && it.quorum_risk.is_none())
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "long: stops and restarts nodes under one fault after another"]
async fn whatever_is_called_safe_to_stop_leaves_every_shard_writable() {
    let seeds = 40;
    let (mut rig, mut stops) = (Rig::start(&[0, 1, 2, 0, 1]).await, 0);
    for seed in 0..seeds {
        let rng = &mut StdRng::seed_from_u64(seed);
        let mut nodes = [0, 1, 2, 3, 4];
        nodes.shuffle(rng);
        let trouble = [Trouble::DiskAlmostFull, Trouble::DiskFull, Trouble::DiskStalled]
            [rng.random_range(0..3)];
        let all = [
            Fault::Cut(nodes[0], nodes[1]),
            Fault::Disk(nodes[2], trouble),
            Fault::Stopped(nodes[3]),
        ];
        let left_out = rng.random_range(0..3);
        let faults = all
            .into_iter()
            .enumerate()
            .filter(|(at, _)| *at != left_out && (*at == 1 || rng.random_bool(0.8)));
        let faults: Vec<Fault> = faults.map(|(_, fault)| fault).collect();
        // Each candidate gets the faults anew, and is judged anew: a stop moves leaders.
        let mut tried = Vec::new();
        loop {
            rig.inject(&faults).await;
            let safe = rig.called_safe(nodes[4]).await;
            let next = safe.into_iter().find(|it| !tried.contains(it));
            eprintln!("seed {seed}: {faults:?}, stopping {next:?}");
            if let Some(next) = &next {
                rig.stop_and_write(next).await;
                stops += 1;
            }
            rig.heal().await;
            let Some(next) = next else { break };
            tried.push(next);
        }
    }
    assert_ne!(stops, 0);
}
