//! Localize with many anchors in view, and with more candidates than it searches.

use std::collections::BTreeSet;

use anchorhold_device::convert::landmark_map_to_wire;
use anchorhold_localization::synthetic::Recipe;
use anchorhold_proto::v1::MissReason;
use anchorhold_proto::v1::localize_request::Prior;
use anchorhold_proto::{Reason, reason_of, v1};

use crate::localize::{Account, found, named, recipe, request};

fn small() -> Recipe {
    Recipe { landmarks: 60, outliers: 10, clutter: 50, ..recipe() }
}

fn near() -> Prior {
    Prior::Position(v1::PositionPrior::on_earth(47.0, 8.5, 20.0))
}

#[tokio::test(flavor = "multi_thread")]
async fn every_anchor_in_view_is_a_result_or_a_miss() {
    let mut account = Account::start(1, 1, 32).await;
    let scene = small().scene(0).unwrap();
    let create = |seed| {
        account.create(47.0, Some(landmark_map_to_wire(&small().scene(seed).unwrap().map, None)))
    };
    let in_view = futures::future::join_all([0; 40].map(create)).await;
    let elsewhere = futures::future::join_all((1..=20).map(create)).await;
    let all = Vec::from_iter(in_view.iter().chain(&elsewhere));
    let ask = async |prior, skip_ids| {
        let request =
            v1::LocalizeRequest { skip_ids, omit_inliers: true, ..request(&scene, prior) };
        account.localize(0, request).await
    };
    let answered = |response: &v1::LocalizeResponse| {
        let missed = response.misses.iter().map(|miss| miss.anchor_id.as_str());
        let mut ids = Vec::from_iter(found(response).into_iter().chain(missed).map(str::to_owned));
        ids.sort();
        ids
    };

    let exact = ask(named(&all[..32]), Vec::new()).await.unwrap();
    assert_eq!((exact.anchors.len(), exact.misses.len(), exact.truncated), (32, 0, false));
    assert!(40 < exact.anchors[0].inliers && exact.anchors[0].inlier_keypoints.is_empty());

    let first = ask(named(&all), Vec::new()).await.unwrap();
    assert_eq!((first.anchors.len(), first.truncated, first.complete), (32, true, true));
    assert!(first.misses.iter().all(|miss| miss.reason() == MissReason::NotTried));
    assert_eq!(answered(&first), Vec::from_iter(BTreeSet::from_iter(all.iter().copied().cloned())));
    let skipped = Vec::from_iter(found(&first).into_iter().map(str::to_owned));
    let rest = ask(named(&all), skipped.clone()).await.unwrap();
    assert_eq!((rest.anchors.len(), answered(&rest).len(), rest.candidates), (8, 28, 28));
    assert!(answered(&rest).iter().all(|id| !skipped.contains(id)));

    assert!(ask(near(), Vec::new()).await.unwrap().truncated);
    let rest = ask(near(), skipped).await.unwrap();
    assert_eq!((rest.anchors.len(), rest.truncated), (8, false));
    // With nothing found, a second search tries twelve more.
    let none = ask(near(), in_view.clone()).await.unwrap();
    assert_eq!((none.anchors.len(), none.misses.len()), (0, 16));
    let nothing_left = ask(named(&all[..1]), in_view.clone()).await.unwrap();
    assert_eq!(nothing_left.misses[0].reason(), MissReason::NoCandidates);
    for skip_ids in [vec!["door".to_owned()], vec![in_view[0].clone(); 257]] {
        let status = ask(near(), skip_ids).await.unwrap_err();
        assert!(
            reason_of(&status) == Some(Reason::FieldInvalid)
                && status.message().contains("skip_ids")
        );
    }
    account.cluster.stop_all().await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow: stores a thousand maps"]
async fn a_thousand_candidates_are_searched_and_a_miss_says_when_there_are_more() {
    let mut account = Account::start(1, 1, 32).await;
    let map = |seed| Some(landmark_map_to_wire(&small().scene(seed).unwrap().map, None));
    let (decoy, scene) = (map(1), small().scene(0).unwrap());
    for _ in 0..16 {
        futures::future::join_all((0..64).map(|_| account.create(47.0, decoy.clone()))).await;
    }
    let farthest = account.create(47.0001, map(0)).await;
    let response = account.localize(0, request(&scene, near())).await.unwrap();
    assert_eq!((response.candidates, response.truncated, response.anchors.len()), (1_024, true, 0));
    assert!(response.misses[0].message.contains("only the first 1024"), "{:?}", response.misses[0]);
    let skip_ids = vec![response.misses[1].anchor_id.clone()];
    let response = account.localize(0, v1::LocalizeRequest { skip_ids, ..request(&scene, near()) });
    let response = response.await.unwrap();
    assert_eq!((found(&response), response.truncated), (vec![farthest.as_str()], false));
    account.cluster.stop_all().await;
}
