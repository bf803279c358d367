//! Keeps an extended map from losing what resolved before it was extended.
//!
//! Added landmarks take matches from the earlier ones, add rival poses, and raise what the tests against
//! look-alikes expect. So each visit's landmarks follow those of the earlier visits, and the first of them
//! is marked by [`START`]. The map as it was before a visit is then a prefix, with the same landmark indexes,
//! and [`choose`] judges a frame in it too.
//!
//! Releases up to 0.7.0 read such a map as one visit, in which the marked landmarks have a wrong direction.
//!
//! Not here: judging a frame in one map (`localize`, `trust`, `sequence`), and writing visits (`mapping`).

use nalgebra::{Isometry3, Vector3};

use crate::localize::localize_until;
use crate::pose::median;
use crate::{Candidate, Doubt, Localization, PreparedMap, Query, Rejection};

/// Stands in place of the view direction of a later visit's first landmark, which is then unknown. No valid
/// direction is like it: its length is 221, and that of a mean of unit vectors is at most 127.
pub const START: [i8; 3] = [-128, 127, -128];
/// Earlier maps in which a frame is judged, at most: the hosted one, and the latest others.
pub const EARLIER_MAX: usize = 3;

/// Two poses agree if they see a pose's inliers within this median angle of each other.
const AGREEMENT_DEG: f64 = 1.0;
/// The later one is then taken if it has this many times the inliers. With fewer it is as likely to be worse.
const REPLACING_FACTOR: usize = 2;
/// Two poses are at two places from this angle on, or this share of the viewing distance apart. Extending never
/// moves a visit that far, so the error of a visit does not explain it.
pub const OTHER_PLACE_DEG: f64 = 15.0;
/// See [`OTHER_PLACE_DEG`].
pub const OTHER_PLACE_SHIFT_SHARE: f64 = 0.5;
/// A frame may show another place if that has this share of the inliers. It needs more if the extended map
/// finds the earlier pose too: there the matches that both places have cancel out, and the rest decides.
const LOOK_ALIKE_SHARE_MIN: f64 = 0.5;
const OUTVOTED_LOOK_ALIKE_SHARE_MIN: f64 = 0.9;
/// A piece of furniture fits into a ball of this radius.
pub const OBJECT_RADIUS_M: f64 = 1.1;
/// This share of its matches may be wrong, and lie outside.
pub const STRAY_SHARE: f64 = 0.02;

/// A frame's pose in one map. It is trusted unless there is a doubt.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Verdict {
    /// `None` for a miss.
    pub pose: Option<Localization>,
    /// Why the pose is not trusted, or why there is none.
    pub doubt: Option<Doubt>,
}

impl Verdict {
    /// The pose, if it is trusted.
    pub fn trusted(&self) -> Option<&Localization> {
        self.pose.as_ref().filter(|_| self.doubt.is_none())
    }
}

/// The index of the first landmark of each visit but the first, ascending.
pub fn starts(view_directions: &[[i8; 3]]) -> Vec<usize> {
    (1..view_directions.len()).filter(|&at| view_directions[at] == START).collect()
}

/// The verdict on a frame that holds for a map which may have been extended.
///
/// * `whole`: the verdict in the whole of `candidate`.
/// * `judge`: gives the verdict in an earlier map. It is called for each, so at most [`EARLIER_MAX`] times.
///
/// A trusted pose of an earlier map stands, unless the next map trusts one that agrees with it and has twice
/// the inliers, or the landmarks that the next map added show that the frame may be at another place. If no
/// pose is left, the result is `whole`. It is `None` if `judge` gives that, or `should_stop` ends a search.
pub fn choose(
    query: &Query,
    candidate: Candidate<'_>,
    whole: &Verdict,
    judge: &mut dyn FnMut(Candidate<'_>) -> Option<Verdict>,
    should_stop: &dyn Fn() -> bool,
) -> Option<Verdict> {
    let earlier = candidate.map.earlier().iter();
    let earlier = earlier.map(|map| (map, judge(Candidate { map, ..candidate })));
    let (mut held, mut start) = (Verdict::default(), 0);
    for (map, next) in earlier.chain([(candidate.map, Some(whole.clone()))]) {
        let (extended, next) = ((Candidate { map, ..candidate }, start), next?);
        let is_kept = match held.trusted() {
            Some(found) => stands(query, found, extended, &next, should_stop)?,
            None => false,
        };
        if !is_kept {
            held = next;
        }
        start = map.len();
    }
    Some(held)
}

/// Whether a trusted pose stands against the verdict in a map that has added the landmarks from `start` on.
fn stands(
    query: &Query,
    found: &Localization,
    (Candidate { map, gravity }, start): (Candidate<'_>, usize),
    next: &Verdict,
    should_stop: &dyn Fn() -> bool,
) -> Option<bool> {
    let agrees = next.pose.as_ref().is_some_and(|it| gap(map, found, it).angle_deg < AGREEMENT_DEG);
    if let Some(later) = next.trusted().filter(|_| agrees) {
        return Some(later.inliers.len() < REPLACING_FACTOR * found.inliers.len());
    }
    let share_min = if agrees { OUTVOTED_LOOK_ALIKE_SHARE_MIN } else { LOOK_ALIKE_SHARE_MIN };
    let is_weak = |inliers: usize| (inliers as f64) < share_min * found.inliers.len() as f64;
    let added = map.part(start..map.len());
    let rival = match localize_until(query, Candidate { map: &added, gravity }, should_stop) {
        Ok(rival) => rival,
        Err(Rejection::Stopped) => return None,
        // The visit may have several look-alikes.
        Err(Rejection::Ambiguous { inliers, .. }) => return Some(agrees || is_weak(inliers)),
        Err(_) => return Some(true),
    };
    let Gap { angle_deg, shift_share } = gap(map, found, &rival);
    let is_elsewhere = OTHER_PLACE_DEG <= angle_deg || OTHER_PLACE_SHIFT_SHARE <= shift_share;
    if !is_elsewhere || is_weak(rival.inliers.len()) {
        return Some(true);
    }
    // On the same keypoints it is a like door, or furniture that was moved out of view: no map tells which.
    // On others, one of the two has moved, and that can be the rival only if it is as small as furniture.
    let is_shared = |(own, _): &(usize, usize)| rival.inliers.iter().any(|it| it.0 == *own);
    Some(!found.inliers.iter().any(is_shared) && is_one_object(&added, &rival))
}

fn is_one_object(map: &PreparedMap, found: &Localization) -> bool {
    let points = Vec::from_iter(found.inliers.iter().map(|(_, landmark)| map.position(*landmark)));
    let center = Vector3::from_fn(|axis, _| median(points.iter().map(|at| at[axis]).collect()));
    let outside = points.iter().filter(|at| OBJECT_RADIUS_M < (*at - center).norm()).count();
    outside as f64 <= STRAY_SHARE * points.len() as f64
}

/// How far two poses are apart, as the inliers of one show it.
struct Gap {
    /// The median angle between the two bearings of an inlier.
    angle_deg: f64,
    /// The distance between the cameras over the inliers' median distance.
    shift_share: f64,
}

fn gap(map: &PreparedMap, found: &Localization, other: &Localization) -> Gap {
    let (own, other) = (&found.anchor_from_camera, &other.anchor_from_camera);
    let seen = |pose: &Isometry3<f64>, landmark: usize| {
        pose.inverse_transform_point(&map.position(landmark).into()).coords
    };
    let landmarks = || found.inliers.iter().map(|(_, landmark)| *landmark);
    let angle_rad = median(landmarks().map(|it| seen(own, it).angle(&seen(other, it))).collect());
    let distance_m = median(landmarks().map(|it| seen(own, it).norm()).collect());
    let shift_m = (own.translation.vector - other.translation.vector).norm();
    Gap { angle_deg: angle_rad.to_degrees(), shift_share: shift_m / distance_m }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{DescriptorKind, LandmarkMap};

    fn earlier_lengths(starts: &[usize]) -> Vec<usize> {
        let mut directions = vec![[0, 0, 127]; 10];
        for &at in starts {
            directions[at] = START;
        }
        let map =
            LandmarkMap::new(DescriptorKind::Orb, vec![[0.0; 3]; 10], vec![0; 320], directions);
        let map = PreparedMap::new(map.unwrap());
        assert!(starts.iter().all(|&at| map.view_direction(at).is_none()));
        map.earlier().iter().map(PreparedMap::len).collect()
    }

    #[test]
    fn the_earlier_maps_are_the_hosted_one_and_the_latest_two() {
        assert_eq!(earlier_lengths(&[]), [0; 0]);
        assert_eq!(earlier_lengths(&[0]), [0; 0]);
        assert_eq!(earlier_lengths(&[4, 9]), [4, 9]);
        assert_eq!(earlier_lengths(&[2, 3, 5, 7, 8]), [2, 7, 8]);
    }
}
