//! The runbook for a lost quorum, with its commands taken from the manual. With `ANCHORHOLD_LONG=1` only.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;

use anchorhold_client::{Client, ClientConfig, v1};
use anchorhold_cluster::{LaunchConfig, NodeExtras, ProcessCluster, Topology};
use anchorhold_tests::binary;
use anchorhold_tests::cluster::own_turn;
use anchorhold_tests::rpc::geo_anchor;
use anchorhold_tests::wait::{LIVENESS_MAX, until};
use serde_json::Value;

use crate::regions::terminal::Terminal;

const NOT_FOUND: i32 = 4;
const CONFLICT: i32 = 5;
const MANUAL: &str = include_str!("../../../docs/operate/troubleshooting.md");

/// The commands of the runbook, in order.
fn runbook() -> Vec<&'static str> {
    let section = MANUAL.split("\n## ").find(|it| it.starts_with("Runbook: a quorum is lost"));
    section.unwrap().lines().filter_map(|it| it.trim().strip_prefix("$ anchorhold ")).collect()
}

async fn start(nodes_per_zone: u32) -> Terminal {
    let directory = tempfile::tempdir().unwrap();
    let settings = ["interval_ms=200", "steady_ms=500", "settle_ms=500"];
    let launch = LaunchConfig {
        binary: binary::anchorhold().unwrap(),
        topology: Topology::three_zones(nodes_per_zone),
        data_dir: directory.path().to_owned(),
        node_arguments: settings.map(|it| format!("--set=placement.{it}")).to_vec(),
        node_environment: Vec::new(),
        ready_timeout: LIVENESS_MAX,
        is_temporary: false,
    };
    let cluster = ProcessCluster::start(launch, |_| {}).await.unwrap();
    fs::write(directory.path().join("api.key"), "none").unwrap();
    let mut terminal = Terminal::new(cluster, directory);
    terminal.eventually("cluster status --check").await;
    let account = terminal.json("account create my-app --shards 6");
    terminal.api_key = account["api_key"].as_str().unwrap().to_owned();
    terminal.eventually("cluster status --check").await;
    terminal
}

async fn sdk(terminal: &Terminal) -> Client {
    let (endpoints, api_key) = (terminal.state().endpoints(), terminal.api_key.clone());
    let config = ClientConfig { endpoints, api_key, deadline: LIVENESS_MAX, ..Default::default() };
    Client::connect(config).await.unwrap()
}

fn map_of(id: &str) -> v1::FeatureMap {
    v1::FeatureMap { format: "test/1".to_owned(), content: id.repeat(100).into() }
}

/// Creates anchors all over the world, each with an alias, an audience and a map.
async fn create(client: &Client, name: &str) -> Vec<String> {
    let mut ids = Vec::new();
    for latitude in [-70.0, 0.0, 70.0] {
        for longitude in [-170.0, -80.0, 10.0, 100.0] {
            let alias = format!("{name}{latitude}{longitude}");
            let audience = vec!["creator".to_owned()];
            let anchor = v1::Anchor { alias, audience, ..geo_anchor(latitude, longitude, 0.0) };
            let made = client.create_anchor(anchor).await;
            let id = made.unwrap().anchor.unwrap().id;
            let feature_map = Some(map_of(&id));
            let request =
                v1::SetFeatureMapRequest { id: id.clone(), feature_map, ..Default::default() };
            client.set_feature_map(request).await.unwrap();
            ids.push(id);
        }
    }
    ids
}

fn stored(terminal: &Terminal) -> BTreeSet<String> {
    let id = |line| {
        let anchor: Value = serde_json::from_str(line).unwrap();
        assert!(anchor["alias"].is_null() || anchor["audience"][0] == "creator", "{anchor}");
        anchor["id"].as_str().unwrap().to_owned()
    };
    terminal.stdout("export").lines().map(id).collect()
}

/// The word of a text that follows another.
fn word_after<'a>(text: &'a str, word: &str) -> Option<&'a str> {
    text.split([' ', '`', '\n']).skip_while(|it| *it != word).nth(1)
}

/// A cluster that loses nodes, and what stands for the runbook's placeholders.
struct Disaster {
    terminal: Terminal,
    /// The lost nodes' names, and their ids as they are typed.
    lost: BTreeMap<String, String>,
}

impl Disaster {
    /// The nodes of the first shard are to be lost; of three nodes, all but one.
    fn new(terminal: Terminal) -> Self {
        let (nodes, shards) = (terminal.json("node list"), terminal.json("shard list"));
        let (nodes, replicas) =
            (nodes.as_array().unwrap(), shards[1]["replicas"].as_array().unwrap());
        let holds = |node: &&Value| replicas.iter().any(|it| it["node_id"] == node["node_id"]);
        let lost = nodes.iter().filter(holds).skip(usize::from(nodes.len() == 3)).map(|node| {
            let counter = node["node_id"].as_u64().unwrap() & 0xffff;
            (node["name"].as_str().unwrap().to_owned(), format!("n{counter}"))
        });
        Self { lost: lost.collect(), terminal }
    }

    fn names(&self) -> Vec<String> {
        self.lost.keys().cloned().collect()
    }

    fn ids(&self) -> String {
        self.lost.values().cloned().collect::<Vec<_>>().join(",")
    }

    /// The name and the client address of the last node that is lost, or is not.
    fn node(&self, is_lost: bool) -> (String, String) {
        let mut nodes = self.terminal.state().nodes.into_iter();
        let node = nodes.rfind(|node| self.lost.contains_key(&node.name) == is_lost).unwrap();
        (node.name, node.client_address.to_string())
    }

    fn filled(&self, command: &str) -> String {
        let command = command.replace("n2,n3", &self.ids());
        command.replace("SURVIVOR", &self.node(false).1).replace("OLD_NODE", &self.node(true).1)
    }

    /// Stops one of the nodes for a while, and checks the refusals that need no lost quorum.
    async fn check_refusals(&self) {
        let (terminal, (name, id)) = (&self.terminal, self.lost.first_key_value().unwrap());
        terminal.fails(&format!("cluster recover --lost {}", self.ids()), CONFLICT, "answers");
        terminal.fails("cluster recover --lost n9", CONFLICT, "there is no node n9");
        terminal.fails("cluster recover --lost nobody", CONFLICT, "there is no node nobody");
        terminal.cluster().kill_node(name).unwrap();
        let apply = format!("cluster recover --lost {id} --apply --confirm-lost");
        terminal.fails(&format!("{apply} n9"), 2, "other nodes");
        terminal.eventually("account create probe").await;
        terminal.fails(&format!("{apply} {id}"), CONFLICT, "have a quorum");
        terminal.cluster().start_node(name).unwrap();
        terminal.eventually("cluster status --check").await;
        assert_eq!(terminal.json("cluster status")["cluster_epoch"], 1);
    }

    fn restart_lost(&self, arguments: &[&str]) {
        for name in self.lost.keys() {
            let arguments = arguments.iter().map(|it| (*it).to_owned()).collect();
            let extras = NodeExtras { arguments, joins: true, ..NodeExtras::default() };
            self.terminal.cluster().set_extras(name, extras);
            self.terminal.cluster().start_node(name).unwrap();
        }
    }

    /// Starts the old nodes for salvage. Returns the time that their log says to export from.
    async fn start_for_salvage(&self) -> String {
        self.restart_lost(&["--salvage"]);
        until("the advice of a fenced node", || async {
            let name = self.node(true).0;
            let log = self.terminal.cluster().log(&name).unwrap();
            word_after(&log, "--changed-since").map(str::to_owned).ok_or(log.clone())
        })
        .await
    }

    /// With fenced nodes among the endpoints, commands reach the survivor; with no other, they fail.
    fn check_beside_salvage(&self, id: &str) {
        let terminal = &self.terminal;
        let all = format!("--endpoint {}", terminal.state().endpoints().join(","));
        let restore = format!("backup restore vault --account my-app --missing-only --id {id}");
        // Each command begins with a random endpoint.
        for _ in 0..6 {
            terminal.stdout(&format!("anchor rm {id} {all}"));
            terminal.fails(&format!("anchor get {id} {all}"), NOT_FOUND, "ANCHOR_NOT_FOUND");
            assert_eq!(terminal.json(&format!("{restore} {all}"))["accounts"][0]["restored"], 1);
        }
        for command in ["export", "backup create vault", "cluster status --check"] {
            let line = format!("{command} --endpoint {}", self.node(true).1);
            terminal.fails(&line, CONFLICT, "NODE_FENCED");
        }
    }

    fn replace_lost(&self) {
        self.terminal.cluster().kill_nodes(&self.names()).unwrap();
        let nodes = self.terminal.state().nodes.into_iter();
        for node in nodes.filter(|node| self.lost.contains_key(&node.name)) {
            fs::remove_dir_all(node.data_dir).unwrap();
        }
        self.restart_lost(&[]);
    }
}

async fn check_runbook(nodes_per_zone: u32) {
    if std::env::var_os("ANCHORHOLD_LONG").is_none() {
        return;
    }
    let _turn = own_turn().await.unwrap();
    let disaster = Disaster::new(start(nodes_per_zone).await);
    let (terminal, has_missing) = (&disaster.terminal, 1 < nodes_per_zone);
    let client = sdk(terminal).await;
    let (early, deleted) = (create(&client, "early").await, create(&client, "deleted").await);
    terminal.stdout("backup create vault");
    for id in &deleted {
        client.delete_anchor(id.as_str()).await.unwrap();
    }
    disaster.check_refusals().await;
    // These never reach the last survivor of three.
    let survivor = disaster.node(false).0;
    terminal.cluster().kill_node(&survivor).unwrap();
    let late = create(&client, "late").await;
    terminal.cluster().kill_nodes(&disaster.names()).unwrap();
    terminal.cluster().start_node(&survivor).unwrap();

    let [plan, apply, restore, repair, export, import, check] = runbook()[..] else { panic!() };
    let printed = terminal.eventually(&disaster.filled(plan)).await;
    assert_eq!(printed.contains(" missing "), has_missing, "{printed}");
    assert!(terminal.stdout("cluster status").contains("anchorhold cluster recover"));
    let one = disaster.lost.values().next().unwrap();
    terminal.fails(&format!("cluster recover --lost {one}"), CONFLICT, "not answer");
    let apply = disaster.filled(apply);
    if has_missing {
        terminal.fails(&apply.replace(" --allow-missing", ""), CONFLICT, "--allow-missing");
    }
    let done = terminal.json(&apply);
    assert!(done["applied"] == true && done["epoch"] == 2, "{done}");
    assert_eq!(done["removed_node_ids"].as_array().unwrap().len(), disaster.lost.len());
    assert_eq!(terminal.json(&apply)["epoch"], 2, "a second run changes nothing");
    if let Some(ranges) = printed.lines().find_map(|line| line.split_once(" --range ")) {
        let ranges = ranges.1.split(" --endpoint").next().unwrap();
        let time = word_after(&printed, "--at").unwrap();
        terminal.stdout(&restore.replace("TIME", time).replace("START..END", ranges));
    }
    terminal.stdout(repair);
    let now = stored(terminal);
    assert!(early.iter().all(|id| now.contains(id)) && !late.iter().all(|id| now.contains(id)));
    assert!(!deleted.iter().all(|id| now.contains(id)), "the restore has left its ranges");

    let since = disaster.start_for_salvage().await;
    terminal.eventually(&disaster.filled(export).replace("TIME", &since)).await;
    if let Some(previous) = std::env::var_os("ANCHORHOLD_PREVIOUS_BINARY") {
        let line = disaster.filled(export).replace("TIME", &since).replace("lost", "previous");
        let mut command = std::process::Command::new(previous);
        command.args(line.split(' ')).current_dir(terminal.cluster().data_dir()).env_clear();
        assert!(command.env("ANCHORHOLD_API_KEY", &terminal.api_key).status().unwrap().success());
        assert_eq!(terminal.read("previous.ndjson"), terminal.read("lost.ndjson"));
    }
    terminal.stdout(&disaster.filled(import));
    if !has_missing {
        disaster.check_beside_salvage(&early[0]);
    }
    disaster.replace_lost();
    terminal.eventually(check).await;
    let client = sdk(terminal).await;
    for id in early.iter().chain(&late) {
        let request = v1::GetFeatureMapRequest { id: id.clone(), read: None };
        assert_eq!(client.get_feature_map(request).await.unwrap().feature_map, Some(map_of(id)));
        let alias = client.get_anchor(id.as_str()).await.unwrap().anchor.unwrap().alias;
        let found = client.get_anchor(format!("alias:{alias}").as_str()).await.unwrap();
        assert_eq!(found.anchor.unwrap().id, *id);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn one_node_of_three_recovers_and_the_old_disks_give_back_anchors_with_their_maps() {
    check_runbook(1).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn three_nodes_of_six_recover_and_a_backup_fills_only_the_missing_ranges() {
    check_runbook(2).await;
}
