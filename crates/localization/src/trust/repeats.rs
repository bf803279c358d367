//! Finds the shifts by which a map's pattern repeats.
//!
//! Each landmark of a sample votes for the offsets to the landmarks that look like it. Accidental
//! likenesses scatter; those of wallpaper, tiles or a row of windows agree.

use nalgebra::Vector3;

use crate::pose::median;
use crate::prepared_map::PreparedMap;
use crate::random::scattered;

const SAMPLE_MAX: usize = 256;
const VOTES_PER_LANDMARK: usize = 4;
const UNLIKENESS_MAX: f32 = 0.7;
/// Offsets agree within this share of the map's radius.
const TOLERANCE_SHARE: f64 = 0.03;
/// A shorter offset, in tolerances, joins two copies of one landmark.
const SHIFT_TOLERANCES_MIN: f64 = 3.0;
/// Landmarks at separate places that must agree on a shift.
const VOTES_MIN: usize = 5;
const REPEATS_MAX: usize = 12;

struct Vote {
    from: Vector3<f64>,
    offset: Vector3<f64>,
}

/// The shifts with the most votes, in meters. Each, like its opposite, takes a part of the map to one
/// that looks the same.
pub(crate) fn find(map: &PreparedMap) -> Vec<Vector3<f64>> {
    let sample: Vec<usize> = scattered(map.len()).take(SAMPLE_MAX).collect();
    let positions = || sample.iter().map(|&landmark| map.position(landmark));
    let middle = Vector3::from_fn(|axis, _| median(positions().map(|at| at[axis]).collect()));
    let tolerance = TOLERANCE_SHARE * median(positions().map(|at| (at - middle).norm()).collect());
    let mut votes: Vec<Vote> =
        sample.iter().flat_map(|&landmark| votes_of(map, landmark, tolerance)).collect();
    // The offset, or its opposite, if that is within reach of the shift.
    let aligned = |vote: &Vote, shift: &Vector3<f64>, reach: f64| {
        let offset = vote.offset * vote.offset.dot(shift).signum();
        ((offset - shift).norm_squared() < reach * reach).then_some(offset)
    };
    let agreeing = |seed: &Vote| {
        votes.iter().filter(|vote| aligned(vote, &seed.offset, tolerance).is_some()).count()
    };
    let mut seeds: Vec<_> = votes.iter().map(|seed| (agreeing(seed), seed.offset)).collect();
    seeds.retain(|(count, _)| *count >= VOTES_MIN);
    seeds.sort_by_key(|(count, _)| std::cmp::Reverse(*count));
    let mut repeats = Vec::new();
    for (_, seed) in seeds {
        let (mut places, mut sum) = (Vec::<Vector3<f64>>::new(), Vector3::zeros());
        for vote in &votes {
            if let Some(offset) = aligned(vote, &seed, tolerance)
                && places.iter().all(|place| (place - vote.from).norm() > tolerance)
            {
                places.push(vote.from);
                sum += offset;
            }
        }
        if places.len() >= VOTES_MIN && repeats.len() < REPEATS_MAX {
            repeats.push(sum / places.len() as f64);
            votes.retain(|vote| aligned(vote, &seed, SHIFT_TOLERANCES_MIN * tolerance).is_none());
        }
    }
    repeats
}

/// The offsets from a landmark to those elsewhere that look most like it.
fn votes_of(map: &PreparedMap, landmark: usize, tolerance: f64) -> Vec<Vote> {
    let (descriptors, from) = (map.index().targets(), map.position(landmark));
    let all =
        (0..map.len()).map(|other| (descriptors.unlikeness(landmark, descriptors, other), other));
    let mut alike: Vec<_> = all.filter(|(unlikeness, _)| *unlikeness < UNLIKENESS_MAX).collect();
    alike.sort_by(|a, b| a.0.total_cmp(&b.0));
    let votes =
        alike.into_iter().map(|(_, other)| Vote { from, offset: map.position(other) - from });
    let elsewhere = votes.filter(|vote| vote.offset.norm() > SHIFT_TOLERANCES_MIN * tolerance);
    elsewhere.take(VOTES_PER_LANDMARK).collect()
}
