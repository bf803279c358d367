//! The two ways back for a fenced node: reading its old disk, or emptying it.
//!
//! Each choice is a marker file beside the node's data directory. The launcher reads it at every
//! start of the node, so it can be made from another process and outlasts the launcher.

use std::path::PathBuf;
use std::{fs, io};

use crate::state::NodeState;

const SALVAGE: &str = "salvage";
const EMPTIED: &str = "emptied";

impl NodeState {
    /// Says whether the node is started with `--salvage`, from its next start on.
    ///
    /// # Errors
    /// Any error of the file system.
    pub fn set_salvaging(&self, is_salvaging: bool) -> io::Result<()> {
        let marker = self.marker(SALVAGE);
        if is_salvaging { fs::write(marker, "") } else { unless_absent(fs::remove_file(marker)) }
    }

    /// Whether the node is started with `--salvage`.
    pub fn is_salvaging(&self) -> bool {
        self.marker(SALVAGE).exists()
    }

    /// Removes the node's data. At its next start it joins the others as a new node, even if it
    /// once bootstrapped the cluster.
    ///
    /// # Errors
    /// If the node runs, or any error of the file system.
    pub fn empty(&self) -> io::Result<()> {
        if self.is_alive() {
            return Err(io::Error::new(io::ErrorKind::ResourceBusy, "the node runs"));
        }
        // First, so that an interruption cannot leave an empty node that bootstraps a second cluster.
        fs::write(self.marker(EMPTIED), "")?;
        self.set_salvaging(false)?;
        unless_absent(fs::remove_dir_all(&self.data_dir))
    }

    pub(crate) fn was_emptied(&self) -> bool {
        self.marker(EMPTIED).exists()
    }

    fn marker(&self, extension: &str) -> PathBuf {
        self.data_dir.with_extension(extension)
    }
}

fn unless_absent(removed: io::Result<()>) -> io::Result<()> {
    removed
        .or_else(|error| if error.kind() == io::ErrorKind::NotFound { Ok(()) } else { Err(error) })
}
