//! Small text files that people make in an editor: the configuration, key files and certificates.

use std::io::{self, Read as _};
use std::path::Path;

use encoding_rs::UTF_8;

/// A larger file is the wrong one.
const MEBIBYTES_MAX: u64 = 1;

/// Reads UTF-8, or what a byte order mark announces.
///
/// # Errors
/// `InvalidData` if it is no such text, or larger than 1 MiB.
pub fn read_text_file(path: &Path) -> io::Result<String> {
    read_text_file_up_to(path, MEBIBYTES_MAX)
}

/// As [`read_text_file`], with another limit.
///
/// # Errors
/// `InvalidData` if it is no such text, or larger than the limit.
pub fn read_text_file_up_to(path: &Path, mebibytes_max: u64) -> io::Result<String> {
    let bytes_max = mebibytes_max << 20;
    let invalid = |problem: String| io::Error::new(io::ErrorKind::InvalidData, problem);
    let mut bytes = Vec::new();
    std::fs::File::open(path)?.take(bytes_max + 1).read_to_end(&mut bytes)?;
    if bytes_max < bytes.len() as u64 {
        return Err(invalid(format!("it is larger than {mebibytes_max} MiB")));
    }
    let (text, _, is_malformed) = UTF_8.decode(&bytes);
    // UTF-16 without its mark has zero bytes.
    if let Some(at) = text.find(|it| it == '\0' || (is_malformed && it == '\u{fffd}')) {
        let line = text[..at].split('\n').count();
        return Err(invalid(format!("line {line} is not text in UTF-8; save the file as UTF-8")));
    }
    // Files that were joined have a mark each.
    Ok(text.replace("\n\u{feff}", "\n"))
}
