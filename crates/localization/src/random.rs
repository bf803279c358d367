//! Random numbers from a seed: SplitMix64 (Steele, Lea and Flood, OOPSLA 2014).

pub(crate) struct Random(u64);

impl Random {
    pub(crate) fn new(seed: u64) -> Self {
        Self(seed)
    }

    pub(crate) fn next(&mut self) -> u64 {
        self.0 = self.0.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mut z = self.0;
        z = (z ^ (z >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        z = (z ^ (z >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        z ^ (z >> 31)
    }

    /// Uniform in `0..count`.
    #[expect(clippy::cast_possible_truncation, reason = "the result is below `count`")]
    pub(crate) fn below(&mut self, count: usize) -> usize {
        ((u128::from(self.next()) * count as u128) >> 64) as usize
    }

    /// Uniform in `low..high`.
    pub(crate) fn between(&mut self, low: f64, high: f64) -> f64 {
        low + (high - low) * (self.next() >> 11) as f64 / (1_u64 << 53) as f64
    }

    /// Standard normal, by Box and Muller's transform.
    pub(crate) fn normal(&mut self) -> f64 {
        let radius = (-2.0 * (1.0 - self.between(0.0, 1.0)).ln()).sqrt();
        radius * self.between(0.0, std::f64::consts::TAU).cos()
    }
}

/// Each number below `count` once, in a fixed order whose every prefix is spread over them.
#[expect(clippy::cast_possible_truncation, reason = "the result is below `count`")]
pub(crate) fn scattered(count: usize) -> impl Iterator<Item = usize> {
    // A step near the golden section with no factor in common with `count`.
    let shared = |step: u64| {
        let (mut a, mut b) = (step, count as u64);
        while b != 0 {
            (a, b) = (b, a % b);
        }
        a
    };
    let step = (count as u64 * 618 / 1000..).find(|&step| shared(step) == 1).unwrap_or(1);
    (0..count as u64).map(move |turn| (turn * step % count as u64) as usize)
}
