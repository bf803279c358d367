//! `ListChangedShards`: what an incremental backup has to read.

use anchorhold_model::{KeyRange, ShardId};
use anchorhold_proto::admin_v1 as wire;
use anchorhold_proto::convert::{check_batch, range_from_wire, time_to_wire};
use anchorhold_proto::{Failure, FieldError, v1};

use crate::api::middleware::Call;
use crate::protocol::backup::ShardPosition;
use crate::scheduler::changed_shards::{self, Verdict};

pub(super) async fn list(
    call: Call,
    request: wire::ListChangedShardsRequest,
) -> Result<wire::ListChangedShardsResponse, Failure> {
    if !request.shards.is_empty() {
        check_batch("shards", request.shards.len())?;
    }
    let known = request.shards.into_iter().enumerate().map(|(item, shard)| {
        known_from_wire(shard).map_err(|error| error.within(format_args!("shards[{item}]")))
    });
    let known = known.collect::<Result<Vec<_>, _>>()?;
    super::catalog_for(&call, request.allow_stale, request.cluster_epoch_min).await?;
    let verdicts = changed_shards::judge(&call.core, &known).await;
    let indexes = |is_meant: fn(Verdict) -> bool| {
        (0..).zip(&verdicts).filter(|(_, it)| is_meant(**it)).map(|(index, _)| index).collect()
    };
    Ok(wire::ListChangedShardsResponse {
        changed: indexes(|verdict| verdict != Verdict::Unchanged),
        unavailable: indexes(|verdict| verdict == Verdict::Unavailable),
        time: Some(time_to_wire(call.core.clock.wall())),
    })
}

pub(super) fn position_from_wire(position: wire::ShardPosition) -> ShardPosition {
    let wire::ShardPosition { shard_id, incarnation, revision } = position;
    ShardPosition { shard: ShardId(shard_id), incarnation, revision }
}

fn known_from_wire(shard: wire::KnownShard) -> Result<(KeyRange, ShardPosition), FieldError> {
    let range = range_from_wire(&v1::KeyRange { start: shard.start, end: shard.end })?;
    if range.is_empty() {
        return Err(FieldError::invalid("end", "must lie after `start`"));
    }
    let position = shard.position.ok_or_else(|| FieldError::missing("position"))?;
    Ok((range, position_from_wire(position)))
}
