//! Joins a stored map and the map of a later visit.
//!
//! A landmark that is in a map twice fails the ratio test of matching, and the test against
//! look-alikes expects both copies. So duplicates are left out. A new landmark beside a stored one, as
//! in other light, gets no view direction, which keeps that test from counting both.

mod overlap;

use anchorhold_localization::{FeatureError, LandmarkMap};
use nalgebra::Isometry3;

use self::overlap::Overlap;

/// A map of at most `landmarks_max` landmarks of both maps, and how many of them are from `added`.
///
/// `poses` are the [`Triangulated::poses`](crate::Triangulated::poses) of `added`. What `stored`
/// already has is left out, so the count can be 0.
///
/// If not all fit, each map is cut to a prefix and keeps at least half of the room. The two are
/// interleaved, so that a prefix of the result covers every visit when it is extended again.
///
/// # Errors
/// If the maps' descriptors are of different kinds.
pub fn extend_map(
    stored: &LandmarkMap,
    added: &LandmarkMap,
    poses: &[Isometry3<f64>],
    landmarks_max: usize,
) -> Result<(LandmarkMap, usize), FeatureError> {
    let overlap = Overlap::new(stored, added, poses);
    let new = overlap.new_landmarks();
    let room = landmarks_max.saturating_sub(stored.len()).max(landmarks_max / 2);
    let added_count = new.len().min(room);
    let stored_count = stored.len().min(landmarks_max - added_count);
    let direction = |map: &LandmarkMap, index: usize| {
        map.view_directions().get(index).copied().unwrap_or_default()
    };
    let mut order = Vec::new();
    for index in 0..stored_count {
        order.push((index as f64 / stored_count as f64, stored, index, direction(stored, index)));
    }
    // Each stored landmark that stays is counted in place of one new one, so a pose expects as many
    // landmarks as the denser visit has there.
    let mut is_free = vec![true; stored_count];
    for (rank, &index) in new[..added_count].iter().enumerate() {
        let take = |other: usize| is_free.get_mut(other).is_some_and(std::mem::take);
        let view =
            if overlap.neighbors(index).any(take) { [0; 3] } else { direction(added, index) };
        order.push((rank as f64 / added_count as f64, added, index, view));
    }
    order.sort_by(|a, b| a.0.total_cmp(&b.0));
    let (mut positions, mut descriptors, mut directions) = (Vec::new(), Vec::new(), Vec::new());
    for (_, map, index, view) in order {
        positions.push(map.positions()[index]);
        descriptors.extend_from_slice(map.descriptor(index));
        directions.push(view);
    }
    Ok((
        LandmarkMap::of_kind(stored.feature_kind(), positions, descriptors, directions)?,
        added_count,
    ))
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
            [map.len(), map.view_directions().iter().filter(|it| **it != [0; 3]).count()]
        };
        let (both, _) = extend(&front(0, 30), front(1, 20));
        assert_eq!(sizes(&both), [50, 30]);
        assert_eq!(extend(&both, front(1, 20)).0, both);
        assert_eq!(sizes(&extend(&both, seen_from([64, 0, 110], &visit(1, 20))).0), [70, 50]);
        assert_eq!(sizes(&extend(&front(0, 20), front(1, 30)).0), [50, 30]);
        let (full, _) = extend(&front(0, 100), front(1, 100));
        assert_eq!([sizes(&full), sizes(&extend(&full, front(2, 100)).0)], [[100, 50]; 2]);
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
