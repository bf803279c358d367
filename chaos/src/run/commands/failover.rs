//! A failover: the plan, `apply` until it is complete, and a write to every shard.

use std::collections::BTreeMap;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use anchorhold_client::admin_v1::{FailOverRegionRequest, FailOverRegionResponse, Shard};
use anchorhold_client::{Client, Reason};
use anyhow::{Context as _, bail, ensure};
use tokio::time::{Instant, sleep};

use super::{CALL_DEADLINE, admin, note, probe};
use crate::clock::nanoseconds;
use crate::driver::NodeHandle;
use crate::events::{AccountPromise, FailoverEvent, RegionEvent};
use crate::run::{Run, waits};

/// Between two calls that failed.
const RETRY_PAUSE: Duration = Duration::from_millis(250);

/// The nodes of the lost region's pair, asked in turn.
struct Pair<'a> {
    run: &'a Run,
    nodes: Vec<&'a NodeHandle>,
    turn: usize,
    give_up: Instant,
}

/// Fails a region over and records it. `first` chooses the node that is asked first; it is killed
/// after `kill_after` if it has not finished by then.
pub(super) async fn run(
    run: &Run,
    region: &str,
    allow_missing: bool,
    first: usize,
    kill_after: Option<Duration>,
    longest: Duration,
) -> anyhow::Result<FailoverEvent> {
    let mut pair = Pair::of(run, region, first, longest).await?;
    let plan = pair.until_done(&request(region, false)).await.context("the plan")?.0;
    let apply = FailOverRegionRequest { allow_missing, ..request(region, true) };
    // Read now: later samples may be of the new history.
    let (sampled, asked_ns) = (run.sync_times.lock().clone(), run.clock.now_ns());
    let killed = match kill_after {
        Some(after) => pair.interrupt(&apply, after).await?,
        None => None,
    };
    let applied = pair.until_done(&apply).await;
    let done_ns = run.clock.now_ns();
    // One that did not finish may have lost writes as well: its plan says which.
    let (done, attempts) = applied.as_ref().map_or((&plan, 0), |(done, calls)| (done, *calls));
    let mut event = FailoverEvent {
        epoch: done.failover.as_ref().context("the answer has no failover record")?.epoch,
        region: region.to_owned(),
        served_by: done.served_by.clone(),
        asked_ns,
        done_ns,
        writable_ns: None,
        shards: done.shards,
        attempts: attempts + u32::from(killed.is_some()),
        killed,
        removed_node_ids: done.removed_node_ids.clone(),
        accounts: promises(&[&plan, done], &sampled, run_start_unix_ns(run)),
    };
    let lost = run.driver.nodes().iter().filter(|node| node.region == region);
    run.driver.set_removed(&lost.map(|node| node.name.clone()).collect::<Vec<_>>());
    let written = match applied {
        Ok(_) => write_to_every_shard(run, &pair.nodes, &event).await.context("writing after it"),
        Err(error) => Err(error),
    };
    event.writable_ns = written.is_ok().then(|| run.clock.now_ns());
    note(run, RegionEvent::Failover(event.clone()))?;
    written.map(|()| event)
}

/// Applies a failover that must be refused.
pub(super) async fn refused(run: &Run, region: &str) -> anyhow::Result<()> {
    match admin(run)?.fail_over_region(request(region, true)).await {
        Err(error) if error.reason() == Some(Reason::RegionChangeImpossible) => Ok(()),
        Err(error) => Err(error).context("it was not refused as impossible"),
        Ok(_) => bail!("it was not refused"),
    }
}

fn request(region: &str, apply: bool) -> FailOverRegionRequest {
    let confirm_stopped = if apply { region.to_owned() } else { String::new() };
    FailOverRegionRequest {
        region: region.to_owned(),
        apply,
        confirm_stopped,
        ..Default::default()
    }
}

impl<'a> Pair<'a> {
    async fn of(
        run: &'a Run,
        region: &str,
        turn: usize,
        longest: Duration,
    ) -> anyhow::Result<Self> {
        let give_up = Instant::now() + longest;
        let mut nodes = run.driver.members();
        nodes.retain(|node| node.region != region);
        let admin = run.driver.admin_of(&nodes, CALL_DEADLINE)?;
        let listed = admin.list_regions(Default::default()).await?.regions;
        let lost = listed.iter().find(|it| it.name == region).context("it is not listed")?;
        nodes.retain(|node| node.region == lost.served_by || lost.copy_in.contains(&node.region));
        ensure!(!nodes.is_empty(), "no node of a pair of {region} runs");
        Ok(Self { run, nodes, turn, give_up })
    }

    fn node(&self) -> &'a NodeHandle {
        self.nodes[self.turn % self.nodes.len()]
    }

    async fn call(
        &self,
        request: &FailOverRegionRequest,
    ) -> anyhow::Result<FailOverRegionResponse> {
        let left = self.give_up.saturating_duration_since(Instant::now()).max(RETRY_PAUSE);
        let admin = self.run.driver.admin_of(&[self.node()], left)?;
        Ok(admin.fail_over_region(request.clone()).await?)
    }

    /// Calls one node after the other until one succeeds. Returns how many calls that took.
    async fn until_done(
        &mut self,
        request: &FailOverRegionRequest,
    ) -> anyhow::Result<(FailOverRegionResponse, u32)> {
        let mut calls = 0;
        loop {
            calls += 1;
            let error = match self.call(request).await {
                Ok(response) => return Ok((response, calls)),
                Err(error) => error.context(format!("call {calls}, at {}", self.node().name)),
            };
            note(self.run, RegionEvent::Command { text: format!("failover: {error:#}") })?;
            if self.give_up <= Instant::now() + RETRY_PAUSE {
                return Err(error);
            }
            self.turn += 1;
            sleep(RETRY_PAUSE).await;
        }
    }

    /// Kills a node while it runs the failover, and starts it again: a silent node of the pair
    /// would have to be removed. Returns its name, or `None` if the call had ended before.
    async fn interrupt(
        &mut self,
        request: &FailOverRegionRequest,
        after: Duration,
    ) -> anyhow::Result<Option<String>> {
        let name = self.node().name.clone();
        {
            let mut call = std::pin::pin!(self.call(request));
            if tokio::time::timeout(after, &mut call).await.is_ok() {
                return Ok(None);
            }
            // The call is still open, so that the kill and not a disconnect interrupts the node.
            self.run.driver.kill(std::slice::from_ref(&name))?;
        }
        self.run.driver.start_node(&name).await?;
        self.turn += 1;
        Ok(Some(name))
    }
}

#[expect(clippy::disallowed_methods, reason = "last sync times are wall-clock times")]
pub(super) fn run_start_unix_ns(run: &Run) -> u64 {
    let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    nanoseconds(now).saturating_sub(run.clock.now_ns())
}

/// Every reported time is a promise, so the latest one of an account counts, also if it was `sampled` long
/// before the failover.
fn promises(
    answers: &[&FailOverRegionResponse],
    sampled: &BTreeMap<u32, u64>,
    start_unix_ns: u64,
) -> Vec<AccountPromise> {
    let mut latest = BTreeMap::<u32, u64>::new();
    for sync in answers.iter().flat_map(|answer| &answer.accounts) {
        if let Some(time) = sync.last_sync_time {
            let known = latest
                .entry(sync.account)
                .or_insert(sampled.get(&sync.account).copied().unwrap_or(0));
            *known = waits::unix_ms(time).max(*known);
        }
    }
    let promise = |(account, last_sync_unix_ms): (u32, u64)| {
        let last_sync_ns = (last_sync_unix_ms * 1_000_000).saturating_sub(start_unix_ns);
        AccountPromise { account, last_sync_unix_ms, last_sync_ns }
    };
    latest.into_iter().map(promise).collect()
}

/// Commits one write in every shard of the workloads' accounts that were taken over.
pub(super) async fn write_to_every_shard(
    run: &Run,
    pair: &[&NodeHandle],
    failover: &FailoverEvent,
) -> anyhow::Result<()> {
    let shards = waits::data_shards(&run.driver.admin_of(pair, CALL_DEADLINE)?).await?;
    let mut writes = Vec::new();
    for workload in &run.workloads {
        if failover.accounts.iter().all(|promise| promise.account != workload.account()) {
            continue;
        }
        let config = run.driver.config_of(pair, workload.api_key(), CALL_DEADLINE);
        let client = Client::connect(config).await?;
        let ids = shards.iter().filter_map(|shard| unused_id_in(shard, workload.account()));
        writes.extend(ids.map(|id| (client.clone(), id)));
    }
    let write = |(client, id): (Client, String)| async move {
        let error = client.delete_anchor(probe::delete(&id)).await.err();
        error.filter(|error| error.reason() != Some(Reason::AnchorNotFound)).map_or(Ok(()), Err)
    };
    futures::future::try_join_all(writes.into_iter().map(write)).await?;
    Ok(())
}

pub(super) fn unused_id_in(shard: &Shard, account: u32) -> Option<String> {
    let range = shard.range.as_ref()?;
    let key = |bytes: &[u8]| bytes.try_into().ok().map(u128::from_be_bytes);
    let start = key(&range.start).filter(|start| start >> 96 == u128::from(account))?;
    probe::unused_id(start, key(&range.end))
}

#[cfg(test)]
mod tests {
    use anchorhold_client::admin_v1::AccountSync;

    use super::*;

    #[test]
    fn the_latest_reported_time_of_an_account_is_promised_by_the_runs_clock() {
        let answer = |times: &[(u32, Option<i64>)]| {
            let sync = |(account, seconds): &(u32, Option<i64>)| AccountSync {
                account: *account,
                last_sync_time: seconds.map(|seconds| prost_types::Timestamp { seconds, nanos: 0 }),
                ..AccountSync::default()
            };
            let accounts = times.iter().map(sync).collect();
            FailOverRegionResponse { accounts, ..FailOverRegionResponse::default() }
        };
        let (plan, done) = (answer(&[(1, Some(107)), (2, None)]), answer(&[(1, Some(105))]));
        let promise =
            AccountPromise { account: 1, last_sync_unix_ms: 107_000, last_sync_ns: 7_000_000_000 };
        assert_eq!(promises(&[&plan, &done], &BTreeMap::new(), 100_000_000_000), [promise]);
        let sampled = BTreeMap::from([(1, 107_000), (3, 109_000)]);
        assert_eq!(promises(&[&done], &sampled, 100_000_000_000), [promise]);
    }
}
