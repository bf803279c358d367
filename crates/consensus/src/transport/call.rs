//! Typed calls between nodes: one request and one response, both encoded with postcard.
//!
//! To add a call, give it a [`CallKind`], implement [`PeerCall`] for its request, and add an arm to
//! the dispatch in `service`. postcard encodes by position and adds nothing for a newtype: the
//! order of fields is part of the wire format, names are not.
//!
//! Not here: Raft messages (`stream`), and calls between servers, whose bytes this crate does not
//! decode ([`Peers::call`], [`Peers::forward`]).

use anchorhold_model::NodeId;
use bytes::Bytes;
use serde::Serialize;
use serde::de::DeserializeOwned;

use super::timeout::PeerTimeout;
use super::{CallKind, Peers};
use crate::error::CallError;
use crate::format::wire::{self, WireError};

/// A request that one node sends to another, outside any Raft group.
pub(crate) trait PeerCall: Serialize + DeserializeOwned {
    /// Identifies the call on the wire. Each kind has one request type.
    const KIND: CallKind;
    /// What a decoding error calls the request.
    const REQUEST_NAME: &'static str;
    /// What a decoding error calls the response.
    const RESPONSE_NAME: &'static str;
    /// What the peer responds with.
    type Response: Serialize + DeserializeOwned;

    /// The response to a request that cannot be decoded, if the response type can carry an error.
    ///
    /// # Errors
    /// By default the decoding error, which fails the call.
    fn on_bad_request(error: WireError) -> Result<Self::Response, WireError> {
        Err(error)
    }
}

/// Why [`Peers::ask`] returned no response.
#[derive(Debug, thiserror::Error)]
pub(crate) enum AskError {
    /// The peer did not respond, or rejected the call.
    #[error(transparent)]
    Call(#[from] CallError),
    /// The peer's response cannot be decoded.
    #[error(transparent)]
    Decode(#[from] WireError),
}

impl Peers {
    /// Sends a request to a peer and decodes its response.
    ///
    /// # Errors
    /// [`AskError`].
    pub(crate) async fn ask<C: PeerCall>(
        &self,
        node: NodeId,
        request: &C,
        timeout: impl Into<PeerTimeout>,
    ) -> Result<C::Response, AskError> {
        let response = self.call(node, C::KIND, wire::encode(request), timeout).await?;
        Ok(wire::decode(C::RESPONSE_NAME, &response)?)
    }
}

/// The receiving side of [`Peers::ask`]: decodes a request, runs `respond` and encodes its result.
///
/// # Errors
/// If the request cannot be decoded and [`PeerCall::on_bad_request`] has no response for that.
pub(crate) async fn serve<C: PeerCall, F: Future<Output = C::Response>>(
    content: &[u8],
    respond: impl FnOnce(C) -> F,
) -> Result<Bytes, WireError> {
    let response = match wire::decode(C::REQUEST_NAME, content) {
        Ok(request) => respond(request).await,
        Err(error) => C::on_bad_request(error)?,
    };
    Ok(wire::encode(&response))
}
