//! One subject among many: turns, limits for each creator, blocks, and who calls.

use std::time::Duration;

use anchorhold_model::catalog::{AccessChange, BLOCKS_MAX, CatalogCommand, subject_hash};
use anchorhold_model::{AccountNumber, Timestamp};
use anchorhold_proto::admin_v1::backup_service_client::BackupServiceClient;
use anchorhold_proto::admin_v1::cluster_service_client::ClusterServiceClient;
use anchorhold_proto::convert::{SubjectRecords, time_from_wire};
use anchorhold_proto::v1::AccessRole::Reader;
use anchorhold_proto::v1::localize_request::Prior;
use anchorhold_proto::v1::token_service_client::TokenServiceClient;
use anchorhold_proto::v1::watch_service_client::WatchServiceClient;
use anchorhold_proto::{Reason, ReceivedFailure, admin_v1, v1};
use futures::future::join_all;
use tonic::Status;

use crate::administrators::{add_named_keys, named_key};
use crate::cluster::{ADMIN_KEY, Cluster, eventually, geo};
use crate::credentials::{own_terms, reason, terms};
use crate::localize;
use crate::privacy::start;

async fn limit(cluster: &Cluster, key: &str, quota: admin_v1::Quota) {
    let (account, quota) = (cluster.who(0, key).await.unwrap().account, Some(quota));
    let request = admin_v1::SetQuotaRequest { account, quota, ..Default::default() };
    cluster.accounts(0).set_quota(request).await.unwrap();
}

async fn block(
    cluster: &Cluster,
    key: &str,
    subject: &str,
    seconds: Option<i64>,
) -> Result<bool, Reason> {
    let duration = seconds.map(|seconds| prost_types::Duration { seconds, nanos: 0 });
    let request =
        v1::BlockSubjectRequest { subject: subject.to_owned(), duration, ..Default::default() };
    let blocked = TokenServiceClient::new(cluster.authorized(0, key)).block_subject(request).await;
    blocked.map(|it| it.into_inner().expire_time.is_some()).map_err(reason)
}

/// Creates an anchor with a map.
async fn host(cluster: &Cluster, token: &str, map: &v1::FeatureMap) -> Result<String, Status> {
    let mut anchors = cluster.anchors(0, token);
    let created = anchors.create_anchor(v1::CreateAnchorRequest::from(geo(47.0, 8.5, 0.0))).await?;
    let (id, feature_map) = (created.into_inner().anchor.unwrap().id, Some(map.clone()));
    let set = v1::SetFeatureMapRequest { id: id.clone(), feature_map, ..Default::default() };
    anchors.set_feature_map(set).await.map(|_| id)
}

#[tokio::test(flavor = "multi_thread")]
async fn beside_a_subject_that_floods_maps_and_frames_no_call_of_another_fails() {
    let mut cluster = Cluster::start_with(1, |config| {
        config.limits.subject_calls_per_second = 0;
        config.limits.localize_threads = 1;
        // Without turns, the flood holds all three places of the account.
        config.limits.localize_queue_max = 4;
        add_named_keys(config);
    })
    .await;
    let key = cluster.account("app", 8).await;
    let (bytes, creator_bytes) = (Some(8 << 20), Some(2 << 20));
    limit(&cluster, &key, admin_v1::Quota { bytes, creator_bytes, ..Default::default() }).await;
    let loud = cluster.token(&key, own_terms("loud")).await.unwrap();
    let quiet = cluster.token(&key, own_terms("quiet")).await.unwrap();
    let scene = localize::recipe().scene(1).unwrap();
    let map = localize::map_of(&scene);
    let ids = vec![host(&cluster, &quiet, &map).await.unwrap()];
    let frame = localize::request(&scene, Prior::Anchors(v1::AnchorIds { ids }));

    let large = v1::FeatureMap { format: "mine".to_owned(), content: vec![7; 900 << 10].into() };
    let stored = join_all((0..12).map(|_| host(&cluster, &loud, &large))).await;
    let refused = Vec::from_iter(stored.iter().filter_map(|it| it.as_ref().err()));
    assert_eq!(refused.len(), 10);
    assert_eq!(ReceivedFailure::of_status(refused[0]).metadata["resource"], "creator_bytes");
    // One call has work in each shard of the anchors that it names.
    let mut ids = Vec::new();
    for at in 0..8 {
        let place = geo(f64::from(at % 3) * 60.0 - 60.0, f64::from(at) * 45.0 - 170.0, 0.0);
        let id = cluster.put(&key, place).await.unwrap().id;
        let set = v1::SetFeatureMapRequest {
            id: id.clone(),
            feature_map: Some(map.clone()),
            ..Default::default()
        };
        cluster.anchors(0, &key).set_feature_map(set).await.unwrap();
        ids.push(id);
    }
    let wide = localize::request(&scene, Prior::Anchors(v1::AnchorIds { ids }));
    let flood = join_all((0..26).map(|_| async {
        let mut frames = cluster.localizations(0, &loud);
        while frames.localize(wide.clone()).await.map_err(reason).err() != Some(Reason::Internal) {}
    }));
    let others = async {
        for _ in 0..5 {
            host(&cluster, &quiet, &map).await.unwrap();
            let found = cluster.localizations(0, &quiet).localize(frame.clone()).await.unwrap();
            assert_eq!(found.into_inner().anchors.len(), 1);
        }
    };
    tokio::select! {
        _ = flood => panic!("the flood has ended"),
        () = others => {}
    }

    for (admin, is_shown) in [
        (ADMIN_KEY.to_owned(), true),
        (named_key(anchorhold_server::auth::AdminRole::Viewer), false),
    ] {
        let mut client = ClusterServiceClient::new(cluster.authorized(0, &admin));
        eventually("a call is counted", || async {
            cluster.localizations(0, &loud).localize(frame.clone()).await.ok()
        })
        .await;
        let stats = client
            .get_call_stats(admin_v1::GetCallStatsRequest::default())
            .await
            .unwrap()
            .into_inner();
        assert_eq!(stats.subjects.iter().any(|it| it.subject == "loud"), is_shown);
        assert!(stats.methods.iter().any(|it| it.method == "Localize"));
    }
    cluster.stop_all().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn each_creator_has_a_limit_of_its_own_over_all_shards() {
    let mut cluster = start(1).await;
    let key = cluster.account("app", 2).await;
    limit(&cluster, &key, admin_v1::Quota { creator_anchors: Some(4), ..Default::default() }).await;
    let anchor = |at: u32| geo(f64::from(at) * 30.0 - 60.0, f64::from(at) * 70.0 - 140.0, 0.0);
    for subject in ["ann", "bob"] {
        let (token, mut ids) = (cluster.token(&key, own_terms(subject)).await.unwrap(), Vec::new());
        for at in 0..4 {
            ids.push(cluster.put(&token, anchor(at)).await.unwrap().id);
        }
        assert_eq!(cluster.put(&token, anchor(4)).await, Err(Reason::QuotaExceeded));
        let delete = v1::DeleteAnchorRequest::from(ids[0].as_str());
        cluster.anchors(0, &token).delete_anchor(delete).await.unwrap();
        cluster.put(&token, anchor(4)).await.unwrap();
    }
    cluster.put(&key, v1::Anchor { creator: "ann".to_owned(), ..anchor(0) }).await.unwrap();
    let filter = Some(v1::Filter { creator: "ann".to_owned(), ..Default::default() });
    let list = v1::ListAnchorsRequest { filter, ..Default::default() };
    assert_eq!(
        cluster.anchors(0, &key).list_anchors(list).await.unwrap().into_inner().anchors.len(),
        5
    );
    cluster.stop_all().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_block_refuses_one_subject_of_one_account_until_it_ends_or_is_lifted() {
    let mut cluster = start(1).await;
    let (key, other_key) = (cluster.account("app", 1).await, cluster.account("other", 1).await);
    let ann = cluster.token(&key, terms("ann", Reader)).await.unwrap();
    let bob = cluster.token(&key, terms("bob", Reader)).await.unwrap();
    let other_ann = cluster.token(&other_key, terms("ann", Reader)).await.unwrap();
    let mut watches = WatchServiceClient::new(cluster.authorized(0, &ann));
    let mut watch = watches.watch(v1::WatchRequest::default()).await.unwrap().into_inner();
    for (subject, seconds) in [("", None), ("ann", Some(-1)), ("ann", Some(366 * 86_400))] {
        assert_eq!(block(&cluster, &key, subject, seconds).await, Err(Reason::FieldInvalid));
    }

    assert_eq!(block(&cluster, &key, "ann", None).await, Ok(true));
    assert_eq!(cluster.who(0, &ann).await, Err(Reason::SubjectBlocked));
    assert_eq!(cluster.token(&key, terms("ann", Reader)).await, Err(Reason::SubjectBlocked));
    assert!(cluster.who(0, &bob).await.is_ok() && cluster.who(0, &other_ann).await.is_ok());
    let ended = loop {
        if let Err(status) = watch.message().await.map(Option::unwrap) {
            break reason(status);
        }
    };
    assert_eq!(ended, Reason::SubjectBlocked);
    cluster.stop_all().await;
    cluster.restart(0).await;
    cluster.wait_healthy().await;
    assert_eq!(cluster.who(0, &ann).await, Err(Reason::SubjectBlocked));

    assert_eq!(block(&cluster, &key, "ann", Some(0)).await, Ok(false));
    cluster.who(0, &ann).await.unwrap();
    assert_eq!(block(&cluster, &key, "ann", Some(600)).await, Ok(true));
    assert_eq!(block(&cluster, &key, "bob", Some(30 * 86_400)).await, Ok(true));
    let again = v1::BlockSubjectRequest { subject: "bob".to_owned(), ..Default::default() };
    let kept = TokenServiceClient::new(cluster.authorized(0, &key)).block_subject(again).await;
    let now_s = cluster.nodes[0].as_ref().unwrap().core().host.common_wall().0 / 1_000;
    let end_s = kept.unwrap().into_inner().expire_time.unwrap().seconds.unsigned_abs();
    assert!(now_s + 29 * 86_400 < end_s, "{now_s} {end_s}");
    cluster.pass(Duration::from_secs(601));
    eventually("the block ends", || async { cluster.who(0, &ann).await.ok() }).await;
    cluster.stop_all().await;
}

async fn erase(cluster: &Cluster, node: usize, key: &str) -> Result<u32, Reason> {
    let (mut tokens, mut removed) = (TokenServiceClient::new(cluster.authorized(node, key)), 0);
    loop {
        let request = v1::EraseSubjectRequest { subject: "ann".to_owned(), ..Default::default() };
        let response = tokens.erase_subject(request).await.map_err(reason)?.into_inner();
        removed += response.anchors_removed;
        if response.complete {
            return Ok(removed);
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn an_erasure_takes_expired_anchors_and_refuses_their_restore() {
    // One of four nodes has no replica of each shard, and forwards.
    let mut cluster = start(4).await;
    let key = cluster.account("app", 2).await;

    let of = |creator: &str, latitude| v1::Anchor {
        creator: creator.to_owned(),
        ..geo(latitude, 8.5, 0.0)
    };
    let many = v1::BatchCreateAnchorsRequest::from(vec![of("ann", 47.0); 300]);
    cluster.anchors(0, &key).batch_create_anchors(many).await.unwrap();
    let anns = cluster.put(&key, of("ann", -80.0)).await.unwrap();
    let bobs = cluster.put(&key, of("bob", 47.0)).await.unwrap();
    let seconds = bobs.create_time.unwrap().seconds + 60;
    let expire_time = Some(prost_types::Timestamp { seconds, nanos: 0 });
    let expired = cluster.put(&key, v1::Anchor { expire_time, ..of("ann", 47.0) }).await.unwrap();
    cluster.pass(Duration::from_secs(120));
    eventually("it expires", || async {
        let got =
            cluster.anchors(0, &key).get_anchor(v1::GetAnchorRequest::from(&*expired.id)).await;
        (got.map_err(reason).err() == Some(Reason::AnchorNotFound)).then_some(())
    })
    .await;
    assert_eq!(erase(&cluster, 3, &key).await, Ok(302));
    for node in 0..3 {
        assert_eq!(erase(&cluster, node, &key).await, Ok(0));
    }
    assert_eq!(cluster.token(&key, own_terms("ann")).await, Err(Reason::SubjectBlocked));

    // A restore that has begun before the erasure does not know of it.
    let restore = async |include_erased| {
        let item = |it: &v1::Anchor| admin_v1::AnchorToRestore {
            anchor: Some(it.clone()),
            ..Default::default()
        };
        let anchors = vec![item(&anns), item(&bobs)];
        let request =
            admin_v1::RestoreAnchorsRequest { anchors, include_erased, ..Default::default() };
        let mut backups = BackupServiceClient::new(cluster.authorized(1, ADMIN_KEY));
        Vec::from_iter(backups.restore_anchors(request).await.unwrap().into_inner().results())
    };
    use admin_v1::RestoreResult::{Changed, Erased, Expired, Restored};
    assert_eq!(restore(None).await, [Expired, Changed]);
    assert_eq!(restore(Some(false)).await, [Erased, Changed]);
    assert_eq!(restore(Some(true)).await, [Restored, Changed]);
    cluster.stop_all().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_most_erasures_of_an_account_are_restored_backed_up_and_listed() {
    let mut cluster = start(1).await;
    let key = cluster.account("app", 1).await;
    cluster.account("next", 1).await;
    let mut backups = BackupServiceClient::new(cluster.authorized(0, ADMIN_KEY));
    let page = backups.list_backup_accounts(admin_v1::ListBackupAccountsRequest::default()).await;
    let mut account = page.unwrap().into_inner().accounts.remove(0).account.unwrap();
    let delete = admin_v1::DeleteAccountRequest { account: account.number, ..Default::default() };
    cluster.accounts(0).delete_account(delete).await.unwrap();
    let mut records = SubjectRecords::default();
    let time = Timestamp(7);
    let erasure = anchorhold_model::catalog::Erasure { time, is_forgotten: false };
    records.merge((0..100_000).map(|number| (subject_hash(&number.to_string()), erasure)));
    records.write_to(&mut account);
    let (backup_time, accounts) = (account.create_time, vec![account.number]);
    let begin = admin_v1::BeginRestoreRequest {
        account: Some(account.clone()),
        backup_time,
        cuts: Vec::new(),
    };
    eventually("it is created", || async {
        backups.clone().begin_restore(begin.clone()).await.ok()
    })
    .await;
    backups.finish_restore(admin_v1::FinishRestoreRequest { accounts, backup_time }).await.unwrap();
    let page = backups.list_backup_accounts(admin_v1::ListBackupAccountsRequest::default()).await;
    let page = page.unwrap().into_inner().accounts;
    assert!(page.len() == 1 && page[0].account == Some(account));

    eventually("the key is known", || async { cluster.who(0, &key).await.ok() }).await;
    assert_eq!(erase(&cluster, 0, &key).await, Ok(0));
    let mut tokens = TokenServiceClient::new(cluster.authorized(0, &key));
    let (mut request, mut listed) = (v1::ListSubjectsRequest::default(), Vec::new());
    while listed.is_empty() || !request.page_token.is_empty() {
        let page = tokens.list_subjects(request.clone()).await.unwrap().into_inner();
        request.page_token = page.next_page_token;
        listed.extend(page.subjects);
    }
    assert_eq!(listed.len(), 100_000);
    assert_eq!(
        listed
            .iter()
            .filter(|it| it.block_expire_time.is_some() && it.erase_time.is_some())
            .count(),
        1
    );
    cluster.stop_all().await;
}

/// The blocks and erasures that a backup of the only account gets.
async fn backed_up(cluster: &Cluster) -> SubjectRecords {
    let mut backups = BackupServiceClient::new(cluster.authorized(0, ADMIN_KEY));
    let page = backups.list_backup_accounts(admin_v1::ListBackupAccountsRequest::default()).await;
    let account = page.unwrap().into_inner().accounts.remove(0).account.unwrap();
    SubjectRecords::of_account(&account).unwrap()
}

#[tokio::test(flavor = "multi_thread")]
async fn an_erasure_blocks_and_deletes_although_the_account_has_its_most_blocks() {
    let mut cluster = start(1).await;
    let key = cluster.account("app", 1).await;
    let ann = cluster.token(&key, own_terms("ann")).await.unwrap();
    cluster.put(&ann, geo(47.0, 8.5, 0.0)).await.unwrap();
    let host = &cluster.nodes[0].as_ref().unwrap().core().host;
    let end = Timestamp(host.common_wall().0 + 3_600_000);
    let blocks = (0..BLOCKS_MAX).map(|number| (subject_hash(&number.to_string()), end)).collect();
    let command = CatalogCommand::ChangeAccess {
        request_id: None,
        account: AccountNumber(cluster.who(0, &key).await.unwrap().account),
        change: AccessChange::MergeSubjects { blocks, erasures: Vec::new() },
    };
    host.propose_catalog(command, Duration::from_secs(60)).await.unwrap();
    assert_eq!(block(&cluster, &key, "bob", None).await, Err(Reason::QuotaExceeded));

    assert_eq!(erase(&cluster, 0, &key).await, Ok(1));
    assert_eq!(cluster.who(0, &ann).await, Err(Reason::SubjectBlocked));
    assert_eq!(host.catalog().borrow().blocks.len(), BLOCKS_MAX + 1);
    assert!(backed_up(&cluster).await.blocks.contains_key(&subject_hash("ann")));
    assert_eq!(block(&cluster, &key, "ann", Some(0)).await, Ok(false));
    cluster.who(0, &ann).await.unwrap();
    cluster.stop_all().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn forgetting_a_mistaken_erasure_leaves_the_one_before_in_force() {
    use v1::batch_create_anchors_result::Result as Item;
    let mut cluster = start(1).await;
    let key = cluster.account("app", 2).await;
    let anchor = v1::Anchor { creator: "ann".to_owned(), ..geo(47.0, 8.5, 0.0) };
    let mut tokens = TokenServiceClient::new(cluster.authorized(0, &key));
    for is_unblocked in [true, false] {
        let early = cluster.put(&key, anchor.clone()).await.unwrap();
        erase(&cluster, 0, &key).await.unwrap();
        cluster.pass(Duration::from_secs(1));
        if is_unblocked {
            block(&cluster, &key, "ann", Some(0)).await.unwrap();
        }
        let late = cluster.put(&key, anchor.clone()).await.unwrap();
        // A repeated call is no further erasure, and forgets no further one.
        for removed in [1, 0] {
            assert_eq!(erase(&cluster, 0, &key).await, Ok(removed));
        }
        let forget = v1::ForgetErasureRequest { subject: "ann".to_owned(), ..Default::default() };
        for _ in 0..2 {
            tokens.forget_erasure(forget.clone()).await.unwrap();
        }

        let records = backed_up(&cluster).await;
        let times = [&early, &late].map(|it| time_from_wire(it.create_time.unwrap()).unwrap());
        assert_eq!(times.map(|time| records.is_erased("ann", time)), [true, false]);
        let listed = tokens.list_subjects(v1::ListSubjectsRequest::default()).await.unwrap();
        assert!(matches!(&listed.get_ref().subjects[..], [ann] if ann.erase_time.is_some()));
        let undated = v1::Anchor { create_time: None, ..early.clone() };
        let kept =
            v1::BatchCreateAnchorsRequest { keep_ids: true, ..vec![early, undated, late].into() };
        let created = cluster.anchors(0, &key).batch_create_anchors(kept).await.unwrap();
        let reasons = created.into_inner().results.into_iter().map(|it| match it.result.unwrap() {
            Item::Anchor(_) => None,
            Item::Error(error) => ReceivedFailure::of_item(&error).reason,
        });
        let erased = Some(Reason::AnchorErased);
        assert_eq!(Vec::from_iter(reasons), [erased, erased, None]);
    }
    cluster.stop_all().await;
}
