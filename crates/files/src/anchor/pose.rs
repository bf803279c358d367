//! The numbers of a row, and the pose that they make.

use std::ops::RangeInclusive;

use anchorhold_proto::{limits, v1};

use super::Fields;
use crate::columns::GEOCODE;
use crate::error::{Fault, quoted, shown};
use crate::findings::Event;
use crate::geometry::Point;
use crate::names::{self, Field};
use crate::number::Wrong;
use crate::options::HeightUnit;
use crate::value::Value;

const HEIGHTS_M: RangeInclusive<f64> = -11_000.0..=100_000.0;
const LOCAL_M: RangeInclusive<f64> = -1_000_000.0..=1_000_000.0;
/// What files write for an unknown height, within the range of real ones.
const NO_DATA_HEIGHTS: [f64; 8] =
    [-999.0, -999.9, -999.99, -9_999.0, -9_999.9, 9_999.0, 9_999.9, 99_999.0];
const METERS_PER_FOOT: f64 = 0.3048;

/// A number, with its name in the file.
type Named<'r> = (&'r str, f64);

impl<'r> Fields<'r, '_> {
    /// `point` is the geometry of a feature, or of a column. `None` for an update without a position.
    pub(super) fn frame(&mut self, point: Option<Point>) -> Result<Option<v1::pose::Frame>, Fault> {
        let orientation = self.orientation()?;
        self.coverage.orientation = orientation;
        let cells = [Field::Latitude, Field::Longitude].map(|field| self.known[field as usize]);
        let latitude = self.degrees(Field::Latitude)?.or(point.map(|it| ("latitude", it.latitude)));
        let longitude = self.degrees(Field::Longitude)?;
        let longitude = longitude.or(point.map(|point| ("longitude", point.longitude)));
        let space = self.number(Field::Space, 0.0..=f64::from(limits::SPACE_NUMBER_MAX))?;
        let [x_m, y_m, z_m] = [Field::X, Field::Y, Field::Z].map(|it| self.number(it, LOCAL_M));
        match (latitude, longitude, space, x_m?, y_m?, z_m?) {
            (Some(latitude), Some(longitude), None, None, None, None) => {
                let degrees = self.on_earth(latitude, longitude)?;
                let (latitude_deg, longitude_deg) = self.signed(degrees, cells)?;
                let is_wrapped = 180.0 < longitude_deg.abs();
                let longitude_deg = if is_wrapped {
                    longitude_deg - 360.0_f64.copysign(longitude_deg)
                } else {
                    longitude_deg
                };
                self.note_tilt(orientation);
                let point = point.map(|point| Point {
                    latitude: latitude_deg,
                    longitude: longitude_deg,
                    ..point
                });
                let height_m = self.height_m(point)?;
                self.events.push(if height_m.is_some() { Event::Height } else { Event::NoHeight });
                self.coverage.height_m = height_m;
                let height_m = height_m.unwrap_or(0.0);
                let pose = v1::GeoPose { latitude_deg, longitude_deg, height_m, orientation };
                Ok(Some(v1::pose::Frame::Geo(pose)))
            }
            (None, None, Some(space), Some(x_m), Some(y_m), Some(z_m)) if space.fract() == 0.0 => {
                self.keep_as_property(Field::Height)?;
                #[expect(
                    clippy::cast_possible_truncation,
                    clippy::cast_sign_loss,
                    reason = "a whole number within 28 bits"
                )]
                let space = space as u32;
                Ok(Some(v1::pose::Frame::Local(v1::LocalPose {
                    space,
                    x_m,
                    y_m,
                    z_m,
                    orientation,
                })))
            }
            (Some(_), None, None, ..) => Err(self.missing("longitude is missing")),
            (None, Some(_), None, ..) => Err(self.missing("latitude is missing")),
            (None, None, None, None, None, None) if self.columns.mapping.updates => {
                self.events.push(Event::NoPosition);
                let cell = self.known[Field::Height as usize];
                self.coverage.height_m = self.height_m(None)?;
                self.coverage.height_cell = cell.map(|(name, it)| (name.to_owned(), it.to_text()));
                Ok(None)
            }
            (None, None, None, None, None, None) => Err(self.no_position()),
            (None, None, ..) => {
                Err(Fault::row("a local position needs a whole space number, x_m, y_m and z_m"))
            }
            (..) => Err(Fault::hinted(
                "give latitude and longitude, or a local position, not both",
                "--column space= keeps the local one as properties",
            )),
        }
    }

    fn no_position(&self) -> Fault {
        let names = || self.record.cells.iter().filter(|(_, it)| !it.is_absent()).map(|it| &it.0);
        match (self.record.is_markup, names().any(|name| names::is_address(name))) {
            (true, true) => Fault::hinted(
                "the placemark has an address only, and no coordinates",
                "geocode the file first, for example by opening and saving it in Google Earth Pro",
            ),
            (true, false) => self.missing("there is no position: the placemark has no coordinates"),
            (false, true) => self.missing(&format!("there is no position: {GEOCODE}")),
            (false, false) => self.missing(
                "there is no position: give latitude and longitude, or space, x_m, y_m and z_m",
            ),
        }
    }

    fn on_earth(&mut self, first: Named<'_>, second: Named<'_>) -> Result<(f64, f64), Fault> {
        let is_swapped = self.columns.mapping.swaps_lat_lon;
        let (latitude, longitude) = if is_swapped { (second, first) } else { (first, second) };
        self.refuse_totals([latitude.1, longitude.1])?;
        let most = if self.columns.mapping.wraps_longitudes { 360.0 } else { 180.0 };
        let checked = within(latitude, -90.0..=90.0)
            .and_then(|latitude| Ok((latitude, within(longitude, -most..=most)?)));
        let (north, east) = (latitude.1.abs(), longitude.1.abs());
        if north == 0.0 && east == 0.0 && !self.has_real_placeholders() {
            if !Field::DEGREES.iter().all(|field| self.columns.is_given(*field)) {
                return Err(self.findings.doubt(
                    "latitude and longitude are both 0, which often means unknown",
                    "if the position is real, name both with --column, or give --keep-placeholders",
                ));
            }
            self.events.push(Event::NullIsland);
        }
        let fits_swapped = north <= most && east <= 90.0;
        if checked.is_ok() != fits_swapped {
            self.findings.orders[usize::from(fits_swapped)] += 1;
        }
        checked.map_err(|fault| {
            fault.or_hint(|| {
                if fits_swapped && is_swapped {
                    "if latitude and longitude are not swapped, leave out --swap-lat-lon"
                } else if fits_swapped {
                    "if latitude and longitude are swapped, give --swap-lat-lon"
                } else if 360.0 < north && 360.0 < east {
                    "projected coordinates need `ogr2ogr -s_srs EPSG:CODE -t_srs EPSG:4326`; or a \
                     spreadsheet has dropped the decimal marks"
                } else if north <= 90.0 && east <= 360.0 {
                    "if longitudes run from 0 to 360, give --wrap-longitudes"
                } else {
                    ""
                }
                .to_owned()
            })
        })
    }

    /// Whether the position 0, 0 and heights such as -9999 mean what they say.
    fn has_real_placeholders(&self) -> bool {
        self.is_export || self.record.is_from_flags || self.columns.mapping.keeps_placeholders
    }

    /// Refuses a spreadsheet's row of totals, which may well be a place on Earth. Its label is not enough
    /// to tell: a filling station has the same.
    fn refuse_totals(&mut self, position: [f64; 2]) -> Result<(), Fault> {
        let is_label = |value: &Value<'_>| {
            let label = value.as_str().to_lowercase();
            ["total", "sum", "gesamt"].iter().any(|word| label.contains(word))
        };
        let (rows, sums) = &mut self.findings.sums;
        let is_sum =
            2 <= *rows && sums.iter().zip(position).all(|(sum, it)| (sum - it).abs() < 0.01);
        if is_sum && !self.is_export && self.record.cells.iter().any(|(_, it)| is_label(it)) {
            return Err(Fault::row("the row holds the totals of the rows above it"));
        }
        (*rows, *sums) = (*rows + 1, [sums[0] + position[0], sums[1] + position[1]]);
        Ok(())
    }

    fn degrees(&mut self, field: Field) -> Result<Option<Named<'r>>, Fault> {
        let Some((name, value)) = self.take(field) else { return Ok(None) };
        let degrees = match value {
            Value::Text(text) => self.numbers.degrees(text, field),
            Value::Null | Value::Json(_) => value.as_str().parse().map_err(|_| Wrong::NoNumber),
        };
        let is_unit =
            ["°", "deg", "degrees"].contains(&value.as_str().trim_matches(['(', ')', '[', ']']));
        let hint =
            if is_unit { "delete this row of units; feet need --height-unit ft" } else { "" };
        let wrong = |wrong| no_number(name, value, wrong).or_hint(|| hint.to_owned());
        degrees.map(|degrees| Some((name, degrees))).map_err(wrong)
    }

    fn height_m(&mut self, point: Option<Point>) -> Result<Option<f64>, Fault> {
        let is_in_feet = self.columns.mapping.height_unit == Some(HeightUnit::Ft);
        let in_meters = |height: f64| if is_in_feet { height * METERS_PER_FOOT } else { height };
        let of_point = point.and_then(|point| point.height).filter(|it| !self.is_no_data(*it));
        if of_point.is_some() && !self.columns.is_given(Field::Height) {
            if let Some((name, _)) = self.known[Field::Height as usize] {
                self.columns.note_unused_height(name, self.findings);
            }
            self.keep_as_property(Field::Height)?;
        }
        let of_column = self.optional_number(Field::Height, |fields, (name, value)| {
            let (digits, unit) = split_unit(value.as_str());
            let height = fields.parse(name, value, digits)?;
            if fields.is_no_data(height) {
                return Ok(None);
            }
            let height_m = match unit {
                None => in_meters(height),
                Some(HeightUnit::M) => height,
                Some(HeightUnit::Ft) if is_in_feet => in_meters(height),
                Some(HeightUnit::Ft) => {
                    let problem = format!("{} {} is in feet", shown(name), quoted(value.as_str()));
                    return Err(Fault::hinted(problem, "give --height-unit ft to convert heights"));
                }
            };
            fields.checked_height((name, height_m), height).map(Some)
        })?;
        let of_column = of_column.flatten();
        let given_m = self.columns.mapping.geoid_height_m;
        let of_point = of_point.filter(|_| !self.columns.is_unused(Field::Height));
        let (height_m, geoid_height_m) = match (of_column, of_point) {
            (Some(height_m), _) => (height_m, given_m),
            (None, Some(height)) => {
                if !self.is_export
                    && self.record.cells.iter().any(|it| self.columns.marks_depth(&it.0))
                {
                    return Err(self.findings.doubt(
                        "the row looks like an earthquake, whose third coordinate is a depth in km",
                        "--column height_m= leaves it out; if it is a height, give --drop magType",
                    ));
                }
                let height_m = self.checked_height(("height_m", in_meters(height)), height)?;
                let known_m = self.record.geoid_height_m.or(given_m);
                let of_model = || {
                    let point = point.filter(|_| self.record.is_markup)?;
                    self.findings.has_changed_rules = true;
                    Some(self.geoid.height_m([point.latitude, point.longitude]))
                };
                (height_m, known_m.or_else(of_model))
            }
            (None, None) => return Ok(None),
        };
        Ok(Some(geoid_height_m.map_or(height_m, |meters| height_m + meters)))
    }

    fn is_no_data(&self, height: f64) -> bool {
        self.columns.mapping.no_data_heights.iter().any(|marker| marker.parse() == Ok(height))
    }

    /// `written` is the height in the file's unit.
    fn checked_height(&mut self, height_m: Named<'_>, written: f64) -> Result<f64, Fault> {
        if NO_DATA_HEIGHTS.contains(&written) && !self.has_real_placeholders() {
            return Err(self.findings.doubt(
                format!("the height is {written}, which often means unknown"),
                format!(
                    "--no-data-height={written} reads it as no height, and --keep-placeholders as a \
                     real one"
                ),
            ));
        }
        within(height_m, HEIGHTS_M).map_err(|fault| match written {
            ..=-32_767.0 => {
                fault.or_hint(|| "if it means unknown, give it as --no-data-height".into())
            }
            _ => fault,
        })
    }

    pub(super) fn accuracy(&mut self) -> Result<Option<v1::Accuracy>, Fault> {
        let mut read = |field| {
            self.optional_number(field, |fields, cell| {
                fields.meters(cell, 0.0..=limits::ACCURACY_M_MAX)
            })
        };
        let horizontal_m = read(Field::HorizontalAccuracy)?;
        let vertical_m = read(Field::VerticalAccuracy)?;
        let is_known = horizontal_m.is_some() || vertical_m.is_some();
        Ok(is_known.then_some(v1::Accuracy { horizontal_m, vertical_m }))
    }

    pub(super) fn quality(&mut self) -> Result<Option<f32>, Fault> {
        self.optional_number(Field::Quality, |fields, (name, value)| {
            let wrong = |wrong| no_number(name, value, wrong);
            let plain = match value {
                Value::Text(text) => fields.numbers.plain(text, true).map_err(wrong)?,
                Value::Null | Value::Json(_) => value.as_str().to_owned(),
            };
            within((name, plain.parse().map_err(|_| wrong(Wrong::NoNumber))?), 0.0..=1.0)?;
            // By way of a double it would be rounded twice.
            plain.parse().map_err(|_| wrong(Wrong::NoNumber))
        })
    }

    fn number(&mut self, field: Field, range: RangeInclusive<f64>) -> Result<Option<f64>, Fault> {
        self.take(field).map(|cell| self.meters(cell, range)).transpose()
    }

    /// A number that may be followed by `m`.
    fn meters(&mut self, cell: super::Cell<'_>, range: RangeInclusive<f64>) -> Result<f64, Fault> {
        let (name, value) = cell;
        let digits = match split_unit(value.as_str()) {
            (digits, Some(HeightUnit::M)) => digits,
            (_, Some(HeightUnit::Ft) | None) => value.as_str(),
        };
        within((name, self.parse(name, value, digits)?), range)
    }

    /// `digits` is the part of `value` that is the number.
    fn parse(&mut self, name: &str, value: &Value<'_>, digits: &str) -> Result<f64, Fault> {
        let number = match value {
            Value::Text(_) => self.numbers.parse(digits, false),
            Value::Null | Value::Json(_) => digits.parse().map_err(|_| Wrong::NoNumber),
        };
        number.map_err(|wrong| no_number(name, value, wrong))
    }
}

fn split_unit(text: &str) -> (&str, Option<HeightUnit>) {
    let text = text.trim();
    let digits = text.trim_end_matches(|it: char| it.is_ascii_alphabetic() || it == '\'');
    match text[digits.len()..].to_ascii_lowercase().as_str() {
        "m" | "meters" | "metres" => (digits, Some(HeightUnit::M)),
        "ft" | "feet" | "'" => (digits, Some(HeightUnit::Ft)),
        _ => (text, None),
    }
}

fn within((name, number): Named<'_>, range: RangeInclusive<f64>) -> Result<f64, Fault> {
    if range.contains(&number) {
        return Ok(number);
    }
    let number = if number.abs() < 1e15 { format!("{number}") } else { format!("{number:e}") };
    let (name, least, most) = (shown(name), range.start(), range.end());
    Err(Fault::row(format!("{name} {number} is outside [{least}, {most}]")))
}

pub(super) fn no_number(name: &str, value: &Value<'_>, wrong: Wrong) -> Fault {
    let (name, text) = (shown(name), quoted(value.as_str()));
    match wrong {
        Wrong::NoNumber => Fault::row(format!("{name} {text} is not a number")),
        Wrong::Ambiguous => Fault::hinted(
            format!("{name} {text} has either a decimal mark or a thousands separator"),
            "give --decimal-mark point or --decimal-mark comma",
        ),
    }
}
