//! All nodes of a cluster run twice, on their old and on new machines. Both sides go on, and report it.

mod previous_release;

use std::fs;
use std::net::{SocketAddr, TcpListener};
use std::process::{Command, Output};

use anchorhold_client::{Client, ClientConfig};
use anchorhold_cluster::{NodeExtras, NodeState, ProcessIdentity};
use anchorhold_tests::binary;
use anchorhold_tests::cluster::reserve_nodes;
use anchorhold_tests::rpc::geo_anchor;
use anchorhold_tests::wait::{LIVENESS_MAX, until};
use serde_json::Value;

use super::{Machine, Site, counts_duplicates, exits, logs_duplicate};

/// The machines of one side, and their processes if they run.
struct Side {
    nodes: Vec<NodeState>,
    running: Vec<Machine>,
    /// The `--join` addresses. New machines must be told of each other.
    join: Vec<SocketAddr>,
    /// What is added to each node's configuration.
    config: String,
}

impl Side {
    fn new(nodes: Vec<NodeState>) -> Self {
        Self { nodes, running: Vec::new(), join: Vec::new(), config: String::new() }
    }

    fn copy(&self) -> Self {
        let copies = self.nodes.iter().map(|it| it.copy_as(&format!("{}-moved", it.name)).unwrap());
        let nodes = Vec::from_iter(copies);
        Self { join: nodes.iter().map(|node| node.peer_address).collect(), ..Self::new(nodes) }
    }

    /// Starts the first node that does not run.
    fn boot_next(&mut self, site: &mut Site) {
        let node = &self.nodes[self.running.len()];
        let config = node.data_dir.with_extension("toml");
        fs::write(&config, &self.config).unwrap();
        let mut arguments = vec![format!("--config={}", config.display())];
        let others = self.join.iter().filter(|address| **address != node.peer_address);
        arguments.extend(others.map(|address| format!("--join={address}")));
        let extras = NodeExtras { arguments, environment: Vec::new(), joins: true };
        site.cluster.set_extras(&node.name, extras);
        self.running.push(site.run(node));
    }

    async fn serve(&mut self, site: &mut Site) {
        while self.running.len() < self.nodes.len() {
            self.boot_next(site);
        }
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

    /// Runs a command with a key, for JSON output.
    fn command(&self, key: (&str, &str), line: &str) -> Output {
        let mut command = Command::new(binary::anchorhold().unwrap());
        command.args(line.split(' ')).arg("-ojson").env_clear().env(key.0, key.1);
        command.env("ANCHORHOLD_ENDPOINTS", self.nodes[0].endpoint());
        command.env("ANCHORHOLD_CA_FILE", self.nodes[0].ca_file().unwrap());
        command.output().unwrap()
    }

    /// Repeats a command until it prints JSON, and returns that.
    async fn json(&self, key: (&str, &str), line: &str) -> Value {
        until(line, || async {
            let output = self.command(key, line);
            let error = String::from_utf8(output.stderr).unwrap();
            serde_json::from_slice(&output.stdout).map_err(|_| error)
        })
        .await
    }
}

/// A cluster with 10 anchors in one shard.
struct Move {
    site: Site,
    api_key: String,
}

impl Move {
    async fn prepare(mut site: Site) -> (Self, Side) {
        let mut old = Side::new(site.nodes.clone());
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

    fn check_status(&self, side: &Side) -> Output {
        let admin_key = self.site.cluster.admin_key().unwrap();
        side.command(("ANCHORHOLD_ADMIN_KEY", &admin_key), "cluster status --check")
    }

    /// A side has its anchors, and none of its nodes has exited or is marked as a copy.
    async fn check_serves(&self, side: &Side, anchors: u64) {
        let counted = side.json(("ANCHORHOLD_API_KEY", &self.api_key), "anchor count").await;
        assert_eq!(counted["anchors"].as_u64(), Some(anchors));
        for (node, machine) in side.nodes.iter().zip(&side.running) {
            assert_eq!(machine.0.borrow_mut().try_wait().unwrap(), None, "{}", node.name);
            assert!(!node.data_dir.join("refused-copy").exists(), "{}", node.name);
        }
    }

    /// Waits until each node of a side names its duplicate in its log, and in a finding with this code
    /// that fails the status check. Its metric must count it too.
    async fn check_reports(&self, side: &Side, other: &Side, code: &str) {
        for (node, duplicate) in side.nodes.iter().zip(&other.nodes) {
            logs_duplicate(node, duplicate).await;
            counts_duplicates(node, 1).await;
            let message = format!("also runs at {}", duplicate.peer_address);
            let is_it = |finding: &Value| {
                finding["code"] == code
                    && finding["severity"] == "degraded"
                    && finding["message"].as_str().unwrap().contains(&message)
            };
            until("the status check fails and names the duplicate", || async {
                let output = self.check_status(side);
                let status: Value = serde_json::from_slice(&output.stdout).unwrap_or_default();
                let has_it = status["findings"].as_array().is_some_and(|all| all.iter().any(is_it));
                if has_it && !output.status.success() { Ok(()) } else { Err(output) }
            })
            .await;
        }
    }

    /// Both sides report each other, and go on serving their own anchors.
    async fn check_both_run(&self, sides: [&Side; 2], anchors: [u64; 2]) {
        self.check_reports(sides[0], sides[1], "node_duplicated").await;
        self.check_reports(sides[1], sides[0], "node_duplicated").await;
        for (side, anchors) in sides.into_iter().zip(anchors) {
            self.check_serves(side, anchors).await;
        }
    }

    /// Waits until a side is healthy, and counts no duplicates.
    async fn check_clears(&self, side: &Side) {
        for node in &side.nodes {
            counts_duplicates(node, 0).await;
        }
        until("the status check passes", || async {
            let output = self.check_status(side);
            if output.status.success() { Ok(()) } else { Err(output) }
        })
        .await;
    }
}

#[tokio::test]
#[ignore = "slow: waits until the report clears"]
async fn an_outdated_copy_without_writes_does_not_end_the_machine_with_the_data() {
    let _permit = reserve_nodes(2).await;
    let (mut test, mut original) = Move::prepare(Site::start(1).await).await;
    original.stop().await;
    let mut copy = original.copy();
    original.serve(&mut test.site).await;
    test.write(&original, 100).await;
    // The copy starts while the original reboots.
    original.stop().await;
    copy.serve(&mut test.site).await;
    original.serve(&mut test.site).await;
    test.check_both_run([&original, &copy], [110, 10]).await;

    copy.kill();
    test.check_clears(&original).await;
    test.check_serves(&original, 110).await;
}

#[tokio::test]
#[ignore = "long: restarts all nodes, and waits until the report clears"]
async fn a_moved_cluster_and_its_old_machines_report_each_other_until_those_stop() {
    let _permit = reserve_nodes(6).await;
    let (mut test, mut old) = Move::prepare(Site::start(3).await).await;
    old.kill();
    let mut new = old.copy();
    new.serve(&mut test.site).await;
    test.write(&new, 100).await;
    test.check_clears(&new).await;

    // Without a quorum it asks at its `--join` addresses, which now lead to the new machines.
    old.join.clone_from(&new.join);
    old.boot_next(&mut test.site);
    logs_duplicate(&old.nodes[0], &new.nodes[0]).await;
    old.serve(&mut test.site).await;
    test.write(&old, 3).await;
    test.check_both_run([&old, &new], [13, 110]).await;

    old.kill();
    test.check_clears(&new).await;
    test.check_serves(&new, 110).await;
}

async fn resume_the_old_machines(nodes: usize) {
    let _permit = reserve_nodes(2 * nodes).await;
    let (mut test, old) = Move::prepare(Site::start(nodes).await).await;
    old.pause().await;
    let mut new = old.copy();
    new.serve(&mut test.site).await;
    test.write(&new, 100).await;
    old.resume();
    test.check_both_run([&old, &new], [10, 110]).await;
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
    let _permit = reserve_nodes(2).await;
    let (mut test, mut old) = Move::prepare(Site::start(1).await).await;
    old.kill();
    let mut new = old.copy();
    new.serve(&mut test.site).await;
    test.write(&new, 3).await;
    new.stop().await;
    old.serve(&mut test.site).await;
    test.write(&old, 100).await;
    new.serve(&mut test.site).await;
    test.check_both_run([&old, &new], [110, 13]).await;
}

#[tokio::test]
#[ignore = "slow: restarts all nodes"]
async fn a_copied_cluster_that_starts_beside_its_running_original_is_refused() {
    let _permit = reserve_nodes(4).await;
    let (mut test, mut original) = Move::prepare(Site::start(3).await).await;
    original.kill();
    let copy = original.copy();
    original.serve(&mut test.site).await;
    for (copy, original) in copy.nodes.iter().zip(&original.nodes) {
        test.site.refused(copy, original).await;
    }
    test.check_clears(&original).await;
    test.check_serves(&original, 10).await;
}

#[tokio::test]
#[ignore = "long: moves all nodes, one after the other"]
async fn a_node_with_writes_is_refused_by_peers_that_have_moved_since_its_start() {
    let _permit = reserve_nodes(4).await;
    let (mut test, mut all) = Move::prepare(Site::start(3).await).await;
    all.stop().await;
    all.serve(&mut test.site).await;
    let (mut moved, mut dial) = (Vec::new(), "[peer_dial]\n".to_owned());
    while 1 < all.nodes.len() {
        all.running.pop();
        let old = Side::new(all.nodes.pop().into_iter().collect());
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
    exits(&all.running[0], &all.nodes[0], &copy.nodes[0]).await;
    test.check_serves(&copy, 10).await;
}
