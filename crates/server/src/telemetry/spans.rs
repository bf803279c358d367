//! One OpenTelemetry span for each call, once the process has set a tracer.
//!
//! Invariant: a span holds the method and the status code, and of the request only the ids in its
//! `traceparent`. Spans bypass `tracing`, so neither log lines nor the log filter affect them. Without
//! a tracer, a call costs one atomic load.
//!
//! Not here: sampling and export (the binary).

use std::sync::OnceLock;

use axum::http::{HeaderMap, Response};
use http_body_util::BodyExt as _;
use opentelemetry::global::{BoxedSpan, BoxedTracer};
use opentelemetry::propagation::{Extractor, TextMapPropagator};
use opentelemetry::trace::{Span as _, SpanBuilder, SpanKind, Status as SpanStatus};
use opentelemetry::{Context, KeyValue};
use tonic::body::Body;
use tonic::{Code, Status};

const TRACEPARENT: &str = "traceparent";

/// The codes that OpenTelemetry's conventions count as a server's errors.
const SERVER_ERRORS: [Code; 6] = [
    Code::Unknown,
    Code::DeadlineExceeded,
    Code::Unimplemented,
    Code::Internal,
    Code::Unavailable,
    Code::DataLoss,
];

static TRACING: OnceLock<(BoxedTracer, Box<dyn TextMapPropagator + Send + Sync>)> = OnceLock::new();

/// Turns spans on for this process. `propagator` reads a caller's `traceparent`. A second call has no
/// effect.
pub fn start(tracer: BoxedTracer, propagator: impl TextMapPropagator + Send + Sync + 'static) {
    TRACING.get_or_init(|| (tracer, Box::new(propagator)));
}

/// The span of a call. It ends when it is dropped: as CANCELLED, unless it was given a code.
pub(crate) struct CallSpan {
    span: BoxedSpan,
    code: Code,
}

impl CallSpan {
    /// Begins the span of a call to `/SERVICE/METHOD`. `None` if spans are off, the call is not sampled,
    /// or `is_served` denies the path, which is a stranger's text until then.
    pub(crate) fn begin(
        path: &str,
        headers: &HeaderMap,
        is_served: impl FnOnce(&str) -> bool,
    ) -> Option<Self> {
        let (tracer, propagator) = TRACING.get()?;
        let name = path.strip_prefix('/').filter(|_| is_served(path))?;
        let (service, method) = name.split_once('/')?;
        let parent = propagator.extract_with_context(&Context::new(), &Traceparent(headers));
        let builder = SpanBuilder::from_name(name.to_owned()).with_kind(SpanKind::Server);
        let mut span = builder.start_with_context(tracer, &parent);
        if !span.is_recording() {
            return None;
        }
        span.set_attributes([
            KeyValue::new("rpc.system", "grpc"),
            KeyValue::new("rpc.service", service.to_owned()),
            KeyValue::new("rpc.method", method.to_owned()),
        ]);
        Some(Self { span, code: Code::Cancelled })
    }

    /// Ends the span with a code.
    pub(crate) fn end(mut self, code: Code) {
        self.code = code;
    }

    /// Ends the span with the status of a response: in its headers, or in the trailers of its body.
    pub(crate) fn end_with(self, response: Response<Body>) -> Response<Body> {
        if let Some(code) = code_in(response.headers()) {
            self.end(code);
            return response;
        }
        let mut open = Some(self);
        response.map(|body| {
            Body::new(body.map_frame(move |frame| {
                if let Some(code) = frame.trailers_ref().and_then(code_in)
                    && let Some(span) = open.take()
                {
                    span.end(code);
                }
                frame
            }))
        })
    }
}

impl Drop for CallSpan {
    fn drop(&mut self) {
        self.span.set_attribute(KeyValue::new("rpc.grpc.status_code", self.code as i64));
        if SERVER_ERRORS.contains(&self.code) {
            // Not the status' message, which may name an anchor.
            self.span.set_status(SpanStatus::error(self.code.description()));
        }
        self.span.end();
    }
}

fn code_in(headers: &HeaderMap) -> Option<Code> {
    headers.get(Status::GRPC_STATUS).map(|code| Code::from_bytes(code.as_bytes()))
}

/// Hides all other headers: `tracestate` and `baggage` are free text.
struct Traceparent<'a>(&'a HeaderMap);

impl Extractor for Traceparent<'_> {
    fn get(&self, key: &str) -> Option<&str> {
        self.0.get(TRACEPARENT).filter(|_| key == TRACEPARENT)?.to_str().ok()
    }

    fn keys(&self) -> Vec<&str> {
        vec![TRACEPARENT]
    }
}
