//! A damaged file of a feature map ends no node, and costs at most that map.

use std::fs;
use std::path::{Path, PathBuf};

use anchorhold_client::Client;
use anchorhold_proto::v1;
use anchorhold_tests::cluster::TestCluster;
use anchorhold_tests::rpc::local;
use anchorhold_tests::wait::{LIVENESS_MAX, until};
use bytes::Bytes;
use tonic::Code;

use crate::commands::Shell;
use crate::faults::client;
use crate::feature_maps::{get, map};
use crate::growth::{one_node, purge, restart, store};
use crate::purge::files;
use crate::split::place;

/// Enough for a file of its own.
const MAP_BYTES: usize = 20_000;

struct StoredMap {
    id: String,
    map: v1::FeatureMap,
}

impl StoredMap {
    async fn new(client: &Client, seed: u32) -> Self {
        let map = map(u64::from(seed), MAP_BYTES);
        Self { id: store(client, place(seed), map.clone()).await, map }
    }

    /// Waits until a node has a file with all bytes of the map.
    async fn file(&self, data_dir: &Path) -> PathBuf {
        let is_whole = |path: &PathBuf| {
            let bytes = fs::read(path).unwrap_or_default();
            path.file_name().is_some_and(|name| name.len() == 64)
                && bytes.windows(MAP_BYTES).any(|part| self.map.content[..] == *part)
        };
        until("the map has a whole file", || {
            let found = files(&data_dir.join("maps")).into_iter().find(is_whole);
            std::future::ready(found.ok_or("no such file"))
        })
        .await
    }

    async fn assert_readable(&self, client: &Client) {
        let found = client.get_feature_map(self.id.as_str()).await.unwrap();
        assert!(found.feature_map.as_ref() == Some(&self.map), "{} has another map", self.id);
    }

    async fn assert_lost(&self, client: &Client) {
        let error = client.get_feature_map(self.id.as_str()).await.map(drop).unwrap_err();
        assert_eq!(error.code(), Code::DataLoss, "{error}");
        assert!(error.message().contains("restore"), "{error}");
    }
}

fn flip_a_bit(path: &Path) {
    let mut bytes = fs::read(path).unwrap();
    bytes[MAP_BYTES / 2] ^= 1;
    fs::write(path, bytes).unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn a_damaged_or_missing_map_is_fetched_from_another_replica() {
    let cluster = TestCluster::start("").await.unwrap();
    let account = cluster.account(1).await.unwrap();
    let client = client(&cluster, &account).await.with_deadline(LIVENESS_MAX);
    let processes = cluster.process_ids().unwrap();
    let mut maps = Vec::new();
    for seed in 0..6 {
        maps.push(StoredMap::new(&client, seed).await);
    }
    // Each node has both kinds of damage, so the leader has them too.
    for (number, stored) in maps.iter().enumerate() {
        let file = stored.file(&cluster.nodes()[number % 3].data_dir).await;
        if number < 3 {
            flip_a_bit(&file);
        } else {
            fs::remove_file(file).unwrap();
        }
    }
    for (number, stored) in maps.iter().enumerate() {
        stored.assert_readable(&client).await;
        let rpc = cluster.account_rpc(number % 3, &account);
        let found = until("a local read", || get(&rpc, &stored.id, local(Bytes::new()))).await;
        assert!(found.feature_map.as_ref() == Some(&stored.map), "damaged bytes were served");
    }
    for (number, stored) in maps.iter().enumerate() {
        stored.file(&cluster.nodes()[number % 3].data_dir).await;
    }
    assert_eq!(cluster.process_ids().unwrap(), processes);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_single_node_loses_only_the_damaged_map_until_it_is_uploaded_again() {
    let mut cluster = one_node().await;
    let (account, dir) = (cluster.account(1).await.unwrap(), cluster.nodes()[0].data_dir.clone());
    let client = client(&cluster, &account).await.with_deadline(LIVENESS_MAX);
    let damaged = StoredMap::new(&client, 1).await;
    let (kept, twin) = (StoredMap::new(&client, 2).await, StoredMap::new(&client, 2).await);
    client.delete_anchor(twin.id.as_str()).await.unwrap();
    kept.assert_readable(&client).await;
    // After the purge the log has no copy of a map, and after the restart no cache has one.
    purge(&mut cluster).await;
    restart(&mut cluster, 0).await;
    kept.assert_readable(&client).await;

    flip_a_bit(&damaged.file(&dir).await);
    damaged.assert_lost(&client).await;
    kept.assert_readable(&client).await;
    let later = StoredMap::new(&client, 3).await;

    cluster.kill(0).unwrap();
    fs::remove_dir_all(dir.join("state")).unwrap();
    cluster.restart(0).unwrap();
    cluster.wait_ready(&[0]).await.unwrap();
    damaged.assert_lost(&client).await;
    for stored in [kept, later, StoredMap::new(&client, 4).await] {
        stored.assert_readable(&client).await;
    }

    let (id, feature_map) = (damaged.id.clone(), Some(damaged.map.clone()));
    let upload = v1::SetFeatureMapRequest { id, feature_map, ..Default::default() };
    client.set_feature_map(upload).await.unwrap();
    damaged.assert_readable(&client).await;
    damaged.file(&dir).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow: restarts a node and takes two backups"]
async fn a_lost_map_fails_verification_stops_no_backup_and_is_restored_alone() {
    const DAMAGED: i32 = 7;
    let mut cluster = one_node().await;
    let (account, dir) = (cluster.account(1).await.unwrap(), cluster.nodes()[0].data_dir.clone());
    let client = client(&cluster, &account).await.with_deadline(LIVENESS_MAX);
    let (lost, kept) = (StoredMap::new(&client, 1).await, StoredMap::new(&client, 2).await);
    let shell = Shell::new(&cluster, &account);
    let backups = [(); 2].map(|()| tempfile::tempdir().unwrap());
    let [before, after] = backups.each_ref().map(|it| it.path().to_str().unwrap());
    shell.json(&["backup", "create", before]);
    purge(&mut cluster).await;
    restart(&mut cluster, 0).await;
    lost.assert_readable(&client).await;

    cluster.kill(0).unwrap();
    flip_a_bit(&lost.file(&dir).await);
    let offline = ["debug", "state", "verify", "--data-dir", dir.to_str().unwrap()];
    shell.fails(&offline, DAMAGED, &lost.id);
    cluster.restart(0).unwrap();
    cluster.wait_ready(&[0]).await.unwrap();
    lost.assert_lost(&client).await;
    let online = ["debug", "state", "verify", "--node", "1"];
    shell.fails(&online, DAMAGED, "feature map");

    shell.json(&["backup", "create", after]);
    assert_eq!(files(&Path::new(after).join("maps")).len(), 1);
    shell.json(&["backup", "restore", before, "--maps-only", "--id", &lost.id]);
    lost.assert_readable(&client).await;
    kept.assert_readable(&client).await;
    shell.json(&online);
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow: restarts a node, exports and restores"]
async fn lost_maps_cost_an_export_only_themselves_and_are_repaired_without_their_ids() {
    const CONFLICT: i32 = 5;
    const DAMAGED: i32 = 7;
    let mut cluster = one_node().await;
    let (account, dir) = (cluster.account(2).await.unwrap(), cluster.nodes()[0].data_dir.clone());
    let client = client(&cluster, &account).await.with_deadline(LIVENESS_MAX);
    let (shell, files) = (Shell::new(&cluster, &account), tempfile::tempdir().unwrap());
    let [store, rows, maps] =
        ["store", "all.ndjson", "maps"].map(|it| files.path().join(it).display().to_string());
    // More than one batch of the repair in at least one of the two shards.
    let mut saved = Vec::new();
    for seed in 0..130 {
        saved.push(StoredMap::new(&client, seed).await);
    }
    shell.json(&["backup", "create", &store]);
    let unsaved = StoredMap::new(&client, 130).await;
    purge(&mut cluster).await;
    restart(&mut cluster, 0).await;
    saved[0].assert_readable(&client).await;
    cluster.kill(0).unwrap();
    let (lost, intact) = saved.split_at(70);
    flip_a_bit(&unsaved.file(&dir).await);
    for stored in lost {
        fs::remove_file(stored.file(&dir).await).unwrap();
    }
    cluster.restart(0).unwrap();
    cluster.wait_ready(&[0]).await.unwrap();

    let export = ["export", &rows, "--feature-maps", &maps];
    shell.fails(&export, DAMAGED, &format!("{}: its feature map is lost", unsaved.id));
    let written = fs::read_to_string(&rows).unwrap();
    assert_eq!((written.lines().count(), written.matches("feature_map").count()), (131, 60));
    shell.json(&["import", &rows, "--feature-maps", &maps, "--keep-ids", "--dry-run"]);

    let before = shell.json(&["anchor", "get", &intact[0].id]);
    let repair = ["backup", "restore", &store, "--account", &account.name, "--maps-only"];
    shell.fails(&[&repair[..], &["--dry-run"]].concat(), CONFLICT, &unsaved.id);
    lost[0].assert_lost(&client).await;
    let output = shell.command(&repair).output().unwrap();
    assert_eq!(output.status.code(), Some(CONFLICT), "{output:?}");
    let report: serde_json::Value = serde_json::from_slice(&output.stdout).unwrap();
    let counts = ["overwritten", "unchanged", "kept"].map(|it| report["accounts"][0][it].clone());
    assert_eq!(counts, [70, 60, 1]);
    for stored in &saved {
        stored.assert_readable(&client).await;
    }
    assert_eq!(shell.json(&["anchor", "get", &intact[0].id]), before);
    client.delete_anchor(unsaved.id.as_str()).await.unwrap();
    assert_eq!(shell.json(&repair)["accounts"][0]["unchanged"], 130);
    assert_eq!(shell.json(&export)["feature_maps"], 130);

    // A repair brings back no account that was deleted.
    shell.json(&["account", "delete", &account.name, "--yes"]);
    shell.fails(&repair, CONFLICT, "without --maps-only");
}
