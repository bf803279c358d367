//! Faults of single connections between nodes: stalls, limited bandwidth and resets.
//!
//! The dialer's socket applies them to both directions. It has no task and no timer, and draws no
//! random number.
//!
//! Not here: losing and holding all messages of a link (turmoil), service time (`inbox`).

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, Waker, ready};
use std::time::Duration;

use parking_lot::Mutex;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

use crate::faults::GrayFault;

/// A longer read or write stalls a connection on a link that drops large packets.
const PACKET_BYTES_MAX: usize = 1_450;
/// The connections of a narrow link take turns with packets of this size.
const NARROW_PACKET_BYTES: usize = 256;
/// A narrow link carries 40 kB a second in each direction.
const NARROW_BYTE_US: u64 = 25;
/// A connection that may have lost a message hangs for at least this long.
const RESET_AFTER_MIN: Duration = Duration::from_secs(1);

// The directions of a connection, as its dialer sees them.
const SEND: usize = 0;
const RECEIVE: usize = 1;

/// All connections between nodes, and the gray faults that are on.
#[derive(Default)]
pub(crate) struct Network {
    now: Duration,
    faults: BTreeSet<(usize, GrayFault)>,
    sockets: BTreeMap<u64, SocketState>,
    sockets_opened: u64,
    /// By sender and receiver: when a narrow link has carried all packets so far.
    busy_until: BTreeMap<(usize, usize), Duration>,
    lossy_since: BTreeMap<(usize, usize), Duration>,
}

#[derive(Default)]
struct SocketState {
    /// The sending node of each direction.
    nodes: [usize; 2],
    is_stalled: [bool; 2],
    paused_until: [Option<Duration>; 2],
    reset_at: Option<Duration>,
    /// One task reads and writes.
    waker: Option<Waker>,
}

impl Network {
    pub(crate) fn has(&self, node: usize, fault: GrayFault) -> bool {
        self.faults.contains(&(node, fault))
    }

    pub(crate) fn is_narrow(&self, nodes: [usize; 2]) -> bool {
        nodes.iter().any(|node| self.has(*node, GrayFault::NarrowLinks))
    }

    pub(crate) fn degrade(&mut self, node: usize, fault: GrayFault) {
        self.faults.insert((node, fault));
        if fault == GrayFault::DeadConnections {
            self.sockets_of(node).for_each(|socket| socket.is_stalled = [true; 2]);
        }
    }

    /// Ends a node's faults. Its stalled connections have lost bytes, and are reset.
    pub(crate) fn restore(&mut self, node: usize) {
        self.faults.retain(|(faulty, _)| *faulty != node);
        let now = self.now;
        for socket in self.sockets_of(node).filter(|socket| socket.is_stalled.contains(&true)) {
            socket.reset_at = Some(now);
        }
    }

    /// Notes whether a link loses messages. Real TCP recovers when the loss ends, but turmoil's does
    /// not retransmit, so the link's connections are reset then.
    pub(crate) fn set_lossy(&mut self, a: usize, b: usize, is_lossy: bool) {
        if is_lossy {
            self.lossy_since.entry((a, b)).or_insert(self.now);
        } else if let Some(since) = self.lossy_since.remove(&(a, b)) {
            for socket in self.sockets_of(a).filter(|socket| socket.nodes.contains(&b)) {
                socket.reset_at.get_or_insert(since + RESET_AFTER_MIN);
            }
        }
    }

    /// Sets the time, and wakes the sockets whose pause has ended or that are reset.
    pub(crate) fn advance(&mut self, now: Duration) {
        self.now = now;
        for socket in self.sockets.values_mut() {
            let mut is_due = socket.reset_at.is_some_and(|at| at <= now);
            for pause in &mut socket.paused_until {
                is_due |= pause.take_if(|until| *until <= now).is_some();
            }
            if is_due && let Some(waker) = socket.waker.take() {
                waker.wake();
            }
        }
    }

    fn sockets_of(&mut self, node: usize) -> impl Iterator<Item = &mut SocketState> {
        self.sockets.values_mut().filter(move |socket| socket.nodes.contains(&node))
    }

    /// How many bytes a socket may move now.
    fn poll_capacity(
        &mut self,
        id: u64,
        direction: usize,
        waker: &Waker,
    ) -> Poll<io::Result<usize>> {
        let socket = self.sockets.entry(id).or_default();
        if socket.reset_at.is_some_and(|at| at <= self.now) {
            return Poll::Ready(Err(io::ErrorKind::ConnectionReset.into()));
        }
        socket.waker = Some(waker.clone());
        if socket.paused_until[direction].is_some() {
            return Poll::Pending;
        }
        let nodes = socket.nodes;
        Poll::Ready(Ok(if self.is_narrow(nodes) { NARROW_PACKET_BYTES } else { usize::MAX }))
    }

    /// Puts a packet on its link, and returns whether it arrives.
    fn transmit(&mut self, id: u64, direction: usize, bytes: usize) -> bool {
        if self.faults.is_empty() {
            return true;
        }
        let nodes = self.sockets[&id].nodes;
        let (from, to) = (nodes[direction], nodes[1 - direction]);
        let drops_large = self.has(from, GrayFault::StallOutbound)
            || self.has(to, GrayFault::StallInbound)
            || nodes.iter().any(|node| self.has(*node, GrayFault::StallBothWays));
        let is_narrow = self.is_narrow(nodes);
        let socket = self.sockets.entry(id).or_default();
        socket.is_stalled[direction] |= drops_large && PACKET_BYTES_MAX < bytes;
        if is_narrow {
            let until = self.busy_until.entry((from, to)).or_default();
            *until = self.now.max(*until) + Duration::from_micros(NARROW_BYTE_US * bytes as u64);
            socket.paused_until[direction] = Some(*until);
        }
        !socket.is_stalled[direction]
    }
}

/// The dialer's end of a connection between two nodes.
pub(crate) struct PeerSocket<S> {
    network: Arc<Mutex<Network>>,
    id: u64,
    stream: S,
}

impl<S> PeerSocket<S> {
    pub(crate) fn new(network: &Arc<Mutex<Network>>, from: usize, to: usize, stream: S) -> Self {
        let mut locked = network.lock();
        locked.sockets_opened += 1;
        let id = locked.sockets_opened;
        locked.sockets.insert(id, SocketState { nodes: [from, to], ..SocketState::default() });
        Self { network: Arc::clone(network), id, stream }
    }
}

impl<S> Drop for PeerSocket<S> {
    fn drop(&mut self) {
        self.network.lock().sockets.remove(&self.id);
    }
}

impl<S: AsyncRead + Unpin> AsyncRead for PeerSocket<S> {
    fn poll_read(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let Self { network, id, stream } = self.get_mut();
        let capacity = ready!(network.lock().poll_capacity(*id, RECEIVE, context.waker()))?;
        let before = buffer.filled().len();
        if capacity < buffer.remaining() {
            let mut packet = ReadBuf::new(buffer.initialize_unfilled_to(capacity));
            ready!(Pin::new(stream).poll_read(context, &mut packet))?;
            let bytes = packet.filled().len();
            buffer.advance(bytes);
        } else {
            ready!(Pin::new(stream).poll_read(context, buffer))?;
        }
        if network.lock().transmit(*id, RECEIVE, buffer.filled().len() - before) {
            return Poll::Ready(Ok(()));
        }
        // Only a reset ends a stall, and that wakes the task.
        buffer.set_filled(before);
        Poll::Pending
    }
}

impl<S: AsyncWrite + Unpin> AsyncWrite for PeerSocket<S> {
    fn poll_write(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        let Self { network, id, stream } = self.get_mut();
        let capacity = ready!(network.lock().poll_capacity(*id, SEND, context.waker()))?;
        let packet = &bytes[..bytes.len().min(capacity)];
        if network.lock().transmit(*id, SEND, packet.len()) {
            return Pin::new(stream).poll_write(context, packet);
        }
        Poll::Ready(Ok(packet.len()))
    }

    fn poll_flush(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.get_mut().stream).poll_flush(context)
    }

    fn poll_shutdown(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.get_mut().stream).poll_shutdown(context)
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt as _;
    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _, DuplexStream};

    use super::*;

    fn connect(network: &Arc<Mutex<Network>>) -> (PeerSocket<DuplexStream>, DuplexStream) {
        let (near, far) = tokio::io::duplex(1 << 16);
        (PeerSocket::new(network, 0, 1, near), far)
    }

    /// Sends bytes, and returns how many arrive at once.
    fn send(
        from: &mut (impl AsyncWrite + Unpin),
        to: &mut (impl AsyncRead + Unpin),
        bytes: usize,
    ) -> usize {
        let mut buffer = vec![0; bytes];
        from.write_all(&buffer).now_or_never().transpose().unwrap();
        to.read(&mut buffer).now_or_never().map_or(0, Result::unwrap)
    }

    #[test]
    fn one_direction_stalls_from_its_first_large_packet_on() {
        let network = Arc::new(Mutex::new(Network::default()));
        let (mut near, mut far) = connect(&network);
        network.lock().degrade(0, GrayFault::StallInbound);
        assert_eq!([1_450, 1_451, 1].map(|bytes| send(&mut far, &mut near, bytes)), [1_450, 0, 0]);
        assert_eq!(send(&mut near, &mut far, 9_000), 9_000);
        network.lock().restore(0);
        near.read_u8().now_or_never().unwrap().unwrap_err();
    }

    #[test]
    fn a_new_connection_works_beside_a_dead_one() {
        let network = Arc::new(Mutex::new(Network::default()));
        let (mut near, mut far) = connect(&network);
        network.lock().degrade(1, GrayFault::DeadConnections);
        assert_eq!((send(&mut near, &mut far, 1), send(&mut far, &mut near, 1)), (0, 0));
        let (mut near, mut far) = connect(&network);
        assert_eq!((send(&mut near, &mut far, 1), send(&mut far, &mut near, 1)), (1, 1));
    }

    #[test]
    fn connections_share_the_bandwidth_of_a_narrow_link() {
        let network = Arc::new(Mutex::new(Network::default()));
        let mut connections = [connect(&network), connect(&network)];
        network.lock().degrade(1, GrayFault::NarrowLinks);
        let mut totals = [0; 2];
        for millis in 0..1_000 {
            network.lock().advance(Duration::from_millis(millis));
            for ((near, far), total) in connections.iter_mut().zip(&mut totals) {
                *total += send(near, far, 1_000);
            }
        }
        assert!(totals.iter().all(|total| (19_500..20_500).contains(total)), "{totals:?}");
    }

    #[test]
    fn a_connection_is_reset_after_a_loss_has_ended() {
        let network = Arc::new(Mutex::new(Network::default()));
        let (mut near, _far) = connect(&network);
        network.lock().set_lossy(0, 1, true);
        network.lock().advance(Duration::from_secs(3));
        assert!(near.read_u8().now_or_never().is_none());
        network.lock().set_lossy(0, 1, false);
        near.read_u8().now_or_never().unwrap().unwrap_err();
    }
}
