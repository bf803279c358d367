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
/// With less, the deleted maps may not make room for the log's next segment and a normal disk's reserve.
const FREE_BYTES_MIN: u64 = 400_000_000;
/// Maps that are stored after the disk is full, and stay. The node's backlog has them before the deletes.
const LATER_BYTES: u64 = 12 * MAP_BYTES as u64;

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
    let (account, key) = make_account(&admin, "maps", 1, None, rng).await?;
    let client = Client::connect(run.driver.config_of(&others, &key, CALL_DEADLINE)).await?;

    // The maps of an earlier check may still take space.
    let free_bytes = retry(longest, || async {
        let free_bytes = disks.free_bytes(node)?;
        ensure!(
            FREE_BYTES_MIN <= free_bytes,
            "it needs {FREE_BYTES_MIN} free bytes and has {free_bytes}; raise tmpfs_bytes"
        );
        Ok(free_bytes)
    })
    .await?;
    // The amounts are fixed beforehand: while the status lags, a fast cluster would fill the other disks too.
    let (first_bytes, left_bytes) = (free_bytes / 4, free_bytes / 20);
    let mut doomed = store_maps(&client, first_bytes, rng).await?;
    retry(longest, || ensure_caught_up(&admin, account)).await?;
    let checked = async {
        disks.fill(node, left_bytes)?;
        doomed.extend(store_maps(&client, left_bytes, rng).await?);
        retry(longest, || async {
            disks.fill(node, 0)?;
            let disk = disk_of(&admin, node_id).await?;
            ensure!(disk == admin_v1::DiskState::Full, "its disk does not count as full");
            Ok(())
        })
        .await?;
        store_maps(&client, LATER_BYTES, rng).await?;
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

/// Stores maps of at least so many bytes together, and returns their anchors' ids.
async fn store_maps(client: &Client, bytes: u64, rng: &mut StdRng) -> anyhow::Result<Vec<String>> {
    let mut ids = Vec::new();
    for _ in 0..bytes.div_ceil(MAP_BYTES.into()) {
        ids.push(store_map(client, MAP_BYTES, rng.random()).await?);
    }
    Ok(ids)
}

/// Fails unless all replicas of an account's shard have applied the same entries.
async fn ensure_caught_up(admin: &AdminClient, account: u32) -> anyhow::Result<()> {
    let request = admin_v1::ListShardsRequest { account, ..Default::default() };
    let shards = admin.list_shards(request).await?.shards;
    let replicas = &shards.first().context("the account has no shard")?.replicas;
    let are_equal = replicas.windows(2).all(|pair| pair[0].applied_index == pair[1].applied_index);
    ensure!(are_equal, "a replica has not applied the first maps");
    Ok(())
}

async fn disk_of(admin: &AdminClient, node_id: u64) -> anyhow::Result<admin_v1::DiskState> {
    let nodes = admin.list_nodes(admin_v1::ListNodesRequest {}).await?.nodes;
    Ok(nodes.iter().find(|node| node.node_id == node_id).context("it is not listed")?.disk())
}
