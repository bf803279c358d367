//! Shards of an account that is cut anew.

use super::*;
use crate::ShardState;
use crate::id::rebase_key;

#[test]
fn empty_account_is_laid_out_anew_and_its_old_shards_never_return() {
    let mut state = three_zones();
    let (account, old) = account(&run(&mut state, create(1, "acme", &[])));
    let descriptor = state.shards[&old[0]].clone();
    let lay_out = |replaces| CatalogCommand::LayOut {
        request_id: RequestId(2),
        account,
        replaces,
        retired_at: 7,
        cuts: vec![cut(0x40)],
        placements: vec![vec![node(2)], vec![node(3)]],
    };
    let stale = Epoch { version: 9, ..descriptor.epoch };
    for replaces in [vec![], vec![(old[0], stale)], vec![(ShardId(99), descriptor.epoch)]] {
        let refused = rejection(run(&mut state, lay_out(replaces)));
        assert_eq!(refused, CatalogRejection::ShardsChanged);
    }
    // A member that comes or goes meanwhile changes nothing.
    let moved = Epoch { conf_version: 9, ..descriptor.epoch };
    let outcome = run(&mut state, lay_out(vec![(old[0], moved)]));
    let CatalogOutcome::LaidOut { shards } = outcome else { panic!("{outcome:?}") };
    assert_eq!(state.shards_of(account).map(|s| s.shard_id).collect::<Vec<_>>(), shards);
    // What clients have seen of the old one stays in their past.
    let first = |shard: &ShardDescriptor| ShardState::new(shard.clone()).revision;
    assert!(state.shards_of(account).all(|shard| first(shard) == 8));
    assert!(state.removed_shards.contains(&old[0]));
    let update = CatalogCommand::UpdateShard { descriptor: Box::new(descriptor) };
    let gone = CatalogRejection::ShardRemoved { shard_id: old[0] };
    assert_eq!(rejection(run(&mut state, update)), gone);
}

#[test]
fn a_part_of_an_account_is_cut_anew_between_its_neighbours() {
    let mut state = three_zones();
    let (account, old) = account(&run(&mut state, create(1, "acme", &[0x20, 0x40, 0x60])));
    let lay_out = |request, replaces: &[ShardId], cuts: &[Key]| CatalogCommand::LayOut {
        request_id: RequestId(request),
        account,
        replaces: replaces.iter().map(|shard| (*shard, Epoch::FIRST)).collect(),
        retired_at: 7,
        cuts: cuts.to_vec(),
        placements: vec![vec![node(2)]; cuts.len() + 1],
    };
    let ranges = |state: &CatalogState| -> Vec<KeyRange> {
        state.shards_of(account).map(|shard| shard.range).collect()
    };
    let before = ranges(&state);
    let refused = rejection(run(&mut state, lay_out(2, &[old[0], old[2]], &[])));
    assert_eq!(refused, CatalogRejection::ShardsChanged, "another one lies between them");
    for outside in [cut(0x10), cut(0x20), cut(0x40)] {
        let refused = rejection(run(&mut state, lay_out(3, &[old[1]], &[outside])));
        assert!(matches!(refused, CatalogRejection::InvalidLayout { .. }), "{refused:?}");
    }
    // One that was closed for nothing is opened again so.
    run(&mut state, lay_out(4, &[old[1]], &[]));
    assert_eq!(ranges(&state), before);
    let now: Vec<ShardId> = state.shards_of(account).map(|shard| shard.shard_id).collect();
    assert_eq!([now[0], now[2], now[3]], [old[0], old[2], old[3]]);
    assert!(state.removed_shards.contains(&old[1]));
    run(&mut state, lay_out(5, &[old[2], old[3]], &[cut(0x50)]));
    let starts: Vec<Key> = ranges(&state).iter().skip(1).map(|range| range.start).collect();
    assert_eq!(starts, [0x20, 0x40, 0x50].map(|at| rebase_key(cut(at), account)));
}

#[test]
fn marks_of_mergeable_shards_are_stored_and_do_not_pile_up() {
    let mut state = three_zones();
    let [left, first, second] = [1, 2, 3].map(ShardId);
    run(&mut state, CatalogCommand::AllowMerge { shard_id: first });
    state.absorb(&CatalogChange::ShardMerged(first, left));
    for shard_id in [second, first] {
        run(&mut state, CatalogCommand::AllowMerge { shard_id });
        assert_eq!(Vec::from_iter(state.mergeable_shards.iter().copied()), [second]);
    }
    let rows: Vec<_> = state.rows().map(|(key, value)| (key, value.unwrap())).collect();
    assert!(rows.is_sorted());
    assert_eq!(CatalogState::from_rows(rows).unwrap(), state);
}
