//! Files that exist only while a restore runs. They share one unnamed temporary file, so a killed process
//! leaves no anchors behind.

use std::collections::BTreeMap;
use std::fs::File;
use std::os::unix::fs::FileExt as _;

use bytes::Bytes;

use crate::BackupError;

/// Temporary files by path.
pub(crate) struct Scratch {
    file: File,
    /// The offset and the length of each.
    parts: BTreeMap<String, (u64, usize)>,
    bytes: u64,
}

impl Scratch {
    pub(crate) fn new() -> Result<Self, BackupError> {
        let file = tempfile::tempfile().map_err(failed("create"))?;
        Ok(Self { file, parts: BTreeMap::new(), bytes: 0 })
    }

    pub(crate) fn write(&mut self, path: String, content: &[u8]) -> Result<(), BackupError> {
        self.file.write_all_at(content, self.bytes).map_err(failed("write"))?;
        self.parts.insert(path, (self.bytes, content.len()));
        self.bytes += content.len() as u64;
        Ok(())
    }

    pub(super) fn read(&self, path: &str) -> Option<Result<Bytes, BackupError>> {
        let &(offset, length) = self.parts.get(path)?;
        let mut content = vec![0; length];
        let read = self.file.read_exact_at(&mut content, offset).map_err(failed("read"));
        Some(read.map(|()| content.into()))
    }
}

fn failed(action: &'static str) -> impl FnOnce(std::io::Error) -> BackupError {
    move |error| {
        let path = format!("a temporary file in {} (TMPDIR)", std::env::temp_dir().display());
        BackupError::Storage { action, path, source: error.into() }
    }
}
