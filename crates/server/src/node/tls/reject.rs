//! Answers plaintext on a port that requires TLS: each request fails with TLS_REQUIRED.
//!
//! A connection that is only closed would tell a user nothing, and leave a client in doubt whether
//! its write was done. No request gets beyond this module.

use std::convert::Infallible;
use std::pin::pin;
use std::time::Duration;

use anchorhold_proto::{Failure, Reason};
use hyper::header::CONTENT_TYPE;
use hyper::service::service_fn;
use hyper::{Request, Response, StatusCode, Version};
use hyper_util::rt::{TokioExecutor, TokioIo};
use hyper_util::server::conn::auto::Builder;
use tokio::time::timeout;
use tonic::Status;
use tonic::body::Body;

use super::Port;
use crate::node::listen::Duplex;

/// How long such a connection is answered, and then how long it may take to close.
const SERVE_TIME: Duration = Duration::from_secs(5);

pub(super) async fn serve(stream: Box<dyn Duplex>, port: Port) {
    let message = match port {
        Port::Client | Port::Http => {
            "this port requires TLS: connect with https://, and give the cluster's CA file unless \
             the certificate is publicly trusted"
        }
        Port::Peer => {
            "this peer port requires mutual TLS: give the connecting node its certificates, with \
             tls.mode \"preferred\" or \"required\""
        }
    };
    let service = service_fn(move |request| {
        std::future::ready(Ok::<_, Infallible>(response(&request, message)))
    });
    let builder = Builder::new(TokioExecutor::new());
    let mut connection = pin!(builder.serve_connection(TokioIo::new(stream), service));
    if timeout(SERVE_TIME, &mut connection).await.is_err() {
        connection.as_mut().graceful_shutdown();
        drop(timeout(SERVE_TIME, connection).await);
    }
}

fn response<B>(request: &Request<B>, message: &str) -> Response<Body> {
    let content_type = request.headers().get(CONTENT_TYPE);
    let is_grpc = content_type.is_some_and(|it| it.as_bytes().starts_with(b"application/grpc"));
    if is_grpc && request.version() == Version::HTTP_2 {
        return Status::from(Failure::new(Reason::TlsRequired, message)).into_http();
    }
    let mut response = Response::new(Body::new(format!("{message}\n")));
    *response.status_mut() = StatusCode::BAD_REQUEST;
    response
}
