//! Descriptors in the form in which they are compared.
//!
//! Invariant: a RootSIFT row has bins of at most 127 and a length of at most 255, so the dot
//! product of two rows fits 16 bits. The rounding is a thirtieth of the difference between two
//! views of one point. ORB rows are as given.
//!
//! An ALIKED descriptor `v` becomes the 128 bins `c + s v` and `c - s v`. They keep its distances and that
//! invariant, so they are searched as RootSIFT is.

use crate::feature_kind::FeatureKind;
use crate::features::DescriptorKind;

pub(super) const SIFT_BINS: usize = DescriptorKind::RootSift.size_bytes();

/// Rounding adds at most `sqrt(128) / 2` to it.
const SIFT_LENGTH: f32 = 249.0;
/// Distances up to which two descriptors may show one point.
const SIFT_DISTANCE_MAX: f32 = 0.5 * SIFT_LENGTH;
const ORB_DISTANCE_MAX: f32 = 64.0;
/// `c` and `s`. With the rounding, a row's squared length is at most `128 c² + 2 (s + 4)²`.
const ALIKED_CENTER: f32 = 20.5;
const ALIKED_SCALE: f32 = 64.0;
/// In other light, the unit vectors of one point are 0.7 to 0.8 apart. A lower limit misses repeats.
const ALIKED_DISTANCE_MAX: f32 = 0.85 * ALIKED_SCALE * std::f32::consts::SQRT_2;

#[derive(Clone)]
pub(crate) struct Descriptors {
    kind: FeatureKind,
    bytes: Vec<u8>,
}

impl Descriptors {
    pub(crate) fn new(kind: impl Into<FeatureKind>, given: &[u8]) -> Self {
        let kind = kind.into();
        let mut bytes = match kind {
            FeatureKind::RootSift | FeatureKind::Orb => given.to_vec(),
            FeatureKind::AlikedT16 => {
                Vec::from_iter(given.as_chunks().0.iter().map(aliked_bins)).into_flattened()
            }
        };
        if kind == FeatureKind::RootSift {
            bytes.as_chunks_mut().0.iter_mut().for_each(normalize);
        }
        Self { kind, bytes }
    }

    /// The kind whose size and search the rows have.
    pub(crate) fn kind(&self) -> DescriptorKind {
        self.kind.searched_as()
    }

    pub(crate) fn feature_kind(&self) -> FeatureKind {
        self.kind
    }

    pub(crate) fn len(&self) -> usize {
        self.bytes.len() / self.kind().size_bytes()
    }

    pub(crate) fn bytes(&self) -> &[u8] {
        &self.bytes
    }

    pub(crate) fn row(&self, index: usize) -> &[u8] {
        &self.bytes[index * self.kind().size_bytes()..][..self.kind().size_bytes()]
    }

    /// How unlike a row is to one of `other`, which is of the same kind: 0 for equal ones, and about
    /// 1 for the least similar views of one point.
    pub(crate) fn unlikeness(&self, index: usize, other: &Self, other_index: usize) -> f32 {
        let (a, b) = (self.row(index), other.row(other_index));
        match self.kind {
            FeatureKind::AlikedT16 => (squared_distance(a, b) as f32).sqrt() / ALIKED_DISTANCE_MAX,
            FeatureKind::RootSift => (squared_distance(a, b) as f32).sqrt() / SIFT_DISTANCE_MAX,
            FeatureKind::Orb => {
                let bits = a.iter().zip(b).map(|(a, b)| (a ^ b).count_ones());
                bits.fold(0, u32::wrapping_add) as f32 / ORB_DISTANCE_MAX
            }
        }
    }

    pub(crate) fn select(&self, indexes: impl Iterator<Item = usize>) -> Self {
        let mut bytes = Vec::with_capacity(indexes.size_hint().0 * self.kind().size_bytes());
        indexes.for_each(|index| bytes.extend_from_slice(self.row(index)));
        Self { kind: self.kind, bytes }
    }

    /// The RootSIFT descriptors that the mirrored photo would have. Not for ORB, whose tests have
    /// no mirror images among them.
    ///
    /// SIFT has 4 x 4 cells of 8 directions, in a frame along the keypoint's orientation. A mirror
    /// reverses the rows of cells and the sense of the directions.
    pub(crate) fn mirrored(mut self) -> Self {
        assert_eq!(self.kind, FeatureKind::RootSift);
        for row in self.bytes.as_chunks_mut::<SIFT_BINS>().0 {
            row.as_chunks_mut::<32>().0.reverse();
            row.as_chunks_mut::<8>().0.iter_mut().for_each(|cell| cell[1..].reverse());
        }
        self
    }
}

#[expect(clippy::cast_possible_truncation, clippy::cast_sign_loss, reason = "0 to 249 * 2^16")]
fn normalize(row: &mut [u8; SIFT_BINS]) {
    let scale = (65_536.0 * SIFT_LENGTH / (squared_length(row).max(1) as f32).sqrt()) as u32;
    for bin in row {
        *bin = (u32::from(*bin).wrapping_mul(scale).wrapping_add(1 << 15) >> 16).min(127) as u8;
    }
}

#[expect(clippy::cast_possible_truncation, clippy::cast_sign_loss, reason = "a negative bin is 0")]
fn aliked_bins(given: &[u8; SIFT_BINS / 2]) -> [u8; SIFT_BINS] {
    let values = given.map(|byte| f32::from(byte.cast_signed()));
    let scale =
        ALIKED_SCALE / values.iter().map(|value| value * value).sum::<f32>().sqrt().max(1.0);
    let mut bins = [0; SIFT_BINS];
    for (pair, value) in bins.as_chunks_mut().0.iter_mut().zip(values) {
        *pair = [value, -value].map(|value| (ALIKED_CENTER + 0.5 + value * scale) as u8);
    }
    bins
}

/// Of a row of 64 or 128 bins.
pub(super) fn squared_length(row: &[u8]) -> u32 {
    squared_distance(row, &[0; SIFT_BINS][..row.len()])
}

#[cfg(all(target_arch = "wasm32", target_feature = "simd128"))]
pub(super) use super::scan::wasm::squared_distance;

/// Of rows of 64 or 128 bins.
#[cfg(not(all(target_arch = "wasm32", target_feature = "simd128")))]
pub(super) fn squared_distance(a: &[u8], b: &[u8]) -> u32 {
    #[cfg(target_arch = "x86_64")]
    if let Some(token) = fearless_simd::Level::new().as_avx2() {
        return super::scan::avx2::squared_distance(token, a, b);
    }
    // Wrapping arithmetic, here and in the scans, lets builds with overflow checks use vectors too.
    let differences = a.iter().zip(b).map(|(a, b)| u32::from(a.abs_diff(*b)));
    differences.fold(0, |sum, difference| sum.wrapping_add(difference * difference))
}
