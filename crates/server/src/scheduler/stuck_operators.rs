//! Which operators under way are given up, and why. Pure.
//!
//! While an operator is under way, nothing else is done for its shards: one that gets no further
//! must not keep them from being repaired.

use std::collections::BTreeMap;

use anchorhold_model::catalog::{CatalogState, NodeState, OperatorRecord, Reason, Step};
use anchorhold_model::{NodeId, ReplicaRole, ShardDescriptor, ShardId, Timestamp};
use anchorhold_storage::DiskState;

use crate::report::NodeReport;
use crate::scheduler::cluster_status::Poll;

/// How long a switchover that copies nothing may take, in milliseconds. It is then planned anew, from the
/// members, the nodes and the home as they are by then.
const SWITCHOVER_MS_MAX: u64 = 20_000;
/// The lowest rate at which a shard is expected to reach a new replica: 20 kB/s. Many snapshots may share
/// a link.
const COPY_BYTES_PER_MS_MIN: u64 = 20;

/// Why an operator is given up; `None` if it goes on.
pub(super) fn why_hopeless(
    record: &OperatorRecord,
    survey: &Poll,
    catalog: &CatalogState,
    now: Timestamp,
) -> Option<String> {
    let operator = &record.operator;
    let merge = operator.merges_into().and_then(|target| Merge::of(record, target, catalog));
    if merge.as_ref().is_some_and(|merge| merge.is_decided(survey)) {
        // The catalog hears of it in a moment, and ends the operator then.
        return None;
    }
    if record.deadline.0.saturating_add(copy_time_ms(record, survey, catalog)) <= now.0 {
        return Some("it timed out".to_owned());
    }
    if only_changes_roles(record) && record.start_time.0.saturating_add(SWITCHOVER_MS_MAX) <= now.0
    {
        return Some("the switchover makes no progress".to_owned());
    }
    let gets_nothing = |node_id: &NodeId| {
        let state = catalog.nodes.get(node_id).map(|node| node.state);
        !matches!(state, Some(NodeState::Up | NodeState::Joining | NodeState::Returning))
    };
    if let Some(node_id) = operator.newcomers().find(gets_nothing)
        && !has_joined(catalog, record)
    {
        return Some(format!("{node_id}, the target of the new replica, is not up"));
    }
    let is_refused = |node_id: &NodeId| {
        let report = survey.reports.get(node_id);
        report.is_some_and(|report| DiskState::from_number(report.disk) != DiskState::Normal)
    };
    if let Some(node_id) =
        operator.added().filter(is_refused).find(|one| !is_made(survey, record, *one))
    {
        return Some(format!("{node_id}, the target of the new replica, is low on disk space"));
    }
    let merge = merge?;
    if !merge.ends_aligned(survey) {
        return Some("the members of a shard have changed since the merge was planned".to_owned());
    }
    let missing = merge.missing(survey, catalog)?;
    Some(format!("a merge needs every replica, and the one on {missing} is unavailable"))
}

/// The extra time of an operator that copies a shard, in milliseconds. It gets that while its snapshot
/// keeps arriving, unless the shard has lost a voter since it was planned. A copy to the paired region also
/// gets it while it waits for the link, if the target has created the replica and all voters are up.
fn copy_time_ms(record: &OperatorRecord, survey: &Poll, catalog: &CatalogState) -> u64 {
    let operator = &record.operator;
    let Some(shard) = catalog.shards.get(&operator.shard_id) else { return 0 };
    let replica_on = |node: NodeId| survey.reports.get(&node)?.replicas.get(&shard.shard_id);
    // A late report, which is common on a full link, is no reason to begin again.
    let has_replica = |node: NodeId| {
        !survey.reports.contains_key(&node) || replica_on(node).is_some_and(|it| !it.lost)
    };
    let is_up = |node: NodeId| catalog.nodes.get(&node).is_some_and(|it| it.state == NodeState::Up);
    let is_copying = operator.reason == Reason::MissingLearner
        && operator.added().any(has_replica)
        && shard.voters().all(|voter| is_up(voter.node_id) && has_replica(voter.node_id));
    let is_receiving = |node: NodeId| match survey.reports.contains_key(&node) {
        true => replica_on(node).is_some_and(|it| it.extension.has_recent_chunk),
        false => is_up(node),
    };
    let is_live = |node: NodeId| {
        let state = catalog.nodes.get(&node).map(|it| it.state);
        !matches!(state, None | Some(NodeState::Down | NodeState::Removed)) && has_replica(node)
    };
    let is_advancing = operator.newcomers().any(is_receiving)
        && operator.live_voters <= shard.voters().filter(|voter| is_live(voter.node_id)).count();
    if !is_copying && !is_advancing {
        return 0;
    }
    let sizes = shard.voters().filter_map(|voter| replica_on(voter.node_id)).map(|it| it.bytes);
    sizes.max().map_or(u64::MAX, |bytes| bytes / COPY_BYTES_PER_MS_MIN)
}

/// Whether an operator moves the votes to another region, and neither adds nor removes a replica.
fn only_changes_roles(record: &OperatorRecord) -> bool {
    let operator = &record.operator;
    let changes_replicas =
        |step: &Step| matches!(step, Step::AddLearner(_) | Step::RemoveReplica(_));
    matches!(operator.reason, Reason::MisplacedVoter(_))
        && !operator.steps.iter().any(changes_replicas)
}

/// The nodes of a shard's leader and of a replica that its operator could not build in all its time: the
/// catalog's leader hears both, and they may not hear each other.
pub(super) fn broken_link(
    record: &OperatorRecord,
    survey: &Poll,
    now: Timestamp,
) -> Option<(NodeId, NodeId)> {
    let operator = &record.operator;
    let leads = |report: &&NodeReport| {
        let replica = report.replicas.get(&operator.shard_id);
        replica.is_some_and(|replica| replica.leads && !replica.stopped)
    };
    let leader = survey.reports.values().find(leads)?.node;
    let missing = operator.added().find(|node_id| !is_made(survey, record, *node_id))?;
    (record.deadline <= now).then_some((leader, missing))
}

/// Whether a node is a member of an operator's shard already, by what any replica of it says: the
/// catalog hears of that later.
fn is_made(survey: &Poll, record: &OperatorRecord, node_id: NodeId) -> bool {
    let reports = survey.reports.values();
    let mut held = reports.filter_map(|report| report.replicas.get(&record.operator.shard_id));
    held.any(|replica| replica.descriptor.replica_on(node_id).is_some())
}

/// Whether the newcomers of an operator vote already: then it only cleans up.
fn has_joined(catalog: &CatalogState, record: &OperatorRecord) -> bool {
    let Some(shard) = catalog.shards.get(&record.operator.shard_id) else { return false };
    let votes = |node_id: NodeId| shard.voters().any(|voter| voter.node_id == node_id);
    record.operator.newcomers().all(votes)
}

/// The members of a shard by its newest descriptor: the catalog's may lag behind those of the replicas.
fn members(survey: &Poll, known: &ShardDescriptor) -> BTreeMap<NodeId, ReplicaRole> {
    let held = survey.reports.values().filter_map(|report| report.replicas.get(&known.shard_id));
    let newer = held.map(|replica| &replica.descriptor).filter(|it| known.epoch < it.epoch);
    let newest = newer.max_by_key(|descriptor| descriptor.epoch).unwrap_or(known);
    newest.replicas.iter().map(|replica| (replica.node_id, replica.role)).collect()
}

/// The two shards of a merge under way.
struct Merge<'a> {
    steps: &'a [Step],
    source: &'a ShardDescriptor,
    target: &'a ShardDescriptor,
}

impl<'a> Merge<'a> {
    fn of(record: &'a OperatorRecord, target: ShardId, catalog: &'a CatalogState) -> Option<Self> {
        let source = catalog.shards.get(&record.operator.shard_id)?;
        let target = catalog.shards.get(&target)?;
        Some(Self { steps: &record.operator.steps, source, target })
    }

    /// Whether some replica of the target has taken the source in: nobody can undo it then. Should it
    /// be decided just after the nodes were asked, to give the operator up does no harm: the target's
    /// log says what holds.
    fn is_decided(&self, survey: &Poll) -> bool {
        let reports = survey.reports.values();
        let mut targets = reports.filter_map(|report| report.replicas.get(&self.target.shard_id));
        targets.any(|replica| replica.descriptor.supersedes(self.source))
    }

    /// Whether the steps leave the source with the target's members, as a merge needs.
    fn ends_aligned(&self, survey: &Poll) -> bool {
        let mut source = members(survey, self.source);
        for step in self.steps {
            match step {
                Step::AddLearner(node_id) => {
                    source.entry(*node_id).or_insert(ReplicaRole::Learner);
                }
                Step::ChangeVoters { add, remove } => {
                    source.extend(add.iter().map(|node_id| (*node_id, ReplicaRole::Voter)));
                    source.extend(remove.iter().map(|node_id| (*node_id, ReplicaRole::Learner)));
                }
                Step::RemoveReplica(node_id) => {
                    source.remove(node_id);
                }
                Step::WaitCaughtUp(_)
                | Step::LeaveJoint
                | Step::TransferLeader(_)
                | Step::Split
                | Step::MergeInto(_) => {}
            }
        }
        source == members(survey, self.target)
    }

    /// A node without whose replicas the merge cannot be made: it is silent, or has lost one of them.
    /// Replicas of the source that move away first are not needed.
    fn missing(&self, survey: &Poll, catalog: &CatalogState) -> Option<NodeId> {
        let is_silent = |node_id: NodeId| {
            let state = catalog.nodes.get(&node_id).map(|node| node.state);
            matches!(state, None | Some(NodeState::Suspect | NodeState::Down | NodeState::Removed))
        };
        let is_lost = |shard: &ShardDescriptor, node_id: NodeId| {
            let report = survey.reports.get(&node_id);
            let replica = report.and_then(|report| report.replicas.get(&shard.shard_id));
            replica.is_some_and(|replica| replica.lost)
        };
        let goes = |node_id: NodeId| self.steps.contains(&Step::RemoveReplica(node_id));
        let members = [self.target, self.source]
            .into_iter()
            .flat_map(|shard| shard.replicas.iter().map(move |replica| (shard, replica.node_id)));
        let mut needed = members
            .filter(|(shard, node_id)| shard.shard_id == self.target.shard_id || !goes(*node_id));
        needed
            .find(|(shard, node_id)| is_silent(*node_id) || is_lost(shard, *node_id))
            .map(|(_, node_id)| node_id)
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use anchorhold_model::catalog::{CatalogChange, DEFAULT_CLASS, Operator};
    use anchorhold_model::{Epoch, Key, KeyRange};

    use super::*;
    use crate::scheduler::cluster_status::tests::{poll, replica};

    const SOURCE: ShardId = ShardId(1);
    const TARGET: ShardId = ShardId(2);

    /// Two neighbours on the same three nodes, the right one about to become part of the left one.
    fn merging(steps: Vec<Step>) -> (Poll, OperatorRecord) {
        let mut found = poll(&[1, 2, 3]);
        let range = KeyRange { start: Key(1), end: Some(Key(5)) };
        let nodes = [1, 2, 3].map(NodeId);
        let target = ShardDescriptor::found(TARGET, range, DEFAULT_CLASS, &nodes);
        for (node_id, report) in &mut found.reports {
            let held = replica(&target, node_id.0, node_id.0 == 1);
            report.replicas.insert(TARGET, Arc::new(held));
        }
        Arc::make_mut(&mut found.catalog).absorb(&CatalogChange::Shard(target));
        let operator = Operator {
            shard_id: SOURCE,
            epoch: Epoch::FIRST,
            steps: steps.into_iter().chain([Step::MergeInto(TARGET)]).collect(),
            reason: Reason::Merge,
            live_voters: 3,
        };
        let (start_time, deadline) = (Timestamp(0), Timestamp(900));
        (found, OperatorRecord { number: 1, operator, start_time, deadline })
    }

    fn set_state(found: &mut Poll, node: u64, state: NodeState) {
        let record = found.catalog.nodes[&NodeId(node)].clone();
        let change = CatalogChange::Node(anchorhold_model::catalog::NodeRecord { state, ..record });
        Arc::make_mut(&mut found.catalog).absorb(&change);
    }

    fn is_given_up(found: &Poll, record: &OperatorRecord, now: u64) -> bool {
        why_hopeless(record, found, &found.catalog, Timestamp(now)).is_some()
    }

    #[test]
    fn a_copy_to_the_paired_region_has_time_for_its_size() {
        let (mut found, mut record) = merging(Vec::new());
        record.operator.steps = vec![Step::AddLearner(NodeId(3))];
        record.operator.reason = Reason::MissingLearner;
        let shards = Arc::make_mut(&mut Arc::make_mut(&mut found.catalog).shards);
        let shard = shards.get_mut(&SOURCE).unwrap();
        shard.replicas.retain(|replica| replica.node_id != NodeId(3));
        let leader = found.reports.get_mut(&NodeId(1)).unwrap();
        Arc::make_mut(leader.replicas.get_mut(&SOURCE).unwrap()).bytes = 64 << 20;
        for node in 1..=3 {
            set_state(&mut found, node, NodeState::Up);
        }
        assert!(!is_given_up(&found, &record, 700_000));
        assert!(is_given_up(&found, &record, 3_600_000));
        set_state(&mut found, 2, NodeState::Down);
        assert!(is_given_up(&found, &record, 700_000), "a repair waits");
        set_state(&mut found, 2, NodeState::Up);
        found.reports.get_mut(&NodeId(3)).unwrap().replicas.remove(&SOURCE);
        assert!(is_given_up(&found, &record, 700_000), "the target was never reached");
    }

    #[test]
    fn a_move_of_a_large_shard_goes_on_while_its_snapshot_arrives() {
        const HOUR_MS: u64 = 3_600_000;
        let (mut found, record) = growing();
        let shard = found.catalog.shards[&TARGET].clone();
        let report = |found: &mut Poll, node: u64, has_recent_chunk: bool| {
            let mut held = replica(&shard, node, node == 1);
            (held.bytes, held.extension.has_recent_chunk) = (1 << 30, has_recent_chunk);
            found.reports.get_mut(&NodeId(node)).unwrap().replicas.insert(TARGET, Arc::new(held));
        };
        report(&mut found, 2, false);
        report(&mut found, 3, false);
        assert!(is_given_up(&found, &record, HOUR_MS), "nothing arrives");
        report(&mut found, 3, true);
        set_state(&mut found, 2, NodeState::Decommissioning);
        assert!(!is_given_up(&found, &record, 14 * HOUR_MS));
        assert!(is_given_up(&found, &record, 16 * HOUR_MS), "it begins again and again");
        found.reports.remove(&NodeId(3));
        assert!(!is_given_up(&found, &record, HOUR_MS), "one report is late");
        set_state(&mut found, 2, NodeState::Down);
        assert!(is_given_up(&found, &record, HOUR_MS), "a repair waits");
    }

    #[test]
    fn a_merge_is_given_up_as_soon_as_a_member_that_it_needs_is_away() {
        let (mut found, record) = merging(Vec::new());
        assert!(!is_given_up(&found, &record, 10));
        for state in [NodeState::Suspect, NodeState::Down] {
            set_state(&mut found, 3, state);
            assert!(is_given_up(&found, &record, 10), "{state:?}");
        }
        // One that is drained takes part.
        set_state(&mut found, 3, NodeState::Draining);
        assert!(!is_given_up(&found, &record, 10));
        let report = found.reports.get_mut(&NodeId(2)).unwrap();
        Arc::make_mut(report.replicas.get_mut(&TARGET).unwrap()).lost = true;
        assert!(is_given_up(&found, &record, 10), "a replica that lost its vote");
    }

    #[test]
    fn a_replica_that_moves_away_before_the_merge_is_not_needed_for_it() {
        let (mut found, record) = merging(vec![Step::RemoveReplica(NodeId(3))]);
        let mut target = found.catalog.shards[&TARGET].clone();
        target.replicas.retain(|replica| replica.node_id != NodeId(3));
        Arc::make_mut(&mut found.catalog).absorb(&CatalogChange::Shard(target));
        set_state(&mut found, 3, NodeState::Suspect);
        assert!(!is_given_up(&found, &record, 10));
        set_state(&mut found, 2, NodeState::Suspect);
        assert!(is_given_up(&found, &record, 10));
    }

    #[test]
    fn a_merge_is_given_up_when_its_target_has_lost_a_member() {
        let (mut found, record) = merging(Vec::new());
        let mut target = found.catalog.shards[&TARGET].clone();
        target.replicas.retain(|replica| replica.node_id != NodeId(3));
        target.epoch.conf_version += 1;
        let report = found.reports.get_mut(&NodeId(1)).unwrap();
        report.replicas.insert(TARGET, Arc::new(replica(&target, 1, true)));
        assert!(is_given_up(&found, &record, 10));
    }

    /// Lets node 1 lead a shard on these nodes.
    fn lead(found: &mut Poll, nodes: &[NodeId]) -> ShardDescriptor {
        let range = KeyRange { start: Key(1), end: Some(Key(5)) };
        let shard = ShardDescriptor::found(TARGET, range, DEFAULT_CLASS, nodes);
        let report = found.reports.get_mut(&NodeId(1)).unwrap();
        report.replicas.insert(TARGET, Arc::new(replica(&shard, 1, true)));
        shard
    }

    /// A shard on nodes 1 and 2 that is to get a replica on node 3.
    fn growing() -> (Poll, OperatorRecord) {
        let mut found = poll(&[1, 2, 3]);
        let shard = lead(&mut found, &[1, 2].map(NodeId));
        Arc::make_mut(&mut found.catalog).absorb(&CatalogChange::Shard(shard));
        let operator = Operator {
            shard_id: TARGET,
            epoch: Epoch::FIRST,
            steps: vec![Step::AddLearner(NodeId(3)), Step::WaitCaughtUp(NodeId(3))],
            reason: Reason::MissingVoter,
            live_voters: 2,
        };
        let (start_time, deadline) = (Timestamp(0), Timestamp(900));
        (found, OperatorRecord { number: 1, operator, start_time, deadline })
    }

    #[test]
    fn a_replica_is_not_waited_for_that_its_node_has_no_room_to_begin() {
        let (mut found, record) = growing();
        assert!(!is_given_up(&found, &record, 10));
        found.reports.get_mut(&NodeId(3)).unwrap().disk = 1;
        assert!(is_given_up(&found, &record, 10));
        // It has begun: what it needs is on its way, and the shard counts on it.
        lead(&mut found, &[1, 2, 3].map(NodeId));
        assert!(!is_given_up(&found, &record, 10));
    }

    #[test]
    fn a_switchover_that_copies_nothing_is_given_up_early() {
        let (found, mut record) = growing();
        record.deadline = Timestamp(600_000);
        record.operator.reason = Reason::MisplacedVoter(NodeId(1));
        assert!(!is_given_up(&found, &record, SWITCHOVER_MS_MAX), "it builds a replica");
        record.operator.steps =
            vec![Step::ChangeVoters { add: Vec::new(), remove: vec![NodeId(1)] }];
        assert!(!is_given_up(&found, &record, SWITCHOVER_MS_MAX - 1));
        assert!(is_given_up(&found, &record, SWITCHOVER_MS_MAX));
    }

    #[test]
    fn a_leader_that_could_build_no_replica_in_time_may_not_reach_its_node() {
        let (mut found, record) = growing();
        assert_eq!(broken_link(&record, &found, Timestamp(899)), None);
        let link = (NodeId(1), NodeId(3));
        assert_eq!(broken_link(&record, &found, Timestamp(900)), Some(link));
        lead(&mut found, &[1, 2, 3].map(NodeId));
        assert_eq!(broken_link(&record, &found, Timestamp(900)), None);
    }

    #[test]
    fn a_merge_that_is_decided_is_not_given_up() {
        let (mut found, record) = merging(Vec::new());
        set_state(&mut found, 3, NodeState::Down);
        let merged = found.catalog.shards[&TARGET].merge(&found.catalog.shards[&SOURCE]);
        let report = found.reports.get_mut(&NodeId(1)).unwrap();
        report.replicas.insert(TARGET, Arc::new(replica(&merged, 1, true)));
        assert!(!is_given_up(&found, &record, 10) && !is_given_up(&found, &record, 900));
    }
}
