//! Makes the vocabulary by which `localization` ranks maps, from images that it renders.
//!
//! ```sh
//! cargo run -p anchorhold-mapping --example vocabulary crates/localization/src/matching/vocabulary.bin
//! ```
//!
//! The words are k-means centers of the images' RootSIFT descriptors. The axes are a random orthogonal
//! basis of the 64 directions in which descriptors differ most from their words.

use std::array::from_fn;

use anchorhold_mapping::numbers::{Random, to_i8, to_u8, to_usize};
use anchorhold_mapping::{GrayImage, root_sift};

const SEED: u64 = 1;
const SIDE_PX: usize = 320;
const SHAPES: usize = 400;
const DESCRIPTORS: usize = 40_000;
const BINS: usize = 128;
const WORDS: usize = 1024;
const AXES: usize = 64;
const CLUSTER_ROUNDS: usize = 6;
const AXES_ROUNDS: usize = 60;
/// `root_sift` gives descriptors of length 512, and `localization` compares them at 249.
const DESCRIPTOR_SCALE: f64 = 249.0 / 512.0;
/// The bins of a word are multiples of this, so that the WebAssembly module compresses better.
const WORD_STEP: u8 = 4;
/// With this length the dot product of an axis and a descriptor fits 16 bits.
const AXIS_LENGTH: f64 = 120.0;

type Row = [u8; BINS];
type Vector = [f64; BINS];

fn main() -> std::io::Result<()> {
    std::fs::write(std::env::args().nth(1).expect("usage: vocabulary FILE"), vocabulary())
}

/// `[WORDS x BINS]` unsigned bytes, then `[BINS x AXES]` signed ones.
fn vocabulary() -> Vec<u8> {
    let (random, mut rows) = (&mut Random(SEED), Vec::new());
    while rows.len() < DESCRIPTORS {
        let pixels = render(random);
        let image = GrayImage::new(SIDE_PX, SIDE_PX, &pixels).expect("the image is a square");
        let features = root_sift(image, 1_000).expect("the image is small");
        let scaled = |row: &Row| row.map(|bin| to_u8(f64::from(bin) * DESCRIPTOR_SCALE));
        rows.extend(features.descriptors().as_chunks().0.iter().map(scaled));
    }
    let words = cluster(&rows);
    let axes = axes(&rows, &words, random);
    let mut bytes = words.into_flattened();
    for bin in 0..BINS {
        bytes.extend(axes.iter().map(|axis| to_i8(axis[bin] * AXIS_LENGTH).cast_unsigned()));
    }
    bytes
}

/// Overlapping shaded shapes, the large ones first, with blur and noise.
fn render(random: &mut Random) -> Vec<u8> {
    let mut levels = vec![128.0; SIDE_PX * SIDE_PX];
    let (slope, disorder) = (random.between(-1.0, 1.0), random.between(0.0, 1.0));
    for shape in 1..=to_usize(SHAPES as f64 * random.between(0.15, 1.0)) {
        // As in a room, many edges are parallel.
        let is_free = random.between(0.0, 1.0) < disorder * disorder;
        let slope = if is_free { random.between(-1.0, 1.0) } else { slope };
        paint(&mut levels, 70.0 / (shape as f64).sqrt(), slope, random);
    }
    for _ in 0..to_usize(random.between(0.5, 3.0)) {
        levels = blur_and_transpose(&blur_and_transpose(&levels));
    }
    let noise = random.between(1.0, 6.0);
    levels.iter().map(|level| to_u8(level + random.between(-noise, noise))).collect()
}

/// Adds a rectangle or an ellipse, which may be as thin as a bar.
fn paint(levels: &mut [f64], radius_px: f64, slope: f64, random: &mut Random) {
    let center = [0; 2].map(|_| random.between(0.0, SIDE_PX as f64));
    let stretch = random.between(0.15, 1.0);
    let stretch = if random.between(0.0, 1.0) < 0.5 { stretch } else { 1.0 / stretch };
    let (is_round, level) = (random.between(0.0, 1.0) < 0.25, random.between(20.0, 235.0));
    let (shading, opacity) =
        ([0; 2].map(|_| random.between(-25.0, 25.0)), random.between(0.2, 1.0));
    let reach = 1.5 * radius_px * stretch.max(1.0 / stretch);
    let [columns, rows] = center.map(|at| to_usize(at - reach)..to_usize(at + reach).min(SIDE_PX));
    for y in rows {
        for x in columns.clone() {
            let (dx, dy) = ((x as f64 - center[0]) / radius_px, (y as f64 - center[1]) / radius_px);
            let (u, v) = ((dx + slope * dy) * stretch, (dy - slope * dx) / stretch);
            let distance = if is_round { u * u + v * v } else { u.abs().max(v.abs()) };
            if distance <= 1.0 {
                let pixel = &mut levels[y * SIDE_PX + x];
                *pixel += opacity * (level + shading[0] * u + shading[1] * v - *pixel);
            }
        }
    }
}

fn blur_and_transpose(levels: &[f64]) -> Vec<f64> {
    let blurred = |at: usize| {
        let (x, row) = (at / SIDE_PX, &levels[at % SIDE_PX * SIDE_PX..]);
        (row[x.saturating_sub(1)] + 2.0 * row[x] + row[(x + 1).min(SIDE_PX - 1)]) / 4.0
    };
    (0..levels.len()).map(blurred).collect()
}

/// Lloyd's algorithm.
fn cluster(rows: &[Row]) -> Vec<Row> {
    let mut words = Vec::from_iter(rows.iter().step_by(rows.len() / WORDS).take(WORDS).copied());
    for _ in 0..CLUSTER_ROUNDS {
        let mut sums = vec![([0.0; BINS], 0.0); WORDS];
        for row in rows {
            let (sum, count) = &mut sums[nearest(&words, row)];
            add(sum, 1.0, &row.map(f64::from));
            *count += 1.0;
        }
        for (word, (sum, count)) in words.iter_mut().zip(sums).filter(|(_, it)| 0.0 < it.1) {
            *word = sum.map(|bin| to_u8(bin / count / f64::from(WORD_STEP)) * WORD_STEP);
        }
    }
    words
}

fn nearest(words: &[Row], row: &Row) -> usize {
    // Wrapping arithmetic lets a build with overflow checks use vectors.
    let distance = |at: &usize| {
        let squares = words[*at].iter().zip(row).map(|(a, b)| u16::from(a.abs_diff(*b)).pow(2));
        squares.map(u32::from).fold(0, u32::wrapping_add)
    };
    (0..words.len()).min_by_key(distance).unwrap_or(0)
}

/// Orthogonal iteration finds the principal directions. Mixing them gives all axes a like variance.
fn axes(rows: &[Row], words: &[Row], random: &mut Random) -> Vec<Vector> {
    let mut covariance = vec![[0.0; BINS]; BINS];
    for row in rows {
        let word = &words[nearest(words, row)];
        let residual: Vector = from_fn(|bin| f64::from(row[bin]) - f64::from(word[bin]));
        covariance.iter_mut().zip(residual).for_each(|(sum, bin)| add(sum, bin, &residual));
    }
    let mut principal = orthonormal((0..AXES).map(|_| from_fn(|_| random.between(-1.0, 1.0))));
    for _ in 0..AXES_ROUNDS {
        principal = orthonormal(principal.iter().map(|it| from_fn(|at| dot(&covariance[at], it))));
    }
    orthonormal((0..AXES).map(|_| {
        let mut mixed = [0.0; BINS];
        principal.iter().for_each(|axis| add(&mut mixed, random.between(-1.0, 1.0), axis));
        mixed
    }))
}

/// The Gram-Schmidt process.
fn orthonormal(vectors: impl Iterator<Item = Vector>) -> Vec<Vector> {
    let mut basis = Vec::new();
    for mut vector in vectors {
        for axis in &basis {
            let along = dot(&vector, axis);
            add(&mut vector, -along, axis);
        }
        let length = dot(&vector, &vector).sqrt();
        basis.push(vector.map(|bin| bin / length));
    }
    basis
}

fn dot(a: &Vector, b: &Vector) -> f64 {
    a.iter().zip(b).map(|(a, b)| a * b).sum()
}

fn add(sum: &mut Vector, factor: f64, vector: &Vector) {
    sum.iter_mut().zip(vector).for_each(|(sum, bin)| *sum += factor * bin);
}

#[test]
#[ignore = "long: clusters 40,000 descriptors"]
fn the_program_reproduces_the_vocabulary() {
    let path = concat!(env!("CARGO_MANIFEST_DIR"), "/../localization/src/matching/vocabulary.bin");
    assert!(vocabulary() == std::fs::read(path).unwrap(), "run the example `vocabulary` again");
}
