use anchorhold_model::catalog::{CatalogChange, ClassKind};
use anchorhold_model::{AccountNumber, ClassId, Replica, ReplicaId, ReplicaRole, ShardId};

use super::*;
use crate::failover::Action;
use crate::failover::tests::{catalog, node};

const PARENT: u64 = 1;
const CHILD: u64 = 2;

fn keys(start: u128, end: u128) -> KeyRange {
    let first = KeyRange::of_account(AccountNumber(1)).start.0;
    KeyRange { start: Key(first + start), end: Some(Key(first + end)) }
}

fn shard(id: u64, range: KeyRange, version: u32) -> ShardDescriptor {
    let mut shard = ShardDescriptor::found(ShardId(id), range, ClassId(1), &[node(1)]);
    shard.epoch.version = version;
    shard
}

fn live(on: u64, descriptor: ShardDescriptor, revision: u64) -> RangeCopy {
    RangeCopy { node_id: node(on), descriptor, revision, shard_time: Timestamp(0), is_stale: false }
}

/// What the parent had of a range before its split at 50.
fn stale(on: u64, range: KeyRange, revision: u64) -> RangeCopy {
    RangeCopy { is_stale: true, ..live(on, shard(PARENT, range, 1), revision) }
}

fn child(on: u64, range: KeyRange) -> RangeCopy {
    live(on, shard(CHILD, range, 2), 30)
}

/// The catalog after that split, with the child's learners on these nodes.
fn split(learners: &[u64]) -> CatalogState {
    let (mut catalog, mut child) = (catalog(), shard(CHILD, keys(50, 100), 2));
    child.replicas.extend(learners.iter().map(|on| Replica {
        replica_id: ReplicaId::new(1, *on),
        node_id: node(*on),
        role: ReplicaRole::Learner,
    }));
    catalog.absorb(&CatalogChange::Shard(shard(PARENT, keys(0, 50), 2)));
    catalog.absorb(&CatalogChange::Shard(child));
    catalog
}

fn is_obsolete(catalog: &CatalogState, others: &[RangeCopy]) -> bool {
    stale(4, keys(50, 100), 10).is_obsolete(catalog, "south", others, false)
}

fn plan() -> ShardsPlan {
    let owners = vec![(shard(PARENT, keys(0, 50), 2), Action::Serving)];
    ShardsPlan { owners, missing: vec![keys(50, 100)] }
}

#[test]
fn each_key_of_a_gap_gets_its_newest_copy_and_the_rest_stays_missing() {
    let (old, newer) = (stale(4, keys(50, 90), 10), stale(5, keys(60, 70), 11));
    let of_child = RangeCopy { is_stale: true, ..child(6, keys(80, 90)) };
    let older = stale(6, keys(50, 55), 9);
    let mut plan = plan();
    let copied = plan.take_copied(&[old.clone(), newer.clone(), of_child.clone(), older]);
    let expected = [(50, 60, &old), (60, 70, &newer), (70, 80, &old), (80, 90, &of_child)];
    assert_eq!(copied, expected.map(|(start, end, copy)| (keys(start, end), copy.clone())));
    assert_eq!(plan.missing, [keys(90, 100)]);
}

#[test]
fn an_owners_replica_that_has_yet_to_shrink_counts_only_if_it_is_newer() {
    let file = stale(4, keys(50, 100), 10);
    let chosen = |id: u64, revision: u64| {
        let lagging = live(5, shard(id, keys(0, 100), 1), revision);
        plan().take_copied(&[file.clone(), lagging])[0].1.node_id
    };
    assert_eq!([chosen(PARENT, 11), chosen(PARENT, 10), chosen(7, 11)], [5, 4, 4].map(node));
}

#[test]
fn a_copy_stays_until_its_node_or_two_others_have_all_its_keys() {
    let (catalog, all) = (split(&[4, 5, 6]), keys(50, 100));
    assert!(!is_obsolete(&catalog, &[]));
    assert!(is_obsolete(&catalog, &[child(4, all)]));
    assert!(!is_obsolete(&catalog, &[child(4, keys(50, 99))]));
    assert!(!is_obsolete(&catalog, &[child(5, all)]));
    assert!(is_obsolete(
        &catalog,
        &[child(5, all), child(6, keys(50, 70)), child(4, keys(70, 100))]
    ));
    // A pair may be set to one learner.
    assert!(is_obsolete(&split(&[5]), &[child(5, all)]));
    assert!(!is_obsolete(&split(&[]), &[]));
}

#[test]
fn a_replica_from_before_the_split_replaces_no_copy() {
    let unsplit = [4, 5, 6].map(|on| live(on, shard(PARENT, keys(0, 100), 1), 20));
    assert!(!is_obsolete(&split(&[4, 5, 6]), &unsplit));
}

#[test]
fn a_new_layout_or_a_failover_replaces_a_copy_although_its_version_is_lower() {
    let first = shard(9, keys(0, 100), 1);
    let laid_out = ShardDescriptor { founded_at: 40, ..first.clone() };
    let mut failed_over = first;
    failed_over.epoch.incarnation = 2;
    for later in [laid_out, failed_over] {
        assert!(is_obsolete(&split(&[4]), &[live(4, later, 0)]));
    }
}

#[test]
fn of_nodes_that_lack_space_the_one_with_the_newest_copy_keeps_it() {
    let copies =
        [(4, 10), (5, 12), (6, 12)].map(|(on, revision)| stale(on, keys(50, 100), revision));
    let goes = |copy: &RangeCopy| copy.is_obsolete(&split(&[4, 5, 6]), "south", &copies, true);
    assert_eq!(copies.each_ref().map(goes), [true, true, false]);
    assert!(!is_obsolete(&split(&[4, 5, 6]), &copies));
}

#[test]
fn a_copy_goes_with_its_pair_but_not_while_the_catalog_is_replayed() {
    let unpaired = |mut catalog: CatalogState| {
        catalog.classes.values_mut().for_each(|class| class.kind = ClassKind::Zonal);
        catalog
    };
    assert!(is_obsolete(&unpaired(split(&[])), &[]));
    assert!(!is_obsolete(&unpaired(catalog()), &[]));
    assert!(!is_obsolete(&CatalogState::default(), &[]));
}

#[test]
fn a_copy_goes_when_its_node_has_left() {
    let mut catalog = split(&[5, 6]);
    catalog.nodes.get_mut(&node(4)).unwrap().state = NodeState::Removed;
    assert!(is_obsolete(&catalog, &[]));
}
