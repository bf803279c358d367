//! Requests that touch several shards: split by shard, ask concurrently, put together again.
//!
//! Each answer says which shards contributed. A shard that has changed meanwhile is routed anew;
//! one that does not answer fails its own items only.

pub mod alias;
pub(crate) mod backup;
mod barriers;
pub(crate) mod failure;
mod reads;
mod router;
mod write;
mod nearest;
mod list;
pub(crate) mod count;
pub(crate) mod ordered;
pub(crate) mod localize;
pub(crate) mod quota;
pub(crate) mod radio;
pub(crate) mod watch;

use std::collections::BTreeMap;
use std::sync::Arc;

use anchorhold_consensus::MappedAnchor;
use anchorhold_model::{
    AccountNumber, Anchor, AnchorId, Key, KeyRange, OperationId, ShardId, Version, Write,
};
use anchorhold_proto::convert::{FilterSpec, ReadSpec};
use anchorhold_proto::{Failure, Moment, SessionToken};
use futures::StreamExt;
use futures::stream;

use self::reads::{Get, GetFeatureMap};
use self::router::{Router, linearizable, unexpected};
use crate::core::Core;
use crate::deadline::Deadline;
use crate::protocol::Served;

pub(crate) use self::list::scoped_page;
pub use self::list::{Page, PageQuery};
pub(crate) use self::nearest::find_with_ranges;
pub use self::nearest::{Found, Near, Unanswered};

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
    /// The one contribution of most answers, which takes no allocation. `by_keys` is empty then.
    only: Option<Served>,
    /// By what a revision speaks for: a shard that is cut or merged meanwhile counts on for other keys.
    by_keys: BTreeMap<(KeyRange, ShardId, u32), Served>,
}

impl Contributions {
    /// Notes one. A shard that was asked several times is as stale as its stalest answer was.
    pub fn note(&mut self, served: Served) {
        let key = |served: &Served| (served.range, served.shard, served.incarnation);
        let is_only = self.only.map_or(self.by_keys.is_empty(), |only| key(&only) == key(&served));
        let known = if is_only {
            self.only.get_or_insert(served)
        } else {
            self.by_keys.extend(self.only.take().map(|only| (key(&only), only)));
            self.by_keys.entry(key(&served)).or_insert(served)
        };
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
        self.only.iter().chain(self.by_keys.values())
    }

    /// What a session has seen by this answer.
    pub fn session(&self) -> SessionToken {
        self.session_after(SessionToken::default())
    }

    /// What a session that has seen `token` has seen with this answer.
    pub(crate) fn session_after(&self, mut token: SessionToken) -> SessionToken {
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
    fn contributions_come_in_key_order_and_each_shard_once() {
        let mut seen = Contributions::default();
        for (shard, start, revision) in [(2, 10, 1), (2, 10, 3), (1, 0, 7), (2, 10, 2)] {
            seen.note(served(shard, range(start, start + 10), revision));
        }
        let all = Vec::from_iter(seen.iter().map(|it| (it.shard.0, it.revision)));
        assert_eq!(all, [(1, 7), (2, 3)]);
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
