//! Asking a node, after a power cut, what its log holds.
//!
//! Not here: whether that is enough (`judge::promises`).

use std::collections::BTreeMap;
use std::time::Duration;

use anyhow::ensure;
use tokio::time::{Instant, sleep};

use crate::control::{Applied, Control, Promise};
use crate::driver::ProcessDriver;
use crate::events::{EventKind, LogRecovery, UnreadLog};

/// How long a node that no other fault hits may take to open its log.
const OPEN_MAX: Duration = Duration::from_secs(10);
const LOOK_INTERVAL: Duration = Duration::from_millis(50);

/// Whether no process of a node has run since the one that said this: it may have removed replicas.
pub(super) fn is_last(driver: &ProcessDriver, node: &str, said: &Applied) -> bool {
    let last = driver.control(node).ok().and_then(Control::applied);
    last.is_some_and(|last| last.pid == said.pid)
}

/// What a node that was just started has found in its log, beside what it had promised, or why it did
/// not say. One that other faults hit is not waited for: they may hold it up until their own heal.
pub(super) async fn read(
    driver: &ProcessDriver,
    node: &str,
    before: &Applied,
    is_hit_by_others: bool,
) -> anyhow::Result<EventKind> {
    let ended = || unread(node, "it ended before it said", true);
    let process = driver.process(node)?;
    if process.is_none() {
        return Ok(ended());
    }
    let wait = if is_hit_by_others { Duration::ZERO } else { OPEN_MAX };
    Ok(match recovered(driver.control(node)?, wait).await {
        Ok(recovered) => {
            let (node, promised) = (node.to_owned(), before.promised.clone());
            EventKind::LogRecovered(LogRecovery { node, promised, recovered })
        }
        Err(_) if driver.process(node)? != process => ended(),
        Err(error) => unread(node, &format!("{error:#}"), is_hit_by_others),
    })
}

pub(super) fn unread(node: &str, why: &str, is_excused: bool) -> EventKind {
    EventKind::LogUnread(UnreadLog { node: node.to_owned(), why: why.to_owned(), is_excused })
}

async fn recovered(control: &Control, wait: Duration) -> anyhow::Result<BTreeMap<String, Promise>> {
    let give_up = Instant::now() + wait;
    loop {
        if let Some(recovered) = control.change(|_| {}).await?.recovered {
            return Ok(recovered);
        }
        ensure!(Instant::now() < give_up, "it had not opened its log yet");
        sleep(LOOK_INTERVAL).await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// What is found out of a node that gives one answer, or none.
    async fn asked(answer: Option<&str>) -> Result<usize, String> {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("control.json");
        let control = Control::create(&path, true, Vec::new()).unwrap();
        if let Some(recovered) = answer {
            let others = r#""generation": 2, "pid": 1, "wall_ms": 0, "hits": {}, "promised": {}"#;
            let text = format!(r#"{{{others}, "recovered": {recovered}}}"#);
            std::fs::write(path.with_extension("applied.json"), text).unwrap();
        }
        let found = recovered(&control, Duration::ZERO).await;
        found.map(|groups| groups.len()).map_err(|error| error.to_string())
    }

    #[tokio::test(start_paused = true)]
    async fn a_log_that_is_not_read_has_a_reason() {
        assert_eq!(asked(Some(r#"{"s1.1": {"term": 1, "log_end": 2}}"#)).await, Ok(1));
        assert!(asked(Some("null")).await.unwrap_err().contains("not opened"));
        assert!(asked(None).await.unwrap_err().contains("not answered"));
    }
}
