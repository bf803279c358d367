//! Resolves beside scans, and the resolve log.

use anchorhold_proto::v1;
use anchorhold_proto::v1::localize_request::Prior;
use anchorhold_proto::v1::locate_request::Criterion;
use serde_json::{Value, json};

use crate::cluster::{Cluster, eventually, hold_all_scans};
use crate::credentials::terms;
use crate::localize::{Account, found, map_of, named, recipe, request};

fn around(latitude_deg: f64) -> Prior {
    Prior::Position(v1::PositionPrior::on_earth(latitude_deg, 8.5, 20.0))
}

#[tokio::test(flavor = "multi_thread")]
async fn a_resolve_is_served_while_scans_hold_all_their_permits() {
    let mut account = Account::start(1, 1, 32).await;
    let scene = recipe().scene(1).unwrap();
    let id = account.create(47.0, Some(map_of(&scene))).await;
    let ids = vec!["radio:ble:7".to_owned()];
    let tagged = v1::Anchor { id: id.clone(), tags: ids.clone(), ..Default::default() };
    let update = v1::UpdateAnchorRequest::from(tagged);
    account.cluster.anchors(0, &account.key).update_anchor(update).await.unwrap();
    let held = hold_all_scans(account.cluster.nodes[0].as_ref().unwrap().core()).await;
    for prior in [around(47.0), Prior::Radio(v1::RadioIds { ids })] {
        let mut request = v1::LocalizeRequest { include_linked: true, ..request(&scene, prior) };
        let pose = anchorhold_proto::convert::transform_to_wire(&scene.anchor_from_camera);
        request.observation.as_mut().unwrap().tracking_from_camera = Some(pose);
        let response = account.localize(0, request).await.unwrap();
        assert_eq!((found(&response), response.linked_truncated), (vec![id.as_str()], false));
    }
    drop(held);
    account.cluster.stop_all().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_search_for_maps_that_rejects_many_rows_needs_a_permit_for_scans() {
    let account = Account::start(1, 1, 32).await;
    let (cluster, key) = (&account.cluster, &account.key);
    let map = v1::FeatureMap { format: "mine".to_owned(), content: vec![1].into() };
    let ids = vec!["radio:ble:7".to_owned()];
    let create = async |_| {
        let id = account.create(47.0, Some(map.clone())).await;
        let tagged = v1::Anchor { id, tags: ids.clone(), ..Default::default() };
        cluster.anchors(0, key).update_anchor(v1::UpdateAnchorRequest::from(tagged)).await.unwrap();
    };
    for _ in 0..30 {
        futures::future::join_all((0..10).map(create)).await;
    }
    let near =
        v1::NearPoint { radius_m: Some(100.0), ..v1::NearPoint::on_earth(47.0, 8.5, 400.0, 5) };
    let search = async |criterion: &Criterion, timeout_s| {
        let filter = v1::Filter {
            feature_map_format: "mine".to_owned(),
            expression: r"properties.priority > '\u00399'".to_owned(),
            ..Default::default()
        };
        let (criterion, filter) = (Some(criterion.clone()), Some(filter));
        let mut request =
            tonic::Request::new(v1::LocateRequest { criterion, filter, ..Default::default() });
        request.set_timeout(std::time::Duration::from_secs(timeout_s));
        cluster.locates(0, key).locate(request).await
    };
    for criterion in [Criterion::NearPoint(near), Criterion::Radio(v1::RadioIds { ids })] {
        search(&criterion, 60).await.unwrap();
        let _held = hold_all_scans(cluster.nodes[0].as_ref().unwrap().core()).await;
        search(&criterion, 1).await.unwrap_err();
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn the_resolve_log_says_who_found_what_and_why_not() {
    let file = tempfile::NamedTempFile::new().unwrap();
    let path = file.path().to_owned();
    let cluster = Cluster::start_with(1, move |it| it.resolve_log = Some(path.clone())).await;
    let key = cluster.account("one", 1).await;
    let key = cluster.token(&key, terms("ann", v1::AccessRole::Owner)).await.unwrap();
    let (mut account, scene) = (Account { cluster, key }, recipe().scene(1).unwrap());
    let id = account.create(47.0, Some(map_of(&scene))).await;
    let mut bare = Vec::new();
    for _ in 0..6 {
        bare.push(account.create(1.0, None).await);
    }
    for prior in [around(47.0), around(48.0), named(&Vec::from_iter(&bare))] {
        account.localize(0, request(&scene, prior)).await.unwrap();
    }
    account.localize(0, v1::LocalizeRequest::default()).await.unwrap_err();
    let lines = eventually("all lines are written", || async {
        let text = std::fs::read_to_string(file.path()).unwrap();
        let lines: Vec<Value> = text.lines().flat_map(serde_json::from_str).collect();
        (lines.len() == 4).then_some(lines)
    })
    .await;
    let results = Vec::from_iter(lines.iter().map(|it| it["result"].as_str().unwrap()));
    assert_eq!(results, ["FOUND", "NO_CANDIDATES", "NO_LANDMARK_MAP", "FIELD_INVALID"]);
    assert!(lines.iter().all(|it| it["subject"] == "ann" && it["account"] == 1));
    assert_eq!(
        (&lines[0]["found"], lines[2]["misses"].as_array().unwrap().len()),
        (&json!([id]), 5)
    );
    account.cluster.stop_all().await;
}
