//! Hides what has expired in idle shards, and erases rows that are due: anchors long expired, dedup
//! entries past their keep time.
//!
//! A shard's time stands still while nobody writes. Linearizable reads let it move on for
//! themselves; for all others its leader does, once for everything that has expired by then, so
//! that the shard rests until something else expires.
//!
//! Each leader on this node proposes bounded batches, now and then. `apply` checks every row again,
//! so a wrong proposal costs a no-op. The grace keeps a clock that jumped from destroying data.

pub(crate) mod grace;

use std::sync::Arc;
use std::time::Duration;

use anchorhold_consensus::Replica;
use anchorhold_index::contents::SweepRules;
use anchorhold_model::apply::{EXPIRED_KEEP_MS, OPERATION_KEEP_MS};
use anchorhold_model::{Command, OperationId, Outcome, RequestId, Write};
use futures::{StreamExt as _, stream};
use metrics::counter;

use crate::core::Core;
use crate::telemetry::name;

/// When rows may be erased, as `apply` judges it, and how many at once.
const RULES: SweepRules = SweepRules {
    grace_ms: EXPIRED_KEEP_MS,
    operations_keep_ms: OPERATION_KEEP_MS,
    rows_max: 2_048,
};
/// Time between two looks at the shards.
const INTERVAL: Duration = Duration::from_secs(5);
/// Shards at once whose time is moved on: each waits for its other nodes.
const TICKS_MAX: usize = 16;
/// How long one batch may take.
const PROPOSE_TIMEOUT: Duration = Duration::from_secs(10);
/// Batches of one shard in one round, at most: writes of clients go on between them.
const BATCHES_MAX: usize = 16;

impl Core {
    /// Sweeps the shards that are led here, until the node ends.
    pub async fn sweep_forever(self: Arc<Self>) {
        loop {
            tokio::time::sleep(INTERVAL).await;
            let replicas = self.host.replicas();
            let led = replicas.iter().filter(|replica| replica.is_leader());
            let passed = led.map(|replica| self.pass_expiries(replica));
            stream::iter(passed).for_each_concurrent(TICKS_MAX, |passes| passes).await;
            for replica in replicas {
                for _ in 0..BATCHES_MAX {
                    if !replica.is_leader() || !self.sweep(&replica).await {
                        break;
                    }
                }
            }
        }
    }

    /// Lets shard time pass the expiries that the clock has passed.
    async fn pass_expiries(&self, replica: &Arc<Replica>) {
        let Some(index) = self.indexes.shard(replica.shard_id()) else { return };
        let Some(due) = index.next_expiry(replica.shard_time()) else { return };
        if replica.next_shard_time() < due {
            return;
        }
        let deadline = self.deadline(PROPOSE_TIMEOUT);
        if let Err(error) = self.ask_for_tick(replica, due, &deadline).await {
            tracing::debug!(%error, "expired anchors are shown a little longer");
        }
    }

    /// Proposes one batch. True if there may be more.
    async fn sweep(&self, replica: &Arc<Replica>) -> bool {
        let Some(index) = self.indexes.shard(replica.shard_id()) else { return false };
        // An idle shard's time stands still until the sweep itself moves it on. What is due by then is due to
        // `apply` too; what it leaves alone must not be forgotten below.
        let now = replica.next_shard_time();
        let grace_ms = RULES.grace_ms.max(now.0.saturating_sub(self.erasable_until.lock().0));
        let due = index.due(now, &SweepRules { grace_ms, ..RULES });
        let rows = due.anchors.len() + due.operations.len();
        if rows == 0 {
            return false;
        }
        let operations = due.operations.clone();
        let command = Command {
            operation: OperationId { request_id: RequestId(self.random()), item: 0 },
            epoch: replica.state().descriptor.epoch,
            write: Write::Sweep { anchors: due.anchors, operations: due.operations },
        };
        match replica.propose(vec![command], PROPOSE_TIMEOUT).await {
            Ok(outcomes) => {
                let Some(Outcome::Swept { anchors, operations: removed }) = outcomes.first() else {
                    return false; // Its keys are about to be another shard's, or stay after all.
                };
                counter!(name::SWEPT_TOTAL).increment(u64::from(*anchors) + u64::from(*removed));
                // Also those that were gone already.
                index.forget_operations(&operations);
                RULES.rows_max <= rows
            }
            Err(error) => {
                tracing::debug!(%error, "a sweep has to wait");
                false
            }
        }
    }
}
