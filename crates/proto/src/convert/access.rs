//! Roles, and the scopes that confine tokens.

use anchorhold_geometry::{GeoPoint, Meters};
use anchorhold_model::catalog::AccessRole;
use anchorhold_model::{Pose, Space};
use serde::{Deserialize, Serialize};

use super::anchor::{geo_point, space_number};
use super::horizontal::HorizontalSpec;
use super::query::Place;
use super::region::RegionSpec;
use crate::field::Within;
use crate::limits::REGION_RADIUS_M_MAX;
use crate::{FieldError, v1};

/// The only anchors that a token can see and change, checked.
#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
pub enum Scope {
    /// Those within a horizontal distance of a point on Earth.
    Area {
        /// At height 0.
        center: GeoPoint,
        /// Greater than 0.
        radius: Meters,
    },
    /// Those of a local space.
    LocalSpace(u32),
}

/// Its numbers are finite.
impl Eq for Scope {}

impl Scope {
    /// Checks a scope.
    ///
    /// # Errors
    /// [`FieldError`] with a path within the scope.
    pub fn from_wire(scope: v1::TokenScope) -> Result<Self, FieldError> {
        match scope.kind {
            None => Err(FieldError::invalid(
                "",
                "must be set, one of `area`, `local_space`, `known_ids`, `known_ids_with_maps`",
            )),
            // A scope of known ids is no place, and its caller takes it out first.
            Some(v1::token_scope::Kind::KnownIds(_)) => {
                Err(FieldError::invalid("known_ids", "must be true if it is set"))
            }
            Some(v1::token_scope::Kind::KnownIdsWithMaps(_)) => {
                Err(FieldError::invalid("known_ids_with_maps", "must be true if it is set"))
            }
            Some(v1::token_scope::Kind::Area(area)) => Self::of_area(area).within("area"),
            Some(v1::token_scope::Kind::LocalSpace(number)) => space_number(number)
                .map(Self::LocalSpace)
                .map_err(|error| FieldError { field: "local_space".to_owned(), ..error }),
        }
    }

    fn of_area(area: v1::Circle) -> Result<Self, FieldError> {
        let center = area.center.ok_or_else(|| FieldError::missing("center"))?;
        let center = geo_point(center.latitude_deg, center.longitude_deg, 0.0).within("center")?;
        let radius = Meters::new(area.radius_m)
            .filter(|radius| 0.0 < radius.get() && radius.get() <= REGION_RADIUS_M_MAX)
            .ok_or_else(|| FieldError::invalid("radius_m", "must be in (0, 1,000,000] meters"))?;
        Ok(Self::Area { center, radius })
    }

    /// The scope as the wire carries it.
    pub fn to_wire(self) -> v1::TokenScope {
        let kind = match self {
            Self::Area { center, radius } => v1::token_scope::Kind::Area(v1::Circle {
                center: Some(v1::LatLon {
                    latitude_deg: center.latitude_deg(),
                    longitude_deg: center.longitude_deg(),
                }),
                radius_m: radius.get(),
            }),
            Self::LocalSpace(number) => v1::token_scope::Kind::LocalSpace(number),
        };
        v1::TokenScope { kind: Some(kind) }
    }

    /// The space that it lies in.
    pub fn space(&self) -> Space {
        match self {
            Self::Area { .. } => Space::Earth,
            Self::LocalSpace(number) => Space::Local(*number),
        }
    }

    /// Its part of the space; `None` if that is all of it.
    pub fn region(&self) -> Option<RegionSpec> {
        let Self::Area { center, radius } = *self else { return None };
        let extent = HorizontalSpec {
            height_m_min: f64::NEG_INFINITY,
            height_m_max: f64::INFINITY,
            radius_m: radius.get(),
            anchor_accuracy_m_max: 0.0,
        };
        Some(RegionSpec::Cylinder { center: Place::Geo(center), extent })
    }

    /// Whether a pose lies in it.
    pub fn contains(&self, pose: &Pose) -> bool {
        self.space() == pose.space() && self.region().is_none_or(|region| region.contains(pose))
    }
}

/// Checks a role; `None` if it is unspecified.
///
/// # Errors
/// [`FieldError`] for `field` if it is a number that names no role.
pub fn access_role_from_wire(field: &str, role: i32) -> Result<Option<AccessRole>, FieldError> {
    match v1::AccessRole::try_from(role) {
        Ok(v1::AccessRole::Unspecified) => Ok(None),
        Ok(v1::AccessRole::Reader) => Ok(Some(AccessRole::Reader)),
        Ok(v1::AccessRole::Contributor) => Ok(Some(AccessRole::Contributor)),
        Ok(v1::AccessRole::Owner) => Ok(Some(AccessRole::Owner)),
        Err(_) => Err(FieldError::invalid(field, "must be reader, contributor or owner")),
    }
}

/// A role as the wire carries it.
pub fn access_role_to_wire(role: AccessRole) -> v1::AccessRole {
    match role {
        AccessRole::Reader => v1::AccessRole::Reader,
        AccessRole::Contributor => v1::AccessRole::Contributor,
        AccessRole::Owner => v1::AccessRole::Owner,
    }
}
