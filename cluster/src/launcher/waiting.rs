//! Waits for nodes that have been started.

use std::fs;
use std::path::Path;
use std::time::Duration;

use tokio::time::Instant;

use super::{LaunchError, ProcessCluster, Progress, position};
use crate::ready::Started;
use crate::state::NodeState;

/// Lines of a log that an error shows.
const LOG_TAIL_LINES: usize = 12;
/// Between two checks that the process still runs.
const ALIVE_INTERVAL: Duration = Duration::from_millis(250);

impl ProcessCluster {
    /// Waits until all named nodes are ready, together at most the configured time.
    ///
    /// # Errors
    /// As [`Self::wait_started`], or [`LaunchError::Fenced`].
    pub async fn wait_ready(
        &mut self,
        names: &[String],
        progress: &mut impl FnMut(Progress),
    ) -> Result<(), LaunchError> {
        let fenced = self.wait_started(names, progress).await?;
        fenced.into_iter().next().map_or(Ok(()), |node| Err(LaunchError::Fenced { node }))
    }

    /// Waits until each named node is ready or fenced, together at most the configured time.
    /// Returns the names of the fenced ones.
    ///
    /// # Errors
    /// [`LaunchError::Ended`] or [`LaunchError::NotReady`], with the end of the node's log.
    pub async fn wait_started(
        &mut self,
        names: &[String],
        progress: &mut impl FnMut(Progress),
    ) -> Result<Vec<String>, LaunchError> {
        let deadline = Instant::now() + self.config.ready_timeout;
        let mut fenced = Vec::new();
        for (ready, name) in names.iter().enumerate() {
            progress(Progress { ready, nodes: names.len() });
            if self.wait_for_node(name, deadline).await? == Started::Fenced {
                fenced.push(name.clone());
            }
        }
        progress(Progress { ready: names.len(), nodes: names.len() });
        Ok(fenced)
    }

    async fn wait_for_node(
        &mut self,
        name: &str,
        deadline: Instant,
    ) -> Result<Started, LaunchError> {
        let (index, node) = position(&mut self.state()?, name)?;
        loop {
            self.check_alive(index, &node)?;
            let left = deadline.saturating_duration_since(Instant::now());
            match node.http_port().wait_until_started(left.min(ALIVE_INTERVAL)).await {
                Ok(started) => return Ok(started),
                Err(reason) if left.is_zero() => {
                    return Err(LaunchError::NotReady {
                        log_tail: log_tail(&node.log_file),
                        node: node.name,
                        timeout: self.config.ready_timeout,
                        reason,
                        log_file: node.log_file,
                    });
                }
                Err(_) => {}
            }
        }
    }

    fn check_alive(&mut self, index: usize, node: &NodeState) -> Result<(), LaunchError> {
        let ended = match self.children.get_mut(index).and_then(Option::as_mut) {
            Some(child) => child.try_wait().ok().flatten().map(|status| status.to_string()),
            None => Some("it is stopped".to_owned()),
        };
        let Some(how) = ended else { return Ok(()) };
        let (log_file, log_tail) = (node.log_file.clone(), log_tail(&node.log_file));
        Err(LaunchError::Ended { node: node.name.clone(), how, log_file, log_tail })
    }
}

fn log_tail(path: &Path) -> String {
    let text = fs::read(path).map(|bytes| String::from_utf8_lossy(&bytes).into_owned());
    let text = text.unwrap_or_else(|error| format!("(cannot be read: {error})"));
    let lines: Vec<&str> = text.lines().collect();
    lines[lines.len().saturating_sub(LOG_TAIL_LINES)..].join("\n")
}
