//! Finds the two nearest descriptors by comparing with all of them.
//!
//! RootSIFT targets are stored in blocks of eight, four bins of each side by side, so that one
//! vector instruction multiplies four bins of a probe with eight targets. Each of the eight lanes
//! keeps its two lowest keys; a key is `(|target|² - 2 probe·target + OFFSET) << 15 | block`.
//!
//! Invariant: the code for AVX2, NEON and WebAssembly and the portable one compute the same keys.

#[cfg(target_arch = "x86_64")]
pub(super) mod avx2;
mod coarse;
#[cfg(target_arch = "aarch64")]
mod neon;
#[cfg(all(target_arch = "wasm32", target_feature = "simd128"))]
pub(super) mod wasm;

use super::NearestTwo;
use super::descriptors::{Descriptors, SIFT_BINS, squared_length};
use crate::features::{DescriptorKind, LANDMARKS_MAX};
pub(super) use coarse::CoarseScan;

const LANES: usize = 8;
const FULL_WORDS: usize = SIFT_BINS / 4;
const BLOCK_BITS: u32 = 15;
/// The greatest squared length of a row. It keeps the distance part of a key within 17 bits.
const OFFSET: u32 = 255 * 255;
/// Blocks that all probes pass before the next are read: 140 KB, which stay in the cache.
const TILE_BLOCKS: usize = 128;

const _: () = assert!(LANDMARKS_MAX <= LANES << BLOCK_BITS);

pub(super) enum Scan {
    /// An even number of blocks.
    RootSift(Vec<Block<FULL_WORDS>>),
    Orb(Vec<[u64; 4]>),
}

#[derive(Clone)]
#[repr(align(32))]
pub(super) struct Block<const WORDS: usize> {
    words: [[u8; 4 * LANES]; WORDS],
    /// The key of each lane for a dot product of zero. `u32::MAX` in an unused lane.
    keys: [u32; LANES],
}

/// The lowest and the second lowest key of each lane.
type Lowest = [[u32; LANES]; 2];

impl Scan {
    pub(super) fn new(targets: &Descriptors) -> Self {
        if targets.kind() == DescriptorKind::Orb {
            return Self::Orb(targets.bytes().as_chunks().0.iter().map(orb_words).collect());
        }
        Self::RootSift(blocks(targets.bytes()))
    }

    /// For each row of `probes`, which are rows of [`Descriptors`] of the targets' kind.
    pub(super) fn nearest_two(&self, probes: &[u8]) -> Vec<NearestTwo> {
        match self {
            Self::RootSift(blocks) => merge_lanes(probes, &lowest_keys(blocks, probes, sift_tile)),
            Self::Orb(targets) => {
                #[cfg(target_arch = "x86_64")]
                if let Some(token) = fearless_simd::Level::new().as_avx2() {
                    return avx2::orb_scan(token, targets, probes);
                }
                orb_scan(targets, probes)
            }
        }
    }

    #[cfg(test)]
    pub(super) fn nearest_two_portable(&self, probes: &[u8]) -> Vec<NearestTwo> {
        match self {
            Self::RootSift(blocks) => {
                merge_lanes(probes, &lowest_keys(blocks, probes, sift_tile_portable))
            }
            Self::Orb(targets) => orb_scan(targets, probes),
        }
    }

    /// The memory of a scan of these targets.
    pub(super) fn size_bytes(targets: &Descriptors) -> usize {
        match targets.kind() {
            DescriptorKind::RootSift => block_count(targets.len()) * size_of::<Block<FULL_WORDS>>(),
            DescriptorKind::Orb => targets.bytes().len(),
        }
    }
}

/// Finds a few nearest words of a vocabulary that fills its blocks.
pub(super) struct WordScan(Vec<Block<FULL_WORDS>>);

impl WordScan {
    pub(super) fn new(words: &[u8]) -> Self {
        Self(blocks(words))
    }

    /// `count` indexes for each probe, the nearest first. A lane gives two at most, so only the first two
    /// are exact.
    pub(super) fn nearest(&self, probes: &[u8], count: usize) -> Vec<usize> {
        let mut nearest = Vec::new();
        for [mut best, mut second] in lowest_keys(&self.0, probes, sift_tile) {
            for _ in 0..count {
                let lane = (0..LANES).min_by_key(|lane| best[*lane]).unwrap_or(0);
                nearest.push(target_of(best[lane], lane));
                best[lane] = std::mem::replace(&mut second[lane], u32::MAX);
            }
        }
        nearest
    }
}

/// Runs `work`, which must be inlined, with AVX2 and the bit count instruction if the processor has them.
#[inline(always)]
pub(crate) fn vectorized(work: impl FnOnce()) {
    #[cfg(target_arch = "x86_64")]
    if let Some(token) = fearless_simd::Level::new().as_avx2() {
        return fearless_simd::Simd::vectorize(token, work);
    }
    work();
}

fn block_count(rows: usize) -> usize {
    rows.div_ceil(2 * LANES) * 2
}

/// Of rows of `4 * WORDS` bins.
fn blocks<const WORDS: usize>(rows: &[u8]) -> Vec<Block<WORDS>> {
    let unused = Block { words: [[0; 4 * LANES]; WORDS], keys: [u32::MAX; LANES] };
    let mut blocks = vec![unused; block_count(rows.len() / (4 * WORDS))];
    for ((block, rows), number) in blocks.iter_mut().zip(rows.chunks(LANES * 4 * WORDS)).zip(0..) {
        for (lane, row) in rows.chunks_exact(4 * WORDS).enumerate() {
            block.keys[lane] = (squared_length(row) + OFFSET) << BLOCK_BITS | number;
            for (word, bins) in block.words.iter_mut().zip(row.as_chunks::<4>().0) {
                word.as_chunks_mut().0[lane] = *bins;
            }
        }
    }
    blocks
}

type Row<const WORDS: usize> = [[u8; 4]; WORDS];

fn lowest_keys<const WORDS: usize>(
    blocks: &[Block<WORDS>],
    probes: &[u8],
    scan_tile: fn(&[Block<WORDS>], &[Row<WORDS>], &mut [Lowest]),
) -> Vec<Lowest> {
    let probes = probes.as_chunks().0.as_chunks().0;
    let mut lowest = vec![[[u32::MAX; LANES]; 2]; probes.len()];
    for tile in blocks.chunks(TILE_BLOCKS) {
        scan_tile(tile, probes, &mut lowest);
    }
    lowest
}

fn target_of(key: u32, lane: usize) -> usize {
    (key % (1 << BLOCK_BITS)) as usize * LANES + lane
}

fn merge_lanes(probes: &[u8], lowest: &[Lowest]) -> Vec<NearestTwo> {
    let merge = |(probe, [best, second]): (&[u8; SIFT_BINS], &Lowest)| {
        let length = squared_length(probe);
        let mut two = NearestTwo::NONE;
        let offer = |two: &mut NearestTwo, key: u32, lane: usize| {
            if key != u32::MAX {
                two.offer((key >> BLOCK_BITS) + length - OFFSET, target_of(key, lane));
            }
        };
        (0..LANES).for_each(|lane| offer(&mut two, best[lane], lane));
        let lane = two.indexes()[0] % LANES;
        offer(&mut two, second[lane], lane);
        two
    };
    probes.as_chunks().0.iter().zip(lowest).map(merge).collect()
}

fn sift_tile<const WORDS: usize>(
    tile: &[Block<WORDS>],
    probes: &[Row<WORDS>],
    lowest: &mut [Lowest],
) {
    #[cfg(target_arch = "x86_64")]
    if let Some(token) = fearless_simd::Level::new().as_avx2() {
        return avx2::sift_tile::<WORDS>(token, tile, probes, lowest);
    }
    #[cfg(target_arch = "aarch64")]
    if let Some(token) = fearless_simd::Level::new().as_neon() {
        return neon::sift_tile::<WORDS>(token, tile, probes, lowest);
    }
    #[cfg(all(target_arch = "wasm32", target_feature = "simd128"))]
    wasm::sift_tile(tile, probes, lowest);
    #[cfg(not(all(target_arch = "wasm32", target_feature = "simd128")))]
    sift_tile_portable(tile, probes, lowest);
}

/// For processors that have no kernel of their own.
#[cfg(not(all(target_arch = "wasm32", target_feature = "simd128")))]
fn sift_tile_portable<const WORDS: usize>(
    tile: &[Block<WORDS>],
    probes: &[Row<WORDS>],
    lowest: &mut [Lowest],
) {
    for (probe, [best, second]) in probes.iter().zip(lowest) {
        let repeated: [[u8; 4 * LANES]; WORDS] =
            std::array::from_fn(|word| std::array::from_fn(|at| probe[word][at % 4]));
        for block in tile {
            let mut sums = [0_u16; 4 * LANES];
            for (ours, theirs) in repeated.iter().zip(&block.words) {
                for at in 0..4 * LANES {
                    sums[at] = sums[at].wrapping_add(u16::from(ours[at]) * u16::from(theirs[at]));
                }
            }
            for (lane, sums) in sums.as_chunks::<4>().0.iter().enumerate() {
                let dot: u32 = sums.iter().map(|&sum| u32::from(sum)).sum();
                let key = block.keys[lane].wrapping_sub(dot << (BLOCK_BITS + 1));
                second[lane] = second[lane].min(best[lane].max(key));
                best[lane] = best[lane].min(key);
            }
        }
    }
}

#[inline(always)]
fn orb_words(row: &[u8; 32]) -> [u64; 4] {
    std::array::from_fn(|word| u64::from_le_bytes(row.as_chunks().0[word]))
}

/// Inlined, so that it counts bits with the instructions of its caller.
#[inline(always)]
fn orb_scan(targets: &[[u64; 4]], probes: &[u8]) -> Vec<NearestTwo> {
    let probes = probes.as_chunks().0;
    let mut nearest = vec![NearestTwo::NONE; probes.len()];
    for (probe, two) in probes.iter().zip(&mut nearest) {
        let probe = orb_words(probe);
        let mut bound = u64::MAX;
        for (index, target) in targets.iter().enumerate() {
            let bits = |word: usize| (probe[word] ^ target[word]).count_ones();
            let distance = bits(0) + bits(1) + bits(2) + bits(3);
            if u64::from(distance) < bound {
                two.offer(distance, index);
                bound = two.0[1] >> 32;
            }
        }
    }
    nearest
}
