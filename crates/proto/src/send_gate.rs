//! Tells for certain whether a failed request has left this process.
//!
//! The error alone cannot: a request that times out may still be waiting for its connection, behind
//! a stalled TLS handshake for example. So the transport must pass a gate to take the request's
//! first byte, and a caller that gives up closes that gate. Whoever comes first wins.

use std::pin::Pin;
use std::sync::{Arc, OnceLock};
use std::task::{Context, Poll};

use bytes::Bytes;
use http_body::{Frame, SizeHint};
use tonic::Status;
use tonic::body::Body;
use tonic::codegen::{Service, http};

/// The gate of one request. Clones are the same gate.
#[derive(Clone, Debug, Default)]
pub struct SendGate {
    /// Whether the request was sent, once that is decided.
    is_sent: Arc<OnceLock<bool>>,
}

/// A request's body, or a channel, behind a [`SendGate`].
#[derive(Clone, Debug)]
pub struct Gated<T> {
    inner: T,
    gate: SendGate,
}

impl SendGate {
    /// For the transport: whether it may send the request, which counts as sent if so.
    pub fn pass(&self) -> bool {
        *self.is_sent.get_or_init(|| true)
    }

    /// For the caller: `true` if the request has not been sent. Then it never will be.
    pub fn cancel(&self) -> bool {
        !*self.is_sent.get_or_init(|| false)
    }

    /// Puts a request's body behind this gate. HTTP/2 reads a body only once it has a connection.
    pub fn body(&self, body: Body) -> Body {
        Body::new(Gated { inner: body, gate: self.clone() })
    }

    /// Puts the request that is made over a channel behind this gate.
    pub fn channel<S>(&self, channel: S) -> Gated<S> {
        Gated { inner: channel, gate: self.clone() }
    }
}

impl http_body::Body for Gated<Body> {
    type Data = Bytes;
    type Error = Status;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Status>>> {
        if !self.gate.pass() {
            return Poll::Ready(Some(Err(Status::cancelled("the caller has given up"))));
        }
        Pin::new(&mut self.inner).poll_frame(context)
    }

    fn size_hint(&self) -> SizeHint {
        self.inner.size_hint()
    }
}

impl<S: Service<http::Request<Body>>> Service<http::Request<Body>> for Gated<S> {
    type Response = S::Response;
    type Error = S::Error;
    type Future = S::Future;

    fn poll_ready(&mut self, context: &mut Context<'_>) -> Poll<Result<(), S::Error>> {
        self.inner.poll_ready(context)
    }

    fn call(&mut self, request: http::Request<Body>) -> S::Future {
        self.inner.call(request.map(|body| self.gate.body(body)))
    }
}

#[cfg(test)]
mod tests {
    use std::task::Waker;

    use http_body::Body as _;

    use super::*;

    fn yields_bytes(gate: &SendGate) -> bool {
        let mut body = gate.body(Body::new("request".to_owned()));
        let frame = Pin::new(&mut body).poll_frame(&mut Context::from_waker(Waker::noop()));
        matches!(frame, Poll::Ready(Some(Ok(_))))
    }

    #[test]
    fn a_request_is_either_sent_or_cancelled() {
        let (sent, cancelled) = (SendGate::default(), SendGate::default());
        assert!(yields_bytes(&sent) && !sent.cancel());
        assert!(cancelled.cancel() && !yields_bytes(&cancelled));
    }
}
