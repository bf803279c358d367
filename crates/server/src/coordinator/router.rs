//! Routes the reads of one call, and routes them again when a shard has changed.
//!
//! Reads by key use the loop of [`Router::by_shard`]. Writes, listings, searches and watches choose
//! their shards themselves, and share the retry rule, [`rounds`].

use std::collections::BTreeMap;
use std::sync::Arc;

use anchorhold_consensus::SharedBarrier;
use anchorhold_model::{AnchorId, Key, ShardDescriptor, ShardId, Timestamp};
use anchorhold_proto::convert::{ReadLevel, ReadSpec};
use anchorhold_proto::{Demand, Failure, Reason, SessionToken};

use super::reads::ShardRead;
use super::{Contributions, fan_out};
use crate::core::Core;
use crate::deadline::Deadline;
use crate::protocol::{Level, Read, Seen, Served, ShardError};
use crate::shard::dispatch::ask_boxed;

/// Rounds of routing that one request takes, at most: each begins because a shard has changed.
const ROUTINGS_MAX: usize = 8;

/// A shard, and the positions of the items of a request that go to it.
type Lot = (Arc<ShardDescriptor>, Vec<usize>);

/// A shard's reply and who served it, or what the client is told instead.
type Answer<R> = Result<(<R as ShardRead>::Reply, Served), Failure>;

/// Why a shard gave no answer to a read.
pub(super) enum Asked {
    /// It has changed: route anew.
    Moved,
    /// What the client is told.
    Failed(Failure),
}

/// The reads of one call.
#[derive(Clone, Copy)]
pub(super) struct Router<'a> {
    pub(super) core: &'a Core,
    pub(super) read: &'a ReadSpec,
    pub(super) deadline: &'a Deadline,
}

impl Router<'_> {
    /// Reads one shard, as it was routed.
    pub(super) async fn ask<R: ShardRead>(
        self,
        shard: &Arc<ShardDescriptor>,
        query: impl FnOnce(Read) -> R,
    ) -> Result<(R::Reply, Served), Asked> {
        self.ask_behind(None, shard, query).await
    }

    /// The same, with the barrier that the call has at the shard's replica on this node.
    pub(super) async fn ask_behind<R: ShardRead>(
        self,
        barrier: Option<&Arc<SharedBarrier>>,
        shard: &Arc<ShardDescriptor>,
        query: impl FnOnce(Read) -> R,
    ) -> Result<(R::Reply, Served), Asked> {
        let read = read_at(shard, self.read).map_err(Asked::Failed)?;
        let request = query(read).request();
        let reply = ask_boxed(self.core, shard, &request, barrier, self.deadline).await;
        let reply = reply.and_then(|reply| {
            let served = reply.served().copied();
            R::reply(reply).zip(served).ok_or_else(unexpected)
        });
        reply.map_err(|error| {
            if matches!(error, ShardError::StaleEpoch { .. }) {
                return Asked::Moved;
            }
            Asked::Failed(self.core.failure_at(shard.range.start, &error, Some(read)))
        })
    }

    /// Reads items, each at the shard of its key. `take` gets each answer with the positions of its
    /// items, and so every position once.
    pub(super) async fn by_shard<Item: Copy, R: ShardRead>(
        self,
        items: &[Item],
        key: fn(Item) -> Key,
        query: impl Fn(Vec<Item>, Read) -> R,
        mut take: impl FnMut(Vec<usize>, Answer<R>),
    ) {
        let query = &query;
        let mut open: Vec<usize> = (0..items.len()).collect();
        for () in rounds(self.deadline) {
            let (lots, unowned) = group(self.core, &open, |at| key(items[at]));
            open.clear();
            if !unowned.is_empty() {
                take(unowned, Err(self.unowned()));
            }
            let asked = lots.into_values().map(|(shard, positions)| async move {
                let wanted = positions.iter().map(|at| items[*at]).collect();
                (positions, self.ask(&shard, |read| query(wanted, read)).await)
            });
            let mut answers = fan_out(asked, self.core.limits.fan_out_max).await;
            // The result must not depend on which shard was fastest.
            answers.sort_unstable_by_key(|(positions, _)| positions.first().copied());
            for (positions, answer) in answers {
                match answer {
                    Ok(reply) => take(positions, Ok(reply)),
                    Err(Asked::Failed(failure)) => take(positions, Err(failure)),
                    Err(Asked::Moved) => open.extend(positions),
                }
            }
            if open.is_empty() {
                return;
            }
        }
        take(open, Err(keeps_changing()));
    }

    /// Reads the shard of one key.
    pub(super) async fn at_key<R: ShardRead>(
        self,
        key: Key,
        query: impl Fn(Read) -> R,
    ) -> Answer<R> {
        let mut answer = None;
        self.by_shard(&[key], |key| key, |_, read| query(read), |_, it| answer = Some(it)).await;
        answer.unwrap_or_else(|| Err(keeps_changing()))
    }

    /// Reads one value per id, each at its shard. Results are in the order of the ids.
    pub(super) async fn each<T, R: ShardRead<Reply = Vec<T>>>(
        self,
        ids: &[AnchorId],
        query: impl Fn(Vec<AnchorId>, Read) -> R,
    ) -> (Vec<Result<T, Failure>>, Contributions) {
        let mut contributions = Contributions::default();
        let mut results: Vec<_> = std::iter::repeat_with(|| None).take(ids.len()).collect();
        let take = |positions: Vec<usize>, answer: Answer<R>| match answer {
            Ok((values, served)) => {
                contributions.note(served);
                positions.into_iter().zip(values).for_each(|(at, it)| results[at] = Some(Ok(it)));
            }
            Err(failure) => {
                positions.into_iter().for_each(|at| results[at] = Some(Err(failure.clone())));
            }
        };
        self.by_shard(ids, AnchorId::key, query, take).await;
        let missing = || Err(self.core.failure(&unexpected(), None));
        (results.into_iter().map(|result| result.unwrap_or_else(missing)).collect(), contributions)
    }

    /// The failure for keys that no shard is known to own.
    pub(super) fn unowned(self) -> Failure {
        self.core.failure(&ShardError::NoReplica, None)
    }
}

/// The rounds of routing that a request may take: one in any case, and more until its deadline.
pub(super) fn rounds(deadline: &Deadline) -> impl Iterator<Item = ()> + Send {
    (0..ROUTINGS_MAX).map_while(move |round| (round == 0 || !deadline.has_passed()).then_some(()))
}

/// The failure of a request that has used up its [`rounds`].
pub(super) fn keeps_changing() -> Failure {
    Failure::new(Reason::StaleEpoch, "the shards keep changing; try again")
}

/// Groups positions by the shard that owns their key. Also returns those that no shard owns.
fn group(
    core: &Core,
    positions: &[usize],
    key: impl Fn(usize) -> Key,
) -> (BTreeMap<ShardId, Lot>, Vec<usize>) {
    let table = core.routes.table();
    let (mut lots, mut unowned) = (BTreeMap::<ShardId, Lot>::new(), Vec::new());
    for &at in positions {
        match table.of_key(key(at)) {
            Some(shard) => {
                let lot = lots.entry(shard.shard_id);
                lot.or_insert_with(|| (Arc::clone(shard), Vec::new())).1.push(at);
            }
            None => unowned.push(at),
        }
    }
    (lots, unowned)
}

/// A linearizable read outside any session.
pub(super) fn linearizable() -> ReadSpec {
    ReadSpec { level: ReadLevel::Linearizable, session: SessionToken::default() }
}

/// How to read one shard for a session.
fn read_at(shard: &ShardDescriptor, read: &ReadSpec) -> Result<Read, Failure> {
    let level = match read.level {
        ReadLevel::Linearizable => Level::Linearizable,
        ReadLevel::BoundedStaleness(staleness_max) => Level::BoundedStaleness { staleness_max },
        ReadLevel::Local => Level::Local,
    };
    let incarnation = shard.epoch.incarnation;
    let at_least = match read.session.demand(&shard.range, incarnation) {
        Demand::Reached { revision: 0, shard_time: Timestamp(0) } => None,
        Demand::Reached { revision, shard_time } => {
            Some(Seen { incarnation, revision, shard_time })
        }
        Demand::LaterIncarnation => {
            let message = "the session saw a later state of the shard than this node knows of";
            return Err(Failure::new(Reason::SessionBehind, message));
        }
        Demand::EarlierIncarnation => {
            let message = "the shard was re-founded since the session saw it";
            return Err(Failure::new(Reason::SessionLost, message));
        }
    };
    Ok(Read { level, at_least })
}

pub(super) fn unexpected() -> ShardError {
    ShardError::Misunderstood { reason: "an answer to another question".to_owned() }
}
