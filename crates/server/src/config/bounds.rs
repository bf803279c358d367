//! The least and the greatest value of each numeric setting.
//!
//! The upper bounds are far beyond any use, so that a setting can still mean "never", and low enough
//! that no timer, semaphore or sum overflows.

use super::{ConfigError, NodeConfig, wrong};

/// About 31 years.
const SECONDS_MAX: u64 = 1_000_000_000;
const MS_MAX: u64 = SECONDS_MAX * 1_000;
/// 1 EiB.
const BYTES_MAX: u64 = 1 << 60;
const COUNT_MAX: u64 = 1_000_000_000;
/// For settings that multiply a measured time or size.
const FACTOR_MAX: u64 = 1_000_000;

/// Setting, least value, greatest value. A test fails if a numeric setting is missing.
const BOUNDS: &[(&str, u64, u64)] = &[
    ("consensus.heartbeat_ms", 1, MS_MAX),
    ("consensus.election_timeout_ms_min", 1, MS_MAX),
    ("consensus.election_timeout_ms_max", 1, MS_MAX),
    ("consensus.liveness_timeout_ms", 0, MS_MAX),
    ("consensus.entry_commands_max", 1, COUNT_MAX),
    ("consensus.entry_bytes_max", 1, BYTES_MAX),
    ("consensus.entries_in_flight_max", 1, COUNT_MAX),
    ("consensus.proposal_delay_ms_max", 0, 1_000),
    ("consensus.shard_bytes_in_flight_max", 1, BYTES_MAX),
    ("consensus.node_bytes_in_flight_max", 1, BYTES_MAX),
    ("consensus.link_messages_max", 1, COUNT_MAX),
    ("consensus.snapshot_entries", 0, COUNT_MAX),
    ("consensus.snapshot_entries_kept", 0, COUNT_MAX),
    ("consensus.snapshot_log_bytes", 0, BYTES_MAX),
    ("consensus.shard_log_bytes_max", 0, BYTES_MAX),
    ("consensus.node_log_entries", 0, COUNT_MAX),
    ("consensus.snapshot_builds_max", 0, COUNT_MAX),
    ("consensus.snapshot_bytes_per_second_max", 0, BYTES_MAX),
    ("consensus.bulk_rests", 0, FACTOR_MAX),
    ("consensus.checkpoint_interval_ms", 1, MS_MAX),
    ("consensus.quiesce_after_ms", 0, MS_MAX),
    ("consensus.log_stall_ms", 1, MS_MAX),
    ("consensus.clock_offset_ms_max", 1, MS_MAX),
    ("consensus.slow_link_ms", 0, MS_MAX),
    ("consensus.join_timeout_s", 0, SECONDS_MAX),
    ("disk.almost_full_bytes", 0, BYTES_MAX),
    ("disk.full_bytes", 0, BYTES_MAX),
    ("disk.ballast_bytes", 0, BYTES_MAX),
    ("disk.bytes_max", 0, BYTES_MAX),
    ("disk.check_interval_ms", 1, MS_MAX),
    ("disk.scrub_bytes_per_second", 1, BYTES_MAX),
    ("disk.scrub_pause_s", 1, SECONDS_MAX),
    ("disk.renew_interval_s", 1, SECONDS_MAX),
    ("disk.purge_interval_s", 0, SECONDS_MAX),
    ("disk.renew_bytes_min", 0, BYTES_MAX),
    ("disk.renew_factor", 4, FACTOR_MAX),
    ("disk.renew_bytes_per_second", 1, BYTES_MAX),
    ("disk.state_cache_bytes_max", 1 << 20, BYTES_MAX),
    ("placement.interval_ms", 1, MS_MAX),
    ("placement.suspect_ms", 0, MS_MAX),
    ("placement.down_ms", 0, MS_MAX),
    ("placement.zone_down_ms", 0, MS_MAX),
    ("placement.steady_ms", 0, MS_MAX),
    ("placement.absent_ms", 0, MS_MAX),
    ("placement.settle_ms", 0, MS_MAX),
    ("placement.leader_settle_ms", 0, MS_MAX),
    ("placement.operator_ms_max", 1, MS_MAX),
    ("placement.operators_max", 0, COUNT_MAX),
    ("placement.incoming_max", 0, COUNT_MAX),
    ("placement.outgoing_max", 0, COUNT_MAX),
    ("placement.leader_transfers_max", 0, COUNT_MAX),
    ("placement.slow_fsync_ms", 0, MS_MAX),
    ("placement.slow_disk_ms", 0, MS_MAX),
    ("placement.load_max", 1, COUNT_MAX),
    ("placement.split_bytes", 0, BYTES_MAX),
    ("placement.split_anchors", 0, COUNT_MAX),
    ("placement.split_load", 0, COUNT_MAX),
    ("placement.split_load_ms", 0, MS_MAX),
    ("placement.split_load_anchors_min", 0, COUNT_MAX),
    ("placement.split_settle_ms", 0, MS_MAX),
    ("placement.splits_max", 0, COUNT_MAX),
    ("placement.switchovers_max", 1, COUNT_MAX),
    ("placement.merge_bytes_max", 0, BYTES_MAX),
    ("placement.merge_load_max", 0, COUNT_MAX),
    ("placement.merge_settle_ms", 0, MS_MAX),
    ("placement.merges_max", 0, COUNT_MAX),
    ("limits.message_bytes_max", 1, BYTES_MAX),
    ("limits.connection_requests_max", 1, COUNT_MAX),
    ("limits.requests_max", 1, COUNT_MAX),
    ("limits.latency_target_ms", 1, MS_MAX),
    ("limits.slow_call_ms", 0, MS_MAX),
    ("limits.unsent_bytes_max", 1, BYTES_MAX),
    ("limits.received_bytes_max", 1, BYTES_MAX),
    ("limits.auth_failures_per_second", 0, COUNT_MAX),
    ("limits.fan_out_max", 1, COUNT_MAX),
    ("limits.scans_max", 1, COUNT_MAX),
    ("limits.localize_threads", 0, 256),
    ("limits.localize_queue_max", 1, COUNT_MAX),
    ("limits.subject_localize_max", 0, COUNT_MAX),
    ("limits.map_cache_bytes_max", 0, BYTES_MAX),
    ("limits.watches_max", 0, COUNT_MAX),
    ("limits.watch_history_bytes_max", 1, BYTES_MAX),
    ("limits.watch_history_s", 1, SECONDS_MAX),
    ("limits.deadline_ms_default", 1, MS_MAX),
    ("limits.subject_calls_per_second", 0, COUNT_MAX),
    ("limits.deadline_ms_max", 1, MS_MAX),
];

impl NodeConfig {
    /// The value that larger ones of a setting stand for, because they mean "never" or "unlimited" too.
    /// `None` for unknown settings, and for counts of threads, which cannot be unlimited.
    pub fn unlimited(setting: &str) -> Option<u64> {
        let is_threads = matches!(setting, "limits.scans_max" | "limits.localize_threads");
        let bounds = BOUNDS.iter().find(|(name, ..)| *name == setting && !is_threads);
        bounds.map(|(.., most)| *most)
    }
}

/// Checks each number by itself. The rules between settings come after it, and may add and multiply.
pub(super) fn validate(config: &NodeConfig) -> Result<(), ConfigError> {
    let sections = serde_json::json!({
        "consensus": config.consensus,
        "disk": config.disk,
        "placement": config.placement,
        "limits": config.limits,
    });
    for &(setting, least, most) in BOUNDS {
        let value = setting.split('.').fold(&sections, |table, key| &table[key]).as_u64();
        if let Some(value) = value.filter(|value| !(least..=most).contains(value)) {
            return Err(wrong(setting, format!("must be from {least} to {most}, not {value}")));
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    #[test]
    fn every_numeric_setting_has_bounds() {
        let mut config = NodeConfig::default();
        (config.disk.bytes_max, config.disk.state_cache_bytes_max) = (Some(1), Some(1));
        let mut numeric = BTreeSet::new();
        for (section, table) in serde_json::to_value(config).unwrap().as_object().unwrap() {
            assert!(!table.is_number(), "{section} is in no section");
            let numbers = table.as_object().into_iter().flatten().filter(|(_, it)| it.is_number());
            numeric.extend(numbers.map(|(key, _)| format!("{section}.{key}")));
        }
        assert_eq!(numeric, BOUNDS.iter().map(|(setting, ..)| (*setting).to_owned()).collect());
    }

    #[test]
    fn a_value_beyond_its_bounds_is_refused_by_name_and_none_panics() {
        for &(setting, least, most) in BOUNDS {
            let edges = [0, least.saturating_sub(1), least, most, most + 1, i64::MAX as u64];
            for value in edges {
                // What does not fit its type is refused earlier.
                let Ok(config) = NodeConfig::from_toml(&format!("{setting} = {value}")) else {
                    assert!(most < value, "{setting} = {value}");
                    continue;
                };
                let refused = config.validate().err();
                let refused = refused.filter(|error| error.problem.starts_with("must be from"));
                let expected = (!(least..=most).contains(&value)).then_some(setting);
                assert_eq!(refused.map(|error| error.setting), expected, "{setting} = {value}");
            }
        }
    }
}
