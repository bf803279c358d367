//! Changes of a shard's members, made by the node that leads it.
//!
//! Each is a compare-and-swap: it names the epoch that it was decided at, and goes into the log only
//! if the group's last membership entry is still that epoch's. Each can be asked for again.
//!
//! A new replica is made on its node and gets a snapshot before the group hears of it: it never
//! replays entries that it has no ground for, and never holds a quorum up.
//!
//! Not here: which changes to make (`placement`), in which order (`server`), what the replica's node
//! does (`lifecycle`), where its snapshot comes from (`initial_snapshot`).

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use anchorhold_model::{Epoch, NodeId, ReplicaId, ShardDescriptor, ShardId};
use anchorhold_storage::Limit;
use openraft::ChangeMembers;
use openraft::async_runtime::WatchReceiver;
use openraft::errors::{ClientWriteError, RaftError};
use openraft::raft::Precondition;
use serde::{Deserialize, Serialize};

use crate::format::types::{PeerNode, StoredMembership, TypeConfig};
use crate::format::wire::{self, WireError};
use crate::host::Host;
use crate::replica::Replica;
use crate::replica::proposer::hint;
use crate::seams::BoxFuture;
use crate::transport::CallKind;
use crate::transport::call::PeerCall;

/// Longest wait for a node to make or remove a replica.
const MEMBER_CALL_TIMEOUT: Duration = Duration::from_secs(30);
/// Longest wait for one membership change.
const CHANGE_TIMEOUT: Duration = Duration::from_secs(10);
/// Longest wait for an heir to be heard of as leader.
const TAKE_OVER_TIMEOUT: Duration = Duration::from_secs(2);
/// Entries that a voter-to-be or leader-to-be may lack, at most.
const LAG_ENTRIES_MAX: Limit = Limit::new(128, 4);
/// Bytes of applied entries that it may lack, at most: one entry can hold megabytes of maps.
const LAG_BYTES_MAX: Limit = Limit::new(8 << 20, 64 << 10);

/// One change of a shard's members.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum MemberChange {
    /// Let a node follow, under a replica id that nobody had.
    AddLearner {
        /// The node.
        node: NodeId,
        /// The new replica's id.
        replica_id: ReplicaId,
    },
    /// Change the voters in one joint change; who votes no more follows.
    ChangeVoters {
        /// Learners that vote then.
        add: Vec<NodeId>,
        /// Voters that do not.
        remove: Vec<NodeId>,
    },
    /// Finish a joint change that someone began.
    LeaveJoint,
    /// Take a learner away.
    RemoveLearner {
        /// Its node.
        node: NodeId,
    },
    /// Let a voter lead.
    TransferLeader {
        /// Its node.
        node: NodeId,
    },
}

/// Why a change was not made.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error, Serialize, Deserialize)]
pub enum MemberError {
    /// Another replica leads.
    #[error("another node leads the shard")]
    NotLeader {
        /// Its node, if known.
        leader: Option<NodeId>,
    },
    /// The shard is at another epoch, or another change of its members is under way.
    #[error("the shard is at epoch {current}, or changes")]
    Moved {
        /// Where it is.
        current: Epoch,
    },
    /// It would do harm now, or cannot be done.
    #[error("{0}")]
    Refused(String),
}

/// What a shard's leader or voter tells a node, and a node the catalog's.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) enum MemberCall {
    /// Make an empty replica.
    Create { descriptor: Box<ShardDescriptor>, replica_id: ReplicaId },
    /// The shard's members are these now.
    Removed { descriptor: Box<ShardDescriptor> },
    /// The calling node's replica of the catalog is this one; it takes part in nothing if it is
    /// lost.
    CatalogStands { replica_id: ReplicaId, is_lost: bool },
}

impl PeerCall for MemberCall {
    const KIND: CallKind = CallKind::Member;
    const REQUEST_NAME: &'static str = "a member call";
    const RESPONSE_NAME: &'static str = "a member's answer";
    type Response = Result<(), String>;

    fn on_bad_request(error: WireError) -> Result<Self::Response, WireError> {
        Ok(Err(error.to_string()))
    }
}

fn refused(reason: impl ToString) -> MemberError {
    MemberError::Refused(reason.to_string())
}

impl Host {
    /// Changes the members of a shard that this node leads, if it is at `expected`. Gives the epoch
    /// after it.
    ///
    /// # Errors
    /// [`MemberError`]. A change whose outcome got lost is refused in words; it may have been made.
    pub async fn change_members(
        &self,
        shard: ShardId,
        expected: Epoch,
        change: &MemberChange,
    ) -> Result<Epoch, MemberError> {
        let changed = Base::of(self, shard, expected)?.make(change).await;
        // The operator's next step may wait until the catalog has heard of this one.
        self.births().told.notify_one();
        changed
    }

    /// Tells a node the members of a shard, in the background. It removes its replica if they prove that it
    /// is gone.
    pub fn tell_removed(&self, node: NodeId, descriptor: &ShardDescriptor) {
        let call = MemberCall::Removed { descriptor: Box::new(descriptor.clone()) };
        let host = self.clone();
        tokio::spawn(async move {
            if let Err(reason) = host.tell_member(node, &call).await {
                tracing::debug!(%node, reason, "a removed replica was not told");
            }
        });
    }

    pub(crate) async fn tell_member(&self, node: NodeId, call: &MemberCall) -> Result<(), String> {
        let answer = self.peers().ask(node, call, MEMBER_CALL_TIMEOUT).await;
        let answer = answer.map_err(|error| error.to_string())?;
        answer.map_err(|reason| format!("node {node}: {reason}"))
    }
}

/// A shard that this node leads, and its members as a change finds them.
struct Base<'a> {
    host: &'a Host,
    replica: Arc<Replica>,
    membership: StoredMembership,
    is_joint: bool,
    /// Old and new ones in a joint change.
    voters: BTreeSet<u64>,
    nodes: BTreeMap<NodeId, u64>,
}

impl<'a> Base<'a> {
    /// # Errors
    /// If the replica does not lead, or the shard is not where `expected` says.
    fn of(host: &'a Host, shard: ShardId, expected: Epoch) -> Result<Self, MemberError> {
        if host.is_fenced() {
            return Err(refused("this node is fenced"));
        }
        let replica = host.replica(shard).ok_or(MemberError::NotLeader { leader: None })?;
        if !replica.is_leader() {
            let leader = replica.leader().map(|leader| leader.node_id);
            return Err(MemberError::NotLeader { leader });
        }
        let header = replica.shared().header.load_full();
        let effective = replica.raft().metrics().borrow_watched().membership_config.clone();
        let current = header.shard.as_ref().map(|shard| shard.descriptor.epoch).unwrap_or_default();
        let applied = header.membership.log_id;
        let is_applied = effective.log_id().as_ref().map(wire::to_wire_log_id) == applied;
        if current != expected || !is_applied {
            return Err(MemberError::Moved { current });
        }
        let membership = effective.membership();
        Ok(Self {
            host,
            replica,
            is_joint: 1 < membership.get_joint_config().len(),
            voters: membership.voter_ids().collect(),
            nodes: membership.nodes().map(|(id, node)| (NodeId(node.node_id), *id)).collect(),
            membership: StoredMembership::clone(&effective),
        })
    }

    fn id_on(&self, node: NodeId) -> Option<u64> {
        self.nodes.get(&node).copied()
    }

    /// Not `async`, so that the future is compiled once, in this crate.
    #[inline(never)]
    fn make(self, change: &'a MemberChange) -> BoxFuture<'a, Result<Epoch, MemberError>> {
        Box::pin(async move {
            let is_transfer = matches!(change, MemberChange::TransferLeader { .. });
            if self.replica.state().merging.is_some() && !is_transfer {
                return Err(refused("the shard is being merged"));
            }
            match change {
                MemberChange::AddLearner { node, replica_id } => {
                    self.add_learner(*node, *replica_id).await?;
                }
                MemberChange::ChangeVoters { add, remove } => {
                    self.change_voters(add, remove).await?
                }
                MemberChange::LeaveJoint => leave_joint(&self.replica).await?,
                MemberChange::RemoveLearner { node } => self.remove_learner(*node).await?,
                MemberChange::TransferLeader { node } => self.transfer_leader(*node).await?,
            }
            Ok(self.replica.state().descriptor.epoch)
        })
    }

    async fn add_learner(&self, node: NodeId, replica_id: ReplicaId) -> Result<(), MemberError> {
        if self.id_on(node).is_some() {
            return Ok(());
        }
        let version = self.replica.state().descriptor.epoch.version;
        // Keeps the entries that follow its snapshot in the log.
        let _seeding = self.replica.seeding.subscribe();
        self.host.seed(&self.replica, node, replica_id).await.map_err(refused)?;
        let state = self.replica.state();
        if state.merging.is_some() || state.descriptor.epoch.version != version {
            // It was given a beginning that what comes next may not follow from.
            return Err(refused("the shard was split or merged meanwhile"));
        }
        let nodes = BTreeMap::from([(replica_id.0, PeerNode { node_id: node.0 })]);
        self.change(ChangeMembers::AddNodes(nodes)).await
    }

    async fn change_voters(&self, add: &[NodeId], remove: &[NodeId]) -> Result<(), MemberError> {
        if self.is_joint {
            return Err(refused("a joint change is to be finished first"));
        }
        let mut voters = self.voters.clone();
        for node in remove {
            let id = self.id_on(*node);
            voters.retain(|voter| Some(*voter) != id);
        }
        for node in add {
            let id = self.id_on(*node).ok_or_else(|| refused(format!("{node} has no replica")))?;
            if !self.voters.contains(&id) && !is_close(&self.replica, id) {
                return Err(refused(format!("{node} has not caught up")));
            }
            voters.insert(id);
        }
        if voters == self.voters {
            return Ok(());
        }
        if !voters.contains(&self.replica.replica_id().0) {
            return Err(refused("the leader is to hand over first"));
        }
        let heard = voters.iter().filter(|id| self.is_member_heard(**id)).count();
        if heard * 2 <= voters.len() {
            return Err(refused("most of the new voters are silent"));
        }
        self.change(ChangeMembers::ReplaceAllVoters(voters)).await
    }

    /// Whether a replica has acknowledged this leader, and its node was heard of lately. A member that
    /// has missed its shard's beginning has a live node and no replica.
    fn is_member_heard(&self, id: u64) -> bool {
        let node = self.nodes.iter().find(|(_, other)| **other == id).map(|(node, _)| *node);
        let matched = self.replica.status().matched;
        let has_acknowledged = matched.iter().any(|(other, at)| other.0 == id && at.is_some());
        node.is_some_and(|node| {
            node == self.host.identity().node_id
                || has_acknowledged && self.host.fitness().other(node).is_some()
        })
    }

    async fn remove_learner(&self, node: NodeId) -> Result<(), MemberError> {
        let Some(id) = self.id_on(node) else { return Ok(()) };
        if self.voters.contains(&id) {
            return Err(refused(format!("{node} votes")));
        }
        self.change(ChangeMembers::RemoveNodes(BTreeSet::from([id]))).await?;
        // If it does not hear of it now, its copy of the catalog will tell it.
        self.host.tell_removed(node, &self.replica.state().descriptor);
        Ok(())
    }

    async fn transfer_leader(&self, node: NodeId) -> Result<(), MemberError> {
        if node == self.host.identity().node_id {
            return Ok(());
        }
        let id = self.id_on(node).filter(|id| self.voters.contains(id));
        let id = id.ok_or_else(|| refused(format!("{node} has no vote")))?;
        if self.is_joint {
            return Err(refused("a joint change is to be finished first"));
        }
        if !is_close(&self.replica, id) {
            return Err(refused(format!("{node} has not caught up")));
        }
        if !self.host.may_lead(node) {
            return Err(refused(format!("{node} is silent or should not lead")));
        }
        self.replica.hand_over_to(ReplicaId(id)).await;
        let led = async {
            while self.replica.leader().is_none_or(|leader| leader.node_id != node) {
                tokio::time::sleep(Duration::from_millis(20)).await;
            }
        };
        let led = tokio::time::timeout(TAKE_OVER_TIMEOUT, led).await;
        led.map_err(|_| refused(format!("{node} did not take over")))
    }

    /// Makes a change if nobody made one since.
    async fn change(&self, change: ChangeMembers<u64, PeerNode>) -> Result<(), MemberError> {
        change_from(&self.replica, &self.membership, change).await
    }
}

type ChangeError = RaftError<TypeConfig, ClientWriteError<TypeConfig>>;

/// Changes a group's members if they still are `seen`. Every change goes through here.
///
/// # Errors
/// [`MemberError`], also before this leader's first commit, and after a timeout: the answer may be
/// lost with the leadership.
pub(crate) async fn change_from(
    replica: &Replica,
    seen: &StoredMembership,
    change: ChangeMembers<u64, PeerNode>,
) -> Result<(), MemberError> {
    replica.ready_to_write().await;
    let unchanged = [Precondition::LastMembershipLogId { last_membership_log_id: *seen.log_id() }];
    let made = replica.raft().change_membership_if(change, true, unchanged);
    match tokio::time::timeout(CHANGE_TIMEOUT, made).await {
        Ok(made) => made.map(drop).map_err(|error| member_error(replica, &error)),
        Err(_) => Err(refused("the change takes long; it may yet be made")),
    }
}

/// Finishes a joint change towards the voters that it was begun for.
pub(crate) async fn leave_joint(replica: &Replica) -> Result<(), MemberError> {
    let seen = replica.raft().metrics().borrow_watched().membership_config.clone();
    let voters = match seen.membership().get_joint_config().as_slice() {
        [_, .., last] => last.clone(),
        [_] | [] => return Ok(()),
    };
    change_from(replica, &seen, ChangeMembers::ReplaceAllVoters(voters)).await
}

fn member_error(replica: &Replica, error: &ChangeError) -> MemberError {
    match error {
        RaftError::APIError(ClientWriteError::ForwardToLeader(forward)) => {
            let leader = hint(forward.leader_id, forward.leader_node);
            MemberError::NotLeader { leader: leader.map(|leader| leader.node_id) }
        }
        RaftError::APIError(ClientWriteError::PreconditionFailed(_)) => {
            MemberError::Moved { current: replica.state().descriptor.epoch }
        }
        error @ (RaftError::APIError(_) | RaftError::Fatal(_)) => refused(error),
    }
}

/// Whether a follower has what the leader has, but for what is on its way.
pub(crate) fn is_close(replica: &Replica, id: u64) -> bool {
    let (matched, last) = {
        let metrics = replica.raft().metrics();
        let metrics = metrics.borrow_watched();
        let matched = metrics.replication.as_ref().and_then(|all| all.get(&id)).copied().flatten();
        (matched, metrics.last_log_index.unwrap_or(0))
    };
    matched.is_some_and(|matched| {
        last <= matched.index + LAG_ENTRIES_MAX.get() as u64
            && lacks_few_bytes(replica, matched.index)
    })
}

/// Counts only applied entries, so that the fastest follower passes however much is in flight.
fn lacks_few_bytes(replica: &Replica, matched: u64) -> bool {
    let shared = replica.shared();
    let lacking = matched + 1..shared.applied.borrow().end;
    let is_few = |bytes| bytes <= LAG_BYTES_MAX.get() as u64;
    lacking.is_empty() || shared.log.range_bytes(shared.group, lacking).is_some_and(is_few)
}
