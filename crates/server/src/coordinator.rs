//! Requests that touch several shards: split by shard, ask concurrently, put together again.
//!
//! Each answer says which shards contributed. A shard that has changed meanwhile is routed anew;
//! one that does not answer fails its own items only.

pub mod alias;
pub(crate) mod backup;
pub(crate) mod failure;
mod feature_map;
mod nearest;
mod list;
pub(crate) mod localize;
pub(crate) mod quota;
pub(crate) mod watch;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use anchorhold_model::{
    AccountNumber, Anchor, AnchorId, Command, Key, KeyRange, OperationId, Outcome, ShardDescriptor,
    ShardId, Timestamp, Version, Write,
};
use anchorhold_proto::convert::{FilterSpec, ReadLevel, ReadSpec};
use anchorhold_proto::{Demand, Failure, Moment, Reason, SessionToken};
use futures::StreamExt;
use futures::stream;

use crate::core::Core;
use crate::deadline::Deadline;
use crate::protocol::{Level, Read, Seen, Served, ShardError, ShardReply, ShardRequest};

pub(crate) use self::list::scoped_page;
pub use self::list::{Page, PageQuery};
pub use self::nearest::{Found, Near, Unanswered};

/// Rounds of routing that one request takes, at most: each begins because a shard has changed.
const ROUTINGS_MAX: usize = 8;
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

/// The items of a request that go to one shard together.
type Lot = (Arc<ShardDescriptor>, Vec<usize>);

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
        for _ in 0..ROUTINGS_MAX {
            let (chunks, lost) = self.chunks(&writes, &open);
            for item in lost {
                results[item] = Some(Err(ShardError::NoReplica));
            }
            let asked = chunks.into_iter().map(|(shard, items)| {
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
            if open.is_empty() || deadline.has_passed() {
                break;
            }
        }
        let results = results.into_iter().enumerate().map(|(item, result)| match result {
            Some(Ok(outcome)) => Ok(outcome),
            Some(Err(_)) | None if unknown.contains(&item) => {
                Err(self.failure(&ShardError::OutcomeUnknown, None))
            }
            Some(Err(error)) => Err(self.failure_at(writes[item].key, &error, None)),
            None => Err(Failure::new(Reason::StaleEpoch, "the shards keep changing; try again")),
        });
        (results.collect(), contributions)
    }

    /// Splits the open writes by shard, and large lots further. Also those that no shard owns.
    fn chunks(&self, writes: &[RoutedWrite], open: &[usize]) -> (Vec<Lot>, Vec<usize>) {
        let table = self.routes.table();
        let mut by_shard: BTreeMap<ShardId, Lot> = BTreeMap::new();
        let mut lost = Vec::new();
        for item in open {
            match table.of_key(writes[*item].key) {
                Some(shard) => {
                    let lot = by_shard.entry(shard.shard_id);
                    lot.or_insert_with(|| (Arc::clone(shard), Vec::new())).1.push(*item);
                }
                None => lost.push(*item),
            }
        }
        let mut chunks = Vec::new();
        for (shard, items) in by_shard.into_values() {
            let mut chunk = Vec::new();
            let mut bytes = 0;
            for item in items {
                let size = size(&writes[item].write);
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
        (chunks, lost)
    }

    /// Reads anchors, each at its shard. Results are in the order of the ids.
    pub async fn get_all(
        &self,
        ids: &[AnchorId],
        read: &ReadSpec,
        deadline: &Deadline,
    ) -> (Vec<Result<Option<Arc<Anchor>>, Failure>>, Contributions) {
        let request = |ids, read| ShardRequest::Get { ids, read };
        let items = |reply| {
            let ShardReply::Got { anchors, served } = reply else { return None };
            Some((anchors, served))
        };
        self.read_all(ids, Lookup { request, items }, read, deadline).await
    }

    /// Reads one item per id, each at its shard. Results are in the order of the ids.
    async fn read_all<T: Send>(
        &self,
        ids: &[AnchorId],
        lookup: Lookup<T>,
        read: &ReadSpec,
        deadline: &Deadline,
    ) -> (Vec<Result<T, Failure>>, Contributions) {
        let lookup = &lookup;
        let mut contributions = Contributions::default();
        let mut results: Vec<Option<Result<T, Failure>>> = (0..ids.len()).map(|_| None).collect();
        let mut open: Vec<usize> = (0..ids.len()).collect();
        for _ in 0..ROUTINGS_MAX {
            let table = self.routes.table();
            let mut by_shard: BTreeMap<ShardId, Lot> = BTreeMap::new();
            for item in open.drain(..) {
                match table.of_key(ids[item].key()) {
                    Some(shard) => {
                        let lot = by_shard.entry(shard.shard_id);
                        lot.or_insert_with(|| (Arc::clone(shard), Vec::new())).1.push(item);
                    }
                    None => results[item] = Some(Err(self.failure(&ShardError::NoReplica, None))),
                }
            }
            let asked = by_shard.into_values().map(|(shard, items)| async move {
                let wanted = items.iter().map(|item| ids[*item]).collect();
                (items, self.get_at(&shard, wanted, lookup, read, deadline).await)
            });
            let answers = fan_out(asked, self.limits.fan_out_max).await;
            for (items, answer) in answers {
                match answer {
                    Ok((anchors, served)) => {
                        contributions.note(served);
                        for (item, anchor) in items.into_iter().zip(anchors) {
                            results[item] = Some(Ok(anchor));
                        }
                    }
                    Err(Asked::Moved) => open.extend(items),
                    Err(Asked::Failed(failure)) => {
                        for item in items {
                            results[item] = Some(Err(failure.clone()));
                        }
                    }
                }
            }
            if open.is_empty() || deadline.has_passed() {
                break;
            }
        }
        let moved = || Failure::new(Reason::StaleEpoch, "the shards keep changing; try again");
        let results = results.into_iter().map(|result| result.unwrap_or_else(|| Err(moved())));
        (results.collect(), contributions)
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
            read: ReadSpec { level: ReadLevel::Linearizable, session: SessionToken::default() },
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

    async fn get_at<T>(
        &self,
        shard: &Arc<ShardDescriptor>,
        ids: Vec<AnchorId>,
        lookup: &Lookup<T>,
        read: &ReadSpec,
        deadline: &Deadline,
    ) -> Result<(Vec<T>, Served), Asked> {
        let read = read_at(shard, read)?;
        let reply = self.ask(shard, (lookup.request)(ids, read), deadline).await;
        let items = reply.and_then(|reply| (lookup.items)(reply).ok_or_else(unexpected));
        items.map_err(|error| self.asked(shard, Err(error), read))
    }

    /// Why an answer is none.
    fn asked(
        &self,
        shard: &ShardDescriptor,
        answer: Result<ShardReply, ShardError>,
        read: Read,
    ) -> Asked {
        match answer {
            Err(ShardError::StaleEpoch { .. }) => Asked::Moved,
            Err(error) => Asked::Failed(self.failure_at(shard.range.start, &error, Some(read))),
            Ok(_) => Asked::Failed(self.failure(&unexpected(), Some(read))),
        }
    }
}

/// A read of one item per id: how to ask a shard, and how to take the items from its reply.
struct Lookup<T> {
    request: fn(Vec<AnchorId>, Read) -> ShardRequest,
    items: fn(ShardReply) -> Option<Items<T>>,
}

/// What one shard has read, and who served.
type Items<T> = (Vec<T>, Served);

/// Why a shard gave no answer to a read.
enum Asked {
    /// It has changed: route anew.
    Moved,
    /// What the client is told.
    Failed(Failure),
}

impl From<Failure> for Asked {
    fn from(failure: Failure) -> Self {
        Self::Failed(failure)
    }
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

fn unexpected() -> ShardError {
    ShardError::Misunderstood { reason: "an answer to another question".to_owned() }
}

/// About how many bytes a write takes.
fn size(write: &Write) -> usize {
    const FIXED: usize = 200;
    let text = |anchor: &Anchor| {
        let properties = anchor.properties.iter().map(|(key, value)| key.len() + value.len());
        let tags = anchor.tags.iter().map(String::len);
        properties.chain(tags).sum::<usize>() + anchor.creator.len()
    };
    match write {
        Write::Create(anchor) => FIXED + text(anchor),
        Write::Restore(restore) => FIXED + restore.content_bytes(),
        Write::Claimed { write, .. } => FIXED + size(write),
        Write::Update { patch, .. } => {
            let properties = patch.properties.iter().flatten();
            let properties = properties.map(|(key, value)| key.len() + value.len());
            FIXED + properties.sum::<usize>()
        }
        // Its properties take no more, and the names of those that it removes rarely do.
        Write::Edit { .. } => FIXED + anchorhold_model::edit::PROPERTIES_BYTES_MAX,
        Write::SetFeatureMap { map, .. } => {
            FIXED + map.as_ref().map_or(0, |map| map.content().len())
        }
        Write::Delete { .. }
        | Write::Alias(_)
        | Write::Tick
        | Write::Retire { .. }
        | Write::Sweep { .. }
        | Write::PrepareSplit { .. }
        | Write::Incarnate { .. }
        | Write::Merge(_)
        | Write::Split { .. } => FIXED,
    }
}

#[cfg(test)]
mod tests {
    use anchorhold_model::{NodeId, ReplicaRole};

    use super::*;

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
