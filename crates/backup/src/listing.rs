//! Which backups a location holds, and which one is meant.
//!
//! A backup is finished if it has a manifest, unfinished if it has only the mark of its beginning, and
//! damaged if it has neither. So a lost manifest is reported, and no older backup is used in its place.

use futures::{StreamExt as _, TryStreamExt as _, stream};

use crate::manifest::{self, BACKUPS, Header, MANIFEST, Manifest, UNFINISHED};
use crate::{BackupError, Event, Location, Observer};

/// Manifests that are read at once.
const READS_MAX: usize = 8;

/// A finished backup.
#[derive(Clone, Debug)]
pub struct Backup {
    /// Its name in its location.
    pub name: String,
    /// What it holds.
    pub manifest: Manifest,
}

/// A backup in any state.
#[derive(Debug)]
pub struct Listed {
    /// Its name in its location.
    pub name: String,
    /// How far it has come.
    pub status: Status,
}

/// How far a backup has come.
#[derive(Debug)]
pub enum Status {
    /// It has its manifest. Its other files were not looked at.
    Finished(Manifest),
    /// It is being written, or was interrupted.
    Unfinished(Header),
    /// Its manifest is missing, damaged or of another format.
    Unreadable(BackupError),
}

/// The backups of a location, oldest first.
///
/// # Errors
/// If the location cannot be read.
pub async fn list(location: &Location) -> Result<Vec<Listed>, BackupError> {
    let read = stream::iter(names(location).await?).map(|name| async move {
        Ok(status(location, &name).await?.map(|status| Listed { name, status }))
    });
    read.buffered(READS_MAX).try_filter_map(|listed| async { Ok(listed) }).try_collect().await
}

/// The backup with this name, or the newest finished one; of those that hold `account`, if it is given.
///
/// # Errors
/// If there is none, or it is unfinished, or its manifest cannot be read.
pub async fn find(
    location: &Location,
    name: Option<&str>,
    account: Option<&str>,
    observer: Observer<'_>,
) -> Result<Backup, BackupError> {
    let is_meant = |other: &String| name.map_or(manifest::is_dated(other), |name| name == other);
    let lacks_account = |manifest: &Manifest| {
        account.is_some_and(|name| manifest.accounts.iter().all(|account| account.name != name))
    };
    for found in names(location).await?.into_iter().rev().filter(is_meant) {
        match status(location, &found).await? {
            Some(Status::Finished(manifest)) if name.is_none() && lacks_account(&manifest) => {}
            Some(Status::Finished(manifest)) => return Ok(Backup { name: found, manifest }),
            Some(Status::Unreadable(error)) => return Err(error),
            Some(Status::Unfinished(_)) if name.is_some() => {
                return Err(BackupError::Conflict(format!("the backup {found} is unfinished")));
            }
            Some(Status::Unfinished(_)) => {
                observer(Event::Note(format!("passing over {found}, which is unfinished")));
            }
            None => {}
        }
    }
    let of_account = account.map(|name| format!(" of the account {name}")).unwrap_or_default();
    let what = name.map_or(format!("finished backup{of_account}"), |name| format!("backup {name}"));
    Err(BackupError::NotFound(format!("there is no {what} in {}", location.name())))
}

/// Oldest first.
pub(crate) async fn names(location: &Location) -> Result<Vec<String>, BackupError> {
    let mut names = location.directories(BACKUPS).await?;
    names.sort();
    Ok(names)
}

/// `None` for a directory without files.
pub(crate) async fn status(location: &Location, name: &str) -> Result<Option<Status>, BackupError> {
    let path = manifest::path(name, MANIFEST);
    let read = async {
        // The mark first: it goes only after the manifest has come.
        let mark = manifest::read_json(location, &manifest::path(name, UNFINISHED)).await;
        if let Some(manifest) = manifest::read_json(location, &path).await? {
            return Ok(Some(Status::Finished(manifest)));
        }
        match mark? {
            Some(header) => Ok(Some(Status::Unfinished(header))),
            None if location.files(&manifest::path(name, "")).await?.is_empty() => Ok(None),
            None => Err(BackupError::damaged(&path, "missing")),
        }
    };
    match read.await {
        Err(error @ (BackupError::Damaged(_) | BackupError::UnknownFormat { .. })) => {
            Ok(Some(Status::Unreadable(error)))
        }
        other => other,
    }
}
