//! The disaster runbooks, with their commands taken from the manual. This file has the one for a lost
//! quorum.

mod page;
mod region;

use std::collections::{BTreeMap, BTreeSet};
use std::fs;

use anchorhold_client::{Client, ClientConfig, v1};
use anchorhold_cluster::{LaunchConfig, NodeExtras, ProcessCluster, Topology};
use anchorhold_tests::binary;
use anchorhold_tests::cluster::reserve_nodes;
use anchorhold_tests::rpc::geo_anchor;
use anchorhold_tests::wait::LIVENESS_MAX;
use serde_json::Value;

use self::page::{Runbook, SpareKey};
use crate::regions::terminal::Terminal;

const FAILED: i32 = 1;
const NOT_FOUND: i32 = 4;
const CONFLICT: i32 = 5;
const UNAVAILABLE: i32 = 6;
/// What a revocation says while a node is down.
const UNCONFIRMED: &str = "the change is stored, but not confirmed";

/// Starts a cluster with the account `my-app`.
async fn start(topology: Topology, shards: u32) -> Terminal {
    let directory = tempfile::tempdir().unwrap();
    let settings = ["interval_ms=200", "steady_ms=500", "settle_ms=500"];
    let launch = LaunchConfig {
        binary: binary::anchorhold().unwrap(),
        topology,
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
    let account = terminal.json(&format!("account create my-app --shards {shards}"));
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

/// Creates anchors all over the world, each with an alias, an audience and a map. Returns their aliases
/// by id.
async fn create(client: &Client, name: &str) -> BTreeMap<String, String> {
    let mut aliases = BTreeMap::new();
    for latitude in [-70.0, 0.0, 70.0] {
        for longitude in [-170.0, -80.0, 10.0, 100.0] {
            let alias = format!("{name}{latitude}{longitude}");
            let audience = vec!["creator".to_owned()];
            let anchor = v1::Anchor { alias, audience, ..geo_anchor(latitude, longitude, 0.0) };
            let made = client.create_anchor(anchor).await;
            let v1::Anchor { id, alias, .. } = made.unwrap().anchor.unwrap();
            let feature_map = Some(map_of(&id));
            let request =
                v1::SetFeatureMapRequest { id: id.clone(), feature_map, ..Default::default() };
            client.set_feature_map(request).await.unwrap();
            aliases.insert(id, alias);
        }
    }
    aliases
}

/// Gives the alias of a lost one of these anchors to a new anchor. Returns the lost id and the alias.
async fn reuse_lost_alias<'a>(
    terminal: &Terminal,
    aliases: &'a BTreeMap<String, String>,
) -> (&'a str, &'a str) {
    let now = stored(terminal);
    let (id, alias) = aliases.iter().find(|(id, _)| !now.contains(*id)).unwrap();
    let create = "anchor create --lat=1 --lon=2 --creator app --audience creator";
    terminal.eventually(&format!("{create} --alias {alias}")).await;
    (id, alias)
}

/// Checks that each anchor has its map, and is found by its alias.
async fn check_complete(client: &Client, aliases: &BTreeMap<String, String>) {
    for (id, alias) in aliases {
        let request = v1::GetFeatureMapRequest { id: id.clone(), read: None };
        assert_eq!(client.get_feature_map(request).await.unwrap().feature_map, Some(map_of(id)));
        let found = client.get_anchor(format!("alias:{alias}").as_str()).await.unwrap();
        assert_eq!(found.anchor.unwrap().id, *id);
    }
}

/// Checks that the previous release, if there is one, exports the same from the fenced nodes.
fn check_previous_export(terminal: &Terminal, export: &str) {
    let Some(previous) = std::env::var_os("ANCHORHOLD_PREVIOUS_BINARY") else { return };
    let line = export.replace("lost", "previous");
    let mut command = std::process::Command::new(previous);
    command.args(line.split(' ')).current_dir(terminal.cluster().data_dir()).env_clear();
    assert!(command.env("ANCHORHOLD_API_KEY", &terminal.api_key).status().unwrap().success());
    assert_eq!(terminal.read("previous.ndjson"), terminal.read("lost.ndjson"));
}

fn stored(terminal: &Terminal) -> BTreeSet<String> {
    let id = |line| {
        let anchor: Value = serde_json::from_str(line).unwrap();
        assert!(anchor["alias"].is_null() || anchor["audience"][0] == "creator", "{anchor}");
        anchor["id"].as_str().unwrap().to_owned()
    };
    terminal.stdout("export --no-feature-maps").lines().map(id).collect()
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

    /// Runs the page's commands that plan and apply the recovery. Returns the printed plan.
    async fn recover(&self, plan: &str, apply: &str, has_missing: bool) -> String {
        let terminal = &self.terminal;
        let [plan, apply] = [plan, apply].map(|it| it.replace("n2,n3", &self.ids()));
        let printed = terminal.eventually(&plan).await;
        assert_eq!(printed.contains(" missing "), has_missing, "{printed}");
        assert!(terminal.stdout("cluster status").contains("anchorhold cluster recover"));
        let one = self.lost.values().next().unwrap();
        terminal.fails(&format!("cluster recover --lost {one}"), CONFLICT, "not answer");
        if has_missing {
            terminal.fails(&apply.replace(" --allow-missing", ""), CONFLICT, "--allow-missing");
        }
        let done = terminal.json(&apply);
        assert!(done["applied"] == true && done["epoch"] == 2, "{done}");
        assert_eq!(done["removed_node_ids"].as_array().unwrap().len(), self.lost.len());
        assert_eq!(terminal.json(&apply)["epoch"], 2, "a second run changes nothing");
        printed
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
    let _permit = reserve_nodes(3 * nodes_per_zone as usize).await;
    let disaster = Disaster::new(start(Topology::three_zones(nodes_per_zone), 6).await);
    let (terminal, has_missing) = (&disaster.terminal, 1 < nodes_per_zone);
    let client = sdk(terminal).await;
    let (early, deleted) = (create(&client, "early").await, create(&client, "deleted").await);
    let key = SpareKey::create(terminal);
    terminal.stdout("anchor create --lat=0 --lon=10 --creator ann");
    terminal.stdout("backup create vault");
    for id in deleted.keys() {
        client.delete_anchor(id.as_str()).await.unwrap();
    }
    disaster.check_refusals().await;
    // These never reach the last survivor of three.
    let survivor = disaster.node(false).0;
    terminal.cluster().kill_node(&survivor).unwrap();
    let late = create(&client, "late").await;
    terminal.eventually_fails("subject erase ann --yes", UNAVAILABLE, UNCONFIRMED).await;
    // Of six nodes, a survivor may hold the catalog and keep the revocation.
    if !has_missing {
        terminal.fails(&format!("account key revoke my-app {}", key.id), UNAVAILABLE, UNCONFIRMED);
    }
    terminal.cluster().kill_nodes(&disaster.names()).unwrap();
    terminal.cluster().start_node(&survivor).unwrap();

    let runbook = Runbook { terminal, survivor: disaster.node(false).1 };
    let [plan, apply, restore, repair, revoke, erase, check] =
        runbook.commands("A quorum is lost for good");
    let printed = disaster.recover(&plan, &apply, has_missing).await;
    if has_missing {
        let (_, ranges) = printed.lines().find_map(|line| line.split_once(" --range ")).unwrap();
        let ranges = ranges.split(" --endpoint").next().unwrap();
        let restore = restore.replace("LOCATION", "vault").replace("START..END", ranges);
        let restore = restore.replace("TIME", word_after(&printed, "--at").unwrap());
        let (id, alias) = reuse_lost_alias(terminal, &early).await;
        runbook.run_with_taken_alias(&restore, id, alias);
    } else {
        assert!(runbook.has_anchors_of("ann"), "the erasure was not lost");
    }
    terminal.stdout(&repair);
    runbook.revoke(&revoke, &key).await;
    runbook.erase(&erase, "ann").await;
    let now = stored(terminal);
    assert!(early.keys().all(|id| now.contains(id)) && !late.keys().all(|id| now.contains(id)));
    assert!(!deleted.keys().all(|id| now.contains(id)), "the restore has left its ranges");

    let (id, alias) = reuse_lost_alias(terminal, &late).await;
    disaster.restart_lost(&["--salvage"]);
    let export = runbook.salvage(&disaster.node(true).0, id, alias).await;
    check_previous_export(terminal, &export);
    if !has_missing {
        disaster.check_beside_salvage(early.keys().next().unwrap());
    }
    disaster.replace_lost();
    terminal.eventually(&check).await;
    let client = sdk(terminal).await;
    check_complete(&client, &early).await;
    check_complete(&client, &late).await;
    assert!(!runbook.has_anchors_of("ann"));
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow: runs the runbook for a lost quorum"]
async fn one_node_of_three_recovers_and_the_old_disks_give_back_anchors_with_their_maps() {
    check_runbook(1).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "long: runs the runbook for a lost quorum"]
async fn three_nodes_of_six_recover_and_a_backup_fills_only_the_missing_ranges() {
    check_runbook(2).await;
}
