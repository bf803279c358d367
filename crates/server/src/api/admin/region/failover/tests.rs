use std::sync::Arc;

use anchorhold_model::catalog::{self, CatalogChange, CatalogCommand, DEFAULT_CLASS, RegionChange};
use anchorhold_model::{Key, ReplicaId, RequestId, ShardId, Stamp};
use anchorhold_placement::failover::{Survivor, SurvivorState};

use super::*;
use crate::protocol::ReplicaSync;
use crate::report::NodeReport;
use crate::scheduler::cluster_status::tests::poll;

const CREATED: Timestamp = Timestamp(1_000);

fn node(number: u64) -> NodeId {
    NodeId::new(1, number)
}

/// Nodes 1 to 3 in north and 4 to 6 in south, paired; an account of north with two shards.
struct Cluster {
    catalog: CatalogState,
    answering: Vec<NodeId>,
    inspection: Inspection,
    times: Vec<(NodeId, Vec<ReplicaSync>)>,
}

impl Cluster {
    fn new() -> Self {
        let mut cluster = Self {
            catalog: CatalogState::default(),
            answering: [4, 5, 6].map(node).to_vec(),
            inspection: Inspection::default(),
            times: Vec::new(),
        };
        cluster.inspection.reports = [4, 5, 6].map(|number| (node(number), Vec::new())).into();
        cluster.run(CatalogCommand::Bootstrap { cluster_id: 1, name: "test".to_owned() });
        (1..=6)
            .for_each(|number| cluster.join(number, if number <= 3 { "north" } else { "south" }));
        let change = RegionChange::Pair { pair: "south".to_owned() };
        cluster.run(CatalogCommand::SetRegion { region: "north".to_owned(), change });
        cluster.run(CatalogCommand::CreateAccount {
            request_id: RequestId(1),
            name: "app".to_owned(),
            class: DEFAULT_CLASS,
            number: None,
            keys: Vec::new(),
            cuts: vec![Key(100)],
            placements: vec![[1, 2, 3].map(node).to_vec(); 2],
        });
        cluster
    }

    fn run(&mut self, command: CatalogCommand) {
        let (_, changes) = catalog::apply(&self.catalog, Stamp { time: CREATED }, &command);
        assert!(!changes.is_empty(), "{command:?}");
        changes.iter().for_each(|change| self.catalog.absorb(change));
    }

    fn join(&mut self, instance: u128, region: &str) {
        self.run(CatalogCommand::RegisterNode {
            instance,
            region: region.to_owned(),
            zone: format!("z{instance}"),
            peer_address: format!("peer:{instance}"),
            client_address: format!("client:{instance}"),
            version: String::new(),
        });
    }

    fn shard(&self, counter: u64) -> ShardDescriptor {
        self.catalog.shards[&ShardId::new(1, counter)].clone()
    }

    /// Puts a learner on a node, with its last sync time if it reports one.
    fn copy(&mut self, descriptor: ShardDescriptor, number: u64, time: Option<u64>) {
        let (shard, range) = (descriptor.shard_id, descriptor.range);
        let sync = time.map(|time| ReplicaSync { shard, range, time: Timestamp(time) });
        self.times.push((node(number), sync.into_iter().collect()));
        let members = descriptor.replicas.iter().map(|one| (one.replica_id, one.node_id));
        let survivor = Survivor {
            node_id: node(number),
            replica_id: ReplicaId::new(1, 16 + number),
            last: (2, 9),
            members: members.collect(),
            voter_sets: vec![descriptor.voters().map(|voter| voter.replica_id).collect()],
            state: SurvivorState::Following,
            descriptor,
        };
        self.inspection.reports.get_mut(&node(number)).unwrap().push(survivor);
    }

    fn fail_over(&mut self, time: u64) {
        let (region, last_sync_time) = ("north".to_owned(), Timestamp(time));
        let failover = Failover { epoch: 2, region, without: [].into(), last_sync_time };
        self.inspection.failovers.insert(2, failover.clone());
        self.run(CatalogCommand::FailOver { failover });
    }

    fn set_voters(&mut self, counter: u64, voters: &[NodeId]) {
        let old = self.shard(counter);
        let new = ShardDescriptor::found(old.shard_id, old.range, old.class, voters);
        self.catalog.absorb(&CatalogChange::Shard(new));
    }

    fn plan(&self, without: &[u64]) -> Result<Plan, Failure> {
        // Every node that answers says that it leads the catalog, and has no other replica.
        let mut report = poll(&[1, 2]).reports.remove(&NodeId(1)).unwrap();
        report.replicas.retain(|shard, _| *shard == ShardId::CATALOG);
        let reports =
            self.answering.iter().map(|&node| (node, NodeReport { node, ..report.clone() }));
        let found = Found {
            catalog: &self.catalog,
            pair: "south",
            survey: Poll {
                catalog: Arc::new(self.catalog.clone()),
                reports: reports.collect(),
                catalog_voters: Default::default(),
                ..poll(&[])
            },
            inspection: self.inspection.clone(),
            copies: Copies::new(self.times.clone(), &self.catalog, 0),
        };
        let request = wire::FailOverRegionRequest {
            region: "north".to_owned(),
            without_node_ids: without.iter().map(|number| node(*number).0).collect(),
            ..Default::default()
        };
        found.plan(&request, Timestamp(1_000_000))
    }

    /// The epoch and the time of the planned failover, which is that of the one account.
    fn promise(&self, without: &[u64]) -> (u16, Timestamp) {
        let Plan { failover, response } = self.plan(without).unwrap();
        let times: Vec<_> = response.accounts.iter().map(|row| row.last_sync_time).collect();
        assert_eq!(times, [Some(time_to_wire(failover.last_sync_time))]);
        (failover.epoch, failover.last_sync_time)
    }
}

#[test]
fn the_promise_is_the_best_copy_of_the_worst_shard() {
    let mut cluster = Cluster::new();
    cluster.copy(cluster.shard(1), 4, Some(5_000));
    cluster.copy(cluster.shard(1), 5, Some(7_000));
    cluster.copy(cluster.shard(2), 4, Some(9_000));
    assert_eq!(cluster.promise(&[]), (2, Timestamp(7_000)));
}

#[test]
fn keys_without_a_copy_move_the_recorded_time_before_their_first_write() {
    let mut cluster = Cluster::new();
    cluster.copy(cluster.shard(1), 4, Some(9_000));
    let Plan { failover, response } = cluster.plan(&[]).unwrap();
    assert_eq!((response.ranges_missing, failover.last_sync_time), (1, CREATED));
}

#[test]
fn a_survivor_that_reports_no_time_promises_nothing() {
    let mut cluster = Cluster::new();
    cluster.copy(cluster.shard(1), 4, Some(9_000));
    cluster.copy(cluster.shard(2), 4, None);
    assert_eq!(cluster.promise(&[]), (2, CREATED));
}

#[test]
fn a_repeated_failover_keeps_its_time_unless_a_node_with_the_best_copy_is_given_up() {
    let mut cluster = Cluster::new();
    cluster.fail_over(9_000);
    let mut forced = cluster.shard(1);
    forced.epoch.incarnation = 2;
    cluster.copy(forced, 4, Some(20_000));
    cluster.copy(cluster.shard(2), 4, Some(3_000));
    assert_eq!(cluster.promise(&[]), (2, Timestamp(9_000)));
    assert!(cluster.plan(&[5]).is_err(), "it answers");
    cluster.answering.retain(|one| *one != node(5));
    cluster.inspection.reports.remove(&node(5));
    cluster.inspection.silent.insert(node(5), "no answer".to_owned());
    assert!(cluster.plan(&[]).is_err_and(|failure| failure.message.contains("--without n5")));
    assert_eq!(cluster.promise(&[5]), (3, Timestamp(3_000)));
}

#[test]
fn after_new_nodes_have_joined_only_an_unfinished_failover_is_repeated() {
    let mut cluster = Cluster::new();
    cluster.fail_over(9_000);
    cluster.join(7, "north");
    let newcomer = NodeId::new(2, 7);
    cluster.answering.push(newcomer);
    let epoch = |cluster: &Cluster| cluster.plan(&[]).map(|plan| plan.failover.epoch);
    assert_eq!(epoch(&cluster), Ok(2));
    (1..=2).for_each(|counter| cluster.set_voters(counter, &[node(4)]));
    assert!(epoch(&cluster).is_err_and(|failure| failure.message.contains("north answers")));
    // A shard with a voter on the new node has no leader: north is lost again.
    cluster.set_voters(1, &[newcomer]);
    assert_eq!(epoch(&cluster), Ok(3));
}
