//! Whether a node can take the replica that someone wants there.
//!
//! The same rules as for nodes that a plan chooses, but for the balance: who moves a replica by hand
//! may leave a cluster less even than it was.
//!
//! Not here: how the replica gets there (`server`).

use std::fmt;

use anchorhold_model::catalog::NodeState;
use anchorhold_model::{NodeId, ReplicaRole, ShardId, Timestamp};

use crate::shard::Shard;
use crate::survey::Survey;
use crate::{ClusterView, DiskState, PlacementConfig};

/// Why a node cannot take a replica.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum NoTarget {
    /// The view has no such node or shard, or not the shard's class.
    Unknown,
    /// It is away, or is to lose what it has.
    State(NodeState),
    /// It has not said of late how full it is.
    Silent,
    /// Its disk is fuller than a target's may be, or would be with the replica.
    Full,
    /// The shard's class keeps none of these replicas in its region.
    Region {
        /// The region.
        region: String,
        /// What the replica may do.
        role: ReplicaRole,
    },
}

/// Checks that a node can take one more replica of a shard.
///
/// # Errors
/// Why it cannot; what lasts longest first.
pub fn check_target(
    view: &ClusterView,
    config: &PlacementConfig,
    shard_id: ShardId,
    role: ReplicaRole,
    node_id: NodeId,
) -> Result<(), NoTarget> {
    let survey = Survey::new(view, config, Timestamp(0));
    let entry = view.entries().get(&shard_id).ok_or(NoTarget::Unknown)?;
    let shard = Shard::new(&survey, entry).ok_or(NoTarget::Unknown)?;
    let node = view.node(node_id).ok_or(NoTarget::Unknown)?;
    let slot = view.slot(node_id).ok_or(NoTarget::Unknown)?;
    let site = &survey.sites[slot as usize];
    let is_allowed = match role {
        ReplicaRole::Voter => {
            shard.want.voter_regions.as_ref().is_none_or(|all| all.contains(&site.region))
        }
        ReplicaRole::Learner => shard.want.learner_regions.contains(&site.region),
    };
    if !is_allowed {
        return Err(NoTarget::Region { region: node.region.clone(), role });
    }
    if node.state != NodeState::Up {
        return Err(NoTarget::State(node.state));
    }
    if site.capacity == 0 {
        return Err(NoTarget::Silent);
    }
    let usage_permille = site.permille_with(shard.bytes());
    if node.disk != DiskState::Normal || config.target_usage_permille < usage_permille {
        return Err(NoTarget::Full);
    }
    Ok(())
}

impl fmt::Display for NoTarget {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Unknown => "it or the shard's class is unknown",
            Self::State(NodeState::Joining) => "it is still joining",
            Self::State(NodeState::Up) => "it is up",
            Self::State(NodeState::Suspect) | Self::Silent => "it does not answer",
            Self::State(NodeState::Down) => "it is down",
            Self::State(NodeState::Returning) => "it has just come back: wait until it is up",
            Self::State(NodeState::Draining) => "it is drained: run `anchorhold node resume` first",
            Self::State(NodeState::Decommissioning) => "it is being decommissioned",
            Self::State(NodeState::Removed) => "it has left",
            Self::Full => "it would have too little free disk space",
            Self::Region { region, role } => {
                let role = match role {
                    ReplicaRole::Voter => "voters",
                    ReplicaRole::Learner => "learners",
                };
                return write!(f, "the shard's class keeps no {role} in its region {region}");
            }
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::view_of;

    #[track_caller]
    fn check(node: &str, role: ReplicaRole, expected: Result<(), &str>) {
        let text = format!(
            "n1 north/a\nn2 north/b\nn3 north/c\nn4 {node}\nn5 south/a\n\
             c1 paired home=north pair=south\ns1 c1 n1* n2 n3 l5 size=100"
        );
        let config = PlacementConfig::default();
        let checked = check_target(&view_of(&text, &config), &config, ShardId(1), role, NodeId(4));
        assert_eq!(checked.map_err(|why| why.to_string()), expected.map_err(str::to_owned));
    }

    #[test]
    fn a_node_that_cannot_keep_a_replica_is_refused_with_the_reason() {
        use ReplicaRole::{Learner, Voter};
        check("north/a", Voter, Ok(()));
        check("south/a", Learner, Ok(()));
        check("north/a slow", Voter, Ok(()));
        check("north/a down", Voter, Err("it is down"));
        check("north/a suspect", Voter, Err("it does not answer"));
        check("north/a capacity=0", Voter, Err("it does not answer"));
        check("north/a draining", Voter, Err("it is drained: run `anchorhold node resume` first"));
        check("north/a leaving", Voter, Err("it is being decommissioned"));
        check("north/a disk=almost", Voter, Err("it would have too little free disk space"));
        check("north/a capacity=110", Voter, Err("it would have too little free disk space"));
        let away = "the shard's class keeps no voters in its region south";
        check("south/b down", Voter, Err(away));
        check("north/a", Learner, Err("the shard's class keeps no learners in its region north"));
    }
}
