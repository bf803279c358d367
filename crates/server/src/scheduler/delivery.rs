//! What keeps each node's entries from its peers, and the findings about that.
//!
//! The request is apart from that for the links, whose certificates may not fit into one packet.
//!
//! Not here: links that carry nothing (`links`).

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use anchorhold_consensus::NodeLiveness;
use anchorhold_model::{NodeId, ReplicaId, ShardId};

use super::links::{list, others};
use crate::core::Core;
use crate::report::DeliveryReport;
use crate::report::finding::{Code, Finding, notice, on_nodes, problem};

/// What the nodes that answer say of their peers.
#[derive(Debug, Default)]
pub(crate) struct Delivery {
    /// Pairs between which only small messages pass, the lower id first.
    pub(super) blocked: BTreeSet<(NodeId, NodeId)>,
    /// The members that their leaders report as stalled.
    pub(super) stalled: BTreeSet<(ShardId, ReplicaId)>,
    /// For each node, those at which its name does not resolve.
    unresolved: BTreeMap<NodeId, Vec<NodeId>>,
    /// Sender, receiver and delay.
    send_delays: Vec<(NodeId, NodeId, Duration)>,
}

/// This node's part.
pub(crate) fn report(core: &Core) -> DeliveryReport {
    let (liveness, peers) = (NodeLiveness(&core.host), others(core));
    let delays = peers.iter().map(|node| (*node, liveness.send_delay(*node)));
    let stalled = core.stalled_members.lock().list();
    DeliveryReport {
        blocked: peers.iter().copied().filter(|node| liveness.is_blocked(*node)).collect(),
        unresolved: liveness.unresolved().into_iter().filter(|node| peers.contains(node)).collect(),
        send_delays: delays.filter(|(_, delay)| !delay.is_zero()).collect(),
        stalled,
    }
}

impl Delivery {
    pub(super) fn add(&mut self, node: NodeId, report: DeliveryReport) {
        self.blocked.extend(report.blocked.into_iter().map(|to| (node.min(to), node.max(to))));
        self.stalled.extend(report.stalled);
        for peer in report.unresolved {
            self.unresolved.entry(peer).or_default().push(node);
        }
        self.send_delays.extend(report.send_delays.into_iter().map(|(to, it)| (node, to, it)));
    }

    /// The longest wait of entries on some links, which are chosen by sender and receiver.
    pub(crate) fn send_delay(&self, is_meant: impl Fn(NodeId, NodeId) -> bool) -> Duration {
        let meant = self.send_delays.iter().filter(|(from, to, _)| is_meant(*from, *to));
        meant.map(|(_, _, delay)| *delay).max().unwrap_or_default()
    }

    /// The blocked links. Each is listed under the end that has more of them.
    pub(super) fn problems(&self) -> Vec<Finding> {
        let count =
            |node: NodeId| self.blocked.iter().filter(|it| it.0 == node || it.1 == node).count();
        let mut by_node = BTreeMap::<NodeId, Vec<NodeId>>::new();
        for &(one, other) in &self.blocked {
            let (node, peer) = if count(one) < count(other) { (other, one) } else { (one, other) };
            by_node.entry(node).or_default().push(peer);
        }
        let line = |(node, peers): (NodeId, Vec<NodeId>)| {
            let message = format!(
                "node {node}: large messages do not pass between it and {}; check the MTU of the \
                 network between them",
                list(&peers)
            );
            problem(Code::LinkBlocked, on_nodes(&[vec![node], peers].concat()), message)
        };
        by_node.into_iter().map(line).collect()
    }

    /// The names that do not resolve. That is no problem as long as their nodes are reached.
    pub(super) fn notices(&self) -> Vec<Finding> {
        let line = |(node, at): (&NodeId, &Vec<NodeId>)| {
            let message =
                format!("node {node}: its name does not resolve at {}; check DNS", list(at));
            notice(Code::NameUnresolved, on_nodes(&[*node]), message)
        };
        self.unresolved.iter().map(line).collect()
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::*;
    use crate::scheduler::cluster_status::Health;
    use crate::scheduler::cluster_status::tests::survey;

    #[test]
    fn a_blocked_node_is_named_once_with_the_likely_cause() {
        let mut found = survey(&[1, 2, 3]);
        for node in [1, 2].map(NodeId) {
            let report = DeliveryReport { blocked: vec![NodeId(3)], ..Default::default() };
            found.links.delivery.add(node, report);
            found.links.cut.insert((node, NodeId(3)));
        }
        let problem = "node n3: large messages do not pass between it and n1, n2; check the MTU \
                       of the network between them";
        assert_eq!(found.health(), (Health::Degraded, vec![problem.to_owned()]));
    }

    #[test]
    fn no_stop_relies_on_a_stalled_voter_that_lacks_one_entry() {
        let mut found = survey(&[1, 2, 3]);
        let id = found.reports[&NodeId(3)].replicas[&ShardId(1)].replica;
        let report = DeliveryReport { stalled: vec![(ShardId(1), id)], ..Default::default() };
        found.links.delivery.add(NodeId(1), report);
        assert_eq!(found.health().0, Health::Healthy, "it has caught up since");

        let replicas = &mut found.reports.get_mut(&NodeId(1)).unwrap().replicas;
        Arc::make_mut(replicas.get_mut(&ShardId(1)).unwrap()).last_index = Some(10);
        assert!(found.health().1[0].contains("n3 is behind and has not advanced"));
        assert_eq!(found.at_risk_without(NodeId(2)), [ShardId(1)]);
        assert!(found.at_risk_without(NodeId(3)).is_empty());
    }

    #[test]
    fn a_name_that_does_not_resolve_is_a_notice() {
        let mut found = survey(&[1, 2, 3]);
        let report = DeliveryReport { unresolved: vec![NodeId(3)], ..Default::default() };
        found.links.delivery.add(NodeId(1), report);
        assert_eq!(found.notices(), ["node n3: its name does not resolve at n1; check DNS"]);
        assert_eq!(found.health().0, Health::Healthy);
    }
}
