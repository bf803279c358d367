//! Keeps a copy of a node's data directory from running, and remembers that it was refused.
//!
//! The file `peers` has the catalog's addresses, and after them each address at which this directory
//! was started, in order.
//!
//! Not here: which of two running processes is the copy (`consensus::host::copy_check`).

use std::sync::{Arc, Weak};

use anchorhold_consensus::{Exit, Host, runs_at};
use anchorhold_model::NodeId;
use futures::future::join_all;

use super::NodeSeams;
use super::data_dir::{COPY_FILE, DataDir};
use crate::config::NodeConfig;
use crate::error::NodeError;

/// Own addresses that a directory remembers, at most.
const HISTORY_MAX: usize = 100;

/// Refuses a directory that was refused before, or whose node answers elsewhere. This comes before the
/// peer port is bound, so whoever answers is another process.
pub(super) async fn refuse_copy(
    config: &NodeConfig,
    data_dir: &DataDir,
    seams: &NodeSeams,
) -> Result<(), NodeError> {
    let Some(identity) = data_dir.identity()? else { return Ok(()) };
    let node = identity.node_id;
    if let Some(address) = data_dir.original()? {
        return Err(copied(data_dir, node, address));
    }
    let known = data_dir.peers().into_iter().find(|(id, _)| *id == node).map(|(_, at)| at);
    // A cloned machine may still advertise the name of its original.
    let mut addresses: Vec<String> =
        known.into_iter().chain(config.peer_advertised.clone()).collect();
    addresses.dedup();
    addresses.retain(|address| *address != config.peer_address.to_string());
    let asked = addresses.iter().map(|at| runs_at(&identity, at, &seams.dial, &seams.offload));
    let answers = join_all(asked.collect::<Vec<_>>()).await;
    match addresses.into_iter().zip(answers).find(|(_, runs)| *runs) {
        Some((address, _)) => Err(mark(data_dir, node, address)),
        None => Ok(()),
    }
}

/// Refuses a node that has heard by now that it is a copy.
pub(super) fn check(host: &Host, data_dir: &DataDir) -> Result<(), NodeError> {
    let original = host.original().borrow().clone();
    original.map_or(Ok(()), |address| Err(mark(data_dir, host.identity().node_id, address)))
}

/// Ends the process when it hears that it is a copy.
pub(super) async fn exit_if_copy(host: Host, data_dir: Weak<DataDir>, exit: Arc<dyn Exit>) {
    drop(host.original().wait_for(Option::is_some).await);
    if let Some(Err(error)) = data_dir.upgrade().map(|data_dir| check(&host, &data_dir)) {
        exit.exit(&error.to_string());
    }
}

/// The addresses at which this directory was started.
pub(super) fn history(data_dir: &DataDir, node: NodeId) -> Vec<(NodeId, String)> {
    let mut own = data_dir.peers();
    own.retain(|(id, _)| *id == node);
    // The first is the catalog's. If it is the only one, the directory was started there.
    let first = usize::from(1 < own.len());
    own.split_off(first)
}

/// Adds an address to the history, before the catalog can learn it.
pub(super) fn note_address(data_dir: &DataDir, node: NodeId, address: &str) {
    let (mut peers, mut own) = (data_dir.peers(), history(data_dir, node));
    if own.last().is_some_and(|(_, last)| last == address) {
        return;
    }
    own.push((node, address.to_owned()));
    let mut is_first = true;
    peers.retain(|(id, _)| *id != node || std::mem::take(&mut is_first));
    peers.extend_from_slice(&own[own.len().saturating_sub(HISTORY_MAX)..]);
    if let Err(error) = data_dir.set_peers(&peers) {
        tracing::warn!(%error, "cannot save this node's address");
    }
}

fn mark(data_dir: &DataDir, node: NodeId, address: String) -> NodeError {
    if let Err(error) = data_dir.set_original(&address) {
        tracing::error!(%error, "cannot note that this data directory is a copy");
    }
    // Once the refusal is lifted, this directory may take the place of that one.
    note_address(data_dir, node, &address);
    copied(data_dir, node, address)
}

fn copied(data_dir: &DataDir, node: NodeId, address: String) -> NodeError {
    NodeError::Copied { node, address, marker: data_dir.path().join(COPY_FILE) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_catalogs_address_stays_first_and_the_history_is_bounded() {
        let dir = tempfile::tempdir().unwrap();
        let data = DataDir::open(dir.path()).unwrap();
        let at = |node, address: &str| (NodeId(node), address.to_owned());
        data.set_peers(&[at(1, "a"), at(2, "b")]).unwrap();
        for address in ["c", "c", "a"] {
            note_address(&data, NodeId(1), address);
        }
        assert_eq!(data.peers(), [at(1, "a"), at(2, "b"), at(1, "a"), at(1, "c"), at(1, "a")]);
        for number in 0..HISTORY_MAX {
            note_address(&data, NodeId(1), &number.to_string());
        }
        assert_eq!(data.peers()[..3], [at(1, "a"), at(2, "b"), at(1, "0")]);
        assert_eq!(data.peers().len(), 2 + HISTORY_MAX);
    }
}
