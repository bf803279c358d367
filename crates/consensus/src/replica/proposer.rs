//! Gathers the writes that wait for one shard into Raft entries.
//!
//! A round of Raft costs the same whatever it carries, so everything that waits when a round may
//! start goes into one entry. A few rounds are under way at once; bytes that wait are bounded for
//! the shard and for the node, where shards that have much leave room to the others. What nobody waits
//! for any more when its turn comes is left out. On a loaded node a round begins when the node's
//! [`Batcher`] says so.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use anchorhold_model::catalog::CatalogState;
use anchorhold_model::{Command, Entry, Outcome, ShardId, Stamp, row};
use openraft::errors::{ClientWriteError, RaftError};
use parking_lot::Mutex;
use tokio::sync::{AcquireError, OwnedSemaphorePermit, RwLock, Semaphore, mpsc, oneshot, watch};

use crate::error::{LeaderHint, ProposeError};
use crate::format::header::normal_payload;
use crate::format::types::{PeerNode, Reply, TypeConfig};
use crate::health::clock::Stamper;
use crate::replica::batcher::{Batcher, Ticket};
use crate::replica::{NodeParts, Raft};
use crate::seams::Clock;

type Answer = Result<Vec<Outcome>, ProposeError>;

/// This part of a node's bytes is kept for shards that have little of them: an account with many shards
/// would have them all.
const KEPT_SHARE: usize = 4;
/// Little is this part of them at most.
const LITTLE_SHARE: usize = 256;

/// A write waits for its batch at most so many times as long as its shard's last round took. A shard on
/// fast disks is then not held up for long by one that spans regions.
const DELAY_ROUNDS_MAX: u32 = 2;

/// A shard with voters in several regions begins a further round after this time, and does not wait for a
/// round trip between them.
const PIPELINE_INTERVAL: Duration = Duration::from_millis(20);
/// Such rounds at once, beside `entries_in_flight_max`.
const PIPELINE_ROUNDS_MAX: usize = 7;
/// None begins while so many bytes are in flight: then the link's bandwidth is the limit.
const PIPELINE_BYTES_MAX: usize = 1 << 20;

struct Waiting {
    commands: Vec<Command>,
    bytes: usize,
    answer: oneshot::Sender<Answer>,
    ticket: Ticket,
}

/// Bytes that wait or are under way: a shard's and its node's.
#[derive(Clone)]
struct Load {
    shard: Arc<AtomicUsize>,
    node: Arc<AtomicUsize>,
}

impl Load {
    fn add(&self, bytes: usize) {
        self.shard.fetch_add(bytes, Ordering::Relaxed);
        self.node.fetch_add(bytes, Ordering::Relaxed);
    }

    fn remove(&self, bytes: usize) {
        self.shard.fetch_sub(bytes, Ordering::Relaxed);
        self.node.fetch_sub(bytes, Ordering::Relaxed);
    }
}

/// The way into one shard's log.
pub(crate) struct Proposer {
    shard_id: ShardId,
    queue: mpsc::UnboundedSender<Waiting>,
    load: Load,
    batcher: Arc<Batcher>,
    gate: Arc<RwLock<()>>,
    shard_bytes_max: usize,
    node_bytes_max: usize,
}

impl Proposer {
    pub(crate) fn start(shard_id: ShardId, raft: Raft, parts: &NodeParts) -> Self {
        let config = &parts.config;
        let (queue, waiting) = mpsc::unbounded_channel();
        let load = Load { shard: Arc::default(), node: Arc::clone(&parts.node_bytes) };
        let gate = Arc::new(RwLock::new(()));
        let rounds = Rounds {
            gate: Arc::clone(&gate),
            shard_id,
            raft,
            stamper: Arc::clone(&parts.stamper),
            clock: Arc::clone(&parts.seams.clock),
            last_round: Mutex::default(),
            load: load.clone(),
            entry_bytes_max: config.entry_bytes_max,
            entry_commands_max: config.entry_commands_max,
            permits: Arc::new(Semaphore::new(config.entries_in_flight_max)),
            pipeline: Arc::new(Semaphore::new(PIPELINE_ROUNDS_MAX)),
            bytes_in_flight: AtomicUsize::default(),
            catalog: parts.catalog.subscribe(),
        };
        tokio::spawn(rounds.run(waiting));
        Self {
            shard_id,
            queue,
            gate,
            load,
            batcher: Arc::clone(&parts.batcher),
            shard_bytes_max: config.shard_bytes_in_flight_max,
            node_bytes_max: config.node_bytes_in_flight_max,
        }
    }

    /// Nothing is proposed while this is locked for writing.
    pub(crate) fn gate(&self) -> &RwLock<()> {
        &self.gate
    }

    /// Whether any command waits or is in flight.
    pub(crate) fn has_work(&self) -> bool {
        self.load.shard.load(Ordering::Relaxed) != 0
    }

    /// Queues commands; the receiver gets their outcomes.
    ///
    /// # Errors
    /// [`ProposeError::Busy`] if too much waits, [`ProposeError::Stopped`].
    pub(crate) fn submit(
        &self,
        commands: Vec<Command>,
    ) -> Result<oneshot::Receiver<Answer>, ProposeError> {
        let waiting_bytes = self.load.shard.load(Ordering::Relaxed);
        let has_little = waiting_bytes <= self.node_bytes_max / LITTLE_SHARE;
        let kept_bytes = if has_little { 0 } else { self.node_bytes_max / KEPT_SHARE };
        if self.shard_bytes_max <= waiting_bytes
            || self.node_bytes_max - kept_bytes <= self.load.node.load(Ordering::Relaxed)
        {
            return Err(ProposeError::Busy { shard: self.shard_id, waiting_bytes });
        }
        let bytes = commands.iter().map(|command| command.write.estimated_bytes()).sum();
        let (answer, receiver) = oneshot::channel();
        self.load.add(bytes);
        let ticket = self.batcher.admit(commands.len());
        self.queue.send(Waiting { commands, bytes, answer, ticket }).map_err(|waiting| {
            self.load.remove(waiting.0.bytes);
            ProposeError::Stopped { shard: self.shard_id, reason: "it has ended".into() }
        })?;
        Ok(receiver)
    }
}

struct Rounds {
    gate: Arc<RwLock<()>>,
    shard_id: ShardId,
    raft: Raft,
    stamper: Arc<Stamper>,
    clock: Arc<dyn Clock>,
    /// How long the last round took.
    last_round: Mutex<Duration>,
    load: Load,
    entry_bytes_max: usize,
    entry_commands_max: usize,
    permits: Arc<Semaphore>,
    pipeline: Arc<Semaphore>,
    bytes_in_flight: AtomicUsize,
    catalog: watch::Receiver<Arc<CatalogState>>,
}

impl Rounds {
    async fn run(self, mut queue: mpsc::UnboundedReceiver<Waiting>) {
        let this = Arc::new(self);
        let mut carried = None;
        loop {
            let Ok(permit) = this.permit().await else { return };
            let first = match carried.take() {
                Some(first) => first,
                None => match queue.recv().await {
                    Some(first) => first,
                    None => return,
                },
            };
            let last_round = *this.last_round.lock();
            first.ticket.released(last_round * DELAY_ROUNDS_MAX).await;
            // Writes that came in one frame are tasks that are ready now: the first to get here wakes this one,
            // which would run before the others and leave them to the next round.
            tokio::task::yield_now().await;
            let Some(first) = this.wanted(first) else { continue };
            let (mut bytes, mut commands) = (first.bytes, first.commands.len());
            let mut batch = vec![first];
            while let Ok(next) = queue.try_recv() {
                let Some(next) = this.wanted(next) else { continue };
                bytes += next.bytes;
                commands += next.commands.len();
                if this.entry_bytes_max < bytes || this.entry_commands_max < commands {
                    carried = Some(next);
                    break;
                }
                batch.push(next);
            }
            let this = this.clone();
            tokio::spawn(async move {
                this.round(batch).await;
                drop(permit);
            });
        }
    }

    /// Waits until the next round may begin.
    async fn permit(&self) -> Result<OwnedSemaphorePermit, AcquireError> {
        let pipelined = async {
            loop {
                // The last round passes the gate first, so entries keep their order.
                drop(self.gate.read().await);
                tokio::time::sleep(PIPELINE_INTERVAL).await;
                if self.bytes_in_flight.load(Ordering::Relaxed) < PIPELINE_BYTES_MAX {
                    return Arc::clone(&self.pipeline).acquire_owned().await;
                }
            }
        };
        let is_distant = PIPELINE_INTERVAL < *self.last_round.lock() && self.spans_regions();
        tokio::select! {
            biased;
            permit = Arc::clone(&self.permits).acquire_owned() => permit,
            permit = pipelined, if is_distant => permit,
        }
    }

    fn spans_regions(&self) -> bool {
        let catalog = self.catalog.borrow();
        let voters =
            catalog.shards.get(&self.shard_id).into_iter().flat_map(|shard| shard.voters());
        let mut regions = voters.filter_map(|it| Some(&catalog.nodes.get(&it.node_id)?.region));
        regions.next().is_some_and(|first| regions.any(|region| region != first))
    }

    /// Gives a write back if somebody still waits for it. Who has given up takes its outcome for unknown,
    /// and may have sent the same again: a shard that did both would never catch up.
    fn wanted(&self, waiting: Waiting) -> Option<Waiting> {
        if waiting.answer.is_closed() {
            self.load.remove(waiting.bytes);
            return None;
        }
        Some(waiting)
    }

    /// Proposes one entry and hands the outcomes out.
    async fn round(&self, batch: Vec<Waiting>) {
        let mut commands = Vec::new();
        let mut receivers = Vec::with_capacity(batch.len());
        let mut tickets = Vec::with_capacity(batch.len());
        let mut bytes = 0;
        for waiting in batch {
            tickets.push(waiting.ticket);
            bytes += waiting.bytes;
            receivers.push((waiting.commands.len(), waiting.answer));
            commands.extend(waiting.commands);
        }
        let entry = Entry { stamp: Stamp { time: self.stamper.now() }, commands };
        let payload = normal_payload(&row::encode_entry(&entry));
        self.bytes_in_flight.fetch_add(bytes, Ordering::Relaxed);
        drop(self.gate.read().await);
        let began = self.clock.monotonic();
        let result = self.raft.client_write(payload).await;
        *self.last_round.lock() = self.clock.monotonic().saturating_sub(began);
        drop(tickets);
        self.bytes_in_flight.fetch_sub(bytes, Ordering::Relaxed);
        self.load.remove(bytes);
        match result {
            Ok(response) => match response.data {
                Reply::Shard(outcomes) => hand_out(&outcomes, receivers),
                Reply::None | Reply::Catalog(_) => {}
            },
            Err(error) => {
                let error = propose_error(self.shard_id, &error);
                for (_, answer) in receivers {
                    drop(answer.send(Err(error.clone())));
                }
            }
        }
    }
}

fn hand_out(outcomes: &[Outcome], receivers: Vec<(usize, oneshot::Sender<Answer>)>) {
    let mut outcomes = outcomes.iter().cloned();
    for (count, answer) in receivers {
        drop(answer.send(Ok(outcomes.by_ref().take(count).collect())));
    }
}

/// What a failed client write means for the caller.
pub(crate) fn propose_error(
    shard: ShardId,
    error: &RaftError<TypeConfig, ClientWriteError<TypeConfig>>,
) -> ProposeError {
    match error {
        RaftError::APIError(ClientWriteError::ForwardToLeader(forward)) => {
            ProposeError::NotLeader { shard, leader: hint(forward.leader_id, forward.leader_node) }
        }
        RaftError::APIError(ClientWriteError::LogEntryDiscarded(_)) => {
            ProposeError::OutcomeUnknown { shard }
        }
        RaftError::APIError(error) => ProposeError::Stopped { shard, reason: error.to_string() },
        RaftError::Fatal(fatal) => ProposeError::Stopped { shard, reason: fatal.to_string() },
    }
}

pub(crate) fn hint(id: Option<u64>, node: Option<PeerNode>) -> Option<LeaderHint> {
    let (id, node) = (id?, node?);
    Some(LeaderHint {
        replica_id: anchorhold_model::ReplicaId(id),
        node_id: anchorhold_model::NodeId(node.node_id),
    })
}
