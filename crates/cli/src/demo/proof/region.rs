//! `demo --regions N --once`: kills the account's region under load, recovers, and compares what was
//! lost with what was promised.
//!
//! A pair promises every write that was acknowledged before the last sync time, and needs a failover.
//! A span promises every write, and needs nothing.

use std::collections::BTreeSet;
use std::time::{Duration, UNIX_EPOCH};

use anchorhold_client::admin_v1::{FailOverRegionRequest, ListRegionsRequest, RegionStatus};
use anchorhold_client::{AdminClient, Reason};
use anchorhold_commands::context::output::{counted, facts, tell, thousands};
use anchorhold_commands::context::regions::since_1970;
use anyhow::{Context as _, bail};
use prost_types::Timestamp;
use tokio::time::{Instant, sleep};

use super::{AFTER, BEFORE, Load, Seen, millis};
use crate::demo::regions::{HOME, Regions};
use crate::demo::{CALL_DEADLINE, Demo, RECONCILE_INTERVAL, WHOLE_TIMEOUT, wait_until_whole};

/// How long the writers go on after a failover.
const AFTER_FAILOVER: Duration = Duration::from_secs(3);

/// What was promised and what was seen.
pub(in crate::demo) struct RegionProof {
    region: String,
    nodes_killed: usize,
    recovery: Recovery,
    counts: Counts,
    seen: Seen,
}

enum Recovery {
    /// Of a pair: the last sync time, how long before the kill it is, and how long applying took.
    Failover { last_sync_time: Timestamp, window: Duration, took: Duration },
    /// Of a span: from the region's start to a healthy cluster.
    Election { caught_up: Duration },
}

/// Acknowledged writes, by what was promised of them.
#[derive(Debug, Default, PartialEq, Eq)]
struct Counts {
    /// Must be there.
    promised: usize,
    promised_lost: Vec<String>,
    /// Acknowledged by the lost region after the last sync time.
    at_risk: usize,
    at_risk_lost: usize,
    /// Of the promised ones, those that the other regions acknowledged.
    after: usize,
}

/// Runs the proof. A span is whole again afterwards; a pair stays failed over.
///
/// # Errors
/// If the cluster cannot be controlled or asked, or does not recover.
pub(in crate::demo) async fn run(demo: &mut Demo, regions: Regions) -> anyhow::Result<RegionProof> {
    let region = home(&demo.admin).await?.served_by;
    let names = demo.cluster.region_nodes(&region)?;
    let nodes = demo.cluster.state()?.nodes.len();
    let load = Load::start(demo).await?;
    let (started, started_at) = (Instant::now(), UNIX_EPOCH.elapsed()?);
    sleep(BEFORE).await;
    if regions == Regions::Paired {
        // Or the promise might cover none of the writers' anchors.
        wait_for_sync(&demo.admin, started_at + BEFORE / 2).await?;
    }
    tell(&format!("killing region {region} ({} of {nodes} nodes) with SIGKILL", names.len()));
    demo.cluster.kill_nodes(&names)?;
    let killed = Instant::now();
    let down = format!("region {region}");
    let (recovery, counts, seen) = match regions {
        Regions::Paired => {
            let (last_sync_time, applying) = fail_over(&demo.admin, &region).await?;
            let took = applying.elapsed();
            sleep(AFTER_FAILOVER).await;
            let seen = load.read_back(&demo.client, &down).await?;
            let synced = started + since_1970(last_sync_time).saturating_sub(started_at);
            let window = killed.saturating_duration_since(synced);
            // Answers of the lost region may arrive after the kill; the pair gives none before `applying`.
            let counts = Counts::new(&seen, synced, applying);
            (Recovery::Failover { last_sync_time, window, took }, counts, seen)
        }
        Regions::Spanned => {
            sleep(AFTER).await;
            let seen = load.read_back(&demo.client, &down).await?;
            tell(&format!("starting region {region} again"));
            let starting = Instant::now();
            names.iter().try_for_each(|name| demo.cluster.start_node(name))?;
            demo.cluster.wait_ready(&names, &mut |_| {}).await?;
            wait_until_whole(&demo.admin, nodes).await?;
            let recovery = Recovery::Election { caught_up: starting.elapsed() };
            (recovery, Counts::new(&seen, killed, killed), seen)
        }
    };
    Ok(RegionProof { region, nodes_killed: names.len(), recovery, counts, seen })
}

async fn home(admin: &AdminClient) -> anyhow::Result<RegionStatus> {
    let regions = admin.list_regions(ListRegionsRequest::default()).await?.regions;
    regions.into_iter().find(|region| region.name == HOME).context("the cluster lacks a region")
}

/// Waits until every shard has a copy of what was written before `time`, which counts from 1970.
async fn wait_for_sync(admin: &AdminClient, time: Duration) -> anyhow::Result<()> {
    let deadline = Instant::now() + WHOLE_TIMEOUT;
    loop {
        let home = home(admin).await?;
        if home.shards_without_copy == 0 && home.last_sync_time.map(since_1970) >= Some(time) {
            return Ok(());
        }
        if deadline < Instant::now() {
            bail!("the copy has not caught up after {} s", WHOLE_TIMEOUT.as_secs());
        }
        sleep(RECONCILE_INTERVAL).await;
    }
}

/// Plans and applies a failover. Returns the latest last sync time that either step promised, and
/// when applying began.
async fn fail_over(admin: &AdminClient, region: &str) -> anyhow::Result<(Timestamp, Instant)> {
    let request = FailOverRegionRequest { region: region.to_owned(), ..Default::default() };
    let deadline = Instant::now() + CALL_DEADLINE;
    let plan = loop {
        match admin.fail_over_region(request.clone()).await {
            // The pair may not have missed the region yet.
            Err(error)
                if error.reason() == Some(Reason::RegionChangeImpossible)
                    && Instant::now() < deadline =>
            {
                sleep(RECONCILE_INTERVAL).await;
            }
            plan => break plan?,
        }
    };
    let planned = plan.failover.and_then(|it| it.last_sync_time).context("the plan has no time")?;
    tell(&format!("the plan keeps writes acknowledged before {planned}; applying it"));
    let applying = Instant::now();
    let request = FailOverRegionRequest { apply: true, confirm_stopped: region.into(), ..request };
    let outcome = admin.with_deadline(WHOLE_TIMEOUT).fail_over_region(request).await?;
    let applied = outcome.failover.and_then(|it| it.last_sync_time).unwrap_or(planned);
    Ok((std::cmp::max_by_key(planned, applied, |time| since_1970(*time)), applying))
}

impl Counts {
    /// Writes acknowledged from `synced` until `recovering` are at risk. All others are promised.
    fn new(seen: &Seen, synced: Instant, recovering: Instant) -> Self {
        let lost: BTreeSet<&String> = seen.lost.iter().collect();
        let mut counts = Self::default();
        for (id, time) in seen.acknowledged() {
            if (synced..recovering).contains(time) {
                counts.at_risk += 1;
                counts.at_risk_lost += usize::from(lost.contains(id));
            } else {
                counts.promised += 1;
                counts.promised_lost.extend(lost.contains(id).then(|| id.clone()));
                counts.after += usize::from(recovering <= *time);
            }
        }
        counts
    }
}

impl RegionProof {
    /// What was seen, for people.
    pub(in crate::demo) fn text(&self) -> String {
        let Self { counts, seen, .. } = self;
        let count = |count: usize| thousands(count as u64);
        let writes = |count: usize| counted(count as u64, "write");
        let ms = |duration: Duration| format!("{} ms", thousands(millis(duration)));
        let (broken, failed) = (self.broken().count(), seen.failed().count());
        let kept = format!(
            "{} and {}",
            writes(counts.promised),
            counted(seen.loaded as u64, "loaded anchor")
        );
        let mut lines = vec![(
            "region killed",
            format!("{} (SIGKILL to {})", self.region, counted(self.nodes_killed as u64, "node")),
        )];
        match self.recovery {
            Recovery::Failover { last_sync_time, window, took } => lines.extend([
                ("recovery", format!("a failover, applied in {}", ms(took))),
                ("last sync time", format!("{last_sync_time}, {} before the kill", ms(window))),
                ("promised", format!("{kept}: all before that time or after the failover")),
                ("lost of these", count(broken)),
                (
                    "not promised",
                    format!("{} between that time and the kill", writes(counts.at_risk)),
                ),
                ("lost of these", count(counts.at_risk_lost)),
            ]),
            Recovery::Election { caught_up } => lines.extend([
                ("recovery", format!("nobody acted; caught up {} after its start", ms(caught_up))),
                ("promised", format!("{kept}: everything")),
                ("lost of these", count(broken)),
            ]),
        }
        lines.extend([
            ("with the region down", format!("{} acknowledged", writes(counts.after))),
            ("failed writes", count(failed)),
            ("largest gap", format!("{} between writes of one writer", ms(seen.writer_gap_max()))),
        ]);
        let mut lines = vec![facts(&lines)];
        lines.extend(self.broken().take(10).map(|id| format!("lost anchor {id}")));
        lines.extend(seen.failed().take(3).map(|error| format!("failed write {error}")));
        lines.join("\n")
    }

    /// What was seen, for programs.
    pub(in crate::demo) fn figures(&self) -> Vec<(&'static str, u64)> {
        let Self { counts, seen, .. } = self;
        vec![
            ("promised_lost", self.broken().count() as u64),
            ("promised", counts.promised as u64),
            ("loaded", seen.loaded as u64),
            ("at_risk", counts.at_risk as u64),
            ("at_risk_lost", counts.at_risk_lost as u64),
            ("writer_gap_ms", millis(seen.writer_gap_max())),
            ("failed", seen.failed().count() as u64),
        ]
    }

    /// Whether the promise held.
    ///
    /// # Errors
    /// What was lost against it, or that too little was tried.
    pub(in crate::demo) fn verdict(&self) -> anyhow::Result<()> {
        let broken = self.broken().count();
        if broken != 0 {
            bail!("lost {} that had to survive", counted(broken as u64, "anchor"));
        }
        if self.counts.after == 0 {
            bail!("no write was acknowledged while region {} was down", self.region);
        }
        Ok(())
    }

    /// The anchors that were lost against the promise.
    fn broken(&self) -> impl Iterator<Item = &String> {
        self.counts.promised_lost.iter().chain(&self.seen.lost_loaded)
    }
}

#[cfg(test)]
mod tests {
    use super::super::Written;
    use super::*;

    /// Writes named after their second, with a last sync time of 2 and a failover at 4.
    fn proof(seconds: &[u64], lost: &[&str]) -> RegionProof {
        let start = Instant::now();
        let at = |second| start + Duration::from_secs(second);
        let acknowledged = seconds.iter().map(|second| (second.to_string(), at(*second))).collect();
        let seen = Seen {
            written: vec![Written { acknowledged, failed: Vec::new() }],
            loaded: 0,
            lost_loaded: Vec::new(),
            lost: lost.iter().map(|id| (*id).to_owned()).collect(),
        };
        let (counts, recovery) =
            (Counts::new(&seen, at(2), at(4)), Recovery::Election { caught_up: Duration::ZERO });
        RegionProof { region: HOME.to_owned(), nodes_killed: 3, recovery, counts, seen }
    }

    #[test]
    fn only_writes_between_the_last_sync_time_and_the_failover_may_be_lost() {
        let kept = proof(&[1, 2, 3, 5], &["3"]);
        let counts =
            Counts { promised: 2, at_risk: 2, at_risk_lost: 1, after: 1, ..Counts::default() };
        assert_eq!(kept.counts, counts);
        assert!(kept.verdict().is_ok());
        assert!(proof(&[1, 3, 5], &["1"]).verdict().is_err());
        assert!(proof(&[1, 3, 5], &["5"]).verdict().is_err());
        assert!(proof(&[1, 3], &[]).verdict().is_err(), "nothing was written after the failover");
    }
}
