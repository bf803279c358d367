//! The model of disk space: how full a region would be after a loss, and how far a repair fills a disk.
//!
//! The planner rebuilds nothing in a region that [`usage`] puts above the limit, and headroom reports
//! the same figure beforehand. Sizes are bytes of shards, with the overhead of each replica.
//!
//! Not here: how many such bytes a disk holds (`server::scheduler::view`).

use std::collections::BTreeSet;

use crate::PlacementConfig;
use crate::survey::{Site, Survey, ratio};
use crate::view::ShardEntry;

/// A repair may fill a single disk this much further than its region, if no other takes the replica:
/// shards are not cut to fit.
const OVERSHOOT_PERMILLE: u64 = 70;
/// With more shards the planner does not try each repair out, which takes the square of their number. The
/// overshoot then makes up for another order.
const TRIAL_SHARDS_MAX: usize = 256;

/// How full some disks would be together.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Usage {
    /// What they would hold, in thousandths of what they can.
    pub(crate) permille: u64,
    /// The capacity that they lack to stay within the limit of a repair.
    pub(crate) lacking_bytes: u64,
}

/// How full the nodes that have not `failed` would be, if they held the replicas of all `sites`.
pub(crate) fn usage<'a>(
    sites: impl Iterator<Item = &'a Site>,
    failed: impl Fn(&Site) -> bool,
    config: &PlacementConfig,
) -> Usage {
    let (mut bytes, mut capacity) = (0_u64, 0_u64);
    for site in sites {
        bytes = bytes.saturating_add(site.tally.bytes);
        capacity = capacity.saturating_add(if failed(site) { 0 } else { site.capacity });
    }
    let permille = ratio(bytes, capacity, 1_000);
    let lacking_bytes = match config.repair_usage_permille < permille {
        true => capacity_for(bytes, config).saturating_sub(capacity).max(1),
        false => 0,
    };
    Usage { permille, lacking_bytes }
}

/// The capacity that so many bytes fill to the limit of a repair.
fn capacity_for(bytes: u64, config: &PlacementConfig) -> u64 {
    ratio(bytes, config.repair_usage_permille, 1_000)
}

/// The most that a repair fills a single disk, in thousandths.
pub fn disk_permille_max(config: &PlacementConfig) -> u64 {
    config.repair_usage_permille + OVERSHOOT_PERMILLE
}

/// The capacity that the other `sites` lack for the replicas of the `failed` ones as whole shards. The
/// sites are given by their places.
///
/// A region can have room as a whole and fail this. A node holds a shard only once, so a large disk does
/// not make up for a small one. And a gap of almost one shard may stay on each disk.
pub(crate) fn lacking_for_whole_shards(
    survey: &Survey<'_>,
    sites: &[u32],
    failed: impl Fn(&Site) -> bool,
) -> u64 {
    let (config, mut trial) = (survey.config, Trial::new(survey, sites, &failed, |it| !it.is_full));
    survey.view.entries().values().for_each(|entry| trial.rebuild(entry));
    let Trial { survivors, unplaced_bytes, largest_bytes, .. } = trial;
    // Without a choice of nodes there are no gaps.
    let gaps = if survivors.len() <= config.voters { 0 } else { survivors.len() as u64 - 1 };
    let held = survivors.iter().map(|(_, _, held)| held).sum::<u64>() + gaps * largest_bytes;
    let capacity: u64 =
        survivors.iter().map(|(_, slot, _)| survey.sites[*slot as usize].capacity).sum();
    let for_gaps = ratio(held, disk_permille_max(config), 1_000).saturating_sub(capacity);
    capacity_for(unplaced_bytes, config).max(for_gaps)
}

/// Whether a shard's new replica on `target` would take room that another lost replica needs. The next
/// shard in order always has a target that does not, so repairs that wait for this come to an end.
pub(crate) fn strands_another(survey: &Survey<'_>, shard: &ShardEntry, target: u32) -> bool {
    let entries = survey.view.entries();
    if TRIAL_SHARDS_MAX < entries.len() {
        return false;
    }
    let region = survey.sites[target as usize].region;
    let sites = (0..).zip(&survey.sites).filter(|(_, site)| site.region == region);
    let sites = Vec::from_iter(sites.map(|(slot, _)| slot));
    let all_fit = |is_placed: bool| {
        let mut trial = Trial::new(survey, &sites, &|site| site.is_dead, |site| site.is_open);
        if is_placed {
            trial.add(target, shard);
        }
        let waiting = entries.iter().filter(|(id, entry)| {
            let is_done = survey.is_changing(**id) || is_placed && **id == shard.status.shard_id;
            !is_done && entry.status.leader.is_some()
        });
        waiting.for_each(|(_, entry)| trial.rebuild(entry));
        trial.unplaced_bytes == 0
    };
    !all_fit(true) && all_fit(false)
}

/// A rebuild on paper: each lost replica goes to the emptiest node that lacks its shard.
struct Trial<'a> {
    survey: &'a Survey<'a>,
    /// For each node's place.
    is_lost: Vec<bool>,
    /// The fullness, the place and the bytes of each node that takes replicas.
    survivors: BTreeSet<(u64, u32, u64)>,
    /// The replicas that fit nowhere.
    unplaced_bytes: u64,
    /// The largest lost replica.
    largest_bytes: u64,
}

impl<'a> Trial<'a> {
    fn new(
        survey: &'a Survey<'a>,
        sites: &[u32],
        failed: &dyn Fn(&Site) -> bool,
        takes_replicas: fn(&Site) -> bool,
    ) -> Self {
        let (mut is_lost, mut survivors) = (vec![false; survey.sites.len()], BTreeSet::new());
        for &slot in sites {
            let site = &survey.sites[slot as usize];
            is_lost[slot as usize] = failed(site);
            if !failed(site) && takes_replicas(site) {
                survivors.insert((site.fullness(), slot, site.tally.bytes));
            }
        }
        Self { survey, is_lost, survivors, unplaced_bytes: 0, largest_bytes: 0 }
    }

    fn bytes(&self, shard: &ShardEntry) -> u64 {
        shard.status.bytes.saturating_add(self.survey.config.replica_overhead_bytes)
    }

    fn rebuild(&mut self, shard: &ShardEntry) {
        let lost = shard.slots.iter().filter(|slot| self.is_lost[**slot as usize]).count();
        let (config, bytes, mut added) = (self.survey.config, self.bytes(shard), Vec::new());
        for _ in 0..lost {
            self.largest_bytes = bytes.max(self.largest_bytes);
            let target = self.survivors.iter().find(|(fullness, slot, held)| {
                let capacity = self.survey.sites[*slot as usize].capacity;
                !shard.slots.contains(slot)
                    && !added.contains(slot)
                    && fullness / 1_000 <= config.repair_usage_permille
                    && ratio(held + bytes, capacity, 1_000) <= disk_permille_max(config)
            });
            match target.map(|(_, slot, _)| *slot) {
                Some(slot) => {
                    self.add(slot, shard);
                    added.push(slot);
                }
                None => self.unplaced_bytes = self.unplaced_bytes.saturating_add(bytes),
            }
        }
    }

    fn add(&mut self, slot: u32, shard: &ShardEntry) {
        let Some(&before) = self.survivors.iter().find(|it| it.1 == slot) else { return };
        let held = before.2 + self.bytes(shard);
        let fullness = ratio(held, self.survey.sites[slot as usize].capacity, 1_000_000);
        self.survivors.remove(&before);
        self.survivors.insert((fullness, slot, held));
    }
}
