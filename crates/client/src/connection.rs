//! One HTTP/2 connection to a node, and the two ways in which a call goes over it.

use anchorhold_proto::limits::MESSAGE_BYTES_MAX;
use anchorhold_proto::{ReceivedFailure, v1};
use bytes::Bytes;
use prost::Message;
use tokio::time::Instant;
use tonic::client::Grpc;
use tonic::codegen::http::uri::PathAndQuery;
use tonic::metadata::{Ascii, MetadataValue};
use tonic::transport::Channel;
use tonic::{Request, Status};

use crate::codec::{self, EncodedCodec};
use crate::multiplex::Multiplexer;
use crate::retry::Origin;

/// Made when it is first used, and again after a failure.
pub(crate) struct Connection {
    channel: Channel,
    multiplexer: Multiplexer,
}

impl Connection {
    pub(crate) fn new(channel: Channel) -> Self {
        Self { channel, multiplexer: Multiplexer::default() }
    }

    /// Sends an encoded request as a gRPC call of its own. The node is told to answer by `end`.
    pub(crate) async fn unary<Reply: Message + Default + 'static>(
        &self,
        path: &'static str,
        authorization: &MetadataValue<Ascii>,
        body: Bytes,
        end: Instant,
    ) -> Result<Reply, (Origin, ReceivedFailure)> {
        let mut request = Request::new(body);
        request.metadata_mut().insert("authorization", authorization.clone());
        request.set_timeout(end.saturating_duration_since(Instant::now()));
        let mut grpc = Grpc::new(self.channel.clone()).max_decoding_message_size(MESSAGE_BYTES_MAX);
        let failed = |status| (Origin::of(&status), ReceivedFailure::of_status(&status));
        grpc.ready().await.map_err(|error| failed(Status::from_error(Box::new(error))))?;
        let reply = grpc.unary(request, PathAndQuery::from_static(path), EncodedCodec::default());
        Ok(reply.await.map_err(failed)?.into_inner())
    }

    /// The same over the stream that small calls share.
    pub(crate) async fn multiplexed<Reply: Message + Default>(
        &self,
        method: v1::MultiplexedMethod,
        authorization: &MetadataValue<Ascii>,
        body: Bytes,
        end: Instant,
    ) -> Result<Reply, (Origin, ReceivedFailure)> {
        let reply = self.multiplexer.call(&self.channel, authorization, method, body, end).await?;
        codec::decode(reply)
            .map_err(|status| (Origin::Answered, ReceivedFailure::of_status(&status)))
    }
}
