//! Finds poses that are those of another moment than their images.
//!
//! Each view gets the pose that lies a share of a step earlier or later on the path through all of them. Motion
//! between the views is unknown, so a lag shows only if the speed changes from view to view.

use nalgebra::Isometry3;

use crate::numbers::median;
use crate::pairs::{NOISE_PX_MIN, Pair};
use crate::view::View;

/// The shifts that are tried, to each side and in steps between views.
const SHIFTS: [f64; 8] = [0.2, 0.35, 0.5, 0.75, 1.0, 1.5, 2.0, 3.0];
/// A shift must leave at most this share of the median error.
const ERROR_SHARE_LEFT_MAX: f64 = 0.5;
/// With fewer, a shift leaves too few views that have a pose.
const VIEWS_MIN: usize = 8;

/// By how many views the poses are behind the images, if they fit far better that way; negative if they are
/// ahead. The views must be in the order of time.
pub fn pose_lag(views: &[View]) -> Option<f64> {
    if views.len() < VIEWS_MIN {
        return None;
    }
    let pairs = Vec::from_iter((1..views.len()).map(|at| Pair::probe(views, [at - 1, at])));
    let (given, mut views) = (Vec::from_iter(views.iter().map(|view| view.pose)), views.to_vec());
    let mut error_px = |shift: f64| {
        let poses = Vec::from_iter((0..given.len()).map(|at| pose_at(&given, at as f64 + shift)));
        views.iter_mut().zip(&poses).for_each(|(view, pose)| view.pose = pose.unwrap_or(view.pose));
        let posed = pairs.iter().filter(|pair| pair.photos.iter().all(|&at| poses[at].is_some()));
        // The more distinct half of a pair's matches has few wrong ones.
        let fits = posed.flat_map(|pair| pair.fits(&views).take(pair.matches.len() / 2));
        median(fits.map(|fit| fit.error_px).collect()).unwrap_or(f64::INFINITY).max(NOISE_PX_MIN)
    };
    let limit_px = ERROR_SHARE_LEFT_MAX * error_px(0.0);
    let tried =
        SHIFTS.iter().flat_map(|shift| [*shift, -shift]).map(|shift| (error_px(shift), shift));
    tried.min_by(|a, b| a.0.total_cmp(&b.0)).filter(|best| best.0 < limit_px).map(|best| best.1)
}

/// The pose between two of the path's; `None` outside it.
#[expect(
    clippy::cast_possible_truncation,
    clippy::cast_sign_loss,
    reason = "an index, not negative"
)]
fn pose_at(path: &[Isometry3<f64>], at: f64) -> Option<Isometry3<f64>> {
    let before = path.get(at as usize).filter(|_| 0.0 <= at)?;
    before.try_lerp_slerp(path.get(at.ceil() as usize)?, at.fract(), 1e-12).or(Some(*before))
}
