//! A recovery from a lost quorum: the plan, `apply` until it is complete, and a write to every shard.

use std::collections::BTreeMap;
use std::time::Duration;

use anchorhold_client::admin_v1::{RecoverClusterRequest, RecoverClusterResponse};
use anchorhold_model::catalog::Failover;
use anchorhold_proto::convert::range_from_wire;
use anyhow::{Context as _, ensure};
use tokio::time::{Instant, sleep};

use super::failover::{run_start_unix_ns, write_to_every_shard};
use super::{note, old_nodes};
use crate::driver::NodeHandle;
use crate::events::{AccountPromise, FailoverEvent, RangePromise, RegionEvent};
use crate::run::{Run, waits};

/// Between two calls that failed.
const RETRY_PAUSE: Duration = Duration::from_millis(250);
/// Where the node that runs an interrupted recovery ends: the catalog is recovered, and no shard.
const HALFWAY: &str = "failover.catalog";

/// The nodes that run, asked in turn.
struct Survivors<'a> {
    run: &'a Run,
    nodes: Vec<&'a NodeHandle>,
    turn: usize,
    give_up: Instant,
}

/// Gives up all nodes that are down, and records it.
pub(super) async fn run(
    run: &Run,
    interrupt: bool,
    longest: Duration,
) -> anyhow::Result<FailoverEvent> {
    let nodes = run.driver.members();
    let mut lost = run.driver.names();
    lost.retain(|name| nodes.iter().all(|node| node.name != *name));
    ensure!(!nodes.is_empty() && !lost.is_empty(), "some nodes must run, and some be down");
    let id_of = |name: &String| run.driver.ids_of(std::slice::from_ref(name)).pop();
    let lost_node_ids: Vec<u64> = lost.iter().filter_map(id_of).collect();
    let mut survivors = Survivors { run, nodes, turn: 0, give_up: Instant::now() + longest };
    let request = RecoverClusterRequest { lost_node_ids, ..Default::default() };
    let plan = survivors.until_done(&request).await.context("the plan")?.0;
    let confirm_lost_node_ids = request.lost_node_ids.clone();
    let apply = RecoverClusterRequest { apply: true, confirm_lost_node_ids, ..request };
    let ranges = promises(&plan, run_start_unix_ns(run))?;
    let mut event = FailoverEvent {
        epoch: plan.epoch,
        region: Failover::RECOVERY.to_owned(),
        served_by: "the survivors".to_owned(),
        asked_ns: run.clock.now_ns(),
        shards: u32::try_from(ranges.len())?,
        removed_node_ids: plan.removed_node_ids.clone(),
        accounts: by_account(&ranges),
        ..FailoverEvent::default()
    };
    note(run, RegionEvent::RecoveryPlanned { epoch: plan.epoch, ranges })?;
    run.driver.set_removed(&lost);
    if interrupt {
        event.killed = Some(survivors.interrupt(&apply).await?);
        // Something is forced by now, so the fence must stand already.
        futures::future::try_join_all(lost.iter().map(|name| run.driver.start_node(name))).await?;
        old_nodes::check_fenced(run, &event).await?;
        run.driver.kill(&lost)?;
    }
    let applied = survivors.until_done(&apply).await;
    event.done_ns = run.clock.now_ns();
    event.attempts = applied.as_ref().map_or(0, |(_, calls)| calls + u32::from(interrupt));
    let written = match applied {
        Ok(_) => {
            write_to_every_shard(run, &survivors.nodes, &event).await.context("writing after it")
        }
        Err(error) => Err(error),
    };
    event.writable_ns = written.is_ok().then(|| run.clock.now_ns());
    note(run, RegionEvent::Failover(event.clone()))?;
    written.map(|()| event)
}

impl<'a> Survivors<'a> {
    fn node(&self) -> &'a NodeHandle {
        self.nodes[self.turn % self.nodes.len()]
    }

    async fn call(
        &self,
        request: &RecoverClusterRequest,
    ) -> anyhow::Result<RecoverClusterResponse> {
        let left = self.give_up.saturating_duration_since(Instant::now()).max(RETRY_PAUSE);
        let admin = self.run.driver.admin_of(&[self.node()], left)?;
        Ok(admin.recover_cluster(request.clone()).await?)
    }

    /// Calls one node after the other until one succeeds. Returns how many calls that took.
    async fn until_done(
        &mut self,
        request: &RecoverClusterRequest,
    ) -> anyhow::Result<(RecoverClusterResponse, u32)> {
        let mut calls = 0;
        loop {
            calls += 1;
            let error = match self.call(request).await {
                Ok(response) => return Ok((response, calls)),
                Err(error) => error.context(format!("call {calls}, at {}", self.node().name)),
            };
            note(self.run, RegionEvent::Command { text: format!("recover: {error:#}") })?;
            if self.give_up <= Instant::now() + RETRY_PAUSE {
                return Err(error);
            }
            self.turn += 1;
            sleep(RETRY_PAUSE).await;
        }
    }

    /// Lets the node that gave the plan end halfway through, and starts it again. Returns its name.
    async fn interrupt(&self, request: &RecoverClusterRequest) -> anyhow::Result<String> {
        let (driver, names) = (&self.run.driver, [self.node().name.clone()]);
        let control = driver.control(&names[0])?;
        control.change(|wanted| HALFWAY.clone_into(&mut wanted.ends_at)).await?;
        driver.excuse(&names, true);
        let ended = async {
            while driver.process(&names[0])?.is_some() {
                sleep(Duration::from_millis(10)).await;
            }
            anyhow::Ok(())
        };
        tokio::select! {
            biased;
            ended = ended => ended?,
            called = self.call(request) => {
                let is_running = driver.process(&names[0])?.is_some();
                ensure!(!is_running, "{} did not end halfway: {:?}", names[0], called.err());
            }
        }
        driver.notice()?;
        control.want(|wanted| wanted.ends_at.clear())?;
        driver.start_node(&names[0]).await?;
        driver.excuse(&names, false);
        let [name] = names;
        Ok(name)
    }
}

/// The time that a plan prints for each shard.
fn promises(
    plan: &RecoverClusterResponse,
    start_unix_ns: u64,
) -> anyhow::Result<Vec<RangePromise>> {
    let mut ranges = Vec::new();
    for shard in &plan.shards {
        let Some(range) = &shard.range else { continue };
        let time = shard.last_sync_time.context("keys are missing, which no checker allows for")?;
        let (range, last_sync_unix_ms) = (range_from_wire(range)?, waits::unix_ms(time));
        let last_sync_ns = (last_sync_unix_ms * 1_000_000).saturating_sub(start_unix_ns);
        let promise = AccountPromise { account: shard.account, last_sync_unix_ms, last_sync_ns };
        let (start, end) = (range.start.to_bytes(), range.end.map(|end| end.to_bytes()));
        ranges.push(RangePromise { start, end, promise });
    }
    Ok(ranges)
}

/// The earliest time of each account.
fn by_account(ranges: &[RangePromise]) -> Vec<AccountPromise> {
    let mut earliest = BTreeMap::<u32, AccountPromise>::new();
    for RangePromise { promise, .. } in ranges {
        let known = earliest.entry(promise.account).or_insert(*promise);
        if promise.last_sync_ns < known.last_sync_ns {
            *known = *promise;
        }
    }
    earliest.into_values().collect()
}
