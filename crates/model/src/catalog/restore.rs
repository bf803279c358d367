//! Accounts that are restored from a backup.
//!
//! ```text
//! BeginRestore ─▶ Restoring (keys are refused) ── FinishRestore ─▶ Active
//! ```
//!
//! So no client sees half of an account, and none writes to it while a restore may still be repeated.

use super::shard::Layout;
use super::{
    AccountAccess, AccountRecord, AccountState, CatalogChange, CatalogOutcome, CatalogRejection,
    Draft,
};
use crate::restore::revision_floor;
use crate::{AccountNumber, Key, NodeId, Timestamp};

impl Draft<'_> {
    /// Creates the account with the number and the times that it had.
    pub(super) fn begin_restore(
        &mut self,
        cluster_epoch: u16,
        record: &AccountRecord,
        access: &AccountAccess,
        (cuts, placements): (&[Key], &[Vec<NodeId>]),
    ) -> Result<CatalogOutcome, CatalogRejection> {
        let AccountRecord { account, name, class, state, keys, .. } = record;
        let is_retry = |old: &AccountRecord| (&old.name, old.state) == (name, *state);
        if self.state.accounts.get(account).is_some_and(is_retry) {
            let shards = self.state.shards_of(*account).map(|shard| shard.shard_id).collect();
            return Ok(CatalogOutcome::AccountCreated { account: *account, shards });
        }
        // Sessions of the backup's source are in the past of every shard, the empty ones too.
        let layout = Layout { cuts, placements, founded_at: revision_floor(self.time) };
        let outcome =
            self.create_account(cluster_epoch, name, (*class, Some(*account)), keys, layout)?;
        self.changes.retain(|change| !matches!(change, CatalogChange::Account(_)));
        self.changes.push(CatalogChange::Account(record.clone()));
        let mut checked = AccountAccess::empty(*account);
        access.named_keys.iter().try_for_each(|named| self.add_named_key(&mut checked, named))?;
        access.issuers.iter().try_for_each(|issuer| self.set_issuer(&mut checked, issuer))?;
        self.changes.push(CatalogChange::Access(AccountAccess {
            named_keys: access.named_keys.clone(),
            token_keys: access.token_keys.clone(),
            ..checked
        }));
        Ok(outcome)
    }

    /// Activates those of the accounts that are being restored from this backup.
    pub(super) fn finish_restore(
        &mut self,
        accounts: &[AccountNumber],
        backup: Timestamp,
    ) -> Result<CatalogOutcome, CatalogRejection> {
        for account in accounts {
            if self.account(*account)?.state == (AccountState::Restoring { backup }) {
                self.set_account_state(*account, AccountState::Active)?;
            }
        }
        Ok(CatalogOutcome::AccountStateSet)
    }
}
