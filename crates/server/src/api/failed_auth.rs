//! Limits the failed authentications of each client address on one node.
//!
//! A credential is checked against this node's catalog before the limit is looked at, so a valid one is
//! served whatever else comes from its address: many devices may share one. The limit bounds what a wrong
//! one costs, which is a round trip to the catalog's leader.

use std::net::{IpAddr, Ipv6Addr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use anchorhold_consensus::Clock;
use anchorhold_model::AccountNumber;
use anchorhold_proto::{Failure, Reason};
use metrics::counter;

use super::rate_limiter::RateLimiter;
use crate::telemetry::name;

/// How long a failure beyond the limit waits for its turn. That slows down a client that tries one key
/// after the other, and gives a key that was just created the time to reach this node.
const PAUSE: Duration = Duration::from_millis(100);

pub(super) struct FailedAuth(RateLimiter);

impl FailedAuth {
    /// 0 means no limit.
    pub(super) fn new(failures_per_second: u64) -> Self {
        Self(RateLimiter::new(failures_per_second))
    }

    /// Counts a failure. Returns whether it is within the limit, at once or after a pause.
    pub(super) async fn admit(&self, remote: Option<SocketAddr>, clock: &dyn Clock) -> bool {
        let Some(remote) = remote else { return true };
        let client: Arc<str> = client_of(remote.ip()).to_string().into();
        // Addresses belong to no account.
        let take = || self.0.take((AccountNumber(0), &client), 1, clock.monotonic()).is_ok();
        if take() {
            return true;
        }
        tokio::time::sleep(PAUSE).await;
        take()
    }
}

/// The response to a failure beyond the limit. It may be retried: the catalog's leader was not asked.
pub(super) fn too_many() -> Failure {
    counter!(name::REFUSED_TOTAL, "reason" => "auth_failures").increment(1);
    let message = "this node does not know the credential, and too many calls from this address have \
                   failed to authenticate (limits.auth_failures_per_second)";
    Failure::new(Reason::RateLimited, message).retry_after(Duration::from_secs(1))
}

/// One IPv6 client can use a whole /64.
fn client_of(address: IpAddr) -> IpAddr {
    match address.to_canonical() {
        IpAddr::V6(address) => Ipv6Addr::from_bits(address.to_bits() & (u128::MAX << 64)).into(),
        address @ IpAddr::V4(_) => address,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_client_is_an_ipv4_address_or_an_ipv6_network() {
        let client = |text: &str| client_of(text.parse().unwrap()).to_string();
        assert_eq!(client("192.0.2.7"), "192.0.2.7");
        assert_eq!(client("::ffff:192.0.2.7"), "192.0.2.7");
        assert_eq!(client("2001:db8:1:2:3:4:5:6"), "2001:db8:1:2::");
    }
}
