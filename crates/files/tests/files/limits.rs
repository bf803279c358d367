//! Endless input: how much of it is read before a refusal, or ahead of a row.

use std::cell::Cell;
use std::io::{ErrorKind, Read, Seek, SeekFrom};

use anchorhold_files::FileFormat::{Csv, Geojson, Gpx, Kml, Ndjson};
use anchorhold_files::{
    FileFormat, Input, NESTING_MAX, Options, Plan, RECORD_BYTES_MAX, Reader, SKIPPED_BYTES_MAX,
    survey,
};

use crate::{geojson, ndjson};

/// What a reader may hold beyond a limit.
const BUFFERS_BYTES: usize = 256 << 10;
const COLLECTION: &str = r#"{"type": "FeatureCollection", "features": ["#;

/// A start, and then one text for ever. Counts the bytes that are taken.
struct Endless<'a> {
    rest: &'a [u8],
    repeated: &'a [u8],
    taken: &'a Cell<usize>,
}

impl Read for Endless<'_> {
    fn read(&mut self, buffer: &mut [u8]) -> std::io::Result<usize> {
        if self.rest.is_empty() {
            self.rest = self.repeated;
        }
        let count = self.rest.read(buffer)?;
        self.taken.set(self.taken.get() + count);
        Ok(count)
    }
}

impl Seek for Endless<'_> {
    fn seek(&mut self, _: SeekFrom) -> std::io::Result<u64> {
        Err(ErrorKind::NotSeekable.into())
    }
}

#[track_caller]
fn check_refusal(format: FileFormat, start: &str, repeated: &str, words: &str, bytes_max: usize) {
    let (taken, repeated) = (Cell::new(0), repeated.repeat(1_000));
    let endless =
        || Endless { rest: start.as_bytes(), repeated: repeated.as_bytes(), taken: &taken };
    let options = Options { format: Some(format), ..Options::default() };
    let open = || Ok(Box::new(endless()) as Box<dyn Input>);
    let error = survey(open, &options, |rows| rows.try_for_each(|row| row.map(drop))).unwrap_err();
    assert!(error.to_string().contains(words), "{start}: {error}");
    assert!(taken.get() <= bytes_max + BUFFERS_BYTES, "{start}: {} bytes", taken.get());
}

#[test]
fn an_endless_line_is_refused_at_the_limit() {
    let (most, long) = (RECORD_BYTES_MAX, "is longer than 1 MiB");
    check_refusal(Csv, "", "x", &format!("line 1 {long}"), most);
    check_refusal(Csv, "lat,lon", ",", &format!("line 1 {long}"), most);
    check_refusal(Csv, "lat,lon\n1,2\n", ",", &format!("line 3 {long}"), most);
    check_refusal(Csv, "lat,lon\n1,\"", "x\n", "line 2: a quote is opened and not closed", most);
    check_refusal(Ndjson, "{\"a\": \"", "x", &format!("line 1 {long}"), most);
    let member = format!("\"a\": \"{}\", ", "x".repeat(1_000));
    for (start, repeated) in [("{\"a\": \"", "x"), (COLLECTION, " "), ("{", &member)] {
        check_refusal(Geojson, start, repeated, "longer than 32 MiB", SKIPPED_BYTES_MAX + most);
    }
    check_refusal(Kml, "<kml><!--", "x", "longer than 32 MiB", SKIPPED_BYTES_MAX + most);
}

#[test]
fn endless_nesting_is_refused_at_once() {
    for format in [Geojson, Ndjson] {
        check_refusal(format, "", "[", "nested more than 128 levels", 0);
        check_refusal(format, COLLECTION, "{\"a\":", "nested more than 128 levels", 0);
    }
    check_refusal(Kml, "<kml>", "<Folder>", "nested more than 128 levels", 0);
    let nested =
        |depth| format!("{{\"lat\":1,\"lon\":2,\"a\":{}{}}}", "[".repeat(depth), "]".repeat(depth));
    ndjson(nested(100_000)).gives(&["1! nested more than 128 levels"]);
    assert!(ndjson(nested(NESTING_MAX - 1)).read().unwrap().0[0].anchor.is_ok());
}

#[test]
fn a_feature_beyond_the_limit_is_a_bad_row() {
    let long = "x".repeat(RECORD_BYTES_MAX);
    geojson(format!("[{{\"a\": \"{long}\"}},\n{{\"lat\": 1, \"lon\": 2}}]"))
        .gives(&["1! longer than 1 MiB", "2: 1 2 0"]);
}

#[test]
fn every_format_gives_its_rows_without_reading_far_ahead() {
    let name = "x".repeat(200);
    let object = format!("{{\"lat\": 1, \"lon\": 2, \"name\": \"{name}\"}}");
    let files = [
        (Csv, "lat,lon,name\n", format!("1,2,{name}\n")),
        (Ndjson, "", format!("{object}\n")),
        (Geojson, COLLECTION, format!("{object},")),
        (Geojson, "[", format!("{object},")),
        (Gpx, "<gpx>", format!("<wpt lat='1' lon='2'><name>{name}</name></wpt>")),
    ];
    for (format, start, row) in files {
        let taken = Cell::new(0);
        let endless = Endless { rest: start.as_bytes(), repeated: row.as_bytes(), taken: &taken };
        let (options, plan) =
            (Options { format: Some(format), ..Options::default() }, Plan::default());
        let mut reader = Reader::new(Box::new(endless), &options, &plan).unwrap();
        for rows in 1..20_000 {
            reader.next().unwrap().unwrap().anchor.unwrap();
            assert!(taken.get() <= rows * row.len() + RECORD_BYTES_MAX + BUFFERS_BYTES);
        }
    }
}

#[test]
fn what_is_remembered_of_a_file_is_bounded() {
    let row = |number| format!("{{\"lat\": 1, \"lon\": 2, \"name {number}\": 1}}\n");
    let (_, survey) = ndjson((0..5_000).map(row).collect::<String>()).read().unwrap();
    assert_eq!(survey.columns.len(), 1_000);
}
