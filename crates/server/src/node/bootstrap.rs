//! Decides whether a node with an empty data directory joins a cluster or creates one.
//!
//! `anchorhold init` stores its request in the data directory, so the request is lost with the disk.
//!
//! Invariants: without a request or the setting `bootstrap`, an empty directory never creates a
//! cluster; a request is dropped once a `join` address has answered as a member; a node that has
//! joined a cluster never creates a catalog.
//!
//! Not here: what the ports answer meanwhile (`waiting`), the join itself (`consensus`).

use std::sync::{Arc, Weak};
use std::time::Duration;

use anchorhold_consensus::{
    Identity, Joined, NodeRegistration, Seams, founder, join_with_failovers, probe_members,
};
use anchorhold_model::catalog::CatalogState;
use anchorhold_tls::HandshakeError;
use futures::future::join_all;
use tokio::sync::watch;

use super::data_dir::DataDir;
use super::waiting::WaitCause;
use crate::config::NodeConfig;
use crate::error::NodeError;

/// Time between two rounds of asking.
const JOIN_PAUSE: Duration = Duration::from_millis(500);
/// Time between two warnings with the same reasons.
const WARNING_PAUSE: Duration = Duration::from_secs(30);

/// Joins a cluster. `None` if this node is to create one.
pub(super) async fn join_or_create(
    config: &NodeConfig,
    data_dir: &DataDir,
    instance: u128,
    registration: &NodeRegistration,
    seams: &Seams,
    cause: &WaitCause,
) -> Result<Option<Joined>, NodeError> {
    if config.bootstrap.is_some() {
        return Ok(None);
    }
    let timeout = Duration::from_secs(config.consensus.join_timeout_s);
    let begun = seams.clock.monotonic();
    let mut warned: Option<(Duration, Vec<String>)> = None;
    loop {
        if data_dir.init_request()?.is_some() {
            let answers = config.join.iter().map(|address| probe_members(address, seams));
            let answers = join_all(answers).await;
            // A node that fails the handshake may be a member. The join below reports it.
            let is_refused =
                |status| HandshakeError::find(status).is_some_and(|it| it.is_permanent());
            if let Some(member) = answers.iter().position(|all| all.iter().any(Result::is_ok)) {
                let member = &config.join[member];
                tracing::warn!("ignoring `anchorhold init`: {member} belongs to a cluster already");
                data_dir.clear_init_request()?;
            } else if !answers
                .iter()
                .flatten()
                .any(|it| it.as_ref().is_err_and(|status| is_refused(status)))
            {
                return Ok(None);
            }
        }
        if config.join.is_empty() {
            return Err(NodeError::Homeless { data_dir: config.data_dir.display().to_string() });
        }
        let error = match join_with_failovers(&config.join, instance, registration, seams).await {
            Ok(joined) => return Ok(Some(joined)),
            Err(error) => error,
        };
        cause.update(&error.reasons);
        let now = seams.clock.monotonic();
        if !timeout.is_zero() && timeout < now.saturating_sub(begun) {
            return Err(error.into());
        }
        if warned
            .as_ref()
            .is_none_or(|(at, why)| *why != error.reasons || *at + WARNING_PAUSE < now)
        {
            tracing::warn!(%error, hint = cause.message(), "cannot join the cluster yet; retrying");
            warned = Some((now, error.reasons));
        }
        tokio::time::sleep(JOIN_PAUSE).await;
    }
}

/// The name under which this node creates the catalog, if it has none yet.
pub(super) fn cluster_to_create(
    config: &NodeConfig,
    data_dir: &DataDir,
    identity: &Identity,
) -> Result<Option<String>, NodeError> {
    if founder(identity.cluster_id, identity.instance).node_id != identity.node_id {
        return Ok(None);
    }
    Ok(config.bootstrap.clone().or(data_dir.init_request()?))
}

/// Removes the request of `anchorhold init` once the cluster exists.
pub(super) async fn clear_request(
    mut catalog: watch::Receiver<Arc<CatalogState>>,
    data_dir: Weak<DataDir>,
) {
    if catalog.wait_for(|catalog| catalog.cluster.is_some()).await.is_ok()
        && let Some(Err(error)) = data_dir.upgrade().map(|it| it.clear_init_request())
    {
        tracing::warn!(%error, "cannot remove the request of `anchorhold init`");
    }
}
