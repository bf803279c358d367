//! The planner's view of the cluster: the catalog, and what the nodes say. Pure.

use anchorhold_consensus::Trouble;
use anchorhold_model::catalog::{CatalogState, NodeRecord};
use anchorhold_model::{NodeId, ReplicaRole, ShardId};
use anchorhold_placement::{
    ClassView, ClusterView, DiskState, NodeStatus, ReplicaStatus, ShardStatus,
};

use crate::config::PlacementSettings;
use crate::report::{NodeReport, ReplicaReport, Seen, ShardPast};
use crate::scheduler::cluster_status::{Poll, ShardSurvey, Survey};
use crate::scheduler::disk_space::DiskModels;
use crate::scheduler::links::{self, Links};

/// What the planner knows; `seen` is what was seen over time.
pub fn cluster_view(
    survey: &Survey,
    catalog: &CatalogState,
    settings: &PlacementSettings,
    seen: &Seen,
) -> ClusterView {
    view_with(survey, &survey.links, catalog, settings, seen, &DiskModels::of(survey))
}

/// The same with given links and a given model of the disks.
pub(crate) fn view_with(
    survey: &Poll,
    links: &Links,
    catalog: &CatalogState,
    settings: &PlacementSettings,
    seen: &Seen,
    disks: &DiskModels,
) -> ClusterView {
    let config = settings.planning(&catalog.scheduler);
    let mut view = ClusterView::new(config);
    for class in catalog.classes.values() {
        view.set_class(ClassView {
            class_id: class.class_id,
            kind: class.kind.clone(),
            home: class.home.clone(),
            leader_zones: settings.leader_zones.clone(),
        });
    }
    let shards = survey.shards();
    let unelectable = links::unelectable(survey, links, &shards);
    for node in catalog.nodes.values() {
        let report = survey.reports.get(&node.node_id);
        let capacity_bytes =
            report.map_or(0, |report| disks.region(&node.region).capacity_bytes(report, &config));
        let mut status = node_status(node, report, settings, seen, capacity_bytes);
        status.is_slow |= unelectable.contains(&node.node_id);
        view.set_node(status);
    }
    for shard in shards {
        let seen = seen.shards.get(&shard.descriptor.shard_id).copied().unwrap_or_default();
        view.set_shard(shard_status(&shard, seen, settings.absent_ms));
    }
    catalog.mergeable_shards.iter().for_each(|shard_id| view.allow_merge(*shard_id));
    // Of a shard whose operator has ended since, the reports may say what was before it.
    let has_ended = |shard_id: &ShardId| !catalog.operators.contains_key(shard_id);
    let ended = survey.catalog.operators.iter().filter(|(shard_id, _)| has_ended(shard_id));
    for record in catalog.operators.values().chain(ended.map(|(_, record)| record)) {
        view.start(record.operator.clone());
    }
    view
}

/// How many shards a node leads. One that did not answer may still lead whatever it has a vote in and
/// nobody else leads: that counts, too.
pub fn led_by(node_id: NodeId, view: &ClusterView, survey: &Survey) -> u64 {
    let is_silent = !survey.is_up(node_id);
    let has_vote = |shard: &ShardStatus| {
        shard.replicas.iter().any(|one| one.node_id == node_id && one.role == ReplicaRole::Voter)
    };
    let led = view.shards().filter(|shard| match shard.leader {
        Some(leader) => leader == node_id,
        None => is_silent && has_vote(shard),
    });
    led.count() as u64
}

fn node_status(
    node: &NodeRecord,
    report: Option<&NodeReport>,
    settings: &PlacementSettings,
    seen: &Seen,
    capacity_bytes: u64,
) -> NodeStatus {
    use anchorhold_storage::DiskState as Stored;
    // Under a quota the disk reports free space, and only the log finds none.
    let disk = report.map(|report| match report.troubles.contains(&Trouble::DiskFull) {
        true => Stored::Full,
        false => Stored::from_number(report.disk),
    });
    NodeStatus {
        node_id: node.node_id,
        region: node.region.clone(),
        zone: node.zone.clone(),
        state: node.state,
        disk: match disk {
            Some(Stored::Normal) | None => DiskState::Normal,
            Some(Stored::AlmostFull) => DiskState::AlmostFull,
            Some(Stored::Full) => DiskState::Full,
        },
        is_slow: report.is_some_and(|report| {
            report.troubles.iter().any(|trouble| match trouble {
                Trouble::DiskAlmostFull | Trouble::DiskFull => false,
                Trouble::DiskStalled
                | Trouble::ClockOff
                | Trouble::LinkSlow
                | Trouble::CpuStarved
                | Trouble::Stuck => true,
            })
        }),
        has_slow_disk: seen.slow_disks.contains_key(&node.node_id),
        capacity_bytes,
        load_max: settings.load_max,
    }
}

fn shard_status(shard: &ShardSurvey<'_>, seen: ShardPast, absent_ms: u64) -> ShardStatus {
    let descriptor = &shard.descriptor;
    let leader = shard.leader;
    // A replica that is behind may not have applied the last split yet.
    let figure = |figure: fn(&ReplicaReport) -> u64| {
        let largest = || shard.replicas.values().map(|replica| figure(replica)).max();
        leader.map(|(_, leader)| figure(leader)).or_else(largest).unwrap_or(0)
    };
    let replicas = descriptor.replicas.iter().map(|replica| {
        let report = shard.replicas.get(&replica.node_id);
        let report = report.filter(|report| report.replica == replica.replica_id);
        ReplicaStatus {
            replica_id: replica.replica_id,
            node_id: replica.node_id,
            role: replica.role,
            is_live: report.is_some_and(|report| !report.stopped),
            is_lost: match report {
                Some(report) => report.lost,
                None => seen.is_absent(replica.replica_id, absent_ms),
            },
            lag_entries: shard.lag_entries(replica).unwrap_or(u64::MAX),
            lag_bytes: shard.lag_bytes(replica),
        }
    });
    ShardStatus {
        shard_id: descriptor.shard_id,
        range: descriptor.range,
        class: descriptor.class,
        epoch: descriptor.epoch,
        replicas: replicas.collect(),
        is_joint: leader.is_some_and(|(_, leader)| leader.is_joint),
        leader: leader.map(|(node_id, _)| node_id),
        bytes: figure(|replica| replica.bytes),
        map_bytes: leader.and_then(|(_, leader)| leader.extension.map_bytes),
        anchors: figure(|replica| replica.anchors),
        load: leader.map_or(0, |(_, leader)| past_load(seen).unwrap_or(leader.load)),
        change_time: seen.change_time,
        lead_time: seen.lead_time,
        busy_since: seen.busy_since,
        rest_until: seen.rest_until,
    }
}

/// How often a shard is asked per second, if somebody has looked for a while.
fn past_load(past: ShardPast) -> Option<u64> {
    past.leader.map(|_| past.load_milli.div_ceil(1_000))
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use anchorhold_model::catalog::OperatorRecord;
    use anchorhold_model::{Epoch, Timestamp};
    use anchorhold_placement::{Operator, Reason};

    use super::*;
    use crate::scheduler::cluster_status::tests::survey;

    #[test]
    fn the_planner_knows_of_slow_disks() {
        let (found, settings) = (survey(&[1, 2, 3]), PlacementSettings::default());
        let seen = Seen { slow_disks: [(NodeId(2), 300_000)].into(), ..Seen::default() };
        let view = cluster_view(&found, &found.catalog, &settings, &seen);
        let slow = view.nodes().filter(|(node, _)| node.has_slow_disk);
        assert_eq!(slow.map(|(node, _)| node.node_id).collect::<Vec<_>>(), [NodeId(2)]);
    }

    #[test]
    fn a_disk_is_full_if_the_log_finds_no_space_on_it_as_under_a_quota() {
        let (mut found, settings) = (survey(&[1, 2, 3]), PlacementSettings::default());
        found.reports.get_mut(&NodeId(2)).unwrap().troubles.push(Trouble::DiskFull);
        let view = cluster_view(&found, &found.catalog, &settings, &Seen::default());
        let disks = Vec::from_iter(view.nodes().map(|(node, _)| node.disk));
        assert_eq!(disks, [DiskState::Normal, DiskState::Full, DiskState::Normal]);
    }

    #[test]
    fn a_shard_is_busy_if_it_was_when_its_nodes_were_asked() {
        let (mut found, settings) = (survey(&[1, 2, 3]), PlacementSettings::default());
        let now = (*found.catalog).clone();
        let record = OperatorRecord {
            number: 1,
            operator: Operator {
                shard_id: ShardId(1),
                epoch: Epoch::default(),
                steps: Vec::new(),
                reason: Reason::MissingVoter,
                live_voters: 3,
            },
            start_time: Timestamp(0),
            deadline: Timestamp(0),
        };
        Arc::make_mut(&mut found.catalog).operators.insert(ShardId(1), record);
        let view = cluster_view(&found, &now, &settings, &Seen::default());
        assert_eq!(view.in_flight().count(), 1);
    }

    #[test]
    fn a_node_that_does_not_answer_may_lead_what_nobody_else_leads() {
        let (mut found, settings) = (survey(&[1, 2, 3]), PlacementSettings::default());
        let led = |found: &Survey| {
            let view = cluster_view(found, &found.catalog, &settings, &Seen::default());
            [1, 2, 3].map(|node| led_by(NodeId(node), &view, found))
        };
        assert_eq!(led(&found), [1, 0, 0]);
        let leader = found.reports.remove(&NodeId(1)).unwrap();
        assert_eq!(led(&found), [1, 0, 0]);
        found.reports.insert(NodeId(2), leader);
        assert_eq!(led(&found), [0, 1, 0], "somebody else leads it now");
    }

    fn slow_nodes(found: &Survey) -> Vec<u64> {
        let settings = PlacementSettings::default();
        let view = cluster_view(found, &found.catalog, &settings, &Seen::default());
        view.nodes().filter(|(node, _)| node.is_slow).map(|(node, _)| node.node_id.0).collect()
    }

    #[test]
    fn a_starved_or_stuck_node_is_a_problem_and_gets_no_leaders() {
        for (trouble, words) in [(Trouble::CpuStarved, "CPU time"), (Trouble::Stuck, "stuck")] {
            let mut found = survey(&[1, 2, 3]);
            found.reports.get_mut(&NodeId(2)).unwrap().troubles = vec![trouble];
            assert_eq!(slow_nodes(&found), [2]);
            assert!(found.health().1[0].contains(words));
        }
    }

    #[test]
    fn a_node_that_reaches_no_quorum_gets_no_leaders_while_another_does() {
        let mut found = survey(&[1, 2, 3]);
        for (one, other, expected) in [(1, 3, vec![]), (2, 3, vec![3_u64]), (1, 2, vec![])] {
            found.links.cut.insert((NodeId(one), NodeId(other)));
            assert_eq!(slow_nodes(&found), expected);
        }
    }
}
