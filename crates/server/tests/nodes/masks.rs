//! Updates of single fields, and retries of a create.

use std::collections::BTreeMap;

use anchorhold_proto::{Reason, ReceivedFailure, reason_of, v1};
use prost_types::FieldMask;

use crate::cluster::{Cluster, geo, request_id};

fn properties(pairs: &[(&str, &str)]) -> BTreeMap<String, String> {
    pairs.iter().map(|(key, value)| ((*key).to_owned(), (*value).to_owned())).collect()
}

#[tokio::test(flavor = "multi_thread")]
async fn a_mask_changes_single_fields_and_keeps_their_neighbors() {
    let mut cluster = Cluster::start(1).await;
    let key = cluster.account("one", 1).await;
    let first = v1::Anchor {
        properties: properties(&[("a", "1"), ("b c", "2"), ("d", "3")]),
        accuracy: Some(v1::Accuracy { horizontal_m: Some(1.0), vertical_m: Some(2.0) }),
        creator: "app".to_owned(),
        ..geo(47.0, 8.0, 400.0)
    };
    let create = v1::CreateAnchorRequest::from(first);
    let created = cluster.anchors(0, &key).create_anchor(create).await.unwrap().into_inner();
    let id = created.anchor.unwrap().id;
    let update = async |anchor: v1::Anchor, paths: &[&str]| {
        let update_mask =
            Some(FieldMask { paths: paths.iter().map(ToString::to_string).collect() });
        let request = v1::UpdateAnchorRequest {
            update_mask,
            ..v1::Anchor { id: id.clone(), ..anchor }.into()
        };
        let reply = cluster.anchors(0, &key).update_anchor(request).await;
        reply
            .map(|reply| reply.into_inner().anchor.unwrap())
            .map_err(|status| reason_of(&status).unwrap())
    };
    let with = |pairs: &[(&str, &str)]| v1::Anchor {
        properties: properties(pairs),
        ..geo(0.0, 0.0, 403.5)
    };

    let change = v1::Anchor { creator: "app".to_owned(), ..with(&[("a", "9"), ("unnamed", "x")]) };
    let paths = [
        "properties.a",
        "properties.`b c`",
        "pose.geo.height_m",
        "accuracy.vertical_m",
        "update_time",
        "creator",
    ];
    let changed = update(change, &paths).await.unwrap();
    assert_eq!(changed.properties, properties(&[("a", "9"), ("d", "3")]));
    assert_eq!(changed.accuracy, Some(v1::Accuracy { horizontal_m: Some(1.0), vertical_m: None }));
    let Some(v1::pose::Frame::Geo(pose)) = changed.pose.unwrap().frame else { panic!() };
    assert_eq!([pose.latitude_deg, pose.longitude_deg, pose.height_m], [47.0, 8.0, 403.5]);

    // Writers of different keys need no etag.
    let keys: Vec<String> = (0..62).map(|number| format!("k{number}")).collect();
    let writes = keys
        .iter()
        .map(async |key| update(with(&[(key, "")]), &[&format!("properties.{key}")]).await);
    futures::future::try_join_all(writes).await.unwrap();
    assert_eq!(update(with(&[]), &["id"]).await.unwrap().properties.len(), 64);

    let too_large = Err(Reason::PropertiesTooLarge);
    assert_eq!(update(with(&[("e", "")]), &["properties.e"]).await, too_large);
    assert_eq!(update(with(&[("a", &"x".repeat(4_000))]), &["properties.a"]).await, too_large);
    assert!(update(with(&[("e", "")]), &["properties.e", "properties.d"]).await.is_ok());
    assert_eq!(update(with(&[]), &["creator"]).await, Err(Reason::FieldInvalid));
    assert_eq!(update(with(&[]), &["pose.geo.latitude_deg"]).await, Err(Reason::DriftTooFar));
    let local = v1::Anchor { pose: Some(v1::Pose::in_space(0, [0.0; 3])), ..Default::default() };
    assert_eq!(update(local, &["pose.local.z_m"]).await, Err(Reason::SpaceChanged));

    let create = v1::CreateAnchorRequest { request_id: request_id(7), ..geo(1.0, 2.0, 3.0).into() };
    let mut anchors = cluster.anchors(0, &key);
    let id = anchors.create_anchor(create.clone()).await.unwrap().into_inner().anchor.unwrap().id;
    anchors.delete_anchor(v1::DeleteAnchorRequest::from(&*id)).await.unwrap();
    let retried = ReceivedFailure::of_status(&anchors.create_anchor(create).await.unwrap_err());
    assert_eq!(
        (retried.reason, &retried.metadata["anchor_id"]),
        (Some(Reason::AnchorDeleted), &id)
    );
    cluster.stop_all().await;
}
