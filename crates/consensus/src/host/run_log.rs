//! Keeps this process's part of the run history: that it still runs, and what its cluster acknowledges.
//!
//! Each node counts the writes that it acknowledges, and gives that number in its responses to probes.
//! So all nodes of a cluster have about the same sum, and agree on whether it or its copy goes on.
//!
//! Not here: the verdict (`run_history`), the file (`server`).

use std::sync::Arc;
use std::time::Duration;

use anchorhold_model::NodeId;
use parking_lot::{Mutex, MutexGuard};
use tokio::sync::Notify;

use crate::format::protocol::FORMAT_9;
use crate::health::liveness::Delays;
use crate::host::run_history::{RunHistory, WriteCount};
use crate::seams::Clock;
use crate::transport::Peers;

/// The runs of this node's directory, kept up to date.
pub struct RunLog {
    clock: Arc<dyn Clock>,
    peers: Arc<Peers>,
    state: Mutex<State>,
    note_due: Notify,
}

struct State {
    history: RunHistory,
    /// The monotonic time of the history's last note.
    noted: Duration,
    /// What this node has acknowledged itself in the last run.
    own: WriteCount,
}

pub(super) fn milliseconds(duration: Duration) -> u64 {
    u64::try_from(duration.as_millis()).unwrap_or(u64::MAX)
}

impl RunLog {
    /// Begins a run at this node's peer address.
    pub(super) fn begin(
        mut history: RunHistory,
        address: &str,
        clock: Arc<dyn Clock>,
        peers: Arc<Peers>,
        seed: u64,
    ) -> Self {
        let now = clock.wall();
        // Without a boot id, every start counts as a reboot.
        history.start(address, now, clock.boot_id().unwrap_or(seed ^ now.0));
        let own = WriteCount { run_id: seed ^ history.now().0, writes: 0 };
        let state = State { history, noted: clock.monotonic(), own };
        Self { clock, peers, state: Mutex::new(state), note_due: Notify::new() }
    }

    /// The state as of now. After a pause, whichever task runs first ends the run.
    fn current(&self) -> MutexGuard<'_, State> {
        let mut state = self.state.lock();
        let (wall, now) = (self.clock.wall(), self.clock.monotonic());
        let before = std::mem::replace(&mut state.noted, now);
        // Rounding the difference instead would lose up to 1 ms in each call.
        if state.history.advance(wall, milliseconds(now).saturating_sub(milliseconds(before))) {
            state.own = WriteCount { run_id: state.own.run_id.wrapping_add(1), writes: 0 };
        }
        state
    }

    /// Notes that the process runs. A gap of seconds between two calls counts as a pause.
    pub(crate) fn tick(&self) {
        drop(self.current());
    }

    /// The runs until now.
    pub(super) fn history(&self) -> RunHistory {
        self.current().history.clone()
    }

    /// The runs until now, as the directory's format stores them.
    pub fn history_to_store(&self) -> RunHistory {
        let mut history = self.history();
        if self.peers.stamp.version() < FORMAT_9 {
            history.reduce_to_format_8();
        }
        history
    }

    /// Waits until the stored history would lack the first write of this run, or half of its writes.
    pub async fn note_due(&self) {
        self.note_due.notified().await;
    }

    /// Counts writes that this node acknowledges to a client. What nodes write by themselves does not count.
    pub fn count_writes(&self, count: usize) {
        if self.is_counting() {
            let mut state = self.current();
            state.own.writes += count as u64;
            self.add(&mut state, count as u64);
        }
    }

    /// What this node has acknowledged itself in this run. `None` before format 9.
    pub(crate) fn own_writes(&self) -> Option<WriteCount> {
        self.is_counting().then(|| self.current().own)
    }

    /// Takes in a peer's response to a probe.
    pub(crate) fn note_response(&self, node: NodeId, response: &[u8]) {
        let decoded = postcard::from_bytes::<(Delays, u64, WriteCount)>(response);
        if let (true, Ok((_, _, count))) = (self.is_counting(), decoded) {
            let mut state = self.current();
            let writes = state.history.note_peer(node, count);
            self.add(&mut state, writes);
        }
    }

    /// Asks every peer for its writes, also those in other regions, which get no regular probes.
    pub(super) async fn ask_peers(&self, timeout: Duration) {
        let asked = self.peers.all().into_iter().map(|(node, peer)| async move {
            if let Some(response) = peer.probe(timeout).await {
                self.note_response(node, &response);
            }
        });
        futures::future::join_all(asked.collect::<Vec<_>>()).await;
    }

    fn is_counting(&self) -> bool {
        FORMAT_9 <= self.peers.stamp.version()
    }

    fn add(&self, state: &mut State, count: u64) {
        if state.history.add_writes(count) {
            self.note_due.notify_one();
        }
    }
}
