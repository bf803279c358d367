//! Waits for the next changes of some keys, at whichever replica has them.
//!
//! A round is a long poll at the leader, which applies a write first. If that brings nothing, every
//! other replica is asked once: so a leader that is partitioned, deposed or without the history is
//! noticed without a read barrier. [`Polls`] shares each poll among watches.

mod polls;

use std::sync::{Arc, OnceLock};
use std::time::Duration;

use anchorhold_model::{Anchor, KeyRange, NodeId, ShardDescriptor, ShardId, Timestamp, row};
use anchorhold_proto::{Failure, Reason, WatchPosition};
use futures::StreamExt as _;
use futures::stream::FuturesUnordered;

pub(crate) use self::polls::{FILTERED_CHANGES_MAX, Interest, Polls};
use super::{changes, millis};
use crate::core::routes::RouteTable;
use crate::core::{Core, regions};
use crate::protocol::changes::{ChangeBatch, ChangesAnswer, ChangesCall, ChangesReply};
use crate::protocol::{self, NodeReply, NodeRequest, ShardError};

/// How long one poll waits for a change.
const POLL_TIME: Duration = Duration::from_secs(5);
/// How long a node may take to answer, beyond that.
const ANSWER_TIME: Duration = Duration::from_secs(2);
/// How long rounds may fail before the watch does.
const TROUBLE_TIME_MAX: Duration = Duration::from_secs(10);
/// First pause between rounds that end early, doubled up to [`PAUSE_MAX`].
const PAUSE_MIN: Duration = Duration::from_millis(2);
const PAUSE_MAX: Duration = Duration::from_millis(500);

/// Some keys of one shard, and how far a watch has come for them.
pub(crate) type Cursor = (KeyRange, WatchPosition);

/// How a poll ended.
#[derive(Clone)]
pub(crate) enum Polled {
    /// With what came next.
    Batch(Arc<SharedBatch>),
    /// At this position, with nothing of interest before it.
    Reached(WatchPosition),
    /// The keys belong to several shards.
    Split,
    /// No replica keeps what came next.
    Gone,
    /// With an error for the client.
    Failed(Failure),
}

/// A batch that is decoded once, by the first watch that needs it.
pub(crate) struct SharedBatch {
    /// The position before it.
    pub(crate) after: WatchPosition,
    rows: ChangeBatch,
    decoded: OnceLock<Option<Vec<Change>>>,
}

/// One change of an anchor. An expiry is a removal at the time of expiry.
pub(crate) struct Change {
    pub(crate) time: Timestamp,
    pub(crate) before: Option<Arc<Anchor>>,
    pub(crate) after: Option<Arc<Anchor>>,
}

/// The answers of one round that brought no changes.
#[derive(Clone, Copy, Debug, Default)]
struct Tally {
    replicas: usize,
    voters: usize,
    /// Replicas that are at the position.
    idle: usize,
    /// Replicas that are past the position, without the history.
    gone: usize,
    /// Voters that have nothing after the position.
    voters_quiet: usize,
    voters_gone: usize,
}

/// What a [`Tally`] means.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Verdict {
    /// Nothing has changed.
    Current,
    Gone,
    Unavailable,
    /// Not known yet.
    Open,
}

impl SharedBatch {
    /// The position after it.
    pub(crate) fn reached(&self) -> WatchPosition {
        self.rows.reached
    }

    /// Its changes, then its expiries; `None` if a row cannot be decoded.
    pub(crate) fn changes(&self) -> Option<&[Change]> {
        let decode = |bytes: &Arc<[u8]>| row::decode_anchor(bytes).ok().map(Arc::new);
        let optional = |row: &Option<Arc<[u8]>>| match row {
            Some(row) => decode(row).map(Some),
            None => Some(None),
        };
        let decoded = self.decoded.get_or_init(|| {
            let changes = self.rows.changes.iter().map(|change| {
                let (before, after) = (optional(&change.before)?, optional(&change.after)?);
                Some(Change { time: change.time, before, after })
            });
            let expiries = self.rows.expired.iter().map(|row| {
                let anchor = decode(row)?;
                Some(Change { time: anchor.expire_time?, before: Some(anchor), after: None })
            });
            changes.chain(expiries).collect()
        });
        decoded.as_deref()
    }
}

/// Cuts a range at the borders of shards. Keys without a known shard are parts too.
pub(crate) fn cut(table: &RouteTable, range: &KeyRange) -> Vec<KeyRange> {
    let owned = table.overlapping(range).map(|shard| shard.range.intersect(range));
    owned.chain(table.gaps(range)).collect()
}

async fn poll(core: &Core, cursor: Cursor) -> Polled {
    let (range, mut pause) = (cursor.0, PAUSE_MIN);
    let mut trouble_since = None;
    loop {
        // The account may have been pinned since the watch began.
        let (account, region) = (range.start.account(), &core.place.region);
        if let Err(failure) = regions::check_residency(&core.catalog(), account, region) {
            return Polled::Failed(failure);
        }
        let table = core.routes.table();
        if 1 < cut(&table, &range).len() {
            return Polled::Split;
        }
        let (shard, begun) = (table.of_key(range.start).cloned(), core.clock.monotonic());
        drop(table);
        let mut tally = Tally::default();
        if let Some(shard) = shard
            && let Some(polled) = round(core, &shard, cursor, &mut tally).await
        {
            return polled;
        }
        let now = core.clock.monotonic();
        let trouble = now.saturating_sub(*trouble_since.get_or_insert(now));
        match tally.verdict(TROUBLE_TIME_MAX <= trouble) {
            Verdict::Current => trouble_since = None,
            Verdict::Open => {}
            Verdict::Gone => return Polled::Gone,
            Verdict::Unavailable => {
                return Polled::Failed(core.failure_at(range.start, &ShardError::NoReplica, None));
            }
        }
        if now.saturating_sub(begun) < POLL_TIME / 2 {
            tokio::time::sleep(pause).await;
            pause = (2 * pause).min(PAUSE_MAX);
        } else {
            pause = PAUSE_MIN;
        }
    }
}

/// Waits at one replica, then asks the others. `None` if that does not end the poll.
async fn round(
    core: &Core,
    shard: &ShardDescriptor,
    (range, after): Cursor,
    tally: &mut Tally,
) -> Option<Polled> {
    (tally.replicas, tally.voters) = (shard.replicas.len(), shard.voters().count());
    let call = ChangesCall { shard: shard.shard_id, range, after, wait_ms: millis(POLL_TIME) };
    let first = first_choice(core, shard)?;
    // A replica here costs nothing to wait at, and is not held up by a leader that hangs.
    let here = async {
        if first != core.place.node && shard.replica_on(core.place.node).is_some() {
            let reply = changes::serve(core, call).await;
            if matches!(reply.answer, ChangesAnswer::Batch(_)) {
                return Some(reply);
            }
        }
        std::future::pending().await
    };
    let reply = tokio::select! {
        biased;
        reply = here => reply,
        reply = ask(core, first, call) => reply,
    };
    let (mut answered, call) = ((first, reply), ChangesCall { wait_ms: 0, ..call });
    let others = shard.replicas.iter().map(|replica| replica.node_id).filter(|it| *it != first);
    let mut others: FuturesUnordered<_> =
        others.map(|node| async move { (node, ask(core, node, call).await) }).collect();
    loop {
        if let (node, Some(reply)) = answered {
            let is_voter = shard.voters().any(|voter| voter.node_id == node);
            if let Some(polled) = note(core, shard.shard_id, is_voter, (after, reply), tally) {
                return Some(polled);
            }
        }
        answered = others.next().await?;
    }
}

/// Takes in one reply. `None` if it does not end the poll.
fn note(
    core: &Core,
    shard: ShardId,
    is_voter: bool,
    (after, reply): (WatchPosition, ChangesReply),
    tally: &mut Tally,
) -> Option<Polled> {
    // What a replica without news says of the leader may be older than what is known.
    let is_news = matches!(reply.answer, ChangesAnswer::Batch(_));
    if reply.leader.is_some() && (is_news || core.routes.leader(shard).is_none()) {
        core.routes.set_leader(shard, reply.leader);
    }
    let vote = usize::from(is_voter);
    match reply.answer {
        ChangesAnswer::Batch(rows) => {
            return Some(Polled::Batch(Arc::new(SharedBatch {
                after,
                rows,
                decoded: OnceLock::new(),
            })));
        }
        ChangesAnswer::Lost => return Some(Polled::Failed(token_lost())),
        ChangesAnswer::Idle => {
            tally.idle += 1;
            tally.voters_quiet += vote;
        }
        ChangesAnswer::Behind => tally.voters_quiet += vote,
        ChangesAnswer::Gone => {
            tally.gone += 1;
            tally.voters_gone += vote;
        }
        ChangesAnswer::Elsewhere(descriptors) => {
            core.routes.learn(descriptors);
        }
    }
    None
}

/// The failure of a position from an earlier incarnation.
pub(crate) fn token_lost() -> Failure {
    let message = "a region failover may have undone changes that this watch has delivered: start \
                   again with the existing anchors and no resume token";
    Failure::new(Reason::ResumeTokenLost, message)
}

/// Where to wait: at the leader, or else at the nearest replica whose node answers.
fn first_choice(core: &Core, shard: &ShardDescriptor) -> Option<NodeId> {
    let here = core.host.replica(shard.shard_id).and_then(|replica| replica.leader());
    let leaders = [here.map(|leader| leader.node_id), core.routes.leader(shard.shard_id)];
    let voters = shard.voters().map(|voter| voter.node_id);
    let all = shard.replicas.iter().map(|replica| replica.node_id);
    let mut nodes = leaders.into_iter().flatten().chain([core.place.node]).chain(voters).chain(all);
    let found = nodes.find(|node| shard.replica_on(*node).is_some() && !core.host.is_silent(*node));
    found.or(shard.replicas.first().map(|replica| replica.node_id))
}

/// `None` if the node does not answer.
async fn ask(core: &Core, node: NodeId, call: ChangesCall) -> Option<ChangesReply> {
    if node == core.place.node {
        return Some(changes::serve(core, call).await);
    }
    if core.host.is_silent(node) {
        return None;
    }
    let content = protocol::encode(&NodeRequest::Changes(call)).ok()?;
    let timeout = Duration::from_millis(call.wait_ms) + ANSWER_TIME;
    let bytes = Box::pin(core.host.forward(node, content, timeout)).await.ok()?;
    let Ok(NodeReply::Changes(reply)) = protocol::decode(&bytes) else { return None };
    Some(reply)
}

impl Tally {
    /// `is_late`: whether rounds have failed for so long that silent replicas are not waited for.
    fn verdict(self, is_late: bool) -> Verdict {
        let is_majority = |count: usize| self.voters < 2 * count;
        if self.gone == 0 && 0 < self.idle && is_majority(self.voters_quiet) {
            Verdict::Current
        } else if 0 < self.gone && self.gone == self.replicas
            || is_late && is_majority(self.voters_gone)
        {
            Verdict::Gone
        } else if is_late {
            Verdict::Unavailable
        } else {
            Verdict::Open
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The verdicts on three voters, early and late.
    fn verdicts(idle: usize, behind: usize, gone: usize) -> [Verdict; 2] {
        let (voters_quiet, voters_gone) = (idle + behind, gone);
        let tally = Tally { replicas: 3, voters: 3, idle, gone, voters_quiet, voters_gone };
        [false, true].map(|is_late| tally.verdict(is_late))
    }

    #[test]
    fn silence_means_no_change_only_if_a_majority_of_voters_confirms_it() {
        assert_eq!(verdicts(2, 0, 0), [Verdict::Current; 2]);
        assert_eq!(verdicts(1, 1, 0), [Verdict::Current; 2]);
        let fails = [Verdict::Open, Verdict::Unavailable];
        assert_eq!(verdicts(1, 0, 0), fails, "a partitioned replica");
        assert_eq!(verdicts(0, 3, 0), fails, "a position that nobody has reached");
        assert_eq!(verdicts(2, 0, 1), fails, "one replica is further");
    }

    #[test]
    fn a_history_is_given_up_at_once_only_if_no_replica_can_have_it() {
        assert_eq!(verdicts(0, 0, 3), [Verdict::Gone; 2]);
        assert_eq!(verdicts(0, 0, 2), [Verdict::Open, Verdict::Gone]);
        assert_eq!(Tally::default().verdict(false), Verdict::Open, "no route is known");
    }
}
