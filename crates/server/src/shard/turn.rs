//! Makes the long work of one subject wait its turn, before it takes a permit of its account.
//!
//! The turns of calls do not bound it: one call has work in many shards, and may come through any node.

use anchorhold_model::AccountNumber;
use anchorhold_proto::convert::FilterSpec;
use tokio::sync::OwnedSemaphorePermit;

use crate::core::Core;
use crate::deadline::Deadline;
use crate::protocol::ShardError;

/// Waits until the filter's subject, if it has one, runs fewer than `running_max` of this work. 0 is no
/// limit.
///
/// # Errors
/// [`ShardError::Busy`] after half of the time that is left: another replica may have room.
pub(super) async fn wait(
    core: &Core,
    (account, filter): (Option<AccountNumber>, &FilterSpec),
    (work, running_max): (&'static str, usize),
    deadline: &Deadline,
) -> Result<Option<OwnedSemaphorePermit>, ShardError> {
    let viewer = filter.viewer.as_ref().filter(|it| !it.subject.is_empty() && running_max != 0);
    let Some((account, viewer)) = account.zip(viewer) else { return Ok(None) };
    let lane = ((account, viewer.subject.as_str().into()), work);
    let turn = core.limiters.subject_turns.enter(lane, running_max);
    tokio::time::timeout(deadline.remaining() / 2, turn).await.map_err(|_| ShardError::Busy)
}
