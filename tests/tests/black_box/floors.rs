//! Floors that look alike, on a rendered wall, through the Rust SDK. `revisit/floors.rs` has real ones.

use std::time::Duration;

use anchorhold_client::{
    Axes, Client, Device, DeviceConfig, DeviceMode, Reason, Resolver, ResolverHint, link, v1,
};
use anchorhold_proto::convert::{transform_from_wire, transform_to_wire, vector_to_wire};
use anchorhold_tests::cluster::shared;
use nalgebra::{Isometry3, Vector3};

use crate::device::{arc, frame};
use crate::hosting::{connect, connect_with};

fn place() -> v1::Anchor {
    v1::Anchor { pose: Some(v1::Pose::on_earth(47.0, 8.5, 0.0)), ..Default::default() }
}

fn by_position() -> v1::LocalizeRequest {
    let prior = v1::localize_request::Prior::Position(v1::PositionPrior::on_earth(47.0, 8.5, 10.0));
    v1::LocalizeRequest { prior: Some(prior), include_linked: true, ..Default::default() }
}

/// The ids of the wall's anchor and of its note, on the floors "b1" and "4". The latter is tagged by hand.
async fn host_floors(client: &Client) -> [[String; 2]; 2] {
    let origin = v1::RigidTransform::default();
    let hosted = client.host(arc(), Axes::OpenCv, origin, place(), Some(" B1")).await;
    let below = hosted.unwrap().anchor;
    assert_eq!(below.tags, ["floor:b1"]);
    let feature_map = client.get_feature_map(below.id.as_str()).await.unwrap().feature_map;
    let anchor = Some(v1::Anchor { tags: vec!["Floor:4".to_owned()], ..place() });
    let request = v1::HostAnchorRequest { anchor, feature_map, ..Default::default() };
    let above = client.host_anchor(request).await.unwrap().anchor.unwrap();
    let with_note = async |id: String| {
        let note = v1::Anchor { links: vec![link(&id, origin, origin)], ..place() };
        [id, client.create_anchor(note).await.unwrap().anchor.unwrap().id]
    };
    [with_note(below.id).await, with_note(above.id).await]
}

/// Shows the wall from a storey of this height.
async fn look(resolver: &mut Resolver, seconds: u64, height_m: f64) {
    let mut frame = frame(5.0, 0.0);
    let camera = transform_from_wire(frame.tracking_from_camera.unwrap());
    let camera = Isometry3::translation(0.0, height_m, 0.0) * camera;
    frame.tracking_from_camera = Some(transform_to_wire(&camera));
    frame.gravity = Some(vector_to_wire(&(camera.inverse() * -Vector3::y())));
    resolver.add_at(frame, Duration::from_secs(seconds)).await.unwrap();
}

/// The ids of the resolved anchors, and then those of the linked ones.
fn drawn(resolver: &Resolver) -> Vec<String> {
    assert!(resolver.anchors().all(|it| it.trusted && it.warning.is_empty()));
    let anchors = resolver.anchors().map(|it| &it.anchor);
    let anchors = anchors.chain(resolver.linked().map(|it| &it.anchor));
    anchors.map(|it| it.as_ref().unwrap().id.clone()).collect()
}

/// Answers on the lower floor, climbs to the upper one, and takes a lift to one without anchors.
async fn visit(mut resolver: Resolver, [below, above]: &[[String; 2]; 2]) {
    assert_eq!(resolver.hint(), ResolverHint::LookAround);
    look(&mut resolver, 0, 0.0).await;
    assert_eq!((resolver.hint(), drawn(&resolver).len()), (ResolverHint::ChooseFloor, 0));
    assert!(!resolver.is_resting());
    assert_eq!(resolver.set_floor(Some(" ")).unwrap_err().reason(), Some(Reason::FieldInvalid));
    resolver.set_floor(Some("B1")).unwrap();
    assert_eq!((resolver.hint(), drawn(&resolver)), (ResolverHint::Done, below.to_vec()));
    look(&mut resolver, 1, 0.0).await;
    assert_eq!((resolver.floor(), drawn(&resolver)), (Some("b1"), below.to_vec()));

    look(&mut resolver, 2, 3.0).await;
    assert_eq!((resolver.hint(), drawn(&resolver).len()), (ResolverHint::ChooseFloor, 0));
    resolver.set_floor(Some("4")).unwrap();
    assert_eq!(drawn(&resolver), above);
    let pose = transform_from_wire(resolver.best().unwrap().tracking_from_anchor.unwrap());
    assert!((pose.translation.y - 3.0).abs() < 0.03, "{pose}");

    resolver.set_floor(Some("9")).unwrap();
    look(&mut resolver, 3, 3.0).await;
    assert!(drawn(&resolver).is_empty() && resolver.hint() != ResolverHint::ChooseFloor);
    resolver.reset();
    assert_eq!(resolver.floor(), None);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_and_a_device_draw_only_the_floor_that_the_user_names() {
    let cluster = shared().await;
    let client = connect(&cluster).await;
    let floors = host_floors(&client).await;
    let resolver = |request| Resolver::new(&client, request, Axes::OpenCv);
    visit(resolver(by_position()), &floors).await;
    let device = Device::open(&client, DeviceConfig::new(DeviceMode::Local)).await.unwrap();
    device.download(by_position()).await.unwrap();
    visit(resolver(by_position()).with_device(&device), &floors).await;

    let ids = vec![floors[0][0].clone(), floors[1][0].clone()];
    let prior = Some(v1::localize_request::Prior::Anchors(v1::AnchorIds { ids }));
    let by_ids = v1::LocalizeRequest { prior, floor: "4".to_owned(), ..by_position() };
    for mut resolver in [resolver(by_ids.clone()), resolver(by_ids).with_device(&device)] {
        look(&mut resolver, 0, 0.0).await;
        assert_eq!((resolver.hint(), drawn(&resolver)), (ResolverHint::Done, floors[1].to_vec()));
        let response = resolver.last_response();
        assert_eq!(response.misses[0].reason(), v1::MissReason::OtherFloor);
        assert_eq!(response.anchors.len(), 1);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_resolver_checks_the_floor_itself_until_the_cluster_is_finalized() {
    let (cluster, account) = crate::format::unfinalized().await;
    let client = connect_with(&cluster, account.key).await;
    let floors = host_floors(&client).await;
    visit(Resolver::new(&client, by_position(), Axes::OpenCv), &floors).await;
    let (observation, floor) = (Some(frame(5.0, 0.0)), "4".to_owned());
    let refused = client.localize(v1::LocalizeRequest { observation, floor, ..by_position() });
    assert_eq!(refused.await.unwrap_err().reason(), Some(Reason::NotFinalized));
}
