//! Takes a backup's reads to the node that holds their view, so that a client needs to reach only one.
//!
//! Not here: the view (`shard::view`), who may read which account (`api::admin::backup`).

use anchorhold_model::{KeyRange, NodeId};
use anchorhold_proto::{Failure, Reason};
use prost::Message;

use super::reads::Get;
use super::router::{Router, linearizable};
use crate::core::Core;
use crate::deadline::Deadline;
use crate::protocol::backup::{ShardPosition, ViewChanges};
use crate::protocol::{self, NodeReply, NodeRequest, ViewRequest};
use crate::shard::view;

/// Opens a view of the shard that owns the first key of a range, and reads its first page. With
/// `after`, it shows only the changes since then if its node knows them.
pub(crate) async fn open<Response: Message + Default>(
    core: &Core,
    range: KeyRange,
    after: Option<ShardPosition>,
    deadline: &Deadline,
) -> Result<Response, Failure> {
    // A linearizable read of nothing finds a replica that has applied every acknowledged write.
    let router = Router { core, read: &linearizable(), deadline };
    let (_, seen) = router.at_key(range.start, |read| Get(Vec::new(), read)).await?;
    let Some(after) = after else {
        return ask(core, seen.node, ViewRequest::Open { range, seen }, deadline).await;
    };
    let request = ViewChanges { range, seen, after };
    decode(if seen.node == core.place.node {
        view::serve_changes(core, request).await
    } else {
        forward(core, seen.node, &NodeRequest::ViewChanges(request), deadline).await
    })
}

/// Sends a request to the node that holds its view.
pub(crate) async fn ask<Response: Message + Default>(
    core: &Core,
    node: NodeId,
    request: ViewRequest,
    deadline: &Deadline,
) -> Result<Response, Failure> {
    decode(if node == core.place.node {
        view::serve(core, &request)
    } else {
        forward(core, node, &NodeRequest::View(request), deadline).await
    })
}

fn decode<Response: Message + Default>(
    answer: Result<Vec<u8>, String>,
) -> Result<Response, Failure> {
    let decode = |bytes: Vec<u8>| {
        Response::decode(bytes::Bytes::from(bytes)).map_err(|error| error.to_string())
    };
    answer.and_then(decode).map_err(|why| match why.as_str() {
        view::MAP_DAMAGED => Failure::new(Reason::ShardUnavailable, why),
        view::MAP_LOST => Failure::new(Reason::ReplicaDamaged, why),
        _ => Failure::new(Reason::ViewLost, why),
    })
}

async fn forward(
    core: &Core,
    node: NodeId,
    request: &NodeRequest,
    deadline: &Deadline,
) -> Result<Vec<u8>, String> {
    let request = protocol::encode(request).map_err(|it| it.to_string())?;
    let answer = core.host.forward(node, request, deadline.remaining()).await;
    let answer =
        answer.map_err(|_| format!("node {node}, which holds the view, does not answer"))?;
    let Ok(NodeReply::View(answer)) = protocol::decode(&answer) else {
        return Err(format!("node {node} cannot serve the view"));
    };
    answer
}
