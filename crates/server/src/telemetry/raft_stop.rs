//! Hides the errors that openraft logs when a replica is stopped on purpose.
//!
//! Whatever still talks to a stopped Raft instance finds a closed channel, and openraft logs each at
//! ERROR: on every shutdown, replica move and merge. It also logs the error that cancels a wait of
//! the state machine, such as that for the fsync of an entry that the other voters have committed.
//! An instance that fails logs its cause apart.

use std::fmt::Debug;

use anchorhold_consensus::error::CANCELLED_BY_STOP;
use tracing::field::Field;
use tracing::{Event, Level, Subscriber};
use tracing_subscriber::layer::{Context, Layer};

/// Parts of the messages about closed channels and cancelled waits.
const CLOSED: [&str; 10] = [
    CANCELLED_BY_STOP,
    "raft stopped",
    "senders are dropped",
    "rx_notify is disconnected",
    "to RaftCore; when",
    "to-Raft tx send error",
    "rx recv error",
    "failed to send response to user tx",
    "failed to send apply complete event",
    "sm::Worker may have shutdown",
];

/// The layer.
pub(super) struct HideRaftStop;

impl<S: Subscriber> Layer<S> for HideRaftStop {
    fn event_enabled(&self, event: &Event<'_>, _: Context<'_, S>) -> bool {
        let metadata = event.metadata();
        if *metadata.level() != Level::ERROR || !metadata.target().starts_with("openraft") {
            return true;
        }
        let mut is_closed = false;
        event.record(&mut |_: &Field, value: &dyn Debug| {
            let text = format!("{value:?}");
            is_closed |= CLOSED.iter().any(|part| text.contains(part));
        });
        !is_closed
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use tracing_subscriber::layer::SubscriberExt as _;

    use super::*;

    #[test]
    fn a_stop_is_hidden_and_a_failure_is_not() {
        let file = tempfile::NamedTempFile::new().unwrap();
        let logger = tracing_subscriber::fmt().with_writer(Arc::new(file.reopen().unwrap()));
        tracing::subscriber::with_default(logger.finish().with(HideRaftStop), || {
            tracing::error!(target: "openraft::raft", "failed to send RaftMsg, error: raft stopped");
            tracing::error!(target: "openraft::core", "RaftCore::main error: storage error");
            tracing::error!("ours: raft stopped");
            for cause in [CANCELLED_BY_STOP, "the state is damaged"] {
                let error = format!("when Write Apply: {cause}");
                tracing::error!(target: "openraft::core", %error, "state machine worker failed");
            }
        });
        let log = std::fs::read_to_string(file.path()).unwrap();
        assert!(!log.contains("RaftMsg") && log.contains("storage error") && log.contains("ours"));
        assert!(!log.contains(CANCELLED_BY_STOP) && log.contains("the state is damaged"));
    }
}
