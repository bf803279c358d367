//! The waits that come before a search of one replica: for a view, and for a permit.
//!
//! A view ages during every later wait, so the last step before a search is to ask how stale it is.

use std::sync::Arc;
use std::time::Duration;

use anchorhold_consensus::Replica;
use anchorhold_model::{AccountNumber, ShardState};

use super::Routed;
use crate::core::Core;
use crate::deadline::Deadline;
use crate::limits::permits::Permit;
use crate::protocol::{Read, ShardError};

/// What one search waits with, and the permit that it holds.
pub(super) struct Preparation<'a> {
    pub(super) core: &'a Core,
    pub(super) replica: &'a Arc<Replica>,
    pub(super) read: &'a Read,
    pub(super) routed: &'a Routed,
    pub(super) account: AccountNumber,
    /// Resolves have permits of their own, so that scans cannot hold them up.
    pub(super) is_of_resolve: bool,
    pub(super) permit: Option<Permit>,
}

/// A state of the shard that was fresh enough when it was taken.
pub(super) struct TimedView {
    pub(super) shard: Arc<ShardState>,
    staleness: Option<Duration>,
    taken: Duration,
}

impl Preparation<'_> {
    /// Waits until the replica has applied every write that the read must see.
    pub(super) async fn wait_for_view(&self, by: &Deadline) -> Result<TimedView, ShardError> {
        let view = self.core.view(self.replica, self.read, self.routed, by).await?;
        let taken = self.core.clock.monotonic();
        Ok(TimedView { shard: view.shard, staleness: view.staleness, taken })
    }

    /// Waits for a permit, because the node runs only so many long reads at once. Returns whether it had
    /// to wait: that can be long, so the caller then takes a new view.
    pub(super) async fn wait_for_permit(&mut self, by: &Deadline) -> Result<bool, ShardError> {
        let permits = self.core.limiters.for_search(self.is_of_resolve);
        self.permit = self.permit.take().or_else(|| self.core.try_scan(permits, self.account));
        if self.permit.is_some() {
            return Ok(false);
        }
        self.permit = Some(self.core.wait_for_room(permits, self.account, by).await?);
        Ok(true)
    }

    /// Gives back the permit of a resolve whose search has turned out to be a scan.
    pub(super) fn continue_as_scan(&mut self) {
        (self.is_of_resolve, self.permit) = (false, None);
    }

    /// How stale a view is by now.
    pub(super) fn staleness(&self, view: &TimedView) -> Option<Duration> {
        let waited = self.core.clock.monotonic().saturating_sub(view.taken);
        view.staleness.map(|staleness| staleness + waited)
    }
}
