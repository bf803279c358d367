//! Point-in-time views beside writes.

use std::sync::Arc;

use anchorhold_consensus::{PointInTimeView, Replica, ViewError};
use anchorhold_model::{
    Anchor, AnchorId, Command, FeatureMap, KeyRange, OperationId, Outcome, RequestId, ShardId,
    Write,
};

use crate::support::{PATIENCE, TestCluster, anchor, test_config};

async fn run(replica: &Replica, request: u128, write: Write) {
    let operation = OperationId { request_id: RequestId(1 << 64 | request), item: 0 };
    let command = Command { operation, epoch: replica.state().descriptor.epoch, write };
    let outcomes = replica.propose(vec![command], PATIENCE).await.unwrap();
    assert!(!matches!(outcomes[0], Outcome::Rejected(_)), "{outcomes:?}");
}

fn map(seed: u8, bytes: usize) -> FeatureMap {
    FeatureMap::new("test".to_owned(), &vec![seed; bytes])
}

fn set_map(id: AnchorId, map: FeatureMap) -> Write {
    Write::SetFeatureMap { id, map: Some(map), if_version: None }
}

async fn shard_of_40_anchors() -> (TestCluster, Arc<Replica>, Vec<AnchorId>) {
    let cluster = TestCluster::start_with(1, test_config()).await;
    let shard = cluster.create_account("a", Vec::new()).await[0];
    let mut ids = Vec::new();
    for item in 0..40 {
        ids.push(cluster.write(shard, 10 * item).await);
    }
    ids.sort();
    let replica = cluster.nodes[0].host().replica(shard).unwrap();
    (cluster, replica, ids)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_view_shows_its_moment_whatever_is_written_and_ends_at_a_split() {
    let (cluster, replica, ids) = shard_of_40_anchors().await;
    run(&replica, 0, set_map(ids[20], map(1, 9))).await;
    run(&replica, 1, set_map(ids[39], map(2, 9))).await;
    let stored = |id: &AnchorId| Anchor::clone(&replica.anchor(*id).unwrap().unwrap());
    let expected: Vec<Anchor> = ids.iter().map(stored).collect();
    let view = PointInTimeView::open(Arc::clone(&replica), KeyRange::FULL).unwrap();

    run(&replica, 2, set_map(ids[20], map(3, 9))).await;
    run(&replica, 3, set_map(ids[21], map(4, 9))).await;
    for (request, id) in (10..).zip(ids[..15].iter().chain(&ids[38..])) {
        run(&replica, request, Write::Delete { id: *id, if_version: None }).await;
    }
    let (mut read, mut maps, mut next) = (Vec::new(), Vec::new(), Some(view.range().start));
    while let Some(from) = next {
        let item = 5 + 10 * read.len() as u64;
        run(&replica, 100 + u128::from(item), Write::Create(Box::new(anchor(item)))).await;
        let page;
        (page, next) = view.page(from, 7).unwrap();
        assert!(page.len() <= 7);
        assert_eq!(view.page(from, 7).unwrap().0, page, "a retry");
        maps.extend(page.iter().filter_map(|anchor| view.feature_map(anchor.id).unwrap()));
        read.extend(page);
    }
    assert_eq!((read, maps), (expected, vec![map(1, 9), map(2, 9)]));
    assert!(matches!(view.feature_map(ids[0]), Err(ViewError::TooOld)));

    let (host, epoch) = (cluster.nodes[0].host(), replica.state().descriptor.epoch);
    let child = ShardId::new(1, 99);
    host.split(replica.shard_id(), epoch, Some(ids[30].key()), child, PATIENCE).await.unwrap();
    assert!(matches!(view.page(ids[39].key(), 7), Err(ViewError::ShardChanged)));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_view_ends_instead_of_keeping_more_and_more() {
    let (cluster, replica, ids) = shard_of_40_anchors().await;
    // Then a view keeps the maps themselves.
    cluster.keep_maps_inline();
    let large = map(1, 1 << 20);
    for (request, id) in (0..33).zip(&ids) {
        run(&replica, request, set_map(*id, large.clone())).await;
    }
    let view = PointInTimeView::open(Arc::clone(&replica), KeyRange::FULL).unwrap();
    for (request, id) in (100..).zip(&ids) {
        run(&replica, request, Write::Delete { id: *id, if_version: None }).await;
    }
    assert!(matches!(view.page(view.range().start, 7), Err(ViewError::TooOld)));
}
