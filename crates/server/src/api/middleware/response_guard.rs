//! Ends a response when its credential expires or is revoked, whether or not the client reads.
//!
//! HTTP/2 stops polling a body that the client has no room for, and never gives back a frame that it
//! has taken. So a large frame is kept here and handed over in small copies, and a task of its own
//! checks the credential and drops what is left. At most two pieces stay in a stream without room, until
//! the client reads or leaves; they go on counting as its unread bytes.
//!
//! A small unary response needs no task.

use std::sync::Arc;
use std::task::{Context, Poll, Waker, ready};
use std::time::Duration;

use anchorhold_proto::limits::sending_time;
use axum::http::{HeaderMap, HeaderValue, header};
use bytes::{Buf as _, Bytes};
use futures::{StreamExt as _, stream};
use http_body_util::{BodyStream, StreamBody};
use hyper::body::Frame;
use metrics::counter;
use parking_lot::Mutex;
use tokio::task::AbortHandle;
use tonic::Status;
use tonic::body::Body;
use tonic::metadata::MetadataMap;

use super::Door;
use super::authorize::Attempt;
use crate::auth::policy::Shape;
use crate::limits::fair_budget::{Holder, Share};
use crate::limits::response_budget;
use crate::telemetry::name;

/// Bytes that are handed over at once, at most: the default size of an HTTP/2 frame.
const PIECE_BYTES: usize = 16 << 10;
/// Time between two checks of the credential.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// Time to finish a message, or the calls of a multiplexed stream, after the credential has ended.
const GRACE: Duration = Duration::from_secs(2);

type Next = Option<Result<Frame<Bytes>, Status>>;

/// The authorized call that a response belongs to.
#[derive(Clone)]
pub(super) struct Recipient {
    pub(super) door: Door,
    pub(super) attempt: Attempt,
    pub(super) holder: Holder,
    pub(super) authorization: Option<HeaderValue>,
}

/// What is not yet handed over.
struct Outbox {
    /// `None` once the response is stopped.
    source: Option<BodyStream<Body>>,
    /// The rest of a large frame.
    rest: Option<(Bytes, Share)>,
    /// What a stopped response ends with.
    status: Option<Status>,
    waker: Option<Waker>,
}

struct GuardedResponse {
    recipient: Recipient,
    outbox: Arc<Mutex<Outbox>>,
    task: Option<AbortHandle>,
}

impl Recipient {
    /// The same response, counted until it is sent, and ended with the credential.
    pub(super) fn guard(self, response: Body) -> Body {
        let (unsent, holder) = (Arc::clone(&self.door.core.limiters.unsent), self.holder.clone());
        let source = Some(BodyStream::new(response));
        let outbox = Arc::new(Mutex::new(Outbox { source, rest: None, status: None, waker: None }));
        let mut guarded = GuardedResponse { recipient: self, outbox, task: None };
        if guarded.recipient.is_stream() {
            guarded.start_checking();
        }
        let frames = stream::poll_fn(move |context| guarded.poll_frame(context));
        response_budget::count(unsent, holder, Body::new(StreamBody::new(frames)))
    }

    fn is_stream(&self) -> bool {
        self.attempt.rule.shape != Shape::Unary
    }

    async fn end_with_credential(self, outbox: Arc<Mutex<Outbox>>) {
        let headers = self.authorization.iter().map(|value| (header::AUTHORIZATION, value.clone()));
        let metadata = MetadataMap::from_headers(headers.collect());
        let failure = loop {
            tokio::time::sleep(CHECK_INTERVAL).await;
            if let Err(failure) = self.door.reauthorize(self.attempt, &metadata).await {
                break failure;
            }
        };
        if !self.is_stream() {
            // The call was done while the credential was valid: a slow client still gets its result.
            let bytes = outbox.lock().rest.as_ref().map_or(0, |(rest, _)| rest.len());
            tokio::time::sleep(GRACE + sending_time(bytes)).await;
            let mut outbox = outbox.lock();
            if outbox.rest.take().is_some() {
                // Without a reason, which would promise that nothing was written.
                outbox
                    .stop(Status::unavailable("the response was unread when its credential ended"));
            }
            return;
        }
        // A multiplexed stream refuses new calls by itself, and may answer those that it has begun.
        if self.attempt.rule.shape == Shape::ServerStream {
            counter!(name::WATCHES_ENDED_TOTAL, "reason" => failure.reason.as_str()).increment(1);
            outbox.lock().stop(failure.clone().into());
        }
        tokio::time::sleep(GRACE).await;
        let mut outbox = outbox.lock();
        outbox.rest = None;
        outbox.stop(failure.into());
    }
}

impl Outbox {
    /// Drops the source, which ends the work behind it.
    fn stop(&mut self, status: Status) {
        if self.source.take().is_some() {
            self.status = Some(status);
        }
        if let Some(waker) = self.waker.take() {
            waker.wake();
        }
    }

    /// A copy, because a slice would keep the whole frame in memory.
    fn next_piece(&mut self) -> Option<Bytes> {
        let (rest, _) = self.rest.as_mut()?;
        let piece = Bytes::copy_from_slice(&rest[..rest.len().min(PIECE_BYTES)]);
        rest.advance(piece.len());
        if rest.is_empty() {
            self.rest = None;
        }
        Some(piece)
    }

    fn poll_source(&mut self, context: &mut Context<'_>) -> Poll<Next> {
        let Some(source) = &mut self.source else {
            return Poll::Ready(self.status.take().map(|status| {
                let mut trailers = HeaderMap::new();
                status.add_header(&mut trailers).map(|()| Frame::trailers(trailers))
            }));
        };
        let next = source.poll_next_unpin(context);
        if next.is_pending() {
            self.waker = Some(context.waker().clone());
        }
        next
    }
}

impl GuardedResponse {
    fn start_checking(&mut self) {
        if self.task.is_none() {
            let task = self.recipient.clone().end_with_credential(Arc::clone(&self.outbox));
            self.task = Some(tokio::spawn(task).abort_handle());
        }
    }

    fn poll_frame(&mut self, context: &mut Context<'_>) -> Poll<Next> {
        let mut outbox = self.outbox.lock();
        if outbox.rest.is_none() {
            let next = ready!(outbox.poll_source(context));
            let data = next.as_ref().and_then(|frame| frame.as_ref().ok()?.data_ref());
            let Some(large) = data.filter(|data| PIECE_BYTES < data.len()).cloned() else {
                return Poll::Ready(next);
            };
            let Recipient { door, holder, .. } = &self.recipient;
            let share = response_budget::hold(&door.core.limiters.unsent, holder, large.len());
            outbox.rest = Some((large, share));
        }
        let piece = outbox.next_piece();
        drop(outbox);
        self.start_checking();
        Poll::Ready(piece.map(|piece| Ok(Frame::data(piece))))
    }
}

impl Drop for GuardedResponse {
    fn drop(&mut self) {
        if let Some(task) = &self.task {
            task.abort();
        }
    }
}
