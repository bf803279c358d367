//! Keeps a client in one cluster, whatever its endpoints lead to.
//!
//! The first successful response chooses the cluster. Later requests name it, and the nodes of any
//! other cluster refuse them with WRONG_CLUSTER. The choice ends when every given endpoint has turned
//! out to be in another cluster, as after a restore into new nodes at the old addresses.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::task::{Context, Poll};

use anchorhold_proto::failure::{HEADER_CLUSTER_ID, HEADER_SALVAGE};
use futures::future::BoxFuture;
use parking_lot::RwLock;
use tonic::Status;
use tonic::body::Body;
use tonic::codegen::http::{HeaderMap, HeaderValue, Request, Response};
use tower::Service;

use crate::retry;

/// The cluster that a client keeps to.
#[derive(Default)]
pub(crate) struct ClusterChoice(RwLock<State>);

#[derive(Default)]
struct State {
    chosen: Option<HeaderValue>,
    /// The given endpoints.
    endpoints: BTreeSet<String>,
    /// Addresses whose last response came from another cluster.
    foreign: BTreeSet<String>,
    /// Whether requests ask for the data of fenced nodes.
    is_salvage: bool,
    /// The newest data format that the chosen cluster is known to have; 0 if none is known.
    format: u32,
}

/// A channel whose requests name the chosen cluster.
#[derive(Clone)]
pub(crate) struct Channel {
    pub(crate) inner: tonic::transport::Channel,
    pub(crate) address: Arc<str>,
    pub(crate) choice: Arc<ClusterChoice>,
}

impl ClusterChoice {
    pub(crate) fn add_endpoint(&self, address: &str) {
        self.0.write().endpoints.insert(address.to_owned());
    }

    pub(crate) fn ask_for_salvage(&self) {
        self.0.write().is_salvage = true;
    }

    /// Says in a request's headers which cluster it is meant for.
    fn address(&self, request: &mut HeaderMap) {
        let state = self.0.read();
        if let Some(chosen) = state.chosen.clone() {
            request.insert(HEADER_CLUSTER_ID, chosen);
        }
        if state.is_salvage {
            request.insert(HEADER_SALVAGE, HeaderValue::from_static("true"));
        }
    }

    pub(crate) fn known_format(&self) -> u32 {
        self.0.read().format
    }

    pub(crate) fn note_format(&self, format: u32) {
        let state = &mut *self.0.write();
        state.format = state.format.max(format);
    }

    pub(crate) fn is_made(&self) -> bool {
        self.0.read().chosen.is_some()
    }

    /// Takes in the headers of a response. `false` if it is a success in another cluster.
    fn note(&self, address: &str, response: &HeaderMap) -> bool {
        let Some(id) = response.get(HEADER_CLUSTER_ID) else { return true };
        {
            let state = self.0.read();
            if state.chosen.as_ref() == Some(id) && !state.foreign.contains(address) {
                return true;
            }
        }
        // A call that fails at once has its status in the headers.
        let is_failure = response.contains_key(Status::GRPC_STATUS);
        let state = &mut *self.0.write();
        if state.chosen.is_none() && !is_failure {
            // A copy, which does not keep the connection's buffer alive.
            state.chosen = HeaderValue::from_bytes(id.as_bytes()).ok();
        }
        if state.chosen.as_ref().is_none_or(|chosen| chosen == id) {
            state.foreign.remove(address);
            return true;
        }
        if state.foreign.insert(address.to_owned()) {
            tracing::warn!(address, "this endpoint belongs to another cluster and is not used");
        }
        if state.endpoints.is_subset(&state.foreign) {
            tracing::warn!("all endpoints belong to another cluster now, which is used instead");
            (state.chosen, state.foreign, state.format) = Default::default();
        }
        is_failure
    }
}

impl Service<Request<Body>> for Channel {
    type Response = Response<Body>;
    type Error = tonic::transport::Error;
    type Future = BoxFuture<'static, Result<Self::Response, Self::Error>>;

    fn poll_ready(&mut self, context: &mut Context<'_>) -> Poll<Result<(), Self::Error>> {
        self.inner.poll_ready(context)
    }

    fn call(&mut self, mut request: Request<Body>) -> Self::Future {
        self.choice.address(request.headers_mut());
        let (choice, address) = (Arc::clone(&self.choice), Arc::clone(&self.address));
        let response = self.inner.call(request);
        Box::pin(async move {
            let response = response.await?;
            if let Some(status) = retry::proxy_failure(&address, &response) {
                return Ok(status.into_http());
            }
            if choice.note(&address, response.headers()) {
                return Ok(response);
            }
            // The request left before the choice was made. A stream must not stay there.
            Ok(Status::unavailable(format!("{address} belongs to another cluster")).into_http())
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_first_success_chooses_the_cluster_until_all_endpoints_are_in_another() {
        let choice = ClusterChoice::default();
        ["a", "b"].into_iter().for_each(|address| choice.add_endpoint(address));
        let note = |address, id, is_failure: bool| {
            let mut headers = HeaderMap::new();
            headers.insert(HEADER_CLUSTER_ID, HeaderValue::from_static(id));
            headers.extend(is_failure.then_some((Status::GRPC_STATUS, HeaderValue::from(14))));
            let is_used = choice.note(address, &headers);
            (is_used, choice.0.read().chosen.clone())
        };
        let chosen = |id| Some(HeaderValue::from_static(id));
        assert_eq!(note("a", "new", true), (true, None));
        assert_eq!(note("b", "old", false), (true, chosen("old")));
        assert_eq!(note("a", "new", false), (false, chosen("old")));
        assert_eq!(note("a", "old", false), (true, chosen("old")));
        assert_eq!(note("b", "new", true), (true, chosen("old")));
        choice.note_format(10);
        assert_eq!(note("a", "new", true), (true, None));
        assert_eq!(choice.known_format(), 0, "the next cluster may have an earlier format");
        assert_eq!(note("a", "new", false), (true, chosen("new")));
    }
}
