//! A split-block Bloom filter: a lookup reads one cache line.
//!
//! With 16 bits for each key, about one absent key in a thousand passes.

use twox_hash::XxHash3_64;

const KEYS_PER_LINE: usize = 32;

/// The hash of a key, computed once for all filters.
#[derive(Clone, Copy)]
pub(super) struct KeyHash(u64);

impl KeyHash {
    pub(super) fn of(key: &[u8]) -> Self {
        Self(XxHash3_64::oneshot(key))
    }

    /// Chosen by the highest 16 bits.
    fn line(self, lines: usize) -> usize {
        ((self.0 >> 48) as usize * lines) >> 16
    }

    /// The key's bit in one word of its line, chosen by 6 of the other bits.
    fn bit(self, word: usize) -> u64 {
        1 << (self.0 >> (6 * word) & 63)
    }
}

#[derive(Clone, Copy, Default)]
#[repr(align(64))]
struct Line([u64; 8]);

pub(super) struct Bloom {
    lines: Box<[Line]>,
}

impl Bloom {
    pub(super) fn new(hashes: &[KeyHash]) -> Self {
        let count = hashes.len() / KEYS_PER_LINE + 1;
        let mut lines = vec![Line::default(); count].into_boxed_slice();
        for hash in hashes {
            for (word, bits) in lines[hash.line(count)].0.iter_mut().enumerate() {
                *bits |= hash.bit(word);
            }
        }
        Self { lines }
    }

    /// `false` is certain.
    pub(super) fn may_contain(&self, hash: KeyHash) -> bool {
        let line = &self.lines[hash.line(self.lines.len())];
        line.0.iter().enumerate().all(|(word, bits)| bits & hash.bit(word) != 0)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn all_present_keys_pass_and_few_others() {
        let hash = |number: u32| KeyHash::of(&number.to_be_bytes());
        let bloom = Bloom::new(&(0..3_000).map(hash).collect::<Vec<_>>());
        assert!((0..3_000).all(|number| bloom.may_contain(hash(number))));
        let passed = (3_000..103_000).filter(|number| bloom.may_contain(hash(*number))).count();
        assert!(passed < 200, "{passed} of 100,000");
    }
}
