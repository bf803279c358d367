//! The cheap poll: the catalog as known here, and the report of each node that answers.
//!
//! Not here: any verdict (`cluster_status`).

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use anchorhold_consensus::{PeerTimeout, node_of_catalog_replica};
use anchorhold_model::catalog::{
    CatalogState, ClassKind, ClassRecord, DEFAULT_CLASS, NodeRecord, NodeState,
};
use anchorhold_model::{
    ClassId, KeyRange, NodeId, Replica, ReplicaId, ReplicaRole, ShardDescriptor, ShardId,
};
use futures::future::join_all;
use prost::Message as _;

use super::{REPORT_TIMEOUT, SPANNED_VOTERS, VOTERS};
use crate::core::Core;
use crate::protocol::{NodeReply, NodeRequest};
use crate::report::finding::Finding;
use crate::report::{Asked, NodeReport, ReplicaReport, ReportDifference, ReportMark, Seen};
use crate::scheduler::lost_nodes::{self, Size};

/// The cluster at one moment, as seen from one node.
pub struct Poll {
    /// The catalog.
    pub catalog: Arc<CatalogState>,
    /// What the nodes that answered say.
    pub reports: BTreeMap<NodeId, NodeReport>,
    /// The nodes that vote in the catalog, as known here. A silent one cannot say so itself.
    pub catalog_voters: BTreeSet<NodeId>,
    /// The nodes that a recovery has removed.
    pub(crate) lost_nodes: BTreeSet<NodeId>,
    /// The free space that a disk needs to count as normal, by this node's settings.
    pub(crate) disk_reserve_bytes: u64,
}

/// One shard, put together from its replicas' reports.
pub struct ShardSurvey<'a> {
    /// The shard.
    pub descriptor: ShardDescriptor,
    /// The replica that leads, if one says so and no other says so in a later term.
    pub leader: Option<(NodeId, &'a ReplicaReport)>,
    /// What each node says of its replica.
    pub replicas: BTreeMap<NodeId, &'a ReplicaReport>,
    pub(super) wanted: Wanted,
}

impl ShardSurvey<'_> {
    /// Entries that a member lacks; as many as can be if nobody knows what it has. `None` without a leader.
    ///
    /// The better word of two counts, the leader's and its own: a leader has heard of nobody when it was just
    /// elected, and may have missed the last answer before it came to rest.
    pub fn lag_entries(&self, member: &Replica) -> Option<u64> {
        let (node, leader) = self.leader?;
        if node == member.node_id {
            return Some(0);
        }
        let heard = leader.matched.iter().find(|(id, _)| *id == member.replica_id);
        let own = self.replicas.get(&member.node_id);
        let own = own.filter(|own| own.replica == member.replica_id);
        let held = heard.and_then(|(_, at)| *at).max(own.and_then(|own| own.applied_index));
        Some(held.map_or(u64::MAX, |held| leader.last_index.unwrap_or(0).saturating_sub(held)))
    }
}

/// The least that a shard's voters should be.
#[derive(Clone, Copy)]
pub(super) struct Wanted {
    pub(super) voters: usize,
    pub(super) zones: usize,
}

impl Wanted {
    /// No less than a region of this size can have.
    fn at_least(self, size: Size) -> Self {
        let (voters, zones) = (VOTERS.min(size.nodes), VOTERS.min(size.zones));
        Self { voters: self.voters.max(voters), zones: self.zones.max(zones) }
    }
}

impl Core {
    /// Asks every node for its report.
    pub async fn poll(&self) -> Poll {
        let catalog = self.catalog();
        let others = begin(self, &catalog);
        self.poll_of(catalog, others, REPORT_TIMEOUT.into()).await
    }

    /// Asks only these of the other nodes.
    pub(crate) async fn poll_of(
        &self,
        catalog: Arc<CatalogState>,
        others: Vec<NodeId>,
        timeout: PeerTimeout,
    ) -> Poll {
        let asked = others.into_iter().map(|node| async move {
            let asked = self.known_reports.ask(node);
            let request = NodeRequest::Status { known: asked.mark() };
            read_report(self, &asked, self.ask_node(node, &request, timeout).await.ok()?)
        });
        Poll::new(self, catalog, join_all(asked).await.into_iter().flatten().collect())
    }
}

/// Returns the nodes to ask, and forgets the reports of those that have left.
pub(super) fn begin(core: &Core, catalog: &CatalogState) -> Vec<NodeId> {
    let is_other =
        |node: &NodeRecord| node.state != NodeState::Removed && node.node_id != core.place.node;
    core.known_reports.keep(|node_id| catalog.nodes.get(&node_id).is_some_and(is_other));
    catalog.nodes.values().filter(|node| is_other(node)).map(|node| node.node_id).collect()
}

/// This node's report in the oldest form that holds all of it.
pub(crate) fn answer(core: &Core, known: Option<ReportMark>) -> NodeReply {
    let difference = Box::new(core.report_since(known));
    let extensions = difference.extensions();
    let findings = Vec::from_iter(difference.report.findings.iter().map(Finding::encode_to_vec));
    let freeable = difference.freeable_bytes();
    if !freeable.is_empty() {
        return NodeReply::StatusOfFullDisk(difference, extensions, findings, freeable);
    }
    match (findings.is_empty(), extensions.is_empty()) {
        (true, true) => NodeReply::Status(difference),
        (true, false) => NodeReply::ExtendedStatus(difference, extensions),
        (false, _) => NodeReply::StatusWithFindings(difference, extensions, findings),
    }
}

/// The whole report that another node's [`answer`] stands for.
pub(super) fn read_report(core: &Core, asked: &Asked, reply: NodeReply) -> Option<NodeReport> {
    let difference = if let NodeReply::Status(difference) = reply {
        *difference
    } else if let NodeReply::ExtendedStatus(difference, extensions) = reply {
        difference.with_extensions(&extensions)
    } else if let NodeReply::StatusWithFindings(difference, extensions, findings) = reply {
        with_findings(*difference, &findings)?.with_extensions(&extensions)
    } else if let NodeReply::StatusOfFullDisk(difference, extensions, findings, freeable) = reply {
        let difference = with_findings(*difference, &findings)?.with_extensions(&extensions);
        difference.with_freeable_bytes(&freeable)
    } else {
        return None;
    };
    core.known_reports.answer(asked, difference)
}

fn with_findings(mut difference: ReportDifference, sent: &[Vec<u8>]) -> Option<ReportDifference> {
    let findings = sent.iter().map(|bytes| Finding::decode(&bytes[..]).ok());
    difference.report.findings = findings.collect::<Option<_>>()?;
    Some(difference)
}

impl Poll {
    /// The reports of the other nodes, and this node's own.
    pub(super) fn new(core: &Core, catalog: Arc<CatalogState>, others: Vec<NodeReport>) -> Self {
        let reports = others.into_iter().chain([core.report()]);
        Self {
            lost_nodes: lost_nodes::find(&catalog, &core.host.failovers()),
            catalog,
            reports: reports.map(|report| (report.node, report)).collect(),
            catalog_voters: core.host.catalog_voters(),
            disk_reserve_bytes: core.disk.reserve_bytes(),
        }
    }

    /// The nodes that have not left, by id.
    pub fn nodes(&self) -> impl Iterator<Item = &NodeRecord> {
        self.catalog.nodes.values().filter(|node| node.state != NodeState::Removed)
    }

    /// What was seen over time, by the node that leads the catalog: nobody else has seen anything.
    pub fn seen(&self) -> Option<&Seen> {
        let mut all = self.reports.values().map(|report| &report.seen);
        all.find(|seen| !seen.shards.is_empty() || !seen.slow_disks.is_empty())
    }

    /// Whether a node answered.
    pub fn is_up(&self, node: NodeId) -> bool {
        self.reports.contains_key(&node)
    }

    /// The catalog's own group. Its members are in no descriptor: they are what its replicas say,
    /// and each replica's id names its node.
    pub fn catalog_shard(&self) -> ShardSurvey<'_> {
        let found = ShardDescriptor::found(ShardId::CATALOG, KeyRange::EMPTY, DEFAULT_CLASS, &[]);
        let held = self.reports.iter().filter_map(|(node, report)| {
            let replica = report.replicas.get(&ShardId::CATALOG)?;
            Some((*node, &**replica))
        });
        let held: BTreeMap<NodeId, &ReplicaReport> = held.collect();
        // Nodes of other regions are no candidates for a vote.
        let voting = held.iter().filter(|(_, replica)| replica.votes);
        let regions: BTreeSet<&str> =
            voting.filter_map(|(node, _)| self.region_of(*node)).collect();
        let is_home = |region: &str| regions.is_empty() || regions.contains(region);
        // Two voters survive no more than one, so the catalog of two nodes has one.
        let nodes = self.nodes().filter(|node| is_home(&node.region)).count();
        let voters = if nodes < VOTERS { 1 } else { VOTERS };
        let wanted = Wanted { voters, zones: voters.min(self.zones_in(is_home)) };
        let wanted = wanted.at_least(self.former_size(is_home));
        let mut survey = Self::shard(&found, held, wanted);
        let heard = survey.leader.iter().flat_map(|(_, leader)| &leader.matched);
        let mut members: BTreeSet<NodeId> =
            heard.map(|(id, _)| node_of_catalog_replica(*id)).collect();
        members.extend(survey.replicas.keys());
        members.extend(&self.catalog_voters);
        for node_id in members {
            let is_voter = match survey.replicas.get(&node_id) {
                Some(replica) if !replica.stopped => replica.votes,
                Some(_) | None => self.catalog_voters.contains(&node_id),
            };
            let role = if is_voter { ReplicaRole::Voter } else { ReplicaRole::Learner };
            let found = survey.replicas.get(&node_id);
            let replica_id = found.map_or(ReplicaId(node_id.0), |replica| replica.replica);
            survey.descriptor.replicas.push(Replica { replica_id, node_id, role });
        }
        survey
    }

    /// The shards by key range.
    pub fn shards(&self) -> Vec<ShardSurvey<'_>> {
        // One pass over the reports: to look for each shard in each of them takes seconds where there are
        // many of both.
        let mut held = BTreeMap::<ShardId, BTreeMap<NodeId, &ReplicaReport>>::new();
        for (node, report) in &self.reports {
            for (shard_id, replica) in &report.replicas {
                held.entry(*shard_id).or_default().insert(*node, replica);
            }
        }
        let classes = self.catalog.classes.values();
        let wanted: BTreeMap<ClassId, Wanted> =
            classes.map(|class| (class.class_id, self.wanted(class))).collect();
        let anywhere = Wanted { voters: 1, zones: VOTERS.min(self.zones_in(|_| true)) };
        let shards = self.catalog.shards.values().map(|known| {
            let replicas = held.remove(&known.shard_id).unwrap_or_default();
            Self::shard(known, replicas, wanted.get(&known.class).copied().unwrap_or(anywhere))
        });
        let mut shards: Vec<_> = shards.collect();
        shards.sort_by_key(|shard| (shard.descriptor.range.start, shard.descriptor.shard_id));
        shards
    }

    /// A shard, put together from what the nodes say of their replicas.
    fn shard<'a>(
        known: &ShardDescriptor,
        replicas: BTreeMap<NodeId, &'a ReplicaReport>,
        wanted: Wanted,
    ) -> ShardSurvey<'a> {
        let leads = replicas.iter().filter(|(_, replica)| replica.leads && !replica.stopped);
        let leader = leads.max_by_key(|(_, replica)| replica.term);
        let leader = leader.map(|(node, replica)| (*node, *replica));
        // The leader knows the shard best.
        let newest = leader.map(|(_, replica)| &replica.descriptor);
        let newest = newest.filter(|newest| known.epoch < newest.epoch);
        let descriptor = newest.unwrap_or(known).clone();
        ShardSurvey { descriptor, leader, replicas, wanted }
    }

    /// What the shards of a class should have, given the zones of the regions that may hold voters.
    fn wanted(&self, class: &ClassRecord) -> Wanted {
        if let ClassKind::Spanned { regions } = &class.kind {
            let zones =
                |name: &String| self.zones_in(|region| region == name).min(SPANNED_VOTERS / 2);
            let zones = SPANNED_VOTERS.min(regions.iter().map(zones).sum());
            return Wanted { voters: SPANNED_VOTERS, zones };
        }
        let is_home = |region: &str| class.home.as_deref().is_none_or(|home| home == region);
        Wanted { voters: 1, zones: VOTERS.min(self.zones_in(is_home)) }
            .at_least(self.former_size(is_home))
    }

    /// The size that some regions had before a recovery; zero if there was none.
    pub(super) fn former_size(&self, is_meant: impl Fn(&str) -> bool) -> Size {
        lost_nodes::former_size(&self.catalog, &self.lost_nodes, is_meant)
    }

    /// How many zones have a node in some regions.
    fn zones_in(&self, is_meant: impl Fn(&str) -> bool) -> usize {
        let nodes = self.nodes().filter(|node| is_meant(&node.region));
        nodes.map(|node| (&node.region, &node.zone)).collect::<BTreeSet<_>>().len()
    }

    /// The region of a node.
    pub(crate) fn region_of(&self, node: NodeId) -> Option<&str> {
        self.catalog.nodes.get(&node).map(|node| node.region.as_str())
    }
}
