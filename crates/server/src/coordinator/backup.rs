//! Takes a backup's reads to the node that holds their view, so that a client needs to reach only one.
//!
//! Not here: the view (`shard::view`), who may read which account (`api::backup`).

use anchorhold_model::{KeyRange, NodeId};
use anchorhold_proto::{Failure, Reason};
use prost::Message;

use super::reads::Get;
use super::router::{Router, linearizable};
use crate::core::Core;
use crate::deadline::Deadline;
use crate::protocol::{self, NodeReply, NodeRequest, ViewRequest};
use crate::shard::view;

/// Opens a view of the shard that owns the first key of a range, and reads its first page.
pub(crate) async fn open<Response: Message + Default>(
    core: &Core,
    range: KeyRange,
    deadline: &Deadline,
) -> Result<Response, Failure> {
    // A linearizable read of nothing finds a replica that has applied every acknowledged write.
    let router = Router { core, read: &linearizable(), deadline };
    let (_, seen) = router.at_key(range.start, |read| Get(Vec::new(), read)).await?;
    ask(core, seen.node, ViewRequest::Open { range, seen }, deadline).await
}

/// Sends a request to the node that holds its view.
pub(crate) async fn ask<Response: Message + Default>(
    core: &Core,
    node: NodeId,
    request: ViewRequest,
    deadline: &Deadline,
) -> Result<Response, Failure> {
    let answer = if node == core.place.node {
        view::serve(core, &request)
    } else {
        forward(core, node, request, deadline).await
    };
    let decode = |bytes: Vec<u8>| {
        Response::decode(bytes::Bytes::from(bytes)).map_err(|error| error.to_string())
    };
    answer.and_then(decode).map_err(|why| Failure::new(Reason::ViewLost, why))
}

async fn forward(
    core: &Core,
    node: NodeId,
    request: ViewRequest,
    deadline: &Deadline,
) -> Result<Vec<u8>, String> {
    let request = protocol::encode(&NodeRequest::View(request)).map_err(|it| it.to_string())?;
    let answer = core.host.forward(node, request, deadline.remaining()).await;
    let answer =
        answer.map_err(|_| format!("node {node}, which holds the view, does not answer"))?;
    let Ok(NodeReply::View(answer)) = protocol::decode(&answer) else {
        return Err(format!("node {node} cannot serve the view"));
    };
    answer
}
