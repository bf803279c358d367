//! Waits for a large or long forwarded call while its peer is alive.
//!
//! No timeout fits every link, and a call that is sent again only queues behind its first copy. A short
//! suspicion does not end the wait either: the call's own bytes may delay the probes.

use std::time::Duration;

use anchorhold_consensus::{CallError, NodeLiveness};
use anchorhold_model::NodeId;
use bytes::Bytes;

use crate::core::Core;

const CHECK_INTERVAL: Duration = Duration::from_millis(50);
/// How long even a silent peer is waited for. It may be back, and a failure to connect proves that
/// nothing was sent.
const SILENT_WAIT: Duration = Duration::from_secs(2);

/// Forwards a call, and waits until `timeout` or until the peer is silent. A peer that stays lost is
/// given up after the `expected` time, so that a short deadline leaves time for another replica.
pub(super) async fn forward(
    core: &Core,
    node: NodeId,
    content: Bytes,
    expected: Duration,
    timeout: Duration,
) -> Result<Bytes, CallError> {
    let is_lost = || NodeLiveness(&core.host).is_lost(node);
    tokio::select! {
        biased;
        response = core.host.forward(node, content, timeout) => response,
        () = until_gone(expected, is_lost, || core.host.is_silent(node)) => {
            let reason = "the node is silent".to_owned();
            Err(CallError::Unreachable { node: node.0, sent: true, reason })
        }
    }
}

/// Counts checks instead of reading a clock, so that time in which this node did not run is left out.
async fn until_gone(expected: Duration, is_lost: impl Fn() -> bool, is_silent: impl Fn() -> bool) {
    let (mut waited, mut lost_for) = (Duration::ZERO, Duration::ZERO);
    loop {
        tokio::time::sleep(CHECK_INTERVAL).await;
        waited += CHECK_INTERVAL;
        lost_for = if is_lost() { lost_for + CHECK_INTERVAL } else { Duration::ZERO };
        let stays_lost = expected <= waited && expected / 2 < lost_for;
        if stays_lost || SILENT_WAIT <= waited && is_silent() {
            return;
        }
    }
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;

    use tokio::time::timeout;

    use super::*;

    const SECOND: Duration = Duration::from_secs(1);

    #[tokio::test(start_paused = true)]
    async fn a_live_peer_is_waited_for_through_short_suspicions() {
        let was_lost = Cell::new(false);
        let gone = until_gone(SECOND, || was_lost.replace(!was_lost.get()), || false);
        assert!(timeout(60 * SECOND, gone).await.is_err());
    }

    #[tokio::test(start_paused = true)]
    async fn a_peer_that_is_silent_or_stays_lost_is_given_up() {
        timeout(3 * SECOND, until_gone(60 * SECOND, || true, || true)).await.unwrap();
        timeout(2 * SECOND, until_gone(SECOND, || true, || false)).await.unwrap();
    }
}
