use anchorhold_model::catalog::{
    AccountRecord, AccountState, CatalogChange, ClassKind, ClassRecord, NodeRecord, Wish,
};
use anchorhold_model::{AccountNumber, Key, Timestamp};
use proptest::prelude::*;

use super::*;

const CLASS: ClassId = ClassId(1);
const ACCOUNT: AccountNumber = AccountNumber(1);
const SOUTH: [u64; 3] = [4, 5, 6];

pub(super) fn node(number: u64) -> NodeId {
    NodeId::new(1, number)
}

fn ids(numbers: &[u64]) -> BTreeSet<ReplicaId> {
    numbers.iter().map(|number| ReplicaId::new(1, *number)).collect()
}

/// Nodes 1 to 3 in north, 4 to 6 in south, 7 to 9 in east; one account of north, paired with south.
pub(super) fn catalog() -> CatalogState {
    let mut catalog = CatalogState::default();
    let regions = ["north", "south", "east"].into_iter().flat_map(|name| [name; 3]);
    for (number, region) in (1..).zip(regions) {
        catalog.absorb(&CatalogChange::Node(NodeRecord {
            node_id: node(number),
            instance: number.into(),
            region: region.to_owned(),
            zone: "a".to_owned(),
            peer_address: String::new(),
            client_address: String::new(),
            version: String::new(),
            state: NodeState::Up,
            wish: Wish::Serve,
            maintenance_until: None,
        }));
    }
    catalog.absorb(&CatalogChange::Class(ClassRecord {
        class_id: CLASS,
        name: "north".to_owned(),
        kind: ClassKind::Paired { pair: "south".to_owned(), witness: None },
        home: Some("north".to_owned()),
        account_next: 0,
        account_end: 0,
    }));
    catalog.absorb(&CatalogChange::Account(AccountRecord {
        account: ACCOUNT,
        name: "app".to_owned(),
        class: CLASS,
        state: AccountState::Active,
        keys: Vec::new(),
        create_time: Timestamp(0),
    }));
    catalog
}

fn failover() -> Failover {
    let (region, without) = ("north".to_owned(), BTreeSet::new());
    Failover { epoch: 2, region, without, last_sync_time: Timestamp(0) }
}

pub(super) fn whole() -> ShardDescriptor {
    let range = KeyRange::of_account(ACCOUNT);
    ShardDescriptor::found(ShardId::new(1, 1), range, CLASS, &[1, 2, 3].map(node))
}

pub(super) fn key(offset: u128) -> Key {
    Key(Key::account_start(ACCOUNT).0 + offset)
}

/// A learner on a node of south; each node's replica has the node's number.
fn learner(number: u64, descriptor: &ShardDescriptor, last: LogId) -> Survivor {
    Survivor {
        node_id: node(number),
        replica_id: ReplicaId::new(1, number),
        descriptor: descriptor.clone(),
        last,
        members: (1..=6).map(|number| (ReplicaId::new(1, number), node(number))).collect(),
        voter_sets: vec![ids(&[1, 2, 3])],
        state: SurvivorState::Following,
    }
}

fn with_view<T>(survivors: &[Survivor], decide: impl FnOnce(FailoverView<'_>) -> T) -> T {
    let on = |number| survivors.iter().filter(move |one| one.node_id == node(number)).cloned();
    let reports = SOUTH.map(|number| (node(number), on(number).collect())).into();
    decide(FailoverView { catalog: &catalog(), failover: &failover(), reports: &reports })
}

fn plan(survivors: &[Survivor]) -> ShardsPlan {
    with_view(survivors, |view| view.plan_shards())
}

fn only_action(survivors: &[Survivor]) -> Action {
    let mut owners = plan(survivors).owners;
    assert_eq!(owners.len(), 1, "{owners:?}");
    owners.remove(0).1
}

#[track_caller]
fn forced(action: Action) -> Force {
    let Action::Force(force) = action else { panic!("not forced: {action:?}") };
    force
}

fn learners(lasts: [LogId; 3]) -> Vec<Survivor> {
    SOUTH.into_iter().zip(lasts).map(|(number, last)| learner(number, &whole(), last)).collect()
}

#[test]
fn the_greatest_term_wins_and_then_the_longest_log() {
    let force = forced(only_action(&learners([(2, 90), (3, 41), (3, 40)])));
    assert_eq!((force.node_id, force.last), (node(5), (3, 41)));
    assert_eq!(force.voters, ids(&SOUTH));
    assert_eq!(force.members.into_keys().collect::<BTreeSet<_>>(), ids(&SOUTH));
}

#[test]
fn a_member_without_a_whole_log_becomes_a_learner() {
    let mut survivors = learners([(2, 9), (2, 8), (2, 7)]);
    survivors[1].state = SurvivorState::CatchingUp;
    survivors.pop();
    let force = forced(only_action(&survivors));
    assert_eq!((force.voters, force.members.len()), (ids(&[4]), 3));
}

#[test]
fn a_replica_that_has_its_snapshot_and_is_no_member_yet_can_take_over() {
    let mut seeded = learner(4, &whole(), (2, 9));
    seeded.members.retain(|id, _| id.counter() <= 3);
    let force = forced(only_action(&[seeded]));
    assert_eq!((force.voters, force.members.len()), (ids(&[4]), 1));
}

#[test]
fn nothing_is_forced_while_a_replica_is_being_opened_or_after_the_new_incarnation_began() {
    let mut survivors = learners([(2, 9), (2, 8), (0, 0)]);
    survivors[2].state = SurvivorState::Opening;
    assert_eq!(only_action(&survivors), Action::Wait);
    let mut survivors = learners([(2, 9); 3]);
    survivors[2].descriptor.epoch.incarnation = 2;
    assert_eq!(only_action(&survivors), Action::Wait);
}

#[test]
fn a_switchover_that_was_under_way_is_forced_only_if_nobody_can_be_elected() {
    let (south, joint) = (vec![ids(&SOUTH)], vec![ids(&SOUTH), ids(&[1, 2, 3, 4, 5, 6])]);
    let mut survivors = learners([(2, 9), (2, 8), (2, 8)]);
    survivors.iter_mut().for_each(|one| one.voter_sets.clone_from(&south));
    survivors[0].voter_sets.clone_from(&joint);
    // It leads and cannot commit; the other two have not seen the joint change and elect one of them.
    survivors[0].state = SurvivorState::Leading;
    assert_eq!(only_action(&survivors), Action::Wait);
    (survivors[1].last, survivors[1].voter_sets) = ((2, 9), joint);
    assert_eq!(forced(only_action(&survivors)).last, (2, 9));
    survivors[0].voter_sets = south;
    assert_eq!(only_action(&survivors), Action::Serving);
}

#[test]
fn the_catalog_gets_one_voter_unless_it_has_a_quorum_outside_the_lost_region() {
    let descriptor = ShardDescriptor { shard_id: ShardId::CATALOG, ..whole() };
    let mut survivors = [learner(4, &descriptor, (2, 8)), learner(5, &descriptor, (2, 9))];
    let force = forced(with_view(&survivors, |view| view.plan_catalog()));
    assert_eq!((force.node_id, force.voters, force.members.len()), (node(5), ids(&[5]), 3));
    for survivor in &mut survivors {
        survivor.members.extend([7, 8].map(|number| (ReplicaId::new(1, number), node(number))));
        survivor.voter_sets = vec![ids(&[1, 7, 8])];
    }
    assert_eq!(with_view(&survivors, |view| view.plan_catalog()), Action::Wait);
}

#[test]
fn keys_without_a_survivor_are_missing() {
    let (left, right) = whole().split(key(10), ShardId::new(1, 2));
    let (middle, right) = right.split(key(20), ShardId::new(1, 3));
    assert_eq!(plan(&[]).missing, [whole().range]);
    assert_eq!(plan(&[learner(4, &middle, (6, 9))]).missing, [left.range, right.range]);
    let ends = [learner(4, &left, (2, 9)), learner(5, &right, (6, 9))];
    assert_eq!(plan(&ends).missing, [middle.range]);
}

#[test]
fn equal_logs_spread_the_first_leaders() {
    let leaders = (1..=3).map(|counter| {
        let shard = ShardDescriptor { shard_id: ShardId::new(1, counter), ..whole() };
        forced(only_action(&SOUTH.map(|number| learner(number, &shard, (2, 9))))).node_id
    });
    assert_eq!(leaders.collect::<BTreeSet<_>>(), SOUTH.map(node).into());
}

/// A shard's descriptors in the lost region: as it was created, and after each of its splits.
struct History {
    versions: Vec<ShardDescriptor>,
    /// The child of each split, as its position among all histories.
    children: Vec<usize>,
}

fn histories(splits: &[(prop::sample::Index, u128)]) -> Vec<History> {
    let mut all = vec![History { versions: vec![whole()], children: Vec::new() }];
    for (which, offset) in splits {
        let (count, at) = (all.len(), key(*offset));
        let parent = &mut all[which.index(count)];
        let now = parent.versions.last().unwrap();
        if now.range.contains(at) && now.range.start < at {
            let (left, child) = now.split(at, ShardId::new(1, count as u64 + 1));
            parent.versions.push(left);
            parent.children.push(count);
            all.push(History { versions: vec![child], children: Vec::new() });
        }
    }
    all
}

proptest! {
    /// Each node has a random prefix of each shard's log, of which it has applied a random part.
    /// It has a child once it has applied the split, or by a snapshot.
    #[test]
    fn every_key_gets_one_owner_and_no_forced_shard_is_dropped(
        splits in prop::collection::vec((any::<prop::sample::Index>(), 1_u128..64), 0..24),
        prefixes in prop::collection::vec((0_usize..4, 0_usize..4, any::<bool>()), 75),
    ) {
        let all = histories(&splits);
        // By shard and node: splits in the log, and splits applied.
        let mut held: BTreeMap<(usize, u64), (usize, usize)> = BTreeMap::new();
        let mut prefixes = prefixes.into_iter();
        for (shard, history) in all.iter().enumerate() {
            for number in SOUTH {
                let (logged, applied, is_seeded) = prefixes.next().unwrap();
                let is_born = all.iter().enumerate().any(|(parent, other)| {
                    let applied = held.get(&(parent, number)).map_or(0, |held| held.1);
                    other.children[..applied].contains(&shard)
                });
                if shard == 0 || is_born || is_seeded {
                    let logged = logged.min(history.children.len());
                    held.insert((shard, number), (logged, applied.min(logged)));
                }
            }
        }
        let mut done: BTreeSet<usize> = BTreeSet::new();
        let owners = loop {
            let survivors = held.iter().map(|((shard, number), (logged, applied))| {
                let found = learner(*number, &all[*shard].versions[*applied], (2, *logged as u64));
                if !done.contains(shard) {
                    return found;
                }
                Survivor { voter_sets: vec![ids(&[*number])], state: SurvivorState::Leading, ..found }
            });
            let ShardsPlan { owners, missing } = plan(&survivors.collect::<Vec<_>>());
            prop_assert_eq!(missing, []);
            if owners.iter().all(|(_, action)| *action == Action::Serving) {
                break owners;
            }
            for (_, action) in owners.into_iter().filter(|(_, action)| *action != Action::Serving) {
                let force = forced(action);
                let shard = usize::try_from(force.shard_id.counter()).unwrap() - 1;
                let longest = held.range((shard, 0)..(shard + 1, 0)).map(|(_, held)| held.0).max();
                let longest = longest.unwrap();
                prop_assert_eq!(force.last, (2, longest as u64));
                for voter in force.voters.iter().map(|voter| voter.counter()) {
                    held.insert((shard, voter), (longest, longest));
                    for child in &all[shard].children[..longest] {
                        held.entry((*child, voter)).or_default();
                    }
                }
                prop_assert!(done.insert(shard), "forced twice");
            }
        };
        let mut next = Some(whole().range.start);
        for (owner, _) in &owners {
            prop_assert_eq!(Some(owner.range.start), next);
            next = owner.range.end;
        }
        prop_assert_eq!(next, whole().range.end);
        prop_assert_eq!(owners.len(), done.len());
    }
}
