//! Replicas that could not answer a read: they are asked last for such reads for a while.
//!
//! Who lacks what its leader has, or does not reach it, is mostly no better a moment later, and each
//! read would wait there anew. Other reads it may answer well: those of another level, or without a
//! session that has seen something.
//!
//! Nodes that did not answer at all are tracked here too, in [`Silence`].

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use anchorhold_model::{NodeId, ShardId};
use parking_lot::Mutex;

use crate::protocol::{Level, ShardRequest};

/// How long a replica is asked after all others.
const REST: Duration = Duration::from_secs(5);
/// Lags that are remembered, at most; beyond it all are forgotten, which costs a try each.
const LAGS_MAX: usize = 16_384;
/// How long a node that did not answer is asked after all others.
const SILENCE_REST: Duration = Duration::from_secs(1);

/// Who lags, and until when that counts.
#[derive(Default)]
pub struct Lagging {
    until: Mutex<BTreeMap<Lag, Duration>>,
    failed_reads: AtomicU64,
}

/// A replica, and the reads that it could not answer.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct Lag {
    shard: ShardId,
    node: NodeId,
    level: Level,
    has_session: bool,
}

impl Lag {
    /// `None` for what is no read, or takes whatever a replica has.
    fn of(shard: ShardId, node: NodeId, request: &ShardRequest) -> Option<Self> {
        let read = request.read()?;
        let (level, has_session) = (read.level, read.at_least.is_some());
        (level != Level::Local || has_session).then_some(Self { shard, node, level, has_session })
    }
}

impl Lagging {
    /// How often a read has waited for a replica in vain.
    pub fn failed_reads(&self) -> u64 {
        self.failed_reads.load(Ordering::Relaxed)
    }

    pub(crate) fn begin(
        &self,
        shard: ShardId,
        node: NodeId,
        request: &ShardRequest,
        now: Duration,
    ) {
        let Some(lag) = Lag::of(shard, node, request) else { return };
        self.failed_reads.fetch_add(1, Ordering::Relaxed);
        let mut lags = self.until.lock();
        if LAGS_MAX <= lags.len() {
            lags.clear();
        }
        lags.insert(lag, now + REST);
    }

    pub(crate) fn lasts(
        &self,
        shard: ShardId,
        node: NodeId,
        request: &ShardRequest,
        now: Duration,
    ) -> bool {
        let Some(lag) = Lag::of(shard, node, request) else { return false };
        self.until.lock().get(&lag).is_some_and(|until| now < *until)
    }
}

/// Nodes that did not answer, and until when they are asked last.
#[derive(Default)]
pub(crate) struct Silence(Mutex<BTreeMap<NodeId, Duration>>);

impl Silence {
    pub(crate) fn begin(&self, node: NodeId, now: Duration) {
        self.0.lock().insert(node, now + SILENCE_REST);
    }

    pub(crate) fn end(&self, node: NodeId) {
        self.0.lock().remove(&node);
    }

    pub(crate) fn lasts(&self, node: NodeId, now: Duration) -> bool {
        self.0.lock().get(&node).is_some_and(|until| now < *until)
    }
}

#[cfg(test)]
mod tests {
    use anchorhold_model::Timestamp;

    use super::*;
    use crate::protocol::{Read, Seen};

    #[test]
    fn a_replica_that_could_not_answer_a_read_rests_from_such_reads_alone() {
        let (lagging, now) = (Lagging::default(), Duration::from_secs(9));
        let get =
            |level, at_least| ShardRequest::Get { ids: Vec::new(), read: Read { level, at_least } };
        let seen = Some(Seen { incarnation: 1, revision: 7, shard_time: Timestamp(0) });
        let strict = get(Level::Linearizable, None);
        let lasts = |shard, node, request: &ShardRequest, now| {
            lagging.lasts(ShardId(shard), NodeId(node), request, now)
        };
        lagging.begin(ShardId(1), NodeId(2), &strict, now);
        assert!(lasts(1, 2, &strict, now));
        assert!(!lasts(1, 2, &strict, now + REST));
        assert!(!lasts(1, 3, &strict, now) && !lasts(2, 2, &strict, now));
        let stale = Level::BoundedStaleness { staleness_max: REST };
        for other in [get(stale, None), get(Level::Linearizable, seen), get(Level::Local, seen)] {
            assert!(!lasts(1, 2, &other, now), "{other:?}");
        }
        // What takes whatever there is stays here, and a tick is its leader's.
        for other in [get(Level::Local, None), ShardRequest::Tick { due: Timestamp(0) }] {
            lagging.begin(ShardId(1), NodeId(2), &other, now);
            assert!(!lasts(1, 2, &other, now), "{other:?}");
        }
    }

    #[test]
    fn no_more_is_remembered_than_there_is_room_for() {
        let (lagging, now) = (Lagging::default(), Duration::from_secs(9));
        let read = Read { level: Level::Linearizable, at_least: None };
        let get = ShardRequest::Get { ids: Vec::new(), read };
        for shard in (0..).take(2 * LAGS_MAX + 1) {
            lagging.begin(ShardId(shard), NodeId(2), &get, now);
        }
        assert_eq!(lagging.until.lock().len(), 1);
    }

    #[test]
    fn a_node_that_was_silent_rests_until_it_answers_or_a_moment_has_passed() {
        let silence = Silence::default();
        let (node, now) = (NodeId(1), Duration::from_secs(9));
        silence.begin(node, now);
        assert!(silence.lasts(node, now) && !silence.lasts(NodeId(2), now));
        assert!(!silence.lasts(node, now + SILENCE_REST));
        silence.end(node);
        assert!(!silence.lasts(node, now));
    }
}
