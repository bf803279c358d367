//! Sends the updates of `import --update`: in one batch, or one by one until the cluster is finalized.

use std::time::Duration;

use anchorhold_client::v1::batch_update_anchors_result::Result as Item;
use anchorhold_client::{Client, ClientError, Reason, v1};
use anchorhold_proto::text;
use futures::{StreamExt as _, stream};
use tokio::time::{Instant, sleep};

use crate::transfer::import::BATCH_DEADLINE;

/// The data format that has `BatchUpdateAnchors`.
const BATCH_FORMAT: u32 = 10;
/// Before a batch is sent again, unless the node names a time.
const PAUSE: Duration = Duration::from_millis(100);

/// Why each update has failed, if it has.
pub(super) async fn update_all(
    client: &Client,
    requests: Vec<v1::UpdateAnchorRequest>,
    parallel: usize,
) -> anyhow::Result<Vec<Option<ClientError>>> {
    if requests.is_empty() {
        return Ok(Vec::new());
    }
    if client.has_format(BATCH_FORMAT).await? {
        return update_batch(client, requests).await;
    }
    let calls: Vec<_> = requests.into_iter().map(|it| client.update_anchor(it)).collect();
    let (mut replies, mut errors) = (stream::iter(calls).buffered(parallel.max(1)), Vec::new());
    while let Some(reply) = replies.next().await {
        errors.push(reply.err());
    }
    Ok(errors)
}

/// Sends a batch under one request id until every item is settled.
async fn update_batch(
    client: &Client,
    requests: Vec<v1::UpdateAnchorRequest>,
) -> anyhow::Result<Vec<Option<ClientError>>> {
    let request_id = text::uuid_text(rand::random());
    let batch = v1::BatchUpdateAnchorsRequest { requests, request_id, ids_only: true };
    let deadline = Instant::now() + BATCH_DEADLINE;
    loop {
        let results = client.batch_update_anchors(batch.clone()).await?.results;
        let is_whole =
            results.len() == batch.requests.len() && results.iter().all(|it| it.result.is_some());
        anyhow::ensure!(is_whole, "the node answered for other anchors");
        let errors: Vec<_> = results.iter().map(error_of).collect();
        let transient =
            errors.iter().flatten().find(|it| it.reason().is_some_and(Reason::is_transient));
        match transient.map(ClientError::retry_after).filter(|_| Instant::now() < deadline) {
            Some(pause) => sleep(pause.unwrap_or(PAUSE)).await,
            None => return Ok(errors),
        }
    }
}

fn error_of(result: &v1::BatchUpdateAnchorsResult) -> Option<ClientError> {
    let Some(Item::Error(error)) = &result.result else { return None };
    // An earlier try has updated an anchor that is deleted now.
    Some(ClientError::from(error)).filter(|error| error.reason() != Some(Reason::AnchorDeleted))
}
