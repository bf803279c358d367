//! Keeps a location up to date: an increment every interval, and a full backup now and then.
//!
//! Two loops share one task. Increments go on in the old chain while a full backup runs, and move to the
//! new one when it has finished. All state is in the location, so the process may be killed at any time.
//!
//! Not here: one increment (`round`), the stored format (`chain`).

pub(crate) mod round;

use std::convert::Infallible;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use anchorhold_client::{AdminClient, admin_v1};
use tokio::sync::Notify;
use tokio::time::{Instant, MissedTickBehavior};

use self::round::Writer;
use crate::chain::Chain;
use crate::clock::{self, is_future, time_text};
use crate::cluster::{Cluster, STALE_CATALOG, failed, patiently};
use crate::create::{Creator, choose_accounts, create_as};
use crate::inventory::Inventory;
use crate::{
    BackupError, CreateOptions, Created, Event, Location, PruneOptions, Pruned, manifest, prune,
    source,
};

/// The pause after a failed full backup. It doubles up to the second.
const PAUSE_MIN: Duration = Duration::from_secs(1);
const PAUSE_MAX: Duration = Duration::from_secs(60);
/// Rounds in a row that are dated before the chain's newest point, after which a new chain is begun. Fewer
/// are skipped: endpoints whose clocks differ must not cause one full backup after another.
const EARLY_ROUNDS_MAX: u32 = 5;

/// What to follow, and how.
#[derive(Clone, Debug)]
pub struct FollowOptions {
    /// Only the account with this name.
    pub account: Option<String>,
    /// The region that all of the client's endpoints are in. Accounts pinned to another are left out.
    pub endpoints_region: Option<String>,
    /// See [`CreateOptions::without_pinned`]. Any other account that is left out fails each round.
    pub without_pinned: bool,
    /// From the beginning of one increment to that of the next. Above zero.
    pub interval: Duration,
    /// The same for full backups.
    pub full_every: Duration,
    /// Prune with this [`PruneOptions::keep`] after each full backup.
    pub keep: Option<Duration>,
}

/// What [`follow`] tells while it runs.
#[derive(Debug)]
pub enum FollowEvent {
    /// Every account has a point that began at this time or later, in milliseconds since the Unix epoch.
    CoveredUntil(u64),
    /// A full backup has finished.
    Created(Box<Created>),
    /// A prune has finished.
    Pruned(Pruned),
    /// Some work has failed, and will be tried again.
    Failed(FollowTask, BackupError),
    /// Something for people to know.
    Note(String),
}

/// A kind of work that [`follow`] repeats.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum FollowTask {
    /// An increment, or one account of it.
    Increment,
    /// A full backup.
    Full,
    /// A prune.
    Prune,
}

/// What one round leaves to the next.
#[derive(Default)]
struct Rounds {
    writer: Option<Writer>,
    /// See [`EARLY_ROUNDS_MAX`].
    early: u32,
    is_catalog_stale: bool,
}

struct Follower<'a> {
    admin: &'a AdminClient,
    location: &'a Location,
    options: &'a FollowOptions,
    /// The same accounts, as a full backup takes them.
    scope: CreateOptions,
    observer: &'a (dyn Fn(FollowEvent) + Sync),
    /// Set when a full backup has finished, until the increments have moved to it.
    has_new_base: AtomicBool,
    /// Notified in each round that has no chain to append to.
    needs_base: Notify,
}

/// Follows a cluster until the future is dropped. Goes on with the newest backup of the same cluster and
/// accounts that the location holds, or else takes one.
///
/// # Errors
/// Only at the start: if the cluster is too old, refuses the key or lacks the account, or the location
/// cannot be read. Later failures are reported to the observer.
pub async fn follow(
    admin: &AdminClient,
    location: &Location,
    options: &FollowOptions,
    observer: &(dyn Fn(FollowEvent) + Sync),
) -> Result<Infallible, BackupError> {
    let (account, endpoints_region) = (options.account.clone(), options.endpoints_region.clone());
    let without_pinned = options.without_pinned;
    let scope = CreateOptions { account, endpoints_region, without_pinned, resume: true };
    let (has_new_base, needs_base) = (AtomicBool::new(false), Notify::new());
    let follower = Follower { admin, location, options, scope, observer, has_new_base, needs_base };
    let request = admin_v1::ListChangedShardsRequest { allow_stale: true, ..Default::default() };
    let probe = || admin.list_changed_shards(request.clone());
    patiently(&|it| follower.pass_on(it), probe).await.map_err(failed("follow the cluster"))?;
    let cluster = follower.read_cluster().await?;
    if options.account.is_some() {
        choose_accounts(&cluster, &follower.scope)?;
    }
    let writer = follower.adopt(&cluster).await?;
    // Without a chain, the full backup warns.
    if writer.is_some() {
        source::warn_of_other_writer(location, &cluster.id, &|it| follower.pass_on(it)).await;
    }
    let chain = writer.as_ref().map(|writer| writer.chain.clone());
    tokio::select! {
        never = follower.write_increments(writer) => Ok(never),
        never = follower.take_full_backups(chain, cluster.time.0) => Ok(never),
    }
}

impl Follower<'_> {
    async fn write_increments(&self, writer: Option<Writer>) -> Infallible {
        let mut rounds = Rounds { writer, ..Rounds::default() };
        let mut ticks = tokio::time::interval(self.options.interval.max(Duration::from_millis(1)));
        ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        loop {
            ticks.tick().await;
            if let Err(error) = self.round(&mut rounds).await {
                (self.observer)(FollowEvent::Failed(FollowTask::Increment, error));
            }
        }
    }

    async fn read_cluster(&self) -> Result<Cluster, BackupError> {
        let account = self.options.account.as_deref();
        Cluster::read_for_backup(self.admin, self.location, account, true).await
    }

    async fn round(&self, rounds: &mut Rounds) -> Result<(), BackupError> {
        let Rounds { writer, early, is_catalog_stale } = rounds;
        let has_new_base = self.has_new_base.swap(false, Ordering::Relaxed);
        writer.take_if(|_| has_new_base);
        let cluster = self.read_cluster().await?;
        if std::mem::replace(is_catalog_stale, cluster.is_stale) != cluster.is_stale {
            let note =
                if cluster.is_stale { STALE_CATALOG } else { "the catalog has a quorum again" };
            self.note(note.to_owned());
        }
        writer.take_if(|writer| writer.chain.head.header.cluster_id != cluster.id);
        let checked = writer.as_ref().map_or(Ok(()), |it| check_clock(&it.chain, &cluster));
        *early = if checked.is_ok() { 0 } else { *early + 1 };
        if *early < EARLY_ROUNDS_MAX {
            checked?;
        } else {
            *writer = None;
        }
        if writer.is_none() {
            *writer = self.adopt(&cluster).await?;
        }
        let Some(current) = writer else {
            if !self.has_new_base.load(Ordering::Relaxed) {
                self.needs_base.notify_waiters();
            }
            return Ok(());
        };
        let written =
            current.round(self.admin, self.location, &cluster, &self.scope, self.observer);
        let written = written.await;
        // The location may hold more or less than the writer knows.
        writer.take_if(|_| !matches!(written, Ok(()) | Err(BackupError::Cluster { .. })));
        written
    }

    /// Goes on with the chain of the newest backup in scope, unless it is damaged or has a point in the
    /// future.
    async fn adopt(&self, cluster: &Cluster) -> Result<Option<Writer>, BackupError> {
        let mut chains = Inventory::read(self.location).await?.chains.into_iter();
        let Some(chain) = chains.rfind(|chain| {
            manifest::time_of(&chain.base.name).is_some_and(|it| !is_future(it, cluster.time.0))
                && chain.head.has_scope(&cluster.id, self.options.account.as_deref())
        }) else {
            return Ok(None);
        };
        if let Err(error) = check_clock(&chain, cluster) {
            self.note(format!("a new full backup is needed: {error}"));
            return Ok(None);
        }
        let name = chain.base.name.clone();
        match Writer::open(self.location, chain).await {
            Ok(writer) => {
                self.note(format!("adding increments to the backup {name}"));
                (self.observer)(FollowEvent::CoveredUntil(writer.covered_until_ms()));
                Ok(Some(writer))
            }
            Err(error @ BackupError::Damaged(_)) => {
                self.note(format!("a new full backup is needed: {error}"));
                Ok(None)
            }
            Err(error) => Err(error),
        }
    }

    /// `adopted` is the chain that the increments began in, at the time `now_ms`.
    async fn take_full_backups(&self, adopted: Option<Chain>, now_ms: u64) -> Infallible {
        let (mut since, mut wait) = (Instant::now(), Duration::ZERO);
        if let Some(chain) = adopted {
            let age = Duration::from_millis(now_ms.saturating_sub(chain.head.header.begin_time_ms));
            wait = self.options.full_every.saturating_sub(age);
            // Increments on a damaged page could never be restored.
            if !wait.is_zero()
                && let Err(error @ BackupError::Damaged(_)) =
                    prune::maps::named_by(self.location, &chain).await
            {
                self.note(format!("a new full backup is needed: {error}"));
                wait = Duration::ZERO;
            }
        }
        loop {
            let due = wait.saturating_sub(since.elapsed());
            // Either ends the wait.
            let _ = tokio::time::timeout(due, self.needs_base.notified()).await;
            (since, wait) = (Instant::now(), self.options.full_every);
            let created = self.take_full_backup().await;
            self.has_new_base.store(true, Ordering::Relaxed);
            (self.observer)(FollowEvent::Created(Box::new(created)));
            if let Some(keep) = self.options.keep {
                (self.observer)(match self.prune(keep).await {
                    Ok(pruned) => FollowEvent::Pruned(pruned),
                    Err(error) => FollowEvent::Failed(FollowTask::Prune, error),
                });
            }
        }
    }

    async fn take_full_backup(&self) -> Created {
        let (mut options, mut pause) = (self.scope.clone(), PAUSE_MIN);
        let observer = |event| self.pass_on(event);
        loop {
            match create_as(Creator::Follow, self.admin, self.location, &options, &observer).await {
                Ok(created) => return created,
                Err(error) => {
                    // Resuming would meet the same conflict.
                    options.resume = !matches!(error, BackupError::Conflict(_));
                    (self.observer)(FollowEvent::Failed(FollowTask::Full, error));
                }
            }
            tokio::time::sleep(pause).await;
            pause = PAUSE_MAX.min(2 * pause);
        }
    }

    async fn prune(&self, keep: Duration) -> Result<Pruned, BackupError> {
        // One clock that is ahead must not make every backup look old.
        let now_ms = Cluster::read(self.admin).await?.time.0.min(clock::now_ms());
        let options = PruneOptions { keep, now_ms, dry_run: false };
        prune::prune(self.location, &options, &|event| self.pass_on(event)).await
    }

    fn note(&self, note: String) {
        (self.observer)(FollowEvent::Note(note));
    }

    fn pass_on(&self, event: Event) {
        if let Event::Note(note) = event {
            self.note(note);
        }
    }
}

/// The points of a chain never go back in time: `--at` reads it up to the first one that is too late.
fn check_clock(chain: &Chain, cluster: &Cluster) -> Result<(), BackupError> {
    let newest_ms = chain.head.period.begin_time_ms;
    if !is_future(newest_ms, cluster.time.0) {
        return Ok(());
    }
    Err(BackupError::Conflict(format!(
        "a node's clock says {}, and the backup {} has a point of {}: one of these clocks is wrong",
        time_text(cluster.time.0),
        chain.base.name,
        time_text(newest_ms)
    )))
}
