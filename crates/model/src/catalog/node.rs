use super::{
    CatalogChange, CatalogOutcome, CatalogRejection, ClassRecord, Draft, NodeRecord, NodeState,
    RegionRecord, Wish, ZoneRecord, check_name,
};
use crate::{NodeId, Timestamp};

impl Draft<'_> {
    /// `node` comes without an id, and in the state of a new node.
    pub(super) fn register_node(
        &mut self,
        cluster_epoch: u16,
        mut node: NodeRecord,
    ) -> Result<CatalogOutcome, CatalogRejection> {
        check_name(&node.region)?;
        check_name(&node.zone)?;
        if let Some(known) = self.state.node_by_instance(node.instance) {
            check_same_place(known, &node)?;
            node.node_id = known.node_id;
            node.state = known.state;
            node.wish = known.wish;
            node.maintenance_until = known.maintenance_until;
            if *known != node {
                self.changes.push(CatalogChange::Node(node.clone()));
            }
            return Ok(CatalogOutcome::NodeRegistered { node_id: node.node_id });
        }
        self.add_place(&node);
        self.take_over_address(&node);
        node.node_id = NodeId::new(cluster_epoch, self.counters.next_node);
        self.counters.next_node += 1;
        let outcome = CatalogOutcome::NodeRegistered { node_id: node.node_id };
        self.changes.push(CatalogChange::Node(node));
        Ok(outcome)
    }

    /// Makes a node's region and zone known. The first region is home of the classes without one.
    fn add_place(&mut self, node: &NodeRecord) {
        if !self.state.regions.contains_key(&node.region) {
            let region = RegionRecord { name: node.region.clone(), pair: None };
            self.changes.push(CatalogChange::Region(region));
        }
        let zone = (node.region.clone(), node.zone.clone());
        if !self.state.zones.contains_key(&zone) {
            let (region, name) = zone;
            self.changes.push(CatalogChange::Zone(ZoneRecord { region, name }));
        }
        let homeless = self.state.classes.values().filter(|class| class.home.is_none());
        let homed = homeless.map(|class| {
            CatalogChange::Class(ClassRecord { home: Some(node.region.clone()), ..class.clone() })
        });
        self.changes.extend(homed);
    }

    /// A node that had a newcomer's peer address does not run any more: most likely its disk was
    /// emptied and this is its machine. It is down at once; should it come back, it returns.
    fn take_over_address(&mut self, newcomer: &NodeRecord) {
        let is_displaced = |node: &&NodeRecord| {
            node.peer_address == newcomer.peer_address
                && !matches!(node.state, NodeState::Removed | NodeState::Down)
        };
        let displaced = self.state.nodes.values().filter(is_displaced);
        let down = displaced
            .map(|node| CatalogChange::Node(NodeRecord { state: NodeState::Down, ..node.clone() }));
        self.changes.extend(down);
    }

    pub(super) fn set_node_wish(
        &mut self,
        node_id: NodeId,
        wish: Wish,
        maintenance_until: Option<Timestamp>,
    ) -> Result<CatalogOutcome, CatalogRejection> {
        let node =
            self.state.nodes.get(&node_id).ok_or(CatalogRejection::NodeNotFound { node_id })?;
        if node.state == NodeState::Removed {
            return Err(CatalogRejection::NodeRemoved { node_id });
        }
        if node.wish == Wish::Leave && wish == Wish::Drain {
            // Its leaderships go with all the rest, and nobody waits for it if it falls silent.
            return match maintenance_until {
                Some(_) => Err(CatalogRejection::NodeLeaving { node_id }),
                None => Ok(CatalogOutcome::NodeWishSet),
            };
        }
        if (node.wish, node.maintenance_until) != (wish, maintenance_until) {
            let node = NodeRecord { wish, maintenance_until, ..node.clone() };
            self.changes.push(CatalogChange::Node(node));
        }
        Ok(CatalogOutcome::NodeWishSet)
    }

    pub(super) fn forget_node(
        &mut self,
        node_id: NodeId,
    ) -> Result<CatalogOutcome, CatalogRejection> {
        let node =
            self.state.nodes.get(&node_id).ok_or(CatalogRejection::NodeNotFound { node_id })?;
        if node.state == NodeState::Removed && node.wish != Wish::Leave {
            self.changes
                .push(CatalogChange::Node(NodeRecord { wish: Wish::Leave, ..node.clone() }));
        }
        Ok(CatalogOutcome::NodeWishSet)
    }

    pub(super) fn set_node_state(
        &mut self,
        node_id: NodeId,
        from: NodeState,
        state: NodeState,
    ) -> Result<CatalogOutcome, CatalogRejection> {
        let node =
            self.state.nodes.get(&node_id).ok_or(CatalogRejection::NodeNotFound { node_id })?;
        if node.state == NodeState::Removed && state != NodeState::Removed {
            return Err(CatalogRejection::NodeRemoved { node_id });
        }
        if node.state == from && from != state {
            self.changes.push(CatalogChange::Node(NodeRecord { state, ..node.clone() }));
            if state == NodeState::Suspect {
                self.changes.push(CatalogChange::NodeSuspect(node_id, self.time));
            }
        }
        Ok(CatalogOutcome::NodeStateSet)
    }
}

fn check_same_place(known: &NodeRecord, node: &NodeRecord) -> Result<(), CatalogRejection> {
    let node_id = known.node_id;
    if known.state == NodeState::Removed {
        return Err(CatalogRejection::NodeRemoved { node_id });
    }
    if (&known.region, &known.zone) != (&node.region, &node.zone) {
        let (region, zone) = (known.region.clone(), known.zone.clone());
        return Err(CatalogRejection::NodeMoved { node_id, region, zone });
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Stamp;
    use crate::catalog::{CatalogCommand, CatalogState, apply};

    #[test]
    fn since_when_a_node_is_suspect_is_kept() {
        let mut state = CatalogState::default();
        let mut run = |time, command: CatalogCommand| {
            let (outcome, changes) = apply(&state, Stamp { time: Timestamp(time) }, &command);
            changes.iter().for_each(|change| state.absorb(change));
            let rows = state.rows().map(|(key, value)| (key, value.unwrap()));
            assert_eq!(CatalogState::from_rows(rows).unwrap(), state);
            (outcome, state.suspect_since.values().map(|since| since.0).collect::<Vec<_>>())
        };
        run(1, CatalogCommand::Bootstrap { cluster_id: 7, name: "demo".to_owned() });
        let register = CatalogCommand::RegisterNode {
            instance: 1,
            region: "north".to_owned(),
            zone: "a".to_owned(),
            peer_address: "127.0.0.1:1".to_owned(),
            client_address: "127.0.0.1:2".to_owned(),
            version: "0.1.0".to_owned(),
        };
        let (outcome, _) = run(2, register);
        let CatalogOutcome::NodeRegistered { node_id } = outcome else { panic!("{outcome:?}") };
        let mut set =
            |time, from, state| run(time, CatalogCommand::SetNodeState { node_id, from, state }).1;
        assert!(set(3, NodeState::Joining, NodeState::Up).is_empty());
        assert_eq!(set(4, NodeState::Up, NodeState::Suspect), [4]);
        // Who decided the same a moment later changes nothing.
        assert_eq!(set(5, NodeState::Up, NodeState::Suspect), [4]);
        assert_eq!(set(6, NodeState::Suspect, NodeState::Returning), [4]);
        assert_eq!(set(7, NodeState::Returning, NodeState::Suspect), [7]);
    }
}
