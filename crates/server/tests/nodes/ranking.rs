//! Ranking maps by their signatures, across shards and beside hidden anchors.

use std::time::Duration;

use anchorhold_localization::synthetic::{Recipe, Scene};
use anchorhold_model::AnchorId;
use anchorhold_proto::v1;
use anchorhold_proto::v1::localization_service_client::LocalizationServiceClient;
use anchorhold_proto::v1::localize_request::Prior;
use bytes::Bytes;

use crate::cluster::{eventually, geo};
use crate::credentials::terms;
use crate::localize::{Account, found, map_of, recipe, request};

fn scene(seed: usize) -> Scene {
    Recipe { landmarks: 100, outliers: 20, clutter: 100, ..recipe() }.scene(seed as u64).unwrap()
}

fn photo(seed: usize) -> v1::LocalizeRequest {
    let near = Prior::Position(v1::PositionPrior::on_earth(47.0, 8.5, 20.0));
    v1::LocalizeRequest { first_search_only: true, ..request(&scene(seed), near) }
}

async fn create_places(account: &Account) -> Vec<String> {
    let create = |at: usize| account.create(47.0 + at as f64 * 1e-5, Some(map_of(&scene(at))));
    futures::future::join_all((0..24).map(create)).await
}

#[tokio::test(flavor = "multi_thread")]
async fn two_shards_find_every_place_and_try_four_maps_together() {
    let mut account = Account::start(1, 1, 32).await;
    let ids = create_places(&account).await;
    let core = account.cluster.nodes[0].as_ref().unwrap().core();
    let mut keys = Vec::from_iter(ids.iter().map(|id| id.parse::<AnchorId>().unwrap().key()));
    keys.sort_unstable();
    eventually("the shard is split", || async {
        let shard = core.catalog().shard_of(keys[12])?.shard_id;
        let deadline = core.deadline(Duration::from_secs(30));
        core.split_shard(shard, None, Some(keys[12]), &deadline).await.ok()
    })
    .await;
    for (at, id) in ids.iter().enumerate() {
        assert_eq!(found(&account.localize(0, photo(at)).await.unwrap()), [id]);
    }
    assert_eq!(account.localize(0, photo(99)).await.unwrap().misses.len(), 4);
    account.cluster.stop_all().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn hidden_anchors_do_not_change_which_maps_are_tried() {
    let mut account = Account::start(1, 1, 32).await;
    let ids = create_places(&account).await;
    let (cluster, key) = (&account.cluster, &account.key);
    let stranger = cluster.token(key, terms("eve", v1::AccessRole::Reader)).await.unwrap();
    let ask = async |seed: usize| {
        let mut client = LocalizationServiceClient::new(cluster.authorized(0, &stranger));
        let response = client.localize(photo(seed)).await.unwrap().into_inner();
        v1::LocalizeResponse { serving: None, session_token: Bytes::new(), ..response }
    };
    let before = [ask(7).await, ask(99).await];
    assert_eq!((found(&before[0]), before[1].misses.len()), (vec![ids[7].as_str()], 4));
    for seed in [7, 99].repeat(5) {
        let hidden =
            v1::Anchor { audience: vec!["group:staff".to_owned()], ..geo(47.0, 8.5, 400.0) };
        let id = cluster.put(key, hidden).await.unwrap().id;
        account.set_map(&id, map_of(&scene(seed))).await.unwrap();
    }
    // The key's search puts their signatures into the cache.
    assert_eq!(account.localize(0, photo(99)).await.unwrap().anchors.len(), 5);
    assert_eq!([ask(7).await, ask(99).await], before);
    account.cluster.stop_all().await;
}
