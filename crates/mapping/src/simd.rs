//! Chooses the vector instructions at run time. Only what is inlined into the work is compiled for them.

use fearless_simd::prelude::*;
use fearless_simd::{f32x8, i32x8};

/// The `f32` in one vector.
pub(crate) const LANES: usize = 8;

/// Evaluates `$work` with the best token of `$level`. On x86-64 it is compiled for two of the four levels.
macro_rules! with_simd {
    ($level:expr, $simd:ident => $work:expr) => {{
        #[cfg(target_arch = "x86_64")]
        if let Some($simd) = $level.as_avx2() {
            $simd.vectorize(
                #[inline(always)]
                || $work,
            );
        } else if let Some($simd) = $level.as_sse2() {
            $work;
        }
        #[cfg(not(target_arch = "x86_64"))]
        fearless_simd::dispatch!($level, $simd => $work);
    }};
}
pub(crate) use with_simd;

/// Runs `work`, whose loops the compiler vectorizes, with AVX2 if the processor has it.
#[inline(always)]
pub(crate) fn vectorized<R>(work: impl FnOnce() -> R) -> R {
    #[cfg(target_arch = "x86_64")]
    if let Some(avx2) = fearless_simd::Level::new().as_avx2() {
        return avx2.vectorize(work);
    }
    work()
}

/// Rounds and saturates.
#[inline(always)]
pub(crate) fn to_bytes<S: Simd>(values: f32x8<S>) -> [u8; LANES] {
    let whole: i32x8<S> = (values + 0.5).max(0.0).min(255.0).to_int();
    whole.to_array().map(|whole| whole.to_le_bytes()[0])
}

/// The greater of each pair of numbers. WebAssembly's own `max` minds NaN, which takes eight instructions.
#[inline(always)]
pub(crate) fn greater<S: Simd>(a: f32x8<S>, b: impl SimdInto<f32x8<S>, S>) -> f32x8<S> {
    let b = b.simd_into(a.simd);
    if cfg!(target_family = "wasm") { a.simd_lt(b).select(b, a) } else { a.max(b) }
}

/// As [`greater`].
#[inline(always)]
pub(crate) fn lesser<S: Simd>(a: f32x8<S>, b: impl SimdInto<f32x8<S>, S>) -> f32x8<S> {
    let b = b.simd_into(a.simd);
    if cfg!(target_family = "wasm") { b.simd_lt(a).select(b, a) } else { a.min(b) }
}
