//! The KML files of a ZIP archive (KMZ), one after the other.
//!
//! The archive is read from the front by its local headers, because the input may be a pipe. The `zip`
//! crate cannot do that for entries whose size follows their data, as Java writes them.
//!
//! Source: PKWARE's APPNOTE.TXT, sections 4.3.7, 4.3.9 and 4.5.3.

use std::io::{self, BufRead, BufReader, Read};

use flate2::{Crc, Decompress, FlushDecompress, Status};

use crate::INFLATED_BYTES_MAX;
use crate::error::{Error, listed, shown};

pub(crate) const MAGIC: &[u8] = b"PK\x03\x04";
const DESCRIPTOR: &[u8] = b"PK\x07\x08";
/// What may follow the last entry: the central directory, or extra data before it.
const ENDS: [&[u8]; 2] = [b"PK\x01\x02", b"PK\x06\x08"];
/// Inflated bytes for each byte of the archive, at most. KML has 10 to 50, and deflate allows 1,032.
const RATIO_MAX: u64 = 200;
/// Inflated bytes up to which the ratio does not matter.
const SMALL_BYTES: u64 = 4 << 20;
/// Entries of an archive, at most.
const ENTRIES_MAX: usize = 65_535;
/// Bytes of an entry's name that are remembered, at most.
const NAME_BYTES_MAX: usize = 256;

/// See the module.
pub(crate) struct Archive<'a> {
    input: BufReader<Box<dyn Read + 'a>>,
    entry: Option<Entry>,
    is_at_end: bool,
    /// Bytes that were read, that they gave, and that they gave of KML.
    packed: u64,
    inflated: u64,
    kml_bytes: u64,
    /// The names of the KML files so far, and of the other files.
    pub(crate) documents: Vec<String>,
    pub(crate) skipped: Vec<String>,
}

struct Entry {
    is_kml: bool,
    /// `None` if it is stored as it is, or skipped by its size.
    inflater: Option<Decompress>,
    /// Its checksum and its size in the archive, unless a descriptor after it has them.
    declared: Option<(u32, u64)>,
    is_zip64: bool,
    crc: Crc,
    packed: u64,
    /// Of a stored entry without a size, the last bytes: they may be its descriptor.
    held: Vec<u8>,
}

impl<'a> Archive<'a> {
    pub(crate) fn new(input: Box<dyn Read + 'a>) -> Self {
        Self {
            input: BufReader::new(input),
            entry: None,
            is_at_end: false,
            packed: 0,
            inflated: 0,
            kml_bytes: 0,
            documents: Vec::new(),
            skipped: Vec::new(),
        }
    }

    /// Appends KML to `chunk` until that has `count` bytes or the archive ends.
    pub(crate) fn read(&mut self, chunk: &mut Vec<u8>, count: usize) -> Result<(), Error> {
        while chunk.len() < count && !self.is_at_end {
            let Some(mut entry) = self.entry.take() else {
                self.entry = self.open_entry()?;
                continue;
            };
            let start = chunk.len();
            let is_complete = self.step(&mut entry, chunk)?;
            let length = (chunk.len() - start) as u64;
            self.inflated += length;
            if entry.is_kml {
                self.kml_bytes += length;
                entry.crc.update(&chunk[start..]);
            } else {
                chunk.truncate(start);
            }
            check_size(self.kml_bytes)?;
            if SMALL_BYTES.max(self.packed.saturating_mul(RATIO_MAX)) < self.inflated {
                return Err(too_large(&format!("{RATIO_MAX} times its size")));
            }
            if is_complete {
                self.close_entry(&entry)?;
            } else {
                self.entry = Some(entry);
            }
        }
        Ok(())
    }

    /// Reads a local header. `None` after a last entry.
    fn open_entry(&mut self) -> Result<Option<Entry>, Error> {
        let magic = self.take(4)?;
        if ENDS.contains(&&magic[..]) {
            self.is_at_end = true;
            return if self.documents.is_empty() { Err(self.no_kml()) } else { Ok(None) };
        }
        if magic != MAGIC {
            return Err(self.damaged());
        }
        let header = self.take(26)?;
        let short = |at: usize| u16::from_le_bytes([header[at], header[at + 1]]);
        let long = |at: usize| u32::from(short(at)) | u32::from(short(at + 2)) << 16;
        let (flags, method) = (short(2), short(4));
        let name = self.take(short(22).into())?;
        let extra = self.take(short(24).into())?;
        let zip64 = zip64_sizes(&extra);
        let (size, packed) =
            zip64.filter(|_| long(14) == u32::MAX).unwrap_or((long(18).into(), long(14).into()));
        let declared = (flags & 8 == 0).then_some((long(10), packed));

        let lower = name.to_ascii_lowercase();
        // macOS adds a file of attributes for each file.
        let is_kml = lower.ends_with(b".kml") && !lower.starts_with(b"__macosx/");
        let name = String::from_utf8_lossy(&name[..name.len().min(NAME_BYTES_MAX)]);
        let is_decoded = is_kml || declared.is_none();
        if is_decoded && (flags & 1 != 0 || ![0, 8].contains(&method)) {
            let name = shown(&name);
            return Err(Error::Malformed(format!(
                "{name} in the ZIP archive is encrypted, or compressed otherwise than by deflate; \
                 unpack the archive"
            )));
        }
        if ENTRIES_MAX <= self.documents.len() + self.skipped.len() {
            let problem = format!("the ZIP archive has more than {ENTRIES_MAX} files; unpack it");
            return Err(Error::Malformed(problem));
        }
        if is_kml {
            check_size(self.kml_bytes.saturating_add(declared.map_or(0, |_| size)))?;
            self.documents.push(name.into_owned());
        } else if !name.ends_with('/') {
            self.skipped.push(name.into_owned());
        }
        Ok(Some(Entry {
            is_kml,
            inflater: (is_decoded && method == 8).then(|| Decompress::new(false)),
            declared,
            is_zip64: zip64.is_some(),
            crc: Crc::new(),
            packed: 0,
            held: Vec::new(),
        }))
    }

    /// Appends some of an entry's contents. Returns whether they are complete.
    fn step(&mut self, entry: &mut Entry, chunk: &mut Vec<u8>) -> Result<bool, Error> {
        let input = self.input.fill_buf()?;
        let stepped = match (&mut entry.inflater, entry.declared) {
            _ if input.is_empty() => None,
            (Some(inflater), _) => inflate(inflater, input, chunk),
            (None, Some((_, packed))) => {
                let left = usize::try_from(packed - entry.packed).unwrap_or(usize::MAX);
                chunk.extend_from_slice(&input[..left.min(input.len())]);
                Some((left.min(input.len()), left <= input.len()))
            }
            (None, None) => Some(entry.copy_to_descriptor(input, chunk)),
        };
        let (count, is_complete) = stepped.ok_or_else(|| self.damaged())?;
        self.input.consume(count);
        self.packed += count as u64;
        entry.packed += count as u64;
        Ok(is_complete)
    }

    /// Passes an entry's descriptor, and compares its checksum.
    fn close_entry(&mut self, entry: &Entry) -> Result<(), Error> {
        let crc = match entry.declared {
            Some((crc, _)) => crc.to_le_bytes().to_vec(),
            None if entry.inflater.is_none() => {
                self.take(if entry.is_zip64 { 12 } else { 4 })?;
                entry.held[4..8].to_vec()
            }
            None => {
                let first = self.take(4)?;
                let crc = if first == DESCRIPTOR { self.take(4)? } else { first };
                self.take(if entry.is_zip64 { 16 } else { 8 })?;
                crc
            }
        };
        if entry.is_kml && crc != entry.crc.sum().to_le_bytes() {
            return Err(self.damaged());
        }
        Ok(())
    }

    fn take(&mut self, count: usize) -> Result<Vec<u8>, Error> {
        let mut bytes = vec![0; count];
        self.packed += count as u64;
        match self.input.read_exact(&mut bytes) {
            Ok(()) => Ok(bytes),
            Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => Err(self.damaged()),
            Err(error) => Err(error.into()),
        }
    }

    fn damaged(&self) -> Error {
        let (what, other) = match self.documents.is_empty() {
            true => ("ZIP archive or spreadsheet (.xlsx, .ods)", ", or save it as CSV"),
            false => ("KMZ archive", ""),
        };
        Error::Malformed(format!(
            "the {what} is truncated or damaged; copy or download it again{other}"
        ))
    }

    fn no_kml(&self) -> Error {
        let find = |endings: &[&str]| {
            let has_it =
                |name: &&String| endings.iter().any(|it| name.to_lowercase().ends_with(it));
            self.skipped.iter().find(has_it)
        };
        Error::Malformed(if find(&["xl/workbook.xml", "mimetype"]).is_some() {
            "the file is a spreadsheet (.xlsx, .ods); save it as CSV".to_owned()
        } else if let Some(name) = find(&[".shp"]) {
            let folder = name.rsplit_once('/').map(|(folder, _)| format!("/{folder}"));
            let path = format!("/vsizip/{{FILE}}{}", folder.unwrap_or_default());
            let is_plain = |it: char| it.is_alphanumeric() || " /{}._-".contains(it);
            let path = path.replace(|it| !is_plain(it), "?");
            format!(
                "the file is a zipped shapefile; convert it: ogr2ogr -f GeoJSONSeq out.geojsonl \
                 '{path}'"
            )
        } else {
            let names = listed(&self.skipped);
            format!("the file is a ZIP archive without a KML file; unpack it. It holds {names}")
        })
    }
}

impl Entry {
    /// Copies a stored entry, which ends where a descriptor states the number of bytes before it. Returns
    /// how many bytes were taken, and whether they end with that number.
    fn copy_to_descriptor(&mut self, input: &[u8], chunk: &mut Vec<u8>) -> (usize, bool) {
        for (taken, byte) in (1..).zip(input) {
            if self.held.len() == 12 {
                chunk.push(self.held.remove(0));
            }
            self.held.push(*byte);
            let size = (self.packed + taken as u64).saturating_sub(12).to_le_bytes();
            if self.held.starts_with(DESCRIPTOR) && self.held.get(8..) == Some(&size[..4]) {
                return (taken, true);
            }
        }
        (input.len(), false)
    }
}

/// Returns how many bytes were taken, and whether the stream has ended; `None` if it is damaged.
fn inflate(inflater: &mut Decompress, input: &[u8], chunk: &mut Vec<u8>) -> Option<(usize, bool)> {
    let (mut output, before) = ([0; 32 << 10], (inflater.total_in(), inflater.total_out()));
    let status = inflater.decompress(input, &mut output, FlushDecompress::None).ok()?;
    let taken = usize::try_from(inflater.total_in() - before.0).ok()?;
    let written = usize::try_from(inflater.total_out() - before.1).ok()?;
    chunk.extend_from_slice(&output[..written]);
    let has_ended = status == Status::StreamEnd;
    (has_ended || taken + written != 0).then_some((taken, has_ended))
}

/// The inflated and the packed size in the ZIP64 field of a header, if it has one.
fn zip64_sizes(mut extra: &[u8]) -> Option<(u64, u64)> {
    while let [id_low, id_high, low, high, rest @ ..] = extra {
        let (field, after) = rest.split_at_checked(u16::from_le_bytes([*low, *high]).into())?;
        if (*id_low, *id_high) == (1, 0) {
            let size = |at: usize| Some(u64::from_le_bytes(*field.get(at..)?.first_chunk()?));
            return size(0).zip(size(8));
        }
        extra = after;
    }
    None
}

fn check_size(kml_bytes: u64) -> Result<(), Error> {
    if INFLATED_BYTES_MAX < kml_bytes {
        return Err(too_large(&format!("{} MiB", INFLATED_BYTES_MAX >> 20)));
    }
    Ok(())
}

fn too_large(limit: &str) -> Error {
    Error::Malformed(format!(
        "the archive inflates to more than {limit}; if you trust it, unpack it and import its KML file"
    ))
}
