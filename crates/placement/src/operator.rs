//! What a plan says: operators (`model::catalog` has them), and why something was not done.

use std::collections::BTreeMap;
use std::fmt;

use anchorhold_model::catalog::{Operator, Reason};
use anchorhold_model::{ClassId, NodeId, ShardId};

/// What a limit counts.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Limit {
    /// Operators of the cluster.
    Operators,
    /// Replicas built on the nodes in question, or in their zone.
    Incoming,
    /// Replicas built from the leader's node.
    Outgoing,
    /// Leaderships given or taken by a node.
    Transfers,
    /// Merges.
    Merges,
    /// Splits.
    Splits,
    /// Shards that switch over.
    Switchovers,
}

/// Why something that a shard could use was not planned.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum WhyNot {
    /// The shard's class is not in the view.
    ClassUnknown(ClassId),
    /// Most of its voters are away: nobody may decide that they never return but an operator.
    QuorumLost,
    /// Nobody leads it; an election is under way.
    NoLeader,
    /// An operator runs on it.
    OperatorInFlight,
    /// A node is silent, for less time than its timer asks for.
    BelowTimer(NodeId),
    /// No node that may hold it has room.
    NoRoom,
    /// The survivors of the region could not carry what was lost.
    NoRoomInRegion,
    /// Nobody is left in the region of what was lost: there is none to rebuild it.
    RegionLost,
    /// Nodes have room, but only where the class forbids them.
    ResidencyForbids,
    /// A limit is reached.
    LimitReached(Limit),
    /// A voter that is needed is still behind.
    CatchingUp(NodeId),
    /// No voter may lead instead.
    NoLeaderTarget,
    /// A change would make too little difference.
    Hysteresis,
    /// Its leader is in a zone that is preferred to those of its other voters.
    PreferredZone,
    /// It was moved or split a short while ago.
    Settling,
    /// Its last operator was given up a moment ago.
    Resting,
    /// Elsewhere something is mended, which comes first.
    Recovering,
    /// Shards of a paired class do not merge: a failover could find half of a merge in the pair.
    Paired,
}

/// Something that was not done.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Refusal {
    /// For which shard.
    pub shard_id: ShardId,
    /// What it could use; `None` if it was not looked at.
    pub need: Option<Reason>,
    /// Why it was not done.
    pub why: WhyNot,
}

/// What to do now, and what not.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Plan {
    /// The most urgent first; at most one per shard.
    pub operators: Vec<Operator>,
    /// Shards that could use a change and get none, in the order in which they were looked at; as
    /// many as the configuration asks for.
    pub refusals: Vec<Refusal>,
    /// How many there are, by their [`WhyNot::name`].
    pub refused: BTreeMap<&'static str, u64>,
}

impl WhyNot {
    /// Whether waiting does not help, but another node would.
    pub(crate) fn is_hopeless(self) -> bool {
        matches!(
            self,
            Self::NoRoom | Self::NoRoomInRegion | Self::RegionLost | Self::ResidencyForbids
        )
    }

    /// A stable name, for counting.
    pub fn name(self) -> &'static str {
        match self {
            Self::ClassUnknown(_) => "class unknown",
            Self::QuorumLost => "quorum lost",
            Self::NoLeader => "no leader",
            Self::OperatorInFlight => "operator in flight",
            Self::BelowTimer(_) => "below timer",
            Self::NoRoom => "no room",
            Self::NoRoomInRegion => "no room in region",
            Self::RegionLost => "region lost",
            Self::ResidencyForbids => "residency forbids",
            Self::LimitReached(_) => "limit reached",
            Self::CatchingUp(_) => "catching up",
            Self::NoLeaderTarget => "no leader target",
            Self::Hysteresis => "hysteresis",
            Self::PreferredZone => "preferred zone",
            Self::Settling => "settling",
            Self::Resting => "resting",
            Self::Recovering => "recovering",
            Self::Paired => "paired",
        }
    }

    /// What would make it possible.
    pub fn remedy(self) -> &'static str {
        match self {
            Self::ClassUnknown(_) => "wait until the catalog has reached this node, then ask again",
            Self::QuorumLost => {
                "bring its nodes back on their data directories; if their disks are lost, save what \
                 is left with `anchorhold export FILE --consistency local`"
            }
            Self::NoLeader | Self::OperatorInFlight | Self::Settling | Self::Recovering => "wait",
            Self::LimitReached(Limit::Operators) => {
                "wait, or raise the limit with `anchorhold scheduler limit --operators N`"
            }
            Self::LimitReached(Limit::Incoming) => {
                "wait, or raise the limit with `anchorhold scheduler limit --incoming N`"
            }
            Self::LimitReached(_) => "wait, or raise that setting",
            Self::Resting => "wait; the log of the catalog's leader says why",
            Self::BelowTimer(_) => {
                "restart the node, wait, or give it up with `anchorhold node decommission NODE`"
            }
            Self::NoRoom => {
                "add a node with `anchorhold start --join`, bring one back, or free disk space"
            }
            Self::NoRoomInRegion => "add nodes to the region, or bring the lost ones back",
            Self::RegionLost => "bring nodes of the lost region back, or add some there",
            Self::ResidencyForbids => "add a node in the region that the shard is pinned to",
            Self::CatchingUp(_) => "wait; `anchorhold shard show SHARD` says how far behind it is",
            Self::NoLeaderTarget => {
                "bring back a node that may lead; `anchorhold node resume NODE` ends a drain"
            }
            Self::Hysteresis | Self::Paired => "no action is needed",
            Self::PreferredZone => {
                "no action is needed; placement.leader_zones sets the preference"
            }
        }
    }
}

impl fmt::Display for WhyNot {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::ClassUnknown(class_id) => write!(f, "class {class_id} unknown"),
            Self::BelowTimer(node_id) => write!(f, "{node_id} does not answer"),
            Self::LimitReached(limit) => {
                let limit = match limit {
                    Limit::Operators => "operators",
                    Limit::Incoming => "incoming",
                    Limit::Outgoing => "outgoing",
                    Limit::Transfers => "transfers",
                    Limit::Merges => "merges",
                    Limit::Splits => "splits",
                    Limit::Switchovers => "switchovers",
                };
                write!(f, "limit of {limit} reached")
            }
            Self::CatchingUp(node_id) => write!(f, "{node_id} catching up"),
            Self::Paired => f.write_str("shards of a paired region do not merge"),
            Self::QuorumLost
            | Self::NoLeader
            | Self::OperatorInFlight
            | Self::NoRoom
            | Self::NoRoomInRegion
            | Self::RegionLost
            | Self::ResidencyForbids
            | Self::NoLeaderTarget
            | Self::Hysteresis
            | Self::PreferredZone
            | Self::Settling
            | Self::Resting
            | Self::Recovering => f.write_str(self.name()),
        }
    }
}

impl fmt::Display for Refusal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} not: ", self.shard_id)?;
        if let Some(need) = self.need {
            write!(f, "{need}: ")?;
        }
        write!(f, "{}", self.why)
    }
}
