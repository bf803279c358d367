//! Finds features in gray images, and triangulates posed views into a landmark map.
//!
//! [`root_sift`] and [`Aliked`] give an image's features. A map is built from [`View`]s in steps, so that the
//! caller decides on threads, progress and deadlines:
//!
//! 1. [`Pair::probe`] for each of the [`candidate_pairs`];
//! 2. [`Pair::new`] for each pair that [`choose_pairs`] returns;
//! 3. [`triangulate`];
//! 4. for features of a second kind, [`Pair::new`] for the same pairs, and [`triangulate_part`].
//!
//! Invariants: no clock, no IO, no threads. Equal input gives an equal result; for ALIKED, on one kind
//! of processor. Every tolerance is in
//! the detector's pixels or an angle, so neither the resolution nor the poses' scale matters.
//!
//! Not here: image files (`photos`), estimating a pose (`localization`), the stored form (`proto`).

mod simd;
mod sift;
mod aliked;
mod view;
mod pairs;
mod tracks;
mod landmark;
mod adjust;
mod calibration;
pub mod jpeg;
mod jump;
mod surroundings;
mod lag;
mod cut;
mod summary;
mod triangulate;
mod extend;
pub mod numbers;
pub mod synthetic;
#[cfg(test)]
mod tests;

pub use aliked::{ALIKED_WEIGHTS_BYTES, ALIKED_WEIGHTS_SHA256, Aliked, WeightsError};
pub use calibration::MISPLACED;
pub use extend::{extend_map, is_full, thin_map};
pub use lag::pose_lag;
pub use pairs::{Pair, candidate_pairs, choose_pairs};
pub use sift::{GrayImage, SIDE_PX_MIN, SIFT_SIDE_PX, root_sift};
pub use summary::{MapSummary, ViewArc, first_few};
pub use surroundings::{drop_surroundings_before_jump, mark_surroundings};
pub use triangulate::{MapError, Triangulated, triangulate, triangulate_part};
pub use view::{BLANK, ORB_SIDE_PX, View, is_blank};
