//! Limits on bytes and entries that a simulation may lower, so that small inputs cross them.

#[cfg(debug_assertions)]
thread_local! {
    /// The seed of the simulation that this thread runs.
    static SEED: std::cell::Cell<Option<u64>> = const { std::cell::Cell::new(None) };
}

/// A constant that decides how work is cut into pieces. No result may depend on its value.
#[derive(Clone, Copy, Debug)]
pub struct Limit {
    usual: usize,
    #[cfg_attr(not(debug_assertions), expect(dead_code, reason = "only simulations lower it"))]
    min: usize,
}

impl Limit {
    /// A limit that is `usual`, and at least `min` in a simulation.
    #[must_use]
    pub const fn new(usual: usize, min: usize) -> Self {
        Self { usual, min }
    }

    /// Its value.
    #[must_use]
    pub fn get(self) -> usize {
        #[cfg(debug_assertions)]
        if let Some(seed) = SEED.get() {
            return self.drawn(seed);
        }
        self.usual
    }

    /// Lets a seed choose all limits on this thread; `None` restores them.
    #[cfg(debug_assertions)]
    pub fn randomize_all(seed: Option<u64>) {
        SEED.set(seed);
    }

    /// The usual value, the lowest one, or the usual one halved a few times: each in a third of the seeds.
    #[cfg(debug_assertions)]
    fn drawn(self, seed: u64) -> usize {
        use std::hash::{BuildHasher as _, BuildHasherDefault, DefaultHasher};
        let hash =
            BuildHasherDefault::<DefaultHasher>::new().hash_one((seed, self.usual, self.min));
        match hash % 3 {
            0 => self.usual,
            1 => self.min,
            _ => self.usual >> (hash / 3 % u64::from((self.usual / self.min).ilog2() + 1)),
        }
    }
}

#[cfg(all(test, debug_assertions))]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    #[test]
    fn seeds_choose_values_from_the_lowest_to_the_usual_one() {
        let limit = Limit::new(64, 4);
        let value = |seed| {
            Limit::randomize_all(seed);
            limit.get()
        };
        let drawn: BTreeSet<usize> = (0..200).map(|seed| value(Some(seed))).collect();
        assert_eq!(drawn, BTreeSet::from([4, 8, 16, 32, 64]));
        assert_eq!(value(None), 64);
    }
}
