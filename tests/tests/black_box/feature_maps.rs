//! Feature maps: as durable and as equal on all nodes as their anchors, and gone with them.

use std::path::Path;
use std::time::Duration;

use anchorhold_proto::failure::METADATA_CURRENT_ETAG;
use anchorhold_proto::failure::ReceivedFailure;
use anchorhold_proto::{Reason, reason_of, v1};
use anchorhold_tests::cluster::{TestCluster, shared};
use anchorhold_tests::rpc::{Rpc, bounded, geo_anchor, linearizable, local, request_id};
use anchorhold_tests::wait::until;
use bytes::Bytes;
use tonic::Status;

/// The largest map that there may be.
const LARGEST: usize = 1 << 20;

/// The log keeps 5 entries behind a snapshot.
const SHORT_LOG: &str = "[consensus]\nsnapshot_entries = 20\nsnapshot_entries_kept = 5\n\
                         checkpoint_interval_ms = 200\n";

pub(crate) fn map(seed: u64, bytes: usize) -> v1::FeatureMap {
    let mut state = 2 * seed + 1;
    let mut next = || {
        state = state.wrapping_mul(0x5851_f42d_4c95_7f2d).wrapping_add(0x1405_7b7e_f767_814f);
        state.to_be_bytes()[0]
    };
    let content = (0..bytes).map(|_| next()).collect::<Vec<u8>>().into();
    v1::FeatureMap { format: "test/1".to_owned(), content }
}

async fn create(rpc: &Rpc) -> v1::Anchor {
    let created = rpc.create(geo_anchor(47.0, 8.0, 0.0), &request_id()).await;
    created.unwrap().anchor.unwrap()
}

async fn set(
    rpc: &Rpc,
    id: &str,
    feature_map: v1::FeatureMap,
    etag: &str,
) -> Result<v1::Anchor, Status> {
    let (id, etag, feature_map) = (id.to_owned(), etag.to_owned(), Some(feature_map));
    let message = v1::SetFeatureMapRequest {
        id,
        feature_map,
        etag,
        request_id: request_id(),
        ..Default::default()
    };
    let reply = rpc.anchors().set_feature_map(rpc.request(message)).await?;
    Ok(reply.into_inner().anchor.unwrap_or_default())
}

pub(crate) async fn get(
    rpc: &Rpc,
    id: &str,
    read: v1::ReadOptions,
) -> Result<v1::GetFeatureMapResponse, Status> {
    let message = v1::GetFeatureMapRequest { id: id.to_owned(), read: Some(read) };
    Ok(rpc.anchors().get_feature_map(rpc.request(message)).await?.into_inner())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_feature_map_is_a_part_of_its_anchor_with_a_call_of_its_own() {
    let cluster = shared().await;
    let account = cluster.account(2).await.unwrap();
    let rpc = |index| cluster.account_rpc(index, &account);
    let anchor = create(&rpc(0)).await;
    let none = get(&rpc(1), &anchor.id, linearizable()).await.unwrap_err();
    assert_eq!(reason_of(&none), Some(Reason::FeatureMapNotFound));
    let largest = map(1, LARGEST);
    let changed = set(&rpc(1), &anchor.id, largest.clone(), &anchor.etag).await.unwrap();
    let summary = changed.feature_map.clone().unwrap();
    assert_eq!((summary.format.as_str(), summary.size_bytes), ("test/1", 1 << 20));
    assert_eq!(summary.sha256.len(), 32);
    for index in 0..3 {
        let found = get(&rpc(index), &anchor.id, linearizable()).await.unwrap();
        assert!(found.feature_map.as_ref() == Some(&largest) && found.etag == changed.etag);
        let read = bounded(Duration::from_secs(10), found.session_token);
        let found = get(&rpc(index), &anchor.id, read).await.unwrap();
        assert!(found.feature_map.as_ref() == Some(&largest));
        // Those who look at the anchor see that there is one.
        let seen = rpc(index).get(&anchor.id, linearizable()).await.unwrap().anchor.unwrap();
        assert_eq!(seen, changed);
    }
    let stale = set(&rpc(2), &anchor.id, map(2, 9), &anchor.etag).await.unwrap_err();
    assert_eq!(reason_of(&stale), Some(Reason::EtagMismatch));
    assert_eq!(ReceivedFailure::of_status(&stale).metadata[METADATA_CURRENT_ETAG], changed.etag);
    let too_large = set(&rpc(2), &anchor.id, map(2, LARGEST + 1), "").await.unwrap_err();
    assert_eq!(reason_of(&too_large), Some(Reason::FeatureMapTooLarge));
    let message = v1::DeleteFeatureMapRequest {
        id: anchor.id.clone(),
        etag: changed.etag,
        request_id: request_id(),
    };
    for _ in 0..2 {
        let rpc = rpc(2);
        let reply = rpc.anchors().delete_feature_map(rpc.request(message.clone())).await.unwrap();
        assert_eq!(reply.into_inner().anchor.unwrap().feature_map, None, "a retry, too");
    }
    let gone = get(&rpc(0), &anchor.id, linearizable()).await.unwrap_err();
    assert_eq!(reason_of(&gone), Some(Reason::FeatureMapNotFound));
    rpc(0).get(&anchor.id, linearizable()).await.unwrap();
}

/// Files of feature maps that a node keeps.
fn files(data_dir: &Path) -> usize {
    std::fs::read_dir(data_dir.join("maps")).unwrap().count()
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow: kills nodes of its own cluster"]
async fn feature_maps_survive_kills_travel_in_snapshots_and_leave_no_file_behind() {
    let mut cluster = TestCluster::start(SHORT_LOG).await.unwrap();
    let account = cluster.account(1).await.unwrap();
    let mut kept = Vec::new();
    for (seed, bytes) in [(0, LARGEST), (1, 700_000), (2, 17_000)] {
        let rpc = cluster.account_rpc(0, &account);
        let (anchor, map) = (create(&rpc).await, map(seed, bytes));
        set(&rpc, &anchor.id, map.clone(), "").await.unwrap();
        kept.push((anchor.id, map));
    }
    for index in 0..3 {
        cluster.kill(index).unwrap();
    }
    for index in 0..3 {
        cluster.restart(index).unwrap();
    }
    cluster.wait_ready(&[0, 1, 2]).await.unwrap();
    // One is away for longer than the log is, and has lost what it had of the state.
    cluster.kill(2).unwrap();
    std::fs::remove_dir_all(cluster.nodes()[2].data_dir.join("state")).unwrap();
    let rpc = cluster.account_rpc(0, &account);
    for seed in 3..6 {
        // A leader may have been killed.
        let name = request_id();
        let anchor = until("a write", || rpc.create(geo_anchor(47.0, 8.0, 0.0), &name)).await;
        let (id, map) = (anchor.anchor.unwrap().id, map(seed, 100_000));
        set(&rpc, &id, map.clone(), "").await.unwrap();
        kept.push((id, map));
    }
    for _ in 0..60 {
        create(&rpc).await;
    }
    cluster.restart(2).unwrap();
    cluster.wait_ready(&[2]).await.unwrap();
    for index in 0..3 {
        let rpc = cluster.account_rpc(index, &account);
        for (id, map) in &kept {
            until("each node has every map itself", || async {
                let found = get(&rpc, id, local(Bytes::new())).await?;
                let is_equal = found.feature_map.as_ref() == Some(map);
                if is_equal { Ok(()) } else { Err(Status::internal("another map")) }
            })
            .await;
        }
    }
    let dirs: Vec<_> = cluster.nodes().iter().map(|node| node.data_dir.clone()).collect();
    let have = async |expected: usize| {
        let counts: Vec<usize> = dirs.iter().map(|dir| files(dir)).collect();
        if counts == [expected; 3] { Ok(()) } else { Err(format!("{counts:?} files")) }
    };
    until("each node has a file for each map", || have(kept.len())).await;
    for (id, _) in &kept {
        rpc.delete(id, "", &request_id()).await.unwrap();
    }
    until("the files go with the anchors", || have(0)).await;
}
