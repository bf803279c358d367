//! The receiving side of the links: hands messages to replicas and answers them.

use std::collections::BTreeMap;
use std::future::ready;
use std::pin::Pin;
use std::sync::{Arc, Weak};
use std::time::Duration;

use anchorhold_model::{NodeId, ShardId};
use anchorhold_proto::peer_v1::peer_server::Peer as PeerService;
use anchorhold_proto::peer_v1::{
    CallReply, CallRequest, InstallSnapshotReply, JoinReply, JoinRequest, LinkFrame, LinkMessage,
    PeerHello, ProtocolRange, SnapshotChunk,
};
use anchorhold_storage::{DiskState, GroupId, Limit};
use bytes::Bytes;
use futures::{Stream, StreamExt};
use prost::Message as _;
use tokio::sync::mpsc;
use tokio::task::JoinHandle;
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Request, Response, Status, Streaming};

use crate::format::types::{AppendRequest, LogId};
use crate::format::wire::{
    self, AppendAnswer, AppendMessage, MessageKind, ReadIndexMessage, TransferMessage, VoteAnswer,
    VoteMessage, WireError,
};
use crate::host::Host;
use crate::host::identity_check::{check_raft_peer, refuse_hello};
use crate::host::{copy_check, failover, initial_snapshot, recovery, stale_copies};
use crate::replica::{Replica, map_fetch, read_quorum};
use crate::transport::call::serve;
use crate::transport::fencing::Permit;
use crate::transport::receipt::ReceiptDue;
use crate::transport::{CallKind, FENCED_OFF};
use crate::worker::health_check::VitalsCall;
use crate::worker::leader_poll;
use crate::worker::lift_fence::pair;

/// Answers waiting to be sent on one link, at most.
const ANSWERS_MAX: usize = 16_384;
/// Answers that one frame carries, at most.
const FRAME_MESSAGES_MAX: Limit = Limit::new(1_024, 1);
/// Appends of one session waiting for their replica, at most.
const SESSION_MAX: Limit = Limit::new(64, 1);
/// How often a link looks for sessions whose replicas have stopped.
const LOOK_INTERVAL: Duration = Duration::from_secs(5);

/// The gRPC service that peers talk to.
#[derive(Clone)]
pub struct PeerEndpoint {
    host: Host,
}

/// Sends answers of one link.
type Answers = mpsc::Sender<LinkMessage>;

/// One sender's pipeline into one replica.
struct Session {
    number: u64,
    replica: Weak<Replica>,
    requests: mpsc::Sender<(LinkMessage, AppendRequest)>,
    /// Gives the answers.
    task: JoinHandle<Option<()>>,
}

impl Session {
    /// Whether its replica takes appends: one that has stopped never does again.
    fn is_of_use(&self) -> bool {
        self.replica.upgrade().is_some_and(|replica| !replica.is_stopped())
    }
}

impl PeerEndpoint {
    pub(crate) fn new(host: Host) -> Self {
        Self { host }
    }

    async fn check_hello(&self, hello: &PeerHello) -> Result<(NodeId, Permit), Status> {
        copy_check::check_sender(&self.host, hello).await?;
        let checked = self.host.peers().check_hello(hello);
        let permit = checked.map_err(|reason| refuse_hello(&self.host, hello, reason))?;
        Ok((NodeId(hello.node_id), permit))
    }
}

fn decode_hello(hello: Bytes) -> Result<PeerHello, Status> {
    PeerHello::decode(hello).map_err(|_| Status::invalid_argument("the handshake is damaged"))
}

fn fenced_off() -> Status {
    Status::aborted(FENCED_OFF)
}

fn answer_to(question: &LinkMessage, kind: MessageKind, content: Bytes) -> LinkMessage {
    LinkMessage {
        id: question.id,
        shard_id: question.shard_id,
        incarnation: question.incarnation,
        kind: kind.number(),
        content,
    }
}

fn refusal(question: &LinkMessage, reason: &str) -> LinkMessage {
    answer_to(question, MessageKind::Refused, Bytes::copy_from_slice(reason.as_bytes()))
}

fn response(question: &LinkMessage, result: Result<Bytes, String>) -> LinkMessage {
    match result {
        Ok(content) => answer_to(question, MessageKind::Answer, content),
        Err(reason) => refusal(question, &reason),
    }
}

/// A padded probe gets its padding back, and any other this node's delays and the catalog's applied index.
fn answer_probe(host: &Host, probe: &LinkMessage) -> LinkMessage {
    let content = if probe.content.is_empty() {
        let applied = host.catalog_replica().status().applied_index.unwrap_or(0);
        wire::encode(&(host.fitness().delays(), applied))
    } else {
        probe.content.clone()
    };
    answer_to(probe, MessageKind::Answer, content)
}

/// Reads one link's frames and hands their messages on, in order.
async fn serve_link(
    host: Host,
    (from, address): (NodeId, String),
    permit: Permit,
    mut frames: Streaming<LinkFrame>,
    answers: Answers,
    receipt_due: ReceiptDue,
) {
    let mut sessions: BTreeMap<(GroupId, bool), Session> = BTreeMap::new();
    let mut look = tokio::time::interval(LOOK_INTERVAL);
    loop {
        let frame = tokio::select! {
            biased;
            _ = look.tick() => {
                // Their tasks end with their queues, and let go of what is left of the replicas.
                sessions.retain(|_, session| session.is_of_use());
                continue;
            }
            frame = frames.next() => frame,
            () = receipt_due.0.notified() => {
                drop(answers.try_send(response(&LinkMessage::default(), Ok(Bytes::new()))));
                continue;
            }
        };
        let Some(Ok(frame)) = frame else { return };
        if check_raft_peer(&host, from).is_err() || !host.peers().is_at(from, &address) {
            return;
        }
        for message in frame.messages {
            if message.kind == MessageKind::Probe.number() {
                drop(answers.try_send(answer_probe(&host, &message)));
                continue;
            }
            let group = GroupId { shard: message.shard_id, incarnation: message.incarnation };
            let Some(replica) = host.replica_of_group(group) else {
                drop(answers.try_send(refusal(&message, "no replica of this group lives here")));
                continue;
            };
            #[cfg(debug_assertions)]
            host.parts().seams.hooks.count_request(message.kind);
            if let Err(reason) = replica.may_follow() {
                drop(answers.try_send(refusal(&message, &reason)));
                continue;
            }
            if !replica.takes_messages() {
                drop(answers.try_send(refusal(&message, "the replica waits for its disk")));
                continue;
            }
            match MessageKind::from_number(message.kind) {
                Some(MessageKind::Append) => {
                    hand_on_append(&mut sessions, &replica, group, message, &answers, &permit)
                        .await;
                }
                Some(MessageKind::ConfirmTerm) => {
                    let answered = read_quorum::answer(&replica, &message.content);
                    drop(answers.try_send(response(&message, answered)));
                }
                Some(kind) => {
                    let answers = answers.clone();
                    tokio::spawn(permit.clone().unless_outdated(async move {
                        let answered = answer_question(&replica, kind, &message).await;
                        drop(answers.send(response(&message, answered)).await);
                    }));
                }
                None => drop(answers.try_send(refusal(&message, "unknown kind of message"))),
            }
        }
    }
}

/// The entries of a leader's log that an append names.
fn named(append: &AppendRequest) -> impl Iterator<Item = LogId> {
    let sent = append.entries.iter().map(|entry| entry.log_id);
    append.prev_log_id.into_iter().chain(append.leader_commit).chain(sent)
}

/// Whether an append's entries do not follow its previous entry one by one. openraft does not check
/// that, and a log that is given such entries ends the node.
fn has_gap(append: &AppendRequest) -> bool {
    let mut next = append.prev_log_id.map_or(Some(0), |prev| prev.index.checked_add(1));
    append.entries.iter().any(|entry| {
        let index = entry.log_id.index;
        std::mem::replace(&mut next, index.checked_add(1)) != Some(index)
    })
}

/// Whether an append would begin the log of a replica that was created after its shard's first epoch.
/// Its empty state has the later bounds and members, so the old entries would have other outcomes than on
/// the other replicas: writes from before a split would be rejected.
fn replays_onto_later_epoch(replica: &Replica, append: &AppendRequest) -> bool {
    append.prev_log_id.is_none()
        && !append.entries.is_empty()
        && replica.shard_id() != ShardId::CATALOG
        && !replica.has_begun()
        && !replica.state().descriptor.epoch.is_founding()
}

async fn hand_on_append(
    sessions: &mut BTreeMap<(GroupId, bool), Session>,
    replica: &Arc<Replica>,
    group: GroupId,
    question: LinkMessage,
    answers: &Answers,
    permit: &Permit,
) {
    let append = match AppendMessage::decode(&question.content) {
        Ok(append) if has_gap(&append.request) => {
            drop(answers.try_send(refusal(&question, "the append has a gap in its indexes")));
            return;
        }
        Ok(append) if append.to == replica.replica_id().0 => append,
        Ok(_) => {
            drop(answers.try_send(refusal(&question, "another replica was addressed")));
            return;
        }
        Err(error) => {
            drop(answers.try_send(refusal(&question, &error.to_string())));
            return;
        }
    };
    if let Some(index) = replica.contradiction(named(&append.request)) {
        let AppendRequest { vote, leader_commit, .. } = append.request;
        let has_committed = leader_commit.is_some_and(|commit| index <= commit.index);
        if let Err(reason) = replica.refuse_other_log(vote, has_committed).await {
            drop(answers.try_send(refusal(&question, &reason)));
            return;
        }
    }
    if !append.request.entries.is_empty() && !replica.takes_entries() {
        drop(answers.try_send(refusal(&question, "the disk of this node is full")));
        return;
    }
    if replays_onto_later_epoch(replica, &append.request) {
        drop(answers.try_send(refusal(&question, "the replica waits for its initial snapshot")));
        return;
    }
    replica.note_append(append.request.vote.leader_id.term);
    let key = (group, append.session & wire::URGENT_SESSION != 0);
    let current = sessions.get(&key).is_some_and(|session| session.number == append.session);
    if !current {
        let (requests, queue) = mpsc::channel(SESSION_MAX.get());
        let replica = Arc::downgrade(replica);
        let run = run_session(replica.clone(), queue, answers.clone(), permit.clone());
        let task = tokio::spawn(permit.clone().unless_outdated(run));
        let session = Session { number: append.session, replica, requests, task };
        if let Some(earlier) = sessions.insert(key, session)
            && earlier.number < append.session
        {
            // Who has begun a later one waits for no answer to this any more, and openraft may give none
            // for minutes: while it loads a snapshot. Each heartbeat is a session.
            earlier.task.abort();
        }
    }
    if let Some(session) = sessions.get(&key)
        && let Err(mpsc::error::SendError((question, _))) =
            session.requests.send((question, append.request)).await
    {
        drop(answers.try_send(refusal(&question, "the session has ended")));
    }
}

/// Feeds one session's appends to its replica and answers them in order. Ends with the first
/// conflict: what follows in the pipeline is void.
async fn run_session(
    replica: Weak<Replica>,
    queue: mpsc::Receiver<(LinkMessage, AppendRequest)>,
    answers: Answers,
    mut permit: Permit,
) {
    let Some(raft) = replica.upgrade().map(|replica| replica.raft().clone()) else { return };
    // As many as openraft takes in at once, and so bounded.
    let (questions, mut asked) = mpsc::unbounded_channel::<LinkMessage>();
    // openraft reads the requests in a task of its own, which holds the permit until it has handed
    // the last one to the replica.
    let outdated = async move { permit.outdated().await };
    let requests =
        ReceiverStream::new(queue).take_until(outdated).map(move |(mut question, request)| {
            question.content = Bytes::new();
            // Nobody asks for it any more once the answers have ended.
            drop(questions.send(question));
            request
        });
    // When the sender is done, what it sent is still answered.
    let mut results = std::pin::pin!(raft.stream_append(requests));
    while let Some(result) = results.next().await {
        let Some(question) = asked.recv().await else { return };
        let answer = match &result {
            Ok(result) => {
                let content = wire::encode(&AppendAnswer::from(result));
                answer_to(&question, MessageKind::Answer, content)
            }
            Err(fatal) => refusal(&question, &fatal.to_string()),
        };
        if answers.send(answer).await.is_err() || !matches!(result, Ok(Ok(_))) {
            return;
        }
    }
}

async fn answer_question(
    replica: &Arc<Replica>,
    kind: MessageKind,
    message: &LinkMessage,
) -> Result<Bytes, String> {
    let addressed = |to: u64| {
        if to == replica.replica_id().0 { Ok(()) } else { Err("another replica was addressed") }
    };
    match kind {
        MessageKind::Vote | MessageKind::PreVote => {
            let vote: VoteMessage =
                wire::decode("a vote", &message.content).map_err(|e| e.to_string())?;
            addressed(vote.to)?;
            replica.may_vote_for(&vote.request())?;
            let response = if kind == MessageKind::PreVote {
                replica.answer_pre_vote(vote.request()).await?
            } else {
                replica.answer_vote(vote.request()).await?
            };
            Ok(wire::encode(&VoteAnswer::from(&response)))
        }
        MessageKind::TransferLeader => {
            let transfer: TransferMessage =
                wire::decode("a transfer", &message.content).map_err(|e| e.to_string())?;
            addressed(transfer.to)?;
            replica.may_vote()?;
            replica.take_over(transfer).await?;
            Ok(Bytes::new())
        }
        MessageKind::ReadIndex => {
            let read: ReadIndexMessage =
                wire::decode("a read index", &message.content).map_err(|e| e.to_string())?;
            addressed(read.to)?;
            let index = replica.lead_read_round().await?;
            Ok(wire::encode(&index))
        }
        MessageKind::Hello
        | MessageKind::Append
        | MessageKind::Answer
        | MessageKind::Refused
        | MessageKind::ConfirmTerm
        | MessageKind::Probe => Err("not a question".into()),
    }
}

/// Serves one call of a peer and returns the encoded response.
///
/// # Errors
/// If the request cannot be decoded and its response type cannot say so.
async fn dispatch(
    host: &Host,
    from: NodeId,
    kind: CallKind,
    content: Bytes,
) -> Result<Bytes, WireError> {
    let registry = host.registry();
    match kind {
        CallKind::Server => Ok(host.answer_call(from, content).await),
        CallKind::Catalog => serve(&content, |command| host.answer_catalog_call(command)).await,
        CallKind::Member => serve(&content, |call| host.answer_member_call(from, call)).await,
        CallKind::Rouse => {
            serve(&content, |call| ready(leader_poll::answer_heartbeat(registry, call))).await
        }
        CallKind::Leads => {
            serve(&content, |call| ready(leader_poll::answer_leads(registry, call))).await
        }
        CallKind::SnapshotHeld => {
            serve(&content, |call| ready(initial_snapshot::answer_held(host, call))).await
        }
        CallKind::SendSnapshot => {
            serve(&content, |seed| initial_snapshot::answer_send(host, seed)).await
        }
        CallKind::Failover => serve(&content, |call| failover::answer(host, call)).await,
        CallKind::Recovery => serve(&content, |call| recovery::call::answer(host, call)).await,
        CallKind::Vitals => serve(&content, |VitalsCall| ready(host.fitness().vitals())).await,
        CallKind::FetchMap => map_fetch::answer(host.parts(), &content).await,
        CallKind::RangeCopies => {
            serve(&content, |call| ready(stale_copies::answer(host, &call))).await
        }
        CallKind::PairLog => serve(&content, |call| ready(pair::answer(registry, call))).await,
    }
}

/// Gathers answers that wait into frames.
fn answer_frames(
    hello: LinkMessage,
    answers: mpsc::Receiver<LinkMessage>,
) -> impl Stream<Item = Result<LinkFrame, Status>> {
    let first = futures::stream::once(async move { Ok(LinkFrame { messages: vec![hello] }) });
    let rest = futures::stream::unfold(answers, |mut answers| async move {
        let mut messages = Vec::new();
        messages.push(answers.recv().await?);
        // The other groups of one fsync are ready to run, and their answers share this frame.
        tokio::task::yield_now().await;
        let ready = std::iter::from_fn(|| answers.try_recv().ok());
        messages.extend(ready.take(FRAME_MESSAGES_MAX.get() - 1));
        Some((Ok(LinkFrame { messages }), answers))
    });
    first.chain(rest)
}

#[tonic::async_trait]
impl PeerService for PeerEndpoint {
    type LinkStream = Pin<Box<dyn Stream<Item = Result<LinkFrame, Status>> + Send>>;

    async fn link(
        &self,
        request: Request<Streaming<LinkFrame>>,
    ) -> Result<Response<Self::LinkStream>, Status> {
        let receipt_due = request.extensions().get::<ReceiptDue>().cloned().unwrap_or_default();
        let mut frames = request.into_inner();
        let first = frames
            .next()
            .await
            .ok_or_else(|| Status::invalid_argument("the link began with nothing"))??;
        let mut messages = first.messages.into_iter();
        let hello = messages
            .next()
            .filter(|message| MessageKind::from_number(message.kind) == Some(MessageKind::Hello))
            .ok_or_else(|| Status::invalid_argument("the link began without a handshake"))?;
        let caller = decode_hello(hello.content.clone())?;
        let (peer, permit) = self.check_hello(&caller).await?;
        check_raft_peer(&self.host, peer)?;
        self.host.peers().redial(peer);
        let own = self.host.peers().hello(peer).encode_to_vec().into();
        let hello = answer_to(&hello, MessageKind::Hello, own);
        let (answers, queue) = mpsc::channel(ANSWERS_MAX);
        let from = (peer, caller.address);
        let serve =
            serve_link(self.host.clone(), from, permit.clone(), frames, answers, receipt_due);
        tokio::spawn(permit.unless_outdated(serve));
        Ok(Response::new(Box::pin(answer_frames(hello, queue))))
    }

    async fn install_snapshot(
        &self,
        request: Request<Streaming<SnapshotChunk>>,
    ) -> Result<Response<InstallSnapshotReply>, Status> {
        let mut chunks = request.into_inner();
        let first = chunks
            .next()
            .await
            .ok_or_else(|| Status::invalid_argument("the snapshot is empty"))??;
        let (peer, permit) = self.check_hello(&decode_hello(first.hello.clone())?).await?;
        check_raft_peer(&self.host, peer)?;
        let group = GroupId { shard: first.shard_id, incarnation: first.incarnation };
        let replica = self
            .host
            .replica_of_group(group)
            .ok_or_else(|| Status::not_found("no replica of this group lives here"))?;
        // The catalog is small, and a full node needs it like any other.
        let is_catalog = replica.shard_id() == ShardId::CATALOG;
        let is_full = self.host.fitness().report().disk == DiskState::Full;
        if !is_catalog && is_full || !replica.takes_entries() {
            return Err(Status::resource_exhausted("the disk of this node is full"));
        }
        replica.may_follow().map_err(Status::failed_precondition)?;
        let is_taken = |shard: &_| self.host.is_taken_for_good(shard);
        let receive = replica.receive_snapshot(peer, &first.header, chunks, is_taken);
        let content = permit.unless_revoked(receive).await.ok_or_else(fenced_off)??;
        Ok(Response::new(InstallSnapshotReply { content }))
    }

    async fn call(&self, request: Request<CallRequest>) -> Result<Response<CallReply>, Status> {
        let call = request.into_inner();
        let caller = decode_hello(call.hello)?;
        let (from, permit) = self.check_hello(&caller).await?;
        self.host.check_member(from)?;
        let kind = CallKind::from_number(call.kind)
            .ok_or_else(|| Status::unimplemented("unknown kind of call"))?;
        let answer = if kind == CallKind::Member {
            // It creates or removes a replica and cannot be given up half way, so a failover waits.
            let host = self.host.clone();
            let change = tokio::spawn(async move {
                let _permit = permit;
                dispatch(&host, from, kind, call.content).await
            });
            change.await.map_err(|error| Status::internal(error.to_string()))?
        } else {
            let answer = dispatch(&self.host, from, kind, call.content);
            permit.unless_revoked(answer).await.ok_or_else(fenced_off)?
        };
        let content = answer.map_err(|error| Status::invalid_argument(error.to_string()))?;
        let hello = self.host.peers().hello_in_reply(&caller).unwrap_or_default();
        Ok(Response::new(CallReply { content, hello }))
    }

    async fn get_protocol(
        &self,
        _: Request<ProtocolRange>,
    ) -> Result<Response<ProtocolRange>, Status> {
        Ok(Response::new(self.host.peers().stamp.range()))
    }

    async fn join(&self, request: Request<JoinRequest>) -> Result<Response<JoinReply>, Status> {
        self.host.admit(request.into_inner()).await.map(Response::new)
    }
}
