//! Shares the bandwidth of a narrow link among its connections.
//!
//! A connection books the link for one small chunk, and reads the next one only shortly before that
//! has passed. So busy connections take turns, and a backlog stays with its sender.

use std::collections::BTreeMap;
use std::io;
use std::os::fd::AsFd as _;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::net::{TcpSocket, TcpStream};
use tokio::time::Instant;

use crate::network::Bottleneck;

/// Bytes that a connection sends in one turn, at most.
pub(super) const CHUNK_BYTES_MAX: usize = 8 << 10;
/// How far ahead a connection may book, so that the link stays busy when the proxy wakes late.
pub(super) const QUEUE_TIME: Duration = Duration::from_millis(50);
/// Two segments of the loopback interface. With less, TCP would wait for its timers.
const RECEIVE_BUFFER_BYTES: u32 = 128 << 10;

/// When each narrow link is free again.
#[derive(Default)]
pub(super) struct Bookings(Mutex<BTreeMap<Bottleneck, Instant>>);

impl Bookings {
    /// Queues bytes behind all that are booked. Returns when they have passed.
    pub(super) fn book(&self, link: Bottleneck, bytes: usize, now: Instant) -> Instant {
        let takes = Duration::from_secs_f64(bytes as f64 / link.bytes_per_second.max(1) as f64);
        let mut links = self.0.lock();
        let free = links.entry(link).or_insert(now);
        *free = now.max(*free) + takes;
        *free
    }
}

/// Keeps the kernel from accepting megabytes on the proxy's behalf.
pub(super) fn shrink_receive_buffer(stream: &TcpStream) -> io::Result<()> {
    let duplicate = std::net::TcpStream::from(stream.as_fd().try_clone_to_owned()?);
    TcpSocket::from_std_stream(duplicate).set_recv_buffer_size(RECEIVE_BUFFER_BYTES)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn bookings_of_one_link_queue_up_and_idle_time_is_not_saved() {
        let (bookings, start) = (Bookings::default(), Instant::now());
        let passed_s = |id, at_s| {
            let link = Bottleneck { bytes_per_second: 1_000, id };
            (bookings.book(link, 2_000, start + Duration::from_secs(at_s)) - start).as_secs()
        };
        assert_eq!([passed_s(1, 0), passed_s(1, 1), passed_s(2, 1), passed_s(1, 9)], [2, 4, 3, 11]);
    }
}
