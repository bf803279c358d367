//! Keeps a node from accepting keys and tokens by a copy of the catalog that it knows to be stale.
//!
//! A node that does not reach the catalog's leader may still reach every shard. So it asks its peers for
//! a read index of the catalog. Only a quorum gives one, so the loss of the quorum makes no node stale.
//!
//! ```text
//! Current ── lacks a committed entry ──▶ Behind ── still lacks it after 6 s, and no leader ──▶ Stale
//!    ▲─────────────────────────────────────┴───────────────── applies it ───────────────────────┘
//! ```
//!
//! A node that has a leader checks only when that leader tells it to, and is stale once it has not
//! advanced for 10 s. A node that only small messages reach, from any peer, is stale without a read
//! index: its requests for one may wait behind a large message, while the calls that it forwards pass. It
//! is current only while the probes show that no peer is ahead of it.
//!
//! A node that has just started may have missed any change, so calls wait until it has caught up, or
//! until no quorum is to be had.
//!
//! Not here: moving the catalog's leadership, which usually ends the lag first
//! (`scheduler::catalog_leader`).

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use anchorhold_consensus::{NodeLiveness, ReadError, ReadLevel};
use anchorhold_model::{NodeId, ShardId};
use anchorhold_proto::{Failure, Reason};
use futures::StreamExt as _;
use futures::stream::FuturesUnordered;

use super::Core;
use super::quorum::QuorumLoss;
use super::stalled_members::STALLED_AFTER;
use crate::deadline::Deadline;
use crate::protocol::{NodeReply, NodeRequest};

/// Time between two checks.
const INTERVAL: Duration = Duration::from_millis(500);
/// Longest wait for a read index from the leader.
const READ_TIMEOUT: Duration = Duration::from_millis(1_500);
/// Longest wait for a peer that fetches one.
const ASK_TIMEOUT: Duration = Duration::from_secs(2);
/// How long a node may lack an entry. With the 4 s until a leader is silent and the second in which
/// streams end, this must stay below the promised 15 s.
const GRACE: Duration = Duration::from_secs(6);
/// How often a call that waits after the start checks whether it may go on.
const WAIT_INTERVAL: Duration = Duration::from_millis(10);

/// Why a stale node is not ready.
pub(crate) const STALE: &str =
    "this node does not reach the catalog's leader and lacks changes, which may revoke access";

/// The result of the last check.
#[derive(Default)]
pub(crate) struct CatalogLag {
    is_stale: AtomicBool,
    /// Whether the leader has said since the last check that this node lacks an entry.
    is_check_due: AtomicBool,
    /// Whether calls need not wait although the catalog was not confirmed since the start.
    serves_unconfirmed: AtomicBool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum State {
    Current,
    Behind { index: u64, since: Duration },
    Stale { index: u64 },
}

/// What one check has found.
#[derive(Clone, Copy)]
struct Check {
    /// Monotonic time.
    now: Duration,
    applied: u64,
    /// `None` if no node had a quorum's confirmation, or none was asked.
    committed: Option<u64>,
    has_leader: bool,
    /// When the replica last appended or applied an entry.
    advanced_at: Duration,
    /// What a starved node adds to the time in which it must advance.
    slack: Duration,
}

impl State {
    fn after(self, check: Check) -> Self {
        let Check { now, applied, committed, has_leader, advanced_at, slack } = check;
        let stale_from = |since: Duration| {
            if has_leader { since.max(advanced_at) + STALLED_AFTER + slack } else { since + GRACE }
        };
        let state = match self {
            Self::Behind { index, .. } | Self::Stale { index } if index <= applied => Self::Current,
            Self::Current | Self::Behind { .. } | Self::Stale { .. } => self,
        };
        let Some(index) = committed else { return state };
        // After a failover the log may end before the entry that was missing.
        if index <= applied {
            return Self::Current;
        }
        match state {
            Self::Current => Self::Behind { index, since: now },
            Self::Behind { since, .. } if now < stale_from(since) => state,
            Self::Behind { .. } | Self::Stale { .. } => Self::Stale { index },
        }
    }
}

/// Checks the lag until the node stops. A node that follows a leader sends nothing.
pub(crate) async fn run(core: Arc<Core>) {
    let (lag, liveness) = (&core.catalog_lag, NodeLiveness(&core.host));
    let (mut state, mut quorum_seen_at) = (State::Current, core.clock.monotonic());
    let (mut position, mut advanced_at) = ((None, 0), Duration::ZERO);
    loop {
        tokio::time::sleep(INTERVAL).await;
        let is_settled = !lag.is_check_due.swap(false, Ordering::Relaxed)
            && state == State::Current
            && core.is_catalog_confirmed()
            && liveness.has_catalog_leader();
        let committed = if is_settled { None } else { ask_for_read_index(&core).await };
        let status = core.host.catalog_replica().status();
        let (now, applied) = (core.clock.monotonic(), status.applied_index.unwrap_or(0));
        let has_leader = liveness.has_catalog_leader();
        if position != (status.last_index, applied) || core.state.is_full() {
            (position, advanced_at) = ((status.last_index, applied), now);
        }
        let slack = liveness.starvation_delay();
        state = state.after(Check { now, applied, committed, has_leader, advanced_at, slack });
        if status.fence.is_none() && committed.is_some_and(|index| index <= applied) {
            core.catalog_view.note_confirmed();
        }
        quorum_seen_at = committed.map_or(quorum_seen_at, |_| now);
        // Nothing is applied to a full state, and the node is needed to make room.
        let serves = core.is_catalog_confirmed()
            || core.state.is_full()
            || quorum_seen_at + GRACE + liveness.starvation_delay() < now
            || state == State::Current && (core.host.is_fenced() || lacks_voters(&core));
        lag.serves_unconfirmed.store(serves, Ordering::Relaxed);
        let is_stale = matches!(state, State::Stale { .. })
            || !has_leader && is_blocked_and_behind(&core, applied);
        match (lag.is_stale.swap(is_stale, Ordering::Relaxed), is_stale) {
            (false, true) => tracing::warn!("{STALE}; refusing API keys and tokens"),
            (true, false) => tracing::info!("the catalog has caught up; accepting keys and tokens"),
            (false, false) | (true, true) => {}
        }
    }
}

/// Has the next check ask for a read index although this node follows a leader.
pub(crate) fn request_check(core: &Core) {
    core.catalog_lag.is_check_due.store(true, Ordering::Relaxed);
}

/// Whether this node hears no peer, although small messages pass to one that may have applied more.
fn is_blocked_and_behind(core: &Core, applied: u64) -> bool {
    let (catalog, liveness) = (core.catalog(), NodeLiveness(&core.host));
    let is_ahead = |node| liveness.catalog_index(node).is_none_or(|index| applied < index);
    let peers = || catalog.nodes.keys().copied().filter(|node| *node != core.place.node);
    peers().any(|node| liveness.is_blocked(node) && is_ahead(node))
        && !peers().any(|node| core.host.is_heard(node))
}

/// Whether too many of the catalog's voters are lost to this node for a quorum.
fn lacks_voters(core: &Core) -> bool {
    let is_lost = |node| node != core.place.node && NodeLiveness(&core.host).is_lost(node);
    let mut loss = QuorumLoss::default();
    loss.add(ShardId::CATALOG, core.host.catalog_voters(), is_lost);
    !loss.shards.is_empty()
}

/// The first read index that any node gets, this one included.
async fn ask_for_read_index(core: &Core) -> Option<u64> {
    if core.host.is_fenced() {
        return None;
    }
    let ask = |node: NodeId| async move {
        if node == core.place.node {
            return read_index(core).await;
        }
        match core.ask_node(node, &NodeRequest::CatalogReadIndex, ASK_TIMEOUT).await {
            Ok(NodeReply::CatalogReadIndex(index)) => index,
            Ok(_) | Err(_) => None,
        }
    };
    let mut nodes: Vec<NodeId> = core.catalog().nodes.keys().copied().collect();
    nodes.retain(|node| !core.host.is_silent(*node) || NodeLiveness(&core.host).is_blocked(*node));
    let mut responses: FuturesUnordered<_> = nodes.into_iter().map(ask).collect();
    loop {
        if let Some(index) = responses.next().await? {
            return Some(index);
        }
    }
}

/// A committed index of the catalog that covers all earlier changes, if a quorum confirms one.
pub(crate) async fn read_index(core: &Core) -> Option<u64> {
    if !NodeLiveness(&core.host).has_catalog_leader() {
        return None;
    }
    // This node need not have applied it: its disk may be slow.
    let replica = core.host.catalog_replica();
    let timeout = READ_TIMEOUT + NodeLiveness(&core.host).starvation_delay();
    match replica.read_barrier_within(ReadLevel::Linearizable, timeout, Duration::ZERO, None).await
    {
        Ok(_) => replica.status().applied_index,
        Err(ReadError::Behind { needed, .. }) => Some(needed),
        Err(ReadError::NoLeader { .. } | ReadError::Stopped { .. }) => None,
    }
}

/// Whether this node refuses API keys and tokens. A fenced node never catches up, and serves the salvage.
pub(crate) fn is_stale(core: &Core) -> bool {
    core.catalog_lag.is_stale.load(Ordering::Relaxed) && !core.host.is_fenced()
}

/// Whether API keys and tokens may be checked against the catalog here right away.
pub(crate) fn is_usable(core: &Core) -> bool {
    let serves_unconfirmed = core.catalog_lag.serves_unconfirmed.load(Ordering::Relaxed);
    (core.is_catalog_confirmed() || serves_unconfirmed) && !is_stale(core)
}

/// Waits until [`is_usable`], unless the node is stale.
///
/// # Errors
/// NODE_STARTING, on which the SDKs of every release go to another node.
pub(crate) async fn wait_until_usable(core: &Core, deadline: &Deadline) -> Result<(), Failure> {
    while !is_usable(core) {
        if is_stale(core) {
            return Err(stale());
        }
        if deadline.has_passed() {
            let message = "this node has not caught up with the catalog since its start";
            return Err(Failure::new(Reason::NodeStarting, message));
        }
        tokio::time::sleep(WAIT_INTERVAL).await;
    }
    Ok(())
}

/// What a stale node refuses a call with.
pub(crate) fn stale() -> Failure {
    Failure::new(Reason::NodeStarting, format!("{STALE}; use another node"))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Takes checks as (second, applied, committed), and says after which of them the node is stale.
    fn stale_at(has_leader: bool, checks: &[(u64, u64, Option<u64>)]) -> Vec<u64> {
        let (mut state, mut seconds) = (State::Current, Vec::new());
        let (mut before, mut advanced_at, slack) = (0, Duration::ZERO, Duration::ZERO);
        for &(second, applied, committed) in checks {
            let now = Duration::from_secs(second);
            if before != applied {
                (before, advanced_at) = (applied, now);
            }
            state = state.after(Check { now, applied, committed, has_leader, advanced_at, slack });
            if matches!(state, State::Stale { .. }) {
                seconds.push(second);
            }
        }
        seconds
    }

    #[test]
    fn a_node_without_a_leader_is_stale_from_six_seconds_on_until_it_has_caught_up() {
        let checks = [
            (0, 1, Some(2)),
            (3, 1, None),
            (5, 1, Some(3)),
            (6, 1, Some(4)),
            (7, 1, None),
            (8, 3, Some(4)),
            (9, 4, None),
        ];
        assert_eq!(stale_at(false, &checks), [6, 7, 8]);
        assert!(stale_at(true, &checks).is_empty(), "a node that follows a leader is only slow");
    }

    #[test]
    fn no_node_becomes_stale_without_a_quorum_without_a_change_or_while_it_makes_progress() {
        assert!(stale_at(false, &[(0, 1, Some(2)), (60, 1, None)]).is_empty());
        assert!(stale_at(false, &[(0, 1, Some(1)), (60, 1, Some(1))]).is_empty());
        assert!(stale_at(false, &[(0, 1, Some(2)), (9, 2, Some(3)), (18, 3, Some(4))]).is_empty());
    }

    #[test]
    fn an_entry_that_a_failover_has_lost_is_not_waited_for() {
        assert_eq!(stale_at(false, &[(0, 1, Some(9)), (6, 1, Some(9)), (7, 3, Some(3))]), [6]);
    }

    #[test]
    fn a_node_with_a_leader_is_stale_once_it_has_not_advanced_for_ten_seconds() {
        let checks = [(0, 1), (9, 2), (18, 2), (19, 2), (20, 9)];
        assert_eq!(stale_at(true, &checks.map(|(at, applied)| (at, applied, Some(9)))), [19]);
    }
}
