//! The rows of a file, each with its line and either an anchor or what is wrong with it.
//!
//! A bad row never ends the reading; a file that is not what it should be does. Lines are counted from
//! 1, so that an editor finds them.

use std::collections::{BTreeMap, BTreeSet};

use anchorhold_model::AccountNumber;
use anchorhold_proto::v1;
use encoding_rs::{UTF_8, UTF_16BE, UTF_16LE, WINDOWS_1252};

use crate::anchor::Anchors;
use crate::bytes::{Bytes, CONVERT, Input, Origin};
use crate::columns::Columns;
use crate::coverage::Coverage;
use crate::error::{Error, Fault, quoted, shown};
use crate::findings::{Column, Event};
use crate::json::{self, Json};
use crate::layout::Layout;
use crate::names::Field;
use crate::number::{Marks, Numbers};
use crate::options::{FileFormat, Options};
use crate::table::Table;
use crate::text::{NAME_ENCODING, Text};
use crate::xml::{self, Xml};

/// Bytes by which the format is told.
const HEAD_BYTES: usize = 64 << 10;
/// Passes of a survey, at most. One each may be needed for the list, the position and every rank of a name.
const PASSES_MAX: usize = 10;

/// One row of a file.
#[derive(Clone, Debug, PartialEq)]
pub struct Row {
    /// Where it begins, from 1.
    pub line: u64,
    /// What it says, or what is wrong with it.
    pub anchor: Result<v1::Anchor, String>,
}

/// What only the whole file tells about how to read it. The default suits a clean file.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Plan {
    marks: Marks,
    layout: Layout,
    /// Names of optional fields that never hold such a value.
    misnamed: BTreeSet<String>,
    /// Whether `{}` or `{a=1}` under `tags` stands among objects.
    has_tag_objects: bool,
    /// For latitude and longitude, the column that gives hemispheres in some rows and not in others.
    hemispheres: [Option<String>; 2],
}

/// What is known of a file that was read to its end.
#[derive(Clone, Debug)]
pub struct Survey {
    /// Gives the same rows again.
    pub plan: Plan,
    /// The format, as given or detected.
    pub format: FileFormat,
    /// The name of its encoding.
    pub encoding: &'static str,
    /// What became of each name, in the order of the file.
    pub columns: Vec<Column>,
    /// What the user should know, one sentence each.
    pub notices: Vec<String>,
    /// See [`Reader::digest`].
    pub digest: [u8; 32],
    /// The digest that the file would have without `--encoding`, if that names an encoding which
    /// releases up to 0.8.0 chose unasked. Their checkpoints hold it.
    pub digest_without_encoding: Option<[u8; 32]>,
    /// The digests that the file would have without the flags that this release may have asked for.
    pub earlier_digests: Vec<[u8; 32]>,
    /// Whether releases up to 0.8.0 read some of its rows differently.
    pub has_changed_rules: bool,
    /// Whether its positions are more often on Earth with latitude and longitude exchanged. Then the good
    /// rows are wrong too.
    pub is_swapped: bool,
    /// The accounts that its rows were exported from.
    pub accounts: BTreeSet<AccountNumber>,
}

/// Reads a file until it is known how to read it: once if it is clean.
///
/// `open` reads from the beginning each time. `visit` takes all rows of one pass, and the result of the
/// last pass is returned.
///
/// # Errors
/// If the file cannot be read to its end, or lacks a name that the options give.
pub fn survey<'a, T>(
    open: impl Fn() -> std::io::Result<Box<dyn Input + 'a>>,
    options: &Options,
    mut visit: impl FnMut(&mut Reader<'_>) -> Result<T, Error>,
) -> Result<(T, Survey), Error> {
    let (mut plan, mut misnamed, mut passes) = (Plan::default(), BTreeMap::new(), 0);
    loop {
        passes += 1;
        let mut reader = Reader::new(open()?, options, &plan)?;
        let visited = visit(&mut reader);
        let mut next = plan.clone();
        next.layout = plan.layout.next(&reader.anchors.findings.clues, options, visited.is_ok())?;
        if next == plan && visited.is_ok() {
            let Anchors { numbers, findings, .. } = &reader.anchors;
            if numbers.has_asked && numbers.seen.comma {
                next.marks = numbers.seen;
            }
            next.has_tag_objects |=
                [Event::TagsObject, Event::ListOrObject].iter().all(|it| findings.has_counted(*it));
            for (planned, (name, is_lacking)) in
                next.hemispheres.iter_mut().zip(&findings.hemispheres)
            {
                *planned = planned.take().or_else(|| name.clone().filter(|_| *is_lacking));
            }
            next.misnamed.extend(findings.misnamed.keys().cloned());
        }
        if next == plan || passes == PASSES_MAX {
            return Ok((visited?, reader.into_survey(plan.clone(), &misnamed)?));
        }
        if next.misnamed != plan.misnamed {
            misnamed.append(&mut reader.anchors.findings.misnamed);
        }
        drop(reader);
        plan = next;
    }
}

/// The rows of a file, in its order. After an error there are no more.
pub struct Reader<'a> {
    options: &'a Options,
    format: FileFormat,
    origin: Origin,
    text: Text<'a>,
    records: Records<'a>,
    anchors: Anchors<'a>,
}

enum Records<'a> {
    /// A table whose header is yet to be read.
    Header,
    Table(Table<'a>),
    Json(Json),
    Xml(Xml),
    Ended,
}

impl<'a> Reader<'a> {
    /// Begins to read.
    ///
    /// # Errors
    /// If the options name no field, or the file is none of the formats.
    pub fn new(
        input: Box<dyn Input + 'a>,
        options: &'a Options,
        plan: &'a Plan,
    ) -> Result<Self, Error> {
        let columns = Columns::new(&options.mapping, &plan.misnamed)?;
        let columns = columns.with(plan.layout.fallback.clone());
        let numbers = Numbers::new(options.mapping.decimal_mark, plan.marks);
        let (bytes, origin) = Bytes::open(input)?;
        let mut text = Text::new(bytes, options.dialect.encoding)?;
        let is_archive = origin.archive.is_some();
        let head = text.peek(HEAD_BYTES)?;
        let markup = markup_format(head)?;
        let format = match markup.or(options.format) {
            format
                if markup.is_none()
                    && (is_archive || format.is_some_and(|it| !it.is_written())) =>
            {
                if head.trim_ascii().is_empty() {
                    return Err(Error::Malformed("the file is empty, and so not XML".to_owned()));
                }
                let start = quoted(String::from_utf8_lossy(head).trim());
                let problem = format!("the file is neither KML nor GPX; it begins with {start}");
                return Err(Error::Malformed(problem));
            }
            Some(FileFormat::Geojson)
                if head.len() < HEAD_BYTES && head.trim_ascii().is_empty() =>
            {
                return Err(Error::Malformed("the file is empty, and so not JSON".to_owned()));
            }
            Some(format) => format,
            None if !json::looks_like_json(head) => FileFormat::Csv,
            None if json::is_by_line(head, &columns) => FileFormat::Ndjson,
            None => FileFormat::Geojson,
        };
        let mut keyed = BTreeSet::new();
        json::keyed::find("", head.trim_ascii_start(), &columns, &mut keyed);
        let list = options.mapping.list.as_deref().or(plan.layout.list.as_deref());
        let records = match format {
            FileFormat::Csv | FileFormat::Tsv | FileFormat::Kml if list.is_some() => {
                return Err(Error::unsettled("--list is for JSON and GPX", "leave it out"));
            }
            FileFormat::Kml | FileFormat::Gpx => Records::Xml(Xml::new(format, &options.mapping)?),
            FileFormat::Csv | FileFormat::Tsv => Records::Header,
            FileFormat::Geojson => Records::Json(Json::new(false, list)),
            FileFormat::Ndjson => Records::Json(Json::new(json::is_by_line(head, &columns), list)),
        };
        let mut anchors = Anchors::new(columns, numbers);
        anchors.has_tag_objects = plan.has_tag_objects;
        anchors.hemispheres.clone_from(&plan.hemispheres);
        anchors.findings.clues.keyed = keyed;
        Ok(Self { options, format, origin, text, records, anchors })
    }

    /// SHA-256 of the unpacked bytes read so far and of the options. At the end of the file it is equal
    /// only if the rows are.
    pub fn digest(&self) -> [u8; 32] {
        self.origin.digest(&self.options.fingerprint(self.format))
    }

    fn digest_without_encoding(&self) -> Option<[u8; 32]> {
        let mut options = self.options.clone();
        let named = options.dialect.encoding.take()?;
        let was_guessed = [WINDOWS_1252, UTF_8, UTF_16LE, UTF_16BE].contains(&named);
        was_guessed.then(|| self.origin.digest(&options.fingerprint(self.format)))
    }

    /// What the last row names, for [`Mapping::updates`](crate::Mapping::updates).
    pub fn coverage(&self) -> &Coverage {
        &self.anchors.coverage
    }

    fn read_row(&mut self) -> Result<Option<Row>, Error> {
        let Self { options, text, anchors, .. } = self;
        let (line, record) = match &mut self.records {
            Records::Ended => return Ok(None),
            Records::Header => {
                let Anchors { columns, findings, .. } = anchors;
                let table = Table::open(text, &options.dialect, columns, findings);
                let table = table.map_err(|error| with_encoding(error, text))?;
                table.names().iter().for_each(|name| findings.note_name(name));
                self.records = Records::Table(table);
                return self.read_row();
            }
            Records::Table(table) => {
                let Some(line) = table.advance(text)? else { return Ok(None) };
                (line, table.record(text))
            }
            Records::Json(json) => {
                let Anchors { columns, findings, .. } = anchors;
                let next = json.advance(text, columns, &mut findings.clues)?;
                let Some(line) = next else { return Ok(None) };
                (line, json.record(text, line, columns, findings))
            }
            Records::Xml(xml) => {
                let Some(line) = xml.advance(text)? else { return Ok(None) };
                (line, xml.record(text, &mut anchors.findings))
            }
        };
        let anchor = match record.and_then(|record| anchors.anchor(record, line)) {
            Ok(anchor) => Ok(anchor),
            Err(Fault::Row { problem, hint }) if hint.is_empty() => Err(problem),
            Err(Fault::Row { problem, hint }) => Err(format!("{problem}; {hint}")),
            Err(Fault::File(error)) => return Err(error),
        };
        Ok(Some(Row { line, anchor }))
    }

    fn into_survey(
        self,
        plan: Plan,
        misnamed: &BTreeMap<String, (Field, String)>,
    ) -> Result<Survey, Error> {
        let Anchors { numbers, findings, .. } = &self.anchors;
        findings.check_wanted().map_err(|error| with_encoding(error, &self.text))?;
        let mut notices = plan.layout.notices(&findings.clues, self.options);
        if let Records::Xml(xml) = &self.records {
            notices.extend(xml.notices(self.origin.archive.as_ref()));
        }
        if numbers.seen.comma {
            notices.push("commas in numbers such as 1,5 are read as decimal marks".to_owned());
        }
        notices.extend(misnamed.iter().map(|(name, (field, first))| {
            let (name, field) = (shown(name), field.name());
            format!("{name} stays a property: it never holds an anchor's {field} (it begins with {first})")
        }));
        notices.extend(findings.notices());
        let digest = |options: &Options| self.origin.digest(&options.fingerprint(self.format));
        Ok(Survey {
            plan,
            format: self.format,
            encoding: self.text.encoding().name(),
            columns: findings.columns.clone(),
            notices,
            digest: self.digest(),
            digest_without_encoding: self.digest_without_encoding(),
            earlier_digests: self.options.earlier_forms().iter().map(digest).collect(),
            has_changed_rules: findings.has_changed_rules,
            is_swapped: findings.orders[0] < findings.orders[1],
            accounts: findings.accounts.clone(),
        })
    }
}

impl Iterator for Reader<'_> {
    type Item = Result<Row, Error>;

    fn next(&mut self) -> Option<Self::Item> {
        let row = self.read_row();
        if row.is_err() {
            self.records = Records::Ended;
        }
        row.transpose()
    }
}

/// Adds to an error about names that they may be garbled.
fn with_encoding(error: Error, text: &Text<'_>) -> Error {
    if !text.has_malformed {
        return error;
    }
    let cause = format!("The file is not {} text", text.encoding().name());
    match error {
        Error::Malformed(problem) => {
            Error::Malformed(format!("{problem}. {cause}: {NAME_ENCODING}"))
        }
        Error::Unsettled { problem, next } if !next.contains("--encoding") => {
            Error::unsettled(format!("{problem}. {cause}"), format!("{NAME_ENCODING}; or {next}"))
        }
        Error::Unsettled { .. } | Error::Io(_) => error,
    }
}

/// KML or GPX, whatever the file's name says. Refuses other markup.
fn markup_format(head: &[u8]) -> Result<Option<FileFormat>, Error> {
    if let Some(format) = xml::format_of(head) {
        return Ok(Some(format));
    }
    let start = head.trim_ascii_start();
    let begins = |word: &&str| {
        start.get(..word.len()).is_some_and(|start| start.eq_ignore_ascii_case(word.as_bytes()))
    };
    let problem = if ["<!doctype html", "<html"].iter().any(begins) {
        "the file is a web page; its download may have failed".to_owned()
    } else if ["<?xml", "<kml", "<gpx", "<osm"].iter().any(begins) {
        format!("the file is XML, but neither KML nor GPX; if it is GML or OSM data, {CONVERT}")
    } else {
        return Ok(None);
    };
    Err(Error::Malformed(problem))
}
