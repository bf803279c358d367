//! Writes a backup into a cluster.
//!
//! ```text
//! plan ─▶ verify the files ─▶ create the missing accounts ─▶ send anchors ─▶ open the accounts
//! ```
//!
//! A restore keeps no state of its own. Run again, it compares the backup with what the cluster holds
//! and sends the rest.
//!
//! Not here: which account goes where (`plan`), what was revoked or erased (`subjects`), the anchors of one file (`send`),
//! the search for maps that the cluster has lost (`repair`).

pub(crate) mod plan;
mod repair;
pub(crate) mod send;
pub(crate) mod subjects;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Mutex, PoisonError};

use anchorhold_client::{AdminClient, admin_v1};
use anchorhold_model::Timestamp;
use anchorhold_proto::convert::time_to_wire;
use anchorhold_proto::limits::BATCH_ITEMS_MAX;
use bytes::Bytes;
use futures::{StreamExt as _, TryStreamExt as _, stream};
use serde::Serialize;

use self::plan::{Layout, Planned, Target};
use self::repair::Repair;
use self::send::Sender;
use crate::alias::Holders;
use crate::cluster::{Cluster, failed, patiently};
use crate::manifest::Sha256;
use crate::verify::{Check, read_accounts};
use crate::{Backup, BackupError, Event, Location, Observer, Selection};

/// Files that are sent at once.
const FILES_MAX: usize = 8;
/// Anchors of one account that a report names, at most.
const NAMED_MAX: usize = 100;

/// What to restore, and how.
#[derive(Clone, Debug, Default)]
pub struct RestoreOptions {
    /// Only the account with this name.
    pub account: Option<String>,
    /// Only these anchors.
    pub selection: Selection,
    /// What to do in an account that the cluster has.
    pub existing: Existing,
    /// The region for accounts that are created, instead of the one that they had.
    pub region: Option<String>,
    /// The region that all of the client's endpoints are in. A pinned account needs its own.
    pub endpoints_region: Option<String>,
    /// Also restore the anchors of subjects that were erased.
    pub include_erased: bool,
    /// Go on if a later backup is damaged, although it may record revocations and erasures.
    pub allow_missing_revocations: bool,
    /// Restore the anchors whose expiry has passed, without an expiry.
    pub clear_expire_time: bool,
    /// Count what would be done, and write nothing.
    pub dry_run: bool,
}

/// What a restore does in an account that the cluster has. Its keys always stay as they are, and so do
/// anchors that the backup does not hold.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Existing {
    /// Nothing: it fails.
    #[default]
    Refuse,
    /// It writes the anchors that are missing.
    MissingOnly,
    /// It also replaces those that differ, unless they were changed after the restore began.
    Overwrite,
    /// It writes the feature maps again that stored anchors still name, which repairs lost ones. Those
    /// anchors get new etags, and nothing else changes. Unless ids are selected, it writes exactly the
    /// maps that the cluster cannot read.
    MapsOnly,
}

/// What a restore does about feature maps whose files are missing, damaged or archived.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum MissingMaps {
    /// It fails, and writes nothing.
    Refuse,
    /// It restores their anchors without them, but overwrites no anchor that has a map.
    Allow,
}

/// What a restore could not bring back.
#[derive(Clone, Debug, Default)]
#[non_exhaustive]
pub struct Omissions {
    /// How many anchors are left without their feature maps. A note names each.
    pub without_map: u64,
    /// The ids of up to 100 of them.
    pub without_map_ids: Vec<String>,
    /// The aliases of up to 100 anchors that met [`Fate::AliasTaken`], by anchor id.
    pub taken_aliases: BTreeMap<String, String>,
    /// The time of a shard that is ahead of the clocks, and refused anchors as expired.
    pub shard_time: Option<Timestamp>,
}

/// What a restore did.
#[derive(Clone, Debug, Serialize)]
pub struct Restored {
    /// By number.
    pub accounts: Vec<AccountReport>,
}

/// What a restore did in one account.
#[derive(Clone, Debug, Serialize)]
pub struct AccountReport {
    /// Its name.
    pub name: String,
    /// Its number.
    pub number: u32,
    /// Whether this restore, or an interrupted one, created it with its keys.
    pub created: bool,
    /// Its anchors.
    #[serde(flatten)]
    pub counts: Counts,
}

/// What became of one anchor of a backup.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum Fate {
    /// It was missing, and is stored.
    Restored,
    /// It replaced a stored anchor that differed.
    Overwritten,
    /// The stored anchor is the same.
    Unchanged,
    /// The stored anchor differs, and only missing ones were asked for.
    Kept,
    /// It has expired since the backup.
    Expired,
    /// A client wrote or deleted it during the restore, and that stands.
    Changed,
    /// Another anchor has its alias. It is stored without the alias in an account that the restore has
    /// created, and not stored in one that is in use.
    AliasTaken,
    /// Its creator was erased after it was created.
    Erased,
}

/// How many anchors met each [`Fate`].
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize)]
pub struct Counts {
    /// See [`Fate::Restored`].
    pub restored: u64,
    /// See [`Fate::Overwritten`].
    pub overwritten: u64,
    /// See [`Fate::Unchanged`].
    pub unchanged: u64,
    /// See [`Fate::Kept`].
    pub kept: u64,
    /// See [`Fate::Expired`].
    pub expired: u64,
    /// See [`Fate::Changed`].
    pub changed: u64,
    /// See [`Fate::AliasTaken`].
    pub alias_taken: u64,
    /// See [`Fate::Erased`].
    pub erased: u64,
    /// Up to 100 ids for which the cluster held something else than the backup.
    pub differences: BTreeMap<String, Fate>,
}

/// Restores a backup, and also returns what could not be brought back. After an error, accounts that it
/// has created refuse their keys until it is run again.
///
/// # Errors
/// [`BackupError::Damaged`], [`BackupError::Conflict`] and [`BackupError::NotFound`] before anything is
/// written; at any time, what the cluster or the location fails with.
pub async fn restore(
    admin: &AdminClient,
    location: &Location,
    backup: &Backup,
    options: &RestoreOptions,
    maps: MissingMaps,
    observer: Observer<'_>,
) -> Result<(Restored, Omissions), BackupError> {
    let (cluster, header) = (Cluster::read(admin).await?, &backup.manifest.header);
    let backup_time = Timestamp(header.begin_time_ms);
    let accounts = read_accounts(location, backup).await?;
    for name in plan::left_absent(&accounts, &cluster, options) {
        let note = format!("the cluster lacks the account {name}: --account {name} restores it");
        observer(Event::Note(note));
    }
    let mut planned = plan::accounts(accounts, backup_time, &cluster, options)?;
    subjects::gather(location, header, &cluster, &mut planned, options, observer).await?;
    let mut sender = Sender {
        admin,
        location,
        backup,
        options,
        observer,
        begun: cluster.time,
        superseded: BTreeSet::new(),
        lost_maps: BTreeSet::new(),
        omissions: Mutex::default(),
    };
    if options.existing == Existing::MapsOnly && options.selection.ids.is_empty() {
        return Ok((Repair(&sender).accounts(&planned).await?, Omissions::default()));
    }
    let layouts;
    (layouts, sender.superseded, sender.lost_maps) =
        check(location, backup, &planned, &options.selection, maps, cluster.time, observer).await?;
    for (one, layout) in planned.iter().zip(&layouts) {
        one.note.iter().for_each(|note| observer(Event::Note(note.clone())));
        // The quota and the subjects are set in further steps, which an interrupted restore may have missed.
        let has_more = one.account.quota.is_some() || !one.subjects.is_empty();
        if (one.target == Target::New || one.target == Target::Interrupted && has_more)
            && !options.dry_run
        {
            begin(admin, one, layout, backup_time, observer).await?;
        }
    }

    let total = layouts.iter().flat_map(|layout| &layout.files).map(|file| file.anchors).sum();
    let what = if options.dry_run { "anchors compared" } else { "anchors restored" };
    observer(Event::Begin { what, total });
    let files = layouts.iter().enumerate().flat_map(|(at, layout)| {
        let (sender, account) = (&sender, &planned[at]);
        let send = move |file| async move { sender.file(account, file).await.map(|it| (at, it)) };
        layout.files.iter().map(|checked| &checked.file).map(send)
    });
    let mut sent = stream::iter(files).buffer_unordered(FILES_MAX);
    let mut accounts: Vec<AccountReport> = planned.iter().map(AccountReport::new).collect();
    while let Some((at, counts)) = sent.try_next().await? {
        accounts[at].counts.add(counts);
    }

    let created = accounts.iter().filter(|account| account.created && !options.dry_run);
    let numbers: Vec<u32> = created.map(|account| account.number).collect();
    for numbers in numbers.chunks(BATCH_ITEMS_MAX) {
        let backup_time = Some(time_to_wire(backup_time));
        let request = admin_v1::FinishRestoreRequest { accounts: numbers.to_vec(), backup_time };
        let finished = patiently(observer, || admin.finish_restore(request.clone())).await;
        finished.map_err(failed("open the restored accounts"))?;
    }
    let omissions = sender.omissions.lock().unwrap_or_else(PoisonError::into_inner).clone();
    Ok((Restored { accounts }, omissions))
}

/// Verifies all that will be read, and lays each account out by what was found. Also returns the ids of
/// anchors whose alias a later anchor has, and the maps that are lost.
async fn check(
    location: &Location,
    backup: &Backup,
    planned: &[Planned],
    selection: &Selection,
    maps: MissingMaps,
    now: Timestamp,
    observer: Observer<'_>,
) -> Result<(Vec<Layout>, BTreeSet<String>, BTreeSet<Sha256>), BackupError> {
    let accounts: Vec<_> = planned.iter().map(|one| &backup.manifest.accounts[one.index]).collect();
    let (mut check, mut layouts) = (Check::new(location, backup, &accounts, observer), Vec::new());
    check.lost_maps = (maps == MissingMaps::Allow).then(BTreeSet::new);
    let mut superseded = BTreeSet::new();
    for account in accounts {
        check.holders = Some(Holders::at(now));
        layouts.push(plan::layout(account, check.account(account, selection).await?));
        superseded.extend(check.holders.take().into_iter().flat_map(Holders::superseded));
    }
    check.finish()?;
    if let Some(id) = selection.ids.difference(&check.found).next() {
        return Err(BackupError::NotFound(format!(
            "{id} is not among the chosen anchors of the backup"
        )));
    }
    if !selection.is_everything() && layouts.iter().all(|layout| layout.files.is_empty()) {
        return Err(BackupError::NotFound("no anchor of the backup passes the filter".to_owned()));
    }
    Ok((layouts, superseded, check.lost_maps.unwrap_or_default()))
}

async fn begin(
    admin: &AdminClient,
    planned: &Planned,
    layout: &Layout,
    backup_time: Timestamp,
    observer: Observer<'_>,
) -> Result<(), BackupError> {
    let request = admin_v1::BeginRestoreRequest {
        account: Some(planned.account.clone()),
        backup_time: Some(time_to_wire(backup_time)),
        cuts: layout.cuts.iter().map(|key| Bytes::copy_from_slice(&key.to_bytes())).collect(),
    };
    let name = &planned.account.name;
    let begun = patiently(observer, || admin.begin_restore(request.clone())).await;
    begun.map_err(failed(format!("create the account {name}")))?;
    observer(Event::Note(format!("created the account {name}")));
    Ok(())
}

impl AccountReport {
    fn new(Planned { account, target, .. }: &Planned) -> Self {
        let (name, created) = (account.name.clone(), *target != Target::InUse);
        Self { name, number: account.number, created, counts: Counts::default() }
    }
}

impl Counts {
    fn note(&mut self, id: &str, fate: Fate) {
        let (count, is_difference) = match fate {
            Fate::Restored => (&mut self.restored, false),
            Fate::Unchanged => (&mut self.unchanged, false),
            Fate::Expired => (&mut self.expired, false),
            Fate::Erased => (&mut self.erased, false),
            Fate::Overwritten => (&mut self.overwritten, true),
            Fate::Kept => (&mut self.kept, true),
            Fate::Changed => (&mut self.changed, true),
            Fate::AliasTaken => (&mut self.alias_taken, true),
        };
        *count += 1;
        if is_difference {
            self.name(id.to_owned(), fate);
        }
    }

    fn add(&mut self, other: Self) {
        self.restored += other.restored;
        self.overwritten += other.overwritten;
        self.unchanged += other.unchanged;
        self.kept += other.kept;
        self.expired += other.expired;
        self.erased += other.erased;
        self.changed += other.changed;
        self.alias_taken += other.alias_taken;
        other.differences.into_iter().for_each(|(id, fate)| self.name(id, fate));
    }

    /// When the list is full, an anchor that could not be restored displaces one that went as asked.
    fn name(&mut self, id: String, fate: Fate) {
        if NAMED_MAX <= self.differences.len() {
            if !fate.is_conflict() {
                return;
            }
            let displaced = self.differences.iter().find(|(_, fate)| !fate.is_conflict());
            let Some(displaced) = displaced.map(|(id, _)| id.clone()) else { return };
            self.differences.remove(&displaced);
        }
        self.differences.insert(id, fate);
    }
}

impl Fate {
    /// Whether the anchor should have been written, and was not.
    pub fn is_conflict(self) -> bool {
        matches!(self, Self::Changed | Self::AliasTaken)
    }
}
