//! Asks the given endpoints for their clusters, where using the wrong one would go unnoticed.
//!
//! An account's key is valid in one cluster, so the key decides. An admin key may be valid in both, so
//! an administrator's change is refused. Not here: keeping to one cluster (`cluster`).

use std::sync::Arc;
use std::sync::atomic::Ordering;

use anchorhold_proto::{Failure, Reason, ReceivedFailure};
use futures::future::join_all;
use tokio::time::timeout;
use tonic::Status;

use super::{Progress, Transport};
use crate::ClientError;
use crate::channel::Node;

impl Transport {
    /// Fails if the endpoints belong to different clusters. Once they did not, they are not asked again.
    pub(super) async fn check_one_cluster(&self) -> Result<(), ClientError> {
        if self.is_one_cluster.load(Ordering::Relaxed) {
            return Ok(());
        }
        let clusters = self.clusters().await;
        if clusters.windows(2).all(|pair| pair[0].1 == pair[1].1) {
            self.is_one_cluster.store(true, Ordering::Relaxed);
            return Ok(());
        }
        let each = clusters.iter().map(|(node, id)| format!("{} to {id}", node.address));
        let each = each.collect::<Vec<_>>().join(", ");
        let message = format!("the endpoints belong to different clusters: {each}");
        let status = Status::from(Failure::new(Reason::WrongCluster, message));
        Err(ClientError::of(ReceivedFailure::of_status(&status), 0))
    }

    /// If a node does not know the credential, sends the next try to an endpoint of another cluster,
    /// once. Returns whether there is one.
    pub(super) async fn try_other_cluster(
        &self,
        progress: &mut Progress,
        node: &Node,
        failure: &ReceivedFailure,
    ) -> bool {
        if failure.reason != Some(Reason::CredentialInvalid)
            || self.pool.choice.is_made()
            || std::mem::replace(&mut progress.has_compared_clusters, true)
        {
            return false;
        }
        progress.redirect = Box::pin(self.in_other_cluster(node)).await;
        progress.redirect.is_some()
    }

    async fn in_other_cluster(&self, refusing: &Node) -> Option<Arc<Node>> {
        let clusters = self.clusters().await;
        let (_, own) = clusters.iter().find(|(node, _)| node.address == refusing.address)?;
        let (other, _) = clusters.iter().find(|(_, id)| id != own)?;
        let (one, two) = (&refusing.address, &other.address);
        tracing::warn!("the endpoints {one} and {two} belong to different clusters");
        Some(Arc::clone(other))
    }

    /// The cluster of each given endpoint that names one in time; nothing if there is only one endpoint.
    async fn clusters(&self) -> Vec<(Arc<Node>, String)> {
        let endpoints = self.pool.endpoints();
        if endpoints.len() < 2 {
            return Vec::new();
        }
        let time = self.config.retry.connect_timeout.min(self.config.deadline / 4);
        let asked = endpoints.into_iter().map(|node| async move {
            let connection = node.connection().get();
            let id = timeout(time, connection.cluster_id()).await.ok()??;
            Some((node, id))
        });
        join_all(asked).await.into_iter().flatten().collect()
    }
}
