//! Anchors with a floor in `Localize`, by position, radio ids and id.

use anchorhold_proto::v1::localize_request::Prior;
use anchorhold_proto::v1::{MissReason, ResolveHint};
use anchorhold_proto::{Reason, v1};

use crate::cluster::geo;
use crate::credentials::{known_ids, only, own_terms};
use crate::hosting::assert_refused;
use crate::localize::{Account, map_of, named, recipe, request};
use crate::privacy::texts;

/// Anchors with these tags and one map, and the request for a photo of it.
async fn tower(account: &Account, tags: &[&[&str]]) -> (Vec<String>, v1::LocalizeRequest) {
    let (scene, mut ids) = (recipe().scene(0).unwrap(), Vec::new());
    for tags in tags {
        let tags = [texts(tags), texts(&["radio:lobby"])].concat();
        let anchor = v1::Anchor { tags, ..geo(47.0, 8.5, 400.0) };
        let id = account.cluster.put(&account.key, anchor).await.unwrap().id;
        account.set_map(&id, map_of(&scene)).await.unwrap();
        ids.push(id);
    }
    (ids, request(&scene, Prior::Position(v1::PositionPrior::on_earth(47.0, 8.5, 20.0))))
}

/// For each anchor: `t` if it is trusted, `f` if it needs its floor, `o` if it is on another, and else `-`.
fn marks(ids: &[String], response: &v1::LocalizeResponse) -> String {
    let needs_floor = response.anchors.iter().any(|it| it.needs_floor);
    assert_eq!(response.hint() == ResolveHint::ChooseFloor, needs_floor);
    let mark = |id: &String| {
        let found = response.anchors.iter().find(|it| it.anchor.as_ref().unwrap().id == *id);
        let miss = response.misses.iter().find(|it| it.anchor_id == *id);
        match found {
            Some(it) if it.trusted && !it.needs_floor => 't',
            Some(it) if !it.trusted && it.needs_floor && it.warning.contains("`floor`") => 'f',
            None if miss.is_some_and(|it| it.reason() == MissReason::OtherFloor) => 'o',
            Some(_) | None => '-',
        }
    };
    ids.iter().map(mark).collect()
}

#[tokio::test(flavor = "multi_thread")]
async fn an_anchor_with_a_floor_is_trusted_only_where_the_request_names_it() {
    // With four nodes one has no replica, and forwards.
    let account = Account::start(4, 1, 32).await;
    let tags: [&[&str]; 4] = [&[], &["floor:3"], &["Floor: B1"], &["floor:3", "floor:b1"]];
    let (ids, near) = tower(&account, &tags).await;
    let by_ids = named(&Vec::from_iter(&ids));
    let radio = Prior::Radio(v1::RadioIds { ids: texts(&["radio:lobby"]) });
    let ask = async |node: usize, prior: &Prior, floor: &str, filter: v1::Filter| {
        let (prior, floor, filter) = (Some(prior.clone()), floor.to_owned(), Some(filter));
        account.localize(node, v1::LocalizeRequest { prior, floor, filter, ..near.clone() }).await
    };
    let (position, any) = (near.prior.clone().unwrap(), v1::Filter::default);
    for (node, prior) in [&position, &radio, &by_ids].into_iter().enumerate() {
        assert_eq!(marks(&ids, &ask(node, prior, "", any()).await.unwrap()), "tfff");
    }
    let expression = v1::Filter { expression: "NOT tags:\"gone\"".to_owned(), ..any() };
    for node in 0..4 {
        for prior in [&position, &radio] {
            let response = ask(node, prior, "b1 ", expression.clone()).await.unwrap();
            assert_eq!((marks(&ids, &response).as_str(), response.candidates), ("t-tt", 3));
        }
        assert_eq!(marks(&ids, &ask(node, &by_ids, "3", any()).await.unwrap()), "ttot");
    }
    let all = v1::Filter { tags_all: texts(&["floor:3"]), ..any() };
    assert_eq!(marks(&ids, &ask(0, &position, "", all).await.unwrap()), "-t-t");
    let one = v1::Filter { tags_any: texts(&["floor:3", "radio:lobby"]), ..any() };
    assert_eq!(marks(&ids, &ask(0, &position, "", one).await.unwrap()), "ttft");
    assert_refused(ask(0, &position, " ", any()).await, Reason::FieldInvalid, "such as \"3\"");

    // A token learns nothing of an anchor that it does not see.
    let (audience, tags) = (texts(&["group:staff"]), texts(&["floor:4"]));
    let hidden = v1::Anchor { audience, tags, ..geo(47.0, 8.5, 400.0) };
    let hidden = account.cluster.put(&account.key, hidden).await.unwrap().id;
    let token = account.cluster.token(&account.key, only(known_ids(), own_terms("ann"))).await;
    let ids = [ids[1].clone(), ids[2].clone(), hidden];
    let (prior, floor) = (Some(named(&Vec::from_iter(&ids))), "3".to_owned());
    let mut client = account.cluster.localizations(0, &token.unwrap());
    let response = client.localize(v1::LocalizeRequest { prior, floor, ..near.clone() }).await;
    assert_eq!(marks(&ids, response.unwrap().get_ref()), "to-");
}

#[tokio::test(flavor = "multi_thread")]
async fn stored_tags_become_floors_when_the_cluster_is_finalized() {
    let mut account = Account::start(1, 1, 32).await;
    account.cluster.unfinalize().await;
    let (ids, near) = tower(&account, &[&["floor:3"], &["floor:4"]]).await;
    let on_floor = v1::LocalizeRequest { floor: "3".to_owned(), ..near.clone() };
    let before = account.localize(0, near.clone()).await.unwrap();
    assert_eq!(marks(&ids, &before), "tt");
    assert_refused(account.localize(0, on_floor.clone()).await, Reason::NotFinalized, "`floor`");

    crate::token_defaults::finalize(&account.cluster).await;
    assert_eq!(marks(&ids, &account.localize(0, near).await.unwrap()), "ff");
    let after = account.localize(0, on_floor).await.unwrap();
    assert_eq!(marks(&ids, &after), "t-");
    assert!(before.anchors.contains(&after.anchors[0]), "the anchor, its map and its pose stay");
}
