//! Anchors that are created, updated and deleted or expire, and watchers that mirror them.
//!
//! Watchers come in threes: one of everything, one of the anchors with an even value, which updates move
//! in and out, and one that keeps starting again, so that existing anchors join changes under load. Each
//! drops its stream now and then, and resumes from its token at the next node. A *consumer* is a further
//! watcher that runs briefly, is stopped for long, and catches up.

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use anchorhold_client::v1::WatchEventType as Type;
use anchorhold_client::{Watch, v1};
use anchorhold_proto::text::uuid_text;
use anyhow::{Context as _, bail};
use rand::rngs::StdRng;
use rand::{Rng as _, SeedableRng as _};
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, timeout};

use super::WatchConfig;
use super::population::{anywhere, wall_time_in};
use super::running::ClientTask;
use super::stage::Stage;
use super::wire::{self, Draft, PARITY, Write};
use crate::clock::nanoseconds;
use crate::history::watch::{EventKind, Seen, WatchRecorder, Watched};
use crate::history::{Outcome, Row};

/// Anchors that one client keeps, about.
const OWN_MAX: usize = 200;
/// Mean time between two resumes of a watcher's own choice, and between two starts.
const RESUME_MEAN: Duration = Duration::from_secs(8);
const RESTART_MEAN: Duration = Duration::from_secs(4);
/// Mean time for which a consumer runs.
const CONSUMING_MEAN: Duration = Duration::from_millis(500);
/// Silence after which a stream counts as drained in the end.
const DRAINED: Duration = Duration::from_secs(2);
/// How long a mirror may differ from the store in the end.
const SETTLE_MAX: Duration = Duration::from_secs(60);
/// Pause after an error.
const PAUSE: Duration = Duration::from_millis(100);

/// The watchers of one workload. Dropping it ends them.
#[derive(Default)]
pub(super) struct Watchers {
    tasks: JoinSet<anyhow::Result<()>>,
    writes_ended: Arc<AtomicBool>,
}

/// One watcher.
struct Watcher {
    stage: Arc<Stage>,
    recorder: Arc<WatchRecorder>,
    number: u32,
    /// For a consumer, the mean time for which it is stopped.
    stop_mean: Option<Duration>,
    watch: Watch,
    mirror: BTreeMap<u128, Row>,
    is_synced: bool,
}

impl Watchers {
    pub(super) fn start(
        config: &WatchConfig,
        stage: &Arc<Stage>,
        history: &Path,
        seed: u64,
    ) -> anyhow::Result<Self> {
        let (recorder, mut watchers) = (Arc::new(WatchRecorder::create(history)?), Self::default());
        for number in 0..config.watchers + config.consumers {
            let is_consumer = config.watchers <= number;
            let watcher = Watcher {
                stop_mean: is_consumer.then(|| Duration::from_millis(config.stop_ms_max) / 2),
                watch: stage.client.watch(request(number, is_consumer, String::new())),
                stage: Arc::clone(stage),
                recorder: Arc::clone(&recorder),
                number,
                mirror: BTreeMap::new(),
                is_synced: false,
            };
            let rng = StdRng::seed_from_u64(!seed ^ u64::from(number));
            watchers.tasks.spawn(watcher.run(rng, Arc::clone(&watchers.writes_ended)));
        }
        Ok(watchers)
    }

    /// Lets each watcher drain its stream and read the store, once nothing is written any more.
    pub(super) async fn finish(&mut self) -> anyhow::Result<()> {
        self.writes_ended.store(true, Ordering::Relaxed);
        while let Some(ended) = self.tasks.join_next().await {
            ended.context("a watcher panicked")??;
        }
        Ok(())
    }
}

fn only_even(watcher: u32) -> bool {
    watcher % 3 == 1
}

fn request(watcher: u32, catch_up: bool, resume_token: String) -> v1::WatchRequest {
    let properties = [(PARITY.to_owned(), "0".to_owned())].into();
    let filter = only_even(watcher).then_some(v1::Filter { properties, ..Default::default() });
    v1::WatchRequest {
        filter,
        include_existing: true,
        catch_up,
        resume_token,
        ..Default::default()
    }
}

impl Watcher {
    async fn run(mut self, mut rng: StdRng, writes_ended: Arc<AtomicBool>) -> anyhow::Result<()> {
        let mut after = |mean: Duration| Instant::now() + mean.mul_f64(rng.random_range(0.0..2.0));
        let resume_mean = if self.is_consumer() { CONSUMING_MEAN } else { RESUME_MEAN };
        let (mut resume_at, mut restart_at) = (after(resume_mean), after(RESTART_MEAN));
        self.restart(None)?;
        while !writes_ended.load(Ordering::Relaxed) {
            self.receive().await?;
            if self.number % 3 == 2 && !self.is_consumer() && restart_at <= Instant::now() {
                restart_at = after(RESTART_MEAN);
                self.restart(None)?;
            } else if resume_at <= Instant::now() {
                let token = self.watch.resume_token().to_owned();
                self.watch =
                    self.stage.client.watch(request(self.number, self.is_consumer(), token));
                let open_at = self.stop_mean.map_or_else(Instant::now, &mut after);
                while Instant::now() < open_at && !writes_ended.load(Ordering::Relaxed) {
                    sleep(PAUSE).await;
                }
                resume_at = after(resume_mean);
            }
        }
        self.settle().await
    }

    fn is_consumer(&self) -> bool {
        self.stop_mean.is_some()
    }

    /// Records the store once the mirror equals it, or has had long enough. Anchors may still expire.
    async fn settle(mut self) -> anyhow::Result<()> {
        let (end, mut store) = (Instant::now() + SETTLE_MAX, None);
        while Instant::now() < end {
            if let Ok(received) = timeout(DRAINED, self.receive()).await {
                received?;
                continue;
            }
            store = self.list().await.or(store);
            if self.is_synced && store.as_ref().is_some_and(|it| it.iter().eq(self.mirror.values()))
            {
                break;
            }
        }
        if self.is_consumer() {
            self.record(Seen::Copy(self.mirror.values().copied().collect()))?;
        }
        store.map_or(Ok(()), |rows| self.record(Seen::End(rows)))
    }

    async fn list(&mut self) -> Option<Vec<Row>> {
        let filter = request(self.number, false, String::new()).filter;
        let list = v1::ListAnchorsRequest { filter, page_size: 1_000, ..Default::default() };
        let (mut pages, mut rows) = (self.stage.client.list_all(list), Vec::new());
        while !pages.is_at_end() {
            rows.extend(wire::rows_of_page(&pages.next_page().await.ok()?)?);
        }
        Some(rows)
    }

    /// Takes in one response, or one error.
    async fn receive(&mut self) -> anyhow::Result<()> {
        let response = match self.watch.next().await {
            Ok(response) => response,
            Err(error) if error.needs_watch_restart() => {
                return self.restart(Some(error.reason_text().to_owned()));
            }
            Err(_) => {
                sleep(PAUSE).await;
                return Ok(());
            }
        };
        if let Some(listed) = &response.listed {
            self.mirror.retain(|id, _| !listed.removes(&uuid_text(*id)));
        }
        for event in response.events {
            let kind = match event.r#type() {
                Type::Existing => EventKind::Existing,
                Type::Created => EventKind::Created,
                Type::Updated => EventKind::Updated,
                Type::Deleted => EventKind::Deleted,
                Type::Expired => EventKind::Expired,
                Type::Entered => EventKind::Entered,
                Type::Left => EventKind::Left,
                Type::Unspecified => bail!("an event of unknown type {}", event.r#type),
            };
            let row = event.anchor.and_then(|it| wire::row_of(&it, 0.0)).unwrap_or(Row::NOTHING);
            if kind.removes() {
                self.mirror.remove(&row.id);
            } else {
                self.mirror.insert(row.id, row);
            }
            if !self.is_consumer() {
                self.record(Seen::Event(kind, row))?;
            }
        }
        if self.is_consumer() {
            self.is_synced = !response.existing_pending;
        } else if !self.is_synced && !response.existing_pending {
            self.is_synced = true;
            self.record(Seen::Synced)?;
        }
        Ok(())
    }

    fn restart(&mut self, after: Option<String>) -> anyhow::Result<()> {
        self.watch.restart();
        self.mirror.clear();
        self.is_synced = false;
        self.record(Seen::Start { only_even: only_even(self.number), after })
    }

    fn record(&self, what: Seen) -> anyhow::Result<()> {
        let at_ns = self.stage.clock.now_ns();
        self.recorder.record(&Watched { watcher: self.number, at_ns, what })
    }
}

/// Creates, updates and deletes its own anchors, and updates those that all clients share: there one entry
/// of the log may change an anchor several times.
pub(super) async fn write(
    mut task: ClientTask,
    config: WatchConfig,
    shared: Vec<u128>,
) -> anyhow::Result<()> {
    let mut own: Vec<u128> = Vec::new();
    while task.turn().await {
        let (what, value): (f64, _) = (task.rng.random(), task.next_value());
        let one = task.rng.random_range(0..own.len().max(1));
        let is_create = own.is_empty() || what < 0.3 && own.len() < OWN_MAX;
        let write = if is_create {
            let live = Duration::from_millis(task.rng.random_range(500..3_000));
            let expire_ns = task.stage.clock.now_ns() + nanoseconds(live);
            let expires = task.rng.random_bool(config.expire_share);
            let expire = expires.then(|| (expire_ns, wall_time_in(live)));
            let position = anywhere(&mut task.rng);
            Write::create(&mut task.rng, Draft { value, position, expire })
        } else if what < 0.45 {
            Write::delete(&mut task.rng, own.swap_remove(one))
        } else {
            let common = shared[task.rng.random_range(0..shared.len())];
            Write::update(&mut task.rng, if what < 0.7 { own[one] } else { common }, value, None)
        };
        let written = task.stage.write(task.number, write).await?;
        if let (true, Some(Outcome::Written { id, .. })) = (is_create, written.outcomes.first()) {
            own.push(*id);
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::workload::wire::Request;

    /// The shared anchors are created by code that knows nothing of watches.
    #[test]
    fn the_filter_passes_every_write_of_an_even_value_and_no_other() {
        let filter = request(1, false, String::new()).filter.unwrap().properties;
        let rng = &mut StdRng::seed_from_u64(1);
        for value in [4, 5] {
            let draft = Draft { value, position: anywhere(rng), expire: None };
            let writes = [
                Write::create(rng, draft),
                Write::create_all(rng, &[draft]),
                Write::update(rng, 7, value, None),
            ];
            for write in writes {
                let anchor = match write.request {
                    Request::Create(request) => request.anchor,
                    Request::Batch(mut request) => request.anchors.pop(),
                    Request::Update(request) => request.anchor,
                    Request::Delete(_)
                    | Request::Host(_)
                    | Request::SetMap(_)
                    | Request::DeleteMap(_) => None,
                };
                let properties = anchor.unwrap().properties;
                let passes = filter.iter().all(|(name, it)| properties.get(name) == Some(it));
                assert_eq!(passes, value == 4, "{properties:?}");
            }
        }
    }
}
