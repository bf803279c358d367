//! Connections between nodes that can be cut in one direction or both, or clog by what they carry: what
//! is sent is held, as on a link that has fallen silent.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, Waker, ready};
use std::time::Duration;

use anchorhold_consensus::Dial;
use anchorhold_model::NodeId;
use hyper_util::rt::TokioIo;
use parking_lot::Mutex;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::TcpStream;
use tokio::time::Sleep;
use tonic::transport::{Channel, Endpoint};
use tower::service_fn;

const PACKET_BYTES: usize = 1_450;
const NARROW_PACKET_TIME: Duration = Duration::from_millis(20);

/// Addresses from and to.
type Direction = (String, String);

/// All connections between the nodes of a cluster.
#[derive(Clone, Default)]
pub(crate) struct Wires(Arc<Mutex<State>>);

#[derive(Default)]
struct State {
    cut: BTreeSet<Direction>,
    refused: BTreeSet<Direction>,
    /// Bytes sent by who dialled.
    sent: BTreeMap<Direction, u64>,
    /// How often each node was dialled.
    dialled: BTreeMap<NodeId, u64>,
    /// So many of them over one connection, and nothing passes it any more.
    clogged_at: Option<u64>,
    /// A node, and how long each write waits on its connections.
    slow: Option<(String, Duration)>,
    /// Directions in which a connection stalls for good at its first large packet.
    small_only: BTreeSet<Direction>,
    /// A node to which each connection carries one packet in [`NARROW_PACKET_TIME`].
    narrow: Option<String>,
    /// Connections of an earlier generation are dead.
    generation: u32,
    /// Tasks whose transfer is held until the links heal.
    held: Vec<Waker>,
}

impl Wires {
    /// Nothing that one node sends reaches the other any more.
    pub(crate) fn cut(&self, from: &str, to: &str) {
        self.0.lock().cut.insert((from.to_owned(), to.to_owned()));
    }

    /// Ends a [`Self::cut`].
    pub(crate) fn restore(&self, from: &str, to: &str) {
        let mut state = self.0.lock();
        state.cut.remove(&(from.to_owned(), to.to_owned()));
        state.held.drain(..).for_each(Waker::wake);
    }

    /// No new connection from one node to the other comes about.
    pub(crate) fn refuse(&self, from: &str, to: &str) {
        self.0.lock().refused.insert((from.to_owned(), to.to_owned()));
    }

    /// Each connection falls silent once who dialled has sent so many bytes over it.
    pub(crate) fn clog(&self, bytes: u64) {
        self.0.lock().clogged_at = Some(bytes);
    }

    /// Every round trip to or from a node takes so much longer.
    pub(crate) fn slow_down(&self, node: &str, delay: Duration) {
        self.0.lock().slow = Some((node.to_owned(), delay));
    }

    /// Packets of over 1,450 bytes vanish on their way from one node to the other.
    pub(crate) fn drop_large(&self, from: &str, to: &str) {
        self.0.lock().small_only.insert((from.to_owned(), to.to_owned()));
    }

    /// Each connection to a node carries at most 72 kB/s.
    pub(crate) fn narrow(&self, node: &str) {
        self.0.lock().narrow = Some(node.to_owned());
    }

    /// All open connections fall silent for good, and new ones work.
    pub(crate) fn kill_connections(&self) {
        self.0.lock().generation += 1;
    }

    pub(crate) fn has_cuts(&self) -> bool {
        !self.0.lock().cut.is_empty()
    }

    /// All links are whole again.
    pub(crate) fn heal(&self) {
        let mut state = self.0.lock();
        state.cut.clear();
        state.clogged_at = None;
        state.slow = None;
        state.narrow = None;
        state.small_only.clear();
        state.held.drain(..).for_each(Waker::wake);
    }

    /// Bytes that one node has sent to the other over connections that it made.
    pub(crate) fn sent(&self, from: &str, to: &str) -> u64 {
        self.0.lock().sent.get(&(from.to_owned(), to.to_owned())).copied().unwrap_or_default()
    }

    /// Starts the counts of [`Self::sent`] again at zero.
    pub(crate) fn reset_sent(&self) {
        self.0.lock().sent.clear();
    }

    /// How often a node was dialled, by whomever and in vain or not.
    pub(crate) fn dialled(&self, node: NodeId) -> u64 {
        self.0.lock().dialled.get(&node).copied().unwrap_or_default()
    }
}

/// Dials as one node.
pub(crate) struct WireDial {
    pub(crate) own: String,
    pub(crate) wires: Wires,
}

impl Dial for WireDial {
    fn channel(&self, peer: NodeId, announced: &str) -> Result<Channel, String> {
        *self.wires.0.lock().dialled.entry(peer).or_default() += 1;
        let endpoint =
            Endpoint::from_shared(format!("http://{announced}")).map_err(|e| e.to_string())?;
        let ends = Arc::new((self.own.clone(), announced.to_owned()));
        let wires = self.wires.clone();
        let connect = service_fn(move |_| {
            let (ends, wires) = (ends.clone(), wires.clone());
            async move {
                if wires.0.lock().refused.contains(&*ends) {
                    return Err(io::ErrorKind::ConnectionRefused.into());
                }
                let stream = TcpStream::connect(&ends.1).await?;
                Ok::<_, io::Error>(TokioIo::new(Wire::new(stream, ends, wires)))
            }
        });
        let endpoint = endpoint.connect_timeout(Duration::from_secs(1)).tcp_nodelay(true);
        Ok(endpoint.connect_with_connector_lazy(connect))
    }
}

/// A connection, from the end that dialled.
struct Wire {
    stream: TcpStream,
    ends: Arc<(String, String)>,
    wires: Wires,
    /// Bytes.
    sent: u64,
    /// What the next write waits for.
    delay: Option<Pin<Box<Sleep>>>,
    /// `None` once it has lost a large packet.
    generation: Option<u32>,
}

impl Wire {
    fn new(stream: TcpStream, ends: Arc<Direction>, wires: Wires) -> Self {
        let generation = Some(wires.0.lock().generation);
        Self { stream, ends, wires, sent: 0, delay: None, generation }
    }

    /// Whether the connection is dead, or dies of these bytes.
    fn is_dead(&mut self, is_write: bool, bytes: usize) -> bool {
        let state = self.wires.0.lock();
        let (own, peer) = &*self.ends;
        let way = if is_write { (own, peer) } else { (peer, own) };
        if PACKET_BYTES < bytes && state.small_only.iter().any(|(from, to)| (from, to) == way) {
            self.generation = None;
        }
        self.generation != Some(state.generation)
    }

    /// Whether nothing passes in a direction; then the task is woken when the links heal.
    fn is_held(&self, from: &str, to: &str, context: &Context<'_>) -> bool {
        let mut state = self.wires.0.lock();
        let is_held = state.cut.contains(&(from.to_owned(), to.to_owned()))
            || state.clogged_at.is_some_and(|most| most <= self.sent);
        if is_held && !state.held.iter().any(|waker| waker.will_wake(context.waker())) {
            state.held.push(context.waker().clone());
        }
        is_held
    }
}

impl AsyncRead for Wire {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        if self.is_held(&self.ends.1, &self.ends.0, context) {
            return Poll::Pending;
        }
        let before = buffer.filled().len();
        let read = ready!(Pin::new(&mut self.stream).poll_read(context, buffer));
        if self.is_dead(false, buffer.filled().len() - before) {
            buffer.set_filled(before);
            return Poll::Pending;
        }
        Poll::Ready(read)
    }
}

impl AsyncWrite for Wire {
    fn poll_write(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        if self.is_held(&self.ends.0, &self.ends.1, context) || self.is_dead(true, bytes.len()) {
            return Poll::Pending;
        }
        let slow = self.wires.0.lock().slow.clone();
        let slow = slow.filter(|(node, _)| *node == self.ends.0 || *node == self.ends.1);
        let is_narrow = self.wires.0.lock().narrow.as_ref() == Some(&self.ends.1);
        let bytes = if is_narrow { &bytes[..bytes.len().min(PACKET_BYTES)] } else { bytes };
        let packet_time = (is_narrow && bytes.len() == PACKET_BYTES).then_some(NARROW_PACKET_TIME);
        if let Some(delay) = slow.map(|(_, delay)| delay).or(packet_time) {
            let sleep = self.delay.get_or_insert_with(|| Box::pin(tokio::time::sleep(delay)));
            ready!(sleep.as_mut().poll(context));
        }
        self.delay = None;
        let written = Pin::new(&mut self.stream).poll_write(context, bytes);
        if let Poll::Ready(Ok(count)) = written {
            self.sent += count as u64;
            *self.wires.0.lock().sent.entry((*self.ends).clone()).or_default() += count as u64;
        }
        written
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(context)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(context)
    }
}

#[tokio::test]
async fn a_held_connection_starts_no_task_and_is_woken_once_when_its_link_heals() {
    struct Wakes(Mutex<u32>);
    impl std::task::Wake for Wakes {
        fn wake(self: Arc<Self>) {
            *self.0.lock() += 1;
        }
    }
    let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
    let stream = TcpStream::connect(listener.local_addr().unwrap()).await.unwrap();
    let (wires, ends) = (Wires::default(), Arc::new(("a".to_owned(), "b".to_owned())));
    let mut wire = Wire::new(stream, ends, wires.clone());
    let wakes = Arc::new(Wakes(Mutex::new(0)));
    let waker = Waker::from(wakes.clone());
    let context = &mut Context::from_waker(&waker);
    wires.cut("a", "b");
    assert!(Pin::new(&mut wire).poll_write(context, b"x").is_pending());
    assert_eq!(tokio::runtime::Handle::current().metrics().num_alive_tasks(), 0);
    wires.heal();
    assert_eq!(*wakes.0.lock(), 1);
    assert!(Pin::new(&mut wire).poll_write(context, b"x").is_ready());
}
