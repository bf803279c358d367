//! Checks that the newest point of every account has all its files.
//!
//! Feature maps, and pages that name none, are checked by their names and sizes. Only the largest such
//! page and the oldest map of each size class are read: a bucket's lifecycle rules archive files by their age and size.
//!
//! Not here: reading every byte (`verify`).

use std::collections::{BTreeMap, BTreeSet};

use futures::{StreamExt as _, stream};

use crate::location::ListedFile;
use crate::manifest::{self, MAPS};
use crate::point::Limit;
use crate::verify::{Check, map_of, read_accounts, read_anchors, read_map};
use crate::{BackupError, Location, Point, Restorable};

/// Pages that are read ahead.
const READS_MAX: usize = 8;

/// Looks for every file that a restore of the newest points would read.
///
/// # Errors
/// [`BackupError::Damaged`] names those that are missing, archived or of another size.
pub async fn check_complete(location: &Location, status: &Restorable) -> Result<(), BackupError> {
    match check_points(location, status).await {
        // A prune may have removed a chain that was the newest a moment ago.
        Err(BackupError::Damaged(_)) => check_points(location, status).await,
        checked => checked,
    }
}

async fn check_points(location: &Location, status: &Restorable) -> Result<(), BackupError> {
    let (maps, limit) = (location.dated_files(MAPS).await?, Limit::EndedBy(u64::MAX));
    let newest = Point::within(location, None, limit, &drop).await?;
    check_point(&newest, &maps).await?;
    // Accounts may have been backed up one by one.
    for account in status.accounts.iter().filter(|account| !account.is_deleted) {
        if newest.accounts.get(&account.name).is_none_or(|period| *period < account.newest) {
            let point = Point::within(location, Some(&account.name), limit, &drop).await?;
            check_point(&point, &maps).await?;
        }
    }
    Ok(())
}

/// `maps` has the stored maps, by path.
async fn check_point(
    point: &Point,
    maps: &BTreeMap<String, ListedFile>,
) -> Result<(), BackupError> {
    let Point { location, backup, .. } = point;
    let mut check = Check::new(location, backup, &[], &drop);
    check.note(read_accounts(location, backup).await)?;
    let pages = location.files(&manifest::directory(&backup.name)).await?;
    // A page that was merged from increments is not listed, and is read anyway.
    let stored = backup.manifest.files().filter(|it| pages.contains_key(&it.path(&backup.name)));
    let largest = stored.filter(|file| file.feature_maps == 0);
    let largest = largest.max_by_key(|file| file.bytes).map(|file| file.sha256);
    let files = backup.manifest.files().filter(|file| {
        0 < file.feature_maps
            || Some(file.sha256) == largest
            || pages.get(&file.path(&backup.name)) != Some(&file.bytes)
    });
    let reads = files.map(|file| read_anchors(location, &backup.name, file));
    let mut reads = stream::iter(reads).buffered(READS_MAX);
    let mut oldest = BTreeMap::new();
    while let Some(read) = reads.next().await {
        let anchors = check.note(read)?.unwrap_or_default();
        for (sha256, bytes) in BTreeSet::from_iter(anchors.iter().filter_map(map_of)) {
            let Some(file) = maps.get(&manifest::map_path(sha256)).filter(|it| it.bytes == bytes)
            else {
                // It may be retired, or newer than the listing.
                check.note(read_map(location, (sha256, bytes)).await)?;
                continue;
            };
            let map = (file.write_time_ms, (sha256, bytes));
            let held = oldest.entry(bytes.checked_ilog2()).or_insert(map);
            *held = map.min(*held);
        }
    }
    for (_, map) in oldest.into_values() {
        check.note(read_map(location, map).await)?;
    }
    check.finish()
}
