//! Counts failed handshakes, and logs a few of them: anybody can cause any number.

use std::collections::BTreeMap;
use std::fmt::Display;
use std::time::Duration;

use metrics::counter;
use parking_lot::Mutex;
use tokio::time::Instant;

use crate::telemetry::name;

/// Least time between two log lines of one port and one reason.
const LOG_INTERVAL: Duration = Duration::from_secs(10);

/// The failed handshakes of one port.
pub(super) struct Failures {
    port: &'static str,
    /// By reason: when the next line may be logged, and the failures that were not since the last.
    logs: Mutex<BTreeMap<&'static str, (Instant, u64)>>,
}

impl Failures {
    pub(super) fn new(port: &'static str) -> Self {
        Self { port, logs: Mutex::default() }
    }

    pub(super) fn note(&self, reason: &'static str, remote: &str, error: &dyn Display) {
        let port = self.port;
        counter!(name::TLS_HANDSHAKE_FAILURES_TOTAL, "port" => port, "reason" => reason)
            .increment(1);
        if let Some(suppressed) = self.admit(reason, Instant::now()) {
            // As a field, which is escaped: it may quote the other side's certificate.
            let error = error.to_string();
            tracing::warn!(port, remote, error, suppressed, "a connection failed to set up TLS");
        }
    }

    /// If a line is due, how many were suppressed before it.
    fn admit(&self, reason: &'static str, now: Instant) -> Option<u64> {
        let mut logs = self.logs.lock();
        let (due, suppressed) = logs.entry(reason).or_insert((now, 0));
        if now < *due {
            *suppressed += 1;
            return None;
        }
        *due = now + LOG_INTERVAL;
        Some(std::mem::take(suppressed))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_reason_is_logged_once_per_interval_with_the_count_of_the_rest() {
        let (failures, now) = (Failures::new("peer"), Instant::now());
        let lines = ["timeout", "timeout", "certificate", "timeout"];
        assert_eq!(lines.map(|reason| failures.admit(reason, now)), [Some(0), None, Some(0), None]);
        assert_eq!(failures.admit("timeout", now + LOG_INTERVAL), Some(2));
    }
}
