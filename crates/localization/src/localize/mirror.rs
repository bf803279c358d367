//! Finds out whether a photo is mirrored, or has its rows in reverse order.
//!
//! Reversed rows are a mirror image that is turned by 180 degrees, and RootSIFT does not see the turn.
//! Other descriptors cannot be mirrored.

use super::rivals::RIVAL_CONFIDENCE;
use super::{Attempt, FrameFault, Miss, Rejection, verify};
use crate::feature_kind::FeatureKind;
use crate::matching::{DescriptorIndex, Match};
use crate::pose::ransac::{self, Effort};
use crate::pose::{Problem, refine};
use crate::random::Random;

/// Keypoints whose mirror images are tried before all are.
const SAMPLE: usize = 256;
/// A tracked frame with more inliers is taken to be the right way round.
pub(super) const TRACKED_INLIERS_MAX: usize = 100;
/// Inliers that its mirror image needs. A symmetric facade gives a correct frame's about 30.
const TRACKED_MIRRORED_MIN: usize = 40;

/// The mirror image of a symmetric facade is a plausible photo of its other half. It is told by
/// fitting the map worse than its own mirror image does.
///
/// `matches` and `inliers` are those of the photo as it is.
pub(super) fn check(attempt: &Attempt<'_>, matches: &[Match], inliers: usize) -> Result<(), Miss> {
    if attempt.map.feature_kind() != FeatureKind::RootSift {
        return Ok(());
    }
    let is_tracked = attempt.query.tracking_from_camera().is_some();
    let needed = if is_tracked { (3 * inliers).max(TRACKED_MIRRORED_MIN) } else { inliers * 3 / 2 };
    let matches = mirrored_matches(attempt, matches, is_tracked)?;
    let mut problem = Problem { gravity: None, ..attempt.problem(&matches) };
    let axis = problem.camera.principal_point_px()[0];
    problem.pairs.iter_mut().for_each(|pair| pair.pixel[0] = 2.0 * axis - pair.pixel[0]);
    let effort = Effort { confidence: RIVAL_CONFIDENCE, ..attempt.effort(needed) };
    let found = ransac::search(&problem, effort, &mut Random::new(attempt.seed));
    let best = found.map_err(Rejection::from)?.best;
    let Some(fit) = best.map(|pose| refine::polish(&problem, pose)) else { return Ok(()) };
    if fit.inliers.len() >= needed
        && verify::support(&problem, &fit) >= verify::beyond_chance(&problem, &fit)
        && verify::check_view_directions(attempt.map, &matches, &fit).is_ok()
    {
        let rejection = Rejection::Mirrored { inliers, mirrored_inliers: fit.inliers.len() };
        return Err(Miss::new(rejection, is_tracked.then_some(FrameFault::Mirrored)));
    }
    Ok(())
}

/// The matches of the flipped photo. None if a sample shows that flipping gains nothing.
fn mirrored_matches(
    attempt: &Attempt<'_>,
    unflipped: &[Match],
    is_tracked: bool,
) -> Result<Vec<Match>, Rejection> {
    let (keypoints, index) = (attempt.query.descriptors(), attempt.map.index());
    let every = |step: usize| {
        let probes = keypoints.select((0..keypoints.len()).step_by(step)).mirrored();
        let probes = DescriptorIndex::of(probes);
        index.matches_for_pose(&probes, attempt.should_stop).ok_or(Rejection::Stopped)
    };
    let step = (keypoints.len() / SAMPLE).max(1);
    let sample = every(step)?;
    let may_gain = if is_tracked {
        // Every miss of a phone pays for this test, and unrelated images have as many matches either way.
        (TRACKED_MIRRORED_MIN / 2).max(2 * attempt.sure_count(unflipped))
            <= attempt.sure_count(&sample) * step
    } else {
        // Half leaves room for the sampling error.
        unflipped.len() <= 2 * sample.len() * step
    };
    if may_gain { every(1) } else { Ok(Vec::new()) }
}
