//! Gets one request of one shard done: here if this node can, else at a node that can.
//!
//! The node that a client talks to tries; nodes that are asked never send a request on (but for a
//! tick, and as a `relay` to a node that is named), so no request goes in circles. Refusals correct what
//! is known of the shard: leaders named are followed, newer descriptors learned. Everything ends
//! with the deadline; a node that is silent leaves time for the others (`try_time`), and is given up
//! once it is suspected. A large call waits while its node is alive (`long_call`).
//! Repeating a write is safe because its operation id is the same.

use std::sync::Arc;
use std::time::Duration;

use anchorhold_consensus::{CallError, NodeLiveness, SharedBarrier};
use anchorhold_model::catalog::CatalogState;
use anchorhold_model::{Command, NodeId, ShardDescriptor};
use anchorhold_proto::limits;
use bytes::Bytes;
use futures::future::{BoxFuture, Either};
use metrics::counter;

use crate::core::admission::LeaderWait;
use crate::core::call_stats::Outcome;
use crate::core::{Core, Place, isolation, slow_calls};
use crate::deadline::Deadline;
use crate::protocol::{
    self, Level, NodeReply, NodeRequest, Read, ShardCall, ShardError, ShardReply, ShardRequest,
};
use crate::shard::{affinity, long_call, millis, relay};
use crate::telemetry::name;

/// How long one try may take before another node is asked, at most.
const TRY_TIMEOUT: Duration = Duration::from_secs(2);
/// Less is no share of what is left: a healthy node could not answer in it either.
pub(crate) const TRY_TIMEOUT_MIN: Duration = Duration::from_millis(250);
/// How long one try of a split may take.
const SPLIT_TIMEOUT: Duration = Duration::from_secs(60);
/// Kept of a try for the way of its answer, at most.
const ANSWER_TIME_MAX: Duration = Duration::from_millis(50);
/// How often a try looks whether the shard is led elsewhere by now.
const LEADER_CHECK_INTERVAL: Duration = Duration::from_millis(20);
/// Bytes of a request and its answer up to which a try ends when its node is suspected. More may fill a
/// narrow link, and delay the probes.
const SMALL_BYTES_MAX: usize = 64 << 10;
/// First pause between rounds, doubled up to [`PAUSE_MAX`].
const PAUSE_MIN: Duration = Duration::from_millis(5);
const PAUSE_MAX: Duration = Duration::from_millis(100);

/// What is known after some tries.
struct Tries {
    /// A write was sent and its outcome never heard.
    unknown: bool,
    /// The shard's leader answers, and takes long.
    is_slow: bool,
    /// A replica had no room for a read.
    is_busy: bool,
    /// No node of the shard's region is heard.
    is_region_down: bool,
    /// Nodes asked in this round without success.
    failed: Vec<NodeId>,
    /// The error that tells most.
    last: Option<ShardError>,
    pause: Duration,
}

impl Core {
    /// Gets a request done, retrying until the deadline.
    ///
    /// # Errors
    /// [`ShardError`]. `StaleEpoch` is returned at once, after it was learned: the caller routes
    /// anew. `OutcomeUnknown` if a write may have taken effect.
    pub async fn ask(
        &self,
        shard: &Arc<ShardDescriptor>,
        request: ShardRequest,
        deadline: &Deadline,
    ) -> Result<ShardReply, ShardError> {
        ask_boxed(self, shard, &request, None, deadline).await
    }
}

/// [`Core::ask`] for a caller that keeps its request, or has a barrier at the replica here. Not `async`, so
/// that the future is compiled once, here, and not in each module that awaits it.
#[inline(never)]
pub(crate) fn ask_boxed<'a>(
    core: &'a Core,
    shard: &'a ShardDescriptor,
    request: &'a ShardRequest,
    barrier: Option<&'a Arc<SharedBarrier>>,
    deadline: &'a Deadline,
) -> BoxFuture<'a, Result<ShardReply, ShardError>> {
    Box::pin(async move {
        let begun = core.clock.monotonic();
        let (preferred, _forwarded) = affinity::preferred(core, shard, request).unzip();
        let answer = Dispatch { core, shard, request, barrier, deadline, preferred }.run().await;
        let now = core.clock.monotonic();
        let outcome = match &answer {
            // The caller routes anew, and its client sees no error.
            Ok(_) | Err(ShardError::StaleEpoch { .. }) => Outcome::Ok,
            Err(ShardError::Busy) => Outcome::Overloaded,
            Err(_) => Outcome::Error,
        };
        let took = now.saturating_sub(begun);
        core.call_stats.note_request(shard.shard_id, outcome, took, now);
        slow_calls::note_request(shard.shard_id, took);
        answer
    })
}

/// [`Core::serve`] for other modules. It stands beside [`ask_boxed`] to share one compiled copy with it.
#[inline(never)]
pub(crate) fn serve_boxed<'a>(
    core: &'a Core,
    call: ShardCall,
    deadline: &'a Deadline,
) -> BoxFuture<'a, Result<ShardReply, ShardError>> {
    Box::pin(core.serve(call, deadline))
}

/// One request on its way to a replica of one shard.
#[derive(Clone, Copy)]
struct Dispatch<'a> {
    core: &'a Core,
    shard: &'a ShardDescriptor,
    request: &'a ShardRequest,
    barrier: Option<&'a Arc<SharedBarrier>>,
    deadline: &'a Deadline,
    /// Asked before the replica here.
    preferred: Option<NodeId>,
}

impl<'a> Dispatch<'a> {
    async fn run(self) -> Result<ShardReply, ShardError> {
        let Self { core, shard, request, deadline, .. } = self;
        let mut tries = Tries::default();
        while !deadline.has_passed() && !tries.is_region_down && !self.is_cut_off(&mut tries) {
            let _leader_wait = self.leader_wait(&tries);
            let Some(node) = self.choose(&tries.failed) else {
                self.end_round(&mut tries).await?;
                continue;
            };
            let answer = match self.see_alive(node).await {
                Ok(()) => self.try_node(node, request.clone(), tries.is_slow).await,
                Err(error) => Err(error),
            };
            if answer.is_ok() && request.needs_leader() {
                core.routes.set_leader(shard.shard_id, Some(node));
            }
            let Err(error) = answer else { return answer };
            match &error {
                ShardError::StaleEpoch { descriptors, .. } => {
                    if !core.routes.learn(descriptors.iter().cloned()) {
                        // The node that refuses knows no more than this one: it is about to.
                        tokio::time::sleep(PAUSE_MIN.min(deadline.remaining())).await;
                    }
                    let descriptors = descriptors.clone();
                    return Err(ShardError::StaleEpoch { descriptors, maybe_done: tries.unknown });
                }
                // A read may find room at another replica.
                ShardError::Busy if !request.is_write() => tries.is_busy = true,
                // The search has used all of the time: elsewhere it would begin anew.
                ShardError::TimeUp if may_read_all(request) => return Err(error),
                ShardError::Busy
                | ShardError::DiskFull
                | ShardError::NotSplit { .. }
                | ShardError::NotMerged { .. }
                | ShardError::MapLost
                | ShardError::Misunderstood { .. } => {
                    return Err(if tries.unknown { ShardError::OutcomeUnknown } else { error });
                }
                ShardError::NotLeader { leader } => {
                    let news = leader.filter(|leader| !tries.failed.contains(leader));
                    core.routes.set_leader(shard.shard_id, news);
                }
                ShardError::Merging => {
                    // It takes a few round trips: the same node knows first what comes of it.
                    tokio::time::sleep(PAUSE_MIN.min(deadline.remaining())).await;
                    tries.note(error);
                    continue;
                }
                ShardError::OutcomeUnknown => {
                    tries.unknown = true;
                    // Who has answered so is slow. To propose it all again would make it slower.
                    tries.is_slow = !core.silence.lasts(node, core.clock.monotonic());
                    if !tries.is_slow {
                        self.pass_over(node);
                    }
                }
                ShardError::Unreachable => self.pass_over(node),
                ShardError::NoLeader | ShardError::Behind | ShardError::SearchGaveUp { .. }
                    if !deadline.has_passed() =>
                {
                    // It had time enough. The next read would wait there as well.
                    core.lagging.begin(shard.shard_id, node, request, core.clock.monotonic());
                }
                ShardError::NoReplica
                | ShardError::NoLeader
                | ShardError::Behind
                | ShardError::Failed { .. }
                | ShardError::SearchGaveUp { .. }
                | ShardError::TimeUp => {}
            }
            tries.failed.push(node);
            tries.note(error);
        }
        Err(tries.into_error(request.is_write()))
    }

    /// Tells admission if the shard seems to have no leader: the replica here knows none, its node is
    /// silent, or every replica has been asked in vain.
    fn leader_wait(self, tries: &Tries) -> Option<LeaderWait<'a>> {
        let Self { core, shard, .. } = self;
        let is_silent = |node| core.host.is_silent(node);
        let is_leaderless = match core.host.replica(shard.shard_id) {
            Some(replica) => replica.leader().is_none_or(|leader| is_silent(leader.node_id)),
            None => core.routes.leader(shard.shard_id).is_some_and(is_silent),
        };
        let has_asked_all = PAUSE_MIN < tries.pause && !tries.is_busy && !tries.is_slow;
        let account = shard.range.start.account();
        (is_leaderless || has_asked_all).then(|| core.admission.wait_for_leader(account))
    }

    /// Whether a write should fail at once, so that its client has the time to try another node.
    fn is_cut_off(self, tries: &mut Tries) -> bool {
        let Self { core, request, .. } = self;
        let is_cut_off = tries.last.is_some() && request.is_write() && isolation::is_isolated(core);
        if is_cut_off {
            tries.note(ShardError::NoLeader);
        }
        is_cut_off
    }

    /// Pauses before the next round, unless the shard's region is down: waiting for that would use up
    /// the client's time, and leave the outcome of its write unknown.
    ///
    /// # Errors
    /// `Busy` for a photo that no replica had room for: another round would only add to their load.
    async fn end_round(self, tries: &mut Tries) -> Result<(), ShardError> {
        let Self { core, shard, request, deadline, .. } = self;
        if tries.is_busy && matches!(request, ShardRequest::Localize(_)) {
            return Err(ShardError::Busy);
        }
        // A node that has just started has not heard any region yet, so the voters must be silent too.
        let now = core.clock.monotonic();
        tries.is_region_down = shard.voters().all(|voter| core.silence.lasts(voter.node_id, now))
            && core.home_unavailable(shard.range.start).is_some();
        if !tries.is_region_down {
            tries.start_round(deadline).await;
        }
        Ok(())
    }

    /// Who did not answer is not taken for the leader any more: the next request would begin there. Nor is it
    /// asked before those that answered that they have no leader: they may have one by now.
    fn pass_over(self, node: NodeId) {
        let Self { core, shard, request, .. } = self;
        let now = core.clock.monotonic();
        if core.silence.lasts(node, now) {
            core.lagging.begin(shard.shard_id, node, request, now);
        }
        if core.routes.leader(shard.shard_id) == Some(node) {
            core.routes.set_leader(shard.shard_id, None);
        }
    }

    /// The next node to ask: those that could not answer such a read after the others, and last those that
    /// were silent a moment ago. `None` if all were asked in this round.
    fn choose(self, failed: &[NodeId]) -> Option<NodeId> {
        let Self { core, shard, request, .. } = self;
        let open = |node: &NodeId| !failed.contains(node);
        let now = core.clock.monotonic();
        let answers = |node: &NodeId| {
            open(node) && (*node == core.place.node || !core.silence.lasts(*node, now))
        };
        let lags = |node: &NodeId| core.lagging.lasts(shard.shard_id, *node, request, now);
        let first = self.first(&|node| answers(node) && !lags(node));
        let first = first.or_else(|| self.first(&answers));
        first.or_else(|| self.first(&open))
    }

    /// The first open node in the order in which a request is tried.
    fn first(self, open: &dyn Fn(&NodeId) -> bool) -> Option<NodeId> {
        let Self { core, shard, request, .. } = self;
        let here = core.host.replica(shard.shard_id);
        // After a failover the last known leader is no member any more, and silent.
        let may_lead =
            |node: &NodeId| shard.replica_on(*node).is_some() || core.host.is_heard(*node);
        let known = || core.routes.leader(shard.shard_id).filter(open).filter(may_lead);
        if request.needs_leader() {
            let heard = here.as_ref().and_then(|replica| replica.leader());
            let heard = heard.map(|leader| leader.node_id).filter(open);
            let voters = || shard.voters().map(|replica| replica.node_id).find(open);
            // A switchover or failover may have made a leader of what is known here as a learner.
            let learners = || shard.replicas.iter().map(|replica| replica.node_id).find(open);
            heard.or_else(known).or_else(voters).or_else(learners)
        } else {
            // Nearly every read ends at the first of these: the others are looked up only then.
            let here = here.filter(|replica| replica.has_begun());
            let here = here.map(|_| core.place.node).filter(open);
            self.preferred.filter(open).or(here).or_else(|| {
                read_order(&core.catalog(), &core.place, shard, known()).into_iter().find(open)
            })
        }
    }

    /// Finds out whether another node answers before it gets all of the time for a long search.
    async fn see_alive(self, node: NodeId) -> Result<(), ShardError> {
        let Self { core, request, .. } = self;
        if node == core.place.node || !may_read_all(request) {
            return Ok(());
        }
        let read = Read { level: Level::Local, at_least: None };
        let probe = ShardRequest::Get { ids: Vec::new(), read };
        self.try_node(node, probe, false).await.map(drop)
    }

    async fn try_node(
        self,
        node: NodeId,
        request: ShardRequest,
        is_slow: bool,
    ) -> Result<ShardReply, ShardError> {
        let Self { core, shard, deadline, .. } = self;
        let is_here = node == core.place.node;
        let timeout = try_time(&request, is_here || is_slow, deadline.remaining());
        // On a starved node another try would only add to the load.
        let timeout =
            deadline.remaining().min(timeout + NodeLiveness(&core.host).starvation_delay());
        let (is_write, needs_leader) = (request.is_write(), request.needs_leader());
        let (kind, answer_bytes) = (request.kind(), answer_bytes(&request));
        let is_long = may_read_all(&request)
            || matches!(request, ShardRequest::Split { .. } | ShardRequest::Merge(_));
        let (shard_id, epoch) = (shard.shard_id, shard.epoch);
        let (budget_ms, range) = (budget_ms(timeout), shard.range);
        let call = ShardCall { shard: shard_id, epoch, range, budget_ms, request };
        if is_here {
            return core.serve_behind(self.barrier.cloned(), call, &core.deadline(timeout)).await;
        }
        counter!(name::FORWARDED_TOTAL, "kind" => kind).increment(1);
        let via = needs_leader.then(|| relay::choose(core, node)).flatten();
        let (next, content) = match via {
            Some(via) => (via, NodeRequest::Relay { to: node, call: Box::new(call) }),
            None => (node, NodeRequest::Shard(Box::new(call))),
        };
        let left = deadline.remaining();
        let content = encode_call(content, left)?;
        // The other node's time begins when it has all of this.
        let bytes = content.len() + answer_bytes;
        let timeout = with_sending(timeout, bytes, left);
        let answer = if is_long || SMALL_BYTES_MAX < bytes {
            let timeout_max = if SMALL_BYTES_MAX < bytes { left } else { timeout };
            Either::Left(long_call::forward(core, next, content, timeout, timeout_max))
        } else {
            Either::Right(core.host.forward_unless_silent(next, content, timeout))
        };
        let answer = if needs_leader {
            tokio::select! {
                answer = answer => answer,
                () = self.led_elsewhere(node) => {
                    return Err(if is_write {
                        ShardError::OutcomeUnknown
                    } else {
                        ShardError::Unreachable
                    });
                }
            }
        } else {
            answer.await
        };
        let is_heard = answer.is_ok();
        let reply = read_answer(answer, is_write);
        if is_heard && !matches!(reply, Err(ShardError::Unreachable)) {
            core.silence.end(node);
        } else if TRY_TIMEOUT_MIN <= timeout {
            // Hardly anybody answers in less.
            core.silence.begin(node, core.clock.monotonic());
        }
        reply
    }

    /// Ends when the replica here hears of another leader than `node`: an answer from there will not
    /// come. Never ends if there is no replica here.
    async fn led_elsewhere(self, node: NodeId) {
        let at_first = self.heard_leader();
        loop {
            tokio::time::sleep(LEADER_CHECK_INTERVAL).await;
            if is_news(at_first, self.heard_leader(), node) {
                return;
            }
        }
    }

    fn heard_leader(self) -> Option<NodeId> {
        let replica = self.core.host.replica(self.shard.shard_id)?;
        replica.leader().map(|leader| leader.node_id)
    }
}

/// The nodes to ask for a read: those of this region before all others. Within each group the
/// leader comes first; then here this zone, and abroad the voters.
fn read_order(
    catalog: &CatalogState,
    place: &Place,
    shard: &ShardDescriptor,
    leader: Option<NodeId>,
) -> Vec<NodeId> {
    let rank = |node: &NodeId| {
        let record = catalog.nodes.get(node);
        let near = record.filter(|record| record.region == place.region);
        let is_preferred = match near {
            Some(record) => record.zone == place.zone,
            None => shard.voters().any(|voter| voter.node_id == *node),
        };
        (near.is_none(), Some(*node) != leader, !is_preferred, *node)
    };
    let mut nodes: Vec<_> = shard.replicas.iter().map(|one| one.node_id).chain(leader).collect();
    nodes.sort_by_key(rank);
    nodes.dedup();
    nodes
}

/// Whether another node than `asked` leads by now. Who was heard to lead when `asked` was chosen is
/// none: that one was passed over for a reason.
fn is_news(at_first: Option<NodeId>, now: Option<NodeId>, asked: NodeId) -> bool {
    now.is_some_and(|leader| leader != asked && Some(leader) != at_first)
}

/// How long one try may take. A node that is silent must leave time to ask another one: a try has a
/// share of what is left. It has more where another node could do nothing in the rest.
fn try_time(request: &ShardRequest, is_slow: bool, left: Duration) -> Duration {
    match request {
        // It counts rows first.
        ShardRequest::Split { .. } => left.min(SPLIT_TIMEOUT),
        ShardRequest::Merge(_) => left.min(TRY_TIMEOUT),
        // Its entry may cross a narrow link, and another try would send the same bytes again.
        ShardRequest::Write { commands } if is_slow && is_large(commands) => left,
        // A leader here is never silent, only slow.
        ShardRequest::Write { .. } | ShardRequest::Tick { .. } if is_slow => left.min(TRY_TIMEOUT),
        ShardRequest::Nearest(_) | ShardRequest::Radio(_) | ShardRequest::Linked(..)
            if may_read_all(request) =>
        {
            left
        }
        ShardRequest::Localize(_) => left,
        ShardRequest::Write { .. }
        | ShardRequest::Tick { .. }
        | ShardRequest::Get { .. }
        | ShardRequest::GetFeatureMap { .. }
        | ShardRequest::GetClaims { .. }
        | ShardRequest::Usage { .. }
        | ShardRequest::CreatorUsage { .. }
        | ShardRequest::CreatorRows { .. }
        | ShardRequest::Linked(..)
        | ShardRequest::List(_)
        | ShardRequest::Count(..)
        | ShardRequest::Ordered(..)
        | ShardRequest::Radio(_)
        | ShardRequest::Nearest(_) => share(left),
    }
}

/// How long a follower waits for its leader in a try of so much `time`. It may be cut off from it, so a try
/// that has the call's whole deadline must leave time to ask another replica. Other tries do that already.
pub(super) fn leader_wait_max(request: &ShardRequest, time: Duration) -> Duration {
    if may_read_all(request) { share(time) } else { time }
}

fn is_large(commands: &[Command]) -> bool {
    SMALL_BYTES_MAX < commands.iter().map(|command| command.write.estimated_bytes()).sum()
}

/// How long the other node may work on a try. What it says in the last moment is still to arrive.
fn budget_ms(timeout: Duration) -> u64 {
    millis(timeout.saturating_sub(ANSWER_TIME_MAX.min(timeout / 10)))
}

/// Encodes a call. A large write gets all the time that is `left`: its entry may cross a narrow link
/// too, and a leader that stopped waiting for it would be sent the same bytes again.
fn encode_call(mut request: NodeRequest, left: Duration) -> Result<Bytes, ShardError> {
    let mut content = protocol::encode(&request)?;
    if let NodeRequest::Shard(call) | NodeRequest::Relay { call, .. } = &mut request
        && call.request.is_write()
        && SMALL_BYTES_MAX < content.len()
    {
        call.budget_ms = budget_ms(left);
        content = protocol::encode(&request)?;
    }
    Ok(content)
}

/// When to expect the response of a node that may work for `time`, if so many bytes go there and back.
/// Beyond `time` at most half of what is left, because the node may be silent.
fn with_sending(time: Duration, bytes: usize, left: Duration) -> Duration {
    time.max((time + limits::sending_time(bytes)).min(left / 2))
}

/// Bytes that an answer may have, if it may be a large one.
fn answer_bytes(request: &ShardRequest) -> usize {
    let is_map = matches!(request, ShardRequest::GetFeatureMap { .. });
    if is_map { limits::FEATURE_MAP_BYTES_MAX } else { 0 }
}

/// Half of the time that is left, within bounds.
pub(crate) fn share(left: Duration) -> Duration {
    (left / 2).clamp(TRY_TIMEOUT_MIN, TRY_TIMEOUT).min(left)
}

/// Whether it looks at records until enough of them pass a filter, or searches maps. It cannot go on elsewhere.
fn may_read_all(request: &ShardRequest) -> bool {
    matches!(request, ShardRequest::Nearest(query) if query.search().is_selective())
        || matches!(request, ShardRequest::Radio(query) | ShardRequest::Linked(query, _) if !query.filter.is_empty())
        || matches!(request, ShardRequest::Localize(_))
}

/// What came of a request to another node.
pub(super) fn read_answer(
    answer: Result<Bytes, CallError>,
    is_write: bool,
) -> Result<ShardReply, ShardError> {
    match answer {
        Ok(bytes) => read_reply(&bytes, is_write),
        Err(CallError::Unreachable { sent: true, .. }) if is_write => {
            Err(ShardError::OutcomeUnknown)
        }
        Err(CallError::Unreachable { .. } | CallError::UnknownNode { .. }) => {
            Err(ShardError::Unreachable)
        }
    }
}

/// What another node answered.
fn read_reply(bytes: &[u8], is_write: bool) -> Result<ShardReply, ShardError> {
    match protocol::decode::<NodeReply>(bytes) {
        Ok(NodeReply::Shard(reply)) => reply,
        Ok(
            NodeReply::Status(_)
            | NodeReply::ExtendedStatus(..)
            | NodeReply::StatusWithFindings(..)
            | NodeReply::StatusOfFullDisk(..)
            | NodeReply::BallastReleased(_)
            | NodeReply::Operated(_)
            | NodeReply::Digested(_)
            | NodeReply::IsRenewing(_)
            | NodeReply::LastIndexes(_)
            | NodeReply::SyncTimes(_)
            | NodeReply::View(_)
            | NodeReply::Links(_)
            | NodeReply::CallStats(_)
            | NodeReply::IsDiskStalled(_)
            | NodeReply::AnchorCounts(_)
            | NodeReply::CatalogReadIndex(_)
            | NodeReply::Delivery(_)
            | NodeReply::IssuerKeys(_)
            | NodeReply::CheckRequested
            | NodeReply::ReplicaPositions(_)
            | NodeReply::PlacementSettings(_)
            | NodeReply::Changes(_)
            | NodeReply::RoundTrip(_),
        ) => Err(misunderstood("something else for a shard's answer")),
        // The other node may have acted: only its words were not understood.
        Err(_) if is_write => Err(ShardError::OutcomeUnknown),
        Err(error) => Err(misunderstood(&error.to_string())),
    }
}

fn misunderstood(reason: &str) -> ShardError {
    ShardError::Misunderstood { reason: reason.to_owned() }
}

impl Default for Tries {
    fn default() -> Self {
        Self {
            unknown: false,
            is_slow: false,
            is_busy: false,
            is_region_down: false,
            failed: Vec::new(),
            last: None,
            pause: PAUSE_MIN,
        }
    }
}

impl Tries {
    /// Begins another round after a pause.
    async fn start_round(&mut self, deadline: &Deadline) {
        tokio::time::sleep(self.pause.min(deadline.remaining())).await;
        self.pause = (2 * self.pause).min(PAUSE_MAX);
        self.failed.clear();
    }

    /// Keeps the error that tells most: that of a node that answered.
    fn note(&mut self, error: ShardError) {
        let tells_little = matches!(error, ShardError::Unreachable | ShardError::NoReplica);
        if self.last.is_none() || !tells_little {
            self.last = Some(error);
        }
    }

    fn into_error(self, is_write: bool) -> ShardError {
        if self.unknown && is_write {
            return ShardError::OutcomeUnknown;
        }
        self.last.unwrap_or(ShardError::TimeUp)
    }
}

#[cfg(test)]
mod tests {
    use anchorhold_geometry::{Ecef, GeoPoint, Orientation};
    use anchorhold_model::{
        AccountNumber, AnchorId, Epoch, FeatureMap, KeyRange, OperationId, Pose, ReplicaRole,
        RequestId, ShardId, Space, Write,
    };
    use anchorhold_proto::convert::FilterSpec;

    use super::*;
    use crate::protocol::NearestQuery;
    use crate::scheduler::cluster_status::tests::survey;

    fn tries(unknown: bool) -> Tries {
        Tries { unknown, ..Tries::default() }
    }

    #[test]
    fn a_write_that_may_have_happened_never_ends_in_an_error_that_says_it_did_not() {
        let mut tries = tries(true);
        tries.note(ShardError::NoLeader);
        assert_eq!(tries.into_error(true), ShardError::OutcomeUnknown);
    }

    #[test]
    fn a_map_is_proposed_once_by_a_leader_that_is_only_slow() {
        let pose = Pose::Geo {
            point: GeoPoint::new(1.0, 2.0, 0.0).unwrap(),
            orientation: Orientation::IDENTITY,
        };
        let id = AnchorId::derive(AccountNumber(1), &pose, RequestId(1), 0, 0);
        let time = |bytes: usize, is_slow: bool| {
            let map = Some(FeatureMap::new("f".to_owned(), &vec![0; bytes]));
            let write = Write::SetFeatureMap { id, map, if_version: None };
            let operation = OperationId { request_id: RequestId(1), item: 0 };
            let commands = vec![Command { operation, epoch: Epoch::FIRST, write }];
            try_time(&ShardRequest::Write { commands }, is_slow, Duration::from_secs(30)).as_secs()
        };
        assert_eq!([time(800_000, true), time(1_000, true), time(800_000, false)], [30, 2, 2]);
    }

    #[test]
    fn a_follower_far_from_its_leader_has_half_of_the_deadline_of_a_read() {
        let read = Read { level: Level::Linearizable, at_least: None };
        let get = ShardRequest::Get { ids: Vec::new(), read };
        let time = try_time(&get, true, Duration::from_secs(1));
        assert_eq!(leader_wait_max(&get, time), Duration::from_millis(500));
    }

    #[test]
    fn an_answer_is_not_waited_for_when_another_leader_is_heard_of() {
        let [asked, before, other] = [1, 2, 3].map(NodeId);
        assert!(is_news(Some(asked), Some(other), asked));
        // A node that has just started had heard of nobody.
        assert!(is_news(None, Some(other), asked));
        assert!(is_news(Some(before), Some(other), asked));
        for now in [None, Some(asked), Some(before)] {
            assert!(!is_news(Some(before), now, asked), "{now:?}");
        }
    }

    #[test]
    fn a_read_stays_in_the_region_while_a_replica_there_can_be_asked() {
        let mut catalog = CatalogState::clone(&survey(&[]).catalog);
        let mut shard = catalog.shards.values().next().unwrap().clone();
        let place = Place { node: NodeId(9), region: "here".to_owned(), zone: "z3".to_owned() };
        let order = |catalog: &CatalogState, shard: &ShardDescriptor, leader: Option<u64>| {
            let nodes = read_order(catalog, &place, shard, leader.map(NodeId));
            nodes.iter().map(|node| node.0).collect::<Vec<_>>()
        };
        assert_eq!(order(&catalog, &shard, None), [3, 1, 2]);
        assert_eq!(order(&catalog, &shard, Some(2)), [2, 3, 1]);
        for node in [1, 2] {
            catalog.nodes.get_mut(&NodeId(node)).unwrap().region = "far".to_owned();
        }
        shard.replicas[0].role = ReplicaRole::Learner;
        assert_eq!(order(&catalog, &shard, None), [3, 2, 1]);
        // The hint is older than a switchover.
        assert_eq!(order(&catalog, &shard, Some(1)), [3, 1, 2]);
    }

    #[test]
    fn a_silent_node_leaves_time_for_another_one() {
        let secs = Duration::from_secs;
        let tick = ShardRequest::Tick { due: anchorhold_model::Timestamp(0) };
        let tried = |left| try_time(&tick, false, left);
        assert_eq!([tried(secs(2)), tried(secs(60))], [secs(1), TRY_TIMEOUT]);
        // In the end one try has the rest, instead of ever more tries having ever less.
        assert_eq!(tried(TRY_TIMEOUT_MIN), TRY_TIMEOUT_MIN);
        assert_eq!(tried(Duration::from_millis(9)), Duration::from_millis(9));
        assert_eq!(try_time(&tick, true, secs(2)), secs(2));
    }

    #[test]
    fn what_is_large_has_the_time_to_get_through() {
        let secs = Duration::from_secs;
        assert_eq!(with_sending(TRY_TIMEOUT, 1 << 20, secs(60)), TRY_TIMEOUT + secs(8));
        assert_eq!(with_sending(TRY_TIMEOUT, 1 << 20, secs(10)), secs(5));
        assert_eq!(with_sending(TRY_TIMEOUT, 1 << 20, secs(2)), TRY_TIMEOUT);
        let point = GeoPoint::new(52.5, 13.4, 80.0).unwrap();
        let pose = Pose::Geo { point, orientation: Orientation::IDENTITY };
        let id = AnchorId::derive(AccountNumber(1), &pose, RequestId(1), 0, 0);
        let read = Read { level: Level::Local, at_least: None };
        let map = ShardRequest::GetFeatureMap { id, read };
        assert_eq!(answer_bytes(&map), 1 << 20);
    }

    #[test]
    fn the_leader_has_all_of_the_time_for_a_large_write() {
        let budget_of = |count: usize| {
            let (epoch, range) = (Epoch::FIRST, KeyRange::FULL);
            let operation = OperationId { request_id: RequestId(1), item: 0 };
            let commands = vec![Command { operation, epoch, write: Write::Tick }; count];
            let request = ShardRequest::Write { commands };
            let call = ShardCall { shard: ShardId(1), epoch, range, budget_ms: 1_950, request };
            let content = encode_call(NodeRequest::Shard(Box::new(call)), Duration::from_secs(30));
            let content = content.unwrap();
            let Ok(NodeRequest::Shard(call)) = protocol::decode::<NodeRequest>(&content) else {
                panic!("the call cannot be decoded");
            };
            call.budget_ms
        };
        assert_eq!([budget_of(1), budget_of(SMALL_BYTES_MAX / 4)], [1_950, 29_950]);
    }

    #[test]
    fn only_a_search_that_may_read_every_record_has_all_of_the_time() {
        let search = |tags_all: &[&str]| {
            ShardRequest::Nearest(NearestQuery {
                horizontal: None,
                keys: KeyRange::FULL,
                space: Space::Earth,
                position: Ecef::new([0.0; 3]),
                k: 1,
                distance_m_max: f64::INFINITY,
                filter: FilterSpec {
                    tags_all: tags_all.iter().map(|tag| (*tag).to_owned()).collect(),
                    ..FilterSpec::default()
                },
                read: Read { level: Level::Local, at_least: None },
            })
        };
        let left = Duration::from_secs(30);
        assert_eq!(try_time(&search(&["door"]), false, left), left);
        assert_eq!(try_time(&search(&[]), false, left), TRY_TIMEOUT);
        let localize = ShardRequest::Localize(protocol::LocalizeQuery {
            ids: Vec::new(),
            filter: FilterSpec::default(),
            observation: Arc::default(),
            read: Read { level: Level::Local, at_least: None },
        });
        assert_eq!(try_time(&localize, false, left), left);
    }

    #[test]
    fn the_error_of_a_node_that_answered_tells_more_than_silence() {
        let mut tries = tries(false);
        tries.note(ShardError::NoLeader);
        tries.note(ShardError::Unreachable);
        assert_eq!(tries.into_error(false), ShardError::NoLeader);
        assert_eq!(self::tries(false).into_error(true), ShardError::TimeUp);
    }
}
