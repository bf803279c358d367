//! Removes the chains that are too old, and then the feature maps that no chain needs.
//!
//! ```text
//! pruning/NAME.json ─▶ increments ─▶ head ─▶ backup ─▶ the mark goes
//! ```
//!
//! Invariants: a chain goes only after the manifest, increments and pages of a newer one that replaces it
//! have been verified; whatever the clocks say, the chain that got a point last stays; readers pass over a
//! marked chain, and the next prune finishes its removal.
//!
//! Not here: collecting feature maps (`maps`), and checking them (`scrub`).

pub(crate) mod maps;
mod scrub;

use std::collections::BTreeMap;
use std::time::Duration;

use futures::{TryStreamExt as _, stream};
use serde::Serialize;

use crate::chain::{self, Chain, Head};
use crate::clock::{FuturePoint, millis};
use crate::inventory::Inventory;
use crate::latest::Latest;
use crate::manifest::{self, PRUNING, Sha256};
use crate::{BackupError, Event, Location, Observer};

/// Files that are removed or moved at once.
const REQUESTS_MAX: usize = 16;

/// What to prune.
#[derive(Clone, Copy, Debug)]
pub struct PruneOptions {
    /// Every point of this last while stays.
    pub keep: Duration,
    /// The present, in milliseconds since the Unix epoch.
    pub now_ms: u64,
    /// Report what would be done, and change nothing.
    pub dry_run: bool,
}

/// What a prune did.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize)]
#[non_exhaustive]
pub struct Pruned {
    /// The backups that went with their increments, oldest first.
    pub backups_removed: Vec<String>,
    /// Feature maps that no backup needs any more. A prune deletes them a day later.
    pub maps_retired: u64,
    /// Retired feature maps that were deleted.
    pub maps_removed: u64,
}

/// Prunes a location. It may run beside `create` and `follow`, and may be interrupted at any time.
///
/// # Errors
/// [`BackupError::Damaged`] if a backup that stays cannot be read; no feature map is touched then.
/// Also if a feature map is missing or damaged, but only after the prune has finished.
pub async fn prune(
    location: &Location,
    options: &PruneOptions,
    observer: Observer<'_>,
) -> Result<Pruned, BackupError> {
    // All clusters of a location share its maps, so a handle for one of them must not hide the others.
    let location = &location.with_scratch(None);
    let started = tokio::time::Instant::now();
    let mut backups_removed = location.json_names(PRUNING).await?;
    let mut inventory = Inventory::read(location).await?;
    let (expired, successor_maps) = expired(location, &inventory, options, observer).await?;
    inventory.chains.retain(|chain| !expired.contains(&chain.base.name));
    inventory.broken.retain(|broken| !expired.contains(&broken.name));
    backups_removed.extend(expired);
    backups_removed.sort();
    backups_removed.dedup();
    for name in backups_removed.iter().filter(|_| !options.dry_run) {
        remove(location, name, options.now_ms).await?;
        observer(Event::Note(format!("removed the backup {name}")));
    }
    inventory.check(|_| true)?;
    let collector = maps::Collector { location, options, started, observer };
    let (maps_retired, maps_removed) = collector.collect(&inventory).await?;
    scrub::check(location, successor_maps, options, observer).await?;
    Ok(Pruned { backups_removed, maps_retired, maps_removed })
}

/// The chains that may go, after verifying those that replace them, and the unread maps of the latter.
async fn expired(
    location: &Location,
    inventory: &Inventory,
    options: &PruneOptions,
    observer: Observer<'_>,
) -> Result<(Vec<String>, BTreeMap<Sha256, u64>), BackupError> {
    let PruneOptions { keep, now_ms, .. } = *options;
    let is_old = |head: &Head| head.period.end_time_ms < now_ms.saturating_sub(millis(keep));
    let latest = Latest::backups(location).await?;
    let dated = inventory.chains.iter().rev().filter(|it| manifest::is_dated(&it.base.name));
    let intact = dated.map(|chain| (&chain.base.name, &chain.head, Some(chain)));
    let damaged = inventory.broken.iter().filter(|it| matches!(it.error, BackupError::Damaged(_)));
    let damaged = damaged.filter_map(|it| Some((&it.name, it.head.as_ref()?, None)));
    let (mut kept, mut expired) = (Vec::<(&Chain, bool)>::new(), Vec::new());
    for (name, head, chain) in intact.chain(damaged) {
        if let Some(point) = chain.and_then(|chain| FuturePoint::of(chain, now_ms)) {
            observer(Event::Note(format!("warning: {point}; it stays, and replaces no other")));
            continue;
        }
        let may_go = is_old(head) && !latest.contains(name);
        let successor = kept.iter_mut().find(|(newer, _)| replaces(&newer.head, head));
        let Some((_, is_needed)) = successor.filter(|_| may_go) else {
            kept.extend(chain.map(|chain| (chain, false)));
            continue;
        };
        *is_needed = true;
        expired.push(name.clone());
    }
    let mut successor_maps = BTreeMap::new();
    for (successor, _) in kept.into_iter().filter(|(_, is_needed)| *is_needed) {
        successor_maps.append(&mut successor.verify_pages(location, observer).await?);
    }
    Ok((expired, successor_maps))
}

/// Whether a chain has a newer point of every account of another, except for deleted accounts.
fn replaces(newer: &Head, old: &Head) -> bool {
    newer.has_scope(&old.header.cluster_id, old.header.only_account.as_deref())
        && old.period <= newer.period
        && old.accounts.iter().all(|(name, points)| match newer.accounts.get(name) {
            Some(later) => points.newest <= later.newest,
            None => !newer.behind.contains(name),
        })
}

async fn remove(location: &Location, name: &str, now_ms: u64) -> Result<(), BackupError> {
    let mark = mark_path(name);
    manifest::write_json(location, &mark, &now_ms).await?;
    remove_all(location, &chain::directory(name)).await?;
    location.remove(&chain::head_path(name)).await?;
    remove_all(location, &manifest::directory(name)).await?;
    location.remove(&mark).await
}

async fn remove_all(location: &Location, directory: &str) -> Result<(), BackupError> {
    let paths = stream::iter(location.files(directory).await?.into_keys().map(Ok));
    paths
        .try_for_each_concurrent(REQUESTS_MAX, |it| async move { location.remove(&it).await })
        .await
}

/// The file that says that a chain is being removed.
pub(crate) fn mark_path(name: &str) -> String {
    format!("{PRUNING}/{name}.json")
}
