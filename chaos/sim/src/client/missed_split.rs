//! The clients of a paired cluster: they write ten times what its link carries, split shards meanwhile,
//! and fail the home region over when it is lost.
//!
//! Not here: the faults (`run::missed_split`).

use std::sync::Arc;
use std::time::Duration;

use anchorhold_consensus::Clock as _;
use anchorhold_proto::admin_v1::cluster_service_client::ClusterServiceClient;
use anchorhold_proto::admin_v1::region_service_client::RegionServiceClient;
use anchorhold_proto::convert::time_from_wire;
use anchorhold_proto::{admin_v1, v1};
use futures::future::join3;
use rand::Rng as _;
use rand::rngs::StdRng;

use super::{Authorized, Clients, Key, SPLITS_MAX, TRY_TIMEOUT, What};
use crate::history::Action;
use crate::invariants::synced_writes;
use crate::node::{ADMIN_KEY, HOME, PAIR};
use crate::seams::SimClock;
use crate::world::{NODES, Phase};

/// Anchors that the pair has before the link becomes narrow. The first ones have maps.
const ANCHORS: usize = 40;
const MAPPED: usize = 8;
/// A map has 20 kB on average, and the link carries 40 kB a second.
const MAP_INTERVAL: Duration = Duration::from_millis(50);
const POLL: Duration = Duration::from_millis(100);

/// Pairs the regions, and waits until the last sync time covers the first anchors. Returns that time.
pub(super) async fn prepare(clients: &Clients) -> turmoil::Result<u64> {
    let request = admin_v1::PairRegionsRequest { region: HOME.to_owned(), pair: PAIR.to_owned() };
    regions(clients, 0).pair_regions(request).await?;
    let mut random = clients.world.random("first anchors", 0);
    for number in 0..ANCHORS {
        create(clients, number as u64, &mut random).await;
    }
    for anchor in 0..MAPPED {
        set_map(clients, (ANCHORS + anchor) as u64, anchor, &mut random).await;
    }
    let written_us = clients.world.now_us();
    let has_copy = |node: usize| {
        let core = clients.world.sites[node].core.lock().upgrade();
        core.is_some_and(|core| core.host.replicas().iter().any(|it| it.is_member()))
    };
    loop {
        let synced_us = last_sync_us(clients, NODES).await;
        if written_us < synced_us && (NODES..clients.channels.len()).all(has_copy) {
            return Ok(synced_us);
        }
        tokio::time::sleep(POLL).await;
    }
}

/// Works until the home region is lost, fails it over, and judges what the pair has.
pub(super) async fn run(clients: &Clients, mut synced_us: u64) -> turmoil::Result {
    let world = &clients.world;
    let watch = async {
        for node in (NODES..clients.channels.len()).cycle() {
            if world.phase() != Phase::Faults {
                return;
            }
            synced_us = synced_us.max(last_sync_us(clients, node).await);
            tokio::time::sleep(POLL).await;
        }
    };
    join3(write(clients), split(clients), watch).await;
    synced_us = synced_us.max(fail_over(clients).await);
    let anchors = world.history.lock().anchors.clone();
    for (anchor, known) in anchors.iter().enumerate() {
        while !clients.read(anchor, &known.id, NODES, Action::Read).await {
            tokio::time::sleep(POLL).await;
        }
    }
    let judged = synced_writes::check(&world.history.lock(), synced_us);
    match judged {
        Ok(covered) => world.note(format_args!("{covered} writes were synced")),
        Err(what) => world.violate(what),
    }
    for known in &anchors[..MAPPED] {
        // A map that is missing is an error here, and `read_map` ignores errors.
        let request = v1::GetFeatureMapRequest { id: known.id.clone(), read: None };
        while clients.anchors(NODES).get_feature_map(request.clone()).await.is_err() {
            tokio::time::sleep(POLL).await;
        }
    }
    Ok(())
}

fn regions(clients: &Clients, node: usize) -> RegionServiceClient<Authorized> {
    RegionServiceClient::with_interceptor(clients.channels[node].clone(), Key(ADMIN_KEY.into()))
}

/// The last sync time that a node reports, in simulated microseconds; 0 for none.
async fn last_sync_us(clients: &Clients, node: usize) -> u64 {
    let (mut regions, request) =
        (regions(clients, node), admin_v1::ListRegionsRequest { with_accounts: true });
    let listed = tokio::time::timeout(2 * TRY_TIMEOUT, regions.list_regions(request)).await;
    let Ok(Ok(listed)) = listed else { return 0 };
    highest_us(clients, &listed.into_inner().accounts)
}

fn highest_us(clients: &Clients, accounts: &[admin_v1::AccountSync]) -> u64 {
    let now = SimClock { world: Arc::clone(&clients.world), node: 0 }.wall();
    let times = accounts.iter().filter_map(|it| time_from_wire(it.last_sync_time?).ok());
    let age_us = times.map(|time| now.0.saturating_sub(time.0) * 1_000).min();
    age_us.map_or(0, |age_us| clients.world.now_us().saturating_sub(age_us))
}

async fn create(clients: &Clients, number: u64, random: &mut StdRng) {
    let place = (random.random_range(-60.0..70.0), random.random_range(-180.0..180.0));
    clients.write(number, What::Create { place }, random).await;
}

async fn set_map(clients: &Clients, number: u64, anchor: usize, random: &mut StdRng) {
    let id = clients.world.history.lock().anchors[anchor].id.clone();
    clients.write(number, What::SetMap { anchor, id }, random).await;
}

async fn write(clients: &Clients) {
    let mut random = clients.world.random("client", 0);
    let mut ticks = tokio::time::interval(MAP_INTERVAL);
    for number in (1_000..).take_while(|_| clients.world.phase() == Phase::Faults) {
        ticks.tick().await;
        set_map(clients, number, random.random_range(0..MAPPED), &mut random).await;
        if number % 4 == 0 {
            create(clients, number + 1_000_000, &mut random).await;
        }
    }
}

async fn split(clients: &Clients) {
    let mut random = clients.world.random("splits", 0);
    for _ in 0..random.random_range(1..=SPLITS_MAX) {
        if !clients.pause(random.random_range(1_000..4_000)).await {
            return;
        }
        let channel = clients.channels[0].clone();
        let Some(shard) = clients.some_shard(channel.clone(), &mut random).await else { continue };
        let (shard_id, version) = (shard.shard_id, shard.epoch.unwrap_or_default().version);
        let request = admin_v1::SplitShardRequest { shard_id, version, ..Default::default() };
        let mut cluster = ClusterServiceClient::with_interceptor(channel, Key(ADMIN_KEY.into()));
        let asked = tokio::time::timeout(4 * TRY_TIMEOUT, cluster.split_shard(request)).await;
        let child = asked.ok().and_then(Result::ok).map(|done| done.into_inner().new_shard_id);
        clients.world.note(format_args!("g{shard_id:x} was split: {child:x?}"));
    }
}

/// Repeats the failover until it is complete. Returns the last sync time that it has reported.
async fn fail_over(clients: &Clients) -> u64 {
    let request = admin_v1::FailOverRegionRequest {
        region: HOME.to_owned(),
        apply: true,
        confirm_stopped: HOME.to_owned(),
        // So that keys without a copy are found as lost writes.
        allow_missing: true,
        ..Default::default()
    };
    let mut random = clients.world.random("failover", 0);
    loop {
        let mut regions = regions(clients, random.random_range(NODES..clients.channels.len()));
        match regions.fail_over_region(request.clone()).await {
            Ok(done) => return highest_us(clients, &done.into_inner().accounts),
            Err(status) => clients.world.note(format_args!("failover: {}", status.message())),
        }
        tokio::time::sleep(POLL).await;
    }
}
