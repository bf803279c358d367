use super::*;
use crate::numbers::to_u8;
use crate::scene::Scene;

const KINDS: [DescriptorKind; 2] = [DescriptorKind::RootSift, DescriptorKind::Orb];

fn features(photo: &Photo, kind: DescriptorKind, keypoints_max: usize) -> Features {
    extract(photo, &ExtractConfig { kind, keypoints_max }).unwrap()
}

/// `level` is given the centre of a pixel.
fn painted(width: u32, height: u32, level: impl Fn(f64, f64) -> f64) -> Photo {
    let pixel = |i: u32| [to_u8(level(f64::from(i % width) + 0.5, f64::from(i / width) + 0.5)); 3];
    Photo::from_rgb(width, height, (0..width * height).flat_map(pixel).collect()).unwrap()
}

#[test]
fn blobs_are_found_at_their_stored_position_strongest_first() {
    // Doubled, enlarged a little, and shrunk.
    for (width, height, sigma) in [(200, 60, 3.0), (1000, 60, 3.0), (4000, 160, 8.0)] {
        let centres = [0.8, 0.2].map(|share| [share * f64::from(width) + 0.3, 4.0 * sigma + 15.6]);
        let photo = painted(width, height, |x, y| {
            let blob = |[u, v]: [f64; 2]| (-(f64::hypot(x - u, y - v) / sigma).powi(2) / 2.0).exp();
            30.0 + 200.0 * blob(centres[0]) + 100.0 * blob(centres[1])
        });
        let found = features(&photo, DescriptorKind::RootSift, 100);
        let off =
            |at: &[f32; 2], [u, v]: [f64; 2]| (f64::from(at[0]) - u).hypot(f64::from(at[1]) - v);
        assert!(off(&found.keypoints()[0], centres[0]) < 0.04 * sigma, "{:?}", found.keypoints());
        assert!(found.keypoints().iter().any(|at| off(at, centres[1]) < 0.04 * sigma), "{width}");
    }
}

#[test]
fn shrinking_leaves_no_trace_of_a_pattern_that_is_too_fine() {
    let photo = painted(4000, 160, |x, y| 128.0 + 100.0 * (2.6 * x).sin() * (2.4 * y).sin());
    let grey = Image::new(ImageSize { width: 4000, height: 160 }, photo.grey()).unwrap();
    let small = resample(&grey, SIFT_SIDE_PX).unwrap();
    let inside = &small.as_slice()[32 * SIFT_SIDE_PX..][8..SIFT_SIDE_PX - 8];
    assert!(inside.iter().all(|level| level.abs_diff(128) <= 2));
}

/// A shift of the keypoints would show twice as large between a photo and its half turn.
#[test]
fn orb_keypoints_of_every_level_have_no_shift() {
    let camera = Scene::camera().scaled(240, 180).unwrap();
    let photo = Scene::new(1).render(&camera, &Scene::query_poses()[0]).unwrap();
    let turned = photo.rgb().as_chunks::<3>().0.iter().rev().flatten().copied().collect();
    let turned = Photo::from_rgb(240, 180, turned).unwrap();
    let [a, b] = [&photo, &turned].map(|photo| features(photo, DescriptorKind::Orb, 500));
    let mut shifts = Vec::new();
    for (index, at) in a.keypoints().iter().enumerate() {
        let bits = |other: &usize| -> u32 {
            a.descriptor(index)
                .iter()
                .zip(b.descriptor(*other))
                .map(|(x, y)| (x ^ y).count_ones())
                .sum()
        };
        if let Some(other) = (0..b.len()).min_by_key(bits).filter(|other| bits(other) < 10) {
            let other = b.keypoints()[other];
            shifts.push(f64::from((at[0] + other[0] - 240.0).hypot(at[1] + other[1] - 180.0)));
        }
    }
    assert!(shifts.len() > 100 && a.len() <= 500, "{} of {}", shifts.len(), a.len());
    assert!(crate::numbers::quantile(shifts, 0.8).unwrap() < 0.05);
}

#[test]
fn tiny_thin_and_blank_photos_have_no_features() {
    let busy = |x: f64, y: f64| 128.0 + 120.0 * (x * y / 9.0).sin();
    for kind in KINDS {
        for (width, height) in [(1, 1), (2, 3), (47, 47), (20_000, 1), (1, 900), (20, 3000)] {
            assert!(features(&painted(width, height, busy), kind, 4000).is_empty());
        }
        assert!(features(&painted(100, 80, |_, _| 200.0), kind, 4000).is_empty());
        for keypoints_max in [0, 1, 5] {
            assert!(features(&painted(48, 130, busy), kind, keypoints_max).len() <= keypoints_max);
        }
    }
}
