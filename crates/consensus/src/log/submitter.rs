//! The way of a node's groups into the shared log.

use std::sync::Arc;

use anchorhold_storage::{Completion, LogStore, LogWrite};
use tokio::sync::Mutex;

use crate::log::stall_detector::WatchedLog;
use crate::seams::Offload;

/// Hands changes to the log. One whose disk is slow takes nothing more until it has written some of what it
/// has: no async thread waits for that.
pub(crate) struct Submitter {
    log: Arc<WatchedLog>,
    offload: Arc<dyn Offload>,
    /// Held by the change that waits. With a thread for each of them, many groups would use up all that there
    /// are for blocking work.
    turn: Mutex<()>,
}

impl Submitter {
    pub(crate) fn new(log: Arc<WatchedLog>, offload: Arc<dyn Offload>) -> Self {
        Self { log, offload, turn: Mutex::default() }
    }

    /// The log, to read from.
    pub(crate) fn log(&self) -> Arc<dyn LogStore> {
        self.log.clone()
    }

    /// As [`LogStore::submit`], which has returned when this does.
    pub(crate) async fn submit(&self, write: LogWrite, done: Completion) {
        if !self.log.submit_may_wait(&write) {
            if let Some(cork) = self.log.cork() {
                // The other groups of a frame are ready to run, and their appends share this one's fsync.
                tokio::spawn(async move {
                    tokio::task::yield_now().await;
                    drop(cork);
                });
            }
            self.log.submit(write, done);
            return;
        }
        let _turn = self.turn.lock().await;
        let log = self.log.clone();
        self.offload.spawn(Box::new(move || log.submit(write, done))).await;
    }
}
