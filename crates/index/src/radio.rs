//! An inverted index from radio tags, link targets and creators to the anchors that have them.
//!
//! Tags are kept as 64-bit hashes. A collision can only add a candidate, so a search checks each
//! against its record.

use std::collections::BTreeMap;
use std::hash::{DefaultHasher, Hash, Hasher};

use anchorhold_model::{Anchor, Key, KeyRange};

use crate::radio_terms::terms_of;
use crate::sorted_set::SortedSet;

/// The hashes of one anchor's radio tags, link targets and, last, its creator. One with links has the hash
/// of an empty creator too.
pub(crate) type RadioTags = Box<[u64]>;

#[derive(Default)]
pub(crate) struct RadioIndex {
    /// A tag's hash and an anchor's key, as bytes: aligned, it would take a third more.
    postings: SortedSet<(u64, [u8; 16])>,
    /// Only anchors that have radio tags or a creator.
    of: BTreeMap<Key, RadioTags>,
}

pub(crate) fn hash<T: Hash + ?Sized>(value: &T) -> u64 {
    let mut hasher = DefaultHasher::new();
    value.hash(&mut hasher);
    hasher.finish()
}

pub(crate) fn tags_of(anchor: &Anchor) -> RadioTags {
    let terms = terms_of(anchor).into_iter().map(|term| hash(&term));
    let creator = Some(&anchor.creator).filter(|it| !it.is_empty() || !anchor.links.is_empty());
    terms.chain(creator.map(|creator| hash_creator(creator))).collect()
}

/// Under a prefix that no radio tag has.
pub(crate) fn hash_creator(creator: &str) -> u64 {
    hash(&format!("creator:{creator}"))
}

impl RadioIndex {
    /// Replaces an anchor's tags. Without any it is forgotten.
    pub(crate) fn set(&mut self, key: Key, tags: RadioTags) {
        if self.of.get(&key) == Some(&tags) {
            return;
        }
        let posting = |tag: &u64| (*tag, key.0.to_be_bytes());
        for old in &self.of.remove(&key).unwrap_or_default() {
            self.postings.remove(&posting(old));
        }
        if !tags.is_empty() {
            for tag in &tags {
                self.postings.insert(&posting(tag));
            }
            self.of.insert(key, tags);
        }
    }

    /// The hash of the creator of an anchor that has links.
    pub(crate) fn creator_of(&self, key: Key) -> Option<u64> {
        self.of.get(&key)?.last().copied()
    }

    /// The first keys of a range that have a tag, ascending.
    pub(crate) fn keys(&self, tag: u64, range: KeyRange, count_max: usize) -> Vec<Key> {
        let (start, mut keys) = ((tag, range.start.0.to_be_bytes()), Vec::new());
        self.postings.scan(&|posting| *posting < start, &mut |(found, key)| {
            let key = Key(u128::from_be_bytes(*key));
            let is_wanted = *found == tag && range.contains(key) && keys.len() < count_max;
            keys.extend(is_wanted.then_some(key));
            is_wanted
        });
        keys
    }
}
