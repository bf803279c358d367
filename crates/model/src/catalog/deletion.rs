//! Deleting an account: its record and its shards go in one step, and a tombstone stays.

use serde::{Deserialize, Serialize};

use super::{AccountAccess, CatalogChange, CatalogOutcome, CatalogRejection, CatalogState, Draft};
use crate::{AccountNumber, KeyRange, ShardDescriptor, ShardId};

/// What the catalog keeps of a deleted account. It stays if the number is asked for again.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct DeletedAccount {
    /// Its number, which is never assigned automatically again.
    pub account: AccountNumber,
    /// The name that it had. The name is free.
    pub name: String,
    /// The ids of its shards are below this one.
    pub next_shard: ShardId,
}

impl CatalogState {
    /// Whether a shard holds keys of an account that was deleted. The child of a split can be
    /// reported after the deletion.
    pub fn is_of_deleted_account(&self, shard: &ShardDescriptor) -> bool {
        let account = shard.range.start.account();
        self.deleted_accounts.get(&account).is_some_and(|deleted| {
            shard.shard_id < deleted.next_shard || !self.accounts.contains_key(&account)
        })
    }
}

impl Draft<'_> {
    /// Nodes destroy their replicas of removed shards, with rows, feature maps, logs and snapshots.
    pub(super) fn delete_account(
        &mut self,
        cluster_epoch: u16,
        account: AccountNumber,
    ) -> Result<CatalogOutcome, CatalogRejection> {
        let state = self.state;
        if !state.accounts.contains_key(&account) && state.deleted_accounts.contains_key(&account) {
            return Ok(CatalogOutcome::AccountDeleted);
        }
        let name = self.account(account)?.name.clone();
        let keys = KeyRange::of_account(account);
        for shard in state.shards.values().filter(|shard| shard.range.overlaps(&keys)) {
            if !keys.contains_range(&shard.range) {
                let reason = format!("shard {} holds other accounts too", shard.shard_id);
                return Err(CatalogRejection::InvalidLayout { reason });
            }
            self.changes.push(CatalogChange::ShardRemoved(shard.shard_id));
            if state.operators.contains_key(&shard.shard_id) {
                self.changes.push(CatalogChange::OperatorFinished(shard.shard_id));
            }
        }
        let next_shard = ShardId::new(cluster_epoch, self.counters.next_shard);
        self.changes.push(CatalogChange::Access(AccountAccess::empty(account)));
        self.set_quota(account, None)?;
        let blocked = state.blocks_of(account);
        self.changes
            .extend(blocked.map(|(subject, _)| CatalogChange::Block(account, subject, None)));
        self.changes.push(CatalogChange::AccountRemoved(account));
        let deleted = DeletedAccount { account, name, next_shard };
        self.changes.push(CatalogChange::AccountDeleted(deleted));
        Ok(CatalogOutcome::AccountDeleted)
    }
}
