//! How near the anchors of shards can be, as searches have found out before.
//!
//! A search looks at every shard of its account. A rough bound is enough for most of them, and takes so
//! little that one is kept for each shard there may be. An exact one takes kilobytes: it is made for a shard
//! that may hold an answer, and kept as long as it is asked for.

use std::collections::BTreeMap;
use std::sync::Arc;

use anchorhold_model::cover::{RangeBounds, RoughBounds};
use anchorhold_model::{AccountNumber, KeyRange};
use parking_lot::Mutex;

/// Rough bounds that are kept, at most: 200 bytes each.
const ROUGH_MAX: usize = 1 << 20;
/// Exact bounds that are kept, at most: up to 10 KiB each.
const EXACT_MAX: usize = 1 << 14;

/// The bounds of an account's anchors in key ranges.
pub(crate) struct KnownBounds {
    rough: Mutex<Kept<RoughBounds>>,
    exact: Mutex<Kept<Arc<RangeBounds>>>,
}

impl Default for KnownBounds {
    fn default() -> Self {
        let (rough, exact) = (Kept::new(ROUGH_MAX), Kept::new(EXACT_MAX));
        Self { rough: Mutex::new(rough), exact: Mutex::new(exact) }
    }
}

impl KnownBounds {
    /// Enough for a range that is far away.
    pub(crate) fn rough(&self, account: AccountNumber, range: KeyRange) -> RoughBounds {
        known(&self.rough, (account, range), || RangeBounds::new(account, &range).rough())
    }

    /// As near as a bound can be.
    pub(crate) fn exact(&self, account: AccountNumber, range: KeyRange) -> Arc<RangeBounds> {
        known(&self.exact, (account, range), || Arc::new(RangeBounds::new(account, &range)))
    }
}

/// The keys of an account in a range.
type Keys = (AccountNumber, KeyRange);

/// What is kept for some keys. It is made without the lock: others find theirs meanwhile.
fn known<T: Clone>(kept: &Mutex<Kept<T>>, keys: Keys, make: impl FnOnce() -> T) -> T {
    if let Some(known) = kept.lock().get(keys) {
        return known;
    }
    let made = make();
    kept.lock().put(keys, made.clone());
    made
}

/// What was asked for of late. To forget all at once would make the next search as dear as the first.
struct Kept<T> {
    /// Entries of each of the two maps, at most.
    half_max: usize,
    recent: BTreeMap<Keys, T>,
    /// What nobody asks for until `recent` is full is forgotten then.
    older: BTreeMap<Keys, T>,
}

impl<T: Clone> Kept<T> {
    fn new(max: usize) -> Self {
        Self { half_max: max / 2, recent: BTreeMap::new(), older: BTreeMap::new() }
    }

    fn get(&mut self, keys: Keys) -> Option<T> {
        if let Some(found) = self.recent.get(&keys) {
            return Some(found.clone());
        }
        let found = self.older.remove(&keys)?;
        self.put(keys, found.clone());
        Some(found)
    }

    fn put(&mut self, keys: Keys, found: T) {
        if self.half_max <= self.recent.len() {
            self.older = std::mem::take(&mut self.recent);
        }
        self.recent.insert(keys, found);
    }
}

#[cfg(test)]
mod tests {
    use anchorhold_model::{Key, Space};

    use super::*;

    const ACCOUNT: AccountNumber = AccountNumber(1);

    #[test]
    fn the_rough_bounds_of_more_ranges_are_kept_than_exact_ones() {
        let whole = KeyRange::of_space(ACCOUNT, Space::Earth);
        let count = EXACT_MAX as u128 + 1_000;
        let step = (whole.end.unwrap().0 - whole.start.0) / count;
        // One key each, which lies in one cell: larger ranges take longer to look at.
        let ranges = (0..count).map(|number| {
            let start = Key(whole.start.0 + number * step);
            KeyRange { start, end: start.next() }
        });
        let bounds = KnownBounds::default();
        for range in ranges.clone() {
            bounds.rough(ACCOUNT, range);
            bounds.exact(ACCOUNT, range);
        }
        let (mut rough, exact) = (bounds.rough.lock(), bounds.exact.lock());
        for range in ranges {
            assert!(rough.get((ACCOUNT, range)).is_some(), "it is made anew");
        }
        assert!(exact.recent.len() + exact.older.len() <= EXACT_MAX);
    }

    #[test]
    fn what_is_asked_for_all_the_time_stays_however_much_else_comes() {
        const KEPT_MAX: usize = 8;
        let kept = Mutex::new(Kept::new(KEPT_MAX));
        let from = |start| (ACCOUNT, KeyRange { start: Key(start), end: None });
        let mut made = 0;
        for number in 1..1_000 {
            known(&kept, from(0), || made += 1);
            known(&kept, from(number), || {});
            let kept = kept.lock();
            assert!(kept.recent.len() + kept.older.len() <= KEPT_MAX);
        }
        assert_eq!(made, 1);
    }
}
