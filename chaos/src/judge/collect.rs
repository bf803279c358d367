//! Reads everything back once the cluster is healed.
//!
//! `final/cluster.json` holds shards, replicas and their digests; `final/<workload>.bin` what the
//! API and each node by itself hold of a workload's account. Nodes are read at LOCAL with the token
//! of the linearizable listing before: a replica has to have caught up with it, however it lags.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::sync::OnceLock;
use std::time::Duration;

use anchorhold_client::{AdminClient, Client, ClientError, Reason, admin_v1, v1};
use anchorhold_proto::SessionToken;
use anchorhold_proto::text::to_hex;
use anyhow::Context as _;
use bytes::Bytes;
use serde::{Deserialize, Serialize};
use tokio::time::{Instant, sleep};

use crate::clock::RunClock;
use crate::history::{
    Action, Header, HistoryReader, Level, Operation, Outcome, Recorder, Row, Served,
};
use crate::run_directory::RunDirectory;
use crate::workload::{
    Clients, ClusterAccess, NodeAccess, RunningWorkload, WorkloadConfig, make_key, revoke_key,
    rows_of_page,
};

/// The cluster after the heal.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct FinalState {
    /// All nodes.
    pub nodes: Vec<FinalNode>,
    /// The numbers of all accounts.
    pub accounts: Vec<u32>,
    /// All shards by range, the catalog first.
    pub shards: Vec<FinalShard>,
    /// How long it took until all replicas were equal, or were given up, in milliseconds.
    pub waited_ms: u64,
}

/// A node.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct FinalNode {
    /// Its id.
    pub node_id: u64,
    /// Its name in the topology.
    pub name: String,
    /// Its region.
    pub region: String,
    /// Its zone within the region.
    pub zone: String,
}

/// A shard as the cluster describes it, and its replicas as each node describes them.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct FinalShard {
    /// Its id; 0 is the catalog.
    pub shard_id: u64,
    /// First key, 32 hexadecimal digits; empty for the catalog.
    pub start: String,
    /// First key after it; empty for the last shard, and for the catalog.
    pub end: String,
    /// The node that leads it; 0 if none does.
    pub leader: u64,
    /// Whether it misses a voter that has caught up, or zones.
    pub degraded: bool,
    /// Its replicas.
    pub replicas: Vec<FinalReplica>,
}

/// A replica.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct FinalReplica {
    /// Its node.
    pub node_id: u64,
    /// Whether it counts in the quorum.
    pub is_voter: bool,
    /// Whether it follows.
    pub is_live: bool,
    /// The term in which it says that it leads; 0 if it does not, or was not asked in an older run.
    #[serde(default)]
    pub leading_term: u64,
    /// What it holds.
    pub digest: DigestRead,
}

/// What a node said of its replica's content.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case", deny_unknown_fields)]
pub enum DigestRead {
    /// Its digest.
    Made {
        /// Last log index applied.
        applied_index: u64,
        /// Anchors stored.
        anchors: u64,
        /// The digest, 32 hexadecimal digits.
        digest: String,
    },
    /// None, and why.
    Failed(String),
    /// It says that its rows contradict each other, and how.
    Damaged(String),
}

/// How long replicas may take to become equal after the heal.
const SETTLE_MAX: Duration = Duration::from_secs(60);
const POLL_INTERVAL: Duration = Duration::from_millis(300);
/// How long one call may take.
const CALL_DEADLINE: Duration = Duration::from_secs(30);
const PAGE_SIZE: u32 = 1_000;

/// Reads everything back into `final/`. Call it after the heal, when the workloads have stopped.
///
/// # Errors
/// If the cluster does not answer, or the disk fails. What a single node does not answer is
/// recorded and judged; so is how the cluster stands, even if an account cannot be read then: a broken
/// promise may be why.
pub async fn collect(access: &ClusterAccess, directory: &RunDirectory) -> anyhow::Result<()> {
    collect_with(&access.plaintext(), directory).await
}

/// As [`collect`], from a cluster that may speak TLS.
pub(crate) async fn collect_with(
    clients: &Clients,
    directory: &RunDirectory,
) -> anyhow::Result<()> {
    let state = final_state(clients).await.context("reading the cluster's shards")?;
    let read = read_accounts(clients, directory).await;
    // Last: a run that is broken off before it was not read back.
    save_final_state(directory, &state)?;
    read
}

async fn read_accounts(clients: &Clients, directory: &RunDirectory) -> anyhow::Result<()> {
    for path in histories(directory)? {
        let header = HistoryReader::open(&path)?.header().clone();
        read_back(clients, directory, &header)
            .await
            .with_context(|| format!("reading back {}", header.name))?;
    }
    Ok(())
}

/// Writes down how the cluster was in the end.
pub(crate) fn save_final_state(directory: &RunDirectory, state: &FinalState) -> anyhow::Result<()> {
    let text = serde_json::to_vec_pretty(state)?;
    std::fs::write(state_file(directory), text).context("cannot write final/cluster.json")
}

/// What [`collect`] read of the cluster.
///
/// # Errors
/// If it cannot be read.
pub fn read_final_state(directory: &RunDirectory) -> anyhow::Result<FinalState> {
    let path = state_file(directory);
    let text = std::fs::read(&path).with_context(|| format!("cannot read {}", path.display()))?;
    Ok(serde_json::from_slice(&text)?)
}

fn state_file(directory: &RunDirectory) -> PathBuf {
    directory.last().join("cluster.json")
}

/// The recorded histories, by name.
pub(super) fn histories(directory: &RunDirectory) -> anyhow::Result<Vec<PathBuf>> {
    let mut paths = Vec::new();
    for entry in std::fs::read_dir(directory.history())? {
        let path = entry?.path();
        if path.extension().is_some_and(|extension| extension == "bin") {
            paths.push(path);
        }
    }
    paths.sort();
    Ok(paths)
}

/// Where what was read back of a workload stands.
pub(crate) fn read_back_file(directory: &RunDirectory, name: &str) -> PathBuf {
    directory.last().join(format!("{name}.bin"))
}

async fn final_state(clients: &Clients) -> anyhow::Result<FinalState> {
    let admin = clients.admin(CALL_DEADLINE)?;
    let mut admins = BTreeMap::new();
    for node in &clients.access.nodes {
        let address = std::slice::from_ref(&node.endpoint);
        admins.insert(node.node_id, clients.admin_at(address, CALL_DEADLINE)?);
    }
    let begun = Instant::now();
    let shards = settled_shards(|| list_shards(&admin, &admins)).await?;
    let nodes = clients.access.nodes.iter().map(FinalNode::of).collect();
    let waited_ms = u64::try_from(begun.elapsed().as_millis()).unwrap_or(u64::MAX);
    let accounts = list_accounts(&admin).await?;
    Ok(FinalState { nodes, accounts, shards, waited_ms })
}

/// Reads the shards until all are settled, or have had their time.
async fn settled_shards<Reading>(
    mut read: impl FnMut() -> Reading,
) -> anyhow::Result<Vec<FinalShard>>
where
    Reading: Future<Output = anyhow::Result<Vec<FinalShard>>>,
{
    let begun = Instant::now();
    let mut whole = BTreeMap::new();
    loop {
        // Asked first: a node that is silent takes a whole deadline, and a reading that used the time up like
        // that says how things stood when it began.
        let is_last = SETTLE_MAX <= begun.elapsed();
        let mut shards = read().await?;
        if is_last || shards.iter().all(FinalShard::is_settled) {
            for shard in &mut shards {
                let before = whole.remove(&shard.shard_id);
                if let Some(before) = before.filter(|before| shard.only_moves_since(before)) {
                    *shard = before;
                }
            }
            return Ok(shards);
        }
        let settled = shards.into_iter().filter(FinalShard::is_settled);
        whole.extend(settled.map(|shard| (shard.shard_id, shard)));
        sleep(POLL_INTERVAL).await;
    }
}

async fn list_accounts(admin: &AdminClient) -> anyhow::Result<Vec<u32>> {
    let mut request = admin_v1::ListAccountsRequest { page_size: PAGE_SIZE, ..Default::default() };
    let mut numbers = Vec::new();
    loop {
        let page = admin.list_accounts(request.clone()).await?;
        numbers.extend(page.accounts.iter().map(|account| account.number));
        if page.next_page_token.is_empty() {
            return Ok(numbers);
        }
        request.page_token = page.next_page_token;
    }
}

async fn list_shards(
    admin: &AdminClient,
    admins: &BTreeMap<u64, AdminClient>,
) -> anyhow::Result<Vec<FinalShard>> {
    let mut request = admin_v1::ListShardsRequest { page_size: PAGE_SIZE, ..Default::default() };
    let mut shards = Vec::new();
    let readers = admins.iter().map(|(node, admin)| (*node, DigestReader::new(admin))).collect();
    loop {
        let page = admin.list_shards(request.clone()).await?;
        for shard in page.shards {
            shards.push(final_shard(&shard, &readers).await);
        }
        if page.next_page_token.is_empty() {
            return Ok(shards);
        }
        request.page_token = page.next_page_token;
    }
}

async fn final_shard(
    shard: &admin_v1::Shard,
    readers: &BTreeMap<u64, DigestReader<'_>>,
) -> FinalShard {
    let digests = shard.replicas.iter().map(|replica| async {
        match readers.get(&replica.node_id) {
            Some(reader) => reader.read(shard.shard_id).await,
            None => DigestRead::Failed("the node is not known to the harness".to_owned()),
        }
    });
    with_digests(shard, futures::future::join_all(digests).await)
}

/// The shards of one account, with digests that the cluster collects. No node is asked directly.
///
/// # Errors
/// If a shard is not fully replicated, or a replica gives no digest.
pub(crate) async fn compared_shards(
    admin: &AdminClient,
    account: u32,
) -> anyhow::Result<Vec<FinalShard>> {
    let request =
        admin_v1::ListShardsRequest { account, page_size: PAGE_SIZE, ..Default::default() };
    let mut shards = Vec::new();
    for shard in admin.list_shards(request).await?.shards {
        let (shard_id, name) = (shard.shard_id, anchorhold_model::ShardId(shard.shard_id));
        anyhow::ensure!(
            shard.leader_node_id != 0 && !shard.degraded && shard.replicas.iter().all(|it| it.live),
            "shard {name} lacks a leader or a replica"
        );
        let compared =
            admin.compare_replicas(admin_v1::CompareReplicasRequest { shard_id }).await?;
        let mut digests = Vec::new();
        for replica in &shard.replicas {
            let found = compared.replicas.iter().find(|it| it.node_id == replica.node_id);
            let found = found.with_context(|| format!("a replica of shard {name} is moving"))?;
            anyhow::ensure!(found.error.is_empty(), "shard {name}: {}", found.error);
            digests.push(DigestRead::Made {
                applied_index: compared.applied_index,
                anchors: found.anchors,
                digest: found.digest.clone(),
            });
        }
        shards.push(with_digests(&shard, digests));
    }
    Ok(shards)
}

/// `digests` has one element for each replica, in their order.
fn with_digests(shard: &admin_v1::Shard, digests: Vec<DigestRead>) -> FinalShard {
    let range = shard.range.clone().unwrap_or_default();
    let replicas = shard.replicas.iter().zip(digests).map(|(replica, digest)| FinalReplica {
        node_id: replica.node_id,
        is_voter: replica.role() == v1::ReplicaRole::Voter,
        is_live: replica.live,
        leading_term: replica.leading_term,
        digest,
    });
    FinalShard {
        shard_id: shard.shard_id,
        start: to_hex(&range.start),
        end: to_hex(&range.end),
        leader: shard.leader_node_id,
        degraded: shard.degraded,
        replicas: replicas.collect(),
    }
}

/// Asks one node for its digests in one pass over the shards.
struct DigestReader<'a> {
    admin: &'a AdminClient,
    /// The error of a call without a response. Each further call would wait for its deadline too.
    unreachable: OnceLock<String>,
}

impl<'a> DigestReader<'a> {
    fn new(admin: &'a AdminClient) -> Self {
        Self { admin, unreachable: OnceLock::new() }
    }

    async fn read(&self, shard_id: u64) -> DigestRead {
        if let Some(error) = self.unreachable.get() {
            return DigestRead::Failed(format!(
                "not asked, because an earlier call failed: {error}"
            ));
        }
        match self.admin.get_replica_digest(admin_v1::GetReplicaDigestRequest { shard_id }).await {
            Ok(reply) => DigestRead::Made {
                applied_index: reply.applied_index,
                anchors: reply.anchors,
                digest: reply.digest,
            },
            Err(error) if error.reason() == Some(Reason::ReplicaDamaged) => {
                DigestRead::Damaged(error.to_string())
            }
            Err(error) if error.reason().is_none() => {
                DigestRead::Failed(self.unreachable.get_or_init(|| error.to_string()).clone())
            }
            Err(error) => DigestRead::Failed(error.to_string()),
        }
    }
}

impl DigestRead {
    /// The digest, if there is one.
    fn content(&self) -> Option<&str> {
        match self {
            Self::Made { digest, .. } => Some(digest),
            Self::Failed(_) | Self::Damaged(_) => None,
        }
    }
}

impl FinalShard {
    /// Whether there is nothing to wait for any more.
    fn is_settled(&self) -> bool {
        let is_whole = self.leader != 0 && !self.degraded;
        let first = self.replicas.first().map(|replica| &replica.digest);
        let is_made = matches!(first, Some(DigestRead::Made { .. }));
        let is_equal = self.replicas.iter().all(|one| one.is_live && Some(&one.digest) == first);
        is_whole && is_made && is_equal
    }

    /// A term in which more than one replica says that it leads. A term has one leader, so it does not
    /// matter that they were not asked at the same moment.
    pub(crate) fn contested_term(&self) -> Option<u64> {
        let mut terms = BTreeSet::new();
        let led = self.replicas.iter().map(|replica| replica.leading_term);
        led.filter(|term| *term != 0).find(|term| !terms.insert(*term))
    }

    /// Whether all that keeps it from being settled is a replica that came or went while it was read:
    /// many shards are hardly ever all at rest. `before` is the same shard when it was settled.
    fn only_moves_since(&self, before: &Self) -> bool {
        let expected = before.replicas.first().and_then(|replica| replica.digest.content());
        (&self.start, &self.end) == (&before.start, &before.end)
            && self.leader != 0
            && self.contested_term().is_none()
            && !self.degraded
            && self.replicas.iter().all(|replica| {
                let content = replica.digest.content();
                replica.is_live && (content.is_none() || content == expected)
            })
    }
}

impl FinalNode {
    fn of(node: &NodeAccess) -> Self {
        Self {
            node_id: node.node_id,
            name: node.name.clone(),
            region: node.region.clone(),
            zone: node.zone.clone(),
        }
    }
}

/// Whether a workload's account is listed in the end. That of the others changes while it is read.
pub(super) fn is_read_back(config: &WorkloadConfig) -> bool {
    !matches!(config, WorkloadConfig::Expiry(_) | WorkloadConfig::Watch(_))
}

/// Lists an account through the API and at every node. Client 0 of the record is the API, client
/// `i + 1` the node `i`; one operation a page.
async fn read_back(
    clients: &Clients,
    directory: &RunDirectory,
    header: &Header,
) -> anyhow::Result<()> {
    let config: WorkloadConfig = serde_json::from_str(&header.config)?;
    if !is_read_back(&config) {
        return Ok(());
    }
    let admin = clients.admin(CALL_DEADLINE)?;
    // A key of its own, which ends with the reading: the run's directory holds no secrets.
    let (key_id, api_key) = make_key(&admin, header.account).await?;
    let path = read_back_file(directory, &header.name);
    remove_earlier(&path)?;
    let recorder = Recorder::create(&path, header)?;
    let read = read_all(clients, &api_key, &recorder).await;
    recorder.finish()?;
    revoke_key(&admin, header.account, key_id).await?;
    read
}

/// Lists a workload's account with its own key, and records the anchors or why there are none.
/// `is_missing`: the catalog lacks the account. If its key is refused too, its anchors are lost.
pub(crate) async fn read_back_through_api(
    clients: &Clients,
    directory: &RunDirectory,
    workload: &RunningWorkload,
    is_missing: bool,
    deadline: Duration,
) -> anyhow::Result<()> {
    let clock = RunClock::start();
    let listed = match clients.client(workload.api_key(), deadline).await {
        Ok(client) => list(&client, v1::ReadOptions::default()).await.map(|(pages, _)| pages),
        Err(error) => Err(error),
    };
    let is_refused = listed.as_ref().is_err_and(|it| it.code() == tonic::Code::Unauthenticated);
    let listed = if is_missing && is_refused { Ok(vec![Vec::new()]) } else { listed };
    let history = directory.history().join(format!("{}.bin", workload.name()));
    let path = read_back_file(directory, workload.name());
    let recorder = Recorder::create(&path, HistoryReader::open(&history)?.header())?;
    record(&recorder, clock, 0, Served::default(), Level::Linearizable, listed)?;
    recorder.finish()
}

fn remove_earlier(path: &Path) -> anyhow::Result<()> {
    match std::fs::remove_file(path) {
        Err(error) if error.kind() != std::io::ErrorKind::NotFound => Err(error.into()),
        Ok(()) | Err(_) => Ok(()),
    }
}

async fn read_all(clients: &Clients, api_key: &str, recorder: &Recorder) -> anyhow::Result<()> {
    let clock = RunClock::start();
    let client = clients.client(api_key, CALL_DEADLINE).await?;
    let (pages, token) = list(&client, v1::ReadOptions::default()).await.context("listing")?;
    record(recorder, clock, 0, Served::default(), Level::Linearizable, Ok(pages))?;
    for (number, node) in (1..).zip(&clients.access.nodes) {
        let read = v1::ReadOptions { session_token: token.clone(), ..v1::ReadOptions::local() };
        let listed = match clients.client_of_node(node, api_key, CALL_DEADLINE).await {
            Ok(client) => list(&client, read).await.map(|(pages, _)| pages),
            Err(error) => Err(error),
        };
        // Other regions do not serve a pinned account.
        if listed.as_ref().is_err_and(|error| error.reason() == Some(Reason::WrongRegion)) {
            continue;
        }
        let served = Served { node: node.node_id, ..Served::default() };
        record(recorder, clock, number, served, Level::Session, listed)?;
    }
    Ok(())
}

/// All pages, and a token of all that they saw.
async fn list(
    client: &Client,
    read: v1::ReadOptions,
) -> Result<(Vec<Vec<Row>>, Bytes), ClientError> {
    let mut request =
        v1::ListAnchorsRequest { page_size: PAGE_SIZE, read: Some(read), ..Default::default() };
    let (mut pages, mut seen) = (Vec::new(), SessionToken::default());
    loop {
        let page = client.list_anchors(request.clone()).await?;
        // An anchor without id or etag is a row that fits nothing: it will be found.
        pages.push(rows_of_page(&page.anchors).unwrap_or_else(|| vec![Row::NOTHING]));
        if let Ok(token) = SessionToken::decode(&page.session_token) {
            seen.merge(&token);
        }
        if page.next_page_token.is_empty() {
            return Ok((pages, seen.encode().unwrap_or_default()));
        }
        request.page_token = page.next_page_token;
    }
}

fn record(
    recorder: &Recorder,
    clock: RunClock,
    client: u32,
    served: Served,
    level: Level,
    listed: Result<Vec<Vec<Row>>, ClientError>,
) -> anyhow::Result<()> {
    let end_ns = clock.now_ns();
    let outcomes = match listed {
        Ok(pages) => {
            let page = |rows| Outcome::Rows { rows, complete: true };
            pages.into_iter().map(page).collect()
        }
        Err(error) => vec![Outcome::Failed { reason: error.to_string() }],
    };
    for outcome in outcomes {
        let action = Action::List { level };
        let (start_ns, resolved) = (0, false);
        recorder.record(&Operation {
            client,
            start_ns,
            end_ns,
            resolved,
            served,
            action,
            outcome,
        })?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn shard(digests: &[Option<(u64, &str)>]) -> FinalShard {
        let replicas = (1..).zip(digests).map(|(node_id, digest)| FinalReplica {
            node_id,
            is_voter: true,
            is_live: true,
            leading_term: 0,
            digest: match digest {
                Some((applied_index, digest)) => DigestRead::Made {
                    applied_index: *applied_index,
                    anchors: 1,
                    digest: (*digest).to_owned(),
                },
                None => DigestRead::Failed("this node has no replica of the shard".to_owned()),
            },
        });
        FinalShard { leader: 1, replicas: replicas.collect(), ..FinalShard::default() }
    }

    #[tokio::test(start_paused = true)]
    async fn a_first_reading_that_used_the_time_up_is_not_the_last() {
        let moved = shard(&[Some((7, "aa")), None, Some((7, "aa"))]);
        let mut readings = [moved, shard(&[Some((8, "aa")); 3])].into_iter();
        let read = || {
            let found = readings.next().unwrap();
            async {
                sleep(3 * CALL_DEADLINE).await;
                Ok(vec![found])
            }
        };
        assert!(settled_shards(read).await.unwrap()[0].is_settled());
    }

    #[tokio::test(start_paused = true)]
    async fn a_silent_node_costs_one_deadline_for_all_its_shards() {
        let silent = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let access = ClusterAccess {
            nodes: Vec::new(),
            admin_endpoints: vec![silent.local_addr().unwrap().to_string()],
            admin_key: "key".to_owned(),
            is_direct: true,
        };
        let admin = access.plaintext().admin(CALL_DEADLINE).unwrap();
        let (reader, begun) = (DigestReader::new(&admin), Instant::now());
        for shard_id in 0..22 {
            assert!(matches!(reader.read(shard_id).await, DigestRead::Failed(_)));
        }
        assert!(begun.elapsed() < 2 * CALL_DEADLINE, "{:?} of simulated time", begun.elapsed());
    }

    #[test]
    fn a_shard_that_moves_while_it_is_read_is_judged_as_it_was_before() {
        let whole = shard(&[Some((7, "aa")); 3]);
        assert!(whole.is_settled());
        let moves = shard(&[Some((9, "aa")), None, Some((8, "aa"))]);
        assert!(!moves.is_settled() && moves.only_moves_since(&whole));

        let differs = shard(&[Some((9, "aa")), None, Some((9, "bb"))]);
        assert!(!differs.only_moves_since(&whole), "a broken replica is not hidden by a move");
        let degraded = FinalShard { degraded: true, ..moves.clone() };
        assert!(!degraded.only_moves_since(&whole), "nor is a voter that is missing");
        let mut silent = moves.clone();
        silent.replicas[1].is_live = false;
        assert!(!silent.only_moves_since(&whole), "nor a node that has just died");
        let cut = FinalShard { end: "80".to_owned(), ..moves };
        assert!(!cut.only_moves_since(&whole), "a split shard is another one");
        let lost = FinalShard { leader: 0, ..shard(&[None, None, None]) };
        assert!(!lost.only_moves_since(&whole));
    }
}
