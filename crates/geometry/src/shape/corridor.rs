//! Everything within a distance of some lines.
//!
//! On Earth a point is its normal, a unit vector, and an edge is the shorter great circle between two. The
//! nearest point of an edge is found there, and the distance to it is the geodesic's on the ellipsoid, as
//! in PostGIS. Most tests need only chords between normals, which bound that distance within 1%.

use geo::{Distance as _, Geodesic, Point};
use nalgebra::Vector3;

use super::box_tree::{Bounds, BoxTree, Step, around};
use super::{ShapeError, Side, Surface, Vertex, check_coordinates, describe};
use crate::geo_point::FLATTENING;

/// Just below the ellipsoid's smallest radius of curvature and just above its largest, in meters.
const CURVATURE_RADII_M: [f64; 2] = [6_335_000.0, 6_400_000.0];
/// Far above the rounding of a chord between normals. It is 6 µm on the ground.
const ROUNDING: f64 = 1e-12;
/// The same for a distance on a plane, in meters.
const ROUNDING_M: f64 = 1e-6;
/// The ends of an edge are opposite each other if their normals add up to less: about 0.1 degrees.
const OPPOSITE: f64 = 1.7e-3;

pub(super) struct Corridor {
    surface: Surface,
    radius_m: f64,
    /// A point with a shorter chord to an edge is inside.
    inner: f64,
    /// A point with a longer chord to every edge is outside.
    outer: f64,
    edges: Vec<Edge>,
    tree: BoxTree<3>,
}

struct Edge {
    ends: [Vector3<f64>; 2],
    /// On Earth: the axis of its great circle, and its direction at each end, towards the other. All zero
    /// if the ends are one point.
    axis: Vector3<f64>,
    inward: [Vector3<f64>; 2],
}

impl Corridor {
    pub(super) fn new(
        surface: Surface,
        lines: &[Vec<Vertex>],
        radius_m: f64,
    ) -> Result<Self, ShapeError> {
        let mut edges = Vec::new();
        for (number, line) in lines.iter().enumerate() {
            add_edges(surface, line, &mut edges)
                .map_err(|problem| ShapeError { part: format!("lines[{number}]"), problem })?;
        }
        let [outer, inner] = match surface {
            Surface::Earth => {
                let [outer, inner] = CURVATURE_RADII_M.map(|it| 2.0 * (radius_m / it / 2.0).sin());
                [outer + ROUNDING, inner - ROUNDING]
            }
            Surface::Plane => [radius_m + ROUNDING_M, radius_m - ROUNDING_M],
        };
        let tree = BoxTree::new(&Vec::from_iter(edges.iter().map(|edge| edge.bounds(surface))));
        Ok(Self { surface, radius_m, inner, outer, edges, tree })
    }

    pub(super) fn contains(&self, vertex: Vertex) -> bool {
        let point = lift(self.surface, vertex);
        if self.surface == Surface::Plane {
            return self.any_near(point, self.outer, &mut |_, chord| chord <= self.radius_m);
        }
        // A geodesic is slow, and all edges may be near the radius. So only the nearest one gets it.
        let (position, mut least, mut best) = (on_ellipsoid(point), f64::INFINITY, None);
        let is_certain = self.any_near(point, self.outer, &mut |nearest, chord| {
            let gap = (on_ellipsoid(nearest) - position).norm_squared();
            if gap < least {
                (least, best) = (gap, Some(nearest));
            }
            chord <= self.inner
        });
        is_certain
            || best.is_some_and(|nearest| {
                let longitude = nearest.y.atan2(nearest.x).to_degrees();
                let latitude = nearest.z.atan2(nearest.x.hypot(nearest.y)).to_degrees();
                let nearest = Point::new(longitude, latitude);
                Geodesic.distance(Point::from(vertex), nearest) <= self.radius_m
            })
    }

    /// Judges a ball around the box.
    pub(super) fn side(&self, [low, high]: Bounds<2>) -> Side {
        let center = lift(self.surface, [0, 1].map(|at| f64::midpoint(low[at], high[at])));
        let [mut across, mut up] = [0, 1].map(|at| (high[at] - low[at]) / 2.0);
        if self.surface == Surface::Earth {
            up = up.to_radians();
            // No parallel of the box has a larger radius.
            across = across.to_radians() * (center.xy().norm() + up).min(1.0);
        }
        let (reach, mut side) = ((across * across + up * up).sqrt(), Side::Outside);
        self.any_near(center, self.outer + reach, &mut |_, chord| {
            side = if chord + reach <= self.inner { Side::Inside } else { Side::Edge };
            side == Side::Inside || self.inner < reach
        });
        side
    }

    /// Shows `accepts` the nearest point of each edge within a chord, and its chord, until it accepts one.
    fn any_near(
        &self,
        point: Vector3<f64>,
        chord_max: f64,
        accepts: &mut impl FnMut(Vector3<f64>, f64) -> bool,
    ) -> bool {
        self.tree.walk(&mut |[low, high], edges| {
            let gap = Vector3::from_fn(|at, _| (low[at] - point[at]).max(point[at] - high[at]));
            if chord_max * chord_max < gap.map(|it| it.max(0.0)).norm_squared() {
                return Step::Skip;
            }
            if 1 < edges.len() {
                return Step::Enter;
            }
            let nearest = self.edges[edges.start].nearest(self.surface, point);
            let chord = (nearest - point).norm();
            if chord <= chord_max && accepts(nearest, chord) { Step::Stop } else { Step::Skip }
        })
    }
}

fn add_edges(surface: Surface, line: &[Vertex], edges: &mut Vec<Edge>) -> Result<(), String> {
    check_coordinates(surface, line)?;
    if line.len() < 2 {
        return Err("must have at least 2 vertices".to_owned());
    }
    let points = Vec::from_iter(line.iter().map(|vertex| lift(surface, *vertex)));
    for (at, ends) in points.windows(2).enumerate() {
        let (start, end) = (ends[0], ends[1]);
        if surface == Surface::Earth && (start + end).norm() < OPPOSITE {
            return Err(format!(
                "the edge from {} to {} could go either way around the Earth: add a vertex between \
                 them",
                describe(line, at),
                describe(line, at + 1)
            ));
        }
        let axis = start.cross(&(end - start)).try_normalize(ROUNDING).unwrap_or_default();
        let inward = [axis.cross(&start), end.cross(&axis)];
        edges.push(Edge { ends: [start, end], axis, inward });
    }
    Ok(())
}

/// The normal of a point on Earth, or a point of the plane z = 0.
fn lift(surface: Surface, [x, y]: Vertex) -> Vector3<f64> {
    if surface == Surface::Plane {
        return Vector3::new(x, y, 0.0);
    }
    let ((sin_x, cos_x), (sin_y, cos_y)) = (x.to_radians().sin_cos(), y.to_radians().sin_cos());
    Vector3::new(cos_y * cos_x, cos_y * sin_x, sin_y)
}

/// The point of the ellipsoid that has a normal, in semi-major axes.
fn on_ellipsoid(normal: Vector3<f64>) -> Vector3<f64> {
    let scaled = Vector3::new(normal.x, normal.y, normal.z * (1.0 - FLATTENING).powi(2));
    scaled / scaled.dot(&normal).sqrt()
}

impl Edge {
    fn bounds(&self, surface: Surface) -> Bounds<3> {
        let [start, end] = self.ends;
        // How far the arc rises above its chord.
        let bulge = match surface {
            Surface::Earth => 1.0 - (start + end).norm() / 2.0 + ROUNDING,
            Surface::Plane => 0.0,
        };
        let [low, high] = around::<3>(start.into(), end.into());
        [low.map(|it| it - bulge), high.map(|it| it + bulge)]
    }

    fn nearest(&self, surface: Surface, point: Vector3<f64>) -> Vector3<f64> {
        let [start, end] = self.ends;
        match surface {
            Surface::Earth if self.inward.iter().all(|it| 0.0 < it.dot(&point)) => {
                let foot = point - self.axis * self.axis.dot(&point);
                return foot.try_normalize(ROUNDING).unwrap_or(start);
            }
            Surface::Earth => {}
            Surface::Plane => {
                let along = end - start;
                let share = along.dot(&(point - start)) / along.norm_squared();
                if 0.0 < share && share < 1.0 {
                    return start + along * share;
                }
            }
        }
        if (point - start).norm_squared() <= (point - end).norm_squared() { start } else { end }
    }
}
