//! What an administrator is told: of a dead node, of a lost quorum, of extreme settings, at a clean stop.

use std::future::ready;
use std::io::{BufRead as _, BufReader};
use std::process::{Command, Stdio};
use std::time::Duration;

use anchorhold_chaos::control::{CONTROL_VARIABLE, Control};
use anchorhold_cluster::{LaunchConfig, NodeExtras, ProcessCluster, Topology, http_get};
use anchorhold_tests::binary;
use anchorhold_tests::cluster::{TestCluster, reserve_nodes};
use anchorhold_tests::wait::until;
use serde_json::Value;

use crate::commands::Shell;

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow: kills nodes of its own cluster"]
async fn the_last_of_three_nodes_says_everywhere_that_the_quorum_is_lost() {
    let mut cluster = TestCluster::start("").await.unwrap();
    let account = cluster.account(2).await.unwrap();
    cluster.wait_healthy().await;
    let (shell, survivor) = (Shell::new(&cluster, &account), cluster.nodes()[0].clone());
    cluster.kill(1).unwrap();
    check_drain_beside_a_dead_node(&shell, &survivor.client_address.to_string());
    cluster.kill(2).unwrap();
    let warnings = || {
        let log = std::fs::read_to_string(&survivor.log_file).unwrap();
        log.lines().filter(|line| line.contains("WARN") && line.contains("quorum lost")).count()
    };
    until("the log warns", || async { if 0 < warnings() { Ok(()) } else { Err(()) } }).await;

    let status = shell.json(&["cluster", "status"]);
    assert_eq!(status["health"], "unavailable");
    assert_eq!(status["shards_without_quorum"], status["shards"]);
    assert!(status["problems"][0].as_str().unwrap().starts_with("quorum lost"), "{status}");
    let (lost, partial) = (&status["findings"][0], &status["findings"][1]);
    assert_eq!([&lost["code"], &lost["severity"]], ["quorum_lost", "unavailable"]);
    assert_eq!(partial["code"], "partial_view");
    assert_eq!(shell.json(&["plan", "explain"])["findings"][0], *lost);
    assert_eq!(shell.json(&["node", "list"])[0]["findings"][0], *partial);
    for shard in shell.json(&["shard", "list"]).as_array().unwrap() {
        assert_eq!(shard["findings"][0]["message"], lost["message"]);
        assert_eq!(shard["findings"][0]["subject"]["shard_ids"][0], shard["shard_id"]);
        assert_eq!((&shard["state"], &shard["leader_node_id"]), (&"no quorum".into(), &0.into()));
    }
    assert_eq!(shell.json(&["shard", "show", "0"])["quorum_lost"], true);
    for command in ["zone list", "cluster headroom", "region status", "node why-blocked 2"] {
        let ran = shell.run(&Vec::from_iter(command.split(' ')));
        assert!(String::from_utf8_lossy(&ran.stderr).contains("this view is partial"), "{ran:?}");
    }
    shell.fails(&["anchor", "put", "--lat=1", "--lon=2", "--timeout=3"], 6, "quorum lost");
    shell.fails(&["node", "drain", "1", "--timeout=3"], 6, "restart those nodes");

    let metrics = http_get(survivor.http_address, "/metrics").await.unwrap().body;
    let zones = metrics.lines().filter(|line| line.starts_with("anchorhold_zone_survivable{"));
    assert_eq!(zones.filter(|line| line.ends_with(" 0")).count(), 3, "{metrics}");
    assert!(metrics.contains("# TYPE anchorhold_log_fsync_seconds_total counter"), "{metrics}");
    if cfg!(target_os = "linux") {
        assert!(metrics.contains("# TYPE process_cpu_seconds_total counter"), "{metrics}");
    }
}

/// The drain names the shards that would lose their quorum and goes on waiting, unless it is forced.
fn check_drain_beside_a_dead_node(shell: &Shell, node: &str) {
    let mut command = shell.command(&["node", "drain", node, "--wait"]);
    let mut drain = command.stdout(Stdio::null()).stderr(Stdio::piped()).spawn().unwrap();
    let mut lines = BufReader::new(drain.stderr.take().unwrap()).lines().map(Result::unwrap);
    let named = lines.find(|line| line.contains("no quorum without"));
    assert_eq!(shell.json(&["node", "drain", node, "--wait", "--force"])["complete"], true);
    let risk = shell.json(&["node", "why-blocked", node])["quorum_risk"]["shards"].clone();
    let ended = drain.try_wait().unwrap();
    drain.kill().unwrap();
    drain.wait().unwrap();
    assert!(named.is_some_and(|line| line.contains("3 shards (s0, ")) && ended.is_none());
    assert_eq!(risk, 3);
    shell.json(&["node", "resume", node]);
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow: kills a node of its own cluster"]
async fn each_node_warns_once_that_a_dead_peer_is_suspect_and_names_its_zone() {
    let mut cluster = TestCluster::start("").await.unwrap();
    cluster.wait_healthy().await;
    let nodes = cluster.nodes().to_vec();
    let read = |index: usize| std::fs::read_to_string(&nodes[index].log_file).unwrap();
    let dead = format!("in zone {}", nodes[2].zone);
    // A cluster can be healthy before its scheduler has seen the last node. If that node dies first,
    // it stays joining until it is down.
    let joined = format!("{dead} changes state from joining to up");
    let has_joined = || (0..3).any(|index| read(index).contains(&joined));
    until("the scheduler sees the node", || ready(has_joined().then_some(()).ok_or(()))).await;
    let starts = [read(0).len(), read(1).len()];
    let logs = || [0, 1].map(|index| read(index).split_off(starts[index]));
    let warning = format!("{dead} is suspect");
    cluster.kill(2).unwrap();
    until("both nodes and the scheduler log the dead node", || async {
        let logs = logs();
        let is_scheduled = logs.concat().contains(&format!("{dead} changes state from"));
        let is_logged = is_scheduled && logs.iter().all(|log| log.contains(&warning));
        if is_logged { Ok(()) } else { Err(()) }
    })
    .await;
    for log in logs() {
        let lines: Vec<&str> = log.lines().filter(|line| line.contains(&dead)).collect();
        let warnings: Vec<_> = lines.iter().filter(|line| line.contains("WARN")).collect();
        assert!(warnings.len() == 1 && warnings[0].contains(&warning), "{log}");
        assert!(!lines.concat().to_lowercase().contains("down"), "{log}");
    }
}

/// The other voters commit entries that the slow node has not synced, so its state machine waits.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow: stops a node of its own cluster"]
async fn a_node_that_stops_while_it_waits_for_its_disk_logs_no_failed_state_machine() {
    let (_permit, directory) = (reserve_nodes(3).await, tempfile::tempdir().unwrap());
    let binary = tokio::task::spawn_blocking(binary::anchorhold).await.unwrap().unwrap();
    let config = LaunchConfig {
        binary: binary.clone(),
        topology: Topology::three_zones(1),
        data_dir: directory.path().join("cluster"),
        node_arguments: Vec::new(),
        node_environment: Vec::new(),
        ready_timeout: Duration::from_secs(60),
        is_temporary: false,
    };
    let mut cluster = ProcessCluster::prepare(config).unwrap();
    let control = Control::create(&directory.path().join("control.json"), false, vec![]).unwrap();
    let environment = vec![(CONTROL_VARIABLE.to_owned(), control.path().display().to_string())];
    cluster.set_extras("c1", NodeExtras { environment, ..NodeExtras::default() });
    cluster.start_all(|_| {}).await.unwrap();
    let state = cluster.state().unwrap();
    let command = |line: &str| {
        let mut command = tokio::process::Command::new(&binary);
        command.args(line.split(' ')).env_clear().kill_on_drop(true);
        command.env("ANCHORHOLD_ENDPOINTS", &state.endpoints()[0]);
        command.env("ANCHORHOLD_ADMIN_KEY_FILE", &state.admin_key_file);
        command
    };
    let created = command("account create writes --shards 3 -o json").output().await.unwrap();
    let account: Value = serde_json::from_slice(&created.stdout).unwrap();
    let mut writes = command("bench write --rate 20 --duration 600");
    writes.env("ANCHORHOLD_API_KEY", account["api_key"].as_str().unwrap());
    let _writes = writes.stdout(Stdio::null()).stderr(Stdio::null()).spawn().unwrap();
    control.change(|wanted| wanted.disk_stall_ms = 1_500).await.unwrap();
    let has_stalled = || cluster.log("c1").unwrap().contains("DiskStalled");
    until("the disk stalls", || ready(has_stalled().then_some(()).ok_or(()))).await;
    cluster.ask_to_stop("c1").unwrap();
    until("the node ends", || ready(cluster.process("c1").unwrap().map_or(Ok(()), Err))).await;
    let log = cluster.log("c1").unwrap();
    assert!(log.contains("this node stops"), "{log}");
    assert!(!log.contains("state machine worker failed") && !log.contains("told to stop"), "{log}");
}

fn start() -> Command {
    let mut command = Command::new(binary::anchorhold().unwrap());
    command.arg("start").env_clear();
    command
}

/// The greatest value of a setting. A greater one stands for it, but for counts of threads.
fn greatest(key: &str) -> u64 {
    match key {
        "scans_max" => 1_000_000_000,
        "localize_threads" => 256,
        // They must stay below `election_timeout_ms_max`.
        "heartbeat_ms" => 250_000_000_000,
        "election_timeout_ms_min" => 500_000_000_000,
        "bulk_rests" | "renew_factor" | "load_max" => u32::MAX.into(),
        _ => i64::MAX.cast_unsigned(),
    }
}

#[tokio::test]
async fn a_node_with_every_number_at_its_bound_starts_and_stops_without_an_error() {
    let _permit = reserve_nodes(1).await;
    let defaults = start().args(["--print-config", "-o", "json"]).output().unwrap();
    let defaults: Value = serde_json::from_slice(&defaults.stdout).unwrap();
    assert!(defaults["disk"]["state_cache_bytes_max"].is_number(), "{defaults}");
    let directory = tempfile::tempdir().unwrap();
    let mut node = start();
    for (section, table) in defaults.as_object().unwrap() {
        for (key, _) in table.as_object().into_iter().flatten().filter(|(_, it)| it.is_number()) {
            node.arg(format!("--set={section}.{key}={}", greatest(key)));
        }
    }
    let ports = ["client", "peer", "http"].map(|port| format!("--{port}-address=127.0.0.1:0"));
    node.args(ports).args(["--exit-with-stdin", "--bootstrap=one", "--data-dir"]);
    let node = node.arg(directory.path()).stdin(Stdio::piped()).stderr(Stdio::piped());
    let mut node = node.spawn().unwrap();
    let mut log = String::new();
    for line in BufReader::new(node.stderr.take().unwrap()).lines().map(Result::unwrap) {
        if line.contains("this node serves") {
            drop(node.stdin.take());
        }
        log = log + &line + "\n";
    }
    assert!(node.wait().unwrap().success() && !log.contains("ERROR"), "{log}");
}

#[test]
fn a_wrong_environment_variable_is_named() {
    let output = start().arg("--print-config").env("ANCHORHOLD_ZONE", "Zone 1").output().unwrap();
    let error = String::from_utf8(output.stderr).unwrap();
    assert_eq!(output.status.code(), Some(2));
    assert!(error.starts_with("error: ANCHORHOLD_ZONE: "), "{error}");
}

/// Clients would soon take all that a shell allows, and the log needs some too.
#[tokio::test]
#[cfg_attr(not(target_os = "linux"), ignore = "needs Linux, for /proc")]
async fn a_node_may_have_as_many_files_open_as_the_system_allows() {
    let _permit = reserve_nodes(1).await;
    let dir = tempfile::tempdir().unwrap();
    let mut node = Command::new("sh")
        .args(["-c", "ulimit -Sn 256 && exec \"$0\" \"$@\""])
        .arg(binary::anchorhold().unwrap())
        .args(["start", "--exit-with-stdin", "--bootstrap=one", "--http-address=127.0.0.1:0"])
        .args(["--client-address=127.0.0.1:0", "--peer-address=127.0.0.1:0", "--data-dir"])
        .arg(dir.path())
        .stdin(Stdio::piped())
        .stderr(Stdio::piped())
        .spawn()
        .unwrap();
    // Open until the end: the node goes on writing to it.
    let mut log = BufReader::new(node.stderr.take().unwrap()).lines();
    assert!(log.any(|line| line.unwrap().contains("this node serves")), "it does not start");
    let limits = std::fs::read_to_string(format!("/proc/{}/limits", node.id())).unwrap();
    let files = limits.lines().find_map(|line| line.strip_prefix("Max open files")).unwrap();
    let mut numbers = files.split_whitespace();
    assert_eq!(numbers.next(), numbers.next(), "the soft and the hard limit of {limits}");
    drop(node.stdin.take());
    assert!(node.wait().unwrap().success());
}
