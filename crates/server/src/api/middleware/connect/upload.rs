//! Lets an HTTP/1.1 client finish the upload of a request that was refused early.
//!
//! Browsers and .NET read the response only after they have sent the whole request. If the node closed the
//! connection instead, they would see a network error, and never learn that their token has expired.

use std::time::Duration;

use axum::http::Version;
use futures::stream;
use http_body_util::{BodyExt as _, StreamBody};
use hyper::body::Body as _;
use tokio::runtime::Handle;
use tonic::body::Body;

/// How long the rest of an upload is read and discarded: 4 MB at 1 Mbit/s.
const DRAIN_TIME_MAX: Duration = Duration::from_secs(30);
/// How much of it.
const DRAIN_BYTES_MAX: usize = 64 << 20;

struct Upload(Body);

/// The same body. What nobody has read of it when it is dropped is discarded in the background.
pub(super) fn drained_when_dropped(body: Body, version: Version) -> Body {
    if version == Version::HTTP_2 {
        return body;
    }
    let mut upload = Upload(body);
    let frames =
        stream::poll_fn(move |context| std::pin::Pin::new(upload.body()).poll_frame(context));
    Body::new(StreamBody::new(frames))
}

impl Upload {
    /// A method, so that a closure captures the whole value.
    fn body(&mut self) -> &mut Body {
        &mut self.0
    }
}

impl Drop for Upload {
    fn drop(&mut self) {
        let Some(runtime) = Handle::try_current().ok().filter(|_| !self.0.is_end_stream()) else {
            return;
        };
        let mut rest = http_body_util::Limited::new(std::mem::take(&mut self.0), DRAIN_BYTES_MAX);
        runtime.spawn(async move {
            let drain = async { while let Some(Ok(_)) = rest.frame().await {} };
            drop(tokio::time::timeout(DRAIN_TIME_MAX, drain).await);
        });
    }
}
