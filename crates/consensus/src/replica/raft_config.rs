//! openraft's settings, derived from the node's.

use anchorhold_storage::Limit;

use crate::config::ConsensusConfig;

/// Entries in one append, at most.
const APPEND_ENTRIES_MAX: Limit = Limit::new(64, 2);

pub(super) fn raft_config(config: &ConsensusConfig) -> openraft::Config {
    openraft::Config {
        cluster_name: "anchorhold".into(),
        heartbeat_interval: config.heartbeat_ms,
        heartbeat_min_interval: Some(heartbeat_min_interval_ms(config)),
        election_timeout_min: config.election_timeout_ms_min,
        election_timeout_max: config.election_timeout_ms_max,
        install_snapshot_timeout: 600_000,
        max_payload_entries: APPEND_ENTRIES_MAX.get() as u64,
        snapshot_policy: openraft::SnapshotPolicy::Never,
        max_in_snapshot_log_to_keep: config.snapshot_entries_kept,
        replication_lag_threshold: config.snapshot_entries,
        enable_pre_vote: Some(true),
        // A leader that comes back proves itself anew: what it remembers may be long over.
        enable_leader_restore: Some(false),
        // `Replica::keep_silence` does that: this would keep a leader that has rested silent too.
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
