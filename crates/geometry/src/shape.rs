//! Polygons and corridors, checked and prepared for many tests of points and boxes.
//!
//! Input is an [`Outline`]. Invariant: [`Shape::side`] never contradicts [`Shape::contains`] for a point of
//! the box. Memory is linear in the vertices, and a test visits only the edges near its point or box.
//!
//! Not here: heights, and which space a shape lies in (`proto::convert`).

mod box_tree;
mod polygon;
mod crossing;
mod corridor;

use std::fmt;

use serde::{Deserialize, Deserializer, Serialize, Serializer};

use self::corridor::Corridor;
use self::polygon::Polygons;

/// Vertices of a shape, at most. One that closes a ring by repeating its first does not count.
pub const VERTICES_MAX: usize = 10_000;
/// No longitude in degrees, and no x or y in meters, is further from 0.
const COORDINATE_MAX: f64 = 1_000_000.0;

/// Longitude and latitude in degrees on Earth, x and y in meters on a plane.
pub type Vertex = [f64; 2];

/// What a shape is drawn on.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Surface {
    /// The WGS84 ellipsoid. Longitudes wrap.
    Earth,
    /// The x-y plane of a local space.
    Plane,
}

/// A shape as it was given.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum Outline {
    /// The union of polygons, each an outer ring and then its holes. Edges are straight in the
    /// coordinates, and belong to the shape.
    Polygons(Vec<Vec<Vec<Vertex>>>),
    /// Everything within a distance of some lines. On Earth their edges are great circles.
    Corridor {
        /// The vertices of each line.
        lines: Vec<Vec<Vertex>>,
        /// The distance in meters, along the surface. Positive and finite.
        radius_m: f64,
    },
}

/// Where a box lies. The minimum of two is their intersection, and the maximum their union.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Side {
    /// None of its points is in the shape.
    Outside,
    /// Some of its points may be in the shape.
    Edge,
    /// All of its points are in the shape.
    Inside,
}

/// Why an outline is no shape.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{part}: {problem}")]
pub struct ShapeError {
    /// The part at fault, such as `polygons[0].rings[1]` or `lines[2]`.
    pub part: String,
    /// What is wrong with it. Vertices are counted from 0.
    pub problem: String,
}

/// A checked outline with an index of its edges. It is serialized as the outline.
pub struct Shape {
    surface: Surface,
    outline: Outline,
    prepared: Prepared,
}

enum Prepared {
    Polygons(Polygons),
    Corridor(Corridor),
}

impl Shape {
    /// Checks and prepares an outline.
    ///
    /// # Errors
    /// [`ShapeError`] if it has too many or too few vertices, a coordinate is out of range, a ring crosses
    /// or touches itself, a hole leaves its outer ring, or an edge could go either way around the Earth.
    pub fn new(surface: Surface, outline: Outline) -> Result<Self, ShapeError> {
        let prepared = match &outline {
            Outline::Polygons(polygons) => {
                let open = polygons.iter().flatten().map(|ring| polygon::open(ring).len());
                check_size("polygons", polygons.len(), open.sum())?;
                Prepared::Polygons(Polygons::new(surface, polygons)?)
            }
            Outline::Corridor { lines, radius_m } => {
                check_size("lines", lines.len(), lines.iter().map(Vec::len).sum())?;
                Prepared::Corridor(Corridor::new(surface, lines, *radius_m)?)
            }
        };
        Ok(Self { surface, outline, prepared })
    }

    /// How many vertices it was given with. A test may have to look at all of them.
    pub fn vertices(&self) -> usize {
        match &self.outline {
            Outline::Polygons(polygons) => polygons.iter().flatten().map(Vec::len).sum(),
            Outline::Corridor { lines, .. } => lines.iter().map(Vec::len).sum(),
        }
    }

    /// Whether a point lies in the shape or on its edge. A pole has every longitude.
    pub fn contains(&self, point: Vertex) -> bool {
        match &self.prepared {
            Prepared::Polygons(polygons) => polygons.side([point, point]) != Side::Outside,
            Prepared::Corridor(corridor) => corridor.contains(point),
        }
    }

    /// Where a box lies, given its lowest and its highest corner. On Earth its longitudes must be within
    /// ±270 degrees.
    pub fn side(&self, corners: [Vertex; 2]) -> Side {
        match &self.prepared {
            Prepared::Polygons(polygons) => polygons.side(corners),
            Prepared::Corridor(corridor) => corridor.side(corners),
        }
    }
}

fn check_size(part: &str, parts: usize, vertices: usize) -> Result<(), ShapeError> {
    let problem = if parts == 0 {
        "must not be empty".to_owned()
    } else if VERTICES_MAX < vertices {
        format!("{vertices} vertices, at most {VERTICES_MAX} allowed: simplify the shape")
    } else {
        return Ok(());
    };
    Err(ShapeError { part: part.to_owned(), problem })
}

fn check_coordinates(surface: Surface, vertices: &[Vertex]) -> Result<(), String> {
    let (y_max, expected) = match surface {
        Surface::Earth => (90.0, "a longitude, and then a latitude within ±90 degrees"),
        Surface::Plane => (COORDINATE_MAX, "x and y within ±1,000,000 meters"),
    };
    let is_in_range = |[x, y]: &Vertex| x.abs() <= COORDINATE_MAX && y.abs() <= y_max;
    match vertices.iter().position(|vertex| !is_in_range(vertex)) {
        Some(at) => Err(format!("{} must be {expected}", describe(vertices, at))),
        None => Ok(()),
    }
}

/// A vertex in a message.
fn describe(vertices: &[Vertex], at: usize) -> String {
    format!("vertex {at} {:?}", vertices[at])
}

impl PartialEq for Shape {
    fn eq(&self, other: &Self) -> bool {
        self.surface == other.surface && self.outline == other.outline
    }
}

impl fmt::Debug for Shape {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Shape").field(&self.surface).field(&self.outline).finish()
    }
}

impl Serialize for Shape {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        (self.surface, &self.outline).serialize(serializer)
    }
}

impl<'de> Deserialize<'de> for Shape {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let (surface, outline) = Deserialize::deserialize(deserializer)?;
        Self::new(surface, outline).map_err(serde::de::Error::custom)
    }
}

#[cfg(test)]
mod tests;
