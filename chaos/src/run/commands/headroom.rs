//! Asks whether a zone can be lost, and records whether that loss is rebuilt afterwards.
//!
//! Not here: the loss itself, which is a fault of the scenario, and the verdict (`judge::headroom`).

use std::time::Duration;

use anchorhold_client::{admin_v1, v1};
use anyhow::{Context as _, ensure};
use tokio::time::{Instant, sleep};

use super::admin;
use crate::events::{EventKind, LossEvent};
use crate::run::{Run, waits};

const LOOK_INTERVAL: Duration = Duration::from_millis(500);

/// The loss of a zone, or of some of its nodes, in which headroom has seen no risk.
pub(super) struct AcceptedLoss {
    zone: String,
    /// How full headroom said that the disks would be.
    disk_permille: u64,
    /// The fewest voters that a shard had.
    voters: usize,
}

impl AcceptedLoss {
    /// Waits until headroom accepts the loss. The error has the risks that it named last.
    pub(super) async fn wait_for(run: &Run, zone: &str, longest: Duration) -> anyhow::Result<Self> {
        retry(longest, || async move {
            let admin = admin(run)?;
            let zones = admin.get_headroom(admin_v1::GetHeadroomRequest {}).await?.zones;
            let found = zones.iter().find(|it| it.zone == zone).context("it is not listed")?;
            ensure!(found.risks.is_empty(), "{}", found.risks.join("; "));
            let shards = waits::data_shards(&admin).await?;
            let voters = shards.iter().map(|shard| voters_of(shard).count()).min();
            let voters = voters.context("there is no shard")?;
            Ok(Self { zone: zone.to_owned(), disk_permille: found.disk_permille, voters })
        })
        .await
    }

    /// Waits until every shard has as many live voters as before, and records whether that came.
    pub(super) async fn check_rebuilt(self, run: &Run, longest: Duration) -> anyhow::Result<()> {
        let Self { zone, disk_permille, voters } = self;
        let rebuilt = retry(longest, || async move {
            let shards = waits::data_shards(&admin(run)?).await?;
            // A node that has just joined may not have the catalog yet.
            ensure!(!shards.is_empty(), "no shard is listed");
            let live = shards.iter().map(|shard| voters_of(shard).filter(|it| it.live).count());
            let left = live.filter(|live| *live < voters).count();
            ensure!(left == 0, "{left} of {} shards lack a voter after {longest:?}", shards.len());
            Ok(())
        });
        let missing = rebuilt.await.err().map(|error| format!("{error:#}"));
        run.events.append(EventKind::Loss(LossEvent { zone, disk_permille, missing })).map(drop)
    }
}

fn voters_of(shard: &admin_v1::Shard) -> impl Iterator<Item = &admin_v1::ShardReplica> {
    shard.replicas.iter().filter(|it| it.role() == v1::ReplicaRole::Voter)
}

/// Repeats an attempt until it succeeds or the time is over.
pub(super) async fn retry<T, F: Future<Output = anyhow::Result<T>>>(
    longest: Duration,
    attempt: impl Fn() -> F,
) -> anyhow::Result<T> {
    let give_up = Instant::now() + longest;
    loop {
        let result = attempt().await;
        if result.is_ok() || give_up <= Instant::now() {
            return result;
        }
        sleep(LOOK_INTERVAL).await;
    }
}
