//! The bytes of a file: unpacked if they are gzip or KMZ, refused if they are a known binary format, and hashed.

use std::cell::RefCell;
use std::io::{self, Cursor, ErrorKind, Read, Seek};
use std::rc::Rc;

use flate2::read::MultiGzDecoder;
use sha2::{Digest as _, Sha256};

use crate::error::Error;
use crate::zip::{self, Archive};

/// Bytes read at once.
pub(crate) const CHUNK_BYTES: usize = 64 << 10;

/// Unlike `-f GeoJSON`, this takes all layers of a file, and converts them to WGS84.
pub(crate) const CONVERT: &str = "convert it: ogr2ogr -f GeoJSONSeq out.geojsonl FILE";
const UNPACK: &str = "unpack it, or pipe it into `anchorhold import -`";

/// The first bytes of formats that are not read, with their names and what to do.
const OTHER_FORMATS: &[(&[u8], &str, &str)] = &[
    (zip::MAGIC, "a ZIP archive that is compressed again", UNPACK),
    (b"\xd0\xcf\x11\xe0", "an Excel workbook (.xls)", "save it as CSV"),
    (b"\x28\xb5\x2f\xfd", "compressed with zstd", UNPACK),
    (b"\xfd7zXZ\0", "compressed with xz", UNPACK),
    (b"BZh91AY", "compressed with bzip2", UNPACK),
    (b"\x1f\x8b", "compressed twice", UNPACK),
    (b"SQLite format 3\0", "a GeoPackage or another SQLite database", CONVERT),
    (b"\0\0\x27\x0a", "a shapefile", CONVERT),
    (b"fgb\x03fgb", "a FlatGeobuf file", CONVERT),
    (b"PAR1\x15", "a Parquet file", CONVERT),
    (b"\xff\xfe\0\0", "UTF-32 text", "save it as UTF-8"),
    (b"\0\0\xfe\xff", "UTF-32 text", "save it as UTF-8"),
];

/// An open file. Only a ZIP archive is read out of order.
pub trait Input: Read + Seek {}

impl<T: Read + Seek> Input for T {}

/// See the module.
pub(crate) struct Bytes<'a> {
    /// The first [`CHUNK_BYTES`], which are yet to be read.
    head: Cursor<Vec<u8>>,
    rest: Box<dyn Read + 'a>,
    is_gzip: bool,
    hasher: Rc<RefCell<Sha256>>,
}

/// What stays known of a file when its [`Bytes`] are given to a decoder.
pub(crate) struct Origin {
    /// The archive, if the file is one.
    pub(crate) archive: Option<Archive>,
    hasher: Rc<RefCell<Sha256>>,
}

impl<'a> Bytes<'a> {
    pub(crate) fn open(mut input: Box<dyn Input + 'a>) -> Result<(Self, Origin), Error> {
        let mut magic = Vec::new();
        input.by_ref().take(4).read_to_end(&mut magic)?;
        let is_gzip = magic.starts_with(b"\x1f\x8b");
        let (archive, mut rest): (_, Box<dyn Read + 'a>) = if magic == zip::MAGIC {
            let (archive, kml) = Archive::unpack(input)?;
            (Some(archive), Box::new(kml))
        } else if is_gzip {
            (None, Box::new(MultiGzDecoder::new(Cursor::new(magic).chain(input))))
        } else {
            (None, Box::new(Cursor::new(magic).chain(input)))
        };
        let mut head = Vec::new();
        let read = rest.by_ref().take(CHUNK_BYTES as u64).read_to_end(&mut head);
        read.map_err(|error| explain(error, is_gzip))?;
        refuse_other_formats(&head)?;
        let origin = Origin { archive, hasher: Rc::default() };
        let hasher = Rc::clone(&origin.hasher);
        Ok((Self { head: Cursor::new(head), rest, is_gzip, hasher }, origin))
    }

    /// The beginning of the file.
    pub(crate) fn head(&self) -> &[u8] {
        self.head.get_ref()
    }
}

impl Read for Bytes<'_> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let read = self.head.by_ref().chain(&mut self.rest).read(buffer);
        let count = read.map_err(|error| explain(error, self.is_gzip))?;
        self.hasher.borrow_mut().update(&buffer[..count]);
        Ok(count)
    }
}

impl Origin {
    /// SHA-256 of the unpacked bytes read so far, followed by `suffix`.
    pub(crate) fn digest(&self, suffix: &str) -> [u8; 32] {
        self.hasher.borrow().clone().chain_update(suffix).finalize().into()
    }
}

fn explain(error: io::Error, is_gzip: bool) -> io::Error {
    use ErrorKind::{InvalidData, InvalidInput, UnexpectedEof};
    if !is_gzip || ![UnexpectedEof, InvalidInput, InvalidData].contains(&error.kind()) {
        return error;
    }
    let problem =
        format!("the gzip data is truncated or damaged ({error}); copy or download it again");
    io::Error::new(InvalidData, problem)
}

fn refuse_other_formats(start: &[u8]) -> Result<(), Error> {
    let is_tar = start.get(257..263).is_some_and(|magic| magic == b"ustar\0" || magic == b"ustar ");
    let (what, next) = match OTHER_FORMATS.iter().find(|(magic, ..)| start.starts_with(magic)) {
        Some((_, what, next)) => (*what, *next),
        None if is_tar && start[..100].ends_with(b"\0") => ("a tar archive", UNPACK),
        None => return Ok(()),
    };
    Err(Error::Malformed(format!("the file is {what}; {next}")))
}
