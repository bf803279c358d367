//! Nobody waits for what will not come: silent nodes, shards that were cut, searches without end.

use std::time::Duration;

use anchorhold_geometry::GeoPoint;
use anchorhold_model::{AnchorId, KeyRange, ShardDescriptor, Space, Timestamp};
use anchorhold_proto::admin_v1::{Scheduler, UpdateSchedulerRequest};
use anchorhold_proto::convert::FilterSpec;
use anchorhold_proto::v1;
use anchorhold_server::core::Core;
use anchorhold_server::protocol::{
    Level, NearestQuery, Read, Seen, ShardCall, ShardError, ShardRequest,
};
use anchorhold_storage::DiskState;

use crate::cluster::{Cluster, eventually, geo};
use crate::healing::write;
use crate::splitting::core;
use crate::taking_over::patient;

/// A request to the only shard of a node.
fn call(core: &Core, request: ShardRequest) -> ShardCall {
    let replicas = core.host.replicas();
    let ShardDescriptor { shard_id: shard, epoch, range, .. } = replicas[0].state().descriptor;
    ShardCall { shard, epoch, range, budget_ms: 0, request }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_that_does_not_answer_is_not_taken_for_the_leader_any_more() {
    let mut cluster = Cluster::start_with(4, patient).await;
    let key = cluster.account("one", 1).await;
    let ids = write(&cluster, &key, 1, 1).await;
    let scheduler = Some(Scheduler { paused: true, ..Scheduler::default() });
    cluster.placement(0).update_scheduler(UpdateSchedulerRequest { scheduler }).await.unwrap();
    let shard = eventually("nothing moves any more", || async {
        let catalog = core(&cluster, 0).catalog();
        let shard = catalog.shards.values().next()?.clone();
        (catalog.operators.is_empty() && shard.replicas.len() == 3).then_some(shard)
    })
    .await;
    let id = |node: usize| cluster.nodes[node].as_ref().unwrap().id();
    let holds = |node: &usize| shard.replica_on(id(*node)).is_some();
    let leads = |node: &usize| {
        let replica = core(&cluster, *node).host.replica(shard.shard_id);
        replica.is_some_and(|replica| replica.is_leader())
    };
    let asked = (0..4).find(|node| !holds(node)).unwrap();
    let silent = (0..4).find(|node| holds(node) && !leads(node)).unwrap();
    let asking = core(&cluster, asked);
    asking.routes.set_leader(shard.shard_id, Some(id(silent)));
    let frozen = cluster.freeze(silent).await;
    eventually("another node answers", || async {
        let get = v1::GetAnchorRequest { id: ids[0].clone(), read: None };
        let mut request = tonic::Request::new(get);
        // As long as one try of the Rust client.
        request.set_timeout(Duration::from_secs(2));
        cluster.anchors(asked, &key).get_anchor(request).await.ok()
    })
    .await;
    assert_ne!(asking.routes.leader(shard.shard_id), Some(id(silent)));
    drop((frozen, asking));
    cluster.stop_all().await;
}

/// Creates anchors all over the world, some in each shard: the id of one, and what the session has seen.
/// `None` if any was refused.
async fn write_everywhere(cluster: &Cluster, key: &str) -> Option<(String, bytes::Bytes)> {
    let at = |n: u32| geo(f64::from(n * 37 % 170) - 85.0, f64::from(n * 71 % 360) - 180.0, 10.0);
    let batch = v1::BatchCreateAnchorsRequest::from((0..400).map(at).collect::<Vec<_>>());
    let created = cluster.anchors(0, key).batch_create_anchors(batch).await.ok()?.into_inner();
    let ids = created.results.into_iter().map(|one| match one.result? {
        v1::batch_create_anchors_result::Result::Anchor(anchor) => Some(anchor.id),
        v1::batch_create_anchors_result::Result::Error(_) => None,
    });
    let mut ids = ids.collect::<Option<Vec<_>>>()?;
    Some((ids.pop()?, created.session_token))
}

#[tokio::test(flavor = "multi_thread")]
async fn a_replica_that_is_behind_is_not_waited_for_each_time() {
    let mut cluster = Cluster::start_with(3, |config| {
        patient(config);
        // Nobody looks how full the disk is.
        config.disk.check_interval_ms = 100_000_000;
    })
    .await;
    let key = cluster.account("one", 16).await;
    let scheduler = Some(Scheduler { paused: true, ..Scheduler::default() });
    cluster.placement(0).update_scheduler(UpdateSchedulerRequest { scheduler }).await.unwrap();
    let full = core(&cluster, 2);
    full.host.set_disk_state(DiskState::Full, 0);
    let replicas = full.host.replicas();
    let lasts = || replicas.iter().map(|one| one.status().last_index).collect::<Vec<_>>();
    let (id, session_token) = eventually("the node stores nothing any more", || async {
        let before = lasts();
        let written = write_everywhere(&cluster, &key).await?;
        (lasts() == before).then_some(written)
    })
    .await;

    let client = cluster.anchors(2, &key);
    for level in [v1::Consistency::Local, v1::Consistency::Linearizable] {
        let before = full.lagging.failed_reads();
        for _ in 0..300 {
            let (consistency, session_token) = (level.into(), session_token.clone());
            let read = v1::ReadOptions { consistency, session_token, max_staleness: None };
            let get = v1::GetAnchorRequest { id: id.clone(), read: Some(read) };
            client.clone().get_anchor(get).await.unwrap();
        }
        // The replica gets no entries, and is tried again every 5 s.
        let waits = full.lagging.failed_reads() - before;
        assert!((1..100).contains(&waits), "{waits} of 300 reads at {level:?} waited");
    }

    let rectangle = v1::GeoRectangle {
        south_deg: -90.0,
        west_deg: -180.0,
        north_deg: 90.0,
        east_deg: 180.0,
        ..Default::default()
    };
    let region = v1::Region { shape: Some(v1::region::Shape::GeoRectangle(rectangle)) };
    // With a full page it would not come to the last shard.
    let filter = Some(v1::Filter { tags_all: vec!["none".to_owned()], ..Default::default() });
    let request = v1::LocateRequest { filter, ..v1::LocateRequest::from(region) };
    eventually("every shard answers a search in time", || async {
        let found = cluster.locates(2, &key).locate(request.clone()).await.ok()?.into_inner();
        let completeness = found.completeness?;
        (completeness.complete && completeness.shards_answered == 16).then_some(())
    })
    .await;
    drop((replicas, full));
    cluster.stop_all().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_session_waits_for_what_it_has_seen_unless_the_shard_is_cut_meanwhile() {
    let mut cluster = Cluster::start(1).await;
    let key = cluster.account("one", 1).await;
    write(&cluster, &key, 20, 1).await;
    let core = core(&cluster, 0);
    let ShardCall { shard, epoch, .. } = call(&core, ShardRequest::Tick { due: Timestamp(0) });
    let read = |revision, shard_time| {
        let incarnation = epoch.incarnation;
        let at_least = Some(Seen { incarnation, revision, shard_time: Timestamp(shard_time) });
        let read = Read { level: Level::Local, at_least };
        call(&core, ShardRequest::Get { ids: Vec::new(), read })
    };
    // Every change is here, but not the time by which the session saw something expire.
    let revision = core.host.replicas()[0].state().revision;
    let early = read(revision, u64::MAX);
    let early = core.serve(early, &core.deadline(Duration::from_millis(1))).await;
    assert_eq!(early.unwrap_err(), ShardError::Behind);

    // What the session has seen may be in the other half: this one need not ever get there.
    let patience = core.deadline(Duration::from_secs(40));
    let waits = core.serve(read(u64::MAX, 0), &patience);
    let cut = eventually("the shard is cut", || async {
        core.split_shard(shard, None, None, &core.deadline(Duration::from_secs(10))).await.ok()
    });
    let (answer, _) = tokio::join!(waits, cut);
    let error = answer.unwrap_err();
    assert!(matches!(error, ShardError::StaleEpoch { .. }), "{error:?}");
    drop(core);
    cluster.stop_all().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_search_that_runs_out_of_time_is_not_taken_for_a_replica_that_is_behind() {
    let mut cluster = Cluster::start(1).await;
    let key = cluster.account("one", 1).await;
    let ids = write(&cluster, &key, 3, 1).await;
    let core = core(&cluster, 0);
    let account = ids[0].parse::<AnchorId>().unwrap().account();
    let search = ShardRequest::Nearest(NearestQuery {
        horizontal: None,
        keys: KeyRange::of_account(account),
        space: Space::Earth,
        position: GeoPoint::new(48.1, 11.5, 0.0).unwrap().to_ecef(),
        k: 1,
        distance_m_max: f64::INFINITY,
        filter: FilterSpec { tags_all: vec!["door".to_owned()], ..FilterSpec::default() },
        read: Read { level: Level::Local, at_least: None },
    });
    eventually("the search begins, and has no time", || async {
        let answer = core.serve(call(&core, search.clone()), &core.deadline(Duration::ZERO)).await;
        (answer.unwrap_err() == ShardError::TimeUp).then_some(())
    })
    .await;
    drop(core);
    cluster.stop_all().await;
}
