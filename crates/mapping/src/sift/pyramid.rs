//! The Gaussian scale space of an image.

use fearless_simd::prelude::*;
use fearless_simd::{Level, f32x8};

use super::{GrayImage, LAYERS, SIFT_SIDE_PX, SIGMA};
use crate::simd::{LANES, with_simd};

/// The blur that a camera's image is taken to have, in its pixels.
const CAMERA_SIGMA: f32 = 0.5;
/// A smaller octave has no pixel outside the border.
const OCTAVE_SIDE_PX_MIN: usize = 12;
/// Pixels of a row that are blurred together: their sums fill half of the registers.
const TILE: usize = if cfg!(target_family = "wasm") { 4 * LANES } else { 8 * LANES };
/// Rows that are blurred down one tile of columns before the next, which keeps their input in the cache.
const BAND: usize = 4;
/// Room for the mirrored pixels at each end of a row. The widest blur reaches 12.
const MARGIN: usize = 16;

/// Gray levels from 0 to 255, row by row.
#[derive(Default)]
pub(super) struct Plane {
    pub(super) width: usize,
    pub(super) height: usize,
    /// From one row to the next. The levels between them are finite, and mean nothing.
    stride: usize,
    levels: Vec<f32>,
}

/// Planes of one size. The blur doubles from a plane to the one `LAYERS` later.
pub(super) type Octave = [Plane; LAYERS + 3];

/// The first plane of the finest octave.
pub(super) fn base(level: Level, image: GrayImage<'_>) -> Plane {
    let factor = (SIFT_SIDE_PX as f32 / image.width.max(image.height) as f32).clamp(1.0, 2.0);
    let missing = (SIGMA.powi(2) - (CAMERA_SIGMA * factor).powi(2)).sqrt();
    Plane::enlarged(image, factor).blurred(level, missing)
}

/// The octave that begins with `first`.
pub(super) fn octave(level: Level, first: Plane) -> Octave {
    let sigma_of = |layer: usize| SIGMA * (layer as f32 / LAYERS as f32).exp2();
    let mut octave = Octave::default();
    octave[0] = first;
    for layer in 1..octave.len() {
        let missing = (sigma_of(layer).powi(2) - sigma_of(layer - 1).powi(2)).sqrt();
        octave[layer] = octave[layer - 1].blurred(level, missing);
    }
    octave
}

/// The first plane of the next octave, if there is one.
pub(super) fn next(octave: &Octave) -> Option<Plane> {
    Some(octave[LAYERS].halved()).filter(|it| OCTAVE_SIDE_PX_MIN <= it.width.min(it.height))
}

impl Plane {
    /// Longer than the width, so that a vector can be loaded at any pixel.
    #[inline(always)]
    pub(super) fn row(&self, y: usize) -> &[f32] {
        &self.levels[y * self.stride..][..self.stride]
    }

    #[inline(always)]
    pub(super) fn at(&self, x: usize, y: usize) -> f32 {
        self.levels[y * self.stride + x]
    }

    /// Without rows yet.
    fn empty(width: usize, height: usize) -> Self {
        // An odd number of cache lines spreads the rows of a tile over all sets of the cache.
        let stride = width.next_multiple_of(TILE) + MARGIN;
        Self { width, height, stride, levels: Vec::with_capacity(stride * height) }
    }

    #[inline(always)]
    fn end_row(&mut self) {
        self.levels.resize(self.levels.len().next_multiple_of(self.stride), 0.0);
    }

    /// Bilinear.
    pub(super) fn enlarged(image: GrayImage<'_>, factor: f32) -> Self {
        let samples = |side: usize| -> Vec<(usize, f32)> {
            let count = (side as f32 * factor + 0.5) as usize;
            let sample = |index: usize| {
                let at = (index as f32 + 0.5) * side as f32 / count as f32 - 0.5;
                let before = (at as usize).min(side - 2);
                (before, (at - before as f32).clamp(0.0, 1.0))
            };
            (0..count).map(sample).collect()
        };
        let (columns, rows) = (samples(image.width), samples(image.height));
        let (mut plane, mut line) = (Self::empty(columns.len(), rows.len()), Vec::new());
        let mix = |a: f32, b: f32, share: f32| a + (b - a) * share;
        for &(y, share) in &rows {
            let (above, below) = image.levels[y * image.width..].split_at(image.width);
            line.clear();
            line.extend(above.iter().zip(below).map(|(&a, &b)| mix(a.into(), b.into(), share)));
            if columns.len() == 2 * image.width {
                // The same without look-ups, for the frames of a resolve.
                let pairs = line.iter().zip(&line[1..]);
                plane.levels.push(line[0]);
                plane.levels.extend(pairs.flat_map(|(&a, &b)| [mix(a, b, 0.25), mix(a, b, 0.75)]));
                plane.levels.push(line[image.width - 1]);
            } else {
                plane.levels.extend(columns.iter().map(|&(x, to)| mix(line[x], line[x + 1], to)));
            }
            plane.end_row();
        }
        plane
    }

    fn halved(&self) -> Self {
        let mut half = Self::empty(self.width / 2, self.height / 2);
        for y in 0..half.height {
            let pairs = self.row(2 * y)[..self.width].as_chunks::<2>().0;
            half.levels.extend(pairs.iter().map(|pair| pair[0]));
            half.end_row();
        }
        half
    }

    /// Separable: down the columns, then along the rows. Edges are mirrored.
    pub(super) fn blurred(&self, level: Level, sigma: f32) -> Self {
        let radius = ((4.0 * sigma + 0.5) as usize).min(self.width.min(self.height) - 1);
        let bell = |offset: usize| (-0.5 * (offset as f32 / sigma).powi(2)).exp();
        let sum = 2.0 * (0..=radius).map(bell).sum::<f32>() - 1.0;
        let weights: Vec<f32> = (0..=radius).map(|offset| bell(offset) / sum).collect();
        let mut blurred = Self::empty(self.width, self.height);
        let mut band = vec![0.0; BAND * (MARGIN + self.stride)];
        for top in (0..self.height).step_by(BAND) {
            let band = &mut band[..BAND.min(self.height - top) * (MARGIN + self.stride)];
            with_simd!(level, simd => self.blur_down(simd, &weights, top, band));
            with_simd!(level, simd => blurred.append_blurred_along(simd, &weights, band));
        }
        blurred
    }

    /// Fills `band` with the rows from `top` on, each after a margin.
    #[inline(always)]
    fn blur_down<S: Simd>(&self, simd: S, weights: &[f32], top: usize, band: &mut [f32]) {
        let (radius, last) = (weights.len() - 1, self.height - 1);
        let mut rows: [&[[f32; TILE]]; BAND + 2 * MARGIN] = [&[]; _];
        for (y, row) in (top..).zip(&mut rows[..2 * radius + band.len() / (MARGIN + self.stride)]) {
            *row = self.row(last - last.abs_diff(y.abs_diff(radius))).as_chunks().0;
        }
        for tile in 0..self.width.div_ceil(TILE) {
            let lines = band.chunks_exact_mut(MARGIN + self.stride);
            for (line, taps) in lines.zip(rows.windows(2 * radius + 1)) {
                line[MARGIN..].as_chunks_mut().0[tile] =
                    convolve(simd, weights, |at| &taps[at][tile]);
            }
        }
    }

    #[inline(always)]
    fn append_blurred_along<S: Simd>(&mut self, simd: S, weights: &[f32], band: &mut [f32]) {
        let (radius, last) = (weights.len() - 1, MARGIN + self.width - 1);
        for line in band.chunks_exact_mut(MARGIN + self.stride) {
            for offset in 1..=radius {
                line[MARGIN - offset] = line[MARGIN + offset];
                line[last + offset] = line[last - offset];
            }
            for tile in 0..self.width.div_ceil(TILE) {
                let taps = &line[MARGIN + tile * TILE - radius..][..TILE + 2 * radius];
                let sums = convolve(simd, weights, |at| &taps[at..][..TILE].as_chunks().0[0]);
                self.levels.extend_from_slice(&sums);
            }
            self.end_row();
        }
    }
}

/// Applies a symmetric kernel, whose `weights` begin at its middle. `tap` counts from its one end.
#[inline(always)]
fn convolve<'a, S: Simd>(
    simd: S,
    weights: &[f32],
    tap: impl Fn(usize) -> &'a [f32; TILE],
) -> [f32; TILE] {
    let radius = weights.len() - 1;
    let mut sums = [f32x8::splat(simd, 0.0); TILE / LANES];
    for (sum, middle) in sums.iter_mut().zip(tap(radius).as_chunks().0) {
        *sum = f32x8::load_array_ref(simd, middle) * weights[0];
    }
    for (offset, &weight) in (1..).zip(&weights[1..]) {
        let pairs =
            tap(radius - offset).as_chunks().0.iter().zip(tap(radius + offset).as_chunks().0);
        for (sum, (a, b)) in sums.iter_mut().zip(pairs) {
            *sum += (f32x8::load_array_ref(simd, a) + f32x8::load_array_ref(simd, b)) * weight;
        }
    }
    let mut out = [0.0; TILE];
    for (sum, out) in sums.iter().zip(out.as_chunks_mut().0) {
        sum.store_array(out);
    }
    out
}
