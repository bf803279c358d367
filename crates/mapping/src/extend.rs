//! Joins a stored map and the map of a later visit.
//!
//! A landmark that is in a map twice fails the ratio test of matching, and the test against
//! look-alikes expects both copies. So duplicates are left out. A new landmark beside a stored one, as
//! in other light, gets no view direction, which keeps that test from counting both. New landmarks
//! follow the stored ones as a [`visit`], so a frame can still be judged in the map as it was.

mod align;
mod consent;
mod overlap;

use std::cell::LazyCell;

use anchorhold_localization::{FeatureError, FeatureKind, LandmarkMap, PreparedMap, visit};
use nalgebra::Isometry3;

use self::consent::Pairs;
use self::overlap::Overlap;

/// A map with room for one in this many of its landmarks keeps all that it has.
const LANDMARKS_PER_FREE_MAX: usize = 16;
/// A smaller map needs fewer inliers to be trusted. So visits that are thinned to less join the next one.
const EARLIER_LANDMARKS_MIN: usize = 350;

/// A map of at most `landmarks_max` landmarks of both maps, and how many of them are from `added`.
///
/// `poses` are the [`Triangulated::poses`](crate::Triangulated::poses) of `added`. What `stored`
/// already has is left out, so the count can be 0. If `stored` shows that `added` is a little out of
/// place, that is corrected first. Furniture that was moved within view stays where `stored` has it.
///
/// If not all fit, `added` gets the room that is left. Only if that is less than a sixteenth, it gets up to
/// half, and `stored` is thinned as by [`thin_map`].
///
/// # Errors
/// If the maps' descriptors are of different kinds.
pub fn extend_map(
    stored: &LandmarkMap,
    added: &LandmarkMap,
    poses: &[Isometry3<f64>],
    landmarks_max: usize,
) -> Result<(LandmarkMap, usize), FeatureError> {
    let prepared = PreparedMap::new(stored.clone());
    let aligned = align::aligned(&prepared, added, poses);
    let (added, poses) = aligned.as_ref().map_or((added, poses), |(map, poses)| (map, poses));
    let overlap = Overlap::new((stored, &prepared), added, poses);
    let new = without_displaced((stored, &prepared), added, poses, &overlap)?;
    let free = landmarks_max.saturating_sub(stored.len());
    let room = if is_full(stored, landmarks_max) { landmarks_max / 2 } else { free };
    let added_count = new.len().min(room);
    // The visit's copy of a landmark is left out, so the stored one is among the last to be cut.
    let (mut kept, is_seen_again) = (by_priority(stored), overlap.seen_again());
    kept[stored.len().min(landmarks_max / 2)..].sort_by_key(|&index| !is_seen_again[index]);
    kept.truncate(landmarks_max - added_count);
    let mut is_free = vec![false; stored.len()];
    for &index in &kept {
        is_free[index] = true;
    }
    let mut joined = Landmarks::kept_of(stored, kept);
    for (rank, &index) in new[..added_count].iter().enumerate() {
        // Each stored landmark that stays is counted in place of one new one, so a pose expects as many
        // landmarks as the denser visit has there.
        let take = |other: usize| std::mem::take(&mut is_free[other]);
        let view =
            if overlap.neighbors(index).any(take) { [0; 3] } else { direction(added, index) };
        joined.push(added, index, if rank == 0 { visit::START } else { view });
    }
    Ok((joined.into_map(stored.feature_kind())?, added_count))
}

/// Whether [`extend_map`] would drop landmarks of this map to make room.
pub fn is_full(map: &LandmarkMap, landmarks_max: usize) -> bool {
    landmarks_max.saturating_sub(map.len()) < landmarks_max / LANDMARKS_PER_FREE_MAX
}

/// At most `landmarks_max` of a map's landmarks. Each visit keeps the same share, and its first ones.
///
/// # Errors
/// If `landmarks_max` is 0.
pub fn thin_map(map: &LandmarkMap, landmarks_max: usize) -> Result<LandmarkMap, FeatureError> {
    if map.len() <= landmarks_max {
        return Ok(map.clone());
    }
    let mut kept = by_priority(map);
    kept.truncate(landmarks_max);
    Landmarks::kept_of(map, kept).into_map(map.feature_kind())
}

/// A map's landmarks in an order of which every prefix has the same share of each visit.
fn by_priority(map: &LandmarkMap) -> Vec<usize> {
    let bounds = [vec![0], visit::starts(map.view_directions()), vec![map.len()]].concat();
    let shares = bounds.windows(2).flat_map(|visit| {
        let count = visit[1] - visit[0];
        (0..count).map(move |rank| rank as f64 / count as f64)
    });
    let (shares, mut order) = (Vec::from_iter(shares), Vec::from_iter(0..map.len()));
    order.sort_by(|a, b| shares[*a].total_cmp(&shares[*b]));
    order
}

fn direction(map: &LandmarkMap, index: usize) -> [i8; 3] {
    map.view_directions().get(index).copied().unwrap_or_default()
}

/// The columns of a map that is being put together.
#[derive(Default)]
struct Landmarks {
    positions: Vec<[f32; 3]>,
    descriptors: Vec<u8>,
    directions: Vec<[i8; 3]>,
}

impl Landmarks {
    /// These landmarks of a map, in the map's order.
    fn kept_of(map: &LandmarkMap, mut kept: Vec<usize>) -> Self {
        kept.sort_unstable();
        let mut landmarks = Self::default();
        for (rank, index) in kept.into_iter().enumerate() {
            let view = direction(map, index);
            let is_joined = view == visit::START && rank < index.min(EARLIER_LANDMARKS_MIN);
            landmarks.push(map, index, if is_joined { [0; 3] } else { view });
        }
        landmarks
    }

    fn push(&mut self, map: &LandmarkMap, index: usize, direction: [i8; 3]) {
        self.positions.push(map.positions()[index]);
        self.descriptors.extend_from_slice(map.descriptor(index));
        self.directions.push(direction);
    }

    fn into_map(self, kind: FeatureKind) -> Result<LandmarkMap, FeatureError> {
        LandmarkMap::of_kind(kind, self.positions, self.descriptors, self.directions)
    }
}

/// The visit's new landmarks, without those that the stored map has at the place from which they were moved.
fn without_displaced(
    (stored, prepared): (&LandmarkMap, &PreparedMap),
    added: &LandmarkMap,
    poses: &[Isometry3<f64>],
    overlap: &Overlap<'_>,
) -> Result<Vec<usize>, FeatureError> {
    let (mut new, is_seen_again) = (overlap.new_landmarks(), overlap.seen_again());
    let pairs = LazyCell::new(|| Pairs::new(prepared, added, poses));
    for pose in align::tried(poses) {
        let is_moved = |fit: &align::Fit| {
            fit.is_displaced
                || fit.has_left_its_place(&is_seen_again)
                    && pairs.as_ref().is_some_and(|it| it.refute(&fit.stored_from_visit))
        };
        if let Some(fit) = align::fit(prepared, added, &new, pose).filter(is_moved) {
            let (added, poses) = align::transformed(added, poses, &fit.stored_from_visit)?;
            let new_there = Overlap::new((stored, prepared), &added, &poses).new_landmarks();
            // Seen from another side, the inliers are no duplicates there, but would still be misplaced.
            new.retain(|it| new_there.binary_search(it).is_ok() && !fit.inliers.contains(it));
        }
    }
    Ok(new)
}

#[cfg(test)]
mod tests {
    use anchorhold_localization::DescriptorKind;

    use super::*;

    fn extend(stored: &LandmarkMap, added: LandmarkMap) -> (LandmarkMap, usize) {
        extend_map(stored, &added, &[Isometry3::translation(0.0, 0.0, 10_000.0)], 100).unwrap()
    }

    /// The landmarks' x is the visit, and y their index.
    fn visit(number: u8, landmarks: u8) -> LandmarkMap {
        let positions = (0..landmarks).map(|index| [number, index, 0].map(f32::from)).collect();
        let descriptors = vec![number * 0x55; 32 * usize::from(landmarks)];
        LandmarkMap::new(DescriptorKind::Orb, positions, descriptors, Vec::new()).unwrap()
    }

    fn counts(map: &LandmarkMap) -> [usize; 3] {
        [0, 1, 2]
            .map(|number| (0..map.len()).filter(|&i| map.descriptor(i)[0] == number * 0x55).count())
    }

    fn seen_from(direction: [i8; 3], map: &LandmarkMap) -> LandmarkMap {
        let (positions, descriptors) = (map.positions().to_vec(), map.descriptors().to_vec());
        LandmarkMap::new(map.kind(), positions, descriptors, vec![direction; map.len()]).unwrap()
    }

    #[test]
    fn a_full_map_without_view_directions_loses_nothing_to_its_own_landmarks() {
        assert_eq!(extend(&visit(0, 100), visit(0, 100)), (seen_from([0; 3], &visit(0, 100)), 0));
    }

    #[test]
    fn other_light_is_added_once_for_each_side_and_expected_only_beyond_what_stays() {
        let front = |number, landmarks| seen_from([0, 0, 127], &visit(number, landmarks));
        let sizes = |map: &LandmarkMap| {
            let is_known = |it: &&[i8; 3]| ![[0; 3], visit::START].contains(it);
            [map.len(), map.view_directions().iter().filter(is_known).count()]
        };
        let (both, _) = extend(&front(0, 30), front(1, 20));
        assert_eq!(sizes(&both), [50, 30]);
        assert_eq!(extend(&both, front(1, 20)).0, both);
        assert_eq!(sizes(&extend(&both, seen_from([64, 0, 110], &visit(1, 20))).0), [70, 49]);
        assert_eq!(sizes(&extend(&front(0, 20), front(1, 30)).0), [50, 30]);
        let (full, _) = extend(&front(0, 100), front(1, 100));
        assert_eq!([sizes(&full), sizes(&extend(&full, front(2, 100)).0)], [[100, 50]; 2]);
    }

    /// A row of landmarks that the camera sees `step_deg` apart, each with the look of that visit.
    fn row(step_deg: f32, visits: &[u8]) -> LandmarkMap {
        let x = |index: usize| 10_000.0 * (step_deg * index as f32).to_radians().tan();
        let positions = (0..visits.len()).map(|index| [x(index), 0.0, 0.0]).collect();
        let descriptors = visits.iter().flat_map(|number| [number * 0x55; 32]).collect();
        LandmarkMap::new(DescriptorKind::Orb, positions, descriptors, Vec::new()).unwrap()
    }

    #[test]
    fn a_full_map_keeps_a_landmark_whose_duplicate_is_left_out_unless_the_visit_takes_half() {
        let ending_alike =
            |number, landmarks| row(0.0, &[vec![number; landmarks], vec![2]].concat());
        assert_eq!(counts(&extend(&ending_alike(0, 99), ending_alike(1, 49)).0), [50, 49, 1]);
        assert_eq!(counts(&extend(&ending_alike(0, 99), ending_alike(1, 50)).0), [50, 50, 0]);
    }

    #[test]
    fn a_changed_patch_is_added_whole_and_once_unless_it_is_narrow_or_sparse() {
        for (step_deg, landmarks, added) in [(0.5, 26, 26), (0.5, 22, 0), (0.7, 19, 0)] {
            let later = row(step_deg, &[vec![0; 20], vec![1; landmarks], vec![0; 20]].concat());
            let (grown, count) = extend(&row(step_deg, &[0; 70]), later.clone());
            assert_eq!([count, extend(&grown, later).1], [added, 0], "{landmarks}");
        }
    }

    #[test]
    fn a_new_landmark_keeps_its_view_direction_only_beyond_15_degrees_from_its_neighbor() {
        let stored = seen_from([0, 0, 127], &visit(0, 2));
        let [at_14_deg, at_16_deg] = [[31, 0, 123], [35, 0, 122]];
        for (direction, kept) in [(at_14_deg, [0; 3]), (at_16_deg, at_16_deg)] {
            let (both, _) = extend(&stored, seen_from(direction, &visit(1, 2)));
            assert_eq!(both.view_directions()[2..], [visit::START, kept]);
        }
    }

    #[test]
    fn a_map_without_view_directions_covers_every_side_from_which_it_looks_alike() {
        let side = seen_from([90, 0, 90], &row(0.0, &[0, 1]));
        assert_eq!(extend(&seen_from([0, 0, 127], &visit(0, 2)), side.clone()).1, 2);
        assert_eq!(extend(&visit(0, 2), side).1, 0);
    }

    #[test]
    fn a_map_with_a_sixteenth_of_its_room_left_stays_as_it_is_before_the_new_visit() {
        let stored = seen_from([0, 0, 57], &visit(0, 94));
        let (both, added) = extend(&stored, visit(1, 60));
        assert_eq!((added, visit::starts(both.view_directions())), (6, vec![94]));
        assert_eq!(both.positions()[..94], *stored.positions());
        assert_eq!(both.view_directions()[..94], *stored.view_directions());
        assert_eq!(counts(&extend(&visit(0, 95), visit(1, 60)).0), [50, 50, 0]);
    }

    #[test]
    fn thinning_keeps_the_visits_but_leaves_no_small_earlier_map() {
        let mut directions = vec![[0; 3]; 2_000];
        (directions[800], directions[1_600]) = (visit::START, visit::START);
        let (positions, descriptors) = (vec![[0.0; 3]; 2_000], vec![0; 32 * 2_000]);
        let map =
            LandmarkMap::new(DescriptorKind::Orb, positions, descriptors, directions).unwrap();
        let starts = |count| visit::starts(thin_map(&map, count).unwrap().view_directions());
        assert_eq!([starts(1_000), starts(500)], [vec![400, 800], vec![400]]);
    }

    #[test]
    fn every_visit_keeps_a_prefix() {
        assert_eq!(counts(&extend(&visit(0, 30), visit(1, 40)).0), [30, 40, 0]);
        assert_eq!(counts(&extend(&visit(0, 30), visit(1, 90)).0), [30, 70, 0]);
        assert_eq!(counts(&extend(&visit(0, 100), visit(1, 10)).0), [90, 10, 0]);
        let (twice, added) = extend(&extend(&visit(0, 100), visit(1, 100)).0, visit(2, 100));
        assert_eq!((counts(&twice), added), ([25, 25, 50], 50));
        assert!(twice.positions().iter().all(|[x, y, _]| *y < if *x < 2.0 { 25.0 } else { 50.0 }));
    }
}
