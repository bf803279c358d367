//! All nodes of a cluster run twice, on their old and on new machines. The side with the writes goes on.

use std::fs;
use std::net::TcpListener;
use std::process::Command;
use std::time::Duration;

use anchorhold_chaos::control::CONTROL_VARIABLE;
use anchorhold_client::{Client, ClientConfig};
use anchorhold_cluster::{NodeExtras, NodeState, ProcessIdentity};
use anchorhold_tests::binary;
use anchorhold_tests::cluster::reserve_nodes;
use anchorhold_tests::rpc::geo_anchor;
use anchorhold_tests::wait::{LIVENESS_MAX, until};
use serde_json::Value;
use tokio::time::Instant;

use super::{Machine, Site};

/// The machines of one side, and their processes if they run.
struct Side {
    nodes: Vec<NodeState>,
    running: Vec<Machine>,
    /// Whether these are new machines, which must be told of each other.
    has_moved: bool,
    clock_offset_ms: i64,
    /// What is added to each node's configuration.
    config: String,
}

impl Side {
    fn new(nodes: Vec<NodeState>, has_moved: bool) -> Self {
        Self { nodes, running: Vec::new(), has_moved, clock_offset_ms: 0, config: String::new() }
    }

    fn copy(&self) -> Self {
        let copies = self.nodes.iter().map(|it| it.copy_as(&format!("{}-moved", it.name)).unwrap());
        Self::new(copies.collect(), true)
    }

    fn boot(&mut self, site: &mut Site) {
        for node in &self.nodes {
            let [control, config] = ["json", "toml"].map(|it| node.data_dir.with_extension(it));
            let offset = self.clock_offset_ms;
            fs::write(&control, format!(r#"{{"clock_offset_ms":{offset}}}"#)).unwrap();
            fs::write(&config, &self.config).unwrap();
            let mut arguments = vec![format!("--config={}", config.display())];
            let others = self.nodes.iter().filter(|it| self.has_moved && it.name != node.name);
            arguments.extend(others.map(|other| format!("--join={}", other.peer_address)));
            let environment = vec![(CONTROL_VARIABLE.to_owned(), control.display().to_string())];
            site.cluster.set_extras(&node.name, NodeExtras { arguments, environment, joins: true });
            self.running.push(site.run(node));
        }
    }

    async fn serve(&mut self, site: &mut Site) {
        self.boot(site);
        for node in &self.nodes {
            node.http_port().wait_until_ready(LIVENESS_MAX).await.unwrap();
            for other in &self.nodes {
                site.registered(node, &other.peer_address.to_string()).await;
            }
        }
    }

    fn kill(&mut self) {
        self.running.clear();
    }

    async fn stop(&mut self) {
        for machine in self.running.drain(..) {
            drop(machine.0.borrow_mut().stdin.take());
            let ended = || async { machine.0.borrow_mut().try_wait().unwrap().ok_or("it runs") };
            until("the node stops", ended).await;
        }
    }

    fn processes(&self) -> Vec<ProcessIdentity> {
        self.running.iter().map(|it| ProcessIdentity::of(it.0.borrow().id()).unwrap()).collect()
    }

    async fn pause(&self) {
        for process in self.processes() {
            process.pause().unwrap();
            until("it is frozen", || async { process.is_paused().then_some(()).ok_or("it runs") })
                .await;
        }
    }

    fn resume(&self) {
        for process in self.processes() {
            process.resume().unwrap();
        }
    }

    fn refused(&self) -> usize {
        self.nodes.iter().filter(|node| node.data_dir.join("refused-copy").exists()).count()
    }

    /// Runs a command with a key, and returns its JSON.
    async fn json(&self, key: (&str, &str), line: &str) -> Value {
        until(line, || async {
            let mut command = Command::new(binary::anchorhold().unwrap());
            command.args(line.split(' ')).arg("-ojson").env_clear().env(key.0, key.1);
            command.env("ANCHORHOLD_ENDPOINTS", self.nodes[0].endpoint());
            command.env("ANCHORHOLD_CA_FILE", self.nodes[0].ca_file().unwrap());
            let output = command.output().unwrap();
            let error = String::from_utf8(output.stderr).unwrap();
            serde_json::from_slice(&output.stdout).map_err(|_| error)
        })
        .await
    }
}

/// A cluster with 10 anchors in one shard, so one node acknowledges all writes.
struct Move {
    site: Site,
    api_key: String,
}

impl Move {
    async fn prepare(nodes: usize) -> (Self, Side) {
        let mut site = Site::start(nodes).await;
        let mut old = Side::new(site.nodes.clone(), false);
        for node in &old.nodes {
            site.cluster.kill_node(&node.name).unwrap();
        }
        old.serve(&mut site).await;
        let admin_key = site.cluster.admin_key().unwrap();
        let key = ("ANCHORHOLD_ADMIN_KEY", admin_key.as_str());
        let account = old.json(key, "account create app --shards 1").await;
        let prepared = Self { site, api_key: account["api_key"].as_str().unwrap().to_owned() };
        prepared.write(&old, 10).await;
        (prepared, old)
    }

    async fn write(&self, side: &Side, count: u32) {
        let config = ClientConfig {
            endpoints: vec![side.nodes[0].endpoint()],
            ca_file: side.nodes[0].ca_file(),
            api_key: self.api_key.clone(),
            deadline: LIVENESS_MAX,
            direct: false,
            ..ClientConfig::default()
        };
        let client = Client::connect(config).await.unwrap();
        for number in 0..count {
            client.create_anchor(geo_anchor(47.0, 8.0, f64::from(number))).await.unwrap();
        }
    }

    /// Waits until one side has lost its quorum to refusals. The other must be whole, and have its anchors.
    async fn check(&self, winner: &Side, loser: &Side, anchors: u64) {
        until("one side is refused", || async {
            let is_over = 0 < winner.refused() || loser.nodes.len() / 2 < loser.refused();
            is_over.then_some(()).ok_or("both run")
        })
        .await;
        assert_eq!(winner.refused(), 0, "the wrong side was refused");
        let counted = winner.json(("ANCHORHOLD_API_KEY", &self.api_key), "anchor count").await;
        assert_eq!((counted["anchors"].as_u64(), winner.refused()), (Some(anchors), 0));
    }
}

async fn resume_the_old_machines(nodes: usize) {
    let _permit = reserve_nodes(2 * nodes).await;
    let (mut test, old) = Move::prepare(nodes).await;
    old.pause().await;
    let mut new = old.copy();
    new.serve(&mut test.site).await;
    test.write(&new, 100).await;
    old.resume();
    test.check(&new, &old, 110).await;
}

async fn give_up_the_move(nodes: usize) {
    let _permit = reserve_nodes(2 * nodes).await;
    let (mut test, mut old) = Move::prepare(nodes).await;
    old.kill();
    let mut new = old.copy();
    new.serve(&mut test.site).await;
    test.write(&new, 3).await;
    new.kill();
    old.serve(&mut test.site).await;
    test.write(&old, 100).await;
    if nodes == 1 {
        // The count of its writes outlasts a crash.
        old.kill();
        old.serve(&mut test.site).await;
    }
    new.boot(&mut test.site);
    test.check(&old, &new, 110).await;
}

async fn boot_with_the_time_of_the_shutdown(nodes: usize) {
    let _permit = reserve_nodes(2 * nodes).await;
    let (mut test, mut old) = Move::prepare(nodes).await;
    old.kill();
    let shutdown = Instant::now();
    let mut new = old.copy();
    new.serve(&mut test.site).await;
    test.write(&new, 100).await;
    // So that the old machines have a quorum when they are found.
    new.kill();
    old.clock_offset_ms = -i64::try_from(shutdown.elapsed().as_millis()).unwrap() - 1_000;
    old.serve(&mut test.site).await;
    new.boot(&mut test.site);
    test.check(&new, &old, 110).await;
}

async fn move_to_late_clocks(nodes: usize) {
    let _permit = reserve_nodes(2 * nodes).await;
    let (mut test, mut old) = Move::prepare(nodes).await;
    let ended = Instant::now();
    tokio::time::sleep(Duration::from_secs(3)).await;
    old.stop().await;
    let mut new = old.copy();
    // By these clocks the move falls into the last seconds of the old machines.
    new.clock_offset_ms = -i64::try_from(ended.elapsed().as_millis()).unwrap();
    new.serve(&mut test.site).await;
    test.write(&new, 100).await;
    new.kill();
    old.serve(&mut test.site).await;
    new.boot(&mut test.site);
    test.check(&new, &old, 110).await;
}

/// Runs a copy that cannot reach its original, some time after the copying, and kills it.
async fn run_a_copy_unseen(test: &mut Move, old: &mut Side, delay: Duration) -> Side {
    old.kill();
    let mut copy = old.copy();
    old.serve(&mut test.site).await;
    tokio::time::sleep(delay).await;
    let silent = TcpListener::bind("127.0.0.1:0").unwrap();
    copy.config = "[peer_dial]\n".to_owned();
    for node in &old.nodes {
        copy.config +=
            &format!("\"{}\" = \"{}\"\n", node.peer_address, silent.local_addr().unwrap());
    }
    copy.serve(&mut test.site).await;
    test.write(&copy, 100).await;
    copy.kill();
    copy.config.clear();
    copy
}

async fn write_to_a_copy_beside_its_original(mut test: Move, mut old: Side) {
    let mut copy = run_a_copy_unseen(&mut test, &mut old, Duration::ZERO).await;
    copy.boot(&mut test.site);
    test.check(&old, &copy, 10).await;
}

#[tokio::test]
#[ignore = "slow: waits for a frozen node"]
async fn a_moved_node_stays_when_its_paused_old_machine_resumes() {
    resume_the_old_machines(1).await;
}

#[tokio::test]
#[ignore = "long: waits for frozen nodes"]
async fn a_moved_cluster_stays_when_its_paused_old_machines_resume() {
    resume_the_old_machines(3).await;
}

#[tokio::test]
#[ignore = "slow: restarts a node five times"]
async fn an_old_machine_that_has_served_again_stays_when_the_abandoned_one_boots() {
    give_up_the_move(1).await;
}

#[tokio::test]
#[ignore = "slow: restarts all nodes five times"]
async fn an_old_cluster_that_has_served_again_stays_when_the_abandoned_one_boots() {
    give_up_the_move(3).await;
}

#[tokio::test]
#[ignore = "slow: restarts a node four times"]
async fn a_moved_node_stays_when_its_old_machine_boots_with_the_time_of_its_shutdown() {
    boot_with_the_time_of_the_shutdown(1).await;
}

#[tokio::test]
#[ignore = "long: restarts all nodes four times"]
async fn a_moved_cluster_stays_when_its_old_machines_boot_with_the_time_of_their_shutdown() {
    boot_with_the_time_of_the_shutdown(3).await;
}

#[tokio::test]
#[ignore = "slow: restarts a node four times"]
async fn a_moved_node_stays_although_its_clock_is_behind() {
    move_to_late_clocks(1).await;
}

#[tokio::test]
#[ignore = "long: restarts all nodes four times"]
async fn a_moved_cluster_stays_although_its_clocks_are_behind() {
    move_to_late_clocks(3).await;
}

#[tokio::test]
#[ignore = "slow: waits for a silent node"]
async fn a_copy_that_started_beside_its_running_original_loses_although_it_has_writes() {
    let _permit = reserve_nodes(2).await;
    let (test, old) = Move::prepare(1).await;
    write_to_a_copy_beside_its_original(test, old).await;
}

#[tokio::test]
#[ignore = "long: waits for silent nodes"]
async fn a_copied_cluster_that_started_beside_its_running_original_loses_although_it_has_writes() {
    let _permit = reserve_nodes(6).await;
    let (test, old) = Move::prepare(3).await;
    write_to_a_copy_beside_its_original(test, old).await;
}

#[tokio::test]
#[ignore = "long: waits until the copy's last note is old"]
async fn a_copy_loses_although_its_original_loses_time_in_a_reboot() {
    let _permit = reserve_nodes(2).await;
    let (mut test, mut old) = Move::prepare(1).await;
    let copied = Instant::now();
    let mut copy = run_a_copy_unseen(&mut test, &mut old, Duration::from_secs(13)).await;
    let running = Instant::now();
    old.stop().await;
    // It loses so much that the copy seems to have started before it was made.
    tokio::time::sleep(running - copied + Duration::from_secs(10)).await;
    old.clock_offset_ms = -i64::try_from(running.elapsed().as_millis()).unwrap();
    old.serve(&mut test.site).await;
    copy.boot(&mut test.site);
    test.check(&old, &copy, 10).await;
}

#[tokio::test]
#[ignore = "long: repeats a move and a copy before finalizing"]
async fn before_finalizing_a_moved_node_stays_and_a_copy_does_not() {
    let _permit = reserve_nodes(2).await;
    let (mut test, mut old) = Move::prepare(1).await;
    old.kill();
    let stamp = r#"{"data_format":8,"written_by":"0.7.0"}"#;
    fs::write(old.nodes[0].data_dir.join("format"), stamp).unwrap();
    let mut new = old.copy();
    new.serve(&mut test.site).await;
    old.boot(&mut test.site);
    test.check(&new, &old, 10).await;
    write_to_a_copy_beside_its_original(test, new).await;
}

#[tokio::test]
#[ignore = "long: moves all nodes, one after the other"]
async fn a_node_with_writes_is_refused_by_peers_that_have_moved_since_its_start() {
    let _permit = reserve_nodes(4).await;
    let (mut test, mut all) = Move::prepare(3).await;
    all.stop().await;
    all.serve(&mut test.site).await;
    let (mut moved, mut dial) = (Vec::new(), "[peer_dial]\n".to_owned());
    while 1 < all.nodes.len() {
        all.running.pop();
        let old = Side::new(all.nodes.pop().into_iter().collect(), false);
        let mut peer = old.copy();
        // The catalog on the copied disk may be from before this move.
        dial +=
            &format!("\"{}\" = \"{}\"\n", old.nodes[0].peer_address, peer.nodes[0].peer_address);
        peer.serve(&mut test.site).await;
        test.site.registered(&all.nodes[0], &peer.nodes[0].peer_address.to_string()).await;
        moved.push(peer);
    }
    all.pause().await;
    // Only the peers can tell the paused node, because its copy does not reach it.
    let (mut copy, silent) = (all.copy(), TcpListener::bind("127.0.0.1:0").unwrap());
    let (from, to) = (all.nodes[0].peer_address, silent.local_addr().unwrap());
    copy.config = format!("{dial}\"{from}\" = \"{to}\"\n");
    copy.serve(&mut test.site).await;
    all.resume();
    test.check(&copy, &all, 10).await;
}

#[tokio::test]
#[ignore = "slow: restarts a node five times"]
async fn only_one_is_refused_when_a_move_back_is_given_up() {
    let _permit = reserve_nodes(2).await;
    let (mut test, mut old) = Move::prepare(1).await;
    old.kill();
    let mut there = old.copy();
    there.serve(&mut test.site).await;
    there.kill();
    let mut back = there.copy();
    back.nodes[0].peer_address = old.nodes[0].peer_address;
    back.serve(&mut test.site).await;
    back.kill();
    there.serve(&mut test.site).await;
    test.write(&there, 100).await;
    // Each has left the other's address, so each calls the other.
    back.boot(&mut test.site);
    test.check(&there, &back, 110).await;
}
