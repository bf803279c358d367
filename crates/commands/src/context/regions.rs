//! Waits until a change of regions has taken effect, as `region --wait` and the demo do.

use std::time::Duration;

use anchorhold_client::AdminClient;
use anchorhold_client::admin_v1::{ListRegionsRequest, RegionPolicy, RegionStatus};
use prost_types::Timestamp;
use tokio::time::{Instant, sleep};

use crate::context::exit::{Exit, Failure};
use crate::context::output::tell;
use crate::context::progress::Progress;

/// A copy that lags by more than this does not count as protection.
pub const LAG_MAX: Duration = Duration::from_secs(10);
const POLL_INTERVAL: Duration = Duration::from_millis(250);
/// How long nodes may go on reporting the regions as they were before a change.
const UNSEEN_MAX: Duration = Duration::from_secs(30);
/// After this long without progress, the user is told where to look.
const STALL_MAX: Duration = Duration::from_secs(30);

/// What a change leads to.
#[derive(Clone, Copy, Debug)]
pub enum Goal<'a> {
    /// Every shard of these two regions has a recent copy in the other.
    Paired(&'a str, &'a str),
    /// Every shard of this region can lose any one region.
    Spanned(&'a str),
    /// Every shard of a region's accounts is served by `to`.
    Served { region: &'a str, to: &'a str },
}

/// How far a change has come.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Reached {
    done: u32,
    shards: u32,
    is_complete: bool,
}

impl Goal<'_> {
    /// `None` if the regions are not set as the goal has them.
    fn reached(self, regions: &[RegionStatus], now: Option<Timestamp>) -> Option<Reached> {
        let find = |name: &str| regions.iter().find(|region| region.name == name);
        let with = |name, policy| find(name).filter(|region| region.policy() == policy);
        let copied = |it: &RegionStatus| it.shards.saturating_sub(it.shards_without_copy);
        let (done, shards, is_recent) = match self {
            Self::Paired(one, other) => {
                let both = [with(one, RegionPolicy::Paired)?, with(other, RegionPolicy::Paired)?];
                let is_recent = |it: &&RegionStatus| {
                    it.shards == 0 || lag(it.last_sync_time, now).is_some_and(|lag| lag <= LAG_MAX)
                };
                let shards = both.iter().map(|it| it.shards).sum();
                (both.into_iter().map(copied).sum(), shards, both.iter().all(is_recent))
            }
            Self::Spanned(region) => {
                let it = with(region, RegionPolicy::Spanned)?;
                (copied(it).min(it.shards_served), it.shards, true)
            }
            Self::Served { region, to } => {
                let it = find(region).filter(|it| it.served_by == to)?;
                (it.shards_served, it.shards, true)
            }
        };
        Some(Reached { done, shards, is_complete: done == shards && is_recent })
    }

    /// Shows progress until the goal is reached. Returns the number of shards.
    ///
    /// # Errors
    /// If the cluster does not answer, or somebody else has changed the regions.
    pub async fn wait(self, admin: &AdminClient) -> anyhow::Result<u32> {
        let (mut progress, mut done) = (None, 0);
        let (mut seen, mut advanced) = (Instant::now(), Instant::now());
        loop {
            let list = admin.list_regions(ListRegionsRequest::default()).await?;
            match self.reached(&list.regions, list.time) {
                Some(reached) if reached.is_complete => return Ok(reached.shards),
                Some(reached) => {
                    seen = Instant::now();
                    let new = || Progress::new("shards", reached.shards.into());
                    progress.get_or_insert_with(new).add(reached.done.saturating_sub(done).into());
                    if done < reached.done {
                        (done, advanced) = (reached.done, seen);
                    }
                }
                None if UNSEEN_MAX < seen.elapsed() => {
                    let problem = "the regions were changed again meanwhile";
                    let next = "`anchorhold region status` shows how they are";
                    return Err(Failure::new(Exit::Conflict, problem, next).into());
                }
                None => {}
            }
            if STALL_MAX < advanced.elapsed() {
                advanced = Instant::now();
                tell(
                    "  no progress: see `anchorhold region status` and `anchorhold plan`. The change goes on if this command is interrupted.",
                );
            }
            sleep(POLL_INTERVAL).await;
        }
    }
}

/// The time since 1970; zero for an earlier one.
pub fn since_1970(time: Timestamp) -> Duration {
    let seconds = u64::try_from(time.seconds).unwrap_or_default();
    Duration::new(seconds, u32::try_from(time.nanos).unwrap_or_default())
}

/// How far a copy is behind the time of the node that reported it.
pub fn lag(last_sync_time: Option<Timestamp>, now: Option<Timestamp>) -> Option<Duration> {
    Some(since_1970(now?).saturating_sub(since_1970(last_sync_time?)))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(seconds: i64) -> Option<Timestamp> {
        Some(Timestamp { seconds, nanos: 0 })
    }

    fn paired(name: &str, shards: u32) -> RegionStatus {
        RegionStatus {
            name: name.to_owned(),
            policy: RegionPolicy::Paired.into(),
            served_by: name.to_owned(),
            shards,
            shards_served: shards,
            last_sync_time: at(100).filter(|_| 0 < shards),
            ..RegionStatus::default()
        }
    }

    #[test]
    fn a_pair_is_complete_when_every_shard_has_a_recent_copy() {
        let is_complete = |north: RegionStatus, now| {
            let reached = Goal::Paired("north", "south").reached(&[north, paired("south", 0)], now);
            reached.map(|reached| reached.is_complete)
        };
        let north = paired("north", 4);
        assert_eq!(is_complete(north.clone(), at(110)), Some(true));
        assert_eq!(is_complete(north.clone(), at(111)), Some(false));
        let copying = RegionStatus { shards_without_copy: 1, ..north.clone() };
        assert_eq!(is_complete(copying, at(100)), Some(false));
        // From a node that has not heard of the pair: its "0 without copy" means nothing.
        let earlier = RegionStatus { policy: RegionPolicy::Single.into(), ..north };
        assert_eq!(is_complete(earlier, at(100)), None);
    }

    #[test]
    fn shards_that_the_old_region_serves_do_not_count_for_a_switchover() {
        let goal = Goal::Served { region: "north", to: "south" };
        assert_eq!(goal.reached(&[paired("north", 4)], at(100)), None);
        let served_by = "south".to_owned();
        let moving = RegionStatus { served_by, shards_served: 3, ..paired("north", 4) };
        let expected = Reached { done: 3, shards: 4, is_complete: false };
        assert_eq!(goal.reached(&[moving], at(100)), Some(expected));
    }
}
