//! Processes that nobody reads any more: their terminal is closed, their pipe has no reader, or the disk
//! that their log goes to is full. They go on, and end as they would have.

use std::fs::File;
use std::io::{BufRead as _, BufReader, Write as _};
use std::path::Path;
use std::process::{Command, Stdio};

use anchorhold_cluster::{pick_ports, wait_until_ready};
use anchorhold_tests::binary;
use anchorhold_tests::cluster::reserve_nodes;
use anchorhold_tests::wait::LIVENESS_MAX;

/// A node by itself, which ends when its standard input is closed.
fn lone_node(data_dir: &Path, http_address: &str) -> Command {
    let mut command = Command::new(binary::anchorhold().unwrap());
    command.args(["start", "--exit-with-stdin", "--bootstrap=one", "--http-address", http_address]);
    command.args(["--client-address=127.0.0.1:0", "--peer-address=127.0.0.1:0", "--data-dir"]);
    command.arg(data_dir).stdin(Stdio::piped());
    command
}

#[tokio::test]
async fn a_node_whose_log_nobody_reads_any_more_ends_in_order() {
    let _permit = reserve_nodes(1).await;
    let dir = tempfile::tempdir().unwrap();
    let mut node = lone_node(dir.path(), "127.0.0.1:0").stderr(Stdio::piped()).spawn().unwrap();
    let mut log = BufReader::new(node.stderr.take().unwrap()).lines();
    assert!(log.any(|line| line.unwrap().contains("this node serves")), "it does not start");
    drop(log);
    drop(node.stdin.take());
    let ended = node.wait().unwrap();
    assert!(ended.success(), "{ended}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_whose_log_reader_hangs_serves_and_ends_in_order() {
    let _permit = reserve_nodes(1).await;
    let dir = tempfile::tempdir().unwrap();
    let http_address = pick_ports(1).unwrap()[0];
    let (_reader, mut writer) = std::io::pipe().unwrap();
    rustix::io::ioctl_fionbio(&writer, true).unwrap();
    while writer.write(b"\n").is_ok() {}
    rustix::io::ioctl_fionbio(&writer, false).unwrap();
    let mut node = lone_node(dir.path(), &http_address.to_string()).stderr(writer).spawn().unwrap();
    let ready = wait_until_ready(http_address, LIVENESS_MAX).await;
    if ready.is_err() {
        node.kill().unwrap();
    }
    drop(node.stdin.take());
    let ended = node.wait().unwrap();
    assert!(ended.success(), "{ended}: {ready:?}");
}

#[tokio::test(flavor = "multi_thread")]
#[cfg_attr(not(target_os = "linux"), ignore = "needs Linux, for /dev/full")]
async fn a_node_whose_log_finds_no_room_serves() {
    let _permit = reserve_nodes(1).await;
    let dir = tempfile::tempdir().unwrap();
    let http_address = pick_ports(1).unwrap()[0];
    let full = File::options().write(true).open("/dev/full").unwrap();
    let mut node = lone_node(dir.path(), &http_address.to_string()).stderr(full).spawn().unwrap();
    wait_until_ready(http_address, LIVENESS_MAX).await.unwrap();
    drop(node.stdin.take());
    let ended = node.wait().unwrap();
    assert!(ended.success(), "{ended}");
}

#[test]
fn a_command_whose_reader_has_seen_enough_does_not_fail() {
    for line in [["start", "--print-config"], ["completions", "bash"]] {
        let (reader, writer) = std::io::pipe().unwrap();
        drop(reader);
        let mut command = Command::new(binary::anchorhold().unwrap());
        let output = command.args(line).stdout(writer).output().unwrap();
        assert!(output.status.success(), "{line:?}: {output:?}");
    }
}
