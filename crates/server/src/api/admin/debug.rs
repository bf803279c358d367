//! `DebugService`: what this node has on its disk, looked at while it runs.

use std::future::Future;
use std::path::PathBuf;
use std::sync::Arc;

use anchorhold_consensus::{DigestError, Replica};
use anchorhold_model::ShardId;
use anchorhold_proto::admin_v1 as wire;
use anchorhold_proto::admin_v1::debug_service_server::DebugService;
use anchorhold_proto::convert::time_to_wire;
use anchorhold_proto::limits::page_size;
use anchorhold_proto::{Failure, FieldError, Reason};
use anchorhold_storage::log_store::{GroupId, GroupLog, LogStore};
use anchorhold_storage::snapshot::SnapshotError;

use crate::api::middleware::audit_target::copy;
use crate::api::middleware::service::service;
use crate::api::middleware::{Call, Door};
use crate::core::Core;
use crate::error::with_causes;
use crate::maintenance::consistency_check::BUSY_PAUSE;
use crate::maintenance::inspect::{is_snapshot, read_entries, snapshot_contents};
use crate::maintenance::verify::Reread;

/// Bytes per second that are read, at most, if the request says nothing.
const RATE_DEFAULT: u64 = 64 << 20;

const MAP_NEXT: &str = "The node fetches the map from another replica, and `cluster status` says \
                        if none has it. Check the disk.";

/// What to do about a log that is not what was written, while its node runs.
const LOG_NEXT: &str = "Nothing is lost as long as the other replicas are well (`shard compare`). \
    The node drops what it cannot read with the replica's next snapshot. Check its disk.";
/// What to do about a replica's state.
const STATE_NEXT: &str = "The state is never the only copy. Keep a copy of the data directory, stop \
    the node, remove `state` from it and start the node: it rebuilds the state from snapshots and log.";
/// What to do about a snapshot file.
const SNAPSHOT_NEXT: &str = "As long as the state is intact (`debug state verify`) nothing: the next \
    round of the scrub finds it too and replaces it. Do not remove `state` before that.";

/// The service.
#[derive(Clone)]
pub struct Debugging {
    door: Door,
}

impl Debugging {
    /// The service behind a door.
    pub fn new(door: Door) -> Self {
        Self { door }
    }
}

service! {
    impl DebugService for Debugging {
        list_log_groups(wire::ListLogGroupsRequest) -> wire::ListLogGroupsResponse
            = list_log_groups;
        list_log_entries(wire::ListLogEntriesRequest) -> wire::ListLogEntriesResponse
            = list_log_entries, target = copy!(shard_id);
        verify_log_group(wire::VerifyLogGroupRequest) -> wire::VerifyLogGroupResponse
            = verify_log_group;
        verify_replica(wire::VerifyReplicaRequest) -> wire::VerifyReplicaResponse = verify_replica;
        list_snapshot_files(wire::ListSnapshotFilesRequest) -> wire::ListSnapshotFilesResponse
            = list_snapshot_files;
        verify_snapshot_file(wire::VerifySnapshotFileRequest) -> wire::VerifySnapshotFileResponse
            = verify_snapshot_file;
    }
}

fn rate(asked: u64) -> u64 {
    if asked == 0 { RATE_DEFAULT } else { asked }
}

fn damage(what: String, next: &str) -> wire::Damage {
    wire::Damage { what, next: next.to_owned() }
}

fn stopping() -> Failure {
    Failure::new(Reason::NodeStopping, "the node is shutting down")
}

/// The shard's group in this node's log: the latest one, if there are several.
fn group_of(core: &Core, shard_id: u64) -> Result<GroupId, Failure> {
    let groups = core.log.groups().into_iter().filter(|group| group.shard == shard_id);
    groups.max().ok_or_else(|| {
        let message = format!("the log of node {} has no shard {shard_id}", core.place.node);
        Failure::new(Reason::ShardNotFound, message)
    })
}

/// Does a part of a call where it may block. What is read in one go is small: no pace.
async fn step<T: Send + 'static>(
    core: &Core,
    work: impl FnOnce() -> T + Send + 'static,
) -> Result<T, Failure> {
    Reread::new(core, u64::MAX).step(work).await.ok_or_else(stopping)
}

async fn list_log_groups(
    call: Call,
    _: wire::ListLogGroupsRequest,
) -> Result<wire::ListLogGroupsResponse, Failure> {
    let log = Arc::clone(&call.core.log);
    let groups = step(&call.core, move || {
        let groups = log.groups().into_iter();
        groups.filter_map(|group| Some(log_group(&*log, group, log.group(group)?))).collect()
    });
    let groups = groups.await?;
    let stats = call.core.log.stats();
    Ok(wire::ListLogGroupsResponse {
        groups,
        segments: stats.segments,
        disk_bytes: stats.disk_bytes,
    })
}

fn log_group(log: &dyn LogStore, group: GroupId, held: GroupLog) -> wire::LogGroup {
    let next = held.purged.map_or(0, |purged| purged.index + 1);
    let last_index = held.last.map(|last| last.index).filter(|last| next <= *last);
    // A log that was never purged may begin at a later index.
    let first = last_index.and_then(|last| {
        let known = log.read(group, next..next + 1, 1).is_ok();
        if known {
            Some(next)
        } else {
            (next..=last).find(|at| log.read(group, *at..*at + 1, 1).is_ok())
        }
    });
    let lost = held.lost.map(|lost| {
        let vote = if lost.hard_state_known { "" } else { ", and may have lost its vote" };
        format!("refetches its log from its peers up to index {}{vote}", lost.to.index)
    });
    wire::LogGroup {
        shard_id: group.shard,
        incarnation: group.incarnation,
        term: held.hard_state.map(|hard| hard.term),
        voted_for: held.hard_state.and_then(|hard| hard.voted_for),
        purged_index: held.purged.map(|purged| purged.index),
        first_index: first,
        last_index: first.and(last_index),
        bytes: log.group_bytes(group),
        lost: lost.unwrap_or_default(),
    }
}

async fn list_log_entries(
    call: Call,
    request: wire::ListLogEntriesRequest,
) -> Result<wire::ListLogEntriesResponse, Failure> {
    let group = group_of(&call.core, request.shard_id)?;
    let log = Arc::clone(&call.core.log);
    let first = first_held(&*log, group).max(request.first_index);
    let end = first.saturating_add(u64::from(page_size(request.page_size)));
    let listed = step(&call.core, move || {
        let mut entries = Vec::new();
        let read = read_entries(&*log, group, first..end, &mut |entry, summary| {
            let (kind, commands, time) = match summary {
                Ok(one) => (one.kind.to_owned(), one.commands as u64, one.time),
                Err(error) => (format!("?? {error}"), 0, None),
            };
            entries.push(wire::LogEntry {
                index: entry.position.index,
                term: entry.position.term,
                kind,
                commands,
                time: time.map(time_to_wire),
                bytes: entry.content.len() as u64,
            });
        });
        let damage = read.err().map(|error| damage(with_causes(&error), LOG_NEXT));
        wire::ListLogEntriesResponse { entries, damage }
    });
    listed.await
}

/// The first index that a group's log may hold.
fn first_held(log: &dyn LogStore, group: GroupId) -> u64 {
    log.group(group).and_then(|held| held.purged).map_or(0, |purged| purged.index + 1)
}

async fn verify_log_group(
    call: Call,
    request: wire::VerifyLogGroupRequest,
) -> Result<wire::VerifyLogGroupResponse, Failure> {
    let group = group_of(&call.core, request.shard_id)?;
    let reread = Reread::new(&call.core, rate(request.bytes_per_second));
    Ok(match within(&call, reread.group(group)).await? {
        Ok(read) => {
            wire::VerifyLogGroupResponse { entries: read.entries, bytes: read.bytes, damage: None }
        }
        Err(error) => wire::VerifyLogGroupResponse {
            damage: Some(damage(with_causes(&error), LOG_NEXT)),
            ..wire::VerifyLogGroupResponse::default()
        },
    })
}

/// Gives up when nobody waits for the answer any more.
async fn within<T>(call: &Call, work: impl Future<Output = T>) -> Result<T, Failure> {
    tokio::time::timeout(call.deadline.remaining(), work).await.map_err(|_| {
        let message = "the check would exceed the deadline: raise its rate (--rate)";
        Failure::new(Reason::DeadlineExceeded, message)
    })
}

/// The replica of the node that is asked. If it has none, asking it again is of no use.
pub(super) fn replica(core: &Core, shard_id: u64) -> Result<Arc<Replica>, Failure> {
    core.replica(ShardId(shard_id)).ok_or_else(|| {
        let message = format!("node {} has no replica of shard {shard_id}", core.place.node);
        Failure::new(Reason::ShardNotFound, message)
    })
}

async fn verify_replica(
    call: Call,
    request: wire::VerifyReplicaRequest,
) -> Result<wire::VerifyReplicaResponse, Failure> {
    let replica = replica(&call.core, request.shard_id)?;
    let rate = rate(request.bytes_per_second);
    let read = async {
        loop {
            let patience = call.deadline.remaining();
            match replica.digest(None, patience, rate).await {
                // A snapshot is being made, or somebody else reads: one after the other.
                Err(DigestError::Busy | DigestError::Passed { .. }) => {
                    tokio::time::sleep(BUSY_PAUSE).await;
                }
                decided => return decided,
            }
        }
    };
    let maps = Reread::new(&call.core, rate).maps(replica.state().descriptor.range);
    let map_error = within(&call, maps).await?.err();
    match within(&call, read).await? {
        Ok(found) => Ok(wire::VerifyReplicaResponse {
            applied_index: found.applied_index,
            anchors: found.anchors,
            operations: found.operations,
            bytes: found.bytes,
            digest: found.digest.to_string(),
            damage: map_error.map(|error| damage(with_causes(&error), MAP_NEXT)),
        }),
        Err(DigestError::State(error)) => Ok(wire::VerifyReplicaResponse {
            damage: Some(damage(with_causes(&error), STATE_NEXT)),
            ..wire::VerifyReplicaResponse::default()
        }),
        Err(error) => Err(Failure::new(Reason::ShardUnavailable, error.to_string())),
    }
}

/// The snapshot files, by name.
fn snapshot_files(core: &Core) -> Result<Vec<PathBuf>, SnapshotError> {
    let mut paths = core.snapshots.paths()?;
    paths.retain(|path| is_snapshot(path));
    Ok(paths)
}

async fn listed_snapshots(call: &Call) -> Result<Vec<(String, PathBuf)>, Failure> {
    let core = Arc::clone(&call.core);
    let paths = step(&call.core, move || snapshot_files(&core)).await?;
    let paths = paths.map_err(|error| {
        Failure::new(Reason::Internal, format!("the snapshot files cannot be listed: {error}"))
    })?;
    let named = paths.into_iter().map(|path| {
        let name = path.file_name().unwrap_or_default().to_string_lossy().into_owned();
        (name, path)
    });
    Ok(named.collect())
}

async fn list_snapshot_files(
    call: Call,
    _: wire::ListSnapshotFilesRequest,
) -> Result<wire::ListSnapshotFilesResponse, Failure> {
    let files = listed_snapshots(&call).await?;
    let names = files.into_iter().map(|(name, _)| name).collect();
    Ok(wire::ListSnapshotFilesResponse { names })
}

async fn verify_snapshot_file(
    call: Call,
    request: wire::VerifySnapshotFileRequest,
) -> Result<wire::VerifySnapshotFileResponse, Failure> {
    // Never a path that a client made up.
    if request.name.contains(['/', '\\']) || !is_snapshot(request.name.as_ref()) {
        let error = FieldError::invalid("name", "must be the name of a snapshot file, as listed");
        return Err(error.into());
    }
    let files = listed_snapshots(&call).await?;
    let replaced = wire::VerifySnapshotFileResponse { replaced: true, ..Default::default() };
    let Some((_, path)) = files.into_iter().find(|(name, _)| *name == request.name) else {
        return Ok(replaced);
    };
    let reread = Reread::new(&call.core, RATE_DEFAULT);
    let damaged = |what| wire::VerifySnapshotFileResponse {
        damage: Some(damage(what, SNAPSHOT_NEXT)),
        ..Default::default()
    };
    Ok(match within(&call, reread.snapshot(path)).await? {
        Ok(None) => replaced,
        Ok(Some(file)) => match snapshot_contents(&file) {
            Ok(found) => wire::VerifySnapshotFileResponse {
                replaced: false,
                shard_id: found.group.shard,
                incarnation: found.group.incarnation,
                index: found.index,
                rows: found.rows,
                bytes: found.bytes,
                anchors: found.anchors,
                digest: found.digest,
                damage: None,
            },
            Err(reason) => damaged(reason),
        },
        Err(error) => damaged(with_causes(&error)),
    })
}
