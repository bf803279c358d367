//! The gRPC services: one method, one straight path.
//!
//! Every call goes through the [`Door`]: authorize, admit, measure, then the method's own work,
//! which gets plain checked values and gives plain values or a [`Failure`]. Here is also the one
//! place where what a shard says becomes what a client is told.

mod account;
mod account_deletion;
mod admit;
mod alias_repair;
mod anchor;
mod audit_delete;
mod audit_event;
mod audit_target;
pub(crate) mod auth_layer;
mod authorize;
mod backup;
mod batch_delete;
mod build_map;
mod call_stats;
mod cluster;
mod cluster_check;
mod confinement;
pub(crate) mod connect;
mod debug;
mod decommission;
mod failed_auth;
mod feature_map;
pub(crate) mod finalize;
mod issuer;
mod localize;
mod locate;
mod multiplex;
mod names;
mod placement;
mod presplit;
mod quota;
mod recovery;
mod region;
mod reply;
mod request_budget;
mod response_guard;
mod response_limit;
mod routing;
mod salvage;
mod service;
pub(crate) mod status_layer;
mod token;
mod watch;

use std::collections::BTreeMap;
use std::future::Future;
use std::path::PathBuf;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use anchorhold_model::{AccountNumber, Rejection, RequestId, ShardId};
use anchorhold_proto::failure::METADATA_CURRENT_ETAG;
use anchorhold_proto::limits::{PROPERTIES_BYTES_MAX, PROPERTIES_MAX};
use anchorhold_proto::{Failure, Reason, etag};
use metrics::counter;
use parking_lot::RwLock;
use tonic::metadata::MetadataMap;
use tonic::{Code, Request, Response, Status};

use self::admit::Admitted;
use self::audit_event::Action;
use self::authorize::Attempt;
use self::call_stats::Ended;
use self::service::ServiceRequest;
use crate::audit::AuditLog;
use crate::auth::Caller;
use crate::core::Core;
use crate::core::slow_calls::with_slowest_shard;
use crate::deadline::Deadline;
use crate::limits::fair_budget::Holder;
use crate::limits::{OVERLOAD_PAUSE, overloaded};
use crate::telemetry::{MethodMetrics, name};
use crate::token::Verifier;
use crate::token::key_sets::KeySets;

pub use self::account::Accounts;
pub use self::anchor::Anchors;
pub use self::auth_layer::RemoteAddress;
pub use self::backup::Backups;
pub use self::cluster::Cluster;
pub use self::debug::Debugging;
pub use self::finalize::require_finalized;
pub use self::localize::Localizations;
pub use self::locate::Locates;
pub use self::multiplex::Multiplexing;
pub use self::placement::Placement;
pub use self::region::Regions;
pub use self::routing::Routing;
pub use self::token::Tokens;
pub(crate) use self::watch::Watches;

/// What every service holds: the way in.
#[derive(Clone)]
pub struct Door {
    core: Arc<Core>,
    methods: Arc<RwLock<BTreeMap<&'static str, MethodMetrics>>>,
    tokens: Arc<Verifier>,
    audit: Option<Arc<AuditLog>>,
}

/// One authorized call.
pub struct Call {
    /// The node.
    pub core: Arc<Core>,
    /// Who calls.
    pub caller: Caller,
    /// When the answer is of no use any more.
    pub deadline: Deadline,
    /// Bytes of the largest response that the client accepts, if it has said so.
    pub(crate) response_bytes_max: Option<usize>,
    /// Where deletes are logged, if there is an audit log.
    audit: Option<(Arc<AuditLog>, Attempt)>,
}

/// What a client has said about a call beside its message.
#[derive(Clone, Copy)]
struct CallOptions {
    /// What the authorization step let through.
    attempt: Attempt,
    timeout: Option<Duration>,
    /// The part of the timeout that the upload has taken.
    elapsed: Duration,
    response_bytes_max: Option<usize>,
    /// What the call counts for at admission.
    cost: usize,
}

/// A call between [`Door::begin`] and [`Door::finish`].
struct OpenCall<'a> {
    attempt: Attempt,
    account: Option<AccountNumber>,
    begun: Duration,
    /// Who calls, if there is an audit log.
    audited: Option<Caller>,
    /// `None` if it was refused.
    admitted: Option<Admitted<'a>>,
}

/// Kept open for the reply to travel before the client gives up, at most.
const REPLY_MARGIN: Duration = Duration::from_millis(20);

impl Door {
    /// The way into a node.
    pub fn new(core: Arc<Core>) -> Self {
        let tokens = Arc::new(Verifier::new(KeySets::new(Arc::clone(&core.clock))));
        Self { core, methods: Arc::default(), tokens, audit: None }
    }

    /// The same with an audit log in this file, if one is named.
    pub(crate) fn with_audit_log(self, path: Option<PathBuf>) -> Self {
        let (node, clock) = (self.core.place.node, Arc::clone(&self.core.clock));
        Self { audit: path.map(|path| Arc::new(AuditLog::start(path, node, clock))), ..self }
    }

    /// Keeps the signing keys of the trusted OIDC issuers fresh.
    pub(crate) async fn refresh_issuer_keys(self) {
        self.tokens.key_sets.run(self.core.host.catalog()).await;
    }

    /// The node behind it.
    pub fn core(&self) -> &Arc<Core> {
        &self.core
    }

    /// Takes one call from the wire to the wire.
    async fn call<Question: ServiceRequest, Work>(
        &self,
        request: Request<Question>,
        work: impl FnOnce(Call, Question) -> Work,
    ) -> Result<Response<Question::Response>, Status>
    where
        Work: Future<Output = Result<Question::Response, Failure>>,
    {
        let (caller, attempt) = authorization_of(&request)?;
        let arrival = request.extensions().get::<status_layer::Arrival>();
        let now = self.core.clock.monotonic();
        let options = CallOptions {
            attempt,
            timeout: timeout_of(request.metadata()),
            elapsed: arrival.map_or(Duration::ZERO, |arrival| now.saturating_sub(arrival.0)),
            response_bytes_max: response_limit::from_metadata(request.metadata())
                .map_err(|failure| count_failure(attempt.rule.method, failure))?,
            cost: admit::cost(request.get_ref()),
        };
        let question = request.into_inner();
        let log = self.audit.as_deref().filter(|_| attempt.rule.is_audited);
        let action = log.map(|log| Action::begin(log, attempt, &caller, question.target()));
        let answer = self.answer(caller, options, |call| work(call, question)).await;
        if let Some(action) = action {
            action.finish(answer.as_ref().map(Question::created));
        }
        answer.map(Response::new)
    }

    /// Admits a call of somebody who was let in, lets it work and counts it. This is compiled once for
    /// each method, so all that can be is in [`Self::begin`] and [`Self::finish`].
    async fn answer<Answer, Work>(
        &self,
        caller: Caller,
        options: CallOptions,
        work: impl FnOnce(Call) -> Work,
    ) -> Result<Answer, Status>
    where
        Work: Future<Output = Result<Answer, Failure>>,
    {
        let (open, call) = self.begin(caller, options).await;
        let (result, slowest) = match call {
            Ok(call) => {
                let mut work = pin!(with_slowest_shard(work(call)));
                let result = work.as_mut().await;
                (result, work.take_value().and_then(|slowest| slowest.get()))
            }
            Err(failure) => (Err(failure), None),
        };
        self.finish(open, result.as_ref().err(), slowest);
        result.map_err(|failure| count_failure(options.attempt.rule.method, failure))
    }

    async fn begin(
        &self,
        caller: Caller,
        options: CallOptions,
    ) -> (OpenCall<'_>, Result<Call, Failure>) {
        let core = &self.core;
        let begun = core.clock.monotonic();
        let CallOptions { attempt, timeout, elapsed, response_bytes_max, cost } = options;
        let (account, time) =
            (caller.account().ok(), budget(timeout, elapsed, &core.current_limits()));
        let deadline = core.deadline(time);
        let audited = self.audit.is_some().then(|| caller.clone());
        let (admitted, call) = match admit::admit(core, account, (cost, attempt.rule), time).await {
            Ok(admitted) => {
                let (core, audit) = (Arc::clone(core), self.audit.clone().zip(Some(attempt)));
                let call = Call { core, caller, deadline, response_bytes_max, audit };
                (Some(admitted), Ok(call))
            }
            Err(failure) => (None, Err(failure)),
        };
        (OpenCall { attempt, account, begun, audited, admitted }, call)
    }

    fn finish(
        &self,
        open: OpenCall<'_>,
        failure: Option<&Failure>,
        slowest: Option<(Duration, ShardId)>,
    ) {
        let OpenCall { attempt, account, begun, audited, admitted } = open;
        if let Some(admitted) = admitted {
            admitted.end(failure);
        }
        let (method, now) = (attempt.rule.method, self.core.clock.monotonic());
        let took = now.saturating_sub(begun);
        if let Some(account) = account {
            let failure = failure.map(|failure| failure.reason);
            Ended { method, account, slowest, took, failure }.note(&self.core, now);
        }
        self.count(method, failure.is_none(), took);
        if let (Some(failure), Some(caller)) = (failure, audited) {
            self.audit_refusal(attempt, failure, || audit_event::caller(&caller));
        }
    }

    /// Counts a call by handles that are looked up once per method: looking one up by its labels
    /// takes as long as some whole requests.
    fn count(&self, method: &'static str, is_ok: bool, took: Duration) {
        if let Some(metrics) = self.methods.read().get(method) {
            return metrics.note(is_ok, took);
        }
        let mut methods = self.methods.write();
        methods.entry(method).or_insert_with(|| MethodMetrics::of(method)).note(is_ok, took);
    }
}

/// Counts a call that has failed, and makes its status.
fn count_failure(method: &'static str, failure: Failure) -> Status {
    let code = code_text(failure.reason.code());
    counter!(name::RPC_TOTAL, "method" => method, "code" => code).increment(1);
    // Codes only: a message may name what a log must not.
    tracing::debug!(method, reason = failure.reason.as_str(), "a call failed");
    Status::from(failure)
}

/// Whoever came past the gate is known.
fn authorization_of<Question>(request: &Request<Question>) -> Result<(Caller, Attempt), Failure> {
    let extensions = request.extensions();
    let known = extensions.get::<Caller>().cloned().zip(extensions.get::<Attempt>().copied());
    known.ok_or_else(|| Failure::new(Reason::Internal, "nobody has found out who calls"))
}

impl Core {
    /// Refuses another answer to a holder that has left too many unread. Many requests may wait for the
    /// same moment, so a read is checked once more when it can be answered.
    fn check_unread_of(&self, holder: &Holder) -> Result<(), Failure> {
        if self.limiters.unsent.has_room(holder, self.current_limits().unsent_bytes_max) {
            return Ok(());
        }
        let message = "the account, or the token's subject, has left too many responses unread";
        Err(overloaded("unsent_bytes", message, OVERLOAD_PAUSE))
    }
}

impl Call {
    /// The account that the call acts on.
    ///
    /// # Errors
    /// PERMISSION_DENIED for operators.
    pub fn account(&self) -> Result<AccountNumber, Failure> {
        self.caller.account()
    }

    /// Refuses another response to a caller that has left too many unread.
    fn check_unread(&self) -> Result<(), Failure> {
        self.core.check_unread_of(&Holder::of(&self.caller))
    }

    /// Counts further calls in the rate limit of a token's subject, once the size of this one is known.
    fn charge(&self, calls: usize) {
        if let Some(subject) = self.caller.subject_key() {
            let (core, calls) = (&self.core, u32::try_from(calls).unwrap_or(u32::MAX));
            let rate = core.current_limits().subject_calls_per_second;
            core.limiters.subject_calls.charge(&subject, rate, calls, core.clock.monotonic());
        }
    }

    /// The client's name for the request, or a fresh one for this try only.
    pub fn request_id(&self, given: Option<RequestId>) -> RequestId {
        given.unwrap_or_else(|| RequestId(self.core.random()))
    }
}

/// How long a request may take: what the client says, within the node's bounds.
fn budget(client: Option<Duration>, elapsed: Duration, limits: &crate::config::Limits) -> Duration {
    let most = Duration::from_millis(limits.deadline_ms_max);
    match client {
        Some(client) => client.saturating_sub(reply_margin(client) + elapsed).min(most),
        None => Duration::from_millis(limits.deadline_ms_default),
    }
}

/// The part of a client's timeout that is left for the reply to travel.
fn reply_margin(timeout: Duration) -> Duration {
    (timeout / 10).min(REPLY_MARGIN)
}

fn timeout_of(metadata: &MetadataMap) -> Option<Duration> {
    parse_timeout(metadata.get("grpc-timeout")?.to_str().ok()?)
}

/// Reads gRPC's timeout header: up to eight digits and a unit.
///
/// Source: gRPC over HTTP2, "Timeout".
fn parse_timeout(text: &str) -> Option<Duration> {
    let (digits, unit) = text.split_at_checked(text.len().checked_sub(1)?)?;
    if digits.is_empty() || 8 < digits.len() || !digits.bytes().all(|digit| digit.is_ascii_digit())
    {
        return None;
    }
    let number: u64 = digits.parse().ok()?;
    match unit {
        "H" => Some(Duration::from_secs(number * 3_600)),
        "M" => Some(Duration::from_secs(number * 60)),
        "S" => Some(Duration::from_secs(number)),
        "m" => Some(Duration::from_millis(number)),
        "u" => Some(Duration::from_micros(number)),
        "n" => Some(Duration::from_nanos(number)),
        _ => None,
    }
}

fn code_text(code: Code) -> &'static str {
    match code {
        Code::Ok => "OK",
        Code::Cancelled => "CANCELLED",
        Code::Unknown => "UNKNOWN",
        Code::InvalidArgument => "INVALID_ARGUMENT",
        Code::DeadlineExceeded => "DEADLINE_EXCEEDED",
        Code::NotFound => "NOT_FOUND",
        Code::AlreadyExists => "ALREADY_EXISTS",
        Code::PermissionDenied => "PERMISSION_DENIED",
        Code::ResourceExhausted => "RESOURCE_EXHAUSTED",
        Code::FailedPrecondition => "FAILED_PRECONDITION",
        Code::Aborted => "ABORTED",
        Code::OutOfRange => "OUT_OF_RANGE",
        Code::Unimplemented => "UNIMPLEMENTED",
        Code::Internal => "INTERNAL",
        Code::Unavailable => "UNAVAILABLE",
        Code::DataLoss => "DATA_LOSS",
        Code::Unauthenticated => "UNAUTHENTICATED",
    }
}

/// What a client is told when a shard refused a write.
pub fn refused(rejection: &Rejection) -> Failure {
    match rejection {
        // Refresh the routes first.
        Rejection::StaleEpoch { .. } => {
            Failure::new(Reason::StaleEpoch, "the shard has changed; nothing was written")
        }
        // Do not try again.
        Rejection::AnchorNotFound => {
            Failure::new(Reason::AnchorNotFound, "there is no anchor with this id")
        }
        Rejection::FeatureMapNotFound => {
            Failure::new(Reason::FeatureMapNotFound, "the anchor has no feature map")
        }
        Rejection::AnchorExists => {
            Failure::new(Reason::AnchorExists, "the id is taken; use a new request id")
        }
        // Read again first.
        Rejection::VersionMismatch { current } => {
            Failure::new(Reason::EtagMismatch, "the anchor has changed since")
                .with(METADATA_CURRENT_ETAG, etag::of_version(*current))
        }
        // Use a new request id.
        Rejection::RequestIdReused => Failure::new(
            Reason::RequestIdReused,
            "the request id was used for another write; make a new one for each write",
        ),
        // Try again later.
        Rejection::OperationsFull { .. } => {
            Failure::new(Reason::OperationsFull, "the shard remembers as many requests as it may")
                .retry_after(Duration::from_secs(30))
        }
        // Try again soon.
        Rejection::Retired => Failure::new(
            Reason::ShardUnavailable,
            "the account is being laid out anew; nothing was written",
        )
        .retry_after(Duration::from_millis(200)),
        Rejection::Merging | Rejection::InvalidMerge => {
            Failure::new(Reason::ShardUnavailable, "the shard is being merged; nothing was written")
                .retry_after(Duration::from_millis(50))
        }
        Rejection::ClaimExpired { .. } => crate::coordinator::alias::busy(),
        // Use another credential.
        Rejection::OutsideScope => confinement::outside("the anchor or its new position"),
        Rejection::NotCreator => confinement::not_creator(),
        // Name another key.
        Rejection::InvalidSplit => {
            Failure::new(Reason::SplitImpossible, "the shard cannot be split at this key")
        }
        // Import into another account, or without a new layout.
        Rejection::NotEmpty { anchors, operations: _ } => not_empty(*anchors),
        // Create a new anchor instead.
        Rejection::DriftTooFar { distance_m } => Failure::new(
            Reason::DriftTooFar,
            format!(
                "the new pose is {distance_m:.1} m from where the anchor was created, more than \
                 {} m; create a new anchor",
                anchorhold_model::cover::DRIFT_M_MAX
            ),
        ),
        Rejection::SpaceChanged => Failure::new(
            Reason::SpaceChanged,
            "the new pose lies in another space; create a new anchor",
        ),
        // Remove some first.
        Rejection::PropertiesTooLarge { entries, bytes } => Failure::new(
            Reason::PropertiesTooLarge,
            format!(
                "the anchor would have {entries} properties of {bytes} bytes; at most \
                 {PROPERTIES_MAX} of {PROPERTIES_BYTES_MAX} bytes are allowed"
            ),
        ),
        // Change the expiry.
        Rejection::AlreadyExpired => {
            Failure::new(Reason::AlreadyExpired, "the expiry lies in the past")
        }
    }
}

fn not_empty(anchors: u64) -> Failure {
    let message = match anchors {
        0 => format!(
            "the account was written to within the last {} minutes, and retries of that must be \
             answered: it can be laid out after that time",
            anchorhold_model::apply::OPERATION_KEEP_MS / 60_000
        ),
        1 => "a shard of the account holds 1 anchor: only an empty one can be laid out".to_owned(),
        _ => format!(
            "a shard of the account holds {anchors} anchors: only an empty one can be laid out"
        ),
    };
    Failure::new(Reason::AccountNotEmpty, message)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn timeouts_are_read_as_grpc_writes_them() {
        assert_eq!(parse_timeout("5S"), Some(Duration::from_secs(5)));
        assert_eq!(parse_timeout("250m"), Some(Duration::from_millis(250)));
        assert_eq!(parse_timeout("99999999H"), Some(Duration::from_secs(99_999_999 * 3_600)));
        for text in ["", "S", "5", "-1S", "1.5S", "123456789S", "5 S", "5é", "5s"] {
            assert_eq!(parse_timeout(text), None, "{text}");
        }
    }

    #[test]
    fn a_request_has_the_clients_time_within_the_nodes_bounds() {
        let limits = crate::config::Limits::default();
        let with = |text: &str| {
            let mut metadata = MetadataMap::new();
            metadata.insert("grpc-timeout", text.parse().unwrap());
            budget(timeout_of(&metadata), Duration::ZERO, &limits)
        };
        assert_eq!(budget(None, Duration::from_secs(9), &limits), Duration::from_secs(5));
        let uploaded = budget(Some(Duration::from_secs(1)), Duration::from_millis(300), &limits);
        assert_eq!(uploaded, Duration::from_millis(680));
        assert_eq!(with("1S"), Duration::from_millis(980));
        assert_eq!(with("5H"), Duration::from_secs(60));
        assert_eq!(with("16m"), Duration::from_micros(14_400));
        assert_eq!(with("1m"), Duration::from_micros(900));
    }
}
