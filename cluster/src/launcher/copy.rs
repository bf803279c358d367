//! Copies of a node's data directory, which run beside the cluster under addresses of their own.

use std::net::SocketAddr;
use std::process::{Child, Command};

use super::{LaunchError, ProcessCluster, file_error};
use crate::state::NodeState;

impl NodeState {
    /// Copies its data directory, over an earlier copy of that name, and picks other ports. The node must
    /// be down or frozen.
    ///
    /// # Errors
    /// [`LaunchError`].
    pub fn copy_as(&self, name: &str) -> Result<Self, LaunchError> {
        let data_dir = self.data_dir.with_file_name(name);
        let log_file = self.log_file.with_file_name(format!("{name}.log"));
        // Most often there is none.
        drop(std::fs::remove_dir_all(&data_dir));
        let copied = Command::new("cp").arg("-a").args([&self.data_dir, &data_dir]).status();
        let copied = copied.and_then(|status| {
            if status.success() { Ok(()) } else { Err(std::io::Error::other(status.to_string())) }
        });
        copied.map_err(|source| file_error("copy", &self.data_dir, source))?;
        let ports = crate::ports::pick(3).map_err(LaunchError::Ports)?;
        let [client_address, peer_address, http_address] =
            [0, 1, 2].map(|index| SocketAddr::new(self.peer_address.ip(), ports[index].port()));
        Ok(Self {
            name: name.to_owned(),
            client_address,
            peer_address,
            http_address,
            data_dir,
            log_file,
            process: None,
            ..self.clone()
        })
    }
}

impl ProcessCluster {
    /// Starts a process that the cluster does not look after, with the extras of its name. It stops when
    /// the child is dropped.
    ///
    /// # Errors
    /// [`LaunchError`].
    pub fn start_beside(&self, node: &NodeState) -> Result<Child, LaunchError> {
        // Only the first node founds a cluster.
        self.spawn(&self.state()?, 1, node)
    }
}
