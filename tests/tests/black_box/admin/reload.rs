//! SIGHUP reloads a node's configuration.

use std::fs::File;
use std::process::Stdio;

use anchorhold_cluster::{http_get, pick_ports};
use anchorhold_tests::cluster::reserve_nodes;
use anchorhold_tests::wait::until;
use rustix::process::{Pid, Signal, kill_process};

use super::User;

const CONFIG: &str = "client_address = '127.0.0.1:0'\npeer_address = '127.0.0.1:0'\n\
                      http_address = '127.0.0.1:0'\nbootstrap = 'one'\nlog_format = 'json'\n";
const KEYS: &str = "[admin_keys.old]\nrole = 'admin'\nfile = 'admin.key'\n";

/// Waits for a line of the log that holds these words.
async fn logged(user: &User, words: &str) -> serde_json::Value {
    until(words, || async {
        let log = user.read("log");
        let line = log.lines().find(|line| line.contains(words));
        line.and_then(|line| serde_json::from_str(line).ok()).ok_or_else(|| log.clone())
    })
    .await
}

#[tokio::test(flavor = "multi_thread")]
async fn sighup_reloads_keys_and_the_log_filter_and_a_bad_file_changes_nothing() {
    let _permit = reserve_nodes(1).await;
    let user = User::new();
    user.write("admin.key", "aha_0123456789abcdef0");
    user.write("backup.key", "aha_0123456789abcdef1");
    user.write("node.toml", &format!("{CONFIG}{KEYS}"));
    let http = pick_ports(1).unwrap()[0];
    let mut command =
        user.command(&format!("start --exit-with-stdin --config node.toml --http-address {http}"));
    let log = File::create(user.path("log")).unwrap();
    let mut node = command.stdin(Stdio::piped()).stderr(log).spawn().unwrap();
    let serves = logged(&user, "this node serves").await;
    let line = |words: &str, key: &str| {
        format!(
            "{words} --endpoint {} --admin-key-file {key}.key",
            serves["client"].as_str().unwrap()
        )
    };
    let reload = |settings: &str| {
        user.write("node.toml", &format!("{CONFIG}{settings}"));
        kill_process(Pid::from_child(&node), Signal::HUP).unwrap();
    };
    let key = user.json(&line("account create a", "admin"))["api_key"].as_str().unwrap().to_owned();
    user.json(&line(&format!("anchor create --lat 1 --lon 2 --api-key {key}"), "admin"));

    reload("[admin_keys]\nnightly = 'aha_hush'");
    logged(&user, "nothing has changed").await;
    user.json(&line("account list", "admin"));
    user.says(&line("account list", "backup"), 1, "CREDENTIAL_INVALID");
    assert!(!user.read("log").contains("a call failed"));
    let check_failing = async |key: &str, is_failing: bool| {
        let status = user.run(&line("cluster status", key), 0).0;
        assert_eq!(status.contains("cannot be reloaded"), is_failing, "{status}");
        let metrics = http_get(http, "/metrics").await.unwrap().body;
        let gauge = format!("\nanchorhold_config_reload_failing {}\n", u8::from(is_failing));
        assert!(metrics.contains(&gauge), "{metrics}");
    };
    check_failing("admin", true).await;

    reload(
        "log_filter = 'info,anchorhold_server::api=debug'\nzone = 'b'\n\
         [admin_keys.nightly]\nrole = 'backup'\nfile = 'backup.key'",
    );
    assert_eq!(logged(&user, "need a restart").await["settings"], "zone");
    assert_eq!(user.json(&line("token show", "backup"))["admin_key_name"], "nightly");
    check_failing("backup", false).await;
    user.json(&line("backup create vault", "backup"));
    user.says(&line("account create b", "backup"), 1, "this key has the role backup");
    user.says(&line("account list", "admin"), 1, "CREDENTIAL_INVALID");
    logged(&user, "a call failed").await;
    assert!(!user.read("log").contains("hush"));
    drop(node.stdin.take());
    assert!(node.wait().unwrap().success());
}
