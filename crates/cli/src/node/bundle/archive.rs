//! Writes a bundle's `.tar.gz`: whole or not at all, and for its owner only.

use std::path::Path;
use std::time::SystemTime;

use anchorhold_commands::context::exit::{Exit, Failure};
use anyhow::Context as _;
use flate2::Compression;
use flate2::write::GzEncoder;
use tempfile::NamedTempFile;

/// Fails as [`create`] would, before the parts are fetched.
pub(super) fn check_creatable(file: &Path) -> anyhow::Result<()> {
    if file.symlink_metadata().is_ok() {
        let problem = format!("{} exists already", file.display());
        return Err(Failure::new(Exit::Conflict, problem, "name a new file").into());
    }
    beside(file).map(drop).with_context(|| format!("cannot write {}", file.display()))
}

/// Packs `files`, by name and content, into `folder` within a new archive.
pub(super) fn create(
    file: &Path,
    folder: &str,
    files: &[(String, Vec<u8>)],
    time: SystemTime,
) -> anyhow::Result<()> {
    let write = || {
        let mut archive = tar::Builder::new(GzEncoder::new(beside(file)?, Compression::default()));
        for (name, content) in files {
            let mut header = tar::Header::new_gnu();
            header.set_size(content.len() as u64);
            header.set_mode(0o600);
            header.set_uid(0);
            header.set_gid(0);
            header.set_mtime(time.duration_since(SystemTime::UNIX_EPOCH)?.as_secs());
            archive.append_data(&mut header, format!("{folder}/{name}"), content.as_slice())?;
        }
        archive.into_inner()?.finish()?.persist_noclobber(file)?;
        anyhow::Ok(())
    };
    write().with_context(|| format!("cannot write {}", file.display()))
}

fn beside(file: &Path) -> std::io::Result<NamedTempFile> {
    let directory = file.parent().filter(|it| !it.as_os_str().is_empty());
    NamedTempFile::new_in(directory.unwrap_or(Path::new(".")))
}
