//! Runs a copy of a node's data directory in another place.

use anchorhold_cluster::NodeState;
use anyhow::Context as _;
use tokio::time::{Instant, sleep};

use super::{LOOK_INTERVAL, ProcessDriver, READY_MAX};
use crate::control::CONTROL_VARIABLE;

impl ProcessDriver {
    /// Copies the directory of a running node, which a fault freezes meanwhile.
    pub(crate) async fn copy(&self, fault: u32, name: &str) -> anyhow::Result<NodeState> {
        let nodes = self.cluster.lock().state()?.nodes;
        let node = nodes.into_iter().find(|node| node.name == name).context("no such node")?;
        self.pause(fault, name)?;
        let copy =
            tokio::task::spawn_blocking(move || node.copy_as(&format!("{}-copy", node.name)));
        let copy = copy.await;
        self.resume(fault, name);
        let copy = copy??;
        let mut extras = self.extras.get(name).cloned().unwrap_or_default();
        // Two processes cannot share a control file.
        extras.environment.retain(|(variable, _)| variable != CONTROL_VARIABLE);
        self.cluster.lock().set_extras(&copy.name, extras);
        Ok(copy)
    }

    /// Starts a copy of a node. Returns whether it has exited and named that node's address; if it has
    /// not exited, it is killed.
    pub(crate) async fn is_refused(&self, copy: &NodeState, name: &str) -> anyhow::Result<bool> {
        std::fs::write(&copy.log_file, "")?;
        let mut process = self.cluster.lock().start_beside(copy)?;
        let give_up = Instant::now() + READY_MAX;
        while process.try_wait()?.is_none() && Instant::now() < give_up {
            sleep(LOOK_INTERVAL).await;
        }
        process.kill()?;
        let has_exited = process.wait()?.code().is_some();
        let words = format!("runs at {}", self.node(name)?.peer_address);
        Ok(has_exited && std::fs::read_to_string(&copy.log_file)?.contains(&words))
    }
}
