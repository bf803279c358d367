//! Tells the receiver of a link that bytes arrive, before they make a whole frame.
//!
//! On a narrow link one frame takes many seconds. Its receiver sends *receipts* meanwhile, which are
//! responses to no request, so that the sender can tell a slow stream from a stalled one.

use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use bytes::Bytes;
use http_body_util::BodyExt as _;
use tokio::sync::Notify;
use tokio::time::Instant;
use tonic::body::Body;
use tonic::codegen::Service;
use tonic::codegen::http::Request;
use tonic::server::NamedService;

use super::stream::PROBE_PADDING_BYTES;

/// A receipt follows this many bytes. The first one must come after the response to the padded probe.
const BYTES_MIN: usize = PROBE_PADDING_BYTES + (4 << 10);
const INTERVAL_MIN: Duration = Duration::from_millis(100);

/// An extension of a link's request, which is notified whenever a receipt is due.
#[derive(Clone, Default)]
pub(crate) struct ReceiptDue(pub(crate) Arc<Notify>);

/// The peer service, with the bytes of its links counted.
#[derive(Clone)]
pub struct WithReceipts<S>(pub(crate) S);

impl<S: NamedService> NamedService for WithReceipts<S> {
    const NAME: &'static str = S::NAME;
}

impl<S: Service<Request<Body>>> Service<Request<Body>> for WithReceipts<S> {
    type Response = S::Response;
    type Error = S::Error;
    type Future = S::Future;

    fn poll_ready(&mut self, context: &mut Context<'_>) -> Poll<Result<(), S::Error>> {
        self.0.poll_ready(context)
    }

    fn call(&mut self, mut request: Request<Body>) -> S::Future {
        if request.uri().path().ends_with("/Link") {
            let due = ReceiptDue::default();
            request.extensions_mut().insert(due.clone());
            request = request.map(|body| counted(body, due));
        }
        self.0.call(request)
    }
}

fn counted(body: Body, due: ReceiptDue) -> Body {
    let (mut bytes, mut notified_at) = (0, Instant::now());
    Body::new(body.map_frame(move |frame| {
        bytes += frame.data_ref().map_or(0, Bytes::len);
        if BYTES_MIN <= bytes && INTERVAL_MIN <= notified_at.elapsed() {
            (bytes, notified_at) = (0, Instant::now());
            due.0.notify_one();
        }
        frame
    }))
}
