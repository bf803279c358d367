//! One run: from a seed to a verdict.

mod recovery;
mod full_disk;
mod gray;
mod lost_disk;
mod lost_files;
mod missed_split;

use std::cell::{Cell, RefCell};
use std::fmt;
use std::hash::{DefaultHasher, Hash, Hasher};
use std::sync::atomic::{AtomicBool, AtomicI64, AtomicU64, Ordering};
use std::sync::{Arc, Once, Weak};
use std::time::{Duration, SystemTime};

use anchorhold_consensus::Replica;
use anchorhold_consensus::hooks::Mutant;
use anchorhold_model::{KeyRange, ShardId};
use anchorhold_server::core::Core;
use anchorhold_sim_clock::SimulatedClock;
use anchorhold_storage::{GroupId, Limit, LogStore as _};
use parking_lot::Mutex;
use rand::Rng;
use rand::rngs::StdRng;
use rand::seq::SliceRandom as _;

use crate::disk::Disk;
use crate::faults::{self, Change, GrayFault, Host, LinkState, Links, Plan};
use crate::invariants::leader_completeness::Seen;
use crate::invariants::{self, key_coverage, liveness, staleness};
use crate::sizes::{SHARDS_FEW, Sizes, is_directed, is_paired};
use crate::trace::Trace;
use crate::world::{NODES, Phase, Site, World};
use crate::{client, node};

/// How long faults run.
const FAULTS_LAST: Duration = Duration::from_secs(8);
/// Simulated time of one step.
const STEP: Duration = Duration::from_millis(1);
/// Simulated time between two looks at the digests of all replicas.
const DIGEST_INTERVAL: Duration = Duration::from_millis(500);
/// Looks at logs are so much rarer with many shards, and after the clients have finished.
const SPARSE_LOOK_STEPS: u32 = 25;
/// One of so many seeds ends with a stuck leader, which takes more simulated time than all faults.
const STUCK_LEADER_EVERY: u64 = 5;
/// What a starved node's monotonic clock gains in each step: a timer of 50 ms seems 200 ms late.
const STARVED_LAG_US: u64 = 4_000;
/// The host of all clients.
const CLIENTS: &str = "clients";

/// What a run is told beside its seed.
#[derive(Clone, Copy, Debug, Default)]
pub struct Options {
    /// A bug to put into every node.
    pub mutant: Option<Mutant>,
    /// Write each event to standard error.
    pub prints_events: bool,
}

/// What a run that found nothing did.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Summary {
    /// The digest of everything that happened: equal runs have equal ones.
    pub trace: u64,
    /// Events in it.
    pub events: u64,
    /// Simulated time.
    pub lasted: Duration,
    /// Changes that the plan of faults made.
    pub changes: usize,
    /// Answered operations of clients.
    pub operations: usize,
    /// Anchors made.
    pub anchors: usize,
    /// Anchors that the consumer was sent as their ids alone, while it caught up.
    pub unchanged: usize,
    /// Elections won.
    pub elections: usize,
    /// Committed entries, over all shards and the catalog.
    pub committed: usize,
    /// Comparisons of two replicas' states at one index.
    pub compared: u64,
    /// Shards at the end, the catalog aside: those that the account began with, and those that
    /// splits made and merges left.
    pub shards: usize,
    /// Shards that became part of another one.
    pub merged: usize,
    /// Replicas that were removed, and built again.
    pub rebuilt: usize,
    /// Bytes of the largest feature map that clients may write.
    pub map_bytes_max: usize,
    /// Requests to confirm a read in one round trip.
    pub term_requests: usize,
    /// Requests to confirm a read by a round of heartbeats.
    pub round_requests: usize,
}

/// What must not be, and when it was seen.
#[derive(Clone, Debug)]
pub struct Failure {
    /// The seed.
    pub seed: u64,
    /// Simulated time.
    pub at: Duration,
    /// What was found.
    pub what: String,
    /// The digest of everything up to there.
    pub trace: u64,
}

impl std::error::Error for Failure {}

impl fmt::Display for Failure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { seed, at, what, .. } = self;
        write!(f, "seed {seed}, at {at:?}: {what}\nreplay: {}", replay_command(*seed))
    }
}

/// The command that runs a seed again, and tells what happens.
pub fn replay_command(seed: u64) -> String {
    format!("cargo xtask sim --seed {seed} --events")
}

thread_local! {
    /// The seed that this thread runs.
    static SEED: Cell<Option<u64>> = const { Cell::new(None) };
}

/// Lets a panic within a node say which seed it was: it may end the whole process.
fn name_seed_in_panics() {
    static ONCE: Once = Once::new();
    ONCE.call_once(|| {
        let before = std::panic::take_hook();
        std::panic::set_hook(Box::new(move |panic| {
            if let Some(seed) = SEED.take() {
                eprintln!("seed {seed} panicked; replay: {}", replay_command(seed));
            }
            before(panic);
        }));
    });
}

/// Runs a seed.
///
/// # Errors
/// [`Failure`] if an invariant does not hold.
///
/// # Panics
/// If the machine has no place for temporary files.
pub fn run(seed: u64, options: Options) -> Result<Summary, Failure> {
    name_seed_in_panics();
    SEED.set(Some(seed));
    Limit::randomize_all(Some(seed));
    let world = make_world(seed, options);
    let mut run = Run::new(Arc::clone(&world), SimulatedClock::start());
    let verdict = run.live();
    SEED.set(None);
    Limit::randomize_all(None);
    let (trace, events) = world.trace_digest();
    let lasted = world.now();
    if let Err(what) = verdict {
        return Err(Failure { seed, at: lasted, what, trace });
    }
    let history = world.history.lock();
    let invariants = world.invariants.lock();
    Ok(Summary {
        trace,
        events,
        lasted,
        changes: run.plan.len(),
        operations: history.operations.len(),
        anchors: history.anchors.len(),
        unchanged: history.unchanged,
        elections: invariants.election_safety.elections(),
        committed: invariants.leader_completeness.committed(),
        compared: invariants.state_equality.compared(),
        shards: *world.shards.lock(),
        merged: *world.merged.lock(),
        rebuilt: world.removed.load(Ordering::Relaxed),
        map_bytes_max: world.sizes.map_bytes_max,
        term_requests: world.sites.iter().map(|site| site.inbox.lock().term_requests).sum(),
        round_requests: world.sites.iter().map(|site| site.inbox.lock().round_requests).sum(),
    })
}

fn make_world(seed: u64, options: Options) -> Arc<World> {
    use rand::SeedableRng as _;
    let mut random = StdRng::seed_from_u64(seed);
    let drift = i64::try_from(staleness::DRIFT_PPM_MAX).unwrap_or(i64::MAX);
    let site = |_| Site {
        disk: Arc::new(Disk::new().expect("a place for temporary files")),
        inbox: Mutex::default(),
        core: Mutex::new(Weak::new()),
        clock_offset_ms: AtomicI64::new(0),
        clock_drift_ppm: random.random_range(-drift..=drift),
        timer_lag_us: AtomicU64::new(0),
        sync_delay_ms: AtomicU64::new(0),
        starts: AtomicU64::new(0),
        has_refused: AtomicBool::new(false),
        order: Mutex::default(),
    };
    let sites = (0..NODES + usize::from(is_directed(seed)) + NODES * usize::from(is_paired(seed)))
        .map(site)
        .collect();
    let sizes = Sizes::draw(seed, &mut random);
    let world = World::new(seed, options.mutant, sizes, sites, Trace::new(options.prints_events));
    let mut random = world.random("disks", 0);
    world.sites.iter().for_each(|site| site.disk.resize(world.sizes.disk_bytes(&mut random)));
    world
}

struct Run {
    world: Arc<World>,
    sim: turmoil::Sim<'static>,
    plan: Plan,
    done: usize,
    links: Links,
    random: StdRng,
    digests_at: Duration,
    steps: u32,
    /// The last field: what the others do when they are dropped is simulated, too.
    clock: SimulatedClock,
}

impl Run {
    fn new(world: Arc<World>, clock: SimulatedClock) -> Self {
        let mut random = world.random("run", 0);
        let mut builder = turmoil::Builder::new();
        builder
            .rng_seed(world.seed)
            .epoch(SystemTime::UNIX_EPOCH)
            .tick_duration(STEP)
            .simulation_duration(Duration::from_secs(3_600))
            .min_message_latency(Duration::from_millis(1))
            .max_message_latency(Duration::from_millis(random.random_range(2..12)))
            .tcp_capacity(4_096);
        let mut sim = builder.build();
        for number in 0..world.sites.len() {
            let world = Arc::clone(&world);
            sim.host(node::host(number), move || node::live(Arc::clone(&world), number));
        }
        sim.client(CLIENTS, client::live(Arc::clone(&world)));
        let mut plan = if is_directed(world.seed) || is_paired(world.seed) {
            Plan::new()
        } else {
            faults::plan(&mut random, FAULTS_LAST)
        };
        let gray = faults::gray_faults(world.seed);
        faults::add_gray(&mut world.random("gray", 0), gray, FAULTS_LAST, &mut plan);
        let links = Links::default();
        let digests_at = Duration::ZERO;
        Self { world, sim, plan, done: 0, links, random, digests_at, steps: 0, clock }
    }

    fn live(&mut self) -> Result<(), String> {
        self.until(Phase::Faults, "the founding", liveness::FOUNDED_WITHIN)?;
        if is_directed(self.world.seed) {
            self.until(Phase::Settled, "the directed schedule", liveness::ANSWERED_WITHIN)?;
            return invariants::judge_history(&self.world.history.lock());
        }
        if is_paired(self.world.seed) {
            return self.lose_home_region();
        }
        let begun = self.world.now();
        while self.done < self.plan.len() || self.world.now() < begun + FAULTS_LAST {
            while let Some((at, change)) = self.plan.get(self.done).copied()
                && begun + at <= self.world.now()
            {
                self.done += 1;
                self.make(change);
            }
            self.step()?;
        }
        self.world.enter(Phase::Electing);
        self.wait_for_leaders()?;
        self.world.enter(Phase::Resolving);
        self.until(Phase::Settled, "answering", liveness::ANSWERED_WITHIN)?;
        self.settle()?;
        self.send_by_an_old_route()?;
        invariants::judge_history(&self.world.history.lock())?;
        if self.world.seed % STUCK_LEADER_EVERY == 2 {
            self.replace_stuck_leader()?;
        }
        for fault in faults::gray_faults(self.world.seed) {
            self.survive(*fault)?;
        }
        if self.world.sizes.shards == SHARDS_FEW {
            self.replace_disk()?;
            self.free_full_disk()?;
            self.lose_files()?;
        }
        self.wait_for_silence()?;
        self.settle()
    }

    /// Steps until a phase begins.
    fn until(&mut self, phase: Phase, what: &str, within: Duration) -> Result<(), String> {
        let begun = self.world.now();
        while self.world.phase() < phase {
            self.step()?;
            liveness::check(what, self.world.now() - begun, within)?;
        }
        Ok(())
    }

    /// Steps until all replicas of each group have applied the same, then compares them.
    fn settle(&mut self) -> Result<(), String> {
        // If two nodes answer late but have punctual timers, the third takes its own link for slow.
        let has_starved = self.plan.iter().any(|(_, change)| matches!(change, Change::Starve(..)));
        if has_starved || !faults::gray_faults(self.world.seed).is_empty() {
            // A node gets no new replica for 30 s after it was starved or its link was slow.
            self.wait_for("becoming healthy", liveness::HEALTHY_WITHIN, |run| {
                if run.are_level() { Ok(()) } else { run.check_healthy() }
            })?;
        }
        self.wait_for("catching up", liveness::SETTLED_WITHIN, |run| {
            if run.are_level() { Ok(()) } else { Err("replicas differ".to_owned()) }
        })?;
        self.check_coverage()?;
        self.compare_states()
    }

    /// Puts a write with another epoch into a shard's log: what was routed before the shard changed
    /// and comes to be applied after it.
    fn send_by_an_old_route(&mut self) -> Result<(), String> {
        use crate::invariants::old_routes;

        let leaders = self.cores();
        let leaders = leaders.iter().flat_map(|(_, core)| core.host.replicas());
        let Some(probe) = leaders.filter(|replica| replica.is_leader()).find_map(old_routes::probe)
        else {
            return Ok(());
        };
        let (replica, command) = probe;
        let mut answer =
            replica.propose_unchecked(vec![command]).map_err(|error| error.to_string())?;
        let begun = self.world.now();
        loop {
            self.step()?;
            match answer.try_recv() {
                Ok(answer) => return old_routes::check(&answer),
                Err(_) => {
                    let taken = self.world.now() - begun;
                    liveness::check("answering an old route", taken, liveness::SETTLED_WITHIN)?;
                }
            }
        }
    }

    fn step(&mut self) -> Result<(), String> {
        self.world.set_now(self.sim.elapsed());
        self.clock.set(self.sim.elapsed());
        self.advance_faults();
        let stepped = self.sim.step();
        if let Some(what) = self.world.violation() {
            return Err(what);
        }
        stepped.map_err(|error| format!("a node or a client ended: {error}"))?;
        self.steps += 1;
        let is_idle = self.world.phase() == Phase::Settled;
        let is_sparse = is_idle || SHARDS_FEW < self.world.sizes.shards;
        if !is_sparse || self.steps.is_multiple_of(SPARSE_LOOK_STEPS) {
            self.look()?;
        }
        if self.digests_at <= self.world.now() {
            self.digests_at = self.world.now() + DIGEST_INTERVAL;
            self.compare_states()?;
        }
        Ok(())
    }

    fn advance_faults(&self) {
        let mut network = self.world.network.lock();
        network.advance(self.world.now());
        for (number, site) in self.world.sites.iter().enumerate() {
            if network.has(number, GrayFault::Starved) {
                site.timer_lag_us.fetch_add(STARVED_LAG_US, Ordering::Relaxed);
            }
        }
    }

    fn make(&mut self, change: Change) {
        self.world.note(format_args!("{change:?}"));
        if let Some((a, b)) = self.links.take(change) {
            self.set_link(a, b);
        }
        match change {
            Change::Crash(number) => {
                self.sim.crash(node::host(number));
                self.world.sites[number].disk.crash(&mut self.random);
            }
            Change::Start(number) => self.sim.bounce(node::host(number)),
            Change::Jump(number, millis) => {
                self.world.sites[number].clock_offset_ms.store(millis, Ordering::Relaxed);
            }
            Change::SlowSync(number, millis) => {
                self.world.sites[number].sync_delay_ms.store(millis, Ordering::Relaxed);
            }
            Change::Starve(number, millis) => {
                self.world.sites[number].inbox.lock().extra_service_time =
                    Duration::from_millis(millis);
            }
            Change::CutData(from, to) => {
                self.world.sites[to].inbox.lock().data_cut_from.insert(from);
            }
            Change::RestoreData(from, to) => {
                self.world.sites[to].inbox.lock().data_cut_from.remove(&from);
            }
            Change::StickGroup(number) => {
                let core = self.world.sites[number].core.lock().upgrade();
                let mut all = core.map(|core| replicas(&core)).unwrap_or_default();
                all.shuffle(&mut self.random);
                let chosen = all.iter().max_by_key(|replica| replica.is_leader());
                self.set_stuck(number, chosen.map(|replica| replica.shard_id()));
            }
            Change::ReleaseGroup(number) => self.set_stuck(number, None),
            Change::Degrade(number, fault) => self.world.network.lock().degrade(number, fault),
            Change::Restore(number) => self.world.network.lock().restore(number),
            Change::Drop(..) | Change::Deliver(..) | Change::Hold(..) | Change::Release(..) => {}
        }
    }

    fn set_stuck(&self, number: usize, shard: Option<ShardId>) {
        self.world.note(format_args!("stuck on n{}: {shard:?}", number + 1));
        self.world.sites[number].inbox.lock().stuck_shard = shard.map(|shard| shard.0);
    }

    fn set_link(&self, a: Host, b: Host) {
        let name = |host| match host {
            Host::Node(number) => node::host(number),
            Host::Clients => CLIENTS.to_owned(),
        };
        let (from, to) = (name(a), name(b));
        // From a clean state: what the last fault left behind must not outlive it.
        self.sim.release(from.as_str(), to.as_str());
        self.sim.repair(from.as_str(), to.as_str());
        let state = self.links.state(a, b);
        if let (Host::Node(a), Host::Node(b)) = (a, b) {
            self.world.network.lock().set_lossy(a, b, matches!(state, LinkState::Lost { .. }));
        }
        match state {
            LinkState::Whole => {}
            LinkState::Held => self.sim.hold(from.as_str(), to.as_str()),
            LinkState::Lost { forth, back } => {
                if forth {
                    self.sim.partition_oneway(from.as_str(), to.as_str());
                }
                if back {
                    self.sim.partition_oneway(to.as_str(), from.as_str());
                }
            }
        }
    }

    /// The nodes that run.
    fn cores(&self) -> Vec<(usize, Arc<Core>)> {
        let core = |(number, site): (usize, &Site)| Some((number, site.core.lock().upgrade()?));
        self.world.sites.iter().enumerate().filter_map(core).collect()
    }

    fn look(&self) -> Result<(), String> {
        let cores = self.cores();
        let logs = cores.iter().map(|(number, _)| self.world.sites[*number].disk.log());
        let logs: Vec<_> = logs.collect();
        let mut all = Vec::new();
        for ((number, core), log) in cores.iter().zip(&logs) {
            let number = *number;
            let Some(log) = log.as_deref() else { continue };
            key_coverage::check_disjoint(number, &ranges(core))?;
            for replica in replicas(core) {
                let (status, group) = (replica.status(), group_of(&replica));
                if status.fence.is_none() && !replica.is_stopped() {
                    let (id, held) = (status.replica_id.0, log.group(group).unwrap_or_default());
                    self.world.invariants.lock().promises_kept.look(number, group, id, held)?;
                }
                all.push(Seen {
                    node: number,
                    group,
                    replica: replica.replica_id().0,
                    applied_end: status.applied_index.map_or(0, |index| index + 1),
                    log,
                });
            }
        }
        self.world.invariants.lock().leader_completeness.look(&all)
    }

    /// Whether every node has every replica and its vote, all replicas of a group have applied the same,
    /// and every merge has been ended.
    fn are_level(&self) -> bool {
        let cores = self.cores();
        let ends = cores.iter().map(|(_, core)| {
            let end = |replica: &Arc<Replica>| {
                (group_of(replica), replica.status().applied_index, replica.leader().is_some())
            };
            replicas(core).iter().map(end).collect::<Vec<_>>()
        });
        let ends: Vec<_> = ends.collect();
        cores.len() == NODES
            && ends.windows(2).all(|pair| pair[0] == pair[1])
            && ends.iter().flatten().all(|(.., has_leader)| *has_leader)
            && cores.iter().all(|(_, core)| {
                core.host.replicas().iter().map(|replica| replica.state()).all(|state| {
                    state.merging.is_none() && state.descriptor.voters().count() == NODES
                })
            })
    }

    /// How far each replica is, for people.
    fn levels(&self) -> String {
        let mut text = String::new();
        for (number, core) in self.cores() {
            for replica in replicas(&core) {
                let status = replica.status();
                let (role, term, last) = (status.role, status.term, status.last_index);
                let (applied, leader) = (status.applied_index, replica.leader());
                let leader = leader.map(|leader| leader.node_id.counter());
                text.push_str(&format!(
                    "\n  n{} {}: {role:?} of term {term}, log {last:?}, applied {applied:?}, \
                     leader {leader:?}, {:?}",
                    number + 1,
                    status.shard_id,
                    status.fence
                ));
            }
        }
        text
    }

    /// Whether every account's keys have one owner each, on every node.
    fn check_coverage(&self) -> Result<(), String> {
        for (number, core) in self.cores() {
            let mut shards = self.world.shards.lock();
            *shards = (*shards).max(core.host.replicas().len());
            let mut merged = self.world.merged.lock();
            *merged = (*merged).max(core.catalog().merged_shards.len());
            for account in core.catalog().accounts.keys() {
                let whole = KeyRange::of_account(*account);
                key_coverage::check_whole(number, whole, &ranges(&core))?;
            }
        }
        Ok(())
    }

    fn compare_states(&self) -> Result<(), String> {
        for (number, core) in self.cores() {
            for replica in replicas(&core) {
                // A new replica has nothing until its snapshot comes.
                let Some(applied) = replica.status().applied_index else { continue };
                let end = applied + 1;
                let digest = digest(&core, &replica)?;
                self.world.invariants.lock().state_equality.saw(
                    number,
                    group_of(&replica),
                    end,
                    digest,
                )?;
            }
        }
        Ok(())
    }
}

/// All replicas of a node, the catalog's first.
fn replicas(core: &Core) -> Vec<Arc<Replica>> {
    let mut all = vec![core.host.catalog_replica()];
    all.extend(core.host.replicas());
    all
}

/// What each shard's replica on a node owns.
fn ranges(core: &Core) -> Vec<(ShardId, KeyRange)> {
    let replicas = core.host.replicas();
    replicas.iter().map(|replica| (replica.shard_id(), replica.state().descriptor.range)).collect()
}

fn group_of(replica: &Replica) -> GroupId {
    // Nothing re-founds a shard here.
    GroupId { shard: replica.shard_id().0, incarnation: 1 }
}

/// A digest of everything that a replica holds.
fn digest(core: &Core, replica: &Replica) -> Result<u64, String> {
    let hasher = RefCell::new(DefaultHasher::new());
    if replica.shard_id() == anchorhold_model::ShardId::CATALOG {
        format!("{:?}", core.catalog()).hash(&mut *hasher.borrow_mut());
    } else {
        format!("{:?}", replica.state()).hash(&mut *hasher.borrow_mut());
        let scanned = replica.scan_records(
            &mut |anchor| format!("{anchor:?}").hash(&mut *hasher.borrow_mut()),
            &mut |id, operation, time| {
                format!("{id:?} {operation:?} {time:?}").hash(&mut *hasher.borrow_mut());
            },
        );
        scanned.map_err(|error| format!("a replica cannot be read: {error}"))?;
    }
    Ok(hasher.into_inner().finish())
}
