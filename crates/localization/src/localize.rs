//! Finds a camera's pose in one map, or says why there is none to believe.
//!
//! Match, search, refine, verify. Equal arguments and seed give an equal result.
//! `docs/internals/localization.md` gives the reasons for each test.

mod config;
mod rejection;
mod miss;
mod frame;
mod rivals;
mod mirror;
mod verify;
mod rank;
mod signatures;
mod search;
#[cfg(test)]
mod tests;

use nalgebra::{Isometry3, Matrix6, Rotation3, UnitQuaternion};

use crate::matching::Match;
use crate::pose::ransac::{self, Effort};
use crate::pose::refine::{self, Fit, Matrix9};
use crate::pose::{GravityPrior, Pair, Pose, Problem};
use crate::prepared_map::PreparedMap;
use crate::query::{Gravity, Query};
use crate::random::Random;
use crate::trust;
pub use config::LocalizeConfig;
pub use frame::{FrameFault, check_principal_point, check_tracked_frame};
pub use miss::Miss;
pub use rank::{CANDIDATES_MAX, Depth, MapSample, PRESELECTED_MIN, Votes};
pub use rejection::Rejection;
pub use search::{Candidate, Findings, Search};
pub use signatures::MapSignatures;

/// Any map gives a hundred matches that are only mutual, and ruling out a pose among them would take all
/// rounds. So only those that pass the ratio test add rounds, beyond this many for each needed inlier.
const MATCHES_COUNTED_FACTOR: usize = 5;
/// Two poses that are a repeat apart are turned against each other by less than this.
const REPEAT_ANGLE_DEG_MAX: f64 = 5.0;

/// Where a camera was.
#[derive(Clone, Debug, PartialEq)]
pub struct Localization {
    /// Takes points from the camera's frame (x right, y down, z forward) to the anchor's. Its
    /// translation is the camera's position in meters.
    pub anchor_from_camera: Isometry3<f64>,
    /// Of `[x, y, z, rx, ry, rz]`, all along the anchor's axes: the error of the position in
    /// meters, and the rotation vector in radians by which `true = exp(r) * estimated`.
    ///
    /// It includes the uncertainty of a guessed camera. It takes the inliers' errors as
    /// independent, so it does not include an error that the whole map shares.
    pub covariance: Matrix6<f64>,
    /// `(keypoint, landmark)` indexes, surest match first.
    pub inliers: Vec<(usize, usize)>,
    /// How many matches the inliers were chosen from.
    pub matches: usize,
    /// The root mean square of the inliers' distances from their projected landmarks.
    pub rms_error_px: f64,
    /// The refined [`Camera::focal_length_px`](crate::Camera::focal_length_px).
    pub focal_length_px: f64,
    /// The refined [`Camera::principal_point_px`](crate::Camera::principal_point_px). The pose
    /// holds for the camera with this principal point and that focal length.
    pub principal_point_px: [f64; 2],
}

/// Finds the pose of the query's camera in a map.
///
/// `gravity_in_map` is used if the query has gravity too.
///
/// # Errors
/// Why no pose can be believed.
pub fn localize(
    query: &Query,
    map: &PreparedMap,
    gravity_in_map: Option<Gravity>,
    config: &LocalizeConfig,
    seed: u64,
) -> Result<Localization, Rejection> {
    let attempt = Attempt::new(query, Candidate { map, gravity: gravity_in_map }, config, seed);
    attempt.run().map_err(|miss| miss.rejection)
}

/// [`localize`] with the default settings, which ends early if `should_stop` says so.
pub(crate) fn localize_until(
    query: &Query,
    candidate: Candidate<'_>,
    should_stop: &dyn Fn() -> bool,
) -> Result<Localization, Rejection> {
    let config = LocalizeConfig::default();
    let attempt = Attempt { should_stop, ..Attempt::new(query, candidate, &config, 0) };
    attempt.run().map_err(|miss| miss.rejection)
}

/// [`localize`] with matches that the caller made: surest first, at most one for each keypoint and
/// each landmark. A match whose keypoint or landmark does not exist is ignored.
///
/// # Errors
/// Why no pose can be believed. The descriptors are not used, so never [`Rejection::Mirrored`].
pub fn localize_matches(
    query: &Query,
    map: &PreparedMap,
    matches: &[Match],
    gravity_in_map: Option<Gravity>,
    config: &LocalizeConfig,
    seed: u64,
) -> Result<Localization, Rejection> {
    let exists = |m: &&Match| m.keypoint < query.features().len() && m.target < map.len();
    let matches: Vec<Match> = matches.iter().filter(exists).copied().collect();
    let attempt = Attempt::new(query, Candidate { map, gravity: gravity_in_map }, config, seed);
    attempt.solve(&matches, usize::MAX).map_err(|miss| miss.rejection)
}

/// One query in one map.
#[derive(Clone, Copy)]
struct Attempt<'a> {
    query: &'a Query,
    map: &'a PreparedMap,
    gravity_in_map: Option<Gravity>,
    config: &'a LocalizeConfig,
    seed: u64,
    should_stop: &'a dyn Fn() -> bool,
    /// The poses that are searched.
    admits: &'a dyn Fn(&Pose) -> bool,
    /// Whether ranking chose the map among many. It does not find a mirrored photo's map.
    is_ranked: bool,
}

impl<'a> Attempt<'a> {
    fn new(query: &'a Query, one: Candidate<'a>, config: &'a LocalizeConfig, seed: u64) -> Self {
        let Candidate { map, gravity: gravity_in_map } = one;
        Self {
            query,
            map,
            gravity_in_map,
            config,
            seed,
            should_stop: &|| false,
            admits: &|_| true,
            is_ranked: false,
        }
    }

    fn run(&self) -> Result<Localization, Miss> {
        self.run_with(&self.matches()?)
    }

    fn matches(&self) -> Result<Vec<Match>, Miss> {
        let (query, map) = (self.query.features().feature_kind(), self.map.feature_kind());
        if query != map {
            return Err(Miss::of_kinds(query, map));
        }
        let matches = self.map.index().matches_for_pose(self.query.index(), self.should_stop);
        Ok(matches.ok_or(Rejection::Stopped)?)
    }

    fn run_with(&self, matches: &[Match]) -> Result<Localization, Miss> {
        let counted = MATCHES_COUNTED_FACTOR.saturating_mul(self.config.inliers_min.max(4));
        let counted = counted.max(self.sure_count(matches));
        let solved = self.solve(matches, counted);
        if self.query.tracking_from_camera().is_none() {
            let found = solved?;
            mirror::check(self, matches, found.inliers.len())?;
            return Ok(found);
        }
        match &solved {
            Ok(found) if mirror::TRACKED_INLIERS_MAX <= found.inliers.len() => {}
            Ok(found) => mirror::check(self, matches, found.inliers.len())?,
            Err(miss) if self.is_ranked && miss.rejection.inliers() < self.config.inliers_min => {}
            Err(miss) => mirror::check(self, matches, miss.rejection.inliers())?,
        }
        self.prefer_anchor_in_view(solved, matches, counted)
    }

    /// The matches that pass the ratio test.
    fn sure_count(&self, matches: &[Match]) -> usize {
        matches.iter().filter(|m| m.ratio < self.map.feature_kind().ratio_max()).count()
    }

    /// On a repeating pattern that is seen from aside, a copy can fit as well as the hosted place, or
    /// better. So this searches again among the poses that have the anchor in view. Such a pose needs
    /// half the inliers: on a facade that only partly repeats, the first pose is the right one.
    fn prefer_anchor_in_view(
        &self,
        solved: Result<Localization, Miss>,
        matches: &[Match],
        pairs_counted_max: usize,
    ) -> Result<Localization, Miss> {
        let inliers = match &solved {
            Ok(found) if !trust::is_in_view(self.query, self.map, found) => found.inliers.len(),
            Err(Miss {
                rejection: Rejection::Ambiguous { inliers, angle_deg, .. },
                fault: None,
                ..
            }) if *angle_deg < REPEAT_ANGLE_DEG_MAX => *inliers,
            Ok(_) | Err(_) => return solved,
        };
        let (camera, target) = (self.query.camera(), trust::target(self.map));
        let admits = |pose: &Pose| {
            pose.project(camera, &target).is_some_and(|pixel| trust::is_central(camera, pixel))
        };
        let again = Attempt { admits: &admits, ..*self }.solve(matches, pairs_counted_max);
        let is_better = |found: &Localization| {
            inliers <= 2 * found.inliers.len() && trust::is_in_view(self.query, self.map, found)
        };
        again.ok().filter(is_better).map_or(solved, Ok)
    }

    fn solve(&self, matches: &[Match], pairs_counted_max: usize) -> Result<Localization, Miss> {
        let needed = self.config.inliers_min;
        if matches.len() < needed {
            let keypoints = self.query.features().len();
            let matches = matches.len();
            return Err(Rejection::TooFewMatches { keypoints, matches, needed }.into());
        }
        let (problem, mut random) = (self.problem(matches), Random::new(self.seed));
        let found = ransac::search(
            &problem,
            Effort { pairs_counted_max, ..self.effort(needed) },
            &mut random,
        );
        let found = found.map_err(Rejection::from)?;
        let fit = found.best.map(|pose| refine::polish_with_restarts(&problem, pose));
        let fit = verify::check_support(&problem, fit, found.contrary, needed)?;
        let fit = rivals::best_of_other_matches(self, &problem, fit, &mut random)?;
        let is_tracked = self.query.tracking_from_camera().is_some();
        frame::check_gravity(&problem, &fit, self.gravity_limit_share())?;
        verify::check_view_directions(self.map, matches, &fit)
            .map_err(|rejection| Miss::from_behind(rejection, is_tracked))?;
        let covariance = verify::check_precision(&problem, &fit, self.config)?;
        rivals::check_planar_twin(&problem, &fit)?;
        rivals::check_turned_pose(self, &problem, &fit, &mut random)?;
        frame::check_free_tilt(&problem, &fit, self.gravity_limit_share())?;
        if is_tracked {
            frame::check_focal_length(&problem, &fit)?;
        }
        verify::check_coverage(self, &problem, &fit)?;
        Ok(describe(&problem, matches, &fit, &covariance))
    }

    fn gravity_limit_share(&self) -> f64 {
        self.query.tracking_from_camera().map_or(1.0, |_| frame::TRACKED_GRAVITY_SHARE)
    }

    fn problem(&self, matches: &[Match]) -> Problem<'_> {
        let (camera, keypoints) = (self.query.camera(), self.query.features().keypoints());
        let pair = |m: &Match| Pair {
            pixel: keypoints[m.keypoint].map(f64::from),
            point: self.map.position(m.target),
        };
        let gravity = self.query.gravity().zip(self.gravity_in_map);
        let limit_rad = self.config.gravity_error_deg_max.to_radians();
        Problem {
            camera,
            pairs: matches.iter().map(pair).collect(),
            threshold_px: self.config.threshold_px(camera),
            focal_sigma: self.query.focal_sigma(),
            gravity: gravity.map(|(in_camera, in_map)| GravityPrior {
                in_camera: in_camera.down(),
                in_map: in_map.down(),
                cosine_min: limit_rad.cos(),
                sigma_rad: frame::GRAVITY_SIGMA_SHARE * self.gravity_limit_share() * limit_rad,
            }),
        }
    }

    fn effort(&self, inliers_min: usize) -> Effort<'_> {
        let &LocalizeConfig { confidence, rounds_max, .. } = self.config;
        Effort {
            inliers_min,
            pairs_counted_max: usize::MAX,
            confidence,
            rounds_max,
            admits: self.admits,
            should_stop: self.should_stop,
        }
    }
}

fn describe(
    problem: &Problem<'_>,
    matches: &[Match],
    fit: &Fit,
    covariance: &Matrix9,
) -> Localization {
    let Fit { pose, inliers, .. } = fit;
    let rotation = Rotation3::from_matrix_unchecked(pose.camera_from_anchor.transpose());
    let mut rotation = UnitQuaternion::from_rotation_matrix(&rotation);
    rotation.renormalize();
    let squares: f64 = inliers.iter().map(|&at| problem.squared_residual(pose, at)).sum();
    let given_px = problem.camera.principal_point_px();
    Localization {
        anchor_from_camera: Isometry3::from_parts(pose.centre.into(), rotation),
        covariance: Matrix6::from_fn(|a, b| (covariance[(a, b)] + covariance[(b, a)]) / 2.0),
        inliers: inliers.iter().map(|&at| (matches[at].keypoint, matches[at].target)).collect(),
        matches: matches.len(),
        rms_error_px: (squares / inliers.len() as f64).sqrt(),
        focal_length_px: pose.focal_scale * problem.camera.focal_length_px(),
        principal_point_px: [0, 1].map(|axis| given_px[axis] + pose.principal_shift_px[axis]),
    }
}
