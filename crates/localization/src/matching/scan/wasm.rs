//! The scans with WebAssembly's SIMD. It has no product of bytes, so bins are widened to 16 bits.

use std::arch::wasm32::{
    i32x4_add, i32x4_dot_i16x8, i32x4_shl, i32x4_splat, i32x4_sub, u8x16_max, u8x16_min, u8x16_sub,
    u16x8_extend_high_u8x16, u16x8_extend_low_u8x16, u16x8_shr, u16x8_splat, u32x4,
    u32x4_extract_lane, u32x4_max, u32x4_min, u32x4_splat, u64x2, v128, v128_and,
};

use super::{BLOCK_BITS, Block, Lowest, Row};

/// Probes that pass a block together: their eight sums fill half of the registers.
const PROBES: usize = 4;

pub(super) fn sift_tile<const WORDS: usize>(
    tile: &[Block<WORDS>],
    probes: &[Row<WORDS>],
    lowest: &mut [Lowest],
) {
    for (probes, lowest) in probes.chunks(PROBES).zip(lowest.chunks_mut(PROBES)) {
        // For each word and probe: bins 0 and 2, and bins 1 and 3.
        let mut rows = [[[0_u32; 2]; PROBES]; WORDS];
        for (at, probe) in probes.iter().enumerate() {
            for (row, word) in rows.iter_mut().zip(probe.map(u32::from_le_bytes)) {
                row[at] = [word & 0x00ff_00ff, word >> 8 & 0x00ff_00ff];
            }
        }
        let mut keys = [[[u32x4_splat(u32::MAX); 2]; 2]; PROBES];
        for (keys, lowest) in keys.iter_mut().zip(lowest.iter()) {
            *keys = lowest.map(|lanes| halves(&lanes));
        }
        for block in tile {
            let sums = dot_products(block, &rows);
            for ([best, second], sums) in keys.iter_mut().zip(sums) {
                for (half, base) in halves(&block.keys).into_iter().enumerate() {
                    let key = i32x4_sub(base, i32x4_shl(sums[half], BLOCK_BITS + 1));
                    second[half] = u32x4_min(second[half], u32x4_max(best[half], key));
                    best[half] = u32x4_min(best[half], key);
                }
            }
        }
        for (keys, lowest) in keys.iter().flatten().zip(lowest.iter_mut().flatten()) {
            lowest.as_chunks_mut().0.copy_from_slice(&keys.map(lanes));
        }
    }
}

/// Of each probe with the block's first four targets, and its last four.
#[inline(always)]
fn dot_products<const WORDS: usize>(
    block: &Block<WORDS>,
    rows: &[[[u32; 2]; PROBES]; WORDS],
) -> [[v128; 2]; PROBES] {
    let mut sums = [[i32x4_splat(0); 2]; PROBES];
    for (word, row) in block.words.iter().zip(rows) {
        let (left, right) = (load(&word.as_chunks().0[0]), load(&word.as_chunks().0[1]));
        let low_bytes = u16x8_splat(0xff);
        let even = [v128_and(left, low_bytes), v128_and(right, low_bytes)];
        let odd = [u16x8_shr(left, 8), u16x8_shr(right, 8)];
        // Written out, so that the sums stay in registers however the module is optimized.
        let mut add = |at: usize| {
            let bins = [u32x4_splat(row[at][0]), u32x4_splat(row[at][1])];
            let dot = |half: usize| {
                i32x4_add(i32x4_dot_i16x8(even[half], bins[0]), i32x4_dot_i16x8(odd[half], bins[1]))
            };
            sums[at] = [i32x4_add(sums[at][0], dot(0)), i32x4_add(sums[at][1], dot(1))];
        };
        add(0);
        add(1);
        add(2);
        add(3);
    }
    sums
}

/// Of rows whose length is a multiple of 16.
pub(in crate::matching) fn squared_distance(a: &[u8], b: &[u8]) -> u32 {
    let mut sums = i32x4_splat(0);
    for (a, b) in a.as_chunks().0.iter().zip(b.as_chunks().0) {
        let apart = u8x16_sub(u8x16_max(load(a), load(b)), u8x16_min(load(a), load(b)));
        let (low, high) = (u16x8_extend_low_u8x16(apart), u16x8_extend_high_u8x16(apart));
        sums = i32x4_add(sums, i32x4_add(i32x4_dot_i16x8(low, low), i32x4_dot_i16x8(high, high)));
    }
    lanes(sums).iter().sum()
}

#[inline(always)]
fn load(bytes: &[u8; 16]) -> v128 {
    let words = bytes.as_chunks().0;
    u64x2(u64::from_le_bytes(words[0]), u64::from_le_bytes(words[1]))
}

#[inline(always)]
fn halves(&[a, b, c, d, e, f, g, h]: &[u32; 8]) -> [v128; 2] {
    [u32x4(a, b, c, d), u32x4(e, f, g, h)]
}

#[inline(always)]
fn lanes(vector: v128) -> [u32; 4] {
    [
        u32x4_extract_lane::<0>(vector),
        u32x4_extract_lane::<1>(vector),
        u32x4_extract_lane::<2>(vector),
        u32x4_extract_lane::<3>(vector),
    ]
}
