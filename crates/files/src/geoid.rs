//! The height of sea level above the WGS84 ellipsoid, by the EGM96 model.
//!
//! One evaluation sums 65,000 terms, so points that are close together share one.

use std::collections::BTreeMap;

/// The model is evaluated at the nearest point of a grid with this many lines per degree.
const LINES_PER_DEGREE: f64 = 100.0;
/// Grid points that are cached, at most.
const CACHED_MAX: usize = 10_000;

/// See the module.
#[derive(Default)]
pub(crate) struct Geoid {
    /// By the bits of a grid point's latitude and longitude.
    heights_m: BTreeMap<[u64; 2], f64>,
}

impl Geoid {
    /// In whole centimeters, so that a resumed import gets the same bits on another machine.
    pub(crate) fn height_m(&mut self, degrees: [f64; 2]) -> f64 {
        if CACHED_MAX <= self.heights_m.len() {
            self.heights_m.clear();
        }
        let point = degrees.map(|it| (it * LINES_PER_DEGREE).round() / LINES_PER_DEGREE);
        *self.heights_m.entry(point.map(f64::to_bits)).or_insert_with(|| {
            (egm96::egm96_compute_altitude_offset(point[0], point[1]) * 100.0).round() / 100.0
        })
    }
}
