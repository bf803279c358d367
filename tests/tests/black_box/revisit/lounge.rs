//! A real walk through a lounge: its single frames, and the whole walk through one resolver for each anchor.

use std::time::Duration;

use anchorhold_client::{Axes, Client, Resolver, v1};
use anchorhold_tests::cluster::shared;
use anchorhold_tests::input::required_path;
use serde_json::Value;

use super::Scene;
use crate::hosting::connect;

/// Names the folder that holds `lounge`.
pub(super) const WALK_VARIABLE: &str = "ANCHORHOLD_WALK";
/// The recording has no times. At this rate its speed is 0.8 m/s.
pub(super) const FRAME_TIME: Duration = Duration::from_millis(100);
/// A poster and a table, whose weak poses are tens of degrees off.
const SHORT_TIER: [&str; 2] = ["at 16", "at 364"];

/// When the anchor is first drawn right. The frames of its hosting, and ten to each side, are left out.
async fn first_drawn(scene: &Scene, client: &Client, anchor: &Value) -> Option<Duration> {
    let number = |name: &str| name.trim_end_matches(".jpg").parse::<u32>().unwrap();
    let host = anchor["host"].as_array().unwrap().iter().map(|it| number(it.as_str().unwrap()));
    let hosting = host.clone().min().unwrap().saturating_sub(10)..=host.max().unwrap() + 10;
    let ids = v1::AnchorIds { ids: vec![scene.host_as(client, anchor, true).await] };
    let prior = Some(v1::localize_request::Prior::Anchors(ids));
    let request = v1::LocalizeRequest { prior, ..Default::default() };
    let (mut resolver, mut first) = (Resolver::new(client, request, Axes::OpenCv), None);
    let mut names = Vec::from_iter(scene.visits["frames"].as_object().unwrap().keys());
    names.sort();
    for name in names.into_iter().filter(|name| !hosting.contains(&number(name))) {
        let (time, name) = (number(name) * FRAME_TIME, Value::from(name.as_str()));
        let drawn = resolver.add_at(scene.frame(&name), time).await.unwrap();
        let drawn =
            v1::LocalizeResponse { anchors: Vec::from_iter(drawn.cloned()), ..Default::default() };
        if scene.is_right(anchor, ("walk", &name), &drawn) {
            first = first.or(Some(time));
        }
    }
    first
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs ANCHORHOLD_WALK"]
async fn no_wrong_pose_is_trusted_or_drawn_on_a_real_walk() {
    let folder = required_path(WALK_VARIABLE);
    let is_long = std::env::var_os("ANCHORHOLD_LONG").is_some();
    let cluster = shared().await;
    let client = connect(&cluster).await;
    let scene = Scene::read(&folder.join("lounge"), Some([0.0, -1.0, 0.0]));
    let (mut shown, mut right, mut drawn) = (0, 0, 0);
    for anchor in scene.visits["anchors"].as_array().unwrap() {
        if is_long || SHORT_TIER.iter().any(|name| anchor["name"] == *name) {
            let counts = scene.revisit(&client, anchor, true).await;
            let first = first_drawn(&scene, &client, anchor).await;
            println!("{} is first drawn right after {first:?}", anchor["name"]);
            (shown, right) = (shown + counts[0], right + counts[1]);
            drawn += usize::from(first.is_some());
        }
    }
    println!("{right} of {shown} frames that show the anchor are right and trusted");
    assert!(shown <= 14 * right && 0 < drawn);
}
