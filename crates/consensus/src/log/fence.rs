//! What a replica may do whose log has lost something.
//!
//! Entries lost, hard state known: it follows, and neither votes nor campaigns until its log has
//! come as far again as it ever was ([`Lost::to`]), or as far as a leader's. A hard state that may
//! be lost: it takes part in nothing, because it may have promised a later leader not to follow an
//! earlier one. Nothing lost here, but what was committed is lost at the others: it takes part
//! in nothing either.
//!
//! Not here: finding out what is lost (`anchorhold_storage::log`), replacing replicas.

use std::fmt;
use std::sync::Arc;

use anchorhold_storage::{GroupId, LogPosition, LogStore, LogWrite, Lost, StateError};

use crate::log::write;

/// Why a replica does less than the others of its group.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Fence {
    /// It has lost entries, and has no vote until it has all of them again.
    CatchingUp {
        /// The index that its log must reach.
        index: u64,
    },
    /// It may have forgotten a vote: it takes part in nothing until it is replaced.
    Closed,
    /// Its group has gone on without what was committed here: it takes part in nothing until it is
    /// replaced.
    Ahead,
}

/// Where the loss of a replica ends that has lost nothing itself: see [`Fence::Ahead`]. If it has lost entries
/// before, the log keeps the later end, which is this one.
const NOWHERE: LogPosition = LogPosition { term: u64::MAX, index: 0 };

impl Fence {
    /// Whether the replica never takes part again: only another one in its place helps.
    pub(crate) fn is_final(self) -> bool {
        match self {
            Self::Closed | Self::Ahead => true,
            Self::CatchingUp { .. } => false,
        }
    }
}

impl fmt::Display for Fence {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::CatchingUp { index } => write!(
                formatter,
                "the disk lost entries of its log: it has no vote until its peers have sent them \
                 again (up to {index}, or to the end of a leader's log)"
            ),
            Self::Closed => formatter.write_str(
                "the disk may have lost its vote: it takes part in nothing until it is replaced",
            ),
            Self::Ahead => formatter.write_str(
                "data directories of other nodes were set back and lack what was committed here: \
                 it takes part in nothing until it is replaced; to save what it has, stop this \
                 node and keep its data directory",
            ),
        }
    }
}

/// The fence that a group's log calls for.
pub(crate) fn of(log: &dyn LogStore, group: GroupId) -> Option<Fence> {
    let lost = log.group(group)?.lost?;
    Some(match lost {
        Lost { to: NOWHERE, hard_state_known: false } => Fence::Ahead,
        Lost { hard_state_known: false, .. } => Fence::Closed,
        Lost { to, .. } => Fence::CatchingUp { index: to.index },
    })
}

/// At the start: notes that a group which should be in the log has lost everything, if the log is
/// damaged in a way that allows for that.
///
/// # Errors
/// If that cannot be stored.
pub(crate) async fn close_if_forgotten(
    log: &Arc<dyn LogStore>,
    group: GroupId,
) -> Result<(), StateError> {
    if log.group(group).is_some() || !log.unknown_groups_may_be_lost() {
        return Ok(());
    }
    close(log, group).await
}

/// Notes that a group has lost everything, its vote included.
///
/// # Errors
/// If that cannot be stored.
pub(crate) async fn close(log: &Arc<dyn LogStore>, group: GroupId) -> Result<(), StateError> {
    let to = LogPosition { term: u64::MAX, index: u64::MAX >> 1 };
    let lost = Lost { to, hard_state_known: false };
    write::write(log, LogWrite::MarkLost { group, from: 0, lost }).await
}

/// Notes that a group's other replicas lack what was committed here. All that its log holds stays.
///
/// # Errors
/// If that cannot be stored.
pub(crate) async fn close_ahead(log: &Arc<dyn LogStore>, group: GroupId) -> Result<(), StateError> {
    let lost = Lost { to: NOWHERE, hard_state_known: false };
    write::write(log, LogWrite::MarkLost { group, from: u64::MAX >> 1, lost }).await
}
