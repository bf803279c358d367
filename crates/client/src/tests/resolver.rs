//! What a resolver sends while it finds nothing, on a simulated clock.

use std::time::Duration;

use nalgebra::{Isometry3, Vector3};

use super::{connect, fake};
use crate::frame::transform;
use crate::{Axes, Resolver, v1};

/// The frames of the second minute: small ones, large ones, and their bytes.
async fn second_minute(pose_at: impl Fn(f64) -> Isometry3<f64>) -> (usize, usize, usize) {
    let nodes = fake::start(1).await;
    let ids = v1::AnchorIds { ids: vec![super::anchor_id()] };
    let prior = Some(v1::localize_request::Prior::Anchors(ids));
    let request = v1::LocalizeRequest { prior, ..Default::default() };
    let mut resolver = Resolver::new(&connect(&nodes).await, request, Axes::OpenCv);
    let frame = v1::Observation {
        camera: Some(v1::Camera { width: 400, height: 100, ..Default::default() }),
        pixels: vec![0; 400 * 100].into(),
        ..Default::default()
    };
    for tick in 0..1_200 {
        if tick == 600 {
            nodes[0].received.lock().clear();
        }
        let time = Duration::from_millis(100 * tick);
        let tracking_from_camera = Some(transform(&pose_at(time.as_secs_f64())));
        let frame = v1::Observation { tracking_from_camera, ..frame.clone() };
        assert!(resolver.add_at(frame, time).await.unwrap().is_none());
    }
    let sizes = Vec::from_iter(nodes[0].received.lock().iter().map(|it| it.parse().unwrap()));
    let large = sizes.iter().filter(|bytes| 40_000 < **bytes).count();
    (sizes.len() - large, large, sizes.iter().sum::<usize>())
}

#[tokio::test]
async fn a_resolver_that_finds_nothing_backs_off() {
    let walk = |seconds: f64| Isometry3::translation(1.2 * seconds, 0.0, 0.0);
    let turn = |seconds: f64| Isometry3::rotation(Vector3::y() * seconds);
    let (small, large, bytes) = second_minute(walk).await;
    assert!((28..=30).contains(&small) && (7..=10).contains(&large), "{small} {large}");
    assert!(bytes < 30 * 26_000 + 10 * 41_000, "{bytes}");
    let (small, large, _) = second_minute(|seconds| walk(seconds) * turn(seconds)).await;
    assert!(small <= 30 && large <= 10, "{small} {large}");
    let (small, large, _) = second_minute(|seconds| walk((seconds - 60.0).max(0.0))).await;
    assert!(small <= 30 && large <= 10, "{small} {large}");
    let (small, large, _) = second_minute(|_| walk(0.0)).await;
    assert!((5..=8).contains(&small) && (1..=3).contains(&large), "{small} {large}");
}
