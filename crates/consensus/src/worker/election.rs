//! Runs the campaigns and leadership transfers of all replicas of a node, a few at a time.
//!
//! A replica is checked when it asks for that, and when its wait is over. All are checked when the
//! verdict on a peer changes, and once a second, which also notices a stuck leader. A check sends no
//! message.
//!
//! Invariant: at most [`RUNNING_MAX`] actions run at once, and at most one for each group.
//!
//! Not here: what a replica should do (`health::leadership`).

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use anchorhold_model::{NodeId, ReplicaId};
use anchorhold_storage::GroupId;
use futures::stream::FuturesUnordered;
use futures::{FutureExt as _, StreamExt as _};

use crate::health::leadership::Action;
use crate::host::registry::Registry;
use crate::replica::Replica;
use crate::replica::election::Priority;
use crate::seams::BoxFuture;

/// Campaigns, transfers and confirmations that a node runs at once.
const RUNNING_MAX: usize = 32;
/// Time between two checks of all replicas.
const SWEEP_INTERVAL: Duration = Duration::from_secs(1);

struct ElectionWorker {
    registry: Arc<Registry>,
    /// When to check groups again.
    timers: BTreeSet<(Duration, GroupId)>,
    /// The groups that wait for a permit, by priority and then by arrival.
    queue: BTreeSet<(Priority, Duration, GroupId)>,
    /// The place of each group in `queue`.
    queued: BTreeMap<GroupId, (Priority, Duration)>,
    running: BTreeSet<GroupId>,
    actions: FuturesUnordered<BoxFuture<'static, GroupId>>,
}

/// Elects leaders until the node stops.
pub(crate) async fn run(registry: Arc<Registry>) {
    let (clock, elections) = (&registry.parts().seams.clock, &registry.parts().elections);
    let mut worker = ElectionWorker {
        registry: Arc::clone(&registry),
        timers: BTreeSet::new(),
        queue: BTreeSet::new(),
        queued: BTreeMap::new(),
        running: BTreeSet::new(),
        actions: FuturesUnordered::new(),
    };
    let mut swept_at = clock.monotonic();
    worker.sweep(Duration::ZERO);
    loop {
        let sweep_at = swept_at + SWEEP_INTERVAL + registry.fitness().starvation_delay();
        let wake_at = worker.timers.first().map_or(sweep_at, |(at, _)| sweep_at.min(*at));
        tokio::select! {
            biased;
            () = registry.peers().verdict_changed() => worker.follow_liveness(),
            Some(group) = worker.actions.next() => {
                worker.running.remove(&group);
                worker.check_group(group);
            }
            () = elections.wake.notified() => {}
            () = tokio::time::sleep(wake_at.saturating_sub(clock.monotonic())) => {}
        }
        let now = clock.monotonic();
        if sweep_at <= now {
            // Time in which this process did not run makes no leader stuck.
            worker.sweep((now - swept_at).min(2 * SWEEP_INTERVAL));
            swept_at = now;
        }
        let mut due = std::mem::take(&mut *elections.unchecked.lock());
        while worker.timers.first().is_some_and(|(at, _)| *at <= now) {
            due.extend(worker.timers.pop_first().map(|(_, group)| group));
        }
        due.into_iter().for_each(|group| worker.check_group(group));
        worker.start_actions();
    }
}

impl ElectionWorker {
    fn sweep(&mut self, elapsed: Duration) {
        let quiesce_after = Duration::from_millis(self.registry.parts().config.quiesce_after_ms);
        let own = self.registry.identity().node_id;
        let mut watched = BTreeSet::new();
        for replica in self.registry.replicas_and_catalog() {
            replica.track_progress(elapsed, quiesce_after);
            self.check(&replica);
            let voters = replica.voter_nodes();
            if voters.contains(&own) {
                watched.extend(voters);
            }
        }
        for peer in watched.into_iter().filter_map(|node| self.registry.peers().get(node)) {
            peer.liveness().watch();
        }
    }

    /// Checks all replicas after a peer was lost or has returned.
    fn follow_liveness(&mut self) {
        let peers = self.registry.peers().all().into_iter();
        let returned = peers.filter(|(_, peer)| peer.liveness().take_returned());
        let returned: BTreeSet<NodeId> = returned.map(|(node, _)| node).collect();
        for replica in self.registry.replicas_and_catalog() {
            if !returned.is_empty() {
                replica.retry_appends(|node| returned.contains(&node));
                replica.reset_election_backoff();
            }
            self.check(&replica);
        }
    }

    fn check_group(&mut self, group: GroupId) {
        if let Some(replica) = self.registry.replica_of_group(group) {
            self.check(&replica);
        }
    }

    /// Decides for one replica, and sets its timer or queues it.
    fn check(&mut self, replica: &Replica) -> Action {
        let (group, (action, priority)) = (replica.group(), replica.check_leadership());
        let queued_at = self.dequeue(group);
        if let Action::WaitUntil(at) = action {
            self.timers.insert((at, group));
        } else if matches!(action, Action::Campaign(_) | Action::Transfer(_) | Action::Confirm)
            && !self.running.contains(&group)
        {
            let at = queued_at.unwrap_or_else(|| self.registry.parts().seams.clock.monotonic());
            self.queued.insert(group, (priority, at));
            self.queue.insert((priority, at, group));
        }
        action
    }

    /// Takes a group out of the queue. Returns since when it has waited, if it was there.
    fn dequeue(&mut self, group: GroupId) -> Option<Duration> {
        let (priority, at) = self.queued.remove(&group)?;
        self.queue.remove(&(priority, at, group));
        Some(at)
    }

    fn start_actions(&mut self) {
        while self.running.len() < RUNNING_MAX
            && let Some(&(_, _, group)) = self.queue.first()
        {
            // The group may have got a leader while it waited.
            let replica = self.registry.replica_of_group(group);
            let checked = replica.map(|replica| (self.check(&replica), replica));
            if let (Some(_), Some((action, replica))) = (self.dequeue(group), checked) {
                self.running.insert(group);
                self.actions.push(act(replica, action).boxed());
            }
        }
    }
}

async fn act(replica: Arc<Replica>, action: Action) -> GroupId {
    if let Action::Transfer(target) = action {
        replica.hand_over_to(ReplicaId(target)).await;
    } else if action == Action::Confirm {
        replica.confirm_leadership().await;
    } else {
        replica.run_campaign().await;
    }
    replica.back_off();
    replica.group()
}
