use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use super::{
    AccountAccess, AccountRecord, CatalogChange, CatalogOperation, ClassRecord, ClusterRecord,
    Counters, DEFAULT_CLASS, DEFAULT_CLASS_NAME, DeletedAccount, Issuer, NamedKey, NodeRecord,
    OperatorRecord, QuotaRecord, RegionRecord, SchedulerRecord, ZoneRecord,
};
use crate::row::{DecodeError, Row};
use crate::{
    AccountNumber, ClassId, Key, KeyRange, NodeId, RequestId, ShardDescriptor, ShardId, Timestamp,
};

/// Everything that the catalog knows. Changed by [`CatalogState::absorb`] alone.
///
/// Maps that may be large are shared with clones of the state: a change copies only those that it is about.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct CatalogState {
    /// The cluster; `None` before it is bootstrapped.
    pub cluster: Option<ClusterRecord>,
    /// What is counted.
    pub counters: Counters,
    /// Regions, by name.
    pub regions: BTreeMap<String, RegionRecord>,
    /// Zones, by region and name.
    pub zones: BTreeMap<(String, String), ZoneRecord>,
    /// Nodes, removed ones included.
    pub nodes: BTreeMap<NodeId, NodeRecord>,
    /// When nodes became suspect last, in catalog time.
    pub suspect_since: BTreeMap<NodeId, Timestamp>,
    /// Placement classes.
    pub classes: BTreeMap<ClassId, ClassRecord>,
    /// Accounts.
    pub accounts: Arc<BTreeMap<AccountNumber, AccountRecord>>,
    /// Named keys, token keys and issuers of the accounts that have any.
    pub access: Arc<BTreeMap<AccountNumber, AccountAccess>>,
    /// Quotas of the accounts that have one.
    pub quotas: Arc<BTreeMap<AccountNumber, QuotaRecord>>,
    /// When the blocks of subjects end.
    pub blocks: Arc<BTreeMap<(AccountNumber, super::SubjectHash), Timestamp>>,
    /// The subjects that were erased.
    pub erasures: Arc<BTreeMap<(AccountNumber, super::SubjectHash), super::Erasure>>,
    /// Tombstones of deleted accounts.
    pub deleted_accounts: Arc<BTreeMap<AccountNumber, DeletedAccount>>,
    /// Shards.
    pub shards: Arc<BTreeMap<ShardId, ShardDescriptor>>,
    /// Shards that are no more: their replicas are to be removed.
    pub removed_shards: Arc<BTreeSet<ShardId>>,
    /// Those of them that became part of another shard, and of which.
    pub merged_shards: Arc<BTreeMap<ShardId, ShardId>>,
    /// Shards that the scheduler has split off, and may merge again. Some may be gone.
    pub mergeable_shards: Arc<BTreeSet<ShardId>>,
    /// Requests whose outcome is kept.
    pub operations: Arc<BTreeMap<RequestId, CatalogOperation>>,
    /// Operators under way.
    pub operators: BTreeMap<ShardId, OperatorRecord>,
    /// What is planned by itself.
    pub scheduler: SchedulerRecord,
    /// Shards that own keys, by first key.
    shards_by_start: Arc<BTreeSet<(Key, ShardId)>>,
    accounts_by_name: Arc<BTreeMap<String, AccountNumber>>,
    accounts_by_key_id: Arc<BTreeMap<String, AccountNumber>>,
    /// By issuer URL, then by audience.
    accounts_by_issuer: Arc<BTreeMap<String, BTreeMap<String, AccountNumber>>>,
    nodes_by_instance: BTreeMap<u128, NodeId>,
}

impl CatalogState {
    /// The state that stored rows make, in whatever order they come.
    ///
    /// # Errors
    /// [`DecodeError`] if a row is not what was written.
    pub fn from_rows(
        rows: impl IntoIterator<Item = (Vec<u8>, Vec<u8>)>,
    ) -> Result<Self, DecodeError> {
        let mut state = Self::default();
        for (key, value) in rows {
            state.absorb(&CatalogChange::from_row(&key, &value)?);
        }
        Ok(state)
    }

    /// All rows that make this state, in key order.
    pub fn rows(&self) -> impl Iterator<Item = Row> {
        use CatalogChange as Change;
        let shards = self.shards.values().cloned().map(Change::Shard);
        let removed = self.removed_shards.iter().map(|id| match self.merged_shards.get(id) {
            Some(target) => Change::ShardMerged(*id, *target),
            None => Change::ShardRemoved(*id),
        });
        let mut shards: Vec<Row> = shards.chain(removed).map(|change| change.row()).collect();
        shards.sort();
        let head = self.cluster.iter().cloned().map(Change::Cluster);
        let head = head.chain([Change::Counters(self.counters)]);
        let head = head.chain(self.regions.values().cloned().map(Change::Region));
        let head = head.chain(self.zones.values().cloned().map(Change::Zone));
        let head = head.chain(self.nodes.values().cloned().map(Change::Node));
        let head = head.chain(self.classes.values().cloned().map(Change::Class));
        let head = head.chain(self.accounts.values().cloned().map(Change::Account));
        let tail = self.operations.values().cloned().map(Change::Operation);
        let tail = tail.chain(self.operators.values().cloned().map(Change::Operator));
        let scheduler = Some(self.scheduler).filter(|one| *one != SchedulerRecord::default());
        let tail = tail.chain(scheduler.map(Change::Scheduler));
        let suspects = self.suspect_since.iter();
        let tail = tail.chain(suspects.map(|(id, since)| Change::NodeSuspect(*id, *since)));
        let tail = tail.chain(self.access.values().cloned().map(Change::Access));
        let tail = tail.chain(self.deleted_accounts.values().cloned().map(Change::AccountDeleted));
        let tail = tail.chain(self.quotas.values().copied().map(Change::Quota));
        let blocks = self.blocks.iter();
        let tail =
            tail.chain(blocks.map(|((of, subject), end)| Change::Block(*of, *subject, Some(*end))));
        let erasures = self.erasures.iter();
        let tail = tail
            .chain(erasures.map(|((of, subject), it)| Change::Erasure(*of, *subject, Some(*it))));
        let tail = tail.chain(self.mergeable_shards.iter().map(|id| Change::Mergeable(*id, true)));
        head.map(|change| change.row()).chain(shards).chain(tail.map(|change| change.row()))
    }

    /// Makes one change.
    pub fn absorb(&mut self, change: &CatalogChange) {
        match change {
            CatalogChange::Cluster(cluster) => self.cluster = Some(cluster.clone()),
            CatalogChange::Counters(counters) => self.counters = *counters,
            CatalogChange::Region(region) => {
                self.regions.insert(region.name.clone(), region.clone());
            }
            CatalogChange::Zone(zone) => {
                self.zones.insert((zone.region.clone(), zone.name.clone()), zone.clone());
            }
            CatalogChange::Node(node) => {
                self.nodes_by_instance.insert(node.instance, node.node_id);
                self.nodes.insert(node.node_id, node.clone());
            }
            CatalogChange::Class(class) => {
                self.classes.insert(class.class_id, class.clone());
            }
            CatalogChange::Account(account) => self.absorb_account(account),
            CatalogChange::Access(access) => self.absorb_access(access),
            CatalogChange::Quota(record) if record.quota.is_empty() => {
                Arc::make_mut(&mut self.quotas).remove(&record.account);
            }
            CatalogChange::Quota(record) => {
                Arc::make_mut(&mut self.quotas).insert(record.account, *record);
            }
            CatalogChange::Block(account, subject, end) => {
                set_or_remove(&mut self.blocks, (*account, *subject), *end);
            }
            CatalogChange::Erasure(account, subject, erasure) => {
                set_or_remove(&mut self.erasures, (*account, *subject), *erasure);
            }
            CatalogChange::AccountRemoved(account) => self.forget_account(*account),
            CatalogChange::AccountDeleted(deleted) => {
                Arc::make_mut(&mut self.deleted_accounts).insert(deleted.account, deleted.clone());
            }
            CatalogChange::Shard(shard) => self.absorb_shard(shard),
            CatalogChange::ShardRemoved(shard_id) => {
                self.forget_shard(*shard_id);
                Arc::make_mut(&mut self.removed_shards).insert(*shard_id);
            }
            CatalogChange::ShardMerged(shard_id, target) => {
                self.forget_shard(*shard_id);
                Arc::make_mut(&mut self.removed_shards).insert(*shard_id);
                Arc::make_mut(&mut self.merged_shards).insert(*shard_id, *target);
            }
            CatalogChange::Mergeable(shard_id, is_set) => self.set_mergeable(*shard_id, *is_set),
            CatalogChange::Operation(operation) => {
                let operations = Arc::make_mut(&mut self.operations);
                operations.insert(operation.request_id, operation.clone());
            }
            CatalogChange::OperationForgotten(request_id) => {
                Arc::make_mut(&mut self.operations).remove(request_id);
            }
            CatalogChange::Operator(record) => {
                self.operators.insert(record.operator.shard_id, record.clone());
            }
            CatalogChange::OperatorFinished(shard_id) => {
                self.operators.remove(shard_id);
            }
            CatalogChange::Scheduler(scheduler) => self.scheduler = *scheduler,
            CatalogChange::NodeSuspect(node_id, since) => {
                self.suspect_since.insert(*node_id, *since);
            }
        }
    }

    fn absorb_account(&mut self, account: &AccountRecord) {
        self.forget_account(account.account);
        let by_name = Arc::make_mut(&mut self.accounts_by_name);
        let by_key_id = Arc::make_mut(&mut self.accounts_by_key_id);
        Arc::make_mut(&mut self.accounts).insert(account.account, account.clone());
        by_name.insert(account.name.clone(), account.account);
        for key in &account.keys {
            by_key_id.insert(key.key_id.clone(), account.account);
        }
    }

    fn absorb_access(&mut self, access: &AccountAccess) {
        let rows = Arc::make_mut(&mut self.access);
        let by_key_id = Arc::make_mut(&mut self.accounts_by_key_id);
        let by_issuer = Arc::make_mut(&mut self.accounts_by_issuer);
        if let Some(old) = rows.remove(&access.account) {
            for named in &old.named_keys {
                by_key_id.remove(&named.key.key_id);
            }
            for Issuer { url, audience, .. } in &old.issuers {
                by_issuer.get_mut(url).and_then(|audiences| audiences.remove(audience));
            }
            by_issuer.retain(|_, audiences| !audiences.is_empty());
        }
        for named in &access.named_keys {
            by_key_id.insert(named.key.key_id.clone(), access.account);
        }
        for Issuer { url, audience, .. } in &access.issuers {
            by_issuer.entry(url.clone()).or_default().insert(audience.clone(), access.account);
        }
        if !access.is_empty() {
            rows.insert(access.account, access.clone());
        }
    }

    fn forget_account(&mut self, account: AccountNumber) {
        let Some(old) = Arc::make_mut(&mut self.accounts).remove(&account) else { return };
        Arc::make_mut(&mut self.accounts_by_name).remove(&old.name);
        for key in &old.keys {
            Arc::make_mut(&mut self.accounts_by_key_id).remove(&key.key_id);
        }
    }

    fn absorb_shard(&mut self, shard: &ShardDescriptor) {
        let old = Arc::make_mut(&mut self.shards).insert(shard.shard_id, shard.clone());
        if old.as_ref().is_some_and(|old| old.range == shard.range) {
            return; // Only its members have changed, as nearly always.
        }
        let by_start = Arc::make_mut(&mut self.shards_by_start);
        if let Some(old) = old {
            by_start.remove(&(old.range.start, shard.shard_id));
        }
        if !shard.range.is_empty() {
            by_start.insert((shard.range.start, shard.shard_id));
        }
    }

    fn set_mergeable(&mut self, shard_id: ShardId, is_mergeable: bool) {
        let shards = Arc::make_mut(&mut self.mergeable_shards);
        if is_mergeable {
            shards.insert(shard_id);
        } else {
            shards.remove(&shard_id);
        }
    }

    fn forget_shard(&mut self, shard_id: ShardId) {
        if let Some(old) = Arc::make_mut(&mut self.shards).remove(&shard_id) {
            Arc::make_mut(&mut self.shards_by_start).remove(&(old.range.start, shard_id));
        }
    }

    /// The shards that own some key of a range, in key order.
    pub fn shards_overlapping(&self, range: KeyRange) -> impl Iterator<Item = &ShardDescriptor> {
        // Shards do not overlap each other, but for the moment in which a split has been reported
        // by one side only: of those that start before the range, the last one counts.
        let before = (range.start, ShardId(u64::MAX));
        let first = self.shards_by_start.range(..=before).next_back().copied();
        let from = first.unwrap_or((range.start, ShardId(0)));
        self.shards_by_start
            .range(from..)
            .take_while(move |(start, _)| range.end.is_none_or(|end| *start < end))
            .filter_map(|(_, shard_id)| self.shards.get(shard_id))
            .filter(move |shard| shard.range.overlaps(&range))
    }

    /// The shard that owns a key.
    pub fn shard_of(&self, key: Key) -> Option<&ShardDescriptor> {
        let (_, shard_id) = self.shards_by_start.range(..=(key, ShardId(u64::MAX))).next_back()?;
        self.shards.get(shard_id).filter(|shard| shard.range.contains(key))
    }

    /// Whether a shard became part of another one, or of one that became part of it, and so on.
    pub fn is_part_of(&self, shard_id: ShardId, whole: ShardId) -> bool {
        let mut part = shard_id;
        while let Some(target) = self.merged_shards.get(&part) {
            if *target == whole {
                return true;
            }
            part = *target;
        }
        false
    }

    /// The shards of an account, in key order.
    pub fn shards_of(&self, account: AccountNumber) -> impl Iterator<Item = &ShardDescriptor> {
        self.shards_overlapping(KeyRange::of_account(account))
    }

    /// The account with a name.
    pub fn account_by_name(&self, name: &str) -> Option<&AccountRecord> {
        self.accounts_by_name.get(name).and_then(|account| self.accounts.get(account))
    }

    /// The account that has a valid key with this public part.
    pub fn account_by_key_id(&self, key_id: &str) -> Option<&AccountRecord> {
        self.accounts_by_key_id.get(key_id).and_then(|account| self.accounts.get(account))
    }

    /// An account's named key.
    pub fn named_key(&self, account: AccountNumber, key_id: &str) -> Option<&NamedKey> {
        self.access.get(&account)?.named_keys.iter().find(|named| named.key.key_id == key_id)
    }

    /// The public key that verifies the tokens of an API key, once it has created one.
    pub fn token_key(&self, key_id: &str) -> Option<(AccountNumber, &[u8; 32])> {
        let account = *self.accounts_by_key_id.get(key_id)?;
        Some((account, self.access.get(&account)?.token_keys.get(key_id)?))
    }

    /// The account that trusts an issuer's tokens for an audience, and its settings for them.
    pub fn issuer(&self, url: &str, audience: &str) -> Option<(AccountNumber, &Issuer)> {
        let account = *self.accounts_by_issuer.get(url)?.get(audience)?;
        let mut issuers = self.access.get(&account)?.issuers.iter();
        Some((account, issuers.find(|issuer| issuer.url == url && issuer.audience == audience)?))
    }

    /// The class with a name. The default class keeps its first name beside that of its region.
    pub fn class_by_name(&self, name: &str) -> Option<&ClassRecord> {
        let default = || self.classes.get(&DEFAULT_CLASS).filter(|_| name == DEFAULT_CLASS_NAME);
        self.classes.values().find(|class| class.name == name).or_else(default)
    }

    /// The node with a data directory.
    pub fn node_by_instance(&self, instance: u128) -> Option<&NodeRecord> {
        self.nodes_by_instance.get(&instance).and_then(|node_id| self.nodes.get(node_id))
    }
}

fn set_or_remove<K: Clone + Ord, V: Clone>(
    map: &mut Arc<BTreeMap<K, V>>,
    key: K,
    value: Option<V>,
) {
    match value {
        Some(value) => Arc::make_mut(map).insert(key, value),
        None => Arc::make_mut(map).remove(&key),
    };
}
