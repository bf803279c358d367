//! Gives a new replica its beginning: a snapshot, from the member that is nearest to its node.
//!
//! The shard's leader decides and asks; a member in the new replica's zone sends, else one in its
//! region, else the leader itself, who does so too when the other cannot. Whoever sends shows the
//! leader's vote: what it sends is committed, and the leader's log goes on from there.
//!
//! Not here: snapshots that Raft itself sends to followers that lag (`network`), and taking one in
//! (`replica`).

use std::sync::Arc;
use std::time::Duration;

use anchorhold_model::catalog::CatalogState;
use anchorhold_model::{NodeId, ReplicaId, ShardState};
use anchorhold_storage::snapshot::{SnapshotDigest, SnapshotFile};
use anchorhold_storage::{DiskState, GroupId, Limit};
use openraft::async_runtime::WatchReceiver;
use serde::{Deserialize, Serialize};

use crate::format::types::PeerNode;
use crate::format::wire::{self, WireError, WireVote};
use crate::host::Host;
use crate::host::membership::{MemberCall, is_close};
use crate::replica::Replica;
use crate::replica::network::{Network, SNAPSHOT_TIMEOUT, SnapshotHeldCall};
use crate::seams::Clock;
use crate::state_machine::snapshot::{self, SnapshotContent};
use crate::transport::CallKind;
use crate::transport::call::PeerCall;

/// Longest wait for a snapshot to be built.
const BUILD_TIMEOUT: Duration = Duration::from_secs(120);
/// Time between two looks whether it is.
const BUILD_LOOK: Duration = Duration::from_millis(50);
/// How long a replica that does not begin its build keeps the others waiting.
const BUILD_START_TIMEOUT: Duration = Duration::from_secs(1);

/// So many entries may always follow the snapshot that is sent.
const TAIL_ENTRIES_MIN: Limit = Limit::new(256, 4);
/// And one for so many of its rows: a large file is dear to make, and its transfer worth going on with.
const ROWS_PER_TAIL_ENTRY: u64 = 8;
/// The entries that follow the snapshot may always have so many bytes.
const TAIL_BYTES_MIN: Limit = Limit::new(8 << 20, 64 << 10);
/// Or one byte for so many bytes of the file, if that is more.
const FILE_BYTES_PER_TAIL_BYTE: u64 = 8;
/// A snapshot may hold twice what its shard holds now, and so many bytes more.
const SURPLUS_BYTES_MIN: u64 = 1 << 20;
/// Looks for a newer snapshot before an old one is sent after all.
const FRESH_LOOKS_MAX: u32 = 40;

/// What is sent to whom.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(crate) struct Seed {
    shard: u64,
    incarnation: u32,
    /// The new replica and its node.
    to: u64,
    node: NodeId,
    /// The leader's.
    vote: WireVote,
    /// The shard's bounds that the snapshot must be of.
    version: u32,
    /// The snapshot must reach this index: the leader's log begins behind it.
    index_min: u64,
}

impl PeerCall for Seed {
    const KIND: CallKind = CallKind::SendSnapshot;
    const REQUEST_NAME: &'static str = "a seed";
    const RESPONSE_NAME: &'static str = "whether a snapshot was sent";
    type Response = Result<(), String>;

    fn on_bad_request(error: WireError) -> Result<Self::Response, WireError> {
        Ok(Err(error.to_string()))
    }
}

impl Host {
    /// Makes a replica on its node and gives it a snapshot. Seeding it again changes nothing, and goes
    /// on where a broken transfer has ended.
    pub(crate) async fn seed(
        &self,
        replica: &Arc<Replica>,
        node: NodeId,
        replica_id: ReplicaId,
    ) -> Result<(), String> {
        let descriptor = Box::new(replica.state().descriptor.clone());
        let version = descriptor.epoch.version;
        self.tell_member(node, &MemberCall::Create { descriptor, replica_id }).await?;
        let (vote, index_min) = {
            let metrics = replica.raft().metrics();
            let metrics = metrics.borrow_watched();
            (metrics.vote, metrics.purged.as_ref().map_or(0, |id| id.index))
        };
        // Whoever has lost the lead meanwhile may be a candidate by now. openraft takes the sender of
        // a snapshot for the leader of its vote: it must be one.
        if !wire::is_leaders(&vote) {
            return Err("it does not lead any more".to_owned());
        }
        let GroupId { shard, incarnation } = replica.group();
        let (to, vote) = (replica_id.0, (&vote).into());
        let seed = Seed { shard, incarnation, to, node, vote, version, index_min };
        if let Some(source) = nearer_source(self, replica, node) {
            match ask_to_send(self, source, &seed).await {
                Ok(()) => return Ok(()),
                Err(reason) => {
                    tracing::info!(shard, source = source.0, reason, "sending the snapshot itself");
                }
            }
        }
        send_seed(self, replica, &seed).await
    }
}

/// A member that is nearer to a node than this one, if there is one that has what the leader has.
fn nearer_source(host: &Host, replica: &Replica, node: NodeId) -> Option<NodeId> {
    let catalog = host.catalog().borrow().clone();
    let own = distance(&catalog, host.identity().node_id, node);
    let metrics = replica.raft().metrics();
    let members = metrics.borrow_watched().membership_config.membership().clone();
    let others = members.nodes().filter(|(id, _)| **id != replica.replica_id().0);
    let able = others.filter(|(id, other)| {
        host.fitness().other(NodeId(other.node_id)).is_some_and(|other| other.is_fit)
            && is_close(replica, **id)
    });
    let near =
        able.map(|(_, other)| NodeId(other.node_id)).map(|id| (distance(&catalog, id, node), id));
    near.min().filter(|(distance, _)| *distance < own).map(|(_, id)| id)
}

async fn ask_to_send(host: &Host, source: NodeId, seed: &Seed) -> Result<(), String> {
    let answer = host.peers().ask(source, seed, SNAPSHOT_TIMEOUT).await;
    answer.map_err(|error| error.to_string())?
}

async fn send_seed(host: &Host, replica: &Arc<Replica>, seed: &Seed) -> Result<(), String> {
    if host.births().is_parent(replica.shard_id()) {
        return Err("children of its split have no snapshot files yet".to_owned());
    }
    // On a disk that is well the room is not even looked at.
    let is_short = || {
        host.fitness().report().disk != DiskState::Normal
            && host.fitness().spare_bytes() <= replica.row_bytes()
    };
    let file = current_snapshot(replica, seed, &*host.parts().seams.clock, is_short).await?;
    let term = file.header.position.map_or(0, |at| at.term).max(replica.status().term);
    if seed.vote.term() < term {
        // That leader may lack what was committed since, and openraft takes it for impossible that it has
        // entries of a later term.
        return Err(format!("it knows of term {term}, and there is another leader"));
    }
    let parts = host.parts();
    let network = Network::of(parts, replica.group(), Arc::default());
    let client = network.client(seed.to, &PeerNode { node_id: seed.node.0 }, false);
    client.send_snapshot(seed.vote.into(), file).await.map(drop)
}

/// Sends a replica's snapshot to another node, as the shard's leader asks.
pub(crate) async fn answer_send(host: &Host, seed: Seed) -> Result<(), String> {
    let group = GroupId { shard: seed.shard, incarnation: seed.incarnation };
    let replica = host.replica_of_group(group).ok_or("no replica of this group lives here")?;
    replica.may_follow()?;
    send_seed(host, &replica, &seed).await
}

/// How many bytes of a snapshot a broken transfer has left here.
pub(crate) fn answer_held(host: &Host, call: SnapshotHeldCall) -> u64 {
    let SnapshotHeldCall { shard, incarnation, digest } = call;
    let snapshots = &host.parts().seams.snapshots;
    let group = GroupId { shard, incarnation };
    snapshots.held_bytes(group, SnapshotDigest(digest))
}

/// 0 in one zone, 1 in one region, else 2.
fn distance(catalog: &CatalogState, one: NodeId, other: NodeId) -> u8 {
    match (catalog.nodes.get(&one), catalog.nodes.get(&other)) {
        (Some(one), Some(other)) if one.region == other.region => u8::from(one.zone != other.zone),
        _ => 2,
    }
}

/// The replica's latest snapshot, of the shard's present bounds; made if there is none, and room for one.
/// An old one is replaced too: rows are loaded with rests, the entries behind them applied at full speed.
async fn current_snapshot(
    replica: &Arc<Replica>,
    seed: &Seed,
    clock: &dyn Clock,
    lacks_room: impl Fn() -> bool,
) -> Result<SnapshotFile, String> {
    let applied = replica.status().applied_index.unwrap_or(0);
    let is_fresh = |file: &SnapshotFile| {
        let index = file.header.position.map_or(0, |at| at.index);
        let entries_max = (TAIL_ENTRIES_MIN.get() as u64).max(file.rows / ROWS_PER_TAIL_ENTRY);
        let bytes_max = (TAIL_BYTES_MIN.get() as u64).max(file.bytes / FILE_BYTES_PER_TAIL_BYTE);
        let bytes = || replica.shared().log.range_bytes(replica.group(), index + 1..applied + 1);
        // Deletes take few bytes of the log, and the receiver has room only for what is left.
        let size_max = (2 * replica.state().bytes).saturating_add(SURPLUS_BYTES_MIN);
        applied.saturating_sub(index) <= entries_max
            && bytes().is_some_and(|it| it <= bytes_max)
            && shard_of(file).is_none_or(|shard| shard.bytes <= size_max)
    };
    let mut fresh_looks = 0..FRESH_LOOKS_MAX;
    let mut usable = || {
        let file = snapshot::current(replica.shared()).map_err(|error| error.to_string())?;
        if seed.version < replica.state().descriptor.epoch.version {
            return Err("the shard was split meanwhile".to_owned());
        }
        let lacks_room = lacks_room();
        if let Some(found) = file
            && version_of(&found.snapshot) == Some(seed.version)
            && found.meta.last_log_id.map_or(0, |id| id.index) >= seed.index_min
            && (lacks_room || is_fresh(&found.snapshot) || fresh_looks.next().is_none())
        {
            return Ok(Some(found.snapshot));
        }
        if lacks_room { Err("the disk has no room for its snapshot".to_owned()) } else { Ok(None) }
    };
    // The wait for other shards' builds does not count.
    let mut time_left = BUILD_TIMEOUT;
    loop {
        if let Some(file) = usable()? {
            return Ok(file);
        }
        let turn = replica.shared().bulk.initial_snapshot.lock().await;
        // Those builds may have used up the room.
        if let Some(file) = usable()? {
            return Ok(file);
        }
        let begun = clock.monotonic();
        let built = tokio::time::timeout(time_left, build(replica)).await;
        drop(turn);
        built.unwrap_or(Ok(()))?;
        tokio::time::sleep(BUILD_LOOK).await;
        let took = clock.monotonic().saturating_sub(begun);
        time_left = time_left.checked_sub(took).ok_or("its snapshot takes too long")?;
    }
}

/// Asks for a snapshot, and waits until it is built or refused.
pub(crate) async fn build(replica: &Replica) -> Result<(), String> {
    let mut builds = replica.shared().builds.subscribe();
    let start = async {
        replica.raft().trigger().snapshot().await.map_err(|error| error.to_string())?;
        builds.changed().await.map_err(|error| error.to_string())
    };
    tokio::time::timeout(BUILD_START_TIMEOUT, start).await.unwrap_or(Ok(()))?;
    builds.wait_for(|builds| *builds == 0).await.map(drop).map_err(|error| error.to_string())
}

pub(crate) fn version_of(file: &SnapshotFile) -> Option<u32> {
    shard_of(file).map(|shard| shard.descriptor.epoch.version)
}

fn shard_of(file: &SnapshotFile) -> Option<ShardState> {
    let content: SnapshotContent =
        wire::decode_stored("a snapshot's header", &file.header.meta).ok()?;
    content.shard
}
