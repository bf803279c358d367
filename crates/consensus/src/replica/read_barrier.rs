//! When may a read be served from what this replica has applied?

use std::convert::Infallible;
use std::time::Duration;

use anchorhold_model::{Epoch, Timestamp};
use openraft::async_runtime::WatchReceiver;

use super::Replica;
use super::leader::LEADS_CHECK;
use crate::error::{LeaderHint, ReadError};
use crate::format::wire::{self, MessageKind, ReadIndexMessage};
#[cfg(debug_assertions)]
use crate::hooks::Mutant;
use crate::log::fence::Fence;
use crate::read::{ReadLevel, ReadView};
use crate::replica::read_index::{Confirmed, RoundFailure};
use crate::replica::read_quorum::ReadQuorum;
use crate::replica::shared_barrier::SharedBarrier;
use crate::transport::stream::Question;
use crate::transport::timeout::PeerTimeout;

/// Wait between attempts to reach a leader within one read.
const RETRY_PAUSE: Duration = Duration::from_millis(20);
/// How long a read waits for an election before it tries the last known leader again.
const ELECTION_WAIT: Duration = Duration::from_millis(200);
/// How long a follower waits for a commit before it fetches it.
const COMMIT_PATIENCE: Duration = Duration::from_millis(2);

impl Replica {
    /// One confirmed index: from this replica if it leads, else from the leader. `sent` has the requests
    /// that were sent in advance.
    async fn confirm(
        &self,
        timeout: Duration,
        mut sent: Option<ReadQuorum>,
    ) -> Result<u64, RoundFailure> {
        // A replica that is removed while a read waits never hears of a leader again.
        self.check_stopped().map_err(RoundFailure::Stopped)?;
        self.note_activity();
        #[cfg(debug_assertions)]
        if self.seams.hooks.has(Mutant::ReadWithoutQuorum) && self.calls_itself_leader() {
            return Ok(self.applied.borrow().end.saturating_sub(1));
        }
        if !self.has_live_leader() {
            sent = None;
            self.note_waiting_call();
            let known = self.leader_and_term();
            let elected = self.until(|metrics| {
                let leader = self.leader_of(metrics);
                leader.is_some() && (leader, metrics.current_term) != known
            });
            drop(tokio::time::timeout(ELECTION_WAIT, elected).await);
        }
        // Boxed only if it runs, which keeps the future of every read small.
        let round = async { Box::pin(self.confirm_by_round(timeout)).await };
        match sent.or_else(|| ReadQuorum::ask(self)) {
            Some(quorum) => quorum.confirm(self, timeout, round).await,
            None => round.await,
        }
    }

    /// One index that the leader confirms with heartbeats to all members.
    async fn confirm_by_round(&self, timeout: Duration) -> Result<u64, RoundFailure> {
        if self.is_leader() {
            let confirmed = self.while_leading(timeout, self.rounds.confirm()).await;
            return confirmed.unwrap_or(Err(RoundFailure::NoQuorum));
        }
        let leader = self.leader().ok_or(RoundFailure::NotLeader)?;
        let peer = self.peers.get(leader.node_id).ok_or(RoundFailure::NotLeader)?;
        let question = Question {
            group: self.group,
            kind: MessageKind::ReadIndex,
            content: wire::encode(&ReadIndexMessage { to: leader.replica_id.0 }),
            may_wait: false,
        };
        let answer = peer.control.ask(question).map_err(|_| RoundFailure::NoQuorum)?;
        let answer = tokio::select! {
            answer = answer.receive(PeerTimeout::exact(timeout)) => answer,
            () = self.led_by_another_than(leader) => return Err(RoundFailure::NotLeader),
        };
        match answer {
            Ok((MessageKind::Answer, content)) => {
                wire::decode("a read index", &content).map_err(|_| RoundFailure::NoQuorum)
            }
            Ok(_) | Err(_) => {
                self.doubt_leader();
                Err(RoundFailure::NotLeader)
            }
        }
    }

    /// Ends when another leader is known here than this one, from whom no answer will come then.
    async fn led_by_another_than(&self, asked: LeaderHint) {
        loop {
            tokio::time::sleep(LEADS_CHECK).await;
            if self.leader().is_some_and(|leader| leader != asked) {
                return;
            }
        }
    }

    /// Asks for a confirmation until there is one or time is up. The first try uses the requests that
    /// were sent in advance, at the time beside them.
    pub(super) async fn confirm_until(
        &self,
        deadline: Duration,
        sent: Option<(Duration, ReadQuorum)>,
    ) -> Result<Confirmed, ReadError> {
        let shard = self.shard_id();
        let now = || self.freshness.now();
        let (sent_at, mut sent) = sent.unzip();
        match retry_until(deadline, now, |timeout| self.confirm(timeout, sent.take())).await {
            Ok(Confirmed { asked, index }) => {
                let confirmed = Confirmed { asked: sent_at.unwrap_or(asked), index };
                self.freshness.note(confirmed);
                Ok(confirmed)
            }
            Err(RoundFailure::Stopped(reason)) => Err(ReadError::Stopped { shard, reason }),
            Err(RoundFailure::NotLeader | RoundFailure::NoQuorum) => {
                Err(ReadError::NoLeader { shard })
            }
        }
    }

    async fn wait_applied(&self, index: u64, timeout: Duration) -> Result<(), ReadError> {
        let timeout = if self.is_kept_from(index) { Duration::ZERO } else { timeout };
        let mut applied = self.applied.clone();
        let waited = tokio::time::timeout(timeout, applied.wait_for(|a| index < a.end)).await;
        match waited {
            Ok(Ok(_)) => Ok(()),
            Ok(Err(_)) => {
                Err(ReadError::Stopped { shard: self.shard_id(), reason: "it has ended".into() })
            }
            Err(_) => Err(ReadError::Behind {
                shard: self.shard_id(),
                applied: self.applied.borrow().end.checked_sub(1),
                needed: index,
            }),
        }
    }

    /// Whether its log lacks an entry and takes none: it will not come before the disk has room.
    fn is_kept_from(&self, index: u64) -> bool {
        !self.takes_entries() && self.raft.metrics().borrow_watched().last_log_index < Some(index)
    }

    /// Whether it has anything of its shard: a new one waits for its first snapshot or entries.
    pub fn has_begun(&self) -> bool {
        self.applied.borrow().end != 0
    }

    fn view(&self, staleness: Option<Duration>) -> ReadView {
        ReadView { shard: self.state(), staleness, leader: self.is_leader() }
    }

    /// Waits until a read at this level may be served from what is applied here. Works on any
    /// replica: a follower asks the leader for its read index.
    ///
    /// # Errors
    /// [`ReadError`] if that is not reached in time.
    pub async fn read_barrier(
        &self,
        level: ReadLevel,
        timeout: Duration,
    ) -> Result<ReadView, ReadError> {
        self.read_barrier_within(level, timeout, timeout, None).await
    }

    /// As [`read_barrier`](Self::read_barrier), for who may ask another replica: once the leader has said
    /// what is committed, this one has `lag_max` to apply it. A linearizable read takes the read index of
    /// its call's `shared` barrier.
    ///
    /// # Errors
    /// [`ReadError`] if that is not reached in time.
    pub async fn read_barrier_within(
        &self,
        level: ReadLevel,
        timeout: Duration,
        lag_max: Duration,
        shared: Option<&SharedBarrier>,
    ) -> Result<ReadView, ReadError> {
        let shard = self.shard_id();
        self.check_stopped().map_err(|reason| ReadError::Stopped { shard, reason })?;
        if let Some(fence @ Fence::Ahead) = self.fence() {
            // What its leader has committed has the indexes of other entries here.
            return Err(ReadError::Stopped { shard, reason: fence.to_string() });
        }
        let deadline = self.freshness.now() + timeout;
        let patience = || deadline.saturating_sub(self.freshness.now()).min(lag_max);
        match level {
            ReadLevel::Linearizable => {
                let index = match shared.filter(|shared| shared.is_of(self)) {
                    Some(shared) => shared.index(self, deadline).await?,
                    None => self.confirm_until(deadline, None).await?.index,
                };
                self.wait_applied(index, patience()).await?;
                Ok(self.view(Some(Duration::ZERO)))
            }
            ReadLevel::BoundedStaleness { staleness_max } => {
                #[cfg(debug_assertions)]
                let staleness_max = self.seams.hooks.staleness_max(staleness_max);
                let applied_end = self.applied.borrow().end;
                if let Some(confirmed) = self.freshness.newest(applied_end) {
                    let staleness = self.freshness.now().saturating_sub(confirmed.asked);
                    if staleness <= staleness_max {
                        return Ok(self.view(Some(staleness)));
                    }
                }
                let confirmed = self.confirm_until(deadline, None).await?;
                self.wait_applied(confirmed.index, patience()).await?;
                // Judged where the view is taken: waiting took time too.
                let staleness = self.freshness.now().saturating_sub(confirmed.asked);
                if staleness_max < staleness {
                    return Err(ReadError::Behind {
                        shard,
                        applied: self.applied.borrow().end.checked_sub(1),
                        needed: confirmed.index,
                    });
                }
                Ok(self.view(Some(staleness)))
            }
            ReadLevel::Local => {
                if !self.has_begun() {
                    // It waits for its first snapshot: that it holds nothing says nothing.
                    return Err(ReadError::Behind { shard, applied: None, needed: 0 });
                }
                let applied_end = self.applied.borrow().end;
                let newest = self.freshness.newest(applied_end);
                let now = self.freshness.now();
                Ok(self.view(newest.map(|confirmed| now.saturating_sub(confirmed.asked))))
            }
        }
    }

    /// Lets the followers of a leader know at once how far it has committed: the heartbeats of a read
    /// round say it, and are not held back.
    pub(crate) async fn tell_commit(&self) {
        self.note_activity();
        drop(self.rounds.confirm().await);
    }

    /// Lets the leader say to this follower how far it has committed: it would wait for entries to say
    /// it with. Never ends.
    async fn fetch_commit(&self, timeout: Duration) -> Infallible {
        tokio::time::sleep(COMMIT_PATIENCE).await;
        if !self.is_leader() {
            drop(self.confirm(timeout, None).await);
        }
        std::future::pending().await
    }

    /// Waits until this replica has applied a revision and a shard time (session tokens), or until
    /// its shard has other bounds than at `epoch`: one that was cut need never get there.
    ///
    /// # Errors
    /// [`ReadError::Behind`] if nothing of that happens in time.
    pub async fn wait_for_moment(
        &self,
        revision: u64,
        shard_time: Timestamp,
        epoch: Epoch,
        timeout: Duration,
    ) -> Result<ReadView, ReadError> {
        let mut applied = self.applied.clone();
        // The state is there before whoever waits is woken.
        let is_over = applied.wait_for(|_| {
            let shard = self.state();
            (revision, shard_time) <= (shard.revision, shard.shard_time)
                || !epoch.routes_to(shard.descriptor.epoch)
        });
        let waited = tokio::select! {
            biased;
            waited = tokio::time::timeout(timeout, is_over) => waited,
            never = self.fetch_commit(timeout) => match never {},
        };
        match waited {
            Ok(Ok(_)) => Ok(self.view(None)),
            Ok(Err(_)) => {
                Err(ReadError::Stopped { shard: self.shard_id(), reason: "it has ended".into() })
            }
            Err(_) => Err(ReadError::Behind {
                shard: self.shard_id(),
                applied: self.applied.borrow().end.checked_sub(1),
                needed: revision,
            }),
        }
    }
}

/// Repeats `confirm` until it gives an index. Ends at the deadline, not after it: the caller has only a
/// few milliseconds left to tell its client why the read failed.
async fn retry_until<Attempt: Future<Output = Result<u64, RoundFailure>>>(
    deadline: Duration,
    now: impl Fn() -> Duration,
    mut confirm: impl FnMut(Duration) -> Attempt,
) -> Result<Confirmed, RoundFailure> {
    loop {
        let asked = now();
        let left = deadline.saturating_sub(asked);
        if left.is_zero() {
            return Err(RoundFailure::NoQuorum);
        }
        // A try is not repeated only because it is slow: it ends by itself if its leader is replaced.
        match tokio::time::timeout(left, confirm(left)).await {
            Ok(Ok(index)) => return Ok(Confirmed { asked, index }),
            Ok(Err(stopped @ RoundFailure::Stopped(_))) => return Err(stopped),
            Ok(Err(RoundFailure::NotLeader | RoundFailure::NoQuorum)) => {
                tokio::time::sleep(RETRY_PAUSE.min(deadline.saturating_sub(now()))).await;
            }
            Err(_) => return Err(RoundFailure::NoQuorum),
        }
    }
}

#[cfg(test)]
mod tests {
    use tokio::time::{Instant, sleep};

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_read_without_a_quorum_ends_at_its_deadline() {
        let deadline = Duration::from_millis(480);
        // A try that fails at once, one that fails just before or at the deadline, a slow wake-up.
        for attempt_ms in [0, 475, 480, 2000] {
            let begun = Instant::now();
            let confirm = |_| async move {
                sleep(Duration::from_millis(attempt_ms)).await;
                Err(RoundFailure::NoQuorum)
            };
            let result = retry_until(deadline, || begun.elapsed(), confirm).await;
            assert!(matches!(result, Err(RoundFailure::NoQuorum)), "{result:?}");
            assert_eq!(begun.elapsed(), deadline, "tries of {attempt_ms} ms");
        }
    }
}
