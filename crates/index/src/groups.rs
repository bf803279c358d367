//! Counts anchors in groups.
//!
//! Positions are added up as integers, so a mean does not depend on how the anchors are spread over shards.

mod leaf_groups;

use std::collections::BTreeMap;
use std::sync::Arc;

use anchorhold_model::{Anchor, AnchorId};
use anchorhold_proto::limits::COUNT_GROUPS_MAX;
use anchorhold_proto::query::Grouping;
use anchorhold_proto::v1;
use serde::{Deserialize, Serialize};

pub(crate) use self::leaf_groups::GroupCache;
use crate::prefilter::Candidate;
use crate::summary::{FixedPosition, from_fixed};
use crate::totals::{Node, Totals};

/// Bytes of the texts of one page's keys, at most. With them a page fits a stock client.
const KEY_BYTES_MAX: usize = 1 << 20;

/// The groups of a range of ids, as many as fit into a page.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct GroupCounts {
    groups: BTreeMap<GroupKey, Sums>,
    key_bytes: usize,
    last: Option<AnchorId>,
}

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
enum GroupKey {
    Total,
    Tile { zoom: u32, x: u32, y: u32 },
    Text(String),
}

#[derive(Clone, Copy, Debug, Default, Serialize, Deserialize)]
struct Sums {
    count: u64,
    x: u128,
    y: u128,
}

impl GroupCounts {
    /// Counts at once each leaf that lies in one group. The anchors of the others join the rest of their
    /// batch, the `candidates` for [`Self::add`]. So do all if the page may end within the batch.
    pub(crate) fn add_leaves(
        &mut self,
        grouping: &Grouping,
        leaves: &[&Node],
        candidates: &mut Vec<Candidate>,
    ) {
        let given = candidates.len();
        let anchors = given + leaves.iter().map(|leaf| leaf.items.len()).sum::<usize>();
        let zoom = match grouping {
            Grouping::Total => Some(0),
            Grouping::Tile(zoom) => Some(*zoom),
            Grouping::Creator | Grouping::Property(_) => None,
        };
        let zoom = zoom.filter(|_| self.groups.len() + anchors <= COUNT_GROUPS_MAX);
        for leaf in leaves {
            let (summaries, &Totals { sums: [x, y], zoom_max, .. }) =
                (&leaf.items, Totals::of(leaf));
            if let Some(last) = summaries.last()
                && zoom.is_some_and(|zoom| zoom <= zoom_max)
            {
                let sums = Sums { count: summaries.len() as u64, x: x.into(), y: y.into() };
                self.groups
                    .entry(GroupKey::of(grouping, last.position, None))
                    .or_default()
                    .add(sums);
                self.last = Some(last.id);
            } else {
                let certain = |&summary| Candidate { summary, is_certain: true };
                candidates.extend(summaries.iter().map(certain));
            }
        }
        if 0 < given && given < candidates.len() {
            candidates.sort_by_key(|it| it.summary.id);
        }
    }

    /// Counts candidates in the order of their ids. `rows` has an item for each uncertain one: its row
    /// if that passes. Returns the first anchor for whose group there is no room, and stops before it.
    pub(crate) fn add(
        &mut self,
        grouping: &Grouping,
        candidates: &[Candidate],
        rows: &[Option<Arc<Anchor>>],
    ) -> Option<AnchorId> {
        let mut rows = rows.iter();
        let counted = candidates.iter().filter_map(|Candidate { summary, is_certain }| {
            let row = if *is_certain { None } else { Some(rows.next()?.as_deref()?) };
            // The row may be newer than its summary, but only tiles use positions.
            let placed = row.filter(|_| matches!(grouping, Grouping::Tile(_)));
            let position = placed.map_or(summary.position, |row| FixedPosition::of(&row.pose));
            Some((GroupKey::of(grouping, position, row), summary.id, position))
        });
        // Neighbors mostly share their group, which is then looked up once.
        let mut current: Option<(GroupKey, &mut Sums)> = None;
        for (key, id, FixedPosition { x, y, .. }) in counted {
            let one = Sums { count: 1, x: x.into(), y: y.into() };
            match &mut current {
                Some((known, sums)) if *known == key => sums.add(one),
                Some(_) | None => {
                    if !self.groups.contains_key(&key) && !self.reserve(1, key.bytes()) {
                        return Some(id);
                    }
                    let sums = self.groups.entry(key.clone()).or_default();
                    sums.add(one);
                    current = Some((key, sums));
                }
            }
            self.last = self.last.max(Some(id));
        }
        None
    }

    /// Adds the counts of a later range. If they do not fit, it changes nothing and returns false.
    pub fn merge(&mut self, later: Self) -> bool {
        let new = later.groups.keys().filter(|key| !self.groups.contains_key(key));
        let (groups, bytes) = new.fold((0, 0), |sum, key| (sum.0 + 1, sum.1 + key.bytes()));
        if !self.reserve(groups, bytes) {
            return false;
        }
        for (key, sums) in later.groups {
            self.groups.entry(key).or_default().add(sums);
        }
        self.last = later.last.or(self.last);
        true
    }

    /// The last anchor that was counted.
    pub fn last(&self) -> Option<AnchorId> {
        self.last
    }

    /// A response with the count and the groups.
    pub fn into_wire(self) -> v1::CountAnchorsResponse {
        let count = self.groups.values().map(|sums| sums.count).sum();
        let mut groups = Vec::from_iter(self.groups.into_iter().filter_map(|(key, sums)| {
            let (key, mean_position) = match key {
                GroupKey::Total => return None,
                GroupKey::Tile { zoom, x, y } => (format!("{zoom}/{x}/{y}"), Some(sums.mean())),
                GroupKey::Text(text) => (text, None),
            };
            Some(v1::AnchorGroup { key, count: sums.count, mean_position })
        }));
        groups.sort_unstable_by(|a, b| a.key.cmp(&b.key));
        v1::CountAnchorsResponse { count, groups, ..Default::default() }
    }

    fn reserve(&mut self, groups: usize, key_bytes: usize) -> bool {
        let fits = self.groups.len() + groups <= COUNT_GROUPS_MAX
            && self.key_bytes + key_bytes <= KEY_BYTES_MAX;
        if fits {
            self.key_bytes += key_bytes;
        }
        fits
    }
}

impl GroupKey {
    fn of(grouping: &Grouping, position: FixedPosition, row: Option<&Anchor>) -> Self {
        let text = match grouping {
            Grouping::Total => return Self::Total,
            &Grouping::Tile(zoom) => {
                let tile = |fixed: u32| fixed.checked_shr(32_u32.saturating_sub(zoom)).unwrap_or(0);
                return Self::Tile { zoom, x: tile(position.x), y: tile(position.mercator_y) };
            }
            Grouping::Creator => row.map(|row| row.creator.as_str()),
            Grouping::Property(key) => row.and_then(|row| row.properties.get(key)),
        };
        Self::Text(text.unwrap_or_default().to_owned())
    }

    fn bytes(&self) -> usize {
        match self {
            Self::Text(text) => text.len(),
            Self::Total | Self::Tile { .. } => 0,
        }
    }
}

impl Sums {
    fn add(&mut self, other: Self) {
        *self = Self { count: self.count + other.count, x: self.x + other.x, y: self.y + other.y };
    }

    fn mean(self) -> v1::LatLon {
        let mean = |sum: u128, bound| from_fixed(sum as f64 / self.count as f64, bound);
        v1::LatLon { latitude_deg: mean(self.y, 90.0), longitude_deg: mean(self.x, 180.0) }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::OnceLock;

    use anchorhold_model::{AccountNumber, RequestId};
    use anchorhold_proto::convert::pose_from_wire;

    use super::*;
    use crate::summary::Summary;

    /// Ascending, with so many in each tile of zoom 20.
    fn summaries(count: u32, per_tile: u32) -> Vec<Summary> {
        let pose = pose_from_wire(Some(v1::Pose::on_earth(47.0, 8.0, 0.0))).unwrap();
        let id = |it: u32| AnchorId::derive(AccountNumber(1), &pose, RequestId(it.into()), 0, 0);
        let mut all = Vec::from_iter((0..count).map(|it| Summary::key(id(it))));
        all.sort_unstable();
        for (at, summary) in (0..).zip(&mut all) {
            summary.position.x = ((at / per_tile) << 12) + at % per_tile;
            summary.position.y = at;
        }
        all
    }

    /// Counts in batches. With `by_leaves`, three of each 40 stay candidates.
    fn page(
        all: &[Summary],
        grouping: &Grouping,
        by_leaves: bool,
    ) -> (Option<AnchorId>, Option<AnchorId>, v1::CountAnchorsResponse) {
        let mut counts = GroupCounts::default();
        let next = all.chunks(1_000).find_map(|batch| {
            let (mut leaves, mut rest) = (Vec::new(), Vec::new());
            for some in batch.chunks(40) {
                let (single, summaries) = some.split_at(if by_leaves { 3 } else { 40 });
                rest.extend(single.iter().map(|&summary| Candidate { summary, is_certain: true }));
                let (items, children) = (summaries.to_vec(), Vec::new());
                leaves.extend(by_leaves.then_some(Node {
                    items,
                    children,
                    summary: OnceLock::new(),
                }));
            }
            counts.add_leaves(grouping, &Vec::from_iter(&leaves), &mut rest);
            counts.add(grouping, &rest, &[])
        });
        (next, counts.last(), counts.into_wire())
    }

    #[test]
    fn whole_leaves_change_neither_the_groups_nor_where_a_page_ends() {
        for (count, per_tile) in [(4_000, 100), (40_000, 1), (402_000, 40)] {
            let all = summaries(count, per_tile);
            for grouping in [Grouping::Total, Grouping::Tile(0), Grouping::Tile(20)] {
                let is_equal = page(&all, &grouping, true) == page(&all, &grouping, false);
                assert!(is_equal, "{per_tile} in a tile, {grouping:?}");
            }
        }
    }
}
