//! Applies a write under a guard.
//!
//! The guard is no part of the write's digest, so a retry is recognized with another guard or none: the
//! token may have been replaced, or the cluster finalized, between two tries.

use super::Records;
use super::overlay::Overlay;
use crate::{AnchorId, Command, Guard, Outcome, Write};

impl<R: Records> Overlay<'_, R> {
    /// Runs a write to the anchor `id`, unless the guard forbids it.
    pub(super) fn run_guarded(
        &mut self,
        command: &Command,
        (id, guard): (AnchorId, &Guard),
        write: &Write,
    ) -> Result<Outcome, R::Error> {
        if let Some(refusal) = self.refuse_closed(command, id) {
            return Ok(refusal);
        }
        let is_retry = self.operation(id, command.operation)?.is_some();
        if !is_retry
            && let Some(stored) = self.visible(self.anchor(id)?)
            && let Err(rejection) = guard.check(&stored, write)
        {
            return Ok(Outcome::Rejected(rejection));
        }
        self.run(&Command {
            operation: command.operation,
            epoch: command.epoch,
            write: write.clone(),
        })
    }
}
