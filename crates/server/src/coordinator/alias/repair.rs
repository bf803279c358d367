//! Rebuilds the claims of an account from its anchors, while clients use the account.
//!
//! A failover restores each shard to its own moment. So an anchor can survive without its claim, and a
//! deleted anchor can return beside the one that took its alias.
//!
//! ```text
//! claim names the anchor ─▶ done
//! no claim, or a stale one ─▶ claim the slot, by compare-and-swap
//! pending ─▶ wait
//! held by another anchor ─▶ the earlier creation loses the alias; again
//! ```
//!
//! Invariants: a claim of the repair permits no write; after each step the anchors that were repaired
//! before are still found, so a pass can go on from any page.
//!
//! Not here: when it runs (`maintenance::alias_repair`, `api::admin::alias_repair`).

use std::time::Duration;

use anchorhold_model::edit::{PROPERTIES_BYTES_MAX, PROPERTIES_MAX};
use anchorhold_model::{
    AccountNumber, Alias, AliasClaim, AliasOutcome, AliasStep, Anchor, AnchorId, Key, OperationId,
    Outcome, RequestId, Restore, RestoreMode, Timestamp, Version, Write,
};
use anchorhold_proto::Failure;
use anchorhold_proto::convert::FilterSpec;
use anchorhold_proto::limits::PAGE_SIZE_MAX;

use super::{Aliases, Checked, busy, unexpected};
use crate::coordinator::router::linearizable;
use crate::coordinator::{PageQuery, RoutedWrite};
use crate::core::Core;
use crate::deadline::Deadline;

/// The property in which an anchor keeps the alias that it has lost.
pub(crate) const LOST_ALIAS: &str = "anchorhold_lost_alias";
/// The pause before a pending claim is looked at again.
const PENDING_PAUSE: Duration = Duration::from_millis(100);

/// What the repair of some anchors has found.
#[derive(Debug, Default)]
pub(crate) struct Repaired {
    /// Anchors with an alias.
    pub(crate) aliases: u64,
    /// Claims that were written.
    pub(crate) claimed: u64,
    /// Anchors that have lost their alias now.
    pub(crate) lost: Vec<(AnchorId, String)>,
    /// Anchors that had lost theirs before.
    pub(crate) lost_before: Vec<(AnchorId, String)>,
}

/// The repair of one account, within a deadline.
pub(crate) struct Repair<'a> {
    aliases: Aliases<'a>,
    account: AccountNumber,
    pub(crate) repaired: Repaired,
}

/// An anchor that its alias does not lead to.
struct Unclaimed {
    id: AnchorId,
    slot: AnchorId,
    /// The version of a stale claim in the slot.
    replaces: Option<Version>,
}

impl<'a> Repair<'a> {
    pub(crate) fn new(core: &'a Core, account: AccountNumber, deadline: &'a Deadline) -> Self {
        Self { aliases: Aliases::new(core, deadline), account, repaired: Repaired::default() }
    }

    /// Repairs one page of anchors. Returns the key after which the next page begins, if there is one.
    /// After an error the same page is to be repaired again.
    pub(crate) async fn page(&mut self, after: Option<Key>) -> Result<Option<Key>, Failure> {
        let Aliases { core, deadline, .. } = self.aliases;
        let query = PageQuery {
            account: self.account,
            space: None,
            region: None,
            filter: FilterSpec::default(),
            after,
            limit: PAGE_SIZE_MAX as usize,
            read: linearizable(),
            passes_over: false,
        };
        let page = core.page(&query, deadline).await;
        page.failure.map_or(Ok(()), |(_, failure)| Err(failure))?;
        let slot_of =
            |anchor: &Anchor| Some((anchor.id, anchor.alias.as_ref()?.slot(self.account)));
        let (ids, slots): (Vec<_>, Vec<_>) =
            page.anchors.iter().filter_map(|it| slot_of(it)).unzip();
        let (claims, _) = Aliases::new(core, deadline).look_up(&slots, &query.read).await;
        let mut open = Vec::new();
        for ((id, slot), claimed) in ids.iter().copied().zip(slots).zip(claims) {
            if claimed? != Some(id) {
                open.push(Unclaimed { id, slot, replaces: None });
            }
        }
        while !open.is_empty() {
            if deadline.remaining() < 2 * PENDING_PAUSE {
                return Err(busy());
            }
            open = self.round(open).await?;
        }
        self.repaired.aliases += ids.len() as u64;
        let marked = |it: &Anchor| Some((it.id, it.properties.get(LOST_ALIAS)?.to_owned()));
        let without_alias = page.anchors.iter().filter(|anchor| anchor.alias.is_none());
        self.repaired.lost_before.extend(without_alias.filter_map(|anchor| marked(anchor)));
        Ok(page.next)
    }

    /// Claims the slots, and settles with the claims of others. Returns the anchors for another round.
    async fn round(&mut self, open: Vec<Unclaimed>) -> Result<Vec<Unclaimed>, Failure> {
        let operation = self.operation();
        let claims = open.iter().map(|&Unclaimed { id: anchor, slot, replaces }| {
            (operation, AliasStep::Claim { slot, anchor, write_before: Timestamp(0), replaces })
        });
        let outcomes = self.aliases.take_steps(claims.collect()).await;
        let mut taken: Vec<(Unclaimed, AliasClaim)> = Vec::new();
        for (one, outcome) in open.into_iter().zip(outcomes) {
            match outcome? {
                AliasOutcome::Claimed(_) => self.repaired.claimed += 1,
                AliasOutcome::Taken(claim) if claim.anchor == one.id => {}
                AliasOutcome::Taken(claim) => taken.push((one, claim)),
                AliasOutcome::Checked { .. } | AliasOutcome::Released | AliasOutcome::Pinned(_) => {
                    return Err(unexpected());
                }
            }
        }
        let claims: Vec<_> = taken.iter().map(|(one, claim)| (one.slot, *claim)).collect();
        let checked = self.aliases.check(&claims).await;
        let (mut again, mut is_waiting) = (Vec::new(), false);
        for ((one, claim), checked) in taken.into_iter().zip(checked) {
            let Checked { is_held, is_pending } = checked?;
            is_waiting |= is_pending;
            if is_pending || !is_held || self.settle(one.id, claim.anchor).await? {
                let replaces = (!is_pending && !is_held).then_some(claim.version);
                again.push(Unclaimed { replaces, ..one });
            }
        }
        if is_waiting {
            tokio::time::sleep(PENDING_PAUSE).await;
        }
        Ok(again)
    }

    /// Takes the alias from the earlier of two anchors that have it. Returns whether `own` may still
    /// need the claim.
    async fn settle(&mut self, own: AnchorId, holder: AnchorId) -> Result<bool, Failure> {
        let Aliases { core, deadline, .. } = self.aliases;
        let (found, _) = core.get_all(&[own, holder], &linearizable(), deadline).await;
        let found = found.into_iter().collect::<Result<Vec<_>, _>>()?;
        let both: Vec<_> = found.iter().flatten().filter(|it| it.alias.is_some()).collect();
        if let [one, other] = both[..]
            && one.alias == other.alias
        {
            let is_earlier = (one.create_time, one.id) < (other.create_time, other.id);
            self.take_alias(if is_earlier { one } else { other }).await?;
        }
        let (mut found, _) = core.get_all(&[own], &linearizable(), deadline).await;
        Ok(found.pop().ok_or_else(unexpected)??.is_some_and(|anchor| anchor.alias.is_some()))
    }

    /// Stores an anchor again without its alias, unless it has changed. A restore is the one write that
    /// can do this.
    async fn take_alias(&mut self, seen: &Anchor) -> Result<(), Failure> {
        let Aliases { core, deadline, .. } = self.aliases;
        let (found, _) = core.feature_map(seen.id, &linearizable(), deadline).await?;
        let Some((_, map)) = found.filter(|(anchor, _)| anchor.version == seen.version) else {
            return Ok(());
        };
        let anchor = without_alias(seen, core.host.common_wall());
        let restore = Restore { anchor, map, mode: RestoreMode::Replace(seen.version) };
        let (operation, write) = (self.operation(), Write::Restore(Box::new(restore)));
        let routed = RoutedWrite { key: seen.id.key(), operation, write };
        let outcome = self.aliases.write(vec![routed]).await.pop().ok_or_else(unexpected)??;
        if matches!(outcome, Outcome::Written { .. }) {
            self.repaired.lost.extend(seen.alias.iter().map(|alias| (seen.id, alias.to_string())));
        } else {
            tokio::time::sleep(PENDING_PAUSE).await;
        }
        Ok(())
    }

    fn operation(&self) -> OperationId {
        OperationId { request_id: RequestId(self.aliases.core.random()), item: 0 }
    }
}

/// The anchor with its alias moved into the property [`LOST_ALIAS`], if the limits leave room for that.
fn without_alias(anchor: &Anchor, now: Timestamp) -> Anchor {
    let mut properties = anchor.properties.clone();
    let alias = anchor.alias.as_ref().map_or("", Alias::as_str);
    properties.insert(LOST_ALIAS.to_owned(), alias.to_owned());
    let bytes: usize = properties.iter().map(|(key, value)| key.len() + value.len()).sum();
    if PROPERTIES_MAX < properties.len() || PROPERTIES_BYTES_MAX < bytes {
        properties.clone_from(&anchor.properties);
    }
    Anchor { alias: None, properties, update_time: now.max(anchor.update_time), ..anchor.clone() }
}
