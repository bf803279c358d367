//! Notices changes of files that belong together.
//!
//! Contents are compared, not times or inodes, so it does not matter how a file is replaced. A
//! change counts once two polls in a row have seen it: a bundle that is still being written may
//! parse well and lack a CA.

use std::path::{Path, PathBuf};

use crate::TlsError;
use crate::certificate::read;

/// A file's path and contents.
pub(crate) type File<'a> = (&'a Path, &'a [u8]);

pub(crate) struct Watched<const N: usize> {
    paths: [PathBuf; N],
    /// The contents that are in use.
    loaded: Vec<Vec<u8>>,
    /// The contents at the last poll.
    seen: Vec<Vec<u8>>,
}

impl<const N: usize> Watched<N> {
    /// Reads the files for the first time.
    pub(crate) fn load<T>(
        paths: [PathBuf; N],
        parse: impl FnOnce([File<'_>; N]) -> Result<T, TlsError>,
    ) -> Result<(Self, T), TlsError> {
        let seen = read_all(&paths)?;
        let watched = Self { paths, loaded: seen.clone(), seen };
        let parsed = parse(watched.files())?;
        Ok((watched, parsed))
    }

    /// Parses the files if they have changed. What fails is tried again at each poll: a certificate
    /// may become valid.
    pub(crate) fn poll<T>(
        &mut self,
        parse: impl FnOnce([File<'_>; N]) -> Result<T, TlsError>,
    ) -> Result<Option<T>, TlsError> {
        let contents = read_all(&self.paths)?;
        let before = std::mem::replace(&mut self.seen, contents);
        if self.seen != before || self.seen == self.loaded {
            return Ok(None);
        }
        let parsed = parse(self.files())?;
        self.loaded = before;
        Ok(Some(parsed))
    }

    fn files(&self) -> [File<'_>; N] {
        std::array::from_fn(|index| (self.paths[index].as_path(), self.seen[index].as_slice()))
    }
}

fn read_all(paths: &[PathBuf]) -> Result<Vec<Vec<u8>>, TlsError> {
    paths.iter().map(|path| read(path)).collect()
}
