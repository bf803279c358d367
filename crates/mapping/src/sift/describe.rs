//! The orientations and the descriptor of an extremum: histograms of the gradients around it.
//!
//! Angles are in turns, counterclockwise as the image is displayed.

use std::f32::consts::{SQRT_2, TAU};

use super::detect::Extremum;
use super::pyramid::Plane;
use super::vectorized;

const ORIENTATION_BINS: usize = 36;
/// A second peak of this height gives a keypoint of its own.
const PEAK_SHARE_MIN: f32 = 0.8;
/// A descriptor has `CELLS` x `CELLS` cells of `DIRECTIONS` bins.
const CELLS: usize = 4;
const DIRECTIONS: usize = 8;
/// No bin counts for more than this share of the descriptor's length.
const BIN_SHARE_MAX: f32 = 0.2;

/// The gradients around one extremum. Kept between keypoints to save allocations.
#[derive(Default)]
pub(super) struct Scratch {
    /// The weight at each offset from `-radius` to `radius`.
    bell: Vec<f32>,
    /// Weighted, for the pixels of one row.
    magnitudes: Vec<f32>,
    /// From 0 to 1.
    angles: Vec<f32>,
}

impl Scratch {
    /// The dominant directions of the gradients.
    pub(super) fn orientations(&mut self, plane: &Plane, extremum: &Extremum) -> Vec<f32> {
        const BINS: usize = ORIENTATION_BINS;
        let radius = self.set_window(1.5 * extremum.sigma, 4.5 * extremum.sigma);
        let mut raw = [0.0_f32; BINS + 1];
        vectorized(
            #[inline(always)]
            || {
                for dy in -radius..=radius {
                    self.load_row(plane, extremum, dy, [-radius, radius]);
                    for (magnitude, angle) in self.magnitudes.iter().zip(&self.angles) {
                        raw[((angle * BINS as f32 + 0.5) as u32 as usize).min(BINS)] += magnitude;
                    }
                }
            },
        );
        raw[0] += raw[BINS];
        let smooth: [f32; BINS] = std::array::from_fn(|bin| {
            let pair = |step: usize| raw[(bin + step) % BINS] + raw[(bin + BINS - step) % BINS];
            6.0 * raw[bin] + 4.0 * pair(1) + pair(2)
        });
        let least = PEAK_SHARE_MIN * smooth.iter().copied().fold(0.0, f32::max);
        let peak = |bin: usize| {
            let [left, here, right] = [BINS - 1, 0, 1].map(|step| smooth[(bin + step) % BINS]);
            let shift = 0.5 * (left - right) / (left - 2.0 * here + right);
            let is_peak = here > left && here > right && here >= least;
            is_peak.then(|| ((bin as f32 + shift) / BINS as f32).rem_euclid(1.0))
        };
        (0..BINS).filter_map(peak).collect()
    }

    /// SIFT, of any length.
    pub(super) fn descriptor(
        &mut self,
        plane: &Plane,
        extremum: &Extremum,
        turn: f32,
    ) -> [f32; 128] {
        // A sample counts up to half a cell outside the cells, which have a spare one on each side.
        const REACH: f32 = (CELLS + 1) as f32 / 2.0;
        let cell_px = 3.0 * extremum.sigma;
        let radius = self.set_window(cell_px * CELLS as f32 / 2.0, cell_px * REACH * SQRT_2);
        let (sin, cos) = (turn * TAU).sin_cos();
        let (sin, cos) = (sin / cell_px, cos / cell_px);
        let mut bins = [[[0.0_f32; DIRECTIONS + 1]; CELLS + 2]; CELLS + 2];
        vectorized(
            #[inline(always)]
            || {
                for dy in -radius..=radius {
                    let (column_at_0, row_at_0) = (-(dy as f32) * sin, dy as f32 * cos);
                    let [a, b] = [span(cos, column_at_0, REACH), span(sin, row_at_0, REACH)];
                    let columns = [a[0].max(b[0]).max(-radius), a[1].min(b[1]).min(radius)];
                    let mut dx = self.load_row(plane, extremum, dy, columns) as f32;
                    for (&magnitude, angle) in self.magnitudes.iter().zip(&self.angles) {
                        let (row, down) = split(dx * sin + row_at_0 + REACH, CELLS);
                        let (column, right) = split(dx * cos + column_at_0 + REACH, CELLS);
                        let turned = angle - turn + f32::from(u8::from(*angle < turn));
                        let (bin, next) = split(turned * DIRECTIONS as f32, DIRECTIONS - 1);
                        let shares = [magnitude * (1.0 - next), magnitude * next];
                        for (row, of_row) in [(row, 1.0 - down), (row + 1, down)] {
                            for (column, of_column) in [(column, 1.0 - right), (column + 1, right)]
                            {
                                let cell = &mut bins[row][column];
                                cell[bin] += shares[0] * (of_row * of_column);
                                cell[bin + 1] += shares[1] * (of_row * of_column);
                            }
                        }
                        dx += 1.0;
                    }
                }
            },
        );
        let sift: [f32; 128] = std::array::from_fn(|at| {
            let (cell, bin) = (at / DIRECTIONS, at % DIRECTIONS);
            let cell = &bins[1 + cell / CELLS][1 + cell % CELLS];
            cell[bin] + if bin == 0 { cell[DIRECTIONS] } else { 0.0 }
        });
        let most = BIN_SHARE_MAX * sift.iter().map(|bin| bin * bin).sum::<f32>().sqrt();
        sift.map(|bin| bin.clamp(0.0, most))
    }

    /// Sets Gaussian weights. Returns the radius in whole pixels.
    fn set_window(&mut self, sigma: f32, radius: f32) -> i32 {
        let radius = (radius + 0.5) as i32;
        self.bell.clear();
        self.bell.extend((-radius..=radius).map(|at| (-0.5 * (at as f32 / sigma).powi(2)).exp()));
        radius
    }

    /// Computes the gradients of the pixels from one column offset to another, `dy` below the
    /// extremum, as far as they lie inside the plane. Returns the offset of the first.
    #[inline(always)]
    fn load_row(&mut self, plane: &Plane, extremum: &Extremum, dy: i32, columns: [i32; 2]) -> i32 {
        let (x, y) = (extremum.pixel[0] as i32, extremum.pixel[1] as i32 + dy);
        let (first, last) = (columns[0].max(1 - x), columns[1].min(plane.width as i32 - 2 - x));
        let is_inside = first <= last && (1..plane.height as i32 - 1).contains(&y);
        let count = if is_inside { (last - first + 1) as usize } else { 0 };
        self.magnitudes.resize(count, 0.0);
        self.angles.resize(count, 0.0);
        if is_inside {
            let (x, y, radius) = ((x + first) as usize, y as usize, self.bell.len() as i32 / 2);
            let part = |y: usize, x: usize| &plane.row(y)[x..][..count];
            let (left, right) = (part(y, x - 1), part(y, x + 1));
            let (above, below) = (part(y - 1, x), part(y + 1, x));
            let weights = &self.bell[(radius + first) as usize..][..count];
            let row_weight = self.bell[(radius + dy) as usize];
            let (magnitudes, angles) = (&mut self.magnitudes[..count], &mut self.angles[..count]);
            for at in 0..count {
                let (across, up) = (right[at] - left[at], above[at] - below[at]);
                magnitudes[at] = (across * across + up * up).sqrt() * weights[at] * row_weight;
                angles[at] = turns(across, up);
            }
        }
        first
    }
}

/// The first and last whole `x` for which `slope * x + offset` lies within `reach` of 0.
#[inline(always)]
fn span(slope: f32, offset: f32, reach: f32) -> [i32; 2] {
    let slope = if slope.abs() < 1e-6 { 1e-6 } else { slope };
    let (a, b) = ((-reach - offset) / slope, (reach - offset) / slope);
    [a.min(b).ceil() as i32, a.max(b).floor() as i32]
}

/// The whole part of a value, from 0 to `most`, and the rest.
#[inline(always)]
fn split(value: f32, most: usize) -> (usize, f32) {
    let whole = (value as i32).clamp(0, most as i32);
    (whole as usize, value - whole as f32)
}

/// The direction of a vector, from 0 to 1, to about 0.001 degrees and without branches.
///
/// Source: Abramowitz and Stegun, "Handbook of Mathematical Functions", 4.4.47.
#[inline(always)]
pub(super) fn turns(x: f32, y: f32) -> f32 {
    let is_steep = y.abs() > x.abs();
    let (short, long) = if is_steep { (x.abs(), y.abs()) } else { (y.abs(), x.abs()) };
    let ratio = short / (long + f32::MIN_POSITIVE);
    let square = ratio * ratio;
    let series = 0.180_141 + square * (-0.085_133 + square * 0.020_835_1);
    let angle = ratio * (0.999_866 + square * (-0.330_299_5 + square * series)) * (1.0 / TAU);
    let angle = if is_steep { 0.25 - angle } else { angle };
    let angle = if x < 0.0 { 0.5 - angle } else { angle };
    if y < 0.0 { 1.0 - angle } else { angle }
}
