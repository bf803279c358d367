//! Which forests an anchor is in, and which ones a caller searches.
//!
//! | anchor | its forests |
//! |---|---|
//! | without an audience | `Everyone` |
//! | restricted | `Keys`, and a `Member` for its creator and for each of its groups |
//!
//! A key searches `Everyone` and `Keys`; a token `Everyone`, and the members for its subject and groups. So
//! no search meets a hidden anchor, and an account without audiences has one forest in each space. Members
//! are hashes. A collision can only add a candidate, and each is judged by its record.

use anchorhold_model::audience::GROUP_PREFIX;
use anchorhold_model::{Anchor, AnchorId, Key, KeyRange, Viewer};

use super::Frame;
use super::radio::{hash, hash_creator};

/// Whose searches a forest serves.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Readers {
    Everyone,
    Keys,
    Member(u64),
}

/// The members that see an anchor; `None` if it has no audience.
pub(super) type Members = Option<Box<[u64]>>;

/// Names a forest. Those of the same readers are in the order of their anchors' ids.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct ForestKey {
    pub(super) readers: Readers,
    /// The first key of its frame.
    pub(super) start: Key,
}

impl ForestKey {
    pub(super) fn new(frame: Frame, readers: Readers) -> Self {
        Self { readers, start: KeyRange::of_space(frame.account, frame.space).start }
    }

    /// The forests of an anchor with these members.
    pub(super) fn all(id: AnchorId, members: &Members) -> impl Iterator<Item = Self> {
        let first = if members.is_some() { Readers::Keys } else { Readers::Everyone };
        let readers = members.iter().flatten().map(|member| Readers::Member(*member));
        let frame = Frame::of(id);
        [first].into_iter().chain(readers).filter_map(move |it| Some(Self::new(frame?, it)))
    }
}

pub(super) fn members_of(anchor: &Anchor) -> Members {
    let groups = anchor.audience.iter().filter(|entry| entry.starts_with(GROUP_PREFIX));
    let creator = Some(&anchor.creator).filter(|creator| !creator.is_empty());
    (!anchor.audience.is_empty())
        .then(|| groups.map(|it| hash(it)).chain(creator.map(|it| hash_creator(it))).collect())
}

/// The readers that a token is among, or a key.
pub(super) fn of_viewer(viewer: Option<&Viewer>) -> Vec<Readers> {
    let Some(Viewer { subject, groups }) = viewer else {
        return vec![Readers::Everyone, Readers::Keys];
    };
    let groups = groups.iter().map(|group| hash(&format!("{GROUP_PREFIX}{group}")));
    let members = groups.chain((!subject.is_empty()).then(|| hash_creator(subject)));
    [Readers::Everyone].into_iter().chain(members.map(Readers::Member)).collect()
}
