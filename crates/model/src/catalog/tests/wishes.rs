//! What is wanted of a node, one wish after the other.

use super::*;

fn wish(wish: Wish, maintenance_until: Option<Timestamp>) -> CatalogCommand {
    CatalogCommand::SetNodeWish { node_id: node(2), wish, maintenance_until }
}

#[test]
fn a_node_that_is_to_leave_leaves_however_often_it_is_drained() {
    let mut state = three_zones();
    run(&mut state, wish(Wish::Leave, None));
    let before = state.nodes[&node(2)].clone();
    assert_eq!(run(&mut state, wish(Wish::Drain, None)), CatalogOutcome::NodeWishSet);
    assert_eq!(state.nodes[&node(2)], before);
    // Nobody would wait for it, so it is not said that somebody does.
    let outcome = run(&mut state, wish(Wish::Drain, Some(Timestamp(70))));
    assert_eq!(rejection(outcome), CatalogRejection::NodeLeaving { node_id: node(2) });
    assert_eq!(state.nodes[&node(2)], before);
    // The way back.
    run(&mut state, wish(Wish::Serve, None));
    run(&mut state, wish(Wish::Drain, Some(Timestamp(70))));
    let node = &state.nodes[&node(2)];
    assert_eq!((node.wish, node.maintenance_until), (Wish::Drain, Some(Timestamp(70))));
}

#[test]
fn only_a_removed_node_is_forgotten() {
    let (mut state, node_id) = (three_zones(), node(2));
    run(&mut state, CatalogCommand::ForgetNode { node_id });
    assert_eq!(state.nodes[&node_id].wish, Wish::Serve);
    let from = state.nodes[&node_id].state;
    run(&mut state, CatalogCommand::SetNodeState { node_id, from, state: NodeState::Removed });
    run(&mut state, CatalogCommand::ForgetNode { node_id });
    assert_eq!(state.nodes[&node_id].wish, Wish::Leave);
}
