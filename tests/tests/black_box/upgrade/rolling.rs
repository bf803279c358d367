//! The features of the previous release during an upgrade from its real binary, which
//! `ANCHORHOLD_PREVIOUS_BINARY` names. `.ci/run` runs this beside the scenario `rolling-upgrade`.

use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use anchorhold_client::{Client, ClientConfig, Reason, v1};
use anchorhold_cluster::{LaunchConfig, ProcessCluster, Topology};
use anchorhold_tests::binary;
use anchorhold_tests::cluster::reserve_nodes;
use anchorhold_tests::input::required_path;
use anchorhold_tests::rpc::geo_anchor;
use anchorhold_tests::wait::{LIVENESS_MAX, until};
use tokio::process::{Child, Command};

use super::migration::{assert_refused, stop};
use super::{check_account, prepare, release, stamp, two_regions, unpack};
use crate::regions::terminal::Terminal;

const RADIO_TAG: &str = "radio:wifi:a4:2b:b0:11:22:33";

struct Upgrade {
    terminal: Terminal,
    /// An anchor with a radio id and a map, which no token has created.
    tagged: String,
    /// The key of an account whose quota allows one anchor.
    limited_key: String,
}

/// A map that is too large to stay in its row.
fn large_map() -> Vec<u8> {
    (0..=u8::MAX).cycle().take(100_000).collect()
}

/// A client that keeps to these endpoints.
async fn client(endpoints: Vec<String>, api_key: &str) -> Client {
    let (api_key, deadline) = (api_key.to_owned(), LIVENESS_MAX);
    let config = ClientConfig { endpoints, api_key, deadline, direct: false, ..Default::default() };
    Client::connect(config).await.unwrap()
}

impl Upgrade {
    async fn start(previous: &Path) -> Self {
        let directory = tempfile::tempdir().unwrap();
        let settings = ["interval_ms=200", "steady_ms=500", "settle_ms=500"];
        let mut cluster = ProcessCluster::prepare(LaunchConfig {
            binary: binary::anchorhold().unwrap(),
            topology: Topology::three_zones(1),
            data_dir: directory.path().to_owned(),
            node_arguments: settings.map(|it| format!("--set=placement.{it}")).to_vec(),
            node_environment: Vec::new(),
            ready_timeout: LIVENESS_MAX,
            is_temporary: false,
        })
        .unwrap();
        for node in cluster.state().unwrap().nodes {
            cluster.set_binary(&node.name, Some(previous.to_owned()));
        }
        cluster.start_all(|_| {}).await.unwrap();
        std::fs::write(directory.path().join("api.key"), "none").unwrap();
        let mut terminal = Terminal::new(cluster, directory);
        terminal.eventually("cluster status --check").await;
        let text = |line: &str, key: &str| terminal.json(line)[key].as_str().unwrap().to_owned();
        let limited_key = text("account create limited", "api_key");
        let api_key = text("account create app --shards 3", "api_key");
        let put = format!("anchor put --lat 1 --lon 2 --tag {RADIO_TAG} --api-key {api_key}");
        let tagged = text(&put, "id");
        terminal.api_key = api_key;
        std::fs::write(terminal.cluster().data_dir().join("map.bin"), large_map()).unwrap();
        terminal.stdout(&format!("anchor map put {tagged} map.bin --format test/1"));
        terminal.stdout("account quota set limited --anchors 1");
        Self { terminal, tagged, limited_key }
    }

    /// Runs the previous release's `backup follow`.
    fn follow(&self, previous: &Path) -> Child {
        let mut command = Command::new(previous);
        command.args(["backup", "follow", "vault", "--interval=500ms"]).env_clear();
        command.current_dir(self.terminal.cluster().data_dir());
        command.env("ANCHORHOLD_ENDPOINTS", self.terminal.state().endpoints().join(","));
        command.env("ANCHORHOLD_ADMIN_KEY_FILE", self.terminal.state().admin_key_file);
        command.kill_on_drop(true).spawn().unwrap()
    }

    /// Restarts each node with a binary, by the steps of the manual; `None` is this build.
    async fn roll(&self, binary: Option<&Path>, kills_leaders: bool) {
        let terminal = &self.terminal;
        for (done, node) in terminal.state().nodes.into_iter().enumerate() {
            if 0 < done {
                for endpoint in terminal.state().endpoints() {
                    terminal.fails(&format!("cluster finalize --endpoint {endpoint}"), 5, "");
                }
            }
            let name = node.name;
            terminal.stdout(&format!("node drain {name} --wait"));
            terminal.cluster().ask_to_stop(&name).unwrap();
            until("the node has stopped", || async {
                terminal.cluster().process(&name).unwrap().map_or(Ok(()), Err)
            })
            .await;
            terminal.cluster().set_binary(&name, binary.map(Path::to_owned));
            terminal.cluster().start_node(&name).unwrap();
            terminal.stdout(&format!("node resume {name}"));
            terminal.eventually("cluster status --check").await;
            self.check_features().await;
            if kills_leaders && done < 2 {
                // Once with a majority of each release: the first node is upgraded, the last is not.
                self.kill_leader("a1").await;
                self.kill_leader("c1").await;
            }
        }
    }

    /// Kills a node that leads a busy and an idle shard. Both must serve before it starts again.
    async fn kill_leader(&self, name: &str) {
        let terminal = &self.terminal;
        for account in ["limited", "app"] {
            let shard = &terminal.json(&format!("shard list --account {account}"))[0]["shard_id"];
            terminal.eventually(&format!("shard transfer {shard} --to {name} --wait")).await;
        }
        assert!(terminal.cluster().kill_node(name).unwrap());
        for key in [&self.limited_key, &terminal.api_key] {
            terminal.eventually(&format!("export --no-feature-maps --api-key {key}")).await;
        }
        terminal.cluster().start_node(name).unwrap();
        terminal.eventually("cluster status --check").await;
    }

    /// Each node serves the previous release's features, and the backup goes on.
    async fn check_features(&self) {
        let terminal = &self.terminal;
        for endpoint in terminal.state().endpoints() {
            let run = |line: &str| terminal.json(&format!("{line} --endpoint {endpoint}"));
            let found = run(&format!("locate --radio {RADIO_TAG}"));
            assert!(found["anchors"].to_string().contains(&self.tagged), "{found}");

            assert_eq!(run(&format!("anchor count --where tags:'{RADIO_TAG}'"))["anchors"], 1);
            let oldest = run("anchor list --order-by create_time --limit 1");
            assert!(oldest.to_string().contains(&self.tagged), "{oldest}");

            let token = run("token create ann --own --search");
            let own = client(vec![endpoint.clone()], token["token"].as_str().unwrap()).await;
            let created = own.create_anchor(geo_anchor(3.0, 4.0, 0.0)).await.unwrap();
            own.delete_anchor(created.anchor.unwrap().id.as_str()).await.unwrap();
            let refused = own.delete_anchor(self.tagged.as_str()).await.unwrap_err();
            assert_eq!(refused.reason(), Some(Reason::PermissionDenied), "{refused}");

            self.check_private_note(&endpoint, &own).await;
            self.check_digest(&own).await;
            super::queries::check_spellings(terminal, &endpoint, &own).await;
            super::queries::check_shapes(terminal, &endpoint, &own).await;
            self.check_map(&endpoint).await;
            self.check_updates(&endpoint).await;
            run("token create ann --known-ids --maps");
            run("anchor put --lat 5 --lon 6 --creator erin");
            run("subject erase erin --yes");

            run("account quota set limited --anchors 1");
            let limited = client(vec![endpoint.clone()], &self.limited_key).await;
            until("the quota refuses a write", || async {
                match limited.create_anchor(geo_anchor(3.0, 4.0, 0.0)).await {
                    Err(error) if error.reason() == Some(Reason::QuotaExceeded) => Ok(()),
                    other => Err(other),
                }
            })
            .await;
        }
        terminal.eventually("backup verify vault").await;
        let increments = || terminal.json("backup verify vault")["increments"].as_u64().unwrap();
        let before = increments();
        until("an increment", || async { (before < increments()).then_some(()).ok_or(before) })
            .await;
    }

    /// `import --update` works throughout. An upsert changes nothing at any node until the cluster is finalized.
    async fn check_updates(&self, endpoint: &str) {
        let terminal = &self.terminal;
        for (state, count) in [("new", "created"), ("used", "updated")] {
            let rows = format!("alias,latitude,longitude,state\npump,7,8,{state}\n");
            std::fs::write(terminal.cluster().data_dir().join("pump.csv"), rows).unwrap();
            let line =
                format!("import pump.csv --column alias=alias --update --endpoint {endpoint}");
            assert_eq!(terminal.json(&line)[count], 1);
        }
        let client = client(vec![endpoint.to_owned()], &terminal.api_key).await;
        let pump = v1::Anchor {
            alias: "pump".to_owned(),
            tags: vec!["upserted".to_owned()],
            ..geo_anchor(7.0, 8.0, 0.0)
        };
        let upsert = v1::UpdateAnchorRequest::upsert(pump);
        let single = client.update_anchor(upsert.clone()).await;
        let batch = client.batch_update_anchors(vec![upsert]).await;
        let tags = client.get_anchor("alias:pump").await.unwrap().anchor.unwrap().tags;
        let is_finalized = client.has_format(10).await.unwrap();
        assert_eq!([single.is_ok(), batch.is_ok(), !tags.is_empty()], [is_finalized; 3]);
        client.delete_anchor("alias:pump").await.unwrap();
    }

    /// The map that the previous release has put into its map store is whole.
    async fn check_map(&self, endpoint: &str) {
        let owner = client(vec![endpoint.to_owned()], &self.terminal.api_key).await;
        let request = v1::GetFeatureMapRequest { id: self.tagged.clone(), ..Default::default() };
        let map = owner.get_feature_map(request).await.unwrap().feature_map.unwrap();
        assert!(map.content == large_map(), "{endpoint}");
    }

    /// A long page of linked anchors has a digest.
    async fn check_digest(&self, author: &Client) {
        let links = vec![v1::Link { anchor_id: self.tagged.clone(), ..Default::default() }];
        let note = v1::Anchor { links, ..geo_anchor(1.0, 2.0, 0.0) };
        let mut ids = Vec::new();
        for _ in 0..16 {
            ids.push(author.create_anchor(note.clone()).await.unwrap().anchor.unwrap().id);
        }
        let filter = Some(v1::Filter { linked_to: self.tagged.clone(), ..Default::default() });
        let request = v1::ListAnchorsRequest { filter, ..Default::default() };
        assert!(author.list_anchors(request).await.unwrap().digest.is_some());
        for id in ids {
            author.delete_anchor(id.as_str()).await.unwrap();
        }
    }

    /// A note with a link is found by its group, and does not exist for others.
    async fn check_private_note(&self, endpoint: &str, author: &Client) {
        let link = v1::Link { anchor_id: self.tagged.clone(), x_m: 1.5, ..Default::default() };
        let (audience, links) = (vec!["group:family".to_owned()], vec![link]);
        let note = v1::Anchor { audience, links, ..geo_anchor(1.0, 2.0, 0.0) };
        let id = author.create_anchor(note).await.unwrap().anchor.unwrap().id;
        for (subject, is_seen) in [("bob --group family", true), ("eve", false)] {
            let line = format!("token create {subject} --endpoint {endpoint}");
            let token = self.terminal.json(&line);
            let user = client(vec![endpoint.to_owned()], token["token"].as_str().unwrap()).await;
            let got = user.get_anchor(id.as_str()).await.map(drop).map_err(|error| error.reason());
            assert_eq!(got, if is_seen { Ok(()) } else { Err(Some(Reason::AnchorNotFound)) });
            let filter = Some(v1::Filter { linked_to: self.tagged.clone(), ..Default::default() });
            let request = v1::ListAnchorsRequest { filter, ..Default::default() };
            let linked = user.list_anchors(request).await.unwrap().anchors;
            assert_eq!(linked.iter().any(|anchor| anchor.id == id), is_seen, "{subject}");
        }
        author.delete_anchor(id.as_str()).await.unwrap();
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs ANCHORHOLD_PREVIOUS_BINARY"]
async fn private_anchors_links_quotas_and_backups_work_through_upgrade_rollback_and_finalization() {
    let previous = required_path("ANCHORHOLD_PREVIOUS_BINARY");
    let _permit = reserve_nodes(3).await;
    let upgrade = Upgrade::start(&previous).await;
    let terminal = &upgrade.terminal;
    let mut follow = upgrade.follow(&previous);
    let writer = client(terminal.state().endpoints(), &terminal.api_key).await;
    let is_done = Arc::new(AtomicBool::new(false));
    let must_stop = Arc::clone(&is_done);
    let writing = tokio::spawn(async move {
        let mut written = 0_u32;
        while !must_stop.load(Ordering::Relaxed) {
            let longitude = f64::from(written % 360) - 180.0;
            let created = writer.create_anchor(geo_anchor(10.0, longitude, 0.0)).await.unwrap();
            if written.is_multiple_of(50) {
                let (format, content) = ("test/1".to_owned(), vec![7; 500_000].into());
                let (id, feature_map) =
                    (created.anchor.unwrap().id, Some(v1::FeatureMap { format, content }));
                let request = v1::SetFeatureMapRequest { id, feature_map, ..Default::default() };
                writer.set_feature_map(request).await.unwrap();
            }
            written += 1;
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
        written
    });

    for (binary, kills_leaders) in [(None, true), (Some(previous.as_path()), false), (None, false)]
    {
        upgrade.roll(binary, kills_leaders).await;
    }
    assert_eq!(terminal.json("cluster finalize")["data_format"], 10);
    upgrade.check_features().await;
    upgrade.kill_leader("b1").await;

    is_done.store(true, Ordering::Relaxed);
    let written = writing.await.unwrap() as usize;
    assert_eq!(terminal.stdout("export --no-feature-maps").lines().count(), written + 1);
    follow.kill().await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs ANCHORHOLD_PREVIOUS_BINARY"]
async fn this_release_stays_out_of_a_running_cluster_until_the_previous_one_has_finalized_it() {
    let previous = required_path("ANCHORHOLD_PREVIOUS_BINARY");
    let _permit = reserve_nodes(4).await;
    // The recording has one region, so a node of the other joins.
    let directory = unpack(&release("c85054f"));
    let mut cluster = prepare(directory.path(), two_regions(), "");
    let old = ["a1", "b1", "c1"].map(str::to_owned);
    for name in &old {
        cluster.set_binary(name, Some(previous.clone()));
        cluster.start_node(name).unwrap();
    }
    cluster.wait_ready(&old, &mut |_| {}).await.unwrap();
    stop(&mut cluster, "c1").await;
    cluster.set_binary("c1", None);
    assert_refused(&cluster, "c1", "runs with data format 2").await;
    cluster.start_node("d1").unwrap();
    until("the new node refuses to join", || async {
        let log = cluster.log("d1").unwrap();
        if log.contains("the cluster has data format 2") { Ok(()) } else { Err(log) }
    })
    .await;
    assert_eq!(old.each_ref().map(|name| stamp(directory.path(), name)), [2; 3]);

    // The way out that both messages name.
    cluster.set_binary("c1", Some(previous.clone()));
    cluster.start_node("c1").unwrap();
    let state = cluster.state().unwrap();
    until("the finalization", || async {
        let mut finalize = Command::new(&previous);
        finalize.args(["cluster", "finalize"]).env_clear();
        finalize.env("ANCHORHOLD_ENDPOINTS", &state.endpoints()[0]);
        finalize.env("ANCHORHOLD_ADMIN_KEY_FILE", &state.admin_key_file);
        super::stdout(finalize.output().await.unwrap())
    })
    .await;
    stop(&mut cluster, "c1").await;
    cluster.set_binary("c1", None);
    cluster.start_node("c1").unwrap();
    cluster.wait_ready(&["c1", "d1"].map(str::to_owned), &mut |_| {}).await.unwrap();
    check_account(&cluster, directory.path()).await;
    for name in ["a1", "b1", "c1", "d1"] {
        assert_eq!(stamp(directory.path(), name), 9, "{name}");
        let log = cluster.log(name).unwrap();
        assert!(!log.contains("refusing a peer"), "{log}");
    }
}
