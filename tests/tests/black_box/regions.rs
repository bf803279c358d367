//! Regions as an administrator and two kinds of clients see them.

mod privacy;
pub(crate) mod terminal;

use std::collections::BTreeMap;
use std::process::Command;

use anchorhold_client::{Client, ClientConfig};
use anchorhold_cluster::{Region, Topology, Zone};
use anchorhold_proto::{Reason, reason_of, v1};
use anchorhold_tests::binary;
use anchorhold_tests::cluster::{channel, reserve_nodes};
use anchorhold_tests::rpc::{Rpc, geo_anchor, linearizable, request_id};
use anchorhold_tests::wait::{LIVENESS_MAX, until};
use serde_json::Value;

use self::terminal::Terminal;
use crate::upgrade;

/// How a command ends, see `anchorhold --help`.
const USAGE: i32 = 2;
const UNHEALTHY: i32 = 3;
const NOT_FOUND: i32 = 4;
const CONFLICT: i32 = 5;

/// Shards move soon.
const IMPATIENT: &str = "[placement]\ninterval_ms = 200\nsteady_ms = 500\nsettle_ms = 500\n";

/// The recorded nodes' region, `local`, and others with a node in each of their zones.
pub(crate) fn topology(others: &[(&str, &[&str])]) -> Topology {
    let mut topology = Topology::three_zones(1);
    topology.regions.extend(others.iter().map(|(name, zones)| Region {
        name: (*name).to_owned(),
        zones: zones.iter().map(|zone| Zone { name: (*zone).to_owned(), nodes: 1 }).collect(),
    }));
    topology
}

/// Starts the nodes of release c85054f on their data, and then empty nodes in more regions.
async fn grown(others: &[(&str, &[&str])]) -> Terminal {
    let release = upgrade::releases().into_iter().find(|path| path.ends_with("c85054f")).unwrap();
    let directory = upgrade::unpack(&release);
    let mut cluster = upgrade::prepare(directory.path(), topology(others), IMPATIENT);
    for region in ["local"].into_iter().chain(others.iter().map(|(name, _)| *name)) {
        let names = cluster.region_nodes(region).unwrap();
        names.iter().for_each(|name| cluster.start_node(name).unwrap());
        cluster.wait_ready(&names, &mut |_| {}).await.unwrap();
    }
    Terminal::new(cluster, directory)
}

async fn sdk(endpoints: Vec<String>, api_key: &str) -> Client {
    let (api_key, deadline) = (api_key.to_owned(), LIVENESS_MAX);
    Client::connect(ClientConfig { endpoints, api_key, deadline, ..Default::default() })
        .await
        .unwrap()
}

/// The clients of an application. They live through the whole test and are told nothing.
struct Application {
    /// Knows the endpoints of the first region only.
    sdk: Client,
    /// Generated stubs, one for each node of both regions.
    stock: Vec<Rpc>,
}

impl Application {
    async fn new(terminal: &Terminal) -> Self {
        let state = terminal.state();
        let stub = |node: &anchorhold_cluster::NodeState| {
            Rpc::new(channel(node.client_address)).with_key(&terminal.api_key)
        };
        let sdk = sdk(state.endpoints()[..3].to_vec(), &terminal.api_key).await;
        Self { sdk, stock: state.nodes.iter().map(stub).collect() }
    }

    /// Each client writes an anchor, and the other one reads it.
    async fn works(&self) {
        let made =
            self.sdk.create_anchor(geo_anchor(47.0, 8.0, 0.0)).await.unwrap().anchor.unwrap();
        let id = request_id();
        let mut turns = self.stock.iter().cycle();
        let own = until("a write of the stock client", || {
            let (node, made, id) = (turns.next().unwrap(), &made, &id);
            async move {
                let written = async {
                    assert_eq!(
                        node.get(&made.id, linearizable()).await?.anchor.as_ref(),
                        Some(made)
                    );
                    node.create(geo_anchor(-33.0, 18.0, 0.0), id).await
                };
                // All that it knows of the cluster: after these codes, try the next endpoint.
                written.await.inspect_err(|status| {
                    use tonic::Code::{Cancelled, DeadlineExceeded, Unavailable, Unknown};
                    let is_broken =
                        reason_of(status).is_none() && matches!(status.code(), Unknown | Cancelled);
                    assert!(
                        is_broken || matches!(status.code(), Unavailable | DeadlineExceeded),
                        "{status:?}"
                    );
                })
            }
        });
        let own = own.await.anchor.unwrap();
        assert_eq!(self.sdk.get_anchor(own.id.as_str()).await.unwrap().anchor, Some(own));
    }
}

/// The etags of an export, by id.
fn etags(ndjson: &str) -> BTreeMap<String, String> {
    let anchors = ndjson.lines().map(|line| serde_json::from_str::<Value>(line).unwrap());
    let text = |anchor: &Value, key: &str| anchor[key].as_str().unwrap().to_owned();
    anchors.map(|anchor| (text(&anchor, "id"), text(&anchor, "etag"))).collect()
}

/// The word of a text that follows another.
fn word_after<'a>(text: &'a str, word: &str) -> &'a str {
    text.split_whitespace().skip_while(|it| *it != word).nth(1).unwrap_or_else(|| panic!("{text}"))
}

fn region<'a>(status: &'a Value, name: &str) -> &'a Value {
    status["regions"].as_array().unwrap().iter().find(|it| it["name"] == name).unwrap()
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow: starts six or more nodes"]
async fn a_released_cluster_is_paired_loses_its_region_and_comes_back() {
    let _permit = reserve_nodes(6).await;
    let terminal = grown(&[("south", &["d", "e", "f"])]).await;
    let released = etags(&terminal.read("anchors.ndjson"));
    let application = Application::new(&terminal).await;
    let paired = terminal.json("region pair local south --wait");
    assert!(paired["complete"] == true && paired["shards"].as_u64() >= Some(3), "{paired}");
    terminal.eventually("region status --check").await;
    terminal.fails("region failover local", CONFLICT, "switchover");

    switch_over_under_load(&terminal, &application, "south").await;
    switch_over_under_load(&terminal, &application, "local").await;
    let session = application.sdk.session();
    let (lost, changed) = lose_home_with_unsynced_writes(&terminal, &session).await;
    fail_over(&terminal).await;

    let now = etags(&terminal.stdout("export --no-feature-maps"));
    assert!(released.iter().all(|(id, etag)| now.get(id) == Some(etag)), "an old anchor differs");
    assert!(!now.contains_key(&lost));
    let error = session.get_anchor(changed.id.as_str()).await.unwrap_err();
    assert_eq!(error.reason(), Some(Reason::SessionLost), "{error:?}");
    assert_eq!(
        session.get_anchor(changed.id.as_str()).await.unwrap().anchor.as_ref(),
        Some(&changed)
    );
    application.works().await;

    salvage(&terminal, &lost).await;
    assert_eq!(session.get_anchor(changed.id.as_str()).await.unwrap().anchor, Some(changed));
    session.get_anchor(lost.as_str()).await.unwrap();
    let before = etags(&terminal.stdout("export --no-feature-maps"));
    rejoin(&terminal).await;
    assert!(
        etags(&terminal.stdout("export --no-feature-maps")) == before,
        "the way back has changed anchors"
    );
    application.works().await;
}

/// Every write of the SDK succeeds meanwhile, and none is lost.
async fn switch_over_under_load(terminal: &Terminal, application: &Application, to: &str) {
    let (stop, mut stopped) = tokio::sync::oneshot::channel();
    let client = application.sdk.clone();
    let writer = tokio::spawn(async move {
        let mut ids = Vec::new();
        while ids.is_empty() || stopped.try_recv().is_err() {
            let longitude = (0..360).cycle().step_by(47).nth(ids.len()).map_or(0.0, f64::from);
            let made = client.create_anchor(geo_anchor(10.0, longitude - 180.0, 0.0)).await;
            ids.push(made.unwrap().anchor.unwrap().id);
        }
        ids
    });
    let said = terminal.stdout(&format!("region switchover local --to {to} --wait"));
    assert!(said.contains(&format!("shards are served by {to}. Nothing was lost.")), "{said}");
    stop.send(()).unwrap();
    let (ids, stored) =
        (writer.await.unwrap(), etags(&terminal.stdout("export --no-feature-maps")));
    assert!(ids.iter().all(|id| stored.contains_key(id)));
    application.works().await;
}

/// Lets home acknowledge a create and an update that the copy does not get, and kills it. Returns the
/// created anchor's id, and the updated anchor as the copy has it.
async fn lose_home_with_unsynced_writes(
    terminal: &Terminal,
    session: &Client,
) -> (String, v1::Anchor) {
    let synced = session.create_anchor(geo_anchor(1.0, 2.0, 3.0)).await.unwrap().anchor.unwrap();
    until("a copy of the anchor, and the catalog's voters at home", || async {
        let status = terminal.json("region status");
        let time = region(&status, "local")["last_sync_time"].as_str().unwrap_or_default();
        let time = time.parse::<prost_types::Timestamp>().unwrap_or_default();
        let is_synced = synced.update_time.unwrap().seconds < time.seconds;
        let is_home = status["catalog_regions"] == serde_json::json!(["local"]);
        if is_synced && is_home { Ok(()) } else { Err(status) }
    })
    .await;
    terminal.stdout("region kill south");
    let lost = session.create_anchor(geo_anchor(4.0, 5.0, 6.0)).await.unwrap().anchor.unwrap().id;
    terminal.stdout(&format!("anchor put --id {} --tag later", synced.id));
    terminal.fails("region status --check", UNHEALTHY, "have no copy");
    terminal.stdout("region kill local");
    // They do not become ready without a leader, so nobody waits for that.
    terminal.start_without_waiting("south");
    (lost, synced)
}

/// Prints the plan, and runs the command that it ends with.
async fn fail_over(terminal: &Terminal) {
    let plan = terminal.eventually("region failover local").await;
    assert!(plan.contains("will be removed for good") && plan.contains("(catalog)"), "{plan}");
    assert!(plan.contains("repeat erasures and blocks"), "{plan}");
    let command = plan.lines().last().unwrap().trim().strip_prefix("anchorhold ").unwrap();
    assert_eq!(command, "region failover local --apply --confirm-stopped local");
    terminal.fails("region failover local --apply --confirm-stopped south", USAGE, "not local");
    assert_eq!(terminal.json("region status")["failovers"], serde_json::json!([]));
    let said = terminal.stdout(command);
    assert!(said.starts_with("failover 2: ") && said.contains("served by south"), "{said}");
    assert_eq!(terminal.json(command)["epoch"], 2, "a second run changes nothing");
    terminal.fails("region status --check", UNHEALTHY, "have no copy");
}

/// Follows the advice of `region start`.
async fn salvage(terminal: &Terminal, lost: &str) {
    terminal.fails("region start local", CONFLICT, "--salvage");
    terminal.fails("region start south --empty", CONFLICT, "no node of south is fenced");
    let advice = terminal.stderr("region start local --salvage");
    let (since, endpoints) =
        (word_after(&advice, "--changed-since"), word_after(&advice, "--endpoint"));
    let maps = format!("--feature-maps {}", word_after(&advice, "--feature-maps"));
    let export =
        format!("export lost.ndjson --changed-since {since} {maps} --endpoint {endpoints}");
    terminal.eventually(&export).await;
    let salvaged = etags(&terminal.read("lost.ndjson"));
    let released = etags(&terminal.read("anchors.ndjson"));
    assert!(salvaged.contains_key(lost) && !salvaged.keys().any(|id| released.contains_key(id)));
    let imported = terminal.json(&format!("import lost.ndjson --keep-ids {maps}"));
    assert_eq!(imported["anchors"], salvaged.len());
    assert_eq!(imported["stored_before"], salvaged.len() - 1);
}

/// Empties the lost region, and switches back to it. Its nodes' ids are of the second epoch.
async fn rejoin(terminal: &Terminal) {
    let advice = terminal.stderr("region start local --empty");
    let command = advice.lines().last().unwrap().trim().strip_prefix("anchorhold ").unwrap();
    assert!(terminal.eventually(command).await.contains("served by local"));
    terminal.eventually("region status --check").await;
    let nodes = terminal.stdout("node list");
    let mut ids = nodes.lines().filter_map(|line| line.split(' ').next());
    let new = ids.find(|id| id.ends_with(".2")).unwrap_or_else(|| panic!("{nodes}"));
    assert!(terminal.stdout(&format!("node why-blocked {new}")).contains(new));
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow: starts six or more nodes"]
async fn impossible_changes_are_refused_and_a_pinned_account_stays_at_home() {
    let _permit = reserve_nodes(7).await;
    let terminal = grown(&[("island", &["d", "e", "f"]), ("outpost", &["g"])]).await;
    terminal.stdout("region pin island");
    let account = terminal.json("account create secret --region island");
    let settings = || {
        let status = terminal.json("region status");
        let regions = status["regions"].as_array().unwrap().iter();
        let keys = ["name", "policy", "served_by", "copy_in", "nodes"];
        let regions: Vec<_> = regions.map(|it| keys.map(|key| it[key].clone())).collect();
        (regions, status["failovers"].clone())
    };
    let before = settings();
    for (line, code, reason) in [
        ("region pin atlantis", NOT_FOUND, "REGION_NOT_FOUND"),
        ("region pair local atlantis", NOT_FOUND, "REGION_NOT_FOUND"),
        ("region failover atlantis", NOT_FOUND, "REGION_NOT_FOUND"),
        ("region kill atlantis", NOT_FOUND, "island, local, outpost"),
        ("account create nowhere --region atlantis", NOT_FOUND, "island, local, outpost"),
        ("region pair local island", CONFLICT, "island is pinned"),
        ("region pair local local", CONFLICT, "two different regions"),
        ("region pair local outpost", CONFLICT, "too few zones"),
        ("region span local island outpost", CONFLICT, "island is pinned"),
        ("region span local island", USAGE, "OTHER"),
        ("region switchover local --to outpost", CONFLICT, "no pair"),
        ("region failover local", CONFLICT, "no pair"),
        ("region failover island --apply --confirm-stopped island", CONFLICT, "no pair"),
        ("export --changed-since yesterday", USAGE, "not a time"),
    ] {
        terminal.fails(line, code, reason);
    }
    assert_eq!(settings(), before);

    let (key, state) = (account["api_key"].as_str().unwrap(), terminal.state());
    let abroad = Rpc::new(channel(state.nodes[0].client_address)).with_key(key);
    let refused = abroad.create(geo_anchor(1.0, 103.0, 0.0), &request_id()).await.unwrap_err();
    assert_eq!(reason_of(&refused), Some(Reason::WrongRegion));
    let client = sdk(state.endpoints()[..1].to_vec(), key).await;
    client.create_anchor(geo_anchor(1.0, 103.0, 0.0)).await.unwrap();
    // Pre-splitting is refused abroad too, and the administrator's client follows.
    let large = terminal.json("account create large --region island");
    terminal.write("places.csv", "lat,lon\n1,103\n50,8\n");
    let (key, abroad) = (large["api_key"].as_str().unwrap(), state.nodes[0].client_address);
    let import = format!("import places.csv --shards 2 --api-key {key} --endpoint {abroad}");
    assert_eq!(terminal.json(&import)["anchors"], 2);
}

/// Runs `demo --regions N --once`.
async fn check_demo(regions: usize) {
    let _permit = reserve_nodes(3 * regions).await;
    let directory = tempfile::tempdir().unwrap();
    let mut demo = Command::new(binary::anchorhold().unwrap());
    demo.args(["demo", "--once", "--regions", &regions.to_string()])
        .env("XDG_RUNTIME_DIR", directory.path());
    let output = demo.output().unwrap();
    let said = String::from_utf8_lossy(&output.stdout);
    assert!(output.status.success(), "{said}{}", String::from_utf8_lossy(&output.stderr));
    assert!(said.contains("proof: promised_lost=0 "), "{said}");
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "long: runs the demo with three nodes in each region"]
async fn the_demo_of_two_regions_keeps_its_promise() {
    check_demo(2).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "long: runs the demo with three nodes in each region"]
async fn the_demo_of_three_regions_loses_nothing() {
    check_demo(3).await;
}
