//! The bytes of a file: unpacked if they are gzip or KMZ, refused if they are a known binary format, and hashed.

use std::io::{Cursor, ErrorKind, Read};

use flate2::read::MultiGzDecoder;
use sha2::{Digest as _, Sha256};

use crate::error::Error;
use crate::zip::{self, Archive};

/// Bytes read at once.
const CHUNK_BYTES: usize = 64 << 10;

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

/// See the module.
pub(crate) struct Bytes<'a> {
    input: Input<'a>,
    is_at_start: bool,
    hasher: Sha256,
}

enum Input<'a> {
    Stream { input: Box<dyn Read + 'a>, is_gzip: bool },
    Archive(Box<Archive<'a>>),
}

impl<'a> Bytes<'a> {
    pub(crate) fn new(mut input: Box<dyn Read + 'a>) -> Result<Self, Error> {
        let mut magic = Vec::new();
        input.by_ref().take(4).read_to_end(&mut magic)?;
        let (is_gzip, is_zip) = (magic.starts_with(b"\x1f\x8b"), magic == zip::MAGIC);
        let input = Box::new(Cursor::new(magic).chain(input));
        let input = match (is_zip, is_gzip) {
            (true, _) => Input::Archive(Box::new(Archive::new(input))),
            (false, true) => Input::Stream { input: Box::new(MultiGzDecoder::new(input)), is_gzip },
            (false, false) => Input::Stream { input, is_gzip },
        };
        Ok(Self { input, is_at_start: true, hasher: Sha256::new() })
    }

    /// The archive, if the file is one.
    pub(crate) fn archive(&self) -> Option<&Archive<'a>> {
        match &self.input {
            Input::Archive(archive) => Some(archive),
            Input::Stream { .. } => None,
        }
    }

    /// Replaces `chunk` by the next bytes. It is empty at the end of the file.
    pub(crate) fn read(&mut self, chunk: &mut Vec<u8>) -> Result<(), Error> {
        use ErrorKind::{InvalidData, InvalidInput, UnexpectedEof};
        chunk.clear();
        match &mut self.input {
            Input::Archive(archive) => archive.read(chunk, CHUNK_BYTES)?,
            Input::Stream { input, is_gzip } => {
                let read = input.by_ref().take(CHUNK_BYTES as u64).read_to_end(chunk);
                read.map_err(|error| {
                    if *is_gzip && [UnexpectedEof, InvalidInput, InvalidData].contains(&error.kind()) {
                        return Error::Malformed(format!(
                            "the gzip data is truncated or damaged ({error}); copy or download it again"
                        ));
                    }
                    error.into()
                })?;
            }
        }
        if std::mem::take(&mut self.is_at_start) {
            refuse_other_formats(chunk)?;
        }
        self.hasher.update(&chunk);
        Ok(())
    }

    /// SHA-256 of the unpacked bytes read so far, followed by `suffix`.
    pub(crate) fn digest(&self, suffix: &str) -> [u8; 32] {
        self.hasher.clone().chain_update(suffix).finalize().into()
    }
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
