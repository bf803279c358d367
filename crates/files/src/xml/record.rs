//! A placemark of KML or a point of GPX as a record, shaped like a GeoJSON feature.

use std::collections::BTreeMap;

use super::Element;
use crate::columns::{Role, Shape};
use crate::error::{Fault, quoted, shown};
use crate::findings::{Event, Findings};
use crate::number::Numbers;
use crate::value::{Members, Record, Value};

const GEOMETRIES: [&str; 8] = [
    "Point",
    "LineString",
    "LinearRing",
    "Polygon",
    "MultiGeometry",
    "Model",
    "Track",
    "MultiTrack",
];
/// What only says how a viewer shows a placemark.
const APPEARANCE: [&str; 9] = [
    "styleUrl",
    "Style",
    "StyleMap",
    "LookAt",
    "Camera",
    "Region",
    "visibility",
    "open",
    "balloonVisibility",
];

/// `folder` is the name of the folder that holds it.
pub(super) fn placemark<'a>(
    placemark: &'a Element,
    folder: Option<&'a String>,
    line: u64,
    findings: &mut Findings,
) -> Result<Record<'a>, Fault> {
    let mut cells = Cells { members: Vec::new(), seen: BTreeMap::new(), line, findings };
    for child in &placemark.children {
        if APPEARANCE.contains(&child.name.as_str()) {
            cells.findings.note_role(&child.name, Role::LeftOut, Shape::default());
        } else if !GEOMETRIES.contains(&child.name.as_str()) {
            cells.add_element(child);
        }
    }
    let others = [("id", placemark.attribute("id")), ("folder", folder.map_or("", |it| it))];
    for (name, value) in others.into_iter().filter(|(_, value)| !value.is_empty()) {
        cells.add(name, value);
    }
    let geometry = match geometry_of(placemark) {
        None => None,
        Some(point) if point.name == "Point" => Some(kml_point(point, &mut cells)?),
        Some(other) => Some(Value::Text(format!("{} ()", other.name).into())),
    };
    Ok(Record { cells: cells.members, geometry, has_export_header: false, is_feature: true })
}

/// A collection of one geometry counts as that one.
fn geometry_of(parent: &Element) -> Option<&Element> {
    let mut all = parent.children.iter().filter(|it| GEOMETRIES.contains(&it.name.as_str()));
    match (all.next()?, all.next()) {
        (only, None) if only.name == "MultiGeometry" => geometry_of(only),
        (only, None) => Some(only),
        (_, Some(_)) => Some(parent),
    }
}

fn kml_point<'a>(point: &'a Element, cells: &mut Cells<'a, '_>) -> Result<Value<'a>, Fault> {
    let text = point.text_of("coordinates");
    let wrong = || {
        let text = quoted(text);
        Fault::row(format!("the coordinates {text} are not longitude,latitude[,altitude]"))
    };
    let parts: Vec<&str> = text.trim_end_matches(',').splitn(4, ',').map(str::trim).collect();
    let numbers = parts.iter().map(|part| part.parse::<f64>().ok().filter(|it| it.is_finite()));
    let numbers: Vec<f64> = numbers.collect::<Option<_>>().ok_or_else(wrong)?;
    let mode = point.text_of("altitudeMode");
    match numbers[..] {
        [longitude, latitude, _] if mode.starts_with("relative") => {
            cells.add("altitude_above_ground", parts[2]);
            cells.findings.count_with(Event::AboveGround, cells.line, String::new);
            Ok(wkt(longitude, latitude, None))
        }
        // Programs write 0 for a point on the ground.
        [longitude, latitude, altitude] => Ok(wkt(
            longitude,
            latitude,
            (altitude != 0.0 || mode == "absolute").then_some(altitude),
        )),
        [longitude, latitude] => Ok(wkt(longitude, latitude, None)),
        _ => Err(wrong()),
    }
}

/// A waypoint, or a point of a route or a track.
pub(super) fn waypoint<'a>(
    point: &'a Element,
    line: u64,
    findings: &mut Findings,
) -> Result<Record<'a>, Fault> {
    let number = |name: &str, text: &str| {
        let number = Numbers::default().parse(text, true).ok().filter(|it| it.is_finite());
        number.ok_or_else(|| Fault::row(format!("{name} {} is not a number", quoted(text))))
    };
    let latitude = number("lat", point.attribute("lat"))?;
    let longitude = number("lon", point.attribute("lon"))?;
    let height = match point.text_of("ele") {
        "" | "NaN" => None,
        text => Some(number("ele", text)?),
    };
    let mut cells = Cells { members: Vec::new(), seen: BTreeMap::new(), line, findings };
    for child in point.children.iter().filter(|child| child.name != "ele") {
        cells.add_element(child);
    }
    let geometry = Some(wkt(longitude, latitude, height));
    Ok(Record { cells: cells.members, geometry, has_export_header: false, is_feature: true })
}

fn wkt(longitude: f64, latitude: f64, height: Option<f64>) -> Value<'static> {
    let height = height.map(|height| format!(" {height}")).unwrap_or_default();
    Value::Text(format!("POINT ({longitude} {latitude}{height})").into())
}

/// The named values of one record.
struct Cells<'a, 'f> {
    members: Members<'a>,
    /// For each name its first value, and how many values it has had.
    seen: BTreeMap<&'a str, (&'a str, usize)>,
    line: u64,
    findings: &'f mut Findings,
}

impl<'a> Cells<'a, '_> {
    /// Adds the text of an element and of all inside it, each under its own name.
    fn add_element(&mut self, element: &'a Element) {
        let (name, text) = (element.name.as_str(), element.text.trim());
        match (name, element.attribute("name")) {
            ("Data", key) if !key.is_empty() => self.add(key, element.text_of("value")),
            // `SimpleData` of KML, and the extensions of several programs.
            (_, key) if !key.is_empty() && element.children.is_empty() => self.add(key, text),
            ("TimeStamp", _) => self.add("time", element.text_of("when")),
            ("link", _) if !element.attribute("href").is_empty() => {
                self.add(name, element.attribute("href"));
                for (name, child) in [("link_text", "text"), ("link_type", "type")] {
                    element.child(child).inspect(|child| self.add(name, child.text.trim()));
                }
            }
            // HTML that was not escaped: its words have lost their order, so it cannot be kept.
            ("description" | "desc", _) if !element.children.is_empty() => {
                self.findings.count_with(Event::Markup, self.line, || shown(name));
            }
            ("ExtendedData" | "SchemaData" | "extensions", _) if element.children.is_empty() => {}
            _ if element.children.is_empty() => self.add(name, text),
            _ => element.children.iter().for_each(|child| self.add_element(child)),
        }
    }

    /// A further value of a name gets a number: `link_2`.
    fn add(&mut self, name: &'a str, value: &'a str) {
        let (first, count) = self.seen.entry(name).or_insert((value, 0));
        if *count != 0 && (value == *first || value.is_empty()) {
            return;
        }
        *count += 1;
        if *count == 1 || first.is_empty() {
            *first = value;
            self.members.push((name.into(), Value::Text(value.into())));
            return;
        }
        let name = format!("{name}_{count}");
        self.findings.count_with(Event::Renamed, self.line, || shown(&name));
        self.members.push((name.into(), Value::Text(value.into())));
    }
}
