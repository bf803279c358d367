//! What nodes, clients and the run share: the time, what was seen, the verdict.

use std::fmt::Arguments;
use std::sync::atomic::{AtomicBool, AtomicI64, AtomicU8, AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, Weak};
use std::time::Duration;

use anchorhold_consensus::MemberChange;
use anchorhold_consensus::hooks::{Mutant, Promise};
use anchorhold_model::ShardId;
use anchorhold_server::core::Core;
use anchorhold_storage::{GroupId, HardState, LogEntry, LogStore, LogWrite};
use parking_lot::Mutex;
use rand::SeedableRng;
use rand::rngs::StdRng;

use crate::client::large_maps::LargeMaps;
use crate::disk::Disk;
use crate::history::History;
use crate::inbox::{Divide, Inbox};
use crate::invariants::Invariants;
use crate::network::Network;
use crate::sizes::Sizes;
use crate::trace::Trace;

/// Nodes of a simulated cluster, one a zone. The directed schedule has one more.
pub(crate) const NODES: usize = 3;

/// How far the run has come.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Phase {
    /// The cluster is founded, the account is made.
    Founding,
    /// Faults run, clients work.
    Faults,
    /// Everything is healed; clients wait until every shard has a leader.
    Electing,
    /// Clients find out what became of their writes.
    Resolving,
    /// Clients have finished.
    Settled,
}

/// One node's place: what outlives its processes.
pub(crate) struct Site {
    pub(crate) disk: Arc<Disk>,
    pub(crate) inbox: Mutex<Inbox>,
    /// The running node; dead while it is down.
    pub(crate) core: Mutex<Weak<Core>>,
    /// Milliseconds by which the wall clock is ahead.
    pub(crate) clock_offset_ms: AtomicI64,
    /// Both clocks run faster by so many millionths.
    pub(crate) clock_drift_ppm: i64,
    /// Microseconds that the monotonic clock has gained on the timers while the node was starved.
    pub(crate) timer_lag_us: AtomicU64,
    /// Milliseconds that each sync of the log takes longer.
    pub(crate) sync_delay_ms: AtomicU64,
    /// Starts so far.
    pub(crate) starts: AtomicU64,
    /// Whether the node has refused to start because it has lost too many files.
    pub(crate) has_refused: AtomicBool,
    /// The change that the directed schedule wants this node to make.
    pub(crate) order: Mutex<Option<MemberChange>>,
}

/// Everything that is shared.
pub(crate) struct World {
    pub(crate) seed: u64,
    pub(crate) mutant: Option<Mutant>,
    pub(crate) sizes: Sizes,
    now_us: AtomicU64,
    phase: AtomicU8,
    pub(crate) sites: Vec<Site>,
    pub(crate) network: Arc<Mutex<Network>>,
    pub(crate) divide: Mutex<Option<Divide>>,
    /// The key of the clients' account.
    pub(crate) key: Mutex<Arc<str>>,
    pub(crate) history: Mutex<History>,
    pub(crate) invariants: Mutex<Invariants>,
    trace: Mutex<Trace>,
    violation: Mutex<Option<String>>,
    /// Shards that a node has at the end, the catalog aside.
    pub(crate) shards: Mutex<usize>,
    /// Shards that became part of another one.
    pub(crate) merged: Mutex<usize>,
    /// Removals of a replica that were begun, and those that were finished.
    pub(crate) removals: AtomicUsize,
    pub(crate) removed: AtomicUsize,
    pub(crate) large_maps: Mutex<Option<LargeMaps>>,
}

impl World {
    pub(crate) fn new(
        seed: u64,
        mutant: Option<Mutant>,
        sizes: Sizes,
        sites: Vec<Site>,
        trace: Trace,
    ) -> Arc<Self> {
        Arc::new(Self {
            seed,
            mutant,
            sizes,
            now_us: AtomicU64::new(0),
            phase: AtomicU8::new(Phase::Founding as u8),
            sites,
            network: Arc::default(),
            divide: Mutex::default(),
            key: Mutex::default(),
            history: Mutex::default(),
            invariants: Mutex::default(),
            trace: Mutex::new(trace),
            violation: Mutex::new(None),
            shards: Mutex::default(),
            merged: Mutex::default(),
            removals: AtomicUsize::new(0),
            removed: AtomicUsize::new(0),
            large_maps: Mutex::default(),
        })
    }

    /// The share of syncs that a disk takes long for. A node that applies before it syncs shows that
    /// only by a crash between the two: half of its syncs are long.
    pub(crate) fn slow_sync_share(&self) -> f64 {
        if self.mutant == Some(Mutant::ApplyBeforeSync) {
            return 0.5;
        }
        0.02
    }

    /// Simulated time in microseconds, as of the present step's beginning.
    pub(crate) fn now_us(&self) -> u64 {
        self.now_us.load(Ordering::Relaxed)
    }

    /// Simulated time, as of the present step's beginning.
    pub(crate) fn now(&self) -> Duration {
        Duration::from_micros(self.now_us())
    }

    pub(crate) fn set_now(&self, now: Duration) {
        let micros = u64::try_from(now.as_micros()).unwrap_or(u64::MAX);
        self.now_us.store(micros, Ordering::Relaxed);
    }

    pub(crate) fn phase(&self) -> Phase {
        let phases =
            [Phase::Founding, Phase::Faults, Phase::Electing, Phase::Resolving, Phase::Settled];
        phases[usize::from(self.phase.load(Ordering::Relaxed))]
    }

    pub(crate) fn enter(&self, phase: Phase) {
        self.note(format_args!("{phase:?}"));
        self.phase.store(phase as u8, Ordering::Relaxed);
    }

    /// Random numbers of their own for whoever has a name.
    pub(crate) fn random(&self, name: &str, number: u64) -> StdRng {
        use std::hash::{DefaultHasher, Hash, Hasher};
        let mut hasher = DefaultHasher::new();
        (self.seed, name, number).hash(&mut hasher);
        StdRng::seed_from_u64(hasher.finish())
    }

    pub(crate) fn note(&self, event: Arguments<'_>) {
        self.trace.lock().note(self.now_us(), event);
    }

    pub(crate) fn trace_digest(&self) -> (u64, u64) {
        let trace = self.trace.lock();
        (trace.digest(), trace.events())
    }

    /// Reports what must not be; the first report counts.
    pub(crate) fn violate(&self, what: String) {
        self.note(format_args!("VIOLATION {what}"));
        self.violation.lock().get_or_insert(what);
    }

    pub(crate) fn violation(&self) -> Option<String> {
        self.violation.lock().clone()
    }

    fn judge(&self, verdict: Result<(), String>) {
        if let Err(what) = verdict {
            self.violate(what);
        }
    }

    /// A node's log is told something.
    pub(crate) fn saw_write(&self, node: usize, log: &dyn LogStore, write: &LogWrite) {
        let name = node + 1;
        match write {
            LogWrite::Append { group, entries } => {
                let place = |entry: &LogEntry| (entry.position.term, entry.position.index);
                self.note(format_args!(
                    "n{name} g{:x} append {:?}..{:?}",
                    group.shard,
                    entries.first().map(place),
                    entries.last().map(place),
                ));
                let verdict = self.invariants.lock().log_matching.saw_append(*group, entries, log);
                self.judge(verdict);
            }
            LogWrite::SaveHardState { group, hard_state } => {
                self.note(format_args!("n{name} g{:x} vote {hard_state:?}", group.shard));
                let mut invariants = self.invariants.lock();
                let verdict = invariants.election_safety.saw_vote(*group, *hard_state);
                if verdict.is_ok() {
                    invariants.leader_completeness.saw_vote(*group, *hard_state);
                }
                drop(invariants);
                self.judge(verdict);
            }
            LogWrite::Truncate { group, from } => {
                self.note(format_args!("n{name} g{:x} truncate {from}", group.shard));
                self.invariants.lock().promises_kept.saw_truncate(node, *group, *from);
            }
            LogWrite::Purge { group, up_to } => {
                self.note(format_args!("n{name} g{:x} purge {}", group.shard, up_to.index));
            }
            LogWrite::MarkLost { group, from, .. } => {
                self.note(format_args!("n{name} g{:x} lost from {from}", group.shard));
            }
            LogWrite::ClearLost { group } => {
                self.note(format_args!("n{name} g{:x} caught up", group.shard));
            }
            LogWrite::Drop { group } => {
                self.note(format_args!("n{name} g{:x} drop", group.shard));
                self.invariants.lock().election_safety.saw_drop(node, *group);
            }
        }
    }

    /// An entry has become durable, and its replica is about to be told. It must not have applied the
    /// entry yet, unless a snapshot has replaced its state meanwhile.
    pub(crate) fn saw_durable_entry(&self, node: usize, group: GroupId, index: u64) {
        let core = self.sites[node].core.lock().upgrade();
        let Some(replica) = core.and_then(|core| core.host.replica(ShardId(group.shard))) else {
            return;
        };
        let status = replica.status();
        if status.snapshot_index < Some(index) && Some(index) <= status.applied_index {
            let (name, shard) = (node + 1, group.shard);
            self.violate(format!(
                "sync before apply: node {name} applied entry {index} of shard {shard:x} before it was durable"
            ));
        }
    }

    /// A node's replica is about to be told that its log holds this much.
    pub(crate) fn saw_promise(&self, node: usize, group: GroupId, durable: Promise) {
        let Some(core) = self.sites[node].core.lock().upgrade() else { return };
        let replica = match ShardId(group.shard) {
            ShardId::CATALOG => Some(core.host.catalog_replica()),
            shard => core.host.replica(shard),
        };
        if let Some(id) = replica.map(|replica| replica.replica_id().0) {
            self.invariants.lock().promises_kept.saw_durable(node, group, id, durable);
        }
    }

    /// A node's vote is durable, as its log says.
    pub(crate) fn saw_durable_vote(&self, node: usize, group: GroupId, vote: HardState) {
        let verdict = self.invariants.lock().election_safety.saw_durable_vote(node, group, vote);
        self.judge(verdict);
    }
}
