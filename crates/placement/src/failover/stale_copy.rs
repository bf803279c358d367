//! Decides which stale copy a failover uses, and when a node may remove one.
//!
//! A replica that misses a split gets a snapshot of a smaller range. It keeps the rows of the other keys
//! as a *stale copy*, because the split's child may need hours to reach its region.
//!
//! Invariants: of all copies of a key, a failover uses the newest; a copy is removed only if another one
//! of each of its keys stays that is at least as new.
//!
//! Not here: writing and reading the files (`consensus`).

use std::collections::BTreeSet;

use anchorhold_model::catalog::{CatalogState, NodeState};
use anchorhold_model::{Key, KeyRange, NodeId, ShardDescriptor, Timestamp};
use serde::{Deserialize, Serialize};

use super::ShardsPlan;

/// Other nodes that must have newer replicas before a node that has none removes its stale copy.
const OTHER_NODES_MIN: usize = 2;

/// The rows of some keys on one node: a stale copy, or an open replica.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RangeCopy {
    /// Its node.
    pub node_id: NodeId,
    /// The shard that the rows are from, with the keys that the copy has.
    pub descriptor: ShardDescriptor,
    /// The shard's revision.
    pub revision: u64,
    /// The shard's time.
    pub shard_time: Timestamp,
    /// Whether it is a stale copy.
    pub is_stale: bool,
}

impl RangeCopy {
    /// Rises along the owners of a key, through splits, layouts and failovers.
    fn generation(&self) -> (u32, u64, u32) {
        let ShardDescriptor { epoch, founded_at, .. } = self.descriptor;
        (epoch.incarnation, founded_at, epoch.version)
    }

    /// Orders the copies of a key from the oldest to the newest. Of two equal ones, the file is ready first.
    pub fn rank(&self) -> impl Ord + use<> {
        (self.generation(), self.revision, self.shard_time, self.is_stale, self.node_id)
    }

    /// Whether the node of this stale copy may remove it. `others` are the copies in its `region`.
    ///
    /// A node that `lacks_space` leaves its keys to any newer copy: its own maps may be what keeps the
    /// split's child away.
    pub fn is_obsolete(
        &self,
        catalog: &CatalogState,
        region: &str,
        others: &[Self],
        lacks_space: bool,
    ) -> bool {
        let own = &self.descriptor;
        let class = catalog.classes.get(&own.class);
        let copy_region = class.and_then(|class| class.copy_region());
        let home = class.and_then(|class| class.home.as_deref());
        let is_in_pair = copy_region.is_some() && [copy_region, home].contains(&Some(region));
        // A catalog that is being replayed may not know of the pair yet.
        let bounds = |shard: &ShardDescriptor| (shard.epoch.incarnation, shard.epoch.version);
        let knows_split = catalog.removed_shards.contains(&own.shard_id)
            || catalog.shards.get(&own.shard_id).is_some_and(|now| bounds(own) < bounds(now));
        // No failover and no erasure asks such a node.
        let has_left =
            catalog.nodes.get(&self.node_id).is_some_and(|it| it.state == NodeState::Removed);
        if has_left || catalog.is_of_deleted_account(own) || knows_split && !is_in_pair {
            return true;
        }
        let replaces = |other: &&Self| {
            if other.is_stale {
                lacks_space && self.rank() < other.rank()
            } else {
                self.generation() < other.generation()
            }
        };
        let newer: Vec<&Self> = others.iter().filter(replaces).collect();
        parts(own.range, &newer).into_iter().all(|part| {
            let nodes: BTreeSet<NodeId> = holders(part, &newer).map(|it| it.node_id).collect();
            let nodes_min = if lacks_space {
                1
            } else if copy_region == Some(region) {
                self.other_learners(catalog, region, part.start).clamp(1, OTHER_NODES_MIN)
            } else {
                OTHER_NODES_MIN
            };
            nodes.contains(&self.node_id) || nodes_min <= nodes.len()
        })
    }

    /// The replicas that a key's shard has on the other nodes of a region.
    fn other_learners(&self, catalog: &CatalogState, region: &str, key: Key) -> usize {
        let replicas = catalog.shard_of(key).into_iter().flat_map(|shard| &shard.replicas);
        let nodes = replicas.filter_map(|replica| catalog.nodes.get(&replica.node_id));
        nodes.filter(|node| node.region == region && node.node_id != self.node_id).count()
    }
}

impl ShardsPlan {
    /// Takes the keys that have a copy out of `missing`, and returns them in order, each with its newest copy.
    ///
    /// That may be an open replica of an owner, which has yet to hear of a split. It then leaves a stale copy.
    pub fn take_copied(&mut self, copies: &[RangeCopy]) -> Vec<(KeyRange, RangeCopy)> {
        let owners: BTreeSet<_> = self.owners.iter().map(|(shard, _)| shard.shard_id).collect();
        let is_usable = |it: &&RangeCopy| it.is_stale || owners.contains(&it.descriptor.shard_id);
        let usable: Vec<&RangeCopy> = copies.iter().filter(is_usable).collect();
        let mut copied = Vec::new();
        for gap in std::mem::take(&mut self.missing) {
            let mut found: Vec<(KeyRange, Option<&RangeCopy>)> = Vec::new();
            for part in parts(gap, &usable) {
                let newest = holders(part, &usable).max_by_key(|copy| copy.rank());
                match found.last_mut() {
                    Some((range, copy)) if *copy == newest => range.end = part.end,
                    Some(_) | None => found.push((part, newest)),
                }
            }
            for (range, copy) in found {
                match copy {
                    Some(copy) => copied.push((range, copy.clone())),
                    None => self.missing.push(range),
                }
            }
        }
        copied
    }
}

/// Cuts a range at the bounds of the copies, so that each has all keys of a part or none.
fn parts(whole: KeyRange, copies: &[&RangeCopy]) -> Vec<KeyRange> {
    let ranges = copies.iter().map(|copy| copy.descriptor.range);
    let bounds = ranges.flat_map(|range| [Some(range.start), range.end]).flatten();
    let starts: BTreeSet<Key> =
        bounds.filter(|key| whole.contains(*key)).chain([whole.start]).collect();
    let ends = starts.iter().skip(1).copied().map(Some).chain([whole.end]);
    starts.iter().zip(ends).map(|(start, end)| KeyRange { start: *start, end }).collect()
}

fn holders<'a>(part: KeyRange, copies: &[&'a RangeCopy]) -> impl Iterator<Item = &'a RangeCopy> {
    copies.iter().copied().filter(move |copy| copy.descriptor.range.contains(part.start))
}

#[cfg(test)]
mod tests;
