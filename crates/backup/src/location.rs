//! A directory or a prefix in an S3 bucket. A file appears whole or not at all, and is durable by then.
//!
//! Not here: which files there are (`manifest`).

use std::collections::BTreeMap;
use std::os::unix::fs::DirBuilderExt as _;
use std::time::Duration;

use bytes::Bytes;
use futures::TryStreamExt as _;
use object_store::aws::{AmazonS3Builder, AmazonS3ConfigKey};
use object_store::local::LocalFileSystem;
use object_store::path::Path;
use object_store::prefix::PrefixStore;
use object_store::{ClientOptions, ObjectStore, ObjectStoreExt as _, RetryConfig};

use crate::BackupError;
use crate::manifest::Sha256;

/// How long one request to S3 may take, unless `AWS_TIMEOUT` says otherwise.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(300);
/// Retries of one request to S3.
const RETRIES_MAX: usize = 7;
/// Variables that together name a source of credentials.
const CREDENTIALS: [&[&str]; 4] = [
    &["AWS_ACCESS_KEY_ID", "AWS_SECRET_ACCESS_KEY"],
    &["AWS_WEB_IDENTITY_TOKEN_FILE", "AWS_ROLE_ARN"],
    &["AWS_CONTAINER_CREDENTIALS_RELATIVE_URI"],
    &["AWS_CONTAINER_CREDENTIALS_FULL_URI", "AWS_CONTAINER_AUTHORIZATION_TOKEN_FILE"],
];

/// Where backups are kept.
pub struct Location {
    name: String,
    store: Box<dyn ObjectStore>,
}

/// How a location is opened.
#[derive(Clone, Default)]
pub struct Access {
    /// Create the directory if there is none.
    pub creates: bool,
    /// The environment; its `AWS_*` variables configure S3.
    pub variables: BTreeMap<String, String>,
    /// Ask the EC2 instance metadata service for credentials if the variables name none.
    pub instance_credentials: bool,
}

impl Location {
    /// Opens a directory, or `s3://BUCKET/PREFIX`. Sends no request yet.
    ///
    /// # Errors
    /// If the text or the variables cannot be used, or the directory is not there.
    pub fn open(name: &str, access: &Access) -> Result<Self, BackupError> {
        let store = match name.split_once("://") {
            Some(("s3", rest)) => open_bucket(rest, access)?,
            None if !name.is_empty() => open_directory(name, access.creates)?,
            Some(_) | None => {
                return Err(invalid(format!("{name:?} is neither a path nor s3://BUCKET/PREFIX")));
            }
        };
        Ok(Self { name: name.to_owned(), store })
    }

    /// The location as it was given.
    pub fn name(&self) -> &str {
        &self.name
    }

    pub(crate) async fn write(&self, path: &str, content: Bytes) -> Result<(), BackupError> {
        let written = self.store.put(&Path::from(path), content.into()).await;
        written.map(drop).map_err(|error| self.failed("write", path, error))
    }

    /// A file's content, if it exists.
    pub(crate) async fn read(&self, path: &str) -> Result<Option<Bytes>, BackupError> {
        let read = async { self.store.get(&Path::from(path)).await?.bytes().await };
        self.found(path, read.await)
    }

    /// A file's content, which must have this size and this checksum.
    pub(crate) async fn read_checked(
        &self,
        path: &str,
        bytes: u64,
        sha256: Sha256,
    ) -> Result<Bytes, BackupError> {
        let file = self.found(path, self.store.get(&Path::from(path)).await)?;
        let file = file.ok_or_else(|| BackupError::damaged(path, "missing"))?;
        let found = file.meta.size;
        if found != bytes {
            let how = if found < bytes { "truncated" } else { "altered" };
            return Err(BackupError::damaged(path, format!("{how}: {found} bytes, not {bytes}")));
        }
        let content = file.bytes().await.map_err(|error| self.failed("read", path, error))?;
        if Sha256::of(&content) != sha256 {
            return Err(BackupError::damaged(path, "altered: its checksum does not match"));
        }
        Ok(content)
    }

    /// A file's size in bytes, if it exists.
    pub(crate) async fn size(&self, path: &str) -> Result<Option<u64>, BackupError> {
        self.found(path, self.store.head(&Path::from(path)).await.map(|meta| meta.size))
    }

    /// The paths and sizes of all files below a directory.
    pub(crate) async fn files(&self, path: &str) -> Result<BTreeMap<String, u64>, BackupError> {
        let files = self.store.list(Some(&Path::from(path)));
        let files = files.map_ok(|meta| (meta.location.to_string(), meta.size)).try_collect().await;
        files.map_err(|error| self.failed("list", path, error))
    }

    /// The names of the directories in a directory.
    pub(crate) async fn directories(&self, path: &str) -> Result<Vec<String>, BackupError> {
        let listed = self.store.list_with_delimiter(Some(&Path::from(path))).await;
        let paths = listed.map_err(|error| self.failed("list", path, error))?.common_prefixes;
        Ok(paths.iter().filter_map(Path::filename).map(str::to_owned).collect())
    }

    pub(crate) async fn remove(&self, path: &str) -> Result<(), BackupError> {
        let removed = self.store.delete(&Path::from(path)).await;
        removed.map_err(|error| self.failed("remove", path, error))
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
        let path = format!("{}/{path}", self.name.trim_end_matches('/'));
        // Each of its errors repeats the text of its cause, but for the innermost ones.
        let causes =
            std::iter::successors(Some(&error as &dyn std::error::Error), |it| it.source());
        let text = causes.map(ToString::to_string).fold(String::new(), |text, cause| {
            if text.contains(&cause) { text } else { format!("{text}: {cause}") }
        });
        BackupError::Storage { action, path, source: text.trim_start_matches(": ").into() }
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

fn open_bucket(address: &str, access: &Access) -> Result<Box<dyn ObjectStore>, BackupError> {
    let (bucket, prefix) = address.split_once('/').unwrap_or((address, ""));
    let is_plain = |it: char| it.is_ascii_alphanumeric() || "-._".contains(it);
    if bucket.is_empty() || !bucket.chars().all(is_plain) {
        return Err(invalid(format!("{bucket:?} is not the name of a bucket")));
    }
    let prefix = Path::parse(prefix).map_err(|error| invalid(error.to_string()))?;
    let variables = access.variables.iter().map(|(name, value)| (name.as_str(), value.as_str()));
    let variables: BTreeMap<&str, &str> =
        variables.filter(|(name, value)| name.starts_with("AWS_") && !value.is_empty()).collect();
    check_variables(&variables, access.instance_credentials)?;
    #[expect(
        deprecated,
        reason = "ring lacks post-quantum key exchange, but builds with a C compiler alone"
    )]
    let provider = rustls::crypto::ring::default_provider();
    // Fails only if one is installed already.
    drop(provider.install_default());
    let mut builder = AmazonS3Builder::new()
        .with_client_options(ClientOptions::new().with_timeout(REQUEST_TIMEOUT))
        .with_retry(RetryConfig { max_retries: RETRIES_MAX, ..RetryConfig::default() });
    for (name, value) in variables {
        if let Ok(key) = name.to_ascii_lowercase().parse::<AmazonS3ConfigKey>() {
            builder = builder.with_config(key, value);
        }
    }
    let store = builder.with_bucket_name(bucket).build();
    let store = store.map_err(|error| invalid(format!("cannot set up S3: {error}")))?;
    Ok(Box::new(PrefixStore::new(store, prefix)))
}

/// Refuses what would otherwise end in a request to an unexpected host, or in an obscure error.
fn check_variables(
    variables: &BTreeMap<&str, &str>,
    instance_credentials: bool,
) -> Result<(), BackupError> {
    let are_set = |names: &&[&str]| names.iter().all(|name| variables.contains_key(name));
    if !instance_credentials && !CREDENTIALS.iter().any(are_set) {
        return Err(invalid(
            "no S3 credentials: set AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY, or pass \
             --instance-credentials to use the role of this EC2 instance",
        ));
    }
    // These become parts of a header or a host name.
    for name in ["AWS_ACCESS_KEY_ID", "AWS_SESSION_TOKEN", "AWS_REGION", "AWS_DEFAULT_REGION"] {
        if variables.get(name).is_some_and(|it| !it.bytes().all(|byte| byte.is_ascii_graphic())) {
            return Err(invalid(format!("{name} holds a blank or a character that is not ASCII")));
        }
    }
    for name in ["AWS_ENDPOINT", "AWS_ENDPOINT_URL", "AWS_ENDPOINT_URL_S3"] {
        let Some(endpoint) = variables.get(name) else { continue };
        let url = reqwest::Url::parse(endpoint).ok().filter(|_| !endpoint.contains(' '));
        match url.as_ref().map(reqwest::Url::scheme) {
            Some("https") => {}
            Some("http") if variables.contains_key("AWS_ALLOW_HTTP") => {}
            Some("http") => {
                return Err(invalid(format!(
                    "{name} is not encrypted: set AWS_ALLOW_HTTP=true to use it all the same"
                )));
            }
            Some(_) | None => {
                return Err(invalid(format!("{name} must be like https://HOST:PORT")));
            }
        }
    }
    Ok(())
}
