use nalgebra::Point3;

use super::*;
use crate::random::Random;
use crate::synthetic::descriptors;
use crate::{Camera, DescriptorKind, Features, Gravity, LandmarkMap, PreparedMap};

const LANDMARKS: usize = 1_500;
const KIND: DescriptorKind = DescriptorKind::RootSift;

/// Landmarks ahead of a walk along x. y is down, and the anchor is far behind the cameras.
struct Walk {
    map: PreparedMap,
    tracking_from_anchor: Isometry3<f64>,
    rays: Vec<Ray>,
    time_s: f64,
    random: Random,
}

#[expect(clippy::cast_possible_truncation, reason = "maps and keypoints are single precision")]
impl Walk {
    /// The map was made from 40 degrees higher up, so few matches are expected.
    fn new(seed: u64, depth_m: f64) -> Self {
        Self::mapped_from([0, -82, -97], seed, depth_m)
    }

    fn mapped_from(view: [i8; 3], seed: u64, depth_m: f64) -> Self {
        let mut random = Random::new(seed);
        let ranges = [(-3.0, 3.0), (-1.0, 1.0), (6.0, 6.0 + depth_m)];
        let points = (0..LANDMARKS).map(|_| ranges.map(|(a, b)| random.between(a, b) as f32));
        let rows = descriptors(KIND, LANDMARKS, 0, 0).0;
        let map = LandmarkMap::new(KIND, points.collect(), rows, vec![view; LANDMARKS]);
        let [shift, turn] = [0; 2].map(|_| Vector3::from_fn(|_, _| random.normal()));
        let (map, tracking_from_anchor) =
            (PreparedMap::new(map.unwrap()), Isometry3::new(shift, turn));
        Self { map, tracking_from_anchor, rays: Vec::new(), time_s: 0.0, random }
    }

    /// A frame with 40 matches, of which `right` are true ones among the landmarks that pass `shows`.
    /// Returns the error of a trusted pose in meters.
    fn see(&mut self, right: usize, shows: impl Fn(Vector3<f64>) -> bool) -> Option<f64> {
        self.time_s += 1.0;
        let camera: Camera = "PINHOLE 320 240 260 260 160 120".parse().unwrap();
        let pose = Isometry3::translation(1.5 * self.time_s.sin(), 0.0, 3.0);
        let (mut keypoints, mut matches) = (Vec::new(), Vec::new());
        while matches.len() < 40 {
            let (seen, other) = (self.random.below(LANDMARKS), self.random.below(LANDMARKS));
            let point = pose.inverse() * Point3::from(self.map.position(seen));
            let pixel = camera.project(&point.coords).unwrap();
            let is_right = matches.len() < right;
            if camera.contains(pixel) && (!is_right || shows(self.map.position(seen))) {
                let target = if is_right { seen } else { other };
                matches.push(Match { keypoint: keypoints.len(), target, ratio: 0.8 });
                keypoints.push(pixel.map(|at| (at + 0.5 * self.random.normal()) as f32));
            }
        }
        let features = Features::new(KIND, keypoints, descriptors(KIND, 40, 0, 0).0).unwrap();
        let gravity = Gravity::new([0.0, 1.0, 0.0]).ok();
        let query = Query::new(features, camera, 0.0, Gravity::new([0.01, 1.0, 0.0]).ok()).unwrap();
        let query = query.tracked(Some(self.tracking_from_anchor * pose));
        let candidate = Candidate { map: &self.map, gravity };
        let step = step(&query, candidate, &matches, None, &self.rays, self.time_s).unwrap();
        assert!(step.rays.len() <= RAYS_MAX);
        self.rays = step.rays;
        let found = step.trusted?;
        let error = found.anchor_from_camera.translation.vector - pose.translation.vector;
        assert!((0..3).all(|axis| error[axis].abs() < 4.0 * found.covariance[(axis, axis)].sqrt()));
        Some((pose * found.anchor_from_camera.inverse()).translation.vector.norm())
    }

    fn first_trusted(&mut self, frames: usize, right: usize) -> Option<f64> {
        (0..frames).find_map(|_| self.see(right, |_| true))
    }
}

#[test]
fn frames_of_six_true_matches_add_up_to_a_trusted_pose() {
    for seed in 0..20 {
        let mut walk = Walk::new(seed, 2.0);
        assert_eq!(walk.first_trusted(3, 6), None, "seed {seed}");
        assert!(walk.first_trusted(8, 6).unwrap() < 0.1, "seed {seed}");
    }
}

#[test]
fn from_where_the_map_was_made_the_newest_frame_needs_more_matches_and_the_rays_are_kept() {
    for seed in 0..5 {
        let mut walk = Walk::mapped_from([0, 0, -127], seed, 2.0);
        assert_eq!(walk.first_trusted(11, 6), None, "seed {seed}");
        assert!(PLACES_MIN < walk.rays.len(), "seed {seed}");
        assert!(walk.first_trusted(1, 35).unwrap() < 0.1, "seed {seed}");
    }
}

#[test]
fn a_plane_an_unrelated_room_and_one_object_are_never_trusted() {
    for seed in 0..5 {
        assert_eq!(Walk::new(seed, 0.05).first_trusted(20, 30), None, "seed {seed}");
        assert_eq!(Walk::new(seed, 2.0).first_trusted(60, 0), None, "seed {seed}");
        let mut walk = Walk::new(seed, 2.0);
        let object = |at: Vector3<f64>| at.x.abs() < 0.7 && at.z < 7.2;
        assert_eq!((0..20).find_map(|_| walk.see(30, object)), None, "seed {seed}");
        assert!(walk.first_trusted(2, 30).unwrap() < 0.1, "seed {seed}");
    }
}

#[test]
fn rays_from_before_a_jump_give_no_pose_of_the_old_tracking_frame() {
    for seed in 0..20 {
        let mut walk = Walk::new(seed, 2.0);
        assert_eq!(walk.first_trusted(3, 7), None);
        walk.tracking_from_anchor *= Isometry3::translation(0.3, 0.0, 0.0);
        assert!(walk.first_trusted(45, 7).unwrap() < 0.1, "seed {seed}");
    }
}

#[test]
fn old_future_and_invalid_rays_are_ignored() {
    let faults: [fn(&mut Ray); 7] = [
        |_| {},
        |ray| ray.time_s -= RAY_AGE_S_MAX,
        |ray| ray.time_s += 10.0,
        |ray| ray.time_s = f64::NAN,
        |ray| ray.landmark += LANDMARKS,
        |ray| ray.origin.x = f64::INFINITY,
        |ray| ray.direction = Vector3::zeros(),
    ];
    for (number, fault) in faults.into_iter().enumerate() {
        let mut walk = Walk::new(0, 2.0);
        assert_eq!(walk.first_trusted(1, 22), None);
        walk.rays = walk.rays.repeat(20);
        walk.rays.iter_mut().for_each(fault);
        assert_eq!(walk.first_trusted(1, 22).is_some(), number == 0, "fault {number}");
    }
}
