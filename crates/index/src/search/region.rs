//! Small regions, by the position index instead of the records around them.
//!
//! A covering of keys is far wider than a small region: poses drift from the cells that ids name,
//! and the cells of a local space say next to nothing. The index knows the positions themselves. It
//! only says which records are looked at; each is judged by what it holds, as in a scan.

use anchorhold_geometry::{Ecef, GeoPoint};
use anchorhold_model::AnchorId;
use anchorhold_proto::convert::{HorizontalSpec, RegionSpec};

use super::list::{Listed, may_stop_at};
use super::{LIST_BYTES_MAX, Listing, NoAnswer, Sight, size};
use crate::{Frame, ReplicaIndex, Rows};

/// Anchors in a region that the index serves, at most. With more of them nearly every record of the
/// covering belongs to the answer, and a scan can go on where the last page ended.
const CANDIDATES_MAX: usize = 1_024;
/// Anchors of a cylinder that are tested against its band of heights, at most.
const LOOKS_MAX: usize = 50_000;
/// Added to the radius: the index and [`RegionSpec::contains`] round differently, in meters.
const ROUNDING_M: f64 = 1e-3;
/// Distance from the center to the corners of a rectangle that the index serves, at most, in meters. The
/// covering of a larger one is hardly wider than the rectangle.
const RECTANGLE_RADIUS_M_MAX: f64 = 2_000.0;
/// Above the ratio of the ellipsoid's largest radius of curvature to its smallest, 1.0101.
const CURVATURE_RATIO: f64 = 1.02;

/// A page of a region's anchors; `None` if a scan is to make it.
pub(super) fn pick(
    rows: &dyn Rows,
    request_projections: &dyn Fn(),
    index: &ReplicaIndex,
    query: &Listing<'_>,
    sight: &mut Sight,
) -> Result<Option<Listed>, NoAnswer> {
    let Some(region) = query.region else { return Ok(None) };
    let Some(mut ids) = candidates(request_projections, index, query, region)? else {
        return Ok(None);
    };
    ids.sort_unstable();
    let (mut anchors, mut bytes) = (Vec::new(), 0);
    for id in ids {
        let anchor = rows.anchor(id)?;
        let Some(anchor) = anchor.filter(|anchor| query.filter.sees(anchor)) else { continue };
        let is_meant = region.holds(&anchor) && query.filter.passes(&anchor);
        let is_full = query.limit <= anchors.len() || LIST_BYTES_MAX <= bytes;
        if is_full && may_stop_at(query, is_meant && sight.sees(&anchor)) {
            return Ok(Some((anchors, Some(id.key()))));
        }
        if is_meant && sight.sees(&anchor) {
            bytes += size(&anchor);
            anchors.push(anchor);
        }
    }
    Ok(Some((anchors, None)))
}

/// Ids of the asked ranges whose positions lie in the sphere or cylinder around a region; `None` if
/// there is none, too much is in it, or the index cannot be searched horizontally yet.
fn candidates(
    request_projections: &dyn Fn(),
    index: &ReplicaIndex,
    query: &Listing<'_>,
    region: &RegionSpec,
) -> Result<Option<Vec<AnchorId>>, NoAnswer> {
    let (center, radius_m, horizontal) = match (bounding_cylinder(region), region.bounding_sphere())
    {
        (Some((center, extent)), _) => (center, extent.reach_m(), Some(extent)),
        (_, Some((center, radius_m))) => (center, radius_m, None),
        (_, None) => return Ok(None),
    };
    let Some(first) = query.ranges.first() else { return Ok(Some(Vec::new())) };
    let frame = Frame { account: first.start.account(), space: region.space() };
    let view = index.view_for(frame, query.filter);
    if horizontal.is_some() && !view.has_projections() {
        request_projections();
        return Ok(None);
    }
    let mut looks = 0;
    let found = view.search(
        center,
        horizontal.as_ref(),
        CANDIDATES_MAX + 1,
        radius_m + ROUNDING_M,
        &mut |id, may_be_in_band| {
            let is_asked = query.ranges.iter().any(|range| range.contains_id(id));
            looks += usize::from(is_asked);
            // Taking all from here on soon ends the search; rows are judged by what they hold.
            is_asked && (LOOKS_MAX < looks || may_be_in_band())
        },
    )?;
    if CANDIDATES_MAX < found.len() {
        return Ok(None);
    }
    Ok(Some(found.into_iter().map(|neighbor| neighbor.item).collect()))
}

/// The center and extent of a cylinder around a cylinder or a small rectangle.
fn bounding_cylinder(region: &RegionSpec) -> Option<(Ecef, HorizontalSpec)> {
    match *region {
        RegionSpec::Cylinder { center, extent } => Some((center.position(), extent)),
        RegionSpec::GeoRectangle {
            south_west,
            north_east,
            is_full_circle: false,
            height_m_min,
            height_m_max,
        } => {
            let (center, radius_m) = bounding_circle(south_west, north_east)?;
            let anchor_accuracy_m_max = 0.0;
            let extent =
                HorizontalSpec { height_m_min, height_m_max, radius_m, anchor_accuracy_m_max };
            (radius_m <= RECTANGLE_RADIUS_M_MAX).then_some((center, extent))
        }
        RegionSpec::GeoRectangle { .. }
        | RegionSpec::Sphere { .. }
        | RegionSpec::LocalBox { .. }
        | RegionSpec::Shape(_) => None,
    }
}

/// A circle on the ellipsoid around a rectangle, its radius in meters. `None` if the rectangle spans more than
/// 180° of longitude: up to there, no point of it is at a larger angle from the center than a corner.
fn bounding_circle(south_west: GeoPoint, north_east: GeoPoint) -> Option<(Ecef, f64)> {
    let (south, west) = (south_west.latitude_deg(), south_west.longitude_deg());
    let (north, east) = (north_east.latitude_deg(), north_east.longitude_deg());
    let width = if west <= east { east - west } else { east - west + 360.0 };
    if 180.0 < width {
        return None;
    }
    let middle = (west + width / 2.0 + 180.0).rem_euclid(360.0) - 180.0;
    let center = GeoPoint::new(f64::midpoint(south, north), middle, 0.0).ok()?.to_ecef();
    // The other two corners mirror these.
    let corners_m =
        [south_west, north_east].map(|it| it.on_ellipsoid().to_ecef().distance_m(center));
    Some((center, CURVATURE_RATIO * corners_m[0].max(corners_m[1])))
}

#[cfg(test)]
mod tests {
    use anchorhold_proto::convert::region_from_wire;
    use anchorhold_proto::v1;

    use super::*;

    fn cylinder([south_deg, west_deg, north_deg, east_deg]: [f64; 4]) -> Option<(Ecef, f64)> {
        let rectangle =
            v1::GeoRectangle { south_deg, west_deg, north_deg, east_deg, ..Default::default() };
        let region = v1::Region { shape: Some(v1::region::Shape::GeoRectangle(rectangle)) };
        let (center, extent) = bounding_cylinder(&region_from_wire(region).unwrap())?;
        Some((center, extent.reach_m()))
    }

    #[test]
    fn the_cylinder_around_a_small_rectangle_holds_all_of_it() {
        for edges in [
            [47.37, 8.54, 47.38, 8.56],
            [-0.01, 179.995, 0.01, -179.99],
            [-16.8, 179.99, -16.8, 180.0],
            [89.99, 100.0, 90.0, -80.0],
            [-89.999, -10.0, -89.99, 60.0],
            [5.0, 5.0, 5.0, 5.0],
        ] {
            let (center, radius_m) = cylinder(edges).unwrap();
            let [south, west, north, east] = edges;
            let width = (east - west).rem_euclid(360.0);
            for step in 0..21 * 21 {
                let [up, across] = [step / 21, step % 21].map(|it| f64::from(it) / 20.0);
                let longitude = (west + across * width + 180.0).rem_euclid(360.0) - 180.0;
                let latitude = (south + up * (north - south)).min(north);
                let point = GeoPoint::new(latitude, longitude, 0.0).unwrap().to_ecef();
                assert!(point.distance_m(center) <= radius_m + ROUNDING_M, "{edges:?} {step}");
            }
        }
    }

    #[test]
    fn large_rectangles_and_those_around_a_pole_are_scanned() {
        for edges in [[47.0, 8.0, 47.1, 8.1], [89.999, -180.0, 90.0, 180.0], [1.0, 1.001, 1.0, 1.0]]
        {
            assert_eq!(cylinder(edges), None, "{edges:?}");
        }
    }
}
