//! Expressions, orders and counts.

mod expressions;
mod many_shards;
mod plain_scan;
mod shapes;

use std::time::Duration;

use anchorhold_model::{Key, KeyRange};
use anchorhold_proto::admin_v1::FinalizeClusterRequest;
use anchorhold_proto::admin_v1::cluster_service_client::ClusterServiceClient;
use anchorhold_proto::convert::FilterSpec;
use anchorhold_proto::query::Grouping;
use anchorhold_proto::{Reason, v1};
use anchorhold_server::protocol::{Level, ListQuery, Read, ShardCall, ShardReply, ShardRequest};

use crate::cluster::{ADMIN_KEY, Cluster, geo};
use crate::credentials::reason;
use crate::splitting::core;

pub(crate) fn matching(expression: &str) -> Option<v1::Filter> {
    Some(v1::Filter { expression: expression.to_owned(), ..Default::default() })
}

async fn create(cluster: &Cluster, key: &str, anchors: Vec<v1::Anchor>) -> Vec<v1::Anchor> {
    let mut created = Vec::new();
    for batch in anchors.chunks(500) {
        let request = v1::BatchCreateAnchorsRequest::from(batch.to_vec());
        let response = cluster.anchors(0, key).batch_create_anchors(request).await.unwrap();
        for item in response.into_inner().results {
            let Some(v1::batch_create_anchors_result::Result::Anchor(anchor)) = item.result else {
                panic!("{item:?}");
            };
            created.push(anchor);
        }
    }
    created
}

fn in_a_line(count: u32) -> Vec<v1::Anchor> {
    (0..count).map(|at| geo(f64::from(at) / 1e3, 8.0, 0.0)).collect()
}

#[tokio::test(flavor = "multi_thread")]
async fn bad_queries_are_refused() {
    let mut cluster = Cluster::start(1).await;
    let key = cluster.account("one", 1).await;
    create(&cluster, &key, in_a_line(2)).await;
    let list = |expression, order_by: &str| v1::ListAnchorsRequest {
        filter: matching(expression),
        order_by: order_by.to_owned(),
        page_size: 1,
        ..Default::default()
    };
    let count = |group_by: &str, tile_zoom| v1::CountAnchorsRequest {
        group_by: group_by.to_owned(),
        tile_zoom,
        ..Default::default()
    };
    let mut anchors = cluster.anchors(0, &key);
    let refused = anchors.list_anchors(list("tags:* AND <b>", "")).await.unwrap_err();
    assert!(refused.message().contains("filter.expression: at position 12"), "{refused}");
    for bad in [list(" ", ""), list("", "quality"), list("", "create_time desc, id")] {
        assert_eq!(reason(anchors.list_anchors(bad).await.unwrap_err()), Reason::FieldInvalid);
    }
    let space = Some(v1::Space { kind: Some(v1::space::Kind::Local(1)) });
    let local = v1::CountAnchorsRequest { space, ..count("", Some(1)) };
    for bad in [count("site", None), count("", Some(25)), count("creator", Some(1)), local] {
        assert_eq!(reason(anchors.count_anchors(bad).await.unwrap_err()), Reason::FieldInvalid);
    }
    let first = anchors.list_anchors(list("", "create_time")).await.unwrap().into_inner();
    let other = v1::ListAnchorsRequest { page_token: first.next_page_token, ..list("", "") };
    assert_eq!(reason(anchors.list_anchors(other).await.unwrap_err()), Reason::PageTokenMismatch);
    anchors.list_anchors(list("NOT tags:'a'", "createTime DESC")).await.unwrap();
    drop(anchors);
    cluster.stop_all().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn finalizing_begins_the_refusal_of_misread_values_and_the_search_without_accents() {
    // One of the nodes has no replica, so it sends the expression to a peer.
    let mut cluster = Cluster::start(4).await;
    cluster.unfinalize().await;
    let key = cluster.account("one", 1).await;
    let mut anchors = in_a_line(3);
    for (anchor, name) in anchors.iter_mut().zip(["Zurich", "Zürich", "Zu\u{308}rich"]) {
        anchor.properties.insert("name".to_owned(), name.to_owned());
    }
    create(&cluster, &key, anchors).await;
    let count = async |node, expression: &str| {
        let request =
            v1::CountAnchorsRequest { filter: matching(expression), ..Default::default() };
        cluster.anchors(node, &key).count_anchors(request).await.map(|it| it.into_inner().count)
    };
    let (search, misread) = ("properties.name:'zürich'", "properties.name != 'Z*'");
    for node in 0..4 {
        assert_eq!(count(node, search).await.unwrap(), 1);
        assert_eq!(count(node, misread).await.unwrap(), 3);
    }

    let mut admin = ClusterServiceClient::new(cluster.authorized(0, ADMIN_KEY));
    admin.finalize_cluster(FinalizeClusterRequest {}).await.unwrap();
    for node in 0..4 {
        assert_eq!(count(node, search).await.unwrap(), 3);
        assert_eq!(count(node, r"properties.name != 'Z\u002a'").await.unwrap(), 3);
        let refused = count(node, misread).await.unwrap_err();
        let words = "filter.expression: at position 20: * is not a wildcard";
        assert!(refused.message().contains(words), "{refused}");
        assert_eq!(reason(refused), Reason::FieldInvalid);
    }
    let near = v1::LocateRequest::from(v1::NearPoint::on_earth(0.0, 8.0, 0.0, 1));
    let near = v1::LocateRequest { filter: matching(misread), ..near };
    let refused = cluster.locates(0, &key).locate(near).await.unwrap_err();
    assert_eq!(reason(refused), Reason::FieldInvalid);
    drop(admin);
    cluster.stop_all().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_page_of_a_count_ends_at_ten_thousand_groups() {
    let mut cluster = Cluster::start(1).await;
    let key = cluster.account("one", 1).await;
    create(&cluster, &key, in_a_line(10_001)).await;
    let mut request = v1::CountAnchorsRequest { tile_zoom: Some(24), ..Default::default() };
    for expected in [10_000, 1] {
        let page =
            cluster.anchors(0, &key).count_anchors(request.clone()).await.unwrap().into_inner();
        assert_eq!((page.count, page.groups.len() as u64), (expected, expected));
        request.page_token = page.next_page_token;
    }
    assert_eq!(request.page_token, "");
    cluster.stop_all().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_scan_without_time_makes_progress_and_never_stops_at_a_hidden_anchor() {
    let mut cluster = Cluster::start(1).await;
    let key = cluster.account("one", 1).await;
    let mut anchors = in_a_line(5_000);
    anchors.iter_mut().step_by(2).for_each(|it| it.audience.push("creator".to_owned()));
    for anchor in anchors.iter_mut().step_by(499) {
        anchor.tags.push("rare".to_owned());
        anchor.properties.insert("name".to_owned(), "Heathrow".to_owned());
    }
    // Both sides are in every cell, so a scan for both tests every summary and finds no candidate.
    for (at, anchor) in anchors.iter_mut().enumerate() {
        anchor.properties.insert(["left", "right"][at / 2 % 2].to_owned(), "yes".to_owned());
    }
    let mut public = create(&cluster, &key, anchors).await;
    public.retain(|anchor| anchor.audience.is_empty());
    // This waits for the index.
    let near = v1::LocateRequest::from(v1::NearPoint::on_earth(0.0, 8.0, 0.0, 1));
    cluster.locates(0, &key).locate(near).await.unwrap();
    let core = core(&cluster, 0);
    let shard = core.host.replicas()[0].state().descriptor.clone();
    for (expression, is_count, expected) in [
        ("tags:'rare'", false, 5),
        ("properties.left = 'yes' AND properties.right = 'yes'", false, 0),
        ("tags:*", false, 5),
        ("properties.name:'heath'", false, 5),
        ("properties.name:'heath'", true, 5),
        ("properties.name IN ('Heathrow', 'Gatwick')", false, 5),
        ("", true, 2_500),
    ] {
        let filter = FilterSpec::from_wire(matching(expression)).unwrap();
        let filter = FilterSpec { viewer: Some(Default::default()), ..filter };
        let (mut next, mut found, mut calls) = (Some(shard.range.start), 0, 0);
        while let Some(start) = next {
            let query = ListQuery {
                ranges: vec![KeyRange { start, ..shard.range }],
                space: None,
                region: None,
                filter: filter.clone(),
                limit: 1_000,
                read: Read { level: Level::Local, at_least: None },
            };
            let request = if is_count {
                ShardRequest::Count(query, Grouping::Total)
            } else {
                ShardRequest::List(query)
            };
            let (epoch, range) = (shard.epoch, shard.range);
            let call = ShardCall { shard: shard.shard_id, epoch, range, budget_ms: 0, request };
            let reply = core.serve(call, &core.deadline(Duration::ZERO)).await.unwrap();
            if let ShardReply::Counted(counts, stop, _) = reply {
                (found, next) = (found + counts.into_wire().count, stop);
            } else {
                let ShardReply::Listed { anchors, next: stop, .. } = reply else {
                    panic!("{reply:?}")
                };
                (found, next) = (found + anchors.len() as u64, stop);
            }
            let id = next.map(|Key(key)| anchorhold_proto::text::uuid_text(key));
            assert!(next != Some(start) && id.is_none_or(|id| public.iter().any(|it| it.id == id)));
            calls += 1;
        }
        assert!(found == expected && 1 < calls, "{expression}: {found} in {calls} calls");
    }
    drop(core);
    cluster.stop_all().await;
}
