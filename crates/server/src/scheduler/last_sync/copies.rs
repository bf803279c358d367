//! Derives the last sync time of keys, accounts and regions from that of replicas. Pure.
//!
//! Replicas are judged by their own key ranges: the catalog's index may be ahead of them or behind.

use std::collections::BTreeMap;
use std::ops::Bound;

use anchorhold_model::catalog::{AccountRecord, CatalogState, ClassRecord};
use anchorhold_model::{Key, KeyRange, NodeId, ShardId, Timestamp};
use anchorhold_proto::admin_v1;
use anchorhold_proto::convert::time_to_wire;

use crate::protocol::ReplicaSync;

/// The last sync times of the replicas on some nodes.
pub(crate) struct Copies {
    by_replica: BTreeMap<(ShardId, NodeId), Timestamp>,
    /// The best time of the keys from each key to the next; `None` if no replica claims them.
    by_key: BTreeMap<Key, Option<Timestamp>>,
    clock_offset_ms_max: u64,
}

/// How far the copy of one or more accounts has come.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Summary {
    /// Shards of which some keys have no replica.
    pub(crate) shards_without_copy: u32,
    /// The time of the worst key; `None` if no key has a replica.
    pub(crate) time: Option<Timestamp>,
}

impl Copies {
    /// Combines the answers of nodes. Replicas of removed shards do not count.
    pub(crate) fn new(
        answers: Vec<(NodeId, Vec<ReplicaSync>)>,
        catalog: &CatalogState,
        clock_offset_ms_max: u64,
    ) -> Self {
        let replicas: Vec<(NodeId, ReplicaSync)> = answers
            .into_iter()
            .flat_map(|(node, replicas)| replicas.into_iter().map(move |one| (node, one)))
            .filter(|(_, one)| !catalog.removed_shards.contains(&one.shard))
            .collect();
        let ranged = || replicas.iter().map(|(_, one)| one).filter(|one| !one.range.is_empty());
        let bounds = ranged().flat_map(|one| [Some(one.range.start), one.range.end]).flatten();
        let mut by_key: BTreeMap<Key, Option<Timestamp>> = bounds.map(|key| (key, None)).collect();
        for one in ranged() {
            for (_, best) in by_key.range_mut((Bound::Included(one.range.start), end(one.range))) {
                *best = Some(one.time).max(*best);
            }
        }
        let by_replica = replicas.iter().map(|(node, one)| ((one.shard, *node), one.time));
        Self { by_replica: by_replica.collect(), by_key, clock_offset_ms_max }
    }

    /// Lowers the times of a range's keys to `time`. With `None` they have no copy.
    pub(crate) fn limit(&mut self, range: KeyRange, time: Option<Timestamp>) {
        for bound in [Some(range.start), range.end].into_iter().flatten() {
            let there = self.by_key.range(..=bound).next_back().and_then(|(_, time)| *time);
            self.by_key.insert(bound, there);
        }
        for (_, best) in self.by_key.range_mut((Bound::Included(range.start), end(range))) {
            *best = time.min(*best);
        }
    }

    /// The last sync time of one replica.
    pub(crate) fn replica_time(&self, shard: ShardId, node: NodeId) -> Option<Timestamp> {
        self.by_replica.get(&(shard, node)).copied()
    }

    /// The last sync time of the best catalog replica.
    pub(crate) fn catalog_time(&self) -> Option<Timestamp> {
        let all = (ShardId::CATALOG, NodeId(0))..=(ShardId::CATALOG, NodeId(u64::MAX));
        self.by_replica.range(all).map(|(_, time)| *time).max()
    }

    /// An account's row in the API.
    pub(crate) fn account(
        &self,
        catalog: &CatalogState,
        account: &AccountRecord,
    ) -> admin_v1::AccountSync {
        self.summary(catalog, [account]).to_wire(catalog, account)
    }

    /// How far the copy of these accounts has come.
    pub(crate) fn summary<'a>(
        &self,
        catalog: &CatalogState,
        accounts: impl IntoIterator<Item = &'a AccountRecord>,
    ) -> Summary {
        let (mut shards_without_copy, mut time, mut has_copy) = (0, None, false);
        for account in accounts {
            let shards = catalog.shards_of(account.account);
            let missing: u32 = shards.map(|shard| u32::from(!self.covers(shard.range))).sum();
            shards_without_copy += missing;
            // A shard that was never written has no shard time, but no write precedes the account.
            let created = self.before_first_write(account);
            let worst = self.times(KeyRange::of_account(account.account)).flatten().min();
            has_copy |= worst.is_some();
            // A shard without a copy lacks all of its writes.
            let own = if 0 < missing { Some(created) } else { worst.map(|time| time.max(created)) };
            time = own.into_iter().chain(time).min();
        }
        Summary { shards_without_copy, time: time.filter(|_| has_copy) }
    }

    /// Whether every key of a range that is not empty has a replica with a time.
    pub(crate) fn covers(&self, range: KeyRange) -> bool {
        self.times(range).all(|time| time.is_some())
    }

    /// The time of the worst key of a range that is not empty; `None` if some key has no replica.
    pub(crate) fn range_time(&self, range: KeyRange) -> Option<Timestamp> {
        self.times(range).min().flatten()
    }

    /// A time before which no write to an account was acknowledged.
    pub(crate) fn before_first_write(&self, account: &AccountRecord) -> Timestamp {
        Timestamp(account.create_time.0.saturating_sub(self.clock_offset_ms_max))
    }

    /// The times of the parts of a range that is not empty.
    fn times(&self, range: KeyRange) -> impl Iterator<Item = Option<Timestamp>> {
        let first = self.by_key.range(..=range.start).next_back().and_then(|(_, time)| *time);
        let rest = self.by_key.range((Bound::Excluded(range.start), end(range)));
        std::iter::once(first).chain(rest.map(|(_, time)| *time))
    }
}

impl Summary {
    /// The row of the account that this summarizes.
    pub(crate) fn to_wire(
        self,
        catalog: &CatalogState,
        account: &AccountRecord,
    ) -> admin_v1::AccountSync {
        let region = catalog.classes.get(&account.class).and_then(ClassRecord::region);
        admin_v1::AccountSync {
            account: account.account.0,
            name: account.name.clone(),
            region: region.unwrap_or_default().to_owned(),
            shards: u32::try_from(catalog.shards_of(account.account).count()).unwrap_or(u32::MAX),
            shards_without_copy: self.shards_without_copy,
            last_sync_time: self.time.map(time_to_wire),
        }
    }
}

fn end(range: KeyRange) -> Bound<Key> {
    range.end.map_or(Bound::Unbounded, Bound::Excluded)
}
