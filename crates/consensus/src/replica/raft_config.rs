//! openraft's settings, derived from the node's.

use anchorhold_storage::Limit;

use crate::config::ConsensusConfig;

/// Entries in one append, at most.
const APPEND_ENTRIES_MAX: Limit = Limit::new(64, 2);
/// openraft's lease, which must never end: it refuses writes then, and no heartbeats renew the lease of
/// an idle shard. No read uses it, and every request for a vote overrides it.
const LEASE_MS: u64 = 20 * 365 * 24 * 3_600_000;

pub(super) fn raft_config(config: &ConsensusConfig) -> openraft::Config {
    openraft::Config {
        cluster_name: "anchorhold".into(),
        heartbeat_interval: config.heartbeat_ms,
        heartbeat_min_interval: Some(heartbeat_min_interval_ms(config)),
        // The target of a transfer waits this long for the leader's last entries.
        election_timeout_min: config.election_timeout_ms_min,
        election_timeout_max: LEASE_MS.max(config.election_timeout_ms_max),
        // A group has no timers: `worker::election` starts its elections.
        enable_tick: false,
        enable_elect: false,
        install_snapshot_timeout: 600_000,
        max_payload_entries: APPEND_ENTRIES_MAX.get() as u64,
        snapshot_policy: openraft::SnapshotPolicy::Never,
        max_in_snapshot_log_to_keep: config.snapshot_entries_kept,
        replication_lag_threshold: config.snapshot_entries,
        // A leader that comes back proves itself anew: what it remembers may be long over.
        enable_leader_restore: Some(false),
        quorum_loss_probe_interval: None,
        // A follower whose disk lost entries gets them again; `fence` keeps it from doing harm.
        allow_log_reversion: Some(true),
        ..openraft::Config::default()
    }
}

/// A follower gets no heartbeat if it has acknowledged an append that is younger than this: the
/// append has renewed both leases. Half an interval covers a busy shard, and never skips a heartbeat
/// of an idle one. 0 if the longer gap between heartbeats could reach the election timeout.
fn heartbeat_min_interval_ms(config: &ConsensusConfig) -> u64 {
    let half = config.heartbeat_ms / 2;
    let gap_max = config.heartbeat_ms.saturating_add(half);
    if gap_max < config.election_timeout_ms_min { half } else { 0 }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn appends_replace_heartbeats_where_the_timers_allow_it() {
        let config = raft_config(&ConsensusConfig::default());
        assert_eq!(config.heartbeat_min_interval, Some(75));
        for heartbeat_ms in 1..200 {
            for election_timeout_ms_min in heartbeat_ms + 1..=2 * heartbeat_ms {
                let config = ConsensusConfig {
                    heartbeat_ms,
                    election_timeout_ms_min,
                    ..ConsensusConfig::default()
                };
                raft_config(&config).validate().unwrap();
            }
        }
    }
}
