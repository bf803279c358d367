//! Small calls to one node share one stream (`MultiplexService`).
//!
//! A stream is opened by the first call, and again by the first after it has ended. Invariants: each
//! call that was entered is told its answer or the stream's end; the end of a stream that had begun is
//! never taken for a refusal, whatever it says, because its calls may have been done.
//!
//! Not here: time limits and retries (`transport`).

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use anchorhold_proto::limits::MESSAGE_BYTES_MAX;
use anchorhold_proto::v1::multiplex_response::Result as CallResult;
use anchorhold_proto::v1::multiplex_service_client::MultiplexServiceClient;
use anchorhold_proto::v1::{MultiplexRequest, MultiplexResponse, MultiplexedMethod};
use anchorhold_proto::{ReceivedFailure, SendGate};
use bytes::Bytes;
use parking_lot::Mutex;
use tokio::sync::{OwnedSemaphorePermit, Semaphore, mpsc, oneshot};
use tokio::task::JoinHandle;
use tokio::time::Instant;
use tokio_stream::wrappers::UnboundedReceiverStream;
use tokio_stream::{Stream, StreamExt as _};
use tonic::metadata::{Ascii, MetadataValue};
use tonic::{Request, Status};

use crate::cluster::Channel;
use crate::retry::{self, Origin};

/// Calls that are not answered, at most: as many as a node reads unless it is told otherwise. More would lie
/// in the connection, where they hold up other streams and cannot be taken back.
const OPEN_MAX: usize = 1_024;
/// A stream without a call for so long is ended: an open one has its connection probed.
const IDLE_TIME: Duration = Duration::from_secs(5);

/// An encoded response, or how the call failed.
type Answer = Result<Bytes, (Origin, ReceivedFailure)>;

type Slot = Arc<Mutex<Option<Line>>>;

/// The stream over one connection, if there is one.
pub(crate) struct Multiplexer {
    /// The stream's slot, and the credential that opens it.
    slot: Mutex<Option<(MetadataValue<Ascii>, Slot)>>,
    places: Arc<Semaphore>,
}

/// One stream. Dropping it tells the node that no call follows.
struct Line {
    /// Bounded by the places.
    requests: mpsc::UnboundedSender<(MultiplexRequest, SendGate)>,
    reader: JoinHandle<()>,
    /// Calls so far: the id of the last one.
    calls: u64,
    waiting: BTreeMap<u64, Waiting>,
}

/// A call that is not answered. It keeps its place when its caller gives up: the node still has it.
struct Waiting {
    tell: oneshot::Sender<Answer>,
    _place: OwnedSemaphorePermit,
}

impl Default for Multiplexer {
    fn default() -> Self {
        Self { slot: Mutex::default(), places: Arc::new(Semaphore::new(OPEN_MAX)) }
    }
}

impl Multiplexer {
    /// Sends an encoded request and waits for the answer, however long that takes. The node is told to give
    /// it by `end`.
    pub(crate) async fn call(
        &self,
        channel: &Channel,
        authorization: &MetadataValue<Ascii>,
        method: MultiplexedMethod,
        request: Bytes,
        end: Instant,
        gate: &SendGate,
    ) -> Answer {
        let place = Arc::clone(&self.places).acquire_owned().await.expect("nobody closes it");
        let timeout = end.saturating_duration_since(Instant::now());
        // 0 would mean the node's default.
        let timeout_ms = u32::try_from(timeout.as_millis()).unwrap_or(u32::MAX).max(1);
        let (tell, answer) = oneshot::channel();
        {
            let slot = self.slot_of(authorization);
            let mut line = slot.lock();
            // Its reader went with the runtime of whoever had called first.
            line.take_if(|line| line.reader.is_finished());
            let line = line.get_or_insert_with(|| Self::open(&slot, channel, authorization));
            line.calls += 1;
            let (call_id, method) = (line.calls, method.into());
            line.waiting.insert(call_id, Waiting { tell, _place: place });
            let request = MultiplexRequest { call_id, method, request, timeout_ms };
            // If the stream has ended, the answer says why.
            drop(line.requests.send((request, gate.clone())));
        }
        answer.await.map_err(|_| broken("the stream was dropped"))?
    }

    /// A new credential gets a new stream. The old one answers its open calls, and ends when it is idle.
    fn slot_of(&self, authorization: &MetadataValue<Ascii>) -> Slot {
        let mut slot = self.slot.lock();
        slot.take_if(|(opened_with, _)| opened_with != authorization);
        Arc::clone(&slot.get_or_insert_with(|| (authorization.clone(), Slot::default())).1)
    }

    fn open(slot: &Slot, channel: &Channel, authorization: &MetadataValue<Ascii>) -> Line {
        let (requests, queue) = mpsc::unbounded_channel();
        // A cancelled call gets no answer: `end_when_idle` frees its place.
        let pass = |(request, gate): (MultiplexRequest, SendGate)| gate.pass().then_some(request);
        let mut request = Request::new(UnboundedReceiverStream::new(queue).filter_map(pass));
        request.metadata_mut().insert("authorization", authorization.clone());
        let (reader, channel) = (Reader(Arc::clone(slot)), channel.clone());
        let reader = tokio::spawn(async move {
            tokio::select! {
                end = reader.hand_out(channel, request) => reader.fail(&end),
                () = reader.end_when_idle() => {}
            }
        });
        Line { requests, reader, calls: 0, waiting: BTreeMap::new() }
    }
}

/// Reads the answers of a stream. Nobody else ends its line while it runs, so the one that it finds is its own.
struct Reader(Slot);

impl Reader {
    /// Hands answers out until the stream ends; says how it did.
    async fn hand_out(
        &self,
        channel: Channel,
        request: Request<impl Stream<Item = MultiplexRequest> + Send + 'static>,
    ) -> (Origin, ReceivedFailure) {
        let mut client =
            MultiplexServiceClient::new(channel).max_decoding_message_size(MESSAGE_BYTES_MAX);
        let mut answers = match client.multiplex(request).await {
            Ok(answers) => answers.into_inner(),
            Err(status) => return retry::failed(&status),
        };
        loop {
            match answers.message().await {
                Ok(Some(answer)) => self.tell(answer),
                Ok(None) => return broken("the node has ended the stream"),
                Err(status) => return broken(status.message()),
            }
        }
    }

    fn tell(&self, MultiplexResponse { call_id, result }: MultiplexResponse) {
        let waiting = self.0.lock().as_mut().and_then(|line| line.waiting.remove(&call_id));
        let Some(waiting) = waiting else { return };
        // Who has given up is told nothing.
        drop(waiting.tell.send(match result {
            Some(CallResult::Response(response)) => Ok(response),
            Some(CallResult::Status(status)) => {
                Err((Origin::Answered, ReceivedFailure::of_status(&status.into())))
            }
            None => Err(broken("the answer is empty")),
        }));
    }

    /// Ends the line and tells all who wait.
    fn fail(&self, end: &(Origin, ReceivedFailure)) {
        let line = self.0.lock().take();
        for waiting in line.into_iter().flat_map(|line| line.waiting.into_values()) {
            drop(waiting.tell.send(Err(end.clone())));
        }
    }

    /// Ends the line when nobody has called for a while and nobody waits.
    async fn end_when_idle(&self) {
        let mut calls_before = 0;
        loop {
            tokio::time::sleep(IDLE_TIME).await;
            let is_idle = |line: &mut Line| {
                line.waiting.retain(|_, waiting| !waiting.tell.is_closed());
                let is_unused = std::mem::replace(&mut calls_before, line.calls) == line.calls;
                is_unused && line.waiting.is_empty()
            };
            if self.0.lock().take_if(is_idle).is_some() {
                return;
            }
        }
    }
}

fn broken(why: &str) -> (Origin, ReceivedFailure) {
    (Origin::NoAnswer, ReceivedFailure::of_status(&Status::unavailable(why)))
}
