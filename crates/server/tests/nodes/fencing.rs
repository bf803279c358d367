//! Nodes of a region that was failed over, and salvage.

use anchorhold_model::Timestamp;
use anchorhold_model::catalog::Failover;
use anchorhold_proto::admin_v1::backup_service_client::BackupServiceClient;
use anchorhold_proto::admin_v1::{self, CreateAccountRequest};
use anchorhold_proto::failure::HEADER_SALVAGE;
use anchorhold_proto::v1::routing_service_client::RoutingServiceClient;
use anchorhold_proto::{Reason, reason_of, v1};
use anchorhold_server::NodeError;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;

use crate::cluster::{ADMIN_KEY, Cluster, Running, eventually, geo};

const SOUTH: usize = 3;

fn node(cluster: &Cluster, number: usize) -> &Running {
    cluster.nodes[number].as_ref().unwrap()
}

async fn readyz(node: &Running) -> String {
    let mut stream = TcpStream::connect(node.addresses().http.unwrap()).await.unwrap();
    stream.write_all(b"GET /readyz HTTP/1.0\r\n\r\n").await.unwrap();
    let mut answer = String::new();
    stream.read_to_string(&mut answer).await.unwrap();
    answer
}

async fn assert_serves_nothing(node: &Running) {
    let answer = readyz(node).await;
    assert!(answer.contains(" 503 ") && answer.contains("this node is fenced"), "{answer}");
    assert!(answer.contains("--changed-since 2027-01-15T07:59:50Z"), "{answer}");
    eventually("the client port is closed", || async {
        TcpStream::connect(node.addresses().client).await.err()
    })
    .await;
}

fn for_salvage<T>(message: T) -> tonic::Request<T> {
    let mut request = tonic::Request::new(message);
    request.metadata_mut().insert(HEADER_SALVAGE, "true".parse().unwrap());
    request
}

/// Node 0 refuses reads that do not ask for salvage, and those of backups even if they do.
async fn assert_misleads_nobody(cluster: &Cluster, key: &str, anchor: &v1::Anchor) {
    let get = || v1::GetAnchorRequest { id: anchor.id.clone(), read: None };
    let mut backups = BackupServiceClient::new(cluster.authorized(0, ADMIN_KEY));
    for refused in [
        cluster.anchors(0, key).get_anchor(get()).await.unwrap_err(),
        cluster.anchors(0, "ahk_later_0123456789abcdef").get_anchor(get()).await.unwrap_err(),
        cluster.anchors(0, key).list_anchors(v1::ListAnchorsRequest::default()).await.unwrap_err(),
        cluster
            .accounts(0)
            .list_accounts(admin_v1::ListAccountsRequest::default())
            .await
            .unwrap_err(),
        backups
            .list_backup_accounts(for_salvage(admin_v1::ListBackupAccountsRequest::default()))
            .await
            .unwrap_err(),
        backups
            .list_changed_shards(for_salvage(admin_v1::ListChangedShardsRequest::default()))
            .await
            .unwrap_err(),
        backups
            .get_stored_anchors(for_salvage(admin_v1::GetStoredAnchorsRequest::default()))
            .await
            .unwrap_err(),
    ] {
        assert_eq!(reason_of(&refused), Some(Reason::NodeFenced), "{refused}");
    }
}

/// Node 0 reads through other fenced nodes, leads its clients nowhere else, and writes nothing.
async fn assert_salvages(cluster: &Cluster, key: &str, anchor: &v1::Anchor) {
    let listed = eventually("the old region answers", || async {
        cluster
            .anchors(0, key)
            .list_anchors(for_salvage(v1::ListAnchorsRequest::default()))
            .await
            .ok()
    })
    .await;
    assert_eq!(listed.into_inner().anchors, std::slice::from_ref(anchor));
    let mut client = cluster.anchors(0, key);
    let get = for_salvage(v1::GetAnchorRequest { id: anchor.id.clone(), read: None });
    assert_eq!(client.get_anchor(get).await.unwrap().into_inner().anchor.as_ref(), Some(anchor));

    let create = v1::CreateAnchorRequest::from(geo(1.0, 2.0, 3.0));
    let delete = v1::DeleteAnchorRequest { id: anchor.id.clone(), ..Default::default() };
    let account = CreateAccountRequest { name: "two".to_owned(), ..Default::default() };
    for refused in [
        client.create_anchor(for_salvage(create)).await.unwrap_err(),
        client.delete_anchor(delete).await.unwrap_err(),
        cluster.accounts(0).create_account(account).await.unwrap_err(),
    ] {
        assert_eq!(reason_of(&refused), Some(Reason::NodeFenced), "{refused}");
    }

    let mut request = for_salvage(v1::GetRoutesRequest::default());
    request.metadata_mut().insert("authorization", format!("Bearer {key}").parse().unwrap());
    let routes = RoutingServiceClient::new(cluster.channel(0)).get_routes(request).await;
    let addresses: Vec<_> =
        routes.unwrap().into_inner().nodes.into_iter().map(|node| node.address).collect();
    assert_eq!(addresses, [node(cluster, 0).addresses().client.to_string()]);
    assert!(readyz(node(cluster, 0)).await.contains(" 503 "));
    assert_eq!(crate::readiness::readyz_status(node(cluster, 0).addresses().client).await, 503);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_fenced_node_serves_nothing_but_reads_for_salvage() {
    let mut cluster = Cluster::start_with(4, |config| {
        config.region = if config.zone == "zone-3" { "south" } else { "north" }.to_owned();
    })
    .await;
    let key = cluster.account("one", 2).await;
    let create = v1::CreateAnchorRequest::from(geo(48.1, 11.5, 520.0));
    let created = cluster.anchors(0, &key).create_anchor(create).await.unwrap();
    let anchor = created.into_inner().anchor.unwrap();
    cluster.stop(2).await;
    let refused = cluster.try_restart(2, |config| config.salvage = true).await;
    assert!(matches!(refused, Err(NodeError::NotFenced)), "{refused:?}");

    // Running nodes hear of it, and break even a connection that is idle.
    let mut idle = TcpStream::connect(node(&cluster, 0).addresses().client).await.unwrap();
    let failover = Failover {
        epoch: 2,
        region: "north".to_owned(),
        without: [].into(),
        last_sync_time: Timestamp(1_800_000_000_000),
    };
    node(&cluster, SOUTH).core().host.record_failover(failover).await.unwrap();
    eventually("north is fenced", || async {
        [0, 1].iter().all(|north| node(&cluster, *north).core().host.is_fenced()).then_some(())
    })
    .await;
    assert_serves_nothing(node(&cluster, 0)).await;
    drop(idle.read_to_end(&mut Vec::new()).await);

    // One that was down asks before it serves. One that knew needs nobody.
    cluster.restart(2).await;
    assert_serves_nothing(node(&cluster, 2)).await;
    cluster.stop_all().await;
    cluster.restart(1).await;
    assert_serves_nothing(node(&cluster, 1)).await;

    cluster.restart(2).await;
    cluster.try_restart(0, |config| config.salvage = true).await.unwrap();
    assert_salvages(&cluster, &key, &anchor).await;
    assert_misleads_nobody(&cluster, &key, &anchor).await;

    // Without a leader among the fenced nodes, the error names the read that needs none.
    cluster.stop(1).await;
    cluster.stop(2).await;
    eventually("the error names LOCAL reads", || async {
        let mut list = for_salvage(v1::ListAnchorsRequest::default());
        list.set_timeout(std::time::Duration::from_millis(500));
        let refused = cluster.anchors(0, &key).list_anchors(list).await.err()?;
        eprintln!("{refused}");
        refused.message().contains("--consistency local").then_some(())
    })
    .await;

    cluster.stop_all().await;
    std::fs::write(cluster.dir(0).join("failovers"), "[]").unwrap();
    let refused = cluster.try_restart(0, |_| {}).await.unwrap_err().to_string();
    assert!(refused.contains("failovers is damaged"), "{refused}");
}
