//! Checks that a paired region catches up after a partition, without waste and without elections.
//!
//! The check stores the maps itself, at the home region's nodes. So it knows how many bytes have to
//! cross the link: each map once for each learner.

use std::collections::BTreeMap;
use std::time::Duration;

use anchorhold_client::{AdminClient, Client, admin_v1, v1};
use anyhow::{Context as _, ensure};
use rand::rngs::StdRng;
use rand::{RngCore as _, SeedableRng as _};
use tokio::time::{Instant, interval};

use super::{CALL_DEADLINE, note};
use crate::events::RegionEvent;
use crate::network::Party;
use crate::run::{Run, waits};
use crate::scenario::{Condition, RegionWait};

const MAP_INTERVAL: Duration = Duration::from_secs(1);
/// The lag below which the pair has caught up.
const LAG_MS_MAX: u64 = 10_000;
/// What may be sent, in percent of what has to be.
const SENT_PERCENT_MAX: u64 = 130;

/// `clients` is not empty. The pair has `longest` from the end of the partition.
pub(super) async fn check(
    run: &Run,
    region: &str,
    clients: &[Client],
    map_bytes: u32,
    longest: Duration,
) -> anyhow::Result<()> {
    let mut home = run.driver.members();
    home.retain(|node| node.region == region);
    let names: Vec<String> = home.iter().map(|node| node.name.clone()).collect();
    let admin = run.driver.admin_of(&home, CALL_DEADLINE)?;
    let terms_before = terms(&admin).await?;
    let sent_before = run.driver.fabric().bytes_sent_by(&names);
    let (begun, mut ticks) = (Instant::now(), interval(MAP_INTERVAL));
    let (mut maps, mut last_cut) = (0_usize, None::<Instant>);
    let took = loop {
        ticks.tick().await;
        store_map(&clients[maps % clients.len()], map_bytes, maps as u64).await?;
        maps += 1;
        if is_partitioned(run) {
            last_cut = Some(Instant::now());
        } else if let Some(healed) = last_cut {
            let (lag_ms, took) = (lag_ms(&admin, region).await?, healed.elapsed());
            let lag = lag_ms.map_or_else(|| "unknown".to_owned(), |ms| format!("{ms} ms"));
            ensure!(took <= longest, "its lag is {lag}, {took:.0?} after the partition");
            if lag_ms.is_some_and(|ms| ms < LAG_MS_MAX) {
                break took;
            }
        } else {
            ensure!(begun.elapsed() <= longest, "no partition began within {longest:?}");
        }
    };
    let stored_for = begun.elapsed();
    let in_sync = Condition::Regions(RegionWait::InSync);
    waits::wait(run, &in_sync, longest, run.clock.now_ns()).await.map_err(anyhow::Error::msg)?;
    let sent = run.driver.fabric().bytes_sent_by(&names) - sent_before;
    let zones =
        run.topology.regions.iter().filter(|it| it.name != region).map(|it| it.zones.len()).max();
    let needed =
        (maps * zones.unwrap_or_default().min(waits::LEARNERS)) as u64 * u64::from(map_bytes);
    let terms_after = terms(&admin).await?;
    let elections =
        terms_before.iter().filter(|&(id, term)| Some(term) < terms_after.get(id)).count();
    let text = format!(
        "the pair caught up in {took:.0?}; {maps} maps in {stored_for:.0?} needed {needed} bytes, \
         and {sent} were sent; {elections} shards had an election"
    );
    ensure!(100 * sent <= SENT_PERCENT_MAX * needed && elections == 0, "{text}");
    note(run, RegionEvent::Command { text })
}

fn is_partitioned(run: &Run) -> bool {
    let (network, links) = (run.driver.fabric().network(), run.driver.fabric().links());
    links.iter().any(|link| network.flow(&link.from, &Party::node(&link.to)).stalled)
}

/// Stores a map that does not compress, at a new anchor.
/// Stores an anchor with a map of noise, and returns its id.
pub(super) async fn store_map(client: &Client, bytes: u32, seed: u64) -> anyhow::Result<String> {
    let pose = Some(v1::Pose::on_earth(0.0, 0.0, 0.0));
    let created = client.create_anchor(v1::Anchor { pose, ..Default::default() }).await?;
    let id = created.anchor.context("a created anchor is returned")?.id;
    let mut content = vec![0_u8; bytes as usize];
    StdRng::seed_from_u64(seed).fill_bytes(&mut content);
    let feature_map =
        Some(v1::FeatureMap { format: "chaos/noise".to_owned(), content: content.into() });
    let request = v1::SetFeatureMapRequest { id: id.clone(), feature_map, ..Default::default() };
    client.set_feature_map(request).await?;
    Ok(id)
}

async fn lag_ms(admin: &AdminClient, region: &str) -> anyhow::Result<Option<u64>> {
    let listed = admin.list_regions(admin_v1::ListRegionsRequest::default()).await?;
    let status = listed.regions.iter().find(|status| status.name == region);
    Ok(status.and_then(|status| waits::lag_ms(&listed, status)))
}

async fn terms(admin: &AdminClient) -> anyhow::Result<BTreeMap<u64, u64>> {
    let shards = waits::data_shards(admin).await?;
    Ok(shards.iter().map(|shard| (shard.shard_id, shard.term)).collect())
}
