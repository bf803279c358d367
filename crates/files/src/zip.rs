//! The KML files of a ZIP archive (KMZ), one after the other.

use std::io::{self, BufReader, ErrorKind, Read as _, Seek as _, SeekFrom};

use encoding_rs::{Encoding, UTF_8};
use tempfile::SpooledTempFile;
use zip::result::ZipError;
use zip::{CompressionMethod, ZipArchive};

use crate::INFLATED_BYTES_MAX;
use crate::bytes::Input;
use crate::error::{Error, listed, shown};

pub(crate) const MAGIC: &[u8] = b"PK\x03\x04";
/// Inflated bytes for each byte of the archive, at most. KML has 10 to 50, and deflate allows 1,032.
const RATIO_MAX: u64 = 200;
/// Inflated bytes up to which the ratio does not matter, and which are kept in memory.
const SMALL_BYTES: usize = 4 << 20;
/// Entries of an archive, at most.
const ENTRIES_MAX: usize = 65_535;
/// The first bytes of a file, which hold its XML declaration.
const HEAD_BYTES: u64 = 1 << 10;
/// Bytes of an entry's name that are remembered, at most.
const NAME_BYTES_MAX: usize = 256;

/// What an archive holds.
#[derive(Default)]
pub(crate) struct Archive {
    /// The names of the KML files, and of the other files.
    pub(crate) documents: Vec<String>,
    pub(crate) skipped: Vec<String>,
}

impl Archive {
    /// Returns what the archive holds, and the contents of its KML files.
    pub(crate) fn unpack(mut input: Box<dyn Input + '_>) -> Result<(Self, SpooledTempFile), Error> {
        let packed = input.seek(SeekFrom::End(0))?;
        let mut zip = ZipArchive::new(BufReader::new(input)).map_err(unreadable)?;
        if ENTRIES_MAX < zip.len() {
            let problem = format!("the ZIP archive has more than {ENTRIES_MAX} files; unpack it");
            return Err(Error::Malformed(problem));
        }
        // The library would show only the last of them.
        if zip.has_duplicate_names() {
            let problem =
                "the ZIP archive has several files of one name; unpack it, and import each";
            return Err(Error::Malformed(problem.to_owned()));
        }
        let (mut archive, mut first_encoding) = (Self::default(), None);
        // The digest of an import takes the files in the order in which they are stored.
        let mut order = Vec::from_iter(0..zip.len());
        order.sort_by_key(|index| zip.by_index_data(*index).map_or(0, |it| it.header_start()));
        let (mut kml, mut inflated) = (SpooledTempFile::new(SMALL_BYTES), 0_u64);
        for index in order {
            let entry = zip.by_index_data(index).map_err(unreadable)?;
            let (name, lower) = (entry.name_raw(), entry.name_raw().to_ascii_lowercase());
            let name =
                String::from_utf8_lossy(&name[..name.len().min(NAME_BYTES_MAX)]).into_owned();
            // macOS adds a file of attributes for each file.
            if !lower.ends_with(b".kml") || lower.starts_with(b"__macosx/") {
                archive.skipped.extend((!name.ends_with('/')).then_some(name));
                continue;
            }
            let methods = [CompressionMethod::Stored, CompressionMethod::Deflated];
            if entry.encrypted() || !methods.contains(&entry.compression()) {
                let name = shown(&name);
                return Err(Error::Malformed(format!(
                    "{name} in the ZIP archive is encrypted, or compressed otherwise than by \
                     deflate; unpack the archive"
                )));
            }
            // The library refuses a file that inflates to more than its declared size.
            inflated = inflated.saturating_add(entry.size());
            check_size(inflated, packed)?;
            let mut file = zip.by_index(index).map_err(unreadable)?;
            let (mut head, failed) = (Vec::new(), |error: io::Error| unreadable(error.into()));
            file.by_ref().take(HEAD_BYTES).read_to_end(&mut head).map_err(failed)?;
            // The files are decoded as one text.
            let marked = Encoding::for_bom(&head).map(|(marked, _)| marked);
            let encoding = marked.or_else(|| crate::xml::declared_encoding(&head)).unwrap_or(UTF_8);
            if *first_encoding.get_or_insert(encoding) != encoding {
                let problem =
                    "the archive's KML files differ in their encodings; unpack it, and import each";
                return Err(Error::Malformed(problem.to_owned()));
            }
            io::copy(&mut head.as_slice().chain(file), &mut kml).map_err(failed)?;
            archive.documents.push(name);
        }
        if archive.documents.is_empty() {
            return Err(archive.no_kml());
        }
        kml.rewind()?;
        Ok((archive, kml))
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

fn unreadable(error: ZipError) -> Error {
    use ErrorKind::{InvalidData, InvalidInput, UnexpectedEof};
    if let ZipError::Io(error) = error
        && ![InvalidData, InvalidInput, UnexpectedEof].contains(&error.kind())
    {
        let directory = std::env::temp_dir();
        return Error::Io(io::Error::other(format!(
            "cannot unpack the archive to {}: {error}; TMPDIR names another directory",
            directory.display()
        )));
    }
    let problem = "the KMZ archive or spreadsheet (.xlsx, .ods) is truncated or damaged; copy or \
                   download it again, or save it as CSV";
    Error::Malformed(problem.to_owned())
}

fn check_size(inflated: u64, packed: u64) -> Result<(), Error> {
    let limit = if INFLATED_BYTES_MAX < inflated {
        format!("{} MiB", INFLATED_BYTES_MAX >> 20)
    } else if packed.saturating_mul(RATIO_MAX).max(SMALL_BYTES as u64) < inflated {
        format!("{RATIO_MAX} times its size")
    } else {
        return Ok(());
    };
    Err(Error::Malformed(format!(
        "the archive inflates to more than {limit}; if you trust it, unpack it and import its KML file"
    )))
}
