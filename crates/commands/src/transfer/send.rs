//! The second pass: sends the rows in batches, several at once.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, UNIX_EPOCH};

use anchorhold_client::v1::batch_create_anchors_result::Result as Created;
use anchorhold_client::v1::batch_get_anchors_result::Result as Got;
use anchorhold_client::{Client, ClientError, Reason, v1};
use anchorhold_files::{counted, in_quotes};
use anchorhold_model::{AccountNumber, AnchorId, RequestId};
use anchorhold_proto::convert;
use anyhow::{Context as _, bail};
use futures::future::LocalBoxFuture;
use prost::Message as _;
use sha2::{Digest as _, Sha256};
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep};

use crate::context::exit::{Exit, Failure};
use crate::context::output;
use crate::context::progress::Progress;
use crate::transfer::batches::{self, Order};
use crate::transfer::checkpoint::{How, Ledger};
use crate::transfer::import::{BATCH_ROWS, Batch, account_of, request_id, uuid_text};
use crate::transfer::source::Source;
use crate::transfer::validate::Scan;

/// Sends the rows of one import.
#[derive(Clone)]
pub struct Sender {
    client: Client,
    account: AccountNumber,
    digest: [u8; 32],
    parallel: usize,
    retry_deadline: Duration,
    keeps_ids: bool,
    /// Whether every row has an alias, by which its anchor is found.
    is_by_alias: bool,
    order: Order,
    /// How many alias conflicts all clones of this sender have met.
    conflicts_seen: Arc<AtomicU64>,
}

/// What was sent.
#[derive(Clone, Copy, Debug, Default)]
pub struct Sent {
    /// Rows in all batches.
    pub(crate) rows: u64,
    /// Anchors that were there already.
    pub(crate) stored_before: u64,
    /// Anchors whose expiry has passed.
    pub expired: u64,
    /// Anchors with kept ids that have expired in the cluster a short while ago, and still have a row
    /// there.
    pub(crate) not_yet_gone: u64,
    /// Anchors with kept ids that were changed since they were stored, and have no feature map
    /// although the file names one.
    pub(crate) without_map: u64,
    /// Of those that were there already, the ones that were found by their alias.
    pub(crate) known_aliases: u64,
    /// Anchors with kept ids whose alias another anchor has.
    pub(crate) alias_conflicts: u64,
    /// Anchors with kept ids whose creator was erased.
    pub(crate) erased: u64,
}

/// Whether a row's expiry has passed. One that a wrong clock has put in the past fails the import.
fn has_expired(error: &anchorhold_client::ClientError) -> bool {
    error.reason() == Some(Reason::AlreadyExpired)
        && !error.metadata().contains_key(anchorhold_proto::failure::METADATA_SHARD_TIME)
}

impl Sent {
    fn add(&mut self, other: Self) {
        self.stored_before += other.stored_before;
        self.expired += other.expired;
        self.not_yet_gone += other.not_yet_gone;
        self.without_map += other.without_map;
        self.known_aliases += other.known_aliases;
        self.alias_conflicts += other.alias_conflicts;
        self.erased += other.erased;
    }

    /// Counts a row that failed with ALIAS_EXISTS.
    fn note_alias(&mut self, keeps_ids: bool) {
        if keeps_ids {
            self.alias_conflicts += 1;
        } else {
            self.known_aliases += 1;
            self.stored_before += 1;
        }
    }
}

/// What became of one batch.
struct Delivered {
    number: u64,
    digest: u64,
    rows: u64,
    sent: Sent,
    has_maps: bool,
}

/// How long a batch is sent again by default, whether it fails as a whole or in some items.
const RETRY_DEADLINE: Duration = Duration::from_secs(60);
/// The least time for a call just before that deadline. A resumed import relies on both together
/// being shorter than `checkpoint::ON_ITS_WAY_SECONDS_MAX`.
const LAST_CALL_TIME: Duration = Duration::from_secs(10);
/// How long one feature map may be sent: up to a megabyte each, many of them share the uplink.
const MAP_DEADLINE: Duration = Duration::from_secs(180);
/// Between two tries of a batch.
const PAUSE: Duration = Duration::from_millis(100);
/// How many alias conflicts of one import are named. The rest are only counted.
const CONFLICTS_NAMED_MAX: u64 = 100;

impl Sender {
    /// A sender for the import with this digest.
    ///
    /// # Errors
    /// If the client does not know its account.
    pub fn new(client: Client, digest: [u8; 32], parallel: usize) -> anyhow::Result<Self> {
        let account = account_of(&client)?;
        Ok(Self {
            client,
            account,
            digest,
            parallel: parallel.max(1),
            retry_deadline: RETRY_DEADLINE,
            keeps_ids: false,
            is_by_alias: false,
            order: Order::default(),
            conflicts_seen: Arc::default(),
        })
    }

    /// A sender that retries a batch for so long.
    pub fn with_deadline(self, deadline: Duration) -> Self {
        Self { client: self.client.with_deadline(deadline), retry_deadline: deadline, ..self }
    }

    /// A sender whose anchors keep their ids. Its digest must be another one each time: what was deleted
    /// since the last run is to come back.
    pub(crate) fn keeping_ids(self) -> Self {
        Self { keeps_ids: true, ..self }
    }

    /// A sender for rows that all have an alias. Its digest must be another one each time, too.
    pub(crate) fn by_alias(self) -> Self {
        Self { is_by_alias: true, ..self }
    }

    /// Leaves out the rows with these aliases. Only for a sender [`Self::by_alias`].
    pub(crate) fn without(self, aliases: BTreeSet<String>) -> Self {
        Self { order: Order { left_out: Arc::new(aliases), ..self.order }, ..self }
    }

    /// With `is_sorted`, a sender whose rows go in the order of their keys.
    pub(crate) fn sorting(self, is_sorted: bool) -> Self {
        if !is_sorted {
            return self;
        }
        // Its batches hold other rows, so they need other request ids.
        let digest =
            Sha256::new().chain_update(self.digest).chain_update("sorted").finalize().into();
        Self { digest, order: Order { is_sorted, ..self.order }, ..self }
    }

    /// Sends every batch that is not done of a source that was found good.
    ///
    /// # Errors
    /// If the source cannot be read or has changed, or a batch is refused or cannot be delivered in time.
    pub fn send<'a>(
        &'a self,
        source: Arc<Source>,
        scanned: &'a Scan,
        ledger: Option<&'a mut Ledger>,
    ) -> LocalBoxFuture<'a, anyhow::Result<Sent>> {
        // Boxed, or the demo would compile it without optimization.
        Box::pin(async move {
            if let Some(ledger) = ledger.as_deref().filter(|it| it.has_other_rules()) {
                self.check_same_rows(&source, scanned, ledger).await?;
            }
            self.send_batches(source, scanned, ledger).await
        })
    }

    async fn send_batches(
        &self,
        source: Arc<Source>,
        scanned: &Scan,
        mut ledger: Option<&mut Ledger>,
    ) -> anyhow::Result<Sent> {
        let (mut batches, reader) = batches::read(&source, scanned, self.order.clone());
        // A pass that sorts shows its own progress, and is over with the first batch.
        let (mut progress, start) = (None, || Progress::new("anchors", scanned.rows));
        let mut sent = Sent::default();
        let mut open: JoinSet<anyhow::Result<Delivered>> = JoinSet::new();
        let is_new = ledger.as_ref().is_some_and(|ledger| ledger.is_new());
        let (mut is_read, mut is_patient) = (false, false);
        while !is_read || !open.is_empty() {
            tokio::select! {
                batch = batches.recv(), if !is_read && open.len() < self.parallel => {
                    let Some(batch) = batch else {
                        is_read = true;
                        continue;
                    };
                    let rows = batch.anchors.len() as u64;
                    sent.rows += rows;
                    let progress = progress.get_or_insert_with(start);
                    let digest = batch.digest();
                    let is_done =
                        ledger.as_ref().is_some_and(|it| it.is_done(batch.number, digest));
                    if is_done {
                        sent.stored_before += rows;
                        let is_mapped = ledger.as_ref().is_some_and(|it| it.is_mapped(batch.number));
                        if is_mapped || mapped(&source, &batch).is_empty() {
                            progress.add(rows);
                            continue;
                        }
                    }
                    let how = match &mut ledger {
                        _ if is_done => None,
                        Some(ledger) => Some(ledger.note_sent(batch.number)?),
                        None => Some(How::Whole),
                    };
                    let new = ledger.as_deref_mut().filter(|_| is_new && batch.number == 0);
                    let begun = self.begin(&source, &batch, new).await?;
                    if let Some(How::ByRow { wait }) = how && !wait.is_zero() && !is_patient {
                        is_patient = true;
                        let seconds = wait.as_secs();
                        output::tell(&format!("up to {seconds} s until the last run's requests are surely over"));
                    }
                    let (this, source) = (self.clone(), Arc::clone(&source));
                    open.spawn(async move {
                        let mut sent = match begun {
                            Some(sent) => sent,
                            None => this.deliver_as(how, &batch).await?,
                        };
                        let has_maps = this.deliver_maps(&source, &batch, &mut sent).await?;
                        Ok(Delivered { number: batch.number, digest, rows, sent, has_maps })
                    });
                }
                Some(delivered) = open.join_next() => {
                    let Delivered { number, digest, rows, sent: part, has_maps } = delivered??;
                    sent.add(part);
                    if let Some(ledger) = &mut ledger {
                        ledger.note_done(number, digest)?;
                        if has_maps {
                            ledger.note_mapped(number)?;
                        }
                    }
                    progress.get_or_insert_with(start).add(rows);
                }
            }
        }
        reader.await??;
        Ok(sent)
    }

    /// Checks that an earlier release has put the same rows into its batches. If it took other rows
    /// for good, all later rows have other request ids, and would be stored twice.
    ///
    /// # Errors
    /// If the last batch that it stored holds other rows, or that cannot be told.
    async fn check_same_rows(
        &self,
        source: &Arc<Source>,
        scanned: &Scan,
        ledger: &Ledger,
    ) -> anyhow::Result<()> {
        if scanned.survey.has_changed_rules && !ledger.is_new() {
            return Err(begun_earlier(source, ledger.path()).into());
        }
        let Some(last) = ledger.last_done() else { return Ok(()) };
        let (mut batches, reader) = batches::read(source, scanned, self.order.clone());
        while let Some(batch) = batches.recv().await {
            if batch.number < last {
                continue;
            }
            let ids = self.ids(&batch, |item| (self.batch_id(&batch), item))?;
            if ledger.is_done(last, batch.digest()) || ids.len() == self.found(ids).await?.len() {
                return Ok(());
            }
            break;
        }
        drop(batches);
        reader.await??;
        Err(begun_earlier(source, ledger.path()).into())
    }

    /// Sends the first batch of a new import before the others. Nodes answer a repeated request with what
    /// it did, even if all that was deleted since: that must not pass for stored.
    async fn begin(
        &self,
        source: &Source,
        first: &Batch,
        ledger: Option<&mut Ledger>,
    ) -> anyhow::Result<Option<Sent>> {
        let Some(ledger) = ledger else { return Ok(None) };
        let sent = self.deliver(first).await?;
        let ids = self.ids(first, |item| (self.batch_id(first), item))?;
        if sent.expired + sent.known_aliases == ids.len() as u64
            || !self.found(ids).await?.is_empty()
        {
            return Ok(Some(sent));
        }
        ledger.forget()?;
        let problem = format!("the anchors of {} were imported and deleted lately", source.name);
        let next = "nodes take this for the same import: run it again in 15 minutes";
        Err(Failure::new(Exit::Conflict, problem, next).into())
    }

    async fn deliver_as(&self, how: Option<How>, batch: &Batch) -> anyhow::Result<Sent> {
        match how {
            None => Ok(Sent::default()),
            Some(How::Whole) => self.deliver(batch).await,
            Some(How::ByRow { wait }) => {
                sleep(wait).await;
                self.deliver_missing(batch).await
            }
        }
    }

    /// Sends a batch under its own request id until every item is stored, or cannot be because it keeps
    /// its id.
    async fn deliver(&self, batch: &Batch) -> anyhow::Result<Sent> {
        let request = v1::BatchCreateAnchorsRequest {
            anchors: batch.anchors.clone(),
            request_id: uuid_text(self.batch_id(batch)),
            ids_only: true,
            keep_ids: self.keeps_ids,
        };
        let deadline = Instant::now() + self.retry_deadline;
        loop {
            let left = deadline.saturating_duration_since(Instant::now()).max(LAST_CALL_TIME);
            let reply = self.client.with_deadline(left).batch_create_anchors(request.clone()).await;
            let reply = reply.with_context(|| lines(batch))?;
            let is_whole = reply.results.len() == batch.anchors.len();
            anyhow::ensure!(is_whole, "{}: the node answered for other anchors", lines(batch));
            let (mut failed, mut sent, mut stored) = (None, Sent::default(), Vec::new());
            let mut alias_taken = Vec::new();
            let rows = reply.results.iter().zip(&batch.lines).zip(&batch.anchors);
            for ((result, line), anchor) in rows {
                let Some(Created::Error(error)) = &result.result else { continue };
                let error = ClientError::from(error);
                // Its request id lets it have one effect, however often it is sent.
                let is_passing = error.reason().is_some_and(Reason::is_transient);
                // The id is made from file and line, or kept: whatever has it, is this row.
                if error.reason() == Some(Reason::AnchorExists) {
                    stored.push(anchor);
                    continue;
                }
                if error.reason() == Some(Reason::AliasExists) {
                    sent.note_alias(self.keeps_ids);
                    alias_taken.push(anchor);
                    continue;
                }
                if has_expired(&error) {
                    sent.expired += 1;
                    continue;
                }
                if error.reason() == Some(Reason::AnchorErased) {
                    sent.erased += 1;
                    continue;
                }
                // An earlier try has stored it. What was deleted since stays deleted.
                if error.reason() == Some(Reason::AnchorDeleted) {
                    continue;
                }
                if !is_passing || deadline <= Instant::now() {
                    return Err(error).with_context(|| format!("line {line}"));
                }
                failed = Some(error);
            }
            if self.keeps_ids && failed.is_none() {
                self.tell_alias_conflicts(&alias_taken);
            }
            match failed {
                None if self.keeps_ids && !stored.is_empty() => {
                    let ids = stored.iter().map(|anchor| anchor.id.clone()).collect();
                    let found = self.found(ids).await?;
                    let now = UNIX_EPOCH.elapsed().map_or(0, |since| since.as_secs());
                    let now = i64::try_from(now).unwrap_or(i64::MAX);
                    for anchor in stored {
                        let has_expired = anchor.expire_time.is_some_and(|at| at.seconds <= now);
                        *match (found.contains_key(&anchor.id), has_expired) {
                            (true, _) => &mut sent.stored_before,
                            (false, true) => &mut sent.expired,
                            (false, false) => &mut sent.not_yet_gone,
                        } += 1;
                    }
                    return Ok(sent);
                }
                None => return Ok(sent),
                // The items that are stored get their first answer again.
                Some(error) => sleep(error.retry_after().unwrap_or(PAUSE)).await,
            }
        }
    }

    fn tell_alias_conflicts(&self, anchors: &[&v1::Anchor]) {
        for v1::Anchor { id, alias, .. } in anchors {
            if self.conflicts_seen.fetch_add(1, Ordering::Relaxed) < CONFLICTS_NAMED_MAX {
                output::tell(&format!("{id}: another anchor has its alias {}", in_quotes(alias)));
            }
        }
    }

    /// Stores those rows of a batch that are not there yet. An earlier run may have stored any of
    /// them, as part of the batch or one by one.
    async fn deliver_missing(&self, batch: &Batch) -> anyhow::Result<Sent> {
        let by_batch = self.ids(batch, |item| (self.batch_id(batch), item))?;
        let by_row = self.ids(batch, |item| (self.row_id(batch, item), 0))?;
        let mut missing: Vec<bool> = vec![true; batch.anchors.len()];
        for ids in [by_batch, by_row] {
            let found = self.found(ids.clone()).await?;
            for (id, is_missing) in ids.iter().zip(&mut missing) {
                *is_missing &= !found.contains_key(id);
            }
        }
        let mut sent = Sent::default();
        for (((anchor, line), item), is_missing) in batch.rows().zip(missing) {
            if !is_missing {
                sent.stored_before += 1;
                continue;
            }
            let request_id = uuid_text(self.row_id(batch, item));
            let request = v1::CreateAnchorRequest { anchor: Some(anchor.clone()), request_id };
            match self.client.create_anchor(request).await {
                Err(error) if has_expired(&error) => sent.expired += 1,
                Err(error) if error.reason() == Some(Reason::AnchorDeleted) => {}
                Err(error) if error.reason() == Some(Reason::AliasExists) => sent.note_alias(false),
                created => drop(created.with_context(|| format!("line {line}"))?),
            }
        }
        Ok(sent)
    }

    /// Gives the stored anchors of a batch their feature maps, unless they have one by now. Returns
    /// whether there was any to give.
    async fn deliver_maps(
        &self,
        source: &Source,
        batch: &Batch,
        sent: &mut Sent,
    ) -> anyhow::Result<bool> {
        let wanted = mapped(source, batch);
        let Some(maps) = source.maps.as_ref().filter(|_| !wanted.is_empty()) else {
            return Ok(false);
        };
        let by_batch = self.ids(batch, |item| (self.batch_id(batch), item))?;
        let by_row = self.ids(batch, |item| (self.row_id(batch, item), 0))?;
        let client = self.client.with_deadline(MAP_DEADLINE);
        // Ids that are kept, and aliases, are the same either way.
        let is_named = self.keeps_ids || self.is_by_alias;
        let ways = if is_named { 1 } else { 2 };
        for ids in [by_batch, by_row].into_iter().take(ways) {
            let ids: BTreeMap<String, u32> =
                ids.into_iter().zip(0..).filter(|(_, item)| wanted.contains_key(item)).collect();
            for (id, found) in self.found(ids.keys().cloned().collect()).await? {
                let Some((item, (line, map))) =
                    ids.get(&id).and_then(|at| wanted.get_key_value(at))
                else {
                    continue;
                };
                // What is restored leaves alone what was there, a map that was taken away included.
                let is_changed = is_named && found.update_time != found.create_time;
                if found.feature_map.is_some() || is_changed {
                    sent.without_map += u64::from(found.feature_map.is_none());
                    continue;
                }
                let at = || format!("line {line}");
                let request = v1::SetFeatureMapRequest {
                    id: found.id,
                    feature_map: Some(maps.read(map).with_context(at)?),
                    etag: String::new(),
                    request_id: uuid_text(request_id(&self.digest, "map", batch.row(*item))),
                    landmarks: map.landmarks,
                    view_arc_deg: map.view_arc_deg,
                };
                client.set_feature_map(request).await.with_context(at)?;
            }
        }
        Ok(true)
    }

    /// The ids that the rows of a batch have if they were stored under these requests.
    fn ids(
        &self,
        batch: &Batch,
        request: impl Fn(u32) -> (RequestId, u32),
    ) -> anyhow::Result<Vec<String>> {
        let id = |((anchor, _), item): ((&v1::Anchor, u64), u32)| {
            if self.keeps_ids {
                return Ok(anchor.id.clone());
            }
            if self.is_by_alias {
                return Ok(convert::alias_ref(&anchor.alias));
            }
            let pose = convert::pose_from_wire(anchor.pose)?;
            let (request_id, item) = request(item);
            Ok(AnchorId::derive(self.account, &pose, request_id, item, 0).to_string())
        };
        batch.rows().map(id).collect()
    }

    /// Those of these anchors that are stored.
    async fn found(&self, ids: Vec<String>) -> anyhow::Result<BTreeMap<String, v1::Anchor>> {
        let request = v1::BatchGetAnchorsRequest { ids, read: None };
        let mut found = BTreeMap::new();
        for result in self.client.batch_get_anchors(request).await?.results {
            match result.result {
                Some(Got::Anchor(anchor)) => {
                    found.insert(result.id, anchor);
                }
                Some(Got::Error(error)) if is_missing(&error) => {}
                Some(Got::Error(error)) => return Err(ClientError::from(&error).into()),
                None => bail!("the node did not answer for {}", result.id),
            }
        }
        Ok(found)
    }

    fn batch_id(&self, batch: &Batch) -> RequestId {
        request_id(&self.digest, "batch", batch.number)
    }

    fn row_id(&self, batch: &Batch, item: u32) -> RequestId {
        request_id(&self.digest, "row", batch.row(item))
    }
}

impl Batch {
    /// Its anchors, each with its line, for messages, and its number in the batch. Many may stand on one
    /// line: a file of GeoJSON often has no other.
    fn rows(&self) -> impl Iterator<Item = ((&v1::Anchor, u64), u32)> {
        self.anchors.iter().zip(self.lines.iter().copied()).zip(0..)
    }

    /// The number of one of its rows in the whole file.
    fn row(&self, item: u32) -> u64 {
        self.number * BATCH_ROWS as u64 + u64::from(item)
    }

    /// Tells what it holds.
    fn digest(&self) -> u64 {
        let mut hasher = Sha256::new();
        for anchor in &self.anchors {
            hasher.update(anchor.encode_length_delimited_to_vec());
        }
        let hash: [u8; 32] = hasher.finalize().into();
        hash.iter().take(8).fold(0, |number, byte| number << 8 | u64::from(*byte))
    }
}

/// Refuses to continue the import that an earlier release has noted in this progress file.
pub(super) fn begun_earlier(source: &Source, progress: &Path) -> Failure {
    let problem = format!(
        "an earlier release began to import {} and read its rows differently; continuing could \
         store anchors twice",
        source.name
    );
    let next = format!(
        "finish the import with that release, or delete its anchors and its progress file {}",
        progress.display()
    );
    Failure::new(Exit::Conflict, problem, next)
}

/// The feature maps that rows of a batch are to have, with their lines, by number in the batch.
fn mapped<'a>(
    source: &Source,
    batch: &'a Batch,
) -> BTreeMap<u32, (u64, &'a v1::FeatureMapSummary)> {
    let rows = batch.rows().filter(|_| source.maps.is_some());
    rows.filter_map(|((anchor, line), item)| Some((item, (line, anchor.feature_map.as_ref()?))))
        .collect()
}

fn is_missing(error: &v1::ItemError) -> bool {
    ClientError::from(error).reason() == Some(Reason::AnchorNotFound)
}

/// For messages.
fn lines(batch: &Batch) -> String {
    let [first, last] = [batch.lines.iter().min(), batch.lines.iter().max()];
    let [first, last] = [first, last].map(|line| line.copied().unwrap_or_default());
    format!("{} on lines {first} to {last}", counted(batch.lines.len() as u64, "row"))
}

#[cfg(test)]
mod tests {
    use anchorhold_client::ClientConfig;
    use tonic::transport::Server;
    use tonic::transport::server::TcpIncoming;

    use super::*;
    use crate::transfer::import::for_batches;

    /// Answers like a node that needs 5 s for a batch of one anchor, but at once.
    async fn starved_node(
        headers: axum::http::HeaderMap,
        _: axum::body::Bytes,
    ) -> impl axum::response::IntoResponse {
        let timeout_us = headers["grpc-timeout"].to_str().unwrap().strip_suffix('u').unwrap();
        let result = if timeout_us.parse::<u64>().unwrap() < 5_000_000 {
            let reason = "COMMIT_UNKNOWN".to_owned();
            Created::Error(v1::ItemError { reason, ..Default::default() })
        } else {
            Created::Anchor(Default::default())
        };
        let results = vec![v1::BatchCreateAnchorsResult { result: Some(result) }];
        let message = v1::BatchCreateAnchorsResponse { results, ..Default::default() };
        let mut body = vec![0, 0, 0, 0, u8::try_from(message.encoded_len()).unwrap()];
        message.encode(&mut body).unwrap();
        ([("content-type", "application/grpc"), ("grpc-status", "0")], body)
    }

    #[tokio::test]
    async fn a_batch_gets_the_time_that_a_starved_node_needs() {
        let incoming = TcpIncoming::bind("127.0.0.1:0".parse().unwrap()).unwrap();
        let endpoints = vec![incoming.local_addr().unwrap().to_string()];
        let node = axum::Router::new().fallback(starved_node);
        tokio::spawn(Server::builder().add_routes(node.into()).serve_with_incoming(incoming));
        let api_key = "key".to_owned();
        let usual = ClientConfig { endpoints, api_key, direct: false, ..ClientConfig::default() };
        let deliver = async |config: ClientConfig, retry_deadline: Duration| {
            let sender = Sender {
                client: Client::connect(config).await.unwrap(),
                account: AccountNumber(1),
                digest: [0; 32],
                parallel: 1,
                retry_deadline,
                keeps_ids: false,
                is_by_alias: false,
                order: Order::default(),
                conflicts_seen: Arc::default(),
            };
            let batch = Batch { number: 0, anchors: vec![v1::Anchor::default()], lines: vec![1] };
            sender.deliver(&batch).await
        };
        deliver(for_batches(usual.clone()), RETRY_DEADLINE).await.unwrap();
        let error = deliver(usual, Duration::ZERO).await.unwrap_err();
        assert!(format!("{error:#}").contains("COMMIT_UNKNOWN"), "{error:#}");
    }
}
