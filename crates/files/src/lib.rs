//! Reads and writes anchors as CSV, GeoJSON and NDJSON, and reads KML, KMZ and GPX.
//!
//! Every file takes one way in, and each step streams:
//!
//! ```text
//! bytes ───────▶ text ──▶ records ─────────────▶ fields ──────────▶ anchor
//! `bytes`, `zip` `text`   `table`, `json`, `xml` `names`, `columns` `anchor`, `number`, `geometry`
//! ```
//!
//! Some questions only the whole file answers: its decimal mark, its list of rows, and
//! whether a column named `quality` holds qualities. [`survey`] reads the file until the answers are
//! stable, and returns them as a [`Plan`]. A [`Reader`] with that plan gives the same rows again.
//!
//! Invariants: memory does not depend on the length of the file. Nothing in a record is dropped or
//! reinterpreted without a notice. What [`Writer`] wrote is read back bit for bit.
//!
//! Not here: opening files, sending anchors, printing (the `transfer` folder of the command line).

mod options;
mod error;
mod zip;
mod bytes;
mod text;
mod value;
mod table;
mod json;
mod xml;
mod layout;
mod names;
mod rotation;
mod hemisphere;
mod columns;
mod number;
mod geometry;
mod geoid;
mod anchor;
mod coverage;
mod findings;
mod reader;
mod record;
mod writer;

pub use bytes::Input;
pub use coverage::{Coverage, Exported};
pub use error::{Error, in_quotes};
pub use findings::{Column, counted, describe};
pub use options::{
    DecimalMark, Dialect, FileFormat, HeightUnit, Mapping, Options, encoding, is_gzip,
};
pub use reader::{Plan, Reader, Row, Survey, survey};
pub use record::{AnchorRecord, FeatureMapRecord, LinkRecord};
pub use writer::Writer;

/// Bytes of a CSV row, an NDJSON line or a feature, at most: far more than the largest anchor takes.
pub const RECORD_BYTES_MAX: usize = 1 << 20;
/// Bytes of one value in JSON or XML, at most. Up to here, one that is too long is only a bad row.
pub const SKIPPED_BYTES_MAX: usize = 32 << 20;
/// Bytes of the KML files in a KMZ archive, at most.
pub const INFLATED_BYTES_MAX: u64 = 256 << 20;
/// Levels of JSON lists and objects in a record, or of XML elements, at most.
pub const NESTING_MAX: usize = 128;
/// Meters between sea level and the WGS84 ellipsoid, at most. The extremes are about -106 and 85.
pub const GEOID_HEIGHT_M_MAX: f64 = 120.0;
