//! The writers of a flood: each creates anchors through the SDK, one call after the other.
//!
//! They have a thread of their own. On the harness's runtime they would delay its proxies, and so
//! the nodes' heartbeats.

use std::time::Duration;

use anchorhold_client::{Client, ClientConfig, ClientError, Reason, RetryConfig, v1};
use anchorhold_model::{AccountNumber, AnchorId, RequestId};
use anchorhold_proto::convert::pose_from_wire;
use anchorhold_proto::text::uuid_text;
use anyhow::Context as _;
use rand::rngs::StdRng;
use rand::{Rng as _, SeedableRng as _};
use tokio::sync::oneshot;
use tokio::task::JoinSet;

use crate::clock::{RunClock, nanoseconds};
use crate::events::FloodEvent;

/// Fewer than one connection carries, so that all calls reach the nodes.
const WRITERS_PER_CLIENT: u32 = 500;
/// One writer in so many does not repeat a refused call, whose anchors must then never exist.
const IMPATIENT_SHARE: u32 = 20;
/// Ids of refused anchors that one writer keeps, at most.
const REFUSED_IDS_MAX: usize = 500;
/// After an error that names no time to wait.
const PAUSE: Duration = Duration::from_millis(100);

/// One flood.
pub(super) struct Writers {
    pub(super) config: ClientConfig,
    pub(super) account: AccountNumber,
    pub(super) writers: u32,
    pub(super) batch: u32,
    pub(super) lasts: Duration,
    pub(super) seed: u64,
    pub(super) clock: RunClock,
}

/// What writers were told.
#[derive(Default)]
pub(super) struct Written {
    pub(super) event: FloodEvent,
    /// The ids that anchors of refused calls would have.
    pub(super) refused_ids: Vec<String>,
}

struct Writer {
    client: Client,
    account: AccountNumber,
    batch: u32,
    rng: StdRng,
    clock: RunClock,
    end_ns: u64,
}

impl Writers {
    /// Writes until the time is over and every call has ended. Dropping the future stops the thread.
    pub(super) async fn run(self) -> anyhow::Result<Written> {
        let (mut sender, receiver) = oneshot::channel();
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
        std::thread::Builder::new().name("flood".to_owned()).spawn(move || {
            runtime.block_on(async move {
                let written = tokio::select! {
                    written = self.write() => written,
                    () = sender.closed() => return,
                };
                drop(sender.send(written));
            });
        })?;
        receiver.await.context("the flood panicked")?
    }

    async fn write(self) -> anyhow::Result<Written> {
        let Self { config, account, writers, batch, lasts, seed, clock } = self;
        let config = ClientConfig { deadline: ClientConfig::default().deadline, ..config };
        let mut patient = Vec::new();
        for _ in 0..writers.div_ceil(WRITERS_PER_CLIENT) {
            patient.push(Client::connect(config.clone()).await?);
        }
        // The SDK gives up instead of making a pause that outlasts the deadline.
        let pause = config.deadline * 4;
        let retry = RetryConfig { pause_min: pause, pause_max: pause, ..config.retry };
        let impatient = Client::connect(ClientConfig { retry, ..config }).await?;
        let begin_ns = clock.now_ns();
        let end_ns = begin_ns + nanoseconds(lasts);
        let (mut tasks, mut seeds) = (JoinSet::new(), StdRng::seed_from_u64(seed));
        for (number, client) in (1..=writers).zip(patient.iter().cycle()) {
            let client = if number.is_multiple_of(IMPATIENT_SHARE) { &impatient } else { client };
            let rng = StdRng::seed_from_u64(seeds.random());
            tasks
                .spawn(Writer { client: client.clone(), account, batch, rng, clock, end_ns }.run());
        }
        let event = FloodEvent { writers, batch, begin_ns, end_ns, ..FloodEvent::default() };
        let mut all = Written { event, refused_ids: Vec::new() };
        while let Some(one) = tasks.join_next().await {
            let one = one??;
            all.event.acknowledged += one.event.acknowledged;
            all.event.refused += one.event.refused;
            all.event.failed += one.event.failed;
            all.refused_ids.extend(one.refused_ids);
        }
        Ok(all)
    }
}

impl Writer {
    async fn run(mut self) -> anyhow::Result<Written> {
        let mut written = Written::default();
        while self.clock.now_ns() < self.end_ns {
            let request_id = RequestId(self.rng.random());
            let poses: Vec<_> = (0..self.batch).map(|_| self.pose()).collect();
            let id = |item: u32| {
                let pose = pose_from_wire(Some(poses[item as usize]))?;
                anyhow::Ok(AnchorId::derive(self.account, &pose, request_id, item, 0).to_string())
            };
            let error = match self.create(request_id, &poses).await {
                Ok(ids) => {
                    // Otherwise the search for refused anchors would prove nothing.
                    if let (0, Some(Some(first))) = (written.event.acknowledged, ids.first()) {
                        anyhow::ensure!(*first == id(0)?, "ids are derived in another way");
                    }
                    if self.clock.now_ns() <= self.end_ns {
                        written.event.acknowledged += ids.iter().flatten().count() as u64;
                    }
                    continue;
                }
                Err(error) => error,
            };
            if error.reason() == Some(Reason::Overloaded) && error.unknown_request_id().is_none() {
                written.event.refused += 1;
                for item in (0..self.batch).take(REFUSED_IDS_MAX - written.refused_ids.len()) {
                    written.refused_ids.push(id(item)?);
                }
            } else {
                written.event.failed += 1;
            }
            tokio::time::sleep(error.retry_after().unwrap_or(PAUSE)).await;
        }
        Ok(written)
    }

    fn pose(&mut self) -> v1::Pose {
        let latitude_deg = f64::asin(self.rng.random_range(-1.0..1.0)).to_degrees();
        v1::Pose::on_earth(latitude_deg, self.rng.random_range(-180.0..180.0), 0.0)
    }

    /// The id of each anchor that was created.
    async fn create(
        &self,
        request_id: RequestId,
        poses: &[v1::Pose],
    ) -> Result<Vec<Option<String>>, ClientError> {
        use v1::batch_create_anchors_result::Result as Item;
        let anchor = |pose: &v1::Pose| v1::Anchor { pose: Some(*pose), ..v1::Anchor::default() };
        let request_id = uuid_text(request_id.0);
        if let [pose] = poses {
            let request = v1::CreateAnchorRequest { anchor: Some(anchor(pose)), request_id };
            return Ok(vec![self.client.create_anchor(request).await?.anchor.map(|it| it.id)]);
        }
        let anchors = poses.iter().map(anchor).collect();
        let request =
            v1::BatchCreateAnchorsRequest { anchors, request_id, ids_only: true, keep_ids: false };
        let results = self.client.batch_create_anchors(request).await?.results.into_iter();
        let id = |result: v1::BatchCreateAnchorsResult| match result.result? {
            Item::Anchor(anchor) => Some(anchor.id),
            Item::Error(_) => None,
        };
        Ok(results.map(id).collect())
    }
}
