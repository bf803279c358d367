//! Files in, anchors and messages out.

#![expect(clippy::unwrap_used, reason = "a test that unwraps says where it failed")]

mod cases;
mod encodings;
mod tables;
mod json;
mod markup;
mod fields;
mod lists;
mod positions;
mod surveys;
mod databases;
mod aliases;
mod updates;
mod limits;
mod round_trip;
mod mutation;

use std::fmt::Write as _;
use std::io::{Cursor, Read as _};

use anchorhold_files::{
    AnchorRecord, Dialect, Error, FileFormat, Input, Mapping, Options, Row, Survey, encoding,
    survey,
};

/// A file and the options that it is read with.
struct File {
    bytes: Vec<u8>,
    options: Options,
}

fn file(format: Option<FileFormat>, bytes: impl AsRef<[u8]>) -> File {
    File { bytes: bytes.as_ref().to_vec(), options: Options { format, ..Options::default() } }
}

fn csv(bytes: impl AsRef<[u8]>) -> File {
    file(Some(FileFormat::Csv), bytes)
}

fn ndjson(bytes: impl AsRef<[u8]>) -> File {
    file(Some(FileFormat::Ndjson), bytes)
}

fn geojson(bytes: impl AsRef<[u8]>) -> File {
    file(Some(FileFormat::Geojson), bytes)
}

impl File {
    fn mapping(mut self, change: impl FnOnce(&mut Mapping)) -> Self {
        change(&mut self.options.mapping);
        self
    }

    fn dialect(mut self, change: impl FnOnce(&mut Dialect)) -> Self {
        change(&mut self.options.dialect);
        self
    }

    fn column(self, field: &str, name: &str) -> Self {
        self.mapping(|mapping| mapping.columns.push((field.to_owned(), name.to_owned())))
    }

    fn encoding(self, label: &str) -> Self {
        self.dialect(|dialect| dialect.encoding = Some(encoding(label).unwrap()))
    }

    fn open(&self) -> Box<dyn Input + '_> {
        Box::new(Cursor::new(&self.bytes))
    }

    fn read(&self) -> Result<(Vec<Row>, Survey), Error> {
        survey(|| Ok(self.open()), &self.options, |rows| rows.collect())
    }

    /// Checks each row: `LINE: ANCHOR` must be equal, and `LINE! WORDS` must be a problem with these words.
    #[track_caller]
    fn gives(self, expected: &[&str]) -> Self {
        let rows: Vec<String> = self.read().unwrap().0.into_iter().map(render).collect();
        let is_it = |(row, expected): (&String, &&str)| match expected.split_once("! ") {
            Some((line, words)) => row.starts_with(&format!("{line}! ")) && row.contains(words),
            None => row == expected,
        };
        assert!(rows.len() == expected.len() && rows.iter().zip(expected).all(is_it), "{rows:#?}");
        self
    }

    /// Checks that a notice has these words.
    #[track_caller]
    fn says(self, words: &str) -> Self {
        let notices = self.read().unwrap().1.notices;
        assert!(notices.iter().any(|notice| notice.contains(words)), "{notices:#?}");
        self
    }

    #[track_caller]
    fn says_nothing(self) -> Self {
        assert_eq!(self.read().unwrap().1.notices, [""; 0]);
        self
    }

    /// Checks that the whole file is refused with all of these words.
    #[track_caller]
    fn fails_with(self, words: &[&str]) -> Self {
        let message = match self.read().unwrap_err() {
            Error::Unsettled { problem, next } => format!("{problem}; {next}"),
            error @ (Error::Io(_) | Error::Malformed(_)) => error.to_string(),
        };
        assert!(words.iter().all(|words| message.contains(words)), "{message}");
        self
    }
}

fn render(row: Row) -> String {
    let record = match row.anchor {
        Ok(anchor) => AnchorRecord::from(anchor),
        Err(problem) => return format!("{}! {problem}", row.line),
    };
    let AnchorRecord { latitude, longitude, height_m, space, x_m, y_m, z_m, .. } = record;
    let mut text = format!("{}:", row.line);
    for number in
        [latitude, longitude, height_m, space.map(f64::from), x_m, y_m, z_m].iter().flatten()
    {
        write!(text, " {number}").unwrap();
    }
    let others = [
        record.orientation.map(|it| format!("{it:?}")),
        record.horizontal_accuracy_m.map(|it| format!("±{it}")),
        record.quality.map(|it| format!("quality:{it}")),
        record.expire_time,
        Some(format!("for:{}", record.audience.join("+"))).filter(|_| !record.audience.is_empty()),
        Some(format!("alias:{}", record.alias)).filter(|_| !record.alias.is_empty()),
        Some(format!("by:{}", record.creator)).filter(|_| !record.creator.is_empty()),
    ];
    let tags = record.tags.iter().map(|tag| format!("#{tag}"));
    let properties = record.properties.iter().map(|(name, value)| format!("{name}={value}"));
    for part in others.into_iter().flatten().chain(tags).chain(properties) {
        write!(text, " {part}").unwrap();
    }
    text
}

fn gzip(bytes: &[u8]) -> Vec<u8> {
    let mut packed = Vec::new();
    flate2::read::GzEncoder::new(bytes, flate2::Compression::fast())
        .read_to_end(&mut packed)
        .unwrap();
    packed
}

/// The text in UTF-16, after a byte-order mark if `is_marked`.
fn utf16(text: &str, unit: fn(u16) -> [u8; 2], is_marked: bool) -> Vec<u8> {
    is_marked.then_some(0xfeff).into_iter().chain(text.encode_utf16()).flat_map(unit).collect()
}
