//! Handshakes over pipes in memory, with certificates in temporary directories.

use std::time::{Duration, SystemTime};

use rcgen::ExtendedKeyUsagePurpose::{self, Any, ClientAuth, ServerAuth};
use rcgen::{BasicConstraints, CertificateParams, DnType, IsCa, Issuer, KeyPair};
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use tempfile::TempDir;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt, duplex};
use tokio::net::TcpListener;
use tonic::transport::Endpoint;
use tower::ServiceExt;

use crate::certificate::roots;
use crate::connector::server_name;
use crate::generate::{Authority, Issued, Kind, Request};
use crate::*;

const HOST: &str = "n1.example";
const PIPE_BYTES: usize = 64 << 10;
const DAY: Duration = Duration::from_secs(86_400);

trait Stream: AsyncRead + AsyncWrite + Unpin {}
impl<S: AsyncRead + AsyncWrite + Unpin> Stream for S {}

fn authority(name: &str) -> Authority {
    Authority::new(name, 3_650).unwrap()
}

fn request(host: &str, kind: Kind) -> Request {
    Request { name: "n1".to_owned(), hosts: vec![host.to_owned()], kind, days: 365 }
}

fn issue(ca: &Authority) -> Issued {
    ca.issue(&request(HOST, Kind::Node)).unwrap()
}

fn issuer(ca: &Authority) -> Issuer<'static, KeyPair> {
    let key = KeyPair::from_pem(&ca.key_pem()).unwrap();
    Issuer::from_ca_cert_pem(&ca.certificate_pem(), key).unwrap()
}

fn with_usage(issuer: &Issuer<'_, KeyPair>, usage: &[ExtendedKeyUsagePurpose]) -> Issued {
    let mut params = CertificateParams::new([HOST.to_owned()]).unwrap();
    params.extended_key_usages = usage.to_vec();
    let key = KeyPair::generate().unwrap();
    let certificate_pem = params.signed_by(&key, issuer).unwrap().pem();
    Issued { certificate_pem, key_pem: key.serialize_pem() }
}

/// A node's files.
struct Files(TempDir);

impl Files {
    fn new(issued: &Issued, cas: &[&Authority]) -> Self {
        let files = Self(tempfile::tempdir().unwrap());
        files.set_identity(issued);
        files.set_cas(cas);
        files
    }

    fn write(&self, name: &str, text: &str) {
        std::fs::write(self.0.path().join(name), text).unwrap();
    }

    fn set_identity(&self, issued: &Issued) {
        self.write("node.crt", &issued.certificate_pem);
        self.write("node.key", &issued.key_pem);
    }

    fn set_cas(&self, cas: &[&Authority]) {
        self.write("ca.crt", &cas.iter().map(|ca| ca.certificate_pem()).collect::<String>());
    }

    fn settings(&self) -> NodeSettings {
        NodeSettings {
            cert_file: self.0.path().join("node.crt"),
            key_file: self.0.path().join("node.key"),
            ca_file: self.0.path().join("ca.crt"),
            client_port_files: None,
            peer_host: HOST.to_owned(),
            client_host: HOST.to_owned(),
        }
    }

    fn load(&self) -> NodeTls {
        NodeTls::load(self.settings()).unwrap()
    }
}

/// Two polls: the first only notices a change.
fn reload(node: &NodeTls) -> Result<bool, TlsError> {
    assert_ne!(node.reload(), Ok(true));
    node.reload()
}

async fn accept(node: &NodeTls, stream: impl Stream) -> Result<impl Stream, HandshakeError> {
    let mut stream = node.accept_peer(stream).await?;
    stream.write_all(b"settings").await.unwrap();
    Ok(stream)
}

/// Both ends of a peer connection, or what the dialer is told.
async fn link(
    from: &NodeTls,
    to: &NodeTls,
    host: &str,
) -> Result<(impl Stream, impl Stream), String> {
    let (near, far) = duplex(PIPE_BYTES);
    let (near, far) = tokio::join!(from.connect_peer(host, near), accept(to, far));
    let mut near = near.map_err(|error| error.to_string())?;
    near.read_exact(&mut [0; 8]).await.unwrap();
    Ok((near, far.unwrap()))
}

async fn carries(from: &mut impl Stream, to: &mut impl Stream) -> bool {
    from.write_all(b"x").await.is_ok() && to.read_u8().await.is_ok()
}

/// The protocol that a client and a node agree on, or what the client is told.
async fn visit(client: &Connector, node: &NodeTls, host: &str) -> Result<Vec<u8>, String> {
    let (near, far) = duplex(PIPE_BYTES);
    let (near, _far) =
        tokio::join!(client.connect(host, near, Protocol::Http1), node.accept_client(far));
    let near = near.map_err(|error| HandshakeError::find(&error).unwrap().to_string())?;
    Ok(near.get_ref().1.alpn_protocol().unwrap().to_vec())
}

fn der(issued: &Issued) -> (Vec<CertificateDer<'static>>, PrivateKeyDer<'static>) {
    let leaf = CertificateDer::from_pem_slice(issued.certificate_pem.as_bytes()).unwrap();
    (vec![leaf], PrivateKeyDer::from_pem_slice(issued.key_pem.as_bytes()).unwrap())
}

/// Whether the peer port admits a stock client that trusts `ca` and presents `issued`.
async fn admits(node: &NodeTls, ca: &Authority, issued: Option<&Issued>) -> bool {
    let ca = CertificateDer::from_pem_slice(ca.certificate_pem().as_bytes()).unwrap();
    let config = rustls::ClientConfig::builder_with_provider(provider())
        .with_safe_default_protocol_versions()
        .unwrap()
        .with_root_certificates(roots("ca".as_ref(), &[ca]).unwrap());
    let config = match issued.map(der) {
        Some((chain, key)) => config.with_client_auth_cert(chain, key).unwrap(),
        None => config.with_no_client_auth(),
    };
    let (near, far) = duplex(PIPE_BYTES);
    let connector = tokio_rustls::TlsConnector::from(Arc::new(config));
    let (near, far) =
        tokio::join!(connector.connect(server_name(HOST).unwrap(), near), accept(node, far));
    assert_eq!(near.unwrap().read_u8().await.is_ok(), far.is_ok());
    far.is_ok()
}

/// Whether a node dials a stock server that presents `issued`.
async fn dials(node: &NodeTls, issued: &Issued) -> bool {
    let (chain, key) = der(issued);
    let config = rustls::ServerConfig::builder_with_provider(provider())
        .with_safe_default_protocol_versions()
        .unwrap()
        .with_no_client_auth()
        .with_single_cert(chain, key);
    let (near, far) = duplex(PIPE_BYTES);
    let serve = async {
        let acceptor = tokio_rustls::TlsAcceptor::from(Arc::new(config.unwrap()));
        let mut far = acceptor.accept(far).await?;
        far.write_all(b"settings").await.map(|()| far)
    };
    tokio::join!(node.connect_peer(HOST, near), serve).0.is_ok()
}

#[tokio::test]
async fn only_a_node_certificate_of_the_ca_makes_a_peer_in_either_direction() {
    let ca = authority("ca");
    let node = Files::new(&issue(&ca), &[&ca]).load();
    assert!(!admits(&node, &ca, None).await);
    let long_ago = SystemTime::UNIX_EPOCH + 15_000 * DAY;
    let cases = [
        ("a node's", issue(&ca), true),
        ("another CA's", issue(&authority("other")), false),
        ("that of a CA with the same name", issue(&authority("ca")), false),
        ("an expired one", ca.issue_at(&request(HOST, Kind::Node), long_ago).unwrap(), false),
        ("a client's", ca.issue(&request(HOST, Kind::Client)).unwrap(), false),
        ("a server's", with_usage(&issuer(&ca), &[ServerAuth]), false),
        ("one for any usage", with_usage(&issuer(&ca), &[Any]), false),
        ("one without a usage", with_usage(&issuer(&ca), &[]), false),
    ];
    for (name, issued, is_node) in cases {
        assert_eq!(admits(&node, &ca, Some(&issued)).await, is_node, "{name}");
        assert_eq!(dials(&node, &issued).await, is_node, "{name}");
    }
}

#[tokio::test]
async fn a_dialer_checks_the_host_and_learns_that_it_was_rejected_before_it_sends() {
    let (ca, other) = (authority("ca"), authority("other"));
    let node = Files::new(&issue(&ca), &[&ca]).load();
    let error = link(&node, &node, "n2.example").await.err().unwrap();
    assert!(error.contains("not valid for name \"n2.example\""), "{error}");

    let stranger = Files::new(&issue(&other), &[&ca, &other]).load();
    let error = link(&stranger, &node, HOST).await.err().unwrap();
    assert!(error.contains("rejected our certificate (UnknownCA)"), "{error}");
}

#[test]
fn files_that_cannot_work_are_refused_with_the_reason() {
    let ca = authority("ca");
    let at = |time| ca.issue_at(&request(HOST, Kind::Node), time).unwrap();
    let (good, other) = (issue(&ca), issue(&ca));
    let valid_from = Files::new(&good, &[&ca]).load().certificates().node.not_before;
    let cut = |text: &str| text[..text.len() / 2].to_owned();
    let cases = [
        (Issued { key_pem: other.key_pem, ..good.clone() }, "does not belong to"),
        (Issued { key_pem: cut(&good.key_pem), ..good.clone() }, "node.key: no unencrypted PEM"),
        (Issued { certificate_pem: cut(&good.certificate_pem), ..good.clone() }, "incomplete"),
        (Issued { certificate_pem: good.key_pem.clone(), ..good.clone() }, "no PEM certificate"),
        (at(valid_from - 400 * DAY), "expired at"),
        (at(valid_from + 2 * DAY), "not valid before"),
        (issue(&authority("other")), "not signed by a CA in"),
        (ca.issue(&request(HOST, Kind::Client)).unwrap(), "not a node certificate"),
        (ca.issue(&request("10.0.0.1", Kind::Node)).unwrap(), "names are [\"10.0.0.1\"]"),
    ];
    for (issued, expected) in cases {
        let error =
            NodeTls::load(Files::new(&issued, &[&ca]).settings()).err().unwrap().to_string();
        assert!(error.contains(expected), "{expected}: {error}");
        assert!(!error.contains(issued.key_pem.lines().nth(1).unwrap()), "{error}");
    }
}

#[tokio::test]
async fn a_chain_with_an_intermediate_works_and_expires_with_it() {
    let ca = authority("ca");
    let mut params = CertificateParams::default();
    params.distinguished_name.push(DnType::CommonName, "intermediate");
    params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    params.not_after = rcgen::date_time_ymd(3000, 1, 1);
    let key = KeyPair::generate().unwrap();
    let intermediate = params.signed_by(&key, &issuer(&ca)).unwrap().pem();
    let mut issued = with_usage(&Issuer::new(params, key), &[ServerAuth, ClientAuth]);
    issued.certificate_pem += &intermediate;

    let files = Files::new(&issued, &[&authority("unrelated"), &ca]);
    let node = files.load();
    assert!(link(&node, &node, HOST).await.is_ok());
    let NodeCertificates { node: own, ca, .. } = node.certificates();
    assert_eq!((own.subject.as_str(), ca.subject.as_str()), ("CN=intermediate", "CN=ca"));
    let read = Certificate::read_all(files.settings().cert_file).unwrap();
    let kinds: Vec<_> = read.iter().map(|one| (one.is_node, one.is_ca)).collect();
    assert_eq!(kinds, [(true, false), (false, true)]);
    assert_eq!(read[0].hosts, [HOST]);
}

#[tokio::test]
async fn removing_a_ca_breaks_the_connections_that_depend_on_it_and_no_others() {
    let (old, new) = (authority("old"), authority("new"));
    let files = Files::new(&issue(&old), &[&old, &new]);
    let node = files.load();
    let [outdated, current] = [&old, &new].map(|ca| Files::new(&issue(ca), &[&old, &new]).load());
    let (_from_outdated, mut accepted) = link(&outdated, &node, HOST).await.unwrap();
    let (mut dialled, mut at_outdated) = link(&node, &outdated, HOST).await.unwrap();
    let (mut near, mut far) = link(&current, &node, HOST).await.unwrap();

    files.set_identity(&issue(&new));
    assert_eq!(reload(&node), Ok(true));
    assert!(carries(&mut dialled, &mut at_outdated).await);

    files.set_cas(&[&new]);
    let (read, reloaded) = tokio::join!(biased; accepted.read_u8(), async { reload(&node) });
    assert_eq!(reloaded, Ok(true));
    assert!(read.is_err(), "a read that waits is woken");
    assert!(!carries(&mut dialled, &mut at_outdated).await);
    assert!(carries(&mut near, &mut far).await);
    assert!(link(&outdated, &node, HOST).await.is_err(), "nor is a session resumed");
    assert!(link(&node, &outdated, HOST).await.is_err());
}

#[tokio::test]
async fn a_handshake_that_spans_the_removal_of_its_ca_fails() {
    let (old, new) = (authority("old"), authority("new"));
    let files = Files::new(&issue(&new), &[&old, &new]);
    let (node, outdated) = (files.load(), Files::new(&issue(&old), &[&old, &new]).load());
    let (near, far) = duplex(PIPE_BYTES);
    let dial = async {
        files.set_cas(&[&new]);
        assert_eq!(reload(&node), Ok(true));
        outdated.connect_peer(HOST, near).await
    };
    let (far, near) = tokio::join!(biased; accept(&node, far), dial);
    assert!(far.is_err() && near.is_err());
}

#[tokio::test]
async fn a_bad_replacement_keeps_the_last_good_files_until_it_is_complete() {
    let ca = authority("ca");
    let files = Files::new(&issue(&ca), &[&ca]);
    let node = files.load();
    assert_eq!(reload(&node), Ok(false));
    let next = ca.issue(&Request { name: "next".to_owned(), ..request(HOST, Kind::Node) }).unwrap();
    for text in [&next.certificate_pem[..200], &next.certificate_pem] {
        files.write("node.crt", text);
        assert!(reload(&node).is_err());
        assert!(link(&node, &node, HOST).await.is_ok());
    }
    // As Kubernetes does it: the path becomes a link to another directory's file.
    let (elsewhere, key_file) = (Files::new(&next, &[&ca]), files.settings().key_file);
    std::fs::remove_file(&key_file).unwrap();
    assert!(reload(&node).is_err());
    assert_eq!(node.certificates().node.subject, "CN=n1");
    std::os::unix::fs::symlink(elsewhere.settings().key_file, key_file).unwrap();
    assert_eq!(reload(&node), Ok(true));
    assert_eq!(node.certificates().node.subject, "CN=next");
}

#[tokio::test]
async fn clients_get_the_client_ports_certificate_and_follow_their_ca_file() {
    const PUBLIC_HOST: &str = "api.example";
    let (ca, first, second) = (authority("ca"), authority("first"), authority("second"));
    let public = |ca: &Authority| ca.issue(&request(PUBLIC_HOST, Kind::Node)).unwrap();
    let (files, port) = (Files::new(&issue(&ca), &[&ca]), Files::new(&public(&first), &[&first]));
    let NodeSettings { cert_file, key_file, ca_file, .. } = port.settings();
    let settings = NodeSettings { client_host: PUBLIC_HOST.to_owned(), ..files.settings() };
    assert!(NodeTls::load(settings.clone()).is_err(), "the node's does not name that host");
    let client_port_files = Some([cert_file, key_file]);
    let settings = NodeSettings { client_port_files, ..settings };
    let advertising = |host: &str| {
        NodeTls::load(NodeSettings { client_host: host.to_owned(), ..settings.clone() })
    };
    assert!(advertising(HOST).is_ok() && advertising("neither.example").is_err());
    let node = advertising(PUBLIC_HOST).unwrap();
    let client = Connector::new(Some(&ca_file)).unwrap();
    assert_eq!(visit(&client, &node, PUBLIC_HOST).await.unwrap(), b"http/1.1");
    let unknown = visit(&client, &node, "neither.example").await;
    assert!(unknown.unwrap_err().contains("not valid for name"));
    // Probes and commands ask for a host that only the node's own certificate names.
    let probe = Connector::new(Some(&settings.ca_file)).unwrap();
    assert!(visit(&probe, &advertising(HOST).unwrap(), HOST).await.is_ok());
    assert!(visit(&probe, &node, HOST).await.is_ok());

    port.set_identity(&public(&second));
    files.write("node.key", "");
    assert!(reload(&node).is_err(), "which holds up the node's own files only");
    assert!(visit(&client, &node, PUBLIC_HOST).await.unwrap_err().contains("trusted CA"));
    port.set_cas(&[&second]);
    assert!(visit(&client, &node, PUBLIC_HOST).await.is_ok());
    port.write("ca.crt", "-----BEGIN CERTIFICATE-----\n");
    assert!(visit(&client, &node, PUBLIC_HOST).await.is_ok());
}

#[tokio::test]
async fn a_client_presents_the_certificate_that_its_files_hold_now() {
    let ca = authority("ca");
    let node = Files::new(&issue(&ca), &[&ca]).load();
    let files = Files::new(&issue(&authority("other")), &[&ca]);
    let NodeSettings { ca_file, cert_file, key_file, .. } = files.settings();
    let anonymous = Connector::new(Some(&ca_file)).unwrap();
    assert!(anonymous.clone().with_identity(&ca_file, &key_file).is_err());
    let client = anonymous.clone().with_identity(&cert_file, &key_file).unwrap();
    let is_accepted = async |client: &Connector| {
        let (near, far) = duplex(PIPE_BYTES);
        tokio::join!(client.connect(HOST, near, Protocol::Http2), accept(&node, far)).1.is_ok()
    };
    assert!(!is_accepted(&anonymous).await && !is_accepted(&client).await);
    files.set_identity(&issue(&ca));
    assert!(is_accepted(&client).await);
    files.write("node.key", "");
    assert!(is_accepted(&client).await);
}

#[tokio::test]
async fn a_handshake_that_stalls_is_a_failure_to_connect() {
    let silent = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let endpoint = Endpoint::from_shared(format!("https://{}", silent.local_addr().unwrap()));
    let endpoint = endpoint.unwrap().connect_timeout(Duration::from_millis(200));
    let connector = Connector::from_pem(authority("ca").certificate_pem().as_bytes()).unwrap();
    let request = tonic::codegen::http::Request::new(tonic::body::Body::empty());
    let error = connector.channel(endpoint).oneshot(request).await.unwrap_err();
    assert_eq!(HandshakeError::find(&error).unwrap().label(), "timeout");
    assert_eq!(tonic::Status::from_error(error.into()).code(), tonic::Code::Unavailable);
}

#[test]
fn a_certificate_expires_soon_in_its_last_30_days_or_its_last_third() {
    let start = SystemTime::UNIX_EPOCH;
    for (days, first_day) in [(365, 335), (90, 60), (9, 6)] {
        let certificate = Certificate {
            subject: String::new(),
            hosts: Vec::new(),
            not_before: start,
            not_after: start + days * DAY,
            is_ca: false,
            is_node: true,
        };
        let soon = [first_day - 1, first_day, days + 1];
        assert_eq!(
            soon.map(|day| certificate.expires_soon(start + day * DAY)),
            [false, true, true]
        );
    }
}

#[test]
fn files_may_have_byte_order_marks_also_where_they_were_joined() {
    let (ca, other) = (authority("ca"), authority("other"));
    let issued = issue(&ca);
    let encodings: [fn(&str) -> Vec<u8>; 3] = [
        |text| text.into(),
        |text| text.encode_utf16().flat_map(u16::to_le_bytes).collect(),
        |text| text.encode_utf16().flat_map(u16::to_be_bytes).collect(),
    ];
    for encode in encodings {
        let marked = |text: &str| encode(&format!("\u{feff}{}", text.replace('\n', "\r\n")));
        let files = Files::new(&issued, &[]);
        let NodeSettings { cert_file, key_file, ca_file, .. } = files.settings();
        std::fs::write(cert_file, marked(&issued.certificate_pem)).unwrap();
        std::fs::write(key_file, marked(&issued.key_pem)).unwrap();
        std::fs::write(&ca_file, [&other, &ca].map(|it| marked(&it.certificate_pem())).concat())
            .unwrap();
        assert_eq!(Certificate::read_all(&ca_file).unwrap().len(), 2);
        assert_eq!(files.load().certificates().ca.subject, "CN=ca");
    }
}

#[test]
fn a_file_in_another_encoding_is_refused_at_its_first_bad_line() {
    let pem = authority("ca").certificate_pem();
    let (commented, file) = (format!("\n# Łódź\n{pem}"), tempfile::NamedTempFile::new().unwrap());
    let read = |bytes: &[u8]| {
        std::fs::write(&file, bytes).unwrap();
        Certificate::read_all(file.path())
    };
    assert_eq!(read(commented.as_bytes()).unwrap().len(), 1);
    let polish = encoding_rs::WINDOWS_1250.encode(&commented).0.to_vec();
    let unmarked: Vec<u8> = pem.encode_utf16().flat_map(u16::to_le_bytes).collect();
    for (bytes, line) in [(polish, 2), (unmarked, 1)] {
        let error = read(&bytes).unwrap_err().to_string();
        let problem = format!("line {line} is not text in UTF-8; save the file as PEM in UTF-8");
        assert!(error.contains(&problem), "{error}");
    }
}

/// What `openssl x509 -req` of OpenSSL 3.0 makes without `-extfile`.
const VERSION_1: &str = "-----BEGIN CERTIFICATE-----
MIHUMIGHAhRnNF/AggTe9YyPwbYbHvMbon6KzjAFBgMrZXAwDDEKMAgGA1UEAwwB
YTAgFw0yNjEyMjgyMzE3MjlaGA8yMTI2MTIwNDIzMTcyOVowDDEKMAgGA1UEAwwB
YTAqMAUGAytlcAMhAAL4M9vhhnQLCs+3IS1rC3OzauEbJCxxLDqeCvFowEgBMAUG
AytlcANBAK+vHuaptXpePD+KqIWwLIc7pwxyvT0QJ/rwCXiLe9Z0rzlOM4Ju8KEl
HCfRBY1IMRtjwg0699U/tEcRFYKnEAA=
-----END CERTIFICATE-----
";

#[tokio::test]
async fn an_address_as_a_dns_name_and_a_certificate_without_extensions_are_explained() {
    let (ca, key) = (authority("ca"), KeyPair::generate().unwrap());
    let mut params = CertificateParams::new([HOST.to_owned()]).unwrap();
    params.subject_alt_names.push(rcgen::SanType::DnsName("127.0.0.1".try_into().unwrap()));
    params.extended_key_usages = vec![ServerAuth, ClientAuth];
    let certificate_pem = params.signed_by(&key, &issuer(&ca)).unwrap().pem();
    let files = Files::new(&Issued { certificate_pem, key_pem: key.serialize_pem() }, &[&ca]);
    let at_address = || {
        let settings = NodeSettings { peer_host: "127.0.0.1".to_owned(), ..files.settings() };
        NodeTls::load(settings).err().unwrap().to_string()
    };
    let node = files.load();
    for problem in [at_address(), link(&node, &node, "127.0.0.1").await.err().unwrap()] {
        assert!(problem.contains("as a DNS name") && problem.contains("IP:127.0.0.1"), "{problem}");
    }
    files.write("node.crt", VERSION_1);
    let der = CertificateDer::from_pem_slice(VERSION_1.as_bytes()).unwrap();
    let refused = rustls::server::ParsedCertificate::try_from(&der).err().unwrap();
    for problem in [at_address(), HandshakeError::from(refused).to_string()] {
        assert!(
            problem.contains("no extensions") && problem.contains("subjectAltName"),
            "{problem}"
        );
    }
}
