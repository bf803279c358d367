//! Compares with all RootSIFT targets at half the cost: by four directions in each cell instead
//! of eight. The few nearest are then ranked by all 128 bins.

use super::{
    Block, FULL_WORDS, LANES, Lowest, block_count, blocks, lowest_keys, sift_tile, target_of,
};
use crate::matching::NearestTwo;
use crate::matching::descriptors::{Descriptors, SIFT_BINS, squared_distance};

/// Of the two nearest in each lane, how many are ranked.
const RANKED: usize = 8;

pub(crate) struct CoarseScan(Vec<Block<{ FULL_WORDS / 2 }>>);

impl CoarseScan {
    pub(in crate::matching) fn new(targets: &Descriptors) -> Self {
        Self(blocks(&halve(targets.bytes())))
    }

    pub(in crate::matching) fn nearest_two(
        &self,
        targets: &Descriptors,
        probes: &[u8],
    ) -> Vec<NearestTwo> {
        let rank = |(probe, lowest): (&[u8; SIFT_BINS], Lowest)| {
            let mut keys: [u64; 2 * LANES] = std::array::from_fn(|at| {
                u64::from(lowest[at / LANES][at % LANES]) << 32 | (at % LANES) as u64
            });
            keys.sort_unstable();
            let mut two = NearestTwo::NONE;
            for key in &keys[..RANKED] {
                let (key, lane) = ((key >> 32) as u32, (key & 0xff) as usize);
                if key != u32::MAX {
                    let target = target_of(key, lane);
                    two.offer(squared_distance(probe, targets.row(target)), target);
                }
            }
            two
        };
        let lowest = lowest_keys(&self.0, &halve(probes), sift_tile);
        probes.as_chunks().0.iter().zip(lowest).map(rank).collect()
    }

    pub(in crate::matching) fn size_bytes(targets: &Descriptors) -> usize {
        block_count(targets.len()) * size_of::<Block<{ FULL_WORDS / 2 }>>()
    }
}

/// Each two bins become their sum over `sqrt(2)`, rounded down, so that no row grows longer.
fn halve(rows: &[u8]) -> Vec<u8> {
    let merged = |&[a, b]: &[u8; 2]| (((u16::from(a) + u16::from(b)) * 181) >> 8).min(127) as u8;
    rows.as_chunks().0.iter().map(merged).collect()
}
