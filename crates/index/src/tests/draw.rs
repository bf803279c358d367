//! Draws anchors and queries. Values come from small sets, so that filters match and places tie, and each
//! set has the limits of its field.

use std::sync::Arc;

use anchorhold_geometry::geo_point::{HEIGHT_M_MAX, HEIGHT_M_MIN};
use anchorhold_geometry::shape::{Outline, Shape, Surface, Vertex};
use anchorhold_geometry::{GeoPoint, Meters, Orientation};
use anchorhold_model::anchor::COORDINATE_M_MAX;
use anchorhold_model::{
    AccountNumber, Anchor, AnchorId, FeatureMap, Link, LocalPosition, Pose, RequestId,
    SPACE_NUMBER_MAX, Space, Timestamp, Viewer,
};
use anchorhold_proto::convert::{FilterSpec, HorizontalSpec, Place, RegionSpec, Scope, ShapeSpec};
use anchorhold_proto::limits::{
    ACCURACY_M_MAX, CREATOR_BYTES_MAX, PROPERTIES_MAX, PROPERTY_KEY_BYTES_MAX, REGION_RADIUS_M_MAX,
    TAG_BYTES_MAX, TAGS_MAX, TIME_MS_MAX,
};
use anchorhold_proto::query::Expression;
use rand::rngs::StdRng;
use rand::{Rng as _, SeedableRng as _};

const NUMBERS: [&str; 16] = [
    "0",
    "-0",
    "4",
    "04",
    "+4",
    "4.0",
    "15",
    "16",
    "4711",
    "04711",
    "4.711e3",
    "-1",
    "3.5",
    "9007199254740993",
    "9007199254740992",
    "1e2147483647",
];
const SIGNS: [&str; 6] = ["=", "!=", "<", "<=", ">", ">="];
pub(super) const RADIO_IDS: [&str; 4] =
    ["radio:a", "radio:b", "radio:wifi:3c:7:54:a:9e:1", "radio:wifi:3C07540A9E01"];

pub(super) struct Draw {
    pub(super) random: StdRng,
    /// Latitudes and longitudes.
    sites: Vec<[f64; 2]>,
    /// One in so many anchors has an audience.
    restricted_one_in: u32,
    items: u32,
}

impl Draw {
    pub(super) fn new(seed: u64) -> Self {
        let random = StdRng::seed_from_u64(seed);
        let mut draw = Self { random, sites: Vec::new(), restricted_one_in: 1, items: 0 };
        draw.restricted_one_in = draw.pick(&[2, 20, u32::MAX]);
        for _ in 0..draw.pick(&[1, 3, 12, 200]) {
            let site = [90.0, 180.0].map(|bound| draw.within(-bound, bound));
            draw.sites.push(site);
        }
        draw
    }

    pub(super) fn pick<T: Clone>(&mut self, values: &[T]) -> T {
        values[self.random.random_range(0..values.len())].clone()
    }

    pub(super) fn one_in(&mut self, count: u32) -> bool {
        self.random.random_ratio(1, count)
    }

    /// Often one of the limits.
    fn within(&mut self, low: f64, high: f64) -> f64 {
        if self.one_in(4) { self.pick(&[low, high]) } else { self.random.random_range(low..high) }
    }

    pub(super) fn account(&mut self) -> AccountNumber {
        AccountNumber(if self.one_in(12) { u32::MAX } else { 1 })
    }

    pub(super) fn space(&mut self) -> Space {
        if self.one_in(5) {
            Space::Local(self.pick(&[1, 1, SPACE_NUMBER_MAX]))
        } else {
            Space::Earth
        }
    }

    fn point(&mut self) -> GeoPoint {
        let [latitude, longitude] = self.sites[self.random.random_range(0..self.sites.len())];
        let spread = self.pick(&[0.0, 0.001, 0.02]);
        let mut near =
            |at: f64, bound: f64| (at + spread * self.within(-1.0, 1.0)).clamp(-bound, bound);
        let (latitude, longitude) = (near(latitude, 90.0), near(longitude, 180.0));
        let height_m = if self.one_in(4) {
            self.within(HEIGHT_M_MIN, HEIGHT_M_MAX)
        } else {
            self.pick(&[0.0, 3.0])
        };
        GeoPoint::new(latitude, longitude, height_m).unwrap()
    }

    fn position(&mut self) -> LocalPosition {
        let bound = self.pick(&[5.0, 50.0, COORDINATE_M_MAX]);
        LocalPosition::new([(); 3].map(|()| self.within(-bound, bound))).unwrap()
    }

    pub(super) fn pose(&mut self, space: Space) -> Pose {
        let orientation = Orientation::IDENTITY;
        match space {
            Space::Earth => Pose::Geo { point: self.point(), orientation },
            Space::Local(space) => Pose::Local { space, position: self.position(), orientation },
        }
    }

    pub(super) fn creator(&mut self) -> String {
        let long = "c".repeat(CREATOR_BYTES_MAX);
        if self.one_in(50) { long } else { self.pick(&["", "ann", "bob", "eve"]).to_owned() }
    }

    fn tag(&mut self) -> String {
        if self.one_in(100) {
            "t".repeat(TAG_BYTES_MAX)
        } else {
            self.pick(&["a", "b", "c"]).to_owned()
        }
    }

    fn time(&mut self, now: Timestamp) -> Timestamp {
        let earlier = self.random.random_range(0..=now.0);
        Timestamp(if self.one_in(100) {
            self.pick(&[0, TIME_MS_MAX])
        } else {
            self.pick(&[earlier, now.0 / 16 * 16])
        })
    }

    pub(super) fn link_target() -> AnchorId {
        super::anchor(0, 0.0, None).id
    }

    pub(super) fn new_anchor(&mut self, now: Timestamp) -> Anchor {
        let space = self.space();
        let pose = self.pose(space);
        self.items += 1;
        let id = AnchorId::derive(self.account(), &pose, RequestId(2), self.items, 0);
        self.anchor(id, pose, now)
    }

    /// Draws all other fields.
    pub(super) fn anchor(&mut self, id: AnchorId, pose: Pose, now: Timestamp) -> Anchor {
        let mut made = Anchor { id, pose, ..Arc::unwrap_or_clone(super::anchor(0, 0.0, None)) };
        (made.create_time, made.update_time) = (self.time(now), self.time(now));
        let expiry = self.pick(&[now.0, now.0 + 1, now.0 + 2, now.0 + 40, TIME_MS_MAX]);
        made.expire_time = self.one_in(8).then_some(Timestamp(expiry));
        made.creator = self.creator();
        made.accuracy.horizontal_m =
            self.pick(&[None, Some(0.0), Some(30.0), Some(ACCURACY_M_MAX)]);
        made.tags.extend([self.tag()]);
        made.tags.extend(self.one_in(60).then(|| "rare".to_owned()));
        made.tags.extend(RADIO_IDS.iter().filter(|_| self.one_in(20)).map(|&it| it.to_owned()));
        made.properties.insert("site".to_owned(), format!("S{}", id.to_bytes()[4] % 16));
        made.properties.insert("serial".to_owned(), self.random.random_range(0..400).to_string());
        if self.one_in(3) {
            let value = if self.one_in(8) { self.pick(&["", "high"]) } else { self.pick(&NUMBERS) };
            made.properties.insert("n".to_owned(), value.to_owned());
        }
        if self.one_in(200) {
            made.tags.extend((made.tags.len()..TAGS_MAX).map(|at| at.to_string()));
            made.properties.insert("k".repeat(PROPERTY_KEY_BYTES_MAX), "v".repeat(3_000));
            let more = made.properties.len()..PROPERTIES_MAX;
            made.properties.extend(more.map(|at| (at.to_string(), at.to_string())));
        }
        if self.one_in(self.restricted_one_in) {
            made.audience.insert(self.pick(&["creator", "group:red", "group:blue"]).to_owned());
        }
        let format = self.pick(&["a/1", "b/1"]).to_owned();
        made.feature_map = self.one_in(10).then(|| FeatureMap::new(format, b"map").summary());
        made.alias = self.one_in(50).then(|| "door".parse().unwrap());
        let (position_m, orientation) = ([0.0; 3], Orientation::IDENTITY);
        made.links.extend(self.one_in(30).then(|| Link {
            target: Self::link_target(),
            position_m,
            orientation,
        }));
        made
    }

    fn expression(&mut self, now: Timestamp, levels: u32) -> String {
        let (sign, number) = (self.pick(&SIGNS), self.pick(&NUMBERS[..15]).trim_start_matches('+'));
        let serial = self.random.random_range(0..400);
        match self.random.random_range(if levels == 0 { 3 } else { 0 }..15) {
            at @ 0..2 => {
                let [one, other] = [(); 2].map(|()| self.expression(now, levels - 1));
                format!("({one}) {} ({other})", ["AND", "OR"][at])
            }
            2 => format!("NOT ({})", self.expression(now, levels - 1)),
            3 => format!("properties.n {sign} {number}"),
            4 => format!("properties.n = {number}"),
            5 => format!("properties.n = '{number}'"),
            6 => format!("properties.serial = {serial}.0"),
            7 => format!("properties.n IN ({number}, 'high', 16)"),
            8 => format!("properties.serial IN ({serial}, '{}')", serial / 2),
            9 => self.pick(&["tags:'rare'", "alias = 'door'", "creator IN ('ann', 4)"]).to_owned(),
            10 => format!("properties.site = 'S{}'", serial % 16),
            _ => {
                let (field, Timestamp(ms)) =
                    (self.pick(&["create_time", "update_time"]), self.time(now));
                match ms {
                    TIME_MS_MAX => format!("{field} {sign} '9999-12-31T23:59:59.999Z'"),
                    _ => format!(
                        "{field} {sign} '1970-01-01T00:00:{:02}.{:03}Z'",
                        ms / 1_000,
                        ms % 1_000
                    ),
                }
            }
        }
    }

    pub(super) fn filter(&mut self, now: Timestamp) -> FilterSpec {
        let mut filter = FilterSpec::default();
        for _ in 0..self.pick(&[0, 0, 1, 1, 1, 2]) {
            match self.random.random_range(0..14) {
                0 => filter.tags_all.push(self.tag()),
                1 | 2 => filter.tags_all.push("rare".to_owned()),
                3 => filter.tags_any = vec!["rare".to_owned(), self.pick(&RADIO_IDS).to_owned()],
                4 => filter.properties = [("n".to_owned(), self.pick(&NUMBERS).to_owned())].into(),
                5 => filter.creator = Some(self.creator()).filter(|it| !it.is_empty()),
                6 => filter.linked_to = Some(Self::link_target()),
                7 => filter.feature_map_format = Some("a/1".to_owned()),
                8 => filter.scope = Some(Scope::LocalSpace(1)),
                _ => {
                    let text = self.expression(now, 2);
                    filter.expression = Some(Expression::parse(&text).expect(&text));
                }
            }
        }
        let groups = self.one_in(2).then(|| "red".to_owned()).into_iter().collect();
        let viewer = Viewer { subject: self.creator(), groups };
        FilterSpec { viewer: self.one_in(2).then(|| Arc::new(viewer)), ..filter }
    }

    pub(super) fn radius_m(&mut self) -> f64 {
        self.pick(&[0.001, 3.0, 150.0, 5_000.0, REGION_RADIUS_M_MAX])
    }

    pub(super) fn extent(&mut self, radius_m: f64) -> HorizontalSpec {
        let any = [f64::NEG_INFINITY, f64::INFINITY];
        let [height_m_min, height_m_max] =
            self.pick(&[any, any, [0.0, 3.0], [HEIGHT_M_MIN; 2], [HEIGHT_M_MAX; 2]]);
        let anchor_accuracy_m_max = self.pick(&[0.0, 0.0, 50.0, ACCURACY_M_MAX]);
        HorizontalSpec { height_m_min, height_m_max, radius_m, anchor_accuracy_m_max }
    }

    /// Where anchors are, so that they lie on vertices and edges. Some longitudes are beyond 180.
    fn vertices(&mut self, space: Space, count: usize) -> Vec<Vertex> {
        let mut vertices = Vec::from_iter((0..count).map(|_| match self.pose(space) {
            Pose::Geo { point, .. } => [point.longitude_deg(), point.latitude_deg()],
            Pose::Local { position, .. } => [0, 1].map(|axis| position.xyz_m()[axis]),
        }));
        if space == Space::Earth && self.one_in(2) {
            vertices.iter_mut().for_each(|vertex| vertex[0] = vertex[0].rem_euclid(360.0));
        }
        vertices
    }

    /// A ring, and sometimes a hole that is the same ring at half its size.
    fn polygon(&mut self, space: Space) -> Vec<Vec<Vertex>> {
        let count = self.pick(&[3, 4, 5]);
        let ring = self.vertices(space, count);
        let center = [0, 1].map(|axis| ring.iter().map(|it| it[axis]).sum::<f64>() / count as f64);
        let hole = ring.iter().map(|it| [0, 1].map(|axis| f64::midpoint(it[axis], center[axis])));
        let hole = self.one_in(2).then(|| hole.collect());
        [ring].into_iter().chain(hole).collect()
    }

    fn shape(&mut self, space: Space) -> RegionSpec {
        let surface = if space == Space::Earth { Surface::Earth } else { Surface::Plane };
        let (is_corridor, parts) = (self.one_in(2), 0..self.pick(&[1, 1, 2]));
        let shape = loop {
            let outline = if is_corridor {
                let lines = parts.clone().map(|_| self.vertices(space, 3)).collect();
                Outline::Corridor { lines, radius_m: self.radius_m() }
            } else {
                Outline::Polygons(parts.clone().map(|_| self.polygon(space)).collect())
            };
            if let Ok(shape) = Shape::new(surface, outline) {
                break Arc::new(shape);
            }
        };
        let extent = self.extent(0.0);
        let heights_m = [extent.height_m_min, extent.height_m_max];
        RegionSpec::Shape(ShapeSpec { space, shape, heights_m })
    }

    pub(super) fn region(&mut self, space: Space) -> RegionSpec {
        if self.one_in(2) {
            return self.shape(space);
        }
        let (radius_m, shape) = (self.radius_m(), self.random.random_range(0..3));
        let (radius, extent) = (Meters::new(radius_m).unwrap(), self.extent(radius_m));
        let (point, position) = (self.point(), self.position());
        match (space, shape) {
            (Space::Earth, 0) => RegionSpec::Sphere { center: Place::Geo(point), radius },
            (Space::Earth, 1) => {
                RegionSpec::Cylinder { center: Place::Geo(point.on_ellipsoid()), extent }
            }
            (Space::Earth, _) => {
                let mut corners = [point, self.point()];
                corners.sort_by(|a, b| a.latitude_deg().total_cmp(&b.latitude_deg()));
                let [south_west, north_east] = corners.map(GeoPoint::on_ellipsoid);
                let HorizontalSpec { height_m_min, height_m_max, .. } = extent;
                let is_full_circle = self.one_in(8);
                RegionSpec::GeoRectangle {
                    south_west,
                    north_east,
                    is_full_circle,
                    height_m_min,
                    height_m_max,
                }
            }
            (Space::Local(space), 0) => {
                RegionSpec::Sphere { center: Place::Local { space, position }, radius }
            }
            (Space::Local(space), _) => {
                let (one, other) = (position.xyz_m(), self.position().xyz_m());
                let corner = |by: fn(f64, f64) -> f64| {
                    LocalPosition::new([0, 1, 2].map(|at| by(one[at], other[at])))
                };
                RegionSpec::LocalBox {
                    space,
                    min: corner(f64::min).unwrap(),
                    max: corner(f64::max).unwrap(),
                }
            }
        }
    }
}
