//! Waiting until the cluster, or its regions, reach a state.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use anchorhold_client::admin_v1::{self, ListRegionsResponse, RegionPolicy, RegionStatus, Shard};
use anchorhold_client::{AdminClient, v1};
use anchorhold_cluster::Topology;
use tokio::time::{Instant, sleep};

use super::Run;
use crate::driver::{Survey, all_shards};
use crate::events::{EventKind, RegionEvent};
use crate::scenario::{Condition, RegionWait, Wait};

const LOOK_INTERVAL: Duration = Duration::from_millis(100);
/// How long one node may take to report the cluster's state. It waits up to 6 s for a starved peer, and
/// the client's tries last 2, 4 and 8 s.
const CALL_DEADLINE: Duration = Duration::from_secs(15);
/// The largest lag of a copy that counts as in sync.
const IN_SYNC_LAG_MS_MAX: u64 = 3_000;
/// Learners of a paired shard, if the pair has as many zones.
pub(super) const LEARNERS: usize = 3;
/// Voters of a spanned shard.
const SPANNED_VOTERS: usize = 5;

/// Waits at most `longest`; `since_ns` is the time after which writes count.
///
/// # Errors
/// What was still missing.
pub(super) async fn wait(
    run: &Run,
    condition: &Condition,
    longest: Duration,
    since_ns: u64,
) -> Result<(), String> {
    let give_up = Instant::now() + longest;
    for turn in 1.. {
        let missing = match condition {
            Condition::Cluster(wait) => missing_in_cluster(run, *wait, since_ns, turn).await,
            Condition::Regions(wait) => match Regions::read(run, turn).await {
                Ok(regions) => regions.missing(wait, &run.topology),
                Err(error) => Some(format!("{error:#}")),
            },
        };
        let Some(missing) = missing else { break };
        if give_up <= Instant::now() {
            return Err(format!("{condition} not reached within {longest:?}: {missing}"));
        }
        sleep(LOOK_INTERVAL).await;
    }
    if *condition == Condition::Regions(RegionWait::InSync) {
        let noted = run.events.append(EventKind::Region(RegionEvent::InSync));
        noted.map_err(|error| format!("{error:#}"))?;
    }
    Ok(())
}

async fn missing_in_cluster(run: &Run, wait: Wait, since_ns: u64, turn: usize) -> Option<String> {
    if wait == Wait::Writes {
        let silent = run.workloads.iter().enumerate();
        let silent = silent.filter(|(_, one)| one.progress().last_write_ns < since_ns);
        let numbers: Vec<String> = silent.map(|(number, _)| (number + 1).to_string()).collect();
        return (!numbers.is_empty()).then(|| format!("workload {} is silent", numbers.join(", ")));
    }
    let survey = run.driver.survey_within(turn, CALL_DEADLINE).await;
    let is_led = survey.sample.answered && survey.sample.shards_without_leader == 0;
    let is_done = if wait == Wait::Healthy { survey.is_healthy } else { is_led };
    (!is_done).then(|| problem(&survey))
}

/// Why a cluster is not healthy, or lacks a leader.
fn problem(survey: &Survey) -> String {
    if !survey.sample.answered {
        return format!("no node answered within {CALL_DEADLINE:?}");
    }
    if survey.problems.is_empty() {
        let count = survey.sample.shards_without_leader;
        return format!("the cluster names no problem; shards without a leader: {count}");
    }
    survey.problems.join("; ")
}

/// All shards but the catalog.
pub(super) async fn data_shards(admin: &AdminClient) -> anyhow::Result<Vec<Shard>> {
    let mut shards = all_shards(admin).await?;
    shards.retain(|shard| shard.shard_id != 0);
    Ok(shards)
}

/// A wall-clock time in milliseconds since 1970.
pub(super) fn unix_ms(time: prost_types::Timestamp) -> u64 {
    u64::try_from(time.seconds * 1_000 + i64::from(time.nanos) / 1_000_000).unwrap_or_default()
}

/// How far a region's copy is behind, in milliseconds; `None` if it has none.
pub(super) fn lag_ms(listed: &ListRegionsResponse, region: &RegionStatus) -> Option<u64> {
    Some(unix_ms(listed.time?).saturating_sub(unix_ms(region.last_sync_time?)))
}

/// The regions and shards as one node sees them.
#[derive(Default)]
struct Regions {
    listed: ListRegionsResponse,
    shards: Vec<Shard>,
    /// The region of each node that runs and belongs to the cluster.
    members: BTreeMap<u64, String>,
}

impl Regions {
    async fn read(run: &Run, turn: usize) -> anyhow::Result<Self> {
        let members = run.driver.members();
        anyhow::ensure!(!members.is_empty(), "no node runs");
        let admin = run.driver.admin_of(&[members[turn % members.len()]], CALL_DEADLINE)?;
        let (listed, shards, nodes) = tokio::join!(
            admin.list_regions(admin_v1::ListRegionsRequest::default()),
            data_shards(&admin),
            admin.list_nodes(admin_v1::ListNodesRequest {}),
        );
        let is_member = |node: &admin_v1::Node| {
            node.state() != admin_v1::NodeState::Removed
                && members.iter().any(|member| member.peer_address.to_string() == node.peer_address)
        };
        let nodes = nodes?.nodes.into_iter().filter(is_member);
        let members = nodes.map(|node| (node.node_id, node.region)).collect();
        Ok(Self { listed: listed?, shards: shards?, members })
    }

    /// Why the state is not reached yet; `None` if it is.
    fn missing(&self, wait: &RegionWait, topology: &Topology) -> Option<String> {
        let regions = || self.listed.regions.iter();
        let all_of = |policy: RegionPolicy, missing: &dyn Fn(&RegionStatus) -> Option<String>| {
            let mut with_policy = regions().filter(|region| region.policy() == policy).peekable();
            if with_policy.peek().is_none() {
                return Some(format!("no region is {policy:?}"));
            }
            with_policy.filter(|region| 0 < region.shards).find_map(missing)
        };
        match wait {
            RegionWait::InSync => {
                all_of(RegionPolicy::Paired, &|region| self.out_of_sync(region, topology))
            }
            RegionWait::Spread => all_of(RegionPolicy::Spanned, &|region| self.unspread(region)),
            RegionWait::Served { region, by } => match regions().find(|it| it.name == *region) {
                Some(found) if found.served_by == *by => unserved(found),
                Some(found) => Some(format!("{region} is served by {}", found.served_by)),
                None => Some(format!("{region} is not listed")),
            },
            RegionWait::Rebuilt if self.shards.is_empty() => Some("no shard is listed".to_owned()),
            RegionWait::Rebuilt => {
                let is_whole = |shard: &&Shard| {
                    let mut replicas = shard.replicas.iter();
                    shard.leader_node_id != 0
                        && replicas.all(|it| it.live && self.members.contains_key(&it.node_id))
                };
                let left = self.shards.iter().filter(|shard| !is_whole(shard)).count();
                (0 < left).then(|| format!("{left} shards miss a replica or a leader"))
            }
        }
    }

    fn out_of_sync(&self, region: &RegionStatus, topology: &Topology) -> Option<String> {
        let pair = topology.regions.iter().filter(|pair| region.copy_in.contains(&pair.name));
        let wanted = pair.map(|pair| pair.zones.len()).sum::<usize>().min(LEARNERS);
        let lacks_learners = |shard: &&Shard| {
            let learners = self.regions_of(shard, v1::ReplicaRole::Learner);
            learners.iter().filter(|at| region.copy_in.contains(at)).count() < wanted
        };
        let (name, short) = (&region.name, self.shards_of(region).filter(lacks_learners).count());
        let without = region.shards_without_copy;
        if 0 < short || 0 < without {
            return Some(format!("{name}: {short} shards lack learners, {without} have no copy"));
        }
        match lag_ms(&self.listed, region) {
            Some(lag_ms) if lag_ms <= IN_SYNC_LAG_MS_MAX => unserved(region),
            Some(lag_ms) => Some(format!("{name}: the copy lags by {lag_ms} ms")),
            None => Some(format!("{name} has no last sync time")),
        }
    }

    fn unspread(&self, region: &RegionStatus) -> Option<String> {
        let is_spread = |shard: &&Shard| {
            let voters = self.regions_of(shard, v1::ReplicaRole::Voter);
            let most = voters.iter().map(|at| voters.iter().filter(|other| *other == at).count());
            voters.len() == SPANNED_VOTERS
                && shard.replicas.len() == SPANNED_VOTERS
                && most.max() <= Some(SPANNED_VOTERS / 2)
        };
        let left = self.shards_of(region).filter(|shard| !is_spread(shard)).count();
        let catalog: BTreeSet<&String> = self.listed.catalog_regions.iter().collect();
        if 0 < left {
            Some(format!("{}: {left} shards do not have their voters as 2-2-1", region.name))
        } else if catalog.len() < 3 {
            Some(format!("the catalog's voters are in {catalog:?}"))
        } else {
            unserved(region)
        }
    }

    fn shards_of(&self, region: &RegionStatus) -> impl Iterator<Item = &Shard> {
        self.shards.iter().filter(|shard| shard.placement_class == region.name)
    }

    /// The region of each live replica of a role.
    fn regions_of(&self, shard: &Shard, role: v1::ReplicaRole) -> Vec<&String> {
        let live = shard.replicas.iter().filter(|replica| replica.live && replica.role() == role);
        live.filter_map(|replica| self.members.get(&replica.node_id)).collect()
    }
}

fn unserved(region: &RegionStatus) -> Option<String> {
    let RegionStatus { name, shards, shards_served, served_by, .. } = region;
    (shards_served < shards)
        .then(|| format!("{name}: {shards_served} of {shards} shards are served by {served_by}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_wait_that_is_missed_always_has_a_reason() {
        let mut survey = Survey::default();
        assert_eq!(problem(&survey), "no node answered within 15s");
        (survey.sample.answered, survey.sample.shards_without_leader) = (true, 2);
        assert!(problem(&survey).ends_with("shards without a leader: 2"));
        survey.problems = vec!["n1 is down".to_owned()];
        assert_eq!(problem(&survey), "n1 is down");
    }

    #[test]
    fn a_node_that_lists_no_shard_does_not_show_a_rebuild() {
        let missing = Regions::default().missing(&RegionWait::Rebuilt, &Topology::three_zones(1));
        assert_eq!(missing.as_deref(), Some("no shard is listed"));
    }
}
