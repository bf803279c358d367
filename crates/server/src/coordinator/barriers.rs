//! Begins the read barriers of a query's shards ahead of its waves, so that they take one round trip.
//!
//! Only replicas on this node have one. A shard that is asked twice keeps its barrier, and one whose
//! bounds have changed gets a new one.

use std::collections::BTreeMap;
use std::sync::Arc;

use anchorhold_consensus::SharedBarrier;
use anchorhold_model::{Epoch, KeyRange, ShardDescriptor, ShardId};
use anchorhold_proto::convert::ReadLevel;

use super::router::Router;

/// Shards whose barriers begin at once, at most. The next ones begin when a wave gets there.
const SHARDS_AHEAD_MAX: usize = 64;

/// The barriers of one page.
#[derive(Default)]
pub(super) struct Barriers(BTreeMap<ShardId, (Epoch, Option<Arc<SharedBarrier>>)>);

impl Barriers {
    /// The barrier of the shard in which the ranges begin. If it is new, those of the next shards begin too.
    pub(super) fn of(
        &mut self,
        Router { core, read, .. }: Router<'_>,
        shard: &ShardDescriptor,
        ranges: &[KeyRange],
    ) -> Option<Arc<SharedBarrier>> {
        if !matches!(read.level, ReadLevel::Linearizable) {
            return None;
        }
        if self.known(shard).is_none() {
            let table = core.routes.table();
            for next in table.owners(ranges).take(SHARDS_AHEAD_MAX) {
                if self.known(next).is_none() {
                    let replica = core.host.replica(next.shard_id).filter(|it| it.has_begun());
                    let barrier = replica.map(|it| Arc::new(SharedBarrier::begin(&it)));
                    self.0.insert(next.shard_id, (next.epoch, barrier));
                }
            }
        }
        self.known(shard)?.clone()
    }

    fn known(&self, shard: &ShardDescriptor) -> Option<&Option<Arc<SharedBarrier>>> {
        let (epoch, barrier) = self.0.get(&shard.shard_id)?;
        epoch.routes_to(shard.epoch).then_some(barrier)
    }
}
