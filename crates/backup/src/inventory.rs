//! The chains of a location, found from manifests and heads alone, and what `status` and `verify` make of
//! them.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use tokio::time::Instant;

use crate::chain::{self, Chain, HEADS, Head, INCREMENTS, Increment, Period};
use crate::clock::{self, FuturePoint, is_future, millis};
use crate::manifest::{self, Header, MANIFEST, PRUNING};
use crate::{Backup, BackupError, Event, Listed, Location, Observer, Status};

/// What a location holds, without the chains that a prune has begun to remove.
#[derive(Default)]
pub(crate) struct Inventory {
    /// One for each finished backup, oldest base first.
    pub(crate) chains: Vec<Chain>,
    pub(crate) broken: Vec<Broken>,
    pub(crate) unfinished: Vec<(String, Header)>,
}

/// A chain whose manifest or head is missing or unreadable.
pub(crate) struct Broken {
    pub(crate) name: String,
    pub(crate) head: Option<Head>,
    /// None of its points began after this; `None` if nothing tells.
    pub(crate) newest_ms: Option<u64>,
    pub(crate) error: BackupError,
}

/// The restorable points of one account.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct AccountStatus {
    /// Its name.
    pub name: String,
    /// Its oldest point.
    pub oldest: Period,
    /// Its newest point.
    pub newest: Period,
    /// Whether a later backup or increment found that the cluster no longer has it.
    pub is_deleted: bool,
    /// Whether the newest backup of all accounts leaves it out on purpose, and it has none of its own here.
    pub is_exempt: bool,
}

/// What a location can restore.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Restorable {
    /// By name. Points in the future do not count.
    pub accounts: Vec<AccountStatus>,
    /// The accounts that the newest backup of all lacks, unless they are exempt or have one of their own here.
    pub missing: Vec<String>,
    /// The ids of the clusters that wrote the points.
    pub clusters: BTreeSet<String>,
    /// The backups that have points in the future.
    pub future: Vec<FuturePoint>,
    /// The present that this was judged by, in milliseconds since the Unix epoch.
    pub now_ms: u64,
}

impl Restorable {
    /// The time since an account's newest point began. Later writes may be missing from it.
    pub fn age(&self, account: &AccountStatus) -> Duration {
        Duration::from_millis(self.now_ms.saturating_sub(account.newest.begin_time_ms))
    }

    /// Why not every account is known to have a point of the last `age_max`, for people.
    pub fn problem(&self, age_max: Duration) -> Option<String> {
        if let Some(point) = self.future.first() {
            return Some(point.to_string());
        }
        if self.accounts.is_empty() {
            return Some("there is no finished backup".to_owned());
        }
        if !self.missing.is_empty() {
            return Some(format!("the newest backup lacks {}", self.missing.join(", ")));
        }
        let needed = self.accounts.iter().filter(|it| !it.is_deleted && !it.is_exempt);
        let stale = needed.filter(|account| age_max < self.age(account));
        let stale = stale.map(|account| account.name.as_str()).collect::<Vec<_>>().join(", ");
        let age_max = humantime::format_duration(age_max);
        (!stale.is_empty()).then(|| format!("the newest point is older than {age_max} for {stale}"))
    }
}

impl Inventory {
    pub(crate) async fn read(location: &Location) -> Result<Self, BackupError> {
        let inventory = Self::read_once(location).await?;
        // A prune may have removed a chain between two of the reads.
        if inventory.broken.is_empty() { Ok(inventory) } else { Self::read_once(location).await }
    }

    async fn read_once(location: &Location) -> Result<Self, BackupError> {
        // Against the order of writing, so that the parts of a new chain are all found.
        let mut followed = BTreeSet::from_iter(location.directories(INCREMENTS).await?);
        followed.extend(location.json_names(HEADS).await?);
        let mut inventory = Self::default();
        for Listed { name, status } in crate::list(location).await? {
            match status {
                Status::Finished(manifest) => {
                    inventory.chains.push(Chain::of(Backup { name, manifest }))
                }
                Status::Unfinished(header) => inventory.unfinished.push((name, header)),
                Status::Unreadable(error) => {
                    let newest_ms = manifest::time_of(&name);
                    inventory.broken.push(Broken { name, head: None, newest_ms, error });
                }
            }
        }
        let marked = location.json_names(PRUNING).await?;
        for name in followed.into_iter().filter(|name| !marked.contains(name)) {
            inventory.add_head(location, name).await?;
        }
        if let Some(id) = &location.only_cluster {
            let is_of_it = |head: &Head| head.header.cluster_id == *id;
            inventory.chains.retain(|chain| is_of_it(&chain.head));
            inventory.broken.retain(|broken| broken.head.as_ref().is_none_or(is_of_it));
            inventory.unfinished.retain(|(_, header)| header.cluster_id == *id);
        }
        Ok(inventory)
    }

    async fn add_head(&mut self, location: &Location, name: String) -> Result<(), BackupError> {
        let path = chain::head_path(&name);
        let (head, error) = match manifest::read_json::<Head>(location, &path).await {
            Ok(Some(head)) => {
                // The base may have been renamed. An original comes after its copies.
                if let Some(chain) = self.chains.iter_mut().rfind(|it| it.head.base == head.base) {
                    (chain.name, chain.head) = (name, head);
                    return Ok(());
                }
                let problem =
                    format!("missing or replaced, and {} builds on it", chain::directory(&name));
                (Some(head), BackupError::damaged(&manifest::path(&name, MANIFEST), problem))
            }
            // A follower may have written a round's pages before it found its chain removed.
            Ok(None) if chain::last_number(location, &name).await? == 0 => return Ok(()),
            Ok(None) => (None, BackupError::damaged(&path, "missing")),
            Err(error @ (BackupError::Damaged(_) | BackupError::UnknownFormat { .. })) => {
                (None, error)
            }
            Err(error) => return Err(error),
        };
        let newest_ms = match &head {
            Some(head) => head.period.begin_time_ms,
            None => {
                let last = chain::increment_path(&name, chain::last_number(location, &name).await?);
                let last = manifest::read_json::<Increment>(location, &last).await.ok().flatten();
                last.map_or(u64::MAX, |increment| increment.period.begin_time_ms)
            }
        };
        self.chains.retain(|chain| chain.base.name != name);
        // An unreadable manifest has the better explanation.
        let earlier = self.broken.iter().position(|broken| broken.name == name);
        let error = earlier.map_or(error, |at| self.broken.remove(at).error);
        self.broken.push(Broken { name, head, newest_ms: Some(newest_ms), error });
        Ok(())
    }

    /// The ids of the clusters that have points of this account or, with `None`, of any.
    pub(crate) fn clusters(&self, account: Option<&str>) -> BTreeSet<String> {
        let broken = self.broken.iter().filter_map(|broken| broken.head.as_ref());
        let heads = self.chains.iter().map(|chain| &chain.head).chain(broken);
        let heads =
            heads.filter(|head| account.is_none_or(|name| head.accounts.contains_key(name)));
        heads.map(|head| head.header.cluster_id.clone()).collect()
    }

    /// Fails with the error of the first broken chain that `matters`.
    pub(crate) fn check(&mut self, matters: impl Fn(&Broken) -> bool) -> Result<(), BackupError> {
        self.broken.iter().position(matters).map_or(Ok(()), |at| Err(self.broken.remove(at).error))
    }
}

/// What a location can restore at the time `now_ms`. Reads manifests and heads, and checks that no
/// increment is missing; [`verify_points`] reads every file.
///
/// # Errors
/// [`BackupError::Damaged`] if one of these is missing or unreadable.
pub async fn status(location: &Location, now_ms: u64) -> Result<Restorable, BackupError> {
    let began = Instant::now();
    let mut inventory = Inventory::read(location).await?;
    // A slow store may have got new points meanwhile.
    let now_ms = now_ms.saturating_add(millis(began.elapsed()));
    let is_past = |period: &Period| !is_future(period.end_time_ms, now_ms);
    inventory.check(|_| true)?;
    let mut periods: BTreeMap<&String, (Period, Period)> = BTreeMap::new();
    for Chain { name, head, .. } in &inventory.chains {
        if 0 < head.increments {
            let stored = chain::numbers(location, name).await?;
            if let Some(number) = (1..=head.increments).find(|number| !stored.contains(number)) {
                return Err(BackupError::damaged(&chain::increment_path(name, number), "missing"));
            }
        }
        for (name, points) in &head.accounts {
            let Some(last) = [points.newest, points.oldest].into_iter().find(is_past) else {
                continue;
            };
            let (oldest, newest) = periods.entry(name).or_insert((points.oldest, last));
            *oldest = std::cmp::min_by_key(*oldest, points.oldest, |period| period.end_time_ms);
            *newest = last.max(*newest);
        }
    }
    let heads = inventory.chains.iter().map(|chain| &chain.head);
    let of_all = heads.clone().filter(|it| is_past(&it.period) && it.header.only_account.is_none());
    let last = of_all.max_by_key(|head| head.period);
    let has_own =
        |name: &String| heads.clone().any(|it| it.header.only_account.as_ref() == Some(name));
    let mut missing = Vec::new();
    if let Some(head) = last {
        // One that a round has failed to read is judged by the age of its point.
        let is_held =
            |it: &String| head.accounts_file.numbers.contains_key(it) && periods.contains_key(it);
        let unread = head.behind.difference(&head.exempt);
        missing.extend(unread.filter(|name| !is_held(name) && !has_own(name)).cloned());
    }
    let describe = |(name, (oldest, newest)): (&String, (Period, Period))| {
        let is_exempt = last.is_some_and(|head| head.exempt.contains(name)) && !has_own(name);
        let heads = heads.clone().filter(|head| is_past(&head.period) && newest <= head.period);
        let heads = heads.filter(|it| it.header.only_account.as_ref().is_none_or(|it| it == name));
        let is_deleted = heads.max_by_key(|head| head.period).is_some_and(|head| {
            !head.accounts_file.numbers.contains_key(name) && !head.behind.contains(name)
        });
        AccountStatus { name: name.clone(), oldest, newest, is_deleted, is_exempt }
    };
    let accounts = periods.into_iter().map(describe).collect();
    let future = inventory.chains.iter().filter_map(|chain| FuturePoint::of(chain, now_ms));
    let clusters = inventory.clusters(None);
    Ok(Restorable { accounts, missing, clusters, future: future.collect(), now_ms })
}

/// Reads every file of a backup and of its increments. Without a name that is the newest backup, and also
/// the one with the newest point that is not in the future. Returns the former, and how many increments
/// were read.
///
/// # Errors
/// As [`crate::find`] and [`crate::verify()`].
pub async fn verify_points(
    location: &Location,
    name: Option<&str>,
    observer: Observer<'_>,
) -> Result<(Backup, usize), BackupError> {
    let mut inventory = Inventory::read(location).await?;
    let future = |chain: &Chain| FuturePoint::of(chain, clock::now_ms());
    for point in inventory.chains.iter().filter_map(future) {
        observer(Event::Note(format!("warning: {point}")));
    }
    let past = inventory.chains.iter().filter(|chain| future(chain).is_none());
    let newest = past.max_by_key(|chain| chain.head.period);
    let newest = newest.map(|chain| (chain.base.name.clone(), chain.head.period.begin_time_ms));
    inventory.check(|broken| match name {
        Some(name) => broken.name == name,
        None => broken.newest_ms.is_some() && newest.as_ref().map(|it| it.1) <= broken.newest_ms,
    })?;
    let backup = crate::find(location, name, None, observer).await?;
    inventory.check(|broken| broken.name == backup.name)?;
    let other = newest.map(|it| it.0).filter(|other| name.is_none() && *other != backup.name);
    let chain_of = |name: &String| inventory.chains.iter().find(|it| it.base.name == *name);
    let alone = Chain::of(backup);
    let chain = chain_of(&alone.base.name).unwrap_or(&alone);
    let mut increments = chain.verify(location, observer).await?;
    if let Some(chain) = other.as_ref().and_then(chain_of) {
        increments += chain.verify(location, observer).await?;
    }
    Ok((alone.base, increments))
}
