//! Gathers the erasures that a restore must respect, and the blocks that a new account gets.
//!
//! A subject is erased after the points that hold its anchors. So erasures are merged from the cluster and
//! from the end of every chain that is not older than the point. Blocks are those of the newest point.
//!
//! A third cluster's chain may be that of a successor, or of a copy for tests. It never gives blocks, and
//! gives no erasures to a cluster that is restored from its own point.

use std::collections::BTreeMap;

use anchorhold_client::admin_v1::BackupAccount;
use anchorhold_proto::convert::SubjectRecords;

use super::plan::Planned;
use crate::chain::{self, AccountsFile, Chain, Increment, Period};
use crate::cluster::Cluster;
use crate::inventory::Inventory;
use crate::{BackupError, Event, Location, Observer, manifest};

/// Sets each account's `subjects`, and puts them into the accounts that are to be created. A damaged chain
/// gets a warning: damage is the usual reason to restore an older point.
pub(super) async fn gather(
    location: &Location,
    point: &manifest::Header,
    cluster: &Cluster,
    planned: &mut [Planned],
    observer: Observer<'_>,
) -> Result<(), BackupError> {
    let warn = |name: &str, error: &BackupError| {
        let note = format!("warning: erasures that only {name} records are not applied: {error}");
        observer(Event::Note(note));
    };
    for one in planned.iter_mut() {
        one.subjects = records_of(&one.account)?;
    }
    let Inventory { mut chains, broken, .. } = Inventory::read(location).await?;
    let newer = broken.iter().filter(|it| Some(point.begin_time_ms) < it.newest_ms);
    newer.for_each(|broken| warn(&broken.name, &broken.error));
    chains.retain(|chain| point.begin_time_ms <= chain.head.period.begin_time_ms);
    chains.sort_by_key(|chain| chain.head.period);
    for chain in &chains {
        let is_related = [&point.cluster_id, &cluster.id].contains(&&chain.head.header.cluster_id);
        if !is_related && point.cluster_id == cluster.id {
            continue;
        }
        match last_records(location, chain, planned).await {
            Ok(accounts) => merge(planned, &accounts, is_related)?,
            Err(error @ (BackupError::Damaged(_) | BackupError::UnknownFormat { .. })) => {
                warn(&chain.base.name, &error);
            }
            Err(error) => return Err(error),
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

/// Takes the erasures of the same accounts, and with `takes_blocks` their blocks in place of earlier ones.
fn merge(
    planned: &mut [Planned],
    accounts: &[BackupAccount],
    takes_blocks: bool,
) -> Result<(), BackupError> {
    for account in accounts {
        // They are in the order of their numbers.
        let at = planned.binary_search_by_key(&account.number, |one| one.account.number);
        let Some(one) = at.ok().and_then(|at| planned.get_mut(at)) else { continue };
        if one.account.name == account.name {
            let SubjectRecords { blocks, erasures, .. } = records_of(account)?;
            if takes_blocks {
                one.subjects.blocks = blocks;
            }
            one.subjects.merge(erasures);
        }
    }
    Ok(())
}

/// The accounts as a chain last held them, those that were deleted meanwhile too.
async fn last_records(
    location: &Location,
    chain: &Chain,
    planned: &[Planned],
) -> Result<Vec<BackupAccount>, BackupError> {
    let head = &chain.head;
    let deleted = planned.iter().map(|one| &one.account.name);
    let deleted = deleted.filter(|name| !head.accounts_file.numbers.contains_key(*name));
    let mut files: Vec<AccountsFile> = Vec::new();
    for points in deleted.filter_map(|name| head.accounts.get(name)) {
        let is_wanted = |period: Period| period.begin_time_ms <= points.newest.begin_time_ms;
        files.push(chain.head_after(&chain.read(location, is_wanted).await?).accounts_file);
    }
    files.push(head.accounts_file.clone());
    // The head may be one increment behind.
    let next = chain::increment_path(&chain.name, head.increments + 1);
    files.extend(
        manifest::read_json::<Increment>(location, &next).await?.and_then(|it| it.accounts_file),
    );
    let mut accounts = Vec::new();
    for file in &files {
        accounts.extend(chain.read_accounts(location, file).await?);
    }
    Ok(accounts)
}

fn records_of(account: &BackupAccount) -> Result<SubjectRecords, BackupError> {
    let damaged = |error| BackupError::damaged(&format!("the account {}", account.name), error);
    SubjectRecords::of_account(account).map_err(damaged)
}
