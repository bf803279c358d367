//! A node at its limit refuses only the account that has its share.

use anchorhold_proto::{Reason, ReceivedFailure, admin_v1, v1};
use futures::StreamExt as _;
use futures::stream::FuturesUnordered;

use crate::cluster::{Cluster, geo};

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
