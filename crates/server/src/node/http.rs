//! The HTTP port: metrics, and whether the process lives and is ready.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use anchorhold_consensus::MapRepair;
use anchorhold_consensus::{Duplicates, ElectionCause, NodeLiveness, Replica, Trouble};
use anchorhold_model::{NodeId, ShardDescriptor};
use axum::Router;
use axum::extract::State;
use axum::http::{StatusCode, header};
use axum::response::{IntoResponse, Response};
use axum::routing::get;
use metrics::{counter, gauge};
use tokio::sync::watch;

use super::waiting::WaitCause;
use crate::core::quorum::QuorumLoss;
use crate::core::{Core, catalog_lag, isolation};
use crate::telemetry::{self, name};

/// How far the node has come. The port answers in every phase, so that no probe ends a long start.
#[derive(Clone)]
pub(super) enum Phase {
    /// It reads its log and its state, and loads snapshots.
    Opening,
    /// It belongs to no cluster yet.
    WaitingToJoin(WaitCause),
    Serving(Arc<Core>),
}

/// The port's routes.
pub(super) fn router(phase: watch::Receiver<Phase>) -> Router {
    Router::new()
        .route("/metrics", get(render))
        .route("/livez", get(|| async { "ok\n" }))
        .route("/readyz", get(ready))
        .with_state(phase)
}

async fn ready(State(phase): State<watch::Receiver<Phase>>) -> Response {
    let phase = phase.borrow().clone();
    let unready = match phase {
        Phase::Opening => Some("this node is reading its data directory".to_owned()),
        Phase::WaitingToJoin(cause) => Some(cause.message().to_owned()),
        Phase::Serving(core) => core.unready(),
    };
    match unready {
        None => (StatusCode::OK, "ready\n".to_owned()).into_response(),
        Some(reason) => (StatusCode::SERVICE_UNAVAILABLE, format!("{reason}\n")).into_response(),
    }
}

async fn render(State(phase): State<watch::Receiver<Phase>>) -> Response {
    let phase = phase.borrow().clone();
    gauge!(name::WAITING_TO_JOIN).set(u8::from(matches!(phase, Phase::WaitingToJoin(_))));
    let Phase::Serving(core) = phase else { return page("") };
    let lags = crate::scheduler::last_sync::gauges::publish(&core);
    let ((), usage) = tokio::join!(lags, crate::scheduler::usage::metrics(&core));
    crate::scheduler::quorum_watch::publish(&core);
    core.measure();
    gauge!(name::CONFIG_RELOAD_FAILING)
        .set(u8::from(core.is_reload_failing.load(Ordering::Relaxed)));
    gauge!(name::DUPLICATES).set(Duplicates(&core.host).addresses().len() as f64);
    gauge!(name::MAPS_DAMAGED).set(MapRepair(&core.host).damaged().len() as f64);
    gauge!(name::PURGE_FAILING).set(u8::from(core.purge_problem.lock().is_some()));
    gauge!(name::SCHEDULER_PAUSED).set(u8::from(core.catalog().scheduler.is_paused));
    let failing = core.key_sets.failures().len();
    gauge!(name::ISSUERS_FAILING).set(u32::try_from(failing).unwrap_or(u32::MAX));
    // Prometheus sees a counter's first increase only if it has scraped the 0 before it.
    counter!(name::AUDIT_EVENTS_TOTAL, "result" => "lost").increment(0);
    for result in ["found", "not_found"] {
        counter!(name::LOCALIZATIONS_TOTAL, "result" => result).increment(0);
    }
    page(&usage)
}

/// The recorded metrics and those of the process, followed by `more`.
fn page(more: &str) -> Response {
    let Some(handle) = telemetry::metrics() else {
        return (StatusCode::NOT_FOUND, "no metrics in this process\n").into_response();
    };
    super::process_metrics::publish();
    gauge!(name::BUILD_INFO, "version" => crate::VERSION).set(1.0);
    counter!(name::LOG_LINES_DROPPED_TOTAL).absolute(telemetry::log_queue::dropped_lines());
    handle.run_upkeep();
    let kind = [(header::CONTENT_TYPE, "text/plain; version=0.0.4; charset=utf-8")];
    (kind, telemetry::render(handle) + more).into_response()
}

/// The troubles as labels.
const TROUBLES: [(Trouble, &str); 7] = [
    (Trouble::DiskAlmostFull, "disk_almost_full"),
    (Trouble::DiskFull, "disk_full"),
    (Trouble::DiskStalled, "disk_stalled"),
    (Trouble::ClockOff, "clock_off"),
    (Trouble::LinkSlow, "link_slow"),
    (Trouble::CpuStarved, "cpu_starved"),
    (Trouble::Stuck, "stuck"),
];

impl Core {
    /// Why the node should get no traffic yet; `None` if it should. Once ready it stays so until it
    /// stops, is cut off, or turns out to be in the wrong cluster, or in none: that a shard has no leader or gets a
    /// new index says nothing of the node, and all that hold the shard would be turned away at once.
    pub fn unready(&self) -> Option<String> {
        if let Some(failover) = self.host.fenced_by() {
            return Some(super::fencing::explain(&failover));
        }
        if self.host.has_left() {
            return Some("this node has left the cluster".to_owned());
        }
        if let Some(problem) = self.host.misplaced() {
            return Some(problem);
        }
        if isolation::is_isolated(self) {
            return Some("this node reaches no quorum of any shard".to_owned());
        }
        if catalog_lag::is_stale(self) {
            return Some(catalog_lag::STALE.to_owned());
        }
        if self.was_ready.load(Ordering::Relaxed) {
            return None;
        }
        let reason = self.still_starting();
        if reason.is_none() {
            self.was_ready.store(true, Ordering::Relaxed);
        }
        reason
    }

    fn still_starting(&self) -> Option<String> {
        let replicas = self.host.replicas();
        let replays = replicas.iter().map(|replica| replica.replay());
        let (applied, entries) =
            replays.fold((0, 0), |sums, it| (sums.0 + it.applied, sums.1 + it.entries));
        // Nothing is applied to a full state, and the node is needed to make room.
        if applied < entries && !self.state.is_full() {
            return Some(format!("replaying the log: {applied} of {entries} entries are applied"));
        }
        if self.catalog().cluster.is_none() {
            return Some("the catalog has not reached this node".to_owned());
        }
        if !self.is_catalog_confirmed() {
            return Some("the catalog here may be behind".to_owned());
        }
        // A leader beyond a cut link never reaches its replica here, and calls are relayed to it.
        let may_be_led_unheard = |shard: &ShardDescriptor| {
            shard.voters().any(|voter| self.host.is_silent(voter.node_id))
                && QuorumLoss::of_shard(&self.host, shard).shards.is_empty()
        };
        let leaderless = replicas.iter().filter(|it| it.leader().is_none() && !self.is_stray(it));
        let leaderless =
            leaderless.filter(|it| !may_be_led_unheard(&it.state().descriptor)).count();
        if 0 < leaderless {
            let shards = anchorhold_placement::words::count(leaderless as u64, "shard");
            return Some(format!("no leader is known for {shards} on this node"));
        }
        if let shards @ 1.. = self.replicas_to_take_over() {
            let shards = anchorhold_placement::words::count(shards as u64, "shard");
            return Some(format!(
                "this node replaces another, whose vote in {shards} has yet to move"
            ));
        }
        (!self.indexes.ready()).then(|| "position indexes are being built".to_owned())
    }

    /// Whether a replica is empty and its shard does not name it, as after a cancelled move. No leader
    /// ever reaches it, and it stays until the shard's members change.
    fn is_stray(&self, replica: &Replica) -> bool {
        let is_unnamed = |shard: &ShardDescriptor| shard.replica(replica.replica_id()).is_none();
        !replica.has_begun()
            && self.catalog().shards.get(&replica.shard_id()).is_some_and(is_unnamed)
    }

    /// In how many shards an earlier node with this one's address still votes. A ready replacement lets
    /// an orchestrator stop the next node. What waiting cannot repair is left out: a shard without a
    /// quorum, and everything while the scheduler is paused.
    fn replicas_to_take_over(&self) -> usize {
        let (catalog, address) = (self.catalog(), &self.host.registration().peer_address);
        let is_replaced = |node: NodeId| {
            let record = catalog.nodes.get(&node);
            node < self.place.node && record.is_some_and(|it| it.peer_address == *address)
        };
        if catalog.scheduler.is_paused {
            return 0;
        }
        let shards = catalog.shards.values().filter(|shard| {
            let (replaced, others): (Vec<NodeId>, Vec<NodeId>) =
                shard.voters().map(|voter| voter.node_id).partition(|node| is_replaced(*node));
            let heard = others.iter().filter(|node| !self.host.is_silent(**node)).count();
            !replaced.is_empty() && replaced.len() + others.len() < 2 * heard
        });
        shards.count() + usize::from(self.host.catalog_voters().into_iter().any(is_replaced))
    }

    /// Sets the gauges that are sums over this node.
    #[expect(clippy::cast_precision_loss, reason = "gauges are floats")]
    fn measure(&self) {
        let report = self.report();
        let leads = report.replicas.values().filter(|replica| replica.leads);
        let lags = leads.clone().flat_map(|leader| {
            let last = leader.last_index.unwrap_or(0);
            leader.matched.iter().map(move |(_, matched)| last.saturating_sub(matched.unwrap_or(0)))
        });
        let lag = lags.max().unwrap_or(0);
        let is_stray = |shard| self.host.replica(shard).is_some_and(|it| self.is_stray(&it));
        let leaderless =
            report.replicas.values().filter(|it| it.leader.is_none() && !is_stray(it.shard));
        let log = self.log.stats();
        let anchors: u64 = report.replicas.values().map(|replica| replica.anchors).sum();
        gauge!(name::RPC_OPEN)
            .set((self.limiters.admin_calls.held() + self.admission.open_calls()) as f64);
        gauge!(name::ADMISSION_LIMIT).set(self.admission.limit() as f64);
        gauge!(name::REPLICAS).set(report.replicas.len() as f64);
        let fenced = report.replicas.values().filter(|replica| replica.problem.is_some());
        gauge!(name::FENCED).set(fenced.count() as f64);
        let quiesced = self.host.replicas().into_iter().filter(|replica| replica.is_quiesced());
        gauge!(name::QUIESCED).set(quiesced.count() as f64);
        gauge!(name::SHARDS_PAUSED).set(self.paused_shards().len() as f64);
        gauge!(name::LEADERS).set(leads.count() as f64);
        gauge!(name::LEADERLESS).set(leaderless.count() as f64);
        for cause in ElectionCause::ALL {
            let started = NodeLiveness(&self.host).elections(cause);
            counter!(name::ELECTIONS_TOTAL, "cause" => cause.label()).absolute(started);
        }
        gauge!(name::LAG_MAX).set(lag as f64);
        gauge!(name::ANCHORS).set(anchors as f64);
        gauge!(name::INDEX_POINTS).set(self.indexes.points() as f64);
        gauge!(name::STATE_BYTES).set(self.state.stats().disk_bytes as f64);
        gauge!(name::LOG_BYTES).set(log.disk_bytes as f64);
        gauge!(name::DISK_FREE_BYTES).set(report.disk_bytes_free as f64);
        gauge!(name::DISK_USED_BYTES).set(report.disk_bytes as f64);
        gauge!(name::DISK_BALLAST_BYTES).set(report.ballast_bytes as f64);
        gauge!(name::DISK_STATE).set(f64::from(report.disk));
        for (trouble, label) in TROUBLES {
            let is_present = report.troubles.contains(&trouble);
            gauge!(name::UNFIT, "trouble" => label).set(f64::from(u8::from(is_present)));
        }
        gauge!(name::OPERATORS).set(self.catalog().operators.len() as f64);
        gauge!(name::CLOCK_OFFSET).set(report.clock_offset_ms.unwrap_or(0) as f64);
        gauge!(name::CLUSTER_PROTOCOL_VERSION).set(self.host.cluster_protocol().unwrap_or(0));
        counter!(name::LOG_ENTRIES_TOTAL).absolute(log.entries);
        counter!(name::LOG_FSYNCS_TOTAL).absolute(log.fsyncs);
        counter!(name::LOG_FSYNC_MICROSECONDS_TOTAL).absolute(log.fsync_micros);
        gauge!(name::LOG_FSYNC_P99).set(log.fsync_p99_micros.unwrap_or(0) as f64);
        gauge!(name::LOG_FSYNC_SECONDS_TOTAL).set(log.fsync_micros as f64 / 1e6);
        gauge!(name::LOG_FSYNC_P99_SECONDS).set(log.fsync_p99_micros.unwrap_or(0) as f64 / 1e6);
        gauge!(name::CLOCK_OFFSET_SECONDS).set(report.clock_offset_ms.unwrap_or(0) as f64 / 1e3);
        counter!(name::LOG_WRITTEN_BYTES_TOTAL).absolute(log.bytes_written);
    }
}
