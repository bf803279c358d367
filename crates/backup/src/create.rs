//! Takes a backup.
//!
//! ```text
//! unfinished.json ─▶ for each shard: maps, anchors, progress/… ─▶ accounts.pb ─▶ manifest.json ─▶ clean up
//! ```
//!
//! Invariant: the accounts and the manifest are written once. Of several runs of one backup only that
//! whose manifest stands succeeds and cleans up.
//!
//! Not here: reading one shard (`shard`).

pub(crate) mod shard;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicU64, Ordering};

use anchorhold_client::{AdminClient, admin_v1};
use anchorhold_model::{AccountNumber, Key, KeyRange};
use futures::{StreamExt as _, stream};
use prost::Message as _;

use self::shard::{Copier, Purpose};
use crate::clock::is_future;
use crate::cluster::{Cluster, ClusterAccount, STALE_CATALOG, pinned_elsewhere, random};
use crate::latest::Latest;
use crate::listing::{self, Status};
use crate::manifest::{
    self, ACCOUNTS, Account, DELETED_MEANWHILE, Header, LeftOut, MANIFEST, Manifest, PROGRESS,
    Sha256, Shard, UNFINISHED, WITHOUT_PINNED,
};
use crate::{Backup, BackupError, Event, Location, Observer, source};

/// Shards that are read at once.
const SHARDS_MAX: usize = 4;
/// An empty file in an unfinished backup that `follow` began.
const BY_FOLLOW: &str = "follow";

/// Who takes a backup. `follow` resumes only its own, since another may still be running.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Creator {
    User,
    Follow,
}

/// What to back up.
#[derive(Clone, Debug, Default)]
pub struct CreateOptions {
    /// Only the account with this name.
    pub account: Option<String>,
    /// The region that all of the client's endpoints are in. Accounts pinned to another are left out.
    pub endpoints_region: Option<String>,
    /// In a backup of all accounts, those that are pinned to another region are exempt.
    pub without_pinned: bool,
    /// Go on with the newest backup of the same cluster and accounts, if it is unfinished.
    pub resume: bool,
}

/// A backup that was just finished.
#[derive(Clone, Debug)]
pub struct Created {
    /// The backup.
    pub backup: Backup,
    /// Shards that an interrupted run had finished.
    pub shards_resumed: u64,
    /// Feature maps that the location did not hold yet.
    pub feature_maps_written: u64,
}

/// Takes a backup while the cluster serves. After an error it stays unfinished, and can be resumed.
/// A finished one is a success only if [`LeftOut::is_exempt`] holds for each account that it lacks.
///
/// # Errors
/// If the cluster or the location fails, or the account cannot be backed up through these endpoints.
pub async fn create(
    admin: &AdminClient,
    location: &Location,
    options: &CreateOptions,
    observer: Observer<'_>,
) -> Result<Created, BackupError> {
    create_as(Creator::User, admin, location, options, observer).await
}

pub(crate) async fn create_as(
    creator: Creator,
    admin: &AdminClient,
    location: &Location,
    options: &CreateOptions,
    observer: Observer<'_>,
) -> Result<Created, BackupError> {
    // From a stale catalog, a backup of all accounts could lack one and so pass it for deleted.
    let account = options.account.as_deref();
    let cluster = Cluster::read_for_backup(admin, location, account, account.is_some()).await?;
    if cluster.is_stale {
        observer(Event::Note(STALE_CATALOG.to_owned()));
    }
    let (mut accounts, mut left_out) = choose_accounts(&cluster, options)?;
    source::warn_of_other_writer(location, &cluster.id, observer).await;
    let (name, header, mut shards) = begin(creator, location, &cluster, options, observer).await?;
    let numbers: BTreeSet<u32> = accounts.iter().map(|one| one.account.number).collect();
    shards.retain(|start, _| numbers.contains(&start.account().0));
    let shards_resumed = shards.len() as u64;
    let total = estimate_anchors(admin, &numbers).await;
    observer(Event::Begin { what: "anchors copied", total });
    let files = shards.values().flat_map(|shard| &shard.files);
    observer(Event::Advance(files.map(|file| file.anchors).sum()));

    let ranges: Vec<_> = accounts.iter().flat_map(|one| missing_ranges(one, &shards)).collect();
    let (maps_written, cluster_epoch) = (&AtomicU64::new(0), cluster.epoch);
    let (directory, purpose) = (&manifest::directory(&name), Purpose::Full);
    let copier =
        Copier { admin, location, cluster_epoch, directory, purpose, observer, maps_written };
    let mut copies = stream::iter(ranges)
        .map(|range| async move { (range, copier.copy_range(range, None).await) })
        .buffer_unordered(SHARDS_MAX);
    while let Some((range, copied)) = copies.next().await {
        if let Some(copied) = copied? {
            shards.extend(copied.into_iter().map(|it| (it.shard.start.0, it.shard)));
            continue;
        }
        let number = range.start.account().0;
        let Some(at) = accounts.iter().position(|one| one.account.number == number) else {
            continue;
        };
        let (account, reason) = (accounts.remove(at).account.name.clone(), DELETED_MEANWHILE);
        if options.account.is_some() {
            return Err(BackupError::NotFound(format!("the account {account} {reason}")));
        }
        left_out.push(LeftOut { account, reason: reason.to_owned() });
    }
    drop(copies);

    // Otherwise a prune may have removed what this run wrote or relies on.
    if location.size(&manifest::path(&name, UNFINISHED)).await?.is_none() {
        let problem = format!("another run has finished the backup {name}, or it was removed");
        return Err(BackupError::Conflict(problem));
    }
    let accounts = accounts.into_iter().map(|one| one.account.clone()).collect();
    let manifest = finish(location, &name, header, accounts, &shards, left_out).await?;
    let backup = Backup { name, manifest };
    follow_up(location, &backup, cluster_epoch, observer).await;
    let feature_maps_written = maps_written.load(Ordering::Relaxed);
    Ok(Created { backup, shards_resumed, feature_maps_written })
}

/// What a finished backup can do without. A bucket with a retention policy refuses both steps.
pub(crate) async fn follow_up(
    location: &Location,
    backup: &Backup,
    epoch: u32,
    observer: Observer<'_>,
) {
    if let Err(error) = Latest::record(location, &backup.manifest.header, &backup.name, epoch).await
    {
        observer(Event::Note(format!(
            "the backup is finished, but not marked as the latest: {error}"
        )));
    }
    if let Err(error) = clean_up(location, backup).await {
        observer(Event::Note(format!("the backup is finished, but has files to spare: {error}")));
    }
}

/// The accounts to copy, and those that cannot be.
pub(crate) fn partition_accounts<'a>(
    cluster: &'a Cluster,
    options: &CreateOptions,
) -> (Vec<&'a ClusterAccount>, Vec<LeftOut>) {
    let (mut chosen, mut left_out) = (Vec::new(), Vec::new());
    for one in &cluster.accounts {
        let admin_v1::BackupAccount { name, region, .. } = &one.account;
        if options.account.as_ref().is_some_and(|wanted| wanted != name) {
            continue;
        }
        let reason = match pinned_elsewhere(region.as_ref(), options.endpoints_region.as_deref()) {
            Some(region) if options.account.is_some() => {
                format!("is pinned to {region}: back it up there, with endpoints in {region} only")
            }
            Some(_) if options.without_pinned => WITHOUT_PINNED.to_owned(),
            Some(region) => format!(
                "is pinned to {region}: back it up there, with endpoints in {region} only, and add \
                 --without-pinned to the job that leaves it out"
            ),
            None if one.restoring.is_some() => "is being restored".to_owned(),
            None => {
                chosen.push(one);
                continue;
            }
        };
        left_out.push(LeftOut { account: name.clone(), reason });
    }
    (chosen, left_out)
}

/// As [`partition_accounts`], but fails if there is nothing to copy.
pub(crate) fn choose_accounts<'a>(
    cluster: &'a Cluster,
    options: &CreateOptions,
) -> Result<(Vec<&'a ClusterAccount>, Vec<LeftOut>), BackupError> {
    let (chosen, left_out) = partition_accounts(cluster, options);
    match (chosen.is_empty(), left_out.first(), &options.account) {
        (true, Some(LeftOut { account, reason }), _) => Err(BackupError::Conflict(format!(
            "nothing can be backed up: the account {account} {reason}"
        ))),
        (true, None, Some(name)) => {
            Err(BackupError::NotFound(format!("there is no account {name}")))
        }
        // It would become the newest backup, and hide the one that an empty cluster is waiting for.
        (true, None, None) => Err(BackupError::NotFound("the cluster has no accounts".to_owned())),
        (false, ..) => Ok((chosen, left_out)),
    }
}

/// Begins a backup or finds the one to resume: its name, its header and its finished shards.
async fn begin(
    creator: Creator,
    location: &Location,
    cluster: &Cluster,
    options: &CreateOptions,
    observer: Observer<'_>,
) -> Result<(String, Header, BTreeMap<Key, Shard>), BackupError> {
    let header = Header {
        cluster_id: cluster.id.clone(),
        begin_time_ms: cluster.time.0,
        only_account: options.account.clone(),
    };
    let is_alike = |other: &Header| {
        (&other.cluster_id, &other.only_account) == (&header.cluster_id, &header.only_account)
    };
    let names = if options.resume { listing::names(location).await? } else { Vec::new() };
    let is_past = |time_ms| !is_future(time_ms, header.begin_time_ms);
    for name in names.into_iter().rev().filter(|it| manifest::time_of(it).is_some_and(is_past)) {
        match listing::status(location, &name).await? {
            Some(Status::Finished(manifest)) if is_alike(&manifest.header) => break,
            Some(Status::Unfinished(header)) if is_alike(&header) => {
                let is_by_follow =
                    location.size(&manifest::path(&name, BY_FOLLOW)).await?.is_some();
                if creator == Creator::Follow && !is_by_follow {
                    continue;
                }
                observer(Event::Note(format!("resuming {name}")));
                let shards = finished_shards(location, &name).await?;
                return Ok((name, header, shards));
            }
            Some(_) | None => {}
        }
    }
    let name = manifest::backup_name(header.begin_time_ms, random());
    manifest::write_json(location, &manifest::path(&name, UNFINISHED), &header).await?;
    if creator == Creator::Follow {
        location.write(&manifest::path(&name, BY_FOLLOW), bytes::Bytes::new()).await?;
    }
    Ok((name, header, BTreeMap::new()))
}

/// The shards that an earlier run has finished and whose files are intact, by their first keys.
pub(crate) async fn finished_shards(
    location: &Location,
    name: &str,
) -> Result<BTreeMap<Key, Shard>, BackupError> {
    let mut shards: BTreeMap<Key, Shard> = BTreeMap::new();
    // In key order, as their names are.
    for path in location.files(&manifest::path(name, PROGRESS)).await?.into_keys() {
        let read = async {
            let shard: Option<Shard> = manifest::read_json(location, &path).await?;
            for file in shard.iter().flat_map(|shard| &shard.files) {
                location.read_checked(&file.path(name), file.bytes, file.sha256).await?;
            }
            Ok(shard)
        };
        let shard = match read.await {
            Ok(Some(shard)) => shard,
            Ok(None) | Err(BackupError::Damaged(_)) => continue,
            Err(error) => return Err(error),
        };
        let follows = |last: &Shard| last.end.is_some_and(|end| end.0 <= shard.start.0);
        if shards.values().next_back().is_none_or(follows) {
            shards.insert(shard.start.0, shard);
        }
    }
    Ok(shards)
}

/// The ranges of an account that no finished shard covers, cut where its shards meet.
pub(crate) fn missing_ranges(one: &ClusterAccount, done: &BTreeMap<Key, Shard>) -> Vec<KeyRange> {
    let whole = KeyRange::of_account(AccountNumber(one.account.number));
    let done = done.range(whole.start..).take_while(|(start, _)| whole.contains(**start));
    let done: BTreeMap<Key, KeyRange> =
        done.map(|(start, shard)| (*start, shard.range())).collect();
    let bounds = done.values().flat_map(|range| [Some(range.start), range.end]).flatten();
    let starts = bounds.chain(one.cuts.iter().copied()).chain([whole.start]);
    let starts: BTreeSet<Key> = starts.filter(|key| whole.contains(*key)).collect();
    let ends = starts.iter().skip(1).map(|key| Some(*key)).chain([whole.end]);
    let is_done = |key: Key| done.range(..=key).next_back().is_some_and(|it| it.1.contains(key));
    let ranges = starts.iter().zip(ends).map(|(start, end)| KeyRange { start: *start, end });
    ranges.filter(|range| !is_done(range.start)).collect()
}

/// How many anchors some accounts hold, as far as the cluster can tell: for progress only.
async fn estimate_anchors(admin: &AdminClient, accounts: &BTreeSet<u32>) -> u64 {
    let only = accounts.first().copied().filter(|_| accounts.len() == 1);
    let mut request = admin_v1::ListShardsRequest {
        account: only.unwrap_or_default(),
        page_size: 1_000,
        page_token: String::new(),
    };
    let is_meant = |shard: &&admin_v1::Shard| {
        let number = shard.range.as_ref().and_then(|range| range.start.first_chunk());
        number.is_some_and(|number| accounts.contains(&u32::from_be_bytes(*number)))
    };
    let mut total = 0;
    while let Ok(page) = admin.list_shards(request.clone()).await {
        total += page.shards.iter().filter(is_meant).map(|shard| shard.anchors).sum::<u64>();
        request.page_token = page.next_page_token;
        if request.page_token.is_empty() {
            break;
        }
    }
    total
}

/// Writes the accounts, and then the manifest.
pub(crate) async fn finish(
    location: &Location,
    name: &str,
    header: Header,
    accounts: Vec<admin_v1::BackupAccount>,
    shards: &BTreeMap<Key, Shard>,
    mut left_out: Vec<LeftOut>,
) -> Result<Manifest, BackupError> {
    let mut copied: BTreeSet<String> = accounts.iter().map(|it| it.name.clone()).collect();
    let (accounts, file) = write_accounts(location, name, accounts).await?;
    copied.retain(|name| accounts.iter().all(|it| it.name != *name));
    let reason = "was left out by the run that this one resumed";
    left_out.extend(copied.into_iter().map(|account| LeftOut { account, reason: reason.into() }));
    let entries = accounts.iter().map(|account| {
        let whole = KeyRange::of_account(AccountNumber(account.number));
        let shards = shards.range(whole.start..).take_while(|(start, _)| whole.contains(**start));
        let shards = shards.map(|(_, shard)| shard.clone()).collect();
        Account { number: account.number, name: account.name.clone(), shards }
    });
    let entries = entries.collect();
    let (accounts_bytes, accounts_sha256) = (file.len() as u64, Sha256::of(&file));
    let manifest =
        Manifest { header, accounts_bytes, accounts_sha256, accounts: entries, left_out };
    if !manifest::write_new_json(location, &manifest::path(name, MANIFEST), &manifest).await? {
        return Err(BackupError::Conflict(format!("another run has finished the backup {name}")));
    }
    Ok(manifest)
}

/// Writes the file of accounts, or takes the one of another run, whose manifest may name it. Returns the
/// accounts that the file holds, and its content.
async fn write_accounts(
    location: &Location,
    name: &str,
    accounts: Vec<admin_v1::BackupAccount>,
) -> Result<(Vec<admin_v1::BackupAccount>, bytes::Bytes), BackupError> {
    let (path, ours) = (manifest::path(name, ACCOUNTS), admin_v1::BackupAccounts { accounts });
    let file = bytes::Bytes::from(ours.encode_to_vec());
    if location.write_new(&path, file.clone()).await? {
        return Ok((ours.accounts, file));
    }
    let file = location.read(&path).await?.unwrap_or_default();
    let theirs = admin_v1::BackupAccounts::decode(file.clone()).unwrap_or_default().accounts;
    let copied: BTreeSet<_> = ours.accounts.iter().map(|it| (it.number, &it.name)).collect();
    if theirs.is_empty() || !theirs.iter().all(|it| copied.contains(&(it.number, &it.name))) {
        return Err(BackupError::Conflict(format!(
            "another run has written other accounts into the backup {name}: begin a new one"
        )));
    }
    Ok((theirs, file))
}

/// Removes the marks of progress, and the files of shards that were read again.
async fn clean_up(
    location: &Location,
    Backup { name, manifest }: &Backup,
) -> Result<(), BackupError> {
    let mut needed: BTreeSet<String> = manifest.files().map(|file| file.path(name)).collect();
    needed.extend([MANIFEST, ACCOUNTS].map(|file| manifest::path(name, file)));
    for path in location.files(&manifest::path(name, "")).await?.into_keys() {
        if !needed.contains(&path) {
            location.remove(&path).await?;
        }
    }
    Ok(())
}
