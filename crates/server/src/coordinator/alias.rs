//! Keeps aliases unique across shards.
//!
//! **Every write that gives an anchor an alias goes through [`Aliases::write_all`].** It takes a batch
//! of writes that put whole anchors under given ids, each with its alias or `None`, and stands in for
//! `Core::write_all`:
//!
//! ```text
//! Claim at the slot's shard ── claimed ──▶ Claimed { write } at the anchor's shard
//!   ▲        └─ taken ─▶ Check at the shard of the other claim's anchor
//!   ├──────────────────────┤ stale, or held by the same id: replace the claim
//!   └───── after a pause ──┤ pending
//!                          └ held by another anchor: ALIAS_EXISTS
//! ```
//!
//! Each arrow is one batch per shard. Nothing needs undoing after a crash: an abandoned claim runs out
//! by the time of its anchor's shard. `docs/internals/aliases.md` has the argument.
//!
//! Not here: what a step does (`model`), erasing stale claims (`maintenance::alias_sweep`), the `alias:`
//! prefix in requests (`api::data::names`), rebuilding claims after a failover (`repair`).

pub(crate) mod repair;

use std::time::Duration;

use anchorhold_model::alias::CLAIM_MS;
use anchorhold_model::{
    Alias, AliasClaim, AliasOutcome, AliasStep, AnchorId, OperationId, Outcome, Rejection,
    RequestId, Timestamp, Version, Write,
};
use anchorhold_proto::convert::ReadSpec;
use anchorhold_proto::failure::METADATA_ANCHOR_ID;
use anchorhold_proto::{Failure, Reason};

use super::failure::refused;
use super::reads::GetClaims;
use super::router::Router;
use super::{Contributions, RoutedWrite};
use crate::core::Core;
use crate::deadline::Deadline;

/// Rounds of one batch, at most. With the pauses, it waits about a second for pending claims.
const ROUNDS_MAX: u32 = 9;
/// The first pause for a pending claim; it doubles with each round.
const PAUSE_MIN: Duration = Duration::from_millis(4);
/// When a client may try again after ALIAS_BUSY.
const BUSY_PAUSE: Duration = Duration::from_millis(500);

/// The alias protocol for one request.
pub struct Aliases<'a> {
    core: &'a Core,
    deadline: &'a Deadline,
    contributions: Contributions,
}

/// What a `Check` found.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Checked {
    pub(crate) is_held: bool,
    pub(crate) is_pending: bool,
}

/// A write whose alias is not settled yet.
struct Claimant {
    /// Its place in the batch.
    item: usize,
    routed: RoutedWrite,
    id: AnchorId,
    slot: AnchorId,
    /// The version of another claim that it may replace.
    replaces: Option<Version>,
    /// The time of the anchor's shard, once that has rejected a claim by this node's time.
    shard_time: Option<Timestamp>,
}

type Results = Vec<Result<Outcome, Failure>>;

impl<'a> Aliases<'a> {
    /// For a request with this deadline.
    pub fn new(core: &'a Core, deadline: &'a Deadline) -> Self {
        Self { core, deadline, contributions: Contributions::default() }
    }

    /// Does writes, each after claiming the alias that it gives its anchor. A write's key is its
    /// anchor's id. Results are in the order of the writes.
    ///
    /// A write fails with ALIAS_EXISTS if an anchor with another id has the alias, and with ALIAS_BUSY,
    /// which may be retried, if another operation's claim is pending. If the anchor with the same id
    /// has the alias, the write runs and decides by itself.
    pub async fn write_all(
        mut self,
        writes: Vec<(RoutedWrite, Option<Alias>)>,
    ) -> (Vec<Result<Outcome, Failure>>, Contributions) {
        if writes.iter().all(|(_, alias)| alias.is_none()) {
            let writes = writes.into_iter().map(|(routed, _)| routed).collect();
            return self.core.write_all(writes, self.deadline).await;
        }
        let mut results: Results = writes.iter().map(|_| Err(busy())).collect();
        let (mut open, mut plain) = (Vec::new(), (Vec::new(), Vec::new()));
        for (item, (routed, alias)) in writes.into_iter().enumerate() {
            match (alias, AnchorId::from_key(routed.key)) {
                (None, _) => plain.extend([(item, routed)]),
                (Some(alias), Ok(id)) => {
                    let slot = alias.slot(id.account());
                    open.push(Claimant {
                        item,
                        routed,
                        id,
                        slot,
                        replaces: None,
                        shard_time: None,
                    });
                }
                (Some(_), Err(_)) => results[item] = Err(unexpected()),
            }
        }
        let (items, plain): (Vec<usize>, Vec<RoutedWrite>) = plain;
        for (item, result) in items.into_iter().zip(self.write(plain).await) {
            results[item] = result;
        }
        for round in 0..ROUNDS_MAX {
            open = self.round(open, &mut results).await;
            let is_waiting = open.iter().any(|one| one.replaces.is_none());
            let pause = if is_waiting { PAUSE_MIN * (1 << round) } else { Duration::ZERO };
            if open.is_empty() || round + 1 == ROUNDS_MAX || self.deadline.remaining() <= 2 * pause
            {
                break;
            }
            tokio::time::sleep(pause).await;
        }
        (results, self.contributions)
    }

    /// Claims, writes, and checks the claims of others. Returns the writes for another round.
    async fn round(&mut self, open: Vec<Claimant>, results: &mut Results) -> Vec<Claimant> {
        let now = self.core.host.common_wall();
        let write_before = |one: &Claimant| Timestamp(one.shard_time.unwrap_or(now).0 + CLAIM_MS);
        let claims = open.iter().map(|one| {
            let Claimant { slot, id: anchor, replaces, .. } = *one;
            let step = AliasStep::Claim { slot, anchor, write_before: write_before(one), replaces };
            (one.routed.operation, step)
        });
        let outcomes = self.take_steps(claims.collect()).await;
        let (mut claimed, mut taken) = (Vec::new(), Vec::new());
        for (one, outcome) in open.into_iter().zip(outcomes) {
            match outcome {
                Ok(AliasOutcome::Claimed(_)) => claimed.push(one),
                Ok(AliasOutcome::Taken(claim)) => taken.push((one, claim)),
                Ok(_) => results[one.item] = Err(unexpected()),
                Err(failure) => results[one.item] = Err(failure),
            }
        }
        let writes = claimed.iter().map(|one| {
            let RoutedWrite { key, operation, write } = one.routed.clone();
            let (write_before, write) = (write_before(one), Box::new(write));
            RoutedWrite {
                key,
                operation,
                write: Write::Claimed { id: one.id, write_before, write },
            }
        });
        let outcomes = self.write(writes.collect()).await;
        let mut again = Vec::new();
        for (one, outcome) in claimed.into_iter().zip(outcomes) {
            if let Ok(Outcome::Rejected(Rejection::ClaimExpired { shard_time })) = outcome {
                again.push(Claimant { shard_time: Some(shard_time), ..one });
            } else {
                results[one.item] = outcome;
            }
        }
        // After the writes, so that an alias that occurs twice in the batch is found held.
        again.extend(self.contend(taken, results).await);
        again
    }

    /// Finds out what the claims of others are worth. Returns the writes that may yet get theirs.
    async fn contend(
        &mut self,
        taken: Vec<(Claimant, AliasClaim)>,
        results: &mut Results,
    ) -> Vec<Claimant> {
        let claims: Vec<_> = taken.iter().map(|(one, claim)| (one.slot, *claim)).collect();
        let (mut again, mut refused) = (Vec::new(), Vec::new());
        for ((one, claim), checked) in taken.into_iter().zip(self.check(&claims).await) {
            let is_create =
                matches!(one.routed.write, Write::Create(_) | Write::CreateMapped { .. });
            match checked {
                Err(failure) => results[one.item] = Err(failure),
                Ok(Checked { is_held: true, .. }) if claim.anchor != one.id => {
                    let message = format!("anchor {} has this alias", claim.anchor);
                    let failure = Failure::new(Reason::AliasExists, message);
                    results[one.item] = Err(failure.with(METADATA_ANCHOR_ID, claim.anchor));
                    refused.extend(is_create.then_some(one));
                }
                // What the anchor's shard would answer, without two more writes.
                Ok(Checked { is_held: true, .. }) if is_create => {
                    results[one.item] = Ok(Outcome::Rejected(Rejection::AnchorExists));
                }
                Ok(Checked { is_pending, .. }) => {
                    again
                        .push(Claimant { replaces: (!is_pending).then_some(claim.version), ..one });
                }
            }
        }
        self.answer_retries(refused, results).await;
        again
    }

    /// Gives the creates that have run before their first outcome: the anchor may have been deleted,
    /// and its alias taken by another. Under a claim that has run out, only a retry is answered.
    async fn answer_retries(&mut self, refused: Vec<Claimant>, results: &mut Results) {
        let probe = |Claimant { item, routed, id, .. }| {
            let write = Box::new(routed.write);
            let write = Write::Claimed { id, write_before: Timestamp(0), write };
            (item, RoutedWrite { write, ..routed })
        };
        let (items, writes): (Vec<usize>, _) = refused.into_iter().map(probe).unzip();
        for (item, outcome) in items.into_iter().zip(self.write(writes).await) {
            if !matches!(outcome, Ok(Outcome::Rejected(Rejection::ClaimExpired { .. }))) {
                results[item] = outcome;
            }
        }
    }

    /// Asks the shards of the anchors what became of claims, given with their slots.
    pub(crate) async fn check(
        &mut self,
        claims: &[(AnchorId, AliasClaim)],
    ) -> Vec<Result<Checked, Failure>> {
        let steps = claims.iter().map(|&(slot, claim)| (UNNAMED, AliasStep::Check { slot, claim }));
        let outcomes = self.take_steps(steps.collect()).await;
        let checked = outcomes.into_iter().map(|outcome| {
            let AliasOutcome::Checked { is_held, is_pending } = outcome? else {
                return Err(unexpected());
            };
            Ok(Checked { is_held, is_pending })
        });
        checked.collect()
    }

    /// Erases claims that [`Self::check`] has found stale. Returns how many are gone.
    pub(crate) async fn release(&mut self, claims: &[(AnchorId, AliasClaim)]) -> usize {
        let steps = claims
            .iter()
            .map(|&(slot, claim)| (UNNAMED, AliasStep::Release { slot, version: claim.version }));
        self.take_steps(steps.collect()).await.iter().filter(|outcome| outcome.is_ok()).count()
    }

    /// The anchors that the claims in some slots name, for writes: a retry of an operation gets the
    /// answer of its first try. An anchor may be gone, or have another alias.
    pub(crate) async fn pin(
        self,
        slots: &[(OperationId, AnchorId)],
    ) -> (Vec<Result<Option<AnchorId>, Failure>>, Contributions) {
        let steps = slots.iter().map(|&(operation, slot)| (operation, AliasStep::Pin { slot }));
        self.take_pins(steps.collect()).await
    }

    /// Takes the steps `Pin` or `PinUpsert`.
    pub(crate) async fn take_pins(
        mut self,
        steps: Vec<(OperationId, AliasStep)>,
    ) -> (Vec<Result<Option<AnchorId>, Failure>>, Contributions) {
        let pinned = self.take_steps(steps).await.into_iter().map(|outcome| {
            let AliasOutcome::Pinned(anchor) = outcome? else { return Err(unexpected()) };
            Ok(anchor)
        });
        (pinned.collect(), self.contributions)
    }

    /// As [`Self::pin`], for reads.
    pub(crate) async fn look_up(
        self,
        slots: &[AnchorId],
        read: &ReadSpec,
    ) -> (Vec<Result<Option<AnchorId>, Failure>>, Contributions) {
        Router { core: self.core, read, deadline: self.deadline }.each(slots, GetClaims).await
    }

    async fn take_steps(
        &mut self,
        steps: Vec<(OperationId, AliasStep)>,
    ) -> Vec<Result<AliasOutcome, Failure>> {
        let writes = steps.into_iter().map(|(operation, step)| RoutedWrite {
            key: step.routed_by().key(),
            operation,
            write: Write::Alias(step),
        });
        self.write(writes.collect()).await.into_iter().map(alias_outcome).collect()
    }

    async fn write(&mut self, writes: Vec<RoutedWrite>) -> Results {
        let (results, contributions) = self.core.write_all(writes, self.deadline).await;
        self.contributions.merge(&contributions);
        results
    }
}

/// The operation of steps that keep no dedup entry and claim nothing.
const UNNAMED: OperationId = OperationId { request_id: RequestId(0), item: 0 };

fn alias_outcome(result: Result<Outcome, Failure>) -> Result<AliasOutcome, Failure> {
    let outcome = result?;
    if let Outcome::Alias(outcome) = outcome {
        return Ok(outcome);
    }
    let (reason, message) = match outcome {
        Outcome::Rejected(Rejection::OperationsFull { .. }) => {
            (Reason::OperationsFull, "the alias's shard remembers as many requests as it may")
        }
        Outcome::Rejected(reused @ Rejection::RequestIdReused) => return Err(refused(&reused)),
        Outcome::Rejected(_) => {
            (Reason::ShardUnavailable, "a shard is being replaced; nothing was written")
        }
        Outcome::Written { .. }
        | Outcome::Deleted { .. }
        | Outcome::Ticked
        | Outcome::Retired { .. }
        | Outcome::Swept { .. }
        | Outcome::SplitPrepared
        | Outcome::Split { .. }
        | Outcome::Merged(_)
        | Outcome::Alias(_) => return Err(unexpected()),
    };
    Err(Failure::new(reason, message).retry_after(BUSY_PAUSE))
}

/// ALIAS_BUSY.
pub(crate) fn busy() -> Failure {
    let message = "another create has claimed this alias and has not finished; try again";
    Failure::new(Reason::AliasBusy, message).retry_after(BUSY_PAUSE)
}

fn unexpected() -> Failure {
    Failure::new(Reason::Internal, "unexpected response to a step of the alias protocol")
}
