//! Finds the links between nodes that are cut, or that TLS would refuse at their next connection.
//!
//! The node that surveys the cluster may reach two nodes that do not reach each other, so each node is
//! asked about its own links.
//!
//! Not here: what a cut link does to a quorum (`cluster_status`).

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use anchorhold_consensus::NodeLiveness;
use anchorhold_model::NodeId;
use anchorhold_model::catalog::NodeState;
use anchorhold_placement::words;
use anchorhold_proto::text::to_hex;
use anchorhold_tls::PeerTrust;
use futures::future::join_all;
use sha2::{Digest as _, Sha256};

use crate::core::Core;
use crate::protocol::NodeRequest;
use crate::report::LinksReport;
use crate::report::finding::{Code, Finding, notice, on_nodes, problem};
use crate::scheduler::cluster_status::{Poll, ShardSurvey};
use crate::scheduler::delivery::Delivery;

/// Longest wait for a silent node to answer after all.
const PROBE_TIMEOUT: Duration = Duration::from_millis(500);
/// Bytes of a CA's SHA-256 that are shown: CAs may have the same subject.
const FINGERPRINT_BYTES: usize = 4;

/// The links among the nodes that answer.
#[derive(Debug, Default)]
pub(crate) struct Links {
    /// Pairs that do not reach each other, the lower id first.
    pub(crate) cut: BTreeSet<(NodeId, NodeId)>,
    /// Nodes that sent their status, but did not answer a question about their links or their disk.
    /// No quorum may rely on them.
    pub(super) unchecked: BTreeSet<NodeId>,
    /// What keeps entries from arriving.
    pub(crate) delivery: Delivery,
    /// Of the nodes with TLS.
    trust: BTreeMap<NodeId, PeerTrust>,
}

/// This node's links. Silent nodes are asked once more: one may just have come back.
/// A blocked one is not, because it would answer so small a request.
pub(crate) async fn report(core: &Core) -> LinksReport {
    let empty = &NodeRequest::LastIndexes { shards: Vec::new() };
    let silent = others(core).into_iter().filter(|node| core.host.is_silent(*node));
    let probes = silent.map(|node| async move {
        let is_unreachable = NodeLiveness(&core.host).is_blocked(node)
            || core.ask_node(node, empty, PROBE_TIMEOUT).await.is_err();
        is_unreachable.then_some(node)
    });
    let probes: Vec<_> = probes.collect();
    let unreachable = join_all(probes).await.into_iter().flatten().collect();
    let trust = core.tls.get().map(|tls| tls.peer_trust()).unwrap_or_default();
    LinksReport { unreachable, chain: trust.chain, cas: trust.cas }
}

/// Whether large messages do not pass between this node and some other.
pub(super) fn has_blocked_peer(core: &Core) -> bool {
    others(core).into_iter().any(|node| NodeLiveness(&core.host).is_blocked(node))
}

/// The nodes that cut links keep from a quorum of some shard, while another voter reaches one.
pub(super) fn unelectable(
    survey: &Poll,
    links: &Links,
    shards: &[ShardSurvey<'_>],
) -> BTreeSet<NodeId> {
    let mut nodes = BTreeSet::new();
    if links.cut.is_empty() {
        return nodes;
    }
    for shard in shards {
        let voters = || shard.descriptor.voters().map(|voter| voter.node_id);
        let up = || voters().filter(|node| survey.is_up(*node));
        let has_quorum = |from: NodeId| {
            voters().count() / 2 < up().filter(|to| !links.is_cut(from, *to)).count()
        };
        if up().any(has_quorum) {
            nodes.extend(up().filter(|node| !has_quorum(*node)));
        }
    }
    nodes
}

pub(super) fn others(core: &Core) -> Vec<NodeId> {
    let catalog = core.catalog();
    let nodes = catalog.nodes.values().filter(|node| node.state != NodeState::Removed);
    nodes.map(|node| node.node_id).filter(|id| *id != core.place.node).collect()
}

impl Links {
    pub(super) fn add(&mut self, poll: &Poll, node: NodeId, report: LinksReport) {
        for other in report.unreachable {
            if poll.is_up(node) && poll.is_up(other) {
                self.cut.insert((node.min(other), node.max(other)));
            }
        }
        if !report.chain.is_empty() {
            self.trust.insert(node, PeerTrust::new(report.chain, report.cas));
        }
    }

    /// Whether two nodes that both answer do not reach each other.
    pub(crate) fn is_cut(&self, one: NodeId, other: NodeId) -> bool {
        self.cut.contains(&(one.min(other), one.max(other)))
    }

    /// Names the nodes on which no quorum may rely although they are up, as the end of a sentence.
    pub(crate) fn unchecked_note(&self) -> String {
        match &Vec::from_iter(self.unchecked.iter().copied())[..] {
            [] => String::new(),
            nodes => format!(" (no response to a check of links or disk: {})", list(nodes)),
        }
    }

    /// The cut links, and the certificates that some node would refuse.
    pub(crate) fn problems(&self) -> Vec<Finding> {
        let cut = self.cut.difference(&self.delivery.blocked).map(|(one, other)| {
            let message = format!(
                "nodes {one} and {other} cannot reach each other; check the network between them"
            );
            problem(Code::LinkCut, on_nodes(&[*one, *other]), message)
        });
        let mut problems = self.delivery.problems();
        problems.extend(cut);
        problems.extend(self.unchecked.iter().map(|node| {
            let message =
                format!("node {node} did not answer a check of its links or disk in time");
            problem(Code::NodeUnchecked, on_nodes(&[*node]), message)
        }));
        // Most nodes trust the same CAs, so each set is tried once.
        for nodes in self.group_by(|trust| &trust.cas).into_values() {
            let verifier = &self.trust[&nodes[0]];
            let refused = self.trust.iter().filter(|(_, peer)| verifier.refuses(peer));
            let refused: Vec<NodeId> = refused.map(|(node, _)| *node).collect();
            if !refused.is_empty() {
                let (subject, nodes, refused) = (on_nodes(&nodes), list(&nodes), list(&refused));
                let message = format!(
                    "{nodes} would refuse a new connection of {refused}: add the CA that has signed \
                     their certificates to tls.ca_file on {nodes}"
                );
                problems.push(problem(Code::CertificateUntrusted, subject, message));
            }
        }
        problems
    }

    /// Each node's issuer and CAs, unless all nodes have the same issuer and trust only that one.
    pub(crate) fn notices(&self) -> Vec<Finding> {
        let by_cas = self.group_by(|trust| &trust.cas);
        if by_cas.len() <= 1 && by_cas.keys().all(|cas| cas.len() == 1) {
            return Vec::new();
        }
        let line = |((issuer, cas), nodes): ((String, Vec<String>), Vec<NodeId>)| {
            let message = format!(
                "TLS of {}: issued by {issuer}; trusted CAs: {}",
                list(&nodes),
                cas.join(", ")
            );
            notice(Code::CaRotation, on_nodes(&nodes), message)
        };
        self.group_by(names).into_iter().map(line).collect()
    }

    /// The names of a node's issuer and of the CAs that it trusts; empty if they are not known.
    pub(crate) fn ca_names(&self, node: NodeId) -> (String, Vec<String>) {
        self.trust.get(&node).map(names).unwrap_or_default()
    }

    fn group_by<'a, Key: Ord>(
        &'a self,
        key: impl Fn(&'a PeerTrust) -> Key,
    ) -> BTreeMap<Key, Vec<NodeId>> {
        let mut groups = BTreeMap::<Key, Vec<NodeId>>::new();
        for (node, trust) in &self.trust {
            groups.entry(key(trust)).or_default().push(*node);
        }
        groups
    }
}

pub(super) fn list(nodes: &[NodeId]) -> String {
    words::list(nodes, nodes.len() as u64)
}

fn names(trust: &PeerTrust) -> (String, Vec<String>) {
    let name = |der: &[u8]| {
        let subject = PeerTrust::subject(der).unwrap_or_default();
        format!(
            "{} ({})",
            subject.escape_debug(),
            to_hex(&Sha256::digest(der)[..FINGERPRINT_BYTES])
        )
    };
    (trust.issuer().map(name).unwrap_or_default(), trust.cas.iter().map(|ca| name(ca)).collect())
}
