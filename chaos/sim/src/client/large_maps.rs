//! Stores maps that outweigh the shards. The planner adds 1 MiB to each replica, which is more than the
//! clients write otherwise, and would hide a mistake in what a map takes on a disk.

use std::time::Duration;

use anchorhold_proto::{text, v1};
use tonic::Status;

use super::{Clients, geo};

const MAPS: u8 = 24;
const MAP_BYTES: usize = 500_000;
const RETRY_PAUSE: Duration = Duration::from_millis(50);

/// Stores each map in a new anchor, which is no part of the history.
pub(super) async fn store(clients: &Clients) {
    for number in 0..MAPS {
        while let Err(status) = store_one(clients, number).await {
            clients.world.note(format_args!("large map {number}: {}", status.message()));
            tokio::time::sleep(RETRY_PAUSE).await;
        }
    }
}

async fn store_one(clients: &Clients, number: u8) -> Result<(), Status> {
    // The ids of the other writes end in 1.
    let request_id = |step: u128| text::uuid_text(u128::from(number) << 64 | step);
    let mut client = clients.anchors(0);
    let anchor = Some(v1::Anchor { pose: Some(geo((0.0, 0.0))), ..v1::Anchor::default() });
    let request = v1::CreateAnchorRequest { anchor, request_id: request_id(2) };
    let id = client.create_anchor(request).await?.into_inner().anchor.unwrap_or_default().id;
    let content = vec![number; MAP_BYTES].into();
    let feature_map = Some(v1::FeatureMap { format: "large".to_owned(), content });
    let request_id = request_id(3);
    let request = v1::SetFeatureMapRequest { id, feature_map, request_id, ..Default::default() };
    client.set_feature_map(request).await.map(drop)
}
