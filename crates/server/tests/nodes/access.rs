//! Keys and accounts, and nodes that have not heard of them yet.

use anchorhold_proto::{Reason, admin_v1, v1};
use tonic::Code;

use crate::cluster::{Cluster, eventually, geo, request_id};
use crate::credentials::reason;
use crate::slow_disk::{leader_of_catalog, with_stalled_log};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_that_is_behind_never_calls_a_key_unknown_that_the_cluster_knows() {
    let mut cluster = Cluster::start(1).await;
    let key = cluster.account("a", 1).await;
    cluster.add(1).await;
    let core = cluster.nodes[1].as_ref().unwrap().core().clone();
    assert!(
        core.is_catalog_confirmed() || core.unready().is_some(),
        "ready before its catalog is known to be current"
    );
    let anchors = cluster.anchors(1, &key);
    eventually("the key opens the new node", || {
        let mut anchors = anchors.clone();
        async move {
            let anchor = Some(geo(52.5, 13.4, 30.0));
            let request = v1::CreateAnchorRequest { anchor, ..Default::default() };
            match anchors.create_anchor(request).await {
                Ok(_) => Some(()),
                Err(status) => {
                    assert_ne!(status.code(), Code::Unauthenticated, "{status:?}");
                    None
                }
            }
        }
    })
    .await;
    // A known key needs no more than the copy that is here: who is asked for others is another matter.
    eventually("the catalog is current", || async { core.is_catalog_confirmed().then_some(()) })
        .await;
    // A key that nobody knows is refused all the same.
    let mut strangers = cluster.anchors(1, "ahk_none_0123456789abcdef0123");
    let refused = strangers.get_anchor(v1::GetAnchorRequest::default()).await.unwrap_err();
    assert_eq!(refused.code(), Code::Unauthenticated, "{refused:?}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_that_is_behind_never_says_that_the_cluster_has_no_such_account_or_shard() {
    let mut cluster = Cluster::start(3).await;
    cluster.stop(2).await;
    let created = eventually("an account is made without the node", || {
        let mut accounts = cluster.accounts(0);
        let (name, request_id) = ("late".to_owned(), request_id(1));
        let request = admin_v1::CreateAccountRequest { name, request_id, ..Default::default() };
        async move { accounts.create_account(request).await.ok()?.into_inner().account }
    })
    .await;
    cluster.stop(0).await;
    cluster.stop(1).await;
    // Nobody can tell it what it has missed.
    cluster.restart(2).await;
    let name = admin_v1::get_account_request::Account::Name(created.name.clone());
    let by_name = admin_v1::GetAccountRequest { account: Some(name) };
    let refused = cluster.accounts(2).get_account(by_name.clone()).await.unwrap_err();
    assert_eq!(refused.code(), Code::Unavailable, "{refused:?}");
    let all = admin_v1::ListAccountsRequest::default();
    let refused = cluster.accounts(2).list_accounts(all).await.unwrap_err();
    assert_eq!(refused.code(), Code::Unavailable, "{refused:?}");
    let cuts = admin_v1::lay_out_account_request::Layout::Cuts(admin_v1::LayoutCuts::default());
    let layout = admin_v1::LayOutAccountRequest {
        account: created.number,
        layout: Some(cuts),
        ..Default::default()
    };
    let refused = cluster.accounts(2).lay_out_account(layout).await.unwrap_err();
    assert_eq!(refused.code(), Code::Unavailable, "{refused:?}");
    let shard = admin_v1::ExplainShardRequest { shard_id: 1_000_000 };
    let refused = cluster.placement(2).explain_shard(shard).await.unwrap_err();
    assert_eq!(refused.code(), Code::Unavailable, "{refused:?}");

    cluster.restart(0).await;
    cluster.restart(1).await;
    let found = eventually("the node has heard of the account", || {
        let (mut accounts, by_name) = (cluster.accounts(2), by_name.clone());
        async move {
            match accounts.get_account(by_name).await {
                Ok(found) => found.into_inner().account,
                Err(status) => {
                    assert_ne!(status.code(), Code::NotFound, "{status:?}");
                    None
                }
            }
        }
    })
    .await;
    assert_eq!(found.number, created.number);
    cluster.stop_all().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn no_node_shows_an_account_without_its_new_key_and_none_needs_a_quorum_to_show_it() {
    async fn named_keys(cluster: &Cluster, node: usize) -> Result<usize, Reason> {
        let account = Some(admin_v1::get_account_request::Account::Name("a".to_owned()));
        let got = cluster.accounts(node).get_account(admin_v1::GetAccountRequest { account }).await;
        Ok(got.map_err(reason)?.into_inner().account.unwrap().named_api_keys.len())
    }
    let mut cluster = Cluster::start(3).await;
    let key = cluster.account("a", 1).await;
    // Node 0 takes the change.
    let follower = if leader_of_catalog(&cluster) == Some(2) { 1 } else { 2 };
    assert_eq!(named_keys(&cluster, follower).await, Ok(0));
    let while_behind = with_stalled_log(cluster.dir(follower), async {
        cluster.named_key(&key, v1::AccessRole::Reader).await;
        named_keys(&cluster, follower).await
    });
    assert_eq!(while_behind.await, Err(Reason::CatalogUnavailable));
    for node in 0..3 {
        assert_eq!(named_keys(&cluster, node).await, Ok(1));
    }
    cluster.stop(0).await;
    cluster.stop(3 - follower).await;
    assert_eq!(named_keys(&cluster, follower).await, Ok(1));
    cluster.stop_all().await;
}
