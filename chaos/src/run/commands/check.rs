//! Checks how the cluster behaves while a fault is on.
//!
//! A check that fails is recorded as a recovery that did not come in time, and the run continues.

use std::time::Duration;

use anchorhold_client::{AdminClient, Client, Reason, admin_v1};
use anyhow::{Context as _, ensure};
use futures::future::try_join_all;
use rand::rngs::StdRng;
use tokio::time::sleep;

use super::accounts::NewAccounts;
use super::failover::unused_id_in;
use super::headroom::AcceptedLoss;
use super::upgrade::is_drained;
use super::{CALL_DEADLINE, catch_up, full_disk, probe};
use crate::events::EventKind;
use crate::run::{Run, waits};
use crate::scenario::Expectation;

/// How often a check is made. It must hold each time.
const LOOKS: usize = 5;
const LOOK_INTERVAL: Duration = Duration::from_secs(1);
const WRITE_DEADLINE: Duration = Duration::from_secs(5);
/// Shards of each workload that are written to, at most: the check must not be a flood.
const SHARDS_MAX: usize = 16;

pub(super) async fn run(
    run: &Run,
    expectation: &Expectation,
    accounts: &NewAccounts,
    accepted_loss: &mut Option<AcceptedLoss>,
    rng: &mut StdRng,
    longest: Duration,
) -> anyhow::Result<()> {
    let checked = match expectation {
        Expectation::WritesSucceed { at } => {
            let checks: Vec<_> = at.iter().map(|node| writes_succeed(run, node)).collect();
            try_join_all(checks).await.map(drop)
        }
        Expectation::StatusFails { at } => {
            let checks: Vec<_> = at.iter().map(|node| status_fails(run, node)).collect();
            try_join_all(checks).await.map(drop)
        }
        Expectation::DrainWaits { node } => drain_waits(run, node).await,
        Expectation::PairCatchesUp { region, map_bytes } => {
            let clients = accounts.clients(run, region).await?;
            ensure!(!clients.is_empty(), "no `create_account` in {region} came before it");
            catch_up::check(run, region, &clients, *map_bytes, longest).await
        }
        Expectation::CanLose { zone } => {
            *accepted_loss = None;
            AcceptedLoss::wait_for(run, zone, longest).await.map(|it| *accepted_loss = Some(it))
        }
        Expectation::LossRebuilt {} => match accepted_loss.take() {
            Some(loss) => return loss.check_rebuilt(run, longest).await,
            None => Err(anyhow::anyhow!("no `can_lose` has held before it")),
        },
        Expectation::DeletesFreeSpace { node, release_ballast } => {
            full_disk::check(run, node, *release_ballast, rng, longest).await
        }
    };
    if let Err(error) = checked {
        let text = format!("in the check that {expectation}: {error:#}");
        run.events.append(EventKind::WaitMissed { text })?;
    }
    Ok(())
}

fn admin_at(run: &Run, node: &str) -> anyhow::Result<AdminClient> {
    run.driver.admin_of(&[run.driver.node(node)?], CALL_DEADLINE)
}

async fn writes_succeed(run: &Run, node: &str) -> anyhow::Result<()> {
    let shards = waits::data_shards(&admin_at(run, node)?).await?;
    let mut writes = Vec::new();
    for workload in &run.workloads {
        let config =
            run.driver.config_of(&[run.driver.node(node)?], workload.api_key(), WRITE_DEADLINE);
        let client = Client::connect(config).await?;
        let ids = shards.iter().filter_map(|shard| unused_id_in(shard, workload.account()));
        writes.extend(ids.take(SHARDS_MAX).map(|id| keep_writing(client.clone(), id)));
    }
    ensure!(!writes.is_empty(), "{node} lists no shard of a workload");
    try_join_all(writes).await.map(drop).with_context(|| format!("a write at {node} failed"))
}

async fn keep_writing(client: Client, unused_id: String) -> anyhow::Result<()> {
    for _ in 0..LOOKS {
        if let Err(error) = client.delete_anchor(probe::delete(&unused_id)).await
            && error.reason() != Some(Reason::AnchorNotFound)
        {
            return Err(error.into());
        }
        sleep(LOOK_INTERVAL).await;
    }
    Ok(())
}

async fn status_fails(run: &Run, node: &str) -> anyhow::Result<()> {
    let admin = admin_at(run, node)?;
    for _ in 0..LOOKS {
        let status = admin.get_cluster_status(admin_v1::GetClusterStatusRequest {}).await?;
        if status.health() == admin_v1::Health::Healthy {
            let zones = admin.get_headroom(admin_v1::GetHeadroomRequest {}).await?.zones;
            let has_risk = 1 < zones.len() && zones.iter().any(|zone| !zone.risks.is_empty());
            ensure!(has_risk, "`cluster status --check` passes at {node}");
        }
        sleep(LOOK_INTERVAL).await;
    }
    Ok(())
}

async fn drain_waits(run: &Run, node: &str) -> anyhow::Result<()> {
    let node_id = *run.driver.ids_of(&[node.to_owned()]).last().context("its id is not known")?;
    let admin = admin_at(run, node)?;
    admin.drain_node(admin_v1::DrainNodeRequest { node_id }).await?;
    let checked = ensure_quorum_risk(&admin, node_id).await;
    admin.resume_node(admin_v1::ResumeNodeRequest { node_id }).await?;
    checked
}

async fn ensure_quorum_risk(admin: &AdminClient, node_id: u64) -> anyhow::Result<()> {
    for _ in 0..LOOKS {
        sleep(LOOK_INTERVAL).await;
        let node = admin.explain_node(admin_v1::ExplainNodeRequest { node_id }).await?;
        // Leaders that are still moving would only delay the drain.
        let without_leaders = admin_v1::ExplainNodeResponse { leaders: 0, ..node };
        ensure!(!is_drained(&without_leaders), "the cluster sees no risk to a quorum");
    }
    Ok(())
}
