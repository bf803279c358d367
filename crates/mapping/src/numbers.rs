//! Conversions that lose precision on purpose, and order statistics.
#![expect(
    clippy::cast_possible_truncation,
    clippy::cast_sign_loss,
    reason = "casts from floats saturate, which is what these functions promise"
)]

/// Rounds and saturates.
pub fn to_u8(value: f64) -> u8 {
    (value + 0.5) as u8
}

/// Rounds and saturates.
pub fn to_i8(value: f64) -> i8 {
    value.round() as i8
}

/// Rounds and saturates.
pub fn to_usize(value: f64) -> usize {
    (value + 0.5) as usize
}

/// Rounds to the nearest.
pub fn to_f32(value: f64) -> f32 {
    value as f32
}

/// The value that `share` of the values lie below. `None` if there are none.
pub fn quantile(mut values: Vec<f64>, share: f64) -> Option<f64> {
    let index = to_usize(values.len().checked_sub(1)? as f64 * share);
    Some(*values.select_nth_unstable_by(index, f64::total_cmp).1)
}

/// `None` if there are no values.
pub fn median(values: Vec<f64>) -> Option<f64> {
    quantile(values, 0.5)
}

/// Scrambles a number: the finalizer of SplitMix64 (Steele et al., OOPSLA 2014).
pub fn scramble(value: u64) -> u64 {
    let value = value.wrapping_add(0x9e37_79b9_7f4a_7c15);
    let value = (value ^ (value >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    let value = (value ^ (value >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
    value ^ (value >> 31)
}

/// Seeded random numbers that stay the same on every machine and with every dependency's version.
pub struct Random(pub u64);

impl Random {
    /// Uniform in `low..high`.
    pub fn between(&mut self, low: f64, high: f64) -> f64 {
        self.0 = scramble(self.0);
        low + (high - low) * (self.0 >> 11) as f64 / (1_u64 << 53) as f64
    }
}
