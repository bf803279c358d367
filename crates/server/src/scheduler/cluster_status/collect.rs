//! Takes a survey: asks each node for its report, its links, its disk and its settings.
//!
//! A node that is silent here is also asked through others, so that both ends of a cut link find what a
//! third node finds. Its routes are tried at once, and a dead node costs one timeout.
//!
//! Not here: what follows from the answers (`cluster_status`).

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use anchorhold_consensus::{PeerTimeout, Trouble};
use anchorhold_model::NodeId;
use anchorhold_model::catalog::{CatalogState, NodeState};
use futures::StreamExt as _;
use futures::future::{BoxFuture, join, join_all, join4, try_join};
use futures::stream::FuturesUnordered;

use super::{Poll, REPORT_TIMEOUT, Survey, poll};
use crate::core::Core;
use crate::protocol::{NodeReply, NodeRequest, ShardError, SurveyRequest};
use crate::report::{DeliveryReport, LinksReport, NodeReport};
use crate::scheduler::{delivery, disk_probe, links, settings};

/// Nodes through which a silent one is asked, at most.
const RELAYS_MAX: usize = 3;
/// A node that is not yet known to be silent is asked through them after this time.
const RELAY_DELAY: Duration = Duration::from_millis(500);

/// What one node has answered.
#[derive(Default)]
struct Answers {
    report: Option<NodeReport>,
    links: Option<LinksReport>,
    delivery: Option<DeliveryReport>,
    is_disk_stalled: Option<bool>,
    settings: Option<BTreeMap<String, String>>,
    /// Whether it has answered no direct request, although it is not known to be silent.
    is_only_relayed: bool,
}

impl Answers {
    /// Which of the answers that verdicts need are there, the most important first.
    fn rank(&self) -> [bool; 4] {
        let Self { report, links, delivery, is_disk_stalled, .. } = self;
        [report.is_some(), delivery.is_some(), links.is_some(), is_disk_stalled.is_some()]
    }
}

/// The survey behind every command's verdict. It waits for no disk longer than `disk_wait_max`.
pub(crate) fn survey(core: &Core, disk_wait_max: Duration) -> BoxFuture<'_, Survey> {
    Box::pin(Collector { core, disk_wait_max: Some(disk_wait_max) }.run())
}

/// The scheduler's survey. It asks through no other node, because it can run operators only on the nodes
/// that it reaches. It is taken every few seconds, so it leaves idle disks alone.
pub(crate) fn survey_directly(core: &Core) -> BoxFuture<'_, Survey> {
    Box::pin(Collector { core, disk_wait_max: None }.run())
}

/// Passes a request on for a node that does not reach `to`.
pub(crate) async fn relay(core: &Core, to: NodeId, request: SurveyRequest) -> NodeReply {
    let unreachable = NodeReply::Shard(Err(ShardError::Unreachable));
    if core.host.is_silent(to) {
        return unreachable;
    }
    core.ask_node(to, &request.into(), disk_probe::ASK_TIMEOUT).await.unwrap_or(unreachable)
}

struct Collector<'a> {
    core: &'a Core,
    /// `None` in the scheduler's survey.
    disk_wait_max: Option<Duration>,
}

impl Collector<'_> {
    async fn run(self) -> Survey {
        let (core, catalog) = (self.core, self.core.catalog());
        let others = poll::begin(core, &catalog);
        let asked = join_all(others.iter().map(|node| self.by_any_route(*node)));
        let (own, mut answers) = join(self.own(), asked).await;
        let reports = answers.iter_mut().filter_map(|it| it.report.take()).collect();
        let mut survey = Survey {
            poll: Poll::new(core, catalog, reports),
            node: core.place.node,
            links: links::Links::default(),
            settings: BTreeMap::new(),
            is_finalized: core.host.protocol().is_finalized(),
        };
        for (node, answers) in others.into_iter().zip(answers).chain([(core.place.node, own)]) {
            add(&mut survey, node, answers);
        }
        survey
    }

    async fn own(&self) -> Answers {
        let probe = async {
            let Some(wait) = self.disk_wait_max else { return Some(false) };
            tokio::time::timeout(wait, disk_probe::is_stalled(self.core)).await.ok()
        };
        let (links, is_disk_stalled) = join(links::report(self.core), probe).await;
        Answers {
            links: Some(links),
            delivery: Some(delivery::report(self.core)),
            is_disk_stalled,
            settings: self.disk_wait_max.map(|_| settings::own(self.core)),
            ..Answers::default()
        }
    }

    async fn by_any_route(&self, node: NodeId) -> Answers {
        let (core, mut routes) = (self.core, vec![None]);
        if self.disk_wait_max.is_some() {
            let is_silent = |other| other == node || core.host.is_silent(other);
            let relays = relays(&core.catalog(), core.place.node, node, &is_silent);
            routes.extend(relays.into_iter().map(Some));
        }
        let (was_silent, mut tries) = (core.host.is_silent(node), FuturesUnordered::new());
        for via in routes {
            tries.push(async move {
                if via.is_some() && !was_silent {
                    tokio::time::sleep(RELAY_DELAY).await;
                }
                (via, self.by_route(node, via).await)
            });
        }
        let mut best = Answers::default();
        // No node reports a link that was cut a moment ago, so only the direct request shows that.
        let mut is_direct_reached = was_silent.then_some(true);
        while (best.rank().contains(&false) || is_direct_reached.is_none())
            && let Some((via, answers)) = tries.next().await
        {
            if via.is_none() {
                is_direct_reached.get_or_insert(answers.report.is_some());
            }
            best = std::cmp::max_by_key(best, answers, Answers::rank);
        }
        Answers { is_only_relayed: is_direct_reached == Some(false), ..best }
    }

    async fn by_route(&self, node: NodeId, via: Option<NodeId>) -> Answers {
        let (core, timeout) = (self.core, PeerTimeout::from(REPORT_TIMEOUT));
        let ask = |request: SurveyRequest, timeout: PeerTimeout| async move {
            let request = via.map_or(request.into(), |_| NodeRequest::RelaySurvey(node, request));
            core.ask_node(via.unwrap_or(node), &request, timeout).await.ok()
        };
        let report = async {
            let asked = core.known_reports.ask(node);
            let reply = ask(SurveyRequest::Status(asked.mark()), timeout).await;
            reply.and_then(|reply| poll::read_report(core, &asked, reply)).ok_or(())
        };
        let probe = async {
            let Some(wait) = self.disk_wait_max else {
                return Ok(Some(NodeReply::IsDiskStalled(false)));
            };
            Ok(ask(SurveyRequest::ProbeDisk, PeerTimeout::capped(disk_probe::ASK_TIMEOUT, wait))
                .await)
        };
        let settings = async {
            self.disk_wait_max?;
            ask(SurveyRequest::Settings, timeout).await
        };
        let [links, delivery] =
            [SurveyRequest::Links, SurveyRequest::Delivery].map(|it| ask(it, timeout));
        // The disk of a node that sends no report is not waited for.
        let (probed, links, delivery, settings) =
            join4(try_join(report, probe), links, delivery, settings).await;
        let (report, probe) = probed.ok().unzip();
        Answers {
            report,
            links: if let Some(NodeReply::Links(it)) = links { Some(it) } else { None },
            delivery: if let Some(NodeReply::Delivery(it)) = delivery { Some(it) } else { None },
            is_disk_stalled: if let Some(Some(NodeReply::IsDiskStalled(it))) = probe {
                Some(it)
            } else {
                None
            },
            settings: if let Some(NodeReply::PlacementSettings(it)) = settings {
                Some(it)
            } else {
                None
            },
            ..Answers::default()
        }
    }
}

/// The nodes through which to ask a silent one. A cut often runs between zones, so each is of another
/// zone. Those of the silent node's region come first, and the asking node's own zone last.
fn relays(
    catalog: &CatalogState,
    own: NodeId,
    to: NodeId,
    is_silent: &dyn Fn(NodeId) -> bool,
) -> Vec<NodeId> {
    let Some((own, to)) = catalog.nodes.get(&own).zip(catalog.nodes.get(&to)) else {
        return Vec::new();
    };
    let mut heard = Vec::from_iter(catalog.nodes.values().filter(|it| {
        it.state != NodeState::Removed && it.node_id != own.node_id && !is_silent(it.node_id)
    }));
    heard.sort_by_key(|it| {
        let is_near = it.region == own.region;
        (is_near && it.zone == own.zone, it.region != to.region, is_near)
    });
    let mut zones = BTreeSet::new();
    heard.retain(|it| zones.insert((&it.region, &it.zone)));
    heard.iter().take(RELAYS_MAX).map(|it| it.node_id).collect()
}

/// Adds a node's other answers to a survey that has all reports.
fn add(survey: &mut Survey, node: NodeId, answers: Answers) {
    let Answers { links, delivery, is_disk_stalled, settings, is_only_relayed, .. } = answers;
    if let Some(report) = survey.poll.reports.get_mut(&node) {
        if links.is_none() || delivery.is_none() || is_disk_stalled.is_none() || is_only_relayed {
            survey.links.unchecked.insert(node);
        }
        if is_disk_stalled == Some(true) && !report.troubles.contains(&Trouble::DiskStalled) {
            report.troubles.push(Trouble::DiskStalled);
        }
    }
    if let Some(report) = links {
        survey.links.add(&survey.poll, node, report);
    }
    if let Some(report) = delivery {
        survey.links.cut.extend(report.blocked.iter().map(|to| (node.min(*to), node.max(*to))));
        survey.links.delivery.add(node, report);
    }
    survey.settings.extend(settings.map(|settings| (node, settings)));
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::report::finding::Code;
    use crate::scheduler::cluster_status::tests;

    /// All three nodes send their status, and these answer the rest.
    fn answered(with_links: &[u64], with_probe: &[u64]) -> Survey {
        let mut found = tests::survey(&[1, 2, 3]);
        for node in 1..=3 {
            let answers = Answers {
                links: with_links.contains(&node).then(LinksReport::default),
                delivery: Some(DeliveryReport::default()),
                is_disk_stalled: with_probe.contains(&node).then_some(false),
                ..Answers::default()
            };
            add(&mut found, NodeId(node), answers);
        }
        found
    }

    #[test]
    fn no_stop_relies_on_a_node_whose_links_or_disk_are_unknown() {
        let safe_to_stop = |found: Survey| {
            Vec::from_iter((1..=3).filter(|node| found.at_risk_without(NodeId(*node)).is_empty()))
        };
        assert_eq!(safe_to_stop(answered(&[1, 2, 3], &[1, 2, 3])), [1, 2, 3]);
        assert_eq!(safe_to_stop(answered(&[1, 3], &[1, 2, 3])), [2]);
        assert_eq!(safe_to_stop(answered(&[1, 2, 3], &[1, 2])), [3]);
    }

    #[test]
    fn a_silent_node_is_asked_through_three_zones_and_through_the_own_one_last() {
        let mut catalog = CatalogState::clone(&tests::poll(&[]).catalog);
        for (id, zone) in [(4, "z1"), (5, "z2"), (6, "z3"), (7, "z4")] {
            let mut node = catalog.nodes[&NodeId(1)].clone();
            (node.node_id, node.zone) = (NodeId(id), zone.to_owned());
            catalog.nodes.insert(node.node_id, node);
        }
        let chosen =
            |silent: &[u64]| relays(&catalog, NodeId(1), NodeId(3), &|it| silent.contains(&it.0));
        assert_eq!(chosen(&[3]), [2, 6, 7].map(NodeId));
        assert_eq!(chosen(&[2, 3, 6]), [5, 7, 4].map(NodeId));
    }

    #[test]
    fn what_a_node_did_not_answer_does_not_count_as_healthy() {
        assert_eq!(answered(&[1, 3], &[1, 2]).codes(), [Code::NodeUnchecked; 2]);
    }
}
