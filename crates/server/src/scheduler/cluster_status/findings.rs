//! The findings of a survey, and the health that follows. Shards with the same problem share a finding.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use anchorhold_consensus::Trouble;
use anchorhold_model::catalog::{ClassRecord, NodeRecord, NodeState, Wish};
use anchorhold_model::{NodeId, Replica, ShardId};
use anchorhold_placement::words;
use anchorhold_proto::convert::time_to_wire;

use super::{Availability, Health, ShardSurvey, Shortfall, Survey, VOTERS};
use crate::core::quorum::{QuorumLoss, REMEDY, name_shards};
use crate::report::finding::{
    self, Code, Finding, Severity, Subject, is_problem, notice, on_nodes, on_region, on_shards,
    problem,
};
use crate::report::{NodeReport, ReplicaReport};
use crate::scheduler::lost_nodes::Size;
use crate::scheduler::settings;

const PAUSED: &str = "the scheduler is paused and repairs nothing: `anchorhold scheduler resume`";
const FAILOVER: &str = ". If a paired region is lost, use `anchorhold region failover` instead";
const NOT_FINALIZED: &str = "the upgrade is not finalized, so nodes can still be rolled back; \
    once all run the new release, `anchorhold cluster finalize` enables its new features";

impl Health {
    /// That of the worst finding.
    pub(crate) fn of(findings: &[Finding]) -> Self {
        match findings.iter().map(Finding::severity).max() {
            Some(Severity::Unavailable) => Self::Unavailable,
            Some(Severity::Degraded | Severity::Unspecified) => Self::Degraded,
            Some(Severity::Notice) | None => Self::Healthy,
        }
    }
}

impl Survey {
    /// Everything that is wrong or needs attention, worst first.
    pub(crate) fn findings(&self) -> Vec<Finding> {
        let (catalog, shards) = (self.catalog_shard(), self.shards());
        let all = || std::iter::once(&catalog).chain(&shards);
        let silent = self.silent_nodes(&shards);
        let mut found = self.unavailable(all());
        found.extend(self.partial_view(&catalog, silent.len()));
        if !self.is_finalized {
            found.push(notice(Code::NotFinalized, Subject::default(), NOT_FINALIZED.to_owned()));
        }
        found.extend(self.unreplicated());
        let paused_at = found.len();
        found.extend(silent);
        found.extend(self.links.problems());
        found.extend(self.unreplaced_nodes());
        found.extend(self.missing_copies(&shards));
        found.extend(self.under_replicated(all()));
        found.extend(settings::differences(&self.settings));
        found.extend(self.nodes().filter_map(ordered_absence));
        found.extend(self.reports.values().flat_map(of_report));
        found.extend(self.slow_disks());
        found.extend(self.links.notices());
        found.extend(self.links.delivery.notices());
        if self.catalog.scheduler.is_paused {
            let finding = if found.iter().any(is_problem) { problem } else { notice };
            let paused = finding(Code::SchedulerPaused, Subject::default(), PAUSED.to_owned());
            found.insert(paused_at, paused);
        }
        found.sort_by_key(|finding| Reverse(finding.severity));
        found
    }

    /// Why another node may know better, if `silent` nodes are missed here.
    fn partial_view(&self, catalog: &ShardSurvey<'_>, silent: usize) -> Option<Finding> {
        let own = self.node;
        let applied = catalog.replicas.get(&own).and_then(|replica| replica.applied_index);
        let is_stale = catalog.leader.is_some_and(|(node, leader)| {
            self.links.is_cut(own, node) && applied < leader.applied_index
        });
        let cause = if !self.catalog.nodes.contains_key(&own) {
            "has yet to receive the catalog; ask another node".to_owned()
        } else if self.reports.len() <= silent {
            let reached =
                if self.reports.len() == 1 { "other node" } else { "majority of the nodes" };
            format!("reaches no {reached}, and may itself be cut off; ask another node too")
        } else if is_stale {
            "does not reach the catalog's leader, and lacks changes; ask another node".to_owned()
        } else {
            return None;
        };
        let message = format!("this view is partial: node {own} {cause}");
        Some(problem(Code::PartialView, on_nodes(&[own]), message))
    }

    /// A notice for each region in which shards have one replica, unless the cluster is a single node.
    fn unreplicated(&self) -> Vec<Finding> {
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
        let line = |(region, accounts): (&str, BTreeSet<&str>)| {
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
            let message =
                format!("not replicated: anchors of {accounts} are on a single disk. {cause}");
            notice(Code::Unreplicated, on_region(region), message)
        };
        by_region.into_iter().map(line).collect()
    }

    /// The shards that cannot commit writes.
    fn unavailable<'a>(&self, shards: impl Iterator<Item = &'a ShardSurvey<'a>>) -> Vec<Finding> {
        let (mut loss, mut electing) = (QuorumLoss::default(), Vec::new());
        for shard in shards {
            self.add_quorum_loss(shard, &mut loss);
            if self.availability(shard) == Availability::Electing {
                electing.push(shard.descriptor.shard_id);
            }
        }
        let election = (!electing.is_empty()).then(|| {
            let message = format!(
                "election in progress: {} {} a quorum and no leader yet. This takes seconds; if it \
                 lasts, check the network between the nodes",
                name_shards(&electing),
                if electing.len() == 1 { "has" } else { "have" }
            );
            finding::new(Severity::Unavailable, Code::Electing, on_shards(&electing), message)
        });
        let lost = loss.describe().map(|what| {
            let class = |shard| self.catalog.classes.get(&self.catalog.shards.get(shard)?.class);
            let is_paired =
                loss.shards.iter().filter_map(class).any(|it| it.copy_region().is_some());
            let failover = if is_paired { FAILOVER } else { "" };
            let subject = on_shards(&Vec::from_iter(loss.shards));
            finding::new(
                Severity::Unavailable,
                Code::QuorumLost,
                subject,
                format!("{what}. {REMEDY}{failover}"),
            )
        });
        lost.into_iter().chain(election).collect()
    }

    fn silent_nodes(&self, shards: &[ShardSurvey<'_>]) -> Vec<Finding> {
        // What is down and holds nothing endangers nothing.
        let held: BTreeSet<NodeId> = shards
            .iter()
            .flat_map(|shard| shard.descriptor.replicas.iter().map(|replica| replica.node_id))
            .collect();
        let is_missed =
            |node: &NodeRecord| node.state != NodeState::Down || held.contains(&node.node_id);
        let silent = self.nodes().filter(|node| !self.is_up(node.node_id) && is_missed(node));
        let finding = |node: &NodeRecord| {
            let message = format!("node {} in zone {} does not answer", node.node_id, node.zone);
            problem(Code::NodeSilent, on_nodes(&[node.node_id]), message)
        };
        silent.map(finding).collect()
    }

    /// A warning for each region that a recovery has left too small for the replicas that it had.
    fn unreplaced_nodes(&self) -> Vec<Finding> {
        let mut by_region = BTreeMap::<&str, Vec<NodeId>>::new();
        for node in self.lost_nodes.iter().filter_map(|id| self.catalog.nodes.get(id)) {
            by_region.entry(&node.region).or_default().push(node.node_id);
        }
        let warning = |(region, lost): (&str, Vec<NodeId>)| {
            let then = self.former_size(|other| other == region);
            let now = Size::of(self.nodes().filter(|node| node.region == region));
            let is_short = now.nodes < VOTERS.min(then.nodes) || now.zones < VOTERS.min(then.zones);
            is_short.then(|| {
                let message = format!(
                    "region {region} has {} in {} since `cluster recover` removed {}: add nodes, or \
                     accept that with `anchorhold node decommission NODE --force` for each of them",
                    words::count(now.nodes as u64, "node"),
                    words::count(now.zones as u64, "zone"),
                    words::list(&lost, lost.len() as u64)
                );
                problem(Code::NodesMissing, on_region(region), message)
            })
        };
        by_region.into_iter().filter_map(warning).collect()
    }

    /// A warning for each paired region of which some shards have no running replica in the pair.
    fn missing_copies(&self, shards: &[ShardSurvey<'_>]) -> Vec<Finding> {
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
                let message = format!(
                    "region {name}: {missing} of {all} shards have no copy in {pair}; see \
                     `anchorhold region status`"
                );
                problem(Code::CopyMissing, on_region(name), message)
            })
        };
        self.catalog.classes.values().filter_map(warning).collect()
    }

    /// The shards that have a leader and lack something else.
    fn under_replicated<'a>(
        &self,
        shards: impl Iterator<Item = &'a ShardSurvey<'a>>,
    ) -> Vec<Finding> {
        let mut by_cause = BTreeMap::<String, Vec<ShardId>>::new();
        for shard in shards {
            let Some(shortfall) = self.shortfall(shard) else { continue };
            if matches!(self.availability(shard), Availability::Led(_)) {
                let cause = self.describe_shortfall(shard, shortfall);
                by_cause.entry(cause).or_default().push(shard.descriptor.shard_id);
            }
        }
        let line = |(cause, shards): (String, Vec<ShardId>)| {
            let verb = if shards.len() == 1 { "is" } else { "are" };
            let message = format!("{} {verb} under-replicated: {cause}", name_shards(&shards));
            problem(Code::UnderReplicated, on_shards(&shards), message)
        };
        by_cause.into_iter().map(line).collect()
    }

    fn describe_shortfall(&self, shard: &ShardSurvey<'_>, shortfall: Shortfall) -> String {
        const NEXT: &str = "see `anchorhold plan explain`";
        let voters = shard.descriptor.voters().count();
        match shortfall {
            Shortfall::Unready => {
                let unready = shard.descriptor.voters().filter(|voter| !self.counts(shard, voter));
                let why = |voter @ Replica { node_id: node, .. }: Replica| match shard
                    .replicas
                    .get(&node)
                {
                    None if !self.is_up(node) => format!("{node} does not answer"),
                    None => format!("{node} has yet to create its replica"),
                    Some(replica) if replica.stopped => format!("{node}'s replica has stopped"),
                    Some(_) if self.is_stalled(shard, &voter) => {
                        format!("{node} is behind and has not advanced for 10 s")
                    }
                    Some(_) => format!("{node} is catching up"),
                };
                let mut causes: Vec<String> = unready.map(why).collect();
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

    fn slow_disks(&self) -> impl Iterator<Item = Finding> {
        self.seen().into_iter().flat_map(|seen| &seen.slow_disks).map(|(node, micros)| {
            let message = format!(
                "node {node}: its disk is slow ({} ms per fsync), so it leads nothing; check \
                 the disk",
                micros / 1_000
            );
            problem(Code::DiskSlow, on_nodes(&[*node]), message)
        })
    }
}

/// A drain or a decommission, which an administrator may have to undo.
fn ordered_absence(node: &NodeRecord) -> Option<Finding> {
    let id = node.node_id;
    let message = match (node.wish, node.maintenance_until) {
        (Wish::Serve, _) => return None,
        (Wish::Drain, None) => {
            format!("node {id} is drained; `anchorhold node resume {id}` ends that")
        }
        (Wish::Drain, Some(until)) => {
            format!("node {id} is drained for maintenance until {}", time_to_wire(until))
        }
        (Wish::Leave, _) => {
            format!("node {id} is being decommissioned; see `anchorhold node why-blocked {id}`")
        }
    };
    let code = if node.wish == Wish::Leave { Code::NodeLeaving } else { Code::NodeDrained };
    Some(notice(code, on_nodes(&[id]), message))
}

/// What a node says of its disk, clock, certificates and replicas.
fn of_report(report: &NodeReport) -> Vec<Finding> {
    let NodeReport { node, findings, .. } = report;
    let (subject, mut found) = (|| on_nodes(&[*node]), Vec::new());
    for damage in &report.damage {
        let message = format!("node {node} has damaged data: {damage}");
        found.push(problem(Code::DataDamaged, subject(), message));
    }
    let lacks_inodes = findings.iter().any(|it| it.code() == Code::DiskLacksInodes);
    for trouble in &report.troubles {
        let code = match trouble {
            // More space would not help.
            Trouble::DiskAlmostFull | Trouble::DiskFull if lacks_inodes => continue,
            Trouble::DiskAlmostFull => Code::DiskAlmostFull,
            Trouble::DiskFull => Code::DiskFull,
            Trouble::DiskStalled => Code::DiskStalled,
            Trouble::ClockOff => Code::ClockOff,
            Trouble::LinkSlow => Code::LinkSlow,
            Trouble::CpuStarved => Code::CpuStarved,
            Trouble::Stuck => Code::LeaderStuck,
        };
        found.push(problem(code, subject(), describe(report, *trouble)));
    }
    for mut finding in findings.iter().cloned() {
        finding.subject.get_or_insert_default().node_ids = vec![node.0];
        finding.message = format!("node {node}: {}", finding.message);
        found.push(finding);
    }
    for (shard, replica) in &report.replicas {
        let Some(cause) = &replica.problem else { continue };
        let message = format!("node {node}, replica of shard {shard}: {cause}");
        let subject = Subject { shard_ids: vec![shard.0], ..subject() };
        found.push(problem(Code::ReplicaImpaired, subject, message));
    }
    found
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
