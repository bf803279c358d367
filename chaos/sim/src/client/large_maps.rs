//! Stores maps that outweigh the shards. The planner adds 1 MiB to each replica, which is more than the
//! clients write otherwise, and would hide a mistake in what a map takes on a disk.

use std::time::Duration;

use anchorhold_proto::v1::anchor_service_client::AnchorServiceClient;
use anchorhold_proto::{text, v1};
use tonic::Status;

use super::{Clients, Key, geo};
use crate::node::client_address;
use crate::seams;

const MAPS: u8 = 24;
const MAP_BYTES: usize = 500_000;
const RETRY_PAUSE: Duration = Duration::from_millis(50);

/// The anchors that have those maps.
pub(crate) struct LargeMaps {
    key: Key,
    ids: Vec<String>,
}

impl LargeMaps {
    pub(crate) const BYTES: u64 = MAPS as u64 * MAP_BYTES as u64;

    /// Deletes the anchors, through a node.
    pub(crate) async fn delete(self, node: usize) -> Result<(), String> {
        let channel = seams::channel(&client_address(node))?;
        let mut client = AnchorServiceClient::with_interceptor(channel, self.key);
        for (number, id) in (0..).zip(self.ids) {
            let request_id = request_id(number, 4);
            let request = v1::DeleteAnchorRequest { id, request_id, ..Default::default() };
            while client.delete_anchor(request.clone()).await.is_err() {
                tokio::time::sleep(RETRY_PAUSE).await;
            }
        }
        Ok(())
    }
}

/// The ids of the other writes end in 1.
fn request_id(number: u8, step: u128) -> String {
    text::uuid_text(u128::from(number) << 64 | step)
}

/// Stores each map in a new anchor, which is no part of the history.
pub(super) async fn store(clients: &Clients) {
    let mut ids = Vec::new();
    for number in 0..MAPS {
        ids.push(loop {
            match store_one(clients, number).await {
                Ok(id) => break id,
                Err(status) => {
                    clients.world.note(format_args!("large map {number}: {}", status.message()));
                }
            }
            tokio::time::sleep(RETRY_PAUSE).await;
        });
    }
    *clients.world.large_maps.lock() = Some(LargeMaps { key: clients.key.clone(), ids });
}

async fn store_one(clients: &Clients, number: u8) -> Result<String, Status> {
    let mut client = clients.anchors(0);
    let anchor = Some(v1::Anchor { pose: Some(geo((0.0, 0.0))), ..v1::Anchor::default() });
    let request = v1::CreateAnchorRequest { anchor, request_id: request_id(number, 2) };
    let id = client.create_anchor(request).await?.into_inner().anchor.unwrap_or_default().id;
    let content = vec![number; MAP_BYTES].into();
    let feature_map = Some(v1::FeatureMap { format: "large".to_owned(), content });
    let request_id = request_id(number, 3);
    let request =
        v1::SetFeatureMapRequest { id: id.clone(), feature_map, request_id, ..Default::default() };
    client.set_feature_map(request).await.map(|_| id)
}
