//! Builds the status report of this node and its replicas, and releases the node's ballast.
//!
//! Not here: the report's types (`report`), collecting the reports of all nodes (`scheduler`).

use std::sync::Arc;
use std::sync::atomic::Ordering;

use anchorhold_consensus::{
    BrokenReplica, Duplicates, FORMAT_10, FullDisk, MapRepair, MapRetention, Replica, Role,
};
use anchorhold_model::ShardId;
use anchorhold_model::ShardState;

use super::Core;
use crate::report::finding::{Code, Finding, Subject, notice, on_shards, problem};
use crate::report::{
    NodeReport, ReplicaReport, ReportDifference, ReportExtension, ReportMark, Sentences,
};

const RELOAD_FAILING: &str = "its configuration cannot be reloaded, so the last good one stays in \
                              use; its log and `anchorhold config check` say why";
const LACKS_INODES: &str = "its disk has free space, but too few inodes for new data (see `df -i`): \
                            remove other files from it, or add inodes";

impl Core {
    /// How this node and its replicas are.
    pub fn report(&self) -> NodeReport {
        self.load.retain(|shard| self.host.replica(shard).is_some());
        let catalog = self.host.catalog_replica();
        let replicas = std::iter::once(catalog).chain(self.host.replicas());
        let broken = self.host.broken_replicas().into_iter();
        let broken = broken.map(|one| (one.descriptor.shard_id, Arc::new(report_broken(one))));
        let fitness = self.host.fitness_report();
        let log = self.log.stats();
        let maps = super::damaged_maps::describe(&MapRepair(&self.host).damaged());
        let kept_bytes = MapRetention(&self.host).kept().bytes();
        let freeable = FullDisk(&self.host).freeable_bytes();
        let report = NodeReport {
            node: self.place.node,
            started: self.started,
            disk_bytes: self.disk.used_bytes().saturating_sub(kept_bytes),
            disk_bytes_free: self.disk.free_bytes().saturating_add(kept_bytes),
            ballast_bytes: self.disk.ballast_bytes(),
            disk: fitness.disk.number(),
            troubles: fitness.troubles,
            clock_offset_ms: fitness.clock_offset_ms,
            damage: [self.damage.lock().clone(), self.missing_files.lock().clone(), maps].concat(),
            sentences: Sentences::default(),
            findings: findings(self),
            seen: self.seen.lock().clone(),
            fsyncs: log.fsyncs,
            fsync_micros: log.fsync_micros,
            fsync_p99_micros: log.fsync_p99_micros,
            replicas: replicas
                .map(|replica| {
                    let load = self.load.rate(&*self.clock, replica.shard_id());
                    let mut report = report_replica(self, &replica, load);
                    report.extension.freeable_bytes = freeable.get(&report.shard).copied();
                    (report.shard, Arc::new(report))
                })
                .chain(broken)
                .collect(),
        };
        self.stalled_members.lock().sample(&report, self.clock.monotonic());
        report
    }

    /// The shards that this node leads and that refuse new data until their logs are shorter.
    pub(crate) fn paused_shards(&self) -> Vec<ShardId> {
        let replicas = self.host.replicas().into_iter();
        let paused = replicas.filter(|replica| replica.is_log_full() && replica.is_leader());
        paused.map(|replica| replica.shard_id()).collect()
    }

    fn pause_problem(&self) -> Option<Finding> {
        let paused = self.paused_shards();
        (!paused.is_empty()).then(|| {
            let message = format!(
                "writes are paused in {} until a snapshot shortens the Raft log; if this lasts, \
                 check the disk's speed and free space",
                super::quorum::name_shards(&paused)
            );
            problem(Code::WritesPaused, on_shards(&paused), message)
        })
    }

    /// A new cluster is not healthy before the nodes that `join` names are there, up to three of them.
    fn join_problem(&self) -> Option<String> {
        let (named, joined) =
            (self.join_addresses.load(Ordering::Relaxed), self.catalog().nodes.len());
        (joined < named.min(3)).then(|| format!("`join` names {named} nodes, and the cluster has had only {joined}: start the others"))
    }

    /// The same, as far as it is not known.
    pub(crate) fn report_since(&self, known: Option<ReportMark>) -> ReportDifference {
        // Made while the ledger is held: reports are noted in the order in which they were made.
        let mut ledger = self.ledger.lock();
        ledger.difference(self.report(), known)
    }

    /// Gives this node's ballast up. Says how many bytes that were.
    ///
    /// # Errors
    /// The disk's words.
    pub fn release_ballast(&self) -> Result<u64, String> {
        let mut released = Ok(0);
        self.offload.in_place(&mut || {
            released = self.disk.release_ballast().map_err(|error| error.to_string());
            self.disk.tell(&self.host);
        });
        released
    }
}

/// What only this node can know. The survey adds the node to each subject and message.
fn findings(core: &Core) -> Vec<Finding> {
    // The previous release, which may pass a finding on, does not know this code.
    let has_code = core.host.protocol().has_format(FORMAT_10);
    let duplicated = if has_code { Code::NodeDuplicated } else { Code::Other };
    let problems = [
        (Code::WrongCluster, core.host.misplaced()),
        (duplicated, Duplicates(&core.host).problem()),
        (Code::DiskLacksInodes, core.disk.lacks_inodes().then(|| LACKS_INODES.to_owned())),
        (Code::PurgeFailing, core.purge_problem.lock().clone()),
        (Code::NodesMissing, core.join_problem()),
    ];
    let mut found = core.tls_report.lock().clone();
    for (code, message) in problems {
        found.extend(message.map(|message| problem(code, Subject::default(), message)));
    }
    if core.is_reload_failing.load(Ordering::Relaxed) {
        found.push(notice(Code::ReloadFailing, Subject::default(), RELOAD_FAILING.to_owned()));
    }
    found.extend(super::time_ahead::of_shards(core));
    found.extend(super::time_ahead::of_catalog(core));
    found.extend(core.pause_problem());
    found.extend(core.key_sets.failures());
    found
}

fn report_replica(core: &Core, replica: &Replica, load: u64) -> ReplicaReport {
    let status = replica.status();
    let state = replica.state();
    ReplicaReport {
        shard: status.shard_id,
        replica: status.replica_id,
        leads: status.role == Role::Leader,
        votes: matches!(status.role, Role::Leader | Role::Follower | Role::Candidate),
        stopped: status.role == Role::Stopped || status.is_lost,
        lost: status.is_lost,
        is_joint: status.is_joint,
        load,
        problem: status.fence.map(|fence| fence.to_string()),
        leader: status.leader.map(|leader| leader.node_id),
        term: status.term,
        last_index: status.last_index,
        applied_index: status.applied_index,
        matched: status.matched,
        revision: state.revision,
        anchors: state.anchors,
        // The disk has lost the space of the maps that have arrived so far.
        bytes: state.bytes + replica.incoming_map_bytes(),
        descriptor: state.descriptor.clone(),
        extension: report_extension(core, replica, &state),
    }
}

fn report_extension(core: &Core, replica: &Replica, state: &ShardState) -> ReportExtension {
    let map_bytes = match state.anchors {
        0 => Some(replica.incoming_map_bytes()),
        _ => core.indexes.shard(replica.shard_id()).and_then(|it| it.map_bytes(state.revision)),
    };
    let age_ms_max = u128::from(core.placement.operator_ms_max);
    let has_recent_chunk = replica.last_chunk_age().is_some_and(|age| age.as_millis() < age_ms_max);
    ReportExtension { map_bytes, has_recent_chunk, freeable_bytes: None }
}

fn report_broken(broken: BrokenReplica) -> ReplicaReport {
    ReplicaReport {
        shard: broken.descriptor.shard_id,
        replica: broken.replica_id,
        leads: false,
        votes: false,
        stopped: true,
        lost: true,
        is_joint: false,
        load: 0,
        problem: Some(broken.reason),
        leader: None,
        term: 0,
        last_index: None,
        applied_index: None,
        matched: Vec::new(),
        revision: 0,
        anchors: 0,
        bytes: 0,
        descriptor: broken.descriptor,
        extension: ReportExtension::default(),
    }
}
