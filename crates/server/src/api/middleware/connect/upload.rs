//! Lets a client finish the upload of a request that was refused early.
//!
//! Over HTTP/1.1, browsers and .NET read the response only after they have sent the whole request. If the
//! node closed the connection instead, they would see a network error, and never learn that their token has
//! expired. So the rest is read in the background.
//!
//! Over HTTP/2, an early response is followed by a reset of the stream, which curl 7.88 reports in place of
//! the response. So the response waits for a small rest.

use std::time::Duration;

use axum::http::Version;
use futures::stream;
use http_body_util::{BodyExt as _, Limited, StreamBody};
use hyper::body::Body as _;
use tokio::runtime::Handle;
use tokio::sync::oneshot;
use tonic::body::Body;

/// How long the rest of an upload is read and discarded in the background: 4 MB at 1 Mbit/s.
const DRAIN_TIME_MAX: Duration = Duration::from_secs(30);
/// How much of it.
const DRAIN_BYTES_MAX: usize = 64 << 20;
/// How long a response waits for the rest of its request.
const WAIT_TIME_MAX: Duration = Duration::from_secs(1);
/// For how much of it.
const WAIT_BYTES_MAX: usize = 64 << 10;

struct Upload {
    body: Body,
    /// Takes the unread part if the response waits for it.
    unread: Option<oneshot::Sender<Body>>,
}

/// The part of a request's body that its response waits for.
pub(super) struct UnreadBody(oneshot::Receiver<Body>);

/// The same body. What nobody has read of it when it is dropped is discarded: by the [`UnreadBody`] for
/// HTTP/2, and otherwise in the background.
pub(super) fn drained_when_dropped(body: Body, version: Version) -> (Body, UnreadBody) {
    let (sender, receiver) = oneshot::channel();
    let mut upload = Upload { body, unread: (version == Version::HTTP_2).then_some(sender) };
    let frames =
        stream::poll_fn(move |context| std::pin::Pin::new(upload.body()).poll_frame(context));
    (Body::new(StreamBody::new(frames)), UnreadBody(receiver))
}

impl UnreadBody {
    /// Returns at once unless the body has been dropped before its end.
    pub(super) async fn discard(mut self) {
        if let Ok(rest) = self.0.try_recv() {
            drain(rest, WAIT_BYTES_MAX, WAIT_TIME_MAX).await;
        }
    }
}

impl Upload {
    /// A method, so that a closure captures the whole value.
    fn body(&mut self) -> &mut Body {
        &mut self.body
    }
}

impl Drop for Upload {
    fn drop(&mut self) {
        if self.body.is_end_stream() {
            return;
        }
        let rest = std::mem::take(&mut self.body);
        if let Some(unread) = self.unread.take() {
            drop(unread.send(rest));
        } else if let Ok(runtime) = Handle::try_current() {
            runtime.spawn(drain(rest, DRAIN_BYTES_MAX, DRAIN_TIME_MAX));
        }
    }
}

async fn drain(body: Body, bytes_max: usize, time_max: Duration) {
    let mut rest = Limited::new(body, bytes_max);
    let read = async { while let Some(Ok(_)) = rest.frame().await {} };
    drop(tokio::time::timeout(time_max, read).await);
}

#[cfg(test)]
mod tests {
    use std::convert::Infallible;

    use axum::http::{Request, Response};
    use bytes::Bytes;
    use futures::StreamExt as _;
    use hyper::body::Frame;
    use tokio::time::Instant;
    use tonic::Status;
    use tower::ServiceExt as _;

    use super::*;
    use crate::api::middleware::connect::{Connect, unavailable};

    const PART_INTERVAL: Duration = Duration::from_millis(70);

    fn slow_request(method: &str, parts: usize, part_bytes: usize) -> Request<Body> {
        let frames = stream::iter(0..parts).then(move |_| async move {
            tokio::time::sleep(PART_INTERVAL).await;
            Ok::<_, Status>(Frame::data(Bytes::from(vec![b' '; part_bytes])))
        });
        Request::post(format!("/anchorhold.v1.AnchorService/{method}"))
            .version(Version::HTTP_2)
            .header("content-type", "application/json")
            .body(Body::new(StreamBody::new(frames)))
            .unwrap()
    }

    async fn refuse(_: Request<Body>) -> Result<Response<Body>, Infallible> {
        Ok(Status::unauthenticated("no key").into_http())
    }

    #[tokio::test(start_paused = true)]
    async fn a_rejection_over_http_2_waits_only_for_a_small_and_prompt_body() {
        for (request, status, wait) in [
            (slow_request("GetAnchor", 2, 10), 401_u16, PART_INTERVAL * 2),
            (slow_request("NoSuchMethod", 2, 10), 404, PART_INTERVAL * 2),
            (slow_request("GetAnchor", 9, WAIT_BYTES_MAX + 1), 401, PART_INTERVAL),
            (slow_request("GetAnchor", 1_000, 1), 401, WAIT_TIME_MAX),
        ] {
            let start = Instant::now();
            let response = Connect(tower::service_fn(refuse)).oneshot(request).await.unwrap();
            assert_eq!((response.status().as_u16(), start.elapsed()), (status, wait));
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_node_that_has_not_joined_waits_for_the_body_too() {
        let start = Instant::now();
        let response = unavailable(slow_request("GetAnchor", 1, 10), Status::unavailable("")).await;
        assert_eq!((response.status().as_u16(), start.elapsed()), (503, PART_INTERVAL));
    }
}
