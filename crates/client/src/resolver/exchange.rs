//! The calls for one frame. They borrow nothing from the resolver, so they can go on while it takes others.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use anchorhold_proto::limits::BATCH_ITEMS_MAX;
use bytes::Bytes;
use futures::future::BoxFuture;
use tokio::sync::Notify;
use tokio::task::JoinHandle;
use tokio::time::{Instant, timeout_at};
use tonic::Code;

use super::local::{Local, Purpose};
use super::schedule::{Plan, Schedule};
use super::search::NEAR_MISS_INLIERS;
use super::{SMALL_SIDE_PX, needs_larger_frame};
use crate::frame::{compressed, shrink_frame};
use crate::{Client, ClientError, Reason, v1};

/// Anchors that are listed for one result whose links do not fit a response.
const LISTED_MAX: usize = 1_000;

/// Calls that have not begun.
pub(super) struct Calls {
    pub(super) future: BoxFuture<'static, Finished>,
    /// Is notified when the work leaves the device.
    asks_node: Arc<Notify>,
}

#[derive(Debug)]
pub(super) enum Finished {
    Localized(Box<(Exchange, Result<v1::LocalizeResponse, ClientError>)>),
    /// By id; `None` is gone.
    Read(BTreeMap<String, Option<v1::Anchor>>),
}

/// What localizing a frame needs. The resolver takes `schedule` back at the end.
#[derive(Debug)]
pub(super) struct Exchange {
    pub(super) client: Client,
    pub(super) local: Option<Arc<dyn Local>>,
    pub(super) purpose: Purpose,
    pub(super) plan: Plan,
    pub(super) request: v1::LocalizeRequest,
    pub(super) schedule: Schedule,
    pub(super) evidence: Bytes,
}

impl Exchange {
    pub(super) fn start(mut self, frame: v1::Observation) -> Calls {
        let asks_node = Arc::new(Notify::new());
        let notified = Arc::clone(&asks_node);
        let future = Box::pin(async move {
            let response = self.localize(frame, &notified).await;
            Finished::Localized(Box::new((self, response)))
        });
        Calls { future, asks_node }
    }

    /// Sends a frame small, and then in full if that may help and the schedule allows it.
    async fn localize(
        &mut self,
        frame: v1::Observation,
        asks_node: &Notify,
    ) -> Result<v1::LocalizeResponse, ClientError> {
        let small = shrink_frame(frame.clone(), SMALL_SIDE_PX);
        let shorter_px = small.camera.as_ref().map_or(0, |it| it.width.min(it.height));
        if small.pixels.len() < frame.pixels.len() && SMALL_SIDE_PX / 4 <= shorter_px {
            let response = self.send(small, self.plan.is_search, asks_node).await?;
            let is_near = !response.anchors.is_empty()
                || response.misses.iter().any(|miss| NEAR_MISS_INLIERS <= miss.inliers);
            if !needs_larger_frame(&response) || !self.schedule.take_large(&self.plan, is_near) {
                return Ok(response);
            }
            self.evidence = response.evidence;
        }
        self.send(frame, false, asks_node).await
    }

    async fn send(
        &self,
        frame: v1::Observation,
        is_first: bool,
        asks_node: &Notify,
    ) -> Result<v1::LocalizeResponse, ClientError> {
        let mut request = v1::LocalizeRequest {
            observation: Some(frame),
            first_search_only: self.request.first_search_only || is_first,
            time_s: Some(self.plan.time),
            evidence: self.evidence.clone(),
            ..self.request.clone()
        };
        if let Some(local) = &self.local {
            return local.localize(request, self.purpose, asks_node).await;
        }
        request.observation = request.observation.map(compressed);
        self.client.localize_for_resolver(request).await
    }
}

/// Lists anchors, and reads those of `by_id` that no listing has. What fails is left out.
pub(super) fn read(
    client: Client,
    listings: Vec<v1::ListAnchorsRequest>,
    mut by_id: v1::BatchGetAnchorsRequest,
    gone: Vec<String>,
) -> Calls {
    let asks_node = Arc::new(Notify::new());
    if !listings.is_empty() || !by_id.ids.is_empty() {
        asks_node.notify_one();
    }
    let mut read = BTreeMap::from_iter(gone.into_iter().map(|id| (id, None)));
    let future = Box::pin(async move {
        for listing in listings {
            let mut pages = client.list_all(listing);
            for _ in 0..LISTED_MAX {
                let Ok(Some(anchor)) = pages.next().await else { break };
                read.insert(anchor.id.clone(), Some(anchor));
            }
        }
        by_id.ids.retain(|id| !read.contains_key(id));
        for ids in by_id.ids.chunks(BATCH_ITEMS_MAX) {
            let request =
                v1::BatchGetAnchorsRequest { ids: ids.to_vec(), read: by_id.read.clone() };
            let Ok(response) = client.batch_get_anchors(request).await else { break };
            read.extend(response.results.into_iter().filter_map(|it| match it.result? {
                v1::batch_get_anchors_result::Result::Anchor(anchor) => Some((it.id, Some(anchor))),
                v1::batch_get_anchors_result::Result::Error(error) => {
                    let gone =
                        [Reason::AnchorNotFound, Reason::OutsideScope].map(|it| it.to_string());
                    gone.contains(&error.reason).then_some((it.id, None))
                }
            }));
        }
        Finished::Read(read)
    });
    Calls { future, asks_node }
}

/// Calls that run in a task, which ends when this is dropped.
#[derive(Debug)]
pub(super) struct InFlight {
    task: JoinHandle<Finished>,
    asks_node: Arc<Notify>,
    pub(super) has_asked_node: bool,
}

impl InFlight {
    pub(super) fn spawn(Calls { future, asks_node }: Calls) -> Self {
        Self { task: tokio::spawn(future), asks_node, has_asked_node: false }
    }

    pub(super) fn is_finished(&self) -> bool {
        self.task.is_finished()
    }

    /// Waits for the device as long as it takes, and for nodes until `deadline`. If that is not set, it becomes
    /// `limit` after the first call to a node. Without a limit it waits for nodes too as long as they take.
    pub(super) async fn wait(
        &mut self,
        limit: Option<Duration>,
        deadline: &mut Option<Instant>,
    ) -> Result<Option<Finished>, ClientError> {
        let joined = tokio::select! {
            biased;
            () = self.asks_node.notified() => {
                self.has_asked_node = true;
                match limit.map(|limit| *deadline.get_or_insert(Instant::now() + limit)) {
                    Some(deadline) => timeout_at(deadline, &mut self.task).await.ok(),
                    None => Some((&mut self.task).await),
                }
            }
            joined = &mut self.task => Some(joined),
        };
        joined.transpose().map_err(|error| ClientError::local(Code::Internal, error.to_string()))
    }
}

impl Drop for InFlight {
    fn drop(&mut self) {
        self.task.abort();
    }
}
