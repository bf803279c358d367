//! A node refuses an account that has its share, and calls that those of many accounts would make late.

use std::time::Duration;

use anchorhold_proto::{Reason, ReceivedFailure, admin_v1, v1};
use futures::StreamExt as _;
use futures::stream::FuturesUnordered;

use crate::cluster::{Cluster, eventually, geo};

#[tokio::test(flavor = "multi_thread")]
async fn an_account_above_its_share_is_refused_without_effect_while_others_are_served() {
    let mut cluster = Cluster::start_with(1, |config| {
        config.limits.requests_max = 2;
        config.limits.deadline_ms_default = config.limits.deadline_ms_max;
    })
    .await;
    let (loud, quiet) = (cluster.account("loud", 1).await, cluster.account("quiet", 1).await);
    // Lists stay open while there is no room for a scan.
    let core = std::sync::Arc::clone(cluster.nodes[0].as_ref().unwrap().core());
    let no_room = crate::cluster::hold_all_scans(&core).await;
    let list = || {
        let mut client = cluster.anchors(0, &loud);
        async move { client.list_anchors(v1::ListAnchorsRequest::default()).await }
    };
    // Two are open, two wait, and one is refused.
    let mut lists: FuturesUnordered<_> = (0..5).map(|_| list()).collect();
    let refused = ReceivedFailure::of_status(&lists.next().await.unwrap().unwrap_err());
    assert_eq!(refused.reason, Some(Reason::Overloaded));
    assert!(refused.retry_after.is_some());

    let create = || v1::CreateAnchorRequest::from(geo(1.0, 2.0, 0.0));
    let refused = cluster.anchors(0, &loud).create_anchor(create()).await.unwrap_err();
    assert_eq!(ReceivedFailure::of_status(&refused).reason, Some(Reason::Overloaded));
    cluster.anchors(0, &quiet).create_anchor(create()).await.unwrap();
    cluster.accounts(0).list_accounts(admin_v1::ListAccountsRequest::default()).await.unwrap();

    drop(no_room);
    let served = lists.map(|listed| listed.unwrap().into_inner().anchors.len());
    assert_eq!(served.collect::<Vec<_>>().await, [0; 4]);
    assert_eq!(list().await.unwrap().into_inner().anchors, []);
    cluster.stop_all().await;
}

const ACCOUNTS: usize = 10;
const CALL_INTERVAL: Duration = Duration::from_millis(100);

fn with_deadline<Message>(message: Message) -> tonic::Request<Message> {
    let mut request = tonic::Request::new(message);
    request.set_timeout(Duration::from_secs(3));
    request
}

#[tokio::test(flavor = "multi_thread")]
async fn a_call_that_many_accounts_would_make_late_is_refused_until_their_calls_end() {
    let mut cluster = Cluster::start(1).await;
    let mut clients = Vec::new();
    for number in 0..ACCOUNTS {
        clients.push(cluster.anchors(0, &cluster.account(&format!("app-{number}"), 1).await));
    }
    let core = std::sync::Arc::clone(cluster.nodes[0].as_ref().unwrap().core());
    let no_room = crate::cluster::hold_all_scans(&core).await;
    let list = || with_deadline(v1::ListAnchorsRequest::default());
    let lists = (0..20).zip(clients.iter().cycle()).map(|(number, client)| async move {
        tokio::time::sleep(number * CALL_INTERVAL).await;
        client.clone().list_anchors(list()).await.unwrap_err()
    });
    let errors = futures::future::join_all(lists).await;
    let refused = errors.iter().find(|error| error.message().contains("too many open calls"));
    let refused = ReceivedFailure::of_status(refused.unwrap_or_else(|| panic!("{errors:?}")));
    assert_eq!(refused.reason, Some(Reason::Overloaded));
    assert!(refused.retry_after.is_some());

    drop(no_room);
    for client in &mut clients {
        client.list_anchors(list()).await.unwrap();
    }
    cluster.stop_all().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn calls_that_wait_for_a_leader_are_no_overload() {
    let mut cluster = Cluster::start(3).await;
    let mut anchors = Vec::new();
    for number in 0..ACCOUNTS {
        let mut client = cluster.anchors(0, &cluster.account(&format!("app-{number}"), 1).await);
        let created = client.create_anchor(v1::CreateAnchorRequest::from(geo(1.0, 2.0, 0.0))).await;
        anchors.push((client, created.unwrap().into_inner().anchor.unwrap().id));
    }
    cluster.stop(1).await;
    cluster.stop(2).await;
    let core = std::sync::Arc::clone(cluster.nodes[0].as_ref().unwrap().core());
    eventually("the node knows that no shard has a leader", || async {
        let mut leaders = core.host.replicas().into_iter().filter_map(|replica| replica.leader());
        // An idle leader finds out when it is asked.
        for replica in core.host.replicas() {
            let level = anchorhold_consensus::ReadLevel::Linearizable;
            drop(replica.read_barrier(level, CALL_INTERVAL).await);
        }
        leaders.all(|leader| core.host.is_silent(leader.node_id)).then_some(())
    })
    .await;
    let gets = (0..20).zip(anchors.iter().cycle()).map(|(number, (client, id))| async move {
        tokio::time::sleep(number * CALL_INTERVAL).await;
        let get = with_deadline(v1::GetAnchorRequest { id: id.clone(), read: None });
        ReceivedFailure::of_status(&client.clone().get_anchor(get).await.unwrap_err()).reason
    });
    let reasons = futures::future::join_all(gets).await;
    assert!(!reasons.contains(&Some(Reason::Overloaded)), "{reasons:?}");
    cluster.stop_all().await;
}
