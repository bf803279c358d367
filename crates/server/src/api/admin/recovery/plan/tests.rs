use anchorhold_model::catalog::{self, CatalogCommand, DEFAULT_CLASS, RegionChange};
use anchorhold_model::{Key, RequestId, Stamp};
use anchorhold_placement::failover::recovery::{MergeProgress, NodeDetails};
use anchorhold_placement::failover::{Survivor, SurvivorState};

use super::*;
use crate::protocol::ReplicaSync;

const CREATED: Timestamp = Timestamp(1_000);
const SYNCED: Timestamp = Timestamp(5_000);

fn node(number: u64) -> NodeId {
    NodeId::new(1, number)
}

fn run(state: &mut CatalogState, command: &CatalogCommand) {
    let (_, changes) = catalog::apply(state, Stamp { time: CREATED }, command);
    assert!(!changes.is_empty(), "{command:?}");
    changes.iter().for_each(|change| state.absorb(change));
}

/// Nodes 1 to 3 in north and 4 to 6 in south. Shards on 1, 2, 3, on 2, 3, 4 and on 4, 5, 6; the
/// catalog's voters are 1, 4 and 5.
fn cluster() -> CatalogState {
    let mut state = CatalogState::default();
    run(&mut state, &CatalogCommand::Bootstrap { cluster_id: 1, name: "test".to_owned() });
    for instance in 1..=6 {
        let register = CatalogCommand::RegisterNode {
            instance,
            region: if instance <= 3 { "north" } else { "south" }.to_owned(),
            zone: format!("z{instance}"),
            peer_address: format!("peer:{instance}"),
            client_address: format!("client:{instance}"),
            version: String::new(),
        };
        run(&mut state, &register);
    }
    let create = CatalogCommand::CreateAccount {
        request_id: RequestId(1),
        name: "app".to_owned(),
        class: DEFAULT_CLASS,
        number: None,
        keys: Vec::new(),
        cuts: vec![Key(100), Key(200)],
        placements: [[1, 2, 3], [2, 3, 4], [4, 5, 6]].map(|it| it.map(node).to_vec()).to_vec(),
    };
    run(&mut state, &create);
    state
}

fn found<'a>(catalog: &'a CatalogState, up: &[u64]) -> Found<'a> {
    let voters = [1, 4, 5].map(node);
    let own = ShardDescriptor::found(ShardId::CATALOG, KeyRange::EMPTY, DEFAULT_CLASS, &voters);
    let (mut survey, mut times) = (RecoverySurvey::default(), Vec::new());
    for node_id in up.iter().copied().map(node) {
        let (mut survivors, mut details) = (Vec::new(), NodeDetails::default());
        for shard in catalog.shards.values().chain([&own]) {
            let Some(replica) = shard.replica_on(node_id) else { continue };
            survivors.push(Survivor {
                node_id,
                replica_id: replica.replica_id,
                descriptor: shard.clone(),
                last: (2, 9),
                members: shard.replicas.iter().map(|one| (one.replica_id, one.node_id)).collect(),
                voter_sets: vec![shard.voters().map(|voter| voter.replica_id).collect()],
                state: SurvivorState::Following,
            });
            details.replicas.insert(shard.shard_id, MergeProgress::default());
            let sync = ReplicaSync { shard: shard.shard_id, range: shard.range, time: SYNCED };
            times.push((node_id, vec![sync]));
        }
        survey.inspection.reports.insert(node_id, survivors);
        survey.details.insert(node_id, details);
    }
    Found { catalog, survey, copies: Copies::new(times, catalog, 0) }
}

fn plan(found: Found<'_>, lost: &[u64]) -> Result<Plan, String> {
    let lost = lost.iter().copied().map(node).collect();
    found.plan(&lost, Timestamp(9_000)).map_err(|failure| failure.message)
}

#[test]
fn each_shard_without_a_quorum_has_a_row_and_the_record_has_the_earliest_time() {
    let catalog = cluster();
    let mut found = found(&catalog, &[4, 5, 6]);
    let first = catalog.shards[&ShardId::new(1, 1)].clone();
    found.survey.details.get_mut(&node(6)).unwrap().unusable.push(first.clone());
    let Plan { record, missing, response } = plan(found, &[1, 2, 3]).unwrap();
    let row = |it: &wire::RecoveredShard| {
        (it.action(), it.last_sync_time, it.unusable_replica_node_ids.clone())
    };
    let expected = [
        (wire::RecoveryAction::Missing, None, vec![node(6).0]),
        (wire::RecoveryAction::Force, Some(time_to_wire(SYNCED)), Vec::new()),
    ];
    assert_eq!(response.shards.iter().map(row).collect::<Vec<_>>(), expected);
    assert_eq!((missing, response.catalog_last_sync_time), (vec![first.range], None));
    assert_eq!((record.epoch, record.last_sync_time), (2, CREATED));
    let is_named = |node_id| record.names(node_id, "north");
    assert!([1, 7, 99].map(node).into_iter().all(is_named), "lost, or joined unseen");
    assert!(!is_named(node(6)) && !is_named(NodeId::new(2, 7)));
}

#[test]
fn bad_input_is_refused_with_the_reason() {
    let mut catalog = cluster();
    let refusal = |catalog: &CatalogState, up, lost| plan(found(catalog, up), lost).unwrap_err();
    assert!(refusal(&catalog, &[4, 5, 6], &[1, 2, 3, 9]).starts_with("there is no node n9"));
    assert!(refusal(&catalog, &[4, 5, 6], &[1, 2]).ends_with("--lost n1,n2,n3"));
    assert!(refusal(&catalog, &[2, 3, 4, 5, 6], &[1]).contains("have a quorum"));
    let change = RegionChange::Pair { pair: "south".to_owned() };
    run(&mut catalog, &CatalogCommand::SetRegion { region: "north".to_owned(), change });
    assert!(refusal(&catalog, &[4, 5, 6], &[1, 2, 3]).contains("region failover north"));
}

#[test]
fn a_rerun_reuses_the_record_and_a_further_node_begins_a_new_epoch() {
    let catalog = cluster();
    let first = plan(found(&catalog, &[1, 4, 5, 6]), &[2, 3]).unwrap().record;
    let again = |up, lost| {
        let mut found = found(&catalog, up);
        found.survey.inspection.failovers.insert(2, first.clone());
        plan(found, lost).unwrap()
    };
    let same = again(&[1, 4, 5, 6], &[2, 3]);
    assert!(same.record == first && same.response.lost_client_addresses.is_empty());
    let further = again(&[1, 4, 5], &[6]);
    assert_eq!(further.record.epoch, 3);
    assert_eq!(further.response.removed_node_ids, [2, 3, 6].map(|number| node(number).0));
}

#[test]
fn a_shard_that_an_interrupted_recovery_has_forced_keeps_its_time_when_a_node_is_added() {
    let mut catalog = cluster();
    let mut first = plan(found(&catalog, &[1, 4, 5, 6]), &[2, 3]).unwrap().record;
    first.last_sync_time = Timestamp(3_000);
    let forced = ShardId::new(1, 2);
    std::sync::Arc::make_mut(&mut catalog.shards).get_mut(&forced).unwrap().epoch.incarnation = 2;
    let mut found = found(&catalog, &[1, 4, 5]);
    found.survey.inspection.failovers.insert(2, first);
    let Plan { record, response, .. } = plan(found, &[2, 3, 6]).unwrap();
    let row = response.shards.iter().find(|row| row.shard_id == forced.0).unwrap();
    assert_eq!(row.last_sync_time, Some(time_to_wire(Timestamp(3_000))));
    assert_eq!((record.epoch, record.last_sync_time), (3, Timestamp(3_000)));
}
