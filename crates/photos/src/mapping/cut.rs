//! Chooses the landmarks that a map of limited size keeps.

use std::cmp::Reverse;
use std::collections::BinaryHeap;

use super::landmark::Landmark;
use crate::numbers::scramble;

/// At most `count` landmarks. Again and again, the photo that sees the fewest of those chosen so
/// far adds its longest track that is left, so every prefix covers the photos evenly.
pub(super) fn cut(landmarks: &[Landmark], photos: usize, count: usize) -> Vec<&Landmark> {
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
