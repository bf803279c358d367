//! Answers `/readyz` on the gRPC ports. Over HTTP/2 an unknown path gets a gRPC error with HTTP status 200,
//! which a load balancer takes for ready. Only the HTTP port says why a node is not ready.

use std::future::{Ready, ready};
use std::sync::Arc;
use std::task::{Context, Poll};

use axum::http::{Request, Response, StatusCode};
use futures::future::Either;
use tonic::body::Body;
use tower::{Layer, Service};

use crate::core::Core;

#[derive(Clone)]
pub(super) enum ReadyzLayer {
    /// It answers 200 or 503, as the HTTP port does.
    ClientPort(Arc<Core>),
    /// It answers 404: the port is open before clients are served, and afterwards.
    PeerPort,
}

#[derive(Clone)]
pub(super) struct Readyz<Inner> {
    port: ReadyzLayer,
    inner: Inner,
}

impl<Inner> Layer<Inner> for ReadyzLayer {
    type Service = Readyz<Inner>;

    fn layer(&self, inner: Inner) -> Readyz<Inner> {
        Readyz { port: self.clone(), inner }
    }
}

impl<Inner> Service<Request<Body>> for Readyz<Inner>
where
    Inner: Service<Request<Body>, Response = Response<Body>>,
{
    type Response = Response<Body>;
    type Error = Inner::Error;
    type Future = Either<Ready<Result<Response<Body>, Inner::Error>>, Inner::Future>;

    fn poll_ready(&mut self, context: &mut Context<'_>) -> Poll<Result<(), Inner::Error>> {
        self.inner.poll_ready(context)
    }

    fn call(&mut self, request: Request<Body>) -> Self::Future {
        if request.uri().path() != "/readyz" {
            return Either::Right(self.inner.call(request));
        }
        let mut response = Response::new(Body::empty());
        *response.status_mut() = match &self.port {
            ReadyzLayer::ClientPort(core) if core.unready().is_none() => StatusCode::OK,
            ReadyzLayer::ClientPort(_) => StatusCode::SERVICE_UNAVAILABLE,
            ReadyzLayer::PeerPort => StatusCode::NOT_FOUND,
        };
        Either::Left(ready(Ok(response)))
    }
}
