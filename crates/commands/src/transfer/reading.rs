//! The flags of `import` that say how a file is read.

use anchorhold_files::{
    DecimalMark, Dialect, FileFormat, GEOID_HEIGHT_M_MAX, HeightUnit, Mapping, Options, encoding,
};
use clap::Args;
use encoding_rs::Encoding;
use prost_types::Timestamp;

use crate::anchor::query::pair;

/// How files are read, for `--help`.
pub(super) const HELP: &str = "\
Columns (CSV), members (NDJSON) and properties (GeoJSON) with these names are an anchor's parts:
  latitude|lat, longitude|lon|lng|long degrees, WGS84
  height_m|height|altitude|elevation   meters above the WGS84 ellipsoid, not above sea level
  geometry|wkt                         instead: a point as WKT, GeoJSON, an object or a pair of numbers
  space, x_m, y_m, z_m                 instead: a position in a local space
  orientation                          unit quaternion [x, y, z, w]
  horizontal_accuracy_m, vertical_accuracy_m, quality, creator
  expire_time                          such as 2027-01-31T12:00:00Z; without an offset it needs --time-zone
  tags                                 text with ';' between, or a list
  audience                             `creator` and `group:NAME`, written as tags are or with commas
  properties                           a JSON object
  feature_map                          as `export` writes it; the map itself is in FILE.maps
  alias                                your own unique id; only in an export, or by --column alias=NAME
Case and blanks or brackets between the words do not count: `Height (m)` is height_m.
Everything else becomes a property under its own name; empty values are left out. Rename by
--column, such as --column latitude=Y --column longitude=X.
The delimiter, decimal commas, title rows and gzip are detected. Text must be UTF-8, or UTF-16 with
a byte-order mark, unless --encoding or an XML declaration names its encoding. GeoJSON positions
come from the geometry, which must be a Point. KML and KMZ give their placemarks, and GPX its
waypoints; their heights are converted from sea level.
`--dry-run -o json` shows what would be stored.

Anchors get new ids, unless --keep-ids restores those of an export. Ids begin with the account's
number: a new cluster's account needs the same one (`account create NAME --number N`), or --renumber.

A re-run continues where the last one stopped and never stores an anchor twice, as long as the
progress file beside the import's is there. If every row has an alias, no progress file is needed.";

const HEADING: &str = "Reading";

/// See the module.
#[derive(Args, Debug)]
pub(super) struct ReadingArgs {
    /// File format [default: detected from the file name, else from the contents]
    #[arg(long, value_enum, help_heading = HEADING)]
    format: Option<FileFormat>,
    /// Read FIELD from the column NAME; with an empty NAME, read it from no column. May be given
    /// several times
    #[arg(long, value_name = "FIELD=NAME", value_parser = pair, help_heading = HEADING)]
    column: Vec<(String, String)>,
    /// Keep only these columns as properties; a final * matches any ending
    #[arg(long, value_name = "NAME,...", value_delimiter = ',', help_heading = HEADING)]
    keep: Vec<String>,
    /// Ignore these columns; a final * matches any ending
    #[arg(long, value_name = "NAME,...", value_delimiter = ',', help_heading = HEADING)]
    drop: Vec<String>,
    /// The encoding of a file without a byte-order mark, such as windows-1252 or shift_jis. Rows with
    /// other bytes are then bad rows [default: utf-8, and other bytes refuse the file]
    #[arg(long, value_name = "NAME", value_parser = encoding, help_heading = HEADING)]
    encoding: Option<&'static Encoding>,
    /// The decimal mark of numbers such as 1,234 and 1.234 [default: that of the file's other numbers]
    #[arg(long, value_enum, value_name = "MARK", help_heading = HEADING)]
    decimal_mark: Option<DecimalMark>,
    /// The unit of the file's heights [default: m]
    #[arg(long, value_enum, value_name = "UNIT", help_heading = HEADING)]
    height_unit: Option<HeightUnit>,
    /// For heights above sea level: how far that lies above the WGS84 ellipsoid there; it is added to them
    /// [default: by EGM96 for KML and GPX, else 0]
    #[arg(long, value_name = "METERS", allow_hyphen_values = true, value_parser = geoid_height, help_heading = HEADING)]
    geoid_height: Option<f64>,
    /// Heights that mean unknown, such as -9999
    #[arg(long, value_name = "NUMBER,...", value_delimiter = ',', allow_hyphen_values = true, value_parser = number, help_heading = HEADING)]
    no_data_height: Vec<String>,
    /// Store the position 0, 0 and heights such as -9999, which are otherwise bad rows
    #[arg(long, help_heading = HEADING)]
    keep_placeholders: bool,
    /// Read longitudes from 0 to 360: subtract 360 from those above 180
    #[arg(long, help_heading = HEADING)]
    wrap_longitudes: bool,
    /// The offset of times that have none: UTC, or such as +09:00
    #[arg(long, value_name = "OFFSET", allow_hyphen_values = true, value_parser = utc_offset_s, help_heading = HEADING)]
    time_zone: Option<i64>,
    /// JSON: the list of rows or the object that has them under their ids, such as data.stations, or . for
    /// the values at the top. GPX: wpt, rtept or trkpt [default: detected; wpt]
    #[arg(long, value_name = "PATH", help_heading = HEADING)]
    list: Option<String>,
    /// Swap latitude and longitude, for a file that has them reversed
    #[arg(long, help_heading = HEADING)]
    swap_lat_lon: bool,
    /// Treat positions as WGS84, whatever the file's `crs` says
    #[arg(long, help_heading = HEADING)]
    ignore_crs: bool,
    /// CSV: the names of the columns of a file without a header
    #[arg(long, value_name = "NAME,...", help_heading = HEADING)]
    header: Option<String>,
    /// CSV: read quotes as plain text
    #[arg(long, help_heading = HEADING)]
    plain_quotes: bool,
    /// CSV: allow quoted cells with lines that look like rows
    #[arg(long, conflicts_with = "plain_quotes", help_heading = HEADING)]
    multiline_cells: bool,
    /// CSV: allow rows that differ from the header in empty cells at their end
    #[arg(long, help_heading = HEADING)]
    ragged_rows: bool,
    /// CSV: append the column number to a repeated column name, as in name_5
    #[arg(long, help_heading = HEADING)]
    number_duplicates: bool,
}

fn number(text: &str) -> Result<String, std::num::ParseFloatError> {
    text.trim().parse::<f64>().map(|number| number.to_string())
}

fn geoid_height(text: &str) -> Result<f64, String> {
    let meters = text.trim().parse::<f64>().ok().filter(|it| it.abs() <= GEOID_HEIGHT_M_MAX);
    meters
        .ok_or_else(|| format!("must be meters from -{GEOID_HEIGHT_M_MAX} to {GEOID_HEIGHT_M_MAX}"))
}

fn utc_offset_s(text: &str) -> Result<i64, &'static str> {
    let is_utc = ["UTC", "Z"].iter().any(|name| name.eq_ignore_ascii_case(text));
    let offset = if is_utc { "+00:00" } else { text };
    let epoch = format!("1970-01-01T00:00:00{offset}").parse::<Timestamp>().ok();
    let epoch = epoch.filter(|_| offset.starts_with(['+', '-']));
    epoch.map(|it| -it.seconds).ok_or("must be UTC, or an offset such as +09:00 or -05:00")
}

impl ReadingArgs {
    /// What the flags say, added to `mapping`.
    pub(super) fn options(&self, mapping: Mapping) -> Options {
        let dialect = Dialect {
            encoding: self.encoding,
            header: self.header.clone(),
            plain_quotes: self.plain_quotes,
            multiline_cells: self.multiline_cells,
            ragged_rows: self.ragged_rows,
            number_duplicates: self.number_duplicates,
        };
        let mapping = Mapping {
            columns: self.column.clone(),
            keep: self.keep.clone(),
            drop: self.drop.clone(),
            decimal_mark: self.decimal_mark,
            height_unit: self.height_unit,
            geoid_height_m: self.geoid_height,
            swaps_lat_lon: self.swap_lat_lon,
            ignores_crs: self.ignore_crs,
            list: self.list.clone(),
            no_data_heights: self.no_data_height.clone(),
            keeps_placeholders: self.keep_placeholders,
            wraps_longitudes: self.wrap_longitudes,
            utc_offset_s: self.time_zone,
            ..mapping
        };
        Options { format: self.format, dialect, mapping }
    }
}
