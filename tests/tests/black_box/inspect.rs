//! `anchorhold debug` on what a killed node leaves, and on a node that runs: it sees everything, says
//! what is damaged, and changes nothing.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::process::{Command, Output, Stdio};

use anchorhold_proto::admin_v1;
use anchorhold_tests::binary;
use anchorhold_tests::cluster::TestCluster;
use anchorhold_tests::rpc::{geo_anchor, request_id};
use anchorhold_tests::wait::until;
use rustix::process::{Pid, Signal, kill_process};

/// Short enough that a few hundred writes leave snapshots behind.
const SHORT_LOG: &str = "[consensus]\nsnapshot_entries = 50\nsnapshot_entries_kept = 10\n\
                         checkpoint_interval_ms = 100\n";

fn debug(data_dir: &Path, arguments: &[&str]) -> Output {
    let mut command = Command::new(binary::anchorhold().unwrap());
    command.arg("debug").args(arguments).arg("--data-dir").arg(data_dir);
    command.args(["-o", "json"]).output().unwrap()
}

fn json(output: &Output) -> serde_json::Value {
    serde_json::from_slice(&output.stdout).unwrap_or_else(|error| panic!("{error}: {output:?}"))
}

#[track_caller]
fn assert_exit(output: &Output, code: i32, words: &str) {
    let error = String::from_utf8_lossy(&output.stderr).into_owned();
    assert_eq!(output.status.code(), Some(code), "{error}");
    assert!(error.contains(words), "{error}");
}

/// Every file below a directory, with its content.
fn contents(dir: &Path) -> BTreeMap<PathBuf, Vec<u8>> {
    let mut found = BTreeMap::new();
    for entry in std::fs::read_dir(dir).unwrap() {
        let path = entry.unwrap().path();
        if path.is_dir() {
            found.extend(contents(&path));
        } else {
            found.insert(path.clone(), std::fs::read(&path).unwrap());
        }
    }
    found
}

/// The only file of a directory whose name ends so and that holds most.
fn largest(dir: &Path, ending: &str) -> PathBuf {
    let files = contents(dir).into_iter();
    let matching = files.filter(|(path, _)| path.to_string_lossy().ends_with(ending));
    matching.max_by_key(|(_, bytes)| bytes.len()).expect("there is one").0
}

/// Damages a file for as long as `look` runs.
fn while_damaged(path: &Path, damage: impl FnOnce(&mut Vec<u8>), look: impl FnOnce()) {
    let intact = std::fs::read(path).unwrap();
    let mut bytes = intact.clone();
    damage(&mut bytes);
    std::fs::write(path, bytes).unwrap();
    look();
    std::fs::write(path, intact).unwrap();
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow: fills a cluster of its own"]
async fn what_a_killed_node_leaves_is_inspected_and_not_changed() {
    let mut cluster = TestCluster::start(SHORT_LOG).await.unwrap();
    let account = cluster.account(2).await.unwrap();
    let rpc = cluster.account_rpc(0, &account);
    for number in 0..120 {
        let anchor = geo_anchor(47.0, 8.0 + f64::from(number) * 1e-4, 0.0);
        let id = request_id();
        until("a write", || rpc.create(anchor.clone(), &id)).await;
    }
    let dir = cluster.nodes()[2].data_dir.clone();
    assert_exit(&debug(&dir, &["log", "verify"]), 5, "a node runs");
    assert_exit(&debug(&dir.join("nowhere"), &["log", "ls"]), 4, "no node's data directory");

    cluster.kill(2).unwrap();
    let before = contents(&dir);
    let groups = json(&debug(&dir, &["log", "ls"]));
    let shards: Vec<_> = groups.as_array().unwrap().iter().map(|one| &one["shard"]).collect();
    assert!(3 <= shards.len() && shards[0] == 0, "{groups}");
    let log = debug(&dir, &["log", "verify"]);
    assert_exit(&log, 0, "");
    assert!(json(&log)["entries"].as_u64().unwrap() > 10, "{log:?}");
    assert_eq!(json(&log)["checked"], "everything");
    let shard = groups[1]["shard"].to_string();
    let entries = json(&debug(&dir, &["log", "dump", "--shard", &shard]));
    let kinds: Vec<_> = entries.as_array().unwrap().iter().map(|one| &one["kind"]).collect();
    assert!(!kinds.is_empty() && kinds.iter().all(|kind| *kind != "??"), "{entries}");
    let state = debug(&dir, &["state", "verify"]);
    assert_exit(&state, 0, "");
    assert_eq!(json(&state)["replicas"].as_array().unwrap().len(), shards.len());
    let snapshots = debug(&dir, &["snapshot", "verify"]);
    assert_exit(&snapshots, 0, "");
    let shown = json(&snapshots);
    assert!(shown.as_array().unwrap().iter().any(|one| 10 < one["index"].as_u64().unwrap_or(0)));
    assert!(contents(&dir) == before, "an inspection has changed something");

    let segment = largest(&dir.join("log"), "");
    while_damaged(
        &segment,
        |bytes| bytes[100] ^= 1,
        || {
            let output = debug(&dir, &["log", "verify"]);
            assert_exit(&output, 7, "damaged at offset");
            assert_exit(&output, 7, "node starts");
            assert_eq!(json(&output)["intact"], false);
        },
    );
    while_damaged(
        &segment,
        |bytes| bytes.truncate(bytes.len() / 2),
        || assert_exit(&debug(&dir, &["log", "verify"]), 7, "shorter than it was made"),
    );
    let snapshot = largest(&dir.join("snapshots"), ".snap");
    while_damaged(
        &snapshot,
        |bytes| bytes.truncate(bytes.len() - 3),
        || {
            assert_exit(&debug(&dir, &["snapshot", "verify"]), 7, "is damaged at byte");
        },
    );
    let engine = largest(&dir.join("state"), "db");
    while_damaged(
        &engine,
        |bytes| bytes.fill(0x5a),
        || {
            let output = debug(&dir, &["state", "verify"]);
            assert_exit(&output, 7, "discards it by itself");
            assert_eq!(json(&output)["intact"], false);
        },
    );

    // And the node starts as if nobody had looked.
    cluster.restart(2).unwrap();
    cluster.wait_ready(&[2]).await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn a_check_of_a_state_that_fails_finds_no_damage_and_leaves_no_copy_behind() {
    let (dir, scratch) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
    std::fs::write(dir.path().join("LOCK"), "").unwrap();
    let file = dir.path().join("state/file");
    std::fs::create_dir(dir.path().join("state")).unwrap();
    let check = ["state", "verify", "--scratch", scratch.path().to_str().unwrap()];
    let copies = || std::fs::read_dir(scratch.path()).unwrap().count();
    std::os::unix::fs::symlink("nowhere", &file).unwrap();
    assert_exit(&debug(dir.path(), &check), 1, "No such file");
    assert_eq!(copies(), 0);

    // Whoever reads a pipe waits for somebody who writes.
    std::fs::remove_file(&file).unwrap();
    assert!(Command::new("mkfifo").arg(&file).status().unwrap().success());
    let mut copying = Command::new(binary::anchorhold().unwrap())
        .arg("debug")
        .args(check)
        .arg("--data-dir")
        .arg(dir.path())
        .stderr(Stdio::null())
        .spawn()
        .unwrap();
    until("a copy is begun", || async { if copies() == 1 { Ok(()) } else { Err("none") } }).await;
    kill_process(Pid::from_child(&copying), Signal::TERM).unwrap();
    assert_eq!(copying.wait().unwrap().code(), Some(1));
    assert_eq!(copies(), 0);
}

/// Asks a running node; its snapshots and its log lie in `dir`.
struct Asked<'a> {
    cluster: &'a TestCluster,
    node: String,
    dir: PathBuf,
}

impl Asked<'_> {
    fn run(&self, arguments: &[&str]) -> Output {
        self.run_plain(&[arguments, &["-o", "json"]].concat())
    }

    fn run_plain(&self, arguments: &[&str]) -> Output {
        let mut command = Command::new(binary::anchorhold().unwrap());
        command.arg("debug").args(arguments).args(["--node", &self.node]);
        command.env("ANCHORHOLD_ENDPOINTS", self.cluster.endpoints().join(","));
        command.env("ANCHORHOLD_ADMIN_KEY", self.cluster.admin_key());
        command.output().unwrap()
    }

    #[track_caller]
    fn json(&self, arguments: &[&str]) -> serde_json::Value {
        let output = self.run(arguments);
        assert_exit(&output, 0, "");
        json(&output)
    }
}

/// Flips a bit in the first place of a log that holds these bytes.
fn spoil_log(dir: &Path, wanted: &[u8]) {
    for (path, mut bytes) in contents(dir) {
        if let Some(at) = bytes.windows(wanted.len()).position(|bytes| bytes == wanted) {
            bytes[at] ^= 0x40;
            let file = std::fs::OpenOptions::new().write(true).open(&path).unwrap();
            std::os::unix::fs::FileExt::write_all_at(&file, &bytes[at..=at], at as u64).unwrap();
            return;
        }
    }
    panic!("it is not in the log");
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow: fills a cluster of its own"]
async fn a_running_node_is_inspected_while_it_serves() {
    const MARK: &str = "the-entry-that-the-disk-has-spoilt";
    let cluster = TestCluster::start(SHORT_LOG).await.unwrap();
    let account = cluster.account(2).await.unwrap();
    let rpc = cluster.account_rpc(0, &account);
    for number in 0..120 {
        let anchor = geo_anchor(47.0, 8.0 + f64::from(number) * 1e-4, 0.0);
        let id = request_id();
        until("a write", || rpc.create(anchor.clone(), &id)).await;
    }
    let admin = cluster.admin(0);
    let listed = until("the nodes are listed", || async {
        admin.clusters().list_nodes(admin.request(admin_v1::ListNodesRequest {})).await
    });
    let state = &cluster.nodes()[1];
    let address = state.client_address.to_string();
    let nodes = listed.await.into_inner().nodes;
    let node = nodes.iter().find(|node| node.client_address == address).unwrap().node_id;
    let asked = Asked { cluster: &cluster, node: node.to_string(), dir: state.data_dir.clone() };

    let groups = asked.json(&["log", "ls"]);
    let shards: Vec<_> = groups.as_array().unwrap().iter().map(|one| &one["shard"]).collect();
    assert!(3 <= shards.len() && shards[0] == 0, "{groups}");
    let log = asked.json(&["log", "verify"]);
    assert!(log["intact"] == true && 10 < log["entries"].as_u64().unwrap(), "{log}");
    assert_eq!(log["checked"], "live_entries");
    let words = String::from_utf8(asked.run_plain(&["log", "verify"]).stdout).unwrap();
    assert!(words.contains("stop the node") && !words.contains("every checksum"), "{words}");
    let shard = groups[1]["shard"].to_string();
    let entries = asked.json(&["log", "dump", "--shard", &shard]);
    let entries = entries.as_array().unwrap();
    let indexes: Vec<_> = entries.iter().map(|one| one["index"].as_u64().unwrap()).collect();
    assert!(indexes.windows(2).all(|pair| pair[0] + 1 == pair[1]), "{indexes:?}");
    let middle = indexes[indexes.len() / 2].to_string();
    let two = asked.json(&["log", "dump", "--shard", &shard, "--from", &middle, "--limit", "2"]);
    assert_eq!(two.as_array().unwrap()[0]["index"].to_string(), middle);
    assert!(two.as_array().unwrap().len() <= 2, "{two}");
    until("all is applied", || async {
        let verdict = asked.json(&["state", "verify"]);
        assert_eq!(verdict["replicas"].as_array().unwrap().len(), shards.len());
        if verdict["anchors"] == 120 { Ok(()) } else { Err(verdict.to_string()) }
    })
    .await;
    let files = asked.json(&["snapshot", "verify"]);
    assert!(files.as_array().unwrap().iter().any(|one| 10 < one["index"].as_u64().unwrap_or(0)));

    let wrong = asked.run(&["log", "dump", "--shard", "4711"]);
    assert_exit(&wrong, 4, "no shard s4711");
    let unknown = Asked { node: "4711".to_owned(), dir: PathBuf::new(), cluster: &cluster };
    assert_exit(&unknown.run(&["log", "ls"]), 4, "no node 4711");

    // Damage of a file and of an entry, under the running node.
    let snapshot = largest(&asked.dir.join("snapshots"), ".snap");
    let mut bytes = std::fs::read(&snapshot).unwrap();
    let middle = bytes.len() / 2;
    bytes[middle] ^= 0x40;
    std::fs::write(&snapshot, &bytes).unwrap();
    assert_exit(&asked.run(&["snapshot", "verify"]), 7, "is damaged at byte");
    let mut anchor = geo_anchor(47.0, 8.1, 0.0);
    anchor.tags = vec![MARK.to_owned()];
    let id = request_id();
    until("a write", || rpc.create(anchor.clone(), &id)).await;
    until("the replica here has it", || async {
        let listed = asked.json(&["state", "verify"]);
        if listed["anchors"] == 121 { Ok(()) } else { Err(listed.to_string()) }
    })
    .await;
    spoil_log(&asked.dir.join("log"), MARK.as_bytes());
    let verdict = asked.run(&["log", "verify"]);
    assert_exit(&verdict, 7, "is damaged in");
    assert_eq!(json(&verdict)["intact"], false);
}
