//! Polygons with holes, whose edges are straight in the coordinates. The predicates are those of `geo`.

use geo::coordinate_position::{CoordPos, coord_pos_relative_to_ring};
use geo::{Coord, Intersects as _, Line, LineString, Rect};

use super::box_tree::{Bounds, BoxTree, Step, around, overlap};
use super::{
    ShapeError, Side, Surface, VERTICES_MAX, Vertex, check_coordinates, crossing, describe,
};

/// What is added to a longitude to meet a ring on Earth, in degrees.
const TURNS_DEG: [f64; 5] = [0.0, 360.0, -360.0, 720.0, -720.0];
/// A ring is moved by whole turns so that it begins within ±360 degrees. It must stay within this.
const LONGITUDE_DEG_MAX: f64 = 720.0;
/// Boxes of edges that the check of all holes may test. A vertex of a real border takes about 30, and one
/// among long slanted edges two for each edge.
const HOLE_BOXES_MAX: usize = 200 * VERTICES_MAX;

pub(super) struct Polygons {
    turns: &'static [f64],
    outer: Rings,
    /// Those of each outer ring.
    holes: Vec<Rings>,
    /// Whether an outer ring reaches the south pole, and the north pole.
    poles: [bool; 2],
}

struct Rings {
    rings: Vec<Ring>,
    tree: BoxTree<2>,
}

struct Ring {
    /// The last repeats the first.
    vertices: Vec<Vertex>,
    edges: BoxTree<2>,
}

impl Polygons {
    pub(super) fn new(surface: Surface, given: &[Vec<Vec<Vertex>>]) -> Result<Self, ShapeError> {
        let is_earth = surface == Surface::Earth;
        let turns = if is_earth { &TURNS_DEG[..] } else { &TURNS_DEG[..1] };
        let (mut polygons, mut boxes) = (Vec::new(), 0);
        for (number, rings) in given.iter().enumerate() {
            let at_fault = |ring: usize, problem: String| ShapeError {
                part: format!("polygons[{number}].rings[{ring}]"),
                problem,
            };
            let first = rings.first().map_or(&[][..], Vec::as_slice);
            let outer = Ring::new(surface, first).map_err(|problem| at_fault(0, problem))?;
            let mut holes = Vec::new();
            for (at, vertices) in rings.iter().enumerate().skip(1) {
                let hole = Ring::hole(surface, vertices, &outer, turns, &mut boxes);
                holes.push(hole.map_err(|problem| at_fault(at, problem))?);
            }
            holes.sort_by(|a, b| a.west().total_cmp(&b.west()));
            polygons.push((outer, Rings::new(holes)));
        }
        polygons.sort_by(|a, b| a.0.west().total_cmp(&b.0.west()));
        let (outer, holes) = polygons.into_iter().unzip();
        let outer = Rings::new(outer);
        let poles = outer.tree.bounds().map(|corner| corner[1]);
        let poles = [is_earth && poles[0] == -90.0, is_earth && poles[1] == 90.0];
        Ok(Self { turns, outer, holes, poles })
    }

    /// A box that is one point is at [`Side::Edge`] only if it lies on an edge.
    pub(super) fn side(&self, area: Bounds<2>) -> Side {
        let side = self.outer.side(area, self.turns, &|at, side| match self.holes[at].side(
            area,
            self.turns,
            &|_, side| side,
        ) {
            Side::Outside => side,
            Side::Edge => Side::Edge,
            Side::Inside => Side::Outside,
        });
        let [[_, south], [_, north]] = area;
        let shares_pole = self.poles[0] && south <= -90.0 || self.poles[1] && 90.0 <= north;
        if shares_pole { side.max(Side::Edge) } else { side }
    }
}

impl Rings {
    fn new(rings: Vec<Ring>) -> Self {
        let tree = BoxTree::new(&Vec::from_iter(rings.iter().map(|ring| ring.edges.bounds())));
        Self { rings, tree }
    }

    /// The side of their union. `refine` has the last word on each ring that the box is not outside of.
    fn side(&self, area: Bounds<2>, turns: &[f64], refine: &dyn Fn(usize, Side) -> Side) -> Side {
        let mut union = Side::Outside;
        for turn in turns {
            let area = area.map(|[x, y]| [x + turn, y]);
            let is_inside = self.tree.walk(&mut |bounds, rings| {
                if !overlap(bounds, &area) {
                    return Step::Skip;
                }
                if rings.len() == 1 {
                    let side = self.rings[rings.start].side(area);
                    if side != Side::Outside {
                        union = union.max(refine(rings.start, side));
                    }
                }
                if union == Side::Inside { Step::Stop } else { Step::Enter }
            });
            if is_inside {
                break;
            }
        }
        union
    }
}

impl Ring {
    fn new(surface: Surface, given: &[Vertex]) -> Result<Self, String> {
        check_coordinates(surface, given)?;
        let given = open(given);
        let mut kept = Vec::from_iter(0..given.len());
        kept.retain(|&at| given[at] != given[(at + 1) % given.len()]);
        if kept.len() < 3 {
            return Err("must have at least 3 distinct vertices".to_owned());
        }
        let turns_deg = match surface {
            Surface::Earth => check_longitudes(given)?,
            Surface::Plane => 0.0,
        };
        // Adding 0 gives a negative zero the place of zero in the order of vertices.
        let moved = |&at: &usize| [given[at][0] - turns_deg + 0.0, given[at][1] + 0.0];
        let mut vertices = Vec::from_iter(kept.iter().map(moved));
        if let Some(edges) = crossing::find(&vertices) {
            let [one, other] = edges.map(|edge| describe(given, kept[edge]));
            return Err(format!(
                "crosses or touches itself: the edge from {one} meets the edge from {other}"
            ));
        }
        vertices.push(vertices[0]);
        let edges = Vec::from_iter(vertices.windows(2).map(|ends| around(ends[0], ends[1])));
        Ok(Self { vertices, edges: BoxTree::new(&edges) })
    }

    fn hole(
        surface: Surface,
        given: &[Vertex],
        outer: &Self,
        turns: &[f64],
        boxes: &mut usize,
    ) -> Result<Self, String> {
        let hole = Self::new(surface, given)?;
        for (at, &[x, y]) in given.iter().enumerate() {
            let x = if surface == Surface::Earth { x % 360.0 } else { x };
            let mut points = turns.iter().map(|turn| [[x + turn, y]; 2]);
            if points.all(|point| outer.counted_side(point, boxes) == Side::Outside) {
                return Err(format!("is a hole, but {} is outside ring 0", describe(given, at)));
            }
            if HOLE_BOXES_MAX < *boxes {
                let problem = "is a hole among too many long edges of ring 0: simplify the shape";
                return Err(problem.to_owned());
            }
        }
        Ok(hole)
    }

    fn west(&self) -> f64 {
        self.edges.bounds()[0][0]
    }

    fn side(&self, area: Bounds<2>) -> Side {
        self.counted_side(area, &mut 0)
    }

    /// A run of edges whose box misses the area winds around it as the line between the run's ends does.
    /// So the ring that is tested has only a few vertices. Adds the boxes that it tests to `boxes`.
    fn counted_side(&self, area: Bounds<2>, boxes: &mut usize) -> Side {
        let (rect, is_point) = (Rect::new(area[0], area[1]), area[0] == area[1]);
        let mut reduced: Vec<Coord> = Vec::with_capacity(32);
        let meets_edge = self.edges.walk(&mut |bounds, edges| {
            *boxes += 1;
            let [start, end] = [edges.start, edges.end].map(|at| Coord::from(self.vertices[at]));
            if overlap(bounds, &area) {
                if 1 < edges.len() {
                    return Step::Enter;
                }
                if !is_point && rect.intersects(&Line::new(start, end)) {
                    return Step::Stop;
                }
            }
            reduced.push(start);
            Step::Skip
        });
        if meets_edge {
            return Side::Edge;
        }
        reduced.push(self.vertices[0].into());
        match coord_pos_relative_to_ring(rect.min(), &LineString(reduced)) {
            CoordPos::Outside => Side::Outside,
            CoordPos::OnBoundary => Side::Edge,
            CoordPos::Inside => Side::Inside,
        }
    }
}

/// A ring without a last vertex that repeats its first.
pub(super) fn open(ring: &[Vertex]) -> &[Vertex] {
    match ring.split_last() {
        Some((last, rest)) if rest.first() == Some(last) => rest,
        Some(_) | None => ring,
    }
}

/// Returns the whole turns, in degrees, that are to be taken off the longitudes of an open ring.
fn check_longitudes(ring: &[Vertex]) -> Result<f64, String> {
    let turns_deg = ring[0][0] - ring[0][0] % 360.0;
    let has_pole = ring.iter().any(|vertex| vertex[1].abs() == 90.0);
    for (at, &[x, y]) in ring.iter().enumerate() {
        let next = (at + 1) % ring.len();
        let (width_deg, is_level) = ((ring[next][0] - x).abs(), ring[next][1] == y);
        // A ring around a pole runs along the pole, and may come back along one parallel.
        let is_polar = is_level && (y.abs() == 90.0 || has_pole && width_deg == 360.0);
        if 180.0 < width_deg && !is_polar {
            return Err(format!(
                "the edge from {} to {} could go either way around the Earth: write longitudes \
                 beyond 180 to cross the antimeridian, or add a vertex between them",
                describe(ring, at),
                describe(ring, next)
            ));
        }
        if LONGITUDE_DEG_MAX < (x - turns_deg).abs() {
            let vertex = describe(ring, at);
            return Err(format!("{vertex} is more than 360 degrees from the first vertex"));
        }
    }
    Ok(turns_deg)
}
