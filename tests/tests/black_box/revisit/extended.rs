//! Extends the maps of the road cameras by day and by night.

use anchorhold_client::{Axes, Client};
use anchorhold_proto::convert::transform_to_wire;
use anchorhold_tests::cluster::shared;
use anchorhold_tests::input::required_path;
use serde_json::Value;

use super::{REVISIT_VARIABLE, SCENES, Scene, resolve, truth};
use crate::hosting::connect;

/// Whether each frame of other days and of nights resolves: as hosted, after a second pass in the same
/// light, and after one at night. No pass has any of those frames.
async fn outcomes(scene: &Scene, client: &Client, anchor: &Value) -> Vec<Vec<bool>> {
    let [host, day, night] =
        [&anchor["host"], &anchor["queries"]["other day"], &anchor["queries"]["night"]]
            .map(|names| names.as_array().unwrap());
    let half = |first: usize| Vec::from_iter(host.iter().skip(first).step_by(2).cloned());
    let mut hosted = anchor.clone();
    hosted["host"] = half(0).into();
    let (id, mut outcomes) = (scene.host_as(client, &hosted, true).await, Vec::new());
    for pass in [&[], &half(1)[..], &night[..4]] {
        if !pass.is_empty() {
            let frames = pass.iter().map(|name| scene.frame(name)).collect();
            let at = transform_to_wire(&truth(anchor));
            client.extend_map(frames, Axes::OpenCv, at, &id).await.unwrap();
        }
        let mut right = Vec::new();
        for name in day.iter().chain(&night[4..]) {
            let response = resolve(client, &id, scene.frame(name)).await;
            right.push(scene.is_right(anchor, ("", name), &response));
        }
        outcomes.push(right);
    }
    outcomes
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs ANCHORHOLD_LONG and ANCHORHOLD_REVISIT"]
async fn a_second_pass_keeps_what_resolved_and_a_night_pass_adds_the_night() {
    let scene = Scene::read(&required_path(REVISIT_VARIABLE).join(SCENES[0].0), SCENES[0].1);
    let cluster = shared().await;
    let (client, mut all) = (connect(&cluster).await, <[Vec<bool>; 3]>::default());
    for anchor in scene.visits["anchors"].as_array().unwrap() {
        for (all, right) in all.iter_mut().zip(outcomes(&scene, &client, anchor).await) {
            all.extend(right);
        }
    }
    let right = all.each_ref().map(|frames| frames.iter().filter(|it| **it).count());
    let lost = all[0].iter().zip(&all[1]).filter(|(before, after)| before > after).count();
    println!("{right:?} of {} frames are right; the second pass loses {lost}", all[0].len());
    assert!(20 * lost <= right[0]);
    assert!(right[0] < right[2] && right[2] == all[2].len());
}
