//! `anchorhold bench crowd`: writes in one small area, where many clients watch.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use anchorhold_client::{Client, ClientError, v1};
use anyhow::Context as _;
use clap::{Args, value_parser};
use rand::rngs::StdRng;
use rand::{Rng as _, SeedableRng as _};
use tokio::task::JoinSet;

use super::{LoadArgs, measure};
use crate::context::Context;
use crate::context::output::{counted, tell};

/// Writes per second unless `--rate` says otherwise.
const RATE: f64 = 200.0;
/// The side of the area, which lies at latitude 1, longitude 1: about 200 m.
const SIDE_DEG: f64 = 0.0018;

#[derive(Args, Clone, Copy, Debug)]
pub(super) struct CrowdArgs {
    /// Watches, at most 1,000 for each node
    #[arg(long, default_value_t = 2_000, value_parser = value_parser!(u32).range(..=100_000))]
    watchers: u32,
    /// What each watch covers around a place of its own [default: the whole account]
    #[arg(long, value_name = "METERS", value_parser = value_parser!(u16).range(1..))]
    radius_m: Option<u16>,
}

pub(super) async fn run(
    context: &Context,
    client: Client,
    args: &LoadArgs,
    plan: CrowdArgs,
) -> anyhow::Result<()> {
    let (mut rng, seed) = (StdRng::seed_from_u64(args.seed), args.seed);
    let (mut watchers, events) = (JoinSet::<ClientError>::new(), Arc::new(AtomicU64::new(0)));
    for _ in 0..plan.watchers {
        let region = plan.radius_m.map(|radius_m| {
            let [latitude_deg, longitude_deg] = place(&mut rng);
            let center = v1::GeoPoint { latitude_deg, longitude_deg, height_m: 0.0 };
            let center = Some(v1::sphere::Center::Geo(center));
            let sphere = v1::Sphere { center, radius_m: radius_m.into() };
            v1::Region { shape: Some(v1::region::Shape::Sphere(sphere)) }
        });
        let mut watch = client.watch(v1::WatchRequest { region, ..Default::default() });
        watch.next().await.context("cannot open a watch")?;
        let events = Arc::clone(&events);
        watchers.spawn(async move {
            loop {
                match watch.next().await {
                    Ok(response) => {
                        events.fetch_add(response.events.len() as u64, Ordering::Relaxed)
                    }
                    Err(error) => return error,
                };
            }
        });
    }
    let mut load = args.load();
    load.rate = load.rate.or(Some(RATE));
    measure(context, args, load, ("crowd", 1), move |number| {
        let client = client.clone();
        let [latitude_deg, longitude_deg] =
            place(&mut StdRng::seed_from_u64(seed.rotate_left(32) ^ number));
        let pose = Some(v1::Pose::on_earth(latitude_deg, longitude_deg, 0.0));
        async move {
            client.create_anchor(v1::Anchor { pose, ..v1::Anchor::default() }).await?;
            Ok(1)
        }
    })
    .await?;
    if let Some(ended) = watchers.try_join_next() {
        return Err(ended?).context("a watch has failed");
    }
    tell(&format!("the watches received {}", counted(events.load(Ordering::Relaxed), "event")));
    Ok(())
}

/// Latitude and longitude of a place in the area.
fn place(rng: &mut StdRng) -> [f64; 2] {
    [(); 2].map(|()| 1.0 + rng.random_range(0.0..SIDE_DEG))
}
