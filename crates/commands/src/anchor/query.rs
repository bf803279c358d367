//! Flags that say which anchors are meant and how to read them.

use std::collections::BTreeMap;
use std::time::Duration;

use anchorhold_client::v1;
use anchorhold_localization::Gravity;
use anchorhold_model::anchor::COORDINATE_M_MAX;
use anchorhold_proto::query::Expression;
use clap::Args;

use crate::context::exit::{Exit, Failure};

/// Which anchors count.
#[derive(Args, Clone, Debug, Default)]
pub(crate) struct FilterArgs {
    /// Only anchors with this tag; given several times, with all of them
    #[arg(long, value_name = "TAG")]
    tag: Vec<String>,
    /// Only anchors with at least one of these tags
    #[arg(long, value_name = "TAG")]
    any_tag: Vec<String>,
    /// Only anchors with exactly this property
    #[arg(long, value_name = "NAME=VALUE", value_parser = pair)]
    property: Vec<(String, String)>,
    /// Only anchors with this creator
    #[arg(long, value_name = "NAME", value_parser = clap::builder::NonEmptyStringValueParser::new())]
    creator: Option<String>,
    /// Only anchors with a link to the anchor that has this id
    #[arg(long, value_name = "ID")]
    linked_to: Option<anchorhold_model::AnchorId>,
    /// Only anchors for which this is true, such as 'properties.priority > 3 AND NOT tags:"done"'
    ///
    /// Compare properties.KEY, alias, creator, quality, create_time, update_time or expire_time by
    /// =, !=, <, <=, > or >= with a number, or with quoted text or a quoted time. A key with spaces or
    /// punctuation needs quotes: properties."KEY". FIELD IN ("A", "B") tests for one of several values,
    /// FIELD:"TEXT" searches within a value and ignores case and accents, tags:"TAG" tests for a tag, and
    /// FIELD:* whether a field is set. Combine these with AND, OR, NOT and parentheses.
    ///
    /// There are no wildcards. A time needs an offset, and a date after < or >= means 00:00 UTC.
    /// docs/reference/queries.md has the whole grammar.
    #[arg(long = "where", value_name = "EXPRESSION")]
    expression: Option<String>,
}

impl FilterArgs {
    /// The filter on the wire. Refuses what may mean something else than was intended.
    pub(crate) fn to_wire(&self) -> Result<v1::Filter, Failure> {
        let mut properties = BTreeMap::new();
        for (name, value) in &self.property {
            if properties.insert(name.clone(), value.clone()).is_some_and(|other| other != *value) {
                let problem =
                    format!("--property gives {name:?} two values, and an anchor has one");
                return Err(Failure::new(
                    Exit::Usage,
                    problem,
                    "for either value, use --where with OR",
                ));
            }
        }
        // An empty one too, as from an unset variable: on the wire it would match every anchor.
        if let Some(Err(error)) = self.expression.as_deref().map(Expression::parse) {
            return Err(Failure::new(
                Exit::Usage,
                format!("--where, {error}"),
                "--help has the syntax",
            ));
        }
        self.check_plain_values()?;
        Ok(v1::Filter {
            properties,
            tags_all: self.tag.clone(),
            tags_any: self.any_tag.clone(),
            creator: self.creator.clone().unwrap_or_default(),
            linked_to: self.linked_to.map(|id| id.to_string()).unwrap_or_default(),
            feature_map_format: String::new(),
            expression: self.expression.clone().unwrap_or_default(),
        })
    }

    /// Refuses a property that looks like a condition, and a tag that looks like a list.
    fn check_plain_values(&self) -> Result<(), Failure> {
        for (name, value) in &self.property {
            // In small letters, a keyword is ordinary text unless another comparison follows.
            let before_sign = value.rsplit_once('=').unwrap_or_default().0.to_ascii_uppercase();
            let is_condition = value.starts_with(['=', ' ', '"', '\''])
                || [" AND ", " OR "]
                    .iter()
                    .any(|it| value.contains(it) || before_sign.contains(it));
            let (part, text) = if name.ends_with(['<', '>', '!']) {
                ("name", name)
            } else if is_condition {
                ("value", value)
            } else if name.ends_with(' ') {
                ("name", name)
            } else {
                continue;
            };
            let text = serde_json::Value::from(text.as_str());
            let problem = format!("--property would look for the {part} {text}");
            let next = "write NAME=VALUE; to compare, or to find exactly this text, use --where";
            return Err(Failure::new(Exit::Usage, problem, next));
        }
        for (flag, tags) in [("--tag", &self.tag), ("--any-tag", &self.any_tag)] {
            if let Some(tag) = tags.iter().find(|tag| tag.contains(',')) {
                let tag = serde_json::Value::from(tag.as_str());
                let problem = format!("{flag} would look for the one tag {tag}");
                let next = format!(
                    "for several, repeat {flag}; for a tag with a comma, use --where 'tags:\"A,B\"'"
                );
                return Err(Failure::new(Exit::Usage, problem, next));
            }
        }
        Ok(())
    }
}

/// How fresh an answer must be.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ReadLevel {
    Linearizable,
    BoundedStaleness(Duration),
    Local,
}

impl ReadLevel {
    /// Reads `linearizable`, `bounded:SECONDS` or `local`.
    ///
    /// # Errors
    /// What would be right.
    pub(crate) fn parse(text: &str) -> Result<Self, String> {
        match text.split_once(':') {
            None if text == "linearizable" => Ok(Self::Linearizable),
            None if text == "local" => Ok(Self::Local),
            Some(("bounded", text)) => crate::context::seconds(text).map(Self::BoundedStaleness),
            _ => Err("use linearizable, bounded:SECONDS or local".to_owned()),
        }
    }

    /// The options on the wire.
    pub fn to_wire(self) -> v1::ReadOptions {
        let (consistency, max_staleness) = match self {
            Self::Linearizable => (v1::Consistency::Linearizable, None),
            Self::BoundedStaleness(most) => {
                let most = prost_types::Duration::try_from(most).unwrap_or_default();
                (v1::Consistency::BoundedStaleness, Some(most))
            }
            Self::Local => (v1::Consistency::Local, None),
        };
        v1::ReadOptions {
            consistency: consistency.into(),
            max_staleness,
            ..v1::ReadOptions::default()
        }
    }
}

/// A point on Earth.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) struct Point {
    pub(crate) latitude_deg: f64,
    pub(crate) longitude_deg: f64,
    /// 0 unless `has_height`.
    pub(crate) height_m: f64,
    pub(crate) has_height: bool,
}

impl Point {
    /// Reads `LAT,LON` or `LAT,LON,HEIGHT`.
    ///
    /// # Errors
    /// What would be right.
    pub(crate) fn parse(text: &str) -> Result<Self, String> {
        match *numbers(text)?.as_slice() {
            [latitude_deg, longitude_deg] => {
                Ok(Self { latitude_deg, longitude_deg, height_m: 0.0, has_height: false })
            }
            [latitude_deg, longitude_deg, height_m] => {
                Ok(Self { latitude_deg, longitude_deg, height_m, has_height: true })
            }
            _ => Err("use LAT,LON or LAT,LON,HEIGHT, such as 47.4647,8.5492".to_owned()),
        }
    }

    /// The point on the wire.
    pub(crate) fn to_wire(self) -> v1::GeoPoint {
        let Self { latitude_deg, longitude_deg, height_m, .. } = self;
        v1::GeoPoint { latitude_deg, longitude_deg, height_m }
    }
}

/// How a search measures, and which heights count.
#[derive(Args, Clone, Copy, Debug, Default)]
pub(crate) struct DistanceArgs {
    /// Only this local space; points are then X,Y or X,Y,Z in meters
    #[arg(long, value_name = "NUMBER")]
    pub(crate) space: Option<u32>,
    /// Measure horizontally, also from a point that has a height
    #[arg(long)]
    horizontal: bool,
    /// Only anchors in this height range in meters, such as one floor; either bound may be omitted.
    /// Measures horizontally
    #[arg(long, value_name = "MIN,MAX", value_parser = height_band, allow_hyphen_values = true)]
    pub(crate) heights: Option<v1::HeightBand>,
    /// The accuracy of your position in meters: widens --radius-m by it, and by each anchor's own
    /// accuracy up to 1,000 m. Measures horizontally
    #[arg(long, value_name = "METERS", requires = "radius_m")]
    accuracy_m: Option<f64>,
}

impl DistanceArgs {
    /// Whether a flag asks for horizontal distances.
    fn asks_for_horizontal(self) -> bool {
        self.horizontal || self.heights.is_some() || self.accuracy_m.is_some()
    }

    /// Whether distances from a point are horizontal.
    pub(crate) fn is_horizontal(self, point: Point) -> bool {
        self.asks_for_horizontal() || !point.has_height
    }

    fn widening(self) -> Option<v1::AccuracyWidening> {
        let widening = |device_accuracy_m| v1::AccuracyWidening {
            device_accuracy_m,
            anchor_accuracy_m_max: None,
        };
        self.accuracy_m.map(widening)
    }

    /// The point of a search on the wire.
    pub(crate) fn point(self, point: Point) -> v1::near_point::Point {
        use v1::near_point::Point::{Geo, Horizontal, Local};
        let Point { latitude_deg: x_m, longitude_deg: y_m, height_m: z_m, .. } = point;
        let flat = match (self.is_horizontal(point), self.space) {
            (false, None) => return Geo(point.to_wire()),
            (false, Some(space)) => return Local(v1::LocalPoint { space, x_m, y_m, z_m }),
            (true, None) => v1::HorizontalPoint::on_earth(point.latitude_deg, point.longitude_deg),
            (true, Some(space)) => v1::HorizontalPoint::in_space(space, [x_m, y_m]),
        };
        Horizontal(v1::HorizontalPoint { heights: self.heights, widening: self.widening(), ..flat })
    }

    /// Everything within a distance of a point.
    pub(crate) fn sphere(self, point: Point, radius_m: f64) -> v1::Region {
        let center = match self.point(point) {
            v1::near_point::Point::Geo(point) => v1::sphere::Center::Geo(point),
            v1::near_point::Point::Local(point) => v1::sphere::Center::Local(point),
            v1::near_point::Point::Horizontal(point) => v1::sphere::Center::Horizontal(point),
        };
        let sphere = v1::Sphere { center: Some(center), radius_m };
        v1::Region { shape: Some(v1::region::Shape::Sphere(sphere)) }
    }

    /// A search around an anchor on the wire.
    pub(crate) fn near_anchor(self, id: String, k: u32, radius_m: Option<f64>) -> v1::NearAnchor {
        let (horizontal, heights) = (self.asks_for_horizontal(), self.heights);
        v1::NearAnchor { id, k, radius_m, horizontal, heights, widening: self.widening() }
    }

    /// A rectangle on the wire: of degrees on Earth, of meters in a local space.
    pub(crate) fn rectangle(self, rectangle: Rectangle) -> v1::Region {
        let v1::HeightBand { min_m, max_m } = self.heights.unwrap_or_default();
        let [south_deg, west_deg, north_deg, east_deg] = rectangle.edges_deg;
        let shape = match self.space {
            None => v1::region::Shape::GeoRectangle(v1::GeoRectangle {
                south_deg,
                west_deg,
                north_deg,
                east_deg,
                height_m_min: min_m,
                height_m_max: max_m,
            }),
            Some(space) => {
                let corner = |x_m, y_m, z_m| Some(v1::LocalPoint { space, x_m, y_m, z_m });
                let [x_min, y_min, x_max, y_max] = rectangle.edges_deg;
                v1::region::Shape::LocalBox(v1::LocalBox {
                    min: corner(x_min, y_min, min_m.unwrap_or(-COORDINATE_M_MAX)),
                    max: corner(x_max, y_max, max_m.unwrap_or(COORDINATE_M_MAX)),
                })
            }
        };
        v1::Region { shape: Some(shape) }
    }

    /// The same, measuring horizontally.
    pub(crate) fn horizontally(self) -> Self {
        Self { horizontal: true, ..self }
    }
}

/// A rectangle between parallels and meridians.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) struct Rectangle {
    edges_deg: [f64; 4],
}

impl Rectangle {
    /// Reads `SOUTH,WEST,NORTH,EAST`.
    ///
    /// # Errors
    /// What would be right.
    pub(crate) fn parse(text: &str) -> Result<Self, String> {
        let edges_deg = numbers(text)?.try_into();
        let edges_deg = edges_deg.map_err(|_| "use SOUTH,WEST,NORTH,EAST in degrees".to_owned())?;
        Ok(Self { edges_deg })
    }
}

/// `NAME=VALUE`.
///
/// # Errors
/// What would be right.
pub(crate) fn pair(text: &str) -> Result<(String, String), String> {
    match text.split_once('=') {
        Some((name, value)) if !name.is_empty() => Ok((name.to_owned(), value.to_owned())),
        _ => Err("use NAME=VALUE".to_owned()),
    }
}

/// `X,Y,Z`, the direction in which things fall.
///
/// # Errors
/// What would be right.
pub(crate) fn direction(text: &str) -> Result<Gravity, String> {
    let down = numbers(text)?.try_into().map_err(|_| "use X,Y,Z, such as 0,0,-1")?;
    Gravity::new(down).map_err(|error| error.to_string())
}

/// Reads `X,Y,Z` or `X,Y,Z,QX,QY,QZ,QW`.
///
/// # Errors
/// What would be right.
pub(crate) fn transform(text: &str) -> Result<v1::RigidTransform, String> {
    let ([x, y, z], turn) = match *numbers(text)?.as_slice() {
        [x, y, z] => ([x, y, z], [0.0, 0.0, 0.0, 1.0]),
        [x, y, z, i, j, k, w] => ([x, y, z], [i, j, k, w]),
        _ => return Err("use X,Y,Z in meters, or X,Y,Z,QX,QY,QZ,QW with a quaternion".to_owned()),
    };
    if !(0.98..=1.02).contains(&turn.iter().map(|part| part * part).sum::<f64>()) {
        return Err("QX,QY,QZ,QW must have the length 1".to_owned());
    }
    let position = Some(v1::Vector3 { x, y, z });
    let [x, y, z, w] = turn;
    Ok(v1::RigidTransform { position, orientation: Some(v1::Quaternion { x, y, z, w }) })
}

/// `MIN,MAX`; either may be empty.
fn height_band(text: &str) -> Result<v1::HeightBand, String> {
    let (min, max) = text.split_once(',').ok_or("use MIN,MAX in meters, such as 412,415")?;
    let end = |text: &str| match text.trim() {
        "" => Ok(None),
        text => match *numbers(text)?.as_slice() {
            [meters] => Ok(Some(meters)),
            _ => Err("use MIN,MAX in meters, with a decimal point".to_owned()),
        },
    };
    Ok(v1::HeightBand { min_m: end(min)?, max_m: end(max)? })
}

fn numbers(text: &str) -> Result<Vec<f64>, String> {
    let number = |part: &str| {
        let number = part.trim().parse::<f64>().ok().filter(|number| number.is_finite());
        number.ok_or_else(|| format!("{part:?} is not a number"))
    };
    text.split(',').map(number).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn points_and_rectangles_are_read() {
        let point =
            Point { latitude_deg: -1.5, longitude_deg: 2.0, height_m: 3.0, has_height: true };
        assert_eq!(Point::parse("-1.5, 2,3"), Ok(point));
        assert!(Point::parse("1").is_err());
        assert_eq!(Point::parse("1,x").unwrap_err(), "\"x\" is not a number");
        assert!(Rectangle::parse("1,2,3").is_err());
        assert!(Rectangle::parse("1,170,3,-170").is_ok());
    }

    #[test]
    fn a_point_without_a_height_is_searched_horizontally() {
        use v1::near_point::Point::{Geo, Horizontal, Local};
        let on = |args: DistanceArgs, text| args.point(Point::parse(text).unwrap());
        let (earth, room) =
            (DistanceArgs::default(), DistanceArgs { space: Some(7), ..Default::default() });
        assert_eq!(on(earth, "1,2"), Horizontal(v1::HorizontalPoint::on_earth(1.0, 2.0)));
        assert!(matches!(on(earth, "1,2,0"), Geo(_)));
        assert_eq!(on(room, "1,2"), Horizontal(v1::HorizontalPoint::in_space(7, [1.0, 2.0])));
        assert_eq!(
            on(room, "1,2,3"),
            Local(v1::LocalPoint { space: 7, x_m: 1.0, y_m: 2.0, z_m: 3.0 })
        );
        assert_eq!(height_band("-3,"), Ok(v1::HeightBand { min_m: Some(-3.0), max_m: None }));
        assert!(height_band("1,5,2,5").is_err() && height_band("4").is_err());
    }

    #[test]
    fn read_levels_are_read() {
        let bounded = ReadLevel::BoundedStaleness(Duration::from_millis(1_500));
        assert_eq!(ReadLevel::parse("bounded:1.5"), Ok(bounded));
        assert_eq!(bounded.to_wire().max_staleness.unwrap().nanos, 500_000_000);
        assert_eq!(ReadLevel::parse("local"), Ok(ReadLevel::Local));
        for wrong in ["bounded", "bounded:0", "fresh"] {
            assert!(ReadLevel::parse(wrong).is_err());
        }
    }

    #[test]
    fn a_property_with_two_conditions_is_refused_in_any_case() {
        for (property, is_refused) in [
            ("status=open AND site=A", true),
            ("status=open and site=A", true),
            ("status=open Or status=done", true),
            ("status=open OR done", true),
            ("name=Trinidad and Tobago", false),
            ("note=a=b and c", false),
            ("url=/?brand=a&color=b", false),
        ] {
            let args = FilterArgs { property: vec![pair(property).unwrap()], ..Default::default() };
            assert_eq!(args.to_wire().is_err(), is_refused, "{property}");
        }
    }

    #[test]
    fn a_value_may_hold_the_sign_between() {
        assert_eq!(pair("a=b=c"), Ok(("a".to_owned(), "b=c".to_owned())));
        assert!(pair("=b").is_err() && pair("a").is_err());
    }
}
