//! Builds a node from its configuration and its seams, serves its ports, stops it.
//!
//! Order at the start: lock the directory, answer probes, open the stores, bind the other ports (so
//! that the addresses are known), find out who this node is (restart, bootstrap or join), start
//! consensus, ask whether it was failed over, serve. Order at the end:
//! say NOT_SERVING, let open calls finish, hand leaderships over, checkpoint.

mod admin_key_files;
mod aliked_weights;
mod bootstrap;
pub mod console;
mod copies;
mod cors;
pub mod data_dir;
mod dial_map;
#[cfg(debug_assertions)]
pub mod fault_injection;
mod fencing;
mod file_check;
pub mod http;
mod issuer_keys;
pub mod listen;
mod listeners;
mod log_file_check;
mod memory;
pub(crate) mod peer_calls;
mod ports;
pub mod preflight;
mod health;
mod process_metrics;
mod readyz_layer;
mod reload;
pub mod system;
mod tls;
mod waiting;

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use anchorhold_consensus::seams::BoxFuture;
use anchorhold_consensus::{
    Clock, Dial, Exit, Host, HostStart, Identity, Joined, NodeRegistration, Offload, Seams, founder,
};
use anchorhold_model::NodeId;
use anchorhold_storage::RenewableState;
use parking_lot::Mutex;
use rand::rngs::StdRng;
use rand::{Rng, SeedableRng};
use tokio::sync::watch;
use tokio::task::JoinHandle;

use self::admin_key_files::AdminKeyFiles;
use self::data_dir::DataDir;
use self::dial_map::DialMap;
use self::listen::{Listen, Listening};
use self::listeners::Listeners;
use self::peer_calls::Calls;
use self::ports::Probes;
use self::waiting::WaitCause;
use crate::auth::Access;
use crate::config::NodeConfig;
use crate::core::disk::Disk;
use crate::core::{Core, CoreParts, Place};
use crate::data_format::{self, DATA_FORMAT};
use crate::maintenance::compaction::Renewal;
use crate::maintenance::kept_maps;
use crate::maintenance::purge::Purge;
use crate::maintenance::scrub::Scrub;
use crate::migrate;
use crate::scheduler::quorum_watch;

pub use crate::error::NodeError;
pub use crate::seams::{OpenStores, Stores};

/// Everything that differs between a real node and a simulated one.
#[derive(Clone)]
pub struct NodeSeams {
    /// The files that the client port serves at `/console/`.
    pub console: &'static [console::ConsoleFile],
    /// Connects to peers, unless the node dials with TLS.
    pub dial: Arc<dyn Dial>,
    /// The clocks.
    pub clock: Arc<dyn Clock>,
    /// Runs blocking work.
    pub offload: Arc<dyn Offload>,
    /// Ends the process.
    pub exit: Arc<dyn Exit>,
    /// Everything random is derived from this, secrets of keys included.
    pub seed: [u8; 32],
    /// Opens the stores in a data directory.
    pub open: Arc<dyn OpenStores>,
    /// Listens to the client and the peer port.
    pub listen: Arc<dyn Listen>,
    /// Bugs and stops on command.
    #[cfg(debug_assertions)]
    pub hooks: anchorhold_consensus::hooks::Hooks,
}

/// Where a node listens, with the ports that were taken.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Addresses {
    /// For clients.
    pub client: SocketAddr,
    /// For other nodes.
    pub peer: SocketAddr,
    /// For metrics and probes.
    pub http: Option<SocketAddr>,
}

/// A running node.
pub struct Node {
    core: Arc<Core>,
    addresses: Addresses,
    /// What it was started with.
    config: Box<NodeConfig>,
    /// Held while the admin keys are replaced.
    admin_key_files: Arc<Mutex<AdminKeyFiles>>,
    /// Set once to stop the ports.
    stop: watch::Sender<bool>,
    ports: Mutex<Vec<JoinHandle<()>>>,
    /// The peer port, and what runs in the background.
    upkeep: Mutex<Vec<JoinHandle<()>>>,
    /// Unlocks the directory last.
    _data_dir: Arc<DataDir>,
}

/// How long open calls may take to finish when the node stops.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(5);

/// The client and the peer port, bound and not yet served.
struct Bound {
    client: Listening,
    peer: Listening,
    /// Where the HTTP port is served already.
    http: Option<SocketAddr>,
}

impl Node {
    /// Starts a node and serves its ports.
    ///
    /// # Errors
    /// [`NodeError`]; nothing runs then.
    pub fn build(
        config: NodeConfig,
        seams: NodeSeams,
    ) -> BoxFuture<'static, Result<Self, NodeError>> {
        // Boxed, or each crate that awaits it compiles the whole node once more.
        Box::pin(Self::launch(config, seams))
    }

    async fn launch(config: NodeConfig, seams: NodeSeams) -> Result<Self, NodeError> {
        let (tls, aliked) = preflight::prepare(&config)?;
        let seams = tls.secure_dial(seams.with_peer_dial(&config), &config);
        let mut random = StdRng::from_seed(seams.seed);
        let data_dir = Arc::new(DataDir::open(&config.data_dir)?);
        if config.salvage && data_dir.identity()?.is_none() {
            return Err(NodeError::NotFenced);
        }
        let http = bind_http(&config).await?.map(|port| tls.secure_http(port));
        let (http_address, probes) = (http.as_ref().map(|port| port.address), Probes::serve(http));
        copies::refuse_copy(&config, &data_dir, &seams).await?;
        let (disk, stores) = open_stores(&config, &data_dir, &seams).await?;
        let bound = tls.secure_ports(bind(&config, &*seams.listen, http_address).await?);
        let registration = registration(&config, &bound.addresses());
        let consensus_seams = seams.consensus(&stores, random.random());
        let (snapshots, exit) = (Arc::clone(&stores.snapshots), Arc::clone(&seams.exit));
        let cause = WaitCause::default();
        let joining =
            identify(&config, &data_dir, &registration, &consensus_seams, &mut random, &cause);
        let (bound, identified) =
            waiting::refuse_during(bound, &probes.phase, &cause, joining).await;
        let (identity, peers) = identified?;
        let derived = Listeners::new(&config.limits, &seams.offload, &seams.clock);
        let calls = Calls::default();
        let start = HostStart {
            identity: identity.clone(),
            node: registration,
            found: bootstrap::cluster_to_create(&config, &data_dir, &identity)?,
            peers,
            config: config.consensus.clone(),
        };
        let listener = Arc::new(derived.clone());
        let (failovers, format) = (fencing::load(&data_dir)?, data_dir.format()?);
        let handler = Arc::new(calls.clone());
        let host =
            Host::start(start, consensus_seams, failovers, format, listener, handler).await?;
        disk.tell(&host);
        host.search_peers(config.join.clone());
        let core = Core::new(CoreParts {
            host,
            indexes: derived.indexes,
            access: Access::of(config.accepted_admin_keys()?),
            clock: seams.clock,
            offload: seams.offload,
            log: stores.log,
            state: stores.state,
            snapshots,
            limits: config.limits.clone(),
            placement: config.placement.clone(),
            place: Place {
                node: identity.node_id,
                region: config.region.clone(),
                zone: config.zone.clone(),
            },
            disk,
            random,
            aliked,
        });
        let core = Arc::new(core.with_histories(derived.histories));
        let join = config.join.iter().collect::<BTreeSet<_>>();
        core.join_addresses.store(join.len(), std::sync::atomic::Ordering::Relaxed);
        calls.set_core(&core);
        let ports = (bound, probes, seams.console);
        let node = Self::serve(&config, core, ports, data_dir, exit, stores.renewable).await?;
        node.upkeep.lock().extend(tls.follow_files(&node.core));
        Ok(node)
    }

    /// Serves the ports and starts the background workers.
    async fn serve(
        config: &NodeConfig,
        core: Arc<Core>,
        (bound, probes, console): (Bound, Probes, &'static [console::ConsoleFile]),
        data_dir: Arc<DataDir>,
        exit: Arc<dyn Exit>,
        renewable: Option<Arc<RenewableState>>,
    ) -> Result<Self, NodeError> {
        let addresses = bound.addresses();
        let Bound { client, peer, .. } = bound;
        issuer_keys::open(&core, &data_dir);
        // First, because nodes that start together ask each other.
        let peer_port = tokio::spawn(ports::serve_peers(Arc::clone(&core), peer));
        let checked = fencing::check_at_start(&core.host, config.salvage).await;
        if let Err(error) = checked.and_then(|()| copies::check(&core.host, &data_dir)) {
            core.host.shutdown().await;
            peer_port.abort();
            drop(peer_port.await);
            return Err(error);
        }
        let Probes { phase, stop, task } = probes;
        phase.send_replace(http::Phase::Serving(Arc::clone(&core)));
        let mut ports = vec![ports::serve(&core, client, config, console, stop.subscribe())];
        ports.extend(task);
        let scrub = Scrub::new(Arc::clone(&core), Arc::clone(&exit), config);
        let mut upkeep = start_upkeep(&core, &data_dir, scrub);
        upkeep.extend([peer_port, fencing::log_when_fenced(&core.host, config.salvage)]);
        let admin_key_files = Arc::new(Mutex::new(AdminKeyFiles::new(config)));
        let follow = admin_key_files::follow(Arc::clone(&admin_key_files), Arc::clone(&core));
        upkeep.push(tokio::spawn(follow));
        upkeep.push(tokio::spawn(log_file_check::run(Arc::clone(&core), Arc::clone(&exit))));
        let (host, directory) = (core.host.clone(), Arc::downgrade(&data_dir));
        upkeep.push(tokio::spawn(copies::exit_if_copy(host, directory, Arc::clone(&exit))));
        let renewal =
            renewable.map(|it| Renewal::new(Arc::clone(&core), it, exit, config.disk.clone()));
        upkeep.extend(renewal.into_iter().flat_map(|it| start_compaction(&core, it, config)));
        if !core.host.is_fenced() {
            tracing::info!(
                node = %core.place.node,
                client = %addresses.client,
                peer = %addresses.peer,
                version = crate::VERSION,
                "this node serves"
            );
        }
        Ok(Self {
            core,
            addresses,
            config: Box::new(config.clone()),
            admin_key_files,
            stop,
            ports: Mutex::new(ports),
            upkeep: Mutex::new(upkeep),
            _data_dir: data_dir,
        })
    }

    /// Where it listens.
    pub fn addresses(&self) -> Addresses {
        self.addresses
    }

    /// Its id.
    pub fn id(&self) -> NodeId {
        self.core.place.node
    }

    /// What its services share.
    pub fn core(&self) -> &Arc<Core> {
        &self.core
    }

    /// Stops it: no new calls, open ones finish, leaderships are handed over, the state is
    /// checkpointed.
    pub fn shutdown(self) -> BoxFuture<'static, ()> {
        Box::pin(self.close())
    }

    async fn close(self) {
        tracing::info!("this node stops");
        self.stop.send_replace(true);
        let ports = std::mem::take(&mut *self.ports.lock());
        for port in ports {
            let abort = port.abort_handle();
            if tokio::time::timeout(DRAIN_TIMEOUT, port).await.is_err() {
                abort.abort();
            }
        }
        // Until here open calls and hand-overs still need the other nodes.
        self.core.host.shutdown().await;
        let upkeep = std::mem::take(&mut *self.upkeep.lock());
        for task in upkeep {
            task.abort();
            // Ends as aborted.
            let _ = task.await;
        }
    }
}

impl NodeSeams {
    fn with_peer_dial(mut self, config: &NodeConfig) -> Self {
        if !config.peer_dial.is_empty() {
            self.dial = Arc::new(DialMap { inner: self.dial, addresses: config.peer_dial.clone() });
        }
        self
    }

    fn consensus(&self, stores: &Stores, seed: u64) -> Seams {
        Seams {
            dial: Arc::clone(&self.dial),
            clock: Arc::clone(&self.clock),
            seed,
            offload: Arc::clone(&self.offload),
            log: Arc::clone(&stores.log),
            state: Arc::clone(&stores.state),
            snapshots: Arc::clone(&stores.snapshots),
            exit: Arc::clone(&self.exit),
            #[cfg(debug_assertions)]
            hooks: self.hooks.clone(),
        }
    }
}

impl Bound {
    fn addresses(&self) -> Addresses {
        Addresses { client: self.client.address, peer: self.peer.address, http: self.http }
    }
}

async fn bind_http(config: &NodeConfig) -> Result<Option<Listening>, NodeError> {
    let Some(address) = config.http_address else { return Ok(None) };
    let bound = listen::listen_http(address).await;
    bound.map(Some).map_err(|source| NodeError::Listen { setting: "http_address", address, source })
}

async fn bind(
    config: &NodeConfig,
    listen: &dyn Listen,
    http: Option<SocketAddr>,
) -> Result<Bound, NodeError> {
    let bind = |setting, address| async move {
        let bound = listen.listen(address).await;
        bound.map_err(|source| NodeError::Listen { setting, address, source })
    };
    Ok(Bound {
        client: bind("client_address", config.client_address).await?,
        peer: bind("peer_address", config.peer_address).await?,
        http,
    })
}

/// Starts the jobs that rewrite the state: when it is bloated, and to purge what was deleted.
fn start_compaction(
    core: &Arc<Core>,
    renewal: Renewal,
    config: &NodeConfig,
) -> [JoinHandle<()>; 2] {
    let (core, data_dir) = (Arc::clone(core), config.data_dir.clone());
    let interval = Duration::from_secs(config.disk.purge_interval_s);
    let purge = Purge { core, renewal: renewal.clone(), data_dir, interval };
    [tokio::spawn(renewal.run()), tokio::spawn(purge.run())]
}

/// Starts what runs in the background.
fn start_upkeep(core: &Arc<Core>, data_dir: &Arc<DataDir>, scrub: Scrub) -> Vec<JoinHandle<()>> {
    let history = copies::history(data_dir, core.place.node);
    vec![
        tokio::spawn(Arc::clone(core).follow_catalog()),
        tokio::spawn(Arc::clone(core).confirm_catalog_first()),
        tokio::spawn(crate::core::catalog_lag::run(Arc::clone(core))),
        tokio::spawn(crate::scheduler::catalog_leader::run(Arc::clone(core))),
        tokio::spawn(Arc::clone(&core.histories).run()),
        tokio::spawn(bootstrap::clear_request(core.host.catalog(), Arc::downgrade(data_dir))),
        tokio::spawn(copies::remember_peers(Arc::clone(core), history, Arc::downgrade(data_dir))),
        fencing::spawn_until_fenced(&core.host, Arc::clone(core).sweep_forever()),
        tokio::spawn(measure_grace(Arc::clone(core), data_dir)),
        fencing::spawn_until_fenced(
            &core.host,
            crate::maintenance::alias_sweep::run(Arc::clone(core)),
        ),
        fencing::spawn_until_fenced(&core.host, repair_aliases(Arc::clone(core), data_dir)),
        fencing::spawn_until_fenced(&core.host, Arc::clone(core).settle_merges_forever()),
        fencing::spawn_until_fenced(&core.host, Arc::clone(core).schedule_forever()),
        tokio::spawn(crate::scheduler::last_sync::poll::run(Arc::clone(core))),
        fencing::spawn_until_fenced(&core.host, quorum_watch::run(Arc::clone(core))),
        fencing::spawn_until_fenced(&core.host, scrub.run()),
        tokio::spawn(file_check::run(Arc::clone(core), data_dir)),
        fencing::spawn_until_fenced(&core.host, kept_maps::run(Arc::clone(core))),
        tokio::spawn(Arc::clone(&core.disk).watch(core.host.clone(), Arc::clone(&core.offload))),
    ]
}

/// Measures the grace of expired anchors, and keeps its readings of the clock in the data directory.
fn measure_grace(core: Arc<Core>, data_dir: &Arc<DataDir>) -> impl Future<Output = ()> + use<> {
    let (readings, data_dir) = (data_dir.clock_readings(), Arc::downgrade(data_dir));
    crate::maintenance::expiry::grace::run(core, readings, move |readings| {
        if let Some(Err(error)) = data_dir.upgrade().map(|it| it.set_clock_readings(readings)) {
            tracing::warn!(%error, "cannot store the readings of the clock");
        }
    })
}

/// Repairs aliases after failovers, and keeps in the data directory which accounts are done.
fn repair_aliases(core: Arc<Core>, data_dir: &Arc<DataDir>) -> impl Future<Output = ()> + use<> {
    let (done, data_dir) = (data_dir.repaired_aliases(), Arc::downgrade(data_dir));
    crate::maintenance::alias_repair::run(core, done, move |done| {
        if let Some(Err(error)) = data_dir.upgrade().map(|it| it.set_repaired_aliases(done)) {
            tracing::warn!(%error, "cannot note that aliases are repaired");
        }
    })
}

/// Migrates the directory and opens the stores, once there is room for that.
async fn open_stores(
    config: &NodeConfig,
    data_dir: &DataDir,
    seams: &NodeSeams,
) -> Result<(Arc<Disk>, Stores), NodeError> {
    let disk = Disk::new(Arc::clone(&seams.open), &config.data_dir, config.disk.clone());
    // A new node has nothing to migrate: `identify` gives it the stamp of its cluster.
    let identity = data_dir.identity()?;
    let mut must_migrate = false;
    if let Some(identity) = &identity {
        // Another cluster may run at this node's former addresses.
        let peers = data_dir.peers().into_iter().filter(|(node, _)| *node != identity.node_id);
        let peers = peers.map(|(_, address)| address).chain(config.join.iter().cloned());
        must_migrate = migrate::check(&config.data_dir, peers.collect(), &*seams.dial).await?;
    }
    disk.prepare().await;
    if must_migrate {
        migrate::run(&config.data_dir)?;
    }
    #[cfg(debug_assertions)]
    if seams.hooks.has(anchorhold_consensus::hooks::Mutant::StampAtStart) {
        data_format::write(&config.data_dir, DATA_FORMAT)?;
    }
    let has_identity = identity.is_some();
    #[cfg(debug_assertions)]
    let has_identity =
        has_identity && !seams.hooks.has(anchorhold_consensus::hooks::Mutant::LostLogIgnored);
    let open = || seams.open.open(&config.data_dir, &config.disk, disk.free(), has_identity);
    let stores = seams.offload.blocking(open)?;
    Ok((Arc::new(disk), stores))
}

fn registration(config: &NodeConfig, addresses: &Addresses) -> NodeRegistration {
    let peer = config.peer_advertised.clone();
    let client = config.client_advertised.clone();
    NodeRegistration {
        region: config.region.clone(),
        zone: config.zone.clone(),
        peer_address: peer.unwrap_or_else(|| addresses.peer.to_string()),
        client_address: client.unwrap_or_else(|| addresses.client.to_string()),
        version: crate::VERSION.to_owned(),
    }
}

/// Who this node is: as its directory says; else the founder of a new cluster, or a new member of
/// one. Also the peers that it was told of.
async fn identify(
    config: &NodeConfig,
    data_dir: &DataDir,
    registration: &NodeRegistration,
    seams: &Seams,
    random: &mut StdRng,
    cause: &WaitCause,
) -> Result<(Identity, Vec<(NodeId, String)>), NodeError> {
    if let Some(identity) = data_dir.identity()? {
        if config.bootstrap.is_some() {
            tracing::warn!(
                "this node belongs to a cluster and still has `bootstrap` set: on an empty disk it \
                 would create a second cluster. Replace it by `join`"
            );
        }
        let peers = data_dir.peers();
        copies::note_address(data_dir, identity.node_id, &registration.peer_address)?;
        return Ok((identity, peers));
    }
    let instance = data_dir.instance(random.random())?;
    let joined =
        bootstrap::join_or_create(config, data_dir, instance, registration, seams, cause).await?;
    let (identity, peers, format) = if let Some(joined) = joined {
        let Joined { identity, peers, failovers, format, .. } = joined;
        if !failovers.is_empty() {
            data_dir.set_failovers(&failovers)?;
        }
        if let Some(former) = former_at(&peers, identity.node_id, &registration.peer_address) {
            tracing::warn!(
                "this data directory was empty, and the cluster knows node {former} at this \
                 address: this is a new node, {}, and what {former} held is built again from its \
                 other replicas. If {former}'s directory still exists, stop this node, start that \
                 one instead, and decommission {}",
                identity.node_id,
                identity.node_id
            );
        }
        (identity, peers, format)
    } else {
        (founder(random.random(), instance), Vec::new(), DATA_FORMAT)
    };
    // Also lowers it: a stamp left from another cluster would finalize this one.
    data_format::write(data_dir.path(), format)?;
    data_dir.set_identity(&identity)?;
    copies::note_address(data_dir, identity.node_id, &registration.peer_address)?;
    Ok((identity, peers))
}

/// The last node that had this one's address: this one took its place without what it held.
fn former_at(peers: &[(NodeId, String)], own: NodeId, address: &str) -> Option<NodeId> {
    let there = peers.iter().filter(|(node, known)| *node != own && known == address);
    there.map(|(node, _)| *node).max()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_node_with_an_empty_directory_learns_whose_place_it_took() {
        let peers = [(1, "a:1"), (2, "b:1"), (4, "b:1"), (5, "c:1"), (6, "b:1")];
        let peers = peers.map(|(node, address)| (NodeId(node), address.to_owned()));
        assert_eq!(former_at(&peers, NodeId(6), "b:1"), Some(NodeId(4)));
        assert_eq!(former_at(&peers, NodeId(5), "c:1"), None, "its own registration");
    }
}
