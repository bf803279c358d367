//! Localizes a photo in the maps of one replica: admission, the read, then the job.

use std::sync::Arc;

use anchorhold_consensus::Replica;
use anchorhold_device::search::{floor_miss, miss};
use anchorhold_proto::v1;
use prost::Message as _;

use super::{Routed, turn};
use crate::core::Core;
use crate::deadline::Deadline;
use crate::limits::permits::Bounds;
use crate::localizer::Job;
use crate::protocol::{LocalizeQuery, ShardError, ShardReply};

pub(super) async fn localize(
    core: &Core,
    replica: &Arc<Replica>,
    query: LocalizeQuery,
    routed: &Routed,
    deadline: &Deadline,
) -> Result<ShardReply, ShardError> {
    let LocalizeQuery { ids, filter, observation, read } = query;
    let account = ids.first().map(|id| id.account());
    let work = ("localize in a shard", core.current_limits().subject_localize_max);
    let _turn = turn::wait(core, (account, &filter), work, deadline).await?;
    let bounds = Bounds::three_quarters_of(core.current_limits().localize_queue_max);
    let _permit =
        core.limiters.localize_jobs.try_acquire(account, bounds).map_err(|_| ShardError::Busy)?;
    let ShardReply::Got { anchors: stored, served } =
        core.get(replica, &ids, &read, routed, deadline).await?
    else {
        return Err(ShardError::Misunderstood { reason: "no anchors for a get".to_owned() });
    };
    let (mut anchors, mut absent) = (Vec::new(), Vec::new());
    for (id, anchor) in ids.into_iter().zip(stored) {
        if let Some(miss) = anchor.as_ref().and_then(|anchor| floor_miss(&filter, anchor)) {
            absent.push(miss);
            continue;
        }
        let why = match anchor.filter(|anchor| filter.sees(anchor)) {
            Some(anchor) if filter.passes(&anchor) => {
                anchors.push(anchor);
                continue;
            }
            Some(anchor) if filter.scope.is_none_or(|scope| scope.contains(&anchor.pose)) => {
                "the anchor does not pass the filter"
            }
            Some(_) | None => "there is no anchor with this id",
        };
        absent.push(miss(id, v1::MissReason::AnchorNotFound, why.to_owned()));
    }
    let (job_replica, deadline) = (Arc::clone(replica), deadline.clone());
    let job = Job { replica: job_replica, observation, anchors, filter, deadline };
    let (mut response, notes) = core.localizer.run(job).await?;
    response.misses.extend(absent);
    // A map may be newer than the view: the revision says no less than what was seen.
    let served = core.served(replica, &replica.state(), served.staleness, read.level);
    let response = [response.encode_to_vec(), notes.encode_to_vec()].concat();
    Ok(ShardReply::Localized { response, served })
}
