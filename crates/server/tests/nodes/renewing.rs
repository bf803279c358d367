//! A state that is written anew while its node serves.

use std::collections::BTreeSet;
use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering};

use anchorhold_proto::v1;

use crate::cluster::{Cluster, eventually, geo};

/// The copies of a node's state by their numbers, and whether each is complete.
fn copies(dir: &Path) -> Vec<(u64, bool)> {
    let entries = std::fs::read_dir(dir.join("state")).unwrap();
    let copies = entries.filter_map(|entry| {
        let path = entry.unwrap().path();
        let number = path.file_name()?.to_str()?.strip_prefix("renewed-")?.parse().ok()?;
        Some((number, path.join("complete").exists()))
    });
    copies.collect()
}

/// The number of the copy that is in use.
fn renewals(dir: &Path) -> u64 {
    let complete = copies(dir).into_iter().filter(|(_, is_complete)| *is_complete);
    complete.map(|(number, _)| number).max().unwrap_or(0)
}

/// The number of the copy that is being written.
fn copy_under_way(dir: &Path) -> Option<u64> {
    copies(dir).into_iter().max().filter(|(_, is_complete)| !is_complete).map(|(number, _)| number)
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow: writes until the state needs a compaction"]
async fn nodes_take_turns_at_writing_their_states_anew() {
    let mut cluster = Cluster::start_with(3, |config| {
        config.disk.renew_interval_s = 1;
        config.disk.renew_bytes_min = 1;
        // The catalog's few rows take most of a second: left to themselves, all would be at it half of the time.
        config.disk.renew_bytes_per_second = 2_000;
    })
    .await;
    let dirs = [0, 1, 2].map(|node| cluster.dir(node));
    let all_have_more = |had: [u64; 3]| dirs.iter().zip(had).all(|(dir, had)| had < renewals(dir));
    // What was begun before all knew each other does not count.
    let had = dirs.map(renewals);
    eventually("each has had a turn", || async { all_have_more(had).then_some(()) }).await;
    let had = dirs.map(renewals);
    eventually("each has had another", || async {
        // Those that were under way at both looks were so at the same time.
        let (first, second) = (dirs.map(copy_under_way), dirs.map(copy_under_way));
        let at_once = first.iter().zip(second).filter(|(one, two)| one.is_some() && *one == two);
        assert!(at_once.count() <= 1, "{first:?}");
        all_have_more(had).then_some(())
    })
    .await;
    cluster.stop_all().await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow: writes until the state needs a compaction"]
async fn a_bloated_state_is_written_anew_and_nobody_notices() {
    let mut cluster = Cluster::start_with(1, |config| {
        config.consensus.checkpoint_interval_ms = 50;
        // An empty state counts as bloated: it is renewed over and over.
        config.disk.renew_interval_s = 1;
        config.disk.renew_bytes_min = 1;
        config.disk.renew_factor = 4;
    })
    .await;
    let key = cluster.account("one", 2).await;
    let mut anchors = cluster.anchors(0, &key);
    let mut expected = BTreeSet::new();
    let mut number = 0.0;
    while renewals(cluster.dir(0)) < 3 {
        number += 1.0;
        let anchor = geo(number % 80.0, number % 170.0, number);
        let request = v1::CreateAnchorRequest { anchor: Some(anchor), ..Default::default() };
        let created = anchors.create_anchor(request).await.unwrap().into_inner().anchor.unwrap();
        if number % 3.0 == 0.0 {
            let request = v1::DeleteAnchorRequest { id: created.id, ..Default::default() };
            anchors.delete_anchor(request).await.unwrap();
        } else {
            expected.insert(created.id);
        }
    }
    for _ in 0..2 {
        let mut anchors = cluster.anchors(0, &key);
        let mut found = BTreeSet::new();
        let mut request = v1::ListAnchorsRequest { page_size: 1_000, ..Default::default() };
        loop {
            let page = anchors.list_anchors(request.clone()).await.unwrap().into_inner();
            found.extend(page.anchors.into_iter().map(|anchor| anchor.id));
            if page.next_page_token.is_empty() {
                break;
            }
            request.page_token = page.next_page_token;
        }
        assert!(found == expected, "{} anchors of {}", found.len(), expected.len());
        cluster.stop(0).await;
        cluster.restart(0).await;
        cluster.wait_healthy().await;
    }
    cluster.stop_all().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_disk_that_is_almost_full_gets_the_room_of_a_bloated_state_back() {
    let is_restart = AtomicBool::new(false);
    let mut cluster = Cluster::start_with(1, move |config| {
        if is_restart.swap(true, Ordering::Relaxed) {
            config.disk.renew_interval_s = 1;
            config.disk.renew_bytes_min = 1;
            // Any disk is almost full by this.
            config.disk.almost_full_bytes = 1 << 60;
        }
    })
    .await;
    cluster.stop(0).await;
    cluster.restart(0).await;
    let dir = cluster.dir(0);
    eventually("the state is renewed", || async { (0 < renewals(dir)).then_some(()) }).await;
    cluster.stop_all().await;
}
