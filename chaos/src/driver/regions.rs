//! Nodes that a failover removed: they are left out of surveys, salvaged, and emptied.

use std::ffi::OsString;
use std::time::Duration;

use anchorhold_client::{AdminClient, ClientConfig, admin_v1};
use anyhow::{Context as _, ensure};

use super::{NodeHandle, ProcessDriver, READY_MAX};
use crate::workload::client_config;

/// What a node logs when it installs a snapshot that it received.
const SNAPSHOT_LOG_LINE: &str = "loading a snapshot";
const CA_FILE_VARIABLE: &str = "ANCHORHOLD_CA_FILE";

impl ProcessDriver {
    /// Notes that a failover removed these nodes. What they say of the cluster is ignored from now on.
    pub(crate) fn set_removed(&self, names: &[String]) {
        self.removed.lock().extend(names.iter().cloned());
    }

    pub(super) fn is_removed(&self, name: &str) -> bool {
        self.removed.lock().contains(name)
    }

    /// The nodes that run and belong to the cluster.
    pub(crate) fn members(&self) -> Vec<&NodeHandle> {
        self.nodes.iter().filter(|node| self.is_running_freely(&node.name)).collect()
    }

    /// An administrator's client of some nodes, past the proxies.
    pub(crate) fn admin_of(
        &self,
        nodes: &[&NodeHandle],
        deadline: Duration,
    ) -> anyhow::Result<AdminClient> {
        Ok(AdminClient::new(self.config_of(nodes, &self.admin_key, deadline))?)
    }

    /// The settings of a client that keeps to some nodes, past the proxies.
    pub(crate) fn config_of(
        &self,
        nodes: &[&NodeHandle],
        api_key: &str,
        deadline: Duration,
    ) -> ClientConfig {
        let addresses = nodes.iter().map(|node| node.client_address);
        ClientConfig {
            direct: false,
            ..client_config(addresses, self.ca_file(), api_key, deadline)
        }
    }

    /// The regions as one member sees them; `turn` says which.
    pub(crate) async fn regions(&self, turn: usize) -> Option<admin_v1::ListRegionsResponse> {
        let members = self.members();
        let admin = self.admins.get(&members.get(turn % members.len().max(1))?.name)?;
        admin.list_regions(admin_v1::ListRegionsRequest { with_accounts: true }).await.ok()
    }

    /// How many snapshots all nodes have received since the run began, by their logs.
    pub(crate) fn snapshots_received(&self) -> anyhow::Result<u64> {
        let mut count = 0;
        for node in &self.nodes {
            let log = std::fs::read(&node.log_file)
                .with_context(|| format!("cannot read {}", node.log_file.display()))?;
            count += String::from_utf8_lossy(&log).matches(SNAPSHOT_LOG_LINE).count() as u64;
        }
        Ok(count)
    }

    /// Starts nodes that are down with `--salvage`.
    pub(crate) async fn start_for_salvage(&self, names: &[String]) -> anyhow::Result<()> {
        for name in names {
            let mut extras = self.extras.get(name).cloned().unwrap_or_default();
            extras.arguments.push("--salvage".to_owned());
            // The first node may have been emptied in an earlier round: it must not bootstrap.
            extras.joins = true;
            self.cluster.lock().set_extras(name, extras);
        }
        futures::future::try_join_all(names.iter().map(|name| self.start_node(name))).await?;
        Ok(())
    }

    /// Empties nodes that are down, starts them, and waits until they have joined as new ones.
    pub(crate) async fn rejoin(&self, names: &[String]) -> anyhow::Result<()> {
        names.iter().try_for_each(|name| self.wipe(name))?;
        futures::future::try_join_all(names.iter().map(|name| self.start_node(name))).await?;
        for name in names {
            let is_ready = self.wait_ready(name, READY_MAX).await;
            ensure!(is_ready, "{name} did not join: {}", self.last_words(name));
            self.removed.lock().remove(name);
        }
        Ok(())
    }

    /// Runs the node binary as a command-line client with an account's key.
    pub(crate) async fn run_client(
        &self,
        api_key: &str,
        arguments: Vec<OsString>,
    ) -> anyhow::Result<()> {
        let mut command = std::process::Command::new(&self.binary);
        command.args(arguments).env("ANCHORHOLD_API_KEY", api_key);
        match self.ca_file() {
            Some(ca_file) => command.env(CA_FILE_VARIABLE, ca_file),
            None => command.env_remove(CA_FILE_VARIABLE),
        };
        let output = tokio::task::spawn_blocking(move || command.output()).await??;
        let said = String::from_utf8_lossy(&output.stderr);
        ensure!(output.status.success(), "{}: {}", output.status, said.trim());
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_nodes_log_the_line_by_which_snapshots_are_counted() {
        let source = include_str!("../../../crates/consensus/src/state_machine/snapshot.rs");
        assert!(source.contains(&format!("{SNAPSHOT_LOG_LINE:?}")));
    }
}
