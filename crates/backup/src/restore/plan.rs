//! Decides where each account of a backup goes, and how a new one is pre-split. Pure.

use std::collections::{BTreeMap, BTreeSet};

use anchorhold_client::admin_v1::{BackupAccount, BackupRegion, RegionPolicy};
use anchorhold_model::{Key, Timestamp};
use anchorhold_proto::convert::SubjectRecords;
use anchorhold_proto::limits::ACCOUNT_SHARDS_MAX;

use super::{Existing, RestoreOptions};
use crate::cluster::{Cluster, ClusterAccount, pinned_elsewhere};
use crate::verify::CheckedFile;
use crate::{BackupError, manifest};

/// What the cluster has of an account.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Target {
    /// Nothing.
    New,
    /// What an interrupted restore of the same backup has written.
    Interrupted,
    /// An account that clients use.
    InUse,
}

/// An account that will be restored.
#[derive(Clone, Debug)]
pub(crate) struct Planned {
    /// Its place in the backup.
    pub(crate) index: usize,
    /// With the region that it has in the cluster.
    pub(crate) account: BackupAccount,
    pub(crate) target: Target,
    /// What the user should know about it.
    pub(crate) note: Option<String>,
    /// Its blocks and erasures; empty until `subjects` has gathered them.
    pub(crate) subjects: SubjectRecords,
}

/// The shards of a new account, and its files in the order in which they are sent.
#[derive(Clone, Debug)]
pub(crate) struct Layout {
    pub(crate) cuts: Vec<Key>,
    pub(crate) files: Vec<CheckedFile>,
}

/// Plans the chosen accounts, or says why one of them cannot be restored.
pub(crate) fn accounts(
    accounts: Vec<BackupAccount>,
    backup_time: Timestamp,
    cluster: &Cluster,
    options: &RestoreOptions,
) -> Result<Vec<Planned>, BackupError> {
    let by_number: BTreeMap<_, _> =
        cluster.accounts.iter().map(|it| (it.account.number, it)).collect();
    let by_name: BTreeMap<_, _> =
        cluster.accounts.iter().map(|it| (&it.account.name, it)).collect();
    let ids = &options.selection.ids;
    let (absent, mut planned) = (left_absent(&accounts, cluster, options), Vec::new());
    for (index, mut account) in accounts.into_iter().enumerate() {
        let has_ids = ids.is_empty() || ids.iter().any(|id| id.account().0 == account.number);
        let is_other = options.account.as_ref().is_some_and(|name| *name != account.name);
        if !has_ids || is_other || absent.contains(&account.name) {
            continue;
        }
        let conflict = |why| BackupError::Conflict(format!("the account {} {why}", account.name));
        let present = by_number.get(&account.number).or_else(|| by_name.get(&account.name));
        let (target, region, note) = match present {
            Some(present) => {
                let target =
                    target_of(&account, present, backup_time, options).map_err(conflict)?;
                (target, present.account.region.clone(), None)
            }
            None => {
                let had = account.region.clone().unwrap_or_default();
                let region = region_for(&had, cluster, options).map_err(conflict)?;
                let note = (*region != had).then(|| {
                    let (from, to) = (describe(&had), describe(region));
                    format!("the account {} was in {from} and goes to {to}", account.name)
                });
                (Target::New, Some(region.clone()), note)
            }
        };
        if target != Target::InUse && options.existing == Existing::MapsOnly {
            return Err(conflict(
                "is not whole in the cluster: restore it without --maps-only".to_owned(),
            ));
        }
        if target != Target::InUse && !options.selection.is_everything() {
            return Err(conflict(
                "is not whole in the cluster: restore it without a filter".to_owned(),
            ));
        }
        if let Some(name) = pinned_elsewhere(region.as_ref(), options.endpoints_region.as_deref()) {
            return Err(conflict(format!(
                "is pinned to {name}: restore it there, with endpoints in {name} only"
            )));
        }
        account.region = region;
        planned.push(Planned { index, account, target, note, subjects: SubjectRecords::default() });
    }
    if planned.is_empty() {
        let what = options.account.as_ref().filter(|_| ids.is_empty());
        let what = what.map_or("such anchors".to_owned(), |name| format!("account {name}"));
        return Err(BackupError::NotFound(format!("the backup holds no {what}")));
    }
    Ok(planned)
}

/// The accounts that the cluster lacks, if the restore is to repair others: they may have been deleted
/// on purpose, and their keys must not come back unasked.
pub(crate) fn left_absent(
    accounts: &[BackupAccount],
    cluster: &Cluster,
    options: &RestoreOptions,
) -> BTreeSet<String> {
    let numbers: BTreeMap<u32, bool> =
        cluster.accounts.iter().map(|it| (it.account.number, it.restoring.is_none())).collect();
    let has_one_in_use = accounts.iter().any(|it| numbers.get(&it.number) == Some(&true));
    if options.account.is_some() || options.existing == Existing::Refuse || !has_one_in_use {
        return BTreeSet::new();
    }
    let absent = accounts.iter().filter(|it| !numbers.contains_key(&it.number));
    absent.map(|account| account.name.clone()).collect()
}

/// An error goes on after "the account NAME".
fn target_of(
    account: &BackupAccount,
    present: &ClusterAccount,
    backup_time: Timestamp,
    options: &RestoreOptions,
) -> Result<Target, String> {
    let BackupAccount { number, name, .. } = &present.account;
    if *number != account.number && *name == account.name {
        return Err(format!(
            "has number {}, with which its ids begin, and another account {name} with number \
             {number} has taken its name: restore into another cluster, or delete that account and \
             pass an --at before its creation",
            account.number
        ));
    }
    if (*number, name) != (account.number, &account.name) {
        return Err(format!(
            "has number {}, with which its ids begin, and the cluster has an account {name} with \
             number {number}: restore into another cluster, or choose other accounts by --account",
            account.number
        ));
    }
    let pin = account.region.as_ref().filter(|region| region.policy() == RegionPolicy::Pinned);
    if let Some(pin) = pin.filter(|pin| Some(*pin) != present.account.region.as_ref())
        && options.region.as_ref() != present.account.region.as_ref().map(|region| &region.name)
    {
        let here = present.account.region.clone().unwrap_or_default();
        return Err(format!(
            "was pinned to {}, and is in {} here: pass --region {} to restore it there",
            pin.name,
            describe(&here),
            here.name
        ));
    }
    match (present.restoring, options.existing) {
        (Some(time), _) if time == backup_time => Ok(Target::Interrupted),
        (Some(time), _) => Err(format!(
            "is being restored from the backup {}…: finish that, or delete the account",
            manifest::backup_name(time.0, 0).trim_end_matches('0')
        )),
        (None, Existing::Refuse) => Err(
            "exists: pass --missing-only to bring deleted anchors back, or --overwrite to undo changes too"
                .to_owned(),
        ),
        (None, Existing::MissingOnly | Existing::Overwrite | Existing::MapsOnly) => Ok(Target::InUse),
    }
}

/// The region for a new account. A pinned one loses its pin only if the user names a region.
fn region_for<'a>(
    had: &BackupRegion,
    cluster: &'a Cluster,
    options: &RestoreOptions,
) -> Result<&'a BackupRegion, String> {
    let named = |name: &str| cluster.regions.iter().find(|region| region.name == name);
    let lacks = |name: &str| {
        let names: Vec<_> = cluster.regions.iter().map(|region| region.name.as_str()).collect();
        format!("needs the region {name}, and the cluster has {}: pass --region", names.join(", "))
    };
    if let Some(name) = &options.region {
        return named(name).ok_or_else(|| format!("{} with one of them", lacks(name)));
    }
    let is_pinned = |region: &BackupRegion| region.policy() == RegionPolicy::Pinned;
    match (named(&had.name), cluster.regions.as_slice()) {
        (Some(region), _) if is_pinned(had) && !is_pinned(region) => Err(format!(
            "was pinned: run `anchorhold region pin {0}` first, or pass --region {0} to do without",
            had.name
        )),
        (Some(region), _) => Ok(region),
        (None, [only]) if !is_pinned(had) => Ok(only),
        (None, _) => Err(lacks(&had.name)),
    }
}

fn describe(region: &BackupRegion) -> String {
    let policy = match region.policy() {
        RegionPolicy::Unspecified | RegionPolicy::Single => "single",
        RegionPolicy::Paired => "paired",
        RegionPolicy::Pinned => "pinned",
        RegionPolicy::Spanned => "spanned",
    };
    format!("{} ({policy})", region.name)
}

/// Gives an account the shards that it had. They take turns in the order of the files, so that files which
/// are sent together go to different leaders.
pub(crate) fn layout(account: &manifest::Account, files: Vec<CheckedFile>) -> Layout {
    // Splits may have made more shards than an account can begin with.
    let step = account.shards.len().div_ceil(ACCOUNT_SHARDS_MAX as usize).max(1);
    let cuts: Vec<Key> = account.shards.iter().step_by(step).skip(1).map(|it| it.start.0).collect();
    let (mut sent, mut turns) = (vec![0_usize; cuts.len() + 1], Vec::new());
    for file in files {
        let turn = &mut sent[cuts.partition_point(|cut| *cut <= file.first)];
        *turn += 1;
        turns.push((*turn, file));
    }
    turns.sort_by_key(|(turn, _)| *turn);
    Layout { cuts, files: turns.into_iter().map(|(_, file)| file).collect() }
}
