//! A proxy that answers with an error page in the place of a node.

use std::convert::Infallible;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use bytes::Bytes;
use http_body_util::Full;
use tokio::net::TcpListener;
use tokio_stream::wrappers::TcpListenerStream;
use tonic::body::Body;
use tonic::codegen::http::{Request, Response};
use tonic::transport::{Endpoint, Server};
use tower::{ServiceExt as _, service_fn};

use super::{anchor, config, fake};
use crate::{Client, ClientConfig, Reason, v1};

/// A client of one node behind a proxy, which answers as many requests with `status` as the counter says.
async fn behind_proxy(status: u16, multiplexed: bool) -> (Client, Arc<AtomicUsize>) {
    let nodes = fake::start(1).await;
    let node = Endpoint::from_shared(format!("http://{}", nodes[0].address)).unwrap();
    let (node, failures) = (node.connect_lazy(), Arc::new(AtomicUsize::new(0)));
    let left = Arc::clone(&failures);
    let proxy = service_fn(move |request: Request<Body>| {
        let node = node.clone();
        let fails = 0 < left.load(Ordering::SeqCst);
        left.fetch_sub(usize::from(fails), Ordering::SeqCst);
        async move {
            let page = Body::new(Full::new(Bytes::from_static(b"Bad Gateway")));
            let page = Response::builder().status(status).body(page).unwrap();
            Ok::<_, Infallible>(if fails { page } else { node.oneshot(request).await.unwrap() })
        }
    });
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let endpoints = vec![listener.local_addr().unwrap().to_string()];
    tokio::spawn(Server::builder().serve_with_incoming(proxy, TcpListenerStream::new(listener)));
    let config = ClientConfig { endpoints, direct: false, multiplexed, ..config(&nodes) };
    (Client::connect(config).await.unwrap(), failures)
}

#[tokio::test]
async fn calls_and_watches_are_retried_after_a_proxys_5xx() {
    for (status, multiplexed) in [(500, false), (502, false), (502, true), (504, false)] {
        let (client, failures) = behind_proxy(status, multiplexed).await;
        failures.store(2, Ordering::SeqCst);
        client.create_anchor(anchor()).await.unwrap();
        assert_eq!(failures.swap(2, Ordering::SeqCst), 0);
        client.watch(v1::WatchRequest::default()).next().await.unwrap();
        assert_eq!(failures.load(Ordering::SeqCst), 0);
    }
}

#[tokio::test]
async fn a_write_that_only_a_proxy_answers_has_an_unknown_outcome() {
    let (client, failures) = behind_proxy(502, false).await;
    failures.store(usize::MAX, Ordering::SeqCst);
    let hasty = client.with_deadline(Duration::from_secs(2));
    let error = hasty.create_anchor(anchor()).await.unwrap_err();
    assert_eq!(error.reason(), Some(Reason::CommitUnknown), "{error}");
    assert!(error.unknown_request_id().is_some());
}
