//! Logs, metrics and spans of the process.
//!
//! Rules: no key, id, property or pose in a log line or a label. Shard ids and node ids are the
//! cluster's own and may appear in logs; labels hold methods, codes, kinds, places and account
//! numbers only.

pub mod log_queue;
mod raft_stop;
pub mod spans;

use std::io::IsTerminal as _;
use std::sync::OnceLock;
use std::time::Duration;

use metrics::{Counter, Histogram, counter, histogram};
use metrics_exporter_prometheus::{Matcher, PrometheusBuilder, PrometheusHandle};
use tracing_subscriber::layer::SubscriberExt as _;
use tracing_subscriber::util::SubscriberInitExt as _;
use tracing_subscriber::{EnvFilter, reload};

use self::raft_stop::HideRaftStop;
use crate::config::LogFormat;

type SetFilter = Box<dyn Fn(EnvFilter) -> Result<(), reload::Error> + Send + Sync>;

/// Replaces the filter of the log that [`start_logs`] has started.
static SET_FILTER: OnceLock<SetFilter> = OnceLock::new();

/// Starts logging to stderr, through the [`log_queue`]. A second call has no effect.
///
/// # Errors
/// The parser's words if the filter is no filter.
pub fn start_logs(format: LogFormat, filter: &str) -> Result<(), String> {
    let filter = EnvFilter::try_new(filter).map_err(|error| format!("log_filter: {error}"))?;
    let is_colorful = std::io::stderr().is_terminal()
        && std::env::var_os("NO_COLOR").is_none_or(|value| value.is_empty());
    let builder = tracing_subscriber::fmt()
        .with_env_filter(filter)
        .with_writer(log_queue::stderr)
        .with_ansi(is_colorful)
        // A line that finds no room or no reader is lost. Otherwise it is told by `eprintln!`, which panics.
        .log_internal_errors(false);
    // The two builders have different types.
    macro_rules! start {
        ($builder:expr) => {{
            let builder = $builder.with_filter_reloading();
            let handle = builder.reload_handle();
            // Whoever set a subscriber first, such as a test, keeps it.
            if builder.finish().with(HideRaftStop).try_init().is_ok() {
                drop(SET_FILTER.set(Box::new(move |filter| handle.reload(filter))));
            }
        }};
    }
    match format {
        LogFormat::Pretty => start!(builder.with_target(false)),
        LogFormat::Json => start!(builder.json().flatten_event(true)),
    }
    Ok(())
}

/// Changes which lines are logged, if [`start_logs`] has started the log.
pub(crate) fn set_log_filter(filter: &str) -> Result<(), String> {
    let filter = EnvFilter::try_new(filter).map_err(|error| error.to_string())?;
    SET_FILTER.get().map_or(Ok(()), |set| set(filter).map_err(|error| error.to_string()))
}

/// The process's metrics in Prometheus' text format. The recorder is set at the first call; `None`
/// if the process has set another one.
pub fn metrics() -> Option<&'static PrometheusHandle> {
    static HANDLE: OnceLock<Option<PrometheusHandle>> = OnceLock::new();
    HANDLE
        .get_or_init(|| {
            let builder = PrometheusBuilder::new()
                .set_buckets_for_metric(Matcher::Suffix("_seconds".to_owned()), &SECONDS)
                .and_then(|builder| {
                    builder.set_buckets_for_metric(Matcher::Suffix("_items".to_owned()), &ITEMS)
                });
            match builder.map(PrometheusBuilder::install_recorder) {
                Ok(Ok(handle)) => {
                    describe();
                    describe_load();
                    describe_watches();
                    describe_regions();
                    describe_usage();
                    describe_tls();
                    describe_lifecycle();
                    describe_conventional();
                    Some(handle)
                }
                Ok(Err(error)) | Err(error) => {
                    tracing::warn!(%error, "metrics are disabled: another recorder is installed");
                    None
                }
            }
        })
        .as_ref()
}

/// The metrics as text. The recorder's counters are integers, so those in seconds are set as gauges
/// and get their type here.
pub(crate) fn render(handle: &PrometheusHandle) -> String {
    [name::LOG_FSYNC_SECONDS_TOTAL, name::PROCESS_CPU].iter().fold(handle.render(), |text, name| {
        text.replacen(&format!("# TYPE {name} gauge"), &format!("# TYPE {name} counter"), 1)
    })
}

/// Folds what histograms have gathered into their buckets: without it they grow with each call for
/// as long as nobody reads the metrics. Never returns.
pub async fn keep_small() {
    const INTERVAL: Duration = Duration::from_secs(5);
    loop {
        tokio::time::sleep(INTERVAL).await;
        if let Some(handle) = metrics() {
            handle.run_upkeep();
        }
    }
}

/// How the calls of one method are counted.
pub struct MethodMetrics {
    seconds: Histogram,
    answered: Counter,
}

impl MethodMetrics {
    /// Looks the metrics of a method up.
    pub fn of(method: &'static str) -> Self {
        Self {
            seconds: histogram!(name::RPC_SECONDS, "method" => method),
            answered: counter!(name::RPC_TOTAL, "method" => method, "code" => "OK"),
        }
    }

    /// Notes one call. Failures are counted apart, by their code.
    pub fn note(&self, is_ok: bool, took: Duration) {
        self.seconds.record(took.as_secs_f64());
        if is_ok {
            self.answered.increment(1);
        }
    }
}

/// Upper bounds of latency buckets, in seconds.
const SECONDS: [f64; 18] = [
    0.0002, 0.0005, 0.001, 0.002, 0.005, 0.01, 0.02, 0.05, 0.1, 0.2, 0.5, 1.0, 2.0, 5.0, 10.0,
    20.0, 60.0, 120.0,
];
/// Upper bounds of count buckets.
const ITEMS: [f64; 8] = [1.0, 2.0, 4.0, 8.0, 16.0, 64.0, 256.0, 1024.0];

/// Names of the metrics.
pub mod name {
    /// Counter by method and code.
    pub const RPC_TOTAL: &str = "anchorhold_rpc_server_calls_total";
    /// Histogram by method.
    pub const RPC_SECONDS: &str = "anchorhold_rpc_server_call_duration_seconds";
    /// Gauge.
    pub const RPC_OPEN: &str = "anchorhold_rpc_server_calls_open";
    /// Counter by account and result.
    pub const ACCOUNT_CALLS_TOTAL: &str = "anchorhold_account_calls_total";
    /// Gauge.
    pub const ADMISSION_LIMIT: &str = "anchorhold_admission_limit";
    /// Counter by reason.
    pub const REFUSED_TOTAL: &str = "anchorhold_admission_rejected_total";
    /// Counter by result.
    pub const AUDIT_EVENTS_TOTAL: &str = "anchorhold_audit_events_total";
    /// Counter by result.
    pub const ISSUER_FETCHES_TOTAL: &str = "anchorhold_oidc_key_fetches_total";
    /// Gauge.
    pub const ISSUERS_FAILING: &str = "anchorhold_oidc_issuers_failing";
    /// Counter by kind.
    pub const FORWARDED_TOTAL: &str = "anchorhold_forwarded_total";
    /// Histogram.
    pub const LOCATE_SHARDS: &str = "anchorhold_locate_shards_items";
    /// Counter by result.
    pub const LOCALIZATIONS_TOTAL: &str = "anchorhold_localizations_total";
    /// Counter by reason.
    pub const LOCALIZATION_MISSES_TOTAL: &str = "anchorhold_localization_misses_total";
    /// Counter by result.
    pub const RESOLVE_LOG_LINES_TOTAL: &str = "anchorhold_resolve_log_lines_total";
    /// Counter by result.
    pub const MAP_CACHE_LOOKUPS_TOTAL: &str = "anchorhold_map_cache_lookups_total";
    /// Gauge.
    pub const MAP_CACHE_BYTES: &str = "anchorhold_map_cache_bytes";
    /// Gauge.
    pub const WATCHES_OPEN: &str = "anchorhold_watches_open";
    /// Counter.
    pub const WATCH_EVENTS_TOTAL: &str = "anchorhold_watch_events_total";
    /// Counter by reason.
    pub const WATCHES_ENDED_TOTAL: &str = "anchorhold_watches_ended_total";
    /// Gauge.
    pub const WATCH_HISTORY_BYTES: &str = "anchorhold_watch_history_bytes";
    /// Gauge.
    pub const INDEX_POINTS: &str = "anchorhold_index_points";
    /// Gauge.
    pub const INDEX_BUILDS: &str = "anchorhold_index_builds_open";
    /// Gauge.
    pub const REPLICAS: &str = "anchorhold_raft_replicas";
    /// Gauge.
    pub const FENCED: &str = "anchorhold_raft_replicas_without_vote";
    /// Gauge.
    pub const QUIESCED: &str = "anchorhold_raft_replicas_quiesced";
    /// Gauge.
    pub const LEADERS: &str = "anchorhold_raft_leaders";
    /// Gauge.
    pub const LEADERLESS: &str = "anchorhold_raft_groups_without_leader";
    /// Counter by cause.
    pub const ELECTIONS_TOTAL: &str = "anchorhold_elections_total";
    /// Gauge.
    pub const LAG_MAX: &str = "anchorhold_raft_peer_lag_entries_max";
    /// Gauge.
    pub const ANCHORS: &str = "anchorhold_anchors";
    /// Gauge.
    pub const STATE_BYTES: &str = "anchorhold_state_disk_bytes";
    /// Gauge.
    pub const LOG_BYTES: &str = "anchorhold_log_disk_bytes";
    /// Gauge.
    pub const SHARDS_PAUSED: &str = "anchorhold_shards_paused";
    /// Counter.
    pub const LOG_ENTRIES_TOTAL: &str = "anchorhold_log_entries_total";
    /// Counter.
    pub const LOG_FSYNCS_TOTAL: &str = "anchorhold_log_fsyncs_total";
    /// Counter.
    pub const LOG_FSYNC_MICROSECONDS_TOTAL: &str = "anchorhold_log_fsync_microseconds_total";
    /// Gauge.
    pub const LOG_FSYNC_P99: &str = "anchorhold_log_fsync_p99_microseconds";
    /// Counter.
    pub const LOG_WRITTEN_BYTES_TOTAL: &str = "anchorhold_log_written_bytes_total";
    /// Gauge.
    pub const DISK_FREE_BYTES: &str = "anchorhold_disk_free_bytes";
    /// Gauge.
    pub const DISK_USED_BYTES: &str = "anchorhold_disk_used_bytes";
    /// Gauge.
    pub const DISK_BALLAST_BYTES: &str = "anchorhold_disk_ballast_bytes";
    /// Gauge.
    pub const DISK_STATE: &str = "anchorhold_disk_state";
    /// Gauge by node.
    pub const DISK_SLOW: &str = "anchorhold_disk_slow";
    /// Gauge by trouble.
    pub const UNFIT: &str = "anchorhold_node_unfit";
    /// Gauge.
    pub const CLOCK_OFFSET: &str = "anchorhold_clock_offset_milliseconds";
    /// Counter.
    pub const SCRUB_ROUNDS_TOTAL: &str = "anchorhold_scrub_rounds_total";
    /// Gauge.
    pub const SCRUB_OVERDUE: &str = "anchorhold_scrub_overdue_seconds";
    /// Gauge.
    pub const MAPS_DAMAGED: &str = "anchorhold_maps_damaged";
    /// Counter by part.
    pub const SCRUB_BYTES_TOTAL: &str = "anchorhold_scrub_bytes_total";
    /// Counter by part.
    pub const SCRUB_DAMAGE_TOTAL: &str = "anchorhold_scrub_damage_total";
    /// Counter.
    pub const STATE_RENEWALS_TOTAL: &str = "anchorhold_state_renewals_total";
    /// Gauge: when the last complete purge began.
    pub const PURGED_BEFORE: &str = "anchorhold_purged_before_timestamp_seconds";
    /// Comparisons of a shard's replicas at one index, by result.
    pub const REPLICA_COMPARISONS_TOTAL: &str = "anchorhold_replica_comparisons_total";
    /// Counter by reason and result.
    pub const OPERATORS_TOTAL: &str = "anchorhold_scheduler_operators_total";
    /// Gauge by region and zone.
    pub const ZONE_SURVIVABLE: &str = "anchorhold_zone_survivable";
    /// Gauge by region and zone.
    pub const ZONE_SHARDS_AT_RISK: &str = "anchorhold_zone_shards_at_risk";
    /// Counter by result.
    pub const MERGES_TOTAL: &str = "anchorhold_shard_merges_total";
    /// Gauge.
    pub const OPERATORS: &str = "anchorhold_scheduler_operators_open";
    /// Gauge.
    pub const SCHEDULER_PAUSED: &str = "anchorhold_scheduler_paused";
    /// Counter.
    pub const SWEPT_TOTAL: &str = "anchorhold_swept_rows_total";
    /// Gauge by region.
    pub const REGION_SYNC_LAG: &str = "anchorhold_region_sync_lag_seconds";
    /// Gauge by region and account.
    pub const ACCOUNT_SYNC_LAG: &str = "anchorhold_account_sync_lag_seconds";
    /// Gauge by region.
    pub const SHARDS_WITHOUT_COPY: &str = "anchorhold_region_shards_without_copy";
    /// Gauge by account.
    pub const ACCOUNT_ANCHORS: &str = "anchorhold_account_anchors";
    /// Gauge by account.
    pub const ACCOUNT_BYTES: &str = "anchorhold_account_bytes";
    /// Gauge by account and resource.
    pub const ACCOUNT_QUOTA_USED: &str = "anchorhold_account_quota_used_ratio";
    /// Counter by port and reason.
    pub const TLS_HANDSHAKE_FAILURES_TOTAL: &str = "anchorhold_tls_handshake_failures_total";
    /// Counter by port.
    pub const TLS_PLAINTEXT_CONNECTIONS_TOTAL: &str = "anchorhold_tls_plaintext_connections_total";
    /// Gauge by certificate.
    pub const TLS_EXPIRY: &str = "anchorhold_tls_certificate_expiry_timestamp_seconds";
    /// Gauge by certificate.
    pub const TLS_RENEWAL: &str = "anchorhold_tls_certificate_renewal_timestamp_seconds";
    /// Gauge.
    pub const TLS_RELOAD_FAILING: &str = "anchorhold_tls_reload_failing";
    /// Gauge.
    pub const CONFIG_RELOAD_FAILING: &str = "anchorhold_config_reload_failing";
    /// Gauge.
    pub const WAITING_TO_JOIN: &str = "anchorhold_waiting_to_join";
    /// Gauge by version.
    pub const BUILD_INFO: &str = "anchorhold_build_info";
    /// Gauge.
    pub const CLUSTER_PROTOCOL_VERSION: &str = "anchorhold_cluster_protocol_version";
    /// Gauge.
    pub const WITHOUT_QUORUM: &str = "anchorhold_shards_without_quorum";
    /// Gauge.
    pub const LEADERS_WITH_QUORUM: &str = "anchorhold_raft_leaders_with_quorum";
    /// Gauge.
    pub const GROUPS: &str = "anchorhold_raft_groups";
    /// Gauge.
    pub const CLUSTER_HEALTH: &str = "anchorhold_cluster_health";
    /// Gauge by node_id.
    pub const ISOLATED: &str = "anchorhold_node_isolated";
    /// Gauge.
    pub const DUPLICATES: &str = "anchorhold_node_duplicates";
    /// Gauge by node_id and peer_id.
    pub const PEER_UNREACHABLE: &str = "anchorhold_peer_unreachable";
    /// Gauge.
    pub const PURGE_FAILING: &str = "anchorhold_purge_failing";
    /// Counter.
    pub const LOG_LINES_DROPPED_TOTAL: &str = "anchorhold_log_lines_dropped_total";
    /// Counter.
    pub const LOG_FSYNC_SECONDS_TOTAL: &str = "anchorhold_log_fsync_seconds_total";
    /// Gauge.
    pub const LOG_FSYNC_P99_SECONDS: &str = "anchorhold_log_fsync_p99_seconds";
    /// Gauge.
    pub const CLOCK_OFFSET_SECONDS: &str = "anchorhold_clock_offset_seconds";
    /// Counter.
    pub const PROCESS_CPU: &str = "process_cpu_seconds_total";
    /// Gauge.
    pub const PROCESS_RESIDENT: &str = "process_resident_memory_bytes";
    /// Gauge.
    pub const PROCESS_VIRTUAL: &str = "process_virtual_memory_bytes";
    /// Gauge.
    pub const PROCESS_OPEN_FDS: &str = "process_open_fds";
    /// Gauge.
    pub const PROCESS_MAX_FDS: &str = "process_max_fds";
    /// Gauge.
    pub const PROCESS_THREADS: &str = "process_threads";
    /// Gauge.
    pub const PROCESS_START: &str = "process_start_time_seconds";
}

fn describe() {
    use metrics::{describe_counter as counter, describe_gauge as gauge, describe_histogram};
    counter!(name::RPC_TOTAL, "Calls answered, by method and gRPC code");
    describe_histogram!(name::RPC_SECONDS, "Time from request to answer");
    gauge!(name::RPC_OPEN, "Calls being worked on");
    counter!(name::REFUSED_TOTAL, "Calls and connections refused to protect the node, by reason");
    counter!(name::AUDIT_EVENTS_TOTAL, "Audit events that were written, suppressed or lost");
    counter!(name::ISSUER_FETCHES_TOTAL, "Fetches of an OIDC issuer's keys, by ok or failed");
    counter!(name::FORWARDED_TOTAL, "Requests sent on to another node");
    describe_histogram!(name::LOCATE_SHARDS, "Shards asked by one spatial query");
    describe_resolves();
    counter!(name::MAP_CACHE_LOOKUPS_TOTAL, "Lookups of decoded landmark maps, by hit or miss");
    gauge!(name::MAP_CACHE_BYTES, "Memory of the decoded landmark maps that are cached");
    gauge!(name::INDEX_POINTS, "Points in the position indexes of this node");
    gauge!(name::INDEX_BUILDS, "Position indexes being built");
    describe_raft();
    gauge!(name::ANCHORS, "Anchors in the replicas of this node");
    gauge!(name::STATE_BYTES, "Bytes of the state on disk");
    gauge!(name::LOG_BYTES, "Bytes of the shared log on disk");
    gauge!(name::SHARDS_PAUSED, "Shards led here that refuse new data until their logs shrink");
    counter!(name::LOG_ENTRIES_TOTAL, "Entries appended to the shared log");
    counter!(name::LOG_FSYNCS_TOTAL, "Fsyncs of the shared log");
    counter!(name::LOG_FSYNC_MICROSECONDS_TOTAL, "Time spent in fsyncs of the shared log");
    gauge!(name::LOG_FSYNC_P99, "99th percentile of the shared log's last thousand fsyncs");
    counter!(name::LOG_WRITTEN_BYTES_TOTAL, "Bytes written to the shared log");
    counter!(name::STATE_RENEWALS_TOTAL, "Compactions of the state");
    counter!(name::SCRUB_ROUNDS_TOTAL, "Rounds of reading everything on the disk again");
    counter!(name::SCRUB_BYTES_TOTAL, "Bytes read again, by part");
    counter!(name::SCRUB_DAMAGE_TOTAL, "Damage found by the scrub or at the start, by part");
    counter!(
        name::REPLICA_COMPARISONS_TOTAL,
        "Comparisons of a shard's replicas at one index, by result"
    );
    counter!(
        name::OPERATORS_TOTAL,
        "Changes of shards that came to an end while this node led the catalog, by reason and result"
    );
    counter!(
        name::MERGES_TOTAL,
        "Attempts to merge a shard led here into its neighbour, by what came of them"
    );
    gauge!(
        name::ZONE_SURVIVABLE,
        "1 if the cluster would survive the loss of this zone; 0 on every node that sees a lost quorum, otherwise NaN except on the catalog's leader"
    );
    gauge!(
        name::ZONE_SHARDS_AT_RISK,
        "Shards without a quorum if this zone were lost now; set on the same nodes as anchorhold_zone_survivable"
    );
    gauge!(name::OPERATORS, "Changes of shards that are under way, as this node knows");
    counter!(name::SWEPT_TOTAL, "Rows erased by sweeps");
    gauge!(
        name::DISK_FREE_BYTES,
        "Bytes that this node may still write, with the maps that it only keeps for removed replicas"
    );
    gauge!(name::DISK_USED_BYTES, "Bytes of the data directory, the ballast aside");
    gauge!(name::DISK_BALLAST_BYTES, "Bytes that removing the ballast gives back");
    gauge!(name::DISK_STATE, "How full the disk is: 0 normal, 1 almost full, 2 full");
    gauge!(
        name::DISK_SLOW,
        "Whether that node's disk is too slow to lead, from when it first was; NaN except on the catalog's leader"
    );
    gauge!(name::UNFIT, "Whether this node should not lead, by trouble");
    gauge!(name::CLOCK_OFFSET, "This node's clock minus the median of all");
    gauge!(name::BUILD_INFO, "Version of the binary; always 1");
    gauge!(
        name::CLUSTER_PROTOCOL_VERSION,
        "Highest protocol version that all nodes speak; 0 until all are heard"
    );
}

fn describe_resolves() {
    use metrics::describe_counter as counter;
    counter!(name::LOCALIZATIONS_TOTAL, "Calls of Localize answered, by whether a pose was found");
    counter!(
        name::LOCALIZATION_MISSES_TOTAL,
        "Answers of Localize without a trusted pose, by the nearest miss's reason, UNTRUSTED or NEEDS_FLOOR"
    );
    counter!(name::RESOLVE_LOG_LINES_TOTAL, "Lines of the resolve log that were written or lost");
}

fn describe_raft() {
    use metrics::{describe_counter as counter, describe_gauge as gauge};
    gauge!(name::REPLICAS, "Replicas on this node");
    gauge!(name::QUIESCED, "Replicas whose shard has a leader and has had no request lately");
    gauge!(name::FENCED, "Replicas that may not vote because the disk lost part of their log");
    gauge!(name::LEADERS, "Replicas on this node that lead");
    gauge!(
        name::LEADERLESS,
        "Replicas on this node that know no leader, except empty ones that are no members"
    );
    counter!(name::ELECTIONS_TOTAL, "Elections that replicas on this node have started");
    gauge!(name::WITHOUT_QUORUM, "Shards of which this node hears no majority of the voters");
    gauge!(name::LAG_MAX, "Log entries that the slowest follower of a leader here is behind");
}

/// The series in base units, and those that Prometheus' own clients give every process.
fn describe_conventional() {
    use metrics::{describe_counter as counter, describe_gauge as gauge};
    counter!(name::LOG_FSYNC_SECONDS_TOTAL, "Time spent in fsyncs of the shared log");
    gauge!(name::LOG_FSYNC_P99_SECONDS, "99th percentile of the shared log's last thousand fsyncs");
    gauge!(name::CLOCK_OFFSET_SECONDS, "This node's clock minus the median of all");
    gauge!(
        name::PURGED_BEFORE,
        "What this node deleted before this time is in none of its files; 0 before the first purge"
    );
    counter!(name::PROCESS_CPU, "User and system CPU time of the process; Linux only");
    gauge!(name::PROCESS_RESIDENT, "Resident memory of the process; Linux only");
    gauge!(name::PROCESS_VIRTUAL, "Virtual memory of the process; Linux only");
    gauge!(name::PROCESS_OPEN_FDS, "Open file descriptors; Linux only");
    gauge!(name::PROCESS_MAX_FDS, "Limit of open file descriptors");
    gauge!(name::PROCESS_THREADS, "Threads of the process; Linux only");
    gauge!(name::PROCESS_START, "Start of the process, since the Unix epoch; Linux only");
}

fn describe_load() {
    use metrics::{describe_counter as counter, describe_gauge as gauge};
    counter!(
        name::ACCOUNT_CALLS_TOTAL,
        "Calls by account number and result (ok, error, overloaded); accounts after the first 100 that call are counted as other"
    );
    gauge!(
        name::ADMISSION_LIMIT,
        "Calls that the node works on at once before accounts are held to their shares; adapts to latency"
    );
}

fn describe_usage() {
    use metrics::describe_gauge as gauge;
    gauge!(
        name::ACCOUNT_ANCHORS,
        "Anchors of the 100 accounts that have most, by number, and of the rest as `other`; only on the catalog's leader"
    );
    gauge!(
        name::ACCOUNT_BYTES,
        "Bytes in one replica of the 100 largest accounts, by number, and of the rest as `other`; only on the catalog's leader"
    );
    gauge!(
        name::ACCOUNT_QUOTA_USED,
        "Usage divided by quota, for the 100 fullest quotas of anchors or bytes; only on the catalog's leader"
    );
}

fn describe_tls() {
    use metrics::{describe_counter as counter, describe_gauge as gauge};
    counter!(
        name::TLS_HANDSHAKE_FAILURES_TOTAL,
        "Connections that failed to set up TLS, by port (client, peer, http, or outgoing to a peer) and reason"
    );
    counter!(
        name::TLS_PLAINTEXT_CONNECTIONS_TOTAL,
        "Plaintext connections accepted while tls.mode is allowed or preferred, by port"
    );
    gauge!(
        name::TLS_EXPIRY,
        "When a certificate in use expires, since the Unix epoch: node, ca (the node's issuer) or client_port"
    );
    gauge!(
        name::TLS_RENEWAL,
        "When that certificate should be renewed: 30 days before it expires, or after two thirds of a short lifetime"
    );
    gauge!(name::TLS_RELOAD_FAILING, "1 while the TLS files cannot be used and older ones serve");
}

fn describe_lifecycle() {
    use metrics::{describe_counter as counter, describe_gauge as gauge};
    gauge!(
        name::LEADERS_WITH_QUORUM,
        "Shards that this node leads and of which it hears a majority, the catalog included"
    );
    gauge!(
        name::GROUPS,
        "Shards of the cluster, the catalog included; NaN except on the catalog's leader"
    );
    gauge!(
        name::CLUSTER_HEALTH,
        "0 healthy, 1 degraded, 2 unavailable; NaN or absent except on the catalog's leader"
    );
    gauge!(name::ISOLATED, "1 while this node reaches no quorum of any shard, and is not ready");
    gauge!(name::DUPLICATES, "Other processes that run as this node, on copies of its directory");
    gauge!(name::PEER_UNREACHABLE, "1 while that node has not answered this one for 4 s");
    gauge!(name::SCHEDULER_PAUSED, "1 while the scheduler is paused, as this node knows");
    gauge!(name::ISSUERS_FAILING, "Trusted OIDC issuers whose keys this node cannot fetch");
    gauge!(name::SCRUB_OVERDUE, "Time since the scrub should have completed a round, or 0");
    gauge!(name::MAPS_DAMAGED, "Files of feature maps that are damaged or missing");
    gauge!(name::PURGE_FAILING, "1 if the last purge of this node has failed");
    counter!(
        name::LOG_LINES_DROPPED_TOTAL,
        "Lines for standard error that were dropped because it was not read"
    );
    gauge!(name::CONFIG_RELOAD_FAILING, "1 if the last reload of the configuration has failed");
    gauge!(name::WAITING_TO_JOIN, "1 while the node belongs to no cluster and waits to join one");
}

fn describe_watches() {
    use metrics::{describe_counter as counter, describe_gauge as gauge};
    gauge!(name::WATCHES_OPEN, "Watch streams that this node serves");
    counter!(name::WATCH_EVENTS_TOTAL, "Events sent on watch streams");
    counter!(
        name::WATCHES_ENDED_TOTAL,
        "Watch streams that this node ended, by the error's reason"
    );
    gauge!(name::WATCH_HISTORY_BYTES, "Memory of the recent changes that are kept for watches");
}

fn describe_regions() {
    use metrics::describe_gauge as gauge;
    gauge!(
        name::REGION_SYNC_LAG,
        "Age of the last sync time of a paired region's accounts; set in both regions of the pair"
    );
    gauge!(
        name::ACCOUNT_SYNC_LAG,
        "Age of the last sync time of an account, by number; set in both regions of the pair"
    );
    gauge!(
        name::SHARDS_WITHOUT_COPY,
        "Shards of a paired region that have no copy; set in both regions of the pair"
    );
}
