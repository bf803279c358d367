//! What is particular to polygons and corridors. `plain_scan` compares their listings and counts.

use anchorhold_proto::reason_of;
use anchorhold_proto::v1::WatchEventType as Type;

use super::*;
use crate::watch::Stream;

/// A triangle whose western edge is the meridian 20.
fn fence(east_deg: f64) -> Option<v1::Region> {
    let ring = [[20.0, 9.999], [east_deg, 10.0], [20.0, 10.001]].into_iter().collect();
    let polygons = vec![v1::PolygonRings { rings: vec![ring] }];
    Some(v1::PolygonRegion { polygons, ..Default::default() }.into())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_shape_waits_for_the_finalization_and_then_fences_a_watch_and_binds_its_tokens() {
    let mut cluster = Cluster::start(1).await;
    cluster.unfinalize().await;
    let key = cluster.account("one", 1).await;
    let (mut anchors, region) = (cluster.anchors(0, &key), fence(20.001));
    let list =
        v1::ListAnchorsRequest { region: region.clone(), page_size: 1, ..Default::default() };
    let count = v1::CountAnchorsRequest { region: region.clone(), ..Default::default() };
    let locate = v1::LocateRequest::from(region.clone().unwrap());
    let watch = v1::WatchRequest { region, ..Default::default() };
    let refusals = [
        anchors.list_anchors(list.clone()).await.err(),
        anchors.count_anchors(count).await.err(),
        cluster.locates(0, &key).locate(locate.clone()).await.err(),
        Stream::open(&cluster, 0, &key, watch.clone()).await.err(),
    ];
    assert_eq!(refusals.map(|it| reason_of(&it.unwrap())), [Some(Reason::NotFinalized); 4]);
    let mut admin = ClusterServiceClient::new(cluster.authorized(0, ADMIN_KEY));
    admin.finalize_cluster(FinalizeClusterRequest {}).await.unwrap();

    let mut stream = Stream::open(&cluster, 0, &key, watch.clone()).await.unwrap();
    let id = create(&cluster, &key, vec![geo(10.0, 19.9999, 0.0)]).await.remove(0).id;
    let moves = [(20.0, Type::Entered), (20.0001, Type::Updated), (20_f64.next_down(), Type::Left)];
    for (longitude, expected) in moves {
        let anchor = Some(v1::Anchor { id: id.clone(), ..geo(10.0, longitude, 0.0) });
        let update_mask = Some(prost_types::FieldMask { paths: vec!["pose".to_owned()] });
        let update = v1::UpdateAnchorRequest { anchor, update_mask, ..Default::default() };
        anchors.update_anchor(update).await.unwrap();
        assert_eq!(stream.next().await, (expected, id.clone()));
    }
    create(&cluster, &key, vec![geo(10.0, 20.0005, 0.0); 2]).await;
    let located = cluster.locates(0, &key).locate(locate).await.unwrap().into_inner();
    assert_eq!(located.anchors.len(), 2);

    let page_token = anchors.list_anchors(list.clone()).await.unwrap().into_inner().next_page_token;
    let other = v1::ListAnchorsRequest { region: fence(20.002), page_token, ..list };
    let refused = anchors.list_anchors(other).await.unwrap_err();
    assert_eq!(reason_of(&refused), Some(Reason::PageTokenMismatch));
    let resumed = v1::WatchRequest { resume_token: stream.token.clone(), ..watch };
    Stream::open(&cluster, 0, &key, resumed.clone()).await.unwrap();
    let other = v1::WatchRequest { region: fence(20.002), ..resumed };
    let refused = Stream::open(&cluster, 0, &key, other).await.err().unwrap();
    assert_eq!(reason_of(&refused), Some(Reason::ResumeTokenInvalid));
    cluster.stop_all().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_shape_past_its_limit_is_refused_and_a_large_one_counts_as_many_watches() {
    let mut cluster = Cluster::start_with(1, |config| config.limits.watches_max = 64).await;
    let key = cluster.account("one", 1).await;
    let lines = vec![v1::Vertices { coordinates: vec![0.0; 200_000] }];
    let long = v1::CorridorRegion { lines, radius_m: 1.0, ..Default::default() };
    let refused =
        cluster.locates(0, &key).locate(v1::LocateRequest::from(v1::Region::from(long))).await;
    assert!(refused.unwrap_err().message().contains("region.corridor.lines: 100000 vertices"));

    let lines = vec![v1::Vertices { coordinates: vec![0.0; 20_000] }];
    let longest = v1::CorridorRegion { lines, radius_m: 1.0, ..Default::default() };
    let heavy = v1::WatchRequest { region: Some(longest.into()), ..Default::default() };
    let mut open = Stream::open(&cluster, 0, &key, heavy.clone()).await.unwrap();
    let refused = Stream::open(&cluster, 0, &key, heavy).await.err().unwrap();
    assert_eq!(reason_of(&refused), Some(Reason::Overloaded), "it counts as 101 watches");
    // So many tests of so large a shape are done off the runtime.
    create(&cluster, &key, vec![geo(0.0, 0.000_1, 0.0); 8]).await;
    let inside = create(&cluster, &key, vec![geo(0.0, 0.000_001, 0.0)]).await.remove(0).id;
    assert_eq!(open.next().await, (Type::Created, inside));
    cluster.stop_all().await;
}
