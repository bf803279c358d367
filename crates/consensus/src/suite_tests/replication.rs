//! What the network adapter relies on: openraft takes no outdated request or response for a current
//! one. A real leader replicates to a follower that the test plays.

use futures::channel::mpsc;
use futures::stream::BoxStream;
use futures::{FutureExt as _, Stream, StreamExt as _};
use openraft::async_runtime::WatchReceiver as _;
use openraft::errors::{RPCError, ReplicationClosed, StreamingError};
use openraft::network::{RPCOption, RaftNetworkFactory, RaftNetworkV2};
use openraft::raft::{AppendError, SnapshotResponse};
use openraft::{Config, ReadPolicy};

use super::*;
use crate::format::types::{
    AppendRequest, AppendResult, LogId, PeerNode, Snapshot, Vote, VoteRequest, VoteResponse,
};
use crate::replica::Raft;

type Rpc<T> = Result<T, RPCError<TypeConfig>>;

/// One stream of appends, or one heartbeat.
struct Session {
    requests: BoxStream<'static, AppendRequest>,
    responses: mpsc::UnboundedSender<AppendResult>,
}

/// Grants every vote, and hands its sessions to the test.
#[derive(Clone)]
struct Follower(mpsc::UnboundedSender<Session>);

impl RaftNetworkFactory<TypeConfig> for Follower {
    type Network = Self;

    async fn new_client(&mut self, _: u64, _: &PeerNode) -> Self {
        self.clone()
    }
}

impl RaftNetworkV2<TypeConfig> for Follower {
    type SnapshotData = anchorhold_storage::snapshot::SnapshotFile;

    async fn append_entries(&mut self, _: AppendRequest, _: RPCOption) -> Rpc<AppendResult> {
        unreachable!("appends are streamed")
    }

    fn stream_append<'s, S>(
        &'s mut self,
        input: S,
        _: RPCOption,
    ) -> BoxFuture<'s, Rpc<BoxStream<'s, Rpc<AppendResult>>>>
    where
        S: Stream<Item = AppendRequest> + Send + Unpin + 'static,
    {
        let (responses, output) = mpsc::unbounded();
        drop(self.0.unbounded_send(Session { requests: input.fuse().boxed(), responses }));
        Box::pin(async move { Ok(output.map(Ok).boxed()) })
    }

    async fn vote(&mut self, request: VoteRequest, _: RPCOption) -> Rpc<VoteResponse> {
        Ok(VoteResponse::new(request.vote, None, true))
    }

    async fn full_snapshot(
        &mut self,
        _: Vote,
        _: Snapshot,
        _: impl Future<Output = ReplicationClosed> + Send + 'static,
        _: RPCOption,
    ) -> Result<SnapshotResponse<TypeConfig>, StreamingError<TypeConfig>> {
        std::future::pending().await
    }
}

/// Lets every task run until it waits: the clock is paused.
async fn settle() {
    tokio::time::sleep(Duration::from_millis(1)).await;
}

impl Session {
    /// The last log id of the next request, if there is one by now.
    async fn pull(&mut self) -> Option<Option<LogId>> {
        let next = tokio::time::timeout(Duration::from_millis(1), self.requests.next()).await;
        let request = next.ok()??;
        Some(request.entries.last().map(|entry| entry.log_id).or(request.prev_log_id))
    }

    async fn respond(&self, response: AppendResult) {
        drop(self.responses.unbounded_send(response));
        settle().await;
    }
}

/// The leader of two voters, whose follower has caught up.
struct Leader {
    raft: Raft,
    stream: Session,
    sessions: mpsc::UnboundedReceiver<Session>,
    _dir: tempfile::TempDir,
}

impl Leader {
    async fn start() -> Self {
        Self::with_voters(&[1, 2]).await
    }

    /// It commits without the follower.
    async fn with_follower_as_learner() -> Self {
        Self::with_voters(&[1]).await
    }

    async fn with_voters(voters: &[u64]) -> Self {
        let builder = Builder { on_disk: false, durable_end: OPEN };
        let (_dir, log, machine) = builder.build().await.unwrap();
        let config =
            Config { enable_tick: false, allow_log_reversion: Some(true), ..Config::default() };
        let (follower, mut sessions) = mpsc::unbounded();
        let raft = Raft::new(1, Arc::new(config), Follower(follower), log, machine).await.unwrap();
        let members = voters.iter().map(|&node_id| (node_id, PeerNode { node_id }));
        raft.initialize(members.collect::<std::collections::BTreeMap<_, _>>()).await.unwrap();
        if !voters.contains(&2) {
            settle().await;
            raft.add_learner(2, PeerNode { node_id: 2 }, false).await.unwrap();
        }
        loop {
            let mut stream = sessions.next().await.unwrap();
            while let Some(last) = stream.pull().await {
                stream.respond(Ok(last)).await;
            }
            // A probe ends; the stream that follows the log stays open.
            if stream.requests.next().now_or_never().is_none() {
                return Self { raft, stream, sessions, _dir };
            }
        }
    }

    async fn propose(&self) {
        let stamp = Stamp { time: Timestamp(1) };
        let entry = anchorhold_model::Entry { stamp, commands: Vec::new() };
        self.raft.client_write_ff(normal_payload(&row::encode_entry(&entry)), None).await.unwrap();
    }

    /// Proposes an entry, and takes the request that carries it.
    async fn write(&mut self) -> Option<LogId> {
        self.propose().await;
        self.stream.pull().await.unwrap()
    }
}

#[tokio::test(start_paused = true)]
async fn a_response_from_before_a_read_does_not_confirm_it() {
    let mut leader = Leader::start().await;
    let (first, second) = (leader.write().await, leader.write().await);
    leader.stream.respond(Ok(first)).await;
    let raft = leader.raft.clone();
    let read = tokio::spawn(async move { raft.get_read_linearizer(ReadPolicy::ReadIndex).await });
    let heartbeat = leader.sessions.next().await.unwrap();
    settle().await;
    // The commit of the first entry leaves after the read began, and ends at the second entry too.
    assert_eq!(leader.stream.pull().await, Some(second));
    leader.stream.respond(Ok(second)).await;
    assert!(!read.is_finished());
    heartbeat.respond(Ok(first)).await;
    drop(heartbeat);
    assert!(read.await.unwrap().is_ok());
}

#[tokio::test(start_paused = true)]
async fn a_response_from_before_a_log_loss_does_not_raise_the_matched_index() {
    let mut leader = Leader::start().await;
    let written = leader.write().await;
    leader.raft.trigger().heartbeat().await.unwrap();
    let mut heartbeat = leader.sessions.next().await.unwrap();
    let log_id = heartbeat.pull().await.unwrap().unwrap();
    heartbeat.respond(Err(AppendError::Conflict { log_id, hint: None })).await;
    drop(heartbeat);
    settle().await;
    leader.stream.respond(Ok(written)).await;
    let metrics = leader.raft.metrics().borrow_watched().clone();
    assert_eq!(metrics.replication.unwrap()[&2], None);
    assert!(metrics.local_committed < written);
}

#[tokio::test(start_paused = true)]
async fn a_deposed_leader_sends_no_commit_of_a_later_term() {
    let mut leader = Leader::start().await;
    let written = leader.write().await;
    let vote = Vote::new_committed(9, 2);
    let append =
        AppendRequest { vote, prev_log_id: written, entries: Vec::new(), leader_commit: written };
    leader.raft.append_entries(append).await.unwrap().unwrap();
    assert!(leader.stream.requests.next().await.is_none());
}

#[tokio::test(start_paused = true)]
async fn a_read_for_replication_never_skips_purged_entries() {
    let mut leader = Leader::with_follower_as_learner().await;
    let mut held = leader.write().await;
    leader.stream.respond(Ok(held)).await;
    for _ in 0..3 {
        leader.propose().await;
    }
    settle().await;
    // The purge is asked for while the stream has yet to read these entries.
    let metrics = leader.raft.metrics();
    let applied = metrics.borrow_watched().last_applied;
    leader.raft.trigger().snapshot().await.unwrap();
    settle().await;
    leader.raft.trigger().purge_log(applied.unwrap().index).await.unwrap();
    settle().await;
    assert!(held < applied && metrics.borrow_watched().snapshot == applied);
    let wait = Duration::from_secs(1);
    while let Ok(Some(request)) = tokio::time::timeout(wait, leader.stream.requests.next()).await {
        for entry in &request.entries {
            assert_eq!(entry.log_id.index, held.unwrap().index + 1);
            held = Some(entry.log_id);
        }
        leader.stream.respond(Ok(held)).await;
    }
    assert_eq!(metrics.borrow_watched().purged, applied);
}
