//! An inverted index from radio tags, link targets and creators to the anchors that have them.
//!
//! Tags are kept as 64-bit hashes. A collision can only add a candidate, so a search checks each
//! against its record.

use std::cmp::Ordering;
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
    anchors: SortedSet<TaggedAnchor>,
}

/// Equal and ordered by its key alone.
#[derive(Clone)]
struct TaggedAnchor {
    key: Key,
    tags: RadioTags,
}

impl TaggedAnchor {
    /// A value to find the anchor with this key in a set.
    fn key(key: Key) -> Self {
        Self { key, tags: RadioTags::default() }
    }
}

impl PartialEq for TaggedAnchor {
    fn eq(&self, other: &Self) -> bool {
        self.key == other.key
    }
}

impl Eq for TaggedAnchor {}

impl PartialOrd for TaggedAnchor {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl Ord for TaggedAnchor {
    fn cmp(&self, other: &Self) -> Ordering {
        self.key.cmp(&other.key)
    }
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
        let known = self.anchors.get(&TaggedAnchor::key(key)).map_or(&[][..], |it| &it.tags);
        if *known == *tags {
            return;
        }
        let posting = |tag: &u64| (*tag, key.0.to_be_bytes());
        known.iter().for_each(|tag| self.postings.remove(&posting(tag)));
        for tag in &tags {
            self.postings.insert(&posting(tag));
        }
        let anchor = TaggedAnchor { key, tags };
        if anchor.tags.is_empty() {
            self.anchors.remove(&anchor);
        } else {
            self.anchors.insert(&anchor);
        }
    }

    /// The hash of the creator of an anchor that has links.
    pub(crate) fn creator_of(&self, key: Key) -> Option<u64> {
        self.anchors.get(&TaggedAnchor::key(key))?.tags.last().copied()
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
