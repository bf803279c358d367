//! The records of KML and GPX: placemarks and waypoints.
//!
//! `quick-xml` splits the text into events, and one record at a time is kept as a tree. No entity is
//! expanded but the five of XML itself, and no link is followed. Whatever else in the file has a position
//! is counted and reported.

mod record;

use std::collections::{BTreeMap, BTreeSet};
use std::io::{self, BufRead, Read};

use encoding_rs::{Encoding, UTF_8};
use quick_xml::XmlVersion;
use quick_xml::escape::resolve_xml_entity;
use quick_xml::events::{BytesRef, BytesStart, Event};

use crate::error::{Error, Fault, LISTED_MAX, in_quotes, listed, quoted, shown};
use crate::findings::{Findings, counted};
use crate::options::{FileFormat, Mapping};
use crate::text::Text;
use crate::value::Record;
use crate::zip::Archive;
use crate::{NESTING_MAX, RECORD_BYTES_MAX, SKIPPED_BYTES_MAX};

/// The kinds of points in GPX, with what people call them. The first is read unless `--list` names another.
const GPX_POINTS: [(&str, &str); 3] =
    [("wpt", "waypoint"), ("rtept", "route point"), ("trkpt", "track point")];
/// The features of KML that are no placemarks and hold none.
const KML_OTHERS: [&str; 5] = ["GroundOverlay", "ScreenOverlay", "PhotoOverlay", "Tour", "Update"];
/// What an element or attribute counts towards the size of a record, beside its text.
const NODE_BYTES: usize = 64;
/// Bytes of an element's name, at most.
const NAME_BYTES_MAX: usize = 1_024;
/// Links that are remembered, and the bytes of each, at most.
const LINKS_MAX: usize = 4_096;
const LINK_BYTES_MAX: usize = 8_192;

/// Reads the records of KML or GPX.
pub(crate) struct Xml {
    /// The name of the elements that are records.
    wanted: &'static str,
    /// The open elements outside a record, each with its `name` if it is a folder.
    outer: Vec<(String, String)>,
    tree: Tree,
    records: u64,
    /// How many of each kind of element were left out.
    left_out: BTreeMap<&'static str, u64>,
    links: BTreeSet<String>,
}

/// An element. Names are without their namespace prefix.
#[derive(Debug, Default)]
struct Element {
    name: String,
    attributes: Vec<(String, String)>,
    text: String,
    children: Vec<Element>,
}

/// An element that is being read whole.
#[derive(Debug, Default)]
struct Tree {
    /// The element, and the open ones inside it.
    open: Vec<Element>,
    line: u64,
    /// Beyond [`RECORD_BYTES_MAX`] nothing more is kept.
    bytes: usize,
    is_undecodable: bool,
}

impl Xml {
    pub(crate) fn new(format: FileFormat, mapping: &Mapping) -> Result<Self, Error> {
        let wanted = match (format == FileFormat::Gpx, mapping.list.as_deref()) {
            (false, _) => "Placemark",
            (true, None) => GPX_POINTS[0].0,
            (true, Some(list)) => {
                let found = GPX_POINTS.iter().find(|(name, _)| *name == list);
                let problem = || format!("GPX has no list {}", quoted(list));
                found.ok_or_else(|| Error::unsettled(problem(), "give wpt, rtept or trkpt"))?.0
            }
        };
        let (left_out, links) = Default::default();
        Ok(Self { wanted, outer: Vec::new(), tree: Tree::default(), records: 0, left_out, links })
    }

    /// Reads the next record, and returns its line.
    pub(crate) fn advance(&mut self, text: &mut Text<'_>) -> Result<Option<u64>, Error> {
        self.tree = Tree::default();
        // Between two tags the parser has no state but the open elements, which are kept here.
        let mut parser = quick_xml::Reader::from_reader(Feed { text, taken: 0, error: None });
        let config = parser.config_mut();
        (config.check_end_names, config.allow_unmatched_ends) = (false, true);
        config.allow_dangling_amp = true;
        let mut buffer = Vec::new();
        loop {
            buffer.clear();
            let feed = parser.get_mut();
            feed.taken = 0;
            let line = feed.text.line;
            let event = parser.read_event_into(&mut buffer).map_err(|error| {
                parser.get_mut().error.take().unwrap_or_else(|| not_xml(line, &error.to_string()))
            })?;
            let mut closed = None;
            match event {
                Event::Start(tag) => drop(self.open(&tag, line)?),
                Event::Empty(tag) => closed = Some(self.open(&tag, line)?),
                Event::End(tag) => closed = Some(name_of(tag.local_name().as_ref())),
                Event::Text(text) => self.tree.add_text(&text),
                Event::CData(text) => self.tree.add_text(&text),
                Event::GeneralRef(name) => self.tree.add_text(&resolve(&name)),
                Event::DocType(text) if text.windows(8).any(|it| it == b"<!ENTITY") => {
                    let problem = format!("line {line}: the file declares XML entities");
                    return Err(Error::Malformed(format!("{problem}, which are not read")));
                }
                Event::Decl(_) | Event::DocType(_) | Event::Comment(_) | Event::PI(_) => {}
                Event::Eof if self.outer.is_empty() && self.tree.open.is_empty() => {
                    return self.check_points().map(|()| None);
                }
                Event::Eof => {
                    let problem =
                        "the file ends before all elements are closed; it may be truncated";
                    return Err(not_xml(line, problem));
                }
            }
            // The name of a folder becomes a property of its placemarks.
            let is_folder_name = self.tree.open.first().is_some_and(|it| it.name == "name");
            if is_folder_name && self.tree.is_undecodable {
                return Err(parser.get_ref().text.undecodable_line(line));
            }
            if let Some(name) = closed
                && self.close(&name, line)?
            {
                self.records += 1;
                return Ok(Some(self.tree.line));
            }
        }
    }

    /// Returns the element's name.
    fn open(&mut self, tag: &BytesStart<'_>, line: u64) -> Result<String, Error> {
        if NESTING_MAX <= self.outer.len() + self.tree.open.len() {
            let problem = format!("line {line}: XML is nested more than {NESTING_MAX} levels deep");
            return Err(Error::Malformed(problem));
        }
        let name = name_of(tag.local_name().as_ref());
        let is_in = |name: &str| self.outer.last().is_some_and(|(parent, _)| parent == name);
        let is_read = (name == self.wanted && !self.outer.iter().any(|it| it.0 == "Update"))
            || name == "NetworkLink"
            || (name == "name" && is_in("Folder"));
        if self.tree.open.is_empty() && !is_read {
            let mut others = KML_OTHERS.into_iter().chain(GPX_POINTS.map(|it| it.0));
            if let Some(other) = others.find(|other| *other == name) {
                *self.left_out.entry(other).or_default() += 1;
            }
            self.outer.push((name.clone(), String::new()));
            return Ok(name);
        }
        if self.tree.open.is_empty() {
            self.tree = Tree { line, ..Tree::default() };
        }
        let mut element = Element { name: name.clone(), ..Element::default() };
        self.tree.is_undecodable |= str::from_utf8(tag).is_err();
        self.tree.bytes += NODE_BYTES + tag.len();
        for attribute in tag.attributes().with_checks(false) {
            let attribute = attribute.map_err(|error| not_xml(line, &error.to_string()))?;
            self.tree.bytes += NODE_BYTES;
            if self.tree.is_too_long() {
                break;
            }
            let value = attribute.normalized_value(XmlVersion::Implicit1_0);
            let value = value.unwrap_or_else(|_| String::from_utf8_lossy(&attribute.value));
            element.attributes.push((name_of(attribute.key.as_ref()), value.into_owned()));
        }
        self.tree.open.push(element);
        Ok(name)
    }

    /// Returns whether a record is complete.
    fn close(&mut self, name: &str, line: u64) -> Result<bool, Error> {
        let innermost = self.tree.open.last().map(|element| &element.name);
        match innermost.or(self.outer.last().map(|(name, _)| name)) {
            Some(open) if open == name => {}
            Some(open) => {
                let (open, name) = (shown(open), shown(name));
                return Err(not_xml(line, &format!("<{open}> is closed by </{name}>")));
            }
            None => return Err(not_xml(line, &format!("</{}> closes nothing", shown(name)))),
        }
        if self.tree.open.len() == 1 && name == self.wanted {
            return Ok(true);
        }
        let is_too_long = self.tree.is_too_long();
        match (self.tree.open.pop(), self.tree.open.last_mut(), self.outer.last_mut()) {
            (None, ..) => drop(self.outer.pop()),
            (Some(_), Some(_), _) if is_too_long => {}
            (Some(child), Some(parent), _) => parent.children.push(child),
            (Some(title), None, Some((_, folder))) if name == "name" => {
                title.text.trim().clone_into(folder);
            }
            (Some(link), None, _) => {
                let target = link.child("Link").or(link.child("Url"));
                let target = target.map_or("", |target| target.text_of("href"));
                if self.links.len() < LINKS_MAX {
                    let kept = target.char_indices().take_while(|(at, _)| *at < LINK_BYTES_MAX);
                    self.links.insert(kept.map(|(_, character)| character).collect());
                }
            }
        }
        Ok(false)
    }

    /// Refuses GPX whose points are all of another kind.
    fn check_points(&self) -> Result<(), Error> {
        let other = GPX_POINTS.iter().find_map(|it| Some((it, *self.left_out.get(it.0)?)));
        let wanted = GPX_POINTS.iter().find(|(name, _)| *name == self.wanted);
        match (wanted, other) {
            (Some((_, wanted)), Some(((name, noun), count))) if self.records == 0 => {
                Err(Error::unsettled(
                    format!("the file has no {wanted}s, but {}", counted(count, noun)),
                    format!("give --list {name} to make an anchor of each"),
                ))
            }
            _ => Ok(()),
        }
    }

    /// The record that [`Self::advance`] has read.
    pub(crate) fn record(
        &self,
        text: &Text<'_>,
        findings: &mut Findings,
    ) -> Result<Record<'_>, Fault> {
        let Some(element) = self.tree.open.first().filter(|_| !self.tree.is_too_long()) else {
            return Err(Fault::row(format!("the {} is longer than 1 MiB", self.wanted)));
        };
        if self.tree.is_undecodable {
            return Err(text.undecodable());
        }
        let folder = self.outer.iter().rev().map(|(_, name)| name).find(|name| !name.is_empty());
        match self.wanted {
            "Placemark" => record::placemark(element, folder, self.tree.line, findings),
            _ => record::waypoint(element, self.tree.line, findings),
        }
    }

    /// What was left out of a file that was read to its end.
    pub(crate) fn notices(&self, archive: Option<&Archive>) -> Vec<String> {
        let left_out = self.left_out.iter().map(|(name, count)| {
            match GPX_POINTS.iter().find(|(other, _)| other == name) {
                Some((_, noun)) => {
                    format!("{} left out; --list {name} reads those instead", counted(*count, noun))
                }
                None => format!("{} left out: only placemarks are read", counted(*count, name)),
            }
        });
        let mut notices: Vec<String> = left_out.collect();
        let (documents, skipped) =
            archive.map_or((&[][..], &[][..]), |it| (&it.documents, &it.skipped));
        let inside: BTreeSet<&str> = documents.iter().map(String::as_str).collect();
        let is_outside = |link: &&String| !inside.contains(link.trim_start_matches("./"));
        if self.links.iter().any(|link| is_outside(&link)) || self.links.len() == LINKS_MAX {
            // Whole, so that they can be downloaded.
            let mut links = self.links.iter().filter(is_outside).map(|link| in_quotes(link));
            let first = links.by_ref().take(LISTED_MAX).collect::<Vec<_>>().join(", ");
            let more = Some(links.count()).filter(|more| *more != 0);
            let more = more.map(|more| format!(" and {more} more")).unwrap_or_default();
            notices.push(format!(
                "network links are not followed; get those files and import them by themselves: \
                 {first}{more}"
            ));
        }
        if 1 < documents.len() {
            notices.push(format!(
                "all KML files of the archive are read, and their lines counted as of one file: {}",
                listed(documents)
            ));
        }
        if !skipped.is_empty() {
            notices.push(format!("other files of the archive are left out: {}", listed(skipped)));
        }
        notices
    }
}

impl Element {
    fn child(&self, name: &str) -> Option<&Self> {
        self.children.iter().find(|child| child.name == name)
    }

    /// The text of a child; empty if there is none.
    fn text_of(&self, name: &str) -> &str {
        self.child(name).map_or("", |child| child.text.trim())
    }

    /// The value of an attribute; empty if there is none.
    fn attribute(&self, name: &str) -> &str {
        self.attributes.iter().find(|(other, _)| other == name).map_or("", |(_, it)| it.trim())
    }
}

impl Tree {
    fn is_too_long(&self) -> bool {
        RECORD_BYTES_MAX < self.bytes
    }

    fn add_text(&mut self, text: &[u8]) {
        let Some(element) = self.open.last_mut() else { return };
        self.bytes = self.bytes.saturating_add(text.len());
        match str::from_utf8(text) {
            Ok(_) if RECORD_BYTES_MAX < self.bytes => {}
            Ok(text) => element.text.push_str(&text.replace("\r\n", "\n").replace('\r', "\n")),
            Err(_) => self.is_undecodable = true,
        }
    }
}

/// Gives the parser the text, and no more than [`SKIPPED_BYTES_MAX`] for one event.
struct Feed<'t, 'a> {
    text: &'t mut Text<'a>,
    taken: usize,
    /// Why reading failed.
    error: Option<Error>,
}

impl BufRead for Feed<'_, '_> {
    fn fill_buf(&mut self) -> io::Result<&[u8]> {
        let next = if self.taken <= SKIPPED_BYTES_MAX {
            self.text.peek(1)
        } else {
            let (line, most) = (self.text.line, SKIPPED_BYTES_MAX >> 20);
            Err(Error::Malformed(format!(
                "line {line}: an XML tag or text is longer than {most} MiB"
            )))
        };
        next.map_err(|error| {
            self.error = Some(error);
            io::ErrorKind::Other.into()
        })
    }

    fn consume(&mut self, count: usize) {
        self.taken += count;
        self.text.consume(count);
    }
}

impl Read for Feed<'_, '_> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let count = self.fill_buf()?.read(buffer)?;
        self.consume(count);
        Ok(count)
    }
}

/// The format that the first element of a text tells.
pub(crate) fn format_of(head: &[u8]) -> Option<FileFormat> {
    let mut parser = quick_xml::Reader::from_reader(head.trim_ascii_start());
    loop {
        match parser.read_event().ok()? {
            Event::Start(tag) | Event::Empty(tag) => {
                return match tag.local_name().as_ref() {
                    b"kml" | b"Document" | b"Folder" | b"Placemark" => Some(FileFormat::Kml),
                    b"gpx" => Some(FileFormat::Gpx),
                    _ => None,
                };
            }
            Event::Text(text) if text.trim_ascii().is_empty() => {}
            Event::Decl(_) | Event::DocType(_) | Event::Comment(_) | Event::PI(_) => {}
            Event::Text(_)
            | Event::End(_)
            | Event::CData(_)
            | Event::GeneralRef(_)
            | Event::Eof => {
                return None;
            }
        }
    }
}

/// The encoding that an XML declaration at the start names, unless it is one of Unicode.
pub(crate) fn declared_encoding(start: &[u8]) -> Option<&'static Encoding> {
    let start = start.trim_ascii_start();
    let mut parser = quick_xml::Reader::from_reader(start.starts_with(b"<?xml").then_some(start)?);
    let Ok(Event::Decl(declaration)) = parser.read_event() else { return None };
    let encoding = Encoding::for_label_no_replacement(&declaration.encoding()?.ok()?)?;
    (encoding.output_encoding() != UTF_8).then_some(encoding)
}

/// A reference to an unknown entity, such as HTML's `&nbsp;`, stays as it is.
fn resolve(reference: &BytesRef<'_>) -> Vec<u8> {
    let character = reference.resolve_char_ref().ok().flatten().map(String::from);
    let entity = || resolve_xml_entity(str::from_utf8(reference).ok()?).map(str::to_owned);
    character.or_else(entity).map_or_else(|| [b"&", &reference[..], b";"].concat(), Vec::from)
}

fn name_of(bytes: &[u8]) -> String {
    String::from_utf8_lossy(&bytes[..bytes.len().min(NAME_BYTES_MAX)]).into_owned()
}

fn not_xml(line: u64, problem: &str) -> Error {
    let problem: String = problem.chars().filter(|it| !it.is_control()).take(200).collect();
    Error::Malformed(format!("line {line}: not XML: {problem}"))
}
