//! The two files of a certificate and its key.
//!
//! Both are written in full under temporary names before either takes its place, so a reader never
//! sees part of one, and a full disk leaves the old pair as it was.

use std::fs::{self, File, Permissions};
use std::io::Write as _;
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};

use anchorhold_commands::context::exit::{Exit, Failure};
use anyhow::Context as _;
use tempfile::NamedTempFile;

/// `NAME.crt` and `NAME.key` in one directory.
pub(super) struct Pair {
    directory: PathBuf,
    pub(super) certificate: PathBuf,
    pub(super) key: PathBuf,
}

impl Pair {
    pub(super) fn new(directory: &Path, name: &str) -> Self {
        let [certificate, key] = ["crt", "key"].map(|it| directory.join(format!("{name}.{it}")));
        Self { directory: directory.to_owned(), certificate, key }
    }

    /// Whether either file is there.
    pub(super) fn exists(&self) -> bool {
        self.certificate.exists() || self.key.exists()
    }

    /// The certificate and the key.
    pub(super) fn read(&self) -> anyhow::Result<(String, String)> {
        let read = |path: &Path| {
            let text = anchorhold_os::read_text_file(path);
            text.with_context(|| format!("cannot read {}", path.display()))
        };
        Ok((read(&self.certificate)?, read(&self.key)?))
    }

    /// Fails with the advice `next` if a file is in the way.
    pub(super) fn check_writable(&self, replaces: bool, next: &str) -> Result<(), Failure> {
        for path in [&self.certificate, &self.key] {
            let Ok(found) = fs::symlink_metadata(path) else { continue };
            if found.is_dir() {
                let problem = format!("{} is a directory", path.display());
                return Err(Failure::new(Exit::Conflict, problem, ""));
            }
            if !replaces {
                let problem = format!("{} exists already", path.display());
                return Err(Failure::new(Exit::Conflict, problem, next));
            }
        }
        Ok(())
    }

    /// Writes both files; only the owner may read the key.
    pub(super) fn write(&self, certificate: &str, key: &str, replaces: bool) -> anyhow::Result<()> {
        fs::create_dir_all(&self.directory)
            .with_context(|| format!("cannot create {}", self.directory.display()))?;
        let problem = |path: &Path| format!("cannot write {}", path.display());
        let mut staged = Vec::new();
        for (path, text, mode) in [(&self.key, key, 0o600), (&self.certificate, certificate, 0o644)]
        {
            staged.push((path, self.stage(text, mode).with_context(|| problem(path))?));
        }
        for (path, file) in staged {
            let moved = if replaces { file.persist(path) } else { file.persist_noclobber(path) };
            moved.map_err(|failed| failed.error).with_context(|| problem(path))?;
        }
        let synced = File::open(&self.directory).and_then(|directory| directory.sync_all());
        synced.with_context(|| problem(&self.directory))
    }

    fn stage(&self, text: &str, mode: u32) -> std::io::Result<NamedTempFile> {
        let mut file = NamedTempFile::new_in(&self.directory)?;
        file.write_all(text.as_bytes())?;
        file.as_file().set_permissions(Permissions::from_mode(mode))?;
        file.as_file().sync_all()?;
        Ok(file)
    }
}
