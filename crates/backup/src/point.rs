//! Chooses the point that each account is restored from.
//!
//! The newest point of all leads: its accounts are restored. One of them that was behind then gets its own
//! newest point, from any chain of the same cluster.
//!
//! Invariant: damage in a chain that may hold a newer point is an error, never a reason to take an older.
//!
//! Not here: building the state of a point (`merge`), telling clusters apart (`source`).

mod merge;

use std::collections::BTreeMap;

use anchorhold_client::AdminClient;
use anchorhold_proto::limits::TIME_MS_MAX;

use crate::chain::{Chain, Head, Increment, Period, Points};
use crate::clock::{self, FuturePoint, is_future, time_text};
use crate::cluster::Cluster;
use crate::inventory::Inventory;
use crate::latest::Latest;
use crate::manifest::Header;
use crate::{Backup, BackupError, Event, Location, Observer, manifest, source};

/// A restorable state, as a backup that [`crate::restore()`] takes.
#[non_exhaustive]
pub struct Point {
    /// The location, with the temporary files of `backup`.
    pub location: Location,
    /// It has the name of the full backup that the state builds on.
    pub backup: Backup,
    /// When the state was read.
    pub period: Period,
    /// The same for each account, by name. One that could not be read then has an earlier period.
    pub accounts: BTreeMap<String, Period>,
}

/// Which point is wanted.
#[derive(Clone, Copy, Debug, Default)]
pub struct PointOptions<'a> {
    /// Only one that holds this account.
    pub account: Option<&'a str>,
    /// Only one of the cluster whose id begins with this. By default, one of the cluster that is restored
    /// into if the location has any, and otherwise of the location's only cluster.
    pub cluster: Option<&'a str>,
    /// The newest that had ended by this time, in milliseconds since the Unix epoch.
    pub at_ms: Option<u64>,
    /// Without a time, the point of a restore that was interrupted in the cluster comes first.
    pub resumes: bool,
    /// Without a time, a point in the future may be the newest.
    pub allows_future: bool,
}

/// Which points may be chosen, in milliseconds since the Unix epoch.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Limit {
    EndedBy(u64),
    BegunBy(u64),
    /// All but those that begin in the future, seen from this present.
    Present(u64),
}

/// A chain up to the limit.
struct Loaded<'a> {
    chain: &'a Chain,
    increments: Vec<Increment>,
    head: Head,
}

/// Indexes are those of loaded chains.
struct Choice {
    lead: usize,
    period: Period,
    accounts: BTreeMap<String, (usize, Points)>,
}

impl Point {
    /// The newest point that fits the options.
    ///
    /// # Errors
    /// [`BackupError::NotFound`] if there is none, [`BackupError::Damaged`] if a file is missing or altered,
    /// [`BackupError::Conflict`] if the cluster is not clear, the dates contradict the order of writing, or the
    /// point holds only one of several accounts that are wanted.
    pub async fn find(
        admin: &AdminClient,
        location: &Location,
        options: PointOptions<'_>,
        observer: Observer<'_>,
    ) -> Result<Self, BackupError> {
        Self::find_for(&Cluster::read(admin).await?, location, options, observer).await
    }

    pub(crate) async fn find_for(
        cluster: &Cluster,
        location: &Location,
        options: PointOptions<'_>,
        observer: Observer<'_>,
    ) -> Result<Self, BackupError> {
        let inventory = Inventory::read(location).await?;
        let only = match options.cluster {
            Some(prefix) => Some(source::find_cluster(location, prefix).await?),
            None => {
                source::default_cluster(location, &inventory, &cluster.id, options.account).await?
            }
        };
        let mut clusters = inventory.clusters(options.account);
        let narrowed = only.as_ref().map(|id| location.of_cluster(id));
        let found =
            Self::find_in(cluster, narrowed.as_ref().unwrap_or(location), options, observer);
        match (found.await, only) {
            (Ok(point), _) if options.account.is_some() => Ok(point),
            (Ok(point), _) => {
                check_scope(&point.backup.manifest.header, &inventory).map(|()| point)
            }
            (Err(BackupError::NotFound(problem)), Some(id))
                if clusters.iter().any(|it| *it != id) =>
            {
                clusters.remove(&id);
                Err(BackupError::NotFound(format!(
                    "for the cluster {id}, {problem}; --cluster ID takes the points of another: {}",
                    source::listed(&clusters)
                )))
            }
            (Err(error), _) => Err(error),
        }
    }

    async fn find_in(
        cluster: &Cluster,
        location: &Location,
        options: PointOptions<'_>,
        observer: Observer<'_>,
    ) -> Result<Self, BackupError> {
        let PointOptions { account, at_ms, resumes, allows_future, .. } = options;
        let accounts = cluster.accounts.iter();
        let mut accounts = accounts.filter(|it| account.is_none_or(|name| name == it.account.name));
        if let (None, true, Some(begun)) = (at_ms, resumes, accounts.find_map(|it| it.restoring)) {
            match Self::within(location, account, Limit::BegunBy(begun.0), observer).await {
                Ok(point) if point.period.begin_time_ms == begun.0 => return Ok(point),
                // It is from another location.
                Ok(_) | Err(BackupError::NotFound(_)) => {}
                Err(error) => return Err(error),
            }
        }
        let limit = match at_ms {
            Some(at_ms) => Limit::EndedBy(at_ms),
            None if allows_future => Limit::EndedBy(u64::MAX),
            // One clock that is behind must not hide the newest points.
            None => Limit::Present(cluster.time.0.max(clock::now_ms())),
        };
        Self::within(location, account, limit, observer).await
    }

    /// A full backup, without its increments.
    pub fn of_backup(location: &Location, backup: Backup) -> Self {
        let Head { period, accounts, .. } = Head::of(&backup.manifest);
        let accounts = accounts.into_keys().map(|name| (name, period)).collect();
        Self { location: location.with_scratch(None), backup, period, accounts }
    }

    pub(crate) async fn within(
        location: &Location,
        account: Option<&str>,
        limit: Limit,
        observer: Observer<'_>,
    ) -> Result<Self, BackupError> {
        let Inventory { mut chains, broken, unfinished } = Inventory::read(location).await?;
        if let Limit::Present(now_ms) = limit {
            check_dates(location, &chains, account, now_ms, observer).await?;
        }
        chains.retain(|chain| limit.allows(Head::of(&chain.base.manifest).period));
        chains.sort_by_key(|chain| newest(&chain.head, account).map(|points| points.newest));
        let (mut loaded, mut choice) = (Vec::<Loaded<'_>>::new(), None::<Choice>);
        for chain in chains.iter().rev() {
            let mut accounts = wanted(&chain.head, account);
            let is_newer = |(name, points): (&String, &Points)| {
                let Some(Choice { lead, period, accounts }) = &choice else { return true };
                match accounts.get(name) {
                    Some((_, chosen)) => chosen.newest < points.newest,
                    None => *period < points.newest || loaded[*lead].head.behind.contains(name),
                }
            };
            if accounts.any(is_newer) {
                let increments = chain.read(location, |period| limit.allows(period)).await?;
                loaded.push(Loaded { chain, head: chain.head_after(&increments), increments });
                choice = choose(&loaded, account);
            }
        }
        let chosen = choice.iter().flat_map(|choice| choice.accounts.values());
        let oldest_ms = chosen.map(|(_, points)| points.newest.begin_time_ms).min();
        for broken in broken {
            let is_in_time = manifest::time_of(&broken.name).is_none_or(|it| it <= limit.time_ms());
            if broken.newest_ms.is_none() && choice.is_some() {
                observer(Event::Note(format!("passing over {}: {}", broken.name, broken.error)));
            } else if is_in_time && oldest_ms <= broken.newest_ms {
                return Err(broken.error);
            }
        }
        for (name, header) in unfinished {
            if oldest_ms < Some(header.begin_time_ms) && header.begin_time_ms <= limit.time_ms() {
                observer(Event::Note(format!("passing over {name}, which is unfinished")));
            }
        }
        let choice = choice.ok_or_else(|| not_found(location, account, limit))?;
        let lead = &loaded[choice.lead];
        if choice.accounts.values().all(|(at, it)| *at == choice.lead && it.increment == 0) {
            return Ok(Self::of_backup(location, lead.chain.base.clone()));
        }
        merge::merge(location, &loaded, &choice, account, observer).await
    }
}

impl Limit {
    fn allows(self, period: Period) -> bool {
        match self {
            Self::EndedBy(time_ms) => period.end_time_ms <= time_ms,
            Self::BegunBy(time_ms) => period.begin_time_ms <= time_ms,
            Self::Present(now_ms) => !is_future(period.begin_time_ms, now_ms),
        }
    }

    fn time_ms(self) -> u64 {
        match self {
            Self::EndedBy(time_ms) | Self::BegunBy(time_ms) => time_ms,
            Self::Present(_) => u64::MAX,
        }
    }
}

/// Refuses a backup of one account where all are wanted, if the location has others of its cluster.
fn check_scope(point: &Header, inventory: &Inventory) -> Result<(), BackupError> {
    let Some(only) = &point.only_account else { return Ok(()) };
    let heads = inventory.chains.iter().map(|chain| &chain.head);
    let heads = heads.filter(|head| head.header.cluster_id == point.cluster_id);
    let Some(other) = heads.flat_map(|head| head.accounts.keys()).find(|name| *name != only) else {
        return Ok(());
    };
    Err(BackupError::Conflict(format!(
        "this point holds only the account {only}, and the location has others, such as {other}: \
         pass --account, or choose a backup of all accounts by --at or by its name"
    )))
}

/// Reports chains whose dates contradict the present, or the order in which they were written.
async fn check_dates(
    location: &Location,
    chains: &[Chain],
    account: Option<&str>,
    now_ms: u64,
    observer: Observer<'_>,
) -> Result<(), BackupError> {
    let chains = chains.iter().filter(|chain| wanted(&chain.head, account).next().is_some());
    let (future, past): (Vec<&Chain>, Vec<&Chain>) =
        chains.partition(|chain| !Limit::Present(now_ms).allows(chain.head.period));
    for (chain, point) in future.iter().filter_map(|it| Some((it, FuturePoint::of(it, now_ms)?))) {
        if Latest::is(location, &chain.head.header, &point.backup).await? {
            return Err(BackupError::Conflict(format!(
                "{point}, and it was written last: pass --allow-future to restore that point, or \
                 --at for an earlier one"
            )));
        }
        observer(Event::Note(format!("warning: {point}; only --allow-future restores that point")));
    }
    let Some(newest) = past.iter().max_by_key(|chain| chain.head.period) else { return Ok(()) };
    let Header { cluster_id, only_account, .. } = &newest.head.header;
    let latest = Latest::read(location, cluster_id, only_account.as_deref()).await?.backup;
    let latest = past.iter().find(|chain| chain.base.name == latest);
    if let Some(Chain { base, head, .. }) = latest
        && is_future(newest.head.period.begin_time_ms, head.period.end_time_ms)
    {
        return Err(BackupError::Conflict(format!(
            "the backup {} got a point last, but {} has a later date: pass --at {} for the former, \
             or --allow-future for the latter",
            base.name,
            newest.base.name,
            time_text(head.period.end_time_ms)
        )));
    }
    Ok(())
}

fn wanted<'a>(
    head: &'a Head,
    account: Option<&'a str>,
) -> impl Iterator<Item = (&'a String, &'a Points)> {
    head.accounts.iter().filter(move |(name, _)| account.is_none_or(|wanted| wanted == *name))
}

fn newest(head: &Head, account: Option<&str>) -> Option<Points> {
    wanted(head, account).map(|(_, points)| *points).max_by_key(|points| points.newest)
}

fn choose(loaded: &[Loaded<'_>], account: Option<&str>) -> Option<Choice> {
    let leads = (0..loaded.len()).filter_map(|at| Some((at, newest(&loaded[at].head, account)?)));
    let (lead, leading) = leads.max_by_key(|(_, points)| points.newest)?;
    let head = &loaded[lead].head;
    let existed = |points: &Points| points.deleted_in.is_none_or(|it| leading.increment < it);
    let best = |name: &String, own: Points| {
        let others = loaded.iter().enumerate();
        let others = others.filter(|(_, it)| it.head.header.cluster_id == head.header.cluster_id);
        let others = others.filter_map(|(at, it)| Some((at, *it.head.accounts.get(name)?)));
        let newer = others.filter(|(_, it)| it.number == own.number && own.newest < it.newest);
        newer.max_by_key(|(_, points)| points.newest).unwrap_or((lead, own))
    };
    let accounts = wanted(head, account).filter(|(_, points)| existed(points));
    let accounts = accounts.map(|(name, points)| (name.clone(), best(name, *points)));
    // One that this chain has never been able to read.
    let unread =
        head.behind.iter().filter(|it| account.is_none() && !head.accounts.contains_key(*it));
    let unread = unread.filter_map(|name| {
        let Header { cluster_id, only_account, .. } = &head.header;
        let others = loaded.iter().enumerate();
        let others =
            others.filter(|(_, it)| it.head.has_scope(cluster_id, only_account.as_deref()));
        let others = others.filter_map(|(at, it)| Some((at, *it.head.accounts.get(name)?)));
        let present = others.filter(|(_, points)| points.deleted_in.is_none());
        Some((name.clone(), present.max_by_key(|(_, points)| points.newest)?))
    });
    let accounts = accounts.chain(unread).collect();
    Some(Choice { lead, period: leading.newest, accounts })
}

fn not_found(location: &Location, account: Option<&str>, limit: Limit) -> BackupError {
    let of_account = account.map(|name| format!(" of the account {name}")).unwrap_or_default();
    let mut problem = format!("there is no finished backup{of_account} in {}", location.name());
    if limit.time_ms() <= TIME_MS_MAX {
        let time = time_text(limit.time_ms());
        problem +=
            &format!(" that had ended by {time}; `anchorhold backup status` shows the oldest");
    }
    BackupError::NotFound(problem)
}
