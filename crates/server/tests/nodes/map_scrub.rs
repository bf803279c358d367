//! The scrub finds damaged feature maps that nobody reads.

use std::fs;
use std::path::{Path, PathBuf};

use anchorhold_consensus::inspect;
use anchorhold_model::{KeyRange, row};
use anchorhold_proto::v1;
use anchorhold_storage::map_store::MapRef;

use crate::cluster::{Cluster, eventually, geo};
use crate::splitting::core;

const MAP_BYTES: usize = 500_000;

async fn store(cluster: &Cluster, key: &str, number: u8) {
    let mut anchors = cluster.anchors(0, key);
    let create = v1::CreateAnchorRequest::from(geo(1.0, f64::from(number), 0.0));
    let id = anchors.create_anchor(create).await.unwrap().into_inner().anchor.unwrap().id;
    let content = vec![number; MAP_BYTES].into();
    let feature_map = Some(v1::FeatureMap { format: "mine".to_owned(), content });
    let set = v1::SetFeatureMapRequest { id, feature_map, ..Default::default() };
    anchors.set_feature_map(set).await.unwrap();
}

/// Zeroes a map's file, and returns its path.
fn damage(data_dir: &Path, file: MapRef) -> PathBuf {
    let path = data_dir.join("maps").join(file.hash.to_string());
    fs::write(&path, vec![0; MAP_BYTES]).unwrap();
    path
}

#[tokio::test(flavor = "multi_thread")]
async fn the_scrub_repairs_a_damaged_map() {
    let mut cluster = Cluster::start_with(3, |config| config.disk.scrub_pause_s = 1).await;
    let key = cluster.account("scrub", 1).await;
    store(&cluster, &key, 1).await;
    let (_, file) = eventually("the map is applied", || async {
        inspect::map_files(&*core(&cluster, 2).state, KeyRange::FULL).unwrap().pop()
    })
    .await;
    let path = damage(cluster.dir(2), file);
    eventually("the file is whole", || async {
        file.matches(&fs::read(&path).ok()?).then_some(())
    })
    .await;
    cluster.stop_all().await;
}

/// At this rate, a round from the beginning would spend 500 s on the first map.
#[tokio::test(flavor = "multi_thread")]
async fn the_scrub_resumes_after_a_restart_and_the_status_names_a_lost_map() {
    let mut cluster = Cluster::start_with(1, |config| {
        config.disk.scrub_pause_s = 1;
        config.disk.scrub_bytes_per_second = 1_000;
    })
    .await;
    let key = cluster.account("scrub", 1).await;
    store(&cluster, &key, 1).await;
    store(&cluster, &key, 2).await;
    let (anchor, file) = inspect::map_files(&*core(&cluster, 0).state, KeyRange::FULL).unwrap()[1];
    // Otherwise the log would write the file again.
    core(&cluster, 0).state.checkpoint().unwrap();
    let path = cluster.dir(0).join("scrub");
    let stored = eventually("the progress is stored", || async { fs::read(&path).ok() }).await;
    cluster.stop(0).await;

    let mut progress: serde_json::Value = serde_json::from_slice(&stored).unwrap();
    // The state's records have the prefix 2.
    progress["next_key"] = [&[2_u8][..], &row::feature_map_key(anchor)[..11]].concat().into();
    fs::write(&path, progress.to_string()).unwrap();
    damage(cluster.dir(0), file);
    cluster.restart(0).await;
    let remedy = format!("--maps-only --id {anchor}");
    eventually("the status names the map", || async {
        cluster.problems().await?.into_iter().find(|problem| problem.contains(&remedy))
    })
    .await;
    cluster.stop_all().await;
}
