//! Searches by horizontal distance: between projections onto the ellipsoid, or onto the x-y plane of
//! a local space.

use anchorhold_geometry::{Ecef, GeoPoint};
use anchorhold_model::{Anchor, Pose, Space};
use serde::{Deserialize, Serialize};

use super::query::Place;
use crate::field::Within;
use crate::limits::{ACCURACY_M_MAX, ANCHOR_ACCURACY_M_DEFAULT};
use crate::{FieldError, v1};

/// Far above the error of a height that is computed from ECEF coordinates, in meters.
const HEIGHT_ROUNDING_M: f64 = 1e-3;

/// Which anchors a horizontal search accepts, checked.
#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
pub struct HorizontalSpec {
    /// Lowest height (z in a local space) in meters; may be minus infinity.
    pub height_m_min: f64,
    /// Highest height in meters; may be infinity.
    pub height_m_max: f64,
    /// The radius in meters, the device's accuracy included; may be infinity.
    pub radius_m: f64,
    /// How much of its own accuracy an anchor adds to the radius, at most, in meters.
    pub anchor_accuracy_m_max: f64,
}

impl HorizontalSpec {
    /// Checks the options of a horizontal search whose radius is checked already.
    pub(super) fn from_wire(
        radius_m: Option<f64>,
        heights: Option<v1::HeightBand>,
        widening: Option<v1::AccuracyWidening>,
    ) -> Result<Self, FieldError> {
        let v1::HeightBand { min_m, max_m } = heights.unwrap_or_default();
        let height_m_min = min_m.unwrap_or(f64::NEG_INFINITY);
        let height_m_max = max_m.unwrap_or(f64::INFINITY);
        if height_m_min.is_nan() {
            return Err(FieldError::invalid("heights.min_m", "must be a number"));
        }
        if height_m_max.is_nan() || height_m_max < height_m_min {
            return Err(FieldError::invalid("heights.max_m", "must not be below `min_m`"));
        }
        let (device_m, anchor_accuracy_m_max) = match widening {
            None => (0.0, 0.0),
            Some(_) if radius_m.is_none() => {
                return Err(FieldError::invalid("widening", "needs a `radius_m` to widen"));
            }
            Some(widening) => (
                accuracy("widening.device_accuracy_m", widening.device_accuracy_m)?,
                accuracy(
                    "widening.anchor_accuracy_m_max",
                    widening.anchor_accuracy_m_max.unwrap_or(ANCHOR_ACCURACY_M_DEFAULT),
                )?,
            ),
        };
        let radius_m = radius_m.unwrap_or(f64::INFINITY) + device_m;
        Ok(Self { height_m_min, height_m_max, radius_m, anchor_accuracy_m_max })
    }

    /// No accepted anchor is farther than this, in meters; may be infinity.
    pub fn reach_m(&self) -> f64 {
        self.radius_m + self.anchor_accuracy_m_max
    }

    /// Whether only some heights count.
    pub fn has_band(&self) -> bool {
        f64::NEG_INFINITY < self.height_m_min || self.height_m_max < f64::INFINITY
    }

    /// Whether it may refuse anchors that are within its reach.
    pub fn is_selective(&self) -> bool {
        self.has_band() || 0.0 < self.anchor_accuracy_m_max
    }

    /// What an anchor adds to the radius, in meters.
    pub fn widening_m(&self, anchor: &Anchor) -> f64 {
        anchor.accuracy.horizontal_m.unwrap_or(0.0).min(self.anchor_accuracy_m_max)
    }

    /// Whether a search around a projected center accepts an anchor.
    pub fn accepts(&self, center: Ecef, anchor: &Anchor) -> bool {
        self.accepts_pose(center, &anchor.pose, self.widening_m(anchor))
    }

    pub(super) fn accepts_pose(&self, center: Ecef, pose: &Pose, widening_m: f64) -> bool {
        (self.height_m_min..=self.height_m_max).contains(&pose.height_m())
            && center.distance_m(pose.projection()) <= self.radius_m + widening_m
    }

    /// False only if a position is surely outside the band: for indexes, which know no heights.
    pub fn may_be_in_band(&self, space: Space, position: Ecef) -> bool {
        let height_m = match space {
            Space::Earth => GeoPoint::from_ecef(position).ok().map(GeoPoint::height_m),
            Space::Local(_) => Some(position.xyz_m()[2]),
        };
        let band = self.height_m_min - HEIGHT_ROUNDING_M..=self.height_m_max + HEIGHT_ROUNDING_M;
        height_m.is_none_or(|height_m| band.contains(&height_m))
    }
}

/// Checks a point without a height. The place is at height 0, and so is its own projection.
pub(super) fn horizontal_from_wire(
    point: v1::HorizontalPoint,
    radius_m: Option<f64>,
) -> Result<(Place, HorizontalSpec), FieldError> {
    let place = match point.position {
        None => {
            return Err(FieldError::invalid("position", "must be set, either `geo` or `local`"));
        }
        Some(v1::horizontal_point::Position::Geo(v1::LatLon { latitude_deg, longitude_deg })) => {
            Place::of_geo(v1::GeoPoint { latitude_deg, longitude_deg, height_m: 0.0 })
                .within("geo")?
        }
        Some(v1::horizontal_point::Position::Local(v1::LocalXy { space, x_m, y_m })) => {
            Place::of_local(v1::LocalPoint { space, x_m, y_m, z_m: 0.0 }).within("local")?
        }
    };
    Ok((place, HorizontalSpec::from_wire(radius_m, point.heights, point.widening)?))
}

fn accuracy(field: &str, meters: f64) -> Result<f64, FieldError> {
    if (0.0..=ACCURACY_M_MAX).contains(&meters) {
        return Ok(meters);
    }
    Err(FieldError::invalid(field, "must be in [0, 1,000,000] meters"))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn refused(
        radius_m: Option<f64>,
        heights: [Option<f64>; 2],
        widening: Option<(f64, Option<f64>)>,
    ) -> String {
        let heights = v1::HeightBand { min_m: heights[0], max_m: heights[1] };
        let widening = widening.map(|(device_accuracy_m, anchor_accuracy_m_max)| {
            v1::AccuracyWidening { device_accuracy_m, anchor_accuracy_m_max }
        });
        HorizontalSpec::from_wire(radius_m, Some(heights), widening).unwrap_err().field
    }

    #[test]
    fn bad_options_name_their_field() {
        let (radius, open) = (Some(5.0), [None, None]);
        assert_eq!(refused(radius, [Some(2.0), Some(1.0)], None), "heights.max_m");
        assert_eq!(refused(radius, [Some(f64::NAN), None], None), "heights.min_m");
        assert_eq!(refused(radius, [None, Some(f64::NAN)], None), "heights.max_m");
        assert_eq!(refused(None, open, Some((1.0, None))), "widening");
        assert_eq!(refused(radius, open, Some((-1.0, None))), "widening.device_accuracy_m");
        let endless = Some((0.0, Some(f64::INFINITY)));
        assert_eq!(refused(radius, open, endless), "widening.anchor_accuracy_m_max");
    }
}
