//! Applies increments to their base, shard by shard, and gives the result the form of a full backup.
//!
//! The anchors of one shard are in memory at a time. Pages that changed go to a temporary file; feature maps
//! and all other pages stay where they are.

use std::collections::BTreeMap;

use anchorhold_client::{admin_v1, v1};
use anchorhold_model::{AccountNumber, AnchorId, Key, KeyRange};
use bytes::Bytes;
use futures::{StreamExt as _, TryStreamExt as _, stream};
use prost::Message as _;

use super::{Choice, Loaded, Point};
use crate::chain::{Head, Increment, Points};
use crate::location::Scratch;
use crate::manifest::{
    self, ACCOUNTS, Account, AnchorFile, Header, LeftOut, Manifest, Sha256, Shard,
};
use crate::verify::{PAGE_ANCHORS_MAX, read_page};
use crate::{Backup, BackupError, Event, Location, Observer};

/// Pages that are read ahead. Most pages of changes are small.
const READS_MAX: usize = 16;
/// Bytes of a written page, about.
const PAGE_BYTES_MAX: usize = 2 << 20;

/// One read of a range: of the base, or of an increment.
#[derive(Clone, Copy)]
struct Source<'a> {
    directory: &'a str,
    shard: &'a Shard,
    only_changes: bool,
}

struct Merger<'a> {
    location: &'a Location,
    /// The name of the resulting backup.
    name: &'a str,
    scratch: Scratch,
    /// The files of accounts that were read.
    records: BTreeMap<Sha256, Vec<admin_v1::BackupAccount>>,
    observer: Observer<'a>,
}

pub(super) async fn merge(
    location: &Location,
    loaded: &[Loaded<'_>],
    choice: &Choice,
    only_account: Option<&str>,
    observer: Observer<'_>,
) -> Result<Point, BackupError> {
    let lead = &loaded[choice.lead];
    let (name, scratch) = (&lead.chain.base.name, Scratch::new()?);
    let mut merger = Merger { location, name, scratch, records: BTreeMap::new(), observer };
    let mut chosen: Vec<_> = choice.accounts.iter().collect();
    chosen.sort_by_key(|(_, (_, points))| points.number);
    let (mut records, mut accounts) = (Vec::new(), Vec::new());
    observer(Event::Begin { what: "accounts merged", total: chosen.len() as u64 });
    for (name, (at, points)) in chosen {
        records.push(merger.record(&loaded[*at], points).await?);
        let shards = merger.shards(&loaded[*at], points).await?;
        accounts.push(Account { number: points.number, name: name.clone(), shards });
        (merger.observer)(Event::Advance(1));
    }
    let file = admin_v1::BackupAccounts { accounts: records }.encode_to_vec();
    merger.scratch.write(manifest::path(name, ACCOUNTS), &file)?;
    let is_lacking =
        |name: &&String| only_account.is_none() && !choice.accounts.contains_key(*name);
    let left_out = lead.head.behind.iter().filter(is_lacking).map(|account| {
        let known = lead.chain.base.manifest.left_out.iter().find(|it| it.account == *account);
        let reason = known.map_or("could not be read", |known| &known.reason).to_owned();
        LeftOut { account: account.clone(), reason }
    });
    let manifest = Manifest {
        header: Header { begin_time_ms: choice.period.begin_time_ms, ..lead.head.header.clone() },
        accounts_bytes: file.len() as u64,
        accounts_sha256: Sha256::of(&file),
        accounts,
        left_out: left_out.collect(),
    };
    Ok(Point {
        location: location.with_scratch(Some(merger.scratch)),
        backup: Backup { name: name.clone(), manifest },
        period: choice.period,
        accounts: choice.accounts.iter().map(|(name, it)| (name.clone(), it.1.newest)).collect(),
    })
}

impl Merger<'_> {
    /// An account with its keys, as of its point.
    async fn record(
        &mut self,
        Loaded { chain, increments, .. }: &Loaded<'_>,
        points: &Points,
    ) -> Result<admin_v1::BackupAccount, BackupError> {
        let changed = increments[..points.increment].iter().rev();
        let file = changed.filter_map(|increment| increment.accounts_file.clone()).next();
        let file = file.unwrap_or_else(|| Head::of(&chain.base.manifest).accounts_file);
        if !self.records.contains_key(&file.sha256) {
            self.records.insert(file.sha256, chain.read_accounts(self.location, &file).await?);
        }
        let mut records = self.records.get(&file.sha256).into_iter().flatten();
        let record = records.find(|record| record.number == points.number).cloned();
        record
            .ok_or_else(|| BackupError::damaged(&chain.accounts_path(&file), "it lacks an account"))
    }

    /// The shards that an account had at its point, with their anchors.
    async fn shards(
        &mut self,
        Loaded { chain, increments, .. }: &Loaded<'_>,
        points: &Points,
    ) -> Result<Vec<Shard>, BackupError> {
        let keys = KeyRange::of_account(AccountNumber(points.number));
        let increments: &[Increment] = &increments[..points.increment];
        let (of_base, of_chain) = (manifest::directory(&chain.base.name), chain.directory());
        let base = chain.base.manifest.accounts.iter().flat_map(|account| &account.shards);
        let base = base.map(|shard| Source { directory: &of_base, shard, only_changes: false });
        let later = increments.iter().flat_map(|increment| &increment.layers).map(|layer| Source {
            directory: &of_chain,
            shard: &layer.shard,
            only_changes: layer.only_changes,
        });
        let sources: Vec<_> =
            base.chain(later).filter(|it| keys.contains(it.shard.start.0)).collect();
        let mut shards = Vec::new();
        for shard in chain.positions_after(increments, keys).into_shards() {
            let files = self.files(shard.range(), &sources).await?;
            shards.push(Shard { files, ..shard });
        }
        Ok(shards)
    }

    /// The pages of a range after all reads of its account, which come oldest first.
    async fn files(
        &mut self,
        range: KeyRange,
        sources: &[Source<'_>],
    ) -> Result<Vec<AnchorFile>, BackupError> {
        let matters = |it: &&Source<'_>| {
            it.shard.range().overlaps(&range) && !(it.only_changes && it.shard.files.is_empty())
        };
        let sources: Vec<_> = sources.iter().filter(matters).collect();
        let replaces =
            |it: &&Source<'_>| !it.only_changes && it.shard.range().contains_range(&range);
        let sources = &sources[sources.iter().rposition(replaces).unwrap_or_default()..];
        if let [only] = sources
            && only.shard.range() == range
            && only.directory == manifest::directory(self.name)
        {
            return Ok(only.shard.files.clone());
        }
        // A source that replaces its range begins with a step that empties it.
        let steps = sources.iter().flat_map(|source| {
            let empties = (!source.only_changes).then_some((source, None));
            empties.into_iter().chain(source.shard.files.iter().map(move |it| (source, Some(it))))
        });
        let location = self.location;
        let steps = stream::iter(steps).map(|(source, file)| async move {
            let Some(file) = file else { return Ok((source, None)) };
            let path = file.path_in(source.directory);
            Ok::<_, BackupError>((source, Some((read_page(location, &path, file).await?, path))))
        });
        let (mut steps, mut anchors) = (steps.buffered(READS_MAX), BTreeMap::new());
        while let Some((source, page)) = steps.try_next().await? {
            match page {
                Some((page, path)) => apply(&mut anchors, range, page, &path)?,
                None => anchors.retain(|key, _| !source.shard.range().contains(*key)),
            }
        }
        self.write(anchors.into_values())
    }

    fn write(
        &mut self,
        anchors: impl Iterator<Item = v1::Anchor>,
    ) -> Result<Vec<AnchorFile>, BackupError> {
        let (mut anchors, mut files) = (anchors.peekable(), Vec::new());
        while anchors.peek().is_some() {
            let mut bytes = 0;
            let fits = || {
                let anchor = anchors.next_if(|_| bytes < PAGE_BYTES_MAX)?;
                bytes += anchor.encoded_len();
                Some(anchor)
            };
            let anchors = std::iter::from_fn(fits).take(PAGE_ANCHORS_MAX).collect();
            let page = admin_v1::BackupAnchors { anchors, deleted_keys: Bytes::new() };
            let content = page.encode_to_vec();
            let file = AnchorFile::of(&content, &page.anchors);
            self.scratch.write(file.path(self.name), &content)?;
            files.push(file);
        }
        Ok(files)
    }
}

/// Applies what a page says about a range.
fn apply(
    anchors: &mut BTreeMap<Key, v1::Anchor>,
    range: KeyRange,
    page: admin_v1::BackupAnchors,
    path: &str,
) -> Result<(), BackupError> {
    for key in page.deleted_keys.as_chunks().0 {
        anchors.remove(&Key(u128::from_be_bytes(*key)));
    }
    for anchor in page.anchors {
        let id: AnchorId = anchor.id.parse().map_err(|error| BackupError::damaged(path, error))?;
        if range.contains_id(id) {
            anchors.insert(id.key(), anchor);
        }
    }
    Ok(())
}
