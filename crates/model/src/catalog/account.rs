use std::collections::BTreeSet;

use super::shard::Layout;
use super::{
    ACCOUNT_BLOCK, ACCOUNT_KEYS_MAX, AccountRecord, AccountState, ApiKey, CatalogChange,
    CatalogOutcome, CatalogRejection, ClassRecord, Draft, check_name,
};
use crate::{AccountNumber, ClassId, KeyRange};

impl Draft<'_> {
    pub(super) fn create_account(
        &mut self,
        cluster_epoch: u16,
        name: &str,
        (class, number): (ClassId, Option<AccountNumber>),
        keys: &[ApiKey],
        layout: Layout<'_>,
    ) -> Result<CatalogOutcome, CatalogRejection> {
        check_name(name)?;
        if self.state.account_by_name(name).is_some() {
            return Err(CatalogRejection::AccountNameTaken { name: name.to_owned() });
        }
        if ACCOUNT_KEYS_MAX < keys.len() {
            return Err(CatalogRejection::TooManyKeys { keys: keys.len() });
        }
        let key_ids: BTreeSet<&str> = keys.iter().map(|key| key.key_id.as_str()).collect();
        if key_ids.len() < keys.len() || !key_ids.iter().all(|id| self.is_free_key_id(id)) {
            return Err(CatalogRejection::InvalidKeyId);
        }
        let account = self.take_account_number(class, number)?;
        let whole = KeyRange::of_account(account);
        let shards = self.found_shards(cluster_epoch, (account, whole), class, layout)?;
        let create_time = self.time;
        self.changes.push(CatalogChange::Account(AccountRecord {
            account,
            name: name.to_owned(),
            class,
            state: AccountState::Active,
            keys: keys.iter().map(|key| ApiKey { create_time, ..key.clone() }).collect(),
            create_time,
        }));
        Ok(CatalogOutcome::AccountCreated { account, shards })
    }

    pub(super) fn set_account_state(
        &mut self,
        account: AccountNumber,
        state: AccountState,
    ) -> Result<CatalogOutcome, CatalogRejection> {
        let record = self.account(account)?;
        if record.state != state {
            self.changes.push(CatalogChange::Account(AccountRecord { state, ..record.clone() }));
        }
        Ok(CatalogOutcome::AccountStateSet)
    }

    /// With `makes_room` the oldest key goes if there are two already.
    pub(super) fn add_key(
        &mut self,
        account: AccountNumber,
        key: &ApiKey,
        makes_room: bool,
    ) -> Result<CatalogOutcome, CatalogRejection> {
        let mut record = self.account(account)?.clone();
        if !self.is_free_key_id(&key.key_id) {
            return Err(CatalogRejection::InvalidKeyId);
        }
        let is_full = ACCOUNT_KEYS_MAX <= record.keys.len();
        if is_full && !makes_room {
            return Err(CatalogRejection::TooManyKeys { keys: record.keys.len() });
        }
        let revoked = is_full.then(|| record.keys.remove(0).key_id);
        record.keys.push(ApiKey { create_time: self.time, ..key.clone() });
        self.changes.push(CatalogChange::Account(record));
        if let Some(key_id) = &revoked {
            self.forget_key(account, key_id);
        }
        Ok(CatalogOutcome::KeyAdded { revoked })
    }

    pub(super) fn revoke_key(
        &mut self,
        account: AccountNumber,
        key_id: &str,
    ) -> Result<CatalogOutcome, CatalogRejection> {
        let mut record = self.account(account)?.clone();
        if let Some(position) = record.keys.iter().position(|key| key.key_id == key_id) {
            record.keys.remove(position);
            self.changes.push(CatalogChange::Account(record));
        } else if self.state.named_key(account, key_id).is_none() {
            return Err(CatalogRejection::KeyNotFound);
        }
        self.forget_key(account, key_id);
        Ok(CatalogOutcome::KeyRevoked)
    }

    pub(super) fn account(
        &self,
        account: AccountNumber,
    ) -> Result<&AccountRecord, CatalogRejection> {
        self.state.accounts.get(&account).ok_or(CatalogRejection::AccountNotFound { account })
    }

    pub(super) fn is_free_key_id(&self, key_id: &str) -> bool {
        !key_id.is_empty() && self.state.account_by_key_id(key_id).is_none()
    }

    /// The class's next free account number, from a new block if its own is used up; or the one that is
    /// wanted, if nobody had it and no other class has accounts in its block.
    fn take_account_number(
        &mut self,
        class: ClassId,
        wanted: Option<AccountNumber>,
    ) -> Result<AccountNumber, CatalogRejection> {
        let record =
            self.state.classes.get(&class).ok_or(CatalogRejection::ClassNotFound { class })?;
        if let Some(account) = wanted {
            let block = account.0 / ACCOUNT_BLOCK * ACCOUNT_BLOCK;
            let is_of_class = self.accounts_in(block).all(|other| other.class == class);
            // Accounts are never forgotten.
            return if account.0 == 0 || self.state.accounts.contains_key(&account) || !is_of_class {
                Err(CatalogRejection::AccountNumberTaken { account })
            } else {
                Ok(account)
            };
        }
        let mut record: ClassRecord = record.clone();
        loop {
            if record.account_next == record.account_end {
                let start = self.counters.next_account_block;
                let end = (start / ACCOUNT_BLOCK + 1)
                    .checked_mul(ACCOUNT_BLOCK)
                    .ok_or(CatalogRejection::NumbersExhausted)?;
                self.counters.next_account_block = end;
                // Another class may have accounts there whose numbers were wanted.
                if self.accounts_in(start).all(|other| other.class == class) {
                    (record.account_next, record.account_end) = (start, end);
                }
                continue;
            }
            let account = AccountNumber(record.account_next);
            record.account_next += 1;
            if !self.state.accounts.contains_key(&account) {
                self.changes.push(CatalogChange::Class(record));
                return Ok(account);
            }
        }
    }

    /// The accounts of the block in which this number lies, from it on.
    fn accounts_in(&self, start: u32) -> impl Iterator<Item = &AccountRecord> {
        let last = start | (ACCOUNT_BLOCK - 1);
        let numbers = AccountNumber(start)..=AccountNumber(last);
        self.state.accounts.range(numbers).map(|(_, account)| account)
    }
}
