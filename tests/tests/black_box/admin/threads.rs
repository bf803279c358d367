//! A node outlasts a moment in which the system gives it no thread.

use std::fs;
use std::os::unix::fs::PermissionsExt as _;
use std::os::unix::process::CommandExt as _;
use std::process::{Command, Stdio};
use std::time::Duration;

use anchorhold_cluster::{http_get, pick_ports};
use anchorhold_tests::binary;
use anchorhold_tests::cluster::reserve_nodes;
use anchorhold_tests::wait::until;

/// The limit does not bind root.
const NOBODY: u32 = 65_534;
/// An idle node wants several new threads in this time.
const REFUSAL_TIME: Duration = Duration::from_secs(3);

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs Linux"]
async fn a_node_outlasts_a_moment_without_new_threads() {
    let _permit = reserve_nodes(1).await;
    let directory = tempfile::tempdir().unwrap();
    fs::set_permissions(&directory, fs::Permissions::from_mode(0o777)).unwrap();
    // That user may not reach the build directory.
    let (built, program) = (binary::anchorhold().unwrap(), directory.path().join("anchorhold"));
    if fs::hard_link(&built, &program).is_err() {
        assert!(Command::new("cp").arg(&built).arg(&program).status().unwrap().success());
    }
    let command = |program: &str, line: &str| {
        let mut command = Command::new(program);
        command.args(line.split(' ')).current_dir(&directory);
        if rustix::process::geteuid().is_root() {
            command.uid(NOBODY).gid(NOBODY);
        }
        command
    };
    let http = pick_ports(1).unwrap()[0];
    let line = format!(
        "start --exit-with-stdin --bootstrap one --set disk.ballast_bytes=0 \
         --client-address 127.0.0.1:0 --peer-address 127.0.0.1:0 --http-address {http}"
    );
    let mut start = command(program.to_str().unwrap(), &line);
    let mut node = start.env_clear().stdin(Stdio::piped()).stderr(Stdio::null()).spawn().unwrap();
    let is_ready = || async {
        let status = http_get(http, "/readyz").await.map(|it| it.status).ok();
        if status == Some(200) { Ok(()) } else { Err(status) }
    };
    until("the node is ready", is_ready).await;

    let pid = node.id();
    let set_limit = |soft: &str| {
        command("prlimit", &format!("--pid {pid} --nproc={soft}:")).status().unwrap().success()
    };
    assert!(set_limit("1"));
    tokio::time::sleep(REFUSAL_TIME).await;
    assert_eq!(node.try_wait().unwrap(), None);
    let usual = rustix::process::getrlimit(rustix::process::Resource::Nproc).current;
    assert!(set_limit(&usual.map_or("unlimited".to_owned(), |it| it.to_string())));
    until("the node is ready again", is_ready).await;
    // It closes the standard input.
    assert_eq!(node.wait().unwrap().code(), Some(0));
}
