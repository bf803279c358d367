//! Links, and the anchors that Localize places by them.

use std::collections::BTreeMap;

use anchorhold_proto::convert::transform_from_wire;
use anchorhold_proto::text::to_hex;
use anchorhold_proto::{Reason, v1};
use nalgebra::{Isometry3, Vector3};
use prost::Message as _;
use sha2::{Digest as _, Sha256};

use crate::cluster::{Cluster, geo};
use crate::credentials::{area, known_ids, only, own_terms};
use crate::hosting::{Device, frames, resolve_request, session};
use crate::privacy::{start, texts};

fn link(target: &str, pose: &Isometry3<f64>) -> v1::Link {
    let ([x_m, y_m, z_m], [x, y, z, w]) =
        (pose.translation.vector.into(), pose.rotation.coords.into());
    let orientation = Some(v1::Quaternion { x, y, z, w });
    v1::Link { anchor_id: target.to_owned(), x_m, y_m, z_m, orientation }
}

/// An anchor so many meters north of the hosted one.
fn anchor(north_m: f64, links: Vec<v1::Link>) -> v1::Anchor {
    v1::Anchor { links, ..geo(47.0 + north_m / 111_200.0, 8.5, 400.0) }
}

async fn resolve(cluster: &Cluster, key: &str, id: &str) -> v1::LocalizeResponse {
    let request = resolve_request(frames(&session(-7.0), &[15.0]).remove(0), id);
    let request = v1::LocalizeRequest { include_linked: true, ..request };
    cluster.localizations(0, key).localize(request).await.unwrap().into_inner()
}

/// Each linked anchor in the frame of the wall.
async fn placed(cluster: &Cluster, key: &str, id: &str) -> BTreeMap<String, Isometry3<f64>> {
    let response = resolve(cluster, key, id).await;
    assert!(!response.linked_truncated && response.linked.iter().all(|it| it.via_anchor_id == id));
    let pose = |it: &v1::LinkedAnchor| transform_from_wire(it.tracking_from_anchor.unwrap());
    let linked = response.linked.iter();
    linked.map(|it| (it.anchor.clone().unwrap().id, session(-7.0).inv_mul(&pose(it)))).collect()
}

#[tokio::test(flavor = "multi_thread")]
async fn a_result_places_the_anchors_that_are_one_link_away_and_that_the_caller_sees() {
    let cluster = start(1).await;
    let key = cluster.account("app", 4).await;
    let (wall, _) = Device(&cluster, &key).host().await;
    let [ann, bob] = [own_terms("ann"), own_terms("bob")].map(|terms| cluster.token(&key, terms));
    let (ann, bob) = (ann.await.unwrap(), bob.await.unwrap());
    let beside = Isometry3::new(Vector3::new(0.3, 0.1, 0.0), Vector3::z() * 0.5);
    let next_door = Isometry3::new(Vector3::new(-0.2, 0.0, 0.4), Vector3::y() * 2.0);
    let to_wall = || vec![link(&wall, &beside)];
    let note = cluster.put(&ann, anchor(190.0, to_wall())).await.unwrap().id;
    let private = v1::Anchor { audience: texts(&["creator"]), ..anchor(0.0, to_wall()) };
    let private = cluster.put(&ann, private).await.unwrap().id;
    let neighbor = cluster.put(&key, anchor(50.0, Vec::new())).await.unwrap().id;
    cluster.put(&key, anchor(0.0, vec![link(&note, &beside)])).await.unwrap();
    let links = vec![link(&neighbor, &next_door.inverse()), link(&private, &beside.inverse())];
    let update =
        v1::UpdateAnchorRequest::from(v1::Anchor { id: wall.clone(), links, ..Default::default() });
    cluster.anchors(0, &key).update_anchor(update).await.unwrap();
    // A program that knows no links must not clear them.
    let update_mask = Some(prost_types::FieldMask { paths: texts(&["*"]) });
    let all = v1::Anchor { id: note.clone(), ..anchor(280.0, Vec::new()) };
    cluster
        .anchors(0, &ann)
        .update_anchor(v1::UpdateAnchorRequest { update_mask, ..all.into() })
        .await
        .unwrap();

    let seen = placed(&cluster, &ann, &wall).await;
    assert_eq!(seen.len(), 3);
    for (id, pose) in [(&note, beside), (&private, beside), (&neighbor, next_door)] {
        let error = pose.inv_mul(&seen[id]);
        assert!(error.translation.vector.norm() < 0.03 && error.rotation.angle() < 0.03, "{error}");
    }
    for (scope, mut expected) in [
        (None, vec![&note, &neighbor]),
        (known_ids(), vec![&note, &neighbor]),
        (area(47.0, 8.5, 60.0), vec![&neighbor]),
        (area(47.0, 8.5, 20.0), vec![]),
    ] {
        let terms = v1::CreateTokenRequest { scope, search: scope.is_none(), ..own_terms("bob") };
        let token = cluster.token(&key, terms).await;
        expected.sort();
        assert_eq!(Vec::from_iter(placed(&cluster, &token.unwrap(), &wall).await.keys()), expected);
    }
    let filter = Some(v1::Filter { linked_to: wall.clone(), ..Default::default() });
    let list = v1::ListAnchorsRequest { filter, ..Default::default() };
    let listed = cluster.anchors(0, &bob).list_anchors(list).await.unwrap().into_inner().anchors;
    assert_eq!(Vec::from_iter(listed.iter().map(|it| &it.id)), [&note]);

    for id in [&neighbor, &note] {
        cluster
            .anchors(0, &key)
            .delete_anchor(v1::DeleteAnchorRequest::from(id.as_str()))
            .await
            .unwrap();
    }
    assert!(placed(&cluster, &bob, &wall).await.is_empty());
    let crowd = v1::BatchCreateAnchorsRequest::from(vec![anchor(1.0, to_wall()); 101]);
    cluster.anchors(0, &key).batch_create_anchors(crowd).await.unwrap();
    let response = resolve(&cluster, &bob, &wall).await;
    assert_eq!((response.linked.len(), response.linked_truncated), (100, true));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_link_needs_a_near_target_in_its_account_and_space_and_a_rigid_pose() {
    let cluster = start(1).await;
    let (key, other_key) = (cluster.account("app", 1).await, cluster.account("other", 1).await);
    let near = cluster.put(&key, anchor(0.0, Vec::new())).await.unwrap().id;
    let far = cluster.put(&key, anchor(210.0, Vec::new())).await.unwrap().id;
    let foreign = cluster.put(&other_key, anchor(0.0, Vec::new())).await.unwrap().id;
    let local = v1::Anchor { pose: Some(v1::Pose::in_space(1, [0.0; 3])), ..Default::default() };
    let local = cluster.put(&key, local).await.unwrap().id;
    let to = |id: &str| link(id, &Isometry3::identity());
    for links in [
        vec![to(&far)],
        vec![to(&foreign)],
        vec![to(&local)],
        vec![to("alias:door")],
        vec![to(&near); 2],
        vec![v1::Link { x_m: 80.0, y_m: 80.0, ..to(&near) }],
        vec![v1::Link { z_m: f64::NAN, ..to(&near) }],
    ] {
        assert_eq!(
            cluster.put(&key, anchor(0.0, links.clone())).await,
            Err(Reason::FieldInvalid),
            "{links:?}"
        );
    }
    let skewed = v1::Link { orientation: Some(v1::Quaternion::default()), ..to(&near) };
    assert_eq!(cluster.put(&key, anchor(0.0, vec![skewed])).await, Err(Reason::PoseNotRigid));
    let itself = v1::Anchor { id: near.clone(), links: vec![to(&near)], ..Default::default() };
    let refused =
        cluster.anchors(0, &key).update_anchor(v1::UpdateAnchorRequest::from(itself)).await;
    crate::hosting::assert_refused(refused, Reason::FieldInvalid, "another anchor");
}

#[tokio::test(flavor = "multi_thread")]
async fn one_users_many_links_push_out_nobody_and_a_phone_lists_the_rest() {
    let cluster = start(1).await;
    let key = cluster.account("app", 1).await;
    let (wall, _) = Device(&cluster, &key).host().await;
    let phone = async |name: &str| {
        let terms = only(known_ids(), own_terms(name));
        cluster.token(&key, terms).await.unwrap()
    };
    let note = anchor(0.0, vec![link(&wall, &Isometry3::identity())]);
    for (name, count) in [("eve", 500), ("ann", 5), ("bob", 3), ("cyd", 60)] {
        let notes = v1::BatchCreateAnchorsRequest::from(vec![note.clone(); count]);
        cluster.anchors(0, &phone(name).await).batch_create_anchors(notes).await.unwrap();
    }
    let counts = |response: v1::LocalizeResponse| {
        let creators =
            Vec::from_iter(response.linked.into_iter().map(|it| it.anchor.unwrap().creator));
        let count = |name| creators.iter().filter(|it| *it == name).count();
        (["ann", "bob", "cyd", "eve"].map(count), response.linked_truncated)
    };
    let ann = phone("ann").await;
    assert_eq!(counts(resolve(&cluster, &ann, &wall).await), ([5, 3, 46, 46], true));
    assert_eq!(counts(resolve(&cluster, &phone("cyd").await, &wall).await), ([5, 3, 60, 32], true));
    let request = v1::LocalizeRequest {
        include_linked: true,
        linked_filter: Some(v1::Filter { creator: "bob".to_owned(), ..Default::default() }),
        ..resolve_request(frames(&session(-7.0), &[15.0]).remove(0), &wall)
    };
    let filtered = cluster.localizations(0, &ann).localize(request).await.unwrap().into_inner();
    assert_eq!(counts(filtered), ([0, 3, 0, 0], false));

    let list = async |target: &str| {
        let filter = Some(v1::Filter { linked_to: target.to_owned(), ..Default::default() });
        let (mut request, mut count) = (v1::ListAnchorsRequest { filter, ..Default::default() }, 0);
        loop {
            let page = cluster.anchors(0, &ann).list_anchors(request.clone()).await;
            let page = page.map_err(crate::credentials::reason)?.into_inner();
            (count, request.page_token) = (count + page.anchors.len(), page.next_page_token);
            if request.page_token.is_empty() {
                return Ok(count);
            }
        }
    };
    assert_eq!(list(&wall).await, Ok(568));
    // A link shows the id of a hidden anchor, and that gives nothing.
    let hidden =
        v1::Anchor { id: wall.clone(), audience: texts(&["creator"]), ..Default::default() };
    cluster.anchors(0, &key).update_anchor(v1::UpdateAnchorRequest::from(hidden)).await.unwrap();
    assert_eq!(list(&wall).await, Err(Reason::AnchorNotFound));
}

/// Devices keep digests, so every release must compute the same one.
#[tokio::test(flavor = "multi_thread")]
async fn the_digest_of_a_page_is_the_hash_of_its_encoded_anchors() {
    let cluster = start(1).await;
    let key = cluster.account("app", 1).await;
    let wall = cluster.put(&key, anchor(0.0, Vec::new())).await.unwrap().id;
    let note = v1::Anchor {
        properties: [("text".to_owned(), "x".repeat(200))].into(),
        tags: texts(&["note"]),
        ..anchor(1.0, vec![link(&wall, &Isometry3::identity())])
    };
    for _ in 0..16 {
        cluster.put(&key, note.clone()).await.unwrap();
    }
    let list = async |known_digest: Option<String>| {
        let filter = Some(v1::Filter { linked_to: wall.clone(), ..Default::default() });
        let request = v1::ListAnchorsRequest { filter, known_digest, ..Default::default() };
        cluster.anchors(0, &key).list_anchors(request).await.unwrap().into_inner()
    };
    let page = list(None).await;
    let bytes = page.anchors.iter().flat_map(|it| it.encode_length_delimited_to_vec());
    let digest = Some(to_hex(&Sha256::digest(Vec::from_iter(bytes))[..16]));
    assert_eq!((page.anchors.len(), &page.digest), (16, &digest));
    let unchanged = list(page.digest).await;
    assert_eq!((unchanged.anchors.len(), unchanged.digest), (0, digest));
}
