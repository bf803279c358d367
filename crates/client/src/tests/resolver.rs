//! What a resolver sends while it finds nothing, on a simulated clock.

use std::time::Duration;

use nalgebra::{Isometry3, Vector3};

use super::{connect, fail, fake};
use crate::frame::transform;
use crate::{Axes, Reason, Resolver, ResolverHint, v1};

async fn resolver(nodes: &[fake::Node]) -> Resolver {
    let ids = v1::AnchorIds { ids: vec![super::anchor_id()] };
    let prior = Some(v1::localize_request::Prior::Anchors(ids));
    let request = v1::LocalizeRequest { prior, ..Default::default() };
    Resolver::new(&connect(nodes).await, request, Axes::OpenCv)
}

fn frame_at(pose: Isometry3<f64>) -> v1::Observation {
    v1::Observation {
        tracking_from_camera: Some(transform(&pose)),
        camera: Some(v1::Camera { width: 400, height: 100, ..Default::default() }),
        pixels: vec![0; 400 * 100].into(),
        ..Default::default()
    }
}

/// The frames of the second minute: small ones, large ones, and their pixels.
async fn second_minute(pose_at: impl Fn(f64) -> Isometry3<f64>) -> (usize, usize, usize) {
    let nodes = fake::start(1).await;
    let mut resolver = resolver(&nodes).await;
    for tick in 0..1_200 {
        if tick == 600 {
            nodes[0].received.lock().clear();
        }
        let time = Duration::from_millis(100 * tick);
        let frame = frame_at(pose_at(time.as_secs_f64()));
        assert!(resolver.add_at(frame, time).await.unwrap().is_none());
    }
    let sizes = Vec::from_iter(nodes[0].received.lock().iter().map(|it| it.parse().unwrap()));
    let large = sizes.iter().filter(|pixels| 400 * 100 <= **pixels).count();
    (sizes.len() - large, large, sizes.iter().sum::<usize>())
}

#[tokio::test]
async fn a_resolver_that_finds_nothing_backs_off() {
    let walk = |seconds: f64| Isometry3::translation(1.2 * seconds, 0.0, 0.0);
    let turn = |seconds: f64| Isometry3::rotation(Vector3::y() * seconds);
    let (small, large, pixels) = second_minute(walk).await;
    assert!(small == 60 && (7..=10).contains(&large), "{small} {large}");
    assert!(pixels < 60 * 35_000, "{pixels}");
    let (small, large, _) = second_minute(|seconds| walk(seconds) * turn(seconds)).await;
    assert!(small <= 60 && large <= 10, "{small} {large}");
    let (small, large, _) = second_minute(|seconds| walk((seconds - 60.0).max(0.0))).await;
    assert!(small <= 60 && large <= 10, "{small} {large}");
    let (small, large, _) = second_minute(|_| walk(0.0)).await;
    assert!((5..=8).contains(&small) && (1..=3).contains(&large), "{small} {large}");
}

#[tokio::test]
async fn evidence_goes_back_until_a_refresh_a_reset_or_a_refusal() {
    let nodes = fake::start(1).await;
    let mut resolver = resolver(&nodes).await;
    let evidence_at = async |resolver: &mut Resolver, seconds| {
        let time = Duration::from_secs(seconds);
        resolver.add_at(frame_at(Isometry3::identity()), time).await.ok()?;
        Some(resolver.last_response().evidence.clone())
    };
    // Each frame is sent small and large.
    assert_eq!(evidence_at(&mut resolver, 0).await.unwrap(), "0 0 ");
    assert_eq!(evidence_at(&mut resolver, 2).await.unwrap(), "0 0 2 2 ");
    assert_eq!((resolver.hint(), resolver.progress()), (ResolverHint::MoveCloser, 0.3));
    resolver.refresh();
    assert_eq!((resolver.hint(), resolver.progress()), (ResolverHint::LookAround, 0.0));
    assert_eq!(evidence_at(&mut resolver, 3).await.unwrap(), "3 3 ");
    resolver.reset();
    assert_eq!(evidence_at(&mut resolver, 4).await.unwrap(), "4 4 ");
    nodes[0].script([fail(Reason::FieldInvalid)]);
    assert_eq!(evidence_at(&mut resolver, 6).await, None);
    assert_eq!(evidence_at(&mut resolver, 7).await.unwrap(), "7 7 ");
}

#[tokio::test]
async fn frames_that_fail_back_off_until_one_succeeds() {
    let nodes = fake::start(1).await;
    let (mut resolver, mut failed) = (resolver(&nodes).await, Vec::new());
    nodes[0].script([Reason::FieldInvalid; 8].map(fail));
    for second in 0..120 {
        if second == 118 {
            nodes[0].script([Reason::FieldInvalid; 2].map(fail));
            resolver.refresh();
        }
        let added = resolver.add_at(frame_at(Isometry3::identity()), Duration::from_secs(second));
        failed.extend(added.await.is_err().then_some(second));
    }
    assert_eq!(failed, [0, 1, 2, 5, 12, 27, 57, 87, 118, 119]);
}
