//! Searches an account by radio ids. They say nothing about the place, so every shard is asked.
//!
//! Answers are merged as they arrive: the coordinator holds the best `limit` anchors and the answers
//! of at most `limits.fan_out_max` shards.

use std::collections::BTreeSet;
use std::sync::Arc;

use anchorhold_index::search::radio::keep_best;
use anchorhold_model::{AccountNumber, KeyRange, ShardId};
use anchorhold_proto::Failure;
use anchorhold_proto::convert::{FilterSpec, ReadSpec};
use futures::{StreamExt as _, stream};

use super::reads::ByTerms;
use super::router::{Asked, Router, keeps_changing, rounds};
use super::{Contributions, PageQuery, Unanswered};
use crate::core::Core;
use crate::deadline::Deadline;
use crate::protocol::radio::{RadioMatch, RadioQuery};

/// What to search for.
pub(crate) struct RadioSearch<'a> {
    pub(crate) account: AccountNumber,
    pub(crate) ids: &'a BTreeSet<String>,
    pub(crate) filter: &'a FilterSpec,
    pub(crate) limit: usize,
    pub(crate) read: &'a ReadSpec,
}

#[derive(Default)]
pub(crate) struct RadioFound {
    /// In the order of [`keep_best`].
    pub(crate) anchors: Vec<RadioMatch>,
    pub(crate) contributions: Contributions,
    /// In key order.
    pub(crate) unanswered: Vec<Unanswered>,
}

impl RadioSearch<'_> {
    /// The keys that can hold an answer: the account's, or those of the token's scope.
    pub(crate) fn ranges(&self) -> Vec<KeyRange> {
        let (account, filter, read) = (self.account, self.filter.clone(), self.read.clone());
        let (space, region, after, limit) = (None, None, None, self.limit);
        PageQuery { account, space, region, filter, after, limit, read, passes_over: true }.ranges()
    }

    pub(crate) async fn run(&self, core: &Core, deadline: &Deadline) -> RadioFound {
        self.run_within(self.ranges(), None, core, deadline).await
    }

    /// Searches only these keys, which must not overlap. `first` is as in [`keep_best`].
    pub(crate) async fn run_within(
        &self,
        mut open: Vec<KeyRange>,
        first: Option<&[String]>,
        core: &Core,
        deadline: &Deadline,
    ) -> RadioFound {
        let router = Router { core, read: self.read, deadline };
        let mut found = RadioFound::default();
        for () in rounds(deadline) {
            let (table, mut asks) = (core.routes.table(), Vec::new());
            for range in std::mem::take(&mut open) {
                for gap in table.gaps(&range) {
                    found.miss(gap, ShardId::CATALOG, router.unowned());
                }
                let shards = table.overlapping(&range);
                asks.extend(shards.map(|shard| (Arc::clone(shard), range.intersect(&shard.range))));
            }
            let asked = asks.into_iter().map(|(shard, keys)| async move {
                let (ids, filter, limit) = (self.ids.clone(), self.filter.clone(), self.limit);
                let first = first.map(<[String]>::to_vec);
                let query = |read| ByTerms(RadioQuery { keys, ids, filter, limit, read }, first);
                (shard.shard_id, keys, router.ask(&shard, query).await)
            });
            let mut answers = stream::iter(asked).buffer_unordered(core.limits.fan_out_max);
            while let Some((shard, keys, answer)) = answers.next().await {
                match answer {
                    Ok((anchors, served)) => {
                        found.contributions.note(served);
                        found.anchors.extend(anchors);
                        keep_best(&mut found.anchors, first, self.limit);
                    }
                    Err(Asked::Moved) => open.push(keys),
                    Err(Asked::Failed(failure)) => found.miss(keys, shard, failure),
                }
            }
            if open.is_empty() {
                break;
            }
        }
        open.into_iter().for_each(|keys| found.miss(keys, ShardId::CATALOG, keeps_changing()));
        found.unanswered.sort_by_key(|unanswered| unanswered.range.start);
        found
    }
}

impl RadioFound {
    fn miss(&mut self, range: KeyRange, shard: ShardId, failure: Failure) {
        self.unanswered.push(Unanswered { range, shard, failure });
    }
}
