//! Erases a user who owns anchors with maps.
//!
//! It has an account of its own, because no workload's checker expects anchors to vanish.
//!
//! Not here: whether nodes refuse an erased user's token (`workload::app::revocation`).

use std::time::Duration;

use anchorhold_client::{Client, v1};
use anyhow::{Context as _, ensure};
use rand::rngs::StdRng;
use rand::{Rng as _, RngCore as _};
use tokio::time::{Instant, sleep};

const ANCHORS: usize = 4;
const MAP_BYTES: usize = 500_000;
const RETRY_PAUSE: Duration = Duration::from_millis(200);

/// Stores a new user's anchors and erases the user. The account must be empty afterwards.
pub(super) async fn run(owner: &Client, rng: &mut StdRng, longest: Duration) -> anyhow::Result<()> {
    let subject = format!("leaver-{:016x}", rng.random::<u64>());
    for _ in 0..ANCHORS {
        let pose = Some(v1::Pose::on_earth(0.0, 0.0, 0.0));
        let anchor = v1::Anchor { pose, creator: subject.clone(), ..Default::default() };
        let created = owner.create_anchor(anchor).await?;
        let id = created.anchor.context("a created anchor is returned")?.id;
        let mut content = vec![0_u8; MAP_BYTES];
        rng.fill_bytes(&mut content);
        let map = v1::FeatureMap { format: "chaos/noise".to_owned(), content: content.into() };
        let request = v1::SetFeatureMapRequest { id, feature_map: Some(map), ..Default::default() };
        owner.set_feature_map(request).await?;
    }
    let request =
        v1::EraseSubjectRequest { subject, allow_unconfirmed: true, ..Default::default() };
    let begun = Instant::now();
    while !owner.erase_subject(request.clone()).await?.complete {
        ensure!(begun.elapsed() < longest, "the erasure is not complete after {longest:?}");
        sleep(RETRY_PAUSE).await;
    }
    let left = owner.list_anchors(v1::ListAnchorsRequest::default()).await?.anchors.len();
    ensure!(left == 0, "{left} anchors of erased users are left");
    Ok(())
}
