//! Compares each vectorized loop with a plain one in double precision, with and without AVX2.

use std::f64::consts::TAU;

use fearless_simd::Level;
// Only on x86-64 does `with_simd!` call a method of these traits.
#[cfg(target_arch = "x86_64")]
use fearless_simd::prelude::*;

use crate::numbers::Random;
use crate::sift::describe::Scratch;
use crate::sift::detect::{self, Extremum};
use crate::sift::pyramid::{self, Plane};
use crate::sift::{GrayImage, LAYERS, extract, scale_space};
use crate::simd::with_simd;
use crate::synthetic::{Wall, camera, orbit};

fn levels() -> [Level; 2] {
    [Level::new(), Level::baseline()]
}

fn noise(width: usize, height: usize) -> Vec<u8> {
    let mut random = Random(7);
    (0..width * height).map(|_| random.between(0.0, 256.0) as u8).collect()
}

fn pixels(plane: &Plane, border: usize) -> impl Iterator<Item = (usize, usize)> {
    let columns = border..plane.width - border;
    (border..plane.height - border).flat_map(move |y| columns.clone().map(move |x| (x, y)))
}

/// Calls `check` for each extremum of a wall, those at the edges included.
fn for_each_extremum(mut check: impl FnMut(&mut Scratch, &Plane, &Extremum)) {
    let levels = Wall::new(1).render(&camera(101, 75), &orbit(0.0, 2.0));
    let (planes, extrema) = scale_space(Level::new(), GrayImage::new(101, 75, &levels).unwrap());
    assert!(extrema.len() > 50);
    let mut scratch = Scratch::new(Level::new());
    for extremum in &extrema {
        check(&mut scratch, &planes[extremum.octave][extremum.layer - 1], extremum);
    }
}

/// Each pixel of a square: its offset, its magnitude under a Gaussian, and its angle in turns.
fn gradients(plane: &Plane, at: [usize; 2], radius: f64, sigma: f64) -> Vec<([f64; 2], f64, f64)> {
    let gradient = |(x, y): (usize, usize)| {
        let [dx, dy] = [x as f64 - at[0] as f64, y as f64 - at[1] as f64];
        (dx.abs().max(dy.abs()) <= radius.round()).then(|| {
            let across = f64::from(plane.at(x + 1, y) - plane.at(x - 1, y));
            let up = f64::from(plane.at(x, y - 1) - plane.at(x, y + 1));
            let weight = (-0.5 * (dx * dx + dy * dy) / (sigma * sigma)).exp();
            ([dx, dy], weight * across.hypot(up), (up.atan2(across) / TAU).rem_euclid(1.0))
        })
    };
    pixels(plane, 1).filter_map(gradient).collect()
}

#[test]
fn enlarging_equals_bilinear_sampling() {
    let given = noise(37, 20);
    for factor in [2.0, 1.6, 1.0] {
        let plane = Plane::enlarged(GrayImage::new(37, 20, &given).unwrap(), factor);
        let share = |at: usize, of: usize, pixel: usize, side: usize| {
            let place = (at as f64 + 0.5) * side as f64 / of as f64 - 0.5;
            (1.0 - (place.clamp(0.0, side as f64 - 1.0) - pixel as f64).abs()).max(0.0)
        };
        for (x, y) in pixels(&plane, 0) {
            let weight =
                |at| share(x, plane.width, at % 37, 37) * share(y, plane.height, at / 37, 20);
            let expected: f64 = (0..given.len()).map(|at| weight(at) * f64::from(given[at])).sum();
            assert!((f64::from(plane.at(x, y)) - expected).abs() < 0.01, "{factor}: {x}, {y}");
        }
    }
}

#[test]
fn the_blur_equals_a_plain_convolution() {
    // Sizes around a tile and a band, and one that is smaller than the kernel.
    for (width, height, sigma) in [(64, 16, 1.2), (65, 33, 3.09), (127, 17, 2.0), (12, 12, 3.09)] {
        let given = noise(width, height);
        let plane = Plane::enlarged(GrayImage::new(width, height, &given).unwrap(), 1.0);
        let radius = (f64::round(4.0 * sigma) as isize).min(height as isize - 1);
        let bell = |offset: isize| (-0.5 * (offset as f64 / sigma).powi(2)).exp();
        let total: f64 = (-radius..=radius).map(bell).sum();
        let taps = |at: usize, side: usize| {
            let mirrored = move |to: isize| (side - 1) - (side - 1).abs_diff(to.unsigned_abs());
            (-radius..=radius).map(move |by| (mirrored(at as isize + by), bell(by) / total))
        };
        for level in levels() {
            let blurred = plane.blurred(level, sigma as f32);
            for (x, y) in pixels(&plane, 0) {
                let along = |y| {
                    taps(x, width).map(|(x, w)| w * f64::from(given[y * width + x])).sum::<f64>()
                };
                let expected: f64 = taps(y, height).map(|(y, weight)| weight * along(y)).sum();
                let error = f64::from(blurred.at(x, y)) - expected;
                assert!(error.abs() < 1e-3, "{width} x {height} at {x}, {y}: {error}");
            }
        }
    }
}

#[test]
fn peaks_are_the_pixels_that_are_extreme_among_26_neighbors() {
    let given = Wall::new(3).render(&camera(103, 90), &orbit(0.0, 2.0));
    let first = pyramid::base(Level::new(), GrayImage::new(103, 90, &given).unwrap());
    let octave = pyramid::octave(Level::new(), first);
    let value = |layer: usize, x, y| octave[layer + 1].at(x, y) - octave[layer].at(x, y);
    let is_peak = |&(y, layer, x): &(usize, usize, usize)| {
        let here = value(layer, x, y);
        let mut around =
            (0..27).map(|at| value(layer + at / 9 - 1, x + at % 3 - 1, y + at / 3 % 3 - 1));
        here.abs() >= 0.85 && around.all(|other| other * here.signum() <= here.abs())
    };
    let all = pixels(&octave[0], 5).flat_map(|(x, y)| (1..=LAYERS).map(move |layer| (y, layer, x)));
    let mut expected = Vec::from_iter(all.filter(is_peak));
    expected.sort_unstable();
    assert!(expected.len() > 30, "{}", expected.len());
    for level in levels() {
        let (mut found, mut peaks) = (Vec::new(), Vec::new());
        for y in 5..octave[0].height - 5 {
            with_simd!(level, simd => detect::find_peaks(simd, &octave, y, &mut peaks));
            found.extend(peaks.drain(..).map(|(layer, x)| (y, layer, x)));
        }
        found.sort_unstable();
        assert_eq!(found, expected);
    }
}

#[test]
fn orientations_are_the_peaks_of_a_plain_histogram() {
    for_each_extremum(|scratch, plane, extremum| {
        let (sigma, mut raw) = (f64::from(extremum.sigma), [0.0; 36]);
        for (_, magnitude, angle) in gradients(plane, extremum.pixel, 4.5 * sigma, 1.5 * sigma) {
            raw[(36.0 * angle).round() as usize % 36] += magnitude;
        }
        let smooth = |bin: usize| -> f64 {
            let taps = [1.0, 4.0, 6.0, 4.0, 1.0].into_iter().enumerate();
            taps.map(|(at, weight)| weight * raw[(bin + 34 + at) % 36]).sum()
        };
        let least = 0.8 * (0..36).map(smooth).fold(0.0, f64::max);
        let expected = Vec::from_iter((0..36).filter_map(|bin| {
            let [left, here, right] = [bin + 35, bin, bin + 1].map(smooth);
            let shift = 0.5 * (left - right) / (left - 2.0 * here + right);
            (here > left.max(right) && here >= least).then_some((bin as f64 + shift) / 36.0)
        }));
        let found = scratch.orientations(plane, extremum);
        assert_eq!(found.len(), expected.len());
        for (found, expected) in found.into_iter().zip(expected) {
            // The fast angle puts a pixel into the next bin now and then.
            let error_deg = 360.0 * (f64::from(found) - expected.rem_euclid(1.0));
            assert!(error_deg.abs() < 0.5, "{:?}: {error_deg}", extremum.pixel);
        }
    });
}

#[test]
fn a_descriptor_equals_a_plain_histogram() {
    // Windows along the axes have edges that no row crosses.
    let mut turns = [0.0, 0.25, 0.5, 0.75, 0.125, 0.03, 0.41, 0.62, 0.999_99].into_iter().cycle();
    for_each_extremum(|scratch, plane, extremum| {
        let (turn, cell_px) = (turns.next().unwrap(), 3.0 * f64::from(extremum.sigma));
        let ((sin, cos), mut bins) = (f64::sin_cos(turn * TAU), [0.0; 128]);
        let share = |distance: f64| (1.0 - distance.abs()).max(0.0);
        for ([dx, dy], magnitude, angle) in
            gradients(plane, extremum.pixel, 4.0 * cell_px, 2.0 * cell_px)
        {
            let [row, column] =
                [dx * sin + dy * cos, dx * cos - dy * sin].map(|px| px / cell_px + 1.5);
            for (at, bin) in bins.iter_mut().enumerate() {
                let direction =
                    (8.0 * (angle - turn) - (at % 8) as f64 + 4.0).rem_euclid(8.0) - 4.0;
                let of_cell = share(row - (at / 32) as f64) * share(column - (at / 8 % 4) as f64);
                *bin += magnitude * of_cell * share(direction);
            }
        }
        let most = 0.2 * bins.iter().map(|bin| bin * bin).sum::<f64>().sqrt();
        let found = scratch.descriptor(plane, extremum, turn as f32);
        for (found, expected) in found.into_iter().zip(bins) {
            let error = (f64::from(found) - expected.min(most)) / most;
            assert!(error.abs() < 1e-4, "{:?} at {turn}: {error}", extremum.pixel);
        }
    });
}

#[test]
fn the_features_do_not_depend_on_the_processor_or_on_how_many_are_kept() {
    let levels = Wall::new(2).render(&camera(203, 150), &orbit(0.0, 2.0));
    let image = GrayImage::new(203, 150, &levels).unwrap();
    let (keypoints, descriptors) = extract(Level::new(), image, usize::MAX);
    assert_eq!(
        extract(Level::baseline(), image, usize::MAX),
        (keypoints.clone(), descriptors.clone())
    );
    assert_eq!(
        extract(Level::new(), image, 99),
        (keypoints[..99].to_vec(), descriptors[..99].to_vec())
    );
}
