//! Appends one increment to a chain.
//!
//! ```text
//! ListChangedShards ─▶ for each changed shard: maps, pages ─▶ accounts ─▶ NUMBER.json ─▶ head ─▶ latest
//! ```
//!
//! Invariants: an increment holds all changed shards of an account or none; positions advance only once it
//! is stored; a number is written once, so two followers cannot fork a chain.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use anchorhold_client::{AdminClient, admin_v1};
use anchorhold_model::KeyRange;
use anchorhold_proto::convert::range_to_wire;
use anchorhold_proto::limits::BATCH_ITEMS_MAX;
use futures::{StreamExt as _, stream};
use prost::Message as _;
use tokio::time::Instant;

use super::{FollowEvent, FollowTask};
use crate::chain::{self, AccountsFile, Chain, Head, Increment, Layer, Period, Positions};
use crate::cluster::{self, Cluster, ClusterAccount, failed};
use crate::create::shard::{Copier, Purpose};
use crate::create::{missing_ranges, partition_accounts};
use crate::latest::Latest;
use crate::manifest::{self, LeftOut, MANIFEST, Sha256, Shard};
use crate::{BackupError, CreateOptions, Event, Location, prune};

/// Shards that are read at once. With the four of a full backup they stay below a node's 16 views.
const SHARDS_MAX: usize = 8;
/// A longer round is dropped: a prune may since have deleted a feature map that it skipped.
const ROUND_TIME_MAX: Duration = Duration::from_secs(3_600);

/// The end of a chain.
pub(crate) struct Writer {
    /// With the head after its last increment.
    pub(crate) chain: Chain,
    positions: Positions,
}

/// A range to read.
struct Task {
    /// An index into the accounts of the round.
    account: usize,
    range: KeyRange,
    after: Option<admin_v1::ShardPosition>,
}

impl Writer {
    pub(crate) async fn open(location: &Location, mut chain: Chain) -> Result<Self, BackupError> {
        let increments = chain.read(location, |_| true).await?;
        let exempt = std::mem::take(&mut chain.head.exempt);
        chain.head = Head { exempt, ..chain.head_after(&increments) };
        manifest::write_json(location, &chain::head_path(&chain.name), &chain.head).await?;
        Ok(Self { positions: chain.positions_after(&increments, KeyRange::FULL), chain })
    }

    /// The beginning of the newest point of the account that is furthest behind.
    pub(super) fn covered_until_ms(&self) -> u64 {
        let head = &self.chain.head;
        let needed = head.accounts.iter().filter(|(name, _)| !head.exempt.contains(*name));
        let present = needed.map(|(_, points)| points).filter(|points| points.deleted_in.is_none());
        present.map(|points| points.newest).fold(head.period, Period::min).begin_time_ms
    }

    /// Reads what has changed. An account that cannot be read is reported, and keeps its earlier point.
    pub(super) async fn round(
        &mut self,
        admin: &AdminClient,
        location: &Location,
        cluster: &Cluster,
        scope: &CreateOptions,
        observer: &(dyn Fn(FollowEvent) + Sync),
    ) -> Result<(), BackupError> {
        let began = Instant::now();
        // Without accounts the round still records that they were deleted.
        let (mut accounts, left_out) = partition_accounts(cluster, scope);
        accounts.retain(|one| !self.is_outdated(cluster, one));
        let (tasks, mut failures, asked_ms) = self.changed(admin, cluster, &accounts).await?;
        let (directory, maps_written) = (&self.chain.directory(), &AtomicU64::new(0));
        let (purpose, cluster_epoch) = (Purpose::Increment, cluster.epoch);
        let pass_on = |event: Event| {
            if let Event::Note(note) = event {
                observer(FollowEvent::Note(note));
            }
        };
        let copier = Copier {
            admin,
            location,
            cluster_epoch,
            directory,
            purpose,
            observer: &pass_on,
            maps_written,
        };
        let layers = copy(copier, &accounts, tasks, &mut failures).await?;

        let mut behind = self.existing(cluster, scope);
        for (_, one) in accounts.iter().enumerate().filter(|(at, _)| !failures.contains_key(at)) {
            behind.remove(&one.account.name);
        }
        let moments = layers.iter().map(|layer| layer.shard.time_ms).chain([asked_ms]);
        let period = Period::new(cluster.time.0, moments);
        let records = accounts.iter().map(|one| one.account.clone()).collect();
        if ROUND_TIME_MAX < began.elapsed() {
            return Err(BackupError::Conflict("the round took over an hour".to_owned()));
        }
        let (exempt, left_out): (Vec<_>, Vec<_>) =
            left_out.into_iter().partition(LeftOut::is_exempt);
        // A stale catalog may lack some of them.
        self.chain.head.exempt.retain(|_| cluster.is_stale);
        self.chain.head.exempt.extend(exempt.into_iter().map(|it| it.account));
        self.append(location, period, cluster_epoch, records, behind, layers).await?;

        let failures = failures.into_iter().map(|(at, it)| (accounts[at].account.name.clone(), it));
        let left_out = left_out.into_iter().map(|LeftOut { account, reason }| {
            let problem = format!("the account {account} {reason}");
            (account, BackupError::Conflict(problem))
        });
        self.report(cluster, failures.chain(left_out).collect(), observer);
        Ok(())
    }

    /// Reports the accounts that a round has not read, by name, and the age of the points.
    fn report(
        &self,
        cluster: &Cluster,
        failures: BTreeMap<String, BackupError>,
        observer: &(dyn Fn(FollowEvent) + Sync),
    ) {
        let lacks_point = |name: &String| {
            let points = self.chain.head.accounts.get(name);
            failures.contains_key(name) && points.is_none_or(|points| points.deleted_in.is_some())
        };
        let unsaved = cluster.accounts.iter().filter(|one| lacks_point(&one.account.name));
        let created_ms =
            unsaved.map(|one| cluster::time(one.account.create_time).unwrap_or_default().0);
        let covered_ms = created_ms.fold(self.covered_until_ms(), u64::min);
        for (name, error) in failures {
            observer(FollowEvent::Note(format!("the account {name} gets no new point")));
            observer(FollowEvent::Failed(FollowTask::Increment, error));
        }
        observer(FollowEvent::CoveredUntil(covered_ms));
    }

    /// The names of the accounts in scope that count as not deleted. A stale catalog deletes none.
    pub(crate) fn existing(&self, cluster: &Cluster, scope: &CreateOptions) -> BTreeSet<String> {
        let head = &self.chain.head;
        let listed = cluster.accounts.iter().filter(|one| !self.is_outdated(cluster, one));
        let known = head.accounts_file.numbers.keys().chain(&head.behind);
        let names = listed.map(|one| &one.account.name).chain(known.filter(|_| cluster.is_stale));
        names.filter(|name| scope.account.as_ref().is_none_or(|it| it == *name)).cloned().collect()
    }

    /// Whether a stale catalog lists an account whose deletion the chain has recorded.
    fn is_outdated(&self, cluster: &Cluster, one: &ClusterAccount) -> bool {
        let points = self.chain.head.accounts.get(&one.account.name).filter(|_| cluster.is_stale);
        points.is_some_and(|it| it.number == one.account.number && it.deleted_in.is_some())
    }

    /// Stores an increment whose pages and maps are written.
    pub(crate) async fn append(
        &mut self,
        location: &Location,
        period: Period,
        cluster_epoch: u32,
        accounts: Vec<admin_v1::BackupAccount>,
        behind: BTreeSet<String>,
        layers: Vec<Layer>,
    ) -> Result<(), BackupError> {
        let Chain { name, base, head } = &self.chain;
        if location.size(&prune::mark_path(name)).await?.is_some()
            || location.size(&manifest::path(&base.name, MANIFEST)).await?.is_none()
        {
            return Err(BackupError::Conflict(format!("the backup {name} was removed or renamed")));
        }
        let numbers = accounts.iter().map(|it| (it.name.clone(), it.number)).collect();
        let content = admin_v1::BackupAccounts { accounts }.encode_to_vec();
        let file =
            AccountsFile { bytes: content.len() as u64, sha256: Sha256::of(&content), numbers };
        let accounts_file = (file != head.accounts_file).then_some(file);
        if let Some(file) =
            accounts_file.as_ref().filter(|it| it.sha256 != base.manifest.accounts_sha256)
        {
            location.write(&self.chain.accounts_path(file), content.into()).await?;
        }
        // The clocks of two nodes may differ.
        let period =
            Period { end_time_ms: period.end_time_ms.max(head.period.end_time_ms), ..period };
        let increment = Increment { parent: head.last, period, accounts_file, behind, layers };
        let path = chain::increment_path(name, head.increments + 1);
        if !manifest::write_new_json(location, &path, &increment).await? {
            let problem = format!("{path} exists: another `backup follow` writes to this location");
            return Err(BackupError::Conflict(problem));
        }
        let path = chain::head_path(name);
        self.chain.head.append(&increment);
        increment.layers.iter().for_each(|layer| self.positions.set(&layer.shard));
        let Chain { base, head, .. } = &self.chain;
        manifest::write_json(location, &path, head).await?;
        Latest::record(location, &head.header, &base.name, cluster_epoch).await
    }

    /// The ranges to read, the accounts that cannot be read, and the cluster's time afterwards.
    async fn changed(
        &self,
        admin: &AdminClient,
        cluster: &Cluster,
        accounts: &[&ClusterAccount],
    ) -> Result<(Vec<Task>, BTreeMap<usize, BackupError>, u64), BackupError> {
        let (mut tasks, mut known) = (Vec::new(), Vec::new());
        for (account, one) in accounts.iter().enumerate() {
            for range in missing_ranges(one, &BTreeMap::new()) {
                let last = self.positions.containing(range.start);
                let last = last.filter(|last| last.range().contains_range(&range));
                // After a split the range is read again, so that the chain has the shard's new bounds.
                let is_known = last.is_some_and(|last| last.range() == range);
                let task = Task { account, range, after: last.map(position_of) };
                if is_known { known.push(task) } else { tasks.push(task) }
            }
        }
        let mut failures = BTreeMap::new();
        loop {
            let batch: Vec<Task> = known.drain(..known.len().min(BATCH_ITEMS_MAX)).collect();
            let shards = batch.iter().map(|task| {
                let (range, position) = (range_to_wire(&task.range), task.after);
                admin_v1::KnownShard { start: range.start, end: range.end, position }
            });
            let request = admin_v1::ListChangedShardsRequest {
                shards: shards.collect(),
                allow_stale: cluster.is_stale,
                cluster_epoch_min: cluster.epoch,
            };
            let listed = admin.list_changed_shards(request).await;
            let listed = listed.map_err(failed("list the changed shards"))?;
            for (index, task) in (0..).zip(batch) {
                if listed.unavailable.contains(&index) {
                    let shard = task.after.unwrap_or_default().shard_id;
                    let problem = format!("the shard s{shard} has no quorum");
                    failures.insert(task.account, BackupError::Conflict(problem));
                } else if listed.changed.contains(&index) {
                    tasks.push(task);
                }
            }
            if known.is_empty() {
                let time =
                    cluster::time(listed.time).ok_or(BackupError::InvalidAnswer("no time"))?;
                return Ok((tasks, failures, time.0));
            }
        }
    }
}

/// Copies the ranges, and returns those of the accounts that have not failed.
async fn copy(
    copier: Copier<'_>,
    accounts: &[&ClusterAccount],
    tasks: Vec<Task>,
    failures: &mut BTreeMap<usize, BackupError>,
) -> Result<Vec<Layer>, BackupError> {
    let has_failed = (0..accounts.len()).map(|at| AtomicBool::new(failures.contains_key(&at)));
    let has_failed: Vec<AtomicBool> = has_failed.collect();
    let tasks = tasks.into_iter().filter(|it| !has_failed[it.account].load(Ordering::Relaxed));
    let copies = stream::iter(tasks).map(|Task { account, range, after }| async move {
        (account, copier.copy_range(range, after).await)
    });
    let (mut copies, mut copied) = (copies.buffer_unordered(SHARDS_MAX), Vec::new());
    while let Some((account, result)) = copies.next().await {
        let error = match result {
            Ok(Some(layers)) => {
                copied.push((account, layers));
                continue;
            }
            Ok(None) => {
                let name = &accounts[account].account.name;
                BackupError::NotFound(format!("the account {name} was deleted meanwhile"))
            }
            Err(error @ BackupError::Storage { .. }) => return Err(error),
            Err(error) => error,
        };
        has_failed[account].store(true, Ordering::Relaxed);
        failures.insert(account, error);
    }
    copied.retain(|(account, _)| !failures.contains_key(account));
    Ok(copied.into_iter().flat_map(|(_, layers)| layers).collect())
}

fn position_of(shard: &Shard) -> admin_v1::ShardPosition {
    let Shard { shard_id, incarnation, revision, .. } = *shard;
    admin_v1::ShardPosition { shard_id, incarnation, revision }
}
