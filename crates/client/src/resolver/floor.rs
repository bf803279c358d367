//! The floor that the user has named, and the climb after which it no longer holds.
//!
//! The resolver checks each anchor's floor itself, because a cluster that is not finalized does not.

use anchorhold_proto::floor::{fits_floor, floor_name, floors_of};
use nalgebra::Vector3;

use crate::v1;

/// The camera may be on another floor once it has risen or fallen this far.
const CLIMB_M: f64 = 2.0;

#[derive(Debug, Default)]
pub(super) struct Floor {
    pub(super) name: Option<String>,
    /// The floors of the filter's tags. They count as named while there is no `name`.
    of_filter: Vec<String>,
    /// The camera's last position, and how far that is above its lowest and below its highest one.
    position: Option<Vector3<f64>>,
    risen_m: f64,
    fallen_m: f64,
}

impl Floor {
    pub(super) fn new(floor: &str, filter: Option<&v1::Filter>) -> Self {
        let tags = filter.into_iter().flat_map(|it| it.tags_all.iter().chain(&it.tags_any));
        // A node says what is wrong with a name.
        let name = (!floor.is_empty()).then(|| floor_name(floor).unwrap_or_else(|_| floor.into()));
        Self { name, of_filter: floors_of(tags), ..Self::default() }
    }

    /// Whether an anchor may be drawn.
    pub(super) fn shows(&self, anchor: &v1::Anchor) -> bool {
        let named = if self.name.is_some() { self.name.as_slice() } else { &self.of_filter[..] };
        fits_floor(&anchor.tags, named)
    }

    /// Whether an anchor is known to be on another floor.
    pub(super) fn excludes(&self, anchor: &v1::Anchor) -> bool {
        self.name.is_some() && !self.shows(anchor)
    }

    /// Measures the climb from the camera's next position on.
    pub(super) fn restart_climb(&mut self) {
        (self.position, self.risen_m, self.fallen_m) = (None, 0.0, 0.0);
    }

    /// Follows the camera, and returns whether it has climbed. Steps are added up, so that an error in one
    /// frame's unit vector `up` does not grow with the distance walked.
    pub(super) fn climbs(&mut self, position: Vector3<f64>, up: Vector3<f64>) -> bool {
        let rise_m = up.dot(&(position - self.position.unwrap_or(position)));
        if rise_m.is_finite() {
            self.position = Some(position);
            self.risen_m = (self.risen_m + rise_m).max(0.0);
            self.fallen_m = (self.fallen_m - rise_m).max(0.0);
        }
        CLIMB_M <= self.risen_m.max(self.fallen_m)
    }
}

pub(super) fn has_floor(anchor: &v1::Anchor) -> bool {
    !fits_floor(&anchor.tags, &[])
}
