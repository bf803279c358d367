use std::sync::Arc;

use anchorhold_model::catalog::{
    AccountRecord, AccountState, CatalogChange, CatalogState, ClassKind, ClassRecord,
    DEFAULT_CLASS, NodeState,
};
use anchorhold_model::{Key, KeyRange, ReplicaId, ReplicaRole, ShardDescriptor, Timestamp};

use super::*;
use crate::report::finding::{Code, Finding, Subject, notice, problem, to_sentences};
use crate::report::{NodeReport, ReplicaReport, Seen};

impl std::ops::DerefMut for Survey {
    fn deref_mut(&mut self) -> &mut Poll {
        &mut self.poll
    }
}

impl Survey {
    /// The health, and the messages of the problems.
    pub(crate) fn health(&self) -> (Health, Vec<String>) {
        let found = self.findings();
        (Health::of(&found), to_sentences(&found).0)
    }

    pub(crate) fn notices(&self) -> Vec<String> {
        to_sentences(&self.findings()).1
    }

    pub(crate) fn codes(&self) -> Vec<Code> {
        self.findings().iter().map(Finding::code).collect()
    }
}

/// The survey of the first node that answers, if no link has a fault.
pub(crate) fn with_sound_links(poll: Poll) -> Survey {
    let node = poll.reports.keys().next().copied().unwrap_or(NodeId(1));
    Survey { poll, node, links: Links::default(), settings: BTreeMap::new(), is_finalized: true }
}

pub(crate) fn survey(up: &[u64]) -> Survey {
    with_sound_links(poll(up))
}

pub(crate) fn replica(descriptor: &ShardDescriptor, node: u64, leads: bool) -> ReplicaReport {
    let id_on = |node: u64| {
        let replica = descriptor.replica_on(NodeId(node));
        replica.map_or(ReplicaId(node), |replica| replica.replica_id)
    };
    ReplicaReport {
        shard: descriptor.shard_id,
        replica: id_on(node),
        leads,
        votes: true,
        stopped: false,
        lost: false,
        is_joint: false,
        load: 0,
        problem: None,
        leader: None,
        term: 3,
        last_index: Some(9),
        applied_index: Some(9),
        matched: [1, 2, 3].map(|node| (id_on(node), Some(9))).to_vec(),
        revision: 1,
        anchors: 1,
        bytes: 1,
        descriptor: descriptor.clone(),
        extension: crate::report::ReportExtension::default(),
    }
}

/// Three nodes in three zones, one shard; `up` answer, the first of them leads.
pub(crate) fn poll(up: &[u64]) -> Poll {
    let mut catalog = CatalogState::default();
    let nodes = [1, 2, 3].map(NodeId);
    for node in nodes {
        catalog.absorb(&CatalogChange::Node(NodeRecord {
            node_id: node,
            instance: u128::from(node.0),
            region: "here".to_owned(),
            zone: format!("z{}", node.0),
            peer_address: String::new(),
            client_address: String::new(),
            version: String::new(),
            state: NodeState::Up,
            wish: anchorhold_model::catalog::Wish::Serve,
            maintenance_until: None,
        }));
    }
    let range = KeyRange { start: Key(5), end: None };
    let shard = ShardDescriptor::found(ShardId(1), range, DEFAULT_CLASS, &nodes);
    let own = ShardDescriptor::found(ShardId::CATALOG, KeyRange::EMPTY, DEFAULT_CLASS, &[]);
    catalog.absorb(&CatalogChange::Shard(shard.clone()));
    let has_quorum = 2 <= up.len();
    let reports = up.iter().enumerate().map(|(position, node)| {
        let leads = position == 0 && has_quorum;
        let report = NodeReport {
            node: NodeId(*node),
            started: Timestamp(0),
            disk_bytes: 0,
            disk_bytes_free: 0,
            ballast_bytes: 0,
            disk: 0,
            troubles: Vec::new(),
            clock_offset_ms: Some(0),
            damage: Vec::new(),
            sentences: crate::report::Sentences::default(),
            findings: Vec::new(),
            seen: Seen::default(),
            fsyncs: 0,
            fsync_micros: 0,
            fsync_p99_micros: None,
            replicas: [&own, &shard]
                .map(|one| (one.shard_id, Arc::new(replica(one, *node, leads))))
                .into(),
        };
        (report.node, report)
    });
    Poll {
        catalog: Arc::new(catalog),
        reports: reports.collect(),
        catalog_voters: nodes.into(),
        lost_nodes: BTreeSet::new(),
        disk_reserve_bytes: 0,
    }
}

#[test]
fn three_nodes_that_answer_are_healthy_and_any_zone_may_go() {
    let survey = survey(&[1, 2, 3]);
    assert_eq!(survey.health(), (Health::Healthy, Vec::new()));
    assert!(survey.survives_without("here", "z2"));
    assert_eq!(survey.shards()[0].leader.unwrap().0, NodeId(1));
}

#[test]
fn a_silent_node_degrades_its_shards_and_no_further_zone_may_go() {
    let survey = survey(&[1, 2]);
    let (health, problems) = survey.health();
    assert_eq!(health, Health::Degraded);
    assert!(problems.iter().any(|problem| problem.contains("node n3")), "{problems:?}");
    assert!(survey.is_degraded(&survey.shards()[0]));
    assert!(!survey.survives_without("here", "z2"));
    assert!(survey.survives_without("here", "z3"));
    assert!(!survey.catalog_survives_without("here", "z2"));
}

/// Three nodes at home and a fourth in the region "far", whose learner is `lag` entries behind.
fn with_far_node(kind: ClassKind, lag: Option<u64>) -> Survey {
    let mut found = survey(&[1, 2, 3]);
    let (far, catalog) = (NodeId(4), Arc::make_mut(&mut found.catalog));
    let node = catalog.nodes[&NodeId(1)].clone();
    catalog.nodes.insert(far, NodeRecord { node_id: far, region: "far".to_owned(), ..node });
    catalog.absorb(&CatalogChange::Class(ClassRecord {
        class_id: DEFAULT_CLASS,
        name: "here".to_owned(),
        kind,
        home: Some("here".to_owned()),
        account_next: 0,
        account_end: 0,
    }));
    let mut shard = catalog.shards[&ShardId(1)].clone();
    let learner = Replica { replica_id: ReplicaId(4), node_id: far, role: ReplicaRole::Learner };
    shard.replicas.extend(lag.map(|_| learner));
    catalog.absorb(&CatalogChange::Shard(shard.clone()));
    let copy = lag.map(|lag| ReplicaReport {
        votes: false,
        applied_index: Some(9 - lag),
        ..replica(&shard, 4, false)
    });
    let replicas = copy.into_iter().map(|copy| (ShardId(1), Arc::new(copy))).collect();
    let report = NodeReport { node: far, replicas, ..found.reports[&NodeId(1)].clone() };
    found.reports.insert(far, report);
    found
}

#[test]
fn zones_of_other_regions_are_not_missed() {
    let mut found = with_far_node(ClassKind::Zonal, None);
    Arc::make_mut(&mut found.catalog).nodes.get_mut(&NodeId(3)).unwrap().zone = "z2".to_owned();
    assert_eq!(found.health(), (Health::Healthy, Vec::new()));
}

#[test]
fn a_paired_shard_is_healthy_with_a_learner_and_a_warning_without() {
    let paired = || ClassKind::Paired { pair: "far".to_owned(), witness: None };
    assert_eq!(with_far_node(paired(), Some(8)).health(), (Health::Healthy, Vec::new()));
    let (health, problems) = with_far_node(paired(), None).health();
    assert_eq!((health, problems.len()), (Health::Degraded, 1));
    assert!(problems[0].starts_with("region here: 1 of 1 shards have no copy in far"));
}

#[test]
fn a_spanned_shard_with_three_voters_is_degraded() {
    let regions = ["here", "far", "further"].map(str::to_owned).into();
    let found = with_far_node(ClassKind::Spanned { regions }, None);
    let shard = &found.shards()[0];
    assert!(found.is_degraded(shard) && !found.keeps_quorum_without_region(shard, "here"));
    assert!(found.keeps_quorum_without_region(shard, "far"));
}

/// Changes what each replica says, the catalog's included.
fn change_replicas(survey: &mut Survey, change: impl Fn(NodeId, &mut ReplicaReport)) {
    for (node, report) in &mut survey.reports {
        let replicas = report.replicas.values_mut();
        replicas.for_each(|replica| change(*node, Arc::make_mut(replica)));
    }
}

#[test]
fn a_voter_that_lacks_much_counts_no_more_than_a_silent_one() {
    // All but node 2 have so many entries more than it.
    let ahead_by = |entries: u64| {
        let mut found = survey(&[1, 2, 3]);
        change_replicas(&mut found, |node, replica| {
            let last = Some(9 + entries);
            for (_, matched) in replica.matched.iter_mut().filter(|(id, _)| id.counter() != 2) {
                *matched = last;
            }
            if node != NodeId(2) {
                (replica.last_index, replica.applied_index) = (last, last);
            }
        });
        found
    };
    // As it may follow a busy leader.
    assert_eq!(ahead_by(VOTER_LAG_ENTRIES_MAX).health(), (Health::Healthy, Vec::new()));
    let found = ahead_by(VOTER_LAG_ENTRIES_MAX + 1);
    assert_eq!(found.health().0, Health::Degraded);
    let zones = ["z1", "z2", "z3"];
    assert_eq!(zones.map(|zone| found.survives_without("here", zone)), [false, true, false]);
    let catalog = zones.map(|zone| found.catalog_survives_without("here", zone));
    assert_eq!(catalog, [false, true, false]);
}

#[test]
fn a_leader_that_was_just_elected_and_has_heard_of_nobody_degrades_nothing() {
    let mut found = survey(&[1, 2, 3]);
    change_replicas(&mut found, |_, replica| {
        replica.matched.iter_mut().for_each(|(_, matched)| *matched = None);
    });
    assert_eq!(found.health(), (Health::Healthy, Vec::new()));
    // One that has nothing says so itself.
    change_replicas(&mut found, |node, replica| {
        replica.applied_index = replica.applied_index.filter(|_| node != NodeId(3));
    });
    assert_eq!(found.health().0, Health::Degraded);
}

#[test]
fn a_node_that_should_not_lead_is_named_with_what_to_do() {
    let mut survey = survey(&[1, 2, 3]);
    let full = survey.reports.get_mut(&NodeId(2)).unwrap();
    full.troubles = vec![Trouble::DiskFull];
    full.ballast_bytes = 128 << 20;
    let (health, problems) = survey.health();
    assert_eq!((health, problems.len()), (Health::Degraded, 1));
    assert!(problems[0].contains("128 MiB with `anchorhold node release-ballast n2`"));
    survey.reports.get_mut(&NodeId(2)).unwrap().ballast_bytes = 0;
    assert!(survey.health().1[0].ends_with("no ballast to release: add space"));
}

#[test]
fn a_paused_scheduler_is_named_where_there_is_something_to_mend() {
    let paused = |up: &[u64]| {
        let mut survey = survey(up);
        Arc::make_mut(&mut survey.catalog).scheduler.is_paused = true;
        survey.health()
    };
    assert_eq!(paused(&[1, 2, 3]), (Health::Healthy, Vec::new()));
    let (health, problems) = paused(&[1, 2]);
    assert_eq!(health, Health::Degraded);
    assert!(problems[0].contains("anchorhold scheduler resume"), "{problems:?}");
}

#[test]
fn a_slow_disk_is_named_whoever_has_seen_it() {
    let mut survey = survey(&[1, 2, 3]);
    let leader = survey.reports.get_mut(&NodeId(1)).unwrap();
    leader.seen.slow_disks = [(NodeId(3), 300_000)].into();
    let (health, problems) = survey.health();
    assert_eq!(health, Health::Degraded);
    assert_eq!(
        problems,
        ["node n3: its disk is slow (300 ms per fsync), so it leads nothing; check the disk"]
    );
}

#[test]
fn a_replica_that_lost_its_log_is_named_with_what_it_waits_for() {
    let mut survey = survey(&[1, 2, 3]);
    let report = survey.reports.get_mut(&NodeId(2)).unwrap();
    let replica = report.replicas.get_mut(&ShardId(1)).unwrap();
    Arc::make_mut(replica).problem = Some("it has no vote".to_owned());
    let (health, problems) = survey.health();
    assert_eq!(health, Health::Degraded);
    assert_eq!(problems, ["node n2, replica of shard s1: it has no vote"]);
}

#[test]
fn a_shard_without_a_leader_has_no_quorum_if_it_needs_a_fenced_voter() {
    let mut found = survey(&[1, 2]);
    change_replicas(&mut found, |node, replica| {
        replica.problem = (node == NodeId(2)).then(|| "it has no vote".to_owned());
    });
    assert_eq!(found.availability(&found.shards()[0]), Availability::Led(NodeId(1)));
    change_replicas(&mut found, |_, replica| replica.leads = false);
    assert_eq!(found.availability(&found.shards()[0]), Availability::QuorumLost);
}

#[test]
fn a_lost_quorum_is_named_first_although_the_survivor_calls_itself_the_leader() {
    for leads in [false, true] {
        let mut found = survey(&[2]);
        change_replicas(&mut found, |_, replica| replica.leads = leads);
        let (health, problems) = found.health();
        assert_eq!(health, Health::Unavailable);
        let lost = "quorum lost: the catalog and shard s1 cannot commit writes, because the \
                    voters on n1, n3 are unavailable. Restart";
        assert!(problems[0].starts_with(lost), "{problems:?}");
        assert_eq!(found.availability(&found.catalog_shard()), Availability::QuorumLost);
    }
}

#[test]
fn a_shard_with_a_quorum_and_no_leader_is_electing() {
    let mut found = survey(&[1, 2]);
    change_replicas(&mut found, |_, replica| replica.leads = false);
    assert_eq!(found.availability(&found.shards()[0]), Availability::Electing);
    let (health, problems) = found.health();
    assert_eq!(health, Health::Unavailable);
    assert!(problems[0].starts_with("election in progress: the catalog and shard s1"));
}

#[test]
fn under_replicated_shards_share_a_line_that_names_the_missing_voter() {
    let expected = "the catalog and shard s1 are under-replicated: 2 of 3 voters are ready \
                    (n3 does not answer)";
    assert_eq!(survey(&[1, 2]).health().1[1], expected);
}

#[test]
fn a_warning_about_tls_is_a_notice_and_a_problem_with_it_degrades() {
    let mut found = survey(&[1, 2, 3]);
    let soon = notice(Code::Other, Subject::default(), "soon".to_owned());
    found.reports.get_mut(&NodeId(2)).unwrap().findings.push(soon);
    assert_eq!(found.health(), (Health::Healthy, Vec::new()));
    assert_eq!(found.notices(), ["node n2: soon"]);
    let expired = problem(Code::Other, Subject::default(), "expired".to_owned());
    found.reports.get_mut(&NodeId(3)).unwrap().findings.push(expired);
    assert_eq!(found.health(), (Health::Degraded, vec!["node n3: expired".to_owned()]));
}

#[test]
fn a_drained_node_is_a_notice_and_no_problem() {
    let mut found = survey(&[1, 2, 3]);
    let node = Arc::make_mut(&mut found.catalog).nodes.get_mut(&NodeId(2)).unwrap();
    node.wish = anchorhold_model::catalog::Wish::Drain;
    assert_eq!(found.health(), (Health::Healthy, Vec::new()));
    assert_eq!(found.notices(), ["node n2 is drained; `anchorhold node resume n2` ends that"]);
}

#[test]
fn beside_a_sick_disk_only_its_own_node_may_stop() {
    let at_risk = |found: &Survey| [1, 2, 3].map(|node| found.at_risk_without(NodeId(node)).len());
    // The catalog needs no room.
    for (trouble, shards) in
        [(Trouble::DiskAlmostFull, 1), (Trouble::DiskFull, 1), (Trouble::DiskStalled, 2)]
    {
        let mut found = survey(&[1, 2, 3]);
        found.reports.get_mut(&NodeId(3)).unwrap().troubles = vec![trouble];
        assert_eq!(at_risk(&found), [shards, shards, 0], "{trouble:?}");
        assert_eq!(
            ["z1", "z2", "z3"].map(|zone| found.survives_without("here", zone)),
            [false, false, true]
        );
    }
    let mut found = survey(&[1, 2, 3]);
    found.reports.values_mut().for_each(|report| report.troubles = vec![Trouble::DiskAlmostFull]);
    assert_eq!(at_risk(&found), [0; 3]);
}

#[test]
fn a_paused_scheduler_is_a_notice_in_a_healthy_cluster() {
    let mut found = survey(&[1, 2, 3]);
    Arc::make_mut(&mut found.catalog).scheduler.is_paused = true;
    assert!(found.notices()[0].contains("anchorhold scheduler resume"));
}

/// A node in each of these regions, and the account "maps", whose shard is on the first node alone.
pub(crate) fn with_one_replica(regions: &[&str]) -> Survey {
    let mut found = survey(&[1, 2, 3]);
    let catalog = Arc::make_mut(&mut found.catalog);
    for (index, node) in catalog.nodes.values_mut().enumerate() {
        match regions.get(index) {
            Some(region) => node.region = (*region).to_owned(),
            None => node.state = NodeState::Removed,
        }
    }
    let mut shard = catalog.shards[&ShardId(1)].clone();
    shard.replicas.truncate(1);
    catalog.absorb(&CatalogChange::Account(AccountRecord {
        account: shard.range.start.account(),
        name: "maps".to_owned(),
        class: DEFAULT_CLASS,
        state: AccountState::Active,
        keys: Vec::new(),
        create_time: Timestamp(0),
    }));
    catalog.absorb(&CatalogChange::Shard(shard.clone()));
    for (node, report) in &mut found.reports {
        report.replicas.remove(&ShardId(1));
        if *node == NodeId(1) {
            report.replicas.insert(ShardId(1), Arc::new(replica(&shard, 1, true)));
        }
    }
    found
}

#[test]
fn an_account_on_one_disk_of_several_is_named_with_the_cause() {
    assert_eq!(
        with_one_replica(&["here", "eu", "eu"]).notices(),
        [
            "not replicated: anchors of 1 account (maps) are on a single disk. Replicas stay in their \
          region, and region here has one node: add two with `--region here`"
        ]
    );
    assert!(with_one_replica(&["here", "here"]).notices()[0].contains("add a third"));
    assert!(with_one_replica(&["here"]).notices().is_empty());
}

#[test]
fn a_quorum_is_lost_if_the_voters_that_answer_do_not_reach_each_other() {
    for (up, expected) in
        [(&[1, 2, 3][..], Availability::Led(NodeId(1))), (&[1, 2], Availability::QuorumLost)]
    {
        let mut found = survey(up);
        found.links.cut.insert((NodeId(1), NodeId(2)));
        assert_eq!(found.availability(&found.shards()[0]), expected);
        assert_eq!(found.codes().contains(&Code::QuorumLost), up.len() == 2);
    }
}

#[test]
fn a_view_is_partial_without_a_majority_or_with_an_old_catalog() {
    let is_partial = |found: &Survey| found.codes().contains(&Code::PartialView);
    assert!(is_partial(&survey(&[2])) && !is_partial(&survey(&[1, 2])));

    let mut found = Survey { node: NodeId(3), ..survey(&[1, 2, 3]) };
    found.links.cut.insert((NodeId(1), NodeId(3)));
    assert_eq!(found.codes(), [Code::LinkCut]);
    change_replicas(&mut found, |node, replica| {
        replica.applied_index = Some(if node == NodeId(3) { 8 } else { 9 });
    });
    assert_eq!(found.codes(), [Code::PartialView, Code::LinkCut]);

    let just_joined = Survey { node: NodeId(4), ..survey(&[1, 2, 3]) };
    assert!(is_partial(&just_joined));
}
