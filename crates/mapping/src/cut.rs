//! Chooses the landmarks that a map of limited size keeps.

use std::cmp::Reverse;
use std::collections::BinaryHeap;

use crate::landmark::Landmark;
use crate::numbers::scramble;

/// At most `count` landmarks. Again and again, the photo that sees the fewest of those chosen so
/// far adds its longest track that is left, so every prefix covers the photos evenly.
pub(crate) fn cut(landmarks: &[Landmark], photos: usize, count: usize) -> Vec<&Landmark> {
    let mut order: Vec<usize> = (0..landmarks.len()).collect();
    // Scrambled, so that tracks of one length are taken from all over a photo.
    order.sort_by_key(|&index| (landmarks[index].observations.len(), scramble(index as u64)));
    let mut best_last = vec![Vec::new(); photos];
    for index in order {
        landmarks[index].observations.iter().for_each(|seen| best_last[seen.photo].push(index));
    }
    let (mut coverage, mut taken) = (vec![0_usize; photos], vec![false; landmarks.len()]);
    let mut neediest: BinaryHeap<_> = (0..photos).map(|photo| Reverse((0, photo))).collect();
    let mut kept = Vec::new();
    while kept.len() < count
        && let Some(Reverse((coverage_when_queued, photo))) = neediest.pop()
    {
        if coverage_when_queued == coverage[photo] {
            let mut left = std::iter::from_fn(|| best_last[photo].pop());
            let Some(index) = left.find(|&index| !taken[index]) else { continue };
            taken[index] = true;
            landmarks[index].observations.iter().for_each(|seen| coverage[seen.photo] += 1);
            kept.push(&landmarks[index]);
        }
        neediest.push(Reverse((coverage[photo], photo)));
    }
    kept
}

#[cfg(test)]
mod tests {
    use nalgebra::Vector3;

    use super::*;
    use crate::view;

    #[test]
    fn the_cut_covers_a_photo_with_few_and_short_tracks() {
        let seen_by = |photos: &[usize]| Landmark {
            position: Vector3::zeros(),
            observations: photos
                .iter()
                .map(|&photo| view::Observation { photo, keypoint: 0 })
                .collect(),
        };
        let tracks: [(&[usize], _); 3] = [(&[0, 1], 500), (&[0, 1, 2], 500), (&[3, 4], 30)];
        let all = tracks.iter().flat_map(|&(photos, count)| (0..count).map(|_| seen_by(photos)));
        let all: Vec<_> = all.collect();
        let kept_of = |count| {
            let kept = cut(&all, 6, count);
            tracks.map(|(photos, _)| {
                let same = |l: &&&Landmark| l.observations.iter().map(|o| &o.photo).eq(photos);
                kept.iter().filter(same).count()
            })
        };
        assert_eq!(kept_of(40), [0, 20, 20]);
        assert_eq!(kept_of(100), [0, 70, 30]);
        assert_eq!(kept_of(5000), [500, 500, 30]);
    }
}
