use std::sync::Arc;

use anchorhold_model::catalog::Failover;
use anchorhold_model::{Replica, ReplicaId, ReplicaRole};
use proptest::prelude::*;

use super::super::SurvivorState;
use super::super::tests::{catalog, key, node, whole};
use super::*;

/// A replica whose log is as long as its descriptor is new.
fn survivor(shard: &ShardDescriptor, replica: Replica) -> Survivor {
    Survivor {
        node_id: replica.node_id,
        replica_id: replica.replica_id,
        descriptor: shard.clone(),
        last: (2, u64::from(shard.epoch.version + shard.epoch.conf_version)),
        members: shard.replicas.iter().map(|one| (one.replica_id, one.node_id)).collect(),
        voter_sets: vec![shard.voters().map(|one| one.replica_id).collect()],
        state: SurvivorState::Following,
    }
}

/// The shards that each surviving node holds.
type Held = BTreeMap<NodeId, Vec<ShardDescriptor>>;

fn plan_with(held: &Held, change: impl FnOnce(&mut BTreeMap<NodeId, NodeDetails>)) -> RecoveryPlan {
    let mut catalog = catalog();
    catalog.counters.next_node = 10;
    Arc::make_mut(&mut catalog.shards).insert(whole().shard_id, whole());
    let lost = (1..=9).map(node).filter(|node| !held.contains_key(node));
    let failover = Failover::recovery(2, lost, &catalog);
    let (mut reports, mut details) = (BTreeMap::new(), BTreeMap::new());
    for (node, shards) in held {
        let own = shards.iter().map(|shard| survivor(shard, shard.replica_on(*node).unwrap()));
        reports.insert(*node, own.collect());
        let replicas = shards.iter().map(|it| (it.shard_id, MergeProgress::default())).collect();
        details.insert(*node, NodeDetails { replicas, ..NodeDetails::default() });
    }
    change(&mut details);
    let view = FailoverView { catalog: &catalog, failover: &failover, reports: &reports };
    RecoveryView { view, details: &details }.plan()
}

fn moved(shard: &ShardDescriptor, from: usize, to: NodeId) -> ShardDescriptor {
    let mut shard = shard.clone();
    let replica_id = ReplicaId::new(1, shard.next_replica);
    shard.replicas.remove(from);
    shard.replicas.push(Replica { replica_id, node_id: to, role: ReplicaRole::Voter });
    shard.next_replica += 1;
    shard.epoch.conf_version += 1;
    shard
}

#[test]
fn a_parent_is_forced_past_its_child_only_if_a_node_holds_both() {
    let (parent, child) = whole().split(key(10), ShardId::new(1, 2));
    let away = moved(&moved(&child, 0, node(4)), 0, node(5));
    let mut held: Held = [(node(1), vec![whole()])].into();
    held.extend([4, 5].map(|number| (node(number), vec![away.clone()])));
    let ShardsPlan { owners, missing } = plan_with(&held, |_| ()).shards;
    assert_eq!((owners, missing), (vec![(away, Action::Wait)], vec![parent.range]));
    held.insert(node(1), vec![whole(), child]);
    let ShardsPlan { owners, missing } = plan_with(&held, |_| ()).shards;
    assert!(matches!(owners[..], [(_, Action::Force(_))]) && missing.is_empty(), "{owners:?}");
}

#[test]
fn a_new_shard_whose_last_replica_is_closed_is_missing_and_not_waited_for() {
    let held: Held = [(node(1), Vec::new())].into();
    assert_eq!(plan_with(&held, |_| ()).shards.owners, [(whole(), Action::Wait)]);
    let plan =
        plan_with(&held, |details| details.get_mut(&node(1)).unwrap().unusable.push(whole()));
    assert_eq!(plan.shards.missing, [whole().range]);
}

#[test]
fn an_absorb_is_cut_only_if_its_source_has_thawed_and_nobody_has_applied_it() {
    let (target, source) = whole().split(key(10), ShardId::new(1, 2));
    let held: Held = [(node(1), vec![target.clone(), source.clone()])].into();
    let merge = RequestId(7);
    let absorb = PendingAbsorb { index: 9, merge, source: source.clone(), source_index: 5 };
    let plan = |target_applied, applied, frozen_for, thaws: &[RequestId]| {
        let plan = plan_with(&held, |details| {
            let replicas = &mut details.get_mut(&node(1)).unwrap().replicas;
            let own = replicas.get_mut(&target.shard_id).unwrap();
            (own.applied_index, own.absorbs) = (Some(target_applied), vec![absorb.clone()]);
            let other = replicas.get_mut(&source.shard_id).unwrap();
            (other.applied_index, other.frozen_for) = (Some(applied), frozen_for);
            other.thaws = thaws.to_vec();
        });
        (plan.cuts.iter().map(|cut| cut.from).collect::<Vec<_>>(), plan.shards.owners.len())
    };
    assert_eq!(plan(8, 5, Some(merge), &[]), (vec![], 1), "frozen");
    assert_eq!(plan(8, 4, None, &[]), (vec![], 1), "it has yet to apply the freeze");
    assert_eq!(plan(8, 6, None, &[]), (vec![9], 2), "thawed");
    assert_eq!(plan(8, 5, Some(merge), &[merge]), (vec![9], 2), "its log has the thaw");
    assert_eq!(plan(9, 6, None, &[]), (vec![], 2), "committed, and rejected");
}

/// The shards of the account after each of some splits, moves and merges.
fn history(steps: &[(u8, prop::sample::Index, u8)]) -> Vec<Vec<ShardDescriptor>> {
    let mut all = vec![vec![whole()]];
    for (counter, (kind, which, number)) in (2..).zip(steps) {
        let mut now = all.last().unwrap().clone();
        let (at, to) = (which.index(now.len()), node(u64::from(number % 6) + 1));
        let (shard, cut) = (now[at].clone(), key((*number).into()));
        if *kind == 0 && shard.range.contains(cut) && shard.range.start < cut {
            let (parent, child) = shard.split(cut, ShardId::new(1, counter));
            now.splice(at..=at, [parent, child]);
        } else if *kind == 1 && now.get(at + 1).is_some_and(|next| shard.is_aligned_with(next)) {
            now[at] = shard.merge(&now.remove(at + 1));
        } else if 1 < *kind && shard.replica_on(to).is_none() {
            now[at] = moved(&shard, usize::from(number % 3), to);
        }
        all.push(now);
    }
    all
}

proptest! {
    /// Each survivor is up to date, or was cut off at some step.
    #[test]
    fn no_shard_with_a_quorum_is_forced_or_loses_keys(
        steps in prop::collection::vec((0_u8..3, any::<prop::sample::Index>(), 1_u8..64), 0..24),
        survivors in prop::collection::btree_map(
            1_u64..=6, prop::option::of(any::<prop::sample::Index>()), 1..5),
    ) {
        let all = history(&steps);
        let on = |(number, cut_off): (&u64, &Option<prop::sample::Index>)| {
            let mut shards = all[cut_off.map_or(all.len() - 1, |at| at.index(all.len()))].clone();
            shards.retain(|shard| shard.replica_on(node(*number)).is_some());
            (node(*number), shards)
        };
        let held: Held = survivors.iter().map(on).collect();
        // A node that lacks the first shard has removed it.
        let plan = plan_with(&held, |details| {
            details.values_mut().for_each(|one| one.removed = [whole().shard_id].into());
        });
        let ShardsPlan { owners, missing } = plan.shards;
        for shard in all.last().unwrap() {
            if held.values().flatten().filter(|one| *one == shard).count() < 2 {
                continue;
            }
            prop_assert!(missing.iter().all(|gap| !gap.overlaps(&shard.range)));
            for (owner, action) in owners.iter().filter(|(it, _)| it.range.overlaps(&shard.range)) {
                prop_assert!(!matches!(action, Action::Force(_)), "{owner:?} takes {shard:?}");
            }
        }
    }
}
