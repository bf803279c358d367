//! Regions from GeoJSON text: a geometry, a feature, or a collection of either.
//!
//! ```
//! use anchorhold_client::{geojson, v1};
//!
//! let route = r#"{"type": "LineString", "coordinates": [[8.54, 47.37], [8.56, 47.45]]}"#;
//! let region = Some(geojson::along(route, 50.0, None)?.into());
//! let request = v1::ListAnchorsRequest { region, ..Default::default() };
//! # Ok::<(), geojson::GeoJsonError>(())
//! ```
//!
//! Heights in positions are ignored, and so are features without a geometry. The node checks the shape.

use anchorhold_proto::v1;
use serde_json::Value;

/// How the names of WGS84 in a `crs` member end.
const WGS84: [&str; 6] = ["CRS84", "CRS84h", "WGS84", "84", "4326", "4979"];
/// Characters of the text that an error quotes, at most.
const QUOTED_MAX: usize = 60;

/// Why a text is no region. It names the member at fault.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct GeoJsonError(String);

/// Everything in the polygons of a text. They lie on Earth unless a local space is named.
///
/// # Errors
/// If it is no GeoJSON, has no polygon or another geometry, or lies on Earth and is not in WGS84.
pub fn inside(text: &str, local_space: Option<u32>) -> Result<v1::PolygonRegion, GeoJsonError> {
    let rings = |value: &Value, path: &str| {
        items(value, path, vertices).map(|rings| v1::PolygonRings { rings })
    };
    let polygons = Reader { kind: "Polygon", local_space, part: &rings }.read(text)?;
    Ok(v1::PolygonRegion { polygons, local_space, heights: None })
}

/// Everything within a horizontal distance of the lines of a text. They lie on Earth unless a local space
/// is named.
///
/// # Errors
/// If it is no GeoJSON, has no line or another geometry, or lies on Earth and is not in WGS84.
pub fn along(
    text: &str,
    radius_m: f64,
    local_space: Option<u32>,
) -> Result<v1::CorridorRegion, GeoJsonError> {
    let lines = Reader { kind: "LineString", local_space, part: &vertices }.read(text)?;
    Ok(v1::CorridorRegion { lines, radius_m, local_space, heights: None })
}

/// Reads one polygon or line from its coordinates and their path.
type ReadPart<'a, T> = dyn Fn(&Value, &str) -> Result<T, GeoJsonError> + 'a;

struct Reader<'a, T> {
    kind: &'a str,
    local_space: Option<u32>,
    part: &'a ReadPart<'a, T>,
}

impl<T> Reader<'_, T> {
    fn read(&self, text: &str) -> Result<Vec<T>, GeoJsonError> {
        let document = serde_json::from_str(text)
            .map_err(|error| GeoJsonError(format!("it is not one GeoJSON object: {error}")))?;
        let parts = self.parts(&document, "")?;
        if parts.is_empty() {
            return Err(GeoJsonError(format!("it has no {}", self.kind)));
        }
        Ok(parts)
    }

    /// `path` is empty or ends in a dot.
    fn parts(&self, object: &Value, path: &str) -> Result<Vec<T>, GeoJsonError> {
        let crs = &object["crs"];
        if self.local_space.is_none() && !crs.is_null() && !is_wgs84(crs) {
            let expected = "WGS84: convert the file with `ogr2ogr -t_srs EPSG:4326`";
            return Err(mistake(&format!("{path}crs"), crs_name(crs), expected));
        }
        let nested = |member: &str| {
            let of_item = |item: &Value, path: &str| self.parts(item, &format!("{path}."));
            let parts = items(&object[member], &format!("{path}{member}"), of_item)?;
            Ok(parts.into_iter().flatten().collect())
        };
        let (coordinates, of_coordinates) = (&object["coordinates"], format!("{path}coordinates"));
        match object["type"].as_str().unwrap_or_default() {
            "FeatureCollection" => nested("features"),
            "GeometryCollection" => nested("geometries"),
            "Feature" if object["geometry"].is_null() => Ok(Vec::new()),
            "Feature" => self.parts(&object["geometry"], &format!("{path}geometry.")),
            kind if kind == self.kind => Ok(vec![(self.part)(coordinates, &of_coordinates)?]),
            kind if kind.strip_prefix("Multi") == Some(self.kind) => {
                items(coordinates, &of_coordinates, self.part)
            }
            _ => {
                let expected = format!("{0}, Multi{0}, a feature or a collection", self.kind);
                Err(mistake(&format!("{path}type"), &object["type"], &expected))
            }
        }
    }
}

fn crs_name(crs: &Value) -> &Value {
    let properties = &crs["properties"];
    ["name", "code", "href", "urn"].into_iter().find_map(|key| properties.get(key)).unwrap_or(crs)
}

fn is_wgs84(crs: &Value) -> bool {
    let name = crs_name(crs).to_string();
    let code = name.trim_matches('"').rsplit([':', '/', '#', ' ']).next().unwrap_or_default();
    WGS84.iter().any(|it| it.eq_ignore_ascii_case(code))
}

fn items<T>(
    list: &Value,
    path: &str,
    read: impl Fn(&Value, &str) -> Result<T, GeoJsonError>,
) -> Result<Vec<T>, GeoJsonError> {
    let items = list.as_array().ok_or_else(|| mistake(path, list, "a list"))?;
    items.iter().enumerate().map(|(at, item)| read(item, &format!("{path}[{at}]"))).collect()
}

fn vertices(positions: &Value, path: &str) -> Result<v1::Vertices, GeoJsonError> {
    let vertices = items(positions, path, |position, path| {
        let numbers = position[0].as_f64().zip(position[1].as_f64());
        numbers.map(<[f64; 2]>::from).ok_or_else(|| mistake(path, position, "a list of numbers"))
    })?;
    Ok(vertices.into_iter().collect())
}

fn mistake(path: &str, value: &Value, expected: &str) -> GeoJsonError {
    let found = match value {
        Value::Null => "missing".to_owned(),
        Value::Bool(_)
        | Value::Number(_)
        | Value::String(_)
        | Value::Array(_)
        | Value::Object(_) => value.to_string().chars().take(QUOTED_MAX).collect(),
    };
    GeoJsonError(format!("`{path}` is {found}, and must be {expected}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    const RING: &str = "[[0, 0, 7], [1, 0], [1, 1], [0, 0]]";

    #[test]
    fn geometries_features_and_collections_give_their_polygons_in_order() {
        let polygon = format!(r#"{{"type": "Polygon", "coordinates": [{RING}, {RING}]}}"#);
        let multi = format!(r#"{{"type": "MultiPolygon", "coordinates": [[{RING}], [{RING}]]}}"#);
        let both =
            format!(r#"{{"type": "GeometryCollection", "geometries": [{polygon}, {multi}]}}"#);
        let feature =
            format!(r#"{{"type": "Feature", "properties": {{"crs": 1}}, "geometry": {both}}}"#);
        let collection = format!(
            r#"{{"features": [{{"type": "Feature", "geometry": null}}, {feature}],
                "crs": {{"properties": {{"name": "urn:ogc:def:crs:OGC:1.3:CRS84"}}}},
                "type": "FeatureCollection"}}"#
        );
        let polygons = inside(&collection, None).unwrap().polygons;
        assert_eq!(Vec::from_iter(polygons.iter().map(|it| it.rings.len())), [2, 1, 1]);
        assert_eq!(polygons[0].rings[0].coordinates, [0.0, 0.0, 1.0, 0.0, 1.0, 1.0, 0.0, 0.0]);
    }

    #[test]
    fn a_mistake_is_named_by_its_path() {
        let projected =
            format!(r#"{{"type": "LineString", "crs": "EPSG:2056", "coordinates": {RING}}}"#);
        assert_eq!(along(&projected, 1.0, Some(4)).unwrap().local_space, Some(4));
        for (text, expected) in [
            (&*projected, "`crs` is \"EPSG:2056\", and must be WGS84"),
            ("", "it is not one GeoJSON object"),
            ("[]", "`type` is missing"),
            (r#"{"type": "FeatureCollection", "features": []}"#, "it has no LineString"),
            (r#"{"type": "LineString"}"#, "`coordinates` is missing, and must be a list"),
            (
                r#"{"type": "MultiLineString", "coordinates": [[[1, "2"]]]}"#,
                "`coordinates[0][0]` is",
            ),
            (
                r#"{"type": "FeatureCollection", "features": [{"type": "Feature", "geometry": {"type": "Point"}}]}"#,
                "`features[0].geometry.type` is \"Point\", and must be LineString, MultiLineString,",
            ),
        ] {
            let error = along(text, 1.0, None).unwrap_err().to_string();
            assert!(error.starts_with(expected), "{error}");
        }
    }
}
