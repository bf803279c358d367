//! What is done with the nodes that a failover removed: checking the fence, salvage, rejoining.

use std::ffi::OsString;
use std::time::{Duration, UNIX_EPOCH};

use anchorhold_cluster::{HttpPort, Started, url};
use anyhow::Context as _;
use tokio::time::{Instant, sleep};

use super::probe::{Probe, unused_id};
use super::{CALL_DEADLINE, note};
use crate::driver::NodeHandle;
use crate::events::{FailoverEvent, FenceCheck, RegionEvent};
use crate::run::Run;

/// How long a node may take to find out that it is fenced, or to remember it.
const FENCED_MAX: Duration = Duration::from_secs(20);
const LOOK_INTERVAL: Duration = Duration::from_millis(25);

fn nodes<'a>(run: &'a Run, failover: &FailoverEvent) -> Vec<&'a NodeHandle> {
    let is_removed = |node: &&NodeHandle| {
        let ids = run.driver.ids_of(std::slice::from_ref(&node.name));
        node.region == failover.region
            || ids.last().is_some_and(|id| failover.removed_node_ids.contains(id))
    };
    run.driver.nodes().iter().filter(is_removed).collect()
}

/// Records when each node reports that it is fenced, and whether it answers calls afterwards.
pub(super) async fn check_fenced(run: &Run, failover: &FailoverEvent) -> anyhow::Result<()> {
    let check = async |node: &NodeHandle| {
        let fenced_ns = until_fenced(run.driver.http_port(node)).await.then(|| run.clock.now_ns());
        let mut answered = Vec::new();
        for workload in &run.workloads {
            let id = unused_id(u128::from(workload.account()) << 96, None).context("no id")?;
            let mut probe =
                Probe::new(node.client_address, run.driver.ca_file(), workload.api_key())?;
            if probe.answers_read(&id).await {
                answered.push(format!("a read of {}", workload.name()));
            }
            if probe.answers_delete(&id).await {
                answered.push(format!("a write of {}", workload.name()));
            }
        }
        let ids = run.driver.ids_of(std::slice::from_ref(&node.name));
        let node_id = ids.into_iter().rfind(|id| failover.removed_node_ids.contains(id));
        let node_id = node_id.with_context(|| format!("{} was not removed", node.name))?;
        let (epoch, node) = (failover.epoch, node.name.clone());
        let check = FenceCheck { epoch, node, node_id, fenced_ns, answered };
        note(run, RegionEvent::FenceChecked(check))
    };
    let checks: Vec<_> = nodes(run, failover).into_iter().map(check).collect();
    futures::future::try_join_all(checks).await.map(drop)
}

async fn until_fenced(port: HttpPort) -> bool {
    let give_up = Instant::now() + FENCED_MAX;
    while port.wait_until_started(Duration::ZERO).await != Ok(Started::Fenced) {
        if give_up <= Instant::now() {
            return false;
        }
        sleep(LOOK_INTERVAL).await;
    }
    true
}

/// Exports what changed since each workload's last sync time, with the commands of the runbook.
pub(super) async fn salvage(run: &Run, failover: &FailoverEvent) -> anyhow::Result<()> {
    let names = stop(run, failover)?;
    run.driver.start_for_salvage(&names).await?;
    for workload in &run.workloads {
        let promise = failover.accounts.iter().find(|it| it.account == workload.account());
        let Some(promise) = promise else { continue };
        let file = run.directory.salvage_file(workload.name(), failover.epoch);
        std::fs::create_dir_all(file.parent().context("a file has a directory")?)?;
        let since = UNIX_EPOCH + Duration::from_millis(promise.last_sync_unix_ms);
        let flags = [
            format!("--changed-since={}", prost_types::Timestamp::from(since)),
            format!("--timeout={}", CALL_DEADLINE.as_secs()),
            "--no-feature-maps".to_owned(),
        ];
        let endpoints = nodes(run, failover).into_iter();
        let endpoints = endpoints.map(|node| url(node.client_address, run.driver.ca_file()));
        let endpoints = endpoints.map(|url| format!("--endpoint={url}"));
        let mut arguments = vec![OsString::from("export"), file.into()];
        arguments.extend(flags.into_iter().chain(endpoints).map(OsString::from));
        let exported = run.driver.run_client(workload.api_key(), arguments).await;
        exported.with_context(|| format!("exporting {}", workload.name()))?;
    }
    note(run, RegionEvent::Salvaged { epoch: failover.epoch })
}

/// Empties the nodes and lets them join as new ones.
pub(super) async fn rejoin(run: &Run, failover: &FailoverEvent) -> anyhow::Result<()> {
    run.driver.rejoin(&stop(run, failover)?).await
}

/// Kills the nodes. Returns their names.
fn stop(run: &Run, failover: &FailoverEvent) -> anyhow::Result<Vec<String>> {
    let names: Vec<String> = nodes(run, failover).iter().map(|node| node.name.clone()).collect();
    run.driver.kill(&names)?;
    note(run, RegionEvent::OldNodesStopped { epoch: failover.epoch })?;
    Ok(names)
}
