//! After a purge, no file of any node holds what was deleted.

use std::path::{Path, PathBuf};

use anchorhold_proto::v1;

use crate::cluster::{Cluster, eventually, geo};
use crate::credentials::own_terms;

/// In the user's subject, notes and maps.
const ERASED: &str = "erased-user-7f3a";
const KEPT: &str = "kept-user-91c2";

fn files_with(directory: &Path, text: &str) -> Vec<PathBuf> {
    let mut found = Vec::new();
    // A running node may remove a file at any moment.
    for path in std::fs::read_dir(directory).into_iter().flatten().flatten().map(|it| it.path()) {
        if path.is_dir() {
            found.extend(files_with(&path, text));
        } else if String::from_utf8_lossy(&std::fs::read(&path).unwrap_or_default()).contains(text)
        {
            found.push(path);
        }
    }
    found
}

pub(crate) fn purged_before_ms(directory: &Path) -> u64 {
    std::fs::read_to_string(directory.join("purged")).map_or(0, |text| text.trim().parse().unwrap())
}

async fn wait_for_a_round(cluster: &Cluster) {
    let now_ms = cluster.nodes[0].as_ref().unwrap().core().clock.wall().0;
    for node in 0..cluster.nodes.len() {
        let is_done =
            || async move { (now_ms < purged_before_ms(cluster.dir(node))).then_some(()) };
        eventually("a round has ended", is_done).await;
    }
}

/// Gives a subject anchors in all shards, with notes and maps.
async fn fill(cluster: &Cluster, key: &str, subject: &str) -> Vec<String> {
    let (token, mut ids) = (cluster.token(key, own_terms(subject)).await.unwrap(), Vec::new());
    for at in 0..5 {
        let properties = [("note".to_owned(), format!("a note of {subject}"))].into();
        let anchor = geo(f64::from(at) * 30.0 - 60.0, f64::from(at) * 70.0 - 140.0, 0.0);
        let id = cluster.put(&token, v1::Anchor { properties, ..anchor }).await.unwrap().id;
        let content = subject.repeat(if at == 0 { 20_000 } else { 10 }).into();
        let feature_map = Some(v1::FeatureMap { format: "mine".to_owned(), content });
        let set = v1::SetFeatureMapRequest { id: id.clone(), feature_map, ..Default::default() };
        cluster.anchors(0, &token).set_feature_map(set).await.unwrap();
        ids.push(id);
    }
    ids
}

#[tokio::test(flavor = "multi_thread")]
async fn after_a_round_no_file_holds_an_erased_users_text_and_the_rest_is_whole() {
    let mut cluster = Cluster::start_with(3, |config| {
        config.disk.purge_interval_s = 2;
        // Also the longest pause of a node that waits for its turn.
        config.disk.renew_interval_s = 1;
    })
    .await;
    let key = cluster.account("app", 2).await;
    let (erased, kept) = (fill(&cluster, &key, ERASED).await, fill(&cluster, &key, KEPT).await);
    // Now it is in the snapshots too.
    wait_for_a_round(&cluster).await;
    assert!(
        (0..3).all(|node| !files_with(&cluster.dir(node).join("snapshots"), ERASED).is_empty())
    );

    let delete = v1::BatchDeleteAnchorsRequest::from(erased.clone());
    cluster.anchors(0, &key).batch_delete_anchors(delete).await.unwrap();
    for node in 0..3 {
        // A linearizable read returns once this node has applied the deletes.
        let get = v1::BatchGetAnchorsRequest::from(erased.clone());
        cluster.anchors(node, &key).batch_get_anchors(get).await.unwrap();
    }
    wait_for_a_round(&cluster).await;
    cluster.stop_all().await;
    for node in 0..3 {
        assert_eq!(files_with(cluster.dir(node), ERASED), Vec::<PathBuf>::new());
    }

    for node in 0..3 {
        cluster.restart(node).await;
    }
    cluster.wait_healthy().await;
    for (node, id) in (0..3).cycle().zip(&kept) {
        let get = v1::GetFeatureMapRequest::from(id.as_str());
        let map = cluster.anchors(node, &key).get_feature_map(get).await.unwrap().into_inner();
        assert!(map.feature_map.unwrap().content.starts_with(KEPT.as_bytes()));
    }
    let listed = cluster.anchors(1, &key).list_anchors(v1::ListAnchorsRequest::default()).await;
    assert_eq!(listed.unwrap().into_inner().anchors.len(), kept.len());
    cluster.stop_all().await;
}
