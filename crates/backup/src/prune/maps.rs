//! Collects the feature maps that no chain needs, in two steps and without a lock.
//!
//! A running backup skips a map that the location has, and names it only when it finishes. So such a map
//! is first moved to `retired/TIME/`, where readers look and writers do not. A later prune copies it back
//! if a chain names it by then. It deletes the batch once every writer that may have seen the map is done.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use futures::{StreamExt as _, TryStreamExt as _, stream};
use tokio::time::Instant;

use super::{PruneOptions, REQUESTS_MAX, remove_all};
use crate::chain::Chain;
use crate::cluster::random;
use crate::inventory::Inventory;
use crate::manifest::{self, DAMAGED, MAPS, RETIRED, Sha256};
use crate::verify::{map_of, read_accounts, read_map, read_page};
use crate::{BackupError, Event, Location, Observer};

const HOUR_MS: u64 = 3_600_000;
/// How long a batch is kept. A round of `follow` takes an hour at most.
const RETIRED_MS: u64 = 24 * HOUR_MS;
/// A batch takes no map later than this after its time.
const BATCH_TIME_MAX: Duration = Duration::from_millis(HOUR_MS);
/// A backup that began up to this long after a batch's time may rely on it: the above, and an hour for
/// the difference of clocks.
const OVERLAP_MS: u64 = 2 * HOUR_MS;

pub(super) struct Collector<'a> {
    pub(super) location: &'a Location,
    pub(super) options: &'a PruneOptions,
    /// The moment of `options.now_ms`, which was before the inventory was read.
    pub(super) started: Instant,
    pub(super) observer: Observer<'a>,
}

impl Collector<'_> {
    /// Returns how many maps were retired, and how many deleted.
    pub(super) async fn collect(&self, inventory: &Inventory) -> Result<(u64, u64), BackupError> {
        let (location, is_real) = (self.location, !self.options.dry_run);
        // Before the chains are read, so that few maps of a running round are taken for unused.
        let mut stored = maps_in(location, MAPS).await?;
        let mut needed = BTreeMap::new();
        for chain in &inventory.chains {
            needed.append(&mut named_by(location, chain).await?);
        }
        let mut removed = 0;
        for batch in location.directories(RETIRED).await? {
            let directory = format!("{RETIRED}/{batch}");
            let retired = maps_in(location, &directory).await?;
            for (&sha256, &bytes) in retired.iter().filter_map(|it| needed.get_key_value(it)) {
                // Copied, not moved: another prune may be retiring the copy under `maps/` right now.
                if stored.insert(sha256) && is_real {
                    let content = read_map(location, (sha256, bytes)).await?;
                    location.write(&manifest::map_path(sha256), content).await?;
                }
            }
            if self.is_over(&batch, inventory) {
                removed += retired.iter().filter(|it| !needed.contains_key(it)).count() as u64;
                if is_real {
                    remove_all(location, &directory).await?;
                }
            }
        }
        for sha256 in maps_in(location, DAMAGED).await? {
            if is_real && (stored.contains(&sha256) || !needed.contains_key(&sha256)) {
                location.remove(&manifest::damaged_path(sha256)).await?;
            }
        }
        stored.retain(|sha256| !needed.contains_key(sha256));
        let retired = if is_real { self.retire(stored).await? } else { stored.len() as u64 };
        Ok((retired, removed))
    }

    /// Whether every writer that may rely on a batch had finished when the inventory was read.
    fn is_over(&self, batch: &str, inventory: &Inventory) -> bool {
        let time_ms = manifest::time_of(batch);
        let Some(time_ms) = time_ms.filter(|it| it + RETIRED_MS <= self.options.now_ms) else {
            return false;
        };
        let mut unfinished = inventory.unfinished.iter();
        let Some((name, _)) = unfinished.find(|(_, it)| it.begin_time_ms <= time_ms + OVERLAP_MS)
        else {
            return true;
        };
        (self.observer)(Event::Note(format!(
            "{RETIRED}/{batch} stays for the unfinished backup {name}: resume that, or remove {}",
            manifest::directory(name)
        )));
        false
    }

    async fn retire(&self, maps: BTreeSet<Sha256>) -> Result<u64, BackupError> {
        let began = Instant::now();
        let passed_ms = u64::try_from((began - self.started).as_millis()).unwrap_or_default();
        let batch = &manifest::backup_name(self.options.now_ms + passed_ms, random());
        // The next prune retires the rest.
        let maps = maps.into_iter().take_while(|_| began.elapsed() < BATCH_TIME_MAX);
        let moves = stream::iter(maps).map(|sha256| async move {
            let (from, to) = (manifest::map_path(sha256), manifest::retired_path(batch, sha256));
            self.location.rename(&from, &to).await
        });
        moves
            .buffer_unordered(REQUESTS_MAX)
            .try_fold(0, |count, ()| async move { Ok(count + 1) })
            .await
    }
}

/// The maps that any point of a chain has, with their sizes. Reads every file of the chain but the maps.
pub(crate) async fn named_by(
    location: &Location,
    chain: &Chain,
) -> Result<BTreeMap<Sha256, u64>, BackupError> {
    let increments = chain.read(location, |_| true).await?;
    read_accounts(location, &chain.base).await?;
    for file in increments.iter().flat_map(|increment| &increment.accounts_file) {
        chain.read_accounts(location, file).await?;
    }
    let directory = chain.directory();
    let base = chain.base.manifest.files().map(|file| (file.path(&chain.base.name), file));
    let later = increments.iter().flat_map(|it| &it.layers).flat_map(|layer| &layer.shard.files);
    let files = base.chain(later.map(|file| (file.path_in(&directory), file)));
    let reads = stream::iter(files).map(|(path, file)| async move {
        let anchors = read_page(location, &path, file).await?.anchors;
        Ok::<Vec<_>, BackupError>(anchors.iter().filter_map(map_of).collect())
    });
    let (mut reads, mut named) = (reads.buffer_unordered(REQUESTS_MAX), BTreeMap::new());
    while let Some(maps) = reads.try_next().await? {
        named.extend(maps);
    }
    Ok(named)
}

/// Files with other names are not ours, and are left alone.
async fn maps_in(location: &Location, directory: &str) -> Result<BTreeSet<Sha256>, BackupError> {
    let checksum = |path: String| {
        let sha256 = Sha256::try_from(path.rsplit('/').next()?.to_owned()).ok()?;
        (directory != MAPS || path == manifest::map_path(sha256)).then_some(sha256)
    };
    Ok(location.files(directory).await?.into_keys().filter_map(checksum).collect())
}
