//! Collects the weighted gradients around an extremum, packed into whole vectors.
//!
//! Angles are in turns, counterclockwise as the image is displayed.

use std::f32::consts::TAU;

use fearless_simd::f32x8;
use fearless_simd::prelude::*;

use super::pyramid::Plane;
use crate::simd::{LANES, greater, lesser};

/// The pixels of one window, row by row. Kept between keypoints to save allocations.
#[derive(Default)]
pub(super) struct Gradients {
    /// The weight at each offset from `-radius` to `radius`, and a vector of zeros.
    bell: Vec<f32>,
    radius: i32,
    /// Of each pixel: to the right and upwards while the rows are read, then its magnitude and angle.
    gradient: [Vec<f32>; 2],
    weight: Vec<f32>,
    offset: [Vec<f32>; 2],
    count: usize,
}

/// Eight pixels of a window. Those past its end have no magnitude.
pub(super) struct Samples<S: Simd> {
    /// Weighted.
    pub(super) magnitude: f32x8<S>,
    /// From 0 to 1.
    pub(super) angle: f32x8<S>,
    /// From the window's middle, in pixels.
    pub(super) offset: [f32x8<S>; 2],
}

impl Gradients {
    /// Sets a square window with Gaussian weights.
    pub(super) fn set_window(&mut self, sigma: f32, radius: f32) {
        let radius = (radius + 0.5) as usize;
        self.radius = radius as i32;
        self.bell.clear();
        self.bell.resize(2 * radius + 1 + LANES, 0.0);
        // The ratio of two neighboring weights changes by a constant factor.
        let first_ratio = (-0.5 / f64::from(sigma).powi(2)).exp();
        let (mut weight, mut ratio) = (1.0, first_ratio);
        for offset in 0..=radius {
            (self.bell[radius - offset], self.bell[radius + offset]) =
                (weight as f32, weight as f32);
            (weight, ratio) = (weight * ratio, ratio * first_ratio.powi(2));
        }
        let room = (2 * radius + 1).pow(2) + LANES;
        for values in self.gradient.iter_mut().chain(&mut self.offset).chain([&mut self.weight]) {
            values.resize(room.max(values.len()), 0.0);
        }
    }

    /// Reads the window around `pixel`, as far as it lies inside the plane. `columns` gives the first and
    /// last offset in x that is needed at an offset in y.
    #[inline(always)]
    pub(super) fn read<S: Simd>(
        &mut self,
        simd: S,
        plane: &Plane,
        pixel: [usize; 2],
        columns: impl Fn(i32) -> [i32; 2],
    ) {
        let ([x, y], radius) = (pixel.map(|at| at as i32), self.radius);
        let (left, right) = ((1 - x).max(-radius), (plane.width as i32 - 2 - x).min(radius));
        let lanes = f32x8::from_fn(simd, |lane| lane as f32);
        let mut count = 0;
        for dy in (1 - y).max(-radius)..=(plane.height as i32 - 2 - y).min(radius) {
            let [first, last] = columns(dy);
            let (first, last) = (first.max(left), last.min(right));
            if last < first {
                continue;
            }
            // The next row overwrites what the last vector holds beyond this one.
            let pixels = (last - first + 1) as usize;
            let vectors = pixels.div_ceil(LANES);
            let (x, y) = ((x + first) as usize, (y + dy) as usize);
            let (before, after) =
                (part(plane.row(y), x - 1, vectors), part(plane.row(y), x + 1, vectors));
            let (above, below) =
                (part(plane.row(y - 1), x, vectors), part(plane.row(y + 1), x, vectors));
            let bell = part(&self.bell, (radius + first) as usize, vectors);
            let row_weight = self.bell[(radius + dy) as usize];
            let ([across, up], [dxs, dys]) = (&mut self.gradient, &mut self.offset);
            let (across, up) = (part_mut(across, count, vectors), part_mut(up, count, vectors));
            let (dxs, dys) = (part_mut(dxs, count, vectors), part_mut(dys, count, vectors));
            let weight = part_mut(&mut self.weight, count, vectors);
            let mut dx = lanes + first as f32;
            for at in 0..vectors {
                (load(simd, &after[at]) - load(simd, &before[at])).store_array(&mut across[at]);
                (load(simd, &above[at]) - load(simd, &below[at])).store_array(&mut up[at]);
                (load(simd, &bell[at]) * row_weight).store_array(&mut weight[at]);
                dx.store_array(&mut dxs[at]);
                dys[at] = [dy as f32; LANES];
                dx += LANES as f32;
            }
            count += pixels;
        }
        self.weight[count..][..LANES].fill(0.0);
        self.count = count;
        self.make_polar(simd);
    }

    /// In a short loop of its own, the processor overlaps the long chains of several vectors.
    #[inline(always)]
    fn make_polar<S: Simd>(&mut self, simd: S) {
        let weights = part(&self.weight, 0, self.vectors());
        let [across, up] = &mut self.gradient;
        let gradients = across.as_chunks_mut().0.iter_mut().zip(up.as_chunks_mut().0);
        for ((across, up), weight) in gradients.zip(weights) {
            let (x, y) = (load(simd, across), load(simd, up));
            ((x * x + y * y).sqrt() * load(simd, weight)).store_array(across);
            turns(x, y).store_array(up);
        }
    }

    /// How many vectors were read.
    pub(super) fn vectors(&self) -> usize {
        self.count.div_ceil(LANES)
    }

    /// One of the vectors that were read.
    #[inline(always)]
    pub(super) fn samples<S: Simd>(&self, simd: S, at: usize) -> Samples<S> {
        let ([magnitude, angle], [dx, dy]) = (&self.gradient, &self.offset);
        Samples {
            magnitude: load(simd, &magnitude.as_chunks().0[at]),
            angle: load(simd, &angle.as_chunks().0[at]),
            offset: [load(simd, &dx.as_chunks().0[at]), load(simd, &dy.as_chunks().0[at])],
        }
    }
}

#[inline(always)]
fn part(values: &[f32], first: usize, vectors: usize) -> &[[f32; LANES]] {
    &values[first..].as_chunks().0[..vectors]
}

#[inline(always)]
fn part_mut(values: &mut [f32], first: usize, vectors: usize) -> &mut [[f32; LANES]] {
    &mut values[first..].as_chunks_mut().0[..vectors]
}

#[inline(always)]
fn load<S: Simd>(simd: S, values: &[f32; LANES]) -> f32x8<S> {
    f32x8::load_array_ref(simd, values)
}

/// The directions of vectors, from 0 to 1, to about 0.001 degrees.
///
/// Source: Abramowitz and Stegun, "Handbook of Mathematical Functions", 4.4.47.
#[inline(always)]
pub(super) fn turns<S: Simd>(x: f32x8<S>, y: f32x8<S>) -> f32x8<S> {
    let ratio = lesser(x.abs(), y.abs()) / (greater(x.abs(), y.abs()) + f32::MIN_POSITIVE);
    let square = ratio * ratio;
    let series = 0.180_141 + square * (-0.085_133 + square * 0.020_835_1);
    let angle = ratio * (0.999_866 + square * (-0.330_299_5 + square * series)) * (1.0 / TAU);
    let angle = y.abs().simd_gt(x.abs()).select(0.25 - angle, angle);
    let angle = x.simd_lt(0.0).select(0.5 - angle, angle);
    y.simd_lt(0.0).select(1.0 - angle, angle)
}
