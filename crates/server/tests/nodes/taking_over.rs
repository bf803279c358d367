//! The node that leads the catalog ends after each step of a move; the next one goes on from there.
//! Or somebody cancels the move; the next one clears up.

use std::collections::BTreeSet;
use std::sync::Arc;

use anchorhold_consensus::MemberChange;
use anchorhold_model::catalog::{CatalogCommand, Operator, Reason, Step};
use anchorhold_model::{NodeId, ShardId, Timestamp};
use anchorhold_proto::admin_v1::{
    CancelOperatorRequest, ListOperatorsRequest, MoveShardRequest, Scheduler,
    UpdateSchedulerRequest,
};
use anchorhold_server::NodeConfig;
use anchorhold_server::core::Core;

use crate::cluster::{Cluster, eventually};
use crate::healing::{read_all, write};
use crate::splitting::{core, quick, start};

/// Nobody is given up for being started again.
pub(crate) fn patient(config: &mut NodeConfig) {
    quick(config);
    config.placement.suspect_ms = 60_000;
    config.placement.down_ms = 60_000;
    config.placement.zone_down_ms = 60_000;
}

/// Who has replicas of the shard, all of which vote, and who leads it.
async fn members(core: &Arc<Core>, shard: ShardId) -> Option<(Vec<NodeId>, NodeId)> {
    let survey = core.poll().await;
    let shards = survey.shards();
    let found = shards.iter().find(|one| one.descriptor.shard_id == shard)?;
    let is_settled = found.descriptor.voters().count() == found.descriptor.replicas.len();
    let nodes = found.descriptor.replicas.iter().map(|replica| replica.node_id).collect();
    Some((nodes, found.leader.filter(|_| is_settled)?.0))
}

/// Whether these nodes have replicas of the shard and no others do, and all of them vote.
async fn is_on(core: &Arc<Core>, shard: ShardId, expected: &BTreeSet<NodeId>) -> Option<()> {
    let (nodes, _) = members(core, shard).await?;
    (nodes.into_iter().collect::<BTreeSet<_>>() == *expected).then_some(())
}

/// While it is paused nothing is done but what is asked for.
pub(crate) async fn set_paused(cluster: &Cluster, paused: bool) {
    let scheduler = Some(Scheduler { paused, ..Scheduler::default() });
    cluster.placement(0).update_scheduler(UpdateSchedulerRequest { scheduler }).await.unwrap();
}

/// Moves the leader's replica from one node to another. Before the step at `halt` the operator waits
/// for a replica that is not there: on `guest`.
fn move_of(core: &Core, shard: ShardId, nodes: [NodeId; 4], halt: usize) -> CatalogCommand {
    let [from, to, heir, guest] = nodes;
    let mut steps = vec![
        // Taken at once: an operator that has not begun is dropped if the members change.
        Step::WaitCaughtUp(heir),
        Step::AddLearner(to),
        Step::WaitCaughtUp(to),
        Step::TransferLeader(heir),
        Step::ChangeVoters { add: vec![to], remove: vec![from] },
        Step::RemoveReplica(from),
    ];
    steps.insert(halt, Step::WaitCaughtUp(guest));
    let operator = Operator {
        shard_id: shard,
        epoch: core.host.replica(shard).unwrap().state().descriptor.epoch,
        steps,
        reason: Reason::ReplicaBalance(from),
        live_voters: 3,
    };
    CatalogCommand::StartOperators { operators: vec![operator], deadline: Timestamp(u64::MAX) }
}

/// Where the node that leads the catalog is.
async fn catalog_leader(cluster: &Cluster) -> usize {
    eventually("somebody leads the catalog", || async {
        let leads = |node: &crate::cluster::Running| node.core().host.catalog_replica().is_leader();
        cluster.nodes.iter().position(|node| node.as_ref().is_some_and(leads))
    })
    .await
}

/// Changes the members beside the operator.
async fn change(cluster: &Cluster, shard: ShardId, change: MemberChange) {
    eventually(&format!("{change:?}"), || async {
        for node in cluster.nodes.iter().flatten() {
            let host = &node.core().host;
            let Some(replica) = host.replica(shard).filter(|replica| replica.is_leader()) else {
                continue;
            };
            let epoch = replica.state().descriptor.epoch;
            if host.change_members(shard, epoch, &change).await.is_ok() {
                return Some(());
            }
        }
        None
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "long: stops the catalog's leader at every step"]
async fn a_move_goes_on_from_every_step_at_which_the_catalog_loses_its_leader() {
    let mut cluster = Cluster::start_with(5, patient).await;
    let key = cluster.account("one", 1).await;
    let ids = write(&cluster, &key, 20, 1).await;
    set_paused(&cluster, true).await;
    for halt in 1..=6 {
        move_with_a_halt(&mut cluster, halt).await;
    }
    read_all(&cluster, 0, &key, &ids).await;
    cluster.stop_all().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_move_that_is_canceled_halfway_is_cleared_up_and_can_be_asked_for_again() {
    let mut cluster = Cluster::start_with(5, |config| {
        quick(config);
        // No node is silent for as long, however busy the machine is.
        config.placement.suspect_ms = 5_000;
    })
    .await;
    let key = cluster.account("one", 1).await;
    let mut ids = write(&cluster, &key, 20, 1).await;
    set_paused(&cluster, true).await;
    // The new replica is there and does not vote yet.
    let HaltedMove { shard, held, from, to, .. } = begin_move(&cluster, 0, 2).await;
    let request = CancelOperatorRequest { shard_id: shard.0 };
    let canceled = cluster.placement(0).cancel_operator(request).await.unwrap().into_inner();
    assert!(canceled.canceled);
    eventually("nothing is under way", || async {
        let listed = cluster.placement(0).list_operators(ListOperatorsRequest {}).await.ok()?;
        listed.into_inner().operators.is_empty().then_some(())
    })
    .await;
    ids.extend(write(&cluster, &key, 10, 100).await);
    set_paused(&cluster, false).await;
    // Who saw that it was canceled leaves the shard alone for a minute; the next one does not.
    let before = catalog_leader(&cluster).await;
    eventually("another node leads the catalog", || async {
        core(&cluster, before).host.hand_over_catalog(|_| true).await;
        (catalog_leader(&cluster).await != before).then_some(())
    })
    .await;
    let any = core(&cluster, 0);
    let old: BTreeSet<NodeId> = held.iter().copied().collect();
    eventually("the shard is where it was", || is_on(&any, shard, &old)).await;
    let stay = held.into_iter().filter(|node| *node != from);
    let expected: BTreeSet<NodeId> = stay.chain([to]).collect();
    eventually("the move is made after all", || async {
        // Refused while the shard is being cleared up; not begun again while it is under way.
        let (from_node_id, to_node_id) = (from.0, to.0);
        let request = MoveShardRequest { shard_id: shard.0, from_node_id, to_node_id };
        cluster.placement(0).move_shard(request).await.ok()?;
        is_on(&any, shard, &expected).await
    })
    .await;
    read_all(&cluster, 0, &key, &ids).await;
    drop(any);
    cluster.stop_all().await;
}

/// A move that is under way and waits.
struct HaltedMove {
    shard: ShardId,
    /// Who had replicas before it.
    held: Vec<NodeId>,
    from: NodeId,
    to: NodeId,
    /// Whose replica it waits for.
    guest: NodeId,
}

/// Begins to move the leader's replica, to another node than `spared`, and waits until the operator
/// has come to the step at `halt`.
async fn begin_move(cluster: &Cluster, spared: usize, halt: usize) -> HaltedMove {
    let all: Vec<NodeId> = cluster.nodes.iter().flatten().map(|node| node.id()).collect();
    let any = core(cluster, 0);
    let shard = *any.catalog().shards.keys().next().unwrap();
    let (held, from) =
        eventually("the shard is led", || async { members(&any, shard).await }).await;
    let mut free: Vec<NodeId> = all.iter().copied().filter(|node| !held.contains(node)).collect();
    free.sort_by_key(|node| *node == all[spared]);
    let (to, guest) = (free[0], free[1]);
    let heir = *held.iter().find(|node| **node != from).unwrap();
    let leader = all.iter().position(|node| *node == from).unwrap();
    let command = move_of(&core(cluster, leader), shard, [from, to, heir, guest], halt);
    start(&any, command).await;
    eventually(&format!("{halt} steps are taken"), || async {
        let listed = cluster.placement(0).list_operators(ListOperatorsRequest {}).await.ok()?;
        let operators = listed.into_inner().operators;
        (usize::try_from(operators.first()?.steps_taken) == Ok(halt)).then_some(())
    })
    .await;
    HaltedMove { shard, held, from, to, guest }
}

async fn move_with_a_halt(cluster: &mut Cluster, halt: usize) {
    let victim = catalog_leader(cluster).await;
    // A replica does not go to who is stopped.
    let HaltedMove { shard, held, from, to, guest } = begin_move(cluster, victim, halt).await;
    cluster.stop(victim).await;
    catalog_leader(cluster).await;
    cluster.restart(victim).await;
    let any = core(cluster, 0);
    // An id that none of the operator's own steps gives out, and later ones only higher.
    let replica_id = any.catalog().operators[&shard].replica_id(15);
    change(cluster, shard, MemberChange::AddLearner { node: guest, replica_id }).await;
    eventually(&format!("the operator comes to its end from step {halt} on"), || async {
        any.catalog().operators.is_empty().then_some(())
    })
    .await;
    change(cluster, shard, MemberChange::RemoveLearner { node: guest }).await;
    let stay = held.into_iter().filter(|node| *node != from);
    let expected: BTreeSet<NodeId> = stay.chain([to]).collect();
    eventually("the move is made", || is_on(&any, shard, &expected)).await;
}
