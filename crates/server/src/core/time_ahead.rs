//! Describes shards whose time is ahead of the nodes' clocks.
//!
//! Shard time never goes back, so a wrong clock leaves it ahead after the clock is corrected.
//!
//! Not here: keeping the hidden anchors (`maintenance::expiry`), backing them up (`shard::view`).

use std::collections::BTreeSet;

use anchorhold_consensus::is_far_ahead;
use anchorhold_model::{ShardId, Timestamp};
use anchorhold_placement::words;
use anchorhold_proto::convert::time_to_wire;
use anchorhold_proto::failure::METADATA_SHARD_TIME;
use anchorhold_proto::{Failure, Reason};

use super::Core;
use super::quorum::name_shards;
use crate::report::finding::{Code, Finding, notice, on_shards, problem};

const REMEDY: &str = "see \"A clock was ahead\" in docs/operate/troubleshooting.md";

/// A problem for `cluster status`, if shards that this node leads are ahead.
pub(super) fn of_shards(core: &Core) -> Option<Finding> {
    let (now, mut replicas) = (core.host.common_wall(), core.host.replicas());
    replicas.retain(|replica| is_far_ahead(replica.shard_time(), now) && replica.is_leader());
    let time = time_to_wire(replicas.iter().map(|replica| replica.shard_time()).max()?);
    let ids = Vec::from_iter(replicas.iter().map(|replica| replica.shard_id()));
    let shards = name_shards(&ids);
    let catalog = core.catalog();
    let numbers = replicas.iter().map(|replica| replica.state().descriptor.range.start.account());
    let names = numbers.filter_map(|number| Some(catalog.accounts.get(&number)?.name.as_str()));
    let names = Vec::from_iter(BTreeSet::from_iter(names));
    let accounts = words::counted(names.len() as u64, "account", &names);
    let message = format!(
        "the time of {shards} is {time}, ahead of the nodes' clocks: a clock is or was wrong. \
         Anchors of {accounts} that expire before then are hidden; {REMEDY}"
    );
    Some(problem(Code::TimeAhead, on_shards(&ids), message))
}

/// A notice for `cluster status`, if this node leads the catalog and that is ahead.
pub(super) fn of_catalog(core: &Core) -> Option<Finding> {
    let time = core.catalog().counters.time;
    let is_ahead = is_far_ahead(time, core.host.common_wall());
    (is_ahead && core.host.catalog_replica().is_leader()).then(|| {
        let message = format!(
            "the catalog's time is {}, ahead of the nodes' clocks: new accounts, keys and blocks \
             are dated then; {REMEDY}",
            time_to_wire(time)
        );
        notice(Code::TimeAhead, on_shards(&[ShardId::CATALOG]), message)
    })
}

/// ALREADY_EXPIRED with its cause, if the shard that refused the expiry is ahead.
pub(crate) fn already_expired(shard_time: Timestamp, now: Timestamp) -> Option<Failure> {
    is_far_ahead(shard_time, now).then(|| {
        let time = time_to_wire(shard_time);
        let message = format!(
            "the expiry lies before the shard's time, {time}, which is ahead because a node's \
             clock is or was wrong; {REMEDY}"
        );
        Failure::new(Reason::AlreadyExpired, message).with(METADATA_SHARD_TIME, time)
    })
}
