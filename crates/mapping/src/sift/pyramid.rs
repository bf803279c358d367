//! The Gaussian scale space of an image.

use super::{GrayImage, LAYERS, SIFT_SIDE_PX, SIGMA, vectorized};

/// The blur that a camera's image is taken to have, in its pixels.
const CAMERA_SIGMA: f32 = 0.5;
/// A smaller octave has no pixel outside the border.
const OCTAVE_SIDE_PX_MIN: usize = 12;

/// Gray levels from 0 to 255, row by row.
pub(super) struct Plane {
    pub(super) width: usize,
    pub(super) height: usize,
    levels: Vec<f32>,
}

/// `LAYERS + 3` planes of one size. The blur doubles from a plane to the one `LAYERS` later.
pub(super) type Octave = Vec<Plane>;

/// The octaves, the finest first. There is at least one.
pub(super) fn build(image: GrayImage<'_>) -> Vec<Octave> {
    let factor = (SIFT_SIDE_PX as f32 / image.width.max(image.height) as f32).clamp(1.0, 2.0);
    let missing = (SIGMA.powi(2) - (CAMERA_SIGMA * factor).powi(2)).sqrt();
    let mut first = Plane::enlarged(image, factor).blurred(missing);
    let sigma_of = |layer: usize| SIGMA * (layer as f32 / LAYERS as f32).exp2();
    let mut octaves = Vec::new();
    loop {
        let mut octave = vec![first];
        for layer in 1..LAYERS + 3 {
            let missing = (sigma_of(layer).powi(2) - sigma_of(layer - 1).powi(2)).sqrt();
            octave.push(octave[layer - 1].blurred(missing));
        }
        first = octave[LAYERS].halved();
        octaves.push(octave);
        if first.width.min(first.height) < OCTAVE_SIDE_PX_MIN {
            return octaves;
        }
    }
}

impl Plane {
    #[inline(always)]
    pub(super) fn row(&self, y: usize) -> &[f32] {
        &self.levels[y * self.width..][..self.width]
    }

    #[inline(always)]
    pub(super) fn at(&self, x: usize, y: usize) -> f32 {
        self.levels[y * self.width + x]
    }

    /// Bilinear.
    fn enlarged(image: GrayImage<'_>, factor: f32) -> Self {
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
        let (mut levels, mut line) = (Vec::with_capacity(columns.len() * rows.len()), Vec::new());
        let mix = |a: f32, b: f32, share: f32| a + (b - a) * share;
        for &(y, share) in &rows {
            let (above, below) = image.levels[y * image.width..].split_at(image.width);
            line.clear();
            line.extend(above.iter().zip(below).map(|(&a, &b)| mix(a.into(), b.into(), share)));
            levels.extend(columns.iter().map(|&(x, share)| mix(line[x], line[x + 1], share)));
        }
        Self { width: columns.len(), height: rows.len(), levels }
    }

    fn halved(&self) -> Self {
        let (width, height) = (self.width / 2, self.height / 2);
        let mut levels = Vec::with_capacity(width * height);
        for y in 0..height {
            levels.extend(self.row(2 * y).as_chunks::<2>().0.iter().map(|pair| pair[0]));
        }
        Self { width, height, levels }
    }

    /// Separable: each row is blurred down the columns, then along itself. Edges are mirrored.
    fn blurred(&self, sigma: f32) -> Self {
        let Self { width, height, .. } = *self;
        let radius = ((4.0 * sigma + 0.5) as usize).min(width.min(height) - 1);
        let bell = |offset: usize| (-0.5 * (offset as f32 / sigma).powi(2)).exp();
        let sum = 2.0 * (0..=radius).map(bell).sum::<f32>() - 1.0;
        let weights: Vec<f32> = (0..=radius).map(|offset| bell(offset) / sum).collect();
        let mut levels = Vec::with_capacity(width * height);
        let mut padded = vec![0.0; width + 2 * radius];
        vectorized(
            #[inline(always)]
            || {
                for y in 0..height {
                    let line = &mut padded[radius..][..width];
                    for (out, level) in line.iter_mut().zip(self.row(y)) {
                        *out = level * weights[0];
                    }
                    for (offset, &weight) in weights.iter().enumerate().skip(1) {
                        let below = (height - 1) - (height - 1).abs_diff(y + offset);
                        add_pair(line, self.row(y.abs_diff(offset)), self.row(below), weight);
                    }
                    for offset in 1..=radius {
                        padded[radius - offset] = padded[radius + offset];
                        padded[radius + width - 1 + offset] = padded[radius + width - 1 - offset];
                    }
                    levels.extend(padded[radius..][..width].iter().map(|level| level * weights[0]));
                    let line = &mut levels[y * width..];
                    for (offset, &weight) in weights.iter().enumerate().skip(1) {
                        let (left, right) =
                            (&padded[radius - offset..], &padded[radius + offset..]);
                        add_pair(line, left, right, weight);
                    }
                }
            },
        );
        Self { width, height, levels }
    }
}

#[inline(always)]
fn add_pair(sums: &mut [f32], a: &[f32], b: &[f32], weight: f32) {
    for ((sum, a), b) in sums.iter_mut().zip(a).zip(b) {
        *sum += (a + b) * weight;
    }
}
