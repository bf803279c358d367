//! A directory or a prefix in a bucket. A file appears whole or not at all, and is durable by then.
//!
//! Not here: which files there are (`manifest`, `chain`).

mod bucket;
mod owner;
mod retry;
mod scratch;
mod spelling;

use std::collections::BTreeMap;
use std::os::unix::fs::DirBuilderExt as _;
use std::sync::Arc;

use bytes::Bytes;
use futures::TryStreamExt as _;
use object_store::local::LocalFileSystem;
use object_store::path::Path;
use object_store::{ObjectStore, ObjectStoreExt as _, PutMode};

use self::retry::Retries;
pub(crate) use self::scratch::Scratch;
use crate::BackupError;
use crate::error::ARCHIVED;
use crate::manifest::Sha256;

/// Where backups are kept.
pub struct Location {
    name: String,
    store: Arc<dyn ObjectStore>,
    retries: Retries,
    /// Files that [`Self::read_checked`] finds before those of the store.
    scratch: Option<Scratch>,
    /// If set, an inventory through this handle holds only the chains of the cluster with this id.
    pub(crate) only_cluster: Option<String>,
    /// Bytes of feature maps that were read.
    #[cfg(test)]
    pub(crate) map_bytes_read: Arc<std::sync::atomic::AtomicU64>,
}

/// How a location is opened.
#[derive(Clone, Default)]
pub struct Access {
    /// Create the directory if there is none.
    pub creates: bool,
    /// The environment; its `AWS_*`, `GOOGLE_*` or `AZURE_*` variables configure a bucket.
    pub variables: BTreeMap<String, String>,
    /// Ask the instance metadata service for credentials if the variables name none.
    pub instance_credentials: bool,
    /// Gets a line for people when a request to a bucket is slow or is repeated.
    pub tell_wait: Option<fn(&str)>,
}

/// What a listing says of a file.
#[derive(Clone, Copy)]
pub(crate) struct ListedFile {
    pub(crate) bytes: u64,
    /// Since the Unix epoch.
    pub(crate) write_time_ms: i64,
}

impl Location {
    /// Opens a directory, or `SCHEME://BUCKET/PREFIX` with `s3`, `gs` or `az`. Sends no request yet.
    ///
    /// # Errors
    /// If the text or the variables cannot be used, or the directory is not there.
    pub fn open(name: &str, access: &Access) -> Result<Self, BackupError> {
        let store = match name.split_once("://") {
            Some(("s3", rest)) => bucket::open(rest, access, bucket::s3)?,
            Some(("gs", rest)) => bucket::open(rest, access, bucket::google)?,
            Some(("az", rest)) => bucket::open(rest, access, bucket::azure)?,
            None if !name.is_empty() => {
                spelling::check_path(name).map_err(invalid)?;
                open_directory(name, access.creates)?
            }
            Some(_) | None => {
                return Err(invalid(format!(
                    "{name:?} is neither a path nor s3://, gs:// or az://BUCKET/PREFIX"
                )));
            }
        };
        let retries = Retries::new(name, access.tell_wait.filter(|_| name.contains("://")));
        Ok(Self {
            name: name.to_owned(),
            store: store.into(),
            retries,
            scratch: None,
            only_cluster: None,
            #[cfg(test)]
            map_bytes_read: Arc::default(),
        })
    }

    /// The location as it was given.
    pub fn name(&self) -> &str {
        &self.name
    }

    /// Checks that the user whose directory this is could read what this process writes into it.
    ///
    /// # Errors
    /// [`BackupError::InvalidLocation`] names the user to run as.
    pub fn check_writer(&self) -> Result<(), BackupError> {
        if self.is_directory() { owner::check_writer(&self.name).map_err(invalid) } else { Ok(()) }
    }

    fn is_directory(&self) -> bool {
        !self.name.contains("://")
    }

    /// The same location with the points of one cluster, for [`crate::status`] and for choosing a point.
    pub fn of_cluster(&self, cluster_id: &str) -> Self {
        Self { only_cluster: Some(cluster_id.to_owned()), ..self.with_scratch(None) }
    }

    /// The whole location, with some temporary files on top.
    pub(crate) fn with_scratch(&self, scratch: Option<Scratch>) -> Self {
        let (name, store) = (self.name.clone(), Arc::clone(&self.store));
        Self {
            name,
            store,
            retries: self.retries.clone(),
            scratch,
            only_cluster: None,
            #[cfg(test)]
            map_bytes_read: Arc::clone(&self.map_bytes_read),
        }
    }

    pub(crate) async fn write(&self, path: &str, content: Bytes) -> Result<(), BackupError> {
        let at = Path::from(path);
        let written = self.retries.run(|| self.store.put(&at, content.clone().into())).await;
        written.map(drop).map_err(|error| self.failed("write", path, error))
    }

    /// Writes a file unless it exists. Returns whether it has this content now.
    pub(crate) async fn write_new(&self, path: &str, content: Bytes) -> Result<bool, BackupError> {
        let at = Path::from(path);
        let put = || self.store.put_opts(&at, content.clone().into(), PutMode::Create.into());
        let is_there = match self.retries.run(put).await {
            Ok(_) => return Ok(true),
            Err(object_store::Error::AlreadyExists { .. }) => true,
            Err(error) if retry::is_transient(&error) => {
                return Err(self.failed("write", path, error));
            }
            // The store may lack conditional writes, or the file system hard links.
            Err(_) => self.size(path).await?.is_some(),
        };
        if !is_there {
            return self.write(path, content).await.map(|()| true);
        }
        // It may be from a try whose response was lost.
        Ok(self.read(path).await? == Some(content))
    }

    /// A file's content, if it exists.
    pub(crate) async fn read(&self, path: &str) -> Result<Option<Bytes>, BackupError> {
        let read = || async { self.store.get(&Path::from(path)).await?.bytes().await };
        self.found(path, self.retries.run(read).await)
    }

    /// A file's content, which must have this size and this checksum.
    pub(crate) async fn read_checked(
        &self,
        path: &str,
        bytes: u64,
        sha256: Sha256,
    ) -> Result<Bytes, BackupError> {
        let content = self.read_if_there(path, bytes, sha256).await?;
        content.ok_or_else(|| BackupError::damaged(path, "missing"))
    }

    /// As [`Self::read_checked`], but a missing file is no error.
    pub(crate) async fn read_if_there(
        &self,
        path: &str,
        bytes: u64,
        sha256: Sha256,
    ) -> Result<Option<Bytes>, BackupError> {
        #[cfg(test)]
        if path.starts_with(crate::manifest::MAPS) {
            self.map_bytes_read.fetch_add(bytes, std::sync::atomic::Ordering::Relaxed);
        }
        let read = || async {
            let file = self.store.get(&Path::from(path)).await?;
            if file.meta.size == bytes {
                file.bytes().await.map(Ok)
            } else {
                Ok(Err(file.meta.size))
            }
        };
        let content = match self.scratch.as_ref().and_then(|scratch| scratch.read(path)) {
            Some(content) => Some(Ok(content?)),
            None => self.found(path, self.retries.run(read).await)?,
        };
        let content = content.transpose().map_err(|found| {
            let how = if found < bytes { "truncated" } else { "altered" };
            BackupError::damaged(path, format!("{how}: {found} bytes, not {bytes}"))
        })?;
        if content.as_ref().is_some_and(|content| Sha256::of(content) != sha256) {
            return Err(BackupError::damaged(path, "altered: its checksum does not match"));
        }
        Ok(content)
    }

    /// A file's size in bytes, if it exists.
    pub(crate) async fn size(&self, path: &str) -> Result<Option<u64>, BackupError> {
        let at = Path::from(path);
        self.found(path, self.retries.run(|| self.store.head(&at)).await.map(|meta| meta.size))
    }

    /// The paths and sizes of all files below a directory.
    pub(crate) async fn files(&self, path: &str) -> Result<BTreeMap<String, u64>, BackupError> {
        Ok(self.dated_files(path).await?.into_iter().map(|(path, it)| (path, it.bytes)).collect())
    }

    /// As [`Self::files`], with their times.
    pub(crate) async fn dated_files(
        &self,
        path: &str,
    ) -> Result<BTreeMap<String, ListedFile>, BackupError> {
        let entry = |meta: object_store::ObjectMeta| {
            let write_time_ms = meta.last_modified.timestamp_millis();
            (meta.location.to_string(), ListedFile { bytes: meta.size, write_time_ms })
        };
        let list = || self.store.list(Some(&Path::from(path))).map_ok(entry).try_collect();
        self.retries.run(list).await.map_err(|error| self.failed("list", path, error))
    }

    /// The names of the directories in a directory.
    pub(crate) async fn directories(&self, path: &str) -> Result<Vec<String>, BackupError> {
        let paths = self.entries(path).await?.common_prefixes;
        Ok(paths.iter().filter_map(Path::filename).map(str::to_owned).collect())
    }

    /// The names of the JSON files in a directory, without their ending.
    pub(crate) async fn json_names(&self, path: &str) -> Result<Vec<String>, BackupError> {
        let files = self.entries(path).await?.objects;
        let names = files.iter().filter_map(|file| file.location.filename()?.strip_suffix(".json"));
        Ok(names.map(str::to_owned).collect())
    }

    /// Removes a file, if it exists.
    pub(crate) async fn remove(&self, path: &str) -> Result<(), BackupError> {
        let at = Path::from(path);
        match self.retries.run(|| self.store.delete(&at)).await {
            Ok(()) | Err(object_store::Error::NotFound { .. }) => Ok(()),
            Err(error) => Err(self.failed("remove", path, error)),
        }
    }

    /// Moves a file, if it exists. It is in one of the two places at any time.
    pub(crate) async fn rename(&self, from: &str, to: &str) -> Result<(), BackupError> {
        let (source, target) = (Path::from(from), Path::from(to));
        match self.retries.run(|| self.store.rename(&source, &target)).await {
            Ok(()) | Err(object_store::Error::NotFound { .. }) => Ok(()),
            Err(error) => Err(self.failed("move", from, error)),
        }
    }

    async fn entries(&self, path: &str) -> Result<object_store::ListResult, BackupError> {
        let at = Path::from(path);
        let listed = self.retries.run(|| self.store.list_with_delimiter(Some(&at))).await;
        listed.map_err(|error| self.failed("list", path, error))
    }

    fn found<T>(
        &self,
        path: &str,
        read: object_store::Result<T>,
    ) -> Result<Option<T>, BackupError> {
        match read {
            Ok(found) => Ok(Some(found)),
            Err(object_store::Error::NotFound { .. }) => Ok(None),
            Err(error) => Err(self.failed("read", path, error)),
        }
    }

    fn failed(&self, action: &'static str, path: &str, error: object_store::Error) -> BackupError {
        let mut text = retry::text_of(&error);
        // The codes of S3 and Azure. Google's archive class can be read.
        let archive_codes = ["InvalidObjectState", "BlobArchived", "BlobBeingRehydrated"];
        if action != "write" && archive_codes.iter().any(|code| text.contains(code)) {
            return BackupError::damaged(path, ARCHIVED);
        }
        let path = format!("{}/{path}", self.name.trim_end_matches('/'));
        if self.is_directory() && text.contains("Permission denied") {
            text.push_str(&owner::advice(&self.name).unwrap_or_default());
        }
        if text.contains("UnknownIssuer") && self.name.starts_with("s3:") {
            text.push_str("; for a private CA, name its PEM file in AWS_CA_BUNDLE");
        }
        let lower = text.to_ascii_lowercase();
        if action == "write" && ["retention", "immutab"].iter().any(|it| lower.contains(it)) {
            text.push_str("; a bucket that cannot overwrite objects takes only `backup create`");
        }
        BackupError::Storage { action, path, source: text.into() }
    }
}

fn invalid(problem: impl Into<String>) -> BackupError {
    BackupError::InvalidLocation(problem.into())
}

fn open_directory(path: &str, creates: bool) -> Result<Box<dyn ObjectStore>, BackupError> {
    let failed = |action, source| BackupError::Storage { action, path: path.to_owned(), source };
    match std::fs::metadata(path) {
        Ok(found) if found.is_dir() => {}
        Ok(_) => return Err(invalid(format!("{path} is not a directory"))),
        Err(error) if error.kind() != std::io::ErrorKind::NotFound => {
            return Err(failed("open", error.into()));
        }
        Err(_) if creates => {
            // It will hold every account's anchors.
            let created = std::fs::DirBuilder::new().recursive(true).mode(0o700).create(path);
            created.map_err(|error| failed("create", error.into()))?;
        }
        Err(_) => return Err(BackupError::NotFound(format!("there is no directory {path}"))),
    }
    let store = LocalFileSystem::new_with_prefix(path).map_err(|it| failed("open", it.into()))?;
    Ok(Box::new(store.with_fsync(true).with_automatic_cleanup(true)))
}
