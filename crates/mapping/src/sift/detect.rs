//! Finds the extrema of the difference of Gaussians, to a fraction of a pixel and of a layer.

use nalgebra::{Matrix3, Vector3};

use super::pyramid::Octave;
use super::{LAYERS, SIGMA, vectorized};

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

pub(super) fn strongest_first(octaves: &[Octave]) -> Vec<Extremum> {
    let mut found = Vec::new();
    for (number, octave) in octaves.iter().enumerate() {
        for layer in 1..=LAYERS {
            let peaks = peaks_of_layer(octave, layer).into_iter();
            let peaks = peaks.filter(|&pixel| is_peak_across_layers(octave, layer, pixel));
            found.extend(peaks.filter_map(|pixel| refine(octave, number, layer, pixel)));
        }
    }
    let place = |one: &Extremum| (one.octave, one.layer, one.pixel);
    found.sort_by(|a, b| b.contrast.total_cmp(&a.contrast).then_with(|| place(a).cmp(&place(b))));
    found.dedup_by_key(|one| place(one));
    found
}

#[inline(always)]
fn difference(octave: &Octave, layer: usize, x: usize, y: usize) -> f32 {
    octave[layer + 1].at(x, y) - octave[layer].at(x, y)
}

/// The pixels with some contrast that are extreme among their eight neighbours.
fn peaks_of_layer(octave: &Octave, layer: usize) -> Vec<[usize; 2]> {
    let (lower, upper) = (&octave[layer], &octave[layer + 1]);
    let inner = lower.width - 2 * BORDER_PX;
    let mut rows = [(); 3].map(|()| vec![0.0_f32; lower.width]);
    let (mut flags, mut peaks) = (vec![0_u8; inner.next_multiple_of(8)], Vec::new());
    vectorized(
        #[inline(always)]
        || {
            for y in BORDER_PX - 1..=lower.height - BORDER_PX {
                rows.rotate_left(1);
                for ((out, upper), lower) in rows[2].iter_mut().zip(upper.row(y)).zip(lower.row(y))
                {
                    *out = upper - lower;
                }
                if y <= BORDER_PX {
                    continue;
                }
                flag_peaks(&mut flags[..inner], &rows);
                for (chunk, flags) in flags.as_chunks::<8>().0.iter().enumerate() {
                    let mut bits = u64::from_le_bytes(*flags);
                    while bits != 0 {
                        let x = 8 * chunk + bits.trailing_zeros() as usize / 8;
                        peaks.push([BORDER_PX + x, y - 1]);
                        bits &= bits - 1;
                    }
                }
            }
        },
    );
    peaks
}

/// Sets the flag of each pixel of the middle row, from the border on, to 1 or 0.
#[inline(always)]
fn flag_peaks(flags: &mut [u8], rows: &[Vec<f32>; 3]) {
    let count = flags.len();
    let part = |row: usize, column: usize| &rows[row][BORDER_PX - 1 + column..][..count];
    let (a, b, c) = (part(0, 0), part(0, 1), part(0, 2));
    let (d, middle, e) = (part(1, 0), part(1, 1), part(1, 2));
    let (f, g, h) = (part(2, 0), part(2, 1), part(2, 2));
    for x in 0..count {
        let (mut high, mut low) = (CONTRAST_MIN / 2.0, -CONTRAST_MIN / 2.0);
        for other in [a[x], b[x], c[x], d[x], e[x], f[x], g[x], h[x]] {
            high = if other > high { other } else { high };
            low = if other < low { other } else { low };
        }
        flags[x] = u8::from((middle[x] >= high) | (middle[x] <= low));
    }
}

fn is_peak_across_layers(octave: &Octave, layer: usize, [x, y]: [usize; 2]) -> bool {
    let value = difference(octave, layer, x, y);
    let is_below = |layer, x, y| (value - difference(octave, layer, x, y)) * value >= 0.0;
    let around = |layer| (y - 1..=y + 1).all(|y| (x - 1..=x + 1).all(|x| is_below(layer, x, y)));
    around(layer - 1) && around(layer + 1)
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
        let value = |step: Vector3<isize>| {
            let at = at.zip_map(&step, usize::wrapping_add_signed);
            difference(octave, at.z, at.x, at.y)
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
