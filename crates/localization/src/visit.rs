//! Records which visit added a landmark to a map, in the length of its view direction.
//!
//! The tests against look-alikes compare a pose's inliers with the landmarks that it has in view. Without
//! the visits, each extension would raise that number, and a weak frame that resolved before would fail.
//!
//! Only a map that begins with the [`DECLARATION`] has visits. In any other, a length means nothing.
//!
//! The first visit is 0, and its directions have the usual length of 127. Those of visit 1 have the length
//! 62, and each further visit has 2 less. Every release normalizes a direction before it uses it, so older
//! ones read such a map as one visit, in which one landmark has a wrong direction.

use nalgebra::Vector3;

/// Stands in place of the first landmark's view direction, which is then unknown. No valid direction is like
/// it: its length is 221, and that of a mean of unit vectors is at most 127.
pub const DECLARATION: [i8; 3] = [-128, 127, -128];
/// Later visits share this number. Its directions have the length 32, and are still within 1.6°.
pub const LAST: u8 = 16;
const LENGTH_STEP: f64 = 2.0;
/// Of visit 1, plus one step.
const LENGTH_BASE: f64 = 64.0;

/// Whether the lengths of a map's view directions are visits.
pub fn are_declared(view_directions: &[[i8; 3]]) -> bool {
    view_directions.first() == Some(&DECLARATION)
}

/// The visit of a landmark with this view direction, in a map that declares visits.
/// `None` if the direction is unknown.
#[expect(clippy::cast_possible_truncation, clippy::cast_sign_loss, reason = "it saturates")]
pub fn of(view_direction: [i8; 3]) -> Option<u8> {
    let length = Vector3::from(view_direction.map(f64::from)).norm();
    let visit = ((LENGTH_BASE - length) / LENGTH_STEP + 0.5) as u8;
    (![[0; 3], DECLARATION].contains(&view_direction)).then_some(if visit <= LAST {
        visit
    } else {
        0
    })
}

/// The view direction as that of a landmark of `visit`. An unknown direction stays unknown.
#[expect(clippy::cast_possible_truncation, reason = "the components are at most 127")]
pub fn marked(view_direction: [i8; 3], visit: u8) -> [i8; 3] {
    let length = match visit.min(LAST) {
        0 => f64::from(i8::MAX),
        later => LENGTH_BASE - LENGTH_STEP * f64::from(later),
    };
    let unit = Vector3::from(view_direction.map(f64::from)).try_normalize(0.0).unwrap_or_default();
    <[f64; 3]>::from(unit * length).map(|component| component.round() as i8)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::random::Random;

    #[test]
    fn a_direction_keeps_its_visit_and_its_bearing() {
        let (mut random, vector) = (Random::new(1), |it: [i8; 3]| Vector3::from(it.map(f64::from)));
        for _ in 0..2_000 {
            let direction = marked([0; 3].map(|_| random.next().to_le_bytes()[0].cast_signed()), 0);
            for visit in 0..=LAST + 1 {
                let stored = marked(direction, visit);
                assert_eq!(of(stored), Some(visit.min(LAST)), "{stored:?}");
                assert!(vector(stored).angle(&vector(direction)).to_degrees() < 1.6, "{stored:?}");
            }
        }
    }

    #[test]
    fn other_lengths_are_of_the_first_visit_and_zeros_of_none() {
        for direction in [[0, 0, 1], [0, 30, 0], [64, 0, 0], [0, -100, 0], [-128; 3]] {
            assert_eq!(of(direction), Some(0), "{direction:?}");
        }
        assert_eq!(of(marked([0; 3], 1)), None);
    }
}
