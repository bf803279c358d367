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
    /// Tasks whose transfer is held until the links heal.
    held: Vec<Waker>,
}

impl Wires {
    /// Nothing that one node sends reaches the other any more.
    pub(crate) fn cut(&self, from: &str, to: &str) {
        self.0.lock().cut.insert((from.to_owned(), to.to_owned()));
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

    /// All links are whole again.
    pub(crate) fn heal(&self) {
        let mut state = self.0.lock();
        state.cut.clear();
        state.clogged_at = None;
        state.slow = None;
        state.held.drain(..).for_each(Waker::wake);
    }

    /// Bytes that one node has sent to the other over connections that it made.
    pub(crate) fn sent(&self, from: &str, to: &str) -> u64 {
        self.0.lock().sent.get(&(from.to_owned(), to.to_owned())).copied().unwrap_or_default()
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
                Ok::<_, io::Error>(TokioIo::new(Wire { stream, ends, wires, sent: 0, delay: None }))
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
}

impl Wire {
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
        Pin::new(&mut self.stream).poll_read(context, buffer)
    }
}

impl AsyncWrite for Wire {
    fn poll_write(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        if self.is_held(&self.ends.0, &self.ends.1, context) {
            return Poll::Pending;
        }
        let slow = self.wires.0.lock().slow.clone();
        let slow = slow.filter(|(node, _)| *node == self.ends.0 || *node == self.ends.1);
        if let Some((_, delay)) = slow {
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
    let mut wire = Wire { stream, ends, wires: wires.clone(), sent: 0, delay: None };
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
