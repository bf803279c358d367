//! A consumer that keeps a copy of the account by a watch that catches up.
//!
//! While faults run it is stopped for longer than the histories reach, and often before it has caught up.
//! In the end its copy must equal a listing.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use anchorhold_proto::v1::WatchEventType::{Deleted, Expired, Left};
use anchorhold_proto::v1::watch_service_client::WatchServiceClient;
use anchorhold_proto::{reason_of, v1};
use rand::Rng as _;
use tokio::time::{sleep, timeout};
use tonic::Status;

use super::{Clients, TRY_TIMEOUT};
use crate::world::NODES;

/// How long the last tries may take: a history counts as gone only after 10 s if a replica does not say so.
const LAST_TRY_TIMEOUT: Duration = Duration::from_secs(15);

/// The consumer's state, which it stores after each response.
#[derive(Default)]
pub(super) struct Consumer {
    anchors: BTreeMap<String, v1::Anchor>,
    resume_token: String,
}

impl Consumer {
    /// Runs now and then, until the faults end.
    pub(super) async fn run(clients: Arc<Clients>) -> Self {
        let (mut consumer, mut random) = (Self::default(), clients.world.random("consumer", 0));
        while clients.pause(random.random_range(50..1_500)).await {
            let (node, lasts_ms) = (random.random_range(0..NODES), random.random_range(20..600));
            let lasts = Duration::from_millis(lasts_ms);
            // It is killed when its time is up.
            let _ = timeout(lasts, consumer.catch_up(&clients, node)).await;
        }
        consumer
    }

    /// Catches up, and compares the copy with a listing. Nothing may be written meanwhile.
    pub(super) async fn check(mut self, clients: &Clients) {
        let mut random = clients.world.random("consumer", 1);
        let listed = loop {
            let node = random.random_range(0..NODES);
            if timeout(LAST_TRY_TIMEOUT, self.catch_up(clients, node)).await == Ok(true)
                && let Ok(Ok(listed)) = timeout(LAST_TRY_TIMEOUT, list(clients, node)).await
            {
                break listed;
            }
            sleep(TRY_TIMEOUT / 10).await;
        };
        let mut ids = listed.keys().chain(self.anchors.keys());
        if let Some(id) = ids.find(|id| listed.get(*id) != self.anchors.get(*id)) {
            let [own, stored] = [&self.anchors, &listed].map(|it| it.get(id).map(|it| it.revision));
            let what = format!("the copy has {id} at revision {own:?}, a listing at {stored:?}");
            clients.world.violate(what);
        }
    }

    /// Returns whether it has caught up.
    async fn catch_up(&mut self, clients: &Clients, node: usize) -> bool {
        let Err(status) = self.follow(clients, node).await else { return true };
        if reason_of(&status).is_some_and(|reason| !reason.is_transient()) {
            clients.world.violate(format!("a watch that catches up was answered {status:?}"));
        }
        false
    }

    async fn follow(&mut self, clients: &Clients, node: usize) -> Result<(), Status> {
        let (channel, key) = (clients.channels[node].clone(), clients.key.clone());
        let request = v1::WatchRequest {
            include_existing: true,
            catch_up: true,
            resume_token: self.resume_token.clone(),
            ..v1::WatchRequest::default()
        };
        let mut client = WatchServiceClient::with_interceptor(channel, key);
        let mut responses = client.watch(request).await?.into_inner();
        while let Some(response) = responses.message().await? {
            if let Some(listed) = &response.listed {
                self.anchors.retain(|id, _| !listed.removes(id));
                clients.world.history.lock().unchanged += listed.unchanged.len();
            }
            for event in response.events {
                let is_removal = matches!(event.r#type(), Deleted | Expired | Left);
                let anchor = event.anchor.unwrap_or_default();
                if is_removal {
                    self.anchors.remove(&anchor.id);
                } else {
                    self.anchors.insert(anchor.id.clone(), anchor);
                }
            }
            self.resume_token = response.resume_token;
            if !response.existing_pending {
                return Ok(());
            }
        }
        Err(Status::unavailable("the stream has ended"))
    }
}

async fn list(clients: &Clients, node: usize) -> Result<BTreeMap<String, v1::Anchor>, Status> {
    let mut request = v1::ListAnchorsRequest { page_size: 1_000, ..Default::default() };
    let mut anchors = BTreeMap::new();
    loop {
        let page = clients.anchors(node).list_anchors(request.clone()).await?.into_inner();
        anchors.extend(page.anchors.into_iter().map(|anchor| (anchor.id.clone(), anchor)));
        if page.next_page_token.is_empty() {
            return Ok(anchors);
        }
        request.page_token = page.next_page_token;
    }
}
