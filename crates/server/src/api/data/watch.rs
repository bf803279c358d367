//! `WatchService`: admits a stream, and ends it when this node may not go on.
//!
//! A stream is a task that is at most two responses ahead of its client; they count as the caller's
//! unread bytes. A client that does not read holds it up: it lags in the replicas' histories until they end.
//!
//! Not here: ending a stream with its credential (`response_guard`).

use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use anchorhold_consensus::FORMAT_10;
use anchorhold_model::AccountNumber;
use anchorhold_proto::convert::{WatchSpec, watch_from_wire};
use anchorhold_proto::query::Dialect;
use anchorhold_proto::v1::watch_service_server::WatchService;
use anchorhold_proto::{Failure, Reason, v1};
use futures::StreamExt as _;
use futures::stream::{self, BoxStream};
use metrics::{counter, gauge};
use prost::Message as _;
use tokio::sync::{mpsc, watch};
use tonic::metadata::MetadataMap;
use tonic::{Request, Response, Status};

use super::confinement;
use crate::api::admin::require_finalized;
use crate::api::middleware::service::service;
use crate::api::middleware::{Call, Door};
use crate::coordinator::watch::Watcher;
use crate::deadline::Deadline;
use crate::limits::fair_budget::{Holder, Share};
use crate::limits::permits::{Bounds, Full};
use crate::limits::{overloaded, response_budget};
use crate::shard::follow::Polls;
use crate::telemetry::name;

/// Time without events after which a progress mark is sent.
const SILENCE_MAX: Duration = Duration::from_secs(5);
/// In this header a client that cannot send pings asks for a shorter time, so that it notices a frozen
/// node sooner. The response has the time that applies.
const HEADER_PROGRESS_MS: &str = "anchorhold-progress-ms";
const SILENCE_MIN: Duration = Duration::from_secs(1);
/// How long a client may leave a response unread before what was fetched for it is dropped.
const UNREAD_MAX: Duration = Duration::from_secs(1);
/// When a client that found no room may come back.
const FULL_PAUSE: Duration = Duration::from_secs(1);
/// A watch counts once more for so many bytes of its region: 100 vertices, which take 25 kB of memory.
const REGION_BYTES_PER_WATCH: usize = 1_600;

type ResponseStream = BoxStream<'static, Result<v1::WatchResponse, Status>>;
type Responses = mpsc::Sender<Result<(v1::WatchResponse, Share), Failure>>;

/// The service.
#[derive(Clone)]
pub(crate) struct Watches {
    door: Door,
    polls: Arc<Polls>,
    stopping: watch::Receiver<bool>,
}

/// An admitted request.
struct Opening {
    account: AccountNumber,
    spec: WatchSpec,
    holder: Holder,
    /// As how many watches it counts.
    weight: usize,
    /// For the first response.
    deadline: Deadline,
    /// Time between progress marks.
    silence: Duration,
}

service! {
    impl WatchService for Watches where WatchStream = ResponseStream {
        watch(v1::WatchRequest) -> ResponseStream = raw(Watches::open);
    }
}

impl Watches {
    /// The service behind a door. Its streams end once `stopping` says so.
    pub(crate) fn new(door: Door, stopping: watch::Receiver<bool>) -> Self {
        let polls = Arc::new(Polls::new(Arc::clone(&door.core)));
        Self { door, polls, stopping }
    }

    async fn open(
        &self,
        request: Request<v1::WatchRequest>,
    ) -> Result<Response<ResponseStream>, Status> {
        let silence = silence_of(request.metadata());
        let work = |call: Call, request: v1::WatchRequest| async move {
            let account = call.account()?;
            if request.catch_up {
                require_finalized(&call.core, FORMAT_10, "A watch that catches up")?;
            }
            let region_bytes = request.region.as_ref().map_or(0, v1::Region::encoded_len);
            let weight = 1 + region_bytes / REGION_BYTES_PER_WATCH;
            let cluster_id = call.core.host.identity().cluster_id;
            let (scope, viewer) = (call.caller.scope(), call.caller.viewer().cloned());
            let is_finalized = call.core.host.protocol().has_format(FORMAT_10);
            let dialect = if is_finalized { Dialect::Current } else { Dialect::Previous };
            let spec = watch_from_wire(cluster_id, account.0, scope, viewer, dialect, request)?;
            confinement::check_region(&call, spec.space, spec.region.as_ref())?;
            let holder = Holder::of(&call.caller);
            let deadline = call.deadline;
            let opening = Opening { account, spec, holder, weight, deadline, silence };
            let (sender, mut receiver) = mpsc::channel(1);
            tokio::spawn(self.clone().run(opening, sender));
            let broken = || Failure::new(Reason::Internal, "the watch ended without a response");
            let first = receiver.recv().await.ok_or_else(broken)??;
            let rest = stream::poll_fn(move |context| receiver.poll_recv(context));
            let all = stream::iter([Ok(first)]).chain(rest);
            // From here on the gate counts the bytes.
            Ok(all.map(|next| next.map(|(response, _)| response).map_err(Status::from)).boxed())
        };
        let mut response: Response<ResponseStream> = self.door.call(request, work).await?;
        let silence_ms = u64::try_from(silence.as_millis()).unwrap_or(u64::MAX);
        response.metadata_mut().insert(HEADER_PROGRESS_MS, silence_ms.into());
        Ok(response)
    }

    /// Serves one stream to its end.
    async fn run(self, opening: Opening, responses: Responses) {
        let core = &self.door.core;
        let watches_max = core.current_limits().watches_max;
        let bounds = Bounds::three_quarters_of(watches_max);
        let slot = match core.limiters.watches.try_acquire(Some(opening.account), bounds) {
            Ok(slot) => slot,
            Err(full) => return drop(responses.send(Err(no_room(full))).await),
        };
        let Opening { holder, weight, .. } = &opening;
        let Some(share) = core.limiters.subject_watches.try_take(holder, *weight, watches_max)
        else {
            drop(slot);
            let message = "the node serves as many watches of this subject or account as it may";
            let failure = overloaded("subject_watches", message, FULL_PAUSE);
            return drop(responses.send(Err(failure)).await);
        };
        gauge!(name::WATCHES_OPEN).increment(1);
        let mut stopping = self.stopping.clone();
        let stopped = async move { drop(stopping.wait_for(|stopping| *stopping).await) };
        let leave = |why: &str| {
            let message = format!("this node {why}: resume the watch at another one");
            Some(Failure::new(Reason::NodeStopping, message))
        };
        let failure = tokio::select! {
            biased;
            () = responses.closed() => None,
            () = stopped => leave("stops"),
            _ = core.host.fenced() => leave("is fenced by a region failover"),
            Err(failure) = self.stream(opening, &responses) => Some(failure),
        };
        if let Some(failure) = failure {
            counter!(name::WATCHES_ENDED_TOTAL, "reason" => failure.reason.as_str()).increment(1);
            // A client that has left needs no reason.
            let _ = responses.send(Err(failure)).await;
        }
        drop((share, slot));
        gauge!(name::WATCHES_OPEN).decrement(1);
    }

    async fn stream(&self, opening: Opening, responses: &Responses) -> Result<Infallible, Failure> {
        let Opening { account, spec, holder, deadline, silence, .. } = opening;
        let events = counter!(name::WATCH_EVENTS_TOTAL);
        let mut watcher = Watcher::start(Arc::clone(&self.polls), account, spec, &deadline).await?;
        let mut response = watcher.mark();
        loop {
            let unsent = &self.door.core.limiters.unsent;
            let unread = response_budget::hold(unsent, &holder, response.encoded_len());
            let room = match tokio::time::timeout(UNREAD_MAX, responses.reserve()).await {
                Ok(room) => room,
                Err(_) => {
                    watcher.pause();
                    responses.reserve().await
                }
            };
            let room = room.map_err(|_| Failure::new(Reason::Internal, "the client has left"))?;
            events.increment(response.events.len() as u64);
            room.send(Ok((response, unread)));
            self.door.core.check_unread_of(&holder)?;
            response = watcher.next(silence).await?;
        }
    }
}

fn silence_of(headers: &MetadataMap) -> Duration {
    let asked = headers.get(HEADER_PROGRESS_MS).and_then(|it| it.to_str().ok()?.parse().ok());
    asked.map_or(SILENCE_MAX, Duration::from_millis).clamp(SILENCE_MIN, SILENCE_MAX)
}

fn no_room(full: Full) -> Failure {
    let (reason, message) = match full {
        Full::Node => ("watches_max", "the node serves as many watches as it may"),
        Full::Account => {
            ("account_watches", "the node serves as many watches of this account as it may")
        }
    };
    overloaded(reason, message, FULL_PAUSE)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_client_chooses_the_time_between_progress_marks_within_bounds() {
        let silence_ms = |asked: &str| {
            let mut headers = MetadataMap::new();
            headers.insert(HEADER_PROGRESS_MS, asked.parse().unwrap());
            silence_of(&headers).as_millis()
        };
        assert_eq!(["0", "1500", "9000", "soon"].map(silence_ms), [1_000, 1_500, 5_000, 5_000]);
        assert_eq!(silence_of(&MetadataMap::new()), SILENCE_MAX);
    }
}
