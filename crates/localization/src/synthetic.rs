//! Makes a map and a photo's features with an exactly known pose, for tests and benchmarks.
//!
//! The descriptors are random and have no image behind them. Like real ones they vary along few
//! directions, and differ a little between the map and the photo.

use nalgebra::{Isometry3, Quaternion, UnitQuaternion, Vector3};

use crate::camera::Camera;
use crate::features::{DescriptorKind, FeatureError, Features, LandmarkMap};
use crate::random::Random;

/// Directions along which descriptors vary.
const FACTORS: usize = 24;

/// Where the landmarks are, seen from the camera.
#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Layout {
    /// All over the image, 1.5 to 10 m away.
    Room,
    /// On a plane 5 m ahead, turned about the vertical.
    Wall {
        /// 0 faces the camera.
        turn_deg: f64,
        /// The share of the image's width and height that the landmarks take, around its middle.
        extent: f64,
    },
    /// On one straight line.
    Line,
}

/// What to make.
#[derive(Clone, Debug)]
pub struct Recipe {
    /// Of the map and the photo.
    pub kind: DescriptorKind,
    /// The true camera.
    pub camera: Camera,
    /// Where the landmarks are.
    pub layout: Layout,
    /// Keypoint `i` has the descriptor of landmark `i`, for each `i` below this.
    pub landmarks: usize,
    /// How many of those keypoints, chosen at random, are at a wrong place.
    pub outliers: usize,
    /// Further keypoints that match nothing.
    pub clutter: usize,
    /// The standard deviation of a keypoint along each axis.
    pub noise_px: f64,
}

/// What was made.
#[derive(Clone, Debug)]
pub struct Scene {
    /// With view directions towards the camera.
    pub map: LandmarkMap,
    /// The photo's.
    pub features: Features,
    /// The truth.
    pub anchor_from_camera: Isometry3<f64>,
}

impl Recipe {
    /// A room of 500 RootSIFT landmarks with 1 pixel of noise, no outliers and no clutter.
    pub fn new(camera: Camera) -> Self {
        let (kind, layout) = (DescriptorKind::RootSift, Layout::Room);
        Self { kind, camera, layout, landmarks: 500, outliers: 0, clutter: 0, noise_px: 1.0 }
    }

    /// Different seeds give unrelated places.
    ///
    /// # Errors
    /// If there are no landmarks, or more landmarks or keypoints than a map or a photo may have.
    #[expect(clippy::cast_possible_truncation, reason = "maps and keypoints are single precision")]
    pub fn scene(&self, seed: u64) -> Result<Scene, FeatureError> {
        let random = &mut Random::new(Random::new(seed).next());
        let [w, x, y, z] = [0; 4].map(|_| random.normal());
        let rotation = UnitQuaternion::new_normalize(Quaternion::new(w, x, y, z));
        let centre = Vector3::from([0; 3].map(|_| random.normal()));
        let (mut positions, mut directions, mut keypoints) = (Vec::new(), Vec::new(), Vec::new());
        let mut outliers = self.outliers;
        for left in (1..=self.landmarks).rev() {
            let point = self.point(random);
            positions.push((rotation * point + centre).map(|at| at as f32).into());
            directions.push((rotation * point.normalize()).map(|at| (-127.0 * at) as i8).into());
            let wrong = random.below(left) < outliers;
            outliers -= usize::from(wrong);
            let seen = self.camera.project(&point).filter(|_| !wrong);
            let pixel = seen.unwrap_or_else(|| self.pixel(1.0, random));
            keypoints.push(pixel.map(|at| (at + self.noise_px * random.normal()) as f32));
        }
        keypoints.extend((0..self.clutter).map(|_| self.pixel(1.0, random).map(|at| at as f32)));
        let (mapped, seen) = descriptors(self.kind, self.landmarks, keypoints.len(), !seed);
        Ok(Scene {
            map: LandmarkMap::new(self.kind, positions, mapped, directions)?,
            features: Features::new(self.kind, keypoints, seen)?,
            anchor_from_camera: Isometry3::from_parts(centre.into(), rotation),
        })
    }

    fn pixel(&self, extent: f64, random: &mut Random) -> [f64; 2] {
        let sides = [self.camera.width(), self.camera.height()];
        sides.map(|side| f64::from(side) * (0.5 + extent * random.between(-0.5, 0.5)))
    }

    /// In the camera's frame.
    fn point(&self, random: &mut Random) -> Vector3<f64> {
        let mut ray = |extent: f64| {
            let ray = self.camera.unproject(self.pixel(extent, random)).unwrap_or(Vector3::z());
            ray / ray.z
        };
        match self.layout {
            Layout::Room => ray(1.0) * random.between(1.5, 10.0),
            Layout::Wall { turn_deg, extent } => {
                let ray = ray(extent);
                ray * 5.0 / (1.0 - ray.x * turn_deg.to_radians().tan()).max(0.1)
            }
            Layout::Line => {
                Vector3::new(0.0, 0.3, 5.0)
                    + Vector3::new(1.5, 0.5, 1.0) * random.between(-1.0, 1.0)
            }
        }
    }
}

/// The descriptors of `landmarks` landmarks and of `keypoints` keypoints. Those with the same
/// index are two views of one point.
pub fn descriptors(
    kind: DescriptorKind,
    landmarks: usize,
    keypoints: usize,
    seed: u64,
) -> (Vec<u8>, Vec<u8>) {
    let values = if kind == DescriptorKind::Orb { 256 } else { 128 };
    let basis = uniform(&mut Random::new(0), FACTORS * values);
    let (random, mut mapped, mut seen) = (&mut Random::new(seed), Vec::new(), Vec::new());
    for point in 0..landmarks.max(keypoints) {
        let mut signal = vec![0.0; values];
        let factors = basis.chunks_exact(values).zip(uniform(random, FACTORS)).zip(6_u8..);
        for ((direction, amount), rank) in factors {
            let amount = amount * 4.0 / f32::from(rank);
            signal.iter_mut().zip(direction).for_each(|(sum, value)| *sum += amount * value);
        }
        for (rows, count) in [(&mut mapped, landmarks), (&mut seen, keypoints)] {
            if point < count {
                let mut view = uniform(random, values);
                view.iter_mut().zip(&signal).for_each(|(at, signal)| *at = signal + 0.25 * *at);
                encode(kind, &view, rows);
            }
        }
    }
    (mapped, seen)
}

/// Between -1 and 1.
fn uniform(random: &mut Random, count: usize) -> Vec<f32> {
    let words: Vec<[u8; 8]> = (0..count.div_ceil(8)).map(|_| random.next().to_le_bytes()).collect();
    words.as_flattened()[..count].iter().map(|&byte| f32::from(byte) / 127.5 - 1.0).collect()
}

#[expect(clippy::cast_possible_truncation, clippy::cast_sign_loss, reason = "it saturates")]
fn encode(kind: DescriptorKind, view: &[f32], rows: &mut Vec<u8>) {
    match kind {
        DescriptorKind::RootSift => rows.extend(view.iter().map(|at| (38.0 + 48.0 * at) as u8)),
        DescriptorKind::Orb => rows.extend(
            view.chunks_exact(8)
                .map(|at| at.iter().fold(0, |byte, &at| byte << 1 | u8::from(at > 0.0))),
        ),
    }
}
