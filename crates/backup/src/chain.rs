//! The stored format of continuous backups. A chain is a full backup, its base, and the increments on it.
//!
//! | path | content |
//! |---|---|
//! | `chains/BASE.json` | [`Head`]: written before the first increment, and again after each |
//! | `increments/BASE/NUMBER.json` | [`Increment`], counted from 1; written once, after its files |
//! | `increments/BASE/anchors/SHA256.pb` | `anchorhold.admin.v1.BackupAnchors` |
//! | `increments/BASE/accounts/SHA256.pb` | `anchorhold.admin.v1.BackupAccounts` |
//!
//! Invariants: an increment names the checksum of its parent, and the head that of the newest one, so the
//! loss of any of them shows. None of this is below `backups/`.
//!
//! Not here: finding the chains of a location (`inventory`), writing one (`follow`).

use std::collections::{BTreeMap, BTreeSet};

use anchorhold_client::admin_v1;
use anchorhold_model::{Key, KeyRange};
use futures::{StreamExt as _, stream};
use prost::Message as _;
use serde::{Deserialize, Serialize};

use crate::manifest::{self, ACCOUNTS, Header, Manifest, Sha256, Shard};
use crate::verify::Check;
use crate::{Backup, BackupError, Event, Location, Observer, Selection};

pub(crate) const HEADS: &str = "chains";
pub(crate) const INCREMENTS: &str = "increments";
/// Increments that are read at once.
const READS_MAX: usize = 32;

/// A full backup and what has been added to it.
#[derive(Clone, Debug)]
pub(crate) struct Chain {
    /// The name that the base had when it was first followed.
    pub(crate) name: String,
    pub(crate) base: Backup,
    /// As stored, which may be one increment behind; that of the base alone if it was never followed.
    pub(crate) head: Head,
}

/// When a restorable state was read, in milliseconds since the Unix epoch by the cluster's clocks.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Period {
    /// It holds every write that was acknowledged before this.
    pub begin_time_ms: u64,
    /// It holds no write that was sent after this.
    pub end_time_ms: u64,
}

/// The summary of a chain up to some increment.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Head {
    /// That of the base.
    pub(crate) header: Header,
    /// The checksum of the base's manifest.
    pub(crate) base: Sha256,
    pub(crate) increments: usize,
    /// The checksum of the last increment, or of the base's manifest.
    pub(crate) last: Sha256,
    /// That of the last increment, or of the base.
    pub(crate) period: Period,
    pub(crate) accounts_file: AccountsFile,
    /// Accounts that the cluster had then, and that were not read.
    pub(crate) behind: BTreeSet<String>,
    /// Those of them that need no point here. Increments do not record this; the last writer sets it.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub(crate) exempt: BTreeSet<String>,
    /// Every account that has a point in the chain, by name.
    pub(crate) accounts: BTreeMap<String, Points>,
}

/// The points of one account in one chain.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Points {
    pub(crate) number: u32,
    pub(crate) oldest: Period,
    pub(crate) newest: Period,
    /// The increment of the newest; 0 is the base.
    pub(crate) increment: usize,
    /// The increment since which the cluster lacks the account.
    pub(crate) deleted_in: Option<usize>,
}

/// A file of accounts.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct AccountsFile {
    pub(crate) bytes: u64,
    pub(crate) sha256: Sha256,
    /// The number of each account in it, by name.
    pub(crate) numbers: BTreeMap<String, u32>,
}

/// One round of `follow`: a new point of every account that is not behind.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Increment {
    /// The checksum of the increment before, or of the base's manifest.
    pub(crate) parent: Sha256,
    /// It ends no earlier than its parent.
    pub(crate) period: Period,
    /// Set if the accounts have changed.
    pub(crate) accounts_file: Option<AccountsFile>,
    /// Accounts that the cluster has, and that keep their earlier points.
    pub(crate) behind: BTreeSet<String>,
    /// The ranges that were read; all others had not changed.
    pub(crate) layers: Vec<Layer>,
}

/// One read of a range of keys.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Layer {
    pub(crate) shard: Shard,
    /// Whether its files hold changes and deletions. If not, they replace everything in the range.
    pub(crate) only_changes: bool,
}

/// The last read of each range, without its files. The ranges are disjoint.
#[derive(Clone, Debug, Default)]
pub(crate) struct Positions(BTreeMap<Key, Shard>);

impl Chain {
    /// A backup that has no increments yet.
    pub(crate) fn of(base: Backup) -> Self {
        Self { name: base.name.clone(), head: Head::of(&base.manifest), base }
    }

    /// Where the files of its increments are.
    pub(crate) fn directory(&self) -> String {
        directory(&self.name)
    }

    /// Its increments in order, up to the first whose period `is_wanted` refuses.
    pub(crate) async fn read(
        &self,
        location: &Location,
        is_wanted: impl Fn(Period) -> bool,
    ) -> Result<Vec<Increment>, BackupError> {
        let count = self.head.increments.max(last_number(location, &self.name).await?);
        let reads = stream::iter(1..=count).map(|number| async move {
            let path = increment_path(&self.name, number);
            (number, manifest::read_json::<Increment>(location, &path).await, path)
        });
        let mut reads = reads.buffered(READS_MAX);
        let (mut increments, mut last) = (Vec::new(), self.head.base);
        while let Some((number, read, path)) = reads.next().await {
            let increment = read?.ok_or_else(|| BackupError::damaged(&path, "missing"))?;
            if increment.parent != last {
                return Err(BackupError::damaged(&path, "altered: it follows another increment"));
            }
            last = manifest::checksum(&increment);
            if number == self.head.increments && last != self.head.last {
                return Err(BackupError::damaged(&path, "altered: the chain names another one"));
            }
            if !is_wanted(increment.period) {
                break;
            }
            increments.push(increment);
        }
        Ok(increments)
    }

    /// The head after these increments, which are the chain's first.
    pub(crate) fn head_after(&self, increments: &[Increment]) -> Head {
        let mut head = Head::of(&self.base.manifest);
        increments.iter().for_each(|increment| head.append(increment));
        head
    }

    /// The positions of the keys in a range after these increments, which are the chain's first.
    pub(crate) fn positions_after(&self, increments: &[Increment], keys: KeyRange) -> Positions {
        let base = self.base.manifest.accounts.iter().flat_map(|account| &account.shards);
        let later = increments.iter().flat_map(|it| &it.layers).map(|layer| &layer.shard);
        let mut positions = Positions::default();
        base.chain(later).filter(|it| keys.contains(it.start.0)).for_each(|it| positions.set(it));
        positions
    }

    pub(crate) fn accounts_path(&self, file: &AccountsFile) -> String {
        if file.sha256 == self.base.manifest.accounts_sha256 {
            return manifest::path(&self.base.name, ACCOUNTS);
        }
        format!("{}/accounts/{}.pb", self.directory(), String::from(file.sha256))
    }

    pub(crate) async fn read_accounts(
        &self,
        location: &Location,
        file: &AccountsFile,
    ) -> Result<Vec<admin_v1::BackupAccount>, BackupError> {
        let path = self.accounts_path(file);
        let content = location.read_checked(&path, file.bytes, file.sha256).await?;
        let accounts = admin_v1::BackupAccounts::decode(content);
        Ok(accounts.map_err(|error| BackupError::damaged(&path, error))?.accounts)
    }

    /// Reads every file of the base and of the increments, and returns how many increments there are.
    pub(crate) async fn verify(
        &self,
        location: &Location,
        observer: Observer<'_>,
    ) -> Result<usize, BackupError> {
        let accounts: Vec<_> = self.base.manifest.accounts.iter().collect();
        let mut check = Check::new(location, &self.base, &accounts, observer);
        self.run_check(&mut check, location, observer).await
    }

    /// As [`Self::verify`], but reads no feature map. Returns the maps with their sizes.
    pub(crate) async fn verify_pages(
        &self,
        location: &Location,
        observer: Observer<'_>,
    ) -> Result<BTreeMap<Sha256, u64>, BackupError> {
        let accounts: Vec<_> = self.base.manifest.accounts.iter().collect();
        let mut check = Check::new(location, &self.base, &accounts, observer);
        check.unread_maps = Some(BTreeMap::new());
        self.run_check(&mut check, location, observer).await?;
        Ok(check.unread_maps.unwrap_or_default())
    }

    async fn run_check(
        &self,
        check: &mut Check<'_>,
        location: &Location,
        observer: Observer<'_>,
    ) -> Result<usize, BackupError> {
        let all = Selection::default();
        check.note(crate::verify::read_accounts(location, &self.base).await)?;
        for account in &self.base.manifest.accounts {
            check.account(account, &all).await?;
        }
        let increments = check.note(self.read(location, |_| true).await)?.unwrap_or_default();
        for file in increments.iter().flat_map(|increment| &increment.accounts_file) {
            check.note(self.read_accounts(location, file).await)?;
        }
        let shards = increments.iter().flat_map(|it| &it.layers).map(|layer| &layer.shard);
        let total = shards.clone().flat_map(|shard| &shard.files).map(|file| file.anchors).sum();
        if 0 < total {
            observer(Event::Begin { what: "changes verified", total });
        }
        check.shards(&self.directory(), shards, &all).await?;
        check.finish().map(|()| increments.len())
    }
}

impl Head {
    pub(crate) fn of(manifest: &Manifest) -> Self {
        let begin_time_ms = manifest.header.begin_time_ms;
        let shards = manifest.accounts.iter().flat_map(|account| &account.shards);
        let period = Period::new(begin_time_ms, shards.map(|shard| shard.time_ms));
        let points = |number| Points {
            number,
            oldest: period,
            newest: period,
            increment: 0,
            deleted_in: None,
        };
        let numbers = manifest.accounts.iter().map(|it| (it.name.clone(), it.number));
        let exempt = manifest.left_out.iter().filter(|it| it.is_exempt());
        let (base, bytes) = (manifest::checksum(manifest), manifest.accounts_bytes);
        Self {
            header: manifest.header.clone(),
            base,
            increments: 0,
            last: base,
            period,
            behind: manifest.left_out.iter().map(|it| it.account.clone()).collect(),
            exempt: exempt.map(|it| it.account.clone()).collect(),
            accounts: numbers.clone().map(|(name, number)| (name, points(number))).collect(),
            accounts_file: AccountsFile {
                bytes,
                sha256: manifest.accounts_sha256,
                numbers: numbers.collect(),
            },
        }
    }

    pub(crate) fn append(&mut self, increment: &Increment) {
        let (count, period) = (self.increments + 1, increment.period);
        (self.increments, self.period, self.last) = (count, period, manifest::checksum(increment));
        self.behind.clone_from(&increment.behind);
        if let Some(file) = &increment.accounts_file {
            self.accounts_file = file.clone();
        }
        let numbers = &self.accounts_file.numbers;
        for (name, &number) in numbers.iter().filter(|(name, _)| !self.behind.contains(*name)) {
            let new = Points {
                number,
                oldest: period,
                newest: period,
                increment: count,
                deleted_in: None,
            };
            match self.accounts.get_mut(name) {
                Some(points) => *points = Points { oldest: points.oldest, ..new },
                None => drop(self.accounts.insert(name.clone(), new)),
            }
        }
        for (name, points) in &mut self.accounts {
            if !numbers.contains_key(name) && !self.behind.contains(name) {
                points.deleted_in.get_or_insert(count);
            }
        }
    }

    /// Whether the chain is of this cluster, and of this account or, with `None`, of all.
    pub(crate) fn has_scope(&self, cluster_id: &str, only_account: Option<&str>) -> bool {
        self.header.cluster_id == cluster_id && self.header.only_account.as_deref() == only_account
    }
}

impl Period {
    /// From a beginning to the last of some moments, which are rounded down to milliseconds.
    pub(crate) fn new(begin_time_ms: u64, moments_ms: impl Iterator<Item = u64>) -> Self {
        Self {
            begin_time_ms,
            end_time_ms: moments_ms.fold(begin_time_ms, u64::max).saturating_add(1),
        }
    }
}

impl Positions {
    /// Records a read. A range that it overlaps goes whole: a round reads all of it, or none.
    pub(crate) fn set(&mut self, shard: &Shard) {
        let range = shard.range();
        let first = self.containing(range.start).map_or(range.start, |it| it.start.0);
        let overlapped = self.0.range(first..).take_while(|(_, it)| it.range().overlaps(&range));
        for start in overlapped.map(|(start, _)| *start).collect::<Vec<_>>() {
            self.0.remove(&start);
        }
        self.0.insert(range.start, Shard { files: Vec::new(), ..*shard });
    }

    pub(crate) fn containing(&self, key: Key) -> Option<&Shard> {
        let (_, shard) = self.0.range(..=key).next_back()?;
        shard.range().contains(key).then_some(shard)
    }

    /// In key order.
    pub(crate) fn into_shards(self) -> impl Iterator<Item = Shard> {
        self.0.into_values()
    }
}

pub(crate) fn directory(chain: &str) -> String {
    format!("{INCREMENTS}/{chain}")
}

pub(crate) fn head_path(chain: &str) -> String {
    format!("{HEADS}/{chain}.json")
}

pub(crate) fn increment_path(chain: &str, number: usize) -> String {
    format!("{INCREMENTS}/{chain}/{number:08}.json")
}

/// The numbers of the increments that are stored.
pub(crate) async fn numbers(
    location: &Location,
    chain: &str,
) -> Result<BTreeSet<usize>, BackupError> {
    let names = location.json_names(&directory(chain)).await?;
    Ok(names.iter().filter_map(|name| name.parse().ok()).collect())
}

/// 0 if there is none.
pub(crate) async fn last_number(location: &Location, chain: &str) -> Result<usize, BackupError> {
    Ok(numbers(location, chain).await?.last().copied().unwrap_or_default())
}
