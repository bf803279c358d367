//! Synthetic scenes with exact truth.

mod accuracy;
mod refusal;
mod many_maps;
mod signatures;
mod input;
mod frames;
mod trust;
mod aliked;

use nalgebra::{Vector3, Vector6};

use super::*;
use crate::synthetic::{Layout, Recipe, Scene};
use crate::{Camera, DescriptorKind, Features, LandmarkMap};

fn camera(focal_px: f64) -> Camera {
    format!("SIMPLE_PINHOLE 1280 960 {focal_px} 640 480").parse().unwrap()
}

fn room(inliers: usize, outliers: usize) -> Recipe {
    Recipe { landmarks: inliers + outliers, outliers, ..Recipe::new(camera(1000.0)) }
}

fn wall(inliers: usize, turn_deg: f64, extent: f64) -> Recipe {
    Recipe { layout: Layout::Wall { turn_deg, extent }, ..room(inliers, 0) }
}

/// A scene in parts that a test may change.
struct Case {
    kind: DescriptorKind,
    camera: Camera,
    focal_sigma: f64,
    /// In the camera's frame and in the map's.
    gravity: Option<(Vector3<f64>, Vector3<f64>)>,
    keypoints: Vec<[f32; 2]>,
    seen: Vec<u8>,
    positions: Vec<[f32; 3]>,
    mapped: Vec<u8>,
    directions: Vec<[i8; 3]>,
    truth: Isometry3<f64>,
}

impl Case {
    fn new(recipe: &Recipe, seed: u64) -> Self {
        let Scene { map, features, anchor_from_camera } = recipe.scene(seed).unwrap();
        Self {
            kind: recipe.kind,
            camera: recipe.camera.clone(),
            focal_sigma: 0.0,
            gravity: None,
            keypoints: features.keypoints().to_vec(),
            seen: features.descriptors().to_vec(),
            positions: map.positions().to_vec(),
            mapped: map.descriptors().to_vec(),
            directions: map.view_directions().to_vec(),
            truth: anchor_from_camera,
        }
    }

    /// Adds another scene's keypoints and landmarks, which agree on another pose.
    fn with(mut self, other: Self) -> Self {
        self.keypoints.extend(other.keypoints);
        self.seen.extend(other.seen);
        self.positions.extend(other.positions);
        self.mapped.extend(other.mapped);
        self.directions.extend(other.directions);
        self
    }

    fn query(&self) -> Query {
        let features = Features::new(self.kind, self.keypoints.clone(), self.seen.clone()).unwrap();
        let gravity = self.gravity.map(|(down, _)| Gravity::new(down.into()).unwrap());
        Query::new(features, self.camera.clone(), self.focal_sigma, gravity).unwrap()
    }

    fn map(&self) -> PreparedMap {
        let (positions, directions) = (self.positions.clone(), self.directions.clone());
        let map = LandmarkMap::new(self.kind, positions, self.mapped.clone(), directions);
        PreparedMap::new(map.unwrap())
    }

    fn run(&self) -> Result<Localization, Rejection> {
        let gravity = self.gravity.map(|(_, down)| Gravity::new(down.into()).unwrap());
        localize(&self.query(), &self.map(), gravity, &LocalizeConfig::default(), 7)
    }

    /// In the order and frame of the covariance.
    fn error(&self, found: &Localization) -> Vector6<f64> {
        let estimate = found.anchor_from_camera;
        let shift = self.truth.translation.vector - estimate.translation.vector;
        let turn = (self.truth.rotation * estimate.rotation.inverse()).scaled_axis();
        Vector6::new(shift.x, shift.y, shift.z, turn.x, turn.y, turn.z)
    }

    #[track_caller]
    fn check_found(&self, within_m: f64) -> Localization {
        let found = self.run().unwrap();
        let error = self.error(&found);
        assert!(error.xyz().norm() < within_m, "{error:?}");
        assert!(error[3].hypot(error[4]).hypot(error[5]) < 1_f64.to_radians(), "{error:?}");
        found
    }
}
