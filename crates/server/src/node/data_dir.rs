//! Who this node is, on disk, and the lock that keeps a second process out of its directory.
//!
//! The identity is one line of JSON and its checksum, replaced atomically: written beside, synced,
//! renamed, directory synced. A damaged one is an error, never a fresh start: a node that forgets
//! who it was could vote twice. The failover records are kept the same way: a node that forgets them
//! could serve again after its region was replaced.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io::{ErrorKind, Write};
use std::os::unix::fs::DirBuilderExt as _;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Weak};

use anchorhold_consensus::{FormatStore, Identity, StoredFormat};
use anchorhold_model::NodeId;
use anchorhold_model::catalog::Failover;
use anchorhold_storage::fs::RealLock;
use parking_lot::Mutex;
use sha2::{Digest, Sha256};

use crate::data_format;
use crate::error::{DataDirError, with_causes};
use crate::maintenance::alias_repair::RepairedUpTo;
use crate::maintenance::expiry::grace::ClockReadings;
use crate::token::key_store::StoredKeySet;

/// Creates a data directory that only its owner can enter. One that exists keeps its mode.
fn create(path: &Path) -> std::io::Result<()> {
    path.parent().map_or(Ok(()), fs::create_dir_all)?;
    fs::DirBuilder::new().recursive(true).mode(0o700).create(path)
}

/// A locked data directory.
#[derive(Debug)]
pub struct DataDir {
    path: PathBuf,
    /// Held until the process ends or this is dropped.
    lock: Mutex<RealLock>,
}

impl DataDir {
    /// Creates the directory if needed and locks it.
    ///
    /// # Errors
    /// [`DataDirError`] if another process holds it, a newer release has used it, or the disk fails.
    pub fn open(path: &Path) -> Result<Self, DataDirError> {
        let io = |source| DataDirError::Io { path: path.to_owned(), source };
        create(path).map_err(io)?;
        match RealLock::take(&path.join(LOCK_FILE)) {
            Ok(lock) => {
                data_format::check(path)?;
                Ok(Self { path: path.to_owned(), lock: lock.into() })
            }
            Err(error) if error.kind() == ErrorKind::WouldBlock => {
                Err(DataDirError::InUse { path: path.to_owned() })
            }
            Err(source) => Err(io(source)),
        }
    }

    /// Where the directory is.
    pub fn path(&self) -> &Path {
        &self.path
    }

    /// The node that the directory belongs to; `None` if it never belonged to a cluster.
    ///
    /// # Errors
    /// [`DataDirError::Damaged`] if the file is not what was written.
    pub fn identity(&self) -> Result<Option<Identity>, DataDirError> {
        self.read(IDENTITY_FILE)
    }

    /// Writes who this node is.
    ///
    /// # Errors
    /// [`DataDirError::Io`] if the disk fails; the old identity is then still there.
    pub fn set_identity(&self, identity: &Identity) -> Result<(), DataDirError> {
        self.write(IDENTITY_FILE, identity)
    }

    /// The directory's own random id, made at the first call from `fresh`. It survives a crash
    /// between asking for admission and being told the node id.
    ///
    /// # Errors
    /// [`DataDirError`] if it cannot be read or written.
    pub fn instance(&self, fresh: u128) -> Result<u128, DataDirError> {
        if let Some(instance) = self.read::<u128>(INSTANCE_FILE)? {
            return Ok(instance);
        }
        self.write(INSTANCE_FILE, &fresh)?;
        Ok(fresh)
    }

    /// Where the other nodes were last known to be. A hint only: one that cannot be read is none.
    pub fn peers(&self) -> Vec<(NodeId, String)> {
        self.read(PEERS_FILE)
            .unwrap_or_else(|error| {
                tracing::warn!(%error, "the addresses of the other nodes are forgotten");
                None
            })
            .unwrap_or_default()
    }

    /// Writes where the other nodes are.
    ///
    /// # Errors
    /// [`DataDirError::Io`] if the disk fails; the old addresses are then still there.
    pub fn set_peers(&self, peers: &[(NodeId, String)]) -> Result<(), DataDirError> {
        self.write(PEERS_FILE, &peers)
    }

    /// The address of the node of which this directory was refused as a copy.
    pub(super) fn original(&self) -> Result<Option<String>, DataDirError> {
        self.read(COPY_FILE)
    }

    pub(super) fn set_original(&self, address: &str) -> Result<(), DataDirError> {
        self.write(COPY_FILE, &address)
    }

    /// The region failovers that this node knows of; none if there is no such file.
    ///
    /// # Errors
    /// [`DataDirError::Damaged`] if the file is not what was written.
    pub fn failovers(&self) -> Result<Vec<Failover>, DataDirError> {
        Ok(self.read(FAILOVERS_FILE)?.unwrap_or_default())
    }

    /// Replaces the failover records.
    ///
    /// # Errors
    /// [`DataDirError::Io`] if the disk fails; the old records are then still there.
    pub fn set_failovers(&self, failovers: &[Failover]) -> Result<(), DataDirError> {
        self.write(FAILOVERS_FILE, &failovers)
    }

    /// Asks the node on a directory to create a cluster; it may be running. Returns `false`, and changes
    /// nothing, if the directory belongs to a cluster.
    ///
    /// # Errors
    /// [`DataDirError`] if a newer release has used the directory, or the disk fails.
    pub fn request_init(path: &Path, cluster: &str) -> Result<bool, DataDirError> {
        let io = |source| DataDirError::Io { path: path.to_owned(), source };
        if path.join(IDENTITY_FILE).try_exists().map_err(io)? {
            return Ok(false);
        }
        create(path).map_err(io)?;
        data_format::check(path)?;
        write(path, INIT_FILE, &cluster).map(|()| true)
    }

    /// The name of the cluster that [`Self::request_init`] has asked for.
    pub(super) fn init_request(&self) -> Result<Option<String>, DataDirError> {
        self.read(INIT_FILE)
    }

    /// Removes that request, if there is one.
    pub(super) fn clear_init_request(&self) -> Result<(), DataDirError> {
        let path = self.path.join(INIT_FILE);
        match fs::remove_file(&path) {
            Err(error) if error.kind() == ErrorKind::NotFound => Ok(()),
            removed => removed
                .and_then(|()| File::open(&self.path)?.sync_all())
                .map_err(|source| DataDirError::Io { path, source }),
        }
    }

    /// Whose aliases this node has repaired. If that cannot be read, it repairs them again.
    pub(super) fn repaired_aliases(&self) -> RepairedUpTo {
        self.read(ALIASES_FILE).ok().flatten().unwrap_or_default()
    }

    pub(super) fn set_repaired_aliases(&self, done: &RepairedUpTo) -> Result<(), DataDirError> {
        self.write(ALIASES_FILE, done)
    }

    /// If they cannot be read, the grace of expired anchors begins again.
    pub(super) fn clock_readings(&self) -> ClockReadings {
        self.read(CLOCK_FILE).ok().flatten().unwrap_or_default()
    }

    pub(super) fn set_clock_readings(&self, readings: &ClockReadings) -> Result<(), DataDirError> {
        self.write(CLOCK_FILE, readings)
    }

    /// If they cannot be read, the node has only the keys that it can fetch.
    pub(super) fn issuer_keys(&self) -> Vec<Arc<StoredKeySet>> {
        self.read(ISSUER_KEYS_FILE).ok().flatten().unwrap_or_default()
    }

    /// If the write fails, as on a full disk, the old file is removed: it may hold a withdrawn key.
    pub(super) fn set_issuer_keys(&self, sets: &[Arc<StoredKeySet>]) -> Result<(), DataDirError> {
        self.write(ISSUER_KEYS_FILE, &sets).inspect_err(|_| {
            let removed = fs::remove_file(self.path.join(ISSUER_KEYS_FILE));
            drop(removed.and_then(|()| File::open(&self.path)?.sync_all()));
        })
    }

    /// The format stamp, and the store for a higher one.
    pub(super) fn format(self: &Arc<Self>) -> Result<StoredFormat, DataDirError> {
        let store = Arc::new(StampFile(Arc::downgrade(self)));
        Ok(StoredFormat { version: data_format::stamp(&self.path)?, store })
    }

    /// Writes the files that a start needs again, if somebody has removed them. `contents` holds what
    /// each had at the last call.
    pub(super) fn restore_files(
        &self,
        contents: &mut BTreeMap<&'static str, Vec<u8>>,
    ) -> Result<(), DataDirError> {
        let stamp = data_format::STAMP_FILE;
        for name in [IDENTITY_FILE, stamp, FAILOVERS_FILE, INSTANCE_FILE, PEERS_FILE] {
            let path = self.path.join(name);
            let restored = match (fs::read(&path), contents.get(name)) {
                (Ok(content), _) => {
                    contents.insert(name, content);
                    Ok(())
                }
                (Err(error), Some(content)) if error.kind() == ErrorKind::NotFound => {
                    create_file(&self.path, name, content)
                }
                (Err(_), _) => Ok(()),
            };
            restored.map_err(|source| DataDirError::Io { path, source })?;
        }
        let path = self.path.join(LOCK_FILE);
        if !path.exists() {
            let lock = RealLock::take(&path).map_err(|source| DataDirError::Io { path, source })?;
            *self.lock.lock() = lock;
        }
        Ok(())
    }

    fn read<T: serde::de::DeserializeOwned>(&self, name: &str) -> Result<Option<T>, DataDirError> {
        let path = self.path.join(name);
        let text = match fs::read_to_string(&path) {
            Ok(text) => text,
            Err(error) if error.kind() == ErrorKind::NotFound => return Ok(None),
            Err(source) => return Err(DataDirError::Io { path, source }),
        };
        let damaged = |reason: &str| DataDirError::Damaged {
            path: self.path.join(name),
            reason: reason.to_owned(),
        };
        let (content, sum) =
            text.trim_end().rsplit_once('\n').ok_or_else(|| damaged("it is cut off"))?;
        if checksum(content) != sum {
            return Err(damaged("its checksum is wrong"));
        }
        let value = serde_json::from_str(content).map_err(|error| damaged(&error.to_string()))?;
        Ok(Some(value))
    }

    fn write<T: serde::Serialize>(&self, name: &str, value: &T) -> Result<(), DataDirError> {
        write(&self.path, name, value)
    }
}

fn write<T: serde::Serialize>(directory: &Path, name: &str, value: &T) -> Result<(), DataDirError> {
    let path = directory.join(name);
    let io = |source| DataDirError::Io { path: path.clone(), source };
    let content = serde_json::to_string(value).map_err(|error| io(error.into()))?;
    let beside = directory.join(format!("{name}.new"));
    let mut file = File::create(&beside).map_err(io)?;
    file.write_all(format!("{content}\n{}\n", checksum(&content)).as_bytes()).map_err(io)?;
    file.sync_all().map_err(io)?;
    fs::rename(&beside, &path).map_err(io)?;
    File::open(directory).and_then(|directory| directory.sync_all()).map_err(io)
}

/// Creates a file atomically and durably, unless a newer one has appeared meanwhile.
fn create_file(directory: &Path, name: &str, content: &[u8]) -> std::io::Result<()> {
    let beside = directory.join(format!("{name}.restored"));
    let mut file = File::create(&beside)?;
    file.write_all(content)?;
    file.sync_all()?;
    let linked = fs::hard_link(&beside, directory.join(name));
    fs::remove_file(&beside)?;
    match linked {
        Err(error) if error.kind() == ErrorKind::AlreadyExists => return Ok(()),
        linked => linked?,
    }
    tracing::error!(
        file = name,
        "somebody has removed a file of the data directory; wrote it again"
    );
    File::open(directory)?.sync_all()
}

/// Does not keep the directory locked: the host may outlive its node.
struct StampFile(Weak<DataDir>);

impl FormatStore for StampFile {
    fn save(&self, version: u32) -> Result<(), String> {
        let data_dir = self.0.upgrade().ok_or("the node has stopped")?;
        data_format::write(&data_dir.path, version).map_err(|error| with_causes(&error))
    }
}

const LOCK_FILE: &str = "LOCK";
const IDENTITY_FILE: &str = "identity";
const INSTANCE_FILE: &str = "instance";
const FAILOVERS_FILE: &str = "failovers";
const PEERS_FILE: &str = "peers";
pub(super) const COPY_FILE: &str = "refused-copy";
const CLOCK_FILE: &str = "clock-readings";
const ALIASES_FILE: &str = "repaired-aliases";
const ISSUER_KEYS_FILE: &str = "issuer-keys";
const INIT_FILE: &str = "bootstrap";

fn checksum(content: &str) -> String {
    let digest: [u8; 32] = Sha256::digest(content.as_bytes()).into();
    crate::auth::to_hex(&digest)
}

#[cfg(test)]
mod tests {
    use anchorhold_model::NodeId;

    use super::*;

    fn identity() -> Identity {
        Identity { cluster_id: u128::MAX - 7, cluster_epoch: 1, node_id: NodeId(3), instance: 9 }
    }

    #[test]
    fn an_identity_survives_a_restart() {
        let dir = tempfile::tempdir().unwrap();
        let data = DataDir::open(dir.path()).unwrap();
        assert!(data.identity().unwrap().is_none());
        data.set_identity(&identity()).unwrap();
        drop(data);
        let data = DataDir::open(dir.path()).unwrap();
        assert_eq!(data.identity().unwrap(), Some(identity()));
    }

    #[test]
    fn failover_records_keep_their_format_and_damage_is_an_error() {
        let dir = tempfile::tempdir().unwrap();
        let data = DataDir::open(dir.path()).unwrap();
        assert_eq!(data.failovers().unwrap(), []);
        let records = [Failover {
            epoch: 2,
            region: "north".to_owned(),
            without: [NodeId(5)].into(),
            last_sync_time: anchorhold_model::Timestamp(7),
        }];
        data.set_failovers(&records).unwrap();
        assert_eq!(data.failovers().unwrap(), records);
        let path = dir.path().join("failovers");
        let whole = fs::read_to_string(&path).unwrap();
        let json = r#"[{"epoch":2,"region":"north","without":[5],"last_sync_time":7}]"#;
        assert_eq!(whole.lines().next(), Some(json));
        for damaged in [whole.replace("north", "south"), String::new()] {
            fs::write(&path, damaged).unwrap();
            assert!(matches!(data.failovers(), Err(DataDirError::Damaged { .. })));
        }
    }

    #[test]
    fn issuer_keys_that_cannot_be_replaced_are_removed() {
        let dir = tempfile::tempdir().unwrap();
        let data = DataDir::open(dir.path()).unwrap();
        let json = r#"[{"url":"u","audience":"a","jwks_url":null,"ca_pem":null,"document":{},"fetch_time":1}]"#;
        let sets: Vec<Arc<StoredKeySet>> = serde_json::from_str(json).unwrap();
        data.set_issuer_keys(&sets).unwrap();
        assert_eq!(data.issuer_keys().len(), 1);
        fs::create_dir(dir.path().join("issuer-keys.new")).unwrap();
        assert!(data.set_issuer_keys(&sets).is_err());
        assert!(data.issuer_keys().is_empty());
    }

    #[test]
    fn a_removed_identity_and_lock_are_restored_and_a_failure_is_reported() {
        let dir = tempfile::tempdir().unwrap();
        let (data, mut contents) = (DataDir::open(dir.path()).unwrap(), BTreeMap::new());
        data.set_identity(&identity()).unwrap();
        data.restore_files(&mut contents).unwrap();
        ["identity", "LOCK"].iter().for_each(|it| fs::remove_file(dir.path().join(it)).unwrap());
        fs::create_dir(dir.path().join("identity.restored")).unwrap();
        assert!(data.restore_files(&mut contents).is_err());
        fs::remove_dir(dir.path().join("identity.restored")).unwrap();
        data.restore_files(&mut contents).unwrap();
        assert_eq!(data.identity().unwrap(), Some(identity()));
        assert!(matches!(DataDir::open(dir.path()), Err(DataDirError::InUse { .. })));
    }

    #[test]
    fn an_instance_is_made_once() {
        let dir = tempfile::tempdir().unwrap();
        let data = DataDir::open(dir.path()).unwrap();
        assert_eq!(data.instance(5).unwrap(), 5);
        assert_eq!(data.instance(6).unwrap(), 5);
    }

    #[test]
    fn a_second_process_is_kept_out() {
        let dir = tempfile::tempdir().unwrap();
        let _data = DataDir::open(dir.path()).unwrap();
        assert!(matches!(DataDir::open(dir.path()), Err(DataDirError::InUse { .. })));
    }

    #[test]
    fn a_damaged_identity_is_an_error_and_no_fresh_start() {
        let dir = tempfile::tempdir().unwrap();
        let data = DataDir::open(dir.path()).unwrap();
        data.set_identity(&identity()).unwrap();
        let path = dir.path().join("identity");
        let whole = fs::read_to_string(&path).unwrap();
        for damaged in [whole.replace('3', "4"), whole[..whole.len() / 2].to_owned(), String::new()]
        {
            fs::write(&path, damaged).unwrap();
            assert!(matches!(data.identity(), Err(DataDirError::Damaged { .. })));
        }
    }
}
