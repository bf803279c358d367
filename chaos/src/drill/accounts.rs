//! The accounts of drills. They are found by name: a cluster that has lost a part of its catalog may
//! have given their numbers to others.

use std::collections::BTreeSet;

use anchorhold_client::{AdminClient, admin_v1};
use anyhow::Context as _;

/// What the account names of all drills begin with.
const PREFIX: &str = "chaos-drill-";
const CLEAN_UP: &str = "anchorhold chaos drill --clean-up";

/// The accounts of one drill.
pub(super) struct DrillAccounts {
    admin: AdminClient,
    id: u32,
}

/// Parses a drill's id, as the names of its accounts have it.
///
/// # Errors
/// What would be right.
pub fn parse_id(text: &str) -> Result<u32, &'static str> {
    let id = u32::from_str_radix(text, 16).ok().filter(|id| format!("{id:08x}") == text);
    id.ok_or("give the 8 hexadecimal digits that follow chaos-drill- in an account's name")
}

impl DrillAccounts {
    pub(super) fn new(admin: AdminClient, id: u32) -> Self {
        Self { admin, id }
    }

    /// What their names begin with.
    pub(super) fn prefix(&self) -> String {
        format!("{PREFIX}{:08x}-", self.id)
    }

    /// The prefix without the part that every workload's account has.
    pub(super) fn label(&self) -> String {
        self.prefix().replacen("chaos-", "", 1)
    }

    /// The numbers of those that the catalog has.
    pub(super) async fn numbers(&self) -> anyhow::Result<Vec<u32>> {
        Ok(self.list(&self.prefix()).await?.iter().map(|account| account.number).collect())
    }

    /// How to delete the accounts of other drills. Those stay, because their drill may be running.
    pub(super) async fn describe_others(&self) -> anyhow::Result<Option<String>> {
        let others = self.list(PREFIX).await?;
        let ids = others.iter().filter_map(|it| it.name.strip_prefix(PREFIX)?.split('-').next());
        let ids: BTreeSet<&str> = ids.filter(|id| parse_id(id).is_ok()).collect();
        let ids = Vec::from_iter(ids).join(",");
        let text = "another drill is running, or was killed and left its accounts. To delete them";
        Ok((!ids.is_empty()).then(|| format!("{text}: {CLEAN_UP} {ids}")))
    }

    /// Returns how many there were.
    pub(super) async fn delete(&self) -> anyhow::Result<usize> {
        let left = || {
            let (prefix, id) = (self.prefix(), self.id);
            format!("accounts named {prefix}* are left; remove them with `{CLEAN_UP} {id:08x}`")
        };
        let numbers = self.numbers().await.with_context(left)?;
        let (count, mut deleted) = (numbers.len(), Ok(()));
        for account in numbers {
            let request = admin_v1::DeleteAccountRequest { account, ..Default::default() };
            deleted = deleted.and(self.admin.delete_account(request).await.map(drop));
        }
        deleted.map(|()| count).with_context(left)
    }

    async fn list(&self, prefix: &str) -> anyhow::Result<Vec<admin_v1::Account>> {
        let (mut found, mut page_token) = (Vec::new(), String::new());
        loop {
            let request = admin_v1::ListAccountsRequest { page_size: 1_000, page_token };
            let page = self.admin.list_accounts(request).await?;
            found.extend(page.accounts.into_iter().filter(|it| it.name.starts_with(prefix)));
            if page.next_page_token.is_empty() {
                return Ok(found);
            }
            page_token = page.next_page_token;
        }
    }
}
