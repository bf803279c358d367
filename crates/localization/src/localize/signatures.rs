//! Ranks RootSIFT maps by the words and signatures of all their landmarks.
//!
//! A keypoint notes the fewest bits in which it differs from a landmark of each map, within its nearest
//! words. Its vote for a map halves with each bit beyond its best map. Votes are not shared among maps,
//! which would punish a room with many anchors. A vote counts less in a word that the map has often, because
//! a carpet or a ceiling has a near landmark for anything (Jégou, Douze and Schmid, "On the Burstiness of
//! Visual Elements", CVPR 2009).
//!
//! Invariant: the order depends on nothing but the photo and the maps that are given.

use std::collections::BinaryHeap;

use crate::feature_kind::FeatureKind;
use crate::matching::vectorized;
use crate::matching::vocabulary::{Code, WORDS, encode};
use crate::prepared_map::PreparedMap;
use crate::query::Query;
use crate::random::scattered;

const WORDS_OF_KEYPOINT: usize = 3;
/// A keypoint whose best signature differs in more bits has less than a whole vote.
const SURE_BITS: u8 = 14;
/// The votes of all keypoints fit 32 bits.
const WHOLE_VOTE: f32 = 65_536.0;
/// Landmarks of one map in one word, at most. It bounds the time that a map of equal descriptors takes.
const WORD_LANDMARKS_MAX: usize = 255;
/// A map counts as this much larger, so that one accident does not lift a tiny map.
const LANDMARKS_ADDED: i64 = 256;
/// A rate is the votes of this many landmarks.
const RATE_LANDMARKS: i64 = 1_024;

/// A keypoint's nearest landmark in a map. The high byte has the bits in which they differ, and the low one the
/// number of the map's landmarks in that word.
type Nearest = u16;

/// What [`Search::rank`](super::Search::rank) reads of a map: 8 bytes for each landmark, and 4 KB.
pub struct MapSignatures {
    /// Where the signatures of each word begin, and where the last ones end.
    starts: Vec<u32>,
    signatures: Vec<u64>,
}

impl MapSignatures {
    /// Takes about as long as matching 1,000 keypoints with the map. A map of another kind than
    /// RootSIFT has no signatures, and gets no votes.
    pub fn of(map: &PreparedMap) -> Self {
        let is_sift = map.feature_kind() == FeatureKind::RootSift;
        let codes = encode(if is_sift { map.index().targets().bytes() } else { &[] }, 1);
        let (mut starts, mut signatures) = (vec![0; WORDS + 1], Vec::with_capacity(codes.len()));
        for word in codes.chunk_by(|a, b| a.word == b.word) {
            for code in word.iter().take(WORD_LANDMARKS_MAX) {
                starts[code.word + 1] += 1;
                signatures.push(code.signature);
            }
        }
        (0..WORDS).for_each(|word| starts[word + 1] += starts[word]);
        Self { starts, signatures }
    }

    /// The memory that it holds for a map of so many landmarks.
    pub const fn size_bytes_for(landmarks: usize) -> usize {
        size_of::<Self>() + (WORDS + 1) * size_of::<u32>() + landmarks * size_of::<u64>()
    }

    /// Lowers each keypoint's entry to its nearest landmark.
    #[inline(always)]
    #[expect(clippy::cast_possible_truncation, reason = "both parts fit a byte")]
    fn compare(&self, keypoints: &[Code], nearest: &mut [Nearest]) {
        for &Code { word, row, signature } in keypoints {
            let own = &self.signatures[self.starts[word] as usize..self.starts[word + 1] as usize];
            let bits = own.iter().map(|it| (it ^ signature).count_ones()).fold(u64::BITS, u32::min);
            nearest[row] = nearest[row].min(Nearest::from_be_bytes([bits as u8, own.len() as u8]));
        }
    }

    /// The sum of the keypoints' votes. `best` has each keypoint's fewest bits in any map.
    #[expect(
        clippy::cast_possible_truncation,
        clippy::cast_sign_loss,
        reason = "at most a whole vote"
    )]
    fn votes(&self, nearest: &[Nearest], best: &[u8]) -> u32 {
        let usual = 1.0 + self.signatures.len() as f32 / WORDS as f32;
        let votes: [u32; WORD_LANDMARKS_MAX + 1] =
            std::array::from_fn(|count| (WHOLE_VOTE / (1.0 + count as f32 / usual).sqrt()) as u32);
        let vote = |(nearest, best): (&Nearest, &u8)| {
            let [bits, count] = nearest.to_be_bytes();
            votes[usize::from(count)] >> (bits - best).min(31)
        };
        nearest.iter().zip(best).map(vote).sum()
    }
}

/// The indexes of the maps, the likeliest first. `None` if `should_stop` ended the work.
pub(super) fn rank(
    query: &Query,
    maps: &[&MapSignatures],
    keypoints_max: usize,
    should_stop: &dyn Fn() -> bool,
) -> Option<Vec<usize>> {
    let all = query.descriptors();
    let count = all.len().min(keypoints_max);
    if count == 0 || all.feature_kind() != FeatureKind::RootSift {
        return Some((0..maps.len()).collect());
    }
    // Our extractor gives the strongest keypoints first, but a client's may order them by position.
    let others = scattered(all.len() - count / 2).map(|at| count / 2 + at);
    let chosen = all.select((0..count / 2).chain(others).take(count));
    let keypoints = encode(chosen.bytes(), WORDS_OF_KEYPOINT);
    let (mut nearest, mut best) = (vec![Nearest::MAX; maps.len() * count], vec![SURE_BITS; count]);
    for (map, nearest) in maps.iter().zip(nearest.chunks_mut(count)) {
        if should_stop() {
            return None;
        }
        vectorized(
            #[inline(always)]
            || map.compare(&keypoints, nearest),
        );
        best.iter_mut().zip(nearest).for_each(|(best, it)| *best = it.to_be_bytes()[0].min(*best));
    }
    let tallies = maps.iter().zip(nearest.chunks(count));
    let tallies =
        tallies.map(|(map, it)| (map.votes(it, &best).into(), map.signatures.len() as i64));
    Some(order(&Vec::from_iter(tallies)))
}

/// Orders maps, each given by its votes and its landmarks, by how far the votes exceed chance.
///
/// Chance votes grow with a map's size, and their spread with its root. Their rate is that of the lower
/// quartile, because many of the maps may be in view.
fn order(tallies: &[(i64, i64)]) -> Vec<usize> {
    let rate = |&(votes, size): &(i64, i64)| RATE_LANDMARKS * votes / size.max(1);
    let quartile = ascending(tallies, &rate).get(tallies.len() / 4).copied();
    let chance = quartile.map_or(0, |at| rate(&tallies[at]));
    ascending(tallies, &|(votes, size)| {
        (chance * size - RATE_LANDMARKS * votes) / (size + LANDMARKS_ADDED).isqrt()
    })
}

/// The indexes by ascending key. A heap takes far less of the WebAssembly module than a sort.
fn ascending(tallies: &[(i64, i64)], key: &dyn Fn(&(i64, i64)) -> i64) -> Vec<usize> {
    let heap = BinaryHeap::from_iter(tallies.iter().map(key).zip(0..));
    heap.into_sorted_vec().into_iter().map(|(_, at)| at).collect()
}

#[cfg(test)]
mod tests {
    #[test]
    fn the_chance_votes_of_large_maps_do_not_hide_a_small_one() {
        let tallies = [(5_000, 5_000), (7_100, 7_000), (1_400, 700), (5_900, 6_000), (2, 1)];
        assert_eq!(super::order(&tallies), [2, 1, 4, 0, 3]);
        assert!(super::order(&[]).is_empty());
    }
}
