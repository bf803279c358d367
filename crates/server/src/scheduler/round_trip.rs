//! Measures the round trip between two nodes, to check that Raft's timers suit it.

use std::time::Duration;

use anchorhold_model::NodeId;

use crate::core::Core;
use crate::protocol::{NodeReply, NodeRequest};

/// No further request of a measurement is sent after this time.
const MEASURE_TIME_MAX: Duration = Duration::from_secs(2);
/// Requests of one measurement, at most.
const SAMPLES_MAX: u32 = 30;
/// Longest wait for one of them.
const SAMPLE_TIMEOUT: Duration = Duration::from_secs(1);

/// The round trip between two nodes; `None` if one of them does not answer.
pub(crate) async fn between(core: &Core, from: NodeId, to: NodeId) -> Option<Duration> {
    if from == core.place.node {
        return measure(core, to).await;
    }
    let timeout = MEASURE_TIME_MAX + 2 * SAMPLE_TIMEOUT;
    match core.ask_node(from, &NodeRequest::RoundTrip { to }, timeout).await {
        Ok(NodeReply::RoundTrip(time)) => time,
        Ok(_) | Err(_) => None,
    }
}

/// The longest round trip that Raft's timers allow. A heartbeat must be answered within
/// `heartbeat_ms`; a third of that is kept as a margin.
pub(crate) fn limit(heartbeat_ms: u64) -> Duration {
    Duration::from_millis(heartbeat_ms) * 2 / 3
}

/// The round trip from this node to another.
pub(crate) async fn measure(core: &Core, to: NodeId) -> Option<Duration> {
    let empty = &NodeRequest::LastIndexes { shards: Vec::new() };
    let deadline = &core.deadline(MEASURE_TIME_MAX);
    let sample = || async move {
        if deadline.has_passed() {
            return None;
        }
        let began = core.clock.monotonic();
        core.ask_node(to, empty, SAMPLE_TIMEOUT).await.ok()?;
        Some(core.clock.monotonic().saturating_sub(began))
    };
    fastest(limit(core.host.config().heartbeat_ms), sample).await
}

/// The fastest sample, since the others waited in a queue. On a busy node most do, so it samples
/// until one is within the limit.
async fn fastest<F>(limit: Duration, mut sample: impl FnMut() -> F) -> Option<Duration>
where
    F: Future<Output = Option<Duration>>,
{
    let mut best = None;
    for _ in 0..SAMPLES_MAX {
        best = sample().await.into_iter().chain(best).min();
        if best.is_some_and(|best| best <= limit) {
            break;
        }
    }
    best
}

#[cfg(test)]
mod tests {
    use super::*;

    async fn fastest_ms(samples: &[Option<u64>]) -> Option<u128> {
        let mut samples = samples.iter().map(|sample| sample.map(Duration::from_millis));
        let sample = || std::future::ready(samples.next().flatten());
        fastest(limit(150), sample).await.map(|time| time.as_millis())
    }

    #[tokio::test]
    async fn requests_that_waited_in_a_queue_do_not_count_as_distance() {
        let busy = [Some(250), None, Some(126), Some(180), Some(84), Some(81)];
        assert_eq!(fastest_ms(&busy).await, Some(84));
        assert_eq!(fastest_ms(&[Some(170), Some(161), Some(165)]).await, Some(161));
        assert_eq!(fastest_ms(&[]).await, None);
    }
}
