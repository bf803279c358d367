//! Finds the nearest anchors of one replica: waits until it and its index are current, and searches.
//!
//! Not here: the search itself (the crate `index`).

use std::sync::Arc;
use std::time::Duration;

use anchorhold_consensus::Replica;
use anchorhold_index::search::nearest::{self, Effort, NearestSearch, Ranked};
use anchorhold_index::search::{NoAnswer, Sight};
use anchorhold_model::ShardState;

use super::preparation::Preparation;
use super::read::is_fresh;
use super::rows::ReplicaRows;
use super::{Routed, dispatch};
use crate::core::Core;
use crate::deadline::Deadline;
use crate::index::ShardIndex;
use crate::protocol::{NearestQuery, ShardError, ShardReply};

/// How long a search waits for an index that is being built before it tries another replica.
const INDEX_BUILD_WAIT: Duration = Duration::from_millis(50);
/// Views that one query takes, after which it no longer begins anew for what has changed meanwhile.
const VIEWS_MAX: usize = 4;

/// One query on its way through the steps.
struct Steps<'a> {
    preparation: Preparation<'a>,
    search: NearestSearch<'a>,
    deadline: &'a Deadline,
    views: usize,
}

/// A state of the shard, and an index that has seen it.
struct Current {
    shard: Arc<ShardState>,
    index: Arc<ShardIndex>,
    staleness: Option<Duration>,
}

pub(super) async fn serve(
    core: &Core,
    replica: &Arc<Replica>,
    query: &NearestQuery,
    routed: &Routed,
    deadline: &Deadline,
) -> Result<ShardReply, ShardError> {
    let (search, read, account) = (query.search(), &query.read, query.keys.start.account());
    let is_of_resolve =
        query.filter.feature_map_format.is_some() && query.distance_m_max.is_finite();
    let preparation =
        Preparation { core, replica, read, routed, account, is_of_resolve, permit: None };
    let (mut steps, mut wanted) = (Steps { preparation, search, deadline, views: 0 }, query.k);
    loop {
        let Some(current) = steps.wait_until_current().await? else { continue };
        let mut sight = core.sight(&current.shard, read.level);
        let found = steps.search(&current, wanted, &mut sight);
        match (found, sight.due) {
            (Err(NoAnswer::IsScan), _) => steps.preparation.continue_as_scan(),
            // An anchor may have expired by the clock, and only the leader can say so.
            (Ok(_) | Err(NoAnswer::Moved), Some(due)) if steps.may_repeat() => {
                core.ask_for_tick(replica, due, deadline).await?;
            }
            // Ask the index for some to spare, in the place of those that move again.
            (Err(NoAnswer::Moved), _) if steps.may_repeat() => wanted = query.k.saturating_mul(2),
            // The index was built just now, without them. The next wait asks for them.
            (Err(NoAnswer::NoProjections), _) if steps.may_repeat() => {}
            (Err(why), _) => return Err(why.into()),
            (Ok(anchors), _) => {
                core.indexes.note_search(&current.index, search.frame());
                let served = core.served(replica, &replica.state(), current.staleness, read.level);
                return Ok(ShardReply::Found { anchors, served });
            }
        }
    }
}

impl Steps<'_> {
    fn may_repeat(&self) -> bool {
        self.views < VIEWS_MAX
    }

    /// Waits for a view, for the index and for a permit. `None` if a wait has outdated the view.
    async fn wait_until_current(&mut self) -> Result<Option<Current>, ShardError> {
        let Preparation { core, read, .. } = self.preparation;
        // A filter may have to look at every row. Such a search may take all of the time, but must begin
        // soon, because another replica may not keep it waiting.
        let may_be_long = self.search.is_selective();
        let begin_by = match may_be_long {
            true => core.deadline(dispatch::share(self.deadline.remaining())),
            false => self.deadline.clone(),
        };
        let view = self.preparation.wait_for_view(&begin_by).await?;
        self.views += 1;
        let Some(index) = self.wait_for_index(&view.shard, &begin_by).await? else {
            return Ok(None);
        };
        if may_be_long && self.preparation.wait_for_permit(&begin_by).await? {
            return Ok(None);
        }
        let staleness = self.preparation.staleness(&view);
        match is_fresh(read.level, staleness) {
            true => Ok(Some(Current { shard: view.shard, index, staleness })),
            false if self.may_repeat() => Ok(None),
            false => Err(ShardError::Behind),
        }
    }

    /// Waits until the index has taken in every write of a state, and has projections if the search is
    /// horizontal. It waits only briefly for a build, which another replica may have finished. `None` if
    /// a split, a merge or a snapshot has replaced the index.
    async fn wait_for_index(
        &self,
        state: &ShardState,
        by: &Deadline,
    ) -> Result<Option<Arc<ShardIndex>>, ShardError> {
        let Preparation { core, replica, .. } = self.preparation;
        let index = core.indexes.shard(replica.shard_id());
        let index = index.ok_or(NoAnswer::NoIndex)?;
        let build_wait = || by.remaining().min(INDEX_BUILD_WAIT);
        let wait = if index.is_ready() { by.remaining() } else { build_wait() };
        let failure = if !index.reach(state.revision, state.shard_time, wait).await {
            if index.is_ready() { ShardError::Behind } else { NoAnswer::NoIndex.into() }
        } else if self.search.horizontal.is_some()
            && !core.indexes.reach_projections(&index, build_wait()).await
        {
            NoAnswer::NoProjections.into()
        } else {
            return Ok(Some(index));
        };
        if index.has_ended() && self.may_repeat() { Ok(None) } else { Err(failure) }
    }

    /// Searches, off the async threads unless it reads few rows.
    fn search(
        &self,
        current: &Current,
        wanted: usize,
        sight: &mut Sight,
    ) -> Result<Ranked, NoAnswer> {
        let Preparation { core, replica, is_of_resolve, .. } = self.preparation;
        let (rows, effort) = (ReplicaRows(replica), Effort { wanted, is_of_resolve });
        let context = rows.context(&current.shard, self.deadline);
        let reads_few = !self.search.is_selective() && !current.index.is_inheriting();
        let mut found = Ok(Vec::new());
        core.read_records(if reads_few { wanted } else { usize::MAX }, &mut || {
            found = nearest::search(context, &current.index, &self.search, effort, sight);
        });
        found
    }
}
