//! The bytes of a file: unpacked if they are gzip, refused if they are a known binary format, and hashed.

use std::io::{Cursor, ErrorKind, Read};

use flate2::read::MultiGzDecoder;
use sha2::{Digest as _, Sha256};

use crate::error::Error;

/// Bytes read at once.
const CHUNK_BYTES: u64 = 64 << 10;

const CONVERT: &str = "convert it: ogr2ogr -f GeoJSON -t_srs EPSG:4326 out.geojson FILE";
const UNPACK: &str = "unpack it, or pipe it into `anchorhold import -`";

/// The first bytes of formats that are not read, with their names and what to do.
const OTHER_FORMATS: &[(&[u8], &str, &str)] = &[
    (b"PK\x03\x04", "a ZIP archive or a spreadsheet (.xlsx, .ods)", "unpack it, or save it as CSV"),
    (b"\xd0\xcf\x11\xe0", "an Excel workbook (.xls)", "save it as CSV"),
    (b"\x28\xb5\x2f\xfd", "compressed with zstd", UNPACK),
    (b"\xfd7zXZ\0", "compressed with xz", UNPACK),
    (b"BZh91AY", "compressed with bzip2", UNPACK),
    (b"\x1f\x8b", "compressed twice", UNPACK),
    (b"SQLite format 3\0", "a GeoPackage or another SQLite database", CONVERT),
    (b"\0\0\x27\x0a", "a shapefile", CONVERT),
    (b"PAR1\x15", "a Parquet file", CONVERT),
    (b"\xff\xfe\0\0", "UTF-32 text", "save it as UTF-8"),
    (b"\0\0\xfe\xff", "UTF-32 text", "save it as UTF-8"),
];

/// See the module.
pub(crate) struct Bytes<'a> {
    input: Box<dyn Read + 'a>,
    is_gzip: bool,
    is_at_start: bool,
    hasher: Sha256,
}

impl<'a> Bytes<'a> {
    pub(crate) fn new(mut input: Box<dyn Read + 'a>) -> Result<Self, Error> {
        let mut magic = Vec::new();
        input.by_ref().take(2).read_to_end(&mut magic)?;
        let is_gzip = magic == b"\x1f\x8b";
        let input = Cursor::new(magic).chain(input);
        let input: Box<dyn Read + 'a> =
            if is_gzip { Box::new(MultiGzDecoder::new(input)) } else { Box::new(input) };
        Ok(Self { input, is_gzip, is_at_start: true, hasher: Sha256::new() })
    }

    /// Replaces `chunk` by the next bytes. It is empty at the end of the file.
    pub(crate) fn read(&mut self, chunk: &mut Vec<u8>) -> Result<(), Error> {
        use ErrorKind::{InvalidData, InvalidInput, UnexpectedEof};
        chunk.clear();
        if let Err(error) = self.input.by_ref().take(CHUNK_BYTES).read_to_end(chunk) {
            if self.is_gzip && [UnexpectedEof, InvalidInput, InvalidData].contains(&error.kind()) {
                return Err(Error::Malformed(format!(
                    "the gzip data is truncated or damaged ({error}); copy or download it again"
                )));
            }
            return Err(error.into());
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
