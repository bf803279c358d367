//! Finds the extrema of the difference of Gaussians, to a fraction of a pixel and of a layer.

use fearless_simd::prelude::*;
use fearless_simd::{Level, f32x4, f32x8};
use nalgebra::{Matrix3, Vector3};

use super::pyramid::Octave;
use super::{LAYERS, SIGMA};
use crate::simd::{LANES, greater, lesser, with_simd};

/// In gray levels. Half of OpenCV's default, which finds too little on plaster and in shade.
const CONTRAST_MIN: f32 = 0.02 * 255.0 / LAYERS as f32;
/// The ratio of the principal curvatures above which an extremum lies on an edge.
const CURVATURE_RATIO_MAX: f32 = 10.0;
const BORDER_PX: usize = 5;
const REFINE_STEPS_MAX: usize = 5;

/// A keypoint without its orientation. Lengths are in the pixels of its octave.
pub(super) struct Extremum {
    pub(super) octave: usize,
    pub(super) layer: usize,
    /// The nearest pixel: x, y.
    pub(super) pixel: [usize; 2],
    /// The first pixel's centre is at (0, 0).
    pub(super) position: [f32; 2],
    pub(super) sigma: f32,
    contrast: f32,
}

/// The extrema of the octave with this number. Some may be found twice.
pub(super) fn extrema(level: Level, octave: &Octave, number: usize) -> Vec<Extremum> {
    let (mut found, mut peaks) = (Vec::new(), Vec::new());
    // Row by row, so that a peak's surroundings are in the cache when it is refined.
    for y in BORDER_PX..octave[0].height - BORDER_PX {
        with_simd!(level, simd => find_peaks(simd, octave, y, &mut peaks));
        found
            .extend(peaks.drain(..).filter_map(|(layer, x)| refine(octave, number, layer, [x, y])));
    }
    found
}

/// Sorts them, and keeps one of each.
pub(super) fn strongest_first(mut found: Vec<Extremum>) -> Vec<Extremum> {
    let place = |one: &Extremum| (one.octave, one.layer, one.pixel);
    found.sort_by(|a, b| b.contrast.total_cmp(&a.contrast).then_with(|| place(a).cmp(&place(b))));
    found.dedup_by_key(|one| place(one));
    found
}

#[inline(always)]
fn difference(octave: &Octave, layer: usize, x: usize, y: usize) -> f32 {
    octave[layer + 1].at(x, y) - octave[layer].at(x, y)
}

/// Appends the layer and x of each pixel of a row that has some contrast and is extreme among its 26
/// neighbors.
#[inline(always)]
pub(super) fn find_peaks<S: Simd>(
    simd: S,
    octave: &Octave,
    y: usize,
    peaks: &mut Vec<(usize, usize)>,
) {
    let inner = octave[0].width - 2 * BORDER_PX;
    let length = inner.next_multiple_of(LANES);
    for layer in 1..=LAYERS {
        let part =
            |layer: usize, x: usize, y: usize| octave[layer].row(y)[x..][..length].as_chunks().0;
        let pair = |layer: usize, x: usize, y: usize| [part(layer, x, y), part(layer + 1, x, y)];
        let middle = pair(layer, BORDER_PX, y);
        // Few pixels are extreme among the six nearest neighbors.
        let nearest = [
            pair(layer, BORDER_PX - 1, y),
            pair(layer, BORDER_PX + 1, y),
            pair(layer, BORDER_PX, y - 1),
            pair(layer, BORDER_PX, y + 1),
            pair(layer - 1, BORDER_PX, y),
            pair(layer + 1, BORDER_PX, y),
        ];
        for at in 0..length / LANES {
            let value = differences(simd, middle, at);
            let mut high = f32x8::splat(simd, CONTRAST_MIN / 2.0);
            let mut low = -high;
            for pair in nearest {
                let other = differences(simd, pair, at);
                (high, low) = (greater(high, other), lesser(low, other));
            }
            let mut lanes = (value.simd_ge(high) | value.simd_le(low)).to_bitmask();
            while lanes != 0 {
                let x = at * LANES + lanes.trailing_zeros() as usize;
                if x < inner && is_peak(simd, octave, layer, [BORDER_PX + x, y]) {
                    peaks.push((layer, BORDER_PX + x));
                }
                lanes &= lanes - 1;
            }
        }
    }
}

#[inline(always)]
fn differences<S: Simd>(simd: S, [lower, upper]: [&[[f32; LANES]]; 2], at: usize) -> f32x8<S> {
    f32x8::load_array_ref(simd, &upper[at]) - f32x8::load_array_ref(simd, &lower[at])
}

/// Whether none of the 26 neighbors lies beyond the pixel, as seen from zero.
#[inline(always)]
fn is_peak<S: Simd>(simd: S, octave: &Octave, layer: usize, [x, y]: [usize; 2]) -> bool {
    let value = difference(octave, layer, x, y);
    let mut most = f32x4::splat(simd, 0.0);
    for y in y - 1..=y + 1 {
        let mut lower = f32x4::from_slice(simd, &octave[layer - 1].row(y)[x - 1..][..4]);
        for plane in &octave[layer..layer + 3] {
            let upper = f32x4::from_slice(simd, &plane.row(y)[x - 1..][..4]);
            (most, lower) = (most.max((upper - lower) * value.signum()), upper);
        }
    }
    // The fourth lane is no neighbor.
    most.simd_gt(value.abs()).to_bitmask() & 0b111 == 0
}

/// The differences of Gaussians around a pixel, by layer, row and column.
fn cube(octave: &Octave, layer: usize, [x, y]: [usize; 2]) -> [[[f32; 3]; 3]; 3] {
    let mut cube = [[[0.0; 3]; 3]; 3];
    for (square, layer) in cube.iter_mut().zip(layer - 1..) {
        for (row, y) in square.iter_mut().zip(y - 1..) {
            let part = |layer: usize| &octave[layer].row(y)[x - 1..][..3];
            let (lower, upper) = (part(layer), part(layer + 1));
            *row = [upper[0] - lower[0], upper[1] - lower[1], upper[2] - lower[2]];
        }
    }
    cube
}

/// Fits a quadratic, and moves to a neighbour while the fit's peak lies nearer to that.
fn refine(octave: &Octave, number: usize, layer: usize, [x, y]: [usize; 2]) -> Option<Extremum> {
    let ranges = [
        BORDER_PX..octave[0].width - BORDER_PX,
        BORDER_PX..octave[0].height - BORDER_PX,
        1..LAYERS + 1,
    ];
    let mut at = Vector3::new(x, y, layer);
    for _ in 0..REFINE_STEPS_MAX {
        let cube = cube(octave, at.z, [at.x, at.y]);
        let value = |step: Vector3<isize>| {
            let index = |axis: usize| 1_usize.wrapping_add_signed(step[axis]);
            cube[index(2)][index(1)][index(0)]
        };
        let (unit, centre) = (|axis| Vector3::ith(axis, 1), value(Vector3::zeros()));
        let gradient = Vector3::from_fn(|i, _| (value(unit(i)) - value(-unit(i))) / 2.0);
        let hessian = Matrix3::from_fn(|i, j| {
            let (a, b) = (unit(i), unit(j));
            if i == j {
                value(a) + value(-a) - 2.0 * centre
            } else {
                (value(a + b) - value(a - b) - value(b - a) + value(-a - b)) / 4.0
            }
        });
        let offset = -(hessian.try_inverse()? * gradient);
        if offset.iter().all(|along| along.abs() < 0.5) {
            let contrast = (centre + gradient.dot(&offset) / 2.0).abs();
            let trace = hessian.m11 + hessian.m22;
            let determinant = hessian.m11 * hessian.m22 - hessian.m12 * hessian.m12;
            let is_corner = trace * trace * CURVATURE_RATIO_MAX
                < (CURVATURE_RATIO_MAX + 1.0).powi(2) * determinant;
            return (is_corner && contrast >= CONTRAST_MIN).then(|| Extremum {
                octave: number,
                layer: at.z,
                pixel: [at.x, at.y],
                position: [at.x as f32 + offset.x, at.y as f32 + offset.y],
                sigma: SIGMA * ((at.z as f32 + offset.z) / LAYERS as f32).exp2(),
                contrast,
            });
        }
        at = at.zip_map(&offset, |at, along| (at as f32 + along + 0.5) as usize);
        if !ranges.iter().zip(&at).all(|(range, at)| range.contains(at)) {
            return None;
        }
    }
    None
}
