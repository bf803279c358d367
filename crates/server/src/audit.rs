//! The audit log: administrators' actions, deletes and refused credentials, one JSON object a line.
//!
//! A thread of its own appends the lines, so a slow disk delays no call. It opens the file for each
//! batch: rotate it by renaming. Invariants: a line holds no secret and no position, because it is built
//! from named fields and never from an error's message; refusals are limited in rate, and neither they
//! nor deletes take the queue's room from an administrator's action.
//!
//! The resolve log is a second instance, with a file and a queue of its own. Its lines have anchors' ids.

use std::fs::{File, OpenOptions};
use std::io::{self, Write as _};
use std::net::SocketAddr;
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::mpsc::{self, Receiver, SyncSender};
use std::time::Duration;

use anchorhold_consensus::Clock;
use anchorhold_model::NodeId;
use anchorhold_proto::convert::time_to_wire;
use metrics::counter;
use parking_lot::Mutex;
use serde::Serialize;
use serde_json::{Map, Value};

use crate::config::ConfigError;
use crate::telemetry::name;

/// Lines that wait for the disk, at most; refusals get half of it, and deletes three quarters.
const QUEUED_MAX: usize = 8_192;
/// Refusals that are logged in one second, at most.
const REFUSALS_PER_SECOND_MAX: u32 = 100;

/// Which log an [`AuditLog`] writes.
#[derive(Clone, Copy)]
pub(crate) struct LogKind {
    setting: &'static str,
    title: &'static str,
    metric: &'static str,
}

impl LogKind {
    pub(crate) const AUDIT: Self =
        Self { setting: "audit_log", title: "audit log", metric: name::AUDIT_EVENTS_TOTAL };
    pub(crate) const RESOLVE: Self = Self {
        setting: "resolve_log",
        title: "resolve log",
        metric: name::RESOLVE_LOG_LINES_TOTAL,
    };

    fn count(self, result: &'static str, events: usize) {
        counter!(self.metric, "result" => result).increment(events as u64);
    }
}

/// What happened.
#[derive(Default, Serialize)]
pub(crate) struct Event {
    pub(crate) method: &'static str,
    /// `OK`, the error's reason, or `CANCELLED` if the caller left before the result was known.
    pub(crate) result: &'static str,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) remote: Option<SocketAddr>,
    /// Who called, as far as it is known.
    #[serde(skip_serializing_if = "Map::is_empty")]
    pub(crate) caller: Map<String, Value>,
    /// What an action was about.
    #[serde(skip_serializing_if = "Map::is_empty")]
    pub(crate) target: Map<String, Value>,
}

#[derive(Serialize)]
struct Line<'a, Fields> {
    time: String,
    node: String,
    event: &'static str,
    #[serde(flatten)]
    fields: &'a Fields,
    /// Refusals that were left out since the last one that was logged.
    #[serde(skip_serializing_if = "Option::is_none")]
    suppressed: Option<u64>,
}

/// The audit log of one node.
pub(crate) struct AuditLog {
    kind: LogKind,
    node: NodeId,
    clock: Arc<dyn Clock>,
    lines: SyncSender<Vec<u8>>,
    queued: Arc<AtomicUsize>,
    refusals: Mutex<RefusalWindow>,
}

#[derive(Default)]
struct RefusalWindow {
    start: Duration,
    logged: u32,
    suppressed: u64,
}

/// Checks at a node's start that the file can be written, and creates it.
pub(crate) fn check(kind: LogKind, path: &Path) -> Result<(), ConfigError> {
    open(path).map(drop).map_err(|error| unwritable(kind, path, &error))
}

/// As [`check`], by the permissions of the file or, if there is none yet, of its directory.
pub(crate) fn check_without_creating(kind: LogKind, path: &Path) -> Result<(), ConfigError> {
    use rustix::fs::{Access, access};
    use rustix::io::Errno;
    let directory = path.parent().filter(|it| !it.as_os_str().is_empty()).unwrap_or(Path::new("."));
    let allowed = match access(path, Access::WRITE_OK) {
        _ if path.is_dir() || path.to_string_lossy().ends_with('/') => Err(Errno::ISDIR),
        Err(Errno::NOENT) if !path.as_os_str().is_empty() => access(directory, Access::WRITE_OK),
        allowed => allowed,
    };
    allowed.map_err(|error| unwritable(kind, path, &io::Error::from(error)))
}

fn unwritable(kind: LogKind, path: &Path, error: &io::Error) -> ConfigError {
    let problem = format!("cannot append to {}: {error}", path.display());
    ConfigError { setting: kind.setting, problem }
}

impl AuditLog {
    /// Starts the writer, which ends when the log is dropped.
    pub(crate) fn start(kind: LogKind, path: PathBuf, node: NodeId, clock: Arc<dyn Clock>) -> Self {
        let (lines, receiver) = mpsc::sync_channel(QUEUED_MAX);
        let queued = Arc::<AtomicUsize>::default();
        let written = Arc::clone(&queued);
        std::thread::spawn(move || write_lines(kind, &path, &receiver, &written));
        Self { kind, node, clock, lines, queued, refusals: Mutex::default() }
    }

    /// Logs an administrator's action.
    pub(crate) fn action(&self, event: &Event) {
        self.send("admin_action", event, None);
    }

    /// Logs a call of `Localize`.
    pub(crate) fn resolve(&self, fields: &Value) {
        self.send("resolve", fields, None);
    }

    /// Logs a call that deletes anchors or a feature map.
    pub(crate) fn delete(&self, event: &Event) {
        if QUEUED_MAX / 4 * 3 <= self.queued.load(Ordering::Relaxed) {
            return self.kind.count("lost", 1);
        }
        self.send("delete", event, None);
    }

    /// Logs a refused credential, unless too many were logged in this second.
    pub(crate) fn refusal(&self, event: impl FnOnce() -> Event) {
        let now = self.clock.monotonic();
        let suppressed = {
            let mut window = self.refusals.lock();
            if Duration::from_secs(1) <= now.saturating_sub(window.start) {
                (window.start, window.logged) = (now, 0);
            }
            let is_backed_up = QUEUED_MAX / 2 <= self.queued.load(Ordering::Relaxed);
            if REFUSALS_PER_SECOND_MAX <= window.logged || is_backed_up {
                window.suppressed += 1;
                return self.kind.count("suppressed", 1);
            }
            window.logged += 1;
            std::mem::take(&mut window.suppressed)
        };
        self.send("refused", &event(), Some(suppressed).filter(|count| 0 < *count));
    }

    fn send(&self, event: &'static str, fields: &impl Serialize, suppressed: Option<u64>) {
        let (time, node) = (time_to_wire(self.clock.wall()).to_string(), self.node.to_string());
        let Ok(mut line) = serde_json::to_vec(&Line { time, node, event, fields, suppressed })
        else {
            return self.kind.count("lost", 1);
        };
        line.push(b'\n');
        self.queued.fetch_add(1, Ordering::Relaxed);
        if self.lines.try_send(line).is_err() {
            self.queued.fetch_sub(1, Ordering::Relaxed);
            self.kind.count("lost", 1);
        }
    }
}

fn write_lines(kind: LogKind, path: &Path, lines: &Receiver<Vec<u8>>, queued: &AtomicUsize) {
    let mut is_failing = false;
    while let Ok(first) = lines.recv() {
        let batch: Vec<Vec<u8>> =
            [first].into_iter().chain(lines.try_iter().take(QUEUED_MAX)).collect();
        // A failed write may have left half a line.
        let separator: &[u8] = if is_failing { b"\n" } else { b"" };
        let written = append(path, &[separator, &batch.concat()].concat());
        queued.fetch_sub(batch.len(), Ordering::Relaxed);
        kind.count(if written.is_ok() { "written" } else { "lost" }, batch.len());
        if let (Err(error), false) = (&written, is_failing) {
            tracing::error!(%error, path = %path.display(), "cannot write the {}; events are lost", kind.title);
        }
        is_failing = written.is_err();
    }
}

fn append(path: &Path, bytes: &[u8]) -> io::Result<()> {
    let mut file = open(path)?;
    file.write_all(bytes)?;
    // A pipe or a terminal cannot be synced.
    if file.metadata()?.is_file() { file.sync_data() } else { Ok(()) }
}

fn open(path: &Path) -> io::Result<File> {
    OpenOptions::new().append(true).create(true).mode(0o600).open(path)
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::AtomicU64;

    use anchorhold_model::Timestamp;

    use super::*;

    struct Seconds(AtomicU64);

    impl Clock for Seconds {
        fn wall(&self) -> Timestamp {
            Timestamp(self.0.load(Ordering::Relaxed) * 1_000)
        }

        fn monotonic(&self) -> Duration {
            Duration::from_secs(self.0.load(Ordering::Relaxed))
        }
    }

    #[test]
    fn a_flood_of_refusals_is_counted_and_hides_no_action() {
        let clock = Arc::new(Seconds(AtomicU64::new(0)));
        let (lines, receiver) = mpsc::sync_channel(QUEUED_MAX);
        let (queued, refusals) = Default::default();
        let log = AuditLog {
            kind: LogKind::AUDIT,
            node: NodeId(1),
            clock: clock.clone(),
            lines,
            queued,
            refusals,
        };
        let refused =
            || Event { method: "Locate", result: "CREDENTIAL_INVALID", ..Event::default() };
        (0..1_000).for_each(|_| log.refusal(refused));
        log.action(&Event { method: "DrainNode", result: "OK", ..Event::default() });
        clock.0.store(1, Ordering::Relaxed);
        log.refusal(refused);
        let lines: Vec<Value> =
            receiver.try_iter().map(|line| serde_json::from_slice(&line).unwrap()).collect();
        assert_eq!(lines.len(), 102);
        assert_eq!(lines[100]["event"], "admin_action");
        assert_eq!(lines[101]["suppressed"], 900);
        assert_eq!(lines[101]["time"], "1970-01-01T00:00:01Z");
    }

    #[test]
    fn a_file_that_cannot_be_written_is_named_at_the_start() {
        let directory = tempfile::tempdir().unwrap();
        let error = check(LogKind::AUDIT, &directory.path().join("missing/audit.log")).unwrap_err();
        assert!(error.to_string().starts_with("audit_log: cannot append to "), "{error}");
    }
}
