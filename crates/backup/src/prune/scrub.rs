//! Compares feature maps with the location's listing, and reads a different share of them each day.
//!
//! Backups share these files, so keeping an old backup would protect none of them. A writer trusts a file
//! of the right size, so a damaged one is moved away, and the next full backup writes it again.

use std::collections::BTreeMap;

use futures::{StreamExt as _, stream};

use super::{PruneOptions, REQUESTS_MAX};
use crate::manifest::{self, MAPS, Sha256};
use crate::verify::{PROBLEMS_MAX, read_map};
use crate::{BackupError, Event, Location, Observer, Problem};

/// Daily prunes read every map in so many days. It is a prime, so that rarer prunes reach every map too.
const CYCLE_DAYS: u64 = 31;
const DAY_MS: u64 = 24 * 3_600 * 1_000;

/// Fails with [`BackupError::Damaged`] if it finds one of these maps missing or damaged.
pub(super) async fn check(
    location: &Location,
    mut maps: BTreeMap<Sha256, u64>,
    options: &PruneOptions,
    observer: Observer<'_>,
) -> Result<(), BackupError> {
    if maps.is_empty() {
        return Ok(());
    }
    let (listed, day) = (location.files(MAPS).await?, options.now_ms / DAY_MS);
    maps.retain(|sha256, bytes| {
        is_due(*sha256, day) || listed.get(&manifest::map_path(*sha256)).copied() != Some(*bytes)
    });
    observer(Event::Begin { what: "feature maps verified", total: maps.len() as u64 });
    let reads = stream::iter(maps).map(|map| async move { (map.0, read_map(location, map).await) });
    let (mut reads, mut problems) = (reads.buffered(REQUESTS_MAX), Vec::new());
    while let Some((sha256, read)) = reads.next().await {
        observer(Event::Advance(1));
        let found = match read {
            Ok(_) => continue,
            Err(BackupError::Damaged(found)) => found,
            Err(error) => return Err(error),
        };
        // An archived file is intact, and cannot be moved.
        let may_move = !options.dry_run && !found.iter().any(Problem::is_archived);
        problems.extend(found);
        let (path, aside) = (manifest::map_path(sha256), manifest::damaged_path(sha256));
        if may_move && listed.contains_key(&path) {
            location.rename(&path, &aside).await?;
            observer(Event::Note(format!("moved {path} to {aside}")));
        }
        if PROBLEMS_MAX <= problems.len() {
            break;
        }
    }
    if problems.is_empty() { Ok(()) } else { Err(BackupError::Damaged(problems)) }
}

fn is_due(Sha256([first, second, ..]): Sha256, day: u64) -> bool {
    u64::from(u16::from_be_bytes([first, second])) % CYCLE_DAYS == day % CYCLE_DAYS
}
