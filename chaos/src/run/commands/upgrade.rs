//! Upgrades, rolls back and finalizes a cluster by the steps of `docs/operate/upgrading.md`.
//!
//! Whenever an upgraded node is stopped, the previous release is tried on its data.

use std::time::Duration;

use anchorhold_client::{Reason, admin_v1};
use anyhow::{Context as _, bail, ensure};
use tokio::time::{Instant, sleep};

use super::{CALL_DEADLINE, admin};
use crate::driver::Release;
use crate::events::EventKind;
use crate::run::{Run, waits};
use crate::scenario::{Condition, Wait};

const LOOK_INTERVAL: Duration = Duration::from_millis(100);

/// Upgrades these nodes, or all that run the previous release.
pub(super) async fn upgrade(
    run: &Run,
    names: Vec<String>,
    longest: Duration,
) -> anyhow::Result<()> {
    let names = if names.is_empty() { nodes_of(run, Release::Previous) } else { names };
    for name in &names {
        let node_id = drain_and_stop(run, name, longest).await?;
        run.driver.set_release(name, Release::Current)?;
        if let Err(error) = start_and_resume(run, name, node_id, longest).await {
            // An administrator would roll this node back now.
            run.driver.stop_node(name).await?;
            try_previous_release(run, name, false).await?;
            return Err(error);
        }
    }
    Ok(())
}

pub(super) async fn roll_back(run: &Run, longest: Duration) -> anyhow::Result<()> {
    for name in &nodes_of(run, Release::Current) {
        let node_id = drain_and_stop(run, name, longest).await?;
        if try_previous_release(run, name, false).await? {
            run.driver.set_release(name, Release::Previous)?;
        }
        start_and_resume(run, name, node_id, longest).await?;
    }
    Ok(())
}

pub(super) async fn finalize(run: &Run, longest: Duration) -> anyhow::Result<()> {
    let finalized = admin(run)?.finalize_cluster(admin_v1::FinalizeClusterRequest {}).await?;
    ensure!(finalized.pending_node_ids.is_empty(), "not every node confirmed: {finalized:?}");
    for name in &run.driver.names() {
        let node_id = drain_and_stop(run, name, longest).await?;
        try_previous_release(run, name, true).await?;
        start_and_resume(run, name, node_id, longest).await?;
    }
    Ok(())
}

pub(super) async fn refused_finalize(run: &Run) -> anyhow::Result<()> {
    let mut upgraded = run.driver.members();
    upgraded.retain(|node| run.driver.release(&node.name) == Release::Current);
    let admin = run.driver.admin_of(&upgraded, CALL_DEADLINE)?;
    match admin.finalize_cluster(admin_v1::FinalizeClusterRequest {}).await {
        Err(error) if error.reason() == Some(Reason::FinalizeImpossible) => {
            for node_id in run.driver.ids_of(&nodes_of(run, Release::Previous)) {
                let node = anchorhold_model::NodeId(node_id);
                let words = format!("{node} runs an earlier release");
                ensure!(error.message().contains(&words), "{node} is not named: {error}");
            }
            Ok(())
        }
        Err(error) => Err(error.into()),
        Ok(_) => bail!("the cluster was finalized"),
    }
}

fn nodes_of(run: &Run, release: Release) -> Vec<String> {
    run.driver.names().into_iter().filter(|name| run.driver.release(name) == release).collect()
}

/// Returns the node's id.
async fn drain_and_stop(run: &Run, name: &str, longest: Duration) -> anyhow::Result<u64> {
    let ids = run.driver.ids_of(&[run.driver.node(name)?.name.clone()]);
    let node_id = *ids.last().with_context(|| format!("the id of {name} is not known"))?;
    let admin = admin(run)?;
    admin.drain_node(admin_v1::DrainNodeRequest { node_id }).await?;
    let give_up = Instant::now() + longest;
    while !is_drained(&admin.explain_node(admin_v1::ExplainNodeRequest { node_id }).await?) {
        ensure!(Instant::now() < give_up, "{name} is not drained within {longest:?}");
        sleep(LOOK_INTERVAL).await;
    }
    ensure!(run.driver.stop_node(name).await?, "{name} did not stop when it was told to");
    Ok(node_id)
}

/// What `node drain --wait` waits for. On a busy machine another voter may still be catching up.
pub(super) fn is_drained(node: &admin_v1::ExplainNodeResponse) -> bool {
    node.leaders == 0 && node.quorum_risk.is_none()
}

async fn start_and_resume(
    run: &Run,
    name: &str,
    node_id: u64,
    longest: Duration,
) -> anyhow::Result<()> {
    run.driver.start_node(name).await?;
    if !run.driver.wait_ready(name, longest).await {
        bail!("{name} is not ready after its restart: {}", run.driver.unready_reason(name).await);
    }
    admin(run)?.resume_node(admin_v1::ResumeNodeRequest { node_id }).await?;
    let healthy = Condition::Cluster(Wait::Healthy);
    waits::wait(run, &healthy, longest, run.clock.now_ns()).await.map_err(anyhow::Error::msg)
}

/// Records whether the previous release opens a stopped node's data, and returns that.
async fn try_previous_release(run: &Run, name: &str, is_finalized: bool) -> anyhow::Result<bool> {
    let error = run.driver.previous_release_error(name).await?;
    let opens = error.is_none();
    let node = name.to_owned();
    run.events.append(EventKind::PreviousReleaseTried { node, is_finalized, error })?;
    Ok(opens)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_node_without_leaders_is_not_stopped_while_a_quorum_needs_it() {
        let node = |leaders, quorum_risk| admin_v1::ExplainNodeResponse {
            leaders,
            quorum_risk,
            ..Default::default()
        };
        assert!(is_drained(&node(0, None)));
        assert!(!is_drained(&node(1, None)));
        assert!(!is_drained(&node(0, Some(admin_v1::Blocked::default()))));
    }
}
