//! Finds out who calls, and lets nobody else in, before anything of a request's content is read. Counts the
//! answers until they are sent.
//!
//! gRPC makes a message of the whole content before a method learns who calls. An empty item takes two
//! bytes of it and hundreds of memory: a stranger's request of a few megabytes would take gigabytes, and so
//! would an account's to a method for operators, whose requests may hold more.

use std::collections::BTreeSet;
use std::mem;
use std::sync::{Arc, LazyLock};
use std::task::{Context, Poll};

use anchorhold_consensus::seams::BoxFuture;
use anchorhold_proto::{Failure, Reason};
use axum::http::{Request, Response};
use futures::StreamExt as _;
use http_body_util::{BodyStream, StreamBody};
use prost::Message as _;
use tokio::sync::{Semaphore, watch};
use tonic::Status;
use tonic::body::Body;
use tonic::metadata::MetadataMap;
use tower::layer::layer_fn;
use tower::{Layer, Service};

use crate::api::{Door, count_failure};
use crate::auth::Audience;
use crate::core::response_budget::until_sent;

/// What only a known key opens; health checks and reflection are for everybody.
const CLOSED: &str = "/anchorhold.";
/// What of that only the operators' key opens.
const OPERATORS: &str = "/anchorhold.admin.";
/// But for these.
const FOR_ANY_KEY: [&str; 2] = [
    "/anchorhold.admin.v1.ClusterService/GetServerInfo",
    "/anchorhold.admin.v1.ClusterService/WhoAmI",
];
/// The data API, which a node serves to a pinned account only inside the account's region.
const DATA: &str = "/anchorhold.v1.";
/// But for routes, which hold no anchors, and streams, whose calls are refused one by one.
const IN_ANY_REGION: [&str; 2] =
    ["/anchorhold.v1.RoutingService/GetRoutes", "/anchorhold.v1.MultiplexService/Multiplex"];
const REFLECTION: &str = "/grpc.reflection.";
/// Calls of reflection at once, at most: a stranger gets a thousand times as many bytes as it sends, and need
/// not read them.
const REFLECTIONS_MAX: usize = 64;

/// Stands before the services of a node.
#[derive(Clone)]
pub(crate) struct Gate<Inner> {
    door: Door,
    /// Places for calls of reflection.
    reflections: Arc<Semaphore>,
    stopping: watch::Receiver<bool>,
    inner: Inner,
}

pub(crate) fn layer<Inner>(
    door: Door,
    stopping: watch::Receiver<bool>,
) -> impl Layer<Inner, Service = Gate<Inner>> + Clone + use<Inner> {
    let reflections = Arc::new(Semaphore::new(REFLECTIONS_MAX));
    layer_fn(move |inner| Gate {
        door: door.clone(),
        reflections: Arc::clone(&reflections),
        stopping: stopping.clone(),
        inner,
    })
}

/// The method of a path as a metric's label. Strangers must not be able to make new labels.
fn method_label(path: &str) -> &'static str {
    static METHODS: LazyLock<BTreeSet<String>> = LazyLock::new(|| {
        let set = prost_types::FileDescriptorSet::decode(anchorhold_proto::FILE_DESCRIPTOR_SET);
        let services = set.unwrap_or_default().file.into_iter().flat_map(|file| file.service);
        services.flat_map(|service| service.method).filter_map(|method| method.name).collect()
    });
    let known = path.rsplit('/').next().and_then(|method| METHODS.get(method));
    known.map_or("unknown", String::as_str)
}

/// The same stream of requests, which ends when the node stops: an idle one would hold up the shutdown.
fn until_stopped(requests: Body, mut stopping: watch::Receiver<bool>) -> Body {
    let stopped = async move { drop(stopping.wait_for(|stopping| *stopping).await) };
    Body::new(StreamBody::new(BodyStream::new(requests).take_until(stopped)))
}

/// Whose requests to a method are read at all.
fn audience(path: &str) -> Audience {
    let is_for_operators = path.starts_with(OPERATORS) && !FOR_ANY_KEY.contains(&path);
    if is_for_operators { Audience::Operators } else { Audience::Anyone }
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
        // The one that was polled is ready, not its clone.
        let next = self.inner.clone();
        let mut inner = mem::replace(&mut self.inner, next);
        let (door, reflections) = (self.door.clone(), Arc::clone(&self.reflections));
        let is_reflection = request.uri().path().starts_with(REFLECTION);
        let stopping = is_reflection.then(|| self.stopping.clone());
        Box::pin(async move {
            if let Some(stopping) = stopping {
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
            let path = parts.uri.path();
            let caller = door.let_in(&metadata, audience(path)).await.and_then(|caller| {
                if path.starts_with(DATA) && !IN_ANY_REGION.contains(&path) {
                    door.check_residency(&caller)?;
                }
                Ok(caller)
            });
            parts.headers = metadata.into_headers();
            match caller {
                Ok(caller) => {
                    let account = caller.account().ok();
                    parts.extensions.insert(caller);
                    let answer = inner.call(Request::from_parts(parts, body)).await?;
                    Ok(answer.map(|body| door.core().unsent.count(account, body)))
                }
                Err(failure) => {
                    Ok(count_failure(method_label(parts.uri.path()), failure).into_http())
                }
            }
        })
    }
}
