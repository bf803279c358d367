//! The command line against a real cluster: what it prints for programs, and how it ends.

mod anchors;
mod housekeeping;
mod backup;
mod links;
mod localize;
mod old_nodes;
mod privacy;
mod queries;
mod search;
mod shapes;
mod tokens;

mod scripts;

use std::path::Path;
use std::process::{Command, Output, Stdio};

use anchorhold_tests::binary;
use anchorhold_tests::cluster::{TestAccount, TestCluster, shared};
use anchorhold_tests::wait::until;
use rustix::process::{Pid, Signal, kill_process};
use serde_json::Value;

use crate::blocked::two_one_one;

/// Shards move and nodes are missed soon.
const IMPATIENT: &str = "[placement]\ninterval_ms = 200\nsuspect_ms = 1000\nsteady_ms = 500\n\
                         settle_ms = 500\n";

/// How a command ends, see `anchorhold --help`.
const USAGE: i32 = 2;
const UNHEALTHY: i32 = 3;
const NOT_FOUND: i32 = 4;
const CONFLICT: i32 = 5;
const UNAVAILABLE: i32 = 6;

/// The binary with the addresses and keys of a cluster.
pub(crate) struct Shell {
    endpoints: String,
    admin_key: String,
    api_key: String,
}

impl Shell {
    pub(crate) fn new(cluster: &TestCluster, account: &TestAccount) -> Self {
        Self {
            endpoints: cluster.endpoints().join(","),
            admin_key: cluster.admin_key().to_owned(),
            api_key: account.key.clone(),
        }
    }

    pub(crate) fn command(&self, line: &[&str]) -> Command {
        let mut command = Command::new(binary::anchorhold().unwrap());
        command.args(line).args(["-o", "json"]);
        command.env("ANCHORHOLD_ENDPOINTS", &self.endpoints);
        command.env("ANCHORHOLD_ADMIN_KEY", &self.admin_key);
        command.env("ANCHORHOLD_API_KEY", &self.api_key);
        command
    }

    pub(crate) fn run(&self, line: &[&str]) -> Output {
        self.command(line).output().unwrap()
    }

    /// What a command prints that must succeed.
    #[track_caller]
    pub(crate) fn json(&self, line: &[&str]) -> Value {
        let output = self.run(line);
        let error = String::from_utf8_lossy(&output.stderr);
        assert!(output.status.success(), "{line:?}: {error}");
        serde_json::from_slice(&output.stdout).unwrap_or_else(|error| panic!("{error}: {output:?}"))
    }

    /// Checks that a command ends with this code, and says these words on standard error.
    #[track_caller]
    pub(crate) fn fails(&self, line: &[&str], code: i32, words: &str) {
        let output = self.run(line);
        let error = String::from_utf8_lossy(&output.stderr);
        assert_eq!(output.status.code(), Some(code), "{line:?}: {error}");
        assert!(error.contains(words), "{line:?}: {error}");
    }
}

fn text(value: &Value) -> &str {
    value.as_str().unwrap_or_else(|| panic!("{value} is no text"))
}

fn number(value: &Value) -> u64 {
    value.as_u64().unwrap_or_else(|| panic!("{value} is no number"))
}

fn list(value: &Value) -> &[Value] {
    value.as_array().unwrap_or_else(|| panic!("{value} is no list"))
}

/// Node ids and shard ids are given to commands as they are printed.
fn id(value: &Value) -> String {
    number(value).to_string()
}

#[tokio::test(flavor = "multi_thread")]
async fn feature_maps_are_put_read_and_removed_by_hand() {
    let cluster = shared().await;
    let account = cluster.account(0).await.unwrap();
    let shell = Shell::new(&cluster, &account);
    let dir = tempfile::tempdir().unwrap();
    let path = |name: &str| dir.path().join(name).to_str().unwrap().to_owned();
    let content: Vec<u8> = (0..70_000_u32).map(|number| number.to_le_bytes()[0]).collect();
    std::fs::write(path("map"), &content).unwrap();
    let anchor = shell.json(&["anchor", "put", "--lat=1", "--lon=2"]);
    let id = anchor["id"].as_str().unwrap();
    shell.fails(&["anchor", "map", "get", id], NOT_FOUND, "FEATURE_MAP_NOT_FOUND");
    let put = shell.json(&["anchor", "map", "put", id, &path("map"), "--format=orb/1"]);
    assert_eq!(put["feature_map"]["format"], "orb/1");
    assert_eq!(put["feature_map"]["size_bytes"], 70_000);
    assert_eq!(shell.run(&["anchor", "map", "get", id]).stdout, content);
    assert!(shell.run(&["anchor", "map", "get", id, &path("again")]).status.success());
    assert_eq!(std::fs::read(path("again")).unwrap(), content);
    let stale = ["anchor", "map", "rm", id, "--etag", anchor["etag"].as_str().unwrap()];
    shell.fails(&stale, CONFLICT, "ETAG_MISMATCH");
    assert!(shell.json(&["anchor", "map", "rm", id]).get("feature_map").is_none());
}

#[tokio::test(flavor = "multi_thread")]
async fn anchors_are_put_found_changed_and_removed_by_hand() {
    let cluster = shared().await;
    let account = cluster.account(2).await.unwrap();
    let shell = Shell::new(&cluster, &account);
    let put = |line: &[&str]| shell.json(&[&["anchor", "put"], line].concat());
    let fountain = put(&[
        "--lat=48.1",
        "--lon=-11.5",
        "--height=520",
        "--property=name=Fountain",
        "--tag=water",
    ]);
    let bench = put(&["--lat=48.1", "--lon=-11.5", "--height=530"]);
    let indoors = put(&["--space=7", "--x=1", "--y=-2", "--z=3"]);
    let (fountain_id, bench_id) = (text(&fountain["id"]), text(&bench["id"]));
    assert_eq!(fountain["properties"]["name"], "Fountain");
    assert_eq!(shell.json(&["anchor", "get", fountain_id]), fountain);
    let both = shell.json(&["anchor", "get", fountain_id, bench_id]);
    assert_eq!(list(&both), [fountain.clone(), bench.clone()]);

    let near = shell.json(&["locate", "--near=48.1,-11.5,529", "-k", "2"]);
    assert_eq!(near["complete"], true);
    let found = list(&near["anchors"]);
    assert_eq!(
        found.iter().map(|one| text(&one["id"])).collect::<Vec<_>>(),
        [bench_id, fountain_id]
    );
    let distance = found[1]["distance_m"].as_f64().unwrap();
    assert!((8.99..9.01).contains(&distance), "{distance}");
    let within = shell.json(&["locate", "--within=48,-12,49,-11", "--tag=water"]);
    assert_eq!(list(&within["anchors"]).len(), 1);
    let listed = shell.json(&["anchor", "list", "--space=7"]);
    assert_eq!(list(&listed), [indoors]);

    let etag = text(&fountain["etag"]);
    let change = |etag: &str| {
        let line = ["anchor", "put", "--id", fountain_id, "--etag", etag, "--property=dry=yes"];
        line.map(str::to_owned)
    };
    let changed = shell.json(&change(etag).each_ref().map(String::as_str));
    assert_eq!(changed["properties"]["dry"], "yes");
    assert_eq!(changed["latitude"], fountain["latitude"], "what is not given does not change");
    assert_eq!(changed["properties"]["name"], "Fountain");
    let turned = put(&["--id", fountain_id, "--orientation=[0,0,0.6,0.8]"]);
    let moved = put(&["--id", fountain_id, "--lat=48.1001", "--lon=-11.5"]);
    assert_eq!((&moved["height_m"], &turned["height_m"]), (&520.0.into(), &520.0.into()));
    assert!(moved["orientation"] == turned["orientation"] && !moved["orientation"].is_null());
    shell.fails(&change(etag).each_ref().map(String::as_str), CONFLICT, "ETAG_MISMATCH");
    shell.fails(&["anchor", "rm", fountain_id, "--etag", etag], CONFLICT, "ETAG_MISMATCH");
    assert!(shell.run(&["anchor", "rm", fountain_id]).status.success());
    shell.fails(&["anchor", "rm", fountain_id], NOT_FOUND, fountain_id);
    shell.fails(&["anchor", "get", fountain_id], NOT_FOUND, fountain_id);
    // Of several the others are shown all the same.
    let output = shell.run(&["anchor", "get", fountain_id, bench_id]);
    assert_eq!(output.status.code(), Some(NOT_FOUND));
    let shown: Value = serde_json::from_slice(&output.stdout).unwrap();
    assert_eq!(list(&shown), std::slice::from_ref(&bench));

    shell.fails(&["anchor", "get", "nonsense"], USAGE, "nonsense");
    shell.fails(&["anchor", "put", "--lat=91", "--lon=0"], USAGE, "latitude");
    let stranger = Shell { api_key: "ahk_none_0123456789abcdef0123".to_owned(), ..shell };
    stranger.fails(&["anchor", "list"], 1, "CREDENTIAL_INVALID");
    // Nobody listens on a port that was just free.
    let port = std::net::TcpListener::bind("127.0.0.1:0").unwrap().local_addr().unwrap().port();
    let astray = Shell { endpoints: format!("127.0.0.1:{port}"), ..stranger };
    astray.fails(&["anchor", "list", "--timeout=1"], UNAVAILABLE, &port.to_string());
}

#[tokio::test(flavor = "multi_thread")]
async fn a_file_is_imported_once_and_comes_back_by_an_export() {
    let cluster = shared().await;
    let (account, other) = (cluster.account(1).await.unwrap(), cluster.account(1).await.unwrap());
    let shell = Shell::new(&cluster, &account);
    let dir = tempfile::tempdir().unwrap();
    let path = |name: &str| dir.path().join(name).to_str().unwrap().to_owned();
    let rows = (0..1_200).map(|row| {
        let latitude = if row == 700 { 91.0 } else { f64::from(row) * 0.05 - 30.0 };
        format!("{latitude},{},place {row},a;b\n", f64::from(row) * 0.1)
    });
    let rows: String = rows.collect();
    std::fs::write(path("places.csv"), format!("lat,lon,name,tags\n{rows}")).unwrap();
    let (places, again) = (path("places.csv"), path("again.geojson"));

    shell.fails(&["import", &places], USAGE, "places.csv:702: ");
    assert!(list(&shell.json(&["anchor", "list"])).is_empty(), "a bad row stores nothing");
    let pipe = path("pipe.csv");
    std::os::unix::fs::symlink("/dev/null", &pipe).unwrap();
    shell.fails(&["import", &pipe], USAGE, "cannot be read twice");
    let import = ["import", &places, "--skip-bad", "--shards=3"];
    let first = shell.json(&import);
    assert_eq!((number(&first["anchors"]), number(&first["rows_skipped"])), (1_199, 1));
    let accounts = shell.json(&["account", "list"]);
    let of = |name: &str| list(&accounts).iter().find(|one| one["name"] == name).unwrap().clone();
    assert_eq!(number(&of(&account.name)["shards"]), 3);
    // With its progress, and as one whose progress is lost: then everything is sent again.
    assert_eq!(stored_by(&shell, &import), (1_199, 1_199));
    progress_files(dir.path()).iter().for_each(|path| std::fs::remove_file(path).unwrap());
    assert_eq!(stored_by(&shell, &import), (1_199, 0));

    for (number, anchor) in list(&shell.json(&["anchor", "list"])).iter().take(3).enumerate() {
        std::fs::write(path("map"), vec![7; 1_000 * (number / 2 + 1)]).unwrap();
        let id = anchor["id"].as_str().unwrap();
        shell.json(&["anchor", "map", "put", id, &path("map"), "--format=orb/1"]);
    }
    set_hosted_map(&cluster, &shell).await;
    let lines = exported(&shell, &path("all.ndjson"), 1_199);
    let maps = format!("--feature-maps={}", path("maps"));
    assert!(shell.run(&["export", &again, &maps]).status.success());
    assert_eq!(std::fs::read_dir(path("maps")).unwrap().count(), 2, "two have the same");
    let shell = Shell { api_key: other.key, ..shell };
    // As other programs write it: everything on one line.
    let one_line = std::fs::read_to_string(&again).unwrap().replace('\n', "");
    std::fs::write(&again, one_line).unwrap();
    shell.fails(&["import", &again], USAGE, "--no-feature-maps");
    assert_eq!(number(&shell.json(&["import", &again, "--no-feature-maps"])["anchors"]), 1_199);
    assert_ne!(exported(&shell, &path("copy.ndjson"), 1_199), lines, "they need their maps");
    let elsewhere = format!("--feature-maps={}", path("none"));
    shell.fails(&["import", &again, &elsewhere], USAGE, "there is no feature map");
    assert_eq!(stored_by(&shell, &["import", &again, &maps]), (1_199, 1_199));
    let copied = exported(&shell, &path("copy.ndjson"), 1_199);
    assert_eq!(copied, lines, "a place, a name, a tag or a map has changed on the way");
    // What was stored from half a file is looked at row by row.
    let progress = progress_files(dir.path()).into_iter().find(|path| path.contains("again"));
    let notes = std::fs::read_to_string(progress.as_ref().unwrap()).unwrap();
    let notes = notes.lines().filter(|line| *line != "complete").map(|line| {
        let batch = line.strip_prefix("done ").and_then(|done| done.split(' ').next());
        batch.map_or(line.to_owned(), |batch| format!("done {batch} 0")) + "\n"
    });
    std::fs::write(progress.unwrap(), notes.collect::<String>()).unwrap();
    let anchors = shell.json(&["anchor", "list"]);
    let [first, second] = [0, 1].map(|number| text(&anchors[number]["id"]));
    assert!(shell.run(&["anchor", "rm", first, second]).status.success());
    assert_eq!(stored_by(&shell, &["import", &again, &maps]), (1_199, 1_197));
    assert_eq!(exported(&shell, &path("copy.ndjson"), 1_199), lines);
    shell.fails(&["export", &path("missing/file.csv")], 1, "missing/file.csv");
    let tag = format!("--tag={}", "x".repeat(10_000));
    shell.fails(&["export", &path("copy.ndjson"), &tag], USAGE, "");
    let kept = std::fs::read_to_string(path("copy.ndjson")).unwrap();
    assert_eq!(kept.lines().count(), 1_199, "the last one is there until there is another");
    assert!(!std::fs::exists(path("copy.ndjson.part")).unwrap());
    shell.fails(&["import", &path("missing.csv")], 1, "missing.csv");
}

#[tokio::test(flavor = "multi_thread")]
async fn an_import_without_heights_says_so() {
    let cluster = shared().await;
    let shell = Shell::new(&cluster, &cluster.account(1).await.unwrap());
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("peaks.csv");
    std::fs::write(&path, "lat;lon;summit\n45.9763;7.6586;4530\n").unwrap();
    let says_so = |more: &[&str]| {
        let output = shell.run(&[&["import", path.to_str().unwrap(), "--dry-run"], more].concat());
        assert!(output.status.success(), "{output:?}");
        String::from_utf8_lossy(&output.stderr).contains("gives no heights")
    };
    assert!(says_so(&[]));
    assert!(!says_so(&["--column=height_m=summit"]));
}

#[tokio::test(flavor = "multi_thread")]
async fn an_export_brings_lost_anchors_back_under_their_ids() {
    let cluster = shared().await;
    let (account, other) = (cluster.account(2).await.unwrap(), cluster.account(1).await.unwrap());
    let shell = Shell::new(&cluster, &account);
    let dir = tempfile::tempdir().unwrap();
    let path = |name: &str| dir.path().join(name).to_str().unwrap().to_owned();
    let put = |latitude: &str| {
        let anchor = shell.json(&["anchor", "put", latitude, "--lon=7.5", "--tag=door"]);
        text(&anchor["id"]).to_owned()
    };
    let (lost, changed, kept) = (put("--lat=-20"), put("--lat=0"), put("--lat=47"));
    std::fs::write(path("map"), [7; 1_000]).unwrap();
    shell.json(&["anchor", "map", "put", &lost, &path("map"), "--format=orb/1"]);
    let (backup, maps) = (path("backup.ndjson"), format!("--feature-maps={}", path("maps")));
    assert!(shell.run(&["export", &backup, &maps]).status.success());
    let before = shell.json(&["anchor", "get", &lost]);

    let restore = ["import", &backup, "--keep-ids", &maps];
    assert_eq!(stored_by(&shell, &restore), (3, 3), "all are there");
    assert!(shell.run(&["anchor", "rm", &lost]).status.success());
    shell.json(&["anchor", "put", "--id", &changed, "--property=open=yes"]);
    assert_eq!(stored_by(&shell, &restore), (3, 2));
    let after = shell.json(&["anchor", "get", &lost]);
    for part in ["id", "latitude", "tags", "feature_map"] {
        assert!(before[part] == after[part] && !after[part].is_null(), "{before} {after}");
    }
    assert_eq!(shell.json(&["anchor", "get", &changed])["properties"]["open"], "yes");
    // Deleted again within the time for which requests are remembered.
    assert!(shell.run(&["anchor", "rm", &lost, &kept]).status.success());
    assert_eq!(stored_by(&shell, &restore), (3, 1));
    shell.json(&["anchor", "get", &lost, &kept]);
    let features = path("backup.geojson");
    assert!(shell.run(&["export", &features]).status.success());
    assert_eq!(stored_by(&shell, &["import", &features, "--keep-ids"]), (3, 3));

    // Time goes on between backup and restore.
    let now = i64::try_from(std::time::UNIX_EPOCH.elapsed().unwrap().as_secs()).unwrap();
    let soon = prost_types::Timestamp { seconds: now + 2, nanos: 0 }.to_string();
    shell.json(&["anchor", "put", "--id", &kept, "--expire-time", &soon]);
    while shell.run(&["anchor", "get", &kept]).status.success() {
        tokio::time::sleep(std::time::Duration::from_millis(100)).await;
    }
    shell.fails(&restore, CONFLICT, "within the last day");
    assert!(shell.run(&["anchor", "rm", &lost]).status.success());
    let late = path("late.ndjson");
    let row = format!(
        r#"{{"id": "{lost}", "lat": -20, "lon": 7.5, "expire_time": "2020-01-31T12:00:00Z"}}"#
    );
    std::fs::write(&late, row).unwrap();
    assert_eq!(stored_by(&shell, &["import", &late, "--keep-ids"]), (0, 0));

    let shell = Shell { api_key: other.key, ..shell };
    shell.fails(&restore, USAGE, "are of account");
    let made = shell.json(&["account", "create", "moved-here", "--number=60000"]);
    assert_eq!(number(&made["number"]), 60_000);
    let taken = ["account", "create", "late", "--number=60000"];
    shell.fails(&taken, CONFLICT, "is not free any more");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_restore_says_how_many_changed_anchors_stay_without_their_feature_maps() {
    let cluster = shared().await;
    let shell = Shell::new(&cluster, &cluster.account(1).await.unwrap());
    let dir = tempfile::tempdir().unwrap();
    let path = |name: &str| dir.path().join(name).to_str().unwrap().to_owned();
    let anchor = shell.json(&["anchor", "put", "--lat=1", "--lon=2"]);
    let id = text(&anchor["id"]);
    std::fs::write(path("map"), [7; 1_000]).unwrap();
    shell.json(&["anchor", "map", "put", id, &path("map"), "--format=orb/1"]);
    let (backup, maps) = (path("backup.ndjson"), format!("--feature-maps={}", path("maps")));
    assert!(shell.run(&["export", &backup, &maps]).status.success());
    let restore = || {
        let output = shell.run(&["import", &backup, "--keep-ids", &maps]);
        assert!(output.status.success(), "{output:?}");
        String::from_utf8(output.stderr).unwrap()
    };
    assert!(!restore().contains("anchor map put"), "it has its map");
    // Restored without its map, and then changed by somebody.
    assert!(shell.run(&["anchor", "rm", id]).status.success());
    assert!(shell.run(&["import", &backup, "--keep-ids", "--no-feature-maps"]).status.success());
    shell.json(&["anchor", "put", "--id", id, "--property=open=yes"]);
    let said = restore();
    assert!(said.contains("for 1 anchor changed") && said.contains("anchor map put"), "{said}");
}

#[tokio::test(flavor = "multi_thread")]
async fn an_import_that_nodes_take_for_a_deleted_one_does_not_pass_for_stored() {
    let cluster = shared().await;
    let shell = Shell::new(&cluster, &cluster.account(1).await.unwrap());
    let dir = tempfile::tempdir().unwrap();
    let places = dir.path().join("places.csv").to_str().unwrap().to_owned();
    std::fs::write(&places, "lat,lon\n1,2\n").unwrap();
    assert_eq!(stored_by(&shell, &["import", &places]), (1, 0));
    let anchors = shell.json(&["anchor", "list"]);
    assert!(shell.run(&["anchor", "rm", text(&anchors[0]["id"])]).status.success());
    for _ in 0..2 {
        progress_files(dir.path()).iter().for_each(|path| std::fs::remove_file(path).unwrap());
        shell.fails(&["import", &places], CONFLICT, "in 15 minutes");
    }
    shell.fails(&["import", &places], CONFLICT, "in 15 minutes");
}

fn progress_files(dir: &Path) -> Vec<String> {
    let paths = std::fs::read_dir(dir).unwrap().map(|entry| entry.unwrap().path());
    let progress = paths.filter(|path| path.extension().is_some_and(|end| end == "progress"));
    progress.map(|path| path.to_str().unwrap().to_owned()).collect()
}

/// Anchors of a file that are stored after an import, and before it.
fn stored_by(shell: &Shell, import: &[&str]) -> (u64, u64) {
    let imported = shell.json(import);
    (number(&imported["anchors"]), number(&imported["stored_before"]))
}

/// Gives the first anchor a map whose quality is known.
async fn set_hosted_map(cluster: &anchorhold_tests::cluster::TestCluster, shell: &Shell) {
    use anchorhold_proto::v1;
    let hosted = v1::SetFeatureMapRequest {
        id: text(&shell.json(&["anchor", "list"])[0]["id"]).to_owned(),
        feature_map: Some(v1::FeatureMap {
            format: "orb/1".into(),
            content: vec![7; 1_000].into(),
        }),
        landmarks: 3_383,
        view_arc_deg: 38,
        ..Default::default()
    };
    let client = crate::hosting::connect_with(cluster, shell.api_key.clone()).await;
    client.set_feature_map(hosted).await.unwrap();
}

/// What an export holds, without what the store adds; sorted.
#[track_caller]
fn exported(shell: &Shell, file: &str, count: usize) -> Vec<String> {
    assert!(shell.run(&["export", file]).status.success());
    let content = std::fs::read_to_string(Path::new(file)).unwrap();
    let mut lines: Vec<String> = content
        .lines()
        .map(|line| {
            let mut anchor: Value = serde_json::from_str(line).unwrap();
            let members = anchor.as_object_mut().unwrap();
            for own in ["id", "create_time", "update_time", "etag", "revision"] {
                members.remove(own);
            }
            anchor.to_string()
        })
        .collect();
    lines.sort_unstable();
    assert_eq!(lines.len(), count);
    lines
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow: runs benchmarks"]
async fn benches_measure_what_they_say() {
    let cluster = shared().await;
    let account = cluster.account(2).await.unwrap();
    let shell = Shell::new(&cluster, &account);
    for kind in ["write", "read", "locate"] {
        for rate in [&[][..], &["--rate=50"]] {
            let line = [&["bench", kind, "--clients=4", "--duration=1"], rate].concat();
            let report = shell.json(&line);
            assert_eq!(report["kind"], kind);
            assert_eq!(report["errors"], serde_json::json!({}));
            assert!(0 < number(&report["requests"]), "{report}");
            let latency = &report["latency_us"];
            let ranks = ["p50", "p90", "p99", "p999", "max"].map(|rank| number(&latency[rank]));
            assert!(ranks.is_sorted() && 0 < ranks[0], "{latency}");
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow: runs benchmarks"]
async fn benches_of_a_crowd_and_of_many_accounts_do_their_work() {
    let cluster = shared().await;
    let shell = Shell::new(&cluster, &cluster.account(1).await.unwrap());
    let events = |more: &[&str]| {
        let line = ["bench", "crowd", "--watchers=4", "--rate=20", "--duration=1", "--warm-up=1"];
        let output = shell.run(&[&line[..], more].concat());
        let told = String::from_utf8(output.stderr).unwrap();
        assert!(output.status.success(), "{told}");
        let count = told.split("received ").nth(1).and_then(|rest| rest.split(' ').next());
        count.unwrap().parse::<u64>().unwrap()
    };
    assert!(events(&["--radius-m=1"]) < events(&[]));
    let report = shell.json(&["bench", "accounts", "--accounts=3", "--interval=1", "--duration=1"]);
    assert_eq!((number(&report["requests"]), &report["errors"]), (3, &serde_json::json!({})));
    assert!(0.0 < report["anchors_per_second"].as_f64().unwrap(), "{report}");
    until_json(&shell, "no account is left", &["account", "list"], |listed| {
        (!listed.to_string().contains("\"bench-")).then_some(())
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow: runs benchmarks"]
async fn a_bench_that_is_told_to_end_lets_the_scheduler_go_on() {
    let cluster = shared().await;
    let shell = Shell::new(&cluster, &cluster.account(1).await.unwrap());
    // It writes for three minutes before it splits anything.
    let line = ["bench", "split", "--anchors=1", "--rate=1", "--duration=600"];
    let mut bench = shell.command(&line).stderr(Stdio::null()).spawn().unwrap();
    let until_paused = async |expected: bool| {
        let look = |shown: &Value| (shown["paused"] == expected).then_some(());
        until_json(&shell, "the scheduler", &["scheduler", "show"], look).await;
    };
    until_paused(true).await;
    kill_process(Pid::from_child(&bench), Signal::TERM).unwrap();
    assert_eq!(bench.wait().unwrap().code(), Some(1));
    until_paused(false).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn accounts_and_their_keys_are_made_and_revoked() {
    let cluster = shared().await;
    let account = cluster.account(0).await.unwrap();
    let shell = Shell::new(&cluster, &account);
    let made = shell.json(&["account", "create", "acme", "--shards=3"]);
    assert_eq!(number(&made["shards"]), 3);
    shell.fails(&["account", "create", "acme"], CONFLICT, "acme");
    let first = Shell { api_key: text(&made["api_key"]).to_owned(), ..shell };
    until("the first key opens", || async {
        let output = first.run(&["anchor", "list"]);
        if output.status.success() { Ok(()) } else { Err(format!("{output:?}")) }
    })
    .await;
    let rotated = first.json(&["account", "key", "rotate", "acme"]);
    assert_eq!(rotated.get("revoked_key_id"), None, "two are valid at once");
    first.fails(&["account", "key", "create", "acme"], CONFLICT, "2 valid keys");
    let first_id = text(&made["key_ids"][0]).to_owned();
    first.json(&["account", "key", "revoke", "acme", &first_id]);
    until("the first key is refused", || async {
        let output = first.run(&["anchor", "list"]);
        if output.status.code() == Some(1) { Ok(()) } else { Err(format!("{output:?}")) }
    })
    .await;
    let second = Shell { api_key: text(&rotated["api_key"]).to_owned(), ..first };
    second.json(&["anchor", "list"]);
    second.fails(&["account", "key", "revoke", "nobody", &first_id], NOT_FOUND, "nobody");
    let outsider = Shell { admin_key: "aha_0123456789abcdef0123".to_owned(), ..second };
    outsider.fails(&["account", "list"], 1, "CREDENTIAL_INVALID");
}

#[tokio::test(flavor = "multi_thread")]
async fn an_account_whose_name_is_a_number_is_not_taken_for_another_one() {
    let cluster = shared().await;
    let account = cluster.account(0).await.unwrap();
    // Other nodes may hear of a new account late.
    let endpoints = cluster.endpoints().remove(0);
    let shell = Shell { endpoints, ..Shell::new(&cluster, &account) };
    let make = |name: &str| number(&shell.json(&["account", "create", name])["number"]);
    let rotate = |name: &str| number(&shell.json(&["account", "key", "rotate", name])["account"]);
    let lone = make("4000000000");
    assert_eq!(rotate("4000000000"), lone);
    assert_eq!(rotate(&lone.to_string()), lone);
    // One account's number is another one's name.
    let either = account.number.to_string();
    let other = make(&either);
    let signed = format!("+{either}");
    shell.fails(&["account", "key", "rotate", &either], USAGE, &signed);
    assert_eq!(rotate(&signed), u64::from(account.number));
    assert_eq!(rotate(&format!("+{other}")), other);
}

/// Waits until a command prints what is asked for; gives that.
async fn until_json<T>(
    shell: &Shell,
    what: &str,
    line: &[&str],
    look: impl Fn(&Value) -> Option<T>,
) -> T {
    until(what, || async {
        let output = shell.run(line);
        let printed: Value = serde_json::from_slice(&output.stdout)
            .map_err(|error| format!("{error}: {}", String::from_utf8_lossy(&output.stderr)))?;
        look(&printed).ok_or_else(|| printed.to_string())
    })
    .await
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow: administers a cluster of its own"]
async fn a_zone_of_the_demo_is_not_killed_while_endpoints_name_another_cluster() {
    let demo = TestCluster::start("").await.unwrap();
    let kill = |endpoint: &str| {
        let mut command = Command::new(binary::anchorhold().unwrap());
        command.args(["zone", "kill", &demo.nodes()[2].zone, "--endpoint", endpoint]);
        command.env("ANCHORHOLD_DEMO", demo.data_dir()).output().unwrap()
    };
    let refused = kill("127.0.0.1:1");
    assert_eq!(refused.status.code(), Some(NOT_FOUND), "{refused:?}");
    assert!(
        String::from_utf8_lossy(&refused.stderr).contains("no node of the demo"),
        "{refused:?}"
    );
    // Not "was down already".
    let killed = kill(&demo.nodes()[0].client_address.to_string());
    assert!(String::from_utf8_lossy(&killed.stdout).ends_with(": killed\n"), "{killed:?}");
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow: administers a cluster of its own"]
async fn an_operator_looks_at_nodes_and_lets_them_rest_and_return() {
    let mut cluster = TestCluster::start(IMPATIENT).await.unwrap();
    let account = cluster.account(6).await.unwrap();
    let shell = Shell::new(&cluster, &account);
    cluster.wait_healthy().await;
    let may_lose_a_zone = async || {
        until("a zone may be lost", || async {
            let output = shell.run(&["cluster", "status", "--check"]);
            if output.status.success() { Ok(()) } else { Err(format!("{output:?}")) }
        })
        .await;
    };
    may_lose_a_zone().await;
    let status = shell.json(&["cluster", "status"]);
    assert_eq!((number(&status["nodes_up"]), number(&status["zones_up"])), (3, 3));
    let nodes = shell.json(&["node", "list"]);
    // They may have joined in any order.
    let zone = cluster.nodes()[2].zone.clone();
    let node =
        id(&list(&nodes).iter().find(|one| one["zone"] == zone.as_str()).unwrap()["node_id"]);

    let leaders = |nodes: &Value| {
        let found = list(nodes).iter().find(|one| id(&one["node_id"]) == node);
        number(&found.unwrap()["leaders"])
    };
    assert_eq!(shell.json(&["node", "drain", &node, "--wait"])["wish"], "drained");
    until_json(&shell, "it leads nothing", &["node", "list"], |nodes| {
        (leaders(nodes) == 0).then_some(())
    })
    .await;
    assert_eq!(shell.json(&["node", "resume", &node])["wish"], "serving");
    until_json(&shell, "it leads again", &["node", "list"], |nodes| {
        (0 < leaders(nodes)).then_some(())
    })
    .await;
    let drained = shell.json(&["zone", "drain", &zone, "--wait"]);
    assert_eq!(id(&list(&drained)[0]["node_id"]), node);
    until_json(&shell, "its zone leads nothing", &["zone", "list"], |zones| {
        let found = list(zones).iter().find(|one| one["zone"] == zone.as_str()).unwrap();
        (number(&found["leaders"]) == 0).then_some(())
    })
    .await;
    let departure = shell.json(&["node", "why-blocked", &node]);
    assert_eq!((text(&departure["goal"]), list(&departure["blocked"]).len()), ("drain", 0));
    assert_eq!(id(&shell.json(&["cluster", "status"])["drained_node_ids"][0]), node);
    assert_eq!(list(&shell.json(&["zone", "resume", &zone]))[0]["wish"], "serving");
    let rests = shell.json(&["node", "maintenance", &node, "--for=600"]);
    assert!(rests["until"].is_string(), "{rests}");
    shell.json(&["node", "resume", &node]);
    // Three replicas in three zones: nobody can take them.
    let departure = shell.json(&["node", "why-blocked", &node]);
    assert!(0 < number(&departure["replicas"]), "{departure}");
    assert_eq!(list(&shell.json(&["cluster", "headroom"])).len(), 3);

    shell.fails(&["node", "drain", "n99"], NOT_FOUND, "node list");
    shell.fails(&["zone", "drain", "nowhere"], NOT_FOUND, "zone list");
    shell.fails(&["zone", "kill", &zone], NOT_FOUND, "demo");
    cluster.kill(2).unwrap();
    until("the loss is reported", || async {
        let output = shell.run(&["cluster", "status", "--check"]);
        if output.status.code() == Some(UNHEALTHY) { Ok(()) } else { Err(format!("{output:?}")) }
    })
    .await;
    until_json(&shell, "no further zone may go", &["cluster", "headroom"], |zones| {
        let mut left = list(zones).iter().filter(|one| one["zone"] != zone.as_str());
        let names_catalog = |one: &Value| {
            list(&one["shard_ids_at_risk"])[..].first() == Some(&Value::from(0))
                && one["risks"].to_string().contains("the catalog would have no quorum")
        };
        left.all(names_catalog).then_some(())
    })
    .await;
    cluster.restart(2).unwrap();
    cluster.wait_ready(&[2]).await.unwrap();
    may_lose_a_zone().await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow: administers a cluster of its own"]
async fn an_operator_moves_leaders_and_cuts_and_joins_shards() {
    let cluster = TestCluster::start(IMPATIENT).await.unwrap();
    let account = cluster.account(1).await.unwrap();
    let shell = Shell::new(&cluster, &account);
    cluster.wait_healthy().await;
    shell.json(&["bench", "write", "--clients=8", "--duration=1"]);
    let scheduler = shell.json(&["scheduler", "pause"]);
    assert_eq!(scheduler["paused"], true);
    let limited = shell.json(&["scheduler", "limit", "--operators=3"]);
    assert_eq!((&limited["paused"], number(&limited["operators_max"])), (&scheduler["paused"], 3));
    assert_eq!(shell.json(&["scheduler", "show"]), limited);

    let account_number = account.number.to_string();
    let own = ["shard", "list", "--account", &account_number];
    let shards = shell.json(&own);
    let [shard] = list(&shards) else { panic!("{shards}") };
    let shard_id = id(&shard["shard_id"]);
    let other = list(&shard["replicas"])
        .iter()
        .map(|replica| id(&replica["node_id"]))
        .find(|node| *node != id(&shard["leader_node_id"]))
        .unwrap();
    let transfer = shell.json(&["shard", "transfer", &shard_id, "--to", &other, "--wait"]);
    assert_eq!(
        (id(&transfer["to_node_id"]), &transfer["transferred"]),
        (other.clone(), &true.into())
    );
    until_json(&shell, "it leads", &["shard", "show", &shard_id], |shard| {
        (id(&shard["leader_node_id"]) == other).then_some(())
    })
    .await;
    let shown = shell.json(&["shard", "show", &shard_id]);
    assert_eq!(list(&shown["standings"]).len(), 3, "{shown}");
    for standing in list(&shown["standings"]) {
        assert_eq!(text(&standing["place"]), "holds the only one in its zone", "{shown}");
    }

    let split = shell.json(&["shard", "split", &shard_id]);
    let child = id(&split["new_shard_id"]);
    // Whoever is asked may hear of the child late.
    let detail =
        until_json(&shell, "it is shown", &["shard", "show", &child], |it| Some(it.clone())).await;
    assert_eq!(text(&detail["start"]), text(&split["at"]));
    assert_eq!(list(&detail["replicas"]).len(), 3);
    assert!(list(&detail["replicas"]).iter().all(|replica| replica["role"] == "voter"));
    assert_eq!(detail["operator"], Value::Null);
    until_json(&shell, "its replicas can be compared", &["shard", "compare", &child], |_| Some(()))
        .await;
    shell.fails(&["shard", "split", &shard_id, "--at=zz"], 1, "zz");
    let canceled = shell.json(&["operator", "cancel", &child]);
    assert_eq!(canceled["canceled"], false);
    let merged =
        until_json(&shell, "it is merged", &["shard", "merge", &child, "--wait"], |merged| {
            Some(merged.clone())
        })
        .await;
    assert_eq!(
        (id(&merged["into_shard_id"]), &merged["merged"]),
        (shard_id.clone(), &Value::Bool(true))
    );
    until_json(&shell, "one is listed", &own, |it| (list(it).len() == 1).then_some(())).await;
    shell.fails(&["shard", "show", &child], NOT_FOUND, "shard list");
    shell.json(&["scheduler", "resume"]);
    until_json(&shell, "nothing is to be done", &["plan", "explain"], |plan| {
        list(&plan["operators"]).is_empty().then_some(())
    })
    .await;
    assert_eq!(list(&shell.json(&["operator", "list"])), [] as [Value; 0]);
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow: administers a cluster of its own"]
async fn an_operator_moves_a_replica_cuts_at_a_key_and_lets_a_node_go() {
    let cluster = TestCluster::start_topology(two_one_one(), IMPATIENT).await.unwrap();
    let account = cluster.account(1).await.unwrap();
    let shell = Shell::new(&cluster, &account);
    cluster.wait_healthy().await;
    shell.json(&["bench", "write", "--clients=8", "--duration=1"]);
    shell.json(&["scheduler", "pause"]);
    let account_number = account.number.to_string();
    let shards = shell.json(&["shard", "list", "--account", &account_number]);
    let shard_id = id(&list(&shards)[0]["shard_id"]);
    let holders = |shard: &Value| -> Vec<String> {
        list(&shard["replicas"]).iter().map(|replica| id(&replica["node_id"])).collect()
    };
    let before = holders(&list(&shards)[0]);
    // Whoever is asked may hear of the last node late.
    let in_a = until_json(&shell, "zone a has two nodes", &["node", "list"], |nodes| {
        let in_a = list(nodes).iter().filter(|node| node["zone"] == "a");
        let ids: Vec<String> = in_a.map(|node| id(&node["node_id"])).collect();
        (ids.len() == 2).then_some(ids)
    })
    .await;
    let from = in_a.iter().find(|node| before.contains(node)).unwrap();
    let to = in_a.iter().find(|node| !before.contains(node)).unwrap();
    shell.json(&["shard", "move", &shard_id, "--from", from, "--to", to, "--wait"]);
    until_json(&shell, "it has moved", &["shard", "show", &shard_id], |shard| {
        let now = holders(shard);
        (now.contains(to) && !now.contains(from)).then_some(())
    })
    .await;

    let at = format!("{:08x}8{}", account.number, "0".repeat(23));
    let split = shell.json(&["shard", "split", &shard_id, "--at", &at]);
    assert_eq!(text(&split["at"]), at);

    shell.json(&["scheduler", "resume"]);
    let gone = shell.json(&["node", "decommission", to, "--wait"]);
    assert_eq!(text(&gone["wish"]), "empty, and can be stopped");
    until_json(&shell, "it holds nothing", &["node", "list"], |nodes| {
        let found = list(nodes).iter().find(|node| id(&node["node_id"]) == *to);
        found.is_none_or(|node| number(&node["replicas"]) == 0).then_some(())
    })
    .await;
}
