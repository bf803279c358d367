//! Small text files that people make in an editor: the configuration, key files and certificates.

use std::io::{self, Read as _};
use std::path::Path;

use encoding_rs::UTF_8;

/// A larger file is the wrong one.
const BYTES_MAX: u64 = 1 << 20;

/// Reads UTF-8, or what a byte order mark announces.
///
/// # Errors
/// `InvalidData` if it is no such text, or larger than 1 MiB.
pub fn read_text_file(path: &Path) -> io::Result<String> {
    let invalid = |problem: String| io::Error::new(io::ErrorKind::InvalidData, problem);
    let mut bytes = Vec::new();
    std::fs::File::open(path)?.take(BYTES_MAX + 1).read_to_end(&mut bytes)?;
    if BYTES_MAX < bytes.len() as u64 {
        return Err(invalid("it is larger than 1 MiB".to_owned()));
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
