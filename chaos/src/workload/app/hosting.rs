//! A user who hosts an anchor in the rendered scene, resolves it from other views, and hosts the next one.

use std::time::Duration;

use anchorhold_client::v1;
use anchorhold_photos::Scene;
use anchorhold_proto::convert::{transform_from_wire, transform_to_wire};
use rand::Rng as _;
use tokio::time::{Instant, sleep};

use super::{Known, POLL_INTERVAL, User, shown};
use crate::history::app::Audience;
use crate::history::{Action, Outcome, Row, ViewedBy};
use crate::workload::population::anywhere;
use crate::workload::wire::{self, Draft, Request, Write};

/// Time between two resolves.
const RESOLVE_INTERVAL: Duration = Duration::from_secs(2);
/// Resolves of one anchor before the next one is hosted.
const RESOLVES_PER_ANCHOR: usize = 15;

/// The frames of the session that hosts, and of one that resolves. Both track in the scene's frame.
pub(crate) struct Sessions {
    pub(crate) host: Vec<v1::Observation>,
    pub(crate) resolve: Vec<v1::Observation>,
}

pub(crate) fn render() -> anyhow::Result<Sessions> {
    let (scene, camera) = (Scene::new(1), Scene::camera());
    let intrinsics = v1::Camera {
        model: camera.model().to_string(),
        width: camera.width(),
        height: camera.height(),
        params: camera.params().to_vec(),
        focal_length_sigma: 0.0,
    };
    let frame = |pose| {
        anyhow::Ok(v1::Observation {
            camera: Some(intrinsics.clone()),
            tracking_from_camera: Some(transform_to_wire(&pose)),
            pixels: scene.render(&camera, &pose)?.grey().into(),
            ..Default::default()
        })
    };
    Ok(Sessions {
        host: Scene::mapping_poses().into_iter().map(frame).collect::<Result<_, _>>()?,
        resolve: Scene::query_poses().into_iter().map(frame).collect::<Result<_, _>>()?,
    })
}

pub(super) async fn run(mut user: User) -> anyhow::Result<()> {
    let sessions = tokio::task::spawn_blocking(render).await??;
    while user.task.stage.goes_on() {
        // Each anchor at another place, so that the map of another one gives a wrong pose.
        let [x, y, z] = [(); 3].map(|()| user.task.rng.random_range(0.0..0.5));
        let (position, orientation) =
            (v1::Vector3 { x, y, z }, v1::Quaternion { w: 1.0, ..Default::default() });
        let truth = v1::RigidTransform { position: Some(position), orientation: Some(orientation) };
        let Some(anchor) = host(&mut user, sessions.host.clone(), truth).await? else {
            pause(&user).await;
            continue;
        };
        for frame in sessions.resolve.iter().cycle().take(RESOLVES_PER_ANCHOR) {
            // So that notes link to it.
            user.announce(anchor);
            resolve(&user, anchor.id, frame.clone(), truth).await?;
            if !pause(&user).await {
                return Ok(());
            }
        }
        user.delete(anchor.id).await?;
    }
    Ok(())
}

/// Waits for the next turn; `false` once the workload is to stop.
async fn pause(user: &User) -> bool {
    let begun = Instant::now();
    while user.task.stage.goes_on() && begun.elapsed() < RESOLVE_INTERVAL {
        sleep(POLL_INTERVAL).await;
    }
    user.task.stage.goes_on()
}

async fn host(
    user: &mut User,
    frames: Vec<v1::Observation>,
    tracking_from_anchor: v1::RigidTransform,
) -> anyhow::Result<Option<Known>> {
    let mut value = user.task.next_value();
    while Audience::of(value) != Audience::Public {
        value = user.task.next_value();
    }
    let position = anywhere(&mut user.task.rng);
    let draft = Draft { value, position, expire: None };
    let write = Write::create_by(&mut user.task.rng, draft, |anchor, request_id| {
        let (anchor, tracking_from_anchor) = (Some(anchor), Some(tracking_from_anchor));
        Request::Host(v1::HostAnchorRequest {
            anchor,
            frames,
            tracking_from_anchor,
            request_id,
            ..Default::default()
        })
    });
    Ok(user.write(write).await?.map(|id| Known { id, position }))
}

async fn resolve(
    user: &User,
    id: u128,
    frame: v1::Observation,
    truth: v1::RigidTransform,
) -> anyhow::Result<()> {
    let ids = v1::AnchorIds { ids: vec![wire::text_of_id(id)] };
    let request = v1::LocalizeRequest {
        observation: Some(frame),
        prior: Some(v1::localize_request::Prior::Anchors(ids)),
        include_linked: true,
        omit_inliers: true,
        ..Default::default()
    };
    let stage = &user.task.stage;
    let begun = (user.task.number, stage.clock.now_ns());
    let reply = user.client.localize(request).await;
    if let Ok(reply) = &reply {
        let linked = shown(reply.linked.iter().filter_map(|linked| linked.anchor.as_ref()));
        stage.record_read(begun, Action::View { by: ViewedBy::Localize }, Ok((linked, None)))?;
    }
    let row = |found: &v1::LocalizedAnchor| {
        let pose = transform_from_wire(found.tracking_from_anchor?);
        let error = transform_from_wire(truth).inv_mul(&pose);
        // How far off a point is drawn that lies a meter from the anchor, at most.
        wire::row_of(
            found.anchor.as_ref()?,
            error.translation.vector.norm() + error.rotation.angle(),
        )
    };
    let answer = reply.map(|reply| {
        let trusted = reply.anchors.iter().filter(|found| found.trusted);
        let rows = trusted.map(|found| row(found).unwrap_or(Row::NOTHING)).collect();
        (Outcome::Rows { rows, complete: reply.complete }, reply.serving)
    });
    stage.record_read(begun, Action::Resolve { id }, answer).map(drop)
}
