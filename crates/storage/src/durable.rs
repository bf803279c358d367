//! Small files that are either the old one or the new one, whatever happens.

use std::io;
use std::path::Path;

use crate::fs::{FileSystem, RealFs};

/// Replaces a file's content durably: written under another name, synced, renamed, and the
/// directory synced.
pub(crate) fn replace(fs: &dyn FileSystem, path: &Path, content: &[u8]) -> io::Result<()> {
    let temporary = path.with_extension("tmp");
    // An earlier attempt may have left one.
    remove(fs, &temporary)?;
    let file = fs.create(&temporary, 0)?;
    file.write_at(content, 0)?;
    file.sync_data()?;
    fs.rename(&temporary, path)?;
    path.parent().map_or(Ok(()), |dir| fs.sync_dir(dir))
}

/// Reads a file; `None` if there is none.
pub(crate) fn read(fs: &dyn FileSystem, path: &Path) -> io::Result<Option<Vec<u8>>> {
    let file = match fs.open(path) {
        Ok(file) => file,
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
        Err(error) => return Err(error),
    };
    let mut content = vec![0; usize::try_from(file.length()?).map_err(io::Error::other)?];
    file.read_at(&mut content, 0)?;
    Ok(Some(content))
}

/// Removes a file if it is there.
pub(crate) fn remove(fs: &dyn FileSystem, path: &Path) -> io::Result<()> {
    match fs.remove(path) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => Err(error),
        Ok(()) | Err(_) => Ok(()),
    }
}

/// Makes the names in a directory beside sled's files durable. sled knows no other file system than
/// the operating system's, and what lies beside it is there, too.
pub(crate) fn sync_dir(dir: &Path) -> io::Result<()> {
    RealFs.sync_dir(dir)
}

/// Atomically and durably replaces a small file on the real file system.
///
/// # Errors
/// If it cannot be written; the file then has its old content or the new one.
pub fn replace_file(path: &Path, content: &[u8]) -> io::Result<()> {
    replace(&RealFs, path, content)
}

/// [`read`] beside sled's files.
pub(crate) fn read_if_present(path: &Path) -> io::Result<Option<Vec<u8>>> {
    read(&RealFs, path)
}

/// [`remove`] beside sled's files.
pub(crate) fn remove_if_present(path: &Path) -> io::Result<()> {
    remove(&RealFs, path)
}
