use super::overlay::Overlay;
use super::{Records, RowTotals};
use crate::{Command, Key, KeyRange, Outcome, Rejection, ShardId, ShardState, id::CELL_KEY_MASK};

/// For splits and merges, so many bytes of a feature map count as one. Maps are stored apart from the
/// rows, so they add little to a shard's snapshots and nothing to its indexes.
const MAP_BYTES_PER_WEIGHT: u64 = 16;
/// What an anchor without a map weighs in the choice of a split key: about its row's bytes.
const ANCHOR_WEIGHT: u64 = 400;

impl<R: Records> Overlay<'_, R> {
    /// The refusal of a command that was routed by bounds that are no more.
    pub(super) fn stale_epoch(&self) -> Outcome {
        let descriptor = Box::new(self.shard().descriptor.clone());
        Outcome::Rejected(Rejection::StaleEpoch { descriptor })
    }

    /// Changes nothing: what replicas make of it is no part of the state.
    pub(super) fn prepare_split(&self, command: &Command, at: Key) -> Outcome {
        self.check_split(command, at).unwrap_or(Outcome::SplitPrepared)
    }

    /// Why a split cannot be, if so.
    fn check_split(&self, command: &Command, at: Key) -> Option<Outcome> {
        let shard = self.shard();
        let range = shard.descriptor.range;
        if !command.epoch.routes_to(shard.descriptor.epoch) {
            return Some(self.stale_epoch());
        }
        if shard.retired {
            return Some(Outcome::Rejected(Rejection::Retired));
        }
        if shard.merging.is_some() {
            return Some(Outcome::Rejected(Rejection::Merging));
        }
        if at <= range.start || !range.contains(at) {
            return Some(Outcome::Rejected(Rejection::InvalidSplit));
        }
        None
    }

    /// Gives the keys from `at` on to a new shard. The epoch is that for which the child's id was
    /// reserved: a split that is tried again after it took effect is refused by it.
    pub(super) fn split(
        &mut self,
        command: &Command,
        at: Key,
        child: ShardId,
    ) -> Result<Outcome, R::Error> {
        if let Some(refusal) = self.check_split(command, at) {
            return Ok(refusal);
        }
        // One batch gives birth to one child; an entry with two is none that a leader makes.
        let is_changed = self.changes.child.is_some() || self.changes.absorbed.is_some();
        if child == self.shard().descriptor.shard_id || is_changed {
            return Ok(Outcome::Rejected(Rejection::InvalidSplit));
        }
        let range = self.shard().descriptor.range;
        let right = self.totals(KeyRange { start: at, end: range.end })?;
        let (parent, descriptor) = self.shard().descriptor.split(at, child);
        let outcome = Outcome::Split {
            parent: Box::new(parent.clone()),
            child: Box::new(descriptor.clone()),
        };
        let shard = &mut self.changes.shard;
        let RowTotals { anchors, operations, bytes } = right;
        self.changes.child =
            Some(Box::new(ShardState { descriptor, anchors, operations, bytes, ..shard.clone() }));
        shard.descriptor = parent;
        shard.anchors = shard.anchors.saturating_sub(anchors);
        shard.operations = shard.operations.saturating_sub(operations);
        shard.bytes = shard.bytes.saturating_sub(bytes);
        Ok(outcome)
    }
}

/// The size by which a shard is split or merged, if `map_bytes` of its `bytes` are feature maps.
pub fn weight(bytes: u64, map_bytes: u64) -> u64 {
    let map_bytes = map_bytes.min(bytes);
    bytes - map_bytes + map_bytes / MAP_BYTES_PER_WEIGHT
}

/// As [`split_key`], for distinct keys with the bytes of their maps: it halves their [`weight`], or their
/// number if one of them weighs too much for that.
pub fn weighted_split_key(anchors: &[(Key, u64)]) -> Option<Key> {
    let mut keys = Vec::with_capacity(anchors.len());
    for &(key, map_bytes) in anchors {
        keys.extend((0..=map_bytes / MAP_BYTES_PER_WEIGHT / ANCHOR_WEIGHT).map(|_| key));
    }
    split_key(&keys).or_else(|| {
        keys.dedup();
        split_key(&keys)
    })
}

/// Where to cut a range so that of these keys, which are in order and may repeat, at least a quarter
/// lies on each side: just before the median, or beside its home cell, so that a place stays in one
/// shard. `None` if there is no such place: there are fewer than two, or most are the same.
pub fn split_key(keys: &[Key]) -> Option<Key> {
    let middle = *keys.get(keys.len() / 2)?;
    let cell = |key: Key| Key(key.0 & CELL_KEY_MASK);
    let first_after = |is_before: &dyn Fn(&Key) -> bool| keys.get(keys.partition_point(is_before));
    let next_cell = first_after(&|key| cell(*key) <= cell(middle)).map(|key| cell(*key));
    let next = first_after(&|key| *key <= middle).copied();
    let is_fair = |at: &Key| {
        let left = keys.partition_point(|key| key < at);
        keys.len() <= 4 * left && keys.len() <= 4 * (keys.len() - left)
    };
    // Session tokens show the key to every token, so it is the shortest one after its predecessor. It tells
    // no anchor's id or cell, but only the area that the anchors on both sides share.
    let shortened = |at: Key| {
        let before = keys[..keys.partition_point(|key| *key < at)].last();
        before.map_or(at, |before| Key(at.0 & (u128::MAX << (before.0 ^ at.0).ilog2())))
    };
    [Some(cell(middle)), next_cell, Some(middle), next]
        .into_iter()
        .flatten()
        .find(is_fair)
        .map(shortened)
}
