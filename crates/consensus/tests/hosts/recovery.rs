//! A quorum is lost for good, and the survivors go on.

use std::collections::BTreeSet;
use std::sync::Arc;

#[cfg(debug_assertions)]
use anchorhold_consensus::hooks::Mutant;
use anchorhold_consensus::{MemberChange, TakeoverError, join_with_failovers};
use anchorhold_model::catalog::{CatalogCommand, CatalogOutcome, Failover, RegionChange};
use anchorhold_model::{
    AnchorId, Command, Entry, KeyRange, MergeStep, NodeId, OperationId, ReplicaId, RequestId,
    ShardDescriptor, Stamp, Timestamp, Write, row,
};
use anchorhold_storage::{GroupId, LogEntry, LogPosition, LogStore as _, LogWrite, MemoryState};

use crate::members::change;
use crate::merge::{freeze, neighbours, take};
use crate::split::{load, owner, split, still, write};
use crate::support::{PATIENCE, TestCluster, eventually};

fn node(cluster: &TestCluster, number: usize) -> NodeId {
    cluster.nodes[number].identity.node_id
}

async fn crash(cluster: &mut TestCluster, numbers: &[usize]) {
    for number in numbers {
        cluster.nodes[*number].crash(false).await;
    }
}

/// Recovers at one node, without these.
async fn recover(
    cluster: &TestCluster,
    at: usize,
    lost: &[usize],
    may_empty: &[KeyRange],
) -> Result<Vec<ShardDescriptor>, TakeoverError> {
    let host = cluster.nodes[at].host();
    let lost = lost.iter().map(|number| node(cluster, *number));
    let new = Failover::recovery(2, lost, &host.recovery().logged_catalog());
    host.recovery().run(host.failovers().pop().unwrap_or(new), may_empty.to_vec(), PATIENCE).await
}

fn is_served(cluster: &TestCluster, id: AnchorId) -> bool {
    owner(cluster, id).is_some_and(|replica| replica.anchor(id).unwrap().is_some())
}

/// Waits until a node has applied the creation of these anchors.
async fn applied(cluster: &TestCluster, number: usize, ids: &[AnchorId]) {
    eventually("the survivor has the anchors", || {
        let heard = cluster.nodes[number].heard.anchors.lock();
        let heard: BTreeSet<AnchorId> = heard.keys().map(|(_, id)| *id).collect();
        ids.iter().all(|id| heard.contains(id)).then_some(())
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_survivor_without_its_state_recovers_and_fences_a_node_that_it_never_saw() {
    let mut cluster = TestCluster::start_unfinalized(3, still()).await;
    cluster.create_account("app", Vec::new()).await;
    let kept = load(&cluster, 0, 10).await;
    applied(&cluster, 0, &kept).await;
    crash(&mut cluster, &[0]).await;
    let unseen = cluster.add_node("home", 1).await;
    crash(&mut cluster, &[1, 2, unseen]).await;
    // Without a quorum it cannot apply its log again, so its catalog knows no node.
    cluster.nodes[0].disk.state = Arc::new(MemoryState::new());
    let config = cluster.config.clone();
    cluster.nodes[0].start_elsewhere(Vec::new(), &config).await;
    let host = cluster.nodes[0].host().clone();
    assert_eq!(host.recovery().logged_catalog().nodes.len(), 3);

    let (newcomer, seams) = cluster.newcomer("home");
    let at = [cluster.nodes[0].address.clone()];
    eventually("the others count as silent", || host.is_silent(node(&cluster, 1)).then_some(()))
        .await;
    let refused = join_with_failovers(&at, 99, &newcomer, &seams).await.unwrap_err().to_string();
    assert!(refused.contains("quorum lost") && refused.contains("cluster recover"), "{refused}");

    recover(&cluster, 0, &[1, 2], &[]).await.unwrap();
    assert!(!host.protocol().is_finalized() && kept.iter().all(|id| is_served(&cluster, *id)));
    write(&cluster, 50).await;
    cluster.restart(unseen).await;
    cluster.nodes[unseen].host().ask_for_failovers().await;
    assert!(cluster.nodes[unseen].host().is_fenced());
    let new = cluster.add_node("home", 0).await;
    assert!(node(&cluster, new).cluster_epoch() == 2 && !cluster.nodes[new].host().is_fenced());
}

/// The survivor's log of a merge's target ends with an `Absorb` that it has not applied. Returns the
/// number of shards after the recovery, which must hold every anchor and count each once.
async fn shards_after_a_pending_absorb(has_thawed: bool) -> usize {
    let mut cluster = TestCluster::start_with(3, still()).await;
    let (target, source, _, mut ids) = neighbours(&cluster, "app").await;
    let merge = RequestId(7);
    let absorb = freeze(&cluster, target, source, merge).await;
    if has_thawed {
        take(&cluster, source, &MergeStep::Thaw { merge }).await.unwrap();
        ids.extend(load(&cluster, 200, 20).await);
    }
    applied(&cluster, 0, &ids).await;
    let replica = cluster.nodes[0].host().replica(target).unwrap();
    eventually("the target waits", || replica.state().merging).await;
    let epoch = replica.state().descriptor.epoch;
    drop(replica);
    crash(&mut cluster, &[1, 2, 0]).await;
    let operation = OperationId { request_id: RequestId(0), item: 0 };
    let commands = vec![Command { operation, epoch, write: Write::Merge(absorb) }];
    let entry = row::encode_entry(&Entry { stamp: Stamp { time: Timestamp(0) }, commands });
    let (log, group) = (&cluster.nodes[0].disk.log, GroupId { shard: target.0, incarnation: 1 });
    let last = log.group(group).unwrap().last.unwrap();
    let position = LogPosition { index: last.index + 1, ..last };
    let entries = vec![LogEntry { position, content: [&[1], &entry[..]].concat().into() }];
    let (done, written) = tokio::sync::oneshot::channel();
    log.submit(LogWrite::Append { group, entries }, Box::new(move |it| drop(done.send(it))));
    written.await.unwrap().unwrap();
    cluster.restart(0).await;

    let shards = recover(&cluster, 0, &[1, 2], &[]).await.unwrap();
    assert!(ids.iter().all(|id| is_served(&cluster, *id)));
    let replicas = cluster.nodes[0].host().replicas();
    assert_eq!(replicas.iter().map(|one| one.state().anchors).sum::<u64>(), ids.len() as u64);
    shards.len()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_absorb_is_cut_off_if_its_source_has_thawed() {
    assert_eq!(shards_after_a_pending_absorb(true).await, 2);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_absorb_is_applied_if_its_source_is_still_frozen() {
    assert_eq!(shards_after_a_pending_absorb(false).await, 1);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_lagging_parent_does_not_take_the_keys_of_a_child_that_serves() {
    let mut cluster = TestCluster::start(5).await;
    let parent = cluster.create_account("app", Vec::new()).await[0];
    let ids = load(&cluster, 0, 30).await;
    applied(&cluster, 0, &ids).await;
    crash(&mut cluster, &[0]).await;
    let child = split(&cluster, parent, 1).await;
    for number in [3, 4] {
        let replica_id = ReplicaId::new(1, 16 + number as u64);
        let add = MemberChange::AddLearner { node: node(&cluster, number), replica_id };
        change(&cluster, child, &add).await;
    }
    change(&cluster, child, &MemberChange::TransferLeader { node: node(&cluster, 1) }).await;
    let [add, remove] = [[3, 4], [0, 2]].map(|some| some.map(|it| node(&cluster, it)).to_vec());
    change(&cluster, child, &MemberChange::ChangeVoters { add, remove: remove.clone() }).await;
    eventually("both survivors know that they vote", || {
        let mut replicas = [3, 4].into_iter().map(|it| cluster.nodes[it].host().replica(child));
        let is_moved =
            |shard: &ShardDescriptor| shard.voters().all(|it| !remove.contains(&it.node_id));
        replicas.all(|one| one.is_some_and(|one| is_moved(&one.state().descriptor))).then_some(())
    })
    .await;
    crash(&mut cluster, &[1, 2]).await;
    cluster.restart(0).await;

    let refused = recover(&cluster, 3, &[1, 2], &[]).await;
    assert_eq!(refused, Err(TakeoverError::Missing { ranges: 1 }));
    assert!([0, 3, 4].iter().all(|number| cluster.nodes[*number].host().failovers().len() == 1));
    let shards = recover(&cluster, 3, &[1, 2], &[KeyRange::FULL]).await.unwrap();
    let [empty, kept] = &shards[..] else { panic!("{shards:?}") };
    assert_eq!((kept.shard_id, kept.epoch.incarnation), (child, 1));
    assert!(ids.iter().all(|id| is_served(&cluster, *id) == kept.range.contains_id(*id)));
    eventually("the empty shard replaces the stale parent", || {
        let host = cluster.nodes[0].host();
        host.replica(empty.shard_id).filter(|_| host.replica(parent).is_none())
    })
    .await;
}

/// Three nodes at home, and a pinned account whose only replica is on a fourth, which is lost.
async fn lose_a_pinned_region() -> TestCluster {
    let mut cluster = TestCluster::start_in(&["home", "home", "home", "island"]).await;
    let propose = |command| cluster.nodes[0].host().propose_catalog(command, PATIENCE);
    let pin = CatalogCommand::SetRegion { region: "island".to_owned(), change: RegionChange::Pin };
    let Ok(CatalogOutcome::RegionSet { class }) = propose(pin).await else { panic!("not pinned") };
    let create = CatalogCommand::CreateAccount {
        request_id: RequestId(1),
        name: "secret".to_owned(),
        class,
        number: None,
        keys: Vec::new(),
        cuts: Vec::new(),
        placements: vec![vec![node(&cluster, 3)]],
    };
    assert!(matches!(propose(create).await, Ok(CatalogOutcome::AccountCreated { .. })));
    crash(&mut cluster, &[3]).await;
    cluster
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn missing_keys_of_a_pinned_region_wait_for_a_node_there() {
    let mut cluster = lose_a_pinned_region().await;
    let refused = recover(&cluster, 0, &[3], &[KeyRange::FULL]).await.unwrap_err();
    assert!(refused.to_string().contains("island has no node"), "{refused}");
    let new = cluster.add_node("island", 0).await;
    let id = node(&cluster, new);
    let host = cluster.nodes[0].host();
    eventually("it is known", || host.catalog().borrow().nodes.get(&id).map(drop)).await;
    let shards = recover(&cluster, 0, &[3], &[KeyRange::FULL]).await.unwrap();
    assert_eq!(shards[0].replicas.iter().map(|one| one.node_id).collect::<Vec<_>>(), [id]);
}

#[cfg(debug_assertions)]
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn forcing_before_the_fence_is_noticed_by_a_lost_node_that_returns_halfway() {
    for mutants in [&[][..], &[Mutant::ForceBeforeFence]] {
        let mut cluster = lose_a_pinned_region().await;
        cluster.nodes.iter().for_each(|node| node.disk.hooks.set_mutants(mutants));
        assert_eq!(
            recover(&cluster, 0, &[3], &[]).await,
            Err(TakeoverError::Missing { ranges: 1 })
        );
        cluster.restart(3).await;
        cluster.nodes[3].host().ask_for_failovers().await;
        assert_eq!(cluster.nodes[3].host().is_fenced(), mutants.is_empty());
    }
}
