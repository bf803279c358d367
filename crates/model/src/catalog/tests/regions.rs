//! Regions' classes, and failovers.

use std::collections::BTreeSet;

use super::*;

/// Nodes 1 to 3 in north, and one each in south (4), east (5) and west (6).
fn four_regions() -> CatalogState {
    let mut state = three_zones();
    for (instance, region) in [(14, "south"), (15, "east"), (16, "west")] {
        join(&mut state, instance, region);
    }
    state
}

fn join(state: &mut CatalogState, instance: u128, region: &str) -> NodeId {
    let mut command = register(instance, "a");
    if let CatalogCommand::RegisterNode { region: named, .. } = &mut command {
        region.clone_into(named);
    }
    let CatalogOutcome::NodeRegistered { node_id } = run(state, command) else { panic!() };
    node_id
}

fn pair(pair: &str) -> RegionChange {
    RegionChange::Pair { pair: pair.to_owned() }
}

fn span(others: &[&str]) -> RegionChange {
    RegionChange::Span { others: others.iter().map(|other| (*other).to_owned()).collect() }
}

fn switch_to(to: &str) -> RegionChange {
    RegionChange::SwitchOver { to: to.to_owned() }
}

/// Makes a change, and checks that to repeat it changes nothing.
#[track_caller]
fn set(state: &mut CatalogState, region: &str, change: RegionChange) -> ClassId {
    let command = CatalogCommand::SetRegion { region: region.to_owned(), change };
    let outcome = run(state, command.clone());
    let CatalogOutcome::RegionSet { class } = outcome else { panic!("{outcome:?}") };
    let before = state.clone();
    assert_eq!(run(state, command), outcome);
    assert_eq!(*state, before);
    let rows = state.rows().map(|(key, value)| (key, value.unwrap()));
    assert_eq!(CatalogState::from_rows(rows).unwrap(), *state);
    class
}

/// Why a command is refused, which changes nothing.
#[track_caller]
fn refused(state: &CatalogState, command: CatalogCommand) -> CatalogRejection {
    let mut after = state.clone();
    let rejection = rejection(run(&mut after, command));
    assert_eq!(after, *state);
    rejection
}

fn classes(state: &CatalogState) -> String {
    let lines = state.classes.values().map(|class| {
        let home = class.home.as_deref().unwrap();
        format!("{} {} home={home} {:?}\n", class.class_id, class.name, class.kind)
    });
    lines.collect()
}

/// The regions that serve a region's accounts and keep their copy.
fn sides<'a>(state: &'a CatalogState, region: &str) -> (&'a str, &'a str) {
    let class = state.class_of_region(region).unwrap();
    (class.home.as_deref().unwrap(), class.copy_region().unwrap())
}

fn fail_over(epoch: u16, region: &str, without: &[NodeId]) -> CatalogCommand {
    let (region, without) = (region.to_owned(), without.iter().copied().collect());
    let failover = Failover { epoch, region, without, last_sync_time: Timestamp(1) };
    CatalogCommand::FailOver { failover }
}

fn removed(state: &CatalogState) -> BTreeSet<NodeId> {
    let nodes = state.nodes.values().filter(|node| node.state == NodeState::Removed);
    nodes.map(|node| node.node_id).collect()
}

#[test]
fn each_change_gives_its_region_a_class() {
    let mut state = four_regions();
    assert_eq!(set(&mut state, "west", RegionChange::CreateClass), ClassId(2));
    assert_eq!(set(&mut state, "west", RegionChange::Pin), ClassId(2));
    assert_eq!(set(&mut state, "north", pair("south")), DEFAULT_CLASS);
    assert_eq!(set(&mut state, "east", span(&["north", "south"])), ClassId(4));
    assert_eq!(set(&mut state, "west", RegionChange::CreateClass), ClassId(2));
    expect![[r#"
        c1 north home=north Paired { pair: "south", witness: None }
        c2 west home=west Pinned { residency: {"west"} }
        c3 south home=south Paired { pair: "north", witness: None }
        c4 east home=east Spanned { regions: {"east", "north", "south"} }
    "#]]
    .assert_eq(&classes(&state));
    let pairs = ["north", "south", "east"].map(|name| state.regions[name].pair.as_deref());
    assert_eq!(pairs, [Some("south"), Some("north"), None]);
}

#[test]
fn unset_frees_both_regions_of_a_pair_unless_one_is_switched_over() {
    let mut state = four_regions();
    set(&mut state, "north", pair("south"));
    set(&mut state, "west", RegionChange::Pin);
    set(&mut state, "north", switch_to("south"));
    let unset =
        CatalogCommand::SetRegion { region: "south".to_owned(), change: RegionChange::Unset };
    let (refused, _) =
        crate::catalog::apply(&state, crate::Stamp { time: state.counters.time }, &unset);
    assert!(format!("{refused:?}").contains("switchover north --to north"), "{refused:?}");
    set(&mut state, "north", switch_to("north"));
    for region in ["south", "south", "west"] {
        set(&mut state, region, RegionChange::Unset);
    }
    assert!(state.regions.values().all(|region| region.pair.is_none()));
    set(&mut state, "north", pair("west"));
    expect![[r#"
        c1 north home=north Paired { pair: "west", witness: None }
        c2 south home=south Zonal
        c3 west home=west Paired { pair: "north", witness: None }
    "#]]
    .assert_eq(&classes(&state));
}

#[test]
fn a_change_that_contradicts_a_policy_is_refused_and_changes_nothing() {
    let mut state = four_regions();
    join(&mut state, 17, "far");
    join(&mut state, 18, "free");
    set(&mut state, "north", pair("south"));
    set(&mut state, "north", switch_to("south"));
    set(&mut state, "west", RegionChange::Pin);
    set(&mut state, "east", span(&["north", "far"]));
    let changes = [
        ("mars", RegionChange::CreateClass),
        ("No Name", RegionChange::Pin),
        ("north", RegionChange::Pin),
        ("far", RegionChange::Pin),
        ("free", pair("mars")),
        ("free", pair("free")),
        ("free", pair("west")),
        ("free", pair("north")),
        ("south", pair("free")),
        ("east", pair("free")),
        ("free", span(&["far"])),
        ("free", span(&["far", "free"])),
        ("free", span(&["far", "mars"])),
        ("free", span(&["far", "west"])),
        ("south", span(&["far", "free"])),
        ("east", span(&["far", "free"])),
        ("free", switch_to("north")),
        ("north", switch_to("east")),
        ("north", switch_to("mars")),
    ];
    let lines = changes.map(|(region, change)| {
        let asked = format!("{region} {change:?}");
        let command = CatalogCommand::SetRegion { region: region.to_owned(), change };
        format!("{asked}: {}\n", refused(&state, command))
    });
    expect![[r#"
        mars CreateClass: there is no region "mars"
        No Name Pin: "No Name" is not a valid name
        north Pin: the accounts of east span east, far, north
        far Pin: the accounts of east span east, far, north
        free Pair { pair: "mars" }: there is no region "mars"
        free Pair { pair: "free" }: a pair needs two different regions
        free Pair { pair: "west" }: west is pinned
        free Pair { pair: "north" }: north is paired with south
        south Pair { pair: "free" }: south is paired with north
        east Pair { pair: "free" }: the accounts of east span east, far, north
        free Span { others: {"far"} }: a span needs three different regions
        free Span { others: {"far", "free"} }: a span needs three different regions
        free Span { others: {"far", "mars"} }: there is no region "mars"
        free Span { others: {"far", "west"} }: west is pinned
        south Span { others: {"far", "free"} }: south is paired with north
        east Span { others: {"far", "free"} }: the accounts of east span east, far, north
        free SwitchOver { to: "north" }: free has no pair
        north SwitchOver { to: "east" }: east is not the pair of north
        north SwitchOver { to: "mars" }: there is no region "mars"
    "#]]
    .assert_eq(&lines.concat());
}

#[test]
fn a_switchover_moves_one_class_and_outlasts_a_repeated_pairing() {
    let mut state = four_regions();
    set(&mut state, "north", pair("south"));
    let paired = state.classes.clone();
    set(&mut state, "north", switch_to("south"));
    set(&mut state, "north", pair("south"));
    set(&mut state, "south", pair("north"));
    assert_eq!([sides(&state, "north"), sides(&state, "south")], [("south", "north"); 2]);
    set(&mut state, "north", switch_to("north"));
    assert_eq!(state.classes, paired);
}

#[test]
fn the_default_class_has_the_name_of_its_region_and_its_first_one() {
    let mut state = four_regions();
    let named = |state: &CatalogState, name| state.class_by_name(name).map(|class| class.class_id);
    assert_eq!(state.class_of_region("north").unwrap().class_id, DEFAULT_CLASS);
    assert_eq!(state.class_of_region("south"), None);
    set(&mut state, "south", pair("north"));
    set(&mut state, "north", switch_to("south"));
    assert_eq!([named(&state, "north"), named(&state, "zonal")], [Some(DEFAULT_CLASS); 2]);
    assert_eq!(state.classes[&DEFAULT_CLASS].region(), Some("north"));
}

#[test]
fn a_region_may_be_named_like_the_default_class() {
    let mut state = four_regions();
    join(&mut state, 17, "zonal");
    assert_eq!(state.class_of_region("zonal"), None);
    assert_eq!(set(&mut state, "zonal", RegionChange::Pin), ClassId(2));
    assert_eq!(state.class_by_name("zonal").unwrap().class_id, ClassId(2));
    assert_eq!(state.class_of_region("north").unwrap().kind, ClassKind::Zonal);

    let mut state = CatalogState::default();
    run(&mut state, bootstrap());
    join(&mut state, 11, "zonal");
    join(&mut state, 12, "south");
    assert_eq!(set(&mut state, "zonal", pair("south")), DEFAULT_CLASS);
    set(&mut state, "zonal", switch_to("south"));
    assert_eq!(sides(&state, "zonal"), ("south", "zonal"));
}

#[test]
fn a_failover_removes_its_nodes_and_moves_the_classes_at_home_there() {
    let mut state = four_regions();
    let silent = join(&mut state, 17, "south");
    set(&mut state, "north", pair("south"));
    assert_eq!(run(&mut state, fail_over(2, "north", &[])), CatalogOutcome::FailedOver);
    assert_eq!(state.cluster_epoch(), 2);
    assert_eq!(removed(&state), [1, 2, 3].map(node).into());
    assert_eq!([sides(&state, "north"), sides(&state, "south")], [("south", "north"); 2]);

    // A repeat spares the nodes that have joined since, and does not undo the way back.
    assert_eq!(join(&mut state, 21, "north").cluster_epoch(), 2);
    set(&mut state, "north", switch_to("north"));
    let before = state.clone();
    run(&mut state, fail_over(2, "north", &[]));
    assert_eq!(state, before);
    run(&mut state, fail_over(2, "north", &[silent]));
    assert_eq!(removed(&state), [node(1), node(2), node(3), silent].into());
    assert_eq!(state.classes, before.classes);
}

#[test]
fn a_failover_drops_operators_and_skips_the_numbers_that_the_lost_catalog_may_have_used() {
    let mut state = four_regions();
    set(&mut state, "north", pair("south"));
    let (_, shards) = account(&run(&mut state, create(1, "acme", &[])));
    let operator = Operator {
        shard_id: shards[0],
        epoch: Epoch::FIRST,
        steps: vec![Step::AddLearner(node(4))],
        reason: Reason::MissingLearner,
        live_voters: 3,
    };
    let start =
        CatalogCommand::StartOperators { operators: vec![operator], deadline: Timestamp(9) };
    run(&mut state, start);
    assert_eq!(state.operators.len(), 1);
    let mut lost = state.clone();
    let (unseen, unseen_shards) = account(&run(&mut lost, create(2, "unseen", &[])));

    run(&mut state, fail_over(2, "north", &[]));
    assert!(state.operators.is_empty());
    assert!(lost.counters.next_operator + 1_000_000 < state.counters.next_operator);
    let mut later = create(3, "later", &[]);
    if let CatalogCommand::CreateAccount { placements, .. } = &mut later {
        *placements = vec![vec![node(4)]];
    }
    let (number, shards) = account(&run(&mut state, later));
    assert!(unseen.0 + ACCOUNT_BLOCK < number.0, "{number}");
    assert_ne!(shards, unseen_shards);
    let descriptor = &state.shards[&shards[0]];
    assert_eq!(
        (descriptor.epoch.incarnation, descriptor.replicas[0].replica_id.incarnation()),
        (2, 2)
    );
}

#[test]
fn keys_without_a_copy_get_one_empty_shard() {
    let mut state = four_regions();
    set(&mut state, "north", pair("south"));
    let (number, old) = account(&run(&mut state, create(1, "acme", &[0x40])));
    let range = state.shards[&old[1]].range;
    let found = |range, voter| CatalogCommand::FoundMissing { range, voters: vec![node(voter)] };
    assert_eq!(refused(&state, found(range, 4)), CatalogRejection::ShardsChanged, "no failover");
    run(&mut state, fail_over(2, "north", &[]));
    assert_eq!(
        refused(&state, found(range, 1)),
        CatalogRejection::NodeNotFound { node_id: node(1) }
    );
    let endless = refused(&state, found(KeyRange { end: None, ..range }, 4));
    assert!(matches!(endless, CatalogRejection::InvalidLayout { .. }), "{endless:?}");
    let unknown = refused(&state, found(KeyRange::of_account(AccountNumber(number.0 + 1)), 4));
    assert!(matches!(unknown, CatalogRejection::AccountNotFound { .. }), "{unknown:?}");

    let CatalogOutcome::LaidOut { shards } = run(&mut state, found(range, 4)) else { panic!() };
    assert_eq!(state.shards.keys().copied().collect::<Vec<_>>(), [old[0], shards[0]]);
    assert_eq!(state.shard_of(range.start).unwrap().epoch.incarnation, 2);
    assert_eq!(refused(&state, found(range, 4)), CatalogRejection::ShardsChanged, "a retry");
}

#[test]
fn a_later_incarnation_undoes_a_split_that_it_never_saw() {
    let mut state = four_regions();
    set(&mut state, "north", pair("south"));
    let (_, shards) = account(&run(&mut state, create(1, "acme", &[])));
    let whole = state.shards[&shards[0]].clone();
    let reserve = CatalogCommand::ReserveShard { request_id: RequestId(2) };
    let CatalogOutcome::ShardReserved { shard_id } = run(&mut state, reserve) else { panic!() };
    let (left, right) = whole.split(Key(whole.range.start.0 + 9), shard_id);
    run(&mut state, CatalogCommand::UpdateShards { descriptors: vec![left, right.clone()] });
    assert_eq!(state.shards.len(), 2);
    assert!(!whole.supersedes(&right));

    run(&mut state, fail_over(2, "north", &[]));
    let survivor = ShardDescriptor { epoch: Epoch { incarnation: 2, ..whole.epoch }, ..whole };
    assert!(survivor.supersedes(&right) && !right.supersedes(&survivor));
    run(&mut state, CatalogCommand::UpdateShards { descriptors: vec![survivor.clone()] });
    run(&mut state, CatalogCommand::UpdateShards { descriptors: vec![right] });
    assert_eq!(state.shards.values().collect::<Vec<_>>(), [&survivor]);
}

#[test]
fn after_a_failover_a_shard_that_only_the_lost_catalog_numbered_is_accepted() {
    let mut state = four_regions();
    set(&mut state, "north", pair("south"));
    let (_, shards) = account(&run(&mut state, create(1, "acme", &[])));
    let (whole, shard_id) = (state.shards[&shards[0]].clone(), ShardId::new(1, 77));
    let (left, right) = whole.split(Key(whole.range.start.0 + 9), shard_id);
    let update = CatalogCommand::UpdateShards { descriptors: vec![left, right] };
    assert_eq!(refused(&state, update.clone()), CatalogRejection::ShardNotFound { shard_id });
    run(&mut state, fail_over(2, "north", &[]));
    assert_eq!(run(&mut state, update), CatalogOutcome::ShardUpdated);
    assert!(state.shards.contains_key(&shard_id));
}
