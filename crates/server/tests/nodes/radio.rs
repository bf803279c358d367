//! Locate by radio ids, across shards.

use std::time::Duration;

use anchorhold_proto::v1::locate_request::Criterion;
use anchorhold_proto::{Reason, v1};

use crate::cluster::{Cluster, eventually, geo};
use crate::credentials::{area, reason, terms};
use crate::splitting::{core, quick, shards};

fn ids(count: usize) -> Vec<String> {
    (0..count).map(|number| format!("radio:wifi:{number}")).collect()
}

pub(crate) fn request(limit: u32) -> v1::LocateRequest {
    let criterion = Some(Criterion::Radio(v1::RadioIds { ids: ids(8) }));
    v1::LocateRequest { criterion, limit, require_complete: true, ..Default::default() }
}

/// Each anchor's shared ids and id.
fn found(response: v1::LocateResponse) -> Vec<(u32, String)> {
    response.anchors.into_iter().map(|it| (it.radio_ids_shared, it.anchor.unwrap().id)).collect()
}

#[tokio::test(flavor = "multi_thread")]
async fn anchors_are_ranked_by_shared_ids_through_splits_filters_and_scopes() {
    let mut cluster = Cluster::start_with(1, |config| {
        quick(config);
        config.placement.split_anchors = 12;
    })
    .await;
    let key = cluster.account("one", 1).await;
    let (mut anchors, mut all) = (cluster.anchors(0, &key), Vec::new());
    for number in 0..30_u32 {
        let tags =
            [ids(number as usize % 6), vec!["radio:other".to_owned(), format!("{}", number % 2)]];
        let anchor = v1::Anchor { tags: tags.concat(), ..geo(f64::from(number), 8.5, 0.0) };
        let created = anchors.create_anchor(v1::CreateAnchorRequest::from(anchor)).await.unwrap();
        all.push((number % 6, created.into_inner().anchor.unwrap().id));
    }
    let (lone, retagged, deleted) = (all[3].clone(), all[0].1.clone(), all.remove(5).1);
    let change = v1::Anchor { id: retagged, tags: ids(12), ..Default::default() };
    anchors.update_anchor(v1::UpdateAnchorRequest::from(change)).await.unwrap();
    anchors.delete_anchor(v1::DeleteAnchorRequest::from(deleted.as_str())).await.unwrap();
    all[0].0 = 8;
    all.retain(|(shared, _)| 0 < *shared);
    all.sort_by(|a, b| b.0.cmp(&a.0).then(a.1.cmp(&b.1)));

    let locate = async |key: &str, request| {
        cluster
            .locates(0, key)
            .locate(request)
            .await
            .map(tonic::Response::into_inner)
            .map_err(reason)
    };
    let core = core(&cluster, 0);
    eventually("the shards are split and indexed", || async {
        // A search may fail while a new shard has no leader, but is never wrong.
        assert_eq!(found(locate(&key, request(100)).await.ok()?), all);
        let shards = shards(&core).await?;
        let is_built = |shard| core.indexes.shard(shard).is_some_and(|it| !it.is_inheriting());
        shards.iter().all(|(shard, _, anchors)| *anchors <= 12 && is_built(*shard)).then_some(())
    })
    .await;
    let best = locate(&key, request(7)).await.unwrap();
    assert!(best.truncated && 3 <= best.completeness.as_ref().unwrap().shards_answered);
    assert_eq!(found(best), all[..7]);
    let filter = Some(v1::Filter { tags_all: vec!["0".to_owned()], ..Default::default() });
    let even = v1::LocateRequest { filter, ..request(3) };
    let with_four = all.iter().filter(|(shared, _)| *shared == 4).take(3).cloned();
    assert_eq!(found(locate(&key, even.clone()).await.unwrap()), Vec::from_iter(with_four));
    let confined = v1::CreateTokenRequest {
        scope: area(3.0, 8.5, 500.0),
        ..terms("headset", v1::AccessRole::Reader)
    };
    let token = cluster.token(&key, confined).await.unwrap();
    assert_eq!(found(locate(&token, request(1)).await.unwrap()), [lone]);
    assert_eq!(found(locate(&cluster.account("two", 1).await, request(9)).await.unwrap()), []);
    let criterion = Some(Criterion::Radio(v1::RadioIds { ids: vec!["wifi:1".to_owned()] }));
    assert_eq!(
        locate(&key, v1::LocateRequest { criterion, ..request(1) }).await,
        Err(Reason::FieldInvalid)
    );

    // It counts for `limits.scans_max`.
    let taken = crate::cluster::hold_all_scans(&core).await;
    let mut hurried = tonic::Request::new(even);
    hurried.set_timeout(Duration::from_millis(500));
    assert!(cluster.locates(0, &key).locate(hurried).await.is_err());
    drop(taken);
    drop(core);
    cluster.stop_all().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_bssid_is_found_in_any_spelling_and_counts_once() {
    let cluster = Cluster::start(1).await;
    let key = cluster.account("one", 1).await;
    let tags = crate::privacy::texts(&["radio:wifi:3C-07-54-0A-9E-01", "radio:ble:AB"]);
    let stored =
        cluster.put(&key, v1::Anchor { tags, ..crate::cluster::geo(1.0, 2.0, 0.0) }).await.unwrap();
    let ids = ["radio:wifi:3c:7:54:a:9e:1", "radio:wifi:3c:07:54:0a:9e:01", "radio:ble:ab"];
    let radio = v1::RadioIds { ids: crate::privacy::texts(&ids) };
    let criterion = Some(v1::locate_request::Criterion::Radio(radio));
    let request = v1::LocateRequest { criterion, ..Default::default() };
    let found =
        cluster.locates(0, &key).locate(request).await.unwrap().into_inner().anchors.remove(0);
    assert_eq!((found.anchor, found.radio_ids_shared), (Some(stored), 1));
}
