//! What the loss of each zone would do, and its gauges while this node leads the catalog.
//!
//! Not here: the load and the disks of the other zones (`placement::headroom`).

use std::collections::BTreeSet;

use anchorhold_model::catalog::NodeRecord;
use anchorhold_model::{NodeId, ShardId};
use anchorhold_placement::headroom::{NAMED_MAX, Risk, ZoneHeadroom, headroom};
use anchorhold_placement::{ClusterView, PlacementConfig};
use metrics::gauge;

use crate::scheduler::cluster_status::{Health, ShardSurvey, Survey};
use crate::telemetry::name;

/// Looks at the cluster for each time that it is reckoned: that takes about as long as a plan.
const LOOKS: u64 = 10;

/// The gauges of the zones. They are no numbers once this node does not lead the catalog any more:
/// another one knows better then.
#[derive(Default)]
pub(super) struct HeadroomGauges {
    looks: u64,
    /// Those that are set, by region and zone.
    zones: BTreeSet<(String, String)>,
}

/// What would happen if a zone were lost now.
#[derive(Clone, Debug, PartialEq, Eq)]
struct Loss {
    region: String,
    zone: String,
    /// Shards that would have no quorum, the catalog's included.
    shards_at_risk: u64,
    /// Whether all shards would go on, and the others carry what it leads and holds.
    is_survived: bool,
}

impl HeadroomGauges {
    /// Whether the next look sets the gauges, and so needs the links.
    pub(super) fn is_due(&self) -> bool {
        self.looks.is_multiple_of(LOOKS)
    }

    /// Sets the gauges anew if that is due.
    pub(super) fn look(
        &mut self,
        survey: Option<&Survey>,
        view: &ClusterView,
        config: &PlacementConfig,
    ) {
        let is_due = self.is_due();
        self.looks += 1;
        let Some(survey) = survey.filter(|_| is_due) else { return };
        gauge!(name::CLUSTER_HEALTH).set(match Health::of(&survey.findings()) {
            Health::Healthy => 0,
            Health::Degraded => 1,
            Health::Unavailable => 2,
        });
        let mut zones = BTreeSet::new();
        for loss in losses(survey, view, config) {
            let name = (loss.region, loss.zone);
            #[expect(clippy::cast_precision_loss, reason = "gauges are floats")]
            set(&name, f64::from(u8::from(loss.is_survived)), loss.shards_at_risk as f64);
            zones.insert(name);
        }
        self.zones.difference(&zones).for_each(|gone| set(gone, f64::NAN, f64::NAN));
        self.zones = zones;
    }
}

impl Drop for HeadroomGauges {
    fn drop(&mut self) {
        gauge!(name::CLUSTER_HEALTH).set(f64::NAN);
        self.zones.iter().for_each(|zone| set(zone, f64::NAN, f64::NAN));
    }
}

pub(super) fn set((region, zone): &(String, String), survivable: f64, shards_at_risk: f64) {
    let labels = [("region", region.clone()), ("zone", zone.clone())];
    gauge!(name::ZONE_SURVIVABLE, &labels).set(survivable);
    gauge!(name::ZONE_SHARDS_AT_RISK, &labels).set(shards_at_risk);
}

/// The planner's headroom, with the quorums that it does not see at risk: it knows neither cut links nor
/// replicas that may not vote. The catalog is left out.
pub(crate) fn of_zones(
    survey: &Survey,
    view: &ClusterView,
    config: &PlacementConfig,
) -> Vec<ZoneHeadroom> {
    let (shards, mut zones) = (survey.shards(), headroom(view, config));
    for zone in &mut zones {
        let is_lost = |node: &NodeRecord| node.region == zone.region && node.zone == zone.zone;
        let at_risk = shards.iter().filter(|shard| !survey.keeps_quorum(shard, is_lost));
        let mut at_risk: Vec<ShardId> = at_risk.map(|shard| shard.descriptor.shard_id).collect();
        let count = at_risk.len() as u64;
        let is_known = |risk: &Risk| matches!(risk, Risk::Quorum { shards } if count <= *shards);
        if 0 < count && !zone.risks.iter().any(is_known) {
            zone.risks.retain(|risk| !matches!(risk, Risk::Quorum { .. }));
            zone.risks.insert(0, Risk::Quorum { shards: count });
            at_risk.sort_unstable();
            at_risk.truncate(NAMED_MAX);
            zone.shards_at_risk = at_risk;
        }
        let exposed = shards.iter().filter(|shard| has_last_intact_copy(survey, shard, is_lost));
        let shards = exposed.count() as u64;
        zone.risks.extend((0 < shards).then_some(Risk::Damage { shards }));
    }
    zones
}

/// Whether some nodes may have a shard's last intact replicas, because all others report damaged data.
fn has_last_intact_copy(
    survey: &Survey,
    shard: &ShardSurvey<'_>,
    is_lost: impl Fn(&NodeRecord) -> bool,
) -> bool {
    let is_lost = |node: &NodeId| survey.catalog.nodes.get(node).is_some_and(&is_lost);
    let is_damaged =
        |node: &NodeId| survey.reports.get(node).is_some_and(|it| !it.damage.is_empty());
    let (lost, left): (Vec<_>, Vec<_>) = shard.replicas.keys().copied().partition(is_lost);
    !lost.is_empty() && !left.is_empty() && left.iter().all(is_damaged)
}

fn losses(survey: &Survey, view: &ClusterView, config: &PlacementConfig) -> Vec<Loss> {
    let zones = of_zones(survey, view, config).into_iter().map(|zone| {
        let shards = zone.risks.iter().map(|risk| match risk {
            Risk::Quorum { shards } => *shards,
            Risk::Load { .. } | Risk::Disk { .. } | Risk::Damage { .. } => 0,
        });
        // The planner knows nothing of the catalog's own group.
        let keeps_catalog = survey.catalog_survives_without(&zone.region, &zone.zone);
        Loss {
            shards_at_risk: shards.sum::<u64>() + u64::from(!keeps_catalog),
            is_survived: zone.risks.is_empty() && keeps_catalog,
            region: zone.region,
            zone: zone.zone,
        }
    });
    zones.collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::PlacementSettings;
    use crate::report::Seen;
    use crate::scheduler::cluster_status::tests::survey;
    use crate::scheduler::view::cluster_view;

    /// For each zone whether it may be lost, and how many shards would stand still.
    fn check(up: &[u64], expected: &[(&str, bool, u64)]) {
        let mut found = survey(up);
        for report in found.reports.values_mut() {
            report.disk_bytes_free = 1 << 40;
        }
        let settings = PlacementSettings::default();
        let view = cluster_view(&found, &found.catalog, &settings, &Seen::default());
        let losses = losses(&found, &view, &PlacementConfig::default());
        let told =
            losses.iter().map(|one| (one.zone.as_str(), one.is_survived, one.shards_at_risk));
        assert_eq!(told.collect::<Vec<_>>(), expected);
    }

    #[test]
    fn a_zone_can_be_lost_unless_another_one_is_away() {
        check(&[1, 2, 3], &[("z1", true, 0), ("z2", true, 0), ("z3", true, 0)]);
        // The shard and the catalog.
        check(&[1, 2], &[("z1", false, 2), ("z2", false, 2), ("z3", true, 0)]);
    }
}
