//! Opens a server stream at some node, with the retries of a call.

use std::sync::Arc;

use anchorhold_proto::ReceivedFailure;
use prost::Message;
use tokio::time::{Instant, sleep_until, timeout_at};
use tonic::{Status, Streaming};

use super::{Call, Progress, Transport};
use crate::ClientError;
use crate::channel::Node;
use crate::redial::DIAL_SHARE;
use crate::retry::{self, Origin};

/// An open stream.
pub(crate) struct OpenStream<Reply> {
    pub(crate) node: Arc<Node>,
    pub(crate) replies: Streaming<Reply>,
}

impl Transport {
    /// Asks one node after the other until one sends its first reply.
    pub(crate) async fn open_stream<Reply>(
        &self,
        call: Call<'_>,
    ) -> Result<(Reply, OpenStream<Reply>), ClientError>
    where
        Reply: Message + Default + Send + 'static,
    {
        let end = call.deadline.start().end();
        let mut progress = Progress::new(self.config.direct);
        while Instant::now() < end {
            let node = self.choose(call.target, self.routes().as_deref(), &mut progress, 0);
            progress.tries.sent += 1;
            let time =
                self.config.retry.attempt_timeout.saturating_mul(1 << progress.timeouts.min(8));
            let try_end = Instant::now().checked_add(time).map_or(end, |at| at.min(end));
            let authorization = self.authorization.read().clone();
            let connection = node.stream_connection().get();
            let opening = connection.stream(call.method, authorization, &call.body);
            // Short, because a watch that resumes has already waited for a keepalive ping.
            let interval = self.config.retry.keepalive / DIAL_SHARE;
            let opened = tokio::select! {
                biased;
                opened = timeout_at(try_end, opening) => opened.ok(),
                () = node.stream_connection().replaced(&connection, interval) => None,
            };
            let (origin, mut failure) = match opened {
                Some(Ok((first, replies))) => {
                    self.pool.wake(&node);
                    return Ok((first, OpenStream { node, replies }));
                }
                Some(Err(status)) => retry::failed(&status),
                None => {
                    let status = Status::deadline_exceeded("no answer");
                    (Origin::NoAnswer, ReceivedFailure::of_status(&status))
                }
            };
            if origin != Origin::Answered {
                failure.message = format!("{}: {}", node.address, failure.message);
            }
            if self.try_other_cluster(&mut progress, &node, &failure).await {
                continue;
            }
            let Some(pause) = self.judge(&mut progress, &call, node, origin, &failure) else {
                return Err(progress.given_up(&call, failure));
            };
            progress.remember(origin, failure);
            if std::mem::take(&mut progress.is_refresh_due) {
                // Old routes only cost a hop.
                let _ = timeout_at(end, self.refresh(Instant::now())).await;
            }
            sleep_until(end.min(Instant::now() + pause)).await;
        }
        Err(progress.time_is_over(&call))
    }

    /// Passes over the node of a stream that broke, for a while.
    pub(crate) fn note_broken(self: &Arc<Self>, node: &Node) {
        self.pool.rest(node);
        if self.config.direct {
            self.refresh_soon();
        }
    }
}
