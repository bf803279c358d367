//! Finds near RootSIFT descriptors in a large set with a forest of randomly rotated k-d trees.
//!
//! The trees hold the 16 principal components, each in another rotation. A probe descends to one
//! leaf of each, and the candidates are ranked by all 128 bins (Silpa-Anan and Hartley,
//! "Optimised KD-trees for fast image descriptor matching", CVPR 2008).
//!
//! Each tree leaves out another eighth of the targets. Otherwise all trees would agree on the best
//! matches, and the ratio test would have no second neighbour for just those.

use kiddo::{ImmutableKdTree, SquaredEuclidean};

use super::NearestTwo;
use super::descriptors::{Descriptors, SIFT_BINS, squared_distance};
use crate::random::Random;

const COMPONENTS: usize = 16;
const TREES: usize = 16;
const PARTS: usize = 8;
/// Descriptors from which the components are estimated, at most.
const SAMPLE_MAX: usize = 2048;
const SUBSPACE_ITERATIONS: usize = 8;

type Reduced = [f32; COMPONENTS];

pub(super) struct Forest {
    /// For each bin, its weight in each component.
    components: Vec<Reduced>,
    trees: Vec<Tree>,
    entries: usize,
}

struct Tree {
    rotation: Vec<Reduced>,
    points: ImmutableKdTree<f32, COMPONENTS>,
}

impl Forest {
    /// `None` if kiddo cannot build a tree of these targets.
    pub(super) fn new(targets: &Descriptors) -> Option<Self> {
        let mut random = Random::new(0);
        let components = principal_components(targets, &mut random);
        let rows = targets.bytes().chunks_exact(SIFT_BINS);
        let reduced: Vec<Reduced> = rows.map(|row| reduce(&components, row)).collect();
        let (mut trees, mut entries) = (Vec::new(), 0);
        for tree in 0..TREES {
            let rotation = random_basis(COMPONENTS, &mut random);
            let kept =
                (0_u32..).zip(&reduced).filter(|(at, _)| *at as usize % PARTS != tree % PARTS);
            let points: Vec<(u32, Reduced)> =
                kept.map(|(at, point)| (at, combine(&rotation, point.iter().copied()))).collect();
            entries += points.len();
            trees.push(Tree { rotation, points: ImmutableKdTree::new_from_entries(&points).ok()? });
        }
        Some(Self { components, trees, entries })
    }

    pub(super) fn nearest_two(&self, targets: &Descriptors, probes: &[u8]) -> Vec<NearestTwo> {
        let search = |probe: &[u8]| {
            let reduced = reduce(&self.components, probe);
            let mut candidates = [0; TREES];
            for (candidate, tree) in candidates.iter_mut().zip(&self.trees) {
                let point = combine(&tree.rotation, reduced.into_iter());
                let query = tree.points.query(&point).nearest_one::<SquaredEuclidean<f32>>();
                *candidate = query.approx().execute().item as usize;
            }
            let mut two = NearestTwo::NONE;
            for (at, &index) in candidates.iter().enumerate() {
                if !candidates[..at].contains(&index) {
                    two.offer(squared_distance(probe, targets.row(index)), index);
                }
            }
            two
        };
        probes.chunks_exact(SIFT_BINS).map(search).collect()
    }

    /// An entry is its point, its index and a share of the inner nodes.
    pub(super) fn size_bytes(&self) -> usize {
        self.entries * (size_of::<Reduced>() + 6)
    }
}

fn reduce(components: &[Reduced], row: &[u8]) -> Reduced {
    combine(components, row.iter().map(|&bin| f32::from(bin)))
}

/// The sum of `rows`, each times its weight.
fn combine(rows: &[Reduced], weights: impl Iterator<Item = f32>) -> Reduced {
    let mut sum = [0.0; COMPONENTS];
    for (row, weight) in rows.iter().zip(weights) {
        sum.iter_mut().zip(row).for_each(|(sum, value)| *sum += weight * value);
    }
    sum
}

/// An orthonormal basis of the directions of most variance, by subspace iteration.
fn principal_components(targets: &Descriptors, random: &mut Random) -> Vec<Reduced> {
    let rows = targets.bytes().as_chunks::<SIFT_BINS>().0.iter();
    let sample = rows.step_by(targets.len().div_ceil(SAMPLE_MAX));
    let sample: Vec<[f32; SIFT_BINS]> = sample.map(|row| row.map(f32::from)).collect();
    let mean: [f32; SIFT_BINS] = std::array::from_fn(|bin| {
        sample.iter().map(|row| row[bin]).sum::<f32>() / sample.len() as f32
    });
    let mut basis = random_basis(SIFT_BINS, random);
    for _ in 0..SUBSPACE_ITERATIONS {
        // Starting from the basis itself keeps it whole where the sample has no variance.
        let mut next = basis.clone();
        for row in &sample {
            let centred = || row.iter().zip(&mean).map(|(bin, mean)| bin - mean);
            let reduced = combine(&basis, centred());
            for (next, bin) in next.iter_mut().zip(centred()) {
                next.iter_mut().zip(reduced).for_each(|(sum, value)| *sum += bin * value);
            }
        }
        basis = orthonormal(next);
    }
    basis
}

#[expect(clippy::cast_possible_truncation, reason = "any value near it does as well")]
fn random_basis(rows: usize, random: &mut Random) -> Vec<Reduced> {
    orthonormal((0..rows).map(|_| std::array::from_fn(|_| random.normal() as f32)).collect())
}

/// Gram-Schmidt on the columns.
fn orthonormal(mut rows: Vec<Reduced>) -> Vec<Reduced> {
    let dot = |rows: &[Reduced], a: usize, b: usize| rows.iter().map(|r| r[a] * r[b]).sum::<f32>();
    for column in 0..COMPONENTS {
        for earlier in 0..column {
            let along = dot(&rows, column, earlier);
            rows.iter_mut().for_each(|row| row[column] -= along * row[earlier]);
        }
        let length = dot(&rows, column, column).sqrt().max(1e-12);
        rows.iter_mut().for_each(|row| row[column] /= length);
    }
    rows
}
