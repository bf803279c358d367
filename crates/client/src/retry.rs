//! Decides what to do about a failed try.

use std::time::Duration;

use anchorhold_proto::failure::METADATA_LEADER;
use anchorhold_proto::{NextMove, Reason, ReceivedFailure};
use anchorhold_tls::HandshakeError;
use tonic::codegen::http::{Response, StatusCode};
use tonic::{Code, ConnectError, Status};

use crate::RetryConfig;

/// How a try failed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Origin {
    /// No connection: the request never left.
    NotSent,
    /// The connection broke, or time ran out: it may have been done.
    NoAnswer,
    /// The node answered.
    Answered,
}

impl Origin {
    /// Whether a status came from a node or was made here, and then whether the request had left.
    pub(crate) fn of(status: &Status) -> Self {
        let mut source = std::error::Error::source(status);
        if source.is_none() {
            return Self::Answered;
        }
        while let Some(error) = source {
            if error.is::<ConnectError>() {
                return Self::NotSent;
            }
            source = error.source();
        }
        Self::NoAnswer
    }
}

/// The key in a failure's metadata that says that TLS cannot be set up with a node, until a
/// certificate or a setting changes. Its value is `certificate` or `protocol`.
pub(crate) const METADATA_TLS: &str = "tls_failure";

/// How a try failed that ended with this status.
pub(crate) fn failed(status: &Status) -> (Origin, ReceivedFailure) {
    let mut failure = ReceivedFailure::of_status(status);
    if let Some(error) = HandshakeError::find(status).filter(|error| error.is_permanent()) {
        failure.metadata.insert(METADATA_TLS.to_owned(), error.label().to_owned());
    }
    let origin = Origin::of(status);
    // tonic says UNKNOWN for a broken connection. gRPC specifies UNAVAILABLE, which callers try again.
    if origin != Origin::Answered && failure.code == Code::Unknown {
        failure.code = Code::Unavailable;
    }
    (origin, failure)
}

/// UNAVAILABLE, if a proxy has answered in the place of a node that it could not reach in time. tonic
/// would read the proxy's error page as a gRPC message.
pub(crate) fn proxy_failure<Body>(address: &str, response: &Response<Body>) -> Option<Status> {
    let status = response.status();
    let is_transient = status.is_server_error()
        || [StatusCode::REQUEST_TIMEOUT, StatusCode::TOO_MANY_REQUESTS].contains(&status);
    (is_transient && !response.headers().contains_key(Status::GRPC_STATUS))
        .then(|| Status::unavailable(format!("{address}: a proxy answered HTTP {status}")))
}

/// What to do next.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Verdict {
    /// Return the error.
    GiveUp,
    /// Send it again.
    Again {
        /// After this pause.
        pause: Duration,
        /// To this address, if the node named one.
        leader: Option<String>,
        /// Whether the node is to be passed over for a while.
        is_node_at_fault: bool,
        /// Whether the routes must be learnt again first.
        refresh: bool,
    },
}

/// What is known when a try has failed.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Tries {
    /// How often the request was sent, at least 1.
    pub(crate) sent: u32,
    /// Pauses made so far.
    pub(crate) pauses: u32,
    /// Redirects in a row.
    pub(crate) redirects: u32,
    /// Tries that failed with [`METADATA_TLS`].
    pub(crate) tls_failures: u32,
    /// Nodes that are known.
    pub(crate) nodes: u32,
    /// Whether nodes can be asked at their own addresses.
    pub(crate) is_direct: bool,
}

/// Redirects in a row that are followed without a pause: nodes that name each other must not be
/// hammered.
const REDIRECTS_MAX: u32 = 2;

/// Judges a failure. `jitter` is uniform in `[0, 1)`.
pub(crate) fn judge(
    failure: &ReceivedFailure,
    origin: Origin,
    tries: Tries,
    config: &RetryConfig,
    jitter: f64,
) -> Verdict {
    let again = |pause, is_node_at_fault, refresh| Verdict::Again {
        pause,
        leader: None,
        is_node_at_fault,
        refresh,
    };
    let backoff = backoff(tries.pauses, config, jitter);
    let pause = match failure.retry_after {
        Some(asked) if failure.code == Code::ResourceExhausted => asked.max(backoff),
        // Backing off from an election would only lengthen the outage.
        Some(asked) => asked,
        None => backoff,
    };
    // Each node gets one quick try before anything is waited for.
    let quick = if tries.sent < tries.nodes { Duration::ZERO } else { pause };
    // One node may have a bad certificate. If all have, waiting for the deadline mends nothing.
    if tries.nodes <= tries.sent && tries.tls_failures == tries.sent {
        return Verdict::GiveUp;
    }
    if origin != Origin::Answered {
        return again(quick, true, false);
    }
    match failure.reason {
        Some(Reason::NotLeader) => {
            // Behind a balancer the address may lead nowhere, or to somebody else.
            let leader = failure.metadata.get(METADATA_LEADER).cloned().filter(|_| tries.is_direct);
            let is_quick = leader.is_some() && tries.redirects < REDIRECTS_MAX;
            let pause = if is_quick { Duration::ZERO } else { pause };
            Verdict::Again { pause, leader, is_node_at_fault: false, refresh: false }
        }
        Some(
            Reason::NodeStarting
            | Reason::NodeStopping
            | Reason::IssuerUnavailable
            | Reason::WrongCluster
            | Reason::NodeFenced,
        ) => again(quick, true, false),
        // A try's time is shorter than the call's.
        Some(Reason::DeadlineExceeded) => again(quick, false, false),
        Some(reason) if reason.next_move() == NextMove::RefreshRoutes => again(quick, false, true),
        Some(reason) if reason.is_transient() => again(pause, false, false),
        // No reason of ours: a proxy, or the transport of the other side.
        None if matches!(failure.code, Code::Unavailable | Code::DeadlineExceeded) => {
            again(quick, true, false)
        }
        Some(_) | None => Verdict::GiveUp,
    }
}

/// The pause before the next try: doubling, and between half and all of that.
fn backoff(pauses: u32, config: &RetryConfig, jitter: f64) -> Duration {
    let doubled = config.pause_min.saturating_mul(1 << pauses.min(16));
    doubled.min(config.pause_max).mul_f64(0.5 + jitter / 2.0)
}

#[cfg(test)]
mod tests {
    use anchorhold_proto::Failure;

    use super::*;

    const FIRST: Tries =
        Tries { sent: 1, pauses: 0, redirects: 0, tls_failures: 0, nodes: 1, is_direct: true };

    fn verdict(failure: Failure, tries: Tries) -> Verdict {
        let received = ReceivedFailure::of_status(&Status::from(failure));
        judge(&received, Origin::Answered, tries, &RetryConfig::default(), 0.5)
    }

    #[test]
    fn a_reason_that_no_retry_can_mend_is_returned_at_once() {
        for reason in Reason::ALL {
            let is_given_up = verdict(Failure::new(*reason, ""), FIRST) == Verdict::GiveUp;
            let is_hopeless = !reason.is_transient()
                && ![Reason::WrongRegion, Reason::NodeFenced].contains(reason);
            assert_eq!(is_given_up, is_hopeless, "{reason}");
        }
    }

    #[test]
    fn a_named_leader_is_asked_at_once_but_not_forever() {
        let failure = Failure::new(Reason::NotLeader, "").with(METADATA_LEADER, "10.0.0.1:7");
        let pause = |redirects| match verdict(failure.clone(), Tries { redirects, ..FIRST }) {
            Verdict::Again { pause, leader, .. } => {
                assert_eq!(leader.as_deref(), Some("10.0.0.1:7"));
                pause
            }
            Verdict::GiveUp => panic!("given up"),
        };
        assert_eq!(pause(0), Duration::ZERO);
        assert_eq!(pause(1), Duration::ZERO);
        assert!(Duration::ZERO < pause(2));
    }

    #[test]
    fn a_leader_behind_a_balancer_is_waited_for_like_one_that_nobody_knows() {
        let failure = Failure::new(Reason::NotLeader, "").with(METADATA_LEADER, "10.0.0.1:7");
        let verdict = verdict(failure, Tries { is_direct: false, ..FIRST });
        let is_waited_for = matches!(
            verdict,
            Verdict::Again { pause, leader: None, .. } if !pause.is_zero()
        );
        assert!(is_waited_for, "{verdict:?}");
    }

    #[test]
    fn every_node_is_tried_before_the_first_pause() {
        let none = ReceivedFailure::of_status(&Status::unavailable("refused"));
        let pause = |sent| {
            let tries = Tries { sent, nodes: 3, ..FIRST };
            match judge(&none, Origin::NotSent, tries, &RetryConfig::default(), 0.0) {
                Verdict::Again { pause, is_node_at_fault, .. } => {
                    assert!(is_node_at_fault);
                    pause
                }
                Verdict::GiveUp => panic!("given up"),
            }
        };
        assert_eq!((pause(1), pause(2)), (Duration::ZERO, Duration::ZERO));
        assert!(Duration::ZERO < pause(3));
    }

    #[test]
    fn pauses_double_up_to_their_bound_and_vary() {
        let config = RetryConfig::default();
        assert_eq!(backoff(0, &config, 0.0), config.pause_min / 2);
        assert_eq!(backoff(1, &config, 0.0), config.pause_min);
        assert!(backoff(40, &config, 0.999) <= config.pause_max);
        assert_eq!(backoff(40, &config, 0.0), config.pause_max / 2);
    }

    #[test]
    fn a_node_that_says_when_to_come_back_is_obeyed() {
        let later = Duration::from_secs(3);
        let failure = Failure::new(Reason::Overloaded, "").retry_after(later);
        let verdict = verdict(failure, FIRST);
        let is_obeyed = matches!(
            verdict,
            Verdict::Again { pause, is_node_at_fault: false, .. } if pause == later
        );
        assert!(is_obeyed, "{verdict:?}");
    }

    #[test]
    fn a_call_that_is_refused_again_and_again_waits_longer_than_it_is_told() {
        let failure = Failure::new(Reason::Overloaded, "").retry_after(Duration::from_millis(100));
        let pause_ms = |pauses| match verdict(failure.clone(), Tries { pauses, ..FIRST }) {
            Verdict::Again { pause, .. } => pause.as_millis(),
            Verdict::GiveUp => panic!("given up"),
        };
        assert_eq!([0, 3, 9].map(pause_ms), [100, 120, 187]);
    }

    #[test]
    fn a_stale_epoch_refreshes_the_routes() {
        let verdict = verdict(Failure::new(Reason::StaleEpoch, ""), FIRST);
        assert!(matches!(verdict, Verdict::Again { refresh: true, .. }), "{verdict:?}");
    }
}
