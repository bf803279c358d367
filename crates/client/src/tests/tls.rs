//! TLS, against scripted nodes behind ports that terminate it.

use std::path::PathBuf;

use anchorhold_tls::generate::{Authority, Kind, Request};
use anchorhold_tls::{NodeSettings, NodeTls};
use tempfile::TempDir;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _, copy_bidirectional};
use tokio::net::TcpStream;
use tokio::sync::watch;

use super::*;

/// The TLS port of a scripted node.
struct Port {
    address: String,
    dir: TempDir,
    tls: NodeTls,
    /// Each change closes the open connections.
    close: watch::Sender<()>,
}

fn write_files(dir: &TempDir, ca: &Authority, host: &str) {
    let hosts = vec![host.to_owned()];
    let issued = ca.issue(&Request { name: "n".to_owned(), hosts, kind: Kind::Node, days: 1 });
    let issued = issued.unwrap();
    std::fs::write(dir.path().join("crt"), issued.certificate_pem).unwrap();
    std::fs::write(dir.path().join("key"), issued.key_pem).unwrap();
    std::fs::write(dir.path().join("ca"), ca.certificate_pem()).unwrap();
}

impl Port {
    async fn open(node: &Node, ca: &Authority, host: &str) -> Self {
        let dir = tempfile::tempdir().unwrap();
        write_files(&dir, ca, host);
        let tls = NodeTls::load(NodeSettings {
            cert_file: dir.path().join("crt"),
            key_file: dir.path().join("key"),
            ca_file: dir.path().join("ca"),
            client_port_files: None,
            peer_host: host.to_owned(),
            client_host: host.to_owned(),
        });
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap().to_string();
        let port = Self { address, dir, tls: tls.unwrap(), close: watch::Sender::new(()) };
        let (tls, close, behind) = (port.tls.clone(), port.close.clone(), node.address);
        tokio::spawn(async move {
            while let Ok((stream, _)) = listener.accept().await {
                let Ok(mut stream) = tls.accept_client(stream).await else { continue };
                let mut close = close.subscribe();
                let mut node = TcpStream::connect(behind).await.unwrap();
                node.set_nodelay(true).unwrap();
                tokio::spawn(async move {
                    tokio::select! {
                        _ = copy_bidirectional(&mut stream, &mut node) => {}
                        _ = close.changed() => {}
                    }
                });
            }
        });
        port
    }

    fn ca_file(&self) -> Option<PathBuf> {
        Some(self.dir.path().join("ca"))
    }
}

fn through(address: &str, ca_file: Option<PathBuf>) -> ClientConfig {
    ClientConfig { endpoints: vec![address.to_owned()], ca_file, direct: false, ..config(&[]) }
}

/// The error of a write, which must be known not to have been done.
async fn refusal(config: ClientConfig) -> crate::ClientError {
    let client = Client::connect(config).await.unwrap();
    let error = client.create_anchor(anchor()).await.unwrap_err();
    assert_eq!(error.unknown_request_id(), None, "{error}");
    error
}

#[tokio::test]
async fn learnt_nodes_get_tls_and_a_new_ca_is_taken_up_under_load() {
    let (old, new) = (Authority::new("old", 9).unwrap(), Authority::new("new", 9).unwrap());
    let nodes = fake::start(2).await;
    let leader = Port::open(&nodes[0], &old, "127.0.0.1").await;
    let other = Port::open(&nodes[1], &old, "127.0.0.1").await;
    for (route, port) in nodes[1].routes.lock().nodes.iter_mut().zip([&leader, &other]) {
        route.address.clone_from(&port.address);
    }
    let endpoint = format!("https://{}/", other.address);
    let config = ClientConfig { direct: true, ..through(&endpoint, other.ca_file()) };
    let client = Client::connect(config).await.unwrap();
    let writes = async || {
        for written in join_all((0..50).map(|_| client.create_anchor(anchor()))).await {
            written.unwrap();
        }
    };
    writes().await;
    assert_eq!(counts(&nodes), [50, 0]);

    let rotate = async {
        for port in [&other, &leader] {
            write_files(&port.dir, &new, "127.0.0.1");
            assert_eq!([port.tls.reload(), port.tls.reload()], [Ok(false), Ok(true)]);
            port.close.send_replace(());
        }
    };
    tokio::join!(writes(), rotate);
    writes().await;
    let connections = nodes.iter().map(|node| node.connections.load(Ordering::Relaxed));
    assert!(2 < connections.sum::<usize>(), "one was made with the new CA");
}

#[tokio::test]
async fn a_mistake_in_tls_is_explained_at_once_and_nothing_was_sent() {
    let nodes = fake::start(1).await;
    let port = Port::open(&nodes[0], &Authority::new("ca", 9).unwrap(), "127.0.0.1").await;
    let other = Port::open(&nodes[0], &Authority::new("other", 9).unwrap(), "n1.example").await;
    let plaintext = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let plaintext_address = plaintext.local_addr().unwrap().to_string();
    tokio::spawn(async move {
        let (mut stream, _) = plaintext.accept().await.unwrap();
        stream.write_all(b"HTTP/1.1 400 Bad Request\r\n\r\n").await.unwrap();
        drop(stream.read_to_end(&mut Vec::new()).await);
    });
    let cases = [
        (through(&port.address, other.ca_file()), "not signed by a trusted CA"),
        (through(&other.address, other.ca_file()), "not valid for name \"127.0.0.1\""),
        (through(&plaintext_address, port.ca_file()), "does not speak TLS"),
    ];
    for (config, expected) in cases {
        let error = refusal(config).await;
        assert!(error.message().contains(expected), "{error}");
        assert_eq!((error.code(), error.attempts()), (Code::Unavailable, 1));
    }
    assert_eq!(counts(&nodes), [0]);
    let http = through(&format!("http://{}", port.address), port.ca_file());
    assert!(http.validate().unwrap_err().message().contains("write https://"));
}

#[tokio::test]
async fn a_write_whose_time_ends_during_the_handshake_was_not_sent() {
    let dir = tempfile::tempdir().unwrap();
    write_files(&dir, &Authority::new("ca", 9).unwrap(), "127.0.0.1");
    let silent = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let config = through(&silent.local_addr().unwrap().to_string(), Some(dir.path().join("ca")));
    for multiplexed in [true, false] {
        let deadline = Duration::from_millis(100);
        let error = refusal(ClientConfig { multiplexed, deadline, ..config.clone() }).await;
        assert_eq!(error.code(), Code::DeadlineExceeded);
    }
}
