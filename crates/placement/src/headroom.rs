//! What the loss of a zone would do now, and what keeps a node from leaving.
//!
//! Not here: doing something about it (`plan`).

use std::collections::BTreeMap;

use anchorhold_model::{NodeId, ReplicaRole, ShardId, Timestamp};

use crate::plan::explain;
use crate::space::{self, Usage};
use crate::survey::{Site, Survey, ratio};
use crate::{ClusterView, PlacementConfig, ShardStatus, WhyNot};

/// Shards that an answer names, at most. All are counted.
pub const NAMED_MAX: usize = 10;
/// Entries that a voter may lack and still count in a quorum: it gets them while a write waits. A follower of
/// a busy leader lacks a few hundred now and then.
pub const VOTER_LAG_ENTRIES_MAX: u64 = 1_000;
/// The same in bytes: a few hundred entries with feature maps take longer than a write waits.
pub const VOTER_LAG_BYTES_MAX: u64 = 32 << 20;

/// Why a zone cannot be lost without anybody noticing.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Risk {
    /// Shards would have no quorum until the zone is back.
    Quorum {
        /// How many.
        shards: u64,
    },
    /// The survivors of the region could not lead all load.
    Load {
        /// What they would lead, in thousandths of what they can.
        permille: u64,
    },
    /// The survivors of the region could not hold what would be rebuilt.
    Disk {
        /// What they would hold, in thousandths of what they can.
        permille: u64,
        /// The capacity that they lack, in bytes of shards.
        lacking_bytes: u64,
    },
    /// All other replicas of some shards are on nodes with damaged data. Only the server finds that.
    Damage {
        /// How many.
        shards: u64,
    },
}

/// What would happen if a zone died now.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ZoneHeadroom {
    /// The region's name.
    pub region: String,
    /// The zone's name within the region.
    pub zone: String,
    /// Nodes in it that are not gone already.
    pub nodes: u64,
    /// Leaderships that other zones would take.
    pub leaders: u64,
    /// Bytes that would be rebuilt.
    pub bytes: u64,
    /// What the region's survivors would lead, in thousandths of what they can.
    pub load_permille: u64,
    /// What the region's survivors would hold, in thousandths of what they can.
    pub disk_permille: u64,
    /// Some of the shards that would lose their quorum.
    pub shards_at_risk: Vec<ShardId>,
    /// What would go wrong; nothing if the zone can be lost.
    pub risks: Vec<Risk>,
}

/// For each zone, by region and name, what would happen if it died now.
pub fn headroom(view: &ClusterView, config: &PlacementConfig) -> Vec<ZoneHeadroom> {
    let survey = Survey::new(view, config, Timestamp(0));
    let mut losing = vec![(0_u64, Vec::new()); survey.zones.len()];
    for entry in view.entries().values() {
        let mut live: Vec<u16> = Vec::with_capacity(5);
        let mut voters = 0;
        for (replica, slot) in entry.status.replicas.iter().zip(&entry.slots) {
            let site = &survey.sites[*slot as usize];
            if replica.role == ReplicaRole::Voter {
                voters += 1;
                // Without a leader nobody can tell what it lacks.
                let is_close = entry.status.leader.is_none()
                    || replica.lag_entries <= VOTER_LAG_ENTRIES_MAX
                        && replica.lag_bytes <= VOTER_LAG_BYTES_MAX;
                let is_live = replica.is_live && is_close && !site.is_dead && !site.is_silent;
                live.extend(is_live.then_some(site.zone));
            }
        }
        let mut zones = live.clone();
        zones.sort_unstable();
        zones.dedup();
        for zone in zones {
            let stay = live.iter().filter(|other| **other != zone).count();
            if stay * 2 <= voters {
                let (count, named) = &mut losing[usize::from(zone)];
                *count += 1;
                if named.len() < NAMED_MAX {
                    named.push(entry.status.shard_id);
                }
            }
        }
    }
    let names: BTreeMap<u16, (&str, &str)> = view
        .nodes()
        .filter_map(|(node, _)| {
            let slot = view.slot(node.node_id)?;
            let zone = survey.sites.get(slot as usize)?.zone;
            Some((zone, (node.region.as_str(), node.zone.as_str())))
        })
        .collect();
    let zones = names.into_iter().filter_map(|(zone, (region, name))| {
        let (shards, named) = losing.get(usize::from(zone))?.clone();
        let mut answer = without_zone(&survey, zone, config);
        (answer.region, answer.zone) = (region.to_owned(), name.to_owned());
        answer.shards_at_risk = named;
        if 0 < shards {
            answer.risks.insert(0, Risk::Quorum { shards });
        }
        (0 < answer.nodes).then_some(answer)
    });
    zones.collect()
}

fn without_zone(survey: &Survey<'_>, zone: u16, config: &PlacementConfig) -> ZoneHeadroom {
    let region = survey.zones[usize::from(zone)].region;
    let mut answer = ZoneHeadroom {
        region: String::new(),
        zone: String::new(),
        nodes: 0,
        leaders: 0,
        bytes: 0,
        load_permille: 0,
        disk_permille: 0,
        shards_at_risk: Vec::new(),
        risks: Vec::new(),
    };
    let (mut load, mut load_max, mut others) = (0_u64, 0_u64, 0_usize);
    let moves_abroad = moves_abroad(survey, zone);
    let sites = (0..).zip(&survey.sites).filter(|(_, site)| moves_abroad || site.region == region);
    for (_, site) in sites.clone() {
        load = load.saturating_add(site.tally.leader_load);
        if site.zone == zone {
            answer.nodes += u64::from(!site.is_dead);
            answer.leaders += site.tally.leaders;
            answer.bytes = answer.bytes.saturating_add(site.tally.bytes);
        } else if !site.is_away() {
            load_max = load_max.saturating_add(site.load_max);
            others += 1;
        }
    }
    let voters = if moves_abroad { config.voters_regional } else { config.voters };
    let has_spare_node = voters <= others;
    if !has_spare_node {
        // Each of them has a replica of everything already: nothing is rebuilt there.
        answer.bytes = 0;
    }
    let slots = Vec::from_iter(sites.map(|(slot, _)| slot));
    let Usage { permille, lacking_bytes } = match has_spare_node || others == 0 {
        true => usage_of_survivors(survey, &slots, zone),
        false => usage_with_replacements(survey, &slots, zone),
    };
    (answer.load_permille, answer.disk_permille) = (ratio(load, load_max, 1_000), permille);
    if config.repair_load_permille < answer.load_permille {
        answer.risks.push(Risk::Load { permille: answer.load_permille });
    }
    if 0 < lacking_bytes {
        answer.risks.push(Risk::Disk { permille, lacking_bytes });
    }
    answer
}

/// How full some nodes would be after the others among them have taken over from a zone.
fn usage_of_survivors(survey: &Survey<'_>, slots: &[u32], zone: u16) -> Usage {
    let failed = |site: &Site| site.zone == zone || site.is_away();
    let sites = slots.iter().map(|slot| &survey.sites[*slot as usize]);
    let usage = space::usage(sites, failed, survey.config);
    if 0 < usage.lacking_bytes {
        return usage;
    }
    Usage { lacking_bytes: space::lacking_for_whole_shards(survey, slots, failed), ..usage }
}

/// The same where no node is spare, after empty disks of the same sizes have replaced the zone's.
fn usage_with_replacements(survey: &Survey<'_>, slots: &[u32], zone: u16) -> Usage {
    let config = survey.config;
    // The size of a node that has not reported is unknown.
    let sites = slots.iter().map(|slot| survey.sites[*slot as usize].clone());
    let mut sites = Vec::from_iter(sites.filter(|site| !site.is_away() && 0 < site.capacity));
    for site in sites.iter_mut().filter(|site| site.zone == zone) {
        // A capacity includes the overhead of the replicas that are there, and an empty disk has none.
        let overhead = site.tally.replicas.saturating_mul(config.replica_overhead_bytes);
        site.capacity = site.capacity.saturating_sub(overhead).max(1);
    }
    let usage = space::usage(sites.iter(), |_| false, config);
    let replaced = sites.iter().filter(|site| site.zone == zone);
    let own = replaced.map(|site| space::usage([site].into_iter(), |_| false, config));
    let lacking_bytes = own.map(|it| it.lacking_bytes).sum::<u64>().max(usage.lacking_bytes);
    Usage { lacking_bytes, ..usage }
}

/// Whether the other regions would take over from a zone, so that their nodes count as its survivors:
/// its own region has no other live node, and no shard has all its voters there.
fn moves_abroad(survey: &Survey<'_>, zone: u16) -> bool {
    let region = survey.zones[usize::from(zone)].region;
    let survives = |site: &Site| {
        site.region == region && site.zone != zone && !site.is_dead && !site.is_silent
    };
    !survey.sites.iter().any(survives)
        && survey.view.entries().values().all(|entry| {
            entry.status.replicas.iter().zip(&entry.slots).any(|(replica, slot)| {
                replica.role == ReplicaRole::Voter && survey.sites[*slot as usize].region != region
            })
        })
}

/// What one cause keeps on a node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Blocked {
    /// The cause, as for the first of the shards.
    pub why: WhyNot,
    /// Shards that it keeps there.
    pub count: u64,
    /// Some of them.
    pub shards: Vec<ShardId>,
}

/// What keeps a node from leaving.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Departure {
    /// Replicas that it still holds.
    pub replicas: u64,
    /// Of those, how many an operator moves now.
    pub moving: u64,
    /// How many would be moved by the next plan.
    pub ready: u64,
    /// Why the others are not, ordered by cause.
    pub blocked: Vec<Blocked>,
}

/// What keeps a node from leaving, or would keep it if it were to leave now.
pub fn why_blocked(
    view: &ClusterView,
    config: &PlacementConfig,
    now: Timestamp,
    node_id: NodeId,
) -> Departure {
    let mut survey = Survey::new(view, config, now);
    let Some(slot) = view.slot(node_id) else { return Departure::default() };
    survey.retire(slot);
    departure(&survey, slot, |_| true)
}

/// What keeps a node from being drained. `moving`, `ready` and `blocked` count its leaderships.
pub fn why_leading(
    view: &ClusterView,
    config: &PlacementConfig,
    now: Timestamp,
    node_id: NodeId,
) -> Departure {
    let mut survey = Survey::new(view, config, now);
    let Some(slot) = view.slot(node_id) else { return Departure::default() };
    survey.sites[slot as usize].sheds_leaders = true;
    departure(&survey, slot, |shard| shard.leader == Some(node_id))
}

/// What becomes of those of a node's replicas for which `must_move` holds.
fn departure(
    survey: &Survey<'_>,
    slot: u32,
    must_move: impl Fn(&ShardStatus) -> bool,
) -> Departure {
    let (view, mut departure) = (survey.view, Departure::default());
    let mut causes: BTreeMap<&'static str, Blocked> = BTreeMap::new();
    for (shard_id, entry) in view.entries() {
        if !entry.slots.contains(&slot) {
            continue;
        }
        departure.replicas += 1;
        if !must_move(&entry.status) {
            continue;
        }
        let explained = explain(survey, entry);
        // A change that is under way gets no further without a quorum.
        let is_stuck = matches!(explained, Some((_, Err(WhyNot::QuorumLost))));
        if view.operator(*shard_id).is_some() && !is_stuck {
            departure.moving += 1;
            continue;
        }
        let why = match explained {
            Some((_, Ok(_))) => {
                departure.ready += 1;
                continue;
            }
            Some((_, Err(why))) => why,
            None if survey.wants.contains_key(&entry.status.class) => WhyNot::NoLeaderTarget,
            None => WhyNot::ClassUnknown(entry.status.class),
        };
        let blocked =
            causes.entry(why.name()).or_insert(Blocked { why, count: 0, shards: Vec::new() });
        blocked.count += 1;
        if blocked.shards.len() < NAMED_MAX {
            blocked.shards.push(*shard_id);
        }
    }
    departure.blocked = causes.into_values().collect();
    departure
}

#[cfg(test)]
mod tests;
