//! Keeps clients from mixing two clusters.
//!
//! Responses name this node's cluster in a header. A client that sends the header back is refused by
//! the nodes of every other cluster, before anything is done.

use anchorhold_consensus::Host;
use anchorhold_proto::failure::{HEADER_CLUSTER_ID, METADATA_CLUSTER_ID};
use anchorhold_proto::text::uuid_text;
use anchorhold_proto::{Failure, Reason};
use axum::http::{HeaderMap, HeaderValue};

use crate::auth::policy::Rule;

/// This node's cluster id as the header has it.
#[derive(Clone)]
pub(super) struct ClusterId(HeaderValue);

impl ClusterId {
    pub(super) fn of(host: &Host) -> Self {
        let text = uuid_text(host.identity().cluster_id);
        Self(HeaderValue::try_from(text).expect("a UUID is ASCII"))
    }

    /// Refuses a request that is meant for another cluster.
    pub(super) fn check(&self, host: &Host, request: &HeaderMap) -> Result<(), Failure> {
        if request.get(HEADER_CLUSTER_ID).is_none_or(|meant| *meant == self.0) {
            return Ok(());
        }
        check_place(host, None)?;
        let own = uuid_text(host.identity().cluster_id);
        let message = format!(
            "the endpoints belong to different clusters: {} is a node of cluster {own}, and this \
             client has used another one",
            host.registration().client_address
        );
        Err(Failure::new(Reason::WrongCluster, message).with(METADATA_CLUSTER_ID, own))
    }

    /// Names the cluster in a response, unless clients should not keep to it.
    pub(super) fn announce(self, host: &Host, response: &mut HeaderMap) {
        if host.misplaced().is_none() {
            response.insert(HEADER_CLUSTER_ID, self.0);
        }
    }
}

/// Refuses calls at a node that has created a second cluster in the place of a member of the first.
pub(super) fn check_place(host: &Host, rule: Option<Rule>) -> Result<(), Failure> {
    match host.misplaced().filter(|_| !rule.is_some_and(|rule| rule.reports_wrong_cluster)) {
        Some(problem) => Err(Failure::new(Reason::WrongCluster, problem)),
        None => Ok(()),
    }
}
