//! Damage on a running node's disk is found before it is needed.

use std::ops::ControlFlow;
use std::sync::Arc;
use std::time::Duration;

use anchorhold_proto::v1;
use anchorhold_server::core::Core;
use anchorhold_server::maintenance::consistency_check::Comparison;
use anchorhold_storage::snapshot::SnapshotHeader;
use anchorhold_storage::{Batch, GroupId};

use crate::cluster::{Cluster, eventually, geo, request_id};
use crate::splitting::core;
use crate::taking_over::{patient, set_paused};

#[tokio::test(flavor = "multi_thread")]
async fn a_damaged_snapshot_file_is_found_told_and_replaced() {
    let mut cluster = Cluster::start_with(1, |config| config.disk.scrub_pause_s = 1).await;
    cluster.account("scrub", 1).await;
    let snapshots = cluster.dir(0).join("snapshots");
    let files = std::fs::read_dir(&snapshots).unwrap();
    let files = files.map(|entry| entry.unwrap().path());
    let files = files.filter(|path| path.extension().is_some_and(|ending| ending == "snap"));
    let path = files.max().expect("the shard's founding file");
    let mut bytes = std::fs::read(&path).unwrap();
    let middle = bytes.len() / 2;
    bytes[middle] ^= 0x40;
    std::fs::write(&path, &bytes).unwrap();
    let said = eventually("the damage is told", || async {
        let problems = cluster.problems().await?;
        problems.into_iter().find(|problem| problem.contains("damaged data"))
    })
    .await;
    assert!(said.contains("snapshot file"), "{said}");
    eventually("the damage is repaired", || async {
        let problems = cluster.problems().await?;
        let is_gone = !problems.iter().any(|problem| problem.contains("damaged data"));
        (is_gone && std::fs::read(&path).map_or(true, |found| found != bytes)).then_some(())
    })
    .await;
    cluster.stop_all().await;
}

/// A round lists the groups once and takes hours to read them all.
#[tokio::test(flavor = "multi_thread")]
async fn a_replica_that_leaves_while_the_disk_is_read_is_no_damage() {
    let mut cluster = Cluster::start_with(1, |config| config.disk.scrub_pause_s = 1).await;
    let core = Arc::clone(cluster.nodes[0].as_ref().unwrap().core());
    // Removed behind the store's back: it is still listed, and gone when its turn comes.
    let group = GroupId { shard: 99, incarnation: 1 };
    let header = SnapshotHeader { format: 1, group, position: None, meta: Vec::new() };
    let file = core.snapshots.create(header).unwrap().finish().unwrap();
    std::fs::remove_file(file.path).unwrap();
    // The first round may have begun before that.
    for _ in 0..2 {
        let unread = vec!["no round has ended since".to_owned()];
        core.damage.lock().clone_from(&unread);
        let found = eventually("a round ends", || async {
            let found = core.damage.lock().clone();
            (found != unread).then_some(found)
        })
        .await;
        assert!(found.is_empty(), "{found:?}");
    }
    cluster.stop_all().await;
}

/// Flips a bit in the first place of a node's log that holds these bytes.
fn spoil_log(dir: &std::path::Path, wanted: &[u8]) {
    for entry in std::fs::read_dir(dir.join("log")).unwrap() {
        let path = entry.unwrap().path();
        let Ok(mut bytes) = std::fs::read(&path) else { continue };
        let found = bytes.windows(wanted.len()).position(|bytes| bytes == wanted);
        if let Some(at) = found {
            bytes[at] ^= 0x40;
            let file = std::fs::OpenOptions::new().write(true).open(&path).unwrap();
            std::os::unix::fs::FileExt::write_all_at(&file, &bytes[at..=at], at as u64).unwrap();
            return;
        }
    }
    panic!("it is not in the log");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_damaged_entry_of_the_log_is_found_told_and_purged() {
    const MARK: &str = "the-entry-that-the-disk-has-spoilt";
    let mut cluster = Cluster::start_with(1, |config| config.disk.scrub_pause_s = 1).await;
    let key = cluster.account("scrub", 1).await;
    let mut anchors = cluster.anchors(0, &key);
    for number in 0..3u8 {
        let tags = vec![if number == 1 { MARK.to_owned() } else { "sound".to_owned() }];
        let anchor = v1::Anchor { tags, ..geo(1.0, f64::from(number), 0.0) };
        let request_id = request_id(100 + u128::from(number));
        let request = v1::CreateAnchorRequest { anchor: Some(anchor), request_id };
        anchors.create_anchor(request).await.unwrap();
    }
    let log = cluster.nodes[0].as_ref().unwrap().core().log.clone();
    spoil_log(cluster.dir(0), MARK.as_bytes());
    let said = eventually("the damage is told", || async {
        let problems = cluster.problems().await?;
        problems.into_iter().find(|problem| problem.contains("damaged data"))
    })
    .await;
    assert!(said.contains("debug log verify"), "{said}");
    eventually("nothing needs the entry any more", || async {
        let problems = cluster.problems().await?;
        let is_told = problems.iter().any(|problem| problem.contains("damaged data"));
        (!is_told && log.damaged_groups().is_empty()).then_some(())
    })
    .await;
    drop(log);
    let listed = anchors.list_anchors(v1::ListAnchorsRequest::default()).await.unwrap();
    assert_eq!(listed.into_inner().anchors.len(), 3);
    // A start reads everything: what was spoilt is gone, and nothing else.
    cluster.stop(0).await;
    cluster.restart(0).await;
    cluster.wait_healthy().await;
    let mut anchors = cluster.anchors(0, &key);
    let listed = anchors.list_anchors(v1::ListAnchorsRequest::default()).await.unwrap();
    assert_eq!(listed.into_inner().anchors.len(), 3);
    cluster.stop_all().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_replica_that_somebody_reads_is_read_once_more_after_that() {
    const PATIENCE: Duration = Duration::from_secs(60);
    let mut cluster = Cluster::start(1).await;
    let key = cluster.account("scrub", 1).await;
    let request = v1::CreateAnchorRequest::from(geo(1.0, 2.0, 0.0));
    cluster.anchors(0, &key).create_anchor(request).await.unwrap();
    let core = Arc::clone(cluster.nodes[0].as_ref().unwrap().core());
    let replica = core.host.replicas().remove(0);
    // One byte per second: it does not come to its end.
    let first = eventually("somebody reads the replica", || async {
        let mut first = Box::pin(replica.digest(None, PATIENCE, 1));
        let is_reading = futures::poll!(first.as_mut()).is_pending();
        is_reading.then_some(first)
    })
    .await;
    let mut second = Box::pin(core.digest(replica.shard_id(), None, PATIENCE, u64::MAX));
    let refused = futures::poll!(second.as_mut());
    assert!(refused.is_pending(), "{refused:?}");
    drop(first);
    assert_eq!(second.await.unwrap().anchors, 1);
    cluster.stop_all().await;
}

/// Who leads thousands of shards would wait for it with each of them.
#[tokio::test(flavor = "multi_thread")]
async fn replicas_are_compared_without_the_nodes_that_have_none() {
    const BUDGET: Duration = Duration::from_secs(60);
    let mut cluster = Cluster::start_with(4, patient).await;
    cluster.account("scrub", 1).await;
    set_paused(&cluster, true).await;
    let shard = eventually("nothing moves any more", || async {
        let catalog = core(&cluster, 0).catalog();
        let shard = catalog.shards.values().next()?.clone();
        (catalog.operators.is_empty() && shard.replicas.len() == 3).then_some(shard)
    })
    .await;
    let has_replica = |node: &usize| shard.replica_on(core(&cluster, *node).place.node).is_some();
    let silent = (0..4).find(|node| !has_replica(node)).unwrap();
    let frozen = cluster.freeze(silent).await;
    eventually("they are compared before the silent node is given up", || async {
        let leads = |core: &Arc<Core>| {
            core.host.replica(shard.shard_id).is_some_and(|replica| replica.is_leader())
        };
        let leader = (0..4).map(|node| core(&cluster, node)).find(leads)?;
        let compared = tokio::select! {
            // Whatever else asks all nodes has begun later, and ends later.
            biased;
            _ = leader.poll() => return None,
            compared = leader.compare_replicas(shard.shard_id, u64::MAX, BUDGET) => compared,
        };
        compared.ok().filter(Comparison::is_equal)
    })
    .await;
    drop(frozen);
    cluster.stop_all().await;
}

/// No checksum shows that: what is left is whole.
#[tokio::test(flavor = "multi_thread")]
async fn a_replica_that_has_lost_a_row_is_found_and_told() {
    const MARK: &str = "the-anchor-that-the-engine-has-lost";
    let mut cluster = Cluster::start_with(3, |config| config.disk.scrub_pause_s = 1).await;
    let key = cluster.account("scrub", 1).await;
    let anchor = Some(v1::Anchor { tags: vec![MARK.to_owned()], ..geo(1.0, 2.0, 0.0) });
    let request = v1::CreateAnchorRequest { anchor, request_id: request_id(1) };
    cluster.anchors(0, &key).create_anchor(request).await.unwrap();
    let state = Arc::clone(&cluster.nodes[2].as_ref().unwrap().core().state);
    let rows = eventually("the anchor is applied", || async {
        let mut rows = Vec::new();
        let scanned = state.scan(&[]..&[u8::MAX], &mut |key, value| {
            if value.windows(MARK.len()).any(|bytes| bytes == MARK.as_bytes()) {
                rows.push((key.to_vec(), None));
            }
            ControlFlow::Continue(())
        });
        scanned.unwrap();
        (!rows.is_empty()).then_some(rows)
    })
    .await;
    state.commit(Batch { rows }).unwrap();
    eventually("the loss is told", || async {
        let problems = cluster.problems().await?;
        problems.into_iter().find(|problem| problem.contains("1 anchors, 0 lie there"))
    })
    .await;
    cluster.stop_all().await;
}
