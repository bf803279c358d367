//! The numbers of localization that a caller may change.

use crate::camera::Camera;

/// Lengths are relative to the image or to the distance of the landmarks, so the defaults hold at
/// any resolution and for an object as for a street.
#[derive(Clone, Debug, PartialEq)]
pub struct LocalizeConfig {
    /// An inlier's residual, at most, in an image with a diagonal of up to 1,600 pixels. In a
    /// larger image it grows with the diagonal.
    pub residual_px_max: f64,
    /// Inliers at separate places of the image, at least.
    pub inliers_min: usize,
    /// The wanted probability that the search draws a sample without outliers. Below 1.
    pub confidence: f64,
    /// Samples of one search, at most.
    pub rounds_max: usize,
    /// How far a pose may turn the map's gravity from the query's. Half of it for a tracked frame.
    pub gravity_error_deg_max: f64,
    /// The standard deviation of the orientation, at most.
    pub rotation_sigma_deg_max: f64,
    /// The standard deviation of the position over the inliers' median distance, at most.
    pub position_sigma_share_max: f64,
    /// Of the parts of the image in which the pose predicts inliers, the share that must have one.
    pub coverage_min: f64,
    /// Maps that a [`Search`](crate::Search) tries without ranking them, and misses after which it ends.
    pub maps_max: usize,
}

impl Default for LocalizeConfig {
    fn default() -> Self {
        Self {
            residual_px_max: 4.0,
            inliers_min: 12,
            confidence: 0.9999,
            rounds_max: 10_000,
            gravity_error_deg_max: 10.0,
            rotation_sigma_deg_max: 3.0,
            position_sigma_share_max: 0.1,
            coverage_min: 0.4,
            maps_max: 8,
        }
    }
}

impl LocalizeConfig {
    /// An inlier's residual in this camera's image, at most.
    pub fn threshold_px(&self, camera: &Camera) -> f64 {
        let diagonal = f64::from(camera.width()).hypot(f64::from(camera.height()));
        self.residual_px_max * (diagonal / 1600.0).max(1.0)
    }
}
