//! Disks that could not take over a lost zone's replicas are reported before it is lost.
//!
//! Not here: the rebuild on disks that are large enough (the scenarios `sized-disks` and `replaced-disk`).

use std::process::Command;

use anchorhold_chaos::driver::{DriverConfig, DriverKind, ProcessDriver};
use anchorhold_cluster::{HttpPort, Topology};
use anchorhold_proto::{admin_v1, v1};
use anchorhold_tests::binary;
use anchorhold_tests::cluster::{channel, reserve_nodes};
use anchorhold_tests::rpc::{Rpc, geo_anchor, request_id};
use anchorhold_tests::wait::until;

use crate::feature_maps::map;

const MAP_BYTES: usize = 800_000;
const UNHEALTHY: i32 = 3;
/// A little more than a scaled-down log keeps once it has been compacted.
const LOG_BYTES_MAX: u64 = 16 << 20;

/// A node compacts its log every 32 MiB or two seconds, which is not scaled down. So a fast writer
/// would fill a small disk with the log's copies of the maps.
async fn wait_for_short_logs(driver: &ProcessDriver) {
    for node in driver.nodes() {
        let port = HttpPort::new(node.http_address, None);
        until("the log is compacted", || async {
            match port.metrics().await.map(|it| it.sum("anchorhold_log_disk_bytes")) {
                Ok(Some(bytes)) if bytes <= LOG_BYTES_MAX => Ok(()),
                other => Err(other),
            }
        })
        .await;
    }
}

/// Each account has one shard, so that the shards are equally large.
async fn store_maps(driver: &ProcessDriver, admin: &Rpc, shards: u32, maps: u64) {
    let mut accounts = Vec::new();
    for number in 0..shards {
        let request = admin_v1::CreateAccountRequest {
            name: format!("maps-{number}"),
            shards: 1,
            request_id: request_id(),
            ..Default::default()
        };
        let account = admin.accounts().create_account(admin.request(request)).await.unwrap();
        accounts.push(admin.with_key(&account.into_inner().api_key));
    }
    for (number, rpc) in (0..maps).zip(accounts.iter().cycle()) {
        wait_for_short_logs(driver).await;
        let create_id = request_id();
        let created = until("an anchor", || rpc.create(geo_anchor(47.0, 8.0, 0.0), &create_id));
        let request = v1::SetFeatureMapRequest {
            id: created.await.anchor.unwrap().id,
            feature_map: Some(map(number, MAP_BYTES)),
            request_id: request_id(),
            ..Default::default()
        };
        until("a map", || async {
            rpc.anchors().set_feature_map(rpc.request(request.clone())).await
        })
        .await;
    }
}

fn names_lacking_bytes(output: &[u8]) -> usize {
    let text = String::from_utf8_lossy(output);
    let sizes = text.split("% full, and lack ").skip(1);
    sizes.filter(|size| size.starts_with(|it: char| it.is_ascii_digit())).count()
}

/// Six nodes pass the check while they are empty, and fail it with so many maps.
async fn check(disk_bytes: u64, shards: u32, maps: u64) {
    let _permit = reserve_nodes(6).await;
    let directory = tempfile::tempdir().unwrap();
    let config = DriverConfig {
        kind: DriverKind::Process,
        binary: binary::anchorhold().unwrap(),
        topology: Topology { disk_bytes: Some(disk_bytes), ..Topology::three_zones(2) },
        directory: directory.path().to_owned(),
        seed: 1,
        // They scale the log down.
        has_hooks: true,
        holds_unsynced: false,
        mutants: Vec::new(),
        node_arguments: vec!["--set=consensus.snapshot_log_bytes=1300000".to_owned()],
    };
    let driver = ProcessDriver::start(config).await.unwrap();
    let access = until("all nodes are listed", || driver.access()).await;
    let run = |line: &str| {
        let mut command = Command::new(binary::anchorhold().unwrap());
        command.args(line.split(' ')).env("ANCHORHOLD_ADMIN_KEY", &access.admin_key);
        command.env("ANCHORHOLD_ENDPOINTS", access.admin_endpoints.join(",")).output().unwrap()
    };
    until("the empty cluster passes", || async {
        let status = run("cluster status --check");
        if status.status.success() { Ok(()) } else { Err(status) }
    })
    .await;

    let admin = Rpc::new(channel(driver.nodes()[0].client_address)).with_key(&access.admin_key);
    store_maps(&driver, &admin, shards, maps).await;

    until("both commands name the bytes that are lacking", || async {
        let (zones, status) = (run("cluster headroom"), run("cluster status --check"));
        let is_told = names_lacking_bytes(&zones.stdout) == 3
            && status.status.code() == Some(UNHEALTHY)
            && names_lacking_bytes(&status.stderr) == 1;
        if is_told { Ok(()) } else { Err((zones, status)) }
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "long: stores 84 large maps on six nodes"]
async fn small_disks_say_what_they_lack_for_a_lost_zone() {
    check(70_000_000, 12, 84).await;
}

/// The sizing guide's 65 GB at 1/200, and 25 MB for the log and the state.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "long: stores 500 large maps on six nodes"]
async fn six_nodes_with_a_third_free_say_what_they_lack_for_a_lost_zone() {
    check(350_000_000, 24, 500).await;
}
