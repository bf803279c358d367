//! One user's feature maps: storing, replacing, deleting and reading them.
//!
//! A map is made again from its format, `chaos/VALUE/BYTES`, so nothing is kept to compare it with.

use std::sync::LazyLock;
use std::time::Duration;

use anchorhold_client::{Client, ClientError, Reason, v1};
use anchorhold_model::{FEATURE_MAP_BYTES_MAX, Version};
use rand::rngs::StdRng;
use rand::{Rng as _, RngCore as _, SeedableRng as _};
use tokio::time::{Instant, sleep};

use super::{POLL_INTERVAL, User};
use crate::history::app::{DAMAGED_MAP, NO_MAP};
use crate::history::{Action, Outcome};
use crate::workload::AppConfig;
use crate::workload::wire::{self, Write};

/// Places in [`NOISE`] at which a map may begin.
const OFFSETS: u64 = 4_096;
/// How long the reads after the heal are repeated when they fail.
const READ_BACK_RETRY_MAX: Duration = Duration::from_secs(60);

/// Bytes that do not compress, as descriptors do not.
static NOISE: LazyLock<Vec<u8>> = LazyLock::new(|| {
    let mut noise = vec![0; 2 * FEATURE_MAP_BYTES_MAX];
    StdRng::seed_from_u64(1).fill_bytes(&mut noise);
    noise
});

/// The map of a value; `None` if no map has that size.
fn map_of(value: u64, bytes: usize) -> Option<v1::FeatureMap> {
    let noise =
        NOISE.get(usize::try_from(value % OFFSETS).ok()?..)?.get(..bytes.checked_sub(8)?)?;
    let content = [&value.to_le_bytes(), noise].concat().into();
    Some(v1::FeatureMap { format: format!("chaos/{value}/{bytes}"), content })
}

/// The value that a map stands for, if it is whole.
fn value_of(map: &v1::FeatureMap) -> Option<u64> {
    let (value, bytes) = map.format.strip_prefix("chaos/")?.split_once('/')?;
    let value = value.parse().ok()?;
    (map_of(value, bytes.parse().ok()?)? == *map).then_some(value)
}

/// Reads a map. An anchor that has none gives an empty response.
pub(super) async fn fetch(
    client: &Client,
    id: String,
) -> Result<v1::GetFeatureMapResponse, ClientError> {
    match client.get_feature_map(v1::GetFeatureMapRequest { id, read: None }).await {
        Err(error) if error.reason() == Some(Reason::FeatureMapNotFound) => Ok(Default::default()),
        reply => reply,
    }
}

/// Stores so many maps, as fast as the cluster takes them.
pub(super) async fn load(
    mut user: User,
    config: AppConfig,
    count: u32,
) -> anyhow::Result<(User, OwnMaps)> {
    let mut maps = OwnMaps::new(&config);
    for _ in 0..count {
        maps.add(&mut user).await?;
    }
    Ok((user, maps))
}

/// The anchors to which one user has given a map.
pub(super) struct OwnMaps {
    ids: Vec<u128>,
    /// Those with a write that was not acknowledged. It may be sent again at any time, so no other follows.
    unsettled: Vec<u128>,
    count_max: usize,
    bytes_min: u32,
    bytes_max: u32,
}

impl OwnMaps {
    pub(super) fn new(config: &AppConfig) -> Self {
        Self {
            ids: Vec::new(),
            unsettled: Vec::new(),
            count_max: config.maps_max.div_ceil(config.clients) as usize,
            bytes_min: config.map_bytes_min,
            bytes_max: config.map_bytes_max,
        }
    }

    /// Adds a map if the user has too few. Otherwise replaces one, deletes it, or deletes its anchor.
    pub(super) async fn change(&mut self, user: &mut User) -> anyhow::Result<()> {
        if self.ids.len() < self.count_max {
            return self.add(user).await;
        }
        let id = self.ids.swap_remove(user.task.rng.random_range(0..self.ids.len()));
        match user.task.rng.random_range(0..10) {
            0..7 => self.store(user, id).await,
            7 => {
                let write = Write::map(&mut user.task.rng, id, None);
                let is_deleted = user.write(write).await?.is_some();
                // Or it had none, or the write is open: then only deleting the anchor is safe.
                if is_deleted {
                    self.ids.push(id);
                    return Ok(());
                }
                user.delete(id).await
            }
            _ => user.delete(id).await,
        }
    }

    async fn add(&mut self, user: &mut User) -> anyhow::Result<()> {
        let Some(id) = user.create(None).await? else { return Ok(()) };
        self.store(user, id).await
    }

    async fn store(&mut self, user: &mut User, id: u128) -> anyhow::Result<()> {
        // Below a bound that is drawn first: most maps are small, and some have the largest size.
        let bound = user.task.rng.random_range(self.bytes_min..=2 * self.bytes_max);
        let bytes = user.task.rng.random_range(self.bytes_min..=bound).min(self.bytes_max);
        let value = user.task.next_value();
        let map = map_of(value, bytes as usize).map(|map| (value, map));
        let write = Write::map(&mut user.task.rng, id, map);
        let is_stored = user.write(write).await?.is_some();
        if is_stored { &mut self.ids } else { &mut self.unsettled }.push(id);
        Ok(())
    }

    pub(super) async fn read_one(&self, user: &mut User) -> anyhow::Result<()> {
        let at = user.task.rng.random_range(0..self.ids.len().max(1));
        let Some(id) = self.ids.get(at) else { return Ok(()) };
        read(user, *id).await.map(drop)
    }

    /// Reads every map, once the cluster is healed.
    pub(super) async fn read_back(&self, user: &User) -> anyhow::Result<()> {
        let mut failing_since = None;
        for id in self.ids.iter().chain(&self.unsettled) {
            while !read(user, *id).await? {
                if READ_BACK_RETRY_MAX < failing_since.get_or_insert_with(Instant::now).elapsed() {
                    return Ok(());
                }
                sleep(POLL_INTERVAL).await;
            }
        }
        Ok(())
    }
}

/// Reads a map and records which it is. Returns whether the read was answered.
async fn read(user: &User, id: u128) -> anyhow::Result<bool> {
    let begun = (user.task.number, user.task.stage.clock.now_ns());
    let answer = fetch(&user.client, wire::text_of_id(id)).await.map(|reply| {
        let value = reply.feature_map.map_or(NO_MAP, |map| value_of(&map).unwrap_or(DAMAGED_MAP));
        (Outcome::Found { version: Version::default(), value }, reply.serving)
    });
    user.task.stage.record_read(begun, Action::GetMap { id }, answer)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_map_with_every_byte_of_its_value_is_whole() {
        let map = map_of(4_095, FEATURE_MAP_BYTES_MAX).unwrap();
        assert_eq!((map.content.len(), value_of(&map)), (FEATURE_MAP_BYTES_MAX, Some(4_095)));
        let mut flipped = map.content.to_vec();
        flipped[700_000] ^= 1;
        let other = map_of(7, FEATURE_MAP_BYTES_MAX).unwrap().content;
        for content in [flipped.into(), map.content.slice(..500_000), other] {
            assert_eq!(value_of(&v1::FeatureMap { content, ..map.clone() }), None);
        }
    }
}
