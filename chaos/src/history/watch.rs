//! What the watchers of a workload received: one JSON object a line, beside the workload's operations.

use std::fs::File;
use std::io::{BufRead as _, BufReader, BufWriter, Write as _};
use std::path::{Path, PathBuf};

use anyhow::Context as _;
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};

use super::Row;

/// One thing that a watcher learned.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Watched {
    /// The watcher, by its number within the workload.
    pub watcher: u32,
    /// When, in nanoseconds since the run's start.
    pub at_ns: u64,
    /// What.
    pub what: Seen,
}

/// What a watcher learned.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum Seen {
    /// It begins with an empty mirror, and has no token.
    Start {
        /// Whether it watches only the anchors with an even value.
        only_even: bool,
        /// The error that made it start again; `None` if it chose to.
        after: Option<String>,
    },
    /// It has all existing anchors.
    Synced,
    /// An event.
    Event(EventKind, Row),
    /// What a consumer that catches up holds in the end. Its events are not recorded.
    Copy(Vec<Row>),
    /// The writes have ended, its stream is silent, and the store holds these anchors of its filter.
    End(Vec<Row>),
}

/// The type of an event, as the API names it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum EventKind {
    /// EXISTING.
    Existing,
    /// CREATED.
    Created,
    /// UPDATED.
    Updated,
    /// DELETED.
    Deleted,
    /// EXPIRED.
    Expired,
    /// ENTERED.
    Entered,
    /// LEFT.
    Left,
}

impl EventKind {
    /// Whether a mirror drops the anchor.
    pub fn removes(self) -> bool {
        matches!(self, Self::Deleted | Self::Expired | Self::Left)
    }
}

/// Appends to the record of a workload's watchers.
#[derive(Debug)]
pub struct WatchRecorder(Mutex<BufWriter<File>>);

/// The record of watchers that belongs to a workload's history.
fn path_beside(history: &Path) -> PathBuf {
    history.with_extension("jsonl")
}

impl WatchRecorder {
    /// Begins the record beside a history.
    ///
    /// # Errors
    /// If it cannot be made.
    pub fn create(history: &Path) -> anyhow::Result<Self> {
        let path = path_beside(history);
        let file =
            File::create(&path).with_context(|| format!("cannot make {}", path.display()))?;
        Ok(Self(Mutex::new(BufWriter::new(file))))
    }

    /// Appends one line.
    ///
    /// # Errors
    /// If the disk fails.
    pub fn record(&self, watched: &Watched) -> anyhow::Result<()> {
        let mut file = self.0.lock();
        serde_json::to_writer(&mut *file, watched)?;
        file.write_all(b"\n")?;
        if !matches!(watched.what, Seen::Event(..)) {
            file.flush()?;
        }
        Ok(())
    }
}

/// Visits the record beside a history. A last line that is cut off is left out.
///
/// # Errors
/// If it cannot be read, or is damaged.
pub fn read_watched(history: &Path, mut visit: impl FnMut(Watched)) -> anyhow::Result<()> {
    let path = path_beside(history);
    let problem = || format!("cannot read {}", path.display());
    let mut lines = BufReader::new(File::open(&path).with_context(problem)?).lines().peekable();
    while let Some(line) = lines.next() {
        match serde_json::from_str(&line.with_context(problem)?) {
            Ok(watched) => visit(watched),
            Err(_) if lines.peek().is_none() => {}
            Err(error) => return Err(error).with_context(problem),
        }
    }
    Ok(())
}
