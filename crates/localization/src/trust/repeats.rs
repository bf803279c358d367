//! Finds the shifts by which a map's pattern repeats.
//!
//! Each landmark of a sample votes for the offsets to the landmarks that look like it. Accidental
//! likenesses scatter; those of wallpaper, tiles or a row of windows agree.

use nalgebra::Vector3;

use super::support::{CHANCE_SIGMAS, CONTROL_SHIFTS};
use crate::pose::median;
use crate::prepared_map::PreparedMap;
use crate::random::scattered;

const SAMPLE_MAX: usize = 256;
const VOTES_PER_LANDMARK: usize = 4;
/// Close likenesses vote first. If they show no repeat, all vote that a pose would recognize: copies that
/// were mapped from different angles are no more alike than that.
const CLOSE_UNLIKENESS_MAX: f32 = 0.7;
const UNLIKENESS_MAX: f32 = 1.0;
/// Offsets agree within this share of the map's radius.
const TOLERANCE_SHARE: f64 = 0.03;
/// A shorter offset, in tolerances, joins two copies of one landmark.
const SHIFT_TOLERANCES_MIN: f64 = 3.0;
/// Landmarks at separate places that must agree on a shift.
const VOTES_MIN: usize = 5;
const REPEATS_MAX: usize = 12;

#[derive(Clone, Copy)]
struct Vote {
    from: Vector3<f64>,
    offset: Vector3<f64>,
    unlikeness: f32,
}

pub(crate) struct Repeats {
    /// The shifts with the most votes, in meters. Each, like its opposite, takes a part of the map to one
    /// that looks the same.
    pub(super) shifts: Vec<Vector3<f64>>,
    /// Whether only loose likenesses agree on them. Most rooms have such shifts by chance.
    pub(super) are_loose: bool,
    /// Those shifts that join opposite edges of the map, beyond chance. The map may be one large tile.
    pub(super) spans: Vec<Vector3<f64>>,
}

pub(crate) fn find(map: &PreparedMap) -> Repeats {
    let sample: Vec<usize> = scattered(map.len()).take(SAMPLE_MAX).collect();
    let positions = || sample.iter().map(|&landmark| map.position(landmark));
    let middle = Vector3::from_fn(|axis, _| median(positions().map(|at| at[axis]).collect()));
    let radius_m = median(positions().map(|at| (at - middle).norm()).collect());
    let tolerance = TOLERANCE_SHARE * radius_m;
    let votes: Vec<Vote> =
        sample.iter().flat_map(|&landmark| votes_of(map, landmark, tolerance)).collect();
    let close = votes.iter().filter(|vote| vote.unlikeness < CLOSE_UNLIKENESS_MAX);
    let shifts = agreed_shifts(close.copied().collect(), tolerance);
    let are_loose = shifts.is_empty();
    let shifts = if are_loose { agreed_shifts(votes, tolerance) } else { shifts };
    let is_span = |shift: &Vector3<f64>| {
        let count = |times: f64| copies(map, shift * times, tolerance);
        2.0 * radius_m < shift.norm() && {
            let (found, chance) = (count(1.0), count(CONTROL_SHIFTS[0]));
            CHANCE_SIGMAS * (found + chance).sqrt() < found - chance
        }
    };
    Repeats { spans: shifts.iter().copied().filter(is_span).collect(), shifts, are_loose }
}

/// How many landmarks of a sample have a like one at this offset.
fn copies(map: &PreparedMap, offset: Vector3<f64>, tolerance: f64) -> f64 {
    let (descriptors, axis) = (map.index().targets(), offset.normalize());
    let mut sorted = Vec::from_iter((0..map.len()).map(|it| (map.position(it).dot(&axis), it)));
    sorted.sort_unstable_by(|a, b| a.0.total_cmp(&b.0));
    let has_copy = |landmark: &usize| {
        let place = map.position(*landmark) + offset;
        let bound = |by: f64| sorted.partition_point(|it| it.0 < place.dot(&axis) + by);
        sorted[bound(-tolerance)..bound(tolerance)].iter().any(|&(_, other)| {
            (map.position(other) - place).norm() < tolerance
                && descriptors.unlikeness(*landmark, descriptors, other) < UNLIKENESS_MAX
        })
    };
    super::sample(map).into_iter().filter(has_copy).count() as f64
}

fn agreed_shifts(mut votes: Vec<Vote>, tolerance: f64) -> Vec<Vector3<f64>> {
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
    let vote = |(unlikeness, other)| Vote { from, offset: map.position(other) - from, unlikeness };
    let votes = alike.into_iter().map(vote);
    let elsewhere = votes.filter(|vote| vote.offset.norm() > SHIFT_TOLERANCES_MIN * tolerance);
    elsewhere.take(VOTES_PER_LANDMARK).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::random::Random;
    use crate::{FeatureKind, LandmarkMap};

    #[test]
    fn copies_that_are_only_alike_enough_to_be_recognized_are_a_repeat() {
        let mut random = Random::new(1);
        let mut byte = || u8::try_from(random.below(256)).unwrap();
        let (mut positions, mut descriptors) = (Vec::new(), Vec::new());
        for _ in 0..100 {
            let [x, y] = [byte(), byte()].map(|at| f32::from(at) / 256.0);
            let mut row = [0; 32].map(|_| byte());
            descriptors.extend(row);
            row[..7].iter_mut().for_each(|bits| *bits = !*bits);
            descriptors.extend(row);
            positions.extend([[x, y, 0.0], [x + 1.0, y, 0.0]]);
        }
        let map = LandmarkMap::of_kind(FeatureKind::Orb, positions, descriptors, Vec::new());
        let map = PreparedMap::new(map.unwrap());
        let Repeats { shifts, are_loose, .. } = find(&map);
        assert!(are_loose);
        assert!(shifts.len() == 1 && (shifts[0].abs() - Vector3::x()).norm() < 0.01, "{shifts:?}");
    }
}
