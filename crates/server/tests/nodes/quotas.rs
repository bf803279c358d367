//! Usage and quotas.

use std::time::Duration;

use anchorhold_model::Timestamp;
use anchorhold_proto::admin_v1::{self, Quota};
use anchorhold_proto::convert::time_to_wire;
use anchorhold_proto::v1::batch_create_anchors_result::Result as Created;
use anchorhold_proto::{Reason, v1};
use futures::future::join_all;
use tonic::Status;

use crate::cluster::{Cluster, eventually, geo, request_id};
use crate::credentials::{own_terms, reason};
use crate::regions::scrape;

const MIB: u64 = 1 << 20;

/// An account of a cluster.
struct Tenant<'a> {
    cluster: &'a Cluster,
    key: String,
    account: u32,
}

/// Anchors all over Earth, and so in all shards.
fn anchor(number: u32) -> v1::Anchor {
    geo(f64::from(number * 37 % 160) - 80.0, f64::from(number * 101 % 358) - 179.0, 0.0)
}

impl<'a> Tenant<'a> {
    async fn new(cluster: &'a Cluster, name: &str, shards: u32) -> Self {
        let key = cluster.account(name, shards).await;
        Self { cluster, account: cluster.who(0, &key).await.unwrap().account, key }
    }

    async fn limit(&self, quota: Quota) -> Result<(), Reason> {
        let (account, quota) = (self.account, Some(quota));
        let request = admin_v1::SetQuotaRequest { account, quota, ..Default::default() };
        self.cluster.accounts(0).set_quota(request).await.map(drop).map_err(reason)
    }

    async fn usage(&self) -> admin_v1::Usage {
        let request = admin_v1::GetQuotaRequest { account: self.account };
        self.cluster.accounts(0).get_quota(request).await.unwrap().into_inner().usage.unwrap()
    }

    /// The same number is the same request.
    async fn create(&self, node: usize, number: u32) -> Result<String, Status> {
        let (anchor, request_id) = (Some(anchor(number)), request_id(1 + u128::from(number)));
        let mut anchors = self.cluster.anchors(node, &self.key);
        let created = anchors.create_anchor(v1::CreateAnchorRequest { anchor, request_id }).await?;
        Ok(created.into_inner().anchor.unwrap().id)
    }

    async fn set_map(&self, node: usize, id: &str, bytes: u64) -> Result<(), Reason> {
        let content = vec![7; usize::try_from(bytes).unwrap()].into();
        let feature_map = Some(v1::FeatureMap { format: "mine".to_owned(), content });
        let request =
            v1::SetFeatureMapRequest { id: id.to_owned(), feature_map, ..Default::default() };
        self.cluster
            .anchors(node, &self.key)
            .set_feature_map(request)
            .await
            .map(drop)
            .map_err(reason)
    }

    async fn set_note(&self, id: &str, bytes: usize) -> Result<(), Reason> {
        let properties = [("note".to_owned(), "x".repeat(bytes))].into();
        let anchor = v1::Anchor { id: id.to_owned(), properties, ..Default::default() };
        let mut anchors = self.cluster.anchors(0, &self.key);
        anchors.update_anchor(v1::UpdateAnchorRequest::from(anchor)).await.map(drop).map_err(reason)
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn maps_sent_through_all_nodes_at_once_stop_near_the_quota_and_the_neighbour_is_served() {
    let mut cluster = Cluster::start(3).await;
    let (loud, quiet) =
        (Tenant::new(&cluster, "loud", 4).await, Tenant::new(&cluster, "quiet", 1).await);
    let ids = join_all((0..60).map(|number| loud.create(0, number))).await;
    loud.limit(Quota { bytes: Some(20 * MIB), ..Quota::default() }).await.unwrap();
    // All 60 MiB are in flight together.
    let uploads =
        ids.iter().enumerate().map(|(at, id)| loud.set_map(at % 3, id.as_ref().unwrap(), MIB));
    let neighbour = async {
        for number in 0..9 {
            let id = quiet.create(number as usize % 3, number).await.unwrap();
            quiet.set_map(0, &id, 1_000).await.unwrap();
        }
    };
    let (uploads, ()) = tokio::join!(join_all(uploads), neighbour);
    assert!(
        uploads.iter().all(|it| matches!(it, Ok(()) | Err(Reason::QuotaExceeded))),
        "{uploads:?}"
    );
    let stored = uploads.iter().flatten().count() as u64;
    // A tenth of the quota, and one map for each other node.
    assert!((19..=24).contains(&stored), "{stored}");

    // The list takes usage from the nodes' reports, which may lag.
    let listed = eventually("the list shows the usage", || async {
        let request = admin_v1::ListAccountsRequest::default();
        let listed =
            cluster.accounts(1).list_accounts(request).await.unwrap().into_inner().accounts;
        let usage = listed.iter().map(|it| it.usage.map(|it| (it.anchors, it.bytes / MIB)));
        usage.eq([Some((60, stored)), Some((9, 0))]).then_some(listed)
    })
    .await;
    assert_eq!((listed[0].quota.unwrap().bytes, listed[1].quota), (Some(20 * MIB), None));
    let metrics = eventually("the catalog's leader shows the usage", || async {
        let metrics = join_all((0..3).map(|node| scrape(&cluster, node))).await.concat();
        metrics.contains("anchorhold_account_anchors{").then_some(metrics)
    })
    .await;
    let value = |series: &str| -> f64 {
        metrics.lines().find_map(|line| line.strip_prefix(series)).unwrap().trim().parse().unwrap()
    };
    let label = format!("account=\"{}\"", loud.account);
    assert_eq!(value(&format!("anchorhold_account_anchors{{{label}}}")).to_string(), "60");
    assert!(
        0.9 < value(&format!("anchorhold_account_quota_used_ratio{{{label},resource=\"bytes\"}}"))
    );
    cluster.stop_all().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_full_account_can_read_retry_and_delete_and_then_create_again() {
    let mut cluster = Cluster::start(1).await;
    let tenant = Tenant::new(&cluster, "a", 2).await;
    tenant.limit(Quota { anchors: Some(25), ..Quota::default() }).await.unwrap();
    let first = tenant.create(0, 0).await.unwrap();
    let named = |number| v1::Anchor { alias: format!("a-{number}"), ..anchor(number) };
    let batch = v1::BatchCreateAnchorsRequest::from(Vec::from_iter((1..40).map(named)));
    let mut anchors = cluster.anchors(0, &tenant.key);
    let results = anchors.batch_create_anchors(batch).await.unwrap().into_inner().results;
    assert_eq!(results.len(), 39);
    for (item, result) in results.into_iter().enumerate() {
        match result.result.unwrap() {
            Created::Anchor(anchor) => {
                assert!(item < 24 && anchor.alias == format!("a-{}", item + 1))
            }
            Created::Error(error) => {
                assert!(24 <= item && error.reason == "QUOTA_EXCEEDED", "{item}: {error:?}");
                let facts = ["resource", "limit", "used"].map(|key| error.metadata[key].as_str());
                assert_eq!(facts, ["anchors", "25", "25"]);
            }
        }
    }
    assert_eq!(tenant.usage().await.anchors, 25);
    assert_eq!(tenant.create(0, 0).await.unwrap(), first, "a retry adds nothing");
    assert_eq!(tenant.create(0, 99).await.map_err(reason), Err(Reason::QuotaExceeded));
    tenant.set_map(0, &first, 1_000).await.unwrap();
    anchors.get_anchor(v1::GetAnchorRequest::from(first.as_str())).await.unwrap();
    anchors.delete_anchor(v1::DeleteAnchorRequest::from(first.as_str())).await.unwrap();
    // Its refused create has left no claim of the alias.
    anchors.create_anchor(v1::CreateAnchorRequest::from(named(39))).await.unwrap();

    let clear = admin_v1::ClearQuotaRequest { account: tenant.account, ..Default::default() };
    cluster.accounts(0).clear_quota(clear).await.unwrap();
    let id = tenant.create(0, 99).await.unwrap();
    tenant.set_map(0, &id, 5_000).await.unwrap();
    tenant.set_note(&id, 100).await.unwrap();
    let key = cluster.token(&tenant.key, own_terms("ann")).await.unwrap();
    let phone = Tenant { key, ..tenant };
    let own = phone.create(0, 100).await.unwrap();
    tenant.limit(Quota { bytes: Some(1_000), ..Quota::default() }).await.unwrap();
    let exceeded = Err(Reason::QuotaExceeded);
    assert_eq!(tenant.set_map(0, &id, 5_001).await, exceeded);
    assert_eq!(phone.set_map(0, &own, 100).await, exceeded);
    assert_eq!(tenant.set_note(&id, 101).await, exceeded);
    assert_eq!(tenant.set_map(0, &id, 5_000).await, Ok(()));
    assert_eq!(tenant.set_note(&id, 50).await, Ok(()));
    anchors.delete_feature_map(v1::DeleteFeatureMapRequest::from(id.as_str())).await.unwrap();
    cluster.stop_all().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_quota_of_calls_limits_its_account_only_and_a_wrong_quota_is_refused() {
    let mut cluster = Cluster::start(1).await;
    let (loud, quiet) =
        (Tenant::new(&cluster, "loud", 1).await, Tenant::new(&cluster, "quiet", 1).await);
    let rate = |rate| Quota { calls_per_second: Some(rate), ..Quota::default() };
    for wrong in [Quota::default(), rate(0)] {
        assert_eq!(loud.limit(wrong).await, Err(Reason::FieldInvalid));
    }
    let nobody = Tenant { cluster: &cluster, key: String::new(), account: 4_000 };
    assert_eq!(nobody.limit(rate(1)).await, Err(Reason::AccountNotFound));
    loud.limit(rate(1)).await.unwrap();
    let answers = join_all((0..30).map(|_| cluster.who(0, &loud.key))).await;
    assert!(answers.iter().any(Result::is_ok) && answers.contains(&Err(Reason::RateLimited)));
    assert!(join_all((0..30).map(|_| cluster.who(0, &quiet.key))).await.iter().all(Result::is_ok));
    cluster.stop_all().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn expired_anchors_do_not_hold_the_quota() {
    let mut cluster = Cluster::start(1).await;
    let tenant = Tenant::new(&cluster, "a", 2).await;
    tenant.limit(Quota { anchors: Some(5), ..Quota::default() }).await.unwrap();
    let now_ms = cluster.nodes[0].as_ref().unwrap().core().clock.wall().0;
    let expire_time = Some(time_to_wire(Timestamp(now_ms + 600_000)));
    let mut anchors = cluster.anchors(0, &tenant.key);
    for number in 0..4 {
        let anchor = v1::Anchor { expire_time, ..anchor(number) };
        anchors.create_anchor(v1::CreateAnchorRequest::from(anchor)).await.unwrap();
    }
    tenant.create(0, 4).await.unwrap();
    assert_eq!(tenant.create(0, 5).await.map_err(reason), Err(Reason::QuotaExceeded));

    cluster.pass(Duration::from_secs(601));
    for number in 5..9 {
        tenant.create(0, number).await.unwrap();
    }
    assert_eq!(tenant.create(0, 9).await.map_err(reason), Err(Reason::QuotaExceeded));
    eventually("5 are shown", || async { (tenant.usage().await.anchors == 5).then_some(()) }).await;
    cluster.stop_all().await;
}
