//! Says in a sentence, with the numbers, why the planner does not make a change. Pure.
//!
//! Not here: the short causes and their remedies (`placement::WhyNot`).

use anchorhold_model::catalog::{NodeRecord, NodeState, Wish};
use anchorhold_model::{NodeId, ReplicaRole, ShardId, Timestamp};
use anchorhold_placement::{
    ClusterView, DiskState, Limit, PlacementConfig, ShardStatus, WhyNot, words,
};
use anchorhold_proto::convert::time_to_wire;

use super::cluster_status::{Poll, Survey};
use crate::config::PlacementSettings;

/// What the numbers come from.
pub(crate) struct Explainer<'a> {
    pub(crate) survey: &'a Survey,
    pub(crate) view: &'a ClusterView,
    pub(crate) settings: &'a PlacementSettings,
    pub(crate) config: &'a PlacementConfig,
    pub(crate) now: Timestamp,
}

impl Explainer<'_> {
    /// Why a shard does not get its change.
    pub(crate) fn explain(&self, why: WhyNot, shard_id: ShardId) -> String {
        let words = match why {
            WhyNot::BelowTimer(node_id) => return self.silent_node(node_id),
            WhyNot::LimitReached(limit) => return self.limit(limit),
            WhyNot::NoRoom => return self.no_target(self.view.shard(shard_id)),
            WhyNot::CatchingUp(node_id) => return format!("the replica on {node_id} is lagging"),
            WhyNot::ClassUnknown(class) => {
                return format!("this node does not know the shard's placement class {class}");
            }
            WhyNot::NoRoomInRegion => {
                let percent = self.config.repair_usage_permille / 10;
                return format!("the region's remaining disks would be over {percent} % full");
            }
            WhyNot::QuorumLost => "quorum lost: no majority of the voters is available",
            WhyNot::NoLeader => "an election is in progress",
            WhyNot::OperatorInFlight => "another operator is changing the shard",
            WhyNot::RegionLost => "no node of the region is up",
            WhyNot::ResidencyForbids => "only nodes outside the pinned region could take a replica",
            WhyNot::NoLeaderTarget => match self.returning_voter(shard_id) {
                Some((left_ms, node_id)) => return self.returning_node(node_id, left_ms),
                None => "no other voter may lead: their nodes are drained, unhealthy or not up",
            },
            WhyNot::Hysteresis => "a move would improve the balance too little",
            WhyNot::PreferredZone => "the leader is in a preferred zone",
            WhyNot::Settling => "the shard has changed recently, or another change comes first",
            WhyNot::Resting => "the shard's last operator was cancelled or failed",
            WhyNot::Recovering => "repairs of other shards come first",
            WhyNot::Paired => "shards of a paired region do not merge",
        };
        words.to_owned()
    }

    /// What would make the change possible.
    pub(crate) fn remedy(&self, why: WhyNot, shard_id: Option<ShardId>) -> &'static str {
        let is_returning = || shard_id.and_then(|id| self.returning_voter(id)).is_some();
        if why == WhyNot::NoLeaderTarget && is_returning() { "wait" } else { why.remedy() }
    }

    /// The returning voter that will be up first, and the milliseconds until then, at least. They count
    /// from its start: only the catalog's leader knows since when it has been caught up.
    fn returning_voter(&self, shard_id: ShardId) -> Option<(u64, NodeId)> {
        let Poll { catalog, reports, .. } = &self.survey.poll;
        let replicas = catalog.shards.get(&shard_id)?.replicas.iter();
        let returning = replicas.filter(|it| it.role == ReplicaRole::Voter).filter_map(|replica| {
            let (node, report) =
                catalog.nodes.get(&replica.node_id).zip(reports.get(&replica.node_id))?;
            let left_ms =
                self.settings.steady_ms.saturating_sub(self.now.0.saturating_sub(report.started.0));
            (node.state == NodeState::Returning && node.wish == Wish::Serve)
                .then_some((left_ms, node.node_id))
        });
        returning.min()
    }

    fn returning_node(&self, node_id: NodeId, left_ms: u64) -> String {
        let steady_s = self.settings.steady_ms / 1_000;
        let left = match left_ms.div_ceil(1_000) {
            0 => String::new(),
            left_s => format!(", in {left_s} s at the earliest"),
        };
        format!(
            "no other voter may lead yet: {node_id} is returning, and is up once it has been caught \
             up for {steady_s} s (placement.steady_ms){left}"
        )
    }

    fn silent_node(&self, node_id: NodeId) -> String {
        let catalog = &self.survey.catalog;
        let since = catalog.suspect_since.get(&node_id);
        let silent_ms = since.map_or(0, |since| self.now.0.saturating_sub(since.0));
        let silent_s = silent_ms.saturating_add(self.settings.suspect_ms) / 1_000;
        let node = catalog.nodes.get(&node_id);
        let until = node.and_then(|node| node.maintenance_until).filter(|until| self.now < *until);
        let wait = match until {
            Some(until) => format!("during its maintenance, until {}", time_to_wire(until)),
            None if node.is_some_and(|node| self.is_zone_silent(node)) => {
                format!("for {} s (placement.zone_down_ms)", self.settings.zone_down_ms / 1_000)
            }
            None => format!("for {} s (placement.down_ms)", self.settings.down_ms / 1_000),
        };
        format!("{node_id} has not answered for {silent_s} s; its replicas are kept {wait}")
    }

    /// Whether enough of a node's zone is silent for the zone's timer to apply.
    fn is_zone_silent(&self, node: &NodeRecord) -> bool {
        let zone = self.survey.nodes().filter(|other| {
            (&other.region, &other.zone) == (&node.region, &node.zone)
                && !matches!(other.state, NodeState::Joining | NodeState::Down)
        });
        let silent: Vec<bool> = zone.map(|other| !self.survey.is_up(other.node_id)).collect();
        let count = silent.iter().filter(|is_silent| **is_silent).count() as u64;
        silent.len() as u64 * self.settings.lifecycle().zone_event_permille <= count * 1_000
    }

    fn limit(&self, limit: Limit) -> String {
        let config = self.config;
        let (what, most, setting) = match limit {
            Limit::Operators => ("operators", config.operators_max, "operators_max"),
            Limit::Incoming => ("replica builds on a node", config.incoming_max, "incoming_max"),
            Limit::Outgoing => ("replica builds from a node", config.outgoing_max, "outgoing_max"),
            Limit::Transfers => {
                ("leader transfers of a node", config.leader_transfers_max, "leader_transfers_max")
            }
            Limit::Merges => ("merges", config.merges_max, "merges_max"),
            Limit::Splits => ("splits", config.splits_max, "splits_max"),
            Limit::Switchovers => ("switchovers", config.switchovers_max, "switchovers_max"),
        };
        format!("the limit of concurrent {what} is reached (at most {most}, placement.{setting})")
    }

    /// Why no node can take a replica: mostly there is no other, whatever the disks have free.
    fn no_target(&self, shard: Option<&ShardStatus>) -> String {
        let (mut holding, mut away, mut full, mut others) = (vec![], vec![], vec![], vec![]);
        for (node, _) in self.view.nodes().filter(|(node, _)| node.state != NodeState::Removed) {
            let mut replicas = shard.into_iter().flat_map(|shard| &shard.replicas);
            let group = if replicas.any(|replica| replica.node_id == node.node_id) {
                &mut holding
            } else if node.state != NodeState::Up || node.is_slow {
                &mut away
            } else if node.disk != DiskState::Normal {
                &mut full
            } else {
                &mut others
            };
            group.push(node.node_id);
        }
        if let ([holder], [spare]) = (holding.as_slice(), others.as_slice())
            && away.is_empty()
            && full.is_empty()
            && self.survey.region_of(*holder) == self.survey.region_of(*spare)
            && self.survey.catalog.nodes.get(holder).is_some_and(|node| node.wish == Wish::Serve)
        {
            return format!(
                "a shard grows from one replica to three, and {spare} is the only other node"
            );
        }
        let unsuitable = format!(
            " in an unsuitable zone or region, or would be over {} % full",
            self.config.target_usage_permille / 10
        );
        let groups = [
            (holding, "already holds", "already hold", " a replica of the shard"),
            (away, "is", "are", " drained, unhealthy or not up"),
            (full, "is", "are", " low on disk space"),
            (others, "is", "are", unsuitable.as_str()),
        ];
        let groups = groups.iter().filter(|(nodes, ..)| !nodes.is_empty());
        let causes: Vec<String> = groups
            .map(|(nodes, one, many, rest)| words::subject(nodes, one, many) + rest)
            .collect();
        format!("no other node can take the replica ({})", causes.join("; "))
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::*;
    use crate::report::Seen;
    use crate::scheduler::cluster_status::tests::{survey, with_one_replica};
    use crate::scheduler::view::cluster_view;

    fn explain(survey: &Survey, why: WhyNot) -> String {
        let settings = &PlacementSettings::default();
        let view = &cluster_view(survey, &survey.catalog, settings, &Seen::default());
        let config = &settings.planning(&survey.catalog.scheduler);
        Explainer { survey, view, settings, config, now: Timestamp(100_000) }
            .explain(why, ShardId(1))
    }

    #[test]
    fn a_cluster_without_a_spare_node_is_not_said_to_lack_disk_space() {
        assert_eq!(
            explain(&survey(&[1, 2, 3]), WhyNot::NoRoom),
            "no other node can take the replica (n1, n2, n3 already hold a replica of the shard)"
        );
    }

    #[test]
    fn a_second_node_is_not_called_unsuitable_for_a_shard_with_one_replica() {
        assert_eq!(
            explain(&with_one_replica(&["here", "here"]), WhyNot::NoRoom),
            "a shard grows from one replica to three, and n2 is the only other node"
        );
    }

    #[test]
    fn a_silent_node_is_named_with_its_silence_and_the_timer_that_applies() {
        let (mut found, why) = (survey(&[1, 2]), WhyNot::BelowTimer(NodeId(3)));
        Arc::make_mut(&mut found.catalog).suspect_since.insert(NodeId(3), Timestamp(64_000));
        assert_eq!(
            explain(&found, why),
            "n3 has not answered for 40 s; its replicas are kept for 600 s (placement.zone_down_ms)"
        );
        Arc::make_mut(&mut found.catalog).nodes.get_mut(&NodeId(3)).unwrap().zone = "z1".to_owned();
        assert!(explain(&found, why).ends_with("for 300 s (placement.down_ms)"));
    }

    #[test]
    fn a_drain_that_waits_for_a_returning_node_names_the_remaining_time() {
        let (mut found, why) = (survey(&[1, 2, 3]), WhyNot::NoLeaderTarget);
        assert!(explain(&found, why).ends_with("drained, unhealthy or not up"));
        for (node_id, started) in [(NodeId(2), 90_000), (NodeId(3), 80_000)] {
            Arc::make_mut(&mut found.catalog).nodes.get_mut(&node_id).unwrap().state =
                NodeState::Returning;
            found.reports.get_mut(&node_id).unwrap().started = Timestamp(started);
        }
        assert_eq!(
            explain(&found, why),
            "no other voter may lead yet: n3 is returning, and is up once it has been caught up for \
             60 s (placement.steady_ms), in 40 s at the earliest"
        );
    }
}
