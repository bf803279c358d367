//! Points as GeoJSON, WKT or a pair of numbers, and the coordinate reference systems that they may be in.

use crate::error::{Error, Fault, quoted, shown};
use crate::findings::Event;
use crate::names::{self, Field};
use crate::number::Numbers;
use crate::options::Mapping;
use crate::value::{Members, Value, member};

/// The last part of the names of WGS84 in degrees.
const WGS84: [&str; 5] = ["CRS84", "CRS84h", "84", "4326", "4979"];

/// Levels of objects and lists that are searched for a position, at most.
const SEARCH_DEPTH_MAX: usize = 5;

/// The coordinates of a point, before any check of their range.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) struct Point {
    pub(crate) longitude: f64,
    pub(crate) latitude: f64,
    pub(crate) height: Option<f64>,
    /// Whether it had a measure or another further number.
    pub(crate) has_more: bool,
    /// For bare numbers, whose order is a convention: which kind they are.
    pub(crate) pair: Option<Event>,
    /// The lines and polygons beside it in a collection.
    pub(crate) outlines: usize,
}

/// The members that GeoJSON gives a geometry.
pub(crate) const MEMBERS: [&str; 5] = ["type", "coordinates", "geometries", "crs", "bbox"];

/// Whether a value is a point in GeoJSON or WKT. Bare numbers may be anything.
pub(crate) fn is_point(value: &Value<'_>) -> bool {
    let text = value.as_str().trim_start();
    let begins =
        |word: &&str| text.get(..word.len()).is_some_and(|it| it.eq_ignore_ascii_case(word));
    ["{", "POINT", "MULTIPOINT", "SRID="].iter().any(begins)
        && point(value, 0, &Mapping { ignores_crs: true, ..Mapping::default() }).is_ok()
}

/// The point that a geometry is.
pub(crate) fn point(geometry: &Value<'_>, line: u64, mapping: &Mapping) -> Result<Point, Fault> {
    let Some(object) = geometry.object() else {
        return pair(geometry, None).map_or_else(|| wkt(geometry.as_str(), line, mapping), Ok);
    };
    if let Some(crs) = member(&object, "crs") {
        check_crs(crs, line, mapping)?;
    }
    let Some(kind) = member(&object, "type").map(Value::as_str) else {
        let hint = match member(&object, "x") {
            Some(_) => "convert Esri JSON with ogr2ogr",
            None => {
                "name its members: --column latitude=NAME.MEMBER --column longitude=NAME.MEMBER"
            }
        };
        return Err(Fault::hinted("the geometry has no type", hint));
    };
    let coordinates = member(&object, "coordinates").and_then(Value::list);
    let numbers = match (kind.to_ascii_lowercase().as_str(), coordinates.as_deref()) {
        ("point", coordinates) => coordinates.and_then(numbers),
        ("multipoint", Some([only])) => only.list().as_deref().and_then(numbers),
        ("geometrycollection", _) => {
            let parts = member(&object, "geometries").and_then(Value::list).unwrap_or_default();
            let kind_of = |part: &Value<'_>| Some(member(&part.object()?, "type")?.to_text());
            let only = only_point(&parts, kind_of).ok_or_else(|| no_point(kind))?;
            return Ok(Point { outlines: parts.len() - 1, ..point(only, line, mapping)? });
        }
        _ => return Err(no_point(kind)),
    };
    numbers.ok_or_else(|| {
        Fault::row("the coordinates are not [longitude, latitude] or [longitude, latitude, height]")
    })
}

/// Takes the latitude, the longitude and the height out of an object such as `{"lat": 1, "lng": 2}`.
/// `None` if it has no such members.
pub(crate) fn take_named_point(object: &mut Members<'_>) -> Option<Result<Point, Fault>> {
    if !names_point(object) {
        return None;
    }
    let coordinates = [Field::Longitude, Field::Latitude, Field::Height].map(|field| {
        let at = object.iter().position(|(name, _)| names::gives(name, &[field]));
        at.map_or(Value::Null, |at| object.remove(at).1)
    });
    let wrong = || Fault::row("the latitude, longitude or height in the object is not a number");
    Some(numbers(&coordinates).ok_or_else(wrong))
}

fn names_point(object: &Members<'_>) -> bool {
    let has = |field: &Field| object.iter().any(|(name, _)| names::gives(name, &[*field]));
    Field::DEGREES.iter().all(has) && member(object, "coordinates").is_none()
}

/// The path to an object with a latitude and a longitude, as `--column geometry=` takes it. In a list, the
/// path begins at the items, which are then the rows.
pub(crate) fn find_named_point(cells: &Members<'_>) -> Option<String> {
    fn find(parent: &str, members: &Members<'_>, depth: usize) -> Option<String> {
        let depth = depth.checked_sub(1)?;
        members.iter().find_map(|(name, value)| match value.object() {
            Some(object) if names_point(&object) => Some(format!("{parent}{name}")),
            Some(object) => find(&format!("{parent}{name}."), &object, depth),
            None => find("", &value.list()?.first()?.object()?, depth),
        })
    }
    find("", cells, SEARCH_DEPTH_MAX)
}

/// The point of a collection whose other parts are lines and polygons.
fn only_point<T>(parts: &[T], kind_of: impl Fn(&T) -> Option<String>) -> Option<&T> {
    let kind = |part: &T| kind_of(part).unwrap_or_default().trim().to_ascii_uppercase();
    let is_outline = |part: &T| {
        let kind = kind(part);
        ["LINESTRING", "POLYGON"].iter().any(|it| kind.trim_start_matches("MULTI").starts_with(it))
    };
    let mut others = parts.iter().filter(|part| !is_outline(part));
    others.next().filter(|only| kind(only).starts_with("POINT") && others.next().is_none())
}

fn numbers(coordinates: &[Value<'_>]) -> Option<Point> {
    let number = |value: &Value<'_>| {
        let text = value.as_str().trim();
        let number = text.parse().or_else(|_| text.replace('\u{2212}', "-").parse::<f64>());
        number.ok().filter(|number| number.is_finite())
    };
    let height = match coordinates.get(2).filter(|height| !height.is_absent()) {
        Some(height) => Some(number(height)?),
        None => None,
    };
    Some(Point {
        longitude: number(coordinates.first()?)?,
        latitude: number(coordinates.get(1)?)?,
        height,
        has_more: 3 < coordinates.len(),
        pair: None,
        outlines: 0,
    })
}

/// Two numbers that begin with the coordinate `first`; a height may follow. By default they are
/// `[longitude, latitude]` as in GeoJSON, or `latitude, longitude` as people write it.
pub(crate) fn pair(value: &Value<'_>, first: Option<Field>) -> Option<Point> {
    if let Some(mut list) = value.list() {
        if first == Some(Field::Latitude) {
            list.get_mut(..2)?.reverse();
        }
        let point = numbers(&list).filter(|point| !point.has_more)?;
        return Some(Point { pair: first.is_none().then_some(Event::PairInList), ..point });
    }
    let text = value.as_str().trim();
    let inner = text.strip_prefix('(').and_then(|it| it.strip_suffix(')')).unwrap_or(text).trim();
    // A bare comma separates only where it cannot be a decimal mark.
    let is_comma_clear = inner.contains('.') || inner.contains(",-");
    let separators = [";", "/", "，", ", ", ",", " "].into_iter();
    separators.filter(|it| *it != "," || is_comma_clear).find_map(|separator| {
        let mut parts = inner.split(separator).map(str::trim).filter(|part| !part.is_empty());
        let mut numbers = Numbers::default();
        let mut degrees = [parts.next()?, parts.next()?];
        if first == Some(Field::Longitude) {
            degrees.reverse();
        }
        let latitude = numbers.degrees(degrees[0], Field::Latitude).ok()?;
        let longitude = numbers.degrees(degrees[1], Field::Longitude).ok()?;
        let height = parts.next().map(|part| numbers.parse(part, false)).transpose().ok()?;
        let pair = first.is_none().then_some(Event::PairInText);
        parts.next().is_none().then_some(Point {
            longitude,
            latitude,
            height,
            has_more: false,
            pair,
            outlines: 0,
        })
    })
}

/// `POINT (8.54 47.37)`, with `Z`, `M` and `SRID=4326;` as PostGIS and GDAL write them.
fn wkt(text: &str, line: u64, mapping: &Mapping) -> Result<Point, Fault> {
    let wrong = || {
        Fault::row(format!(
            "{} is not a point such as POINT (8.54 47.37) or 47.37, 8.54",
            quoted(text)
        ))
    };
    let upper = text.trim().to_ascii_uppercase();
    let mut rest = upper.as_str();
    if let Some((code, after)) = rest.strip_prefix("SRID=").and_then(|it| it.split_once(';')) {
        check_crs(&Value::Text(format!("EPSG:{code}").into()), line, mapping)?;
        rest = after;
    }
    let (kind, inner) = rest.split_once('(').filter(|_| rest.ends_with(')')).ok_or_else(wrong)?;
    if kind.trim().starts_with("GEOMETRYCOLLECTION") {
        let mut depth = 0_i32;
        let is_gap = |character| {
            depth += i32::from(character == '(') - i32::from(character == ')');
            character == ',' && depth == 0
        };
        let parts: Vec<&str> = inner[..inner.len() - 1].split(is_gap).collect();
        let only = only_point(&parts, |part| Some((*part).to_owned()));
        let only = only.ok_or_else(|| no_point(kind.trim()))?;
        return Ok(Point { outlines: parts.len() - 1, ..wkt(only, line, mapping)? });
    }
    let axes = match kind.trim().trim_start_matches("MULTI").strip_prefix("POINT") {
        Some(axes) if !inner.contains(',') => axes.trim(),
        _ if kind.trim().is_empty() => return Err(wrong()),
        _ => return Err(no_point(kind.trim())),
    };
    let words = inner.trim_matches(['(', ')', ' ']).split_whitespace();
    let mut coordinates: Vec<_> = words.map(|word| Value::Text(word.into())).collect();
    if axes == "M" && coordinates.len() == 3 {
        coordinates.insert(2, Value::Null);
    }
    numbers(&coordinates).filter(|_| ["", "Z", "M", "ZM"].contains(&axes)).ok_or_else(wrong)
}

fn no_point(kind: &str) -> Fault {
    let hint = if kind.to_ascii_uppercase().starts_with("MULTIPOINT") {
        "ogr2ogr -explodecollections makes a feature of each of its points"
    } else {
        "if properties hold its position, give --column latitude=NAME --column longitude=NAME"
    };
    Fault::hinted(format!("the geometry is a {}; an anchor is a Point", shown(kind)), hint)
}

/// Refuses a `crs` member, as GeoJSON of 2008 has it, unless it is WGS84.
pub(crate) fn check_crs(crs: &Value<'_>, line: u64, mapping: &Mapping) -> Result<(), Error> {
    let object = crs.object().unwrap_or_default();
    let properties = member(&object, "properties").and_then(Value::object).unwrap_or_default();
    let name = ["name", "code", "href", "urn"].iter().find_map(|key| member(&properties, key));
    let name = name.unwrap_or(crs).as_str().trim_matches('"');
    let last = name.rsplit([':', '/', '#', ' ']).next().unwrap_or_default();
    let is_wgs84 = WGS84.iter().chain(&["WGS84"]).any(|it| it.eq_ignore_ascii_case(last));
    if is_wgs84 || mapping.ignores_crs {
        return Ok(());
    }
    Err(Error::unsettled(
        format!("line {line}: the crs is {}, and anchors are in WGS84 degrees", quoted(name)),
        "convert the file: `ogr2ogr -f GeoJSON -t_srs EPSG:4326 wgs84.geojson FILE`; or give \
         --ignore-crs if its positions are WGS84 all the same",
    ))
}
