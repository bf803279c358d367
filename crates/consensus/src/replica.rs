//! One replica: its Raft instance, its way into the log, and the views that reads are served from.

pub(crate) mod alias;
mod anchors;
pub(crate) mod batcher;
mod campaign;
mod digest;
pub(crate) mod election;
mod feature_map;
mod forced_purge;
pub(crate) mod leader;
pub(crate) mod listener;
pub(crate) mod map_fetch;
pub(crate) mod network;
mod progress;
pub(crate) mod proposer;
mod raft_config;
mod read_barrier;
mod read_index;
pub(crate) mod read_quorum;
pub(crate) mod shared_barrier;
mod snapshot_receiver;
pub(crate) mod stale_copy;
pub(crate) mod status;
pub(crate) mod stored_state;
mod transfer_leader;
pub(crate) mod view;

use self::election::{ElectionState, Elections};
pub use self::feature_map::MappedAnchor;
pub use self::progress::{AppliedMembership, Replay};
pub use self::status::{ReplicaStatus, Role};
pub use crate::error::LeaderHint;

use std::ops::{ControlFlow, Range};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU8, AtomicU64, AtomicUsize, Ordering};
use std::time::Duration;

use anchorhold_model::catalog::{
    CatalogCommand, CatalogEntry, CatalogOutcome, CatalogState, DEFAULT_CLASS,
};
use anchorhold_model::{
    Anchor, AnchorId, Command, Key, KeyRange, OperationId, Outcome, ReplicaId, ShardDescriptor,
    ShardId, ShardState, Stamp, Timestamp, Write, row,
};
use anchorhold_storage::{Glance, GroupId, StateError};
use arc_swap::ArcSwap;
use openraft::async_runtime::WatchReceiver;
use parking_lot::Mutex;
use tokio::sync::{oneshot, watch};

use crate::config::ConsensusConfig;
use crate::error::ProposeError;
use crate::format::damaged;
use crate::format::header::normal_payload;
use crate::format::keys;
use crate::format::types::{Reply, TypeConfig};
use crate::health::Fitness;
use crate::health::clock::Stamper;
use crate::health::policy::{Admission, Conduct};
use crate::log::GroupLogStorage;
use crate::log::fence::{self, Fence};
use crate::log::submitter::Submitter;
use crate::replica::listener::{Listener, ListenerAdapter};
use crate::replica::network::Network;
use crate::replica::proposer::{Proposer, propose_error};
use crate::replica::raft_config::raft_config;
use crate::replica::read_index::{Freshness, ReadRounds, RoundFailure, RoundsUnderWay};
use crate::replica::read_quorum::QuorumState;
use crate::replica::stored_state::Standing;
use crate::seams::Seams;
use crate::state_machine::maps::Maps;
use crate::state_machine::pending_merges::Merges;
use crate::state_machine::pending_splits::Births;
use crate::state_machine::snapshot;
use crate::state_machine::throttle::{Bulk, Pace};
use crate::state_machine::{Applied, Machine, MachineShared};
use crate::transport::Peers;

/// Called with each row of a scan; says whether to go on.
type VisitRow<'a> = dyn FnMut(row::RowKey, &[u8]) -> Result<ControlFlow<()>, StateError> + 'a;

/// One replica on this node.
pub struct Replica {
    group: GroupId,
    replica_id: ReplicaId,
    raft: Raft,
    /// Ends with the state machine.
    machine_ended: tokio::sync::Mutex<Option<oneshot::Receiver<()>>>,
    /// Held while a received snapshot is checked against the log and installed.
    installing: tokio::sync::Mutex<()>,
    /// When the last chunk of a snapshot arrived, by the monotonic clock.
    last_chunk_time: Mutex<Option<Duration>>,
    shared: Arc<MachineShared>,
    applied: watch::Receiver<Applied>,
    proposer: Proposer,
    rounds: ReadRounds,
    read_quorum: QuorumState,
    freshness: Freshness,
    peers: Arc<Peers>,
    catalog: watch::Receiver<Arc<CatalogState>>,
    seams: Seams,
    stamper: Arc<Stamper>,
    fitness: Arc<Fitness>,
    /// Which writes it takes as leader: an [`Admission`].
    admission: AtomicU8,
    takes_entries: AtomicBool,
    /// Its log is longer than one shard's may be: no data until it has shrunk.
    log_full: AtomicBool,
    /// Has a receiver for each new replica that is getting its first snapshot and is no member yet.
    pub(crate) seeding: watch::Sender<()>,
    /// Why the replica no longer serves; empty while it does.
    stopped: ArcSwap<String>,
    /// Whether the log had lost something of it when it was opened and has not got it back yet.
    fenced: AtomicBool,
    /// Whether it has all entries again that it may have acknowledged, whatever its log has noted.
    caught_up: AtomicBool,
    /// The indexes that were in the log and not applied when it was opened.
    unapplied_at_open: Range<u64>,
    /// Whether Raft waits for the disk.
    stalled: watch::Receiver<bool>,
    network: Network,
    /// How long each of the two steps of a leadership transfer may hold up writes.
    transfer_timeout: Duration,
    /// Taken before Raft's metrics are borrowed, never after.
    election: Mutex<ElectionState>,
    elections: Arc<Elections>,
    /// The term in which it has led and lost its quorum; 0 once a quorum has confirmed it again.
    quorum_lost_in: AtomicU64,
    /// The latest term of the appends that have arrived.
    appended_term: AtomicU64,
    /// Whether it has had a request or a Raft message since the last sweep.
    is_active: AtomicBool,
    /// Whether it had been idle for `quiesce_after_ms` at the last sweep.
    is_idle: AtomicBool,
}

pub(crate) type Raft = openraft::Raft<TypeConfig, Machine>;
type Metrics = openraft::RaftMetrics<TypeConfig>;

/// What all replicas of a node share.
#[derive(Clone)]
pub(crate) struct NodeParts {
    pub(crate) config: ConsensusConfig,
    pub(crate) fitness: Arc<Fitness>,
    pub(crate) seams: Seams,
    pub(crate) maps: Arc<Maps>,
    pub(crate) submitter: Arc<Submitter>,
    pub(crate) peers: Arc<Peers>,
    pub(crate) listener: Arc<dyn Listener>,
    pub(crate) stamper: Arc<Stamper>,
    pub(crate) node_bytes: Arc<AtomicUsize>,
    pub(crate) batcher: Arc<batcher::Batcher>,
    pub(crate) snapshot_pace: Arc<Pace>,
    pub(crate) bulk: Arc<Bulk>,
    pub(crate) sessions: Arc<AtomicU64>,
    pub(crate) elections: Arc<Elections>,
    pub(crate) births: Arc<Births>,
    pub(crate) merges: Arc<Merges>,
    /// The catalog as applied here, whichever replica applies it.
    pub(crate) catalog: Arc<watch::Sender<Arc<CatalogState>>>,
}

/// Opens the state of a group: as the state store has it, or, where that does not reach the
/// latest snapshot file or the log's beginning, as the file has it.
fn open_shared(parts: &NodeParts, group: GroupId) -> Result<MachineShared, StateError> {
    let shard_id = ShardId(group.shard);
    let state = &parts.seams.state;
    let standing = Standing::read(parts, group)?;
    let log = parts.seams.log.group(group).unwrap_or_default();
    let initial = standing.header();
    let Standing { stored, file, is_stored_good, purged_end } = standing;
    let shared = MachineShared {
        group,
        shard_id,
        log: parts.seams.log.clone(),
        state: state.clone(),
        snapshots: parts.seams.snapshots.clone(),
        maps: parts.maps.clone(),
        map_file_bytes: AtomicU64::default(),
        offload: parts.seams.offload.clone(),
        exit: parts.seams.exit.clone(),
        bulk: parts.bulk.clone(),
        cut: Mutex::new(None),
        views: crate::state_machine::view::Views::default(),
        builds: watch::Sender::new(0),
        wanted: Mutex::new(None),
        count: Mutex::new(None),
        births: parts.births.clone(),
        merges: parts.merges.clone(),
        shard: ArcSwap::from_pointee(initial.shard.clone().unwrap_or_else(catalog_shard)),
        header: ArcSwap::from_pointee(initial),
        applied: watch::Sender::new(Applied::default()),
        loads: AtomicU64::default(),
        stopping: watch::Sender::new(false),
        catalog: (shard_id == ShardId::CATALOG).then(|| parts.catalog.clone()),
        #[cfg(debug_assertions)]
        hooks: parts.seams.hooks.clone(),
    };
    let header = match (stored, file) {
        (Some(header), _) if is_stored_good => header,
        (_, Some((file, _))) => {
            // A new replica's file has no position, and no rows.
            if file.header.position.is_some() {
                tracing::info!(shard = group.shard, "rebuilding the state from its snapshot file");
            }
            // A split that was applied again has told of the rows that it made, which end here.
            parts.listener.removed(shard_id);
            snapshot::load(&shared, &file, None)?
        }
        (_, None) => return Err(damaged(format!("{shard_id:?} has no snapshot file"))),
    };
    if header.applied.map_or(0, |id| id.1 + 1) < purged_end {
        return Err(damaged(format!(
            "{shard_id:?}: the log begins after the snapshot file and the state"
        )));
    }
    if log.lost.is_some() {
        // The log may go on behind what is applied: that must be as durable as the log is.
        shared.state.checkpoint()?;
    }
    snapshot::publish(&shared, header).map_err(damaged)?;
    Ok(shared)
}

/// What the catalog shows where a shard shows its state: it owns no keys.
fn catalog_shard() -> ShardState {
    let nothing = KeyRange { start: Key(0), end: Some(Key(0)) };
    ShardState::new(ShardDescriptor::found(ShardId::CATALOG, nothing, DEFAULT_CLASS, &[]))
}

/// How far a group's log is on disk, which apply waits for.
#[cfg_attr(not(debug_assertions), expect(unused_variables, reason = "nothing is broken"))]
fn durable(parts: &NodeParts, log: &GroupLogStorage) -> watch::Receiver<u64> {
    let durable = log.durable();
    #[cfg(debug_assertions)]
    let durable = parts.seams.hooks.gate(durable);
    durable
}

/// Whether a command makes the shard larger. Everything else is how a full disk gets room.
fn adds_data(command: &Command) -> bool {
    write_adds_data(&command.write)
}

fn write_adds_data(write: &Write) -> bool {
    match write {
        Write::Guarded { write, .. } => write_adds_data(write),
        Write::Alias(step) => matches!(
            step,
            anchorhold_model::AliasStep::Claim { .. }
                | anchorhold_model::AliasStep::PinUpsert { .. }
        ),
        Write::Create(_)
        | Write::CreateMapped { .. }
        | Write::SetHostedMap { .. }
        | Write::Claimed { .. }
        | Write::Restore(_)
        | Write::Update { .. }
        | Write::Edit { .. }
        | Write::SetFeatureMap { map: Some(_), .. } => true,
        Write::SetFeatureMap { map: None, .. }
        | Write::Delete { .. }
        | Write::Erase { .. }
        | Write::Tick
        | Write::Retire { .. }
        | Write::Sweep { .. }
        | Write::PrepareSplit { .. }
        | Write::Incarnate { .. }
        | Write::Split { .. }
        | Write::Merge(_) => false,
    }
}

impl Replica {
    /// Opens a replica and starts its Raft instance.
    pub(crate) async fn open(
        parts: &NodeParts,
        group: GroupId,
        replica_id: ReplicaId,
    ) -> Result<Arc<Self>, StateError> {
        // Even an empty replica takes two checkpoints, and all others here go on meanwhile.
        let shared = Arc::new(parts.seams.offload.blocking(|| open_shared(parts, group))?);
        stored_state::drop_superseded(parts, group, shared.header.load().applied).await?;
        let (submitter, exit) = (parts.submitter.clone(), parts.seams.exit.clone());
        let log = GroupLogStorage::new(submitter, group, exit, shared.stopping.subscribe());
        #[cfg(debug_assertions)]
        let log = log.with_hooks(parts.seams.hooks.clone());
        let stalled = log.stalled();
        let unapplied_at_open = shared.applied.borrow().end..*log.durable().borrow();
        let (replaced, replacements) = watch::channel(0_u64);
        let machine = Machine::new(
            shared.clone(),
            Arc::new(ListenerAdapter(parts.listener.clone())),
            durable(parts, &log),
            Box::new(move || replaced.send_modify(|count| *count += 1)),
        );
        let (machine, machine_ended) = machine.watched();
        let read_rounds = Arc::new(RoundsUnderWay::default());
        let network =
            Network { mirror: log.mirror(), ..Network::of(parts, group, read_rounds.clone()) };
        let config = raft_config(&parts.config).validate().map_err(damaged)?;
        let build = Raft::build(replica_id.0, Arc::new(config), network.clone(), log, machine);
        let raft = build.await.map_err(damaged)?;
        let shard_id = ShardId(group.shard);
        let fence = fence::of(&*parts.seams.log, group);
        if let Some(fence) = &fence {
            tracing::error!(shard = group.shard, replica = replica_id.0, "{fence}");
        }
        let replica = Arc::new(Self {
            group,
            replica_id,
            proposer: Proposer::start(shard_id, raft.clone(), parts),
            rounds: ReadRounds::start(raft.clone(), read_rounds, parts),
            read_quorum: QuorumState::default(),
            freshness: Freshness::new(parts.seams.clock.clone()),
            applied: shared.applied.subscribe(),
            raft: raft.clone(),
            machine_ended: tokio::sync::Mutex::new(Some(machine_ended)),
            installing: tokio::sync::Mutex::default(),
            shared,
            peers: parts.peers.clone(),
            catalog: parts.catalog.subscribe(),
            seams: parts.seams.clone(),
            stamper: parts.stamper.clone(),
            fitness: parts.fitness.clone(),
            admission: AtomicU8::default(),
            takes_entries: AtomicBool::new(true),
            log_full: AtomicBool::new(false),
            seeding: watch::Sender::new(()),
            stopped: ArcSwap::default(),
            fenced: AtomicBool::new(fence.is_some()),
            caught_up: AtomicBool::new(false),
            unapplied_at_open,
            stalled,
            network,
            transfer_timeout: Duration::from_millis(parts.config.election_timeout_ms_max),
            election: Mutex::new(ElectionState::new(parts.seams.clock.monotonic())),
            elections: parts.elections.clone(),
            quorum_lost_in: AtomicU64::default(),
            appended_term: AtomicU64::default(),
            last_chunk_time: Mutex::new(None),
            is_active: AtomicBool::default(),
            is_idle: AtomicBool::default(),
        });
        if shard_id != ShardId::CATALOG {
            replica.tell_of_replacements(parts.listener.clone(), replacements);
        }
        raft.run();
        Ok(replica)
    }

    /// Tells the listener that the replica is open, and each time that its records are replaced.
    fn tell_of_replacements(
        self: &Arc<Self>,
        listener: Arc<dyn Listener>,
        mut replacements: watch::Receiver<u64>,
    ) {
        listener.opened(self);
        let weak = Arc::downgrade(self);
        tokio::spawn(async move {
            while replacements.changed().await.is_ok() {
                if let Some(replica) = weak.upgrade() {
                    listener.replaced(&replica);
                }
            }
        });
    }

    pub(crate) fn raft(&self) -> &Raft {
        &self.raft
    }

    pub(crate) fn group(&self) -> GroupId {
        self.group
    }

    pub(crate) fn shared(&self) -> &Arc<MachineShared> {
        &self.shared
    }

    /// What the replica is kept from because its log has lost something.
    pub fn fence(&self) -> Option<Fence> {
        if !self.fenced.load(Ordering::Acquire) {
            return None;
        }
        let fence = fence::of(&*self.seams.log, self.group);
        fence.filter(|fence| fence.is_final() || !self.has_caught_up())
    }

    pub(crate) fn has_caught_up(&self) -> bool {
        self.caught_up.load(Ordering::Acquire)
    }

    /// Ends [`Fence::CatchingUp`]: the log has reached a leader's last entry.
    pub(crate) fn set_caught_up(&self) {
        self.caught_up.store(true, Ordering::Release);
        self.lift_fence();
    }

    /// Whether it may be asked for its vote, or to lead.
    pub(crate) fn may_vote(&self) -> Result<(), String> {
        self.fence().map_or(Ok(()), |fence| Err(fence.to_string()))
    }

    /// Whether it may take part in anything.
    pub(crate) fn may_follow(&self) -> Result<(), String> {
        let fence = self.fence().filter(|fence| fence.is_final());
        fence.map_or(Ok(()), |fence| Err(fence.to_string()))
    }

    /// Lets the replica campaign again once its log has all that it had lost.
    pub(crate) fn lift_fence(&self) {
        if self.fenced.load(Ordering::Acquire) && self.fence().is_none() {
            self.fenced.store(false, Ordering::Release);
            self.request_check();
            tracing::info!(shard = self.group.shard, "the log has again all that it had lost");
        }
    }

    /// Takes part in nothing from now on: its log says that it is lost.
    pub(crate) fn close(&self) {
        self.fenced.store(true, Ordering::Release);
    }

    /// The shard.
    pub fn shard_id(&self) -> ShardId {
        ShardId(self.group.shard)
    }

    /// This replica's id.
    pub fn replica_id(&self) -> ReplicaId {
        self.replica_id
    }

    /// The applied state of the shard.
    pub fn state(&self) -> Arc<ShardState> {
        self.shared.shard.load_full()
    }

    /// What operators see.
    pub fn status(&self) -> ReplicaStatus {
        let metrics = self.raft.metrics();
        let metrics = metrics.borrow_watched();
        let matched = metrics.replication.iter().flatten();
        let fence = self.fence();
        ReplicaStatus {
            shard_id: self.shard_id(),
            replica_id: self.replica_id,
            role: Self::role_of(&metrics),
            term: metrics.current_term,
            leader: self.leader_of(&metrics),
            voters: metrics.membership_config.membership().voter_ids().count(),
            last_index: metrics.last_log_index,
            applied_index: self.applied.borrow().end.checked_sub(1),
            snapshot_index: metrics.snapshot.as_ref().map(|id| id.index),
            matched: matched
                .map(|(id, matched)| (ReplicaId(*id), matched.as_ref().map(|id| id.index)))
                .collect(),
            is_joint: 1 < metrics.membership_config.membership().get_joint_config().len(),
            is_lost: fence.is_some_and(Fence::is_final),
            fence,
        }
    }

    /// Whether its own log names it as a member: then it may have promised something.
    pub(crate) fn knows_itself_as_member(&self) -> bool {
        let metrics = self.raft.metrics();
        let metrics = metrics.borrow_watched();
        metrics.membership_config.membership().get_node(&self.replica_id.0).is_some()
    }

    /// Why the Raft instance ended by itself; `None` while it runs, and after `stop`.
    pub(crate) fn failure(&self) -> Option<String> {
        self.check_stopped().ok()?;
        let metrics = self.raft.metrics();
        let failed = metrics.borrow_watched().running_state.clone().err()?;
        Some(format!("the replica of {} has failed: {failed}", self.shard_id()))
    }

    fn check_stopped(&self) -> Result<(), String> {
        let stopped = self.stopped.load();
        if stopped.is_empty() { Ok(()) } else { Err(String::clone(&stopped)) }
    }

    /// Takes over what the node's fitness demands of it.
    pub(crate) fn set_conduct(&self, conduct: &Conduct, transfer_to: Option<ReplicaId>) {
        self.admission.store(conduct.admission.number(), Ordering::Relaxed);
        self.takes_entries.store(conduct.takes_entries, Ordering::Relaxed);
        let target = transfer_to.map(|id| id.0);
        if std::mem::replace(&mut self.election.lock().transfer_to, target) != target {
            self.request_check();
        }
    }

    /// Whether it refuses new data until its log is shorter.
    pub fn is_log_full(&self) -> bool {
        self.log_full.load(Ordering::Relaxed)
    }

    /// Pauses or resumes writes. `cause` names the bound that is in force.
    pub(crate) fn set_log_full(&self, is_full: bool, cause: &str) {
        if self.log_full.swap(is_full, Ordering::Relaxed) != is_full {
            let shard = self.group.shard;
            if is_full {
                tracing::warn!(shard, "writes paused: {cause}");
            } else {
                tracing::info!(shard, "writes resumed: the log was compacted");
            }
        }
    }

    /// Refuses commands that add data while there is no room for it.
    fn admit(&self, commands: &[Command]) -> Result<(), ProposeError> {
        let admission = Admission::from_number(self.admission.load(Ordering::Relaxed));
        let log_full = self.is_log_full();
        if admission == Admission::All && !log_full || !commands.iter().any(adds_data) {
            return Ok(());
        }
        let shard = self.shard_id();
        if log_full {
            let bytes = self.seams.log.group_bytes(self.group);
            let waiting_bytes = usize::try_from(bytes).unwrap_or(usize::MAX);
            return Err(ProposeError::Busy { shard, waiting_bytes });
        }
        match admission {
            Admission::All => Ok(()),
            Admission::NoData => Err(ProposeError::DiskFull { shard }),
            Admission::Elsewhere => Err(ProposeError::NotLeader { shard, leader: None }),
        }
    }

    /// Proposes commands and waits for their outcomes, in order. Commands that wait together share
    /// one Raft entry. The epoch of each is checked here and again when applied.
    ///
    /// # Errors
    /// [`ProposeError`]; only `OutcomeUnknown` and `Stopped` leave open whether it took effect.
    pub async fn propose(
        &self,
        commands: Vec<Command>,
        timeout: Duration,
    ) -> Result<Vec<Outcome>, ProposeError> {
        let shard = self.shard_id();
        self.check_stopped().map_err(|reason| ProposeError::Stopped { shard, reason })?;
        if !self.is_leader() {
            self.note_waiting_call();
            return Err(ProposeError::NotLeader { shard, leader: self.leader() });
        }
        let state = self.state();
        let epoch = state.descriptor.epoch;
        let stale = |command: &Command| {
            (command.epoch.incarnation, command.epoch.version) != (epoch.incarnation, epoch.version)
        };
        if commands.iter().any(stale) {
            let descriptor = Box::new(state.descriptor.clone());
            return Err(ProposeError::StaleEpoch { shard, descriptor });
        }
        self.admit(&commands)?;
        // Reads need ticks to judge expiry, during salvage too.
        let is_tick = commands.iter().all(|command| matches!(command.write, Write::Tick));
        let is_allowed = || is_tick || !self.peers.fencing.is_fenced();
        let deadline = self.freshness.now() + timeout;
        if self.while_leading(timeout, self.ready_to_write()).await.is_none() || !is_allowed() {
            return Err(ProposeError::NotLeader { shard, leader: None });
        }
        let timeout = deadline.saturating_sub(self.freshness.now());
        let receiver = self.proposer.submit(commands)?;
        match self.while_leading(timeout, receiver).await.filter(|_| is_allowed()) {
            Some(Ok(answer)) => answer,
            Some(Err(_)) => {
                Err(ProposeError::Stopped { shard, reason: "the round was dropped".into() })
            }
            None => Err(ProposeError::OutcomeUnknown { shard }),
        }
    }

    /// Puts commands into the log as they are: like those whose route was right when it was checked
    /// and is not when they are applied.
    ///
    /// # Errors
    /// [`ProposeError`] if they are not taken.
    #[cfg(debug_assertions)]
    pub fn propose_unchecked(
        &self,
        commands: Vec<Command>,
    ) -> Result<oneshot::Receiver<Result<Vec<Outcome>, ProposeError>>, ProposeError> {
        self.proposer.submit(commands)
    }

    /// Proposes a catalog command on the catalog's leader.
    pub(crate) async fn propose_catalog(
        &self,
        command: CatalogCommand,
        timeout: Duration,
    ) -> Result<CatalogOutcome, ProposeError> {
        let shard = self.shard_id();
        let is_ready = self.while_leading(timeout, self.ready_to_write()).await.is_some();
        if !is_ready || self.peers.fencing.is_fenced() {
            return Err(ProposeError::NotLeader { shard, leader: None });
        }
        let stamp = Stamp { time: self.stamper.now() };
        let payload = normal_payload(&row::encode_catalog_entry(&CatalogEntry {
            stamp,
            commands: vec![command],
        }));
        let written = self.while_leading(timeout, self.raft.client_write(payload)).await;
        match written.filter(|_| !self.peers.fencing.is_fenced()) {
            Some(Ok(response)) => match response.data {
                Reply::Catalog(outcome) => Ok(CatalogOutcome::clone(&outcome)),
                Reply::None | Reply::Shard(_) => Err(ProposeError::OutcomeUnknown { shard }),
            },
            Some(Err(error)) => Err(propose_error(shard, &error)),
            None => Err(ProposeError::OutcomeUnknown { shard }),
        }
    }

    /// One read round on the leader; what a follower's question gets.
    pub(crate) async fn lead_read_round(&self) -> Result<u64, String> {
        if !self.is_leader() {
            return Err("not the leader".to_owned());
        }
        self.note_activity();
        self.rounds.confirm().await.map_err(|failure| match failure {
            RoundFailure::NotLeader => "not the leader".to_owned(),
            RoundFailure::NoQuorum => "no quorum".to_owned(),
            RoundFailure::Stopped(reason) => reason,
        })
    }

    /// Shard time as this replica may use it to judge expiry: the applied shard time.
    pub fn shard_time(&self) -> Timestamp {
        self.shared.shard.load().shard_time
    }

    /// The earliest shard time at which a command that is proposed here from now on can take effect. This
    /// node's wall clock may be ahead of it.
    pub fn next_shard_time(&self) -> Timestamp {
        self.shard_time().max(self.stamper.now())
    }

    /// A stored anchor, visible or not.
    ///
    /// # Errors
    /// If the state cannot be read.
    pub fn anchor(&self, id: AnchorId) -> Result<Option<Arc<Anchor>>, StateError> {
        let mut found = None;
        let mut decode = |stored: &[u8]| found = Some(row::decode_anchor(stored).map(Arc::new));
        self.shared.state.peek(&keys::anchor(id), &mut decode)?;
        found.transpose().map_err(damaged)
    }

    /// Visits stored anchors of a range in id order until `visit` breaks. Only the part of the
    /// range that this shard owns is visited.
    ///
    /// # Errors
    /// If the state cannot be read.
    pub fn scan_anchors(
        &self,
        range: KeyRange,
        visit: &mut dyn FnMut(Arc<Anchor>) -> ControlFlow<()>,
    ) -> Result<(), StateError> {
        self.scan_rows(range, &mut |key, value| match key {
            row::RowKey::Anchor(_) => {
                row::decode_anchor(value).map(|anchor| visit(Arc::new(anchor))).map_err(damaged)
            }
            row::RowKey::Operation(..) | row::RowKey::FeatureMap(_) | row::RowKey::Claim(_) => {
                Ok(ControlFlow::Continue(()))
            }
        })
    }

    /// Whether the rows behind the key of a split that is near are still being counted.
    pub(crate) fn is_counting(&self) -> bool {
        // Whoever has it is counting, or commits.
        let count = self.shared.count.try_lock();
        count.is_none_or(|count| count.as_ref().is_some_and(|count| !count.is_complete()))
    }

    /// Visits all stored anchors and dedup entries of the shard in key order, for whoever builds
    /// derived state from them.
    ///
    /// # Errors
    /// If the state cannot be read.
    pub fn scan_records(
        &self,
        visit_anchor: &mut dyn FnMut(Arc<Anchor>),
        visit_operation: &mut dyn FnMut(AnchorId, OperationId, Timestamp),
    ) -> Result<(), StateError> {
        self.scan_rows(KeyRange::FULL, &mut |key, value| {
            match key {
                row::RowKey::Anchor(_) => {
                    visit_anchor(Arc::new(row::decode_anchor(value).map_err(damaged)?));
                }
                row::RowKey::Operation(id, operation) => {
                    let record = row::decode_operation(value).map_err(damaged)?;
                    visit_operation(id, operation, record.time);
                }
                row::RowKey::FeatureMap(_) | row::RowKey::Claim(_) => {}
            }
            Ok(ControlFlow::Continue(()))
        })
    }

    /// Visits the rows of a range, but for feature maps, which are not read.
    fn scan_rows(&self, range: KeyRange, visit: &mut VisitRow<'_>) -> Result<(), StateError> {
        let range = range.intersect(&self.shared.shard.load().descriptor.range);
        if range.is_empty() {
            return Ok(());
        }
        let (start, end) = keys::records(range);
        let state = &self.shared.state;
        let mut look = |key: &[u8], value: Glance<'_>| {
            let parsed = row::RowKey::parse(&key[1..]).map_err(damaged)?;
            match value {
                _ if matches!(parsed, row::RowKey::FeatureMap(_)) => Ok(ControlFlow::Continue(())),
                Glance::Short(value) => visit(parsed, value),
                // Gone meanwhile, if there is none.
                Glance::Long(_) => match state.get(key)? {
                    Some(value) => visit(parsed, &value),
                    None => Ok(ControlFlow::Continue(())),
                },
            }
        };
        let mut failed = None;
        state.skim(&start[..]..&end[..], &mut |key, value| match look(key, value) {
            Ok(flow) => flow,
            Err(error) => {
                failed = Some(error);
                ControlFlow::Break(())
            }
        })?;
        failed.map_or(Ok(()), Err)
    }

    /// Makes a new snapshot of the state as it is now, in place of one that is damaged.
    pub async fn renew_snapshot(&self) {
        if let Err(error) = self.raft.trigger().snapshot().await {
            tracing::warn!(shard = self.group.shard, %error, "cannot trigger a snapshot");
        }
    }

    /// Counts the beginnings and ends of loads of a snapshot in place of all records. While it is odd a
    /// part of them is missing; what was read is whole if it was even before and is the same after.
    pub fn loads(&self) -> u64 {
        self.shared.loads.load(Ordering::SeqCst)
    }

    /// Ends the streams of the members that have held up a requested purge for `grace`.
    pub(crate) fn force_purge(&self, up_to: u64, purged: u64, grace: Duration) {
        self.network.forced_purge.request(up_to, purged, grace, tokio::time::Instant::now());
    }

    /// Whether it was stopped: its rows may be another's, or gone.
    pub fn is_stopped(&self) -> bool {
        self.check_stopped().is_err()
    }

    /// Stops the replica. When this comes back it writes nothing to the state or the snapshots any more. So it
    /// waits for a snapshot file that is being synced and verified.
    pub(crate) async fn stop(&self, reason: &str) {
        self.stopped.store(Arc::new(reason.to_owned()));
        self.shared.stopping.send_replace(true);
        if let Err(error) = self.raft.shutdown().await {
            tracing::warn!(shard = self.group.shard, %error, "the replica did not stop cleanly");
        }
        let mut ended = self.machine_ended.lock().await;
        if let Some(ended) = ended.take() {
            drop(ended.await);
        }
        // What was being copied out of it is not finished.
        *self.shared.cut.lock() = None;
        // A file that is copied already still gets its name, and would outlast the replica's removal.
        drop(self.shared.builds.subscribe().wait_for(|builds| *builds == 0).await);
    }
}
