//! The cluster's health, and its problems in words. Shards with the same problem share a line.

use std::collections::{BTreeMap, BTreeSet};

use anchorhold_consensus::Trouble;
use anchorhold_model::catalog::{ClassRecord, NodeRecord, NodeState, Wish};
use anchorhold_model::{NodeId, ShardId};
use anchorhold_placement::words;
use anchorhold_proto::convert::time_to_wire;

use super::{Availability, Health, ShardSurvey, Shortfall, Survey, VOTERS};
use crate::core::quorum::{QuorumLoss, REMEDY, name_shards};
use crate::report::{NodeReport, ReplicaReport, UNREPLICATED};
use crate::scheduler::lost_nodes::Size;

const PAUSED: &str = "the scheduler is paused and repairs nothing: `anchorhold scheduler resume`";

impl Survey {
    /// How well it is, and why not better, worst first.
    pub fn health(&self) -> (Health, Vec<String>) {
        let (catalog, shards) = (self.catalog_shard(), self.shards());
        let all = || std::iter::once(&catalog).chain(&shards);
        let mut problems = self.unavailable(all());
        let mut degraded = self.silent_nodes(&shards);
        degraded.extend(self.links.problems());
        degraded.extend(self.unreplaced_nodes());
        degraded.extend(self.missing_copies(&shards));
        degraded.extend(self.under_replicated(all()));
        degraded.extend(self.node_problems());
        let health = match (problems.is_empty(), degraded.is_empty()) {
            (false, _) => Health::Unavailable,
            (true, false) => Health::Degraded,
            (true, true) => Health::Healthy,
        };
        if health != Health::Healthy && self.catalog.scheduler.is_paused {
            problems.push(PAUSED.to_owned());
        }
        problems.extend(degraded);
        problems.truncate(PROBLEMS_MAX);
        (health, problems)
    }

    /// What needs attention and leaves the cluster healthy, such as a drain or a node's warning.
    pub(crate) fn notices(&self) -> Vec<String> {
        let notice = |node: &NodeRecord| {
            let id = node.node_id;
            Some(match (node.wish, node.maintenance_until) {
                (Wish::Serve, _) => return None,
                (Wish::Drain, None) => {
                    format!("node {id} is drained; `anchorhold node resume {id}` ends that")
                }
                (Wish::Drain, Some(until)) => {
                    format!("node {id} is drained for maintenance until {}", time_to_wire(until))
                }
                (Wish::Leave, _) => format!(
                    "node {id} is being decommissioned; see `anchorhold node why-blocked {id}`"
                ),
            })
        };
        let warnings = self.reports.iter().flat_map(|(node, report)| {
            report.tls.warnings.iter().map(move |warning| format!("node {node}: {warning}"))
        });
        let notices = self.nodes().filter_map(notice).chain(warnings).chain(self.links.notices());
        // In a cluster that is not healthy it is among the problems.
        let is_paused = self.catalog.scheduler.is_paused && self.health().0 == Health::Healthy;
        let first = self.unreplicated().into_iter().chain(is_paused.then(|| PAUSED.to_owned()));
        first.chain(notices).chain(self.links.delivery.notices()).take(PROBLEMS_MAX).collect()
    }

    /// A notice for each region in which shards have one replica, unless the cluster is a single node.
    fn unreplicated(&self) -> Vec<String> {
        if self.nodes().count() < 2 {
            return Vec::new();
        }
        let mut by_region = BTreeMap::<&str, BTreeSet<&str>>::new();
        for shard in self.catalog.shards.values() {
            if let [only] = shard.replicas.as_slice()
                && let Some(region) = self.region_of(only.node_id)
                && let Some(account) = self.catalog.accounts.get(&shard.range.start.account())
            {
                by_region.entry(region).or_default().insert(account.name.as_str());
            }
        }
        let notice = |(region, accounts): (&str, BTreeSet<&str>)| {
            let accounts = Vec::from_iter(accounts);
            let accounts = words::counted(accounts.len() as u64, "account", &accounts);
            let cause = match self.nodes().filter(|node| node.region == region).count() {
                0 | 1 => format!(
                    "Replicas stay in their region, and region {region} has one node: add two with \
                     `--region {region}`"
                ),
                2 => format!(
                    "A shard grows from one replica to three, and region {region} has two nodes: add \
                     a third with `--region {region}`"
                ),
                _ => "If this lasts, see `anchorhold plan explain`".to_owned(),
            };
            format!("{UNREPLICATED} anchors of {accounts} are on a single disk. {cause}")
        };
        by_region.into_iter().map(notice).collect()
    }

    /// The shards that cannot commit writes.
    fn unavailable<'a>(&self, shards: impl Iterator<Item = &'a ShardSurvey<'a>>) -> Vec<String> {
        let (mut loss, mut electing) = (QuorumLoss::default(), Vec::new());
        for shard in shards {
            self.add_quorum_loss(shard, &mut loss);
            if self.availability(shard) == Availability::Electing {
                electing.push(shard.descriptor.shard_id);
            }
        }
        let election = (!electing.is_empty()).then(|| {
            format!(
                "election in progress: {} {} a quorum and no leader yet. This takes seconds; if it \
                 lasts, check the network between the nodes",
                name_shards(&electing),
                if electing.len() == 1 { "has" } else { "have" }
            )
        });
        let lost = loss.describe().map(|loss| format!("{loss}. {REMEDY}"));
        lost.into_iter().chain(election).collect()
    }

    fn silent_nodes(&self, shards: &[ShardSurvey<'_>]) -> Vec<String> {
        // What is down and holds nothing endangers nothing.
        let held: BTreeSet<NodeId> = shards
            .iter()
            .flat_map(|shard| shard.descriptor.replicas.iter().map(|replica| replica.node_id))
            .collect();
        let is_missed =
            |node: &NodeRecord| node.state != NodeState::Down || held.contains(&node.node_id);
        let silent = self.nodes().filter(|node| !self.is_up(node.node_id) && is_missed(node));
        silent
            .map(|node| format!("node {} in zone {} does not answer", node.node_id, node.zone))
            .collect()
    }

    /// A warning for each region that a recovery has left too small for the replicas that it had.
    fn unreplaced_nodes(&self) -> Vec<String> {
        let mut by_region = BTreeMap::<&str, Vec<NodeId>>::new();
        for node in self.lost_nodes.iter().filter_map(|id| self.catalog.nodes.get(id)) {
            by_region.entry(&node.region).or_default().push(node.node_id);
        }
        let warning = |(region, lost): (&str, Vec<NodeId>)| {
            let then = self.former_size(|other| other == region);
            let now = Size::of(self.nodes().filter(|node| node.region == region));
            let is_short = now.nodes < VOTERS.min(then.nodes) || now.zones < VOTERS.min(then.zones);
            is_short.then(|| {
                format!(
                    "region {region} has {} in {} since `cluster recover` removed {}: add nodes, or \
                     accept that with `anchorhold node decommission NODE --force` for each of them",
                    words::count(now.nodes as u64, "node"),
                    words::count(now.zones as u64, "zone"),
                    words::list(&lost, lost.len() as u64)
                )
            })
        };
        by_region.into_iter().filter_map(warning).collect()
    }

    /// A warning for each paired region of which some shards have no running replica in the pair.
    fn missing_copies(&self, shards: &[ShardSurvey<'_>]) -> Vec<String> {
        let warning = |class: &ClassRecord| {
            let pair = class.copy_region()?;
            let is_copy = |(node, replica): (&NodeId, &&ReplicaReport)| {
                self.region_of(*node) == Some(pair)
                    && !replica.stopped
                    && replica.applied_index.is_some()
            };
            let own = shards.iter().filter(|shard| shard.descriptor.class == class.class_id);
            let missing = own.clone().filter(|shard| !shard.replicas.iter().any(is_copy)).count();
            let (name, all) = (&class.name, own.count());
            (0 < missing).then(|| {
                format!("region {name}: {missing} of {all} shards have no copy in {pair}; see `anchorhold region status`")
            })
        };
        self.catalog.classes.values().filter_map(warning).collect()
    }

    /// The shards that have a leader and lack something else.
    fn under_replicated<'a>(
        &self,
        shards: impl Iterator<Item = &'a ShardSurvey<'a>>,
    ) -> Vec<String> {
        let mut by_cause = BTreeMap::<String, Vec<ShardId>>::new();
        for shard in shards {
            let Some(shortfall) = shard.shortfall else { continue };
            if matches!(self.availability(shard), Availability::Led(_)) {
                let cause = self.describe_shortfall(shard, shortfall);
                by_cause.entry(cause).or_default().push(shard.descriptor.shard_id);
            }
        }
        let line = |(cause, shards): (String, Vec<ShardId>)| {
            let verb = if shards.len() == 1 { "is" } else { "are" };
            format!("{} {verb} under-replicated: {cause}", name_shards(&shards))
        };
        by_cause.into_iter().map(line).collect()
    }

    fn describe_shortfall(&self, shard: &ShardSurvey<'_>, shortfall: Shortfall) -> String {
        const NEXT: &str = "see `anchorhold plan explain`";
        let voters = shard.descriptor.voters().count();
        match shortfall {
            Shortfall::Unready => {
                let unready = shard.descriptor.voters().filter(|voter| !shard.counts(voter));
                let why = |node: NodeId| match shard.replicas.get(&node) {
                    None if !self.is_up(node) => format!("{node} does not answer"),
                    None => format!("{node} has yet to create its replica"),
                    Some(replica) if replica.stopped => format!("{node}'s replica has stopped"),
                    Some(replica) if shard.stalled.contains(&replica.replica) => {
                        format!("{node} is behind and has not advanced for 10 s")
                    }
                    Some(_) => format!("{node} is catching up"),
                };
                let mut causes: Vec<String> = unready.map(|voter| why(voter.node_id)).collect();
                causes.sort();
                let ready = voters - causes.len();
                format!("{ready} of {voters} voters are ready ({})", causes.join(", "))
            }
            Shortfall::Voters { wanted } => {
                format!("{} instead of {wanted}; {NEXT}", words::count(voters as u64, "voter"))
            }
            Shortfall::Zones { zones, wanted } => {
                let zones = words::count(zones as u64, "zone");
                format!("the voters are in {zones} instead of {wanted}; {NEXT}")
            }
        }
    }

    /// What the nodes say of their disks, clocks, certificates and replicas.
    fn node_problems(&self) -> Vec<String> {
        let mut problems = Vec::new();
        for (node, report) in &self.reports {
            let damage = report.damage.iter();
            problems.extend(damage.map(|found| format!("node {node} has damaged data: {found}")));
            problems.extend(report.troubles.iter().map(|trouble| describe(report, *trouble)));
            problems.extend(report.tls.problems.iter().map(|it| format!("node {node}: {it}")));
            for replica in report.replicas.values() {
                let shard = replica.shard;
                let words = |problem| format!("node {node}, replica of shard {shard}: {problem}");
                problems.extend(replica.problem.as_ref().map(words));
            }
        }
        let slow = self.seen().into_iter().flat_map(|seen| &seen.slow_disks);
        problems.extend(slow.map(|(node, micros)| {
            format!(
                "node {node}: its disk is slow ({} ms per fsync), so it leads nothing; check \
                 the disk",
                micros / 1_000
            )
        }));
        problems
    }
}

/// A node's trouble and what to do about it, for people.
fn describe(report: &NodeReport, trouble: Trouble) -> String {
    let node = report.node;
    let free = report.disk_bytes_free >> 20;
    match trouble {
        Trouble::DiskAlmostFull => format!(
            "node {node}: its disk is almost full ({free} MiB free); it takes no new data, deletes \
             work: add space or delete anchors"
        ),
        Trouble::DiskFull if report.ballast_bytes == 0 => format!(
            "node {node}: its disk is full ({free} MiB free), and it has no ballast to release: add \
             space"
        ),
        Trouble::DiskFull => format!(
            "node {node}: its disk is full ({free} MiB free): add space, or free {} MiB with \
             `anchorhold node release-ballast {}`",
            report.ballast_bytes.div_ceil(1 << 20),
            node
        ),
        Trouble::DiskStalled => {
            format!("node {node}: a write to its disk has stalled; check its kernel log")
        }
        Trouble::ClockOff => format!(
            "node {node}: its clock is {} ms off the cluster's median; check its time service",
            report.clock_offset_ms.unwrap_or(0)
        ),
        Trouble::LinkSlow => format!(
            "node {node}: its link to the other nodes is slow, so it leads nothing; check its \
             network for delay and packet loss"
        ),
        Trouble::CpuStarved => format!(
            "node {node}: it gets far less CPU time than the other nodes, so it leads nothing; \
             check its machine for swapping and CPU limits"
        ),
        Trouble::Stuck => format!(
            "node {node}: a leader on it was stuck for 10 s, so it leads nothing; check its disk \
             and the MTU of its network"
        ),
    }
}

/// Problems, or notices, that are listed, at most.
const PROBLEMS_MAX: usize = 32;
