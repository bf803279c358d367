//! Ends the append streams that hold up a purge which must wait for no follower.
//!
//! openraft postpones a purge while any stream is behind it, and a slow stream never fails. Once it has
//! ended, openraft purges, and sends a snapshot whose receiver fetches only the maps that it lacks.
//! Throttling the writes instead would make the home wait for its asynchronous copy.
//!
//! Not here: when a purge is forced (`worker::log_compaction`).

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use futures::{Stream, StreamExt as _, stream};
use openraft::errors::{RPCError, Unreachable};
use parking_lot::Mutex;
use tokio::sync::watch;
use tokio::time::Instant;

use crate::format::types::{AppendRequest, AppendResult, TypeConfig};

type Response = Result<AppendResult, RPCError<TypeConfig>>;

/// The forced purges of one replica.
#[derive(Default)]
pub(crate) struct ForcedPurge {
    /// The oldest one that has not happened, and when it was first asked for.
    pending: Mutex<Option<(u64, Instant)>>,
    /// A stream whose member lacks this entry ends. 0 for none.
    overdue: watch::Sender<u64>,
}

impl ForcedPurge {
    /// Notes that Raft was asked to purge `up_to`, and has purged up to `purged`. Members have `grace` to
    /// get those entries.
    pub(crate) fn request(&self, up_to: u64, purged: u64, grace: Duration, now: Instant) {
        let mut pending = self.pending.lock();
        let (index, since) = pending.filter(|(index, _)| purged < *index).unwrap_or((up_to, now));
        *pending = Some((index, since));
        if since + grace <= now {
            self.overdue.send_replace(up_to);
        }
    }

    /// Follows a new append stream.
    pub(super) fn follow(&self) -> StreamPosition {
        StreamPosition { end: Arc::new(u64::MAX.into()), overdue: self.overdue.subscribe() }
    }
}

/// How far the member of one append stream has come.
#[derive(Clone)]
pub(super) struct StreamPosition {
    /// One past the last index that it has; `u64::MAX` before the first request.
    end: Arc<AtomicU64>,
    overdue: watch::Receiver<u64>,
}

impl StreamPosition {
    pub(super) fn note_request(&self, request: &AppendRequest) {
        let end = request.prev_log_id.map_or(0, |id| id.index + 1);
        self.end.fetch_min(end, Ordering::Relaxed);
    }

    /// The stream's responses, and an error in place of the rest once its member holds up a purge.
    pub(super) fn until_overdue<S>(self, responses: S) -> impl Stream<Item = Response> + Send
    where
        S: Stream<Item = Response> + Send + Unpin,
    {
        stream::unfold(Some((self, responses)), |state| async move {
            let (mut this, mut responses) = state?;
            let end = &this.end;
            let is_behind = |index: &u64| 0 < *index && end.load(Ordering::Relaxed) <= *index;
            let overdue = async { this.overdue.wait_for(is_behind).await.is_ok() };
            let response = tokio::select! {
                biased;
                response = responses.next() => response?,
                true = overdue => {
                    let reason = Unreachable::from_string("the log is purged before it has caught up");
                    return Some((Err(RPCError::Unreachable(reason)), None));
                }
            };
            if let Ok(Ok(Some(matched))) = &response {
                end.store(matched.index + 1, Ordering::Relaxed);
            }
            Some((response, Some((this, responses))))
        })
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt as _;

    use super::*;
    use crate::format::types::log_id;

    /// Whether the stream of a member that has acknowledged this index is ended.
    fn is_ended(purge: &ForcedPurge, matched: u64) -> bool {
        let acknowledged =
            stream::iter([Ok(Ok(Some(log_id(1, matched))))]).chain(stream::pending());
        let mut responses = Box::pin(purge.follow().until_overdue(acknowledged));
        assert!(responses.next().now_or_never().unwrap().unwrap().is_ok());
        responses.next().now_or_never().is_some_and(|response| response.unwrap().is_err())
    }

    #[tokio::test]
    async fn only_a_member_that_holds_up_a_purge_beyond_its_grace_loses_its_stream() {
        let (purge, start, grace) =
            (ForcedPurge::default(), Instant::now(), Duration::from_secs(1));
        purge.request(100, 0, grace, start);
        assert!(!is_ended(&purge, 10));
        purge.request(100, 0, grace, start + grace);
        assert_eq!([99, 100].map(|matched| is_ended(&purge, matched)), [true, false]);
        // The next purge has a grace of its own.
        purge.request(200, 100, grace, start + 9 * grace);
        assert!(!is_ended(&purge, 150));
    }
}
