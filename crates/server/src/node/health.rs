//! The gRPC health service.
//!
//! tonic's own answers a `Watch` of an unknown service with NOT_FOUND, and never ends a watch, which
//! holds up a shutdown.
//!
//! Source: gRPC, "Health Checking Protocol".

use std::sync::Arc;
use std::time::Duration;

use futures::StreamExt as _;
use futures::stream::{self, BoxStream};
use tokio::sync::watch;
use tonic::{Request, Response, Status};
use tonic_health::pb::health_check_response::ServingStatus;
use tonic_health::pb::{HealthCheckRequest, HealthCheckResponse, health_server};

use crate::core::Core;

/// Time between two looks at whether the node is ready.
const READINESS_INTERVAL: Duration = Duration::from_millis(250);

/// Reports the node's readiness, as a whole and for each of its services.
pub(super) struct Health {
    services: &'static [&'static str],
    /// Closed when the node stops.
    is_ready: watch::Receiver<bool>,
}

impl Health {
    /// The service, and the task that keeps it current until the node stops.
    pub(super) fn new(
        core: Arc<Core>,
        services: &'static [&'static str],
        mut stopping: watch::Receiver<bool>,
    ) -> (Self, impl Future<Output = ()>) {
        let (sender, is_ready) = watch::channel(false);
        let poll = async move {
            while !*stopping.borrow() && stopping.has_changed().is_ok() {
                let is_ready = core.unready().is_none();
                sender.send_if_modified(|told| std::mem::replace(told, is_ready) != is_ready);
                let _ = tokio::time::timeout(READINESS_INTERVAL, stopping.changed()).await;
            }
            sender.send_replace(false);
        };
        (Self { services, is_ready }, poll)
    }

    fn knows(&self, request: &Request<HealthCheckRequest>) -> bool {
        let service = request.get_ref().service.as_str();
        service.is_empty() || self.services.contains(&service)
    }
}

fn response(is_known: bool, is_ready: bool) -> HealthCheckResponse {
    let status = match (is_known, is_ready) {
        (false, _) => ServingStatus::ServiceUnknown,
        (true, true) => ServingStatus::Serving,
        (true, false) => ServingStatus::NotServing,
    };
    HealthCheckResponse { status: status.into() }
}

#[tonic::async_trait]
impl health_server::Health for Health {
    type WatchStream = BoxStream<'static, Result<HealthCheckResponse, Status>>;

    async fn check(
        &self,
        request: Request<HealthCheckRequest>,
    ) -> Result<Response<HealthCheckResponse>, Status> {
        if !self.knows(&request) {
            return Err(Status::not_found("the node has no service of this name"));
        }
        Ok(Response::new(response(true, *self.is_ready.borrow())))
    }

    async fn watch(
        &self,
        request: Request<HealthCheckRequest>,
    ) -> Result<Response<Self::WatchStream>, Status> {
        let is_known = self.knows(&request);
        let changes =
            stream::unfold((self.is_ready.clone(), None), move |(mut is_ready, last)| async move {
                let is_news = |is_ready: &bool| Some(response(is_known, *is_ready)) != last;
                let next = response(is_known, *is_ready.wait_for(is_news).await.ok()?);
                Some((Ok(next), (is_ready, Some(next))))
            });
        let end = stream::once(async { Err(Status::unavailable("the node is stopping")) });
        Ok(Response::new(changes.chain(end).boxed()))
    }
}
