//! Finds out who calls, and lets nobody else in, before anything of a request's content is read. Counts the
//! requests until they are answered, and the answers until they are sent.
//!
//! gRPC makes a message of the whole content before a method learns who calls. An empty item takes two
//! bytes of it and hundreds of memory: a stranger's request of a few megabytes would take gigabytes, and so
//! would an account's to a method for operators, whose requests may hold more.

use std::mem;
use std::net::SocketAddr;
use std::sync::Arc;
use std::task::{Context, Poll};

use anchorhold_consensus::FORMAT_10;
use anchorhold_consensus::seams::BoxFuture;
use anchorhold_proto::{Failure, Reason};
use axum::http::{Request, Response, header};
use futures::StreamExt as _;
use http_body_util::{BodyStream, StreamBody};
use tokio::runtime::Handle;
use tokio::sync::{Semaphore, watch};
use tonic::Status;
use tonic::body::Body;
use tonic::metadata::MetadataMap;
use tower::layer::layer_fn;
use tower::{Layer, Service};

use super::authorize::Attempt;
use super::cluster_check::ClusterId;
use super::connect::Transcoder;
use super::request_budget::{Meter, RequestBudget};
use super::response_guard::Recipient;
use super::{Door, count_failure};
use crate::auth::policy::{self, Shape};
use crate::limits::fair_budget::Holder;
use crate::limits::response_budget::{self, until_sent};
use crate::telemetry::spans::CallSpan;

/// What only a known key opens; health checks and reflection are for everybody.
const CLOSED: &str = "/anchorhold.";
const REFLECTION: &str = "/grpc.reflection.";
/// Calls of reflection at once, at most: a stranger gets a thousand times as many bytes as it sends, and need
/// not read them.
const REFLECTIONS_MAX: usize = 64;

/// Where a connection comes from, as an extension of its requests.
#[derive(Clone, Copy, Debug)]
pub struct RemoteAddress(pub Option<SocketAddr>);

/// Stands before the services of a node.
#[derive(Clone)]
pub(crate) struct Gate<Inner> {
    /// One pointer: the server clones its services for every request.
    shared: Arc<Shared>,
    inner: Inner,
}

struct Shared {
    door: Door,
    cluster_id: ClusterId,
    /// Places for calls of reflection.
    reflections: Arc<Semaphore>,
    received: RequestBudget,
    stopping: watch::Receiver<bool>,
}

pub(crate) fn layer<Inner>(
    door: Door,
    stopping: watch::Receiver<bool>,
) -> impl Layer<Inner, Service = Gate<Inner>> + Clone + use<Inner> {
    let reflections = Arc::new(Semaphore::new(REFLECTIONS_MAX));
    let received = RequestBudget::new(Handle::current().metrics().num_workers());
    let cluster_id = ClusterId::of(&door.core.host);
    let shared = Arc::new(Shared { door, cluster_id, reflections, received, stopping });
    layer_fn(move |inner| Gate { shared: Arc::clone(&shared), inner })
}

/// The same stream of requests, which ends when the node stops: an idle one would hold up the shutdown.
fn until_stopped(requests: Body, mut stopping: watch::Receiver<bool>) -> Body {
    let stopped = async move { drop(stopping.wait_for(|stopping| *stopping).await) };
    Body::new(StreamBody::new(BodyStream::new(requests).take_until(stopped)))
}

impl<Inner> Service<Request<Body>> for Gate<Inner>
where
    Inner: Service<Request<Body>, Response = Response<Body>> + Clone + Send + 'static,
    Inner::Future: Send,
{
    type Response = Response<Body>;
    type Error = Inner::Error;
    type Future = BoxFuture<'static, Result<Response<Body>, Inner::Error>>;

    fn poll_ready(&mut self, context: &mut Context<'_>) -> Poll<Result<(), Inner::Error>> {
        self.inner.poll_ready(context)
    }

    fn call(&mut self, request: Request<Body>) -> Self::Future {
        let shared = Arc::clone(&self.shared);
        let checked = shared.cluster_id.check(&shared.door.core.host, request.headers());
        let answer = checked.map(|()| self.admit(request));
        Box::pin(async move {
            let mut answer = match answer {
                Ok(answer) => answer.await?,
                Err(failure) => count_failure("unknown", failure).into_http(),
            };
            shared.cluster_id.clone().announce(&shared.door.core.host, answer.headers_mut());
            Ok(answer)
        })
    }
}

impl<Inner> Gate<Inner>
where
    Inner: Service<Request<Body>, Response = Response<Body>> + Clone + Send + 'static,
    Inner::Future: Send,
{
    fn admit(
        &mut self,
        request: Request<Body>,
    ) -> BoxFuture<'static, Result<Response<Body>, Inner::Error>> {
        // The one that was polled is ready, not its clone.
        let next = self.inner.clone();
        let mut inner = mem::replace(&mut self.inner, next);
        let shared = &*self.shared;
        let (door, received) = (shared.door.clone(), shared.received.clone());
        let is_reflection = request.uri().path().starts_with(REFLECTION);
        let reflection =
            is_reflection.then(|| (shared.stopping.clone(), Arc::clone(&shared.reflections)));
        let is_served = |path: &str| policy::rule(path).is_some();
        let span = CallSpan::begin(request.uri().path(), request.headers(), is_served);
        let answer: BoxFuture<'static, Result<_, Inner::Error>> = Box::pin(async move {
            if let Some((stopping, reflections)) = reflection {
                let request = request.map(|body| until_stopped(body, stopping));
                let Ok(place) = reflections.try_acquire_owned() else {
                    let message = "the node describes its services to as many as it may at once";
                    return Ok(Status::from(Failure::new(Reason::Overloaded, message)).into_http());
                };
                let place = Arc::new(place);
                let answer = inner.call(request).await?;
                return Ok(answer.map(|body| until_sent(body, move |_| Arc::clone(&place))));
            }
            if !request.uri().path().starts_with(CLOSED) {
                return inner.call(request).await;
            }
            let (mut parts, body) = request.into_parts();
            let metadata = MetadataMap::from_headers(mem::take(&mut parts.headers));
            let remote = parts.extensions.get::<RemoteAddress>().and_then(|remote| remote.0);
            let Some(rule) = policy::rule(parts.uri.path()) else {
                // Strangers must not be able to make new labels.
                let refused = door.authenticate(None, remote, &metadata).await.err();
                let status = refused.map(|failure| count_failure("unknown", failure));
                return Ok(status.unwrap_or_else(|| Status::unimplemented("")).into_http());
            };
            let attempt = Attempt { rule, remote };
            let caller = door.authorize(attempt, &metadata).await;
            parts.headers = metadata.into_headers();
            let caller = match caller {
                Ok(caller) => caller,
                Err(failure) => return Ok(count_failure(rule.method, failure).into_http()),
            };
            let holder = Holder::of(&caller);
            let authorization = parts.headers.get(header::AUTHORIZATION).cloned();
            parts.extensions.insert(caller);
            parts.extensions.insert(attempt);
            let json = parts.extensions.remove::<Transcoder>();
            let meter =
                Meter::new(received.clone(), holder.clone(), rule.method, &door.core.limits);
            let (body, _reservation) = match json {
                Some(json) => {
                    json.request(body, meter, door.core.host.protocol().has_format(FORMAT_10))
                }
                None if rule.shape == Shape::Multiplexed => (body, Default::default()),
                None => meter.wrap(body),
            };
            let mut answer = inner.call(Request::from_parts(parts, body)).await?;
            if let Some(json) = json {
                // Inside the guard, which must count the bytes that are really sent.
                let (unsent, holder) = (Arc::clone(&door.core.limiters.unsent), holder.clone());
                let hold = move |bytes| response_budget::hold(&unsent, &holder, bytes);
                answer = answer.map(|body| json.response(body, received, hold));
            }
            Ok(answer.map(|body| Recipient { door, attempt, holder, authorization }.guard(body)))
        });
        match span {
            Some(span) => Box::pin(async move { Ok(span.end_with(answer.await?)) }),
            None => answer,
        }
    }
}
