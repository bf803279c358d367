//! Asks for votes and answers such requests.
//!
//! The pre-vote round runs here and not in openraft, whose rule for granting one is a lease that
//! heartbeats renew. The election that follows is openraft's.
//!
//! Not here: the rules (`health::leadership`), when campaigns run (`worker::election`).

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use futures::StreamExt as _;
use futures::stream::FuturesUnordered;
use openraft::async_runtime::WatchReceiver;

use super::Replica;
use super::election::ElectionState;
use super::network::log_query;
use crate::format::header::membership_of;
use crate::format::types::{LogId, Vote, VoteRequest, VoteResponse};
use crate::format::wire::{from_wire_log_id, to_wire_log_id};
use crate::health::leadership::{
    Action, ElectionCause, Grant, Leader, PreVote, Rejection, TURN, View, decide,
};

/// How long a candidate waits for its votes before it may ask for pre-votes again. Later votes count too.
const CANDIDATE_WAIT: Duration = Duration::from_millis(500);
/// How long a voter waits for the candidate that has its vote.
const VOTER_WAIT: Duration = Duration::from_secs(1);
/// How long a response waits for Raft, which may be loading a snapshot. The sender must have given up
/// by then, because it takes a rejected [`log_query`] for a replica without a log.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(10);

impl Replica {
    /// Bootstraps the group, if nobody has yet. Every voter may do this, with the same members.
    pub(crate) async fn found(&self) {
        let members = membership_of(&self.state().descriptor).nodes;
        self.election.lock().is_new = true;
        self.note_own_vote(&mut self.election.lock(), 1);
        match self.raft.initialize(members).await {
            Ok(()) => self.elections.count(ElectionCause::NewShard),
            Err(error) => {
                tracing::debug!(shard = self.group.shard, %error, "the group was founded before");
            }
        }
        self.request_check();
    }

    /// Notes that nobody leads the term in which a split child begins, although its vote names a
    /// leader. The first election is left to the parent's leader.
    pub(crate) fn begin_after_split(&self, vote: Vote) {
        let mut state = self.election.lock();
        (state.denied_term, state.is_new) = (Some(vote.leader_id.term), true);
        state.backoff_until = self.freshness.now() + VOTER_WAIT + self.fitness.slack();
    }

    /// Has a replica that was just opened campaign without waiting for its turn.
    pub(crate) async fn campaign(self: Arc<Self>) {
        // Raft has published its metrics by the time it responds.
        self.query_raft(VOTER_WAIT).await;
        let mut state = self.election.lock();
        (state.is_preferred, state.backoff_until) = (true, Duration::ZERO);
        self.request_check();
    }

    /// Asks for pre-votes, and with a quorum of them for votes. Returns when the group has a leader
    /// or this attempt has failed.
    pub(crate) async fn run_campaign(&self) {
        let view = {
            let mut state = self.election.lock();
            state.is_campaigning = true;
            self.election_view(&state)
        };
        let is_supported =
            matches!(decide(&view, None), Action::Campaign(_)) && self.pre_vote(&view).await;
        let Some(cause) = self.end_pre_vote(view.term, is_supported) else {
            return self.doubt_leader();
        };
        tracing::info!(shard = self.group.shard, cause = cause.label(), "starting an election");
        self.elections.count(cause);
        let elected = async {
            drop(self.raft.trigger().elect(false).await);
            self.until(|it| it.local_committed.is_some_and(|id| view.term < id.leader_id.term))
                .await;
        };
        drop(tokio::time::timeout(CANDIDATE_WAIT + view.slack, elected).await);
    }

    /// Raft's vote and last log id, once it has handled everything that it was sent before.
    pub(super) async fn query_raft(&self, timeout: Duration) -> Option<VoteResponse> {
        let timeout = timeout + self.fitness.slack();
        tokio::time::timeout(timeout, self.raft.pre_vote(log_query())).await.ok()?.ok()
    }

    /// Whether a quorum would vote for this replica.
    async fn pre_vote(&self, view: &View) -> bool {
        let stored = self.raft.metrics().borrow_watched().membership_config.clone();
        let last_log = view.last_log.map(from_wire_log_id);
        let request = &VoteRequest::new(Vote::new(view.term + 1, view.id), last_log);
        let others = view.voters().filter(|voter| voter.id != view.id && !voter.is_lost);
        let others: BTreeSet<u64> = others.map(|voter| voter.id).collect();
        let asked = others.into_iter().filter_map(|id| {
            let client = self.network.client(id, stored.membership().get_node(&id)?, false);
            Some(async move { (id, client.request_pre_vote(request).await) })
        });
        let mut responses: FuturesUnordered<_> = asked.collect();
        let mut granted = BTreeSet::from([view.id]);
        while !view.has_quorum(|voter| granted.contains(&voter.id)) {
            let Some((id, response)) = responses.next().await else { return false };
            // A voter in a later term counts: the election cannot disturb it, and teaches its term.
            let is_ahead = |it: &VoteResponse| {
                view.term < it.vote.leader_id.term && it.last_log_id <= last_log
            };
            if response.is_some_and(|it| it.vote_granted || is_ahead(&it)) {
                granted.insert(id);
            }
        }
        // The metrics are behind while Raft saves a vote.
        let Some(VoteResponse { vote, .. }) = self.query_raft(VOTER_WAIT).await else {
            return false;
        };
        let has_won = vote.committed && vote.leader_id.voted_for == view.id;
        vote.leader_id.term == view.term && !has_won
    }

    /// Returns the cause of the election, if the pre-vote has succeeded and one is still needed.
    fn end_pre_vote(&self, term: u64, is_supported: bool) -> Option<ElectionCause> {
        let mut state = self.election.lock();
        state.is_campaigning = false;
        let view = self.election_view(&state);
        let Action::Campaign(cause) = decide(&view, None) else { return None };
        (is_supported && view.term == term).then(|| {
            self.note_own_vote(&mut state, term + 1);
            if state.is_new { ElectionCause::NewShard } else { cause }
        })
    }

    pub(super) fn note_own_vote(&self, state: &mut ElectionState, term: u64) {
        let until = self.freshness.now() + CANDIDATE_WAIT + self.fitness.slack();
        let grant = Grant { candidate: self.replica_id.0, is_pre_vote: false, until };
        state.grant = Some((term, grant));
    }

    /// Notes that a candidate whose log ends at `last` holds every committed entry.
    pub(crate) fn trust_candidate(&self, candidate: u64, last: LogId) {
        self.election.lock().trusted = Some((candidate, Some(last)));
    }

    /// Checks that no fence keeps the replica from voting for this candidate.
    ///
    /// # Errors
    /// The fence.
    pub(crate) fn may_vote_for(&self, request: &VoteRequest) -> Result<(), String> {
        let candidate = (request.vote.leader_id.voted_for, request.last_log_id);
        let is_trusted = self.election.lock().trusted == Some(candidate);
        if is_trusted { self.may_follow() } else { self.may_vote() }
    }

    /// Responds to a pre-vote, or to a [`log_query`].
    ///
    /// # Errors
    /// Why it is rejected.
    pub(crate) async fn answer_pre_vote(
        &self,
        request: VoteRequest,
    ) -> Result<VoteResponse, String> {
        // If this replica leads, the sender may not know that.
        self.send_heartbeat();
        let (is_query, last_log) = (request.vote == log_query().vote, request.last_log_id);
        if !is_query {
            self.judge_pre_vote(&request).map_err(|rejection| rejection.to_string())?;
        }
        // Through Raft's queue, so that the response does not overtake that to an earlier vote.
        let own = self.query_raft(RESPONSE_TIMEOUT).await.ok_or("the replica does not respond")?;
        Ok(VoteResponse::new(own.vote, own.last_log_id, !is_query && own.last_log_id <= last_log))
    }

    fn judge_pre_vote(&self, request: &VoteRequest) -> Result<(), Rejection> {
        let (candidate, term) = (request.vote.leader_id.voted_for, request.vote.leader_id.term);
        let last_log = request.last_log_id.as_ref().map(to_wire_log_id);
        let mut state = self.election.lock();
        let view = self.election_view(&state);
        let action = decide(&view, Some(PreVote { candidate, term, last_log }));
        if action == Action::Reject(Rejection::HasLeader) {
            self.doubt_leader();
            return Err(Rejection::HasLeader);
        }
        if view.leader == Leader::Live {
            state.denied_term = Some(view.term);
        }
        self.request_check();
        if action == Action::Reject(Rejection::ShortLog) {
            (state.is_preferred, state.backoff_until) = (true, Duration::ZERO);
        }
        if let Action::Reject(rejection) = action {
            return Err(rejection);
        }
        // The same candidate gets time only once in a term: one that cannot win must not keep the
        // others from campaigning.
        if state.grant.is_none_or(|(last, grant)| (last, grant.candidate) != (term, candidate)) {
            let until = view.now + TURN + view.slack;
            state.grant = Some((term, Grant { candidate, is_pre_vote: true, until }));
        }
        Ok(())
    }

    /// Responds to a request for a vote.
    ///
    /// # Errors
    /// If Raft has stopped.
    pub(crate) async fn answer_vote(
        &self,
        mut request: VoteRequest,
    ) -> Result<VoteResponse, String> {
        // The candidate has a quorum's pre-votes or the leader's consent, so openraft's lease is
        // overridden as in a transfer.
        request.leadership_transfer_from = Some(self.raft.metrics().borrow_watched().vote);
        let (candidate, term) = (request.vote.leader_id.voted_for, request.vote.leader_id.term);
        let until = self.freshness.now() + VOTER_WAIT + self.fitness.slack();
        let grant = Grant { candidate, is_pre_vote: false, until };
        let before = self.election.lock().grant.replace((term, grant));
        let response = self.raft.vote(request).await.map_err(|error| error.to_string())?;
        if !response.vote_granted {
            self.election.lock().grant = before;
        }
        self.note_activity();
        self.request_check();
        Ok(response)
    }
}
