//! Keeps the signing keys of OIDC issuers in the data directory, and asks other nodes for theirs.

use std::sync::{Arc, Weak};
use std::time::Duration;

use anchorhold_consensus::seams::BoxFuture;
use anchorhold_model::catalog::{Issuer, NodeState};
use futures::future::join_all;

use super::data_dir::DataDir;
use crate::core::Core;
use crate::protocol::{NodeReply, NodeRequest};
use crate::token::key_store::StoredKeySet;

/// Shorter than a call's wait for an issuer's keys.
const ASK_TIMEOUT: Duration = Duration::from_secs(1);

/// Loads the stored keys, and has every later change saved.
pub(super) fn open(core: &Arc<Core>, data_dir: &Arc<DataDir>) {
    let (weak_core, weak_dir) = (Arc::downgrade(core), Arc::downgrade(data_dir));
    let save = move |sets: &[Arc<StoredKeySet>]| {
        let Some((core, data_dir)) = weak_core.upgrade().zip(weak_dir.upgrade()) else {
            return false;
        };
        let saved = core.offload.blocking(|| data_dir.set_issuer_keys(sets));
        if let Err(error) = &saved {
            tracing::warn!(%error, "cannot save the signing keys of OIDC issuers");
        }
        saved.is_ok()
    };
    let weak_core = Arc::downgrade(core);
    let ask = move |issuer: &Issuer| -> BoxFuture<'static, Vec<String>> {
        let request = NodeRequest::IssuerKeys(issuer.url.clone(), issuer.audience.clone());
        Box::pin(ask_peers(Weak::clone(&weak_core), request))
    };
    core.key_sets.store.open(data_dir.issuer_keys(), Box::new(save), Box::new(ask));
}

async fn ask_peers(core: Weak<Core>, request: NodeRequest) -> Vec<String> {
    let Some(core) = core.upgrade() else { return Vec::new() };
    let (catalog, mut asked) = (core.catalog(), Vec::new());
    for node in catalog.nodes.values() {
        if node.state != NodeState::Removed && node.node_id != core.place.node {
            asked.push(core.ask_node(node.node_id, &request, ASK_TIMEOUT));
        }
    }
    let replies = join_all(asked).await;
    let exports = replies.into_iter().filter_map(|reply| match reply {
        Ok(NodeReply::IssuerKeys(json)) => json,
        Ok(_) | Err(_) => None,
    });
    exports.collect()
}
