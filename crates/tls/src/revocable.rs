//! A peer connection that breaks when the peer is no longer trusted.

use std::io;
use std::pin::Pin;
use std::task::{Context, Poll};

use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::sync::oneshot;

/// A stream whose reads and writes fail once the peer's CA has left the CA file.
#[derive(Debug)]
pub struct Revocable<S> {
    stream: S,
    /// Resolves when its sender is dropped; `None` from then on.
    trust: Option<oneshot::Receiver<()>>,
}

impl<S: Unpin> Revocable<S> {
    /// The stream works until the sender is dropped. One task must do all its reading and writing.
    pub(crate) fn new(stream: S) -> (Self, oneshot::Sender<()>) {
        let (sender, trust) = oneshot::channel();
        (Self { stream, trust: Some(trust) }, sender)
    }

    fn trusted(&mut self, context: &mut Context<'_>) -> io::Result<Pin<&mut S>> {
        self.trust.take_if(|trust| Pin::new(trust).poll(context).is_ready());
        if self.trust.is_none() {
            let reason = "the peer's CA was removed from the CA file";
            return Err(io::Error::new(io::ErrorKind::ConnectionAborted, reason));
        }
        Ok(Pin::new(&mut self.stream))
    }
}

impl<S: AsyncRead + Unpin> AsyncRead for Revocable<S> {
    fn poll_read(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        self.get_mut().trusted(context)?.poll_read(context, buffer)
    }
}

impl<S: AsyncWrite + Unpin> AsyncWrite for Revocable<S> {
    fn poll_write(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        self.get_mut().trusted(context)?.poll_write(context, bytes)
    }

    fn poll_write_vectored(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        parts: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        self.get_mut().trusted(context)?.poll_write_vectored(context, parts)
    }

    fn is_write_vectored(&self) -> bool {
        self.stream.is_write_vectored()
    }

    fn poll_flush(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.get_mut().trusted(context)?.poll_flush(context)
    }

    fn poll_shutdown(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.get_mut().trusted(context)?.poll_shutdown(context)
    }
}
