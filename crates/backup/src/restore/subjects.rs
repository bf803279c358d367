//! Gathers the erasures that a restore must respect, and the keys, issuers and blocks that a new account gets.
//!
//! A subject is erased after the points that hold its anchors. So erasures are merged from the cluster and
//! from the end of every chain that is not older than the point. Keys, issuers and blocks are those of the
//! account's newest record, so that a revocation holds whichever point is restored.
//!
//! A third cluster's chain may be that of a successor, or of a copy for tests. It gives only erasures, and
//! none to a cluster that is restored from its own point.

use std::collections::BTreeMap;

use anchorhold_client::admin_v1::BackupAccount;
use anchorhold_proto::convert::SubjectRecords;

use super::RestoreOptions;
use super::plan::{Planned, Target};
use crate::chain::{self, AccountsFile, Chain, Head, Increment, Period};
use crate::clock::{self, is_future};
use crate::cluster::Cluster;
use crate::inventory::Inventory;
use crate::latest::Latest;
use crate::{BackupError, Event, Location, Observer, manifest};

/// Sets each account's `subjects`, and updates the accounts that are to be created. Fails if a later chain is
/// damaged, unless the options allow that or the cluster has those records itself.
pub(crate) async fn gather(
    location: &Location,
    point: &manifest::Header,
    cluster: &Cluster,
    planned: &mut [Planned],
    options: &RestoreOptions,
    observer: Observer<'_>,
) -> Result<(), BackupError> {
    let is_own = point.cluster_id == cluster.id;
    let is_repair = is_own && planned.iter().all(|one| one.target == Target::InUse);
    let may_skip = is_repair || options.allow_missing_revocations;
    let skip = |name: &str, error| skip_damaged(name, error, may_skip, observer);
    let is_related =
        |head: &Head| [&point.cluster_id, &cluster.id].contains(&&head.header.cluster_id);
    let matters = |head: &Head| {
        let is_planned = |name: &String| planned.iter().any(|one| one.account.name == *name);
        (is_related(head) || !is_own) && head.header.only_account.as_ref().is_none_or(is_planned)
    };
    let Inventory { mut chains, broken, .. } = Inventory::read(location).await?;
    for broken in broken {
        if Some(point.begin_time_ms) < broken.newest_ms && broken.head.as_ref().is_none_or(matters)
        {
            skip(&broken.name, broken.error)?;
        }
    }
    chains.retain(|it| point.begin_time_ms <= it.head.period.begin_time_ms && matters(&it.head));
    let mut files = Vec::new();
    for chain in &chains {
        match last_files(location, chain, planned).await {
            Ok(last) => files.extend(last.into_iter().map(|(period, file)| (period, file, chain))),
            Err(error) => skip(&chain.base.name, error)?,
        }
    }
    files.sort_by_key(|(period, ..)| *period);
    for one in planned.iter_mut() {
        one.subjects = records_of(&one.account)?;
    }
    let now_ms = cluster.time.0.max(clock::now_ms());
    for (period, file, chain) in files {
        // A record with a wrong date may have been written before the point.
        let is_later = point.begin_time_ms <= period.begin_time_ms
            && (!is_future(period.begin_time_ms, now_ms)
                || Latest::is(location, &chain.head.header, &chain.base.name).await?);
        match chain.read_accounts(location, &file).await {
            Ok(accounts) => merge(planned, accounts, is_later && is_related(&chain.head))?,
            Err(error) => skip(&chain.base.name, error)?,
        }
    }
    let present: BTreeMap<_, _> =
        cluster.accounts.iter().map(|it| (it.account.number, &it.account)).collect();
    for one in planned {
        if let Some(present) = present.get(&one.account.number) {
            one.subjects.merge(records_of(present)?.erasures);
        }
        one.subjects.write_to(&mut one.account);
    }
    Ok(())
}

/// Warns of a damaged chain if it may be skipped, and fails otherwise.
fn skip_damaged(
    name: &str,
    error: BackupError,
    may_skip: bool,
    observer: Observer<'_>,
) -> Result<(), BackupError> {
    if !matches!(error, BackupError::Damaged(_) | BackupError::UnknownFormat { .. }) {
        return Err(error);
    }
    let problem = format!("revocations and erasures that only {name} records cannot be read");
    if !may_skip {
        return Err(BackupError::Conflict(format!(
            "{problem} ({error}): pass --allow-missing-revocations, and repeat them after the restore"
        )));
    }
    observer(Event::Note(format!("warning: {problem}: {error}")));
    Ok(())
}

/// Takes the erasures of the same accounts. With `takes_access`, their keys, issuers and blocks replace the
/// earlier ones.
fn merge(
    planned: &mut [Planned],
    accounts: Vec<BackupAccount>,
    takes_access: bool,
) -> Result<(), BackupError> {
    for account in accounts {
        // They are in the order of their numbers.
        let at = planned.binary_search_by_key(&account.number, |one| one.account.number);
        let Some(one) = at.ok().and_then(|at| planned.get_mut(at)) else { continue };
        if one.account.name == account.name {
            let SubjectRecords { blocks, erasures, .. } = records_of(&account)?;
            if takes_access {
                let BackupAccount { create_time, region, quota, .. } =
                    std::mem::take(&mut one.account);
                one.account = BackupAccount { create_time, region, quota, ..account };
                one.subjects.blocks = blocks;
            }
            one.subjects.merge(erasures);
        }
    }
    Ok(())
}

/// The files in which a chain last held the accounts, also deleted ones, each with its last point.
async fn last_files(
    location: &Location,
    chain: &Chain,
    planned: &[Planned],
) -> Result<Vec<(Period, AccountsFile)>, BackupError> {
    let holds = |file: &AccountsFile, one: &Planned| {
        file.numbers.get(&one.account.name) == Some(&one.account.number)
    };
    let (head, mut files) = (&chain.head, Vec::new());
    let is_gone = |one: &Planned| {
        head.accounts.contains_key(&one.account.name) && !holds(&head.accounts_file, one)
    };
    if planned.iter().any(is_gone) {
        let mut before = Head::of(&chain.base.manifest);
        for increment in chain.read(location, |_| true).await? {
            if let Some(next) = &increment.accounts_file
                && planned.iter().any(|one| holds(&before.accounts_file, one) && !holds(next, one))
            {
                files.push((before.period, before.accounts_file.clone()));
            }
            before.append(&increment);
        }
    }
    files.push((head.period, head.accounts_file.clone()));
    // The head may be one increment behind.
    let next = chain::increment_path(&chain.name, head.increments + 1);
    let next = manifest::read_json::<Increment>(location, &next).await?;
    files.extend(next.and_then(|it| Some((it.period, it.accounts_file?))));
    Ok(files)
}

fn records_of(account: &BackupAccount) -> Result<SubjectRecords, BackupError> {
    let damaged = |error| BackupError::damaged(&format!("the account {}", account.name), error);
    SubjectRecords::of_account(account).map_err(damaged)
}
