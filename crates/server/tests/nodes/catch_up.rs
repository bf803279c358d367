//! Watches that catch up on changes that no replica keeps any more.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use anchorhold_model::{ShardDescriptor, Timestamp};
use anchorhold_proto::admin_v1::backup_service_client::BackupServiceClient;
use anchorhold_proto::admin_v1::cluster_service_client::ClusterServiceClient;
use anchorhold_proto::convert::{time_to_wire, watch_from_wire};
use anchorhold_proto::query::Dialect;
use anchorhold_proto::v1::WatchEventType as Type;
use anchorhold_proto::v1::token_service_client::TokenServiceClient;
use anchorhold_proto::v1::watch_service_client::WatchServiceClient;
use anchorhold_proto::{Reason, ResumeToken, WatchPosition, admin_v1, v1};
use prost::Message as _;
use tonic::Streaming;

use crate::cluster::{ADMIN_KEY, Cluster, eventually, geo};
use crate::credentials::{area, reason, terms};
use crate::splitting::{core, quick};

/// A copy of the anchors that a credential sees, and what it was sent since it last began to catch up.
#[derive(Clone, Default)]
struct Consumer {
    key: String,
    request: v1::WatchRequest,
    anchors: BTreeMap<String, v1::Anchor>,
    whole: BTreeSet<String>,
    unchanged: BTreeSet<String>,
    pages: Vec<(String, String)>,
    bytes: usize,
}

impl Consumer {
    fn new(key: &str, request: v1::WatchRequest) -> Self {
        let request = v1::WatchRequest { include_existing: true, catch_up: true, ..request };
        Self { key: key.to_owned(), request, ..Self::default() }
    }

    async fn open(&self, cluster: &Cluster) -> Result<Streaming<v1::WatchResponse>, Reason> {
        let mut client = WatchServiceClient::new(cluster.authorized(0, &self.key));
        Ok(client.watch(self.request.clone()).await.map_err(reason)?.into_inner())
    }

    /// Applies the next response. Returns whether the stream has caught up.
    async fn take(&mut self, stream: &mut Streaming<v1::WatchResponse>) -> Result<bool, Reason> {
        let response = stream.message().await.map_err(reason)?.unwrap();
        self.bytes += response.encoded_len();
        if let Some(listed) = response.listed {
            assert!(listed.unchanged.len() <= 1_000 && listed.unchanged.is_sorted());
            let held = self.anchors.range(listed.start.clone()..listed.end.clone());
            let gone = Vec::from_iter(held.map(|it| it.0.clone()).filter(|id| listed.removes(id)));
            for id in gone {
                self.anchors.remove(&id);
            }
            self.unchanged.extend(listed.unchanged);
            self.pages.push((listed.start, listed.end));
        }
        for event in response.events {
            let is_removal = matches!(event.r#type(), Type::Deleted | Type::Expired | Type::Left);
            let anchor = event.anchor.unwrap();
            self.whole.insert(anchor.id.clone());
            if is_removal {
                self.anchors.remove(&anchor.id);
            } else {
                self.anchors.insert(anchor.id.clone(), anchor);
            }
        }
        self.request.resume_token = response.resume_token;
        Ok(!response.existing_pending)
    }

    /// Follows a stream until it has caught up, or has sent so many pages. Returns whether it has caught up.
    async fn follow(&mut self, cluster: &Cluster, pages: usize) -> Result<bool, Reason> {
        let (mut stream, before) = (self.open(cluster).await?, self.pages.len());
        while self.pages.len() - before < pages {
            if self.take(&mut stream).await? {
                return Ok(true);
            }
        }
        Ok(false)
    }

    fn forget_traffic(&mut self) {
        (self.whole, self.unchanged, self.pages, self.bytes) = Default::default();
    }

    /// Catches up, and checks that the copy equals a listing.
    async fn catch_up(&mut self, cluster: &Cluster) {
        self.forget_traffic();
        assert_eq!(self.follow(cluster, usize::MAX).await, Ok(true));
        self.check(cluster).await;
    }

    async fn check(&self, cluster: &Cluster) {
        let v1::WatchRequest { region, filter, .. } = self.request.clone();
        let mut request =
            v1::ListAnchorsRequest { region, filter, page_size: 1_000, ..Default::default() };
        let (mut client, mut copied) = (cluster.anchors(0, &self.key), self.anchors.values());
        loop {
            let page = client.list_anchors(request.clone()).await.unwrap().into_inner();
            page.anchors.iter().for_each(|anchor| assert_eq!(copied.next(), Some(anchor)));
            if page.next_page_token.is_empty() {
                break;
            }
            request.page_token = page.next_page_token;
        }
        assert_eq!(copied.next(), None);
    }

    /// Changes its resume token. It must be of an API key of the first account.
    fn change_token(&mut self, cluster: &Cluster, change: impl FnOnce(&mut ResumeToken)) {
        let cluster_id = core(cluster, 0).host.identity().cluster_id;
        let request = self.request.clone();
        let spec = watch_from_wire(cluster_id, 1, None, None, Dialect::Current, request).unwrap();
        let mut token = spec.resume_token.unwrap();
        change(&mut token);
        self.request.resume_token = token.encode(spec.query);
    }
}

fn ids<'a>(anchors: impl IntoIterator<Item = &'a v1::Anchor>) -> BTreeSet<String> {
    anchors.into_iter().map(|anchor| anchor.id.clone()).collect()
}

fn tagged(tag: &str, anchor: v1::Anchor) -> v1::Anchor {
    v1::Anchor { tags: vec![tag.to_owned()], ..anchor }
}

/// Creates anchors all over the world.
async fn spread(cluster: &Cluster, key: &str, count: u32) -> Vec<v1::Anchor> {
    let place =
        |n: u32| geo(f64::from(n % 1_699) / 10.0 - 85.0, f64::from(n * 71 % 359) - 179.0, 0.0);
    let (mut created, mut client) = (Vec::new(), cluster.anchors(0, key));
    for first in (0..count).step_by(1_000) {
        let anchors = Vec::from_iter((first..count.min(first + 1_000)).map(place));
        let request = v1::BatchCreateAnchorsRequest::from(anchors);
        for item in client.batch_create_anchors(request).await.unwrap().into_inner().results {
            match item.result.unwrap() {
                v1::batch_create_anchors_result::Result::Anchor(anchor) => created.push(anchor),
                v1::batch_create_anchors_result::Result::Error(error) => panic!("{error:?}"),
            }
        }
    }
    created
}

async fn update(cluster: &Cluster, key: &str, anchor: v1::Anchor, path: &str) -> v1::Anchor {
    let update_mask = Some(prost_types::FieldMask { paths: vec![path.to_owned()] });
    let request = v1::UpdateAnchorRequest { update_mask, ..anchor.into() };
    cluster.anchors(0, key).update_anchor(request).await.unwrap().into_inner().anchor.unwrap()
}

async fn delete(cluster: &Cluster, key: &str, anchors: &[v1::Anchor]) {
    let request = v1::BatchDeleteAnchorsRequest::from(Vec::from_iter(ids(anchors)));
    cluster.anchors(0, key).batch_delete_anchors(request).await.unwrap();
}

/// Restores anchors, each in place of the etag beside it.
async fn restore(
    cluster: &Cluster,
    anchors: &[(&v1::Anchor, &str)],
    backup_time: Option<prost_types::Timestamp>,
) {
    let item = |(anchor, etag): &(&v1::Anchor, &str)| admin_v1::AnchorToRestore {
        anchor: Some((*anchor).clone()),
        replaces_etag: (*etag).to_owned(),
        ..Default::default()
    };
    let anchors = anchors.iter().map(item).collect();
    let request = admin_v1::RestoreAnchorsRequest { anchors, backup_time, ..Default::default() };
    let mut backups = BackupServiceClient::new(cluster.authorized(0, ADMIN_KEY));
    let restored = backups.restore_anchors(request).await.unwrap().into_inner();
    assert!(restored.results().all(|it| it == admin_v1::RestoreResult::Restored));
}

/// Restarts each node in turn, which ends all histories.
async fn restart_each(cluster: &mut Cluster) {
    for node in 0..cluster.nodes.len() {
        cluster.stop(node).await;
        cluster.restart(node).await;
        cluster.wait_healthy().await;
    }
}

async fn start(nodes: usize) -> Cluster {
    Cluster::start_with(nodes, |config| {
        quick(config);
        config.limits.subject_calls_per_second = 0;
    })
    .await
}

#[tokio::test(flavor = "multi_thread")]
async fn a_copy_equals_a_listing_after_every_kind_of_change_and_names_nothing_hidden() {
    let mut cluster = start(1).await;
    let key = cluster.account("app", 3).await;
    let here = |creator: &str| v1::Anchor {
        creator: creator.to_owned(),
        ..tagged("in", geo(30.0, 40.0, 0.0))
    };
    let secret = || v1::Anchor { audience: vec!["creator".to_owned()], ..here("eve") };
    let in_a_minute = Timestamp(core(&cluster, 0).clock.wall().0 + 60_000);
    let brief = v1::Anchor { expire_time: Some(time_to_wire(in_a_minute)), ..here("bob") };
    let mut made = Vec::new();
    for anchor in [brief, here("ann"), secret(), secret()].into_iter().chain(vec![here("bob"); 8]) {
        made.push(cluster.put(&key, anchor).await.unwrap());
    }
    let [.., shown, unseen, still, edited, untagged, raised, hidden, deleted, back, replaced] =
        &made[..]
    else {
        unreachable!()
    };
    let far = spread(&cluster, &key, 30).await;
    let phone = v1::CreateTokenRequest {
        scope: area(30.0, 40.0, 100.0),
        ..terms("phone", v1::AccessRole::Reader)
    };
    let center = v1::GeoPoint { latitude_deg: 30.0, longitude_deg: 40.0, height_m: 0.0 };
    let sphere = v1::Sphere { center: Some(v1::sphere::Center::Geo(center)), radius_m: 10.0 };
    let region = Some(v1::Region { shape: Some(v1::region::Shape::Sphere(sphere)) });
    let filter = Some(v1::Filter { tags_all: vec!["in".to_owned()], ..Default::default() });
    let mut consumers = [
        Consumer::new(&key, v1::WatchRequest::default()),
        Consumer::new(&key, v1::WatchRequest { region, filter, ..Default::default() }),
        Consumer::new(&cluster.token(&key, phone).await.unwrap(), v1::WatchRequest::default()),
    ];
    let newer =
        update(&cluster, &key, v1::Anchor { quality: Some(0.5), ..replaced.clone() }, "quality")
            .await;
    for consumer in &mut consumers {
        consumer.catch_up(&cluster).await;
    }

    let created = cluster.put(&key, here("bob")).await.unwrap();
    cluster.put(&key, secret()).await.unwrap();
    for (anchor, path) in [
        (v1::Anchor { quality: Some(0.5), ..edited.clone() }, "quality"),
        (tagged("out", untagged.clone()), "tags"),
        (v1::Anchor { pose: geo(30.0, 40.0, 50.0).pose, ..raised.clone() }, "pose"),
        (v1::Anchor { audience: secret().audience, ..hidden.clone() }, "audience"),
        (v1::Anchor { audience: Vec::new(), ..shown.clone() }, "audience"),
    ] {
        update(&cluster, &key, anchor, path).await;
    }
    delete(&cluster, &key, &[deleted.clone(), back.clone(), far[0].clone()]).await;
    restore(&cluster, &[(back, ""), (replaced, &newer.etag)], None).await;
    let erase = v1::EraseSubjectRequest { subject: "ann".to_owned(), ..Default::default() };
    TokenServiceClient::new(cluster.authorized(0, &key)).erase_subject(erase).await.unwrap();
    cluster.pass(Duration::from_secs(61));
    restart_each(&mut cluster).await;

    for consumer in &mut consumers {
        consumer.catch_up(&cluster).await;
    }
    let [all, filtered, phone] = &mut consumers;
    let changed = [&created, shown, edited, back, replaced];
    assert_eq!(phone.whole, ids(changed.into_iter().chain([untagged, raised])));
    assert_eq!(phone.unchanged, ids([still]));
    assert_eq!(filtered.unchanged, ids([still, unseen]));
    assert!(all.whole.is_disjoint(&ids(&far[1..])));
    // Nothing has changed since, so nothing is listed. The expiry that a page has shown may still get its event.
    all.catch_up(&cluster).await;
    assert_eq!(all.pages, []);
    assert!(all.whole.is_subset(&ids(&made[..1])), "{:?}", all.whole);
    cluster.stop_all().await;
}

/// `ANCHORHOLD_CATCH_UP_ANCHORS=1000000` gives it the size of a large account.
#[tokio::test(flavor = "multi_thread")]
async fn only_the_changed_anchors_are_sent_whole_although_the_consumer_is_killed_after_each_page() {
    let size = std::env::var("ANCHORHOLD_CATCH_UP_ANCHORS");
    let count = size.map_or(4_000, |it| it.parse().unwrap());
    let mut cluster = start(1).await;
    let key = cluster.account("app", 2).await;
    let made = spread(&cluster, &key, count).await;
    let mut consumer = Consumer::new(&key, v1::WatchRequest::default());
    consumer.catch_up(&cluster).await;
    let listing_bytes = consumer.bytes;
    assert!(consumer.pages.windows(2).all(|pair| pair[0].1 == pair[1].0), "{:?}", consumer.pages);

    let chosen = Vec::from_iter(made.iter().step_by(made.len() / 1_000).take(1_000).cloned());
    let (deleted, updated) = chosen.split_at(300);
    delete(&cluster, &key, deleted).await;
    let update_mask = Some(prost_types::FieldMask { paths: vec!["tags".to_owned()] });
    let updates = updated.iter().map(|anchor| v1::UpdateAnchorRequest {
        update_mask: update_mask.clone(),
        ..tagged("new", anchor.clone()).into()
    });
    let updates = v1::BatchUpdateAnchorsRequest::from(Vec::from_iter(updates));
    cluster.anchors(0, &key).batch_update_anchors(updates).await.unwrap();
    restart_each(&mut cluster).await;

    let mut killed = consumer.clone();
    consumer.catch_up(&cluster).await;
    assert_eq!((&consumer.whole, consumer.unchanged.len()), (&ids(updated), made.len() - 1_000));
    println!("a listing took {listing_bytes} bytes, and catching up {}", consumer.bytes);

    killed.forget_traffic();
    assert_eq!(killed.follow(&cluster, 1).await, Ok(false));
    let mut careless = killed.clone();
    careless.request.catch_up = false;
    assert_eq!(careless.follow(&cluster, 1).await, Err(Reason::ResumeTokenExpired));
    // A second gap, for keys that are listed by now and for those that are not.
    let (first, last) = (consumer.unchanged.first().unwrap(), consumer.unchanged.last().unwrap());
    let mut expected = ids(updated);
    for id in [first, last] {
        expected.insert(
            update(&cluster, &key, tagged("new", consumer.anchors[id].clone()), "tags").await.id,
        );
    }
    restart_each(&mut cluster).await;
    while !killed.follow(&cluster, 1).await.unwrap() {}
    killed.check(&cluster).await;
    assert_eq!(killed.whole, expected);
    cluster.stop_all().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_stream_that_falls_behind_goes_on() {
    let mut cluster =
        Cluster::start_with(1, |config| config.limits.watch_history_bytes_max = 4_096).await;
    let key = cluster.account("app", 1).await;
    let old = spread(&cluster, &key, 100).await;
    let mut consumer = Consumer::new(&key, v1::WatchRequest::default());
    let mut stream = consumer.open(&cluster).await.unwrap();
    while !consumer.take(&mut stream).await.unwrap() {}
    consumer.forget_traffic();
    // One entry that is larger than the history.
    delete(&cluster, &key, &old[1..]).await;
    while !consumer.take(&mut stream).await.unwrap() || 1 < consumer.anchors.len() {}
    assert_eq!(consumer.unchanged, ids(&old[..1]));
    consumer.check(&cluster).await;
    drop(stream);
    cluster.stop_all().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn an_account_that_is_restored_with_its_old_revisions_is_sent_whole() {
    let mut cluster = start(1).await;
    let key = cluster.account("app", 1).await;
    let saved = spread(&cluster, &key, 3).await;
    let mut backups = BackupServiceClient::new(cluster.authorized(0, ADMIN_KEY));
    let page = backups.list_backup_accounts(admin_v1::ListBackupAccountsRequest::default()).await;
    let account = page.unwrap().into_inner().accounts.remove(0).account.unwrap();
    update(&cluster, &key, tagged("undone", saved[0].clone()), "tags").await;
    delete(&cluster, &key, &saved[1..2]).await;
    cluster.put(&key, geo(1.0, 2.0, 3.0)).await.unwrap();
    let mut consumer = Consumer::new(&key, v1::WatchRequest::default());
    consumer.catch_up(&cluster).await;

    let (number, backup_time) = (account.number, account.create_time);
    let request = admin_v1::DeleteAccountRequest { account: number, ..Default::default() };
    cluster.accounts(0).delete_account(request).await.unwrap();
    let begin =
        admin_v1::BeginRestoreRequest { account: Some(account), backup_time, cuts: Vec::new() };
    eventually("it is created", || async {
        backups.clone().begin_restore(begin.clone()).await.ok()
    })
    .await;
    restore(&cluster, &Vec::from_iter(saved.iter().map(|it| (it, ""))), backup_time).await;
    let finish = admin_v1::FinishRestoreRequest { accounts: vec![number], backup_time };
    backups.finish_restore(finish).await.unwrap();
    eventually("the key is known", || async { cluster.who(0, &key).await.ok() }).await;
    consumer.catch_up(&cluster).await;
    assert_eq!(consumer.whole, ids(&saved));
    cluster.stop_all().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn catching_up_needs_the_same_incarnation_and_a_finalized_cluster() {
    let mut cluster = start(1).await;
    let key = cluster.account("app", 1).await;
    let made = spread(&cluster, &key, 3).await;
    let mut consumer = Consumer::new(&key, v1::WatchRequest::default());
    consumer.catch_up(&cluster).await;
    delete(&cluster, &key, &made[..1]).await;
    // Far more ranges than shards, as after many merges.
    let mut fragmented = consumer.clone();
    fragmented.change_token(&cluster, |token| {
        let (all, at) = token.positions.spans()[0];
        for step in 0..400_u16 {
            let start = anchorhold_model::Key(all.start.0 + u128::from(step));
            let at = WatchPosition { revision: u64::from(step % 2), ..at };
            token.positions.set(anchorhold_model::KeyRange { start, ..all }, Some(at));
        }
    });
    for mut lost in [consumer.clone(), fragmented.clone()] {
        lost.change_token(&cluster, |token| {
            for (keys, at) in token.positions.clone().spans() {
                token.positions.set(*keys, Some(WatchPosition { incarnation: 0, ..*at }));
            }
        });
        assert_eq!(lost.follow(&cluster, usize::MAX).await, Err(Reason::ResumeTokenLost));
        // The pages of a new watch cover every id, so the copy need not be cleared.
        lost.request.resume_token.clear();
        lost.catch_up(&cluster).await;
    }
    fragmented.catch_up(&cluster).await;

    cluster.unfinalize().await;
    assert_eq!(consumer.open(&cluster).await.err(), Some(Reason::NotFinalized));
    consumer.request.catch_up = false;
    let mut stream = consumer.open(&cluster).await.unwrap();
    assert_eq!(consumer.take(&mut stream).await, Ok(true));
    assert_eq!(consumer.take(&mut stream).await, Err(Reason::ResumeTokenExpired));
    cluster.stop_all().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_search_within_text_catches_up_with_what_finalizing_makes_it_match() {
    let mut cluster = start(1).await;
    cluster.unfinalize().await;
    let key = cluster.account("app", 1).await;
    let mut made = Vec::new();
    for name in ["Zurich", "Zürich"] {
        let properties = [("name".to_owned(), name.to_owned())].into();
        let anchor = v1::Anchor { properties, ..geo(47.0, 8.0, 0.0) };
        made.push(cluster.put(&key, anchor).await.unwrap());
    }
    let expression = "properties.name:'zurich'".to_owned();
    let filter = Some(v1::Filter { expression, ..Default::default() });
    let mut consumer = Consumer::new(&key, v1::WatchRequest { filter, ..Default::default() });
    consumer.request.catch_up = false;
    consumer.catch_up(&cluster).await;
    assert_eq!(consumer.whole, ids(&made[..1]));

    crate::token_defaults::finalize(&cluster).await;
    (consumer.request.catch_up, consumer.request.include_existing) = (true, false);
    consumer.catch_up(&cluster).await;
    assert_eq!(consumer.whole, ids(&made));
    consumer.catch_up(&cluster).await;
    assert_eq!(consumer.pages, []);
    cluster.stop_all().await;
}

fn shards(cluster: &Cluster) -> Vec<ShardDescriptor> {
    let mut shards = Vec::from_iter(core(cluster, 0).catalog().shards.values().cloned());
    shards.sort_by_key(|shard| shard.range.start);
    shards
}

/// Updates, deletes and creates a few anchors. Returns the ids of those that exist.
async fn churn(cluster: &Cluster, key: &str, anchors: &[v1::Anchor]) -> BTreeSet<String> {
    delete(cluster, key, &anchors[..1]).await;
    for anchor in &anchors[1..] {
        update(cluster, key, tagged("new", anchor.clone()), "tags").await;
    }
    ids(spread(cluster, key, 2).await.iter().chain(&anchors[1..]))
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow: splits, merges and moves shards, and restarts every node"]
async fn a_copy_catches_up_after_a_split_a_merge_a_move_and_a_rolling_restart() {
    let mut cluster = start(4).await;
    let key = cluster.account("app", 1).await;
    let made = spread(&cluster, &key, 100).await;
    let mut early = Consumer::new(&key, v1::WatchRequest::default());
    early.catch_up(&cluster).await;

    let admin = ClusterServiceClient::new(cluster.authorized(0, ADMIN_KEY));
    let shard_id = shards(&cluster)[0].shard_id.0;
    let split = admin_v1::SplitShardRequest { shard_id, version: 1, ..Default::default() };
    eventually("it is split", || async { admin.clone().split_shard(split.clone()).await.ok() })
        .await;
    let mut changed = churn(&cluster, &key, &made[..10]).await;
    // Its two positions are of shards that count apart.
    let mut late = early.clone();
    late.catch_up(&cluster).await;
    let mut changed_late = churn(&cluster, &key, &made[10..20]).await;
    eventually("the merge is under way", || async {
        let shard_id = shards(&cluster).get(1)?.shard_id.0;
        cluster.placement(0).merge_shard(admin_v1::MergeShardRequest { shard_id }).await.ok()
    })
    .await;
    eventually("it is made", || async { (shards(&cluster).len() == 1).then_some(()) }).await;
    let shard = shards(&cluster).remove(0);
    let mut nodes = (0..4).map(|node| core(&cluster, node).place.node);
    let to = nodes.find(|node| shard.replica_on(*node).is_none()).unwrap();
    let (shard_id, from_node_id) = (shard.shard_id.0, shard.replicas[0].node_id.0);
    eventually("a replica has moved", || async {
        let request = admin_v1::MoveShardRequest { shard_id, from_node_id, to_node_id: to.0 };
        // It is refused while it is under way.
        drop(cluster.placement(0).move_shard(request).await);
        let now = shards(&cluster).remove(0);
        (now.replicas.len() == 3 && now.replica_on(to).is_some()).then_some(())
    })
    .await;
    changed_late.extend(churn(&cluster, &key, &made[20..30]).await);
    changed.extend(changed_late.clone());
    restart_each(&mut cluster).await;

    for (mut consumer, changed) in [(early, changed), (late, changed_late)] {
        consumer.catch_up(&cluster).await;
        assert_eq!(consumer.whole, changed);
        assert_eq!(consumer.unchanged.len() + changed.len(), consumer.anchors.len());
    }
    cluster.stop_all().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn an_anchor_that_leaves_is_shown_afterwards_only_to_who_may_read_it() {
    let mut cluster = start(1).await;
    let key = cluster.account("app", 1).await;
    let phone = v1::CreateTokenRequest {
        scope: area(30.0, 40.0, 10.0),
        ..terms("phone", v1::AccessRole::Reader)
    };
    let filter = Some(v1::Filter { tags_all: vec!["in".to_owned()], ..Default::default() });
    let request = v1::WatchRequest { filter, ..Default::default() };
    let here = v1::Anchor { creator: "ann".to_owned(), ..tagged("in", geo(30.0, 40.0, 0.0)) };
    let token = cluster.token(&key, phone).await.unwrap();
    let mut stream =
        Consumer { key: token, request, ..Consumer::default() }.open(&cluster).await.unwrap();
    for (change, path, is_shown) in [
        (tagged("out", here.clone()), "tags", true),
        (v1::Anchor { audience: vec!["creator".to_owned()], ..here.clone() }, "audience", false),
        (geo(30.0005, 40.0, 0.0), "pose", false),
    ] {
        let before = cluster.put(&key, here.clone()).await.unwrap();
        let after =
            update(&cluster, &key, v1::Anchor { id: before.id.clone(), ..change }, path).await;
        let mut events = Vec::new();
        while events.len() < 2 {
            events.extend(stream.message().await.unwrap().unwrap().events);
        }
        let [created, left] = events.try_into().unwrap();
        assert_eq!((created.anchor_after, left.r#type()), (None, Type::Left));
        assert_eq!((left.anchor, left.anchor_after), (Some(before), is_shown.then_some(after)));
    }
    drop(stream);
    cluster.stop_all().await;
}
