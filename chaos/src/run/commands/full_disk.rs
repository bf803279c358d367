//! Fills a node's real disk with maps, deletes most of them, and records whether its space returns.
//!
//! Not here: the verdict (`judge::full_disk`).

use std::time::Duration;

use anchorhold_client::{AdminClient, Client, admin_v1, v1};
use anyhow::{Context as _, ensure};
use rand::Rng as _;
use rand::rngs::StdRng;

use super::CALL_DEADLINE;
use super::catch_up::store_map;
use super::headroom::retry;
use crate::events::{EventKind, FullDiskEvent};
use crate::run::Run;
use crate::workload::make_account;

const MAP_BYTES: u32 = 800_000;
/// Maps that are stored after the disk is full, and stay. The node's backlog has them before the deletes.
const LATER_MAPS: usize = 12;

/// An error means that the check could not be made. The node has `longest` from the last delete.
pub(super) async fn check(
    run: &Run,
    node: &str,
    releases_ballast: bool,
    rng: &mut StdRng,
    longest: Duration,
) -> anyhow::Result<()> {
    let disks = run.driver.small_disks.as_ref().context("the nodes have no tmpfs")?;
    let node_id = *run.driver.ids_of(&[node.to_owned()]).last().context("its id is not known")?;
    let mut others = run.driver.members();
    others.retain(|other| other.name != node);
    let admin = run.driver.admin_of(&others, CALL_DEADLINE)?;
    let (_, key) = make_account(&admin, "maps", 1, None, rng).await?;
    let client = Client::connect(run.driver.config_of(&others, &key, CALL_DEADLINE)).await?;

    // The other nodes keep their room.
    disks.fill(node, disks.free_bytes(node)? / 3)?;
    let checked = async {
        let mut doomed = Vec::new();
        while disk_of(&admin, node_id).await? != admin_v1::DiskState::Full {
            doomed.push(store_map(&client, MAP_BYTES, rng.random()).await?);
        }
        for _ in 0..LATER_MAPS {
            store_map(&client, MAP_BYTES, rng.random()).await?;
        }
        disks.fill(node, 0)?;
        if releases_ballast {
            admin.release_ballast(admin_v1::ReleaseBallastRequest { node_id }).await?;
        }
        let deleted_bytes = doomed.len() as u64 * u64::from(MAP_BYTES);
        for id in doomed {
            client.delete_anchor(v1::DeleteAnchorRequest { id, ..Default::default() }).await?;
        }
        let recovered = retry(longest, || async {
            let (disk, free_bytes) = (disk_of(&admin, node_id).await?, disks.free_bytes(node)?);
            ensure!(
                disk == admin_v1::DiskState::Normal,
                "{free_bytes} bytes are free after {longest:?}"
            );
            let status = admin.get_cluster_status(admin_v1::GetClusterStatusRequest {}).await?;
            ensure!(status.health() == admin_v1::Health::Healthy, "{}", status.problems.join("; "));
            Ok(())
        });
        let problem = recovered.await.err().map(|error| format!("{error:#}"));
        let event = FullDiskEvent { node: node.to_owned(), deleted_bytes, problem };
        run.events.append(EventKind::FullDisk(event)).map(drop)
    };
    let checked = checked.await;
    disks.free(node)?;
    checked
}

async fn disk_of(admin: &AdminClient, node_id: u64) -> anyhow::Result<admin_v1::DiskState> {
    let nodes = admin.list_nodes(admin_v1::ListNodesRequest {}).await?.nodes;
    Ok(nodes.iter().find(|node| node.node_id == node_id).context("it is not listed")?.disk())
}
