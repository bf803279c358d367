//! Deleting an account.

use super::*;

fn delete(request: u128, account: AccountNumber) -> CatalogCommand {
    CatalogCommand::DeleteAccount { request_id: RequestId(request), account }
}

fn create_numbered(request: u128, name: &str, wanted: AccountNumber) -> CatalogCommand {
    let mut command = create(request, name, &[]);
    if let CatalogCommand::CreateAccount { number, .. } = &mut command {
        *number = Some(wanted);
    }
    command
}

fn reloaded(state: &CatalogState) -> CatalogState {
    CatalogState::from_rows(state.rows().map(|(key, value)| (key, value.unwrap()))).unwrap()
}

#[test]
fn a_deleted_account_loses_its_keys_and_shards_and_frees_its_name_but_not_its_number() {
    let mut state = three_zones();
    let (first, shards) = account(&run(&mut state, create(1, "acme", &[7])));
    // The number that would be assigned next.
    let next = AccountNumber(first.0 + 1);
    let (_, kept) = account(&run(&mut state, create_numbered(2, "next", next)));
    assert_eq!(run(&mut state, delete(3, first)), CatalogOutcome::AccountDeleted);
    assert!(
        state.account_by_key_id("key-acme").is_none() && state.account_by_name("acme").is_none()
    );
    assert_eq!(Vec::from_iter(state.shards.keys().copied()), kept);
    assert_eq!(Vec::from_iter(state.removed_shards.iter().copied()), shards);
    assert_eq!(run(&mut state, delete(4, first)), CatalogOutcome::AccountDeleted);
    run(&mut state, delete(5, next));
    let (again, _) = account(&run(&mut state, create(6, "acme", &[])));
    assert_eq!(again.0, next.0 + 1);
    let unknown = AccountNumber(99);
    let rejected = rejection(run(&mut state, delete(7, unknown)));
    assert_eq!(rejected, CatalogRejection::AccountNotFound { account: unknown });
    assert_eq!(reloaded(&state), state);
}

#[test]
fn a_split_that_is_reported_after_the_deletion_is_removed_even_if_the_number_is_in_use_again() {
    let mut state = three_zones();
    let (number, shards) = account(&run(&mut state, create(1, "acme", &[])));
    let reserved = run(&mut state, CatalogCommand::ReserveShard { request_id: RequestId(2) });
    let CatalogOutcome::ShardReserved { shard_id } = reserved else { panic!("{reserved:?}") };
    let (parent, child) =
        state.shards[&shards[0]].split(KeyRange::of_aliases(number).start, shard_id);
    run(&mut state, delete(3, number));
    let (_, restored) = account(&run(&mut state, create_numbered(4, "acme", number)));
    run(&mut state, CatalogCommand::UpdateShards { descriptors: vec![parent, child] });
    assert_eq!(Vec::from_iter(state.shards.keys().copied()), restored);
    assert!(state.removed_shards.contains(&shard_id));
    assert!(!state.is_of_deleted_account(&state.shards[&restored[0]]));
    assert_eq!(reloaded(&state), state);
}
