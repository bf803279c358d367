//! One process of a node, from its start to its crash.

use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::sync::atomic::Ordering;

use anchorhold_consensus::ConsensusConfig;
use anchorhold_consensus::hooks::Hooks;
use anchorhold_server::{
    AdminKey, DiskConfig, Limits, Node, NodeConfig, NodeSeams, PlacementSettings,
};
use rand::Rng;
use tokio::sync::Notify;

use crate::disk::{SimStores, sync_forever};
use crate::seams::{Inline, SimClock, SimDial, SimExit, SimListen};
use crate::sizes::is_paired;
use crate::world::{NODES, World};

/// The operators' key of every simulated cluster.
pub(crate) const ADMIN_KEY: &str = "aha_0123456789abcdef0123";
/// The regions of a seed that has two.
pub(crate) const HOME: &str = "north";
pub(crate) const PAIR: &str = "south";
const CLIENT_PORT: u16 = 6480;
const PEER_PORT: u16 = 6481;

/// The simulated host of a node.
pub(crate) fn host(node: usize) -> String {
    format!("n{}", node + 1)
}

/// The zone of a node.
pub(crate) fn zone(node: usize) -> String {
    format!("zone-{}", node + 1)
}

/// Where clients reach a node.
pub(crate) fn client_address(node: usize) -> String {
    format!("{}:{CLIENT_PORT}", host(node))
}

fn config(world: &World, node: usize) -> NodeConfig {
    let any = |port| SocketAddr::new(IpAddr::from([0, 0, 0, 0]), port);
    let peer = |node| format!("{}:{PEER_PORT}", host(node));
    let region = match (is_paired(world.seed), node < NODES) {
        (false, _) => NodeConfig::default().region,
        (true, true) => HOME.to_owned(),
        (true, false) => PAIR.to_owned(),
    };
    NodeConfig {
        region,
        data_dir: world.sites[node].disk.directory.path().to_owned(),
        zone: zone(node),
        client_address: any(CLIENT_PORT),
        peer_address: any(PEER_PORT),
        http_address: None,
        client_advertised: Some(client_address(node)),
        peer_advertised: Some(peer(node)),
        join: if node == 0 { Vec::new() } else { vec![peer(0)] },
        bootstrap: (node == 0).then(|| "simulated".to_owned()),
        insecure: true,
        admin_key: AdminKey { plain: Some(ADMIN_KEY.to_owned()), ..AdminKey::default() },
        consensus: ConsensusConfig {
            checkpoint_interval_ms: 700,
            // Shards go to sleep between two operations, and faults meet them so.
            quiesce_after_ms: 500,
            ..world.sizes.consensus.clone()
        },
        // A split's child that lost what it begins with is built again soon enough to be waited for.
        placement: PlacementSettings {
            steady_ms: 1_000,
            absent_ms: 3_000,
            ..PlacementSettings::default()
        },
        // About 50 changes, so that the consumer has gaps to catch up on.
        limits: Limits { watch_history_bytes_max: 16 << 10, ..Limits::default() },
        // The disks have a few megabytes.
        disk: DiskConfig {
            almost_full_bytes: 128 << 10,
            full_bytes: 64 << 10,
            ballast_bytes: 0,
            ..DiskConfig::default()
        },
        ..NodeConfig::default()
    }
}

/// Runs a node until its host crashes.
///
/// # Errors
/// If it does not start.
pub(crate) async fn live(world: Arc<World>, node: usize) -> turmoil::Result {
    let start = world.sites[node].starts.fetch_add(1, Ordering::Relaxed);
    let mut random = world.random("node", start * 16 + node as u64);
    let waiting = Arc::new(Notify::new());
    let sync_random = world.random("sync", start * 16 + node as u64);
    tokio::spawn(sync_forever(Arc::clone(&world), node, Arc::clone(&waiting), sync_random));
    let hooks = Hooks::default();
    hooks.set_mutants(world.mutant.as_slice());
    let seams = NodeSeams {
        console: &[],
        dial: Arc::new(SimDial { world: Arc::clone(&world), node }),
        clock: Arc::new(SimClock { world: Arc::clone(&world), node }),
        offload: Arc::new(Inline),
        exit: Arc::new(SimExit { world: Arc::clone(&world), node }),
        seed: random.random(),
        open: Arc::new(SimStores {
            world: Arc::clone(&world),
            node,
            waiting,
            hooks: hooks.clone(),
        }),
        listen: Arc::new(SimListen { world: Arc::clone(&world), node }),
        hooks,
    };
    let running = match Node::build(config(&world, node), seams).await {
        Err(error) if error.is_files_lost() && world.sites[node].disk.has_lost_files() => {
            world.note(format_args!("n{} refuses to start", node + 1));
            world.sites[node].has_refused.store(true, Ordering::Relaxed);
            return std::future::pending().await;
        }
        built => built?,
    };
    *world.sites[node].core.lock() = Arc::downgrade(running.core());
    world.note(format_args!("n{} serves", node + 1));
    let random = world.random("moves", start * 16 + node as u64);
    if crate::sizes::is_directed(world.seed) {
        crate::moves::follow_orders(&world, node, &running.core().host).await;
    } else if !is_paired(world.seed) {
        crate::moves::run(Arc::clone(&world), running.core().host.clone(), random).await;
    }
    std::future::pending::<()>().await;
    drop(running);
    Ok(())
}
