//! The way from a node's sockets to its servers, where messages cost time and can be lost.
//!
//! Each gRPC call and each message on a peer link takes the node's service time, one after the other.
//! That time includes the response, which is not delayed again. To find the messages, this module reads
//! the HTTP/2 frames. It keeps the number of payload bytes, which flow control counts.

use std::collections::BTreeSet;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use anchorhold_proto::peer_v1::{LinkFrame, LinkMessage};
use anchorhold_server::Connection;
use prost::Message as _;
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _};

use crate::faults::GrayFault;
use crate::node;
use crate::world::World;

// HTTP/2 and gRPC.
const PREFACE_BYTES: usize = 24;
const HEADER_BYTES: usize = 9;
const PAYLOAD_BYTES_MAX: usize = 16_384;
const DATA: u8 = 0;
const HEADERS: u8 = 1;
const GRPC_PREFIX_BYTES: usize = 5;

// Kinds of link messages. Releases keep these numbers.
const HELLO: u32 = 1;
const APPEND: u32 = 2;
const TRANSFER_LEADER: u32 = 5;
const READ_INDEX: u32 = 6;
const PROBE: u32 = 9;
const CONFIRM_TERM: u32 = 10;

/// The key of field 15, which a `LinkFrame` does not have: the receiver skips a message with it.
const UNKNOWN_FIELD_KEY: u8 = 15 << 3 | 2;

/// The service time of a node under [`GrayFault::Starved`].
const STARVED_SERVICE_TIME: Duration = Duration::from_millis(2);

/// What all connections to one node share.
#[derive(Debug, Default)]
pub(crate) struct Inbox {
    /// Added to the run's service time while the node is starved.
    pub(crate) extra_service_time: Duration,
    /// Nodes whose stream to this one breaks whenever it carries entries.
    pub(crate) data_cut_from: BTreeSet<usize>,
    /// The shard whose Raft messages are lost on their way to and from this node.
    pub(crate) stuck_shard: Option<u64>,
    /// The last Raft message that has arrived.
    pub(crate) last_raft_message: Option<RaftMessage>,
    /// Requests to confirm a read: in one round trip, and by a round of heartbeats.
    pub(crate) term_requests: usize,
    pub(crate) round_requests: usize,
    busy_until: Duration,
}

/// Divides one shard's replicas, so that neither side can learn the other's term.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Divide {
    pub(crate) shard: u64,
    pub(crate) minority: [usize; 2],
}

impl Divide {
    fn hides(&self, message: &LinkMessage, from: usize, to: usize) -> bool {
        message.shard_id == self.shard
            && self.minority.contains(&from) != self.minority.contains(&to)
            && ![TRANSFER_LEADER, CONFIRM_TERM].contains(&message.kind)
    }
}

/// An append, a vote, a transfer or a read index.
#[derive(Clone, Copy, Debug)]
pub(crate) struct RaftMessage {
    pub(crate) at: Duration,
    pub(crate) shard: u64,
    pub(crate) kind: u32,
}

impl Inbox {
    /// Queues messages, and returns how long it takes until they are served.
    fn enqueue(&mut self, now: Duration, messages: u32, service_time: Duration) -> Duration {
        let work = messages * (service_time + self.extra_service_time);
        self.busy_until = self.busy_until.max(now) + work;
        self.busy_until - now
    }
}

/// A connection whose incoming bytes pass the node's inbox.
pub(crate) fn accept(world: Arc<World>, to: usize, stream: turmoil::net::TcpStream) -> Connection {
    let sender = stream.peer_addr().ok().map(|address| address.ip());
    let from =
        (0..world.sites.len()).find(|from| Some(turmoil::lookup(node::host(*from))) == sender);
    let (socket, responses) = stream.into_split();
    let (near, far) = tokio::io::duplex(1 << 20);
    let (mut closed, server) = tokio::io::split(near);
    tokio::spawn(async move {
        tokio::select! {
            biased;
            _ = closed.read_u8() => {}
            _ = Inbound { world, from, to }.forward(socket, server) => {}
        }
    });
    Connection::new(tokio::io::join(far, responses))
}

/// The incoming half of one connection.
struct Inbound {
    world: Arc<World>,
    /// `None` for a client.
    from: Option<usize>,
    to: usize,
}

impl Inbound {
    /// Passes frames on until the connection ends or is cut.
    async fn forward(
        self,
        socket: impl AsyncRead + Unpin,
        mut server: impl AsyncWrite + Unpin,
    ) -> io::Result<()> {
        let mut socket = tokio::io::BufReader::new(socket);
        let mut preface = [0; PREFACE_BYTES];
        socket.read_exact(&mut preface).await?;
        server.write_all(&preface).await?;
        // A link has a connection to itself.
        let (mut is_link, mut partial) = (None, Vec::new());
        // The bytes of `partial` that the server already has.
        let mut passed = 0_usize;
        loop {
            let mut header = [0; HEADER_BYTES];
            socket.read_exact(&mut header).await?;
            let length = u32::from_be_bytes([0, header[0], header[1], header[2]]);
            let mut payload = vec![0; length as usize];
            socket.read_exact(&mut payload).await?;
            if header[3] == HEADERS {
                self.wait_for_service(1).await;
            } else if header[3] == DATA && *is_link.get_or_insert_with(|| is_handshake(&payload)) {
                partial.append(&mut payload);
                while let Some(mut frame) = take_grpc_message(&mut partial) {
                    let messages = self.apply_faults(&mut frame[GRPC_PREFIX_BYTES..])?;
                    self.wait_for_service(messages).await;
                    for chunk in frame[std::mem::take(&mut passed)..].chunks(PAYLOAD_BYTES_MAX) {
                        server.write_all(&http2_frame(header, 0, chunk)).await?;
                    }
                }
                // On a narrow link the receiver must see that a large message is arriving.
                if self
                    .from
                    .is_some_and(|from| self.world.network.lock().is_narrow([from, self.to]))
                {
                    for chunk in partial[passed..].chunks(PAYLOAD_BYTES_MAX) {
                        server.write_all(&http2_frame(header, 0, chunk)).await?;
                    }
                    passed = partial.len();
                }
                if header[4] == 0 {
                    continue;
                }
            }
            server.write_all(&http2_frame(header, header[4], &payload)).await?;
        }
    }

    async fn wait_for_service(&self, messages: u32) {
        let is_starved = self.world.network.lock().has(self.to, GrayFault::Starved);
        let service_time =
            if is_starved { STARVED_SERVICE_TIME } else { self.world.sizes.service_time };
        let now = self.world.now();
        let wait = self.world.sites[self.to].inbox.lock().enqueue(now, messages, service_time);
        // A timer would round a shorter wait up to a whole step.
        if Duration::from_millis(1) <= wait {
            tokio::time::sleep(wait).await;
        }
    }

    /// Hides the messages of stuck groups in an encoded `LinkFrame`, and returns how many others it has.
    /// Fails if the stream is cut.
    fn apply_faults(&self, frame: &mut [u8]) -> io::Result<u32> {
        let Some(from) = self.from else { return Ok(0) };
        let stuck_at_sender = self.world.sites[from].inbox.lock().stuck_shard;
        let divide = *self.world.divide.lock();
        let mut inbox = self.world.sites[self.to].inbox.lock();
        let (mut offset, mut delivered) = (0, 0);
        for message in LinkFrame::decode(&*frame)?.messages {
            if inbox.data_cut_from.contains(&from) && has_entries(&message) {
                let (from, to) = (from + 1, self.to + 1);
                self.world.note(format_args!("the data stream from n{from} to n{to} breaks"));
                return Err(io::ErrorKind::ConnectionReset.into());
            }
            let (shard, kind) = (message.shard_id, message.kind);
            let is_raft = (APPEND..=CONFIRM_TERM).contains(&kind) && kind != PROBE;
            if is_raft {
                inbox.last_raft_message = Some(RaftMessage { at: self.world.now(), shard, kind });
            }
            inbox.term_requests += usize::from(kind == CONFIRM_TERM);
            inbox.round_requests += usize::from(kind == READ_INDEX);
            let is_divided = divide.is_some_and(|divide| divide.hides(&message, from, self.to));
            if is_divided || is_raft && [stuck_at_sender, inbox.stuck_shard].contains(&Some(shard))
            {
                frame[offset] = UNKNOWN_FIELD_KEY;
            } else {
                delivered += 1;
            }
            let length = message.encoded_len();
            offset += 1 + prost::length_delimiter_len(length) + length;
        }
        Ok(delivered)
    }
}

/// A frame with the type and the stream of `header`.
fn http2_frame(header: [u8; HEADER_BYTES], flags: u8, payload: &[u8]) -> Vec<u8> {
    let length = (payload.len() as u64).to_be_bytes();
    [&length[5..], &[header[3], flags], &header[5..], payload].concat()
}

/// Removes the first message with its prefix, if all of it has arrived.
fn take_grpc_message(bytes: &mut Vec<u8>) -> Option<Vec<u8>> {
    let [_, length @ ..] = *bytes.first_chunk::<GRPC_PREFIX_BYTES>()?;
    let rest = bytes.get(GRPC_PREFIX_BYTES + u32::from_be_bytes(length) as usize..)?.to_vec();
    bytes.truncate(bytes.len() - rest.len());
    Some(std::mem::replace(bytes, rest))
}

/// Whether the first payload of a connection opens a link.
fn is_handshake(payload: &[u8]) -> bool {
    // A probe may follow in the same payload.
    let Some(first) = take_grpc_message(&mut payload.to_vec()) else { return false };
    let frame = LinkFrame::decode(&first[GRPC_PREFIX_BYTES..]);
    frame.is_ok_and(|frame| frame.messages.first().is_some_and(|first| first.kind == HELLO))
}

/// Only the data stream carries entries. They follow an append's head, whose length comes first.
fn has_entries(message: &LinkMessage) -> bool {
    let Some((head_bytes, rest)) = message.content.split_first_chunk() else { return false };
    message.kind == APPEND && (u32::from_le_bytes(*head_bytes) as usize) < rest.len()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn messages_wait_for_those_before_them_and_idle_time_is_not_saved() {
        let (mut inbox, ms) = (Inbox::default(), Duration::from_millis);
        assert_eq!(inbox.enqueue(ms(10), 3, ms(2)), ms(6));
        assert_eq!(inbox.enqueue(ms(11), 1, ms(2)), ms(7));
        inbox.extra_service_time = ms(3);
        assert_eq!(inbox.enqueue(ms(100), 2, ms(2)), ms(10));
    }

    #[test]
    fn only_a_whole_message_is_taken() {
        let mut bytes = vec![0, 0, 0, 0, 1, 7, 0, 0, 0, 0, 2, 8];
        assert_eq!(take_grpc_message(&mut bytes), Some(vec![0, 0, 0, 0, 1, 7]));
        assert_eq!(take_grpc_message(&mut bytes), None);
        assert_eq!(bytes, [0, 0, 0, 0, 2, 8]);
    }
}
