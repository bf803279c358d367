//! Finds the nearest anchors of one replica, once it and its index are current.

use std::sync::Arc;
use std::time::Duration;

use anchorhold_consensus::Replica;
use anchorhold_index::search::NoAnswer;
use anchorhold_index::search::nearest::{self, Effort};
use anchorhold_model::ShardState;

use super::read::is_fresh;
use super::rows::ReplicaRows;
use super::{Routed, dispatch};
use crate::core::Core;
use crate::deadline::Deadline;
use crate::index::{Indexes, ShardIndex};
use crate::protocol::{NearestQuery, ShardError, ShardReply};

/// How long a search waits for an index that is being built before it tries another replica.
const INDEX_BUILD_WAIT: Duration = Duration::from_millis(50);
/// Searches of one query, at most: the index is searched again when a record it named has changed.
const SEARCHES_MAX: usize = 4;

impl Core {
    pub(super) async fn nearest(
        &self,
        replica: &Arc<Replica>,
        query: &NearestQuery,
        routed: &Routed,
        deadline: &Deadline,
    ) -> Result<ShardReply, ShardError> {
        let (mut searches, mut room) = (0, None);
        let is_of_resolve =
            query.filter.feature_map_format.is_some() && query.distance_m_max.is_finite();
        let (search, mut effort) = (query.search(), Effort { wanted: query.k, is_of_resolve });
        loop {
            // A search by a filter may take all of the time, but must begin soon: what keeps it
            // waiting here may be well elsewhere.
            let begin_by = if search.is_selective() {
                self.deadline(dispatch::share(deadline.remaining()))
            } else {
                deadline.clone()
            };
            let view = self.view(replica, &query.read, routed, &begin_by).await?;
            let viewed = self.clock.monotonic();
            let index = self.indexes.shard(replica.shard_id()).ok_or(ShardError::Behind)?;
            searches += 1;
            if !reach(&self.indexes, &index, &view.shard, query, &begin_by).await {
                if index.has_ended() && searches < SEARCHES_MAX {
                    continue; // The next one is there already.
                }
                return Err(ShardError::Behind);
            }
            // A filter may have to look at every record.
            if search.is_selective() && room.is_none() {
                let account = query.keys.start.account();
                let permits = self.limiters.for_search(effort.is_of_resolve);
                room = self.try_scan(permits, account);
                if room.is_none() {
                    room = Some(self.wait_for_room(permits, account, &begin_by).await?);
                    continue; // What was seen before the wait is staler by that.
                }
            }
            // Who waited for the index is staler by that.
            let waited = self.clock.monotonic().saturating_sub(viewed);
            let staleness = view.staleness.map(|staleness| staleness + waited);
            if !is_fresh(query.read.level, staleness) {
                if searches < SEARCHES_MAX {
                    continue;
                }
                return Err(ShardError::Behind);
            }
            let mut sight = self.sight(&view.shard, query.read.level);
            let reads_few = !search.is_selective() && !index.is_inheriting();
            let mut found = Err(NoAnswer::Moved);
            self.read_records(if reads_few { effort.wanted } else { usize::MAX }, &mut || {
                let rows = ReplicaRows(replica);
                found = nearest::search(
                    rows.context(&view.shard, deadline),
                    &index,
                    &search,
                    effort,
                    &mut sight,
                );
            });
            if matches!(found, Err(NoAnswer::IsScan)) && std::mem::take(&mut effort.is_of_resolve) {
                room = None;
                continue;
            }
            let found = match found {
                Err(NoAnswer::Moved | NoAnswer::NoProjections) => None,
                found => Some(found?),
            };
            if searches < SEARCHES_MAX
                && let Some(due) = sight.due
            {
                self.ask_for_tick(replica, due, deadline).await?;
                continue;
            }
            let Some(anchors) = found else {
                if searches < SEARCHES_MAX {
                    // With some to spare for those that move while they are looked for.
                    effort.wanted = query.k.saturating_mul(2);
                    continue;
                }
                return Err(ShardError::Behind);
            };
            self.indexes.note_search(&index, search.frame());
            let served = self.served(replica, &replica.state(), staleness, query.read.level);
            return Ok(ShardReply::Found { anchors, served });
        }
    }
}

/// Waits until an index has seen a state and can serve a query. Only briefly for one that is being built.
async fn reach(
    indexes: &Indexes,
    index: &Arc<ShardIndex>,
    state: &ShardState,
    query: &NearestQuery,
    deadline: &Deadline,
) -> bool {
    let build_wait = || deadline.remaining().min(INDEX_BUILD_WAIT);
    let wait = if index.is_ready() { deadline.remaining() } else { build_wait() };
    index.reach(state.revision, state.shard_time, wait).await
        && (query.horizontal.is_none() || indexes.reach_projections(index, build_wait()).await)
}
