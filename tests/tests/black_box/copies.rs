//! One node's directory runs in two places, and nodes move to other addresses.

mod two_clusters;

use std::cell::RefCell;
use std::fs;
use std::net::TcpListener;
use std::path::PathBuf;
use std::process::Child;

use anchorhold_cluster::{LaunchConfig, NodeExtras, NodeState, ProcessCluster, Topology};
use anchorhold_tests::binary;
use anchorhold_tests::cluster::reserve_nodes;
use anchorhold_tests::wait::{LIVENESS_MAX, until};

const USAGE: i32 = 2;
const STOPPED_ITSELF: i32 = 70;

/// A cluster with TLS, of one node or of three.
struct Site {
    cluster: ProcessCluster,
    nodes: Vec<NodeState>,
    _directory: tempfile::TempDir,
}

/// A process beside those of the cluster, killed when this is dropped.
struct Machine(RefCell<Child>);

impl Drop for Machine {
    fn drop(&mut self) {
        drop(self.0.get_mut().kill());
        drop(self.0.get_mut().wait());
    }
}

impl Site {
    async fn start(nodes: usize) -> Self {
        Self::start_with(binary::anchorhold().unwrap(), nodes).await
    }

    async fn start_with(binary: PathBuf, nodes: usize) -> Self {
        let directory = tempfile::tempdir().unwrap();
        let mut topology = Topology::three_zones(1);
        topology.regions[0].zones.truncate(nodes);
        let mut cluster = ProcessCluster::prepare(LaunchConfig {
            binary,
            topology,
            data_dir: directory.path().to_owned(),
            node_arguments: vec!["--set=disk.ballast_bytes=0".to_owned()],
            node_environment: Vec::new(),
            ready_timeout: LIVENESS_MAX,
            is_temporary: false,
        })
        .unwrap();
        cluster.enable_tls().unwrap();
        cluster.start_all(|_| {}).await.unwrap();
        let site = Self { nodes: cluster.state().unwrap().nodes, cluster, _directory: directory };
        for reader in &site.nodes {
            for node in &site.nodes {
                site.registered(reader, &node.peer_address.to_string()).await;
            }
        }
        site
    }

    /// Kills a node, and copies its directory to another machine.
    fn move_away(&mut self, index: usize) -> NodeState {
        let node = &self.nodes[index];
        self.cluster.kill_node(&node.name).unwrap();
        node.copy_as(&format!("{}-moved", node.name)).unwrap()
    }

    fn run(&self, node: &NodeState) -> Machine {
        fs::write(&node.log_file, "").unwrap();
        Machine(self.cluster.start_beside(node).unwrap().into())
    }

    fn give(&mut self, node: &NodeState, argument: String) {
        let extras = NodeExtras { arguments: vec![argument], ..NodeExtras::default() };
        self.cluster.set_extras(&node.name, extras);
    }

    /// Waits until the catalog of `reader` has an address.
    async fn registered(&self, reader: &NodeState, address: &str) {
        until("the catalog has the address", || async {
            let text = fs::read_to_string(reader.data_dir.join("peers")).unwrap_or_default();
            let peers: Vec<(u64, String)> =
                serde_json::from_str(text.lines().next().unwrap_or("[]")).unwrap();
            // The node's own history follows the catalog's entries.
            let count = self.nodes.len();
            let has_it = count < peers.len() && peers[..count].iter().any(|it| it.1 == address);
            if has_it { Ok(()) } else { Err(peers) }
        })
        .await;
    }

    /// Waits until a node that is back at an earlier address has noted that the catalog's quorum knows
    /// of that. Its own replica may show the address sooner, if a crash has set it back.
    async fn confirmed(&self, node: &NodeState) {
        until("the directory has noted that the catalog's quorum knows of the move", || async {
            let text = fs::read_to_string(node.data_dir.join("peers")).unwrap();
            let peers: Vec<(u64, String)> =
                serde_json::from_str(text.lines().next().unwrap()).unwrap();
            let (catalog, history) = peers.split_at(self.nodes.len());
            let address = node.peer_address.to_string();
            let counts =
                [catalog, history].map(|it| it.iter().filter(|it| it.1 == address).count());
            if counts == [1, 1] { Ok(()) } else { Err(text) }
        })
        .await;
    }

    /// Starts a node, and waits until it serves at its address.
    async fn serve(&self, node: &NodeState) -> Machine {
        let machine = self.run(node);
        if let Err(error) = node.http_port().wait_until_ready(LIVENESS_MAX).await {
            panic!("{}: {error}\n{}", node.name, fs::read_to_string(&node.log_file).unwrap());
        }
        self.registered(node, &node.peer_address.to_string()).await;
        machine
    }

    /// Starts a copy, which must exit and name its original. Returns the exit code.
    async fn refused(&self, copy: &NodeState, original: &NodeState) -> i32 {
        exits(&self.run(copy), copy, original).await
    }
}

async fn exits(machine: &Machine, copy: &NodeState, original: &NodeState) -> i32 {
    let ended = || async { machine.0.borrow_mut().try_wait().unwrap().ok_or("it runs") };
    let code = until("the copy exits", ended).await.code().unwrap();
    let log = fs::read_to_string(&copy.log_file).unwrap();
    assert!(log.contains(&format!("runs at {}", original.peer_address)), "{log}");
    assert!(log.contains(&copy.data_dir.join("refused-copy").display().to_string()), "{log}");
    assert!([USAGE, STOPPED_ITSELF].contains(&code), "{log}");
    code
}

/// Waits until the metric of a node counts so many duplicates.
async fn counts_duplicates(node: &NodeState, count: u64) {
    until("the metric counts the duplicates", || async {
        let metrics = node.http_port().metrics().await.map_err(|error| error.to_string())?;
        let counted = metrics.sum("anchorhold_node_duplicates");
        if counted == Some(count) { Ok(()) } else { Err(format!("{}: {counted:?}", node.name)) }
    })
    .await;
}

/// Waits until a node has logged an error that names its duplicate.
async fn logs_duplicate(node: &NodeState, other: &NodeState) {
    let message = format!("also runs at {}", other.peer_address);
    until("the error is logged", || async {
        let log = fs::read_to_string(&node.log_file).unwrap();
        let has_it = log.lines().any(|line| line.contains("ERROR") && line.contains(&message));
        if has_it { Ok(()) } else { Err(log) }
    })
    .await;
}

#[tokio::test]
async fn a_copy_stays_refused_until_that_is_lifted_and_then_reports_its_original() {
    let _permit = reserve_nodes(2).await;
    let mut site = Site::start(1).await;
    let (original, copy) = (site.nodes[0].clone(), site.move_away(0));
    let running = site.serve(&original).await;
    assert_eq!(site.refused(&copy, &original).await, USAGE);
    drop(running);
    assert_eq!(site.refused(&copy, &original).await, USAGE);

    fs::remove_file(copy.data_dir.join("refused-copy")).unwrap();
    let _running = [site.serve(&copy).await, site.serve(&original).await];
    logs_duplicate(&copy, &original).await;
    logs_duplicate(&original, &copy).await;
}

#[tokio::test]
async fn a_clone_that_advertises_the_address_of_its_original_is_refused() {
    let _permit = reserve_nodes(2).await;
    let mut site = Site::start(1).await;
    let (original, copy) = (site.nodes[0].clone(), site.move_away(0));
    let _running = site.serve(&original).await;
    site.give(&copy, format!("--peer-advertised={}", original.peer_address));
    assert_eq!(site.refused(&copy, &original).await, USAGE);
}

#[tokio::test]
#[ignore = "slow: restarts nodes one after the other"]
async fn an_outdated_directory_is_refused_whether_or_not_its_node_runs() {
    let _permit = reserve_nodes(4).await;
    let mut site = Site::start(3).await;
    let (old, moved) = (site.nodes[2].clone(), site.move_away(2));
    let [beside, instead] = ["beside", "instead"].map(|name| old.copy_as(name).unwrap());
    let running = site.serve(&moved).await;
    site.refused(&beside, &moved).await;
    drop(running);
    // None of these has ever met the moved node.
    site.refused(&instead, &moved).await;
    site.refused(&old, &moved).await;
    let _running = site.serve(&moved).await;
    assert_eq!(site.refused(&old, &moved).await, USAGE);
}

#[tokio::test]
#[ignore = "slow: moves a node three times"]
async fn an_outdated_directory_is_refused_after_its_node_has_returned_to_an_earlier_address() {
    let _permit = reserve_nodes(4).await;
    let mut site = Site::start(3).await;
    let there = site.move_away(2);
    drop(site.serve(&there).await);
    let peer_address = site.nodes[2].peer_address;
    let back = NodeState { peer_address, ..there.copy_as("back").unwrap() };
    let running = site.serve(&back).await;
    site.confirmed(&back).await;
    drop(running);
    let again = NodeState { peer_address: there.peer_address, ..back.copy_as("again").unwrap() };
    let running = site.serve(&again).await;
    site.confirmed(&again).await;
    drop(running);
    site.refused(&back, &again).await;
}

#[tokio::test]
#[ignore = "slow: restarts nodes one after the other"]
async fn all_nodes_move_while_the_old_addresses_are_taken_or_silent() {
    let _permit = reserve_nodes(3).await;
    let mut site = Site::start(3).await;
    let mut moved = [0, 1, 2].map(|index| site.move_away(index));
    (moved[0].peer_address, moved[1].peer_address) =
        (site.nodes[1].peer_address, site.nodes[0].peer_address);
    let _silent = TcpListener::bind(site.nodes[2].peer_address).unwrap();
    for node in &moved {
        site.give(node, format!("--join={}", moved[0].peer_address));
    }
    let [_first, _second, third] = [0, 1, 2].map(|index| site.run(&moved[index]));
    for node in &moved {
        node.http_port().wait_until_ready(LIVENESS_MAX).await.unwrap();
        site.registered(node, &moved[2].peer_address.to_string()).await;
    }

    // Its known address leads to the same process as its new name.
    drop(third);
    let name = format!("localhost:{}", moved[2].peer_address.port());
    site.give(&moved[2], format!("--peer-advertised={name}"));
    let _third = site.run(&moved[2]);
    site.registered(&moved[2], &name).await;
    // No other process answers as the same node at a former address.
    for node in &moved {
        node.http_port().wait_until_ready(LIVENESS_MAX).await.unwrap();
        let log = fs::read_to_string(&node.log_file).unwrap();
        assert!(!log.contains("also runs at"), "{log}");
    }
}

#[tokio::test]
#[ignore = "slow: restarts all nodes"]
async fn all_nodes_move_before_their_catalogs_are_replayed() {
    let _permit = reserve_nodes(3).await;
    let mut site = Site::start(3).await;
    let moved = [0, 1, 2].map(|index| site.move_away(index));
    for node in &moved {
        fs::remove_dir_all(node.data_dir.join("state")).unwrap();
        site.give(node, format!("--join={}", moved[0].peer_address));
    }
    let _running = [0, 1, 2].map(|index| site.run(&moved[index]));
    for node in &moved {
        node.http_port().wait_until_ready(LIVENESS_MAX).await.unwrap();
    }
}

#[tokio::test]
#[ignore = "slow: restarts a node four times"]
async fn a_node_that_has_moved_often_finds_the_last_three_of_its_old_machines() {
    let _permit = reserve_nodes(4).await;
    let mut site = Site::start(1).await;
    let mut machines = vec![site.move_away(0)];
    for number in 0..3 {
        drop(site.serve(&machines[number]).await);
        machines.push(machines[number].copy_as(&format!("m{number}")).unwrap());
    }
    let mut running = vec![site.serve(&machines[3]).await];
    for old in &machines[..3] {
        running.push(site.serve(old).await);
        logs_duplicate(old, &machines[3]).await;
        logs_duplicate(&machines[3], old).await;
    }
    counts_duplicates(&machines[3], 3).await;
}

#[tokio::test]
#[ignore = "slow: restarts a node three times"]
async fn a_node_that_has_moved_there_and_back_stays() {
    let _permit = reserve_nodes(2).await;
    let mut site = Site::start(1).await;
    let there = site.move_away(0);
    drop(site.serve(&there).await);
    let peer_address = site.nodes[0].peer_address;
    let back = NodeState { peer_address, ..there.copy_as("back").unwrap() };
    let _running = site.serve(&back).await;
    // Each has left the other's address.
    let _outdated = site.serve(&there).await;
    logs_duplicate(&back, &there).await;
    logs_duplicate(&there, &back).await;
    back.http_port().wait_until_ready(LIVENESS_MAX).await.unwrap();
    assert!(!back.data_dir.join("refused-copy").exists());
}

#[tokio::test]
#[ignore = "slow: restarts nodes one after the other"]
async fn a_clone_with_the_address_of_its_original_exits_when_that_one_returns() {
    let _permit = reserve_nodes(4).await;
    let mut site = Site::start(3).await;
    let (original, copy) = (site.nodes[2].clone(), site.move_away(2));
    site.give(&copy, format!("--peer-advertised={}", original.peer_address));
    let clone = site.run(&copy);
    until("the clone runs", || async {
        let log = fs::read_to_string(&copy.log_file).unwrap();
        if log.contains("this node serves") { Ok(()) } else { Err(log) }
    })
    .await;
    let _running = site.serve(&original).await;
    exits(&clone, &copy, &original).await;
}

#[tokio::test]
async fn a_node_that_cannot_store_its_new_address_does_not_start() {
    let _permit = reserve_nodes(1).await;
    let mut site = Site::start(1).await;
    let moved = site.move_away(0);
    let obstacle = moved.data_dir.join("peers.new");
    drop(fs::remove_file(&obstacle));
    fs::create_dir(&obstacle).unwrap();
    let machine = site.run(&moved);
    let ended = || async { machine.0.borrow_mut().try_wait().unwrap().ok_or("it runs") };
    assert_eq!(until("the node exits", ended).await.code(), Some(1));
    fs::remove_dir(obstacle).unwrap();
    site.serve(&moved).await;
}
