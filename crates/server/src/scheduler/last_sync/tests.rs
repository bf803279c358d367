use anchorhold_consensus::replica::AppliedMembership;
use anchorhold_model::catalog::{AccountRecord, AccountState, CatalogChange, DEFAULT_CLASS};
use anchorhold_model::{AccountNumber, Key, KeyRange, ReplicaId, ShardDescriptor};

use super::poll::Poll;
use super::*;

const SHARD: ShardId = ShardId(1);
const ACCOUNT: AccountNumber = AccountNumber(7);
const OFFSET_MS: u64 = 500;
/// No write to the account precedes this.
const CREATED: u64 = 1_000 - OFFSET_MS;

/// Whether a copy that has applied index 10 is confirmed by these (voter, last index) reports.
fn confirms(voter_sets: &[&[u64]], reports: &[(u64, u64)]) -> bool {
    let set = |ids: &&[u64]| ids.iter().map(|id| (ReplicaId(*id), NodeId(*id))).collect();
    let applied = AppliedMembership { index: 10, voter_sets: voter_sets.iter().map(set).collect() };
    let reports = reports.iter().map(|(id, index)| ((SHARD, ReplicaId(*id)), *index));
    Poll { began: Timestamp(0), last_indexes: reports.collect() }.confirms(SHARD, &applied)
}

#[test]
fn a_copy_is_confirmed_by_a_majority_of_voters_that_hold_no_later_entry() {
    let voters: &[&[u64]] = &[&[1, 2, 3]];
    assert!(confirms(voters, &[(1, 10), (2, 10)]));
    assert!(confirms(voters, &[(1, 11), (2, 10), (3, 4)]), "entry 11 is not committed");
    assert!(!confirms(voters, &[(1, 11), (2, 11), (3, 10)]));
    assert!(!confirms(voters, &[(1, 11), (2, 10)]), "the silent voter may hold entry 11");
    assert!(!confirms(voters, &[(1, 10), (4, 10), (5, 0)]), "only its own voters count");
    assert!(!confirms(&[&[1, 2, 3, 4]], &[(1, 10), (2, 10)]), "half is no majority");
    assert!(!confirms(&[], &[(1, 10)]));
}

#[test]
fn a_joint_membership_needs_a_majority_of_both_sets() {
    let joint: &[&[u64]] = &[&[1, 2, 3], &[3, 4, 5]];
    // The new voters alone commit the entry that ends the joint change, and all after it.
    assert!(!confirms(joint, &[(1, 10), (2, 10), (3, 10), (4, 12), (5, 12)]));
    assert!(!confirms(joint, &[(3, 10), (4, 10), (5, 10)]));
    assert!(confirms(joint, &[(1, 10), (3, 10), (4, 10)]));
}

#[test]
fn a_replicas_time_is_the_later_of_stamp_and_poll_less_the_clock_offset() {
    let time = |stamp, confirmed: Option<u64>| {
        sync_time(Timestamp(stamp), confirmed.map(Timestamp), Timestamp(10_000), OFFSET_MS).0
    };
    assert_eq!(time(4_000, None), 3_500);
    assert_eq!(time(4_000, Some(9_000)), 8_500);
    assert_eq!(time(10_400, Some(9_000)), 9_900);
    assert_eq!(time(60_000, Some(9_000)), 8_500, "the stamp is from a wrong clock");
    assert_eq!(time(0, None), 0);
}

/// A part of the account's keys, in hundredths.
fn range(start: u128, end: u128) -> KeyRange {
    let whole = KeyRange::of_account(ACCOUNT);
    let key = |offset| Key(whole.start.0 + offset);
    KeyRange { start: key(start), end: if end == 100 { whole.end } else { Some(key(end)) } }
}

/// A catalog whose account was created at 1,000 and has these (id, start, end) shards.
fn catalog(shards: &[(u64, u128, u128)]) -> CatalogState {
    let mut catalog = CatalogState::default();
    catalog.absorb(&CatalogChange::Account(AccountRecord {
        account: ACCOUNT,
        name: "app".to_owned(),
        class: DEFAULT_CLASS,
        state: AccountState::Active,
        keys: Vec::new(),
        create_time: Timestamp(1_000),
    }));
    for (id, start, end) in shards {
        let shard = ShardDescriptor::found(ShardId(*id), range(*start, *end), DEFAULT_CLASS, &[]);
        catalog.absorb(&CatalogChange::Shard(shard));
    }
    catalog
}

/// The shards without a copy and the account's time, from (shard, start, end, time) replicas.
fn judge(catalog: &CatalogState, replicas: &[(u64, u128, u128, u64)]) -> (u32, Option<u64>) {
    let answers = (1..).zip(replicas).map(|(node, (shard, start, end, time))| {
        let (shard, range, time) = (ShardId(*shard), range(*start, *end), Timestamp(*time));
        (NodeId(node), vec![ReplicaSync { shard, range, time }])
    });
    let copies = Copies::new(answers.collect(), catalog, OFFSET_MS);
    let summary = copies.summary(catalog, catalog.accounts.values());
    (summary.shards_without_copy, summary.time.map(|time| time.0))
}

#[test]
fn an_account_has_the_time_of_the_best_replica_of_its_worst_shard() {
    let two = catalog(&[(1, 0, 50), (2, 50, 100)]);
    let replicas = [(1, 0, 50, 9_000), (1, 0, 50, 2_000), (2, 50, 100, 7_000), (2, 50, 100, 3_000)];
    assert_eq!(judge(&two, &replicas), (0, Some(7_000)));
    assert_eq!(judge(&two, &replicas[..2]), (1, Some(CREATED)));
    assert_eq!(judge(&two, &[]), (2, None));
}

#[test]
fn a_parent_that_has_not_applied_a_split_stands_for_its_child() {
    let split = catalog(&[(1, 0, 50), (2, 50, 100)]);
    assert_eq!(judge(&split, &[(1, 0, 100, 4_000)]), (0, Some(4_000)));
    // A failover would drop this child, so its later time must not show.
    assert_eq!(judge(&split, &[(1, 0, 100, 4_000), (2, 50, 100, 9_000)]), (0, Some(4_000)));
    // Another replica has split, and its child is gone: the later time is that of the left keys only.
    assert_eq!(judge(&split, &[(1, 0, 100, 4_000), (1, 0, 50, 9_000)]), (0, Some(4_000)));
}

#[test]
fn a_split_that_the_catalog_does_not_know_is_judged_by_both_sides() {
    let whole = catalog(&[(1, 0, 100)]);
    assert_eq!(judge(&whole, &[(1, 0, 50, 9_000), (2, 50, 100, 6_000)]), (0, Some(6_000)));
    assert_eq!(judge(&whole, &[(1, 0, 50, 9_000)]), (1, Some(CREATED)));
    assert_eq!(judge(&whole, &[(1, 0, 30, 9_000), (3, 60, 100, 8_000)]), (1, Some(CREATED)));
}

#[test]
fn a_new_account_without_a_copy_holds_the_time_of_its_region_back() {
    let (mut both, account) = (catalog(&[(1, 0, 100)]), AccountNumber(8));
    let old = both.accounts[&ACCOUNT].clone();
    let (name, create_time) = ("new".to_owned(), Timestamp(7_000));
    both.absorb(&CatalogChange::Account(AccountRecord { account, name, create_time, ..old }));
    let shard =
        ShardDescriptor::found(ShardId(2), KeyRange::of_account(account), DEFAULT_CLASS, &[]);
    both.absorb(&CatalogChange::Shard(shard));
    assert_eq!(judge(&both, &[(1, 0, 100, 9_000)]), (1, Some(7_000 - OFFSET_MS)));
}

#[test]
fn a_replica_of_a_removed_shard_is_no_copy() {
    let mut replaced = catalog(&[(2, 0, 100)]);
    replaced.absorb(&CatalogChange::ShardRemoved(ShardId(1)));
    assert_eq!(judge(&replaced, &[(1, 0, 100, 9_000)]), (1, None));
}

#[test]
fn a_shard_that_was_never_written_is_as_old_as_its_account() {
    assert_eq!(judge(&catalog(&[(1, 0, 100)]), &[(1, 0, 100, 0)]), (0, Some(1_000 - OFFSET_MS)));
}

#[test]
fn the_catalog_has_the_time_of_its_best_replica_and_covers_no_key() {
    let catalog = catalog(&[(1, 0, 100)]);
    let answer = |node, time| {
        let (shard, range) = (ShardId::CATALOG, KeyRange::EMPTY);
        (NodeId(node), vec![ReplicaSync { shard, range, time: Timestamp(time) }])
    };
    let copies = Copies::new(vec![answer(1, 8_000), answer(2, 3_000)], &catalog, OFFSET_MS);
    assert_eq!(copies.catalog_time(), Some(Timestamp(8_000)));
    let account = copies.account(&catalog, &catalog.accounts[&ACCOUNT]);
    assert_eq!((account.shards, account.shards_without_copy, account.last_sync_time), (1, 1, None));
}
