//! Where an account's key range is cut into shards, and which nodes get them.
//!
//! Pure: equal input, equal output. Cuts rise and lie inside the account.
//!
//! Not here: the choice of a shard's voters (`placement::place`), and moving them later.

use std::collections::{BTreeMap, BTreeSet};

use anchorhold_model::catalog::{CatalogState, ClassKind, NodeRecord, NodeState, Wish};
use anchorhold_model::{AccountNumber, Key, KeyRange, NodeId, ReplicaRole};
use anchorhold_placement::{NodeView, PlacementConfig, Regions, place_shards};
use anchorhold_proto::{Failure, Reason};

/// Shares of the world's anchors that are expected on each face of the S2 cube, in percent, when
/// nothing is known: by where people live. Face 0: Africa, the Mediterranean; 1: South and East
/// Asia; 2: everything north of about 45°; 3: Japan, Australia, the Pacific; 4: the Americas; 5: the
/// South.
const FACE_SHARES: [u128; 6] = [22, 30, 20, 9, 18, 1];

/// The keys that cut an account into `shards` parts of Earth, `shards - 1` of them. Local spaces
/// come after Earth and go to the last shard.
pub fn even_cuts(account: AccountNumber, shards: usize) -> Vec<Key> {
    let shares: u128 = FACE_SHARES.iter().sum();
    let count = shards.max(1) as u128;
    let cuts = (1..count).map(|cut| {
        // In hundredths of a share, times the number of shards, so that all is whole.
        let mut position = cut * shares;
        for (face, share) in (0_u64..).zip(FACE_SHARES) {
            if position < share * count {
                let range = face_range(account, face);
                let (start, end) = (range.start.0, range.end.map_or(u128::MAX, |end| end.0));
                return Key(start + (end - start) / (share * count) * position);
            }
            position -= share * count;
        }
        KeyRange::of_space(account, anchorhold_model::Space::Local(0)).start
    });
    let mut cuts: Vec<Key> = cuts.collect();
    cuts.dedup();
    cuts
}

/// The keys of a face of the S2 cube.
fn face_range(account: AccountNumber, face: u64) -> KeyRange {
    let cell_id = face << 61 | 1 << 60;
    KeyRange::of_s2_cell(account, cell_id).unwrap_or_else(|| KeyRange::of_account(account))
}

/// The keys that cut an account at the quantiles of a sample of its keys, at most `shards - 1` of
/// them; fewer if the sample holds fewer different keys. The sample's keys must be the account's.
pub fn quantile_cuts(account: AccountNumber, mut sample: Vec<Key>, shards: usize) -> Vec<Key> {
    sample.sort_unstable();
    let start = Key::account_start(account);
    let mut cuts = Vec::with_capacity(shards.saturating_sub(1));
    for cut in 1..shards {
        let Some(key) = sample.get(cut * sample.len() / shards).copied() else { continue };
        if start < key && cuts.last().is_none_or(|last| *last < key) {
            cuts.push(key);
        }
    }
    cuts
}

/// Chooses the voters of `shards` new shards of a class; the first of each is its preferred first leader.
/// Nodes whose disks have no room get none. Without a home, the region with the most zones is taken.
///
/// # Errors
/// If the shards would take no writes.
pub fn place(
    catalog: &CatalogState,
    (kind, home): (&ClassKind, Option<&str>),
    shards: usize,
    has_room: &dyn Fn(NodeId) -> bool,
) -> Result<Vec<Vec<NodeId>>, Failure> {
    let mut nodes: BTreeMap<NodeId, NodeView> =
        catalog.nodes.values().map(|node| (node.node_id, view(catalog, node))).collect();
    for shard in catalog.shards.values() {
        for (position, replica) in shard.replicas.iter().enumerate() {
            if let Some(node) = nodes.get_mut(&replica.node_id) {
                node.replicas += 1;
                // The first voter was the preferred leader when the shard was founded.
                node.leaders += u32::from(position == 0 && replica.role == ReplicaRole::Voter);
            }
        }
    }
    let mut nodes = Vec::from_iter(nodes.into_values().filter(|node| node.accepts_replicas));
    let widest = widest_region(&nodes);
    nodes.retain(|node| has_room(node.node_id));
    let regions = Regions::of(kind, home.or(widest.as_deref()));
    let placed = place_shards(&nodes, regions, &PlacementConfig::default(), shards);
    let is_silent =
        |id: &&NodeId| catalog.nodes.get(id).is_none_or(|node| node.state == NodeState::Suspect);
    if placed.iter().any(Vec::is_empty) {
        Err(Failure::new(Reason::NodeNotFound, "no node can take the account's shards"))
    } else if placed.iter().any(|it| it.len() <= 2 * it.iter().filter(is_silent).count()) {
        let message = "too many of the nodes that would take the account's shards do not answer";
        Err(Failure::new(Reason::ShardUnavailable, message))
    } else {
        Ok(placed)
    }
}

fn view(catalog: &CatalogState, node: &NodeRecord) -> NodeView {
    let (accepts_replicas, is_steady) = match node.state {
        NodeState::Up | NodeState::Returning => (true, true),
        // In a cluster without shards all nodes have just joined, and are about to be heard.
        NodeState::Joining => (true, catalog.shards.is_empty()),
        NodeState::Suspect => (true, false),
        NodeState::Down | NodeState::Draining | NodeState::Decommissioning | NodeState::Removed => {
            (false, false)
        }
    };
    NodeView {
        node_id: node.node_id,
        region: node.region.clone(),
        zone: node.zone.clone(),
        // One that is to leave is told so a moment before its state says it.
        accepts_replicas: accepts_replicas && node.wish == Wish::Serve,
        is_steady,
        replicas: 0,
        leaders: 0,
    }
}

fn widest_region(nodes: &[NodeView]) -> Option<String> {
    let mut zones: BTreeMap<&str, BTreeSet<&str>> = BTreeMap::new();
    for node in nodes {
        zones.entry(&node.region).or_default().insert(&node.zone);
    }
    let widest =
        zones.into_iter().max_by_key(|(name, zones)| (zones.len(), std::cmp::Reverse(*name)));
    widest.map(|(region, _)| region.to_owned())
}

#[cfg(test)]
mod tests {
    use anchorhold_model::catalog::{CatalogChange, DEFAULT_CLASS};
    use anchorhold_model::{ShardDescriptor, ShardId};

    use super::*;

    const ACCOUNT: AccountNumber = AccountNumber(7);

    fn node(id: u64, zone: &str, state: NodeState) -> NodeRecord {
        NodeRecord {
            node_id: NodeId(id),
            instance: u128::from(id),
            region: "here".to_owned(),
            zone: zone.to_owned(),
            peer_address: String::new(),
            client_address: String::new(),
            version: String::new(),
            state,
            wish: anchorhold_model::catalog::Wish::Serve,
            maintenance_until: None,
        }
    }

    fn catalog(nodes: &[(u64, &str)]) -> CatalogState {
        let mut catalog = CatalogState::default();
        for (id, zone) in nodes {
            catalog.absorb(&CatalogChange::Node(node(*id, zone, NodeState::Up)));
        }
        catalog
    }

    fn zonal(catalog: &CatalogState, home: Option<&str>, shards: usize) -> Vec<Vec<NodeId>> {
        place(catalog, (&ClassKind::Zonal, home), shards, &|_| true).unwrap()
    }

    #[test]
    fn an_account_is_placed_beside_one_silent_zone_and_refused_beside_two() {
        let mut catalog = catalog(&[(1, "a"), (2, "b"), (3, "c")]);
        catalog.absorb(&CatalogChange::Node(node(1, "a", NodeState::Suspect)));
        assert_eq!(zonal(&catalog, None, 1), [[2, 1, 3].map(NodeId)]);
        catalog.absorb(&CatalogChange::Node(node(2, "b", NodeState::Suspect)));
        let refused = place(&catalog, (&ClassKind::Zonal, None), 1, &|_| true).unwrap_err();
        assert!(refused.message.contains("do not answer"));
        assert_eq!(refused.reason, Reason::ShardUnavailable, "clients retry that");
    }

    #[test]
    fn cuts_rise_and_lie_inside_the_account() {
        let whole = KeyRange::of_account(ACCOUNT);
        for shards in [1, 2, 3, 8, 12, 64, 256, 4_096] {
            let cuts = even_cuts(ACCOUNT, shards);
            assert_eq!(cuts.len(), shards - 1);
            assert!(cuts.windows(2).all(|pair| pair[0] < pair[1]), "{shards} shards");
            assert!(cuts.iter().all(|cut| whole.contains(*cut) && whole.start < *cut));
        }
    }

    #[test]
    fn more_shards_go_where_more_anchors_are_expected() {
        let cuts = even_cuts(ACCOUNT, 100);
        let on = |face| {
            let range = face_range(ACCOUNT, face);
            cuts.iter().filter(|cut| range.contains(**cut)).count()
        };
        assert_eq!([on(0), on(1), on(2), on(3), on(4)], [21, 30, 20, 9, 18]);
    }

    #[test]
    fn a_sample_is_cut_at_its_quantiles() {
        let start = Key::account_start(ACCOUNT).0;
        let sample: Vec<Key> = (0..100).rev().map(|n| Key(start + n)).collect();
        let cuts = quantile_cuts(ACCOUNT, sample, 4);
        assert_eq!(cuts, [25, 50, 75].map(|n| Key(start + n)));
        assert_eq!(quantile_cuts(ACCOUNT, vec![Key(start); 9], 4), []);
        assert_eq!(quantile_cuts(ACCOUNT, vec![Key(start + 5); 9], 4), [Key(start + 5)]);
        assert_eq!(quantile_cuts(ACCOUNT, Vec::new(), 4), []);
    }

    #[test]
    fn each_shard_spreads_over_the_zones_and_leaders_take_turns() {
        let catalog = catalog(&[(1, "a"), (2, "a"), (3, "b"), (4, "b"), (5, "c"), (6, "c")]);
        let placed = zonal(&catalog, None, 12);
        let mut leaders = BTreeMap::new();
        let mut replicas = BTreeMap::new();
        for nodes in &placed {
            let zones: BTreeSet<_> =
                nodes.iter().map(|id| catalog.nodes[id].zone.clone()).collect();
            assert_eq!((nodes.len(), zones.len()), (3, 3));
            *leaders.entry(nodes[0]).or_insert(0) += 1;
            nodes.iter().for_each(|id| *replicas.entry(*id).or_insert(0) += 1);
        }
        assert!(leaders.values().all(|count| *count == 2), "{leaders:?}");
        assert!(replicas.values().all(|count| *count == 6), "{replicas:?}");
    }

    #[test]
    fn fewer_nodes_and_zones_give_what_there_is() {
        assert!(place(&catalog(&[]), (&ClassKind::Zonal, None), 2, &|_| true).is_err());
        assert_eq!(zonal(&catalog(&[(4, "a")]), None, 1), [[NodeId(4)]]);
        let placed = zonal(&catalog(&[(1, "a"), (2, "a"), (3, "b"), (4, "a")]), None, 1);
        assert_eq!(placed[0].len(), 3);
        assert!(placed[0].contains(&NodeId(3)));
    }

    #[test]
    fn nodes_that_were_never_heard_get_what_nobody_else_can_take() {
        let mut catalog = catalog(&[(1, "a"), (2, "b"), (3, "c")]);
        let nodes = [1, 2, 3].map(NodeId);
        let range = KeyRange::of_account(ACCOUNT);
        let shard = ShardDescriptor::found(ShardId(1), range, DEFAULT_CLASS, &nodes);
        catalog.absorb(&CatalogChange::Shard(shard));
        for (id, zone) in [(4, "a"), (5, "b"), (6, "c")] {
            catalog.absorb(&CatalogChange::Node(node(id, zone, NodeState::Joining)));
        }
        let placed = zonal(&catalog, None, 1);
        assert_eq!(BTreeSet::from_iter(placed[0].clone()), BTreeSet::from(nodes));
        // Another zone is worth more, but not the lead.
        catalog.absorb(&CatalogChange::Node(node(2, "b", NodeState::Suspect)));
        catalog.absorb(&CatalogChange::Node(node(1, "a", NodeState::Suspect)));
        let placed = zonal(&catalog, None, 1);
        assert_eq!(placed[0], [NodeId(3), NodeId(4), NodeId(5)]);
    }

    #[test]
    fn nodes_that_leave_and_other_regions_get_nothing() {
        let mut catalog = catalog(&[(1, "a"), (2, "b")]);
        catalog.absorb(&CatalogChange::Node(node(3, "c", NodeState::Draining)));
        let far = NodeRecord { region: "far".to_owned(), ..node(4, "d", NodeState::Up) };
        catalog.absorb(&CatalogChange::Node(far));
        let placed = zonal(&catalog, None, 1);
        assert_eq!(placed[0], [NodeId(1), NodeId(2)]);
        assert_eq!(zonal(&catalog, Some("far"), 1), [[NodeId(4)]]);
    }
}
