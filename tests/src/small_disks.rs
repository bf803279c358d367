//! Disks of a few megabytes, one for each node of a cluster of three: `tmpfs` in a mount namespace
//! of their own. Needs no privileges where the kernel gives user namespaces to everybody.

use std::fs;
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};
use std::process::Command;

use anchorhold_cluster::Tmpfs;
use anyhow::ensure;

use crate::binary;

/// The nodes of [`crate::cluster::TestCluster`].
const NODES: [&str; 3] = ["a1", "b1", "c1"];

/// Three small disks. They are gone when this is dropped.
#[derive(Debug)]
pub struct SmallDisks {
    tmpfs: Tmpfs,
    directory: tempfile::TempDir,
    binary: PathBuf,
}

impl SmallDisks {
    /// Mounts the disks, `mebibytes` each.
    ///
    /// # Errors
    /// If the binary cannot be built or the disks cannot be used.
    pub async fn mount(mebibytes: u32) -> anyhow::Result<Self> {
        let anchorhold = tokio::task::spawn_blocking(binary::anchorhold).await??;
        let directory = tempfile::tempdir()?;
        let disks = NODES.map(|node| directory.path().join("cluster").join(node));
        let tmpfs = Tmpfs::mount(&disks, u64::from(mebibytes) << 20)?;
        let binary = directory.path().join("anchorhold-on-small-disks");
        let enter =
            format!("#!/bin/sh\nexec {} '{}' \"$@\"\n", tmpfs.enter(), anchorhold.display());
        fs::write(&binary, enter)?;
        fs::set_permissions(&binary, fs::Permissions::from_mode(0o755))?;
        Ok(Self { tmpfs, directory, binary })
    }

    /// What starts a node on its disk.
    pub fn binary(&self) -> &Path {
        &self.binary
    }

    /// Where the cluster is kept.
    pub fn directory(&self) -> &Path {
        self.directory.path()
    }

    /// Where the disk of a node is mounted.
    fn disk(&self, node: usize) -> PathBuf {
        self.directory.path().join("cluster").join(NODES[node])
    }

    /// Fills a node's disk until at most `left_bytes` are free, as another program may. Returns the
    /// bytes that took.
    ///
    /// # Errors
    /// If the disk takes more than it has room for, or cannot be written at all.
    pub fn fill(&self, node: usize, left_bytes: u64) -> anyhow::Result<u64> {
        Ok(self.tmpfs.fill(&self.disk(node), left_bytes)?)
    }

    /// Leaves a node's disk its free bytes, and hardly an inode.
    ///
    /// # Errors
    /// If the disk cannot be mounted again.
    pub fn take_inodes(&self, node: usize) -> anyhow::Result<()> {
        let found = rustix::fs::statvfs(self.tmpfs.outside(&self.disk(node)))?;
        // A few more than are in use: the node may create a file right now.
        self.set_inodes(node, found.f_files - found.f_favail + 8)
    }

    /// Gives a node's disk so many inodes in all.
    ///
    /// # Errors
    /// If the disk cannot be mounted again.
    pub fn set_inodes(&self, node: usize, inodes: u64) -> anyhow::Result<()> {
        let mount = format!("mount --options-mode=ignore -o remount,nr_inodes={inodes}");
        let script = format!("exec {} {mount} \"$0\"", self.tmpfs.enter());
        let output = Command::new("sh").args(["-c", &script]).arg(self.disk(node)).output()?;
        ensure!(output.status.success(), "{output:?}");
        Ok(())
    }

    /// Takes away what [`Self::fill`] put there.
    ///
    /// # Errors
    /// If it cannot be removed.
    pub fn free(&self, node: usize) -> anyhow::Result<()> {
        Ok(self.tmpfs.free(&self.disk(node))?)
    }
}
