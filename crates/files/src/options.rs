//! What the user says about a file.

use std::collections::BTreeMap;
use std::path::Path;

use anchorhold_model::AccountNumber;
use clap::ValueEnum;
use encoding_rs::Encoding;

use crate::error::{Error, quoted};
use crate::names::{self, Field};

/// How to read a file.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Options {
    /// `None` lets the contents tell.
    pub format: Option<FileFormat>,
    /// How bytes become records.
    pub dialect: Dialect,
    /// How records become anchors.
    pub mapping: Mapping,
}

/// A file format for anchors.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum, serde::Serialize)]
#[serde(rename_all = "lowercase")]
pub enum FileFormat {
    /// Comma-separated values with a header line.
    Csv,
    /// The same with tabs.
    Tsv,
    /// A GeoJSON FeatureCollection of points.
    Geojson,
    /// One JSON object, or one GeoJSON feature, on each line.
    Ndjson,
    /// The placemarks of KML or KMZ.
    #[value(alias = "kmz")]
    Kml,
    /// The waypoints of GPX.
    Gpx,
}

/// How bytes become records. The default detects what can be detected.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Dialect {
    /// The encoding of a file without a byte-order mark. `None` is UTF-8, or what XML declares.
    pub encoding: Option<&'static Encoding>,
    /// The header of a table that has none.
    pub header: Option<String>,
    /// Whether `"` is a character like any other.
    pub plain_quotes: bool,
    /// Whether a quoted cell may hold lines that look like rows.
    pub multiline_cells: bool,
    /// Whether rows may lack empty cells at their end, or have more of them than the header.
    pub ragged_rows: bool,
    /// Whether a repeated column name gets a number: `name`, `name_2`.
    pub number_duplicates: bool,
}

/// How the names in a file become fields, and what every anchor gets besides.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Mapping {
    /// Pairs of a field and its name in the file. With an empty name, nothing gives the field.
    pub columns: Vec<(String, String)>,
    /// Properties of every anchor.
    pub properties: BTreeMap<String, String>,
    /// Tags of every anchor.
    pub tags: Vec<String>,
    /// Whether anchors keep the ids that the file gives them.
    pub keeps_ids: bool,
    /// The account whose number replaces the one in kept ids and links.
    pub account: Option<AccountNumber>,
    /// If there are any, the only names that become properties. A final `*` matches any ending.
    pub keep: Vec<String>,
    /// Names that are left out. A final `*` matches any ending.
    pub drop: Vec<String>,
    /// The decimal mark of numbers such as `1,234` and `1.234`.
    pub decimal_mark: Option<DecimalMark>,
    /// The unit of heights; meters if `None`.
    pub height_unit: Option<HeightUnit>,
    /// Meters that sea level lies above the ellipsoid, which are added to the file's heights. If `None`,
    /// EGM96 gives them for KML and GPX.
    pub geoid_height_m: Option<f64>,
    /// Whether the file has latitude and longitude the wrong way round.
    pub swaps_lat_lon: bool,
    /// Whether coordinates are WGS84 whatever the file says.
    pub ignores_crs: bool,
    /// The path of the list of rows in JSON, or the kind of points in GPX.
    pub list: Option<String>,
    /// Numbers that stand for an unknown height.
    pub no_data_heights: Vec<String>,
    /// Whether the position 0, 0 and heights such as -9999 are real.
    pub keeps_placeholders: bool,
    /// Whether longitudes may reach 360 degrees.
    pub wraps_longitudes: bool,
    /// Seconds by which times without an offset are ahead of UTC. If `None`, such an expiry is a bad row.
    pub utc_offset_s: Option<i64>,
    /// Whether rows change the anchors that have their aliases. A row without an alias is then bad, and
    /// one without a position gives an anchor without a pose.
    pub updates: bool,
}

/// What stands between the whole part of a number and its fraction.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum DecimalMark {
    /// 1,234 is a whole number, and 1.234 is not.
    Point,
    /// 1.234 is a whole number, and 1,234 is not.
    Comma,
}

/// The unit of the heights in a file.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum HeightUnit {
    /// Meters.
    M,
    /// International feet of 0.3048 m.
    Ft,
}

impl FileFormat {
    /// The format that a file's name tells, with or without a final `.gz`.
    pub fn of(path: &Path) -> Option<Self> {
        let path = if is_gzip(path) { Path::new(path.file_stem()?) } else { path };
        match path.extension()?.to_str()?.to_ascii_lowercase().as_str() {
            "csv" => Some(Self::Csv),
            "tsv" | "tab" => Some(Self::Tsv),
            "geojson" | "json" => Some(Self::Geojson),
            "ndjson" | "jsonl" | "geojsonl" | "geojsons" | "geojsonseq" => Some(Self::Ndjson),
            "kml" | "kmz" => Some(Self::Kml),
            "gpx" => Some(Self::Gpx),
            _ => None,
        }
    }

    /// Whether a [`Writer`](crate::Writer) writes it.
    pub fn is_written(self) -> bool {
        !matches!(self, Self::Kml | Self::Gpx)
    }
}

/// Whether a file's name ends in `.gz`.
pub fn is_gzip(path: &Path) -> bool {
    path.extension().is_some_and(|extension| extension.eq_ignore_ascii_case("gz"))
}

/// The encoding that a label of the WHATWG Encoding Standard names.
///
/// # Errors
/// If there is none; the text gives examples.
pub fn encoding(label: &str) -> Result<&'static Encoding, &'static str> {
    let label = label.to_ascii_lowercase();
    // Names that Python and Windows use.
    let label = match label.as_str() {
        "latin-1" | "ansi" => "windows-1252",
        "utf-8-sig" => "utf-8",
        "cp932" => "shift_jis",
        "cp936" => "gbk",
        "cp949" => "euc-kr",
        "macroman" | "mac-roman" => "macintosh",
        other => other,
    };
    Encoding::for_label_no_replacement(label.as_bytes())
        .ok_or("not an encoding such as utf-8, utf-16le, windows-1250, shift_jis or macintosh")
}

impl Options {
    /// The text that follows the contents in a file's digest.
    ///
    /// Checkpoints and request ids depend on it. For the options of release c85054f it is the text that
    /// the release used; any other option is appended only if it is set.
    pub(crate) fn fingerprint(&self, format: FileFormat) -> String {
        let format = match format {
            FileFormat::Csv | FileFormat::Tsv => "Csv",
            FileFormat::Geojson => "Geojson",
            FileFormat::Ndjson => "Ndjson",
            FileFormat::Kml => "Kml",
            FileFormat::Gpx => "Gpx",
        };
        let Mapping { columns, properties, tags, keeps_ids, keep, drop, .. } = &self.mapping;
        let (unused, named): (Vec<_>, Vec<_>) = columns.iter().partition(|it| it.1.is_empty());
        let renames: BTreeMap<_, _> = named.iter().map(|(field, name)| (name, field)).collect();
        let mut text = format!(
            "{format} Mapping {{ renames: {renames:?}, properties: {properties:?}, tags: {tags:?}, \
             keeps_ids: {keeps_ids} }}"
        );
        let (mapping, dialect) = (&self.mapping, &self.dialect);
        let flag = |is_set: bool| is_set.then(String::new);
        let list = |names: &[String]| (!names.is_empty()).then(|| format!("{names:?}"));
        let unused: Vec<String> = unused.iter().map(|(field, _)| field.clone()).collect();
        let others = [
            ("unused", list(&unused)),
            ("keep", list(keep)),
            ("drop", list(drop)),
            ("decimal-mark", mapping.decimal_mark.map(|mark| format!("{mark:?}"))),
            ("height-unit", mapping.height_unit.map(|unit| format!("{unit:?}"))),
            ("swap-lat-lon", flag(mapping.swaps_lat_lon)),
            ("encoding", dialect.encoding.map(|encoding| encoding.name().to_owned())),
            ("header", dialect.header.clone()),
            ("plain-quotes", flag(dialect.plain_quotes)),
            ("ragged-rows", flag(dialect.ragged_rows)),
            ("list", mapping.list.clone()),
            ("no-data-height", list(&mapping.no_data_heights)),
            ("geoid-height", mapping.geoid_height_m.map(|meters| meters.to_string())),
            ("keep-placeholders", flag(mapping.keeps_placeholders)),
            ("wrap-longitudes", flag(mapping.wraps_longitudes)),
            ("time-zone", mapping.utc_offset_s.map(|seconds| seconds.to_string())),
        ];
        text.extend(others.into_iter().filter_map(|(name, it)| Some(format!(" {name}={}", it?))));
        text
    }

    /// These options without any of the flags that a refusal may have asked for since 0.8.0.
    pub(crate) fn earlier_forms(&self) -> Vec<Self> {
        let removals: [fn(&mut Self); 11] = [
            |it| it.dialect.encoding = None,
            |it| it.mapping.columns.retain(|(field, _)| field != "audience"),
            |it| it.mapping.columns.retain(|it| !names::gives(&it.0, &Field::DEGREES)),
            |it| it.mapping.columns.retain(|it| !names::gives(&it.0, &[Field::Height])),
            |it| it.mapping.drop.clear(),
            |it| it.mapping.geoid_height_m = None,
            |it| it.mapping.keeps_placeholders = false,
            |it| it.mapping.no_data_heights.clear(),
            |it| it.mapping.swaps_lat_lon = false,
            |it| it.mapping.utc_offset_s = None,
            |it| it.mapping.wraps_longitudes = false,
        ];
        let mut forms = vec![self.clone()];
        for remove in removals {
            for mut form in forms.clone() {
                remove(&mut form);
                if !forms.contains(&form) {
                    forms.push(form);
                }
            }
        }
        forms.split_off(1)
    }
}

impl Mapping {
    /// Whether a name shows that an object is a record, because it may give a position.
    pub(crate) fn is_position(&self, name: &str) -> bool {
        names::gives(name, &[Field::Latitude, Field::X, Field::Geometry])
            || self.columns.iter().any(|(_, given)| given == name)
    }

    /// The fields that `columns` names, each with its name in the file.
    pub(crate) fn given(&self) -> Result<Vec<(Field, &str)>, Error> {
        let mut given: Vec<(Field, &str)> = Vec::new();
        for (field, name) in &self.columns {
            let Some(found) = Field::named(field) else {
                let problem =
                    format!("--column {field}={name}: there is no field {}", quoted(field));
                return Err(Error::unsettled(problem, "see `anchorhold import --help`"));
            };
            if !name.is_empty() && given.iter().any(|other| other.1 == name && other.0 != found) {
                let problem = format!("--column names {} for two fields", quoted(name));
                return Err(Error::unsettled(problem, "give each field a column of its own"));
            }
            given.push((found, name));
        }
        Ok(given)
    }
}
