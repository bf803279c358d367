//! One group's view of the shared log, as openraft wants it.

pub(crate) mod fence;
pub(crate) mod mirror;
pub(crate) mod stall_detector;
pub(crate) mod submitter;
pub(crate) mod write;

use std::fmt::Debug;
use std::io;
use std::ops::{Bound, RangeBounds};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use anchorhold_storage::{
    Completion, GroupId, HardState, Limit, LogEntry, LogError, LogPosition, LogStore, LogWrite,
    ReadError,
};
use bytes::Bytes;
use futures::{Stream, stream};
use openraft::storage::{IOFlushed, LogState, RaftLogStorage};
use openraft::{OptionalSend, RaftLogReader};
use tokio::sync::{oneshot, watch};

use crate::error::cancelled_by_stop;
use crate::format::types::{Entry, EntryPayload, LogId, Payload, TypeConfig, Vote, log_id};
use crate::format::wire;
use crate::log::mirror::RaftMirror;
use crate::log::submitter::Submitter;
use crate::seams::Exit;

/// Bytes that one read for replication returns, at most (but at least one entry).
const READ_BYTES_MAX: Limit = Limit::new(4 << 20, 64);

/// Bytes of one range to apply that are read ahead, at most. openraft holds up to 1,024 ranges.
const READ_AHEAD_BYTES_MAX: Limit = Limit::new(64 << 10, 32);

/// Time between two attempts to write to a full disk.
const SPACE_PAUSE: Duration = Duration::from_millis(200);

/// How long Raft waits for a disk that has room before it counts as stalled.
const STALLED_AFTER: Duration = Duration::from_secs(1);

/// One group in the shared log.
#[derive(Clone)]
pub(crate) struct GroupLogStorage {
    log: Arc<dyn LogStore>,
    submitter: Arc<Submitter>,
    group: GroupId,
    /// One past the last index that this node's disk holds. Apply waits for it.
    durable_end: Arc<watch::Sender<u64>>,
    mirror: Arc<RaftMirror>,
    failing: Arc<Failing>,
    /// Whether a change waits for room on the disk.
    lacks_room: Arc<AtomicBool>,
    /// Whether Raft waits for room, or has waited for the log for long.
    is_stalled: Arc<watch::Sender<bool>>,
    /// Whether the replica is to stop.
    stopping: watch::Receiver<bool>,
    #[cfg(debug_assertions)]
    hooks: crate::hooks::Hooks,
}

/// What becomes of a node whose log fails. A log that has failed once is never written again: the
/// process ends, and recovery decides what is on the disk.
struct Failing {
    exit: Arc<dyn Exit>,
    failed: AtomicBool,
}

impl Failing {
    fn fail(&self, error: &LogError) -> io::Error {
        match error {
            LogError::Poisoned { .. } | LogError::Refused { .. } => {
                self.failed.store(true, Ordering::Release);
                self.exit.exit(&format!("the shared log cannot be written: {error}"));
            }
            // Never given here: the caller waits for room.
            LogError::NoSpace => {}
        }
        io::Error::other(error.clone())
    }

    fn check(&self) -> io::Result<()> {
        if self.failed.load(Ordering::Acquire) {
            return Err(io::Error::other("the log has failed and does not hold what is committed"));
        }
        Ok(())
    }
}

impl GroupLogStorage {
    pub(crate) fn new(
        submitter: Arc<Submitter>,
        group: GroupId,
        exit: Arc<dyn Exit>,
        stopping: watch::Receiver<bool>,
    ) -> Self {
        let log = submitter.log();
        let last = log.group(group).and_then(|state| state.last);
        let durable_end = Arc::new(watch::Sender::new(last.map_or(0, |last| last.index + 1)));
        let failing = Arc::new(Failing { exit, failed: AtomicBool::new(false) });
        let mirror = Arc::new(RaftMirror::default());
        let vote = log.group(group).and_then(|state| state.hard_state);
        mirror.note_term(vote.map_or(0, |vote| vote.term));
        Self {
            log,
            submitter,
            group,
            durable_end,
            mirror,
            failing,
            lacks_room: Arc::default(),
            is_stalled: Arc::default(),
            stopping,
            #[cfg(debug_assertions)]
            hooks: crate::hooks::Hooks::default(),
        }
    }

    /// Lets it have the node's mutants.
    #[cfg(debug_assertions)]
    pub(crate) fn with_hooks(self, hooks: crate::hooks::Hooks) -> Self {
        Self { hooks, ..self }
    }

    pub(crate) fn mirror(&self) -> Arc<RaftMirror> {
        self.mirror.clone()
    }

    /// Follows the durable end of this group's log.
    pub(crate) fn durable(&self) -> watch::Receiver<u64> {
        self.durable_end.subscribe()
    }

    /// Follows whether Raft is stalled, because the disk is full or does not answer: it takes in nothing as
    /// long as that lasts.
    pub(crate) fn stalled(&self) -> watch::Receiver<bool> {
        self.is_stalled.subscribe()
    }

    /// Does what Raft waits for, and lets its replica know if that takes long.
    async fn for_raft<T>(&self, work: impl Future<Output = T>) -> T {
        let mut work = std::pin::pin!(work);
        let done = match tokio::time::timeout(STALLED_AFTER, &mut work).await {
            Ok(done) => done,
            Err(_) => {
                self.is_stalled.send_replace(true);
                work.await
            }
        };
        self.is_stalled.send_if_modified(std::mem::take);
        done
    }

    /// Has Raft wait for a change.
    async fn write(&self, write: LogWrite) -> Result<(), io::Error> {
        self.for_raft(self.store(write)).await
    }

    /// Submits a change and waits until it is durable; on a full disk, for room.
    async fn store(&self, write: LogWrite) -> Result<(), io::Error> {
        let written = loop {
            let (done, waiting) = oneshot::channel();
            let done: Completion = Box::new(move |result| drop(done.send(result)));
            self.submitter.submit(write.clone(), done).await;
            match waiting.await {
                Ok(Err(LogError::NoSpace)) => self.wait_for_space().await?,
                Ok(result) => break result,
                Err(_) => return Err(io::Error::other("the log's writer has stopped")),
            }
        };
        self.lacks_room.store(false, Ordering::Relaxed);
        written.map_err(|error| self.failing.fail(&error))
    }

    /// Raft cannot go on without what it wants to write, and must not be told that the disk has
    /// failed when it is only full: the replica stands still, and its leadership passes to others. An
    /// error if it is to stop: it may be what takes the room.
    async fn wait_for_space(&self) -> io::Result<()> {
        // Once for each wait: what is said may go to the very disk that is full.
        if !self.lacks_room.swap(true, Ordering::Relaxed) {
            let shard = self.group.shard;
            tracing::warn!(shard, "the disk is full: this replica is paused until space is freed");
        }
        self.is_stalled.send_replace(true);
        let mut stopping = self.stopping.clone();
        let stops = async { stopping.wait_for(|stops| *stops).await.is_ok() };
        tokio::select! {
            () = tokio::time::sleep(SPACE_PAUSE) => Ok(()),
            true = stops => Err(cancelled_by_stop()),
        }
    }

    /// Adds entries, on a full disk once there is room. They are durable when the callback says so.
    async fn add(
        &self,
        entries: Vec<LogEntry>,
        last: LogPosition,
        mut callback: IOFlushed<TypeConfig>,
    ) -> io::Result<()> {
        loop {
            let (refused, no_space) = oneshot::channel();
            let (durable_end, failing) = (self.durable_end.clone(), self.failing.clone());
            let done: Completion = Box::new(move |result| match result {
                Ok(()) => {
                    durable_end.send_replace(last.index + 1);
                    callback.io_completed(Ok(()));
                }
                Err(LogError::NoSpace) => drop(refused.send(callback)),
                Err(error) => callback.io_completed(Err(failing.fail(&error))),
            });
            let write = LogWrite::Append { group: self.group, entries: entries.clone() };
            self.submitter.submit(write, done).await;
            if self.holds(last) {
                break;
            }
            // Refused, and by what the completion says.
            match no_space.await {
                Ok(again) => callback = again,
                Err(_) => break,
            }
            self.wait_for_space().await?;
        }
        self.lacks_room.store(false, Ordering::Relaxed);
        Ok(())
    }

    /// Whether the log took an append. It shows in the log from the moment it is accepted.
    fn holds(&self, last: LogPosition) -> bool {
        self.log.group(self.group).and_then(|state| state.last) == Some(last)
    }

    /// The entries of a range, as far as there are any.
    pub(crate) fn entries(&self, start: u64, end: u64) -> Result<Vec<Entry>, io::Error> {
        self.read_all(start, end)
    }

    fn read_all(&self, mut start: u64, end: u64) -> Result<Vec<Entry>, io::Error> {
        let mut entries = Vec::new();
        while start < end {
            let read = self.read_some(start, end, READ_BYTES_MAX.get())?;
            let Some(last) = read.last() else { break };
            start = last.log_id.index + 1;
            entries.extend(read);
        }
        Ok(entries)
    }

    /// The entries of a range, with at most [`READ_AHEAD_BYTES_MAX`] of commands.
    async fn read_to_apply(&self, mut start: u64, end: u64) -> io::Result<Vec<Entry>> {
        let (mut entries, mut room) = (Vec::new(), READ_AHEAD_BYTES_MAX.get());
        while start < end {
            // The first read ends with the room, so what is kept pins no larger buffer.
            let bytes_max = if entries.is_empty() { room } else { READ_BYTES_MAX.get() };
            let mut read = self.read_some(start, end, bytes_max)?;
            let Some(last) = read.last() else { break };
            start = last.log_id.index + 1;
            for entry in &mut read {
                #[cfg(debug_assertions)]
                if room == 0 && self.hooks.has(crate::hooks::Mutant::MembershipPlaceholder) {
                    entry.payload = EntryPayload::Normal(Payload(Bytes::new()));
                }
                fit_payload(entry, &mut room);
            }
            entries.extend(read);
            if start < end {
                room = 0;
                tokio::task::yield_now().await;
            }
        }
        Ok(entries)
    }

    /// What there is of a range, up to `bytes_max`. Indexes that are purged, or that a log
    /// which begins later never had, are left out, as openraft expects.
    fn read_some(&self, mut start: u64, end: u64, bytes_max: usize) -> io::Result<Vec<Entry>> {
        while start < end {
            match self.log.read(self.group, start..end, bytes_max) {
                Ok(read) => return read.into_iter().map(into_entry).collect(),
                Err(ReadError::Purged { purged, .. }) => start = purged.index + 1,
                Err(ReadError::Unknown { .. }) => start += 1,
                Err(error) => return Err(io::Error::other(error)),
            }
        }
        Ok(Vec::new())
    }
}

/// Indexes that a range names; without an end, those before `log_end`.
fn bounds(range: &impl RangeBounds<u64>, log_end: u64) -> (u64, u64) {
    let start = match range.start_bound() {
        Bound::Included(start) => *start,
        Bound::Excluded(start) => start + 1,
        Bound::Unbounded => 0,
    };
    let end = match range.end_bound() {
        Bound::Included(end) => end + 1,
        Bound::Excluded(end) => *end,
        Bound::Unbounded => log_end,
    };
    (start, end)
}

fn into_entry(entry: LogEntry) -> Result<Entry, io::Error> {
    wire::entry_from_content(entry.position, entry.content).map_err(io::Error::other)
}

/// Drops an entry's commands unless they fit into `room`, which shrinks by what is kept. The log id
/// and a membership always stay: openraft builds the proposer's response from them.
fn fit_payload(entry: &mut Entry, room: &mut usize) {
    let EntryPayload::Normal(Payload(bytes)) = &mut entry.payload else { return };
    match room.checked_sub(bytes.len()) {
        Some(left) => *room = left,
        None => (*bytes, *room) = (Bytes::new(), 0),
    }
}

/// Reads an entry again whose commands were dropped: a real payload has at least its kind byte. Any
/// other entry is returned as it is.
pub(crate) fn resolve(log: &dyn LogStore, group: GroupId, entry: Entry) -> io::Result<Entry> {
    if !matches!(&entry.payload, EntryPayload::Normal(Payload(bytes)) if bytes.is_empty()) {
        return Ok(entry);
    }
    let index = entry.log_id.index;
    let read = log.read(group, index..index + 1, 0).map_err(io::Error::other)?.pop();
    into_entry(read.ok_or_else(|| io::Error::other(format!("the log lacks entry {index}")))?)
}

impl RaftLogReader<TypeConfig> for GroupLogStorage {
    async fn try_get_log_entries<RB: RangeBounds<u64> + Clone + Debug + OptionalSend>(
        &mut self,
        range: RB,
    ) -> Result<Vec<Entry>, io::Error> {
        let last = self.log.group(self.group).and_then(|state| state.last);
        let log_end = last.map_or(0, |last| last.index + 1);
        let (start, end) = bounds(&range, log_end);
        self.read_all(start, end.min(log_end))
    }

    /// What is to be applied. openraft collects all of it in memory, and it may be a shard's whole log,
    /// so commands beyond [`READ_AHEAD_BYTES_MAX`] are left for [`resolve`] to read.
    ///
    /// What a failed log did not take is an error here: openraft would take a range that ends early
    /// for applied as a whole. (Other gaps are the state machine's to find.)
    async fn entries_stream<RB>(
        &mut self,
        range: RB,
    ) -> impl Stream<Item = io::Result<Entry>> + OptionalSend
    where
        RB: RangeBounds<u64> + Clone + Debug + OptionalSend,
    {
        let last = self.log.group(self.group).and_then(|state| state.last);
        let log_end = last.map_or(0, |last| last.index + 1);
        let (start, end) = bounds(&range, log_end);
        let failure = if log_end < end { self.failing.check().err() } else { None };
        let (read, failure) = match self.read_to_apply(start, end.min(log_end)).await {
            Ok(read) => (read, failure),
            Err(error) => (Vec::new(), Some(error)),
        };
        stream::iter(read.into_iter().map(Ok).chain(failure.map(Err)))
    }

    async fn read_vote(&mut self) -> Result<Option<Vote>, io::Error> {
        let hard_state = self.log.group(self.group).and_then(|state| state.hard_state);
        Ok(hard_state.map(|state| {
            let voted_for = state.voted_for.unwrap_or_default();
            if state.committed {
                Vote::new_committed(state.term, voted_for)
            } else {
                Vote::new(state.term, voted_for)
            }
        }))
    }

    async fn limited_get_log_entries(
        &mut self,
        start: u64,
        end: u64,
    ) -> Result<Vec<Entry>, io::Error> {
        self.read_some(start, end, READ_BYTES_MAX.get())
    }
}

impl RaftLogStorage<TypeConfig> for GroupLogStorage {
    type LogReader = Self;

    async fn get_log_state(&mut self) -> Result<LogState<TypeConfig>, io::Error> {
        let state = self.log.group(self.group).unwrap_or_default();
        let to_log_id = |position: LogPosition| log_id(position.term, position.index);
        Ok(LogState {
            last_purged_log_id: state.purged.map(to_log_id),
            last_log_id: state.last.map(to_log_id),
        })
    }

    async fn get_log_reader(&mut self) -> Self {
        self.clone()
    }

    async fn save_vote(&mut self, vote: &Vote) -> Result<(), io::Error> {
        self.mirror.note_term(vote.leader_id.term);
        let hard_state = HardState {
            term: vote.leader_id.term,
            voted_for: Some(vote.leader_id.voted_for),
            committed: vote.committed,
        };
        self.write(LogWrite::SaveHardState { group: self.group, hard_state }).await
    }

    /// Called before entries are applied. The commit index is not stored.
    async fn save_committed(&mut self, committed: Option<LogId>) -> Result<(), io::Error> {
        self.mirror.note_committed(committed);
        Ok(())
    }

    async fn append<I>(
        &mut self,
        entries: I,
        callback: IOFlushed<TypeConfig>,
    ) -> Result<(), io::Error>
    where
        I: IntoIterator<Item = Entry> + OptionalSend,
        I::IntoIter: OptionalSend,
    {
        let entries: Vec<LogEntry> = entries
            .into_iter()
            .inspect(|entry| self.mirror.note_entry(entry))
            .map(|entry| wire::log_entry(&entry))
            .collect();
        let Some(last) = entries.last() else {
            callback.io_completed(Ok(()));
            return Ok(());
        };
        let last = last.position;
        self.for_raft(self.add(entries, last, callback)).await
    }

    async fn truncate_after(&mut self, last_log_id: Option<LogId>) -> Result<(), io::Error> {
        let from = last_log_id.map_or(0, |id| id.index + 1);
        self.write(LogWrite::Truncate { group: self.group, from }).await?;
        // After the truncation completed, and so after every earlier append has: an older
        // completion must not raise the end over entries that are still to be written.
        let durable_end = *self.durable_end.borrow();
        self.durable_end.send_replace(from.min(durable_end));
        Ok(())
    }

    async fn purge(&mut self, log_id: LogId) -> Result<(), io::Error> {
        let end = log_id.index + 1;
        let up_to = LogPosition { term: log_id.leader_id.term, index: log_id.index };
        self.write(LogWrite::Purge { group: self.group, up_to }).await?;
        self.durable_end.send_if_modified(|durable_end| {
            let raise = *durable_end < end;
            *durable_end = (*durable_end).max(end);
            raise
        });
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use std::path::Path;
    use std::sync::mpsc;

    use anchorhold_storage::fs::{Fault, MemoryFs};
    use anchorhold_storage::{LogConfig, SegmentedLog};
    use futures::StreamExt as _;

    use super::*;
    use crate::format::types::Membership;
    use crate::log::stall_detector::WatchedLog;
    use crate::seams::{BoxFuture, Offload};

    /// Longest wait for anything in these tests.
    const PATIENCE: Duration = Duration::from_secs(60);

    struct Threads;

    impl Offload for Threads {
        fn in_place(&self, work: &mut dyn FnMut()) {
            work();
        }

        fn spawn(&self, work: Box<dyn FnOnce() + Send>) -> BoxFuture<'static, ()> {
            Box::pin(async move { tokio::task::spawn_blocking(work).await.unwrap() })
        }
    }

    /// The way into a log on that disk.
    fn open(fs: &MemoryFs, config: LogConfig) -> Arc<Submitter> {
        let log = SegmentedLog::open(Arc::new(fs.clone()), Path::new("/log"), config).unwrap();
        submitter(Arc::new(log))
    }

    fn submitter(log: Arc<dyn LogStore>) -> Arc<Submitter> {
        let log = WatchedLog::new(log, Arc::new(crate::suite_tests::Silent));
        Arc::new(Submitter::new(Arc::new(log), Arc::new(Threads)))
    }

    struct NeverExits;

    impl Exit for NeverExits {
        fn exit(&self, reason: &str) {
            panic!("{reason}");
        }
    }

    fn entry(index: u64) -> Entry {
        let content = [wire::KIND_NORMAL].into_iter().chain([7; 600]).collect::<Vec<u8>>();
        Entry { log_id: log_id(1, index), payload: EntryPayload::Normal(Payload(content.into())) }
    }

    /// Appends one entry and waits until it is durable.
    async fn append(log: &mut GroupLogStorage, index: u64) {
        let mut durable = log.durable();
        log.append([entry(index)], IOFlushed::noop()).await.unwrap();
        durable.wait_for(|end| index < *end).await.unwrap();
    }

    #[tokio::test]
    async fn what_a_failed_log_did_not_take_is_an_error_and_no_end() {
        struct Goes;
        impl Exit for Goes {
            fn exit(&self, _reason: &str) {}
        }
        let fs = MemoryFs::new();
        let submitter = open(&fs, LogConfig::default());
        let group = GroupId { shard: 1, incarnation: 1 };
        let running = watch::Sender::new(false).subscribe();
        let mut log = GroupLogStorage::new(submitter, group, Arc::new(Goes), running);
        for index in 0..10 {
            append(&mut log, index).await;
        }
        let read = async |log: &GroupLogStorage, range: std::ops::Range<u64>| {
            let entries: Vec<_> = log.clone().entries_stream(range).await.collect().await;
            let indexes = entries.iter().map(|entry| entry.as_ref().ok().map(|e| e.log_id.index));
            indexes.collect::<Vec<_>>()
        };
        assert_eq!(read(&log, 8..12).await, [Some(8), Some(9)], "10 and 11 are nobody's yet");
        fs.fail_at(fs.calls(), Fault::Io);
        assert!(log.save_vote(&Vote::new(2, 1)).await.is_err());
        log.append([entry(10)], IOFlushed::noop()).await.unwrap();
        assert_eq!(read(&log, 8..11).await, [Some(8), Some(9), None], "10 was not taken");
        assert_eq!(read(&log, 10..11).await, [None]);
        assert_eq!(read(&log, 8..10).await, [Some(8), Some(9)]);
    }

    #[tokio::test]
    async fn reads_see_a_term_before_its_vote_is_durable_and_after_a_restart() {
        let memory = Arc::new(anchorhold_storage::MemoryLog::with_manual_sync());
        let submitter = submitter(memory);
        let start = |submitter: &Arc<Submitter>| {
            let group = GroupId { shard: 1, incarnation: 1 };
            let running = watch::Sender::new(false).subscribe();
            GroupLogStorage::new(submitter.clone(), group, Arc::new(NeverExits), running)
        };
        let (mut log, vote) = (start(&submitter), Vote::new(7, 1));
        let mirror = log.mirror();
        let mut saving = std::pin::pin!(log.save_vote(&vote));
        assert!(futures::poll!(&mut saving).is_pending());
        assert_eq!(mirror.get().term, 7);

        let submitter = open(&MemoryFs::new(), LogConfig::default());
        start(&submitter).save_vote(&vote).await.unwrap();
        assert_eq!(start(&submitter).mirror().get().term, 7);
    }

    #[tokio::test]
    async fn a_backlog_to_apply_is_not_read_into_memory_at_once() {
        let submitter = open(&MemoryFs::new(), LogConfig::default());
        let group = GroupId { shard: 1, incarnation: 1 };
        let running = watch::Sender::new(false).subscribe();
        let mut log = GroupLogStorage::new(submitter, group, Arc::new(NeverExits), running);
        let mut written: Vec<Entry> = (0..500).map(entry).collect();
        let large = vec![wire::KIND_NORMAL; 2 * READ_AHEAD_BYTES_MAX.get()];
        written[0].payload = EntryPayload::Normal(Payload(large.into()));
        let members = Membership::new_with_defaults(vec![[1].into()], []);
        written[400].payload = EntryPayload::Membership(members);
        log.append(written.clone(), IOFlushed::noop()).await.unwrap();
        for start in [0_u8, 1] {
            let stream = log.entries_stream(u64::from(start)..500).await;
            let held: Vec<Entry> = stream.map(Result::unwrap).collect().await;
            let ids = written[start.into()..].iter().map(|one| one.log_id);
            assert!(held.iter().map(|one| one.log_id).eq(ids), "every log id is the real one");
            assert!(held.contains(&written[400]), "the membership entry is whole");
            let bytes: usize = held.iter().map(|one| wire::entry_content(&one.payload).len()).sum();
            assert!(bytes <= READ_AHEAD_BYTES_MAX.get(), "{bytes} bytes from entry {start} on");
            let applied = held.into_iter().map(|one| resolve(&*log.log, group, one).unwrap());
            assert!(applied.eq(written[start.into()..].iter().cloned()));
        }
    }

    #[tokio::test]
    async fn an_append_to_a_full_disk_waits_for_room_and_is_never_a_failure() {
        let fs = MemoryFs::new();
        let submitter = open(&fs, LogConfig { segment_bytes: 16 << 10, ..LogConfig::default() });
        let group = GroupId { shard: 1, incarnation: 1 };
        let stopping = watch::Sender::new(false);
        let exit = Arc::new(NeverExits);
        let mut log = GroupLogStorage::new(submitter, group, exit, stopping.subscribe());
        let (lacks_room, stalled) = (log.lacks_room.clone(), log.stalled());
        let told = tempfile::NamedTempFile::new().unwrap();
        let teller = tracing_subscriber::fmt().with_writer(told.reopen().unwrap());
        let _teller = tracing::subscriber::set_default(teller.finish());
        fs.set_space(Some(0));
        let mut index = 0;
        let appending = loop {
            let mut log = log.clone();
            let appending = tokio::spawn(async move { append(&mut log, index).await });
            while !appending.is_finished() && !lacks_room.load(Ordering::Relaxed) {
                tokio::time::sleep(Duration::from_millis(1)).await;
            }
            if lacks_room.load(Ordering::Relaxed) {
                break appending;
            }
            appending.await.unwrap();
            index += 1;
            assert!(index < 1_000, "the disk is never full");
        };
        // It tries again and again.
        tokio::time::sleep(3 * SPACE_PAUSE).await;
        assert!(lacks_room.load(Ordering::Relaxed) && *stalled.borrow());
        let told = std::fs::read_to_string(told.path()).unwrap();
        assert_eq!(told.matches("paused until space is freed").count(), 1, "{told}");
        assert_eq!(log.get_log_state().await.unwrap().last_log_id, Some(log_id(1, index - 1)));
        // Votes have room kept for them.
        log.save_vote(&Vote::new(2, 1)).await.unwrap();
        fs.set_space(Some(1 << 20));
        appending.await.unwrap();
        assert!(!lacks_room.load(Ordering::Relaxed) && !*stalled.borrow());
        assert_eq!(log.get_log_state().await.unwrap().last_log_id, Some(log_id(1, index)));
        // Who removes the replica to make room does not wait for room.
        fs.set_space(Some(0));
        let waits_until_it_stops = async {
            while log.append([entry(index + 1)], IOFlushed::noop()).await.is_ok() {
                index += 1;
            }
        };
        let stops = async {
            tokio::time::sleep(2 * SPACE_PAUSE).await;
            stopping.send_replace(true);
        };
        tokio::join!(waits_until_it_stops, stops);
    }

    #[test]
    fn groups_that_wait_for_a_slow_disk_leave_the_async_threads_to_others() {
        let fs = MemoryFs::new();
        // One entry waits for the disk, and no second one beside it.
        let submitter = open(&fs, LogConfig { queued_bytes_max: 1_000, ..LogConfig::default() });
        let gate = Arc::new(parking_lot::Mutex::new(()));
        let passed = gate.clone();
        fs.before_each_call(move || drop(passed.lock()));
        let runtime = tokio::runtime::Builder::new_multi_thread()
            .worker_threads(2)
            .enable_time()
            .build()
            .unwrap();
        // Opened before the runtime ends, whatever happens: that waits for its threads.
        let closed = gate.lock();
        let (begins, begun) = mpsc::channel();
        let append_to = |shard| {
            let group = GroupId { shard, incarnation: 1 };
            let running = watch::Sender::new(false).subscribe();
            let exit = Arc::new(NeverExits);
            let mut log = GroupLogStorage::new(submitter.clone(), group, exit, running);
            let begins = begins.clone();
            runtime.spawn(async move {
                begins.send(()).unwrap();
                append(&mut log, 0).await;
            })
        };
        let appends: Vec<_> = (1..=4).map(append_to).collect();
        // Of three, two must wait: as many as there are threads.
        (0..3).for_each(|_| begun.recv_timeout(PATIENCE).unwrap());
        let (rings, rung) = mpsc::channel();
        runtime.spawn(async move {
            tokio::time::sleep(Duration::from_millis(10)).await;
            rings.send(()).unwrap();
        });
        assert!(rung.recv_timeout(PATIENCE).is_ok(), "the log holds up everything");
        drop(closed);
        appends.into_iter().for_each(|append| runtime.block_on(append).unwrap());
    }
}
