//! Asks each peer whether it still leads the groups that follow it here, in one call for all of them.
//!
//! This notices what the failure detector cannot: a leader that has resigned or restarted, and a
//! follower that has missed its leader's last message. Such a follower asks for a heartbeat.
//!
//! Not here: what follows from a denial (`health::leadership`).

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use anchorhold_model::NodeId;
use anchorhold_storage::GroupId;
use serde::{Deserialize, Serialize};
use tokio::task::JoinSet;

use crate::health::leadership::STUCK_AFTER;
use crate::host::registry::Registry;
use crate::replica::Replica;
use crate::replica::leader::LeaderPosition;
use crate::transport::CallKind;
use crate::transport::call::PeerCall;

/// Time between two polls for the groups that doubt their leader.
const TICK: Duration = Duration::from_millis(100);
/// Every so many ticks all groups are polled. A peer that has just connected is polled after 1, 2, 4
/// and so on ticks too.
const TICKS_PER_POLL: u32 = 20;
const CALL_TIMEOUT: Duration = Duration::from_secs(2);
/// So many failed polls in a row count as a denial, if they took [`STUCK_AFTER`].
const FAILURES_MAX: u32 = 3;

/// Asks a node which of these groups it leads, each given as (shard, incarnation). For each that it
/// leads, the response has its position and whether it is quiesced.
#[derive(Serialize, Deserialize)]
pub(crate) struct LeadsCall(Vec<(u64, u32)>);

impl PeerCall for LeadsCall {
    const KIND: CallKind = CallKind::Leads;
    const REQUEST_NAME: &'static str = "a question who leads";
    const RESPONSE_NAME: &'static str = "who leads";
    type Response = Vec<Option<(LeaderPosition, bool)>>;
}

/// Asks a node for a heartbeat of these groups, each given as (shard, incarnation). The response says
/// for each whether the node leads it.
#[derive(Serialize, Deserialize)]
pub(crate) struct HeartbeatCall(Vec<(u64, u32)>);

impl PeerCall for HeartbeatCall {
    const KIND: CallKind = CallKind::Rouse;
    const REQUEST_NAME: &'static str = "a request for heartbeats";
    const RESPONSE_NAME: &'static str = "whether it leads";
    type Response = Vec<bool>;
}

/// The polls of one peer.
#[derive(Default)]
struct Schedule {
    connected_ticks: u32,
    /// Whether a poll of all groups is due.
    is_due: bool,
    /// At most one poll, which returns whether it failed.
    in_flight: JoinSet<bool>,
    /// Polls that have failed in a row, and the ticks since the first.
    failures: (u32, u32),
}

impl Schedule {
    fn count_failures(&mut self, has_failed: Option<bool>) {
        let (polls, ticks) = self.failures;
        self.failures = match has_failed {
            Some(false) => (0, 0),
            Some(true) => (polls.saturating_add(1), ticks),
            None => (polls, ticks.saturating_add(polls.min(1))),
        };
    }

    /// Whether one more failure counts as a denial: a stuck leader could not tell its followers.
    fn is_failing(&self, slack: Duration) -> bool {
        FAILURES_MAX <= self.failures.0 && STUCK_AFTER + 4 * slack <= TICK * self.failures.1
    }
}

/// What one peer is asked.
#[derive(Default)]
struct Poll {
    /// The replicas that follow it, each with its term.
    followers: Vec<(Arc<Replica>, u64)>,
    /// The groups that need a heartbeat, if it leads them.
    behind: Vec<(u64, u32)>,
}

/// Polls the peers until the node stops.
pub(crate) async fn run(registry: Arc<Registry>) {
    let mut schedules: BTreeMap<NodeId, Schedule> = BTreeMap::new();
    for tick in (0..TICKS_PER_POLL).cycle() {
        tokio::time::sleep(TICK).await;
        let peers = registry.peers().all();
        schedules.retain(|node, _| peers.contains_key(node));
        // The peers that can be asked now, and whether about all groups.
        let mut ready = BTreeMap::new();
        for (node, peer) in peers {
            let schedule = schedules.entry(node).or_default();
            let ticks = if peer.liveness().take_connected() { 0 } else { schedule.connected_ticks };
            schedule.connected_ticks = TICKS_PER_POLL.min(ticks + 1);
            schedule.is_due |= tick == 0 || schedule.connected_ticks.is_power_of_two();
            let has_failed = schedule.in_flight.try_join_next().and_then(Result::ok);
            // The failure detector already speaks for a lost peer.
            schedule.count_failures(if peer.is_lost() { Some(false) } else { has_failed });
            if schedule.in_flight.is_empty() && !peer.is_lost() {
                ready.insert(node, std::mem::take(&mut schedule.is_due));
            }
        }
        for (node, poll) in plan(&registry, &ready) {
            let schedule = schedules.entry(node).or_default();
            let is_failing = schedule.is_failing(registry.fitness().slack());
            schedule.in_flight.spawn(send(Arc::clone(&registry), node, poll, is_failing));
        }
    }
}

fn plan(registry: &Registry, ready: &BTreeMap<NodeId, bool>) -> BTreeMap<NodeId, Poll> {
    let doubted = std::mem::take(&mut *registry.parts().elections.doubted.lock());
    let due = || ready.iter().filter(|(_, is_due)| **is_due).map(|(node, _)| *node);
    let replicas = match due().next() {
        Some(_) => registry.replicas_and_catalog(),
        None => doubted.iter().filter_map(|group| registry.replica_of_group(*group)).collect(),
    };
    let mut polls: BTreeMap<NodeId, Poll> = BTreeMap::new();
    for replica in replicas.into_iter().filter(|replica| replica.may_follow().is_ok()) {
        if !replica.has_live_leader() {
            // Any node may lead: a replica from a restored data directory knows only earlier members.
            for node in due() {
                polls.entry(node).or_default().behind.push(name(&replica));
            }
        }
        if let (Some(leader), term) = replica.leader_and_term()
            && let Some(is_due) = ready.get(&leader.node_id)
            && (*is_due || doubted.contains(&replica.group()))
        {
            polls.entry(leader.node_id).or_default().followers.push((replica, term));
        }
    }
    polls
}

async fn send(registry: Arc<Registry>, node: NodeId, poll: Poll, is_failing: bool) -> bool {
    let (Poll { followers, mut behind }, mut has_failed) = (poll, false);
    if !followers.is_empty() {
        let call = LeadsCall(followers.iter().map(|(replica, _)| name(replica)).collect());
        let response = registry.peers().ask(node, &call, CALL_TIMEOUT).await;
        has_failed = response.is_err();
        let denials = if is_failing { followers.len() } else { 0 };
        let response = response.unwrap_or_else(|_| vec![None; denials]);
        for ((replica, term), claim) in followers.into_iter().zip(response) {
            replica.note_leader_claim(term, claim.is_some_and(|(at, _)| term <= at.term));
            if claim.is_some_and(|(at, _)| !replica.has_reached(at)) {
                behind.push(name(&replica));
            }
        }
    }
    if !behind.is_empty() {
        drop(registry.peers().ask(node, &HeartbeatCall(behind), CALL_TIMEOUT).await);
    }
    has_failed
}

fn name(replica: &Replica) -> (u64, u32) {
    (replica.group().shard, replica.group().incarnation)
}

/// Responds to a [`LeadsCall`].
pub(crate) fn answer_leads(
    registry: &Registry,
    LeadsCall(groups): LeadsCall,
) -> Vec<Option<(LeaderPosition, bool)>> {
    let claim = |(shard, incarnation)| {
        let replica = registry.replica_of_group(GroupId { shard, incarnation })?;
        Some((replica.leader_position()?, replica.is_quiesced()))
    };
    groups.into_iter().map(claim).collect()
}

/// Responds to a [`HeartbeatCall`].
pub(crate) fn answer_heartbeat(
    registry: &Registry,
    HeartbeatCall(groups): HeartbeatCall,
) -> Vec<bool> {
    let send = |(shard, incarnation)| {
        let replica = registry.replica_of_group(GroupId { shard, incarnation });
        let leader = replica.filter(|replica| replica.claims_leadership());
        leader.inspect(|leader| leader.send_heartbeat()).is_some()
    };
    groups.into_iter().map(send).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn polls_that_fail_for_ten_seconds_are_a_denial_unless_the_nodes_are_busy() {
        let mut schedule = Schedule::default();
        for _ in 0..5 {
            assert!(!schedule.is_failing(Duration::ZERO));
            schedule.count_failures(Some(true));
            (0..TICKS_PER_POLL).for_each(|_| schedule.count_failures(None));
        }
        assert!(schedule.is_failing(Duration::ZERO) && !schedule.is_failing(CALL_TIMEOUT));
        schedule.count_failures(Some(false));
        assert!(!schedule.is_failing(Duration::ZERO));
    }
}
