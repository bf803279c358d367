//! TLS from the command line: `cert`, the flags of `start`, `--ca-file`, and a demo's second terminal.

use std::fs;
use std::os::unix::fs::PermissionsExt as _;
use std::path::PathBuf;
use std::time::Duration;

use anchorhold_cluster::{LaunchConfig, ProcessCluster, Topology};
use anchorhold_tests::binary;
use anchorhold_tests::cluster::reserve_nodes;
use serde_json::json;

use crate::admin::User;

const FAILED: i32 = 1;
const USAGE: i32 = 2;
const NOT_FOUND: i32 = 4;
const CONFLICT: i32 = 5;
const UNAVAILABLE: i32 = 6;

#[test]
fn two_commands_make_the_files_of_a_node_and_nothing_is_replaced_unasked() {
    let shell = User::new();
    shell.says("cert issue a --host a.example", NOT_FOUND, "anchorhold cert init");
    shell.says("cert init", 0, "anchorhold cert issue NAME --host HOST");
    let (_, hint) = shell.run("cert issue a --host a.example,127.0.0.1", 0);
    let start = hint.lines().find_map(|line| line.strip_prefix("  anchorhold ")).unwrap();
    let config = shell.json(&format!("{start} --print-config"));
    assert_eq!(config["tls"]["key_file"], "certs/a.key");
    let mode = |file| fs::metadata(shell.path(file)).unwrap().permissions().mode() & 0o777;
    assert_eq!(["certs/ca.key", "certs/a.key", "certs/a.crt"].map(mode), [0o600, 0o600, 0o644]);

    let keys = || ["certs/ca.key", "certs/a.key"].map(|file| shell.read(file));
    let before = keys();
    shell.says("cert init", CONFLICT, "--force");
    shell.says("cert issue a --host a.example", CONFLICT, "--force");
    shell.says("cert issue ca --host a.example --force", USAGE, "the CA's files");
    shell.says("cert issue ../b --host b.example", USAGE, "letters");
    shell.says("cert issue b", USAGE, "--host");
    shell.says("cert issue a --host a.example:6480 --force", USAGE, "without ports");
    assert_eq!(keys(), before);
    assert_eq!(fs::read_dir(shell.path("certs")).unwrap().count(), 4);

    let renewed = shell.json("cert issue a --force");
    assert_eq!(renewed["hosts"], json!(["a.example", "127.0.0.1"]));
    assert_ne!(keys()[1], before[1]);
    let shown = shell.json("cert show certs/ca.crt certs/a.crt");
    assert_eq!([&shown[0]["kind"], &shown[1]["kind"], &shown[1]["state"]], ["ca", "node", "valid"]);
    shell.says("cert show certs/a.key", USAGE, "certs/a.key");
}

#[tokio::test(flavor = "multi_thread")]
async fn commands_reach_a_node_over_tls() {
    let _permit = reserve_nodes(1).await;
    let shell = User::new();
    let topology = PathBuf::from(env!("CARGO_MANIFEST_DIR")).join("../cluster/one-node.toml");
    let config = LaunchConfig {
        binary: binary::anchorhold().unwrap(),
        topology: Topology::load(&topology).unwrap(),
        data_dir: shell.path("demo"),
        node_arguments: Vec::new(),
        node_environment: Vec::new(),
        ready_timeout: Duration::from_secs(60),
        is_temporary: false,
    };
    let mut cluster = ProcessCluster::prepare(config).unwrap();
    cluster.enable_tls().unwrap();
    cluster.start_all(|_| {}).await.unwrap();
    let node = cluster.state().unwrap().nodes.remove(0);

    // A demo's directory says all that is needed.
    let account = shell.json("account create maps --demo demo");
    assert_eq!(shell.json(&format!("zone start {} --demo demo", node.zone))[0]["change"], "ready");

    // An address without a scheme speaks TLS because of the CA file, and so does the HTTP port.
    let (client, http) = (node.client_address, node.http_address);
    let named = format!("--endpoint {client} --ca-file demo/tls/ca.crt");
    let key = account["api_key"].as_str().unwrap();
    // At a fixed rate some requests are measured, however long the first one takes.
    let load = format!("--rate 10 --warm-up 1ms --duration 500ms --metrics {http} --api-key {key}");
    let (report, words) = shell.run(&format!("bench write --clients 1 {named} {load}"), 0);
    assert!(report.contains("fsync") && !words.contains("no node counters"), "{report}{words}");

    // The HTTP port stands in for an S3 server with a private CA.
    let s3 = format!(
        "AWS_ACCESS_KEY_ID=a AWS_SECRET_ACCESS_KEY=b AWS_ENDPOINT_URL=https://{http} backup list s3://b"
    );
    shell.says(&s3, FAILED, "name its PEM file in AWS_CA_BUNDLE");
    shell.says(&format!("AWS_CA_BUNDLE=demo/tls/ca.crt {s3}"), FAILED, "404 Not Found");

    shell.json("cert init");
    let list = "node list --admin-key-file demo/admin.key --timeout 10";
    shell.says(
        &format!("{list} --endpoint https://{client} --ca-file certs/ca.crt"),
        UNAVAILABLE,
        "--ca-file",
    );
    shell.says(&format!("{list} --endpoint {client}"), FAILED, "https://");
    shell.says(&format!("{list} --endpoint {client} --ca-file absent.crt"), USAGE, "absent.crt");
}
