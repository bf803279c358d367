//! Gives each node a real, small file system.

use std::fs;
use std::os::unix::fs::PermissionsExt as _;
use std::path::PathBuf;

use anchorhold_cluster::Tmpfs;

use super::DriverConfig;

/// The nodes' data directories, each a `tmpfs` that only the nodes see.
pub(crate) struct SmallDisks {
    tmpfs: Tmpfs,
    directory: PathBuf,
}

impl SmallDisks {
    /// Mounts the disks, and replaces the binary by a script that starts it where they are mounted.
    pub(super) fn mount(config: &mut DriverConfig, bytes: u64) -> anyhow::Result<Self> {
        fs::create_dir_all(&config.directory)?;
        let directory = fs::canonicalize(&config.directory)?;
        let nodes = config.topology.nodes().into_iter();
        let tmpfs = Tmpfs::mount(&Vec::from_iter(nodes.map(|it| directory.join(it.name))), bytes)?;
        let binary = fs::canonicalize(&config.binary)?.display().to_string().replace('\'', r"'\''");
        config.binary = directory.join("anchorhold-on-small-disks");
        fs::write(
            &config.binary,
            format!("#!/bin/sh\nexec {} '{binary}' \"$@\"\n", tmpfs.enter()),
        )?;
        fs::set_permissions(&config.binary, fs::Permissions::from_mode(0o755))?;
        Ok(Self { tmpfs, directory })
    }

    /// The free bytes of a node's disk, as the kernel counts them.
    pub(crate) fn free_bytes(&self, node: &str) -> anyhow::Result<u64> {
        Ok(self.tmpfs.free_bytes(&self.directory.join(node))?)
    }

    /// Takes all but `left_bytes` of a node's free space, as another program may.
    pub(crate) fn fill(&self, node: &str, left_bytes: u64) -> anyhow::Result<()> {
        Ok(self.tmpfs.fill(&self.directory.join(node), left_bytes).map(drop)?)
    }

    /// Gives that space back.
    pub(crate) fn free(&self, node: &str) -> anyhow::Result<()> {
        Ok(self.tmpfs.free(&self.directory.join(node))?)
    }
}
