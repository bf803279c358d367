//! One outgoing stream of a link: questions out, answers back.

use std::collections::BTreeMap;
use std::io::ErrorKind;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use anchorhold_proto::peer_v1::peer_client::PeerClient;
use anchorhold_proto::peer_v1::{LinkFrame, LinkMessage};
use anchorhold_storage::{GroupId, Limit};
use bytes::Bytes;
use parking_lot::Mutex;
use prost::Message as _;
use tokio::sync::{Notify, OwnedSemaphorePermit, Semaphore, mpsc, oneshot};
use tokio_stream::StreamExt;
use tokio_stream::wrappers::ReceiverStream;

use crate::format::wire::MessageKind;
use crate::transport::fencing::Permit;
use crate::transport::liveness::Liveness;
use crate::transport::timeout::PeerTimeout;
use crate::transport::{HOLD, MESSAGE_BYTES_MAX, Peers, Place};

/// Messages that one frame carries, at most.
const FRAME_MESSAGES_MAX: Limit = Limit::new(1_024, 1);
/// Bytes that one frame carries, at most, unless its first message alone is larger.
const FRAME_BYTES_MAX: Limit = Limit::new(4 << 20, 128);
/// Frames waiting for the transport, at most.
const FRAMES_MAX: usize = 4;
/// Bytes of questions that have [room](LinkStream::room) at once.
const ROOM_BYTES: Limit = Limit::new(16 << 20, 2 << 10);
/// Waits between attempts to connect: doubled up to the second figure.
const BACKOFF: (Duration, Duration) = (Duration::from_millis(20), Duration::from_millis(500));
/// Longest wait for the peer's handshake.
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(2);
/// How often a request looks whether the peer has received it.
const DELIVERY_CHECK_INTERVAL: Duration = Duration::from_millis(500);
/// What a probe is addressed to. No node has this group.
const NO_GROUP: GroupId = GroupId { shard: u64::MAX, incarnation: 0 };
/// A padded probe and its response are larger than a jumbo frame.
pub(crate) const PROBE_PADDING_BYTES: usize = 9_216;

/// What a stream carries.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum StreamClass {
    /// Heartbeats, votes, read indexes.
    Control,
    /// Entries.
    Data,
}

/// A question of one group.
pub(crate) struct Question {
    pub(crate) group: GroupId,
    pub(crate) kind: MessageKind,
    pub(crate) content: Bytes,
    /// Whether it may wait for others to share its frame.
    pub(crate) may_wait: bool,
}

impl Question {
    fn probe(is_padded: bool) -> Self {
        let padding: &[u8] = if is_padded { &[0; PROBE_PADDING_BYTES] } else { &[] };
        let content = Bytes::from_static(padding);
        Self { group: NO_GROUP, kind: MessageKind::Probe, content, may_wait: false }
    }

    fn into_message(self, id: u64) -> LinkMessage {
        let GroupId { shard: shard_id, incarnation } = self.group;
        LinkMessage { id, shard_id, incarnation, kind: self.kind.number(), content: self.content }
    }
}

struct Outgoing {
    message: LinkMessage,
    may_wait: bool,
}

/// What a stream's task shares with those who send on it.
#[derive(Default)]
struct Shared {
    pending: Mutex<BTreeMap<u64, oneshot::Sender<(MessageKind, Bytes)>>>,
    /// The highest id that has had a response. The peer has received all requests before it.
    delivered: AtomicU64,
    is_connected: AtomicBool,
    /// Whether a request was queued after the last response.
    is_waiting: AtomicBool,
    /// Whether a frame has arrived since the failure detector last looked.
    is_heard: AtomicBool,
    /// Ends the current connection.
    reconnect: Notify,
}

/// The sending end of a stream that connects, and connects again, by itself.
pub(crate) struct LinkStream {
    outgoing: mpsc::Sender<Outgoing>,
    shared: Arc<Shared>,
    next_id: AtomicU64,
    room: Arc<Semaphore>,
    liveness: Arc<Liveness>,
}

/// Room that a question takes until this is dropped.
pub(crate) struct Room {
    _permit: Option<OwnedSemaphorePermit>,
}

/// Waits for one answer; forgets the question when dropped.
pub(crate) struct Answer {
    id: u64,
    shared: Arc<Shared>,
    liveness: Arc<Liveness>,
    receiver: oneshot::Receiver<(MessageKind, Bytes)>,
}

impl Drop for Answer {
    fn drop(&mut self) {
        self.shared.pending.lock().remove(&self.id);
    }
}

impl Answer {
    /// Waits without a timeout; `None` if the link broke. May be cancelled, but not called again
    /// after its end.
    pub(crate) async fn wait(&mut self) -> Option<(MessageKind, Bytes)> {
        (&mut self.receiver).await.ok()
    }

    /// Whether the peer is known to have received the request.
    pub(crate) fn is_delivered(&self) -> bool {
        self.id <= self.shared.delivered.load(Ordering::Relaxed)
    }

    /// As [`Answer::receive`], but the timeout begins once the peer has received the request: on a
    /// narrow link a second copy would only queue behind the first. This is for the data stream, which is
    /// probed all the time, and breaks if it stalls.
    ///
    /// # Errors
    /// Why there is no response.
    pub(crate) async fn receive_after_delivery(
        mut self,
        timeout: PeerTimeout,
    ) -> Result<(MessageKind, Bytes), String> {
        while !self.is_delivered() {
            if let Ok(answer) = tokio::time::timeout(DELIVERY_CHECK_INTERVAL, self.wait()).await {
                return answer.ok_or_else(|| "the link broke".into());
            }
        }
        self.receive(timeout).await
    }

    /// The answer's kind and content.
    ///
    /// # Errors
    /// Why there is none.
    pub(crate) async fn receive(
        mut self,
        timeout: PeerTimeout,
    ) -> Result<(MessageKind, Bytes), String> {
        let answer = timeout.run(&self.liveness, &mut self.receiver).await?;
        answer.map_err(|_| "the link broke".into())
    }
}

impl LinkStream {
    pub(crate) fn start(
        peers: Arc<Peers>,
        place: Arc<Place>,
        class: StreamClass,
        messages_max: usize,
    ) -> Self {
        let (outgoing, queue) = mpsc::channel(messages_max);
        let (shared, liveness) = (Arc::<Shared>::default(), Arc::clone(&place.liveness));
        tokio::spawn(run(peers, place, class, queue, shared.clone()));
        let room = Arc::new(Semaphore::new(ROOM_BYTES.get()));
        Self { outgoing, shared, next_id: AtomicU64::new(1), room, liveness }
    }

    /// Waits until questions of so many bytes more may be under way, which bounds the queue of a slow link.
    pub(crate) async fn room(&self, bytes: usize) -> Room {
        let bytes = u32::try_from(bytes.min(ROOM_BYTES.get())).unwrap_or(u32::MAX);
        // Never closed.
        Room { _permit: Arc::clone(&self.room).acquire_many_owned(bytes).await.ok() }
    }

    pub(crate) fn is_connected(&self) -> bool {
        self.shared.is_connected.load(Ordering::Relaxed)
    }

    /// Whether it is connected, and nothing has arrived since a request was queued.
    pub(crate) fn is_waiting(&self) -> bool {
        self.is_connected() && self.shared.is_waiting.load(Ordering::Relaxed)
    }

    /// Whether anything but a handshake has arrived since the last call.
    pub(super) fn take_heard(&self) -> bool {
        self.shared.is_heard.swap(false, Ordering::Relaxed)
    }

    /// Fails all requests in flight, and dials again.
    pub(super) fn reconnect(&self) {
        self.shared.reconnect.notify_waiters();
    }

    /// Queues a probe.
    ///
    /// # Errors
    /// As [`LinkStream::ask`].
    pub(crate) fn probe(&self, is_padded: bool) -> Result<Answer, String> {
        self.ask(Question::probe(is_padded))
    }

    /// Queues a question.
    ///
    /// # Errors
    /// If the queue is full or the stream has stopped.
    pub(crate) fn ask(&self, question: Question) -> Result<Answer, String> {
        let id = self.next_id.fetch_add(1, Ordering::Relaxed);
        let (sender, receiver) = oneshot::channel();
        self.shared.pending.lock().insert(id, sender);
        let (shared, liveness) = (self.shared.clone(), Arc::clone(&self.liveness));
        let answer = Answer { id, shared, liveness, receiver };
        self.shared.is_waiting.store(true, Ordering::Relaxed);
        let outgoing = Outgoing { may_wait: question.may_wait, message: question.into_message(id) };
        match self.outgoing.try_send(outgoing) {
            Ok(()) => Ok(answer),
            Err(mpsc::error::TrySendError::Full(_)) => Err("the link's queue is full".into()),
            Err(mpsc::error::TrySendError::Closed(_)) => Err("the link has stopped".into()),
        }
    }
}

/// Keeps one stream connected until its peer is forgotten, and with it the sending end.
async fn run(
    peers: Arc<Peers>,
    place: Arc<Place>,
    class: StreamClass,
    mut queue: mpsc::Receiver<Outgoing>,
    shared: Arc<Shared>,
) {
    let mut backoff = BACKOFF.0;
    while !queue.is_closed() {
        // Read before the handshake is made, so that a stamp which it lacks ends the link.
        let stamp = peers.stamp.version();
        let redial = place.liveness.redial.notified();
        let address = place.address.load_full();
        let connected = connect(&peers, &place, &address).await;
        match connected {
            Ok((permit, frames, answers)) => {
                backoff = BACKOFF.0;
                if class == StreamClass::Control {
                    peers.note_refusal(&place, false);
                } else {
                    // No response comes back on this connection unless large messages pass.
                    let messages = vec![Question::probe(true).into_message(0)];
                    drop(frames.try_send(LinkFrame { messages }));
                }
                shared.is_connected.store(true, Ordering::Relaxed);
                let is_current =
                    || peers.stamp.version() == stamp && *place.address.load() == address;
                place.liveness.note_connected();
                let exchange = exchange(&mut queue, frames, answers, &shared, &place, is_current);
                let closed = permit.unless_outdated(exchange).await;
                shared.is_connected.store(false, Ordering::Relaxed);
                shared.pending.lock().clear();
                if closed == Some(true) {
                    return;
                }
            }
            Err(Down { reason, is_refused }) => {
                tracing::debug!(?class, reason, "a link is down");
                if class == StreamClass::Control {
                    peers.note_refusal(&place, is_refused);
                }
                // Nobody waits for what cannot be sent: openraft tries again by itself.
                while queue.try_recv().is_ok() {}
                shared.pending.lock().clear();
                // The shortest wait always passes, or two nodes that reject each other would spin.
                tokio::time::sleep(BACKOFF.0).await;
                drop(tokio::time::timeout(backoff - BACKOFF.0, redial).await);
                backoff = (backoff * 2).min(BACKOFF.1);
            }
        }
    }
}

async fn connect(
    peers: &Arc<Peers>,
    place: &Place,
    address: &str,
) -> Result<(Permit, mpsc::Sender<LinkFrame>, tonic::Streaming<LinkFrame>), Down> {
    // Taken before the handshake is made, so that a record which it lacks ends the link.
    let permit = peers.fencing.permit(place.node_id).map_err(|error| error.to_string())?;
    let channel = peers.dialer().channel(place.node_id, address)?;
    let mut client = PeerClient::new(channel)
        .max_decoding_message_size(MESSAGE_BYTES_MAX)
        .max_encoding_message_size(MESSAGE_BYTES_MAX);
    let (frames, stream) = mpsc::channel(FRAMES_MAX);
    let hello = LinkMessage {
        id: 0,
        shard_id: 0,
        incarnation: 0,
        kind: MessageKind::Hello.number(),
        content: peers.hello(place.node_id).encode_to_vec().into(),
    };
    frames
        .try_send(LinkFrame { messages: vec![hello] })
        .map_err(|error| Down::from(error.to_string()))?;
    let open = async {
        let mut answers = client
            .link(ReceiverStream::new(stream))
            .await
            .inspect_err(|status| peers.heed(address, status))
            .map_err(|status| Down::of_status(&status))?
            .into_inner();
        let first = answers.next().await.ok_or_else(|| "the peer closed the link".to_owned())?;
        if !peers.is_at(place.node_id, address) {
            return Err("the peer has moved meanwhile".to_owned().into());
        }
        check_answer(peers, &first.map_err(|status| status.message().to_owned())?)?;
        Ok((permit, frames, answers))
    };
    tokio::time::timeout(HANDSHAKE_TIMEOUT, open)
        .await
        .unwrap_or_else(|_| Err("no handshake in time".to_owned().into()))
}

/// Why there is no link.
struct Down {
    reason: String,
    /// Whether the peer's host says that nobody listens there.
    is_refused: bool,
}

impl From<String> for Down {
    fn from(reason: String) -> Self {
        Self { reason, is_refused: false }
    }
}

impl Down {
    fn of_status(status: &tonic::Status) -> Self {
        let mut source = std::error::Error::source(status);
        let mut is_refused = false;
        while let Some(error) = source {
            let io = error.downcast_ref::<std::io::Error>();
            is_refused |= io.is_some_and(|io| io.kind() == ErrorKind::ConnectionRefused);
            source = error.source();
        }
        Self { reason: status.message().to_owned(), is_refused }
    }
}

fn check_answer(peers: &Arc<Peers>, frame: &LinkFrame) -> Result<(), String> {
    let message = frame.messages.first().ok_or("the handshake is empty")?;
    if MessageKind::from_number(message.kind) != Some(MessageKind::Hello) {
        return Err("the peer did not begin with a handshake".into());
    }
    peers.check_answer(&message.content)
}

/// Carries questions and answers until the stream breaks or its handshake is not current. Returns
/// whether the queue has closed.
async fn exchange(
    queue: &mut mpsc::Receiver<Outgoing>,
    frames: mpsc::Sender<LinkFrame>,
    mut answers: tonic::Streaming<LinkFrame>,
    shared: &Shared,
    place: &Place,
    is_current: impl Fn() -> bool,
) -> bool {
    let answered = async {
        while let Some(Ok(frame)) = answers.next().await {
            place.liveness.note_heard();
            shared.is_heard.store(true, Ordering::Relaxed);
            shared.is_waiting.store(false, Ordering::Relaxed);
            for message in frame.messages {
                shared.delivered.fetch_max(message.id, Ordering::Relaxed);
                let Some(kind) = MessageKind::from_number(message.kind) else { continue };
                let waiting = shared.pending.lock().remove(&message.id);
                if let Some(waiting) = waiting {
                    drop(waiting.send((kind, message.content)));
                }
            }
        }
    };
    let asked = async {
        while let Some(frame) = next_frame(queue, shared).await {
            if !is_current() || frames.send(frame).await.is_err() {
                return false;
            }
        }
        true
    };
    tokio::select! {
        () = answered => false,
        () = shared.reconnect.notified() => false,
        closed = asked => closed,
    }
}

/// Everything that waits, as one frame; `None` when the queue has closed. What nobody waits for any
/// more is left out: behind it, newer questions would come too late as well.
async fn next_frame(queue: &mut mpsc::Receiver<Outgoing>, shared: &Shared) -> Option<LinkFrame> {
    let is_awaited = |next: &Outgoing| shared.pending.lock().contains_key(&next.message.id);
    let first = loop {
        let next = queue.recv().await?;
        if is_awaited(&next) {
            break next;
        }
    };
    // The other groups of a batch are ready to run, and their messages share this frame.
    tokio::task::yield_now().await;
    let mut held = first.may_wait;
    let mut bytes = first.message.content.len();
    let mut messages = vec![first.message];
    let hold = tokio::time::sleep(if held { HOLD } else { Duration::ZERO });
    tokio::pin!(hold);
    while messages.len() < FRAME_MESSAGES_MAX.get() && bytes < FRAME_BYTES_MAX.get() {
        let next = if held {
            tokio::select! {
                next = queue.recv() => next,
                () = &mut hold => None,
            }
        } else {
            queue.try_recv().ok()
        };
        let Some(next) = next else { break };
        if !is_awaited(&next) {
            continue;
        }
        held &= next.may_wait;
        bytes += next.message.content.len();
        messages.push(next.message);
    }
    Some(LinkFrame { messages })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn what_nobody_waits_for_any_more_is_not_sent() {
        let (outgoing, mut queue) = mpsc::channel(8);
        let room = Arc::new(Semaphore::new(ROOM_BYTES.get()));
        let (shared, liveness) = Default::default();
        let stream = LinkStream { outgoing, shared, next_id: 1.into(), room, liveness };
        let ask = || {
            let (group, content) = (GroupId { shard: 1, incarnation: 1 }, Bytes::new());
            stream.ask(Question { group, kind: MessageKind::Append, content, may_wait: false })
        };
        let (first, second, third) = (ask().unwrap(), ask().unwrap(), ask().unwrap());
        drop((first, third));
        let frame = next_frame(&mut queue, &stream.shared).await.unwrap();
        let sent: Vec<u64> = frame.messages.iter().map(|message| message.id).collect();
        assert_eq!(sent, [second.id]);
    }

    #[tokio::test]
    async fn questions_wait_for_room_and_the_largest_gets_it_too() {
        let (outgoing, _queue) = mpsc::channel(8);
        let room = Arc::new(Semaphore::new(ROOM_BYTES.get()));
        let (shared, liveness) = Default::default();
        let stream = LinkStream { outgoing, shared, next_id: 1.into(), room, liveness };
        let large = stream.room(usize::MAX).await;
        let mut next = std::pin::pin!(stream.room(1));
        assert!(futures::poll!(&mut next).is_pending());
        drop(large);
        next.await;
    }
}
