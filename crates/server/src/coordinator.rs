//! Requests that touch several shards: split by shard, ask concurrently, put together again.
//!
//! Each answer says which shards contributed. A shard that has changed meanwhile is routed anew;
//! one that does not answer fails its own items only.

pub mod alias;
pub(crate) mod backup;
pub(crate) mod failure;
mod reads;
mod router;
mod nearest;
mod list;
pub(crate) mod localize;
pub(crate) mod quota;
pub(crate) mod radio;
pub(crate) mod watch;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use anchorhold_consensus::MappedAnchor;
use anchorhold_model::{
    AccountNumber, Anchor, AnchorId, Command, Key, KeyRange, OperationId, Outcome, ShardDescriptor,
    ShardId, Version, Write,
};
use anchorhold_proto::convert::{FilterSpec, ReadSpec};
use anchorhold_proto::{Failure, Moment, SessionToken};
use futures::StreamExt;
use futures::stream;

use self::reads::{Get, GetFeatureMap};
use self::router::{Lot, Router, group, keeps_changing, linearizable, rounds, unexpected};
use crate::core::Core;
use crate::deadline::Deadline;
use crate::protocol::{Served, ShardError, ShardReply, ShardRequest};

pub(crate) use self::list::scoped_page;
pub use self::list::{Page, PageQuery};
pub use self::nearest::{Found, Near, Unanswered};

/// Commands that travel to a shard together, at most.
const CHUNK_COMMANDS_MAX: usize = 256;
/// Bytes of commands that travel to a shard together, about.
const CHUNK_BYTES_MAX: usize = 512 << 10;

/// One write of a request.
#[derive(Clone, Debug)]
pub struct RoutedWrite {
    /// The key that it is routed by.
    pub key: Key,
    /// Names it.
    pub operation: OperationId,
    /// What to do.
    pub write: Write,
}

/// Which shards contributed to an answer.
#[derive(Clone, Debug, Default)]
pub struct Contributions {
    /// By what a revision speaks for: a shard that is cut or merged meanwhile counts on for other keys.
    by_keys: BTreeMap<(KeyRange, ShardId, u32), Served>,
}

impl Contributions {
    /// Notes one. A shard that was asked several times is as stale as its stalest answer was.
    pub fn note(&mut self, served: Served) {
        let key = (served.range, served.shard, served.incarnation);
        let known = self.by_keys.entry(key).or_insert(served);
        let revision = known.revision.max(served.revision);
        let shard_time = known.shard_time.max(served.shard_time);
        // How stale it is may be unknown, which is more than any time.
        let is_staler = known
            .staleness
            .is_some_and(|known| served.staleness.is_none_or(|staleness| known < staleness));
        let shown = if is_staler { served } else { *known };
        *known = Served { revision, shard_time, ..shown };
    }

    /// Notes all of another answer.
    pub fn merge(&mut self, other: &Self) {
        other.iter().for_each(|served| self.note(*served));
    }

    /// In key order.
    pub fn iter(&self) -> impl Iterator<Item = &Served> {
        self.by_keys.values()
    }

    /// What a session has seen by this answer.
    pub fn session(&self) -> SessionToken {
        let mut token = SessionToken::default();
        for served in self.iter() {
            let version = Version { incarnation: served.incarnation, revision: served.revision };
            token.note(&served.range, Moment { version, shard_time: served.shard_time });
        }
        token
    }
}

/// Runs requests to shards, so many at once, and returns their results in any order. Most calls concern
/// one shard: that request runs in place, without a queue and its allocations.
async fn fan_out<Request: Future>(
    mut requests: impl ExactSizeIterator<Item = Request>,
    concurrency_max: usize,
) -> Vec<Request::Output> {
    if requests.len() == 1
        && let Some(only) = requests.next()
    {
        return vec![only.await];
    }
    stream::iter(requests).buffer_unordered(concurrency_max).collect().await
}

impl Core {
    /// Does writes, each at its shard. Results are in the order of the writes.
    pub async fn write_all(
        &self,
        writes: Vec<RoutedWrite>,
        deadline: &Deadline,
    ) -> (Vec<Result<Outcome, Failure>>, Contributions) {
        let mut contributions = Contributions::default();
        let mut results: Vec<Option<Result<Outcome, ShardError>>> = vec![None; writes.len()];
        let mut open: Vec<usize> = (0..writes.len()).collect();
        // Of these a try at a shard that has changed since may have taken effect.
        let mut unknown: BTreeSet<usize> = BTreeSet::new();
        for () in rounds(deadline) {
            let (lots, unowned) = group(self, &open, |item| writes[item].key);
            set_all(&mut results, &unowned, &ShardError::NoReplica);
            let asked = chunks(&writes, lots).into_iter().map(|(shard, items)| {
                let commands = items.iter().map(|item| command(&shard, &writes[*item]));
                let request = ShardRequest::Write { commands: commands.collect() };
                async move { (items, self.ask(&shard, request, deadline).await) }
            });
            let answers = fan_out(asked, self.limits.fan_out_max).await;
            open.clear();
            for (items, answer) in answers {
                match answer {
                    Ok(ShardReply::Written { outcomes, served }) => {
                        contributions.note(served);
                        for (item, outcome) in items.into_iter().zip(outcomes) {
                            results[item] = Some(Ok(outcome));
                        }
                    }
                    Err(ShardError::StaleEpoch { maybe_done, .. }) => {
                        unknown.extend(items.iter().filter(|_| maybe_done));
                        open.extend(items);
                    }
                    Ok(_) => set_all(&mut results, &items, &unexpected()),
                    Err(error) => set_all(&mut results, &items, &error),
                }
            }
            if open.is_empty() {
                break;
            }
        }
        let results = results.into_iter().enumerate().map(|(item, result)| match result {
            Some(Ok(outcome)) => Ok(outcome),
            Some(Err(_)) | None if unknown.contains(&item) => {
                Err(self.failure(&ShardError::OutcomeUnknown, None))
            }
            Some(Err(error)) => Err(self.failure_at(writes[item].key, &error, None)),
            None => Err(keeps_changing()),
        });
        (results.collect(), contributions)
    }

    /// Reads anchors, each at its shard. Results are in the order of the ids.
    pub async fn get_all(
        &self,
        ids: &[AnchorId],
        read: &ReadSpec,
        deadline: &Deadline,
    ) -> (Vec<Result<Option<Arc<Anchor>>, Failure>>, Contributions) {
        Router { core: self, read, deadline }.each(ids, Get).await
    }

    /// Reads an anchor and its feature map as they were at one moment.
    ///
    /// # Errors
    /// A [`Failure`] if the shard does not answer.
    pub async fn feature_map(
        &self,
        id: AnchorId,
        read: &ReadSpec,
        deadline: &Deadline,
    ) -> Result<(Option<MappedAnchor>, Contributions), Failure> {
        let router = Router { core: self, read, deadline };
        let (found, served) = router.at_key(id.key(), |read| GetFeatureMap(id, read)).await?;
        let mut contributions = Contributions::default();
        contributions.note(served);
        Ok((found, contributions))
    }

    /// Whether an account holds any visible anchor.
    ///
    /// # Errors
    /// A [`Failure`] if a shard does not answer.
    pub async fn has_anchors(
        &self,
        account: AccountNumber,
        deadline: &Deadline,
    ) -> Result<bool, Failure> {
        let mut query = PageQuery {
            account,
            space: None,
            region: None,
            filter: FilterSpec::default(),
            after: None,
            limit: 1,
            read: linearizable(),
            passes_over: false,
        };
        loop {
            let page = self.page(&query, deadline).await;
            match (page.failure, page.next) {
                (Some((_, failure)), _) => return Err(failure),
                // It had to stop before it came to the end.
                (None, Some(next)) if page.anchors.is_empty() => query.after = Some(next),
                (None, _) => return Ok(!page.anchors.is_empty()),
            }
        }
    }
}

/// Splits the writes for each shard into chunks of bounded size.
fn chunks(writes: &[RoutedWrite], lots: BTreeMap<ShardId, Lot>) -> Vec<Lot> {
    let mut chunks = Vec::new();
    for (shard, items) in lots.into_values() {
        let mut chunk = Vec::new();
        let mut bytes = 0;
        for item in items {
            let size = writes[item].write.estimated_bytes();
            let is_full = CHUNK_COMMANDS_MAX <= chunk.len() || CHUNK_BYTES_MAX < bytes + size;
            if is_full && !chunk.is_empty() {
                chunks.push((Arc::clone(&shard), std::mem::take(&mut chunk)));
                bytes = 0;
            }
            bytes += size;
            chunk.push(item);
        }
        chunks.push((shard, chunk));
    }
    chunks
}

fn command(shard: &ShardDescriptor, routed: &RoutedWrite) -> Command {
    Command { operation: routed.operation, epoch: shard.epoch, write: routed.write.clone() }
}

fn set_all(
    results: &mut [Option<Result<Outcome, ShardError>>],
    items: &[usize],
    error: &ShardError,
) {
    for item in items {
        results[*item] = Some(Err(error.clone()));
    }
}

#[cfg(test)]
mod tests {
    use anchorhold_model::{NodeId, ReplicaRole, Timestamp};
    use anchorhold_proto::Demand;

    use super::*;
    use crate::protocol::Level;

    fn range(start: u128, end: u128) -> KeyRange {
        KeyRange { start: Key(start), end: Some(Key(end)) }
    }

    fn served(shard: u64, range: KeyRange, revision: u64) -> Served {
        Served {
            shard: ShardId(shard),
            range,
            incarnation: 1,
            revision,
            shard_time: Timestamp(0),
            staleness: None,
            node: NodeId(1),
            role: ReplicaRole::Voter,
            leader: true,
            level: Level::Linearizable,
        }
    }

    #[test]
    fn a_shard_that_was_asked_twice_is_as_stale_as_its_stalest_answer() {
        let secs = |secs| Some(std::time::Duration::from_secs(secs));
        let shown = |answers: &[(u64, Option<std::time::Duration>)]| {
            let mut seen = Contributions::default();
            for (node, staleness) in answers {
                let node = NodeId(*node);
                seen.note(Served { node, staleness: *staleness, ..served(1, range(0, 9), node.0) });
            }
            let all: Vec<_> =
                seen.iter().map(|it| (it.node.0, it.staleness, it.revision)).collect();
            all
        };
        assert_eq!(shown(&[(1, secs(0)), (2, secs(3)), (3, secs(1))]), [(2, secs(3), 3)]);
        assert_eq!(shown(&[(1, secs(5)), (2, None), (3, secs(9))]), [(2, None, 3)]);
    }

    #[test]
    fn a_session_demands_the_time_by_which_it_saw_an_anchor_expire() {
        let mut seen = Contributions::default();
        // Twice at the same revision: what expired between them changed none.
        for time in [100, 200] {
            seen.note(Served { shard_time: Timestamp(time), ..served(1, range(0, 100), 7) });
        }
        let expected = Demand::Reached { revision: 7, shard_time: Timestamp(200) };
        assert_eq!(seen.session().demand(&range(0, 100), 1), expected);
    }

    #[test]
    fn a_session_demands_of_a_splits_child_only_what_it_has_seen_of_it() {
        // Cut at 50 between two parts of one request.
        let mut seen = Contributions::default();
        seen.note(served(1, range(0, 100), 10));
        seen.note(served(1, range(0, 50), 510));
        let demand = |seen: &Contributions, range| match seen.session().demand(&range, 1) {
            Demand::Reached { revision, .. } => revision,
            other @ (Demand::LaterIncarnation | Demand::EarlierIncarnation) => panic!("{other:?}"),
        };
        assert_eq!(demand(&seen, range(0, 50)), 510);
        assert_eq!(demand(&seen, range(50, 100)), 10);
        // Merged between two parts of one request.
        let mut seen = Contributions::default();
        seen.note(served(1, range(0, 50), 10));
        seen.note(served(1, range(0, 100), 20));
        assert_eq!(demand(&seen, range(60, 100)), 20);
    }
}
