//! The orientations and the descriptor of an extremum: histograms of the gradients around it.
//!
//! Angles are in turns, counterclockwise as the image is displayed.

use std::f32::consts::{SQRT_2, TAU};

use fearless_simd::prelude::*;
use fearless_simd::{Level, f32x8, i32x8};

use super::detect::Extremum;
use super::gradients::{Gradients, Samples};
use super::pyramid::Plane;
use crate::simd::{LANES, greater, lesser, with_simd};

const ORIENTATION_BINS: usize = 36;
/// A second peak of this height gives a keypoint of its own.
const PEAK_SHARE_MIN: f32 = 0.8;
/// A descriptor has `CELLS` x `CELLS` cells of `DIRECTIONS` bins.
const CELLS: usize = 4;
const DIRECTIONS: usize = 8;
/// A pixel counts up to half a cell outside the cells. This is how far that is from the middle.
const REACH: f32 = (CELLS + 1) as f32 / 2.0;
/// No bin counts for more than this share of the descriptor's length.
const BIN_SHARE_MAX: f32 = 0.2;

/// A pixel is shared among two rows, two columns and two directions of the descriptor: the corners of a
/// cube. A cube has one sum for each corner, so a pixel takes one vector addition. It is indexed by its
/// first corner, counted from a spare row and column before the descriptor's.
#[repr(align(32))]
struct Cubes([[f32; LANES]; 256]);

/// Each corner's row, column and direction in its cube.
const CORNERS: [[f32; LANES]; 3] = [
    [0.0, 0.0, 0.0, 0.0, 1.0, 1.0, 1.0, 1.0],
    [0.0, 0.0, 1.0, 1.0, 0.0, 0.0, 1.0, 1.0],
    [0.0, 1.0, 0.0, 1.0, 0.0, 1.0, 0.0, 1.0],
];

/// What eight pixels add to a histogram.
#[derive(Clone, Copy, Default)]
#[repr(align(32))]
struct Votes {
    /// Of the orientation's bin, or of the cube.
    index: [i32; LANES],
    magnitude: [f32; LANES],
    /// Within the cube: row, column and direction, from 0 to 1.
    place: [[f32; LANES]; 3],
}

/// Kept between keypoints to save allocations.
pub(super) struct Scratch {
    level: Level,
    gradients: Gradients,
    votes: Vec<Votes>,
}

impl Scratch {
    pub(super) fn new(level: Level) -> Self {
        Self { level, gradients: Gradients::default(), votes: Vec::new() }
    }

    /// The dominant directions of the gradients.
    pub(super) fn orientations(&mut self, plane: &Plane, extremum: &Extremum) -> Vec<f32> {
        const BINS: usize = ORIENTATION_BINS;
        self.gradients.set_window(1.5 * extremum.sigma, 4.5 * extremum.sigma);
        with_simd!(self.level, simd => {
            self.gradients.read(simd, plane, extremum.pixel, |_| [i32::MIN, i32::MAX]);
            self.vote(simd, #[inline(always)] |Samples { magnitude, angle, .. }, votes| {
                (angle * BINS as f32 + 0.5).to_int::<i32x8<_>>().store_array(&mut votes.index);
                magnitude.store_array(&mut votes.magnitude);
            });
        });
        // Neighbors often vote for one bin. With a histogram for each lane they need not wait in turn.
        let mut lanes = [[0.0_f32; LANES]; BINS + 1];
        for votes in &self.votes[..self.gradients.vectors()] {
            for lane in 0..LANES {
                lanes[votes.index[lane] as usize][lane] += votes.magnitude[lane];
            }
        }
        let mut raw = lanes.map(|lanes| lanes.iter().sum::<f32>());
        raw[0] += raw[BINS];
        let smooth: [f32; BINS] = std::array::from_fn(|bin| {
            let pair = |step: usize| raw[(bin + step) % BINS] + raw[(bin + BINS - step) % BINS];
            6.0 * raw[bin] + 4.0 * pair(1) + pair(2)
        });
        let least = PEAK_SHARE_MIN * smooth.iter().copied().fold(0.0, f32::max);
        let peak = |bin: usize| {
            let [left, here, right] = [BINS - 1, 0, 1].map(|step| smooth[(bin + step) % BINS]);
            let shift = 0.5 * (left - right) / (left - 2.0 * here + right);
            let is_peak = here > left && here > right;
            is_peak.then(|| ((bin as f32 + shift) / BINS as f32).rem_euclid(1.0))
        };
        (0..BINS).filter(|&bin| smooth[bin] >= least).filter_map(peak).collect()
    }

    /// SIFT, of any length.
    pub(super) fn descriptor(
        &mut self,
        plane: &Plane,
        extremum: &Extremum,
        turn: f32,
    ) -> [f32; 128] {
        let cell_px = 3.0 * extremum.sigma;
        self.gradients.set_window(cell_px * CELLS as f32 / 2.0, cell_px * REACH * SQRT_2);
        let (sin, cos) = (turn * TAU).sin_cos();
        let (sin, cos) = (sin / cell_px, cos / cell_px);
        let strips = [Strip::new(cos, -sin), Strip::new(sin, cos)];
        let mut cubes = Cubes([[0.0; LANES]; 256]);
        with_simd!(self.level, simd => {
            self.gradients.read(simd, plane, extremum.pixel, #[inline(always)] |dy| {
                let [a, b] = [strips[0].columns(dy), strips[1].columns(dy)];
                [a[0].max(b[0]).ceil() as i32, a[1].min(b[1]).floor() as i32]
            });
            self.vote(simd, #[inline(always)] |samples, votes| {
                vote_for_cubes(samples, turn, [sin, cos], votes);
            });
            cubes.add(simd, &self.votes[..self.gradients.vectors()]);
        });
        let sift = cubes.bins();
        let most = BIN_SHARE_MAX * sum(&sift.map(|bin| bin * bin)).sqrt();
        sift.map(|bin| bin.clamp(0.0, most))
    }

    /// Turns the gradients that were read into votes.
    #[inline(always)]
    fn vote<S: Simd>(&mut self, simd: S, vote: impl Fn(Samples<S>, &mut Votes)) {
        self.votes.resize(self.gradients.vectors().max(self.votes.len()), Votes::default());
        for (at, votes) in self.votes[..self.gradients.vectors()].iter_mut().enumerate() {
            vote(self.gradients.samples(simd, at), votes);
        }
    }
}

/// The sum of all bins, in an order that vectorizes.
pub(super) fn sum(bins: &[f32; 128]) -> f32 {
    let add =
        |sums: [f32; LANES], bins: &[f32; LANES]| std::array::from_fn(|at| sums[at] + bins[at]);
    bins.as_chunks().0.iter().fold([0.0; LANES], add).iter().sum()
}

/// `sin` and `cos` of the keypoint's `turn` are in cells for each pixel.
#[inline(always)]
fn vote_for_cubes<S: Simd>(
    samples: Samples<S>,
    turn: f32,
    [sin, cos]: [f32; 2],
    votes: &mut Votes,
) {
    let Samples { magnitude, angle, offset: [dx, dy] } = samples;
    let turned = angle.simd_lt(turn).select(angle - turn + 1.0, angle - turn);
    let [down, right, next] = &mut votes.place;
    let row = split(dx * sin + dy * cos + REACH, CELLS, down);
    let column = split(dx * cos - dy * sin + REACH, CELLS, right);
    let direction = split(turned * DIRECTIONS as f32, DIRECTIONS - 1, next);
    let index = (row * (CELLS + 1) as i32 + column) * DIRECTIONS as i32 + direction;
    index.store_array(&mut votes.index);
    magnitude.store_array(&mut votes.magnitude);
}

/// The whole parts of values, from 0 to `most`. Stores the rests.
#[inline(always)]
fn split<S: Simd>(values: f32x8<S>, most: usize, rests: &mut [f32; LANES]) -> i32x8<S> {
    let whole: i32x8<S> = lesser(greater(values, 0.0), most as f32).to_int();
    (values - whole.to_float::<f32x8<S>>()).store_array(rests);
    whole
}

impl Cubes {
    /// A corner's share is the product of the distances to the opposite corner. Their signs are left in.
    #[inline(always)]
    fn add<S: Simd>(&mut self, simd: S, votes: &[Votes]) {
        let [row, column, direction] =
            CORNERS.map(|it| f32x8::load_array(simd, it.map(|at| 1.0 - at)));
        // Neighbors often vote for one cube, and would wait for each other's sum. So they are taken apart.
        for lane in 0..LANES {
            for Votes { index, magnitude, place: [down, right, next] } in votes {
                let shares = (row - down[lane]) * (column - right[lane]) * (direction - next[lane]);
                let sums = &mut self.0[usize::from(index[lane] as u8)];
                (f32x8::load_array_ref(simd, sums) + shares * magnitude[lane]).store_array(sums);
            }
        }
    }

    /// Each bin is a corner of eight cubes.
    fn bins(&self) -> [f32; 128] {
        let mut bins = [0.0; 128];
        for (cell, bins) in bins.as_chunks_mut::<DIRECTIONS>().0.iter_mut().enumerate() {
            // The pairs of corners that lie in this cell: a direction and the next one.
            let mut pairs = [[0.0; 2]; DIRECTIONS];
            for (pair, [down, right]) in [[0, 0], [0, 1], [1, 0], [1, 1]].into_iter().enumerate() {
                let (row, column) = (cell / CELLS + 1 - down, cell % CELLS + 1 - right);
                let cubes = &self.0[(row * (CELLS + 1) + column) * DIRECTIONS..][..DIRECTIONS];
                for (sums, cube) in pairs.iter_mut().zip(cubes) {
                    *sums = [sums[0] + cube[2 * pair].abs(), sums[1] + cube[2 * pair + 1].abs()];
                }
            }
            *bins = std::array::from_fn(|at| {
                pairs[at][0] + pairs[(at + DIRECTIONS - 1) % DIRECTIONS][1]
            });
        }
        bins
    }
}

/// The offsets `(x, y)` for which `a * x + b * y` lies within [`REACH`] of 0.
struct Strip {
    /// Of its middle, in x for each step in y.
    slope: f32,
    half_width: f32,
}

impl Strip {
    fn new(a: f32, b: f32) -> Self {
        let a = if a.abs() < 1e-6 { 1e-6 } else { a };
        Self { slope: -b / a, half_width: REACH / a.abs() }
    }

    /// The least and the greatest x.
    #[inline(always)]
    fn columns(&self, y: i32) -> [f32; 2] {
        let middle = self.slope * y as f32;
        [middle - self.half_width, middle + self.half_width]
    }
}
