//! An inverted index from radio tags, link targets and creators to the anchors that have them.
//!
//! Tags are kept as 64-bit hashes. A collision can only add a candidate, so a search checks each
//! against its record.

use std::collections::{BTreeMap, BTreeSet};
use std::hash::{DefaultHasher, Hash, Hasher};

use anchorhold_model::{Anchor, Key, KeyRange};

use crate::protocol::radio::terms_of;

/// The hashes of one anchor's radio tags, link targets and, last, its creator. One with links has the hash
/// of an empty creator too.
pub(super) type RadioTags = Box<[u64]>;

#[derive(Default)]
pub(super) struct RadioIndex {
    /// A tag's hash and an anchor's key, as bytes: aligned, it would take a third more.
    postings: BTreeSet<(u64, [u8; 16])>,
    /// Only anchors that have radio tags or a creator.
    of: BTreeMap<Key, RadioTags>,
}

pub(super) fn hash(tag: &str) -> u64 {
    let mut hasher = DefaultHasher::new();
    tag.hash(&mut hasher);
    hasher.finish()
}

pub(super) fn tags_of(anchor: &Anchor) -> RadioTags {
    let terms = terms_of(anchor).into_iter().map(|term| hash(&term));
    let creator = Some(&anchor.creator).filter(|it| !it.is_empty() || !anchor.links.is_empty());
    terms.chain(creator.map(|creator| hash_creator(creator))).collect()
}

/// Under a prefix that no radio tag has.
pub(super) fn hash_creator(creator: &str) -> u64 {
    hash(&format!("creator:{creator}"))
}

impl RadioIndex {
    /// Replaces an anchor's tags. Without any it is forgotten.
    pub(super) fn set(&mut self, key: Key, tags: RadioTags) {
        let posting = |tag: &u64| (*tag, key.0.to_be_bytes());
        for old in &self.of.remove(&key).unwrap_or_default() {
            self.postings.remove(&posting(old));
        }
        if !tags.is_empty() {
            self.postings.extend(tags.iter().map(posting));
            self.of.insert(key, tags);
        }
    }

    /// The hash of the creator of an anchor that has links.
    pub(super) fn creator_of(&self, key: Key) -> Option<u64> {
        self.of.get(&key)?.last().copied()
    }

    /// The keys of a range that have a tag, ascending.
    pub(super) fn keys(&self, tag: u64, range: KeyRange) -> impl Iterator<Item = Key> {
        let from = self.postings.range((tag, range.start.0.to_be_bytes())..);
        let keys = from.take_while(move |(found, _)| *found == tag);
        keys.map(|(_, key)| Key(u128::from_be_bytes(*key)))
            .take_while(move |key| range.contains(*key))
    }
}
