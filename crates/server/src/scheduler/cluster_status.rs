//! How the cluster is: the catalog as known here, and what each node says of itself.
//!
//! [`Survey`] is a plain value; everything that is derived from it is pure. Reports are asked when
//! someone wants to know, not kept.

mod problems;
#[cfg(test)]
mod random_faults;
#[cfg(test)]
pub(crate) mod tests;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use anchorhold_consensus::{FORMAT_4, PeerTimeout, Trouble, node_of_catalog_replica};
use anchorhold_model::catalog::{
    CatalogState, ClassKind, ClassRecord, DEFAULT_CLASS, NodeRecord, NodeState, Wish,
};
use anchorhold_model::{
    ClassId, KeyRange, NodeId, Replica, ReplicaId, ReplicaRole, ShardDescriptor, ShardId,
};
use anchorhold_placement::headroom::{VOTER_LAG_BYTES_MAX, VOTER_LAG_ENTRIES_MAX};
use futures::future::join_all;

use crate::core::Core;
use crate::core::quorum::QuorumLoss;
use crate::protocol::{NodeReply, NodeRequest};
use crate::report::{NodeReport, ReplicaReport, Seen};
use crate::scheduler::links::Links;
use crate::scheduler::lost_nodes::{self, Size};

/// Voters that a shard should have, if there are as many zones.
const VOTERS: usize = 3;
/// Voters that a shard of a spanned class should have.
pub(crate) const SPANNED_VOTERS: usize = 5;
/// How long a node may take to say how it is.
pub(crate) const REPORT_TIMEOUT: Duration = Duration::from_secs(1);

/// The cluster at one moment, as seen from one node.
pub struct Survey {
    /// The catalog.
    pub catalog: Arc<CatalogState>,
    /// What the nodes that answered say.
    pub reports: BTreeMap<NodeId, NodeReport>,
    /// The nodes that vote in the catalog, as known here. A silent one cannot say so itself.
    pub catalog_voters: BTreeSet<NodeId>,
    /// The links between the nodes, if they were asked for (`links::survey`).
    pub(crate) links: Links,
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
    /// Whether it misses a voter that answers and has caught up, or does not spread over as many zones as
    /// it should.
    pub degraded: bool,
    /// Why it is degraded.
    shortfall: Option<Shortfall>,
    /// The members that lack a committed entry and do not advance, if the links were asked for.
    stalled: Vec<ReplicaId>,
}

/// Whether a shard can commit writes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Availability {
    /// It can, through the leader on this node.
    Led(NodeId),
    /// It has a quorum and no leader yet.
    Electing,
    /// No majority of its voters is available.
    QuorumLost,
}

/// What an under-replicated shard lacks.
#[derive(Clone, Copy)]
enum Shortfall {
    /// A voter is silent, stopped or lagging.
    Unready,
    /// It has too few voters.
    Voters { wanted: usize },
    /// Its voters are in too few zones.
    Zones { zones: usize, wanted: usize },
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

    /// Whether a member does not advance. Its own report may show that it lacks nothing after all.
    fn is_stalled(&self, member: &Replica) -> bool {
        self.stalled.contains(&member.replica_id) && self.lag_entries(member) != Some(0)
    }

    /// Whether a voter would count in a quorum now: it answers, and lacks next to nothing.
    fn counts(&self, voter: &Replica) -> bool {
        let answers = self.replicas.get(&voter.node_id).is_some_and(|replica| !replica.stopped);
        answers
            && !self.is_stalled(voter)
            && self.lag_entries(voter).is_none_or(|lag| lag <= VOTER_LAG_ENTRIES_MAX)
            && self.lag_bytes(voter) <= VOTER_LAG_BYTES_MAX
    }
}

/// The least that a shard's voters should be.
#[derive(Clone, Copy)]
struct Wanted {
    voters: usize,
    zones: usize,
}

impl Wanted {
    /// No less than a region of this size can have.
    fn at_least(self, size: Size) -> Self {
        let (voters, zones) = (VOTERS.min(size.nodes), VOTERS.min(size.zones));
        Self { voters: self.voters.max(voters), zones: self.zones.max(zones) }
    }
}

/// How well the cluster is.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Health {
    /// Every shard has a leader and all its replicas.
    Healthy,
    /// Everything is served, but a further failure may not be survived.
    Degraded,
    /// Some shard has no leader.
    Unavailable,
}

/// Asks every node how it is, and waits so long for the reports.
pub(super) async fn survey_within(core: &Core, timeout: PeerTimeout) -> Survey {
    let catalog = core.catalog();
    let is_other =
        |node: &NodeRecord| node.state != NodeState::Removed && node.node_id != core.place.node;
    core.known_reports.keep(|node_id| catalog.nodes.get(&node_id).is_some_and(is_other));
    let others = catalog.nodes.values().filter(|node| is_other(node));
    let others = others.map(|node| node.node_id).collect();
    core.survey_of(catalog, others, timeout).await
}

impl Core {
    /// Asks every node how it is.
    pub async fn survey(&self) -> Survey {
        survey_within(self, REPORT_TIMEOUT.into()).await
    }

    /// Asks only these of the other nodes how they are.
    pub(crate) async fn survey_of(
        &self,
        catalog: Arc<CatalogState>,
        others: Vec<NodeId>,
        timeout: PeerTimeout,
    ) -> Survey {
        let asked =
            others.into_iter().map(|node| async move { self.ask_report(node, timeout).await });
        let answers = join_all(asked).await;
        let own = self.report();
        let reports = answers.into_iter().flatten().chain([own]);
        let reports = reports.map(|report| (report.node, report)).collect();
        let mut lost_nodes = lost_nodes::find(&catalog, &self.host.failovers());
        if !self.host.protocol().has_format(FORMAT_4) {
            // Their loss cannot be accepted yet, and an upgrade waits for a healthy cluster.
            lost_nodes.clear();
        }
        Survey {
            lost_nodes,
            catalog,
            reports,
            catalog_voters: self.host.catalog_voters(),
            links: Links::default(),
            disk_reserve_bytes: self.disk.reserve_bytes(),
        }
    }

    async fn ask_report(&self, node: NodeId, timeout: PeerTimeout) -> Option<NodeReport> {
        let asked = self.known_reports.ask(node);
        let question = NodeRequest::Status { known: asked.mark() };
        match self.ask_node(node, &question, timeout).await {
            Ok(NodeReply::Status(difference)) => self.known_reports.answer(&asked, *difference),
            Ok(NodeReply::ExtendedStatus(difference, extensions)) => {
                self.known_reports.answer(&asked, difference.with_extensions(&extensions))
            }
            Ok(_) | Err(_) => None,
        }
    }
}

impl Survey {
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
        let mut survey = self.shard(&found, held, wanted);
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
        survey.shortfall = self.shortfall(&survey, wanted);
        survey.degraded = survey.shortfall.is_some();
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
            self.shard(known, replicas, wanted.get(&known.class).copied().unwrap_or(anywhere))
        });
        let mut shards: Vec<_> = shards.collect();
        shards.sort_by_key(|shard| (shard.descriptor.range.start, shard.descriptor.shard_id));
        shards
    }

    /// A shard, put together from what the nodes say of their replicas.
    fn shard<'a>(
        &self,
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
        let members = (known.shard_id, ReplicaId(0))..=(known.shard_id, ReplicaId(u64::MAX));
        let stalled = self.links.delivery.stalled.range(members).map(|(_, id)| *id).collect();
        let mut survey =
            ShardSurvey { descriptor, leader, replicas, degraded: false, shortfall: None, stalled };
        survey.shortfall = self.shortfall(&survey, wanted);
        survey.degraded = survey.shortfall.is_some();
        survey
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
    fn former_size(&self, is_meant: impl Fn(&str) -> bool) -> Size {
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

    /// Why a shard is under-replicated; `None` if it is not.
    fn shortfall(&self, shard: &ShardSurvey<'_>, wanted: Wanted) -> Option<Shortfall> {
        let voters: Vec<Replica> = shard.descriptor.voters().collect();
        let spread: BTreeSet<_> = voters
            .iter()
            .filter_map(|voter| self.catalog.nodes.get(&voter.node_id))
            .map(|node| (&node.region, &node.zone))
            .collect();
        if !voters.iter().all(|voter| shard.counts(voter)) {
            Some(Shortfall::Unready)
        } else if voters.len() < wanted.voters.max(1) {
            Some(Shortfall::Voters { wanted: wanted.voters.max(1) })
        } else {
            let (zones, wanted) = (spread.len(), wanted.zones);
            (zones < wanted).then_some(Shortfall::Zones { zones, wanted })
        }
    }

    /// Adds a shard to `loss` if no majority of its voters is available. A replica that its node has
    /// yet to create, as after a split, counts as available. One without a vote acknowledges a leader's
    /// entries, but cannot help to elect one.
    fn add_quorum_loss(&self, shard: &ShardSurvey<'_>, loss: &mut QuorumLoss) {
        let is_missing = |node| {
            let replica = shard.replicas.get(&node);
            !self.is_up(node)
                || replica
                    .is_some_and(|it| it.stopped || it.problem.is_some() && shard.leader.is_none())
        };
        let voters = shard.descriptor.voters().map(|voter| voter.node_id);
        loss.add(shard.descriptor.shard_id, voters, is_missing);
    }

    /// Whether a shard can commit writes.
    pub(crate) fn availability(&self, shard: &ShardSurvey<'_>) -> Availability {
        let mut loss = QuorumLoss::default();
        self.add_quorum_loss(shard, &mut loss);
        match shard.leader {
            // Without a quorum a replica goes on calling itself the leader.
            _ if !loss.shards.is_empty() => Availability::QuorumLost,
            Some((node, _)) => Availability::Led(node),
            None => Availability::Electing,
        }
    }

    /// Whether every shard would keep a quorum if a zone were lost now.
    pub fn survives_without(&self, region: &str, zone: &str) -> bool {
        self.catalog_survives_without(region, zone)
            && self.shards().iter().all(|shard| self.keeps_quorum_without(shard, region, zone))
    }

    /// Whether the catalog would keep a quorum if a zone were lost now.
    pub fn catalog_survives_without(&self, region: &str, zone: &str) -> bool {
        self.keeps_quorum_without(&self.catalog_shard(), region, zone)
    }

    fn keeps_quorum_without(&self, shard: &ShardSurvey<'_>, region: &str, zone: &str) -> bool {
        self.keeps_quorum(shard, |node| node.region == region && node.zone == zone)
    }

    /// Whether a shard would keep a quorum if a region were lost now.
    pub(crate) fn keeps_quorum_without_region(
        &self,
        shard: &ShardSurvey<'_>,
        region: &str,
    ) -> bool {
        self.keeps_quorum(shard, |node| node.region == region)
    }

    /// The shards, the catalog first, in which a node votes and that would take no writes if it were
    /// stopped now. Drained nodes count as stopped too: each may be at any moment.
    pub(crate) fn at_risk_without(&self, node_id: NodeId) -> Vec<ShardId> {
        let is_stopped = |node: &NodeRecord| node.node_id == node_id || node.wish == Wish::Drain;
        // No write depends on the room of a node that has none. It must be possible to stop it and
        // enlarge its disk, also when all disks are full.
        let needs_room = self.has_room(node_id);
        let shards = std::iter::once(self.catalog_shard()).chain(self.shards());
        let at_risk = shards.filter(|shard| {
            shard.descriptor.voters().any(|voter| voter.node_id == node_id)
                && !self.has_majority(shard, &is_stopped, needs_room)
        });
        at_risk.map(|shard| shard.descriptor.shard_id).collect()
    }

    /// Whether a shard would take writes without some nodes.
    pub(crate) fn keeps_quorum(
        &self,
        shard: &ShardSurvey<'_>,
        is_lost: impl Fn(&NodeRecord) -> bool,
    ) -> bool {
        self.has_majority(shard, &is_lost, true)
    }

    /// The nodes whose disks are stalled or short of room.
    pub(crate) fn sick_disks(&self) -> Vec<NodeId> {
        let is_sick =
            |node: &NodeId| !self.has_room(*node) || self.has(*node, Trouble::DiskStalled);
        self.reports.keys().copied().filter(is_sick).collect()
    }

    /// A shard takes new data only while a majority of its voters has room (`consensus::health::policy`).
    fn has_room(&self, node: NodeId) -> bool {
        !self.has(node, Trouble::DiskAlmostFull) && !self.has(node, Trouble::DiskFull)
    }

    fn has(&self, node: NodeId, trouble: Trouble) -> bool {
        self.reports.get(&node).is_some_and(|report| report.troubles.contains(&trouble))
    }

    /// Whether, without some nodes, a voter would still reach a majority that may vote for it and whose
    /// disks work.
    fn has_majority(
        &self,
        shard: &ShardSurvey<'_>,
        is_lost: &dyn Fn(&NodeRecord) -> bool,
        needs_room: bool,
    ) -> bool {
        let needs_room = needs_room && shard.descriptor.shard_id != ShardId::CATALOG;
        let stores =
            |node| !self.has(node, Trouble::DiskStalled) && (!needs_room || self.has_room(node));
        let is_lost = |voter: &Replica| self.catalog.nodes.get(&voter.node_id).is_none_or(is_lost);
        let may_vote = |voter: &Replica| {
            let report = shard.replicas.get(&voter.node_id);
            report.is_some_and(|it| it.replica == voter.replica_id && it.problem.is_none())
        };
        let voters = || shard.descriptor.voters();
        let stay =
            voters().filter(|voter| !is_lost(voter) && shard.counts(voter) && may_vote(voter));
        let stay = stay.filter(|voter| !self.links.unchecked.contains(&voter.node_id));
        let stay: Vec<NodeId> =
            stay.map(|voter| voter.node_id).filter(|node| stores(*node)).collect();
        let reached = |from| stay.iter().filter(|to| !self.links.is_cut(from, **to)).count();
        stay.iter().any(|candidate| voters().count() / 2 < reached(*candidate))
    }
}
