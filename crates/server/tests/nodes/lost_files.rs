//! A voter loses files while a second one lags and the third is down. No acknowledged write is lost.

use std::fs;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use anchorhold_consensus::MemberChange;
use anchorhold_model::ShardId;
use anchorhold_proto::v1;
use anchorhold_server::core::Core;
use anchorhold_testing::wait::LIVENESS_MAX;
use futures::future::join_all;

use crate::cluster::{Cluster, eventually};
use crate::healing::{impatient, read_all, write};

const SOUND: usize = 0;
const LAGGING: usize = 1;
const LOSING: usize = 2;
/// Longer than a voter without a leader waits before it asks for a missing replica, and an election after that.
const WITHOUT_SOUND_VOTER: Duration = Duration::from_secs(5);

/// What a stopped node loses.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Loss {
    pub(crate) log: bool,
    pub(crate) state: bool,
    pub(crate) snapshots: bool,
    pub(crate) records: bool,
    /// Whether the catalog's snapshot and record stay.
    pub(crate) spares_catalog: bool,
}

impl Loss {
    pub(crate) const ALL: Self =
        Self { log: true, state: true, snapshots: true, records: true, spares_catalog: false };

    pub(crate) fn inflict(self, dir: &Path) {
        for (folder, is_lost) in [("log", self.log), ("state", self.state)] {
            if is_lost {
                fs::remove_dir_all(dir.join(folder)).unwrap();
            }
        }
        for entry in fs::read_dir(dir.join("snapshots")).unwrap().map(Result::unwrap) {
            let name = entry.file_name().into_string().unwrap();
            let is_lost = if name.ends_with(".card") { self.records } else { self.snapshots };
            if is_lost && !(self.spares_catalog && name.starts_with("0000000000000000-")) {
                fs::remove_file(entry.path()).unwrap();
            }
        }
    }
}

fn core(cluster: &Cluster, node: usize) -> Arc<Core> {
    Arc::clone(cluster.nodes[node].as_ref().unwrap().core())
}

/// Waits until a node has an unfenced voter with data for each of the four shards, and for the catalog.
async fn wait_for_voters(cluster: &Cluster, node: usize) {
    let core = core(cluster, node);
    eventually("the node votes in all shards", || async {
        let report = core.report();
        let voters = report.replicas.values().filter(|it| it.votes && it.problem.is_none());
        (voters.filter(|it| it.applied_index.is_some()).count() == 5).then_some(())
    })
    .await;
}

/// Takes the losing node's replica out of a shard. The scheduler adds another by the steps of a move.
async fn rebuild(cluster: &Cluster, shard: ShardId) {
    let losing = core(cluster, LOSING);
    let (node, before) = (losing.place.node, losing.host.replica(shard).unwrap().replica_id());
    eventually("the shard has another replica on the node", || async {
        if losing.host.replica(shard).is_some_and(|it| it.replica_id() != before) {
            return Some(());
        }
        let mut hosts = (0..3).map(|at| core(cluster, at).host.clone());
        let host = hosts.find(|host| host.replica(shard).is_some_and(|it| it.is_leader()))?;
        let descriptor = host.replica(shard)?.state().descriptor.clone();
        descriptor.replica(before)?;
        let change = if host.identity().node_id == node {
            MemberChange::TransferLeader { node: core(cluster, SOUND).place.node }
        } else if descriptor.voters().any(|it| it.replica_id == before) {
            MemberChange::ChangeVoters { add: Vec::new(), remove: vec![node] }
        } else {
            MemberChange::RemoveLearner { node }
        };
        drop(host.change_members(shard, descriptor.epoch, &change).await);
        None
    })
    .await;
}

/// Returns whether the node has refused to start. It had replicas from a bootstrap, a move and a split.
async fn check(loss: Loss) -> bool {
    let mut cluster = Cluster::start_with(3, |config| {
        impatient(config);
        config.placement.absent_ms = 1_000;
    })
    .await;
    let key = cluster.account("one", 3).await;
    let mut ids = write(&cluster, &key, 30, 1).await;
    cluster.wait_healthy().await;
    let first = core(&cluster, SOUND);
    let shards = Vec::from_iter(first.catalog().shards.keys().copied());
    rebuild(&cluster, shards[0]).await;
    eventually("the shard is split", || async {
        first.split_shard(shards[1], Some(1), None, &first.deadline(LIVENESS_MAX)).await.ok()
    })
    .await;
    drop(first);
    for node in 0..3 {
        wait_for_voters(&cluster, node).await;
    }

    cluster.stop(LAGGING).await;
    ids.extend(write(&cluster, &key, 30, 100).await);
    cluster.stop(SOUND).await;
    cluster.stop(LOSING).await;
    loss.inflict(cluster.dir(LOSING));
    let refusal = cluster.try_restart(LOSING, |_| {}).await.err();
    cluster.restart(LAGGING).await;
    if refusal.is_none() {
        tokio::time::sleep(WITHOUT_SOUND_VOTER).await;
    }
    cluster.restart(SOUND).await;
    let mut healed = LOSING;
    if let Some(refusal) = &refusal {
        let cause = std::error::Error::source(refusal).unwrap().to_string();
        assert!(refusal.is_files_lost() && cause.contains("empty directory"), "{loss:?}: {cause}");
        assert!(cluster.try_restart(LOSING, |_| {}).await.is_err(), "{loss:?}: it stays refused");
        cluster.add(LOSING).await;
        healed = 3;
    }
    eventually(&format!("all anchors are there after {loss:?}"), || async {
        for id in &ids {
            let request = v1::GetAnchorRequest { id: id.clone(), read: None };
            let read = cluster.anchors(SOUND, &key).get_anchor(request).await;
            let code = read.as_ref().err().map(tonic::Status::code);
            assert_ne!(code, Some(tonic::Code::NotFound), "{loss:?} has lost {id}");
            read.ok()?;
        }
        Some(())
    })
    .await;
    wait_for_voters(&cluster, healed).await;
    read_all(&cluster, healed, &key, &ids).await;
    cluster.stop_all().await;
    refusal.is_some()
}

#[tokio::test(flavor = "multi_thread")]
async fn a_replica_of_which_only_the_record_is_left_is_not_created_again() {
    assert!(!check(Loss { records: false, spares_catalog: true, ..Loss::ALL }).await);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_whose_folders_were_emptied_refuses_to_start() {
    assert!(check(Loss::ALL).await);
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow: rebuilds all replicas of a node"]
async fn a_replica_that_has_left_no_trace_is_not_created_again() {
    assert!(!check(Loss { spares_catalog: true, ..Loss::ALL }).await);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_that_loses_its_records_one_start_after_its_log_refuses_to_start() {
    let mut cluster = Cluster::start(3).await;
    cluster.stop_all().await;
    Loss { log: true, ..Loss::default() }.inflict(cluster.dir(LOSING));
    cluster.restart(LOSING).await;
    cluster.stop(LOSING).await;
    Loss { log: false, ..Loss::ALL }.inflict(cluster.dir(LOSING));
    assert!(cluster.try_restart(LOSING, |_| {}).await.unwrap_err().is_files_lost());
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "long: starts a cluster for each of 27 losses"]
async fn no_subset_of_a_nodes_files_takes_an_acknowledged_write_with_it() {
    let losses = (1..32).map(|bits: u8| {
        let [log, state, snapshots, records, spares_catalog] =
            [0, 1, 2, 3, 4].map(|at| bits >> at & 1 == 1);
        Loss { log, state, snapshots, records, spares_catalog }
    });
    let losses = losses.filter(|it| !it.spares_catalog || it.snapshots || it.records);
    join_all(losses.map(|loss| async move {
        let must_refuse = loss.log && loss.records && !loss.spares_catalog;
        assert_eq!(check(loss).await, must_refuse, "{loss:?}");
    }))
    .await;
}
