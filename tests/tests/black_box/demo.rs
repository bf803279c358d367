//! The demo as an app's tests use it.

mod empty;

use std::io::{BufRead as _, BufReader};
use std::process::{Command, Stdio};

use anchorhold_tests::binary::anchorhold;
use anchorhold_tests::cluster::reserve_nodes;
use rustix::process::{Pid, Signal, kill_process};

#[tokio::test]
async fn a_demo_starts_without_anchors_and_gives_each_node_its_id() {
    let (_permit, directory) = (reserve_nodes(3).await, tempfile::tempdir().unwrap());
    std::fs::write(directory.path().join("none.csv"), "lat,lon\n").unwrap();
    let mut command = Command::new(anchorhold().unwrap());
    command.args(["demo", "--anchors=none.csv", "--data-dir=data"]).current_dir(directory.path());
    command.env("XDG_RUNTIME_DIR", directory.path()).stdout(Stdio::piped());
    let mut demo = command.spawn().unwrap();
    let lines = BufReader::new(demo.stdout.as_mut().unwrap()).lines().map_while(Result::ok);
    let nodes = lines.filter(|line| line.ends_with("/metrics")).take(3);
    let mut ids = Vec::from_iter(nodes.map(|it| it.split_whitespace().nth(3).unwrap().to_owned()));
    kill_process(Pid::from_child(&demo), Signal::INT).unwrap();
    demo.wait().unwrap();
    ids.sort();
    assert_eq!(ids, ["n1", "n2", "n3"]);
    let log = std::fs::read_to_string(directory.path().join("data/a1.log")).unwrap();
    assert!(log.contains("\"cache_mib\":64"), "the nodes share one machine: {log}");
}

#[tokio::test]
async fn a_demo_refuses_an_export_without_its_maps() {
    let (_permit, directory) = (reserve_nodes(3).await, tempfile::tempdir().unwrap());
    let map = serde_json::json!({"format": "orb/1", "size_bytes": 1, "sha256": "ab".repeat(32)});
    let row = serde_json::json!({"latitude": 1, "longitude": 2, "feature_map": map});
    std::fs::write(directory.path().join("one.ndjson"), row.to_string()).unwrap();
    let mut command = Command::new(anchorhold().unwrap());
    command.args(["demo", "--anchors=one.ndjson", "--data-dir=data"]).current_dir(directory.path());
    command.env("XDG_RUNTIME_DIR", directory.path()).stdout(Stdio::piped()).stderr(Stdio::piped());
    let mut demo = command.spawn().unwrap();
    let mut lines = BufReader::new(demo.stdout.as_mut().unwrap()).lines().map_while(Result::ok);
    if lines.any(|line| line.ends_with("/metrics")) {
        kill_process(Pid::from_child(&demo), Signal::INT).unwrap();
    }
    let output = demo.wait_with_output().unwrap();
    let words = String::from_utf8_lossy(&output.stderr);
    assert!(output.status.code() == Some(2) && words.contains("not in one.ndjson.maps"), "{words}");
}

#[tokio::test]
#[ignore = "long: loads the airports"]
async fn a_demo_keeps_one_room_however_often_it_is_resumed() {
    let (_permit, directory) = (reserve_nodes(1).await, tempfile::tempdir().unwrap());
    let topology = concat!("--topology=", env!("CARGO_MANIFEST_DIR"), "/../cluster/one-node.toml");
    let command = |arguments: &[&str]| {
        let mut command = Command::new(anchorhold().unwrap());
        command.args(arguments).current_dir(directory.path());
        command.env_clear().env("XDG_RUNTIME_DIR", directory.path());
        command
    };
    // The link's anchor, and the ids in the room.
    let visit = |flags: &[&str]| {
        let mut start = command(&["demo", topology, "--data-dir=data"]);
        let mut demo = start.args(flags).stdout(Stdio::piped()).spawn().unwrap();
        let lines = BufReader::new(demo.stdout.as_mut().unwrap()).lines().map_while(Result::ok);
        let lines = Vec::from_iter(lines.take_while(|line| !line.starts_with("Ctrl-C")));
        let listed = command(&["anchor", "list", "--space=700", "-o=json"]).output().unwrap();
        kill_process(Pid::from_child(&demo), Signal::INT).unwrap();
        demo.wait().unwrap();
        let link = lines.iter().find_map(|line| Some(line.split_once("#anchor=")?.1.to_owned()));
        let anchors: Vec<serde_json::Value> = serde_json::from_slice(&listed.stdout).unwrap();
        (link, Vec::from_iter(anchors.iter().map(|it| it["id"].as_str().unwrap().to_owned())))
    };
    std::fs::write(directory.path().join("none.csv"), "lat,lon\n").unwrap();
    assert_eq!(visit(&["--anchors=none.csv"]), (None, Vec::new()));
    let (link, ids) = visit(&[]);
    assert!(ids.len() == 4 && ids.contains(link.as_ref().unwrap()), "{link:?} in {ids:?}");
    assert_eq!(visit(&[]), (link, ids));
}
