//! The peer call of a recovery: what a node reports beyond the replicas of a failover.
//!
//! It is sent only to nodes that run this release, and changes nothing unless it carries a cut.

use std::collections::BTreeSet;
use std::io;
use std::time::Duration;

use anchorhold_model::{MergeStep, Merging, NodeId, ShardDescriptor, ShardId, Write, row};
use anchorhold_placement::failover::recovery::{Cut, MergeProgress, NodeDetails, PendingAbsorb};
use bytes::Bytes;
use futures::future::join_all;
use serde::{Deserialize, Serialize};

use crate::format::types::EntryPayload;
use crate::format::wire::WireError;
use crate::host::Host;
use crate::host::force::Forcer;
use crate::log::GroupLogStorage;
use crate::log::fence::Fence;
use crate::replica::Replica;
use crate::state_machine::pending_splits::group_of;
use crate::transport::CallKind;
use crate::transport::call::PeerCall;

/// Longest wait for a node that is said to be lost.
const PROBE_TIMEOUT: Duration = Duration::from_secs(1);
/// Longest wait for a survivor, which reads the unapplied end of every log.
const CALL_TIMEOUT: Duration = Duration::from_secs(20);

/// What the node that runs a recovery asks of a survivor.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(crate) struct RecoveryCall {
    /// Call these nodes.
    pub(super) probe: BTreeSet<NodeId>,
    /// Cut these logs.
    pub(super) cuts: Vec<Cut>,
}

/// The response to a [`RecoveryCall`].
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct RecoveryReply {
    pub(super) details: NodeDetails,
    pub(super) client_address: String,
    /// The other nodes that it knows, with their peer addresses.
    pub(super) peers: Vec<(NodeId, String)>,
    /// Those of `probe` that answered.
    pub(super) answering: Vec<NodeId>,
}

impl PeerCall for RecoveryCall {
    const KIND: CallKind = CallKind::Recovery;
    const REQUEST_NAME: &'static str = "a recovery request";
    const RESPONSE_NAME: &'static str = "a recovery response";
    type Response = Result<RecoveryReply, String>;

    fn on_bad_request(error: WireError) -> Result<Self::Response, WireError> {
        Ok(Err(error.to_string()))
    }
}

/// Asks a node, which may be this one.
pub(super) async fn ask(
    host: &Host,
    node: NodeId,
    call: RecoveryCall,
) -> Result<RecoveryReply, String> {
    if node == host.identity().node_id {
        return answer(host, call).await;
    }
    host.peers().ask(node, &call, CALL_TIMEOUT).await.map_err(|error| error.to_string())?
}

/// Serves a [`RecoveryCall`]. It runs to its end if the caller goes away: a replica that is stopped
/// for a cut must be opened again.
pub(crate) async fn answer(host: &Host, call: RecoveryCall) -> Result<RecoveryReply, String> {
    let host = host.clone();
    let work = async move {
        for cut in &call.cuts {
            Forcer { host: &host }.cut(cut).await?;
        }
        let peers = host.peers();
        let probe = |node: NodeId| async move {
            let answer = peers.call(node, CallKind::Vitals, Bytes::new(), PROBE_TIMEOUT).await;
            answer.is_ok().then_some(node)
        };
        let answering = join_all(call.probe.iter().copied().map(probe)).await;
        Ok(RecoveryReply {
            details: host.parts().seams.offload.blocking(|| details(&host)),
            client_address: host.registration().client_address.clone(),
            peers: peers.addresses(),
            answering: answering.into_iter().flatten().collect(),
        })
    };
    tokio::spawn(work).await.map_err(|error| error.to_string())?
}

fn details(host: &Host) -> NodeDetails {
    let mut details = NodeDetails::default();
    for replica in host.replicas() {
        if replica.fence().is_some_and(Fence::is_final) {
            details.unusable.push(replica.state().descriptor.clone());
            continue;
        }
        let shard = replica.shard_id();
        match merge_progress(host, &replica) {
            Ok(progress) => drop(details.replicas.insert(shard, progress)),
            Err(_) if shard == ShardId::CATALOG => {}
            Err(error) => tracing::warn!(%shard, %error, "a recovery cannot use this replica"),
        }
    }
    details.unusable.extend(host.inner.broken.lock().values().map(|one| one.descriptor.clone()));
    let is_removed = |shard: &&ShardDescriptor| {
        shard.replica_on(host.identity().node_id).is_some()
            && host.replica(shard.shard_id).is_none()
            && host.known_card(group_of(shard)).is_some_and(|card| card.is_gone)
    };
    let catalog = host.catalog().borrow().clone();
    details.removed = catalog.shards.values().filter(is_removed).map(|it| it.shard_id).collect();
    details
}

fn merge_progress(host: &Host, replica: &Replica) -> io::Result<MergeProgress> {
    let entries = unapplied(host, replica)?;
    let header = replica.shared().header.load_full();
    let state = header.shard.as_ref().ok_or_else(|| io::Error::other("it has no shard"))?;
    let frozen_for = match state.merging {
        Some(Merging::Frozen { merge, .. }) => Some(merge),
        Some(Merging::Awaits { .. }) | None => None,
    };
    let applied_index = header.applied.map(|(_, index)| index);
    let mut progress = MergeProgress { applied_index, frozen_for, ..MergeProgress::default() };
    let mut forgone = state.forgone.clone();
    for (index, content) in entries {
        for command in row::decode_entry(&content).map_err(io::Error::other)?.commands {
            let Write::Merge(step) = command.write else { continue };
            match step {
                MergeStep::Forgo { merge } => forgone.push(merge),
                MergeStep::Thaw { merge } => progress.thaws.push(merge),
                MergeStep::Absorb { merge, source, .. } if !forgone.contains(&merge) => {
                    let (source_index, source) = (source.index, source.state.descriptor);
                    progress.absorbs.push(PendingAbsorb { index, merge, source, source_index });
                }
                MergeStep::Await { .. } | MergeStep::Freeze { .. } | MergeStep::Absorb { .. } => {}
            }
        }
    }
    Ok(progress)
}

/// The indexes and encoded commands of the entries that a replica has in its log and has not applied.
pub(super) fn unapplied(host: &Host, replica: &Replica) -> io::Result<Vec<(u64, Bytes)>> {
    let (parts, shared) = (host.parts(), replica.shared());
    let start = shared.header.load().applied.map_or(0, |(_, index)| index + 1);
    let last = parts.seams.log.group(shared.group).and_then(|log| log.last);
    let (exit, stopping) = (parts.seams.exit.clone(), shared.stopping.subscribe());
    let log = GroupLogStorage::new(parts.submitter.clone(), shared.group, exit, stopping);
    let entries = log.entries(start, last.map_or(0, |last| last.index + 1))?;
    let normal = entries.into_iter().filter_map(|entry| {
        let EntryPayload::Normal(payload) = entry.payload else { return None };
        // The first byte is the kind of the entry.
        Some((entry.log_id.index, payload.0.slice(payload.0.len().min(1)..)))
    });
    Ok(normal.collect())
}
