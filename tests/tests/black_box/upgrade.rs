//! This build against what earlier releases stored and offered, as recorded in `tests/releases`.

mod device;
mod migration;
mod queries;
mod rolling;
mod two_parts;

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io::Read;
use std::path::{Path, PathBuf};
use std::process::{Command, Output};

use anchorhold_cluster::{LaunchConfig, NodeExtras, ProcessCluster, Region, Topology, Zone};
use anchorhold_tests::binary;
use anchorhold_tests::cluster::reserve_nodes;
use anchorhold_tests::wait::{LIVENESS_MAX, until};
use serde_json::Value;

/// The recorded releases, newest first.
const COMMITS: [&str; 9] = [
    "dc38d13", "c7ae13a", "eb5b640", "0eb199f", "faa8318", "187d487", "30087d7", "5c42b09",
    "c85054f",
];

fn release(commit: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("releases").join(commit)
}

/// The directory of every recorded release.
pub(crate) fn releases() -> Vec<PathBuf> {
    COMMITS.map(release).to_vec()
}

pub(crate) fn unpack(release: &Path) -> tempfile::TempDir {
    let directory = tempfile::tempdir().unwrap();
    let packed: Box<dyn Read> = if let Ok(file) = File::open(release.join("data.tar.gz")) {
        Box::new(flate2::read::GzDecoder::new(file))
    } else {
        let file = File::open(release.join("data.tar.zst")).unwrap();
        Box::new(ruzstd::decoding::StreamingDecoder::new(file).unwrap())
    };
    tar::Archive::new(packed).unpack(directory.path()).unwrap();
    directory
}

/// Every file below a directory, by its relative path.
fn files(directory: &Path) -> BTreeMap<PathBuf, Vec<u8>> {
    let mut all = BTreeMap::new();
    for entry in fs::read_dir(directory).unwrap().map(Result::unwrap) {
        let name = PathBuf::from(entry.file_name());
        if entry.file_type().unwrap().is_dir() {
            all.extend(files(&entry.path()).into_iter().map(|(at, file)| (name.join(at), file)));
        } else {
            all.insert(name, fs::read(entry.path()).unwrap());
        }
    }
    all
}

fn anchorhold(arguments: &[&str]) -> Command {
    let mut command = Command::new(binary::anchorhold().unwrap());
    command.args(arguments).env_clear();
    command
}

fn stdout(output: Output) -> Result<String, String> {
    let text = |bytes| String::from_utf8(bytes).unwrap();
    if output.status.success() { Ok(text(output.stdout)) } else { Err(text(output.stderr)) }
}

/// Whether `now` has every key of `then` with the same value. Later releases may add keys.
fn contains(now: &Value, then: &Value) -> bool {
    match then.as_object() {
        Some(then) => then.iter().all(|(key, value)| contains(&now[key], value)),
        None => now == then,
    }
}

/// A cluster on unpacked data, not started. The topology begins with the recorded nodes.
pub(crate) fn prepare(directory: &Path, topology: Topology, settings: &str) -> ProcessCluster {
    let mut cluster = ProcessCluster::prepare(LaunchConfig {
        binary: binary::anchorhold().unwrap(),
        topology,
        data_dir: directory.to_owned(),
        node_arguments: vec![format!("--config={}", directory.join("node.toml").display())],
        node_environment: Vec::new(),
        ready_timeout: LIVENESS_MAX,
        is_temporary: false,
    })
    .unwrap();
    // The recorded nodes know each other by these names. a1 has taken the place of a0, and f1 was once at f0.
    let nodes = cluster.state().unwrap().nodes;
    let mut config = format!("[peer_dial]\n\"a0.invalid:6481\" = \"{}\"\n", nodes[0].peer_address);
    for node in nodes {
        config += &format!("\"{}.invalid:6481\" = \"{}\"\n", node.name, node.peer_address);
        if node.name == "f1" {
            config += &format!("\"f0.invalid:6481\" = \"{}\"\n", node.peer_address);
        }
        cluster.set_extras(&node.name, NodeExtras { joins: true, ..NodeExtras::default() });
    }
    fs::write(directory.join("node.toml"), config + settings).unwrap();
    cluster
}

/// The recorded nodes: one region, and its pair if the release had regions.
fn topology(directory: &Path) -> Topology {
    if directory.join("d1").exists() { two_regions() } else { Topology::three_zones(1) }
}

fn two_regions() -> Topology {
    let mut topology = Topology::three_zones(1);
    let zones = ["d", "e", "f"].map(|name| Zone { name: name.to_owned(), nodes: 1 });
    topology.regions.push(Region { name: "south".to_owned(), zones: zones.to_vec() });
    topology
}

/// Runs a command in an unpacked recording, with one of its key files.
fn run_with_key(
    cluster: &ProcessCluster,
    directory: &Path,
    key_file: &str,
    arguments: &[&str],
) -> Result<String, String> {
    let mut command = anchorhold(arguments);
    command.current_dir(directory);
    command.env("ANCHORHOLD_ENDPOINTS", cluster.state().unwrap().endpoints().join(","));
    command.env("ANCHORHOLD_API_KEY", fs::read_to_string(directory.join(key_file)).unwrap());
    command.env("ANCHORHOLD_ADMIN_KEY", cluster.admin_key().unwrap());
    stdout(command.output().unwrap())
}

/// Compares the cluster's anchors and maps with the release's export, and tries what else it recorded.
async fn check_account(cluster: &ProcessCluster, directory: &Path) {
    let run = |arguments: &[&str]| run_with_key(cluster, directory, "api.key", arguments);
    let export = ["export", "--feature-maps=maps-now"];
    let now = until("an export", || async { run(&export) }).await;
    let then = fs::read_to_string(directory.join("anchors.ndjson")).unwrap();
    assert!(250 < then.lines().count());
    assert_eq!(now.lines().count(), then.lines().count());
    for (now, then) in now.lines().zip(then.lines()) {
        let [now, then]: [Value; 2] = [now, then].map(|line| serde_json::from_str(line).unwrap());
        assert!(contains(&now, &then), "{then} became {now}");
    }
    assert!(files(&directory.join("maps-now")) == files(&directory.join("maps")), "feature maps");
    if !directory.join("reader.key").exists() {
        return;
    }

    // The named key keeps its role, the alias its anchor, and the landmark map localizes.
    let read = |arguments: &[&str]| run_with_key(cluster, directory, "reader.key", arguments);
    let room = read(&["anchor", "get", "alias:room", "-o", "json"]).unwrap();
    let room: Value = serde_json::from_str(&room).unwrap();
    let id = room["id"].as_str().unwrap();
    let camera = "--camera=SIMPLE_PINHOLE 400 300 346 200 150";
    let found = read(&["localize", "query.png", "--anchor", id, camera, "-o", "json"]).unwrap();
    assert!(found.contains(id), "{found}");
    let refused = read(&["anchor", "rm", id]).unwrap_err();
    assert!(refused.contains("the role reader"), "{refused}");
}

/// The recorded quota and radio ids are in force.
async fn check_format_3(cluster: &ProcessCluster, directory: &Path) {
    let json = async |line: &str| {
        let words: Vec<&str> = line.split(' ').chain(["-ojson"]).collect();
        let run = || async { run_with_key(cluster, directory, "api.key", &words) };
        serde_json::from_str::<Value>(&until(line, run).await).unwrap()
    };
    assert_eq!(json("account quota show app").await["quota"]["anchors"], 5_000);
    let tag = "radio:wifi:a4:2b:b0:11:22:33";
    let tagged = fs::read_to_string(directory.join("anchors.ndjson")).unwrap().matches(tag).count();
    let found = json(&format!("locate --radio {tag} --count 100")).await;
    assert!(0 < tagged);
    assert_eq!(found["anchors"].as_array().unwrap().len(), tagged);
}

/// The recorded audiences and links are in force, and the hosted map has both parts.
fn check_format_4(cluster: &ProcessCluster, directory: &Path) {
    let run = |key_file: &str, line: &str| {
        run_with_key(cluster, directory, key_file, &line.split(' ').collect::<Vec<_>>())
    };
    let hall = run("api.key", "anchor get alias:hall").unwrap();
    assert!(hall.to_lowercase().contains("aliked"), "{hall}");
    let hall = run("api.key", "anchor get alias:hall -ojson").unwrap();
    let hall = serde_json::from_str::<Value>(&hall).unwrap()["id"].as_str().unwrap().to_owned();
    for (subject, expected) in
        [("ann", [true, true]), ("bob --group=family", [false, true]), ("eve", [false, false])]
    {
        let token = run("api.key", &format!("token create {subject}")).unwrap();
        fs::write(directory.join("token"), token.trim()).unwrap();
        let linked = run("token", &format!("anchor list --linked-to={hall} -ojson")).unwrap();
        assert_eq!(["diary", "menu"].map(|alias| linked.contains(alias)), expected, "{subject}");
    }
}

/// The recorded block is in force until its year is over.
fn check_block(cluster: &ProcessCluster, directory: &Path) {
    let recorded = fs::metadata(directory.join("api.key")).unwrap().modified().unwrap();
    if recorded.elapsed().is_ok_and(|age| 364 * 86_400 < age.as_secs()) {
        return;
    }
    let run = |key_file, words: &[&str]| run_with_key(cluster, directory, key_file, words);
    let refused = run("api.key", &["token", "create", "mallory"]).and_then(|token| {
        fs::write(directory.join("token"), token.trim()).unwrap();
        run("token", &["anchor", "get", "alias:hall"])
    });
    assert!(refused.as_ref().is_err_and(|error| error.contains("blocked")), "{refused:?}");
}

/// The cluster knows the recorded erasure, and a restore of the backup from before it obeys it.
fn check_erasure(cluster: &ProcessCluster, directory: &Path) {
    let json = |line: &str| {
        let words: Vec<&str> = line.split(' ').chain(["-ojson"]).collect();
        let printed = run_with_key(cluster, directory, "api.key", &words).unwrap();
        serde_json::from_str::<Value>(&printed).unwrap()
    };
    let listed = json("subject list erin");
    assert!(listed[0]["erase_time"].is_string(), "{listed}");
    let full = json("backup list backups")[0]["name"].as_str().unwrap().to_owned();
    let restored = json(&format!("backup restore backups {full} --missing-only --creator=erin"));
    let account = &restored["accounts"][0];
    assert!(account["erased"] == 1 && account["restored"] == 0, "{restored}");
}

/// Waits until the first region's nodes have each large map in a file, and compares all maps again.
async fn check_conversion(cluster: &ProcessCluster, directory: &Path) {
    let recorded = files(&directory.join("maps"));
    for node in ["a1", "b1", "c1"] {
        until("the large maps are converted", || async {
            let paths = crate::purge::files(&directory.join(node).join("maps"));
            let stored: Vec<_> = paths.iter().filter_map(|path| fs::read(path).ok()).collect();
            let large = recorded.values().filter(|map| 16_384 < map.len());
            let left = large.filter(|map| !stored.contains(map)).count();
            if left == 0 { Ok(()) } else { Err(format!("{node} lacks {left} files")) }
        })
        .await;
    }
    let export = ["export", "--feature-maps=maps-converted"];
    until("an export", || async { run_with_key(cluster, directory, "api.key", &export) }).await;
    assert!(files(&directory.join("maps-converted")) == recorded, "converted feature maps");
}

/// The former address of the node that had moved leads to that node itself, which is no duplicate.
fn check_no_duplicate(cluster: &ProcessCluster) {
    for node in cluster.state().unwrap().nodes {
        let log = fs::read_to_string(node.log_file).unwrap();
        assert!(!log.contains("also runs at"), "{log}");
    }
}

/// The data format of a node's directory.
fn stamp(directory: &Path, node: &str) -> u64 {
    let Ok(stamp) = fs::read(directory.join(node).join("format")) else { return 1 };
    serde_json::from_slice::<Value>(&stamp).unwrap()["data_format"].as_u64().unwrap()
}

/// Starts the recorded nodes, and checks them.
async fn check_data(directory: &Path) {
    let recorded = stamp(directory, "a1");
    let _permit = reserve_nodes(topology(directory).nodes().len()).await;
    let mut cluster = prepare(directory, topology(directory), "");
    cluster.start_all(|_| {}).await.unwrap();
    check_running(cluster, directory, recorded).await;
}

/// Compares each node's own copy with the export of the release whose format is `recorded`, writes, and
/// finalizes the upgrade.
async fn check_running(cluster: ProcessCluster, directory: &Path, recorded: u64) {
    let nodes = topology(directory).nodes();
    check_account(&cluster, directory).await;

    // The export reads one replica of each shard; the digests cover the others.
    let run = |arguments: &[&str]| run_with_key(&cluster, directory, "api.key", arguments);
    for shard in ["s1", "s2", "s3"] {
        until("equal replicas", || async { run(&["shard", "compare", shard]) }).await;
    }
    run(&["anchor", "put", "--lat=47", "--lon=8"]).unwrap();
    for node in &nodes {
        assert_eq!(stamp(directory, &node.name), 9, "{}", node.name);
    }
    if 3 <= recorded {
        check_format_3(&cluster, directory).await;
    }
    if 4 <= recorded {
        check_format_4(&cluster, directory);
        check_block(&cluster, directory);
    }
    if 5 <= recorded {
        check_erasure(&cluster, directory);
    }
    check_no_duplicate(&cluster);
    check_conversion(&cluster, directory).await;
    run(&["cluster", "finalize"]).unwrap();
    for node in &nodes {
        assert_eq!(stamp(directory, &node.name), 10, "{}", node.name);
        let log = cluster.log(&node.name).unwrap();
        assert!(!log.contains("damaged"), "{log}");
    }
}

/// Checks the data of each release as it was recorded.
async fn check_with_state(commits: &[&str]) {
    for commit in commits {
        check_data(unpack(&release(commit)).path()).await;
    }
}

/// Checks the data of each release with nodes that must rebuild their state.
async fn check_without_state(commits: &[&str]) {
    for commit in commits {
        let directory = unpack(&release(commit));
        for node in topology(directory.path()).nodes() {
            fs::remove_dir_all(directory.path().join(node.name).join("state")).unwrap();
        }
        check_data(directory.path()).await;
    }
}

#[test]
fn every_recorded_release_is_listed() {
    let entries = fs::read_dir(release("")).unwrap().map(|entry| entry.unwrap().path());
    let has_data =
        |path: &PathBuf| ["data.tar.gz", "data.tar.zst"].iter().any(|it| path.join(it).exists());
    for recorded in entries.filter(has_data) {
        assert!(releases().contains(&recorded), "{}", recorded.display());
    }
}

#[test]
fn the_last_recording_is_small_and_has_its_large_maps_in_the_map_stores() {
    let last = release(COMMITS[0]);
    assert!(files(&last).values().map(Vec::len).sum::<usize>() < 1_000_000);
    let directory = unpack(&last);
    let mut large = files(&directory.path().join("maps"));
    large.retain(|_, map| 16_384 < map.len());
    assert!(!large.is_empty());
    for node in ["a1", "b1"] {
        let stored = Vec::from_iter(files(&directory.path().join(node).join("maps")).into_values());
        assert!(large.values().all(|map| stored.contains(map)), "{node}");
    }
}

#[test]
fn the_recording_of_release_0_5_has_large_values_in_its_state_and_snapshots() {
    let directory = unpack(&release("0eb199f"));
    let maps = files(&directory.path().join("maps"));
    let largest = maps.values().max_by_key(|map| map.len()).unwrap();
    // A snapshot may divide a value among its blocks.
    let end = &largest[largest.len() - 32..];
    for folder in ["a1/state/packed/values", "a1/snapshots"] {
        let stored = files(&directory.path().join(folder));
        assert!(stored.values().any(|it| it.windows(end.len()).any(|it| it == end)), "{folder}");
    }
}

#[tokio::test]
async fn data_of_the_last_release_opens_whole() {
    check_with_state(&COMMITS[..1]).await;
}

#[tokio::test]
#[ignore = "slow: starts a cluster of its own"]
async fn data_of_the_last_release_opens_whole_from_snapshots_and_log_alone() {
    check_without_state(&COMMITS[..1]).await;
}

#[tokio::test]
#[ignore = "slow: starts a cluster for each release"]
async fn data_of_the_two_releases_before_the_last_opens_whole() {
    check_with_state(&COMMITS[1..3]).await;
}

#[tokio::test]
#[ignore = "long: starts a cluster for each release"]
async fn data_of_the_two_releases_before_the_last_opens_whole_from_snapshots_and_log_alone() {
    check_without_state(&COMMITS[1..3]).await;
}

#[tokio::test]
#[ignore = "long: starts a cluster for each release"]
async fn data_of_the_oldest_releases_opens_whole() {
    check_with_state(&COMMITS[3..]).await;
}

#[tokio::test]
#[ignore = "long: starts a cluster for each release"]
async fn data_of_the_oldest_releases_opens_whole_from_snapshots_and_log_alone() {
    check_without_state(&COMMITS[3..]).await;
}

/// Restores the backup of a release into a new cluster, and compares that with the release's export.
async fn restore_backup_of(commit: &str) -> (ProcessCluster, tempfile::TempDir) {
    let directory = unpack(&release(commit));
    let mut cluster = ProcessCluster::prepare(LaunchConfig {
        binary: binary::anchorhold().unwrap(),
        topology: Topology::three_zones(1),
        data_dir: directory.path().join("new"),
        node_arguments: Vec::new(),
        node_environment: Vec::new(),
        ready_timeout: LIVENESS_MAX,
        is_temporary: false,
    })
    .unwrap();
    cluster.start_all(|_| {}).await.unwrap();
    run_with_key(&cluster, directory.path(), "api.key", &["backup", "restore", "backups"]).unwrap();
    check_account(&cluster, directory.path()).await;
    (cluster, directory)
}

#[tokio::test]
#[ignore = "slow: starts a cluster of its own"]
async fn the_continuous_backups_of_releases_0_4_to_0_8_restore_with_their_blocks_and_erasures() {
    let _permit = reserve_nodes(3).await;
    for commit in ["faa8318", "0eb199f", "eb5b640", "c7ae13a", "dc38d13"] {
        let (cluster, directory) = restore_backup_of(commit).await;
        check_format_4(&cluster, directory.path());
        check_block(&cluster, directory.path());
        check_erasure(&cluster, directory.path());
        drop(cluster);
    }
}

#[tokio::test]
#[ignore = "slow: starts a cluster of its own"]
async fn the_continuous_backup_of_release_0_3_restores_whole_into_a_new_cluster() {
    let _permit = reserve_nodes(3).await;
    let (cluster, directory) = restore_backup_of("187d487").await;
    check_format_4(&cluster, directory.path());
    drop(cluster);
}

#[tokio::test]
#[ignore = "slow: starts a cluster of its own"]
async fn the_continuous_backup_of_release_0_2_restores_whole_into_a_new_cluster() {
    let _permit = reserve_nodes(3).await;
    let (cluster, directory) = restore_backup_of("30087d7").await;
    check_format_3(&cluster, directory.path()).await;
    drop(cluster);
}

#[tokio::test]
#[ignore = "slow: starts a cluster of its own"]
async fn the_backup_of_release_0_1_restores_whole_into_a_new_cluster() {
    let _permit = reserve_nodes(3).await;
    let (cluster, directory) = restore_backup_of("5c42b09").await;

    // The location is followed and pruned. The old backup is of another cluster, so it stays.
    let run = |arguments: &[&str]| run_with_key(&cluster, directory.path(), "api.key", arguments);
    let old = run(&["backup", "list", "backups", "-ojson"]).unwrap();
    let old = serde_json::from_str::<Value>(&old).unwrap()[0]["name"].as_str().unwrap().to_owned();
    follow_once(&cluster, directory.path()).await;
    let pruned = run(&["backup", "prune", "backups", "--keep=1ms", "-ojson"]).unwrap();
    assert!(!pruned.contains(&old), "{pruned}");
    run(&["backup", "verify", "backups", &old]).unwrap();
    drop(cluster);
}

/// Runs `backup follow` on the recorded location until its newest backup has an increment.
async fn follow_once(cluster: &ProcessCluster, directory: &Path) {
    let mut command =
        anchorhold(&["backup", "follow", "backups", "--interval=200ms", "--full-every=100y"]);
    command.current_dir(directory).stderr(std::process::Stdio::null());
    command.env("ANCHORHOLD_ENDPOINTS", cluster.state().unwrap().endpoints().join(","));
    command.env("ANCHORHOLD_ADMIN_KEY", cluster.admin_key().unwrap());
    let mut follow = tokio::process::Command::from(command).kill_on_drop(true).spawn().unwrap();
    until("an increment", || async {
        let verified =
            run_with_key(cluster, directory, "api.key", &["backup", "verify", "backups", "-ojson"]);
        let verified: Value = serde_json::from_str(&verified.unwrap()).unwrap();
        if verified["increments"] == 0 { Err(verified) } else { Ok(()) }
    })
    .await;
    follow.kill().await.unwrap();
}

#[tokio::test]
#[ignore = "slow: starts a cluster of its own"]
async fn the_backup_of_release_0_1_is_followed_and_pruned_after_the_upgrade() {
    let directory = unpack(&release("5c42b09"));
    let _permit = reserve_nodes(topology(directory.path()).nodes().len()).await;
    let mut cluster = prepare(directory.path(), topology(directory.path()), "");
    cluster.start_all(|_| {}).await.unwrap();
    let run = |line: &str| {
        let words: Vec<&str> = line.split(' ').chain(["-ojson"]).collect();
        let printed = run_with_key(&cluster, directory.path(), "api.key", &words)?;
        Ok::<Value, String>(serde_json::from_str(&printed).unwrap_or_default())
    };
    let old = run("backup list backups").unwrap()[0]["name"].clone();
    until("an anchor", || async { run("anchor put --lat=47 --lon=8 --alias=new") }).await;
    follow_once(&cluster, directory.path()).await;
    run("anchor rm alias:new").unwrap();
    let restored = run("backup restore backups --missing-only").unwrap();
    assert_eq!((&restored["backup"], &restored["accounts"][0]["restored"]), (&old, &1.into()));
    run("backup create backups").unwrap();
    assert_eq!(run("backup prune backups --keep=1ms").unwrap()["backups_removed"][0], old);
    run("backup verify backups").unwrap();
}

#[test]
fn data_of_a_newer_release_stops_the_node_and_is_left_untouched() {
    let directory = unpack(&release("c85054f"));
    let data = directory.path().join("a1");
    fs::write(data.join("format"), r#"{"data_format":99,"written_by":"9.1.0"}"#).unwrap();
    // A node that read the state first would discard it.
    fs::write(data.join("state/current/checkpoint"), "of another format").unwrap();
    let before = files(&data);
    let start =
        ["start", "--exit-with-stdin", "--set=admin_key.plain=aha_0123456789abcdef0123456789"];
    for command in [&start[..], &["debug", "state", "verify"]] {
        let mut command = anchorhold(command);
        command.arg("--data-dir").arg(&data).stdin(std::process::Stdio::piped());
        let mut child = command.stderr(std::process::Stdio::piped()).spawn().unwrap();
        let _stdin = child.stdin.take();
        let error = stdout(child.wait_with_output().unwrap()).unwrap_err();
        assert!(error.contains("has data format 99, written by Anchorhold 9.1.0"), "{error}");
        assert!(!error.contains("damage"), "{error}");
    }
    assert!(files(&data) == before, "the directory has changed");
}

#[test]
fn commands_flags_and_settings_of_the_last_release_are_still_accepted() {
    let release = release(COMMITS[0]);
    for line in fs::read_to_string(release.join("commands.txt")).unwrap().lines() {
        let (flags, words): (Vec<&str>, Vec<&str>) =
            line.split(' ').partition(|word| word.starts_with("--"));
        let help = stdout(anchorhold(&words).arg("-h").output().unwrap()).unwrap();
        for flag in flags {
            assert!(help.split_whitespace().any(|word| word == flag), "{words:?} {flag}");
        }
    }
    let config = release.join("config.toml");
    let mut print = anchorhold(&["start", "--print-config", "--config"]);
    let printed = stdout(print.arg(&config).output().unwrap()).unwrap();
    for setting in fs::read_to_string(config).unwrap().lines() {
        assert!(printed.lines().any(|line| line == setting), "{setting}");
    }
}
