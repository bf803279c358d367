//! Nodes of two releases in one cluster.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::process::Command;

use anchorhold_cluster::ProcessCluster;
use anyhow::Context as _;
use parking_lot::Mutex;

use super::{DriverConfig, ProcessDriver, wrapper};
use crate::control::CONTROL_VARIABLE;

/// Which binary a node runs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Release {
    Previous,
    Current,
}

/// The previous release, and the nodes that have left it.
pub(super) struct Releases {
    previous_binary: PathBuf,
    /// Starts it as a node.
    previous_script: PathBuf,
    upgraded: Mutex<BTreeSet<String>>,
}

impl Releases {
    /// Makes all nodes begin with the previous release.
    pub(super) fn begin(
        config: &DriverConfig,
        binary: &Path,
        cluster: &mut ProcessCluster,
    ) -> anyhow::Result<Self> {
        // It would refuse a control file that names a mutant of a later release.
        let before = format!("unset {CONTROL_VARIABLE}\n");
        let previous_script = wrapper(config, "anchorhold-previous", &before, binary)
            .with_context(|| format!("cannot use {}", binary.display()))?;
        for node in config.topology.nodes() {
            cluster.set_binary(&node.name, Some(previous_script.clone()));
        }
        let previous_binary = std::fs::canonicalize(binary)?;
        Ok(Self { previous_binary, previous_script, upgraded: Mutex::default() })
    }
}

impl ProcessDriver {
    fn releases(&self) -> anyhow::Result<&Releases> {
        self.releases.as_ref().context("there is no previous binary")
    }

    /// The release that a node runs.
    pub(crate) fn release(&self, name: &str) -> Release {
        let is_previous = |releases: &Releases| !releases.upgraded.lock().contains(name);
        if self.releases.as_ref().is_some_and(is_previous) {
            Release::Previous
        } else {
            Release::Current
        }
    }

    /// The release that a node runs from its next start on.
    pub(crate) fn set_release(&self, name: &str, release: Release) -> anyhow::Result<()> {
        let releases = self.releases()?;
        let script = (release == Release::Previous).then(|| releases.previous_script.clone());
        self.cluster.lock().set_binary(name, script);
        match release {
            Release::Previous => releases.upgraded.lock().remove(name),
            Release::Current => releases.upgraded.lock().insert(name.to_owned()),
        };
        Ok(())
    }

    /// Lets the previous release read the whole state of a stopped node, without changing it. Returns
    /// its error, if it has one.
    pub(crate) async fn previous_release_error(
        &self,
        name: &str,
    ) -> anyhow::Result<Option<String>> {
        let mut command = Command::new(&self.releases()?.previous_binary);
        command.args(["debug", "state", "verify", "--data-dir"]).arg(&self.node(name)?.data_dir);
        command.env_clear();
        let output = tokio::task::spawn_blocking(move || command.output()).await??;
        let error = String::from_utf8_lossy(&output.stderr).trim().to_owned();
        Ok((!output.status.success()).then_some(error))
    }
}
