//! Limits the failed authentications of each client address on one node.
//!
//! A credential is checked against this node's catalog before the limit is looked at, so a valid one is
//! served whatever else comes from its address: many devices may share one. The limit bounds what a wrong
//! one costs, which is a round trip to the catalog's leader.

use std::net::{IpAddr, Ipv6Addr, SocketAddr};
use std::time::Duration;

use anchorhold_proto::Failure;

use crate::core::Core;
use crate::limits::rate_limited;

/// How long a failure beyond the limit waits for its turn. That slows down a client that tries one key
/// after the other, and gives a key that was just created the time to reach this node.
const PAUSE: Duration = Duration::from_millis(100);

/// Counts a failure. Returns whether it is within the limit, at once or after a pause.
pub(super) async fn admit(core: &Core, remote: Option<SocketAddr>) -> bool {
    let Some(remote) = remote else { return true };
    let (client, rate) = (client_of(remote.ip()), core.limits.auth_failures_per_second);
    let take = || core.limiters.auth_failures.take(client, rate, 1, core.clock.monotonic()).is_ok();
    if take() {
        return true;
    }
    tokio::time::sleep(PAUSE).await;
    take()
}

/// The response to a failure beyond the limit. It may be retried: the catalog's leader was not asked.
pub(super) fn too_many() -> Failure {
    let message = "this node does not know the credential, and too many calls from this address have \
                   failed to authenticate (limits.auth_failures_per_second)";
    rate_limited("auth_failures", message, Duration::from_secs(1))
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
