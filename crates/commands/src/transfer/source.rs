//! The input of an import, which is read several times: a file, a pipe, or bytes in the binary.

use std::fs::File;
use std::io::{self, Cursor, Read, Seek, SeekFrom};
use std::os::unix::fs::{FileExt as _, FileTypeExt as _};
use std::path::Path;
use std::sync::{Arc, Mutex, PoisonError};

use anchorhold_files::{Error, FileFormat, Input, Options};
use anyhow::Context as _;

use crate::context::exit::{Exit, Failure};
use crate::transfer::map_dir::MapDir;

/// Anchors to import, wherever they come from.
pub struct Source {
    /// For messages.
    pub name: String,
    pub(crate) options: Options,
    /// Where the anchors' feature maps are; they are left out if it is `None`.
    pub(crate) maps: Option<MapDir>,
    /// Whether it is a pipe, beside which no checkpoint can lie.
    pub(crate) is_pipe: bool,
    /// Reads from the beginning, each time it is called.
    pub(crate) open: Box<dyn Fn() -> io::Result<Box<dyn Input>> + Send + Sync>,
}

impl Source {
    /// A file or a named pipe; `-` is standard input. Its name tells the format unless `options` does.
    /// A file's feature maps are in `FILE.maps`, if that exists.
    ///
    /// # Errors
    /// If it is something else, or a pipe's temporary file cannot be made.
    pub fn of_path(path: &Path, mut options: Options) -> anyhow::Result<Self> {
        options.format = options.format.or_else(|| FileFormat::of(path));
        if path == Path::new("-") {
            return Self::of_pipe("standard input".to_owned(), Box::new(io::stdin()), options);
        }
        let name = path.display().to_string();
        match std::fs::metadata(path).map(|metadata| metadata.file_type()) {
            Ok(kind) if kind.is_fifo() => {
                let pipe = File::open(path).with_context(|| format!("cannot import {name}"))?;
                Self::of_pipe(name, Box::new(pipe), options)
            }
            Ok(kind) if kind.is_dir() => {
                Err(Failure::new(Exit::Usage, format!("{name} is a directory"), "name a file")
                    .into())
            }
            Ok(kind) if !kind.is_file() => {
                let next = "write it to a file first, or pipe it into `anchorhold import -`";
                Err(Failure::new(Exit::Usage, format!("{name} cannot be read twice"), next).into())
            }
            Ok(_) | Err(_) => {
                let path = path.to_owned();
                // `export` follows a symbolic link, and writes the maps beside its target.
                let names = [path.clone()].into_iter().chain(path.canonicalize());
                let maps = names.map(|it| MapDir::beside(&it)).find(|it| it.dir().is_dir());
                let open = move || Ok(Box::new(File::open(&path)?) as Box<dyn Input>);
                Ok(Self { name, options, maps, is_pipe: false, open: Box::new(open) })
            }
        }
    }

    pub fn of_bytes(name: &str, bytes: &'static [u8], options: Options) -> Self {
        let open = move || Ok(Box::new(Cursor::new(bytes)) as Box<dyn Input>);
        Self { name: name.to_owned(), options, maps: None, is_pipe: false, open: Box::new(open) }
    }

    fn of_pipe(name: String, pipe: Box<dyn Read + Send>, options: Options) -> anyhow::Result<Self> {
        let copy = tempfile::tempfile().with_context(cannot_copy)?;
        let spool = Arc::new(Mutex::new(Spool { pipe: Some(pipe), copy, length: 0 }));
        let open =
            move || Ok(Box::new(Replay { spool: Arc::clone(&spool), at: 0 }) as Box<dyn Input>);
        Ok(Self { name, options, maps: None, is_pipe: true, open: Box::new(open) })
    }

    /// An error of reading, with its exit code.
    pub(crate) fn error(&self, error: Error) -> anyhow::Error {
        let error = match error {
            Error::Unsettled { problem, next } => Failure::new(Exit::Usage, problem, next).into(),
            Error::Io(_) | Error::Malformed(_) => anyhow::Error::new(error),
        };
        error.context(format!("cannot import {}", self.name))
    }
}

fn cannot_copy() -> String {
    let directory = std::env::temp_dir();
    format!("cannot copy the input to {}; TMPDIR names another directory", directory.display())
}

/// A pipe, and what was read of it in a file without a name. It is copied only as far as it is read, so
/// input that is refused early is not waited for.
struct Spool {
    /// `None` after its end: a terminal would go on.
    pipe: Option<Box<dyn Read + Send>>,
    copy: File,
    length: u64,
}

/// Reads a spool from its beginning.
struct Replay {
    spool: Arc<Mutex<Spool>>,
    at: u64,
}

impl Read for Replay {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let mut spool = self.spool.lock().unwrap_or_else(PoisonError::into_inner);
        let Spool { pipe, copy, length } = &mut *spool;
        let count = match pipe {
            Some(open) if self.at == *length && !buffer.is_empty() => {
                let count = open.read(buffer)?;
                copy.write_all_at(&buffer[..count], *length)
                    .map_err(|error| io::Error::other(format!("{}: {error}", cannot_copy())))?;
                *length += count as u64;
                pipe.take_if(|_| count == 0);
                count
            }
            Some(_) | None => copy.read_at(buffer, self.at)?,
        };
        self.at += count as u64;
        Ok(count)
    }
}

impl Seek for Replay {
    /// Reads the pipe to its end first.
    fn seek(&mut self, to: SeekFrom) -> io::Result<u64> {
        let at = self.at;
        self.at = self.spool.lock().unwrap_or_else(PoisonError::into_inner).length;
        io::copy(self, &mut io::sink())?;
        let target = match to {
            SeekFrom::Start(offset) => Some(offset),
            SeekFrom::Current(offset) => at.checked_add_signed(offset),
            SeekFrom::End(offset) => self.at.checked_add_signed(offset),
        };
        self.at = target.ok_or(io::ErrorKind::InvalidInput)?;
        Ok(self.at)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_pipe_is_read_again_from_its_beginning_however_far_it_was_read() {
        let pipe = Box::new(&b"0123456789"[..]);
        let source = Source::of_pipe("pipe".to_owned(), pipe, Options::default()).unwrap();
        let read = |count| io::read_to_string((source.open)().unwrap().take(count)).unwrap();
        assert_eq!([4, 2, 99, 99].map(read), ["0123", "01", "0123456789", "0123456789"]);
    }

    #[test]
    fn a_pipe_is_read_in_any_order() {
        let pipe = Box::new(&b"0123456789"[..]);
        let source = Source::of_pipe("pipe".to_owned(), pipe, Options::default()).unwrap();
        let mut input = (source.open)().unwrap();
        let read = |to| {
            input.seek(to).unwrap();
            io::read_to_string(input.by_ref().take(2)).unwrap()
        };
        let places =
            [SeekFrom::End(-3), SeekFrom::Start(1), SeekFrom::Current(2), SeekFrom::End(1)];
        assert_eq!(places.map(read), ["78", "12", "56", ""]);
    }
}
