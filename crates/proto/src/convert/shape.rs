//! Polygons and corridors.

use std::sync::Arc;

use anchorhold_geometry::shape::{Outline, Shape, Surface, VERTICES_MAX, Vertex};
use anchorhold_model::{Pose, Space};
use serde::{Deserialize, Serialize};

use super::anchor::space_number;
use super::horizontal::HorizontalSpec;
use super::region::region_radius;
use crate::{FieldError, v1};

/// A polygon or a corridor, checked. Its clones share the prepared shape.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct ShapeSpec {
    /// The space that it lies in.
    pub space: Space,
    /// What it covers, seen from above.
    pub shape: Arc<Shape>,
    /// Lowest and highest height (z in a local space) in meters; may be infinite.
    pub heights_m: [f64; 2],
}

impl ShapeSpec {
    pub(super) fn of_polygon(region: v1::PolygonRegion) -> Result<Self, FieldError> {
        let v1::PolygonRegion { polygons, local_space, heights } = region;
        check_size("polygons", polygons.iter().flat_map(|polygon| &polygon.rings))?;
        let polygons = polygons.iter().enumerate();
        let polygons = polygons.map(|(at, it)| paths(&format!("polygons[{at}].rings"), &it.rings));
        Self::new(Outline::Polygons(polygons.collect::<Result<_, _>>()?), local_space, heights)
    }

    pub(super) fn of_corridor(region: v1::CorridorRegion) -> Result<Self, FieldError> {
        let v1::CorridorRegion { lines, radius_m, local_space, heights } = region;
        check_size("lines", lines.iter())?;
        let (lines, radius_m) = (paths("lines", &lines)?, region_radius(radius_m)?.get());
        Self::new(Outline::Corridor { lines, radius_m }, local_space, heights)
    }

    fn new(
        outline: Outline,
        local_space: Option<u32>,
        heights: Option<v1::HeightBand>,
    ) -> Result<Self, FieldError> {
        let (space, surface) = match local_space.map(space_number) {
            None => (Space::Earth, Surface::Earth),
            Some(Ok(number)) => (Space::Local(number), Surface::Plane),
            Some(Err(error)) => {
                return Err(FieldError { field: "local_space".to_owned(), ..error });
            }
        };
        let band = HorizontalSpec::from_wire(None, heights, None)?;
        let shape = Shape::new(surface, outline)
            .map_err(|error| FieldError::invalid(error.part, error.problem))?;
        Ok(Self {
            space,
            shape: Arc::new(shape),
            heights_m: [band.height_m_min, band.height_m_max],
        })
    }

    /// Whether a pose of its space lies in it.
    pub(super) fn contains(&self, pose: &Pose) -> bool {
        let point = match pose {
            Pose::Geo { point, .. } => [point.longitude_deg(), point.latitude_deg()],
            Pose::Local { position, .. } => [0, 1].map(|axis| position.xyz_m()[axis]),
        };
        let [low_m, high_m] = self.heights_m;
        (low_m..=high_m).contains(&pose.height_m()) && self.shape.contains(point)
    }
}

/// Refuses what is far past the limit, before it is copied. [`Shape::new`] knows the limit exactly.
fn check_size<'a>(
    field: &str,
    paths: impl Iterator<Item = &'a v1::Vertices>,
) -> Result<(), FieldError> {
    let vertices: usize = paths.map(|path| path.coordinates.len() / 2).sum();
    if vertices <= 2 * VERTICES_MAX {
        return Ok(());
    }
    let problem =
        format!("{vertices} vertices, at most {VERTICES_MAX} allowed: simplify the shape");
    Err(FieldError::invalid(field, problem))
}

fn paths(field: &str, paths: &[v1::Vertices]) -> Result<Vec<Vec<Vertex>>, FieldError> {
    let pairs = paths.iter().enumerate().map(|(at, path)| match path.coordinates.as_chunks() {
        (vertices, []) => Ok(vertices.to_vec()),
        (_, _) => {
            let field = format!("{field}[{at}].coordinates");
            Err(FieldError::invalid(field, "must have two numbers for each vertex"))
        }
    });
    pairs.collect()
}

impl FromIterator<Vertex> for v1::Vertices {
    /// Each vertex is a longitude and a latitude, or x and y.
    fn from_iter<T: IntoIterator<Item = Vertex>>(vertices: T) -> Self {
        Self { coordinates: vertices.into_iter().flatten().collect() }
    }
}

impl From<v1::PolygonRegion> for v1::Region {
    fn from(polygon: v1::PolygonRegion) -> Self {
        Self { shape: Some(v1::region::Shape::Polygon(polygon)) }
    }
}

impl From<v1::CorridorRegion> for v1::Region {
    fn from(corridor: v1::CorridorRegion) -> Self {
        Self { shape: Some(v1::region::Shape::Corridor(corridor)) }
    }
}
