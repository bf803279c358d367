//! Lets idle shards rest: their replicas' timers stop, and nodes watch each other instead
//! (docs/internals/replication.md).
//!
//! A leader whose shard is idle stops its own timer, asks the members, and rests when all that are
//! alive agree and a quorum is among them. What wakes a replica: whatever is asked of its shard, any
//! message of Raft, and the silence of the node that leads it. A node that starts lets its replicas
//! begin at rest, and asks their leaders' nodes whether they lead, all shards of a node in one call;
//! those that it led itself wake a few at a time. However many shards there are, few are awake for no
//! reason: more than the machine can keep alive would elect for ever.
//!
//! Not here: the state of one replica (`replica::quiescence`). No safety depends on any of this: a
//! replica that rests answers everything, and only starts nothing by itself.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use anchorhold_model::{NodeId, ShardId};
use anchorhold_storage::GroupId;
use futures::future::join_all;
use serde::{Deserialize, Serialize};

use crate::format::keys::CATALOG_GROUP;
use crate::host::registry::Registry;
use crate::replica::Replica;
use crate::replica::quiescence::{Idle, Rest};
use crate::transport::CallKind;
use crate::transport::call::PeerCall;
use crate::worker::fast_failover::{TURN, turn};
use crate::worker::health_check::{ReplicaKey, key};

/// How often a node looks whether the others are there.
const LOOK_INTERVAL: Duration = Duration::from_millis(100);
/// Every so many looks it looks for shards that may rest.
const LOOKS_PER_ROUND: u32 = 5;
/// How long a shard of which nothing was asked is left alone by elections and stragglers before it
/// rests.
const SETTLED_AFTER: Duration = Duration::from_secs(1);
/// Every so many looks it asks about all replicas that it does not lead.
const LOOKS_PER_REVIEW: u32 = 30;
/// A node that has not answered for as long leads nothing that rests. Nodes are asked twice a second.
const SILENCE_MAX: Duration = Duration::from_millis(1_250);
/// How long a leader's last heartbeats may be under way before it asks whether the members rest.
const DRAIN: Duration = Duration::from_millis(50);
/// How long the members may take to answer. With `DRAIN` far less than a lease.
const ASK_TIMEOUT: Duration = Duration::from_millis(300);
/// Shards that one round lets rest, at most.
const SHARDS_MAX: usize = 1_024;
/// Replicas woken at once, and the pause before the next ones: each campaigns.
const WAKE_TOGETHER: usize = 32;
const WAKE_PAUSE: Duration = Duration::from_millis(10);
/// The pause when a node that starts wakes what nobody leads: nobody has waited for those.
const START_PAUSE: Duration = Duration::from_millis(50);

/// What one member of one shard is asked.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct Question {
    shard: u64,
    incarnation: u32,
    /// The replica that is asked.
    to: u64,
    rest: Rest,
}

/// Asks a node to quiesce replicas. The response says for each whether it did.
#[derive(Serialize, Deserialize)]
pub(crate) struct QuiesceCall(Vec<Question>);

impl PeerCall for QuiesceCall {
    const KIND: CallKind = CallKind::Quiesce;
    const REQUEST_NAME: &'static str = "a question who may rest";
    const RESPONSE_NAME: &'static str = "who rests";
    type Response = Vec<bool>;
}

/// Asks a node to wake groups, each given as (shard, incarnation). The response says for each
/// whether the node leads it.
#[derive(Serialize, Deserialize)]
pub(crate) struct RouseCall(Vec<(u64, u32)>);

impl PeerCall for RouseCall {
    const KIND: CallKind = CallKind::Rouse;
    const REQUEST_NAME: &'static str = "which shards are to wake";
    const RESPONSE_NAME: &'static str = "whether it leads";
    type Response = Vec<bool>;
}

/// Asks a node which of these groups it leads, each given as (shard, incarnation). For each that it
/// leads, the response has its position and whether it is quiesced.
#[derive(Serialize, Deserialize)]
pub(crate) struct LeadsCall(Vec<(u64, u32)>);

impl PeerCall for LeadsCall {
    const KIND: CallKind = CallKind::Leads;
    const REQUEST_NAME: &'static str = "a question who leads";
    const RESPONSE_NAME: &'static str = "who leads";
    type Response = Vec<Option<(Rest, bool)>>;
}

/// What is remembered between two looks.
#[derive(Default)]
struct Memory {
    /// What was seen of shards that are led here and idle, and since when.
    idle: BTreeMap<ReplicaKey, (Idle, Duration)>,
    /// Replicas that are to wake because their leader's node is silent.
    waking: BTreeSet<ReplicaKey>,
    /// Since when there have been replicas that began at rest and that no leader has confirmed.
    unconfirmed_since: Option<Duration>,
}

/// Lets shards rest and wakes them, for ever.
pub(crate) async fn keep(registry: Arc<Registry>) {
    let mut memory = Memory::default();
    let mut look = 0_u32;
    loop {
        tokio::time::sleep(LOOK_INTERVAL).await;
        look = look.wrapping_add(1);
        memory.confirm_leaders(&registry, look.is_multiple_of(LOOKS_PER_REVIEW)).await;
        memory.wake_orphans(&registry);
        if registry.parts().config.quiesce_after_ms != 0 && look.is_multiple_of(LOOKS_PER_ROUND) {
            memory.let_rest(&registry).await;
        }
    }
}

fn is_silent(registry: &Registry, node: NodeId) -> bool {
    node != registry.identity().node_id && !registry.fitness().has_heard(node, SILENCE_MAX)
}

impl Memory {
    /// Asks the leaders' nodes of replicas whether they lead. Those that began at rest and that none
    /// confirms wake; now and then all are asked about, whatever went wrong with one.
    async fn confirm_leaders(&mut self, registry: &Registry, is_round: bool) {
        let mut replicas = registry.replicas();
        let unconfirmed = replicas.iter().any(|replica| replica.is_unconfirmed());
        if !unconfirmed {
            self.unconfirmed_since = None;
        }
        replicas.retain(|replica| replica.is_unconfirmed() || is_round);
        if replicas.is_empty() {
            return;
        }
        let now = registry.parts().seams.clock.monotonic();
        let mut asked: BTreeMap<NodeId, Vec<Arc<Replica>>> = BTreeMap::new();
        let mut unled = Vec::new();
        for replica in &replicas {
            match replica.leader().map(|leader| leader.node_id) {
                Some(node) if node != registry.identity().node_id => {
                    asked.entry(node).or_default().push(Arc::clone(replica));
                }
                Some(_) if replica.is_leader() => {}
                Some(_) => unled.push(Arc::clone(replica)),
                None if replica.is_unconfirmed() => {}
                None => unled.push(Arc::clone(replica)),
            }
        }
        let asked =
            asked.into_iter().map(|(node, replicas)| ask_who_leads(registry, node, replicas));
        unled.extend(join_all(asked).await.into_iter().flatten());
        if unconfirmed
            && SILENCE_MAX <= now.saturating_sub(*self.unconfirmed_since.get_or_insert(now))
        {
            replicas.retain(|replica| replica.is_unconfirmed());
            unled.extend(replicas);
        }
        unled.retain(|replica| replica.is_quiesced());
        if !unled.is_empty() {
            // Not asked about again.
            unled.iter().for_each(|replica| replica.confirm_rest());
            wake_some(unled, Duration::ZERO, START_PAUSE);
        }
    }

    /// Wakes the replicas whose leaders' nodes are silent.
    fn wake_orphans(&mut self, registry: &Registry) {
        let own = registry.identity().node_id;
        let peers = registry.peers().addresses();
        let silent: BTreeSet<NodeId> = peers
            .into_iter()
            .map(|(node, _)| node)
            .filter(|node| is_silent(registry, *node))
            .collect();
        let waking = std::mem::take(&mut self.waking);
        if silent.is_empty() {
            return;
        }
        let mut turns: BTreeMap<u32, Vec<Arc<Replica>>> = BTreeMap::new();
        for replica in registry.replicas() {
            if !replica.is_quiesced() || replica.is_unconfirmed() {
                continue;
            }
            let Some(leader) = replica.leader().map(|leader| leader.node_id) else { continue };
            if leader == own && hears_no_quorum(&replica, &silent) {
                replica.stir();
            }
            let Some(led) = replica.led().filter(|_| silent.contains(&leader)) else { continue };
            self.waking.insert(key(&replica));
            if waking.contains(&key(&replica)) {
                continue;
            }
            let agreed = led.voters.difference(&silent).copied().collect();
            // Without a quorum nobody is elected; it wakes all the same, to be led by whoever comes.
            let turn = turn(replica.shard_id().0, &led.voters, &agreed, own).unwrap_or_default();
            turns.entry(turn).or_default().push(replica);
        }
        for (turn, replicas) in turns {
            tracing::info!(
                replicas = replicas.len(),
                turn,
                "waking quiesced replicas: their leader's node does not answer"
            );
            wake_some(replicas, turn * TURN, WAKE_PAUSE);
        }
    }

    /// Asks the members of the shards that have been idle for long enough whether they rest too.
    async fn let_rest(&mut self, registry: &Registry) {
        let now = registry.parts().seams.clock.monotonic();
        let after = Duration::from_millis(registry.parts().config.quiesce_after_ms);
        let mut due = Vec::new();
        let mut seen = BTreeMap::new();
        for replica in registry.replicas() {
            let Some(idle) = idle(registry, &replica) else { continue };
            let since = match self.idle.remove(&key(&replica)) {
                Some((before, since)) if before == idle => since,
                Some(_) | None => now,
            };
            let asked_ago = match idle.asked_ms {
                0 => Duration::MAX,
                asked_ms => now.saturating_sub(Duration::from_millis(asked_ms)),
            };
            let is_due = after <= asked_ago && SETTLED_AFTER <= now.saturating_sub(since);
            if is_due && due.len() < SHARDS_MAX && replica.settle() {
                due.push((replica.clone(), idle.clone()));
            }
            seen.insert(key(&replica), (idle, since));
        }
        self.idle = seen;
        if due.is_empty() {
            return;
        }
        tokio::time::sleep(DRAIN).await;
        let agreed = ask_members(registry, &due).await;
        for (replica, idle) in due {
            let shard = replica.shard_id();
            let rests = may_rest(registry, &idle, |to| agreed.contains(&(shard, to)));
            if !(rests && replica.rest_as_leader(&idle)) {
                replica.stir();
                self.idle.remove(&key(&replica));
            }
        }
    }
}

/// Asks a node which of some replicas' shards it leads; returns those that it does not. Leaders that
/// rest although a member is awake or not in step are woken.
async fn ask_who_leads(
    registry: &Registry,
    node: NodeId,
    replicas: Vec<Arc<Replica>>,
) -> Vec<Arc<Replica>> {
    let named = |replica: &Arc<Replica>| {
        let GroupId { shard, incarnation } = replica.group();
        (shard, incarnation)
    };
    let call = LeadsCall(replicas.iter().map(named).collect());
    let stands = registry.peers().ask(node, &call, ASK_TIMEOUT).await.unwrap_or_default();
    let (mut unled, mut behind) = (Vec::new(), Vec::new());
    for (replica, stand) in replicas.into_iter().zip(stands) {
        let Some((rest, leader_rests)) = stand else {
            unled.push(replica);
            continue;
        };
        if leader_rests && !(replica.is_quiesced() && replica.is_in_step(rest)) {
            behind.push(named(&replica));
        }
        replica.confirm_rest();
    }
    if !behind.is_empty() {
        rouse_at(registry, node, &behind).await;
    }
    unled
}

/// Asks a node to wake shards that it leads; returns which of them it does lead.
async fn rouse_at(registry: &Registry, node: NodeId, groups: &[(u64, u32)]) -> Option<Vec<bool>> {
    registry.peers().ask(node, &RouseCall(groups.to_vec()), ASK_TIMEOUT).await.ok()
}

/// Says where this node's replicas stand that lead.
pub(crate) fn answer_leads(
    registry: &Registry,
    LeadsCall(groups): LeadsCall,
) -> Vec<Option<(Rest, bool)>> {
    let stand = |(shard, incarnation)| {
        let replica = registry.replica_of_group(GroupId { shard, incarnation });
        replica.and_then(|replica| replica.stand())
    };
    groups.into_iter().map(stand).collect()
}

/// Wakes replicas after a while, a few at a time.
fn wake_some(replicas: Vec<Arc<Replica>>, after: Duration, pause: Duration) {
    tokio::spawn(async move {
        tokio::time::sleep(after).await;
        for some in replicas.chunks(WAKE_TOGETHER) {
            some.iter().for_each(|replica| replica.stir());
            tokio::time::sleep(pause).await;
        }
    });
}

/// Whether a leader that rests hears no quorum of its voters' nodes.
fn hears_no_quorum(replica: &Replica, silent: &BTreeSet<NodeId>) -> bool {
    let voters = replica.voter_nodes();
    voters.difference(silent).count() <= voters.len() / 2
}

/// A shard that is led here and may rest, once it has been so for a while.
fn idle(registry: &Registry, replica: &Replica) -> Option<Idle> {
    let idle = has_no_newborns(registry, replica).then(|| replica.idle()).flatten()?;
    // A member that is alive and lags needs its leader.
    let lags = |(id, node, _): &(u64, u64, bool)| {
        registry.fitness().other(NodeId(*node)).is_some() && !replica.has_acknowledged_all(*id)
    };
    (!idle.members.iter().any(lags)).then_some(idle)
}

/// Whether a replica neither was born a moment ago nor has children that were.
fn has_no_newborns(registry: &Registry, replica: &Replica) -> bool {
    let shard = replica.shard_id();
    !registry.births().is_parent(shard) && registry.births().of(shard).is_none()
}

/// Whether all members that are alive have agreed, a quorum of the voters among them.
fn may_rest(registry: &Registry, idle: &Idle, has_agreed: impl Fn(u64) -> bool) -> bool {
    let mut voters = 1;
    let mut agreed_voters = 1;
    for (id, node, votes) in &idle.members {
        let agrees = has_agreed(*id);
        if !agrees && registry.fitness().other(NodeId(*node)).is_some() {
            return false;
        }
        voters += usize::from(*votes);
        agreed_voters += usize::from(*votes && agrees);
    }
    voters / 2 < agreed_voters
}

/// Asks the nodes of all members, each once. Returns who agreed.
async fn ask_members(
    registry: &Registry,
    due: &[(Arc<Replica>, Idle)],
) -> BTreeSet<(ShardId, u64)> {
    let mut questions: BTreeMap<NodeId, Vec<Question>> = BTreeMap::new();
    for (replica, idle) in due {
        let GroupId { shard, incarnation } = replica.group();
        for (to, node, _) in &idle.members {
            let question = Question { shard, incarnation, to: *to, rest: idle.rest };
            questions.entry(NodeId(*node)).or_default().push(question);
        }
    }
    let asked = questions.into_iter().map(|(node, questions)| async move {
        let call = QuiesceCall(questions);
        let answer = registry.peers().ask(node, &call, ASK_TIMEOUT).await.unwrap_or_default();
        let agreed = call.0.into_iter().zip(answer).filter(|(_, agrees)| *agrees);
        agreed.map(|(question, _)| (ShardId(question.shard), question.to)).collect::<Vec<_>>()
    });
    join_all(asked).await.into_iter().flatten().collect()
}

/// Lets the replicas rest that may, and says which do.
pub(crate) fn answer_quiesce(
    registry: &Registry,
    QuiesceCall(questions): QuiesceCall,
) -> Vec<bool> {
    let rests = |question: &Question| {
        let group = GroupId { shard: question.shard, incarnation: question.incarnation };
        let replica = registry.replica_of_group(group).filter(|_| group != CATALOG_GROUP);
        let Some(replica) = replica.filter(|replica| replica.replica_id().0 == question.to) else {
            return false;
        };
        has_no_newborns(registry, &replica) && replica.rest_as_member(question.rest)
    };
    questions.iter().map(rests).collect()
}

/// Wakes replicas, and says which of them lead.
pub(crate) async fn answer_rouse(registry: &Registry, RouseCall(groups): RouseCall) -> Vec<bool> {
    let woken = groups.into_iter().map(async |(shard, incarnation)| {
        let replica = registry.replica_of_group(GroupId { shard, incarnation })?;
        replica.wake().await;
        Some(replica.is_leader())
    });
    let leads = join_all(woken).await.into_iter().map(Option::unwrap_or_default);
    leads.collect()
}

/// Whether the leader of a shard that rests may be replaced, as a node asks that has not heard of it:
/// not while its node is there. That one is asked to wake the shard then.
///
/// # Errors
/// Why it may not.
pub(crate) async fn may_be_replaced(
    registry: &Registry,
    replica: &Replica,
    from: NodeId,
) -> Result<(), String> {
    if !replica.is_quiesced() {
        return Ok(());
    }
    let Some(led) = replica.led() else {
        replica.wake().await;
        return if replica.is_leader() { Err("it leads".to_owned()) } else { Ok(()) };
    };
    let node = led.leader.node_id;
    if node == from || is_silent(registry, node) {
        return Ok(());
    }
    let GroupId { shard, incarnation } = replica.group();
    let leads = rouse_at(registry, node, &[(shard, incarnation)]).await;
    match leads.and_then(|leads| leads.first().copied()) {
        Some(false) => {
            replica.stir();
            Ok(())
        }
        Some(true) | None => Err("its leader is there".to_owned()),
    }
}
