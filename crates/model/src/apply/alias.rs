//! Applies the steps of the alias protocol, and the writes that a claim permits.
//!
//! Invariant: once `Check` has answered that a claim is not pending, no write under that claim takes
//! effect. Either the shard's time, which never goes back, has reached `write_before`, or the
//! operation has a dedup entry, which is kept until then at least.

use super::overlay::Overlay;
use super::write::{creation_record, write_digest};
use super::{OPERATION_KEEP_MS, OperationRecord, Records};
use crate::{
    AliasClaim, AliasOutcome, AliasStep, Anchor, AnchorId, Command, OperationId, Outcome,
    Rejection, Timestamp, Write,
};

impl<R: Records> Overlay<'_, R> {
    /// Takes one step.
    pub(super) fn alias_step(
        &mut self,
        command: &Command,
        step: &AliasStep,
    ) -> Result<Outcome, R::Error> {
        if let Some(refusal) = self.refuse_closed(command, step.routed_by()) {
            return Ok(refusal);
        }
        let outcome = match *step {
            AliasStep::Claim { slot, anchor, mut write_before, replaces } => {
                let (operation, old) = (command.operation, self.claim(slot)?);
                match old {
                    // An earlier try may still be on its way, so the time is never shortened.
                    Some(old) if (old.anchor, old.operation) == (anchor, operation) => {
                        write_before = write_before.max(old.write_before);
                    }
                    Some(old) if Some(old.version) != replaces => {
                        return Ok(Outcome::Alias(AliasOutcome::Taken(old)));
                    }
                    Some(_) | None => {}
                }
                let version = self.next_version();
                let new = AliasClaim { anchor, operation, write_before, version };
                self.replace_claim(slot, old, Some(new));
                AliasOutcome::Claimed(version)
            }
            AliasStep::Check { slot, claim } => self.check(slot, &claim)?,
            AliasStep::Release { slot, version } => {
                if let Some(old) = self.claim(slot)?.filter(|old| old.version == version) {
                    self.replace_claim(slot, Some(old), None);
                }
                AliasOutcome::Released
            }
            AliasStep::Pin { slot } => return self.pin(command, slot),
            AliasStep::PinUpsert { slot, digest, anchor } => {
                return Ok(match self.operation(slot, command.operation)? {
                    Some(record) => self.repeat(None, &record, digest),
                    None => {
                        let outcome = Outcome::Alias(AliasOutcome::Pinned(anchor));
                        self.keep(slot, command.operation, digest, outcome)
                    }
                });
            }
            AliasStep::Abandon { anchor } => return self.abandon(anchor, command.operation),
        };
        Ok(Outcome::Alias(outcome))
    }

    /// Runs a write that gives the anchor `id` an alias, unless its claim has run out.
    pub(super) fn run_claimed(
        &mut self,
        command: &Command,
        (id, write_before): (AnchorId, Timestamp),
        write: &Write,
    ) -> Result<Outcome, R::Error> {
        if let Some(refusal) = self.refuse_closed(command, id) {
            return Ok(refusal);
        }
        let inner =
            Command { operation: command.operation, epoch: command.epoch, write: write.clone() };
        if self.run_time(id, command.operation)?.is_some() {
            return self.run(&inner);
        }
        let shard_time = self.shard().shard_time;
        // The upper bound makes the operation's dedup entry outlast the claim.
        if write_before <= shard_time || OPERATION_KEEP_MS < write_before.0 - shard_time.0 {
            return Ok(Outcome::Rejected(Rejection::ClaimExpired { shard_time }));
        }
        let outcome = self.run(&inner)?;
        // A rejection is final for this operation, which frees the alias at once.
        if matches!(outcome, Outcome::Rejected(_)) && self.has_room_for_operation() {
            let (time, write_digest) = (shard_time, write_digest(write));
            let record = OperationRecord { time, write_digest, outcome: outcome.clone() };
            self.put_operation(id, command.operation, record);
        }
        Ok(outcome)
    }

    fn check(&self, slot: AnchorId, claim: &AliasClaim) -> Result<AliasOutcome, R::Error> {
        let has_alias = |anchor: &Anchor| {
            anchor.alias.as_ref().is_some_and(|alias| alias.slot(anchor.id.account()) == slot)
        };
        let is_held = self.visible(self.anchor(claim.anchor)?).as_deref().is_some_and(has_alias);
        // A retry may have extended the claim beyond the dedup entry of the try that ran.
        let outlasts_claim =
            |time: Timestamp| claim.write_before.0 <= time.0.saturating_add(OPERATION_KEEP_MS);
        let is_pending = self.shard().shard_time < claim.write_before
            && !self.run_time(claim.anchor, claim.operation)?.is_some_and(outlasts_claim);
        Ok(AliasOutcome::Checked { is_held, is_pending })
    }

    fn pin(&mut self, command: &Command, slot: AnchorId) -> Result<Outcome, R::Error> {
        if let Some(record) = self.operation(slot, command.operation)? {
            return Ok(record.outcome);
        }
        let anchor = self.claim(slot)?.map(|claim| claim.anchor);
        let outcome = Outcome::Alias(AliasOutcome::Pinned(anchor));
        if anchor.is_none() {
            return Ok(outcome);
        }
        Ok(self.keep(slot, command.operation, write_digest(&command.write), outcome))
    }

    fn abandon(&mut self, id: AnchorId, operation: OperationId) -> Result<Outcome, R::Error> {
        let (abandoned, stored) = (Outcome::Rejected(Rejection::Abandoned), self.anchor(id)?);
        let created = stored.as_deref().filter(|anchor| anchor.created_by == Some(operation));
        Ok(match self.operation(id, operation)?.or_else(|| created.map(creation_record)) {
            None => self.keep(id, operation, 0, abandoned),
            Some(OperationRecord { outcome: Outcome::Rejected(_), .. }) => abandoned,
            Some(record) => self.repeat(stored, &record, record.write_digest),
        })
    }

    /// Keeps an outcome as a dedup entry and returns it, if there is room.
    fn keep(
        &mut self,
        id: AnchorId,
        operation: OperationId,
        write_digest: u64,
        outcome: Outcome,
    ) -> Outcome {
        let (time, operations) = (self.shard().shard_time, self.shard().operations);
        if !self.has_room_for_operation() {
            return Outcome::Rejected(Rejection::OperationsFull { operations });
        }
        let record = OperationRecord { time, write_digest, outcome: outcome.clone() };
        self.put_operation(id, operation, record);
        outcome
    }

    /// When the operation ran, if a retry of it would be answered without running.
    fn run_time(
        &self,
        id: AnchorId,
        operation: OperationId,
    ) -> Result<Option<Timestamp>, R::Error> {
        if let Some(record) = self.operation(id, operation)? {
            return Ok(Some(record.time));
        }
        let created = self.anchor(id)?.filter(|anchor| anchor.created_by == Some(operation));
        Ok(created.map(|anchor| anchor.create_time))
    }

    /// Leaves the same room as other changes need, so that `OperationsFull` itself is never kept.
    fn has_room_for_operation(&self) -> bool {
        self.shard().operations.saturating_add(2) <= self.operations_max
    }

    /// The rejection of a shard that does not own the id, or takes no writes at present.
    pub(super) fn refuse_closed(&self, command: &Command, id: AnchorId) -> Option<Outcome> {
        let shard = self.shard();
        let descriptor = &shard.descriptor;
        if !command.epoch.routes_to(descriptor.epoch) || !descriptor.range.contains_id(id) {
            Some(self.stale_epoch())
        } else if shard.is_frozen() {
            Some(Outcome::Rejected(Rejection::Merging))
        } else {
            shard.retired.then_some(Outcome::Rejected(Rejection::Retired))
        }
    }
}
