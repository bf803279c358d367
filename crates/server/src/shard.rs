//! Executes one request on one replica of this node.
//!
//! Writes are proposed; reads wait until a view of the wanted freshness is applied here, then are
//! materialised from the records. A linearizable read that meets an anchor whose expiry has passed
//! on the wall clock, but not yet in shard time, has the leader propose a tick first: no clock but
//! the shard's own decides what is visible.
//!
//! Not here: choosing the replica (`dispatch`), merging shards (`coordinator`), errors for clients
//! (`coordinator`, `api`).

mod affinity;
pub(crate) mod changes;
mod count;
pub mod dispatch;
pub(crate) mod follow;
mod localize;
mod long_call;
mod nearest;
mod ordered;
mod preparation;
mod radio;
mod read;
pub(crate) mod relay;
mod rows;
mod turn;
mod usage;
pub(crate) mod view;

pub(crate) use self::read::millis;

use std::sync::Arc;
use std::time::Duration;

use anchorhold_consensus::{
    MergeError, ProposeError, ReadError, Replica, SharedBarrier, SplitDone, SplitError,
};
use anchorhold_model::{
    AliasOutcome, Command, Epoch, Key, KeyRange, MergeStep, NodeId, OperationId, Outcome,
    Rejection, ReplicaRole, RequestId, ShardDescriptor, ShardId, ShardState, Timestamp, Write,
};

use crate::core::Core;
use crate::deadline::Deadline;
use crate::protocol::{Level, Served, ShardCall, ShardError, ShardReply, ShardRequest};

/// What a request was routed by.
struct Routed {
    epoch: Epoch,
    range: KeyRange,
    /// How long a follower waits for its leader, beside the deadline.
    leader_wait_max: Duration,
    /// The read barrier that the client's call has begun on this node.
    barrier: Option<Arc<SharedBarrier>>,
}

impl Core {
    /// Executes a request on the replica here.
    ///
    /// # Errors
    /// [`ShardError`]; it says whether anything may have been done.
    pub async fn serve(
        &self,
        call: ShardCall,
        deadline: &Deadline,
    ) -> Result<ShardReply, ShardError> {
        self.serve_behind(None, call, deadline).await
    }

    /// [`Self::serve`] for a read whose call may have a barrier at the replica.
    async fn serve_behind(
        &self,
        barrier: Option<Arc<SharedBarrier>>,
        call: ShardCall,
        deadline: &Deadline,
    ) -> Result<ShardReply, ShardError> {
        let replica = self.host.replica(call.shard).ok_or_else(|| self.absent(&call))?;
        let leader_wait_max = dispatch::leader_wait_max(&call.request, deadline.remaining());
        let routed = Routed { epoch: call.epoch, range: call.range, leader_wait_max, barrier };
        self.check_epoch(&replica, &routed)?;
        if !matches!(call.request, ShardRequest::Merge(_)) {
            check_merging(&replica)?;
        }
        let (shard, is_noted) = (call.shard, self.load.count(call.shard));
        let reply = self.execute(&replica, call.request, &routed, deadline).await?;
        if is_noted && let Some(id) = reply.typical_anchor() {
            self.load.note(shard, id.key());
        }
        Ok(reply)
    }

    async fn execute(
        &self,
        replica: &Arc<Replica>,
        request: ShardRequest,
        routed: &Routed,
        deadline: &Deadline,
    ) -> Result<ShardReply, ShardError> {
        let loads = replica.loads();
        if !request.needs_leader() && !loads.is_multiple_of(2) {
            // A snapshot is taking the place of its rows, or waits for its turn to: that may be long.
            return Err(ShardError::Behind);
        }
        let answer = match request {
            ShardRequest::Write { commands } => {
                return self.write(replica, commands, routed, deadline).await;
            }
            ShardRequest::Split { at, child } => {
                return self.split(replica, routed.epoch, at, child, deadline).await;
            }
            ShardRequest::Tick { due } => self.tick(replica, due, deadline).await,
            ShardRequest::Get { ids, read } => {
                self.get(replica, &ids, &read, routed, deadline).await
            }
            ShardRequest::GetFeatureMap { id, read } => {
                self.get_feature_map(replica, id, &read, routed, deadline).await
            }
            ShardRequest::GetClaims { slots, read } => {
                self.get_claims(replica, &slots, &read, routed, deadline).await
            }
            ShardRequest::Usage { read } => {
                Box::pin(usage::of_shard(self, replica, &read, routed, deadline)).await
            }
            ShardRequest::CreatorUsage { keys, creator, read } => {
                let whose = (keys, creator.as_str());
                Box::pin(usage::of_creator(self, replica, whose, &read, routed, deadline)).await
            }
            ShardRequest::CreatorRows { keys, creator, read } => {
                let whose = (keys, creator.as_str());
                Box::pin(usage::rows_of(self, replica, whose, &read, routed, deadline)).await
            }
            ShardRequest::List(query) => self.list(replica, &query, routed, deadline).await,
            ShardRequest::Count(query, grouping) => {
                Box::pin(count::serve(self, replica, (query, grouping), routed, deadline)).await
            }
            ShardRequest::Ordered(query, by, after) => {
                Box::pin(ordered::serve(self, replica, (query, by, after), routed, deadline)).await
            }
            ShardRequest::Nearest(query) => {
                nearest::serve(self, replica, &query, routed, deadline).await
            }
            ShardRequest::Localize(query) => {
                Box::pin(localize::localize(self, replica, query, routed, deadline)).await
            }
            ShardRequest::Radio(query) => {
                Box::pin(radio::search(self, replica, &query, None, routed, deadline)).await
            }
            ShardRequest::Linked(query, first) => {
                Box::pin(radio::search(self, replica, &query, Some(&first), routed, deadline)).await
            }
            ShardRequest::Merge(step) => {
                return self.take_merge_step(replica, routed.epoch, step, deadline).await;
            }
        }?;
        // A replica that shrank while it looked has not seen all of the range; one that a merge has
        // stopped may have seen what is another shard's already.
        self.check_epoch(replica, routed)?;
        check_merging(replica)?;
        if replica.is_stopped() {
            // Its rows may have been another's, or nobody's, when it looked.
            return Err(ShardError::NoReplica);
        }
        if replica.loads() != loads {
            // A snapshot has begun to take the place of its rows.
            return Err(ShardError::Behind);
        }
        Ok(answer)
    }

    /// The refusal of a node that has no replica of a shard: its keys may be another's here.
    fn absent(&self, call: &ShardCall) -> ShardError {
        let (epoch, start) = (call.epoch, call.range.start);
        // A failover may undo a split: a later incarnation counts whatever its version.
        let has_taken = |shard: &ShardDescriptor| {
            shard.range.contains(start)
                && (epoch.incarnation, epoch.version)
                    < (shard.epoch.incarnation, shard.epoch.version)
        };
        if self.host.descriptors().iter().any(has_taken) {
            self.stale_epoch(&call.range)
        } else {
            ShardError::NoReplica
        }
    }

    /// Refuses what was routed by bounds that are not the replica's.
    fn check_epoch(&self, replica: &Replica, routed: &Routed) -> Result<(), ShardError> {
        let Routed { epoch, range, .. } = routed;
        let current = replica.state().descriptor.epoch;
        if epoch.routes_to(current) {
            Ok(())
        } else if (current.incarnation, current.version) < (epoch.incarnation, epoch.version) {
            // The sender has heard of a change that this replica has yet to apply.
            Err(ShardError::Behind)
        } else {
            Err(self.stale_epoch(range))
        }
    }

    /// The refusal of a stale route, with everything that replaces it.
    fn stale_epoch(&self, range: &KeyRange) -> ShardError {
        self.routes.learn(self.host.descriptors());
        let table = self.routes.table();
        let whole = table.overlapping(range).filter(|shard| !table.is_clipped(shard.shard_id));
        let descriptors = whole.map(|shard| ShardDescriptor::clone(shard)).collect();
        ShardError::StaleEpoch { descriptors, maybe_done: false }
    }

    async fn write(
        &self,
        replica: &Arc<Replica>,
        commands: Vec<Command>,
        Routed { epoch, range, .. }: &Routed,
        deadline: &Deadline,
    ) -> Result<ShardReply, ShardError> {
        let outcomes = match replica.propose(commands, deadline.remaining()).await {
            Ok(outcomes) => outcomes,
            Err(ProposeError::StaleEpoch { .. }) => return Err(self.stale_epoch(range)),
            Err(error) => return Err(error.into()),
        };
        let is_stale =
            |outcome: &Outcome| matches!(outcome, Outcome::Rejected(Rejection::StaleEpoch { .. }));
        if outcomes.iter().any(is_stale) {
            return Err(self.stale_epoch(range));
        }
        if outcomes.contains(&Outcome::Rejected(Rejection::Merging)) {
            return Err(ShardError::Merging);
        }
        let state = replica.state();
        let mut served = self.served(replica, &state, None, Level::Linearizable);
        if !epoch.routes_to(state.descriptor.epoch) {
            // The shard was split since. What the session has seen is what was written, and that
            // wherever it lies now: this side's later revisions say nothing of the other's.
            let written = outcomes.iter().filter_map(revision_of).max();
            (served.range, served.revision) = (*range, written.unwrap_or(0));
            served.shard_time = Timestamp(0);
        }
        Ok(ShardReply::Written { outcomes, served })
    }

    async fn split(
        &self,
        replica: &Arc<Replica>,
        epoch: Epoch,
        at: Option<Key>,
        child: ShardId,
        deadline: &Deadline,
    ) -> Result<ShardReply, ShardError> {
        let range = replica.state().descriptor.range;
        let split =
            self.host.split(replica.shard_id(), epoch, at, child, deadline.remaining()).await;
        let not_split = |reason, is_early| Err(ShardError::NotSplit { reason, is_early });
        match split {
            Ok(SplitDone { parent, child }) => {
                Ok(ShardReply::Split { parent: Box::new(parent), child: Box::new(child) })
            }
            Err(SplitError::Propose(ProposeError::StaleEpoch { .. })) => {
                Err(self.stale_epoch(&range))
            }
            Err(SplitError::Propose(error)) => Err(error.into()),
            Err(error @ SplitError::NotReady { .. }) => not_split(error.to_string(), true),
            Err(error) => not_split(error.to_string(), false),
        }
    }

    async fn take_merge_step(
        &self,
        replica: &Replica,
        epoch: Epoch,
        step: MergeStep,
        deadline: &Deadline,
    ) -> Result<ShardReply, ShardError> {
        let (shard, range) = (replica.shard_id(), replica.state().descriptor.range);
        if !replica.is_leader() {
            return Err(not_leader(replica));
        }
        if matches!(step, MergeStep::Await { .. }) {
            let ready = self.host.may_merge(shard);
            ready.map_err(|reason| ShardError::NotMerged { reason: reason.to_owned() })?;
        }
        match self.host.merge_step(shard, epoch, step, deadline.remaining()).await {
            Ok(merged) => Ok(ShardReply::Merged(merged)),
            Err(MergeError::Propose(ProposeError::StaleEpoch { .. })) => {
                Err(self.stale_epoch(&range))
            }
            Err(MergeError::Propose(error)) => Err(error.into()),
            Err(error @ MergeError::Rejected { .. }) => {
                Err(ShardError::NotMerged { reason: error.to_string() })
            }
        }
    }

    /// Lets shard time pass `due` if this leader's clock has, as far as the others' bear it out.
    async fn tick(
        &self,
        replica: &Arc<Replica>,
        due: Timestamp,
        deadline: &Deadline,
    ) -> Result<ShardReply, ShardError> {
        if !replica.is_leader() {
            return Err(not_leader(replica));
        }
        if due <= replica.shard_time() || replica.next_shard_time() < due {
            return Ok(ShardReply::Ticked);
        }
        let ShardDescriptor { epoch, range, .. } = replica.state().descriptor;
        let operation = OperationId { request_id: RequestId(self.random()), item: 0 };
        let command = Command { operation, epoch, write: Write::Tick };
        match replica.propose(vec![command], deadline.remaining()).await {
            Ok(_) => Ok(ShardReply::Ticked),
            Err(ProposeError::StaleEpoch { .. }) => Err(self.stale_epoch(&range)),
            Err(error) => Err(error.into()),
        }
    }

    /// Who serves an answer that holds nothing newer than `state`.
    fn served(
        &self,
        replica: &Replica,
        state: &ShardState,
        staleness: Option<std::time::Duration>,
        level: Level,
    ) -> Served {
        let descriptor = &state.descriptor;
        let role = descriptor
            .replica(replica.replica_id())
            .map_or(ReplicaRole::Learner, |replica| replica.role);
        Served {
            shard: descriptor.shard_id,
            range: descriptor.range,
            incarnation: descriptor.epoch.incarnation,
            revision: state.revision,
            shard_time: state.shard_time,
            staleness: if level == Level::Linearizable {
                Some(std::time::Duration::ZERO)
            } else {
                staleness
            },
            node: self.place.node,
            role,
            leader: replica.is_leader(),
            level,
        }
    }
}

/// Refuses what a shard cannot answer whose keys are about to be another's: for a moment only.
fn check_merging(replica: &Replica) -> Result<(), ShardError> {
    if replica.state().is_frozen() { Err(ShardError::Merging) } else { Ok(()) }
}

/// The revision that a write made.
fn revision_of(outcome: &Outcome) -> Option<u64> {
    match outcome {
        Outcome::Written { version, .. } | Outcome::Deleted { version } => Some(version.revision),
        Outcome::Alias(AliasOutcome::Claimed(version)) => Some(version.revision),
        Outcome::Ticked
        | Outcome::Alias(_)
        | Outcome::Retired { .. }
        | Outcome::Swept { .. }
        | Outcome::SplitPrepared
        | Outcome::Split { .. }
        | Outcome::Merged(_)
        | Outcome::Rejected(_) => None,
    }
}

/// The refusal of a replica that does not lead.
pub fn not_leader(replica: &Replica) -> ShardError {
    replica.note_waiting_call();
    let leader: Option<NodeId> = replica.leader().map(|leader| leader.node_id);
    ShardError::NotLeader { leader }
}

impl From<ProposeError> for ShardError {
    fn from(error: ProposeError) -> Self {
        match error {
            ProposeError::NotLeader { leader, .. } => {
                Self::NotLeader { leader: leader.map(|leader| leader.node_id) }
            }
            ProposeError::StaleEpoch { descriptor, .. } => {
                Self::StaleEpoch { descriptors: vec![*descriptor], maybe_done: false }
            }
            ProposeError::Busy { .. } => Self::Busy,
            ProposeError::DiskFull { .. } => Self::DiskFull,
            // A replica that stopped may have proposed before.
            ProposeError::OutcomeUnknown { .. } | ProposeError::Stopped { .. } => {
                Self::OutcomeUnknown
            }
        }
    }
}

impl From<ReadError> for ShardError {
    fn from(error: ReadError) -> Self {
        match error {
            ReadError::NoLeader { .. } => Self::NoLeader,
            ReadError::Behind { .. } => Self::Behind,
            ReadError::Stopped { reason, .. } => Self::Failed { reason },
        }
    }
}
