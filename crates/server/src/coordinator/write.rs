//! Routes the writes of one call, and routes them again when a shard has changed.
//!
//! A write is moved into its shard's request, and taken back from it if the route was stale: it is not
//! copied here. Invariant: a write of which some try may have taken effect never fails with an error that
//! says it did not.

use std::mem;
use std::sync::Arc;

use anchorhold_model::{Command, Key, Outcome, Rejection, ShardDescriptor, Timestamp};
use anchorhold_proto::Failure;

use super::router::{keeps_changing, rounds, unexpected};
use super::{Contributions, RoutedWrite, fan_out};
use crate::core::routes::RouteTable;
use crate::core::{Core, time_ahead};
use crate::deadline::Deadline;
use crate::protocol::{ShardError, ShardReply, ShardRequest};
use crate::shard::dispatch::ask_boxed;

/// Commands that travel to a shard together, at most.
const CHUNK_COMMANDS_MAX: usize = 256;
/// Bytes of commands that travel to a shard together, about.
const CHUNK_BYTES_MAX: usize = 512 << 10;
/// Writes go to this many times `limits.fan_out_max` shards at once. Concurrent batches then meet at
/// each shard and share its Raft entries. Unlike a search, a write does no extra work for it.
const FAN_OUT_FACTOR: usize = 8;

/// What is known of a write beside its command.
#[derive(Clone, Copy)]
struct Item {
    /// Its place in the call.
    at: usize,
    key: Key,
    /// A try at a shard that has changed since may have taken effect.
    maybe_done: bool,
}

/// Writes that travel to one shard together.
struct Chunk {
    shard: Arc<ShardDescriptor>,
    /// One for each command.
    items: Vec<Item>,
    commands: Vec<Command>,
    bytes: usize,
}

impl Core {
    /// Does writes, each at its shard. Results are in the order of the writes.
    pub async fn write_all(
        &self,
        writes: Vec<RoutedWrite>,
        deadline: &Deadline,
    ) -> (Vec<Result<Outcome, Failure>>, Contributions) {
        let mut contributions = Contributions::default();
        let mut results: Vec<Option<Result<Outcome, Failure>>> = vec![None; writes.len()];
        let unknown = || self.failure(&ShardError::OutcomeUnknown, None);
        let failed = |item: Item, error: &ShardError| {
            if item.maybe_done { unknown() } else { self.failure_at(item.key, error, None) }
        };
        let (mut unrouted, mut stale) = (writes.into_iter().enumerate(), Vec::new());
        let fan_out_max = self.limits.fan_out_max.saturating_mul(FAN_OUT_FACTOR);
        for () in rounds(deadline) {
            let new = unrouted
                .by_ref()
                .map(|(at, routed)| (Item { at, key: routed.key, maybe_done: false }, routed));
            let (chunks, unowned) = chunks(&self.routes.table(), new.chain(stale.drain(..)));
            for item in unowned {
                results[item.at] = Some(Err(failed(item, &ShardError::NoReplica)));
            }
            let asked = chunks.into_iter().map(|chunk| chunk.send(self, deadline));
            for (chunk, answer) in fan_out(asked, fan_out_max).await {
                let error = match answer {
                    Ok(ShardReply::Written { outcomes, served }) => {
                        contributions.note(served);
                        for (item, outcome) in chunk.items.into_iter().zip(outcomes) {
                            results[item.at] = Some(explained(self, outcome, served.shard_time));
                        }
                        continue;
                    }
                    Err(ShardError::StaleEpoch { maybe_done, .. }) => {
                        stale.extend(chunk.into_writes(maybe_done));
                        continue;
                    }
                    Ok(_) => unexpected(),
                    Err(error) => error,
                };
                for item in chunk.items {
                    results[item.at] = Some(Err(failed(item, &error)));
                }
            }
            if stale.is_empty() {
                break;
            }
        }
        for (item, _) in stale.into_iter().filter(|(item, _)| item.maybe_done) {
            results[item.at] = Some(Err(unknown()));
        }
        let results = results.into_iter().map(|it| it.unwrap_or_else(|| Err(keeps_changing())));
        (results.collect(), contributions)
    }
}

/// The outcome, or a failure that names the cause if a shard that is ahead has refused an expiry.
fn explained(core: &Core, outcome: Outcome, shard_time: Timestamp) -> Result<Outcome, Failure> {
    if !matches!(outcome, Outcome::Rejected(Rejection::AlreadyExpired)) {
        return Ok(outcome);
    }
    time_ahead::already_expired(shard_time, core.host.common_wall()).map_or(Ok(outcome), Err)
}

/// Groups writes by shard into chunks of bounded size, each in the order of the writes. Also returns
/// those that no shard owns.
fn chunks(
    table: &RouteTable,
    writes: impl Iterator<Item = (Item, RoutedWrite)>,
) -> (Vec<Chunk>, Vec<Item>) {
    let (mut chunks, mut unowned) = (Vec::<Chunk>::with_capacity(1), Vec::new());
    for (item, RoutedWrite { key, operation, write }) in writes {
        let Some(shard) = table.of_key(key) else {
            unowned.push(item);
            continue;
        };
        let bytes = write.estimated_bytes();
        let command = Command { operation, epoch: shard.epoch, write };
        match chunks.iter_mut().rfind(|chunk| chunk.shard.shard_id == shard.shard_id) {
            Some(chunk) if chunk.has_room(bytes) => {
                chunk.items.push(item);
                chunk.commands.push(command);
                chunk.bytes += bytes;
            }
            Some(_) | None => {
                let shard = Arc::clone(shard);
                chunks.push(Chunk { shard, items: vec![item], commands: vec![command], bytes });
            }
        }
    }
    (chunks, unowned)
}

impl Chunk {
    fn has_room(&self, bytes: usize) -> bool {
        self.commands.len() < CHUNK_COMMANDS_MAX && self.bytes + bytes <= CHUNK_BYTES_MAX
    }

    async fn send(
        mut self,
        core: &Core,
        deadline: &Deadline,
    ) -> (Self, Result<ShardReply, ShardError>) {
        let request = ShardRequest::Write { commands: mem::take(&mut self.commands) };
        let answer = ask_boxed(core, &self.shard, &request, None, deadline).await;
        if let ShardRequest::Write { commands } = request {
            self.commands = commands;
        }
        (self, answer)
    }

    /// The writes, to be routed again.
    fn into_writes(self, maybe_done: bool) -> impl Iterator<Item = (Item, RoutedWrite)> {
        self.items.into_iter().zip(self.commands).map(move |(item, command)| {
            let Command { operation, write, .. } = command;
            let item = Item { maybe_done: item.maybe_done || maybe_done, ..item };
            (item, RoutedWrite { key: item.key, operation, write })
        })
    }
}

#[cfg(test)]
mod tests {
    use anchorhold_model::{ClassId, KeyRange, NodeId, OperationId, RequestId, ShardId, Write};

    use super::*;

    fn table(ranges: &[(u128, u128)]) -> RouteTable {
        RouteTable::new((1..).zip(ranges).map(|(id, (start, end))| {
            let range = KeyRange { start: Key(*start), end: Some(Key(*end)) };
            Arc::new(ShardDescriptor::found(ShardId(id), range, ClassId(1), &[NodeId(1)]))
        }))
    }

    fn writes(keys: impl IntoIterator<Item = u128>) -> impl Iterator<Item = (Item, RoutedWrite)> {
        keys.into_iter().map(Key).enumerate().map(|(at, key)| {
            let operation = OperationId { request_id: RequestId(key.0), item: 0 };
            (
                Item { at, key, maybe_done: false },
                RoutedWrite { key, operation, write: Write::Tick },
            )
        })
    }

    fn places(items: &[Item]) -> Vec<usize> {
        items.iter().map(|item| item.at).collect()
    }

    #[test]
    fn writes_are_grouped_by_shard_in_their_order_and_in_bounded_chunks() {
        let table = table(&[(0, 10), (10, 20)]);
        let (all, unowned) = chunks(&table, writes([15, 1, 25, 2, 16]));
        let all = Vec::from_iter(all.iter().map(|it| (it.shard.shard_id.0, places(&it.items))));
        assert_eq!((all, places(&unowned)), (vec![(2, vec![0, 4]), (1, vec![1, 3])], vec![2]));
        let (all, _) = chunks(&table, writes([1; 2 * CHUNK_COMMANDS_MAX + 1]));
        let sizes = Vec::from_iter(all.iter().map(|chunk| chunk.commands.len()));
        assert_eq!(sizes, [CHUNK_COMMANDS_MAX, CHUNK_COMMANDS_MAX, 1]);
    }

    #[test]
    fn a_write_that_is_routed_again_keeps_its_place_its_operation_and_its_unknown_outcome() {
        let (before, _) = chunks(&table(&[(0, 20)]), writes([15, 1]));
        let stale = before.into_iter().flat_map(|chunk| chunk.into_writes(true));
        let (after, _) = chunks(&table(&[(0, 10), (10, 20)]), stale);
        assert_eq!(after.len(), 2);
        let again = after.into_iter().flat_map(|chunk| chunk.into_writes(false));
        let again = again.map(|(it, routed)| (it.at, routed.operation.request_id.0, it.maybe_done));
        assert_eq!(Vec::from_iter(again), [(0, 15, true), (1, 1, true)]);
    }
}
