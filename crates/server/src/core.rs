//! What every request of one node shares.

pub(crate) mod admission;
pub(crate) mod call_stats;
pub mod catalog;
pub(crate) mod catalog_lag;
pub(crate) mod compaction_claim;
mod damaged_maps;
pub mod disk;
pub(crate) mod distance_bounds;
pub(crate) mod isolation;
pub mod load;
pub mod operator_steps;
pub(crate) mod quorum;
pub(crate) mod quota;
pub(crate) mod regions;
pub mod routes;
pub(crate) mod shard_views;
pub(crate) mod slow_calls;
mod stalled_members;
mod status;
pub(crate) mod suspects;
pub(crate) mod sync_state;
pub(crate) mod time_ahead;

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize};
use std::time::Duration;

use anchorhold_consensus::{Clock, Host, Offload, PeerTimeout};
use anchorhold_model::catalog::{CatalogState, NodeRecord};
use anchorhold_model::{Key, NodeId, Timestamp};
use anchorhold_proto::Failure;
use anchorhold_storage::snapshot::SnapshotStore;
use anchorhold_storage::{LogStore, StateStore};
use arc_swap::ArcSwap;
use parking_lot::Mutex;
use rand::Rng;
use rand::rngs::StdRng;
use tokio::sync::watch;

use self::admission::Admission;
use self::call_stats::CallStats;
use self::catalog::CatalogView;
use self::compaction_claim::Claim;
use self::disk::Disk;
use self::load::LoadMeter;
use self::operator_steps::Steps;
use self::routes::Routes;
use self::slow_calls::SlowCalls;
use self::suspects::{Lagging, Silence};
use self::sync_state::SyncState;
use crate::auth::Access;
use crate::config::{Limits, PlacementSettings};
use crate::deadline::Deadline;
use crate::index::Indexes;
use crate::limits::Limiters;
use crate::localizer::Localizer;
use crate::protocol::{self, NodeReply, NodeRequest};
use crate::report::finding::Finding;
use crate::report::{KnownReports, Ledger, Seen};
use crate::token::key_sets::KeySets;
use crate::watch::Histories;

// Keeps the public path `core::Calls`. Code in this crate imports it from `node`.
pub use crate::node::peer_calls::Calls;

/// The node as its services see it.
pub struct Core {
    /// Replicas, catalog and links to the other nodes.
    pub host: Host,
    /// Derived indexes of the replicas here.
    pub indexes: Arc<Indexes>,
    /// Where the shards are.
    pub routes: Routes,
    /// What keys are checked against beside the catalog.
    pub access: Access,
    /// The clocks.
    pub clock: Arc<dyn Clock>,
    /// Runs blocking work.
    pub offload: Arc<dyn Offload>,
    /// The shared log, for its figures.
    pub log: Arc<dyn LogStore>,
    /// The applied state, for its figures.
    pub state: Arc<dyn StateStore>,
    /// The snapshot files.
    pub snapshots: Arc<SnapshotStore>,
    /// Bounds of what clients may ask, as they were at the start.
    pub limits: Limits,
    /// The same after the last reload.
    current_limits: ArcSwap<Limits>,
    /// Where the node stands.
    pub place: Place,
    /// Wall-clock time when the process started.
    pub started: Timestamp,
    /// The data directory's disk.
    pub disk: Arc<Disk>,
    /// What the last round of scrubbing found damaged, for people.
    pub damage: Mutex<Vec<String>>,
    /// The files that somebody has removed and that are not written again yet, for people.
    pub(crate) missing_files: Mutex<Vec<String>>,
    /// What is wrong with the certificates.
    pub(crate) tls_report: Mutex<Vec<Finding>>,
    /// Whether the last reload of the configuration has failed.
    pub(crate) is_reload_failing: AtomicBool,
    /// Why the last purge has failed, for people.
    pub(crate) purge_problem: Mutex<Option<String>>,
    /// Anchors that expired by this time have had their grace, and may be erased.
    pub(crate) erasable_until: Mutex<Timestamp>,
    /// Distinct addresses in the setting `join`.
    pub(crate) join_addresses: AtomicUsize,
    pub(crate) client_connections: isolation::ClientConnections,
    /// Its certificates; unset without TLS.
    pub(crate) tls: std::sync::OnceLock<anchorhold_tls::NodeTls>,
    pub(crate) catalog_view: CatalogView,
    catalog_lag: catalog_lag::CatalogLag,
    pub(crate) stalled_members: Mutex<stalled_members::StalledMembers>,
    /// Timers and limits of moving replicas and leaders.
    pub placement: PlacementSettings,
    /// How often the shards here are asked.
    pub load: LoadMeter,
    pub(crate) steps: Steps,
    /// Nodes that did not answer a moment ago.
    pub(crate) silence: Silence,
    /// Replicas that could not answer a read a moment ago.
    pub lagging: Lagging,
    /// What this node has seen since it leads the catalog; empty if it does not.
    pub(crate) seen: Mutex<Seen>,
    /// What this node has said of itself.
    pub(crate) ledger: Mutex<Ledger>,
    /// What the others have said of themselves.
    pub(crate) known_reports: KnownReports,
    /// How far the copies of paired shards here have come.
    pub(crate) sync: SyncState,
    /// Whether this node writes its state anew, or is about to.
    pub(crate) renewal_claim: Claim,
    /// What bounds the callers.
    pub limiters: Limiters,
    /// Calls of accounts that are worked on, or wait.
    pub(crate) admission: Admission,
    pub(crate) call_stats: CallStats,
    pub(crate) slow_calls: SlowCalls,
    /// Whether the node was ready for traffic at some moment since the start.
    pub(crate) was_ready: AtomicBool,
    pub(crate) localizer: Localizer,
    /// The signing keys of the trusted OIDC issuers.
    pub(crate) key_sets: Arc<KeySets>,
    /// What this node has admitted of the accounts that have a quota.
    pub(crate) quotas: quota::Ledgers,
    /// What backups read.
    pub(crate) views: shard_views::ShardViews,
    /// The recent changes of the replicas here.
    pub(crate) histories: Arc<Histories>,
    catalog: watch::Receiver<Arc<CatalogState>>,
    random: Mutex<StdRng>,
}

/// Where a node stands.
#[derive(Clone, Debug)]
pub struct Place {
    /// The node.
    pub node: NodeId,
    /// Its region.
    pub region: String,
    /// Its zone.
    pub zone: String,
}

/// What [`Core::new`] is made of.
pub struct CoreParts {
    /// See [`Core::host`].
    pub host: Host,
    /// See [`Core::indexes`].
    pub indexes: Arc<Indexes>,
    /// See [`Core::access`].
    pub access: Access,
    /// See [`Core::clock`].
    pub clock: Arc<dyn Clock>,
    /// See [`Core::offload`].
    pub offload: Arc<dyn Offload>,
    /// See [`Core::log`].
    pub log: Arc<dyn LogStore>,
    /// See [`Core::state`].
    pub state: Arc<dyn StateStore>,
    /// See [`Core::snapshots`].
    pub snapshots: Arc<SnapshotStore>,
    /// See [`Core::limits`].
    pub limits: Limits,
    /// See [`Core::place`].
    pub place: Place,
    /// See [`Core::placement`].
    pub placement: PlacementSettings,
    /// See [`Core::disk`].
    pub disk: Arc<Disk>,
    /// Request ids of clients that send none, and secrets, come from this.
    pub random: StdRng,
    /// The network of the setting `aliked_weights`.
    pub aliked: Option<anchorhold_mapping::Aliked>,
}

impl Core {
    /// A node's core; its routes and keys are those of the catalog as applied here.
    pub fn new(mut parts: CoreParts) -> Self {
        let localizer = Localizer::new(&parts.limits, Arc::clone(&parts.offload), parts.aliked);
        let histories = Arc::new(Histories::new(&parts.limits, Arc::clone(&parts.clock)));
        let core = Self {
            histories,
            admission: Admission::new(&parts.limits, Arc::clone(&parts.clock)),
            call_stats: CallStats::new(parts.clock.monotonic()),
            slow_calls: SlowCalls::default(),
            key_sets: Arc::new(KeySets::new(Arc::clone(&parts.clock))),
            catalog: parts.host.catalog(),
            host: parts.host,
            indexes: parts.indexes,
            routes: Routes::default(),
            access: parts.access,
            started: parts.clock.wall(),
            clock: parts.clock,
            offload: parts.offload,
            log: parts.log,
            state: parts.state,
            snapshots: parts.snapshots,
            current_limits: ArcSwap::from_pointee(parts.limits.clone()),
            limits: parts.limits,
            place: parts.place,
            disk: parts.disk,
            damage: Mutex::default(),
            missing_files: Mutex::default(),
            tls_report: Mutex::default(),
            is_reload_failing: AtomicBool::default(),
            purge_problem: Mutex::default(),
            erasable_until: Mutex::default(),
            join_addresses: AtomicUsize::default(),
            client_connections: isolation::ClientConnections::default(),
            tls: std::sync::OnceLock::new(),
            catalog_view: CatalogView::default(),
            catalog_lag: catalog_lag::CatalogLag::default(),
            stalled_members: Mutex::default(),
            placement: parts.placement,
            load: LoadMeter::default(),
            steps: Steps::default(),
            silence: Silence::default(),
            lagging: Lagging::default(),
            seen: Mutex::default(),
            ledger: Mutex::new(Ledger::new(parts.random.random())),
            known_reports: KnownReports::default(),
            sync: SyncState::default(),
            renewal_claim: Claim::default(),
            limiters: Limiters::default(),
            was_ready: AtomicBool::default(),
            localizer,
            quotas: quota::Ledgers::default(),
            views: shard_views::ShardViews::default(),
            random: Mutex::new(parts.random),
        };
        let catalog = core.catalog();
        core.take_catalog(&catalog);
        core
    }

    /// The same core with the histories that its host feeds.
    pub(crate) fn with_histories(self, histories: Arc<Histories>) -> Self {
        Self { histories, ..self }
    }

    /// The limits in force; a reload of the configuration changes some of them.
    pub(crate) fn current_limits(&self) -> arc_swap::Guard<Arc<Limits>> {
        self.current_limits.load()
    }

    pub(crate) fn set_limits(&self, limits: Limits) {
        self.current_limits.store(Arc::new(limits));
    }

    /// The catalog as applied here.
    pub fn catalog(&self) -> Arc<CatalogState> {
        Arc::clone(&self.catalog.borrow())
    }

    /// REGION_UNAVAILABLE if no node is heard in the region that serves a key.
    pub(crate) fn home_unavailable(&self, key: Key) -> Option<Failure> {
        let is_heard =
            |node: &NodeRecord| node.node_id == self.place.node || self.host.is_heard(node.node_id);
        regions::home_unavailable(&self.catalog(), key.account(), is_heard)
    }

    /// A random number.
    pub fn random<T>(&self) -> T
    where
        rand::distr::StandardUniform: rand::distr::Distribution<T>,
    {
        self.random.lock().random()
    }

    /// A deadline from now.
    pub fn deadline(&self, budget: Duration) -> Deadline {
        Deadline::after(&self.clock, budget)
    }

    /// Asks another node. One that could not take the request answers as for a shard, whatever was asked.
    ///
    /// # Errors
    /// Why there is no answer, for people.
    pub(crate) async fn ask_node(
        &self,
        node: NodeId,
        question: &NodeRequest,
        timeout: impl Into<PeerTimeout>,
    ) -> Result<NodeReply, String> {
        let question = protocol::encode(question).map_err(|error| error.to_string())?;
        let answer = self.host.call(node, question, timeout.into()).await;
        let answer = answer.map_err(|error| format!("it does not answer: {error}"))?;
        protocol::decode(&answer).map_err(|error| error.to_string())
    }

    /// Follows the catalog until the host is gone.
    pub async fn follow_catalog(self: Arc<Self>) {
        // Not a new receiver: what has changed since the routes were made would be missed.
        let mut catalog = self.catalog.clone();
        let mut taken: Option<Arc<CatalogState>> = None;
        while catalog.changed().await.is_ok() {
            let state = Arc::clone(&catalog.borrow_and_update());
            let has_same_shards = |last: &Arc<CatalogState>| {
                Arc::ptr_eq(&last.shards, &state.shards)
                    && Arc::ptr_eq(&last.removed_shards, &state.removed_shards)
            };
            if !taken.as_ref().is_some_and(has_same_shards) {
                self.take_catalog(&state);
            }
            taken = Some(state);
        }
    }

    fn take_catalog(&self, catalog: &CatalogState) {
        self.routes.set_catalog(catalog.shards.values().cloned(), &catalog.removed_shards);
    }
}
