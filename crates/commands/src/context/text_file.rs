//! Key files, which people make in an editor.

use std::path::Path;

use anchorhold_os::read_text_file;
use anyhow::Context as _;

use crate::context::exit::{Exit, Failure};

/// The key in a file: its first line that is not blank.
///
/// # Errors
/// If the file cannot be read, or is empty.
pub fn read_key(path: &Path) -> anyhow::Result<String> {
    let name = path.display();
    let text = read_text_file(path).with_context(|| format!("cannot read the key file {name}"))?;
    let key = text.split(['\n', '\r']).map(str::trim).find(|line| !line.is_empty());
    let empty = || Failure::new(Exit::Usage, format!("the key file {name} is empty"), "");
    Ok(key.ok_or_else(empty)?.to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn key_in(bytes: &[u8]) -> anyhow::Result<String> {
        let file = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(&file, bytes).unwrap();
        read_key(file.path())
    }

    #[test]
    fn a_key_is_read_as_editors_save_it() {
        let files: [&[u8]; 5] =
            [b"k1", b"\xef\xbb\xbfk1\r\n", b"\n k1 \nx", b"k1\rx", b"\xff\xfek\x001\x00\n\x00"];
        for bytes in files {
            assert_eq!(key_in(bytes).unwrap(), "k1", "{bytes:?}");
        }
    }

    #[test]
    fn a_file_without_a_key_is_refused() {
        let files: [(&[u8], &str); 3] = [
            (b" \n", "is empty"),
            (b"k\x001\x00", "line 1 is not text in UTF-8"),
            (b"k1\r\ncl\xe9\r\n", "line 2 is not text in UTF-8; save the file as UTF-8"),
        ];
        for (bytes, problem) in files {
            let error = format!("{:#}", key_in(bytes).unwrap_err());
            assert!(error.contains(problem), "{error}");
        }
    }
}
