//! Finds and reports other processes that run as this node, on copies of its data directory.
//!
//! When all nodes of a cluster have moved and the old machines run again, each side has a quorum, and no
//! peer sees both. So a moved node keeps calling its former addresses, and tells whoever answers there as
//! the same node. Invariant: neither process ends because of this, since only the administrator knows
//! which side has the writes that matter.
//!
//! Not here: refusing a copy within one cluster (`copy_check`).

use std::collections::BTreeMap;
use std::time::Duration;

use anchorhold_proto::peer_v1::{MoveReport, PeerHello};
use futures::future::join_all;

use crate::host::Host;
use crate::host::identity_check::{answers_as_same_node, send_hello};

/// The pause between two calls of a former address.
const CALL_INTERVAL: Duration = Duration::from_secs(1);
/// How long a duplicate is reported after the last contact. A slow round of calls takes 5 s.
const REPORTED_FOR: Duration = Duration::from_secs(10);
/// How often the error is logged while a duplicate runs.
const LOG_INTERVAL: Duration = Duration::from_secs(60);
/// With this report, release 0.8.0 never takes itself for the outdated side, so it does not exit.
const HARMLESS_REPORT: MoveReport = MoveReport { copy_time_ms: u64::MAX };

/// The other processes that run as this node.
pub struct Duplicates<'a>(pub &'a Host);

impl Duplicates<'_> {
    /// Their peer addresses, in order.
    pub fn addresses(&self) -> Vec<String> {
        let now = self.0.parts().seams.clock.monotonic();
        self.0.inner.history.duplicates.lock().addresses(now)
    }

    /// What the administrator must know and do, if there are any.
    pub fn problem(&self) -> Option<String> {
        let addresses = self.addresses();
        (!addresses.is_empty()).then(|| describe(&addresses.join(" and ")))
    }

    /// Notes that one runs at `address` now.
    pub(super) fn note(&self, address: &str) {
        let now = self.0.parts().seams.clock.monotonic();
        if self.0.inner.history.duplicates.lock().note(address, now) {
            tracing::error!("{}", describe(address));
        }
    }
}

fn describe(addresses: &str) -> String {
    format!(
        "this node also runs at {addresses}, on a copy of the same data directory. A write to one \
         side does not reach the other: find out which side has your latest writes, and stop the \
         other one"
    )
}

/// The recent contacts with duplicates, by their addresses.
#[derive(Default)]
pub(super) struct DuplicateContacts(BTreeMap<String, ContactTimes>);

/// Monotonic times.
struct ContactTimes {
    seen: Duration,
    logged: Duration,
}

impl DuplicateContacts {
    /// Notes a contact, and returns whether to log it.
    fn note(&mut self, address: &str, now: Duration) -> bool {
        self.expire(now);
        let logged = self.0.get(address).map(|times| times.logged);
        let logged = logged.filter(|logged| now < *logged + LOG_INTERVAL);
        let times = ContactTimes { seen: now, logged: logged.unwrap_or(now) };
        self.0.insert(address.to_owned(), times);
        logged.is_none()
    }

    fn addresses(&mut self, now: Duration) -> Vec<String> {
        self.expire(now);
        self.0.keys().cloned().collect()
    }

    fn expire(&mut self, now: Duration) {
        self.0.retain(|_, times| now < times.seen + REPORTED_FOR);
    }
}

/// Calls this node's former addresses, for ever.
pub(crate) async fn run(host: Host) {
    let former = &host.inner.history.former;
    while !former.is_empty() {
        let calls: Vec<_> = former.iter().map(|address| call(&host, address)).collect();
        join_all(calls).await;
        tokio::time::sleep(CALL_INTERVAL).await;
    }
}

async fn call(host: &Host, address: &str) {
    let (hello, dial) = (host.peers().hello(host.identity().node_id), &*host.parts().seams.dial);
    // First without this node's address: a node of another cluster would take itself for misplaced.
    let anonymous = PeerHello { address: String::new(), ..hello.clone() };
    if answers_as_same_node(&anonymous, address, dial).await {
        let announced = PeerHello { move_report: Some(HARMLESS_REPORT), ..hello };
        // The rejection is ignored, because release 0.8.0 would tell this node to exit.
        drop(send_hello(&announced, address, dial).await);
        Duplicates(host).note(address);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_duplicate_is_reported_until_its_last_contact_is_old() {
        let (mut contacts, at) = (DuplicateContacts::default(), Duration::from_secs);
        contacts.note("b", at(0));
        contacts.note("a", at(1));
        contacts.note("b", at(5));
        assert_eq!(contacts.addresses(at(10)), ["a", "b"]);
        assert_eq!(contacts.addresses(at(11)), ["b"]);
        assert!(contacts.addresses(at(15)).is_empty());
    }

    #[test]
    fn a_duplicate_is_logged_when_it_appears_and_then_every_minute() {
        let mut contacts = DuplicateContacts::default();
        let seconds = (0..130).chain(150..155);
        let logged = seconds.filter(|second| contacts.note("a", Duration::from_secs(*second)));
        assert_eq!(Vec::from_iter(logged), [0, 60, 120, 150]);
    }
}
