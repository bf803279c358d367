//! Gives calls that fail outside a method the status that gRPC's documents name.
//!
//! tonic answers a deadline that passes during the upload with CANCELLED, outside the CORS and gRPC-web
//! layers, and an oversized request with OUT_OF_RANGE. This layer stands inside those layers and answers
//! DEADLINE_EXCEEDED and RESOURCE_EXHAUSTED.
//!
//! Source: gRPC, "Status codes and their use in gRPC", the table of codes that libraries generate.

use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use anchorhold_consensus::Clock;
use anchorhold_consensus::seams::BoxFuture;
use anchorhold_proto::{Failure, Reason};
use axum::http::{HeaderMap, Request, Response};
use http_body_util::BodyExt as _;
use tonic::Status;
use tonic::body::Body;
use tower::layer::layer_fn;
use tower::{Layer, Service};

use super::grpc::{parse_timeout, reply_margin};

/// When a request's headers arrived, by the node's monotonic clock.
#[derive(Clone, Copy)]
pub(super) struct Arrival(pub(super) Duration);

#[derive(Clone)]
pub(crate) struct StandardStatus<Inner> {
    clock: Arc<dyn Clock>,
    time_max: Duration,
    inner: Inner,
}

/// `time_max` bounds the time from a request's headers to those of its response.
pub(crate) fn layer<Inner>(
    clock: Arc<dyn Clock>,
    time_max: Duration,
) -> impl Layer<Inner, Service = StandardStatus<Inner>> + Clone + use<Inner> {
    layer_fn(move |inner| StandardStatus { clock: Arc::clone(&clock), time_max, inner })
}

impl<Inner> Service<Request<Body>> for StandardStatus<Inner>
where
    Inner: Service<Request<Body>, Response = Response<Body>>,
    Inner::Future: Send + 'static,
{
    type Response = Response<Body>;
    type Error = Inner::Error;
    type Future = BoxFuture<'static, Result<Response<Body>, Inner::Error>>;

    fn poll_ready(&mut self, context: &mut Context<'_>) -> Poll<Result<(), Inner::Error>> {
        self.inner.poll_ready(context)
    }

    fn call(&mut self, mut request: Request<Body>) -> Self::Future {
        request.extensions_mut().insert(Arrival(self.clock.monotonic()));
        let header = request.headers().get("grpc-timeout").and_then(|value| value.to_str().ok());
        // After the method's own deadline, and before tonic's.
        let client = header.and_then(parse_timeout).map(|time| time - reply_margin(time) / 4);
        let time = client.map_or(self.time_max, |client| client.min(self.time_max));
        let answer = tokio::time::timeout(time, self.inner.call(request));
        Box::pin(async move {
            let Ok(answer) = answer.await else {
                // Without a reason: DEADLINE_EXCEEDED as a reason promises that nothing was written.
                let message = "the deadline passed while the request was sent or worked on";
                return Ok(Status::deadline_exceeded(message).into_http());
            };
            let (mut parts, body) = answer?.into_parts();
            correct_oversize(&mut parts.headers);
            let body = body.map_frame(|mut frame| {
                frame.trailers_mut().map(correct_oversize);
                frame
            });
            // A trailers-only response must stay one: its body is known to be empty.
            let has_status = parts.headers.contains_key(Status::GRPC_STATUS);
            let body = if has_status { Body::empty() } else { Body::new(body) };
            Ok(Response::from_parts(parts, body))
        })
    }
}

/// tonic's statuses for a message that is too large, plain or unpacked, have no details; all of ours do.
fn correct_oversize(headers: &mut HeaderMap) {
    let code = headers.get(Status::GRPC_STATUS).map(|code| code.as_bytes());
    if !matches!(code, Some(b"11" | b"8")) || headers.contains_key(Status::GRPC_STATUS_DETAILS) {
        return;
    }
    let Some(status) = Status::from_header_map(headers) else { return };
    let message = status.message().trim_start_matches("Error, ");
    // The message was a header value already.
    let _ = Status::from(Failure::new(Reason::MessageTooLarge, message)).add_header(headers);
}
