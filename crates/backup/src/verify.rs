//! Reads a backup's files and checks them against its manifest. Needs no cluster.

use std::collections::{BTreeMap, BTreeSet};

use anchorhold_client::{admin_v1, v1};
use anchorhold_model::{AccountNumber, Anchor, AnchorId, Key, KeyRange};
use anchorhold_proto::convert::{FilterSpec, anchor_from_wire};
use futures::{StreamExt as _, stream};
use prost::Message as _;

use crate::alias::Holders;
use crate::manifest::{self, ACCOUNTS, Account, AnchorFile, MANIFEST, RETIRED, Sha256, Shard};
use crate::{Backup, BackupError, Event, Location, Observer, Problem};

/// Files of anchors that are read ahead.
const FILES_MAX: usize = 4;
/// Feature maps that are read at once.
const MAPS_MAX: usize = 16;
/// Checked maps that are remembered, at most. One that was forgotten is read again.
const MAPS_REMEMBERED_MAX: usize = 200_000;
/// The check ends after so many damaged files.
pub(crate) const PROBLEMS_MAX: usize = 1_000;
/// Anchors in one file, at most.
pub(crate) const PAGE_ANCHORS_MAX: usize = 8_192;

/// A `BackupAnchors` whose anchors are only counted, which takes no memory.
#[derive(prost::Message)]
struct Counted {
    #[prost(message, repeated, tag = "1")]
    anchors: Vec<()>,
}

/// Which anchors of a backup are meant. The default is all.
#[derive(Clone, Debug, Default)]
pub struct Selection {
    /// Only these, unless it is empty.
    pub ids: BTreeSet<AnchorId>,
    /// Only those that pass.
    pub filter: FilterSpec,
}

/// An intact file, and the selected anchors in it.
#[derive(Clone, Debug)]
pub(crate) struct CheckedFile {
    pub(crate) file: AnchorFile,
    /// The first of them.
    pub(crate) first: Key,
    pub(crate) anchors: u64,
}

/// Collects the damage, and goes on.
pub(crate) struct Check<'a> {
    location: &'a Location,
    backup: &'a Backup,
    observer: Observer<'a>,
    problems: BTreeMap<String, String>,
    maps_checked: BTreeSet<(Sha256, u64)>,
    /// Those of the selection's ids that were found.
    pub(crate) found: BTreeSet<AnchorId>,
    /// If set, it is told of every selected anchor.
    pub(crate) holders: Option<Holders>,
    /// If set, it takes the maps that are missing or damaged, and they are no error.
    pub(crate) lost_maps: Option<BTreeSet<Sha256>>,
    /// If set, it takes the maps with their sizes, and none is read.
    pub(crate) unread_maps: Option<BTreeMap<Sha256, u64>>,
}

/// Reads every file of a backup.
///
/// # Errors
/// [`BackupError::Damaged`] names the files that are missing, truncated or altered.
pub async fn verify(
    location: &Location,
    backup: &Backup,
    observer: Observer<'_>,
) -> Result<(), BackupError> {
    let accounts: Vec<&Account> = backup.manifest.accounts.iter().collect();
    let mut check = Check::new(location, backup, &accounts, observer);
    check.note(read_accounts(location, backup).await)?;
    for account in accounts {
        check.account(account, &Selection::default()).await?;
    }
    check.finish()
}

impl Selection {
    pub(crate) fn is_everything(&self) -> bool {
        self.ids.is_empty() && self.filter.is_empty()
    }

    pub(crate) fn holds(&self, anchor: &Anchor) -> bool {
        (self.ids.is_empty() || self.ids.contains(&anchor.id)) && self.filter.passes(anchor)
    }
}

impl<'a> Check<'a> {
    /// Begins a check of these accounts.
    pub(crate) fn new(
        location: &'a Location,
        backup: &'a Backup,
        accounts: &[&Account],
        observer: Observer<'a>,
    ) -> Self {
        let total = accounts.iter().flat_map(|it| it.files()).map(|file| file.anchors).sum();
        observer(Event::Begin { what: "anchors verified", total });
        let (problems, maps_checked, found) = Default::default();
        Self {
            location,
            backup,
            observer,
            problems,
            maps_checked,
            found,
            holders: None,
            lost_maps: None,
            unread_maps: None,
        }
    }

    /// Checks an account's files, and the maps of its selected anchors. Returns the files that hold any.
    pub(crate) async fn account(
        &mut self,
        account: &Account,
        selection: &Selection,
    ) -> Result<Vec<CheckedFile>, BackupError> {
        let name = &self.backup.name;
        if !is_covered(account) {
            let problem = format!("the shards of {} do not cover its keys", account.name);
            self.problems.insert(manifest::path(name, MANIFEST), problem);
        }
        self.shards(&manifest::directory(name), account.shards.iter(), selection).await
    }

    /// As [`Self::account`], for shards whose files are in a directory.
    pub(crate) async fn shards(
        &mut self,
        directory: &str,
        shards: impl Iterator<Item = &Shard>,
        selection: &Selection,
    ) -> Result<Vec<CheckedFile>, BackupError> {
        let location = self.location;
        let files = shards.flat_map(|shard| {
            shard.files.iter().map(move |file| async move {
                let path = file.path_in(directory);
                let page = read_page(location, &path, file).await;
                (file, page.and_then(|page| decode(&path, page.anchors, shard.range())))
            })
        });
        let (mut files, mut checked) = (stream::iter(files).buffered(FILES_MAX), Vec::new());
        while let Some((file, anchors)) = files.next().await {
            let mut anchors = self.note(anchors)?.unwrap_or_default();
            anchors.retain(|anchor| selection.holds(anchor));
            let maps = self.maps(&anchors).await?;
            (self.observer)(Event::Advance(file.anchors.saturating_sub(maps)));
            let Some(first) = anchors.first() else { continue };
            let ids = anchors.iter().map(|anchor| anchor.id);
            self.found.extend(ids.filter(|id| selection.ids.contains(id)));
            self.holders.iter_mut().for_each(|holders| holders.extend(&anchors));
            let (file, first) = (file.clone(), first.id.key());
            checked.push(CheckedFile { file, first, anchors: anchors.len() as u64 });
        }
        Ok(checked)
    }

    /// Fails if anything was damaged.
    pub(crate) fn finish(&mut self) -> Result<(), BackupError> {
        let problems = std::mem::take(&mut self.problems).into_iter();
        let problems: Vec<_> = problems.map(|(file, problem)| Problem { file, problem }).collect();
        if problems.is_empty() { Ok(()) } else { Err(BackupError::Damaged(problems)) }
    }

    /// Checks the maps that were not checked before, and returns how many that were.
    async fn maps(&mut self, anchors: &[Anchor]) -> Result<u64, BackupError> {
        if MAPS_REMEMBERED_MAX < self.maps_checked.len() {
            self.maps_checked.clear();
        }
        let maps = anchors.iter().filter_map(|anchor| anchor.feature_map.as_ref());
        let maps = maps.map(|map| (Sha256(map.sha256), u64::from(map.bytes)));
        if let Some(unread) = &mut self.unread_maps {
            unread.extend(maps);
            return Ok(0);
        }
        let maps: Vec<_> = maps.filter(|map| self.maps_checked.insert(*map)).collect();
        let (location, count) = (self.location, maps.len() as u64);
        let reads =
            stream::iter(maps).map(|map| async move { (map.0, read_map(location, map).await) });
        let mut reads = reads.buffer_unordered(MAPS_MAX);
        while let Some((sha256, read)) = reads.next().await {
            if let (Some(lost), Err(BackupError::Damaged(_))) = (&mut self.lost_maps, &read) {
                lost.insert(sha256);
            } else {
                self.note(read)?;
            }
            (self.observer)(Event::Advance(1));
        }
        Ok(count)
    }

    /// Keeps damage for the end. Any other error ends the check.
    pub(crate) fn note<T>(
        &mut self,
        read: Result<T, BackupError>,
    ) -> Result<Option<T>, BackupError> {
        let Err(BackupError::Damaged(problems)) = read else { return read.map(Some) };
        self.problems.extend(problems.into_iter().map(|it| (it.file, it.problem)));
        if PROBLEMS_MAX <= self.problems.len() {
            (self.observer)(Event::Note(format!("giving up after {PROBLEMS_MAX} damaged files")));
            self.finish()?;
        }
        Ok(None)
    }
}

/// Whether the shards follow each other from the account's first key to its last.
fn is_covered(account: &Account) -> bool {
    let whole = KeyRange::of_account(AccountNumber(account.number));
    let starts = account.shards.iter().map(|shard| Some(shard.start.0)).chain([whole.end]);
    let ends = account.shards.iter().map(|shard| shard.range().end);
    starts.eq([Some(whole.start)].into_iter().chain(ends))
}

/// Checks anchors as a node will.
fn decode(
    path: &str,
    anchors: Vec<v1::Anchor>,
    range: KeyRange,
) -> Result<Vec<Anchor>, BackupError> {
    let anchors: Result<Vec<Anchor>, _> = anchors.into_iter().map(anchor_from_wire).collect();
    let anchors = anchors.map_err(|error| BackupError::damaged(path, error))?;
    if !anchors.is_sorted_by(|a, b| a.id < b.id)
        || !anchors.iter().all(|it| range.contains_id(it.id))
    {
        return Err(BackupError::damaged(path, "its ids are out of order, or of another shard"));
    }
    Ok(anchors)
}

/// The accounts, in the manifest's order.
pub(crate) async fn read_accounts(
    location: &Location,
    Backup { name, manifest }: &Backup,
) -> Result<Vec<admin_v1::BackupAccount>, BackupError> {
    let path = manifest::path(name, ACCOUNTS);
    let file = location.read_checked(&path, manifest.accounts_bytes, manifest.accounts_sha256);
    let accounts = admin_v1::BackupAccounts::decode(file.await?);
    let accounts = accounts.map_err(|error| BackupError::damaged(&path, error))?.accounts;
    let listed = manifest.accounts.iter().map(|account| (account.number, &account.name));
    if !accounts.iter().map(|account| (account.number, &account.name)).eq(listed) {
        return Err(BackupError::damaged(&path, "it holds other accounts than the manifest names"));
    }
    Ok(accounts)
}

pub(crate) async fn read_anchors(
    location: &Location,
    backup: &str,
    file: &AnchorFile,
) -> Result<Vec<v1::Anchor>, BackupError> {
    Ok(read_page(location, &file.path(backup), file).await?.anchors)
}

pub(crate) async fn read_page(
    location: &Location,
    path: &str,
    file: &AnchorFile,
) -> Result<admin_v1::BackupAnchors, BackupError> {
    let content = location.read_checked(path, file.bytes, file.sha256).await?;
    let damaged = |error| BackupError::damaged(path, error);
    // An anchor of two bytes takes hundreds once it is decoded.
    let count = Counted::decode(content.clone()).map_err(damaged)?.anchors.len();
    if PAGE_ANCHORS_MAX < count {
        let problem = format!("{count} anchors, more than the {PAGE_ANCHORS_MAX} of a page");
        return Err(BackupError::damaged(path, problem));
    }
    if count as u64 != file.anchors {
        return Err(BackupError::damaged(path, format!("{count} anchors, not {}", file.anchors)));
    }
    admin_v1::BackupAnchors::decode(content).map_err(damaged)
}

/// Reads a feature map, also one that a prune has retired while its backup was being written.
pub(crate) async fn read_map(
    location: &Location,
    (sha256, bytes): (Sha256, u64),
) -> Result<bytes::Bytes, BackupError> {
    let path = manifest::map_path(sha256);
    if let Some(content) = location.read_if_there(&path, bytes, sha256).await? {
        return Ok(content);
    }
    for batch in location.directories(RETIRED).await? {
        let retired = manifest::retired_path(&batch, sha256);
        if let Some(content) = location.read_if_there(&retired, bytes, sha256).await? {
            return Ok(content);
        }
    }
    // A prune may have brought it back meanwhile.
    location.read_checked(&path, bytes, sha256).await
}

/// The checksum and the size of an anchor's feature map.
pub(crate) fn map_of(anchor: &v1::Anchor) -> Option<(Sha256, u64)> {
    let map = anchor.feature_map.as_ref()?;
    Some((Sha256(map.sha256[..].try_into().ok()?), u64::from(map.size_bytes)))
}
