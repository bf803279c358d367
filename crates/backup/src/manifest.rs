//! The stored format: which files a location holds, and what the manifest says about them.
//!
//! | path | content |
//! |---|---|
//! | `backups/NAME/manifest.json` | [`Manifest`], written last |
//! | `backups/NAME/accounts.pb` | `anchorhold.admin.v1.BackupAccounts` |
//! | `backups/NAME/anchors/SHA256.pb` | `anchorhold.admin.v1.BackupAnchors`: one page of a shard |
//! | `backups/NAME/unfinished.json` | [`Header`], until the manifest is written |
//! | `backups/NAME/progress/KEY.json` | a finished [`Shard`], until then |
//! | `maps/XX/SHA256` | the content of a feature map, shared by all backups |
//! | `retired/TIME/SHA256` | a feature map that no backup needed at that time |
//! | `damaged/SHA256` | a file that a prune found under `maps/` with other content |
//!
//! The module `chain` has the files that `follow` adds, and `latest` one that names the last point.
//!
//! A JSON file is `{"format": 3, "sha256": …, "content": …}`, with the checksum of the content's text.

use std::time::{Duration, UNIX_EPOCH};

use anchorhold_client::v1;
use anchorhold_model::{Key, KeyRange};
use anchorhold_proto::limits::BACKUP_FORMAT_3;
use anchorhold_proto::text::{array_from_hex, to_hex};
use bytes::Bytes;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use serde_json::value::RawValue;
use sha2::Digest as _;

use crate::{BackupError, Location};

/// The format that is written; all earlier ones are read too. Raise it when an older release would drop a part
/// of a backup, such as a new field of an anchor or an account.
pub const FORMAT: u64 = BACKUP_FORMAT_3 as u64;

pub(crate) const BACKUPS: &str = "backups";
pub(crate) const MAPS: &str = "maps";
pub(crate) const RETIRED: &str = "retired";
pub(crate) const DAMAGED: &str = "damaged";
/// Holds a JSON file for each backup that is being removed.
pub(crate) const PRUNING: &str = "pruning";
pub(crate) const MANIFEST: &str = "manifest.json";
pub(crate) const ACCOUNTS: &str = "accounts.pb";
pub(crate) const UNFINISHED: &str = "unfinished.json";
pub(crate) const PROGRESS: &str = "progress";

/// The reasons of an exempt [`LeftOut`], which must never change. A member of its own would give a manifest
/// another checksum than earlier releases compute.
pub(crate) const WITHOUT_PINNED: &str = "is pinned to another region (--without-pinned)";
pub(crate) const DELETED_MEANWHILE: &str = "was deleted meanwhile";

/// What is known of a backup from its beginning.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Header {
    /// The cluster that it was taken from.
    pub cluster_id: String,
    /// When it began, in milliseconds since the Unix epoch. It holds every write acknowledged before.
    pub begin_time_ms: u64,
    /// The one account that was asked for; `None` for the whole cluster.
    pub only_account: Option<String>,
}

/// What a finished backup holds.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Manifest {
    /// Its source and its beginning.
    pub header: Header,
    /// Size of the file of accounts.
    pub accounts_bytes: u64,
    /// Checksum of that file.
    pub accounts_sha256: Sha256,
    /// The accounts, by number.
    pub accounts: Vec<Account>,
    /// Accounts of the cluster that it does not hold.
    pub left_out: Vec<LeftOut>,
}

/// The anchors of one account.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Account {
    /// Its number.
    pub number: u32,
    /// Its name.
    pub name: String,
    /// In key order; they cover the account's keys.
    pub shards: Vec<Shard>,
}

/// An account that a backup of the whole cluster does not hold.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct LeftOut {
    /// Its name.
    pub account: String,
    /// Why, for people.
    pub reason: String,
}

/// A range of keys as one shard held it at one moment.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Shard {
    /// The shard's id.
    pub shard_id: u64,
    /// The first key.
    pub start: HexKey,
    /// The first key after the range; `None` after the last key of all.
    pub end: Option<HexKey>,
    /// The moment, in milliseconds since the Unix epoch.
    pub time_ms: u64,
    /// The shard's incarnation then.
    pub incarnation: u32,
    /// The shard's revision then.
    pub revision: u64,
    /// In key order.
    pub files: Vec<AnchorFile>,
}

/// A file of anchors.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct AnchorFile {
    /// Its checksum, which is its name.
    pub sha256: Sha256,
    /// Its size.
    pub bytes: u64,
    /// Anchors in it.
    pub anchors: u64,
    /// Those of them that have a feature map.
    pub feature_maps: u64,
    /// The sizes of their maps, added up.
    pub feature_map_bytes: u64,
}

/// A key, written as 32 hexadecimal digits.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct HexKey(pub Key);

/// A SHA-256, written as 64 hexadecimal digits.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct Sha256(pub [u8; 32]);

#[derive(Deserialize)]
struct Envelope<'a> {
    format: u64,
    sha256: Sha256,
    #[serde(borrow)]
    content: &'a RawValue,
}

impl Manifest {
    /// All files of anchors.
    pub fn files(&self) -> impl Iterator<Item = &AnchorFile> {
        self.accounts.iter().flat_map(Account::files)
    }
}

impl Account {
    /// Its files of anchors, in key order.
    pub fn files(&self) -> impl Iterator<Item = &AnchorFile> {
        self.shards.iter().flat_map(|shard| &shard.files)
    }
}

impl LeftOut {
    /// Whether the backup is a success without it.
    pub fn is_exempt(&self) -> bool {
        [WITHOUT_PINNED, DELETED_MEANWHILE].contains(&self.reason.as_str())
    }
}

impl Shard {
    /// Its keys.
    pub fn range(&self) -> KeyRange {
        KeyRange { start: self.start.0, end: self.end.map(|end| end.0) }
    }
}

impl AnchorFile {
    pub(crate) fn path(&self, backup: &str) -> String {
        self.path_in(&directory(backup))
    }

    pub(crate) fn path_in(&self, directory: &str) -> String {
        format!("{directory}/anchors/{}.pb", String::from(self.sha256))
    }

    /// Describes a page, given as bytes and decoded.
    pub(crate) fn of(content: &[u8], anchors: &[v1::Anchor]) -> Self {
        let maps = || anchors.iter().filter_map(|anchor| anchor.feature_map.as_ref());
        Self {
            sha256: Sha256::of(content),
            bytes: content.len() as u64,
            anchors: anchors.len() as u64,
            feature_maps: maps().count() as u64,
            feature_map_bytes: maps().map(|map| u64::from(map.size_bytes)).sum(),
        }
    }
}

impl Sha256 {
    pub(crate) fn of(content: &[u8]) -> Self {
        Self(sha2::Sha256::digest(content).into())
    }
}

/// The directory of a backup.
pub(crate) fn directory(backup: &str) -> String {
    format!("{BACKUPS}/{backup}")
}

/// The path of a file of a backup.
pub(crate) fn path(backup: &str, file: &str) -> String {
    format!("{BACKUPS}/{backup}/{file}")
}

/// The path of the feature map with this checksum.
pub(crate) fn map_path(sha256: Sha256) -> String {
    format!("{MAPS}/{:02x}/{}", sha256.0[0], String::from(sha256))
}

/// The path of a feature map that a prune has retired.
pub(crate) fn retired_path(batch: &str, sha256: Sha256) -> String {
    format!("{RETIRED}/{batch}/{}", String::from(sha256))
}

/// The path of a damaged feature map that a prune has set aside.
pub(crate) fn damaged_path(sha256: Sha256) -> String {
    format!("{DAMAGED}/{}", String::from(sha256))
}

/// The name of a backup, such as `20260301T020000.123Z-5f3a`. Names sort by time.
pub(crate) fn backup_name(begin_time_ms: u64, random: u16) -> String {
    let time = humantime::format_rfc3339_millis(UNIX_EPOCH + Duration::from_millis(begin_time_ms));
    format!("{}-{random:04x}", time.to_string().replace(['-', ':'], ""))
}

/// The time that a name of [`backup_name`] begins with; `None` for a backup that was renamed.
pub(crate) fn time_of(name: &str) -> Option<u64> {
    let part = |start: usize, end: usize| name.get(start..end);
    let (day, rest) = (format!("{}-{}-{}", part(0, 4)?, part(4, 6)?, part(6, 8)?), part(13, 20)?);
    let time = humantime::parse_rfc3339(&format!("{day}{}:{}:{rest}", part(8, 11)?, part(11, 13)?));
    let time_ms = time.ok()?.duration_since(UNIX_EPOCH).ok()?.as_millis().try_into().ok()?;
    // A name with more behind it was given by a user.
    (name.len() == backup_name(time_ms, 0).len()).then_some(time_ms)
}

/// Whether a backup has the name that it was given at its beginning.
pub(crate) fn is_dated(name: &str) -> bool {
    time_of(name).is_some()
}

/// The checksum that the JSON file of this content has.
pub(crate) fn checksum(content: &impl Serialize) -> Sha256 {
    // No type of this format fails to be encoded.
    Sha256::of(&serde_json::to_vec_pretty(content).unwrap_or_default())
}

/// Writes a JSON file with its format and its checksum.
pub(crate) async fn write_json(
    location: &Location,
    path: &str,
    content: &impl Serialize,
) -> Result<(), BackupError> {
    location.write(path, encode(path, content)?).await
}

/// As [`write_json`], unless the file exists. Returns whether it has this content now.
pub(crate) async fn write_new_json(
    location: &Location,
    path: &str,
    content: &impl Serialize,
) -> Result<bool, BackupError> {
    location.write_new(path, encode(path, content)?).await
}

fn encode(path: &str, content: &impl Serialize) -> Result<Bytes, BackupError> {
    let content = serde_json::to_string_pretty(content).map_err(|error| BackupError::Storage {
        action: "encode",
        path: path.to_owned(),
        source: error.into(),
    })?;
    let sha256 = String::from(Sha256::of(content.as_bytes()));
    let text =
        format!("{{\"format\": {FORMAT}, \"sha256\": \"{sha256}\", \"content\": {content}}}\n");
    Ok(Bytes::from(text))
}

/// Reads what [`write_json`] wrote; `None` if there is no such file.
pub(crate) async fn read_json<T: DeserializeOwned>(
    location: &Location,
    path: &str,
) -> Result<Option<T>, BackupError> {
    let Some(text) = location.read(path).await? else { return Ok(None) };
    let unreadable = |error: serde_json::Error| {
        let how = if error.is_eof() { "truncated" } else { "altered" };
        BackupError::damaged(path, format!("{how}: {error}"))
    };
    let Envelope { format, sha256, content } = serde_json::from_slice(&text).map_err(unreadable)?;
    if !(1..=FORMAT).contains(&format) {
        return Err(BackupError::UnknownFormat { path: path.to_owned(), found: format });
    }
    if Sha256::of(content.get().as_bytes()) != sha256 {
        return Err(BackupError::damaged(path, "altered: its checksum does not match"));
    }
    serde_json::from_str(content.get()).map(Some).map_err(unreadable)
}

fn from_hex<const N: usize>(text: &str) -> Result<[u8; N], &'static str> {
    array_from_hex(text).ok_or("not as many hexadecimal digits as needed")
}

impl From<Sha256> for String {
    fn from(sha256: Sha256) -> Self {
        to_hex(&sha256.0)
    }
}

impl TryFrom<String> for Sha256 {
    type Error = &'static str;

    fn try_from(text: String) -> Result<Self, Self::Error> {
        from_hex(&text).map(Self)
    }
}

impl From<HexKey> for String {
    fn from(key: HexKey) -> Self {
        to_hex(&key.0.to_bytes())
    }
}

impl TryFrom<String> for HexKey {
    type Error = &'static str;

    fn try_from(text: String) -> Result<Self, Self::Error> {
        from_hex(&text).map(|bytes| Self(Key(u128::from_be_bytes(bytes))))
    }
}
