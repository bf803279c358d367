//! One cluster moves from plaintext to TLS, keeps strangers out, and changes its CA under load.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use anchorhold_consensus::CallError;
use anchorhold_proto::peer_v1::peer_client::PeerClient;
use anchorhold_proto::peer_v1::{CallRequest, JoinRequest};
use anchorhold_proto::{Reason, reason_of, v1};
use anchorhold_server::node::data_dir::DataDir;
use anchorhold_server::{Node, NodeConfig, NodeError, NodeSeams, TlsConfig, TlsMode};
use anchorhold_tls::generate::{Authority, Kind, Request};
use anchorhold_tls::{Connector, HandshakeError, NodeSettings, NodeTls, Protocol};
use bytes::Bytes;
use tempfile::TempDir;
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _};
use tokio::net::{TcpListener, TcpStream};
use tonic::transport::Endpoint;

use crate::cluster::{Cluster, Running, eventually, geo, request_id};
use crate::healing::{read_all, write};

const HOST: &str = "127.0.0.1";

/// The files that all nodes share.
pub(crate) struct Files(TempDir);

impl Files {
    pub(crate) fn new(ca: &Authority, trusted: &[&Authority]) -> Self {
        let files = Self(tempfile::tempdir().unwrap());
        files.issue(ca, "first");
        files.trust(trusted);
        files
    }

    pub(crate) fn issue(&self, ca: &Authority, name: &str) {
        let (name, hosts) = (name.to_owned(), vec![HOST.to_owned()]);
        let issued = ca.issue(&Request { name, hosts, kind: Kind::Node, days: 365 }).unwrap();
        std::fs::write(self.0.path().join("crt"), issued.certificate_pem).unwrap();
        std::fs::write(self.0.path().join("key"), issued.key_pem).unwrap();
    }

    pub(crate) fn trust(&self, cas: &[&Authority]) {
        let bundle: String = cas.iter().map(|ca| ca.certificate_pem()).collect();
        std::fs::write(self.0.path().join("ca"), bundle).unwrap();
    }

    pub(crate) fn config(&self, mode: TlsMode) -> TlsConfig {
        let [cert_file, key_file, ca_file] =
            ["crt", "key", "ca"].map(|name| Some(self.0.path().join(name)));
        TlsConfig { cert_file, key_file, ca_file, mode, ..TlsConfig::default() }
    }

    pub(crate) fn load(&self) -> NodeTls {
        let [cert_file, key_file, ca_file] = ["crt", "key", "ca"].map(|it| self.0.path().join(it));
        let (peer_host, client_host) = (HOST.to_owned(), HOST.to_owned());
        let client_port_files = None;
        let settings = NodeSettings {
            cert_file,
            key_file,
            ca_file,
            client_port_files,
            peer_host,
            client_host,
        };
        NodeTls::load(settings).unwrap()
    }
}

fn node(cluster: &Cluster, index: usize) -> &Running {
    cluster.nodes[index].as_ref().unwrap()
}

fn endpoint(address: SocketAddr) -> Endpoint {
    Endpoint::from_shared(format!("http://{address}")).unwrap()
}

async fn wait_until_all_hear_all(cluster: &Cluster) {
    for node in cluster.nodes.iter().flatten() {
        let hears_all = || async { (node.core().poll().await.reports.len() == 3).then_some(()) };
        eventually("a node hears all", hears_all).await;
    }
}

/// Sends an HTTP/1.1 request; the whole response.
async fn http(mut stream: impl AsyncRead + AsyncWrite + Unpin, head: &str, body: &str) -> String {
    let length = body.len();
    let request =
        format!("{head}\r\nhost: a\r\nconnection: close\r\ncontent-length: {length}\r\n\r\n{body}");
    stream.write_all(request.as_bytes()).await.unwrap();
    let mut response = Vec::new();
    stream.read_to_end(&mut response).await.unwrap();
    String::from_utf8_lossy(&response).into_owned()
}

async fn https(cluster: &Cluster, address: SocketAddr, head: &str, body: &str) -> String {
    let stream = TcpStream::connect(address).await.unwrap();
    let stream = cluster.tls.as_ref().unwrap().connect(HOST, stream, Protocol::Http1).await;
    http(stream.unwrap(), head, body).await
}

/// Three rolling restarts; after each single one all nodes reach each other.
async fn move_to_tls(cluster: &mut Cluster, files: &Files, key: &str) -> Vec<String> {
    // The certificates do not name localhost: it is the announced host that counts.
    let first = node(cluster, 0).addresses().peer;
    let detour = BTreeMap::from([(first.to_string(), format!("localhost:{}", first.port()))]);
    let mut ids = Vec::new();
    for mode in [TlsMode::Allowed, TlsMode::Preferred, TlsMode::Required] {
        for index in 0..3 {
            cluster.stop(index).await;
            let restarted = cluster.try_restart(index, |config| {
                config.tls = files.config(mode);
                config.peer_dial.clone_from(&detour);
            });
            restarted.await.unwrap();
            wait_until_all_hear_all(cluster).await;
        }
        // The clients use plaintext until all nodes prefer TLS.
        cluster.wait_healthy().await;
        ids.extend(write(cluster, key, 3, 1 + ids.len() as u128).await);
        if mode == TlsMode::Preferred {
            cluster.tls = Some(Connector::new(files.config(mode).ca_file.as_deref()).unwrap());
        }
    }
    ids
}

async fn strangers_stay_out(cluster: &Cluster, ca: &Authority) {
    let addresses = node(cluster, 0).addresses();
    let other = Authority::new("other", 9).unwrap();
    let stranger = Files::new(&other, &[ca, &other]).load();
    let channels = [
        endpoint(addresses.peer).connect_lazy(),
        cluster.tls.as_ref().unwrap().channel(endpoint(addresses.peer)),
        stranger.peer_channel(None, endpoint(addresses.peer), HOST, |_| {}),
    ];
    for (index, channel) in channels.into_iter().enumerate() {
        let mut peer = PeerClient::new(channel);
        let joined = peer.join(JoinRequest::default()).await.unwrap_err();
        let read = peer.call(CallRequest::default()).await.unwrap_err();
        for status in [joined, read] {
            match index {
                0 => assert_eq!(reason_of(&status), Some(Reason::TlsRequired), "{status}"),
                1 => assert!(std::error::Error::source(&status).is_some(), "answered: {status}"),
                _ => assert!(HandshakeError::find(&status).is_some(), "{status}"),
            }
        }
    }

    let plaintext = endpoint(addresses.client).connect_lazy();
    let mut anchors = v1::anchor_service_client::AnchorServiceClient::new(plaintext);
    let status = anchors.create_anchor(v1::CreateAnchorRequest::default()).await.unwrap_err();
    assert_eq!(reason_of(&status), Some(Reason::TlsRequired), "{status}");
    let stream = TcpStream::connect(addresses.http.unwrap()).await.unwrap();
    let response = http(stream, "GET /metrics HTTP/1.1", "").await;
    assert!(response.starts_with("HTTP/1.1 400") && response.contains("https://"), "{response}");
}

async fn browsers_and_scrapers_are_served_beside_a_stalled_handshake(cluster: &Cluster) {
    let addresses = node(cluster, 0).addresses();
    let mut stalled = TcpStream::connect(addresses.client).await.unwrap();
    stalled.write_all(&[0x16, 3, 1]).await.unwrap();
    let check = "POST /grpc.health.v1.Health/Check HTTP/1.1\r\ncontent-type: application/grpc-web";
    let response = https(cluster, addresses.client, check, "\0\0\0\0\0").await;
    assert!(response.contains("grpc-status:0"), "{response}");
    let still_open = stalled.try_read(&mut [0]).unwrap_err();
    assert_eq!(still_open.kind(), std::io::ErrorKind::WouldBlock);

    let metrics = https(cluster, addresses.http.unwrap(), "GET /metrics HTTP/1.1", "").await;
    for series in [
        "tls_handshake_failures_total{port=\"peer\",reason=\"certificate\"}",
        "tls_handshake_failures_total{port=\"client\",reason=\"plaintext\"}",
        "tls_plaintext_connections_total{port=\"peer\"}",
        "tls_certificate_expiry_timestamp_seconds{certificate=\"ca\"}",
    ] {
        assert!(metrics.contains(series), "{series}");
    }
}

/// Waits until each node lets a holder of `files` in, or none does.
async fn wait_until_admitted(cluster: &Cluster, files: &Files, expected: bool) {
    let tls = files.load();
    for node in cluster.nodes.iter().flatten() {
        eventually("a node has reloaded its files", || async {
            let channel = tls.peer_channel(None, endpoint(node.addresses().peer), HOST, |_| {});
            let status = PeerClient::new(channel).call(CallRequest::default()).await.unwrap_err();
            (HandshakeError::find(&status).is_none() == expected).then_some(())
        })
        .await;
    }
}

/// Replaces the CA while each node takes writes; the anchors that were written.
async fn rotate(cluster: &Cluster, files: &Files, old: &Authority, key: &str) -> Vec<String> {
    let new = Authority::new("new", 3_650).unwrap();
    let is_done = AtomicBool::new(false);
    let steps = async {
        files.trust(&[old, &new]);
        wait_until_admitted(cluster, &Files::new(&new, &[old, &new]), true).await;
        files.issue(&new, "second");
        wait_until_admitted(cluster, &Files::new(&new, &[&new]), true).await;
        files.trust(&[&new]);
        wait_until_admitted(cluster, &Files::new(old, &[old, &new]), false).await;
        wait_until_all_hear_all(cluster).await;
        is_done.store(true, Ordering::Relaxed);
    };
    let writes = async {
        // These connections outlive the CA that they were made with.
        let clients = [0, 1, 2].map(|node| cluster.anchors(node, key));
        let mut ids = Vec::new();
        while !is_done.load(Ordering::Relaxed) {
            let (anchor, client) = (Some(geo(1.0, 2.0, 3.0)), &clients[ids.len() % 3]);
            let request =
                v1::CreateAnchorRequest { anchor, request_id: request_id(100 + ids.len() as u128) };
            // As the SDK does: removing the CA may break the connection of a forwarded write.
            let created = eventually("a write is done", || async {
                let created = client.clone().create_anchor(request.clone()).await;
                let may_retry = |status| {
                    reason_of(status).is_some_and(|it| it.code() == tonic::Code::Unavailable)
                        || reason_of(status) == Some(Reason::CommitUnknown)
                };
                assert!(created.as_ref().err().is_none_or(may_retry), "{created:?}");
                created.ok()
            });
            ids.push(created.await.into_inner().anchor.unwrap().id);
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
        ids
    };
    tokio::join!(steps, writes).1
}

/// Stops the last node, and puts at its address first one of another CA, then one that is silent.
async fn a_failed_handshake_has_sent_nothing(cluster: &mut Cluster) {
    let (id, address) = (node(cluster, 2).id(), node(cluster, 2).addresses().peer);
    cluster.stop(2).await;
    let listener =
        eventually("the port is free", || async { TcpListener::bind(address).await.ok() });
    let listener = listener.await;
    let other = Authority::new("other", 9).unwrap();
    let impostor = Files::new(&other, &[&other]).load();
    let refuse = async {
        while let Ok((stream, _)) = listener.accept().await {
            assert!(impostor.accept_peer(stream).await.is_err());
        }
    };
    let call = async |words: &str, timeout| {
        let host = &node(cluster, 0).core().host;
        let sent = eventually("the call fails as it should", || async {
            let error = host.forward(id, Bytes::new(), timeout).await.unwrap_err();
            let CallError::Unreachable { sent, reason, .. } = error else { panic!("{error}") };
            reason.contains(words).then_some(sent)
        });
        assert!(!sent.await, "{words}");
    };
    tokio::select! {
        () = refuse => panic!("the port has failed"),
        () = call("not signed by a trusted CA", Duration::from_secs(30)) => {}
    }
    call("no answer within", Duration::from_millis(50)).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow: restarts every node several times"]
async fn a_cluster_moves_to_tls_keeps_strangers_out_and_changes_its_ca() {
    let ca = Authority::new("old", 3_650).unwrap();
    let files = Files::new(&ca, &[&ca]);
    let mut cluster = Cluster::start(3).await;
    let key = cluster.account("one", 1).await;
    let mut ids = move_to_tls(&mut cluster, &files, &key).await;
    strangers_stay_out(&cluster, &ca).await;
    browsers_and_scrapers_are_served_beside_a_stalled_handshake(&cluster).await;
    ids.extend(rotate(&cluster, &files, &ca, &key).await);
    read_all(&cluster, 1, &key, &ids).await;
    a_failed_handshake_has_sent_nothing(&mut cluster).await;

    // A bad file is a warning on a running node, and keeps another from starting.
    std::fs::write(files.0.path().join("key"), "").unwrap();
    eventually("the warning reaches another node", || async {
        let survey = node(&cluster, 0).core().poll().await;
        let warnings = &survey.reports.get(&node(&cluster, 1).id())?.findings;
        warnings.iter().any(|it| it.message.contains("cannot be reloaded")).then_some(())
    })
    .await;
    let refused = cluster.try_restart(2, |config| config.tls = files.config(TlsMode::Required));
    let Err(NodeError::Config(error)) = refused.await else { panic!("it has started") };
    assert!(error.problem.contains("no unencrypted PEM private key"), "{error}");
    cluster.stop_all().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn init_creates_no_cluster_beside_a_node_whose_certificate_is_not_trusted() {
    let [theirs, ours] = ["theirs", "ours"].map(|name| Authority::new(name, 365).unwrap());
    let [theirs, ours] = [&theirs, &ours].map(|ca| Files::new(ca, &[ca]));
    let dirs = [(); 2].map(|()| tempfile::tempdir().unwrap());
    let mut config = NodeConfig {
        bootstrap: Some("test".to_owned()),
        tls: theirs.config(TlsMode::Required),
        ..crate::cluster::config(&dirs[0], 0)
    };
    let member = Node::build(config.clone(), NodeSeams::real()).await.unwrap();
    assert!(DataDir::request_init(dirs[1].path(), "test").unwrap());
    (config.data_dir, config.bootstrap) = (dirs[1].path().to_owned(), None);
    (config.tls, config.consensus.join_timeout_s) = (ours.config(TlsMode::Required), 1);
    config.join = vec![member.addresses().peer.to_string()];
    let refused = Node::build(config, NodeSeams::real()).await.map(drop).unwrap_err();
    assert!(matches!(refused, NodeError::Join(_)), "{refused}");
    member.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_does_not_migrate_beside_a_peer_whose_handshake_fails() {
    let mut cluster = Cluster::start(2).await;
    let cas = ["one", "other"].map(|name| Authority::new(name, 9).unwrap());
    let [own, foreign] = cas.each_ref().map(|ca| Files::new(ca, &[ca]));
    cluster.stop_all().await;
    cluster.try_restart(0, |config| config.tls = own.config(TlsMode::Required)).await.unwrap();
    let (stamp, old) = (cluster.dir(1).join("format"), r#"{"data_format":8,"written_by":"0.7.0"}"#);
    std::fs::write(&stamp, old).unwrap();
    let started = cluster.try_restart(1, |config| config.tls = foreign.config(TlsMode::Required));
    let refusal = started.await.unwrap_err();
    assert!(matches!(refusal, NodeError::PeerUnchecked { .. }), "{refusal}");
    assert_eq!(std::fs::read_to_string(stamp).unwrap(), old);
    cluster.stop_all().await;
}
