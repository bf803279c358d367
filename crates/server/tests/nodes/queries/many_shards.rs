//! Queries whose shards are confirmed at once, and asked for few anchors at first.

use anchorhold_consensus::{ReadLevel, Replica, SharedBarrier};
use anchorhold_proto::convert::{time_from_wire, time_to_wire};
use tonic::{Request, Status};

use super::*;
use crate::cluster::eventually;
use crate::merging::by_hand;
use crate::network::Network;

/// For a call that must fail.
const SHORT: Duration = Duration::from_millis(400);
const LONG: Duration = Duration::from_secs(30);

fn listing(expression: &str, order_by: &str, page_size: u32) -> v1::ListAnchorsRequest {
    let (filter, order_by) = (matching(expression), order_by.to_owned());
    v1::ListAnchorsRequest { filter, order_by, page_size, ..Default::default() }
}

fn within<T>(timeout: Duration, message: T) -> Request<T> {
    let mut request = Request::new(message);
    request.set_timeout(timeout);
    request
}

fn ids(anchors: &[v1::Anchor]) -> Vec<String> {
    anchors.iter().map(|it| it.id.clone()).collect()
}

/// An anchor in each shard.
fn everywhere(cluster: &Cluster) -> Vec<v1::Anchor> {
    cluster
        .points_in_all_shards()
        .into_values()
        .map(|(north, east)| geo(north, east, 0.0))
        .collect()
}

/// The ids of each page.
async fn pages(
    cluster: &Cluster,
    (node, key): (usize, &str),
    mut request: v1::ListAnchorsRequest,
    timeout: Duration,
) -> Result<Vec<Vec<String>>, Status> {
    let (mut client, mut pages) = (cluster.anchors(node, key), Vec::new());
    while pages.is_empty() || !request.page_token.is_empty() {
        let page = client.list_anchors(within(timeout, request.clone())).await?.into_inner();
        pages.push(ids(&page.anchors));
        request.page_token = page.next_page_token;
    }
    Ok(pages)
}

/// Whether a listing, one with a filter, an order and a count of all shards succeed at node 0.
async fn successes(cluster: &Cluster, key: &str, timeout: Duration) -> [bool; 4] {
    let list = async |expression, order_by| {
        pages(cluster, (0, key), listing(expression, order_by, 100), timeout).await.is_ok()
    };
    let mut client = cluster.anchors(0, key);
    let count = client.count_anchors(within(timeout, v1::CountAnchorsRequest::default()));
    let (plain, filtered, ordered, counted) =
        tokio::join!(list("", ""), list("NOT tags:*", ""), list("", "create_time desc"), count);
    [plain, filtered, ordered, counted.is_ok()]
}

#[tokio::test(flavor = "multi_thread")]
async fn pages_in_an_order_are_full_and_exact_however_the_shards_share_the_anchors() {
    // With four nodes, each forwards some requests.
    let mut cluster = Cluster::start_with(4, by_hand).await;
    let key = cluster.account("one", 6).await;
    let (spread, mut rows) = (everywhere(&cluster), Vec::new());
    // The oldest lie in runs of one shard each, the next in all shards, and the newest in one.
    let runs = spread.iter().map(|it| vec![it.clone(); 8]);
    for mut batch in runs.chain(vec![spread.clone(); 4]).chain([vec![spread[2].clone(); 28]]) {
        batch.iter_mut().step_by(5).for_each(|it| it.tags.push("rare".to_owned()));
        rows.extend(create(&cluster, &key, batch).await);
    }
    let core = core(&cluster, 0);
    let fullest = *cluster.points_in_all_shards().keys().nth(2).unwrap();
    for (node, (order_by, sign)) in
        [("create_time desc", -1), ("update_time", 1)].into_iter().enumerate()
    {
        let time = |it: &v1::Anchor| i128::from(time_from_wire(it.create_time.unwrap()).unwrap().0);
        rows.sort_by_key(|it| (sign * time(it), it.id.clone()));
        let rare = Vec::from_iter(rows.iter().filter(|it| !it.tags.is_empty()).cloned());
        for (expression, expected) in [("", ids(&rows)), ("tags:*", ids(&rare))] {
            for size in [3, 11, 20, 100] {
                let found =
                    pages(&cluster, (node, &key), listing(expression, order_by, size), LONG);
                let expected = Vec::from_iter(expected.chunks(size as usize));
                assert_eq!(found.await.unwrap(), expected, "{order_by} {expression} {size}");
            }
        }
    }

    let split = eventually("the shard is split", || async {
        core.split_shard(fullest, None, None, &core.deadline(LONG)).await.ok().map(drop)
    });
    let list = async {
        loop {
            let found = pages(&cluster, (0, &key), listing("", "update_time", 20), LONG).await;
            assert_eq!(found.unwrap().concat(), ids(&rows));
            if 6 < core.routes.table().iter().count() {
                break;
            }
        }
    };
    tokio::join!(split, list);
    drop(core);
    cluster.stop_all().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_page_lists_an_anchor_once_that_is_updated_between_two_requests_to_its_shard() {
    let mut cluster = Cluster::start(1).await;
    let key = cluster.account("one", 12).await;
    let mut expected = ids(&create(&cluster, &key, vec![geo(47.0, 8.0, 0.0); 10]).await);
    expected.sort();
    let update = async {
        for id in expected.iter().cycle().take(100) {
            let anchor = v1::Anchor { id: id.clone(), quality: Some(0.5), ..Default::default() };
            let request = v1::UpdateAnchorRequest::from(anchor);
            cluster.anchors(0, &key).update_anchor(request).await.unwrap();
        }
    };
    let list = async {
        for order_by in ["update_time", "update_time desc"].into_iter().cycle() {
            let mut found =
                pages(&cluster, (0, &key), listing("", order_by, 20), LONG).await.unwrap();
            found[0].sort();
            assert_eq!(found, [&expected[..]], "{order_by}");
        }
    };
    tokio::select! {
        () = update => {}
        () = list => {}
    }
    cluster.stop_all().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn an_order_at_any_replica_leaves_out_what_has_just_expired() {
    let mut cluster = Cluster::start(3).await;
    let key = cluster.account("one", 1).await;
    for node in 0..3 {
        let now = |node| time_to_wire(core(&cluster, node).host.common_wall());
        let mut soon = now(node);
        soon.seconds += 900;
        create(&cluster, &key, vec![v1::Anchor { expire_time: Some(soon), ..geo(1.0, 2.0, 0.0) }])
            .await;
        cluster.pass(Duration::from_secs(901));
        eventually("the nodes agree on the new time", || async {
            (0..3).all(|node| soon.seconds < now(node).seconds).then_some(())
        })
        .await;
        let found = pages(&cluster, (node, &key), listing("", "create_time", 20), LONG).await;
        assert_eq!(found.unwrap().concat(), [""; 0]);
    }
    cluster.stop_all().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_without_a_quorum_answers_no_query_and_a_barrier_serves_its_own_replica_only() {
    let mut cluster = Cluster::start(3).await;
    let key = cluster.account("one", 3).await;
    let network = Network::insert(&mut cluster).await;
    create(&cluster, &key, everywhere(&cluster)).await;
    assert_eq!(successes(&cluster, &key, LONG).await, [true; 4]);
    let replicas = core(&cluster, 0).host.replicas();
    let reads = async |replica: &Replica, barrier: &SharedBarrier, timeout| {
        let level = ReadLevel::Linearizable;
        replica.read_barrier_within(level, timeout, timeout, Some(barrier)).await.is_ok()
    };
    let earlier = SharedBarrier::begin(&replicas[0]);
    assert!(reads(&replicas[0], &earlier, LONG).await);

    network.cut(&[(0, 1), (0, 2)]);
    let later = Vec::from_iter(replicas.iter().map(SharedBarrier::begin));
    assert_eq!(successes(&cluster, &key, SHORT).await, [false; 4]);
    for (replica, barrier) in replicas.iter().zip(&later) {
        assert!(!reads(replica, barrier, SHORT).await);
    }
    assert!(reads(&replicas[0], &earlier, SHORT).await, "its call arrived before the cut");
    assert!(!reads(&replicas[1], &earlier, SHORT).await);
    earlier.reset();
    assert!(!reads(&replicas[0], &earlier, SHORT).await);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_shard_without_a_quorum_fails_only_the_pages_that_need_it() {
    // Node 0 has a replica of every shard.
    let mut cluster = Cluster::start_in_zones(&[0, 1, 1, 2, 2], by_hand).await;
    let key = cluster.account("one", 6).await;
    let mut all = ids(&create(&cluster, &key, vec![everywhere(&cluster); 2].concat()).await);
    all.sort();
    assert_eq!(successes(&cluster, &key, LONG).await, [true; 4]);
    let table = core(&cluster, 0).routes.table();
    let others = Vec::from_iter(table.iter().map(|shard| {
        let has_replica =
            |node: &usize| shard.replica_on(core(&cluster, *node).place.node).is_some();
        Vec::from_iter((1..5).filter(has_replica))
    }));
    let lost = others.iter().find(|nodes| **nodes != others[0]).unwrap();
    let frozen = (cluster.freeze(lost[0]).await, cluster.freeze(lost[1]).await);

    let first = cluster.anchors(0, &key).list_anchors(listing("NOT tags:*", "", 1)).await;
    assert_eq!(ids(&first.unwrap().into_inner().anchors), all[..1]);
    assert_eq!(successes(&cluster, &key, SHORT).await, [false; 4]);
    drop(frozen);
    cluster.stop_all().await;
}
