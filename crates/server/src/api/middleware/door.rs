//! The [`Door`] admits an authorized call, runs its method and counts it. The method gets a [`Call`] and
//! its request, and gives a response or a [`Failure`].

use std::collections::BTreeMap;
use std::future::Future;
use std::path::PathBuf;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use anchorhold_model::{AccountNumber, RequestId, ShardId};
use anchorhold_proto::failure::METADATA_QUORUM;
use anchorhold_proto::{Failure, Reason};
use metrics::counter;
use parking_lot::RwLock;
use tokio::sync::OwnedSemaphorePermit;
use tonic::{Request, Response, Status};

use super::admit::Admitted;
use super::audit_event::Action;
use super::authorize::Attempt;
use super::call_stats::Ended;
use super::grpc::{budget, code_text, timeout_of};
use super::service::ServiceRequest;
use super::{admit, audit_event, response_limit, status_layer};
use crate::audit::{AuditLog, LogKind};
use crate::auth::Caller;
use crate::core::slow_calls::with_slowest_shard;
use crate::core::{Core, isolation};
use crate::deadline::Deadline;
use crate::limits::fair_budget::Holder;
use crate::limits::{OVERLOAD_PAUSE, overloaded};
use crate::telemetry::{MethodMetrics, name};
use crate::token::Verifier;

/// What every service holds: the way in.
#[derive(Clone)]
pub struct Door {
    pub(crate) core: Arc<Core>,
    methods: Arc<RwLock<BTreeMap<&'static str, MethodMetrics>>>,
    pub(crate) tokens: Arc<Verifier>,
    pub(super) audit: Option<Arc<AuditLog>>,
    resolve_log: Option<Arc<AuditLog>>,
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
    /// Whether its message came in the URL of a GET.
    pub(crate) is_in_url: bool,
    /// Where deletes are logged, if there is an audit log.
    pub(crate) audit: Option<(Arc<AuditLog>, Attempt)>,
    pub(crate) resolve_log: Option<Arc<AuditLog>>,
}

/// Marks a request that was a GET.
#[derive(Clone, Copy)]
pub(super) struct MessageInUrl;

/// What a client has said about a call beside its message.
#[derive(Clone, Copy)]
pub(crate) struct CallOptions {
    /// What the authorization step let through.
    pub(crate) attempt: Attempt,
    pub(crate) timeout: Option<Duration>,
    /// The part of the timeout that the upload has taken.
    pub(crate) elapsed: Duration,
    pub(crate) response_bytes_max: Option<usize>,
    pub(crate) is_in_url: bool,
    /// What the call counts for at admission.
    pub(crate) cost: usize,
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
    subject: Option<Arc<str>>,
    /// The subject's turn, if the method takes turns.
    turn: Option<OwnedSemaphorePermit>,
}

impl Door {
    /// The way into a node.
    pub fn new(core: Arc<Core>) -> Self {
        let tokens = Arc::new(Verifier::new(Arc::clone(&core.key_sets)));
        Self { core, methods: Arc::default(), tokens, audit: None, resolve_log: None }
    }

    /// The same with an audit log and a resolve log in these files, if they are named.
    pub(crate) fn with_logs(self, audit: Option<PathBuf>, resolves: Option<PathBuf>) -> Self {
        let (node, clock) = (self.core.place.node, &self.core.clock);
        let start = |kind, path| Arc::new(AuditLog::start(kind, path, node, Arc::clone(clock)));
        let audit = audit.map(|path| start(LogKind::AUDIT, path));
        Self { audit, resolve_log: resolves.map(|path| start(LogKind::RESOLVE, path)), ..self }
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
    pub(crate) async fn call<Question: ServiceRequest, Work>(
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
            is_in_url: request.extensions().get::<MessageInUrl>().is_some(),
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
    pub(crate) async fn answer<Answer, Work>(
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
        let CallOptions { attempt, timeout, elapsed, response_bytes_max, is_in_url, cost } =
            options;
        // Generated clients set no deadline, and the default is too short to build a map.
        let timeout = timeout.or(attempt.rule.is_slow.then_some(Duration::MAX));
        let (account, time) =
            (caller.account().ok(), budget(timeout, elapsed, &core.current_limits()));
        let deadline = core.deadline(time);
        let audited = self.audit.is_some().then(|| caller.clone());
        let subject = caller.subject().map(|(_, subject)| Arc::clone(subject));
        let mut turn = None;
        let admission = async {
            let mut time = time;
            if attempt.rule.takes_turns {
                turn = Box::pin(admit::take_turn(core, &caller, attempt.rule, time)).await?;
                time = deadline.remaining();
            }
            admit::admit(core, account, (cost, attempt.rule), time).await
        };
        let (admitted, call) = match admission.await {
            Ok(admitted) => {
                let (core, audit) = (Arc::clone(core), self.audit.clone().zip(Some(attempt)));
                let call = Call {
                    core,
                    caller,
                    deadline,
                    response_bytes_max,
                    is_in_url,
                    audit,
                    resolve_log: self.resolve_log.clone(),
                };
                (Some(admitted), Ok(call))
            }
            Err(failure) => (None, Err(failure)),
        };
        (OpenCall { attempt, account, begun, audited, admitted, subject, turn }, call)
    }

    fn finish(
        &self,
        open: OpenCall<'_>,
        failure: Option<&Failure>,
        slowest: Option<(Duration, ShardId)>,
    ) {
        let OpenCall { attempt, account, begun, audited, admitted, subject, turn } = open;
        drop(turn);
        if let Some(admitted) = admitted {
            admitted.end(failure);
        }
        let (method, now) = (attempt.rule.method, self.core.clock.monotonic());
        let took = now.saturating_sub(begun);
        if let Some(account) = account {
            let failure = failure.map(|failure| failure.reason);
            Ended { method, account, subject, slowest, took, failure }.note(&self.core, now);
        }
        self.count(method, failure.is_none(), took);
        // Not an administrator's connection, which may carry the recovery.
        if let (Some(_), Some(remote), Some(failure)) = (account, attempt.remote, failure)
            && failure.metadata.contains_key(METADATA_QUORUM)
            && isolation::is_isolated(&self.core)
        {
            self.core.client_connections.close(remote);
        }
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
pub(crate) fn count_failure(method: &'static str, failure: Failure) -> Status {
    let code = code_text(failure.reason.code());
    counter!(name::RPC_TOTAL, "method" => method, "code" => code).increment(1);
    // Codes only: a message may name what a log must not.
    tracing::debug!(method, reason = failure.reason.as_str(), "a call failed");
    Status::from(failure)
}

/// Whoever came past the gate is known.
pub(crate) fn authorization_of<Question>(
    request: &Request<Question>,
) -> Result<(Caller, Attempt), Failure> {
    let extensions = request.extensions();
    let known = extensions.get::<Caller>().cloned().zip(extensions.get::<Attempt>().copied());
    known.ok_or_else(|| Failure::new(Reason::Internal, "nobody has found out who calls"))
}

impl Core {
    /// Refuses another answer to a holder that has left too many unread. Many requests may wait for the
    /// same moment, so a read is checked once more when it can be answered.
    pub(crate) fn check_unread_of(&self, holder: &Holder) -> Result<(), Failure> {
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
    pub(crate) fn check_unread(&self) -> Result<(), Failure> {
        self.core.check_unread_of(&Holder::of(&self.caller))
    }

    /// Counts further calls in the rate limit of a token's subject, once the size of this one is known.
    pub(crate) fn charge(&self, calls: usize) {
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
