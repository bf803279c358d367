//! Keeps the recent changes of every replica on this node, in memory, for watches.
//!
//! Input is what consensus applies; output are the changes of some keys after a revision. The
//! histories are derived state: one begins anew when its replica opens or installs a snapshot.
//!
//! Invariant: together they stay within `limits.watch_history_bytes_max`, at the cost of the largest.
//!
//! Not here: expiries, which change no row (`shard::changes`), choosing a replica (`shard::follow`),
//! the stream (`coordinator::watch`).

mod history;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use anchorhold_consensus::Clock;
use anchorhold_model::apply::Applied;
use anchorhold_model::{KeyRange, ShardId, ShardState};
use metrics::gauge;
use parking_lot::Mutex;
use tokio::sync::watch;

use self::history::History;
use crate::config::Limits;
use crate::protocol::changes::RowChange;
use crate::telemetry::name;

pub(crate) use self::history::{Slice, Unread};

/// Time between two looks for changes that are too old.
const DROP_INTERVAL: Duration = Duration::from_secs(5);
/// The part of the byte limit that is freed at once: finding the largest history looks at all.
const EVICTED_SHARE: usize = 1_024;

/// The histories of all replicas of this node.
pub(crate) struct Histories {
    inner: Mutex<Inner>,
    bytes_max: usize,
    age_max: Duration,
    clock: Arc<dyn Clock>,
}

#[derive(Default)]
struct Inner {
    shards: BTreeMap<ShardId, History>,
    /// Of all histories in `shards`.
    bytes: usize,
}

impl Inner {
    fn take(&mut self, shard: ShardId) -> Option<History> {
        let history = self.shards.remove(&shard)?;
        self.bytes -= history.bytes();
        Some(history)
    }

    fn put(&mut self, shard: ShardId, history: History) {
        self.take(shard);
        self.bytes += history.bytes();
        self.shards.insert(shard, history);
    }

    /// The history that continues from a state: the one that is kept, or else an empty one.
    fn take_at(&mut self, state: &ShardState) -> History {
        let kept = self.take(state.descriptor.shard_id).filter(|history| history.is_at(state));
        kept.unwrap_or_else(|| History::new(state))
    }

    fn evict(&mut self, bytes_max: usize) {
        while bytes_max < self.bytes
            && let Some(largest) = self.shards.values_mut().max_by_key(|history| history.bytes())
        {
            self.bytes -= largest.drop_while(|freed, _| freed <= bytes_max / EVICTED_SHARE);
        }
    }
}

impl Histories {
    pub(crate) fn new(limits: &Limits, clock: Arc<dyn Clock>) -> Self {
        Self {
            inner: Mutex::default(),
            bytes_max: limits.watch_history_bytes_max,
            age_max: Duration::from_secs(limits.watch_history_s),
            clock,
        }
    }

    /// Begins a replica's history, unless a split or the replay of its log has. The state is read under
    /// the lock, so that no entry passes unnoticed in between.
    pub(crate) fn open(&self, state: impl FnOnce() -> Arc<ShardState>) {
        let mut inner = self.inner.lock();
        let state = state();
        let history = inner.take_at(&state);
        inner.put(state.descriptor.shard_id, history);
    }

    /// Takes in one applied entry.
    pub(crate) fn append(&self, before: &ShardState, applied: &Applied) {
        let Applied { changes, journal, encoded, .. } = applied;
        let rows = journal.iter().zip(encoded).map(|(change, values)| RowChange {
            key: change.id.key(),
            revision: change.revision,
            time: changes.shard.shard_time,
            before: values.before.clone(),
            after: values.after.clone(),
        });
        let (rows, now) = (rows.collect(), self.clock.monotonic());
        let mut inner = self.inner.lock();
        let mut history = inner.take_at(before);
        history.append(rows, &changes.shard, now);
        if let Some(child) = &changes.child {
            inner.put(child.descriptor.shard_id, history.split_off(child));
        }
        if let Some(source) = &changes.absorbed {
            history.absorb(inner.take_at(&source.state));
        }
        // The keys of a retired shard are about to be another's: its readers must look there.
        if !changes.shard.retired {
            inner.put(before.descriptor.shard_id, history);
        }
        inner.evict(self.bytes_max);
    }

    /// Wakes the readers that wait for a shard.
    pub(crate) fn wake(&self, shard: ShardId) {
        if let Some(history) = self.inner.lock().shards.get(&shard) {
            history.wake();
        }
    }

    /// Forgets a replica's history, which wakes its readers.
    pub(crate) fn remove(&self, shard: ShardId) {
        let _dropped_without_the_lock = self.inner.lock().take(shard);
    }

    /// The shard whose history has all keys of a range, `likely` if that has, and what tells of its
    /// next entry.
    pub(crate) fn find(
        &self,
        likely: ShardId,
        range: &KeyRange,
    ) -> Option<(ShardId, watch::Receiver<()>)> {
        let inner = self.inner.lock();
        let mut all = inner.shards.get_key_value(&likely).into_iter().chain(&inner.shards);
        let (shard, history) = all.find(|(_, history)| history.holds(range))?;
        Some((*shard, history.subscribe()))
    }

    /// The first changes of a range after a revision of an incarnation.
    pub(crate) fn read(
        &self,
        shard: ShardId,
        range: &KeyRange,
        incarnation: u32,
        revision: u64,
    ) -> Result<Slice, Unread> {
        let inner = self.inner.lock();
        let history = inner.shards.get(&shard).filter(|history| history.holds(range));
        // A split has just taken the keys away: the next call finds their history.
        history.ok_or(Unread::Behind)?.read(range, incarnation, revision)
    }

    /// Drops the changes that are too old, until the node ends.
    pub(crate) async fn run(self: Arc<Self>) {
        loop {
            tokio::time::sleep(DROP_INTERVAL).await;
            self.drop_old();
        }
    }

    fn drop_old(&self) {
        let oldest = self.clock.monotonic().saturating_sub(self.age_max);
        let mut inner = self.inner.lock();
        let histories = inner.shards.values_mut();
        let freed: usize = histories.map(|it| it.drop_while(|_, applied| applied < oldest)).sum();
        inner.bytes -= freed;
        gauge!(name::WATCH_HISTORY_BYTES).set(inner.bytes as f64);
    }
}

#[cfg(test)]
mod tests;
