//! The format stamp of a data directory: one number for everything that is stored in it.
//!
//! The stamp is read before any other file. The stores discard what they cannot decode and rebuild
//! it, so data of a newer release must never reach them. A directory without a stamp has format 1.
//!
//! A start raises the stamp only to the previous release's format (`migrate`), so that it can be rolled
//! back. It reaches [`DATA_FORMAT`] in a new cluster, and when an upgrade is finalized. The stamp is
//! also the oldest protocol version that the node offers: the two are numbered alike.
//!
//! The file is `format`, a JSON object. Its name and its two keys never change; later releases may
//! add keys. `docs/internals/formats.md` says when to raise the number.

use std::fs;
use std::io;
use std::path::Path;

use anchorhold_consensus::PREVIOUS_FORMAT;
use anchorhold_storage::replace_file;
use serde::{Deserialize, Serialize};

use crate::error::DataDirError;

/// The format that this build writes once it is finalized. It reads this one and all earlier ones.
pub const DATA_FORMAT: u32 = 10;

/// The format of a directory without a stamp.
pub(crate) const UNSTAMPED_FORMAT: u32 = 1;

pub(crate) const STAMP_FILE: &str = "format";

#[derive(Serialize, Deserialize)]
struct Stamp {
    data_format: u32,
    /// Version of the binary that wrote the stamp, for messages.
    written_by: String,
}

/// Checks that this build can read a data directory. Writes nothing.
///
/// # Errors
/// [`DataDirError::NewerFormat`] if a newer release has used it; other variants if the stamp cannot
/// be read.
pub(crate) fn check(dir: &Path) -> Result<(), DataDirError> {
    match read(dir)? {
        Some(Stamp { data_format, written_by }) if DATA_FORMAT < data_format => {
            let (path, supported) = (dir.to_owned(), DATA_FORMAT);
            Err(DataDirError::NewerFormat { path, found: data_format, supported, written_by })
        }
        Some(_) | None => Ok(()),
    }
}

/// The format of a data directory.
///
/// # Errors
/// [`DataDirError`] if the stamp cannot be read.
pub(crate) fn of(dir: &Path) -> Result<u32, DataDirError> {
    Ok(read(dir)?.map_or(UNSTAMPED_FORMAT, |stamp| stamp.data_format))
}

/// The format in which a node runs on a directory that is new, or has passed `migrate`.
///
/// # Errors
/// [`DataDirError`] if the stamp cannot be read.
pub(crate) fn stamp(dir: &Path) -> Result<u32, DataDirError> {
    // Somebody may have removed the file since.
    Ok(of(dir)?.max(PREVIOUS_FORMAT))
}

/// Replaces the stamp, atomically and durably.
///
/// # Errors
/// [`DataDirError::Io`] if the disk fails.
pub(crate) fn write(dir: &Path, data_format: u32) -> Result<(), DataDirError> {
    let stamp = Stamp { data_format, written_by: crate::VERSION.to_owned() };
    let path = dir.join(STAMP_FILE);
    let line = serde_json::to_string(&stamp).map_err(io::Error::from);
    line.and_then(|line| replace_file(&path, format!("{line}\n").as_bytes()))
        .map_err(|source| DataDirError::Io { path, source })
}

fn read(dir: &Path) -> Result<Option<Stamp>, DataDirError> {
    let path = dir.join(STAMP_FILE);
    match fs::read(&path) {
        Ok(bytes) => serde_json::from_slice(&bytes)
            .map(Some)
            .map_err(|error| DataDirError::UnreadableStamp { path, reason: error.to_string() }),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        Err(source) => Err(DataDirError::Io { path, source }),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_directory_without_a_stamp_is_accepted_and_a_stamp_keeps_its_form() {
        let dir = tempfile::tempdir().unwrap();
        check(dir.path()).unwrap();
        assert_eq!((of(dir.path()).unwrap(), stamp(dir.path()).unwrap()), (1, 9));
        write(dir.path(), 9).unwrap();
        check(dir.path()).unwrap();
        let expected = format!("{{\"data_format\":9,\"written_by\":\"{}\"}}\n", crate::VERSION);
        assert_eq!(fs::read_to_string(dir.path().join("format")).unwrap(), expected);
    }

    #[test]
    fn a_newer_stamp_is_refused_and_never_lowered() {
        let dir = tempfile::tempdir().unwrap();
        let newer = r#"{"data_format":99,"written_by":"9.0.0","added_later":true}"#;
        fs::write(dir.path().join("format"), newer).unwrap();
        assert!(matches!(check(dir.path()), Err(DataDirError::NewerFormat { found: 99, .. })));
        assert_eq!(stamp(dir.path()).unwrap(), 99);
        assert_eq!(fs::read_to_string(dir.path().join("format")).unwrap(), newer);
    }

    #[test]
    fn an_unreadable_stamp_is_not_taken_for_a_missing_one() {
        let dir = tempfile::tempdir().unwrap();
        fs::write(dir.path().join("format"), "{\"data_for").unwrap();
        assert!(matches!(check(dir.path()), Err(DataDirError::UnreadableStamp { .. })));
    }
}
