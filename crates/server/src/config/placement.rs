//! How a cluster looks after its nodes and replicas. Every node has these numbers; those of the node
//! that leads the catalog count.

use anchorhold_model::catalog::{SchedulerRecord, is_valid_name};
use anchorhold_placement::PlacementConfig;
use anchorhold_placement::lifecycle::LifecycleConfig;
use serde::{Deserialize, Serialize};

use super::{ConfigError, wrong};

/// Timers and limits of moving replicas and leaders. Times in milliseconds.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct PlacementSettings {
    /// The scheduler checks the cluster and plans changes at this interval.
    pub interval_ms: u64,
    /// A node that has not reported for this long is suspect, and gets no new replicas or leaders. A
    /// node that still answers probes gets 30 s more.
    pub suspect_ms: u64,
    /// A node that has been silent for this long is down, and its replicas are rebuilt on other nodes.
    pub down_ms: u64,
    /// This applies instead of `down_ms` to nodes that fell silent in an outage of their zone.
    pub zone_down_ms: u64,
    /// A node that has returned must be reachable and caught up for this long before it gets new
    /// replicas or leaders.
    pub steady_ms: u64,
    /// If a reachable node lacks a replica that it should have, that replica is replaced after this
    /// long.
    pub absent_ms: u64,
    /// After a shard has moved, balancing does not move it again for this long.
    pub settle_ms: u64,
    /// After a shard's leader has changed, balancing does not change it again for this long.
    pub leader_settle_ms: u64,
    /// These zones should lead the shards of their region, in order of preference. While they are
    /// unavailable, leaders are spread over the other zones. If the list is empty, leaders are spread
    /// over all zones.
    pub leader_zones: Vec<String>,
    /// An operator (a scheduled change of a shard) is canceled if it takes longer than this. One whose
    /// snapshot keeps arriving, or that copies to the paired region, gets a second more for each 20 kB.
    pub operator_ms_max: u64,
    /// At most this many operators run at once.
    pub operators_max: usize,
    /// At most this many new replicas are built on one node at once.
    pub incoming_max: usize,
    /// The leaders on one node send data to at most this many new replicas at once.
    pub outgoing_max: usize,
    /// Balancing transfers at most this many leaders to or from one node at once.
    pub leader_transfers_max: usize,
    /// A node's leaders move away if the fsyncs of its log take longer than this on average, and four
    /// times as long as on most nodes. 0 turns this check off.
    pub slow_fsync_ms: u64,
    /// A node's fsyncs must be slow for this long before its leaders move away, and normal for this long
    /// before they return.
    pub slow_disk_ms: u64,
    /// The requests per second that one node can serve as a leader. The scheduler uses it to compute the
    /// cluster's headroom. It does not limit requests.
    pub load_max: u64,
    /// A shard is split when its records take more than this many bytes. A feature
    /// map counts as a sixteenth of its bytes, here and in `merge_bytes_max`. 0 turns splitting by size off.
    pub split_bytes: u64,
    /// A shard is split when it has more than this many anchors. 0 turns splitting by count off.
    pub split_anchors: u64,
    /// A shard is split when it gets more than this many requests per second. 0 turns splitting by load
    /// off.
    pub split_load: u64,
    /// A shard's load must stay above `split_load` for this long before the shard is split.
    pub split_load_ms: u64,
    /// A shard with fewer anchors than this is not split because of its load.
    pub split_load_anchors_min: u64,
    /// After a shard was split or moved, the scheduler does not split it for this long.
    pub split_settle_ms: u64,
    /// At most this many splits run at once.
    pub splits_max: usize,
    /// At most this many shards switch over to the paired region at once. With a higher value a
    /// switchover finishes sooner, but each shard pauses longer.
    pub switchovers_max: usize,
    /// Whether the scheduler merges small adjacent shards. If it is unset, it merges those that it has split
    /// itself, but none that a user asked for, that were restored, or whose origin is unknown.
    pub merges: Option<bool>,
    /// Two shards are merged only if the records of each take fewer bytes than this. A value above half
    /// of `split_bytes` counts as that half.
    pub merge_bytes_max: u64,
    /// Two shards are merged only if each gets fewer requests per second than this. A value above half
    /// of `split_load` counts as that half.
    pub merge_load_max: u64,
    /// Two shards are merged only if neither was split, merged or moved for this long.
    pub merge_settle_ms: u64,
    /// At most this many merges run at once. 0 turns merging off.
    pub merges_max: usize,
}

/// The one place where these numbers are written down, but for those that `placement` has.
impl Default for PlacementSettings {
    fn default() -> Self {
        let (life, plan) = (LifecycleConfig::default(), PlacementConfig::default());
        Self {
            interval_ms: 1_000,
            suspect_ms: life.suspect_ms,
            down_ms: life.down_ms,
            zone_down_ms: life.zone_down_ms,
            steady_ms: life.steady_ms,
            absent_ms: 60_000,
            settle_ms: plan.settle_ms,
            leader_settle_ms: plan.leader_settle_ms,
            leader_zones: Vec::new(),
            operator_ms_max: 600_000,
            operators_max: 64,
            incoming_max: plan.incoming_max,
            outgoing_max: plan.outgoing_max,
            leader_transfers_max: plan.leader_transfers_max,
            slow_fsync_ms: 100,
            slow_disk_ms: 20_000,
            load_max: 20_000,
            split_bytes: plan.split_bytes,
            split_anchors: plan.split_anchors,
            split_load: plan.split_load,
            split_load_ms: plan.split_load_ms,
            split_load_anchors_min: plan.split_load_anchors_min,
            split_settle_ms: plan.split_settle_ms,
            splits_max: plan.splits_max,
            switchovers_max: plan.switchovers_max,
            merges: None,
            merge_bytes_max: plan.merge_bytes_max,
            merge_load_max: plan.merge_load_max,
            merge_settle_ms: plan.merge_settle_ms,
            merges_max: plan.merges_max,
        }
    }
}

impl PlacementSettings {
    pub(super) fn validate(&self) -> Result<(), ConfigError> {
        let interval = ("placement.interval_ms", self.interval_ms);
        let suspect = ("placement.suspect_ms", self.suspect_ms);
        let split = ("placement.split_settle_ms", self.split_settle_ms);
        let merge = ("placement.merge_settle_ms", self.merge_settle_ms);
        // Each first one must be at least the second.
        let ordered = [
            (suspect, interval),
            (("placement.down_ms", self.down_ms), suspect),
            (("placement.zone_down_ms", self.zone_down_ms), suspect),
            // What a shard was before its split must not be taken for what its halves are.
            (split, interval),
        ];
        // What was split a moment ago would be one again before anybody has seen its halves.
        let merging = (self.merges == Some(true)).then_some((merge, split));
        for ((setting, value), (other, least)) in ordered.into_iter().chain(merging) {
            if value < least {
                let rule = format!("is {value} and must be at least {other} ({least})");
                return Err(wrong(setting, rule));
            }
        }
        if !self.leader_zones.iter().all(|zone| is_valid_name(zone)) {
            let rule = "must be names of zones without their region, such as [\"a\", \"b\"]";
            return Err(wrong("placement.leader_zones", rule));
        }
        Ok(())
    }

    /// The timers of nodes and zones.
    pub fn lifecycle(&self) -> LifecycleConfig {
        LifecycleConfig {
            suspect_ms: self.suspect_ms,
            down_ms: self.down_ms,
            zone_down_ms: self.zone_down_ms,
            steady_ms: self.steady_ms,
            ..LifecycleConfig::default()
        }
    }

    /// The limits of planning, with what operators have set since.
    pub fn planning(&self, scheduler: &SchedulerRecord) -> PlacementConfig {
        let set = |number: Option<u32>, configured: usize| {
            number.and_then(|number| usize::try_from(number).ok()).unwrap_or(configured)
        };
        let limit = |number: u64| if number == 0 { u64::MAX } else { number };
        PlacementConfig {
            settle_ms: self.settle_ms,
            leader_settle_ms: self.leader_settle_ms,
            operators_max: set(scheduler.operators_max, self.operators_max),
            incoming_max: set(scheduler.incoming_max, self.incoming_max),
            outgoing_max: self.outgoing_max,
            leader_transfers_max: self.leader_transfers_max,
            split_bytes: limit(self.split_bytes),
            split_anchors: limit(self.split_anchors),
            split_load: limit(self.split_load),
            split_load_ms: self.split_load_ms,
            split_load_anchors_min: self.split_load_anchors_min,
            split_settle_ms: self.split_settle_ms,
            splits_max: self.splits_max,
            switchovers_max: self.switchovers_max,
            merges: self.merges == Some(true),
            merge_bytes_max: self.merge_bytes_max,
            merge_load_max: self.merge_load_max,
            merge_settle_ms: self.merge_settle_ms.max(self.split_settle_ms),
            merges_max: if self.merges == Some(false) { 0 } else { self.merges_max },
            ..PlacementConfig::default()
        }
    }
}
