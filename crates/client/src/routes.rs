//! The cached shard map: which node to ask about a key.
//!
//! Only an optimisation: a wrong route costs a hop. It is learnt by GetRoutes and corrected by what
//! replies say about who served them.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use anchorhold_model::{AccountNumber, AnchorId, Key, KeyRange, Pose, RequestId};
use anchorhold_proto::{convert, v1};
use tokio::time::Instant;

use crate::ClientError;
use crate::channel::{Node, Pool};
use crate::preference::{Distance, Locality, Preference};

/// Where the shards of an account are.
pub(crate) struct Routes {
    /// The caller's account.
    pub(crate) account: AccountNumber,
    /// Sorted by range, disjoint.
    routes: Vec<Route>,
    /// Shard ids and the places of their routes, ordered by id.
    by_shard: Vec<(u64, usize)>,
    /// Every node that a route names, ordered by id.
    nodes: Vec<(u64, Arc<Node>, Distance)>,
    /// The same nodes, for those who do not care which.
    pub(crate) all: Vec<Arc<Node>>,
    /// The same nodes, for requests without a key. A node that votes in any shard is a voter.
    preference: Preference,
    learnt: Instant,
}

/// After this long routes are learnt again: what replies say does not tell of shards that were merged
/// or nodes that have other addresses.
const AGE_MAX: Duration = Duration::from_secs(60);

/// One shard.
struct Route {
    range: KeyRange,
    shard_id: u64,
    incarnation: u32,
    /// Node id, 0 if unknown.
    leader: AtomicU64,
    replicas: Preference,
}

/// Who is to be asked.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Target {
    /// Any node.
    Any,
    /// Any node, a near one if there is one.
    Near,
    /// The leader of the shard that owns a key.
    Leader(Key),
    /// Any replica of the shard that owns a key.
    Replica(Key),
}

impl Routes {
    /// Reads the reply of GetRoutes. Routes that cannot be read are left out: they cost a hop.
    pub(crate) fn new(
        reply: &v1::GetRoutesResponse,
        pool: &Pool,
        zone: Option<&str>,
    ) -> Result<Self, ClientError> {
        let locality = Locality::new(zone, &reply.nodes);
        let mut nodes = Vec::with_capacity(reply.nodes.len());
        for node in &reply.nodes {
            nodes.push((node.node_id, pool.node(&node.address)?, locality.distance(node)));
        }
        nodes.sort_by_key(|(node_id, ..)| *node_id);
        let all = nodes.iter().map(|(_, node, _)| node.clone()).collect();
        let is_learner = |replica: &v1::RouteReplica| replica.role() == v1::ReplicaRole::Learner;
        let replicas = reply.routes.iter().flat_map(|route| &route.replicas);
        let voters: BTreeSet<u64> =
            replicas.filter(|replica| !is_learner(replica)).map(|voter| voter.node_id).collect();
        let mut preference = Preference::default();
        for (node_id, node, distance) in &nodes {
            preference.add(node, *distance, !voters.contains(node_id));
        }
        let account = AccountNumber(reply.account);
        let (routes, by_shard, learnt) = (Vec::new(), Vec::new(), Instant::now());
        let mut map = Self { account, routes, by_shard, nodes, all, preference, learnt };
        for route in &reply.routes {
            let range = route.range.as_ref().map(convert::range_from_wire);
            let Some(Ok(range)) = range else { continue };
            let mut replicas = Preference::default();
            for replica in &route.replicas {
                if let Some((_, node, distance)) = map.named(replica.node_id) {
                    replicas.add(node, *distance, is_learner(replica));
                }
            }
            map.routes.push(Route {
                range,
                shard_id: route.shard_id,
                incarnation: route.epoch.unwrap_or_default().incarnation,
                leader: AtomicU64::new(route.leader_node_id),
                replicas,
            });
        }
        map.routes.sort_by_key(|route| route.range.start);
        let places = map.routes.iter().enumerate();
        map.by_shard = places.map(|(place, route)| (route.shard_id, place)).collect();
        map.by_shard.sort_unstable();
        Ok(map)
    }

    /// The nodes to ask in tiers, best first. A tier may be empty.
    pub(crate) fn candidates(&self, target: Target) -> &[Vec<Arc<Node>>] {
        let of_key = |key| self.route(key).map_or(&self.preference, |route| &route.replicas);
        match target {
            Target::Any => &self.preference.by_role,
            Target::Near => &self.preference.by_distance,
            // The leader itself is asked before any of them.
            Target::Leader(key) => &of_key(key).by_role,
            Target::Replica(key) => &of_key(key).by_distance,
        }
    }

    /// Whether these routes are from before a failover that `known` has seen. Versions are not
    /// compared: a failover can undo splits.
    pub(crate) fn predates(&self, known: &Self) -> bool {
        self.routes.iter().filter(|route| !route.range.is_empty()).any(|route| {
            known.route(route.range.start).is_some_and(|it| route.incarnation < it.incarnation)
        })
    }

    /// The node that leads the shard of a key, if that is known.
    pub(crate) fn leader(&self, key: Key) -> Option<&Arc<Node>> {
        let leader = self.route(key)?.leader.load(Ordering::Relaxed);
        self.named(leader).map(|(_, node, _)| node)
    }

    /// Takes in who served a reply. `false` if the routes are out of date as a whole.
    pub(crate) fn learn(&self, serving: &v1::ServingInfo) -> bool {
        let is_young = self.learnt.elapsed() < AGE_MAX;
        is_young
            & serving.shards.iter().all(|shard| {
                let place = self.by_shard.binary_search_by_key(&shard.shard_id, |(id, _)| *id);
                let route = place.ok().map(|place| &self.routes[self.by_shard[place].1]);
                let Some(route) = route.filter(|route| route.incarnation == shard.incarnation)
                else {
                    return false;
                };
                if !shard.leader {
                    return true;
                }
                if route.leader.load(Ordering::Relaxed) != shard.node_id {
                    route.leader.store(shard.node_id, Ordering::Relaxed);
                }
                // Each time: the routes that were learnt since may not have known it yet.
                // A learner that leads means a switchover: the voters are others now.
                let leader = self.named(shard.node_id);
                leader.is_some_and(|(_, node, _)| !route.replicas.is_learner(node))
            })
    }

    /// Forgets who leads the shard of a key.
    pub(crate) fn forget_leader(&self, key: Key) {
        if let Some(route) = self.route(key) {
            route.leader.store(0, Ordering::Relaxed);
        }
    }

    fn route(&self, key: Key) -> Option<&Route> {
        let after = self.routes.partition_point(|route| route.range.start <= key);
        let route = self.routes.get(after.checked_sub(1)?)?;
        route.range.contains(key).then_some(route)
    }

    fn named(&self, node_id: u64) -> Option<&(u64, Arc<Node>, Distance)> {
        let place = self.nodes.binary_search_by_key(&node_id, |(node_id, ..)| *node_id).ok()?;
        self.nodes.get(place)
    }
}

/// A key in the home cell of a pose.
pub(crate) fn key_of_pose(account: AccountNumber, pose: &Pose) -> Key {
    AnchorId::derive(account, pose, RequestId(0), 0, 0).key()
}
