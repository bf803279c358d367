//! What openraft sends, over the peer links.

use std::future::Future;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use anchorhold_model::{NodeId, ShardId};
use anchorhold_proto::peer_v1::SnapshotChunk;
use anchorhold_proto::peer_v1::peer_client::PeerClient;
use anchorhold_storage::snapshot::{SnapshotError, SnapshotFile, SnapshotStore};
use anchorhold_storage::{DiskState, GroupId, Limit};
use bytes::Bytes;
use futures::stream::{self, BoxStream};
use futures::{FutureExt, Stream, StreamExt};
use openraft::OptionalSend;
use openraft::errors::{RPCError, ReplicationClosed, StreamingError, Unreachable};
use openraft::network::{
    Backoff, NetBackoff, NetSnapshot, NetStreamAppend, NetTransferLeader, NetVote, RPCOption,
    RaftNetworkFactory,
};
use openraft::raft::{SnapshotResponse, TransferLeaderRequest, TransferLeaderResponse};
use prost::Message as _;
use serde::{Deserialize, Serialize};
use tokio::sync::{mpsc, oneshot};
use tokio_stream::wrappers::ReceiverStream;
use tonic::Code;

use crate::format::types::{
    AppendRequest, AppendResult, LogId, PeerNode, Snapshot, TypeConfig, Vote, VoteRequest,
    VoteResponse, log_id,
};
use crate::format::wire::{
    self, AppendAnswer, AppendMessage, MessageKind, SnapshotHead, TransferMessage, URGENT_SESSION,
    VoteAnswer, VoteMessage,
};
use crate::health::Fitness;
use crate::health::liveness::Verdict;
use crate::log::mirror::RaftMirror;
use crate::replica::NodeParts;
use crate::replica::forced_purge::ForcedPurge;
use crate::replica::read_index::RoundsUnderWay;
use crate::seams::Offload;
use crate::state_machine::maps::Maps;
use crate::state_machine::pending_splits::{self, Births};
use crate::state_machine::snapshot::SnapshotContent;
use crate::state_machine::throttle::Pace;
use crate::transport::call::PeerCall;
use crate::transport::stream::{LinkStream, Question, Room};
use crate::transport::{CallKind, FENCED_OFF, MESSAGE_BYTES_MAX, Peer, Peers};

/// Appends of one follower under way at once, at most.
const PIPELINE_MAX: Limit = Limit::new(16, 1);
/// Bytes of a snapshot file in one chunk.
const CHUNK_BYTES: Limit = Limit::new(256 << 10, 2 << 10);
/// How long a commit waits for entries of its group to travel with. Who waits for it at a follower
/// fetches it earlier ([`Replica::wait_for_moment`](crate::replica::Replica::wait_for_moment)).
const COMMIT_HOLD: Duration = Duration::from_millis(20);
/// The same for the catalog: all nodes go by what they have applied of it.
const CATALOG_COMMIT_HOLD: Duration = Duration::from_millis(3);
/// Shortest wait for an answer to an append: a follower's fsync may take longer than a heartbeat.
const APPEND_TIMEOUT_MIN: Duration = Duration::from_secs(2);
/// Time between two attempts to send entries to a follower that has not taken the last ones. The link
/// itself backs off; a peer that is back must not be waited for any longer.
const RETRY_PAUSE: Duration = Duration::from_millis(100);
/// The same if its disk is full: it refuses them until it has room, and each attempt carries megabytes.
const FULL_RETRY_PAUSE: Duration = Duration::from_secs(1);
/// The same if its node is down. The election worker ends this wait when the node responds again.
const DOWN_RETRY_PAUSE: Duration = Duration::from_secs(10);
/// How long the response to a request for a vote counts.
const VOTE_TIMEOUT: Duration = Duration::from_secs(10);
/// Longest transfer of one snapshot file: 1 GiB at 20 kB/s. One that stands still ends far sooner.
pub(crate) const SNAPSHOT_TIMEOUT: Duration = Duration::from_secs(16 * 3_600);
/// A transfer in which nothing moves for longer is over.
pub(crate) const CHUNK_TIMEOUT: Duration = Duration::from_secs(15);
/// The same for the sender, whose flow control window opens only once in eight chunks.
const SEND_CHUNK_TIMEOUT: Duration = CHUNK_TIMEOUT.saturating_mul(8);
/// How long a node may take to say what it has of a snapshot or a log.
const HELD_TIMEOUT: Duration = Duration::from_secs(2);

type Rpc<T> = Result<T, RPCError<TypeConfig>>;

/// Asks a node how many bytes of a snapshot file an interrupted transfer has left there.
#[derive(Serialize, Deserialize)]
pub(crate) struct SnapshotHeldCall {
    pub(crate) shard: u64,
    pub(crate) incarnation: u32,
    pub(crate) digest: [u8; 32],
}

impl PeerCall for SnapshotHeldCall {
    const KIND: CallKind = CallKind::SnapshotHeld;
    const REQUEST_NAME: &'static str = "a snapshot's name";
    const RESPONSE_NAME: &'static str = "a number of bytes";
    type Response = u64;
}

/// Makes one group's clients.
#[derive(Clone)]
pub(crate) struct Network {
    pub(crate) group: GroupId,
    pub(crate) peers: Arc<Peers>,
    pub(crate) fitness: Arc<Fitness>,
    pub(crate) read_rounds: Arc<RoundsUnderWay>,
    /// The log's mirror, in the network that Raft sends its appends through.
    pub(crate) mirror: Arc<RaftMirror>,
    pub(super) forced_purge: Arc<ForcedPurge>,
    pub(crate) sessions: Arc<AtomicU64>,
    pub(crate) snapshot_pace: Arc<Pace>,
    pub(crate) births: Arc<Births>,
    pub(crate) maps: Arc<Maps>,
    pub(crate) snapshots: Arc<SnapshotStore>,
    pub(crate) offload: Arc<dyn Offload>,
}

/// One group's client to one replica.
pub(crate) struct ReplicaClient {
    group: GroupId,
    target: u64,
    node: NodeId,
    peers: Arc<Peers>,
    fitness: Arc<Fitness>,
    heartbeat: bool,
    /// Time between two attempts while the node is down.
    down_pause: Duration,
    read_rounds: Arc<RoundsUnderWay>,
    mirror: Arc<RaftMirror>,
    forced_purge: Arc<ForcedPurge>,
    sessions: Arc<AtomicU64>,
    snapshot_pace: Arc<Pace>,
    births: Arc<Births>,
    maps: Arc<Maps>,
    snapshots: Arc<SnapshotStore>,
    offload: Arc<dyn Offload>,
}

impl Network {
    /// The clients of a node's replica.
    pub(crate) fn of(parts: &NodeParts, group: GroupId, read_rounds: Arc<RoundsUnderWay>) -> Self {
        Self {
            group,
            peers: parts.peers.clone(),
            fitness: parts.fitness.clone(),
            read_rounds,
            mirror: Arc::default(),
            forced_purge: Arc::default(),
            sessions: parts.sessions.clone(),
            snapshot_pace: parts.snapshot_pace.clone(),
            births: parts.births.clone(),
            maps: parts.maps.clone(),
            snapshots: parts.seams.snapshots.clone(),
            offload: parts.seams.offload.clone(),
        }
    }

    pub(crate) fn client(&self, target: u64, node: &PeerNode, heartbeat: bool) -> ReplicaClient {
        ReplicaClient {
            group: self.group,
            target,
            node: NodeId(node.node_id),
            peers: self.peers.clone(),
            fitness: self.fitness.clone(),
            heartbeat,
            down_pause: DOWN_RETRY_PAUSE,
            read_rounds: self.read_rounds.clone(),
            mirror: self.mirror.clone(),
            forced_purge: self.forced_purge.clone(),
            sessions: self.sessions.clone(),
            snapshot_pace: self.snapshot_pace.clone(),
            births: self.births.clone(),
            maps: self.maps.clone(),
            snapshots: self.snapshots.clone(),
            offload: self.offload.clone(),
        }
    }
}

impl RaftNetworkFactory<TypeConfig> for Network {
    type Network = ReplicaClient;

    async fn new_client(&mut self, target: u64, node: &PeerNode) -> ReplicaClient {
        self.client(target, node, false)
    }

    async fn new_snapshot_client(&mut self, target: u64, node: &PeerNode) -> ReplicaClient {
        // Nothing can end the backoff of a snapshot early.
        ReplicaClient { down_pause: FULL_RETRY_PAUSE, ..self.client(target, node, false) }
    }

    async fn new_heartbeat_client(&mut self, target: u64, node: &PeerNode) -> ReplicaClient {
        self.client(target, node, true)
    }
}

/// A pre-vote that only asks for a replica's vote and last log id. Its term is too low to be granted,
/// and its log too long to make the replica campaign.
pub(super) fn log_query() -> VoteRequest {
    VoteRequest::new(Vote::new(0, 0), Some(log_id(u64::MAX, 0)))
}

fn unreachable(reason: impl ToString) -> RPCError<TypeConfig> {
    RPCError::Unreachable(Unreachable::from_string(reason))
}

impl ReplicaClient {
    fn peer(&self) -> Rpc<Arc<Peer>> {
        self.peers.get(self.node).ok_or_else(|| unreachable("no address of the node is known"))
    }

    fn question(&self, kind: MessageKind, content: Bytes, may_wait: bool) -> Question {
        Question { group: self.group, kind, content, may_wait }
    }

    async fn ask(&self, stream: &LinkStream, question: Question, timeout: Duration) -> Rpc<Bytes> {
        let answer = stream.ask(question).map_err(unreachable)?;
        content(answer.receive(timeout.into()).await)
    }

    async fn ask_for_vote(
        &self,
        kind: MessageKind,
        rpc: &VoteRequest,
        timeout: Duration,
    ) -> Rpc<VoteResponse> {
        let message = wire::encode(&VoteMessage::new(self.target, rpc));
        let peer = self.peer()?;
        let question = self.question(kind, message, false);
        let answer = self.ask(&peer.control, question, timeout).await?;
        let answer: VoteAnswer = wire::decode("a vote's answer", &answer).map_err(unreachable)?;
        Ok(answer.into())
    }

    /// Asks for a pre-vote. `None` if it is rejected or the node is lost.
    pub(super) async fn request_pre_vote(&self, request: &VoteRequest) -> Option<VoteResponse> {
        let peer = self.peer().ok()?;
        tokio::select! {
            biased;
            response = self.ask_for_vote(MessageKind::PreVote, request, HELD_TIMEOUT) => response.ok(),
            () = peer.liveness().until(Verdict::Suspected) => None,
        }
    }

    /// Asks the replica whether it has a log. `false` also if its node refuses the question, as one
    /// without the replica does; `None` if there is no answer.
    pub(crate) async fn has_log(&self) -> Option<bool> {
        Some(self.query_log().await?.is_some_and(|response| response.last_log_id.is_some()))
    }

    /// Asks the replica for its vote and where its log ends. `Some(None)` if its node refuses the
    /// question, as it does for a replica that may not vote; `None` if there is no answer.
    pub(crate) async fn query_log(&self) -> Option<Option<VoteResponse>> {
        let message = wire::encode(&VoteMessage::new(self.target, &log_query()));
        let question = self.question(MessageKind::PreVote, message, false);
        let answer = self.peer().ok()?.control.ask(question).ok()?;
        let (kind, content) = answer.receive(HELD_TIMEOUT.into()).await.ok()?;
        if kind != MessageKind::Answer {
            return Some(None);
        }
        let answer: VoteAnswer = wire::decode("a vote's answer", &content).ok()?;
        Some(Some(answer.into()))
    }

    /// Tells the replica to campaign in the place of a leader, once its log reaches `last`.
    pub(super) async fn ask_to_take_over(
        &self,
        leader: &Vote,
        last: Option<&LogId>,
        timeout: Duration,
    ) -> Rpc<()> {
        let message = wire::encode(&TransferMessage {
            to: self.target,
            from_leader: leader.into(),
            last: last.map(wire::to_wire_log_id),
        });
        let peer = self.peer()?;
        let question = self.question(MessageKind::TransferLeader, message, false);
        self.ask(&peer.control, question, timeout).await.map(drop)
    }

    /// Numbers a new pipeline of appends. The catalog's entries go with the heartbeats, so that no
    /// revocation waits behind queued maps.
    fn new_session(&self) -> u64 {
        let is_urgent = !self.heartbeat && ShardId(self.group.shard) == ShardId::CATALOG;
        self.sessions.fetch_add(1, Ordering::Relaxed) | if is_urgent { URGENT_SESSION } else { 0 }
    }

    /// Sends one append; the returned future waits for its answer.
    fn send(
        &self,
        (peer, is_control): (&Peer, bool),
        (message, room): (Bytes, Room),
        timeout: Duration,
    ) -> Rpc<impl Future<Output = Rpc<AppendResult>> + Send + use<>> {
        let may_wait = self.heartbeat && !self.read_rounds.is_any();
        let question = self.question(MessageKind::Append, message, may_wait);
        let answer = stream_of(peer, is_control).ask(question).map_err(unreachable)?;
        Ok(async move {
            let answer = content(if is_control {
                answer.receive(timeout.into()).await
            } else {
                answer.receive_after_delivery(timeout.into()).await
            });
            drop(room);
            let answer = answer?;
            let answer: AppendAnswer =
                wire::decode("an append's answer", &answer).map_err(unreachable)?;
            Ok(answer.into())
        })
    }
}

/// Lets a request that says nothing but how far the leader has committed wait for the entries that
/// come next, which say it too: half of all appends under load are such requests. The first request
/// of a stream may be a probe, and goes at once; so do all while a read round waits, however late it
/// began, because a follower's read may wait for the commit.
fn gathered<S>(
    input: S,
    read_rounds: Arc<RoundsUnderWay>,
    hold: Duration,
) -> impl Stream<Item = AppendRequest> + OptionalSend + 'static
where
    S: Stream<Item = AppendRequest> + OptionalSend + Unpin + 'static,
{
    // Asked again after its end when that came during a hold.
    let state = (input.fuse(), true, read_rounds);
    stream::unfold(state, move |(mut input, is_first, read_rounds)| async move {
        let mut request = input.next().await?;
        if !is_first && request.entries.is_empty() {
            let hold = tokio::time::sleep(hold);
            // Before the look, so that no round can begin between the two unnoticed.
            let round = read_rounds.begun();
            tokio::pin!(hold, round);
            while request.entries.is_empty() && !read_rounds.is_any() {
                tokio::select! {
                    biased;
                    next = input.next() => match next {
                        Some(next) => request = next,
                        None => break,
                    },
                    () = &mut hold => break,
                    () = &mut round => break,
                }
            }
        }
        Some((request, (input, false, read_rounds)))
    })
}

fn stream_of(peer: &Peer, is_control: bool) -> &LinkStream {
    if is_control { &peer.control } else { &peer.data }
}

fn content(answer: Result<(MessageKind, Bytes), String>) -> Rpc<Bytes> {
    match answer {
        Ok((MessageKind::Answer, content)) => Ok(content),
        Ok((kind, content)) => {
            Err(unreachable(format!("{kind:?}: {}", String::from_utf8_lossy(&content))))
        }
        Err(reason) => Err(unreachable(reason)),
    }
}

impl NetBackoff<TypeConfig> for ReplicaClient {
    fn backoff(&self) -> Option<Backoff> {
        let (fitness, peers, node) = (self.fitness.clone(), self.peers.clone(), self.node);
        let down_pause = self.down_pause;
        Some(Backoff::new(std::iter::repeat_with(move || {
            if peers.get(node).is_some_and(|peer| Verdict::Down <= peer.liveness().verdict()) {
                return down_pause;
            }
            let is_full = fitness.other(node).is_some_and(|other| other.disk == DiskState::Full);
            if is_full { FULL_RETRY_PAUSE } else { RETRY_PAUSE }
        })))
    }
}

impl NetStreamAppend<TypeConfig> for ReplicaClient {
    fn stream_append<'s, S>(
        &'s mut self,
        input: S,
        option: RPCOption,
    ) -> futures::future::BoxFuture<'s, Rpc<BoxStream<'s, Rpc<AppendResult>>>>
    where
        S: Stream<Item = AppendRequest> + OptionalSend + Unpin + 'static,
    {
        async move {
            let peer = self.peer()?;
            let session = self.new_session();
            let is_control = self.heartbeat || session & URGENT_SESSION != 0;
            let timeout = option.hard_ttl().max(APPEND_TIMEOUT_MIN);
            let client: &'s ReplicaClient = self;
            let input = if self.heartbeat {
                input.left_stream()
            } else {
                let is_catalog = ShardId(self.group.shard) == ShardId::CATALOG;
                let hold = if is_catalog { CATALOG_COMMIT_HOLD } else { COMMIT_HOLD };
                gathered(input, Arc::clone(&self.read_rounds), hold).right_stream()
            };
            let link = Arc::clone(&peer);
            let position = client.forced_purge.follow();
            let sending = position.clone();
            let packed = input.then(move |request| {
                sending.note_request(&request);
                // A follower may apply and serve this before Raft gets to apply it here.
                client.mirror.note_committed(request.leader_commit);
                let (to, link) = (client.target, Arc::clone(&link));
                async move {
                    let message = AppendMessage { to, session, request }.encode();
                    let room = stream_of(&link, is_control).room(message.len()).await;
                    (message, room)
                }
            });
            let sent =
                packed.map(move |packed| match client.send((&peer, is_control), packed, timeout) {
                    Ok(answer) => answer.boxed(),
                    Err(error) => futures::future::ready(Err(error)).boxed(),
                });
            // `buffered` keeps the order.
            let responses = sent.buffered(PIPELINE_MAX.get()).boxed();
            Ok(if client.heartbeat { responses } else { position.until_overdue(responses).boxed() })
        }
        .boxed()
    }
}

impl NetVote<TypeConfig> for ReplicaClient {
    async fn vote(&mut self, rpc: VoteRequest, _option: RPCOption) -> Rpc<VoteResponse> {
        self.ask_for_vote(MessageKind::Vote, &rpc, VOTE_TIMEOUT).await
    }

    async fn pre_vote(&mut self, rpc: VoteRequest, _option: RPCOption) -> Rpc<VoteResponse> {
        self.ask_for_vote(MessageKind::PreVote, &rpc, VOTE_TIMEOUT).await
    }
}

impl NetTransferLeader<TypeConfig> for ReplicaClient {
    async fn transfer_leader(
        &mut self,
        req: TransferLeaderRequest<TypeConfig>,
        option: RPCOption,
    ) -> Rpc<TransferLeaderResponse<TypeConfig>> {
        // openraft tells all voters, so that their leases end. The heir's votes are granted in spite of
        // those, and whoever gets this message campaigns.
        if *req.to_node_id() != self.target {
            return Ok(Ok(()));
        }
        self.ask_to_take_over(req.from_leader(), req.last_log_id(), option.hard_ttl()).await?;
        Ok(Ok(()))
    }
}

impl NetSnapshot<TypeConfig> for ReplicaClient {
    type SnapshotData = SnapshotFile;

    async fn full_snapshot(
        &mut self,
        vote: Vote,
        snapshot: Snapshot,
        cancel: impl Future<Output = ReplicationClosed> + OptionalSend + 'static,
        _option: RPCOption,
    ) -> Result<SnapshotResponse<TypeConfig>, StreamingError<TypeConfig>> {
        let send = self.send_snapshot(vote, snapshot.snapshot);
        tokio::select! {
            sent = tokio::time::timeout(SNAPSHOT_TIMEOUT, send) => match sent {
                Ok(Ok(response)) => Ok(response),
                Ok(Err(reason)) => Err(StreamingError::Unreachable(Unreachable::from_string(reason))),
                Err(_) => Err(StreamingError::Unreachable(Unreachable::from_string("it took too long"))),
            },
            closed = cancel => Err(StreamingError::Closed(closed)),
        }
    }
}

/// Why a snapshot did not arrive.
struct NotSent {
    reason: String,
    /// Whether the file that was sent may be the cause.
    blames_file: bool,
}

fn unreadable(error: SnapshotError) -> NotSent {
    NotSent { reason: error.to_string(), blames_file: true }
}

impl From<String> for NotSent {
    fn from(reason: String) -> Self {
        Self { reason, blames_file: false }
    }
}

impl ReplicaClient {
    /// Sends a snapshot file and has it installed. If it turns out to be damaged, a new one is made
    /// in its place before long.
    pub(crate) async fn send_snapshot(
        &self,
        vote: Vote,
        file: SnapshotFile,
    ) -> Result<SnapshotResponse<TypeConfig>, String> {
        let path = file.path.clone();
        match self.transfer(vote, file).await {
            Ok(response) => Ok(response),
            Err(NotSent { reason, blames_file: false }) => Err(reason),
            Err(NotSent { reason, blames_file: true }) => {
                // The way there may have spoilt it, too.
                if self.is_damaged(path).await {
                    tracing::error!(
                        shard = self.group.shard,
                        "a snapshot file is damaged; building a new one"
                    );
                    self.births.ask_for_file(ShardId(self.group.shard));
                }
                Err(reason)
            }
        }
    }

    async fn is_damaged(&self, path: PathBuf) -> bool {
        let (done, verified) = oneshot::channel();
        let snapshots = self.snapshots.clone();
        self.offload.spawn(Box::new(move || drop(done.send(snapshots.verify(&path))))).await;
        matches!(verified.await, Ok(Err(error)) if error.is_damage())
    }

    async fn transfer(
        &self,
        vote: Vote,
        file: SnapshotFile,
    ) -> Result<SnapshotResponse<TypeConfig>, NotSent> {
        if pending_splits::is_handle(&file) {
            let reason = "the shard was born a moment ago and has no snapshot file yet";
            return Err(reason.to_owned().into());
        }
        let content: SnapshotContent =
            wire::decode_stored("a snapshot's header", &file.header.meta)
                .map_err(|error| error.to_string())?;
        let peer = self.peers.get(self.node);
        let peer = peer.ok_or_else(|| "no address of the node is known".to_owned())?;
        let permit = self.peers.fencing.permit(self.node).map_err(|error| error.to_string())?;
        let held = self.held_bytes(&file).await?;
        if permit.clone().unless_revoked(self.holds_snapshot(vote, &file)).await == Some(true) {
            return Ok(SnapshotResponse::new(vote));
        }
        // The receiver fetches the maps, and this node may replace the file meanwhile.
        let pins = self.offload.blocking(|| self.maps.pin_snapshot(&self.snapshots, &file.path));
        let _pins = pins.map_err(unreadable)?;
        let channel = peer.bulk_channel(self.peers.dialer())?;
        let mut client = PeerClient::new(channel).max_encoding_message_size(MESSAGE_BYTES_MAX);
        tracing::info!(
            shard = self.group.shard,
            to = self.node.0,
            bytes = file.bytes,
            held,
            "sending a snapshot"
        );
        let (chunks, stream) = mpsc::channel(4);
        let first = SnapshotChunk {
            shard_id: self.group.shard,
            incarnation: self.group.incarnation,
            header: wire::encode(&SnapshotHead {
                to: self.target,
                vote: (&vote).into(),
                digest: file.digest.0,
                bytes: file.bytes,
                descriptor: content.shard.map(|shard| shard.descriptor),
            }),
            offset: 0,
            data: Bytes::new(),
            last: false,
            hello: self.peers.hello(self.node).encode_to_vec().into(),
        };
        let feed = self.feed_file(file, held, first, chunks);
        let install = async {
            let reply = client.install_snapshot(ReceiverStream::new(stream)).await;
            reply.map_err(|status| NotSent {
                reason: status.message().to_owned(),
                blames_file: status.code() == Code::DataLoss,
            })
        };
        let sent = permit.unless_revoked(async {
            tokio::select! {
                biased;
                sent = futures::future::try_join(feed, install) => sent,
                reason = peer.liveness().until_broken() => Err(reason.into()),
                never = peer.liveness().time_snapshot() => match never {},
            }
        });
        let ((), reply) = sent.await.ok_or_else(|| FENCED_OFF.to_owned())??;
        let reply = reply.into_inner();
        let vote: wire::WireVote =
            wire::decode("a snapshot's answer", &reply.content).map_err(|e| e.to_string())?;
        Ok(SnapshotResponse::new(vote.into()))
    }

    /// Whether the replica durably holds the log up to a snapshot's last entry, and so needs no file.
    ///
    /// The end of its log is only a hint: those entries may be another leader's, or not synced yet. An
    /// empty append decides, as it does for a snapshot that has arrived.
    async fn holds_snapshot(&self, vote: Vote, file: &SnapshotFile) -> bool {
        let last = file.header.position.map(|at| log_id(at.term, at.index));
        // openraft must not get an append in its own name.
        if last.is_none() || vote.leader_id.voted_for == self.target {
            return false;
        }
        if self.query_log().await.flatten().and_then(|response| response.last_log_id) < last {
            return false;
        }
        let Ok(peer) = self.peer() else { return false };
        let request =
            AppendRequest { vote, prev_log_id: last, entries: Vec::new(), leader_commit: last };
        let session = self.sessions.fetch_add(1, Ordering::Relaxed);
        let message = AppendMessage { to: self.target, session, request }.encode();
        let question = self.question(MessageKind::Append, message, false);
        let answer = self.ask(&peer.data, question, HELD_TIMEOUT).await;
        answer.is_ok_and(|answer| {
            matches!(wire::decode("an append's answer", &answer), Ok(AppendAnswer::Flushed(_)))
        })
    }

    /// How much of a file an earlier transfer has left there.
    ///
    /// # Errors
    /// Why the node does not say. It would take no file either, and each is tried for ever: the pieces that
    /// are made ready for those that are down must not use up what the others may be sent.
    async fn held_bytes(&self, file: &SnapshotFile) -> Result<u64, String> {
        let GroupId { shard, incarnation } = self.group;
        let call = SnapshotHeldCall { shard, incarnation, digest: file.digest.0 };
        let answer = self.peers.ask(self.node, &call, HELD_TIMEOUT).await;
        let held = answer.map_err(|error| error.to_string())?;
        Ok(held.min(file.bytes))
    }

    /// Reads a file from some place on into chunks, no faster than allowed. Ends without an error when
    /// the receiver has hung up: its answer says why.
    async fn feed_file(
        &self,
        file: SnapshotFile,
        from: u64,
        first: SnapshotChunk,
        chunks: mpsc::Sender<SnapshotChunk>,
    ) -> Result<(), NotSent> {
        let (shard_id, incarnation) = (first.shard_id, first.incarnation);
        let mut opened = None;
        self.offload.in_place(&mut || opened = Some(self.snapshots.source(&file.path)));
        let opened = opened.ok_or_else(|| "it was not opened".to_owned())?;
        let source = opened.map_err(unreadable)?;
        if chunks.send(first).await.is_err() {
            return Ok(());
        }
        let mut offset = from;
        loop {
            let mut piece = Ok(Bytes::new());
            self.offload.in_place(&mut || piece = source.read_at(offset, CHUNK_BYTES.get()));
            let data = piece.map_err(unreadable)?;
            let filled = data.len();
            self.snapshot_pace.take(filled as u64).await;
            let last = filled < CHUNK_BYTES.get();
            let chunk = SnapshotChunk {
                shard_id,
                incarnation,
                header: Bytes::new(),
                offset,
                data,
                last,
                hello: Bytes::new(),
            };
            offset += filled as u64;
            match tokio::time::timeout(SEND_CHUNK_TIMEOUT, chunks.send(chunk)).await {
                Ok(Ok(())) if !last => {}
                Ok(Ok(()) | Err(_)) => return Ok(()),
                Err(_) => return Err("the receiver takes nothing any more".to_owned().into()),
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::format::types::{Entry, EntryPayload};

    fn request(commit: u64, entries: std::ops::Range<u64>) -> AppendRequest {
        let entry = |index| Entry { log_id: log_id(1, index), payload: EntryPayload::Blank };
        AppendRequest {
            vote: Vote::new_committed(1, 1),
            prev_log_id: entries.start.checked_sub(1).map(|index| log_id(1, index)),
            entries: entries.map(entry).collect(),
            leader_commit: Some(log_id(1, commit)),
        }
    }

    /// Commit and number of entries of what leaves, and when.
    async fn next(
        stream: &mut (impl Stream<Item = AppendRequest> + Unpin),
    ) -> Option<(u64, usize)> {
        let request = stream.next().await?;
        Some((request.leader_commit.map_or(0, |id| id.index), request.entries.len()))
    }

    #[tokio::test]
    async fn a_commit_leaves_with_the_entries_behind_it_or_alone_when_there_are_none() {
        let (requests, input) = mpsc::channel(8);
        // As openraft's own stream, this one may not be asked again after its end.
        let input = Box::pin(stream::unfold(input, |mut input: mpsc::Receiver<_>| async move {
            Some((input.recv().await?, input))
        }));
        let rounds = Arc::new(RoundsUnderWay::default());
        let mut gathered = Box::pin(gathered(input, Arc::clone(&rounds), CATALOG_COMMIT_HOLD));
        // A probe, for which the leader waits.
        requests.send(request(1, 2..2)).await.unwrap();
        assert_eq!(next(&mut gathered).await, Some((1, 0)));
        for request in [request(2, 3..3), request(3, 3..3), request(3, 3..5), request(3, 5..6)] {
            requests.send(request).await.unwrap();
        }
        assert_eq!(next(&mut gathered).await, Some((3, 2)));
        assert_eq!(next(&mut gathered).await, Some((3, 1)));
        requests.send(request(5, 6..6)).await.unwrap();
        assert_eq!(next(&mut gathered).await, Some((5, 0)));
        // A read round makes them hurry.
        rounds.begin();
        requests.send(request(5, 6..6)).await.unwrap();
        requests.send(request(5, 6..7)).await.unwrap();
        assert_eq!(next(&mut gathered).await, Some((5, 0)));
        assert_eq!(next(&mut gathered).await, Some((5, 1)));
        rounds.end();
        requests.send(request(6, 6..6)).await.unwrap();
        drop(requests);
        assert_eq!(next(&mut gathered).await, Some((6, 0)));
        assert_eq!(next(&mut gathered).await, None);
    }

    #[tokio::test]
    async fn a_read_round_ends_the_hold_of_a_commit() {
        let rounds = Arc::new(RoundsUnderWay::default());
        let input = stream::iter([request(1, 2..2), request(2, 3..3)]).chain(stream::pending());
        let hold = Duration::from_secs(3_600);
        let mut gathered = Box::pin(gathered(input, Arc::clone(&rounds), hold));
        assert_eq!(next(&mut gathered).await, Some((1, 0)));
        let begins = async {
            tokio::task::yield_now().await;
            rounds.begin();
        };
        let left = async { tokio::join!(next(&mut gathered), begins).0 };
        let left = tokio::time::timeout(Duration::from_secs(60), left).await;
        assert_eq!(left, Ok(Some((2, 0))));
    }
}
