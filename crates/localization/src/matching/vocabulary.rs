//! Encodes a RootSIFT descriptor as its nearest words of a fixed vocabulary, each with a signature: 64 bits
//! that say on which side of the word it lies along 64 axes.
//!
//! The example `vocabulary` of `mapping` makes `vocabulary.bin`. Codes are never stored or sent, so a
//! release may change it.
//!
//! Invariant: all arithmetic is in integers, so every processor gives the same codes.
//!
//! Source: Jégou, Douze and Schmid, "Hamming Embedding and Weak Geometric Consistency for Large Scale
//! Image Search", ECCV 2008.

use std::sync::LazyLock;

use super::descriptors::SIFT_BINS;
use super::scan::{WordScan, vectorized};

pub(crate) const WORDS: usize = 1024;
const AXES: usize = 64;

/// The words, `[WORDS x 128]` at the scale of `Descriptors`, then the axes, `[128 x AXES]` and signed.
static BYTES: &[u8; (WORDS + AXES) * SIFT_BINS] = include_bytes!("vocabulary.bin");
static VOCABULARY: LazyLock<Vocabulary> = LazyLock::new(Vocabulary::new);

type Projection = [i16; AXES];

struct Vocabulary {
    words: WordScan,
    /// What each bin adds to a projection.
    axes: Vec<Projection>,
    /// The projection of each word.
    centers: Vec<Projection>,
}

#[derive(Clone, Copy)]
pub(crate) struct Code {
    pub(crate) word: usize,
    /// The descriptor's index.
    pub(crate) row: usize,
    pub(crate) signature: u64,
}

impl Vocabulary {
    fn new() -> Self {
        let (words, axes) = BYTES.split_at(WORDS * SIFT_BINS);
        let signed = |bytes: &[u8; AXES]| bytes.map(|byte| i16::from(byte.cast_signed()));
        let axes = Vec::from_iter(axes.as_chunks().0.iter().map(signed));
        let centers = words.as_chunks().0.iter().map(|word| project(&axes, word)).collect();
        Self { words: WordScan::new(words), axes, centers }
    }
}

/// The codes of RootSIFT rows of `Descriptors` in their `words_each` nearest words, ordered by word.
pub(crate) fn encode(rows: &[u8], words_each: usize) -> Vec<Code> {
    let Vocabulary { words, axes, centers } = &*VOCABULARY;
    let nearest = words.nearest(rows, words_each);
    // A counting sort.
    let mut next = vec![0; WORDS + 1];
    nearest.iter().for_each(|word| next[word + 1] += 1);
    (0..WORDS).for_each(|word| next[word + 1] += next[word]);
    let mut codes = vec![Code { word: 0, row: 0, signature: 0 }; nearest.len()];
    vectorized(
        #[inline(always)]
        || {
            for (row, bins) in rows.as_chunks().0.iter().enumerate() {
                let projection = project(axes, bins);
                for &word in &nearest[row * words_each..][..words_each] {
                    let sides = projection.iter().zip(&centers[word]).enumerate();
                    let signature =
                        sides.fold(0, |bits, (at, (a, b))| bits | u64::from(a > b) << at);
                    codes[next[word]] = Code { word, row, signature };
                    next[word] += 1;
                }
            }
        },
    );
    codes
}

#[inline(always)]
fn project(axes: &[Projection], row: &[u8; SIFT_BINS]) -> Projection {
    let mut sums = [0_i16; AXES];
    for (weights, bin) in axes.iter().zip(row) {
        for (sum, weight) in sums.iter_mut().zip(weights) {
            *sum = sum.wrapping_add(weight.wrapping_mul(i16::from(*bin)));
        }
    }
    sums
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::DescriptorKind::RootSift;
    use crate::matching::descriptors::{Descriptors, squared_distance, squared_length};

    #[test]
    fn no_product_with_a_word_or_an_axis_overflows() {
        for word in BYTES.chunks(SIFT_BINS).take(WORDS) {
            assert!(squared_length(word) <= 255 * 255 && word.iter().all(|bin| *bin <= 127));
        }
        for axis in 0..AXES {
            let squares = VOCABULARY.axes.iter().map(|bin| i32::from(bin[axis]).pow(2));
            assert!(squares.sum::<i32>() <= 128 * 128);
        }
    }

    #[test]
    fn codes_agree_with_brute_force() {
        let rows = Descriptors::new(RootSift, &crate::synthetic::descriptors(RootSift, 99, 0, 1).0);
        let (codes, words) = (encode(rows.bytes(), 1), &BYTES.as_chunks::<SIFT_BINS>().0[..WORDS]);
        assert!(codes.len() == 99 && codes.is_sorted_by_key(|code| code.word));
        for Code { word, row, signature } in codes {
            let row = rows.row(row);
            assert_eq!((0..WORDS).min_by_key(|at| squared_distance(row, &words[*at])), Some(word));
            for axis in 0..AXES {
                let terms = row.iter().zip(words[word]).zip(&VOCABULARY.axes);
                let terms =
                    terms.map(|((a, b), it)| (i32::from(*a) - i32::from(b)) * i32::from(it[axis]));
                assert_eq!(signature >> axis & 1 == 1, 0 < terms.sum::<i32>());
            }
        }
    }
}
