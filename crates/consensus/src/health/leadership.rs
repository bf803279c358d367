//! Decides when a replica campaigns, grants a pre-vote and resigns. Pure.
//!
//! The input is a [`View`] of one group, and the output is an [`Action`]. How long a Raft message
//! takes is no part of the view, so load alone starts no election.
//!
//! A leader is *gone* if none is known, if its node is lost, or if that node denies leading. A replica
//! campaigns and grants pre-votes only then, so one voter's suspicion deposes nobody. No safety
//! depends on any of this: a wrong decision costs an election.
//!
//! Not here: when a node is lost (`liveness`), where an unhealthy leader transfers to (`policy`),
//! carrying out an action (`worker::election`).

#[cfg(test)]
mod tests;

use std::cmp::Reverse;
use std::time::Duration;

use crate::format::wire::WireLogId;

/// Each voter campaigns this much after the one before it.
pub(crate) const TURN: Duration = Duration::from_millis(250);
/// How long a voter on an unhealthy node leaves the election to the healthy ones.
const UNHEALTHY_DELAY: Duration = Duration::from_secs(2);
/// A leader whose work has waited this long asks whether a quorum still follows it.
const CONFIRM_AFTER: Duration = Duration::from_secs(1);
/// A leader is stuck once work has waited this long without any progress.
pub(crate) const STUCK_AFTER: Duration = Duration::from_secs(10);

/// Why a replica has started an election.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ElectionCause {
    /// The shard was just created or split off.
    NewShard,
    /// The replica knew no leader: after a restart, or after an election without a winner.
    NoLeader,
    /// The leader's node was silent or refused connections.
    LeaderLost,
    /// The leader's node said that it does not lead.
    LeaderResigned,
    /// The leader asked the replica to take over.
    Transfer,
}

impl ElectionCause {
    /// All causes.
    pub const ALL: [Self; 5] =
        [Self::NewShard, Self::NoLeader, Self::LeaderLost, Self::LeaderResigned, Self::Transfer];

    /// Its name in metrics and logs.
    pub fn label(self) -> &'static str {
        match self {
            Self::NewShard => "new_shard",
            Self::NoLeader => "no_leader",
            Self::LeaderLost => "leader_lost",
            Self::LeaderResigned => "leader_resigned",
            Self::Transfer => "transfer",
        }
    }
}

/// A voter, and what this node knows of its node.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Voter {
    pub(crate) id: u64,
    /// Its node is suspected or refuses connections.
    pub(crate) is_lost: bool,
    /// Its node has not responded for an election timeout.
    pub(crate) is_down: bool,
    pub(crate) is_healthy: bool,
    pub(crate) has_disk_space: bool,
}

/// The leader of the replica's term.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum Leader {
    #[default]
    Unknown,
    /// This replica.
    Own,
    /// Another replica, against which nothing is known.
    Live,
    /// Its node is lost.
    Lost,
    /// Its node has said that it does not lead.
    Denied,
}

/// A vote or pre-vote that was granted a moment ago. Its candidate gets time to win.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Grant {
    pub(crate) candidate: u64,
    pub(crate) is_pre_vote: bool,
    /// The candidate's time ends at this monotonic time.
    pub(crate) until: Duration,
}

/// A group as one of its replicas sees it. Points in time are monotonic.
#[derive(Clone, Debug, Default)]
pub(crate) struct View {
    pub(crate) now: Duration,
    /// What is added to timeouts while nodes are short of CPU.
    pub(crate) slack: Duration,
    pub(crate) shard: u64,
    pub(crate) id: u64,
    pub(crate) term: u64,
    pub(crate) last_log: Option<WireLogId>,
    /// One set, or two during a joint change.
    pub(crate) voter_sets: Vec<Vec<Voter>>,
    pub(crate) leader: Leader,
    /// The leader, or else the candidate that has this replica's vote.
    pub(crate) voted_for: Option<u64>,

    /// Whether it is a voter and not fenced.
    pub(crate) is_eligible: bool,
    pub(crate) leaderless_since: Duration,
    pub(crate) backoff_until: Duration,
    /// Whether it skips its turn: a candidate lacked its entries, or it is a new group's first leader.
    pub(crate) is_preferred: bool,
    /// Whether its node was starved or stuck lately. It then skips no turn, even with the longest log.
    pub(crate) is_impaired: bool,
    /// Whether its own pre-votes are in flight.
    pub(crate) is_campaigning: bool,
    pub(crate) grant: Option<Grant>,

    /// Whether Raft waits for the disk and handles no message.
    pub(crate) is_stalled: bool,
    /// How long a leader's work has waited without progress.
    pub(crate) waited: Duration,
    /// The voters for which entries wait in a narrow link. Another leader would need that link too.
    pub(crate) congested: Vec<u64>,
    /// Whether a leader has had no quorum, or a ReadIndex has failed, and none has succeeded since.
    pub(crate) is_unconfirmed: bool,
    /// The voter to which an unhealthy leader should transfer.
    pub(crate) transfer_to: Option<u64>,
}

/// A request for a pre-vote.
#[derive(Clone, Copy, Debug)]
pub(crate) struct PreVote {
    pub(crate) candidate: u64,
    /// The term in which it would campaign.
    pub(crate) term: u64,
    pub(crate) last_log: Option<WireLogId>,
}

/// Why a leader lets the others replace it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Resignation {
    QuorumLost,
    Stalled,
    Stuck,
}

/// Why a pre-vote is not granted.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum Rejection {
    #[error("the group has a leader")]
    HasLeader,
    #[error("another candidate comes first")]
    OtherCandidate,
    #[error("the candidate's log is too short")]
    ShortLog,
}

/// What a replica does next.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Action {
    /// Nothing: the group has a leader.
    Stay,
    /// Nothing: the leader is gone, and this replica cannot be elected.
    Abstain,
    WaitUntil(Duration),
    Campaign(ElectionCause),
    Resign(Resignation),
    /// Ask a quorum whether this replica still leads.
    Confirm,
    Transfer(u64),
    Grant,
    Reject(Rejection),
}

/// Decides the response to a pre-vote, or without one what the replica does by itself.
pub(crate) fn decide(view: &View, pre_vote: Option<PreVote>) -> Action {
    match (pre_vote, view.leader) {
        (Some(request), _) => respond(view, request),
        (None, Leader::Own) => lead(view),
        (None, Leader::Live) => Action::Stay,
        (None, Leader::Unknown) => campaign(view, ElectionCause::NoLeader),
        (None, Leader::Lost) => campaign(view, ElectionCause::LeaderLost),
        (None, Leader::Denied) => campaign(view, ElectionCause::LeaderResigned),
    }
}

/// Why a leader denies leading, if it does.
pub(crate) fn resignation(view: &View) -> Option<Resignation> {
    let others = || view.voters().filter(|voter| voter.id != view.id);
    let has_successor = others().any(|voter| voter.has_disk_space && !voter.is_lost);
    if !view.has_quorum(|voter| !voter.is_down) {
        Some(Resignation::QuorumLost)
    } else if view.is_stalled && view.is_waiting() && others().next().is_some() {
        Some(Resignation::Stalled)
    } else {
        let waits_for_link = !view.congested.is_empty()
            && !view.has_quorum(|voter| !voter.is_lost && !view.congested.contains(&voter.id));
        let is_stuck = STUCK_AFTER + view.slack <= view.waited && !waits_for_link;
        (is_stuck && has_successor).then_some(Resignation::Stuck)
    }
}

fn lead(view: &View) -> Action {
    let is_backing_off = view.now < view.backoff_until;
    match (resignation(view), view.transfer_to) {
        // A failed ReadIndex counts as waiting work until another one succeeds.
        (Some(Resignation::Stuck), _) if !is_backing_off => Action::Confirm,
        (Some(reason), _) => Action::Resign(reason),
        (None, None) if !view.is_unconfirmed && !view.is_waiting() => Action::Stay,
        (None, _) if is_backing_off => Action::WaitUntil(view.backoff_until),
        (None, Some(target)) if !view.is_unconfirmed => Action::Transfer(target),
        (None, _) => Action::Confirm,
    }
}

fn campaign(view: &View, cause: ElectionCause) -> Action {
    let held_until = view.open_grant().map_or(Duration::ZERO, |grant| grant.until);
    let held_until = held_until.max(view.backoff_until);
    if view.now < held_until {
        return Action::WaitUntil(held_until);
    }
    if !view.is_eligible || view.is_stalled || !view.has_quorum(|voter| !voter.is_lost) {
        return Action::Abstain;
    }
    let turn_at = view.leaderless_since + turn_delay(view);
    if view.now < turn_at { Action::WaitUntil(turn_at) } else { Action::Campaign(cause) }
}

/// How long the replica leaves the election to the others. The last leader comes first, so that a
/// restart moves no leaders. The order of the rest differs by shard, which spreads the leaders.
fn turn_delay(view: &View) -> Duration {
    if view.is_preferred && !view.is_impaired {
        return Duration::ZERO;
    }
    let mut order: Vec<&Voter> = view.voters().filter(|voter| !voter.is_lost).collect();
    if order.iter().any(|voter| voter.is_healthy) {
        order.retain(|voter| voter.is_healthy);
    }
    let first = view.shard.checked_rem(order.len() as u64).unwrap_or(0);
    order.rotate_left(usize::try_from(first).unwrap_or(0));
    order.sort_by_key(|voter| Some(voter.id) != view.voted_for);
    let turn = (0..).zip(order).find(|(_, voter)| voter.id == view.id);
    turn.map_or(UNHEALTHY_DELAY + view.slack, |(turn, _): (u32, _)| turn * TURN)
}

fn respond(view: &View, request: PreVote) -> Action {
    // The request itself may show that the known leader is gone.
    let is_from_later_term = view.term + 1 < request.term;
    let is_from_leader = view.voted_for == Some(request.candidate) && view.term < request.term;
    let has_leader = match view.leader {
        Leader::Own => resignation(view).is_none(),
        Leader::Live => !is_from_leader,
        Leader::Unknown | Leader::Lost | Leader::Denied => false,
    };
    let has_voted_for_another =
        view.open_grant().is_some_and(|it| !it.is_pre_vote && it.candidate != request.candidate);
    if has_leader && !is_from_later_term {
        Action::Reject(Rejection::HasLeader)
    } else if request.last_log < view.last_log {
        Action::Reject(Rejection::ShortLog)
    } else if has_voted_for_another || comes_first(view, request) {
        Action::Reject(Rejection::OtherCandidate)
    } else {
        Action::Grant
    }
}

/// Whether this replica should be elected instead of a candidate. Of two voters that ask each other
/// at once one yields, so their votes do not split.
fn comes_first(view: &View, request: PreVote) -> bool {
    let is_healthy = |id| view.voters().any(|voter| voter.id == id && voter.is_healthy);
    let own = (view.last_log, is_healthy(view.id));
    let other = (request.last_log, is_healthy(request.candidate));
    if view.is_campaigning {
        return (other, Reverse(request.candidate)) < (own, Reverse(view.id));
    }
    // Its campaign only waits for a permit, and an unhealthy winner would transfer at once.
    other < own && matches!(decide(view, None), Action::Campaign(_))
}

impl View {
    /// The voters of all sets. One that is in two sets comes twice.
    pub(crate) fn voters(&self) -> impl Iterator<Item = &Voter> {
        self.voter_sets.iter().flatten()
    }

    /// Whether the voters that count are a majority of every set.
    pub(crate) fn has_quorum(&self, counts: impl Fn(&Voter) -> bool) -> bool {
        self.voter_sets.iter().all(|set| set.len() / 2 < set.iter().filter(|it| counts(it)).count())
    }

    fn is_waiting(&self) -> bool {
        CONFIRM_AFTER + self.slack <= self.waited
    }

    /// The last grant, if its candidate may still win.
    fn open_grant(&self) -> Option<Grant> {
        let is_lost = |id: u64| self.voters().any(|voter| voter.id == id && voter.is_lost);
        self.grant.filter(|grant| self.now < grant.until && !is_lost(grant.candidate))
    }
}
