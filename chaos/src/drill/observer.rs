//! Derives a drill's faults and failovers from what the cluster says of itself.
//!
//! Input is one [`Status`] a second, or none if no node answered. An outage lasts from the last status
//! without a symptom to the next one. A symptom is a node that is silent or has restarted, or a cluster
//! that is unhealthy or unreachable for [`UNHEALTHY_NS_MIN`].

use std::collections::{BTreeMap, BTreeSet};

use anchorhold_client::{AdminClient, ClientError, admin_v1};
use anchorhold_model::catalog::Failover;
use anchorhold_model::{NodeId, Timestamp};

use super::balance;
use super::rounds::RoundTimes;
use crate::clock::RunClock;
use crate::events::{
    AccountPromise, Canary, FailoverEvent, FaultEvent, FaultStage, RangePromise, RegionEvent,
    Sample,
};

/// A split or a replica move makes a cluster unhealthy for less than this.
const UNHEALTHY_NS_MIN: u64 = 3_000_000_000;
const NO_ANSWER: &str = "no node answers";

/// The answers to one poll.
#[derive(Clone, Debug, Default)]
pub(super) struct Status {
    asked_ns: u64,
    /// How long `regions` took to arrive.
    round_trip_ns: u64,
    pub(super) cluster: admin_v1::GetClusterStatusResponse,
    /// Without removed ones.
    pub(super) nodes: Vec<admin_v1::Node>,
    pub(super) regions: admin_v1::ListRegionsResponse,
    /// Asked for only if the cluster is healed and its nodes lead unequal shares.
    pub(super) plan: Option<admin_v1::ExplainPlanResponse>,
}

/// What all polls have shown.
#[derive(Debug, Default)]
pub(super) struct Observer {
    latest: Option<Status>,
    /// The names that a demo gives its nodes, by client address.
    demo_names: BTreeMap<String, String>,
    /// Polls in a row in which the scheduler had no leader to move.
    idle_polls: u32,
    /// Every node that was listed, as it last reported.
    nodes: BTreeMap<u64, admin_v1::Node>,
    /// When the last status of a healed cluster was asked for, or an outage ended.
    calm_ns: u64,
    /// Whether the cluster has not healed since nodes came back. That is no new outage.
    is_catching_up: bool,
    outages: Vec<Outage>,
    /// Failovers up to this epoch came before the drill.
    first_epoch: u32,
    /// When each later one was first listed.
    failovers_ns: BTreeMap<u32, u64>,
    /// The quickest status that lists all of them: it relates the two clocks best.
    failover_status: Status,
}

#[derive(Debug, Default)]
struct Outage {
    from_ns: u64,
    seen_ns: u64,
    until_ns: Option<u64>,
    node_ids: BTreeSet<u64>,
    problems: String,
}

pub(super) fn unix_ns(time: Option<prost_types::Timestamp>) -> u64 {
    let time = time.unwrap_or_default();
    u64::try_from(i128::from(time.seconds) * 1_000_000_000 + i128::from(time.nanos)).unwrap_or(0)
}

/// Zones of different regions may have the same name.
pub(super) fn zone_name(node: &admin_v1::Node) -> String {
    format!("{}/{}", node.region, node.zone)
}

impl Status {
    pub(super) async fn ask(admin: &AdminClient, clock: RunClock) -> Result<Self, ClientError> {
        let asked_ns = clock.now_ns();
        let regions = async {
            let regions = admin.list_regions(admin_v1::ListRegionsRequest::default()).await?;
            Ok((regions, clock.now_ns() - asked_ns))
        };
        let (cluster, listed, (regions, round_trip_ns)) = futures::future::try_join3(
            admin.get_cluster_status(admin_v1::GetClusterStatusRequest {}),
            admin.list_nodes(admin_v1::ListNodesRequest {}),
            regions,
        )
        .await?;
        let mut nodes = listed.nodes;
        nodes.retain(|node| node.state() != admin_v1::NodeState::Removed);
        let mut status = Self { asked_ns, round_trip_ns, cluster, nodes, regions, plan: None };
        if status.is_healed() && !balance::is_even(&status) {
            status.plan = admin.explain_plan(admin_v1::ExplainPlanRequest {}).await.ok();
        }
        Ok(status)
    }

    /// The catalog is not counted: its leader is not moved for balance.
    pub(super) fn shards_led_by(&self, node: &admin_v1::Node) -> u32 {
        node.leaders.saturating_sub(u32::from(node.node_id == self.cluster.catalog_leader_node_id))
    }

    pub(super) fn silent(&self) -> BTreeSet<u64> {
        let silent = self.nodes.iter().filter(|node| node.start_time.is_none());
        silent.map(|node| node.node_id).collect()
    }

    /// After a failover the cluster is degraded until the lost region has nodes again. A drill does not
    /// wait for those.
    pub(super) fn is_healed(&self) -> bool {
        let is_empty = |region: &str| self.nodes.iter().all(|node| node.region != region);
        // Each such region is one of the cluster's problems.
        let without_pair = self.regions.regions.iter().filter(|region| {
            0 < region.shards_without_copy && region.copy_in.iter().any(|pair| is_empty(pair))
        });
        let is_explained = (1..=without_pair.count()).contains(&self.cluster.problems.len());
        self.silent().is_empty()
            && self.cluster.shards_without_leader == 0
            && self.cluster.shards_degraded == 0
            && (self.cluster.health() == admin_v1::Health::Healthy || is_explained)
    }

    /// Whether all copies in paired regions have what was acknowledged until then.
    pub(super) fn has_copies_since(&self, at_ns: u64) -> bool {
        let mut paired = self.regions.regions.iter().filter(|it| it.last_sync_time.is_some());
        paired.all(|it| it.shards_without_copy == 0 && at_ns <= self.run_ns(it.last_sync_time))
    }

    pub(super) fn sync_lag_ms(&self) -> Option<u64> {
        let times = self.regions.regions.iter().filter_map(|region| region.last_sync_time);
        let oldest_ns = times.map(|time| unix_ns(Some(time))).min()?;
        Some(unix_ns(self.regions.time).saturating_sub(oldest_ns) / 1_000_000)
    }

    /// A time of the cluster by the drill's clock. It is too early by up to the round trip, and never
    /// too late, whatever this machine's wall clock says.
    fn run_ns(&self, time: Option<prost_types::Timestamp>) -> u64 {
        unix_ns(time).saturating_add(self.asked_ns).saturating_sub(unix_ns(self.regions.time))
    }

    pub(super) fn sample(&self) -> Sample {
        let mut sample = Sample {
            shards_without_leader: self.cluster.shards_without_leader,
            // At least as many. The exact number would take a list of all shards each second.
            replicas_missing: self.cluster.shards_degraded,
            nodes_up: self.cluster.nodes_up,
            answered: true,
            quorum_lost: 0 < self.cluster.shards_without_quorum,
            ..Sample::default()
        };
        // Without a quorum a replica goes on calling itself the leader.
        let mut left = self.cluster.shards.saturating_sub(self.cluster.shards_without_quorum);
        for node in &self.nodes {
            let leaders = node.leaders.min(left);
            left -= leaders;
            if 0 < leaders {
                sample.leaders_per_node.insert(NodeId(node.node_id).to_string(), leaders);
                let shards = self.shards_led_by(node).min(leaders);
                *sample.leaders_per_zone.entry(zone_name(node)).or_default() += shards;
            }
        }
        sample
    }

    fn last_failover_epoch(&self) -> u32 {
        self.regions.failovers.last().map_or(0, |failover| failover.epoch)
    }
}

impl Observer {
    pub(super) fn new(first: Status) -> Self {
        let (calm_ns, first_epoch) = (first.asked_ns, first.last_failover_epoch());
        let mut observer = Self { calm_ns, first_epoch, ..Self::default() };
        observer.add(Some(first), calm_ns);
        observer
    }

    pub(super) fn set_demo_names(&mut self, names: BTreeMap<String, String>) {
        self.demo_names = names;
    }

    /// Takes the result of a poll that has just ended.
    pub(super) fn add(&mut self, status: Option<Status>, now_ns: u64) {
        let hit = status.as_ref().map(|it| self.add_nodes(it)).unwrap_or_default();
        status.iter().for_each(|it| self.add_failovers(it, now_ns));
        let healed_ns = status.as_ref().filter(|it| it.is_healed()).map(|it| it.asked_ns);
        let is_idle =
            hit.is_empty() && status.as_ref().is_some_and(|it| balance::pending(it).is_none());
        self.idle_polls = if is_idle { self.idle_polls + 1 } else { 0 };
        self.latest = status;
        let is_unhealthy = healed_ns.is_none()
            && !self.is_catching_up
            && self.calm_ns + UNHEALTHY_NS_MIN <= now_ns;
        let is_open = self.outages.last().is_some_and(|outage| outage.until_ns.is_none());
        if !is_open && (is_unhealthy || !hit.is_empty()) {
            let (from_ns, problems) = (self.calm_ns, self.problems());
            self.outages.push(Outage { from_ns, seen_ns: now_ns, problems, ..Outage::default() });
        }
        if let Some(outage) = self.outages.last_mut().filter(|it| it.until_ns.is_none()) {
            outage.node_ids.extend(hit);
            let are_up = self.latest.as_ref().is_some_and(|it| it.silent().is_empty());
            if healed_ns.is_some() || (are_up && !outage.node_ids.is_empty()) {
                outage.until_ns = Some(now_ns);
                (self.calm_ns, self.is_catching_up) = (now_ns, true);
            }
        }
        if let Some(healed_ns) = healed_ns {
            (self.calm_ns, self.is_catching_up) = (self.calm_ns.max(healed_ns), false);
        }
    }

    /// Returns the nodes that are silent or have restarted.
    fn add_nodes(&mut self, status: &Status) -> BTreeSet<u64> {
        let mut hit = status.silent();
        for node in &status.nodes {
            let before = self.nodes.insert(node.node_id, node.clone());
            if before.is_some_and(|before| before.start_time != node.start_time) {
                hit.insert(node.node_id);
            }
        }
        hit
    }

    fn add_failovers(&mut self, status: &Status, now_ns: u64) {
        for failover in status.regions.failovers.iter().filter(|it| self.first_epoch < it.epoch) {
            self.failovers_ns.entry(failover.epoch).or_insert(now_ns);
        }
        // Two runs of one failover may record different times, of which the earlier holds.
        let rank = |it: &Status| {
            let time_ns = it.regions.failovers.last().map(|last| unix_ns(last.last_sync_time));
            let cost = (time_ns, !it.is_healed(), it.round_trip_ns);
            (it.last_failover_epoch(), std::cmp::Reverse(cost))
        };
        if rank(&self.failover_status) < rank(status) {
            self.failover_status = status.clone();
        }
    }

    pub(super) fn latest(&self) -> Option<&Status> {
        self.latest.as_ref()
    }

    pub(super) fn is_healed_since(&self, at_ns: u64) -> bool {
        self.latest().is_some_and(|status| at_ns <= status.asked_ns && status.is_healed())
    }

    /// Whether the cluster is healed, and its leaders are spread.
    pub(super) fn is_spread(&self) -> bool {
        let is_idle = balance::IDLE_POLLS_MIN <= self.idle_polls;
        self.latest().is_some_and(|it| it.is_healed() && (is_idle || balance::is_even(it)))
    }

    /// Why the leaders are not spread.
    pub(super) fn spread_problem(&self) -> String {
        let Some(status) = self.latest().filter(|it| it.is_healed()) else {
            return self.problems();
        };
        balance::pending(status).unwrap_or_else(|| "leaders have only just moved".to_owned())
    }

    /// The cluster's worst problems, in its own words.
    pub(super) fn problems(&self) -> String {
        let Some(status) = self.latest() else { return NO_ANSWER.to_owned() };
        let problems = &status.cluster.problems;
        problems[..problems.len().min(3)].join("; ")
    }

    /// For the live line.
    pub(super) fn summary(&self) -> String {
        match self.latest() {
            None => NO_ANSWER.to_owned(),
            Some(status) if status.is_healed() => "all nodes up".to_owned(),
            Some(status) if status.silent().is_empty() => "all nodes up, not healthy".to_owned(),
            Some(status) => format!("down: {}", self.describe(&status.silent())),
        }
    }

    fn describe(&self, node_ids: &BTreeSet<u64>) -> String {
        let nodes = node_ids.iter().filter_map(|node_id| self.nodes.get(node_id));
        let names = nodes.map(|node| match self.demo_names.get(&node.client_address) {
            Some(name) => format!("{name} ({})", NodeId(node.node_id)),
            None => format!("{} ({})", NodeId(node.node_id), node.zone),
        });
        names.collect::<Vec<_>>().join(", ")
    }

    /// One fault for each round, and one for each outage outside the rounds, by time.
    pub(super) fn faults(&self, rounds: &[RoundTimes]) -> Vec<FaultEvent> {
        let is_in = |outage: &Outage, round: &RoundTimes| {
            (round.asked_ns..=round.end_ns).contains(&outage.seen_ns)
        };
        let mut faults = Vec::new();
        for round in rounds {
            let shown: Vec<&Outage> = self.outages.iter().filter(|it| is_in(it, round)).collect();
            // A command may return long before its effect ends.
            let healed_ns =
                shown.iter().try_fold(round.healed_ns, |ns, it| Some(ns.max(it.until_ns?)));
            faults.push(self.fault("command", &shown, round.asked_ns, healed_ns));
        }
        for outage in self.outages.iter().filter(|it| !rounds.iter().any(|round| is_in(it, round)))
        {
            let kind = if outage.node_ids.is_empty() { "unhealthy" } else { "node_down" };
            faults.push(self.fault(kind, &[outage], outage.from_ns, outage.until_ns));
        }
        faults.sort_by_key(|fault| fault.asked_ns);
        (1..).zip(faults).map(|(id, fault)| FaultEvent { id, ..fault }).collect()
    }

    fn fault(
        &self,
        kind: &str,
        shown: &[&Outage],
        asked_ns: u64,
        healed_ns: Option<u64>,
    ) -> FaultEvent {
        let node_ids: BTreeSet<u64> = shown.iter().flat_map(|it| &it.node_ids).copied().collect();
        FaultEvent {
            id: 0,
            fault: kind.to_owned(),
            target: self.describe(&node_ids),
            nodes: node_ids.iter().map(|node_id| NodeId(*node_id).to_string()).collect(),
            node_ids: node_ids.into_iter().collect(),
            damaged: Vec::new(),
            stage: if healed_ns.is_some() { FaultStage::Healed } else { FaultStage::Applied },
            asked_ns,
            applied_ns: Some(asked_ns),
            healed_ns,
            // A command without a symptom is no error of the harness: it may have added a delay.
            canary: if shown.is_empty() { Canary::Overtaken } else { Canary::Took },
            detail: shown.first().map(|outage| outage.problems.clone()).unwrap_or_default(),
        }
    }

    /// The failovers and recoveries during the drill, with what they promise for these accounts.
    pub(super) fn failovers(&self, accounts: &[u32]) -> Vec<RegionEvent> {
        let (status, mut events) = (&self.failover_status, Vec::new());
        for record in &status.regions.failovers {
            let Some(seen_ns) = self.failovers_ns.get(&record.epoch).copied() else { continue };
            let last_sync_unix_ms = unix_ns(record.last_sync_time) / 1_000_000;
            let last_sync_ns = status.run_ns(record.last_sync_time);
            let promise = |account| AccountPromise { account, last_sync_unix_ms, last_sync_ns };
            let failover = Failover {
                epoch: u16::try_from(record.epoch).unwrap_or(u16::MAX),
                region: record.region.clone(),
                without: record.without_node_ids.iter().copied().map(NodeId).collect(),
                last_sync_time: Timestamp(0),
            };
            let removed =
                self.nodes.values().filter(|it| failover.names(NodeId(it.node_id), &it.region));
            let region = status.regions.regions.iter().find(|it| it.name == record.region);
            let pair = region.into_iter().flat_map(|it| it.copy_in.iter().chain([&it.served_by]));
            events.push(RegionEvent::Failover(FailoverEvent {
                epoch: record.epoch,
                region: record.region.clone(),
                served_by: pair.filter(|it| **it != record.region).take(1).cloned().collect(),
                asked_ns: seen_ns,
                done_ns: seen_ns,
                shards: region.map_or(0, |region| region.shards),
                attempts: 1,
                removed_node_ids: removed.map(|node| node.node_id).collect(),
                accounts: accounts.iter().copied().map(promise).collect(),
                ..FailoverEvent::default()
            }));
            if failover.is_recovery() {
                let ranges = vec![RangePromise { start: [0; 16], end: None, promise: promise(0) }];
                events.push(RegionEvent::RecoveryPlanned { epoch: record.epoch, ranges });
            }
        }
        events
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECOND_NS: u64 = 1_000_000_000;

    fn time(seconds: u64) -> Option<prost_types::Timestamp> {
        Some(prost_types::Timestamp { seconds: seconds.try_into().unwrap(), nanos: 0 })
    }

    /// A digit for each node is its start time, and `-` a silent node; `!` marks an unhealthy cluster.
    /// The first node is in the north. The cluster's clock is 1,000 s ahead of the drill's.
    fn status(at_s: u64, text: &str) -> Status {
        let mut status = Status { asked_ns: at_s * SECOND_NS, ..Status::default() };
        status.regions.time = time(1_000 + at_s);
        if !text.contains(['!', '-']) {
            status.cluster.set_health(admin_v1::Health::Healthy);
        }
        for (number, started) in (1..).zip(text.trim_end_matches('!').chars()) {
            status.nodes.push(admin_v1::Node {
                node_id: NodeId::new(1, number).0,
                region: if number == 1 { "north" } else { "south" }.to_owned(),
                start_time: started.to_digit(10).and_then(|it| time(it.into())),
                ..Default::default()
            });
        }
        status
    }

    /// One poll a second from 1 s on; `?` is one without an answer.
    #[track_caller]
    fn check(polls: &str, rounds: &[[u64; 3]], expected: &[&str]) {
        let mut observer = Observer::new(status(0, "11"));
        for (at_s, text) in (1..).zip(polls.split(' ')) {
            observer.add((text != "?").then(|| status(at_s, text)), at_s * SECOND_NS);
        }
        let times = |round: &[u64; 3]| {
            let [asked_ns, healed_ns, end_ns] = round.map(|at_s| at_s * SECOND_NS);
            RoundTimes { asked_ns, healed_ns, end_ns }
        };
        let line = |it: &FaultEvent| {
            let until = it.healed_ns.map(|ns| (ns / SECOND_NS).to_string()).unwrap_or_default();
            let shown = if it.canary == Canary::Took { &it.nodes.join(",") } else { "unseen" };
            format!("{} {}..{until} {shown}", it.fault, it.asked_ns / SECOND_NS)
        };
        let faults = observer.faults(&rounds.iter().map(times).collect::<Vec<_>>());
        assert_eq!(faults.iter().map(line).collect::<Vec<_>>(), expected);
    }

    #[test]
    fn the_timeline_follows_what_the_cluster_says_of_its_nodes() {
        check("11 11! 11! 11", &[], &[]);
        check("11 1- ? 1- 12! 12! 12! 12! 12", &[], &["node_down 1..5 n2"]);
        check("21 21 22", &[], &["node_down 0..1 n1", "node_down 2..3 n2"]);
        check("11! 11! 11! 11", &[], &["unhealthy 0..4 "]);
        check("? ? ? 22 -2", &[], &["node_down 0..4 n1,n2", "node_down 4.. n1"]);
    }

    #[test]
    fn a_shard_without_a_quorum_is_led_in_no_zone() {
        let mut lost = status(1, "1--");
        (lost.nodes[0].leaders, lost.cluster.shards) = (3, 9);
        assert_eq!(lost.sample().leaders_per_zone["north/"], 3);
        lost.cluster.shards_without_quorum = 9;
        assert!(lost.sample().quorum_lost && lost.sample().leaders_per_zone.is_empty());
    }

    #[test]
    fn a_node_of_a_demo_has_both_its_names() {
        let mut down = status(0, "1-");
        down.nodes[1].client_address = "host:2".to_owned();
        let mut observer = Observer::new(down);
        observer.set_demo_names([("host:2".to_owned(), "b1".to_owned())].into());
        assert_eq!(observer.summary(), "down: b1 (n2)");
    }

    #[test]
    fn an_outage_during_a_round_belongs_to_its_command() {
        let expected = ["command 1..3 n2", "command 4..5 unseen", "node_down 5..6 n1"];
        check("11 1- 12 12 12 22", &[[1, 2, 3], [4, 5, 5]], &expected);
    }

    #[test]
    fn a_failover_during_the_drill_promises_its_last_sync_time_by_the_drills_clock() {
        let mut after = status(20, "11!");
        after.nodes.remove(0);
        after.regions.failovers.push(admin_v1::FailoverRecord {
            epoch: 2,
            region: "north".to_owned(),
            last_sync_time: time(1_007),
            ..Default::default()
        });
        after.regions.regions.push(admin_v1::RegionStatus {
            copy_in: vec!["north".to_owned()],
            shards_without_copy: 8,
            ..Default::default()
        });
        after.cluster.problems = vec!["no copy in north".to_owned(), "a cut link".to_owned()];
        assert!(!after.is_healed());
        after.cluster.problems.pop();
        assert!(after.is_healed());
        assert_eq!(Observer::new(after.clone()).failovers(&[5]), []);

        let mut observer = Observer::new(status(0, "11"));
        let slow =
            Status { asked_ns: 15 * SECOND_NS, round_trip_ns: 5 * SECOND_NS, ..after.clone() };
        // The last answer is from a node that has not heard of the failover.
        for status in [slow, after, status(21, "1-")] {
            observer.add(Some(status), 21 * SECOND_NS);
        }
        let events = observer.failovers(&[5]);
        let [RegionEvent::Failover(failover)] = events.as_slice() else { panic!("{events:?}") };
        assert_eq!(failover.removed_node_ids, [NodeId::new(1, 1).0]);
        let (last_sync_unix_ms, last_sync_ns) = (1_007_000, 7 * SECOND_NS);
        assert_eq!(
            failover.accounts,
            [AccountPromise { account: 5, last_sync_unix_ms, last_sync_ns }]
        );
    }
}
